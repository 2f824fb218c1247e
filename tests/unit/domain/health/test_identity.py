"""The rule that groups endpoints by cluster. All readings have the same cluster ID."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_dr.domain.cluster import Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.members.identity import (
    MAX_HASHED_BYTES,
    MemberReading,
    Recheck,
    identify_clusters,
    pairs_to_recheck,
    revision_to_hash,
)
from etcd_dr.errors import ForeignCluster
from etcd_dr.workflows.snapshots.source_cluster import choose_source_cluster


def reading(
    endpoint: str,
    member_id: int,
    *,
    listed: Sequence[int] = (1, 2, 3),
    leader: int = 1,
    index: int = 100,
    revision: int = 50,
    term: int = 2,
    size_bytes: int = 4096,
    via_proxy: bool = False,
) -> MemberReading:
    """Return a reading, which has quorum if the member has a leader."""
    status = MemberStatus(7, member_id, revision, term, index, index, leader, "3.5.30", size_bytes, None, False)
    members = tuple(Member(number, f"m{number}", (), (f"https://m{number}:2379",)) for number in listed)
    member_list = MemberList(7, members) if members else None
    return MemberReading(endpoint, replace(status, via_proxy=via_proxy), member_list, is_current=bool(leader))


def recheck(*readings: MemberReading, hashes: Sequence[int] = ()) -> Recheck:
    """Return a recheck of four readings, or of two that do not change."""
    ordered = readings if len(readings) == 4 else readings * 2
    endpoints = frozenset(entry.endpoint for entry in ordered)
    return Recheck(endpoints, ordered, tuple(HashKv(value, 50, -1) for value in hashes))


def groups(readings: Sequence[MemberReading], *rechecks: Recheck) -> list[tuple[str, ...]]:
    return [cluster.endpoints for cluster in identify_clusters(readings, rechecks)]


A = reading("a", 1)
ALONE = reading("a", 1, listed=[1])
STALE = reading("b", 4, listed=[1, 2, 3, 4], leader=0, index=80, revision=40)


@pytest.mark.parametrize(
    "evidence",
    [
        pytest.param(recheck(A, reading("b", 1), hashes=[5, 5]), id="one member behind two URLs"),
        pytest.param(
            recheck(*(reading(url, 1, index=100 + n, revision=50 + n) for n, url in enumerate("abab"))),
            id="one busy member behind two URLs",
        ),
        pytest.param(
            recheck(A, reading("b", 1, listed=[1, 2]), reading("a", 1, listed=[1, 2]), reading("b", 1, listed=[1, 2])),
            id="one member during a membership change",
        ),
        pytest.param(
            recheck(
                A,
                reading("b", 2, leader=2, term=3),
                reading("a", 1, leader=2, term=3),
                reading("b", 2, leader=2, term=3),
            ),
            id="election",
        ),
        pytest.param(recheck(A, reading("b", 2, listed=[1, 2])), id="lists that differ because of an etcd bug"),
        pytest.param(recheck(A, STALE, hashes=[5, 5]), id="removed member"),
        pytest.param(recheck(A, STALE), id="unlisted member that cannot be compared"),
        pytest.param(recheck(A, reading("b", 4, listed=[1, 2, 3, 4])), id="member that was just added"),
    ],
)
def test_ordinary_events_are_one_cluster(evidence: Recheck) -> None:
    assert groups(evidence.readings[:2], evidence) == [("a", "b")]


@pytest.mark.parametrize(
    "evidence",
    [
        pytest.param(recheck(ALONE, reading("b", 1, listed=[1], index=101)), id="equal IDs, index goes back"),
        pytest.param(recheck(ALONE, reading("b", 1, listed=[1], revision=51)), id="equal IDs, revision goes back"),
        pytest.param(recheck(ALONE, reading("b", 1, listed=[1], term=3)), id="equal IDs, terms alternate"),
        pytest.param(recheck(ALONE, reading("b", 1, listed=[1]), hashes=[5, 6]), id="only the data differs"),
        pytest.param(recheck(A, reading("b", 2, leader=2)), id="equal lists, two leaders"),
        pytest.param(recheck(ALONE, reading("b", 2, leader=2)), id="member with a quorum of its own"),
        pytest.param(recheck(ALONE, reading("b", 2, leader=0, index=900)), id="unlisted member with more entries"),
        pytest.param(recheck(A, STALE, hashes=[5, 6]), id="unlisted member with other data"),
        pytest.param(
            recheck(reading("a", 0, listed=[1], revision=0), reading("b", 0, listed=[2], revision=0)),
            id="Talos role that hides the member IDs",
        ),
    ],
)
def test_impossible_responses_are_two_clusters(evidence: Recheck) -> None:
    pair = evidence.readings[:2]

    assert pairs_to_recheck(pair)
    assert sorted(groups(pair, evidence)) == [("a",), ("b",)]


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(reading("b", 2, index=90, revision=45), id="lagging member"),
        pytest.param(reading("b", 2, leader=0, index=10, term=9), id="partitioned member"),
        pytest.param(reading("b", 2, listed=[], index=10, leader=0), id="learner"),
        pytest.param(reading("b", 1, index=90, via_proxy=True), id="gRPC proxy"),
        pytest.param(reading("b", 2, revision=99), id="diverged member"),
    ],
)
def test_members_of_one_cluster_are_not_read_again(other: MemberReading) -> None:
    assert pairs_to_recheck([A, other]) == []
    assert groups([A, other]) == [("a", "b")]


def test_leader_that_removed_itself_during_the_check_is_not_a_second_cluster() -> None:
    remaining = reading("a", 2, listed=[2, 3], leader=2)
    former_leader = reading("b", 1)

    assert groups([remaining, former_leader], Recheck(frozenset("ab"))) == [("a", "b")]


@pytest.mark.parametrize("stray_index", [5, 5000])
def test_raft_indexes_do_not_order_separate_clusters(stray_index: int) -> None:
    stray = reading("a", 1, listed=[1], index=stray_index, revision=0)
    others = [reading(url, number, listed=[2, 3], leader=2, revision=0) for url, number in (("b", 2), ("c", 3))]

    assert groups([stray, *others]) == [("b", "c"), ("a",)]


def test_stale_member_stays_with_the_members_that_list_it() -> None:
    stale = reading("c", 3, leader=0, index=1, revision=1)

    assert groups([ALONE, stale, reading("b", 2, leader=2)]) == [("c", "b"), ("a",)]


@pytest.mark.parametrize(("hashes", "removed"), [([5, 5], {"b"}), ([], set())])
def test_only_equal_hashes_confirm_a_removal(hashes: list[int], removed: set[str]) -> None:
    [cluster] = identify_clusters([A, STALE], [recheck(A, STALE, hashes=hashes)])

    assert cluster.unlisted == ("b",)
    assert cluster.removed == removed


def test_first_snapshot_requires_an_endpoint_unless_a_removal_is_confirmed() -> None:
    def choose(hashes, *, latest=None, endpoint=None):
        observed = SimpleNamespace(clusters=identify_clusters([A, STALE], [recheck(A, STALE, hashes=hashes)]))
        archive = SimpleNamespace(cluster="prod")
        return choose_source_cluster(observed, archive, latest=latest, endpoint=endpoint, cluster_id=None)

    with pytest.raises(ForeignCluster) as refusal:
        choose([])

    assert "--endpoint a " in refusal.value.next_step
    assert "--endpoint b " in refusal.value.next_step
    assert not choose([5, 5]).warnings
    assert not choose([], endpoint="a").warnings
    assert choose([], latest=object()).warnings


def test_hashes_only_small_databases_that_are_still_in_doubt() -> None:
    assert revision_to_hash(recheck(A, STALE)) == 40
    assert revision_to_hash(recheck(A, reading("b", 1, index=101))) is None
    assert revision_to_hash(recheck(A, reading("b", 1, size_bytes=MAX_HASHED_BYTES + 1))) is None
