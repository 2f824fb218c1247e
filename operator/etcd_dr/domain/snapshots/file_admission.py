"""Decides whether a stored file belongs to a control plane, so that a recovery may write it to a node as root.

Anyone with write access to the store can create an unsigned snapshot with any paths and contents. These rules therefore
rely only on conventional locations and on the node's own settings. The user must choose any other file explicitly.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection

import yaml

from etcd_dr.domain.nodes.kubernetes_paths import KUBERNETES_DIRECTORY, MANIFESTS_DIRECTORY
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.static_pod_files import is_below
from etcd_dr.domain.yaml_loader import load_yaml

_DATA_DIRECTORIES = (
    KUBERNETES_DIRECTORY,
    "/etc/etcd",
    "/etc/ssl/etcd",  # Kubespray
    "/var/lib/kubernetes",  # Kubernetes the Hard Way
    "/var/lib/minikube/certs",
)
_POD_DIRECTORIES = (KUBERNETES_DIRECTORY, "/etc/etcd", "/etc/haproxy", "/etc/keepalived", "/etc/kube-vip")
"""On a blank machine, the directories in which the stored static pods may also have scripts and settings."""
_PEM_SUFFIXES = (".crt", ".cert", ".key", ".pem", ".pub")
_DOCUMENT_SUFFIXES = (".yaml", ".yml", ".json", ".kubeconfig")
_KUBECONFIG = re.compile(
    rf"{KUBERNETES_DIRECTORY}/(admin|super-admin|controller-manager|scheduler|kubelet)\.conf|.*\.kubeconfig"
)
_ETCD_SETTINGS = ("/etc/etcd.env", "/etc/default/etcd", "/etc/sysconfig/etcd", "/etc/etcd.conf")
_ETCD_UNIT = re.compile(r"/etc/systemd/system/etcd\.service(\.d/[^/]+\.conf)?")
_STARTS_ETCD = re.compile(rb"ExecStart\s*=\s*(/(bin|usr|opt)(/\w[\w.-]*)*/etcd)?\s*")
_HOST_SETTINGS = re.compile(
    r"""
    /\.                                                   # hidden directories, such as .ssh
    | ^(?!/etc/(kubernetes|haproxy|keepalived)/).*\.d/    # drop-in directories
    | ^/(bin|boot|dev|lib\w*|proc|run|sbin|sys|usr|var/spool|var/lib/(kubelet|cloud))/
    | ^/etc/(cron[^/]*|systemd|ssh|netplan|cloud|cni|docker|containerd|containers|pki/ca-trust|etcd-dr)/
    | ^/etc/kubernetes/(etcd-dr|tmp/|patches/|kubelet[^/]*(/|\.env$|\.ya?ml$))  # manifests, kubelet settings
    """,
    re.VERBOSE,
)
"""Matches the paths that configure the machine itself, whatever refers to them."""
_LOADER_VARIABLE = re.compile(rb"\bLD_[A-Z_]+\s*=")


def is_signed_by_author(snapshot: Snapshot) -> bool:
    """Return whether a trusted signer collected the snapshot's files. A later signature does not show that."""
    return snapshot.signature.status is SignatureStatus.SIGNED and not snapshot.signature.is_attested


def belongs_on_existing_node(path: str, body: bytes, *, references: Collection[str] = ()) -> bool:
    """`references` are the files and directories that the node's own manifests and etcd settings refer to."""
    if not _is_harmless(path, body) or is_below(path, MANIFESTS_DIRECTORY):
        return False
    is_data = path.endswith((*_PEM_SUFFIXES, *_DOCUMENT_SUFFIXES, ".csv")) or _KUBECONFIG.fullmatch(path) is not None
    return (is_data and _is_in(path, _DATA_DIRECTORIES)) or _is_in(path, references)


def belongs_on_blank_machine(path: str, body: bytes) -> bool:
    """A blank machine has no settings of its own, so it also needs the static pods and etcd's unit."""
    if _ETCD_UNIT.fullmatch(path):
        commands = re.findall(rb"(?m)^[ \t]*(Exec.*)$", body.replace(b"\r", b"\n"))
        return all(map(_STARTS_ETCD.fullmatch, commands)) and _LOADER_VARIABLE.search(body) is None
    if not _is_harmless(path, body):
        return False
    return (
        _is_in(path, (*_DATA_DIRECTORIES, *_POD_DIRECTORIES, *_ETCD_SETTINGS))
        or (path.endswith(_PEM_SUFFIXES) and b"-----BEGIN " in body)
        or (path.endswith(_DOCUMENT_SUFFIXES) and "kind" in _read_mapping(body))
    )


def restrict_mode(path: str, mode: int, *, is_blank_machine: bool = False) -> int:
    """Return a mode with which only the owner can write. Only the scripts of static pods remain executable."""
    return mode & (0o755 if is_blank_machine and _is_in(path, _POD_DIRECTORIES) else 0o644)


def _is_in(path: str, roots: Collection[str]) -> bool:
    return any(is_below(path, root) for root in roots)


def _is_harmless(path: str, body: bytes) -> bool:
    if not path.startswith("/") or "//" in path or posixpath.normpath(path) != path or _HOST_SETTINGS.search(path):
        return False
    if _KUBECONFIG.fullmatch(path):
        return not _has_credential_plugin(body)
    return _LOADER_VARIABLE.search(body) is None or posixpath.dirname(path) == MANIFESTS_DIRECTORY


def _has_credential_plugin(kubeconfig: bytes) -> bool:
    """Return whether kubectl or the kubelet might run a program on the host when it uses the kubeconfig."""
    try:
        document = load_yaml(kubeconfig)
    except yaml.YAMLError:
        return True  # Another parser may accept it.
    users = document.get("users") if isinstance(document, dict) else None
    credentials = [user.get("user") for user in users if isinstance(user, dict)] if isinstance(users, list) else []
    return any(isinstance(entry, dict) and {"exec", "auth-provider"} & entry.keys() for entry in credentials)


def _read_mapping(body: bytes) -> Collection[object]:
    try:
        document = load_yaml(body)
    except yaml.YAMLError:
        return ()
    return document if isinstance(document, dict) else ()
