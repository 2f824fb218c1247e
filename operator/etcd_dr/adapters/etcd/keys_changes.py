"""Replays the changes to a key range between two revisions.

A watch does not signal that it has caught up, and a pause can mean that the member is slow. The replay is complete
only after one of the following:
- An event at or after the last requested revision.
- A progress notification. Old releases send it before the pending events (etcd-io/etcd#15220), and etcd's gRPC proxy
  does not support it. The next two rules apply in those cases.
- A response with fewer than 1,000 revisions, which contains all events up to the revision in its header.
- Range requests that show that no further change exists (`keys_quiet.py`).

If a response is too large, etcd is asked to split it into fragments. The member's CPU time for a fragment is quadratic
in its number of events, and deletion events are tiny. Deletions are therefore read from a second, unfragmented watch.
That requires progress notifications. Without them, fragmentation is turned off once the rest of the response fits,
which avoids the cost for a recent deletion.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Generator, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from operator import attrgetter

from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.adapters.etcd.history import event_to_key_version
from etcd_dr.adapters.etcd.keys_connection import ClusterConnection, FailoverRetries
from etcd_dr.adapters.etcd.keys_errors import (
    MAX_KEY_RESPONSE_BYTES,
    exceeds_message_limit,
    is_permission_denied,
    rejected_message_bytes,
)
from etcd_dr.adapters.etcd.keys_pages import count_request, revision_request
from etcd_dr.adapters.etcd.keys_quiet import scan_for_changes
from etcd_dr.adapters.etcd.keys_watch import PolledWatch
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import EtcdError

_FULL_BATCH_REVISIONS = 1000  # etcd: mvcc/watcher_group.go, watchBatchMaxRevs
_PROGRESS_INTERVAL_SECONDS = 0.03
_SCAN_DELAY_SECONDS = 0.2  # etcd serves watches on past revisions every 100 ms.
_FIRST_RELIABLE_VERSION = EtcdVersion(3, 5, 13)
_MAX_SCANNED_KEYS = 1000
_UNFRAGMENTED_TAIL_BYTES = MAX_KEY_RESPONSE_BYTES * 3 // 4
_ALL_KEYS = KeyRange(b"")
_NO_PUTS = rpc_pb2.WatchCreateRequest.NOPUT
_NO_DELETIONS = rpc_pb2.WatchCreateRequest.NODELETE


@dataclass
class WatchReplay:
    """A single-use replay that continues on another member without repeating or skipping a change.

    All changes up to revision `after` have been yielded, and so have the next `yielded_count` changes.
    `bytes_to_fragment` is the amount of data to read before fragmentation is turned off again.
    """

    cluster: ClusterConnection
    key_range: KeyRange
    after: int
    until: int
    yielded_count: int = 0
    is_fragmented: bool = False
    bytes_to_fragment: float = math.inf
    watches_all_keys: bool = False
    event_filter: rpc_pb2.WatchCreateRequest.FilterType | None = None

    def changes(self) -> Generator[KeyVersion]:
        retries = FailoverRetries(self.cluster, self.key_range.start)
        should_split = False
        is_first_rejection = True
        while self.after < self.until and not should_split:
            with retries.attempt() as member:
                # This read waits until the member has applied the last revision, and renews an expired token.
                request = revision_request(self.key_range, self.until)
                self.cluster.send(member, "Range", request, key=request.key)
                has_progress = self._has_reliable_progress(member)
                started_after = self.after
                try:
                    yield from self._watch(member, has_progress=has_progress)
                except EtcdError as error:
                    if self.after > started_after:
                        retries.reset()
                    if self.is_fragmented or not exceeds_message_limit(error):
                        raise
                    should_split = has_progress and self.event_filter is None and not self.yielded_count
                    self.is_fragmented = True
                    if is_first_rejection and not has_progress:
                        self.bytes_to_fragment = rejected_message_bytes(error) - _UNFRAGMENTED_TAIL_BYTES
                    is_first_rejection = False
        if should_split:
            yield from self._merge_separate_watches()

    def _merge_separate_watches(self) -> Iterator[KeyVersion]:
        with (
            closing(replace(self, event_filter=_NO_PUTS, is_fragmented=False).changes()) as deletions,
            closing(replace(self, event_filter=_NO_DELETIONS).changes()) as puts,
        ):
            yield from heapq.merge(deletions, puts, key=attrgetter("revision"))

    def _has_reliable_progress(self, member: MemberConnection) -> bool:
        if member.is_proxy:
            return False
        try:
            status = member.request("Status", rpc_pb2.StatusRequest(), self.cluster.transfer_seconds)
        except EtcdError as error:
            if not is_permission_denied(error):
                raise
            return True  # Status was restricted to the root role only after progress notifications were fixed.
        version = EtcdVersion.parse(status.version)
        return version is not None and version >= _FIRST_RELIABLE_VERSION

    def _watch(self, member: MemberConnection, *, has_progress: bool) -> Iterator[KeyVersion]:
        watched_range = _ALL_KEYS if self.watches_all_keys else self.key_range
        request = rpc_pb2.WatchCreateRequest(
            key=watched_range.start,
            range_end=watched_range.end,
            start_revision=self.after + 1,
            fragment=self.is_fragmented,
            # Without progress notifications, every event is needed to detect the end of the history.
            filters=[self.event_filter] if has_progress and self.event_filter is not None else [],
        )
        with closing(PolledWatch(member, request, seconds=self.cluster.transfer_seconds)) as watch:
            _wait_for_response(watch)  # The first response confirms that the watch was created.
            while self.after < self.until and self.is_fragmented == request.fragment:
                response = _wait_for_response(watch, requests_progress=True) if has_progress else self._scan(watch)
                if response is None:
                    return
                yield from self._read_batch(watch, response, has_progress=has_progress)

    def _read_batch(
        self, watch: PolledWatch, response: rpc_pb2.WatchResponse, *, has_progress: bool
    ) -> Iterator[KeyVersion]:
        """Yield the changes in a response and in its remaining fragments, and then advance `after`."""
        revisions: set[int] = set()
        position = 0
        while True:
            for change in map(event_to_key_version, response.events):
                if change.revision > self.until:
                    self.after = self.until
                    return
                if self.bytes_to_fragment <= 0 and revisions and change.revision not in revisions:
                    self.after = change.revision - 1
                    self.yielded_count -= position
                    self.is_fragmented = False
                    self.bytes_to_fragment = math.inf
                    return
                revisions.add(change.revision)
                if self._is_selected(change):
                    position += 1
                    if position > self.yielded_count:
                        self.yielded_count = position
                        yield change
            if not response.fragment:
                break
            self.bytes_to_fragment -= response.ByteSize()
            response = _wait_for_response(watch)
        self.yielded_count -= position
        has_caught_up = not revisions if has_progress else 0 < len(revisions) < _FULL_BATCH_REVISIONS
        self.after = max(self.after, response.header.revision if has_caught_up else 0, *revisions)

    def _is_selected(self, change: KeyVersion) -> bool:
        excluding_filter = _NO_DELETIONS if change.value is None else _NO_PUTS
        return self.event_filter != excluding_filter and change.key in self.key_range

    def _scan(self, watch: PolledWatch) -> rpc_pb2.WatchResponse | None:
        """Return the next response, or None if the replay is complete or must continue with a watch on all keys."""
        if self.watches_all_keys:
            return _wait_for_response(watch)
        if (response := watch.poll(_SCAN_DELAY_SECONDS)) is not None:
            return response
        steps = scan_for_changes(self.cluster, self.key_range, after=self.after, until=self.until)
        for step, has_changed in enumerate(steps):
            if has_changed:
                return _wait_for_response(watch)
            if (response := watch.poll(0)) is not None:
                return response
            if step == _MAX_SCANNED_KEYS and self._should_watch_all_keys():
                self.watches_all_keys = True
                return None
        self.after = self.until
        return None

    def _should_watch_all_keys(self) -> bool:
        """Return whether a watch on all keys is permitted, and cheaper than counting the range at every revision.

        Such a watch receives an event for every revision, so it needs no scan.
        """
        key = self.key_range.start
        if self.cluster.request("Range", count_request(self.key_range, self.until), key=key).count < _MAX_SCANNED_KEYS:
            return False
        try:
            self.cluster.request("Range", count_request(_ALL_KEYS), key=key)
        except EtcdError as error:
            if not is_permission_denied(error):
                raise
            return False
        return True


def _wait_for_response(watch: PolledWatch, *, requests_progress: bool = False) -> rpc_pb2.WatchResponse:
    while (response := watch.poll(_PROGRESS_INTERVAL_SECONDS)) is None:
        if requests_progress:  # etcd ignores the request until the watch has caught up.
            watch.request_progress()
    return response
