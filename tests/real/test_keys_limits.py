"""Restoring values that are close to the request limit of a real etcd."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import KeyAction, PlannedKey, RestoreMode
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.workflows.keys.apply import KeyApplyResult, TransactionLimits, apply_plan
from etcd_dr.workflows.keys.plan import open_plan
from fakes.context import fake_context
from fakes.etcd_section import etcd_section
from fakes.local_files import FakeScratch
from real.peers.local_cluster import LocalCluster, to_base64
from real.random_keys import get_all_keys

pytestmark = pytest.mark.suite("integration")

FreshCluster = Callable[..., LocalCluster]


def create_keys(cluster: LocalCluster, values: dict[bytes, bytes], directory: Path) -> KeyApplyResult:
    context = fake_context(clock=SystemClock())
    section = etcd_section(cluster.endpoints, cluster.client_tls, dial_timeout="60s")
    entries = [PlannedKey(key, KeyAction.CREATE, KeyVersion(key, 1, value), None) for key, value in values.items()]
    everything = KeyRange(b"")
    scratch = FakeScratch(directory)
    with GrpcEtcdConnector(section, clock=context.clock).open_key_client(context, timeout_seconds=60) as client:
        status = client.status(everything)
        with open_plan(entries, destination=everything, status=status, mode=RestoreMode(), scratch=scratch) as plan:
            return apply_plan(plan, client, TransactionLimits(), context)


def test_value_that_fits_only_a_plain_put_is_reported_with_a_sufficient_limit(
    fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1, flags=("--max-request-bytes=10000",))
    long_key = b"b" * 200
    values = {b"a": b"small", long_key: bytes(9700), b"c": b"small"}
    with cluster.members[0].gateway(timeout_seconds=60) as gateway:
        gateway.put(long_key, values[long_key])
        gateway.call("/v3/kv/deleterange", {"key": to_base64(long_key)})

    [oversized] = create_keys(cluster, values, tmp_path).oversized

    assert oversized.key == long_key
    assert get_all_keys(cluster).keys() == {b"a", b"c"}
    larger_cluster = fresh_cluster(size=1, flags=(f"--max-request-bytes={oversized.request_bytes}",))
    assert create_keys(larger_cluster, values, tmp_path).is_complete


def test_value_above_the_default_limit_is_written_if_the_server_allows_it(
    fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1, flags=("--max-request-bytes=6000000",))

    result = create_keys(cluster, {b"a": bytes(5_000_000), b"b": bytes(7_000_000)}, tmp_path)

    assert [oversized.key for oversized in result.oversized] == [b"b"]
    assert len(get_all_keys(cluster)[b"a"].value) == 5_000_000
