"""A continuous feed of key changes from etcd's Watch API, optimized for low CPU cost per event.

- Events are sliced from the raw response bytes. A response is fully parsed only if it contains control fields.
- The watch is a `unary_stream` call, so the thread that iterates over the feed also reads from the connection. Using
  two threads would take three times as much CPU time. This call type works because etcd keeps the watch open after the
  client closes its side of the stream (etcd: api/v3rpc/watch.go, recvLoop).
- A response can be large, because it contains all events of a transaction, or of up to 1,000 missed revisions. If a
  response is too large, the feed temporarily asks etcd to split responses into fragments. Fragmentation is normally off
  because etcd recomputes the fragment size for each event, which takes seconds of CPU time when 10,000 keys are
  deleted.
- The cluster's current revision is obtained with a linearizable read instead of from progress notifications. Periodic
  notifications arrive only every ten minutes, and requested notifications can arrive before earlier events
  (etcd-io/etcd#15220).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc

from etcd_dr.adapters.etcd.connection import EVERY_KEY, PROBE_KEY, MemberConnection, RpcDeadline
from etcd_dr.adapters.etcd.failures import is_connection_failure, is_too_large
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.domain.protobuf import MalformedProtobuf, decode_varint, to_int64
from etcd_dr.errors import AccessDenied, Cancelled, EtcdDrError, EtcdError, MemberUnreachable, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import ClusterPosition, ReceivedChanges

MAX_WATCH_RESPONSE_BYTES = 32 << 20
"""The maximum size of a watch response, which is enough to report the deletion of about 300,000 keys.

The size is limited because processing a response can use ten times its size in memory. If etcd splits a larger response
into fragments, each fragment is below this maximum, because it is bounded by etcd's request size limit (1.5 MB by
default, with a recommended maximum of 10 MB).
"""
_REQUIRE_LEADER_METADATA = (("hasleader", "true"),)  # etcd: api/v3rpc/rpctypes/metadatafields.go
_FRAGMENT_FIELD = 7
_ROUTINE_FIELDS = frozenset({2, _FRAGMENT_FIELD})  # `watch_id` (always 0) and `fragment` need no full parse
# Protobuf tags, which combine a field number and a wire type.
_HEADER = 0x0A
_WATCH_EVENTS = 0x5A
_TYPE = 0x08
_KV = 0x12
_KEY = 0x0A
_CREATED = 0x10
_MODIFIED = 0x18
_VERSION = 0x20
_VALUE = 0x2A
_LEASE = 0x30


class GrpcChangeFeed:
    """A `ChangeFeed` backed by a gRPC watch on all keys. The caller owns the connection."""

    def __init__(self, connection: MemberConnection, *, since: int | None, deadline: float) -> None:
        self._connection = connection
        self._is_cancelled = False
        self.initial_position = self.position(deadline=deadline)
        if since is not None and since > self.initial_position.revision:
            raise RevisionUnavailable(
                f"the cluster was restored: its revision decreased from {since} to {self.initial_position.revision}",
                subject=self.endpoint,
                next_step="Take a new snapshot to restart the change log.",
                context={"reason": "future", "revision": self.initial_position.revision},
            )
        self._next_revision = since if since is not None else self.initial_position.revision + 1
        self._start_may_be_compacted = since is not None
        self._timeout_seconds = deadline
        self._call = self._start_watch(fragmented=False)

    @property
    def endpoint(self) -> str:
        return self._connection.endpoint

    def position(self, *, deadline: float) -> ClusterPosition:
        shared_deadline = RpcDeadline(deadline, monotonic=self._connection.monotonic)
        request = rpc_pb2.RangeRequest(key=PROBE_KEY, count_only=True)
        header = self._connection.request("Range", request, shared_deadline.remaining_seconds).header
        status = self._status(shared_deadline.remaining_seconds)
        return ClusterPosition(
            cluster_id=header.cluster_id,
            member_id=header.member_id,
            revision=header.revision,
            raft_term=header.raft_term,
            raft_index=status.raftAppliedIndex,
            etcd_version=status.version,
        )

    def _status(self, seconds: float) -> rpc_pb2.StatusResponse:
        """Return the member's status, or an empty response if access is denied.

        etcd 3.5.30 can reject the Status request even if the user is allowed to read all keys. The error is ignored
        because the change feed works without the status.
        """
        try:
            response: rpc_pb2.StatusResponse = self._connection.request("Status", rpc_pb2.StatusRequest(), seconds)
        except AccessDenied:
            return rpc_pb2.StatusResponse()
        return response

    def granted_seconds(self, lease_id: int, *, deadline: float) -> int:
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id)
        response: rpc_pb2.LeaseTimeToLiveResponse = self._connection.request("LeaseTimeToLive", request, deadline)
        return response.grantedTTL

    def cancel(self) -> None:
        self._is_cancelled = True
        self._call.cancel()

    def __iter__(self) -> Iterator[ReceivedChanges]:
        try:
            yield from self._revisions()
        except grpc.RpcError as error:
            raise self._translate_error(error) from error
        except (MalformedProtobuf, IndexError) as error:
            raise EtcdError(
                f"Watch request failed: invalid etcd response: {error}",
                subject=self.endpoint,
                next_step=hint(
                    "Check whether this endpoint is an etcd member or another service, such as a proxy:",
                    ShellCommand("etcd-dr members"),
                ),
                context={"call": "Watch"},
            ) from error
        raise (
            self._cancellation_error()
            if self._is_cancelled
            else self._watch_closed_error("the member closed the stream")
        )

    def _revisions(self) -> Iterator[ReceivedChanges]:
        fragmented = False
        while True:
            try:
                yield from self._read_watch(until_unfragmented=fragmented)
                if not fragmented:
                    return
            except grpc.RpcError as error:
                if not is_too_large(error):
                    raise
                if fragmented:
                    raise self._missing_revision_error(
                        f"the response exceeds {MAX_WATCH_RESPONSE_BYTES >> 20} MiB"
                    ) from error
            fragmented = not fragmented
            self._call = self._start_watch(fragmented=fragmented)
            if self._is_cancelled:
                self._call.cancel()

    def _read_watch(self, *, until_unfragmented: bool) -> Iterator[ReceivedChanges]:
        """Yield key changes from the current watch until it closes. Revisions are never split.

        If `until_unfragmented` is true, stop at the first unfragmented response that contains events.
        """
        revisions: list[list[bytes]] = []
        leases: set[int] = set()
        last_revision = 0
        was_fragment = False
        for response in self._call:
            events, is_fragment = self._extract_events(response)
            for revision, lease, event in events:
                if revision == last_revision:
                    revisions[-1].append(event)
                else:
                    if revision != self._next_revision + len(revisions):
                        is_start_compacted = (
                            self._start_may_be_compacted and not revisions and revision == self._next_revision + 1
                        )
                        if not is_start_compacted:
                            raise self._missing_revision_error(
                                f"the next revision received was {revision}", after=len(revisions)
                            )
                        self._next_revision = revision
                    revisions.append([event])
                    last_revision = revision
                if lease:
                    leases.add(lease)
            unfinished = revisions[-1:] if is_fragment else []
            if len(revisions) > len(unfinished):
                first_revision = self._next_revision
                self._next_revision = self._next_revision + len(revisions) - len(unfinished)
                self._start_may_be_compacted = False
                yield ReceivedChanges(first_revision, revisions[: self._next_revision - first_revision], leases)
                revisions = unfinished
                leases = set()
            if until_unfragmented and events and not (is_fragment or was_fragment):
                self._call.cancel()
                return
            was_fragment = is_fragment

    def _extract_events(self, response: bytes) -> tuple[list[tuple[int, int, bytes]], bool]:
        events, other_fields = split_watch_response(response)
        if not other_fields:
            return events, False
        if other_fields - _ROUTINE_FIELDS:
            self._raise_if_terminated(rpc_pb2.WatchResponse.FromString(response))
        return events, _FRAGMENT_FIELD in other_fields

    def _raise_if_terminated(self, response: rpc_pb2.WatchResponse) -> None:
        if response.compact_revision:
            raise RevisionUnavailable(
                f"revision {self._next_revision} has been compacted (the member's history starts at revision "
                f"{response.compact_revision})",
                subject=self.endpoint,
                next_step="The compacted changes cannot be recorded. The operator will restart the change log from "
                "a new snapshot.",
                context={"reason": "compacted", "revision": response.compact_revision},
            )
        if response.canceled:
            if "permission denied" in response.cancel_reason or "auth" in response.cancel_reason:
                raise AccessDenied(
                    f"Watch request failed: {response.cancel_reason}",
                    subject=self.endpoint,
                    next_step=hint(
                        "Grant the etcd user read permission on all keys:",
                        ShellCommand("etcdctl role grant-permission ROLE read '' --from-key"),
                        ShellCommand("etcdctl user grant-role USER ROLE"),
                    ),
                    context={"call": "Watch"},
                )
            raise self._watch_closed_error(response.cancel_reason or "the member closed the stream")

    def _start_watch(self, *, fragmented: bool) -> Any:
        deadline = RpcDeadline(self._timeout_seconds, monotonic=self._connection.monotonic)
        create_request = rpc_pb2.WatchCreateRequest(
            key=EVERY_KEY, range_end=EVERY_KEY, start_revision=self._next_revision, fragment=fragmented
        )
        request = rpc_pb2.WatchRequest(create_request=create_request)
        try:
            rpc = self._connection.call("Watch", deadline)
            return rpc(request, metadata=(*self._connection.metadata(deadline), *_REQUIRE_LEADER_METADATA))
        except grpc.RpcError as error:
            raise self._connection.explain(error, call="Watch", deadline=deadline) from error
        except ValueError as error:
            raise (
                self._cancellation_error() if self._is_cancelled else self._connection.closed_error("Watch")
            ) from error

    def _translate_error(self, error: grpc.RpcError) -> EtcdDrError:
        if self._is_cancelled or self._connection.is_closed:
            return self._cancellation_error()
        # A member that is shutting down closes the stream with CANCELLED.
        if is_connection_failure(error) or error.code() is grpc.StatusCode.CANCELLED:
            return MemberUnreachable(
                "Watch request failed: connection lost",
                subject=self.endpoint,
                next_step=hint(
                    "Check the member's log for a restart. Then check the cluster health:",
                    ShellCommand("etcd-dr status health"),
                ),
                context={"call": "Watch", "detail": (error.details() or "")[:300]},
            )
        deadline = RpcDeadline(0, monotonic=self._connection.monotonic)
        return self._connection.explain(error, call="Watch", deadline=deadline)

    def _missing_revision_error(self, reason: str, *, after: int = 0) -> RevisionUnavailable:
        revision = self._next_revision + after
        return RevisionUnavailable(
            f"the watch did not deliver revision {revision}: {reason}",
            subject=self.endpoint,
            next_step=hint(
                "etcd versions before 3.4.36 and 3.5.18 can drop watch events during compaction. Check the member "
                "versions:",
                ShellCommand("etcd-dr members"),
            ),
            context={"reason": "missing", "revision": revision},
        )

    def _watch_closed_error(self, reason: str) -> EtcdError:
        return EtcdError(
            f"Watch request failed: {reason}",
            subject=self.endpoint,
            next_step=hint(
                "Check the member's log. Then check the cluster health:", ShellCommand("etcd-dr status health")
            ),
            context={"call": "Watch"},
        )

    def _cancellation_error(self) -> Cancelled:
        return Cancelled("the watch was canceled", subject=self.endpoint)


def split_watch_response(raw: bytes) -> tuple[list[tuple[int, int, bytes]], frozenset[int]]:
    """Split a serialized `WatchResponse` into events without fully parsing it.

    Returns a list of (revision, lease ID, bytes) tuples, and the set of other protobuf field numbers present, excluding
    the header. Raises Malformed or IndexError if the message is invalid.
    """
    offset = 0
    end = len(raw)
    events: list[tuple[int, int, bytes]] = []
    other_fields: list[int] = []
    while offset < end:
        tag = raw[offset]
        size = raw[offset + 1]
        offset += 2
        if tag & 7 == 0:
            if size >= 0x80:
                _, offset = decode_varint(raw, offset - 1)
            other_fields.append(tag >> 3)
            continue
        if tag & 7 != 2 or tag >= 0x80:
            raise MalformedProtobuf(f"unexpected protobuf tag {tag}")
        if size >= 0x80:
            size, offset = decode_varint(raw, offset - 1)
        start = offset
        offset = offset + size
        if tag == _WATCH_EVENTS:
            events.append((*_revision_and_lease(raw, start), raw[start:offset]))
        elif tag != _HEADER:
            other_fields.append(tag >> 3)
    if offset != end:
        raise MalformedProtobuf(f"the message is truncated at byte {end}")
    return events, frozenset(other_fields)


def _revision_and_lease(raw: bytes, offset: int) -> tuple[int, int]:  # noqa: C901 - helper calls would double the cost
    """Return `kv.mod_revision` and `kv.lease` of the event at `offset`. Assumes ascending field numbers."""
    if raw[offset] == _TYPE:
        offset += 2
    if raw[offset] != _KV:
        raise MalformedProtobuf("an event has no key")
    size = raw[offset + 1]
    offset = offset + 2
    if size >= 0x80:
        size, offset = decode_varint(raw, offset - 1)
    end = offset + size
    if raw[offset] == _KEY:
        size = raw[offset + 1]
        offset = offset + 2
        if size >= 0x80:
            size, offset = decode_varint(raw, offset - 1)
        offset += size
    if raw[offset] == _CREATED:
        offset += 1
        while raw[offset] >= 0x80:
            offset += 1
        offset += 1
    if raw[offset] != _MODIFIED:
        raise MalformedProtobuf("an event has no revision")
    revision, offset = decode_varint(raw, offset + 1)
    if offset < end and raw[offset] == _VERSION:
        offset += 1
        while raw[offset] >= 0x80:
            offset += 1
        offset += 1
    if offset < end and raw[offset] == _VALUE:
        size = raw[offset + 1]
        offset = offset + 2
        if size >= 0x80:
            size, offset = decode_varint(raw, offset - 1)
        offset += size
    if offset < end and raw[offset] == _LEASE:
        return revision, to_int64(decode_varint(raw, offset + 1)[0])
    return revision, 0
