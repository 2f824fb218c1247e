"""The key of one age file: taken out of its header where the identities are, and used where they must not go.

Every file has a random key of its own, which its header holds once for each recipient (age-encryption.org/v1, "File
key"). Neither the library nor the program hands it out, so the two steps of the specification are here, for X25519 alone.
Large files are opened this way, too, in half the library's time. Nothing is encrypted here, and whoever decrypts
with such a key compares a digest of the result.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from etcd_dr.adapters.codec.age import AgeIdentity, broken_envelope
from etcd_dr.errors import UnsupportedFormat

_HEADER = re.compile(rb"age-encryption\.org/v1\n.*?\n--- \S{43}\n", re.DOTALL)
_STANZA = re.compile(rb"^-> X25519 ([\w+/]{43})\n([\w+/]{43})$", re.MULTILINE)
_IDENTITY = "AGE-SECRET-KEY-1"
_BECH32 = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L"
_NONCE_BYTES = 16
_CHUNK_BYTES = (64 << 10) + 16  # with its tag
_MAX_HEADER_BYTES = 1 << 20


def unwrap(head: bytes, identities: Sequence[AgeIdentity], *, subject: str) -> bytes:
    """Return the key of the file that begins with `head`. Raises UnsupportedFormat."""
    header = _HEADER.match(head)
    if header is None:
        raise UnsupportedFormat(
            "the snapshot is armored or wrapped, so its own key cannot be passed on", subject=subject
        )
    for private in _private_keys(identities):
        for stanza in _STANZA.findall(header[0]):
            with suppress(InvalidTag, ValueError):  # for another recipient
                share, wrapped = (base64.b64decode(part + b"=") for part in stanza)
                secret = private.exchange(X25519PublicKey.from_public_bytes(share))
                salt = share + private.public_key().public_bytes_raw()
                return _cipher(secret, salt, b"age-encryption.org/v1/X25519").decrypt(bytes(12), wrapped, None)
    raise UnsupportedFormat(
        "the snapshot needs an SSH, post-quantum or plug-in key, so its own key cannot be passed on", subject=subject
    )


def authentic_key(head: bytes, identities: Sequence[AgeIdentity]) -> bytes | None:
    """Return the key where `unwrap` finds it and the header has the right MAC; None: the library is to judge the file."""
    try:
        key = unwrap(head, identities, subject="")
    except UnsupportedFormat:
        return None
    covered, _, said = next(_HEADER.finditer(head))[0].rpartition(b" ")
    mac = hmac.digest(_derived(key, b"", b"header"), covered, "sha256")
    return key if hmac.compare_digest(base64.b64encode(mac).rstrip(b"=") + b"\n", said) else None


def _private_keys(identities: Sequence[AgeIdentity]) -> Iterator[X25519PrivateKey]:
    for text in (str(identity.handle) for identity in identities):
        if text.startswith(_IDENTITY):  # the library has checked it: 256 bits, 4 of padding, 30 of checksum
            bits = "".join(f"{_BECH32.index(letter):05b}" for letter in text.removeprefix(_IDENTITY))
            yield X25519PrivateKey.from_private_bytes(int(bits[:256], 2).to_bytes(32))


def decrypted(chunks: Iterator[bytes], key: bytes, *, subject: str) -> Iterator[bytes]:
    """Yield the plain form of a whole file, header and all. Raises SnapshotDamaged."""
    waiting = bytearray()

    def has(count_bytes: int) -> bool:
        while len(waiting) < count_bytes and (chunk := next(chunks, None)) is not None:
            waiting.extend(chunk)
        return len(waiting) >= count_bytes

    has(_MAX_HEADER_BYTES)
    header = _HEADER.match(bytes(waiting))
    if header is None:
        raise broken_envelope(subject, "age", "it has no header")
    cipher = _cipher(key, bytes(waiting[header.end() :][:_NONCE_BYTES]), b"payload")
    del waiting[: header.end() + _NONCE_BYTES]
    for number in count():
        is_last = not has(_CHUNK_BYTES + 1)
        try:
            yield cipher.decrypt(number.to_bytes(11) + bytes([is_last]), waiting[:_CHUNK_BYTES], None)
        except InvalidTag as error:
            raise broken_envelope(subject, "age", f"chunk {number} is changed or cut") from error
        if is_last:
            return
        del waiting[:_CHUNK_BYTES]


def _cipher(secret: bytes, salt: bytes, info: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(_derived(secret, salt, info))


def _derived(secret: bytes, salt: bytes, info: bytes) -> bytes:
    return HKDF(SHA256(), length=32, salt=salt, info=info).derive(secret)
