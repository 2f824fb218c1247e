"""`snapshot undelete` restores the objects that another client deleted, and keeps etcd-dr's own deletions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.undelete import plan_undelete
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.hidden import HiddenObject, HiddenSnapshot
from fakes.catalog import catalog_of, snapshot, utc_time
from fakes.change_log import segment

LAYOUT = ClusterLayout("etcd", "prod")
OLD = snapshot("2026-08-10T00:00:00Z")
NEWEST = snapshot("2026-08-20T00:00:00Z")
DELETED_AT = utc_time("2026-08-20T12:00:00Z")
EARLIER = DELETED_AT - timedelta(hours=6)
NEWEST_IS_HIDDEN = replace(catalog_of(OLD), hidden=(HiddenSnapshot(str(NEWEST.id), NEWEST.taken_at, DELETED_AT),))
SNAPSHOT_KEYS = [LAYOUT.manifest(NEWEST.id), LAYOUT.data(NEWEST.id), LAYOUT.control_plane_files(NEWEST.id)]


def hidden(key: str, at: datetime | None = DELETED_AT) -> HiddenObject:
    return HiddenObject(key, 1000, "version", modified_at=OLD.taken_at, hidden_at=at, marker_ids=("marker",))


def restored_keys(catalog: Catalog, objects: Sequence[HiddenObject], listed: Sequence[Segment] = ()) -> set[str]:
    return {restored.key for restored in plan_undelete(LAYOUT, catalog, objects, listed).objects}


@pytest.mark.parametrize(
    ("key", "at", "is_restored"),
    [
        (LAYOUT.marker, DELETED_AT, True),
        (LAYOUT.pin(NEWEST.id), DELETED_AT, True),
        (LAYOUT.pin(NEWEST.id), EARLIER, False),
        (LAYOUT.pin(NEWEST.id), None, True),
        (f"{LAYOUT.root}cluster-1.json", DELETED_AT, True),
        (LAYOUT.pin(OLD.id), DELETED_AT, False),
        (f"{LAYOUT.verifications(OLD.id)}stored.json", DELETED_AT, True),
        (f"{LAYOUT.recoveries}20260801-a/plan.json", DELETED_AT, True),
        (f"{LAYOUT.recoveries}lock.json", DELETED_AT, False),
        (LAYOUT.undo_data("20260820T104500Z-0123456789ab"), DELETED_AT, True),
        (f"{LAYOUT.folder(NEWEST.id)}awaited-{OLD.id}.json", EARLIER, False),
        (LAYOUT.decision(NEWEST.taken_at), DELETED_AT, False),
        (LAYOUT.removal_record(OLD.id), EARLIER, False),
    ],
)
def test_objects_that_are_restored_with_a_snapshot(key: str, at: datetime | None, is_restored: bool) -> None:
    objects = [*map(hidden, SNAPSHOT_KEYS), hidden(key, at)]

    assert restored_keys(NEWEST_IS_HIDDEN, objects) == {*SNAPSHOT_KEYS, *([key] if is_restored else [])}


def test_manifest_is_restored_last() -> None:
    plan = plan_undelete(LAYOUT, NEWEST_IS_HIDDEN, [hidden(key) for key in SNAPSHOT_KEYS], [])

    assert [restored.key for restored in plan.batches[-1]] == [LAYOUT.manifest(NEWEST.id)]


def test_change_log_is_restored_without_pruned_and_merged_segments() -> None:
    pruned = segment(OLD, until="2026-08-11T00:00:00Z").key(LAYOUT)
    merged = segment(NEWEST, until="2026-08-20T00:00:10Z").key(LAYOUT)
    deleted = segment(NEWEST, until="2026-08-20T01:00:00Z").key(LAYOUT)
    objects = [hidden(pruned, EARLIER), hidden(merged, EARLIER), hidden(deleted, DELETED_AT - timedelta(minutes=5))]

    assert restored_keys(NEWEST_IS_HIDDEN, objects) == {deleted}


def test_change_log_is_restored_if_no_snapshot_is_hidden() -> None:
    key = segment(NEWEST, until="2026-08-20T01:00:00Z").key(LAYOUT)

    assert restored_keys(catalog_of(OLD, NEWEST), [hidden(key)]) == {key}


def test_gap_in_an_older_recording_is_restored() -> None:
    first = segment(OLD, until="2026-08-11T00:00:00Z")
    second = segment(OLD, since="2026-08-11T00:00:00Z", until="2026-08-12T00:00:00Z").key(LAYOUT)

    assert restored_keys(catalog_of(OLD, NEWEST), [hidden(second)], [first]) == {second}


def test_nothing_is_restored_after_normal_operation() -> None:
    pruned = segment(OLD, until="2026-08-11T00:00:00Z").key(LAYOUT)
    merged = segment(NEWEST, until="2026-08-20T00:00:10Z").key(LAYOUT)
    listed = segment(NEWEST, until="2026-08-20T01:00:00Z")

    assert restored_keys(catalog_of(OLD, NEWEST), [hidden(pruned), hidden(merged)], [listed]) == set()


def test_without_deletion_times_every_useful_segment_is_restored() -> None:
    before_all_snapshots = segment(snapshot("2026-08-01T00:00:00Z"), until="2026-08-02T00:00:00Z").key(LAYOUT)
    old = segment(OLD, until="2026-08-11T00:00:00Z").key(LAYOUT)
    merged = segment(NEWEST, until="2026-08-20T00:00:10Z").key(LAYOUT)
    recent = segment(NEWEST, until="2026-08-20T01:00:00Z").key(LAYOUT)
    objects = [hidden(key, None) for key in (before_all_snapshots, old, merged, recent)]

    assert restored_keys(NEWEST_IS_HIDDEN, objects) == {old, recent}
