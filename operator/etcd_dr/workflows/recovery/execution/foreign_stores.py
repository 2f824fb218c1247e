"""Finds the copies that belong to another cluster with the same etcd cluster ID, before a recovery writes to them."""

from __future__ import annotations

from concurrent import futures
from contextlib import suppress

from etcd_dr.concurrency import start_task
from etcd_dr.domain.copies.foreign import OwnerEvidence, is_foreign_store
from etcd_dr.errors import EtcdDrError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import read_all_stores
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.folders import parse_folder_name

_TIMEOUT_SECONDS = 2.0


def mark_foreign_copies(archive: Archive) -> None:
    """Set `availability.is_foreign` on the copies, unless reading the combined catalog has already done so.

    If a comparison fails or takes too long, the copy remains in use. Raises StoreError if no store is reachable.
    """
    if not archive.copies or archive.availability.snapshot_ids:
        return
    # An outage is remembered, so the recovery lock does not wait for the same store again.
    main, *copies = read_all_stores(archive, lambda _: None, description="the cluster's IDs")
    if main.error is not None:
        return
    foreign: list[Archive] = []

    def compare(copy: Archive) -> None:
        with suppress(EtcdDrError):
            if _is_foreign(copy, main.archive):
                foreign.append(copy)

    tasks = [start_task(compare, copy.archive) for copy in copies if copy.error is None]
    futures.wait(tasks, timeout=_TIMEOUT_SECONDS)
    for store in tuple(foreign):  # Late results are ignored, so that the lock and the journal use the same stores.
        store.availability.is_foreign = True


def _is_foreign(copy: Archive, main: Archive) -> bool:
    names = set(filter(parse_folder_name, copy.store.list_folders(copy.layout.snapshots)))
    if not names or names.intersection(main.store.list_folders(main.layout.snapshots)):
        return False  # The usual case does not require the catalogs.
    return is_foreign_store(
        OwnerEvidence(catalog=read_catalog(copy, with_hidden=False)),
        owner=OwnerEvidence(catalog=read_catalog(main, with_hidden=False)),
    )
