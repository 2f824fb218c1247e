"""Rules for a cluster that keeps its backups in several stores."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from etcd_dr.domain.copies.lag import MAX_COPY_LAG, StoreCondition, measure_copy_lag
from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.hints import ShellCommand, hint


@rule.store(
    FindingCode(
        "copy.unreadable",
        "warning",
        "One of the cluster's stores cannot be read, so its contents are unknown.",
        "Run `etcd-dr config check --store NAME`. The operator catches up after the store is available again.",
    ),
    FindingCode(
        "copy.failing",
        "warning",
        "The operator can read one of the cluster's stores, but failed to save or copy a backup to it.",
        "Check the store's permissions and free space. The operator retries automatically.",
    ),
)
def failing_store(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    for store in _stores(facts):
        if (failure := store.failure) is None:
            continue
        operation = "read" if store.read_failure else "write backups to"
        yield RuleMatch(
            f"cannot {operation} store {store.name}: {failure.message}",
            failure.next_step or hint("Check the store:", ShellCommand(f"etcd-dr config check --store {store.name}")),
            evidence={"store": store.name, "error_code": failure.code},
            about=store.name,
            code="copy.unreadable" if store.read_failure else "copy.failing",
        )


@rule.store(
    FindingCode(
        "copy.lagging",
        "warning",
        "A store is more than 30 minutes behind another store of the cluster.",
        "Run `etcd-dr snapshot copy --to NAME` to catch up or to see the error.",
    )
)
def lagging_store(facts: SnapshotFacts, now: datetime) -> Iterator[RuleMatch]:
    stores = _stores(facts)
    for store in stores:
        lag = measure_copy_lag(store, stores, now=now, interval=facts.interval, monitored_since=facts.monitored_since)
        if store.catalog is not None and lag > MAX_COPY_LAG:
            yield RuleMatch(
                f"store {store.name} is {format_duration(lag)} behind the cluster's newest backups",
                hint("Copy the missing backups:", ShellCommand(f"etcd-dr snapshot copy --to {store.name}")),
                evidence={"store": store.name, "lag_seconds": round(lag.total_seconds())},
                about=store.name,
            )


@rule.store(
    FindingCode(
        "copy.damaged",
        "warning",
        "One of the cluster's stores has damaged objects that have not been repaired from another store.",
        "Run `etcd-dr snapshot list` to see which stores have a good copy, and find out what caused the damage.",
    )
)
def damaged_store(facts: SnapshotFacts, _now: datetime) -> Iterator[RuleMatch]:
    for store in _stores(facts):
        if store.damaged:
            count = format_count(len(store.damaged), "damaged object")
            yield RuleMatch(
                f"store {store.name} has {count}, including {store.damaged[-1]}",
                hint("Check which stores have a good copy:", ShellCommand("etcd-dr snapshot list")),
                evidence={"store": store.name, "count": len(store.damaged)},
                about=store.name,
            )


def _stores(facts: SnapshotFacts) -> tuple[StoreCondition, ...]:
    return facts.stores or tuple(map(StoreCondition.of, facts.catalog.stores))
