"""Taking a snapshot: the choice of the source member, the hash comparison, and the stored objects.

A witness is a member whose HashKV result is compared with the snapshot. In all tests, m1 starts as the leader.
"""

from __future__ import annotations

import hashlib
import threading
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr import boltdb
from etcd_dr.adapters.scratch import MemoryScratch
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
from etcd_dr.errors import Busy, Cancelled, MemberTimeout
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.database import LiveHash, PlainFile, verify_consistent
from etcd_dr.workflows.snapshots.take import SnapshotOutcome
from fakes.codec import FakeEncoder
from fakes.etcd import FakeEtcdConnector, FakeEtcdMember, FakeSnapshotStream, snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.events import RecordingProgress
from fakes.object_store import FakeObjectStore


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=300)


def consistency_check(outcome: SnapshotOutcome) -> Verification:
    return outcome.snapshot.newest_verifications[VerificationLevel.CONSISTENT]


def test_probes_the_store_before_the_upload_is_committed(env: FakeEnvironment) -> None:
    """The probe's round trips overlap with the stream, and the store caches the result for the commit."""
    env.take_snapshot()

    operations = [operation for operation, _ in env.store.calls]
    assert operations.index("guarantees") < operations.index("commit")


def test_commits_three_verifications_and_writes_the_manifest_last(env: FakeEnvironment) -> None:
    """The run also logs one event and releases all connections, streams, uploads and scratch files."""
    outcome = env.take_snapshot()

    [snapshot] = env.catalog.snapshots
    [event] = env.events.named("snapshot.committed")
    folder = env.layout.folder(snapshot.id)
    writes = [key for operation, key in env.store.calls if operation in ("commit", "put") and key.startswith(folder)]
    assert snapshot.id == outcome.snapshot.id
    assert snapshot.is_verified
    assert outcome.failed_verifications == ()
    assert {
        verification.level: (verification.result, verification.made_from) for verification in snapshot.verifications
    } == {
        VerificationLevel.STORED: (VerificationResult.PASSED, VerificationOrigin.STORED_OBJECT),
        VerificationLevel.INTACT: (VerificationResult.PASSED, VerificationOrigin.SCRATCH),
        VerificationLevel.CONSISTENT: (VerificationResult.PASSED, VerificationOrigin.SCRATCH),
    }
    assert writes[0] == env.layout.data(snapshot.id)
    assert writes[4:] == [env.layout.manifest(snapshot.id)]
    assert event.level == "info"
    assert event.fields["snapshot_id"] == str(snapshot.id)
    assert event.fields["revision"] == env.database.revision
    assert event.fields["proven"] == "consistent"
    assert env.scratch.leftover_files == list(env.store.unfinished_uploads("")) == []
    assert not +env.cluster.open_connections
    assert not +env.cluster.open_streams


def test_manifest_contains_the_facts_required_for_recovery(env: FakeEnvironment) -> None:
    plain = snapshot_file(env.database.to_bytes())

    manifest = env.take_snapshot(labels={"site": "fra"}).snapshot.manifest

    stored = env.store.body(env.layout.data(manifest.snapshot_id))
    database = manifest.database
    assert database.revision == env.database.revision
    assert database.live_keys == 300
    assert database.size_bytes == len(plain)
    assert manifest.plain_digest.hex == hashlib.sha256(plain).hexdigest()
    assert manifest.trailer_digest.hex == plain[-32:].hex()
    assert manifest.stored_digest.hex == hashlib.sha256(stored).hexdigest()
    assert manifest.stored_size_bytes == len(stored)
    assert [stage.name for stage in manifest.stages] == ["zstd", "age"]
    assert {m.name for m in manifest.topology} == {"m1", "m2", "m3"}
    assert manifest.source.cluster_id == format_etcd_id(env.cluster.cluster_id)
    assert manifest.labels == {"site": "fra"}
    assert manifest.fencing == 7
    assert manifest.commit == "conditional"


def assert_taken_from(env: FakeEnvironment, outcome: SnapshotOutcome, source: str, *, has_quorum: bool = True) -> None:
    """Assert that only `source` streamed a snapshot, that it is verified, and that lost quorum causes a warning."""
    assert outcome.source.observed.label == source
    assert env.cluster.callees("snapshot") == [source]
    assert outcome.snapshot.is_verified
    assert outcome.choice.has_quorum is has_quorum
    assert any("no quorum" in warning for warning in outcome.warnings) is not has_quorum


def assert_witnesses(env: FakeEnvironment, outcome: SnapshotOutcome, names: list[str]) -> None:
    """Assert that exactly these members were queried for their hash, and that all hashes match the snapshot."""
    verification = consistency_check(outcome)
    assert verification.result is VerificationResult.PASSED
    assert sorted(witness.member for witness in verification.witnesses) == names
    assert sorted(env.cluster.callees("hash_kv")) == names


def time_out_hash_requests(env: FakeEnvironment, *names: str) -> None:
    for name in names:
        member = env.cluster[name]
        member.errors["hash_kv"] = MemberTimeout("timed out after 15 s", subject=member.endpoint)


def test_prefers_followers_to_the_leader(env: FakeEnvironment) -> None:
    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_prefers_a_learner_because_it_does_not_vote(env: FakeEnvironment) -> None:
    env.cluster.add_learner("l1")
    env.set_database(env.database)

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "l1")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_uses_the_requested_member_even_if_it_is_the_leader(env: FakeEnvironment) -> None:
    outcome = env.take_snapshot(endpoint=env.cluster["m1"].endpoint)

    assert_taken_from(env, outcome, "m1")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_tolerates_a_leader_change(env: FakeEnvironment) -> None:
    for member in env.cluster.members:
        member.leader_changes = 1

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_single_member_is_its_own_witness(env: FakeEnvironment) -> None:
    env.cluster.members = [env.cluster["m1"]]

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m1")
    assert_witnesses(env, outcome, ["m1"])


def test_discovers_witnesses_that_are_not_configured(env: FakeEnvironment) -> None:
    env.connector = FakeEtcdConnector(env.cluster, endpoints=[env.cluster["m2"].endpoint])

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_leader_is_a_witness_if_the_other_follower_is_down(env: FakeEnvironment) -> None:
    env.cluster.stop("m3")

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m1", "m2"])


def test_later_writes_do_not_affect_the_hash_comparison(env: FakeEnvironment) -> None:
    env.store.on_first_chunk("read", lambda: env.cluster.write(500))

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_works_with_in_memory_scratch_space(env: FakeEnvironment) -> None:
    env.scratch = MemoryScratch(limit_bytes=1_000_000)

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_only_one_other_follower_hashes_a_large_database(env: FakeEnvironment) -> None:
    env.limits = SnapshotLimits(hash_max_bytes=1000)

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert_witnesses(env, outcome, ["m3"])


def test_inconclusive_check_of_a_large_database_mentions_the_size_setting(env: FakeEnvironment) -> None:
    env.limits = SnapshotLimits(hash_max_bytes=1000)
    time_out_hash_requests(env, "m2", "m3")

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert consistency_check(outcome).result is VerificationResult.INCONCLUSIVE
    assert "snapshot.hash_max_bytes" in consistency_check(outcome).detail


def test_keeps_the_snapshot_if_all_hash_requests_time_out(env: FakeEnvironment) -> None:
    time_out_hash_requests(env, "m1", "m2", "m3")

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m2")
    assert consistency_check(outcome).result is VerificationResult.INCONCLUSIVE
    assert "timed out after 15 s" in consistency_check(outcome).detail


def test_saves_the_last_surviving_member(env: FakeEnvironment) -> None:
    env.cluster.stop("m1", "m2")

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m3", has_quorum=False)
    assert consistency_check(outcome).result is VerificationResult.INCONCLUSIVE


def test_uses_the_highest_applied_index_without_quorum(env: FakeEnvironment) -> None:
    env.cluster.stop("m1")
    for member in env.cluster.members:
        member.is_partitioned = True
    env.cluster["m2"].raft_applied_index = 5

    outcome = env.take_snapshot()

    assert_taken_from(env, outcome, "m3", has_quorum=False)
    assert_witnesses(env, outcome, ["m2", "m3"])


def test_skips_a_member_that_is_busy_with_another_operation(env: FakeEnvironment) -> None:
    member = env.cluster["m2"]

    with env.guard.hold(env.cluster.cluster_id, member.id, operation="a defragmentation", subject=member.endpoint):
        outcome = env.take_snapshot()

    assert outcome.source.observed.label == "m3"
    assert [failed.code for failed in outcome.failed_attempts] == [Busy.code]


def test_manifest_records_an_unconditional_commit(env: FakeEnvironment) -> None:
    env.store = FakeObjectStore(put_if_absent=False, now=env.clock.now)

    outcome = env.take_snapshot()

    assert outcome.snapshot.manifest.commit == "unconditional"
    assert env.events.named("store.unconditional_commit")


def test_stores_the_raw_file_without_compression_and_encryption(env: FakeEnvironment) -> None:
    """etcdutl can restore this object directly."""
    env.encoder = FakeEncoder(compress=False)

    outcome = env.take_snapshot()

    stored = env.store.body(env.layout.data(outcome.snapshot.id))
    assert stored == snapshot_file(env.database.to_bytes())
    assert outcome.snapshot.manifest.stages == ()


def test_slow_store_does_not_hold_the_stream_open(env: FakeEnvironment) -> None:
    """An open stream holds a read transaction on the member, so it must finish even while the upload is blocked."""
    streams_open_at_first_write: list[int] = []
    stream_closed = threading.Event()

    class WatchedStream(FakeSnapshotStream):
        def __exit__(self, *failure: Any) -> None:
            super().__exit__(*failure)
            stream_closed.set()

    class WatchedMember(FakeEtcdMember):
        def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeSnapshotStream:
            stream = super().snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)
            stream.__class__ = WatchedStream
            return stream

    def block_until_stream_closes(operation: str, key: str) -> None:
        if operation == "write" and not streams_open_at_first_write:
            assert stream_closed.wait(30)
            streams_open_at_first_write.append(sum(env.cluster.open_streams.values()))

    env.connector.client_class = WatchedMember
    env.store.faults.on_chunk = block_until_stream_closes

    env.take_snapshot()

    assert streams_open_at_first_write == [0]


def test_hashes_the_file_with_the_compact_revision_of_the_witness(env: FakeEnvironment) -> None:

    class Compacting(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            env.cluster.compact(env.database.revision - 50)
            return super().hash_kv(revision=revision, deadline=deadline)

    env.connector.client_class = Compacting

    verification = consistency_check(env.take_snapshot())

    assert verification.passed
    assert any(w.compact_revision == env.database.revision - 50 for w in verification.witnesses)


def test_early_witness_suffices_after_a_compaction_past_the_snapshot(env: FakeEnvironment) -> None:
    """One follower is queried during the transfer, before a compaction can remove the snapshot's revision."""

    class Racing(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            response = super().hash_kv(revision=revision, deadline=deadline)
            compact_past_the_snapshot(env)
            return response

    env.connector.client_class = Racing

    verification = consistency_check(env.take_snapshot())

    assert verification.passed
    assert [(w.member, w.revision) for w in verification.witnesses] == [("m3", env.database.revision)]


def compact_past_the_snapshot(env: FakeEnvironment) -> None:
    env.cluster.write(100)
    env.cluster.compact(env.cluster["m1"].revision)


def test_early_witness_retries_its_read_after_a_leader_change(env: FakeEnvironment) -> None:
    """Without the retry, the compaction would leave no member that can hash the snapshot's revision."""
    has_responded = threading.Event()

    class Elected(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            response = super().hash_kv(revision=revision, deadline=deadline)
            has_responded.set()
            return response

        def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeSnapshotStream:
            env.cluster["m3"].leader_changes = 1
            return super().snapshot(stall_deadline=stall_deadline, total_deadline=total_deadline)

    class CompactedAfterwards(RecordingProgress):
        def begin(self, phase: str, *, total_bytes: int | None) -> None:
            if phase == "examining":
                has_responded.wait(60)
                compact_past_the_snapshot(env)

    env.connector.client_class = Elected
    env.progress = CompactedAfterwards()

    verification = consistency_check(env.take_snapshot())

    assert verification.passed, verification.detail
    assert env.cluster["m3"].leader_changes == 0


def test_lagging_witness_catches_up_with_a_linearizable_read(env: FakeEnvironment) -> None:
    lagging = env.cluster["m3"]
    lagging_revision = lagging.revision - 10

    class CatchingUp(FakeEtcdMember):
        def read(self, *, linearizable: bool, deadline: float) -> int:
            revision = super().read(linearizable=linearizable, deadline=deadline)
            if self.endpoint == lagging.endpoint and env.progress.phases:
                lagging.revision = revision
            return revision

    lagging.revision = lagging_revision
    env.connector.client_class = CatchingUp

    verification = consistency_check(env.take_snapshot())

    assert verification.passed
    assert "m3" in {w.member for w in verification.witnesses}


def test_repeats_the_request_if_etcd_returns_a_cached_compaction_hash(env: FakeEnvironment) -> None:
    """At a compaction's revision, etcd 3.5.5+ returns the hash that it computed during that compaction.

    This hash is based on the previous compact revision, so it cannot be compared.
    """
    database = EtcdDatabase.with_keys(300)
    database.put(b"/registry/pods/default/pod-000001", b"changed")
    database.compact(database.revision)
    env.set_database(database)

    class Remembering(FakeEtcdMember):
        def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
            if revision == database.revision:
                return HashKv(0xDEADBEEF, revision, 5)
            return super().hash_kv(revision=revision, deadline=deadline)

    env.connector.client_class = Remembering

    verification = consistency_check(env.take_snapshot())

    assert verification.passed
    assert {w.compact_revision for w in verification.witnesses} == {database.compact_revision}


def test_hash_comparison_can_be_disabled(env: FakeEnvironment) -> None:
    env.limits = SnapshotLimits(hash_live_members=False)

    outcome = env.take_snapshot()

    assert VerificationLevel.CONSISTENT not in outcome.snapshot.newest_verifications
    assert not any(method == "hash_kv" for _, method in env.cluster.calls)


def test_hashing_the_file_can_be_canceled(env: FakeEnvironment, tmp_path: Path) -> None:
    """Hashing a large file is slow and must not delay a shutdown."""
    path = tmp_path / "plain.db"
    path.write_bytes(env.database.to_bytes())
    file = PlainFile(path, Digest.of_sha256(bytes(32)), VerificationOrigin.SCRATCH)
    status = boltdb.examine(path, with_hash_kv=True).status
    assert status is not None
    hashed = HashKv(1, status.current_revision - 10, status.compact_revision)
    env.cancellation.cancel("SIGINT")

    with observe_members(env.connector, deadline=1.0) as live, pytest.raises(Cancelled):
        verify_consistent(
            file,
            status,
            live,
            cluster_id=env.cluster.cluster_id,
            source_id=None,
            early=lambda: LiveHash(live.members[0], hashed),
            limits=env.limits,
            context=env.context,
        )
