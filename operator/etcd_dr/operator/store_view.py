"""Publishes the cached contents of a cluster's stores as one status. This module makes no requests.

An unreadable store contributes nothing, because a recovery could not use it either. If no store is readable, the last
known status is kept.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from hashlib import sha256
from threading import Lock
from typing import Any

from etcd_dr.domain.changes.change_log import ChangeLog, Segment
from etcd_dr.domain.copies.catalog import combine_catalogs
from etcd_dr.domain.copies.foreign import OwnerEvidence, is_foreign_store
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.operator.copies import current_recovery
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.errors import Failure, StoreMisconfigured, StoreUnreachable
from etcd_dr.operator.status import StatusBoard
from etcd_dr.operator.stores import StoreScope
from etcd_dr.ports.context import Clock

_NOT_READ = Failure("store.not_asked", "the store has not been read yet")
_NOT_RESPONDING = Failure(StoreUnreachable.code, "the store is not responding")


class StoreView:
    """Updates the `StatusBoard` whenever a store's cached state changes. This class is thread-safe."""

    def __init__(self, stores: Sequence[StoreScope], board: StatusBoard, clock: Clock) -> None:
        self._stores = stores
        self._main = stores[0]
        self._has_copies = len(stores) > 1
        self._cluster = self._main.archive.cluster
        self._board = board
        self._clock = clock
        self._lock = Lock()
        for store in stores:
            store.on_read = self._publish_contents
            if self._has_copies:
                store.on_update = self._publish_conditions

    def ownership_error(self, store: StoreScope) -> StoreMisconfigured | None:
        """Return an error if a copy is known to contain the backups of another etcd cluster."""
        owner = OwnerEvidence.of_marker(self._main.marker)
        if not is_foreign_store(OwnerEvidence.of_marker(store.marker), owner=owner):
            return None
        return StoreMisconfigured(
            f"the store contains the backups of a different etcd cluster than store {self._main.name}",
            subject=store.name,
            next_step="Give each etcd cluster its own name, or use another prefix for this store.",
        )

    def _publish_conditions(self) -> None:
        with self._lock:
            conditions = tuple(map(self._condition_of, self._stores))
            self._board.update(self._cluster, stores=conditions, is_failed_over=self._main.rejects_snapshots)

    def _publish_contents(self, read_fields: Mapping[str, Any]) -> None:
        with self._lock:
            conditions = {store: self._condition_of(store) for store in self._stores}
            main = conditions[self._main]
            fields: dict[str, Any] = {"stores": tuple(conditions.values())} if self._has_copies else {}
            # Wait for the main store's first result, or a new, empty copy would suggest that there are no backups.
            if main.catalog is not None or main.read_failure is not None:
                fields |= {"store_read_attempted": True, "store_failure": main.read_failure}
                fields |= self._content_fields(conditions)
            self._board.update(self._cluster, **{**fields, **read_fields})

    def _content_fields(self, conditions: Mapping[StoreScope, StoreCondition]) -> dict[str, Any]:
        readable = [store for store, condition in conditions.items() if condition.is_readable]
        if not readable:
            return {}
        first = readable[0]
        fields: dict[str, Any] = {
            "catalog": conditions[first].catalog,
            "catalog_read_at": conditions[first].read_at,
            "store_digest": first.digest,
            "recovery": first.recovery,
            "changes_failure": first.changes_failure,
            "watching_since": first.marker.created_at if first.marker is not None else None,
            "registered_cluster_ids": first.marker.etcd_cluster_ids if first.marker is not None else (),
            "marker_failure": first.marker_failure if first is self._main else None,
        }
        if listings := [store.segments for store in readable if store.segments is not None]:
            fields["changes"] = ChangeLog.of(set[Segment]().union(*listings))
        if self._has_copies:
            catalogs = [_store_catalog(store, condition) for store, condition in conditions.items()]
            fields["catalog"] = combine_catalogs(catalogs, now=self._clock.now()).seen_from(
                first.archive.list_members()
            )
            digests = [(store.name, store.digest) for store in readable]
            fields["store_digest"] = sha256(repr(digests).encode()).hexdigest()[:16]
            fields["recovery"] = replace(first.recovery, value=None)
            if recovery := current_recovery(filter(None, map(self._recovery_in, readable))):
                fields["recovery"] = ProbeResult(recovery)
        return fields

    def _recovery_in(self, store: StoreScope) -> MonitoredRecovery | None:
        """Ignore the lock that a finished recovery left in a copy that was unreachable at the time."""
        recovery = store.recovery.value
        if recovery is None or store is self._main:
            return recovery
        return None if recovery.state is MonitoredRecoveryState.LOCKED and recovery.started_at else recovery

    def _condition_of(self, store: StoreScope) -> StoreCondition:
        if (error := self.ownership_error(store)) is not None:
            return StoreCondition(store.name, read_failure=Failure.of(error))
        since = store.reading_since
        if since is not None and self._clock.now() - since > self._board.of(self._cluster).terms.reading_max_age:
            return replace(store.condition, read_failure=_NOT_RESPONDING)
        return store.condition


def _store_catalog(store: StoreScope, condition: StoreCondition) -> StoreCatalog:
    url = store.archive.store.url(store.archive.layout.root)
    if condition.is_readable:
        return StoreCatalog(store.name, url, catalog=condition.catalog)
    return StoreCatalog(store.name, url, failure=condition.read_failure or _NOT_READ)
