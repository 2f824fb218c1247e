"""Tests that malicious files cannot make the reader hang, crash or use excessive memory."""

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
def _check_peak_memory() -> Iterator[None]:
    """Fail a test that allocates 64 MiB or more. The test timeout detects unbounded work."""
    examine(BoltFile(EtcdHistory().buckets()).snapshot_bytes())  # Exclude one-time imports from the measurement.
    tracemalloc.start()
    yield
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 64 * MEBIBYTE, f"{peak / MEBIBYTE:.0f} MiB"


def error_codes(examination: Examination) -> set[str]:
    return {finding.code for finding in examination.errors}


def file_with_key_pages(pages: list[bytes]) -> bytes:
    """Return a file with `pages` appended from page 4 onwards. Page 4 is the root of the `key` bucket."""
    file = BoltFile({b"key": {b"x": b""}}, Shape(inline=False))
    root = file.page(file.root)
    _, position, key_size, _ = root.element(0)
    struct.pack_into("<Q", file.data, root.offset + 16 + position + key_size, file.high_water)
    appended = b"".join(pages)
    first = file.high_water
    file.high_water += len(appended) // PAGE
    file.write_both_metas()
    assert first == 4
    return bytes(file.data) + appended


def branch_page(page: int, children: list[int], key: bytes = b"k") -> bytes:
    table = b""
    data = b""
    for index, child in enumerate(children):
        table += struct.pack("<IIQ", 16 * (len(children) - index) + len(data), len(key), child)
        data += key
    return (struct.pack("<QHHI", page, BRANCH, len(children), 0) + table + data).ljust(PAGE, b"\0")


@pytest.mark.parametrize(
    ("children", "code"),
    [
        pytest.param([[page] for page in range(5, 305)], "tree.depth", id="chain of more than 64 branches"),
        pytest.param([[5], [4]], "page.shared", id="cycle of two pages"),
        pytest.param([[5] * 200, [6] * 200, [5] * 200], "page.shared", id="200 references to the same page"),
    ],
)
def test_traversal_of_a_malformed_tree_terminates(children: list[list[int]], code: str) -> None:
    examination = examine(
        file_with_key_pages([branch_page(page, child_ids) for page, child_ids in enumerate(children, start=4)])
    )

    assert code in error_codes(examination)
    assert len(examination.findings) <= 200


def test_rejects_overlapping_elements_without_reading_them() -> None:
    """Reading the keys of 65,535 overlapping elements of 512 KiB each would process 32 GiB for a 2 MiB page."""
    count = 65_535
    size = 2 * MEBIBYTE
    data_start = 16 + 16 * count
    table = b"".join(
        struct.pack("<IIII", 0, data_start - 16 - 16 * index, size // 4, size // 4) for index in range(count)
    )
    page = struct.pack("<QHHI", 4, LEAF, count, size // PAGE - 1) + table
    file = file_with_key_pages([page.ljust(size, b"k")])

    assert "element.overlap" in error_codes(examine(file)) & error_codes(examine(file.replace(b"key", b"kex")))


def test_rejects_deeply_nested_buckets() -> None:
    """The limit is 16 levels."""
    content: bytes = struct.pack("<QHHI", 0, LEAF, 0, 0)
    for _ in range(300):
        value = struct.pack("<QQ", 0, 0) + content
        content = struct.pack("<QHHI", 0, LEAF, 1, 0) + struct.pack("<IIII", 1, 16, 1, len(value)) + b"b" + value
    file = BoltFile({b"key": {}, b"nest": {b"a": bytes(20_000)}})
    leaf = file.page(file.leaves(b"nest")[0])
    value = struct.pack("<QQ", 0, 0) + content
    leaf.set_element(0, 1, 16, 1, len(value))
    file.data[leaf.offset + 33 : leaf.offset + 33 + len(value)] = value

    assert "bucket.depth" in error_codes(examine(file.raw()))


@pytest.mark.parametrize("meta_fields", [{}, {"high_water": 1 << 52}, {"high_water": 1 << 40}, {"root": (1 << 64) - 2}])
def test_rejects_huge_page_numbers_in_the_meta_pages(meta_fields: dict[str, int]) -> None:
    file = BoltFile(EtcdHistory().buckets())
    file.write_both_metas(**{"high_water": (1 << 64) - 1} | meta_fields)

    examination = examine(file.raw())

    assert error_codes(examination) & {"file.truncated", "meta.root"}
    assert examination.status is None
    with pytest.raises(SnapshotDamaged):
        hash_kv(file.raw())


def test_limits_the_number_of_findings_and_counts_the_rest() -> None:
    records = {revision_key(2 + number, 0): b"\xff" for number in range(2000)}

    examination = examine(BoltFile(EtcdHistory().buckets() | {b"key": records}).snapshot_bytes())

    assert len(examination.findings) <= MAX_ERRORS + MAX_WARNINGS <= 200
    assert examination.suppressed_finding_count + len(examination.findings) == 2000
    assert not examination.is_intact


@pytest.mark.suite("integration")
def test_limits_the_number_of_removed_members() -> None:
    removed = {b"%x" % number: b"removed" for number in range(1, 11_000)}

    examination = examine(BoltFile(EtcdHistory().buckets() | {b"members_removed": removed}).raw())

    assert len(examination.status.removed_member_ids) == 10_000
    assert not examination.is_intact
