"""A store-backed lock (`recoveries/lock.json`) that prevents concurrent recoveries of a cluster.

If the cluster has several stores, a recovery takes the lock in every store that it can reach. A store that is down when
the recovery finishes keeps its lock. That lock is ignored if any store's journal shows that the recovery has finished
or was aborted.

In each store, the lock is a chain of records that starts at `lock.json`. Records are written only with put-if-absent,
under a name that is derived from all earlier records. Of the writers that have read the same chain, only one succeeds.

A release deletes the chain. A deletion is not conditional, so it applies to whichever lock exists when it arrives.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial

from etcd_dr.domain.copies.foreign import foreign_store_error
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import (
    MAX_LOCK_BYTES,
    JournalProgress,
    RecoveryLock,
    is_recovery_id,
    parse_recovery_record,
)
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    EtcdDrError,
    JournalDamaged,
    ManifestVersionUnknown,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    RecoveryLocked,
    RecoveryNotVouched,
    StoreDenied,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import StoreReadResult, call_store, read_all_stores
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.store_writes import STORE_FAILURES, all_writes_failed_error, retry_store

_WRITE_ATTEMPTS = 2  # The conflicting record may have been deleted, or its write may have failed.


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
    skipped: tuple[tuple[Archive, EtcdDrError], ...] = ()
    """The stores that could not be locked."""

    def has_skipped(self, store: Archive) -> bool:
        return any(skipped.name == store.name for skipped, _ in self.skipped)


def lock_key(layout: ClusterLayout) -> str:
    return f"{layout.recoveries}lock.json"


def read_lock(archive: Archive, *, include_leftover: bool = False) -> RecoveryLock | None:
    """Return the lock that is held in any readable store. Raises StoreError if no store can be read.

    If `include_leftover` is set and no recovery is in progress, a lock left by a finished recovery is returned.
    """
    if not archive.copies:
        return _read_store_lock(archive)
    locks = [result.value for result in _read_locks(archive) if result.value is not None]
    finished_ids = _finished_recoveries(archive, locks)
    held = [lock for lock in locks if lock.recovery_id not in finished_ids]
    # After a takeover, a store that was down still names the previous holder.
    return max(held or (locks if include_leftover else []), key=lambda lock: lock.since, default=None)


def _read_locks(archive: Archive) -> list[StoreReadResult[RecoveryLock | None]]:
    def read(store: Archive) -> RecoveryLock | None:
        try:
            return _read_store_lock(store)
        except JournalDamaged as error:
            raise StoreError(f"the recovery lock is damaged: {error.message}", next_step=error.next_step) from error

    results = read_all_stores(archive, read, description="the recovery lock")
    for result in results:
        if isinstance(result.error, ManifestVersionUnknown):  # A newer release may be running a recovery.
            raise result.error
    return results


def has_finished_journal(recovery_id: str, store: Archive, *, is_own: bool = False) -> bool:
    """Return whether one store's journal shows that the recovery finished or was aborted.

    An untrusted journal shows nothing, unless `is_own` is set because this process has just written it.
    """
    journal = StoreJournal(store, trust_unsigned=[recovery_id] if is_own else ())
    try:
        return JournalProgress.of(journal.entries(recovery_id)).state.is_terminal
    except (JournalDamaged, RecoveryNotVouched):
        return False


def _finished_recoveries(archive: Archive, locks: Sequence[RecoveryLock]) -> set[str]:
    finished_ids = set()
    for recovery_id in filter(is_recovery_id, {lock.recovery_id for lock in locks}):
        results = read_all_stores(
            archive, partial(has_finished_journal, recovery_id), description="the recovery journal"
        )
        if any(result.value for result in results):
            finished_ids.add(recovery_id)
    return finished_ids


@dataclass(frozen=True, slots=True)
class _LockChain:
    """The lock records in one store by key, oldest first, and the key for the next record."""

    records: dict[str, RecoveryLock]
    next_key: str

    @property
    def holder(self) -> RecoveryLock | None:
        last = next(reversed(self.records.values()), None)
        return last if last is not None and last.released_at is None else None


def _read_chain(archive: Archive) -> _LockChain:
    key = lock_key(archive.layout)
    digest = hashlib.sha256()
    records: dict[str, RecoveryLock] = {}
    while True:
        try:
            body = archive.store.get(key, limit_bytes=MAX_LOCK_BYTES)
        except ObjectMissing:
            return _LockChain(records, key)
        records[key] = parse_recovery_record(RecoveryLock, body, subject=archive.store.url(key))
        digest.update(body)
        key = f"{archive.layout.recoveries}lock-{digest.hexdigest()[:16]}.json"


def _read_store_lock(archive: Archive) -> RecoveryLock | None:
    return _read_chain(archive).holder


def _append_record(archive: Archive, chain: _LockChain, record: RecoveryLock) -> bool:
    """Append a record, or return False if a different record has been appended since `chain` was read."""
    body = canonical_json(record)
    for _ in range(_WRITE_ATTEMPTS):
        try:
            archive.store.put(chain.next_key, body, if_absent=True)
        except (ObjectExists, ObjectLocked, StoreDenied) as error:  # Create-only credentials get StoreDenied.
            with suppress(ObjectMissing):
                # The record may be ours, because the response to an earlier attempt may have been lost.
                return archive.store.get(chain.next_key, limit_bytes=MAX_LOCK_BYTES) == body
            if isinstance(error, StoreDenied):
                raise
        else:
            return True
    raise StoreError(
        "cannot write the recovery lock: the store reports that the object already exists, but does not return it",
        subject=archive.store.url(chain.next_key),
        next_step="Try again. If the error persists, check whether the store rejects conditional writes to deleted keys.",
    )


def acquire_lock(
    archive: Archive, requested: RecoveryLock, *, force_unlock: bool = False, is_abort: bool = False
) -> AcquiredRecoveryLock:
    """Acquire the recovery lock, or return it if the caller already holds it.

    A lock holder is identified by its user and state directory. If someone else holds the lock, RecoveryLocked is
    raised, unless `force_unlock` is set and the lock belongs to the same recovery. Raises StoreError if no store is
    available. An abort with `force_unlock` skips the stores that another recovery has locked.

    The lock is held until the recovery finishes or is aborted. It never expires, because the recovery may be waiting
    for a manual step.
    """
    if archive.copies:
        return _acquire_in_all_stores(archive, requested, force_unlock=force_unlock, is_abort=is_abort)
    is_atomic = archive.store.guarantees().put_if_absent
    chain = _read_chain(archive)
    previous = chain.holder
    if previous is not None:
        if _has_same_holder(previous, requested):
            return AcquiredRecoveryLock(previous, is_atomic)
        if previous.recovery_id != requested.recovery_id or not force_unlock:
            raise _locked_error(archive, previous, requested, is_abort=is_abort)

    _append_record(archive, chain, requested)
    current = _read_store_lock(archive)  # The write also succeeds if the chain has been deleted in the meantime.
    if current is None:
        raise RecoveryLocked(
            "cannot acquire the recovery lock because it was deleted concurrently",
            subject=archive.store.url(lock_key(archive.layout)),
            next_step="Try again.",
        )
    if current != requested:
        raise _locked_error(archive, current, requested, is_abort=is_abort)
    return AcquiredRecoveryLock(requested, is_atomic, taken_from=previous, is_new=previous is None)


def _has_same_holder(first: RecoveryLock, second: RecoveryLock) -> bool:
    return (first.recovery_id, first.by, first.place) == (second.recovery_id, second.by, second.place)


def _acquire_in_all_stores(
    archive: Archive, requested: RecoveryLock, *, force_unlock: bool, is_abort: bool
) -> AcquiredRecoveryLock:
    # With a fixed order, two concurrent recoveries cannot each win a different store.
    results = sorted(_read_locks(archive), key=lambda result: result.archive.store.url(result.archive.layout.root))
    finished_ids = _finished_recoveries(archive, [result.value for result in results if result.value is not None])
    holds_any = any(result.value and result.value.recovery_id == requested.recovery_id for result in results)
    available = []
    skipped: list[tuple[Archive, EtcdDrError]] = []
    for result in results:
        current = result.value
        if result.error is not None:
            skipped.append((result.archive, result.error))
        elif result.archive.availability.is_foreign and (current is None or current.recovery_id in finished_ids):
            # A held lock still counts, because a cluster with the same etcd cluster ID may run on the same nodes.
            skipped.append((result.archive, foreign_store_error(result.archive.name, main_store=archive.name)))
        elif (
            current is None
            or current.recovery_id in finished_ids
            or _has_same_holder(current, requested)
            or (force_unlock and current.recovery_id == requested.recovery_id)
        ):
            available.append(result.archive)
        elif force_unlock and is_abort and holds_any:
            # Two recoveries each locked the only store that they could reach. It must be possible to end them.
            skipped.append((result.archive, _locked_error(result.archive, current, requested)))
        else:
            raise _locked_error(result.archive, current, requested, is_abort=is_abort, holds_other_store=holds_any)

    def acquire(store: Archive) -> AcquiredRecoveryLock:
        for recovery_id in finished_ids:
            release_lock(store, recovery_id)
        return acquire_lock(store, requested, force_unlock=force_unlock, is_abort=is_abort)

    acquired = []
    with ExitStack() as rollback:
        for store in available:
            try:
                acquired.append(call_store(store, acquire))
            except STORE_FAILURES as error:
                skipped.append((store, error))
                continue
            if acquired[-1].is_new:
                rollback.callback(_withdraw, store, requested)
        rollback.pop_all()
    if not acquired:
        raise all_writes_failed_error(skipped, "the recovery lock")
    return AcquiredRecoveryLock(
        acquired[0].lock,
        is_atomic=any(lock.is_atomic for lock in acquired),
        taken_from=next((lock.taken_from for lock in acquired if lock.taken_from is not None), None),
        is_new=all(lock.is_new for lock in acquired),
        skipped=tuple(skipped),
    )


def _withdraw(store: Archive, lock: RecoveryLock) -> None:
    """Try to release `lock`, unless it has been taken over."""
    with suppress(*STORE_FAILURES):
        if retry_store(store, _read_store_lock) == lock:
            release_lock(store, lock.recovery_id)


def release_all_locks(archive: Archive, recovery_id: str) -> list[tuple[Archive, EtcdDrError]]:
    """Release the recovery's lock in every store, and return the stores in which that failed."""
    failures: list[tuple[Archive, EtcdDrError]] = []
    request = call_store if archive.copies else retry_store
    for store in archive.per_store:
        try:
            request(store, partial(release_lock, recovery_id=recovery_id))
        except STORE_FAILURES as error:
            failures.append((store, error))
    return failures


def release_lock(archive: Archive, recovery_id: str) -> bool:
    """Release the recovery lock if the given recovery holds it, and return whether the lock was released.

    The lock's records are normally deleted. If S3 Object Lock or a missing permission prevents the deletion, a release
    record is appended instead. Raises StoreError on other store failures.
    """
    archive.require_single_store()
    chain = _read_chain(archive)
    holder = chain.holder
    if holder is None or holder.recovery_id != recovery_id:
        return False
    first_key, *later_keys = chain.records
    try:
        archive.store.delete(first_key)  # This also makes the later records unreachable.
    except (ObjectLocked, StoreDenied):
        return _append_record(archive, chain, holder.model_copy(update={"released_at": archive.context.clock.now()}))
    except StoreUnreachable:
        # If only the response was lost, a second deletion could remove the lock of the next recovery.
        if _read_chain(archive).records.get(first_key) == chain.records[first_key]:
            raise
    with suppress(*STORE_FAILURES):
        for key in later_keys:
            archive.store.delete(key)
    return True


def _locked_error(
    archive: Archive,
    current: RecoveryLock,
    requested: RecoveryLock,
    *,
    is_abort: bool = False,
    holds_other_store: bool = False,
) -> RecoveryLocked:
    since = current.since.strftime("%Y-%m-%d %H:%M:%S UTC")
    if current.recovery_id == requested.recovery_id:
        command = "etcd-dr recover abort" if is_abort else "etcd-dr recover resume"
        next_step = hint(
            f"If you are sure that {current.by} is no longer running the recovery, take it over:",
            ShellCommand(f"{command} {current.recovery_id} --force-unlock"),
        )
    elif holds_other_store:
        next_step = hint(
            f"Recovery {requested.recovery_id} holds the lock in another store. Check the progress of both recoveries:",
            ShellCommand("etcd-dr recover status"),
            f"Agree with {current.by} on which recovery to abort, then add --force-unlock to `recover abort`.",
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
