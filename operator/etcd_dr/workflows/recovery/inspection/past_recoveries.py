"""Read the journals of a cluster's recent recoveries, without changing them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.layout import format_compact_time
from etcd_dr.domain.recovery.execution.journal import JournalEntry, JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.past_failures import PastRecovery
from etcd_dr.errors import FileUnreadable, JournalDamaged, ManifestInvalid, RecoveryNotVouched, StoreError
from etcd_dr.ports.files import JournalStore

_MAX_AGE = timedelta(days=7)
_MAX_RECOVERIES = 10
_READ_ERRORS = (StoreError, FileUnreadable, JournalDamaged, ManifestInvalid, RecoveryNotVouched)


@dataclass(frozen=True, slots=True)
class JournalSource:
    """A journal, and the function that rejects its records if they need a trusted signature and lack one."""

    journal: JournalStore
    require_trusted: Callable[[str, Sequence[int]], None] = lambda _id, _numbers: None


def read_past_recoveries(sources: Sequence[JournalSource], *, now: datetime) -> tuple[PastRecovery, ...]:
    """Return the recent recoveries, oldest first. Unreadable and untrusted journals are skipped.

    The sources are read in order until one has the complete journal, so pass the local journal first.
    """
    oldest_id = format_compact_time(now - _MAX_AGE)
    sources_by_id: dict[str, list[JournalSource]] = {}
    for source in sources:
        with suppress(*_READ_ERRORS):
            for recovery_id in source.journal.recovery_ids():
                sources_by_id.setdefault(recovery_id, []).append(source)
    recent_ids = sorted(recovery_id for recovery_id in sources_by_id if recovery_id >= oldest_id)[-_MAX_RECOVERIES:]
    journals = filter(None, (_read_journal(recovery_id, sources_by_id[recovery_id]) for recovery_id in recent_ids))
    # A plan can be created long before it runs, so the time of the first entry determines the order.
    return tuple(PastRecovery.of(plan, entries) for plan, entries in sorted(journals, key=lambda pair: pair[1][0].at))


def _read_journal(recovery_id: str, sources: Sequence[JournalSource]) -> tuple[Plan, Sequence[JournalEntry]] | None:
    longest: tuple[Plan, Sequence[JournalEntry]] | None = None
    for source in sources:
        with suppress(*_READ_ERRORS):
            plan = source.journal.plan(recovery_id)
            entries = source.journal.entries(recovery_id)
            if plan is None or len(entries) <= (len(longest[1]) if longest else 0):
                continue
            source.require_trusted(recovery_id, [0, *(entry.number for entry in entries)])
            longest = (plan, entries)
            if JournalProgress.of(entries).state.is_terminal:
                break
    return longest
