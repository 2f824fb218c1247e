"""Group members by data history, and describe the data that is lost by choosing one history over the others.

A history is the sequence of writes made by one cluster. Members can have different histories if a snapshot is restored
on only one node, a wiped node bootstraps its own cluster, or members of two clusters are mixed. Revisions of different
histories cannot be compared, so the loss is not reported as a revision count.

A member of the same cluster also counts as a separate history if it has revisions that its Raft entries cannot account
for. This can happen if different snapshots were restored manually.

A restore by another tool without a revision bump starts a history that is newer than the change log but has lower
revisions for a while. Only the user knows which to keep, so both are offered and neither is recommended.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import combinations

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.members.cluster_view import ClusterView, alarm_kinds
from etcd_dr.domain.members.quorum import judge_quorum
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberHash, MemberVerdict
from etcd_dr.domain.recovery.losses import NO_LOSS, Loss
from etcd_dr.domain.snapshots.new_beginning import UNWRITTEN
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count

SMALL_BYTES = 256 << 20
_KEPT = "The old data is moved aside, not deleted"


@dataclass(frozen=True, slots=True)
class History:
    """One version of the cluster's data and the members that have it. Unknown values are None."""

    cluster_id: int | None
    members: tuple[str, ...]
    revision: int | None
    last_written_at: datetime | None
    is_serving: bool

    @classmethod
    def of(cls, members: Sequence[MemberAssessment], cluster_id: int | None) -> History:
        write_times = [m.written_at for m in members if m.written_at is not None]
        is_serving = any(m.is_live and m.verdict is not MemberVerdict.ANSWERS for m in members)
        names = tuple(m.name for m in members)
        return cls(cluster_id, names, _highest(members), max(write_times, default=None), is_serving)

    def __str__(self) -> str:
        cluster = f"etcd cluster {id_text(self.cluster_id)}" if self.cluster_id is not None else "an unknown cluster"
        details = f"revision {self.revision}" if self.revision is not None else "revision unknown"
        if self.is_serving:
            details += ", serving requests"
        elif self.last_written_at is not None:
            details += f", last write at {self.last_written_at:%Y-%m-%dT%H:%M:%SZ}"
        return f"{cluster} on {', '.join(self.members)} ({details})"


def _highest(members: Sequence[MemberAssessment]) -> int | None:
    return max((m.revision for m in members if m.revision is not None), default=None)


def rivals(assessment: Assessment) -> tuple[MemberAssessment, ...]:
    """Return the members that may have writes that the cluster lacks, because their data is foreign or has diverged."""
    return (*assessment.rivals, *(m for m in assessment.members if revisions_of_its_own(assessment, m)))


def revisions_of_its_own(assessment: Assessment, member: MemberAssessment) -> int:
    """Return a lower bound on the number of revisions that a damaged member has and the intact members lack.

    Members are queried one at a time, so one revision is allowed for each additional applied Raft entry. If quorum is
    lost, a member with an intact database is an ordinary rebuild source, and the result is 0.
    """
    is_survivor = member.can_be_source and not assessment.is_held
    if member.verdict is not MemberVerdict.DAMAGED or is_survivor or member.revision is None:
        return 0
    ahead = 0
    for other in assessment.members:
        if other.verdict.may_vote_again and other.revision is not None:
            written_meanwhile = max(0, (member.applied_index or 0) - (other.applied_index or 0))
            ahead = max(ahead, member.revision - other.revision - written_meanwhile)
    return ahead


def histories(assessment: Assessment) -> tuple[History, ...]:
    """Return the members' histories with this cluster's first, or an empty tuple if no member has diverged."""
    others = _others(assessment)
    cluster_members = _own(assessment)
    cluster_history = [History.of(cluster_members, assessment.cluster_id)] if cluster_members else []
    return (*cluster_history, *others) if others else ()


def _own(assessment: Assessment) -> list[MemberAssessment]:
    diverged = rivals(assessment)
    return [m for m in assessment.members if m.is_witness and m not in diverged]


def _others(assessment: Assessment) -> list[History]:
    groups: dict[tuple[int | None, bool], list[MemberAssessment]] = {}
    for member in rivals(assessment):
        groups.setdefault((member.history, member.began_anew), []).append(member)
    return [History.of(members, cluster_id) for (cluster_id, _), members in groups.items()]


def blocking_rivals(assessment: Assessment) -> tuple[MemberAssessment, ...]:
    """Return the diverged members that prevent any recovery method from being recommended.

    Members that were bootstrapped again on empty disks are excluded. The earlier data is preferred over theirs, and
    their new writes are reported as a loss.
    """
    return tuple(member for member in rivals(assessment) if not member.began_anew)


def history_text(assessment: Assessment) -> str:
    """Describe the conflicting histories in one sentence, or return an empty string if there is no conflict."""
    versions = histories(assessment)
    if len(versions) < 2:
        return ""
    return f"the members have {len(versions)} conflicting versions of the data: {'; '.join(map(str, versions))}"


def loss_of_replacing(assessment: Assessment, member: MemberAssessment) -> Loss:
    """Return the data loss from replacing a member's data with the running cluster's data."""
    if extra_revisions := revisions_of_its_own(assessment, member):
        cluster_revision = _highest(_own(assessment))
        return Loss(
            text=f"at least {count(extra_revisions, 'revision')} stored only on {member.name} "
            f"(at revision {member.revision}; the other members are at revision {cluster_revision}). {_KEPT}"
        )
    if member not in assessment.rivals:
        differs = member.is_live and member.verdict is MemberVerdict.DAMAGED
        text = (
            f"any data that exists only on {member.name}. The member's data directory is moved aside, so you can "
            "still inspect it"
        )
        return Loss(seconds=0.0, revisions=0, text=text) if differs else NO_LOSS
    revision = f" (revision {member.revision})" if member.revision is not None else ""
    return Loss(
        text=f"all data that exists only on {member.name}{revision}. That member has diverged from the cluster. {_KEPT}"
    )


def loss_of_going_back(assessment: Assessment, source: MemberAssessment) -> Loss:
    """Return the data loss from rebuilding the cluster from the diverged member `source`."""
    cluster_members = _own(assessment)
    unapplied = f"Any write that {source.name} had not yet applied is lost"
    if not cluster_members:
        return Loss(text=f"possibly the most recent writes. {unapplied}")
    names = ", ".join(m.name for m in cluster_members)
    revision = _highest(cluster_members)
    if revision == UNWRITTEN:
        return Loss(
            text=f"possibly the most recent writes. {unapplied}. The current database on {names} contains no keys"
        )
    revision_note = f" (revision {revision})" if revision is not None else ""
    return Loss(text=f"all data that exists only on {names}{revision_note}. {unapplied}. {_KEPT}")


def with_rivals(loss: Loss, assessment: Assessment) -> Loss:
    """Extend `loss` with the data of the diverged members, which the new cluster does not include."""
    others = _others(assessment)
    if not others:
        return loss
    excluded = " and ".join(map(str, others))
    if loss == NO_LOSS:
        text = f"only the conflicting data of {excluded}. That data is moved aside"
    else:
        text = (
            f"{loss.text}. The new cluster also excludes the conflicting data of {excluded}. That data is moved aside"
        )
    return Loss(seconds=loss.seconds, text=text)


@dataclass(frozen=True, slots=True)
class Divergence:
    """The result of comparing the data of the live members.

    `outliers` maps the ID of each member that differs from the majority to a description of the difference. `matching`
    contains the IDs of the members whose hash matches the majority's. `conflict` is set if the correct data cannot be
    determined.
    """

    odd: Mapping[int, str] = field(default_factory=dict)
    alike: frozenset[int] = frozenset()
    dispute: str = ""


def judge_divergence(view: ClusterView, hashes: tuple[MemberHash, ...]) -> Divergence:
    """Compare the live members by hash and by revision to find those whose data differs.

    Hashes are comparable only at the same revision and compact revision. They cover only the revisions that all members
    have, so members are also checked for revisions that no Raft entry accounts for (etcd-io/etcd#13766).

    The majority is assumed to be correct. If there is no majority or the leader differs from it, the result is a
    conflict that the user must resolve.
    """
    by_hash = _by_hash(view, hashes)
    if by_hash.odd or by_hash.dispute:
        return by_hash
    by_revision = _by_revision(view)
    if by_revision.dispute:
        return by_revision
    return Divergence(by_revision.odd, by_hash.alike - by_revision.odd.keys())


def _by_hash(view: ClusterView, hashes: tuple[MemberHash, ...]) -> Divergence:
    groups: dict[tuple[int, int], dict[int, Hashable]] = defaultdict(dict)
    for response in hashes:
        groups[response.hash_kv.revision, response.hash_kv.compact_revision][response.member_id] = response.hash_kv.hash
    revisions, member_hashes = max(groups.items(), key=lambda item: (len(item[1]), item[0]), default=((0, 0), {}))
    if len(member_hashes) < 2:
        return Divergence()
    [(majority_hash, votes), *others] = Counter(member_hashes.values()).most_common()
    if not others:
        return Divergence(alike=frozenset(member_hashes))
    label = f"hash at revision {revisions[0]}"
    details = (
        f"{label}: {', '.join(f'{view.label(member)}: {value}' for member, value in sorted(member_hashes.items()))}"
    )
    outliers = {
        member_id: f"the member's {label} is {value}, but the majority of the members report {majority_hash}"
        for member_id, value in member_hashes.items()
        if value != majority_hash
    }
    return _differing(
        view,
        outliers,
        details,
        alike=member_hashes.keys() - outliers.keys(),
        has_majority=votes * 2 > len(member_hashes),
    )


def _by_revision(view: ClusterView) -> Divergence:
    """Compare the revisions of each pair of members.

    A member that differs from a majority is an outlier. Any other difference is a conflict.

    Members without a leader can be compared only by hash. After a crash, a member may have applied more entries than it
    knows to be committed, and so report a higher revision than its peers at the same applied index.
    """
    mismatches: dict[int, set[int]] = defaultdict(set)
    for (left, left_status), (right, right_status) in combinations(view.statuses, 2):
        if left.revisions_of_its_own(right) or right.revisions_of_its_own(left):
            mismatches[left_status.member_id].add(right_status.member_id)
            mismatches[right_status.member_id].add(left_status.member_id)
    if not mismatches:
        return Divergence()
    details = ", ".join(
        f"{view.label(s.member_id)}: revision {s.revision} at applied index {s.raft_applied_index}"
        for _, s in view.statuses
        if s.member_id in mismatches
    )
    member_ids = {status.member_id for _, status in view.statuses}
    outliers = {member for member, others in mismatches.items() if len(others) * 2 > len(member_ids)}
    matching = member_ids - outliers
    has_majority = len(matching) * 2 > len(member_ids) and not any(mismatches[member] & matching for member in matching)
    text = f"the member's data differs from the data on most other members ({details})"
    return _differing(view, dict.fromkeys(outliers, text), details, alike=(), has_majority=has_majority)


def _differing(
    view: ClusterView, outliers: Mapping[int, str], details: str, *, alike: Collection[int], has_majority: bool
) -> Divergence:
    if not has_majority:
        return Divergence(dispute=f"the members have different data, and no majority agrees on one version ({details})")
    if any(status.is_leader and status.member_id in outliers for _, status in view.statuses):
        return Divergence(dispute=f"the leader's data differs from the data on most other members ({details})")
    return Divergence(outliers, frozenset(alike))


@dataclass(frozen=True, slots=True)
class HashQuestion:
    """The endpoints to send a HashKV request to, by member ID, and the newest revision that all of them have."""

    endpoints: dict[int, str]
    revision: int
    largest_bytes: int


def hash_question(view: ClusterView, newest: Snapshot | None) -> HashQuestion | None:
    """Return the HashKV request for comparing the members, or None if the comparison should be skipped.

    HashKV blocks a member's reads and writes for 1-4 s per GB (mvcc/hash.go). If the cluster has quorum and is
    therefore serving clients, hashes are requested only if the database is small or divergence is suspected.
    """
    voters = {s.member_id: (e.endpoint, s) for e, s in view.statuses if not s.is_learner}
    if len(voters) < 2:
        return None
    largest = max(status.db_size_bytes for _, status in voters.values())
    if judge_quorum(view).verdict.is_held and largest > SMALL_BYTES and not _is_hinted(view, newest):
        return None
    endpoints = {member_id: endpoint for member_id, (endpoint, _) in voters.items()}
    return HashQuestion(endpoints, min(status.revision for _, status in voters.values()), largest)


def _is_hinted(view: ClusterView, newest: Snapshot | None) -> bool:
    by_revision = judge_divergence(view, ())
    verification = newest.newest_proofs.get(ProofLevel.CONSISTENT) if newest is not None else None
    verification_failed = verification is not None and verification.result is ProofResult.FAILED
    has_corrupt_alarm = any("CORRUPT" in kinds for kinds in alarm_kinds(view).values())
    return has_corrupt_alarm or verification_failed or bool(by_revision.odd or by_revision.dispute)
