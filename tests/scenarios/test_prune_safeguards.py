"""The checks that precede pruning, pruning in a full store, and the reported outcome."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import StoreCatalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotDamaged, StoreDenied, StoreFull
from etcd_dr.workflows.snapshots.retention import add_free_space_hint, apply_retention
from fakes.catalog import signature_checked_catalog, signed, snapshot, utc_time
from fakes.object_store import FakeObjectStore

KEEP_TWO = RetentionPolicy(keep_last=2)
KEEP_THREE_DAYS = RetentionPolicy(keep_within=timedelta(days=3))
SNAPSHOTS = [snapshot(f"2026-08-{day}", plain=b"x" * 10) for day in (17, 18, 19, 20)]
AUG_17, AUG_18, AUG_19, AUG_20 = SNAPSHOTS


@pytest.fixture
def env() -> FakeEnvironment:
    """Four daily snapshots of equal size, ten days after the last backup."""
    env = FakeEnvironment(now=utc_time("2026-08-30"))
    env.store = FakeObjectStore(now=env.clock.now, put_if_absent=False)
    for daily in SNAPSHOTS:
        env.add_stored_snapshot(daily)
    return env


def test_rejects_an_archive_that_combines_several_stores(env: FakeEnvironment) -> None:
    combined = replace(env.archive, copies=(FakeEnvironment().archive,))

    with pytest.raises(AssertionError, match="each store"):
        apply_retention(combined, env.catalog, policy=KEEP_TWO, dry_run=True)


def test_rejects_a_catalog_that_combines_several_stores(env: FakeEnvironment) -> None:
    stores = (StoreCatalog("main", "fake://main", env.catalog), StoreCatalog("offsite", "fake://offsite", env.catalog))

    with pytest.raises(AssertionError, match="single store"):
        env.apply_retention(KEEP_TWO, catalog=replace(env.catalog, stores=stores))


@pytest.mark.parametrize(
    ("policy", "removed"),
    [
        pytest.param(RetentionPolicy(keep_last=3), [AUG_17], id="normal pruning frees enough"),
        pytest.param(KEEP_THREE_DAYS, [AUG_17, AUG_18], id="early pruning frees space for two snapshots"),
    ],
)
def test_full_store_loses_as_few_snapshots_as_possible(
    env: FakeEnvironment, policy: RetentionPolicy, removed: list[Snapshot]
) -> None:
    outcome = apply_retention(env.archive, env.catalog, policy=policy, is_full=True, waited=timedelta(days=10))

    assert [decision.id for decision in outcome.removed] == [target.id for target in removed]


def test_removes_nothing_early_if_the_store_has_space(env: FakeEnvironment) -> None:
    outcome = env.apply_retention(KEEP_THREE_DAYS)

    assert outcome.removed == ()
    assert outcome.freed_bytes == 0


def test_prunes_nothing_if_the_newest_data_is_lost_after_the_listing(env: FakeEnvironment) -> None:
    catalog = env.catalog
    env.store.lose(env.layout.data(AUG_20.id))

    with pytest.raises(SnapshotDamaged, match="data is missing"):
        env.apply_retention(KEEP_TWO, catalog=catalog)

    assert env.store.deleted == []


def test_prunes_nothing_if_the_newest_data_is_truncated_after_the_listing(env: FakeEnvironment) -> None:
    catalog = env.catalog
    env.store.truncate(env.layout.data(AUG_20.id), size_bytes=3)

    with pytest.raises(SnapshotDamaged, match="3 bytes, expected 10"):
        env.apply_retention(KEEP_TWO, catalog=catalog)

    assert env.store.deleted == []


def test_lost_unsigned_snapshot_stops_pruning_if_no_snapshot_is_signed(env: FakeEnvironment) -> None:
    env.store.lose(env.layout.data(AUG_20.id))

    with pytest.raises(SnapshotDamaged):
        env.apply_retention(KEEP_TWO, catalog=signature_checked_catalog(*SNAPSHOTS))

    assert env.store.deleted == []


def test_lost_unsigned_snapshot_does_not_stop_the_pruning_of_signed_snapshots(env: FakeEnvironment) -> None:
    catalog = signature_checked_catalog(signed(AUG_17), signed(AUG_18), signed(AUG_19), AUG_20)
    env.store.lose(env.layout.data(AUG_20.id))

    outcome = env.apply_retention(KEEP_TWO, catalog=catalog)

    assert [decision.id for decision in outcome.removed] == [AUG_17.id]


def test_lost_older_snapshot_does_not_stop_pruning(env: FakeEnvironment) -> None:
    env.store.lose(env.layout.data(AUG_19.id))

    env.apply_retention(KEEP_TWO)

    assert env.stored_snapshot_ids == [AUG_18.id, AUG_19.id, AUG_20.id]


def test_newer_unverified_snapshot_does_not_stop_pruning(env: FakeEnvironment) -> None:
    unverified = env.add_stored_snapshot(snapshot("2026-08-21", state="unverified"))

    env.apply_retention(KEEP_TWO)

    assert env.stored_snapshot_ids == [AUG_19.id, AUG_20.id, unverified.id]


def test_skips_a_newly_pinned_snapshot_without_writing_a_removal_record(env: FakeEnvironment) -> None:
    catalog = env.catalog
    env.store.add_object(env.layout.pin(AUG_17.id), b"{}")

    env.apply_retention(KEEP_TWO, catalog=catalog)

    assert env.stored_snapshot_ids == [AUG_17.id, AUG_19.id, AUG_20.id]
    assert ("put", env.layout.removal_record(AUG_17.id)) not in env.store.calls


def test_reports_a_snapshot_that_is_pinned_during_its_deletion_and_continues(env: FakeEnvironment) -> None:
    env.store.faults.between_check_and_put = lambda _: env.store.add_object(env.layout.pin(AUG_17.id), b"{}")

    outcome = env.apply_retention(KEEP_TWO)

    assert [skipped.snapshot_id for skipped in outcome.skipped] == [AUG_17.id]
    assert "pinned" in outcome.skipped[0].reason
    assert env.stored_snapshot_ids == [AUG_17.id, AUG_19.id, AUG_20.id]


def test_reports_why_a_deletion_failed(env: FakeEnvironment) -> None:
    env.store.fail("delete", StoreDenied("access denied"))

    (skipped,) = env.apply_retention(KEEP_TWO).skipped

    assert skipped.snapshot_id == AUG_17.id
    assert skipped.reason == "access denied"


def test_logs_the_lock_that_prevented_a_deletion(env: FakeEnvironment) -> None:
    env.store.lock(env.layout.data(AUG_17.id), legal_hold=True)

    env.apply_retention(KEEP_TWO)

    assert "legal hold" in env.events.named("retention.locked")[0].fields["reason"]


def test_reports_the_total_size_of_the_deleted_objects(env: FakeEnvironment) -> None:
    outcome = env.apply_retention(KEEP_TWO)

    assert outcome.freed_bytes == sum(len(body) for _, body in env.store.deleted)


def test_hint_for_a_full_store_suggests_pruning_if_it_has_not_run() -> None:
    error = StoreFull("the store is full")

    add_free_space_hint(error, "prod", KEEP_TWO)

    assert "without --dry-run" in error.next_step


@pytest.mark.parametrize(
    ("keep_last", "phrase"), [(2, "removed 2 snapshots"), (4, "keeps every snapshot (4 in total)")]
)
def test_hint_for_a_full_store_reports_the_result_of_pruning(env: FakeEnvironment, keep_last: int, phrase: str) -> None:
    policy = RetentionPolicy(keep_last=keep_last)
    error = StoreFull("the store is full")

    add_free_space_hint(error, "prod", policy, env.apply_retention(policy))

    assert phrase in error.next_step
