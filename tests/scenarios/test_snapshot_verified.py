"""Stored snapshots are verified and fetched: damage is found and named, and nothing else is taken for damage."""

from __future__ import annotations

import stat
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationOrigin
from etcd_dr.errors import (
    Cancelled,
    DecryptionFailed,
    EtcdDrError,
    FileExists,
    IdentityMissing,
    ObjectMissing,
    SnapshotDamaged,
    StoreUnreachable,
    UnsupportedFormat,
)
from etcd_dr.workflows.snapshots.verify import VerifyOutcome
from fakes.etcd import snapshot_file
from fakes.login import fake_hash
from fakes.shorthand import changed
from rows import bend, rows
from scenarios.snapshot_world import SnapshotWorld


@pytest.fixture
def world(tmp_path: Path) -> SnapshotWorld:
    return SnapshotWorld(tmp_path)


@pytest.fixture
def taken(world: SnapshotWorld) -> Snapshot:
    return world.take().snapshot


def results(outcome: VerifyOutcome) -> str:
    return " ".join(f"{proof.level}:{proof.result}" for proof in outcome.verifications)


SOUND, COMPACTED = "stored:passed intact:passed", "cluster.write 999; cluster.compact 999"


def test_sound_snapshot_gets_new_proofs_from_the_stored_object_unless_it_is_a_dry_look(
    world: SnapshotWorld, taken: Snapshot
) -> None:
    keys = world.store.keys
    world.verify(taken, record=False)
    assert world.store.keys == keys

    outcome = world.verify(taken)

    intact = world.catalog.snapshots[0].newest_verifications[VerificationLevel.INTACT]
    assert (results(outcome), outcome.skipped, world.scratch.left_behind) == (SOUND, (), [])
    assert (intact.made_from, intact.at > taken.taken_at) == (VerificationOrigin.STORED_OBJECT, True)


def test_stored_alone_needs_neither_identity_nor_scratch(world: SnapshotWorld, taken: Snapshot) -> None:
    world.hold_keys()
    expected_before = len(world.scratch.expected)

    assert results(world.verify(taken, up_to=VerificationLevel.STORED)) == "stored:passed"
    assert len(world.scratch.expected) == expected_before


DAMAGE = {
    "one flipped bit": ("spoil flip_bit offset=500", "stored.digest"),
    "a short object": ("spoil truncate size_bytes=1000", "stored.size"),
    "a manifest whose data is gone": ("spoil lose", "stored.missing"),
}


@rows("orders, finding", DAMAGE)
def test_damage_fails_the_proof_and_marks_the_snapshot(
    world: SnapshotWorld, taken: Snapshot, orders: str, finding: str
) -> None:
    outcome = bend(world, orders).verify(taken)

    assert (results(outcome), outcome.verifications[0].findings, outcome.is_damaged) == (
        "stored:failed",
        (finding,),
        True,
    )
    assert [n.level for n in outcome.skipped] == [VerificationLevel.INTACT]
    assert (world.catalog.snapshots[0].is_damaged, world.catalog.snapshots[0].level) == (True, None)
    assert world.events.of("snapshot.verified")[0].level == "error"


def test_data_of_another_snapshot_is_found(world: SnapshotWorld, taken: Snapshot) -> None:
    """Swapped objects are each sound in themselves; the digest tells."""
    world.database.put(b"/registry/pods/default/new", b"new")
    world.share(world.database)
    other = world.take().snapshot
    world.store.plant(world.layout.data(taken.id), world.store.body(world.layout.data(other.id)))

    outcome = world.verify(taken)

    assert outcome.is_damaged


@pytest.mark.parametrize(
    "field", ["revision", "status_hash", "live_keys", "all_records", "compact_revision", "size_bytes"]
)
def test_number_of_the_manifest_that_the_database_contradicts_is_found(
    world: SnapshotWorld, taken: Snapshot, field: str
) -> None:
    """The size bounds what is unpacked; a database beyond it is a contradiction, not a full disk."""
    outcome = world.verify(changed(taken, database=taken.manifest.database.replace(**{field: 4711})))

    assert (results(outcome), outcome.is_damaged) == ("stored:passed intact:failed", True)
    assert field == "size_bytes" or any(
        each.startswith(f"manifest.{field}") for each in outcome.verifications[-1].findings
    )


# Orders; the proofs that are made where members are at hand; the code of the first one that is not, and words of why.
NO_DAMAGE = {
    "members that hold the revision agree": ("", f"{SOUND} consistent:passed", None, ""),
    "members have compacted past it": (COMPACTED, f"{SOUND} consistent:inconclusive", None, ""),
    "members are of a recovered cluster": ("cluster.cluster_id=0x1234", SOUND, "etcd.foreign_cluster", ""),
    "members refuse the login, and are not silent": ("set denies=True", SOUND, "etcd.denied", "denies access"),
    "no identity": ("hold_keys", "stored:passed", IdentityMissing.code, ""),
    "a wrong identity": ("hold_keys age1mallory", "stored:passed", DecryptionFailed.code, ""),
}


@rows("orders, made, code, words", NO_DAMAGE)
def test_what_is_no_damage(
    world: SnapshotWorld, taken: Snapshot, orders: str, made: str, code: str | None, words: str
) -> None:
    outcome = bend(world, orders).verify(taken, up_to=VerificationLevel.CONSISTENT, live=True)

    assert (results(outcome), outcome.is_damaged, world.catalog.snapshots[0].is_verified) == (made, False, True)
    assert [n.level for n in outcome.skipped] == [VerificationLevel.INTACT, VerificationLevel.CONSISTENT][
        len(outcome.verifications) - 1 :
    ]
    assert [(n.code, words in n.reason) for n in outcome.skipped[:1]] == ([(code, True)] if code else [])


def test_unknown_stage_and_hostile_ids_in_a_manifest_damage_nothing(world: SnapshotWorld, taken: Snapshot) -> None:
    stages, source = taken.manifest.stages, taken.manifest.source.replace(cluster_id="not hex", member_id="z" * 100)

    newer = world.verify(changed(taken, stages=(*stages, stages[0].replace(name="brotli"))))
    hostile = world.verify(changed(taken, source=source), up_to=VerificationLevel.CONSISTENT, live=True)

    assert (newer.is_damaged, newer.skipped[0].code) == (False, UnsupportedFormat.code)
    assert [n.code for n in hostile.skipped] == ["etcd.foreign_cluster"]


def test_store_that_cannot_be_read_leaves_the_question_open_and_unrecorded(
    world: SnapshotWorld, taken: Snapshot
) -> None:
    keys = world.store.keys

    outcome = bend(world, "fail_store read StoreDenied").verify(taken)

    assert (results(outcome), outcome.is_damaged, world.store.keys) == ("stored:inconclusive", False, keys)


@pytest.mark.parametrize(
    "error", ["StoreDenied", "StoreMisconfigured", "StoreFull", "StoreUnreachable", "ObjectLocked"]
)
def test_store_that_cannot_be_written_does_not_cost_the_verdict(
    world: SnapshotWorld, taken: Snapshot, error: str
) -> None:
    outcome = bend(world, f"fail_store put {error}").verify(taken)

    assert (results(outcome), outcome.store_error_message) == (SOUND, "fake://: the store will not")


def test_stop_in_the_middle_leaves_no_scratch(world: SnapshotWorld, taken: Snapshot) -> None:
    with pytest.raises(Cancelled):
        bend(world, "when read 'cancellation.cancel SIGTERM'").verify(taken)

    assert world.scratch.left_behind == []


def test_what_an_older_snapshot_expects_is_found_by_a_verification(world: SnapshotWorld) -> None:
    """Its manifest has no word of it. Each new proof has: of several, a catalogue reads only the newest."""
    world.share(replace(world.database, users={"root": fake_hash("before")}))
    taken = world.take().snapshot
    older = taken.with_records(manifest=taken.manifest.replace(expects=None))

    first = world.verify(older).snapshot
    second = world.verify(first).snapshot

    assert older.expects is None
    assert first.expects is not None
    assert first.expects == second.expects == taken.expects
    assert [proof.expects is not None for proof in second.verifications].count(True) == 2
    assert world.catalog.snapshots[0].expects == taken.expects


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out" / "snapshot.db"


def test_fetched_file_is_the_snapshot_with_its_trailer(world: SnapshotWorld, taken: Snapshot, target: Path) -> None:
    """It is what `etcdctl snapshot save` would have written, and nobody else may read it."""
    fetched = world.fetch(taken, target)

    assert fetched.path.read_bytes() == snapshot_file(world.database.to_bytes())
    assert fetched.digest == taken.manifest.plain_digest
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert [path.name for path in target.parent.iterdir()] == ["snapshot.db"]


NOT_FETCHED = {
    "changed bytes are not blamed on the key": (
        "spoil flip_bit offset=300",
        SnapshotDamaged,
        "the object has checksum",
    ),
    "a short object": ("spoil truncate size_bytes=300", SnapshotDamaged, ""),
    "a lost object": ("spoil lose", ObjectMissing, ""),
    "a read breaks off": ("store.chunk_bytes=1000; store.faults.read_breaks_after_bytes=2000", StoreUnreachable, ""),
    "a wrong identity": ("hold_keys age1mallory", DecryptionFailed, ""),
}


@rows("orders, kind, words", NOT_FETCHED)
def test_whatever_goes_wrong_no_file_appears(
    world: SnapshotWorld, taken: Snapshot, target: Path, orders: str, kind: type[EtcdDrError], words: str
) -> None:
    with pytest.raises(kind) as raised:
        bend(world, orders).fetch(taken, target)

    assert (words in raised.value.message, list(target.parent.iterdir())) == (True, [])


def test_existing_file_is_kept_unless_overwriting_is_asked_for(
    world: SnapshotWorld, taken: Snapshot, target: Path
) -> None:
    target.write_bytes(b"mine")

    with pytest.raises(FileExists):
        world.fetch(taken, target)
    kept = target.read_bytes()
    world.fetch(taken, target, overwrite=True)

    assert kept == b"mine"
    assert target.stat().st_size == taken.manifest.database.size_bytes
