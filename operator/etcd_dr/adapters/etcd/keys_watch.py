"""One watch on one member, whose responses can be awaited with a timeout."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, wait
from itertools import chain, islice, pairwise
from queue import SimpleQueue

import grpc

from etcd_dr.adapters.etcd.connection import MemberConnection, RpcDeadline
from etcd_dr.adapters.etcd.failures import CHECK_HEALTH_HINT
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.concurrency import start_call
from etcd_dr.domain.protobuf import field_offsets
from etcd_dr.errors import EtcdError, MemberTimeout, MemberUnreachable, RevisionUnavailable

# etcd can take minutes to scan a long history or to fragment a response. Keepalive pings detect a dead member sooner.
_MIN_STALL_SECONDS = 300.0
_EVENTS_PER_FRAGMENT = 5000


def parse_in_fragments(raw: bytes) -> Iterator[rpc_pb2.WatchResponse]:
    """Parse a response in parts, as if etcd had fragmented it. etcd serializes the events after all other fields.

    One response can contain several deletions of an entire prefix, and is many times larger after it is parsed.
    """
    starts = list(islice(field_offsets(raw, rpc_pb2.WatchResponse.EVENTS_FIELD_NUMBER), 0, None, _EVENTS_PER_FRAGMENT))
    if len(starts) <= 1:
        yield rpc_pb2.WatchResponse.FromString(raw)
        return
    for start, end in pairwise([*starts, len(raw)]):
        response = rpc_pb2.WatchResponse.FromString(raw[: starts[0]] + raw[start:end])
        response.fragment |= end < len(raw)
        yield response


class PolledWatch:
    """Reads at most one response ahead. The caller must close the watch."""

    def __init__(self, member: MemberConnection, request: rpc_pb2.WatchCreateRequest, *, seconds: float) -> None:
        self._member = member
        self._deadline = RpcDeadline(seconds, monotonic=member.monotonic)
        self._silent_seconds = 0.0
        self._requests: SimpleQueue[rpc_pb2.WatchRequest | None] = SimpleQueue()
        self._requests.put(rpc_pb2.WatchRequest(create_request=request))
        try:
            rpc = member.call("OpenWatch", self._deadline)
            self._call = rpc(iter(self._requests.get, None), metadata=member.metadata(self._deadline))
        except grpc.RpcError as error:
            raise member.explain(error, call="Watch", deadline=self._deadline) from error
        except ValueError as error:
            raise member.closed_error("Watch") from error
        self._responses = chain.from_iterable(map(parse_in_fragments, self._call))
        self._pending: Future[rpc_pb2.WatchResponse] | None = None

    def request_progress(self) -> None:
        self._requests.put(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))

    def poll(self, seconds: float) -> rpc_pb2.WatchResponse | None:
        """Return the next response, or None if it does not arrive in time. Raises EtcdError if the watch has failed."""
        if self._pending is None:
            self._pending = start_call(self._receive)
            self._silent_seconds = 0.0
        try:
            response = self._pending.result(seconds)
        except TimeoutError:
            self._silent_seconds += seconds
            if self._silent_seconds < max(self._deadline.seconds, _MIN_STALL_SECONDS):
                return None
            raise MemberTimeout(
                f"Watch request failed: the member sent no history for {self._silent_seconds:.0f} s",
                subject=self._member.endpoint,
                next_step=CHECK_HEALTH_HINT,
                context={"call": "Watch"},
            ) from None
        self._pending = None
        return response

    def close(self) -> None:
        self._call.cancel()
        self._requests.put(None)
        if self._pending is not None:
            wait([self._pending])

    def _receive(self) -> rpc_pb2.WatchResponse:
        try:
            response = next(self._responses)
        except grpc.RpcError as error:
            raise self._member.explain(error, call="Watch", deadline=self._deadline) from error
        except ValueError as error:
            raise self._member.closed_error("Watch") from error
        except StopIteration:
            response = rpc_pb2.WatchResponse(canceled=True)
        if response.compact_revision:
            raise RevisionUnavailable(
                f"the history was compacted to revision {response.compact_revision} while it was being read",
                subject=self._member.endpoint,
                next_step="Run the command again.",
                context={"call": "Watch", "reason": "compacted"},
            )
        if response.canceled:
            error_class = EtcdError if response.cancel_reason else MemberUnreachable
            raise error_class(
                f"Watch request failed: {response.cancel_reason or 'the member closed the stream'}",
                subject=self._member.endpoint,
                next_step=CHECK_HEALTH_HINT,
                context={"call": "Watch", "detail": response.cancel_reason},
            )
        return response
