"""Tests `recover clean` after recoveries of a real cluster. The printed commands are run as they are."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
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


def empty_store(driver: RecoveryDriver) -> None:
    (driver.directory / "empty").mkdir()
    driver.document["stores"][0]["directory"]["path"] = str(driver.directory / "empty")
    driver.write()


def forget_identity(driver: RecoveryDriver) -> None:
    del driver.document["encryption"]["identity_files"]
    driver.write()


@pytest.mark.suite("integration")
def test_keeps_discarded_writes_until_they_are_imported(driver: RecoveryDriver) -> None:
    restore_older_snapshot(driver)

    refused = clean(driver, "--yes", status=1)
    text = driver.cli("recover", "clean", "--dry-run")

    assert refused["deleted"] == []
    assert [item["node"] for item in refused["kept"]] == ["m1", None]
    assert text.out.count("etcd-dr snapshot import") == 1
    run_advice(driver, refused["kept"][0], "import")
    forget_identity(driver)
    preview = clean(driver, "--dry-run", status=0)
    assert driver.cli("recover", "clean").status == 64
    assert driver.set_aside_directories("m1")
    assert local_copies(driver)

    result = clean(driver, "--yes", status=0)

    assert result["deleted"] == preview["deleted"]
    assert "recover undo" in result["warnings"][0]
    assert driver.set_aside_directories("m1") == local_copies(driver) == []
    assert driver.count_lost_keys() == 5
    assert clean(driver, status=0)["deleted"] == []


def test_deletes_the_data_of_a_rollback_that_its_safety_snapshot_has(driver: RecoveryDriver) -> None:
    driver.fill(20)
    snapshot = driver.take_snapshot()
    driver.fill(5)
    _, outcome = driver.recover("--snapshot", str(snapshot.id), "--allow-data-loss")

    result = clean(driver, "--yes", status=0)

    assert {item["snapshot_id"] for item in result["deleted"]} == {outcome["report"]["safety_snapshot"]["snapshot_id"]}
    assert driver.set_aside_directories("m1") == local_copies(driver) == []


def test_damaged_data_is_deleted_only_on_request(driver: RecoveryDriver) -> None:
    restore_older_snapshot(driver)
    [directory] = driver.set_aside_directories("m1")
    for file in (directory / "member/snap/db", *directory.glob("member/wal/*.wal")):
        file.write_bytes(b"damaged" * 1000)
    empty_store(driver)

    refused = clean(driver, "--yes", status=1)

    assert refused["deleted"] == []
    assert driver.cli("recover", "clean", "--allow-data-loss", "--yes").status == 64
    run_advice(driver, refused["kept"][0], "--allow-data-loss", "--yes")
    assert driver.set_aside_directories("m1") == local_copies(driver) == []


def test_deletes_the_source_of_a_rebuild_after_its_last_write_was_compacted(three_nodes: RecoveryDriver) -> None:
    driver = three_nodes
    driver.fill(20)
    driver.stop("m1")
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
