"""Builds reports on recovery objectives from snapshot ages, drill durations and schedules."""

from __future__ import annotations

from datetime import timedelta

from etcd_dr.domain.readiness.objectives import Objectives, ObjectivesReport, ScheduleForecast, evaluate_objectives
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, drill_record
from fakes.catalog import catalog_of, snapshot, with_verification
from fakes.clock import START_TIME


def build_objectives_report(
    *ages: timedelta,
    objectives: Objectives,
    outlook: ScheduleForecast | None = None,
    drill_seconds: float | None = None,
) -> ObjectivesReport:
    """Evaluate the objectives at `START_TIME` for verified snapshots of these ages.

    If `drill_seconds` is specified, the first snapshot has passed a drill.
    """
    snapshots = [snapshot(START_TIME - age) for age in ages]
    if drill_seconds is not None:
        snapshots[0] = with_passed_drill(snapshots[0], seconds=drill_seconds)
    return evaluate_objectives(catalog_of(*snapshots), objectives, now=START_TIME, outlook=outlook)


def with_passed_drill(plain: Snapshot, *, seconds: float) -> Snapshot:
    """Return the snapshot with a successful end-to-end drill that took `seconds`."""
    phases = {"fetching": seconds, "verifying": 0.0, "restoring": 0.0, "starting": 0.0}
    record = drill_record(phases, objective=None, restored_with="", started_with="", keys_compared=0)
    return with_verification(plain, VerificationLevel.RESTORABLE, at=START_TIME, drill=record)
