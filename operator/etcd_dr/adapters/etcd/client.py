"""What is asked of one member, and what changes its cluster: requests out, our values in.

- What changes a cluster has a class of its own, so that reading never can.
- Files are read and checked for each connection, and used for that one only.

A snapshot is streamed with an end for every wait:
- gRPC's iteration over a stream blocks without end when a member stands still: its TCP connection may well be alive, so
  keepalive does not help either. A watchdog thread cancels the call instead. Silence is counted only while we wait for
  a message, never while the consumer is busy with the last one: a slow object store is not a stalled member.
- A stream's total deadline is gRPC's own, which passes it on to the member; it counts all the time, because an open
  stream pins a read transaction on the member, whichever side is slow.

Members that DNS knows are found as etcdctl does (client/pkg/srv/srv.go, GetClient):
- `_etcd-client-ssl._tcp.DOMAIN` has those with TLS, `_etcd-client._tcp.DOMAIN` those without. The name of a service
  goes behind the first word: `_etcd-client-ssl-NAME`.
- A domain is completed as any other name is, by the search list of /etc/resolv.conf.

The configured login is checked as etcd would, with bcrypt (auth/store.go):
- Go's bcrypt reads no more than 72 bytes of a password, and ours refuses longer ones: they are cut.
- A hash says itself how long it takes to check. One that would take minutes is none that etcd wrote
  with sense, and fits nothing.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from types import TracebackType
from typing import Any, Self

import bcrypt
import grpc

from etcd_dr.adapters.connections import as_now, members_in_pods, password_of
from etcd_dr.adapters.etcd.changes import MAX_ANSWER_BYTES, MAX_HISTORY_BYTES, GrpcChangeFeed, MemberHistory
from etcd_dr.adapters.etcd.connection import (
    EVERY_KEY,
    MAX_MESSAGE_BYTES,
    PROBE_KEY,
    Deadline,
    MemberConnection,
    Metadata,
)
from etcd_dr.adapters.etcd.failures import (
    behind_proxy,
    broken_stream,
    is_connection_failure,
    is_for_voters,
    is_out_of_time,
)
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.target import Discovery
from etcd_dr.domain.cluster import Alarm, KeyCount, Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.nodes.surroundings import LoginInUse
from etcd_dr.domain.text import host_and_port
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    EtcdDrError,
    EtcdError,
    MemberNotAsked,
    MemberTimeout,
    MemberUnreachable,
    RevisionUnavailable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import SnapshotChunk

_COST = 10  # bcrypt.DefaultCost in Go, which etcd uses unless --bcrypt-cost says otherwise
_MOST_COST = 16  # 15 s on a slow machine
_MOST_BYTES = 72
_HASH = re.compile(rb"\$2[abxy]?\$(\d\d)\$[./A-Za-z0-9]{53}")


class _Client:
    """One connection, which this owns."""

    def __init__(self, connection: MemberConnection) -> None:
        self._connection = connection
        self._ask = connection.ask

    @property
    def endpoint(self) -> str:
        return self._connection.endpoint

    def pin(self, member_id: int | None) -> None:
        self._connection.pin(member_id)

    def close(self) -> None:
        self._connection.close()

    def _range(self, request: rpc_pb2.RangeRequest, deadline: float) -> rpc_pb2.RangeResponse:
        answer: rpc_pb2.RangeResponse = self._ask("Range", request, deadline)
        return answer


class GrpcEtcdMember(_Client):
    """Implements ports.etcd.EtcdMember."""

    def status(self, *, deadline: float) -> MemberStatus:
        answer: rpc_pb2.StatusResponse = self._ask("Status", rpc_pb2.StatusRequest(), deadline)
        return MemberStatus(
            cluster_id=answer.header.cluster_id,
            member_id=answer.header.member_id,
            revision=answer.header.revision,
            raft_term=answer.raftTerm,
            raft_index=answer.raftIndex,
            raft_applied_index=answer.raftAppliedIndex,
            leader_id=answer.leader,
            version=answer.version,
            db_size_bytes=answer.dbSize,
            db_in_use_bytes=answer.dbSizeInUse or None,
            is_learner=answer.isLearner,
            errors=tuple(answer.errors),
            storage_version=answer.storageVersion or None,
            db_quota_bytes=answer.dbSizeQuota or None,
            downgrade_to=answer.downgradeInfo.targetVersion if answer.downgradeInfo.enabled else None,
            via_proxy=self._connection.is_proxy,
        )

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        request = rpc_pb2.MemberListRequest(linearizable=linearizable)
        answer: rpc_pb2.MemberListResponse = self._ask("MemberList", request, deadline)
        if any(not row.ID for row in answer.members):
            # With --advertise-client-url, the proxy lists itself or its peers, without IDs (grpcproxy/cluster.go).
            raise behind_proxy(self.endpoint, call="MemberList")
        rows = sorted((_member(row) for row in answer.members), key=lambda member: member.id)
        return MemberList(cluster_id=answer.header.cluster_id, members=tuple(rows))

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET)
        answer: rpc_pb2.AlarmResponse = self._ask("Alarm", request, deadline)
        kinds = {number: name for name, number in rpc_pb2.AlarmType.items()}
        return tuple(Alarm(row.memberID, kinds.get(row.alarm, f"UNKNOWN-{row.alarm}")) for row in answer.alarms)

    def validate_downgrade(self, minor: str, *, deadline: float) -> None:
        """Ask whether the cluster could go back to a minor such as `3.5`; nothing is changed. Raises
        EtcdError with etcd's reason.

        The leader answers, and says yes also while a member is down.
        """
        request = rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.VALIDATE, version=minor)
        self._ask("Downgrade", request, deadline)

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        answer: rpc_pb2.HashKVResponse = self._ask("HashKV", rpc_pb2.HashKVRequest(revision=revision), deadline)
        # etcd 3.6 says what it hashed. Before, the header of an answer to revision 0 has the revision that was
        # current under the same lock (etcd: kvstore.go, HashByRev), and otherwise it was the one that was asked for.
        hashed = answer.hash_revision or revision or answer.header.revision
        return HashKv(hash=answer.hash, revision=hashed, compact_revision=answer.compact_revision)

    def read(self, *, linearizable: bool, deadline: float) -> int:
        request = rpc_pb2.RangeRequest(key=PROBE_KEY, serializable=not linearizable, count_only=True)
        return self._range(request, deadline).header.revision

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        # The end of a range of all keys with a prefix is its successor; one zero byte means no end (rpc.proto).
        kept = prefix.rstrip(b"\xff")
        end = kept[:-1] + bytes([kept[-1] + 1]) if kept else EVERY_KEY
        answer = self._range(rpc_pb2.RangeRequest(key=prefix or EVERY_KEY, range_end=end, count_only=True), deadline)
        return KeyCount(
            keys=answer.count,
            revision=answer.header.revision,
            raft_term=answer.header.raft_term,
            cluster_id=answer.header.cluster_id,
        )

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        request = rpc_pb2.RangeRequest(key=since or EVERY_KEY, range_end=EVERY_KEY, limit=1, keys_only=True)
        return next((bytes(row.key) for row in self._range(request, deadline).kvs), None)

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> GrpcSnapshotStream:
        return GrpcSnapshotStream(self._connection, stall_deadline=stall_deadline, total_deadline=total_deadline)


class GrpcEtcdAdmin(_Client):
    """Implements ports.etcd.EtcdAdmin."""

    def add_learner(self, peer_urls: Sequence[str], *, deadline: float) -> Member:
        request = rpc_pb2.MemberAddRequest(peerURLs=list(peer_urls), isLearner=True)
        try:
            answer: rpc_pb2.MemberAddResponse = self._ask("MemberAdd", request, deadline)
        except EtcdError as error:
            if error.context.get("reason") != "not-found":
                raise
            # etcd has one sentence for an unknown id and for a removed one (v3rpc/util.go); a new member's id is its own.
            raise EtcdError(
                "MemberAdd request failed: the new member ID matches the ID of a removed member (the same peer URLs "
                "were added twice within one second)",
                subject=self.endpoint,
                next_step="Wait one second and add the member again to get a different ID.",
                context={**error.context, "reason": "id-removed"},
            ) from error
        return _member(answer.member)

    def promote(self, member_id: int, *, deadline: float) -> None:
        self._ask("MemberPromote", rpc_pb2.MemberPromoteRequest(ID=member_id), deadline)

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._ask("MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id), deadline)

    def update_member(self, member_id: int, peer_urls: Sequence[str], *, deadline: float) -> None:
        self._ask("MemberUpdate", rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls), deadline)

    def disarm(self, alarm: Alarm, *, deadline: float) -> None:
        if alarm.kind not in ("NOSPACE", "CORRUPT"):
            raise EtcdError(
                f"this version of etcd-dr cannot disarm the {alarm.kind} alarm",
                subject=self.endpoint,
                next_step=hint(
                    "Disarm the alarm with an etcdctl version that matches the server:",
                    ShellCommand("etcdctl alarm disarm"),
                ),
                context={"reason": "unknown-alarm"},
            )
        request = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.member_id, alarm=alarm.kind
        )
        self._ask("Alarm", request, deadline)

    def compact(self, revision: int, *, deadline: float) -> None:
        try:
            self._ask("Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True), deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":
                raise

    def defragment(self, *, deadline: float) -> None:
        self._ask("Defragment", rpc_pb2.DefragmentRequest(), deadline)

    def put(self, key: bytes, value: bytes, *, deadline: float) -> int:
        answer: rpc_pb2.PutResponse = self._ask("Put", rpc_pb2.PutRequest(key=key, value=value), deadline)
        return answer.header.revision

    def get(self, key: bytes, *, deadline: float) -> bytes | None:
        answer = self._range(rpc_pb2.RangeRequest(key=key), deadline)
        return answer.kvs[0].value if answer.kvs else None

    def delete(self, key: bytes, *, deadline: float) -> None:
        self._ask("DeleteRange", rpc_pb2.DeleteRangeRequest(key=key), deadline)

    def delete_unchanged(self, key: bytes, revision: int, *, deadline: float) -> bool:
        unchanged = rpc_pb2.Compare(target=rpc_pb2.Compare.MOD, key=key, mod_revision=revision)
        delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
        answer: rpc_pb2.TxnResponse = self._ask(
            "Txn", rpc_pb2.TxnRequest(compare=[unchanged], success=[delete]), deadline
        )
        return answer.succeeded

    def count_keys(self, *, revision: int = 0, deadline: float) -> int:
        request = rpc_pb2.RangeRequest(
            key=EVERY_KEY, range_end=EVERY_KEY, revision=revision, serializable=True, count_only=True
        )
        return self._range(request, deadline).count

    def sample_keys(self, keys: Sequence[bytes], *, revision: int = 0, deadline: float) -> dict[bytes, bytes]:
        ends_at = self._connection.monotonic() + deadline
        found: dict[bytes, bytes] = {}
        for key in keys:
            left = max(0.0, ends_at - self._connection.monotonic())
            request = rpc_pb2.RangeRequest(key=key, revision=revision, serializable=True)
            for row in self._range(request, left).kvs:
                found[row.key] = row.SerializeToString()
        return found


class GrpcEtcdConnector:
    """Implements ports.etcd.AdminConnector."""

    def __init__(self, section: EtcdSection, *, clock: Clock) -> None:
        self._section = section
        self._clock = clock
        self._pods = members_in_pods(section)

    @property
    def endpoints(self) -> Sequence[str]:
        return self._section.endpoints if self._pods is None else self._pods.endpoints

    def connect(self, endpoint: str) -> GrpcEtcdMember:
        """Return a connection that will be made by its first call. Raises ConfigError for the endpoint or a file."""
        return GrpcEtcdMember(self._open(endpoint))

    def administer(self, endpoint: str) -> GrpcEtcdAdmin:
        """Return a connection that may change the cluster, made by its first call. Raises as `connect`."""
        return GrpcEtcdAdmin(self._open(endpoint))

    @contextmanager
    def history(self, endpoint: str, *, deadline: float) -> Iterator[MemberHistory]:
        """Implements ports.etcd.HistoryConnector."""
        with closing(self._open(endpoint, max_message_bytes=MAX_HISTORY_BYTES)) as connection:
            yield MemberHistory(connection, deadline=deadline)

    @contextmanager
    def follow(self, endpoint: str, *, since: int | None, deadline: float) -> Iterator[GrpcChangeFeed]:
        """Implements ports.etcd.ChangeFeeds."""
        with closing(self._open(endpoint, max_message_bytes=MAX_ANSWER_BYTES)) as connection:
            feed = GrpcChangeFeed(connection, since=since, deadline=deadline)
            try:
                yield feed
            finally:
                feed.cancel()

    def _open(self, endpoint: str, *, max_message_bytes: int = MAX_MESSAGE_BYTES) -> MemberConnection:
        return MemberConnection(
            self._section,
            endpoint,
            clock=self._clock,
            log_in_elsewhere=lambda deadline: self._log_in_at_voter(deadline, but=endpoint),
            max_message_bytes=max_message_bytes,
        )

    def _log_in_at_voter(self, deadline: Deadline, *, but: str) -> Metadata | None:
        """Log in at the first other endpoint with a voter; return None where none answers. Raises
        grpc.RpcError for a refusal."""
        others = [endpoint for endpoint in self.endpoints if endpoint != but]
        for left in range(len(others), 0, -1):
            with closing(self._open(others[-left])) as voter:
                try:
                    return voter.log_in(Deadline(deadline.left / left, monotonic=self._clock.monotonic))
                except grpc.RpcError as error:
                    if not (is_connection_failure(error) or is_out_of_time(error) or is_for_voters(error)):
                        raise
        return None


def _member(row: rpc_pb2.Member) -> Member:
    return Member(
        id=row.ID,
        name=row.name,
        peer_urls=tuple(row.peerURLs),
        client_urls=tuple(row.clientURLs),
        is_learner=row.isLearner,
    )


class GrpcSnapshotStream:
    """Implements ports.etcd.SnapshotStream. The call to the member begins with the iteration, its deadlines now."""

    def __init__(self, connection: MemberConnection, *, stall_deadline: float, total_deadline: float) -> None:
        self._connection = connection
        self._stall_deadline = stall_deadline
        monotonic = connection.monotonic
        self._deadline = Deadline(total_deadline, monotonic=monotonic)
        # Logging in belongs to the wait for the first message.
        self._login_deadline = Deadline(min(stall_deadline, total_deadline), monotonic=monotonic)
        self._running = self._login_deadline
        self._metadata: Metadata = ()
        self._watchdog = Watchdog(stall_seconds=stall_deadline, on_stall=self._hang_up, monotonic=monotonic)
        self._lock = threading.Lock()
        self._call: Any = None
        self._received_bytes = 0
        self._is_cancelled = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.cancel()
        self._watchdog.stop()

    def cancel(self) -> None:
        self._is_cancelled = True
        self._hang_up()

    def __iter__(self) -> Iterator[SnapshotChunk]:
        if self._is_cancelled:
            raise self._cancellation()
        self._watchdog.start()
        try:
            yield from self._chunks()
        except grpc.RpcError as error:
            raise self._explained(error) from error
        finally:
            self._watchdog.stop()
        if self._is_cancelled:
            raise self._cancellation()

    def _chunks(self) -> Iterator[SnapshotChunk]:
        watchdog = self._watchdog
        watchdog.expect()
        try:
            message = next(self._begin(), None)
        except grpc.RpcError as error:
            if self._is_cancelled or watchdog.has_fired or not self._connection.can_renew(error, self._metadata):
                raise
            message = next(self._begin(), None)
        while message is not None:
            watchdog.rest()
            blob = message.blob
            self._received_bytes += len(blob)
            yield SnapshotChunk(blob, message.remaining_bytes)
            watchdog.expect()
            message = next(self._call, None)

    def _begin(self) -> Any:
        self._running = self._login_deadline
        self._metadata = self._connection.metadata(self._login_deadline)
        self._running = self._deadline
        try:
            # Without the header `hasleader`, which would make a member refuse that has lost its leader: just then
            # its copy may be the last one (etcd: interceptor.go).
            begin = self._connection.call("Snapshot", self._login_deadline)
            call = begin(rpc_pb2.SnapshotRequest(), timeout=self._deadline.left, metadata=self._metadata)
        except ValueError as error:
            raise self._connection.closed("Snapshot") from error
        with self._lock:
            self._call = call
        if self._is_cancelled or self._watchdog.has_fired:
            call.cancel()
        return call

    def _hang_up(self) -> None:
        with self._lock:
            if self._call is not None:
                self._call.cancel()

    def _explained(self, error: grpc.RpcError) -> EtcdDrError:
        endpoint = self._connection.endpoint
        received_bytes = self._received_bytes
        if self._is_cancelled:
            return self._cancellation()
        if self._watchdog.has_fired:
            return MemberTimeout(
                f"the snapshot stream stalled for {self._stall_deadline:g} s after {received_bytes} bytes",
                subject=endpoint,
                next_step=hint(
                    "The member may be stopped, or a defragmentation may be in progress. Take the snapshot from "
                    "another member. To list the members, run:",
                    ShellCommand("etcd-dr members"),
                ),
                context={"call": "Snapshot", "reason": "stalled", "received_bytes": received_bytes},
            )
        if received_bytes and not self._connection.is_closed:
            return broken_stream(
                error, endpoint=endpoint, received_bytes=received_bytes, seconds=self._deadline.seconds
            )
        return self._connection.explain(error, call="Snapshot", deadline=self._running)

    def _cancellation(self) -> Cancelled:
        return Cancelled(
            "the snapshot stream was canceled",
            subject=self._connection.endpoint,
            context={"received_bytes": self._received_bytes},
        )


class Watchdog:
    """Calls `on_stall` once, from a thread of its own, when `expect` was not followed by `rest` or `expect` in time."""

    def __init__(self, *, stall_seconds: float, on_stall: Callable[[], None], monotonic: Callable[[], float]) -> None:
        self._stall_seconds = stall_seconds
        self._on_stall = on_stall
        self._monotonic = monotonic
        self._expecting_since: float | None = None
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self.has_fired = False

    def start(self) -> None:
        self._thread = threading.Thread(target=self._watch, name="snapshot-watchdog", daemon=True)
        self._thread.start()

    def expect(self) -> None:
        """Count from now."""
        self._expecting_since = self._monotonic()

    def rest(self) -> None:
        """Do not count."""
        self._expecting_since = None

    def stop(self) -> None:
        """End the thread. Safe to call twice, and without `start`."""
        self._stopped.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _watch(self) -> None:
        # Between two looks nothing can have stood still for longer than was left, so one look per period is exact.
        left = self._stall_seconds
        while not self._stopped.wait(left):
            since = self._expecting_since
            left = self._stall_seconds if since is None else since + self._stall_seconds - self._monotonic()
            if left <= 0:
                self.has_fired = True
                self._on_stall()
                return


def discover_endpoints(discovery: Discovery) -> tuple[str, ...]:
    """Return the members' URLs, those with TLS first. Raises ConfigError where DNS knows none,
    MemberUnreachable where it does not answer."""
    from dns.exception import DNSException  # noqa: PLC0415 - takes as long to load as gRPC, and few use it
    from dns.resolver import NXDOMAIN, NoAnswer, resolve  # noqa: PLC0415

    asked = []
    found = []
    for scheme, service in (("https", "etcd-client-ssl"), ("http", "etcd-client")):
        if scheme == "http" and not discovery.takes_plain:
            continue
        name = f"_{service}{f'-{discovery.service}' if discovery.service else ''}._tcp.{discovery.domain}"
        asked.append(name)
        try:
            records = list(resolve(name, "SRV", search=True))
        except (NXDOMAIN, NoAnswer):
            continue
        except DNSException as error:
            raise MemberUnreachable(
                f"DNS SRV lookup of the etcd members failed: {error}",
                subject=name,
                next_step="Check /etc/resolv.conf, or specify the members with --endpoints https://HOST:2379.",
            ) from error
        records.sort(key=lambda record: (record.priority, -record.weight, str(record.target)))
        found += [f"{scheme}://{host_and_port(str(each.target).rstrip('.'), each.port)}" for each in records]
    if not found:
        raise ConfigError(
            "no DNS SRV records found for the etcd members",
            subject=discovery.domain,
            next_step=hint(
                "Check the SRV records:",
                *(ShellCommand(f"dig +short SRV {name}") for name in asked),
                "Alternatively, specify the members with --endpoints https://HOST:2379.",
            ),
        )
    return tuple(dict.fromkeys(found))


class ConfiguredLogin:
    """Implements ports.etcd.EtcdLogin."""

    def __init__(self, section: EtcdSection) -> None:
        self._section = section

    @property
    def in_use(self) -> LoginInUse:
        section = self._section
        with suppress(ConfigError, MemberNotAsked):  # whoever asks the members is told
            section = as_now(section)
        return LoginInUse(user=section.username or "", has_certificate=section.cert is not None)

    def fits(self, stored: bytes) -> bool:
        match = _HASH.fullmatch(stored)
        return match is not None and int(match[1]) <= _MOST_COST and bcrypt.checkpw(self._password(), stored)

    def hashed(self) -> bytes:
        return bcrypt.hashpw(self._password(), bcrypt.gensalt(_COST, prefix=b"2a"))

    def _password(self) -> bytes:
        return password_of(as_now(self._section)).encode()[:_MOST_BYTES]
