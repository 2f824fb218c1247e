"""Each kind of damage has a code of its own, says where it is, and keeps wrong numbers from being stated."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import replace

import pytest

from etcd_dr.boltdb import examine, hash_kv, iter_records
from etcd_dr.domain.database import DamageSeverity, Examination
from etcd_dr.errors import SnapshotDamaged
from fakes.bolt_file import BRANCH, FREELIST, LEAF, BoltFile, Content, Shape
from fakes.etcd_history import EtcdHistory, key_value, revision_key
from rows import bend, rows

SHAPE = Shape(leaf_records=4, branch_children=4, free_pages=3)
KEY = b"key"


class Sixty(BoltFile):
    """A file of sixty keys. Orders bend `leaf` and `branch`, two pages in the middle of its tree."""

    def __init__(self, shape: Shape = SHAPE) -> None:
        history = EtcdHistory()
        for number in range(60):
            history.put(b"/key/%02d" % number, bytes(30))
        super().__init__(history.buckets(), shape)
        self.leaf, self.meta0, self.meta1 = self.page(self.leaves(KEY)[3]), self.page(0), self.page(1)
        self.branch, self.first_leaf = self.page(self.branches(KEY)[:2][-1]), self.page(self.leaves(KEY)[0])

    def patch(self, at: int, raw: bytes) -> None:
        self.data[at : at + len(raw)] = raw

    def zero(self, *pages: str) -> None:
        for page in pages:
            self.patch(getattr(self, page).offset, bytes(4096))

    def write(self, page: str, element: int, at: int, *raw: int) -> None:
        """Write bytes so far behind where the key of an element begins; a revision has 17."""
        self.patch(getattr(self, page).key_offset(element) + at, bytes(raw))

    def swap_keys(self, page: str) -> None:
        """Exchange two keys in place, so that layout stays right and order does not."""
        first, second = (self.data[at : at + 17] for at in map(getattr(self, page).key_offset, (0, 1)))
        self.write(page, 0, 0, *second)
        self.write(page, 1, 0, *first)

    def add(self, element: int, *, flags: int = 0, position: int = 0, key_size: int = 0, value_size: int = 0) -> None:
        more = (flags, position, key_size, value_size)
        self.leaf.set_element(element, *map(sum, zip(self.leaf.element(element), more, strict=True)))

    def point_to(self, child: int | str) -> None:
        page_id = child if isinstance(child, int) else getattr(self, child).page_id
        self.branch.set_element(1, *self.branch.element(1)[:2], page_id)

    def metas(self, **fields: int | str) -> None:
        for number in (0, 1):
            self.write_meta(number, **{name: getattr(self, str(value), value) for name, value in fields.items()})

    def resize(self, by_bytes: int) -> None:
        self.data[:] = (self.data + bytes(4096))[: len(self.data) + by_bytes]


LOSSES = {
    "leaf zeroed": ("page.self_id", "zero leaf"),
    "leaf of another type": ("page.type", f"leaf.flags={FREELIST}"),
    "two types at once": ("page.type", f"leaf.flags={BRANCH | LEAF}"),
    "wrong self id": ("page.self_id", "leaf.page_id=9999"),
    "count beyond the page": ("page.count", "leaf.count=60_000"),
    "count below the table": ("page.count", "leaf.count=2"),
    "branch count below the table": ("page.count", "branch.count=2"),
    "leaf emptied": ("page.empty", "leaf.count=0"),
    "overflow beyond the file": ("page.overflow", "leaf.overflow=0xFFFFFFFF"),
    "overflow over a neighbour": ("page.shared", "leaf.overflow=1"),
    "element beyond the page": ("element.bounds", "add 3 value_size=5000"),
    "elements that overlap": ("element.overlap", "add 1 position=-10"),
    "child far outside": ("page.out_of_bounds", f"point_to {1 << 63}"),
    "child is a meta page": ("page.out_of_bounds", "point_to 1"),
    "child twice": ("page.shared", "point_to first_leaf"),
    "child is its own parent": ("page.shared", "point_to branch"),
    "end cut off": ("file.truncated", "resize -4096"),
    "end cut off inside a page": ("file.truncated", "resize -100"),
    "both metas zeroed": ("meta.magic", "zero meta0 meta1"),
    "root beyond the file": ("meta.root", "metas root=high_water"),
    "unknown version": ("meta.version", "metas version=3"),
    "absurd page size": ("meta.page_size", f"metas page_size={1 << 31}"),
    "page size of no power": ("meta.page_size", "metas page_size=4097"),
    "key of 16 bytes": ("key.malformed", "add 0 key_size=-1 value_size=1"),
    "no separator in a key": ("key.malformed", "write leaf 0 8 0x2D"),
    "negative revision": ("key.malformed", "write leaf 1 0 0xFF"),
    "bucket among records": ("record.bucket", "add 0 flags=1"),
}
ERRORS = {
    "records out of order": ("key.order", "swap_keys leaf"),
    "separators out of order": ("key.order", "swap_keys branch"),
    "separator above its page": ("key.order", "write branch 1 7 0xF0"),
    "record below its separator": ("key.order", "write leaf 0 6 0 1"),
    "record above the next separator": ("key.order", "write leaf 3 6 1 1"),
    "separator is no revision": ("key.malformed", "write branch 1 8 0x2D"),
    "unknown element flag": ("element.flags", "add 0 flags=8"),
    "record that is no protobuf": ("record.malformed", "write leaf 0 17 0x0F"),
    "record whose key runs over": ("record.malformed", "write leaf 0 18 0x7F"),
    "record of another revision": ("record.implausible", "write leaf 0 29 1"),
}
WARNINGS = {
    "first meta zeroed": ("meta.magic", "zero meta0"),
    "second meta zeroed": ("meta.magic", "zero meta1"),
    "bit in the newer meta": ("meta.checksum", "patch 40 [0x55]"),
    "meta page with a wrong id": ("page.self_id", "meta1.page_id=5"),
    "meta page with a wrong type": ("page.type", f"meta0.flags={LEAF}"),
    "bytes before the trailer": ("file.excess", "resize 4096"),
}


def codes(examination: Examination) -> set[str]:
    return {finding.code for finding in examination.errors}


@rows("code, orders", LOSSES)
def test_damage_that_hides_records_is_an_error_without_numbers(code: str, orders: str) -> None:
    examination = examine(bend(Sixty(), orders).sealed())

    assert (code in codes(examination), examination.status, examination.is_intact) == (True, None, False)


@rows("code, orders", ERRORS)
def test_damage_to_what_could_be_read_is_an_error_with_numbers(code: str, orders: str) -> None:
    """Every record was read, so etcd's hash can be stated; live keys and HashKV cannot."""
    examination = examine(bend(Sixty(), orders).sealed(), with_hash_kv=True, with_usage=True)

    assert (code in codes(examination), examination.is_intact) == (True, False)
    assert (examination.status.live_key_count, examination.status.hash_kv) == (None, None)


@pytest.mark.parametrize(
    ("code", "file"),
    [
        *((code, bend(Sixty(), orders)) for code, orders in WARNINGS.values()),
        ("page.layout", Sixty(replace(SHAPE, padding=5))),
    ],
    ids=[*WARNINGS, "gaps of another writer"],
)
def test_damage_that_costs_nothing_is_a_warning(code: str, file: Sixty) -> None:
    """One sound meta is enough, and the numbers are those of the undamaged file."""
    found, sound = (examine(each.sealed(), with_hash_kv=True) for each in (file, Sixty()))

    assert ({(each.code, each.severity) for each in found.findings}, found.is_intact) == (
        {(code, DamageSeverity.WARNING)},
        True,
    )
    assert (found.status.status_hash, found.status.hash_kv) == (sound.status.status_hash, sound.status.hash_kv)
    assert found.status.live_key_count == 60


def test_findings_say_where_and_one_damaged_page_hides_no_other() -> None:
    file = bend(Sixty(), "leaf.flags=0; first_leaf.page_id=1")

    found = {finding.code: finding.location for finding in examine(file.sealed()).errors}

    assert (found["page.type"], "page.self_id" in found) == (f"bucket key, page {file.leaf.page_id}", True)


FREELISTS = {
    "a page in use": (lambda file: [*file.free, file.leaf.page_id], "freelist.reachable"),
    "a page twice": (lambda file: [*file.free, file.free[0]], "freelist.double"),
    "a page neither free nor in use": (lambda file: file.free[1:], "freelist.leaked"),
    "a page outside": (lambda file: [*file.free, 1 << 40], "freelist.bounds"),
    "a meta page": (lambda file: [*file.free, 0], "freelist.bounds"),
}


@rows("listed, code", FREELISTS)
def test_synced_freelist_must_be_exact_as_for_bbolts_own_check(listed: Callable[[Sixty], list[int]], code: str) -> None:
    file = Sixty(Shape(leaf_records=4, free_pages=3, synced_freelist=True))
    page, entries = file.page(file.freelist), listed(file)
    file.patch(page.offset + 16, struct.pack(f"<{len(entries)}Q", *entries))
    page.count = len(entries)

    examination = examine(file.sealed())

    assert (codes(examination), examination.status is not None) == ({code}, True)


@pytest.mark.parametrize(("count", "found"), [(0, set()), (1 << 60, {"freelist.count"})])
def test_long_freelist_has_its_count_in_the_first_entry(count: int, found: set[str]) -> None:
    """From 65535 entries on the page's own count is a mark; an absurd real count is an error."""
    file = Sixty(Shape(page_size=1024, synced_freelist=True, free_pages=0))
    file.page(file.freelist).count = 0xFFFF
    file.patch(file.page(file.freelist).offset + 16, struct.pack("<Q", count))

    assert codes(examine(file.sealed())) == found


def examined(change: dict[bytes, Content | bytes]) -> Examination:
    return examine(BoltFile(EtcdHistory().buckets() | change).sealed())


MALFORMED: dict[str, dict[bytes, Content | bytes]] = {
    "member is no JSON": {b"members": {b"2f": b"{"}},
    "member is JSON of another kind": {b"members": {b"2f": b"[1]"}},
    "member nested beyond reason": {b"members": {b"2f": b"[" * 100_000}},
    "member of another id": {b"members": {b"2f": b'{"id": 1}'}},
    "member with a number as name": {b"members": {b"2f": b'{"id": 47, "name": 1}'}},
    "member key is no id": {b"members": {b"self": b'{"id": 1}'}},
    "removed member key is no id": {b"members_removed": {b"/2f": b"removed"}},
    "alarm is no protobuf": {b"alarm": {b"\x0f": b""}},
    "auth neither on nor off": {b"auth": {b"authEnabled": b"yes"}},
    "user is no protobuf": {b"authUsers": {b"root": b"\x0b"}},
    "version is none": {b"cluster": {b"clusterVersion": b"new"}},
    "lease of another id": {b"lease": {(1).to_bytes(8): b"\x08\x02"}},
    "lease key too short": {b"lease": {b"\x01": b"\x08\x01"}},
    "term of four bytes": {b"meta": {b"term": bytes(4)}},
    "compaction at no revision": {b"meta": {b"scheduledCompactRev": b"100"}},
    "storage version is binary": {b"meta": {b"storageVersion": b"\xff\xfe"}},
}


@rows("change", MALFORMED)
def test_malformed_records_of_small_buckets_are_errors(change: dict[bytes, Content | bytes]) -> None:
    [finding] = examined(change).findings

    assert finding.code == "record.malformed"
    assert finding.location.startswith(f"bucket {next(iter(change)).decode()}, ")


SOUND, NAMELESS = (key_value(key, create=2, mod=2, version=1) for key in (b"/a", b""))
RECORDS = {
    "of another revision": (key_value(b"/a", create=2, mod=3, version=1), "record.implausible"),
    "changed before it was made": (key_value(b"/a", create=3, mod=2, version=1), "record.implausible"),
    "of a negative version": (key_value(b"/a", create=2, mod=2, version=-1), "record.implausible"),
    "a put that looks like a deletion": (key_value(b"/a"), "record.implausible"),
    "whose last key is empty": (key_value(b"/a") * 2 + NAMELESS, "record.malformed"),
    "without a key": (NAMELESS, "record.malformed"),
    "cut off": (SOUND[:-1], "record.malformed"),
    "with a value that is cut off": (SOUND + b"\x2a\x05ab", "record.malformed"),
    "with a field of no kind": (SOUND + b"\x33", "record.malformed"),
}


@rows("stored, code", RECORDS)
def test_key_values_must_be_what_etcd_writes(stored: bytes, code: str) -> None:
    [finding] = examined({KEY: {revision_key(2, 0): stored}}).findings

    assert (finding.code, "revision 2_0" in finding.location) == (code, True)


def test_one_revision_stored_twice_is_out_of_order() -> None:
    """A put and a deletion at the same revision cannot both be: bytewise they are in order all the same."""
    content = {revision_key(2, 0): SOUND, revision_key(2, 0) + b"t": key_value(b"/a")}

    assert [finding.code for finding in examined({KEY: content}).findings] == ["key.order"]


def test_file_of_another_program_is_named_as_such() -> None:
    assert [each.code for each in examine(BoltFile({b"blobs": {b"a": b"1"}}).sealed()).findings] == ["bucket.missing"]
    assert [each.code for each in examined({b"zz": b"loose"}).findings] == ["root.record"]


def test_nested_buckets_are_checked_to_the_last_page() -> None:
    """etcd has none; where there are, their pages count as in use and their damage is found."""
    outer = {b"inner": {b"%04d" % n: bytes(50) for n in range(200)}, b"z": b"1"}
    file = BoltFile(EtcdHistory().buckets() | {b"outer": outer}, SHAPE)
    assert examine(file.sealed()).is_intact

    file.page(file.leaves(b"outer/inner")[3]).flags = 0

    assert "page.type" in codes(examine(file.sealed()))


def test_missing_trailer_is_a_warning_and_a_wrong_one_an_error() -> None:
    """A database from a data directory has none; one that does not match means other bytes than were sent."""
    bare, wrong = (examine(Sixty().raw() + trailer, check_trailer=True) for trailer in (b"", bytes(32)))
    unchecked = examine(Sixty().raw() + bytes(32))

    assert ([finding.code for finding in bare.findings], bare.is_intact) == (["trailer.absent"], True)
    assert ([finding.code for finding in wrong.findings], wrong.is_intact) == (["trailer.mismatch"], False)
    assert (unchecked.trailer.matches, unchecked.is_intact) == (None, True)


def test_records_are_listed_in_order_and_of_a_damaged_file_there_is_neither_a_list_nor_a_hash() -> None:
    file = Sixty()
    assert list(iter_records(file.sealed(), KEY)) == sorted(file.content[KEY].items())

    file.leaf.flags = 0

    assert list(iter_records(file.sealed(), b"nothing")) == []
    with pytest.raises(SnapshotDamaged):
        list(iter_records(file.sealed(), KEY))
    with pytest.raises(SnapshotDamaged) as refusal:
        hash_kv(file.sealed())
    assert refusal.value.context["code"] == "page.type"
