"""The certificate authorities of a Talos cluster. The Talos CA uses Ed25519 keys, and the others use ECDSA.

The key type matters, because some clients fail against Talos only for lack of Ed25519 support (grpc/grpc#24252). Talos
writes Ed25519 keys as PKCS#8 with the nonstandard PEM label `ED25519 PRIVATE KEY` (siderolabs/crypto).
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_dr.adapters.local_cluster.certificates import TlsFiles

PrivateKey = ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey
_SERVER_AND_CLIENT = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


@dataclass(frozen=True, slots=True)
class CertificateAndKey:
    """A PEM certificate and its private key. The key has the standard PEM label."""

    certificate: bytes
    key: bytes

    @property
    def talos_key_pem(self) -> bytes:
        return self.key.replace(b"PRIVATE KEY", b"ED25519 PRIVATE KEY")

    def write(self, directory: Path, name: str, *, ca: bytes) -> TlsFiles:
        """Write the certificate, the key and the trusted CA to files in `directory`."""
        directory.mkdir(parents=True, exist_ok=True)
        files = TlsFiles(directory / f"{name}-ca.crt", directory / f"{name}.crt", directory / f"{name}.key")
        files.ca.write_bytes(ca)
        files.certificate.write_bytes(self.certificate)
        files.key.touch(mode=0o600)
        files.key.write_bytes(self.key)
        return files


class Authority:
    """An in-memory CA. `is_ed25519` sets the key type of the CA and of every certificate that it issues."""

    def __init__(self, organization: str, *, is_ed25519: bool, valid_from: datetime, valid_until: datetime) -> None:
        self._is_ed25519 = is_ed25519
        self._key = self._new_key()
        self._name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)])
        self.valid_from = valid_from
        self.valid_until = valid_until
        basic = x509.BasicConstraints(ca=True, path_length=None)
        builder = self._builder(self._name, self._key, valid_from, valid_until).add_extension(basic, critical=True)
        self.certificate = _pem(self._sign(builder))

    @classmethod
    def generate(cls, organization: str = "talos") -> Authority:
        """Return a CA that is valid for ten years from yesterday. As in Talos, only the `talos` CA uses Ed25519."""
        start = datetime.now(UTC) - timedelta(days=1)
        is_ed25519 = organization == "talos"
        return cls(organization, is_ed25519=is_ed25519, valid_from=start, valid_until=start + timedelta(days=3650))

    @property
    def talos_key_pem(self) -> bytes:
        return CertificateAndKey(self.certificate, _key_pem(self._key)).talos_key_pem

    def issue(
        self,
        common_name: str,
        *,
        organizations: Sequence[str] = (),
        addresses: Sequence[str] = (),
        names: Sequence[str] = (),
        valid_from: datetime | None = None,
        valid_until: datetime | None = None,
    ) -> CertificateAndKey:
        """Issue a client certificate. With `addresses` or `names`, it is also a server certificate."""
        key = self._new_key()
        subject = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, name) for name in organizations]
        subject += [x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else []
        is_server = bool(addresses or names)
        usages = list(_SERVER_AND_CLIENT) if is_server else [ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = self._builder(
            x509.Name(subject), key, valid_from or self.valid_from, valid_until or self.valid_until
        ).add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        if is_server:
            alternative_names = [*map(x509.IPAddress, map(ipaddress.ip_address, addresses)), *map(x509.DNSName, names)]
            builder = builder.add_extension(x509.SubjectAlternativeName(alternative_names), critical=False)
        return CertificateAndKey(_pem(self._sign(builder)), _key_pem(key))

    def _new_key(self) -> PrivateKey:
        return ed25519.Ed25519PrivateKey.generate() if self._is_ed25519 else ec.generate_private_key(ec.SECP256R1())

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        # Ed25519 does not take a separate hash algorithm.
        return builder.sign(self._key, None if self._is_ed25519 else hashes.SHA256())

    def _builder(
        self, subject: x509.Name, key: PrivateKey, valid_from: datetime, valid_until: datetime
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(valid_from)
            .not_valid_after(valid_until)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
