"""Group members by data history, and describe the data that is lost by choosing one history.

A history is the sequence of writes made by one cluster. Members can have different histories if a snapshot is restored
on only one node, a wiped node bootstraps its own cluster, or members of two clusters are mixed. Revisions from
different histories cannot be compared, so the loss is not reported as a revision count.

A member of the same cluster also has a separate history if it has more revisions than its Raft entries could have
produced. This can happen if different snapshots were restored manually.

If another tool restores a snapshot without bumping the revision, the resulting history is newer than the change log but
initially has lower revisions. Only the user can decide which history to keep, so both are offered and neither is
recommended.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id, quorum_size
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss, with_missing_data
from etcd_dr.domain.text import format_count

_MOVED_ASIDE_NOTE = "The old data is moved aside, not deleted"


@dataclass(frozen=True, slots=True)
class DataHistory:
    """A version of the cluster's data and the members that store it. Unknown values are None."""

    cluster_id: int | None
    members: tuple[str, ...]
    revision: int | None
    last_written_at: datetime | None
    is_serving: bool

    @classmethod
    def of(cls, members: Sequence[MemberAssessment], cluster_id: int | None) -> DataHistory:
        write_times = [m.written_at for m in members if m.written_at is not None]
        is_serving = any(m.is_live and m.verdict is not MemberVerdict.ANSWERS for m in members)
        names = tuple(m.name for m in members)
        return cls(cluster_id, names, _highest_revision(members), max(write_times, default=None), is_serving)

    def __str__(self) -> str:
        cluster = (
            f"etcd cluster {format_etcd_id(self.cluster_id)}" if self.cluster_id is not None else "an unknown cluster"
        )
        details = f"revision {self.revision}" if self.revision is not None else "revision unknown"
        if self.is_serving:
            details += ", serving requests"
        elif self.last_written_at is not None:
            details += f", last write at {self.last_written_at:%Y-%m-%dT%H:%M:%SZ}"
        return f"{cluster} on {', '.join(self.members)} ({details})"


def _highest_revision(members: Sequence[MemberAssessment]) -> int | None:
    return max((m.revision for m in members if m.revision is not None), default=None)


def diverged_members(assessment: Assessment) -> tuple[MemberAssessment, ...]:
    return (*assessment.foreign_members, *(m for m in assessment.members if count_extra_revisions(assessment, m)))


def count_extra_revisions(assessment: Assessment, member: MemberAssessment) -> int:
    """Return a lower bound on how many revisions a damaged member is ahead of the intact members.

    Members are queried one at a time, so the member's lead in applied Raft entries is subtracted to allow for writes
    between queries.

    Returns 0 if quorum is lost and the member's database is usable, because the cluster can then be rebuilt from that
    member.
    """
    is_survivor = member.can_be_source and not assessment.has_quorum
    if member.verdict is not MemberVerdict.DAMAGED or is_survivor or member.revision is None:
        return 0
    ahead = 0
    for other in assessment.members:
        if other.verdict.may_vote_again and other.revision is not None:
            written_meanwhile = max(0, (member.applied_index or 0) - (other.applied_index or 0))
            ahead = max(ahead, member.revision - other.revision - written_meanwhile)
    return ahead


def list_histories(assessment: Assessment) -> tuple[DataHistory, ...]:
    """Return the cluster's data history, followed by the histories of diverged members.

    Returns an empty tuple if no member has diverged.
    """
    others = _diverged_histories(assessment)
    cluster_members = _cluster_members(assessment)
    cluster_history = [DataHistory.of(cluster_members, assessment.cluster_id)] if cluster_members else []
    return (*cluster_history, *others) if others else ()


def _cluster_members(assessment: Assessment) -> list[MemberAssessment]:
    diverged = diverged_members(assessment)
    return [m for m in assessment.members if m.has_cluster_data and m not in diverged]


def _diverged_histories(assessment: Assessment) -> list[DataHistory]:
    groups: dict[tuple[int | None, int], list[MemberAssessment]] = {}
    for member in diverged_members(assessment):
        groups.setdefault((member.data_cluster_id, member.separate_cluster), []).append(member)
    return [DataHistory.of(members, cluster_id) for (cluster_id, _), members in groups.items()]


def describe_histories(assessment: Assessment) -> str:
    versions = list_histories(assessment)
    if len(versions) < 2:
        return ""
    return f"the members have {len(versions)} conflicting versions of the data: {'; '.join(map(str, versions))}"


def replacement_loss(assessment: Assessment, member: MemberAssessment) -> Loss:
    if extra_revisions := count_extra_revisions(assessment, member):
        cluster_revision = _highest_revision(_cluster_members(assessment))
        return Loss(
            text=f"at least {format_count(extra_revisions, 'revision')} stored only on {member.name} "
            f"(at revision {member.revision}; the other members are at revision {cluster_revision}). "
            f"{_MOVED_ASIDE_NOTE}"
        )
    if member not in assessment.foreign_members:
        differs = member.is_live and member.verdict is MemberVerdict.DAMAGED
        text = (
            f"any data that exists only on {member.name}. The member's data directory is moved aside, so you can "
            "still inspect it"
        )
        return Loss(seconds=0.0, revisions=0, text=text) if differs else NO_LOSS
    revision = f" (revision {member.revision})" if member.revision is not None else ""
    return Loss(
        text=f"all data that exists only on {member.name}{revision}. That member has diverged from the cluster. "
        f"{_MOVED_ASIDE_NOTE}"
    )


def diverged_rebuild_loss(assessment: Assessment, source: MemberAssessment) -> Loss:
    cluster_members = _cluster_members(assessment)
    unapplied = f"any write that {source.name} had not yet applied"
    if not cluster_members:
        return Loss(text=f"possibly the most recent writes ({unapplied})")
    names = ", ".join(m.name for m in cluster_members)
    revision = _highest_revision(cluster_members)
    if revision == INITIAL_REVISION:
        return Loss(
            text=f"possibly the most recent writes ({unapplied}). The current database on {names} contains no keys"
        )
    revision_note = f" (revision {revision})" if revision is not None else ""
    return Loss(text=f"all data that exists only on {names}{revision_note}, and {unapplied}. {_MOVED_ASIDE_NOTE}")


def with_diverged_data(loss: Loss, assessment: Assessment) -> Loss:
    others = _diverged_histories(assessment)
    if not others:
        return loss
    excluded = " and ".join(map(str, others))
    if loss == NO_LOSS:
        text = f"only the conflicting data of {excluded}"
    else:
        text = f"{loss.text}. The new cluster also excludes the conflicting data of {excluded}"
    later_writes = ", including any later writes" if any(history.is_serving for history in others) else ""
    return Loss(text=f"{text}. That data is moved aside{later_writes}")


def existing_cluster_loss(loss: Loss, assessment: Assessment) -> Loss:
    """Return the loss of a method that continues with the cluster's current data.

    `loss` is what the method itself discards. It is the total only if every other copy is known to have no more.
    """
    if assessment.regression is not None:
        return with_missing_data(loss, assessment.regression)
    if loss.revisions is None:
        return loss
    additional = "" if loss == NO_LOSS else f". Additional loss: {loss.text}"
    if others := _diverged_histories(assessment):
        return Loss(text=f"the conflicting data of {' and '.join(map(str, others))}{additional}")
    if cause := _describe_incomplete_wals(assessment):
        return Loss(text=f"unknown, because {cause}{additional}")
    if names := ", ".join(member.name for member in assessment.members if member.has_unknown_history):
        return Loss(
            text=f"unknown, because the data on {names} could not be compared with the other members. No data is lost "
            f"unless members were bootstrapped again or continue from an old copy of their data{additional}"
        )
    return loss


def _describe_incomplete_wals(assessment: Assessment) -> str:
    """Describe a damaged WAL, unless every leader that can be elected has every write.

    A member that has lost entries may vote for another member that lacks them.
    """
    problems = {m.name: m.readable_wal.problem for m in assessment.voters if m.readable_wal and m.readable_wal.problem}
    returning = [m for m in assessment.voters if m.verdict.may_vote_again]
    intact = [m for m in returning if m.name not in problems]
    ends = {m.name: (wal.last_term or 0, wal.last_index) for m in returning if (wal := m.readable_wal)}
    behind = {name for name, end in ends.items() if end < max(ends.values())}
    quorum = quorum_size(len(assessment.voters))
    if assessment.has_quorum or (len(intact) >= quorum and (len(behind) < quorum or behind.isdisjoint(problems))):
        return ""
    return next((f"the WAL of {name} is incomplete ({problem})" for name, problem in problems.items()), "")
