"""The key client against restricted users, low limits, proxies and failing members."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Callable
from contextlib import closing
from itertools import combinations
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch, SystemClock
from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.adapters.etcd.keys import GrpcKeyClient
from etcd_dr.adapters.etcd.keys_connection import ClusterConnection
from etcd_dr.adapters.etcd.keys_quiet import scan_for_changes
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, ForeignCluster, TransactionTooLarge
from etcd_dr.hints import hint_commands
from fakes.context import fake_context
from fakes.etcd_section import etcd_section
from real.key_clients import create_keys, numbered_keys, open_client
from real.peers.etcd_proxy import GrpcProxy
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.peers.tcp_proxy import TcpProxy

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1
APP = KeyRange(b"/app/")
FreshCluster = Callable[..., LocalCluster]


@pytest.fixture
def secured_cluster(fresh_cluster: FreshCluster, stock_tools: StockTools) -> LocalCluster:
    """A cluster with the user `app`, whose role has no permissions."""
    cluster = fresh_cluster(size=1, flags=("--bcrypt-cost=4",))
    stock_tools.etcdctl_with_retries(cluster, "role", "add", "app")
    for user in ("root", "app"):
        stock_tools.etcdctl_with_retries(cluster, "user", "add", f"{user}:secret")
        stock_tools.etcdctl_with_retries(cluster, "user", "grant-role", user, user)
    stock_tools.etcdctl_with_retries(cluster, "auth", "enable")
    return cluster


@pytest.mark.every_etcd
def test_the_suggested_grants_allow_every_operation(
    secured_cluster: LocalCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = secured_cluster
    password_file = tmp_path / "password"
    password_file.write_text("secret")
    tls = cluster.authority.issue("anonymous", serves=False)
    keys = numbered_keys(APP.prefix, 1100)

    def run_hint(error: AccessDenied) -> None:
        [command] = hint_commands(error.next_step)
        stock_tools.etcdctl_with_retries(cluster, *shlex.split(command.replace("ROLE", "app"))[1:])

    with open_client(cluster.endpoints, tls, username="app", password_file=password_file) as client:
        with pytest.raises(AccessDenied, match=r"no read permission for prefix /app/$") as denied:
            client.status(APP)
        run_hint(denied.value)
        client.status(APP)
        with pytest.raises(AccessDenied, match=r"no write permission for prefix /app/$") as denied:
            create_keys(client, *keys)
        run_hint(denied.value)
        created = create_keys(client, *keys)
        stock_tools.etcdctl_with_retries(cluster, "put", "/other", "value")
        stock_tools.etcdctl_with_retries(cluster, "auth", "disable")  # This invalidates the client's token.
        stock_tools.etcdctl_with_retries(cluster, "auth", "enable")

        assert [change.key for change in client.read_changes(APP, after=0, until=created + 1)] == keys
        assert list(client.read_changes(APP, after=created, until=created + 1)) == []
        assert [version.key for version in client.read_range(APP)] == keys
        assert client.compact_revision(APP) == 0


@pytest.mark.every_etcd
def test_respects_low_server_limits(fresh_cluster: FreshCluster) -> None:
    cluster = fresh_cluster(size=1, flags=("--max-txn-ops=2", "--max-request-bytes=4096"))

    with open_client(cluster.endpoints, cluster.client_tls) as client:
        with pytest.raises(TransactionTooLarge, match="--max-txn-ops"):
            create_keys(client, b"a", b"b", b"c")
        for value_bytes in (5000, 600_000):
            with pytest.raises(TransactionTooLarge, match="--max-request-bytes"):
                create_keys(client, b"a", value=bytes(value_bytes))
        until = create_keys(client, *numbered_keys(b"/other/", 10), batch_size=2)

        assert list(client.read_changes(APP, after=0, until=until)) == []


@pytest.mark.every_etcd
def test_a_full_database_can_be_read_but_not_written(fresh_cluster: FreshCluster) -> None:
    cluster = fresh_cluster(size=1, quota_bytes=500_000)

    with open_client(cluster.endpoints, cluster.client_tls) as client:
        until = create_keys(client, b"a", b"b", batch_size=1)
        with pytest.raises(EtcdError, match="NOSPACE"):
            create_keys(client, b"c", value=bytes(600_000))

        assert list(client.read_changes(APP, after=0, until=until)) == []


def test_continues_after_the_leader_is_killed(fresh_cluster: FreshCluster) -> None:
    cluster = fresh_cluster(size=3)
    with cluster.gateway() as gateway:
        leader_id = gateway.call_with_retries("/v3/maintenance/status", {}).get("leader")
        rows = gateway.call_with_retries("/v3/cluster/member/list", {})["members"]
    endpoints = [row["clientURLs"][0] for row in sorted(rows, key=lambda row: row["ID"] != leader_id)]

    with open_client(endpoints, cluster.client_tls) as client:
        client.status(APP)
        cluster.members[cluster.endpoints.index(endpoints[0])].kill()
        client.commit([ConditionalWrite(b"/app/a", b"value", 0)])

        assert [(version.key, version.version) for version in client.read_range(APP)] == [(b"/app/a", 1)]


def test_skips_a_dead_endpoint_and_a_learner(fresh_cluster: FreshCluster) -> None:
    cluster = fresh_cluster(size=1)
    [voter] = cluster.endpoints
    learner_port = cluster.add_learner().settings.client_port

    with TcpProxy(learner_port) as dead:
        dead.refuse()
        with open_client([dead.endpoint, f"https://127.0.0.1:{learner_port}", voter], cluster.client_tls) as client:
            create_keys(client, b"/app/a")

            assert client.endpoint == voter


def test_writes_nothing_if_the_endpoints_belong_to_two_clusters(
    shared_cluster: LocalCluster, fresh_cluster: FreshCluster, tmp_path: Path
) -> None:
    other = fresh_cluster(size=1)

    # The proxy makes the other cluster reachable without its certificates.
    with (
        GrpcProxy(tmp_path, other.binaries, other) as proxy,
        open_client([*shared_cluster.endpoints, proxy.url], shared_cluster.client_tls) as client,
        pytest.raises(ForeignCluster),
    ):
        create_keys(client, b"/ambiguous")

    with open_client(shared_cluster.endpoints, shared_cluster.client_tls) as client:
        assert client.status(KeyRange(b"/ambiguous")).key_count == 0


@pytest.mark.every_etcd
def test_resumes_a_fragmented_replay_after_a_lost_connection(shared_cluster: LocalCluster) -> None:
    keys = numbered_keys(b"/resumed/", 240)

    with (
        TcpProxy(shared_cluster.members[0].settings.client_port) as proxy,
        open_client([proxy.endpoint, *shared_cluster.endpoints], shared_cluster.client_tls) as client,
    ):
        until = create_keys(client, *keys, value=bytes(100_000), batch_size=7)
        changes = client.read_changes(KeyRange(b"/resumed/"), after=0, until=until)
        first = next(changes)
        proxy.refuse()

        assert [first.key, *(change.key for change in changes)] == keys
        assert client.endpoint != proxy.endpoint


def test_replays_through_a_grpc_proxy(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    with (
        GrpcProxy(tmp_path, shared_cluster.binaries, shared_cluster) as proxy,
        open_client([proxy.url], None) as client,
    ):
        created = create_keys(client, b"/app/a")
        until = create_keys(client, b"/b", b"/c", batch_size=1)

        assert [change.key for change in client.read_changes(APP, after=0, until=until)] == [b"/app/a"]
        assert list(client.read_changes(APP, after=created, until=until)) == []


@pytest.mark.every_etcd
def test_the_scan_finds_exactly_the_intervals_with_changes(shared_cluster: LocalCluster) -> None:
    section = etcd_section(shared_cluster.endpoints, shared_cluster.client_tls, dial_timeout="60s")
    context = fake_context(clock=SystemClock())
    with closing(MemberConnection(section, section.endpoints[0], clock=context.clock)) as member:
        connection = ClusterConnection([member], context, timeout_seconds=60)
        client = GrpcKeyClient(connection)
        first = create_keys(client, b"/scan/kept")
        created = create_keys(client, b"/outside/1", b"/scan/temporary", batch_size=1)
        deleted = client.commit([ConditionalWrite(b"/scan/temporary", None, created)])
        create_keys(client, b"/outside/2", b"/outside/3", batch_size=1)
        updated = client.commit([ConditionalWrite(b"/scan/kept", b"new", first)])

        for after, until in combinations(range(first, updated + 1), 2):
            has_changed = any(scan_for_changes(connection, KeyRange(b"/scan/"), after=after, until=until))
            assert has_changed == any(after < revision <= until for revision in (created, deleted, updated))


def test_cancellation_interrupts_a_stalled_replay(shared_cluster: LocalCluster) -> None:
    cancellation = CancellationSwitch()

    with (
        TcpProxy(shared_cluster.members[0].settings.client_port) as proxy,
        open_client([proxy.endpoint], shared_cluster.client_tls, cancellation=cancellation) as client,
    ):
        until = create_keys(client, b"/canceled", b"/unrelated", batch_size=1)
        changes = client.read_changes(KeyRange(b"/canceled"), after=0, until=until)
        next(changes)
        proxy.stall()
        threading.Timer(0.1, cancellation.cancel, ["SIGINT"]).start()

        with pytest.raises(Cancelled):
            list(changes)
