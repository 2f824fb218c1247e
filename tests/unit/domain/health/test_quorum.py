"""Quorum evaluation: property tests for the arithmetic, and examples of common failures."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from builders.health_check import HealthCheckBuilder, failed_probe
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.members.quorum import (
    QuorumCounts,
    QuorumVerdict,
    decide_quorum,
    evaluate_quorum,
    may_be_electing,
)
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from fakes.observations import healthy, member_id, member_list_entry, with_all_responses


@st.composite
def quorum_counts(draw: st.DrawFn) -> QuorumCounts:
    """Generate counts that are consistent with each other."""
    voters = draw(st.integers(0, 9))
    responding = draw(st.integers(0, voters))
    any_responded = responding > 0 or draw(st.booleans())
    agreeing = draw(st.integers(0, responding))
    leader_group_size = draw(st.integers(0, responding))
    reads_attempted = draw(st.integers(0, voters)) if any_responded else 0
    return QuorumCounts(
        voters=draw(st.one_of(st.none(), st.just(voters))) if any_responded else None,
        responding=responding,
        agreeing=agreeing,
        reads_attempted=reads_attempted,
        reads_confirmed=draw(st.integers(0, reads_attempted)),
        leader_group_size=leader_group_size,
        any_responded=any_responded,
        any_has_leader=agreeing > 0 or leader_group_size > 0 or (any_responded and draw(st.booleans())),
    )


@given(quorum_counts())
def test_quorum_requires_a_confirmed_read_and_tolerance_follows_raft(counts: QuorumCounts) -> None:
    quorum = decide_quorum(counts)

    assert quorum.verdict.has_quorum is (counts.any_responded and counts.reads_confirmed > 0)
    if quorum.tolerance is None:
        assert quorum.verdict is not QuorumVerdict.HELD_WITHOUT_TOLERANCE
    else:
        assert counts.voters is not None
        assert quorum.tolerance == max(0, counts.agreeing - quorum_size(counts.voters))
        assert (quorum.tolerance > 0) is (quorum.verdict is QuorumVerdict.HELD)


@given(quorum_counts())
def test_lost_quorum_requires_a_response_and_unknown_quorum_has_a_hint(counts: QuorumCounts) -> None:
    quorum = decide_quorum(counts)

    assert bool(quorum.would_tell) is (quorum.verdict is QuorumVerdict.CANNOT_TELL)
    if quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        assert counts.any_responded
        assert counts.reads_attempted
        if counts.voters is None:  # On Talos, reading the member list requires quorum.
            assert not counts.any_has_leader
        else:
            assert counts.leader_group_size < quorum_size(counts.voters)


@pytest.mark.parametrize("voters", range(1, 10))
def test_quorum_requires_a_majority_at_every_cluster_size(voters: int) -> None:
    needed = voters // 2 + 1
    names = [f"m{index + 1}" for index in range(voters)]
    for alive in range(1, voters + 1):
        health = HealthCheckBuilder(voters=voters)
        health.make_unreachable(*names[alive:])
        if alive < needed:
            health.lose_quorum()

        quorum = evaluate_quorum(ClusterView.of(health.observation))

        if alive > needed:
            assert quorum.verdict is QuorumVerdict.HELD
        elif alive == needed:
            assert quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
        else:
            assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
        assert quorum.voters == voters
        assert quorum.needed == needed
        assert quorum.answering == alive


def test_quorum_is_unknown_if_all_members_time_out() -> None:
    """The fault may be in the local network."""
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3", error_code="etcd.timeout")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert quorum.reason == "no member responded"


def test_members_that_deny_access_are_reported_as_running() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3", error_code="etcd.denied")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert quorum.reason == "3 members are running but reject the connection"


def test_one_successful_quorum_read_confirms_quorum() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD
    assert quorum.view_is_partial is True
    assert quorum.tolerance is None


def test_quorum_is_lost_if_members_cannot_reach_each_other() -> None:
    health = HealthCheckBuilder()
    health.lose_quorum()

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN


def test_quorum_is_lost_if_a_bare_majority_follows_a_dead_leader() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1")
    health.update_endpoint("m2", "m3", quorum_read=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert quorum.answering == 2
    assert quorum.needed == 2


def test_quorum_is_unknown_if_a_minority_follows_an_unreachable_leader() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2")
    health.update_endpoint("m3", quorum_read=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL


def test_quorum_is_unknown_if_all_members_have_a_leader_but_reads_time_out() -> None:
    health = HealthCheckBuilder()
    health.update_endpoint("m1", "m2", "m3", quorum_read=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL


def test_learners_do_not_count_toward_quorum() -> None:
    health = HealthCheckBuilder(voters=3, learners=2)
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert quorum.voters == 3
    assert quorum.answering == 1


def test_unstarted_voter_increases_the_quorum_size() -> None:
    health = HealthCheckBuilder(voters=1)
    unstarted = member_list_entry("m2", has_started=False)
    health.set_member_list("m1", voters=["m1"], extra=unstarted)
    health.lose_quorum()

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert quorum.voters == 2
    assert quorum.needed == 2


def test_denied_read_confirms_quorum() -> None:
    """etcd checks permissions after the majority has confirmed the read."""
    health = HealthCheckBuilder()
    health.update_endpoint("m1", "m2", "m3", quorum_read=failed_probe("etcd.denied"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD


def test_denied_read_does_not_confirm_quorum_without_a_leader() -> None:
    health = HealthCheckBuilder()
    health.update_endpoint("m1", "m2", "m3", quorum_read=failed_probe("etcd.denied"))
    health.set_leader("m1", "m2", "m3", leader=None)

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN


def test_partitioned_member_adds_no_fault_tolerance() -> None:
    health = HealthCheckBuilder()
    health.set_leader("m3", leader=None)
    health.update_endpoint("m3", quorum_read=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert quorum.answering == 3
    assert quorum.agreeing == 2


def test_read_confirms_quorum_without_a_member_list() -> None:
    health = HealthCheckBuilder()
    health.update_endpoint("m1", "m2", "m3", members=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD
    assert quorum.view_is_partial is True
    assert quorum.tolerance is None


def test_quorum_is_unknown_without_a_read_or_a_member_list() -> None:
    health = HealthCheckBuilder()
    health.update_endpoint("m1", "m2", "m3", members=failed_probe("etcd.timeout"))
    health.update_endpoint("m1", "m2", "m3", quorum_read=failed_probe("etcd.timeout"))

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL


def test_unprobed_member_adds_no_fault_tolerance() -> None:
    health = HealthCheckBuilder()
    health.remove_endpoint("m2")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE


def test_members_of_another_cluster_are_not_counted() -> None:
    health = HealthCheckBuilder(voters=5)
    health.set_status("m4", cluster_id=7)
    health.set_status("m5", cluster_id=7)

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert quorum.voters == 5
    assert quorum.answering == 3


def test_two_endpoints_of_one_member_count_as_one_voter() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()
    health.add_endpoint_alias("https://vip:2379", member="m1")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert quorum.answering == 1


def test_voter_with_a_tls_error_counts_as_active() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.tls")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD
    assert "1 is running but rejects the connection" in quorum.reason + quorum.would_tell


def test_voter_that_denies_access_counts_as_active() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.denied")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD
    assert "1 is running but rejects the connection" in quorum.reason + quorum.would_tell


def test_voter_that_times_out_does_not_count_as_active() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.timeout")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.HELD_WITHOUT_TOLERANCE
    assert "2 of 3" in quorum.reason + quorum.would_tell


def test_quorum_is_unknown_if_a_majority_denies_access() -> None:
    health = HealthCheckBuilder()
    health.lose_quorum()
    health.make_unreachable("m2", "m3", error_code="etcd.denied")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert "2 are running but reject the connection" in quorum.reason + quorum.would_tell


def test_unknown_quorum_suggests_inspecting_the_nodes() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m1", "m2", "m3")

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert "etcd-dr doctor" in quorum.would_tell


def test_status_responses_alone_do_not_confirm_quorum() -> None:
    observation = with_all_responses(healthy(), quorum_read=NOT_PROBED)

    assert evaluate_quorum(ClusterView.of(observation)).verdict is QuorumVerdict.CANNOT_TELL


@pytest.mark.parametrize(
    ("unreachable", "may_elect"),
    [
        pytest.param([], True, id="all up"),
        pytest.param(["m3"], True, id="majority up"),
        pytest.param(["m2", "m3"], False, id="minority up"),
    ],
)
@pytest.mark.parametrize("has_member_list", [True, False], ids=["with member list", "without member list"])
def test_majority_without_a_leader_may_be_electing(
    unreachable: list[str], may_elect: bool, has_member_list: bool
) -> None:
    """Talos cannot return the member list without quorum."""
    health = HealthCheckBuilder()
    if not has_member_list:
        health.update_endpoint("m1", "m2", "m3", members=failed_probe("etcd.timeout"))
    assert not may_be_electing(ClusterView.of(health.observation))

    health.make_unreachable(*unreachable)
    health.lose_quorum()

    assert may_be_electing(ClusterView.of(health.observation)) is may_elect


def test_learner_listed_as_a_voter_does_not_count_toward_quorum() -> None:
    """etcd lists a learner as a voter after its address is changed."""
    health = HealthCheckBuilder(voters=4)
    health.set_metrics("m4", is_learner=True)
    health.make_unreachable("m2", "m3")
    health.lose_quorum()

    quorum = evaluate_quorum(ClusterView.of(health.observation))

    assert quorum.verdict is QuorumVerdict.LOST_MAY_RETURN
    assert quorum.voters == 3
    assert quorum.needed == 2
    assert quorum.answering == 1
    assert "m4 is listed as a voting member but never votes" in quorum.reason


def test_tolerance_uses_the_raft_configuration_if_that_is_worse() -> None:
    health = HealthCheckBuilder(voters=4)
    health.set_metrics("m4", is_learner=True)
    health.update_endpoint("m2", quorum_read=failed_probe("etcd.timeout"))
    health.make_unreachable("m3")
    learner = MisrecordedMember(member_id("m4"), "m4", ActualRole.LEARNER)

    quorum = evaluate_quorum(ClusterView.of(health.observation, misrecorded=(learner,)))

    assert quorum.tolerance == 0
    assert quorum.voters == 3


def test_tolerance_uses_the_member_list_if_that_is_worse() -> None:
    health = HealthCheckBuilder(voters=4)
    health.set_metrics("m4", is_learner=True)
    health.make_unreachable("m4")
    learner = MisrecordedMember(member_id("m4"), "m4", ActualRole.LEARNER)

    quorum = evaluate_quorum(ClusterView.of(health.observation, misrecorded=(learner,)))

    assert quorum.tolerance == 0
    assert quorum.voters == 4


def test_promoted_member_that_is_listed_as_a_learner_votes() -> None:
    """etcd 3.6 keeps listing the outdated role from the database, but raft counts the member's vote."""
    health = HealthCheckBuilder(voters=3, learners=1)
    health.make_unreachable("m4")
    voter = MisrecordedMember(member_id("m4"), "m4", ActualRole.VOTER)

    quorum = evaluate_quorum(ClusterView.of(health.observation, misrecorded=(voter,)))

    assert quorum.voters == 4
    assert quorum.needed == 3
    assert quorum.tolerance == 0
    assert "m4 is listed as a learner but votes" in quorum.reason
