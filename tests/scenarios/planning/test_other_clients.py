"""How a plan treats the locks and v2 keys of clients other than Kubernetes."""

from __future__ import annotations

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.planning.v2_plan import needs_v2_consent

V2_ENABLED = SettingsBySource(flags={"enable-v2": "true"})


def has_v2_difference(plan) -> bool:
    return any(difference.code == "etcd.v2_keys" for difference in plan.surroundings)


def test_rebuild_states_the_loss_of_v2_keys_and_needs_consent(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.probe.v2_keys["cp3"] = ("/network/config",)

    plan = planning.plan()

    assert plan.chosen.loss.text.startswith("all keys of the v2 API (under /network), and ")
    assert has_v2_difference(plan)
    assert needs_v2_consent(plan)
    assert not needs_v2_consent(planning.plan(PlanOptions(ignored_checks=("etcd.v2_keys",))))


def test_recovering_one_member_keeps_the_v2_keys(planning: PlanningHarness) -> None:
    planning.stop("cp1")
    planning.probe.v2_keys["cp3"] = ("/network/config",)

    plan = planning.plan()

    assert (plan.expected, has_v2_difference(plan), needs_v2_consent(plan)) == (None, False, False)


@pytest.mark.parametrize(
    ("settings", "keys", "is_running", "needs_consent"),
    [
        pytest.param(V2_ENABLED, ("/network/config",), False, True, id="stopped"),
        pytest.param(V2_ENABLED, (), False, False, id="only the flag"),
        pytest.param(SettingsBySource(), ("/network/config",), False, False, id="unreachable leftovers"),
        pytest.param(V2_ENABLED, ("/_hidden/config",), True, True, id="hidden from the listing"),
        pytest.param(V2_ENABLED, ("/network/config",), True, False, id="deleted according to the listing"),
    ],
)
def test_reads_v2_keys_from_the_files(planning: PlanningHarness, settings, keys, is_running, needs_consent) -> None:
    planning.wipe("cp1", "cp2")
    planning.update_launch_config("cp3", settings_by_source=settings)
    planning.update_data("cp3", v2_keys=keys)
    planning.probe.v2_keys["cp3"] = ()
    if not is_running:
        planning.stop("cp3")

    plan = planning.plan()

    assert (needs_v2_consent(plan), has_v2_difference(plan)) == (needs_consent, needs_consent)


@pytest.mark.parametrize("is_running", [True, False])
def test_rebuild_from_a_survivor_that_may_lag_protects_the_locks(planning: PlanningHarness, is_running) -> None:
    planning.wipe("cp1", "cp2")
    if not is_running:
        planning.stop("cp3")

    kinds = [step.kind for step in planning.plan().steps]

    assert kinds.index("fetch-survivor") < kinds.index("protect-workloads") < kinds.index("build-data")
