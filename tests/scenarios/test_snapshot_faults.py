"""Faults while a snapshot is taken. A failed run raises a specific error and leaves no partial snapshot."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.adapters.scratch import MemoryScratch
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    ForeignCluster,
    LocalStorageFull,
    MemberTimeout,
    MemberUnreachable,
    NoUsableMember,
    SnapshotDamaged,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreUnreachable,
    StreamBroken,
    TlsRefused,
)
from fakes.etcd import (
    DieAfter,
    EmptyMessagesAfter,
    FlippedBit,
    MissingTrailer,
    StallAfter,
    StreamFault,
    TruncateAfter,
    WrongRemaining,
    WrongTrailer,
)
from fakes.object_store import FakeObjectStore

STREAM_FAULTS = [
    pytest.param(DieAfter(40_000), MemberUnreachable, id="member killed mid-stream"),
    pytest.param(StallAfter(40_000), MemberTimeout, id="stream stalled"),
    pytest.param(TruncateAfter(40_000), StreamBroken, id="stream truncated with OK"),
    pytest.param(TruncateAfter(0), StreamBroken, id="truncated before the first byte"),
    pytest.param(EmptyMessagesAfter(40_000), StreamBroken, id="endless empty messages"),
    pytest.param(WrongTrailer(), StreamBroken, id="wrong trailer"),
    pytest.param(MissingTrailer(), StreamBroken, id="no trailer"),
    pytest.param(FlippedBit(at_byte=40_000), StreamBroken, id="bit flipped in transit"),
    pytest.param(WrongRemaining(-4096), StreamBroken, id="more bytes than announced"),
    pytest.param(WrongRemaining(4096), StreamBroken, id="fewer bytes than announced"),
]


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=500)


@pytest.mark.parametrize(("fault", "cause"), STREAM_FAULTS)
def test_discards_a_broken_stream_and_tries_the_next_member(
    env: FakeEnvironment, fault: StreamFault, cause: type[EtcdDrError]
) -> None:
    for member in env.cluster.members:
        member.stream_fault = fault
    with pytest.raises(NoUsableMember) as raised:
        env.take_snapshot()
    assert isinstance(raised.value.__cause__, cause)
    assert len(raised.value.context) == 3
    assert env.has_no_leftovers

    for member in env.cluster.members:
        member.start()
    env.cluster["m1"].stream_fault = None
    env.cluster["m3"].stream_fault = None
    outcome = env.take_snapshot()

    assert outcome.source.observed.label == "m3"
    assert [(f.member, f.code) for f in outcome.failed_attempts] == [("m2", cause.code)]
    assert env.events.named("snapshot.attempt_failed")[-1].fields["member"] == "m2"
    assert len(env.catalog.snapshots) == 1
    assert env.catalog.uncommitted == ()


def test_does_not_fall_back_if_the_requested_member_fails(env: FakeEnvironment) -> None:
    env.cluster["m2"].stream_fault = WrongTrailer()

    with pytest.raises(StreamBroken) as raised:
        env.take_snapshot(endpoint=env.cluster["m2"].endpoint)

    assert raised.value.subject == env.cluster["m2"].endpoint
    assert env.has_no_leftovers


def test_retries_the_only_endpoint_after_a_lost_connection(env: FakeEnvironment) -> None:
    """The member may have restarted, or the endpoint may route to another member.

    If it stays down, the original error is raised.
    """
    endpoint = env.cluster["m2"].endpoint
    env.cluster["m2"].stream_fault = DieAfter(40_000, restarts=True)

    outcome = env.take_snapshot(endpoint=endpoint)

    assert [f.code for f in outcome.failed_attempts] == [MemberUnreachable.code]
    env.cluster["m2"].stream_fault = DieAfter(40_000)
    with pytest.raises(MemberUnreachable, match="connection was lost"):
        env.take_snapshot(endpoint=endpoint)


def test_attempts_are_bounded(env: FakeEnvironment) -> None:
    env.limits = SnapshotLimits(attempts=2)
    for member in env.cluster.members:
        member.stream_fault = WrongTrailer()

    with pytest.raises(NoUsableMember):
        env.take_snapshot()

    assert len(env.events.named("snapshot.attempt_failed")) == 2


def test_rejects_a_complete_stream_that_is_not_a_database(env: FakeEnvironment) -> None:
    for member in env.cluster.members:
        member.database = b"not a database at all " * 4000

    with pytest.raises(NoUsableMember) as raised:
        env.take_snapshot()

    assert type(raised.value.__cause__) is StreamBroken
    assert env.has_no_leftovers


def test_tries_the_next_member_if_the_database_is_corrupt(env: FakeEnvironment) -> None:
    """A member with a bad disk sends a valid trailer, so only the database check detects the damage."""
    env.cluster["m2"].corrupt_database()

    outcome = env.take_snapshot()

    assert outcome.source.observed.label == "m3"
    assert [f.code for f in outcome.failed_attempts] == [SnapshotDamaged.code]
    assert env.catalog.uncommitted == ()


def test_gives_up_after_two_corrupt_databases(env: FakeEnvironment) -> None:
    """Damage on two members is a problem to report in itself, so the third member is not tried."""
    for member in env.cluster.members:
        member.corrupt_database()

    with pytest.raises(SnapshotDamaged) as raised:
        env.take_snapshot()

    assert raised.value.context["member"] == "m3"
    assert "snapshot list" in raised.value.next_step
    assert len(env.events.named("snapshot.attempt_failed")) == 2
    assert env.has_no_leftovers


def test_diverged_replica_is_stored_and_recorded_as_failed(env: FakeEnvironment) -> None:
    """This may be the last snapshot of a failing cluster, so it is kept, but it does not count as verified."""
    env.cluster["m3"].diverge()

    outcome = env.take_snapshot()

    [failed] = outcome.failed_verifications
    [snapshot] = env.catalog.snapshots
    assert failed.level is VerificationLevel.CONSISTENT
    assert failed.findings == ("hash.mismatch m3",)
    assert {w.member: w.live_hash == w.file_hash for w in failed.witnesses} == {"m2": True, "m3": False}
    assert snapshot.is_damaged
    assert not snapshot.is_verified
    assert env.events.named("snapshot.committed")[0].level == "error"


def assert_aborted_cleanly(env: FakeEnvironment) -> None:
    """Assert that the run did not blame a member or try another, and left nothing to clean up."""
    assert not env.events.named("snapshot.attempt_failed")
    assert env.has_no_leftovers


@pytest.mark.parametrize(
    ("operation", "error_type"), [("begin_upload", StoreDenied), ("write", StoreDenied), ("commit", StoreUnreachable)]
)
def test_aborts_if_a_store_request_fails(env: FakeEnvironment, operation: str, error_type: type[StoreError]) -> None:
    env.store.fail(operation, error_type("request failed", subject="fake://"), times=10)

    with pytest.raises(error_type):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_the_upload_is_interrupted(env: FakeEnvironment) -> None:
    env.store.faults.upload_dies_after_bytes = 3000

    with pytest.raises(StoreUnreachable):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_the_store_is_full(env: FakeEnvironment) -> None:
    env.store.faults.capacity_bytes = 3000

    with pytest.raises(StoreFull):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_a_verification_cannot_be_stored(env: FakeEnvironment) -> None:
    denied = StoreDenied("access denied", subject="fake://")
    env.store.on_first_chunk("read", lambda: env.store.fail("put", denied, times=10))

    with pytest.raises(StoreDenied):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_the_scratch_disk_is_full(env: FakeEnvironment) -> None:
    env.scratch.capacity_bytes = 40_000

    with pytest.raises(LocalStorageFull):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_the_endpoints_belong_to_two_clusters(env: FakeEnvironment) -> None:
    env.cluster["m3"].cluster_id = 0x9999

    with pytest.raises(ForeignCluster):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_aborts_if_canceled_during_the_upload(env: FakeEnvironment) -> None:
    env.store.on_first_chunk("write", lambda: env.cancellation.cancel("SIGTERM"))

    with pytest.raises(Cancelled):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_cancellation_takes_precedence_over_unreachable_members(env: FakeEnvironment) -> None:
    env.cluster.stop("m1", "m2", "m3")
    env.cancellation.cancel("SIGTERM")

    with pytest.raises(Cancelled, match="SIGTERM"):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_deletes_the_uploaded_object_if_canceled_while_reading_it_back(env: FakeEnvironment) -> None:
    env.store.on_first_chunk("read", lambda: env.cancellation.cancel("SIGTERM"))

    with pytest.raises(Cancelled, match="SIGTERM"):
        env.take_snapshot()

    assert_aborted_cleanly(env)


def test_reports_a_reason_per_endpoint_if_all_members_are_down(env: FakeEnvironment) -> None:
    env.cluster.stop("m1", "m2", "m3")

    with pytest.raises(NoUsableMember) as raised:
        env.take_snapshot()

    assert set(raised.value.context) == set(env.cluster.endpoints)
    assert env.has_no_leftovers


def test_raises_the_tls_error_if_all_members_reject_the_certificate(env: FakeEnvironment) -> None:
    """The members are healthy, so the user needs the hint about TLS."""
    for member in env.cluster.members:
        member.errors["read"] = TlsRefused("unknown authority", next_step="Check the CA.")

    with pytest.raises(TlsRefused) as raised:
        env.take_snapshot()

    assert raised.value.next_step == "Check the CA."
    assert set(raised.value.context) == set(env.cluster.endpoints)
    assert env.has_no_leftovers


def test_rejects_a_database_above_the_memory_limit_before_streaming(env: FakeEnvironment) -> None:
    env.scratch = MemoryScratch(limit_bytes=1000)

    with pytest.raises(LocalStorageFull) as raised:
        env.take_snapshot()

    assert "scratch" in raised.value.next_step
    assert env.cluster.callees("snapshot") == []


class BitFlippingStore(FakeObjectStore):
    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        self.flip_bit(key, offset=100)
        return super().read(key)


class TruncatingStore(FakeObjectStore):
    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        self.truncate(key, size_bytes=100)
        return super().read(key)


@pytest.mark.parametrize(
    ("store_class", "message"), [(BitFlippingStore, "checksum of the object"), (TruncatingStore, "has 100 bytes")]
)
def test_detects_corruption_by_the_store_before_the_commit(
    env: FakeEnvironment, store_class: type[FakeObjectStore], message: str
) -> None:
    env.store = store_class(now=env.clock.now)

    with pytest.raises(StoreError, match=message) as raised:
        env.take_snapshot()

    assert raised.value.subject.startswith("fake://")
    assert_aborted_cleanly(env)


def test_write_only_credentials_produce_an_unverified_snapshot(env: FakeEnvironment) -> None:
    env.store.fail("read", StoreDenied("access denied"))

    outcome = env.take_snapshot()

    assert outcome.snapshot.newest_verifications[VerificationLevel.STORED].result is VerificationResult.INCONCLUSIVE
    assert not outcome.snapshot.is_verified
    assert not outcome.snapshot.is_damaged


def test_keeps_the_data_if_writing_the_manifest_times_out(env: FakeEnvironment) -> None:
    """The manifest may have been written, so only a later sweep can safely delete the data."""
    env.store.fail_key("manifest.json", StoreUnreachable("timed out"))

    with pytest.raises(StoreUnreachable):
        env.take_snapshot()

    assert env.catalog.snapshots == ()
    assert [entry.object_count for entry in env.catalog.uncommitted] == [4]
