"""Tries the detection of each platform that can run on a node with a shell."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.domain.nodes.discovery import DetectionRequest, NodeSetup
from etcd_dr.domain.nodes.distributions import DistributionServer

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import NodeSession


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
