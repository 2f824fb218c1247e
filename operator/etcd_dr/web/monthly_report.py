"""Render a monthly backup report as a printable, self-contained HTML file without scripts.

The timeline uses a percentage-based layout to fit any page width, and fill patterns to stay readable in black and
white.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from importlib.resources import files
from typing import Any

from markupsafe import Markup

from etcd_dr.domain.monthly_report.report import Month, MonthlyReport, ReportOrigin
from etcd_dr.domain.readiness.rpo_history import RpoGap
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.web.rendering import TimelineBar, load_template

_MAX_GAPS = 8
_MAX_DRILLS = 31
_MAX_EXCLUDED_SNAPSHOTS = 6
_TICK_DAYS = (1, 5, 10, 15, 20, 25, 30)
_BAR_HEIGHT = 34
_MIN_BAR_WIDTH_PERCENT = 0.35
"""The minimum width of a timeline bar. It ensures that an interval of only a few minutes is visible."""


def render_report(report: MonthlyReport, origin: ReportOrigin, *, file: str) -> str:
    """Render a monthly report as HTML. `file` is the file name to use in the signature verification commands."""
    style = (files("etcd_dr.web") / "static" / "page.css").read_text(encoding="utf-8")
    excluded = {
        "Damaged": report.damaged,
        "No trusted signature": report.unsigned,
        "Missing": report.vanished,
        "Unreadable": report.unreadable,
    }
    report_template = load_template("report.html")
    page = report_template.render(
        style=Markup(style),  # noqa: S704 - The style sheet is part of this package.
        report=report,
        origin=origin,
        file=file,
        local_time=_ReportTimeFormatter(report.month),
        timeline=_build_month_timeline(report),
        gaps=_truncate(sorted(report.gaps, key=lambda gap: gap.length, reverse=True), _MAX_GAPS),
        unknown=_truncate(sorted(report.unknown, key=lambda gap: gap.length, reverse=True), _MAX_GAPS // 2),
        drills=report.drills[:_MAX_DRILLS],
        excluded=[
            (title, _truncate(snapshots, _MAX_EXCLUDED_SNAPSHOTS)) for title, snapshots in excluded.items() if snapshots
        ],
    )
    return f"{page}\n"  # An editor could add a missing final newline, which would invalidate the signature.


@dataclass(frozen=True, slots=True)
class TruncatedList:
    shown: Sequence[Any]
    omitted: int


def _truncate(items: Sequence[Any], limit: int) -> TruncatedList:
    shown = items[:limit]
    if shown and isinstance(shown[0], RpoGap):
        shown = sorted(shown, key=lambda gap: gap.start)
    return TruncatedList(shown, len(items) - len(shown))


class _ReportTimeFormatter:
    """Formats timestamps in the report's time zone. The zone is shown if its UTC offset changes during the month."""

    def __init__(self, month: Month) -> None:
        self._month = month
        start = month.local(month.start)
        end = month.local(month.end)
        self._zone = " %Z" if start.utcoffset() != end.utcoffset() else ""

    def __call__(self, timestamp: datetime) -> str:
        local = self._month.local(timestamp)
        year = "" if local.year == self._month.year else " %Y"
        return f"{local.day} {local.strftime(f'%b{year} %H:%M{self._zone}')}"

    def day(self, timestamp: datetime) -> str:
        local = self._month.local(timestamp)
        return f"{local.day} {local.strftime('%B %Y, %H:%M %Z')}"


def _build_month_timeline(report: MonthlyReport) -> dict[str, Any]:
    month = report.month
    local_time = _ReportTimeFormatter(report.month)
    span = month.end - month.start

    def position(start: datetime, end: datetime) -> tuple[float, float]:
        start = max(start, month.start)
        end = min(end, month.end)
        x = round(100 * ((start - month.start) / span), 2)
        width = round(max(100 * ((end - start) / span), _MIN_BAR_WIDTH_PERCENT), 2)
        return min(x, 100 - width), width

    def gap_bars(gaps: Iterable[RpoGap], kind: str, description: str) -> Iterator[TimelineBar]:
        for gap in gaps:
            yield TimelineBar(
                *position(gap.start, gap.end), kind, f"{description}: {local_time(gap.start)} to {local_time(gap.end)}"
            )

    max_per_day = max((day.taken for day in report.days), default=0) or 1
    days = list(month.days())
    bars = []
    for day, (start, end) in zip(report.days, days, strict=True):
        x, width = position(start, end)
        for number, kind in ((day.taken, "unproven"), (day.verified, "proven")):
            if number:
                height = round(_BAR_HEIGHT * number / max_per_day, 1)
                text = f"{local_time(start).rsplit(' ', 1)[0]}: {day.taken} taken, {day.verified} verified"
                bars.append(TimelineBar(x + 0.3, round(width - 0.6, 2), kind, text, _BAR_HEIGHT - height, height))
    covered = (
        [TimelineBar(*position(report.since, report.until), "held", "covered")] if report.since is not None else []
    )

    marks = []
    # Failed drills come last so that they are drawn on top.
    for drill in sorted(report.drills, key=lambda drill: drill.result is VerificationResult.FAILED):
        x = round(100 * ((drill.at - month.start) / span), 2)
        icon = {"passed": "yes", "failed": "no"}.get(drill.result, "unknown")
        marks.append((x, icon, f"drill {drill.result}, {local_time(drill.at)}"))
    ticks = [(position(start, end)[0], number) for number, (start, end) in enumerate(days, 1) if number in _TICK_DAYS]
    return {
        "max_per_day": max_per_day,
        "bars": bars,
        "band": [*covered, *gap_bars(report.unknown, "nothing", "no data"), *gap_bars(report.gaps, "missed", "gap")],
        "marks": marks,
        "ticks": ticks,
    }
