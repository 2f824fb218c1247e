"""Keeps a recovery's journal in several stores.

- A record counts as stored if at least one store has it.
- A store that missed records receives them from the local journal, in order and after a comparison of the two.
- A store that fails is skipped for a few minutes, unless all stores fail. It is also tried again when the report is
  written. A store that could not be read when the journal was opened is not written to.
- A journal is not started in a store of another cluster. If it was started before that was known, it is completed.
- Readers prefer a finished journal, then the journal of the latest run, then the longest journal.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from etcd_dr.domain.recovery.execution.journal import (
    EntryKind,
    JournalEntry,
    JournalProgress,
    common_prefix_length,
    journal_damaged_error,
)
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import EtcdDrError, Failure, JournalDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import read_all_stores, report_skipped
from etcd_dr.workflows.journal.sealing import PLAINTEXT_NAMES, JournalSealer
from etcd_dr.workflows.journal.store import UnverifiedJournal, other_run_error, read_remote_entries, require_plan
from etcd_dr.workflows.store_writes import STORE_FAILURES, all_writes_failed_error, retry_store

_RETRY_AFTER_SECONDS = 300.0
_RUN_STARTS = (EntryKind.BEGUN, EntryKind.RESUMED, EntryKind.ABORTING)
_ValueT = TypeVar("_ValueT")


@dataclass(slots=True)
class _JournalReplica:
    archive: Archive
    journal: UnverifiedJournal
    lengths: dict[str, int] = field(default_factory=dict)
    """The number of entries that the store is known to have, by recovery ID."""
    failed_at: float | None = None
    is_included: dict[str, bool] = field(default_factory=dict)
    """Whether the store receives the journal, by recovery ID."""

    def receives(self, recovery_id: str) -> bool:
        """Return whether to write to this store. The first call decides, so that no journal is left unfinished."""
        return self.is_included.setdefault(recovery_id, not self.archive.availability.is_foreign)


class ReplicatedJournal:
    """A JournalStore that spans all stores of an archive. Entries must be appended to `local` first."""

    def __init__(
        self,
        archive: Archive,
        local: JournalStore,
        *,
        trust_unsigned: Collection[str] = (),
        sealer: JournalSealer = PLAINTEXT_NAMES,
    ) -> None:
        self._archive = archive
        self._local = local
        self._mutex = threading.Lock()
        self._replicas = {
            store.name: _JournalReplica(store, UnverifiedJournal(store, trust_unsigned=trust_unsigned, sealer=sealer))
            for store in archive.per_store
        }
        self._usable: set[str] = set()
        """The stores that have been read, and whose marker does not identify another cluster."""
        self._plan_sources: dict[str, UnverifiedJournal] = {}
        self._entry_sources: dict[str, UnverifiedJournal] = {}

    @property
    def location(self) -> str:
        return " and ".join(replica.journal.location for replica in self._replicas.values())

    @property
    def lag(self) -> int:
        return 0

    def create(self, plan: Plan) -> None:
        self._write(plan.recovery_id, lambda replica: replica.journal.create(plan))

    def append(self, entry: JournalEntry) -> None:
        self._write(entry.recovery_id, partial(self._append, entry))

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        def put(replica: _JournalReplica) -> None:
            self._catch_up(replica, recovery_id)
            replica.journal.put_report(recovery_id, name, body, without_names=without_names)

        self._write(recovery_id, put, is_last_attempt=True)

    def plan(self, recovery_id: str) -> Plan | None:
        plans = self._read(lambda journal: journal.plan(recovery_id))
        if not plans:
            return None
        source = max(plans, key=lambda journal: journal.is_trusted(recovery_id))
        self._plan_sources[recovery_id] = source
        return plans[source]

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        for replica in self._replicas.values():  # The caller may append entries that a store turns out to have lost.
            replica.lengths.pop(recovery_id, None)
        journals = self._read(lambda journal: journal.entries(recovery_id))
        if not journals:
            return ()
        for replica in self._replicas.values():
            if replica.journal in journals:
                replica.is_included[recovery_id] = True
        source = max(journals, key=lambda journal: (_progress_rank(journals[journal]), journal.is_trusted(recovery_id)))
        self._entry_sources[recovery_id] = source
        return journals[source]

    def unvalidated_entries(self, recovery_id: str) -> Sequence[JournalEntry]:
        """Return the entries of the store that has the highest entry number."""
        journals = self._read(lambda journal: journal.unvalidated_entries(recovery_id))
        return max(journals.values(), key=lambda entries: max(entry.number for entry in entries), default=())

    def recovery_ids(self) -> Sequence[str]:
        return sorted(set[str]().union(*self._read(UnverifiedJournal.recovery_ids).values()))

    def require_trusted(self, recovery_id: str, numbers: Sequence[int]) -> None:
        """Check each record in the store that it was read from. See `UnverifiedJournal.require_trusted`."""
        for number in numbers:
            sources = self._entry_sources if number else self._plan_sources
            sources[recovery_id].require_trusted(recovery_id, [number])

    def _read(self, read: Callable[[UnverifiedJournal], _ValueT]) -> dict[UnverifiedJournal, _ValueT]:
        """Return the non-empty results. Raises JournalDamaged if the records exist only in a damaged form."""

        def read_store(store: Archive) -> _ValueT | JournalDamaged:
            try:
                return read(self._replicas[store.name].journal)
            except JournalDamaged as error:
                return error

        values = {}
        damage = None
        for result in read_all_stores(self._archive, read_store, description="the recovery journal"):
            if result.error is None:
                self._usable.add(result.archive.name)
            if isinstance(result.value, JournalDamaged):
                damage = result.value
                report_skipped(result.archive, Failure.of(damage))
            elif result.value:
                values[self._replicas[result.archive.name].journal] = result.value
        if damage is not None and not values:
            raise damage
        return values

    def _write(
        self, recovery_id: str, write: Callable[[_JournalReplica], None], *, is_last_attempt: bool = False
    ) -> None:
        """Write to each working store. Raises StoreError if all of them fail, and Busy if any has a conflict."""
        clock = self._archive.context.clock
        with self._mutex:
            if not self._writable(recovery_id):
                self.recovery_ids()
            replicas = self._writable(recovery_id)
            if not replicas:
                raise StoreError(
                    "cannot write the recovery journal, because every readable store belongs to another cluster",
                    next_step=hint("Check the stores:", ShellCommand("etcd-dr config check")),
                )
            failures: list[tuple[Archive, EtcdDrError]] = []
            is_stored = False
            for replica in sorted(replicas, key=lambda replica: replica.failed_at is not None):
                is_due = replica.failed_at is None or clock.monotonic() - replica.failed_at >= _RETRY_AFTER_SECONDS
                if is_stored and not is_due and not is_last_attempt:
                    continue
                try:
                    retry_store(replica.archive, lambda store: write(self._replicas[store.name]))
                except STORE_FAILURES as error:
                    failures.append((replica.archive, error))
                    replica.failed_at = clock.monotonic()
                    if is_last_attempt:
                        self._usable.discard(replica.archive.name)
                    replica.archive.emit(
                        "journal.mirror_lags", level="warning", error_code=error.code, reason=error.message
                    )
                else:
                    replica.failed_at = None
                    is_stored = True
            if not is_stored:
                raise all_writes_failed_error(failures, "the recovery journal")

    def _writable(self, recovery_id: str) -> list[_JournalReplica]:
        usable = [replica for name, replica in self._replicas.items() if name in self._usable]
        return [replica for replica in usable if replica.receives(recovery_id)]

    def _append(self, entry: JournalEntry, replica: _JournalReplica) -> None:
        if replica.lengths.get(entry.recovery_id) == entry.number - 1:
            replica.journal.append(entry)
            replica.lengths[entry.recovery_id] = entry.number
        else:
            self._catch_up(replica, entry.recovery_id)

    def _catch_up(self, replica: _JournalReplica, recovery_id: str) -> None:
        local = self._local.entries(recovery_id)
        if replica.lengths.get(recovery_id) == len(local):
            return
        journal = replica.journal
        if journal.plan(recovery_id) is None:
            journal.create(require_plan(recovery_id, self._local))
        stored = read_remote_entries(journal, recovery_id, local=local)
        if common_prefix_length(local, stored) < len(stored):
            if _progress_rank(stored) < _progress_rank(local):
                # The recovery was taken over while this store was down. Its last entries are obsolete.
                raise journal_damaged_error("the journal ends with entries of an earlier run", subject=journal.location)
            raise other_run_error(stored[-1], store=f"store {replica.archive.name}", subject=journal.location)
        for entry in local[len(stored) :]:
            journal.append(entry)
        replica.lengths[recovery_id] = len(local)


def _progress_rank(entries: Sequence[JournalEntry]) -> tuple[bool, float, int, int]:
    """Return a sort key for the versions of a journal. Appending entries never lowers the key, even with clock skew.

    A later run outranks a longer journal, because that run may have undone the steps that the longer journal records.
    """
    run_starts = [entry.at.timestamp() for entry in entries if entry.kind in _RUN_STARTS]
    return JournalProgress.of(entries).state.is_terminal, max(run_starts, default=0.0), len(run_starts), len(entries)
