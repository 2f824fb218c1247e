"""Keys and certificate authorities of control-plane nodes, in the PEM formats that nodes use."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import NameOID

_NOT_BEFORE = datetime(2026, 1, 1, tzinfo=UTC)


class NodeKey:
    """A new key pair. `certificate` contains the public key, and is not a CA certificate."""

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())

    @property
    def pkcs8(self) -> bytes:
        return self._key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    @property
    def traditional(self) -> bytes:
        return self._key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())

    @property
    def public(self) -> bytes:
        return self._key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)

    @property
    def fingerprint(self) -> str:
        der = self._key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return hashlib.sha256(der).hexdigest()

    @cached_property
    def certificate(self) -> bytes:
        return self.certify(is_ca=False)

    def certify(self, *, is_ca: bool) -> bytes:
        """Return a new self-signed certificate."""
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kubernetes")])
        builder = x509.CertificateBuilder(
            issuer_name=name,
            subject_name=name,
            public_key=self._key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=_NOT_BEFORE,
            not_valid_after=_NOT_BEFORE + timedelta(days=3650),
        )
        constraints = x509.BasicConstraints(ca=is_ca, path_length=None)
        return (
            builder.add_extension(constraints, critical=True)
            .sign(self._key, hashes.SHA256())
            .public_bytes(Encoding.PEM)
        )


@dataclass(frozen=True)
class NodeAuthority:
    """A certificate authority. `renewed` is a new certificate for the same key."""

    key: NodeKey = field(default_factory=NodeKey)

    @cached_property
    def certificate(self) -> bytes:
        return self.key.certify(is_ca=True)

    @property
    def renewed(self) -> bytes:
        return self.key.certify(is_ca=True)
