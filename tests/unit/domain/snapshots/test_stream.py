"""Validation of a snapshot stream, and timeouts that scale with the database size."""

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

DATA = EtcdDatabase.with_keys(50).to_bytes()
TRAILER = hashlib.sha256(DATA).digest()
ALL_DATA_RECEIVED = {"received_bytes": len(DATA), "announced_bytes": len(DATA)}
Messages = list[tuple[bytes, int | None]]


def etcd_messages(data: bytes = DATA, *, size: int = 4096, trailer: bytes = TRAILER) -> Messages:
    """Return a stream as etcd sends it."""
    pieces = [data[at : at + size] for at in range(0, len(data), size)]
    sent = 0
    messages = []
    for piece in pieces:
        sent += len(piece)
        messages.append((piece, len(data) - sent))
    return [*messages, (trailer, 0)] if trailer else messages


def check_stream(messages: Messages) -> CheckedStream:
    check = StreamCheck(subject="https://m1:2379")
    for blob, remaining in messages:
        data = check.admit(blob, remaining)
        if data:
            check.digest(data)
    return check.finish()


def assert_rejected(messages: Messages) -> Mapping[str, object]:
    """Assert that the stream is rejected, and return the received and announced byte counts from the error."""
    with pytest.raises(StreamBroken) as raised:
        check_stream(messages)
    assert raised.value.subject == "https://m1:2379"
    return raised.value.context


@given(size=st.integers(100, 40_000))
@example(size=1)
def test_digests_do_not_depend_on_message_boundaries(size: int) -> None:
    """`remaining_bytes` is optional. The plain digest covers the data and the trailer."""
    contents = DATA + TRAILER

    for checked in (
        check_stream(etcd_messages(size=size)),
        check_stream([(contents[at : at + size], None) for at in range(0, len(contents), size)]),
    ):
        assert checked.data_bytes == len(DATA)
        assert checked.file_bytes == len(contents)
        assert checked.trailer_digest.hex == TRAILER.hex()
        assert checked.plain_digest.hex == hashlib.sha256(contents).hexdigest()


@given(cut=st.integers(0, len(DATA) + 31))
def test_rejects_every_truncation(cut: int) -> None:
    """Without `remaining_bytes`, the truncation is detected by the trailer."""
    offset = 0
    messages = []
    for blob, remaining in etcd_messages():
        if piece := blob[: max(0, cut - offset)]:
            messages.append((piece, remaining))
        offset += len(blob)

    assert_rejected(messages)
    assert_rejected([((DATA + TRAILER)[:cut], None)])


@given(at=st.integers(0, len(DATA) + 31), bit=st.integers(0, 7))
def test_rejects_every_flipped_bit(at: int, bit: int) -> None:
    contents = bytearray(DATA + TRAILER)
    contents[at] ^= 1 << bit

    assert_rejected(etcd_messages(bytes(contents[:-32]), trailer=bytes(contents[-32:])))


def test_allows_an_empty_message_only_after_all_data() -> None:
    """Some servers send one before the trailer. etcd sends them forever if it cannot read its database."""
    messages = etcd_messages()

    assert check_stream([*messages[:-1], (b"", 0), messages[-1]]).data_bytes == len(DATA)
    assert assert_rejected([*messages[:3], (b"", 1000), *messages[3:]])["received_bytes"] == 3 * 4096


@pytest.mark.parametrize("off_by", [-4096, -1, 1, 4096])
def test_rejects_remaining_bytes_that_contradict_the_first_message(off_by: int) -> None:
    messages = etcd_messages()
    blob, remaining = messages[5]
    messages[5] = (blob, remaining + off_by)

    assert assert_rejected(messages)["received_bytes"] == 6 * 4096


@pytest.mark.parametrize(
    ("messages", "byte_counts"),
    [
        pytest.param([*etcd_messages(), *[(b"", 0)] * 200], ALL_DATA_RECEIVED, id="endless empty messages"),
        pytest.param([*etcd_messages(), (b"x", 0)], ALL_DATA_RECEIVED, id="a longer trailer"),
        pytest.param(etcd_messages(trailer=b""), ALL_DATA_RECEIVED, id="no trailer"),
        pytest.param(etcd_messages(trailer=TRAILER[:31]), ALL_DATA_RECEIVED, id="a shorter trailer"),
        pytest.param(
            [(DATA[:20480], 4096), (DATA[20480:28672], 0)],
            {"received_bytes": 28672, "announced_bytes": 24576},
            id="more data",
        ),
    ],
)
def test_rejects_a_malformed_stream_tail(messages: Messages, byte_counts: dict[str, int]) -> None:
    assert assert_rejected(messages) == byte_counts


@pytest.mark.parametrize("size", [0, 1, 512, 4096, 3 * 4096, 5 * 4096 - 512, 5 * 4096 + 1])
def test_rejects_an_impossible_database_size(size: int) -> None:
    data = DATA[:size]

    assert_rejected(etcd_messages(data, trailer=hashlib.sha256(data).digest()))


def test_rejects_another_file_type_at_the_first_block() -> None:
    data = b"GIF89a" + bytes(10 * 4096 - 6)
    check = StreamCheck(subject="https://m1:2379")

    block = check.admit(data[:4096], len(data) - 4096)
    with pytest.raises(StreamBroken):
        check.digest(block)


def test_large_database_gets_more_time_unless_a_total_is_set() -> None:
    """A fixed timeout would limit the database size. The default is five minutes plus five minutes per GiB."""
    assert [SnapshotLimits().stream_deadline(size) for size in (0, 1, 8 << 30)] == [300, 600, 2700]
    assert SnapshotLimits(total_deadline=42).stream_deadline(8 << 30) == 42
    assert SnapshotLimits().hash_deadline(4 << 30) == 135


def test_hashing_by_copy_uses_one_witness_and_can_be_disabled() -> None:
    """Every witness requires another transfer of the entire database."""
    enabled, disabled = (SnapshotLimits().with_copy_hashing(is_enabled=is_enabled) for is_enabled in (True, False))

    assert enabled.hashed_by == "copy"
    assert enabled.witness_count == 1
    assert enabled.hash_live_members
    assert not disabled.hash_live_members
