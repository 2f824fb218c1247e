"""The commands that show whether a cluster is prepared for recovery.

These commands get their information from the backup store, so they work even while etcd is down.
`etcd-dr status readiness` also checks the nodes and the identity of the running cluster, if it can reach them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import click

from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.command import NAGIOS_UNKNOWN, Command
from etcd_dr.cli.health_output import complete_finding_hints, problem_blocks
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, hint_block, key_value_table
from etcd_dr.cli.parameters import NON_NEGATIVE
from etcd_dr.cli.snapshots.drill import drill_table
from etcd_dr.cli.snapshots.reprovision_status import reprovision_headline, reprovision_reasons
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.readiness import DEFAULT_LISTED_DRILLS, ObjectivesDocument, ReadinessDocument
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.health.advice import ShownAdvice
from etcd_dr.domain.health.causes import group_by_cause
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus, RpoStatus
from etcd_dr.domain.readiness.ownership import RunningCluster
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.readiness.verdict import Readiness
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification
from etcd_dr.domain.text import format_duration, format_timestamp
from etcd_dr.errors import Failure, MemberUnreachable, NodeError
from etcd_dr.wiring.health import node_access
from etcd_dr.wiring.members import mass_deletion_thresholds
from etcd_dr.wiring.recovery import find_differences
from etcd_dr.workflows.readiness.ownership import identify_running_cluster
from etcd_dr.workflows.readiness.settings import ClusterStoreState, read_store, readiness_settings

OBJECTIVE_LABELS = {
    ObjectiveStatus.UNSET: "not set",
    ObjectiveStatus.MET: "met",
    ObjectiveStatus.AT_RISK: "at risk",
    ObjectiveStatus.BROKEN: "missed",
    ObjectiveStatus.UNKNOWN: "unknown",
}
_FactRows = Iterator[tuple[Cell, Cell]]


@click.command("status objectives", cls=Command, when_stopped=READ_ONLY_HINT, failure_status=NAGIOS_UNKNOWN)
@click.option(
    "--drills",
    type=NON_NEGATIVE,
    metavar="N",
    default=DEFAULT_LISTED_DRILLS,
    show_default=True,
    help="Number of recent drills to show.",
)
@pass_invocation
def objectives(invocation: Invocation, *, drills: int) -> int:
    """Check whether the cluster meets its RPO and RTO.

    Shows the expected data loss and recovery time next to their objectives, and how well the objectives were met in the
    past. The command reads only the store. If no objectives are configured, the values are shown without an evaluation.

    Exit status: 0 if the objectives are met or none are set, 1 if they are at risk, or 2 if they are missed. The status
    is 3 if no drill has measured the RTO or an error occurred.

    Examples:
      # Show the objectives and the last 10 drills
      etcd-dr status objectives --drills 10
    """
    with open_cluster(invocation, all_stores=True) as access:
        reading = read_store(access.target, access.archive)
    report = reading.objectives()
    recent_drills = reading.catalog.drills[:drills]

    invocation.print_result(
        ObjectivesDocument.of(report, recent_drills), _objectives_page(invocation, report, recent_drills)
    )
    return report.actionable_status.exit_status


def _objectives_page(
    invocation: Invocation, report: ObjectivesReport, recent_drills: Sequence[tuple[Snapshot, Verification]]
) -> Page:
    rto = report.rto
    if report.rpo.snapshot_id is None:  # The RPO's reason and advice also apply to the RTO.
        rto = replace(rto, reason="a restore is not possible", next_step="")
    shown = ShownAdvice()
    for name, objective in (("RPO", report.rpo), ("RTO", rto)):
        headline = (f"{name} {OBJECTIVE_LABELS[objective.status]}", STATUS_STYLES[objective.status])
        yield key_value_table([(headline, objective.reason)])
        yield hint_block(shown.add(invocation.hints.complete(objective.next_step)), label="  next: ")
    if rows := list(_objective_rows(report, recent_drills)):
        yield ["", key_value_table(rows)]
    if report.history is not None:
        yield ["", key_value_table(_history_rows(report.history))]
    if recent_drills:
        yield ["", drill_table(recent_drills)]


def _objective_rows(report: ObjectivesReport, listed_drills: Sequence[tuple[Snapshot, Verification]]) -> _FactRows:
    rpo = report.rpo
    rto = report.rto
    if rpo.taken_at is not None:
        yield "newest verified snapshot", f"{rpo.snapshot_id}, taken {format_timestamp(rpo.taken_at)}"
    if rpo.covered_until is not None:
        yield "change log", f"recorded up to {format_timestamp(rpo.covered_until)}"
    elif rpo.projected is not None and not _is_projection_in_reason(rpo):
        yield "projected data loss", f"{format_duration(rpo.projected)} by the next snapshot"
    if rpo.max_scheduled_loss is not None and rpo.covered_until is None:
        warning = " (exceeds the RPO)" if rpo.schedule_is_too_slow else ""
        yield (
            "scheduled worst case",
            (f"up to {format_duration(rpo.max_scheduled_loss)} of data loss even if every snapshot succeeds{warning}"),
        )
    is_listed = any(drill.at == rto.drilled_at for _, drill in listed_drills)
    if rto.measured is not None and rto.drilled_at is not None and not is_listed:
        yield (
            "measured etcd restore time",
            f"{format_duration(rto.measured)} (snapshot {rto.snapshot_id}, {format_timestamp(rto.drilled_at)})",
        )


def _is_projection_in_reason(rpo: RpoStatus) -> bool:
    if rpo.status is not ObjectiveStatus.AT_RISK or rpo.projected is None or rpo.objective is None:
        return False
    return rpo.projected > rpo.objective


def _history_rows(history: RpoHistory) -> _FactRows:
    budget_left = history.budget_left
    yield "since", format_timestamp(history.since)
    if history.share is not None and budget_left is not None:
        yield "compliance", f"{history.share:.3%} of the time (objective: {history.target_share:.3%})"
        used = f"{format_duration(history.missed)} of {format_duration(history.allowed)} used"
        yield (
            "error budget",
            f"{budget_left:.0%} remaining ({used})" if budget_left > 0 else (f"exhausted ({used})", "bad"),
        )
    if history.share is not None or not history.unknown:
        yield "longest exposure", f"{format_duration(history.worst)} of writes would have been lost"
    if history.unknown:
        yield (
            "no data",
            f"for {format_duration(history.unknown)} (snapshots deleted by retention, or data of unknown age)",
        )


@click.command("status readiness", cls=Command, when_stopped=READ_ONLY_HINT, failure_status=NAGIOS_UNKNOWN)
@pass_invocation
def readiness(invocation: Invocation) -> int:
    """Check whether the cluster could be recovered now.

    Reports how much data a recovery would lose and how long it would take. The command reads the store and checks
    access to the nodes, so it works while etcd is down. If etcd responds, the command also checks that the snapshots
    belong to this cluster.

    Exit status: 0 if the cluster is recoverable, 1 if it is recoverable with warnings, 2 if it is not recoverable, or 3
    if the result is unknown or an error occurred.

    Examples:
      # Check the configured cluster
      etcd-dr status readiness
    """
    nodes: tuple[NodeAccess, ...] = ()
    try:
        invocation.target(needs_nodes=True)
    except (NodeError, MemberUnreachable) as error:
        nodes = (NodeAccess("", "", Failure.of(error)),)
    with open_cluster(invocation, all_stores=True) as access:
        reading = read_store(access.target, access.archive, with_recoveries=True)
        nodes = nodes or node_access(access.target, access.context)
        source = reading.catalog.newest_verified
        differences = find_differences(source, access.target, access.archive) if source is not None else ()
        running = identify_running_cluster(source, dependencies=access.toolset) if source is not None else None
    readiness = evaluate_store_readiness(reading, differences, nodes, running=running)

    if source is not None and source.is_encrypted:
        invocation.add_identity_to_hints()
    invocation.print_result(ReadinessDocument.of(readiness), _readiness_page(invocation, readiness))
    return readiness.verdict.exit_status


def evaluate_store_readiness(
    reading: ClusterStoreState,
    differences: tuple[EnvironmentDifference, ...] = (),
    nodes: tuple[NodeAccess, ...] = (),
    *,
    running: RunningCluster | None = None,
) -> Readiness:
    target = reading.target
    now = reading.now
    facts = ReadinessFacts(
        cluster=reading.catalog.cluster,
        now=now,
        snapshots=reading.snapshot_facts(),
        read_at=now,
        differences=differences,
        node_access=nodes,
        available_keys=known_keys(target.encryption),
        mass_deletion=mass_deletion_thresholds(target),
        policy=target.retention.policy,
        settings=readiness_settings(target, now=now),
        running=running,
        is_configured=target.is_configured,
    )
    return evaluate_readiness(facts)


def _readiness_page(invocation: Invocation, readiness: Readiness) -> Page:
    yield (f"recoverable now: {readiness.verdict.label}", STATUS_STYLES[readiness.verdict])
    yield from reprovision_headline(readiness.reprovision)
    if readiness.source is not None:
        yield ["", key_value_table(_readiness_rows(readiness))]
    shown = ShownAdvice()
    problems = group_by_cause((), complete_finding_hints(invocation, readiness.reasons))
    yield from problem_blocks(problems, verbose=True, shown=shown)
    if readiness.reprovision.has_usable_snapshot:  # Otherwise, the problems above are the reason.
        yield from reprovision_reasons(invocation, readiness.reprovision, shown=shown)


def _readiness_rows(readiness: Readiness) -> _FactRows:
    source = readiness.source
    rpo = readiness.rpo
    estimate = readiness.estimate
    yield "as of", format_timestamp(readiness.as_of) if readiness.as_of else "never"
    if rpo is not None and rpo.age is not None:
        detail = (
            f" now, up to {format_duration(rpo.projected)} before the next snapshot is verified"
            if rpo.projected
            else ""
        )
        if rpo.covered_until is not None:
            detail = f" (changes are recorded up to {format_timestamp(rpo.covered_until)})"
        yield "data loss", f"at most {format_duration(rpo.age)}{detail}"
    elif rpo is not None and rpo.min_age is not None:
        yield "data loss", f"unknown (at least the writes of the last {format_duration(rpo.min_age)})"
    if estimate is not None:
        basis = "estimated from typical rates, not measured by a drill"
        if estimate.drilled_at:
            basis = f"based on a drill {format_time_ago(estimate.drilled_at, now=readiness.evaluated_at)}"
        yield (
            "recovery time",
            f"about {format_duration(estimate.seconds)} for etcd only, excluding manual steps ({basis})",
        )
    if source is not None:
        yield "snapshot", f"{source.id} ({source.level})"
    if readiness.redundancy is not None:
        yield "stores", readiness.redundancy.summary
