"""What lies in a member's directory and counts only when it starts again, perhaps with another release: its database,
its newest raft snapshot, and the log behind that.

A running member is asked for other records (domain/health/membership.py), so these may be wrong for years, and a newer
release believes them. Whatever bytes are read here, the answer is a value, or SnapshotUnreadable.

**Raft snapshots**
- `member/snap/TERM-INDEX.snap` is a snappb.Snapshot (crc = 1, data = 2) of a raftpb.Snapshot (data = 1, metadata = 2
  {conf_state = 1 {voters = 1, learners = 2}, index = 2, term = 3}). Its data are the v2 store as JSON.
- In that store `/0` is etcd's own: the members and the version. Up to 3.5 it is the member list that counts. What is
  below any other name is content of users, without which 3.6 and newer do not start (api/membership/storev2.go,
  IsMetaStoreOnly).

**Requests of the v2 API** in the log
- Up to 3.5 etcd also logs what it writes to its old store, by itself as a message of another kind: an
  etcdserverpb.Request (method = 2, path = 3). In an InternalRaftRequest the field 2 is such a Request. A member of 3.5
  and older makes two kinds itself, which 3.6 still takes: its own attributes when it starts, and the version of the
  cluster (etcdserver/apply_v2.go, v2ToV3Request). Health probes of 3.4 are requests, too.
- A start carries out what lies behind the newest raft snapshot, so only those count.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_dr.domain.cluster import Member, parse_id_text
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.protobuf import Malformed, fields, message_of
from etcd_dr.domain.stored_membership import MisrecordedMember, RaftMembers, StoredMembers
from etcd_dr.domain.write_ahead_log import LogFile, parts

FILES = DATABASE, RAFT_SNAPSHOT, LOG = "database", "raft snapshot", "log"
"""The three places, as reports name them."""
_WAL_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.wal")
_METHODS = frozenset({b"GET", b"HEAD", b"QGET", b"PUT", b"POST", b"DELETE", b"SYNC"})
_OWN_PATH = re.compile(rb"/0/(version|members/[0-9a-f]{1,16}/attributes)")
_FIRST_BYTES = frozenset({0x08, 0x12})
"""An id or a method begins such a request, and no other."""
_OWN = "0"
_USERS_AND_ROLES = "2"
_MOST_NAMED = 5
SNAPSHOT_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snap")
"""Of a raft snapshot: the term and the index of the last entry in it, so that the last name is the
newest (snap/snapshotter.go)."""
V2_MARKS = (b"\x12\x04QGET\x1a", b"\x12\x03PUT\x1a", b"\x12\x04POST\x1a", b"\x12\x06DELETE\x1a", b"\x12\x04SYNC")
"""One of these is in every v2 request as it is written: a log without them has none."""


class SnapshotUnreadable(ValueError):
    """The file is no raft snapshot; the text says why."""


@dataclass(frozen=True, slots=True)
class RaftSnapshot:
    """A raft snapshot of a member. `members` are those of the v2 store, None where it has no such store, as with 3.7.

    `users_content` names what users stored through the v2 API, the first few.
    """

    index: int
    term: int
    raft: RaftMembers
    members: frozenset[int] | None = None
    users_content: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class V2Request:
    """A request of the v2 API in the log. `is_own`: etcd 3.5 made it itself, and 3.6 takes it."""

    index: int
    method: str
    path: str
    is_own: bool

    def __str__(self) -> str:
        return f"{self.method} {self.path}".strip()


@dataclass(frozen=True, slots=True)
class MemberRecords:
    """`raft_snapshot` None: there is none yet, as in a young cluster, or it was not read. `requests` are v2 requests in
    the log behind it: not all of them, but one that etcd did not make itself where there is any.

    `unread` says why a place was not read.
    """

    member_id: int | None = None
    database: DatabasePeek | None = None
    raft_snapshot: RaftSnapshot | None = None
    requests: tuple[V2Request, ...] = ()
    unread: Mapping[str, str] = field(default_factory=dict)

    @property
    def stored_list(self) -> tuple[Member, ...]:
        """The member list of the database, empty where it was not read."""
        return self.database.members if self.database is not None else ()

    @property
    def stored_members(self) -> StoredMembers | None:
        """What they say of the members; None where the database was not read.

        Whom raft counts, the newest raft snapshot tells where the database does not.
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
        """Return every member that the database is wrong about; `live` is the cluster's own list, where that counts.

        Where only the raft snapshot tells whom raft counts, a member on the live list may have been added since. One
        that is on the snapshot's own list as well was not: 3.6 writes there whom it took out of its database.
        """
        stored = self.stored_members
        snapshot = self.raft_snapshot
        if stored is None:
            return ()
        added: set[int] = set()
        if snapshot is not None and stored.raft is snapshot.raft:
            added = {member.id for member in live or ()} - (snapshot.members or frozenset())
        return tuple(each for each in stored.misrecorded(live) if not (each.is_removed and each.id in added))


def files_behind(names: Sequence[str], index: int) -> tuple[str, ...]:
    """Return those of the log's files that may have entries behind an index, in order. A name ends in
    that of its first entry."""
    begins = {name: int(found[1], 16) for name in sorted(names) if (found := _WAL_NAME.fullmatch(name))}
    earlier = [name for name, begin in begins.items() if begin <= index]
    return tuple(name for name in begins if not earlier or name >= earlier[-1])


def read_raft_snapshot(raw: bytes) -> RaftSnapshot:
    """Return what a file `member/snap/*.snap` holds. Raises SnapshotUnreadable, also for a wrong checksum."""
    from crc32c import crc32c  # noqa: PLC0415 - slow to load, and most commands read none

    try:
        outer = message_of(raw)
        data = outer.texts.get(2, b"")
        if not data or crc32c(data) != outer.integers.get(1, 0):
            raise SnapshotUnreadable("the checksum does not match the content")
        snapshot = message_of(data)
        metadata = message_of(snapshot.texts.get(2, b""))
        voters, learners = _raft_members(metadata.texts.get(1, b""))
    except Malformed as error:
        raise SnapshotUnreadable(f"the file is truncated or is not a raft snapshot: {error}") from error
    members, content = _store(snapshot.texts.get(1, b""))
    place = metadata.integers
    return RaftSnapshot(place.get(2, 0), place.get(3, 0), RaftMembers(voters, learners), members, content)


def _raft_members(raw: bytes) -> tuple[frozenset[int], frozenset[int]]:
    """Return voters and learners of a raftpb.ConfState, whose lists are written number by number."""
    found: tuple[set[int], set[int]] = (set(), set())
    for number, value in fields(raw):
        if number in (1, 2) and isinstance(value, int):
            found[number - 1].add(value)
    return frozenset(found[0]), frozenset(found[1])


def _store(raw: bytes) -> tuple[frozenset[int] | None, tuple[str, ...]]:
    """Return the members of a v2 store, and the first paths that are users'."""
    if not raw:
        return None, ()
    try:
        top = _children(json.loads(raw)["Root"])
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise SnapshotUnreadable("the v2 store in the file is not valid etcd JSON") from error
    listed = _children(_children(top.get(_OWN)).get("members"))
    members = frozenset(found for name in listed if (found := parse_id_text(name)) is not None)
    return members, tuple(_users_content(top))[:_MOST_NAMED]


def _children(node: object) -> Mapping[str, Any]:
    found = node.get("Children") if isinstance(node, dict) else None
    return found if isinstance(found, dict) else {}


def _users_content(top: Mapping[str, Any]) -> Iterator[str]:
    for name, node in top.items():
        if name == _OWN:
            continue
        for child, inner in _children(node).items():
            # The directories of users and roles stay when the last of them is gone.
            if name != _USERS_AND_ROLES or _children(inner):
                yield f"/{child}" if name == "1" else f"/{name}/{child}"


def v2_requests(raw: bytes, found: LogFile, *, behind: int) -> Iterator[V2Request]:
    """Yield the v2 requests of a log file whose index is above `behind`, in order."""
    for index, begin, end in found.entries:
        if index > behind and 0 <= begin < end and raw[begin] in _FIRST_BYTES:
            request = _request(raw, begin, end, index=index)
            if request is not None:
                yield request


def _request(raw: bytes, begin: int, end: int, *, index: int) -> V2Request | None:
    try:
        said = {number: (at, stop) for number, at, stop in parts(raw, begin, end) if stop >= 0}
        if 2 in said and raw[slice(*said[2])] not in _METHODS:
            said = {number: (at, stop) for number, at, stop in parts(raw, *said[2]) if stop >= 0}
    except Malformed:
        return None
    method = raw[slice(*said.get(2, (0, 0)))]
    if method not in _METHODS:
        return None
    path = raw[slice(*said.get(3, (0, 0)))]
    is_own = method == b"PUT" and _OWN_PATH.fullmatch(path) is not None
    return V2Request(index, method.decode(), path.decode(errors="replace"), is_own)
