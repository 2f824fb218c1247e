"""Kills the CLI after a journal entry, and then resumes or aborts the recovery with only the store.

CI uses one journal entry, and the `crashes` suite uses all. tests/scenarios/test_recovery_killed.py does the same
with fakes.
"""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from builders.recovery import expected_entry_count
from etcd_dr import boltdb
from etcd_dr.domain.recovery.execution.journal import RecoveryState, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.workflows.journal.lock import read_lock
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver
from real.slow_machine import LONG_HEALTH_TIMEOUTS

pytestmark = pytest.mark.suite("crashes")

once_or_after_every_entry = pytest.mark.parametrize(
    "every_entry",
    [
        pytest.param(False, id="once"),
        pytest.param(True, id="every entry", marks=[pytest.mark.suite("crashes"), pytest.mark.timeout(3600)]),
    ],
)


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    """A stopped cluster with a snapshot. `original` has copies of the directories that `reset_and_plan` resets."""
    with RecoveryDriver(fresh_cluster(), tmp_path) as driver:
        driver.fill(30)
        driver.take_snapshot()
        driver.stop("m1", "m2", "m3")
        for name, directory in surviving_directories(driver).items():
            shutil.copytree(directory, tmp_path / "original" / name)
        yield driver


def surviving_directories(driver: RecoveryDriver) -> dict[str, Path]:
    return {"m1": driver.data_dir("m1"), "m2": driver.data_dir("m2"), "store": driver.directory / "store"}


def choose_probe_timeout(driver: RecoveryDriver) -> None:
    """Use the default timeout until m1's data is replaced. It starts without quorum, so every probe of it times out."""
    driver.document["clusters"][0]["health"] = LONG_HEALTH_TIMEOUTS if driver.set_aside_directories("m1") else {}
    driver.write()


def reset_and_plan(driver: RecoveryDriver) -> Plan:
    """Recreate the failure and plan a restore. m1 runs without quorum, m2 is stopped, and m3 has lost its data."""
    driver.stop_all()
    for member in driver.cluster.members:
        for directory in (member.data_dir, *driver.set_aside_directories(member.name)):
            shutil.rmtree(directory, ignore_errors=True)
    shutil.rmtree(driver.directory / "store")
    for name, directory in surviving_directories(driver).items():
        shutil.copytree(driver.directory / "original" / name, directory)
    driver.start("m1")
    choose_probe_timeout(driver)
    plan = driver.restore_plan()
    (driver.directory / "plan.json").write_text(json.dumps(plan_document(plan)))
    return plan


def killed_recoveries(driver: RecoveryDriver, *, every_entry: bool, include_finished: bool) -> Iterator[Plan]:
    """Yield the plan of each killed recovery. Without `every_entry`, one recovery is killed as its members start."""
    plan = reset_and_plan(driver)
    start_entry = 2 * [step.kind for step in plan.steps].index("start-etcd") + 3
    last_entry = expected_entry_count(plan) if include_finished else expected_entry_count(plan) - 1
    entries = range(1, last_entry + 1) if every_entry else [start_entry]
    for entry in entries:
        if entry != entries[0]:
            plan = reset_and_plan(driver)
        assert driver.run_until_killed("run", "--plan", "plan.json", after_entry=entry), entry
        yield plan


def take_over(driver: RecoveryDriver, *args: str) -> None:
    """Run a `recover` command with --force-unlock, and assert that it succeeds and releases the lock."""
    choose_probe_timeout(driver)
    result = driver.cli("recover", *args, "--force-unlock")
    assert result.status == 0, result.err
    assert read_lock(driver.snapshots.archive) is None
    driver.delete_local_state()


def assert_aborted_with_original_data(driver: RecoveryDriver, plan: Plan) -> None:
    original = driver.directory / "original"
    assert driver.progress(plan).state is RecoveryState.ABORTED
    assert file_digests(driver.data_dir("m2")) == file_digests(original / "m2")
    # m1 is running and writes to its WAL, so only its keys can be compared.
    assert boltdb.hash_kv(driver.data_dir("m1") / "member/snap/db") == boltdb.hash_kv(original / "m1/member/snap/db")
    assert not driver.data_dir("m3").exists()
    assert [name for name in ("m1", "m2", "m3") if driver.is_running(name)] == ["m1"]
    assert all("abandoned" in path.name for path in driver.set_aside_directories("m1"))


def file_digests(directory: Path) -> dict[Path, bytes]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path.relative_to(directory): hashlib.sha256(path.read_bytes()).digest() for path in files}


@pytest.mark.suite("integration")
@once_or_after_every_entry
def test_killed_recovery_is_resumed(driver: RecoveryDriver, every_entry: bool) -> None:
    for plan in killed_recoveries(driver, every_entry=every_entry, include_finished=True):
        take_over(driver, "resume", plan.recovery_id)

        driver.assert_matches_plan(plan)
        assert driver.progress(plan).done == {step.id for step in plan.steps}
        assert driver.count_lost_keys() == 0
        assert len(driver.set_aside_directories("m1")) == 1
        assert len(driver.set_aside_directories("m2")) == 1


@once_or_after_every_entry
def test_killed_recovery_is_aborted(driver: RecoveryDriver, every_entry: bool) -> None:
    # A finished recovery cannot be aborted.
    for plan in killed_recoveries(driver, every_entry=every_entry, include_finished=False):
        take_over(driver, "abort", plan.recovery_id, "--yes")

        assert_aborted_with_original_data(driver, plan)


@pytest.mark.timeout(3600)
def test_killed_abort_is_finished_by_a_second_abort(driver: RecoveryDriver) -> None:
    run_entry = expected_entry_count(reset_and_plan(driver)) * 3 // 4
    for abort_entry in range(run_entry, 2 * run_entry):
        plan = reset_and_plan(driver)
        assert driver.run_until_killed("run", "--plan", "plan.json", after_entry=run_entry)
        if not driver.run_until_killed("abort", plan.recovery_id, "--force-unlock", after_entry=abort_entry):
            break

        take_over(driver, "abort", plan.recovery_id, "--yes")

        assert_aborted_with_original_data(driver, plan)
