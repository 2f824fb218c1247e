"""Lay out the timeline of restore points on a cluster's status page.

Positions are percentages, so the SVG needs no inline styles. Each verification status has its own lane and shape, so
the timeline does not rely on color.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.domain.text import format_duration, format_timestamp
from etcd_dr.web.rendering import TimelineBar, label

RANGES: dict[str, timedelta | None] = {
    "24h": timedelta(hours=24),
    "7d": timedelta(days=7),
    "30d": timedelta(days=30),
    "all": None,
}
_MAX_MARKS_PER_LANE = 500  # Only the newest marks are drawn.
_MIN_VISIBLE_SNAPSHOTS = 12
_TICK_INTERVALS = (
    *(timedelta(minutes=minutes) for minutes in (5, 15, 30)),
    *(timedelta(hours=hours) for hours in (1, 3, 6, 12)),
    *(timedelta(days=days) for days in (1, 2, 7, 14, 30, 90, 365)),
)
_MAX_TICKS = 6
_NOW_LABEL_SHARE = 0.13
"""The share of the axis at its end that has no tick, so that no label touches the label "now"."""
_MIN_BAR_WIDTH_PERCENT = 1.2
"""The minimum width of a timeline bar. It ensures that an interval of only a few seconds is visible."""


@dataclass(frozen=True, slots=True)
class TimelineMark:
    """A labeled point on the timeline. `x` is its position in percent, where 100 is the current time."""

    x: float
    text: str


@dataclass(frozen=True, slots=True)
class TimelineLane:
    kind: str
    marks: tuple[TimelineMark, ...]


@dataclass(frozen=True, slots=True)
class RestorePointTimeline:
    """A timeline of a cluster's snapshots and change log.

    `hidden` is the number of snapshots that are older than the displayed range. `bars` lists the periods that the
    change log covers, followed by the gaps in the log. The gaps come last so that they are drawn on top.
    """

    range_name: str
    lanes: tuple[TimelineLane, ...]
    ticks: tuple[TimelineMark, ...]
    hidden: int
    bars: tuple[TimelineBar, ...] = ()


def _default_range(snapshots: Sequence[Snapshot], now: datetime) -> str:
    required = min(_MIN_VISIBLE_SNAPSHOTS, len(snapshots))
    for name, length in RANGES.items():
        if length and sum(now - snapshot.taken_at <= length for snapshot in snapshots) >= required:
            return name
    return "all"


def build_timeline(
    snapshots: Sequence[Snapshot], *, now: datetime, range_name: str, changes: ChangeLogStatus | None = None
) -> RestorePointTimeline:
    if range_name not in RANGES:
        range_name = _default_range(snapshots, now)
    length = RANGES[range_name]
    oldest = min((snapshot.taken_at for snapshot in snapshots), default=now)
    range_start = now - length if length is not None else min(oldest, now - timedelta(hours=1))
    span = (now - range_start).total_seconds()
    shown = [snapshot for snapshot in snapshots if range_start <= snapshot.taken_at]

    def mark(timestamp: datetime, text: str) -> TimelineMark:
        return TimelineMark(
            round(min(100.0, max(0.0, 100 * (timestamp - range_start).total_seconds() / span)), 2), text
        )

    lanes = []
    for kind in [*reversed([level.value for level in VerificationLevel]), "unproven", "damaged", "unsigned"]:
        marks = tuple(
            mark(snapshot.taken_at, _snapshot_tooltip(snapshot))
            for snapshot in shown
            if snapshot_lane(snapshot) == kind
        )[-_MAX_MARKS_PER_LANE:]
        if marks or kind in ("restorable", "consistent", "intact"):
            lanes.append(TimelineLane(kind, marks))
    ticks = tuple(mark(timestamp, text) for timestamp, text in _ticks(range_start, now))
    return RestorePointTimeline(
        range_name, tuple(lanes), ticks, len(snapshots) - len(shown), tuple(_change_log_bars(changes, range_start, now))
    )


def _change_log_bars(changes: ChangeLogStatus | None, range_start: datetime, now: datetime) -> Iterator[TimelineBar]:
    if changes is None:
        return
    span = now - range_start
    covered = [
        ("covered", period.since, period.until, "point-in-time recovery available") for period in changes.windows
    ]
    gaps = [
        ("gap", start, end, f"change log gap of {format_duration(end - start)} (only snapshots are available)")
        for start, end in changes.gaps
    ]
    for kind, since, until, description in (*covered, *gaps):
        start = max(since, range_start)
        end = min(until, now)
        if start < end:
            width = max(100 * ((end - start) / span), _MIN_BAR_WIDTH_PERCENT)
            x = min(100 * ((start - range_start) / span), 100 - width)
            yield TimelineBar(
                round(x, 2),
                round(width, 2),
                kind,
                f"{description} from {format_timestamp(since)} to {format_timestamp(until)}",
            )


def _snapshot_tooltip(snapshot: Snapshot) -> str:
    taken_at = snapshot.taken_at.astimezone(UTC)
    return f"{taken_at:%Y-%m-%d %H:%M:%S} UTC, revision {snapshot.summary.revision}, {label(snapshot_lane(snapshot))}"


def _ticks(range_start: datetime, now: datetime) -> list[tuple[datetime, str]]:
    span = now - range_start
    step = next((interval for interval in _TICK_INTERVALS if span / interval <= _MAX_TICKS), _TICK_INTERVALS[-1])
    midnight = range_start.astimezone(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    first = midnight + step * (1 + (range_start - midnight) // step)
    if step < timedelta(days=1):
        time_format = "%H:%M"
    elif step < timedelta(days=365):
        time_format = "%d %b"
    else:
        time_format = "%Y"
    timestamps = [first + step * number for number in range(_MAX_TICKS + 1)]
    return [
        (timestamp, timestamp.strftime(time_format))
        for timestamp in timestamps
        if timestamp < now - span * _NOW_LABEL_SHARE
    ]


def snapshot_lane(snapshot: Snapshot) -> str:
    if not snapshot.signature.is_acceptable:
        return "unsigned"
    if snapshot.is_damaged:
        return "damaged"
    return snapshot.level.value if snapshot.level else "unproven"
