"""The `doctor` rules for kubeadm's static pods.

The rules for the control plane also apply if etcd is a systemd unit on a kubeadm node.
"""

from __future__ import annotations

from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import disk, services, startup
from etcd_dr.domain.health.findings.machines import host_versions_differ
from etcd_dr.domain.health.findings.platform import EtcdSupervision, PlatformFindings
from etcd_dr.domain.health.findings.registry import RuleRegistry
from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG
from etcd_dr.domain.kubeadm.findings import api_server, kubelet, machines, manifests
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport


class KubeadmControlPlaneFindings(PlatformFindings):
    """The findings for a Kubernetes control plane that kubeadm has set up, however etcd is started."""

    def is_rotated_automatically(self, certificate: HostCertificate) -> bool:
        return certificate.path == KUBELET_KUBECONFIG


class StaticPodFindings(KubeadmControlPlaneFindings):
    """The findings for nodes whose kubelet also runs etcd."""

    def register_rules(self, registry: RuleRegistry) -> None:
        registry.add(HostsObservation, manifests, before=startup.same_identity)
        registry.add(HostsObservation, kubelet, before=services.etcd_down)
        registry.add(HostsObservation, api_server, before=disk)
        registry.add(HostsObservation, machines, before=host_versions_differ)

    def etcd_supervision(self, node: NodeReport) -> EtcdSupervision:
        container = node.container("etcd")
        return EtcdSupervision(
            should_run=bool(node.etcd_manifests),
            is_restarting=container is not None and not container.is_running,
            log_command="tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log",
        )
