"""The file that a machine signs with: which ones sign here, and what is said of those that people take for one."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from etcd_dr.adapters.signatures import SshSignatures
from etcd_dr.adapters.signing_key import SshKeygen, read_signing_key
from etcd_dr.adapters.sshsig import SshSignature
from etcd_dr.config.model import TrustSection
from etcd_dr.errors import ConfigError, EtcdDrError, FileUnreadable, ToolFailed
from fakes.events import RecordingEvents

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
PUBLIC = KEY.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def text_of(key: Ed25519PrivateKey | rsa.RSAPrivateKey, form: PrivateFormat, *, passphrase: bytes = b"") -> bytes:
    return key.private_bytes(Encoding.PEM, form, BestAvailableEncryption(passphrase) if passphrase else NoEncryption())


def written(path: Path, body: bytes, *, mode: int = 0o600) -> Path:
    path.write_bytes(body)
    path.chmod(mode)
    return path


OPENSSH, PKCS8 = text_of(KEY, PrivateFormat.OpenSSH), text_of(KEY, PrivateFormat.PKCS8)


@pytest.mark.parametrize(
    "body",
    [OPENSSH, PKCS8, OPENSSH.replace(b"\n", b"\r\n"), codecs.BOM_UTF8 + PKCS8, OPENSSH.decode().encode("utf-16")],
    ids=["openssh", "pkcs8", "crlf", "mark", "utf-16"],
)
def test_plain_key_signs_without_any_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, body: bytes) -> None:
    """Also in the image, which has no OpenSSH, and after a copy over Windows."""
    monkeypatch.setenv("PATH", "")

    key = read_signing_key(written(tmp_path / "key", body), events=RecordingEvents())

    assert key.public_key == PUBLIC
    assert SshSignature.parse(key.sign(b"{}", namespace="x")).is_valid_for(b"{}", namespace="x")


RSA = rsa.generate_private_key(65537, 2048)
RSA_PUBLIC = RSA.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"# created: today\n# public key: age1xyz\nAGE-SECRET-KEY-1QQQ\n", "contains an age encryption key"),
        (text_of(RSA, PrivateFormat.OpenSSH), "keys of type ssh-rsa are not supported"),
        (text_of(RSA, PrivateFormat.TraditionalOpenSSL), "keys of type ssh-rsa are not supported"),
        (RSA_PUBLIC, "RSA and DSA keys are not supported"),
        (b"PuTTY-User-Key-File-3: ssh-ed25519\n", "PuTTY keys are not supported"),
        (OPENSSH[:200], "the private key is incomplete"),
        (OPENSSH.replace(b"AAAA", b"", 1), "the private key is incomplete"),
        (text_of(KEY, PrivateFormat.PKCS8, passphrase=b"x"), "supported only in OpenSSH format"),
        (PUBLIC[:-9].encode(), "key is truncated"),
        (b"", "is empty"),
        (b"hello\n", "does not contain a signing key"),
    ],
)
def test_what_is_no_signing_key_is_named(tmp_path: Path, body: bytes, message: str) -> None:
    """With the next step, and without a word of the file, which may be a secret."""
    with pytest.raises(FileUnreadable, match=message) as caught:
        read_signing_key(written(tmp_path / "key", body), events=RecordingEvents())

    assert caught.value.next_step
    assert "QQQ" not in f"{caught.value}{caught.value.next_step}"


def test_public_file_means_the_private_one_beside_it_which_is_used_although_others_can_read_it(tmp_path: Path) -> None:
    """People name either. ssh would refuse it, which in the middle of a night would cost a snapshot."""
    events, private = RecordingEvents(), written(tmp_path / "key", OPENSSH, mode=0o644)

    key = read_signing_key(written(tmp_path / "key.pub", PUBLIC.encode()), events=events)

    assert SshSignature.parse(key.sign(b"{}", namespace="x")).is_valid_for(b"{}", namespace="x")
    assert [told.fields["mend"] for told in events.of("signing_key.readable_by_others")] == [f"chmod 600 {private}"]


def test_program_that_hangs_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent that waits for a person who has gone must not hold up what runs."""
    written(tmp_path / "ssh-keygen", b"#!/bin/sh\nexec sleep 600\n", mode=0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    key = read_signing_key(
        written(tmp_path / "key", PUBLIC.encode()), events=RecordingEvents(), program=SshKeygen(timeout_seconds=0.1)
    )

    with pytest.raises(ToolFailed, match="ssh-keygen timed out"):
        key.sign(b"{}", namespace="x")


def test_own_key_is_trusted_without_being_listed(tmp_path: Path) -> None:
    """What a machine saved it may restore; where the key is not at hand, the others still count."""
    other = Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    key = written(tmp_path / "key", OPENSSH)
    written(tmp_path / "key.pub", f"{PUBLIC} operator@prod\n".encode())

    def trusted(signing_key: Path) -> list[bool]:
        signatures = SshSignatures(TrustSection(signers=(other,), signing_key=signing_key), RecordingEvents())
        return [signatures.trusts(each) is not None for each in (other, PUBLIC)]

    assert trusted(key) == [True, True]
    assert trusted(tmp_path / "elsewhere") == [True, False]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (OPENSSH.decode(), "line 1: this is a private key"),
        ("age1qqqq", "line 1: this is not a supported signing key type"),
        (RSA_PUBLIC.decode(), "line 1: ssh-rsa is not a supported signing key type"),
        (f"ca@prod cert-authority {PUBLIC}", "line 1: the key has unsupported allowed_signers options"),
        (f'git@prod namespaces="git" {PUBLIC}', "line 1: the key has unsupported allowed_signers options"),
        ("# nobody yet\n", "contains no public keys"),
    ],
)
def test_wrong_file_of_signers_is_told_when_the_store_is_opened(tmp_path: Path, line: str, message: str) -> None:
    """A line that ssh trusts for something else makes nobody a signer of snapshots."""
    section = TrustSection(signers_files=(written(tmp_path / "signers", line.encode()),))

    with pytest.raises(ConfigError, match=message):
        SshSignatures(section, RecordingEvents())


def test_missing_file_of_signers_is_told(tmp_path: Path) -> None:
    """Else everything in the store would look forged."""
    with pytest.raises(EtcdDrError, match="cannot read the trusted signers file"):
        SshSignatures(TrustSection(signers_files=(tmp_path / "gone",)), RecordingEvents())
