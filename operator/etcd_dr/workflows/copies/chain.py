"""Keeps the chain of signed snapshots complete in a store that receives copies.

Each signed manifest refers to its predecessors. If a store has neither a predecessor nor its removal record, the
predecessor is reported as vanished. A store therefore needs a removal record for each predecessor that it will never
receive. It must not get one for a snapshot that it has lost, because that record would hide the loss.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import NewestSnapshots, RemovedSnapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, ObjectExists, ObjectLocked, ObjectMissing
from etcd_dr.workflows.archive import Archive, ParallelReader
from etcd_dr.workflows.copies.awaited import AwaitedSnapshots
from etcd_dr.workflows.copies.folder import read_source_record
from etcd_dr.workflows.copies.inventory import StoreInventory
from etcd_dr.workflows.copies.objects import (
    SourceFailed,
    from_any_source,
    may_hold,
    path_of,
    put_verified,
    replace_verified,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.ownership import read_sources, usable_sources
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.folders import parse_folder_name
from etcd_dr.workflows.snapshots.removal import build_removal_record, list_removal_records, write_removal_record


class ChainKeeper:
    """Writes the removal records and `newest.json` that a destination needs."""

    def __init__(self, sources: Sequence[StoreInventory], destination: StoreInventory, outcome: CopyOutcome) -> None:
        self._sources = sources
        self._destination = destination
        self._archive = destination.archive
        self._outcome = outcome
        self.awaited = AwaitedSnapshots(destination)
        self._newest_ids = _read_newest_ids(self._archive)
        self.expected_ids = self._newest_ids | _predecessor_ids(destination.catalog.trusted)
        """The snapshots that the destination referred to before this run."""

    def copy_removals_before(self, snapshot: Snapshot) -> None:
        """Copy the removal records of the snapshot's deleted predecessors, and await its other predecessors."""
        for name in sorted(_predecessor_ids([snapshot])):
            is_held = name in self._destination.folders or name in self._outcome.copied
            may_be_lost = name in self.expected_ids and name not in self.awaited.ids
            if parse_folder_name(name) and not (is_held or may_be_lost or self._ensure_removal(name)):
                self.awaited.add(name, referrer=snapshot.id)

    def copy_late_removals(self, held_ids: Collection[str]) -> None:
        """Copy the removal records of predecessors that the sources deleted while they were waiting to be copied."""
        for name in sorted(self.awaited.ids):
            if name in held_ids or self._ensure_removal(name):
                self.awaited.settle(name)

    def _ensure_removal(self, name: str) -> bool:
        """Copy a removal record if no source holds the snapshot. Return whether the destination then has the record."""
        snapshot_id = parse_folder_name(name)
        holders = (source.archive for source in self._sources if name in source.folders)
        if snapshot_id is None or any(may_hold(holder, snapshot_id, self._outcome) for holder in holders):
            return False
        _copy_removal([source.archive for source in self._sources], self._archive, snapshot_id, self._outcome)
        return self._archive.size_of(self._archive.layout.removal_record(snapshot_id)) is not None

    def record_skipped(self, skipped: Mapping[str, Snapshot], *, copied: Iterable[Snapshot]) -> None:
        """Write removal records for the referenced snapshots that the destination's retention policy does not keep."""
        for name in sorted((self.expected_ids | _predecessor_ids(copied)) & skipped.keys()):
            removal = build_removal_record(
                skipped[name],
                at=self._archive.context.clock.now(),
                by="retention",
                reason="not copied, because this store's retention policy does not keep the snapshot",
            )
            write_removal_record(self._archive, removal, is_last_try=True)
            self.awaited.settle(name)

    def copy_newest(self, held_ids: Collection[str]) -> None:
        """Copy `newest.json` if it is more recent in a source, and the destination has the snapshots that it lists."""
        path = path_of(self._archive, self._archive.layout.newest)
        for source in self._sources:
            try:
                body, loaded = read_source_record(source.archive, NewestSnapshots, path)
            except SourceFailed:
                continue
            if (newest := loaded.record) is None:
                continue
            ids = {snapshot.id for snapshot in newest.snapshots}
            superseded = _predecessor_ids(source.snapshots[name].snapshot for name in ids & source.snapshots.keys())
            is_newer = _latest_time(ids) > _latest_time(self._newest_ids) or bool(superseded & self._newest_ids)
            if is_newer and ids.issubset(held_ids):
                with suppress(ObjectLocked):  # A write-once store cannot update the record, and does not need it.
                    replace_verified(self._archive, path, body)
                self._newest_ids = ids


def copy_removal_history(sources: Sequence[Archive], destination: CopyDestination) -> CopyOutcome:
    """Copy the removal records of all deleted snapshots, so that monthly reports stay complete after a move."""
    outcome = CopyOutcome()
    archive = destination.archive
    sources = usable_sources(sources, destination, outcome)
    catalog = read_catalog(archive, with_verifications=False)
    excluded = _read_newest_ids(archive) | _predecessor_ids(catalog.trusted)
    excluded |= {snapshot.summary.id for snapshot in catalog.all_snapshots}
    excluded |= {hidden.snapshot_id for hidden in catalog.hidden}
    excluded |= {str(removal.snapshot_id) for removal in list_removal_records(archive)}
    for inventory in read_sources(sources, StoreInventory.read, outcome):
        excluded |= inventory.folders.keys()
    listings = read_sources(sources, list_removal_records, outcome)
    if outcome.source_errors:  # The unavailable source may still hold some of these snapshots.
        return outcome
    ids = {removal.snapshot_id for listing in listings for removal in listing}
    pool = ParallelReader(archive.store)

    def copy(snapshot_id: SnapshotId) -> None:
        key = archive.layout.removal_record(snapshot_id)
        with reporting_problems(archive, path_of(archive, key), outcome):
            pool.request(key, lambda: _copy_removal(sources, archive, snapshot_id, outcome))

    pool.read_all(copy, sorted(snapshot_id for snapshot_id in ids if str(snapshot_id) not in excluded))
    return outcome


def _copy_removal(sources: Sequence[Archive], archive: Archive, snapshot_id: SnapshotId, outcome: CopyOutcome) -> None:
    path = path_of(archive, archive.layout.removal_record(snapshot_id))
    try:
        body, _ = from_any_source(sources, lambda source: read_source_record(source, RemovedSnapshot, path), outcome)
    except SourceFailed as failure:
        if isinstance(failure.error, ObjectMissing | ManifestInvalid):
            return
        raise
    with suppress(ObjectExists):
        put_verified(archive, path, body)
        outcome.records += 1


def _predecessor_ids(snapshots: Iterable[Snapshot]) -> set[str]:
    return {reference.id for snapshot in snapshots for reference in snapshot.summary.previous or ()}


def _latest_time(snapshot_ids: Iterable[str]) -> str:
    return max((snapshot_id.partition("-")[0] for snapshot_id in snapshot_ids), default="")


def _read_newest_ids(archive: Archive) -> set[str]:
    with suppress(ObjectMissing, ManifestInvalid):
        if (newest := archive.read(NewestSnapshots, archive.layout.newest).record) is not None:
            return {snapshot.id for snapshot in newest.snapshots}
    return set()
