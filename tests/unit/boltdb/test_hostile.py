"""Files made to hurt the reader cost it no more than their size: no hang, no crash, no flood of memory."""

from __future__ import annotations

import struct
import tracemalloc
from collections.abc import Iterator

import pytest

from etcd_dr.boltdb import examine, hash_kv
from etcd_dr.boltdb.findings import MAX_ERRORS, MAX_WARNINGS
from etcd_dr.domain.database import Examination
from etcd_dr.errors import SnapshotDamaged
from fakes.bolt_file import BRANCH, LEAF, BoltFile, Shape
from fakes.etcd_history import EtcdHistory, revision_key

PAGE = 4096
MEBIBYTE = 1 << 20


@pytest.fixture(autouse=True)
def _bounded() -> Iterator[None]:
    """Every test here must stay within 64 MiB; work without bounds would end at the timeout."""
    examine(BoltFile(EtcdHistory().buckets()).sealed())  # what is loaded once does not count
    tracemalloc.start()
    yield
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 64 * MEBIBYTE, f"{peak / MEBIBYTE:.0f} MiB"


def codes(examination: Examination) -> set[str]:
    return {finding.code for finding in examination.errors}


def with_key_root(pages: list[bytes]) -> bytes:
    """Return a file whose bucket `key` begins at page 4; `pages` are pages 4 and following."""
    file = BoltFile({b"key": {b"x": b""}}, Shape(inline=False))
    root = file.page(file.root)
    _, position, key_size, _ = root.element(0)
    struct.pack_into("<Q", file.data, root.offset + 16 + position + key_size, file.high_water)
    shifted = b"".join(pages)
    first = file.high_water
    file.high_water += len(shifted) // PAGE
    for number in (0, 1):
        file.write_meta(number)
    assert first == 4
    return bytes(file.data) + shifted


def branch(page: int, children: list[int], key: bytes = b"k") -> bytes:
    table, data = b"", b""
    for index, child in enumerate(children):
        table += struct.pack("<IIQ", 16 * (len(children) - index) + len(data), len(key), child)
        data += key
    return (struct.pack("<QHHI", page, BRANCH, len(children), 0) + table + data).ljust(PAGE, b"\0")


@pytest.mark.parametrize(
    ("children", "code"),
    [
        pytest.param(
            [[page] for page in range(5, 305)], "tree.depth", id="a chain of branches is given up after 64 levels"
        ),
        pytest.param([[5], [4]], "page.shared", id="pages that refer to each other are entered once"),
        pytest.param(
            [[5] * 200, [6] * 200, [5] * 200], "page.shared", id="two hundred references to one page read it once"
        ),
    ],
)
def test_walk_through_any_tree_ends(children: list[list[int]], code: str) -> None:
    examination = examine(with_key_root([branch(page, each) for page, each in enumerate(children, start=4)]))

    assert code in codes(examination)
    assert len(examination.findings) <= 200


def test_elements_that_share_bytes_are_not_read_again_and_again() -> None:
    """65535 elements of half a megabyte each in a page of two would be 32 GB: they are refused unread."""
    count, size = 65_535, 2 * MEBIBYTE
    begin = 16 + 16 * count
    table = b"".join(struct.pack("<IIII", 0, begin - 16 - 16 * index, size // 4, size // 4) for index in range(count))
    page = struct.pack("<QHHI", 4, LEAF, count, size // PAGE - 1) + table
    file = with_key_root([page.ljust(size, b"k")])

    assert "element.overlap" in codes(examine(file)) & codes(examine(file.replace(b"key", b"kex")))


def test_nested_buckets_have_a_bottom() -> None:
    """A thousand buckets inside one another are given up after sixteen."""
    content: bytes = struct.pack("<QHHI", 0, LEAF, 0, 0)
    for _ in range(300):
        value = struct.pack("<QQ", 0, 0) + content
        content = struct.pack("<QHHI", 0, LEAF, 1, 0) + struct.pack("<IIII", 1, 16, 1, len(value)) + b"b" + value
    file = BoltFile({b"key": {}, b"nest": {b"a": bytes(20_000)}})
    leaf = file.page(file.leaves(b"nest")[0])
    value = struct.pack("<QQ", 0, 0) + content
    leaf.set_element(0, 1, 16, 1, len(value))
    file.data[leaf.offset + 33 : leaf.offset + 33 + len(value)] = value

    assert "bucket.depth" in codes(examine(file.raw()))


@pytest.mark.parametrize("claim", [{}, {"high_water": 1 << 52}, {"high_water": 1 << 40}, {"root": (1 << 64) - 2}])
def test_numbers_that_overflow_or_claim_millions_of_pages_are_damage(claim: dict[str, int]) -> None:
    file = BoltFile(EtcdHistory().buckets())
    for number in (0, 1):
        file.write_meta(number, **{"high_water": (1 << 64) - 1} | claim)

    examination = examine(file.raw())

    assert (bool(codes(examination) & {"file.truncated", "meta.root"}), examination.status) == (True, None)
    with pytest.raises(SnapshotDamaged):
        hash_kv(file.raw())


def test_flood_of_malformed_records_is_counted_not_listed() -> None:
    records = {revision_key(2 + number, 0): b"\xff" for number in range(2000)}

    examination = examine(BoltFile(EtcdHistory().buckets() | {b"key": records}).sealed())

    assert len(examination.findings) <= MAX_ERRORS + MAX_WARNINGS <= 200
    assert (examination.suppressed_finding_count + len(examination.findings), examination.is_intact) == (2000, False)


@pytest.mark.slow
def test_flood_of_members_is_bounded() -> None:
    removed = {b"%x" % number: b"removed" for number in range(1, 11_000)}

    examination = examine(BoltFile(EtcdHistory().buckets() | {b"members_removed": removed}).raw())

    assert (len(examination.status.removed_member_ids), examination.is_intact) == (10_000, False)
