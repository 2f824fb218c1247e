"""An empty etcd that was started in the place of a lost one: its snapshots are never preferred to the last one from before."""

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
from fakes.catalog import catalog_of, moment, snapshot
from fakes.shorthand import changed

LOST_AT = moment("2026-08-20 12:00")
HOUR = timedelta(hours=1)
OLD_ID, NEW_ID = "9e2fa4cf38d7116f", "cdf818194e3a8c32"


def before(hours: int, **fields: object) -> Snapshot:
    """One of the cluster with its data, so many hours before that was lost."""
    sound = {"revision": 9000 - hours, "entries": 12_000 - hours, "keys": 1000}
    return snapshot(LOST_AT - hours * HOUR, **sound | fields)


def after(hours: float, **fields: object) -> Snapshot:
    """One of the empty cluster that was started in its place."""
    return snapshot(LOST_AT + hours * HOUR, **{"revision": 20, "entries": 30, "keys": 15} | fields)


def restored(hours: float, **fields: object) -> Snapshot:
    """One of a cluster that was restored, by whatever means: its revisions go on, and its log began anew."""
    return after(hours, **{"revision": 8500, "entries": 40, "keys": 990} | fields)


LAST = before(1)


@pytest.mark.parametrize("cluster_id", [OLD_ID, NEW_ID], ids=["same id", "another id"])
def test_last_one_with_the_data_is_the_newest_good_one(cluster_id: str) -> None:
    """However many of the empty cluster are saved. Who names one of those gets it, and hears of the other."""
    empty = [after(hours, revision=20 + hours, entries=30 + hours, cluster_id=cluster_id) for hours in range(1, 9)]
    catalog = catalog_of(before(2), LAST, *empty)

    chosen = select(catalog, Latest(verified=True))

    assert (catalog.newest_verified, chosen.snapshot) == (LAST, LAST)
    assert f"etcd-dr snapshot pin {empty[0].id}" in chosen.note
    for named in (ById(str(empty[-1].id).lower()), AtTime(empty[-1].taken_at), Latest()):
        assert select(catalog, named).snapshot is empty[-1]


def test_new_kubernetes_is_known_by_its_kube_system() -> None:
    """It begins with hundreds of keys: in a small cluster these are most of all that there ever were."""

    def of_kubernetes(one: Snapshot, uid: str) -> Snapshot:
        content = ClusterFingerprint.of([uid], {}, cluster="prod")
        return changed(one, expects=Expectations(content=content))

    last, begun = of_kubernetes(before(1, keys=300), "old"), after(1, keys=280)

    assert catalog_of(last, of_kubernetes(begun, "new")).newest_verified is last
    same = of_kubernetes(begun, "old")
    assert catalog_of(last, same).newest_verified is same


@pytest.mark.parametrize(
    "later",
    [
        restored(1),
        restored(1, revision=2_000_000),
        restored(1, revision=5000, keys=200),
        after(1, revision=9500, entries=12_500, keys=3),
        after(1, keys=900),
    ],
    ids=["restored by hand", "raised revisions", "an older state", "mass deletion", "set up again with all it had"],
)
def test_what_is_no_loss_of_all_data_changes_nothing(later: Snapshot) -> None:
    """A recovery gives a history with its keys, an older state is gone back to on purpose, and the tripwire tells of deletions."""
    assert catalog_of(before(2), LAST, later).newest_verified is later


def test_new_cluster_counts_once_something_shows_that_it_does() -> None:
    """It was recovered, has grown again, a person stands up for it, or it went on for a month. The tripwire's pin is nobody's word."""
    empty, month = after(1), 30 * 24
    fall = KeyCountDrop(keys_before=15, before_at=LOST_AT, keys_after=2, at=LOST_AT)

    def newest(latest: Snapshot) -> Snapshot | None:
        return catalog_of(LAST, empty, latest).newest_verified

    def pinned(one: Snapshot, **fields: object) -> Snapshot:
        return replace(one, pin=Pin(at=LOST_AT, by="somebody", **fields))

    accepted = changed(after(2), is_confirmed=True)
    grown, old = after(5, revision=2000, entries=3000, keys=850), after(month + 2)
    for latest in (restored(2), restored(2, keys=300), grown, old, accepted, pinned(after(2))):
        assert newest(latest) is latest
    for latest in (after(month - 1), pinned(after(2), fall=fall), restored(2, revision=2_000_000, keys=15)):
        assert newest(latest) is LAST


def test_row_of_empty_ones_removes_none_that_has_the_data() -> None:
    """The policy keeps as many of both, for as long as it takes."""
    held = [before(hours) for hours in range(1, 4)]
    empty = [after(hours) for hours in range(1, 200)]
    policy = RetentionPolicy(keep_last=2, keep_within=2 * HOUR)

    plan = decide_retention(catalog_of(*held, *empty), policy, now=LOST_AT + 300 * HOUR)

    assert [each.snapshot for each in plan.kept] == [*held[::-1], empty[0], *empty[-3:]]
    assert RetentionReasonCode.CLUSTER_RESET in {reason.code for each in plan.kept for reason in each.reasons}
    again = decide_retention(catalog_of(*(each.snapshot for each in plan.kept)), policy, now=LOST_AT + 300 * HOUR)
    assert not again.removed


@pytest.mark.parametrize("policy", [RetentionPolicy(keep_last=1), RetentionPolicy(keep_daily=3)])
def test_last_one_before_and_first_one_after_stay_once_the_new_cluster_counts(policy: RetentionPolicy) -> None:
    """By them it is known since when; without the second one the first would be the newest good one again."""
    days = [after(24 * day, cluster_id=NEW_ID) for day in range(1, 90)]

    plan = decide_retention(catalog_of(before(30), LAST, *days), policy, now=days[-1].taken_at)
    left = catalog_of(*(each.snapshot for each in plan.kept))

    assert [each.snapshot for each in plan.kept][:2] == [LAST, days[0]]
    assert left.newest_verified is days[-1]


@pytest.mark.parametrize(
    ("cluster_id", "revision", "entries", "lacks"),
    [
        (OLD_ID, 9100, 12_200, False),
        (OLD_ID, 1, 4, True),
        (OLD_ID, 20_000, 21_000, True),
        (NEW_ID, 1, 4, True),
        (NEW_ID, 20_000, 21_000, True),
        (NEW_ID, 8999, 10, False),
    ],
    ids=["goes on", "empty", "busy since", "empty with another id", "grown with another id", "restored"],
)
def test_data_at_hand_is_compared_with_the_newest_good_snapshot(
    cluster_id: str, revision: int, entries: int, *, lacks: bool
) -> None:
    """At once: nothing of the new cluster has to be saved first."""
    assert (
        is_from_reset_cluster(LAST, None, cluster_id=int(cluster_id, 16), revision=revision, entries=entries) is lacks
    )


def test_finding_leads_with_the_data_loss() -> None:
    first = after(1)

    [finding] = find_regressions([LAST, first])

    assert finding.summary.startswith("the cluster has lost its data and ")
    assert hint_commands(finding.next_step) == [
        f"etcd-dr recover plan --snapshot {LAST.id} --roll-back",
        f"etcd-dr snapshot pin {first.id}",
    ]
