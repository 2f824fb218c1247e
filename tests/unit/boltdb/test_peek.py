"""A few pages tell a database's revision, applied index and term, and damage on the way is said."""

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
from fakes.written_databases import SHAPES
from rows import rows

LISTED = (Member(0x8E9E05C52164694D, "a", ("http://10.0.0.1:2380",), ()),)
URLS = {0x8E9E05C52164694D: ("http://10.0.0.1:2380",)}
MEMBERS = {
    b"8e9e05c52164694d": b'{"id":10276657743932975437,"peerURLs":["http://10.0.0.1:2380"],"name":"a"}',
    b"ff": b"no JSON",
}
DEEP = Shape(leaf_records=3, branch_children=3)


def database(records: int, shape: Shape = SHAPES["as-etcd"], **meta: bytes) -> BoltFile:
    keys = {revision_key(number, 0): b"v" * 50 for number in range(2, 2 + records)}
    return BoltFile(
        {b"key": keys, b"meta": {name.encode(): meta[name] for name in sorted(meta)}, b"members": MEMBERS}, shape
    )


def peek_at(raw: bytes, **more: bool) -> DatabasePeek:
    return peek(lambda offset, count: raw[offset : offset + count], **more)


@rows("shape", SHAPES)
def test_numbers_are_read_whatever_the_tree_looks_like(shape: Shape) -> None:
    file = database(40, shape, consistent_index=(77).to_bytes(8), term=(5).to_bytes(8))

    assert peek_at(file.sealed()) == DatabasePeek(41, consistent_index=77, term=5, peer_urls=URLS, members=LISTED)


def test_revision_is_one_without_records_and_that_of_a_compaction_behind_them() -> None:
    assert peek_at(database(0).sealed()) == DatabasePeek(
        1, consistent_index=None, term=None, peer_urls=URLS, members=LISTED
    )
    assert peek_at(database(3, scheduledCompactRev=revision_key(900, 0)).sealed()).revision == 900


def test_file_in_use_counts_where_nothing_was_written_meanwhile() -> None:
    """Of two moments nothing can be said."""
    before, after = database(40).sealed(), database(40, shape=Shape(txid=9)).sealed()
    heads = iter([before, after])

    def read_at(offset: int, count: int) -> bytes:
        return (next(heads) if offset == 0 else before)[offset : offset + count]

    assert peek_at(before, is_in_use=True).revision == 41
    with pytest.raises(PeekFailed, match="modified while it was being read"):
        peek(read_at, is_in_use=True)


def test_only_a_few_pages_are_read() -> None:
    """The file may be gigabytes away."""
    raw, asked = database(5000, Shape(leaf_records=10, branch_children=10)).sealed(), list[int]()

    peek(lambda offset, count: asked.append(count) or raw[offset : offset + count])

    assert (len(asked) < 12, sum(asked[1:]) < 20 * 4096) == (True, True)


def misnumbered() -> bytes:
    file = database(40, DEEP)
    file.page(file.leaves(b"key")[-1]).page_id = 1
    return file.sealed()


@pytest.mark.parametrize(
    ("raw", "kind", "words"),
    [
        pytest.param(misnumbered(), PeekFailed, r"wrong page ID \(1\)", id="a page that is another one"),
        pytest.param(database(400, DEEP).sealed()[: 3 * 4096], PeekFailed, None, id="what a full disk leaves"),
        *[pytest.param(bytes(size), PeekFailed, None, id=f"{size} zeros") for size in (0, 100, 200_000)],
        pytest.param(b"not a database" * 10_000, PeekFailed, None, id="text"),
        pytest.param(
            BoltFile({b"widgets": {b"a": b"1"}}).sealed(), PeekFailed, "not an etcd database", id="of another program"
        ),
        pytest.param(
            BoltFile({b"meta": {}, b"members": MEMBERS}).sealed(),
            PeekFailed,
            "not an etcd database",
            id="one that holds anything is not unused",
        ),
        pytest.param(BoltFile({}).sealed(), EmptyDatabase, None, id="a first start of 3.4 that found nobody to join"),
        pytest.param(BoltFile({b"meta": {}}).sealed(), EmptyDatabase, None, id="the same of 3.5"),
    ],
)
def test_other_files_are_refused_with_words(raw: bytes, kind: type[Exception], words: str | None) -> None:
    with pytest.raises(kind, match=words) as raised:
        peek_at(raw)

    assert type(raised.value) is kind


@pytest.mark.slow
def test_whatever_a_byte_becomes_the_answer_is_a_number_or_a_refusal() -> None:
    whole = database(30, DEEP, term=(5).to_bytes(8)).sealed()
    for place in range(0, len(whole), 13):
        with contextlib.suppress(PeekFailed):
            peek_at(whole[:place] + bytes([whole[place] ^ 0xFF]) + whole[place + 1 :])


@pytest.mark.parametrize("records", [0, 3, 5000])
def test_newest_records_come_first(records: int) -> None:
    """All of them, over several levels of pages, with or without a trailer."""
    file = database(records)

    found = [int.from_bytes(key[:8]) for key, _ in newest_records(file.sealed())]

    assert found == list(range(records + 1, 1, -1))
