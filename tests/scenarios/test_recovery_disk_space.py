"""A recovery does not fill a disk, and releases the space that it no longer needs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import ALICE, RecoveryHarness, after_step
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.errors import EtcdDrError, LocalStorageFull, NodeFault, NodeUnreachable, StepFailed, StoreFull
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.planning.workload_preview import preview_workloads
from etcd_dr.workflows.recovery.steps.disk_budget import (
    guard_workspace_writes,
    is_out_of_space,
    release_prepared_data,
    require_disk_space,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts

GIB = 1 << 30


class SizedWorkspaces(LocalWorkDirectories):
    def __init__(self, root: Path, disk: DiskSpace) -> None:
        super().__init__(root)
        self.disk = disk

    def disk_space(self) -> DiskSpace:
        return self.disk


def disk_of(recovery: RecoveryHarness, name: str, *, free_bytes: int) -> DiskSpace:
    node = recovery.control_plane.node(name)
    node.free_bytes = free_bytes
    return DiskSpace(free_bytes, free_bytes, filesystem_id=node.filesystem_id)


def ports_with_state_on(recovery: RecoveryHarness, disk: DiskSpace) -> RecoveryPorts:
    ports = recovery.recovery_ports()
    return replace(ports, workspaces=SizedWorkspaces(Path(ports.workspaces.location), disk))


@contextmanager
def reopened(recovery: RecoveryHarness, ports: RecoveryPorts) -> Iterator[RecoveryExecution]:
    plan = recovery.plan
    with ports.workspaces.acquire(plan.recovery_id) as workspace:
        recorder = JournalRecorder(plan, ports.journal, ports.context, by=ALICE)
        yield RecoveryExecution(plan, ports, workspace, recorder)


def workspace_files(recovery: RecoveryHarness, pattern: str) -> list[Path]:
    return list((recovery.directory / "state" / "recoveries" / recovery.plan.recovery_id / "work").glob(pattern))


def test_refuses_a_shared_disk_that_is_large_enough_for_each_user_alone(recovery: RecoveryHarness) -> None:
    recovery.keep_old_data()
    ports = ports_with_state_on(recovery, disk_of(recovery, "cp1", free_bytes=400_000_000))

    error = recovery.run_expecting_failure(ports=ports).__cause__

    assert isinstance(error, LocalStorageFull)
    assert error.context["needed_bytes"] > error.context["free_bytes"] == 400_000_000
    assert "--state-dir" in error.next_step
    assert "upload_source" not in recovery.node_calls


def test_same_space_is_enough_on_separate_disks(recovery: RecoveryHarness) -> None:
    recovery.keep_old_data()
    disk = replace(disk_of(recovery, "cp1", free_bytes=400_000_000), filesystem_id="workstation:1")

    recovery.run(ports=ports_with_state_on(recovery, disk))

    assert recovery.is_recovered()


def test_full_node_is_reported_as_a_node_fault(recovery: RecoveryHarness) -> None:
    plan = recovery.restore_plan()
    recovery.scratch.disk = disk_of(recovery, "cp2", free_bytes=WAL_BYTES)

    error = recovery.run_expecting_failure(plan).__cause__

    assert isinstance(error, NodeFault)
    assert error.subject == "cp2"


def test_small_scratch_directory_does_not_block_the_restore_of_a_dead_cluster(recovery: RecoveryHarness) -> None:
    recovery.scratch.disk = DiskSpace(MARGIN_BYTES, GIB)

    recovery.run()

    assert recovery.is_recovered()


def test_built_directories_are_deleted_after_staging(recovery: RecoveryHarness) -> None:
    built: list[Path] = []

    recovery.run(on_entry=after_step("stop-etcd", lambda: built.extend(workspace_files(recovery, "built/*"))))

    assert built == []


@pytest.mark.parametrize(
    ("error", "is_kept"), [(NodeFault("checksum mismatch"), False), (NodeUnreachable("connection lost"), True)]
)
def test_failed_staging_keeps_the_upload_only_after_a_lost_connection(
    recovery: RecoveryHarness, error: EtcdDrError, is_kept: bool
) -> None:
    node = recovery.control_plane.node("cp2")

    def fail(*_args: object, **_options: object) -> int:
        raise error

    node.stage_data = fail

    recovery.run_expecting_failure()

    assert bool(node.staged) is is_kept


def test_repeated_preparation_reuses_the_space_that_it_holds(recovery: RecoveryHarness) -> None:
    ports = ports_with_state_on(recovery, disk_of(recovery, "cp1", free_bytes=GIB))
    recovery.control_plane.node("cp2").fail("stage_data", NodeFault("checksum mismatch"))
    recovery.run_expecting_failure(ports=ports)
    ports = ports_with_state_on(recovery, disk_of(recovery, "cp1", free_bytes=0))

    with reopened(recovery, ports) as execution:
        with pytest.raises(LocalStorageFull) as while_held:
            require_disk_space(execution)
        release_prepared_data(execution)
        with pytest.raises(LocalStorageFull) as after_release:
            require_disk_space(execution)

    assert while_held.value.context["needed_bytes"] < after_release.value.context["needed_bytes"]


def test_full_disk_releases_the_prepared_data_except_on_an_unreachable_node(recovery: RecoveryHarness) -> None:
    nodes = recovery.control_plane.nodes
    nodes[1].fail("stage_data", NodeFault("no space left on the node", context={"reason": "disk-full"}))
    nodes[0].drop_connection("discard_staged")

    recovery.run_expecting_failure()

    assert [bool(node.staged) for node in nodes] == [True, False, False]
    assert workspace_files(recovery, "built/*") == workspace_files(recovery, "source/*.db") == []
    recovery.resume()
    assert recovery.is_recovered()


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (LocalStorageFull("full"), True),
        (StoreFull("full"), True),
        (NodeFault("full", context={"reason": "disk-full"}), True),
        (StepFailed("failed", context={"error_code": LocalStorageFull.code}), True),
        (NodeFault("checksum mismatch"), False),
    ],
)
def test_recognizes_a_lack_of_space(error: EtcdDrError, expected: bool) -> None:
    assert is_out_of_space(error) is expected


@pytest.mark.parametrize(("node", "fits"), [("cp1", False), ("cp3", True)], ids=["etcd runs", "etcd is stopped"])
def test_preview_leaves_room_for_a_running_etcd(recovery: RecoveryHarness, node: str, fits: bool) -> None:
    recovery.keep_old_data()
    plan = recovery.restore_plan()
    ports = ports_with_state_on(recovery, disk_of(recovery, node, free_bytes=MARGIN_BYTES + WAL_BYTES))

    previewed = preview_workloads(plan, recovery.assessment(), PlanOptions(), ports)

    assert ("not enough local disk space" not in previewed.model_dump_json()) is fits


def test_download_of_unknown_size_stops_at_the_reserve(tmp_path: Path) -> None:
    workspaces = SizedWorkspaces(tmp_path, DiskSpace(MARGIN_BYTES + (8 << 20), GIB))

    def use_space(block: bytes) -> None:
        workspaces.disk = replace(workspaces.disk, free_bytes=workspaces.disk.free_bytes - len(block))

    write = guard_workspace_writes(workspaces, use_space, reserved_bytes=MARGIN_BYTES)
    for _ in range(8):
        write(bytes(1 << 20))

    with pytest.raises(LocalStorageFull):
        write(bytes(1 << 20))
