"""Restores of a real etcd after the loss of its main store."""

from __future__ import annotations

import shlex
import shutil
import uuid
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyrage
import pytest

from builders.command_line import CommandResult
from etcd_dr.adapters.context import SystemClock
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.hints import hint_commands
from etcd_dr.wiring.stores import layout_of, open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.context import fake_context
from real.local_nodes import LocalNodes
from real.operator_process import OperatorUnderTest
from real.peers.azurite import Azurite
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.weed import WeedS3
from real.quiet_cron import cron_of_half_a_day_ago
from real.slow_machine import LONG_ETCD_TIMEOUTS
from real.store_settings import s3_section

pytestmark = pytest.mark.suite("stores")


def read_all_keys(cluster: LocalCluster) -> list[dict[str, str]]:
    """Return each key under /registry with its value and revisions."""
    with cluster.gateway() as gateway:
        everything = {"key": to_base64(b"/registry/"), "range_end": to_base64(b"/registry0")}
        return gateway.call_with_retries("/v3/kv/range", everything)["kvs"]


def configure_stores(nodes: LocalNodes, *, main, offsite) -> None:
    nodes.document["stores"] = [{"name": "main", **main}, {"name": "offsite", "prefix": "copies", **offsite}]
    nodes.document["clusters"][0].update(store="main", copies=[{"store": "offsite"}])
    nodes.document["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    nodes.write()


def restore_after_the_stop(nodes: LocalNodes, *flags: object) -> CommandResult:
    """Run an unattended restore, which must stop because of the main store, and then the command that it prints."""
    next_step = nodes.cli("restore", "--yes", *flags, "-o", "json").error["next_step"]
    assert "store main cannot be read" in next_step
    [command] = [command for command in hint_commands(next_step) if "etcd-dr restore" in command]
    return nodes.cli(*shlex.split(command)[1:], "--yes")


def test_restores_to_the_last_recorded_second_from_azure_after_losing_s3_and_all_members(
    fresh_cluster: Callable[..., LocalCluster], fresh_s3: Callable[..., WeedS3], azurite: Azurite, tmp_path: Path
) -> None:
    identity = pyrage.x25519.Identity.generate()
    (tmp_path / "age.key").touch(mode=0o600)
    (tmp_path / "age.key").write_text(str(identity))
    nodes = LocalNodes(fresh_cluster(size=3), tmp_path, encryption={"recipients": [str(identity.to_public())]})
    s3 = fresh_s3()
    bucket = s3_section(s3, s3.make_bucket("backups"), tmp_path / "keys")
    container = azurite.settings(azurite.make_container(f"copy-{uuid.uuid4().hex}"), tmp_path / "keys")
    configure_stores(
        nodes, main={"s3": bucket.model_dump(mode="json", exclude_unset=True)}, offsite={"azure": container}
    )
    with nodes.cluster.gateway() as gateway:
        for number in range(20):
            gateway.put_with_retries(b"/registry/%d" % number, b"in the snapshot")

    directory = tmp_path / "operator"
    directory.mkdir()
    recording = {"schedule": {"cron": cron_of_half_a_day_ago()}, "change_log": {"enabled": True, "interval": "1s"}}
    config = nodes.document | {
        "clusters": [nodes.document["clusters"][0] | recording],
        "scratch_dir": str(directory),
        "operator": {"listen": "127.0.0.1:0"},
        "status_page": {"enabled": False},
    }
    with OperatorUnderTest(directory, config) as operator:
        operator.wait_for_event("snapshot.committed")
        with nodes.cluster.gateway() as gateway:
            gateway.call_with_retries("/v3/kv/deleterange", {"key": to_base64(b"/registry/0")})
            gateway.put_with_retries(b"/registry/1", b"updated after the snapshot")
            revision = gateway.put_with_retries(b"/registry/last", b"created after the snapshot")
        expected = read_all_keys(nodes.cluster)
        operator.wait_for(
            lambda: can_restore(nodes.document["stores"][1], revision), "last write in the copy", every=0.5
        )
    s3.kill()
    shutil.rmtree(s3.directory / "data")
    nodes.wipe("m1", "m2", "m3")

    result = restore_after_the_stop(nodes, "--identity", tmp_path / "age.key")

    assert result.status == 0, result.err
    assert "store main could not be read and may hold newer data" in result.err
    assert read_all_keys(nodes.cluster) == expected
    [recovery] = nodes.cli("recover", "status", "--state-dir", tmp_path / "other", "-o", "json").document["recoveries"]
    assert recovery["state"] == "finished"


def can_restore(store_settings: dict[str, Any], revision: int) -> bool:
    section = StoreSection(**store_settings)
    context = fake_context(clock=SystemClock())
    with closing(open_store(section, context, None)) as store:
        archive = Archive(store, layout_of(section, "prod"), context)
        return read_change_log(archive).at_revision(revision, read_catalog(archive).snapshots) is not None


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> LocalNodes:
    """A single member with one snapshot in each of two directory stores."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    nodes.document["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    nodes.write()
    nodes.fill_and_save()
    shutil.copytree(tmp_path / "store", tmp_path / "offsite/copies")
    configure_stores(
        nodes,
        main={"directory": {"path": str(tmp_path / "store")}},
        offsite={"directory": {"path": str(tmp_path / "offsite")}},
    )
    return nodes


def test_rolls_back_with_a_safety_snapshot_in_the_copy_if_the_main_store_lacks_credentials(
    nodes: LocalNodes, tmp_path: Path
) -> None:
    bucket = {"bucket": "backups", "endpoint": "http://127.0.0.1:1", "credentials_file": str(tmp_path / "lost")}
    nodes.document["stores"][0] = {"name": "main", "s3": bucket}
    nodes.write()
    with nodes.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/registry/later", b"possibly in a snapshot in the main store")

    dry_run = nodes.cli("restore", "--dry-run", "-o", "json")
    result = restore_after_the_stop(nodes, "--allow-data-loss")

    warnings = {check["name"]: check["detail"] for check in dry_run.document["checks"] if check["result"] != "passed"}
    assert dry_run.status == 1
    assert warnings.keys() == {"store main", "plan"}
    assert "may hold newer data" in warnings["store main"]
    assert result.status == 0, result.err
    assert len(list(tmp_path.glob("offsite/copies/v1/prod/snapshots/*/manifest.json"))) == 3


@pytest.mark.suite("integration")
def test_restore_from_a_selected_copy_is_journaled_in_both_stores(nodes: LocalNodes, tmp_path: Path) -> None:
    expected = read_all_keys(nodes.cluster)
    with nodes.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/registry/unwanted", b"only in the main store")
    assert nodes.cli("snapshot", "save", "--store", "main").status == 0
    nodes.wipe("m1")

    result = nodes.cli("restore", "--yes", "--store", "offsite")

    assert result.status == 0, result.err
    assert read_all_keys(nodes.cluster) == expected
    (tmp_path / "etcd-dr.yaml").unlink()
    for store in (tmp_path / "store", tmp_path / "offsite/copies"):
        status = nodes.cli("recover", "status", "--store", store, "--state-dir", tmp_path / "other", "-o", "json")
        assert [recovery["state"] for recovery in status.document["recoveries"]] == ["finished"]


@pytest.mark.suite("integration")
def test_lock_in_a_copy_blocks_restores_and_defragmentation(nodes: LocalNodes, tmp_path: Path) -> None:
    lock = RecoveryLock(recovery_id="other", by="bob@office", place="/state", since=datetime.now(UTC))
    recoveries = tmp_path / "offsite/copies/v1/prod/recoveries"
    recoveries.mkdir()
    (recoveries / "lock.json").write_text(lock.model_dump_json())

    restore = nodes.cli("restore", "--yes", "--allow-data-loss", "--store", "main", "-o", "json")
    defragment = nodes.cli("members", "defragment", "--yes")

    assert restore.error["code"] == "recovery.locked"
    assert "a recovery started by bob@office" in defragment.out + defragment.err
