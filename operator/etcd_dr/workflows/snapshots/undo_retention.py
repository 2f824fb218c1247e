"""Finds and deletes the expired undo records in one store (see domain/retention/undo.py).

The runs of a job are deleted oldest first. Each run lists its predecessors, so `keys undo` rejects a partly deleted job
instead of reverting only a part of it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_dr.domain.keys.undo import UndoRecord
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.undo import expired_jobs, latest_undo_cutoff
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import ManifestInvalid, ObjectLocked, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.removal import delete_committed_data, find_lock, list_removal_records
from etcd_dr.workflows.undo_folders import UndoFolder, list_undo_folders


@dataclass(frozen=True, slots=True)
class PrunedUndoRecords:
    """The deleted runs, or the planned deletions in a dry run. `failure` is a store error other than an object lock."""

    removed: tuple[UndoFolder, ...] = ()
    failure: StoreError | None = None


def find_expired_jobs(
    archive: Archive, catalog: Catalog, folders: Sequence[UndoFolder], *, pruned_ids: Collection[SnapshotId] = ()
) -> list[list[str]]:
    """Return the run IDs of each job in `folders` that has expired in `archive`. The folders can be in any store.

    `pruned_ids` are the snapshots in `catalog` that count as deleted.
    """
    run_ids = {folder.id for folder in folders}
    cutoff = latest_undo_cutoff(catalog, pruned_ids, now=archive.context.clock.now())
    if cutoff is None or all(SnapshotId.parse(run_id).taken_at >= cutoff for run_id in run_ids):
        return []
    deleted_ids = [*pruned_ids, *(removal.snapshot_id for removal in list_removal_records(archive))]
    if not deleted_ids:
        return []
    records: dict[str, UndoRecord | None] = {}
    for folder in folders:
        if folder.is_committed and records.get(folder.id) is None:
            records[folder.id] = _try_read_record(folder)
    remaining = [snapshot for snapshot in catalog.snapshots if snapshot.id not in pruned_ids]
    return expired_jobs(run_ids, records, cutoff=min(cutoff, max(deleted_ids).taken_at), remaining=remaining)


def _try_read_record(folder: UndoFolder) -> UndoRecord | None:
    try:
        return folder.archive.read(UndoRecord, folder.archive.layout.undo_record(folder.id)).unverified
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):
        return None


def prune_undo_records(
    archive: Archive, catalog: Catalog, pruned_ids: Collection[SnapshotId], *, dry_run: bool
) -> PrunedUndoRecords:
    """Delete the expired jobs after the snapshots in `pruned_ids` were deleted. A locked job is left for a later run."""
    removed = []
    try:
        folders = list_undo_folders(archive)
        for run_ids in find_expired_jobs(archive, catalog, list(folders.values()), pruned_ids=pruned_ids):
            runs = [folders[run_id] for run_id in run_ids]
            keys = [key for run in runs for key in run.keys]
            if find_lock(archive.store, keys, now=archive.context.clock.now()) is not None:
                continue
            for run in runs:
                if not dry_run and not _delete_run(run):
                    break
                removed.append(run)
    except StoreError as error:
        return PrunedUndoRecords(tuple(removed), error)
    return PrunedUndoRecords(tuple(removed))


def _delete_run(run: UndoFolder) -> bool:
    """Delete a run's objects, or return False if a hold prevents that."""
    archive = run.archive
    layout = archive.layout
    archive.context.raise_if_cancelled()
    if delete_committed_data(archive, layout.undo_record(run.id), layout.undo_data(run.id)) is not None:
        return False
    try:
        archive.store.delete(layout.undo_outcome(run.id))
    except ObjectLocked:
        if not run.is_committed:
            return False
    archive.emit("undo.pruned", undo_id=run.id, bytes=run.size_bytes)
    return True
