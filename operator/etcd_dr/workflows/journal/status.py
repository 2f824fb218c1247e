"""Report the progress of recoveries from their journals and the recovery lock.

Reading the status never writes anything, not even to synchronize a journal with its mirror.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import time_since
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import (
    JournalProgress,
    RecoveryLock,
    RecoveryState,
    is_recovery_id,
    journal_damaged_error,
)
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState, RecoveryStatus
from etcd_dr.domain.snapshots.catalog import RecoveredSnapshot
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    JournalDamaged,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectMissing,
    RecoveryError,
    RecoveryNotVouched,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.lock import lock_key, read_lock
from etcd_dr.workflows.journal.store import StoreJournal, UnverifiedJournal, require_plan

REPORTING_PERIOD = timedelta(days=1)
_MAX_RECENT_RECOVERIES = 3
_MAX_SEARCHED_RECOVERIES = 10
_MAX_JOURNAL_ENTRIES = 2_000

_RECENT = timedelta(days=1)


def select_recovery_id(journal: JournalStore, id_prefix: str | None, *, lock: RecoveryLock | None = None) -> str | None:
    """Resolve `id_prefix` to a recovery ID. If it is None, select the unfinished recovery.

    A prefix without a unique match is returned unchanged. If `id_prefix` is None:

    - If there is no unfinished journal but a recovery holds `lock`, select that recovery. It was interrupted before it
      saved its plan or report.
    - If all recoveries are complete, return None.
    - If there are no recoveries, or several are unfinished, raise RecoveryError.
    """
    recovery_ids = list(journal.recovery_ids())
    if id_prefix is not None:
        matches = [recovery_id for recovery_id in recovery_ids if recovery_id.startswith(id_prefix)]
        return matches[0] if len(matches) == 1 else id_prefix
    unfinished = unfinished_recovery_ids(journal)
    if not unfinished and lock is not None:
        return lock.recovery_id
    if len(unfinished) == 1:
        return unfinished[0]
    if not recovery_ids:
        raise RecoveryError(
            "no recoveries found",
            subject=journal.location,
            next_step=hint(
                "A recovery that was started with --no-store-writes is visible only on the machine that started it. "
                "To start a recovery, run:",
                ShellCommand("etcd-dr restore"),
            ),
        )
    if not unfinished:
        return None
    raise RecoveryError(
        f"{len(unfinished)} of {len(recovery_ids)} recoveries are unfinished: {', '.join(unfinished)}",
        subject=journal.location,
        next_step=hint("Specify a recovery ID. To list the recoveries, run:", ShellCommand("etcd-dr recover status")),
    )


def find_interrupted_restore(journal: JournalStore, *, now: datetime) -> RecoveryLock | None:
    """Return what the lock would be if a recent, unfinished restore had had a store in which to keep it.

    An older journal is ignored, because its cluster has probably been recovered in another way.
    """
    for recovery_id in reversed(unfinished_recovery_ids(journal)):
        plan = journal.plan(recovery_id)
        entries = journal.entries(recovery_id)
        if plan is not None and plan.method is RecoveryMethod.RESTORE and entries and now - entries[-1].at < _RECENT:
            return RecoveryLock(recovery_id=recovery_id, by=plan.made_by, place=journal.location, since=entries[0].at)
    return None


def unfinished_recovery_ids(journal: JournalStore) -> list[str]:
    return [recovery_id for recovery_id in journal.recovery_ids() if _is_unfinished(journal, recovery_id)]


def _is_unfinished(journal: JournalStore, recovery_id: str) -> bool:
    """Return whether a recovery is unfinished according to its journal.

    If the journal is damaged, the recovery counts as unfinished, so that the user notices the problem.
    """
    try:
        return not JournalProgress.of(journal.entries(recovery_id)).state.is_terminal
    except JournalDamaged:
        return True


def read_recovery(recovery_id: str, journal: JournalStore, *, archive: Archive | None) -> RecoveryStatus:
    plan = require_plan(recovery_id, journal)
    entries = journal.entries(recovery_id)
    return RecoveryStatus.of(plan, entries, lag=journal.lag, lock=_try_read_lock(archive))


def read_recoveries(journal: JournalStore, *, archive: Archive | None) -> tuple[RecoveryStatus, ...]:
    """Return the status of every recovery, oldest first, skipping recoveries with damaged journals."""
    lock = _try_read_lock(archive)
    statuses = []
    for recovery_id in journal.recovery_ids():
        try:
            plan = journal.plan(recovery_id)
            entries = journal.entries(recovery_id)
        except JournalDamaged:
            continue
        if plan is not None:
            statuses.append(RecoveryStatus.of(plan, entries, lag=journal.lag, lock=lock))
    return tuple(statuses)


def last_restored_snapshot(journal: StoreJournal) -> RecoveredSnapshot | None:
    """Return the snapshot that the last successful restore used, ignoring damaged and untrusted journals."""
    for recovery_id in reversed(journal.recovery_ids()[-_MAX_SEARCHED_RECOVERIES:]):
        with suppress(JournalDamaged, ManifestInvalid, ManifestVersionUnknown, RecoveryNotVouched, ObjectMissing):
            entries = journal.entries(recovery_id)
            progress = JournalProgress.of(entries)
            if progress.state is not RecoveryState.FINISHED or progress.finished_at is None:
                continue
            source = require_plan(recovery_id, journal).source
            if source is not None and source.kind == "snapshot":
                return RecoveredSnapshot(source.name, progress.finished_at)
    return None


def _try_read_lock(archive: Archive | None) -> RecoveryLock | None:
    try:
        return read_lock(archive) if archive is not None else None
    except StoreError:
        return None


class RecoveryMonitor:
    """Tracks a cluster's current recovery by polling the store. This class is thread-safe.

    The current recovery is the holder of the recovery lock, or else the newest recovery with a journal. Completed
    recoveries are cached, so each poll needs only two requests when idle.

    A damaged journal or lock is reported in the recovery's state instead of raising an error. Recoveries that are
    complete or have damaged records are reported for one day.
    """

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._layout = archive.layout
        self._journal = UnverifiedJournal(archive, max_entries=_MAX_JOURNAL_ENTRIES)
        self._completed: MonitoredRecovery | None = None
        self._searched_ids: Sequence[str] = ()
        self.recovered: RecoveredSnapshot | None = None
        """The snapshot used by the last successful restore. It is updated only while no recovery is in progress."""

    def poll(self, *, now: datetime) -> ProbeResult[MonitoredRecovery]:
        try:
            recovery = self._find_current()
        except EtcdDrError as error:
            return ProbeResult.failed(Failure.of(error))
        if recovery is None:
            return ProbeResult(None)
        age = time_since(recovery.changed_at, now=now)
        if _is_inactive(recovery) and (age is None or age > REPORTING_PERIOD):
            return ProbeResult(None)
        return ProbeResult(recovery)

    def _find_current(self) -> MonitoredRecovery | None:
        try:
            lock = self._read_valid_lock()
        except (JournalDamaged, ManifestInvalid) as error:
            return self._damaged_recovery("", lock_key(self._layout), error)
        if lock is not None:
            return self._read(lock.recovery_id, lock) or MonitoredRecovery.from_lock(lock)

        recovery_ids = self._journal.recovery_ids()
        for recovery_id in reversed(recovery_ids[-_MAX_RECENT_RECOVERIES:]):
            recovery = self._read(recovery_id, None)
            if recovery is None:
                continue
            if recovery_ids != self._searched_ids and _is_inactive(recovery):
                self.recovered = last_restored_snapshot(StoreJournal(self._archive, max_entries=_MAX_JOURNAL_ENTRIES))
                self._searched_ids = recovery_ids  # Set last, so that a failed search is retried.
            return recovery
        return None

    def _read_valid_lock(self) -> RecoveryLock | None:
        lock = read_lock(self._archive)
        if lock is not None and not is_recovery_id(lock.recovery_id):
            raise journal_damaged_error(
                "the lock does not contain a valid recovery ID", subject=self._archive.store.url(lock_key(self._layout))
            )
        return lock

    def _read(self, recovery_id: str, lock: RecoveryLock | None) -> MonitoredRecovery | None:
        if lock is None and self._completed is not None and self._completed.recovery_id == recovery_id:
            return self._completed
        try:
            entries = self._journal.entries(recovery_id)
        except ObjectMissing:
            return None  # The journal is being deleted.
        except (JournalDamaged, ManifestInvalid) as error:
            return self._damaged_recovery(recovery_id, f"{self._layout.recoveries}{recovery_id}/", error)
        if not entries:
            return None
        recovery = MonitoredRecovery.of(entries, lock=lock)
        if recovery.state.is_over:
            self._completed = recovery
        return recovery

    def _damaged_recovery(self, recovery_id: str, key: str, error: EtcdDrError) -> MonitoredRecovery | None:
        modified_times = [stored.modified_at for stored in self._archive.store.list(key)]
        return (
            MonitoredRecovery.damaged(recovery_id, changed_at=max(modified_times), reason=error.message)
            if modified_times
            else None
        )


def _is_inactive(recovery: MonitoredRecovery) -> bool:
    return recovery.state.is_over or recovery.state is MonitoredRecoveryState.DAMAGED
