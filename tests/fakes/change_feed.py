"""The Watch API of a FakeCluster. Every open feed receives the changes that the cluster commits.

    feeds = FakeChangeFeeds(cluster)
    with feeds.open_feed(cluster["m1"].endpoint, since=None, deadline=5) as feed:
        cluster.commit((b"a", b"1"), (b"b", None))    # one revision
        feeds.dropped_revisions.add(7)                # simulates a member that loses events
        cluster.elect(None)                           # fails every feed, as etcd's `hasleader` option does

A feed blocks until a change is committed or the feed is canceled. As in etcd, a feed that starts at the compact
revision may miss the deletions of that revision.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import groupby

from etcd_dr.domain.protobuf import parse_protobuf, to_int64
from etcd_dr.errors import Cancelled, MemberTimeout, RevisionUnavailable
from etcd_dr.ports.etcd import ClusterPosition, ReceivedChanges
from fakes.etcd import FakeCluster
from fakes.etcd_history import Record


@dataclass
class FakeChangeFeeds:
    """Implements ports.etcd.ChangeFeeds."""

    cluster: FakeCluster
    dropped_revisions: set[int] = field(default_factory=set)

    @contextmanager
    def open_feed(self, endpoint: str, *, since: int | None, deadline: float) -> Iterator[FakeChangeFeed]:
        feed = FakeChangeFeed(self, endpoint, since, deadline)
        try:
            yield feed
        finally:
            feed.cancel()


class FakeChangeFeed:
    """Implements ports.etcd.ChangeFeed."""

    def __init__(self, feeds: FakeChangeFeeds, endpoint: str, since: int | None, deadline: float) -> None:
        self.endpoint = endpoint
        self._cluster = feeds.cluster
        self._dropped_revisions = feeds.dropped_revisions
        self._member = self._cluster.reach(endpoint, deadline)
        self._raise_if_no_leader()
        self.initial_position = self.position(deadline=deadline)
        if since is not None and since > self.initial_position.revision:
            raise self._unavailable("future", since)
        self._is_cancelled = False
        self._may_skip_first_revision = since is not None
        self._next_revision = self.initial_position.revision + 1 if since is None else since

    def position(self, *, deadline: float) -> ClusterPosition:
        with self._cluster.changed:
            member = self._member
            cluster_id = member.cluster_id or self._cluster.cluster_id
            return ClusterPosition(
                cluster_id, member.id, member.revision, member.raft_term, member.raft_index, member.version
            )

    def granted_seconds(self, lease_id: int, *, deadline: float) -> int:
        return self._cluster.leases.get(lease_id, 0)

    def cancel(self) -> None:
        with self._cluster.changed:
            self._is_cancelled = True
            self._cluster.changed.notify_all()

    def __iter__(self) -> Iterator[ReceivedChanges]:
        if self._next_revision < self._member.compact_revision:
            raise self._unavailable("compacted", self._member.compact_revision)
        while True:
            with self._cluster.changed:
                self._cluster.changed.wait_for(self._should_wake)
                if self._is_cancelled:
                    raise Cancelled("the watch was canceled", subject=self.endpoint)
                self._raise_if_no_leader()
                changes = self._next_batch()
            yield changes

    def _should_wake(self) -> bool:
        return self._is_cancelled or not self._cluster.leader_id(self._member) or bool(self._pending_records())

    def _pending_records(self) -> list[Record]:
        records = self._cluster.history.records
        return [
            record
            for record in records
            if record.main >= self._next_revision and record.main not in self._dropped_revisions
        ]

    def _next_batch(self) -> ReceivedChanges:
        pending = self._pending_records()
        revisions = []
        for revision, records in groupby(pending, key=lambda record: record.main):
            if revision != self._next_revision and not (
                self._may_skip_first_revision and revision == self._next_revision + 1
            ):
                raise self._unavailable("missing", self._next_revision)
            revisions.append([record.event for record in records])
            self._next_revision = revision + 1
            self._may_skip_first_revision = False
        leases = {to_int64(parse_protobuf(record.stored).integers.get(6, 0)) for record in pending}
        return ReceivedChanges(pending[0].main, revisions, leases - {0})

    def _raise_if_no_leader(self) -> None:
        if not self._cluster.leader_id(self._member):
            raise MemberTimeout(
                "Watch request failed: etcdserver: no leader", subject=self.endpoint, context={"reason": "no-quorum"}
            )

    def _unavailable(self, reason: str, revision: int) -> RevisionUnavailable:
        context = {"reason": reason, "revision": revision}
        return RevisionUnavailable(f"revision {revision}: {reason}", subject=self.endpoint, context=context)
