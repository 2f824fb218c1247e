"""Derive the progress of a recovery from its journal and the cluster's recovery lock.

`RecoveryStatus` is the detailed view for users. `MonitoredRecovery` is a summary for monitoring:

- The state stays `failed` until the recovery is resumed or aborted, even if parallel steps finish later.
- The state is `locked` if a recovery holds the lock but never started or has already finished. This stale lock blocks
  other recoveries.
- This module does not read the clock. Callers use `changed_at` to detect a stalled recovery.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.recovery.execution.journal import (
    EntryKind,
    JournalEntry,
    JournalProgress,
    RecoveryLock,
    RecoveryState,
)
from etcd_dr.domain.recovery.execution.lost_nodes import without_nodes
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.hints import ShellCommand, hint

_MAX_DETAIL_LENGTH = 200
_RUN_START_KINDS = (EntryKind.BEGUN, EntryKind.RESUMED, EntryKind.ABORTING)


@dataclass(frozen=True, slots=True)
class StepStatus:
    """The progress of one plan step.

    The state `open` means started but not finished. A step is `skipped` if it was left to do on a lost node.
    """

    id: str
    title: str
    node: str
    state: str
    seconds: float | None = None
    detail: str = ""
    instruction: str = ""


@dataclass(frozen=True, slots=True)
class RecoveryStatus:
    """The detailed progress of a recovery.

    `lag` is the number of journal entries that are missing from the store. `lock` is the cluster's recovery lock, which
    may belong to another recovery. `commands` lists the possible next commands, most likely first.
    """

    recovery_id: str
    cluster: str
    method: str
    state: RecoveryState
    plan_digest: str
    created_by: str
    steps: tuple[StepStatus, ...]
    last_entry: JournalEntry | None
    last_failure: JournalEntry | None
    started_at: datetime | None
    lag: int
    lock: RecoveryLock | None
    commands: tuple[str, ...]
    ended_at: datetime | None = None
    lost_nodes: tuple[str, ...] = ()

    @property
    def done_count(self) -> int:
        """The number of steps that are not left to do."""
        return sum(step.state in ("done", "skipped") for step in self.steps)

    @classmethod
    def of(
        cls, plan: Plan, entries: Sequence[JournalEntry], *, lag: int = 0, lock: RecoveryLock | None = None
    ) -> RecoveryStatus:
        progress = JournalProgress.of(entries)
        return cls(
            recovery_id=plan.recovery_id,
            cluster=plan.cluster,
            method=plan.method.value,
            state=progress.state,
            plan_digest=str(plan.digest),
            created_by=plan.made_by,
            steps=_step_statuses(plan, entries, progress),
            last_entry=entries[-1] if entries else None,
            last_failure=progress.last_failure,
            started_at=progress.started_at,
            lag=lag,
            lock=lock,
            commands=_next_commands(plan.recovery_id, progress.state),
            ended_at=progress.finished_at,
            lost_nodes=progress.lost_nodes,
        )


def _step_statuses(plan: Plan, entries: Sequence[JournalEntry], progress: JournalProgress) -> tuple[StepStatus, ...]:
    last_entries = {entry.step: entry for entry in entries if entry.step}
    lost = progress.lost_nodes
    remaining_ids = {step.id for step in without_nodes(plan, progress, lost).steps if step.node not in lost}
    statuses = []
    for step in plan.steps:
        entry = last_entries.get(step.id)
        was_undone = entry is not None and entry.kind is EntryKind.UNDONE
        if step.id not in remaining_ids and step.id not in progress.done and not was_undone:
            statuses.append(StepStatus(step.id, step.title, step.node, "skipped", detail="the node was declared lost"))
            continue
        instruction = step.instruction if isinstance(step, ManualStep) else ""
        if entry is None:
            statuses.append(StepStatus(step.id, step.title, step.node, "to-do", instruction=instruction))
            continue
        if step.id in progress.done:
            state = "done"
        elif entry.kind in (EntryKind.FAILED, EntryKind.UNDONE):
            state = entry.kind.value
        else:
            state = "open"
        statuses.append(StepStatus(step.id, step.title, step.node, state, entry.seconds, entry.detail, instruction))
    return tuple(statuses)


def _next_commands(recovery_id: str, state: RecoveryState) -> tuple[str, ...]:
    resume = f"etcd-dr recover resume {recovery_id}"
    abort = f"etcd-dr recover abort {recovery_id}"
    if state in (RecoveryState.NEW, RecoveryState.IN_PROGRESS):
        return (resume, abort)
    return (abort,) if state is RecoveryState.ABORTING else ()


class MonitoredRecoveryState(StrEnum):
    """The state of a recovery as observed by another process."""

    RUNNING = "running"
    STOPPED = "stopped"
    """The recovery is waiting for the user or was interrupted."""
    FAILED = "failed"
    ABORTING = "aborting"
    FINISHED = "finished"
    ABORTED = "aborted"
    LOCKED = "locked"
    DAMAGED = "damaged"

    @property
    def is_over(self) -> bool:
        return self in (MonitoredRecoveryState.FINISHED, MonitoredRecoveryState.ABORTED)


@dataclass(frozen=True, slots=True)
class MonitoredRecovery:
    """A summary of a recovery for monitoring.

    `changed_at` is the time of the last journal entry. If there are no entries, it is the time when the recovery lock
    was acquired. If `is_aborting` is true, the recovery is being aborted and cannot be resumed.
    """

    recovery_id: str
    state: MonitoredRecoveryState
    changed_at: datetime
    started_at: datetime | None = None
    by: str = ""
    step: str = ""
    detail: str = ""
    is_aborting: bool = False

    @property
    def summary(self) -> str:
        by = f" (started by {self.by})" if self.by else ""
        subject = f"recovery {self.recovery_id}{by}" if self.recovery_id else "a recovery with an unknown ID"
        activity = "is being aborted" if self.is_aborting else "is in progress"
        if self.step:
            activity += f" at step {self.step}"
        descriptions = {
            MonitoredRecoveryState.FAILED: f"failed at step {self.step}: {self.detail}",
            MonitoredRecoveryState.STOPPED: f"has stopped: {self.detail}",
            MonitoredRecoveryState.LOCKED: "holds the recovery lock but is not running",
            MonitoredRecoveryState.DAMAGED: f"cannot be read: {self.detail}",
            MonitoredRecoveryState.RUNNING: activity,
            MonitoredRecoveryState.ABORTING: activity,
            MonitoredRecoveryState.FINISHED: "has finished",
            MonitoredRecoveryState.ABORTED: "was aborted",
        }
        return f"{subject} {descriptions[self.state]}"

    @property
    def next_step(self) -> str:
        status = f"etcd-dr recover status {self.recovery_id}"
        resume = f"etcd-dr recover resume {self.recovery_id}"
        abort = f"etcd-dr recover abort {self.recovery_id}"
        continue_hint = (
            hint("Finish aborting the recovery:", ShellCommand(abort))
            if self.is_aborting
            else hint(
                "To resume the recovery, run:",
                ShellCommand(resume),
                "To roll it back instead, run:",
                ShellCommand(abort),
            )
        )
        hints = {
            MonitoredRecoveryState.DAMAGED: hint(
                "Check the recovery's records:", ShellCommand(status.rstrip())
            ).rstrip(),
            MonitoredRecoveryState.LOCKED: hint(
                "Release the lock:", ShellCommand(f"{resume} --force-unlock" if self.started_at else abort)
            ),
            MonitoredRecoveryState.RUNNING: hint("Check the progress:", ShellCommand(status)),
            MonitoredRecoveryState.ABORTING: hint("Check the progress:", ShellCommand(status)),
            MonitoredRecoveryState.FAILED: continue_hint,
            MonitoredRecoveryState.STOPPED: continue_hint,
        }
        return hints.get(self.state, "")

    @classmethod
    def of(cls, entries: Sequence[JournalEntry], *, lock: RecoveryLock | None) -> MonitoredRecovery:
        """Summarize a recovery from its journal entries.

        `entries` must be sorted and must not be empty. `lock` is the cluster's recovery lock, or None if this recovery
        does not hold it.
        """
        progress = JournalProgress.of(entries)
        last = entries[-1]
        failure = _unresolved_failure(entries)
        shown = failure or last
        return cls(
            recovery_id=last.recovery_id,
            state=_derive_state(progress, last, has_failed=failure is not None, is_locked=lock is not None),
            changed_at=last.at,
            started_at=progress.started_at or entries[0].at,
            by=last.by,
            step=shown.step,
            detail=_one_line(shown.detail),
            is_aborting=progress.state is RecoveryState.ABORTING,
        )

    @classmethod
    def from_lock(cls, lock: RecoveryLock) -> MonitoredRecovery:
        return cls(lock.recovery_id, MonitoredRecoveryState.LOCKED, lock.since, by=lock.by)

    @classmethod
    def damaged(cls, recovery_id: str, *, changed_at: datetime, reason: str) -> MonitoredRecovery:
        return cls(recovery_id, MonitoredRecoveryState.DAMAGED, changed_at, detail=_one_line(reason))


def _derive_state(
    progress: JournalProgress, last: JournalEntry, *, has_failed: bool, is_locked: bool
) -> MonitoredRecoveryState:
    if progress.state.is_terminal:
        return MonitoredRecoveryState.LOCKED if is_locked else MonitoredRecoveryState(progress.state.value)
    if has_failed:
        return MonitoredRecoveryState.FAILED
    if last.kind is EntryKind.STOPPED:
        return MonitoredRecoveryState.STOPPED
    return (
        MonitoredRecoveryState.ABORTING if progress.state is RecoveryState.ABORTING else MonitoredRecoveryState.RUNNING
    )


def _unresolved_failure(entries: Sequence[JournalEntry]) -> JournalEntry | None:
    later_steps: set[str] = set()
    for entry in reversed(entries):
        if entry.kind in _RUN_START_KINDS:
            return None
        if entry.kind is EntryKind.FAILED and entry.step not in later_steps:
            return entry
        if entry.step and entry.kind is not EntryKind.STOPPED:
            later_steps.add(entry.step)
    return None


def _one_line(text: str) -> str:
    return " ".join(text.split("\n", 1)[0].split())[:_MAX_DETAIL_LENGTH]
