"""Taking a snapshot: who serves it, who witnesses it while members write, compact and lag, and what is then stored."""

from __future__ import annotations

import hashlib
import threading
from pathlib import Path
from typing import Any

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.verification import (
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.errors import Busy, Cancelled
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.database import LiveHash, PlainFile, verify_consistent
from etcd_dr.workflows.snapshots.take import SnapshotOutcome
from fakes.codec import FakeEncoder
from fakes.etcd import FakeEtcdMember, FakeSnapshotStream, snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.events import RecordingProgress
from fakes.object_store import FakeObjectStore
from rows import bend, rows
from scenarios.snapshot_world import SnapshotWorld


def consistent(outcome: SnapshotOutcome) -> Verification:
    return outcome.snapshot.newest_verifications[VerificationLevel.CONSISTENT]


def test_snapshot_is_committed_with_three_proofs_and_the_manifest_last(world: SnapshotWorld) -> None:
    """No connection, stream, upload or scratch file outlives the run, and one line tells how it went."""
    outcome = world.take()

    [snapshot], [line] = world.catalog.snapshots, world.events.of("snapshot.committed")
    folder = world.layout.folder(snapshot.id)
    writes = [key for operation, key in world.store.calls if operation in ("commit", "put") and key.startswith(folder)]
    assert (snapshot.id, snapshot.is_verified, outcome.failed_verifications) == (outcome.snapshot.id, True, ())
    assert {proof.level: (proof.result, proof.made_from) for proof in snapshot.verifications} == {
        VerificationLevel.STORED: (VerificationResult.PASSED, VerificationOrigin.STORED_OBJECT),
        VerificationLevel.INTACT: (VerificationResult.PASSED, VerificationOrigin.SCRATCH),
        VerificationLevel.CONSISTENT: (VerificationResult.PASSED, VerificationOrigin.SCRATCH),
    }
    assert (writes[0], writes[4:]) == (world.layout.data(snapshot.id), [world.layout.manifest(snapshot.id)])
    assert (line.level, line.fields["snapshot_id"]) == ("info", str(snapshot.id))
    assert (line.fields["revision"], line.fields["proven"]) == (world.database.revision, "consistent")
    assert world.scratch.left_behind == list(world.store.unfinished_uploads("")) == []
    assert not +world.cluster.open_connections
    assert not +world.cluster.open_streams


def test_manifest_holds_what_recovery_needs(world: SnapshotWorld) -> None:
    plain = snapshot_file(world.database.to_bytes())

    manifest = world.take(labels={"site": "fra"}).snapshot.manifest

    stored, database = world.store.body(world.layout.data(manifest.snapshot_id)), manifest.database
    assert (database.revision, database.live_keys, database.size_bytes) == (world.database.revision, 300, len(plain))
    assert manifest.plain_digest.hex == hashlib.sha256(plain).hexdigest()
    assert manifest.trailer_digest.hex == plain[-32:].hex()
    assert (manifest.stored_digest.hex, manifest.stored_size_bytes) == (hashlib.sha256(stored).hexdigest(), len(stored))
    assert [stage.name for stage in manifest.stages] == ["zstd", "age"]
    assert {m.name for m in manifest.topology} == {"m1", "m2", "m3"}
    assert manifest.source.cluster_id == format_etcd_id(world.cluster.cluster_id)
    assert (manifest.labels, manifest.fencing, manifest.commit) == ({"site": "fra"}, 7, "conditional")


LARGE, APART = "limit hash_max_bytes=1000", "stop m1; set is_partitioned=True"
# Orders; who serves; who is asked for a hash and agrees, or words of why the comparison stays open. m1 leads.
SITUATIONS = {
    "a follower serves, and the leader is left alone": ("", "m2", ["m2", "m3"]),
    "a learner carries no votes, so it serves": ("add_learner l1", "l1", ["m2", "m3"]),
    "who names a member gets it, the leader too": ("ask_for m1", "m1", ["m2", "m3"]),
    "an election that ends meanwhile costs nothing": ("set leader_changes=1", "m2", ["m2", "m3"]),
    "a single member is its own witness": ("shrink", "m1", ["m1"]),
    "members that nobody configured witness": ("configure m2", "m2", ["m2", "m3"]),
    "the leader witnesses where nobody else can": ("stop m3", "m2", ["m1", "m2"]),
    "writes after the snapshot do not matter": ("when read 'cluster.write 500'", "m2", ["m2", "m3"]),
    "memory serves where no disk may be used": ("use_memory 1000000", "m2", ["m2", "m3"]),
    "a large database holds up one other follower": (LARGE, "m2", ["m3"]),
    "a large database names the setting": (f"{LARGE}; silence hash_kv m2 m3", "m2", "snapshot.hash_max_bytes"),
    "nobody answers, and the snapshot stands": ("silence hash_kv", "m2", "no answer within 15 s"),
    "the survivor without quorum is saved": ("stop m1 m2", "m3", ""),
    "without quorum the most advanced serves": (f"{APART}; set m2 raft_applied_index=5", "m3", ["m2", "m3"]),
}


@rows("orders, source, witnesses", SITUATIONS)
def test_who_serves_and_who_witnesses(
    world: SnapshotWorld, orders: str, source: str, witnesses: list[str] | str
) -> None:
    outcome = bend(world, orders).take(**world.order)

    proof, calls = consistent(outcome), [(world.cluster.at(at).name, method) for at, method in world.cluster.calls]
    assert (outcome.source.observed.label, outcome.snapshot.is_verified) == (source, True)
    assert [name for name, method in calls if method == "snapshot"] == [source]
    assert outcome.choice.has_quorum == ("stop m1" not in orders) != any("no quorum" in w for w in outcome.warnings)
    if isinstance(witnesses, str):
        assert (proof.result, witnesses in proof.detail) == (VerificationResult.INCONCLUSIVE, True)
    else:
        assert (proof.result, sorted(each.member for each in proof.witnesses)) == (VerificationResult.PASSED, witnesses)
        assert sorted(name for name, method in calls if method == "hash_kv") == witnesses


def test_member_at_work_is_passed_over(world: SnapshotWorld) -> None:
    """A member that this process works on already is left alone, and the next one serves."""
    member = world.cluster["m2"]

    with world.guard.hold(world.cluster.cluster_id, member.id, operation="a defragmentation", subject=member.endpoint):
        outcome = world.take()

    assert outcome.source.observed.label == "m3"
    assert [failed.code for failed in outcome.failed_attempts] == [Busy.code]


def test_store_without_conditional_writes_is_named_in_the_manifest(world: SnapshotWorld) -> None:
    world.store = FakeObjectStore(put_if_absent=False, now=world.clock.now)

    outcome = world.take()

    assert outcome.snapshot.manifest.commit == "unconditional"
    assert world.events.of("store.unconditional_commit")


def test_plain_store_is_possible(world: SnapshotWorld) -> None:
    """Without stages the object is the very file that etcdutl takes."""
    world.encoder = FakeEncoder(compress=False)

    outcome = world.take()

    stored = world.store.body(world.layout.data(outcome.snapshot.id))
    assert stored == snapshot_file(world.database.to_bytes())
    assert outcome.snapshot.manifest.stages == ()


def test_slow_store_does_not_hold_the_stream_open(world: SnapshotWorld) -> None:
    """An open stream pins a transaction on its member, so it ends although the store takes nothing yet."""
    streams_open_at_first_write: list[int] = []
    stream_has_ended = threading.Event()

    class WatchedStream(FakeSnapshotStream):
        def __exit__(self, *failure: Any) -> None:
            super().__exit__(*failure)
            stream_has_ended.set()

    class WatchedMember(FakeEtcdMember):
        def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeSnapshotStream:
            stream = super().snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)
            stream.__class__ = WatchedStream
            return stream

    def take_nothing_until_then(operation: str, key: str) -> None:
        if operation == "write" and not streams_open_at_first_write:
            assert stream_has_ended.wait(30)
            streams_open_at_first_write.append(sum(world.cluster.open_streams.values()))

    world.answer_as(WatchedMember)
    world.store.faults.on_chunk = take_nothing_until_then

    world.take()

    assert streams_open_at_first_write == [0]


def test_compaction_below_the_files_revision_is_followed(world: SnapshotWorld) -> None:
    """The file is hashed with the compact revision that the member answers with."""

    class Compacting(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            world.cluster.compact(world.database.revision - 50)
            return super().hash_kv(revision=revision, deadline=deadline)

    world.answer_as(Compacting)

    proof = consistent(world.take())

    assert proof.passed
    assert any(w.compact_revision == world.database.revision - 50 for w in proof.witnesses)


def test_compaction_past_the_files_revision_leaves_the_early_witness(world: SnapshotWorld) -> None:
    """One follower is asked while the stream runs, so a compaction that overtakes the snapshot costs nothing."""

    class Racing(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            answer = super().hash_kv(revision=revision, deadline=deadline)
            overtake(world)
            return answer

    world.answer_as(Racing)

    proof = consistent(world.take())

    assert proof.passed
    assert [(w.member, w.revision) for w in proof.witnesses] == [("m3", world.database.revision)]


def overtake(world: SnapshotWorld) -> None:
    world.cluster.write(100)
    world.cluster.compact(world.cluster["m1"].revision)


def test_early_witness_answers_through_an_election(world: SnapshotWorld) -> None:
    """The read with which it catches up is cut off by a new leader, and asked once more: later nobody could answer."""
    has_answered = threading.Event()

    class Elected(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            answer = super().hash_kv(revision=revision, deadline=deadline)
            has_answered.set()
            return answer

        def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeSnapshotStream:
            world.cluster["m3"].leader_changes = 1
            return super().snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)

    class CompactedAfterwards(RecordingProgress):
        def begin(self, phase: str, *, total_bytes: int | None) -> None:
            if phase == "examining":
                has_answered.wait(60)
                overtake(world)

    world.answer_as(Elected)
    world.progress = CompactedAfterwards()

    proof = consistent(world.take())

    assert proof.passed, proof.detail
    assert world.cluster["m3"].leader_changes == 0


def test_member_that_lags_is_made_to_catch_up(world: SnapshotWorld) -> None:
    """A witness behind the file's revision serves a linearizable read, and then its hash."""
    lagging = world.cluster["m3"]
    behind = lagging.revision - 10

    class CatchingUp(FakeEtcdMember):
        def read(self, *, linearizable: bool, deadline: float) -> int:
            revision = super().read(linearizable=linearizable, deadline=deadline)
            if self.endpoint == lagging.endpoint and world.progress.phases:
                lagging.revision = revision
            return revision

    lagging.revision = behind
    world.answer_as(CatchingUp)

    proof = consistent(world.take())

    assert proof.passed
    assert "m3" in {w.member for w in proof.witnesses}


def test_hash_kept_from_a_compaction_is_asked_for_again(world: SnapshotWorld) -> None:
    """etcd 3.5.5+ answers at a compaction's revision with the hash made during it, one compaction too old to compare."""
    database = EtcdDatabase.of_keys(300)
    database.put(b"/registry/pods/default/pod-000001", b"changed")
    database.compact(database.revision)
    world.share(database)

    class Remembering(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            if revision == database.revision:
                return HashKv(0xDEADBEEF, revision, 5)
            return super().hash_kv(revision=revision, deadline=deadline)

    world.answer_as(Remembering)

    proof = consistent(world.take())

    assert proof.passed
    assert {w.compact_revision for w in proof.witnesses} == {database.compact_revision}


def test_members_are_left_alone_on_request(world: SnapshotWorld) -> None:
    world.limits = SnapshotLimits(hash_live_members=False)

    outcome = world.take()

    assert VerificationLevel.CONSISTENT not in outcome.snapshot.newest_verifications
    assert not any(method == "hash_kv" for _, method in world.cluster.calls)


def test_wish_to_stop_is_heard_while_the_file_is_hashed(world: SnapshotWorld, tmp_path: Path) -> None:
    """Hashing a large file takes a while, and nobody waits for its end."""
    path = tmp_path / "plain.db"
    path.write_bytes(world.database.to_bytes())
    file = PlainFile(path, Digest.of_sha256(bytes(32)), VerificationOrigin.SCRATCH)
    status = boltdb.examine(path, with_hash_kv=True).status
    assert status is not None
    hashed = HashKv(1, status.current_revision - 10, status.compact_revision)
    world.cancellation.cancel("a person stopped it")

    with observe_members(world.connector, deadline=1.0) as live, pytest.raises(Cancelled):
        verify_consistent(
            file,
            status,
            live,
            cluster_id=world.cluster.cluster_id,
            source_id=None,
            early=lambda: LiveHash(live.members[0], hashed),
            limits=world.limits,
            context=world.context,
        )
