"""What a member's next start will go by, read from its files: the newest that can be read, and only what counts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import pytest
from crc32c import crc32c

from etcd_dr.adapters.platforms.member_files import read_member_records
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.protobuf import encoded_field
from etcd_dr.domain.upgrades.member_records import DATABASE, LOG, RAFT_SNAPSHOT, V2_MARKS, files_behind
from etcd_dr.errors import Cancelled, NodeFault
from fakes.member_log import MemberLogFile
from rows import rows

PEEK = DatabasePeek(1000, 2000, 5)


def v2(method: str, path: str) -> bytes:
    return encoded_field(1, 5) + encoded_field(2, method) + encoded_field(3, path)


def raft_snapshot(index: int) -> tuple[str, bytes]:
    """Return the name and the bytes of a raft snapshot without a v2 store."""
    body = encoded_field(2, encoded_field(1, b"\x08\x01") + encoded_field(2, index) + encoded_field(3, 2))
    return f"{2:016x}-{index:016x}.snap", encoded_field(1, crc32c(body)) + encoded_field(2, body)


@dataclass
class Files:
    """Implements ports.control_plane.MemberFiles over bytes; `faults` are raised instead of an answer."""

    files: dict[str, bytes] = field(default_factory=dict)
    faults: dict[str, Exception] = field(default_factory=dict)
    read_names: list[str] = field(default_factory=list)
    most_bytes: int = 0

    @property
    def snapshots(self) -> Sequence[str]:
        return [name for name in self.files if not name.endswith(".wal")]

    @property
    def logs(self) -> Sequence[str]:
        return [name for name in self.files if name.endswith(".wal")]

    def database(self) -> DatabasePeek:
        if "db" in self.faults:
            raise self.faults["db"]
        return PEEK

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        self.read_names.append(name)
        self.most_bytes = max(self.most_bytes, len(self.files.get(name, b"")[:limit_bytes]))
        if name in self.faults:
            raise self.faults[name]
        return self.files[name][:limit_bytes]

    def with_marks(self, names: Sequence[str]) -> Mapping[str, int | None]:
        last = {name: max(map(self.files[name].rfind, V2_MARKS)) for name in names}
        return {name: offset for name, offset in last.items() if offset >= 0}


def with_log(*requests: Sequence[bytes]) -> Files:
    """Return the files of a member with a log file for each of these."""
    log, files = MemberLogFile(), Files()
    for sequence, entries in enumerate(requests, 1):
        for entry in entries:
            log.entry(entry)
        files.files[log.name] = log.sealed()
        log = log.next(sequence=sequence)
    return files


OWN, PROBE, KEY = v2("PUT", "/0/version"), v2("QGET", "/"), v2("PUT", "/1/a")


CUT_SNAPSHOT = {raft_snapshot(1)[0]: raft_snapshot(1)[1][:-1]}
RECORDS = {
    "users first, then probes, at last etcd": (with_log([OWN, PROBE, KEY]), ["/1/a", "/", "/0/version"], set()),
    "a very large request": (with_log([KEY + encoded_field(4, bytes(500_000)), b""]), ["/1/a"], set()),
    "a log that lies elsewhere may have anything": (Files(), [], {LOG}),
    "no raft snapshot tells what counts": (Files(with_log([KEY]).files | CUT_SNAPSHOT), [], {RAFT_SNAPSHOT, LOG}),
    "a torn database hides no log": (Files(with_log([KEY]).files, {"db": PeekFailed("torn")}), ["/1/a"], {DATABASE}),
    "nor one that is not sent": (Files(with_log([KEY]).files, {"db": NodeFault("no answer")}), ["/1/a"], {DATABASE}),
}


@rows("files, paths, unread", RECORDS)
def test_requests_and_what_was_not_read(files: Files, paths: list[str], unread: set[str]) -> None:
    found = read_member_records(files, member_id=1)

    assert ([each.path for each in found.requests], set(found.unread)) == (paths, unread)
    assert found.database == (None if DATABASE in unread else PEEK)


def test_what_follows_the_last_request_is_not_read() -> None:
    """etcd 3.5 makes one at each start, and 60 MB of keys may follow it: too much for a slow line."""
    files = with_log([OWN, *[bytes(100_000)] * 20])

    found = read_member_records(files, member_id=1)

    assert [each.index for each in found.requests] == [1]
    assert files.most_bytes < 500_000


def test_log_counts_from_the_newest_raft_snapshot_that_can_be_read() -> None:
    """As etcd takes it: one that is damaged is passed over, and the log behind the one before it counts."""
    files = with_log([PROBE, KEY, OWN])
    name, whole = raft_snapshot(2)
    newer, other = raft_snapshot(3)
    files.files |= {name: whole, newer: other[:-1], "db": b"", "0.snap.broken": b""}

    found = read_member_records(files, member_id=1)

    assert found.raft_snapshot.index == 2
    assert [each.index for each in found.requests] == [3]


def test_one_file_with_a_request_of_a_user_is_enough() -> None:
    """A log may have hundreds of megabytes: files without such a request, and those before it, are left alone."""
    files = with_log([KEY], [KEY], [OWN], [b""])
    _, second, third, _ = files.logs

    found = read_member_records(files, member_id=1)

    assert [each.index for each in found.requests] == [2, 3]
    assert files.read_names == [third, second]


def test_log_tells_whose_files_they_are_and_is_read_no_further_unless_asked() -> None:
    found = read_member_records(with_log([KEY]), member_id=None, reads_log=False)

    assert (found.member_id, found.requests, set(found.unread)) == (7, (), {LOG})


def test_files_behind_an_index_begin_with_the_one_that_has_it() -> None:
    names = [f"{sequence:016x}-{first:016x}.wal" for sequence, first in enumerate((0, 100, 200))]

    assert files_behind([*reversed(names), "0.tmp"], 150) == tuple(names[1:])
    assert files_behind(names, 200) == (names[2],)
    assert files_behind(names[1:], 50) == tuple(names[1:])


@pytest.mark.parametrize("name", ["db", "0000000000000000-0000000000000000.wal"])
def test_request_to_stop_is_no_file_that_cannot_be_read(name: str) -> None:
    """The report would go on as if that were known of the member."""
    files = Files({f"{0:016x}-{0:016x}.wal": b""}, faults={name: Cancelled("stopped on request (SIGINT)")})

    with pytest.raises(Cancelled):
        read_member_records(files, member_id=None)
