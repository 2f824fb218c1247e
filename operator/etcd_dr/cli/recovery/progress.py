"""Terminal output for the progress of a recovery."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from threading import Lock

from etcd_dr.cli.output import Screen, draw, fit_on_line, hint_block
from etcd_dr.cli.recovery.pages import merge_similar, step_label
from etcd_dr.cli.wait_notices import WaitNotices
from etcd_dr.domain.recovery.execution.journal import STALE_FACT, EntryKind, JournalEntry
from etcd_dr.domain.recovery.execution.phases import group_into_phases
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ManualStep, PlanStep
from etcd_dr.domain.text import escape_unprintable, format_duration
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import problem_summary

_STEP_RESULT_LABELS = {EntryKind.DONE: "done", EntryKind.FAILED: "FAILED", EntryKind.UNDONE: "undone"}
_START_MESSAGES = {
    EntryKind.BEGUN: "recovery {id} started",
    EntryKind.RESUMED: "recovery {id} resumed",
    EntryKind.ABORTING: "aborting recovery {id}",
}


@contextmanager
def show_progress(
    screen: Screen | None, plan: Plan, *, done: Iterable[str] = (), verbose: bool
) -> Iterator[RecoveryProgressPrinter]:
    """Show the progress of the enclosed run of a plan. Without a screen, nothing is shown."""
    printer = RecoveryProgressPrinter(screen or Screen(io.StringIO()), plan, done=done, verbose=verbose)
    try:
        with printer.notices.running():
            yield printer
    except EtcdDrError as error:
        printer.show_other_failures(error)
        raise


class RecoveryProgressPrinter:
    """Prints the progress of a recovery as journal entries are written. This class is thread-safe.

    Each phase is printed when it starts. If `verbose` is set, each step is printed when it finishes instead, and a step
    that waits for a condition is also printed when it starts. `notices` shows the steps that are running.

    For a resumed recovery, `done` contains the IDs of the steps that are already complete.
    """

    def __init__(self, screen: Screen, plan: Plan, *, done: Iterable[str] = (), verbose: bool = False) -> None:
        self._screen = screen
        self._plan = plan
        self._verbose = verbose
        self._phases = group_into_phases(plan.steps)
        self._phase_numbers = {
            step.id: number for number, phase in enumerate(self._phases, start=1) for step in phase.steps
        }
        self._current_phase = 0
        self._done = set(done)  # A step that is repeated on another machine counts only once.
        self._skipped: set[tuple[int, str]] = set()
        self._failures: list[JournalEntry] = []
        self._running: dict[str, PlanStep] = {}
        self._wait_reasons: set[tuple[int, str]] = set()
        self._repetition_reasons: set[str] = set()
        self._is_started = False
        self._is_pause_explained = False
        self._is_aborting = False
        self._lock = Lock()
        self.notices = WaitNotices(screen, self.describe_wait)

    def note_wait(self, reason: str) -> None:
        """Print the reason for an unusual wait. Each reason appears once in a phase."""
        with self._lock:
            self._is_pause_explained = not self._running
            if (self._current_phase, reason) not in self._wait_reasons:
                self._wait_reasons.add((self._current_phase, reason))
                draw(self._screen, hint_block(reason, label="still waiting: "))

    def describe_wait(self) -> str:
        running = self._running.copy().values()
        if self._is_pause_explained:
            return ""
        if not running:
            activity = "writing to the store, or" if self._is_started else "acquiring the lock, and"
            return f"{activity} inspecting the cluster again"
        if any(isinstance(step, ManualStep) for step in running):
            return ""
        nodes_by_label: dict[tuple[str, str], list[str]] = {}
        for step in running:
            label = step.undo if self._is_aborting and step.undo else step_label(step)
            before, node, after = label.rpartition(step.node) if step.node else (label, "", "")
            nodes_by_label.setdefault((before, after), []).append(node)
        return "; ".join(
            before + ", ".join(sorted(set(nodes))) + after for (before, after), nodes in nodes_by_label.items()
        )

    def show(self, entry: JournalEntry) -> None:
        if STALE_FACT in entry.facts:
            self._show_repetition(entry)
            return
        with self._lock:
            self._track_running_steps(entry)
            if entry.kind is EntryKind.FAILED:
                self._failures.append(entry)
            if entry.kind in _START_MESSAGES:
                self._current_phase = 0
                self._screen.line(_START_MESSAGES[entry.kind].format(id=entry.recovery_id))
                if entry.kind is EntryKind.ABORTING and entry.detail:
                    draw(self._screen, hint_block(entry.detail, label="reason: "))
            elif self._verbose:
                self._show_step(entry)
            else:
                self._show_phase(entry)

    def _show_repetition(self, entry: JournalEntry) -> None:
        with self._lock:
            self._done.discard(entry.step)
            if entry.detail not in self._repetition_reasons:
                self._repetition_reasons.add(entry.detail)
                draw(self._screen, hint_block(entry.detail, label="preparing again: "))

    def _track_running_steps(self, entry: JournalEntry) -> None:
        self._is_started = True
        if self._is_pause_explained:
            self._is_pause_explained = False
            self.notices.reset()
        if entry.kind in (EntryKind.INTENT, EntryKind.UNDO_INTENT):
            self._running[entry.step] = self._plan.step(entry.step)
            self._is_aborting = entry.kind is EntryKind.UNDO_INTENT
        elif isinstance(self._running.pop(entry.step, None), ManualStep) or self._verbose:
            self.notices.reset()

    def show_other_failures(self, error: Exception) -> None:
        """Print the failures that `error` does not quote. Steps that run concurrently can fail together."""
        summaries = (problem_summary(entry.detail) for entry in sorted(self._failures, key=lambda entry: entry.step))
        others = (summary for summary in summaries if summary not in str(error))
        for failure in merge_similar(others):
            names, _, cause = failure.partition(": ")
            is_same_cause = bool(cause) and str(error).endswith(f": {cause}")
            text = f"{names}, with the error below" if is_same_cause else failure
            draw(self._screen, hint_block(text, label="also failed: ", style="bad"))

    def _show_phase(self, entry: JournalEntry) -> None:
        if entry.kind in (EntryKind.INTENT, EntryKind.UNDO_INTENT):
            number = self._phase_numbers[entry.step]
            if number != self._current_phase:
                self._current_phase = number
                self.notices.reset()
                phase = self._phases[number - 1]
                title = phase.title if entry.kind is EntryKind.INTENT else f"undo: {phase.undo_title}"
                self._screen.line(fit_on_line(self._screen, self._phase_counter(number) + title))
        elif reason := entry.facts.get("skipped"):
            self._show_skipped(self._plan.step(entry.step), str(reason))

    def _show_skipped(self, step: PlanStep, reason: str) -> None:
        """Report that a step did not run, unless it is auxiliary. Each reason appears once in a phase."""
        if step.activity.label and (self._current_phase, reason) not in self._skipped:
            self._skipped.add((self._current_phase, reason))
            text = f"{step_label(step)}: skipped: {reason}"
            draw(self._screen, hint_block(text, label=" " * len(self._phase_counter(0))))

    def _phase_counter(self, number: int) -> str:
        total = str(len(self._phases))
        return f"[{number:>{len(total)}}/{total}] "

    def _show_step(self, entry: JournalEntry) -> None:
        counter = " " * 7
        if entry.kind is EntryKind.INTENT and (step := self._plan.step(entry.step)).is_wait:
            self._screen.line(escape_unprintable(f"{counter} {step_label(step)} ..."))
        if entry.kind not in _STEP_RESULT_LABELS:
            return
        if entry.kind is EntryKind.DONE:
            self._done.add(entry.step)
            counter = f"[{len(self._done):>2}/{len(self._plan.steps)}]"
        elapsed = f" in {format_duration(entry.seconds)}" if entry.seconds is not None else ""
        result = f"{_STEP_RESULT_LABELS[entry.kind]}{elapsed}"
        if skip_reason := entry.facts.get("skipped"):
            result = f"skipped: {skip_reason}"
        self._screen.line(escape_unprintable(f"{counter} {step_label(self._plan.step(entry.step))}: {result}"))
