"""Finds bucket lifecycle rules that would delete or archive objects still under retention.

- Without a policy, every rule that matches the snapshots is a conflict. For health checks, the same applies while any
  snapshot is pinned.
- Filters are compared with the cluster's folder, the store's `tags` setting and the sizes of the stored objects.
  Without objects, a size filter is assumed to match.
- The adapters omit disabled rules, rules for noncurrent versions, and transitions to classes with instant access.
- For Cloud Storage, suffixes, creation dates and storage classes are evaluated too. Rules that require a custom time
  are ignored, and any other condition, including a size, is assumed to match.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from math import ceil

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.text import escape_unprintable, format_count, format_size

EXPIRES = "store.lifecycle_expires"
ARCHIVES = "store.lifecycle_archives"
UNKNOWN = "store.lifecycle_unknown"

_DAY = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class RetainedObjects:
    name: str
    folder: str
    max_age: timedelta | None
    """How long the objects are kept, or None if there is no age limit."""
    reason: str
    """An explanation of `max_age`, such as "retention.keep_daily keeps snapshots for up to 30 days"."""


def retained_snapshots(
    layout: ClusterLayout, policy: RetentionPolicy, *, interval: timedelta | None, has_pins: bool
) -> RetainedObjects:
    """Return a description of how long the retention policy keeps snapshots, and why.

    `interval` is the longest time between two scheduled snapshots, or None if there is no schedule.
    """
    max_ages = dict(_max_ages(policy, interval))
    max_age = None
    if policy.is_empty:
        reason = "etcd-dr keeps all snapshots because no retention is configured"
    elif policy.keep_last and interval is None:
        reason = "retention.keep_last keeps snapshots regardless of their age"
    elif has_pins:
        reason = "etcd-dr keeps pinned snapshots regardless of their age"
    else:
        setting, max_age = max(max_ages.items(), key=lambda item: item[1])
        reason = f"retention.{setting} keeps snapshots for up to {_format_days(max_age)}"
    return RetainedObjects("snapshots", layout.snapshots, max_age, reason)


def retained_changes(layout: ClusterLayout, keep: timedelta) -> RetainedObjects:
    reason = f"change_log.retention retains the change log for {_format_days(keep)}"
    return RetainedObjects("change log segments", layout.changes, keep, reason)


def _max_ages(policy: RetentionPolicy, interval: timedelta | None) -> Iterator[tuple[str, timedelta]]:
    """Yield (name, maximum snapshot age) for each retention setting.

    The maximum age is the age of the oldest retained snapshot just before the next scheduled snapshot.
    """
    rules = (
        ("keep_hourly", policy.keep_hourly, timedelta(hours=1)),
        ("keep_daily", policy.keep_daily, _DAY),
        ("keep_weekly", policy.keep_weekly, timedelta(weeks=1)),
        ("keep_monthly", policy.keep_monthly, timedelta(days=365) / 12),
        ("keep_yearly", policy.keep_yearly, timedelta(days=365)),
    )
    for setting, number, period in rules:
        if number:
            gap = interval or period
            yield setting, (number - 1) * max(period, gap) + gap
    if policy.keep_within is not None:
        yield "keep_within", policy.keep_within
    if interval is not None:
        yield "keep_last", policy.keep_last * interval
        yield "min_restore_points", policy.min_restore_points * interval


def conflicting_actions(actions: Iterable[LifecycleAction], retained: RetainedObjects) -> list[LifecycleAction]:
    """Return the lifecycle actions that would delete or archive objects before their retention period ends.

    This function ignores the actions' object filters.
    """
    return [
        action
        for action in actions
        if action.matches_folder(retained.folder) and _is_too_early(action, retained.max_age)
    ]


def _is_too_early(action: LifecycleAction, max_age: timedelta | None) -> bool:
    return action.after_days is None or max_age is None or action.after_days < max_age / _DAY


def describe_conflict(action: LifecycleAction, retained: RetainedObjects) -> Finding:
    rule = f'lifecycle rule "{escape_unprintable(action.rule_id)}"' if action.rule_id else "an unnamed lifecycle rule"
    objects = retained.name + _format_filter(action, retained.folder)
    if action.after_days is not None:
        when = f"after {format_count(action.after_days, 'day')}"
    else:
        when = f"from {action.from_date:%Y-%m-%d} onward, regardless of age"
    next_step = f"Change the rule so that it does not match {retained.folder}"
    if retained.max_age is not None:
        next_step += f", or set its age threshold to more than {_format_days(retained.max_age)}"
    evidence = {"rule_id": action.rule_id}
    if action.archive_class is None:
        summary = f"{rule} of the bucket deletes {objects} {when}, but {retained.reason}"
        return Finding(EXPIRES, Severity.WARNING, summary, f"{next_step}.", evidence=evidence, about=action.rule_id)
    summary = (
        f"{rule} of the bucket moves {objects} to the archive storage class "
        f"{escape_unprintable(action.archive_class)} {when}, but "
        f"{retained.reason}. Archived objects cannot be read until they are restored, which can take hours"
    )
    next_step += ", or use a storage class with instant access, such as GLACIER_IR."
    return Finding(ARCHIVES, Severity.WARNING, summary, next_step, evidence=evidence, about=action.rule_id)


def _format_filter(action: LifecycleAction, folder: str) -> str:
    conditions = []
    if not folder.startswith(action.prefix):
        conditions.append(f"with the prefix {escape_unprintable(action.prefix)}")
    if action.larger_than_bytes is not None:
        conditions.append(f"larger than {format_size(action.larger_than_bytes)}")
    if action.smaller_than_bytes is not None:
        conditions.append(f"smaller than {format_size(action.smaller_than_bytes)}")
    if action.suffix:
        conditions.append(f"with the suffix {escape_unprintable(action.suffix)}")
    if action.created_before is not None:
        conditions.append(f"created before {action.created_before:%Y-%m-%d}")
    return f" (objects {' and '.join(conditions)})" if conditions else ""


def _format_days(age: timedelta) -> str:
    return format_count(ceil(age / _DAY), "day")
