"""The files of a kubeadm control-plane node, with real keys and the flags and volumes that kubeadm 1.34 writes."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping, Sequence
from functools import cache

import yaml

from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, control_plane_file_name
from fakes.node_keys import NodeAuthority, NodeKey
from fakes.objects import etcd_entry

PKI = "/etc/kubernetes/pki"
MANIFESTS = "/etc/kubernetes/manifests"
API_SERVER = f"{MANIFESTS}/kube-apiserver.yaml"


def static_pod(name: str, command: Sequence[str] = (), mounts: Mapping[str, str] | None = None) -> bytes:
    """Return a manifest. `mounts` maps `HOST-PATH` or `HOST-PATH:CONTAINER-PATH` to the type of the volume."""
    volumes = []
    volume_mounts = []
    for number, (paths, kind) in enumerate((mounts or {}).items()):
        host_path, _, container_path = paths.partition(":")
        volumes.append({"name": f"v{number}", "hostPath": {"path": host_path, "type": kind}})
        volume_mounts.append({"name": f"v{number}", "mountPath": container_path or host_path})
    container = {"name": name, "command": [name, *command], "volumeMounts": volume_mounts}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}}
    return yaml.safe_dump(pod | {"spec": {"containers": [container], "volumes": volumes}}).encode()


def api_server(*flags: str, mounts: Mapping[str, str] | None = None, pki: str = PKI) -> bytes:
    defaults = (
        f"--client-ca-file={pki}/ca.crt",
        f"--etcd-cafile={pki}/etcd/ca.crt",
        f"--etcd-certfile={pki}/apiserver-etcd-client.crt",
        f"--etcd-keyfile={pki}/apiserver-etcd-client.key",
        f"--kubelet-client-certificate={pki}/apiserver-kubelet-client.crt",
        f"--proxy-client-cert-file={pki}/front-proxy-client.crt",
        f"--requestheader-client-ca-file={pki}/front-proxy-ca.crt",
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
        f"--service-account-key-file={pki}/sa.pub",
        f"--service-account-signing-key-file={pki}/sa.key",
        f"--tls-cert-file={pki}/apiserver.crt",
        f"--tls-private-key-file={pki}/apiserver.key",
    )
    if not any(flag.startswith("--etcd-servers") for flag in flags):
        flags = (*flags, "--etcd-servers=https://127.0.0.1:2379")
    directories = dict.fromkeys((pki, "/etc/ssl/certs", "/usr/share/ca-certificates"), "DirectoryOrCreate")
    return static_pod("kube-apiserver", (*defaults, *flags), {**directories, **(mounts or {})})


def kubeadm_node(*, cluster: str = "prod", pki: str = PKI) -> dict[str, bytes]:
    """Return a node's files by path. Nodes with the same `cluster` have the same CAs and service account key."""
    files = {f"{pki}/{name}": body for name, body in _identity(cluster).items()}
    for name in ("apiserver", "apiserver-etcd-client", "apiserver-kubelet-client", "etcd/server", "etcd/peer"):
        files |= {f"{pki}/{name}.crt": b"issued by kubeadm", f"{pki}/{name}.key": b"issued by kubeadm"}
    for name in ("admin", "controller-manager", "scheduler"):
        files[f"/etc/kubernetes/{name}.conf"] = b"kind: Config"
    files[API_SERVER] = api_server(pki=pki)
    files[f"{MANIFESTS}/etcd.yaml"] = static_pod(
        "etcd",
        (f"--cert-file={pki}/etcd/server.crt", "--data-dir=/var/lib/etcd", f"--trusted-ca-file={pki}/etcd/ca.crt"),
        {"/var/lib/etcd": "DirectoryOrCreate", f"{pki}/etcd": "DirectoryOrCreate"},
    )
    for name, flags in (("controller-manager", [f"--cluster-signing-key-file={pki}/ca.key"]), ("scheduler", [])):
        kubeconfig = f"/etc/kubernetes/{name}.conf"
        files[f"{MANIFESTS}/kube-{name}.yaml"] = static_pod(
            f"kube-{name}", (f"--kubeconfig={kubeconfig}", *flags), {kubeconfig: "FileOrCreate"}
        )
    return files


def as_control_plane_files(files: Mapping[str, bytes], origin: str = "local") -> list[ControlPlaneFile]:
    return [ControlPlaneFile(control_plane_file_name(origin, path), 0o600, body) for path, body in files.items()]


@cache
def _identity(_cluster: str) -> Mapping[str, bytes]:
    token_key = NodeKey()
    files = {"sa.key": token_key.traditional, "sa.pub": token_key.public}
    for name in ("ca", "front-proxy-ca", "etcd/ca"):
        authority = NodeAuthority()
        files |= {f"{name}.crt": authority.certificate, f"{name}.key": authority.key.traditional}
    return files


def kubeadm_settings(**changes: object) -> dict[str, dict[str, str]]:
    """Return the data of kubeadm's ConfigMaps. `changes` are fields of the ClusterConfiguration."""
    cluster = {"apiVersion": "kubeadm.k8s.io/v1beta4", "kubernetesVersion": "v1.34.3", **changes}
    return {
        "kube-system/kubeadm-config": {"ClusterConfiguration": yaml.dump(cluster)},
        "kube-system/kubelet-config": {"kubelet": "apiVersion: kubelet.config.k8s.io/v1beta1"},
    }


def kubeadm_objects(
    *, cluster: str = "prod", settings: Mapping[str, Mapping[str, str]] | None = None
) -> dict[bytes, bytes]:
    """Return the etcd entries by which a kubeadm cluster and its CAs are recognized."""
    identity = _identity(cluster)
    kubeconfig = {"clusters": [{"cluster": {"certificate-authority-data": b64encode(identity["ca.crt"]).decode()}}]}
    proxy_ca = {"requestheader-client-ca-file": identity["front-proxy-ca.crt"].decode()}
    return dict(
        [
            etcd_entry("Namespace/kube-system", uid=cluster),
            etcd_entry("ConfigMap/cluster-info", namespace="kube-public", data={"kubeconfig": yaml.dump(kubeconfig)}),
            etcd_entry("ConfigMap/extension-apiserver-authentication", namespace="kube-system", data=proxy_ca),
            *(
                etcd_entry(name.replace("kube-system", "ConfigMap"), namespace="kube-system", data=dict(data))
                for name, data in (settings or kubeadm_settings()).items()
            ),
            etcd_entry("Pod/kube-apiserver-cp1", namespace="kube-system"),
        ]
    )
