"""Helps tests fill an etcd database up to its quota."""

from __future__ import annotations

from etcd_dr.errors import EtcdError
from real.peers.local_cluster import EtcdGateway


def put_unless_full(gateway: EtcdGateway, key: bytes, value: bytes) -> bool:
    """Write a key. Return False if etcd reports "database space exceeded" (rpctypes/error.go)."""
    try:
        gateway.put_with_retries(key, value)
    except EtcdError as error:
        if "space exceeded" not in error.message:
            raise
        return False
    return True
