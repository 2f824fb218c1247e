"""Concurrent, read-only inspection of nodes and etcd members for the `doctor` command.

An inspection returns promptly when its timeout expires. Unfinished queries are reported as failures.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from concurrent import futures
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Event

from etcd_dr.concurrency import start_task
from etcd_dr.config.connections import NodeSection
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate, should_recheck
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.cluster_view import listed_alarms
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.text import format_timeout
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    Failure,
    NodeUnreachable,
    UsageError,
)
from etcd_dr.ports.context import Clock, Pause
from etcd_dr.ports.control_plane import DiagnosableNode
from etcd_dr.workflows.health.check_health import seconds_until_recheck

GRACE_SECONDS = 0.7
_CLOSE_SECONDS = 1.0


def select_nodes(nodes: Sequence[NodeSection], selectors: Collection[str]) -> list[str]:
    addresses = {node.name: node.address or node.name for node in nodes}
    unknown = [selector for selector in selectors if selector not in addresses and selector not in addresses.values()]
    if unknown:
        raise UsageError(
            "the node is not in the configuration",
            subject=unknown[0][:80],
            next_step=f"Specify one of the configured nodes: {', '.join(addresses)}",
        )
    return [name for name, address in addresses.items() if {name, address} & set(selectors)]


def select_unreachable_nodes(
    nodes: Sequence[NodeSection], *, endpoints: Collection[str], names: Collection[str | None]
) -> list[str]:
    hosts = {url_host_port(endpoint)[0] for endpoint in endpoints}
    return [node.name for node in nodes if node.name in names or node.address in hosts]


@dataclass(frozen=True, slots=True)
class EtcdCheckOptions:
    """Options for checking etcd health during a node inspection.

    `observe` must return within a few seconds and must not raise. If `pause` is None, the check runs only once.
    """

    observe: Callable[[], Observation]
    thresholds: Thresholds = field(default_factory=Thresholds)
    pause: Pause | None = None


@dataclass(frozen=True, slots=True)
class EtcdCheckRunner:
    """Runs the etcd health checks in one thread. Other threads can call `latest` to get the current result.

    Other queries to the nodes should wait for `first_check_done`, because the extra load would distort the latency that
    the health check measures.
    """

    options: EtcdCheckOptions
    clock: Clock
    platform: str
    snapshots: SnapshotFacts | None = None
    first_check_done: Event = field(default_factory=Event)
    _observations: list[Observation] = field(default_factory=list)

    def run(self, *, until: float) -> None:
        """Run a health check and, if time allows, repeat it to confirm any tentative findings.

        `until` is the deadline on the monotonic clock.
        """
        try:
            self._observations.append(self.options.observe())
        finally:
            self.first_check_done.set()
        seconds = self._observations[0].seconds
        delay = seconds_until_recheck(seconds)
        has_time = self.clock.monotonic() + delay + 1.5 * seconds < until
        cluster = self.latest()
        if self.options.pause and has_time and cluster is not None and should_recheck(evaluate(cluster)):
            with suppress(Cancelled):
                self.options.pause(delay)
                self._observations.append(self.options.observe())

    def latest(self) -> ClusterCheck | None:
        observations = tuple(self._observations)
        if not observations:
            return None
        return ClusterCheck(
            observations[-1],
            history=observations[:-1],
            thresholds=self.options.thresholds,
            snapshots=self.snapshots,
            platform=self.platform,
        )


def examine_hosts(
    nodes: Sequence[DiagnosableNode],
    *,
    platform: str,
    clock: Clock,
    deadline: float,
    etcd: EtcdCheckOptions | None = None,
    snapshots: SnapshotFacts | None = None,
    reads_logs: bool = False,
) -> HostsObservation:
    """Inspect the nodes with shell commands while checking etcd's health.

    `deadline` is the timeout per node, in seconds. If `reads_logs` is set, the members' write-ahead logs are also
    checked for entries that would affect an upgrade.
    """
    taken_at = clock.now()
    until = clock.monotonic() + deadline + GRACE_SECONDS
    reports_by_name: dict[str, NodeReport] = {}
    health_checks = EtcdCheckRunner(etcd, clock, platform, snapshots) if etcd is not None else None

    def examine(node: DiagnosableNode) -> None:
        try:
            reports_by_name[node.name] = node.examine(reads_log=reads_logs, deadline=deadline)
        except EtcdDrError as error:
            reports_by_name[node.name] = NodeReport(node.name, failure=Failure.of(error), addresses=None)

    pending = [start_task(examine, node) for node in nodes]
    if health_checks is not None:
        pending.append(start_task(health_checks.run, until=until))
    try:
        futures.wait(pending, timeout=until - clock.monotonic())
        reports = tuple(reports_by_name.get(node.name) or _timed_out_report(node, deadline) for node in nodes)
        cluster = health_checks.latest() if health_checks is not None else None
    finally:  # Close the connections concurrently, with a timeout in case any of them hangs.
        futures.wait([start_task(node.close) for node in nodes], timeout=_CLOSE_SECONDS)
    if cluster is None:
        return HostsObservation(taken_at, platform, reports, snapshots=snapshots)
    cluster = replace(cluster, platform_state=get_platform(platform).findings.state_from_nodes(reports))
    members = cluster.view.members.members if cluster.view.members is not None else ()
    alarms = listed_alarms(cluster.view)
    return HostsObservation(taken_at, platform, reports, members, cluster.quorum, alarms, health=evaluate(cluster))


def _timed_out_report(node: DiagnosableNode, deadline: float) -> NodeReport:
    return NodeReport(
        node.name,
        failure=Failure(NodeUnreachable.code, f"no response within {format_timeout(deadline)}"),
        addresses=None,
    )
