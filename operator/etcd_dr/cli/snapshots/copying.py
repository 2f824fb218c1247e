"""Copies newly written backups to a cluster's other stores, and reports the results."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Page
from etcd_dr.cli.snapshots.stores import copy_destination
from etcd_dr.documents.common import FailureDocument
from etcd_dr.documents.copy_commands import CopyProblemDocument, StoreCopyDocument
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.errors import Cancelled, Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.sync import StoreSync, sync_all

_MAX_PRINTED_PROBLEMS = 10


def copy_destinations(access: ClusterAccess) -> list[CopyDestination]:
    """Return the cluster's stores as destinations, starting with the main store."""
    stores = zip(access.target.stores, access.archive.per_store, strict=True)
    main, *copies = (copy_destination(access.target, store, store_archive) for store, store_archive in stores)
    return [replace(main, may_claim=False), *copies]


def copy_between_stores(
    invocation: Invocation, access: ClusterAccess, *, unusable: Collection[str] = ()
) -> list[StoreSync]:
    """Bring the usable stores up to date after a snapshot was written to the first of them."""
    if not access.archive.copies:
        return []
    origin, *others = (store for store in copy_destinations(access) if store.archive.name not in unusable)
    syncs = sync_all(origin, others)
    warn_of_incomplete_copies(invocation, syncs)
    return syncs


def warn_of_incomplete_copies(invocation: Invocation, syncs: Sequence[StoreSync]) -> None:
    for sync in syncs:
        if sync.first_error is not None:
            catch_up = hint(
                "To copy the remaining backups, run:", ShellCommand(f"etcd-dr snapshot copy --to {sync.store}")
            )
            invocation.warn(invocation.hints.complete(hint(*describe_errors(sync), catch_up)))


def raise_if_copying_was_cancelled(syncs: Sequence[StoreSync]) -> None:
    for sync in syncs:
        if isinstance(sync.error, Cancelled):
            raise Cancelled(
                sync.error.message, next_step="Only copying was interrupted. The stored snapshots are kept."
            )


def describe_errors(sync: StoreSync) -> Iterator[str]:
    if sync.error is not None:
        yield f"cannot copy to {sync.store}: {sync.error}"
    problems = sync.problems
    for problem in problems[:_MAX_PRINTED_PROBLEMS]:
        yield f"cannot copy {problem.item} to {sync.store}: {problem.error.message}"
    if omitted := problems[_MAX_PRINTED_PROBLEMS:]:
        yield f"{format_count(len(omitted), 'more item')} could not be copied. To list all of them, use -o json."
    if sync.first_error is not None:
        yield sync.first_error.next_step


def describe_copied(outcome: CopyOutcome) -> str:
    """Return a phrase such as `2 snapshots, 1 record (3.1 MB)`, or an empty string if nothing was copied."""
    counts = {
        "snapshot": len(outcome.copied),
        "change log segment": outcome.segments,
        "record": outcome.records,
        "replacement object": len(outcome.repaired),
    }
    text = ", ".join(format_count(count, noun) for noun, count in counts.items() if count)
    return f"{text} ({format_size(outcome.size_bytes)})" if text and outcome.size_bytes else text


def copies_page(syncs: Sequence[StoreSync]) -> Page:
    for sync in syncs:
        if copied := describe_copied(sync.outcome):
            yield f"copied {copied} to {sync.store}"


def copy_document(sync: StoreSync) -> StoreCopyDocument:
    outcome = sync.outcome
    return StoreCopyDocument(
        store=sync.store,
        is_complete=sync.first_error is None,
        copied=outcome.copied,
        already_present=len(outcome.present),
        not_retained=len(outcome.expired),
        repaired=outcome.repaired,
        segments=outcome.segments,
        records=outcome.records,
        size_bytes=outcome.size_bytes,
        problems=tuple(
            CopyProblemDocument(item=problem.item, error=FailureDocument.of(Failure.of(problem.error)))
            for problem in sync.problems
        ),
        error=FailureDocument.of(Failure.of(sync.error)) if sync.error is not None else None,
    )
