"""The Grafana dashboard for snapshot runs, storage, the change log and the operator's background tasks."""

from __future__ import annotations

from collections.abc import Sequence

from .panels import BLUE, GREEN, ORANGE, RED, Panel, Query, Row
from .queries import CLUSTER_SELECTOR, STORE_LEGEND, YES_NO, age, increase, max_by, min_by

_TASK_THRESHOLDS = ((None, GREEN), (1, RED))
SNAPSHOTS: Sequence[Row | Panel] = (
    Row("Runs"),
    Panel(
        "Age of newest snapshot",
        "stat",
        (Query(age("last_success_timestamp_seconds"), STORE_LEGEND, instant=True),),
        unit="s",
    ),
    Panel(
        "Age of newest verified snapshot",
        "stat",
        (Query(age("newest_restorable_timestamp_seconds"), STORE_LEGEND, instant=True),),
        unit="s",
    ),
    Panel(
        "Time until next run",
        "stat",
        (Query(f"{max_by('next_run_timestamp_seconds')} - time()", STORE_LEGEND, instant=True),),
        unit="s",
    ),
    Panel(
        "Consecutive failures",
        "stat",
        (Query(max_by("snapshot_failures_in_a_row"), STORE_LEGEND, instant=True),),
        steps=((None, GREEN), (1, ORANGE), (2, RED)),
    ),
    Panel(
        "Runs by result",
        "timeseries",
        (Query(increase("snapshot", "cluster, store, result"), f"{STORE_LEGEND} {{{{result}}}}"),),
        width=12,
        height=8,
        stacked=True,
    ),
    Panel(
        "Duration",
        "timeseries",
        tuple(
            Query(
                f"histogram_quantile({share}, sum by (cluster, store, le) "
                f"(rate(etcd_dr_snapshot_duration_seconds_bucket{CLUSTER_SELECTOR}[1d])))",
                f"{STORE_LEGEND} {name}",
            )
            for share, name in ((0.5, "median"), (0.95, "p95"))
        ),
        "Duration of successful snapshot runs over the last day.",
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Duration by phase",
        "timeseries",
        (
            Query(
                f"sum by (cluster, store, phase) (increase(etcd_dr_snapshot_phase_seconds_total{CLUSTER_SELECTOR}[1d])) "
                "/ on (cluster, store) group_left () "
                f"(sum by (cluster, store) (increase(etcd_dr_snapshot_duration_seconds_count{CLUSTER_SELECTOR}[1d])) > 0)",
                f"{STORE_LEGEND} {{{{phase}}}}",
            ),
        ),
        "Average over the last day. Phases overlap, so they do not add up to the total duration.",
        width=12,
        height=8,
        unit="s",
    ),
    Panel(
        "Throughput",
        "timeseries",
        (
            Query(
                f"sum by (cluster, store) (increase(etcd_dr_snapshot_stored_bytes_total{CLUSTER_SELECTOR}[1d])) "
                f"/ (sum by (cluster, store) (increase(etcd_dr_snapshot_duration_seconds_sum{CLUSTER_SELECTOR}[1d])) > 0)",
                STORE_LEGEND,
            ),
        ),
        "Stored bytes divided by the total run time, averaged over the last day.",
        width=12,
        height=8,
        unit="Bps",
    ),
    Row("Storage"),
    Panel(
        "Size of the newest snapshot",
        "timeseries",
        (
            Query(max_by("snapshot_size_bytes"), f"{STORE_LEGEND} uncompressed"),
            Query(max_by("snapshot_stored_size_bytes"), f"{STORE_LEGEND} stored"),
        ),
        width=12,
        height=8,
        unit="bytes",
    ),
    Panel(
        "Compression ratio",
        "timeseries",
        (Query(f"{max_by('snapshot_size_bytes')} / {max_by('snapshot_stored_size_bytes')}", STORE_LEGEND),),
        "Uncompressed size divided by stored size.",
        width=12,
        height=8,
    ),
    Panel(
        "Store reachable",
        "state-timeline",
        (Query(min_by("store_probe_success"), STORE_LEGEND),),
        width=12,
        value_mappings=YES_NO,
    ),
    Panel(
        "Snapshot hash matches live members",
        "state-timeline",
        (Query(min_by("hashkv_match"), STORE_LEGEND),),
        width=12,
        value_mappings=YES_NO,
    ),
    Panel(
        "Periodic verifications",
        "timeseries",
        (Query(increase("verification", "cluster, store, result"), f"{STORE_LEGEND} {{{{result}}}}"),),
        width=8,
        height=7,
    ),
    Panel(
        "Retention",
        "timeseries",
        (Query(increase("retention", "cluster, store, result"), f"{STORE_LEGEND} {{{{result}}}}"),),
        width=8,
        height=7,
    ),
    Panel(
        "Incomplete snapshots",
        "timeseries",
        (Query(max_by("catalog_uncommitted"), STORE_LEGEND),),
        "Snapshot folders without a manifest, from running or interrupted uploads. They are deleted after a day.",
        width=8,
        height=7,
    ),
    Row("Change log"),
    Panel(
        "Change log lag",
        "timeseries",
        (
            Query(age("changes_covered_until_timestamp_seconds"), STORE_LEGEND),
            Query(max_by("changes_behind_limit_seconds"), f"{STORE_LEGEND} limit"),
        ),
        "A restore would lose the writes of this period. Empty if the change log is disabled.",
        width=8,
        height=7,
        unit="s",
    ),
    Panel(
        "Recorded changes",
        "timeseries",
        (Query(increase("changes_recorded", "cluster, store"), STORE_LEGEND),),
        width=8,
        height=7,
    ),
    Panel(
        "Changes buffered for upload",
        "timeseries",
        (
            Query(max_by("changes_waiting_bytes"), STORE_LEGEND),
            Query(max_by("changes_waiting_limit_bytes"), f"{STORE_LEGEND} limit"),
        ),
        width=8,
        height=7,
        unit="bytes",
    ),
    Panel(
        "Gaps",
        "stat",
        (Query(max_by("changes_gaps"), STORE_LEGEND, instant=True),),
        "Periods that the change log does not cover. For these periods, snapshots are the only restore points.",
        steps=((None, GREEN), (1, ORANGE)),
        width=12,
    ),
    Panel(
        "Change log matches snapshots",
        "stat",
        (Query(min_by("changes_agree"), STORE_LEGEND, instant=True),),
        value_mappings=YES_NO,
        steps=((None, RED), (1, GREEN)),
        width=12,
    ),
    Row("Copies"),
    Panel(
        "Copy lag",
        "timeseries",
        (Query(min_by("copy_lag_seconds"), STORE_LEGEND),),
        "How far each store is behind the cluster's other stores. Empty if the cluster has no copies.",
        unit="s",
        width=12,
        height=7,
    ),
    Panel(
        "Damaged objects by store",
        "timeseries",
        (Query(max_by("copy_damaged_objects"), STORE_LEGEND),),
        "Damaged objects that have not been repaired from another store.",
        width=12,
        height=7,
    ),
    Row("Operator"),
    Panel(
        "Failing tasks",
        "table",
        (Query(f"{max_by('job_failing', 'cluster, task')} == 1", instant=True, format="table"),),
        width=8,
        steps=_TASK_THRESHOLDS,
        columns={"cluster": "cluster", "task": "task"},
    ),
    Panel(
        "Errors",
        "timeseries",
        (Query(increase("job_errors", "cluster, task, code"), "{{cluster}} {{task}} {{code}}"),),
        width=8,
        height=7,
    ),
    Panel(
        "Notifications",
        "timeseries",
        (
            Query(
                "sum by (receiver, result) (increase(etcd_dr_notifications_total[$__rate_interval]))",
                "{{receiver}} {{result}}",
            ),
        ),
        width=8,
        height=7,
    ),
    Panel(
        "Leader",
        "state-timeline",
        (Query(f"max by (cluster, instance) (etcd_dr_leader{CLUSTER_SELECTOR})", "{{cluster}} {{instance}}"),),
        "The replica that is the leader for each cluster.",
        width=16,
        value_mappings={"0": ("standby", BLUE), "1": ("leader", GREEN)},
    ),
    Panel(
        "Leadership mode",
        "stat",
        (Query("max by (mode) (etcd_dr_leadership_mode == 1)", "{{mode}}", instant=True),),
        "sole: a single process. leases: replicas coordinate through leases. survival: the Kubernetes API is "
        "unreachable, and work continues without it.",
        width=8,
    ),
)
