"""The certificates that kubeadm issues on a control-plane node, and the conditions for renewing them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.nodes.certificate_chains import is_trusted
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport
from etcd_dr.hints import ShellCommand, hint

CERTIFICATES_DIRECTORY = "/etc/kubernetes/pki"
_KUBESPRAY_DIRECTORY = "/etc/kubernetes/ssl"
"""Kubespray's manifests use this path, and `CERTIFICATES_DIRECTORY` is a symbolic link to it."""
KUBELET_KUBECONFIG = "/etc/kubernetes/kubelet.conf"
KUBECONFIGS = tuple(
    f"/etc/kubernetes/{name}.conf" for name in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet")
)
"""The `flag` of a certificate from one of these files is the file's name, such as `admin.conf`."""
RENEW_KUBELET_HINT = hint(
    "Issue a new kubelet certificate from the cluster's CA.",
    "Replace FILE with the kubeadm configuration that the node was set up with:",
    ShellCommand("mkdir -p /root/old"),
    ShellCommand(f"mv --backup=numbered {KUBELET_KUBECONFIG} /var/lib/kubelet/pki/kubelet-client-* /root/old/"),
    ShellCommand("kubeadm init phase kubeconfig kubelet --config FILE"),
    ShellCommand("timeout 60 systemctl restart kubelet"),
)
"""The steps that reissue a kubelet's certificate, which `kubeadm certs renew` does not cover."""


@dataclass(frozen=True, slots=True)
class _Leaf:
    """`name` is the argument of `kubeadm certs renew`, and `authority` is the CA's path without an extension."""

    name: str
    authority: str


def _leaf(name: str, authority: str = "ca") -> _Leaf:
    return _Leaf(name, f"{CERTIFICATES_DIRECTORY}/{authority}")


_LEAVES: Mapping[str, _Leaf] = {
    f"{CERTIFICATES_DIRECTORY}/apiserver.crt": _leaf("apiserver"),
    f"{CERTIFICATES_DIRECTORY}/apiserver-kubelet-client.crt": _leaf("apiserver-kubelet-client"),
    f"{CERTIFICATES_DIRECTORY}/front-proxy-client.crt": _leaf("front-proxy-client", "front-proxy-ca"),
    f"{CERTIFICATES_DIRECTORY}/apiserver-etcd-client.crt": _leaf("apiserver-etcd-client", "etcd/ca"),
    f"{CERTIFICATES_DIRECTORY}/etcd/server.crt": _leaf("etcd-server", "etcd/ca"),
    f"{CERTIFICATES_DIRECTORY}/etcd/peer.crt": _leaf("etcd-peer", "etcd/ca"),
    f"{CERTIFICATES_DIRECTORY}/etcd/healthcheck-client.crt": _leaf("etcd-healthcheck-client", "etcd/ca"),
    **{path: _leaf(path.rpartition("/")[2]) for path in KUBECONFIGS if path != KUBELET_KUBECONFIG},
}


def _default_path(path: str) -> str:
    return path.replace(f"{_KUBESPRAY_DIRECTORY}/", f"{CERTIFICATES_DIRECTORY}/", 1)


def renewal_name(path: str) -> str:
    """Return the name under which kubeadm renews the certificate in a file, or an empty string."""
    leaf = _LEAVES.get(_default_path(path))
    return leaf.name if leaf is not None else ""


def can_renew(node: NodeReport, certificate: HostCertificate, *, now: datetime) -> bool:
    """Return whether kubeadm can renew an expired certificate on the node, from the valid CA that issued it."""
    leaf = _LEAVES.get(_default_path(certificate.path))
    if leaf is None or certificate.not_after >= now or f"{leaf.authority}.key" not in node.signing_keys:
        return False
    if certificate.path not in _LEAVES and f"{_KUBESPRAY_DIRECTORY}/ca.key" not in node.signing_keys:
        return False  # Without the symbolic link, kubeadm would renew another file.
    authorities = [other for other in node.certificates if _default_path(other.path) == f"{leaf.authority}.crt"]
    return not authorities or any(
        authority.not_after > now and is_trusted(certificate, [authority], now=now) is not False
        for authority in authorities
    )
