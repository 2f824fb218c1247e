"""Reports the phases of a workflow and the problems of stores on standard error."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcd_dr.cli.activity_display import Activity, ActivityDisplay, display_for
from etcd_dr.cli.output import Screen
from etcd_dr.domain.text import escape_unprintable, format_duration, format_rate, format_size
from etcd_dr.hints import hint

if TYPE_CHECKING:
    from etcd_dr.ports.context import EventSink, Level, Progress


_PHASE_LABELS = {
    "receiving": "receiving the snapshot",
    "examining": "checking the database",
    "comparing": "comparing data",
}
"""Maps phase names to the labels that are shown in progress output.

The phases themselves cannot be renamed, because their names appear in metrics and JSON output.
"""


class StoreRetryPrinter:
    """An `EventSink` that prints a message when a store request is retried, and forwards all other events."""

    def __init__(self, events: EventSink, screen: Screen, *, shows_reason: bool) -> None:
        self._events = events
        self._screen = screen
        self._shows_reason = shows_reason

    def emit(self, event: str, *, level: Level = "info", **fields: str | float | bool | None) -> None:
        if event == "store.waits":
            reason = f"{fields['reason']}; " if self._shows_reason else ""
            retry_text = f"retrying in {fields['again_in_seconds']} s"
            self._screen.line(escape_unprintable(f"waiting for {fields['store']}: {reason}{retry_text}"))
        else:
            self._events.emit(event, level=level, **fields)


class StoreFallbackPrinter:
    """An `EventSink` that prints a warning if one of several stores fails, and forwards all other events."""

    def __init__(self, events: EventSink, warn: Callable[[str], object]) -> None:
        self._events = events
        self._warn = warn

    def emit(self, event: str, *, level: Level = "info", **fields: str | float | bool | None) -> None:
        if event == "store.skipped":
            message = "cannot read store {store}, which may hold newer data: {reason}".format_map(fields)
            self._warn(hint(escape_unprintable(message), str(fields["next_step"])))
        elif event == "store.fallback":
            message = "cannot read {item} from store {store}: {reason}. Trying store {next_store}".format_map(fields)
            self._warn(escape_unprintable(message))
        else:
            self._events.emit(event, level=level, **fields)


def create_progress(screen: Screen, *, is_quiet: bool, prints_summaries: bool = True) -> Progress:
    return NoProgress() if is_quiet else PhaseProgress(display_for(screen.stream), prints_summaries=prints_summaries)


class NoProgress:
    def begin(self, phase: str, *, total_bytes: int | None) -> None: ...

    def advance(self, count_bytes: int) -> None: ...

    def finish(self) -> None: ...


@dataclass(frozen=True, slots=True)
class _RunningPhase:
    activity: Activity
    thread_id: int
    cleanup: ExitStack


class PhaseProgress:
    """Shows running phases on an `ActivityDisplay`. This class is thread-safe.

    If the display is not transient and `prints_summaries` is set, each outermost phase ends with a line such as
    `reading: 1.3 GB in 5.2 s, 250 MB/s`.
    """

    def __init__(self, display: ActivityDisplay, *, prints_summaries: bool = True) -> None:
        self._display = display
        self._prints_summaries = prints_summaries and not display.is_transient
        self._phases: list[_RunningPhase] = []

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        activity = Activity(lambda: _PHASE_LABELS.get(phase, phase), self._display.monotonic(), total_bytes)
        with ExitStack() as cleanup:
            cleanup.enter_context(self._display.showing(activity))
            if self._display.is_transient:  # Otherwise, `advance` refreshes. A thread would prevent forking workers.
                cleanup.enter_context(self._display.refreshing())
            self._phases.append(_RunningPhase(activity, threading.get_ident(), cleanup.pop_all()))

    def advance(self, count_bytes: int) -> None:
        if phase := self._current_phase():
            phase.activity.advance(count_bytes, self._display.monotonic())
            if not self._display.is_transient:
                self._display.refresh()

    def finish(self) -> None:
        if phase := self._current_phase():
            self._phases.remove(phase)
            phase.cleanup.close()
            if self._prints_summaries and not self._own_phases():
                self._print_summary(phase.activity)

    def _own_phases(self) -> list[_RunningPhase]:
        return [phase for phase in self._phases.copy() if phase.thread_id == threading.get_ident()]

    def _current_phase(self) -> _RunningPhase | None:
        phases = self._own_phases() or self._phases.copy()
        return phases[-1] if phases else None

    def _print_summary(self, activity: Activity) -> None:
        seconds = self._display.monotonic() - activity.started_at
        details = [format_duration(seconds)]
        if done_bytes := activity.done_bytes:
            details = [f"{format_size(done_bytes)} in {details[0]}", format_rate(done_bytes, seconds)]
        self._display.screen.line(escape_unprintable(f"{activity.label()}: {', '.join(filter(None, details))}"))
