"""Point-in-time recovery of a real cluster from the change log that the operator records."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.recovery.execution.journal import parse_plan_file
from etcd_dr.workflows.changes.read import read_change_log
from fakes.polling import eventually
from real.operator_process import OperatorUnderTest
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recording_harness import restart_from_snapshot
from real.recovery_driver import RecoveryDriver

pytestmark = pytest.mark.suite("recovery")

_PREFIX = "/registry/configmaps/shop/"


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    """One member, and a snapshot."""
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        driver.fill_and_save()
        yield driver


@pytest.fixture
def recorder(driver: RecoveryDriver, tmp_path: Path) -> Iterator[OperatorUnderTest]:
    """An operator process that records all changes since the snapshot."""
    directory = tmp_path / "operator"
    directory.mkdir()
    cluster = {**driver.document["clusters"][0], "change_log": {"enabled": True, "interval": "1s"}}
    settings = {"scratch_dir": str(directory), "operator": {"listen": "127.0.0.1:0"}, "status_page": {"enabled": False}}
    recorder = OperatorUnderTest(directory, {**driver.document, "clusters": [cluster], **settings})
    yield recorder
    recorder.stop()


def write_and_record(driver: RecoveryDriver, recorder: OperatorUnderTest, *names: str) -> int:
    """Write these keys, wait until the stored change log contains them, and return the last revision."""
    with driver.cluster.gateway() as gateway:
        revision = max(gateway.put_with_retries((_PREFIX + name).encode(), name.encode()) for name in names)

    def is_recorded() -> bool:
        return any(span.last >= revision for span in read_change_log(driver.snapshots.archive).spans)

    recorder.wait_for(is_recorded, f"revision {revision} in the change log")
    return revision


def wait_for_next_second() -> datetime:
    """Wait until the next second starts, and return that time. --at has a resolution of one second."""
    next_second = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
    eventually(lambda: datetime.now(UTC) >= next_second)
    return next_second


def read_hash(driver: RecoveryDriver, revision: int) -> int:
    return driver.query(
        driver.cluster.endpoints[0], lambda member: member.hash_kv(revision=revision, deadline=20.0).hash
    )


def read_value(driver: RecoveryDriver, name: str) -> str:
    tools = StockTools(driver.cluster.binaries)
    return tools.etcdctl(driver.cluster, "get", _PREFIX + name, "--print-value-only").strip()


@pytest.mark.suite("quick")
def test_change_log_recovers_the_latest_writes_and_then_reverts_a_mistake(
    driver: RecoveryDriver, recorder: OperatorUnderTest
) -> None:
    last_revision = write_and_record(driver, recorder, "settings", "prices")
    original_hash = read_hash(driver, last_revision)
    driver.wipe("m1")
    printed_flag = re.search(r"etcd-dr recover run (--at \S+)", driver.cli("recover", "plan").out)
    assert printed_flag is not None
    plan_with_flag = json.loads(driver.plan(*printed_flag[1].split()).read_text())

    plan, result = driver.recover()

    assert plan["chosen"]["moment"]["revision"] == last_revision
    assert plan_with_flag["chosen"]["moment"]["revision"] == last_revision
    assert plan["chosen"]["loss"]["text"].startswith("any writes between ")
    [fetch_facts] = driver.step_facts(parse_plan_file(json.dumps(plan).encode(), subject="plan"), "fetch-snapshot")
    assert fetch_facts["hash"] == original_hash
    assert result["report"]["verification"]["is_as_predicted"] is True
    assert result["report"]["real_loss_revisions"] is None
    assert read_value(driver, "prices") == "prices"

    write_and_record(driver, recorder, "right")
    before_mistake = wait_for_next_second()
    wait_for_next_second()
    write_and_record(driver, recorder, "mistake")
    child = driver.spawn("recover", "run", "--at", f"{before_mistake:%Y-%m-%dT%H:%M:%SZ}")
    child.answer("Choose a method", "")
    child.answer("Continue with --allow-data-loss", "yes")
    child.expect(r"/configmaps/shop/: 1 will be deleted\s+\(mistake\)")
    child.sendline(child.confirmation())

    assert child.status_after("prod is recovered and verified") == 0
    assert read_value(driver, "right") == "right"
    assert read_value(driver, "mistake") == ""


def test_restore_command_uses_the_change_log(driver: RecoveryDriver, recorder: OperatorUnderTest) -> None:
    write_and_record(driver, recorder, "right")
    before_mistake = wait_for_next_second()
    wait_for_next_second()
    write_and_record(driver, recorder, "mistake")

    to_time = driver.cli("restore", "--at", f"{before_mistake:%Y-%m-%dT%H:%M:%SZ}", "--allow-data-loss", "--yes")

    assert to_time.status == 0, to_time.err
    assert read_value(driver, "right") == "right"
    assert read_value(driver, "mistake") == ""

    write_and_record(driver, recorder, "latest")
    driver.wipe("m1")
    to_latest = driver.cli("restore", "--yes")

    assert to_latest.status == 0, to_latest.err
    assert read_value(driver, "latest") == "latest"


def assert_commands_warn(driver: RecoveryDriver, flags: list[str], warning: str, *, directory: Path) -> None:
    """Run the commands that select a restore point with --quiet. The last command restores the cluster."""
    plan = driver.cli("recover", "plan", "--allow-data-loss", *flags, "-q", "-o", "json")
    assert warning in plan.err
    assert warning in str(parse_plan_file(plan.out.encode(), subject="plan").chosen.reasons)
    assert warning in str(driver.cli("restore", "--dry-run", *flags, "-q", "-o", "json").document["selection_warnings"])
    for command in (
        ["snapshot", "download", "--to", str(directory / "fetched.db")],
        ["snapshot", "verify"],
        ["drill", "run"],
        ["restore", "--allow-data-loss", "--yes"],
    ):
        result = driver.cli(*command, *flags, "-q", "-o", "json")
        assert result.status == 0, result.err
        assert re.search(f"warning: .*{warning}", result.err, re.IGNORECASE), command
        assert warning in str(result.document["selection_warnings"]), command


def test_a_revision_of_an_abandoned_history_needs_a_time(
    driver: RecoveryDriver, recorder: OperatorUnderTest, tmp_path: Path
) -> None:
    assert driver.cli("snapshot", "download", "--to", tmp_path / "old.db").status == 0
    by_revision = ["--at-revision", str(write_and_record(driver, recorder, "a", "b", "c"))]
    recorder.stop()
    restart_from_snapshot(tmp_path / "old.db", driver.cluster)
    driver.fill(1)
    wait_for_next_second()
    assert driver.cli("snapshot", "save").status == 0
    by_time = ["--at", wait_for_next_second().isoformat()]

    for command in (
        ["keys", "list", "--prefix", _PREFIX],
        ["objects", "show", "cm/a", "-n", "shop"],
        ["snapshot", "download", "--to", str(tmp_path / "unused.db")],
        ["drill", "run"],
        ["restore", "--allow-data-loss", "--yes"],
    ):
        assert driver.cli(*command, *by_revision, "-o", "json").error["code"] == "revision.ambiguous", command
    rejected = driver.cli("keys", "list", "--prefix", _PREFIX, *by_revision)
    assert f"{_PREFIX}c" in driver.cli(*shlex.split(re.findall(r"etcd-dr (.+)", rejected.err)[0])).out
    keys = driver.cli("keys", "list", "--prefix", _PREFIX, *by_revision, *by_time, "-q", "-o", "json")
    assert "abandoned history" in str(keys.document["selection_warnings"])
    assert "is not available" in driver.cli("objects", "show", "cm/a", "-n", "shop", *by_revision, *by_time).err
    assert_commands_warn(driver, by_revision + by_time, "abandoned history", directory=tmp_path)


def test_quiet_commands_warn_about_a_revision_in_a_gap(
    driver: RecoveryDriver, recorder: OperatorUnderTest, tmp_path: Path
) -> None:
    recorded = write_and_record(driver, recorder, "a")
    recorder.stop()
    driver.fill(5)
    driver.take_snapshot()

    exact = driver.cli("snapshot", "show", "--at-revision", recorded, "-q", "-o", "json")

    assert "selection_warnings" not in exact.document
    assert_commands_warn(driver, ["--at-revision", str(recorded + 2)], "not in the change log", directory=tmp_path)
