"""The loop and the live display of `etcd-dr status health --watch`."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from datetime import timedelta
from threading import Event

from etcd_dr.adapters.context import collect_garbage_regularly
from etcd_dr.cli.health_output import format_status_line, report_page
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import OutputFormat, Screen, render_to_string, stream_text
from etcd_dr.documents.health import HealthDocument
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.text import format_count

_PIPE_CHECK_INTERVAL_SECONDS = 1.0
_CURSOR_HOME = "\x1b[H"
_ERASE_TO_END_OF_LINE = "\x1b[K"
_ERASE_TO_END_OF_SCREEN = "\x1b[J"
_CLEAR_SCREEN = "\x1b[2J"


def watch_health(
    invocation: Invocation,
    check_health: Callable[[], HealthReport],
    stopped: Event,
    interval: timedelta,
    *,
    verbose: bool = False,
) -> int:
    display = _HealthWatchDisplay(invocation, verbose=verbose)
    collect_garbage_regularly()
    while True:
        report = check_health()
        display.show(report)
        if _wait_for_stop(invocation.screen, stopped, seconds=interval.total_seconds()):
            return report.exit_status


def _wait_for_stop(screen: Screen, stopped: Event, *, seconds: float) -> bool:
    """Wait for up to `seconds`, and return whether `stopped` was set.

    The output pipe is checked once per second, so that the command exits soon after the pipe is closed.
    """
    full_steps, remainder = divmod(seconds, _PIPE_CHECK_INTERVAL_SECONDS)
    for step in [_PIPE_CHECK_INTERVAL_SECONDS] * int(full_steps) + [remainder]:
        screen.check_reader()
        if stopped.wait(step):
            return True
    return False


class _HealthWatchDisplay:
    """Displays the output of `etcd-dr status health --watch`.

    If the output is a table on a terminal, it is redrawn after every check. For any other format or destination, a
    report is printed only when the quorum status or the findings change.
    """

    def __init__(self, invocation: Invocation, *, verbose: bool) -> None:
        self._invocation = invocation
        self._verbose = verbose
        self._last_state: object = None
        self._has_drawn = False

    def show(self, report: HealthReport) -> None:
        screen = self._invocation.screen
        if self._invocation.output is OutputFormat.TABLE and screen.can_redraw:
            self._redraw(report)
            return
        state = (report.quorum.verdict, {(finding.identity, finding.severity) for finding in report.findings})
        if state == self._last_state:
            return
        self._last_state = state
        if self._invocation.output is OutputFormat.TABLE:
            screen.line(format_status_line(report, verbose=self._verbose))
        else:
            screen.write(stream_text(self._invocation.output, HealthDocument.of(report), ascii_only=screen.ascii_only))

    def _redraw(self, report: HealthReport) -> None:
        screen = self._invocation.screen
        prefix = _CURSOR_HOME if self._has_drawn else _CLEAR_SCREEN + _CURSOR_HOME
        self._has_drawn = True
        page = report_page(report, verbose=self._verbose)
        text = f"{report.taken_at:%Y-%m-%d %H:%M:%S} UTC\n{render_to_string(screen, page, is_redrawn=True)}"
        lines = clip_to_screen(text.splitlines(), rows=shutil.get_terminal_size().lines)
        screen.write(prefix + "".join(f"{line}{_ERASE_TO_END_OF_LINE}\n" for line in lines) + _ERASE_TO_END_OF_SCREEN)


def clip_to_screen(lines: list[str], *, rows: int) -> list[str]:
    """Truncate the lines to the terminal height, so that the verdict at the top does not scroll out of view."""
    if len(lines) < rows:
        return lines
    shown = lines[: max(rows - 2, 1)]
    return [
        *shown,
        f"... {format_count(len(lines) - len(shown), 'more line')}. Run `etcd-dr status health` for the full report.",
    ]
