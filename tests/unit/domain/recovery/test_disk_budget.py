"""The peak disk usage of a recovery on each file system."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from builders.planner_input import cluster, member
from builders.recovery import make_empty_plan
from etcd_dr.domain.nodes.disk_space import WAL_BYTES, restored_size_bytes
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.checks.disk_budget import (
    MARGIN_BYTES,
    Area,
    DiskBudget,
    DiskObservation,
    DiskUser,
    Location,
    NodeDisk,
    etcd_reserve_bytes,
    plan_disk_budgets,
)
from etcd_dr.domain.recovery.plan import Plan, SourceChoice
from etcd_dr.domain.recovery.planning.new_cluster import (
    NewClusterSpec,
    choose_new_members,
    expected_cluster,
    plan_new_cluster,
)
from etcd_dr.domain.recovery.planning.step_list import StepList

GIB = 1 << 30
SOURCE_BYTES = GIB
BUILT_BYTES = restored_size_bytes(SOURCE_BYTES)
STAGED_BYTES = BUILT_BYTES - WAL_BYTES


def disk(filesystem_id: str, free_bytes: int = 100 * GIB) -> DiskSpace:
    return DiskSpace(free_bytes, 100 * GIB, filesystem_id=filesystem_id)


WORKSPACE = Location(Area.WORKSPACE, "/state", disk("boot:1"))
SCRATCH = Location(Area.SCRATCH, "/tmp", disk("boot:1"))
STORE = Location(Area.STORE, "/backups", disk("boot:1"))


def node_on(filesystem_id: str, *, name: str = "node1", is_running: bool = True, staged_bytes: int = 0) -> NodeDisk:
    return NodeDisk(Location(Area.NODE, name, disk(filesystem_id)), is_running, staged_bytes)


def rollback_plan(*, current_bytes: int | None = SOURCE_BYTES, platform: str = "systemd", size: int = 1) -> Plan:
    members = [member(f"cp{n}", MemberVerdict.WIPED, database_bytes=current_bytes) for n in range(1, size + 1)]
    assessment = cluster(*members, platform=platform)
    source = SourceChoice(kind="snapshot", name="nightly", revision=900, plain_size_bytes=SOURCE_BYTES)
    membership = choose_new_members(assessment)
    expected = expected_cluster(membership.members, "token")
    spec = NewClusterSpec(source, membership, expected, 5000, 5900, "3.5", replaced_cluster_id="c1", is_kubernetes=True)
    step_list = StepList(assessment)
    plan_new_cluster(step_list, spec)
    return make_empty_plan().model_copy(update={"platform": platform, "source": source, "steps": tuple(step_list)})


def needed_bytes(plan: Plan, *nodes: NodeDisk, **observed: Any) -> list[int]:
    """Return the space that each file system needs, without the margin."""
    preflight = plan.steps[0]
    assert isinstance(preflight, steps.Preflight)
    observation = DiskObservation(nodes={node.location.name: node for node in nodes}, **observed)
    return [budget.needed_bytes - budget.margin_bytes for budget in plan_disk_budgets(plan, preflight, observation)]


def test_adds_up_the_users_of_a_shared_file_system() -> None:
    needed = needed_bytes(rollback_plan(), node_on("boot:1"), workspace=WORKSPACE)

    assert needed == [SOURCE_BYTES + BUILT_BYTES + STAGED_BYTES + WAL_BYTES]


@pytest.mark.parametrize(("workspace_id", "node_id"), [("boot:1", "boot:2"), ("boot:1", "other:1"), ("", "")])
def test_other_and_unknown_file_systems_have_separate_budgets(workspace_id: str, node_id: str) -> None:
    workspace = replace(WORKSPACE, disk=disk(workspace_id))

    needed = needed_bytes(rollback_plan(), node_on(node_id), workspace=workspace)

    assert needed == [SOURCE_BYTES + BUILT_BYTES, STAGED_BYTES + WAL_BYTES]


def test_stopped_member_needs_no_wal_file_during_the_preparation() -> None:
    needed = needed_bytes(rollback_plan(), node_on("boot:1", is_running=False), workspace=WORKSPACE)

    assert needed == [SOURCE_BYTES + BUILT_BYTES + STAGED_BYTES]


@pytest.mark.parametrize(("current_bytes", "largest_bytes"), [(GIB // 2, BUILT_BYTES), (5 * GIB, 5 * GIB)])
def test_counts_only_the_largest_temporary_user(current_bytes: int, largest_bytes: int) -> None:
    needed = needed_bytes(rollback_plan(current_bytes=current_bytes), workspace=WORKSPACE, scratch=SCRATCH)

    assert needed == [SOURCE_BYTES + largest_bytes]


def test_plan_without_the_current_size_assumes_the_size_of_the_source() -> None:
    plan = rollback_plan(current_bytes=None)

    assert "database_bytes" not in plan.steps[0].model_dump()
    assert needed_bytes(plan, scratch=SCRATCH) == [SOURCE_BYTES]


def test_store_on_its_own_file_system_needs_space_only_for_the_safety_snapshot() -> None:
    plan = rollback_plan(current_bytes=3 * GIB)

    [budget] = plan_disk_budgets(plan, plan.steps[0], DiskObservation(store=STORE, stored_ratio=0.25))

    assert budget.needed_bytes == 3 * GIB // 4


def test_stored_snapshots_accumulate_next_to_etcd() -> None:
    needed = needed_bytes(rollback_plan(current_bytes=3 * GIB), node_on("boot:1"), store=STORE, stored_ratio=0.25)

    assert needed == [(3 * GIB + SOURCE_BYTES) // 4 + STAGED_BYTES + WAL_BYTES]


def test_subtracts_the_data_that_the_recovery_holds() -> None:
    node = node_on("boot:1", staged_bytes=STAGED_BYTES)

    needed = needed_bytes(rollback_plan(), node, workspace=WORKSPACE, source_bytes=SOURCE_BYTES)

    assert needed == [BUILT_BYTES + WAL_BYTES]


def test_held_data_occupies_its_space_until_it_is_replaced() -> None:
    comparison = DiskUser("comparison", WORKSPACE, 300, first_phase=1, last_phase=1)
    built = DiskUser("built", WORKSPACE, 100, first_phase=2, last_phase=3, held_bytes=100)

    assert DiskBudget((comparison, built)).needed_bytes == 300 + MARGIN_BYTES


def test_local_members_share_their_files_with_the_built_directories() -> None:
    nodes = [node_on("boot:1", name=f"node{number}") for number in (1, 2, 3)]

    needed = needed_bytes(rollback_plan(platform="local", size=3), *nodes, workspace=WORKSPACE)

    assert needed == [SOURCE_BYTES + 3 * (BUILT_BYTES + WAL_BYTES) + WAL_BYTES]


def test_concurrent_builds_need_temporary_wal_files() -> None:
    needed = needed_bytes(rollback_plan(size=5), workspace=WORKSPACE)

    assert needed == [SOURCE_BYTES + BUILT_BYTES + 4 * restored_size_bytes(0) + 3 * WAL_BYTES]


@pytest.mark.parametrize(("missing_bytes", "fits"), [(0, True), (1, False)])
def test_fits_if_the_margin_remains_free(missing_bytes: int, fits: bool) -> None:
    location = replace(WORKSPACE, disk=disk("boot:1", free_bytes=100 + MARGIN_BYTES - missing_bytes))

    assert DiskBudget((DiskUser("source", location, 100, 0, 1),)).fits is fits


def test_reserves_a_wal_file_for_each_running_member_on_the_file_system() -> None:
    reports = [
        NodeReport("running", is_running=True, disk=disk("boot:1"), addresses=None),
        NodeReport("stopped", is_running=False, disk=disk("boot:1"), addresses=None),
        NodeReport("elsewhere", is_running=True, disk=disk("other:1"), addresses=None),
        None,
    ]

    assert etcd_reserve_bytes(disk("boot:1"), reports) == WAL_BYTES
