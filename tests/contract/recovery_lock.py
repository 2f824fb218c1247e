"""Checks of the recovery lock that the contract suites run on each kind of store."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.recovery.execution.journal import RecoveryLock
from etcd_dr.errors import RecoveryLocked
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.lock import acquire_lock, read_lock, release_lock
from fakes.clock import START_TIME
from fakes.context import fake_context

_LAYOUT = ClusterLayout("backups", "prod")
_CONTENDERS = 4


def _lock(recovery_id: str, by: str = "alice") -> RecoveryLock:
    return RecoveryLock(recovery_id=recovery_id, by=by, place="/state", since=START_TIME)


def check_lock_changes_hands(store: ObjectStore, *, is_atomic: bool) -> None:
    """Acquire, take over and release the lock twice, so that the second round creates deleted keys again."""
    archive = Archive(store, _LAYOUT, fake_context())

    for _ in range(2):
        assert acquire_lock(archive, _lock("first")).is_atomic == is_atomic
        with pytest.raises(RecoveryLocked):
            acquire_lock(archive, _lock("second"))
        assert acquire_lock(archive, _lock("first", "bob"), force_unlock=True).taken_from == _lock("first")
        assert release_lock(archive, "first")
        assert list(store.list(_LAYOUT.recoveries)) == []


def check_one_contender_wins(store: ObjectStore) -> None:
    """Race for a lock that has never existed, and then for a lock that has been released."""
    archive = Archive(store, ClusterLayout("backups", "contended"), fake_context())
    barrier = threading.Barrier(_CONTENDERS)

    def contend(recovery_id: str) -> RecoveryLock | None:
        barrier.wait()
        try:
            return acquire_lock(archive, _lock(recovery_id)).lock
        except RecoveryLocked:
            return None

    for race in ("first", "second"):
        with ThreadPoolExecutor(_CONTENDERS) as pool:
            [winner] = filter(None, pool.map(contend, [f"{race}-{index}" for index in range(_CONTENDERS)]))
        assert read_lock(archive) == winner
        assert release_lock(archive, winner.recovery_id)
