"""Pruning in a real bucket with Object Lock."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from fakes.catalog import snapshot, utc_time
from fakes.context import fake_context
from real.peers.weed import WeedS3
from real.store_settings import open_bucket, s3_section

pytestmark = pytest.mark.suite("stores")

LAYOUT = ClusterLayout(prefix="", cluster="prod")
BODY = b"x" * 1000


def put_snapshot(archive: Archive, day: str) -> Snapshot:
    template = snapshot(day, plain=BODY)
    archive.store.put(LAYOUT.data(template.id), BODY, if_absent=True)
    return commit_snapshot(archive, template.manifest, template.verifications)


def test_keeps_locked_snapshots_intact_and_deletes_all_versions_of_others(
    s3_server: WeedS3, s3_bucket: str, tmp_path: Path
) -> None:
    """A legal hold is detected only when deleting the data fails. The manifest is then restored unchanged."""
    bucket = s3_server.make_bucket(f"prune-{s3_bucket}", object_lock=True)
    client = s3_server.client()
    with closing(
        open_bucket(s3_section(s3_server, bucket, tmp_path, object_lock_mode="COMPLIANCE", object_lock_for="3d"))
    ) as store:
        locked = put_snapshot(Archive(store, LAYOUT, fake_context()), "2026-08-16")
    with closing(open_bucket(s3_section(s3_server, bucket, tmp_path))) as store:
        archive = Archive(store, LAYOUT, fake_context())
        on_hold, unlocked, newest = (put_snapshot(archive, f"2026-08-{day}") for day in (17, 18, 19))
        client.put_object_legal_hold(Bucket=bucket, Key=LAYOUT.data(on_hold.id), LegalHold={"Status": "ON"})
        expected_sizes = {
            entry.key: entry.size_bytes for entry in store.list(LAYOUT.snapshots) if str(unlocked.id) not in entry.key
        }

        outcome = apply_retention(archive, read_catalog(archive), policy=RetentionPolicy(keep_last=1))

        catalog = read_catalog(Archive(store, LAYOUT, fake_context()))
        assert {entry.key: entry.size_bytes for entry in store.list(LAYOUT.snapshots)} == expected_sizes
    assert [entry.manifest for entry in catalog.snapshots] == [locked.manifest, on_hold.manifest, newest.manifest]
    assert [skipped.snapshot_id for skipped in outcome.locked] == [locked.id, on_hold.id]
    assert outcome.locked[0].lock.until > utc_time("2026-08-20")
    assert [decision.id for decision in outcome.removed] == [unlocked.id]
    assert outcome.freed_bytes >= len(BODY)
    assert not client.list_object_versions(Bucket=bucket, Prefix=LAYOUT.folder(unlocked.id)).get("Versions")
