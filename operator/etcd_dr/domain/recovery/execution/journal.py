"""The recovery journal, which allows a recovery to be resumed or rolled back from any machine.

- Entries are immutable and numbered consecutively from 1. One entry is written before a step starts (`INTENT`) and
  another after it finishes (`DONE` or `FAILED`). Undoing a step is recorded in the same way.
- Progress is derived only from the entries (see `JournalProgress.of`).
- Entries contain no unencrypted secrets, unless the snapshots are unencrypted too.
- Records read from a store are untrusted, so recovery IDs and entry names are validated. An invalid, missing or
  misplaced entry raises JournalDamaged. A newer format version is reported separately.
- A plan file includes a digest, to detect changes made after the user reviewed it. Only whitespace and field order may
  change.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any, Literal, TypeVar

from pydantic import AwareDatetime, BaseModel, Field, ValidationError

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.records import canonical_json, invalid_record, parse_versioned
from etcd_dr.domain.recovery.data_loss.losses import RecoveryRecord
from etcd_dr.domain.recovery.execution.named_facts import STEP_INPUTS, hide_named_facts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.sealed import HIDDEN, SealableRecord, hide_text
from etcd_dr.domain.workloads.expected import EXPECTED_WORKLOADS_FACT, ExpectedWorkloads
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.errors import JournalDamaged, ManifestInvalid, ManifestVersionUnknown
from etcd_dr.hints import ShellCommand, hint

MAX_PLAN_BYTES = 4 << 20
MAX_ENTRY_BYTES = 32 << 20
MAX_LOCK_BYTES = 64 << 10
STALE_FACT = "is_stale"
"""Marks an `INTENT` entry that only invalidates a step's result. The step runs again later."""
CONSENTS_FACT = "consents"
"""The consents to risks with which a run has started."""
LOST_NODES_FACT = "declared_lost"
"""The nodes without which a resume or an abort runs. The entry that starts the run lists all of them."""
NAMELESS_DIGEST_FACT = "plan_digest_without_names"
"""The digest of the plan as a store has it if the names are withheld. It is recorded if it differs from the plan's."""
_NAMING_FACTS: Mapping[str, type[WorkloadImpact | ClientImpact | ExpectedWorkloads]] = {
    EXPECTED_WORKLOADS_FACT: ExpectedWorkloads,
    "workloads": WorkloadImpact,
    "clients": ClientImpact,
}
_FORMAT_VERSION = 1
_RECOVERY_ID = re.compile(r"[0-9A-Za-z][0-9A-Za-z_-]{0,79}", re.ASCII)
_ENTRY_NAME = re.compile(r"(\d{6})\.json", re.ASCII)
_REPORT_NAME = re.compile(r"report\.(md|json)", re.ASCII)
StepFacts = dict[str, str | int | float | bool | None]
_RecordT = TypeVar("_RecordT", bound=BaseModel)


class EntryKind(StrEnum):
    BEGUN = "begun"
    """The user confirmed the plan. The entry's `facts` contain the plan digest."""
    RESUMED = "resumed"
    INTENT = "intent"
    DONE = "done"
    FAILED = "failed"
    STOPPED = "stopped"
    """The recovery was interrupted between steps or is waiting for a manual step. It can be resumed."""
    ABORTING = "aborting"
    UNDO_INTENT = "undo-intent"
    UNDONE = "undone"
    FINISHED = "finished"
    ABORTED = "aborted"


_QUOTING_THE_PLAN = (EntryKind.BEGUN, EntryKind.INTENT, EntryKind.UNDO_INTENT)
"""The detail of these entries is a title from the plan. Any other detail can quote etcd, a node or Kubernetes."""


class JournalEntry(RecoveryRecord, SealableRecord):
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
    facts: StepFacts = Field(default_factory=dict)
    """The results of the step, such as digests, IDs and the names of directories that were moved aside."""

    def without_names(self, *, keep_step_inputs: bool = False) -> JournalEntry:
        """Return the entry without its message, and without the names in its facts.

        With `keep_step_inputs`, the result has everything that the steps need to resume or abort the recovery.
        """
        facts = dict(self.facts)
        if NAMELESS_DIGEST_FACT in facts:
            facts["plan_digest"] = facts[NAMELESS_DIGEST_FACT]
        for name, kind in _NAMING_FACTS.items():
            with suppress(KeyError, ValidationError):  # Other steps have facts with the same names.
                facts[name] = kind.model_validate_json(str(facts[name])).without_names().model_dump_json()
        facts = hide_named_facts(facts, keep_step_inputs=keep_step_inputs)
        return self.replace(sealed=None, detail=self._readable_detail, facts=facts)

    @property
    def _readable_detail(self) -> str:
        if self.kind in _QUOTING_THE_PLAN and STALE_FACT not in self.facts:
            return self.detail
        if error_code := self.facts.get("error_code"):
            return f"{error_code} (the message is encrypted)"
        return hide_text(self.detail)

    @property
    def lacks_step_inputs(self) -> bool:
        return any(self.facts.get(name) == HIDDEN for name in STEP_INPUTS)


class RecoveryState(StrEnum):
    """The lifecycle state of a recovery."""

    NEW = "new"
    IN_PROGRESS = "under-way"
    FINISHED = "finished"
    ABORTING = "aborting"
    ABORTED = "aborted"

    @property
    def is_terminal(self) -> bool:
        return self in (RecoveryState.FINISHED, RecoveryState.ABORTED)


_STATE_AFTER_ENTRY = {
    EntryKind.BEGUN: RecoveryState.IN_PROGRESS,
    EntryKind.ABORTING: RecoveryState.ABORTING,
    EntryKind.FINISHED: RecoveryState.FINISHED,
    EntryKind.ABORTED: RecoveryState.ABORTED,
}


@dataclass(frozen=True, slots=True)
class JournalProgress:
    """The progress of a recovery, derived from its journal entries.

    `started_steps` lists the steps that were started and have not been undone, in the order in which they started.
    """

    state: RecoveryState
    done: frozenset[str]
    started_steps: tuple[str, ...]
    facts: dict[str, StepFacts]
    last_failure: JournalEntry | None = None
    started_at: datetime | None = None
    paused_steps: frozenset[str] = frozenset()
    """The steps at which the recovery paused to wait for the user."""
    finished_at: datetime | None = None
    undone_steps: frozenset[str] = frozenset()
    lost_nodes: tuple[str, ...] = ()
    """The nodes that the user has declared lost since the plan was confirmed. `Plan.statements` has the earlier ones."""

    @classmethod
    def of(cls, entries: Iterable[JournalEntry]) -> JournalProgress:
        """Compute the progress from journal entries, which must be sorted by number."""
        state = RecoveryState.NEW
        failure = None
        done: set[str] = set()
        paused_steps: set[str] = set()
        undone_steps: set[str] = set()
        started_steps: list[str] = []
        facts: dict[str, StepFacts] = {}
        started_at: datetime | None = None
        finished_at: datetime | None = None
        lost_nodes: tuple[str, ...] = ()
        for entry in entries:
            state = _STATE_AFTER_ENTRY.get(entry.kind, state)
            finished_at = (finished_at or entry.at) if state.is_terminal else None
            match entry.kind:
                case EntryKind.BEGUN:
                    started_at = entry.at
                case EntryKind.RESUMED | EntryKind.ABORTING:
                    lost_nodes = tuple(names_in(entry.facts, LOST_NODES_FACT))
                case EntryKind.INTENT:
                    done.discard(entry.step)  # Running a step again invalidates its earlier result.
                    if entry.step not in started_steps:
                        started_steps.append(entry.step)
                case EntryKind.DONE:
                    done.add(entry.step)
                    if failure is not None and failure.step == entry.step:
                        failure = None
                    facts[entry.step] = dict(entry.facts)
                case EntryKind.FAILED:
                    failure = entry
                case EntryKind.STOPPED if entry.step:
                    paused_steps.add(entry.step)
                case EntryKind.UNDONE:
                    undone_steps.add(entry.step)
                    done.discard(entry.step)
                    if entry.step in started_steps:
                        started_steps.remove(entry.step)
                case _:
                    pass

        return cls(
            state=state,
            done=frozenset(done),
            started_steps=tuple(started_steps),
            facts=facts,
            last_failure=failure,
            started_at=started_at,
            paused_steps=frozenset(paused_steps),
            finished_at=finished_at,
            undone_steps=frozenset(undone_steps),
            lost_nodes=lost_nodes,
        )


class RecoveryLock(RecoveryRecord):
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

    @property
    def resume_or_abort_hint(self) -> str:
        return hint(
            "Check its progress:",
            ShellCommand(f"etcd-dr recover status {self.recovery_id}"),
            "To resume it, run:",
            ShellCommand(f"etcd-dr recover resume {self.recovery_id}"),
            "To abort it instead, run:",
            ShellCommand(f"etcd-dr recover abort {self.recovery_id}"),
        )


def is_recovery_id(text: str) -> bool:
    """Return whether `text` is a valid recovery ID, which is safe to use in file paths and object keys."""
    return bool(_RECOVERY_ID.fullmatch(text))


def is_report_name(text: str) -> bool:
    return bool(_REPORT_NAME.fullmatch(text))


def entry_name(number: int) -> str:
    """Return an entry's file name, such as `000001.json`. Zero padding makes the names sort numerically."""
    return f"{number:06d}.json"


def entry_number(name: str) -> int | None:
    match = _ENTRY_NAME.fullmatch(name)
    if match is None:
        return None
    return int(match[1]) or None


def validate_entries(entries: Iterable[JournalEntry], *, recovery_id: str, subject: str) -> tuple[JournalEntry, ...]:
    """Return the entries sorted by number.

    Raises JournalDamaged if an entry is missing or belongs to another recovery.
    """
    ordered = tuple(sorted(entries, key=lambda entry: entry.number))
    for expected, entry in enumerate(ordered, start=1):
        if entry.number != expected:
            raise journal_damaged_error(
                f"journal entry {expected} is missing (the next entry is {entry.number})", subject=subject
            )
        if entry.recovery_id != recovery_id:
            raise journal_damaged_error(
                f"journal entry {expected} belongs to a different recovery ({entry.recovery_id})", subject=subject
            )
    return ordered


def is_same_record(first: Plan | JournalEntry, second: Plan | JournalEntry) -> bool:
    """Compare two records as they are stored, even if only one of them has names."""
    return first == second or canonical_json(first.without_names()) == canonical_json(second.without_names())


def common_prefix_length(first: Sequence[JournalEntry], second: Sequence[JournalEntry]) -> int:
    """Return the number of leading entries that two journals have in common, even if only one of them has names."""
    for index, (left, right) in enumerate(zip(first, second, strict=False)):
        if not is_same_record(left, right):
            return index
    return min(len(first), len(second))


def journal_damaged_error(message: str, *, subject: str) -> JournalDamaged:
    return JournalDamaged(
        message,
        subject=subject,
        next_step=f"Inspect {subject}. The stored recovery data was modified, or was written by another program.",
    )


def validate_recovery_record(document: Mapping[str, Any], model: type[_RecordT], *, subject: str) -> _RecordT:
    try:
        return model.model_validate(document)
    except ValidationError as error:
        raise invalid_record(subject, error) from error


def parse_recovery_record(model: type[_RecordT], body: bytes, *, subject: str) -> _RecordT:
    """Parse a stored plan, journal entry or lock.

    Raises ManifestVersionUnknown if the format version is not supported, and JournalDamaged if the record is invalid.
    """
    try:
        return validate_recovery_record(
            parse_versioned(body, subject=subject, supported_version=_FORMAT_VERSION), model, subject=subject
        )
    except ManifestVersionUnknown:
        raise
    except ManifestInvalid as error:
        raise journal_damaged_error(error.message, subject=subject) from error


def plan_document(plan: Plan) -> dict[str, Any]:
    return plan.model_dump(mode="json") | {"digest": str(plan.digest)}


def parse_plan_file(body: bytes, *, subject: str) -> Plan:
    """Parse a plan file and verify its digest, if it has one.

    `subject` identifies the file in error messages. Raises JournalDamaged if the file is invalid, has an unsupported
    version or does not match its digest. Unknown fields are also rejected, because they could describe actions that
    this release would silently skip.
    """
    if len(body) > MAX_PLAN_BYTES:
        raise _invalid_plan_error(subject, "the file is too large")
    try:
        document = parse_versioned(body, subject=subject, supported_version=_FORMAT_VERSION)
        recorded_digest = document.pop("digest", None)
        plan = validate_recovery_record(document, Plan, subject=subject)
    except ManifestInvalid as error:
        raise _invalid_plan_error(subject, error.message) from error
    if json.dumps(document, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode() != canonical_json(plan):
        raise _invalid_plan_error(
            subject, "the file contains fields or value formats that this version of etcd-dr does not support"
        )
    if recorded_digest is not None and recorded_digest != str(plan.digest):
        raise _invalid_plan_error(
            subject,
            f"the plan was modified after it was created (computed digest {plan.short_digest}…, recorded digest "
            f"{str(recorded_digest)[:80]})",
        )
    return plan


def _invalid_plan_error(subject: str, reason: str) -> JournalDamaged:
    return JournalDamaged(
        f"invalid plan file: {reason}",
        subject=subject,
        next_step=hint(
            "Create a new plan, and use that plan instead:", ShellCommand("etcd-dr recover plan -o json > NEW-FILE")
        ),
    )


def names_in(facts: StepFacts, key: str) -> list[str]:
    return str(facts[key]).split(", ") if facts.get(key) else []
