"""Describes the remaining data and the next steps if no recovery method is available."""

from __future__ import annotations

import shlex

from etcd_dr.domain.health.leftovers import describe_incomplete_searches, format_offers, list_leftovers
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.inspection.regressions import find_replaced_leftovers
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint, problem_summary

_UNKNOWN_MEMBERS = (
    "The member list is unreadable, so the cluster may have other members that are still working. If it does, run this "
    "command on one of their nodes, or specify every node with --ssh-node ADDRESS."
)
_OTHER_LOCATIONS = (
    "Look for a backup in the target of a cron job or CronJob, in /var/backups on the other machines, and in snapshots "
    "of the disk or virtual machine."
)
_RESTORE_A_PATH = hint(
    "To restore a snapshot file, a copy of a data directory or a directory of backups, run:",
    ShellCommand("etcd-dr restore PATH"),
)


def describe_remaining_data(assessment: Assessment) -> str:
    """Return advice for a cluster that has lost its data and has no snapshot, or an empty string for any other."""
    if assessment.regression is not None and (offers := find_replaced_leftovers(assessment)):
        return format_offers(offers, now=assessment.assessed_at, replaces_cluster=True)
    if not _has_lost_all_data(assessment):
        return ""
    damaged = [m for m in assessment.members if m.verdict is MemberVerdict.DAMAGED and m.has_data]
    wiped = [m for m in assessment.members if m.verdict is MemberVerdict.WIPED and m.data is not None]
    has_wal = any(m.readable_wal is not None and m.readable_wal.last_index for m in damaged)
    return hint(
        "" if any(member.member is not None for member in assessment.members) else _UNKNOWN_MEMBERS,
        *map(_describe_damage, (*damaged, *wiped)),
        _reading_advice(damaged[0]) if damaged else "",
        _describe_leftovers(assessment),
        "If the WAL contains a backup's last write, the recovery adds the later writes." if has_wal else "",
    )


def missing_source_error(assessment: Assessment, store_error: ConfigError) -> ConfigError:
    """Return the error for a restore without a store, which states what is damaged and what could be restored."""
    advice = describe_remaining_data(assessment)
    if assessment.split_brain_problem:
        problem, _, advice = assessment.split_brain_problem.partition("\n")
        advice = hint(advice, "To list the other recovery methods, run:", ShellCommand("etcd-dr recover assess"))
    elif _has_lost_all_data(assessment):
        problem = "no member has complete data"
    elif assessment.regression is not None:
        problem = assessment.regression.finding
    elif assessment.has_quorum:
        problem = "the cluster has quorum, no backup was specified"
        advice = _RESTORE_A_PATH
    else:
        problem = "the cluster cannot be recovered from the members that were inspected"
        faulty = [member for member in assessment.members if not member.verdict.is_reachable and member.evidence]
        advice = hint(*map(_describe_damage, faulty), *assessment.diagnostic_steps, _describe_leftovers(assessment))
    return ConfigError(
        f"{problem}, and {store_error.message}",
        subject=assessment.cluster,
        next_step=hint(advice or _RESTORE_A_PATH, "If the cluster has a store, you can use it.", store_error.next_step),
    )


def _has_lost_all_data(assessment: Assessment) -> bool:
    return assessment.quorum is QuorumStatus.LOST_FOR_GOOD and not assessment.has_source


def _describe_leftovers(assessment: Assessment) -> str:
    """Offer the data that was found on the nodes, or else say where to look."""
    reports = assessment.node_reports
    incomplete = describe_incomplete_searches(reports)
    if offers := list_leftovers(reports):
        listing = format_offers(offers, now=assessment.assessed_at)
        return hint("The nodes have other etcd data, which may be out of date.", listing, incomplete)
    searched = ", ".join(report.name for report in reports if report.leftover_search.is_complete)
    result = f"No other etcd data was found in the usual locations on {searched}." if searched else ""
    return hint(result, incomplete, _OTHER_LOCATIONS, _RESTORE_A_PATH)


def _describe_damage(member: MemberAssessment) -> str:
    replay = member.replay
    if replay is None or replay.status is not None:
        evidence = problem_summary(member.evidence[-1]).removeprefix(f"{member.node}: ")
        return f"On {member.name}, {evidence}."
    return hint(f"On {member.name}, {replay.damage}.", f"The WAL cannot replace it, because {replay.obstacle}.")


def _reading_advice(member: MemberAssessment) -> str:
    directory = member.data.directory if member.data is not None else ""
    return hint(
        "Do not delete any data directory. Keys on intact pages and in the WAL are still readable, but a cluster is "
        "not restored from incomplete data, because Kubernetes deletes objects whose owners are missing.",
        f"To list the keys, run this command on {member.node} or on a copy of its directory:",
        ShellCommand(f"etcd-dr keys list --all --from {shlex.quote(directory)}"),
    )
