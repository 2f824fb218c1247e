"""The journal of one recovery: an entry before and after each step, so that it can be resumed or rolled back anywhere.

- Entries are numbered from 1 without a gap and never change. An entry is written before its step begins (`INTENT`)
  and after it ended (`DONE`, `FAILED`); likewise when a step is undone.
- What happened to a plan is a fold over its entries (`JournalProgress.of`), and nothing else is remembered anywhere.
- Entries hold no secrets. `facts` are what a step found out and later steps or people need.
- What comes back from a store is hostile input: recovery ids and entry numbers are only those that we make ourselves,
  and what does not parse, has a gap or contradicts its place is `JournalDamaged`. A newer format is named as such.
- A plan in a file has its own digest beside it. White space and the order of fields do not matter; anything else that
  was changed by hand shows in the digest, and is refused: what a person read is what is carried out.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal, TypeVar

from pydantic import AwareDatetime, BaseModel, Field, ValidationError

from etcd_dr.domain.records import canonical_json, invalid_record, parse_versioned
from etcd_dr.domain.recovery.losses import KeptRecord
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import JournalDamaged, ManifestInvalid, ManifestVersionUnknown
from etcd_dr.hints import ShellCommand, hint

MAX_PLAN_BYTES = 4 << 20
MAX_ENTRY_BYTES = 256 << 10
MAX_LOCK_BYTES = 64 << 10
_VERSION = 1
"""Of plans, entries and locks."""
_RECOVERY_ID = re.compile(r"[0-9A-Za-z][0-9A-Za-z_-]{0,79}", re.ASCII)
_ENTRY_NAME = re.compile(r"(\d{6})\.json", re.ASCII)
_REPORT_NAME = re.compile(r"report\.(md|json)", re.ASCII)
Facts = dict[str, str | int | float | bool | None]
"""What a step found out, as JSON has it."""
Kept = TypeVar("Kept", bound=BaseModel)


class EntryKind(StrEnum):
    BEGUN = "begun"
    """A plan was confirmed; its digest is in `facts`."""
    RESUMED = "resumed"
    INTENT = "intent"
    DONE = "done"
    FAILED = "failed"
    STOPPED = "stopped"
    """The run was interrupted between steps or waits for a person; it can be resumed."""
    ABORTING = "aborting"
    UNDO_INTENT = "undo-intent"
    UNDONE = "undone"
    FINISHED = "finished"
    ABORTED = "aborted"


class JournalEntry(KeptRecord):
    """An entry in the recovery journal. The `step` field is empty if the entry applies to the entire recovery. The `at`
    field is a UTC timestamp from the machine that wrote the entry."""

    version: Literal[1] = 1
    recovery_id: str
    number: int = Field(ge=1)
    at: AwareDatetime
    kind: EntryKind
    step: str = ""
    by: str = Field(default="", description="The `user@host` that wrote the entry.")
    detail: str = ""
    seconds: float | None = None
    facts: Facts = Field(default_factory=dict)
    """The results of the step, such as digests, IDs and the names of directories that were moved aside."""


class RecoveryState(StrEnum):
    """How far a recovery is."""

    NEW = "new"
    UNDER_WAY = "under-way"
    FINISHED = "finished"
    ABORTING = "aborting"
    ABORTED = "aborted"

    @property
    def is_over(self) -> bool:
        return self in (RecoveryState.FINISHED, RecoveryState.ABORTED)


_STATES = {
    EntryKind.BEGUN: RecoveryState.UNDER_WAY,
    EntryKind.ABORTING: RecoveryState.ABORTING,
    EntryKind.FINISHED: RecoveryState.FINISHED,
    EntryKind.ABORTED: RecoveryState.ABORTED,
}


@dataclass(frozen=True, slots=True)
class JournalProgress:
    """What the entries add up to. `touched` are the steps that were begun, in order, and not undone since."""

    state: RecoveryState
    done: frozenset[str]
    touched: tuple[str, ...]
    facts: dict[str, Facts]
    last_failure: JournalEntry | None = None
    begun_at: datetime | None = None
    waited_for: frozenset[str] = frozenset()
    """Steps at which the run stopped for a person."""
    ended_at: datetime | None = None
    """When it was finished or aborted."""

    @classmethod
    def of(cls, entries: Iterable[JournalEntry]) -> JournalProgress:
        """Fold the entries, which are in order of number."""
        state = RecoveryState.NEW
        failure = None
        done: set[str] = set()
        waited_for: set[str] = set()
        touched: list[str] = []
        facts: dict[str, Facts] = {}
        begun_at: datetime | None = None
        ended_at: datetime | None = None
        for entry in entries:
            state = _STATES.get(entry.kind, state)
            ended_at = (ended_at or entry.at) if state.is_over else None
            match entry.kind:
                case EntryKind.BEGUN:
                    begun_at = entry.at
                case EntryKind.INTENT:
                    done.discard(entry.step)  # carried out again: what it made before is not there any more
                    if entry.step not in touched:
                        touched.append(entry.step)
                case EntryKind.DONE:
                    done.add(entry.step)
                    failure = None if failure is not None and failure.step == entry.step else failure
                    facts[entry.step] = dict(entry.facts)
                case EntryKind.FAILED:
                    failure = entry
                case EntryKind.STOPPED if entry.step:
                    waited_for.add(entry.step)
                case EntryKind.UNDONE:
                    done.discard(entry.step)
                    if entry.step in touched:
                        touched.remove(entry.step)
                case _:
                    pass
        waited = frozenset(waited_for)
        return cls(state, frozenset(done), tuple(touched), facts, failure, begun_at, waited, ended_at)


class RecoveryLock(KeptRecord):
    """Identifies the recovery that is in progress for this cluster. The `place` field contains the recovery's state
    directory. When you resume a recovery, etcd-dr uses `by` and `place` to determine whether you already hold the
    lock."""

    version: Literal[1] = 1
    recovery_id: str
    by: str
    place: str
    since: AwareDatetime
    plan_digest: str = ""
    released_at: AwareDatetime | None = None
    """The time at which the lock was released, if the store does not allow deleting the lock."""


def is_recovery_id(text: str) -> bool:
    """Tell whether `text` may name a recovery: it becomes part of paths and keys."""
    return bool(_RECOVERY_ID.fullmatch(text))


def is_report_name(text: str) -> bool:
    return bool(_REPORT_NAME.fullmatch(text))


def entry_name(number: int) -> str:
    """Return the name of an entry: `000001.json`, so that names sort as numbers do."""
    return f"{number:06d}.json"


def entry_number(name: str) -> int | None:
    """Return the number that a name spells, or None for what `entry_name` would not make."""
    match = _ENTRY_NAME.fullmatch(name)
    return int(match[1]) or None if match else None


def checked_entries(entries: Iterable[JournalEntry], *, recovery_id: str, subject: str) -> tuple[JournalEntry, ...]:
    """Return the entries in order. Raises JournalDamaged for a gap or an entry of another recovery."""
    ordered = tuple(sorted(entries, key=lambda entry: entry.number))
    for expected, entry in enumerate(ordered, start=1):
        if entry.number != expected:
            raise damaged(f"journal entry {expected} is missing (the next entry is {entry.number})", subject=subject)
        if entry.recovery_id != recovery_id:
            raise damaged(
                f"journal entry {expected} belongs to a different recovery ({entry.recovery_id})", subject=subject
            )
    return ordered


def common_length(one: Sequence[JournalEntry], other: Sequence[JournalEntry]) -> int:
    """Return how many entries both begin with."""
    pairs = zip(one, other, strict=False)
    return next((at for at, (left, right) in enumerate(pairs) if left != right), min(len(one), len(other)))


def damaged(message: str, *, subject: str) -> JournalDamaged:
    return JournalDamaged(
        message,
        subject=subject,
        next_step=f"Inspect {subject}. The stored recovery data was modified, or was written by another program.",
    )


def validated(document: Mapping[str, Any], kind: type[Kept], *, subject: str) -> Kept:
    """Return the record in a parsed document. Raises ManifestInvalid with the first mistake."""
    try:
        return kind.model_validate(document)
    except ValidationError as error:
        raise invalid_record(subject, error) from error


def parse(kind: type[Kept], body: bytes, *, subject: str) -> Kept:
    """Return a plan, an entry or a lock as it was stored. Raises JournalDamaged, ManifestVersionUnknown."""
    try:
        return validated(parse_versioned(body, subject=subject, known=_VERSION), kind, subject=subject)
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        raise damaged(error.message, subject=subject) from error


def plan_document(plan: Plan) -> dict[str, Any]:
    """Return the plan as JSON values, with its digest under `digest`."""
    return plan.model_dump(mode="json") | {"digest": str(plan.digest)}


def parse_plan_file(body: bytes, *, subject: str) -> Plan:
    """Return the plan in `body`, with or without its digest beside it; `subject` names the file for errors.

    Raises JournalDamaged for another version, for what does not parse, for fields that this version does not know
    (they could mean something that would be left undone), and for a digest that is not the plan's.
    """
    if len(body) > MAX_PLAN_BYTES:
        raise _damaged(subject, "the file is too large")
    try:
        document = parse_versioned(body, subject=subject, known=_VERSION)
        said = document.pop("digest", None)
        plan = validated(document, Plan, subject=subject)
    except ManifestInvalid as error:
        raise _damaged(subject, (error.message)) from error
    if json.dumps(document, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode() != canonical_json(plan):
        raise _damaged(
            subject, "the file contains fields or value formats that this version of etcd-dr does not support"
        )
    if said is not None and said != str(plan.digest):
        raise _damaged(
            subject,
            f"the plan was modified after it was created (computed digest {plan.short_digest}…, recorded digest "
            f"{str(said)[:80]})",
        )
    return plan


def _damaged(subject: str, reason: str) -> JournalDamaged:
    return JournalDamaged(
        f"invalid plan file: {reason}",
        subject=subject,
        next_step=hint(
            "Create a new plan, and use that plan instead:", ShellCommand("etcd-dr recover plan -o json > plan.json")
        ),
    )
