"""What can go wrong while a snapshot is taken: each fault ends in a clear error and leaves nothing visible."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from etcd_dr.adapters.scratch import MemoryScratch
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
from rows import bend, rows
from scenarios.snapshot_world import SnapshotWorld

STREAM_FAULTS: dict[str, tuple[StreamFault, type[EtcdDrError]]] = {
    "member killed mid-stream": (DieAfter(40_000), MemberUnreachable),
    "stream stalled": (StallAfter(40_000), MemberTimeout),
    "stream truncated with OK": (TruncateAfter(40_000), StreamBroken),
    "truncated before the first byte": (TruncateAfter(0), StreamBroken),
    "endless empty messages": (EmptyMessagesAfter(40_000), StreamBroken),
    "wrong trailer": (WrongTrailer(), StreamBroken),
    "no trailer": (MissingTrailer(), StreamBroken),
    "a bit flipped on the way": (FlippedBit(at_byte=40_000), StreamBroken),
    "more bytes than announced": (WrongRemaining(-4096), StreamBroken),
    "fewer bytes than announced": (WrongRemaining(4096), StreamBroken),
}


@pytest.fixture
def world(tmp_path: Path) -> SnapshotWorld:
    return SnapshotWorld(tmp_path, keys=500)


@rows("fault, cause", STREAM_FAULTS)
def test_stream_fault_never_becomes_a_snapshot_and_the_next_member_serves(
    world: SnapshotWorld, fault: StreamFault, cause: type[EtcdDrError]
) -> None:
    world.set(stream_fault=fault)
    with pytest.raises(NoUsableMember) as raised:
        world.take()
    assert (isinstance(raised.value.__cause__, cause), len(raised.value.context)) == (True, 3)
    assert world.has_left_nothing

    for member in world.cluster.members:
        member.start()
    world.set("m1", "m3", stream_fault=None)
    outcome = world.take()

    assert outcome.source.observed.label == "m3"
    assert [(f.member, f.code) for f in outcome.failed_attempts] == [("m2", cause.code)]
    assert world.events.of("snapshot.attempt_failed")[-1].fields["member"] == "m2"
    assert (len(world.catalog.snapshots), world.catalog.uncommitted) == (1, ())


def test_named_member_that_fails_is_not_replaced(world: SnapshotWorld) -> None:
    """Who asked for one member gets its error, not another member's data."""
    world.cluster["m2"].stream_fault = WrongTrailer()

    with pytest.raises(StreamBroken) as raised:
        world.take(endpoint=world.cluster["m2"].endpoint)

    assert raised.value.subject == world.cluster["m2"].endpoint
    assert world.has_left_nothing


def test_only_address_is_tried_anew_when_its_connection_breaks(world: SnapshotWorld) -> None:
    """The member may be back, or the address leads to another one; a member that stays away is told as it was lost."""
    endpoint = world.cluster["m2"].endpoint
    world.cluster["m2"].stream_fault = DieAfter(40_000, comes_back=True)

    outcome = world.take(endpoint=endpoint)

    assert [f.code for f in outcome.failed_attempts] == [MemberUnreachable.code]
    world.cluster["m2"].stream_fault = DieAfter(40_000)
    with pytest.raises(MemberUnreachable, match="connection was lost"):
        world.take(endpoint=endpoint)


def test_attempts_are_bounded(world: SnapshotWorld) -> None:
    world.limit(attempts=2)
    world.set(stream_fault=WrongTrailer())

    with pytest.raises(NoUsableMember):
        world.take()

    assert len(world.events.of("snapshot.attempt_failed")) == 2


def test_whole_stream_that_carries_no_database_is_refused(world: SnapshotWorld) -> None:
    world.set(database=b"not a database at all " * 4000)

    with pytest.raises(NoUsableMember) as raised:
        world.take()

    assert (type(raised.value.__cause__), world.has_left_nothing) == (StreamBroken, True)


def test_damaged_database_is_taken_from_another_member(world: SnapshotWorld) -> None:
    """A member whose disk is bad sends a right trailer; only the examination tells, and the next member serves."""
    world.damage("m2")

    outcome = world.take()

    assert outcome.source.observed.label == "m3"
    assert [f.code for f in outcome.failed_attempts] == [SnapshotDamaged.code]
    assert world.catalog.uncommitted == ()


def test_two_damaged_members_end_the_run(world: SnapshotWorld) -> None:
    """Damage on two members is a finding of its own; the third is not read for it, and nothing is stored."""
    world.damage()

    with pytest.raises(SnapshotDamaged) as raised:
        world.take()

    assert raised.value.context["member"] == "m3"
    assert "snapshot list" in raised.value.next_step
    assert len(world.events.of("snapshot.attempt_failed")) == 2
    assert world.has_left_nothing


def test_diverged_replica_is_stored_and_recorded_as_failed(world: SnapshotWorld) -> None:
    """A sound copy of a cluster that falls apart may be the last one: it is kept, and never taken for proven."""
    world.cluster["m3"].diverge()

    outcome = world.take()

    [failed] = outcome.failed_verifications
    [snapshot] = world.catalog.snapshots
    assert failed.level is VerificationLevel.CONSISTENT
    assert failed.findings == ("hash.mismatch m3",)
    assert {w.member: w.live_hash == w.file_hash for w in failed.witnesses} == {"m2": True, "m3": False}
    assert snapshot.is_damaged
    assert not snapshot.is_verified
    assert world.events.of("snapshot.committed")[0].level == "error"


SIGTERM = "cancellation.cancel SIGTERM"
# Orders, the error, and words of its message.
ENDS = {
    "the store refuses the upload": ("fail_store begin_upload StoreDenied", StoreDenied, ""),
    "the store refuses a write": ("fail_store write StoreDenied", StoreDenied, ""),
    "the store dies in a part": ("store.faults.upload_dies_after_bytes=3000", StoreUnreachable, ""),
    "the store refuses to commit": ("fail_store commit StoreUnreachable", StoreUnreachable, ""),
    "the store is full": ("store.faults.capacity_bytes=3000", StoreFull, ""),
    "the store refuses a proof": ("when read 'fail_store put StoreDenied'", StoreDenied, ""),
    "the disk fills up": ("scratch.capacity_bytes=40000", LocalStorageFull, ""),
    "endpoints of two clusters are no choice": ("set m3 cluster_id=0x9999", ForeignCluster, ""),
    "a stop while receiving": (f"when write '{SIGTERM}'", Cancelled, ""),
    "a stop while members are asked is not their failure": (f"stop; {SIGTERM}", Cancelled, "SIGTERM"),
    "a stop while reading back takes the object back": (f"when read '{SIGTERM}'", Cancelled, "SIGTERM"),
}


@rows("orders, kind, words", ENDS)
def test_run_ends_without_trying_another_member_and_leaves_nothing(
    world: SnapshotWorld, orders: str, kind: type[EtcdDrError], words: str
) -> None:
    with pytest.raises(kind) as raised:
        bend(world, orders).take()

    assert words in raised.value.message
    assert not world.events.of("snapshot.attempt_failed")
    assert world.has_left_nothing


@pytest.mark.parametrize("kind", [NoUsableMember, TlsRefused])
def test_nobody_to_serve_is_told_with_a_reason_for_each(world: SnapshotWorld, kind: type[EtcdDrError]) -> None:
    """A client certificate that nobody accepts is a matter of TLS, with its own next step, not of sick members."""
    refusal = TlsRefused("unknown authority", next_step="Check the CA.")
    if kind is TlsRefused:
        world.set(errors={"read": refusal})
    else:
        world.stop()

    with pytest.raises(kind) as raised:
        world.take()

    assert (set(raised.value.context), world.has_left_nothing) == (set(world.cluster.endpoints), True)
    assert (raised.value.next_step == refusal.next_step) is (kind is TlsRefused)


def test_database_that_does_not_fit_into_memory_is_refused(world: SnapshotWorld) -> None:
    """Above the limit nothing is streamed at all, and the error says what to set."""
    world.scratch = MemoryScratch(limit_bytes=1000)

    with pytest.raises(LocalStorageFull) as raised:
        world.take()

    assert "scratch" in raised.value.next_step
    assert not any(method == "snapshot" for _, method in world.cluster.calls)


class CorruptingStore(FakeObjectStore):
    """Flips a bit of whatever is read for the first time, or cuts it."""

    cuts = False

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        if self.cuts:
            self.truncate(key, size_bytes=100)
        else:
            self.flip_bit(key, offset=100)
        return super().read(key)


@pytest.mark.parametrize("words", ["checksum of the object", "has 100 bytes"])
def test_store_that_corrupts_what_it_holds_is_found_before_the_commit(world: SnapshotWorld, words: str) -> None:
    """The object is read back; what differs never becomes a snapshot, and no other member is tried for it."""
    world.store = store = CorruptingStore(now=world.clock.now)
    store.cuts = "100" in words

    with pytest.raises(StoreError, match=words) as raised:
        world.take()

    assert raised.value.subject.startswith("fake://")
    assert not world.events.of("snapshot.attempt_failed")
    assert world.has_left_nothing


def test_store_that_cannot_be_read_leaves_the_question_open(world: SnapshotWorld) -> None:
    """Credentials that may write and not read are no damage: the snapshot exists and does not count as proven."""
    world.store.fail("read", StoreDenied("no right to read"))

    outcome = world.take()

    assert outcome.snapshot.newest_verifications[VerificationLevel.STORED].result is VerificationResult.INCONCLUSIVE
    assert not outcome.snapshot.is_verified
    assert not outcome.snapshot.is_damaged


def test_lost_answer_to_the_manifest_keeps_the_data(world: SnapshotWorld) -> None:
    """Once the manifest was tried it may have arrived, so its data stays for the sweep to judge."""
    world.store.fail_key("manifest.json", StoreUnreachable("no answer"))

    with pytest.raises(StoreUnreachable):
        world.take()

    assert (world.catalog.snapshots, [left.object_count for left in world.catalog.uncommitted]) == ((), [4])


def test_leftovers_of_killed_processes_are_swept_first(world: SnapshotWorld) -> None:
    """A scratch copy is a database in clear: the next run removes what a killed one left."""
    world.scratch.stale = ("etcd-dr-scratch-0123456789abcdef",)

    world.take()

    assert world.events.names[0] == "scratch.swept"
