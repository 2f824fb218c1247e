"""Reads a range of keys in pages of bounded size.

etcd limits a page only by its number of keys, so the limit is estimated from the previous page. If the values suddenly
become much larger, gRPC rejects the response, and the page is requested again with fewer keys.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.adapters.etcd.history import to_key_version
from etcd_dr.adapters.etcd.keys_connection import ClusterConnection
from etcd_dr.adapters.etcd.keys_errors import exceeds_message_limit
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import EtcdError

_TARGET_PAGE_BYTES = 3 << 20
_FIRST_PAGE_KEYS = 8
_GROWTH_FACTOR = 4
# etcd counts all remaining keys of the range for every page, so small pages are slow. However, it builds a rejected
# page in memory too, so the number of keys is limited even if the values have been small.
_MAX_PAGE_KEYS = 4096


def read_pages(
    cluster: ClusterConnection, key_range: KeyRange, *, revision: int, keys_only: bool
) -> Iterator[KeyVersion]:
    request = rpc_pb2.RangeRequest(
        key=key_range.start, range_end=key_range.end, revision=revision, limit=_FIRST_PAGE_KEYS
    )
    while True:
        try:
            page: rpc_pb2.RangeResponse = cluster.request("Range", request, key=key_range.start)
        except EtcdError as error:
            if not exceeds_message_limit(error) or request.limit == 1:
                raise
            request.limit = _FIRST_PAGE_KEYS if request.limit > _FIRST_PAGE_KEYS else 1
            continue
        page_bytes = page.ByteSize()
        for key_value in page.kvs:
            if keys_only:  # The request does not set `keys_only`, because etcd 3.7 would then omit the leases.
                key_value.value = b""
            yield to_key_version(key_value)
        if not page.more:
            return
        fitting_keys = max(1, _TARGET_PAGE_BYTES * len(page.kvs) // page_bytes)
        request.limit = min(fitting_keys, request.limit * _GROWTH_FACTOR, _MAX_PAGE_KEYS)
        request.key = page.kvs[-1].key + b"\0"


def count_request(key_range: KeyRange, revision: int = 0) -> rpc_pb2.RangeRequest:
    return rpc_pb2.RangeRequest(key=key_range.start, range_end=key_range.end, revision=revision, count_only=True)


def revision_request(key_range: KeyRange, revision: int) -> rpc_pb2.RangeRequest:
    """Return a cheap request that fails if the revision is compacted or in the future."""
    return rpc_pb2.RangeRequest(key=key_range.start, revision=revision, count_only=True)
