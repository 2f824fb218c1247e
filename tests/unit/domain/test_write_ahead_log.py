"""The identity at the head of a WAL, and what single entries ask for, in the forms that etcd and Kubernetes write."""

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
from fakes.member_log import MemberLogFile, Request, condition, delete, framed, number, put, text, txn

MEMBER, CLUSTER = 0x8E9E05C52164694D, 0xCDF818194E3A8C32
KEY = b"/registry/pods/shop/a"


def frame(kind: int, checksum: int, data: bytes | None = None) -> bytes:
    return framed(number(1, kind) + number(2, checksum) + (b"" if data is None else text(3, data)))


def head(member: int = MEMBER, cluster: int = CLUSTER, *, seed: int = 0, spoil: int = 0) -> bytes:
    metadata = number(1, member) + number(2, cluster)
    return frame(4, seed) + frame(1, crc32c(metadata, seed) ^ spoil, metadata)


@given(st.integers(1, 2**64 - 1), st.integers(1, 2**64 - 1), st.sampled_from([0, 0xDEADBEEF]))
def test_ids_of_any_size_are_read_from_every_file(member: int, cluster: int, seed: int) -> None:
    """A file that follows another one begins with the checksum that it carries on."""
    assert read_wal_identity(head(member, cluster, seed=seed).ljust(WAL_HEAD_BYTES, b"\0")) == WalIdentity(
        member, cluster
    )


@given(st.binary(max_size=200))
def test_bytes_that_are_no_wal_have_no_identity(raw: bytes) -> None:
    with pytest.raises(WalUnreadable):
        read_wal_identity(raw)


def test_other_files_half_a_record_and_a_wrong_checksum_give_no_identity() -> None:
    """An id from a damaged record would be taken for another cluster's."""
    for raw in (bytes(4096), b"\xff" * 4096, b"text, not a log" * 50, *(head()[:n] for n in range(len(head()) - 8))):
        with pytest.raises(WalUnreadable):
            read_wal_identity(raw)
    with pytest.raises(WalUnreadable, match="checksum"):
        read_wal_identity(head(spoil=1) + bytes(400))


def test_every_byte_may_be_wrong_or_missing_and_no_id_is() -> None:
    whole = head() + bytes(400)

    for place in range(120):
        for raw in (whole[:place], whole[:place] + bytes([whole[place] ^ 0x55]) + whole[place + 1 :]):
            with suppress(WalUnreadable):
                assert read_wal_identity(raw) == WalIdentity(MEMBER, CLUSTER)


def test_only_the_first_file_of_a_fresh_directory_is_asked() -> None:
    """A later WAL repeats the metadata, but a restored directory has exactly this one."""
    names = ("0000000000000000-0000000000000000.wal", "0000000000000001-00000000000003e8.wal", "0.tmp")

    assert [is_first_wal(name) for name in names] == [True, False, False]


@pytest.mark.parametrize(
    "behind",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(frame(5, crc32c(b"\x08\x00", 0), b"\x08\x00"), id="a record whose checksum is not carried on"),
        pytest.param(frame(2, 7, b"\x08\x01"), id="an entry"),
        pytest.param(b"\xff" * 40, id="what cannot be read"),
        pytest.param(bytes(3000) + b"\x01", id="something behind zeros"),
    ],
)
def test_log_is_unused_only_where_that_is_certain(behind: bytes) -> None:
    """An entry may be a write that was confirmed."""
    whole = (head() + behind).ljust(WAL_HEAD_BYTES, b"\0")

    assert (read_wal_identity(whole), has_wal_entries(whole)) == (WalIdentity(MEMBER, CLUSTER), bool(behind))


def read(request: Request | bytes) -> tuple[Any, bytes]:
    """Return what is read of a request or of any other entry, and the bytes that places count in."""
    log = MemberLogFile()
    (log.entry if isinstance(request, bytes) else log.add)(request)
    raw = log.sealed()
    _, begin, end = parse_wal_file(raw).entries[0]
    return parse_wal_request(raw, begin, end, base=0), raw


GET, SEEN, OTHER = (3, text(1, KEY)), condition(KEY, 70_000), b"/registry/pods/shop/b"


@pytest.mark.parametrize("size", [0, 1, 300, 40_000])
def test_update_is_read_alike_in_every_form(size: int) -> None:
    """The usual one is read by a shortcut: with a read where it fails, or other fields, the long way is gone."""
    value = b"2" * size
    for seen, otherwise in ((SEEN, []), (SEEN, [GET]), (number(1, 0) + SEEN, [])):
        step, raw = read(txn([seen], [put(KEY, value)], otherwise))

        [written] = step.then
        assert raw[written.value_offset : written.value_offset + written.size_bytes] == value
        assert (written.key, written.digest, written.lease) == (KEY, hash(value), 0)
        assert (step.conditions, step.otherwise) == ((WalCompare(KEY, 2, 0, 70_000, is_range=False),), ())


def test_no_step_of_a_transaction_is_missed() -> None:
    """What resembles the usual form, and has more in it."""
    for then, otherwise, counts in (
        ([put(KEY, b"1"), delete(OTHER)], [], (2, 0)),
        ([put(KEY, b"1")], [put(OTHER, b"1")], (1, 1)),
        ([put(KEY, b"1")], [GET, delete(KEY)], (1, 1)),
        ([put(OTHER, b"1")], [], (1, 0)),
    ):
        step, _ = read(txn([SEEN], then, otherwise))
        assert (len(step.then), len(step.otherwise)) == counts
    assert read(txn([SEEN], [put(KEY, b"1", lease=9)]))[0].then[0].lease == 9


def test_only_writes_count() -> None:
    """The value of a request to the old store has the number of a put (etcdserver.proto, Request)."""
    old = number(1, 5) + text(2, b"PUT") + text(3, b"/0/members/1/attributes") + text(4, b'{"name":"m1"}')

    assert [read(each)[0] for each in (GET, txn([SEEN], [GET]), old)] == [None] * 3
    assert read(delete(KEY, b"\0"))[0] == WalDelete(KEY, b"\0")


def test_log_ends_before_a_torn_record() -> None:
    """As a copy of a running member has it; what lies before it counts."""
    log = MemberLogFile()
    log.add(put(KEY, b"1"))
    whole = len(log.data)
    log.add(put(KEY, b"2" * 100))

    found = parse_wal_file(bytes(log.data[: whole + 60]))

    assert len(found.entries) == 1
    assert found.problem
