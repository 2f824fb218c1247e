"""Tests `recover clean` after recoveries of a real cluster. The printed commands are run as they are."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest

from etcd_dr.hints import hint_commands
from real.peers.local_cluster import LocalCluster
from real.recovery_driver import RecoveryDriver
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("recovery")


@pytest.fixture
def driver(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    with RecoveryDriver(fresh_cluster(size=1), tmp_path) as driver:
        yield driver


@pytest.fixture
def three_nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Iterator[RecoveryDriver]:
    with RecoveryDriver(fresh_cluster(), tmp_path) as driver:
        yield driver


def clean(driver: RecoveryDriver, *arguments: str, status: int) -> dict[str, Any]:
    result = driver.cli("recover", "clean", *arguments, "-o", "json")
    assert result.status == status, result.out + result.err
    assert list(differences(examples()["recover clean"], result.document)) == []
    return dict(result.document)


def run_advice(driver: RecoveryDriver, item: dict[str, Any], word: str, *arguments: str) -> None:
    [command] = [command for command in hint_commands(item["next_step"]) if word in command]
    result = driver.cli(*shlex.split(command)[1:], *arguments)
    assert result.status == 0, result.out + result.err


def local_copies(driver: RecoveryDriver) -> list[Path]:
    return list(driver.directory.glob("state/*/recoveries/*/work/*/*"))


def restore_older_snapshot(driver: RecoveryDriver) -> None:
    """Restore while etcd is stopped, so that no safety snapshot has the last five writes."""
    driver.fill(20)
    snapshot = driver.take_snapshot()
    driver.fill(5)
    driver.stop("m1")
    driver.recover("--method", "restore", "--snapshot", str(snapshot.id), "--allow-data-loss")


@contextmanager
def writing(driver: RecoveryDriver) -> Iterator[None]:
    """Keep renewing a key whenever etcd is up, as Kubernetes does."""
    is_done = Event()

    def write() -> None:
        while not is_done.wait(0.005):
            with suppress(Exception), driver.cluster.member("m1").gateway() as gateway:
                gateway.put(b"/heartbeat", b"now")

    writer = Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        is_done.set()
        writer.join()


def empty_store(driver: RecoveryDriver) -> None:
    (driver.directory / "empty").mkdir()
    driver.document["stores"][0]["directory"]["path"] = str(driver.directory / "empty")
    driver.write()


@pytest.mark.suite("integration")
def test_deletes_the_only_copy_only_if_its_recovery_is_selected(driver: RecoveryDriver) -> None:
    restore_older_snapshot(driver)

    refused = clean(driver, "--yes", "--allow-data-loss", status=1)

    assert refused["deleted"] == []
    assert [item["node"] for item in refused["kept"]] == ["m1", None]
    assert driver.set_aside_directories("m1")
    assert local_copies(driver)
    run_advice(driver, refused["kept"][0], "--allow-data-loss", "--yes")
    assert driver.set_aside_directories("m1") == local_copies(driver) == []
    assert clean(driver, status=0)["deleted"] == []


def test_deletes_the_data_of_a_rollback_that_its_safety_snapshot_has(driver: RecoveryDriver) -> None:
    driver.fill(20)
    snapshot = driver.take_snapshot()
    driver.fill(5)
    _, outcome = driver.recover("--snapshot", str(snapshot.id), "--allow-data-loss")
    assert driver.cli("recover", "clean").status == 64
    preview = clean(driver, "--dry-run", status=0)

    result = clean(driver, "--yes", status=0)

    assert result["deleted"] == preview["deleted"]
    assert "recover undo" in result["warnings"][0]
    assert {item["snapshot_id"] for item in result["deleted"]} == {outcome["report"]["safety_snapshot"]["snapshot_id"]}
    assert driver.set_aside_directories("m1") == local_copies(driver) == []


def test_deletes_the_data_of_all_recoveries_of_a_cluster_that_kept_writing(
    driver: RecoveryDriver,
) -> None:
    driver.fill(20)
    for _ in range(2):
        snapshot = driver.take_snapshot()
        with writing(driver):
            driver.recover("--snapshot", str(snapshot.id), "--allow-data-loss")

    refused = clean(driver, "--yes", status=1)

    assert refused["deleted"] == []
    assert len({item["next_step"] for item in refused["kept"]}) == 1
    run_advice(driver, refused["kept"][0], "--allow-data-loss", "--yes")
    assert driver.set_aside_directories("m1") == local_copies(driver) == []


def test_deletes_the_source_of_a_rebuild_after_its_last_write_was_compacted(three_nodes: RecoveryDriver) -> None:
    driver = three_nodes
    driver.fill(20)
    driver.wipe("m2", "m3")
    driver.recover()
    with driver.cluster.gateway() as gateway:
        revision = gateway.put_with_retries(b"/registry/pods/00019", b"newer")
        gateway.call_with_retries("/v3/kv/compaction", {"revision": revision, "physical": True})
    empty_store(driver)
    driver.stop_all()
    assert driver.cli("recover", "clean", "--yes", "-o", "json").error["code"] == "etcd.no_usable_member"
    assert driver.set_aside_directories("m1")
    driver.recover()

    result = clean(driver, "--yes", status=0)

    assert result["warnings"] == []
    assert {item["snapshot_id"] for item in result["deleted"]} == {None}
    assert driver.set_aside_directories("m1") == local_copies(driver) == []
    assert driver.count_lost_keys() == 0
