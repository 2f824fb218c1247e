"""A plan's warnings about the locks and v2 keys of clients other than Kubernetes."""

from __future__ import annotations

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.v2_plan import needs_v2_consent

V2_ENABLED = SettingsBySource(flags={"enable-v2": "true"})


def has_v2_difference(plan) -> bool:
    return any(difference.code == "etcd.v2_keys" for difference in plan.surroundings)


def test_kubernetes_gets_no_warning_about_locks(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")

    assert not any("former holder" in reason for reason in planning.assess().candidate(RecoveryMethod.REBUILD).reasons)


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


@pytest.mark.parametrize(
    ("is_running", "snapshot_revision", "warns"), [(True, 900, False), (False, 900, True), (True, 5000, True)]
)
def test_rebuild_warns_about_locks_if_the_survivor_may_lag(
    planning: PlanningHarness, is_running, snapshot_revision, warns
) -> None:
    planning.set_platform("systemd")
    planning.save_snapshot(revision=snapshot_revision)
    for node in planning.plane.nodes:
        node.writers = {}
    planning.wipe("cp1", "cp2")
    if not is_running:
        planning.stop("cp3")

    reasons = planning.assess().candidate(RecoveryMethod.REBUILD).reasons

    assert any("former holder" in reason for reason in reasons) is warns
