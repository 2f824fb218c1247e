"""Runs the recommended recovery on real members, and compares the predicted data loss with the actual loss.

tests/scenarios/planning covers the same failures with fakes.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import HandsNeeded, NothingPossible
from etcd_dr.hints import hint
from real.full_database import put_unless_full
from real.member_log import change_member, wait_until_exited
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver

pytestmark = pytest.mark.suite("recovery")

MakeDriver = Callable[..., RecoveryDriver]

# In these tests, a plan whose loss label has one of these prefixes must not lose any key.
LOSSLESS_LABELS = (
    "none",
    "possibly the most recent writes",
    "any data that exists only on",
    "only the conflicting data",
)


@pytest.fixture
def make_driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[MakeDriver]:
    """Return a function that starts a cluster. It takes the same arguments as `fresh_cluster`."""
    with ExitStack() as stack:
        yield lambda **settings: stack.enter_context(RecoveryDriver(fresh_cluster(**settings), tmp_path))


def recover_and_check_loss(driver: RecoveryDriver) -> Plan:
    """Plan and run a recovery, assert that the plan predicted the data loss, and return the plan."""
    plan = driver.recommended_plan()
    assert driver.run(plan).state is RecoveryState.FINISHED
    driver.statements.clear()
    predicted = plan.chosen.loss
    lost_revisions = driver.count_lost_keys()  # each key was written in its own revision
    if plan.method is RecoveryMethod.REPAIR or predicted.label.startswith(LOSSLESS_LABELS):
        assert lost_revisions == 0
        assert not predicted.revisions
    elif predicted.text.startswith("unknown: any write after revision"):
        assert predicted.revisions is None
    else:
        lower_bound = re.search(r"at least (\d+) revision", predicted.text)
        assert 0 < (int(lower_bound[1]) if lower_bound else 1) <= lost_revisions, predicted.text
        assert predicted.revisions is None or predicted.revisions >= lost_revisions, predicted.text
    return plan


def assert_healthy(driver: RecoveryDriver) -> None:
    assert not driver.wait_for_healthy_assessment().alarms


def assert_planning_fails(driver: RecoveryDriver) -> str:
    """Assert that the planner selects no method, and return its error message and hint."""
    with pytest.raises(NothingPossible) as raised:
        driver.recommended_plan()
    return hint(raised.value.message, raised.value.next_step)


def write_keys_before_and_after_a_snapshot(driver: RecoveryDriver) -> None:
    driver.fill(10)
    driver.take_snapshot()
    driver.fill(30)


def start_without_peers(driver: RecoveryDriver, name: str) -> None:
    """Start a wiped member, and wait until it has created its WAL directory."""
    driver.start(name)
    driver.cluster.member(name).wait_until((driver.data_dir(name) / "member" / "wal").is_dir, deadline_seconds=30)


def add_member(driver: RecoveryDriver, name: str, *, is_learner: bool = False) -> None:
    member = driver.cluster.add_learner(name)
    if not is_learner:
        change_member(driver.cluster, "promote", member)
    driver.cluster.write_node_files(driver.directory / "nodes")


def delete_files(driver: RecoveryDriver, pattern: str, *names: str) -> None:
    """Delete these members' matching files. Directories are kept, because etcd exits within 30 s without them."""
    for name in names:
        for path in list(driver.data_dir(name).glob(pattern)):
            if path.is_file():
                path.unlink()


def database_path(driver: RecoveryDriver, name: str) -> Path:
    return driver.data_dir(name) / "member" / "snap" / "db"


@pytest.mark.every_etcd
def test_starts_a_stopped_cluster(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    driver.stop("m1", "m2", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.START
    assert_healthy(driver)


def test_starts_a_member_after_the_printed_command_moves_its_data_back(make_driver: MakeDriver) -> None:
    driver = make_driver(size=1)
    write_keys_before_and_after_a_snapshot(driver)
    driver.stop("m1")
    data_dir = driver.data_dir("m1")
    (data_dir / "member").rename(data_dir / "before")
    message = assert_planning_fails(driver)
    command = f"mv -n -- {data_dir}/before {data_dir}/member"
    assert "move the data back" in message
    assert command in message
    subprocess.run(command.split(), check=True)

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.START
    assert_healthy(driver)


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
def test_starts_a_member_that_lost_its_database_but_has_a_complete_wal(make_driver: MakeDriver) -> None:
    driver = make_driver(size=1)
    write_keys_before_and_after_a_snapshot(driver)
    driver.stop("m1")
    delete_files(driver, "member/snap/db", "m1")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.START
    assert_healthy(driver)


def test_starts_the_members_with_data_before_replacing_an_empty_member(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(10)
    driver.stop("m1")
    driver.fill(40)
    driver.stop("m2", "m3")
    driver.wipe("m3")
    start_without_peers(driver, "m3")

    first_plan = recover_and_check_loss(driver)
    second_plan = recover_and_check_loss(driver)

    assert first_plan.method is RecoveryMethod.START
    assert second_plan.method is RecoveryMethod.REPLACE
    assert second_plan.chosen.target == "m3"
    assert_healthy(driver)


@pytest.mark.parametrize(
    "pattern",
    [
        pytest.param("**/*", id="all files"),
        pytest.param("member/wal/*", id="WAL"),
        pytest.param("member/snap/*", id="database"),
    ],
)
def test_replaces_members_that_all_serve_from_deleted_files(make_driver: MakeDriver, pattern: str) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    delete_files(driver, pattern, "m1", "m2", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert_healthy(driver)


def test_replaces_a_lost_node_with_a_node_that_has_another_name_and_peer_url(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    driver.wipe("m3")
    old_port = driver.cluster.member("m3").settings.peer_port
    [new_port] = free_ports(1)
    (driver.directory / "nodes/m3").rename(driver.directory / "nodes/m4")
    driver.change_command("m4", lambda args: [arg.replace(f":{old_port}", f":{new_port}") for arg in args])
    driver.change_command("m4", lambda args: [arg.replace("--name=m3", "--name=m4") for arg in args])
    driver.statements["m3"] = UserDeclaration.LOST

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m4"
    assert_healthy(driver)


def test_replaces_a_wiped_member_while_the_other_two_have_the_same_name(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    member = driver.cluster.member("m2")
    member.stop()
    member.settings = replace(member.settings, name="m1")
    member.start()
    member.wait_until_healthy()
    driver.wipe("m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_replaces_a_member_with_a_corrupt_database(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    driver.stop("m3")
    with database_path(driver, "m3").open("r+b") as database:
        database.write(b"\xff" * 16384)
    driver.wait_until_healthy("m1")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_replaces_a_member_with_a_changed_value_that_etcd_does_not_detect(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    driver.stop("m3")
    driver.wait_until_healthy("m1", "m2")
    database = database_path(driver, "m3")
    database.write_bytes(database.read_bytes().replace(b"value-7", b"VALUE-7"))
    member = driver.cluster.member("m3")
    # A leader cannot be replaced. The maximum election timeout keeps this member a follower.
    member.settings = replace(member.settings, flags=(*member.settings.flags, "--election-timeout=50000"))
    member.start()
    driver.cluster.wait_until_healthy()

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_replaces_a_wiped_learner(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    add_member(driver, "m4", is_learner=True)
    driver.wipe("m4")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPLACE
    assert plan.chosen.target == "m4"
    assert_healthy(driver)


def test_replaces_two_of_five_members_one_at_a_time(make_driver: MakeDriver) -> None:
    driver = make_driver(size=5)
    driver.fill(40)
    driver.wipe("m4", "m5")
    driver.wait_until_healthy("m1")

    first_plan = recover_and_check_loss(driver)
    second_plan = recover_and_check_loss(driver)

    assert first_plan.method is RecoveryMethod.REPLACE
    assert first_plan.chosen.target == "m4"
    assert second_plan.method is RecoveryMethod.REPLACE
    assert second_plan.chosen.target == "m5"
    assert_healthy(driver)


def test_rebuilds_on_request_after_the_first_member_bootstraps_an_empty_cluster(make_driver: MakeDriver) -> None:
    driver = make_driver(size=1)
    # As with kubeadm, the initial cluster of m1 lists only m1, so it can bootstrap again with its old IDs.
    add_member(driver, "m2")
    add_member(driver, "m3")
    driver.fill(40)
    driver.stop("m2", "m3")
    driver.wipe("m1")
    driver.start("m1")
    driver.wait_until_healthy("m1")
    assert_planning_fails(driver)
    driver.options = PlanOptions(method=RecoveryMethod.REBUILD, member="m2")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m2"
    assert_healthy(driver)


@pytest.mark.every_etcd
def test_rebuilds_from_a_stopped_survivor(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    driver.stop("m3")
    driver.wipe("m1", "m2")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


@pytest.mark.every_etcd
def test_rebuilds_from_a_running_survivor_whose_files_were_deleted(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    driver.wipe("m1", "m2")
    delete_files(driver, "**/*", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_rebuilds_from_a_running_survivor_whose_database_was_deleted(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    driver.wipe("m1", "m2")
    delete_files(driver, "member/snap/*", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_rebuilds_from_a_hung_survivor_whose_files_were_deleted(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    write_keys_before_and_after_a_snapshot(driver)
    survivor = driver.cluster.member("m3")
    with survivor.gateway() as gateway:
        gateway.call("/v3/maintenance/defragment", {})  # commits all applied entries to the database
    driver.wipe("m1", "m2")
    delete_files(driver, "**/*", "m3")
    assert survivor.pid is not None
    os.kill(survivor.pid, signal.SIGSTOP)

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m3"
    assert driver.count_lost_keys() == 0
    assert_healthy(driver)


def test_rebuilds_a_member_whose_newest_wal_segment_is_missing(make_driver: MakeDriver) -> None:
    driver = make_driver(size=1)
    driver.fill(30)
    driver.stop("m1")
    # A full segment that is older than the database implies a missing newer segment. Without that segment, etcd
    # would start, but ignore all writes until its log had reached the previous length.
    [wal] = driver.data_dir("m1").glob("member/wal/*.wal")
    modified_at = database_path(driver, "m1").stat().st_mtime - 60
    os.truncate(wal, 64_000_001)  # one byte more than etcd preallocates
    os.utime(wal, (modified_at, modified_at))

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m1"
    assert_healthy(driver)


@pytest.mark.every_etcd
def test_rebuilds_a_member_with_a_corrupt_wal(make_driver: MakeDriver) -> None:
    driver = make_driver(size=1)
    write_keys_before_and_after_a_snapshot(driver)
    driver.stop("m1")
    wal = max(driver.data_dir("m1").glob("member/wal/*.wal"))
    wal.write_bytes(wal.read_bytes().replace(b"value-15", b"corrupt!"))
    driver.start("m1")
    wait_until_exited(driver.cluster.member("m1"))

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m1"
    assert driver.count_lost_keys() == 0
    assert_healthy(driver)


@pytest.mark.every_etcd
def test_rebuilds_from_a_removed_member_that_has_the_only_data(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    write_keys_before_and_after_a_snapshot(driver)
    change_member(driver.cluster, "remove", driver.cluster.member("m3"))
    wait_until_exited(driver.cluster.member("m3"))
    driver.wipe("m1", "m2")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert plan.chosen.target == "m3"
    assert_healthy(driver)


def test_rebuilds_after_three_of_five_members_are_wiped(make_driver: MakeDriver) -> None:
    driver = make_driver(size=5)
    write_keys_before_and_after_a_snapshot(driver)
    driver.wipe("m1", "m2", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REBUILD
    assert_healthy(driver)


def test_rebuilds_from_the_survivor_after_an_emptied_majority_loses_quorum(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    write_keys_before_and_after_a_snapshot(driver)
    driver.stop("m3")
    driver.wipe("m1", "m2")
    driver.start("m1", "m2")
    driver.fill(3)
    driver.stop("m1")
    assert "--method rebuild --member m3" in assert_planning_fails(driver)
    driver.options = PlanOptions(method=RecoveryMethod.REBUILD, member="m3")

    outcome = driver.run(driver.recommended_plan())

    assert outcome.state is RecoveryState.FINISHED
    assert driver.count_lost_keys() == 3  # only the writes to the emptied cluster


def test_recommends_restoring_an_emptied_cluster_only_while_it_is_not_serving(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(40)
    driver.take_snapshot()
    driver.fill(5)
    driver.wipe("m1", "m2", "m3")

    start_without_peers(driver, "m1")
    assert driver.recommended_plan().method is RecoveryMethod.RESTORE

    driver.start("m2", "m3")
    driver.wait_until_healthy("m1", "m2", "m3")
    assert "bootstrapped again" in assert_planning_fails(driver)
    driver.stop("m1", "m2", "m3")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.RESTORE
    assert_healthy(driver)


def test_restores_a_snapshot_that_is_newer_than_the_survivor(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(10)
    driver.stop("m3")
    driver.fill(30)
    driver.take_snapshot()
    driver.fill(5)
    driver.wipe("m1", "m2")

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.RESTORE
    assert_healthy(driver)


def test_member_is_not_started_until_force_new_cluster_is_removed(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3)
    driver.fill(20)
    driver.stop("m3")
    driver.fill(20)
    original_pid = driver.cluster.member("m1").pid
    driver.change_command("m3", lambda args: [*args, "--force-new-cluster"])
    plan = driver.recommended_plan()

    with pytest.raises(HandsNeeded, match="Remove --force-new-cluster from"):
        driver.run(plan)
    driver.change_command("m3", lambda args: args[:-1])
    outcome = driver.resume(plan)

    assert plan.method is RecoveryMethod.REPAIR
    assert outcome.state is RecoveryState.FINISHED
    assert driver.count_lost_keys() == 0
    assert driver.is_running("m3")
    assert driver.cluster.member("m1").pid == original_pid


def test_nospace_is_repaired_without_losing_a_key(make_driver: MakeDriver) -> None:
    driver = make_driver(size=3, quota_bytes=16 << 20)
    driver.fill(20)
    # Fill the quota with the history of one key, which compaction can free.
    with driver.cluster.gateway() as gateway:
        while put_unless_full(gateway, b"/registry/large", b"x" * 500_000):
            pass

    plan = recover_and_check_loss(driver)

    assert plan.method is RecoveryMethod.REPAIR
    assert_healthy(driver)
    assert driver.fill(1) > 0


@pytest.mark.parametrize(("method", "expected_loss"), [(RecoveryMethod.REPLACE, 30), (RecoveryMethod.REBUILD, 5)])
def test_user_chooses_the_method_if_a_snapshot_was_restored_on_only_one_node(
    make_driver: MakeDriver, method: RecoveryMethod, expected_loss: int
) -> None:
    driver = make_driver(size=3)
    tools = StockTools(driver.cluster.binaries)
    driver.fill(10)
    snapshot = tools.save_snapshot(driver.cluster, driver.directory / "saved.db")
    driver.fill(30)  # only m2 and m3 keep these keys
    driver.stop("m2", "m3")
    driver.wipe("m1")
    url = driver.cluster.member("m1").settings.peer_url
    flags = ["--name=m1", f"--initial-cluster=m1={url}", f"--initial-advertise-peer-urls={url}"]
    tools.etcdutl("snapshot", "restore", snapshot, f"--data-dir={driver.data_dir('m1')}", *flags)
    driver.start("m1")
    driver.fill(5)  # only m1 has these keys
    assert_planning_fails(driver)
    driver.options = PlanOptions(method=method, member="m2")

    plan = recover_and_check_loss(driver)

    assert plan.method is method
    assert plan.chosen.target == "m2"
    assert driver.count_lost_keys() == expected_loss
