"""Tests `peek`, which reads the revision, applied index and term of a database from a few pages."""

from __future__ import annotations

import contextlib

import pytest

from etcd_dr.boltdb import newest_records
from etcd_dr.boltdb.peek import EmptyDatabase, peek
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.database import DatabasePeek
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import revision_key
from fakes.sample_databases import SHAPES

EXPECTED_MEMBERS = (Member(0x8E9E05C52164694D, "a", ("http://10.0.0.1:2380",), ()),)
PEER_URLS = {0x8E9E05C52164694D: ("http://10.0.0.1:2380",)}
MEMBERS = {
    b"8e9e05c52164694d": b'{"id":10276657743932975437,"peerURLs":["http://10.0.0.1:2380"],"name":"a"}',
    b"ff": b"no JSON",
}
DEFAULT_SHAPE = Shape()
DEEP_TREE = Shape(leaf_records=3, branch_children=3)


def database(record_count: int, shape: Shape = DEFAULT_SHAPE, **meta: bytes) -> BoltFile:
    keys = {revision_key(number, 0): b"v" * 50 for number in range(2, 2 + record_count)}
    return BoltFile(
        {b"key": keys, b"meta": {name.encode(): meta[name] for name in sorted(meta)}, b"members": MEMBERS}, shape
    )


def peek_bytes(raw: bytes, *, is_in_use: bool = False) -> DatabasePeek:
    return peek(lambda offset, count: raw[offset : offset + count], is_in_use=is_in_use)


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES.keys())
def test_reads_revision_index_term_and_members_in_any_layout(shape: Shape) -> None:
    file = database(40, shape, consistent_index=(77).to_bytes(8), term=(5).to_bytes(8))

    assert peek_bytes(file.snapshot_bytes()) == DatabasePeek(
        41, consistent_index=77, term=5, peer_urls=PEER_URLS, members=EXPECTED_MEMBERS
    )


def test_revision_of_an_empty_database_is_one() -> None:
    assert peek_bytes(database(0).snapshot_bytes()) == DatabasePeek(
        1, consistent_index=None, term=None, peer_urls=PEER_URLS, members=EXPECTED_MEMBERS
    )


def test_revision_is_at_least_the_compact_revision() -> None:
    assert peek_bytes(database(3, scheduledCompactRev=revision_key(900, 0)).snapshot_bytes()).revision == 900


def test_rejects_a_file_in_use_only_if_it_changes_during_the_read() -> None:
    """Pages from two different transactions can be inconsistent."""
    before = database(40).snapshot_bytes()
    after = database(40, shape=Shape(txid=9)).snapshot_bytes()
    header_versions = iter([before, after])

    def read_at(offset: int, count: int) -> bytes:
        return (next(header_versions) if offset == 0 else before)[offset : offset + count]

    assert peek_bytes(before, is_in_use=True).revision == 41
    with pytest.raises(PeekFailed, match="modified while it was being read"):
        peek(read_at, is_in_use=True)


def test_only_a_few_pages_are_read() -> None:
    """The file can be several gigabytes in size and on a remote node."""
    raw = database(5000, Shape(leaf_records=10, branch_children=10)).snapshot_bytes()
    read_sizes: list[int] = []

    def read_at(offset: int, count: int) -> bytes:
        read_sizes.append(count)
        return raw[offset : offset + count]

    peek(read_at)

    assert len(read_sizes) < 12
    assert sum(read_sizes[1:]) < 20 * 4096


def file_with_wrong_page_id() -> bytes:
    file = database(40, DEEP_TREE)
    file.page(file.leaves(b"key")[-1]).page_id = 1
    return file.snapshot_bytes()


@pytest.mark.parametrize(
    ("raw", "error_type", "pattern"),
    [
        pytest.param(file_with_wrong_page_id(), PeekFailed, r"wrong page ID \(1\)", id="wrong page ID"),
        pytest.param(
            database(400, DEEP_TREE).snapshot_bytes()[: 3 * 4096], PeekFailed, None, id="truncated by a full disk"
        ),
        *[pytest.param(bytes(size), PeekFailed, None, id=f"{size} zeros") for size in (0, 100, 200_000)],
        pytest.param(b"not a database" * 10_000, PeekFailed, None, id="text"),
        pytest.param(
            BoltFile({b"widgets": {b"a": b"1"}}).snapshot_bytes(),
            PeekFailed,
            "not an etcd database",
            id="database of another program",
        ),
        pytest.param(
            BoltFile({b"meta": {}, b"members": MEMBERS}).snapshot_bytes(),
            PeekFailed,
            "not an etcd database",
            id="members but no key bucket",
        ),
        pytest.param(
            BoltFile({}).snapshot_bytes(), EmptyDatabase, None, id="etcd 3.4 failed to join at its first start"
        ),
        pytest.param(
            BoltFile({b"meta": {}}).snapshot_bytes(),
            EmptyDatabase,
            None,
            id="etcd 3.5 failed to join at its first start",
        ),
    ],
)
def test_rejects_an_invalid_or_unused_database(raw: bytes, error_type: type[Exception], pattern: str | None) -> None:
    with pytest.raises(error_type, match=pattern) as raised:
        peek_bytes(raw)

    assert type(raised.value) is error_type


@pytest.mark.suite("integration")
def test_corrupt_byte_raises_only_peek_failed() -> None:
    snapshot = database(30, DEEP_TREE, term=(5).to_bytes(8)).snapshot_bytes()
    for offset in range(0, len(snapshot), 13):
        with contextlib.suppress(PeekFailed):
            peek_bytes(snapshot[:offset] + bytes([snapshot[offset] ^ 0xFF]) + snapshot[offset + 1 :])


@pytest.mark.parametrize("record_count", [0, 3, 5000])
def test_newest_records_come_first(record_count: int) -> None:
    file = database(record_count)

    revisions = [int.from_bytes(key[:8]) for key, _ in newest_records(file.snapshot_bytes())]

    assert revisions == list(range(record_count + 1, 1, -1))
