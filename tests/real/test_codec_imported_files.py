"""Detects, imports and restores the files of a real etcd member."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, FileFormat, FileKind, detect_file_kind
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.external_backups.import_file import ImportRequest, import_file
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("integration")


def import_and_fetch(directory: Path, file: Path) -> tuple[Snapshot, Path]:
    directory.mkdir()
    env = FakeEnvironment(directory, now=datetime.now(UTC))
    env.encoder = EnvelopeEncoder()
    env.decoder = EnvelopeDecoder()
    imported = import_file(file, ImportRequest(taken_by="test"), env.catalog, dependencies=env.ports).snapshot
    return imported, env.fetch(imported, directory / "fetched.db").path


def kind_of(path: Path) -> FileKind:
    body = path.read_bytes()
    return detect_file_kind(head=body[:HEAD_BYTES], tail=body[-HEAD_BYTES:], size_bytes=len(body))


@pytest.mark.every_etcd
def test_member_files_are_detected_imported_and_restored(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path, stock_tools: StockTools
) -> None:
    """A raw database gets the checksum trailer that etcdutl requires. A compressed snapshot is preserved exactly."""
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        revision = max(
            gateway.put_with_retries(b"/imported/%d" % (number % 20), b"value " * 80) for number in range(60)
        )
    saved = stock_tools.save_snapshot(cluster, tmp_path / "saved.db").read_bytes()
    cluster.stop()
    member = cluster.members[0].data_dir / "member"
    packed = tmp_path / "Full-00000000-00000009-1692525600.gz"
    packed.write_bytes(gzip.compress(saved))

    raw, fetched = import_and_fetch(tmp_path / "raw", member / "snap/db")
    full, unpacked = import_and_fetch(tmp_path / "full", packed)
    stock_tools.etcdutl("snapshot", "restore", fetched, "--data-dir", tmp_path / "restored")

    database = raw.manifest.database
    etcdutl_status = stock_tools.snapshot_status(fetched)
    assert raw.is_verified
    assert raw.manifest.labels["import.trailer"] == "appended"
    assert database.live_keys == 20
    assert etcdutl_status["hash"] == database.status_hash
    assert etcdutl_status["revision"] == revision
    assert database.revision == revision
    assert unpacked.read_bytes() == saved
    assert full.manifest.source.platform == "etcd-backup-restore"
    assert len(full.manifest.topology) == 1
    assert kind_of(member / "snap/db").format is FileFormat.DATABASE
    assert {kind_of(path).description for path in member.glob("wal/*.wal")} == {"an etcd write-ahead log"}
    assert [kind_of(path).description for path in tmp_path.glob("restored/**/*.snap")] == ["a raft snapshot"]
