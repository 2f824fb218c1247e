"""TLS handshakes with each key type of a Talos CA, with the PEM labels that Talos writes (siderolabs/crypto)."""

from __future__ import annotations

import socket
import ssl
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.talos.talosconfig import (
    TalosContext,
    authority_id,
    create_tls_context,
    issue_admin_context,
    parse_client_identity,
    parse_talosconfig,
)
from etcd_dr.domain.talos.secrets import TALOS_CA, ca_id_of, fingerprint_machine_config
from etcd_dr.errors import ConfigError
from fakes.loopback import listening, server_tls

NOW = datetime.now(UTC)
KEY_TYPES = {
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "ML-DSA-65": mldsa.MLDSA65PrivateKey.generate,
    "ML-DSA-87": mldsa.MLDSA87PrivateKey.generate,
}
NEEDS_ML_DSA = pytest.mark.skipif(ssl.OPENSSL_VERSION_INFO < (3, 5), reason="ML-DSA requires OpenSSL 3.5")


class TalosPki:
    """A CA whose certificates all have its key type."""

    def __init__(self, key_type: str) -> None:
        self._generate = KEY_TYPES[key_type]
        self._key = self._generate()
        self.certificate = self._certify("talos", self._key, x509.BasicConstraints(ca=True, path_length=None))
        self.key = encode_key(self._key)

    def issue(self, organization: str) -> tuple[str, str]:
        key = self._generate()
        names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
        return self._certify(organization, key, names), encode_key(key)

    def talosconfig(self) -> TalosContext:
        certificate, key = self.issue("os:admin")
        context = {"ca": encode(self.certificate), "crt": encode(certificate), "key": encode(key)}
        return parse_talosconfig(yaml.safe_dump({"contexts": {"prod": context}}), origin="talosconfig")

    def _certify(self, organization: str, key: Any, extension: x509.ExtensionType) -> str:
        builder = x509.CertificateBuilder(
            issuer_name=x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "talos")]),
            subject_name=x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)]),
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=NOW - timedelta(days=1),
            not_valid_after=NOW + timedelta(days=1),
        ).add_extension(extension, critical=False)
        digest = hashes.SHA384() if isinstance(key, ec.EllipticCurvePrivateKey) else None
        return builder.sign(self._key, digest).public_bytes(Encoding.PEM).decode()


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def encode_key(key: Any) -> str:
    layout = PrivateFormat.TraditionalOpenSSL if isinstance(key, ec.EllipticCurvePrivateKey) else PrivateFormat.PKCS8
    pem: str = key.private_bytes(Encoding.PEM, layout, NoEncryption()).decode()
    return pem.replace("PRIVATE KEY", "ED25519 PRIVATE KEY") if isinstance(key, ed25519.Ed25519PrivateKey) else pem


def role_seen_by_a_node(pki: TalosPki, context: TalosContext, directory: Path) -> str:
    files = TlsFiles(ca=directory / "ca.crt", certificate=directory / "node.crt", key=directory / "node.key")
    certificate, key = pki.issue("node")
    files.ca.write_text(pki.certificate)
    files.certificate.write_text(certificate)
    files.key.write_text(key.replace("ED25519 ", ""))

    def send_role(connection: Any) -> None:
        [[(_, role)]] = connection.getpeercert()["subject"]
        connection.sendall(role.encode())

    with (
        listening(send_role, tls=server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED)) as port,
        socket.create_connection(("127.0.0.1", port), timeout=60) as plain,
        create_tls_context(context).wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        return connection.recv(100).decode()


@pytest.mark.parametrize(
    "key_type", [pytest.param(name, marks=[NEEDS_ML_DSA] if "ML-DSA" in name else []) for name in KEY_TYPES]
)
def test_node_accepts_a_talosconfig_and_a_certificate_from_the_stored_ca(key_type: str, tmp_path: Path) -> None:
    pki = TalosPki(key_type)
    issued = issue_admin_context(pki.certificate, pki.key, origin="controlplane.yaml", now=NOW)

    assert role_seen_by_a_node(pki, pki.talosconfig(), tmp_path) == "os:admin"
    assert role_seen_by_a_node(pki, issued, tmp_path) == "os:admin"


@pytest.mark.parametrize("key_type", KEY_TYPES)
def test_stored_ca_has_the_id_of_the_talosconfig_and_signs_certificates(key_type: str) -> None:
    pki = TalosPki(key_type)
    config = yaml.safe_dump({"machine": {"ca": {"crt": encode(pki.certificate)}}}).encode()

    [fingerprint] = fingerprint_machine_config("cp1", config).authority_keys(TALOS_CA)
    issued = issue_admin_context(pki.certificate, pki.key, origin="controlplane.yaml", now=NOW)

    assert ca_id_of(fingerprint) == authority_id(pki.talosconfig())
    assert parse_client_identity(issued).roles == ("os:admin",)


def test_error_names_the_openssl_version_that_ml_dsa_requires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssl, "OPENSSL_VERSION_INFO", (3, 4, 0, 1, 0))

    with pytest.raises(ConfigError, match=r"ML-DSA.*OpenSSL 3\.5"):
        create_tls_context(TalosPki("ML-DSA-65").talosconfig())
