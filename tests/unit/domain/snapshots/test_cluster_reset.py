"""Cluster resets: after an empty etcd replaces a lost cluster, the last snapshot with the data is still preferred."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode, decide_retention
from etcd_dr.domain.snapshots.cluster_reset import is_from_reset_cluster
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.regressions import find_regressions
from etcd_dr.domain.snapshots.selection import AtTime, ById, Latest, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import hint_commands
from fakes.catalog import (
    catalog_of,
    snapshot,
    utc_time,
    with_manifest,
)

LOST_AT = utc_time("2026-08-20 12:00")
HOUR = timedelta(hours=1)
OLD_ID = "9e2fa4cf38d7116f"
NEW_ID = "cdf818194e3a8c32"


def before_reset(hours: int, **fields: object) -> Snapshot:
    """Return a snapshot of the original cluster, taken this many hours before its data was lost."""
    defaults = {"revision": 9000 - hours, "entries": 12_000 - hours, "keys": 1000}
    return snapshot(LOST_AT - hours * HOUR, **defaults | fields)


def after_reset(hours: float, **fields: object) -> Snapshot:
    """Return a snapshot of the empty replacement cluster."""
    return snapshot(LOST_AT + hours * HOUR, **{"revision": 20, "entries": 30, "keys": 15} | fields)


def restored(hours: float, **fields: object) -> Snapshot:
    """Return a snapshot of a restored cluster, which keeps its revisions but has a new Raft log."""
    return after_reset(hours, **{"revision": 8500, "entries": 40, "keys": 990} | fields)


LAST_GOOD = before_reset(1)


@pytest.mark.parametrize("cluster_id", [OLD_ID, NEW_ID], ids=["same id", "another id"])
def test_latest_verified_selects_the_last_snapshot_before_the_reset(cluster_id: str) -> None:
    """Other selectors can still select a snapshot of the empty cluster."""
    empty = [
        after_reset(hours, revision=20 + hours, entries=30 + hours, cluster_id=cluster_id) for hours in range(1, 9)
    ]
    catalog = catalog_of(before_reset(2), LAST_GOOD, *empty)

    chosen = select(catalog, Latest(verified=True))

    assert catalog.newest_verified == LAST_GOOD
    assert chosen.snapshot == LAST_GOOD
    assert f"etcd-dr snapshot pin {empty[0].id}" in chosen.note
    for selector in (ById(str(empty[-1].id).lower()), AtTime(empty[-1].taken_at), Latest()):
        assert select(catalog, selector).snapshot is empty[-1]


def test_detects_a_recreated_kubernetes_cluster_by_its_kube_system_uid() -> None:
    """The key count is not enough, because a new Kubernetes cluster has almost as many keys as a small old cluster."""

    def with_kube_system_uid(original: Snapshot, uid: str) -> Snapshot:
        content = ClusterFingerprint.of([uid], {}, cluster="prod")
        return with_manifest(original, expects=Expectations(content=content))

    last = with_kube_system_uid(before_reset(1, keys=300), "old")
    recreated = after_reset(1, keys=280)

    assert catalog_of(last, with_kube_system_uid(recreated, "new")).newest_verified is last
    same = with_kube_system_uid(recreated, "old")
    assert catalog_of(last, same).newest_verified is same


@pytest.mark.parametrize(
    "later",
    [
        restored(1),
        restored(1, revision=2_000_000),
        restored(1, revision=5000, keys=200),
        after_reset(1, revision=9500, entries=12_500, keys=3),
        after_reset(1, keys=900),
    ],
    ids=["restored manually", "bumped revision", "older state", "mass deletion", "recreated with its data"],
)
def test_restores_and_deletions_are_not_resets(later: Snapshot) -> None:
    """A restore is intentional, and mass deletions have their own detection."""
    assert catalog_of(before_reset(2), LAST_GOOD, later).newest_verified is later


def test_accepts_the_new_cluster_once_restored_refilled_confirmed_or_a_month_old() -> None:
    """A user's pin counts as a confirmation. An automatic pin from mass-deletion detection does not."""
    empty = after_reset(1)
    month = 30 * 24
    drop = KeyCountDrop(keys_before=15, before_at=LOST_AT, keys_after=2, at=LOST_AT)

    def newest(latest: Snapshot) -> Snapshot | None:
        return catalog_of(LAST_GOOD, empty, latest).newest_verified

    def pinned(original: Snapshot, **fields: object) -> Snapshot:
        return replace(original, pin=Pin(at=LOST_AT, by="somebody", **fields))

    accepted = with_manifest(after_reset(2), is_confirmed=True)
    grown = after_reset(5, revision=2000, entries=3000, keys=850)
    old = after_reset(month + 2)
    for latest in (restored(2), restored(2, keys=300), grown, old, accepted, pinned(after_reset(2))):
        assert newest(latest) is latest
    for latest in (after_reset(month - 1), pinned(after_reset(2), fall=drop), restored(2, revision=2_000_000, keys=15)):
        assert newest(latest) is LAST_GOOD


def test_empty_snapshots_do_not_displace_snapshots_with_data() -> None:
    """The policy applies separately to the snapshots before and after the reset."""
    with_data = [before_reset(hours) for hours in range(1, 4)]
    empty = [after_reset(hours) for hours in range(1, 200)]
    policy = RetentionPolicy(keep_last=2, keep_within=2 * HOUR)

    plan = decide_retention(catalog_of(*with_data, *empty), policy, now=LOST_AT + 300 * HOUR)

    assert [decision.snapshot for decision in plan.kept] == [*with_data[::-1], empty[0], *empty[-3:]]
    assert RetentionReasonCode.CLUSTER_RESET in {reason.code for decision in plan.kept for reason in decision.reasons}
    second_plan = decide_retention(
        catalog_of(*(decision.snapshot for decision in plan.kept)), policy, now=LOST_AT + 300 * HOUR
    )
    assert not second_plan.removed


@pytest.mark.parametrize("policy", [RetentionPolicy(keep_last=1), RetentionPolicy(keep_daily=3)])
def test_keeps_the_two_snapshots_around_an_accepted_reset(policy: RetentionPolicy) -> None:
    """They date the reset. Without the later snapshot, the earlier snapshot would be preferred again."""
    days = [after_reset(24 * day, cluster_id=NEW_ID) for day in range(1, 90)]

    plan = decide_retention(catalog_of(before_reset(30), LAST_GOOD, *days), policy, now=days[-1].taken_at)
    remaining = catalog_of(*(decision.snapshot for decision in plan.kept))

    assert [decision.snapshot for decision in plan.kept][:2] == [LAST_GOOD, days[0]]
    assert remaining.newest_verified is days[-1]


@pytest.mark.parametrize(
    ("cluster_id", "revision", "entries", "is_reset"),
    [
        (OLD_ID, 9100, 12_200, False),
        (OLD_ID, 1, 4, True),
        (OLD_ID, 20_000, 21_000, True),
        (NEW_ID, 1, 4, True),
        (NEW_ID, 20_000, 21_000, True),
        (NEW_ID, 8999, 10, False),
    ],
    ids=["no reset", "empty", "many writes after reset", "empty with another ID", "grown with another ID", "restored"],
)
def test_detects_a_reset_without_a_snapshot_of_the_new_cluster(
    cluster_id: str, revision: int, entries: int, *, is_reset: bool
) -> None:
    assert (
        is_from_reset_cluster(LAST_GOOD, None, cluster_id=int(cluster_id, 16), revision=revision, entries=entries)
        is is_reset
    )


def test_finding_leads_with_the_data_loss() -> None:
    first = after_reset(1)

    [finding] = find_regressions([LAST_GOOD, first])

    assert finding.summary.startswith("the cluster has lost its data and ")
    assert hint_commands(finding.next_step) == [
        f"etcd-dr restore {LAST_GOOD.id} --allow-data-loss",
        f"etcd-dr snapshot pin {first.id}",
    ]
