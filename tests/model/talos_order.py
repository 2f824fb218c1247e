"""Classifies the steps of Talos plans by whether they must precede the first change that cannot be undone."""

from __future__ import annotations

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosAwaitReady,
    TalosBootstrap,
    TalosCheckConfig,
    TalosCompactHistory,
    TalosCompareConfigs,
    TalosCopyData,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosLeave,
    TalosPreflight,
    TalosReboot,
    TalosRemoveMember,
    TalosVerifyCluster,
    TalosWipe,
)

CHECKS = {
    steps.ProtectWorkloads,
    TalosPreflight,
    TalosCheckConfig,
    TalosCompareConfigs,
    steps.FetchSnapshot,
    steps.FetchSurvivor,
    steps.BuildData,
    TalosCopyData,
}
"""Steps that can fail because of a condition that existed before the recovery."""
IRREVERSIBLE = {TalosLeave, TalosWipe, TalosRemoveMember, TalosBootstrap}
OTHERS = {
    TalosApplyConfig,
    steps.TakeSnapshot,
    TalosReboot,
    TalosAwaitReady,
    TalosAwaitMembers,
    TalosCompactHistory,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosVerifyCluster,
}


def check_step_order(plan: Plan) -> None:
    """Check the order by phases, because the steps of one phase run concurrently."""

    def phases(*kinds: type[steps.PlanStep]) -> list[int]:
        return [step.phase for step in plan.steps if type(step) in kinds]

    assert set(map(type, plan.steps)) <= CHECKS | IRREVERSIBLE | OTHERS, "a step is not classified"
    if changes := phases(*IRREVERSIBLE):
        assert {TalosPreflight, TalosCompareConfigs} <= set(map(type, plan.steps))
        safety_snapshots = phases(steps.TakeSnapshot)[:-1]
        assert max(phases(*CHECKS) + safety_snapshots) < min(changes), "a check follows an irreversible change"
    if installations := phases(TalosApplyConfig):
        assert max(phases(*CHECKS - {TalosCopyData})) < min(installations), "a check follows an installation"
        assert all(max(installations) < wipe for wipe in phases(TalosLeave, TalosWipe)), (
            "an installation follows a wipe"
        )
