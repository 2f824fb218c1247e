"""The safety checks, revisions, snapshots and follow-up tasks of a plan."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.recovery.candidate import MissingControlPlaneFiles, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.planner import build_plan
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.reporting.general_advice import general_advice
from etcd_dr.domain.recovery.steps import BuildData, RemoveAddresses, TakeSnapshot, VerifyCluster
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.stale_state import StaleKubernetesState
from etcd_dr.errors import NothingPossible
from fakes.catalog import catalog_of, signed
from fakes.clock import START_TIME
from scenarios.planning.situations import (
    ORIGIN,
    best_candidate,
    observe_situation,
    plan_method,
    with_newest_manifest,
)


@pytest.fixture
def survivor(planning: PlanningHarness) -> RecoverySituation:
    """Only cp3 has data, at revision 1000. The store has snapshots at revisions 800 and 900."""
    planning.save_snapshot(hours_ago=2, revision=800)
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    return observe_situation(planning)


def test_rejects_a_blocked_candidate(planning: PlanningHarness) -> None:
    with pytest.raises(NothingPossible, match="still has quorum"):
        plan_method(observe_situation(planning), RecoveryMethod.REBUILD)


def test_rejects_a_snapshot_that_is_no_longer_in_the_store(survivor: RecoverySituation) -> None:
    restore = best_candidate(survivor, RecoveryMethod.RESTORE)
    pruned = replace(survivor, catalog=ProbeResult(catalog_of(survivor.snapshots[0])))

    with pytest.raises(NothingPossible, match=f"{restore.target} is no longer in the store") as raised:
        build_plan(pruned, restore, origin=ORIGIN)

    assert raised.value.subject == "prod"


def test_only_a_restore_depends_on_a_snapshot(survivor: RecoverySituation) -> None:
    assert plan_method(survivor, RecoveryMethod.RESTORE).facts.snapshot_id == str(survivor.snapshots[-1].id)
    assert not plan_method(survivor, RecoveryMethod.REBUILD).facts.snapshot_id


def test_records_the_unsigned_snapshots_that_the_user_trusts(survivor: RecoverySituation) -> None:
    older, newer = survivor.snapshots
    catalog = catalog_of(signed(older), replace(newer, signature=UNSIGNED))

    plan = plan_method(replace(survivor, catalog=ProbeResult(catalog)), RecoveryMethod.RESTORE)

    assert plan.trusted_unsigned == (str(newer.id),)


def test_restored_cluster_must_reach_the_highest_known_revision(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=900)
    planning.wipe("cp1", "cp2")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    assert result.steps(BuildData)[0].bump_revision > MIN_BUMP
    assert result.steps(VerifyCluster)[0].lowest_revision == 1000


def test_restore_without_a_bump_keeps_the_revision_and_accepts_an_old_etcdutl(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=900)
    planning.wipe("cp1", "cp2")
    planning.etcdutl_versions = [EtcdVersion(3, 5, 1)]

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE, no_bump=True))

    assert result.steps(BuildData)[0].bump_revision == 0
    assert result.steps(VerifyCluster)[0].lowest_revision == 900


def test_rebuild_removes_the_stale_addresses_that_the_newest_snapshot_lists(survivor: RecoverySituation) -> None:
    keys = ("/registry/masterleases/10.0.0.9",)
    situation = with_newest_manifest(survivor, expects=Expectations(left=StaleKubernetesState(addresses=keys)))

    plan = plan_method(situation, RecoveryMethod.REBUILD)

    assert [step.keys for step in plan.steps if isinstance(step, RemoveAddresses)] == [keys]


# Snapshots during and after the recovery


def test_takes_no_safety_snapshot_without_quorum(survivor: RecoverySituation) -> None:
    assert plan_method(survivor, RecoveryMethod.RESTORE).safety_snapshot_step is None


def test_leaves_the_next_backup_to_the_external_backup_tool(survivor: RecoverySituation) -> None:
    location = ExternalBackupLocation(store="s3://backups", name="etcd.db", size_bytes=4, modified_at=START_TIME)

    plan = plan_method(with_newest_manifest(survivor, watched=location), RecoveryMethod.RESTORE)

    assert not any(isinstance(step, TakeSnapshot) for step in plan.steps)
    assert "the tool that normally backs up this cluster" in " ".join(plan.afterwards)


def test_start_without_a_store_neither_takes_nor_suggests_a_snapshot(planning: PlanningHarness) -> None:
    planning.has_store = False
    planning.stop("cp3")

    result = planning.assess()

    assert not result.steps(TakeSnapshot)
    assert "Take a snapshot" not in " ".join(result.plan.afterwards)


def test_suggests_a_snapshot_after_a_manual_restore(planning: PlanningHarness) -> None:
    planning.use_k3s()
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)

    assert "Take a snapshot of the new cluster" in " ".join(planning.plan().afterwards)


# Other follow-up tasks


@pytest.mark.parametrize(
    ("method", "stores_kubernetes", "is_mentioned"),
    [
        (RecoveryMethod.RESTORE, True, True),
        (RecoveryMethod.RESTORE, False, False),
        (RecoveryMethod.REBUILD, True, False),
    ],
)
def test_only_a_restore_of_kubernetes_rolls_back_the_helm_release(survivor, method, stores_kubernetes, is_mentioned):
    plan = plan_method(survivor, method)

    advice = " ".join(general_advice(plan, safety_snapshot={}, has_old_data=True, stores_kubernetes=stores_kubernetes))

    assert ("Helm release" in advice) is is_mentioned
    assert "etcd-dr recover clean" in advice


def test_suggests_restarting_only_the_api_servers_that_the_plan_does_not_restart(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    planning.node("cp2").writers = {}
    situation = observe_situation(planning)
    restore = best_candidate(situation, RecoveryMethod.RESTORE)
    files = {"/etc/kubernetes/pki/sa.key": "cp1/etc/kubernetes/pki/sa.key"}
    control_plane_files = MissingControlPlaneFiles(replaced={"cp1": files, "cp2": files}, snapshot_id=restore.target)

    plan = build_plan(situation, restore, origin=ORIGIN, lost_files=control_plane_files)

    assert "run on cp2, restart them" in " ".join(plan.afterwards)


@pytest.mark.parametrize(("platform", "has_drop_in"), [("systemd", True), ("static-pod", False)])
def test_mentions_the_drop_in_of_a_replaced_member_only_on_systemd(
    planning: PlanningHarness, platform: str, has_drop_in: bool
) -> None:
    planning.set_platform(platform)
    planning.wipe("cp3")

    assert ("systemd drop-in on cp3" in " ".join(planning.plan().afterwards)) is has_drop_in
