"""When a member needs defragmentation, and when its liveness probe prevents it."""

from __future__ import annotations

import pytest

from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.defragmentation import MaintenanceRecord
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.maintenance.plan import (
    DefragmentationPlan,
    PlannedDefragmentation,
    liveness_probe_blocker,
    plan_defragmentation,
)

MIB = 1 << 20


def plan_for(*, file_mib: int, used_mib: int, quota_mib: int, has_alarm: bool = False) -> DefragmentationPlan:
    health = HealthCheckBuilder()
    health.set_database_size("m2", file_mib=file_mib, used_mib=used_mib, quota_mib=quota_mib)
    if has_alarm:
        health.raise_alarm("m2", kind="NOSPACE")
    return plan_defragmentation(ClusterCheck(health.observation), MaintenanceRecord(), when_needed=True)


@pytest.mark.parametrize(
    ("file_mib", "used_mib", "quota_mib", "is_due"),
    [
        pytest.param(160, 2, 2048, True, id="large file with little live data"),
        pytest.param(60, 2, 2048, False, id="small file with little live data"),
        pytest.param(60, 2, 128, True, id="small quota"),
        pytest.param(1000, 700, 2048, False, id="mostly in use"),
        pytest.param(1800, 1200, 2048, True, id="mostly in use and close to the quota"),
        pytest.param(1800, 1750, 2048, False, id="close to the quota with little to reclaim"),
    ],
)
def test_need_depends_on_reclaimable_bytes_and_the_quota(
    file_mib: int, used_mib: int, quota_mib: int, is_due: bool
) -> None:
    plan = plan_for(file_mib=file_mib, used_mib=used_mib, quota_mib=quota_mib)

    assert [member.member for member in plan.due] == (["m2"] if is_due else [])


@pytest.mark.parametrize(("used_mib", "must_compact"), [(2040, True), (100, False)])
def test_alarm_advice_starts_with_compaction_if_the_file_stays_full(used_mib: int, must_compact: bool) -> None:
    plan = plan_for(file_mib=2048, used_mib=used_mib, quota_mib=2048, has_alarm=True)

    assert plan.alarm is not None
    assert plan.alarm.members == ("m2",)
    assert ("compact the history" in plan.alarm.next_step) is must_compact


@pytest.mark.parametrize(
    ("used_mib", "liveness_seconds", "is_obstacle"),
    [(3000, 30, True), (3000, 120, False), (3000, None, False), (200, 30, False)],
)
def test_probe_must_outlast_copying_the_bytes_in_use(
    used_mib: int, liveness_seconds: int | None, is_obstacle: bool
) -> None:
    member = PlannedDefragmentation("m1", 1, "https://m1:2379", False, 8000 * MIB, used_mib * MIB)

    obstacle = liveness_probe_blocker(member, liveness_seconds=liveness_seconds)

    assert (obstacle is not None) is is_obstacle
