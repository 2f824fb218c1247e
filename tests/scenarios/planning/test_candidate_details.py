"""The preconditions, estimates, data loss and explanations of the rebuild and restore methods."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.changes.change_log import RestorePoint
from etcd_dr.domain.changes.selection import RestorePointSelection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import LogRestorePoint, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.new_cluster_candidates import build_new_cluster_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import LogReadResult
from etcd_dr.domain.snapshots.selection import AtTime, parse_selector
from fakes.catalog import snapshot
from fakes.clock import START_TIME
from scenarios.planning.situations import (
    best_candidate,
    observe_situation,
    with_assessment,
    with_member,
)

RESTORE_TIME = START_TIME - timedelta(minutes=10)
POINT_IN_TIME = PlanOptions(selector=AtTime(RESTORE_TIME))
BYTES_PER_CHANGE = 100


def with_change_log(situation: RecoverySituation, *, changes: int = 50) -> RecoverySituation:
    """Add a change log from the oldest snapshot to `RESTORE_TIME`."""
    base = situation.snapshots[0]
    restore_point = LogRestorePoint(
        revision=base.summary.revision + changes,
        at=RESTORE_TIME,
        stretch=str(base.id),
        changes=changes,
        size_bytes=changes * BYTES_PER_CHANGE,
        digest=Digest.of_sha256(bytes(32)),
    )
    selection = RestorePointSelection(RestorePoint(base, (), RESTORE_TIME))
    return replace(situation, log_result=LogReadResult(selection, restore_point))


def restore_reasons(situation: RecoverySituation) -> str:
    return "\n".join(best_candidate(situation, RecoveryMethod.RESTORE).reasons)


# Preconditions


def test_roll_back_does_not_allow_restoring_a_snapshot_over_stopped_members(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    restore = planning.assess(PlanOptions(allow_data_loss=True)).candidate(RecoveryMethod.RESTORE)

    assert "Start them to recover without data loss" in restore.obstacle


def test_point_in_time_restore_over_stopped_members_requires_roll_back(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    assert planning.assess(POINT_IN_TIME).candidate(RecoveryMethod.RESTORE).needs == ("--allow-data-loss",)


def test_restore_is_blocked_if_the_voting_members_are_unknown(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    situation = with_assessment(observe_situation(planning), members=(), quorum=QuorumStatus.CANNOT_TELL)

    assert "unknown whether quorum is permanently lost" in best_candidate(situation, RecoveryMethod.RESTORE).obstacle


def test_does_not_suggest_stopping_unreadable_members_that_may_regain_quorum(planning: PlanningHarness) -> None:
    planning.wipe("cp1")
    planning.refuse_connections("cp2", "cp3")
    planning.node("cp2").has_concurrent_writes = True
    planning.node("cp3").has_concurrent_writes = True

    assert not planning.assess().candidate(RecoveryMethod.REBUILD).manual_steps


def test_rebuild_explains_how_to_install_a_missing_etcdutl(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.etcdutl_versions = []

    [step] = planning.assess().candidate(RecoveryMethod.REBUILD).manual_steps

    assert "etcd 3.5 release" in step


def test_suggests_a_manual_restore_if_no_nodes_are_configured(planning: PlanningHarness) -> None:
    planning.set_nodes([])
    snapshot_id = planning.save_snapshot()

    unconfirmed = planning.assess()
    confirmed = unconfirmed.with_options(PlanOptions(allow_data_loss=True))

    command = f"etcd-dr snapshot download {snapshot_id} --to etcd.db"
    assert command in confirmed.candidate(RecoveryMethod.RESTORE).manual_steps[-1]
    assert command not in " ".join(unconfirmed.candidate(RecoveryMethod.RESTORE).manual_steps)


@pytest.mark.parametrize("changes", [0, 50])
@pytest.mark.parametrize(("missing_bytes", "is_possible"), [(0, True), (1, False)])
def test_restore_requires_disk_space_for_the_snapshot_and_the_changes(
    planning: PlanningHarness, changes: int, missing_bytes: int, is_possible: bool
) -> None:
    planning.save_snapshot(size_bytes=10**6)
    planning.wipe(*ALL_MEMBERS)
    planning.node("cp1").free_bytes = restored_size_bytes(10**6 + changes * BYTES_PER_CHANGE) - missing_bytes
    situation = with_change_log(observe_situation(planning), changes=changes)

    assert best_candidate(situation, RecoveryMethod.RESTORE).is_possible is is_possible


def test_survivor_of_unknown_size_requires_disk_space_only_for_the_wal(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.node("cp1").free_bytes = restored_size_bytes(0)
    situation = with_member(observe_situation(planning), "cp3", database_bytes=None)

    assert best_candidate(situation, RecoveryMethod.REBUILD).is_possible


# Duration and effects


def test_estimated_duration_of_a_rebuild_includes_every_phase(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    situation = with_member(observe_situation(planning), "cp3", database_bytes=4 * 10**9)
    seconds_by_phase = {
        "download 4 GB at 80 MB/s": 50,
        "build the data directories": 20,
        "stop the API servers and etcd": 14,
        "upload to three nodes": 150,
        "start etcd and elect a leader": 9,
        "take a snapshot": 50,
    }

    rebuild = best_candidate(situation, RecoveryMethod.REBUILD)

    assert rebuild.expected_seconds == pytest.approx(sum(seconds_by_phase.values()))


def test_effects_mention_only_the_clients_and_the_data_that_a_node_has(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.node("cp1").writers = {}

    rebuild = planning.assess().recommended

    effects = {effect.node: effect.effect for effect in rebuild.effects}
    assert effects["cp1"].startswith("stop etcd, then start")
    assert effects["cp3"].startswith("stop kube-apiserver and etcd, move the old data aside")
    assert "cp3 (revision 1000)" in rebuild.summary


# The change log and the data loss


def test_point_in_time_restore_loses_only_the_writes_after_the_restore_point(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=900)
    situation = with_change_log(observe_situation(planning, POINT_IN_TIME), changes=70)

    restore = best_candidate(situation, RecoveryMethod.RESTORE)

    assert restore.restore_point.revision == 970
    assert "70 later changes" in restore.summary
    assert restore.loss.revisions == 30
    assert restore.loss.seconds == 600


def test_change_log_without_changes_is_not_replayed(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    situation = with_change_log(observe_situation(planning, POINT_IN_TIME), changes=0)

    assert best_candidate(situation, RecoveryMethod.RESTORE).restore_point is None


def test_loss_in_an_emptied_cluster_starts_at_the_end_of_the_change_log(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000)

    restore = best_candidate(with_change_log(observe_situation(planning)), RecoveryMethod.RESTORE)

    assert restore.loss.seconds == 600
    assert "since the cluster lost its data" in restore.loss.text


def test_snapshot_of_an_emptied_cluster_also_loses_the_original_data(planning: PlanningHarness) -> None:
    original_id = planning.save_snapshot(revision=5000, entries=6000, keys=800)
    emptied_id = planning.save_snapshot(hours_ago=0.5, revision=900, entries=950, keys=3)

    restore = planning.assess(PlanOptions(selector=parse_selector(emptied_id))).candidate(RecoveryMethod.RESTORE)

    assert original_id in restore.loss.text


def test_snapshot_is_not_attributed_to_a_new_bootstrap_without_a_catalog(planning: PlanningHarness) -> None:
    planning.has_store = False

    assert not observe_situation(planning).is_from_rebootstrapped_cluster(snapshot(START_TIME))


# The survivor compared with the store


@pytest.mark.parametrize(
    ("snapshot_revision", "comparison", "method"),
    [
        (999, "cp3 is 1 revision ahead of snapshot", RecoveryMethod.REBUILD),
        (1000, "are at the same revision", RecoveryMethod.REBUILD),
        (1001, "is 1 revision ahead of cp3", RecoveryMethod.RESTORE),
    ],
)
def test_prefers_the_survivor_unless_the_snapshot_is_newer(
    planning: PlanningHarness, snapshot_revision: int, comparison: str, method: RecoveryMethod
) -> None:
    planning.save_snapshot(revision=snapshot_revision)
    planning.wipe("cp1", "cp2")

    recommended = planning.assess().recommended

    assert recommended.method is method
    assert comparison in " ".join(recommended.reasons)


def test_survivor_is_the_newest_source_if_the_store_is_empty(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")

    assert build_new_cluster_candidates(observe_situation(planning)).is_survivor_newer


def test_explains_that_the_snapshot_predates_an_earlier_recovery(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=900, entries=950)
    planning.set_progress("cp3", revision=2_000_000, raft_index=20)
    planning.wipe("cp1", "cp2")

    assert "which predates an earlier recovery" in restore_reasons(observe_situation(planning))


def test_does_not_compare_revisions_with_a_snapshot_of_another_cluster(planning: PlanningHarness) -> None:
    planning.save_snapshot(cluster_id=0xBAD)
    planning.wipe("cp1", "cp2")

    assert "their revisions cannot be compared" in restore_reasons(observe_situation(planning))


def test_does_not_claim_that_a_data_directory_created_after_the_snapshot_is_ahead(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.set_data_age("cp3", minutes=2)

    reasons = restore_reasons(observe_situation(planning))

    assert "cp3 is at revision 1000, and snapshot" in reasons
    assert "ahead" not in reasons


def test_warns_about_unmounted_disks_only_if_nodes_have_no_data(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    healthy = observe_situation(planning)
    planning.wipe("cp1", "cp2")

    assert "mounted" not in restore_reasons(healthy)
    assert "data disk is mounted on cp1, cp2." in restore_reasons(observe_situation(planning))


# Members with the data of another cluster


@pytest.mark.parametrize(
    ("cp4_revision", "cp5_revision", "source"),
    [(500, 600, "cp5"), (600, 500, "cp4"), (None, 500, "cp5"), (None, None, "cp4")],
)
def test_offers_the_first_member_with_the_newest_data_of_a_diverged_history(
    planning: PlanningHarness, cp4_revision: int | None, cp5_revision: int | None, source: str
) -> None:
    planning.set_member_count(5)
    planning.stop("cp4", "cp5")
    planning.update_data("cp4", cluster_id=0xBAD, revision=cp4_revision)
    planning.update_data("cp5", cluster_id=0xBAD, revision=cp5_revision)

    [rebuild] = build_new_cluster_candidates(observe_situation(planning)).diverged_rebuilds

    assert rebuild.target == source


@pytest.mark.parametrize("method", [RecoveryMethod.REBUILD, RecoveryMethod.RESTORE])
def test_quotes_only_the_conclusion_about_a_foreign_member(planning: PlanningHarness, method: RecoveryMethod) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")
    planning.update_data("cp3", cluster_id=0xBAD)
    evidence = ("connection refused", "etcd is not running", "the data belongs to cluster bad")
    situation = with_member(observe_situation(planning), "cp3", evidence=evidence)

    reasons = " ".join(best_candidate(situation, method).reasons)

    assert [line for line in evidence if line in reasons] == ["the data belongs to cluster bad"]


def test_does_not_suspect_the_store_if_it_matches_some_members(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.member("cp3").cluster_id = 0xBAD

    assert "store does not match" not in restore_reasons(observe_situation(planning))
