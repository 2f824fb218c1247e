"""Reading signing keys and trusted signers, and the errors for files that contain something else."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed448, rsa, x25519
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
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
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.errors import ConfigError, EtcdDrError, FileUnreadable, ToolFailed
from fakes.events import RecordingEvents
from fakes.pipes import pipe_with

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
PUBLIC = KEY.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def to_pem(key: PrivateKeyTypes, key_format: PrivateFormat, *, passphrase: bytes = b"") -> bytes:
    return key.private_bytes(
        Encoding.PEM, key_format, BestAvailableEncryption(passphrase) if passphrase else NoEncryption()
    )


def write_file(path: Path, body: bytes, *, mode: int = 0o600) -> Path:
    path.write_bytes(body)
    path.chmod(mode)
    return path


OPENSSH = to_pem(KEY, PrivateFormat.OpenSSH)
PKCS8 = to_pem(KEY, PrivateFormat.PKCS8)


@pytest.mark.parametrize(
    "body",
    [
        OPENSSH,
        PKCS8,
        OPENSSH.replace(b"\n", b"\r\n"),
        codecs.BOM_UTF8 + PKCS8,
        OPENSSH.decode().encode("utf-16"),
        OPENSSH.replace(b"\n", b" "),
        PKCS8.replace(b"\n", b"\\n"),
    ],
    ids=["openssh", "pkcs8", "crlf", "byte order mark", "utf-16", "spaces", "escaped line breaks"],
)
def test_unencrypted_key_signs_without_external_programs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, body: bytes
) -> None:
    """The image does not include OpenSSH. Copying a key through Windows can change its encoding."""
    monkeypatch.setenv("PATH", "")

    key = read_signing_key(write_file(tmp_path / "key", body), events=RecordingEvents())

    assert key.public_key == PUBLIC
    assert SshSignature.parse(key.sign(b"{}", namespace="x")).is_valid_for(b"{}", namespace="x")


RSA = rsa.generate_private_key(65537, 2048)
RSA_PUBLIC = RSA.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"# created: today\n# public key: age1xyz\nAGE-SECRET-KEY-1QQQ\n", "contains an age encryption key"),
        (to_pem(RSA, PrivateFormat.OpenSSH), "keys of type ssh-rsa are not supported"),
        (to_pem(RSA, PrivateFormat.TraditionalOpenSSL), "keys of type ssh-rsa are not supported"),
        (to_pem(ed448.Ed448PrivateKey.generate(), PrivateFormat.PKCS8), "keys of type Ed448 are not supported"),
        (to_pem(x25519.X25519PrivateKey.generate(), PrivateFormat.PKCS8), "keys of type X25519 are not supported"),
        (to_pem(ec.generate_private_key(ec.SECP256K1()), PrivateFormat.PKCS8), "type secp256k1 are not supported"),
        (RSA_PUBLIC, "RSA and DSA keys are not supported"),
        (b"PuTTY-User-Key-File-3: ssh-ed25519\n", "PuTTY keys are not supported"),
        (OPENSSH[:200], "the private key is incomplete"),
        (OPENSSH.replace(b"AAAA", b"", 1), "the private key is incomplete"),
        (to_pem(KEY, PrivateFormat.PKCS8, passphrase=b"x"), "supported only in OpenSSH format"),
        (PUBLIC[:-9].encode(), "key is truncated"),
        (b"", "is empty"),
        (b"hello\n", "does not contain a signing key"),
    ],
)
def test_rejects_an_invalid_signing_key_without_revealing_its_content(
    tmp_path: Path, body: bytes, message: str
) -> None:
    with pytest.raises(FileUnreadable, match=message) as caught:
        read_signing_key(write_file(tmp_path / "key", body), events=RecordingEvents())

    assert caught.value.next_step
    assert "QQQ" not in f"{caught.value}{caught.value.next_step}"


def test_public_key_path_selects_the_private_key_even_if_others_can_read_it(tmp_path: Path) -> None:
    """Users specify either file. ssh rejects a readable private key, but a warning is better than a missed snapshot."""
    events = RecordingEvents()
    private = write_file(tmp_path / "key", OPENSSH, mode=0o644)

    key = read_signing_key(write_file(tmp_path / "key.pub", PUBLIC.encode()), events=events)

    assert SshSignature.parse(key.sign(b"{}", namespace="x")).is_valid_for(b"{}", namespace="x")
    assert [event.fields["mend"] for event in events.named("signing_key.readable_by_others")] == [
        f"chmod 600 {private}"
    ]


def test_hanging_ssh_keygen_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An SSH agent that waits for a confirmation must not block an unattended run."""
    write_file(tmp_path / "ssh-keygen", b"#!/bin/sh\nexec sleep 600\n", mode=0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    key = read_signing_key(
        write_file(tmp_path / "key", PUBLIC.encode()), events=RecordingEvents(), program=SshKeygen(timeout_seconds=0.1)
    )

    with pytest.raises(ToolFailed, match="ssh-keygen timed out"):
        key.sign(b"{}", namespace="x")


def test_own_key_is_trusted_without_being_listed(tmp_path: Path) -> None:
    """A machine can restore its own snapshots. If its key is missing, the listed signers are still trusted."""
    other = Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    key = write_file(tmp_path / "key", OPENSSH)
    write_file(tmp_path / "key.pub", f"{PUBLIC} operator@prod\n".encode())

    def trusted(signing_key: Path) -> list[bool]:
        signatures = SshSignatures(
            StoreKeys(TrustSection(signers=(other,), signing_key=signing_key)), RecordingEvents()
        )
        return [signatures.trusts(public_key) is not None for public_key in (other, PUBLIC)]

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
        ("# no signers yet\n", "contains no public keys"),
    ],
)
def test_rejects_an_invalid_signers_file(tmp_path: Path, line: str, message: str) -> None:
    """A key that ssh trusts for another purpose must not become a trusted snapshot signer."""
    section = TrustSection(signers_files=(write_file(tmp_path / "signers", line.encode()),))

    with pytest.raises(ConfigError, match=message):
        SshSignatures(StoreKeys(section), RecordingEvents())


def test_reports_a_missing_signers_file(tmp_path: Path) -> None:
    """Otherwise, every record in the store would appear to be forged."""
    with pytest.raises(EtcdDrError, match="cannot read the trusted signers file"):
        SshSignatures(StoreKeys(TrustSection(signers_files=(tmp_path / "gone",))), RecordingEvents())


def test_signing_key_in_a_pipe_can_be_read_repeatedly() -> None:
    with pipe_with(OPENSSH) as pipe:
        keys = [read_signing_key(pipe, events=RecordingEvents()) for _ in range(2)]

    assert [key.public_key for key in keys] == [PUBLIC, PUBLIC]
