"""The output of `etcd-dr restore` if it reattaches a volume."""

from __future__ import annotations

from builders.planning import PlanningHarness
from builders.restore_output import (
    WITH_METHOD_LIST,
    assert_concise,
    run_restore,
)
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from scenarios.planning.volume_api import FakeVolumeApi


def test_output_of_reattaching_a_volume(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    FakeVolumeApi(planning).recreate_pvcs("etcd-1")

    run = run_restore(planning.assess())

    assert run.plan.method is RecoveryMethod.RESERVE
    assert_concise(run.output, max_lines=WITH_METHOD_LIST)


def test_suggests_deleting_a_replaced_volume(planning: PlanningHarness) -> None:
    planning.set_platform("pods")
    FakeVolumeApi(planning).recreate_pvcs("etcd-1")

    assert "kubectl delete persistentvolume" in " ".join(planning.plan().afterwards)
