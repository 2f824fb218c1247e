"""Cases for the alerts about a cluster that has several stores."""

from __future__ import annotations

from alerts.case import Case, fires, in_pod, series, steps

OFFSITE = {"cluster": "prod", "store": "offsite"}
MAIN = {"cluster": "prod", "store": "main"}
LAG = series("copy_lag_seconds", **OFFSITE)
FAILING = series("copy_failing", **OFFSITE)
DAMAGED = series("copy_damaged_objects", **OFFSITE)

COPIES = (
    Case("EtcdDRCopyLagging", "an hour behind", 12, {LAG: 3600}, fires(OFFSITE, "1h 0m 0s")),
    Case("EtcdDRCopyLagging", "within the limit", 20, {LAG: 1800}),
    Case("EtcdDRCopyLagging", "a new store is still being filled", 8, {LAG: 86400}),
    Case("EtcdDRCopyLagging", "only the standby is outdated", 20, {in_pod("a", LAG): 0, in_pod("b", LAG): 3600}),
    Case(
        "EtcdDRCopyFailing",
        "the leader cannot write",
        32,
        {in_pod("a", FAILING): 1, in_pod("b", FAILING): 0},
        fires(OFFSITE),
    ),
    Case("EtcdDRCopyFailing", "a short outage", 32, {FAILING: steps((0, 0), (10, 1))}),
    Case(
        "EtcdDRCopyFailing",
        "the main store has its own alert",
        32,
        {series("copy_failing", **MAIN): 1, series("store_probe_success", **MAIN): 0},
    ),
    Case("EtcdDRCopyDamaged", "not repaired", 32, {DAMAGED: 2}, fires(OFFSITE, "2")),
    Case("EtcdDRCopyDamaged", "repaired", 32, {DAMAGED: steps((0, 1), (5, 0))}),
)
