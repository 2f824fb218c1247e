"""Encrypts the names in the plans and journals of a store, without making a recovery depend on the key.

- The readable form of a record is enough to resume or abort a recovery. The key only adds names and messages.
- Some steps on new machines need names, such as the labels of a lost node. These are encrypted only if the process that
  writes them has an identity that decrypts them. Resuming or aborting such a recovery from the store needs the key.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery.execution.journal import JournalEntry, JournalProgress
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import IdentityMissing
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.sealing import Unsealer, seal


@dataclass(frozen=True, slots=True)
class SealingKeys:
    """`encoder` is None if no recipient is known. `can_decrypt` is true if this process can decrypt its output."""

    encoder: Encoder | None = None
    can_decrypt: bool = False


class JournalSealer:
    """Converts the records of recoveries to their form in a store. Every store gets the same bytes for a record.

    `find_keys` is called before the first write. It returns None if the store may show the names.
    """

    def __init__(self, find_keys: Callable[[], SealingKeys | None]) -> None:
        self._find_keys = find_keys
        self._mutex = threading.Lock()
        self._sealed: dict[bytes, Plan | JournalEntry] = {}

    @cached_property
    def _keys(self) -> SealingKeys | None:
        return self._find_keys()

    @property
    def hides_names(self) -> bool:
        return self._keys is not None

    def seal(self, record: Plan | JournalEntry, *, limit_bytes: int) -> Plan | JournalEntry:
        if self._keys is None:
            return record
        body = canonical_json(record)
        with self._mutex:
            if body not in self._sealed:
                self._sealed[body] = _seal(record, self._keys, limit_bytes=limit_bytes)
            return self._sealed[body]


PLAINTEXT_NAMES = JournalSealer(lambda: None)


def _seal(record: Plan | JournalEntry, keys: SealingKeys, *, limit_bytes: int) -> Plan | JournalEntry:
    if isinstance(record, Plan):
        return seal(record, keys.encoder, limit_bytes=limit_bytes)
    if keys.can_decrypt and (sealed := seal(record, keys.encoder, limit_bytes=limit_bytes)).sealed is not None:
        return sealed
    return seal(record, keys.encoder, limit_bytes=limit_bytes, readable=record.without_names(keep_step_inputs=True))


class UnsealedJournal:
    """A JournalStore that returns the records of another journal with their names, if an identity decrypts them.

    If `is_for_run` is set, `entries` raises IdentityMissing instead of returning entries that the steps cannot use.
    """

    def __init__(self, journal: JournalStore, unsealer: Unsealer, *, is_for_run: bool = False) -> None:
        self._journal = journal
        self._unsealer = unsealer
        self._is_for_run = is_for_run
        self._unsealed: dict[bytes, JournalEntry] = {}

    @property
    def location(self) -> str:
        return self._journal.location

    @property
    def lag(self) -> int:
        return self._journal.lag

    def create(self, plan: Plan) -> None:
        self._journal.create(plan)

    def append(self, entry: JournalEntry) -> None:
        self._journal.append(entry)

    def plan(self, recovery_id: str) -> Plan | None:
        plan = self._journal.plan(recovery_id)
        return self._unsealer.unseal(plan) if plan is not None else None

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        stored = self._journal.entries(recovery_id)
        runs_steps = self._is_for_run and not JournalProgress.of(stored).state.is_terminal
        entries = tuple(self._unseal(entry, may_prompt=runs_steps and entry.lacks_step_inputs) for entry in stored)
        if runs_steps and any(entry.lacks_step_inputs for entry in entries):
            raise IdentityMissing(
                "cannot decrypt the settings of the new machines, which are encrypted in the journal",
                subject=f"recovery {recovery_id}",
                next_step=hint(
                    "Specify the private key of the snapshots. To resume the recovery, run:",
                    ShellCommand(f"etcd-dr recover resume {recovery_id} --identity FILE"),
                    "To abort it instead, run:",
                    ShellCommand(f"etcd-dr recover abort {recovery_id} --identity FILE"),
                    "The machine that started the recovery needs no key for this.",
                ),
            )
        return entries

    def _unseal(self, entry: JournalEntry, *, may_prompt: bool) -> JournalEntry:
        if not may_prompt:
            return self._unsealer.unseal(entry)
        body = canonical_json(entry)
        if body not in self._unsealed:
            self._unsealed[body] = self._unsealer.unseal(entry, may_prompt=True)
        return self._unsealed[body]

    def recovery_ids(self) -> Sequence[str]:
        return self._journal.recovery_ids()

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        self._journal.put_report(recovery_id, name, body, without_names=without_names)
