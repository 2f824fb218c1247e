"""The Grafana dashboard for recovery readiness and compliance with the RPO and RTO."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import GREEN, ORANGE, RED, Panel, Query, Row
from .queries import (
    QUORUM_DESCRIPTION,
    QUORUM_MAPPINGS,
    QUORUM_QUERY,
    STORE_LEGEND,
    UP_IS_GOOD,
    ZERO_IS_GOOD,
    age,
    max_by,
    min_by,
)

_RECOVERABLE_MAPPINGS = {
    "3": ("yes", GREEN),
    "2": ("yes, with caveats", ORANGE),
    "1": ("unknown", ORANGE),
    "0": ("no", RED),
}
_RECOVERABLE_QUERY = " or ".join(
    f"({max_by('recoverable', answer=verdict)} == 1) * 0 + {number}"
    for number, verdict in enumerate(("no", "unknown", "yes-but", "yes"))
)
READINESS: Sequence[Row | Panel] = (
    Row("Current status"),
    Panel(
        "Recoverable now",
        "stat",
        (Query(_RECOVERABLE_QUERY, STORE_LEGEND, instant=True),),
        "Whether the cluster could be recovered from its store. For the reasons, run `etcd-dr status`.",
        value_mappings=_RECOVERABLE_MAPPINGS,
        steps=((None, RED), (1, ORANGE), (3, GREEN)),
    ),
    Panel(
        "Potential data loss",
        "stat",
        (Query(min_by("rpo_seconds"), STORE_LEGEND, instant=True),),
        "Time since the newest verified snapshot or the end of the change log.",
        unit="s",
    ),
    Panel(
        "Estimated etcd recovery time",
        "stat",
        (Query(max_by("recovery_estimate_seconds"), STORE_LEGEND, instant=True),),
        "Based on the last drill and the database size. Excludes manual steps and the start of Kubernetes.",
        unit="s",
    ),
    Panel(
        "Quorum",
        "stat",
        (Query(QUORUM_QUERY, "{{cluster}}", instant=True),),
        QUORUM_DESCRIPTION,
        value_mappings=QUORUM_MAPPINGS,
        steps=UP_IS_GOOD,
    ),
    Panel(
        "Verified snapshots",
        "stat",
        (Query(max_by("restorable_points"), STORE_LEGEND, instant=True),),
        steps=((None, RED), (1, ORANGE), (2, GREEN)),
    ),
    Panel(
        "Damaged objects",
        "stat",
        (Query(max_by("catalog_corrupt_objects"), STORE_LEGEND, instant=True),),
        steps=ZERO_IS_GOOD,
    ),
    Panel(
        "Time since last successful drill",
        "stat",
        (Query(age("drill_last_success_timestamp_seconds"), STORE_LEGEND, instant=True),),
        "Empty if no drill has passed yet.",
        unit="s",
    ),
    Panel(
        "Mass deletion detected",
        "stat",
        (Query(max_by("mass_deletion"), STORE_LEGEND, instant=True),),
        steps=ZERO_IS_GOOD,
    ),
    Panel(
        "Recovery risks",
        "table",
        (Query(max_by("recoverable_reason", "cluster, store, code, weight"), instant=True, format="table"),),
        "The codes are described in docs/concepts/recovery-readiness.md.",
        width=24,
        columns={"cluster": "cluster", "store": "store", "weight": "weight", "code": "code"},
    ),
    Row("Objectives"),
    Panel(
        "Potential data loss and RPO",
        "timeseries",
        (
            Query(min_by("rpo_seconds"), f"{STORE_LEGEND} current"),
            Query(min_by("rpo_projected_seconds"), f"{STORE_LEGEND} projected until the next snapshot"),
            Query(max_by("rpo_objective_seconds"), f"{STORE_LEGEND} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Estimated restore time and RTO",
        "timeseries",
        (
            Query(max_by("rto_seconds"), f"{STORE_LEGEND} estimated"),
            Query(max_by("rto_objective_seconds"), f"{STORE_LEGEND} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "RPO compliance",
        "stat",
        (Query(min_by("rpo_kept_ratio"), STORE_LEGEND, instant=True),),
        "Fraction of the objectives window during which the potential data loss was within the RPO.",
        unit="percentunit",
        width=8,
    ),
    Panel(
        "Remaining RPO error budget",
        "stat",
        (Query(min_by("rpo_budget_left_ratio"), STORE_LEGEND, instant=True),),
        unit="percentunit",
        steps=((None, RED), (0, ORANGE), (0.25, GREEN)),
        width=8,
    ),
    Panel(
        "Largest potential data loss in the window",
        "stat",
        (Query(max_by("rpo_worst_seconds"), STORE_LEGEND, instant=True),),
        unit="s",
        width=8,
    ),
    Row("Restore points"),
    Panel(
        "Snapshots by verification level",
        "timeseries",
        (Query(max_by("snapshots", "cluster, store, level"), f"{STORE_LEGEND} {{{{level}}}}"),),
        width=12,
        height=8,
        stacked=True,
    ),
    Panel(
        "Live keys",
        "timeseries",
        (
            Query(max_by("live_keys"), f"{STORE_LEGEND} in the newest snapshot"),
            Query(max_by("keys"), f"{STORE_LEGEND} in the cluster"),
        ),
        "Mass-deletion detection reports a sudden drop (see docs/how-to/detect-mass-deletion.md).",
        width=12,
        height=8,
    ),
)
