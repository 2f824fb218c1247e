"""The priority and the order of recovery methods, and the errors if no method can be chosen."""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, LogLine, PlanningHarness
from builders.planning_result import suggested_commands
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.candidate import Candidate, LogRestorePoint, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.planning.method_order import sort_candidates
from etcd_dr.domain.recovery.planning.planner import build_no_method_error
from etcd_dr.domain.snapshots.selection import parse_selector
from fakes.clock import START_TIME
from scenarios.planning.situations import (
    observe_situation,
)

# Priority


def test_starts_stopped_members_before_repairing_a_full_disk(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.stop("cp4", "cp5")
    planning.append_log("cp5", line=LogLine.DISK_FULL)

    result = planning.assess()

    assert result.candidate(RecoveryMethod.REPAIR).is_ready
    assert result.recommended.method is RecoveryMethod.START


def test_clears_an_alarm_before_starting_or_replacing_members(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.stop("cp4")
    planning.wipe("cp5")
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    assert planning.assess().recommended.target == Cause.NO_SPACE


def test_clears_an_alarm_before_replacing_a_wiped_member(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    result = planning.assess()

    assert result.candidate(RecoveryMethod.REPLACE).is_ready
    assert result.recommended.target == Cause.NO_SPACE


def test_replaces_a_member_with_deleted_files_before_clearing_an_alarm(planning: PlanningHarness) -> None:
    planning.delete_open_files("cp3")
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    result = planning.assess()

    assert result.candidate(RecoveryMethod.REPAIR).is_ready
    assert result.recommended.method is RecoveryMethod.REPLACE


def test_starts_a_stopped_member_although_another_has_an_expired_certificate(planning: PlanningHarness) -> None:
    planning.stop("cp1", "cp2")
    planning.append_log("cp1", line=LogLine.CERTIFICATE_EXPIRED)
    planning.refuse_connections("cp3")

    result = planning.assess()

    assert result.candidate(RecoveryMethod.REPAIR).is_ready
    assert result.recommended.method is RecoveryMethod.START


def test_snapshot_option_overrides_a_recommended_rebuild(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.wipe("cp1", "cp2")

    result = planning.assess(PlanOptions(selector=parse_selector(snapshot_id)))

    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.plan.method is RecoveryMethod.RESTORE


# Order


def lossy_candidate(method: RecoveryMethod, target: str = "", *, obstacle: str = "") -> Candidate:
    return Candidate(method=method, target=target, summary="", obstacle=obstacle, loss=Loss(text="recent writes"))


def test_lists_reattaching_volumes_first_and_then_methods_without_loss(planning: PlanningHarness) -> None:
    rebuild = lossy_candidate(RecoveryMethod.REBUILD, "cp1")
    start = Candidate(method=RecoveryMethod.START, summary="", loss=NO_LOSS)
    reserve = lossy_candidate(RecoveryMethod.RESERVE)

    assert sort_candidates([rebuild, start, reserve], observe_situation(planning)) == (reserve, start, rebuild)


def test_lists_restores_by_the_revision_that_they_recover(planning: PlanningHarness) -> None:
    older = lossy_candidate(RecoveryMethod.RESTORE, planning.save_snapshot(hours_ago=2, revision=800))
    newer = lossy_candidate(RecoveryMethod.RESTORE, planning.save_snapshot(revision=900))
    end_of_log = LogRestorePoint(
        revision=950,
        at=START_TIME,
        stretch=older.target,
        changes=150,
        size_bytes=1000,
        digest=Digest.of_sha256(bytes(32)),
    )
    replayed = older.model_copy(update={"restore_point": end_of_log})

    assert sort_candidates([older, newer, replayed], observe_situation(planning)) == (replayed, newer, older)


def test_lists_a_snapshot_of_an_emptied_cluster_last(planning: PlanningHarness) -> None:
    original_id = planning.save_snapshot(revision=5000, entries=6000, keys=800)
    emptied_id = planning.save_snapshot(hours_ago=0.5, revision=900, entries=950, keys=3)
    original = lossy_candidate(RecoveryMethod.RESTORE, original_id)
    emptied = lossy_candidate(RecoveryMethod.RESTORE, emptied_id)

    assert sort_candidates([emptied, original], observe_situation(planning)) == (original, emptied)


def test_lists_the_original_data_before_a_new_bootstrap_with_a_higher_revision(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    planning.stop("cp3")
    planning.update_data("cp3", revision=900)
    planning.set_data_age("cp3", minutes=60)
    planning.set_data_age("cp1", "cp2", minutes=2)
    planning.use_bootstrap_member_ids("cp1", "cp2")

    assert planning.assess().possible_methods == [RecoveryMethod.REBUILD, RecoveryMethod.REPLACE]


# Requests that cannot be met


def test_reports_why_the_requested_member_cannot_be_used(planning: PlanningHarness) -> None:
    error = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD, member="cp1")).expect_planning_error()

    assert "the rebuild method (cp1) cannot be used" in str(error)
    assert "still has quorum" in str(error)


def test_reports_why_a_method_without_a_target_cannot_be_used(planning: PlanningHarness) -> None:
    error = planning.assess(PlanOptions(method=RecoveryMethod.START)).expect_planning_error()

    assert "the start method cannot be used: there is no stopped member" in str(error)


@pytest.mark.parametrize("method", [None, RecoveryMethod.START])
def test_reports_a_member_option_that_does_not_match_a_usable_method(
    planning: PlanningHarness, method: RecoveryMethod | None
) -> None:
    planning.stop("cp3")

    error = planning.assess(PlanOptions(method=method, member="cp9")).expect_planning_error()

    assert "the start method (cp3) does not match the specified member" in str(error)
    assert "etcd-dr recover plan" in suggested_commands(error)


def test_lists_the_members_that_can_be_replaced_instead(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.save_snapshot()

    error = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp9")).expect_planning_error()

    assert "(eligible members: cp3)" in str(error)


def test_list_of_eligible_members_includes_their_obstacles(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.node("cp3").free_bytes = 1

    error = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp9")).expect_planning_error()

    assert "eligible members: cp3 (cannot be used: not enough disk space" in str(error)


def test_states_the_reason_for_a_confirmation_only_once(planning: PlanningHarness) -> None:
    planning.save_snapshot()

    error = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE)).expect_planning_error()

    assert "requires confirmation: this method would discard" in str(error)
    assert "would discard" not in error.next_step


# No recommendation


def test_reports_the_obstacles_if_no_method_can_be_used(planning: PlanningHarness) -> None:
    planning.wipe(*ALL_MEMBERS)

    error = planning.assess().expect_planning_error()

    assert "no recovery method can be used with the available information: quorum is lost" in str(error)
    assert "The restore method cannot be used: the store has no verified snapshot" in error.next_step


def test_omits_obstacles_that_add_no_information(planning: PlanningHarness) -> None:
    planning.wipe(*ALL_MEMBERS)
    assessment = planning.observe().assessment
    candidates = [
        lossy_candidate(RecoveryMethod.NOTHING, obstacle="the cluster is down"),
        lossy_candidate(RecoveryMethod.START, obstacle=f"too few members; {assessment.reason}"),
        lossy_candidate(RecoveryMethod.REPLACE, obstacle="quorum is lost"),
    ]

    error = build_no_method_error(candidates, assessment)

    assert "cannot be used" not in error.next_step


def test_asks_for_confirmation_if_the_quorum_status_is_unknown(planning: PlanningHarness) -> None:
    planning.power_off("cp1", "cp2")

    error = planning.assess().expect_planning_error()

    assert "cannot choose a recovery method automatically: it is unknown whether quorum" in str(error)
    assert "Confirmation required: cannot inspect cp1" in error.next_step


def test_reports_conflicting_histories_as_the_reason_for_no_recommendation(planning: PlanningHarness) -> None:
    planning.member("cp3").cluster_id = 0xBAD

    assert "2 conflicting versions of the data" in str(planning.assess().expect_planning_error())


def test_reports_the_member_that_needs_attention_in_a_cluster_with_quorum(planning: PlanningHarness) -> None:
    planning.power_off("cp3")

    assert "the cluster has quorum, but cp3 needs attention" in str(planning.assess().expect_planning_error())


def test_reports_the_quorum_status_if_no_candidate_explains_the_problem(planning: PlanningHarness) -> None:
    assessment = planning.observe().assessment

    error = build_no_method_error([], assessment)

    assert f"the cluster has quorum; {assessment.reason}" in str(error)
