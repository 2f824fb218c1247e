"""The threads that run the jobs of a cluster that has copies.

Each store has its own threads for reading its catalog, copying snapshots, copying the change log and verification. A
slow store therefore delays only its own jobs, and a large snapshot does not delay the change log.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial

from etcd_dr.operator.copies import StoreCopier
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import ClusterState
from etcd_dr.operator.stores import StoreScope

_POLL_SECONDS = 2.0  # a poll checks only the leadership and the cached state
_READ_RETRY_SECONDS = 30.0


class CopyLoops:
    """The background threads of all stores of one cluster. There are none if the cluster has no copies."""

    def __init__(self, scope: ClusterScope, copiers: Sequence[StoreCopier]) -> None:
        self._scope = scope
        self._readers: list[BackgroundLoop] = []
        self._workers: list[BackgroundLoop] = []
        self._stale: set[StoreScope] = set()
        for copier in copiers:
            store = copier.store
            self._readers.append(self._loop("catalog", store, partial(self._read, store)))
            self._workers += [
                self._loop("snapshots", store, copier.copy_snapshots),
                self._loop("changes", store, copier.copy_changes, on_stop=copier.copy_last_changes),
                self._loop("maintenance", store, copier.maintain),
            ]
        if copiers:
            scope.board.on_change(self._on_change)

    def start(self) -> None:
        self.refresh()
        for loop in (*self._readers, *self._workers):
            loop.start()

    def refresh(self) -> None:
        """Reread the copies in the background."""
        self._stale.update(self._scope.stores[1:])
        for reader in self._readers:
            reader.wake()

    def request_stop(self) -> None:
        """Copy the last segments and stop. Call this method after the recorder has stopped."""
        for loop in (*self._readers, *self._workers):
            loop.request_stop()

    def join(self, *, deadline: float) -> None:
        """Wait for the writing threads until the monotonic time `deadline`, then abandon them."""
        for loop in self._workers:
            loop.join(max(0.0, deadline - time.monotonic()))

    def _read(self, store: StoreScope) -> float:
        """Read a store on request. An unreadable store is retried sooner, so that it can catch up.

        While the main store is unreadable, the status of the change log comes from the listings of the copies, so they
        are read just as often.
        """
        replaces_main = store.has_change_log and self._scope.main.condition.read_failure is not None
        if store in self._stale or store.condition.read_failure is not None or replaces_main:
            self._stale.discard(store)
            self._scope.try_read_catalog(store)
        return _READ_RETRY_SECONDS

    def _on_change(self, before: ClusterState, after: ClusterState) -> None:
        if after.cluster == self._scope.cluster and before.stores is not after.stores:
            for loop in self._workers:
                loop.wake()

    def _loop(
        self, job: str, store: StoreScope, work: Callable[[], float | None], on_stop: Callable[[], None] = lambda: None
    ) -> BackgroundLoop:
        return BackgroundLoop(
            f"copy-{job}-{self._scope.cluster}-{store.name}",
            work,
            interval=_POLL_SECONDS,
            on_error=lambda error: log_failure(
                self._scope.context.events, "copy.job_failed", error, level="error", **store.labels
            ),
            on_stop=on_stop,
        )
