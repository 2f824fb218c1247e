"""Matching the machines of a recovery to the kube-apiserver pods in the recovered data."""

from __future__ import annotations

from itertools import permutations

import pytest

from etcd_dr.domain.nodes.api_servers import ApiServerPod, control_plane_problems, match_api_server_pods


def pod(node: str, advertised: str = "", *, node_address: str = "192.168.0.1", heartbeat: int = 100) -> ApiServerPod:
    return ApiServerPod(
        node=node,
        advertised_address=advertised,
        node_addresses=frozenset({node, node_address}),
        is_node_ready=True,
        heartbeat_revision=heartbeat,
        is_endpoint=True,
    )


@pytest.mark.parametrize(
    ("pods", "hosts", "expected"),
    [
        pytest.param([pod("a", "10.0.0.1"), pod("b", "10.0.0.2")], {"a": "10.0.0.2"}, {"a": "b"}, id="not-by-name"),
        pytest.param([pod("a", "10.0.0.1", node_address="10.0.0.2")], {"a": "10.0.0.2"}, {}, id="outdated-pod"),
        pytest.param([pod("a", "fd00::1")], {"cp1": "FD00:0::1"}, {"cp1": "a"}, id="ipv6"),
        pytest.param(
            [pod("old", "10.0.0.1", heartbeat=1), pod("new", "10.0.0.1")],
            {"cp1": "10.0.0.1"},
            {"cp1": "new"},
            id="reused-address",
        ),
        pytest.param(
            [pod("a", "10.0.0.9", heartbeat=3), pod("b", "10.0.0.9", heartbeat=2)],
            {"cp1": "10.0.0.9", "cp2": "10.0.0.9"},
            {"cp1": "a", "cp2": "b"},
            id="shared-address",
        ),
        pytest.param(
            [pod("a", node_address="10.0.0.1", heartbeat=1), pod("b")],
            {"cp1": "10.0.0.1"},
            {"cp1": "a"},
            id="node-address",
        ),
        pytest.param(
            [pod("a", heartbeat=200), pod("b"), pod("lost", heartbeat=1)],
            {"cp2": "alias.example", "cp1": "a"},
            {"cp1": "a", "cp2": "b"},
            id="alias",
        ),
    ],
)
def test_matches_machines_to_pods_in_any_order(
    pods: list[ApiServerPod], hosts: dict[str, str], expected: dict[str, str]
) -> None:
    for listing in permutations(pods):
        assert {name: match.node for name, match in match_api_server_pods(listing, hosts).items()} == expected


def test_problem_has_both_names_of_a_node_without_a_heartbeat_after_the_restore() -> None:
    pods = [pod("ip-10-0-0-1", "10.0.0.1", heartbeat=100)]

    assert control_plane_problems(pods, {"cp1": "10.0.0.1"}, since=99) == {}
    assert control_plane_problems(pods, {"cp1": "10.0.0.1"}, since=100) == {
        "cp1": "node cp1 (Node ip-10-0-0-1) is not ready"
    }
