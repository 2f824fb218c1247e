"""Concurrent, read-only inspection of Talos nodes for the `doctor` command.

- Each query has its own thread, so that a hung query does not block the others.
- The keys of `TALOS_QUERIES` must match the field names of `TalosReport`.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import closing
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Any

from etcd_dr.concurrency import start_task
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_PROBED, KubernetesStatus, ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation, with_health_check
from etcd_dr.domain.text import format_timeout
from etcd_dr.errors import (
    AccessDenied,
    EtcdDrError,
    Failure,
    MemberTimeout,
    MemberUnreachable,
    TlsRefused,
)
from etcd_dr.ports.context import Clock
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
from etcd_dr.ports.talos import PortProbe, TalosFleet, TalosNode
from etcd_dr.workflows.nodes.examine import GRACE_SECONDS, EtcdCheckOptions, EtcdCheckRunner
from etcd_dr.workflows.talos.access import API_SERVER_PORT, read_api_access

TalosQuery = Callable[[TalosNode, float], Any]
"""A function that queries a Talos node, given a timeout in seconds. It raises the same errors as `TalosNode`."""
_LOG_LINES = 400
_API_CALL_LOG_LINE = re.compile(r"(\d{4}/\S+ \S+ )?machined[ /]")
_INITIAL_WAIT_FRACTION = 0.25  # Fraction of the deadline that other queries wait for the initial queries.
_CONNECT_WAIT_FRACTION = 0.1  # Fraction of the deadline that the health check waits for the node connections.
_HEALTH_GRACE_FRACTION = 0.2  # Fraction of the deadline by which the health check may overrun.
_TRUSTD_PORT = 50001
_CONNECTION_ERROR_CODES = (MemberUnreachable.code, TlsRefused.code)
_MAX_WORKER_NODES = 32
_UNHEALTHY_ETCD_QUERIES = ("etcd_log", "machined_log")
_HEALTH_CHECK_FIELDS = ("status", "members", "quorum_read", "alarms")
_NODE_QUERY_FIELDS = tuple(
    report_field.name
    for report_field in fields(TalosReport)
    if report_field.name not in ("address", *_HEALTH_CHECK_FIELDS)
)


def _resource_query(kind: talos.ResourceKind, resource_id: str) -> TalosQuery:
    def query(node: TalosNode, timeout: float) -> Any:
        resource = node.resource(kind, resource_id, deadline=timeout)
        return resource.spec if resource is not None else None

    return query


def _resource_list_query(kind: talos.ResourceKind) -> TalosQuery:
    return lambda node, timeout: node.resources(kind, deadline=timeout)


def _pod_query(kind: talos.ResourceKind) -> TalosQuery:
    before_1_3 = replace(kind, namespace="controlplane")
    return lambda node, timeout: node.resources(kind, deadline=timeout) or node.resources(before_1_3, deadline=timeout)


def _log_query(service: str) -> TalosQuery:
    return lambda node, timeout: node.logs(service, lines=_LOG_LINES, deadline=timeout)


def _read_machined_log(node: TalosNode, timeout: float) -> str:
    """Return the log of the Talos `machined` service, with API calls filtered out.

    The entire log is read, because its tail would consist mostly of API calls. The console dashboard alone makes 100
    calls per minute, each of which logs three lines (internal/pkg/dashboard, pkg/grpc/middleware).
    """
    lines = node.logs("machined", lines=-1, deadline=timeout).splitlines()
    return "\n".join(line for line in lines if not _API_CALL_LOG_LINE.match(line))


def _read_data_state(node: TalosNode, timeout: float) -> DataState:
    """Return the state of the etcd data directory on a Talos node.

    Any file except the learner marker counts as data, because it would prevent Talos from restoring a snapshot.
    """
    top = node.list_directory(talos.DATA_DIRECTORY, deadline=timeout)
    if all(row.name.rpartition("/")[2] == talos.LEARNER_MARKER for row in top or ()):
        return DataState.empty(talos.DATA_DIRECTORY, exists=top is not None)
    wal = node.list_directory(f"{talos.DATA_DIRECTORY}/member/wal", deadline=timeout) or ()
    snap = node.list_directory(f"{talos.DATA_DIRECTORY}/member/snap", deadline=timeout) or ()
    database = next((row for row in snap if row.name.rpartition("/")[2] == "db"), None)
    wals = [row for row in wal if row.name.endswith(".wal")]
    rows = [*wals, *([database] if database else [])]
    damage = "" if database is not None else "the database is missing"
    return DataState(
        talos.DATA_DIRECTORY,
        exists=True,
        has_wal=bool(wals),
        database_bytes=database.size_bytes if database else 0,
        damage=damage if wals else "the WAL is missing",
        written_at=max((row.modified_at for row in rows if row.modified_at is not None), default=None),
        cluster_id=None,
        member_id=None,
        created_at=None,
    )


TALOS_QUERIES: Mapping[str, TalosQuery] = {
    "version": lambda node, timeout: node.version(deadline=timeout),
    "services": lambda node, timeout: node.services(deadline=timeout),
    "machine_type": _resource_query(talos.MACHINE_TYPE, "machine-type"),
    "machine_status": _resource_query(talos.MACHINE_STATUS, "machine"),
    "time_status": _resource_query(talos.TIME_STATUS, "node"),
    "clock": lambda node, timeout: node.clock_reading(deadline=timeout),
    "etcd_spec": _resource_query(talos.ETCD_SPEC, "etcd"),
    "membership": _resource_query(talos.ETCD_MEMBERSHIP, "etcd"),
    "etcd_volume": _resource_query(talos.VOLUME_STATUSES, talos.ETCD_VOLUME),
    "cluster_members": _resource_list_query(talos.CLUSTER_MEMBERS),
    "node_statuses": _resource_list_query(talos.NODE_STATUSES),
    "manifests": _resource_list_query(talos.MANIFEST_STATUSES),
    "static_pods": _pod_query(talos.STATIC_PODS),
    "pod_statuses": _pod_query(talos.STATIC_POD_STATUSES),
    "data_directory": _read_data_state,
    "mounts": lambda node, timeout: node.mounts(deadline=timeout),
    "etcd_log": _log_query("etcd"),
    "kubelet_log": _log_query("kubelet"),
    "machined_log": _read_machined_log,
    "controllers_log": _log_query("controller-runtime"),
    "members": lambda node, timeout: node.etcd_members(local=True, deadline=timeout),
}


def examine_talos(
    fleet: TalosFleet,
    addresses: Sequence[str],
    *,
    probe: PortProbe,
    clock: Clock,
    deadline: float,
    open_api: Callable[[ApiAccess], ApiServer] | None = None,
    roles: tuple[str, ...] = (),
    etcd: EtcdCheckOptions | None = None,
    snapshots: SnapshotFacts | None = None,
    is_complete: bool = True,
) -> TalosObservation:
    """Inspect the Talos nodes concurrently, and return the results within about `deadline` seconds.

    Because the etcd health check measures latency, it runs after the connections are established and before the other
    queries start. Kubernetes is queried only if `open_api` is given and the client has the `os:admin` role.

    `roles` lists the client's roles in the talosconfig. `is_complete` is True if `addresses` includes all known nodes.
    """
    until = clock.monotonic() + deadline + GRACE_SECONDS
    health_checks = EtcdCheckRunner(etcd, clock, "talos", snapshots) if etcd is not None else None
    health_check_done = health_checks.first_check_done if health_checks is not None else None
    inspections = [
        _TalosNodeInspection(fleet.open(address), probe, clock, deadline, health_check_done) for address in addresses
    ]
    cluster = _TalosClusterInspection(inspections, probe, open_api)

    def check_members(health_checks: EtcdCheckRunner) -> None:
        connect_until = until - (1 - _CONNECT_WAIT_FRACTION) * deadline
        connections = [inspection.version_task for inspection in inspections]
        futures.wait(connections, timeout=connect_until - clock.monotonic())
        health_checks.run(until=until)

    try:
        for inspection in inspections:
            inspection.start()
        pending = [start_task(cluster.query_kubernetes), start_task(cluster.probe_workers)]
        if health_checks is not None:
            pending.append(start_task(check_members, health_checks))
        for inspection in inspections:
            inspection.wait_for_tasks(until=until)
        futures.wait(pending, timeout=until - clock.monotonic())
        if health_checks is not None:  # The health check is essential, so allow it extra time on a busy machine.
            health_checks.first_check_done.wait(_HEALTH_GRACE_FRACTION * deadline)
        nodes = tuple(inspection.report() for inspection in inspections)
        health = health_checks.latest() if health_checks is not None else None
        if health_checks is not None and health is None:
            timed_out = ProbeResult[Any].failed(
                Failure(MemberTimeout.code, f"no response within {format_timeout(deadline)}")
            )
            nodes = tuple(replace(node, status=timed_out, members=timed_out) for node in nodes)
    finally:
        for inspection in inspections:
            inspection.close_in_background()
    observation = TalosObservation(
        clock.now(),
        nodes,
        roles,
        is_complete,
        cluster.kubernetes,
        tuple(sorted(cluster.unreachable_workers)),
        snapshots=snapshots,
    )
    return with_health_check(observation, health, evaluate(health)) if health is not None else observation


@dataclass(slots=True)
class _TalosNodeInspection:
    node: TalosNode
    probe: PortProbe
    clock: Clock
    deadline: float
    health_check_done: threading.Event | None = None  # Set after the first etcd health check.
    tasks: list[tuple[str, futures.Future[object]]] = field(default_factory=list)
    expires_at: float = 0.0
    _results: dict[str, ProbeResult[Any]] = field(default_factory=dict)

    @property
    def host(self) -> str:
        return TalosReport(self.node.address).host

    @property
    def version_task(self) -> futures.Future[object]:
        """The first query, which establishes the connection."""
        return self.tasks[0][1]

    def start(self) -> None:
        self.expires_at = self.clock.monotonic() + self.deadline
        self._start_query("version", partial(TALOS_QUERIES["version"], self.node))
        self.tasks.append(("", start_task(self._start_remaining_queries)))

    def wait_for_connection(self) -> bool:
        until = self.expires_at - (1 - _INITIAL_WAIT_FRACTION) * self.deadline
        futures.wait([self.version_task], timeout=until - self.clock.monotonic())
        if self.health_check_done is not None:
            self.health_check_done.wait(max(0.0, until - self.clock.monotonic()))
        return self._results.get("version", NOT_PROBED).failure_code not in _CONNECTION_ERROR_CODES

    def wait_for_tasks(self, *, until: float) -> None:
        for _, task in self.tasks:  # Running tasks append more tasks, which this loop also waits for.
            futures.wait([task], timeout=until - self.clock.monotonic())

    def remaining_seconds(self) -> float:
        return max(0.1, self.expires_at - self.clock.monotonic())

    def report(self) -> TalosReport:
        version = self._results.get("version", NOT_PROBED)
        if version.failure_code in _CONNECTION_ERROR_CODES:
            return TalosReport(self.node.address, **dict.fromkeys(_NODE_QUERY_FIELDS, version))
        results = dict(self._results)
        timed_out = Failure(MemberTimeout.code, f"no response within {format_timeout(self.deadline)}")
        for name, _ in self.tasks:
            if name:
                results.setdefault(name, ProbeResult.failed(timed_out))
        return TalosReport(self.node.address, **results)

    def close_in_background(self) -> None:
        start_task(self.node.close)

    def _start_remaining_queries(self) -> None:
        if not self.wait_for_connection():
            return
        for name, query in self._remaining_queries():
            self._start_query(name, query)

    def _remaining_queries(self) -> Iterator[tuple[str, Callable[[float], Any]]]:
        yield "services", self._query_services
        for name in TALOS_QUERIES:
            if name not in ("version", "services", *_UNHEALTHY_ETCD_QUERIES, *_HEALTH_CHECK_FIELDS):
                yield name, partial(TALOS_QUERIES[name], self.node)
        yield "trustd", lambda timeout: self.probe.is_open(self.host, _TRUSTD_PORT, deadline=timeout)
        yield (
            "kubernetes_authority",
            lambda timeout: self.probe.authority(self.host, API_SERVER_PORT, deadline=timeout),
        )

    def _start_query(self, name: str, query: Callable[[float], Any]) -> None:
        self.tasks.append((name, start_task(self._run_query, name, query)))

    def _run_query(self, name: str, query: Callable[[float], Any]) -> None:
        started_at = self.clock.monotonic()
        try:
            value = query(self.remaining_seconds())
        except EtcdDrError as error:
            self._results[name] = ProbeResult.failed(Failure.of(error), seconds=self.clock.monotonic() - started_at)
        else:
            is_wrapped = isinstance(value, ProbeResult)
            self._results[name] = (
                value if is_wrapped else ProbeResult(value, seconds=self.clock.monotonic() - started_at)
            )

    def _query_services(self, timeout: float) -> tuple[talos.ServiceReport, ...]:
        services: tuple[talos.ServiceReport, ...] = TALOS_QUERIES["services"](self.node, timeout)
        if any(service.id == "etcd" and service.is_healthy is not True for service in services):
            for name in _UNHEALTHY_ETCD_QUERIES:
                self._start_query(name, partial(TALOS_QUERIES[name], self.node))
        return services


@dataclass(slots=True)
class _TalosClusterInspection:
    """Collects cluster-wide information from the first Talos node that responds."""

    inspections: Sequence[_TalosNodeInspection]
    probe: PortProbe
    open_api: Callable[[ApiAccess], ApiServer] | None
    kubernetes: ProbeResult[KubernetesStatus] = NOT_PROBED
    unreachable_workers: set[str] = field(default_factory=set)

    def query_kubernetes(self) -> None:
        """Read the Kubernetes status from the first node whose API server responds.

        Each API server is contacted directly, because the shared cluster endpoint may be down.
        """
        if self.open_api is None:
            return
        for inspection in self.inspections:
            if (
                not self.kubernetes.is_known
                and self.kubernetes.failure_code != AccessDenied.code
                and inspection.wait_for_connection()
            ):
                self.kubernetes = self._query_api_server(inspection, self.open_api)

    def _query_api_server(
        self, inspection: _TalosNodeInspection, open_api: Callable[[ApiAccess], ApiServer]
    ) -> ProbeResult[KubernetesStatus]:
        try:
            access = read_api_access(inspection.node, deadline=inspection.remaining_seconds() / 2)
            with closing(open_api(access)) as server:
                return ProbeResult(server.nodes_and_requests(deadline=inspection.remaining_seconds() / 2))
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error))

    def probe_workers(self) -> None:
        """Probe the Talos API port of the worker nodes.

        A worker that rejects the connection is running but still waiting for its certificate.
        """
        for inspection in self.inspections:
            if not inspection.wait_for_connection():
                continue
            try:
                machines = [
                    talos.mapping_or_empty(row.spec)
                    for row in inspection.node.resources(
                        talos.CLUSTER_MEMBERS, deadline=inspection.remaining_seconds() / 2
                    )
                ]
            except EtcdDrError:
                continue
            inspected_hosts = {other.host for other in self.inspections}
            probes = []
            workers = [machine for machine in machines if machine.get("machineType") == "worker"]
            for worker in workers[:_MAX_WORKER_NODES]:
                addresses = [str(address) for address in talos.items_or_empty(worker.get("addresses"))]
                if addresses and not inspected_hosts & set(addresses):
                    name = str(worker.get("hostname") or addresses[0])
                    probe = partial(self._probe_worker, inspection, name, addresses[0])
                    probes.append(start_task(probe))
            futures.wait(probes, timeout=inspection.expires_at - inspection.clock.monotonic())
            return

    def _probe_worker(self, inspection: _TalosNodeInspection, name: str, address: str) -> None:
        if self.probe.is_open(address, talos.API_PORT, deadline=inspection.remaining_seconds() / 2).value is False:
            self.unreachable_workers.add(f"{name} ({address})")
