"""The choice of Released volumes, and the detection of a cluster that was bootstrapped again on new PVCs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.cluster import compute_member_id
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.pods.volumes import (
    ReleasedVolume,
)
from etcd_dr.domain.recovery.assessment import (
    MemberAssessment,
    MemberVerdict,
)
from fakes.catalog import State
from fakes.clock import START_TIME
from unit.domain.pods.pod_cluster import ALL_PODS, REGRESSION, RELEASE_TIME, PodCluster, member_data

MINUTE = timedelta(minutes=1)


@pytest.fixture
def cluster() -> PodCluster:
    return PodCluster()


def names(items: Iterable[ReleasedVolume | MemberAssessment]) -> tuple[str, ...]:
    return tuple(item.name for item in items)


def test_lists_the_most_recently_released_volume_first(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.add_released_volume("older", pod="etcd-1", at=RELEASE_TIME - MINUTE)
    cluster.add_released_volume("no-date", pod="etcd-1", at=None)

    assert names(cluster.reservation().released_volumes) == ("pv-1", "older", "no-date")


def test_prefers_a_volume_released_in_the_same_second_as_the_last_snapshot(cluster: PodCluster) -> None:
    cluster.save_snapshot(RELEASE_TIME)
    cluster.lose_pvcs("etcd-1")
    cluster.add_released_volume("newer", pod="etcd-1", at=RELEASE_TIME + MINUTE)

    assert names(cluster.reservation().selected_volumes) == ("pv-1",)


def test_skips_the_old_volume_of_a_member_that_serves_with_an_original_member(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.run_on_new_pvcs("etcd-0", at=RELEASE_TIME + MINUTE)

    reservation = cluster.reservation()

    assert not reservation.rebootstrapped_members
    assert names(reservation.selected_volumes) == ("pv-1",)


@pytest.mark.parametrize(("member_id", "verdict"), [(None, MemberVerdict.WIPED), (9, MemberVerdict.NEVER_STARTED)])
def test_rejects_the_volume_of_a_removed_member(
    cluster: PodCluster, member_id: int | None, verdict: MemberVerdict
) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.update_member("etcd-1", id=member_id, verdict=verdict)

    assert "etcd-1 has since been removed" in cluster.candidate().obstacle


@pytest.mark.parametrize("revision", [2, None])
def test_stopped_member_keeps_a_new_volume_that_may_have_writes(cluster: PodCluster, revision: int | None) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.stop("etcd-1", revision=revision)

    assert "already has data on a new volume" in cluster.candidate().obstacle


def test_replaces_a_new_volume_that_has_no_writes(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.stop("etcd-1", revision=1)

    assert cluster.candidate().is_ready


def test_uninspected_member_without_a_pvc_has_no_data_to_lose(cluster: PodCluster) -> None:
    cluster.documents.delete_claim("etcd-1")
    cluster.set_release_time("pv-1", RELEASE_TIME)
    cluster.stop("etcd-1", MemberVerdict.UNKNOWN, revision=None)
    cluster.update_node("etcd-1", data=None)

    assert cluster.candidate().is_ready


def test_uninspected_member_with_a_bound_pvc_may_lose_data(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.stop("etcd-1", MemberVerdict.UNKNOWN, revision=None)
    cluster.update_node("etcd-1", data=None)

    candidate = cluster.candidate()

    assert candidate.needs == ("--volume pv-1", "--allow-data-loss")
    assert "etcd-1 may have newer data" in candidate.because[0]
    assert "discards the current data of etcd-1" in candidate.because[1]


# Members that were bootstrapped again


def test_counts_a_member_if_any_of_its_pvcs_was_created_after_the_first_release(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-0")
    cluster.run_on_new_pvcs("etcd-1", at=RELEASE_TIME + MINUTE)
    cluster.run_on_new_pvcs("etcd-2", at=RELEASE_TIME + 2 * MINUTE)
    del cluster.documents.volumes["pv-1"]
    cluster.documents.claims["wal-etcd-1"] = {"metadata": cluster.documents.metadata("wal-etcd-1", days=30), "spec": {}}

    assert names(cluster.reservation().rebootstrapped_members) == ALL_PODS


def test_minority_on_new_pvcs_cannot_have_bootstrapped_the_cluster(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.regression = REGRESSION

    assert not cluster.reservation().rebootstrapped_members


def test_counts_a_member_that_stopped_after_writing_to_its_new_pvc(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.stop("etcd-1", revision=52)

    assert names(cluster.reservation().rebootstrapped_members) == ALL_PODS


@pytest.mark.parametrize(
    ("delay", "state", "expected"),
    [
        (timedelta(days=1), "verified", ALL_PODS),
        (timedelta(days=1, seconds=1), "verified", ()),
        (timedelta(days=2), "unverified", ALL_PODS),
    ],
)
def test_accepts_new_pvcs_after_a_verified_snapshot_more_than_a_day_later(
    cluster: PodCluster, delay: timedelta, state: State, expected: tuple[str, ...]
) -> None:
    cluster.run_on_new_pvcs("etcd-0", at=RELEASE_TIME - MINUTE)
    cluster.run_on_new_pvcs("etcd-1", "etcd-2")
    cluster.save_snapshot(RELEASE_TIME + delay, state=state)

    assert names(cluster.reservation().rebootstrapped_members) == expected


def test_never_accepts_new_pvcs_while_data_is_missing(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.save_snapshot(RELEASE_TIME + timedelta(days=2))
    cluster.regression = REGRESSION

    assert names(cluster.reservation().rebootstrapped_members) == ALL_PODS


@pytest.mark.parametrize(("revision", "expected"), [(61, ALL_PODS), (62, ())])
def test_more_writes_than_raft_entries_indicate_a_restore(
    cluster: PodCluster, revision: int, expected: tuple[str, ...]
) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.update_member("etcd-1", revision=revision, applied_index=60)

    assert names(cluster.reservation().rebootstrapped_members) == expected


@pytest.mark.parametrize(
    ("listed_id", "data", "expected"),
    [
        pytest.param(9, None, (), id="new ID in the member list"),
        pytest.param(None, member_data(9), (), id="new ID on disk"),
        pytest.param(None, None, ALL_PODS, id="unknown ID"),
        pytest.param(compute_member_id(("http://etcd-1:2380",), "etcd-cluster"), None, ALL_PODS, id="initial ID"),
    ],
)
def test_new_member_id_indicates_a_replacement(
    cluster: PodCluster, listed_id: int | None, data: DataState | None, expected: tuple[str, ...]
) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    cluster.update_launch_config("etcd-1", settings={"initial-cluster": "etcd-1=http://etcd-1:2380"})
    cluster.update_member("etcd-1", id=listed_id)
    cluster.update_node("etcd-1", data=data)

    assert names(cluster.reservation().rebootstrapped_members) == expected


def test_member_without_a_node_report_does_not_rule_out_a_bootstrap(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs(*ALL_PODS)
    del cluster.nodes["etcd-1"]

    assert names(cluster.reservation().rebootstrapped_members) == ALL_PODS
    assert cluster.candidate().needs == ("--allow-data-loss",)


# Members that keep their data


@pytest.mark.parametrize(
    ("verdict", "revision", "expected"),
    [(MemberVerdict.DOWN, 1000, ("etcd-2",)), (MemberVerdict.DOWN, 1, ()), (MemberVerdict.FOREIGN, 1000, ())],
)
def test_stopped_member_is_intact_only_with_data_of_this_cluster(
    cluster: PodCluster, verdict: MemberVerdict, revision: int, expected: tuple[str, ...]
) -> None:
    cluster.lose_pvcs("etcd-0", "etcd-1")
    cluster.stop("etcd-2", verdict, revision=revision)

    assert names(cluster.reservation().intact_members) == expected


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (member_data(3), ("etcd-2",)),
        (replace(member_data(3), damage="invalid page"), ()),
        (replace(member_data(3), has_wal=False), ()),
        (None, ()),
    ],
)
def test_after_a_bootstrap_the_files_determine_whether_a_member_is_intact(
    cluster: PodCluster, data: DataState | None, expected: tuple[str, ...]
) -> None:
    cluster.run_on_new_pvcs("etcd-0", "etcd-1")
    cluster.stop("etcd-2", MemberVerdict.FOREIGN)
    cluster.update_node("etcd-2", data=data)

    assert names(cluster.reservation().intact_members) == expected


def test_member_without_a_node_report_is_not_assumed_to_be_empty(cluster: PodCluster) -> None:
    cluster.run_on_new_pvcs("etcd-1")
    cluster.stop("etcd-1", MemberVerdict.UNKNOWN, revision=None)
    del cluster.nodes["etcd-1"]

    assert "--allow-data-loss" in cluster.candidate().needs


# Volumes that require confirmation


@pytest.mark.parametrize("released_at", [None, RELEASE_TIME.replace(tzinfo=None)], ids=["missing", "no time zone"])
def test_unknown_release_time_requires_confirmation(cluster: PodCluster, released_at: datetime | None) -> None:
    cluster.lose_pvcs("etcd-1")
    cluster.set_release_time("pv-1", released_at)

    candidate = cluster.candidate()

    assert "cannot determine when pv-1 was released" in candidate.because[0]
    assert candidate.named == "--method reserve-volumes"


def test_volume_released_before_all_other_pvcs_existed_requires_confirmation(cluster: PodCluster) -> None:
    cluster.save_snapshot(START_TIME - timedelta(days=32))
    cluster.lose_pvcs("etcd-1", at=START_TIME - timedelta(days=31))

    assert "before the PVCs of etcd-0, etcd-2 were created" in cluster.candidate().because[0]


def test_accepts_a_volume_that_was_in_use_when_the_oldest_other_pvc_was_created(cluster: PodCluster) -> None:
    cluster.lose_pvcs("etcd-1", at=START_TIME - timedelta(days=30))
    cluster.run_on_new_pvcs("etcd-2")
    del cluster.documents.volumes["pv-2"]

    assert cluster.candidate().is_ready


def test_volumes_released_before_the_statefulset_existed_require_confirmation(cluster: PodCluster) -> None:
    cluster.lose_pvcs(*ALL_PODS, at=START_TIME - timedelta(days=31))

    assert "before shop/etcd was created" in cluster.candidate().because[0]


def test_accepts_old_volumes_that_can_be_checked_against_a_snapshot(cluster: PodCluster) -> None:
    cluster.save_snapshot(START_TIME - timedelta(days=32))
    cluster.lose_pvcs(*ALL_PODS, at=START_TIME - timedelta(days=31))

    assert cluster.candidate().is_ready


def test_volume_released_more_than_five_minutes_before_the_next_pvc_requires_confirmation(cluster: PodCluster) -> None:
    cluster.lose_pvcs(*ALL_PODS)
    cluster.set_release_time("pv-0", RELEASE_TIME - 5 * MINUTE)
    cluster.set_release_time("pv-1", RELEASE_TIME - 6 * MINUTE)

    [reason] = cluster.candidate().because

    assert "long before the current PVC of etcd-1 was created" in reason


def test_volume_released_long_before_the_namespace_was_deleted_requires_confirmation(cluster: PodCluster) -> None:
    cluster.delete_namespace()
    cluster.set_release_time("pv-1", RELEASE_TIME - 6 * MINUTE)

    [reason] = cluster.candidate().because

    assert "pv-1 may be outdated" in reason
    assert "long before the other volumes were released" in reason
