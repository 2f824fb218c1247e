"""Builds the input of the readiness rules."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.operator.status import ClusterState


def readiness_facts(
    catalog: Catalog | None,
    *,
    now: datetime,
    schedule_gap: timedelta | None = None,
    next_start_at: datetime | None = None,
    objectives: Objectives | None = None,
    **fields: Any,
) -> ReadinessFacts:
    """Describe a store that was read at `now`. `fields` sets other fields of `ReadinessFacts`."""
    facts = ReadinessFacts(**{"cluster": "prod", "now": now, "read_at": now} | fields)
    state = ClusterState(
        cluster=facts.cluster,
        store="main",
        catalog=catalog,
        schedule_gap=schedule_gap,
        next_start_at=next_start_at,
        failures=facts.failures,
        objectives=objectives or Objectives(),
        terms=facts.settings,
    )
    return replace(facts, snapshots=state.snapshot_facts(now))
