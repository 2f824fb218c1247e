"""The Grafana dashboard for the results and durations of restore drills."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import Panel, Query, Row
from .queries import STORE_LEGEND, UP_IS_GOOD, YES_NO, age, increase, max_by, min_by

DRILLS: Sequence[Row | Panel] = (
    Row("Last drill"),
    Panel(
        "Passed",
        "stat",
        (Query(min_by("drill_last_result"), STORE_LEGEND, instant=True),),
        value_mappings=YES_NO,
        steps=UP_IS_GOOD,
    ),
    Panel(
        "Time since last successful drill",
        "stat",
        (Query(age("drill_last_success_timestamp_seconds"), STORE_LEGEND, instant=True),),
        "Empty if no drill has passed yet.",
        unit="s",
    ),
    Panel("Maximum drill age", "stat", (Query(max_by("drill_max_age_seconds"), STORE_LEGEND, instant=True),), unit="s"),
    Panel("Measured RTO", "stat", (Query(max_by("drill_rto_seconds"), STORE_LEGEND, instant=True),), unit="s"),
    Row("History"),
    Panel(
        "RTO",
        "timeseries",
        (
            Query(max_by("drill_rto_seconds"), f"{STORE_LEGEND} measured"),
            Query(max_by("rto_seconds"), f"{STORE_LEGEND} estimated at current database size"),
            Query(max_by("drill_rto_objective_seconds"), f"{STORE_LEGEND} objective at drill time"),
            Query(max_by("rto_objective_seconds"), f"{STORE_LEGEND} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Phases",
        "timeseries",
        (Query(max_by("drill_phase_seconds", "cluster, store, phase"), f"{STORE_LEGEND} {{{{phase}}}}"),),
        "The RTO includes the fetching, verifying, restoring and starting phases, but not the comparing phase.",
        width=12,
        height=8,
        unit="s",
        stacked=True,
    ),
    Panel(
        "Drills run by the operator",
        "timeseries",
        (Query(increase("drill", "cluster, store, result"), f"{STORE_LEGEND} {{{{result}}}}"),),
        "Excludes drills that were run manually or by a Job. The panels above include those drills.",
        width=12,
        height=8,
        stacked=True,
    ),
    Panel(
        "Verification of the newest snapshot",
        "table",
        (
            Query(
                f"time() - {max_by('proof_timestamp_seconds', 'cluster, store, level')}", instant=True, format="table"
            ),
        ),
        "Time since the newest snapshot was last verified at each verification level.",
        width=12,
        height=8,
        unit="s",
        columns={"cluster": "cluster", "store": "store", "level": "level", "Value": "age"},
    ),
)
