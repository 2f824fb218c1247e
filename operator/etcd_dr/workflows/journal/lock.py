"""A store-backed lock (`recoveries/lock.json`) that prevents concurrent recoveries of a cluster."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import MAX_LOCK_BYTES, RecoveryLock, parse_recovery_record
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, RecoveryLocked, StoreDenied
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive


@dataclass(frozen=True, slots=True)
class AcquiredRecoveryLock:
    """The result of acquiring the recovery lock.

    `is_atomic` is False if the store lacks conditional writes, so the lock may not be exclusive. `taken_from` is the
    lock that was replaced, if any. `is_new` is True if the cluster was not already locked.
    """

    lock: RecoveryLock
    is_atomic: bool
    taken_from: RecoveryLock | None = None
    is_new: bool = False


def lock_key(layout: ClusterLayout) -> str:
    return f"{layout.recoveries}lock.json"


def read_lock(archive: Archive) -> RecoveryLock | None:
    store = archive.store
    key = lock_key(archive.layout)
    try:
        lock = parse_recovery_record(RecoveryLock, store.get(key, limit_bytes=MAX_LOCK_BYTES), subject=store.url(key))
    except ObjectMissing:
        return None
    return lock if lock.released_at is None else None


def acquire_lock(archive: Archive, requested: RecoveryLock, *, take_over: bool = False) -> AcquiredRecoveryLock:
    """Acquire the recovery lock, or return it if the caller already holds it.

    A lock holder is identified by its user and state directory. If someone else holds the lock, RecoveryLocked is
    raised, unless `take_over` is set and the lock belongs to the same recovery. Raises StoreError if the store is
    unavailable.

    The lock is held until the recovery finishes or is aborted. It never expires, because the recovery may be waiting
    for a manual step.
    """
    is_atomic = archive.store.guarantees().put_if_absent
    current = read_lock(archive)
    if current is None:
        _create_lock(archive, requested)
        return AcquiredRecoveryLock(requested, is_atomic, is_new=True)
    if (current.recovery_id, current.by, current.place) == (requested.recovery_id, requested.by, requested.place):
        return AcquiredRecoveryLock(current, is_atomic)
    if current.recovery_id != requested.recovery_id or not take_over:
        raise _locked_error(archive, current, requested)
    archive.store.put(lock_key(archive.layout), canonical_json(requested), if_absent=False)
    return AcquiredRecoveryLock(requested, is_atomic, taken_from=current)


def release_lock(archive: Archive, recovery_id: str) -> bool:
    """Release the recovery lock if the given recovery holds it, and return whether the lock was released.

    The lock record is normally deleted. If S3 Object Lock or a missing permission prevents the deletion, the record is
    marked as released instead. Raises StoreError on other store failures.
    """
    current = read_lock(archive)
    key = lock_key(archive.layout)
    if current is None or current.recovery_id != recovery_id:
        return False
    try:
        archive.store.delete(key)
    except (ObjectLocked, StoreDenied):
        released = current.model_copy(update={"released_at": archive.context.clock.now()})
        archive.store.put(key, canonical_json(released), if_absent=False)
    return True


def _create_lock(archive: Archive, requested: RecoveryLock) -> None:
    store = archive.store
    key = lock_key(archive.layout)
    body = canonical_json(requested)
    try:
        store.put(key, body, if_absent=True)
    except ObjectExists as error:
        current = read_lock(archive)
        if current == requested:
            return  # An earlier attempt succeeded, but its response was lost.
        if current is not None:
            raise _locked_error(archive, current, requested) from error
        store.put(key, body, if_absent=False)
    current = read_lock(archive)
    if current != requested:
        if current is None:
            raise RecoveryLocked(
                "cannot acquire the recovery lock because it was deleted concurrently",
                subject=store.url(key),
                next_step="Try again.",
            )
        raise _locked_error(archive, current, requested)


def _locked_error(archive: Archive, current: RecoveryLock, requested: RecoveryLock) -> RecoveryLocked:
    since = current.since.strftime("%Y-%m-%d %H:%M:%S UTC")
    if current.recovery_id == requested.recovery_id:
        next_step = hint(
            f"If you are sure that {current.by} is no longer running the recovery, take it over:",
            ShellCommand(f"etcd-dr recover resume {current.recovery_id} --take-over"),
        )
    else:
        next_step = hint(
            "Check the progress of that recovery:",
            ShellCommand(f"etcd-dr recover status {current.recovery_id}"),
            "To finish it, run:",
            ShellCommand(f"etcd-dr recover resume {current.recovery_id}"),
            "To abort it, run:",
            ShellCommand(f"etcd-dr recover abort {current.recovery_id}"),
        )
    return RecoveryLocked(
        f"the cluster is locked by recovery {current.recovery_id} (held by {current.by} since {since}, state directory "
        f"{current.place})",
        subject=archive.store.url(lock_key(archive.layout)),
        next_step=next_step,
        context={
            "recovery_id": current.recovery_id,
            "by": current.by,
            "place": current.place,
            "since": format_rfc3339_exact(current.since),
        },
    )
