"""The table of each platform's wiring, and the detection of platforms. A platform is imported on first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import DetectionRequest, NodeSetup
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.platforms import ConfigurablePlatform, get_platform

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import NodeSession
    from etcd_dr.wiring.platform import PlatformWiring, ShellWiring


def platform_wiring(name: str) -> PlatformWiring:
    """Return the wiring for a target's or a plan's platform. Raises UnsupportedFormat for an unknown platform."""
    match known := get_platform(name).name:
        case "static-pod" | "systemd" | "pods" | "local":
            return shell_wiring(known)
        case "talos":
            from etcd_dr.wiring.talos.platform import TalosWiring

            return TalosWiring()
        case "k3s" | "rke2" | "etcd" | "":
            from etcd_dr.wiring.platform import UnconfiguredWiring

            return UnconfiguredWiring()


def shell_wiring(name: ConfigurablePlatform) -> ShellWiring:
    """Return the wiring for the platform of a `control_plane` section."""
    match name:
        case "static-pod":
            from etcd_dr.wiring.kubeadm.platform import KubeadmWiring

            return KubeadmWiring()
        case "systemd":
            from etcd_dr.wiring.systemd.platform import SystemdWiring

            return SystemdWiring()
        case "pods":
            from etcd_dr.wiring.pods.platform import PodsWiring

            return PodsWiring()
        case "local":
            from etcd_dr.wiring.local.platform import LocalWiring

            return LocalWiring()


def advice_platform(target: Target) -> str:
    """Return the platform whose commands the user needs. On k3s and RKE2, the server manages etcd on any nodes."""
    if target.talos is None and target.server is not None and target.server.distribution.token:
        return target.server.distribution.program
    return target.platform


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
