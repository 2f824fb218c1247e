"""Whether a Talos node without data can find the cluster, and which Kubernetes versions it may have."""

from __future__ import annotations

import pytest

from etcd_dr.domain.talos.machine_config import MachineConfig, parse_machine_config
from etcd_dr.domain.talos.peers import TalosPeer, check_peers
from etcd_dr.domain.talos.versions import compare_with_survivors

MEMBER, JOINER, LOST, BALANCER = "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.100"
STATIC = "---\nkind: StaticEndpointsConfig\n"


def codes(endpoint: set[str], config: MachineConfig, discovered: tuple[int | None, int | None] = (0, 0)) -> list[str]:
    peers = [
        TalosPeer(node, config, frozenset({node}), frozenset(endpoint), node == JOINER, count)
        for node, count in zip((MEMBER, JOINER), discovered, strict=True)
    ]
    return [difference.code for difference in check_peers(peers, [LOST])]


@pytest.mark.parametrize("endpoint", [{MEMBER}, {BALANCER}, {MEMBER, JOINER, LOST}])
def test_endpoint_leads_to_a_member(endpoint):
    assert codes(endpoint, MachineConfig()) == []


@pytest.mark.parametrize("endpoint", [{JOINER}, {LOST}, {JOINER, LOST}])
def test_endpoint_leads_to_no_member(endpoint):
    assert codes(endpoint, MachineConfig()) == ["talos.endpoint"]


@pytest.mark.parametrize(
    ("settings", "discovered", "expected"),
    [
        ("cluster: {discovery: {enabled: true}}", (2, 2), []),
        ("cluster: {discovery: {enabled: true}}", (1, 1), ["talos.endpoint"]),
        ("cluster: {discovery: {enabled: true}}", (1, None), ["talos.discovery"]),
        ("cluster: {discovery: {enabled: true, registries: {service: {disabled: true}}}}", (2, 2), ["talos.endpoint"]),
        ("---\nkind: DiscoveryServiceConfig", (2, None), []),
        (f"---\nkind: Layer2VIPConfig\nname: {LOST}", (0, 0), []),
        (f"{STATIC}addresses: [{MEMBER}, {LOST}]", (0, 0), []),
        (f"{STATIC}addresses: [{JOINER}, {LOST}]", (0, 0), ["talos.endpoint"]),
        (f"{STATIC}addresses: [10.9.9.9]", (0, 0), ["talos.endpoint"]),
        (f"{STATIC}hostnames: [cp.example.com]", (0, 0), ["talos.discovery"]),
    ],
)
def test_alternatives_to_a_lost_endpoint(settings, discovered, expected):
    config = parse_machine_config(f"machine: {{}}\n{settings}".encode())

    assert codes({LOST}, config, discovered) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({}, []),
        ({"kube-apiserver": "1.35.0"}, ["talos.version_differs"]),
        ({"kube-apiserver": "1.34.9"}, ["talos.version_skew"]),
        ({"kube-apiserver": "1.37.0"}, ["talos.version_skew"]),
        ({"kubelet": "1.33.0"}, ["talos.version_differs"]),
        ({"kubelet": "1.36.0"}, ["talos.version_skew"]),
    ],
)
def test_new_machine_is_refused_only_beyond_the_permitted_skew(changed, expected):
    survivor = {"kube-apiserver": "1.35.2", "kubelet": "1.35.2"}

    differences = compare_with_survivors(JOINER, survivor | changed, [survivor], edit_hint="")

    assert [difference.code for difference in differences] == expected
