"""Shows the waits and transfers that a command is busy with.

On a terminal, they share one transient line. Otherwise, a line is printed after 10 seconds, and then every 30 seconds.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache
from math import ceil
from typing import TextIO

from etcd_dr.cli.output import ReaderGone, Screen, fit_on_line
from etcd_dr.concurrency import start_task
from etcd_dr.domain.text import escape_unprintable, format_duration, format_rate, format_size
from etcd_dr.errors import EtcdDrError
from etcd_dr.terminal import TRANSIENT_LINE

FIRST_NOTICE_SECONDS = 10.0
REPEAT_SECONDS = 30.0
_REFRESH_SECONDS = 0.25


@dataclass(eq=False, slots=True)
class Activity:
    """A wait or a transfer. `label` must not block, and returns an empty string while there is nothing to show."""

    label: Callable[[], str]
    started_at: float
    total_bytes: int | None = None
    done_bytes: int = 0
    _first_bytes: int = 0
    _first_bytes_at: float = 0.0

    def advance(self, count_bytes: int, now: float) -> None:
        if not self.done_bytes:  # A resumed transfer starts with a jump, which must not count towards its rate.
            self._first_bytes = count_bytes
            self._first_bytes_at = now
        self.done_bytes += count_bytes

    def describe_bytes(self, now: float) -> str:
        text = format_size(self.done_bytes)
        remaining_bytes = max((self.total_bytes or 0) - self.done_bytes, 0)
        if self.total_bytes:
            text += f" of {format_size(self.done_bytes + remaining_bytes)}"
        measured_bytes = self.done_bytes - self._first_bytes
        seconds = now - self._first_bytes_at
        if measured_bytes > 0 and seconds >= 1:
            text += f", {format_rate(measured_bytes, seconds)}"
            if remaining_bytes:
                text += f", {format_duration(ceil(remaining_bytes * seconds / measured_bytes))} left"
        return text


class ActivityDisplay:
    """Shows the transfer that is furthest behind, or else the newest activity. This class is thread-safe."""

    def __init__(self, screen: Screen, *, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.screen = screen
        self.monotonic = monotonic
        self.is_transient = screen.can_redraw
        self._activities: list[Activity] = []
        self._next_notice_at = 0.0
        self._lock = threading.Lock()

    @contextmanager
    def showing(self, activity: Activity) -> Iterator[None]:
        self._activities.append(activity)
        try:
            self.refresh()
            yield
        finally:
            self._activities.remove(activity)
            if self.is_transient:
                self.refresh()

    @contextmanager
    def refreshing(self) -> Iterator[None]:
        """Refresh the display from a background thread until the block exits."""
        is_over = threading.Event()

        def refresh_until_over() -> None:
            while not is_over.wait(_REFRESH_SECONDS):
                self.refresh()

        task = start_task(refresh_until_over)
        try:
            yield
        finally:
            is_over.set()
            task.result()

    def refresh(self) -> None:
        if self.is_transient:
            TRANSIENT_LINE.show(self.screen.stream, self._render_transient_line)
            return
        # The command's own output reports a stream that has failed.
        with self._lock, suppress(EtcdDrError, ReaderGone):
            seconds = self._elapsed_seconds()
            if seconds < FIRST_NOTICE_SECONDS or self.monotonic() < self._next_notice_at:
                return
            label, amount = self._describe()
            if label:
                self._next_notice_at = self.monotonic() + REPEAT_SECONDS
                text = f"{label}: {amount}" if amount else f"still waiting after {seconds} s: {label}"
                self.screen.line(escape_unprintable(text))

    def _render_transient_line(self) -> str:
        label, amount = self._describe()
        if not label:
            return ""
        suffix = f": {amount}" if amount else f" ({format_duration(self._elapsed_seconds())})"
        return fit_on_line(self.screen, label, suffix=suffix)

    def _elapsed_seconds(self) -> int:
        now = self.monotonic()
        return int(now - min((activity.started_at for activity in self._activities.copy()), default=now))

    def _describe(self) -> tuple[str, str]:
        """Return the label to show, and the amount of data if it belongs to a transfer."""
        activities = self._activities.copy()
        transfers = [activity for activity in activities if activity.done_bytes or activity.total_bytes]
        if not transfers:
            return (activities[-1].label() if activities else ""), ""
        slowest = min(transfers, key=lambda transfer: transfer.done_bytes)
        others = f" (and {len(transfers) - 1} more)" if len(transfers) > 1 else ""
        return slowest.label() + others, slowest.describe_bytes(self.monotonic())


@lru_cache(maxsize=4)
def display_for(stream: TextIO) -> ActivityDisplay:
    """Return the display that all waits and transfers on a stream share."""
    return ActivityDisplay(Screen(stream))
