"""Chooses the store that receives new change log segments.

Segments go to the main store until it fails, and then to the first working copy. They return to the main store only
after the copy job (operator/copies.py) has brought it up to date. That job also shows that the store accepts writes
again, so the recorder does not wait for a failed store repeatedly.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import TypeVar

from etcd_dr.adapters.stores.time_limited import TimeLimitedObjectStore
from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.copies.foreign import OwnerEvidence, foreign_store_error, is_foreign_store
from etcd_dr.errors import EtcdDrError
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.stores import StoreScope
from etcd_dr.workflows.archive import Archive

_ResultT = TypeVar("_ResultT")

_MAX_LAG_AT_RETURN = timedelta(minutes=1)
"""Under constant load, the main store may always lack the newest segment."""


class SegmentFailover:
    """Maintains `ClusterScope.segment_store`. Without copies, that is always the main store."""

    def __init__(self, scope: ClusterScope, is_store_fault: Callable[[StoreScope, EtcdDrError], bool]) -> None:
        self._scope = scope
        self._is_store_fault = is_store_fault
        self._first_in_copy: Segment | None = None
        """The first segment that the main store missed."""
        self._last: Segment | None = None
        self._last_candidate = scope.main
        self._time_limited = {store: TimeLimitedObjectStore(store.archive.store) for store in scope.stores}

    def choose_first_store(self) -> StoreScope:
        """Select the working store whose change log ends last. Raises StoreError if no store can be read."""
        scope = self._scope
        if scope.has_copies:
            self.run(scope.read_catalog)
            for store in scope.readable_stores:
                if _is_ahead(store, scope.segment_store):
                    self._switch_to(store)
        return scope.segment_store

    def run(self, action: Callable[[StoreScope], _ResultT], *, cluster_id: str | None = None) -> _ResultT:
        """Call `action` with one store after another, and select the first store for which it succeeds.

        `cluster_id` identifies the recorded etcd cluster. A copy that belongs to another cluster is skipped.
        """
        scope = self._scope
        if not scope.has_copies:
            return action(scope.main)
        errors: dict[StoreScope, EtcdDrError] = {}
        candidates = self._candidates()
        self._last_candidate = candidates[-1]
        for store in candidates:
            try:
                if store is not scope.main:
                    self._check_owner(store, cluster_id)
                result = action(store)
            except EtcdDrError as error:
                if not self._is_store_fault(store, error):
                    raise
                errors[store] = error
                if store is scope.main:
                    self._first_in_copy = None
                continue
            for failed, cause in errors.items():
                log_failure(scope.context.events, "recording.store_failed", cause, level="warning", **failed.labels)
            self._switch_to(store)
            return result
        raise errors.get(scope.main) or errors[scope.segment_store]

    def archive_for_upload(self, store: StoreScope) -> Archive:
        """Return the archive to which an action of `run` uploads segments.

        A bucket retries an upload for minutes, so the upload is abandoned sooner if another store can be tried. It is
        harmless if the upload still succeeds, because segments can overlap.
        """
        if store is self._last_candidate:
            return store.archive
        return replace(store.archive, store=self._time_limited[store])

    def on_segment_saved(self, store: StoreScope, segment: Segment) -> None:
        self._switch_to(store)
        self._last = segment
        self._first_in_copy = None if store is self._scope.main else self._first_in_copy or segment
        self._scope.on_segment_saved(segment)

    def _candidates(self) -> list[StoreScope]:
        """Return the stores to try. An unreadable store is skipped until `CopyLoops` has read it again."""
        scope = self._scope
        current = scope.segment_store
        preferred = scope.main if self._has_main_caught_up() else current
        stores = [store for store in (preferred, *scope.failover_order()) if store.condition.read_failure is None]
        return list(dict.fromkeys([*stores, current]))

    def _has_main_caught_up(self) -> bool:
        """Return whether the main store has received segments from the copy, and is at most slightly behind."""
        until = self._scope.main.condition.changes_until
        if until is None or self._first_in_copy is None or self._last is None:
            return False
        needed = max(self._first_in_copy.name.until, self._last.name.until - _MAX_LAG_AT_RETURN)
        return until >= needed.replace(microsecond=0)

    def _check_owner(self, store: StoreScope, cluster_id: str | None) -> None:
        scope = self._scope
        if store is not scope.segment_store:
            scope.read_catalog(store)
        evidence = OwnerEvidence(store.marker.etcd_cluster_ids if store.marker else (), store.condition.catalog)
        # A restore can give the cluster a new ID, which the copy does not list yet.
        ids = scope.main.marker.etcd_cluster_ids if scope.main.marker else tuple(filter(None, [cluster_id]))
        if is_foreign_store(evidence, owner=OwnerEvidence(ids, scope.main.condition.catalog)):
            raise foreign_store_error(store.name, main_store=scope.main.name)

    def _switch_to(self, store: StoreScope) -> None:
        scope = self._scope
        if store is not scope.segment_store:
            scope.segment_store = store
            if store is scope.main:
                store.archive.emit("recording.returned")
            else:
                store.archive.emit("recording.failed_over", level="warning")


def _is_ahead(store: StoreScope, other: StoreScope) -> bool:
    until = store.condition.changes_until
    other_until = other.condition.changes_until
    return until is not None and (other_until is None or until > other_until)
