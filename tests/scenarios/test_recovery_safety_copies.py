"""After a rebuild or a restore, the old data is copied to this machine without endangering the recovered cluster."""

from __future__ import annotations

import json
import shutil
import tarfile
from dataclasses import replace
from io import BytesIO
from pathlib import Path

import pytest

from builders.environment import ALICE
from builders.recovery import RecoveryHarness
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.domain.recovery.checks.disk_budget import MARGIN_BYTES
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.errors import NodeFault
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.execution.safety_copies import copy_old_data
from fakes.codec import FakeEncoder, decrypt
from fakes.toolset import FakeToolset

MIB = 1 << 20
GIB = 1 << 30
ALL_NODES = {"cp1", "cp2", "cp3"}


class SizedWorkspaces(LocalWorkDirectories):
    def __init__(self, root: Path, disk: DiskSpace) -> None:
        super().__init__(root)
        self.disk = disk

    def disk_space(self) -> DiskSpace:
        return self.disk


@pytest.fixture
def finished(recovery: RecoveryHarness) -> RecoveryOutcome:
    recovery.keep_old_data()
    return recovery.run()


@pytest.fixture
def directory(recovery: RecoveryHarness, finished: RecoveryOutcome) -> Path:
    return recovery.directory / "state" / "recoveries" / finished.plan.recovery_id


def with_state_on(disk: DiskSpace, outcome: RecoveryOutcome) -> RecoveryOutcome:
    assert outcome.ports is not None
    workspaces = SizedWorkspaces(Path(outcome.ports.workspaces.location), disk)
    return replace(outcome, ports=replace(outcome.ports, workspaces=workspaces))


def test_copies_the_old_data_after_the_recovery_has_finished(
    recovery: RecoveryHarness, finished: RecoveryOutcome, directory: Path
) -> None:
    assert recovery.is_recovered()
    assert "export_old_data" not in recovery.node_calls

    outcome = copy_old_data(finished)

    copies = {name: str(directory / "work" / "copies" / f"{name}.tar.age") for name in ALL_NODES}
    assert outcome.report.safety_copies == copies
    assert outcome.warnings == finished.warnings
    assert json.loads((directory / "report.json").read_text())["safety_copies"] == copies
    with tarfile.open(fileobj=BytesIO(decrypt(Path(copies["cp1"]).read_bytes(), ALICE))) as archive:
        assert archive.extractfile("var/lib/etcd/member/snap/db").read() == b"old"


def without_recipients(outcome: RecoveryOutcome, *, identities: tuple[str, ...]) -> RecoveryOutcome:
    assert outcome.ports is not None
    assert isinstance(outcome.ports.tools, FakeToolset)
    tools = replace(outcome.ports.tools, encoder=FakeEncoder(), available_keys=AvailableKeys(frozenset(identities)))
    return replace(outcome, ports=replace(outcome.ports, tools=tools))


def test_makes_no_copy_without_a_key(recovery: RecoveryHarness, finished: RecoveryOutcome) -> None:
    outcome = copy_old_data(without_recipients(finished, identities=()))

    assert outcome == finished
    assert "export_old_data" not in recovery.node_calls


def test_copy_is_encrypted_to_the_identity_if_there_is_no_recipient(finished: RecoveryOutcome) -> None:
    outcome = copy_old_data(without_recipients(finished, identities=("age1bob",)))

    assert b"old" in decrypt(Path(outcome.report.safety_copies["cp1"]).read_bytes(), "age1bob")


def test_node_without_old_data_has_no_copy(recovery: RecoveryHarness) -> None:
    outcome = copy_old_data(recovery.run(recovery.rebuild_plan()))

    assert set(outcome.report.safety_copies) == {"cp1"}
    assert outcome.warnings == ()


def test_aborted_recovery_copies_nothing(recovery: RecoveryHarness) -> None:
    recovery.keep_old_data()
    recovery.run_until_node_fails("place_data")

    copy_old_data(recovery.abort())

    assert "export_old_data" not in recovery.node_calls


def test_failed_copy_is_reported_and_can_be_repeated(
    recovery: RecoveryHarness, finished: RecoveryOutcome, directory: Path
) -> None:
    recovery.control_plane.node("cp2").fail("export_old_data", NodeFault("I/O error"), halfway=True)

    outcome = copy_old_data(finished)

    [warning] = outcome.warnings
    assert outcome.state is RecoveryState.FINISHED
    assert "cp2" in warning
    assert "I/O error" in warning
    assert list(hint_commands(warning)) == [f"etcd-dr recover resume {outcome.plan.recovery_id}"]
    assert sorted(file.name for file in (directory / "work" / "copies").iterdir()) == ["cp1.tar.age", "cp3.tar.age"]

    repeated = copy_old_data(recovery.resume(), is_retry=True)

    assert set(repeated.report.safety_copies) == ALL_NODES
    assert recovery.control_plane.node("cp1").calls.count("export_old_data") == 1


def test_canceled_copies_cause_one_warning(recovery: RecoveryHarness, finished: RecoveryOutcome) -> None:
    recovery.cancellation.cancel("SIGINT")

    outcome = copy_old_data(finished)

    [warning] = outcome.warnings
    assert "cp1, cp2, cp3" in warning
    assert "export_old_data" not in recovery.node_calls


def test_retry_deletes_the_temporary_file_of_a_killed_process(recovery: RecoveryHarness, directory: Path) -> None:
    leftover = directory / "work" / "copies" / ".cp1.tar.partial"
    leftover.parent.mkdir()
    leftover.write_bytes(b"part")

    outcome = copy_old_data(recovery.resume(), is_retry=True)

    assert set(outcome.report.safety_copies) == ALL_NODES
    assert not leftover.exists()


def test_retry_does_not_bring_the_data_to_another_machine(recovery: RecoveryHarness, finished: RecoveryOutcome) -> None:
    copy_old_data(finished)

    assert copy_old_data(recovery.take_over(), is_retry=True).report.safety_copies == {}


def test_retry_does_not_bring_back_deleted_copies(
    recovery: RecoveryHarness, finished: RecoveryOutcome, directory: Path
) -> None:
    copy_old_data(finished)
    shutil.rmtree(directory / "work")

    assert copy_old_data(recovery.resume(), is_retry=True).report.safety_copies == {}


@pytest.mark.parametrize(
    ("free_bytes", "filesystem_id", "is_copied"),
    [
        pytest.param(100 * MIB, "laptop:1", False, id="no room for another recovery"),
        pytest.param(10 * GIB, "laptop:1", True, id="a tenth of another disk is free"),
        pytest.param(10 * GIB, "boot-of-cp3:1", False, id="a tenth of etcd's disk is free"),
        pytest.param(20 * GIB, "boot-of-cp3:1", True, id="a fifth of etcd's disk is free"),
    ],
)
def test_copies_leave_a_reserve(
    finished: RecoveryOutcome, free_bytes: int, filesystem_id: str, is_copied: bool
) -> None:
    disk = DiskSpace(free_bytes, 100 * GIB, filesystem_id=filesystem_id)

    outcome = copy_old_data(with_state_on(disk, finished))

    assert set(outcome.report.safety_copies) == (ALL_NODES if is_copied else set())
    assert any("not enough local disk space" in warning for warning in outcome.warnings) is not is_copied


def test_copy_that_outgrows_the_space_is_stopped_and_deleted(
    recovery: RecoveryHarness, finished: RecoveryOutcome, directory: Path
) -> None:
    """The plan knows the size of the database, but not that of the WAL."""
    node = recovery.control_plane.node("cp1")
    recovery_id = finished.plan.recovery_id
    node.aside[recovery_id] = replace(node.aside[recovery_id], files={"member/wal/0.wal": bytes(5 * MIB)})
    reserved_bytes = MARGIN_BYTES + finished.plan.steps[0].local_bytes_needed
    disk = DiskSpace(reserved_bytes + MIB, 100 * GIB, filesystem_id="laptop:1")

    outcome = copy_old_data(with_state_on(disk, finished))

    assert set(outcome.report.safety_copies) == {"cp2", "cp3"}
    assert sorted(file.name for file in (directory / "work" / "copies").iterdir()) == ["cp2.tar.age", "cp3.tar.age"]
