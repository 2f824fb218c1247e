"""Extracts the file key from an age-encrypted file, and decrypts the file with that key.

This module exists only for the Kubernetes Job that downloads a snapshot. The Job must not receive the user's private
key, which can decrypt every snapshot. Instead, it receives the random key that encrypts a single file
(age-encryption.org/v1, "File key").

Neither pyrage nor the `age` program exposes the file key, so this module implements key extraction and decryption
itself. It supports only X25519 identities, and it rejects every file that is invalid under the age specification. All
other decryption uses pyrage or `age`.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from etcd_dr.adapters.codec.age import AgeIdentity, damaged_envelope_error
from etcd_dr.errors import UnsupportedFormat

# The grammar of the specification's section "ABNF definition of file header".
_VERSION_LINE = b"age-encryption.org/v1\n"
_STANZA = re.compile(rb"->((?: [!-~]+)+)\n((?:[A-Za-z0-9+/]{64}\n)*[A-Za-z0-9+/]{0,63}\n)")
_MAC_LINE = re.compile(rb"(---) ([A-Za-z0-9+/]{43})\n")

_IDENTITY_PREFIX = "AGE-SECRET-KEY-1"
_BECH32 = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L"
_NONCE_BYTES = 16
_TAG_BYTES = 16
_FILE_KEY_BYTES = 16
_X25519_KEY_BYTES = 32
_CHUNK_BYTES = (64 << 10) + _TAG_BYTES
_MAX_HEADER_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class _X25519Stanza:
    share: bytes
    wrapped_key: bytes


@dataclass(frozen=True, slots=True)
class _AgeHeader:
    stanzas: tuple[_X25519Stanza, ...]
    authenticated: bytes
    """The part of the header that the MAC covers."""
    mac: bytes
    size_bytes: int


def unwrap(head: bytes, identities: Sequence[AgeIdentity], *, subject: str) -> bytes:
    """Return the file key of the age file that starts with `head`.

    Raises UnsupportedFormat if the file is not in binary age format or no X25519 identity matches, and SnapshotDamaged
    if the header is invalid.
    """
    if not head.startswith(_VERSION_LINE):
        raise UnsupportedFormat(
            "cannot extract the age file key: the snapshot is not in binary age format (it may be ASCII-armored)",
            subject=subject,
        )
    header = _parse_header(head, subject=subject)
    for private_key in _private_keys(identities):
        for stanza in header.stanzas:
            key = _unwrap_stanza(stanza, private_key, subject=subject)
            if key is not None:
                _verify_mac(header, key, subject=subject)
                return key
    raise UnsupportedFormat(
        "cannot extract the age file key: SSH, post-quantum and plugin keys are not supported for this operation",
        subject=subject,
    )


def decrypt(chunks: Iterator[bytes], key: bytes, *, subject: str) -> Iterator[bytes]:
    buffer = bytearray()

    def fill(size_bytes: int) -> bool:
        while len(buffer) < size_bytes and (chunk := next(chunks, None)) is not None:
            buffer.extend(chunk)
        return len(buffer) >= size_bytes

    fill(_MAX_HEADER_BYTES)
    header = _parse_header(bytes(buffer), subject=subject)
    _verify_mac(header, key, subject=subject)
    del buffer[: header.size_bytes]
    if not fill(_NONCE_BYTES):
        raise damaged_envelope_error(subject, "age", "unexpected end of file after the header")
    cipher = ChaCha20Poly1305(_derive(key, bytes(buffer[:_NONCE_BYTES]), b"payload"))
    del buffer[:_NONCE_BYTES]
    for number in count():
        is_last = not fill(_CHUNK_BYTES + 1)
        try:
            plaintext = cipher.decrypt(number.to_bytes(11) + bytes([is_last]), buffer[:_CHUNK_BYTES], None)
        except InvalidTag as error:
            raise damaged_envelope_error(subject, "age", f"chunk {number} was modified or truncated") from error
        if number > 0 and not plaintext:
            raise damaged_envelope_error(subject, "age", "the last chunk is empty")
        yield plaintext
        if is_last:
            return
        del buffer[:_CHUNK_BYTES]


def _parse_header(head: bytes, *, subject: str) -> _AgeHeader:
    try:
        return _read_header(head)
    except ValueError as error:
        raise damaged_envelope_error(subject, "age", f"invalid header: {error}") from error


def _read_header(head: bytes) -> _AgeHeader:
    if not head.startswith(_VERSION_LINE):
        raise ValueError("the version line is missing")
    position = len(_VERSION_LINE)
    kinds = []
    stanzas = []
    while stanza := _STANZA.match(head, position):
        kind, *arguments = stanza[1].split()
        body = _decode_base64(stanza[2].replace(b"\n", b""))
        kinds.append(kind)
        if kind == b"X25519":
            stanzas.append(_read_x25519_stanza(arguments, body))
        position = stanza.end()
    mac_line = _MAC_LINE.match(head, position)
    if mac_line is None or not kinds:
        raise ValueError(f"unexpected content at byte {position}")
    if b"scrypt" in kinds and len(kinds) > 1:
        raise ValueError("a passphrase (scrypt) recipient must be the only recipient")
    return _AgeHeader(tuple(stanzas), head[: mac_line.end(1)], _decode_base64(mac_line[2]), mac_line.end())


def _read_x25519_stanza(arguments: Sequence[bytes], body: bytes) -> _X25519Stanza:
    if len(arguments) != 1:
        raise ValueError("an X25519 stanza has the wrong number of arguments")
    share = _decode_base64(arguments[0])
    if len(share) != _X25519_KEY_BYTES or len(body) != _FILE_KEY_BYTES + _TAG_BYTES:
        raise ValueError("an X25519 stanza has the wrong length")
    return _X25519Stanza(share, body)


def _decode_base64(text: bytes) -> bytes:
    """Decode base64 text. Raises ValueError unless the text is canonical and unpadded, as age requires."""
    decoded = base64.b64decode(text + b"=" * (-len(text) % 4), validate=True)
    if base64.b64encode(decoded).rstrip(b"=") != text:
        raise ValueError("the base64 encoding is not canonical")
    return decoded


def _unwrap_stanza(stanza: _X25519Stanza, private_key: X25519PrivateKey, *, subject: str) -> bytes | None:
    """Decrypt the file key in an age header stanza. Return None if the stanza is for another recipient."""
    try:
        secret = private_key.exchange(X25519PublicKey.from_public_bytes(stanza.share))
    except ValueError as error:
        raise damaged_envelope_error(subject, "age", "the header contains a low-order X25519 point") from error
    salt = stanza.share + private_key.public_key().public_bytes_raw()
    cipher = ChaCha20Poly1305(_derive(secret, salt, b"age-encryption.org/v1/X25519"))
    try:
        return cipher.decrypt(bytes(12), stanza.wrapped_key, None)
    except InvalidTag:
        return None


def _verify_mac(header: _AgeHeader, key: bytes, *, subject: str) -> None:
    expected = hmac.digest(_derive(key, b"", b"header"), header.authenticated, "sha256")
    if not hmac.compare_digest(expected, header.mac):
        raise damaged_envelope_error(subject, "age", "header MAC mismatch")


def _private_keys(identities: Sequence[AgeIdentity]) -> Iterator[X25519PrivateKey]:
    for identity in identities:
        text = str(identity.handle)
        if text.startswith(_IDENTITY_PREFIX):  # pyrage has validated it: 256 bits, 4 of padding, 30 of checksum
            bits = "".join(f"{_BECH32.index(letter):05b}" for letter in text.removeprefix(_IDENTITY_PREFIX))
            yield X25519PrivateKey.from_private_bytes(int(bits[:256], 2).to_bytes(_X25519_KEY_BYTES))


def _derive(secret: bytes, salt: bytes, info: bytes) -> bytes:
    return HKDF(SHA256(), length=32, salt=salt, info=info).derive(secret)
