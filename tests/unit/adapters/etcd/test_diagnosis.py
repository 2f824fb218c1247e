"""Tests the diagnosis of connection failures, using loopback servers that each have one fault."""

from __future__ import annotations

import socket
import ssl
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from etcd_dr.adapters.connections import create_unverified_context, parse_endpoint, read_tls_material
from etcd_dr.adapters.etcd.diagnosis import explain_connection
from etcd_dr.adapters.etcd.relay import TlsRelay
from etcd_dr.adapters.local_addresses import is_local_address
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.errors import Failure, MemberTimeout, MemberUnreachable, TlsRefused
from fakes.clock import FakeClock
from fakes.etcd_section import connect_to_member, create_authority, etcd_section
from fakes.loopback import Serve, closed_port, listening, server_tls
from real.peers.unresponsive_server import unresponsive_port

NOW = datetime.now(UTC)  # The `ssl` module validates certificates against the system clock.
DAY = timedelta(days=1)
EXPIRED = {"valid_from": NOW - 9 * DAY, "valid_until": NOW - DAY}
NOT_YET_VALID = {"valid_from": NOW + DAY, "valid_until": NOW + 9 * DAY}


@pytest.fixture
def authority(tmp_path: Path) -> LocalAuthority:
    return create_authority(tmp_path)


def tls_server(files: TlsFiles, *protocols: str, verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED) -> Serve:
    """Return a handler that, like etcd, requires a client certificate and waits for the client to send data."""
    context = server_tls(files, *protocols, verify_mode=verify_mode)

    def serve(connection: socket.socket) -> None:
        with context.wrap_socket(connection, server_side=True) as tls_connection:
            tls_connection.recv(100)
            tls_connection.sendall(b"settings")

    return serve


def diagnose(address: str, client: TlsFiles | None = None, *, seconds: float = 120) -> Any:
    url = f"{'https' if client else 'http'}://{address}"
    material = client and read_tls_material(etcd_section([url], client))
    return explain_connection(parse_endpoint(url), material, seconds=seconds, now=NOW)


def diagnose_server(serve: Serve, client: TlsFiles | None = None) -> Any:
    with listening(serve) as port:
        return diagnose(f"127.0.0.1:{port}", client)


@pytest.mark.parametrize(
    ("server_options", "client_options", "reason", "message"),
    [
        pytest.param(EXPIRED, {}, "expired", f"{NOW - DAY:%Y-%m-%d}", id="server certificate expired"),
        pytest.param(
            NOT_YET_VALID, {}, "not-yet-valid", f"{NOW + DAY:%Y-%m-%d}", id="server certificate not yet valid"
        ),
        pytest.param({"serves": False}, {}, "purpose", "", id="server uses a client certificate"),
        pytest.param({}, NOT_YET_VALID, "client-not-yet-valid", "", id="client certificate not yet valid"),
    ],
)
def test_diagnoses_an_invalid_certificate(
    authority: LocalAuthority, server_options: Any, client_options: Any, reason: str, message: str
) -> None:
    error = diagnose_server(
        tls_server(authority.issue("server", **server_options), "h2"), authority.issue("client", **client_options)
    )

    assert type(error) is TlsRefused
    assert error.context["reason"] == reason
    assert message in error.message
    assert error.next_step
    assert Failure.of(error).is_certificate_expired is (reason == "expired")


def test_no_diagnosis_if_the_connection_works_or_the_key_was_deleted(authority: LocalAuthority) -> None:
    client = authority.issue("client")
    with listening(tls_server(authority.issue("server"), "h2")) as port:
        url = f"https://127.0.0.1:{port}"
        material = read_tls_material(etcd_section([url], client))

        assert diagnose(f"127.0.0.1:{port}", client) is None
        client.key.unlink()
        assert explain_connection(parse_endpoint(url), material, seconds=120, now=NOW) is None


def test_diagnoses_a_closed_port() -> None:
    with closed_port() as port:
        error = diagnose(f"127.0.0.1:{port}")

    assert type(error) is MemberUnreachable
    assert "refused" in error.message


def test_immediate_disconnect_is_not_a_tls_error(authority: LocalAuthority) -> None:
    """A load balancer without backends accepts connections and then closes them."""
    error = diagnose_server(lambda _: None, authority.issue("client"))

    assert type(error) is MemberUnreachable


class TestUnresolvableHost:
    @pytest.fixture(autouse=True)
    def failing_resolver(self, monkeypatch: pytest.MonkeyPatch) -> None:
        def getaddrinfo(host: str, *_: object, **__: object) -> None:
            host.encode("idna")  # Like the real function, reject labels longer than 63 characters.
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    def test_diagnosis_includes_the_host(self) -> None:
        error = diagnose("etcd-0.invalid:2379")

        assert type(error) is MemberUnreachable
        assert "etcd-0.invalid" in error.message

    def test_host_with_an_overlong_label_is_unreachable(self) -> None:
        assert type(diagnose(f"{'a' * 70}.invalid:2379")) is MemberUnreachable

    def test_certificate_probe_reports_the_failure(self) -> None:
        url = "https://etcd-0.invalid:2379"
        probe = HttpMemberProbe(etcd_section([url]), clock=FakeClock())

        failure = probe.certificate(url, role=CertificateRole.SERVER, deadline=120).failure

        assert failure.code == MemberUnreachable.code
        assert "cannot resolve host etcd-0.invalid" in failure.message

    def test_host_is_not_local(self) -> None:
        assert not is_local_address("etcd-0.invalid")


def serve_http1(connection: socket.socket) -> None:
    """Respond like a web server, a proxy or etcd's metrics port."""
    if connection.recv(100).startswith((b"GET", b"PRI")):
        connection.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")


def test_diagnoses_a_server_without_tls(authority: LocalAuthority) -> None:
    error = diagnose_server(serve_http1, authority.issue("client"))

    assert type(error) is TlsRefused
    assert error.context["reason"] == "tls-against-plain"


def test_http1_server_is_not_etcd() -> None:
    error = diagnose_server(serve_http1)

    assert error.context["reason"] == "not-etcd"
    assert "HTTP/1" in error.message


def test_tls_server_without_http2_is_not_etcd(authority: LocalAuthority) -> None:
    error = diagnose_server(tls_server(authority.issue("server")), authority.issue("client"))

    assert error.context["reason"] == "not-etcd"


@pytest.mark.parametrize(("scheme", "skip_verify"), [("http", False), ("https", False), ("https", True)])
def test_dial_timeout_applies_to_a_hung_member(scheme: str, skip_verify: bool) -> None:
    """The kernel still accepts connections after SIGSTOP or a disk hang. The timeout also limits the diagnosis."""
    settings = {"dial_timeout": "600ms", "insecure_skip_tls_verify": skip_verify}

    with unresponsive_port() as port, connect_to_member(f"{scheme}://127.0.0.1:{port}", **settings) as member:
        with pytest.raises(MemberTimeout) as raised:
            member.status(deadline=3600)
        assert raised.value.context == {"reason": "silent", "waited_seconds": 0.6}
        assert "may still be starting" in raised.value.message  # A member that loads its database looks the same.


@pytest.mark.parametrize("key", [ed25519.Ed25519PrivateKey.generate(), ec.generate_private_key(ec.SECP521R1())])
def test_diagnoses_a_key_algorithm_that_grpc_does_not_support(tmp_path: Path, key: Any) -> None:
    """BoringSSL offers neither Ed25519 nor P-521. Such a member must not be reported as down."""
    files = create_authority(tmp_path).issue("member")
    template = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    builder = x509.CertificateBuilder(template.subject, template.subject, key.public_key(), 1, NOW - DAY, NOW + DAY)
    builder = builder.add_extension(
        template.extensions.get_extension_for_class(x509.SubjectAlternativeName).value, False
    )
    signed = builder.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    files.certificate.write_bytes(signed.public_bytes(pem.Encoding.PEM))
    files.key.write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption()))

    with (
        listening(tls_server(files, "h2", verify_mode=ssl.CERT_NONE)) as port,
        connect_to_member(f"https://127.0.0.1:{port}", cacert=files.certificate) as member,
        pytest.raises(TlsRefused) as raised,
    ):
        member.status(deadline=120)

    assert raised.value.context["reason"] == "algorithms"
    assert "P-256" in raised.value.next_step


CONNECT_TO_RELAY = """
import socket, sys
with socket.socket(socket.AF_UNIX) as client:
    client.connect(chr(0) + sys.argv[1])
    print(len(client.recv(1)))
"""


def test_tls_relay_rejects_other_processes() -> None:
    """Otherwise, any local process could access etcd with the relay's client certificate."""
    with socket.create_server(("127.0.0.1", 0)) as member:
        member.setblocking(False)
        endpoint = parse_endpoint(f"https://127.0.0.1:{member.getsockname()[1]}")
        with closing(TlsRelay(endpoint, create_unverified_context(), dial_seconds=30)) as relay:
            assert (
                subprocess.check_output([sys.executable, "-c", CONNECT_TO_RELAY, relay.listen().partition(":")[2]])
                == b"0\n"
            )

        with pytest.raises(BlockingIOError):
            member.accept()
