"""The Grafana dashboard for the results and durations of restore drills."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import Panel, Query, Row
from .queries import PLACE, UP_IS_GOOD, YES_NO, age, best, increase, worst

DRILLS: Sequence[Row | Panel] = (
    Row("Last drill"),
    Panel("Passed", "stat", (Query(worst("drill_last_result"), PLACE, instant=True),), words=YES_NO, steps=UP_IS_GOOD),
    Panel(
        "Time since last successful drill",
        "stat",
        (Query(age("drill_last_success_timestamp_seconds"), PLACE, instant=True),),
        "Empty if no drill has passed yet.",
        unit="s",
    ),
    Panel("Maximum drill age", "stat", (Query(best("drill_max_age_seconds"), PLACE, instant=True),), unit="s"),
    Panel("Measured RTO", "stat", (Query(best("drill_rto_seconds"), PLACE, instant=True),), unit="s"),
    Row("History"),
    Panel(
        "RTO",
        "timeseries",
        (
            Query(best("drill_rto_seconds"), f"{PLACE} measured"),
            Query(best("rto_seconds"), f"{PLACE} estimated at current database size"),
            Query(best("drill_rto_objective_seconds"), f"{PLACE} objective at drill time"),
            Query(best("rto_objective_seconds"), f"{PLACE} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Phases",
        "timeseries",
        (Query(best("drill_phase_seconds", "cluster, store, phase"), f"{PLACE} {{{{phase}}}}"),),
        "The RTO includes the fetching, verifying, restoring and starting phases, but not the comparing phase.",
        width=12,
        height=8,
        unit="s",
        stacked=True,
    ),
    Panel(
        "Drills run by the operator",
        "timeseries",
        (Query(increase("drill", "cluster, store, result"), f"{PLACE} {{{{result}}}}"),),
        "Excludes drills that were run manually or by a Job. The panels above include those drills.",
        width=12,
        height=8,
        stacked=True,
    ),
    Panel(
        "Verification of the newest snapshot",
        "table",
        (Query(f"time() - {best('proof_timestamp_seconds', 'cluster, store, level')}", instant=True, format="table"),),
        "Time since the newest snapshot was last verified at each verification level.",
        width=12,
        height=8,
        unit="s",
        columns={"cluster": "cluster", "store": "store", "level": "level", "Value": "age"},
    ),
)
