"""Reads a running member's key history since the last compaction.

- The history is replayed by watching from an old revision. If that revision has been compacted, the watch is retried to
  read all changes after the compaction revision. Reading stops at the revision that was current when the watch was
  created.
- Response size is unlimited, because the entire history is kept in memory anyway. Fragmented responses would put much
  more load on the member.
- Kubernetes Events are discarded. They account for most writes and are not worth restoring.
- Past values are read one key at a time. These reads can fail, because kube-apiserver compacts the history every five
  minutes.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

import grpc

from etcd_dr.adapters.etcd.connection import EVERY_KEY, MemberConnection, RpcDeadline
from etcd_dr.adapters.etcd.proto import kv_pb2, rpc_pb2
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.errors import EtcdError
from etcd_dr.hints import ShellCommand, hint

MAX_HISTORY_BYTES = 2**31 - 1
"""The largest response that etcd can send (etcd: api/v3rpc/grpc.go, maxSendBytes)."""
_EVENTS_SEGMENT = b"/events/"
_FIRST_WRITE_REVISION = 2  # an empty store is at revision 1 (mvcc/kvstore.go, NewStore)
_MAX_WATCH_ATTEMPTS = 5
_KEYS_PER_PAGE = 10_000


@dataclass(frozen=True, slots=True)
class _WatchHistory:
    """The key changes after `compact_revision` and up to `revision`, oldest first."""

    compact_revision: int
    revision: int
    changes: list[KeyVersion]


class MemberHistory:
    """A `KeyHistory` that reads from a running member. The caller closes the connection."""

    def __init__(self, connection: MemberConnection, *, deadline: float) -> None:
        self._connection = connection
        self._deadline = deadline

    @property
    def revision(self) -> int:
        return self._history.revision

    @property
    def compact_revision(self) -> int:
        return self._history.compact_revision

    def changes(self) -> Iterator[KeyVersion]:
        return reversed(self._history.changes)

    def keys(self) -> Iterator[bytes]:
        start_key = EVERY_KEY
        while True:
            request = rpc_pb2.RangeRequest(
                key=start_key, range_end=EVERY_KEY, revision=self.revision, limit=_KEYS_PER_PAGE, keys_only=True
            )
            response = self._connection.request("Range", request, self._deadline)
            yield from (key_value.key for key_value in response.kvs)
            if not response.more:
                return
            start_key = response.kvs[-1].key + EVERY_KEY

    def versions_at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        versions = {}
        for key, revision in wanted.items():
            response = self._connection.request(
                "Range", rpc_pb2.RangeRequest(key=key, revision=revision), self._deadline
            )
            if response.kvs:
                versions[key] = to_key_version(response.kvs[0])
        return versions

    @cached_property
    def _history(self) -> _WatchHistory:
        compact_revision = 0
        for _ in range(_MAX_WATCH_ATTEMPTS):
            result = self._watch(compact_revision + 1)
            if not result.compact_revision:
                return _WatchHistory(compact_revision, result.revision, result.changes)

            # The retry normally succeeds, because Kubernetes compacts only every five minutes.
            compact_revision = result.compact_revision
            if compact_revision == result.revision:
                return _WatchHistory(compact_revision, result.revision, [])
        raise EtcdError(
            f"Watch request failed: the history was compacted {_MAX_WATCH_ATTEMPTS} times during the read",
            subject=self._connection.endpoint,
            next_step=hint(
                "Check the compaction interval, or read from a snapshot instead. To list the snapshots, run:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            context={"call": "Watch"},
        )

    def _watch(self, since: int) -> _WatchHistory:
        """Read the key changes from revision `since` to the current revision.

        If `since` has been compacted, the result has no changes and its `compact_revision` is set. Otherwise,
        `compact_revision` is 0.
        """
        deadline = RpcDeadline(self._deadline, monotonic=self._connection.monotonic)
        create_request = rpc_pb2.WatchCreateRequest(key=EVERY_KEY, range_end=EVERY_KEY, start_revision=since)
        finished = threading.Event()
        call = None

        def requests() -> Iterator[rpc_pb2.WatchRequest]:
            yield rpc_pb2.WatchRequest(create_request=create_request)
            finished.wait()  # etcd's gRPC proxy cancels the watch if the client half-closes

        try:
            rpc = self._connection.call("OpenWatch", deadline)
            call = rpc(requests(), timeout=deadline.remaining_seconds, metadata=self._connection.metadata(deadline))
            responses = map(rpc_pb2.WatchResponse.FromString, call)
            return _read_history(responses, since, endpoint=self._connection.endpoint)
        except grpc.RpcError as error:
            raise self._connection.explain(error, call="Watch", deadline=deadline) from error
        finally:
            finished.set()
            if call is not None:
                call.cancel()


def _read_history(responses: Iterator[rpc_pb2.WatchResponse], since: int, *, endpoint: str) -> _WatchHistory:
    current = 0
    changes: list[KeyVersion] = []
    reason = ""
    for response in responses:
        if response.canceled:
            if response.compact_revision:
                return _WatchHistory(response.compact_revision, max(current, response.header.revision), [])
            reason = f" ({response.cancel_reason})" if response.cancel_reason else ""
            break
        if response.created:
            current = response.header.revision
            if max(since, _FIRST_WRITE_REVISION) > current:
                return _WatchHistory(0, current, [])
        changes += [event_to_key_version(event) for event in response.events if not _is_kubernetes_event(event.kv.key)]
        if response.events and response.events[-1].kv.mod_revision >= current:
            return _WatchHistory(0, response.events[-1].kv.mod_revision, changes)
    raise EtcdError(
        f"the member closed the watch before it sent all changes{reason}",
        subject=endpoint,
        next_step=hint(
            "Query another member, or read from a snapshot instead. To list the snapshots, run:",
            ShellCommand("etcd-dr snapshot list"),
        ),
        context={"call": "Watch"},
    )


def _is_kubernetes_event(key: bytes) -> bool:
    """Return whether a key stores a Kubernetes Event, as opposed to an object in a namespace called `events`."""
    location = ANY_PREFIX.parse_key(key) if _EVENTS_SEGMENT in key else None
    return location is not None and (location.group, location.resource) == ("", "events")


def event_to_key_version(event: kv_pb2.Event) -> KeyVersion:
    key_value = event.kv
    if event.type == kv_pb2.Event.DELETE:
        return KeyVersion(key_value.key, key_value.mod_revision, None)
    return to_key_version(key_value)


def to_key_version(key_value: kv_pb2.KeyValue) -> KeyVersion:
    return KeyVersion(
        key_value.key,
        key_value.mod_revision,
        key_value.value,
        key_value.create_revision,
        key_value.version,
        key_value.lease,
    )
