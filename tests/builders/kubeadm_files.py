"""The files of a kubeadm control-plane node, with real keys and the flags and volumes that kubeadm 1.34 writes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import cache

import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from etcd_dr.domain.snapshots.companions import CompanionFile, companion_name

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
    for name in ("controller-manager", "scheduler"):
        kubeconfig = f"/etc/kubernetes/{name}.conf"
        files[f"{MANIFESTS}/kube-{name}.yaml"] = static_pod(
            f"kube-{name}", (f"--kubeconfig={kubeconfig}",), {kubeconfig: "FileOrCreate"}
        )
    return files


def as_companions(files: Mapping[str, bytes], origin: str = "local") -> list[CompanionFile]:
    return [CompanionFile(companion_name(origin, path), 0o600, body) for path, body in files.items()]


@cache
def _identity(cluster: str) -> Mapping[str, bytes]:
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "front-proxy-ca", "etcd/ca", "sa")}
    files = {"sa.pub": keys["sa"].public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)}
    for name, key in keys.items():
        files[f"{name}.key"] = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        if name != "sa":
            files[f"{name}.crt"] = _self_signed(f"{cluster} {name}", key)
    return files


def _self_signed(common_name: str, key: ec.EllipticCurvePrivateKey) -> bytes:
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])
    builder = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime(2020, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(2120, 1, 1, tzinfo=UTC),
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
