"""Writes to a cluster's stores during a recovery, when any one working store is sufficient."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import TypeVar

from etcd_dr.domain.copies.foreign import foreign_store_error
from etcd_dr.errors import EtcdDrError, JournalDamaged, LocalStorageFull, ManifestInvalid, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import call_store, read_all_stores

STORE_FAILURES = (StoreError, LocalStorageFull, ManifestInvalid, JournalDamaged)
"""The errors that can affect one store without affecting the others."""
_ResultT = TypeVar("_ResultT")


def with_more_stores(archive: Archive, stores: Sequence[Archive]) -> Archive:
    """Return the stores to which a recovery writes."""
    return replace(archive, copies=(*archive.without_temporary.copies, *stores))


def write_to_each_store(
    archive: Archive, write: Callable[[Archive], _ResultT], *, description: str
) -> Iterator[_ResultT]:
    """Call `write` for one store after another, and yield each successful result.

    Take only the first result to write to one store. Stores of another cluster are skipped. Raises StoreError if all
    stores fail. If the archive has no copies, errors propagate unchanged.
    """
    if not archive.copies:
        yield write(archive)
        return
    failures = []
    for result in read_all_stores(archive, lambda _: None, description="the cluster's IDs"):
        if result.error is not None:
            failures.append((result.archive, result.error))
            continue
        if result.archive.availability.is_foreign:
            failures.append((result.archive, foreign_store_error(result.archive.name, main_store=archive.name)))
            continue
        try:
            yield call_store(result.archive, write)
        except STORE_FAILURES as error:
            failures.append((result.archive, error))
    if len(failures) == len(archive.per_store):
        raise all_writes_failed_error(failures, description)


def retry_store(store: Archive, request: Callable[[Archive], _ResultT]) -> _ResultT:
    """Call `request` even if the store was unreachable earlier."""
    store.availability.outage = None
    return call_store(store, request)


def all_writes_failed_error(failures: Sequence[tuple[Archive, EtcdDrError]], description: str) -> StoreError:
    first = failures[0][1]
    error_type = type(first) if isinstance(first, StoreError) else StoreError
    causes = "; ".join(f"store {store.name}: {error.message}" for store, error in failures)
    return error_type(f"cannot write {description} to any store ({causes})", next_step=first.next_step)
