"""Cases for the alerts about a cluster that has several stores."""

from __future__ import annotations

from alerts.case import Case, Firing, FromMinute, in_pod, series

OFFSITE = {"cluster": "prod", "store": "offsite"}
MAIN = {"cluster": "prod", "store": "main"}
LAG = series("copy_lag_seconds", **OFFSITE)
FAILING = series("copy_failing", **OFFSITE)
DAMAGED = series("copy_damaged_objects", **OFFSITE)

CASES = [
    Case(
        "EtcdDRCopyLagging", "an hour behind", minute=12, series={LAG: 3600}, expected=Firing(OFFSITE, value="1h 0m 0s")
    ),
    Case("EtcdDRCopyLagging", "within the limit", minute=20, series={LAG: 1800}),
    Case("EtcdDRCopyLagging", "a new store is still being filled", minute=8, series={LAG: 86400}),
    Case(
        "EtcdDRCopyLagging",
        "only the standby is outdated",
        minute=20,
        series={in_pod("a", LAG): 0, in_pod("b", LAG): 3600},
    ),
    Case(
        "EtcdDRCopyFailing",
        "the leader cannot write",
        minute=32,
        series={in_pod("a", FAILING): 1, in_pod("b", FAILING): 0},
        expected=Firing(OFFSITE),
    ),
    Case("EtcdDRCopyFailing", "a short outage", minute=32, series={FAILING: FromMinute({0: 0, 10: 1})}),
    Case(
        "EtcdDRCopyFailing",
        "the main store has its own alert",
        minute=32,
        series={series("copy_failing", **MAIN): 1, series("store_probe_success", **MAIN): 0},
    ),
    Case("EtcdDRCopyDamaged", "not repaired", minute=32, series={DAMAGED: 2}, expected=Firing(OFFSITE, value="2")),
    Case("EtcdDRCopyDamaged", "repaired", minute=32, series={DAMAGED: FromMinute({0: 1, 5: 0})}),
]
