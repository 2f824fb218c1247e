"""Deletions from the store: retention, pins, `snapshot delete`, and the sweep of interrupted uploads."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    Cancelled,
    ObjectLocked,
    SnapshotDamaged,
    SnapshotNotFound,
    StoreDenied,
    StoreUnreachable,
    UsageError,
)
from etcd_dr.workflows.snapshots.removal import (
    SnapshotDeletion,
    delete_snapshot,
    list_removal_records,
    pin_snapshot,
    read_removal_records,
    unpin_snapshot,
)
from etcd_dr.workflows.snapshots.retention import RetentionOutcome
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads
from fakes.catalog import snapshot, utc_time
from fakes.object_store import FakeObjectStore

DAY = timedelta(days=1)
NOON = utc_time("2026-08-20 12:00")
LOCK_EXPIRY = NOON + 30 * DAY
KEEP_TWO = RetentionPolicy(keep_daily=2)

SNAPSHOTS = [snapshot(datetime(2026, 8, day, 3), plain=b"x" * 10) for day in (17, 18, 19, 20)]
AUG_17, AUG_18, AUG_19, AUG_20 = SNAPSHOTS


@pytest.fixture
def empty_env() -> FakeEnvironment:
    """An empty store that supports Object Lock."""
    env = FakeEnvironment(now=NOON)
    env.store = FakeObjectStore(now=env.clock.now, object_lock=True)
    return env


@pytest.fixture
def env(empty_env: FakeEnvironment) -> FakeEnvironment:
    """A store with one verified snapshot per day from August 17 to 20."""
    for daily in SNAPSHOTS:
        empty_env.add_stored_snapshot(daily)
    return empty_env


def stored_keys(env: FakeEnvironment, target: Snapshot) -> list[str]:
    return [key for key in env.store.keys if key.startswith(env.layout.folder(target.id))]


def locked_ids(outcome: RetentionOutcome) -> list[SnapshotId]:
    return [deletion.snapshot_id for deletion in outcome.locked if deletion.lock]


def assert_removed_only(
    env: FakeEnvironment, outcome: RetentionOutcome, removed: list[Snapshot], *, has_records: bool = True
) -> None:
    """Assert that these snapshots are completely deleted, and that all others are still complete and verified."""
    removed_ids = [target.id for target in removed]
    remaining = [daily for daily in SNAPSHOTS if daily not in removed]
    assert [decision.id for decision in outcome.removed] == removed_ids
    for target in removed:
        assert stored_keys(env, target) == []
    unpruned = FakeEnvironment(now=NOON)
    for daily in SNAPSHOTS:
        unpruned.add_stored_snapshot(daily)
    for daily in remaining:
        assert stored_keys(env, daily) == stored_keys(unpruned, daily)
    assert [s.id for s in env.catalog.snapshots if s.is_verified] == [daily.id for daily in remaining]
    recorded_ids = [record.snapshot_id for record in list_removal_records(env.archive)]
    assert recorded_ids == (removed_ids if has_records else [])


def test_deletes_the_manifest_first_and_writes_a_removal_record(env: FakeEnvironment) -> None:
    """A crash during the deletion must never leave a manifest without its data."""
    outcome = env.apply_retention(KEEP_TWO)

    deleted = [key for operation, key in env.store.calls if operation == "delete"]
    record, _ = read_removal_records(env.archive, list_removal_records(env.archive))
    assert deleted[:2] == [env.layout.manifest(AUG_17.id), env.layout.data(AUG_17.id)]
    assert outcome.freed_bytes > 20
    assert env.events.names == ["retention.removed", "retention.removed", "retention.applied"]
    assert record.removed.id == str(AUG_17.id)
    assert record.removed.removed_by == "retention"
    assert {entry.level: entry.result for entry in record.removed.verifications} == {
        "stored": "passed",
        "intact": "passed",
    }
    assert not env.apply_retention(KEEP_TWO).removed

    # The sweep eventually deletes the removal records.
    env.clock.advance(401 * 86_400)
    sweep_uploads(env.archive, grace=DAY)
    assert list_removal_records(env.archive) == []


def test_dry_run_reports_removals_without_deleting(env: FakeEnvironment) -> None:
    keys_before = env.store.keys

    outcome = env.apply_retention(KEEP_TWO, dry_run=True)

    assert outcome.dry_run
    assert [decision.id for decision in outcome.removed] == [AUG_17.id, AUG_18.id]
    assert env.store.keys == keys_before


def test_removes_the_snapshots_that_the_policy_does_not_keep(env: FakeEnvironment) -> None:
    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_17, AUG_18])
    assert locked_ids(outcome) == []
    assert outcome.failure is None
    assert env.events.named("retention.applied")


OLDEST_SNAPSHOT_KEYS = [
    pytest.param(FakeEnvironment.layout.data(AUG_17.id), id="data"),
    pytest.param(FakeEnvironment.layout.manifest(AUG_17.id), id="manifest"),
]


@pytest.mark.parametrize("key", OLDEST_SNAPSHOT_KEYS)
def test_keeps_a_snapshot_with_a_locked_object(env: FakeEnvironment, key: str) -> None:
    env.store.lock(key, until=LOCK_EXPIRY)

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_18])
    assert locked_ids(outcome) == [AUG_17.id]
    assert outcome.locked[0].lock.until == LOCK_EXPIRY
    assert outcome.failure is None
    assert env.events.named("retention.locked")[0].fields["locked_until"] == format_rfc3339_exact(LOCK_EXPIRY)


def test_ignores_an_expired_lock(env: FakeEnvironment) -> None:
    env.store.lock(env.layout.data(AUG_17.id), until=NOON - DAY)

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_17, AUG_18])
    assert locked_ids(outcome) == []
    assert outcome.failure is None
    assert env.events.named("retention.applied")


@pytest.mark.parametrize("key", OLDEST_SNAPSHOT_KEYS)
def test_keeps_a_snapshot_with_an_object_under_legal_hold(env: FakeEnvironment, key: str) -> None:
    """A legal hold is detected only when the deletion fails, so a deleted manifest has to be written again."""
    env.store.lock(key, legal_hold=True)

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_18])
    assert locked_ids(outcome) == [AUG_17.id]
    assert outcome.failure is None
    assert env.events.named("retention.locked")


def test_continues_after_a_denied_deletion(env: FakeEnvironment) -> None:
    env.store.fail("delete", StoreDenied("not allowed"))

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_18])
    assert locked_ids(outcome) == []
    assert isinstance(outcome.failure, StoreDenied)
    assert env.events.named("retention.refused")[0].fields["error_code"] == "store.denied"


def test_snapshot_stays_listed_if_deleting_its_data_is_denied(env: FakeEnvironment) -> None:
    env.store.fail_deletion(env.layout.data(AUG_17.id), StoreDenied("not allowed"))

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_18])
    assert locked_ids(outcome) == []
    assert isinstance(outcome.failure, StoreDenied)
    assert env.events.named("retention.refused")[0].fields["error_code"] == "store.denied"


def test_deletes_without_removal_records_if_writes_are_denied(env: FakeEnvironment) -> None:
    env.store.fail("put", StoreDenied("not allowed"), times=9)

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_17, AUG_18], has_records=False)
    assert locked_ids(outcome) == []
    assert outcome.failure is None
    assert env.events.named("removal.not_recorded")[0].fields["error_code"] == "store.denied"


def test_writes_the_removal_record_after_the_deletion_if_the_store_is_full(env: FakeEnvironment) -> None:
    used_bytes = sum(len(env.store.body(key)) for key in env.store.keys)
    env.store.faults.capacity_bytes = used_bytes + 10

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [AUG_17, AUG_18])
    assert locked_ids(outcome) == []
    assert outcome.failure is None
    assert env.events.named("retention.applied")


def test_full_store_keeps_the_manifest_of_data_under_legal_hold(env: FakeEnvironment) -> None:
    env.store.lock(env.layout.data(AUG_17.id), legal_hold=True)
    env.store.lock(env.layout.data(AUG_18.id), legal_hold=True)
    env.store.faults.capacity_bytes = 0

    outcome = env.apply_retention(KEEP_TWO)

    assert_removed_only(env, outcome, [])
    assert locked_ids(outcome) == [AUG_17.id, AUG_18.id]
    assert outcome.failure is None
    assert env.events.named("retention.locked")


def test_respects_a_pin_that_is_added_after_the_catalog_was_read(env: FakeEnvironment) -> None:
    catalog = env.catalog
    env.store.add_object(env.layout.pin(AUG_17.id), b"not even JSON")

    outcome = env.apply_retention(RetentionPolicy(keep_daily=3), catalog=catalog)

    assert outcome.removed == ()
    assert [deletion.snapshot_id for deletion in outcome.skipped] == [AUG_17.id]
    assert len(env.stored_snapshot_ids) == 4


def test_legal_hold_on_a_verification_does_not_restore_the_manifest(env: FakeEnvironment) -> None:
    """The data is already deleted at that point."""
    verification = next(key for key in stored_keys(env, AUG_17) if "/proofs/" in key)
    env.store.lock(verification, legal_hold=True)

    env.apply_retention(RetentionPolicy(keep_daily=2))

    assert env.stored_snapshot_ids == [AUG_19.id, AUG_20.id]
    assert stored_keys(env, AUG_17) == [verification]


def test_sweep_removes_the_leftovers_of_an_interrupted_deletion(env: FakeEnvironment) -> None:
    env.store.fail("delete", StoreUnreachable("connection reset", subject="fake://store"))
    with pytest.raises(StoreUnreachable):
        env.apply_retention(RetentionPolicy(keep_daily=3))
    env.store.lose(env.layout.manifest(AUG_17.id))  # The deletion succeeded, but its response was lost.

    second_run = env.apply_retention(RetentionPolicy(keep_daily=3))
    env.clock.advance(2 * 86_400)
    swept = sweep_uploads(env.archive, grace=DAY)

    assert not second_run.removed
    assert [leftover.name for leftover in swept.removed] == [str(AUG_17.id)]
    assert env.stored_snapshot_ids == [AUG_18.id, AUG_19.id, AUG_20.id]


def test_prunes_nothing_if_the_newest_verified_snapshot_is_truncated(env: FakeEnvironment) -> None:
    env.store.truncate(env.layout.data(AUG_20.id), size_bytes=3)

    with pytest.raises(SnapshotDamaged) as caught:
        env.apply_retention(RetentionPolicy(keep_daily=1))

    assert caught.value.subject == str(AUG_20.id)
    assert len(env.stored_snapshot_ids) == 4


def test_prunes_nothing_if_the_newest_verified_snapshot_has_no_data(env: FakeEnvironment) -> None:
    env.store.lose(env.layout.data(AUG_20.id))

    with pytest.raises(SnapshotDamaged) as caught:
        env.apply_retention(RetentionPolicy(keep_daily=1))

    assert caught.value.subject == str(AUG_20.id)
    assert len(env.stored_snapshot_ids) == 4


def test_checks_for_cancellation_before_deleting_a_snapshot(env: FakeEnvironment) -> None:
    catalog = env.catalog
    env.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled):
        env.apply_retention(RetentionPolicy(keep_daily=1), catalog=catalog)

    assert len(env.stored_snapshot_ids) == 4


def test_never_deletes_foreign_unreadable_or_uncommitted_snapshots(env: FakeEnvironment) -> None:
    """Another cluster's snapshots are safe under their own prefix, and also if they were copied under ours."""
    own_keys = set(env.store.keys)
    for day in ("2026-08-01", "2026-08-02"):
        env.add_stored_snapshot(
            snapshot(day, cluster="staging"), layout=ClusterLayout(prefix="backups", cluster="staging")
        )
    copied = env.add_stored_snapshot(snapshot("2026-08-03", cluster="staging"))
    broken = "20260101T000000Z-aaaaaaaaaaaa"
    env.store.add_object(f"{env.layout.snapshots}{broken}/manifest.json", b"{")
    env.store.add_object(f"{env.layout.snapshots}20260102T000000Z-bbbbbbbbbbbb/data", b"data")
    foreign_keys = set(env.store.keys) - own_keys

    outcome = env.apply_retention(RetentionPolicy(keep_daily=1))

    assert foreign_keys <= set(env.store.keys)
    assert {entry.name for entry in outcome.plan.unreadable} == {broken, str(copied.id)}


def pin(env: FakeEnvironment, target: Snapshot, reason: str = "before the upgrade") -> None:
    pin_snapshot(env.archive, target.id, Pin(at=NOON, by="ops", reason=reason))


def delete(env: FakeEnvironment, target: Snapshot, *, force: bool = False) -> SnapshotDeletion:
    return delete_snapshot(env.archive, target, env.catalog, force=force)


def test_latest_pin_keeps_a_snapshot_until_it_is_unpinned(env: FakeEnvironment) -> None:
    for reason in ("first", "second"):
        pin(env, AUG_18, reason)

    env.apply_retention(RetentionPolicy(keep_daily=1))
    pinned, _ = env.catalog.snapshots
    was_pinned = [unpin_snapshot(env.archive, pinned.id) for _ in range(2)]
    env.apply_retention(RetentionPolicy(keep_daily=1))

    assert pinned.id == AUG_18.id
    assert pinned.pin == Pin(at=NOON, by="ops", reason="second")
    assert was_pinned == [True, False]
    assert env.stored_snapshot_ids == [AUG_20.id]


def test_cannot_pin_or_unpin_a_missing_snapshot() -> None:
    env = FakeEnvironment()
    absent = snapshot("2026-08-01")

    with pytest.raises(SnapshotNotFound):
        pin(env, absent)
    with pytest.raises(SnapshotNotFound):
        unpin_snapshot(env.archive, absent.id)

    assert env.store.keys == []


def test_pin_fails_and_is_removed_if_the_snapshot_is_deleted_concurrently() -> None:
    env = FakeEnvironment(now=NOON)
    env.store = FakeObjectStore(now=env.clock.now, object_lock=True, put_if_absent=False)
    env.add_stored_snapshot(AUG_20)
    env.store.faults.between_check_and_put = lambda _: env.store.lose(env.layout.manifest(AUG_20.id))

    with pytest.raises(SnapshotNotFound):
        pin(env, AUG_20)

    assert env.layout.pin(AUG_20.id) not in env.store.keys


def test_delete_removes_all_objects_and_is_idempotent(env: FakeEnvironment) -> None:
    assert delete(env, AUG_19).is_deleted
    assert delete(env, AUG_19).is_deleted

    assert env.stored_snapshot_ids == [AUG_17.id, AUG_18.id, AUG_20.id]
    assert stored_keys(env, AUG_19) == []
    assert env.events.named("snapshot.deleted")[0].level == "warning"


@pytest.mark.parametrize(
    ("target", "hint"),
    [pytest.param(AUG_20, "--force", id="newest verified"), pytest.param(AUG_18, "unpin", id="pinned")],
)
def test_deleting_a_protected_snapshot_requires_force(env: FakeEnvironment, target: Snapshot, hint: str) -> None:
    """A newer damaged snapshot is not a replacement. The pin must be read from the store, because `target` is stale."""
    env.add_stored_snapshot(snapshot("2026-08-20 09:00", state="damaged"))
    pin(env, AUG_18)

    with pytest.raises(UsageError) as caught:
        delete(env, target)

    assert hint in caught.value.next_step
    assert delete(env, target, force=True).is_deleted
    assert target.id not in env.stored_snapshot_ids


def test_force_does_not_delete_a_locked_snapshot(env: FakeEnvironment) -> None:
    env.store.lock(env.layout.data(AUG_19.id), until=LOCK_EXPIRY)
    keys_before = env.store.keys

    with pytest.raises(ObjectLocked) as caught:
        delete(env, AUG_19, force=True)

    assert caught.value.context["locked_until"] == format_rfc3339_exact(LOCK_EXPIRY)
    assert env.store.keys == keys_before


OLD = utc_time("2026-08-19 03:00")
RECENT = utc_time("2026-08-20 11:00")


def sweep(env: FakeEnvironment, *, dry_run: bool = False) -> SweepOutcome:
    return sweep_uploads(env.archive, grace=DAY, dry_run=dry_run)


def add_orphaned_data(env: FakeEnvironment, taken_at: str = "2026-08-19 03:00", *, at: datetime = OLD) -> SnapshotId:
    """Store the data of a snapshot whose process crashed before it wrote the manifest."""
    snapshot_id = snapshot(taken_at).id
    env.store.add_object(env.layout.data(snapshot_id), b"x", modified_at=at)
    return snapshot_id


def test_sweep_removes_old_orphaned_data_except_in_a_dry_run(empty_env: FakeEnvironment) -> None:
    snapshot_id = add_orphaned_data(empty_env)
    empty_env.store.add_object(f"{empty_env.layout.verifications(snapshot_id)}stored-x.json", b"x", modified_at=OLD)

    preview = sweep(empty_env, dry_run=True)

    assert [leftover.name for leftover in preview.removed] == [str(snapshot_id)]
    assert len(empty_env.store.keys) == 2
    assert empty_env.events.names == []

    outcome = sweep(empty_env)

    assert [leftover.name for leftover in outcome.removed] == [str(snapshot_id)]
    assert empty_env.store.keys == []
    assert empty_env.events.names == ["upload.swept"]


def test_sweep_aborts_only_old_unfinished_uploads(empty_env: FakeEnvironment) -> None:
    """Uploaded parts cost money until they are aborted, but only the age distinguishes them from an active upload."""
    active_key = empty_env.layout.data(add_orphaned_data(empty_env, "2026-08-20 11:00", at=RECENT))
    empty_env.store.add_unfinished_upload(active_key, started_at=RECENT)
    empty_env.store.add_unfinished_upload(empty_env.layout.data(snapshot("2026-08-19 03:00").id), started_at=OLD)

    outcome = sweep(empty_env)

    assert len(outcome.removed) == 1
    assert len(outcome.retained) == 2
    assert empty_env.store.keys == [entry.key for entry in empty_env.store.unfinished_uploads("")] == [active_key]


def test_sweep_ignores_snapshots_and_foreign_objects(empty_env: FakeEnvironment) -> None:
    """A folder with a manifest is a snapshot, even if it is old, damaged or unreadable."""
    empty_env.add_stored_snapshot(snapshot("2026-01-01 03:00", state="damaged"))
    empty_env.store.add_object(empty_env.layout.manifest(add_orphaned_data(empty_env)), b"garbled", modified_at=OLD)
    for key in (
        f"{empty_env.layout.snapshots}notes/readme",
        "backups/v1/staging/snapshots/20260819T030000Z-0123456789ab/data",
    ):
        empty_env.store.add_object(key, b"x", modified_at=OLD)
        empty_env.store.add_unfinished_upload(key, started_at=OLD)
    before = empty_env.store.keys

    assert sweep(empty_env) == SweepOutcome((), (), ())
    assert empty_env.store.keys == before
    assert len(list(empty_env.store.unfinished_uploads(""))) == 2


def test_sweep_keeps_a_snapshot_that_is_committed_after_the_listing(empty_env: FakeEnvironment) -> None:
    snapshot_id = add_orphaned_data(empty_env)
    original_list = empty_env.store.list

    def list_then_commit(prefix: str) -> object:
        entries = list(original_list(prefix))
        empty_env.store.add_object(empty_env.layout.manifest(snapshot_id), b"{}")
        return iter(entries)

    empty_env.store.list = list_then_commit  # type: ignore[method-assign, assignment]

    assert sweep(empty_env).removed == ()
    assert empty_env.layout.data(snapshot_id) in empty_env.store.keys


def test_sweep_reports_a_locked_leftover_and_continues(empty_env: FakeEnvironment) -> None:
    locked = add_orphaned_data(empty_env, "2026-08-18 03:00")
    other = add_orphaned_data(empty_env)
    empty_env.store.lock(empty_env.layout.data(locked), until=utc_time("2026-12-01 00:00"))

    outcome = sweep(empty_env)

    assert [leftover.name for leftover in outcome.locked] == [str(locked)]
    assert [leftover.name for leftover in outcome.removed] == [str(other)]
