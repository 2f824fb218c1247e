"""The etcd in memory behind real sockets of this machine: for commands that are called whole, connections included.

Rules this fake keeps:
- What a member answers is `fakes/etcd.py`'s; here it is only sent, by gRPC's own server with our messages.
- It serves no pages over HTTP, as where a proxy is in front of a member.
- A member that is stopped when `served` begins has a port on which nothing listens, held so that nothing else takes it.

    cluster = FakeCluster.of_three(database=b"...")
    with served(cluster):
        cli("health", "--endpoints", ",".join(cluster.endpoints))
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

_SECONDS = 5.0
T = TypeVar("T")


@contextmanager
def served(cluster: FakeCluster) -> Iterator[None]:
    """Serve every member, and give each the URL at which it answers."""
    with ExitStack() as stack:
        for member in cluster.members:
            if member.is_up:
                server = grpc.server(stack.enter_context(ThreadPoolExecutor(4)))
                member.endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
                answer_with(_Double(cluster, member.endpoint), server)
                server.start()
                stack.callback(lambda each=server: each.stop(grace=0).wait(_SECONDS))
            else:
                member.endpoint = f"http://127.0.0.1:{stack.enter_context(closed_port())}"
        yield


def answer_with(double: object, server: grpc.Server) -> None:
    """Let a server answer those of etcd's calls that `double` has a method for."""
    for service in rpc_pb2.DESCRIPTOR.services_by_name.values():
        handlers = {}
        for method in service.methods:
            if answer := getattr(double, method.name, None):
                handler = (
                    grpc.unary_stream_rpc_method_handler
                    if method.server_streaming
                    else grpc.unary_unary_rpc_method_handler
                )
                parse = GetMessageClass(method.input_type).FromString
                encode = GetMessageClass(method.output_type).SerializeToString
                handlers[method.name] = handler(answer, parse, encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service.full_name, handlers),))


class _Double:
    """One member. Names of methods are gRPC's."""

    def __init__(self, cluster: FakeCluster, endpoint: str) -> None:
        self._cluster = cluster
        self._endpoint = endpoint

    def Status(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.StatusResponse:  # noqa: N802
        said = self._ask(context, lambda member: member.status(deadline=_SECONDS))
        downgrade = rpc_pb2.DowngradeInfo(enabled=said.downgrade_to is not None, targetVersion=said.downgrade_to or "")
        return rpc_pb2.StatusResponse(
            header=self._header(said.revision),
            version=said.version,
            dbSize=said.db_size_bytes,
            dbSizeInUse=said.db_in_use_bytes or 0,
            leader=said.leader_id,
            raftIndex=said.raft_index,
            raftTerm=said.raft_term,
            raftAppliedIndex=said.raft_applied_index,
            errors=said.errors,
            isLearner=said.is_learner,
            storageVersion=said.storage_version or "",
            downgradeInfo=downgrade,
        )

    def MemberList(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.MemberListResponse:  # noqa: N802
        listed = self._ask(
            context, lambda member: member.member_list(linearizable=request.linearizable, deadline=_SECONDS)
        )
        rows = [
            rpc_pb2.Member(
                ID=each.id,
                name=each.name,
                peerURLs=each.peer_urls,
                clientURLs=each.client_urls,
                isLearner=each.is_learner,
            )
            for each in listed.members
        ]
        return rpc_pb2.MemberListResponse(header=self._header(), members=rows)

    def Alarm(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.AlarmResponse:  # noqa: N802
        raised = self._ask(context, lambda member: member.alarms(deadline=_SECONDS))
        rows = [
            rpc_pb2.AlarmMember(memberID=each.member_id, alarm=rpc_pb2.AlarmType.Value(each.kind)) for each in raised
        ]
        return rpc_pb2.AlarmResponse(header=self._header(), alarms=rows)

    def Range(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.RangeResponse:  # noqa: N802
        if not request.range_end:
            revision = self._ask(
                context, lambda member: member.read(linearizable=not request.serializable, deadline=_SECONDS)
            )
            return rpc_pb2.RangeResponse(header=self._header(revision))
        prefix = request.key.rstrip(b"\0")
        found = self._ask(context, lambda member: member.count_keys(prefix=prefix, deadline=_SECONDS))
        return rpc_pb2.RangeResponse(header=self._header(found.revision), count=found.keys)

    def HashKV(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.HashKVResponse:  # noqa: N802
        found = self._ask(context, lambda member: member.hash_kv(revision=request.revision, deadline=_SECONDS))
        return rpc_pb2.HashKVResponse(
            header=self._header(found.revision), hash=found.hash, compact_revision=found.compact_revision
        )

    def Snapshot(self, request: Any, context: grpc.ServicerContext) -> Iterator[rpc_pb2.SnapshotResponse]:  # noqa: N802
        member = FakeEtcdMember(self._cluster, self._endpoint)
        with closing(member), member.snapshot(stall_deadline=_SECONDS, total_deadline=_SECONDS) as stream:
            for chunk in stream:
                yield rpc_pb2.SnapshotResponse(blob=chunk.blob, remaining_bytes=chunk.remaining_bytes or 0)

    def Downgrade(self, request: Any, context: grpc.ServicerContext) -> rpc_pb2.DowngradeResponse:  # noqa: N802
        """Say yes, unless the member has an error for `validate_downgrade`."""
        self._ask(context, lambda member: member.status(deadline=_SECONDS))
        member = self._cluster.at(self._endpoint)
        if member is not None and "validate_downgrade" in member.errors:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, member.errors["validate_downgrade"].message)
        return rpc_pb2.DowngradeResponse(header=self._header(), version=request.version)

    def _ask(self, context: grpc.ServicerContext, question: Callable[[FakeEtcdMember], T]) -> T:
        member = FakeEtcdMember(self._cluster, self._endpoint)
        try:
            return question(member)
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
