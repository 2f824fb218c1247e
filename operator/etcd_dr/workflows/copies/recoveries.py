"""Copies the records of finished recoveries between stores.

A recovery writes its journal to every store that it can reach. This module completes the stores that were unreachable or
were added later, and fills gaps in their journals. Unfinished recoveries and the lock are never copied.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

from etcd_dr.domain.recovery.execution.journal import (
    MAX_PLAN_BYTES,
    JournalProgress,
    common_prefix_length,
    entry_name,
    is_recovery_id,
    is_report_name,
    journal_damaged_error,
)
from etcd_dr.errors import JournalDamaged, ManifestInvalid, ObjectLocked, RecoveryNotVouched, StoreDenied
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.objects import (
    from_any_source,
    key_of,
    path_of,
    put_verified,
    reading_source,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.ownership import read_sources, usable_sources
from etcd_dr.workflows.journal.lock import has_finished_journal, read_lock, release_lock
from etcd_dr.workflows.journal.store import UnverifiedJournal, read_remote_entries

_PLAN_NAME = "plan.json"


def copy_recoveries(sources: Sequence[Archive], destination: CopyDestination, *, dry_run: bool = False) -> CopyOutcome:
    """Copy the missing plans, journal entries and reports. Raises the same errors as `copy_snapshots`."""
    outcome = CopyOutcome()
    archive = destination.archive
    sources = usable_sources(sources, destination, outcome)
    listings = read_sources(sources, lambda source: (source, _list_records(source)), outcome)
    present = _list_records(archive)
    offers = [(recovery_id, names, source) for source, listing in listings for recovery_id, names in listing.items()]
    # The most complete source comes first, so that a source with a gap is not needed.
    for recovery_id, names, source in sorted(offers, key=lambda offer: (offer[0], len(offer[1])), reverse=True):
        if names <= present[recovery_id]:
            continue
        folder = path_of(archive, f"{archive.layout.recoveries}{recovery_id}/")
        with reporting_problems(archive, folder, outcome):
            for name in _records_to_copy(source, destination, recovery_id, names):
                if name in present[recovery_id]:
                    continue
                if not dry_run:
                    body = from_any_source([source], partial(_download, path=folder + name), outcome)
                    put_verified(archive, folder + name, body)
                present[recovery_id].add(name)
                outcome.records += 1
    if present and not dry_run:
        _release_leftover_lock(archive)
    return outcome


def _release_leftover_lock(archive: Archive) -> None:
    """Release the lock of a recovery that finished while this store was unreachable."""
    with suppress(JournalDamaged, ManifestInvalid, ObjectLocked, StoreDenied):
        lock = read_lock(archive)
        if lock is not None and is_recovery_id(lock.recovery_id) and has_finished_journal(lock.recovery_id, archive):
            release_lock(archive, lock.recovery_id)


def _list_records(archive: Archive) -> defaultdict[str, set[str]]:
    """Return the names of each recovery's objects, by recovery ID."""
    names: defaultdict[str, set[str]] = defaultdict(set)
    for entry in archive.store.list(archive.layout.recoveries):
        recovery_id, _, name = entry.key.removeprefix(archive.layout.recoveries).partition("/")
        if name and is_recovery_id(recovery_id):
            names[recovery_id].add(name)
    return names


def _records_to_copy(
    source: Archive, destination: CopyDestination, recovery_id: str, names: Collection[str]
) -> list[str]:
    """Return the names of a recovery's records in write order, or an empty list if it must not be copied.

    The plan comes last, so that a partially copied journal cannot be resumed as if the recovery were unfinished.
    """
    journal = UnverifiedJournal(source)
    with reading_source():
        entries = journal.entries(recovery_id)
        if not JournalProgress.of(entries).state.is_terminal or journal.plan(recovery_id) is None:
            return []
        if destination.requires_trust:
            try:
                journal.require_trusted(recovery_id, range(len(entries) + 1))
            except RecoveryNotVouched:
                return []

    existing = UnverifiedJournal(destination.archive)
    existing_entries = read_remote_entries(existing, recovery_id, local=entries)
    if common_prefix_length(existing_entries, entries) < len(existing_entries):
        raise journal_damaged_error(
            f"the journal of recovery {recovery_id} differs from the journal in {journal.location}",
            subject=existing.location,
        )
    entry_names = [f"journal/{entry_name(entry.number)}" for entry in entries]
    return [*entry_names, *sorted(filter(is_report_name, names)), _PLAN_NAME]


def _download(source: Archive, *, path: str) -> bytes:
    with reading_source():
        return source.store.get(key_of(source, path), limit_bytes=MAX_PLAN_BYTES)
