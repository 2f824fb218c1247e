"""Finds a recovery that has neither finished nor been aborted, for `etcd-dr status`. Nothing is written."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.recovery.execution.journal import JournalEntry, JournalProgress
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.journal.status import RecoveryMonitor
from etcd_dr.workflows.journal.store import StoreJournal


@dataclass(frozen=True, slots=True)
class UnfinishedRecovery:
    """`is_local` is true if the store is readable but has no record of the recovery."""

    progress: MonitoredRecovery
    is_local: bool = False


def find_unfinished_recovery(
    local: JournalStore | None, archive: Archive | None, *, now: datetime
) -> UnfinishedRecovery | None:
    """Return the unfinished recovery in the store, or else the newest one in the local journal.

    A journal that cannot be read is skipped. If both journals have a recovery, the one that is further ahead counts.
    """
    stored = RecoveryMonitor(archive).poll(now=now).value if archive is not None else None
    local_entries = dict(_read_journals(local))
    if archive is not None and stored is not None and not stored.state.is_over:
        entries = local_entries.pop(stored.recovery_id, ())
        if entries and entries[-1].at >= stored.changed_at:  # The local messages are never encrypted.
            with suppress(EtcdDrError):
                stored = MonitoredRecovery.of(entries, lock=read_lock(archive))
        if not stored.state.is_over:
            return UnfinishedRecovery(stored)

    for recovery_id, entries in sorted(local_entries.items(), reverse=True):
        if JournalProgress.of(entries).state.is_terminal:
            continue
        mirrored = _try_read_entries(StoreJournal(archive), recovery_id) if archive is not None else None
        progress = MonitoredRecovery.of(max(entries, mirrored or (), key=len), lock=None)
        if not progress.state.is_over:
            return UnfinishedRecovery(progress, is_local=mirrored is not None and not mirrored)
    return None


def _read_journals(journal: JournalStore | None) -> Iterator[tuple[str, Sequence[JournalEntry]]]:
    """Yield the ID and the entries of each recovery that has started."""
    if journal is None:
        return
    try:
        recovery_ids = journal.recovery_ids()
    except EtcdDrError:  # The state directory may belong to another user.
        return
    for recovery_id in recovery_ids:
        if entries := _try_read_entries(journal, recovery_id):
            yield recovery_id, entries


def _try_read_entries(journal: JournalStore, recovery_id: str) -> Sequence[JournalEntry] | None:
    try:
        return journal.entries(recovery_id)
    except Cancelled:
        raise
    except EtcdDrError:
        return None
