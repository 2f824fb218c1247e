"""Each platform implements only the optional protocols that it supports, and its fake implements no others."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import get_args

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.pods.control_plane import StatefulSetControlPlane
from etcd_dr.config.connections import ControlPlaneSection, LocalSection, NodeSection, PodsSection
from etcd_dr.domain.platforms import ConfigurablePlatform, get_platform
from etcd_dr.ports.control_plane import ControlPlane, FencingNode, FetchingNode, KubeletNode, SchedulingBlocker
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.wiring.nodes import open_nodes
from fakes.control_plane import FakeControlPlane
from fakes.pod_api import PodApi

PROTOCOLS_BY_PLATFORM = {
    "local": {FencingNode},
    "pods": {FetchingNode, SchedulingBlocker},
    "static-pod": {FencingNode, KubeletNode, KubeadmNode},
    "systemd": {FencingNode, KubeletNode, KubeadmNode},
}
PROTOCOLS_WITHOUT_A_FAKE = {FetchingNode, KubeadmNode}


@pytest.fixture(params=get_args(ConfigurablePlatform))
def control_plane(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ControlPlane]:
    """The real adapter of each platform. It does not connect to the nodes."""
    if request.param == "pods":
        section = PodsSection(statefulset="shop/etcd")
        with (
            PodApi(tmp_path) as api,
            closing(StatefulSetControlPlane(api.client(), section, CancellationSwitch())) as pods,
        ):
            yield pods
    else:
        nodes = (NodeSection(name="cp1"),)
        section = ControlPlaneSection(platform=request.param, nodes=nodes, local=LocalSection(root=tmp_path))
        with closing(open_nodes(section, CancellationSwitch())) as group:
            yield group


def optional_protocols(control_plane: ControlPlane) -> set[type]:
    protocols = set().union(*PROTOCOLS_BY_PLATFORM.values())
    node = control_plane.nodes[0]
    return {protocol for protocol in protocols if isinstance(control_plane, protocol) or isinstance(node, protocol)}


def test_adapter_has_the_protocols_of_its_platform(control_plane: ControlPlane) -> None:
    assert optional_protocols(control_plane) == PROTOCOLS_BY_PLATFORM[control_plane.platform]


def test_fake_has_the_protocols_of_the_adapter(control_plane: ControlPlane) -> None:
    fake = FakeControlPlane.of("cp1", platform=control_plane.platform)

    assert optional_protocols(fake) == optional_protocols(control_plane) - PROTOCOLS_WITHOUT_A_FAKE


def test_advice_matches_the_protocols_of_the_adapter(control_plane: ControlPlane) -> None:
    platform = get_platform(control_plane.platform).advice

    assert platform.accepts_new_nodes is isinstance(control_plane.nodes[0], KubeadmNode)
    assert platform.runs_inside_kubernetes is isinstance(control_plane, SchedulingBlocker)
