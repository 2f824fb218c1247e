"""Assessment during a leader election, when a cluster briefly appears to have no quorum."""

from __future__ import annotations

from collections.abc import Callable

from builders.planning import PlanningHarness
from builders.planning_result import changes_before_start
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.errors import EtcdError, MemberTimeout
from etcd_dr.workflows.recovery.planning.proposal import current_plan_facts


def record_pauses(planning: PlanningHarness, *, on_pause: Callable[[], object] = lambda: None) -> list[float]:
    """Allow the assessment to wait, and return a list that collects the duration of each pause in seconds."""
    pauses: list[float] = []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        planning.clock.advance(seconds)
        on_pause()

    planning.pause = pause
    return pauses


def test_waits_for_an_election_after_the_leader_is_wiped(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    pauses = record_pauses(planning, on_pause=lambda: planning.cluster.elect("cp2"))

    plan = planning.plan()

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "cp1"
    assert len(pauses) == 1


def test_election_does_not_make_a_plan_stale(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    record_pauses(planning, on_pause=lambda: planning.cluster.elect("cp2"))
    plan = planning.plan()
    planning.cluster.leader = None

    facts = current_plan_facts(plan, planning.observe())

    assert changes_before_start(plan, facts) == ()


def test_waits_for_a_member_that_does_not_know_the_new_leader_yet(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    planning.cluster.elect("cp2")
    follower = planning.member("cp3")
    follower.errors["read"] = MemberTimeout("etcdserver: leader changed", context={"reason": "leader-changed"})
    record_pauses(planning, on_pause=follower.errors.clear)

    plan = planning.plan()

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "cp1"


def test_stops_waiting_for_an_election_after_ten_seconds(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    pauses = record_pauses(planning)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert 10 <= sum(pauses) < 11


def test_does_not_wait_if_too_few_members_remain_to_elect_a_leader(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    pauses = record_pauses(planning)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert pauses == []


def test_does_not_wait_if_a_corrupt_alarm_blocks_all_reads(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    planning.cluster.elect("cp2")
    planning.cluster.raise_alarm("cp3", "CORRUPT")
    for name in ("cp2", "cp3"):
        planning.member(name).errors["read"] = EtcdError("corrupt cluster", context={"reason": "corrupt"})
    pauses = record_pauses(planning)

    planning.assess()

    assert pauses == []
