"""The on-disk state that a member loads at startup: its database, latest Raft snapshot and WAL.

A running member's API does not expose this state (see domain/health/membership.py), so errors in it can go unnoticed
until an upgrade. The parsers raise only `RaftSnapshotUnreadable`, even on malformed input.

Raft snapshots:

- `member/snap/TERM-INDEX.snap` is a snappb.Snapshot (crc = 1, data = 2) that wraps a raftpb.Snapshot (data = 1,
  metadata = 2 {conf_state = 1 {voters = 1, learners = 2}, index = 2, term = 3}). The data is the v2 store as JSON.
- `/0` in the v2 store contains the cluster version and the member list, which is authoritative through etcd 3.5.
  Everything else is user data, which prevents 3.6 and later from starting (api/membership/storev2.go, IsMetaStoreOnly).

v2 requests in the WAL:

- etcd 3.5 and earlier log a v2 request as an etcdserverpb.Request (method = 2, path = 3), either directly or as field 2
  of an InternalRaftRequest. Health probes in 3.4 are also v2 requests.
- These versions use v2 requests internally to publish member attributes and the cluster version. etcd 3.6 still accepts
  these internal requests (etcdserver/apply_v2.go, v2ToV3Request).
- Only entries after the latest Raft snapshot are replayed at startup, so earlier ones do not matter.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from etcd_dr.domain.cluster import Member, parse_etcd_id
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.protobuf import MalformedProtobuf, iter_fields, parse_protobuf
from etcd_dr.domain.stored_membership import MisrecordedMember, RaftMembers, StoredMembers
from etcd_dr.domain.write_ahead_log import ParsedWalFile, locate_fields

DATABASE = "database"
RAFT_SNAPSHOT = "raft snapshot"
LOG = "log"
FILES = (DATABASE, RAFT_SNAPSHOT, LOG)
_WAL_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.wal")
_METHODS = frozenset({b"GET", b"HEAD", b"QGET", b"PUT", b"POST", b"DELETE", b"SYNC"})
_INTERNAL_PATH = re.compile(rb"/0/(version|members/[0-9a-f]{1,16}/attributes)")
_FIRST_BYTES = frozenset({0x08, 0x12})
"""The protobuf tags of the ID and method fields. Only v2 requests start with one of these tags."""
_METADATA_DIRECTORY = "0"
_KEY_DIRECTORY = "1"
_AUTH_DIRECTORY = "2"
# The fields of etcdserverpb.Request. Its times are in nanoseconds.
_DIRECTORY_FIELD = 5
_EXPIRATION_FIELD = 9
_TIME_FIELD = 15
_MAX_USER_PATHS = 5
SNAPSHOT_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snap")
"""Matches a Raft snapshot filename, which consists of the term and index of its last entry.

The newest snapshot therefore sorts last (snap/snapshotter.go).
"""
V2_MARKERS = (b"\x12\x04QGET\x1a", b"\x12\x03PUT\x1a", b"\x12\x04POST\x1a", b"\x12\x06DELETE\x1a", b"\x12\x04SYNC")
"""Byte sequences for quickly searching a WAL. Every logged v2 request contains one of them."""


class RaftSnapshotUnreadable(ValueError):
    """The file is not a valid Raft snapshot."""


@dataclass(frozen=True, slots=True)
class RaftSnapshot:
    """A parsed Raft snapshot.

    `members` contains the member IDs in the v2 store, or is None if there is no v2 store, as in etcd 3.7. `user_paths`
    lists the first few paths that users created through the v2 API, including empty directories. `keys` maps each
    key of that API to its expiration in Unix seconds, or to infinity.
    """

    index: int
    term: int
    raft: RaftMembers
    members: frozenset[int] | None = None
    user_paths: tuple[str, ...] = ()
    keys: Mapping[str, float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class V2Request:
    """A v2 API request in the WAL. `is_internal` marks etcd 3.5's own requests, which etcd 3.6 accepts.

    `time` is the expiration of a written key, or the time up to which `SYNC` expires keys, in Unix seconds.
    """

    index: int
    method: str
    path: str
    is_internal: bool
    is_directory: bool = False
    time: float = math.inf

    def __str__(self) -> str:
        return f"{self.method} {self.path}".strip()


@dataclass(frozen=True, slots=True)
class MemberRecords:
    """The on-disk state that a member will load when it next starts.

    `raft_snapshot` is None if the Raft snapshot was not read or does not exist yet. `requests` is a sample of the v2
    API requests written to the WAL since that snapshot. The sample includes at least one non-internal request, if any
    exist. `read_errors` maps each unreadable file to its error message.
    """

    member_id: int | None = None
    database: DatabasePeek | None = None
    raft_snapshot: RaftSnapshot | None = None
    requests: tuple[V2Request, ...] = ()
    read_errors: Mapping[str, str] = field(default_factory=dict)

    @property
    def database_members(self) -> tuple[Member, ...]:
        return self.database.members if self.database is not None else ()

    @property
    def stored_members(self) -> StoredMembers | None:
        """The membership that is recorded in the database, or None if it is unavailable.

        If the database has no usable Raft configuration, the configuration from the newest Raft snapshot is used.
        """
        if self.database is None or not self.database.members:
            return None
        members = self.database.members
        removed = self.database.removed_ids
        stored = StoredMembers.of(members, self.database.raft, removed_ids=removed, own_id=self.member_id)
        if stored.raft is not None or self.raft_snapshot is None:
            return stored
        return StoredMembers.of(members, self.raft_snapshot.raft, removed_ids=removed, own_id=self.member_id)

    def misrecorded(self, live: Sequence[Member] | None = None) -> tuple[MisrecordedMember, ...]:
        """Return the members that are recorded incorrectly in the database.

        `live` is the running cluster's member list. Pass it only if it is authoritative.

        If the Raft configuration comes from a Raft snapshot, a live member may be missing simply because it joined
        later. It is therefore reported as removed only if it appears in the snapshot's v2 store. etcd 3.6 copies the
        member list from the database to the v2 store, so every member listed there predates the snapshot.
        """
        stored = self.stored_members
        snapshot = self.raft_snapshot
        if stored is None:
            return ()
        added: set[int] = set()
        if snapshot is not None and stored.raft is snapshot.raft:
            added = {member.id for member in live or ()} - (snapshot.members or frozenset())
        return tuple(entry for entry in stored.misrecorded(live) if not (entry.is_removed and entry.id in added))


def wal_files_after(names: Sequence[str], index: int) -> tuple[str, ...]:
    first_indexes = {name: int(match[1], 16) for name in sorted(names) if (match := _WAL_NAME.fullmatch(name))}
    earlier = [name for name, start in first_indexes.items() if start <= index]
    return tuple(name for name in first_indexes if not earlier or name >= earlier[-1])


def read_raft_snapshot(raw: bytes) -> RaftSnapshot:
    from crc32c import crc32c  # noqa: PLC0415 - crc32c is slow to import, and most commands do not need it

    try:
        outer = parse_protobuf(raw)
        data = outer.byte_strings.get(2, b"")
        if not data or crc32c(data) != outer.integers.get(1, 0):
            raise RaftSnapshotUnreadable("the checksum does not match the content")
        snapshot = parse_protobuf(data)
        metadata = parse_protobuf(snapshot.byte_strings.get(2, b""))
        voters, learners = _parse_conf_state(metadata.byte_strings.get(1, b""))
    except MalformedProtobuf as error:
        raise RaftSnapshotUnreadable(f"the file is truncated or is not a raft snapshot: {error}") from error
    members, user_paths, keys = _parse_v2_store(snapshot.byte_strings.get(1, b""))
    index = metadata.integers.get(2, 0)
    term = metadata.integers.get(3, 0)
    return RaftSnapshot(index, term, RaftMembers(voters, learners), members, user_paths, keys)


def _parse_conf_state(raw: bytes) -> tuple[frozenset[int], frozenset[int]]:
    """Return the voter and learner IDs in a raftpb.ConfState, whose repeated fields are not packed."""
    voters = set()
    learners = set()
    for number, value in iter_fields(raw):
        if number == 1 and isinstance(value, int):
            voters.add(value)
        elif number == 2 and isinstance(value, int):
            learners.add(value)
    return frozenset(voters), frozenset(learners)


def _parse_v2_store(raw: bytes) -> tuple[frozenset[int] | None, tuple[str, ...], dict[str, float]]:
    if not raw:
        return None, (), {}
    try:
        root = _children(json.loads(raw)["Root"])
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise RaftSnapshotUnreadable("the v2 store in the file is not valid etcd JSON") from error
    member_nodes = _children(_children(root.get(_METADATA_DIRECTORY)).get("members"))
    members = frozenset(member_id for name in member_nodes if (member_id := parse_etcd_id(name)) is not None)
    return members, tuple(_user_paths(root))[:_MAX_USER_PATHS], dict(_keys_under(root.get(_KEY_DIRECTORY)))


def _children(node: object) -> Mapping[str, Any]:
    children = node.get("Children") if isinstance(node, dict) else None
    return children if isinstance(children, dict) else {}


def _user_paths(root: Mapping[str, Any]) -> Iterator[str]:
    for name, node in root.items():
        if name == _METADATA_DIRECTORY:
            continue
        for child, inner in _children(node).items():
            # The user and role directories remain after their last entry is deleted.
            if name != _AUTH_DIRECTORY or _children(inner):
                yield f"/{child}" if name == _KEY_DIRECTORY else f"/{name}/{child}"


def _keys_under(root: object) -> Iterator[tuple[str, float]]:
    directories = [("", root)]
    while directories:
        path, directory = directories.pop()
        for name, node in _children(directory).items():
            if isinstance(node, dict) and node.get("Children") is not None:
                directories.append((f"{path}/{name}", node))
            else:
                yield f"{path}/{name}", _expiration(node)


def _expiration(node: Any) -> float:
    try:
        seconds = datetime.fromisoformat(node["ExpireTime"]).timestamp()
    except (KeyError, TypeError, ValueError, OverflowError):
        return math.inf
    return seconds if seconds > 0 else math.inf  # A permanent key has Go's zero time.


def current_v2_keys(snapshot: RaftSnapshot | None, requests: Iterable[V2Request]) -> set[str]:
    """Return the keys of the v2 API after the requests that follow a Raft snapshot.

    The WAL does not record the result of a request, so every write and deletion is assumed to succeed.
    """
    keys = dict(snapshot.keys if snapshot is not None else {})
    expired_up_to = 0.0
    for request in requests:
        directory, _, name = request.path.strip("/").partition("/")
        if request.method == "SYNC" and request.time < math.inf:
            expired_up_to = request.time
        elif directory != _KEY_DIRECTORY:
            continue
        elif request.method == "DELETE" and keys.pop(f"/{name}", None) is None:
            keys = {key: expiration for key, expiration in keys.items() if not key.startswith(f"/{name}/")}
        elif request.method in ("PUT", "POST") and not request.is_directory:
            keys[f"/{name}" if request.method == "PUT" else f"/{name}/{request.index}"] = request.time
    return {key for key, expiration in keys.items() if expiration > expired_up_to}


def v2_requests(raw: bytes, wal_file: ParsedWalFile, *, after_index: int) -> Iterator[V2Request]:
    for index, start, end in wal_file.entries:
        if index > after_index and 0 <= start < end and raw[start] in _FIRST_BYTES:
            request = _parse_v2_request(raw, start, end, index=index)
            if request is not None:
                yield request


def _parse_v2_request(raw: bytes, start: int, end: int, *, index: int) -> V2Request | None:
    try:
        fields = locate_fields(raw, start, end)
        spans = {number: (offset, stop) for number, offset, stop in fields if stop >= 0}
        if 2 in spans and raw[slice(*spans[2])] not in _METHODS:
            fields = locate_fields(raw, *spans[2])
            spans = {number: (offset, stop) for number, offset, stop in fields if stop >= 0}
    except MalformedProtobuf:
        return None
    method = raw[slice(*spans.get(2, (0, 0)))]
    if method not in _METHODS:
        return None
    path = raw[slice(*spans.get(3, (0, 0)))]
    is_internal = method == b"PUT" and _INTERNAL_PATH.fullmatch(path) is not None
    numbers = {number: value for number, value, stop in fields if stop < 0}
    time = numbers.get(_TIME_FIELD if method == b"SYNC" else _EXPIRATION_FIELD, 0) / 1e9 or math.inf
    is_directory = bool(numbers.get(_DIRECTORY_FIELD))
    return V2Request(index, method.decode(), path.decode(errors="replace"), is_internal, is_directory, time)
