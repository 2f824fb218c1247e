"""Cases of the groups etcd-dr.snapshots, etcd-dr.drills and etcd-dr.objectives: the schedule is hourly."""

from __future__ import annotations

from alerts.case import DAY, Growing, Table, fires, in_pod, one_of, series, steps

PLACE = {"cluster": "prod", "store": "main"}
RESTORABLE = series("newest_restorable_timestamp_seconds", **PLACE)
INTERVAL = series("schedule_interval_seconds", **PLACE)
ENABLED = series("schedule_enabled", **PLACE)
POINTS = series("restorable_points", **PLACE)
DAMAGED = series("catalog_corrupt_objects", **PLACE)
VANISHED = series("snapshots_vanished", **PLACE)
HASH = series("hashkv_match", **PLACE)
KEYS = series("live_keys", **PLACE)
PROBE = series("store_probe_success", **PLACE)
FAILURES = series("snapshot_failures_in_a_row", **PLACE)
DELETION = series("mass_deletion", **PLACE)
RESULT = series("drill_last_result", **PLACE)
PASSED_AT = series("drill_last_success_timestamp_seconds", **PLACE)
MAX_AGE = series("drill_max_age_seconds", **PLACE)
WOULD_BE_LOST = series("rpo_seconds", **PLACE)
MAY_BE_LOST = series("rpo_objective_seconds", **PLACE)
BUDGET = series("rpo_budget_left_ratio", **PLACE)
REFUSED = series("retention_total", **PLACE, result="refused")
STALE_WARNING = series("finding", cluster="prod", code="snapshot.stale", severity="warning")
STALE_INFO = series("finding", cluster="prod", code="snapshot.stale", severity="info")


def levels(**counts: int) -> dict[str, float]:
    return {series("snapshots", **PLACE, level=level): count for level, count in counts.items()}


def unsigned(reason: str) -> str:
    return series("snapshots_unsigned", **PLACE, reason=reason)


def reason(code: str) -> str:
    return series("recoverable_reason", **PLACE, code=code, weight="reservation")


def answer(holds: str, **pod: str) -> dict[str, float]:
    return one_of("recoverable", "answer", "yes yes-but unknown no", holds, **PLACE, **pod)


def status(objective: str, holds: str, **pod: str) -> dict[str, float]:
    return one_of(
        "objective_status", "status", "unset met at-risk broken unknown", holds, **PLACE, objective=objective, **pod
    )


SNAPSHOTS: Table = {
    "SnapshotStale": {
        "younger than 1.5 hours": (95, {RESTORABLE: 600, INTERVAL: 3600}),
        "older than 1.5 hours for five minutes": (107, {RESTORABLE: 600, INTERVAL: 3600}, fires(PLACE, "1h 37m 0s")),
        "the same age on a daily schedule": (107, {RESTORABLE: 600, INTERVAL: 86400}),
        "no schedule, so nothing is late": (600, {RESTORABLE: 600}),
        "old snapshot taken on demand": (107, {RESTORABLE: 600, STALE_INFO: 1}),
        "old external backup with an unknown schedule": (
            107,
            {RESTORABLE: 600, STALE_WARNING: 1},
            fires(PLACE, "1h 37m 0s"),
        ),
        "a known schedule takes precedence over the finding": (
            107,
            {RESTORABLE: 600, INTERVAL: 86400, STALE_WARNING: 1},
        ),
        "none is proven, which has an alert of its own": (600, {RESTORABLE: 0, INTERVAL: 3600}),
        "taken at last": (200, {RESTORABLE: steps((0, 600), (195, 11700)), INTERVAL: 3600}),
        "one replica has not read the store since": (
            110,
            {in_pod("a", RESTORABLE): 600, in_pod("b", RESTORABLE): steps((0, 600), (60, 3600)), INTERVAL: 3600},
        ),
    },
    "SnapshotStaleCritical": {
        "older than 1.5 intervals only": (150, {RESTORABLE: 600, INTERVAL: 3600}),
        "older than three, and none came within a quarter of an hour": (
            206,
            {RESTORABLE: 600, INTERVAL: 3600},
            fires(PLACE, "3h 16m 0s"),
        ),
        "after a pause, while the first snapshot may be on its way": (41, {RESTORABLE: 60, INTERVAL: 600}),
        "none is proven": (600, {RESTORABLE: 0, INTERVAL: 3600}),
    },
    "SnapshotNeverSucceeded": {
        "half an hour without any": (31, {RESTORABLE: 0, ENABLED: 1}, fires(PLACE)),
        "the first one is under way": (29, {RESTORABLE: 0, ENABLED: 1}),
        "on demand only": (600, {RESTORABLE: 0, ENABLED: 0}),
        "there is one": (600, {RESTORABLE: 600, ENABLED: 1}),
        "the store was never read": (600, {ENABLED: 1}),
    },
    "SnapshotFailing": {
        "two runs failed": (20, {FAILURES: steps((0, 0), (5, 1), (10, 2))}, fires(PLACE, "2")),
        "one failed, which is repeated soon": (20, {FAILURES: 1}),
        "went well again": (20, {FAILURES: steps((0, 3), (19, 0))}),
    },
    "TooFewRestorePoints": {
        "one of three is proven": (31, {POINTS: 1, **levels(consistent=1, none=2)}, fires(PLACE, "1")),
        "a young store": (600, {POINTS: 1, **levels(consistent=1, none=0)}),
        "enough": (600, {POINTS: 2, **levels(consistent=2, none=2)}),
    },
    "StoredObjectDamaged": {
        "one is damaged": (1, {DAMAGED: 1}, fires(PLACE, "1")),
        "none is": (60, {DAMAGED: 0}),
    },
    "SnapshotUnsigned": {
        "some came without a signature, one is signed by another key": (
            6,
            {unsigned("missing"): 2, unsigned("untrusted"): 1, unsigned("older"): 7, unsigned("broken"): 0},
            fires(PLACE, "3"),
        ),
        "all are from before": (60, {unsigned("missing"): 0, unsigned("older"): 7}),
    },
    "SnapshotVanished": {
        "one did": (1, {VANISHED: 1}, fires(PLACE, "1")),
        "none did": (60, {VANISHED: 0}),
    },
    "HashMismatch": {
        "the hashes differ": (1, {HASH: 0}, fires(PLACE)),
        "they are equal": (60, {HASH: 1}),
        "nobody could be asked": (60, {POINTS: 1}),
    },
    "SnapshotSizeAnomaly": {
        "nine keys of ten are gone": (
            DAY + 120,
            {KEYS: steps((0, 50_000), (DAY + 60, 5_000))},
            fires(PLACE, "89.29%"),
        ),
        "steady": (DAY + 120, {KEYS: 50_000}),
        "a small cluster": (DAY + 120, {KEYS: steps((0, 900), (DAY + 60, 90))}),
        "a young one has no history to be judged by": (12 * 60, {KEYS: steps((0, 50_000), (11 * 60, 5_000))}),
    },
    "StoreUnreachable": {
        "a quarter of an hour": (16, {PROBE: 0}, fires(PLACE)),
        "from one of two replicas": (16, {in_pod("a", PROBE): 1, in_pod("b", PROBE): 0}, fires(PLACE)),
        "a short while": (30, {PROBE: steps((0, 1), (10, 0), (20, 1))}),
    },
    "StoreUnreachableCritical": {
        "two hours": (121, {PROBE: 0}, fires(PLACE)),
        "one hour": (60, {PROBE: 0}),
        "the other replica reads it": (300, {in_pod("a", PROBE): 1, in_pod("b", PROBE): 0}),
    },
    "RetentionBlocked": {
        "refused all day": (DAY + 60, {REFUSED: Growing(0.1)}, fires(PLACE)),
        "nothing is refused": (DAY + 60, {REFUSED: 7}),
    },
    "MassDeletion": {
        "noticed": (1, {DELETION: 1}, fires(PLACE)),
        "somebody said that it was meant": (30, {DELETION: steps((0, 1), (20, 0))}),
    },
    "CompanionsMissing": {
        "asked for and not there": (31, {reason("companions.missing"): 1}, fires(PLACE)),
        "nobody asked for them": (60, {reason("companions.not_kept"): 1}),
    },
    "NotRecoverable": {
        "no": (31, {**answer("no"), ENABLED: 0}, fires(PLACE)),
        "a schedule has an alert of its own": (60, {**answer("no"), ENABLED: 1}),
        "yes, but": (60, answer("yes-but")),
        "nobody can tell": (60, answer("unknown")),
        "one replica has not read the store since": (60, {**answer("no", pod="a"), **answer("yes", pod="b")}),
    },
    "DrillFailed": {
        "the last one failed": (1, {RESULT: 0}, fires(PLACE)),
        "a later one passed": (30, {RESULT: steps((0, 0), (20, 1))}),
        "nobody drilled": (30, {PASSED_AT: 0}),
    },
    "DrillStale": {
        "older than it may be": (DAY + 80, {PASSED_AT: 600, MAX_AGE: 86_400}, fires(PLACE, "1d 1h 10m 0s")),
        "young enough": (DAY, {PASSED_AT: 600, MAX_AGE: 2 * 86_400}),
        "nobody said how old, and the last one is nine days ago": (
            9 * DAY,
            {PASSED_AT: 600},
            fires(PLACE, "8d 23h 50m 0s"),
        ),
        "nobody said how old, three days": (3 * DAY, {PASSED_AT: 600}),
        "none ever passed": (300, {PASSED_AT: 0, MAX_AGE: 3600}),
    },
    "DrillNever": {
        "asked for since a day": (DAY + 20, {PASSED_AT: 0, MAX_AGE: 86_400}, fires(PLACE)),
        "asked for since an hour": (60, {PASSED_AT: 0, MAX_AGE: 86_400}),
        "nobody asks": (2 * DAY, {PASSED_AT: 0}),
    },
    "RPOExceeded": {
        "older than may be lost, and none came within a quarter of an hour": (
            16,
            {WOULD_BE_LOST: 7500, MAY_BE_LOST: 7200},
            fires(PLACE, "2h 5m 0s"),
        ),
        "after a weekend off, while the first snapshot may be on its way": (
            12,
            {WOULD_BE_LOST: 260_000, MAY_BE_LOST: 7200},
        ),
        "younger": (30, {WOULD_BE_LOST: 7100, MAY_BE_LOST: 7200}),
        "no objective": (30, {WOULD_BE_LOST: 1e9}),
        "one replica has not read the store since": (
            30,
            {in_pod("a", WOULD_BE_LOST): 7500, in_pod("b", WOULD_BE_LOST): 60, MAY_BE_LOST: 7200},
        ),
    },
    "RPOAtRisk": {
        "at risk": (11, status("rpo", "at-risk"), fires(PLACE)),
        "only the replica that takes them knows that they fail": (
            11,
            {**status("rpo", "at-risk", pod="a"), **status("rpo", "met", pod="b")},
            fires(PLACE),
        ),
        "met": (60, status("rpo", "met")),
        "no objective": (60, status("rpo", "unset")),
        "it is the other objective": (60, status("rto", "broken")),
    },
    "RPOBudgetSpent": {
        "overdrawn": (31, {BUDGET: -0.5}, fires(PLACE, "-50%")),
        "some is left": (60, {BUDGET: 0.2}),
    },
    "RTOAtRisk": {
        "broken": (11, status("rto", "broken"), fires(PLACE)),
        "at risk": (11, status("rto", "at-risk"), fires(PLACE)),
        "met": (60, status("rto", "met")),
        "nobody drilled": (60, status("rto", "unknown")),
    },
}
