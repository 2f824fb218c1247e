"""Restores the deleted records of a real CoreDNS server while it keeps running."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from real.peers.coredns import CoreDns
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.slow_machine import LONG_ETCD_TIMEOUTS

pytestmark = pytest.mark.suite("integration")

MEMBERS = 1


def test_coredns_serves_restored_records_without_a_restart(
    shared_cluster: LocalCluster, stock_tools: StockTools, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    with shared_cluster.members[0].gateway(timeout_seconds=60) as etcd:
        etcd.put(b"/skydns/test/shop/web/1", b'{"host": "192.0.2.99"}')
        etcd.put(b"/skydns/test/shop/web/1", b'{"host": "192.0.2.1"}')
        etcd.put(b"/skydns/test/shop/web/2", b'{"host": "192.0.2.2"}')
        etcd.put(b"/skydns/test/shop/owner", b'{"text": "team-shop"}')
        lease = int(etcd.call("/v3/lease/grant", {"TTL": 3600})["ID"])
        etcd.put(b"/skydns/test/shop/worker", b'{"host": "192.0.2.3"}', lease=lease)
    tls = shared_cluster.client_tls
    connection = (
        f"--endpoints={shared_cluster.endpoints[0]}",
        f"--cacert={tls.ca}",
        f"--cert={tls.certificate}",
        f"--key={tls.key}",
        "--dial-timeout=60s",
        f"--command-timeout={LONG_ETCD_TIMEOUTS['request_timeout']}",
    )
    cli = CommandLine(tmp_path)

    with CoreDns(tmp_path / "coredns", program=stock_program("coredns"), etcd=shared_cluster) as coredns:
        assert coredns.resolve("web.shop.test") == {"192.0.2.1", "192.0.2.2"}
        assert coredns.resolve("worker.shop.test") == {"192.0.2.3"}
        stock_tools.etcdctl(shared_cluster, "del", "--prefix", "/skydns/")
        assert coredns.resolve("web.shop.test") == "NXDOMAIN"
        assert coredns.resolve("owner.shop.test", "TXT") == "NXDOMAIN"

        result = cli("keys", "restore", "--prefix", "/skydns/", "--before-deletion", "--yes", *connection)

        assert result.status == 0, result.err
        assert coredns.resolve("web.shop.test") == {"192.0.2.1", "192.0.2.2"}
        assert coredns.resolve("owner.shop.test", "TXT") == {'"team-shop"'}
        # The registration with a lease is skipped and listed.
        assert coredns.resolve("worker.shop.test") == "NXDOMAIN"
        assert "/skydns/test/shop/worker" in result.out + result.err
