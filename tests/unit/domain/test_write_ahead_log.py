"""Parsing the member identity and the requests in a write-ahead log (WAL)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.wal_requests import WalCompare, WalDelete, parse_wal_request
from etcd_dr.domain.write_ahead_log import (
    WAL_HEAD_BYTES,
    WalIdentity,
    WalUnreadable,
    has_wal_entries,
    is_first_wal,
    parse_wal_file,
    read_wal_identity,
)
from fakes.member_log import MemberLogFile, Request, bytes_field, condition, delete, put, txn, varint_field, wal_frame

MEMBER, CLUSTER = 0x8E9E05C52164694D, 0xCDF818194E3A8C32
KEY = b"/registry/pods/shop/a"


def frame(kind: int, checksum: int, data: bytes | None = None) -> bytes:
    return wal_frame(
        varint_field(1, kind) + varint_field(2, checksum) + (b"" if data is None else bytes_field(3, data))
    )


def head(member: int = MEMBER, cluster: int = CLUSTER, *, seed: int = 0, flipped_crc_bits: int = 0) -> bytes:
    metadata = varint_field(1, member) + varint_field(2, cluster)
    return frame(4, seed) + frame(1, crc32c(metadata, seed) ^ flipped_crc_bits, metadata)


@given(st.integers(1, 2**64 - 1), st.integers(1, 2**64 - 1), st.sampled_from([0, 0xDEADBEEF]))
def test_reads_the_member_and_cluster_ids_from_any_wal_file(member: int, cluster: int, seed: int) -> None:
    """Every file after the first starts with the running checksum of the previous file."""
    assert read_wal_identity(head(member, cluster, seed=seed).ljust(WAL_HEAD_BYTES, b"\0")) == WalIdentity(
        member, cluster
    )


@given(st.binary(max_size=200))
def test_rejects_random_bytes(raw: bytes) -> None:
    with pytest.raises(WalUnreadable):
        read_wal_identity(raw)


def test_rejects_other_formats_truncated_records_and_wrong_checksums() -> None:
    """An ID from a damaged record would be mistaken for the ID of another cluster."""
    for raw in (bytes(4096), b"\xff" * 4096, b"text, not a log" * 50, *(head()[:n] for n in range(len(head()) - 8))):
        with pytest.raises(WalUnreadable):
            read_wal_identity(raw)
    with pytest.raises(WalUnreadable, match="checksum"):
        read_wal_identity(head(flipped_crc_bits=1) + bytes(400))


def test_corruption_or_truncation_never_yields_a_wrong_id() -> None:
    intact = head() + bytes(400)

    for offset in range(120):
        for raw in (intact[:offset], intact[:offset] + bytes([intact[offset] ^ 0x55]) + intact[offset + 1 :]):
            with suppress(WalUnreadable):
                assert read_wal_identity(raw) == WalIdentity(MEMBER, CLUSTER)


def test_recognizes_the_name_of_the_first_wal_file() -> None:
    """Later files repeat the metadata, but a newly restored directory contains only the first file."""
    names = ("0000000000000000-0000000000000000.wal", "0000000000000001-00000000000003e8.wal", "0.tmp")

    assert [is_first_wal(name) for name in names] == [True, False, False]


@pytest.mark.parametrize(
    "tail",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(frame(5, crc32c(b"\x08\x00", 0), b"\x08\x00"), id="record with a broken checksum chain"),
        pytest.param(frame(2, 7, b"\x08\x01"), id="an entry"),
        pytest.param(b"\xff" * 40, id="unreadable bytes"),
        pytest.param(bytes(3000) + b"\x01", id="data after zeros"),
    ],
)
def test_wal_counts_as_empty_only_if_nothing_follows_the_header(tail: bytes) -> None:
    """Any entry could be an acknowledged write."""
    raw = (head() + tail).ljust(WAL_HEAD_BYTES, b"\0")

    assert read_wal_identity(raw) == WalIdentity(MEMBER, CLUSTER)
    assert has_wal_entries(raw) is bool(tail)


def parse_entry(request: Request | bytes) -> tuple[Any, bytes]:
    """Write a request or a raw entry to a WAL. Return the parsed request and the bytes that its offsets refer to."""
    log = MemberLogFile()
    if isinstance(request, bytes):
        log.entry(request)
    else:
        log.add(request)
    raw = log.committed_bytes()
    _, start, end = parse_wal_file(raw).entries[0]
    return parse_wal_request(raw, start, end, base=0), raw


GET = (3, bytes_field(1, KEY))
COMPARE = condition(KEY, 70_000)
OTHER_KEY = b"/registry/pods/shop/b"


@pytest.mark.parametrize("size", [0, 1, 300, 40_000])
def test_fast_path_and_general_parser_agree_on_an_update(size: int) -> None:
    """A read in the failure branch or an additional field bypasses the fast path."""
    value = b"2" * size
    for compare, otherwise in ((COMPARE, []), (COMPARE, [GET]), (varint_field(1, 0) + COMPARE, [])):
        parsed, raw = parse_entry(txn([compare], [put(KEY, value)], otherwise))

        [written] = parsed.then
        assert raw[written.value_offset : written.value_offset + written.size_bytes] == value
        assert (written.key, written.digest, written.lease) == (KEY, hash(value), 0)
        assert parsed.conditions == (WalCompare(KEY, 2, 0, 70_000, is_range=False),)
        assert parsed.otherwise == ()


def test_parses_every_write_in_a_transaction() -> None:
    """These transactions resemble the common update that the fast path handles."""
    for then, otherwise, counts in (
        ([put(KEY, b"1"), delete(OTHER_KEY)], [], (2, 0)),
        ([put(KEY, b"1")], [put(OTHER_KEY, b"1")], (1, 1)),
        ([put(KEY, b"1")], [GET, delete(KEY)], (1, 1)),
        ([put(OTHER_KEY, b"1")], [], (1, 0)),
    ):
        parsed, _ = parse_entry(txn([COMPARE], then, otherwise))
        assert (len(parsed.then), len(parsed.otherwise)) == counts
    assert parse_entry(txn([COMPARE], [put(KEY, b"1", lease=9)]))[0].then[0].lease == 9


def test_ignores_reads_and_v2_requests() -> None:
    """The value of a v2 request has the same field number as a v3 put (etcdserver.proto, Request)."""
    v2_request = (
        varint_field(1, 5)
        + bytes_field(2, b"PUT")
        + bytes_field(3, b"/0/members/1/attributes")
        + bytes_field(4, b'{"name":"m1"}')
    )

    assert [parse_entry(request)[0] for request in (GET, txn([COMPARE], [GET]), v2_request)] == [None] * 3
    assert parse_entry(delete(KEY, b"\0"))[0] == WalDelete(KEY, b"\0")


def test_returns_the_entries_before_a_torn_record() -> None:
    """A WAL that was copied from a running member can end in the middle of a record."""
    log = MemberLogFile()
    log.add(put(KEY, b"1"))
    intact_bytes = len(log.data)
    log.add(put(KEY, b"2" * 100))

    parsed = parse_wal_file(bytes(log.data[: intact_bytes + 60]))

    assert len(parsed.entries) == 1
    assert parsed.problem
