"""The Grafana dashboard for recovery readiness and compliance with the RPO and RTO."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import GREEN, ORANGE, RED, Panel, Query, Row
from .queries import NONE_IS_GOOD, PLACE, UP_IS_GOOD, VERDICT, VERDICTS, age, best, worst

_ANSWERS = {"3": ("yes", GREEN), "2": ("yes, with caveats", ORANGE), "1": ("unknown", ORANGE), "0": ("no", RED)}
_ANSWER = " or ".join(
    f"({best('recoverable', answer=verdict)} == 1) * 0 + {number}"
    for number, verdict in enumerate(("no", "unknown", "yes-but", "yes"))
)
READINESS: Sequence[Row | Panel] = (
    Row("Current status"),
    Panel(
        "Recoverable now",
        "stat",
        (Query(_ANSWER, PLACE, instant=True),),
        "The verdict of `etcd-dr readiness` (see docs/concepts/recovery-readiness.md).",
        words=_ANSWERS,
        steps=((None, RED), (1, ORANGE), (3, GREEN)),
    ),
    Panel(
        "Potential data loss",
        "stat",
        (Query(worst("rpo_seconds"), PLACE, instant=True),),
        "Time since the newest verified snapshot or the end of the change log.",
        unit="s",
    ),
    Panel(
        "Estimated recovery time",
        "stat",
        (Query(best("recovery_estimate_seconds"), PLACE, instant=True),),
        "Based on the last drill and the database size. Does not include the time for human response and manual steps.",
        unit="s",
    ),
    Panel("Quorum", "stat", (Query(VERDICT, "{{cluster}}", instant=True),), words=VERDICTS, steps=UP_IS_GOOD),
    Panel(
        "Verified snapshots",
        "stat",
        (Query(best("restorable_points"), PLACE, instant=True),),
        steps=((None, RED), (1, ORANGE), (2, GREEN)),
    ),
    Panel(
        "Damaged objects",
        "stat",
        (Query(best("catalog_corrupt_objects"), PLACE, instant=True),),
        steps=NONE_IS_GOOD,
    ),
    Panel(
        "Time since last successful drill",
        "stat",
        (Query(age("drill_last_success_timestamp_seconds"), PLACE, instant=True),),
        "Empty if no drill has passed yet.",
        unit="s",
    ),
    Panel("Mass deletion detected", "stat", (Query(best("mass_deletion"), PLACE, instant=True),), steps=NONE_IS_GOOD),
    Panel(
        "Recovery risks",
        "table",
        (Query(best("recoverable_reason", "cluster, store, code, weight"), instant=True, format="table"),),
        "The codes are described in docs/concepts/recovery-readiness.md.",
        width=24,
        columns={"cluster": "cluster", "store": "store", "weight": "weight", "code": "code"},
    ),
    Row("Objectives"),
    Panel(
        "Potential data loss and RPO",
        "timeseries",
        (
            Query(worst("rpo_seconds"), f"{PLACE} current"),
            Query(worst("rpo_projected_seconds"), f"{PLACE} projected until the next snapshot"),
            Query(best("rpo_objective_seconds"), f"{PLACE} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Estimated restore time and RTO",
        "timeseries",
        (
            Query(best("rto_seconds"), f"{PLACE} estimated"),
            Query(best("rto_objective_seconds"), f"{PLACE} objective"),
        ),
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "RPO compliance",
        "stat",
        (Query(worst("rpo_kept_ratio"), PLACE, instant=True),),
        "Fraction of the objectives window during which the potential data loss was within the RPO.",
        unit="percentunit",
        width=8,
    ),
    Panel(
        "Remaining RPO error budget",
        "stat",
        (Query(worst("rpo_budget_left_ratio"), PLACE, instant=True),),
        unit="percentunit",
        steps=((None, RED), (0, ORANGE), (0.25, GREEN)),
        width=8,
    ),
    Panel(
        "Largest potential data loss in the window",
        "stat",
        (Query(best("rpo_worst_seconds"), PLACE, instant=True),),
        unit="s",
        width=8,
    ),
    Row("Restore points"),
    Panel(
        "Snapshots by verification level",
        "timeseries",
        (Query(best("snapshots", "cluster, store, level"), f"{PLACE} {{{{level}}}}"),),
        width=12,
        height=8,
        stacked=True,
    ),
    Panel(
        "Live keys",
        "timeseries",
        (
            Query(best("live_keys"), f"{PLACE} in the newest snapshot"),
            Query(best("keys"), f"{PLACE} in the cluster"),
        ),
        "Mass-deletion detection reports a sudden drop (see docs/how-to/detect-mass-deletion.md).",
        width=12,
        height=8,
    ),
)
