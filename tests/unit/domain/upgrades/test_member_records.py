"""What a member's next start goes by, read from its files: raft snapshots, and requests of v2 in the log."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
from crc32c import crc32c

from etcd_dr.adapters.platforms.member_files import read_member_records
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.member_records import (
    DATABASE,
    LOG,
    RAFT_SNAPSHOT,
    V2_MARKERS,
    RaftSnapshot,
    RaftSnapshotUnreadable,
    V2Request,
    read_raft_snapshot,
    v2_requests,
    wal_files_after,
)
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.stored_membership import RaftMembers
from etcd_dr.domain.write_ahead_log import parse_wal_file
from etcd_dr.errors import Cancelled, NodeFault
from fakes.member_log import MemberLogFile, put

OWN = {"0": {"members": {"1": {"attributes": "{}"}, "8e9e05c52164694d": {}}, "version": "3.5.0"}}
"""What every store has: etcd's own members and version. A mapping is a directory."""
ATTRIBUTES, VERSION = "/0/members/8e9e05c52164694d/attributes", "/0/version"


def node(content: object) -> dict[str, Any]:
    """Return a node of the store as etcd writes it (api/v2store/node.go)."""
    if isinstance(content, Mapping):
        return {"Path": "", "Value": "", "Children": {name: node(each) for name, each in content.items()}}
    return {"Path": "", "Value": content, "Children": None}


def store(content: Mapping[str, object]) -> bytes:
    return json.dumps({"Root": node(content), "CurrentIndex": 7}).encode()


def conf_state(*, voters: tuple[int, ...] = (1,), learners: tuple[int, ...] = ()) -> bytes:
    return b"".join([*(encode_field(1, each) for each in voters), *(encode_field(2, each) for each in learners)])


def snapshot(data: bytes, *, raft: bytes = conf_state(), checksum: int | None = None, index: int = 900) -> bytes:
    """Return a file `member/snap/*.snap` of term 3."""
    metadata = encode_field(1, raft) + encode_field(2, index) + encode_field(3, 3)
    body = (encode_field(1, data) if data else b"") + encode_field(2, metadata)
    return encode_field(1, crc32c(body) if checksum is None else checksum) + encode_field(2, body)


def test_raft_snapshot_tells_where_it_ends_and_who_is_a_member() -> None:
    """Up to 3.5 this is the member list that counts."""
    found = read_raft_snapshot(snapshot(store(OWN), raft=conf_state(voters=(1, 2), learners=(1 << 63,))))

    raft = RaftMembers(frozenset({1, 2}), frozenset({1 << 63}))
    assert found == RaftSnapshot(900, 3, raft, frozenset({1, 0x8E9E05C52164694D}))


def test_raft_snapshot_of_37_has_no_store() -> None:
    """Nothing is said of members then, which is not the same as that there are none."""
    found = read_raft_snapshot(snapshot(b""))

    assert (found.members, found.user_paths) == (None, ())


@pytest.mark.parametrize(
    ("content", "named"),
    [
        pytest.param({}, (), id="none"),
        pytest.param({"1": {}}, (), id="an empty root"),
        pytest.param({"1": {"skydns": {"com": {}}, "flag": "on"}}, ("/skydns", "/flag"), id="keys"),
        pytest.param(
            {"1": {f"k{number}": "" for number in range(9)}},
            ("/k0", "/k1", "/k2", "/k3", "/k4"),
            id="only the first few",
        ),
        pytest.param({"2": {"users": {}, "roles": {}, "enabled": "false"}}, (), id="users are gone"),
        pytest.param({"2": {"users": {"root": "{}"}, "roles": {}}}, ("/2/users",), id="users"),
        pytest.param({"3": {"old": "x"}}, ("/3/old",), id="another root"),
    ],
)
def test_content_of_users_is_named(content: Mapping[str, object], named: tuple[str, ...]) -> None:
    """3.6 does not start with any of it. The paths are those that the v2 API takes."""
    assert read_raft_snapshot(snapshot(store({**OWN, **content}))).user_paths == named


@pytest.mark.parametrize(
    "raw",
    [
        pytest.param(b"", id="empty"),
        pytest.param(bytes(200), id="zeros"),
        pytest.param(snapshot(store(OWN))[:-1], id="cut off"),
        pytest.param(snapshot(store(OWN), checksum=1), id="another checksum"),
        pytest.param(snapshot(store(OWN)).replace(b"8e9e", b"8e9f"), id="a changed byte"),
        pytest.param(snapshot(store(OWN), raft=b"\x0a\xff"), id="members cut off"),
        pytest.param(snapshot(b"{}"), id="a store without root"),
        pytest.param(snapshot(b'{"Root": '), id="a store cut off"),
        pytest.param(snapshot(b"[]"), id="a list"),
        pytest.param(snapshot(b"[" * 100_000), id="boxes in boxes"),
        pytest.param(snapshot(b"\xff\xfe"), id="no text"),
    ],
)
def test_damaged_raft_snapshot_is_unreadable(raw: bytes) -> None:
    """etcd goes on with the one before, and so does who asks here: a wrong answer would be believed."""
    with pytest.raises(RaftSnapshotUnreadable):
        read_raft_snapshot(raw)


def request(method: str, path: str = "", *, number: int = 5) -> bytes:
    """Return an etcdserverpb.Request as 3.4 and 3.5 log it: with its number, and with fields that are empty."""
    return encode_field(1, number) + encode_field(2, method) + encode_field(3, path) + encode_field(4, "")


@pytest.mark.parametrize(
    ("method", "path", "is_own"),
    [
        ("PUT", ATTRIBUTES, True),
        ("PUT", VERSION, True),
        ("QGET", "/", False),
        ("PUT", "/1/skydns", False),
        ("DELETE", ATTRIBUTES, False),
        ("PUT", "/0/members/8e9e05c52164694d/raftAttributes", False),
        ("PUT", VERSION + "s", False),
        ("SYNC", "", False),
    ],
)
@pytest.mark.parametrize("is_wrapped", [False, True], ids=["as 3.4", "in a request of v3"])
def test_request_is_own_only_where_36_takes_it(method: str, path: str, *, is_own: bool, is_wrapped: bool) -> None:
    """apply_v2.go, v2ToV3Request: all else ends a member of 3.6 at its start."""
    written = request(method, path)
    [raw] = with_log([encode_field(2, written) if is_wrapped else written]).files.values()

    assert list(v2_requests(raw, parse_wal_file(raw), after_index=0)) == [V2Request(1, method, path, is_own)]
    assert any(mark in written for mark in V2_MARKERS), "files without such a mark are not read at all"


def test_requests_of_v3_and_changes_of_members_are_no_requests_of_v2() -> None:
    """Also one whose key reads like a method."""
    log = MemberLogFile()
    log.add(put(b"PUT", b"/1/x"))
    log.entry(request("PUT", "/1/x"), kind=1)
    log.entry(b"")
    log.entry(encode_field(2, "PATCH"))
    log.entry(b"\x12\xff")
    raw = log.sealed()

    assert list(v2_requests(raw, parse_wal_file(raw), after_index=0)) == []


PEEK = DatabasePeek(1000, 2000, 5)


def raft_snapshot(index: int) -> tuple[str, bytes]:
    return f"{3:016x}-{index:016x}.snap", snapshot(b"", index=index)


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

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        last = {name: max(map(self.files[name].rfind, V2_MARKERS)) for name in names}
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


ITS_OWN, PROBE, KEY = request("PUT", "/0/version"), request("QGET", "/"), request("PUT", "/1/a")


CUT_SNAPSHOT = {raft_snapshot(1)[0]: raft_snapshot(1)[1][:-1]}


@pytest.mark.parametrize(
    ("files", "paths", "unread"),
    [
        pytest.param(
            with_log([ITS_OWN, PROBE, KEY]),
            ["/1/a", "/", "/0/version"],
            set(),
            id="users first, then probes, at last etcd",
        ),
        pytest.param(
            with_log([KEY + encode_field(4, bytes(500_000)), b""]), ["/1/a"], set(), id="a very large request"
        ),
        pytest.param(Files(), [], {LOG}, id="a log that lies elsewhere may have anything"),
        pytest.param(
            Files(with_log([KEY]).files | CUT_SNAPSHOT),
            [],
            {RAFT_SNAPSHOT, LOG},
            id="no raft snapshot tells what counts",
        ),
        pytest.param(
            Files(with_log([KEY]).files, {"db": PeekFailed("torn")}),
            ["/1/a"],
            {DATABASE},
            id="a torn database hides no log",
        ),
        pytest.param(
            Files(with_log([KEY]).files, {"db": NodeFault("no answer")}),
            ["/1/a"],
            {DATABASE},
            id="nor one that is not sent",
        ),
    ],
)
def test_requests_and_what_was_not_read(files: Files, paths: list[str], unread: set[str]) -> None:
    found = read_member_records(files, member_id=1)

    assert ([each.path for each in found.requests], set(found.read_errors)) == (paths, unread)
    assert found.database == (None if DATABASE in unread else PEEK)


def test_what_follows_the_last_request_is_not_read() -> None:
    """etcd 3.5 makes one at each start, and 60 MB of keys may follow it: too much for a slow line."""
    files = with_log([ITS_OWN, *[bytes(100_000)] * 20])

    found = read_member_records(files, member_id=1)

    assert [each.index for each in found.requests] == [1]
    assert files.most_bytes < 500_000


def test_log_counts_from_the_newest_raft_snapshot_that_can_be_read() -> None:
    """As etcd takes it: one that is damaged is passed over, and the log behind the one before it counts."""
    files = with_log([PROBE, KEY, ITS_OWN])
    name, whole = raft_snapshot(2)
    newer, other = raft_snapshot(3)
    files.files |= {name: whole, newer: other[:-1], "db": b"", "0.snap.broken": b""}

    found = read_member_records(files, member_id=1)

    assert found.raft_snapshot.index == 2
    assert [each.index for each in found.requests] == [3]


def test_one_file_with_a_request_of_a_user_is_enough() -> None:
    """A log may have hundreds of megabytes: files without such a request, and those before it, are left alone."""
    files = with_log([KEY], [KEY], [ITS_OWN], [b""])
    _, second, third, _ = files.logs

    found = read_member_records(files, member_id=1)

    assert [each.index for each in found.requests] == [2, 3]
    assert files.read_names == [third, second]


def test_log_tells_whose_files_they_are_and_is_read_no_further_unless_asked() -> None:
    found = read_member_records(with_log([KEY]), member_id=None, reads_log=False)

    assert (found.member_id, found.requests, set(found.read_errors)) == (7, (), {LOG})


def test_files_behind_an_index_begin_with_the_one_that_has_it() -> None:
    names = [f"{sequence:016x}-{first:016x}.wal" for sequence, first in enumerate((0, 100, 200))]

    assert wal_files_after([*reversed(names), "0.tmp"], 150) == tuple(names[1:])
    assert wal_files_after(names, 200) == (names[2],)
    assert wal_files_after(names[1:], 50) == tuple(names[1:])


@pytest.mark.parametrize("name", ["db", "0000000000000000-0000000000000000.wal"])
def test_request_to_stop_is_no_file_that_cannot_be_read(name: str) -> None:
    """The report would go on as if that were known of the member."""
    files = Files({f"{0:016x}-{0:016x}.wal": b""}, faults={name: Cancelled("stopped on request (SIGINT)")})

    with pytest.raises(Cancelled):
        read_member_records(files, member_id=None)
