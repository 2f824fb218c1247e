"""Checks a cluster's other stores for pins and pending copies before a snapshot is deleted from one store.

A store that cannot be read may hold the only pin of any snapshot, so it blocks all deletions.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cached_property, partial
from typing import TypeVar

from etcd_dr.config.target import ClusterStore
from etcd_dr.domain.layout import PIN_NAME, SnapshotId
from etcd_dr.domain.retention.policy import RetentionPlan, decide_retention
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import Failure, ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive, LoadedRecord
from etcd_dr.workflows.snapshots.folders import list_folders
from etcd_dr.workflows.snapshots.pin_records import is_pinned, read_pin_chain
from etcd_dr.workflows.snapshots.removal import list_removal_records
from etcd_dr.workflows.snapshots.retention_rules import rules_in_effect

_ResultT = TypeVar("_ResultT")


class OtherStorePins:
    """The pins that one deletion or pruning run must respect. The stores are listed on first use.

    After a store fails, every lookup raises `error`. A run therefore waits for that store only once, and cannot delete
    a snapshot that its plan showed as skipped. `failures` has the errors of the caller's last reads, by store name. A
    store that was unreachable then is not contacted. `settings` has the retention policies of the stores.
    """

    def __init__(
        self,
        stores: Sequence[Archive] = (),
        *,
        failures: Mapping[str, Failure] | None = None,
        settings: Sequence[ClusterStore] = (),
    ) -> None:
        self._policies = {store.name: store.retention.policy for store in settings}
        self._stores = stores
        self._failures = failures or {}
        self.error: StoreError | None = None

    def find_listed(self, snapshot_id: SnapshotId) -> str | None:
        """Return the name of a store whose pins protected the snapshot when the stores were listed."""
        if self.error is not None:
            raise self.error
        return self._store_by_protected_id.get(str(snapshot_id))

    def find_current(self, snapshot_id: SnapshotId) -> str | None:
        """Like `find_listed`, but also query each store for a pin that was added after the listing."""
        if (name := self.find_listed(snapshot_id)) is not None:
            return name
        has_pin = partial(is_pinned, snapshot_id=snapshot_id)
        return next((store.name for store in self._stores if self._query(store, has_pin)), None)

    def find_awaited(self, catalog: Catalog, plan: RetentionPlan, *, now: datetime) -> dict[SnapshotId, str]:
        """Return the reason to keep each expired snapshot that another store would keep, but has not received yet."""
        expired_ids = {decision.id for decision in plan.removed}
        copyable_ids = expired_ids & {snapshot.id for snapshot in catalog.trusted if not snapshot.is_damaged}
        reasons: dict[SnapshotId, str] = {}
        for store in self._stores:
            if not copyable_ids or store.name not in self._policies or self.error is not None:
                continue
            policy = rules_in_effect(catalog, store.name, self._policies[store.name], None, is_early=True).policy
            if wanted_ids := copyable_ids - {d.id for d in decide_retention(catalog, policy, now=now).removed}:
                with suppress(StoreError):  # `error` now blocks all deletions.
                    missing_ids = wanted_ids - self._query(store, _list_received_ids)
                    reasons |= dict.fromkeys(missing_ids, f"not copied to {store.name} yet")
        return reasons

    @cached_property
    def _store_by_protected_id(self) -> dict[str, str]:
        names: dict[str, str] = {}
        for store in self._stores:
            names |= dict.fromkeys(self._query(store, _list_protected_ids), store.name)
        return names

    def _query(self, store: Archive, request: Callable[[Archive], _ResultT]) -> _ResultT:
        failure = self._failures.get(store.name)
        if failure is not None and failure.code == StoreUnreachable.code:
            self.error = _unknown_pins_error(store.name, StoreUnreachable(failure.message))
            raise self.error
        try:
            return request(store)
        except StoreError as error:
            self.error = _unknown_pins_error(store.name, error)
            raise self.error from error


def _list_received_ids(store: Archive) -> set[SnapshotId]:
    """Return the IDs of the snapshots that a store holds or has deleted."""
    held_ids = {folder.snapshot_id for folder in list_folders(store)[0] if folder.manifest is not None}
    return held_ids | {removal.snapshot_id for removal in list_removal_records(store)}


def _list_protected_ids(store: Archive) -> set[str]:
    """Return the IDs of the protected snapshots. A pin counts even if the pin or the manifest is invalid."""
    ids = set()
    for folder in list_folders(store)[0]:
        stored = folder.find(PIN_NAME)
        if stored is None or (body := read_pin_chain(store, folder.snapshot_id).body) is None:
            continue
        ids.add(folder.name)
        with suppress(ManifestInvalid):
            pin = LoadedRecord(store, Pin, stored.key, body).record
            if pin is not None and pin.history_id:
                ids.add(pin.history_id)
    return ids


def _unknown_pins_error(store: str, cause: StoreError) -> StoreError:
    return type(cause)(
        f"cannot check for a pin in {store}: {cause.message}",
        next_step=hint(
            f"Snapshots are kept until the pins in all stores can be read. If {store} is permanently lost, remove it "
            "from the cluster's configuration. Otherwise, restore access to the store and check it:",
            ShellCommand(f"etcd-dr config check --store {shlex.quote(store)}"),
        ),
    )
