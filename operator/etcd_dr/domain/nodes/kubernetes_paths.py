"""The conventional directories and static pods of a Kubernetes control-plane node."""

from __future__ import annotations

KUBERNETES_DIRECTORY = "/etc/kubernetes"
MANIFESTS_DIRECTORY = f"{KUBERNETES_DIRECTORY}/manifests"
DEFAULT_CERTIFICATES_DIRECTORY = f"{KUBERNETES_DIRECTORY}/pki"
CONTROL_PLANE_COMPONENTS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
