"""Forecasts when a cluster's backups will fill a store of limited size.

The forecast must not raise false alarms, so it counts only the growth that the schedule and the retention settings
make certain. It ignores a growing database, and other writers to the same disk.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.hints import ShellCommand, hint

NEARLY_FULL = "disk.store_nearly_full"
HORIZON = timedelta(days=7)
_DAY = timedelta(days=1)
_HOUR = timedelta(hours=1)
_MIN_OBSERVED_DAYS = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotGrowth:
    """A series of snapshots, of which `count` unpinned ones are stored. The oldest was taken `age` ago."""

    size_bytes: int
    interval: timedelta
    count: int
    age: timedelta
    policy: RetentionPolicy

    def bytes_after(self, period: timedelta) -> int:
        added = period // self.interval
        if not self.policy.is_empty:
            added = min(added, _count_kept(self.policy, self.interval, self.age + period) - self.count)
        return max(0, added) * self.size_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeLogGrowth:
    """A change log that has reached `size_bytes` within `age`."""

    size_bytes: int
    age: timedelta
    retention: timedelta

    def bytes_after(self, period: timedelta) -> int:
        if self.age < _HOUR:  # A burst of writes would dominate the rate.
            return 0
        return max(0, int(self.size_bytes * (min(period, self.retention - self.age) / self.age)))


def observe_interval(times: Sequence[datetime], *, now: datetime) -> timedelta | None:
    """Return the mean interval of last week's snapshots, or None if they do not show a schedule that is still running."""
    recent = sorted(time for time in times if now - HORIZON <= time <= now)
    if len({time.date() for time in recent}) < _MIN_OBSERVED_DAYS:
        return None
    interval = (recent[-1] - recent[0]) / (len(recent) - 1)
    return interval if now - recent[-1] <= 2 * interval else None


def evaluate_capacity(
    store: str, usable_bytes: int, snapshots: SnapshotGrowth | None, changes: ChangeLogGrowth | None
) -> Finding | None:
    """Return a finding if the store will be full within a week."""
    for days in range(1, HORIZON.days + 1):
        needed_bytes = sum(growth.bytes_after(days * _DAY) for growth in (snapshots, changes) if growth is not None)
        if needed_bytes > usable_bytes:
            break
    else:
        return None
    remedy = "Add disk space, or reduce `retention` or `change_log.retention`."
    if snapshots is not None and snapshots.policy.is_empty:
        remedy = "Add disk space, or set a retention policy, such as `retention: {keep_hourly: 24, keep_daily: 14}`."
    return Finding(
        NEARLY_FULL,
        Severity.WARNING,
        f"the store {store} will be full within {format_count(days, 'day')}: new backups need "
        f"{format_size(needed_bytes)} in that time, and {format_size(usable_bytes)} is available for them",
        hint(f"{remedy} To list the stored snapshots, run:", ShellCommand("etcd-dr snapshot list")),
        evidence={"store": store, "usable_bytes": usable_bytes, "needed_bytes": needed_bytes, "days": days},
        about=store,
    )


def _count_kept(policy: RetentionPolicy, interval: timedelta, age: timedelta) -> int:
    """Estimate how many snapshots a policy keeps of a series whose first snapshot was taken `age` ago.

    Each rule keeps one snapshot per period, and adds only the time that the rules with shorter periods do not cover.
    """
    rules = (
        (interval, max(policy.keep_last, policy.min_restore_points, (policy.keep_within or timedelta(0)) // interval)),
        (_HOUR, policy.keep_hourly),
        (_DAY, policy.keep_daily),
        (7 * _DAY, policy.keep_weekly),
        (31 * _DAY, policy.keep_monthly),
        (366 * _DAY, policy.keep_yearly),
    )
    kept = 0
    covered_seconds = 0.0
    for period, count in rules:
        period_seconds = max(period, interval).total_seconds()
        window_seconds = min(count * period_seconds, age.total_seconds())
        if window_seconds > covered_seconds:
            kept += int((window_seconds - covered_seconds) // period_seconds)
            covered_seconds = window_seconds
    return kept
