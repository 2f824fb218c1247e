"""Detecting members whose data has diverged."""

from __future__ import annotations

import pytest

from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.recovery.assessment import MemberHash
from etcd_dr.domain.recovery.inspection.divergence import detect_divergence, plan_hash_request
from fakes.observations import healthy, member_id, with_all_responses, with_responses, with_unreachable, without_quorum


def hashes(*values: int, last_compact_revision: int = -1) -> tuple[MemberHash, ...]:
    """Return the hashes of m1, m2 and so on. `last_compact_revision` applies only to the last member."""
    results = [HashKv(value, 1000, -1) for value in values[:-1]] + [HashKv(values[-1], 1000, last_compact_revision)]
    return tuple(MemberHash(member_id(f"m{number}"), result) for number, result in enumerate(results, start=1))


def test_members_with_equal_hashes_match() -> None:
    divergence = detect_divergence(ClusterView.of(healthy(3)), hashes(7, 7, 7))

    assert len(divergence.matching) == 3
    assert not divergence.outliers
    assert not divergence.conflict


@pytest.mark.parametrize(
    ("observation", "member_hashes", "outliers", "has_conflict"),
    [
        pytest.param(healthy(3), hashes(7, 7, 8), ["m3"], False, id="follower differs from the majority"),
        pytest.param(healthy(3), hashes(8, 7, 7), [], True, id="leader differs from the majority"),
        pytest.param(healthy(2), hashes(7, 8), [], True, id="no majority"),
        pytest.param(
            healthy(3), hashes(7, 7, 9, last_compact_revision=500), [], False, id="different compact revisions"
        ),
        pytest.param(
            with_responses(healthy(3), "m3", status={"revision": 990}),
            (),
            ["m3"],
            False,
            id="different revision at the same index",
        ),
        pytest.param(
            with_responses(healthy(3), "m3", status={"revision": 990, "raft_applied_index": 1990}),
            (),
            [],
            False,
            id="lagging member",
        ),
    ],
)
def test_detects_outliers_and_conflicts(
    observation: Observation, member_hashes: tuple[MemberHash, ...], outliers: list[str], has_conflict: bool
) -> None:
    divergence = detect_divergence(ClusterView.of(observation), member_hashes)

    assert set(divergence.outliers) == {member_id(name) for name in outliers}
    assert bool(divergence.conflict) is has_conflict


def test_large_serving_database_is_hashed_only_if_divergence_is_suspected() -> None:
    """Hashing a large database stalls the member for seconds."""
    large = with_all_responses(healthy(3), status={"db_size_bytes": 1 << 30})
    with_revision_mismatch = with_responses(large, "m3", status={"revision": 990})
    with_alarm = with_responses(large, "m3", status={"errors": ("memberID:259 alarm:CORRUPT ",)})

    assert plan_hash_request(ClusterView.of(large), None) is None
    assert plan_hash_request(ClusterView.of(healthy(3)), None) is not None
    assert plan_hash_request(ClusterView.of(with_revision_mismatch), None) is not None
    assert plan_hash_request(ClusterView.of(with_alarm), None) is not None


def test_survivors_without_quorum_are_hashed_at_their_common_revision() -> None:
    """A cluster without quorum serves no clients that hashing could delay."""
    large = with_all_responses(healthy(5), status={"db_size_bytes": 1 << 30})
    observation = without_quorum(
        with_unreachable(with_responses(large, "m2", status={"revision": 800}), "m3", "m4", "m5")
    )

    request = plan_hash_request(ClusterView.of(observation), None)

    assert request is not None
    assert set(request.endpoints) == {member_id("m1"), member_id("m2")}
    assert request.revision == 800
