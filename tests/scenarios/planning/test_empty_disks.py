"""Recommendations after members were bootstrapped again on empty disks.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from builders.planning_result import assert_contains_in_order, phase, suggested_commands
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.histories import list_histories
from etcd_dr.domain.recovery.plan import extract_plan_facts
from etcd_dr.domain.recovery.steps import AwaitCluster, Preflight, StartEtcd, StopEtcd


def start_on_an_empty_disk(planning: PlanningHarness, name: str) -> None:
    """Leave only the files that etcd creates before it has joined a cluster."""
    planning.bootstrap_again(name)
    planning.update_data(name, is_unused=True, cluster_id=None, member_id=None)


def test_member_with_only_the_files_of_a_first_start_is_wiped(planning: PlanningHarness) -> None:
    start_on_an_empty_disk(planning, "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert "findmnt" in result.member("cp3").evidence[-1]


def test_unused_data_of_another_cluster_is_not_a_competing_history(planning: PlanningHarness) -> None:
    start_on_an_empty_disk(planning, "cp3")
    planning.update_data("cp3", cluster_id=0xDD, member_id=0x99)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert not list_histories(result.assessment)


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["cp1"], id="one member"),
        pytest.param(["cp1", "cp2"], id="two members"),
        pytest.param(["cp1", "cp2", "cp3"], id="all members"),
    ],
)
@pytest.mark.parametrize("is_running", [pytest.param(True, id="running"), pytest.param(False, id="stopped")])
def test_members_on_empty_disks_do_not_count_toward_quorum(
    planning: PlanningHarness, names: list[str], is_running: bool
) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.bootstrap_again(*names)
    for name in names:
        planning.node(name).is_running = is_running

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id


def test_stops_an_emptied_member_before_starting_the_others(planning: PlanningHarness) -> None:
    """Otherwise, the emptied member could vote for the lagging member."""
    planning.stop("cp1", "cp2")
    planning.update_data("cp1", revision=600)
    planning.bootstrap_again("cp3")
    planning.node("cp3").is_running = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.DOWN, "cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2"

    assert result.phases[:4] == [
        phase(Preflight),
        phase(StopEtcd, "cp3"),
        phase(StartEtcd, "cp1", "cp2"),
        phase(AwaitCluster),
    ]
    assert [step.node for step in result.steps(StartEtcd)] == ["cp1", "cp2"]


def test_replaces_an_emptied_member_so_that_it_cannot_vote_under_its_old_id(planning: PlanningHarness) -> None:
    planning.bootstrap_again("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"


def test_wal_that_may_have_unapplied_entries_counts_as_data(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.bootstrap_again(*ALL_MEMBERS)
    planning.update_launch_config(*ALL_MEMBERS, peer_urls=())

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None


def test_starts_a_new_cluster_that_is_still_waiting_for_its_members(planning: PlanningHarness) -> None:
    planning.bootstrap_again(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"


def test_does_not_recommend_starting_members_that_have_less_data_than_the_store(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=5000)
    planning.bootstrap_again(*ALL_MEMBERS, revision=400)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert result.commands == [
        f"etcd-dr recover plan --snapshot {snapshot_id} --allow-data-loss",
        "etcd-dr recover plan --method start",
    ]
    start = result.candidate(RecoveryMethod.START)
    assert start.loss.revisions is None
    assert snapshot_id in start.loss.text
    assert result.assessment.regression.new_revisions == 399


def test_restores_over_emptied_members_with_roll_back(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=5000)
    planning.bootstrap_again(*ALL_MEMBERS, revision=400)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


def test_does_not_recommend_starting_a_survivor_with_two_emptied_members(planning: PlanningHarness) -> None:
    planning.bootstrap_again("cp1", "cp2", revision=400)
    planning.stop("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    error = result.expect_planning_error()
    assert "To keep the data on cp3, run:\n  etcd-dr recover run --method rebuild --member cp3" in error.next_step
    assert suggested_commands(error) == [
        "etcd-dr recover plan --method rebuild --member cp3",
        "etcd-dr recover plan --method start",
    ]


def test_lagging_member_is_not_mistaken_for_an_emptied_member(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=1000)
    planning.stop(*ALL_MEMBERS)
    planning.update_data("cp3", revision=90)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"


def test_offers_a_rebuild_from_an_unresponsive_member_that_is_ahead_of_the_quorum(planning: PlanningHarness) -> None:
    planning.has_store = False
    planning.refuse_connections("cp3")
    planning.update_data("cp3", revision=5000)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None
    assert "etcd-dr recover plan --method rebuild --member cp3" in result.commands


def test_suspects_a_new_bootstrap_if_the_quorum_has_much_newer_pvcs(planning: PlanningHarness) -> None:
    """The higher revision of the running members does not rule out a new bootstrap."""
    planning.set_platform("pods")
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=60)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None


def test_suspects_a_new_bootstrap_if_a_snapshot_predates_the_pvcs_of_the_quorum(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    planning.save_snapshot(hours_ago=0.05)
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=5)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None


def test_accepts_pvcs_that_were_created_a_few_minutes_apart(planning: PlanningHarness) -> None:
    """The first start of a StatefulSet can take several minutes."""
    planning.set_platform("pods")
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=5)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_accepts_a_newer_pvc_on_a_minority_of_members(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=60)
    planning.set_data_age("cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_accepts_newer_pvcs_of_members_that_were_replaced(planning: PlanningHarness) -> None:
    """A replaced member has a new ID, which differs from the ID that its flags would produce."""
    planning.set_platform("pods")
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=60)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2", token="other")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_does_not_replace_a_survivor_that_follows_two_emptied_members(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    planning.member("cp3").diverge()
    planning.set_data_age("cp3", minutes=60)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None
    assert "etcd-dr recover plan --method rebuild --member cp3" in result.commands


def test_does_not_replace_a_stopped_member_if_the_quorum_has_less_data_than_the_store(
    planning: PlanningHarness,
) -> None:
    snapshot_id = planning.save_snapshot(revision=5000)
    planning.stop("cp3")

    result = planning.assess()
    requested = result.with_options(PlanOptions(allow_data_loss=True))

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.causes
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert_contains_in_order(result.assessment.data_conflict, snapshot_id, "5000")
    assert not requested.candidate(RecoveryMethod.REPLACE).is_possible
    assert requested.candidate(RecoveryMethod.RESTORE).is_possible


@pytest.mark.parametrize(
    "cluster_id", [pytest.param(CLUSTER_ID, id="same cluster ID"), pytest.param(0xABC, id="different cluster ID")]
)
def test_running_cluster_with_less_data_than_a_snapshot_is_a_data_conflict(
    planning: PlanningHarness, cluster_id: int
) -> None:
    snapshot_id = planning.save_snapshot(revision=5000, entries=6000, keys=800, cluster_id=cluster_id)

    result = planning.assess()
    requested = result.with_options(PlanOptions(allow_data_loss=True))

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert requested.candidate(RecoveryMethod.RESTORE).target == snapshot_id


@pytest.mark.parametrize(
    "cluster_id", [pytest.param(CLUSTER_ID, id="same cluster ID"), pytest.param(0xABC, id="different cluster ID")]
)
def test_data_conflict_remains_after_a_snapshot_of_the_emptied_cluster(
    planning: PlanningHarness, cluster_id: int
) -> None:
    older_id = planning.save_snapshot(revision=5000, entries=6000, keys=800, cluster_id=cluster_id)
    planning.save_snapshot(hours_ago=0.5, revision=900, entries=950, keys=3)

    result = planning.assess()
    requested = result.with_options(PlanOptions(allow_data_loss=True))

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert requested.candidate(RecoveryMethod.RESTORE).target == older_id


@pytest.mark.parametrize(
    "cluster_id", [pytest.param(CLUSTER_ID, id="same cluster ID"), pytest.param(0xABC, id="different cluster ID")]
)
def test_data_conflict_remains_after_the_emptied_cluster_loses_quorum(
    planning: PlanningHarness, cluster_id: int
) -> None:
    older_id = planning.save_snapshot(revision=5000, entries=6000, keys=800, cluster_id=cluster_id)
    planning.save_snapshot(hours_ago=0.5, revision=900, entries=950, keys=3)
    planning.wipe("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    assert result.candidate(RecoveryMethod.RESTORE).target == older_id


def test_detects_a_regression_from_a_snapshot_taken_seconds_ago(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=5000, hours_ago=0.001)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    assert (
        f"already missing the data in snapshot {snapshot_id} (revision 5000)"
        in result.assessment.regression.loss_description
    )


def test_concurrent_or_foreign_snapshot_does_not_indicate_a_regression(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000, hours_ago=0)
    planning.save_snapshot(revision=9000, cluster_id=0xABC)
    planning.write_during_assessment(up_to_revision=5001)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


def test_start_on_an_empty_disk_does_not_make_a_plan_stale(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    before = planning.observe().assessment

    start_on_an_empty_disk(planning, "cp3")
    after = planning.observe().assessment

    assert extract_plan_facts(after).situation == extract_plan_facts(before).situation
