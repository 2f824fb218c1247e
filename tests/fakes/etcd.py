"""An in-memory etcd cluster with fault injection: stopped members, lost quorum, broken streams, diverged replicas.

- It matches etcd's behavior on the wire. Without quorum, `alarms` and linearizable reads time out, while status,
  HashKV, the local member list and snapshots still work. Learners serve only status, local reads and snapshots
  (interceptor.go, isRPCSupportedForLearner). A snapshot stream consists of 32 KiB messages with `remaining_bytes`,
  followed by a 32-byte SHA-256 trailer (maintenance.go, Snapshot).
- It never sleeps. A call that would block passes its timeout to `advance` and raises MemberTimeout immediately.
- `FakeMember` is the server state, which tests can change at any time. `calls` records the requests, and
  `open_connections` and `open_streams` reveal leaks.
- Other fakes use this cluster's state: `etcd_admin` (administration), `change_feed` (watches), `member_probe` (HTTP
  endpoints) and `served_etcd` (a server on a socket).

    cluster = FakeCluster.of_three(database=b"...")
    cluster["m2"].stop()                                  # connection refused from now on
    cluster["m3"].stream_fault = TruncateAfter(65_536)    # ends early with status OK
    connector = FakeEtcdConnector(cluster)
"""

from __future__ import annotations

import hashlib
import threading
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from types import TracebackType
from typing import Self

from etcd_dr.domain.cluster import Alarm, KeyCount, Member, MemberList, MemberStatus, quorum_size
from etcd_dr.domain.database import NEVER_COMPACTED, HashKv
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    ConfigError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    RevisionUnavailable,
    TlsRefused,
)
from etcd_dr.ports.etcd import SnapshotChunk
from fakes.etcd_history import EtcdHistory

MESSAGE_BYTES = 32 * 1024
_PAGE_BYTES = 4096
_EMPTY_MESSAGE_SECONDS = 1 / 25_000
_EMPTY_MESSAGES_BEFORE_TIMEOUT = 100_000


@dataclass(frozen=True, slots=True)
class StallAfter:
    """The stream stalls after this many bytes, and raises MemberTimeout at the stall deadline."""

    sent_bytes: int


@dataclass(frozen=True, slots=True)
class TruncateAfter:
    """The stream ends early with status OK."""

    sent_bytes: int


@dataclass(frozen=True, slots=True)
class DieAfter:
    """The member is killed during the transfer, which raises MemberUnreachable. It stays down unless it `restarts`."""

    sent_bytes: int
    restarts: bool = False


@dataclass(frozen=True, slots=True)
class EmptyMessagesAfter:
    """The server fails to read its database and sends empty messages forever (etcd up to 3.6)."""

    sent_bytes: int


@dataclass(frozen=True, slots=True)
class WrongTrailer:
    """All data arrives, followed by an incorrect digest."""


@dataclass(frozen=True, slots=True)
class MissingTrailer:
    """All bytes arrive and the stream ends without the digest."""


@dataclass(frozen=True, slots=True)
class FlippedBit:
    """One bit is flipped in transit. The trailer matches the original data."""

    at_byte: int


@dataclass(frozen=True, slots=True)
class WrongRemaining:
    """`remaining_bytes` is off by this amount in every data message."""

    by_bytes: int


StreamFault = (
    StallAfter
    | TruncateAfter
    | DieAfter
    | EmptyMessagesAfter
    | WrongTrailer
    | MissingTrailer
    | FlippedBit
    | WrongRemaining
)


@dataclass(slots=True)
class FakeMember:
    """The server state of a member. Tests can change every field.

    - `is_called_voter`: a learner is reported as a voter, as happens on etcd 3.5 after its peer URL is updated.
    - `peer_urls`: defaults to port 2380 of the member's host.
    - `member_list_override`: replaces the member list that this member reports.
    - `hash_flaw`: is XORed into the member's hashes to simulate a diverged replica.
    - `refuses`: connections are refused.
    - `hangs`: connections are accepted, but requests time out.
    - `denies`: requests fail with "permission denied".
    - `tls_problem`: the TLS handshake fails with this message.
    - `leader_changes`: this many linearizable reads fail with "leader changed".
    - `errors`: the error to raise, by method name.
    """

    name: str
    id: int
    endpoint: str
    is_learner: bool = False
    is_called_voter: bool = False
    peer_urls: tuple[str, ...] = ()
    version: str = "3.5.30"
    revision: int = 1000
    compact_revision: int = NEVER_COMPACTED
    raft_index: int = 2000
    raft_applied_index: int = 2000
    raft_term: int = 5
    database: bytes = b""
    db_in_use_bytes: int | None = None
    db_quota_bytes: int | None = None
    storage_version: str | None = None
    cluster_id: int | None = None
    member_list_override: MemberList | None = None
    hash_flaw: int = 0
    refuses: bool = False
    hangs: bool = False
    denies: bool = False
    tls_problem: str = ""
    is_partitioned: bool = False
    leader_changes: int = 0
    stream_fault: StreamFault | None = None
    errors: dict[str, EtcdError] = field(default_factory=dict)

    @property
    def list_entry(self) -> Member:
        """The member's entry in a member list."""
        host = self.endpoint.partition("://")[2].rpartition(":")[0]
        peer_urls = self.peer_urls or (f"https://{host}:2380",)
        return Member(self.id, self.name, peer_urls, (self.endpoint,), self.is_listed_learner)

    @property
    def is_listed_learner(self) -> bool:
        return self.is_learner and not self.is_called_voter

    @property
    def is_up(self) -> bool:
        return not (self.refuses or self.hangs)

    def stop(self) -> None:
        """Stop the process, so that connections are refused."""
        self.refuses = True

    def start(self) -> None:
        """Restart the process with its existing data."""
        self.refuses = self.hangs = False

    def diverge(self) -> None:
        """Make this replica report different hashes for the same revisions."""
        self.hash_flaw = 0xBADC0DE

    def corrupt_database(self) -> None:
        """Zero a page in the middle of the database. The snapshot stream still has a matching trailer."""
        offset = len(self.database) // 2 // _PAGE_BYTES * _PAGE_BYTES
        self.database = self.database[:offset] + bytes(_PAGE_BYTES) + self.database[offset + _PAGE_BYTES :]


class FakeCluster:
    """The members of a cluster and their shared state.

    - `leader`: the leader's name, or None. Without quorum, no member reports a leader.
    - `hash_of(revision, compact_revision)`: the HashKV result. To verify snapshots, compute it from a database file.
    - `history`: the keyspace.
    - `leases`: the granted TTL in seconds, by lease ID.
    - `live_keys`: the key count by prefix, so that tests can simulate thousands of keys without writing them.
    - `on_call(endpoint, method)`: is called before each request is served.
    """

    def __init__(
        self,
        *members: FakeMember,
        cluster_id: int = 0xCDF818194E3A8C32,
        leader: str | None = None,
        hash_of: Callable[[int, int], int] | None = None,
        advance: Callable[[float], object] | None = None,
    ) -> None:
        self.members = list(members)
        self.cluster_id = cluster_id
        self.leader = leader or next((m.name for m in members if not m.is_learner), None)
        self.hash_of = hash_of or _placeholder_hash
        self.advance = advance or _ignore_time
        self.raised_alarms: list[Alarm] = []
        self.history = EtcdHistory()
        self.leases: dict[int, int] = {}
        self.live_keys: dict[bytes, int] = {}
        self.removed: set[int] = set()
        self.changed = threading.Condition()
        """Held while the keyspace or the leader changes, and then notified. Watches wait on this condition."""
        self.on_call: Callable[[str, str], object] = lambda endpoint, method: None
        self.calls: list[tuple[str, str]] = []
        self._open: dict[str, Counter[str]] = {"connection": Counter(), "stream": Counter()}
        self._mutex = threading.Lock()

    @property
    def open_connections(self) -> Counter[str]:
        """The number of open connections, by endpoint."""
        return self.count("connection")

    @property
    def open_streams(self) -> Counter[str]:
        """The number of open snapshot streams, by endpoint."""
        return self.count("stream")

    def count(self, kind: str, endpoint: str = "", change: int = 0) -> Counter[str]:
        """Adjust a counter of open resources, and return a copy of the counts by endpoint. This is thread-safe."""
        with self._mutex:
            if change:
                self._open[kind][endpoint] += change
            return self._open[kind].copy()

    @classmethod
    def of_three(cls, *, database: bytes = b"", advance: Callable[[float], object] | None = None) -> FakeCluster:
        """Return m1 (leader), m2 and m3 at https://mN.example:2379 in the same state."""
        return cls(*(named_member(f"m{n}", database=database) for n in (1, 2, 3)), advance=advance)

    def __getitem__(self, name: str) -> FakeMember:
        return next(m for m in self.members if m.name == name)

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(m.endpoint for m in self.members)

    def at(self, endpoint: str) -> FakeMember | None:
        """Return the member with this endpoint, or None."""
        return next((m for m in self.members if m.endpoint == endpoint), None)

    def reach(self, endpoint: str, deadline: float) -> FakeMember:
        """Return the member with this endpoint, or raise the error that a connection attempt would cause."""
        member = self.at(endpoint)
        if member is None or member.refuses:
            raise MemberUnreachable("connection refused", subject=endpoint)
        if member.tls_problem:
            context = {"certificate_expired": True} if "expired" in member.tls_problem else {}
            raise TlsRefused(member.tls_problem, subject=endpoint, context=context)
        if member.hangs:
            raise _timed_out(endpoint, deadline)
        return member

    def stop(self, *names: str) -> None:
        for name in names:
            self[name].stop()

    def callees(self, method: str) -> list[str]:
        """Return the name of the member that received each call of `method`, in call order."""
        names = {member.endpoint: member.name for member in self.members}
        return [names[endpoint] for endpoint, called in self.calls if called == method]

    def add_learner(self, name: str) -> FakeMember:
        """Add a learner with the first member's database and revisions, and return it."""
        template = self.members[0]
        learner = named_member(name, database=template.database, is_learner=True)
        learner.revision = template.revision
        learner.compact_revision = template.compact_revision
        self.members.append(learner)
        return learner

    def write(self, revisions: int = 1) -> None:
        """Commit this many writes. Stopped and partitioned members do not apply them."""
        for member in self._connected():
            member.revision += revisions
            member.raft_index += revisions
            member.raft_applied_index += revisions

    def commit(self, *operations: tuple[bytes, bytes | None], lease: int = 0) -> int:
        """Write keys in one transaction and return its revision. A value of None deletes the key."""
        with self.changed:
            before = self.history.revision = self.revision
            self.write(self.history.transact(list(operations), lease=lease) - before)
            self.changed.notify_all()
            return self.history.revision

    def set_history(self, history: EtcdHistory) -> None:
        """Give every member a copy of this keyspace."""
        with self.changed:
            self.history = history.copy()
            for member in self.members:
                member.revision = history.revision
                member.compact_revision = history.compact_revision
            self.changed.notify_all()

    @property
    def revision(self) -> int:
        """The latest committed revision."""
        return max(member.revision for member in self.members)

    def compact(self, revision: int) -> None:
        """Compact on every connected member."""
        with self.changed:
            self.history.compact(max(revision, self.history.compact_revision))
            for member in self._connected():
                member.compact_revision = max(member.compact_revision, revision)

    def elect(self, name: str | None) -> None:
        """Set the leader. None leaves the cluster without a leader, which cancels all watches."""
        with self.changed:
            self.leader = name
            self.changed.notify_all()

    def raise_alarm(self, name: str, kind: str) -> None:
        """Raise NOSPACE or CORRUPT for a member."""
        self.raised_alarms.append(Alarm(self[name].id, kind))

    def has_quorum(self, observer: FakeMember) -> bool:
        """Return whether this member can reach a majority of the voters."""
        voters = [m for m in self.members if not m.is_learner]
        reached = {m.name for m in self._connected()} if not observer.is_partitioned else {observer.name}
        return observer.is_up and sum(m.name in reached for m in voters) >= quorum_size(len(voters))

    def leader_id(self, observer: FakeMember) -> int:
        """Return the leader ID that this member reports, which is 0 without quorum or without a leader."""
        leader = self[self.leader] if self.leader else None
        if leader is None or not leader.is_up or leader.is_partitioned or not self.has_quorum(observer):
            return 0
        return leader.id

    def _connected(self) -> list[FakeMember]:
        return [m for m in self.members if m.is_up and not m.is_partitioned]


class FakeEtcdConnector:
    """Connects to the members of a FakeCluster. An unknown endpoint fails at the first request.

    To intercept requests, set `client_class` to a subclass of FakeEtcdMember.
    """

    def __init__(self, cluster: FakeCluster, *, endpoints: Sequence[str] | None = None) -> None:
        self.cluster = cluster
        self.client_class: type[FakeEtcdMember] = FakeEtcdMember
        self._endpoints = tuple(cluster.endpoints if endpoints is None else endpoints)

    @property
    def endpoints(self) -> Sequence[str]:
        return self._endpoints

    def connect(self, endpoint: str) -> FakeEtcdMember:
        if not endpoint.startswith(("http://", "https://")):
            raise ConfigError("invalid endpoint URL", subject=endpoint)
        return self.client_class(self.cluster, endpoint)


class FakeConnection:
    """The base class of the fake clients. It records requests and applies the member's faults."""

    def __init__(self, cluster: FakeCluster, endpoint: str) -> None:
        self._cluster = cluster
        self.endpoint = endpoint
        self._is_open = True
        self._pinned_member_id: int | None = None
        cluster.count("connection", endpoint, 1)

    def pin(self, member_id: int | None) -> None:
        self._pinned_member_id = member_id

    def close(self) -> None:
        if self._is_open:
            self._cluster.count("connection", self.endpoint, -1)
        self._is_open = False

    def _serve(self, method: str, deadline: float) -> FakeMember:
        """Return the member for a request that needs no quorum and that learners also serve."""
        if not self._is_open:
            raise EtcdError("the connection was closed", subject=self.endpoint, context={"reason": "closed"})
        self._cluster.calls.append((self.endpoint, method))
        self._cluster.on_call(self.endpoint, method)
        try:
            member = self._cluster.reach(self.endpoint, deadline)
        except MemberTimeout:
            self._cluster.advance(deadline)
            raise
        if member.denies:
            raise AccessDenied("etcdserver: permission denied", subject=self.endpoint)
        if self._pinned_member_id not in (None, member.id):
            raise MemberUnreachable(
                "the endpoint routes to another member", subject=self.endpoint, context={"reason": "wrong-member"}
            )
        if method in member.errors:
            raise member.errors[method]
        return member

    def _serve_voter(self, method: str, deadline: float, *, needs_quorum: bool = False) -> FakeMember:
        member = self._serve(method, deadline)
        if member.is_listed_learner:
            raise self._server_error("rpc not supported for learner", "learner")
        if needs_quorum:
            self._require_quorum(member, deadline)
        return member

    def _require_quorum(self, member: FakeMember, deadline: float) -> None:
        if not self._cluster.leader_id(member):
            self._cluster.advance(deadline)
            raise _timed_out(self.endpoint, deadline)

    def _server_error(self, message: str, reason: str) -> EtcdError:
        return EtcdError(f"etcdserver: {message}", subject=self.endpoint, context={"reason": reason})

    def _unavailable(self, revision: int, reason: str) -> RevisionUnavailable:
        return RevisionUnavailable(
            f"revision {revision} is not available: {reason}",
            subject=self.endpoint,
            context={"reason": reason, "revision": revision},
        )


class FakeEtcdMember(FakeConnection):
    """Implements ports.etcd.EtcdMember."""

    def status(self, *, deadline: float) -> MemberStatus:
        member = self._serve("status", deadline)
        cluster = self._cluster
        leader_id = cluster.leader_id(member)
        alarms = [f"memberID:{a.member_id} alarm:{a.kind} " for a in cluster.raised_alarms]
        return MemberStatus(
            cluster_id=member.cluster_id or cluster.cluster_id,
            member_id=member.id,
            revision=member.revision,
            raft_term=member.raft_term,
            raft_index=member.raft_index,
            raft_applied_index=member.raft_applied_index,
            leader_id=leader_id,
            version=member.version,
            db_size_bytes=len(member.database),
            db_in_use_bytes=len(member.database) if member.db_in_use_bytes is None else member.db_in_use_bytes,
            is_learner=member.is_listed_learner,
            errors=tuple(([] if leader_id else ["etcdserver: no leader"]) + alarms),
            storage_version=member.storage_version,
            db_quota_bytes=member.db_quota_bytes,
        )

    def accepts_password(self, *, deadline: float) -> bool:
        self._serve_voter("accepts_password", deadline, needs_quorum=True)
        return False  # Authentication is disabled.

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        member = self._serve_voter("member_list", deadline)
        if linearizable and not member.version.startswith("3.4."):
            self._require_quorum(member, deadline)
        rows = sorted((m.list_entry for m in self._cluster.members), key=lambda row: row.id)
        return member.member_list_override or MemberList(member.cluster_id or self._cluster.cluster_id, tuple(rows))

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        self._serve_voter("alarms", deadline, needs_quorum=True)
        return tuple(self._cluster.raised_alarms)

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        member = self._serve_voter("hash_kv", deadline)
        requested = revision or member.revision
        if requested > member.revision:
            raise self._unavailable(requested, "future")
        if requested < member.compact_revision:
            raise self._unavailable(requested, "compacted")
        value = self._cluster.hash_of(requested, member.compact_revision) ^ member.hash_flaw
        return HashKv(value, requested, member.compact_revision)

    def read(self, *, linearizable: bool, deadline: float) -> int:
        if not linearizable:
            return self._serve("read", deadline).revision
        member = self._serve_voter("read", deadline, needs_quorum=True)
        if member.leader_changes:
            member.leader_changes -= 1
            raise MemberTimeout(
                "etcdserver: leader changed", subject=self.endpoint, context={"reason": "leader-changed"}
            )
        return self._cluster.revision

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        member = self._serve_voter("count_keys", deadline, needs_quorum=True)
        cluster = self._cluster
        keys = sum(count for key_prefix, count in cluster.live_keys.items() if key_prefix.startswith(prefix))
        return KeyCount(keys, cluster.revision, member.raft_term, member.cluster_id or cluster.cluster_id)

    def list_keys(self, *, prefix: bytes, limit: int, deadline: float) -> tuple[bytes, ...]:
        self._serve_voter("list_keys", deadline, needs_quorum=False)
        return tuple(sorted(key for key, count in self._cluster.live_keys.items() if count and key.startswith(prefix)))[
            :limit
        ]

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        self._serve_voter("first_key", deadline, needs_quorum=True)
        return min(
            (key_prefix for key_prefix, count in self._cluster.live_keys.items() if count and key_prefix >= since),
            default=None,
        )

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> FakeSnapshotStream:
        def serve() -> FakeMember:
            return self._serve("snapshot", stall_deadline)

        return FakeSnapshotStream(
            self._cluster, self.endpoint, serve, stall_deadline=stall_deadline, total_deadline=total_deadline
        )


class FakeSnapshotStream:
    """Implements ports.etcd.SnapshotStream, and applies the member's `stream_fault`."""

    def __init__(
        self,
        cluster: FakeCluster,
        endpoint: str,
        serve: Callable[[], FakeMember],
        *,
        stall_deadline: float,
        total_deadline: float,
    ) -> None:
        self._cluster = cluster
        self._endpoint = endpoint
        self._serve = serve
        self._stall_deadline = stall_deadline
        self._total_deadline = total_deadline
        self._cancelled = threading.Event()

    def __enter__(self) -> Self:
        self._cluster.count("stream", self._endpoint, 1)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._cancelled.set()
        self._cluster.count("stream", self._endpoint, -1)

    def __iter__(self) -> Iterator[SnapshotChunk]:
        self._stop_if_cancelled()
        for chunk in self._messages(self._serve()):
            self._stop_if_cancelled()
            yield chunk
        self._stop_if_cancelled()

    def cancel(self) -> None:
        self._cancelled.set()

    def _stop_if_cancelled(self) -> None:
        if self._cancelled.is_set():
            raise Cancelled("the snapshot stream was canceled", subject=self._endpoint)

    def _messages(self, member: FakeMember) -> Iterator[SnapshotChunk]:
        fault = member.stream_fault
        data = member.database
        sent = 0
        for chunk in snapshot_messages(data, trailer=not isinstance(fault, MissingTrailer)):
            match fault:
                case StallAfter(limit) | TruncateAfter(limit) | DieAfter(limit) | EmptyMessagesAfter(limit):
                    if sent + len(chunk.blob) > limit:
                        yield from self._interrupt(member, fault, remaining_bytes=len(data) - sent)
                        return
                    yield chunk
                case _:
                    yield _apply_fault(chunk, fault, offset=sent, is_trailer=sent == len(data))
            sent += len(chunk.blob)

    def _interrupt(
        self,
        member: FakeMember,
        fault: StallAfter | TruncateAfter | DieAfter | EmptyMessagesAfter,
        *,
        remaining_bytes: int,
    ) -> Iterator[SnapshotChunk]:
        if isinstance(fault, StallAfter):
            raise self._stall_error(self._stall_deadline)
        if isinstance(fault, DieAfter):
            if fault.restarts:
                member.stream_fault = None
            else:
                member.stop()
            raise MemberUnreachable("the connection was lost during the snapshot transfer", subject=self._endpoint)
        if isinstance(fault, EmptyMessagesAfter):
            for _ in range(_EMPTY_MESSAGES_BEFORE_TIMEOUT):
                self._cluster.advance(_EMPTY_MESSAGE_SECONDS)
                yield SnapshotChunk(b"", remaining_bytes)
            raise self._stall_error(self._total_deadline)

    def _stall_error(self, seconds: float) -> MemberTimeout:
        self._cluster.advance(seconds)
        return MemberTimeout(f"the snapshot stream stalled for {seconds:g} s", subject=self._endpoint)


def snapshot_messages(data: bytes, *, trailer: bool = True) -> Iterator[SnapshotChunk]:
    """Yield the messages that a healthy etcd sends for this database (maintenance.go, Snapshot)."""
    for offset in range(0, len(data), MESSAGE_BYTES):
        blob = data[offset : offset + MESSAGE_BYTES]
        yield SnapshotChunk(blob, len(data) - offset - len(blob))
    if trailer:
        yield SnapshotChunk(hashlib.sha256(data).digest(), 0)


def snapshot_file(data: bytes) -> bytes:
    """Return the snapshot file for a database: its contents followed by their SHA-256."""
    return data + hashlib.sha256(data).digest()


def named_member(name: str, *, database: bytes = b"", is_learner: bool = False) -> FakeMember:
    """Return a member at https://<name>.example:2379, with an ID derived from its name."""
    member_id = zlib.crc32(name.encode()) << 32 | zlib.crc32(name[::-1].encode())
    return FakeMember(name, member_id, f"https://{name}.example:2379", is_learner=is_learner, database=database)


def _apply_fault(chunk: SnapshotChunk, fault: StreamFault | None, *, offset: int, is_trailer: bool) -> SnapshotChunk:
    match fault:
        case WrongTrailer() if is_trailer:
            return replace(chunk, blob=hashlib.sha256(chunk.blob).digest())
        case FlippedBit(at) if not is_trailer and offset <= at < offset + len(chunk.blob):
            blob = bytearray(chunk.blob)
            blob[at - offset] ^= 1
            return replace(chunk, blob=bytes(blob))
        case WrongRemaining(by) if not is_trailer:
            return replace(chunk, remaining_bytes=(chunk.remaining_bytes or 0) + by)
        case _:
            return chunk


def _timed_out(endpoint: str, deadline: float) -> MemberTimeout:
    return MemberTimeout(f"the request timed out after {deadline:g} s", subject=endpoint)


def _placeholder_hash(revision: int, compact_revision: int) -> int:
    return zlib.crc32(f"{revision}/{compact_revision}".encode())


def _ignore_time(seconds: float) -> None:
    """Replace `advance` in tests that have no clock."""
