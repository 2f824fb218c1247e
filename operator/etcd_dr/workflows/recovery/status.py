"""How far recoveries are, from their journals alone, and the lock that lets one of them at a time work on a cluster.

- The lock is `recoveries/lock.json`, put if absent, in the store that all share. It is kept while a recovery can be
  resumed, and released when it is finished or aborted. It never expires: its holder may be waiting for a person.
- The holder (the same person, from the same state directory) may resume that recovery, and anyone else only with
  `take_over`; then the answer says who held it.
- A store that cannot put if absent looks first and puts then; `is_certain` is False, and the answer says so.
- Looking writes nothing, also not what one journal has and its mirror lacks.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.journal import (
    MAX_LOCK_BYTES,
    JournalProgress,
    RecoveryLock,
    RecoveryState,
    damaged,
    is_recovery_id,
    parse,
)
from etcd_dr.domain.recovery.status import RecoveryStatus, WatchedRecovery, WatchedState
from etcd_dr.domain.snapshots.catalogue import RecoveredSnapshot
from etcd_dr.domain.text import time_since
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    JournalDamaged,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    RecoveryError,
    RecoveryLocked,
    RecoveryNotVouched,
    StoreDenied,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.machine import JournalStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.journal import StoreJournal, known_plan

REPORTED_FOR = timedelta(days=1)
_NEWEST = 3
_MOST_RECOVERIES = 10
"""So many are looked through for one that ended well."""
_MOST_ENTRIES = 2_000


@dataclass(frozen=True, slots=True)
class HeldLock:
    """`taken_from` is the lock that was taken over. `is_certain`: the store keeps two writers apart. `is_new`: the
    cluster was not locked before."""

    lock: RecoveryLock
    is_certain: bool
    taken_from: RecoveryLock | None = None
    is_new: bool = False


def lock_key(layout: ClusterLayout) -> str:
    return f"{layout.recoveries}lock.json"


def read_lock(archive: Archive) -> RecoveryLock | None:
    """Return the lock of the recovery that is in progress, None where none is. Raises JournalDamaged, StoreError."""
    store = archive.store
    key = lock_key(archive.layout)
    try:
        found = parse(RecoveryLock, store.get(key, limit_bytes=MAX_LOCK_BYTES), subject=store.url(key))
    except ObjectMissing:
        return None
    return found if found.released_at is None else None


def acquire_lock(archive: Archive, wanted: RecoveryLock, *, take_over: bool = False) -> HeldLock:
    """Take the lock, or find that it is ours already.

    Raises RecoveryLocked where another recovery holds it, or another holder of this one without `take_over`;
    StoreError where the store cannot be asked.
    """
    is_certain = archive.store.guarantees().put_if_absent
    held = read_lock(archive)
    if held is None:
        _put_first(archive, wanted)
        return HeldLock(wanted, is_certain, is_new=True)
    if (held.recovery_id, held.by, held.place) == (wanted.recovery_id, wanted.by, wanted.place):
        return HeldLock(held, is_certain)
    if held.recovery_id != wanted.recovery_id or not take_over:
        raise _locked(archive, held, wanted)
    archive.store.put(lock_key(archive.layout), canonical_json(wanted), if_absent=False)
    return HeldLock(wanted, is_certain, taken_from=held)


def release_lock(archive: Archive, recovery_id: str) -> bool:
    """Release the lock where it is this recovery's; return whether it was. Raises StoreError.

    A store that refuses to delete (Object Lock, no right to) gets the same record with the time of its release.
    """
    held = read_lock(archive)
    key = lock_key(archive.layout)
    if held is None or held.recovery_id != recovery_id:
        return False
    try:
        archive.store.delete(key)
    except (ObjectLocked, StoreDenied):
        released = held.model_copy(update={"released_at": archive.context.clock.now()})
        archive.store.put(key, canonical_json(released), if_absent=False)
    return True


def _put_first(archive: Archive, wanted: RecoveryLock) -> None:
    """Take the lock where no recovery holds it, replacing one that was released."""
    store = archive.store
    key = lock_key(archive.layout)
    body = canonical_json(wanted)
    try:
        store.put(key, body, if_absent=True)
    except ObjectExists as error:
        held = read_lock(archive)
        if held == wanted:
            return  # ours: the answer to the first try was lost
        if held is not None:
            raise _locked(archive, held, wanted) from error
        store.put(key, body, if_absent=False)
    held = read_lock(archive)
    if held != wanted:
        if held is None:
            raise RecoveryLocked(
                "cannot acquire the recovery lock because it was deleted concurrently",
                subject=store.url(key),
                next_step="Try again.",
            )
        raise _locked(archive, held, wanted)


def _locked(archive: Archive, held: RecoveryLock, wanted: RecoveryLock) -> RecoveryLocked:
    since = held.since.strftime("%Y-%m-%d %H:%M:%S UTC")
    if held.recovery_id == wanted.recovery_id:
        next_step = hint(
            f"If you are sure that {held.by} is no longer running the recovery, take it over:",
            ShellCommand(f"etcd-dr recover resume {held.recovery_id} --take-over"),
        )
    else:
        next_step = hint(
            "Check the progress of that recovery:",
            ShellCommand(f"etcd-dr recover status {held.recovery_id}"),
            "To finish it, run:",
            ShellCommand(f"etcd-dr recover resume {held.recovery_id}"),
            "To abort it, run:",
            ShellCommand(f"etcd-dr recover abort {held.recovery_id}"),
        )
    return RecoveryLocked(
        f"the cluster is locked by recovery {held.recovery_id} (held by {held.by} since {since}, state directory "
        f"{held.place})",
        subject=archive.store.url(lock_key(archive.layout)),
        next_step=next_step,
        context={
            "recovery_id": held.recovery_id,
            "by": held.by,
            "place": held.place,
            "since": exact_time_document(held.since),
        },
    )


def only_unfinished(journal: JournalStore, said: str | None, *, lock: RecoveryLock | None = None) -> str | None:
    """Return the id that begins with `said`, else that of the only recovery that has not ended; None: all have.

    One that holds the `lock` has not: it was cut off before it stored its plan, or before it wrote its report. Raises
    RecoveryError where none is known, and where several have not ended. An id that is said is returned even where it is
    not known.
    """
    known = list(journal.recovery_ids())
    if said is not None:
        meant = [each for each in known if each.startswith(said)]
        return meant[0] if len(meant) == 1 else said
    unfinished = [each for each in known if _is_unfinished(journal, each)]
    if not unfinished and lock is not None:
        return lock.recovery_id
    if len(unfinished) == 1:
        return unfinished[0]
    if not known:
        raise RecoveryError(
            "no recoveries found",
            subject=journal.place,
            next_step=hint(
                "A recovery that was started with --without-store is visible only on the machine that started it. "
                "To start a recovery, run:",
                ShellCommand("etcd-dr recover run"),
            ),
        )
    if not unfinished:
        return None
    raise RecoveryError(
        f"{len(unfinished)} of {len(known)} recoveries are unfinished: {', '.join(unfinished)}",
        subject=journal.place,
        next_step=hint("Specify a recovery ID. To list the recoveries, run:", ShellCommand("etcd-dr recover status")),
    )


def _is_unfinished(journal: JournalStore, recovery_id: str) -> bool:
    """A journal that cannot be read counts as unfinished, so that it is named."""
    try:
        return not JournalProgress.of(journal.entries(recovery_id)).state.is_over
    except JournalDamaged:
        return True


def read_recovery(recovery_id: str, journal: JournalStore, *, archive: Archive | None) -> RecoveryStatus:
    """Return how far one recovery is. Raises RecoveryError for an unknown one, JournalDamaged, StoreError."""
    plan = known_plan(recovery_id, journal)
    entries = journal.entries(recovery_id)
    return RecoveryStatus.of(plan, entries, lag=journal.lag, lock=_lock(archive))


def read_recoveries(journal: JournalStore, *, archive: Archive | None) -> tuple[RecoveryStatus, ...]:
    """Return how far all recoveries are, oldest first; one whose journal is damaged is left to `read_recovery`."""
    lock = _lock(archive)
    found = []
    for recovery_id in journal.recovery_ids():
        try:
            plan, entries = journal.plan(recovery_id), journal.entries(recovery_id)
        except JournalDamaged:
            continue
        if plan is not None:
            found.append(RecoveryStatus.of(plan, entries, lag=journal.lag, lock=lock))
    return tuple(found)


def last_recovered(journal: StoreJournal) -> RecoveredSnapshot | None:
    """Return the snapshot that a recovery last brought back and ended well with; None: none is known.

    A journal that cannot be read, or that nobody vouches for where signers are trusted by name, tells nothing. Raises
    StoreError.
    """
    for recovery_id in journal.recovery_ids()[: -_MOST_RECOVERIES - 1 : -1]:
        with suppress(JournalDamaged, ManifestInvalid, ManifestVersionUnknown, RecoveryNotVouched, ObjectMissing):
            entries = journal.entries(recovery_id)
            progress = JournalProgress.of(entries)
            if progress.state is not RecoveryState.FINISHED or progress.ended_at is None:
                continue
            source = known_plan(recovery_id, journal).source
            journal.need_vouched(recovery_id, [0, *(entry.number for entry in entries)])
            if source is not None and source.kind == "snapshot":
                return RecoveredSnapshot(source.name, progress.ended_at)
    return None


def _lock(archive: Archive | None) -> RecoveryLock | None:
    try:
        return read_lock(archive) if archive is not None else None
    except StoreError:
        return None


class RecoveryWatch:
    """Follows the recovery of one cluster and remembers what cannot change. Safe from any thread.

    It looks again and again at the price of two requests while there is no recovery. It follows the one that holds
    the lock, else the newest that has a journal; what is over is not read again. A damaged journal or lock is a
    state, not an error. What ended or was damaged more than a day ago and holds no lock is not reported any more.
    """

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._layout = archive.layout
        self._journal = StoreJournal(archive, most_entries=_MOST_ENTRIES)
        self._over: WatchedRecovery | None = None
        self._looked_through: Sequence[str] = ()
        self.recovered: RecoveredSnapshot | None = None
        """What the last recovery was made from that ended well, as of the last look at which none was under way."""

    def look(self, *, now: datetime) -> Answer[WatchedRecovery]:
        """Return how far the current recovery is; neither value nor failure where there is none."""
        try:
            found = self._find()
        except EtcdDrError as error:
            return Answer.failed(Failure.of(error))
        is_past = found is not None and _is_past(found)
        since = time_since(found.changed_at, now=now) if found is not None else None
        return Answer(None if is_past and (since is None or since > REPORTED_FOR) else found)

    def _find(self) -> WatchedRecovery | None:
        try:
            lock = self._lock()
        except (JournalDamaged, ManifestInvalid) as error:
            return self._damaged("", lock_key(self._layout), error)
        if lock is not None:
            return self._read(lock.recovery_id, lock) or WatchedRecovery.only_locked(lock)
        known = self._journal.recovery_ids()
        newest = known[: -_NEWEST - 1 : -1]
        found = next((found for each in newest if (found := self._read(each, None)) is not None), None)
        if known != self._looked_through and found is not None and _is_past(found):
            self._looked_through, self.recovered = known, last_recovered(self._journal)
        return found

    def _lock(self) -> RecoveryLock | None:
        lock = read_lock(self._archive)
        if lock is not None and not is_recovery_id(lock.recovery_id):
            raise damaged(
                "the lock does not contain a valid recovery ID", subject=self._archive.store.url(lock_key(self._layout))
            )
        return lock

    def _read(self, recovery_id: str, lock: RecoveryLock | None) -> WatchedRecovery | None:
        """Return how far one is; None where it has no journal."""
        if lock is None and self._over is not None and self._over.recovery_id == recovery_id:
            return self._over
        try:
            entries = self._journal.entries(recovery_id)
        except ObjectMissing:
            return None  # it is being removed
        except (JournalDamaged, ManifestInvalid) as error:
            return self._damaged(recovery_id, f"{self._layout.recoveries}{recovery_id}/", error)
        if not entries:
            return None
        found = WatchedRecovery.of(entries, lock=lock)
        if found.state.is_over:
            self._over = found
        return found

    def _damaged(self, recovery_id: str, key: str, error: EtcdDrError) -> WatchedRecovery | None:
        changed = [stored.modified_at for stored in self._archive.store.list(key)]
        return WatchedRecovery.damaged(recovery_id, changed_at=max(changed), why=error.message) if changed else None


def _is_past(found: WatchedRecovery) -> bool:
    return found.state.is_over or found.state is WatchedState.DAMAGED
