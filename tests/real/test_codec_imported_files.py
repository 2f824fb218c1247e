"""Files of real members, inside and around a data directory: recognised by their bytes, imported, restored by etcd."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, FileFormat, FileKind, detect_file_kind
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster


def there_and_back(directory: Path, file: Path) -> tuple[Snapshot, Path]:
    """Import a file into a store of its own, and fetch it again."""
    directory.mkdir()
    world = FakeEnvironment(directory, now=datetime.now(UTC))
    world.encoder, world.decoder = EnvelopeEncoder(), EnvelopeDecoder()
    imported = import_file(file, ImportRequest(taken_by="test"), world.catalog, dependencies=world.ports).snapshot
    return imported, world.fetch(imported, directory / "fetched.db").path


def kind_of(path: Path) -> FileKind:
    body = path.read_bytes()
    return detect_file_kind(head=body[:HEAD_BYTES], tail=body[-HEAD_BYTES:], size_bytes=len(body))


@pytest.mark.every_etcd
def test_files_of_a_member_are_recognised_imported_and_restored(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path, stock_tools: StockTools
) -> None:
    """The raw database gets the trailer that etcdutl asks for; what another tool packed comes out bit for bit."""
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        revision = max(gateway.put_through(b"/imported/%d" % (number % 20), b"value " * 80) for number in range(60))
    saved = stock_tools.save_snapshot(cluster, tmp_path / "saved.db").read_bytes()
    cluster.stop()
    member, packed = cluster.members[0].data_dir / "member", tmp_path / "Full-00000000-00000009-1692525600.gz"
    packed.write_bytes(gzip.compress(saved))

    raw, fetched = there_and_back(tmp_path / "raw", member / "snap/db")
    full, unpacked = there_and_back(tmp_path / "full", packed)
    stock_tools.etcdutl("snapshot", "restore", fetched, "--data-dir", tmp_path / "restored")

    ours, theirs = raw.manifest.database, stock_tools.snapshot_status(fetched)
    assert (raw.is_verified, raw.manifest.labels["import.trailer"], ours.live_keys) == (True, "appended", 20)
    assert (theirs["hash"], theirs["revision"], ours.revision) == (ours.status_hash, revision, revision)
    assert unpacked.read_bytes() == saved
    assert (full.manifest.source.platform, len(full.manifest.topology)) == ("etcd-backup-restore", 1)
    assert kind_of(member / "snap/db").format is FileFormat.DATABASE
    assert {kind_of(path).description for path in member.glob("wal/*.wal")} == {"an etcd write-ahead log"}
    assert [kind_of(path).description for path in tmp_path.glob("restored/**/*.snap")] == ["a raft snapshot"]
