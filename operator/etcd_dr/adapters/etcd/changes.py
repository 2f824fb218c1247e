"""Changes of one member, over etcd's watch: those of the last minutes, and all that come.

The last minutes, since the member's last compaction, and any state since then:
- A watch that begins too early is answered with the compact revision; one that begins right after it brings every
  change in order. It has no end: what was current when it was created is the last that is waited for.
- All of it is kept in memory, so an answer may be as large as etcd can send it. In parts it would
  cost the member far more.
- Kubernetes' Events are most of what is written, and nobody brings them back: they are left out as they come in.
- A state is read key by key, at a revision. The API server compacts every five minutes, so that may come too late.

All that come, with as little work for each as can be:
- The bytes that gRPC received are cut here, without objects for what is in them. Only an answer that has more to tell
  than events is parsed as a message.
- The request is sent whole, and our side says no more: so the thread that iterates reads the connection itself, for a
  third of the processor time that two threads take (gRPC's `unary_stream`). A member goes on all the same (etcd:
  api/v3rpc/watch.go, recvLoop).
- An answer has all events of a transaction, or of up to a thousand revisions that were missed. etcd would send it in
  parts of its request limit, and counts each part anew with every event in it: seconds of its processor for a deletion
  of some 10,000 keys. So parts are asked for only where an answer is larger than we take, until that is past.
- How far the cluster has come is asked by a read through its quorum. Progress answers come every ten minutes only, and
  those that are asked for could overtake events (etcd-io/etcd#15220).
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

import grpc

from etcd_dr.adapters.etcd.connection import EVERY_KEY, PROBE_KEY, Deadline, MemberConnection
from etcd_dr.adapters.etcd.failures import is_connection_failure, is_too_large
from etcd_dr.adapters.etcd.proto import kv_pb2, rpc_pb2
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.protobuf import Malformed, signed, varint
from etcd_dr.errors import AccessDenied, Cancelled, EtcdDrError, EtcdError, MemberUnreachable, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import ClusterPosition, ReceivedChanges

MAX_HISTORY_BYTES = 2**31 - 1
"""The most that one answer may have (etcd: api/v3rpc/grpc.go, maxSendBytes)."""
_EVENTS = b"/events/"
_FIRST_WRITE = 2  # an empty store is at revision 1 (mvcc/kvstore.go, NewStore)
_MOST_WATCHES = 5
_PAGE = 10_000
MAX_ANSWER_BYTES = 32 << 20
"""The most that one answer may have: a deletion of some 300,000 keys, which takes up to ten times as much memory on its
way. Parts are as large as a request may be, which is 1.5 MB unless a cluster allows more; etcd itself advises against
more than 10 MB."""
_NEEDS_LEADER = (("hasleader", "true"),)  # etcd: api/v3rpc/rpctypes/metadatafields.go
_FRAGMENT = 7
_TOLD_ELSEWHERE = frozenset({2, _FRAGMENT})  # the watch's number, which is 0, and whether more comes
# Tags on the wire: a field's number and how it is encoded.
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


class MemberHistory:
    """Implements ports.etcd.KeyHistory over a connection that the caller closes."""

    def __init__(self, connection: MemberConnection, *, deadline: float) -> None:
        self._connection = connection
        self._deadline = deadline

    @property
    def revision(self) -> int:
        return self._found[1]

    @property
    def compact_revision(self) -> int:
        return self._found[0]

    def changes(self) -> Iterator[KeyVersion]:
        return reversed(self._found[2])

    def keys(self) -> Iterator[bytes]:
        begin = EVERY_KEY
        while True:
            request = rpc_pb2.RangeRequest(
                key=begin, range_end=EVERY_KEY, revision=self.revision, limit=_PAGE, keys_only=True
            )
            answer = self._connection.ask("Range", request, self._deadline)
            yield from (row.key for row in answer.kvs)
            if not answer.more:
                return
            begin = answer.kvs[-1].key + EVERY_KEY

    def at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        found = {}
        for key, revision in wanted.items():
            answer = self._connection.ask("Range", rpc_pb2.RangeRequest(key=key, revision=revision), self._deadline)
            if answer.kvs:
                found[key] = _version(answer.kvs[0])
        return found

    @cached_property
    def _found(self) -> tuple[int, int, list[KeyVersion]]:
        """The compact revision, the current one, and the changes between them, oldest first."""
        compacted = 0
        for _ in range(_MOST_WATCHES):
            later, current, changes = self._watch(compacted + 1)
            if not later:
                return compacted, current, changes
            compacted = later  # and the next compaction is five minutes away
            if compacted == current:
                return compacted, current, []
        raise EtcdError(
            f"Watch request failed: the history was compacted {_MOST_WATCHES} times during the read",
            subject=self._connection.endpoint,
            next_step=hint(
                "Check the compaction interval, or read from a snapshot instead. To list the snapshots, run:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            context={"call": "Watch"},
        )

    def _watch(self, since: int) -> tuple[int, int, list[KeyVersion]]:
        """Return the compact revision if that is later than `since`, else 0; the current revision; and the changes."""
        deadline = Deadline(self._deadline, monotonic=self._connection.monotonic)
        order = rpc_pb2.WatchCreateRequest(key=EVERY_KEY, range_end=EVERY_KEY, start_revision=since)
        is_over = threading.Event()
        call = None

        def requests() -> Iterator[rpc_pb2.WatchRequest]:
            yield rpc_pb2.WatchRequest(create_request=order)
            is_over.wait()  # etcd's gRPC proxy ends the watch when our side has nothing more to say

        try:
            begin = self._connection.call("OpenWatch", deadline)
            call = begin(requests(), timeout=deadline.left, metadata=self._connection.metadata(deadline))
            answers = map(rpc_pb2.WatchResponse.FromString, call)
            return _read(answers, since, endpoint=self._connection.endpoint)
        except grpc.RpcError as error:
            raise self._connection.explain(error, call="Watch", deadline=deadline) from error
        finally:
            is_over.set()
            if call is not None:
                call.cancel()


def _read(answers: Iterator[rpc_pb2.WatchResponse], since: int, *, endpoint: str) -> tuple[int, int, list[KeyVersion]]:
    current = 0
    changes = []
    why = ""
    for answer in answers:
        if answer.canceled:
            if answer.compact_revision:
                return answer.compact_revision, max(current, answer.header.revision), []
            why = f" ({answer.cancel_reason})" if answer.cancel_reason else ""
            break
        if answer.created:
            current = answer.header.revision
            if max(since, _FIRST_WRITE) > current:
                return 0, current, []
        for event in answer.events:
            if not _is_event(event.kv.key):
                is_deletion = event.type == kv_pb2.Event.DELETE
                changes.append(
                    KeyVersion(event.kv.key, event.kv.mod_revision, None) if is_deletion else _version(event.kv)
                )
        if answer.events and answer.events[-1].kv.mod_revision >= current:
            return 0, answer.events[-1].kv.mod_revision, changes
    raise EtcdError(
        f"the member closed the watch before it sent all changes{why}",
        subject=endpoint,
        next_step=hint(
            "Query another member, or read from a snapshot instead. To list the snapshots, run:",
            ShellCommand("etcd-dr snapshot list"),
        ),
        context={"call": "Watch"},
    )


def _is_event(key: bytes) -> bool:
    """Whether a key is of Kubernetes' Events; a namespace may be called so, too."""
    place = ANY_PREFIX.place_of(key) if _EVENTS in key else None
    return place is not None and (place.group, place.resource) == ("", "events")


def _version(row: kv_pb2.KeyValue) -> KeyVersion:
    return KeyVersion(row.key, row.mod_revision, row.value, row.create_revision, row.version)


class GrpcChangeFeed:
    """Implements ports.etcd.ChangeFeed over a connection that the caller closes."""

    def __init__(self, connection: MemberConnection, *, since: int | None, deadline: float) -> None:
        self._connection = connection
        self._is_cancelled = False
        self.opened = self.position(deadline=deadline)
        if since is not None and since > self.opened.revision:
            raise RevisionUnavailable(
                f"the cluster was restored: its revision decreased from {since} to {self.opened.revision}",
                subject=self.endpoint,
                next_step="Take a new snapshot to restart the change log.",
                context={"reason": "future", "revision": self.opened.revision},
            )
        self._next = since if since is not None else self.opened.revision + 1
        self._may_lack_next = since is not None
        self._seconds = deadline
        self._call = self._begin(in_parts=False)

    @property
    def endpoint(self) -> str:
        return self._connection.endpoint

    def position(self, *, deadline: float) -> ClusterPosition:
        seconds = Deadline(deadline, monotonic=self._connection.monotonic)
        request = rpc_pb2.RangeRequest(key=PROBE_KEY, count_only=True)
        header = self._connection.ask("Range", request, seconds.left).header
        status = self._status(seconds.left)
        return ClusterPosition(
            cluster_id=header.cluster_id,
            member_id=header.member_id,
            revision=header.revision,
            raft_term=header.raft_term,
            raft_index=status.raftAppliedIndex,
            etcd_version=status.version,
        )

    def _status(self, seconds: float) -> rpc_pb2.StatusResponse:
        """Return nothing where a user may read all keys and not ask for this, as etcd 3.5.30 has it:
        all else goes without."""
        try:
            answer: rpc_pb2.StatusResponse = self._connection.ask("Status", rpc_pb2.StatusRequest(), seconds)
        except AccessDenied:
            return rpc_pb2.StatusResponse()
        return answer

    def granted_seconds(self, lease_id: int, *, deadline: float) -> int:
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id)
        answer: rpc_pb2.LeaseTimeToLiveResponse = self._connection.ask("LeaseTimeToLive", request, deadline)
        return answer.grantedTTL

    def cancel(self) -> None:
        self._is_cancelled = True
        self._call.cancel()

    def __iter__(self) -> Iterator[ReceivedChanges]:
        try:
            yield from self._revisions()
        except grpc.RpcError as error:
            raise self._explained(error) from error
        except (Malformed, IndexError) as error:
            raise EtcdError(
                f"Watch request failed: invalid etcd response: {error}",
                subject=self.endpoint,
                next_step=hint(
                    "Check whether this endpoint is an etcd member or another service, such as a proxy:",
                    ShellCommand("etcd-dr members"),
                ),
                context={"call": "Watch"},
            ) from error
        raise self._cancelled() if self._is_cancelled else self._ended("the member closed the stream")

    def _revisions(self) -> Iterator[ReceivedChanges]:
        """Yield what one watch after another brings; they take turns where an answer is too large."""
        in_parts = False
        while True:
            try:
                yield from self._received(until_whole=in_parts)
                if not in_parts:
                    return
            except grpc.RpcError as error:
                if not is_too_large(error):
                    raise
                if in_parts:
                    raise self._missing(f"the response exceeds {MAX_ANSWER_BYTES >> 20} MiB") from error
            in_parts = not in_parts
            self._call = self._begin(in_parts=in_parts)
            if self._is_cancelled:
                self._call.cancel()

    def _received(self, *, until_whole: bool) -> Iterator[ReceivedChanges]:
        """Yield what the present watch brings, until it ends; or until an answer came whole, where
        they come in parts."""
        revisions: list[list[bytes]] = []
        leases: set[int] = set()
        last = 0
        was_fragment = False
        for answer in self._call:
            events, is_fragment = self._events_of(answer)
            for revision, lease, event in events:
                if revision == last:
                    revisions[-1].append(event)
                else:
                    if revision != self._next + len(revisions):
                        if not (self._may_lack_next and not revisions and revision == self._next + 1):
                            raise self._missing(f"the next revision received was {revision}", after=len(revisions))
                        self._next = revision  # the one that was asked for is compacted itself
                    revisions.append([event])
                    last = revision
                if lease:
                    leases.add(lease)
            unfinished = revisions[-1:] if is_fragment else []
            if len(revisions) > len(unfinished):
                first = self._next
                self._next = self._next + len(revisions) - len(unfinished)
                self._may_lack_next = False
                yield ReceivedChanges(first, revisions[: self._next - first], leases)
                revisions = unfinished
                leases = set()
            if until_whole and events and not (is_fragment or was_fragment):
                self._call.cancel()
                return
            was_fragment = is_fragment

    def _events_of(self, answer: bytes) -> tuple[list[tuple[int, int, bytes]], bool]:
        events, others = cut_answer(answer)
        if not others:
            return events, False
        if others - _TOLD_ELSEWHERE:
            self._judge(rpc_pb2.WatchResponse.FromString(answer))
        return events, _FRAGMENT in others

    def _judge(self, answer: rpc_pb2.WatchResponse) -> None:
        """Raise what an answer tells that ends the watch."""
        if answer.compact_revision:
            raise RevisionUnavailable(
                f"revision {self._next} has been compacted (the member's history starts at revision "
                f"{answer.compact_revision})",
                subject=self.endpoint,
                next_step="The compacted changes cannot be recorded. The operator will restart the change log from "
                "a new snapshot.",
                context={"reason": "compacted", "revision": answer.compact_revision},
            )
        if answer.canceled:
            if "permission denied" in answer.cancel_reason or "auth" in answer.cancel_reason:
                raise AccessDenied(
                    f"Watch request failed: {answer.cancel_reason}",
                    subject=self.endpoint,
                    next_step=hint(
                        "Grant the etcd user read permission on all keys:",
                        ShellCommand("etcdctl role grant-permission ROLE read '' --from-key"),
                        ShellCommand("etcdctl user grant-role USER ROLE"),
                    ),
                    context={"call": "Watch"},
                )
            raise self._ended(answer.cancel_reason or "the member closed the stream")

    def _begin(self, *, in_parts: bool) -> Any:
        deadline = Deadline(self._seconds, monotonic=self._connection.monotonic)
        order = rpc_pb2.WatchCreateRequest(
            key=EVERY_KEY, range_end=EVERY_KEY, start_revision=self._next, fragment=in_parts
        )
        request = rpc_pb2.WatchRequest(create_request=order)
        try:
            begin = self._connection.call("Watch", deadline)
            return begin(request, metadata=(*self._connection.metadata(deadline), *_NEEDS_LEADER))
        except grpc.RpcError as error:
            raise self._connection.explain(error, call="Watch", deadline=deadline) from error
        except ValueError as error:
            raise (self._cancelled() if self._is_cancelled else self._connection.closed("Watch")) from error

    def _explained(self, error: grpc.RpcError) -> EtcdDrError:
        if self._is_cancelled or self._connection.is_closed:
            return self._cancelled()
        if is_connection_failure(error) or error.code() is grpc.StatusCode.CANCELLED:  # the latter when a member stops
            return MemberUnreachable(
                "Watch request failed: connection lost",
                subject=self.endpoint,
                next_step=hint(
                    "Check the member's log for a restart. Then check the cluster health:",
                    ShellCommand("etcd-dr health"),
                ),
                context={"call": "Watch", "detail": (error.details() or "")[:300]},
            )
        seconds = Deadline(0, monotonic=self._connection.monotonic)
        return self._connection.explain(error, call="Watch", deadline=seconds)

    def _missing(self, why: str, *, after: int = 0) -> RevisionUnavailable:
        revision = self._next + after
        return RevisionUnavailable(
            f"the watch did not deliver revision {revision}: {why}",
            subject=self.endpoint,
            next_step=hint(
                "etcd versions before 3.4.36 and 3.5.18 can drop watch events during compaction. Check the member "
                "versions:",
                ShellCommand("etcd-dr members"),
            ),
            context={"reason": "missing", "revision": revision},
        )

    def _ended(self, why: str) -> EtcdError:
        return EtcdError(
            f"Watch request failed: {why}",
            subject=self.endpoint,
            next_step=hint("Check the member's log. Then check the cluster health:", ShellCommand("etcd-dr health")),
            context={"call": "Watch"},
        )

    def _cancelled(self) -> Cancelled:
        return Cancelled("the watch was canceled", subject=self.endpoint)


def cut_answer(raw: bytes) -> tuple[list[tuple[int, int, bytes]], frozenset[int]]:
    """Return revision, lease and bytes of each event of a `WatchResponse`, and which other fields
    than the header it has.

    Raises Malformed, IndexError.
    """
    at = 0
    end = len(raw)
    events: list[tuple[int, int, bytes]] = []
    others: list[int] = []
    while at < end:
        tag = raw[at]
        size = raw[at + 1]
        at += 2
        if tag & 7 == 0:
            if size >= 0x80:
                _, at = varint(raw, at - 1)
            others.append(tag >> 3)
            continue
        if tag & 7 != 2 or tag >= 0x80:
            raise Malformed(f"unexpected protobuf tag {tag}")
        if size >= 0x80:
            size, at = varint(raw, at - 1)
        begin = at
        at = at + size
        if tag == _WATCH_EVENTS:
            events.append((*_revision_and_lease(raw, begin), raw[begin:at]))
        elif tag != _HEADER:
            others.append(tag >> 3)
    if at != end:
        raise Malformed(f"the message is truncated at byte {end}")
    return events, frozenset(others)


def _revision_and_lease(raw: bytes, at: int) -> tuple[int, int]:  # noqa: C901 - a call for each field costs twice
    """Return `kv.mod_revision` and `kv.lease` of the event that begins here. Fields come in the order
    of their numbers."""
    if raw[at] == _TYPE:
        at += 2
    if raw[at] != _KV:
        raise Malformed("an event has no key")
    size = raw[at + 1]
    at = at + 2
    if size >= 0x80:
        size, at = varint(raw, at - 1)
    end = at + size
    if raw[at] == _KEY:
        size = raw[at + 1]
        at = at + 2
        if size >= 0x80:
            size, at = varint(raw, at - 1)
        at += size
    if raw[at] == _CREATED:
        at += 1
        while raw[at] >= 0x80:
            at += 1
        at += 1
    if raw[at] != _MODIFIED:
        raise Malformed("an event has no revision")
    revision, at = varint(raw, at + 1)
    if at < end and raw[at] == _VERSION:
        at += 1
        while raw[at] >= 0x80:
            at += 1
        at += 1
    if at < end and raw[at] == _VALUE:
        size = raw[at + 1]
        at = at + 2
        if size >= 0x80:
            size, at = varint(raw, at - 1)
        at += size
    if at < end and raw[at] == _LEASE:
        return revision, signed(varint(raw, at + 1)[0])
    return revision, 0
