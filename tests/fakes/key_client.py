"""An in-memory etcd key space with revisions, compaction and transaction limits."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import EtcdError, RevisionUnavailable, TransactionTooLarge
from etcd_dr.ports.keys import RangeStatus

_WRITE_OVERHEAD_BYTES = 16


class FakeKeyClient:
    """A `KeyClient` for tests. `put`, `delete`, `delete_prefix` and `compact` act as another client of the cluster.

    `commits` lists the transactions that `commit` applied. `before_commit` is called at the start of every `commit`, so
    that a test can inject a concurrent write or an error.
    """

    endpoint = "https://etcd.example:2379"

    def __init__(self, *, cluster_id: int = 0xC1, max_txn_ops: int = 128, max_request_bytes: int = 1536 << 10) -> None:
        self.cluster_id = cluster_id
        self.max_txn_ops = max_txn_ops
        self.max_request_bytes = max_request_bytes
        self.revision = 1
        self.commits: list[tuple[ConditionalWrite, ...]] = []
        self.before_commit: Callable[[Sequence[ConditionalWrite]], object] = lambda _: None
        self._compact_revision = 0
        self._changes: list[KeyVersion] = []
        self._current: dict[bytes, KeyVersion] = {}
        self._lock = threading.RLock()

    def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        return self._apply({key: value}, lease=lease)

    def delete(self, key: bytes) -> int:
        return self._apply({key: None})

    def delete_prefix(self, prefix: bytes) -> int:
        with self._lock:
            return self._apply(dict.fromkeys(self.values(prefix)))

    def compact(self, revision: int | None = None) -> None:
        self._compact_revision = self.revision if revision is None else revision

    def values(self, prefix: bytes = b"") -> dict[bytes, bytes | None]:
        return {version.key: version.value for version in self.read_range(KeyRange(prefix))}

    def status(self, key_range: KeyRange) -> RangeStatus:
        with self._lock:
            return RangeStatus(self.cluster_id, self.revision, sum(key in key_range for key in self._current))

    def compact_revision(self, key_range: KeyRange) -> int:
        return self._compact_revision

    def read_range(self, key_range: KeyRange, *, revision: int = 0, keys_only: bool = False) -> Iterator[KeyVersion]:
        with self._lock:
            revision = revision or self.revision
            self._raise_if_unavailable(revision)
            versions = {change.key: change for change in self._changes if change.revision <= revision}
        for key, version in sorted(versions.items()):
            if key in key_range and version.value is not None:
                yield version._replace(value=b"") if keys_only else version

    def read_changes(self, key_range: KeyRange, *, after: int, until: int) -> Iterator[KeyVersion]:
        if after >= until:
            return
        with self._lock:
            self._raise_if_unavailable(after)
            self._raise_if_unavailable(until)
            changes = [change for change in self._changes if after < change.revision <= until]
        yield from (change for change in changes if change.key in key_range)
        self._raise_if_unavailable(after)

    def commit(self, writes: Sequence[ConditionalWrite]) -> int | None:
        self.before_commit(writes)
        if len(writes) > self.max_txn_ops:
            raise TransactionTooLarge("too many operations in txn request", context={"limit": "operations"})
        size_bytes = sum(2 * len(write.key) + len(write.value or b"") + _WRITE_OVERHEAD_BYTES for write in writes)
        if size_bytes > self.max_request_bytes:
            raise TransactionTooLarge("request is too large", context={"limit": "bytes"})
        values = {write.key: write.value for write in writes}
        if len(values) < len(writes) or b"" in values:
            raise EtcdError("duplicate or empty key in txn request")
        with self._lock:
            for write in writes:
                current = self._current.get(write.key)
                if write.expected_revision != (current.revision if current else 0):
                    return None
            self.commits.append(tuple(writes))
            return self._apply(values)

    def _apply(self, values: Mapping[bytes, bytes | None], *, lease: int = 0) -> int:
        with self._lock:
            revision = self.revision + 1
            for key, value in values.items():
                previous = self._current.pop(key, None)
                if value is None and previous is None:
                    continue
                if value is None:
                    change = KeyVersion(key, revision, None)
                else:
                    created = previous.create_revision if previous else revision
                    change = KeyVersion(key, revision, value, created, previous.version + 1 if previous else 1, lease)
                    self._current[key] = change
                self._changes.append(change)
                self.revision = revision
            return self.revision

    def _raise_if_unavailable(self, revision: int) -> None:
        if revision < self._compact_revision:
            raise RevisionUnavailable("required revision has been compacted", context={"reason": "compacted"})
        if revision > self.revision:
            raise RevisionUnavailable("required revision is a future revision", context={"reason": "future"})
