"""Each snapshot proves the log of changes that leads to it, or shows that it is wrong; no private key is needed for it."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.protobuf import encoded_field
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LateTime
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from etcd_dr.workflows.snapshots.take import SnapshotOutcome
from fakes.clock import MORNING
from scenarios.world import World

SETTINGS, EVENT, LEASE = b"/registry/configmaps/shop/settings", b"/registry/events/shop/a", b"/registry/leases/node-1"


class ComparedWorld(World):
    """A snapshot, and a recorder behind it. What is written is seen by both, unless a test says otherwise."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.digests = ChangeDigests(directory)
        self.base = self.take().snapshot
        self.digests.begin(self.base.id, after=self.database.revision)

    def write(self, *keys: bytes, deletes: bool = False, recorded_value: bytes = b"as it is") -> None:
        """Write some keys, or delete them, and record one segment of it."""
        first, writer = self.database.revision + 1, PayloadWriter()
        for key in keys:
            at = self.database.delete(key) if deletes else self.database.put(key, b"as it is")
            record = self.database.records[at.to_bytes(8) + b"_" + bytes(8) + b"t" * deletes]
            event = encoded_field(2, record.replace(b"as it is", recorded_value))
            writer.revision([encoded_field(1, 1) + event if deletes else event], received_ms=at)
        self.digests.take_in(writer.payload(), first)

    def snapshot(self) -> SnapshotOutcome:
        self.share(self.database)
        return self.take(hooks=SnapshotHooks(changes=self.digests))

    def compared(self) -> ComparedChanges:
        found = self.snapshot().snapshot.manifest.changes
        assert found is not None
        return found


def test_a_log_agrees_with_the_snapshot_behind_it_whatever_was_compacted(tmp_path: Path) -> None:
    """Each snapshot looks at what came since the one before."""
    world = ComparedWorld(tmp_path)
    begun = world.database.revision
    world.write(LEASE, EVENT, LEASE, SETTINGS)
    world.write(EVENT, deletes=True)
    world.write(LEASE, SETTINGS)
    world.database.compact(world.database.revision - 1)

    first = world.compared()
    world.write(LEASE)
    second = world.compared()

    assert (first.agrees, first.detail, first.stretch) == (True, "", str(world.base.id))
    assert (first.after, first.up_to, first.records) == (begun, begun + 7, 3)
    assert (second.agrees, second.after, second.records) == (True, begun + 7, 1)
    assert world.digests.begin_anew_behind is None


def test_a_record_that_differs_is_told_at_once(tmp_path: Path) -> None:
    """The recording begins anew behind the snapshot that showed it, which is sound itself."""
    world = ComparedWorld(tmp_path)
    world.write(LEASE)
    world.write(SETTINGS, recorded_value=b"as it isn't"[:8])
    world.write(SETTINGS, recorded_value=b"AS IT IS")

    outcome = world.snapshot()

    manifest = outcome.snapshot.manifest
    assert manifest.changes is not None
    assert not manifest.changes.agrees
    assert f"revision {world.database.revision}" in manifest.changes.detail
    assert outcome.snapshot.is_proven
    assert "changes.differ" in world.events.names
    assert any("begins anew" in warning for warning in outcome.warnings)
    assert world.digests.begin_anew_behind == outcome.snapshot

    world.digests.begin(outcome.snapshot.id, after=world.database.revision)
    world.write(LEASE)
    assert world.digests.begin_anew_behind is None
    assert world.compared().agrees


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_record_that_only_the_log_has_is_found(tmp_path: Path, is_compacted: bool) -> None:
    """A compaction explains what was superseded, and nothing else."""
    world = ComparedWorld(tmp_path)
    world.write(LEASE, SETTINGS, LEASE)
    if is_compacted:
        world.database.compact(world.database.revision)
    place = (world.database.revision - 1).to_bytes(8) + b"_" + bytes(8)
    del world.database.records[place]

    found = world.compared()

    assert not found.agrees
    assert "lacks" in found.detail


def test_what_the_log_has_not_come_to_is_left_for_the_next_snapshot(tmp_path: Path) -> None:
    """A segment is closed every few seconds, and a compaction behind the last one explains nothing yet."""
    world = ComparedWorld(tmp_path)
    begun = world.database.revision
    world.write(LEASE, SETTINGS)
    world.database.put(LEASE, b"in a segment that is not closed yet")
    world.database.compact(world.database.revision)

    found = world.compared()

    assert (found.agrees, found.after, found.up_to, found.records) == (True, begun, begun + 2, 1)


def test_a_replica_that_takes_over_claims_only_what_it_recorded(tmp_path: Path) -> None:
    """Behind a hole, too, comparing begins anew."""
    world = ComparedWorld(tmp_path)
    world.write(LEASE, SETTINGS)
    world.digests = ChangeDigests(tmp_path)
    world.digests.begin(world.base.id, after=world.database.revision)
    taken_over_at = world.database.revision
    world.write(LEASE)

    assert world.compared().after == taken_over_at

    world.digests.take_in(b"\xff\xff", world.database.revision + 1)
    world.database.put(LEASE, b"")
    world.write(LEASE)

    assert world.compared().after == world.database.revision - 1


def test_many_changes_wait_on_disk_up_to_a_limit(tmp_path: Path) -> None:
    """The oldest ones are forgotten, and the manifest says from where on was compared."""
    world = ComparedWorld(tmp_path)
    world.digests = ChangeDigests(tmp_path, most_changes=8, in_memory=4)
    world.digests.begin(world.base.id, after=world.database.revision)
    for _ in range(9):
        world.write(LEASE, SETTINGS)

    found = world.compared()

    assert (found.agrees, found.records) == (True, 10)
    assert found.after == world.database.revision - 10


def test_a_snapshot_tells_when_the_store_was_behind(tmp_path: Path) -> None:
    """Once: what waited meanwhile comes in several pieces, and a store that is as slow as ever is not behind."""
    world, at = ComparedWorld(tmp_path), MORNING
    for after, stored in ((0, 11), (10, 22), (20, 400), (200, 402), (390, 404), (404, 414)):
        world.digests.stored(at + timedelta(seconds=after), at=at + timedelta(seconds=stored))

    assert world.compared().late == (LateTime(since=at + timedelta(seconds=20), until=at + timedelta(seconds=402)),)
    assert world.compared().late == ()
