"""The order, timeouts and disk space requirements of recovery steps on Talos."""

from __future__ import annotations

import pytest

from builders.planning_result import StepT, assert_step_order
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import (
    MemberVerdict,
)
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos import methods as talos
from etcd_dr.domain.talos.step_list import TalosStepList
from etcd_dr.domain.talos.steps import (
    TalosAwaitMembers,
    TalosBootstrap,
    TalosCopyData,
    TalosDisarmAlarms,
    TalosPreflight,
    TalosReboot,
    TalosRemoveMember,
    TalosVerifyCluster,
    TalosWipe,
)
from unit.domain.talos.talos_nodes import (
    HAS_DATA,
    assess_nodes,
    candidate_for,
    failed_node,
    node,
    plan_for,
    serving_cluster,
    with_member,
)

GIB = 1 << 30


def only_step(plan: Plan, step_type: type[StepT]) -> StepT:
    [step] = [step for step in plan.steps if isinstance(step, step_type)]
    return step


@pytest.mark.parametrize(
    ("database_bytes", "local_bytes", "timeout_minutes"),
    [(None, 6 * WAL_BYTES, 20), (2 * GIB, 10 * GIB + 6 * WAL_BYTES, 40)],
)
def test_disk_space_and_bootstrap_timeout_grow_with_the_database(
    database_bytes: int | None, local_bytes: int, timeout_minutes: int
) -> None:
    """Building needs space for four databases and two WAL files. The backup adds one database and four WAL files."""
    assessment = with_member(assess_nodes(failed_node(1), node(2), node(3)), "cp1", database_bytes=database_bytes)

    plan = plan_for(assessment, RecoveryMethod.REBUILD)

    assert only_step(plan, TalosPreflight).local_bytes_needed == local_bytes
    assert only_step(plan, TalosBootstrap).deadline_seconds == timeout_minutes * 60


def test_download_build_backup_and_wipe_never_overlap() -> None:
    plan = plan_for(assess_nodes(failed_node(1), node(2), node(3)), RecoveryMethod.REBUILD)

    assert (
        only_step(plan, steps.FetchSurvivor).phase
        < only_step(plan, steps.BuildData).phase
        < only_step(plan, TalosCopyData).phase
        < only_step(plan, TalosWipe).phase
    )


@pytest.mark.parametrize(("node_count", "timeout_minutes"), [(2, 12), (3, 24)])
def test_allows_twelve_minutes_for_each_joining_node(node_count: int, timeout_minutes: int) -> None:
    plan = plan_for(assess_nodes(*(node(number + 1) for number in range(node_count))), RecoveryMethod.RESTORE)

    assert only_step(plan, TalosAwaitMembers).deadline_seconds == timeout_minutes * 60


def test_checks_reboots_and_monitors_the_only_node() -> None:
    plan = plan_for(assess_nodes(failed_node(1)), RecoveryMethod.START)

    assert_step_order(plan, [TalosPreflight, TalosReboot, TalosAwaitMembers])
    assert only_step(plan, TalosAwaitMembers).via == "10.0.0.1"


def test_disarms_a_false_corrupt_alarm() -> None:
    assessment = with_member(serving_cluster(alarms=("CORRUPT",)), "cp3", cause=Cause.FALSE_CORRUPT)

    plan = plan_for(assessment, RecoveryMethod.REPAIR)

    assert_step_order(plan, [TalosDisarmAlarms, TalosVerifyCluster])


def test_replacement_backs_up_the_cluster_and_the_member_before_the_wipe() -> None:
    plan = plan_for(serving_cluster(third=MemberVerdict.DAMAGED), RecoveryMethod.REPLACE)

    assert_step_order(plan, [TalosPreflight, steps.TakeSnapshot, TalosCopyData, TalosRemoveMember, TalosWipe])
    assert only_step(plan, TalosCopyData).node == "10.0.0.3"
    assert only_step(plan, TalosWipe).node == "10.0.0.3"


def test_replacement_sends_requests_only_to_responding_members() -> None:
    assessment = serving_cluster(*(node(number, HAS_DATA) for number in range(1, 6)), third=MemberVerdict.DAMAGED)
    assessment = with_member(assessment, "cp1", verdict=MemberVerdict.DOWN, is_live=False)
    plan = TalosStepList(assessment)

    talos.plan_existing_cluster(plan, candidate_for(assessment, RecoveryMethod.REPLACE))

    [removal] = [step for step in plan if isinstance(step, TalosRemoveMember)]
    [wait] = [step for step in plan if isinstance(step, TalosAwaitMembers)]
    assert removal.via == ("10.0.0.2", "10.0.0.4", "10.0.0.5")
    assert wait.via == "10.0.0.2"
