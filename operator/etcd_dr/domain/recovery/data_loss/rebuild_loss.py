"""Calculates the data loss of a rebuild from the members' write-ahead logs (WALs).

etcd acknowledges a write after a majority of the voters have logged it. If the intact WALs of enough voters were read,
every majority includes one of them, and the writes after the survivor's last entry can be counted. Otherwise, the loss
is unknown.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.data_loss.later_writes import LaterWrites
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.data_loss.untested_etcd import untested_release
from etcd_dr.domain.text import format_count
from etcd_dr.hints import problem_summary

_UNDETECTABLE = "a write that never reached the disk cannot be detected"
_OTHER_VERSION = "including those that the etcd version of the replay may have denied"


def rebuild_loss(assessment: Assessment, survivor: MemberAssessment, later: LaterWrites) -> Loss:
    if survivor.revision is None:
        return Loss(text="not yet known, until etcd-dr has downloaded the member's data (before it changes any node)")
    if later.unknown_reason:
        return Loss(text=f"all writes that are missing from {survivor.name}{later.message_suffix}")
    if later.at_least:
        revisions = format_count(later.at_least, "revision")
        return Loss(text=f"at least {revisions} that the cluster committed but {survivor.name} never applied")
    voter_count = len(assessment.voters)
    if voter_count <= 1 and survivor.verdict.is_reachable:
        return NO_LOSS

    members = [survivor, *(m for m in assessment.voters if m.has_cluster_data and m.name != survivor.name)]
    holder = max(members, key=lambda member: _count_remaining_writes(member, survivor))
    count = _count_remaining_writes(holder, survivor)
    remaining = _describe_remaining_writes(holder, count) if count else ""
    if survivor.replay is not None and (uncertain := survivor.replay.uncertain_writes):
        count += uncertain
        remaining = f"up to {format_count(count, 'write')} in the WAL ({_OTHER_VERSION})"
    intact = [m for m in members if m.is_voter and m.readable_wal is not None and not m.readable_wal.problem]
    if len(intact) <= voter_count - quorum_size(voter_count) or not intact:
        return Loss(text=_describe_unknown_loss(members, remaining))
    if release := next(filter(None, map(untested_release, intact)), ""):
        cause = f"etcd-dr may not recognize every write in the WAL of {release}"
        return Loss(text=_format_unknown_loss(survivor, cause, remaining))
    if all(member.verdict is not MemberVerdict.DAMAGED for member in intact):
        return Loss(revisions=count, text=remaining) if count else NO_LOSS
    # A disk that has lost other writes may also have lost the end of the WAL, which leaves no trace.
    if count:
        return Loss(text=f"{remaining}, and {_UNDETECTABLE}")
    return Loss(text=f"none found (no WAL has a later write, but {_UNDETECTABLE})")


def _count_remaining_writes(member: MemberAssessment, survivor: MemberAssessment) -> int:
    wal = member.readable_wal
    kept_index = survivor.applied_index or 0
    if member.revision is not None and member.revision <= (survivor.revision or 0):
        kept_index = max(kept_index, member.applied_index or 0)
    return wal.writes_after(kept_index) if wal is not None else 0


def _describe_remaining_writes(holder: MemberAssessment, count: int) -> str:
    obstacle = holder.replay.obstacle if holder.replay is not None else ""
    reason = f" ({problem_summary(obstacle)})" if obstacle else ""
    return f"up to {format_count(count, 'write')} in the WAL of {holder.name}{reason}"


def _format_unknown_loss(survivor: MemberAssessment, cause: str, remaining: str) -> str:
    included = f". The loss includes {remaining}" if remaining else ""
    return f"unknown: any write after revision {survivor.revision}, because {cause}{included}"


def _describe_unknown_loss(members: Sequence[MemberAssessment], remaining: str) -> str:
    survivor = members[0]
    for member in members:
        wal = member.readable_wal
        if wal is not None and wal.problem:
            cause = f"the WAL of {member.name} is incomplete ({wal.problem})"
        elif wal is None and not member.verdict.is_reachable:
            cause = f"the WAL of {member.name} could not be read"
        else:
            continue
        return _format_unknown_loss(survivor, cause, remaining)
    if survivor.readable_wal is None:
        return f"possibly the most recent writes (any write that {survivor.name} had not yet applied)"
    unseen = f"any write that {survivor.name} had not yet received"
    return f"{remaining}, and {unseen}" if remaining else f"possibly the most recent writes ({unseen})"
