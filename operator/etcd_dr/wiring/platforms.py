"""Looks up the wiring of a configured platform, and lists the platforms that can be detected on a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from etcd_dr.domain.nodes.discovery import DetectionRequest, NodeSetup
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.platforms import load_implementation

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import NodeSession

_InterfaceT = TypeVar("_InterfaceT")


def load_wiring(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the implementation in `wiring/<platform>/<module>.py`, or the default if there is none."""
    return load_implementation(platform, module, interface, layer="wiring")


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
