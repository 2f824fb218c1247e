"""Objectives as tests write them down: how old the newest snapshot is, what a drill measured, what is planned."""

from __future__ import annotations

from datetime import timedelta

from etcd_dr.domain.readiness.objectives import Objectives, ObjectivesReport, ScheduleForecast, evaluate_objectives
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, drill_record
from fakes.catalog import catalog_of, snapshot, with_proof
from fakes.clock import MORNING


def standing(
    *ages: timedelta,
    objectives: Objectives,
    outlook: ScheduleForecast | None = None,
    drill_seconds: float | None = None,
) -> ObjectivesReport:
    """Return how objectives stand in the morning with proven snapshots of these ages, the first of them drilled."""
    taken = [snapshot(MORNING - age) for age in ages]
    if drill_seconds is not None:
        taken[0] = drilled(taken[0], seconds=drill_seconds)
    return evaluate_objectives(catalog_of(*taken), objectives, now=MORNING, outlook=outlook)


def drilled(plain: Snapshot, *, seconds: float) -> Snapshot:
    """Return the snapshot with a drill of the whole way that passed and took so long."""
    phases = {"fetching": seconds, "verifying": 0.0, "restoring": 0.0, "starting": 0.0}
    record = drill_record(phases, objective=None, restored_with="", started_with="", keys_compared=0)
    return with_proof(plain, VerificationLevel.RESTORABLE, at=MORNING, drill=record)
