"""The commands and hints for kubeadm."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import ClassVar

from etcd_dr.domain.kubeadm.certificates import CERTIFICATES_DIRECTORY, KUBELET_KUBECONFIG, RENEW_KUBELET_HINT
from etcd_dr.domain.members.observation import CertificateRole
from etcd_dr.domain.nodes.advice import RENEWAL_HINTS, PlatformAdvice
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport
from etcd_dr.hints import ShellCommand, hint

_KUBEADM_RENEWAL_COMMANDS: Mapping[str, str] = {
    "server": "kubeadm certs renew etcd-server",
    "peer": "kubeadm certs renew etcd-peer",
}
_ETCD_CERTIFICATE_NAMES: Mapping[str, str] = {
    "cert-file": "etcd-server",
    "peer-cert-file": "etcd-peer",
    "etcd-certfile": "apiserver-etcd-client",
}
"""kubeadm's names for the certificates of connections to etcd, by the flag that refers to the file."""
_RESTART_COMPONENTS = (
    "crictl ps -q --name '^kube-(apiserver|controller-manager|scheduler)$' | xargs -r timeout 60 crictl stop"
)


class KubeadmControlPlaneAdvice(PlatformAdvice):
    """The advice for a Kubernetes control plane that kubeadm has set up, however etcd is started."""

    def restart_api_server_command(self, node: NodeReport) -> str:
        is_static_pod = node.api_server is not None and node.api_server.is_static_pod
        return StaticPodAdvice.restart_api_server if is_static_pod else self.restart_api_server

    def renew_file_hint(self, node: NodeReport, certificate: HostCertificate) -> str:
        if certificate.path == KUBELET_KUBECONFIG:
            return hint("The kubelet does not start with an expired certificate.", RENEW_KUBELET_HINT)
        if certificate.flag in _ETCD_CERTIFICATE_NAMES:
            return super().renew_file_hint(node, certificate)
        return hint(
            "The Kubernetes control plane uses this certificate. kubeadm's certificates usually expire together, so "
            "renew all of them, then restart the components:",
            ShellCommand(node.command("kubeadm certs renew all")),
            ShellCommand(node.command(_RESTART_COMPONENTS)),
        )


class StaticPodAdvice(KubeadmControlPlaneAdvice):
    """The advice for etcd that runs as a static pod.

    Its etcdctl commands run in the etcd container and use kubeadm's certificates.
    """

    accepts_new_nodes = True
    distribution = "Kubernetes"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 6, "stop_seconds": 8, "start_seconds": 4}
    settings_location = (
        "/etc/kubernetes/manifests/etcd.yaml on the node (also change etcd.local.extraArgs in the kubeadm-config "
        "ConfigMap, from which kubeadm regenerates that file)"
    )
    start_and_log = "cat /etc/kubernetes/manifests/etcd.yaml\ncrictl logs $(crictl ps -aq --name etcd | head -1)"
    process_and_log = "tail -n 50 /var/log/pods/kube-system_etcd-*/etcd/*.log"
    start_etcd = "ls /etc/kubernetes/manifests/etcd.yaml && systemctl restart --no-block kubelet"
    stop_etcd = "mv --backup=numbered /etc/kubernetes/manifests/etcd.yaml /root/"
    restart_etcd = "timeout 60 crictl stop --timeout 20 $(crictl ps -q --name '^etcd$')"
    # The kubelet restarts the stopped container.
    restart_api_server = "crictl ps -q --name '^kube-apiserver$' | xargs -r timeout 60 crictl stop"
    renew_all = hint(
        "Check the expiration dates, then renew the certificates with kubeadm:",
        ShellCommand("kubeadm certs check-expiration"),
        ShellCommand("kubeadm certs renew all"),
        "Restart kube-apiserver, kube-controller-manager and kube-scheduler, so that they load the new certificates:",
        ShellCommand(
            "timeout 60 crictl stop --timeout 20 "
            "$(crictl ps -q --name '^kube-(apiserver|controller-manager|scheduler)$')"
        ),
    )
    finish_upgrade_hint = hint("Run this command on one node at a time:", ShellCommand("kubeadm upgrade node"))
    _ETCDCTL = (
        "etcdctl --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/server.crt "
        "--key=/etc/kubernetes/pki/etcd/server.key"
    )

    def show_service_command(self, node: NodeReport) -> str:
        return f"cat {node.manifests_dir}/etcd.yaml"

    def restart_on_node_command(self, node: NodeReport) -> str:
        if node.unit is None and node.is_running:
            return "timeout 60 crictl stop $(crictl ps -q --name '^etcd$')"
        return super().restart_on_node_command(node)

    def renew_file_hint(self, node: NodeReport, certificate: HostCertificate) -> str:
        if name := _ETCD_CERTIFICATE_NAMES.get(certificate.flag):
            return hint("Renew the certificate:", ShellCommand(node.command(f"kubeadm certs renew {name}")))
        return super().renew_file_hint(node, certificate)

    def reissue_certificates_hint(self, node: NodeReport, address: str) -> str:
        directory = f"{CERTIFICATES_DIRECTORY}/etcd"
        if node.etcd is None or node.etcd.settings.get("peer-cert-file") != f"{directory}/peer.crt":
            return super().reissue_certificates_hint(node, address)
        # kubeadm skips a certificate that exists, and cannot issue one without the CA's key. Unless it is given a
        # version, it looks one up on the internet.
        steps = (
            f"cd {directory}",
            "ls ca.key",
            'mv -n server.crt server.key peer.crt peer.key "$(mktemp -d old-XXXXXX)"',
            'kubeadm init phase certs etcd-server --kubernetes-version "$(kubeadm version -o short)"',
            'kubeadm init phase certs etcd-peer --kubernetes-version "$(kubeadm version -o short)"',
        )
        return hint(
            f"Reissue etcd's certificates for {address}, because `kubeadm certs renew` keeps the old address. kubeadm "
            "uses the address of the default route:",
            ShellCommand(node.command(" && ".join(steps))),
        )

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join([f"--endpoints={endpoint}", *arguments]))

    def etcdctl_on_any_member(self, arguments: str) -> str:
        return f"crictl exec $(crictl ps -q --name '^etcd$') {self._ETCDCTL} {arguments}"

    def cancel_downgrade_on_3_5(self) -> str:
        return f"{self._ETCDCTL} downgrade cancel"

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return (
            "In /etc/kubernetes/manifests/etcd.yaml, set the image to etcd "
            f"{release}{f' ({program})' if program else ''} and remove any settings that this version does not "
            "support. The kubelet restarts etcd when you save the file. For the settings used before a kubeadm "
            "upgrade, see /etc/kubernetes/tmp/kubeadm-backup-manifests-*."
        )

    def version_rollback_command(self, snapshot_id: str) -> str:
        return f"etcd-dr restore {snapshot_id} --allow-data-loss --match-snapshot-version"

    def force_raft_snapshot_hint(self) -> str:
        return (
            "To force a raft snapshot, add --snapshot-count=1 to the command in "
            "/etc/kubernetes/manifests/etcd.yaml. Wait two minutes so that Kubernetes makes enough writes, then "
            "remove the flag. Do this on one node at a time."
        )

    def select_version_hint(self, release: str) -> str:
        return hint(
            "To make kubeadm install this version, set etcd.local.imageTag in its configuration, for example to "
            f"{release}-0:",
            ShellCommand("kubectl -n kube-system edit configmap kubeadm-config"),
            "Remove the setting after the upgrade. Otherwise, etcd stays pinned to that version.",
        )

    def renew_certificate_hint(self, role: CertificateRole) -> str:
        if role in _KUBEADM_RENEWAL_COMMANDS:
            return hint(f"{RENEWAL_HINTS[role]} On the node, run:", ShellCommand(_KUBEADM_RENEWAL_COMMANDS[role]))
        if role == "client":
            return hint(
                "All certificates usually expire together. Renew them on each control-plane node:",
                ShellCommand("kubeadm certs renew all"),
                "Then restart the control-plane pods as described in `etcd-dr docs runbooks/certificates`. If the "
                "client certificate is a copy, copy it again.",
            )
        return super().renew_certificate_hint(role)

    def rejoin_hint(self) -> str:
        return hint(
            "Join the node with kubeadm. First, get the join command and the certificate key on another "
            "control-plane node:",
            ShellCommand("kubeadm token create --print-join-command"),
            ShellCommand("kubeadm init phase upload-certs --upload-certs"),
            "If the joining node was previously part of a cluster, reset it. Run this command only on the joining "
            "node, because it deletes the node's etcd data and Kubernetes configuration:",
            ShellCommand("kubeadm reset"),
            "Then run the join command on the joining node with these additional options:",
            ShellCommand("kubeadm join ... --control-plane --certificate-key KEY"),
        )
