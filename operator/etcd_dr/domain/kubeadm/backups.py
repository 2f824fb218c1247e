"""The rules for the control-plane files of kubeadm nodes."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.kubeadm.etcd_service import UNIT_FILE
from etcd_dr.domain.kubeadm.kubelet_settings import KUBELET_FILES
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.platform import BackupRules
from etcd_dr.domain.snapshots.static_pod_files import is_below

# The files needed to reprovision a kubeadm control-plane node (kubeadm's constants.go). A missing file is not an error,
# because not every kubeadm setup creates all of them.
KUBEADM_FILES = (
    *(f"/etc/kubernetes/manifests/{n}.yaml" for n in ("etcd", "kube-apiserver", "kube-controller-manager")),
    "/etc/kubernetes/manifests/kube-scheduler.yaml",
    *(
        f"/etc/kubernetes/pki/{name}.{kind}"
        for name in (
            "ca",
            "front-proxy-ca",
            "front-proxy-client",
            "apiserver",
            "apiserver-etcd-client",
            "apiserver-kubelet-client",
            "etcd/ca",
            "etcd/server",
            "etcd/peer",
            "etcd/healthcheck-client",
        )
        for kind in ("crt", "key")
    ),
    "/etc/kubernetes/pki/sa.key",
    "/etc/kubernetes/pki/sa.pub",
    *(f"/etc/kubernetes/{n}.conf" for n in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet")),
)


class KubeadmBackupRules(BackupRules):
    def is_service_override(self, path: str) -> bool:
        return path in KUBELET_FILES or is_below(path, f"{UNIT_FILE}.d")

    def api_server_certificate(self, files: Sequence[ControlPlaneFile]) -> str:
        return f"{select_reprovision_files(files).certificates_directory}/apiserver.crt"


IMPLEMENTATION = KubeadmBackupRules()
