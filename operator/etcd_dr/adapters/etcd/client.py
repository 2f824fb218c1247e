"""gRPC clients for one etcd member.

Requests that modify the cluster are in a separate class, so that read-only code cannot send them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

import grpc

from etcd_dr.adapters.etcd.changes import MAX_WATCH_RESPONSE_BYTES, GrpcChangeFeed
from etcd_dr.adapters.etcd.connection import (
    EVERY_KEY,
    MAX_MESSAGE_BYTES,
    PROBE_KEY,
    MemberConnection,
    Metadata,
    RpcDeadline,
)
from etcd_dr.adapters.etcd.failures import (
    is_connection_failure,
    is_deadline_exceeded,
    is_rejected_by_learner,
    proxy_error,
)
from etcd_dr.adapters.etcd.history import MAX_HISTORY_BYTES, MemberHistory
from etcd_dr.adapters.etcd.keys_errors import MAX_KEY_RESPONSE_BYTES
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.etcd.snapshot_stream import GrpcSnapshotStream
from etcd_dr.adapters.member_routing import member_routes
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.cluster import Alarm, KeyCount, Member, MemberList, MemberStatus
from etcd_dr.domain.database import HashKv
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    RevisionUnavailable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock, Context

if TYPE_CHECKING:
    from etcd_dr.adapters.etcd.keys import GrpcKeyClient


class _GrpcEtcdClient:
    def __init__(self, connection: MemberConnection) -> None:
        self._connection = connection
        self._request = connection.request

    @property
    def endpoint(self) -> str:
        return self._connection.endpoint

    def pin(self, member_id: int | None) -> None:
        self._connection.pin(member_id)

    def close(self) -> None:
        self._connection.close()

    def _range(self, request: rpc_pb2.RangeRequest, deadline: float) -> rpc_pb2.RangeResponse:
        response: rpc_pb2.RangeResponse = self._request("Range", request, deadline)
        return response


class GrpcEtcdMember(_GrpcEtcdClient):
    """A read-only gRPC client for one etcd member."""

    def status(self, *, deadline: float) -> MemberStatus:
        response: rpc_pb2.StatusResponse = self._request("Status", rpc_pb2.StatusRequest(), deadline)
        return MemberStatus(
            cluster_id=response.header.cluster_id,
            member_id=response.header.member_id,
            revision=response.header.revision,
            raft_term=response.raftTerm,
            raft_index=response.raftIndex,
            raft_applied_index=response.raftAppliedIndex,
            leader_id=response.leader,
            version=response.version,
            db_size_bytes=response.dbSize,
            db_in_use_bytes=response.dbSizeInUse or None,
            is_learner=response.isLearner,
            errors=tuple(response.errors),
            storage_version=response.storageVersion or None,
            db_quota_bytes=response.dbSizeQuota or None,
            downgrade_to=response.downgradeInfo.targetVersion if response.downgradeInfo.enabled else None,
            via_proxy=self._connection.is_proxy,
        )

    def accepts_password(self, *, deadline: float) -> bool:
        self.status(deadline=deadline)
        return self._connection.has_token

    def member_list(self, *, linearizable: bool, deadline: float) -> MemberList:
        request = rpc_pb2.MemberListRequest(linearizable=linearizable)
        response: rpc_pb2.MemberListResponse = self._request("MemberList", request, deadline)
        if any(not row.ID for row in response.members):
            # With --advertise-client-url, the proxy lists itself or its peers, without IDs (grpcproxy/cluster.go).
            raise proxy_error(self.endpoint, call="MemberList")
        members = sorted((_to_member(row) for row in response.members), key=lambda member: member.id)
        return MemberList(cluster_id=response.header.cluster_id, members=tuple(members))

    def alarms(self, *, deadline: float) -> tuple[Alarm, ...]:
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET)
        response: rpc_pb2.AlarmResponse = self._request("Alarm", request, deadline)
        kinds = {number: name for name, number in rpc_pb2.AlarmType.items()}
        return tuple(Alarm(row.memberID, kinds.get(row.alarm, f"UNKNOWN-{row.alarm}")) for row in response.alarms)

    def validate_downgrade(self, minor: str, *, deadline: float) -> None:
        """Raise EtcdError if the leader would reject a downgrade to the minor version `minor`.

        The validation can succeed even if a member is down.
        """
        request = rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.VALIDATE, version=minor)
        self._request("Downgrade", request, deadline)

    def hash_kv(self, *, revision: int, deadline: float) -> HashKv:
        response: rpc_pb2.HashKVResponse = self._request("HashKV", rpc_pb2.HashKVRequest(revision=revision), deadline)
        # etcd 3.6 reports the hashed revision. Older versions hash the requested revision. For revision 0, they hash
        # the revision in the header, which is read under the same lock (etcd: kvstore.go, HashByRev).
        hashed_revision = response.hash_revision or revision or response.header.revision
        return HashKv(hash=response.hash, revision=hashed_revision, compact_revision=response.compact_revision)

    def read(self, *, linearizable: bool, deadline: float) -> int:
        request = rpc_pb2.RangeRequest(key=PROBE_KEY, serializable=not linearizable, count_only=True)
        return self._range(request, deadline).header.revision

    def count_keys(self, *, prefix: bytes = b"", deadline: float) -> KeyCount:
        end = _prefix_end(prefix)
        response = self._range(rpc_pb2.RangeRequest(key=prefix or EVERY_KEY, range_end=end, count_only=True), deadline)
        return KeyCount(
            keys=response.count,
            revision=response.header.revision,
            raft_term=response.header.raft_term,
            cluster_id=response.header.cluster_id,
        )

    def first_key(self, *, since: bytes, deadline: float) -> bytes | None:
        request = rpc_pb2.RangeRequest(key=since or EVERY_KEY, range_end=EVERY_KEY, limit=1, keys_only=True)
        return next((bytes(row.key) for row in self._range(request, deadline).kvs), None)

    def list_keys(self, *, prefix: bytes, limit: int, deadline: float) -> tuple[bytes, ...]:
        request = rpc_pb2.RangeRequest(
            key=prefix or EVERY_KEY, range_end=_prefix_end(prefix), limit=limit, keys_only=True, serializable=True
        )
        return tuple(bytes(row.key) for row in self._range(request, deadline).kvs)

    def snapshot(self, *, stall_deadline: float, total_deadline: float) -> GrpcSnapshotStream:
        return GrpcSnapshotStream(self._connection, stall_deadline=stall_deadline, total_deadline=total_deadline)


def _prefix_end(prefix: bytes) -> bytes:
    # A prefix range ends at the prefix with its last byte incremented. A zero byte means no upper bound (rpc.proto).
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes([trimmed[-1] + 1]) if trimmed else EVERY_KEY


class GrpcEtcdAdmin(_GrpcEtcdClient):
    """A gRPC client for requests that modify an etcd cluster."""

    def add_learner(self, peer_urls: Sequence[str], *, deadline: float) -> Member:
        request = rpc_pb2.MemberAddRequest(peerURLs=list(peer_urls), isLearner=True)
        try:
            response: rpc_pb2.MemberAddResponse = self._request("MemberAdd", request, deadline)
        except EtcdError as error:
            if error.context.get("reason") != "not-found":
                raise
            # etcd returns the same message for an unknown ID and a removed ID (v3rpc/util.go). It generates the ID of a
            # new member itself, so here the message must refer to a removed ID.
            raise EtcdError(
                "MemberAdd request failed: the new member ID matches the ID of a removed member (the same peer URLs "
                "were added twice within one second)",
                subject=self.endpoint,
                next_step="Wait one second and add the member again to get a different ID.",
                context={**error.context, "reason": "id-removed"},
            ) from error
        return _to_member(response.member)

    def promote(self, member_id: int, *, deadline: float) -> None:
        self._request("MemberPromote", rpc_pb2.MemberPromoteRequest(ID=member_id), deadline)

    def remove_member(self, member_id: int, *, deadline: float) -> None:
        self._request("MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id), deadline)

    def update_member(self, member_id: int, peer_urls: Sequence[str], *, deadline: float) -> None:
        self._request("MemberUpdate", rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls), deadline)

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
        self._request("Alarm", request, deadline)

    def compact(self, revision: int, *, deadline: float) -> None:
        try:
            self._request("Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True), deadline)
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":
                raise

    def defragment(self, *, deadline: float) -> None:
        self._request("Defragment", rpc_pb2.DefragmentRequest(), deadline)

    def put(self, key: bytes, value: bytes, *, deadline: float) -> int:
        response: rpc_pb2.PutResponse = self._request("Put", rpc_pb2.PutRequest(key=key, value=value), deadline)
        return response.header.revision

    def get(self, key: bytes, *, deadline: float) -> bytes | None:
        response = self._range(rpc_pb2.RangeRequest(key=key), deadline)
        return response.kvs[0].value if response.kvs else None

    def delete(self, key: bytes, *, deadline: float) -> None:
        self._request("DeleteRange", rpc_pb2.DeleteRangeRequest(key=key), deadline)

    def delete_unchanged(self, key: bytes, revision: int, *, deadline: float) -> bool:
        unchanged = rpc_pb2.Compare(target=rpc_pb2.Compare.MOD, key=key, mod_revision=revision)
        delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
        response: rpc_pb2.TxnResponse = self._request(
            "Txn", rpc_pb2.TxnRequest(compare=[unchanged], success=[delete]), deadline
        )
        return response.succeeded

    def count_keys(self, *, revision: int = 0, deadline: float) -> int:
        request = rpc_pb2.RangeRequest(
            key=EVERY_KEY, range_end=EVERY_KEY, revision=revision, serializable=True, count_only=True
        )
        return self._range(request, deadline).count

    def sample_keys(self, keys: Sequence[bytes], *, revision: int = 0, deadline: float) -> dict[bytes, bytes]:
        ends_at = self._connection.monotonic() + deadline
        samples: dict[bytes, bytes] = {}
        for key in keys:
            remaining_seconds = max(0.0, ends_at - self._connection.monotonic())
            request = rpc_pb2.RangeRequest(key=key, revision=revision, serializable=True)
            for row in self._range(request, remaining_seconds).kvs:
                samples[row.key] = row.SerializeToString()
        return samples


class GrpcEtcdConnector:
    """Creates gRPC clients that connect to a member on first use."""

    def __init__(self, section: EtcdSection, *, clock: Clock) -> None:
        self._section = section
        self._clock = clock
        self._routes = member_routes(section)
        # Find the members now, so that it does not count against a later timeout.
        self._routes.endpoints(self._try_list_members)

    @property
    def endpoints(self) -> Sequence[str]:
        return self._routes.endpoints(self._try_list_members)

    def _try_list_members(self, endpoint: str) -> Sequence[Member]:
        """Return the endpoint's member list. Errors are ignored here, because the next request reports them."""
        try:
            with closing(GrpcEtcdMember(MemberConnection(self._section, endpoint, clock=self._clock))) as member:
                deadline = self._section.dial_timeout.total_seconds()
                return member.member_list(linearizable=False, deadline=deadline).members
        except (EtcdError, ConfigError):
            return ()

    def connect(self, endpoint: str) -> GrpcEtcdMember:
        return GrpcEtcdMember(self._open(endpoint))

    def connect_admin(self, endpoint: str) -> GrpcEtcdAdmin:
        return GrpcEtcdAdmin(self._open(endpoint))

    @contextmanager
    def history(self, endpoint: str, *, deadline: float) -> Iterator[MemberHistory]:
        with closing(self._open(endpoint, max_message_bytes=MAX_HISTORY_BYTES)) as connection:
            yield MemberHistory(connection, deadline=deadline)

    @contextmanager
    def open_feed(self, endpoint: str, *, since: int | None, deadline: float) -> Iterator[GrpcChangeFeed]:
        """Open a feed of key changes that starts at revision `since`, or at the next revision if `since` is None."""
        with closing(self._open(endpoint, max_message_bytes=MAX_WATCH_RESPONSE_BYTES)) as connection:
            feed = GrpcChangeFeed(connection, since=since, deadline=deadline)
            try:
                yield feed
            finally:
                feed.cancel()

    @contextmanager
    def open_key_client(self, context: Context, *, timeout_seconds: float) -> Iterator[GrpcKeyClient]:
        """Open a client that fails over between all endpoints. Cancellation interrupts its requests."""
        # Imported here, so that snapshots and health checks do not load the key restore modules.
        from etcd_dr.adapters.etcd.keys import GrpcKeyClient  # noqa: PLC0415
        from etcd_dr.adapters.etcd.keys_connection import ClusterConnection  # noqa: PLC0415

        with ExitStack() as stack:
            members = []
            for endpoint in self.endpoints:
                member = stack.enter_context(closing(self._open(endpoint, max_message_bytes=MAX_KEY_RESPONSE_BYTES)))
                stack.enter_context(context.cancellation.on_cancel(member.close))
                members.append(member)
            yield GrpcKeyClient(ClusterConnection(members, context, timeout_seconds=timeout_seconds))

    def _open(self, endpoint: str, *, max_message_bytes: int = MAX_MESSAGE_BYTES) -> MemberConnection:
        return MemberConnection(
            self._section,
            endpoint,
            clock=self._clock,
            log_in_elsewhere=lambda deadline: self._log_in_at_voter(deadline, exclude=endpoint),
            max_message_bytes=max_message_bytes,
        )

    def _log_in_at_voter(self, deadline: RpcDeadline, *, exclude: str) -> Metadata | None:
        """Authenticate with a voting member other than `exclude`, and return gRPC metadata with the token.

        Returns None if no such member is reachable. Raises grpc.RpcError if authentication fails.
        """
        candidates = [endpoint for endpoint in self.endpoints if endpoint != exclude]
        for remaining_count in range(len(candidates), 0, -1):
            with closing(self._open(candidates[-remaining_count])) as voter:
                try:
                    return voter.log_in(
                        RpcDeadline(deadline.remaining_seconds / remaining_count, monotonic=self._clock.monotonic)
                    )
                except grpc.RpcError as error:
                    if not (
                        is_connection_failure(error) or is_deadline_exceeded(error) or is_rejected_by_learner(error)
                    ):
                        raise
        return None


def _to_member(row: rpc_pb2.Member) -> Member:
    return Member(
        id=row.ID,
        name=row.name,
        peer_urls=tuple(row.peerURLs),
        client_urls=tuple(row.clientURLs),
        is_learner=row.isLearner,
    )
