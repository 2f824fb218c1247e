"""Choosing the member that streams a snapshot, and the witnesses whose HashKV results are compared with it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.snapshots.member_choice import MemberChoice, ObservedMember, choose_member, choose_witnesses
from etcd_dr.errors import Failure

CLUSTER = 0xC1
LEADER = 1


def member(number: int, *, version: str = "3.5.30", is_learner: bool = False, **status: object) -> ObservedMember:
    """Return a member of a cluster whose leader is member 1. `status` overrides fields of its MemberStatus."""
    fields: dict[str, object] = {
        "cluster_id": CLUSTER,
        "member_id": number,
        "revision": 100,
        "raft_term": 3,
        "raft_index": 500,
        "raft_applied_index": 500,
        "leader_id": LEADER,
        "version": version,
        "db_size_bytes": 1 << 20,
        "db_in_use_bytes": None,
        "is_learner": is_learner,
    }
    member_status = MemberStatus(**(fields | status))  # type: ignore[arg-type]  # fields by name
    entry = Member(number, f"m{number}", (), (f"https://m{number}:2379",), is_learner)
    return ObservedMember(f"https://m{number}:2379", member_status, entry, revision=member_status.revision)


M1 = member(1)
M2 = member(2)
M3 = member(3)
LEARNER = member(4, is_learner=True)
DEAD = ObservedMember("https://m2:2379", failure=Failure("etcd.unreachable", "connection refused"))
ALIAS = replace(M2, endpoint="https://alias:2379", exclusion="same member as https://m2:2379")
ALARMED = [member(number, errors=("memberID:2 alarm:CORRUPT ",)) for number in (1, 2, 3)]


def names(choice: MemberChoice) -> list[str]:
    return [candidate.observed.label for candidate in choice.candidates]


@pytest.mark.parametrize(
    ("members", "candidates", "rejection_reason"),
    [
        pytest.param([M1, M3, M2, LEARNER], ["m4", "m3", "m2", "m1"], None, id="learner, followers in order, leader"),
        pytest.param([M1, member(2, revision=99), M3], ["m3", "m1"], "99", id="missing an acknowledged write"),
        pytest.param([M1, replace(member(2, revision=99), revision=100)], ["m2", "m1"], None, id="caught up by a read"),
        pytest.param([M1, member(2, raft_index=5000)], ["m1"], "4500", id="unapplied entries"),
        pytest.param(ALARMED, ["m3", "m1"], "CORRUPT", id="CORRUPT alarm excludes only the affected member"),
        pytest.param([member(2, errors=("memberID:2 alarm:NOSPACE ",))], ["m2"], None, id="NOSPACE alarm"),
        pytest.param([M2, ALIAS], ["m2"], "https://m2:2379", id="two endpoints of one member"),
        pytest.param([M1, replace(M3, is_configured=False)], ["m1"], None, id="endpoint is not configured"),
        pytest.param([M1, DEAD], ["m1"], "connection refused", id="unreachable member"),
        pytest.param([M1, member(4, is_learner=True, version="3.4.27")], ["m1"], None, id="learner before 3.4.28"),
    ],
)
def test_orders_and_filters_candidates(
    members: list[ObservedMember], candidates: list[str], rejection_reason: str | None
) -> None:
    choice = choose_member(tuple(members), quorum_revision=100)

    assert names(choice) == candidates
    if rejection_reason is not None:
        [rejection] = choice.rejected
        assert rejection_reason in rejection.reason


@pytest.mark.parametrize("version", ["3.4.28", "3.5.0", "3.6.1", "3.5.0-alpha.1", "odd"])
def test_tries_a_learner_whose_version_may_serve_snapshots(version: str) -> None:
    learner = member(4, is_learner=True, version=version)

    choice = choose_member((M1, learner), quorum_revision=100)

    assert names(choice) == ["m4", "m1"]


def test_prefers_the_highest_applied_index_without_quorum() -> None:
    """All members apply the same log, so the term and the role do not indicate which has the most data."""
    ahead = member(2, leader_id=0, raft_applied_index=510, raft_term=3)
    higher_term = member(3, leader_id=0, raft_applied_index=505, raft_term=9)

    choice = choose_member((higher_term, ahead), quorum_revision=None)

    assert names(choice) == ["m2", "m3"]
    assert not choice.has_quorum
    assert any("no quorum" in warning for warning in choice.candidates[0].warnings)


def test_requested_member_may_lag_but_must_be_reachable() -> None:
    lagging = choose_member((M1, member(2, revision=50)), quorum_revision=100, requested_endpoint=M2.endpoint)
    unreachable = choose_member((M1, DEAD), quorum_revision=100, requested_endpoint=M2.endpoint)

    assert names(lagging) == ["m2"]
    assert names(unreachable) == []
    assert any("revision 50" in warning for warning in lagging.candidates[0].warnings)


@pytest.mark.parametrize("version", ["3.3.27", "3.4.37", "3.4.38", "3.5.22", "3.5.23", "3.6.4", "3.6.5", "3.7.0"])
def test_warns_about_versions_that_may_stream_a_replaced_file(version: str) -> None:
    """With these versions, a valid trailer does not guarantee a valid database."""
    [candidate] = choose_member((member(2, version=version),), quorum_revision=100).candidates

    is_warned = any("database file is replaced" in warning for warning in candidate.warnings)
    assert is_warned is (version in ("3.3.27", "3.4.37", "3.5.22", "3.6.4"))


LARGE = {"is_large": True}
COPY = {"by_copy": True, "wanted": 1, "voter_count": 3}
WITNESSES = [
    pytest.param([M1, M2, M3], 2, {}, [3, 2], 1, True, id="other followers, then the source, then the leader"),
    pytest.param([M1, M2, LEARNER], 4, {"voter_count": 2}, [2], 1, True, id="learners do not serve HashKV"),
    pytest.param([M1, M2, M3], 2, LARGE, [3], None, True, id="large database uses one other follower"),
    pytest.param([M1, M2], 2, LARGE, [2], None, True, id="large database uses the source if it is the only follower"),
    pytest.param([M1], 1, {}, [], 1, False, id="single member is its own witness"),
    pytest.param(
        [M2, M3, replace(M3, endpoint=ALIAS.endpoint)], 2, {}, [3, 2], None, True, id="duplicate endpoint is skipped"
    ),
    pytest.param([M2, member(3, cluster_id=0xBAD)], 2, {}, [2], None, True, id="member of another cluster is skipped"),
    pytest.param([M2], None, {}, [2], None, True, id="imported file uses any reachable member"),
    pytest.param([M1, M2, M3], 2, COPY, [3], 1, True, id="copy comes from another member"),
    pytest.param([M2], 2, COPY, [], None, True, id="no copy from the source"),
    pytest.param([member(0)], 0, COPY, [], None, True, id="no copy from a member without an ID"),
    pytest.param([M3], None, COPY, [], None, True, id="no copy if the source is unknown"),
]


@pytest.mark.parametrize(
    ("members", "source_id", "overrides", "witness_ids", "last_resort_id", "needs_another"), WITNESSES
)
def test_chooses_witnesses(
    members: list[ObservedMember],
    source_id: int | None,
    overrides: dict[str, Any],
    witness_ids: list[int],
    last_resort_id: int | None,
    needs_another: bool,
) -> None:
    options = {"voter_count": len(members), "is_large": False, "wanted": 2} | overrides

    chosen = choose_witnesses(members, cluster_id=CLUSTER, source_id=source_id, **options)

    assert [witness.id for witness in chosen.in_order] == witness_ids
    assert (chosen.last_resort and chosen.last_resort.id) == last_resort_id
    assert chosen.needs_another == needs_another
    assert chosen.wanted == (1 if options["is_large"] else options["wanted"])
