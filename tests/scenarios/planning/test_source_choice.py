"""The choice between a surviving member and a snapshot as the source of a new cluster.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

import pytest

from builders.planning import LogLine, PlanningHarness
from builders.planning_result import assert_contains_in_order
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import SetDataAside


@pytest.mark.parametrize(
    "log_line",
    [
        pytest.param(LogLine.WAL_CRC_MISMATCH, id="damaged WAL"),
        pytest.param(LogLine.RAFT_LOG_TRUNCATED, id="truncated Raft log"),
        pytest.param(LogLine.SNAPSHOT_FILE_MISSING, id="missing snapshot file"),
        pytest.param(LogLine.MEMBER_REMOVED, id="removed member"),
    ],
)
def test_prefers_the_database_of_a_member_that_cannot_start_to_an_older_snapshot(
    planning: PlanningHarness, log_line: str
) -> None:
    planning.set_member_count(1)
    planning.save_snapshot(revision=100)
    planning.stop("cp1")
    planning.append_log("cp1", line=log_line)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"
    assert result.plan.chosen.loss.revisions is None


def test_rebuild_does_not_require_a_store(planning: PlanningHarness) -> None:
    planning.set_member_count(1)
    planning.has_store = False
    planning.stop("cp1")
    planning.append_log("cp1", line="failed to read WAL, cannot be repaired: wal: crc mismatch")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"


def test_crash_looping_member_must_be_stopped_first(planning: PlanningHarness) -> None:
    """Its database cannot be read while it changes, and it may be newer than the snapshot."""
    planning.set_member_count(1)
    planning.save_snapshot(revision=100)
    planning.refuse_connections("cp1")
    planning.append_log("cp1", line=LogLine.WAL_CRC_MISMATCH)
    planning.node("cp1").has_concurrent_writes = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended is None
    error = result.expect_planning_error()
    assert "mv --backup=numbered /etc/kubernetes/manifests/etcd.yaml" in error.next_step


def test_unresponsive_survivor_that_is_still_writing_must_be_stopped_first(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.refuse_connections("cp3")
    planning.node("cp3").has_concurrent_writes = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DOWN,
    }
    assert not result.other_problems
    assert result.recommended is None

    assert any("cp3" in reason for reason in result.candidate(RecoveryMethod.RESTORE).reasons)
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert "mv --backup=numbered /etc/kubernetes/manifests/etcd.yaml" in rebuild.manual_steps[0]
    error = result.expect_planning_error()
    assert "\nManual step: Stop etcd on cp3:\n  mv " in error.next_step


def test_restores_on_request_although_a_survivor_cannot_be_read(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.refuse_connections("cp3")
    planning.node("cp3").has_concurrent_writes = True

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


def test_survivor_that_waits_for_quorum_is_a_source_and_is_kept_by_a_restore(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.refuse_connections("cp3")

    result = planning.assess()
    requested = result.with_options(PlanOptions(method=RecoveryMethod.RESTORE))

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DOWN,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    assert "cp3" in [step.node for step in requested.steps(SetDataAside)]


def test_rebuilds_from_a_survivor_without_a_wal(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")
    planning.update_data("cp3", has_wal=False)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DAMAGED,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"


def test_chooses_the_survivor_by_applied_index_rather_than_revision(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.wipe("cp3", "cp4", "cp5")
    planning.stop("cp1", "cp2")
    planning.update_data("cp1", applied_index=900, revision=905)
    planning.update_data("cp2", applied_index=901, revision=901)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.DOWN,
        "cp2": MemberVerdict.DOWN,
        "cp3": MemberVerdict.WIPED,
        "cp4": MemberVerdict.WIPED,
        "cp5": MemberVerdict.WIPED,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp2"
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert_contains_in_order(" ".join(rebuild.reasons), "highest applied index", "regardless of its Raft term")


def test_does_not_prefer_a_survivor_for_its_higher_raft_term(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.wipe("cp1", "cp2", "cp3")
    planning.member("cp4").raft_applied_index = 1500
    planning.member("cp4").revision = 600
    planning.member("cp4").raft_term = 90

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(("cp1", "cp2", "cp3"), MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp5"


def test_prefers_a_snapshot_that_is_newer_than_the_survivor(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=5000)
    planning.wipe("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert result.possible_methods == [RecoveryMethod.RESTORE, RecoveryMethod.REBUILD]
    assert result.candidates[0].is_recommended
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert rebuild.loss.revisions is None
    assert rebuild.loss.text.startswith("at least 4000 revisions")
