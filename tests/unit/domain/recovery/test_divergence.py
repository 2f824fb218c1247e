"""Who differs, and when nobody can say."""

from __future__ import annotations

import pytest

from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.recovery.assessment import MemberHash
from etcd_dr.domain.recovery.divergence import detect_divergence, plan_hash_request
from fakes.observations import all_bent, bent, healthy, member_id, silent, without_quorum


def hashes(*values: int, compacted: int = -1) -> tuple[MemberHash, ...]:
    """Return the hashes of m1, m2, ...; the last one was `compacted` elsewhere."""
    found = [HashKv(value, 1000, -1) for value in values[:-1]] + [HashKv(values[-1], 1000, compacted)]
    return tuple(MemberHash(member_id(f"m{number}"), each) for number, each in enumerate(found, start=1))


@pytest.mark.parametrize(
    ("seen", "asked", "odd", "is_dispute"),
    [
        pytest.param(healthy(3), hashes(7, 7, 7), "", False, id="equal hashes are alike"),
        pytest.param(healthy(3), hashes(7, 7, 8), "m3", False, id="the majority wins against a follower"),
        pytest.param(healthy(3), hashes(8, 7, 7), "", True, id="an odd leader is a dispute"),
        pytest.param(healthy(2), hashes(7, 8), "", True, id="even halves are a dispute"),
        pytest.param(
            healthy(3), hashes(7, 7, 9, compacted=500), "", False, id="hashes of other compactions are not compared"
        ),
        pytest.param(
            bent(healthy(3), "m3", status={"revision": 990}), (), "m3", False, id="revisions tell it without hashes"
        ),
        pytest.param(
            bent(healthy(3), "m3", status={"revision": 990, "raft_applied_index": 1990}),
            (),
            "",
            False,
            id="to lag is not to differ",
        ),
    ],
)
def test_who_differs(seen: Observation, asked: tuple[MemberHash, ...], odd: str, is_dispute: bool) -> None:
    found = detect_divergence(ClusterView.of(seen), asked)

    assert (set(found.outliers), bool(found.conflict)) == (set(map(member_id, odd.split())), is_dispute)
    assert asked != hashes(7, 7, 7) or len(found.matching) == 3


def test_hashes_of_large_served_databases_are_not_asked_without_a_hint() -> None:
    """Asking holds a member up for seconds."""
    large = all_bent(healthy(3), status={"db_size_bytes": 1 << 30})

    assert plan_hash_request(ClusterView.of(large), None) is None
    assert plan_hash_request(ClusterView.of(healthy(3)), None) is not None
    assert plan_hash_request(ClusterView.of(bent(large, "m3", status={"revision": 990})), None) is not None
    assert (
        plan_hash_request(ClusterView.of(bent(large, "m3", status={"errors": ("memberID:259 alarm:CORRUPT ",)})), None)
        is not None
    )


def test_survivors_without_quorum_are_asked_at_the_revision_that_all_have() -> None:
    """Nobody is served, so nobody is held up."""
    large = all_bent(healthy(5), status={"db_size_bytes": 1 << 30})
    seen = without_quorum(silent(bent(large, "m2", status={"revision": 800}), "m3", "m4", "m5"))

    question = plan_hash_request(ClusterView.of(seen), None)

    assert question is not None
    assert (set(question.endpoints), question.revision) == ({member_id("m1"), member_id("m2")}, 800)
