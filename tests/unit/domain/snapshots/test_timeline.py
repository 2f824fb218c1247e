"""What "latest" means for snapshots that record no ancestry. See also tests/scenarios/test_ancestry.py."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode, decide_retention
from etcd_dr.domain.snapshots.ancestry import ForkCause
from etcd_dr.domain.snapshots.live_loss import is_from_reset_cluster
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL, ExternalBackupLocation
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.regressions import find_history_break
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
SECOND = timedelta(seconds=1)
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
    assert "etcd-dr snapshot save --accept-new-cluster-id" in chosen.note
    for selector in (ById(str(empty[-1].id).lower()), AtTime(empty[-1].taken_at), Latest()):
        assert select(catalog, selector).snapshot is empty[-1]


def from_cluster(original: Snapshot, kube_system_uid: str) -> Snapshot:
    content = ClusterFingerprint.of([kube_system_uid], {}, cluster="prod")
    return with_manifest(original, expects=Expectations(content=content))


def continued(hours: float, **fields: object) -> Snapshot:
    """Return a later snapshot of the original cluster."""
    return after_reset(hours, **{"revision": 9000 + int(hours), "entries": 12_000 + int(hours), "keys": 1000} | fields)


def safety(original: Snapshot) -> Snapshot:
    return with_manifest(original, labels={SAFETY_LABEL: "true"})


def pinned(original: Snapshot, **fields: object) -> Snapshot:
    return replace(original, pin=Pin(at=LOST_AT, by="somebody", **fields))


def open_causes(*snapshots: Snapshot) -> list[ForkCause]:
    return [entry.cause for entry in catalog_of(*snapshots).timeline.open_breaks]


def choices(*snapshots: Snapshot, is_rollback: bool) -> list[Snapshot | None]:
    histories = catalog_of(*snapshots).timeline.plausible_histories(is_rollback=is_rollback)
    return [history.newest_verified for history in histories]


@pytest.mark.parametrize(
    "later",
    [
        pytest.param(after_reset(1, revision=5000, entries=5100, keys=4000), id="more keys than before"),
        pytest.param(after_reset(1, revision=20_000, entries=20_100), id="too few Raft entries"),
        pytest.param(continued(1, cluster_id=NEW_ID), id="another ID"),
        pytest.param(after_reset(1, revision=8000, entries=11_000, keys=1000), id="old copy of the disk"),
        pytest.param(with_manifest(continued(1), diverges_from=str(LAST_GOOD.id)), id="other writes"),
        pytest.param(after_reset(1, entries=None), id="manifest without a Raft index"),
    ],
)
def test_a_loss_leaves_two_histories_and_the_earlier_one_is_the_latest(later: Snapshot) -> None:
    assert open_causes(LAST_GOOD, later) == [ForkCause.LOSS]
    assert catalog_of(LAST_GOOD, later).newest_verified is LAST_GOOD
    assert choices(LAST_GOOD, later, is_rollback=False) == [LAST_GOOD, later]


def test_an_old_copy_of_a_recovered_cluster_is_a_loss() -> None:
    recovered = restored(1, revision=2_000_500, entries=510)

    assert open_causes(recovered, restored(2, revision=2_000_100, entries=110)) == [ForkCause.LOSS]
    assert open_causes(recovered, restored(2, revision=2_000_400, entries=4)) == [ForkCause.OLDER_RESTORE]


def test_a_manual_restore_of_an_older_state_is_assumed_to_be_intended() -> None:
    for later in (restored(1), with_manifest(restored(1, revision=9500), diverges_from=str(LAST_GOOD.id))):
        assert open_causes(LAST_GOOD, later) == [ForkCause.OLDER_RESTORE]
        assert catalog_of(LAST_GOOD, later).newest_verified is later
        assert choices(LAST_GOOD, later, is_rollback=False) == [LAST_GOOD, later]


@pytest.mark.parametrize(
    "later",
    [
        pytest.param(restored(1, revision=9020), id="newest snapshot restored manually"),
        pytest.param(restored(1, revision=2_000_000, keys=1), id="bumped revision"),
        pytest.param(continued(1, keys=3), id="mass deletion"),
        pytest.param(with_manifest(after_reset(1), is_confirmed=True), id="accepted when it was taken"),
        pytest.param(with_manifest(continued(1), diverges_from="20200101T000000Z-000000000000"), id="unknown snapshot"),
    ],
)
def test_intended_changes_leave_one_history(later: Snapshot) -> None:
    assert choices(before_reset(2), LAST_GOOD, later, is_rollback=False) == [later]
    assert catalog_of(before_reset(2), LAST_GOOD, later).newest_verified is later


def test_a_history_without_keys_is_not_plausible() -> None:
    assert choices(LAST_GOOD, after_reset(1, keys=0), is_rollback=False) == [LAST_GOOD]


def test_a_snapshot_that_differed_from_the_members_shows_no_loss() -> None:
    assert open_causes(LAST_GOOD, after_reset(1, state="diverged"), continued(2)) == []


SLIGHTLY_EARLIER = {"revision": 8990, "entries": 11_990}


@pytest.mark.parametrize(
    "behind",
    [
        pytest.param(with_manifest(after_reset(1, **SLIGHTLY_EARLIER), may_lag=True), id="lagging member"),
        pytest.param(
            with_manifest(snapshot(LAST_GOOD.taken_at + 2 * SECOND, **SLIGHTLY_EARLIER), taken_by="other host"),
            id="same time on another host",
        ),
    ],
)
def test_an_outdated_snapshot_is_neither_a_break_nor_the_latest(behind: Snapshot) -> None:
    catalog = catalog_of(LAST_GOOD, behind)

    assert choices(LAST_GOOD, behind, is_rollback=False) == [LAST_GOOD]
    assert catalog.newest_verified is LAST_GOOD
    assert not decide_retention(catalog, RetentionPolicy(keep_last=1), now=LOST_AT + 9 * HOUR).removed
    assert catalog_of(LAST_GOOD, behind, continued(2)).newest_verified == continued(2)


def test_external_backups_of_several_members_on_one_schedule_are_no_break() -> None:
    location = ExternalBackupLocation(store="s3://backups", name="etcd.db", size_bytes=1, modified_at=LOST_AT)

    def external(after: timedelta, **fields: object) -> Snapshot:
        return with_manifest(snapshot(LOST_AT + after, **fields), watched=location)

    first = external(0 * SECOND, revision=9000, entries=12_000)

    assert open_causes(first, external(60 * SECOND, **SLIGHTLY_EARLIER)) == []
    assert open_causes(first, external(HOUR, **SLIGHTLY_EARLIER)) == [ForkCause.LOSS]


MONTH = 30 * 24
DROP = KeyCountDrop(keys_before=15, before_at=LOST_AT, keys_after=2, at=LOST_AT)
GROWN = {"revision": 9500, "entries": 12_600, "keys": 5000}


@pytest.mark.parametrize(
    ("later", "is_resolved"),
    [
        pytest.param(pinned(after_reset(2)), True, id="pinned"),
        pytest.param(with_manifest(after_reset(2), is_confirmed=True), True, id="confirmed"),
        pytest.param(after_reset(MONTH + 1), False, id="only one snapshot shows 30 days"),
        pytest.param(restored(2, revision=2_000_000), True, id="restored"),
        pytest.param(from_cluster(restored(2, revision=2_000_000), "old"), True, id="old data restored"),
        pytest.param(from_cluster(continued(2), "old"), True, id="old disk mounted again"),
        pytest.param(pinned(after_reset(2), fall=DROP), False, id="pinned automatically"),
        pytest.param(pinned(safety(after_reset(2))), False, id="safety snapshot pinned"),
        pytest.param(from_cluster(restored(2, revision=2_000_000), "new"), False, id="new data restored"),
        pytest.param(from_cluster(after_reset(2, **GROWN), "new"), False, id="new cluster has overtaken"),
        pytest.param(after_reset(2, **GROWN), False, id="cluster without a fingerprint has overtaken"),
    ],
)
def test_resolving_a_loss(later: Snapshot, *, is_resolved: bool) -> None:
    last = from_cluster(LAST_GOOD, "old")

    catalog = catalog_of(last, from_cluster(after_reset(1), "new"), later)

    assert catalog.newest_verified is (later if is_resolved else last)


@pytest.mark.parametrize(
    ("hours", "is_resolved"), [((MONTH - 1, MONTH), False), ((24 * 28, 24 * 35), True), ((13 * MONTH, 3), False)]
)
def test_the_last_interval_counts_for_at_most_a_week(hours: tuple[int, int], is_resolved: bool) -> None:
    """The snapshots record no ancestry, like those of earlier releases."""
    catalog = catalog_of(LAST_GOOD, after_reset(1), *sorted(map(after_reset, hours), key=lambda s: s.order))

    assert (catalog.timeline.loss is None) is is_resolved


def test_the_choices_after_an_aborted_rollback() -> None:
    aborted = safety(continued(1))
    scheduled = continued(2)

    assert catalog_of(LAST_GOOD, aborted).newest_verified is LAST_GOOD
    assert choices(LAST_GOOD, aborted, is_rollback=True) == [LAST_GOOD]
    assert choices(LAST_GOOD, aborted, is_rollback=False) == [LAST_GOOD, aborted]
    assert catalog_of(LAST_GOOD, aborted, scheduled).newest_verified is scheduled
    assert choices(LAST_GOOD, aborted, scheduled, is_rollback=False) == [scheduled]


def test_keeps_the_snapshot_that_accepted_a_history_while_earlier_snapshots_exist() -> None:
    """Otherwise, the next snapshot would look like an unexplained loss."""
    accepted = with_manifest(after_reset(1), is_confirmed=True)
    newest = after_reset(4 * MONTH)

    def kept(old: Snapshot) -> list[Snapshot]:
        plan = decide_retention(catalog_of(old, accepted, newest), RetentionPolicy(keep_last=1), now=newest.taken_at)
        return [decision.snapshot for decision in plan.kept]

    old = before_reset(1, cluster_id=NEW_ID)
    assert kept(pinned(old)) == [pinned(old), accepted, newest]
    assert kept(old) == [newest]


def test_empty_snapshots_do_not_displace_snapshots_with_data() -> None:
    """The policy applies separately to the snapshots before and after the reset."""
    with_data = [before_reset(hours) for hours in range(1, 4)]
    empty = [after_reset(hours) for hours in range(1, 200)]
    policy = RetentionPolicy(keep_last=2, keep_within=2 * HOUR)

    plan = decide_retention(catalog_of(*with_data, *empty), policy, now=LOST_AT + 300 * HOUR)

    assert [decision.snapshot for decision in plan.kept] == [*with_data[::-1], empty[0], *empty[-3:]]
    assert RetentionReasonCode.HISTORY_BREAK in {reason.code for decision in plan.kept for reason in decision.reasons}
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

    [finding] = find_history_break(catalog_of(LAST_GOOD, first).timeline)

    assert finding.summary.startswith("the cluster lost its data and ")
    assert hint_commands(finding.next_step) == [
        f"etcd-dr restore {LAST_GOOD.id} --allow-data-loss",
        "etcd-dr snapshot save --accept-new-cluster-id",
    ]


@pytest.mark.parametrize(("days", "is_kept"), [(30, True), (31, False)])
def test_keeps_the_safety_snapshot_of_a_finished_rollback_for_30_days(days: int, is_kept: bool) -> None:
    discarded = safety(continued(1))
    restored = [continued(hours, revision=10**9 + hours, entries=hours) for hours in (2, 1 + 24 * days)]
    snapshots = [LAST_GOOD, discarded, *restored]

    for _ in range(2):  # The result must not depend on the snapshots that the first run removes.
        plan = decide_retention(catalog_of(*snapshots), RetentionPolicy(keep_last=1), now=restored[-1].taken_at)
        snapshots = [decision.snapshot for decision in plan.kept]

        assert snapshots == [LAST_GOOD] + [discarded] * is_kept + restored[-1:]
        assert open_causes(*snapshots) == []
