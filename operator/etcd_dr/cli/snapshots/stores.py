"""Gives commands separate access to each of a cluster's stores."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace

from etcd_dr.adapters.context import FilteredEventSink
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.error_reporting import exit_status_for_code
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.section import COMMAND_LINE_STORE_NAME, StoreSection
from etcd_dr.config.target import ClusterStore, Target
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog, StoreCatalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure, SnapshotNotFound
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.copies import open_archives
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.outcome import CopyDestination
from etcd_dr.workflows.snapshots.catalog import read_catalog


def open_stores(invocation: Invocation, context: Context) -> AbstractContextManager[ClusterAccess]:
    """Open the cluster with its copies. The caller must report the stores that cannot be read."""
    events = FilteredEventSink(context.events, suppressed_events=frozenset({"store.skipped"}))
    return open_cluster(invocation, replace(context, events=events), all_stores=True)


@contextmanager
def with_unselected_stores(access: ClusterAccess) -> Iterator[Archive]:
    """Extend the archive with the stores that `--store` excluded."""
    target = access.target
    with open_archives(
        target.unselected_stores, access.context, cluster=access.cluster, keys=target.store_keys
    ) as others:
        yield (
            replace(access.archive, name=store_label(target.require_store()), copies=others)
            if others
            else access.archive
        )


def selected_catalog(access: ClusterAccess, combined: Catalog) -> Catalog:
    """Return the catalog in which to look up a snapshot, so that `latest` respects `--store`."""
    if not access.target.unselected_stores:
        return combined
    return combined.stores[0].catalog or read_catalog(access.archive)


def find_in_store(store: StoreCatalog, snapshot_id: SnapshotId) -> Snapshot | None:
    snapshots = store.catalog.all_snapshots if store.catalog is not None else ()
    name = str(snapshot_id)
    return next((snapshot for snapshot in snapshots if snapshot.summary.id == name), None)


@contextmanager
def suggest_other_stores(archive: Archive, others: Sequence[str]) -> Iterator[None]:
    """Explain a failed lookup in a command that uses only one store, although `snapshot list` shows all stores."""
    try:
        yield
    except SnapshotNotFound as error:
        if others:
            flags = " or ".join(f"--store {name}" for name in others)
            error.next_step = hint(
                f"Only {archive.name} was searched. To use another store, specify {flags}.", error.next_step
            )
        raise


def store_failures(catalog: Catalog) -> dict[str, Failure]:
    return {store.name: store.failure for store in catalog.stores if store.failure is not None}


def warn_of_failure(invocation: Invocation, summary: str, failure: Failure, advice: str = "") -> None:
    invocation.warn(invocation.hints.complete(hint(f"{summary}: {failure.message}", failure.next_step, advice)))


def failure_status(failures: Iterable[Failure]) -> int:
    return next((exit_status_for_code(failure.code) for failure in failures), 0)


def store_label(section: StoreSection) -> str:
    """Return a store's configured name, or its URL if the store was specified on the command line."""
    if section.name != COMMAND_LINE_STORE_NAME:
        return section.name
    return location_of(section).url.removeprefix("file://")


def is_same_store(first: StoreSection, second: StoreSection) -> bool:
    """Return whether two stores have the same location. A URL without an endpoint matches any endpoint."""
    if first.directory is not None and second.directory is not None:
        return os.path.realpath(first.directory.path / first.prefix) == os.path.realpath(
            second.directory.path / second.prefix
        )
    if COMMAND_LINE_STORE_NAME in (first.name, second.name):
        return location_of(first).may_equal(location_of(second))
    return location_of(first) == location_of(second)


def copy_destination(target: Target, store: ClusterStore, archive: Archive) -> CopyDestination:
    changes = target.change_log if target.change_log.enabled else None
    is_main = store.name == target.require_store().name
    return CopyDestination(archive, store.retention.policy, changes, requires_trust=is_main)


def find_cluster_destination(invocation: Invocation, section: StoreSection, archive: Archive) -> CopyDestination | None:
    """Return a store with its configured policies, or None if the cluster does not use the store."""
    config = invocation.config()
    for target in resolve_all(config) if config is not None else ():
        for store in target.stores:
            if target.name == archive.cluster and is_same_store(store.section, section):
                return copy_destination(target, store, archive)
    return None
