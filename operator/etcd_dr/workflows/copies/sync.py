"""Brings stores up to date in a single run. Errors are returned, so that completed work can still be reported."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import Future, wait
from dataclasses import dataclass, field
from functools import partial

from etcd_dr.concurrency import start_call
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.chain import copy_removal_history
from etcd_dr.workflows.copies.changes import copy_changes
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome, CopyProblem
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.copies.undo import copy_undo_records

_CANCELLATION_POLL_SECONDS = 0.2
_ABORT_UPLOADS_SECONDS = 0.5


@dataclass(slots=True)
class StoreSync:
    """The objects that one store received, and the error that stopped the run, if any."""

    store: str
    outcome: CopyOutcome = field(default_factory=CopyOutcome)
    error: EtcdDrError | None = None

    @property
    def problems(self) -> list[CopyProblem]:
        unread = [CopyProblem(f"the backups in {name}", error) for name, error in self.outcome.source_errors.items()]
        return [*self.outcome.problems, *unread]

    @property
    def first_error(self) -> EtcdDrError | None:
        return self.error or next((problem.error for problem in self.problems), None)

    def add(self, step: CopyOutcome) -> None:
        total = self.outcome
        total.copied += step.copied
        total.present = sorted({*total.present, *step.present} - set(total.copied))
        total.expired = sorted({*total.expired, *step.expired})
        total.repaired += step.repaired
        total.segments += step.segments
        total.records += step.records
        total.size_bytes += step.size_bytes
        total.problems += step.problems
        total.source_errors |= step.source_errors


def sync_store(
    sources: Sequence[Archive],
    destination: CopyDestination,
    *,
    only: Collection[str] | None = None,
    dry_run: bool = False,
    with_removal_history: bool = False,
) -> StoreSync:
    """Copy the snapshots, the change log and the other records, or just the snapshots in `only`.

    The snapshots in `only` are copied even if the destination has deleted them or does not retain them.
    """
    sync = StoreSync(destination.archive.name)
    try:
        sync.add(copy_snapshots(sources, destination, only=only, dry_run=dry_run))
        if only is None:
            usable = [source for source in sources if source.name not in sync.outcome.source_errors]
            sync.add(copy_changes(usable, destination, dry_run=dry_run))
            for step in copy_other_records(usable, destination, dry_run=dry_run):
                sync.add(step)
            if with_removal_history and not dry_run and not sync.outcome.source_errors:
                sync.add(copy_removal_history(usable, destination))
    except EtcdDrError as error:
        sync.error = error
    return sync


def copy_other_records(
    sources: Sequence[Archive], destination: CopyDestination, *, dry_run: bool = False
) -> Iterator[CopyOutcome]:
    """Copy each kind of record that belongs neither to a snapshot nor to the change log, and yield its outcome."""
    # Imported here so that a snapshot without copies does not load the recovery models.
    from etcd_dr.workflows.copies.recoveries import copy_recoveries  # noqa: PLC0415

    yield copy_recoveries(sources, destination, dry_run=dry_run)
    yield copy_undo_records(sources, destination, dry_run=dry_run)


def distribute(source: Archive, destinations: Sequence[CopyDestination]) -> list[StoreSync]:
    """Copy from one store to several stores in parallel, so that a slow destination does not delay the others."""
    tasks = {store.archive.name: partial(sync_store, [source], store) for store in destinations}
    return _run_in_parallel(tasks, source.context)


def sync_all(origin: CopyDestination, others: Sequence[CopyDestination]) -> list[StoreSync]:
    """Distribute the backups in `origin`, then copy the backups that only the other stores hold.

    Returns one result for each store, starting with `origin`.
    """
    context = origin.archive.context
    syncs = {sync.store: sync for sync in (StoreSync(origin.archive.name), *distribute(origin.archive, others))}
    usable = [store for store in (origin, *others) if syncs[store.archive.name].error is None]
    tasks = {}
    for destination in usable:
        sources = [store.archive for store in usable if store is not destination]
        if any(source is not origin.archive for source in sources):
            tasks[destination.archive.name] = partial(sync_store, sources, destination)
    for second in _run_in_parallel(tasks, context):
        sync = syncs[second.store]
        sync.outcome.problems.clear()  # The second run tried these items again, with more sources.
        sync.add(second.outcome)
        sync.error = second.error
    return list(syncs.values())


def _run_in_parallel(tasks: dict[str, partial[StoreSync]], context: Context) -> list[StoreSync]:
    """Run one task for each store. After a cancellation, return promptly even if a store is not responding."""
    futures: dict[str, Future[StoreSync]] = {}
    if not context.cancellation.is_cancelled:
        futures = {name: start_call(task) for name, task in tasks.items()}
        while wait(futures.values(), _CANCELLATION_POLL_SECONDS).not_done:
            if context.cancellation.is_cancelled:
                wait(futures.values(), _ABORT_UPLOADS_SECONDS)
                break
    cancelled = Cancelled(f"the operation was canceled ({context.cancellation.reason})")
    finished = {name: future.result() for name, future in futures.items() if future.done()}
    return [finished.get(name, StoreSync(name, error=cancelled)) for name in tasks]
