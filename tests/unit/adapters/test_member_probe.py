"""The real probe against servers that do what no healthy member does."""

from __future__ import annotations

import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority, TlsFiles
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.members.observation import CertificateRole, HttpHealth, HttpProbe
from fakes.etcd_section import etcd_section
from fakes.loopback import listening, server_tls
from real.peers.page_server import Answer, PageServer, response

METRICS = "etcd_server_has_leader 1\n"
GOOD = {
    "/livez": response("ok"),
    "/metrics": response(METRICS),
    "/debug/vars": response('{"cmdline":["etcd","--name=m1"]}'),
    "/version": response('{"etcdserver":"3.6.17","etcdcluster":"3.5.0","storage":"3.5.0"}'),
    "/health": response('{"health":"true"}'),
    "/readyz?verbose": response("ok"),
}
NOW, DAY = datetime.now(UTC), timedelta(days=1)
PATIENT = 60.0  # for members that answer: no pause of the machine should be long enough


class HeldUpClock:
    """The machine's clock, for a process that stands still for twenty seconds whenever it looks at the time of day."""

    def __init__(self) -> None:
        self._clock = SystemClock()
        self._stood_seconds = 0.0

    def now(self) -> datetime:
        self._stood_seconds += 20
        return self._clock.now() + timedelta(seconds=self._stood_seconds)

    def monotonic(self) -> float:
        return self._clock.monotonic() + self._stood_seconds


def serving(**changed: bytes | None) -> Answer:
    """Answer well, but for the pages that are named."""
    pages: dict[str, bytes | None] = {**GOOD, **{f"/{name}": body for name, body in changed.items()}}
    return lambda path: pages.get(path, pages.get(path.partition("?")[0]))


def probe(tls: TlsFiles | None = None, *, clock: Any = None, **fields: object) -> HttpMemberProbe:
    return HttpMemberProbe(etcd_section(["https://unused:2379"], tls, **fields), clock=clock or SystemClock())


def visit(
    answer: Answer, by: HttpMemberProbe | None = None, *, shows: TlsFiles | None = None, deadline: float = PATIENT
) -> HttpProbe:
    """Visit a server that answers so; with a certificate to show, it asks for ours."""
    with PageServer(answer, tls=shows and server_tls(shows, verify_mode=ssl.CERT_REQUIRED)) as server:
        return (by or probe()).probe_http(server.url, deadline=deadline)


def failures(seen: HttpProbe) -> str:
    """Return the codes of /livez, /metrics, /health and /readyz; `ok` for a page that was read."""
    return " ".join(each.failure_code or "ok" for each in (seen.live, seen.metrics, seen.health, seen.ready))


@pytest.fixture
def authority(tmp_path: Path) -> LocalAuthority:
    return LocalAuthority(tmp_path / "pki", valid_from=NOW - 9 * DAY, valid_until=NOW + 9 * DAY)


def test_one_connection_serves_all_pages_in_the_order_in_which_they_need_more_of_the_cluster() -> None:
    """503 is how etcd says no."""
    with PageServer(serving(health=response('{"health":"false","reason":"ALARM NOSPACE"}', status=503))) as server:
        seen = probe().probe_http(server.url, deadline=PATIENT)

    assert (server.requests, failures(seen)) == (list(GOOD), "ok ok ok ok")
    assert (seen.versions.value, seen.command_line.value) == (StoredVersions("3.5.0", "3.5.0"), ("etcd", "--name=m1"))
    assert seen.health.value == HttpHealth(is_healthy=False, reason="ALARM NOSPACE")


LONG = b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n"


@pytest.mark.parametrize(
    ("answer", "codes"),
    [
        pytest.param(
            serving(metrics=response("<html>"), health=response("no")),
            "ok http.malformed http.malformed ok",
            id="wrong pages fail alone",
        ),
        pytest.param(serving(metrics=response("no", status=401)), "ok http.401 ok ok", id="not allowed"),
        pytest.param(serving(metrics=response("no", status=404)), "ok http.404 ok ok", id="not there"),
        pytest.param(serving(metrics=response("no", status=500)), "ok http.500 ok ok", id="broken"),
        pytest.param(
            serving(metrics=LONG + bytes(9 << 20)), "ok etcd etcd etcd", id="an endless page does not fill our memory"
        ),
        pytest.param(
            lambda _: b"220 mail.example ESMTP\r\n", "etcd etcd etcd etcd", id="some other service listens there"
        ),
    ],
)
def test_each_page_fails_with_its_own_code(answer: Answer, codes: str) -> None:
    seen = visit(answer)

    assert failures(seen) == codes
    assert seen.clock.is_known is seen.live.is_known


def test_connection_that_is_closed_after_a_page_is_not_made_again_behind_the_budgets_back() -> None:
    with PageServer(serving(livez=response("ok", headers="Connection: close"))) as server:
        seen = probe().probe_http(server.url, deadline=PATIENT)

    assert (server.requests, seen.live.is_known, seen.metrics.failure is not None) == (["/livez"], True, True)


@pytest.mark.parametrize(
    ("answer", "codes"),
    [
        pytest.param(serving(health=None), "ok ok etcd.timeout etcd.timeout", id="a page that never comes"),
        pytest.param(
            serving(metrics=LONG.replace(b"9" * 8, b"") + b"only this"),
            "ok" + " etcd.timeout" * 3,
            id="a body that stops",
        ),
    ],
)
def test_deadline_ends_a_visit_and_what_came_before_is_kept(answer: Answer, codes: str) -> None:
    """On a busy machine the deadline has to come later."""
    assert any(failures(visit(answer, deadline=deadline)) == codes for deadline in (0.5, 5.0, 50.0))


def test_deadline_is_for_all_pages_together() -> None:
    assert visit(serving(), probe(clock=HeldUpClock()), deadline=30).ready.failure_code == "etcd.timeout"


@pytest.mark.parametrize("skew", [-90.0, 0.0, 45.0])
def test_clock_of_the_other_side_is_measured_within_the_resolution_that_is_stated(skew: float) -> None:
    begun = time.monotonic()

    reading = visit(lambda _: response("ok", skew_seconds=skew)).clock.value

    assert reading is not None
    assert abs(reading.offset_seconds - skew) <= reading.resolution_seconds + 0.05
    assert 0.5 <= reading.resolution_seconds <= 0.5 + (time.monotonic() - begun) / 2  # Date's, and half a round trip


def test_pause_of_our_own_is_no_difference_of_clocks_and_without_a_date_there_is_no_reading() -> None:
    """Between the end of a page and the look at our clock there may be any time; what is told stays true."""
    held_up = probe(clock=HeldUpClock())

    reading = visit(
        lambda path: response("ok", date="" if path == "/livez" else None), held_up, deadline=600
    ).clock.value

    assert reading is not None
    assert abs(reading.offset_seconds) <= reading.resolution_seconds + 0.05
    assert reading.min_skew_seconds < 0.1
    assert visit(lambda _: response("ok", date=None)).clock.failure_code == "http.malformed"


def test_member_that_ends_amid_the_handshake_is_unreachable() -> None:
    """It was killed, or is just starting anew; that says nothing against its certificate."""
    # All of its first word is read: what was left unread would make a reset of the end.
    with listening(lambda connection: connection.recv(1 << 16)) as port:
        seen = probe().probe_http(f"https://127.0.0.1:{port}", deadline=PATIENT)

    assert seen.health.failure_code == "etcd.unreachable"


def test_expired_certificate_is_refused_and_shown(authority: LocalAuthority) -> None:
    ours, expired = authority.issue("client", serves=False), authority.issue("server", valid_until=NOW - DAY)

    seen = visit(serving(), probe(ours), shows=expired)

    assert (seen.health.failure_code, "expired" in seen.health.failure.message) == ("etcd.tls", True)
    assert abs(seen.certificate.value.not_after - (NOW - DAY)) < timedelta(seconds=2)


def test_certificate_of_a_member_that_refuses_ours_is_seen(authority: LocalAuthority, tmp_path: Path) -> None:
    """In TLS 1.3 the refusal comes after the handshake, with the first read."""
    ours = LocalAuthority(tmp_path / "other", valid_from=NOW - DAY, valid_until=NOW + DAY).issue("client", serves=False)

    seen = visit(serving(), probe(ours, cacert=authority.ca), shows=authority.issue("server"))

    assert seen.live.failure_code in ("etcd.tls", "etcd.unreachable")  # the alert may be lost with the connection
    assert seen.certificate.is_known


@pytest.mark.parametrize(("name", "code"), [("localhost", ""), ("etcd.example", "etcd.tls")])
def test_certificate_must_have_the_server_name_that_is_configured(
    authority: LocalAuthority, name: str, code: str
) -> None:
    subject = probe(authority.issue("client", serves=False), server_name=name)

    assert visit(serving(), subject, shows=authority.issue("server")).health.failure_code == code


def test_plain_port_behind_an_https_url_is_a_tls_failure() -> None:
    with PageServer(lambda _: response("ok")) as server:
        shown = probe().certificate(server.url.replace("http:", "https:"), role=CertificateRole.PEER, deadline=3)

    assert shown.failure_code in ("etcd.tls", "etcd.timeout")


def test_rotated_files_are_read_again_and_an_encrypted_key_never_asks_the_terminal(authority: LocalAuthority) -> None:
    """A prompt would hang the operator for ever."""
    subject = probe(authority.issue("client", serves=False))
    first = subject.local_certificates().value

    tls = authority.issue("client", serves=False)
    key = serialization.load_pem_private_key(tls.key.read_bytes(), password=None)
    locked = serialization.BestAvailableEncryption(b"secret")
    tls.key.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked))

    assert subject.local_certificates().value[0].serial != first[0].serial
    assert visit(serving(), subject, shows=authority.issue("server")).health.failure_code == "config"


@pytest.mark.parametrize("content", [None, "", "no certificate"])
def test_unusable_files_are_an_answer_with_the_file_in_it(
    authority: LocalAuthority, tmp_path: Path, content: str | None
) -> None:
    path = tmp_path / "broken.crt"
    if content is not None:
        path.write_text(content)
    subject = probe(cacert=path)

    own, seen = subject.local_certificates(), visit(serving(), subject, shows=authority.issue("server"))

    assert own.failure_code == seen.health.failure_code == "config"
    assert str(path) in own.failure.message


def test_addresses_behind_an_endpoint_are_looked_up_and_what_can_be_no_name_has_none() -> None:
    urls = ("https://127.0.0.1:2379", "talos://[::1]:50000", f"https://{'a' * 70}:2379", "nonsense")

    assert [set(probe().addresses(url)) for url in urls] == [{"127.0.0.1"}, {"::1"}, set(), set()]
