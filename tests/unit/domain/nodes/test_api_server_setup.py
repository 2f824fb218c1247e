"""Whether an API server uses the etcd member on its node."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.etcd import LaunchConfig


@pytest.mark.parametrize(
    ("server", "listener", "can_use", "is_remote"),
    [
        pytest.param("10.0.0.1:2379", "10.0.0.1", True, False, id="advertised URL"),
        pytest.param("10.0.0.2:2379", "10.0.0.1", True, True, id="peer"),
        pytest.param("etcd.example:2379", "10.0.0.1", True, True, id="name of a peer"),
        pytest.param("localhost:2379", "127.0.0.1", True, False, id="loopback"),
        pytest.param("192.168.0.1:2379", "[::]", True, False, id="wildcard listener"),
        pytest.param("192.168.0.1:2379", "10.0.0.1", False, False, id="other interface"),
        pytest.param("127.0.0.1:2379", "10.0.0.1", False, False, id="no loopback listener"),
        pytest.param("10.0.0.1:2479", "[::]", False, False, id="other port"),
        pytest.param("10.0.0.9:2379", "[::]", False, True, id="other machine"),
    ],
)
def test_compares_the_etcd_servers_with_the_member(server: str, listener: str, can_use: bool, is_remote: bool) -> None:
    settings = {
        "listen-client-urls": f"https://{listener}:2379",
        "initial-cluster": "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380",
    }
    launch = LaunchConfig("a", "/data", ("https://10.0.0.1:2380",), ("https://10.0.0.1:2379",), settings=settings)
    setup = ApiServerSetup(
        is_static_pod=True,
        etcd_servers=(f"https://{server}",),
        resolved={"etcd.example": frozenset({"10.0.0.2"})},
        own_addresses=frozenset({"10.0.0.1", "192.168.0.1"}),
    )

    assert setup.can_use(launch) is can_use
    assert setup.has_remote_etcd is is_remote
    assert replace(setup, is_declared=True).can_use(launch)
