"""Pruning the change log: its settings, object locks, store errors and cancellation."""

from __future__ import annotations

import hashlib
from dataclasses import replace
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.change_log import Segment, SegmentRecord
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog, UncommittedEntry, UnreadableEntry
from etcd_dr.domain.snapshots.hidden import HiddenSnapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, ManifestInvalid, StoreDenied
from etcd_dr.workflows.changes.prune import prune_changes, uncertain_snapshot_names
from etcd_dr.workflows.changes.read import list_changes
from fakes.catalog import daily_snapshots
from fakes.change_log import segment

HOUR = timedelta(hours=1)
AUG_16, AUG_17, AUG_18, AUG_19, AUG_20 = daily_snapshots("2026-08-16", "2026-08-20")


def store_segment(env: FakeEnvironment, base: Snapshot, since_hour: int, until_hour: int) -> Segment:
    """Store a segment with a valid header and an empty payload."""
    listed = segment(base, since=base.taken_at + since_hour * HOUR, until=base.taken_at + until_hour * HOUR)
    digest = Digest.of_sha256(hashlib.sha256(b"").digest())
    header = SegmentRecord(
        cluster=env.layout.cluster,
        stretch=str(base.id),
        first_revision=listed.name.first,
        last_revision=listed.name.last,
        since=listed.name.since,
        until=listed.name.until,
        changes=0,
        plain_digest=digest,
        plain_size_bytes=0,
        stored_digest=digest,
        stored_size_bytes=0,
        stages=(),
        cluster_id=base.summary.cluster_id,
        tool_version="0",
    )
    body = canonical_json(header) + b"\n"
    env.store.add_object(listed.key(env.layout), body)
    return replace(listed, size_bytes=len(body))


def store_redundant_segment(env: FakeEnvironment, base: Snapshot, *, hour: int = 0) -> Segment:
    """Store a one-hour segment and a two-hour segment that contains it. Return the shorter segment."""
    store_segment(env, base, hour, hour + 2)
    return store_segment(env, base, hour, hour + 1)


def test_keeps_the_base_snapshot_while_recording_is_enabled(env: FakeEnvironment) -> None:
    for daily in (AUG_18, AUG_19, AUG_20):
        env.add_stored_snapshot(daily)
    store_segment(env, AUG_18, 0, 1)

    env.apply_retention(RetentionPolicy(keep_last=1), changes=ChangeLogSection(enabled=True))

    assert env.stored_snapshot_ids == [AUG_18.id, AUG_20.id]


def test_retention_ignores_the_log_without_change_log_settings(env: FakeEnvironment) -> None:
    store_redundant_segment(env, AUG_18)

    env.apply_retention(RetentionPolicy(keep_last=1), changes=None)

    assert env.store.deleted == []


def test_log_may_depend_on_unreadable_uncommitted_hidden_and_unsigned_snapshots() -> None:
    catalog = Catalog(
        "prod",
        snapshots=(AUG_20,),
        unreadable=(UnreadableEntry(str(AUG_16.id), ManifestInvalid.code, "invalid JSON"),),
        uncommitted=(UncommittedEntry(str(AUG_17.id), AUG_17.taken_at, object_count=1, size_bytes=10),),
        hidden=(HiddenSnapshot(str(AUG_18.id), AUG_18.taken_at, hidden_at=AUG_20.taken_at),),
        unsigned=(AUG_19,),
    )

    assert set(uncertain_snapshot_names(catalog)) == {str(daily.id) for daily in (AUG_16, AUG_17, AUG_18, AUG_19)}


def test_stops_at_the_first_denied_deletion(env: FakeEnvironment) -> None:
    store_redundant_segment(env, AUG_18)
    store_redundant_segment(env, AUG_19)
    error = StoreDenied("access denied")
    env.store.fail("delete", error)

    outcome = prune_changes(env.archive, planned=(), listed=list_changes(env.archive))

    assert outcome.failure is error
    assert env.store.deleted == []


def test_locked_segment_postpones_only_the_rest_of_its_own_recording(env: FakeEnvironment) -> None:
    locked = store_redundant_segment(env, AUG_18)
    store_redundant_segment(env, AUG_18, hour=2)
    unrelated = store_redundant_segment(env, AUG_19)
    env.store.lock(locked.key(env.layout), until=env.clock.now() + HOUR)

    outcome = prune_changes(env.archive, planned=(), listed=list_changes(env.archive))

    assert [removal.segments for removal in outcome.removed] == [(unrelated,)]
    assert outcome.failure is None


def test_keeps_the_parts_of_a_damaged_merged_segment_and_continues(env: FakeEnvironment) -> None:
    store_segment(env, AUG_18, 0, 1)
    merged = store_segment(env, AUG_18, 0, 2)
    later = store_redundant_segment(env, AUG_18, hour=2)
    env.store.truncate(merged.key(env.layout), size_bytes=10)

    outcome = prune_changes(env.archive, planned=(), listed=list_changes(env.archive))

    assert [removal.segments for removal in outcome.removed] == [(later,)]


def test_checks_for_cancellation_before_deleting_a_segment(env: FakeEnvironment) -> None:
    store_redundant_segment(env, AUG_18)
    listed = list_changes(env.archive)
    env.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        prune_changes(env.archive, planned=(), listed=listed)

    assert env.store.deleted == []
