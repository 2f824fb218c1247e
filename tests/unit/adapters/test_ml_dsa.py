"""A cluster with ML-DSA keys either works, or gets an error that names the key type."""

from __future__ import annotations

import socket
import ssl
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from kubernetes.client import Configuration

from etcd_dr.adapters.connections import read_tls_material
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.nodes.certificate_files import parse_certificates
from etcd_dr.domain.ml_dsa import supports_ml_dsa
from etcd_dr.domain.nodes.certificate_chains import is_trusted
from etcd_dr.domain.nodes.keys import fingerprint_pem
from etcd_dr.errors import ApiUnreachable, ConfigError, EtcdError
from fakes.etcd_section import connect_to_member, create_authority, etcd_section
from fakes.loopback import listening, server_tls
from fakes.ml_dsa import KEY_TYPES, OLD_OPENSSL, create_ml_dsa_authority, write_ml_dsa_files

HAS_NEW_OPENSSL = supports_ml_dsa(ssl.OPENSSL_VERSION_INFO)
URL = "https://127.0.0.1:2379"


@pytest.mark.parametrize("key_type", KEY_TYPES)
def test_a_new_member_gets_a_key_of_the_same_type_as_its_ca(tmp_path: Path, key_type: Any) -> None:
    files = write_ml_dsa_files(tmp_path, key_type)

    authority = x509.load_pem_x509_certificate(files.ca.read_bytes())
    member = x509.load_pem_x509_certificate(files.certificate.read_bytes())

    member.verify_directly_issued_by(authority)
    assert member.public_key_algorithm_oid == authority.public_key_algorithm_oid


@pytest.mark.parametrize("key_type", KEY_TYPES)
def test_a_key_and_its_certificate_have_the_same_fingerprint(key_type: Any) -> None:
    certificate, key = create_ml_dsa_authority(key_type)

    [public] = fingerprint_pem(certificate)
    [private] = fingerprint_pem(key)

    assert public.key == private.key


@pytest.mark.parametrize("key_type", KEY_TYPES)
def test_a_certificate_is_trusted_only_by_its_own_ca(tmp_path: Path, key_type: Any) -> None:
    files = write_ml_dsa_files(tmp_path, key_type)
    other_ca, _ = create_ml_dsa_authority(key_type)
    [member] = parse_certificates("member.crt", files.certificate.read_text(), "cert-file")
    own = list(parse_certificates("ca.crt", files.ca.read_text(), "trusted-ca-file"))
    other = list(parse_certificates("ca.crt", other_ca.decode(), "trusted-ca-file"))

    assert is_trusted(member, own, now=datetime.now(UTC)) is True
    assert is_trusted(member, other, now=datetime.now(UTC)) is False


def test_rejects_a_client_certificate_that_openssl_cannot_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ssl, "OPENSSL_VERSION_INFO", OLD_OPENSSL)
    files = write_ml_dsa_files(tmp_path)

    with pytest.raises(ConfigError, match="ML-DSA") as raised:
        read_tls_material(etcd_section([URL], files))

    assert raised.value.subject == str(files.certificate)
    assert "OpenSSL 3.5" in raised.value.next_step


def first_bytes_from_client(server: ssl.SSLContext, files: TlsFiles) -> bytes:
    """Request a member's status from a server that closes the connection, and return what the server decrypted."""
    received = []

    def serve(connection: socket.socket) -> None:
        with server.wrap_socket(connection, server_side=True) as secured:
            received.append(secured.recv(14))

    with (
        listening(serve) as port,
        connect_to_member(f"https://127.0.0.1:{port}", files, dial_timeout="3s") as member,
        pytest.raises(EtcdError),
    ):
        member.status(deadline=3)
    return received[0]


def test_an_ml_dsa_ca_in_the_bundle_does_not_affect_other_certificates(tmp_path: Path) -> None:
    files = create_authority(tmp_path).issue("member")
    server = server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED)
    files.ca.write_bytes(create_ml_dsa_authority()[0] + files.ca.read_bytes())

    assert first_bytes_from_client(server, files) == b"PRI * HTTP/2.0"


@pytest.mark.skipif(not HAS_NEW_OPENSSL, reason="requires OpenSSL 3.5 or later")
@pytest.mark.parametrize("key_type", KEY_TYPES)
def test_connects_to_a_member_with_mutual_tls(tmp_path: Path, key_type: Any) -> None:
    files = write_ml_dsa_files(tmp_path, key_type)
    server = server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED)

    assert first_bytes_from_client(server, files) == b"PRI * HTTP/2.0"


@pytest.mark.skipif(HAS_NEW_OPENSSL, reason="requires an OpenSSL without ML-DSA")
def test_a_kubernetes_error_names_the_key_type(tmp_path: Path) -> None:
    files = write_ml_dsa_files(tmp_path)

    with listening(lambda _: None) as port:
        configuration = Configuration(host=f"https://127.0.0.1:{port}", ssl_ca_cert=str(files.ca))
        configuration.cert_file = str(files.certificate)
        configuration.key_file = str(files.key)
        api = KubernetesApi(KubernetesLogin(configuration), namespace="default")
        with closing(api), pytest.raises(ApiUnreachable, match="ML-DSA") as raised:
            api.get("/version")

    assert "OpenSSL 3.5" in raised.value.next_step
