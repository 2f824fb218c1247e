"""Reads the facts about a cluster's backups for the commands that run a health check.

A problem with the store becomes part of the facts, so that the members are still checked.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import timedelta

from etcd_dr.cli.cluster_access import cluster_archive, open_selected_store, resolve_cluster_name
from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.errors import EtcdDrError, Failure, StoreError
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.copies import with_copies
from etcd_dr.wiring.stores import open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.defragmentation_record import try_read_maintenance_record
from etcd_dr.workflows.readiness.settings import (
    ClusterStoreState,
    is_main_store_readable,
    lifecycle_problems,
    read_store,
)
from etcd_dr.workflows.snapshots.capacity import check_capacity
from etcd_dr.workflows.snapshots.lost_prefixes import unseal_deletion

_STORE_TIMEOUT = timedelta(seconds=5)
"""The timeout for requests to the store during a health check.

Monitoring systems typically stop a check after about 10 seconds, so an unresponsive store must not use up all of that
time.
"""


class SnapshotFactsReader:
    def __init__(self, target: Target, archive: Archive) -> None:
        self.layout = archive.layout
        self._target = target
        self.archive = archive
        self.pending_error: StoreError | None = None

    def read(self) -> SnapshotFacts:
        """Read information about the cluster's snapshots from the store.

        Errors are recorded in the result instead of being raised. If the store could not be opened, the first call
        reports that error without contacting the store again.
        """
        facts, _ = self.read_with_state()
        return facts

    def read_with_state(self) -> tuple[SnapshotFacts, ClusterStoreState | None]:
        """Return the same facts as `read`, and the state that they come from, which is None after an error."""
        pending_error = self.pending_error
        self.pending_error = None
        if pending_error is not None:
            return self._facts_for_error(pending_error), None
        try:
            reading = read_store(self._target, self.archive, with_recoveries=True)
        except EtcdDrError as error:
            return self._facts_for_error(error), None
        facts = reading.snapshot_facts()
        is_readable = is_main_store_readable(reading.catalog)
        defragmentations = try_read_maintenance_record(self.archive).defragmented if is_readable else ()
        deletion = facts.mass_deletion
        facts = replace(
            facts,
            mass_deletion=self._with_prefixes(deletion) if deletion is not None else None,
            defragmentations=defragmentations,
            lifecycle_problems=tuple(self._lifecycle_problems(reading.catalog)),
            capacity_problems=tuple(self._capacity_problems(reading.catalog)),
        )
        return facts, reading

    def _with_prefixes(self, deletion: MassDeletion) -> MassDeletion:
        from etcd_dr.wiring.sealing import make_unsealer

        return unseal_deletion(deletion, make_unsealer(self._target))

    def _lifecycle_problems(self, catalog: Catalog) -> Iterator[Finding]:
        unreadable = {store.name for store in catalog.stores if store.failure is not None}
        for store, archive in zip(self._target.stores, self.archive.per_store, strict=False):
            if store.name not in unreadable:
                yield from lifecycle_problems(self._target.replace(retention=store.retention), archive, catalog)

    def _capacity_problems(self, catalog: Catalog) -> Iterator[Finding]:
        catalogs = [store.catalog for store in catalog.stores] or [catalog]
        for store, archive, own in zip(self._target.stores, self.archive.per_store, catalogs, strict=False):
            if own is not None:
                yield from check_capacity(self._target, archive, own, store.retention.policy)

    def _facts_for_error(self, error: EtcdDrError) -> SnapshotFacts:
        return SnapshotFacts(store=self.archive.store.url(), failure=Failure.of(error))


def open_snapshot_facts_reader(
    target: Target, context: Context, stack: ExitStack, *, by_members: bool = True
) -> SnapshotFactsReader:
    """Open the store with a short timeout, and return a reader for snapshot metadata.

    The store stays open until `stack` is closed.
    """
    open_error: StoreError | None = None
    cluster = target.effective_name
    store: ObjectStore | None = None
    external_store = target.watched_store
    target = target.replace(
        store=target.require_store().with_max_timeout(_STORE_TIMEOUT),
        watched_store=external_store.with_max_timeout(_STORE_TIMEOUT) if external_store is not None else None,
        copies=tuple(replace(copy, section=copy.section.with_max_timeout(_STORE_TIMEOUT)) for copy in target.copies),
    )
    try:
        target, store = stack.enter_context(open_selected_store(target, context))
        cluster = resolve_cluster_name(target, store, context, by_members=by_members)
    except StoreError as error:  # This error becomes a finding, and the members are still checked.
        open_error = error
    store = store or stack.enter_context(closing(open_store(target.require_store(), context, target.store_keys)))
    archive = cluster_archive(target, store, cluster, context)
    reader = SnapshotFactsReader(target, stack.enter_context(with_copies(archive, target)))
    reader.pending_error = open_error
    return reader
