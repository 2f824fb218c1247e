"""Assessment of the member list and of quorum."""

from __future__ import annotations

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.errors import StoreDenied
from etcd_dr.workflows.journal.lock import acquire_lock
from fakes.clock import START_TIME


def test_healthy_cluster_needs_no_recovery_and_a_restore_requires_roll_back(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target

    assert [member.node for member in result.assessment.members] == ["cp1", "cp2", "cp3"]
    assert result.assessment.last_alive_at == START_TIME
    assert result.assessment.cluster_id == CLUSTER_ID
    assert result.assessment.highest_observed_revision == 1000
    assert result.assessment.etcd_version == "3.5.30"
    assert result.possible_methods == [RecoveryMethod.NOTHING, RecoveryMethod.RESTORE]
    assert result.candidate(RecoveryMethod.NOTHING).is_ready
    assert result.commands == [f"etcd-dr recover plan --snapshot {snapshot_id} --allow-data-loss"]


def test_reads_the_member_list_from_the_nodes_if_there_is_no_store(planning: PlanningHarness) -> None:
    planning.has_store = False
    planning.stop(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    assert result.assessment.cluster_id == CLUSTER_ID
    assert any("the etcd settings on the nodes" in note for note in result.assessment.notes)


def test_assesses_the_cluster_if_the_store_denies_access(planning: PlanningHarness) -> None:
    planning.stop(*ALL_MEMBERS)
    planning.store.fail("get", StoreDenied("request failed", subject="store"), times=3)
    planning.store.fail("list", StoreDenied("request failed", subject="store"), times=3)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    assert result.observed.catalog.failure_code == "store.denied"
    assert any("store.denied" in note for note in result.assessment.notes)


def test_quorum_is_unknown_if_only_one_of_two_unreachable_members_is_declared_lost(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp1", "cp2")
    planning.declare_lost("cp1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {"cp1": MemberVerdict.SAID_LOST, "cp2": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None


def test_declarations_do_not_override_observations(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    planning.stop("cp2")
    planning.declare_intact("cp1")
    planning.declare_lost("cp2", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp2"
    assert "does not exist" in result.member("cp1").contradiction
    assert "its data exists" in result.member("cp2").contradiction
    assert result.member("cp3").contradiction.endswith("it is responding")


def test_reports_a_node_that_times_out_as_unreachable(planning: PlanningHarness) -> None:
    planning.stop("cp1")
    planning.node("cp1").seconds_per_call = 1000

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target
    assert result.member("cp1").node_state.failure_code == "node.unreachable"


def test_lists_members_without_a_node_and_nodes_without_a_member(planning: PlanningHarness) -> None:
    planning.set_nodes(["cp1", "cp2", "spare"])
    planning.wipe("spare")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"spare": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "spare"

    assert [member.name for member in result.assessment.members] == ["cp1", "cp2", "cp3", "spare"]
    assert [member.node for member in result.assessment.members] == ["cp1", "cp2", "", "spare"]
    assert [voter.name for voter in result.assessment.voters] == ["cp1", "cp2", "cp3"]


def test_highest_observed_revision_includes_damaged_snapshots(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=2)
    planning.save_snapshot(revision=5000, state="damaged")
    planning.wipe("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"
    assert result.assessment.highest_observed_revision == 5000


def test_matches_wiped_k3s_members_to_nodes_by_name_prefix(planning: PlanningHarness) -> None:
    """k3s stores the member name in the data directory, so the name is lost with the data."""
    planning.set_members("cp1-0a1b2c3d", "cp2-0a1b2c3d")
    planning.set_nodes(["cp1", "cp2"])
    snapshot_id = planning.save_snapshot()
    planning.refuse_connections("cp1-0a1b2c3d", "cp2-0a1b2c3d")
    planning.wipe("cp1", "cp2")
    planning.use_k3s()
    planning.update_launch_config("cp1", "cp2", member_name="default", data_dir="/d", peer_urls=(), client_urls=())

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1-0a1b2c3d": MemberVerdict.WIPED, "cp2-0a1b2c3d": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert [member.name for member in result.assessment.members] == ["cp1-0a1b2c3d", "cp2-0a1b2c3d"]
    assert [member.node for member in result.assessment.members] == ["cp1", "cp2"]


def test_reports_an_unfinished_recovery(planning: PlanningHarness) -> None:
    acquire_lock(planning.archive, RecoveryLock(recovery_id="r1", by="bob@office", place="/state", since=START_TIME))

    notes = planning.observe().assessment.notes

    assert any("bob@office" in note and note.endswith("etcd-dr recover status r1") for note in notes)
