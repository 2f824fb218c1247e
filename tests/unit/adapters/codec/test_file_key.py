"""The fetch Job's age parser and the decoder reject the same malformed files, whatever their size."""

import base64
import hmac

import pyrage
import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from etcd_dr.adapters.codec import file_key
from etcd_dr.adapters.codec.age import AgeIdentity
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import SnapshotDamaged

KEY = pyrage.x25519.Identity.generate()
IDENTITIES = [AgeIdentity("test key", KEY)]
CHUNK_BYTES = 64 << 10
LARGE = bytes(17 * CHUNK_BYTES)


def derive(secret: bytes, salt: bytes, info: bytes) -> bytes:
    return hmac.digest(hmac.digest(salt, secret, "sha256"), info + b"\1", "sha256")


def build_file(chunks: list[bytes], extra_stanza: bytes = b"") -> tuple[bytes, bytes]:
    """Return an age file whose MAC and tags are correct, and its file key."""
    template = pyrage.encrypt(b"", [KEY.to_public()])
    key = file_key.unwrap(template, IDENTITIES, subject="template")
    header = template[: template.index(b"\n--- ") + 1] + extra_stanza + b"---"
    mac = base64.b64encode(hmac.digest(derive(key, b"", b"header"), header, "sha256")).rstrip(b"=")
    nonce = bytes(16)
    cipher = ChaCha20Poly1305(derive(key, nonce, b"payload"))
    payload = b"".join(
        cipher.encrypt(number.to_bytes(11) + bytes([number == len(chunks) - 1]), chunk, None)
        for number, chunk in enumerate(chunks)
    )
    return header + b" " + mac + b"\n" + nonce + payload, key


def split(plaintext: bytes) -> list[bytes]:
    return [plaintext[start : start + CHUNK_BYTES] for start in range(0, len(plaintext), CHUNK_BYTES)]


def decrypt_as_job(body: bytes, key: bytes) -> bytes:
    return b"".join(file_key.decrypt(iter([body]), key, subject="snapshot"))


def decode(body: bytes) -> bytearray:
    plaintext = bytearray()
    stages = (StageFacts(name="age"),)
    EnvelopeDecoder(IDENTITIES).decode(iter([body]), plaintext.extend, stages=stages, subject="", limit_bytes=1 << 30)
    return plaintext


@pytest.mark.parametrize("size_bytes", [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, len(LARGE)])
def test_job_decrypts_files_written_by_pyrage(size_bytes: int) -> None:
    body = pyrage.encrypt(bytes(size_bytes), [pyrage.x25519.Identity.generate().to_public(), KEY.to_public()])

    key = file_key.unwrap(body, IDENTITIES, subject="snapshot")

    assert decrypt_as_job(body, key) == bytes(size_bytes)


def test_stanza_of_an_unknown_type_is_ignored() -> None:
    body, key = build_file(split(LARGE), b"-> other argument\nAA\n")

    assert decrypt_as_job(body, key) == decode(body) == LARGE


@pytest.mark.parametrize(
    "stanza",
    [
        pytest.param(b"-> other\nAA==\n", id="padded base64"),
        pytest.param(b"-> other\nAB\n", id="base64 is not canonical"),
        pytest.param(b"-> other\n" + b"A" * 68 + b"\n", id="line is too long"),
        pytest.param(b"-> other  argument\nAA\n", id="empty argument"),
        pytest.param(b"-> other\r\nAA\r\n", id="CRLF"),
        pytest.param(b"text\n", id="not a stanza"),
    ],
)
def test_malformed_header_of_a_large_file_is_rejected(stanza: bytes) -> None:
    body, key = build_file(split(LARGE), stanza)

    with pytest.raises(SnapshotDamaged):
        decode(body)
    with pytest.raises(SnapshotDamaged):
        file_key.unwrap(body, IDENTITIES, subject="snapshot")
    with pytest.raises(SnapshotDamaged):
        decrypt_as_job(body, key)


@pytest.mark.parametrize(
    "stanza",
    [
        pytest.param(b"-> X25519 AA\nAA\n", id="short X25519 share"),
        pytest.param(b"-> X25519\nAA\n", id="X25519 without a share"),
        pytest.param(b"-> scrypt AAAAAAAAAAAAAAAAAAAAAA 10\nAA\n", id="passphrase with another recipient"),
    ],
)
def test_job_rejects_an_invalid_stanza_of_a_known_type(stanza: bytes) -> None:
    body, key = build_file([b"data"], stanza)

    with pytest.raises(SnapshotDamaged, match="invalid header"):
        decrypt_as_job(body, key)


def test_empty_last_chunk_is_rejected() -> None:
    body, key = build_file([*split(LARGE), b""])

    with pytest.raises(SnapshotDamaged):
        decode(body)
    with pytest.raises(SnapshotDamaged, match="last chunk is empty"):
        decrypt_as_job(body, key)


def test_job_rejects_a_modified_header() -> None:
    body, key = build_file([b"data"], b"-> other\nAA\n")

    with pytest.raises(SnapshotDamaged, match="MAC"):
        decrypt_as_job(body.replace(b"-> other", b"-> forged"), key)
