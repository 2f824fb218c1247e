"""The steps that reattach Released volumes, and the check of their data before etcd starts."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes
from etcd_dr.domain.pods.volumes import (
    RELEASED_AT_ANNOTATION,
    find_volume_problems,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import PlanOptions
from unit.domain.pods.pod_cluster import ALL_PODS, RELEASE_TIME, PodCluster, member_data

MINUTE = timedelta(minutes=1)


@pytest.fixture
def cluster() -> PodCluster:
    return PodCluster()


def test_volumes_must_reach_the_last_verified_snapshot_before_the_last_release(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-0", at=RELEASE_TIME - MINUTE)
    cluster.lose_pvcs("etcd-1", "etcd-2")
    cluster.save_snapshot(RELEASE_TIME - 2 * MINUTE, revision=5000)  # Taken before a restore without a revision bump.
    cluster.save_snapshot(RELEASE_TIME, revision=900)
    cluster.save_snapshot(RELEASE_TIME + MINUTE, revision=5)

    [check] = cluster.steps(CheckVolumes)

    assert check.lowest_revision == 900
    assert check.volumes == {"etcd-0": ("pv-0",), "etcd-1": ("pv-1",), "etcd-2": ("pv-2",)}


def test_unverified_snapshot_sets_no_minimum_revision(cluster: PodCluster) -> None:
    cluster.save_snapshot(RELEASE_TIME - MINUTE, state="unverified")
    cluster.lose_pvcs(*ALL_PODS)

    assert cluster.steps(CheckVolumes)[0].lowest_revision == 0


def test_volume_may_lag_behind_the_store_if_other_members_have_the_data(cluster: PodCluster) -> None:
    cluster.save_snapshot(RELEASE_TIME - MINUTE, revision=900)
    cluster.lose_pvcs("etcd-1")

    assert cluster.steps(CheckVolumes)[0].lowest_revision == 0
    assert cluster.steps(steps.VerifyCluster)[0].lowest_revision == 1000


def test_unknown_member_revision_sets_no_minimum_revision(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-0", "etcd-1")
    cluster.stop("etcd-2", revision=None)

    assert cluster.steps(steps.VerifyCluster)[0].lowest_revision == 0


@pytest.mark.parametrize(("lagging", "leading"), [(990, 1000), (None, 1)])
def test_compares_the_volume_with_the_most_advanced_member(
    cluster: PodCluster, lagging: int | None, leading: int
) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.update_member("etcd-0", applied_index=lagging, revision=lagging)
    cluster.update_member("etcd-2", applied_index=leading, revision=leading)

    assert cluster.steps(CheckVolumes)[0].serving_revision == leading


def test_uses_the_member_ids_of_a_running_cluster(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.update_member("etcd-1", id=9)

    [check] = cluster.steps(CheckVolumes)
    [wait] = cluster.steps(steps.AwaitCluster)

    assert check.member_ids == ("1", "9", "3")
    assert wait.member_ids == {"etcd-0": "1", "etcd-1": "9", "etcd-2": "3"}


def test_does_not_wait_for_a_stopped_learner(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.add_unreachable_learner("etcd-3", member_id=4)

    assert cluster.steps(steps.AwaitCluster)[0].may_be_absent == ("4",)


def test_uses_the_stored_member_list_of_a_stopped_cluster(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-0", "etcd-1")
    cluster.stop("etcd-2")

    [check] = cluster.steps(CheckVolumes)

    assert check.member_ids == ("1", "2", "3")
    assert check.serving_revision is None


def test_does_not_rely_on_the_member_ids_of_a_bootstrapped_cluster(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    del cluster.documents.volumes["pv-2"]

    [wait] = cluster.steps(steps.AwaitCluster)

    assert wait.member_ids == {}
    assert wait.may_be_absent == ("etcd-2",)


def test_moves_data_aside_before_binding_volumes(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    del cluster.documents.volumes["pv-2"]

    assert cluster.steps(steps.SetDataAside)[0].phase < cluster.steps(BindVolume)[0].phase


def test_starts_a_stopped_member_together_with_the_reattached_members(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-0", "etcd-1")
    cluster.stop("etcd-2")

    starts = cluster.steps(steps.StartEtcd)

    assert tuple(step.node for step in starts) == ALL_PODS
    assert len({step.phase for step in starts}) == 1


def test_takes_a_snapshot_after_verifying_the_cluster(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")

    assert cluster.steps(steps.VerifyCluster)[0].phase < cluster.steps(steps.TakeSnapshot)[0].phase


def test_preserves_the_release_time_only_for_an_unambiguous_volume(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-0", "etcd-1")
    cluster.set_release_time("pv-1", RELEASE_TIME - 60 * MINUTE)

    unambiguous, outdated = cluster.steps(BindVolume, PlanOptions(volumes=("pv-0", "pv-1")))

    assert unambiguous.notes[RELEASED_AT_ANNOTATION] == RELEASE_TIME.isoformat()
    assert outdated.notes[RELEASED_AT_ANNOTATION] == "unknown"


def test_abandons_only_the_other_volumes_of_the_reattached_member(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.add_released_volume("older", pod="etcd-1", at=RELEASE_TIME - MINUTE)
    cluster.add_released_volume("unrelated", pod="etcd-2", at=RELEASE_TIME - MINUTE)

    [abandon] = cluster.steps(AbandonVolumes, PlanOptions(volumes=("pv-1",)))

    assert abandon.volumes == ("older",)


# The check of the reattached data


def check_step(**expected: Any) -> CheckVolumes:
    return CheckVolumes(id="check", phase=0, volumes={}, **expected)


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (member_data(2, revision=1), "has no data"),
        (member_data(2, revision=900, cluster_id=0xDD), "from etcd cluster dd"),
        (member_data(2, revision=900, cluster_id=None), "from etcd cluster 0"),
        (member_data(0xEE, revision=900), "belongs to member ee"),
        (member_data(None, revision=900), "belongs to member 0"),
    ],
)
def test_checks_each_volume_against_the_newest_volume(data: DataState, problem: str) -> None:
    problems = find_volume_problems(check_step(), {"etcd-0": member_data(), "etcd-1": data})

    assert list(problems) == ["etcd-1"]
    assert problem in problems["etcd-1"]


def test_check_fails_if_only_the_newest_volume_has_no_cluster_id() -> None:
    data_by_node = {"etcd-0": member_data(cluster_id=None), "etcd-1": member_data(2, revision=900)}

    assert "etcd-1" in find_volume_problems(check_step(), data_by_node)


@pytest.mark.parametrize(("damage", "problem"), [("invalid page", "invalid page"), ("", "cannot read the database")])
def test_reports_the_damage_if_no_volume_is_readable(damage: str, problem: str) -> None:
    data = replace(member_data(), peek=None, damage=damage)

    assert problem in find_volume_problems(check_step(), {"etcd-0": data})["etcd-0"]


@pytest.mark.parametrize("revision", [1, 1000])
def test_accepts_a_volume_at_the_revision_of_the_store_and_the_cluster(revision: int) -> None:
    step = check_step(lowest_revision=revision, serving_revision=revision)

    assert find_volume_problems(step, {"etcd-0": member_data(revision=revision)}) == {}
