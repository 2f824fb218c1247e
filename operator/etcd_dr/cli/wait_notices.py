"""Tells the user what a command is waiting for."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from etcd_dr.cli.activity_display import Activity, display_for
from etcd_dr.cli.output import Screen


class WaitNotices:
    """Shows a wait on the screen's `ActivityDisplay`.

    `describe` returns what the command is waiting for, or an empty string if it is waiting for the user. It must not
    block.
    """

    def __init__(self, screen: Screen, describe: Callable[[], str]) -> None:
        self._display = display_for(screen.stream)
        self._is_paused = False
        self._activity = Activity(lambda: "" if self._is_paused else describe(), self._display.monotonic())

    def reset(self) -> None:
        """Start a new wait, because the command has printed something."""
        self._activity.started_at = self._display.monotonic()
        self._is_paused = False

    def pause(self) -> None:
        """Show nothing until the next `reset`, because the command is about to prompt."""
        self._is_paused = True

    @contextmanager
    def running(self) -> Iterator[None]:
        with self._display.showing(self._activity), self._display.refreshing():
            yield
