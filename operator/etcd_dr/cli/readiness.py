"""The commands that show whether a cluster is prepared for recovery.

These commands read the store, so they work while etcd is down. `etcd-dr readiness` also checks the nodes if node access
is configured.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta

from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.cli.cluster_access import open_place
from etcd_dr.cli.output import STYLE_OF, Cell, HintBlock, Page, facts, hint_block
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.drill import drill_table
from etcd_dr.commands import Objectives
from etcd_dr.documents.readiness import ObjectivesDocument, ReadinessDocument
from etcd_dr.domain.clock_skew import ago
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessFacts, Weight, judge_readiness
from etcd_dr.domain.text import duration, long_duration, moment
from etcd_dr.errors import Failure, MemberUnreachable, NodeError
from etcd_dr.wiring.members import node_access, tripwire_terms
from etcd_dr.wiring.recovery import find_differences
from etcd_dr.workflows.readiness.terms import StoreReading, read_store, readiness_terms

_STATUS_WORDS = {
    ObjectiveStatus.UNSET: "not set",
    ObjectiveStatus.MET: "met",
    ObjectiveStatus.AT_RISK: "at risk",
    ObjectiveStatus.BROKEN: "missed",
    ObjectiveStatus.UNKNOWN: "unknown",
}
_WEIGHT_WORDS = {
    Weight.NOTE: "NOTE",
    Weight.RESERVATION: "WARNING",
    Weight.DOUBT: "UNKNOWN",
    Weight.OBSTACLE: "BLOCKER",
}
Facts = Iterator[tuple[Cell, Cell]]


def objectives(invocation: Run, options: Objectives) -> int:
    with open_place(invocation) as access:
        reading = read_store(access.target, access.archive)
    report = reading.objectives()
    recent_drills = reading.catalogue.drills[: options.drills]

    def page() -> Page:
        for name, objective in (("RPO", report.rpo), ("RTO", report.rto)):
            headline = (f"{name} {_STATUS_WORDS[objective.status]}", STYLE_OF[objective.status])
            yield [facts([(headline, objective.reason)]), _next_step(invocation, objective.next_step), ""]
        yield facts(_figures(report))
        if report.history is not None:
            yield ["", facts(_history(report.history))]
        if recent_drills:
            yield ["", drill_table(recent_drills)]

    invocation.answer(ObjectivesDocument.of(report, recent_drills), page)
    return report.status.exit_status


def _next_step(invocation: Run, text: str) -> HintBlock:
    return hint_block(invocation.paste.completed(text), label="  next: ")


def _figures(report: ObjectivesReport) -> Facts:
    rpo = report.rpo
    rto = report.rto
    if rpo.taken_at is not None:
        yield "newest verified snapshot", f"{rpo.snapshot_id}, taken {moment(rpo.taken_at)}"
    if rpo.covered_until is not None:
        yield "change log", f"recorded up to {moment(rpo.covered_until)}"
    elif rpo.projected is not None:
        yield "projected data loss", f"{long_duration(rpo.projected)} by the next snapshot"
    if rpo.schedule_takes is not None and rpo.covered_until is None:
        warning = " (exceeds the RPO)" if rpo.schedule_is_too_slow else ""
        yield (
            "scheduled worst case",
            f"up to {long_duration(rpo.schedule_takes)} of data loss even if every snapshot succeeds{warning}",
        )
    if rto.measured is not None and rto.drilled_at is not None:
        yield (
            "measured restore time",
            f"{long_duration(rto.measured)} (snapshot {rto.snapshot_id}, {moment(rto.drilled_at)})",
        )


def _history(history: RpoHistory) -> Facts:
    budget_left = history.budget_left
    yield "since", moment(history.since)
    if history.share is not None and budget_left is not None:
        yield "RPO met", f"{history.share:.3%} of the time (objective: {history.share_wanted:.3%})"
        yield "RPO missed", f"for {long_duration(history.missed)} (allowed: {long_duration(history.allowed)})"
        yield "error budget", f"{budget_left:.0%} remaining" if budget_left > 0 else ("exhausted", "bad")
    yield "worst case", f"{long_duration(history.worst)} of writes would have been lost"
    if history.unknown:
        yield (
            "no data",
            f"for {long_duration(history.unknown)} (snapshots deleted by retention)",
        )


def readiness(invocation: Run) -> int:
    nodes: tuple[NodeAccess, ...] = ()
    try:
        invocation.target(needs_nodes=True)
    except (NodeError, MemberUnreachable) as error:
        nodes = (NodeAccess("", "", Failure.of(error)),)
    with open_place(invocation) as access:
        reading = read_store(access.target, access.archive, with_recoveries=True)
        nodes = nodes or node_access(access.target, access.context)
        source = reading.catalogue.newest_proven
        differences = find_differences(source, access.target, access.archive) if source is not None else ()
    readiness = judged(reading, differences, nodes)

    def page() -> Page:
        yield (f"recoverable now: {readiness.answer.words}", STYLE_OF[readiness.answer])
        if readiness.source is not None:
            yield ["", facts(_readiness_figures(readiness))]
        for reason in readiness.reasons:
            weight = (_WEIGHT_WORDS[reason.weight], STYLE_OF[reason.weight])
            yield [
                "",
                facts([(weight, reason.summary)]),
                f"  code: {reason.code}",
                _next_step(invocation, reason.next_step),
            ]

    invocation.answer(ReadinessDocument.of(readiness), page)
    return readiness.answer.exit_status


def judged(
    reading: StoreReading, differences: tuple[Difference, ...] = (), nodes: tuple[NodeAccess, ...] = ()
) -> Readiness:
    """Evaluate whether the cluster can be recovered from the contents of its store.

    `differences` lists mismatches between the newest verified snapshot and the current nodes and credentials. `nodes`
    contains the results of the node access checks.
    """
    target = reading.target
    now = reading.now
    facts = ReadinessFacts(
        cluster=reading.catalogue.cluster,
        now=now,
        catalogue=reading.catalogue,
        read_at=now,
        differences=differences,
        node_access=nodes,
        keys_at_hand=known_keys(target.encryption),
        tripwire=tripwire_terms(target),
        policy=target.retention.policy,
        terms=readiness_terms(target, now=now),
        schedule_gap=reading.interval,
        next_start_at=reading.next_start_at,
        watched=reading.ledger,
        changes=reading.changes,
    )
    return judge_readiness(facts)


def _readiness_figures(readiness: Readiness) -> Facts:
    source = readiness.source
    rpo = readiness.rpo
    estimate = readiness.estimate
    yield "as of", moment(readiness.as_of) if readiness.as_of else "never"
    if rpo is not None and rpo.age is not None:
        detail = f" now, up to {duration(rpo.projected)} before the next snapshot is verified" if rpo.projected else ""
        if rpo.covered_until is not None:
            detail = f" (changes are recorded up to {moment(rpo.covered_until)})"
        yield "data loss", f"at most {duration(rpo.age)}{detail}"
    if estimate is not None:
        basis = "estimated from typical rates, not measured by a drill"
        if estimate.drilled_at:
            basis = f"based on a drill {ago(estimate.drilled_at, now=readiness.judged_at)}"
        yield (
            "recovery time",
            f"about {duration(timedelta(seconds=estimate.seconds))}, excluding manual steps ({basis})",
        )
    if source is not None:
        yield "snapshot", f"{source.id} ({source.level})"
