"""Verifying and fetching stored snapshots. Damage is detected, and other failures are not mistaken for damage."""

from __future__ import annotations

import stat
from dataclasses import replace
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationOrigin, VerificationResult
from etcd_dr.errors import (
    Cancelled,
    DecryptionFailed,
    EtcdDrError,
    FileExists,
    IdentityMissing,
    ObjectLocked,
    ObjectMissing,
    SnapshotDamaged,
    StoreDenied,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
    UnsupportedFormat,
)
from etcd_dr.workflows.snapshots.verify import VerifyOutcome
from fakes.catalog import with_manifest
from fakes.codec import FakeDecoder
from fakes.etcd import snapshot_file
from fakes.login import fake_hash


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=300)


@pytest.fixture
def snapshot(env: FakeEnvironment) -> Snapshot:
    return env.take_snapshot().snapshot


def results(outcome: VerifyOutcome) -> list[tuple[VerificationLevel, VerificationResult]]:
    return [(verification.level, verification.result) for verification in outcome.verifications]


STORED_PASSED = (VerificationLevel.STORED, VerificationResult.PASSED)
INTACT_PASSED = (VerificationLevel.INTACT, VerificationResult.PASSED)


def test_records_new_verifications_unless_recording_is_disabled(env: FakeEnvironment, snapshot: Snapshot) -> None:
    keys = env.store.keys
    env.verify(snapshot, record=False)
    assert env.store.keys == keys

    outcome = env.verify(snapshot)

    intact = env.catalog.snapshots[0].newest_verifications[VerificationLevel.INTACT]
    assert results(outcome) == [STORED_PASSED, INTACT_PASSED]
    assert outcome.skipped == ()
    assert env.scratch.leftover_files == []
    assert intact.made_from == VerificationOrigin.STORED_OBJECT
    assert intact.at > snapshot.taken_at


def test_stored_level_requires_no_identity_or_scratch_space(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.decoder = FakeDecoder(identities=())
    expected_before = len(env.scratch.requested_sizes)

    assert results(env.verify(snapshot, up_to=VerificationLevel.STORED)) == [STORED_PASSED]
    assert len(env.scratch.requested_sizes) == expected_before


def assert_marked_as_damaged(env: FakeEnvironment, outcome: VerifyOutcome, *, finding: str) -> None:
    assert results(outcome) == [(VerificationLevel.STORED, VerificationResult.FAILED)]
    assert outcome.verifications[0].findings == (finding,)
    assert outcome.is_damaged
    assert [skipped.level for skipped in outcome.skipped] == [VerificationLevel.INTACT]
    assert env.catalog.snapshots[0].is_damaged
    assert env.catalog.snapshots[0].level is None
    assert env.events.named("snapshot.verified")[0].level == "error"


def test_detects_a_flipped_bit(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.store.flip_bit(env.layout.data(snapshot.id), offset=500)

    outcome = env.verify(snapshot)

    assert_marked_as_damaged(env, outcome, finding="stored.digest")


def test_detects_a_truncated_object(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.store.truncate(env.layout.data(snapshot.id), size_bytes=1000)

    outcome = env.verify(snapshot)

    assert_marked_as_damaged(env, outcome, finding="stored.size")


def test_detects_a_missing_object(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.store.lose(env.layout.data(snapshot.id))

    outcome = env.verify(snapshot)

    assert_marked_as_damaged(env, outcome, finding="stored.missing")


def test_detects_the_data_of_another_snapshot(env: FakeEnvironment, snapshot: Snapshot) -> None:
    """The object is a valid snapshot, but it does not match the manifest."""
    env.database.put(b"/registry/pods/default/new", b"new")
    env.set_database(env.database)
    other = env.take_snapshot().snapshot
    env.store.add_object(env.layout.data(snapshot.id), env.store.body(env.layout.data(other.id)))

    outcome = env.verify(snapshot)

    assert outcome.is_damaged


@pytest.mark.parametrize(
    "field", ["revision", "status_hash", "live_keys", "all_records", "compact_revision", "size_bytes"]
)
def test_detects_a_manifest_field_that_does_not_match_the_database(
    env: FakeEnvironment, snapshot: Snapshot, field: str
) -> None:
    """`size_bytes` limits decompression. Exceeding it must be reported as damage, not as a full disk."""
    outcome = env.verify(with_manifest(snapshot, database=snapshot.manifest.database.replace(**{field: 4711})))

    assert results(outcome) == [STORED_PASSED, (VerificationLevel.INTACT, VerificationResult.FAILED)]
    assert outcome.is_damaged
    if field != "size_bytes":
        assert any(finding.startswith(f"manifest.{field}") for finding in outcome.verifications[-1].findings)


def assert_still_verified(env: FakeEnvironment, outcome: VerifyOutcome) -> None:
    assert not outcome.is_damaged
    assert env.catalog.snapshots[0].is_verified


def test_consistency_check_passes_if_the_members_have_the_revision(env: FakeEnvironment, snapshot: Snapshot) -> None:
    outcome = env.verify(snapshot, up_to=VerificationLevel.CONSISTENT, live=True)

    assert results(outcome) == [STORED_PASSED, INTACT_PASSED, (VerificationLevel.CONSISTENT, VerificationResult.PASSED)]
    assert outcome.skipped == ()
    assert_still_verified(env, outcome)


def test_consistency_check_is_inconclusive_after_a_compaction(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.cluster.write(999)
    env.cluster.compact(999)

    outcome = env.verify(snapshot, up_to=VerificationLevel.CONSISTENT, live=True)

    assert results(outcome) == [
        STORED_PASSED,
        INTACT_PASSED,
        (VerificationLevel.CONSISTENT, VerificationResult.INCONCLUSIVE),
    ]
    assert outcome.skipped == ()
    assert_still_verified(env, outcome)


def test_skips_the_consistency_check_if_the_cluster_id_changed(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.cluster.cluster_id = 0x1234

    outcome = env.verify(snapshot, up_to=VerificationLevel.CONSISTENT, live=True)

    assert results(outcome) == [STORED_PASSED, INTACT_PASSED]
    [skipped] = outcome.skipped
    assert skipped.level == VerificationLevel.CONSISTENT
    assert skipped.code == "etcd.foreign_cluster"
    assert_still_verified(env, outcome)


def test_skips_the_consistency_check_if_the_members_deny_access(env: FakeEnvironment, snapshot: Snapshot) -> None:
    for member in env.cluster.members:
        member.denies = True

    outcome = env.verify(snapshot, up_to=VerificationLevel.CONSISTENT, live=True)

    assert results(outcome) == [STORED_PASSED, INTACT_PASSED]
    [skipped] = outcome.skipped
    assert skipped.level == VerificationLevel.CONSISTENT
    assert skipped.code == "etcd.denied"
    assert "denies access" in skipped.reason
    assert_still_verified(env, outcome)


@pytest.mark.parametrize(
    ("identities", "code"),
    [
        pytest.param((), IdentityMissing.code, id="no identity"),
        pytest.param(("age1mallory",), DecryptionFailed.code, id="wrong identity"),
    ],
)
def test_skips_the_higher_levels_if_it_cannot_decrypt(
    env: FakeEnvironment, snapshot: Snapshot, identities: tuple[str, ...], code: str
) -> None:
    env.decoder = FakeDecoder(identities=identities)

    outcome = env.verify(snapshot, up_to=VerificationLevel.CONSISTENT, live=True)

    assert results(outcome) == [STORED_PASSED]
    assert [skipped.level for skipped in outcome.skipped] == [VerificationLevel.INTACT, VerificationLevel.CONSISTENT]
    assert outcome.skipped[0].code == code
    assert_still_verified(env, outcome)


def test_skips_checks_for_an_unknown_stage_or_invalid_ids_in_the_manifest(
    env: FakeEnvironment, snapshot: Snapshot
) -> None:
    stages = snapshot.manifest.stages
    source = snapshot.manifest.source.replace(cluster_id="not hex", member_id="z" * 100)

    newer = env.verify(with_manifest(snapshot, stages=(*stages, stages[0].replace(name="brotli"))))
    invalid_ids = env.verify(with_manifest(snapshot, source=source), up_to=VerificationLevel.CONSISTENT, live=True)

    assert not newer.is_damaged
    assert newer.skipped[0].code == UnsupportedFormat.code
    assert [n.code for n in invalid_ids.skipped] == ["etcd.foreign_cluster"]


def test_denied_read_is_inconclusive_and_is_not_recorded(env: FakeEnvironment, snapshot: Snapshot) -> None:
    keys_before = env.store.keys
    env.store.fail("read", StoreDenied("access denied", subject="fake://"), times=10)

    outcome = env.verify(snapshot)

    assert results(outcome) == [(VerificationLevel.STORED, VerificationResult.INCONCLUSIVE)]
    assert not outcome.is_damaged
    assert env.store.keys == keys_before


@pytest.mark.parametrize("error_type", [StoreDenied, StoreMisconfigured, StoreFull, StoreUnreachable, ObjectLocked])
def test_returns_the_results_even_if_they_cannot_be_stored(
    env: FakeEnvironment, snapshot: Snapshot, error_type: type[EtcdDrError]
) -> None:
    env.store.fail("put", error_type("write failed", subject="fake://"), times=10)

    outcome = env.verify(snapshot)

    assert results(outcome) == [STORED_PASSED, INTACT_PASSED]
    assert outcome.store_error_message == "fake://: write failed"


def test_cancellation_leaves_no_scratch_files(env: FakeEnvironment, snapshot: Snapshot) -> None:
    env.store.on_first_chunk("read", lambda: env.cancellation.cancel("SIGTERM"))

    with pytest.raises(Cancelled):
        env.verify(snapshot)

    assert env.scratch.leftover_files == []


def test_verification_adds_the_expectations_that_an_older_manifest_lacks(env: FakeEnvironment) -> None:
    """Every new verification must repeat them, because the catalog reads only the newest verification."""
    env.set_database(replace(env.database, users={"root": fake_hash("before")}))
    taken = env.take_snapshot().snapshot
    older = taken.with_records(manifest=taken.manifest.replace(expects=None))

    first = env.verify(older).snapshot
    second = env.verify(first).snapshot

    assert older.expects is None
    assert first.expects is not None
    assert first.expects == second.expects
    assert first.expects.without_names() == taken.expects
    assert [verification.expects is not None for verification in second.verifications].count(True) == 2
    assert env.catalog.snapshots[0].expects == taken.expects


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out" / "snapshot.db"


def test_fetched_file_is_the_snapshot_with_its_trailer(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    """The file matches the output of `etcdctl snapshot save`, and only its owner can read it."""
    fetched = env.fetch(snapshot, target)

    assert fetched.path.read_bytes() == snapshot_file(env.database.to_bytes())
    assert fetched.digest == snapshot.manifest.plain_digest
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert [path.name for path in target.parent.iterdir()] == ["snapshot.db"]


def test_fetch_reports_corruption_as_damage_and_not_as_a_wrong_key(
    env: FakeEnvironment, snapshot: Snapshot, target: Path
) -> None:
    env.store.flip_bit(env.layout.data(snapshot.id), offset=300)

    with pytest.raises(SnapshotDamaged, match="the object has checksum"):
        env.fetch(snapshot, target)

    assert list(target.parent.iterdir()) == []


def test_fetch_of_a_truncated_object_leaves_no_file(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    env.store.truncate(env.layout.data(snapshot.id), size_bytes=300)

    with pytest.raises(SnapshotDamaged):
        env.fetch(snapshot, target)

    assert list(target.parent.iterdir()) == []


def test_fetch_of_a_missing_object_leaves_no_file(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    env.store.lose(env.layout.data(snapshot.id))

    with pytest.raises(ObjectMissing):
        env.fetch(snapshot, target)

    assert list(target.parent.iterdir()) == []


def test_interrupted_fetch_leaves_no_file(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    env.store.chunk_bytes = 1000
    env.store.faults.read_breaks_after_bytes = 2000

    with pytest.raises(StoreUnreachable):
        env.fetch(snapshot, target)

    assert list(target.parent.iterdir()) == []


def test_fetch_with_the_wrong_identity_leaves_no_file(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    env.decoder = FakeDecoder(identities=("age1mallory",))

    with pytest.raises(DecryptionFailed):
        env.fetch(snapshot, target)

    assert list(target.parent.iterdir()) == []


def test_fetch_overwrites_a_file_only_on_request(env: FakeEnvironment, snapshot: Snapshot, target: Path) -> None:
    target.write_bytes(b"mine")

    with pytest.raises(FileExists):
        env.fetch(snapshot, target)
    original_contents = target.read_bytes()
    env.fetch(snapshot, target, overwrite=True)

    assert original_contents == b"mine"
    assert target.stat().st_size == snapshot.manifest.database.size_bytes
