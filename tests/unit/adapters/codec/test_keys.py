"""Recipients and identities as people keep them, their public halves, and errors that never quote a secret."""

from __future__ import annotations

import base64
import traceback
from pathlib import Path
from typing import Any

import pyrage
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from etcd_dr.adapters.codec import parse_recipients, read_identity_files, read_recipients_files
from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys
from etcd_dr.errors import EtcdDrError, FileUnreadable, RecipientInvalid
from real.peers.age_plugin import bech32, install

ED25519 = ed25519.Ed25519PrivateKey.generate()
RSA = rsa.generate_private_key(65537, 2048)


def everything_said(error: EtcdDrError) -> str:
    """All that a user could get to see: message, next step, context and the whole chain."""
    chain = "".join(traceback.format_exception(error))
    return f"{error} {error.next_step} {dict(error.context)} {chain}"


ALICE, BOB = (pyrage.x25519.Identity.generate() for _ in range(2))
PUBLIC = [str(ALICE.to_public()), str(BOB.to_public())]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "keys.txt"


def told(file: Path) -> AvailableKeys:
    return known_keys(EncryptionSection(identity_files=(file,)))


def public_of(key: ed25519.Ed25519PrivateKey | rsa.RSAPrivateKey) -> str:
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def test_each_recipient_counts_once_and_keeps_its_place() -> None:
    assert [each.text for each in parse_recipients([PUBLIC[0], f"  {PUBLIC[1]} ", PUBLIC[0]])] == PUBLIC


@pytest.mark.parametrize(
    ("key", "form"),
    [(ED25519, PrivateFormat.OpenSSH), (RSA, PrivateFormat.OpenSSH), (RSA, PrivateFormat.TraditionalOpenSSL)],
)
def test_ssh_key_serves_on_both_sides_and_is_named_without_its_comment(
    file: Path, key: Any, form: PrivateFormat
) -> None:
    file.write_bytes(key.private_bytes(Encoding.PEM, form, NoEncryption()))

    [recipient], [identity] = parse_recipients([f"{public_of(key)} admin@example"]), read_identity_files([file])

    assert pyrage.decrypt(pyrage.encrypt(b"plain", [recipient.handle]), [identity.handle]) == b"plain"
    assert {recipient.text} == {public_of(key)} == told(file).recipients
    assert identity.recipient == f"the SSH key {file}"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_files_hold_several_keys_with_comments_also_from_windows(file: Path, encoding: str) -> None:
    """PowerShell and Notepad add marks and line ends, and double the bytes. A wrong comment counts for nothing."""
    mark, recipients = "\ufeff" if encoding == "utf-16-be" else "", file.with_name("recipients.txt")
    for path, (first, second) in ((file, (ALICE, BOB)), (recipients, PUBLIC)):
        path.write_bytes(f"{mark}# public key: age1wrong\r\n{first}\r\n\n  \n# next\n{second}\n".encode(encoding))

    assert [repr(each) for each in read_identity_files([file])] == [
        f"AgeIdentity(recipient='{each}')" for each in PUBLIC
    ]
    assert [each.text for each in read_recipients_files([recipients])] == PUBLIC
    assert encoding != "utf-8" or (told(file).recipients, told(file).opaque_identities) == (set(PUBLIC), ())


@pytest.mark.parametrize(
    "text",
    [
        *("", "age1", "age1" + "q" * 58, "age1yubikey1qwt50d05nh5vutpdzmlg5wn80xq5negm4uj9ghv0snvdd3yysf5yw3rhl3q"),
        *(
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPu",
            "ssh-rsa AAAA",
            "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTY=",
        ),
        *("hunter2", "age1\0", "äöü", pytest.param(str(BOB), id="the secret half")),
    ],
)
def test_what_is_no_recipient_is_refused_by_its_place_and_not_repeated(text: str) -> None:
    with pytest.raises(RecipientInvalid) as caught:
        parse_recipients([PUBLIC[0], text])

    assert caught.value.subject == "encryption.recipients, entry 2"
    assert len(text) < 5 or text[-20:] not in everything_said(caught.value)


def in_pem(kind: str, text: str) -> str:
    return f"-----BEGIN {kind} PRIVATE KEY-----\n{text}\n-----END {kind} PRIVATE KEY-----\n"


LOCKED = RSA.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, BestAvailableEncryption(b"hunter2")).decode()
# The file, the place in it that the error names, and words of the error.
NO_IDENTITIES = [
    pytest.param("", "", "", id="empty"),
    pytest.param("# only a comment\n", "", "", id="a comment"),
    pytest.param(
        "# fine\nAGE-SECRET-KEY-1SHORT-s3cr3t\n",
        ", line 2",
        "Do not modify or overwrite this file",
        id="too short, and maybe the only key",
    ),
    pytest.param("correct horse battery staple s3cr3t\n", ", line 1", "", id="words"),
    pytest.param("AGE-PLUGIN-YUBIKEY-1QYPS3CR3T s3cr3t\n", ", line 1", "", id="of a plug-in"),
    pytest.param(in_pem("OPENSSH", "s3cr3t"), "", "", id="of SSH"),
    pytest.param(in_pem("OPENSSH", "b3BlbnNzaC1rZXktdjEA"), "", "", id="of SSH, cut off"),
    pytest.param(in_pem("RSA", "Proc-Type: 4,ENCRYPTED\n\nAAAA"), "", "", id="of RSA, cut off"),
    pytest.param(LOCKED, "", "without a passphrase", id="of SSH with a passphrase"),
    pytest.param("age-encryption.org/v1\n-> scrypt s3cr3t 18\n", "", "", id="encrypted"),
    pytest.param("s3cr3t" + "x" * (1 << 20), "", "", id="huge"),
    pytest.param("\0s3cr3t\xff", ", line 1", "", id="binary"),
]


@pytest.mark.parametrize(("body", "place", "words"), NO_IDENTITIES)
def test_what_is_no_identity_file_is_named_without_its_content(file: Path, body: str, place: str, words: str) -> None:
    """Among the keys at hand it is untold: it may be the very key that is looked for."""
    file.write_text(body)

    with pytest.raises(RecipientInvalid) as caught:
        read_identity_files([file])

    said = everything_said(caught.value)
    assert (caught.value.subject, words in said, "s3cr3t" in said) == (f"{file}{place}", True, False)
    assert (told(file).recipients, told(file).opaque_identities) == (frozenset(), (str(file),))


def test_missing_file_is_no_empty_set_of_keys_and_an_empty_one_encrypts_to_nobody(file: Path) -> None:
    """But a list of snapshots must not end because of a stick that is not plugged in."""
    for read in (read_identity_files, read_recipients_files):
        with pytest.raises(FileUnreadable) as caught:
            read([file])
        assert caught.value.subject == str(file)
    assert told(file) == NO_KEYS

    file.write_text("# nobody yet\n")
    with pytest.raises(RecipientInvalid):
        read_recipients_files([file])


def test_identity_of_a_plugin_is_told_by_its_public_side(tmp_path: Path) -> None:
    """Their programs write it above the line, each in its own way; the secret line is never shown."""
    key = install(tmp_path, "software")
    post_quantum = bech32("age-secret-key-pq-", bytes(32)).upper()
    (tmp_path / "key").write_text(f"#    Recipient: {key.recipient}\n{key.identity}\n\n{post_quantum}\n")

    first, second = read_identity_files([tmp_path / "key"])

    assert first.recipient == key.recipient
    assert second.recipient == f"the post-quantum key in {tmp_path / 'key'}, line 4"
    assert key.identity not in repr(first)


def test_ssh_key_with_a_passphrase_tells_its_public_half(file: Path) -> None:
    """OpenSSH writes that in clear, between the parameters of the passphrase and what is hidden by it."""

    def fields(*bodies: bytes) -> bytes:
        return b"".join(len(body).to_bytes(4) + body for body in bodies)

    head = b"openssh-key-v1\0" + fields(b"aes256-ctr", b"bcrypt", b"salt and rounds") + (1).to_bytes(4)
    body = head + fields(base64.b64decode(public_of(ED25519).split()[1]), b"\xff" * 64)
    file.write_text(in_pem("OPENSSH", base64.encodebytes(body).decode().strip()))

    assert told(file).recipients == {public_of(ED25519)}


def test_configured_recipients_are_told_as_a_snapshot_names_them_unless_a_secret_is_among_them(file: Path) -> None:
    file.write_text("# the team\nage1bob\n")
    section = EncryptionSection(recipients=("ssh-ed25519 AAAA ada@bastion", "AGE1CAROL"), recipients_files=(file,))

    assert known_keys(section).next_recipients == {"ssh-ed25519 AAAA", "age1carol", "age1bob"}
    assert known_keys(section.model_copy(update={"enabled": False})).next_recipients == frozenset()
    assert known_keys(EncryptionSection(recipients=("AGE-SECRET-KEY-1QQQ", "age1bob"))) == NO_KEYS
