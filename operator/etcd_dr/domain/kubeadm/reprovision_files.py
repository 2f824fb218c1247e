"""Selects the control-plane files that are needed to reprovision a kubeadm control plane on blank machines.

The cluster's identity is its CAs and its service account key pair. kubeadm issues all other certificates and
kubeconfigs for each node. Those contain the old node's name and address, so they are never selected.
"""

from __future__ import annotations

import posixpath
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.kubeadm.etcd_service import UNIT, UNIT_FILE, SystemdEtcd
from etcd_dr.domain.kubeadm.kubelet_settings import KUBELET_FILES
from etcd_dr.domain.nodes.kubernetes_paths import (
    CONTROL_PLANE_COMPONENTS,
    DEFAULT_CERTIFICATES_DIRECTORY,
    KUBERNETES_DIRECTORY,
    MANIFESTS_DIRECTORY,
)
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, parse_name
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES
from etcd_dr.domain.snapshots.key_files import is_key_file
from etcd_dr.domain.snapshots.static_pod_files import (
    StaticPod,
    find_references,
    is_below,
    is_provided_by_the_machine,
    parse_static_pod,
)

KUBEADM_MANIFESTS = tuple(f"{MANIFESTS_DIRECTORY}/{component}.yaml" for component in CONTROL_PLANE_COMPONENTS)
ETCD_MANIFEST, API_SERVER_MANIFEST, CONTROLLER_MANAGER_MANIFEST = KUBEADM_MANIFESTS[:3]

_ETCD_CLIENT_FILES = ("apiserver-etcd-client.crt", "apiserver-etcd-client.key")
_ISSUED_FILES = tuple(
    f"{name}.{suffix}"
    for name in (
        "apiserver",
        "apiserver-kubelet-client",
        "front-proxy-client",
        "etcd/server",
        "etcd/peer",
        "etcd/healthcheck-client",
    )
    for suffix in ("crt", "key")
)
_KUBECONFIGS = tuple(
    f"{KUBERNETES_DIRECTORY}/{name}.conf"
    for name in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet", "bootstrap-kubelet")
)
_DIRECTORY_MARKERS = ("apiserver-kubelet-client.crt", "front-proxy-client.crt", "etcd/server.crt", "sa.pub")
"""Files that reveal the certificates directory. The flags that users override least often come first."""


@dataclass(frozen=True, slots=True)
class ReprovisionFiles:
    """One consistent set of files for reprovisioning. The keys are absolute paths on a node.

    If `kubeadm_manifests` does not include the API server, the files that the API server needs are unknown, and an
    empty `missing_referenced` proves nothing.
    """

    identity: Mapping[str, ControlPlaneFile] = field(default_factory=dict)
    referenced: Mapping[str, ControlPlaneFile] = field(default_factory=dict)
    """The files that the static pods need and that kubeadm does not generate."""
    other_manifests: Mapping[str, ControlPlaneFile] = field(default_factory=dict)
    kubeadm_manifests: Mapping[str, ControlPlaneFile] = field(default_factory=dict)
    missing_identity: tuple[str, ...] = ()
    missing_referenced: tuple[str, ...] = ()
    """A path is a directory if a static pod mounts that directory and none of its files is stored."""
    certificates_directory: str = DEFAULT_CERTIFICATES_DIRECTORY
    encryption_config: str | None = None
    """The path of the EncryptionConfiguration that the API server uses."""
    external_keys: tuple[str, ...] = ()
    """The CA keys that need not exist on a node, because the cluster uses an external CA."""
    optional: Mapping[str, ControlPlaneFile] = field(default_factory=dict)
    """The settings of the kubelet and of etcd's service. They are adapted instead of being copied."""
    etcd_service: SystemdEtcd | None = None
    """The external etcd member on the API server's machine, if it can be set up on a blank machine."""
    etcd_obstacle: str = ""
    """The reason why there is no `etcd_service`."""

    @property
    def absent_ca_keys(self) -> list[str]:
        """The missing keys of the CAs whose certificates exist. kubeadm treats each such CA as external."""
        keys = (path for path in self.missing_identity if path.endswith("ca.key"))
        return [path for path in keys if f"{path.removesuffix('.key')}.crt" in self.identity]

    def identity_file(self, name: str) -> ControlPlaneFile | None:
        """Return one of `IDENTITY_FILES`, or None if it is not stored."""
        return self.identity.get(f"{self.certificates_directory}/{name}")


@dataclass(frozen=True, slots=True)
class NeededPaths:
    """The paths on a node that reprovisioning needs. A path in `referenced` can be a directory."""

    certificates_directory: str
    identity: tuple[str, ...]
    referenced: tuple[str, ...]
    other_manifests: tuple[str, ...]
    encryption_config: str | None
    external_keys: tuple[str, ...]
    generated: frozenset[str]
    """The files that kubeadm writes on each node."""
    optional: tuple[str, ...]
    """The files and directories that are needed only if they exist."""

    def is_optional(self, path: str) -> bool:
        return any(is_below(path, root) for root in self.optional) and "etcd-dr" not in path  # A recovery's own files.

    def is_referenced(self, path: str) -> bool:
        return (
            any(is_below(path, root) for root in self.referenced)
            and path not in self.generated
            and path not in self.identity
            and not is_provided_by_the_machine(path)
        )


def find_needed_paths(files: Mapping[str, bytes]) -> NeededPaths:
    """Return the paths that reprovisioning needs, according to a node's files, which are keyed by absolute path.

    A referenced file can refer to further files. To collect all of them, read the missing paths and call this function
    again, until the result has no new path.
    """
    pods = _read_pods(files)
    directory = _find_certificates_directory(pods)
    identity: tuple[str, ...] = IDENTITY_FILES
    issued = (*_ISSUED_FILES, *_ETCD_CLIENT_FILES)
    optional: tuple[str, ...] = KUBELET_FILES
    if _has_external_etcd(pods, files):  # The user supplies the files for etcd, so they are ordinary references.
        identity = tuple(name for name in IDENTITY_FILES if not name.startswith("etcd/"))
        issued = _ISSUED_FILES
        optional += SystemdEtcd.parse(files).needed_paths
    identity_paths = tuple(f"{directory}/{name}" for name in identity)
    generated = frozenset({*(f"{directory}/{name}" for name in issued), *_KUBECONFIGS, *KUBEADM_MANIFESTS})

    # The kubelet's client certificate, which kubelet.conf refers to, must not become a reference.
    configuration = {path: body for path, body in files.items() if path not in generated}
    references: set[str] = set()
    for path, pod in pods.items():
        references |= find_references(pod, configuration, is_kubernetes_component=path in KUBEADM_MANIFESTS)
    kubeadm_directories = {KUBERNETES_DIRECTORY, MANIFESTS_DIRECTORY, directory, f"{directory}/etcd"}
    return NeededPaths(
        certificates_directory=directory,
        identity=identity_paths,
        referenced=tuple(sorted(references - generated - kubeadm_directories - {*identity_paths})),
        other_manifests=tuple(path for path in pods if path not in KUBEADM_MANIFESTS),
        encryption_config=_find_encryption_config(pods),
        external_keys=tuple(path for path in identity_paths if path.endswith("ca.key") and _has_external_ca(pods)),
        generated=generated,
        optional=optional,
    )


def _read_pods(files: Mapping[str, bytes]) -> dict[str, StaticPod]:
    pods = {}
    for path, body in sorted(files.items()):
        directory, name = posixpath.split(path)
        if directory != MANIFESTS_DIRECTORY or name.startswith("."):  # The kubelet ignores hidden files.
            continue
        pod = parse_static_pod(body)
        # A copy such as kube-apiserver.yaml.bak would compete with the manifest that kubeadm writes.
        if pod is not None and (path in KUBEADM_MANIFESTS or pod.name not in CONTROL_PLANE_COMPONENTS):
            pods[path] = pod
    return pods


def _flag_values(pod: StaticPod | None, flag: str) -> list[str]:
    return [value for container in pod.containers for value in container.values(flag)] if pod else []


def _find_certificates_directory(pods: Mapping[str, StaticPod]) -> str:
    paths: set[str] = set()
    for manifest in KUBEADM_MANIFESTS:
        if manifest in pods:
            paths |= find_references(pods[manifest], {}, is_kubernetes_component=True)
    for marker in _DIRECTORY_MARKERS:
        for path in sorted(paths):
            if path.endswith(f"/{marker}"):
                return path.removesuffix(f"/{marker}")
    return DEFAULT_CERTIFICATES_DIRECTORY


def _has_external_etcd(pods: Mapping[str, StaticPod], files: Mapping[str, bytes]) -> bool:
    servers = _flag_values(pods.get(API_SERVER_MANIFEST), "etcd-servers")
    is_local = any(host in value for value in servers for host in ("//127.0.0.1:", "//[::1]:", "//localhost:"))
    return bool(servers) and (not is_local or UNIT_FILE in files) and ETCD_MANIFEST not in pods


def _find_etcd_obstacle(service: SystemdEtcd, files: Mapping[str, bytes]) -> str:
    api_server = parse_static_pod(files.get(API_SERVER_MANIFEST, b""))
    if ETCD_MANIFEST in files:
        return "etcd runs as a static pod that the cluster's kubeadm settings do not describe"
    if UNIT_FILE not in files:
        return f"the control-plane files do not include {UNIT_FILE}, so etcd may run on separate machines"
    if missing := [path for path in (*service.environment_files, *service.authority_files) if path not in files]:
        return f"the control-plane files do not include {missing[0]}"
    if service.obstacle:
        return service.obstacle
    if not any(map(service.serves, _flag_values(api_server, "etcd-servers"))):
        return f"the API server does not use the {UNIT} on its own machine"
    if any(_flag_values(api_server, "etcd-servers-overrides")):
        return "the API server also uses a second etcd cluster (--etcd-servers-overrides)"
    return ""


def _has_external_ca(pods: Mapping[str, StaticPod]) -> bool:
    """Return whether the controller manager has no signing key, which is how kubeadm sets up an external CA."""
    pod = pods.get(CONTROLLER_MANAGER_MANIFEST)
    flags = ("cluster-signing-key-file", "cluster-signing-kubelet-client-key-file")
    return pod is not None and not any(value for flag in flags for value in _flag_values(pod, flag))


def _find_encryption_config(pods: Mapping[str, StaticPod]) -> str | None:
    pod = pods.get(API_SERVER_MANIFEST)
    for container in pod.containers if pod else ():
        if values := container.values("encryption-provider-config"):
            return container.host_path(values[-1])
    return None


def select_reprovision_files(files: Iterable[ControlPlaneFile]) -> ReprovisionFiles:
    """Select the files for reprovisioning from a snapshot's control-plane files.

    If the files come from several nodes, the node that agrees most with the others is chosen. Missing files are
    taken from other nodes, but never from a node with a different identity.
    """
    by_origin: dict[str, dict[str, ControlPlaneFile]] = {}
    for file in sorted(files, key=lambda file: file.name):
        origin, path = parse_name(file.name)
        by_origin.setdefault(origin, {})[path] = file
    nodes = list(by_origin.values())
    votes = Counter((path, file.body) for node in nodes for path, file in node.items())

    def rank(node: Mapping[str, ControlPlaneFile]) -> tuple[int, int, int]:
        selection = _select(node)
        extra_files = {**selection.referenced, **selection.other_manifests}
        return (
            sum(votes[path, file.body] for path, file in selection.identity.items()),
            len(selection.kubeadm_manifests),
            sum(votes[path, file.body] for path, file in extra_files.items()),
        )

    return _select(_merge(sorted(nodes, key=rank, reverse=True)))


def _merge(nodes: Sequence[Mapping[str, ControlPlaneFile]]) -> dict[str, ControlPlaneFile]:
    """Combine the files of the nodes. The first node that has a path supplies the file."""
    merged: dict[str, ControlPlaneFile] = {}
    for node in nodes:
        identity = _select(merged).identity
        if all(node[path].body == file.body for path, file in identity.items() if path in node):
            merged = {**node, **merged}
    return merged


def _select(files: Mapping[str, ControlPlaneFile]) -> ReprovisionFiles:
    bodies = {path: file.body for path, file in files.items()}
    needed = find_needed_paths(bodies)
    service = SystemdEtcd.parse(bodies)
    etcd_obstacle = _find_etcd_obstacle(service, bodies)
    referenced = {
        path: file for path, file in sorted(files.items()) if needed.is_referenced(path) and not _is_manifest(path)
    }
    encryption_config = needed.encryption_config
    if API_SERVER_MANIFEST not in files:  # No flag names the EncryptionConfiguration, so recognize the file itself.
        key_files = {path: file for path, file in sorted(files.items()) if is_key_file(file)}
        referenced |= key_files
        encryption_config = next(iter(key_files), None)
    return ReprovisionFiles(
        identity={path: files[path] for path in needed.identity if path in files},
        referenced=referenced,
        other_manifests={path: files[path] for path in needed.other_manifests},
        kubeadm_manifests={path: files[path] for path in KUBEADM_MANIFESTS if path in files},
        missing_identity=tuple(path for path in needed.identity if path not in files),
        missing_referenced=tuple(root for root in needed.referenced if not any(is_below(path, root) for path in files)),
        certificates_directory=needed.certificates_directory,
        encryption_config=encryption_config,
        external_keys=needed.external_keys,
        optional={path: file for path, file in files.items() if needed.is_optional(path)},
        etcd_service=None if etcd_obstacle else service,
        etcd_obstacle=etcd_obstacle,
    )


def _is_manifest(path: str) -> bool:
    return is_below(path, MANIFESTS_DIRECTORY)
