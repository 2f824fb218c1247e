"""Finds deleted snapshots that a bucket still keeps because of versioning or soft delete.

Snapshot folders and removal records are listed first (one request per 1,000 entries). Any incomplete folders that
etcd-dr did not delete are then examined.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.layout import CONTROL_PLANE_FILES_NAME, DATA_NAME, MANIFEST_NAME, SnapshotId
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, RemovedSnapshot
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenObject, HiddenSnapshot, first_deletion_time
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES
from etcd_dr.errors import StoreDenied, StoreError, StoreUnreachable
from etcd_dr.ports.object_store import BucketStore
from etcd_dr.workflows.archive import Archive, LoadedRecord, ParallelReader
from etcd_dr.workflows.snapshots.folders import SnapshotFolder, parse_folder_name

_FOLDERS_PER_PAGE = 100
"""The approximate number of deleted snapshots that fit on one page of an object version listing.

A page has 1,000 versions, and a deleted snapshot has about five objects and five delete markers.
"""


def with_hidden_snapshots(archive: Archive, catalog: Catalog, folders: Sequence[SnapshotFolder]) -> Catalog:
    """Return a copy of the catalog that also lists the hidden snapshots.

    `folders` contains the snapshot folders from which the catalog was built. Store errors are recorded in the catalog
    instead of being raised, because the visible snapshots are still usable.
    """
    bucket = archive.store
    if not isinstance(bucket, BucketStore):
        return catalog
    is_versioned = None
    try:
        is_versioned = bucket.is_versioned()
        if is_versioned is False:
            return catalog
        return replace(catalog, hidden=_find_hidden(archive, bucket, catalog, folders))
    except StoreError as error:
        return replace(catalog, hidden_check_failure=_describe_failure(error, is_versioned=is_versioned))


def check_version_listing(archive: Archive) -> HiddenCheckFailure | None:
    bucket = archive.store
    is_versioned = None
    try:
        if isinstance(bucket, BucketStore) and (is_versioned := bucket.is_versioned()) is not False:
            next(bucket.list_versioned_folders(archive.layout.snapshots), None)
    except StoreError as error:
        return _describe_failure(error, is_versioned=is_versioned)
    return None


def has_hidden_manifest(archive: Archive, snapshot_id: SnapshotId) -> bool:
    """Return whether a snapshot's manifest is hidden.

    Such a snapshot can be mistaken for an interrupted upload. Returns False if permission to list object versions is
    denied. Raises StoreError for other failures.
    """
    bucket = archive.store
    if not isinstance(bucket, BucketStore) or bucket.is_versioned() is False:
        return False
    try:
        is_hidden = any(bucket.list_hidden(archive.layout.manifest(snapshot_id)))
    except StoreDenied:
        return False
    return is_hidden and archive.size_of(archive.layout.removal_record(snapshot_id)) is None


def _find_hidden(
    archive: Archive, bucket: BucketStore, catalog: Catalog, folders: Sequence[SnapshotFolder]
) -> tuple[HiddenSnapshot, ...]:
    layout = archive.layout
    names = {name for name in bucket.list_versioned_folders(layout.snapshots) if parse_folder_name(name)}
    incomplete = names - _complete_folders(catalog, folders)
    if not incomplete:
        return ()
    candidates = sorted(incomplete - _removed_by_etcd_dr(archive, bucket, catalog, incomplete))

    prefixes = [f"{layout.snapshots}{name}/" for name in candidates]
    if len(prefixes) > len(names) // _FOLDERS_PER_PAGE + 1:
        prefixes = [layout.snapshots]
    hidden_objects: defaultdict[str, dict[str, HiddenObject]] = defaultdict(dict)
    for prefix in prefixes:
        for hidden in bucket.list_hidden(prefix):
            name, _, object_name = hidden.key.removeprefix(layout.snapshots).partition("/")
            hidden_objects[name][object_name] = hidden

    listed = {folder.name: folder for folder in folders}
    snapshots = (_hidden_snapshot(name, hidden_objects[name], listed.get(name)) for name in candidates)
    return tuple(snapshot for snapshot in snapshots if snapshot is not None)


def _complete_folders(catalog: Catalog, folders: Iterable[SnapshotFolder]) -> set[str]:
    with_control_plane_files = {
        snapshot.summary.id
        for snapshot in catalog.all_snapshots
        if snapshot.summary.control_plane_files_bytes is not None
    }
    complete = set()
    for folder in folders:
        lacks_control_plane_files = (
            folder.name in with_control_plane_files and folder.find(CONTROL_PLANE_FILES_NAME) is None
        )
        if folder.manifest is not None and folder.find(DATA_NAME) is not None and not lacks_control_plane_files:
            complete.add(folder.name)
    return complete


def _hidden_snapshot(
    name: str, hidden: Mapping[str, HiddenObject], listed: SnapshotFolder | None
) -> HiddenSnapshot | None:
    """Return the hidden snapshot, or None if undeleting its objects would not restore a complete snapshot."""
    for required in (MANIFEST_NAME, DATA_NAME):
        if required not in hidden and (listed is None or listed.find(required) is None):
            return None
    parts = [hidden[part] for part in (MANIFEST_NAME, DATA_NAME, CONTROL_PLANE_FILES_NAME) if part in hidden]
    if not parts:
        return None
    deleted_at = first_deletion_time(parts)
    hidden_at = deleted_at or min(part.modified_at for part in parts)
    return HiddenSnapshot(name, SnapshotId.parse(name).taken_at, hidden_at, has_exact_time=deleted_at is not None)


def _removed_by_etcd_dr(archive: Archive, bucket: BucketStore, catalog: Catalog, names: set[str]) -> set[str]:
    """Return the snapshot IDs in `names` that have a removal record.

    Hidden records are included. If trusted signers are configured, signatures are verified so that a
    forged record cannot conceal the loss of a snapshot. To reduce requests, this is done only for snapshots that are in
    `catalog.vanished` or are newer than `catalog.newest`.
    """
    layout = archive.layout
    keys = {name: layout.removal_record(SnapshotId.parse(name)) for name in names}
    listed_keys = {entry.key for entry in archive.store.list(layout.removed)}
    hidden_records: dict[str, HiddenObject] = {}
    if not listed_keys.issuperset(keys.values()):
        hidden_records = {hidden.key: hidden for hidden in bucket.list_hidden(layout.removed)}
    removed = {name for name, key in keys.items() if key in listed_keys or key in hidden_records}
    if not archive.store.signatures.are_required:
        return removed

    def is_signed(name: str) -> bool:
        key = keys[name]
        try:
            if key in hidden_records:
                body = reader.request(
                    key, lambda: bucket.get_hidden(hidden_records[key], limit_bytes=MAX_MANIFEST_BYTES)
                )
            else:
                body = reader.request(key, lambda: archive.store.get(key, limit_bytes=MAX_MANIFEST_BYTES))
        except StoreUnreachable:
            raise
        except StoreError:
            return False
        return LoadedRecord(archive, RemovedSnapshot, key, body).signature.status is SignatureStatus.SIGNED

    reader = ParallelReader(archive.store)
    newest_id = catalog.newest.summary.id if catalog.newest is not None else ""
    vanished = {snapshot.snapshot_id for snapshot in catalog.vanished}
    names_to_check = sorted(name for name in removed - archive.cache.removed if name > newest_id or name in vanished)
    for name, has_signature in zip(names_to_check, reader.read_all(is_signed, names_to_check), strict=True):
        if not has_signature:
            removed.remove(name)
    return removed


def _describe_failure(error: StoreError, *, is_versioned: bool | None) -> HiddenCheckFailure:
    return HiddenCheckFailure(error.code, error.message, error.next_step, is_versioned)
