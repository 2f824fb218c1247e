"""Reads past key versions from the WAL in a real member's data directory."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.workflows.keys.wal_history.versions import WalHistory, open_wal
from fakes.data_directory import open_key_history
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdGateway, LocalCluster, to_base64
from real.snapshot_harness import compact_with_retries

pytestmark = pytest.mark.suite("quick")

Versions = dict[tuple[bytes, int], bytes | None]
KEYS = [b"/registry/pods/shop/%d" % number for number in range(8)]


def compare_and_swap(gateway: EtcdGateway, key: bytes, value: bytes | None, *, mod_revision: int) -> int:
    """Write a key as the API server does, or delete it if `value` is None. Return the revision, or 0 on a conflict."""
    change = (
        {"requestDeleteRange": {"key": to_base64(key)}}
        if value is None
        else {"requestPut": {"key": to_base64(key), "value": to_base64(value)}}
    )
    condition = {"target": "MOD", "key": to_base64(key), "mod_revision": str(mod_revision)}
    read = {"requestRange": {"key": to_base64(key)}}
    response = gateway.call("/v3/kv/txn", {"compare": [condition], "success": [change], "failure": [read]})
    return int(response["header"]["revision"]) if response.get("succeeded") else 0


def write_with_conflicts(gateway: EtcdGateway, *, rounds: int) -> Versions:
    """Write like two competing API servers, and return the successful writes."""
    generator = random.Random(7)
    mod_revisions = dict.fromkeys(KEYS, 0)
    written = {}
    for number in range(rounds):
        key = generator.choice(KEYS)
        for value in (b"%d a" % number, b"%d b" % number)[: 1 + (number % 9 == 0)]:
            new_value = None if mod_revisions[key] and number % 7 == 0 else value
            if revision := compare_and_swap(gateway, key, new_value, mod_revision=mod_revisions[key]):
                written[key, revision] = new_value
                last = revision if new_value else 0
        mod_revisions[key] = last
    return written


def by_key_and_revision(changes: Iterator[KeyVersion]) -> Versions:
    return {(version.key, version.revision): version.value for version in changes if version.key != b"/last"}


@contextmanager
def open_second_half_of_wal(directory: Path) -> Iterator[WalHistory]:
    """Simulate a WAL whose first files were purged. etcd does that only after 320 MB, which is too slow for a test."""
    database = directory / "member" / "snap" / "db"
    status = boltdb.examine(database).status
    assert status is not None
    with (
        open_wal(directory / "member" / "wal", stop=lambda: None) as log,
        boltdb.open_versions(database) as versions,
    ):
        del log.steps[: len(log.steps) // 2]
        log.first = log.steps[0][0]
        log.is_complete = False
        yield WalHistory(log, versions, applied=status.consistent_index or 0)


@pytest.mark.every_etcd
def test_compacted_versions_are_read_from_the_wal(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """Covers a running member, a copy without a database, a restored member and a purged WAL.

    A restored member's WAL starts at index 1 like that of a new cluster, but does not contain the restored keys.
    """
    cluster = fresh_cluster(size=1)
    notes = list[str]()
    with cluster.gateway() as gateway:
        written = write_with_conflicts(gateway, rounds=150)
        compact_with_retries(gateway, max(revision for _, revision in written))
        written[b"/late", late := gateway.put(b"/late", b"1")] = b"1"
        gateway.put(b"/last", b"1")  # The WAL may not record the commit of the last entry yet.
    directory = cluster.members[0].data_dir

    with open_key_history(directory) as versions:
        assert by_key_and_revision(versions.changes()) == written
        key, revision = next(pair for pair, value in written.items() if value is None)
        last = max(
            other_revision for other_key, other_revision in written if other_key == key and other_revision < revision
        )
        assert versions.versions_at({key: revision - 1})[key].value == written[key, last]
        assert versions.versions_at({key: revision}) == {}
        live_keys = {*versions.keys(), b"/last"}

    copy = shutil.copytree(directory, tmp_path / "copy")
    (copy / "member" / "snap" / "db").unlink()
    with open_key_history(copy, collect_warnings=notes) as versions:
        assert by_key_and_revision(versions.changes()) == written
        assert len(notes) == 1

    snapshot = stock_tools.save_snapshot(cluster, tmp_path / "db")
    restored = tmp_path / "restored"
    stock_tools.etcdutl("snapshot", "restore", snapshot, "--data-dir", restored)
    with open_key_history(restored) as versions, open_wal(restored / "member" / "wal", stop=lambda: None) as log:
        assert by_key_and_revision(versions.changes()) == {(b"/late", late): b"1"}
        assert set(versions.keys()) == live_keys
        assert log.first == 1
        assert log.is_complete is False

    cluster.stop()
    with open_second_half_of_wal(directory) as versions:
        remaining = by_key_and_revision(versions.changes())
    assert remaining.items() <= written.items()
    assert len(remaining) > len(written) // 2 - 5
