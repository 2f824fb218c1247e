"""Reads from a cluster's stores, and continues with the other stores if one fails.

A command waits for an unreachable store only once, and skips the store afterward. A long-running process tries the
store again after a minute. If all stores are unreachable, the next call tries all of them, so that callers can retry.
The store adapters limit the duration of each request.

For an archive without copies, `try_each_store` only calls the given function.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from etcd_dr.concurrency import start_call
from etcd_dr.domain.copies.foreign import OwnerEvidence, foreign_store_error, is_foreign_store
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    ManifestInvalid,
    ObjectMissing,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.hints import hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import read_extended_marker

_ResultT = TypeVar("_ResultT")

_RETRY_AFTER_SECONDS = 60.0
_FALLBACK_ERRORS = (StoreError, SnapshotDamaged, SnapshotNotVouched, ManifestInvalid)


@dataclass(frozen=True, slots=True)
class StoreReadResult(Generic[_ResultT]):
    """The result of reading from one store. `value` is None if `error` is set."""

    archive: Archive
    value: _ResultT | None = None
    error: EtcdDrError | None = None


def try_each_store(
    archive: Archive, read: Callable[[Archive], _ResultT], *, description: str, item: str = ""
) -> _ResultT:
    """Call `read` with the archive of one store after another, and return the first result.

    `description` names the data in messages, as in "cannot read snapshot X". `item` is a snapshot ID or a segment path.
    The stores whose last listing had an undamaged copy of that item are tried first.

    A store error and damaged, invalid or untrusted data cause a fallback. Other errors propagate. If all stores fail,
    the error lists each cause. It reports damage or a missing object only if every store could be read.
    """
    if not archive.copies:
        return read(archive)
    _forget_total_outage(archive)
    stores = sorted(
        archive.per_store, key=lambda store: (_known_outage(store) is not None, not store.availability.holds(item))
    )
    failures: list[tuple[Archive, EtcdDrError]] = []
    for store in stores:
        if failures and _known_outage(store) is None:
            _report_fallback(*failures[-1], description=description, next_store=store)
        try:
            return call_store(store, read)
        except _FALLBACK_ERRORS as error:
            failures.append((store, error))
    raise _all_failed_error(failures, description)


def read_all_stores(
    archive: Archive, read: Callable[[Archive], _ResultT], *, description: str
) -> list[StoreReadResult[_ResultT]]:
    """Call `read` for all stores in parallel, and return the results in the configured order.

    A store that belongs to another cluster counts as failed. A warning is logged once for each failed store. If all
    stores fail, an error that lists each cause is raised.
    """
    _forget_total_outage(archive)
    stores = archive.per_store
    pending = [start_call(call_store, store, lambda store: (_read_owner(store), read(store))) for store in stores]
    results: list[StoreReadResult[_ResultT]] = []
    owner = OwnerEvidence()
    for store, future in zip(stores, pending, strict=True):
        try:
            evidence, value = future.result()
        except _FALLBACK_ERRORS as error:
            results.append(StoreReadResult(store, error=error))
            continue
        if store is stores[0]:
            owner = evidence
        if is_foreign_store(evidence, owner=owner):
            results.append(StoreReadResult(store, error=foreign_store_error(store.name, main_store=archive.name)))
        else:
            results.append(StoreReadResult(store, value))

    failures = [(result.archive, result.error) for result in results if result.error is not None]
    if len(failures) == len(results):
        raise _all_failed_error(failures, description) if archive.copies else failures[0][1]
    for store, cause in failures:
        report_skipped(store, Failure.of(cause))
    return results


def call_store(store: Archive, request: Callable[[Archive], _ResultT]) -> _ResultT:
    """Call `request` for a single store, or raise StoreUnreachable at once if the store is known to be unreachable."""
    if (outage := _known_outage(store)) is not None:
        raise StoreUnreachable(outage.message, subject=outage.subject, next_step=outage.next_step)
    try:
        return request(store)
    except StoreUnreachable as error:
        store.availability.outage_at = store.context.clock.monotonic()
        # Keep a copy, because the traceback of the original refers to download buffers.
        store.availability.outage = StoreUnreachable(error.message, subject=error.subject, next_step=error.next_step)
        raise


def _is_recent(store: Archive, at: float) -> bool:
    return store.context.fail_fast or store.context.clock.monotonic() - at < _RETRY_AFTER_SECONDS


def _known_outage(store: Archive) -> StoreUnreachable | None:
    outage = store.availability.outage
    return outage if outage is not None and _is_recent(store, store.availability.outage_at) else None


def _forget_total_outage(archive: Archive) -> None:
    if all(_known_outage(store) is not None for store in archive.per_store):
        for store in archive.per_store:
            store.availability.outage = None


def _read_owner(store: Archive) -> OwnerEvidence:
    try:
        marker = read_extended_marker(store)
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):  # An unreadable marker must not hide the store's snapshots.
        return OwnerEvidence()
    return OwnerEvidence.of_marker(marker)


def report_skipped(store: Archive, failure: Failure) -> None:
    """Warn that a store is not used, unless that warning was already given."""
    availability = store.availability
    if availability.reported_at is None or not _is_recent(store, availability.reported_at):
        availability.reported_at = store.context.clock.monotonic()
        store.emit(
            "store.skipped",
            level="warning",
            error_code=failure.code,
            reason=failure.message,
            next_step=failure.next_step,
        )


def _report_fallback(store: Archive, error: EtcdDrError, *, description: str, next_store: Archive) -> None:
    store.emit(
        "store.fallback",
        level="warning",
        item=description,
        error_code=error.code,
        reason=error.message,
        next_store=next_store.name,
    )


def _all_failed_error(failures: Sequence[tuple[Archive, EtcdDrError]], description: str) -> EtcdDrError:
    def precedence(error: EtcdDrError) -> tuple[bool, bool, bool]:
        # A store that could not be read may still have a good copy, so its error determines the type and the hint.
        return not isinstance(error, ObjectMissing), isinstance(error, StoreError), error.retryable

    decisive = max((error for _, error in failures), key=precedence)
    causes = "; ".join(f"store {store.name}: {error.message}" for store, error in failures)
    stores_by_hint: dict[str, list[str]] = {}
    for store, error in failures:
        if error.next_step and isinstance(error, StoreError) and not isinstance(error, ObjectMissing):
            stores_by_hint.setdefault(error.next_step, []).append(store.name)
    next_step = decisive.next_step
    if len(stores_by_hint) > 1:
        steps = [f"Store {', '.join(names)}: {text}" for text, names in stores_by_hint.items()]
        next_step = hint("Fix at least one of the stores.", *steps)
    combined = type(decisive)(
        f"cannot read {description} from any store ({causes})", next_step=next_step, context=decisive.context
    )
    combined.__cause__ = decisive.__cause__
    return combined
