"""Tests that each kind of damage is reported with its code and location, and that no wrong status is returned."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from etcd_dr.boltdb import examine, hash_kv, iter_records
from etcd_dr.domain.database import DamageSeverity, Examination
from etcd_dr.errors import SnapshotDamaged
from fakes.bolt_file import BRANCH, FREELIST, HEADER, LEAF, BoltFile, Content, PageView, Shape
from fakes.etcd_history import EtcdHistory, key_value, revision_key

SHAPE = Shape(leaf_records=4, branch_children=4, free_pages=3)
KEY_BUCKET = b"key"

# A revision key has an 8-byte main revision, an underscore and an 8-byte sub-revision. The value follows the key.
UNDERSCORE_OFFSET = 8
KEY_BYTES = 17


def build_file(shape: Shape = SHAPE) -> BoltFile:
    """Return an intact database with 60 keys."""
    history = EtcdHistory()
    for number in range(60):
        history.put(b"/key/%02d" % number, bytes(30))
    return BoltFile(history.buckets(), shape)


@pytest.fixture
def file() -> BoltFile:
    return build_file()


@pytest.fixture
def leaf(file: BoltFile) -> PageView:
    """Return a leaf in the middle of the tree of `file`."""
    return file.page(file.leaves(KEY_BUCKET)[3])


@pytest.fixture
def branch(file: BoltFile) -> PageView:
    """Return a branch in the middle of the tree of `file`."""
    return file.page(file.branches(KEY_BUCKET)[1])


def swap_first_two_keys(page: PageView) -> None:
    first, second = (page.data[start : start + KEY_BYTES] for start in (page.key_offset(0), page.key_offset(1)))
    page.overwrite_record(0, offset=0, data=second)
    page.overwrite_record(1, offset=0, data=first)


def add_to_element(
    leaf: PageView, index: int, *, flags: int = 0, position: int = 0, key_size: int = 0, value_size: int = 0
) -> None:
    """Add the given amounts to the fields of a leaf element."""
    deltas = (flags, position, key_size, value_size)
    leaf.set_element(index, *(value + delta for value, delta in zip(leaf.element(index), deltas, strict=True)))


def set_second_child(branch: PageView, page_id: int) -> None:
    position, key_size, _ = branch.element(1)
    branch.set_element(1, position, key_size, page_id)


def error_codes(examination: Examination) -> set[str]:
    return {finding.code for finding in examination.errors}


def assert_error_without_status(file: BoltFile, code: str) -> None:
    """Check for damage that makes records unreadable, so that any status would be wrong."""
    examination = examine(file.snapshot_bytes())
    assert code in error_codes(examination)
    assert not examination.is_intact
    assert examination.status is None


def assert_error_with_partial_status(file: BoltFile, code: str) -> None:
    """Check for damage that leaves all records readable, but makes the live key count and HashKV unreliable."""
    examination = examine(file.snapshot_bytes(), with_hash_kv=True, with_usage=True)
    assert code in error_codes(examination)
    assert not examination.is_intact
    assert examination.status.live_key_count is None
    assert examination.status.hash_kv is None


def assert_only_warning(file: BoltFile, code: str) -> None:
    """Check for harmless damage, which gives the same hashes and key count as the undamaged file."""
    examination = examine(file.snapshot_bytes(), with_hash_kv=True)
    undamaged = examine(build_file().snapshot_bytes(), with_hash_kv=True)
    assert {(finding.code, finding.severity) for finding in examination.findings} == {(code, DamageSeverity.WARNING)}
    assert examination.is_intact
    assert examination.status.status_hash == undamaged.status.status_hash
    assert examination.status.hash_kv == undamaged.status.hash_kv
    assert examination.status.live_key_count == 60


def test_detects_a_zeroed_leaf(file: BoltFile, leaf: PageView) -> None:
    file.zero_page(leaf.page_id)

    assert_error_without_status(file, "page.self_id")


@pytest.mark.parametrize("flags", [pytest.param(FREELIST, id="freelist"), pytest.param(BRANCH | LEAF, id="two types")])
def test_detects_a_wrong_page_type(file: BoltFile, leaf: PageView, flags: int) -> None:
    leaf.flags = flags

    assert_error_without_status(file, "page.type")


def test_detects_a_wrong_page_id(file: BoltFile, leaf: PageView) -> None:
    leaf.page_id = 9999

    assert_error_without_status(file, "page.self_id")


@pytest.mark.parametrize("count", [pytest.param(60_000, id="too high"), pytest.param(2, id="too low")])
def test_detects_a_wrong_element_count_in_a_leaf(file: BoltFile, leaf: PageView, count: int) -> None:
    leaf.count = count

    assert_error_without_status(file, "page.count")


def test_detects_a_wrong_element_count_in_a_branch(file: BoltFile, branch: PageView) -> None:
    branch.count = 2

    assert_error_without_status(file, "page.count")


def test_detects_an_empty_leaf(file: BoltFile, leaf: PageView) -> None:
    leaf.count = 0

    assert_error_without_status(file, "page.empty")


def test_detects_overflow_past_the_end_of_the_file(file: BoltFile, leaf: PageView) -> None:
    leaf.overflow = 0xFFFFFFFF

    assert_error_without_status(file, "page.overflow")


def test_detects_overflow_into_the_next_page(file: BoltFile, leaf: PageView) -> None:
    leaf.overflow = 1

    assert_error_without_status(file, "page.shared")


def test_detects_an_element_that_exceeds_its_page(file: BoltFile, leaf: PageView) -> None:
    add_to_element(leaf, 3, value_size=5000)

    assert_error_without_status(file, "element.bounds")


def test_detects_overlapping_elements(file: BoltFile, leaf: PageView) -> None:
    add_to_element(leaf, 1, position=-10)

    assert_error_without_status(file, "element.overlap")


@pytest.mark.parametrize("page_id", [pytest.param(1 << 63, id="outside the file"), pytest.param(1, id="meta page")])
def test_detects_a_child_that_is_out_of_bounds(file: BoltFile, branch: PageView, page_id: int) -> None:
    set_second_child(branch, page_id)

    assert_error_without_status(file, "page.out_of_bounds")


def test_detects_a_page_with_two_parents(file: BoltFile, branch: PageView) -> None:
    set_second_child(branch, file.leaves(KEY_BUCKET)[0])

    assert_error_without_status(file, "page.shared")


def test_detects_a_branch_that_is_its_own_child(file: BoltFile, branch: PageView) -> None:
    set_second_child(branch, branch.page_id)

    assert_error_without_status(file, "page.shared")


@pytest.mark.parametrize(
    "missing_bytes", [pytest.param(4096, id="at a page boundary"), pytest.param(100, id="inside a page")]
)
def test_detects_a_truncated_file(file: BoltFile, missing_bytes: int) -> None:
    del file.data[-missing_bytes:]

    assert_error_without_status(file, "file.truncated")


def test_detects_that_both_meta_pages_are_zeroed(file: BoltFile) -> None:
    file.zero_page(0)
    file.zero_page(1)

    assert_error_without_status(file, "meta.magic")


def test_detects_a_root_outside_the_file(file: BoltFile) -> None:
    file.write_both_metas(root=file.high_water)

    assert_error_without_status(file, "meta.root")


def test_detects_an_unknown_format_version(file: BoltFile) -> None:
    file.write_both_metas(version=3)

    assert_error_without_status(file, "meta.version")


@pytest.mark.parametrize(
    "page_size", [pytest.param(1 << 31, id="too large"), pytest.param(4097, id="not a power of two")]
)
def test_detects_an_invalid_page_size(file: BoltFile, page_size: int) -> None:
    file.write_both_metas(page_size=page_size)

    assert_error_without_status(file, "meta.page_size")


def test_detects_a_revision_key_that_is_too_short(file: BoltFile, leaf: PageView) -> None:
    add_to_element(leaf, 0, key_size=-1, value_size=1)

    assert_error_without_status(file, "key.malformed")


def test_detects_a_revision_key_without_an_underscore(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(0, offset=UNDERSCORE_OFFSET, data=b"-")

    assert_error_without_status(file, "key.malformed")


def test_detects_a_negative_revision(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(1, offset=0, data=b"\xff")

    assert_error_without_status(file, "key.malformed")


def test_detects_a_nested_bucket_in_the_key_bucket(file: BoltFile, leaf: PageView) -> None:
    add_to_element(leaf, 0, flags=1)

    assert_error_without_status(file, "record.bucket")


def test_detects_unsorted_leaf_keys(file: BoltFile, leaf: PageView) -> None:
    swap_first_two_keys(leaf)

    assert_error_with_partial_status(file, "key.order")


def test_detects_unsorted_branch_keys(file: BoltFile, branch: PageView) -> None:
    swap_first_two_keys(branch)

    assert_error_with_partial_status(file, "key.order")


def test_detects_a_branch_key_above_the_keys_of_its_child(file: BoltFile, branch: PageView) -> None:
    branch.overwrite_record(1, offset=0, data=revision_key(240, 0))

    assert_error_with_partial_status(file, "key.order")


def test_detects_a_leaf_key_below_its_branch_key(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(0, offset=0, data=revision_key(1, 0))

    assert_error_with_partial_status(file, "key.order")


def test_detects_a_leaf_key_above_the_next_branch_key(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(3, offset=0, data=revision_key(257, 0))

    assert_error_with_partial_status(file, "key.order")


def test_detects_a_branch_key_that_is_not_a_revision(file: BoltFile, branch: PageView) -> None:
    branch.overwrite_record(1, offset=UNDERSCORE_OFFSET, data=b"-")

    assert_error_with_partial_status(file, "key.malformed")


def test_detects_an_unknown_element_flag(file: BoltFile, leaf: PageView) -> None:
    add_to_element(leaf, 0, flags=8)

    assert_error_with_partial_status(file, "element.flags")


def test_detects_a_record_with_invalid_protobuf(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(0, offset=KEY_BYTES, data=b"\x0f")

    assert_error_with_partial_status(file, "record.malformed")


def test_detects_a_key_length_that_exceeds_the_record(file: BoltFile, leaf: PageView) -> None:
    leaf.overwrite_record(0, offset=KEY_BYTES + 1, data=b"\x7f")

    assert_error_with_partial_status(file, "record.malformed")


def test_detects_a_wrong_mod_revision(file: BoltFile, leaf: PageView) -> None:
    mod_revision_offset = KEY_BYTES + 12
    leaf.overwrite_record(0, offset=mod_revision_offset, data=b"\x01")

    assert_error_with_partial_status(file, "record.implausible")


@pytest.mark.parametrize("page_id", [pytest.param(0, id="first"), pytest.param(1, id="second")])
def test_tolerates_one_zeroed_meta_page(file: BoltFile, page_id: int) -> None:
    file.zero_page(page_id)

    assert_only_warning(file, "meta.magic")


def test_tolerates_a_corrupt_byte_in_the_newer_meta_page(file: BoltFile) -> None:
    file.data[40] = 0x55

    assert_only_warning(file, "meta.checksum")


def test_tolerates_a_meta_page_with_a_wrong_id(file: BoltFile) -> None:
    file.page(1).page_id = 5

    assert_only_warning(file, "page.self_id")


def test_tolerates_a_meta_page_with_a_wrong_type(file: BoltFile) -> None:
    file.page(0).flags = LEAF

    assert_only_warning(file, "page.type")


def test_tolerates_extra_bytes_before_the_trailer(file: BoltFile) -> None:
    file.data.extend(bytes(4096))

    assert_only_warning(file, "file.excess")


def test_tolerates_padding_inside_pages() -> None:
    file = build_file(replace(SHAPE, padding=5))

    assert_only_warning(file, "page.layout")


def test_reports_every_damaged_page_with_its_location(file: BoltFile, leaf: PageView) -> None:
    leaf.flags = 0
    file.page(file.leaves(KEY_BUCKET)[0]).page_id = 1

    locations = {finding.code: finding.location for finding in examine(file.snapshot_bytes()).errors}

    assert locations["page.type"] == f"bucket key, page {leaf.page_id}"
    assert "page.self_id" in locations


WITH_FREELIST = Shape(leaf_records=4, free_pages=3, synced_freelist=True)


def write_freelist(file: BoltFile, entries: list[int]) -> None:
    page = file.page(file.freelist)
    struct.pack_into(f"<{len(entries)}Q", file.data, page.offset + HEADER, *entries)
    page.count = len(entries)


def assert_freelist_error(file: BoltFile, code: str) -> None:
    """Check that an inexact freelist is an error, as in `bbolt check`, and that the status is still available."""
    examination = examine(file.snapshot_bytes())
    assert error_codes(examination) == {code}
    assert examination.status is not None


def test_detects_a_free_page_that_is_in_use() -> None:
    file = build_file(WITH_FREELIST)
    write_freelist(file, [*file.free, file.leaves(KEY_BUCKET)[3]])

    assert_freelist_error(file, "freelist.reachable")


def test_detects_a_page_that_is_freed_twice() -> None:
    file = build_file(WITH_FREELIST)
    write_freelist(file, [*file.free, file.free[0]])

    assert_freelist_error(file, "freelist.double")


def test_detects_a_page_that_is_neither_free_nor_in_use() -> None:
    file = build_file(WITH_FREELIST)
    write_freelist(file, file.free[1:])

    assert_freelist_error(file, "freelist.leaked")


@pytest.mark.parametrize("page_id", [pytest.param(1 << 40, id="outside the file"), pytest.param(0, id="meta page")])
def test_detects_a_free_page_that_is_out_of_bounds(page_id: int) -> None:
    file = build_file(WITH_FREELIST)
    write_freelist(file, [*file.free, page_id])

    assert_freelist_error(file, "freelist.bounds")


@pytest.mark.parametrize(
    ("count", "expected_codes"),
    [pytest.param(0, set(), id="valid"), pytest.param(1 << 60, {"freelist.count"}, id="too large")],
)
def test_long_freelist_has_its_count_in_the_first_entry(count: int, expected_codes: set[str]) -> None:
    """For 65,535 or more entries, bbolt writes the marker 0xFFFF to the count in the page header."""
    file = build_file(Shape(page_size=1024, synced_freelist=True, free_pages=0))
    write_freelist(file, [count])
    file.page(file.freelist).count = 0xFFFF

    assert error_codes(examine(file.snapshot_bytes())) == expected_codes


def examine_with_buckets(buckets: dict[bytes, Content | bytes]) -> Examination:
    """Examine an empty database in which the given buckets are added or replaced."""
    return examine(BoltFile(EtcdHistory().buckets() | buckets).snapshot_bytes())


@pytest.mark.parametrize(
    "buckets",
    [
        pytest.param({b"members": {b"2f": b"{"}}, id="member is invalid JSON"),
        pytest.param({b"members": {b"2f": b"[1]"}}, id="member is a JSON array"),
        pytest.param({b"members": {b"2f": b"[" * 100_000}}, id="member is nested too deeply"),
        pytest.param({b"members": {b"2f": b'{"id": 1}'}}, id="member ID differs from its key"),
        pytest.param({b"members": {b"2f": b'{"id": 47, "name": 1}'}}, id="member name is a number"),
        pytest.param({b"members": {b"self": b'{"id": 1}'}}, id="member key is not an ID"),
        pytest.param({b"members_removed": {b"/2f": b"removed"}}, id="removed member key is not an ID"),
        pytest.param({b"alarm": {b"\x0f": b""}}, id="alarm is invalid protobuf"),
        pytest.param({b"auth": {b"authEnabled": b"yes"}}, id="invalid authEnabled value"),
        pytest.param({b"authUsers": {b"root": b"\x0b"}}, id="user is invalid protobuf"),
        pytest.param({b"cluster": {b"clusterVersion": b"new"}}, id="invalid cluster version"),
        pytest.param({b"lease": {(1).to_bytes(8): b"\x08\x02"}}, id="lease ID differs from its key"),
        pytest.param({b"lease": {b"\x01": b"\x08\x01"}}, id="lease key is too short"),
        pytest.param({b"meta": {b"term": bytes(4)}}, id="term is too short"),
        pytest.param({b"meta": {b"scheduledCompactRev": b"100"}}, id="invalid compact revision"),
        pytest.param({b"meta": {b"storageVersion": b"\xff\xfe"}}, id="storage version is binary"),
    ],
)
def test_detects_a_malformed_metadata_record(buckets: dict[bytes, Content | bytes]) -> None:
    [bucket_name] = buckets

    [finding] = examine_with_buckets(buckets).findings

    assert finding.code == "record.malformed"
    assert finding.location.startswith(f"bucket {bucket_name.decode()}, ")


VALID_RECORD = key_value(b"/a", create=2, mod=2, version=1)
RECORD_WITHOUT_KEY = key_value(b"", create=2, mod=2, version=1)


@pytest.mark.parametrize(
    ("record", "code"),
    [
        pytest.param(key_value(b"/a", create=2, mod=3, version=1), "record.implausible", id="wrong mod revision"),
        pytest.param(
            key_value(b"/a", create=3, mod=2, version=1), "record.implausible", id="modified before it was created"
        ),
        pytest.param(key_value(b"/a", create=2, mod=2, version=-1), "record.implausible", id="negative version"),
        pytest.param(key_value(b"/a"), "record.implausible", id="put with the content of a tombstone"),
        pytest.param(
            key_value(b"/a") * 2 + RECORD_WITHOUT_KEY, "record.malformed", id="last of several key fields is empty"
        ),
        pytest.param(RECORD_WITHOUT_KEY, "record.malformed", id="empty key"),
        pytest.param(VALID_RECORD[:-1], "record.malformed", id="truncated record"),
        pytest.param(VALID_RECORD + b"\x2a\x05ab", "record.malformed", id="truncated value"),
        pytest.param(VALID_RECORD + b"\x33", "record.malformed", id="unsupported wire type"),
    ],
)
def test_detects_an_invalid_key_value_record(record: bytes, code: str) -> None:
    [finding] = examine_with_buckets({KEY_BUCKET: {revision_key(2, 0): record}}).findings

    assert finding.code == code
    assert "revision 2_0" in finding.location


def test_detects_a_put_and_a_tombstone_with_the_same_revision() -> None:
    """The two keys are in the correct byte order, but etcd never uses a revision twice."""
    content = {revision_key(2, 0): VALID_RECORD, revision_key(2, 0) + b"t": key_value(b"/a")}

    assert [finding.code for finding in examine_with_buckets({KEY_BUCKET: content}).findings] == ["key.order"]


def test_detects_a_database_of_another_program() -> None:
    assert [finding.code for finding in examine(BoltFile({b"blobs": {b"a": b"1"}}).snapshot_bytes()).findings] == [
        "bucket.missing"
    ]
    assert [finding.code for finding in examine_with_buckets({b"zz": b"loose"}).findings] == ["root.record"]


def test_detects_damage_in_nested_buckets() -> None:
    """etcd does not nest buckets. If a file has nested buckets, their pages count as in use and are checked."""
    outer = {b"inner": {b"%04d" % n: bytes(50) for n in range(200)}, b"z": b"1"}
    file = BoltFile(EtcdHistory().buckets() | {b"outer": outer}, SHAPE)
    assert examine(file.snapshot_bytes()).is_intact

    file.page(file.leaves(b"outer/inner")[3]).flags = 0

    assert "page.type" in error_codes(examine(file.snapshot_bytes()))


def test_missing_trailer_is_a_warning_and_a_wrong_one_an_error() -> None:
    """A database from a data directory has no trailer. A mismatch means that the bytes changed after etcd sent them."""
    database = build_file().raw()

    missing = examine(database, check_trailer=True)
    wrong = examine(database + bytes(32), check_trailer=True)
    unchecked = examine(database + bytes(32))

    assert [finding.code for finding in missing.findings] == ["trailer.absent"]
    assert missing.is_intact
    assert [finding.code for finding in wrong.findings] == ["trailer.mismatch"]
    assert not wrong.is_intact
    assert unchecked.trailer.matches is None
    assert unchecked.is_intact


def test_lists_records_in_key_order(file: BoltFile) -> None:
    assert list(iter_records(file.snapshot_bytes(), KEY_BUCKET)) == sorted(file.content[KEY_BUCKET].items())


def test_listing_or_hashing_a_damaged_bucket_fails(file: BoltFile, leaf: PageView) -> None:
    leaf.flags = 0

    assert list(iter_records(file.snapshot_bytes(), b"nothing")) == []
    with pytest.raises(SnapshotDamaged):
        list(iter_records(file.snapshot_bytes(), KEY_BUCKET))
    with pytest.raises(SnapshotDamaged) as raised:
        hash_kv(file.snapshot_bytes())
    assert raised.value.context["code"] == "page.type"
