"""`etcd-dr` recovers real members whose files a power cut has damaged."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from builders.torn_database import zero_newest_root_page
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local.nodes import open_local
from etcd_dr.adapters.nodes.member_files import read_member_list
from etcd_dr.errors import NothingPossible, SnapshotDamaged
from real.member_log import wait_until_exited
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver, database_of, fill_and_commit

pytestmark = pytest.mark.suite("recovery")

MakeDriver = Callable[..., RecoveryDriver]


@pytest.fixture
def make_driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[MakeDriver]:
    with ExitStack() as stack:

        def make(size: int = 1) -> RecoveryDriver:
            cluster = fresh_cluster(size=size, flags=("--snapshot-count=20",))
            return stack.enter_context(RecoveryDriver(cluster, tmp_path))

        yield make


def zero_database(driver: RecoveryDriver, name: str = "m1") -> None:
    database = database_of(driver, name)
    database.write_bytes(bytes(database.stat().st_size))


def revert_database_and_crash(driver: RecoveryDriver, content: bytes) -> None:
    driver.cluster.kill()
    database_of(driver).write_bytes(content)
    driver.start("m1")
    wait_until_exited(driver.cluster.member("m1"))


def restart_the_wal(driver: RecoveryDriver) -> None:
    """Restore the cluster, so that the new WAL lacks the existing keys, as it does after its first file is purged."""
    driver.take_snapshot()
    driver.wipe("m1")
    driver.recover()


def empty_the_store(driver: RecoveryDriver) -> None:
    for entry in Path(driver.document["stores"][0]["directory"]["path"]).iterdir():
        shutil.rmtree(entry)


def remove_etcd_program(driver: RecoveryDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ETCD_DR_TOOLS_DIR", "ETCD_DR_ETCD_DIRS"):
        monkeypatch.delenv(name, raising=False)
    tools = driver.directory / "tools-without-etcd"
    tools.mkdir()
    for program in filter(None, (driver.cluster.binaries.etcdutl, driver.cluster.binaries.etcdctl)):
        (tools / program.name).symlink_to(program)
    driver.document["tools"]["directories"] = [str(tools)]
    driver.write()


@pytest.mark.suite("integration")
def test_torn_database_is_recovered_without_a_backup(make_driver: MakeDriver) -> None:
    driver = make_driver()
    fill_and_commit(driver, 30)
    fill_and_commit(driver, 1)
    driver.cluster.kill()
    zero_newest_root_page(database_of(driver))
    damaged = database_of(driver).read_bytes()

    plan, _ = driver.recover()

    assert driver.count_lost_keys() == 0
    assert plan["chosen"]["loss"]["text"].startswith("none found")
    [old_data] = driver.set_aside_directories("m1")
    assert (old_data / "member/snap/db").read_bytes() == damaged


def test_wal_is_preferred_to_a_snapshot_that_is_newer_than_the_database(make_driver: MakeDriver) -> None:
    driver = make_driver()
    old_database = fill_and_commit(driver, 30)
    driver.fill(30)
    driver.take_snapshot()
    driver.fill(30)
    revert_database_and_crash(driver, old_database)

    plan, _ = driver.recover()

    assert plan["chosen"]["way"] == "rebuild"
    assert driver.count_lost_keys() == 0


def test_last_write_of_three_torn_members_is_kept(make_driver: MakeDriver) -> None:
    driver = make_driver(3)
    fill_and_commit(driver, 30)
    fill_and_commit(driver, 1)
    driver.cluster.kill()
    for name in ("m1", "m2", "m3"):
        zero_newest_root_page(database_of(driver, name))

    driver.recover()

    assert driver.count_lost_keys() == 0


@pytest.mark.suite("crashes")
@pytest.mark.parametrize("is_done", [False, True], ids=["during", "after"])
@pytest.mark.parametrize("step", ["fetch-survivor", "set-data-aside", "place-data", "start-etcd"])
@pytest.mark.parametrize("size", [1, 3])
def test_killed_replay_is_resumed_from_another_machine(
    make_driver: MakeDriver, size: int, step: str, is_done: bool
) -> None:
    driver = make_driver(size)
    fill_and_commit(driver, 30)
    fill_and_commit(driver, 1)
    driver.cluster.kill()
    for member in driver.cluster.members:
        zero_newest_root_page(database_of(driver, member.name))
    damaged = database_of(driver).read_bytes()
    plan = driver.plan()
    document = json.loads(plan.read_text())
    entry = 2 * [planned["kind"] for planned in document["steps"]].index(step) + 2 + is_done
    assert driver.run_until_killed("run", "--plan", str(plan), after_entry=entry)

    result = driver.cli("recover", "resume", document["recovery_id"], "--force-unlock")

    assert result.status == 0, result.err
    assert driver.count_lost_keys() == 0
    [old_data] = driver.set_aside_directories("m1")
    assert (old_data / "member/snap/db").read_bytes() == damaged


def test_survivor_with_a_zeroed_database_is_chosen_over_one_that_lags(make_driver: MakeDriver) -> None:
    driver = make_driver(3)
    driver.fill(10)
    driver.stop("m1")
    driver.fill(10)
    driver.cluster.kill()
    zero_database(driver, "m2")
    zero_database(driver, "m3")

    plan, _ = driver.recover()

    assert plan["chosen"]["target"] != "m1"
    assert driver.count_lost_keys() == 0


def test_stored_snapshot_and_wal_replace_a_zeroed_database(make_driver: MakeDriver) -> None:
    driver = make_driver()
    driver.fill(30)
    restart_the_wal(driver)
    driver.fill(30)
    snapshot = driver.take_snapshot()
    driver.fill(30)
    driver.cluster.kill()
    zero_database(driver)

    plan, _ = driver.recover()

    assert plan["chosen"]["way"] == "rebuild"
    assert any(str(snapshot.id) in reason for reason in plan["chosen"]["reasons"])
    assert driver.count_lost_keys() == 0


def test_snapshot_from_before_the_first_write_in_the_wal_is_continued(make_driver: MakeDriver) -> None:
    driver = make_driver()
    driver.fill(30)
    restart_the_wal(driver)
    empty_the_store(driver)
    time.sleep(1.1)  # The creation time of a data directory has a resolution of one second.
    driver.take_snapshot()
    driver.fill(30)
    driver.cluster.kill()
    zero_database(driver)

    plan, _ = driver.recover()

    assert plan["chosen"]["way"] == "rebuild"
    assert driver.count_lost_keys() == 0


def test_restore_counts_the_writes_in_a_wal_that_continues_no_snapshot(make_driver: MakeDriver) -> None:
    driver = make_driver()
    driver.fill(30)
    restart_the_wal(driver)
    driver.fill(30)
    driver.cluster.kill()
    zero_database(driver)
    [wal] = driver.data_dir("m1").glob("member/wal/*.wal")
    wal.write_bytes(wal.read_bytes().replace(b"value-39", b"VALUE-39"))

    chosen = json.loads(driver.plan("--way", "restore", "--allow-data-loss").read_text())["chosen"]

    assert "the WAL of m1 has at least 20 write requests that cannot be replayed" in chosen["loss"]["text"]


def test_rebuild_asks_for_a_login_first_and_reports_a_replaced_password(
    make_driver: MakeDriver, stock_tools: StockTools
) -> None:
    driver = make_driver()
    driver.fill(5)
    for arguments in ("user add root:secret", "user grant-role root root", "auth enable"):
        stock_tools.etcdctl_with_retries(driver.cluster, *arguments.split())
    driver.cluster.kill()
    zero_database(driver)
    password = driver.directory / "password"
    password.write_text("mistyped")
    login = ("--user", "root", "--password-file", password)

    etcd = driver.document["clusters"][0]["etcd"]
    certificate = {name: etcd.pop(name) for name in ("cert", "key")}
    driver.write()
    dry_run = driver.cli("restore", "--dry-run")
    etcd |= certificate
    driver.write()
    plan = driver.plan(*login, "--ignore-check", "login.password")
    result = driver.cli("recover", "run", "--plan", plan, "--yes", *login)

    assert dry_run.status != 0
    assert "--user NAME --password-file FILE" in " ".join((dry_run.out + dry_run.err).split())
    assert result.status == 0, result.err
    assert "Check the password of etcd user root" in result.out


def test_plan_counts_the_writes_that_it_cannot_replay_without_etcd(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver()
    old_database = fill_and_commit(driver, 30)
    driver.fill(45)
    revert_database_and_crash(driver, old_database)
    remove_etcd_program(driver, monkeypatch)

    chosen = json.loads(driver.plan().read_text())["chosen"]

    assert chosen["loss"]["text"].startswith("up to 45 writes in the WAL of m1")
    assert any("cannot find etcd" in reason for reason in chosen["reasons"])


def test_snapshot_is_not_recommended_if_only_a_missing_program_prevents_the_replay(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver()
    driver.fill(30)
    driver.take_snapshot()
    driver.fill(30)
    driver.cluster.kill()
    zero_database(driver)
    remove_etcd_program(driver, monkeypatch)

    plan = driver.cli("recover", "plan")
    restore = driver.cli("restore", "--yes")

    assert (plan.status, restore.status) == (NothingPossible.exit_status, NothingPossible.exit_status)
    assert "cannot find etcd" in plan.err
    assert "--allow-data-loss" in restore.err


def test_missing_program_is_named_if_there_is_no_snapshot(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver()
    driver.fill(30)
    driver.cluster.kill()
    zero_database(driver)
    remove_etcd_program(driver, monkeypatch)

    result = driver.cli("restore", "--yes")

    assert "cannot find etcd" in result.err
    assert "Look for a backup" not in result.err


def test_intact_survivor_is_recommended_if_the_unreplayed_members_have_no_later_write(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver(3)
    fill_and_commit(driver, 30)
    driver.cluster.kill()
    zero_database(driver, "m1")
    zero_database(driver, "m2")
    remove_etcd_program(driver, monkeypatch)

    assert json.loads(driver.plan().read_text())["chosen"]["target"] == "m3"


def test_outdated_database_is_detected_before_etcd_has_crashed(make_driver: MakeDriver) -> None:
    driver = make_driver()
    old_database = fill_and_commit(driver, 30)
    driver.fill(45)
    driver.cluster.kill()
    database_of(driver).write_bytes(old_database)

    plan, _ = driver.recover()

    assert plan["chosen"]["way"] == "rebuild"
    assert driver.count_lost_keys() == 0


def test_conversion_writes_no_file_if_it_could_have_more_writes(
    make_driver: MakeDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = make_driver()
    old_database = fill_and_commit(driver, 30)
    driver.fill(45)
    revert_database_and_crash(driver, old_database)
    destination = driver.directory / "recovered.db"

    complete = driver.cli("snapshot", "download", driver.data_dir("m1"), "--to", driver.directory / "complete.db")
    remove_etcd_program(driver, monkeypatch)
    partial = driver.cli("snapshot", "download", driver.data_dir("m1"), "--to", destination)

    assert "--bump-revision" in complete.out
    assert "lacks up to 45 writes" in partial.err
    assert not destination.exists()


def test_recovery_changes_no_data_if_the_wal_is_damaged_after_planning(make_driver: MakeDriver) -> None:
    driver = make_driver()
    old_database = fill_and_commit(driver, 30)
    driver.fill(45)
    revert_database_and_crash(driver, old_database)
    plan = driver.plan()
    [wal] = driver.data_dir("m1").glob("member/wal/*.wal")
    wal.write_bytes(wal.read_bytes().replace(b"value-60", b"VALUE-60"))

    result = driver.cli("recover", "run", "--plan", plan, "--yes")

    assert result.status != 0
    assert "cannot recover the member's data up to revision 76" in result.err
    assert driver.set_aside_directories("m1") == []


def test_error_says_what_is_left_if_no_method_is_available(make_driver: MakeDriver) -> None:
    driver = make_driver()
    driver.fill(30)
    restart_the_wal(driver)
    driver.fill(5)
    driver.cluster.kill()
    zero_database(driver)
    empty_the_store(driver)

    result = driver.cli("restore", "--yes")
    download = driver.cli("snapshot", "download", driver.data_dir("m1"), "--to", driver.directory / "partial.db")

    assert result.status == NothingPossible.exit_status
    assert "the database has no valid meta page" in result.err
    assert f"keys list --all --from {driver.data_dir('m1')}" in result.err
    assert "/var/backups" in result.err
    assert " PATH" in result.err
    assert download.status == SnapshotDamaged.exit_status


@pytest.mark.parametrize("damage", ["torn", "zeroed"])
def test_peers_are_found_in_a_damaged_data_directory(make_driver: MakeDriver, damage: str) -> None:
    driver = make_driver(3)
    fill_and_commit(driver, 5)
    fill_and_commit(driver, 1)
    driver.cluster.kill()
    if damage == "torn":
        zero_newest_root_page(database_of(driver))
        shutil.rmtree(driver.data_dir("m1") / "member/wal")
        (driver.data_dir("m1") / "member/wal").mkdir()
    else:
        zero_database(driver)

    with closing(open_local(driver.directory / "nodes", cancellation=CancellationSwitch())) as nodes:
        members = read_member_list(nodes.nodes[0].member_files(deadline=60))

    assert {member.peer_urls[0] for member in members} == {m.settings.peer_url for m in driver.cluster.members}
