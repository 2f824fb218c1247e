"""Causes found by looking: each against a listener on loopback that has exactly that fault."""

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
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.local_listeners import _is_local_host
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.errors import Failure, MemberTimeout, MemberUnreachable, TlsRefused
from fakes.clock import FakeClock
from fakes.etcd_section import authority_in, connected, etcd_section
from fakes.loopback import Serve, closed_port, listening, server_tls
from real.peers.silent_server import silent_port

NOW, DAY = datetime.now(UTC), timedelta(days=1)  # the standard library's `ssl` judges by the machine's clock
PAST = {"valid_from": NOW - 9 * DAY, "valid_until": NOW - DAY}
FUTURE = {"valid_from": NOW + DAY, "valid_until": NOW + 9 * DAY}


@pytest.fixture
def authority(tmp_path: Path) -> LocalAuthority:
    return authority_in(tmp_path)


def tls_server(files: TlsFiles, *protocols: str, verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED) -> Serve:
    """Serve TLS as etcd does: demand a client certificate, and wait for the greeting."""
    context = server_tls(files, *protocols, verify_mode=verify_mode)

    def serve(connection: socket.socket) -> None:
        with context.wrap_socket(connection, server_side=True) as secured:
            secured.recv(100)
            secured.sendall(b"settings")

    return serve


def diagnose(place: str, client: TlsFiles | None = None, *, seconds: float = 120) -> Any:
    url = f"{'https' if client else 'http'}://{place}"
    material = client and read_tls_material(etcd_section([url], client))
    return explain_connection(parse_endpoint(url), material, seconds=seconds, now=NOW)


def diagnose_server(serve: Serve, client: TlsFiles | None = None) -> Any:
    with listening(serve) as port:
        return diagnose(f"127.0.0.1:{port}", client)


@pytest.mark.parametrize(
    ("its", "ours", "reason", "said"),
    [
        pytest.param(PAST, {}, "expired", f"{NOW - DAY:%Y-%m-%d}", id="the member's has expired"),
        pytest.param(FUTURE, {}, "not-yet-valid", f"{NOW + DAY:%Y-%m-%d}", id="the member's is of tomorrow"),
        pytest.param({"serves": False}, {}, "purpose", "", id="the member's is for clients"),
        pytest.param({}, FUTURE, "client-not-yet-valid", "", id="ours is of tomorrow"),
    ],
)
def test_wrong_certificate_is_named(authority: LocalAuthority, its: Any, ours: Any, reason: str, said: str) -> None:
    error = diagnose_server(tls_server(authority.issue("server", **its), "h2"), authority.issue("client", **ours))

    assert (type(error), error.context["reason"]) == (TlsRefused, reason)
    assert said in error.message
    assert error.next_step
    assert Failure.of(error).is_certificate_expired is (reason == "expired")


def test_grpc_has_the_last_word_where_nothing_is_wrong_or_the_files_are_gone(authority: LocalAuthority) -> None:
    client = authority.issue("client")
    with listening(tls_server(authority.issue("server"), "h2")) as port:
        url = f"https://127.0.0.1:{port}"
        material = read_tls_material(etcd_section([url], client))

        assert diagnose(f"127.0.0.1:{port}", client) is None
        client.key.unlink()
        assert explain_connection(parse_endpoint(url), material, seconds=120, now=NOW) is None


def test_member_that_is_not_there_is_unreachable(authority: LocalAuthority, monkeypatch: pytest.MonkeyPatch) -> None:
    """A load balancer without members closes what it accepts: that is no matter of certificates."""

    def knows_no_name(host: str, *_: object, **__: object) -> None:
        host.encode("idna")  # as the real one, which so refuses a label of more than 63 characters
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    with closed_port() as port:
        refused = diagnose(f"127.0.0.1:{port}")
    closed = diagnose_server(lambda _: None, authority.issue("client"))
    monkeypatch.setattr(socket, "getaddrinfo", knows_no_name)
    unknown, too_long = diagnose("etcd-0.invalid:2379"), diagnose(f"{'a' * 70}.invalid:2379")

    assert {type(error) for error in (refused, closed, unknown, too_long)} == {MemberUnreachable}
    assert "refused" in refused.message
    assert "etcd-0.invalid" in unknown.message
    probe = HttpMemberProbe(etcd_section([url := "https://etcd-0.invalid:2379"]), clock=FakeClock())
    failure = probe.certificate(url, role=CertificateRole.SERVER, deadline=120).failure
    assert (failure.code, "cannot resolve host etcd-0.invalid" in failure.message) == (MemberUnreachable.code, True)
    assert not _is_local_host("etcd-0.invalid")


def test_web_server_is_no_etcd_and_no_server_of_tls(authority: LocalAuthority) -> None:
    """Or a proxy, or etcd's metrics port."""

    def plain(connection: socket.socket) -> None:
        if connection.recv(100).startswith((b"GET", b"PRI")):
            connection.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")

    client = authority.issue("client")
    without_tls, only_http_1 = diagnose_server(plain, client), diagnose_server(plain)
    with_tls = diagnose_server(tls_server(authority.issue("server")), client)

    assert (type(without_tls), without_tls.context["reason"]) == (TlsRefused, "tls-against-plain")
    assert only_http_1.context["reason"] == with_tls.context["reason"] == "not-etcd"
    assert "HTTP/1" in only_http_1.message


@pytest.mark.parametrize(("scheme", "is_unchecked"), [("http", False), ("https", False), ("https", True)])
def test_dial_timeout_ends_the_wait_for_a_member_that_hangs(scheme: str, is_unchecked: bool) -> None:
    """SIGSTOP, a hung disk: the kernel completes the connection. The look for the reason takes no longer."""
    settings = {"dial_timeout": "600ms", "insecure_skip_tls_verify": is_unchecked}

    with silent_port() as port, connected(f"{scheme}://127.0.0.1:{port}", **settings) as member:
        with pytest.raises(MemberTimeout) as raised:
            member.status(deadline=3600)
        assert raised.value.context == {"reason": "silent", "waited_seconds": 0.6}


@pytest.mark.parametrize("key", [ed25519.Ed25519PrivateKey.generate(), ec.generate_private_key(ec.SECP521R1())])
def test_member_with_a_key_that_grpc_cannot_verify_does_not_look_as_if_it_were_down(tmp_path: Path, key: Any) -> None:
    """BoringSSL offers neither Ed25519 nor P-521; the error says that, and what to issue instead."""
    files = authority_in(tmp_path).issue("member")
    usual = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    made = x509.CertificateBuilder(usual.subject, usual.subject, key.public_key(), 1, NOW - DAY, NOW + DAY)
    made = made.add_extension(usual.extensions.get_extension_for_class(x509.SubjectAlternativeName).value, False)
    signed = made.sign(key, None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    files.certificate.write_bytes(signed.public_bytes(pem.Encoding.PEM))
    files.key.write_bytes(key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption()))

    with (
        listening(tls_server(files, "h2", verify_mode=ssl.CERT_NONE)) as port,
        connected(f"https://127.0.0.1:{port}", cacert=files.certificate) as member,
        pytest.raises(TlsRefused) as caught,
    ):
        member.status(deadline=120)

    assert caught.value.context["reason"] == "algorithms"
    assert "P-256" in caught.value.next_step


COME_IN = """
import socket, sys
with socket.socket(socket.AF_UNIX) as us:
    us.connect(chr(0) + sys.argv[1])
    print(len(us.recv(1)))
"""


def test_relay_to_an_unchecked_member_lets_no_other_process_in() -> None:
    """It would speak to etcd with our client certificate."""
    with socket.create_server(("127.0.0.1", 0)) as member:
        member.setblocking(False)
        endpoint = parse_endpoint(f"https://127.0.0.1:{member.getsockname()[1]}")
        with closing(TlsRelay(endpoint, create_unverified_context(), dial_seconds=30)) as relay:
            assert subprocess.check_output([sys.executable, "-c", COME_IN, relay.listen().partition(":")[2]]) == b"0\n"

        with pytest.raises(BlockingIOError):
            member.accept()
