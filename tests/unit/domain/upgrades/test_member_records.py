"""Reading the raft snapshots and v2 requests that determine whether a member can start after an upgrade."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
from crc32c import crc32c

from etcd_dr.adapters.nodes.member_files import read_member_records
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
    current_v2_keys,
    read_raft_snapshot,
    v2_requests,
    wal_files_after,
)
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.stored_membership import RaftMembers
from etcd_dr.domain.write_ahead_log import parse_wal_file
from etcd_dr.errors import Cancelled, NodeFault
from fakes.member_log import MemberLogFile, put

INTERNAL_KEYS = {"0": {"members": {"1": {"attributes": "{}"}, "8e9e05c52164694d": {}}, "version": "3.5.0"}}
"""The member list and version that every v2 store contains. A mapping represents a directory."""
ATTRIBUTES = "/0/members/8e9e05c52164694d/attributes"
VERSION = "/0/version"


def node(content: object) -> dict[str, Any]:
    """Return a node of the store as etcd writes it (api/v2store/node.go)."""
    if isinstance(content, Mapping):
        return {"Path": "", "Value": "", "Children": {name: node(child) for name, child in content.items()}}
    return {"Path": "", "Value": content, "Children": None}


def v2_store(content: Mapping[str, object]) -> bytes:
    return json.dumps({"Root": node(content), "CurrentIndex": 7}).encode()


def conf_state(*, voters: tuple[int, ...] = (1,), learners: tuple[int, ...] = ()) -> bytes:
    return b"".join(
        [*(encode_field(1, member) for member in voters), *(encode_field(2, member) for member in learners)]
    )


def snapshot(data: bytes, *, raft: bytes = conf_state(), checksum: int | None = None, index: int = 900) -> bytes:
    """Return the contents of a `member/snap/*.snap` file for term 3."""
    metadata = encode_field(1, raft) + encode_field(2, index) + encode_field(3, 3)
    body = (encode_field(1, data) if data else b"") + encode_field(2, metadata)
    return encode_field(1, crc32c(body) if checksum is None else checksum) + encode_field(2, body)


def test_reads_the_index_term_and_members_of_a_raft_snapshot() -> None:
    """Up to etcd 3.5, this member list is authoritative."""
    parsed = read_raft_snapshot(snapshot(v2_store(INTERNAL_KEYS), raft=conf_state(voters=(1, 2), learners=(1 << 63,))))

    raft = RaftMembers(frozenset({1, 2}), frozenset({1 << 63}))
    assert parsed == RaftSnapshot(900, 3, raft, frozenset({1, 0x8E9E05C52164694D}))


def test_members_are_unknown_in_a_raft_snapshot_without_a_v2_store() -> None:
    """etcd 3.7 writes such snapshots."""
    parsed = read_raft_snapshot(snapshot(b""))

    assert parsed.members is None
    assert parsed.user_paths == ()


@pytest.mark.parametrize(
    ("content", "paths"),
    [
        pytest.param({}, (), id="none"),
        pytest.param({"1": {}}, (), id="an empty root"),
        pytest.param({"1": {"skydns": {"com": {}}, "flag": "on"}}, ("/skydns", "/flag"), id="keys"),
        pytest.param(
            {"1": {f"k{number}": "" for number in range(9)}},
            ("/k0", "/k1", "/k2", "/k3", "/k4"),
            id="only the first few",
        ),
        pytest.param({"2": {"users": {}, "roles": {}, "enabled": "false"}}, (), id="deleted users"),
        pytest.param({"2": {"users": {"root": "{}"}, "roles": {}}}, ("/2/users",), id="users"),
        pytest.param({"3": {"old": "x"}}, ("/3/old",), id="another root"),
    ],
)
def test_lists_user_data_in_the_v2_store(content: Mapping[str, object], paths: tuple[str, ...]) -> None:
    """etcd 3.6 does not start with such data. The paths have the form that the v2 API accepts."""
    assert read_raft_snapshot(snapshot(v2_store({**INTERNAL_KEYS, **content}))).user_paths == paths


@pytest.mark.parametrize(
    "raw",
    [
        pytest.param(b"", id="empty"),
        pytest.param(bytes(200), id="zeros"),
        pytest.param(snapshot(v2_store(INTERNAL_KEYS))[:-1], id="truncated"),
        pytest.param(snapshot(v2_store(INTERNAL_KEYS), checksum=1), id="wrong checksum"),
        pytest.param(snapshot(v2_store(INTERNAL_KEYS)).replace(b"8e9e", b"8e9f"), id="a changed byte"),
        pytest.param(snapshot(v2_store(INTERNAL_KEYS), raft=b"\x0a\xff"), id="truncated member list"),
        pytest.param(snapshot(b"{}"), id="a store without root"),
        pytest.param(snapshot(b'{"Root": '), id="truncated store"),
        pytest.param(snapshot(b"[]"), id="a list"),
        pytest.param(snapshot(b"[" * 100_000), id="deeply nested JSON"),
        pytest.param(snapshot(b"\xff\xfe"), id="invalid UTF-8"),
    ],
)
def test_damaged_raft_snapshot_is_unreadable(raw: bytes) -> None:
    """The error lets the caller fall back to the previous snapshot, as etcd does."""
    with pytest.raises(RaftSnapshotUnreadable):
        read_raft_snapshot(raw)


def request(method: str, path: str = "", *, number: int = 5) -> bytes:
    """Return an etcdserverpb.Request as etcd 3.4 and 3.5 log it, including its ID and empty fields."""
    return encode_field(1, number) + encode_field(2, method) + encode_field(3, path) + encode_field(4, "")


@pytest.mark.parametrize(
    ("method", "path", "is_internal"),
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
@pytest.mark.parametrize("is_wrapped", [False, True], ids=["unwrapped as in 3.4", "wrapped in a v3 request"])
def test_v2_request_is_internal_only_if_etcd_3_6_accepts_it(
    method: str, path: str, *, is_internal: bool, is_wrapped: bool
) -> None:
    """Any other request crashes etcd 3.6 at startup (apply_v2.go, v2ToV3Request)."""
    encoded = request(method, path)
    [raw] = with_wal_files([encode_field(2, encoded) if is_wrapped else encoded]).files.values()

    assert list(v2_requests(raw, parse_wal_file(raw), after_index=0)) == [V2Request(1, method, path, is_internal)]
    assert any(marker in encoded for marker in V2_MARKERS), "files without a marker are skipped"


@pytest.mark.parametrize(
    ("requests", "keys"),
    [
        pytest.param([], {"/a/old"}, id="raft snapshot"),
        pytest.param([request("PUT", "/1/b"), request("POST", "/1/q")], {"/a/old", "/b", "/q/2"}, id="writes"),
        pytest.param([request("DELETE", "/1/a/old"), request("QGET", "/1/b")], set(), id="deletion"),
        pytest.param([request("PUT", "/1/ab"), request("DELETE", "/1/a")], {"/ab"}, id="deleted directory"),
        pytest.param([request("PUT", "/1/d") + encode_field(5, 1), request("PUT", VERSION)], {"/a/old"}, id="no keys"),
        pytest.param(
            [
                request("PUT", "/1/expired") + encode_field(9, 5 * 10**9),
                request("PUT", "/1/alive") + encode_field(9, 7 * 10**9),
                request("SYNC") + encode_field(15, 6 * 10**9),
            ],
            {"/a/old", "/alive"},
            id="expiration",
        ),
    ],
)
def test_v2_keys_follow_from_the_raft_snapshot_and_the_wal(requests: list[bytes], keys: set[str]) -> None:
    stored = read_raft_snapshot(snapshot(v2_store({"1": {"a": {"old": "x"}, "empty": {}}})))
    [raw] = with_wal_files([*requests, request("QGET", "/")]).files.values()

    assert current_v2_keys(stored, v2_requests(raw, parse_wal_file(raw), after_index=0)) == keys


def test_v3_requests_and_membership_changes_are_not_v2_requests() -> None:
    """This includes a v3 request whose key is the name of a v2 method."""
    log = MemberLogFile()
    log.add(put(b"PUT", b"/1/x"))
    log.entry(request("PUT", "/1/x"), kind=1)
    log.entry(b"")
    log.entry(encode_field(2, "PATCH"))
    log.entry(b"\x12\xff")
    raw = log.committed_bytes()

    assert list(v2_requests(raw, parse_wal_file(raw), after_index=0)) == []


PEEK = DatabasePeek(1000, 2000, 5)


def raft_snapshot(index: int) -> tuple[str, bytes]:
    return f"{3:016x}-{index:016x}.snap", snapshot(b"", index=index)


@dataclass
class FakeMemberFiles:
    """An in-memory ports.control_plane.MemberFiles. Reading a file that is listed in `faults` raises that error."""

    files: dict[str, bytes] = field(default_factory=dict)
    faults: dict[str, Exception] = field(default_factory=dict)
    read_names: list[str] = field(default_factory=list)
    largest_read_bytes: int = 0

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
        self.largest_read_bytes = max(self.largest_read_bytes, len(self.files.get(name, b"")[:limit_bytes]))
        if name in self.faults:
            raise self.faults[name]
        return self.files[name][:limit_bytes]

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        last = {name: max(map(self.files[name].rfind, V2_MARKERS)) for name in names}
        return {name: offset for name, offset in last.items() if offset >= 0}


def with_wal_files(*requests: Sequence[bytes]) -> FakeMemberFiles:
    """Return member files with one WAL file per list of entries."""
    log = MemberLogFile()
    files = FakeMemberFiles()
    for sequence, entries in enumerate(requests, 1):
        for entry in entries:
            log.entry(entry)
        files.files[log.name] = log.committed_bytes()
        log = log.next(sequence=sequence)
    return files


INTERNAL_PUT = request("PUT", "/0/version")
PROBE = request("QGET", "/")
USER_PUT = request("PUT", "/1/a")


TRUNCATED_SNAPSHOT = {raft_snapshot(1)[0]: raft_snapshot(1)[1][:-1]}


@pytest.mark.parametrize(
    ("files", "paths", "unread"),
    [
        pytest.param(
            with_wal_files([INTERNAL_PUT, PROBE, USER_PUT]),
            ["/1/a", "/", "/0/version"],
            set(),
            id="user requests sort before probes and internal requests",
        ),
        pytest.param(
            with_wal_files([USER_PUT + encode_field(4, bytes(500_000)), b""]),
            ["/1/a"],
            set(),
            id="a very large request",
        ),
        pytest.param(FakeMemberFiles(), [], {LOG}, id="WAL in another directory"),
        pytest.param(
            FakeMemberFiles(with_wal_files([USER_PUT]).files | TRUNCATED_SNAPSHOT),
            [],
            {RAFT_SNAPSHOT, LOG},
            id="no readable raft snapshot",
        ),
        pytest.param(
            FakeMemberFiles(with_wal_files([USER_PUT]).files, {"db": PeekFailed("torn")}),
            ["/1/a"],
            {DATABASE},
            id="torn database",
        ),
        pytest.param(
            FakeMemberFiles(with_wal_files([USER_PUT]).files, {"db": NodeFault("no response")}),
            ["/1/a"],
            {DATABASE},
            id="database transfer fails",
        ),
    ],
)
def test_reports_v2_requests_and_unreadable_files(files: FakeMemberFiles, paths: list[str], unread: set[str]) -> None:
    records = read_member_records(files, member_id=1)

    assert [entry.path for entry in records.requests] == paths
    assert set(records.read_errors) == unread
    assert records.database == (None if DATABASE in unread else PEEK)


def test_stops_reading_after_the_last_v2_request() -> None:
    """etcd 3.5 logs a v2 request at every start. Up to 60 MB may follow, which is too much for a slow connection."""
    files = with_wal_files([INTERNAL_PUT, *[bytes(100_000)] * 20])

    records = read_member_records(files, member_id=1)

    assert [entry.index for entry in records.requests] == [1]
    assert files.largest_read_bytes < 500_000


def test_reads_the_wal_from_the_newest_intact_raft_snapshot() -> None:
    """etcd also skips a damaged snapshot and replays the WAL from the previous snapshot."""
    files = with_wal_files([PROBE, USER_PUT, INTERNAL_PUT])
    name, intact = raft_snapshot(2)
    newer_name, newer_data = raft_snapshot(3)
    files.files |= {name: intact, newer_name: newer_data[:-1], "db": b"", "0.snap.broken": b""}

    records = read_member_records(files, member_id=1)

    assert records.raft_snapshot.index == 2
    assert [entry.index for entry in records.requests] == [3]


def test_stops_at_the_newest_file_with_a_user_request() -> None:
    """A WAL can be hundreds of megabytes, so older files and files without v2 requests are skipped."""
    files = with_wal_files([USER_PUT], [USER_PUT], [INTERNAL_PUT], [b""])
    _, second, third, _ = files.logs

    records = read_member_records(files, member_id=1)

    assert [entry.index for entry in records.requests] == [2, 3]
    assert files.read_names == [third, second]


def test_reads_only_the_member_id_if_wal_inspection_is_disabled() -> None:
    records = read_member_records(with_wal_files([USER_PUT]), member_id=None, reads_log=False)

    assert records.member_id == 7
    assert records.requests == ()
    assert set(records.read_errors) == {LOG}


def test_wal_files_after_an_index_include_the_file_that_contains_it() -> None:
    names = [f"{sequence:016x}-{first:016x}.wal" for sequence, first in enumerate((0, 100, 200))]

    assert wal_files_after([*reversed(names), "0.tmp"], 150) == tuple(names[1:])
    assert wal_files_after(names, 200) == (names[2],)
    assert wal_files_after(names[1:], 50) == tuple(names[1:])


@pytest.mark.parametrize("name", ["db", "0000000000000000-0000000000000000.wal"])
def test_cancellation_is_not_recorded_as_a_read_error(name: str) -> None:
    """Otherwise the check would continue and report the cancellation as a problem of the member."""
    files = FakeMemberFiles({f"{0:016x}-{0:016x}.wal": b""}, faults={name: Cancelled("stopped on request (SIGINT)")})

    with pytest.raises(Cancelled):
        read_member_records(files, member_id=None)
