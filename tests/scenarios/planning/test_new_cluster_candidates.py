"""The conditions under which a rebuild or a restore is offered, and the member that a rebuild uses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.kubeadm.planning import StaticPodPlanning
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import DataComparison, MemberVerdict, RevisionRegression
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.planning.etcd_versions import VersionCompatibility
from etcd_dr.domain.recovery.planning.new_cluster_candidates import build_new_cluster_candidates
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.snapshots.selection import parse_selector
from scenarios.planning.situations import observe_situation, with_assessment, with_member

REBUILD_FLAGS = ("--method rebuild --member cp1",)
OTHER_CLUSTER_ID = 0xABC


def fail_to_start(planning: PlanningHarness, *names: str) -> RecoverySituation:
    """Stop the members, and return the situation after a start that failed its verification."""
    planning.save_snapshot()
    planning.stop(*names)
    plan = planning.plan()
    [verification] = (step for step in plan.steps if isinstance(step, steps.VerifyCluster))
    failure = JournalEntry(
        recovery_id=plan.recovery_id, number=1, at=plan.made_at, kind=EntryKind.FAILED, step=verification.id
    )
    return replace(observe_situation(planning), past_recoveries=(PastRecovery(plan, False, failure),))


def test_failed_start_allows_a_confirmed_rebuild_or_restore(planning: PlanningHarness) -> None:
    situation = fail_to_start(planning, *ALL_MEMBERS)

    candidates = build_new_cluster_candidates(situation)
    confirmed = build_new_cluster_candidates(replace(situation, options=PlanOptions(allow_data_loss=True)))

    assert candidates.rebuild.needs == REBUILD_FLAGS
    assert candidates.restore.needs == ("--allow-data-loss",)
    assert confirmed.restore.is_ready


def test_failed_start_of_one_member_does_not_allow_a_rebuild_of_a_serving_cluster(planning: PlanningHarness) -> None:
    assert not build_new_cluster_candidates(fail_to_start(planning, "cp3")).rebuild.is_possible


def test_stopped_cluster_is_not_restored_if_no_restore_point_was_requested(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    restore = build_new_cluster_candidates(observe_situation(planning)).restore

    assert "Start them to recover without data loss" in restore.obstacle


def test_serving_cluster_whose_members_differ_allows_a_confirmed_rebuild(planning: PlanningHarness) -> None:
    comparison = DataComparison(members=frozenset(ALL_MEMBERS))

    rebuild = build_new_cluster_candidates(with_assessment(observe_situation(planning), comparison=comparison)).rebuild

    assert rebuild.needs == REBUILD_FLAGS
    assert "(revision 1000)" in rebuild.summary


@pytest.mark.parametrize(
    ("revisions", "is_survivor_newer"),
    [
        pytest.param((900, 1000), True, id="as new as both restore points"),
        pytest.param((900, 1001), False, id="older than the safety snapshot"),
    ],
)
def test_survivor_is_compared_with_every_restore_point_that_the_user_can_choose(
    planning: PlanningHarness, revisions: tuple[int, int], is_survivor_newer: bool
) -> None:
    planning.save_snapshot(hours_ago=2, revision=revisions[0])
    planning.save_snapshot(hours_ago=1, revision=revisions[1], is_safety=True)
    planning.wipe("cp1", "cp2")

    candidates = build_new_cluster_candidates(observe_situation(planning))

    assert candidates.restore.ambiguity is not None
    assert candidates.is_survivor_newer is is_survivor_newer


def test_latest_compares_the_survivor_with_its_snapshot_and_offers_no_change_log(planning: PlanningHarness) -> None:
    verified = planning.save_snapshot(hours_ago=3, revision=900, entries=1000)
    planning.record_changes(verified, first_revision=901, last_revision=1010, minutes_ago=90)
    planning.save_snapshot(hours_ago=2, revision=1001, entries=1101, state="unverified")
    planning.save_snapshot(hours_ago=1, revision=50, entries=60)
    planning.wipe("cp1", "cp2")
    situation = observe_situation(planning, PlanOptions(selector=parse_selector("latest")))

    candidates = build_new_cluster_candidates(replace(situation, log=planning.observe().gathered.log.value))

    assert [point.revision for point in candidates.restore.ambiguity.alternatives] == [900, 50]
    assert not candidates.is_survivor_newer


def test_snapshot_of_another_cluster_is_never_newer_than_the_survivor(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000, cluster_id=OTHER_CLUSTER_ID)
    planning.wipe("cp1", "cp2")

    candidates = build_new_cluster_candidates(observe_situation(planning, PlanOptions(allow_cluster_mismatch=True)))

    assert candidates.is_survivor_newer
    assert candidates.restore.loss.seconds is None


def with_two_foreign_members(planning: PlanningHarness) -> RecoverySituation:
    situation = observe_situation(planning)
    for name in ("cp2", "cp3"):
        situation = with_member(situation, name, verdict=MemberVerdict.FOREIGN, data_cluster_id=OTHER_CLUSTER_ID)
    return situation


def test_diverged_rebuild_avoids_a_member_whose_content_differs_from_the_snapshot(planning: PlanningHarness) -> None:
    situation = with_member(with_two_foreign_members(planning), "cp2", snapshot_match=ClusterMatch.DIFFERENT)

    [rebuild] = build_new_cluster_candidates(situation).diverged_rebuilds

    assert rebuild.target == "cp3"


@pytest.mark.parametrize(("revision", "source"), [(None, []), (1000, ["cp3"])])
def test_diverged_rebuild_uses_damaged_data_only_if_its_revision_can_be_read(
    planning: PlanningHarness, revision: int | None, source: list[str]
) -> None:
    planning.stop("cp3")
    planning.update_data("cp3", damage="a page is unreadable")
    situation = with_member(observe_situation(planning), "cp3", verdict=MemberVerdict.FOREIGN, revision=revision)

    assert [rebuild.target for rebuild in build_new_cluster_candidates(situation).diverged_rebuilds] == source


REGRESSION = RevisionRegression("the revision decreased", loss_description="the missing writes", new_revisions=0)


@pytest.mark.parametrize(
    ("wiped", "regression", "is_stated"),
    [
        pytest.param(("cp1", "cp2"), None, True, id="without quorum"),
        pytest.param((), None, False, id="the loss already states it"),
        pytest.param((), replace(REGRESSION, survivors=ALL_MEMBERS), True, id="the member survived a data loss"),
        pytest.param(("cp1", "cp2"), REGRESSION, False, id="the member has lost data"),
    ],
)
def test_states_how_far_the_survivor_is_ahead_of_the_snapshot(
    planning: PlanningHarness, wiped: tuple[str, ...], regression: RevisionRegression | None, is_stated: bool
) -> None:
    planning.save_snapshot(revision=900)
    planning.wipe(*wiped)

    rebuild = build_new_cluster_candidates(with_assessment(observe_situation(planning), regression=regression)).rebuild

    assert ("100 revisions ahead" in " ".join(rebuild.reasons)) is is_stated


def test_effects_name_the_stopped_clients_and_the_data_that_is_moved(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    situation = observe_situation(planning)
    report = situation.assessment.member("cp1").report
    situation = with_member(situation, "cp1", node_state=ProbeResult(replace(report, writers={})))

    empty, _, survivor = build_new_cluster_candidates(situation).rebuild.effects

    assert empty.effect == "stop etcd, then start etcd with the recovered data"
    assert survivor.effect.startswith("stop kube-apiserver")
    assert "move the old data aside" in survivor.effect


def test_restore_asks_to_check_the_mounts_of_the_empty_nodes(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")

    restore = build_new_cluster_candidates(observe_situation(planning)).restore

    assert "the data disk is mounted on cp1, cp2. " in " ".join(restore.reasons)


def test_snapshot_version_is_accepted_if_the_restore_rolls_the_nodes_back_to_it(planning: PlanningHarness) -> None:
    planning.save_snapshot(etcd_version="3.4.30")
    situation = observe_situation(planning, PlanOptions(match_snapshot_version=True))

    compatibility = StaticPodPlanning().check_snapshot_version(situation, situation.snapshots[0])

    assert compatibility == VersionCompatibility(EtcdVersion.parse("3.4.30"))
