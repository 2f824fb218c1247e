"""Converts the operator's settings for a manifest, and applies the recorded settings to a target that has none."""

from __future__ import annotations

from datetime import datetime, timedelta

from etcd_dr.config.cluster import ChangeLogSection, HealthSection, ObjectivesSection, ScheduleSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.intent import OperatorSettings
from etcd_dr.domain.snapshots.recorded_intent import recorded_operator

_AGE_THRESHOLDS = ("snapshot_stale_warning_intervals", "snapshot_stale_critical_intervals")


def operator_settings(target: Target, *, at: datetime) -> OperatorSettings:
    schedule = target.schedule
    changes = target.change_log
    return OperatorSettings(
        at=at,
        cron=schedule.cron if schedule else None,
        time_zone=schedule.time_zone if schedule else "UTC",
        jitter_seconds=schedule.jitter.total_seconds() if schedule else 0,
        rpo_seconds=_to_seconds(target.objectives.rpo),
        rto_seconds=_to_seconds(target.objectives.rto),
        change_log_interval_seconds=changes.interval.total_seconds() if changes.enabled else None,
        change_log_retention_seconds=changes.retention.total_seconds() if changes.enabled else None,
        thresholds={name: value for name, value in target.health.thresholds.items() if name in _AGE_THRESHOLDS},
    )


def recorded_schedule(settings: OperatorSettings | None) -> ScheduleSection | None:
    """Return the schedule, or None if there is none or this machine cannot evaluate it, as with an unknown time zone."""
    if settings is None or settings.cron is None:
        return None
    try:
        jitter = timedelta(seconds=settings.jitter_seconds)
        return ScheduleSection(cron=settings.cron, time_zone=settings.time_zone, jitter=jitter)
    except (ValueError, OverflowError):
        return None


def with_recorded_settings(target: Target, catalog: Catalog) -> Target:
    """Return the target with the operator's settings, unless a configuration describes the cluster."""
    settings = None if target.is_configured else recorded_operator(catalog)
    if settings is None:
        return target
    try:
        objectives = ObjectivesSection(rpo=_to_duration(settings.rpo_seconds), rto=_to_duration(settings.rto_seconds))
        thresholds = HealthSection(thresholds=dict(settings.thresholds)).thresholds
        change_log = _recorded_change_log(settings)
    except (ValueError, OverflowError):
        return target
    return target.replace(
        schedule=recorded_schedule(settings),
        objectives=objectives,
        health=target.health.model_copy(update={"thresholds": thresholds}),
        change_log=change_log,
    )


def _recorded_change_log(settings: OperatorSettings) -> ChangeLogSection:
    interval = _to_duration(settings.change_log_interval_seconds)
    retention = _to_duration(settings.change_log_retention_seconds)
    if interval is None or retention is None:
        return ChangeLogSection()
    return ChangeLogSection(enabled=True, interval=interval, retention=retention)


def _to_seconds(duration: timedelta | None) -> float | None:
    return duration.total_seconds() if duration is not None else None


def _to_duration(seconds: float | None) -> timedelta | None:
    return timedelta(seconds=seconds) if seconds is not None else None
