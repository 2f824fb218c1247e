"""Renders `etcd-dr status` as text: one screen for a cluster, or one row for each of several clusters."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta

from etcd_dr.cli.health_output import finding_block, member_table, omission_note, problem_blocks
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Cell, Page, hint_block, key_value_table, table
from etcd_dr.cli.readiness import OBJECTIVE_LABELS
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.causes import Problem, group_by_cause
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.readiness.objectives import ObjectiveStatus
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer
from etcd_dr.domain.readiness.verdict import ReadinessVerdict
from etcd_dr.domain.snapshots.data_age import describe_older_data
from etcd_dr.domain.status import BackupState, ClusterOverview, EtcdState, worst_status
from etcd_dr.domain.text import format_count, format_duration, format_timestamp, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_ETCD_ANSWERS = {
    EtcdState.HEALTHY: "etcd is healthy",
    EtcdState.DEGRADED: "etcd is degraded",
    EtcdState.NO_QUORUM: "etcd has no quorum",
    EtcdState.DATA_LOST: "etcd has lost data",
    EtcdState.UNKNOWN: "etcd health is unknown",
}
_BACKUP_ANSWERS = {
    BackupState.CURRENT: "backups are current",
    BackupState.OVERDUE: "backups are overdue",
    BackupState.UNSCHEDULED: "backups are not scheduled",
    BackupState.STOPPED: "backups have stopped",
    BackupState.MOVED: "backups have moved to another store",
    BackupState.UNSIGNED: "new backups are unsigned",
    BackupState.MISSING: "there is no backup",
    BackupState.UNKNOWN: "backup age is unknown",
}
_RECOVERY_ANSWERS = {
    ReadinessVerdict.YES: "ready to recover",
    ReadinessVerdict.YES_BUT: "recoverable with warnings",
    ReadinessVerdict.NO: "not ready to recover",
    ReadinessVerdict.UNKNOWN: "readiness is unknown",
}
_REPROVISION_ANSWERS = {
    ReprovisionAnswer.YES: ("the backup is sufficient for new machines", ""),
    ReprovisionAnswer.UNKNOWN: ("unknown whether the backup is sufficient for new machines", "doubtful"),
    ReprovisionAnswer.NO: ("the backup is insufficient for new machines", "bad"),
}
_UNKNOWN = "unknown"
_MAX_WARNINGS_THAT_CAN_WAIT = 2
"""The number that fits on one screen of 24 lines, below the members of a three-member cluster."""
_RPO_CODES = ("objective.rpo", "objective.rpo_at_risk", "objective.rpo_broken")
_RESTATED_BY_ROWS = {
    "snapshot.stale": _RPO_CODES,
    **dict.fromkeys(
        ("snapshot.never", "snapshot.none", "snapshot.none_proven", "signature.none"),
        (*_RPO_CODES, "objective.rto_broken"),
    ),
}
"""Maps a problem to its effects that need the same fix, and that the rows above the problems already show."""


def status_page(invocations: Sequence[Invocation], statuses: Sequence[ClusterOverview], *, verbose: bool) -> Page:
    """Render the statuses. Each invocation selects the cluster of the status at the same position."""
    if len(statuses) == 1:
        yield from _cluster_page(statuses[0], verbose=verbose)
        return
    worst = worst_status(statuses)
    yield _summary_of_clusters(statuses), STATUS_STYLES[worst.severity]
    if verbose:
        for status in statuses:
            yield ["", _cluster_page(status, verbose=True)]
        return
    headings = ("CLUSTER", "STATUS", "ETCD", "BACKUPS", "RECOVERABLE", "DATA AT RISK")
    yield ["", table(headings, map(_cluster_row, statuses))]
    for status in statuses:
        if status.recovery is not None:
            yield ["", finding_block(replace(status.recovery.finding, member=status.cluster))]
    if worst.severity is not Severity.OK:
        advice = hint(f"Show the problems of {worst.cluster}:", ShellCommand("etcd-dr status"))
        yield ["", hint_block(invocations[statuses.index(worst)].hints.complete(advice))]


def _summary_of_clusters(statuses: Sequence[ClusterOverview]) -> str:
    count = sum(status.severity is not Severity.OK for status in statuses)
    verb = singular_or_plural(count, "needs", "need")
    return f"{worst_status(statuses).severity.upper()}: {count} of {len(statuses)} clusters {verb} attention"


def _cluster_row(status: ClusterOverview) -> tuple[Cell, ...]:
    return (
        status.cluster,
        (status.severity.upper(), STATUS_STYLES[status.severity]),
        status.etcd.replace("-", " "),
        status.backups.value,
        status.readiness.verdict.label,
        _data_at_risk(status),
    )


def _cluster_page(status: ClusterOverview, *, verbose: bool) -> Page:
    health = status.health
    yield f"{status.severity.upper()} {status.cluster}: {', '.join(_answers(status))}", STATUS_STYLES[status.severity]
    rows = list(_backup_rows(status))
    if not health.is_unreachable:
        yield ["", member_table(health.members, now=health.taken_at)]
    elif health.members:  # The table would contain only the endpoints, which the problems name.
        rows.insert(0, ("members", (f"0 of {len(health.members)} can be queried", "bad")))
    yield ["", key_value_table(rows)]
    if status.recovery is not None:  # It comes first, because no other recovery can start until it is over.
        yield ["", finding_block(status.recovery.finding)]

    problems = group_by_cause(health.findings, status.reasons)
    if verbose:
        yield from problem_blocks(problems, verbose=True)
        return
    problems = _without_restatements(problems)
    shown = _urgent_problems(problems, status)
    yield from problem_blocks(map(_without_evidence, shown), verbose=False)
    hidden = [problem for problem in problems if problem not in shown]
    yield from omission_note(shown, *_count_hidden(hidden))


def _answers(status: ClusterOverview) -> Iterator[str]:
    if status.recovery is not None:
        yield "a recovery is unfinished"
    if status.etcd is EtcdState.DEGRADED and status.health.quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE:
        yield "etcd has no fault tolerance"
    else:
        yield _ETCD_ANSWERS[status.etcd]
    if status.backups is BackupState.UNKNOWN and status.is_schedule_unknown:
        yield "the backup schedule is unknown"
    else:
        yield _BACKUP_ANSWERS[status.backups]
    yield _RECOVERY_ANSWERS[status.readiness.verdict]
    # This objective can determine the severity although none of the three answers explains it.
    rto = status.readiness.rto
    if rto is not None and rto.status in (ObjectiveStatus.BROKEN, ObjectiveStatus.UNKNOWN):
        yield f"RTO is {OBJECTIVE_LABELS[rto.status]}"


def _without_restatements(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    restated = {
        code
        for problem in problems
        if problem.severity.rank > Severity.INFO.rank
        for code in _RESTATED_BY_ROWS.get(problem.cause.code, ())
    }
    return tuple(problem for problem in problems if problem.cause.code not in restated)


def _without_evidence(problem: Problem) -> Problem:
    return replace(problem, cause=replace(problem.cause, evidence={}))


def _count_hidden(problems: Sequence[Problem]) -> list[str]:
    notes = sum(problem.severity.rank <= Severity.INFO.rank for problem in problems)
    warnings = len(problems) - notes
    counts = []
    if warnings:
        counts.append(f"{format_count(warnings, 'warning')} that can wait")
    if notes:
        counts.append(format_count(notes, "note"))
    return counts


def _urgent_problems(problems: Sequence[Problem], status: ClusterOverview) -> list[Problem]:
    """Return every fault. If nothing is broken, return the first warnings that can wait, and missing signatures."""
    # The first line and the rows already state these problems, and fixing them does not end an outage.
    deferred = {"schedule.none", *(reason.code for reason in status.readiness.reprovision.reasons)}
    warnings = [problem for problem in problems if problem.severity.rank > Severity.INFO.rank]
    if faults := [problem for problem in warnings if not problem.can_wait and problem.cause.code not in deferred]:
        return faults
    # This is only a note, so that an upgrade does not change the exit status.
    unsigned = [problem for problem in problems if problem.cause.code == "signature.not_asked"]
    if status.is_schedule_unknown:  # This note determines the exit status.
        warnings = [*(problem for problem in problems if problem.cause.code == "schedule.none"), *warnings]
    if warnings:
        return [*warnings[: _MAX_WARNINGS_THAT_CAN_WAIT - len(unsigned)], *unsigned]
    # No other note affects the exit status.
    return [*(problem for problem in problems if problem.cause.code == "objective.rto_unmeasured"), *unsigned]


def _backup_rows(status: ClusterOverview) -> Iterator[tuple[Cell, Cell]]:
    readiness = status.readiness
    source = readiness.source
    configured = status.configured_objectives
    if source is not None:
        assumption = " (a daily schedule is assumed)" if status.is_schedule_assumed else ""
        older = f", but {note}" if (note := describe_older_data(source)) else ""
        yield "verified snapshot", f"{format_timestamp(source.taken_at)}{assumption}{older}"
    if readiness.redundancy is not None:
        yield "stores", readiness.redundancy.summary
    yield "data at risk", _with_objective(_data_at_risk(status), "RPO", configured.rpo, status.rpo_status)
    if source is not None or configured.rto is not None:
        yield "recovery time", _with_objective(_recovery_time(status), "RTO", configured.rto, status.rto_status)
    if readiness.reprovision.has_usable_snapshot:
        yield "if all nodes are lost", _REPROVISION_ANSWERS[readiness.reprovision.answer]


def _data_at_risk(status: ClusterOverview) -> str:
    rpo = status.readiness.rpo
    if rpo is not None and rpo.age is not None:
        return f"up to {format_duration(rpo.age)} of writes"
    return "all data" if status.backups is BackupState.MISSING else _UNKNOWN


def _recovery_time(status: ClusterOverview) -> str:
    estimate = status.readiness.estimate
    if estimate is None:
        return _UNKNOWN
    text = f"about {format_duration(estimate.seconds)} for etcd only"
    objective = status.configured_objectives.rto
    if estimate.drilled_at is None:
        return f"{text}, not measured"
    if objective is not None and estimate.restore_seconds <= objective.total_seconds() < estimate.seconds:
        return f"{text}, of which {format_duration(estimate.restore_seconds)} counts toward the objective"
    return text


def _with_objective(value: str, name: str, objective: timedelta | None, status: ObjectiveStatus) -> Cell:
    if objective is None:
        return value
    text = f"{value} ({name} of {format_duration(objective)}: {OBJECTIVE_LABELS[status]})"
    return text if status is ObjectiveStatus.MET else (text, STATUS_STYLES[status])
