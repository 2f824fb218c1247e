"""Data that differs between members: of several histories, or of members that should be equal.

- Several histories come about when a snapshot is restored on one node only, when a node that lost its data begins a
  cluster of its own, or when members of two clusters are mixed. Revisions of two histories are never subtracted, so
  the loss of giving up a history has no number.
- A member that is known to differ may hold revisions that the others never had, as when two different snapshots were
  restored by hand. It is told by more revisions than entries of the log, since each takes an entry of its own. What
  only it has counts as another history, although it is in the same cluster.
- A snapshot that was restored by other means, without raising the revisions, begins a history that counts on from an
  old revision. It has less than the log of changes for a while, and is the newer one all the same. Nobody but a
  person knows whether what was restored was meant to stay: both are shown, and none is recommended.
- Members that should be equal are compared by hash where revision and compact revision are equal, and by revision
  (etcd-io/etcd#13766): whoever has revisions that no entry of the log explains differs, though all that both have is
  equal.
- The majority is right. With two equal halves, or when the odd one leads, a person decides: then none is odd.
- HashKV holds up a member's reads and writes while it runs, 1-4 s for each GB (mvcc/hash.go). So it is asked always
  without quorum, when no client is served; and with quorum where the database is small, or where something hints at
  differences (the alarm CORRUPT, unequal revisions at one applied index, a snapshot that did not agree with the
  members).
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
    """What one cluster wrote, and who has it. `revision` and `last_written_at` are None where they are not known."""

    cluster_id: int | None
    members: tuple[str, ...]
    revision: int | None
    last_written_at: datetime | None
    is_serving: bool

    @classmethod
    def of(cls, members: Sequence[MemberAssessment], cluster_id: int | None) -> History:
        written = [m.written_at for m in members if m.written_at is not None]
        is_serving = any(m.is_live and m.verdict is not MemberVerdict.ANSWERS for m in members)
        names = tuple(m.name for m in members)
        return cls(cluster_id, names, _highest(members), max(written, default=None), is_serving)

    def __str__(self) -> str:
        named = f"etcd cluster {id_text(self.cluster_id)}" if self.cluster_id is not None else "an unknown cluster"
        at = f"revision {self.revision}" if self.revision is not None else "revision unknown"
        if self.is_serving:
            at += ", serving requests"
        elif self.last_written_at is not None:
            at += f", last write at {self.last_written_at:%Y-%m-%dT%H:%M:%SZ}"
        return f"{named} on {', '.join(self.members)} ({at})"


def _highest(members: Sequence[MemberAssessment]) -> int | None:
    return max((m.revision for m in members if m.revision is not None), default=None)


def rivals(assessment: Assessment) -> tuple[MemberAssessment, ...]:
    """Return the members that may hold what this cluster has not: of another history, or ahead of it by data of their own."""
    return (*assessment.rivals, *(m for m in assessment.members if revisions_of_its_own(assessment, m)))


def revisions_of_its_own(assessment: Assessment, member: MemberAssessment) -> int:
    """Return how many revisions, at least, a member whose data is wrong has and the sound ones have not; 0: none is known.

    Members are asked one after the other, so one may be ahead by what was written meanwhile: by an entry for each
    revision. Without the quorum one whose database is sound is a survivor like others, and not judged here.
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
    """Return the histories that the seen data is of, this cluster's own first; none where there is only one."""
    others = _others(assessment)
    own = _own(assessment)
    ours = [History.of(own, assessment.cluster_id)] if own else []
    return (*ours, *others) if others else ()


def _own(assessment: Assessment) -> list[MemberAssessment]:
    others = rivals(assessment)
    return [m for m in assessment.members if m.is_witness and m not in others]


def _others(assessment: Assessment) -> list[History]:
    groups: dict[tuple[int | None, bool], list[MemberAssessment]] = {}
    for member in rivals(assessment):
        groups.setdefault((member.history, member.began_anew), []).append(member)
    return [History.of(members, cluster_id) for (cluster_id, _), members in groups.items()]


def blocking_rivals(assessment: Assessment) -> tuple[MemberAssessment, ...]:
    """Return the rivals that keep anything from being recommended.

    One that began anew without its data is no second past: what it wrote since is shown as a loss, and the data that it
    lost is what is wanted.
    """
    return tuple(member for member in rivals(assessment) if not member.began_anew)


def history_text(assessment: Assessment) -> str:
    """Return the histories in one sentence; empty where there is one."""
    found = histories(assessment)
    return (
        f"the members have {len(found)} conflicting versions of the data: {'; '.join(map(str, found))}"
        if len(found) > 1
        else ""
    )


def loss_of_replacing(assessment: Assessment, member: MemberAssessment) -> Loss:
    """Return what is given up when a member's data makes way for that of the cluster that serves."""
    if own := revisions_of_its_own(assessment, member):
        others = _highest(_own(assessment))
        return Loss(
            text=f"at least {count(own, 'revision')} stored only on {member.name} (at revision {member.revision}; "
            f"the other members are at revision {others}). {_KEPT}"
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


def loss_of_going_back(assessment: Assessment, rival: MemberAssessment) -> Loss:
    """Return what is given up when this cluster's own data makes way for a rival's."""
    own = _own(assessment)
    unapplied = f"Any write that {rival.name} had not yet applied is lost"
    if not own:
        return Loss(text=f"possibly the most recent writes. {unapplied}")
    names = ", ".join(m.name for m in own)
    revision = _highest(own)
    if revision == UNWRITTEN:
        return Loss(
            text=f"possibly the most recent writes. {unapplied}. The current database on {names} contains no keys"
        )
    at = f" (revision {revision})" if revision is not None else ""
    return Loss(text=f"all data that exists only on {names}{at}. {unapplied}. {_KEPT}")


def with_rivals(loss: Loss, assessment: Assessment) -> Loss:
    """Return the loss of a new cluster from this cluster's own data, with what other histories hold."""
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
    """`odd` maps member ids to what differs; `alike` are those known to have the majority's hash."""

    odd: Mapping[int, str] = field(default_factory=dict)
    alike: frozenset[int] = frozenset()
    dispute: str = ""


def judge_divergence(view: ClusterView, hashes: tuple[MemberHash, ...]) -> Divergence:
    """Return who differs. Without hashes and comparable revisions none is known to.

    Hashes are asked for at a revision that all members have, so equal ones say nothing of what only some have.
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
    for answer in hashes:
        groups[answer.hash_kv.revision, answer.hash_kv.compact_revision][answer.member_id] = answer.hash_kv.hash
    place, values = max(groups.items(), key=lambda item: (len(item[1]), item[0]), default=((0, 0), {}))
    if len(values) < 2:
        return Divergence()
    [(common, votes), *others] = Counter(values.values()).most_common()
    if not others:
        return Divergence(alike=frozenset(values))
    what = f"hash at revision {place[0]}"
    told = f"{what}: {', '.join(f'{view.label(member)}: {value}' for member, value in sorted(values.items()))}"
    odd = {
        m: f"the member's {what} is {v}, but the majority of the members report {common}"
        for m, v in values.items()
        if v != common
    }
    return _differing(view, odd, told, alike=values.keys() - odd.keys(), has_majority=votes * 2 > len(values))


def _by_revision(view: ClusterView) -> Divergence:
    """Compare each two members. Odd is who differs from a majority; whoever else differs is in dispute.

    Members without a leader are told apart by hash alone: after a crash one may have applied more than it knows to be
    committed, and shows the applied index of another with more revisions.
    """
    unlike: dict[int, set[int]] = defaultdict(set)
    for (left, one), (right, other) in combinations(view.statuses, 2):
        if left.revisions_of_its_own(right) or right.revisions_of_its_own(left):
            unlike[one.member_id].add(other.member_id)
            unlike[other.member_id].add(one.member_id)
    if not unlike:
        return Divergence()
    told = ", ".join(
        f"{view.label(s.member_id)}: revision {s.revision} at applied index {s.raft_applied_index}"
        for _, s in view.statuses
        if s.member_id in unlike
    )
    seen = {status.member_id for _, status in view.statuses}
    odd = {member for member, others in unlike.items() if len(others) * 2 > len(seen)}
    alike = seen - odd
    has_majority = len(alike) * 2 > len(seen) and not any(unlike[member] & alike for member in alike)
    text = f"the member's data differs from the data on most other members ({told})"
    return _differing(view, dict.fromkeys(odd, text), told, alike=(), has_majority=has_majority)


def _differing(
    view: ClusterView, odd: Mapping[int, str], told: str, *, alike: Collection[int], has_majority: bool
) -> Divergence:
    if not has_majority:
        return Divergence(dispute=f"the members have different data, and no majority agrees on one version ({told})")
    if any(status.is_leader and status.member_id in odd for _, status in view.statuses):
        return Divergence(dispute=f"the leader's data differs from the data on most other members ({told})")
    return Divergence(odd, frozenset(alike))


@dataclass(frozen=True, slots=True)
class HashQuestion:
    """Ask these endpoints, by member id, at this revision: the newest that all of them have."""

    endpoints: dict[int, str]
    revision: int
    largest_bytes: int


def hash_question(view: ClusterView, newest: Snapshot | None) -> HashQuestion | None:
    """Return what is worth asking; None: nothing."""
    asked = {s.member_id: (e.endpoint, s) for e, s in view.statuses if not s.is_learner}
    if len(asked) < 2:
        return None
    largest = max(status.db_size_bytes for _, status in asked.values())
    if judge_quorum(view).verdict.is_held and largest > SMALL_BYTES and not _is_hinted(view, newest):
        return None
    endpoints = {member_id: endpoint for member_id, (endpoint, _) in asked.items()}
    return HashQuestion(endpoints, min(status.revision for _, status in asked.values()), largest)


def _is_hinted(view: ClusterView, newest: Snapshot | None) -> bool:
    by_revision = judge_divergence(view, ())
    proof = newest.newest_proofs.get(ProofLevel.CONSISTENT) if newest is not None else None
    disagreed = proof is not None and proof.result is ProofResult.FAILED
    is_accused = any("CORRUPT" in kinds for kinds in alarm_kinds(view).values())
    return is_accused or disagreed or bool(by_revision.odd or by_revision.dispute)
