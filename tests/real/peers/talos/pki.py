"""The certificate authorities of a Talos cluster. Up to Talos 1.14, a new Talos CA uses Ed25519. All others use ECDSA.

The key type matters, because some clients fail against Talos only for lack of Ed25519 support (grpc/grpc#24252). Talos
writes Ed25519 keys as PKCS#8 with the nonstandard PEM label `ED25519 PRIVATE KEY` (siderolabs/crypto).
"""

from __future__ import annotations

import base64
import ipaddress
from collections.abc import Mapping, Sequence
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
_CA_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    key_cert_sign=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True, slots=True)
class CertificateAndKey:
    """A PEM certificate and its private key. The key has the standard PEM label."""

    certificate: bytes
    key: bytes

    @classmethod
    def decode(cls, fields: Mapping[str, str]) -> CertificateAndKey:
        """Decode the `crt` and `key` fields of a Talos file. A missing field is empty."""
        key = base64.b64decode(fields.get("key", "")).replace(b"ED25519 PRIVATE KEY", b"PRIVATE KEY")
        return cls(base64.b64decode(fields.get("crt", "")), key)

    @property
    def talos_key_pem(self) -> bytes:
        """The key as Talos writes it."""
        key = serialization.load_pem_private_key(self.key, password=None)
        if isinstance(key, ed25519.Ed25519PrivateKey):
            return self.key.replace(b"PRIVATE KEY", b"ED25519 PRIVATE KEY")
        return key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )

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
    """An in-memory CA. The certificates that it issues have the same key type as the CA."""

    def __init__(self, pair: CertificateAndKey) -> None:
        key = serialization.load_pem_private_key(pair.key, password=None)
        assert isinstance(key, PrivateKey)
        self._key = key
        self._issuer = x509.load_pem_x509_certificate(pair.certificate)
        self.certificate = pair.certificate
        # A CA from talosctl is only seconds old, but tests need certificates that expired hours ago.
        self.valid_from = datetime.now(UTC) - timedelta(days=1)
        self.valid_until = self._issuer.not_valid_after_utc

    @classmethod
    def generate(cls, organization: str = "talos", *, curve: ec.EllipticCurve | None = None) -> Authority:
        """Return a CA that is valid for ten years from yesterday. Without a curve, only the `talos` CA uses Ed25519."""
        start = datetime.now(UTC) - timedelta(days=1)
        key = _new_key(curve or (None if organization == "talos" else ec.SECP256R1()))
        name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)])
        builder = _builder(name, key, start, start + timedelta(days=3650)).issuer_name(name)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        builder = builder.add_extension(_CA_KEY_USAGE, critical=True)
        return cls(CertificateAndKey(_sign(builder, key), _key_pem(key)))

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
        key = _new_key(self._key.curve if isinstance(self._key, ec.EllipticCurvePrivateKey) else None)
        subject = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, name) for name in organizations]
        subject += [x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else []
        is_server = bool(addresses or names)
        usages = list(_SERVER_AND_CLIENT) if is_server else [ExtendedKeyUsageOID.CLIENT_AUTH]
        key_id = self._issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        builder = (
            _builder(x509.Name(subject), key, valid_from or self.valid_from, valid_until or self.valid_until)
            .issuer_name(self._issuer.subject)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        )
        if is_server:
            alternative_names = [*map(x509.IPAddress, map(ipaddress.ip_address, addresses)), *map(x509.DNSName, names)]
            builder = builder.add_extension(x509.SubjectAlternativeName(alternative_names), critical=False)
        return CertificateAndKey(_sign(builder, self._key), _key_pem(key))


def _new_key(curve: ec.EllipticCurve | None) -> PrivateKey:
    return ed25519.Ed25519PrivateKey.generate() if curve is None else ec.generate_private_key(curve)


def _sign(builder: x509.CertificateBuilder, key: PrivateKey) -> bytes:
    algorithm: hashes.SHA256 | hashes.SHA384 | None = None  # Ed25519 does not take a separate hash algorithm.
    if isinstance(key, ec.EllipticCurvePrivateKey):
        algorithm = hashes.SHA384() if key.key_size == 384 else hashes.SHA256()
    return builder.sign(key, algorithm).public_bytes(serialization.Encoding.PEM)


def _builder(
    subject: x509.Name, key: PrivateKey, valid_from: datetime, valid_until: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(valid_from)
        .not_valid_after(valid_until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _key_pem(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
