"""Probe all etcd members concurrently and combine the results.

Even if requests hang or fail, probing finishes within the per-member timeout plus a short grace period. It can take
twice as long if a member without a configured endpoint is discovered. Requests still pending at the deadline are
recorded as `etcd.timeout` failures.

If the responses leave in doubt whether two endpoints belong to one cluster, those endpoints are read again, within one
more timeout (recheck_identity.py). Only that step calls HashKV, which blocks the member's reads and writes.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import Any, TypeVar
from urllib.parse import urlsplit

from etcd_dr.concurrency import UniqueTasks
from etcd_dr.domain.cluster import Member, MemberList
from etcd_dr.domain.members.cluster_view import ClusterView, ListedMember
from etcd_dr.domain.members.identity import Recheck, pairs_to_recheck
from etcd_dr.domain.members.observation import (
    NOT_PROBED,
    Certificate,
    CertificateRole,
    EndpointObservation,
    HttpProbe,
    Observation,
    PeerCertificate,
    ProbeResult,
)
from etcd_dr.domain.members.urls import HostPort, is_loopback, same_host_port, url_host_port
from etcd_dr.domain.text import format_timeout
from etcd_dr.errors import EtcdDrError, Failure, MemberTimeout, MemberUnreachable
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember, MemberProbe
from etcd_dr.workflows.health.observe_members import read_with_quorum
from etcd_dr.workflows.health.recheck_identity import recheck_identities

_MIN_TIMEOUT_SECONDS = 0.1
_GRACE_SECONDS = 0.7  # An adapter may take an extra half second to diagnose a timeout.
_MAX_UNCONFIGURED = 16  # The member list is untrusted input, so limit the work that it can cause.
_MAX_PEER_URLS = 32  # No real cluster has this many peers.
_MAX_RUNNING_TASKS = 128  # This includes the hung tasks of earlier observations.
_QUERIES_BY_TASK = {
    "identity": ("status", "members", "status_again"),
    "quorum": ("quorum_read", "alarms"),
}

T = TypeVar("T")
_Failures = Mapping[HostPort, Failure]
_Task = Future[object] | None
"""A background task, or None if it was not started because earlier tasks are still running."""


def _timeout_failure(deadline: float) -> Failure:
    return Failure.of(MemberTimeout(f"no response within {format_timeout(deadline)}"))


@dataclass(slots=True)
class _EndpointProbe:
    """Probes one endpoint and stores the results, which any thread may read.

    Some requests hang if the cluster has no quorum. To keep them from delaying the other requests, the probe uses three
    threads, each with the full timeout. If the status request fails, the endpoint's host name is resolved, so that its
    address can be matched to a member.
    """

    observer: ClusterObserver
    endpoint: str
    is_configured: bool
    deadline: float
    tasks: dict[str, _Task] = field(default_factory=dict)
    member: EtcdMember | None = None
    _results: dict[str, ProbeResult[Any]] = field(default_factory=dict)
    _http: HttpProbe = field(default_factory=HttpProbe)
    _addresses: tuple[str, ...] = ()

    def start(self, *, on_list: Callable[[MemberList], None]) -> None:
        """Start the probe threads. One of them calls `on_list` when it receives the member list."""
        try:
            member = self.member = self.observer.connector.connect(self.endpoint)
        except EtcdDrError as error:
            self.fail(Failure.of(error))
        else:
            self._start_task("identity", lambda: self._identify(member, on_list))
            self._start_task("quorum", lambda: self._test_quorum(member))
        if self.observer.probe is not None:
            self._start_task("http", partial(self._probe_http, self.observer.probe))

    def fail(self, failure: Failure) -> None:
        self._results["status"] = ProbeResult.failed(failure)

    def collect(self) -> EndpointObservation:
        results = dict(self._results)
        for name, queries in _QUERIES_BY_TASK.items():
            missing = next((query for query in queries if query not in results), None)
            if self._is_blocked(name) and missing is not None:
                results[missing] = ProbeResult.failed(_timeout_failure(self.deadline))
        http = self._http
        if self._is_blocked("http"):
            http = replace(http, health=ProbeResult.failed(_timeout_failure(self.deadline)))
        observation = EndpointObservation(
            self.endpoint,
            self.is_configured,
            http=http,
            addresses=self._addresses,
            **results,  # type: ignore[arg-type]  # The keys are names of probe result fields.
        )
        return observation.without_other_members()

    def close(self) -> None:
        """Close the connection and cancel its pending calls. This method is idempotent."""
        if self.member is not None:
            self.member.close()

    def _start_task(self, name: str, task: Callable[[], None]) -> None:
        self.tasks[name] = self.observer.tasks.start(f"{name} {self.endpoint}", task)

    def _is_blocked(self, name: str) -> bool:
        if name not in self.tasks:
            return False
        task = self.tasks[name]
        return task is None or not task.done()

    def _identify(self, member: EtcdMember, on_list: Callable[[MemberList], None]) -> None:
        expires_at = self.observer.clock.monotonic() + self.deadline
        if not self._run_query("status", lambda: member.status(deadline=self.deadline)).is_known:
            self._addresses = self.observer.probe.addresses(self.endpoint) if self.observer.probe is not None else ()
            return
        members = self._run_query(
            "members", lambda: member.member_list(linearizable=False, deadline=self._remaining_seconds(expires_at))
        )
        if members.value is not None:
            on_list(members.value)
        self._run_query("status_again", lambda: member.status(deadline=self._remaining_seconds(expires_at)))

    def _test_quorum(self, member: EtcdMember) -> None:
        expires_at = self.observer.clock.monotonic() + self.deadline
        remaining = self.deadline
        if self.observer.options.connects_slowly:
            is_connected = False
            with suppress(EtcdDrError):  # The read below reports the same error.
                member.status(deadline=self.deadline)
                is_connected = True
            if not is_connected and self._is_unreachable(until=expires_at):
                self._results |= dict.fromkeys(_QUERIES_BY_TASK["quorum"], self._results["status"])
                return
            remaining = self._remaining_seconds(expires_at)
        self._run_query("quorum_read", lambda: read_with_quorum(member, deadline=remaining))
        if self.observer.clock.monotonic() < expires_at:
            self._run_query("alarms", lambda: member.alarms(deadline=self._remaining_seconds(expires_at)))

    def _is_unreachable(self, *, until: float) -> bool:
        """Return whether the status request could not connect. Each further attempt can take seconds to fail."""
        wait(list(filter(None, [self.tasks.get("identity")])), self._remaining_seconds(until))
        return self._results.get("status", NOT_PROBED).failure_code == MemberUnreachable.code

    def _probe_http(self, probe: MemberProbe) -> None:
        page_url = self.observer.options.http_urls.get(self.endpoint)
        result = probe.probe_http(page_url or self.endpoint, deadline=self.deadline)
        if page_url is not None:
            certificate = probe.certificate(self.endpoint, role=CertificateRole.SERVER, deadline=self.deadline)
            result = replace(result, certificate=certificate)
        self._http = result

    def _run_query(self, query: str, task: Callable[[], T]) -> ProbeResult[T]:
        started = self.observer.clock.monotonic()
        try:
            result = ProbeResult(task(), seconds=self.observer.clock.monotonic() - started)
        except EtcdDrError as error:
            result = ProbeResult.failed(Failure.of(error), seconds=self.observer.clock.monotonic() - started)
        self._results[query] = result
        return result

    def _remaining_seconds(self, expires_at: float) -> float:
        return max(_MIN_TIMEOUT_SECONDS, expires_at - self.observer.clock.monotonic())


@dataclass(slots=True)
class _PeerProbe:
    """Fetches the TLS certificate of each peer URL once. `add` is thread-safe."""

    probe: MemberProbe
    runner: UniqueTasks
    deadline: float
    taken_at: datetime
    _members: dict[str, int] = field(default_factory=dict)
    _tasks: list[_Task] = field(default_factory=list)
    _certificates: dict[str, ProbeResult[Certificate]] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, members: MemberList) -> None:
        with self._lock:
            for member in members.members:
                for url in member.peer_urls:
                    is_new = url.startswith("https://") and url not in self._members
                    if is_new and len(self._members) < _MAX_PEER_URLS:
                        self._members[url] = member.id
                        self._tasks.append(self.runner.start(f"peer {url}", partial(self._fetch_certificate, url)))

    def _fetch_certificate(self, url: str) -> None:
        self._certificates[url] = self.probe.certificate(url, role=CertificateRole.PEER, deadline=self.deadline)

    def tasks(self) -> tuple[_Task, ...]:
        with self._lock:
            return tuple(self._tasks)

    def collect(self) -> tuple[PeerCertificate, ...]:
        timed_out: ProbeResult[Certificate] = ProbeResult.failed(_timeout_failure(self.deadline))
        with self._lock:
            return tuple(
                PeerCertificate(member_id, url, self._certificates.get(url, timed_out), self.taken_at)
                for url, member_id in self._members.items()
            )


@dataclass(frozen=True, slots=True)
class ObserveOptions:
    """Options for observing a cluster.

    - `deadline_seconds` is the timeout for each member.
    - `total_seconds` is the overall timeout. Members that are discovered late get the remaining time, or the full
      `deadline_seconds` if this is None.
    - `probe_unconfigured` enables probing members without a configured endpoint at their advertised client URLs.
    - `connects_slowly` excludes connection setup from the measured read latency.
    - `http_urls` maps an endpoint to its separate HTTP URL, if etcd uses --listen-metrics-urls or
      --listen-client-http-urls.
    """

    deadline_seconds: float = 3.0
    total_seconds: float | None = None
    probe_unconfigured: bool = True
    connects_slowly: bool = False
    http_urls: Mapping[str, str] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ClusterObserver:
    """Observes one cluster. It keeps no state between observations except for unfinished tasks.

    If `probe` is None, HTTP endpoints, server clocks and certificates are not checked.
    """

    connector: EtcdConnector
    probe: MemberProbe | None
    _: KW_ONLY
    clock: Clock
    options: ObserveOptions = field(default_factory=ObserveOptions)
    tasks: UniqueTasks = field(default_factory=lambda: UniqueTasks(_MAX_RUNNING_TASKS))

    def observe(
        self, *, probe_peers: bool = True, known_failures: _Failures | None = None, extra_endpoints: Sequence[str] = ()
    ) -> Observation:
        """Probe the members. An endpoint whose host and port are in `known_failures` is not contacted."""
        taken_at = self.clock.now()
        started = self.clock.monotonic()
        client_certificates = self.probe.local_certificates() if self.probe else NOT_PROBED
        deadline = self.options.deadline_seconds
        peers = _PeerProbe(self.probe, self.tasks, deadline, taken_at) if self.probe and probe_peers else None
        probes: list[_EndpointProbe] = []
        try:
            probes += self._start_probes(
                self.connector.endpoints, peers, known_failures, is_configured=True, deadline=deadline
            )
            probes += self._start_probes(extra_endpoints, peers, known_failures, is_configured=False, deadline=deadline)
            identities = [probe.tasks.get("identity") for probe in probes]
            self._wait(identities, until=started + deadline + _GRACE_SECONDS)
            unconfigured = self._unconfigured_urls(Observation(taken_at, tuple(probe.collect() for probe in probes)))

            until = started + deadline
            now = self.clock.monotonic()
            remaining = min(deadline, started + (self.options.total_seconds or math.inf) - now)
            if unconfigured and remaining > _MIN_TIMEOUT_SECONDS:
                until = now + remaining
                probes += self._start_probes(
                    unconfigured, peers, known_failures, is_configured=False, deadline=remaining
                )
            tasks = [task for probe in probes for task in probe.tasks.values()]
            self._wait([*tasks, *(peers.tasks() if peers else ())], until=until + _GRACE_SECONDS)
            endpoints = tuple(probe.collect() for probe in probes)
            rechecks = self._recheck(Observation(taken_at, endpoints), probes)
        finally:
            for probe in probes:
                probe.close()
        return Observation(
            taken_at=taken_at,
            endpoints=endpoints,
            seconds=self.clock.monotonic() - started,
            peer_certificates=peers.collect() if peers else (),
            local_certificates=client_certificates,
            rechecks=rechecks,
        )

    def _recheck(self, observation: Observation, probes: Sequence[_EndpointProbe]) -> tuple[Recheck, ...]:
        readings = observation.readings
        if not pairs_to_recheck(readings):
            return ()
        connections = {probe.endpoint: probe.member for probe in probes if probe.member is not None}
        deadline = self.options.deadline_seconds
        rechecks: list[Recheck] = []
        task = self.tasks.start(
            "recheck", lambda: rechecks.extend(recheck_identities(readings, connections, deadline=deadline))
        )
        self._wait([task], until=self.clock.monotonic() + deadline + _GRACE_SECONDS)
        return tuple(rechecks)

    def _wait(self, tasks: Sequence[_Task], *, until: float) -> None:
        wait([task for task in tasks if task is not None], until - self.clock.monotonic())

    def _start_probes(
        self,
        endpoints: Sequence[str],
        peers: _PeerProbe | None,
        known_failures: _Failures | None,
        *,
        is_configured: bool,
        deadline: float,
    ) -> list[_EndpointProbe]:
        probes = [_EndpointProbe(self, endpoint, is_configured, deadline) for endpoint in endpoints]
        for probe in probes:
            if known_failures and (failure := known_failures.get(url_host_port(probe.endpoint))):
                probe.fail(failure)
            else:
                probe.start(on_list=peers.add if peers is not None else lambda _: None)
        return probes

    def _unconfigured_urls(self, observation: Observation) -> list[str]:
        """Return the client URLs of the members that have not been probed directly.

        These members either have no configured endpoint or were reached only through a gRPC proxy.
        """
        if not self.options.probe_unconfigured:
            return []
        probed_urls = [observed.endpoint for observed in observation.endpoints]
        listed = ClusterView.of(observation).listed
        indirect = [row for row in listed if row.observation is None or row.observation.is_proxy]
        untried = [row for row in indirect if not row.is_loopback_only and not _was_tried(row)]
        urls = [reachable_url(row.member, probed_urls) for row in untried]
        return [url for url in urls if url is not None][:_MAX_UNCONFIGURED]


def _was_tried(row: ListedMember) -> bool:
    """Return whether a probe has already failed for any of the member's advertised client URLs.

    Failures for other hostnames are ignored, because they may be caused by a certificate name mismatch.
    """
    return any(same_host_port(tried.endpoint, url) for tried in row.failed_endpoints for url in row.member.client_urls)


def reachable_url(member: Member, probed_urls: Sequence[str]) -> str | None:
    """Return a member's first client URL that is usable here and not yet probed, or None."""
    are_local = any(is_loopback(url) for url in probed_urls)
    for url in member.client_urls:
        parts = urlsplit(url)
        # The wildcard address is only compared, not bound.
        if parts.scheme not in ("http", "https") or parts.hostname in (None, "0.0.0.0", "::"):  # noqa: S104
            continue
        if (are_local or not is_loopback(url)) and not any(same_host_port(url, other) for other in probed_urls):
            return url
    return None
