"""Looks up the wiring of a configured platform, and lists the platforms that can be detected on a node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, TypeVar

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import DetectionRequest, NodeSetup
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.platforms import load_implementation
from etcd_dr.ports.context import Cancellation, Context

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import NodeSession
    from etcd_dr.ports.control_plane import ControlPlane
    from etcd_dr.ports.nodes import ConfiguredNodes

_InterfaceT = TypeVar("_InterfaceT")


def load_wiring(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the implementation in `wiring/<platform>/<module>.py`, or the default if there is none."""
    return load_implementation(platform, module, interface, layer="wiring")


class NodeWiring:
    """Opens the nodes of a `control_plane` section. Each configurable platform implements it in its `nodes` module."""

    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        raise NotImplementedError

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        """Open the nodes for an operation that also connects to the target's members."""
        return self.open_nodes(target.require_control_plane(), context.cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        """Return the section with the platform's settings for the detected setups, which are keyed by node name."""
        return section

    def can_be_this_host(self) -> bool:
        """Return whether a setup that was detected in this process's file system makes this machine a node."""
        return True


def node_wiring(platform: str) -> NodeWiring:
    return load_wiring(platform, "nodes", NodeWiring)


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
    """Return the configured nodes without connecting to them. The caller must close the result."""
    return node_wiring(section.platform).open_nodes(section, cancellation)


def detect_setup(session: NodeSession, request: DetectionRequest) -> NodeSetup | DistributionServer:
    """Detect how etcd runs on a node. Raises NodeError if etcd is not found, or if its setup is uncertain.

    The result is a `DistributionServer` if etcd is embedded in k3s, RKE2 or k0s.
    """
    from etcd_dr.adapters.kubeadm.detection import detect_static_pod, read_kubernetes_files, require_blank_machine
    from etcd_dr.adapters.nodes.inspection import NodeProbe
    from etcd_dr.adapters.systemd.detection import detect_unit

    probe = NodeProbe(session, is_for_doctor=False)
    files = read_kubernetes_files(probe)
    return (
        detect_static_pod(session, probe, files)
        or detect_unit(session, probe, files, request)
        or require_blank_machine(session, probe, files, request)
    )
