"""Cleans up after interrupted uploads of snapshots and undo records.

Only folders that belong to this cluster and have valid names are considered. A folder is deleted only if it is
older than the grace period, because an upload in progress looks the same as an interrupted upload. Just before a folder
is deleted, it is checked again to confirm that it has no manifest. The age must also hold by the store's own clock,
because the local clock may be fast.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import ObjectLocked, StoreError, StoreFull, StoreUnreachable
from etcd_dr.ports.object_store import UnfinishedUpload
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.folders import list_uncommitted, parse_folder_name
from etcd_dr.workflows.snapshots.hidden import has_hidden_manifest
from etcd_dr.workflows.snapshots.removal import sweep_removal_records


@dataclass(frozen=True, slots=True)
class Leftover:
    """An unfinished upload or, if `upload` is None, a snapshot folder without a manifest."""

    name: str
    reason: str
    is_stale: bool
    upload: UnfinishedUpload | None = None
    locked_until: datetime | None = None


@dataclass(frozen=True, slots=True)
class SweepOutcome:
    """The result of cleaning up interrupted uploads. In a dry run, `removed` lists the planned deletions.

    `retained` lists uploads that are too recent or could not be deleted. `failure` is the first store error, ignoring
    object lock errors.
    """

    removed: tuple[Leftover, ...]
    retained: tuple[Leftover, ...]
    locked: tuple[Leftover, ...]
    failure: StoreError | None = None


def sweep_uploads(archive: Archive, *, grace: timedelta, dry_run: bool = False) -> SweepOutcome:
    """Delete expired removal records and any interrupted uploads older than `grace`.

    Raises StoreError if the store is unreachable or cannot be listed.
    """
    now = archive.context.clock.now()
    removed: list[Leftover] = []
    retained: list[Leftover] = []
    locked: list[Leftover] = []
    failure: StoreError | None = None
    leftovers = _find_leftovers(archive, now, grace)
    if not dry_run and any(leftover.is_stale for leftover in leftovers):
        leftovers = _confirm_by_store_clock(archive, leftovers, now, grace)
    for leftover in leftovers:
        if not leftover.is_stale:
            retained.append(leftover)
            continue
        try:
            is_removed = dry_run or _remove_leftover(archive, leftover)
        except ObjectLocked as error:
            locked.append(replace(leftover, reason=f"{leftover.reason}; {error.message}", locked_until=error.until))
            continue
        except StoreUnreachable:
            raise
        except StoreError as error:
            retained.append(replace(leftover, reason=f"{leftover.reason}; {error.message}"))
            failure = failure or error
            continue
        if not is_removed:
            retained.append(leftover)
            continue
        removed.append(leftover)
        if not dry_run:
            archive.emit("upload.swept", snapshot_id=leftover.name, reason=leftover.reason)
    if not dry_run:
        sweep_removal_records(archive)
    return SweepOutcome(tuple(removed), tuple(retained), tuple(locked), failure)


def _find_leftovers(archive: Archive, now: datetime, grace: timedelta) -> list[Leftover]:
    return [*_find_unfinished_uploads(archive, now, grace), *_find_uncommitted_folders(archive, now, grace)]


def _confirm_by_store_clock(
    archive: Archive, leftovers: list[Leftover], now: datetime, grace: timedelta
) -> list[Leftover]:
    """Evaluate the leftovers at the store's time. An object is written only if the stored ones do not show enough."""
    written_at = max((stored.modified_at for stored in archive.store.list(archive.layout.snapshots)), default=None)
    confirmed = _find_leftovers(archive, min(now, written_at), grace) if written_at is not None else []
    recent_names = {entry.name for entry in confirmed if not entry.is_stale}
    if written_at is not None and not any(entry.is_stale and entry.name in recent_names for entry in leftovers):
        return leftovers
    key = archive.layout.data(SnapshotId.create(now, archive.context.tokens.token()))  # Any writer may use this path.
    try:
        archive.store.put(key, b"", if_absent=True)
        store_now = archive.store.head(key).modified_at
    except StoreUnreachable:
        raise
    except StoreFull:  # No upload can be making progress.
        return leftovers
    except StoreError:
        return confirmed
    with suppress(StoreError):
        archive.store.delete(key)
    return _find_leftovers(archive, store_now, grace) if now - store_now > MAX_CLOCK_SKEW else leftovers


def _find_unfinished_uploads(archive: Archive, now: datetime, grace: timedelta) -> Iterator[Leftover]:
    for prefix in (archive.layout.snapshots, archive.layout.undo):
        for upload in archive.store.unfinished_uploads(prefix):
            name = upload.key.removeprefix(prefix).partition("/")[0]
            if (folder := parse_folder_name(name)) is not None:
                age = now - (upload.started_at or folder.taken_at)
                yield Leftover(
                    name, f"unfinished upload, started {format_duration(age)} ago", age > grace, upload=upload
                )


def _find_uncommitted_folders(archive: Archive, now: datetime, grace: timedelta) -> Iterator[Leftover]:
    for entry in list_uncommitted(archive):
        is_stale = entry.is_stale(now=now, grace=grace)
        if is_stale and has_hidden_manifest(archive, SnapshotId.parse(entry.name)):
            reason = "the manifest is hidden (use `etcd-dr snapshot undelete` to restore it)"
            yield Leftover(entry.name, reason, is_stale=False)
            continue
        objects = "1 object" if entry.object_count == 1 else f"{entry.object_count} objects"
        reason = f"{objects} without a manifest, last written {format_duration(now - entry.newest_object_at)} ago"
        yield Leftover(entry.name, reason, is_stale)


def _remove_leftover(archive: Archive, leftover: Leftover) -> bool:
    store = archive.store
    layout = archive.layout
    if leftover.upload is not None:
        store.abort_unfinished(leftover.upload)
        return True
    snapshot_id = SnapshotId.parse(leftover.name)
    if archive.size_of(layout.manifest(snapshot_id)) is not None:
        return False
    for stored in list(store.list(layout.folder(snapshot_id))):
        store.delete(stored.key)
    return True
