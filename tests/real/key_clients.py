"""Helpers for tests of the gRPC key client."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.keys import KeyClient
from fakes.context import fake_context
from fakes.etcd_section import etcd_section


def open_client(
    endpoints: Iterable[str], tls: TlsFiles | None, *, cancellation: Cancellation | None = None, **settings: object
) -> AbstractContextManager[KeyClient]:
    context = fake_context(clock=SystemClock(), cancellation=cancellation)
    connector = GrpcEtcdConnector(etcd_section(endpoints, tls, dial_timeout="60s", **settings), clock=context.clock)
    return connector.open_key_client(context, timeout_seconds=60)


def create_keys(client: KeyClient, *keys: bytes, value: bytes = b"value", batch_size: int = 128) -> int:
    """Create the keys, and return the revision of the last transaction."""
    writes = [ConditionalWrite(key, value, 0) for key in keys]
    revisions = [client.commit(writes[start : start + batch_size]) for start in range(0, len(writes), batch_size)]
    assert None not in revisions
    return revisions[-1]


def numbered_keys(prefix: bytes, count: int) -> list[bytes]:
    return [b"%s%06d" % (prefix, number) for number in range(count)]
