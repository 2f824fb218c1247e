"""TLS certificates for temporary etcd members."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcd_dr.adapters.local_files import write_atomically

_LOOPBACK = ("127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class TlsFiles:
    ca: Path
    certificate: Path
    key: Path


class LocalAuthority:
    """A temporary certificate authority that writes its certificates to `directory`.

    Keys use ECDSA P-256, which is fast to generate. The CA key is never written to disk, and issued keys are readable
    only by their owner.
    """

    def __init__(self, directory: Path, *, valid_from: datetime, valid_until: datetime) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "etcd-dr throw-away CA")])
        self.valid_from = valid_from
        self.valid_until = valid_until
        self.ca = directory / "ca.crt"
        self.ca.write_bytes(self._self_signed().public_bytes(serialization.Encoding.PEM))

    def issue(
        self,
        name: str,
        *,
        common_name: str | None = None,
        organization: str | None = None,
        serves: bool = True,
        addresses: Sequence[str] = (),
        valid_from: datetime | None = None,
        valid_until: datetime | None = None,
    ) -> TlsFiles:
        """Issue a certificate, and write it to `NAME.crt` and its private key to `NAME.key`.

        `common_name` defaults to `name`. Pass an empty string to issue a certificate without a common name. etcd uses
        the common name as the username, and Kubernetes uses `organization` as the group.

        If `serves` is true, the certificate is valid as a server certificate for the loopback addresses and
        `addresses`. It is always valid as a client certificate, because etcd servers connect to their peers and,
        through the gRPC gateway, to themselves.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if serves:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        names = [] if common_name == "" else [x509.NameAttribute(NameOID.COMMON_NAME, common_name or name)]
        if organization is not None:
            names.append(x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
        subject = x509.Name(names)
        builder = (
            self._builder(subject, key.public_key(), valid_from=valid_from, valid_until=valid_until)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        )
        if serves:
            ip_addresses = [x509.IPAddress(ipaddress.ip_address(address)) for address in (*_LOOPBACK, *addresses)]
            alternative_names = x509.SubjectAlternativeName([x509.DNSName("localhost"), *ip_addresses])
            builder = builder.add_extension(alternative_names, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())

        files = TlsFiles(self.ca, self._directory / f"{name}.crt", self._directory / f"{name}.key")
        # Replace each file atomically, because etcd reloads the certificate for every connection.
        write_atomically(
            files.key,
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            ),
        )
        write_atomically(files.certificate, certificate.public_bytes(serialization.Encoding.PEM))
        return files

    def _self_signed(self) -> x509.Certificate:
        return (
            self._builder(self._name, self._key.public_key(), valid_from=None, valid_until=None)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(
                x509.KeyUsage(
                    digital_signature=True,
                    key_cert_sign=True,
                    crl_sign=True,
                    content_commitment=False,
                    key_encipherment=False,
                    data_encipherment=False,
                    key_agreement=False,
                    encipher_only=False,
                    decipher_only=False,
                ),
                critical=True,
            )
            .sign(self._key, hashes.SHA256())
        )

    def _builder(
        self,
        subject: x509.Name,
        public_key: ec.EllipticCurvePublicKey,
        *,
        valid_from: datetime | None,
        valid_until: datetime | None,
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(valid_from or self.valid_from)
            .not_valid_after(valid_until or self.valid_until)
            # Python 3.13 enforces RFC 5280 and rejects chains without key identifiers.
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )
