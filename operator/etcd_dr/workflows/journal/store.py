"""Recovery journals, which are saved locally and mirrored to the store.

The copy in the store allows any machine to resume a recovery.

- An entry is committed once it is stored locally. After a store error, mirroring is retried with exponential backoff,
  so that an outage does not delay every recovery step.
- The journal in the store is always a prefix of the local journal: an entry is written to the store only after this
  process has read or written all earlier entries there.
- The recovery plan must be saved in both locations, because a recovery cannot be resumed from the store without it.
- The two copies are synchronized when a journal is opened. If they have diverged, JournalDamaged is raised, and they
  are not merged. A gap in the store is filled if the local journal contains every entry that the store has.
- Plans and entries are written with put-if-absent. If an identical record already exists, the write counts as
  successful, because the response to an earlier attempt may have been lost. If the store does not support conditional
  writes, a concurrent writer can go undetected (docs/how-to/resume-a-recovery.md).
- Plans and entries in the store are signed, because they control actions on the nodes. Local records are always
  trusted. A record that exists only in the store needs a trusted signature, unless the user explicitly trusts the
  recovery ID.
- The store is not encrypted. If the snapshots are, so are the names in its records (`sealing.py`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from etcd_dr.concurrency import run_all
from etcd_dr.domain.records import Record
from etcd_dr.domain.recovery.execution.journal import (
    MAX_ENTRY_BYTES,
    MAX_PLAN_BYTES,
    EntryKind,
    JournalEntry,
    JournalProgress,
    StepFacts,
    common_prefix_length,
    entry_name,
    entry_number,
    is_recovery_id,
    is_report_name,
    is_same_record,
    journal_damaged_error,
    validate_entries,
)
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import PlanStep
from etcd_dr.domain.signatures import SignatureCheck
from etcd_dr.errors import (
    Busy,
    EtcdDrError,
    JournalDamaged,
    ManifestInvalid,
    ManifestVersionUnknown,
    ObjectExists,
    ObjectMissing,
    RecoveryError,
    RecoveryNotVouched,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Level
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.sealing import PLAINTEXT_NAMES, JournalSealer

_INITIAL_BACKOFF_SECONDS = 5.0
_MAX_BACKOFF_SECONDS = 120.0
_PARALLEL_READS = 8
_LOG_LEVELS: dict[EntryKind, Level] = {EntryKind.FAILED: "error", EntryKind.STOPPED: "warning"}
RequireTrusted = Callable[[str, Sequence[int]], None]
OnEntry = Callable[[JournalEntry], object]


class RemoteJournal(JournalStore, Protocol):
    def unvalidated_entries(self, recovery_id: str) -> Sequence[JournalEntry]:
        """Return the stored entries even if some are missing. Raises JournalDamaged if an entry cannot be parsed."""


def read_remote_entries(
    remote: RemoteJournal, recovery_id: str, *, local: Sequence[JournalEntry]
) -> tuple[JournalEntry, ...]:
    """Return the remote entries, or the entries before the first gap if `local` can fill the gaps.

    That is safe only if `local` contains every remote entry. Otherwise, the missing entries may describe steps of
    another run, and JournalDamaged is raised.
    """
    try:
        return remote.entries(recovery_id)
    except JournalDamaged:
        stored = sorted(remote.unvalidated_entries(recovery_id), key=lambda entry: entry.number)
        numbers = {entry.number for entry in stored}
        same_numbers = [entry for entry in local if entry.number in numbers]
        if not stored or common_prefix_length(stored, same_numbers) < len(stored):
            raise
        return tuple(stored[: common_prefix_length(local, stored)])


class MirroredJournal:
    """A JournalStore that writes to a local journal and mirrors it to a remote journal.

    Unless `read_only` is set, reads synchronize the two journals. Before remote records are copied, `require_trusted`
    is called with the recovery ID and the entry numbers (0 for the plan). It can raise an exception to reject the
    records.
    """

    def __init__(
        self,
        local: JournalStore,
        mirror: RemoteJournal,
        context: Context,
        *,
        read_only: bool = False,
        require_trusted: RequireTrusted = lambda _id, _numbers: None,
    ) -> None:
        self._read_only = read_only
        self._require_trusted = require_trusted
        self._local = local
        self._mirror = mirror
        self._context = context
        self._mutex = threading.RLock()
        self._mirrored_counts: dict[str, int] = {}
        """The number of leading local entries that the mirror is known to have, by recovery ID."""
        self._mirrored_plans: set[str] = set()
        self._lag = 0
        self._backoff_seconds = _INITIAL_BACKOFF_SECONDS
        self._retry_at: float | None = None

    @property
    def location(self) -> str:
        return f"{self._local.location}, mirrored to {self._mirror.location}"

    @property
    def lag(self) -> int:
        """The number of entries that the mirror is not known to have, for the recovery that was last accessed."""
        return self._lag

    def create(self, plan: Plan) -> None:
        self._mirror.create(plan)
        self._local.create(plan)
        self._mirrored_plans.add(plan.recovery_id)

    def append(self, entry: JournalEntry) -> None:
        """Append an entry to the local journal, and try to copy it to the remote journal.

        Raises Busy if either journal already has a conflicting entry.
        """
        with self._mutex:
            self._local.append(entry)
            self._update_lag(entry.recovery_id, entry.number)
            if self._retry_at is None or self._context.clock.monotonic() >= self._retry_at:
                self._catch_up(entry.recovery_id, appended=entry)

    def plan(self, recovery_id: str) -> Plan | None:
        plan = self._local.plan(recovery_id)
        if plan is None:
            plan = self._mirror.plan(recovery_id)
            if plan is not None and not self._read_only:
                self._require_trusted(recovery_id, [0])
                self._local.create(plan)
        return plan

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        with self._mutex:
            local = self._local.entries(recovery_id)
            self._update_lag(recovery_id, len(local))
            try:
                remote = read_remote_entries(self._mirror, recovery_id, local=local)
            except StoreError as error:
                if not local:
                    raise
                self._warn(error)
                return local
            shared_count = common_prefix_length(local, remote)
            self._mirrored_counts[recovery_id] = shared_count
            self._update_lag(recovery_id, len(local))
            if shared_count < min(len(local), len(remote)):
                raise _diverged_error(
                    recovery_id,
                    local_path=self._local.location,
                    remote_entry=remote[shared_count],
                    number=shared_count + 1,
                )
            if not self._read_only:
                self._require_trusted(recovery_id, [entry.number for entry in remote[shared_count:]])
                for entry in remote[shared_count:]:
                    self._local.append(entry)
                    self._mirrored_counts[recovery_id] = entry.number
                if local:
                    self._catch_up(recovery_id)
            return (*local, *remote[shared_count:])

    def recovery_ids(self) -> Sequence[str]:
        ids = set(self._local.recovery_ids())
        try:
            ids |= set(self._mirror.recovery_ids())
        except StoreError as error:
            self._warn(error)
            if not ids:
                raise
        return sorted(ids)

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        """Store a report. This also retries the missing entries at once, because no more entries will follow."""
        with self._mutex:
            self._local.put_report(recovery_id, name, body)
            if not self._catch_up(recovery_id):
                return
            try:
                self._mirror.put_report(recovery_id, name, body, without_names=without_names)
            except StoreError as error:
                self._warn(error)

    def _catch_up(self, recovery_id: str, *, appended: JournalEntry | None = None) -> bool:
        """Copy the missing records to the mirror, and return whether that succeeded. Raises Busy on a conflict."""
        try:
            if appended is not None and self._mirrored_counts.get(recovery_id) == appended.number - 1:
                missing: Sequence[JournalEntry] = [appended]
            else:
                missing = self._find_missing_entries(recovery_id)
            self._copy_plan(recovery_id)
            for entry in missing:
                self._mirror.append(entry)
                self._mirrored_counts[recovery_id] = entry.number
                self._update_lag(recovery_id, missing[-1].number)
        except (StoreError, JournalDamaged) as error:
            self._retry_at = self._context.clock.monotonic() + self._backoff_seconds
            self._backoff_seconds = min(2 * self._backoff_seconds, _MAX_BACKOFF_SECONDS)
            self._warn(error)
            return False
        self._retry_at = None
        self._backoff_seconds = _INITIAL_BACKOFF_SECONDS
        return True

    def _find_missing_entries(self, recovery_id: str) -> Sequence[JournalEntry]:
        local = self._local.entries(recovery_id)
        self._update_lag(recovery_id, len(local))
        if recovery_id not in self._mirrored_counts:
            remote = read_remote_entries(self._mirror, recovery_id, local=local)
            if common_prefix_length(local, remote) < len(remote):
                raise other_run_error(remote[-1], store="the store", subject=self._mirror.location)
            self._mirrored_counts[recovery_id] = len(remote)
            self._update_lag(recovery_id, len(local))
        return local[self._mirrored_counts[recovery_id] :]

    def _copy_plan(self, recovery_id: str) -> None:
        """Copy the plan of a recovery that was started without the store."""
        if recovery_id in self._mirrored_plans:
            return
        plan = self._local.plan(recovery_id)
        if plan is not None and self._mirror.plan(recovery_id) is None:
            self._mirror.create(plan)
        self._mirrored_plans.add(recovery_id)

    def _update_lag(self, recovery_id: str, local_count: int) -> None:
        self._lag = max(local_count - self._mirrored_counts.get(recovery_id, 0), 0)

    def _warn(self, error: EtcdDrError) -> None:
        self._context.events.emit(
            "journal.mirror_lags", level="warning", entries=self._lag, error_code=error.code, reason=error.message
        )


def other_run_error(remote_entry: JournalEntry, *, store: str, subject: str) -> Busy:
    return Busy(
        f"this recovery was also run by {remote_entry.by or 'another user'}, and {store} already contains different "
        "journal entries",
        subject=subject,
        next_step=hint("Check the progress of the recovery:", ShellCommand("etcd-dr recover status")),
    )


def _diverged_error(recovery_id: str, *, local_path: str, remote_entry: JournalEntry, number: int) -> JournalDamaged:
    return JournalDamaged(
        f"the local journal in {local_path} does not match the journal in the store. Entry {number} in the store was "
        f"written by {remote_entry.by or 'another run'} at {remote_entry.at}",
        subject=f"recovery {recovery_id}",
        next_step=hint(
            "The recovery was resumed on another machine or with another state directory. To use the journal in the "
            "store, resume with a new, empty state directory:",
            ShellCommand(f"etcd-dr recover resume {recovery_id} --state-dir NEW_DIRECTORY"),
        ),
        context={"number": number, "by": remote_entry.by},
    )


class _CachedJournalEntry(NamedTuple):
    entry: JournalEntry
    signature_check: SignatureCheck


class UnverifiedJournal:
    """A JournalStore under the cluster's `recoveries/` prefix in an object store.

    It also returns untrusted records, so that they can be shown or compared with a local journal. Call
    `require_trusted` before you act on them, or use `StoreJournal`.

    A journal with more than `max_entries` entries is treated as damaged. `trust_unsigned` lists the IDs of recoveries
    that the user trusts without a signature. `sealer` encrypts the names in new records.
    """

    def __init__(
        self,
        archive: Archive,
        *,
        max_entries: int | None = None,
        trust_unsigned: Collection[str] = (),
        sealer: JournalSealer = PLAINTEXT_NAMES,
    ) -> None:
        self._sealer = sealer
        self._archive = archive
        self._store = archive.store
        self._layout = archive.layout
        self._cache = archive.cache
        self._max_entries = max_entries
        self._trust_unsigned = trust_unsigned
        self._untrusted: dict[tuple[str, int], SignatureCheck] = {}

    @property
    def location(self) -> str:
        return self._store.url(self._layout.recoveries)

    @property
    def lag(self) -> int:
        return 0

    def create(self, plan: Plan) -> None:
        key = f"{self._folder(plan.recovery_id)}plan.json"
        self._write_once(key, plan, limit_bytes=MAX_PLAN_BYTES, description="a different plan")

    def append(self, entry: JournalEntry) -> None:
        key = f"{self._folder(entry.recovery_id)}journal/{entry_name(entry.number)}"
        self._write_once(key, entry, limit_bytes=MAX_ENTRY_BYTES, description="a different journal entry")

    def plan(self, recovery_id: str) -> Plan | None:
        key = f"{self._folder(recovery_id)}plan.json"
        try:
            plan, signature_check = self._read(Plan, key, limit_bytes=MAX_PLAN_BYTES)
        except ObjectMissing:
            return None
        self._remember_if_untrusted(signature_check, recovery_id, number=0)
        return plan

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        subject = self._store.url(f"{self._folder(recovery_id)}journal/")
        return validate_entries(self.unvalidated_entries(recovery_id), recovery_id=recovery_id, subject=subject)

    def unvalidated_entries(self, recovery_id: str) -> Sequence[JournalEntry]:
        folder = f"{self._folder(recovery_id)}journal/"
        listing = self._store.list(folder)
        numbered = [stored for stored in listing if entry_number(stored.key.removeprefix(folder)) is not None]
        if self._max_entries is not None and len(numbered) > self._max_entries:
            raise journal_damaged_error(
                f"the journal has too many entries ({len(numbered)})",
                subject=self._store.url(folder),
            )
        return run_all(partial(self._read_entry, recovery_id), numbered, limit=_PARALLEL_READS)

    def recovery_ids(self) -> Sequence[str]:
        names = self._store.list_folders(self._layout.recoveries)
        return sorted(name for name in names if is_recovery_id(name))

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        if not is_report_name(name):
            raise UsageError("invalid report name", subject=name[:80])
        body = without_names if self._sealer.hides_names else body
        self._store.put(f"{self._folder(recovery_id)}{name}", body, if_absent=False)

    def is_trusted(self, recovery_id: str) -> bool:
        """Return whether every record of the recovery that has been read so far had an acceptable signature."""
        return all(untrusted_id != recovery_id for untrusted_id, _ in self._untrusted)

    def require_trusted(self, recovery_id: str, numbers: Sequence[int]) -> None:
        """Raise RecoveryNotVouched if any of the given entries had no trusted signature when it was read.

        Entry number 0 refers to the plan.
        """
        untrusted = [number for number in numbers if (recovery_id, number) in self._untrusted]
        if not untrusted or recovery_id in self._trust_unsigned:
            return
        description = f"journal entry {untrusted[0]}" if untrusted[0] else "the plan"
        resume = f"etcd-dr recover resume {recovery_id}"
        raise RecoveryNotVouched(
            f"this machine has no local copy of {description}, and the copy in the store cannot be verified: "
            f"{self._untrusted[recovery_id, untrusted[0]].summary}",
            subject=f"recovery {recovery_id}",
            next_step=hint(
                "The plan and the journal determine what etcd-dr does on your nodes. Anyone with write access to "
                "the store could have forged them.",
                "If you are sure that the recovery is yours, trust it explicitly:",
                ShellCommand(f"{resume} --trust-unsigned {recovery_id}"),
                "Otherwise, resume from the local journal on the machine where the recovery was started:",
                ShellCommand(f"{resume} --no-store-writes"),
            ),
        )

    def _read(self, kind: type[Record], key: str, *, limit_bytes: int) -> tuple[Record, SignatureCheck]:
        loaded = self._archive.read(kind, key, limit_bytes=limit_bytes)
        try:
            return loaded.unverified, loaded.signature
        except ManifestVersionUnknown:
            raise
        except ManifestInvalid as error:
            raise journal_damaged_error(error.message, subject=self._store.url(key)) from error

    def _remember_if_untrusted(self, signature_check: SignatureCheck, recovery_id: str, *, number: int) -> None:
        if not signature_check.is_acceptable:
            self._untrusted[recovery_id, number] = signature_check

    def _read_entry(self, recovery_id: str, stored: StoreEntry) -> JournalEntry:
        cached = self._cache.get(stored)
        if not isinstance(cached, _CachedJournalEntry):
            cached = _CachedJournalEntry(*self._read(JournalEntry, stored.key, limit_bytes=MAX_ENTRY_BYTES))
            self._cache.put(stored, cached)
        self._remember_if_untrusted(cached.signature_check, recovery_id, number=cached.entry.number)
        return cached.entry

    def _folder(self, recovery_id: str) -> str:
        if not is_recovery_id(recovery_id):
            raise UsageError(
                "invalid recovery ID",
                subject=recovery_id[:80],
                next_step=hint("List the recoveries:", ShellCommand("etcd-dr recover status")),
            )
        return f"{self._layout.recoveries}{recovery_id}/"

    def _write_once(self, key: str, record: Plan | JournalEntry, *, limit_bytes: int, description: str) -> None:
        stored = self._sealer.seal(record, limit_bytes=limit_bytes)
        try:
            self._archive.write_once(key, stored, limit_bytes=limit_bytes)
        except ObjectExists as error:
            if self._has_other_form(key, record, limit_bytes=limit_bytes):
                return
            raise Busy(
                "this recovery was also run on another machine or with another state directory, and the store "
                f"already contains {description}",
                subject=self._store.url(key),
                next_step=hint("Check the progress of the recovery:", ShellCommand("etcd-dr recover status")),
            ) from error

    def _has_other_form(self, key: str, record: Plan | JournalEntry, *, limit_bytes: int) -> bool:
        """Return whether an earlier process has stored the same record. Each encryption produces other bytes."""
        try:
            existing = self._archive.read(type(record), key, limit_bytes=limit_bytes).record
        except ManifestInvalid:
            return False
        return existing is not None and existing.sealed is not None and is_same_record(existing, record)


class StoreJournal(UnverifiedJournal):
    """A journal in a store that raises RecoveryNotVouched instead of returning an untrusted record."""

    def plan(self, recovery_id: str) -> Plan | None:
        plan = super().plan(recovery_id)
        self.require_trusted(recovery_id, [0])
        return plan

    def unvalidated_entries(self, recovery_id: str) -> Sequence[JournalEntry]:
        entries = super().unvalidated_entries(recovery_id)
        self.require_trusted(recovery_id, [entry.number for entry in entries])
        return entries


class JournalRecorder:
    """A thread-safe writer for a recovery's journal that also tracks the recovery's progress.

    `on_entry` is called with each entry after it is stored, and must not raise. Without a `journal`, the entries are
    kept only in memory.
    """

    def __init__(
        self, plan: Plan, journal: JournalStore | None, context: Context, *, by: str, on_entry: OnEntry = lambda _: None
    ) -> None:
        self.by = by
        self._plan = plan
        self._journal = journal
        self._context = context
        self._on_entry = on_entry
        self._mutex = threading.Lock()
        self._entries = list(journal.entries(plan.recovery_id)) if journal is not None else []
        self._progress = JournalProgress.of(self._entries)

    @property
    def entries(self) -> tuple[JournalEntry, ...]:
        return tuple(self._entries)

    @property
    def progress(self) -> JournalProgress:
        return self._progress

    def write(
        self,
        kind: EntryKind,
        *,
        step: PlanStep | None = None,
        detail: str = "",
        seconds: float | None = None,
        facts: StepFacts | None = None,
    ) -> JournalEntry:
        """Append an entry to the journal and return it. Raises Busy if another run already wrote that entry number."""
        with self._mutex:
            entry = JournalEntry(
                recovery_id=self._plan.recovery_id,
                number=len(self._entries) + 1,
                at=self._context.clock.now(),
                kind=kind,
                step=step.id if step is not None else "",
                by=self.by,
                detail=detail,
                seconds=round(seconds, 3) if seconds is not None else None,
                facts=facts or {},
            )
            if self._journal is not None:
                self._journal.append(entry)
            self._entries.append(entry)
            self._progress = JournalProgress.of(self._entries)
        self._context.events.emit(
            f"recovery.{kind.value.replace('-', '_')}",
            level=_LOG_LEVELS.get(kind, "info"),
            cluster=self._plan.cluster,
            recovery=self._plan.recovery_id,
            number=entry.number,
            step=entry.step or None,
            node=step.node if step is not None and step.node else None,
            duration_seconds=entry.seconds,
            reason=entry.detail or None,
        )
        self._on_entry(entry)
        return entry


def require_plan(recovery_id: str, journal: JournalStore) -> Plan:
    plan = journal.plan(recovery_id)
    if plan is None:
        raise RecoveryError(
            f"recovery not found in {journal.location} (known recoveries: "
            f"{', '.join(journal.recovery_ids()) or 'none'})",
            subject=f"recovery {recovery_id}",
            next_step=hint("List the recoveries:", ShellCommand("etcd-dr recover status")),
        )
    return plan
