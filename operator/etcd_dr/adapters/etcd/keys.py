"""Reads and conditionally writes ranges of keys through etcd's gRPC API."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from etcd_dr.adapters.etcd.keys_changes import WatchReplay
from etcd_dr.adapters.etcd.keys_connection import ClusterConnection
from etcd_dr.adapters.etcd.keys_errors import (
    explain_read_error,
    explain_write_error,
    is_permission_denied,
    permission_error,
)
from etcd_dr.adapters.etcd.keys_pages import count_request, read_pages, revision_request
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import EtcdError, RevisionUnavailable
from etcd_dr.ports.keys import RangeStatus

_EMPTY_REVISION = 1  # The revision of a new cluster. It has no changes.


class GrpcKeyClient:
    """A `KeyClient` for a running cluster. Use `GrpcEtcdConnector.open_key_client` to create it."""

    def __init__(self, cluster: ClusterConnection) -> None:
        self._cluster = cluster
        self._inspected_ranges: set[KeyRange] = set()

    @property
    def endpoint(self) -> str:
        return self._cluster.endpoint

    def status(self, key_range: KeyRange) -> RangeStatus:
        with _explain_read_errors(key_range):
            response = self._cluster.request("Range", count_request(key_range), key=key_range.start)
        self._inspected_ranges.add(key_range)
        return RangeStatus(response.header.cluster_id, response.header.revision, response.count)

    def compact_revision(self, key_range: KeyRange) -> int:
        with _explain_read_errors(key_range):
            if self._is_readable(key_range, _EMPTY_REVISION):
                return 0
            revisions = range(self._check_revision(key_range, 0))
            return bisect_left(revisions, True, lo=_EMPTY_REVISION, key=partial(self._is_readable, key_range))

    def read_range(self, key_range: KeyRange, *, revision: int = 0, keys_only: bool = False) -> Iterator[KeyVersion]:
        with _explain_read_errors(key_range):
            yield from read_pages(self._cluster, key_range, revision=revision, keys_only=keys_only)

    def read_changes(self, key_range: KeyRange, *, after: int, until: int) -> Iterator[KeyVersion]:
        after = max(after, _EMPTY_REVISION)
        if after >= until:
            return
        with _explain_read_errors(key_range):
            # etcd accepts a watch that starts at the compacted revision, but releases before 3.5.18 omit the deletions
            # at that revision (etcd-io/etcd#19249). The second check detects a compaction during the replay.
            self._check_revision(key_range, after)
            yield from WatchReplay(self._cluster, key_range, after, until).changes()
            self._check_revision(key_range, after)

    def commit(self, writes: Sequence[ConditionalWrite]) -> int | None:
        try:
            response: rpc_pb2.TxnResponse = self._cluster.request("Txn", _build_transaction(writes), key=writes[0].key)
        except EtcdError as error:
            if not is_permission_denied(error):
                raise explain_write_error(error) from error.__cause__
            key_range = self._enclosing_range(writes)
            self.status(key_range)  # The conditions require read permission, which may be the one that is missing.
            raise permission_error(error, key_range, "write") from error
        return response.header.revision if response.succeeded else None

    def _check_revision(self, key_range: KeyRange, revision: int) -> int:
        """Return the current revision. Raises RevisionUnavailable if `revision` cannot be read."""
        response = self._cluster.request("Range", revision_request(key_range, revision), key=key_range.start)
        return int(response.header.revision)

    def _is_readable(self, key_range: KeyRange, revision: int) -> bool:
        try:
            self._check_revision(key_range, revision)
        except RevisionUnavailable:
            return False
        return True

    def _enclosing_range(self, writes: Sequence[ConditionalWrite]) -> KeyRange:
        """Return the range to request permission for.

        A range that the caller has inspected is preferred, because it also covers the caller's other transactions.
        """
        keys = [write.key for write in writes]
        candidates = [known for known in self._inspected_ranges.copy() if all(key in known for key in keys)]
        narrowest = KeyRange(_common_prefix(keys), is_single_key=len(keys) == 1)
        return max(candidates, key=lambda known: len(known.prefix), default=narrowest)


def _common_prefix(keys: Sequence[bytes]) -> bytes:
    prefix = min(keys)
    last_key = max(keys)
    while not last_key.startswith(prefix):
        prefix = prefix[:-1]
    return prefix


def _build_transaction(writes: Sequence[ConditionalWrite]) -> rpc_pb2.TxnRequest:
    request = rpc_pb2.TxnRequest()
    for key, value, expected_revision in writes:
        request.compare.add(target=rpc_pb2.Compare.MOD, key=key, mod_revision=expected_revision)
        if value is None:
            request.success.add().request_delete_range.key = key
        else:
            put = request.success.add().request_put
            put.key = key
            put.value = value
    return request


@contextmanager
def _explain_read_errors(key_range: KeyRange) -> Iterator[None]:
    try:
        yield
    except EtcdError as error:
        raise explain_read_error(error, key_range) from error.__cause__
