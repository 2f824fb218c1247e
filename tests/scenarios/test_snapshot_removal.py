"""The deletion of a single snapshot: pins, object locks, broken manifests and removal records."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import UNSIGNED
from etcd_dr.domain.snapshots.catalog import RemovedSnapshot
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, LatePeriod
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import DrillRecord, VerificationLevel
from etcd_dr.errors import ObjectLocked, ObjectMissing, SnapshotNotFound, StoreDenied, StoreError, StoreFull, UsageError
from etcd_dr.workflows.snapshots.removal import (
    PinnedDuringDeletion,
    acknowledge_vanished,
    build_removal_record,
    check_broken,
    check_deletable,
    delete_broken,
    delete_objects,
    delete_snapshot,
    list_removal_records,
    pin_snapshot,
    read_removal_records,
    sweep_removal_records,
    unpin_snapshot,
    write_removal_record,
)
from fakes.catalog import snapshot, utc_time, with_manifest, with_verification
from fakes.change_log import with_log_comparison
from fakes.signers import SigningUser, make_signatures

DAY = timedelta(days=1)
NOW = utc_time("2026-08-20 12:00")
STORED = snapshot("2026-08-19", plain=b"x" * 10)
MISSING = snapshot("2026-08-18")
MANIFEST_KEY = FakeEnvironment.layout.manifest(STORED.id)
DATA_KEY = FakeEnvironment.layout.data(STORED.id)
PIN = Pin(at=NOW, by="alice", reason="audit")


@pytest.fixture
def env() -> FakeEnvironment:
    env = FakeEnvironment(now=NOW)
    env.add_stored_snapshot(STORED)
    return env


def removal_of(target: Snapshot) -> RemovedSnapshot:
    return build_removal_record(target, at=NOW, by="alice", reason="deleted on request")


def stored_removals(env: FakeEnvironment) -> list[RemovedSnapshot]:
    return [record.removed for record in read_removal_records(env.archive, list_removal_records(env.archive))]


def pad_manifest(env: FakeEnvironment, size_bytes: int) -> None:
    env.store.add_object(MANIFEST_KEY, env.store.body(MANIFEST_KEY).ljust(size_bytes))


def test_writes_no_pin_for_a_missing_snapshot(env: FakeEnvironment) -> None:
    """With Object Lock, the pin could not be deleted again."""
    with pytest.raises(SnapshotNotFound):
        pin_snapshot(env.archive, MISSING.id, PIN)

    assert ("put", env.layout.pin(MISSING.id)) not in env.store.calls


def test_logs_pinning_and_unpinning(env: FakeEnvironment) -> None:
    pin_snapshot(env.archive, STORED.id, PIN)
    unpin_snapshot(env.archive, STORED.id)

    assert env.events.names == ["snapshot.pinned", "snapshot.unpinned"]


def test_rejected_deletion_reports_who_pinned_the_snapshot_and_why(env: FakeEnvironment) -> None:
    pin_snapshot(env.archive, STORED.id, PIN)

    with pytest.raises(UsageError, match="is pinned by alice: audit"):
        check_deletable(env.archive, env.catalog.newest, env.catalog)


def test_pin_protects_a_snapshot_in_a_full_store(env: FakeEnvironment) -> None:
    pin_snapshot(env.archive, STORED.id, PIN)
    env.store.faults.capacity_bytes = 0

    with pytest.raises(PinnedDuringDeletion):
        delete_objects(env.archive, removal_of(STORED), spares_pinned=True)

    assert env.store.deleted == []


def test_rejects_an_archive_that_combines_several_stores(env: FakeEnvironment) -> None:
    combined = replace(env.archive, copies=(FakeEnvironment().archive,))

    with pytest.raises(AssertionError, match="each store"):
        delete_objects(combined, removal_of(STORED))


def test_deletes_a_snapshot_with_an_oversized_manifest_as_broken(env: FakeEnvironment) -> None:
    pad_manifest(env, MAX_MANIFEST_BYTES + 1)

    delete_broken(env.archive, STORED.id, force=False)

    (removal,) = stored_removals(env)
    assert env.store.keys == [env.layout.removal_record(STORED.id)]
    assert "too large" in removal.reason
    assert removal.revision == 0
    assert removal.database_bytes == 0
    assert not removal.was_vouched_for


def test_manifest_of_the_maximum_size_is_not_broken(env: FakeEnvironment) -> None:
    pad_manifest(env, MAX_MANIFEST_BYTES)

    with pytest.raises(UsageError, match="not broken"):
        check_broken(env.archive, STORED.id, force=False)


@pytest.mark.parametrize(
    "other", [MISSING, with_manifest(STORED, cluster="staging")], ids=["other ID", "other cluster"]
)
def test_manifest_that_was_copied_from_another_snapshot_is_broken(env: FakeEnvironment, other: Snapshot) -> None:
    env.store.add_object(MANIFEST_KEY, canonical_json(other.manifest))

    assert "another snapshot" in check_broken(env.archive, STORED.id, force=False)


def test_legal_hold_is_reported_without_an_expiry(env: FakeEnvironment) -> None:
    env.store.lock(DATA_KEY, legal_hold=True)

    with pytest.raises(ObjectLocked) as caught:
        delete_snapshot(env.archive, STORED, env.catalog, force=True)

    assert caught.value.until is None


def test_restores_a_manifest_of_the_maximum_size_if_the_data_is_under_legal_hold(env: FakeEnvironment) -> None:
    pad_manifest(env, MAX_MANIFEST_BYTES)
    env.store.lock(DATA_KEY, legal_hold=True)

    deletion = delete_objects(env.archive, removal_of(STORED))

    assert deletion.freed_bytes == 0
    assert env.stored_snapshot_ids == [STORED.id]


def test_failed_deletion_does_not_overwrite_a_manifest_from_another_writer(
    env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete = env.store.delete

    def write_manifest_before_the_data_is_deleted(key: str) -> None:
        if key == DATA_KEY:
            env.store.add_object(MANIFEST_KEY, b"new manifest")
        delete(key)

    monkeypatch.setattr(env.store, "delete", write_manifest_before_the_data_is_deleted)
    env.store.fail_deletion(DATA_KEY, StoreDenied("access denied"))

    with pytest.raises(StoreError):
        delete_objects(env.archive, removal_of(STORED))

    assert env.store.body(MANIFEST_KEY) == b"new manifest"


def test_reports_the_lock_that_expires_last(env: FakeEnvironment) -> None:
    env.store.lock(DATA_KEY, until=NOW + DAY)
    env.store.lock(MANIFEST_KEY, until=NOW + 2 * DAY)

    deletion = delete_objects(env.archive, removal_of(STORED))

    assert deletion.lock.until == NOW + 2 * DAY
    assert deletion.freed_bytes == 0


def test_deletes_a_snapshot_as_soon_as_its_lock_expires(env: FakeEnvironment) -> None:
    env.store.lock(DATA_KEY, until=NOW)

    assert delete_objects(env.archive, removal_of(STORED)).is_deleted


def test_checks_the_remaining_objects_for_locks_if_a_listed_object_is_missing(env: FakeEnvironment) -> None:
    verification = next(env.store.list(env.layout.verifications(STORED.id)))
    env.store.lock(verification.key, until=NOW + DAY)
    env.store.fail("head", ObjectMissing("the object does not exist"))

    deletion = delete_objects(env.archive, removal_of(STORED))

    assert deletion.lock.key == verification.key
    assert env.store.deleted == []


def test_removal_record_preserves_the_recovery_time_of_a_drill() -> None:
    drilled = with_verification(STORED, VerificationLevel.RESTORABLE, drill=DrillRecord(phases={}, rto_seconds=42))

    rto_by_level = {verification.level: verification.rto_seconds for verification in removal_of(drilled).verifications}

    assert rto_by_level[VerificationLevel.RESTORABLE] == 42


def test_removal_record_preserves_the_comparison_with_the_change_log() -> None:
    late = (LatePeriod(since=MISSING.taken_at, until=STORED.taken_at),)

    removal = removal_of(with_log_comparison(STORED, MISSING, late=late))

    assert removal.recorded_after == revision_of(MISSING)
    assert removal.late == late


def test_removal_record_omits_the_verifications_of_an_untrusted_snapshot() -> None:
    assert removal_of(replace(STORED, signature=UNSIGNED)).verifications == ()


def test_warns_if_the_store_has_no_space_for_the_record_even_after_the_deletion(env: FakeEnvironment) -> None:
    env.store.faults.capacity_bytes = 0

    deletion = delete_objects(env.archive, removal_of(STORED))

    (warning,) = env.events.named("removal.not_recorded")
    assert deletion.is_deleted
    assert warning.fields["error_code"] == StoreFull.code


def test_deletes_the_manifest_first_even_if_writing_the_record_is_denied(env: FakeEnvironment) -> None:
    env.store.fail("put", StoreDenied("access denied"))

    delete_objects(env.archive, removal_of(STORED))

    (warning,) = env.events.named("removal.not_recorded")
    assert [key for key, _ in env.store.deleted[:2]] == [MANIFEST_KEY, DATA_KEY]
    assert "access denied" in warning.fields["reason"]


def test_warns_if_the_record_needs_a_signature_but_there_is_no_signing_key(
    env: FakeEnvironment, tmp_path: Path
) -> None:
    env.store.signatures = make_signatures(tmp_path, trusting=[SigningUser(tmp_path, "alice")])

    write_removal_record(env.archive, removal_of(STORED))

    (warning,) = env.events.named("removal.not_signed")
    assert "no signing key" in warning.fields["reason"]


def test_acknowledging_a_missing_snapshot_requires_a_signing_key(env: FakeEnvironment) -> None:
    with pytest.raises(UsageError, match="no signing key"):
        acknowledge_vanished(env.archive, MISSING.id, by="alice")

    assert stored_removals(env) == []


def test_acknowledging_a_missing_snapshot_is_recorded_and_logged(env: FakeEnvironment, tmp_path: Path) -> None:
    env.store.signatures = SigningUser(tmp_path, "alice").signatures()

    acknowledge_vanished(env.archive, MISSING.id, by="alice")

    assert [removal.id for removal in stored_removals(env)] == [str(MISSING.id)]
    assert env.events.names == ["snapshot.vanished_acknowledged"]


def test_ignores_a_removal_record_that_is_stored_under_another_id(env: FakeEnvironment) -> None:
    env.archive.write(env.layout.removal_record(MISSING.id), removal_of(STORED))

    assert stored_removals(env) == []


@pytest.mark.parametrize(("age", "remaining"), [(400 * DAY, 1), (400 * DAY + timedelta(seconds=1), 0)])
def test_removal_records_are_kept_for_400_days(env: FakeEnvironment, age: timedelta, remaining: int) -> None:
    write_removal_record(env.archive, removal_of(MISSING))
    env.clock.advance(age.total_seconds())

    sweep_removal_records(env.archive)

    assert len(stored_removals(env)) == remaining


def test_sweep_reads_no_manifests_if_no_removal_record_has_expired(env: FakeEnvironment) -> None:
    sweep_removal_records(env.archive)

    assert env.store.calls == [("list", env.layout.removed)]
