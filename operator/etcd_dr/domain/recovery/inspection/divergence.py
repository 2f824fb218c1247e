"""Detect live members whose data differs from the rest of the cluster."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass, field, replace
from itertools import combinations

from etcd_dr.domain.members.cluster_view import ClusterView, alarm_kinds
from etcd_dr.domain.members.quorum import evaluate_quorum
from etcd_dr.domain.recovery.assessment import MemberHash
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.hints import hint

SMALL_DATABASE_BYTES = 256 << 20


@dataclass(frozen=True, slots=True)
class Divergence:
    """The result of comparing the data of the live members.

    `conflict` is set if it is unclear which members have the correct data. `has_no_majority` is true if that is
    because no hash is more common than the others.
    """

    outliers: Mapping[int, str] = field(default_factory=dict)
    matching: frozenset[int] = frozenset()
    conflict: str = ""
    has_no_majority: bool = False


def detect_divergence(
    view: ClusterView, hashes: tuple[MemberHash, ...], *, correct_ids: Collection[int] = ()
) -> Divergence:
    """Detect diverged members by comparing their hashes and revisions.

    Hashes are comparable only at the same revision and compact revision, so they cover only the history common to all
    members. A second check detects members whose revision is too high for their Raft index (etcd-io/etcd#13766).

    `correct_ids` are the members whose data is known to be correct. Without them, the majority is assumed to be correct.
    If there is no majority, or the leader disagrees with it, the user must resolve the conflict.
    """
    by_hash = _compare_hashes(view, hashes, correct_ids)
    if by_hash.outliers or by_hash.conflict:
        return by_hash
    by_revision = _compare_revisions(view)
    if by_revision.conflict:
        return by_revision
    return Divergence(by_revision.outliers, by_hash.matching - by_revision.outliers.keys())


def _compare_hashes(view: ClusterView, hashes: tuple[MemberHash, ...], correct_ids: Collection[int]) -> Divergence:
    groups: dict[tuple[int, int], dict[int, Hashable]] = defaultdict(dict)
    for response in hashes:
        groups[response.hash_kv.revision, response.hash_kv.compact_revision][response.member_id] = response.hash_kv.hash
    revisions, member_hashes = max(groups.items(), key=lambda item: (len(item[1]), item[0]), default=((0, 0), {}))
    if len(member_hashes) < 2:
        return Divergence()
    [(majority_hash, votes), *others] = Counter(member_hashes.values()).most_common()
    if not others:
        return Divergence(matching=frozenset(member_hashes))
    label = f"hash at revision {revisions[0]}"
    details = (
        f"{label}: {', '.join(f'{view.label(member)}: {value}' for member, value in sorted(member_hashes.items()))}"
    )
    correct_hashes = {value for member_id, value in member_hashes.items() if member_id in correct_ids}
    if len(correct_hashes) == 1:
        [correct_hash] = correct_hashes
        reference = "the correct hash is"
    elif votes * 2 > len(member_hashes):
        correct_hash = majority_hash
        reference = "the majority of the members report"
    else:
        return replace(_classify_difference(view, {}, details, matching=(), has_majority=False), has_no_majority=True)
    outliers = {
        member_id: f"the member's {label} is {value}, but {reference} {correct_hash}"
        for member_id, value in member_hashes.items()
        if value != correct_hash
    }
    return _classify_difference(view, outliers, details, matching=member_hashes.keys() - outliers.keys())


def _compare_revisions(view: ClusterView) -> Divergence:
    """Detect diverged members by comparing their revisions pairwise.

    Members without a leader are skipped and can be compared only by hash. After a crash, such a member may have applied
    entries beyond its recorded commit index. It can then report a higher revision than its peers at the same applied
    index, even though its data is correct.
    """
    mismatches: dict[int, set[int]] = defaultdict(set)
    for (left, left_status), (right, right_status) in combinations(view.statuses, 2):
        if left.unexplained_revisions(right) or right.unexplained_revisions(left):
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
    return _classify_difference(view, dict.fromkeys(outliers, text), details, matching=(), has_majority=has_majority)


def _classify_difference(
    view: ClusterView,
    outliers: Mapping[int, str],
    details: str,
    *,
    matching: Collection[int],
    has_majority: bool = True,
) -> Divergence:
    if not has_majority:
        return Divergence(
            conflict=f"the members have different data, and no majority agrees on one version ({details})"
        )
    if any(status.is_leader and status.member_id in outliers for _, status in view.statuses):
        return Divergence(
            conflict=hint(
                f"the leader's data differs from the correct data on other members ({details})",
                "To keep the data of the other members, transfer leadership to one of them with `etcdctl move-leader`. "
                "Then create a new plan.",
            )
        )
    return Divergence(outliers, frozenset(matching))


@dataclass(frozen=True, slots=True)
class MemberHashRequest:
    """The parameters of a HashKV request that is sent to several members.

    The parameters are the endpoints, keyed by member ID, and the members' latest common revision.
    """

    endpoints: dict[int, str]
    revision: int
    largest_bytes: int


def plan_hash_request(view: ClusterView, newest: Snapshot | None) -> MemberHashRequest | None:
    """Return the HashKV request for comparing the members, or None if the comparison should be skipped.

    HashKV blocks a member's reads and writes for 1-4 s per GB (mvcc/hash.go). If the cluster has quorum and is
    therefore serving clients, hashes are requested only if the database is small or divergence is suspected.
    """
    voters = {s.member_id: (e.endpoint, s) for e, s in view.statuses if not s.is_learner}
    if len(voters) < 2:
        return None
    largest = max(status.db_size_bytes for _, status in voters.values())
    if (
        evaluate_quorum(view).verdict.has_quorum
        and largest > SMALL_DATABASE_BYTES
        and not _is_divergence_suspected(view, newest)
    ):
        return None
    endpoints = {member_id: endpoint for member_id, (endpoint, _) in voters.items()}
    return MemberHashRequest(endpoints, min(status.revision for _, status in voters.values()), largest)


def _is_divergence_suspected(view: ClusterView, newest: Snapshot | None) -> bool:
    by_revision = detect_divergence(view, ())
    verification = newest.newest_verifications.get(VerificationLevel.CONSISTENT) if newest is not None else None
    verification_failed = verification is not None and verification.result is VerificationResult.FAILED
    has_corrupt_alarm = any("CORRUPT" in kinds for kinds in alarm_kinds(view).values())
    return has_corrupt_alarm or verification_failed or bool(by_revision.outliers or by_revision.conflict)
