"""The HTTP endpoints and certificates of a FakeCluster's members.

- As in etcd, /health fails without a leader or with an alarm, and /readyz fails without quorum. Versions before 3.4.29
  and 3.5.11 have neither /livez nor /readyz (`http.404`).
- If a member is stopped, hangs or rejects the TLS handshake, every request fails with the code that the real probe
  reports. After a TLS error, the certificate is still returned.
- Calls return immediately, unless `block` makes them hang past their deadline, as a DNS lookup can.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import (
    NOT_PROBED,
    Certificate,
    CertificateRole,
    ClockReading,
    HttpChecks,
    HttpHealth,
    HttpProbe,
    MemberMetrics,
    ProbeResult,
)
from etcd_dr.domain.members.v2_keys import top_level_paths
from etcd_dr.errors import EtcdError, Failure
from fakes.clock import START_TIME
from fakes.etcd import FakeCluster, FakeMember

_NOT_FOUND = Failure("http.404", "the request returned HTTP 404")


class FakeMemberProbe:
    """Implements ports.etcd.MemberProbe over a FakeCluster. Tests can change all public attributes.

    `clock_offsets`, `flags`, `metrics` and `v2_keys` are keyed by member name, and `certificates` by URL. The default certificate
    is valid for a year from `now`. `calls` records the method and the URL of each request.
    """

    def __init__(self, cluster: FakeCluster, *, now: Callable[[], datetime] = lambda: START_TIME) -> None:
        self._cluster = cluster
        self._now = now
        self._blocked: dict[str, threading.Event] = {}
        self.clock_offsets: dict[str, float] = {}
        self.metrics: dict[str, MemberMetrics] = {}
        self.flags: dict[str, tuple[str, ...]] = {}
        self.v2_keys: dict[str, tuple[str, ...]] = {}
        self.certificates: dict[str, Certificate] = {}
        self.client_certificates: ProbeResult[tuple[Certificate, ...]] = ProbeResult(
            (
                self._default_certificate(CertificateRole.CLIENT, "/client.crt"),
                self._default_certificate(CertificateRole.CA, "/ca.crt"),
            )
        )
        self.addresses_by_host: dict[str, tuple[str, ...]] = {}
        self.calls: list[tuple[str, str]] = []

    def block(self, url: str) -> threading.Event:
        """Block all requests to the URL until the returned event is set."""
        return self._blocked.setdefault(url, threading.Event())

    def probe_http(self, url: str, *, deadline: float) -> HttpProbe:
        self._record_call("probe_http", url)
        failure = self._failure(url, deadline)
        certificate = self._presented_certificate(url, CertificateRole.SERVER)
        if failure is not None:
            failed: ProbeResult[Any] = ProbeResult.failed(failure)
            return HttpProbe(certificate if failure.code == "etcd.tls" else failed, *[failed] * 6)
        return self._probe_member(self._cluster.reach(self._endpoint(url), deadline), certificate)

    def v2_paths(self, url: str, *, deadline: float) -> ProbeResult[tuple[str, ...]]:
        self._record_call("v2_paths", url)
        if (failure := self._failure(url, deadline)) is not None:
            return ProbeResult.failed(failure)
        return self._v2_paths(self._cluster.reach(self._endpoint(url), deadline))

    def _v2_paths(self, member: FakeMember) -> ProbeResult[tuple[str, ...]]:
        if member.name not in self.v2_keys:
            return ProbeResult.failed(_NOT_FOUND)
        return ProbeResult(top_level_paths(self.v2_keys[member.name]))

    def certificate(self, url: str, *, role: CertificateRole, deadline: float) -> ProbeResult[Certificate]:
        self._record_call("certificate", url)
        if not url.startswith("https://"):
            return NOT_PROBED if url.startswith("http://") else ProbeResult.failed(_malformed(url))
        failure = self._failure(url, deadline)
        if failure is not None and failure.code != "etcd.tls":
            return ProbeResult.failed(failure)
        return self._presented_certificate(url, role)

    def addresses(self, url: str) -> tuple[str, ...]:
        return self.addresses_by_host.get(urlsplit(url).hostname or "", ())

    def local_certificates(self) -> ProbeResult[tuple[Certificate, ...]]:
        return self.client_certificates

    def _probe_member(self, member: FakeMember, certificate: ProbeResult[Certificate]) -> HttpProbe:
        has_leader = bool(self._cluster.leader_id(member))
        alarms = [alarm.kind for alarm in self._cluster.raised_alarms]
        reason = "" if has_leader else "RAFT NO LEADER"
        reason = f"ALARM {alarms[0]}" if alarms else reason
        failed_checks = () if has_leader else ("linearizable_read",)
        failed_checks = (*failed_checks, "non_learner") if member.is_listed_learner else failed_checks
        has_checks = _has_checks(member.version)
        return HttpProbe(
            certificate=certificate,
            clock=ProbeResult(ClockReading(self.clock_offsets.get(member.name, 0.0), 0.5)),
            metrics=ProbeResult(self._metrics(member, has_leader)),
            live=ProbeResult(HttpChecks(is_passed=True)) if has_checks else ProbeResult.failed(_NOT_FOUND),
            health=ProbeResult(HttpHealth(is_healthy=has_leader and not alarms, reason=reason)),
            ready=ProbeResult(HttpChecks(not failed_checks, failed_checks))
            if has_checks
            else ProbeResult.failed(_NOT_FOUND),
            command_line=ProbeResult(("/usr/bin/etcd", f"--name={member.name}", *self.flags.get(member.name, ()))),
            v2_paths=self._v2_paths(member),
        )

    def _metrics(self, member: FakeMember, has_leader: bool) -> MemberMetrics:
        base = self.metrics.get(member.name, MemberMetrics(process_started_at=1.0, db_quota_bytes=float(2 << 30)))
        peers = {
            peer.id: peer.is_up and not peer.is_partitioned for peer in self._cluster.members if peer is not member
        }
        base = replace(base, version=member.version, has_leader=has_leader, is_learner=member.is_learner)
        return replace(base, active_peers=base.active_peers or peers)

    def _endpoint(self, url: str) -> str:
        """Return the endpoint of the member on the URL's host, ignoring the port."""
        host = urlsplit(url).hostname
        return next((endpoint for endpoint in self._cluster.endpoints if urlsplit(endpoint).hostname == host), url)

    def _failure(self, url: str, deadline: float) -> Failure | None:
        if not url.startswith(("http://", "https://")):
            return _malformed(url)
        try:
            self._cluster.reach(self._endpoint(url), deadline)
        except EtcdError as error:
            return Failure(error.code, error.message)
        return None

    def _presented_certificate(self, url: str, role: CertificateRole) -> ProbeResult[Certificate]:
        return ProbeResult(self.certificates.get(url) or self._default_certificate(role, url))

    def _default_certificate(self, role: CertificateRole, source: str) -> Certificate:
        is_ca = role is CertificateRole.CA
        not_before = self._now() - timedelta(days=1)
        return Certificate(
            role=role,
            subject="CN=etcd-ca" if is_ca else f"CN={source}",
            issuer="CN=etcd-ca",
            serial=source,
            not_before=not_before,
            not_after=not_before + timedelta(days=3650 if is_ca else 366),
            source=source,
        )

    def _record_call(self, method: str, url: str) -> None:
        self.calls.append((method, url))
        if url in self._blocked:
            self._blocked[url].wait(90)


def _malformed(url: str) -> Failure:
    return Failure("config", f"{url} is not an http or https URL with a port")


def _has_checks(version: str) -> bool:
    parsed = EtcdVersion.parse(version)
    if parsed is None:
        return True
    return parsed >= EtcdVersion(3, 5, 11) or (parsed.minor == 4 and parsed >= EtcdVersion(3, 4, 29))
