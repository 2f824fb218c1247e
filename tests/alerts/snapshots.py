"""Cases for the rule groups etcd-dr.snapshots, etcd-dr.drills and etcd-dr.objectives."""

from __future__ import annotations

from alerts.case import DAY, Case, Firing, FromMinute, Increasing, in_pod, series, state_set

STORE_LABELS = {"cluster": "prod", "store": "main"}
NEWEST_RESTORABLE = series("newest_restorable_timestamp_seconds", **STORE_LABELS)
INTERVAL = series("schedule_interval_seconds", **STORE_LABELS)
ENABLED = series("schedule_enabled", **STORE_LABELS)
RESTORE_POINTS = series("restorable_points", **STORE_LABELS)
DAMAGED = series("catalog_corrupt_objects", **STORE_LABELS)
VANISHED = series("snapshots_vanished", **STORE_LABELS)
HASH_MATCHES = series("hashkv_match", **STORE_LABELS)
KEYS = series("live_keys", **STORE_LABELS)
STORE_REACHABLE = series("store_probe_success", **STORE_LABELS)
FAILURES = series("snapshot_failures_in_a_row", **STORE_LABELS)
DELETION = series("mass_deletion", **STORE_LABELS)
DRILL_PASSED = series("drill_last_result", **STORE_LABELS)
PASSED_AT = series("drill_last_success_timestamp_seconds", **STORE_LABELS)
MAX_AGE = series("drill_max_age_seconds", **STORE_LABELS)
POTENTIAL_LOSS = series("rpo_seconds", **STORE_LABELS)
RPO = series("rpo_objective_seconds", **STORE_LABELS)
BUDGET = series("rpo_budget_left_ratio", **STORE_LABELS)
DENIED_DELETIONS = series("retention_total", **STORE_LABELS, result="refused")
STALE_WARNING = series("finding", cluster="prod", code="snapshot.stale", severity="warning")
STALE_INFO = series("finding", cluster="prod", code="snapshot.stale", severity="info")


def snapshots_by_level(**counts: int) -> dict[str, float]:
    return {series("snapshots", **STORE_LABELS, level=level): count for level, count in counts.items()}


def unsigned(reason: str) -> str:
    return series("snapshots_unsigned", **STORE_LABELS, reason=reason)


def recoverability_reason(code: str) -> str:
    return series("recoverable_reason", **STORE_LABELS, code=code, weight="reservation")


def recoverable(current: str, **labels: str) -> dict[str, float]:
    return state_set("recoverable", "answer", ["yes", "yes-but", "unknown", "no"], current, **STORE_LABELS, **labels)


def rebuildable(current: str) -> dict[str, float]:
    return state_set("rebuildable", "answer", ["yes", "unknown", "no"], current, **STORE_LABELS)


def objective_status(objective: str, current: str, **labels: str) -> dict[str, float]:
    states = ["unset", "met", "at-risk", "broken", "unknown"]
    return state_set("objective_status", "status", states, current, **STORE_LABELS, objective=objective, **labels)


CASES = [
    Case("EtcdDRSnapshotStale", "newer than 1.5 hours", minute=95, series={NEWEST_RESTORABLE: 600, INTERVAL: 3600}),
    Case(
        "EtcdDRSnapshotStale",
        "older than 1.5 hours for five minutes",
        minute=107,
        series={NEWEST_RESTORABLE: 600, INTERVAL: 3600},
        expected=Firing(STORE_LABELS, value="1h 37m 0s"),
    ),
    Case(
        "EtcdDRSnapshotStale",
        "the same age on a daily schedule",
        minute=107,
        series={NEWEST_RESTORABLE: 600, INTERVAL: 86400},
    ),
    Case("EtcdDRSnapshotStale", "no schedule", minute=600, series={NEWEST_RESTORABLE: 600}),
    Case(
        "EtcdDRSnapshotStale",
        "old snapshot taken on demand",
        minute=107,
        series={NEWEST_RESTORABLE: 600, STALE_INFO: 1},
    ),
    Case(
        "EtcdDRSnapshotStale",
        "old external backup with an unknown schedule",
        minute=107,
        series={NEWEST_RESTORABLE: 600, STALE_WARNING: 1},
        expected=Firing(STORE_LABELS, value="1h 37m 0s"),
    ),
    Case(
        "EtcdDRSnapshotStale",
        "a known schedule takes precedence over the finding",
        minute=107,
        series={NEWEST_RESTORABLE: 600, INTERVAL: 86400, STALE_WARNING: 1},
    ),
    Case(
        "EtcdDRSnapshotStale",
        "lack of a verified snapshot has its own alert",
        minute=600,
        series={NEWEST_RESTORABLE: 0, INTERVAL: 3600},
    ),
    Case(
        "EtcdDRSnapshotStale",
        "late snapshot resolves the alert",
        minute=200,
        series={NEWEST_RESTORABLE: FromMinute({0: 600, 195: 11700}), INTERVAL: 3600},
    ),
    Case(
        "EtcdDRSnapshotStale",
        "one replica has an outdated catalog",
        minute=110,
        series={
            in_pod("a", NEWEST_RESTORABLE): 600,
            in_pod("b", NEWEST_RESTORABLE): FromMinute({0: 600, 60: 3600}),
            INTERVAL: 3600,
        },
    ),
    Case(
        "EtcdDRSnapshotStaleCritical",
        "between 1.5 and three intervals old",
        minute=150,
        series={NEWEST_RESTORABLE: 600, INTERVAL: 3600},
    ),
    Case(
        "EtcdDRSnapshotStaleCritical",
        "older than three intervals for 15 minutes",
        minute=206,
        series={NEWEST_RESTORABLE: 600, INTERVAL: 3600},
        expected=Firing(STORE_LABELS, value="3h 16m 0s"),
    ),
    Case(
        "EtcdDRSnapshotStaleCritical",
        "first snapshot after a pause may still be running",
        minute=41,
        series={NEWEST_RESTORABLE: 60, INTERVAL: 600},
    ),
    Case(
        "EtcdDRSnapshotStaleCritical", "no verified snapshot", minute=600, series={NEWEST_RESTORABLE: 0, INTERVAL: 3600}
    ),
    Case(
        "EtcdDRSnapshotNeverSucceeded",
        "no snapshot for 30 minutes",
        minute=31,
        series={NEWEST_RESTORABLE: 0, ENABLED: 1},
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRSnapshotNeverSucceeded",
        "first snapshot may still be running",
        minute=29,
        series={NEWEST_RESTORABLE: 0, ENABLED: 1},
    ),
    Case("EtcdDRSnapshotNeverSucceeded", "on demand only", minute=600, series={NEWEST_RESTORABLE: 0, ENABLED: 0}),
    Case("EtcdDRSnapshotNeverSucceeded", "snapshot exists", minute=600, series={NEWEST_RESTORABLE: 600, ENABLED: 1}),
    Case("EtcdDRSnapshotNeverSucceeded", "the store was never read", minute=600, series={ENABLED: 1}),
    Case(
        "EtcdDRSnapshotFailing",
        "two runs failed",
        minute=20,
        series={FAILURES: FromMinute({0: 0, 5: 1, 10: 2})},
        expected=Firing(STORE_LABELS, value="2"),
    ),
    Case("EtcdDRSnapshotFailing", "single failure is retried soon", minute=20, series={FAILURES: 1}),
    Case("EtcdDRSnapshotFailing", "retry succeeded", minute=20, series={FAILURES: FromMinute({0: 3, 19: 0})}),
    Case(
        "EtcdDRTooFewRestorePoints",
        "one of three snapshots is verified",
        minute=31,
        series={RESTORE_POINTS: 1, **snapshots_by_level(consistent=1, none=2)},
        expected=Firing(STORE_LABELS, value="1"),
    ),
    Case(
        "EtcdDRTooFewRestorePoints",
        "new store with one snapshot",
        minute=600,
        series={RESTORE_POINTS: 1, **snapshots_by_level(consistent=1, none=0)},
    ),
    Case(
        "EtcdDRTooFewRestorePoints",
        "two verified snapshots",
        minute=600,
        series={RESTORE_POINTS: 2, **snapshots_by_level(consistent=2, none=2)},
    ),
    Case(
        "EtcdDRStoredObjectDamaged",
        "one damaged object",
        minute=1,
        series={DAMAGED: 1},
        expected=Firing(STORE_LABELS, value="1"),
    ),
    Case("EtcdDRStoredObjectDamaged", "no damaged objects", minute=60, series={DAMAGED: 0}),
    Case(
        "EtcdDRSnapshotUnsigned",
        "two unsigned snapshots and one with an untrusted signature",
        minute=6,
        series={unsigned("missing"): 2, unsigned("untrusted"): 1, unsigned("older"): 7, unsigned("broken"): 0},
        expected=Firing(STORE_LABELS, value="3"),
    ),
    Case(
        "EtcdDRSnapshotUnsigned",
        "all unsigned snapshots predate signing",
        minute=60,
        series={unsigned("missing"): 0, unsigned("older"): 7},
    ),
    Case(
        "EtcdDRSnapshotVanished",
        "one snapshot vanished",
        minute=1,
        series={VANISHED: 1},
        expected=Firing(STORE_LABELS, value="1"),
    ),
    Case("EtcdDRSnapshotVanished", "no snapshot vanished", minute=60, series={VANISHED: 0}),
    Case("EtcdDRHashMismatch", "hashes differ", minute=1, series={HASH_MATCHES: 0}, expected=Firing(STORE_LABELS)),
    Case("EtcdDRHashMismatch", "hashes match", minute=60, series={HASH_MATCHES: 1}),
    Case("EtcdDRHashMismatch", "no member could be queried", minute=60, series={RESTORE_POINTS: 1}),
    Case(
        "EtcdDRSnapshotSizeAnomaly",
        "90% of the keys were deleted",
        minute=DAY + 120,
        series={KEYS: FromMinute({0: 50_000, DAY + 60: 5_000})},
        expected=Firing(STORE_LABELS, value="89.29%"),
    ),
    Case("EtcdDRSnapshotSizeAnomaly", "constant key count", minute=DAY + 120, series={KEYS: 50_000}),
    Case(
        "EtcdDRSnapshotSizeAnomaly",
        "small cluster",
        minute=DAY + 120,
        series={KEYS: FromMinute({0: 900, DAY + 60: 90})},
    ),
    Case(
        "EtcdDRSnapshotSizeAnomaly",
        "new cluster has too little history",
        minute=12 * 60,
        series={KEYS: FromMinute({0: 50_000, 11 * 60: 5_000})},
    ),
    Case(
        "EtcdDRStoreUnreachable",
        "unreachable for 15 minutes",
        minute=16,
        series={STORE_REACHABLE: 0},
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRStoreUnreachable",
        "unreachable from one of two replicas",
        minute=16,
        series={in_pod("a", STORE_REACHABLE): 1, in_pod("b", STORE_REACHABLE): 0},
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRStoreUnreachable", "short outage", minute=30, series={STORE_REACHABLE: FromMinute({0: 1, 10: 0, 20: 1})}
    ),
    Case(
        "EtcdDRStoreUnreachableCritical",
        "unreachable for two hours",
        minute=121,
        series={STORE_REACHABLE: 0},
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRStoreUnreachableCritical", "unreachable for one hour", minute=60, series={STORE_REACHABLE: 0}),
    Case(
        "EtcdDRStoreUnreachableCritical",
        "reachable from the other replica",
        minute=300,
        series={in_pod("a", STORE_REACHABLE): 1, in_pod("b", STORE_REACHABLE): 0},
    ),
    Case(
        "EtcdDRRetentionBlocked",
        "deletions denied for a day",
        minute=DAY + 60,
        series={DENIED_DELETIONS: Increasing(per_minute=0.1)},
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRRetentionBlocked", "no new denials", minute=DAY + 60, series={DENIED_DELETIONS: 7}),
    Case("EtcdDRMassDeletion", "detected", minute=1, series={DELETION: 1}, expected=Firing(STORE_LABELS)),
    Case("EtcdDRMassDeletion", "acknowledged as intentional", minute=30, series={DELETION: FromMinute({0: 1, 20: 0})}),
    Case(
        "EtcdDRCompanionsMissing",
        "configured but missing",
        minute=31,
        series={recoverability_reason("companions.missing"): 1},
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRCompanionsMissing", "not configured", minute=60, series={recoverability_reason("companions.not_kept"): 1}
    ),
    Case(
        "EtcdDRNotRebuildable",
        "files are missing",
        minute=31,
        series={**rebuildable("no"), **recoverable("yes")},
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRNotRebuildable", "unknown", minute=60, series={**rebuildable("unknown"), **recoverable("yes")}),
    Case("EtcdDRNotRebuildable", "no snapshot", minute=60, series={**rebuildable("no"), **recoverable("no")}),
    Case(
        "EtcdDRNotRecoverable",
        "not recoverable",
        minute=31,
        series={**recoverable("no"), ENABLED: 0},
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRNotRecoverable",
        "scheduled snapshots have their own alert",
        minute=60,
        series={**recoverable("no"), ENABLED: 1},
    ),
    Case("EtcdDRNotRecoverable", "recoverable with caveats", minute=60, series=recoverable("yes-but")),
    Case("EtcdDRNotRecoverable", "unknown", minute=60, series=recoverable("unknown")),
    Case(
        "EtcdDRNotRecoverable",
        "one replica has an outdated catalog",
        minute=60,
        series={**recoverable("no", pod="a"), **recoverable("yes", pod="b")},
    ),
    Case("EtcdDRDrillFailed", "last drill failed", minute=1, series={DRILL_PASSED: 0}, expected=Firing(STORE_LABELS)),
    Case("EtcdDRDrillFailed", "later drill passed", minute=30, series={DRILL_PASSED: FromMinute({0: 0, 20: 1})}),
    Case("EtcdDRDrillFailed", "no drill has run", minute=30, series={PASSED_AT: 0}),
    Case(
        "EtcdDRDrillStale",
        "older than the maximum age",
        minute=DAY + 80,
        series={PASSED_AT: 600, MAX_AGE: 86_400},
        expected=Firing(STORE_LABELS, value="1d 1h 10m 0s"),
    ),
    Case("EtcdDRDrillStale", "within the maximum age", minute=DAY, series={PASSED_AT: 600, MAX_AGE: 2 * 86_400}),
    Case(
        "EtcdDRDrillStale",
        "nine days old with no maximum age",
        minute=9 * DAY,
        series={PASSED_AT: 600},
        expected=Firing(STORE_LABELS, value="8d 23h 50m 0s"),
    ),
    Case("EtcdDRDrillStale", "three days old with no maximum age", minute=3 * DAY, series={PASSED_AT: 600}),
    Case("EtcdDRDrillStale", "no drill has passed", minute=300, series={PASSED_AT: 0, MAX_AGE: 3600}),
    Case(
        "EtcdDRDrillNever",
        "required for a day",
        minute=DAY + 20,
        series={PASSED_AT: 0, MAX_AGE: 86_400},
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRDrillNever", "required for an hour", minute=60, series={PASSED_AT: 0, MAX_AGE: 86_400}),
    Case("EtcdDRDrillNever", "not required", minute=2 * DAY, series={PASSED_AT: 0}),
    Case(
        "EtcdDRRPOExceeded",
        "exceeded for 15 minutes",
        minute=16,
        series={POTENTIAL_LOSS: 7500, RPO: 7200},
        expected=Firing(STORE_LABELS, value="2h 5m 0s"),
    ),
    Case(
        "EtcdDRRPOExceeded",
        "first snapshot after a weekend shutdown may still be running",
        minute=12,
        series={POTENTIAL_LOSS: 260_000, RPO: 7200},
    ),
    Case("EtcdDRRPOExceeded", "within the RPO", minute=30, series={POTENTIAL_LOSS: 7100, RPO: 7200}),
    Case("EtcdDRRPOExceeded", "no objective", minute=30, series={POTENTIAL_LOSS: 1e9}),
    Case(
        "EtcdDRRPOExceeded",
        "one replica has an outdated catalog",
        minute=30,
        series={in_pod("a", POTENTIAL_LOSS): 7500, in_pod("b", POTENTIAL_LOSS): 60, RPO: 7200},
    ),
    Case(
        "EtcdDRRPOAtRisk",
        "at risk",
        minute=11,
        series=objective_status("rpo", "at-risk"),
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRRPOAtRisk",
        "only the leader sees the snapshot failures",
        minute=11,
        series={**objective_status("rpo", "at-risk", pod="a"), **objective_status("rpo", "met", pod="b")},
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRRPOAtRisk", "met", minute=60, series=objective_status("rpo", "met")),
    Case("EtcdDRRPOAtRisk", "no objective", minute=60, series=objective_status("rpo", "unset")),
    Case("EtcdDRRPOAtRisk", "only the RTO is violated", minute=60, series=objective_status("rto", "broken")),
    Case(
        "EtcdDRRPOBudgetSpent",
        "budget exceeded",
        minute=31,
        series={BUDGET: -0.5},
        expected=Firing(STORE_LABELS, value="-50%"),
    ),
    Case("EtcdDRRPOBudgetSpent", "budget remains", minute=60, series={BUDGET: 0.2}),
    Case(
        "EtcdDRRTOAtRisk",
        "violated",
        minute=11,
        series=objective_status("rto", "broken"),
        expected=Firing(STORE_LABELS),
    ),
    Case(
        "EtcdDRRTOAtRisk",
        "at risk",
        minute=11,
        series=objective_status("rto", "at-risk"),
        expected=Firing(STORE_LABELS),
    ),
    Case("EtcdDRRTOAtRisk", "met", minute=60, series=objective_status("rto", "met")),
    Case("EtcdDRRTOAtRisk", "no drill has run", minute=60, series=objective_status("rto", "unknown")),
]
