"""Pruning in a real bucket with Object Lock: locked snapshots stay whole and listed, free ones are really gone."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import commit_snapshot
from etcd_dr.workflows.snapshots.retention import apply_retention
from fakes.catalog import moment, snapshot
from fakes.context import fake_context
from real.peers.weed import WeedS3
from real.store_settings import open_bucket, s3_section

LAYOUT = ClusterLayout(prefix="", cluster="prod")
BODY = b"x" * 1000


def put_snapshot(archive: Archive, day: str) -> Snapshot:
    made = snapshot(day, plain=BODY)
    archive.store.put(LAYOUT.data(made.id), BODY, if_absent=True)
    return commit_snapshot(archive, made.manifest, made.verifications)


def test_locked_snapshots_survive_whole_and_a_free_one_leaves_no_version(
    s3_server: WeedS3, s3_bucket: str, tmp_path: Path
) -> None:
    """A legal hold shows only when the data refuses to go; then the manifest is there again, the same bytes."""
    bucket, client = s3_server.make_bucket(f"prune-{s3_bucket}", object_lock=True), s3_server.client()
    with closing(
        open_bucket(s3_section(s3_server, bucket, tmp_path, object_lock_mode="COMPLIANCE", object_lock_for="3d"))
    ) as store:
        locked = put_snapshot(Archive(store, LAYOUT, fake_context()), "2026-08-16")
    with closing(open_bucket(s3_section(s3_server, bucket, tmp_path))) as store:
        archive = Archive(store, LAYOUT, fake_context())
        held, free, newest = (put_snapshot(archive, f"2026-08-{day}") for day in (17, 18, 19))
        client.put_object_legal_hold(Bucket=bucket, Key=LAYOUT.data(held.id), LegalHold={"Status": "ON"})
        others = {each.key: each.size_bytes for each in store.list(LAYOUT.snapshots) if str(free.id) not in each.key}

        outcome = apply_retention(archive, read_catalog(archive), policy=RetentionPolicy(keep_last=1))

        found = read_catalog(Archive(store, LAYOUT, fake_context()))
        assert {each.key: each.size_bytes for each in store.list(LAYOUT.snapshots)} == others
    assert [each.manifest for each in found.snapshots] == [locked.manifest, held.manifest, newest.manifest]
    assert [spared.snapshot_id for spared in outcome.locked] == [locked.id, held.id]
    assert outcome.locked[0].lock.until > moment("2026-08-20")
    assert ([decision.id for decision in outcome.removed], outcome.freed_bytes >= len(BODY)) == ([free.id], True)
    assert not client.list_object_versions(Bucket=bucket, Prefix=LAYOUT.folder(free.id)).get("Versions")
