"""The HTTP member probe against servers that misbehave."""

from __future__ import annotations

import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

from etcd_dr.adapters import member_probe
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.member_probe import HttpConnection, HttpMemberProbe
from etcd_dr.adapters.member_responses import MemberHttpResponse
from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.members.observation import CertificateRole, HttpHealth, HttpProbe
from fakes.clock import FakeClock
from fakes.etcd_section import etcd_section
from fakes.loopback import listening, server_tls
from real.peers.page_server import PageHandler, PageServer, raw_response

METRICS = "etcd_server_has_leader 1\n"
HEALTHY_RESPONSES = {
    "/livez": raw_response("ok"),
    "/metrics": raw_response(METRICS),
    "/debug/vars": raw_response('{"cmdline":["etcd","--name=m1"]}'),
    "/version": raw_response('{"etcdserver":"3.6.17","etcdcluster":"3.5.0","storage":"3.5.0"}'),
    "/v2/stats/self": raw_response("404 page not found", status=404),
    "/health": raw_response('{"health":"true"}'),
    "/readyz?verbose": raw_response("ok"),
}
NOW = datetime.now(UTC)
DAY = timedelta(days=1)
LONG_DEADLINE = 60.0  # long enough for a responsive server on an overloaded machine


class StallingClock:
    """The system clock of a process that stalls for 20 seconds whenever it reads the wall time."""

    def __init__(self) -> None:
        self._clock = SystemClock()
        self._stalled_seconds = 0.0

    def now(self) -> datetime:
        self._stalled_seconds += 20
        return self._clock.now() + timedelta(seconds=self._stalled_seconds)

    def monotonic(self) -> float:
        return self._clock.monotonic() + self._stalled_seconds


def healthy_except(**overrides: bytes | None) -> PageHandler:
    """Return a handler for a healthy member, with overrides by endpoint name.

    An endpoint set to None never responds.
    """
    pages: dict[str, bytes | None] = {**HEALTHY_RESPONSES, **{f"/{name}": body for name, body in overrides.items()}}
    return lambda path: pages.get(path, pages.get(path.partition("?")[0]))


def make_probe(tls: TlsFiles | None = None, *, clock: Any = None, **fields: object) -> HttpMemberProbe:
    return HttpMemberProbe(etcd_section(["https://unused:2379"], tls, **fields), clock=clock or SystemClock())


def probe_server(
    handler: PageHandler,
    probe: HttpMemberProbe | None = None,
    *,
    server_files: TlsFiles | None = None,
    deadline: float = LONG_DEADLINE,
) -> HttpProbe:
    """Start a server and probe it. With `server_files`, the server uses TLS and requires a client certificate."""
    with PageServer(handler, tls=server_files and server_tls(server_files, verify_mode=ssl.CERT_REQUIRED)) as server:
        return (probe or make_probe()).probe_http(server.url, deadline=deadline)


def failure_codes(result: HttpProbe) -> dict[str, str]:
    """Return the failure code of each endpoint that failed."""
    endpoints = {"/livez": result.live, "/metrics": result.metrics, "/health": result.health, "/readyz": result.ready}
    return {path: endpoint.failure_code for path, endpoint in endpoints.items() if endpoint.failure_code}


@pytest.fixture
def authority(tmp_path: Path) -> LocalAuthority:
    return LocalAuthority(tmp_path / "pki", valid_from=NOW - 9 * DAY, valid_until=NOW + 9 * DAY)


def test_requests_local_endpoints_before_endpoints_that_need_quorum() -> None:
    """Status 503 is a valid response, with which etcd reports that it is unhealthy."""
    with PageServer(
        healthy_except(health=raw_response('{"health":"false","reason":"ALARM NOSPACE"}', status=503))
    ) as server:
        result = make_probe().probe_http(server.url, deadline=LONG_DEADLINE)

    assert server.requests == list(HEALTHY_RESPONSES)
    assert failure_codes(result) == {}
    assert result.versions.value == StoredVersions("3.5.0", "3.5.0")
    assert result.command_line.value == ("etcd", "--name=m1")
    assert result.health.value == HttpHealth(is_healthy=False, reason="ALARM NOSPACE")


@pytest.mark.parametrize(("certificate", "is_read"), [("member", True), ("other", False)])
def test_http_port_of_talos_is_read_only_if_it_has_the_members_certificate(
    authority: LocalAuthority, monkeypatch: pytest.MonkeyPatch, certificate: str, is_read: bool
) -> None:
    files = {name: authority.issue(name) for name in ("member", "other")}
    with (
        listening(lambda _: None, tls=server_tls(files["member"])) as client_port,
        PageServer(healthy_except(), tls=server_tls(files[certificate])) as server,
    ):
        monkeypatch.setattr(member_probe, "_CLIENT_PORT", client_port)
        monkeypatch.setattr(member_probe, "_TALOS_HTTP_PORT", int(server.url.rpartition(":")[2]))
        monkeypatch.setattr(member_probe, "_TALOS_HANDSHAKE_SECONDS", LONG_DEADLINE)

        result = make_probe(files["member"]).probe_http(f"https://127.0.0.1:{client_port}", deadline=LONG_DEADLINE)

    assert result.metrics.is_known is is_read
    assert bool(server.requests) is is_read


HUGE_RESPONSE_HEADER = b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n"


@pytest.mark.parametrize(
    ("handler", "codes"),
    [
        pytest.param(
            healthy_except(metrics=raw_response("<html>"), health=raw_response("no")),
            {"/metrics": "http.malformed", "/health": "http.malformed"},
            id="malformed responses",
        ),
        pytest.param(
            healthy_except(metrics=raw_response("no", status=401)), {"/metrics": "http.401"}, id="unauthorized"
        ),
        pytest.param(healthy_except(metrics=raw_response("no", status=404)), {"/metrics": "http.404"}, id="not found"),
        pytest.param(
            healthy_except(metrics=raw_response("no", status=500)), {"/metrics": "http.500"}, id="server error"
        ),
        pytest.param(
            healthy_except(metrics=HUGE_RESPONSE_HEADER + bytes(9 << 20)),
            {"/metrics": "etcd", "/health": "etcd", "/readyz": "etcd"},
            id="response exceeds the size limit",
        ),
        pytest.param(
            lambda _: b"220 mail.example ESMTP\r\n",
            {"/livez": "etcd", "/metrics": "etcd", "/health": "etcd", "/readyz": "etcd"},
            id="not an HTTP server",
        ),
    ],
)
def test_each_endpoint_has_its_own_failure_code(handler: PageHandler, codes: dict[str, str]) -> None:
    result = probe_server(handler)

    assert failure_codes(result) == codes
    assert result.clock.is_known is result.live.is_known


def test_does_not_reconnect_after_the_server_closes_the_connection() -> None:
    """An implicit reconnection would not use TLS."""
    with PageServer(healthy_except(livez=raw_response("ok", headers="Connection: close"))) as server:
        result = make_probe().probe_http(server.url, deadline=LONG_DEADLINE)

    assert server.requests == ["/livez"]
    assert result.live.is_known is True
    assert result.metrics.failure is not None


@pytest.mark.parametrize(
    ("handler", "timed_out_paths"),
    [
        pytest.param(healthy_except(health=None), ["/health", "/readyz"], id="no response"),
        pytest.param(
            healthy_except(metrics=b"HTTP/1.1 200 OK\r\nContent-Length: 999\r\n\r\nonly this"),
            ["/metrics", "/health", "/readyz"],
            id="stalled body",
        ),
    ],
)
def test_timeout_keeps_the_results_of_earlier_endpoints(
    monkeypatch: pytest.MonkeyPatch, handler: PageHandler, timed_out_paths: list[str]
) -> None:
    """Only the stalled request gets a short timeout, so the result does not depend on the machine's speed."""
    clock = FakeClock()
    real_get = HttpConnection.get

    def get(connection: HttpConnection, path: str, *, limit_bytes: int) -> MemberHttpResponse:
        if path == timed_out_paths[0]:
            clock.advance(LONG_DEADLINE - 0.5)
        return real_get(connection, path, limit_bytes=limit_bytes)

    monkeypatch.setattr(HttpConnection, "get", get)

    result = probe_server(handler, make_probe(clock=clock))

    assert failure_codes(result) == dict.fromkeys(timed_out_paths, "etcd.timeout")


def test_deadline_applies_to_all_endpoints_together() -> None:
    assert (
        probe_server(healthy_except(), make_probe(clock=StallingClock()), deadline=30).ready.failure_code
        == "etcd.timeout"
    )


@pytest.mark.parametrize("skew", [-90.0, 0.0, 45.0])
def test_clock_skew_is_accurate_within_the_reported_resolution(skew: float) -> None:
    started_at = time.monotonic()

    reading = probe_server(lambda _: raw_response("ok", skew_seconds=skew)).clock.value

    assert reading is not None
    assert abs(reading.offset_seconds - skew) <= reading.resolution_seconds + 0.05
    # The resolution is half a second for the Date header, plus half of the round trip.
    assert 0.5 <= reading.resolution_seconds <= 0.5 + (time.monotonic() - started_at) / 2


def test_local_stall_is_not_reported_as_clock_skew() -> None:
    """Any amount of time can pass between receiving the response and reading the local clock."""
    probe = make_probe(clock=StallingClock())

    reading = probe_server(
        lambda path: raw_response("ok", date="" if path == "/livez" else None), probe, deadline=600
    ).clock.value

    assert reading is not None
    assert abs(reading.offset_seconds) <= reading.resolution_seconds + 0.05
    assert reading.min_skew_seconds < 0.1


def test_clock_is_unknown_without_a_date_header() -> None:
    assert probe_server(lambda _: raw_response("ok", date=None)).clock.failure_code == "http.malformed"


def test_member_that_disconnects_during_the_handshake_is_unreachable() -> None:
    """The member was killed or is restarting, which does not indicate a certificate problem."""
    # Read the entire ClientHello, because closing a socket with unread data resets the connection.
    with listening(lambda connection: connection.recv(1 << 16)) as port:
        result = make_probe().probe_http(f"https://127.0.0.1:{port}", deadline=LONG_DEADLINE)

    assert result.health.failure_code == "etcd.unreachable"


def test_expired_certificate_is_rejected_and_reported(authority: LocalAuthority) -> None:
    client_files = authority.issue("client", serves=False)
    expired = authority.issue("server", valid_until=NOW - DAY)

    result = probe_server(healthy_except(), make_probe(client_files), server_files=expired)

    assert result.health.failure_code == "etcd.tls"
    assert "expired" in result.health.failure.message
    assert abs(result.certificate.value.not_after - (NOW - DAY)) < timedelta(seconds=2)


def test_server_certificate_is_reported_if_the_client_certificate_is_rejected(
    authority: LocalAuthority, tmp_path: Path
) -> None:
    """In TLS 1.3, the rejection arrives with the first read after the handshake."""
    client_files = LocalAuthority(tmp_path / "other", valid_from=NOW - DAY, valid_until=NOW + DAY).issue(
        "client", serves=False
    )

    result = probe_server(
        healthy_except(), make_probe(client_files, cacert=authority.ca), server_files=authority.issue("server")
    )

    assert result.live.failure_code in ("etcd.tls", "etcd.unreachable")  # the alert may be lost with the connection
    assert result.certificate.is_known


@pytest.mark.parametrize(("name", "code"), [("localhost", ""), ("etcd.example", "etcd.tls")])
def test_certificate_must_match_the_configured_server_name(authority: LocalAuthority, name: str, code: str) -> None:
    probe = make_probe(authority.issue("client", serves=False), server_name=name)

    assert probe_server(healthy_except(), probe, server_files=authority.issue("server")).health.failure_code == code


def test_https_url_of_a_plaintext_port_fails() -> None:
    with PageServer(lambda _: raw_response("ok")) as server:
        result = make_probe().certificate(server.url.replace("http:", "https:"), role=CertificateRole.PEER, deadline=3)

    assert result.failure_code in ("etcd.tls", "etcd.timeout")


def test_rereads_rotated_files_and_never_prompts_for_a_key_passphrase(authority: LocalAuthority) -> None:
    """A prompt would block the operator forever."""
    probe = make_probe(authority.issue("client", serves=False))
    first = probe.local_certificates().value

    tls = authority.issue("client", serves=False)
    key = serialization.load_pem_private_key(tls.key.read_bytes(), password=None)
    encryption = serialization.BestAvailableEncryption(b"secret")
    tls.key.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))

    assert probe.local_certificates().value[0].serial != first[0].serial
    assert probe_server(healthy_except(), probe, server_files=authority.issue("server")).health.failure_code == "config"


@pytest.mark.parametrize("content", [None, "", "no certificate"])
def test_unusable_ca_file_is_a_configuration_failure_with_its_path(
    authority: LocalAuthority, tmp_path: Path, content: str | None
) -> None:
    path = tmp_path / "broken.crt"
    if content is not None:
        path.write_text(content)
    probe = make_probe(cacert=path)

    local_certificates = probe.local_certificates()
    result = probe_server(healthy_except(), probe, server_files=authority.issue("server"))

    assert local_certificates.failure_code == result.health.failure_code == "config"
    assert str(path) in local_certificates.failure.message


def test_resolves_endpoint_addresses_and_ignores_invalid_hosts() -> None:
    urls = ("https://127.0.0.1:2379", "talos://[::1]:50000", f"https://{'a' * 70}:2379", "nonsense")

    assert [set(make_probe().addresses(url)) for url in urls] == [{"127.0.0.1"}, {"::1"}, set(), set()]


@pytest.mark.parametrize(
    ("listing", "paths", "failure_code"),
    [
        (raw_response('{"node":{"dir":true,"nodes":[{"key":"/empty","dir":true}]}}'), (), ""),
        (raw_response('{"node":{"dir":true,"nodes":[{"dir":true,"nodes":[{"key":"/a/b"}]}]}}'), ("/a",), ""),
        (raw_response('{"node":{"dir":true,"nodes":[{"key":"/\\u001b"}]}}'), ("/\\x1b",), ""),
        (raw_response('{"node":{"key":"/a"}}', headers="X-Raft-Term: 0"), (), ""),
        (raw_response('{"message":"Insufficient credentials"}', status=401), ("/",), ""),
        (HUGE_RESPONSE_HEADER + bytes(9 << 20), ("/",), ""),
        (raw_response('{"node":{"dir":true,"nodes":7}}'), None, "http.malformed"),
        (raw_response("no", status=500), None, "http.500"),
    ],
    ids=[
        "empty directory",
        "key",
        "control character",
        "emulated",
        "password",
        "too large",
        "malformed",
        "server error",
    ],
)
def test_v2_listing_does_not_disturb_the_other_requests(listing, paths, failure_code) -> None:
    result = probe_server(healthy_except(**{"v2/stats/self": raw_response("{}"), "v2/keys/": listing}))

    assert (result.v2_paths.value, result.v2_paths.failure_code) == (paths, failure_code)
    assert failure_codes(result) == {}
