"""Classifies the steps of Talos plans by whether they must precede the first change that cannot be undone."""

from __future__ import annotations

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan

CHECKS = {
    steps.TalosPreflight,
    steps.TalosCheckConfig,
    steps.TalosCompareConfigs,
    steps.FetchSnapshot,
    steps.FetchSurvivor,
    steps.BuildData,
    steps.TalosCopyData,
}
"""Steps that can fail because of a condition that existed before the recovery."""
IRREVERSIBLE = {steps.TalosWipe, steps.TalosRemoveMember, steps.TalosBootstrap}
OTHERS = {
    steps.TalosApplyConfig,
    steps.TakeSnapshot,
    steps.TalosReboot,
    steps.TalosAwaitReady,
    steps.TalosAwaitMembers,
    steps.TalosCompactHistory,
    steps.TalosDefragmentMember,
    steps.TalosDisarmAlarms,
    steps.TalosVerifyCluster,
}


def check_step_order(plan: Plan) -> None:
    """Check the order by phases, because the steps of one phase run concurrently."""

    def phases(*kinds: type[steps.PlanStep]) -> list[int]:
        return [step.phase for step in plan.steps if type(step) in kinds]

    assert set(map(type, plan.steps)) <= CHECKS | IRREVERSIBLE | OTHERS, "a step is not classified"
    if changes := phases(*IRREVERSIBLE):
        assert {steps.TalosPreflight, steps.TalosCompareConfigs} <= set(map(type, plan.steps))
        safety_snapshots = phases(steps.TakeSnapshot)[:-1]
        assert max(phases(*CHECKS) + safety_snapshots) < min(changes), "a check follows an irreversible change"
    if installations := phases(steps.TalosApplyConfig):
        assert max(phases(*CHECKS - {steps.TalosCopyData})) < min(installations), "a check follows an installation"
        assert all(max(installations) < wipe for wipe in phases(steps.TalosWipe)), "an installation follows a wipe"
