"""Data directories of real members: what their logs still have, and what they show of it."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.workflows.keys.wal_history import WalHistory, open_wal
from fakes.data_directory import opened
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import EtcdGateway, LocalCluster, encoded
from real.snapshot_rig import compact_through

Written = dict[tuple[bytes, int], bytes | None]
KEYS = [b"/registry/pods/shop/%d" % number for number in range(8)]


def write(gateway: EtcdGateway, key: bytes, value: bytes | None, *, seen: int) -> int:
    """Write a key as the API server does, or with None delete it; return the revision, 0 where it came too late."""
    change = (
        {"requestDeleteRange": {"key": encoded(key)}}
        if value is None
        else {"requestPut": {"key": encoded(key), "value": encoded(value)}}
    )
    condition = {"target": "MOD", "key": encoded(key), "mod_revision": str(seen)}
    read = {"requestRange": {"key": encoded(key)}}
    said = gateway.call("/v3/kv/txn", {"compare": [condition], "success": [change], "failure": [read]})
    return int(said["header"]["revision"]) if said.get("succeeded") else 0


def write_much(gateway: EtcdGateway, *, rounds: int) -> Written:
    """Write as two API servers that are in each other's way, and return what came to pass."""
    chance, seen, written = random.Random(7), dict.fromkeys(KEYS, 0), {}
    for number in range(rounds):
        key = chance.choice(KEYS)
        for value in (b"%d a" % number, b"%d b" % number)[: 1 + (number % 9 == 0)]:
            wanted = None if seen[key] and number % 7 == 0 else value
            if revision := write(gateway, key, wanted, seen=seen[key]):
                written[key, revision] = wanted
                last = revision if wanted else 0
        seen[key] = last
    return written


def as_written(changes: Iterator[KeyVersion]) -> Written:
    return {(each.key, each.revision): each.value for each in changes if each.key != b"/last"}


@contextmanager
def later_half(directory: Path) -> Iterator[WalHistory]:
    """Lend what is known when etcd has deleted the first files: it does so after 320 MB, which takes too long."""
    database = directory / "member" / "snap" / "db"
    status = boltdb.examine(database).status
    assert status is not None
    with (
        open_wal(directory / "member" / "wal", stop=lambda: None) as log,
        boltdb.open_versions(database) as versions,
    ):
        del log.steps[: len(log.steps) // 2]
        log.first, log.is_complete = log.steps[0][0], False
        yield WalHistory(log, versions, applied=status.consistent_index or 0)


@pytest.mark.quick
@pytest.mark.every_etcd
def test_compacted_versions_are_still_in_the_log(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """Of a running member, of a copy without a database, and where the first files of the log are gone.

    The log of a restored member begins at 1 like a new cluster's, and knows nothing of the keys that were restored.
    """
    cluster, notes = fresh_cluster(size=1), list[str]()
    with cluster.gateway() as gateway:
        written = write_much(gateway, rounds=150)
        compact_through(gateway, max(revision for _, revision in written))
        written[b"/late", late := gateway.put(b"/late", b"1")] = b"1"
        gateway.put(b"/last", b"1")  # whether it is committed stands behind it in the log, or not yet
    directory = cluster.members[0].data_dir

    with opened(directory) as versions:
        assert as_written(versions.changes()) == written
        key, revision = next(pair for pair, value in written.items() if value is None)
        last = max(each for each_key, each in written if each_key == key and each < revision)
        assert (versions.versions_at({key: revision - 1})[key].value, versions.versions_at({key: revision})) == (
            written[key, last],
            {},
        )
        alive = {*versions.keys(), b"/last"}

    copy = shutil.copytree(directory, tmp_path / "copy")
    (copy / "member" / "snap" / "db").unlink()
    with opened(copy, notes=notes) as versions:
        assert (as_written(versions.changes()), len(notes)) == (written, 1)

    snapshot, restored = stock_tools.save_snapshot(cluster, tmp_path / "db"), tmp_path / "restored"
    stock_tools.etcdutl("snapshot", "restore", snapshot, "--data-dir", restored)
    with opened(restored) as versions, open_wal(restored / "member" / "wal", stop=lambda: None) as log:
        assert (as_written(versions.changes()), set(versions.keys())) == ({(b"/late", late): b"1"}, alive)
        assert (log.first, log.is_complete) == (1, False)

    cluster.stop()
    with later_half(directory) as versions:
        found = as_written(versions.changes())
    assert found.items() <= written.items()
    assert len(found) > len(written) // 2 - 5
