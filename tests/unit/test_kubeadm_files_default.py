"""Deciding whether a snapshot without a configuration includes the files of nodes that run etcd under systemd."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_dr.config.connections import ControlPlaneSection, NodeSection
from etcd_dr.config.target import Target
from etcd_dr.errors import NodeUnreachable
from etcd_dr.wiring.systemd import platform


@pytest.mark.parametrize(
    ("api_server_manifests", "includes_files"),
    [([None, None], False), ([None, b"kind: Pod"], True), ([NodeUnreachable("timed out"), b"kind: Pod"], True)],
)
def test_files_are_included_if_any_node_has_an_api_server(
    monkeypatch: pytest.MonkeyPatch, api_server_manifests: list[object], includes_files: bool
) -> None:
    plane = Mock(nodes=[Mock(read_file=Mock(side_effect=[manifest])) for manifest in api_server_manifests])
    monkeypatch.setattr(platform, "open_control_plane", lambda *_: plane)
    nodes = (NodeSection(name="cp1"), NodeSection(name="cp2"))
    target = Target(control_plane=ControlPlaneSection(platform="systemd", nodes=nodes), ssh_nodes=nodes)

    with_defaults = platform.SystemdWiring().with_default_files(target, Mock())

    assert with_defaults.control_plane_files.kubeadm is includes_files
