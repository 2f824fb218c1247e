"""Checks that a cluster's stores allow the reads and writes of a restore."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from etcd_dr.domain.changes.change_log import ChangeLog, Segment
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.readiness.kit import passed_check, warning_check
from etcd_dr.domain.readiness.redundancy import SnapshotPresence, evaluate_redundancy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, ObjectMissing, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive, read_object_start
from etcd_dr.workflows.clusters import read_extended_marker
from etcd_dr.workflows.fallback import call_store, try_each_store
from etcd_dr.workflows.snapshots.store_check import check_save_access, check_upload_access


def check_each_store(archive: Archive, catalog: Catalog, snapshot: Snapshot | None) -> Iterator[Finding]:
    """Yield one check per store, or none if there are no copies. Problems are warnings, because one store suffices."""
    redundancy = evaluate_redundancy(catalog, snapshot)
    if redundancy is None:
        return
    for store, listing, state in zip(archive.per_store, catalog.stores, redundancy.stores, strict=True):
        name = f"store {store.name}"
        if listing.failure is not None:
            detail = f"{listing.url} could not be read and may hold newer data: {listing.failure.message}"
            yield warning_check(name, detail, listing.failure.next_step)
        elif snapshot is None:
            yield warning_check(name, f"{listing.url} has no usable snapshot")
        elif state.presence in (SnapshotPresence.MISSING, SnapshotPresence.DAMAGED):
            next_step = hint("Copy it from another store:", ShellCommand(f"etcd-dr snapshot copy --to {store.name}"))
            yield warning_check(name, f"snapshot {snapshot.id} is {state.presence} in {listing.url}", next_step)
        else:
            yield _check_access(store, snapshot, name=name, url=listing.url)


def _check_access(store: Archive, snapshot: Snapshot, *, name: str, url: str) -> Finding:
    try:
        raise_if_unreadable(store, snapshot)
    except StoreError as error:
        return warning_check(name, f"cannot read snapshot {snapshot.id} from {url}: {error.message}", error.next_step)
    if problem := find_write_problem(store):
        return warning_check(name, f"cannot write to {url}: {problem}", "Use credentials with write access.")
    return passed_check(name, f"{url} has snapshot {snapshot.id} and is writable")


def check_markers(archive: Archive, catalog: Catalog) -> Iterator[Finding]:
    """Warn about each unusable `cluster.json`. A restore needs it to save snapshots and register the new cluster ID."""
    unreadable_stores = {store.name for store in catalog.stores if store.failure is not None}
    for store in archive.per_store:
        if store.name in unreadable_stores:
            continue
        try:
            call_store(store, read_extended_marker)
        except (StoreError, ManifestInvalid) as error:
            yield warning_check("cluster.json", f"a restore cannot save its results: {error}", error.next_step)


def raise_if_unreadable(archive: Archive, snapshot: Snapshot) -> None:
    """Raise StoreError unless a store can provide the start of the snapshot's data."""
    try_each_store(
        archive,
        lambda store: read_object_start(store.store, store.layout.data(snapshot.id), max_bytes=1),
        description=f"snapshot {snapshot.id}",
        item=snapshot.summary.id,
    )


def raise_if_log_unreadable(archive: Archive, log: ChangeLog, catalog: Catalog) -> None:
    """Raise StoreError if a restore could not start to replay the change log.

    The oldest segment of the replay is tested, because lifecycle rules archive objects by age.
    """
    latest = log.latest(catalog.snapshots)
    if latest is not None and latest.segments:
        with suppress(ObjectMissing):  # The segment was merged after the listing.
            try_each_store(archive, partial(_open_segment, latest.segments[0]), description="the change log")


def _open_segment(segment: Segment, store: Archive) -> None:
    read_object_start(store.store, segment.key(store.layout), max_bytes=1)


def find_write_problem(archive: Archive) -> str:
    """Return the reason why no store is writable, or an empty string if any store is."""
    problems = []
    for store in archive.per_store:
        try:
            call_store(store, _raise_if_unwritable)
        except StoreError as error:
            problems.append(str(error))
        else:
            return ""
    return "; ".join(problems)


def _raise_if_unwritable(archive: Archive) -> None:
    try:
        check_save_access(archive, needs_large_uploads=False)
    except ManifestInvalid:  # `check_markers` reports this, and other credentials would not fix it.
        check_upload_access(archive, needs_large_uploads=False)
