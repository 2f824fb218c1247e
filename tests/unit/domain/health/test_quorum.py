"""The verdict on quorum: the arithmetic as properties, and the situations that people meet.

A row has orders of fakes/health_round.py, the verdict, and other fields of `Quorum`.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.members.quorum import (
    Quorum,
    QuorumCounts,
    QuorumVerdict,
    decide_quorum,
    evaluate_quorum,
    may_be_electing,
)
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from fakes.health_round import observed
from fakes.observations import all_bent, healthy, member_id


def verdict_on(orders: str, *misrecorded: MisrecordedMember) -> Quorum:
    return evaluate_quorum(ClusterView.of(observed(orders), misrecorded=misrecorded))


@st.composite
def ballots(draw: st.DrawFn) -> QuorumCounts:
    """Counts that can occur together."""
    voters = draw(st.integers(0, 9))
    answering = draw(st.integers(0, voters))
    anybody = answering > 0 or draw(st.booleans())
    agreeing = draw(st.integers(0, answering))
    behind = draw(st.integers(0, answering))
    asked = draw(st.integers(0, voters)) if anybody else 0
    return QuorumCounts(
        voters=draw(st.one_of(st.none(), st.just(voters))) if anybody else None,
        responding=answering,
        agreeing=agreeing,
        reads_attempted=asked,
        reads_confirmed=draw(st.integers(0, asked)),
        leader_group_size=behind,
        any_responded=anybody,
        any_has_leader=agreeing > 0 or behind > 0 or (anybody and draw(st.booleans())),
    )


@given(ballots())
def test_only_an_answered_read_proves_quorum_and_tolerance_is_rafts_arithmetic(ballot: QuorumCounts) -> None:
    quorum = decide_quorum(ballot)

    assert quorum.verdict.has_quorum is (ballot.any_responded and ballot.reads_confirmed > 0)
    if quorum.tolerance is None:
        assert quorum.verdict is not QuorumVerdict.HELD_WITHOUT_TOLERANCE
    else:
        assert ballot.voters is not None
        assert quorum.tolerance == max(0, ballot.agreeing - quorum_size(ballot.voters))
        assert (quorum.tolerance > 0) is (quorum.verdict is QuorumVerdict.HELD)


@given(ballots())
def test_silence_is_never_called_a_loss_and_what_cannot_be_told_says_what_would(ballot: QuorumCounts) -> None:
    quorum = decide_quorum(ballot)

    assert bool(quorum.would_tell) is (quorum.verdict is QuorumVerdict.CANNOT_TELL)
    if quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        assert ballot.any_responded
        assert ballot.reads_attempted
        if ballot.voters is None:  # as on Talos, where the member list comes through quorum
            assert not ballot.any_has_leader
        else:
            assert ballot.leader_group_size < quorum_size(ballot.voters)


HELD, JUST_HELD = QuorumVerdict.HELD, QuorumVerdict.HELD_WITHOUT_TOLERANCE
LOST, OPEN = QuorumVerdict.LOST_MAY_RETURN, QuorumVerdict.CANNOT_TELL


@pytest.mark.parametrize("voters", range(1, 10))
def test_every_size_of_cluster_loses_quorum_with_its_majority(voters: int) -> None:
    needed = voters // 2 + 1
    for alive in range(1, voters + 1):
        dead = " ".join(f"m{n + 1}" for n in range(alive, voters))

        quorum = verdict_on(f"of {voters}; {'silence' if alive >= needed else 'lose_quorum'} {dead}")

        assert quorum.verdict is (HELD if alive > needed else JUST_HELD if alive == needed else LOST)
        assert (quorum.voters, quorum.needed, quorum.answering) == (voters, needed, alive)


LATE, DENIED = "fail all quorum_read", "fail all quorum_read etcd.denied"
PARTIAL = {"view_is_partial": True, "tolerance": None}
CALLED_VOTER = "of 4; metrics m4 is_learner=True"
"""m4 is a learner whose address was changed: the member list calls it a voter."""


@pytest.mark.parametrize(
    ("orders", "verdict", "fields"),
    [
        pytest.param(
            "silence all code=etcd.timeout",
            OPEN,
            {"reason": "no member responded"},
            id="nobody answers: it may be our network",
        ),
        pytest.param(
            "silence all code=etcd.denied",
            OPEN,
            {"reason": "3 members are running but reject the connection"},
            id="who refuses us is not silent",
        ),
        pytest.param("silence m2 m3", HELD, PARTIAL, id="a survivor that hears from quorum is believed"),
        pytest.param("lose_quorum", LOST, {}, id="all answer us, but not one another"),
        pytest.param(f"silence m1; {LATE}", LOST, {"answering": 2, "needed": 2}, id="just enough name a dead leader"),
        pytest.param(f"silence m1 m2; {LATE}", OPEN, {}, id="a minority names one: a second look tells"),
        pytest.param(LATE, OPEN, {}, id="all follow a leader and read too late"),
        pytest.param(
            "of 3 learners=2; lose_quorum m2 m3", LOST, {"voters": 3, "answering": 1}, id="learners do not count"
        ),
        pytest.param(
            "of 1; lists m1 m1 unstarted=m2; lose_quorum",
            LOST,
            {"voters": 2, "needed": 2},
            id="a voter that never started does",
        ),
        pytest.param(DENIED, HELD, {}, id="etcd denies a read after the majority has confirmed it"),
        pytest.param(f"{DENIED}; status all leader=none", LOST, {}, id="not without a leader"),
        pytest.param(
            "status m3 leader=none; fail m3 quorum_read",
            JUST_HELD,
            {"answering": 3, "agreeing": 2},
            id="who is cut off does not take part",
        ),
        pytest.param("fail all members", HELD, PARTIAL, id="a read is proof without a member list"),
        pytest.param(f"fail all members; {LATE}", OPEN, {}, id="without both nothing can be told"),
        pytest.param("unwatch m2", JUST_HELD, {}, id="whom nobody asked is not counted"),
        pytest.param(
            "of 5; status m4 cluster_id=7; status m5 cluster_id=7",
            JUST_HELD,
            {"voters": 5, "answering": 3},
            id="nor is another cluster",
        ),
        pytest.param(
            "lose_quorum m2 m3; also https://vip:2379 m1",
            LOST,
            {"answering": 1},
            id="two endpoints of one member are one voter",
        ),
    ],
)
def test_verdict(orders: str, verdict: QuorumVerdict, fields: dict[str, object]) -> None:
    quorum = verdict_on(orders)

    assert quorum.verdict is verdict
    assert {name: getattr(quorum, name) for name in fields} == fields


@pytest.mark.parametrize(
    ("orders", "verdict", "words"),
    [
        pytest.param(
            "silence m3 code=etcd.tls",
            HELD,
            "1 is running but rejects the connection",
            id="a voter that does not trust us takes part",
        ),
        pytest.param(
            "silence m3 code=etcd.denied",
            HELD,
            "1 is running but rejects the connection",
            id="so does one that lets us not in",
        ),
        pytest.param("silence m3 code=etcd.timeout", JUST_HELD, "2 of 3", id="one that hangs does not"),
        pytest.param(
            "lose_quorum; silence m2 m3 code=etcd.denied",
            OPEN,
            "2 are running but reject the connection",
            id="two that refuse us may serve everybody else",
        ),
        pytest.param("silence all", OPEN, "crictl", id="nobody answers"),
    ],
)
def test_verdict_says_why_or_what_would_tell(orders: str, verdict: QuorumVerdict, words: str) -> None:
    quorum = verdict_on(orders)

    assert quorum.verdict is verdict
    assert words in quorum.reason + quorum.would_tell


def test_status_alone_never_makes_quorum_held() -> None:
    assert evaluate_quorum(ClusterView.of(all_bent(healthy(), quorum_read=NOT_PROBED))).verdict is OPEN


@pytest.mark.parametrize(("dead", "may_elect"), [("", True), ("m3", True), ("m2 m3", False)])
@pytest.mark.parametrize("unlisted", ["", "fail all members"])
def test_majority_that_proves_no_leader_may_be_electing_one(dead: str, may_elect: bool, unlisted: str) -> None:
    """Also where nobody shows a member list, which Talos reads through the quorum that is missing."""
    assert may_be_electing(ClusterView.of(observed(f"lose_quorum {dead}; {unlisted}"))) is may_elect
    assert not may_be_electing(ClusterView.of(observed(unlisted)))


def test_learner_that_is_called_a_voter_brings_no_quorum_back() -> None:
    quorum = verdict_on(f"{CALLED_VOTER}; lose_quorum m2 m3")

    assert (quorum.verdict, quorum.voters, quorum.needed, quorum.answering) == (LOST, 3, 2, 1)
    assert "m4 is listed as a voting member but never votes" in quorum.reason


def test_worse_of_two_readings_counts_for_the_tolerance() -> None:
    """With the one in dispute silent, the list lets nobody else fail, whatever raft would allow."""
    learns = MisrecordedMember(member_id("m4"), "m4", ActualRole.LEARNER)

    by_raft = verdict_on(f"{CALLED_VOTER}; fail m2 quorum_read; silence m3", learns)
    by_list = verdict_on(f"{CALLED_VOTER}; silence m4", learns)

    assert (by_raft.tolerance, by_raft.voters) == (0, 3)
    assert (by_list.tolerance, by_list.voters) == (0, 4)


def test_promoted_member_that_is_listed_as_a_learner_votes() -> None:
    """etcd 3.6 believes a database that calls it a learner for ever; raft counts its vote."""
    quorum = verdict_on("of 3 learners=1; silence m4", MisrecordedMember(member_id("m4"), "m4", ActualRole.VOTER))

    assert (quorum.voters, quorum.needed, quorum.tolerance) == (4, 3, 0)
    assert "m4 is listed as a learner but votes" in quorum.reason
