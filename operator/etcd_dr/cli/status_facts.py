"""Collects the facts for `etcd-dr status`.

The members are probed once and the store is read once. Both happen at the same time, so that their timeouts do not add
up in an outage. A part that cannot be checked becomes a finding, and the other part is still checked.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import dataclass, replace

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.cli.default_cluster import target_with_members
from etcd_dr.cli.health import LOG_DEADLINE_SECONDS, add_causes_from_logs, complete_report_hints
from etcd_dr.cli.health_output import complete_finding_hints
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.readiness import evaluate_store_readiness
from etcd_dr.cli.snapshot_facts import open_snapshot_facts_reader
from etcd_dr.cli.status_recovery import find_recovery
from etcd_dr.concurrency import DaemonThreadPool, run_all
from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Finding, worst_first
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.objects.relaxed_webhooks import describe_relaxed_webhooks
from etcd_dr.domain.readiness.verdict import Readiness
from etcd_dr.domain.status import ClusterOverview, report_without_members
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, MemberUnreachable, NodeError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import make_health_monitor, node_access
from etcd_dr.wiring.members import check_members, connect_etcd, member_timeout_seconds
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import find_differences
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.read_webhooks import read_relaxed_webhooks
from etcd_dr.workflows.readiness.ownership import identify_observed_cluster
from etcd_dr.workflows.readiness.settings import ClusterStoreState, objectives_of

_PARALLEL_CLUSTERS = 8


@dataclass(frozen=True, slots=True)
class _SelectedCluster:
    """A cluster to check. `detection_failure` is set if the cluster's nodes could not be detected."""

    invocation: Invocation
    target: Target
    detection_failure: Failure | None = None

    @classmethod
    def of(cls, invocation: Invocation) -> _SelectedCluster:
        """Resolve the cluster's settings, which may prompt for a password. Raises UsageError or ConfigError."""
        try:
            return cls(invocation, target_with_members(invocation, needs_nodes=True))
        except (NodeError, MemberUnreachable) as error:
            return cls(invocation, invocation.configured_target(queries_members=False), Failure.of(error))


@dataclass(frozen=True, slots=True)
class _StoreReading:
    """The result of reading the store. `state` and `archive` are None if `facts` has a failure."""

    cluster: str
    facts: SnapshotFacts
    state: ClusterStoreState | None = None
    archive: Archive | None = None


def collect_statuses(invocations: Sequence[Invocation]) -> list[ClusterOverview]:
    """Check the cluster of each invocation, all at the same time."""
    clusters = [_SelectedCluster.of(invocation) for invocation in invocations]
    with cancel_on_signals() as cancellation:
        return run_all(
            lambda cluster: _collect_status(cluster, cluster.invocation.context(cancellation, with_events=False)),
            clusters,
            limit=_PARALLEL_CLUSTERS,
        )


def _collect_status(selected: _SelectedCluster, context: Context) -> ClusterOverview:
    target = selected.target
    log_deadline = context.clock.monotonic() + LOG_DEADLINE_SECONDS
    with ExitStack() as stack, DaemonThreadPool() as pool:
        members = pool.submit(_probe_members, selected, context)
        reading = _read_store(target, context, stack)
        readiness = pool.submit(_check_readiness, selected, context, reading, members)
        archive = reading.archive if reading.state is not None else None
        recovery = pool.submit(find_recovery, selected.invocation, target, archive, context)

        monitor = members.result()
        if isinstance(monitor, Failure):
            report = report_without_members(monitor, reading.facts, cluster=reading.cluster, now=context.clock.now())
        else:
            report = replace(monitor.reevaluate(reading.facts), cluster=reading.cluster)
            report = add_causes_from_logs(report, target, context, until=log_deadline)
            if relaxed := _check_webhooks(target, context, monitor, reading.facts):
                report = replace(report, findings=worst_first([*report.findings, *relaxed]))
        status = ClusterOverview(
            health=complete_report_hints(selected.invocation, report),
            readiness=_complete_readiness_hints(selected.invocation, readiness.result()),
            snapshots=reading.facts,
            configured_objectives=objectives_of(reading.state.target if reading.state is not None else target),
            recovery=recovery.result(),
        )
    context.raise_if_cancelled()
    return status


def _complete_readiness_hints(invocation: Invocation, readiness: Readiness) -> Readiness:
    reprovision = replace(
        readiness.reprovision, reasons=complete_finding_hints(invocation, readiness.reprovision.reasons)
    )
    return replace(readiness, reasons=complete_finding_hints(invocation, readiness.reasons), reprovision=reprovision)


def _probe_members(selected: _SelectedCluster, context: Context) -> HealthMonitor | Failure:
    """Return the monitor after its health check, or the reason why no member can be queried."""
    target = selected.target
    if selected.detection_failure is not None and not target.has_members:
        return selected.detection_failure
    try:
        if not target.has_members:
            target.require_etcd()
        check_members(target, context)
        monitor = make_health_monitor(target, context, cluster=target.effective_name)
        monitor.check(pause=CancellablePause(context.cancellation))
    except Cancelled:
        raise
    except EtcdDrError as error:
        return Failure.of(error)
    return monitor


def _check_webhooks(target: Target, context: Context, monitor: HealthMonitor, facts: SnapshotFacts) -> list[Finding]:
    check = monitor.last_round
    if target.etcd is None or check is None or not check.quorum.verdict.has_quorum:
        return []
    connector = connect_etcd(target.etcd, context)
    expects = facts.newest.expects if facts.newest is not None else None
    relaxed = read_relaxed_webhooks(
        connector,
        platform_wiring(target.platform).readable_endpoints(check.observation, connector),
        is_kubernetes=bool(expects and expects.is_kubernetes),
        deadline=member_timeout_seconds(target, target.health, "timeout"),
    )
    return list(describe_relaxed_webhooks(relaxed))


def _read_store(target: Target, context: Context, stack: ExitStack) -> _StoreReading:
    try:
        reader = open_snapshot_facts_reader(target, context, stack, by_members=target.has_members)
    except Cancelled:
        raise
    except EtcdDrError as error:
        return _StoreReading(target.effective_name, SnapshotFacts(store="", failure=Failure.of(error)))
    facts, state = reader.read_with_state()
    return _StoreReading(reader.layout.cluster, facts, state, reader.archive)


def _check_readiness(
    selected: _SelectedCluster, context: Context, reading: _StoreReading, members: Future[HealthMonitor | Failure]
) -> Readiness:
    state = reading.state
    archive = reading.archive
    if state is None or archive is None:
        now = context.clock.now()
        return evaluate_readiness(ReadinessFacts(cluster=reading.cluster, now=now, store_failure=reading.facts.failure))
    source = state.catalog.newest_verified
    if source is None:
        return evaluate_store_readiness(state)
    if source.is_encrypted:
        selected.invocation.add_identity_to_hints()

    with DaemonThreadPool() as pool:
        nodes = pool.submit(_check_nodes, selected, context)
        differences = pool.submit(find_differences, source, selected.target, archive)
        monitor = members.result()
        running = None
        if isinstance(monitor, HealthMonitor) and monitor.last_round is not None:
            observation = monitor.last_round.observation
            toolset = ConfiguredToolset(_without_failed_endpoints(selected.target, observation), context, archive)
            running = identify_observed_cluster(source, observation, dependencies=toolset)
        return evaluate_store_readiness(state, differences.result(), nodes.result(), running=running)


def _without_failed_endpoints(target: Target, observation: Observation) -> Target:
    """Remove the endpoints that did not respond, so that later requests do not wait for them again."""
    if target.etcd is None:
        return target
    failed = {endpoint.endpoint for endpoint in observation.endpoints if endpoint.latest_status is None}
    remaining = tuple(endpoint for endpoint in target.etcd.endpoints if endpoint not in failed)
    if len(remaining) in (0, len(target.etcd.endpoints)):
        return target
    return target.replace(etcd=target.etcd.model_copy(update={"endpoints": remaining}))


def _check_nodes(selected: _SelectedCluster, context: Context) -> tuple[NodeAccess, ...]:
    if selected.detection_failure is not None:
        return (NodeAccess("", "", selected.detection_failure),)
    return node_access(selected.target, context)
