"""Checks that the objects of a backup can be read now, without downloading them.

A listing and a past verification do not show this. The object may since have moved to an archive tier, and the
credentials may lack access to the object or to its server-side encryption key.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, read_object_start


def find_read_failure(archive: Archive, key: str, *, opens: bool = True) -> Failure | None:
    """Return the reason why an object in one store cannot be read, or None if it can. Raises StoreUnreachable.

    Each call requests the metadata. If `opens` is set, the object is also opened, but only until that has succeeded
    once in this process, because providers charge for downloads.
    """
    try:
        entry = archive.store.head(key)
        if entry.archived is not None:
            return entry.archived.failure
        if opens and archive.cache.get(entry) is None:
            read_object_start(archive.store, key, max_bytes=1)
            archive.cache.put(entry, entry)
    except StoreUnreachable:
        raise
    except StoreError as error:
        return Failure.of(error)
    return None


def is_still_archived(archive: Archive, snapshot: Snapshot) -> bool:
    """Return whether a snapshot is archived in one store. An S3 listing shows the archive tier even after rehydration."""
    return (
        snapshot.is_archived and find_read_failure(archive, archive.layout.data(snapshot.id), opens=False) is not None
    )


def with_access_checked(archive: Archive, catalog: Catalog) -> Catalog:
    """Return one store's catalog, with the read failures of the snapshot that a restore would use."""
    source = catalog.newest_verified
    if source is None:
        return catalog
    layout = archive.layout
    files = find_files_snapshot(source, catalog.snapshots)
    has_control_plane_files = files.summary.control_plane_files_bytes is not None
    is_external = source.summary.external_file is not None  # The files of other tools are read only once.
    checked = replace(
        source,
        read_failure=find_read_failure(archive, layout.data(source.id), opens=not is_external),
        control_plane_files_failure=find_read_failure(archive, layout.control_plane_files(files.id))
        if has_control_plane_files
        else None,
    )
    return replace(catalog, snapshots=tuple(checked if other is source else other for other in catalog.snapshots))
