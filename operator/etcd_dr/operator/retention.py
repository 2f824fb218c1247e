"""Applies the retention policy of one store, and frees up space if the store is full.

- Retention uses the store's own catalog, plus the last known pins of the cluster's other stores. Before each
  deletion, it also checks every store for a new pin. While a store cannot be read, no snapshot is deleted.
- Pruning is postponed if a running verification or drill does not finish within a few seconds. This avoids blocking the
  snapshot threads, which all clusters share.
- If the store is full, it is pruned and the write is retried once, so that backups do not stop permanently.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from math import inf
from pathlib import Path
from typing import TypeVar

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.operator.copies import with_known_pins
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import EtcdDrError, LocalStorageFull, StoreError, StoreFull
from etcd_dr.operator.jobs import try_lock
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.stores import StoreScope
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, add_free_space_hint, apply_retention
from etcd_dr.workflows.snapshots.slots import sweep_claims
from etcd_dr.workflows.snapshots.sweep import sweep_uploads

SWEEP_INTERVAL = timedelta(hours=6)
_DELETION_LOCK_TIMEOUT_SECONDS = 3.0
_CLEANUP_RETRY_SECONDS = 55.0
_EARLY_RETENTION_RETRY_SECONDS = 24 * 3600.0
_FULL_STORE_UPLOAD_GRACE = timedelta(hours=1)

_ResultT = TypeVar("_ResultT")


class StorePruner:
    """Deletes expired snapshots and interrupted uploads from one store. Public methods are thread-safe.

    The `before_retention` hook can pin a snapshot to protect it from deletion. If the pin cannot be written, the hook
    returns the ID of the snapshot to protect.
    """

    def __init__(
        self, scope: ClusterScope, store: StoreScope, before_retention: Callable[[Term], SnapshotId | None]
    ) -> None:
        self._scope = scope
        self._store = store
        self._before_retention = before_retention
        self.is_pending = False
        """Whether the last attempt to prune was postponed."""
        self._next_cleanup_at = -inf
        self._next_early_retention_at = -inf
        self._waiting_since = scope.context.clock.monotonic()
        self._other_stores = [other for other in scope.stores if other is not store]
        self._blocked_at: datetime | None = None

    @property
    def is_unblocked(self) -> bool:
        """Whether unknown pins blocked the last attempt to prune, and all other stores have been read since."""
        since = self._blocked_at
        read_times = [store.condition.read_at for store in self._other_stores]
        return since is not None and all(read_at is not None and read_at > since for read_at in read_times)

    def prune(self, term: Term) -> None:
        """Apply the retention policy to the cached catalog. Errors are logged."""
        protected_id = self._before_retention(term)
        with self._try_deletion_lock() as acquired:
            catalog = self._store.condition.catalog
            if acquired and catalog is not None:
                self._apply_retention(catalog, term, protected_id=protected_id)

    def sweep(self) -> None:
        with self._scope.job("sweep", self._store), self._store.deletion_lock:
            swept = sweep_uploads(self._store.archive, grace=self._scope.target.upload_grace)
            sweep_claims(self._store.archive)
            if swept.failure is not None:
                raise swept.failure

    def on_snapshot_saved(self) -> None:
        self._next_early_retention_at = -inf
        self._waiting_since = self._scope.context.clock.monotonic()

    def retry_if_full(self, term: Term, write: Callable[[], _ResultT], *, is_saving: bool = False) -> _ResultT:
        """Call `write` and return its result. If the store is full, free up space and retry once.

        Set `is_saving` if `write` stores a new snapshot. This allows interrupted uploads and snapshots that are about
        to expire to be deleted early. If the store is still full, the error is raised with a hint that explains how to
        free up more space.
        """
        scope = self._scope
        try:
            return write()
        except (StoreFull, LocalStorageFull) as error:
            if not self.is_store_full(error):
                raise
            outcome, is_freed = self._free_space(term, is_saving=is_saving)
            if not is_freed:
                add_free_space_hint(error, scope.cluster, self._store.policy, outcome)
                raise

        try:
            return write()
        except (StoreFull, LocalStorageFull) as error:
            if not self.is_store_full(error):
                raise
            if is_saving:
                # Deleting did not help. Either other clients are filling the store, or it retains deleted objects.
                self._next_early_retention_at = scope.context.clock.monotonic() + _EARLY_RETENTION_RETRY_SECONDS
            add_free_space_hint(error, scope.cluster, self._store.policy, outcome)
            raise

    def _free_space(self, term: Term, *, is_saving: bool) -> tuple[RetentionOutcome | None, bool]:
        """Free up space in the store by deleting incomplete uploads and expired snapshots.

        Returns the retention outcome and whether any space was freed. If nothing was deleted, further calls are skipped
        for about a minute, because the change log uploader retries every few seconds.
        """
        scope = self._scope
        now = self._scope.context.clock.monotonic
        if now() < self._next_cleanup_at:
            return None, False
        protected_id = self._before_retention(term)
        with self._try_deletion_lock() as acquired:
            if not acquired:
                return None, False
            outcome = None
            is_freed = False
            if is_saving:
                with scope.job("sweep", self._store):
                    grace = min(scope.target.upload_grace, _FULL_STORE_UPLOAD_GRACE)
                    is_freed = bool(sweep_uploads(self._store.cancellable(term.cancellation), grace=grace).removed)
            with suppress(StoreError):
                outcome = self._apply_retention(
                    scope.read_catalog(self._store),
                    term,
                    protected_id=protected_id,
                    is_full=is_saving and now() >= self._next_early_retention_at,
                )
        if outcome is not None and (outcome.removed or outcome.changes or outcome.undo_records):
            is_freed = True
        if not is_freed:
            self._next_cleanup_at = now() + _CLEANUP_RETRY_SECONDS
        return outcome, is_freed

    @contextmanager
    def _try_deletion_lock(self) -> Iterator[bool]:
        with try_lock(self._store.deletion_lock, seconds=_DELETION_LOCK_TIMEOUT_SECONDS) as acquired:
            self.is_pending = not acquired
            yield acquired

    def _apply_retention(
        self, catalog: Catalog, term: Term, *, protected_id: SnapshotId | None, is_full: bool = False
    ) -> RetentionOutcome | None:
        """Apply the retention policy, but keep the snapshot `protected_id` as if it were pinned.

        Returns the outcome, or None if retention failed before producing a result.
        """
        scope = self._scope
        outcome = None
        if protected_id is not None:
            catalog = catalog.with_pin(
                protected_id,
                Pin(at=scope.now(), by=PINNED_BY, reason="last snapshot before a mass deletion", accepts_history=False),
            )
        others = [store.condition for store in self._other_stores]
        catalog = with_known_pins(catalog, filter(None, (other.catalog for other in others)))
        other_pins = OtherStorePins(
            [store.cancellable(term.cancellation) for store in self._other_stores],
            failures={other.name: other.read_failure for other in scope.state.stores if other.read_failure},
            settings=scope.target.stores,
        )
        with scope.job("retention", self._store):
            outcome = apply_retention(
                self._store.cancellable(term.cancellation),
                catalog,
                policy=self._store.policy,
                is_operator=True,
                changes=scope.target.change_log,
                is_full=is_full,
                waited=timedelta(seconds=scope.context.clock.monotonic() - self._waiting_since),
                other_pins=other_pins,
            )
            scope.count("retention", len(outcome.removed), store=self._store.name, result="removed")
            scope.count("retention", len(outcome.locked), store=self._store.name, result="refused")
            if outcome.removed or outcome.changes:
                scope.read_catalog(self._store)
            if outcome.failure is not None:
                raise outcome.failure
        self._blocked_at = scope.now() if other_pins.error is not None else None
        return outcome

    def is_store_full(self, error: EtcdDrError) -> bool:
        """Return whether an out-of-space error means that the store is full.

        For a directory store, failures to write temporary files on the same file system also count.
        """
        section = next(store for store in self._scope.target.stores if store.name == self._store.name).section.directory
        if isinstance(error, StoreFull) or section is None:
            return isinstance(error, StoreFull)
        with suppress(OSError):
            return Path(error.subject).stat().st_dev == section.path.stat().st_dev
        return False
