"""Who serves a snapshot, who is asked for HashKV about it, and the reasons."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.snapshots.member_choice import MemberChoice, ObservedMember, choose_member, choose_witnesses
from etcd_dr.errors import Failure

CLUSTER, LEADER = 0xC1, 1


def member(number: int, *, version: str = "3.5.30", is_learner: bool = False, **status: object) -> ObservedMember:
    """Return member `number`; 1 leads. `status` are fields of its MemberStatus."""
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
    seen = MemberStatus(**(fields | status))  # type: ignore[arg-type]  # fields by name
    row = Member(number, f"m{number}", (), (f"https://m{number}:2379",), is_learner)
    return ObservedMember(f"https://m{number}:2379", seen, row, revision=seen.revision)


M1, M2, M3, LEARNER = member(1), member(2), member(3), member(4, is_learner=True)
DEAD = ObservedMember("https://m2:2379", failure=Failure("etcd.unreachable", "connection refused"))
ALIAS = replace(M2, endpoint="https://alias:2379")
ALARMED = [member(number, errors=("memberID:2 alarm:CORRUPT ",)) for number in (1, 2, 3)]


def names(choice: MemberChoice) -> str:
    return " ".join(candidate.observed.label for candidate in choice.candidates)


# The members, who may serve in which order, and words of the reason against the one that may not.
SERVING = [
    pytest.param([M1, M3, M2, LEARNER], "m4 m3 m2 m1", "", id="learner, followers as configured, leader"),
    pytest.param([M1, member(2, revision=99), M3], "m3 m1", "99", id="not one that lacks an acknowledged write"),
    pytest.param(
        [M1, replace(member(2, revision=99), revision=100)], "m2 m1", "", id="one that served a read has caught up"
    ),
    pytest.param([M1, member(2, raft_index=5000)], "m1", "4500", id="not one with entries to apply"),
    pytest.param(ALARMED, "m3 m1", "CORRUPT", id="not the one that an alarm of all calls corrupt"),
    pytest.param([member(2, errors=("memberID:2 alarm:NOSPACE ",))], "m2", "", id="a full database is no reason"),
    pytest.param([M1, member(2, cluster_id=0xBAD)], "m1", "bad", id="not one of another cluster"),
    pytest.param([M2, ALIAS], "m2", "https://m2:2379", id="two addresses of one member give one try"),
    pytest.param([M1, replace(M3, is_configured=False)], "m1", "", id="not one that nobody configured"),
    pytest.param([M1, DEAD], "m1", "connection refused", id="not one that is unreachable"),
    pytest.param(
        [M1, member(4, is_learner=True, version="3.4.27")], "m1", "", id="not a learner whose etcd refuses the call"
    ),
    *[
        pytest.param(
            [M1, member(4, is_learner=True, version=version)], "m4 m1", "", id=f"a learner of {version} is tried"
        )
        for version in ("3.4.28", "3.5.0", "3.6.1", "3.5.0-alpha.1", "odd")
    ],
]


@pytest.mark.parametrize(("members", "serving", "reason"), SERVING)
def test_who_serves(members: list[ObservedMember], serving: str, reason: str) -> None:
    choice = choose_member(tuple(members), quorum_revision=100, cluster_ids=frozenset({CLUSTER}))

    assert names(choice) == serving
    assert not reason or [reason in refused.reason for refused in choice.rejected] == [True]


def test_without_quorum_the_most_advanced_serves() -> None:
    """All members apply one log, so the applied index orders what they hold, not the term or the role."""
    ahead = member(2, leader_id=0, raft_applied_index=510, raft_term=3)
    louder = member(3, leader_id=0, raft_applied_index=505, raft_term=9)

    choice = choose_member((louder, ahead), quorum_revision=None)

    assert names(choice) == "m2 m3"
    assert not choice.has_quorum
    assert any("no quorum" in warning for warning in choice.candidates[0].warnings)


def test_named_member_that_lags_is_taken_with_a_warning_and_a_dead_one_is_not() -> None:
    lagging, dead = (
        choose_member((M1, each), quorum_revision=100, requested_endpoint=M2.endpoint)
        for each in (member(2, revision=50), DEAD)
    )

    assert (names(lagging), names(dead)) == ("m2", "")
    assert any("revision 50" in warning for warning in lagging.candidates[0].warnings)


@pytest.mark.parametrize("version", ["3.3.27", "3.4.37", "3.4.38", "3.5.22", "3.5.23", "3.6.4", "3.6.5", "3.7.0"])
def test_versions_that_may_send_another_file_are_warned_about(version: str) -> None:
    """Where the trailer alone proves too little, the choice says which proofs tell."""
    [candidate] = choose_member((member(2, version=version),), quorum_revision=100).candidates

    is_warned = any("database file is replaced" in warning for warning in candidate.warnings)
    assert is_warned is (version in ("3.3.27", "3.4.37", "3.5.22", "3.6.4"))


LARGE, COPY = {"is_large": True}, {"by_copy": True, "wanted": 1, "voter_count": 3}
# The members, the source, what else is so; who is asked, the last resort, and whether the source alone is too little.
WITNESSES = [
    pytest.param([M1, M2, M3], 2, {}, [3, 2], 1, True, id="other followers, the source, at last the leader"),
    pytest.param([M1, M2, LEARNER], 4, {"voter_count": 2}, [2], 1, True, id="learners refuse HashKV"),
    pytest.param([M1, M2, M3], 2, LARGE, [3], None, True, id="a large database troubles one follower"),
    pytest.param([M1, M2], 2, LARGE, [2], None, True, id="a large database of a lone follower asks the source"),
    pytest.param([M1], 1, {}, [], 1, False, id="a single member is asked itself"),
    pytest.param(
        [M2, M3, replace(M3, endpoint=ALIAS.endpoint)], 2, {}, [3, 2], None, True, id="an alias is no second opinion"
    ),
    pytest.param(
        [M2, member(3, cluster_id=0xBAD)], 2, {}, [2], None, True, id="members of another cluster are not asked"
    ),
    pytest.param([M2], None, {}, [2], None, True, id="an imported file needs whoever answers"),
    pytest.param([M1, M2, M3], 2, COPY, [3], 1, True, id="a copy is taken of another member"),
    pytest.param([M2], 2, COPY, [], None, True, id="a copy of the source is no witness"),
    pytest.param([member(0)], 0, COPY, [], None, True, id="nor is one of a member without an id"),
    pytest.param([M3], None, COPY, [], None, True, id="nor any where the source is unknown"),
]


@pytest.mark.parametrize(("members", "source", "more", "asked", "last", "needs_another"), WITNESSES)
def test_who_witnesses(
    members: list[ObservedMember],
    source: int | None,
    more: dict[str, Any],
    asked: list[int],
    last: int | None,
    needs_another: bool,
) -> None:
    terms = {"voter_count": len(members), "is_large": False, "wanted": 2} | more

    chosen = choose_witnesses(members, cluster_id=CLUSTER, source_id=source, **terms)

    assert [each.id for each in chosen.in_order] == asked
    assert (chosen.last_resort and chosen.last_resort.id, chosen.needs_another) == (last, needs_another)
    assert chosen.wanted == (1 if terms["is_large"] else terms["wanted"])
