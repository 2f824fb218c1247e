"""Progress reporting on standard error.

A progress bar is shown on a terminal. If the output is redirected, one line is printed for each phase instead.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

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


def create_progress(screen: Screen, *, monotonic: Callable[[], float], is_quiet: bool) -> Progress:
    if is_quiet:
        return NoProgress()
    return ProgressBar(screen) if screen.can_redraw else ProgressLines(screen, monotonic=monotonic)


class NoProgress:
    def begin(self, phase: str, *, total_bytes: int | None) -> None: ...

    def advance(self, count_bytes: int) -> None: ...

    def finish(self) -> None: ...


class ProgressLines:
    """Prints one line for each completed phase, such as `reading: 1.3 GB in 5.2s, 250 MB/s`."""

    def __init__(self, screen: Screen, *, monotonic: Callable[[], float]) -> None:
        self._screen = screen
        self._monotonic = monotonic
        self._phase = ""
        self._started_at = 0.0
        self._done_bytes = 0

    def begin(self, phase: str, *, total_bytes: int | None) -> None:  # noqa: ARG002 - required by the Progress protocol
        self._phase = phase
        self._started_at = self._monotonic()
        self._done_bytes = 0

    def advance(self, count_bytes: int) -> None:
        self._done_bytes += count_bytes

    def finish(self) -> None:
        seconds = self._monotonic() - self._started_at
        details = [format_duration(seconds)]
        if self._done_bytes:
            details = [f"{format_size(self._done_bytes)} in {details[0]}", format_rate(self._done_bytes, seconds)]
        self._screen.line(f"{_PHASE_LABELS.get(self._phase, self._phase)}: {', '.join(filter(None, details))}")


class ProgressBar:
    def __init__(self, screen: Screen) -> None:
        # rich is slow to import, and is needed only on a terminal.
        from rich import progress
        from rich.console import Console

        self._bar: progress.Progress | None = None
        self._columns = (
            progress.TextColumn("{task.description}"),
            progress.BarColumn(bar_width=20),
            progress.DownloadColumn(),
            progress.TransferSpeedColumn(),
            progress.TimeRemainingColumn(compact=True),
        )
        console = Console(file=screen.stream, highlight=False, markup=False, emoji=False)
        self._create_bar = partial(progress.Progress, console=console, transient=True, refresh_per_second=5)

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        self._bar = self._create_bar(*self._columns)
        self._task = self._bar.add_task(_PHASE_LABELS.get(phase, phase), total=total_bytes)
        self._bar.start()

    def advance(self, count_bytes: int) -> None:
        if self._bar is not None:
            self._bar.advance(self._task, count_bytes)

    def finish(self) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._bar = None
