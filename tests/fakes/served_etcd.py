"""Serves a FakeCluster over gRPC on loopback, to test commands together with their real etcd client.

    cluster = FakeCluster.of_three(database=b"...")
    with serve_cluster(cluster):
        cli("health", "--endpoints", ",".join(cluster.endpoints))

- The responses come from `fakes/etcd.py`. This module only converts them to protobuf messages.
- There are no HTTP endpoints, as if the members were behind a proxy.
- A member that is already stopped gets a reserved port that refuses connections.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from typing import Any, TypeVar

import grpc
from google.protobuf.message_factory import GetMessageClass

from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.errors import AccessDenied, EtcdError, MemberTimeout
from fakes.etcd import FakeCluster, FakeEtcdMember
from fakes.loopback import closed_port

_TIMEOUT_SECONDS = 5.0
T = TypeVar("T")


@contextmanager
def serve_cluster(cluster: FakeCluster) -> Iterator[None]:
    """Start a server for each running member, and set every member's endpoint to its loopback URL."""
    with ExitStack() as stack:
        for member in cluster.members:
            if member.is_up:
                server = grpc.server(stack.enter_context(ThreadPoolExecutor(4)))
                member.endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
                register_servicer(_MemberServicer(cluster, member.endpoint), server)
                server.start()
                stack.callback(lambda server=server: server.stop(grace=0).wait(_TIMEOUT_SECONDS))
            else:
                member.endpoint = f"http://127.0.0.1:{stack.enter_context(closed_port())}"
        yield


def register_servicer(servicer: object, server: grpc.Server) -> None:
    """Register a handler for each etcd RPC that `servicer` implements."""
    for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
        handlers = {}
        for method in service.methods:
            if implementation := getattr(servicer, method.name, None):
                handler = (
                    grpc.unary_stream_rpc_method_handler
                    if method.server_streaming
                    else grpc.unary_unary_rpc_method_handler
                )
                parse = GetMessageClass(method.input_type).FromString
                encode = GetMessageClass(method.output_type).SerializeToString
                handlers[method.name] = handler(implementation, parse, encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service.full_name, handlers),))


class _MemberServicer:
    """The gRPC services of one member. The methods are named after the RPCs."""

    def __init__(self, cluster: FakeCluster, endpoint: str) -> None:
        self._cluster = cluster
        self._endpoint = endpoint

    def Status(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.StatusResponse:  # noqa: N802
        status = self._call_member(context, lambda member: member.status(deadline=_TIMEOUT_SECONDS))
        downgrade = rpc_pb2.DowngradeInfo(
            enabled=status.downgrade_to is not None, targetVersion=status.downgrade_to or ""
        )
        return rpc_pb2.StatusResponse(
            header=self._header(status.revision),
            version=status.version,
            dbSize=status.db_size_bytes,
            dbSizeInUse=status.db_in_use_bytes or 0,
            leader=status.leader_id,
            raftIndex=status.raft_index,
            raftTerm=status.raft_term,
            raftAppliedIndex=status.raft_applied_index,
            errors=status.errors,
            isLearner=status.is_learner,
            storageVersion=status.storage_version or "",
            downgradeInfo=downgrade,
        )

    def MemberList(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.MemberListResponse:  # noqa: N802
        member_list = self._call_member(
            context, lambda member: member.member_list(linearizable=request.linearizable, deadline=_TIMEOUT_SECONDS)
        )
        members = [
            rpc_pb2.Member(
                ID=member.id,
                name=member.name,
                peerURLs=member.peer_urls,
                clientURLs=member.client_urls,
                isLearner=member.is_learner,
            )
            for member in member_list.members
        ]
        return rpc_pb2.MemberListResponse(header=self._header(), members=members)

    def Alarm(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.AlarmResponse:  # noqa: N802
        raised = self._call_member(context, lambda member: member.alarms(deadline=_TIMEOUT_SECONDS))
        alarms = [
            rpc_pb2.AlarmMember(memberID=alarm.member_id, alarm=rpc_pb2.AlarmType.Value(alarm.kind)) for alarm in raised
        ]
        return rpc_pb2.AlarmResponse(header=self._header(), alarms=alarms)

    def Range(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.RangeResponse:  # noqa: N802
        if not request.range_end:
            revision = self._call_member(
                context, lambda member: member.read(linearizable=not request.serializable, deadline=_TIMEOUT_SECONDS)
            )
            return rpc_pb2.RangeResponse(header=self._header(revision))
        prefix = request.key.rstrip(b"\0")
        result = self._call_member(context, lambda member: member.count_keys(prefix=prefix, deadline=_TIMEOUT_SECONDS))
        return rpc_pb2.RangeResponse(header=self._header(result.revision), count=result.keys)

    def HashKV(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.HashKVResponse:  # noqa: N802
        result = self._call_member(
            context, lambda member: member.hash_kv(revision=request.revision, deadline=_TIMEOUT_SECONDS)
        )
        return rpc_pb2.HashKVResponse(
            header=self._header(result.revision), hash=result.hash, compact_revision=result.compact_revision
        )

    def Snapshot(self, request: Any, context: grpc.ServicerContext) -> Iterator[rpc_pb2.SnapshotResponse]:  # noqa: N802
        member = FakeEtcdMember(self._cluster, self._endpoint)
        with (
            closing(member),
            member.snapshot(stall_deadline=_TIMEOUT_SECONDS, total_deadline=_TIMEOUT_SECONDS) as stream,
        ):
            for chunk in stream:
                yield rpc_pb2.SnapshotResponse(blob=chunk.blob, remaining_bytes=chunk.remaining_bytes or 0)

    def Downgrade(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.DowngradeResponse:  # noqa: N802
        """Accept the downgrade, unless the member has an injected error for `validate_downgrade`."""
        self._call_member(context, lambda member: member.status(deadline=_TIMEOUT_SECONDS))
        member = self._cluster.at(self._endpoint)
        if member is not None and "validate_downgrade" in member.errors:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, member.errors["validate_downgrade"].message)
        return rpc_pb2.DowngradeResponse(header=self._header(), version=request.version)

    def _call_member(self, context: grpc.ServicerContext, operation: Callable[[FakeEtcdMember], T]) -> T:
        member = FakeEtcdMember(self._cluster, self._endpoint)
        try:
            return operation(member)
        except MemberTimeout:
            context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
        except AccessDenied as error:
            context.abort(grpc.StatusCode.PERMISSION_DENIED, error.message)
        except EtcdError as error:
            context.abort(grpc.StatusCode.UNKNOWN, error.message)
        finally:
            member.close()
        raise AssertionError("abort raises")

    def _header(self, revision: int = 0) -> rpc_pb2.ResponseHeader:
        member = self._cluster.at(self._endpoint)
        assert member is not None
        return rpc_pb2.ResponseHeader(
            cluster_id=member.cluster_id or self._cluster.cluster_id,
            member_id=member.id,
            revision=revision or member.revision,
            raft_term=member.raft_term,
        )
