"""Create and verify signatures in OpenSSH's SSHSIG format (PROTOCOL.sshsig, and PROTOCOL.u2f for hardware keys).

Users can verify these signatures with `ssh-keygen -Y verify`.
"""

from __future__ import annotations

import base64
import hashlib
import re
import textwrap
from dataclasses import dataclass

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

_MAGIC = b"SSHSIG"
_VERSION = 1
_PRIVATE_MAGIC = b"openssh-key-v1\0"
_DIGESTS = {b"sha256": hashlib.sha256, b"sha512": hashlib.sha512}
_ARMOR = re.compile(rb"-----BEGIN SSH SIGNATURE-----\s+([A-Za-z0-9+/=\s]+?)\s*-----END SSH SIGNATURE-----")
_USER_PRESENCE_FLAG = 0x01


@dataclass(frozen=True, slots=True)
class SshSignature:
    """A parsed but unverified SSH signature. `key` is the public key in SSH wire format."""

    key: bytes
    namespace: bytes
    hash_algorithm: bytes
    signature: bytes

    @classmethod
    def parse(cls, blob: bytes) -> SshSignature:
        if blob[:10] != _MAGIC + _VERSION.to_bytes(4, "big"):
            raise ValueError("not a version 1 SSH signature")
        key, rest = _read_string(blob[10:])
        namespace, rest = _read_string(rest)
        _, rest = _read_string(rest)
        digest, rest = _read_string(rest)
        signature, rest = _read_string(rest)
        if rest or digest not in _DIGESTS:
            raise ValueError("unsupported SSH signature format")
        return cls(key, namespace, digest, signature)

    @property
    def key_text(self) -> str:
        return format_public_key(self.key)

    def is_valid_for(self, message: bytes, *, namespace: str) -> bool:
        if self.namespace != namespace.encode():
            return False
        try:
            _verify(self.key, self.signature, _build_signed_data(message, self.namespace, self.hash_algorithm))
        except (InvalidSignature, ValueError):
            return False
        return True


def sign(message: bytes, key: Ed25519PrivateKey, *, namespace: str) -> bytes:
    public_key = _encode_string(b"ssh-ed25519") + _encode_string(key.public_key().public_bytes_raw())
    signature = _encode_string(b"ssh-ed25519") + _encode_string(
        key.sign(_build_signed_data(message, namespace.encode(), b"sha512"))
    )
    parts = (public_key, namespace.encode(), b"", b"sha512", signature)
    return _MAGIC + _VERSION.to_bytes(4, "big") + b"".join(map(_encode_string, parts))


def to_armor(blob: bytes) -> str:
    lines = textwrap.fill(base64.b64encode(blob).decode(), 70)
    return f"-----BEGIN SSH SIGNATURE-----\n{lines}\n-----END SSH SIGNATURE-----\n"


def from_armor(text: bytes) -> bytes:
    match = _ARMOR.search(text)
    if match is None:
        raise ValueError("not an SSH signature")
    return base64.b64decode(match[1])


def format_public_key(blob: bytes) -> str:
    return f"{_read_string(blob)[0].decode('ascii')} {base64.b64encode(blob).decode()}"


def parse_private_key_header(body: bytes) -> tuple[bytes, bytes]:
    """Return the cipher name and the public key from the header of an OpenSSH private key.

    OpenSSH stores both fields unencrypted (PROTOCOL.key). Raises ValueError if the header is invalid.
    """
    if not body.startswith(_PRIVATE_MAGIC):
        raise ValueError("not an OpenSSH private key")
    cipher, rest = _read_string(body[len(_PRIVATE_MAGIC) :])
    _kdf, rest = _read_string(rest)
    _options, rest = _read_string(rest)
    return cipher, _read_string(rest[4:])[0]  # skip the key count, which is always 1


def _build_signed_data(message: bytes, namespace: bytes, digest: bytes) -> bytes:
    return _MAGIC + b"".join(map(_encode_string, (namespace, b"", digest, _DIGESTS[digest](message).digest())))


def _verify(key: bytes, signature: bytes, signed_data: bytes) -> None:
    """Verify a signature against a public key and the signed data.

    Raises InvalidSignature if the signature does not match. Raises ValueError if the key or the signature is malformed
    or unsupported.
    """
    key_type, key = _read_string(key)
    signature_type, rest = _read_string(signature)
    if signature_type != key_type:
        raise ValueError("the signature type does not match the key type")
    raw, rest = _read_string(rest)
    if key_type.startswith((b"ecdsa-", b"sk-ecdsa-")):
        _curve, key = _read_string(key)
    point, application = _read_string(key)
    if key_type.startswith(b"sk-"):
        if len(rest) != 5 or not rest[0] & _USER_PRESENCE_FLAG:
            raise ValueError("the hardware key signature is missing the user presence (touch) flag")
        signed_data = (
            hashlib.sha256(_read_string(application)[0]).digest() + rest + hashlib.sha256(signed_data).digest()
        )
    elif rest:
        raise ValueError("unexpected data after the signature")
    if key_type in (b"ssh-ed25519", b"sk-ssh-ed25519@openssh.com"):
        Ed25519PublicKey.from_public_bytes(point).verify(raw, signed_data)
    elif key_type in (b"ecdsa-sha2-nistp256", b"sk-ecdsa-sha2-nistp256@openssh.com"):
        _verify_ecdsa(point, raw, signed_data)
    else:
        raise ValueError("unsupported key type")


def _verify_ecdsa(point: bytes, signature: bytes, signed_data: bytes) -> None:
    # Most keys are Ed25519, so `snapshot list` rarely needs to load these parts of cryptography.
    from cryptography.hazmat.primitives.asymmetric import ec, utils  # noqa: PLC0415
    from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415

    r, rest = _read_string(signature)
    s, _ = _read_string(rest)
    der_signature = utils.encode_dss_signature(int.from_bytes(r, "big"), int.from_bytes(s, "big"))
    ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), point).verify(
        der_signature, signed_data, ec.ECDSA(SHA256())
    )


def _encode_string(value: bytes) -> bytes:
    return len(value).to_bytes(4, "big") + value


def _read_string(data: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(data[:4], "big")
    if len(data) < max(4, end):
        raise ValueError("the data is truncated")
    return data[4:end], data[end:]
