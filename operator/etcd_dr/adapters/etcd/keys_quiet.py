"""Determines with Range requests whether a key range changed, for members without reliable watch progress.

If no key at the last revision is newer than the first revision, all of those keys existed unchanged throughout. Any
change must then involve another key, which increases the key count at some revision.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.adapters.etcd.keys_connection import ClusterConnection
from etcd_dr.adapters.etcd.keys_errors import explain_write_error
from etcd_dr.adapters.etcd.keys_pages import count_request, read_pages
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import EtcdError, TransactionTooLarge

_MAX_COUNTS_PER_REQUEST = 128
_MAX_COUNTED_KEYS_PER_REQUEST = 200_000


def scan_for_changes(cluster: ClusterConnection, key_range: KeyRange, *, after: int, until: int) -> Iterator[bool]:
    """Yield whether each step of the scan found a change. If no step does, the range did not change.

    Each step is short, so that the caller can abandon the scan as soon as its watch responds.
    """
    key_count = 0
    for version in read_pages(cluster, key_range, revision=until, keys_only=True):
        key_count += 1
        yield version.revision > after

    batch_size = min(_MAX_COUNTS_PER_REQUEST, 1 + _MAX_COUNTED_KEYS_PER_REQUEST // (key_count + 1))
    revisions = range(after, until)
    while revisions:
        try:
            counts = _count_keys(cluster, key_range, revisions[:batch_size])
        except EtcdError as error:
            # A full database rejects even read-only transactions.
            is_full = error.context.get("reason") == "no-space"
            if batch_size == 1 or not (is_full or isinstance(explain_write_error(error), TransactionTooLarge)):
                raise
            batch_size //= 2
            continue
        yield any(count != key_count for count in counts)
        revisions = revisions[batch_size:]


def _count_keys(cluster: ClusterConnection, key_range: KeyRange, revisions: range) -> list[int]:
    requests = [count_request(key_range, revision) for revision in revisions]
    if len(requests) == 1:
        return [cluster.request("Range", requests[0], key=key_range.start).count]
    transaction = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=request) for request in requests])
    response = cluster.request("Txn", transaction, key=key_range.start)
    return [result.response_range.count for result in response.responses]
