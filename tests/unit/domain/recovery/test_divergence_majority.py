"""Finding the majority among members with different data, and deciding when to compare their hashes."""

from __future__ import annotations

import pytest

from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.recovery.assessment import MemberHash
from etcd_dr.domain.recovery.inspection.divergence import SMALL_DATABASE_BYTES, detect_divergence, plan_hash_request
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from fakes.catalog import snapshot, with_verification
from fakes.observations import healthy, member_id, with_all_responses, with_responses


def member_hash(name: str, value: int, *, compact_revision: int = 500) -> MemberHash:
    return MemberHash(member_id(name), HashKv(value, 1000, compact_revision))


def test_compares_the_largest_group_of_members_with_the_same_compact_revision() -> None:
    comparable = (member_hash("m1", 7), member_hash("m2", 7), member_hash("m3", 8))
    compacted = member_hash("m4", 9, compact_revision=600)

    divergence = detect_divergence(ClusterView.of(healthy(4)), (*comparable, compacted))

    assert set(divergence.outliers) == {member_id("m3")}
    assert "hash at revision 1000 is 8" in divergence.outliers[member_id("m3")]


def test_compares_the_more_recently_compacted_group_if_two_groups_are_equally_large() -> None:
    earlier = (member_hash("m1", 7), member_hash("m2", 7))
    later = (member_hash("m3", 9, compact_revision=600), member_hash("m4", 9, compact_revision=600))

    divergence = detect_divergence(ClusterView.of(healthy(4)), (*earlier, *later))

    assert divergence.matching == {member_id("m3"), member_id("m4")}


def test_three_of_five_members_with_the_same_revision_are_a_majority() -> None:
    observation = with_responses(healthy(5), "m4", status={"revision": 990})
    observation = with_responses(observation, "m5", status={"revision": 990})

    divergence = detect_divergence(ClusterView.of(observation), ())

    assert set(divergence.outliers) == {member_id("m4"), member_id("m5")}
    assert not divergence.conflict


def test_two_of_four_members_with_the_same_revision_are_not_a_majority() -> None:
    observation = with_responses(healthy(4), "m3", status={"revision": 990})
    observation = with_responses(observation, "m4", status={"revision": 980})

    divergence = detect_divergence(ClusterView.of(observation), ())

    assert not divergence.outliers
    assert "no majority" in divergence.conflict


def test_lagging_member_that_is_consistent_with_both_sides_does_not_complete_a_majority() -> None:
    observation = with_responses(healthy(4), "m3", status={"revision": 900, "raft_applied_index": 1900})
    observation = with_responses(observation, "m4", status={"revision": 990})

    divergence = detect_divergence(ClusterView.of(observation), ())

    assert not divergence.outliers
    assert "no majority" in divergence.conflict


@pytest.mark.parametrize(("size_bytes", "is_hashed"), [(SMALL_DATABASE_BYTES, True), (SMALL_DATABASE_BYTES + 1, False)])
def test_largest_database_decides_whether_a_serving_cluster_is_hashed(size_bytes: int, is_hashed: bool) -> None:
    observation = with_responses(healthy(3), "m2", status={"db_size_bytes": size_bytes})

    request = plan_hash_request(ClusterView.of(observation), None)

    assert (request is not None) is is_hashed


@pytest.mark.parametrize("result", VerificationResult)
def test_large_database_is_hashed_after_a_snapshot_fails_its_consistency_check(result: VerificationResult) -> None:
    large = with_all_responses(healthy(3), status={"db_size_bytes": 1 << 30})
    newest = with_verification(snapshot("2026-08-20 02:00"), VerificationLevel.CONSISTENT, result)

    request = plan_hash_request(ClusterView.of(large), newest)

    assert (request is not None) is (result is VerificationResult.FAILED)


def test_a_member_that_is_known_to_be_correct_outranks_the_majority() -> None:
    hashes = (member_hash("m1", 7), member_hash("m2", 8), member_hash("m3", 8))

    divergence = detect_divergence(ClusterView.of(healthy(3)), hashes, correct_ids={member_id("m1")})

    assert set(divergence.outliers) == {member_id("m2"), member_id("m3")}
