"""How far a recovery is, told from its journal and the cluster's lock.

`RecoveryStatus` is for people who ask, with each step and what may be done next. `WatchedRecovery` is for a process
that does not run it and looks again and again:
- `failed` lasts until the recovery is resumed or aborted: entries of other steps, which ended later, change nothing.
- A lock whose recovery never began, or is over, keeps every other recovery out for nothing: `locked`.
- Whether something takes too long is judged by the reader of `changed_at`; there is no clock here.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, JournalProgress, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ByHand
from etcd_dr.hints import ShellCommand, hint

_MOST_DETAIL = 200
_NEW_RUN = (EntryKind.BEGUN, EntryKind.RESUMED, EntryKind.ABORTING)


@dataclass(frozen=True, slots=True)
class StepStatus:
    """One step: `done`, `open` (begun and not ended), `failed`, `undone` or `to-do`. `detail` is of its last entry."""

    id: str
    title: str
    node: str
    state: str
    seconds: float | None = None
    detail: str = ""
    instruction: str = ""
    """What the user must do, if this is a manual step."""


@dataclass(frozen=True, slots=True)
class RecoveryStatus:
    """`lag`: entries that the store lacks. `lock`: who holds the cluster's lock, for this recovery or another one.
    `commands` are what may be done next, most likely first."""

    recovery_id: str
    cluster: str
    way: str
    state: RecoveryState
    plan_digest: str
    made_by: str
    steps: tuple[StepStatus, ...]
    last_entry: JournalEntry | None
    last_failure: JournalEntry | None
    begun_at: datetime | None
    lag: int
    lock: RecoveryLock | None
    commands: tuple[str, ...]
    ended_at: datetime | None = None

    @property
    def done_count(self) -> int:
        return sum(step.state == "done" for step in self.steps)

    @classmethod
    def of(
        cls, plan: Plan, entries: Sequence[JournalEntry], *, lag: int = 0, lock: RecoveryLock | None = None
    ) -> RecoveryStatus:
        progress = JournalProgress.of(entries)
        return cls(
            recovery_id=plan.recovery_id,
            cluster=plan.cluster,
            way=plan.way.value,
            state=progress.state,
            plan_digest=str(plan.digest),
            made_by=plan.made_by,
            steps=_steps(plan, entries, progress),
            last_entry=entries[-1] if entries else None,
            last_failure=progress.last_failure,
            begun_at=progress.begun_at,
            lag=lag,
            lock=lock,
            commands=_commands(plan.recovery_id, progress.state),
            ended_at=progress.ended_at,
        )


def _steps(plan: Plan, entries: Sequence[JournalEntry], progress: JournalProgress) -> tuple[StepStatus, ...]:
    last = {entry.step: entry for entry in entries if entry.step}
    found = []
    for step in plan.steps:
        entry = last.get(step.id)
        instruction = step.instruction if isinstance(step, ByHand) else ""
        if entry is None:
            found.append(StepStatus(step.id, step.title, step.node, "to-do", instruction=instruction))
            continue
        is_ended = entry.kind in (EntryKind.FAILED, EntryKind.UNDONE)
        state = "done" if step.id in progress.done else entry.kind.value if is_ended else "open"
        found.append(StepStatus(step.id, step.title, step.node, state, entry.seconds, entry.detail, instruction))
    return tuple(found)


def _commands(recovery_id: str, state: RecoveryState) -> tuple[str, ...]:
    resume, abort = (f"etcd-dr recover {verb} {recovery_id}" for verb in ("resume", "abort"))
    if state in (RecoveryState.NEW, RecoveryState.UNDER_WAY):
        return (resume, abort)
    return (abort,) if state is RecoveryState.ABORTING else ()


class WatchedState(StrEnum):
    """Its state, as far as it can be seen from outside."""

    RUNNING = "running"
    STOPPED = "stopped"
    """Waits for a person, or was interrupted."""
    FAILED = "failed"
    ABORTING = "aborting"
    FINISHED = "finished"
    ABORTED = "aborted"
    LOCKED = "locked"
    DAMAGED = "damaged"

    @property
    def is_over(self) -> bool:
        return self in (WatchedState.FINISHED, WatchedState.ABORTED)


@dataclass(frozen=True, slots=True)
class WatchedRecovery:
    """`changed_at`: when its journal was last written to, or its lock taken. `step` and `detail` are of what failed,
    otherwise of the last entry; `goes_back`: it is being aborted, so that it can only be aborted further."""

    recovery_id: str
    state: WatchedState
    changed_at: datetime
    begun_at: datetime | None = None
    by: str = ""
    step: str = ""
    detail: str = ""
    goes_back: bool = False

    @property
    def summary(self) -> str:
        """Its state in one line, lowercase without a full stop."""
        by = f" (started by {self.by})" if self.by else ""
        named = f"recovery {self.recovery_id}{by}" if self.recovery_id else "a recovery with an unknown ID"
        under_way = (
            " "
            f"{'is being aborted' if self.goes_back else 'is in progress'}{f' at step {self.step}' if self.step else ''}"
        )
        told = {
            WatchedState.FAILED: f" failed at step {self.step}: {self.detail}",
            WatchedState.STOPPED: f" has stopped: {self.detail}",
            WatchedState.LOCKED: " holds the recovery lock but is not running",
            WatchedState.DAMAGED: f" cannot be read: {self.detail}",
            WatchedState.RUNNING: under_way,
            WatchedState.ABORTING: under_way,
        }
        return named + told.get(self.state, " has finished" if self.state is WatchedState.FINISHED else " was aborted")

    @property
    def next_step(self) -> str:
        """What to do about it, with commands; empty where it is over."""
        status, resume, abort = (f"etcd-dr recover {verb} {self.recovery_id}" for verb in ("status", "resume", "abort"))
        go_on = (
            hint("Finish aborting the recovery:", ShellCommand(abort))
            if self.goes_back
            else hint(
                "To resume the recovery, run:",
                ShellCommand(resume),
                "To roll it back instead, run:",
                ShellCommand(abort),
            )
        )
        told = {
            WatchedState.DAMAGED: hint("Check the recovery's records:", ShellCommand(status.rstrip())).rstrip(),
            WatchedState.LOCKED: hint(
                "Release the lock:", ShellCommand(f"{resume} --take-over" if self.begun_at else abort)
            ),
            WatchedState.RUNNING: hint("Check the progress:", ShellCommand(status)),
            WatchedState.ABORTING: hint("Check the progress:", ShellCommand(status)),
            WatchedState.FAILED: go_on,
            WatchedState.STOPPED: go_on,
        }
        return told.get(self.state, "")

    @classmethod
    def of(cls, entries: Sequence[JournalEntry], *, lock: RecoveryLock | None) -> WatchedRecovery:
        """Return where a recovery stands; `entries`, at least one, are in order, `lock` is its own, None: not held."""
        progress = JournalProgress.of(entries)
        last = entries[-1]
        failure = _open_failure(entries)
        shown = failure or last
        return cls(
            recovery_id=last.recovery_id,
            state=_state(progress, last, has_failed=failure is not None, is_locked=lock is not None),
            changed_at=last.at,
            begun_at=progress.begun_at or entries[0].at,
            by=last.by,
            step=shown.step,
            detail=_one_line(shown.detail),
            goes_back=progress.state is RecoveryState.ABORTING,
        )

    @classmethod
    def only_locked(cls, lock: RecoveryLock) -> WatchedRecovery:
        return cls(lock.recovery_id, WatchedState.LOCKED, lock.since, by=lock.by)

    @classmethod
    def damaged(cls, recovery_id: str, *, changed_at: datetime, why: str) -> WatchedRecovery:
        return cls(recovery_id, WatchedState.DAMAGED, changed_at, detail=_one_line(why))


def _state(progress: JournalProgress, last: JournalEntry, *, has_failed: bool, is_locked: bool) -> WatchedState:
    if progress.state.is_over:
        return WatchedState.LOCKED if is_locked else WatchedState(progress.state.value)
    if has_failed:
        return WatchedState.FAILED
    if last.kind is EntryKind.STOPPED:
        return WatchedState.STOPPED
    return WatchedState.ABORTING if progress.state is RecoveryState.ABORTING else WatchedState.RUNNING


def _open_failure(entries: Sequence[JournalEntry]) -> JournalEntry | None:
    """Return the last failure after which the recovery was not resumed or aborted, nor the step tried again."""
    tried: set[str] = set()
    for entry in reversed(entries):
        if entry.kind in _NEW_RUN:
            return None
        if entry.kind is EntryKind.FAILED and entry.step not in tried:
            return entry
        if entry.step and entry.kind is not EntryKind.STOPPED:
            tried.add(entry.step)
    return None


def _one_line(text: str) -> str:
    return " ".join(text.split("\n", 1)[0].split())[:_MOST_DETAIL]
