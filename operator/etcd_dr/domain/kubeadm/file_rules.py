"""TODO."""

from __future__ import annotations

# The files needed to rebuild a kubeadm control-plane node (kubeadm's constants.go). A missing file is not an error,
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
