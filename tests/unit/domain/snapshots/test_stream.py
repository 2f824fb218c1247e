"""What a snapshot stream must be before a byte of it counts, and deadlines that grow with the database."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.snapshots.stream import CheckedStream, StreamCheck
from etcd_dr.errors import StreamBroken
from fakes.etcd_database import EtcdDatabase

DATA = EtcdDatabase.of_keys(50).to_bytes()
TRAILER = hashlib.sha256(DATA).digest()
ALL_OF_IT = {"received_bytes": len(DATA), "announced_bytes": len(DATA)}
Messages = list[tuple[bytes, int | None]]


def announced(data: bytes = DATA, *, size: int = 4096, trailer: bytes = TRAILER) -> Messages:
    """Return a stream as etcd sends it."""
    pieces = [data[at : at + size] for at in range(0, len(data), size)]
    sent, messages = 0, []
    for piece in pieces:
        sent += len(piece)
        messages.append((piece, len(data) - sent))
    return [*messages, (trailer, 0)] if trailer else messages


def run(messages: Messages) -> CheckedStream:
    check = StreamCheck(subject="https://m1:2379")
    for blob, remaining in messages:
        data = check.admit(blob, remaining)
        if data:
            check.digest(data)
    return check.finish()


def refusal(messages: Messages) -> Mapping[str, object]:
    """Return how many bytes had come when the stream was refused, and how many were announced."""
    with pytest.raises(StreamBroken) as raised:
        run(messages)
    assert raised.value.subject == "https://m1:2379"
    return raised.value.context


@given(size=st.integers(100, 40_000))
@example(size=1)
def test_whole_stream_gives_both_digests_wherever_its_messages_are_cut(size: int) -> None:
    """With announcements or without. The plain digest is that of the file with its trailer."""
    whole = DATA + TRAILER

    for checked in (
        run(announced(size=size)),
        run([(whole[at : at + size], None) for at in range(0, len(whole), size)]),
    ):
        assert (checked.data_bytes, checked.file_bytes) == (len(DATA), len(whole))
        assert checked.trailer_digest.hex == TRAILER.hex()
        assert checked.plain_digest.hex == hashlib.sha256(whole).hexdigest()


@given(cut=st.integers(0, len(DATA) + 31))
def test_every_truncation_is_refused(cut: int) -> None:
    """A stream that ends early with OK is never whole; where nothing was announced, the trailer tells."""
    kept, messages = 0, []
    for blob, remaining in announced():
        if piece := blob[: max(0, cut - kept)]:
            messages.append((piece, remaining))
        kept += len(blob)

    refusal(messages)
    refusal([((DATA + TRAILER)[:cut], None)])


@given(at=st.integers(0, len(DATA) + 31), bit=st.integers(0, 7))
def test_every_flipped_bit_is_refused(at: int, bit: int) -> None:
    whole = bytearray(DATA + TRAILER)
    whole[at] ^= 1 << bit

    refusal(announced(bytes(whole[:-32]), trailer=bytes(whole[-32:])))


def test_empty_message_is_harmless_only_where_nothing_is_to_come() -> None:
    """Some servers send one before the trailer; etcd sends them for ever when it cannot read its database."""
    messages = announced()

    assert run([*messages[:-1], (b"", 0), messages[-1]]).data_bytes == len(DATA)
    assert refusal([*messages[:3], (b"", 1000), *messages[3:]])["received_bytes"] == 3 * 4096


@pytest.mark.parametrize("off_by", [-4096, -1, 1, 4096])
def test_announcement_that_disagrees_with_the_count_is_refused(off_by: int) -> None:
    """From the second message on, what is still to come must be what the first one promised."""
    messages = announced()
    blob, remaining = messages[5]
    messages[5] = (blob, remaining + off_by)

    assert refusal(messages)["received_bytes"] == 6 * 4096


@pytest.mark.parametrize(
    ("messages", "counted"),
    [
        pytest.param([*announced(), *[(b"", 0)] * 200], ALL_OF_IT, id="empty messages without end"),
        pytest.param([*announced(), (b"x", 0)], ALL_OF_IT, id="a longer trailer"),
        pytest.param(announced(trailer=b""), ALL_OF_IT, id="no trailer"),
        pytest.param(announced(trailer=TRAILER[:31]), ALL_OF_IT, id="a shorter trailer"),
        pytest.param(
            [(DATA[:20480], 4096), (DATA[20480:28672], 0)],
            {"received_bytes": 28672, "announced_bytes": 24576},
            id="more data",
        ),
    ],
)
def test_stream_that_ends_otherwise_than_announced_is_refused(messages: Messages, counted: dict[str, int]) -> None:
    assert refusal(messages) == counted


@pytest.mark.parametrize("size", [0, 1, 512, 4096, 3 * 4096, 5 * 4096 - 512, 5 * 4096 + 1])
def test_data_of_impossible_size_is_refused(size: int) -> None:
    data = DATA[:size]

    refusal(announced(data, trailer=hashlib.sha256(data).digest()))


def test_data_that_is_no_database_is_refused_at_its_first_block() -> None:
    """A right digest over anything else is still not a snapshot."""
    data = b"GIF89a" + bytes(10 * 4096 - 6)
    check = StreamCheck(subject="https://m1:2379")

    block = check.admit(data[:4096], len(data) - 4096)
    with pytest.raises(StreamBroken):
        check.digest(block)


def test_large_database_gets_more_time_unless_a_total_is_set() -> None:
    """No fixed limit hides a size limit: five minutes, and five more for each GiB."""
    assert [SnapshotLimits().stream_deadline(size) for size in (0, 1, 8 << 30)] == [300, 600, 2700]
    assert SnapshotLimits(total_deadline=42).stream_deadline(8 << 30) == 42
    assert SnapshotLimits().hash_deadline(4 << 30) == 135


def test_hash_that_costs_a_copy_is_asked_of_one_member() -> None:
    """Each answer is the whole database once more; it may also be forgone."""
    wanted, unwanted = (SnapshotLimits().with_copy_hashing(is_enabled=is_wanted) for is_wanted in (True, False))

    assert (wanted.hashed_by, wanted.witness_count, wanted.hash_live_members) == ("copy", 1, True)
    assert not unwanted.hash_live_members
