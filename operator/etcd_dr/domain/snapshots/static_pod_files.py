"""Finds the files on a node that its static pods need.

A pod refers to a file with a flag, an environment variable or a hostPath volume, and a configuration file can refer to
further files. These are paths in the container. Only a path inside a hostPath volume is a file on the node.

Logs, sockets, data directories and the operating system's own files are never references. The input comes from a node
or from a store, so anything malformed is skipped.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import yaml

from etcd_dr.domain.yaml_loader import load_documents

_RUNTIME_DIRECTORIES = ("/dev", "/proc", "/run", "/sys", "/tmp", "/var/log", "/var/run", "/var/lib/kubelet")  # noqa: S108
_TRUST_STORES = ("/etc/ssl", "/etc/pki", "/etc/ca-certificates")
_SYSTEM_FILES = frozenset(
    f"/etc/{name}"
    for name in ("group", "hostname", "hosts", "localtime", "machine-id", "os-release", "passwd", "resolv.conf")
)
_CA_BUNDLE = re.compile(r"/etc/(ssl|pki|ca-certificates)/(.+/)?(ca-certificates|(tls-)?ca-bundle|cert)\.(crt|pem)")
_RUNTIME_SUFFIXES = (".sock", ".socket", ".log", ".pid", ".lock", ".db")
_OUTPUT_FLAG = re.compile(r"(^|-)log-(path|file|outputs)$|-dir$")
"""Flags such as --audit-log-path and --data-dir, which name a place that the program writes to."""
_PATH_KEYS = frozenset(
    {
        *("certificate-authority", "client-certificate", "client-key", "tokenFile"),  # kubeconfig
        "kubeConfigFile",  # admission and authorization webhooks
        *("caBundle", "clientCert", "clientKey"),  # EgressSelectorConfiguration
        *("kubeconfig", "caFile", "certFile", "keyFile"),  # KubeSchedulerConfiguration
    }
)
_PATH = re.compile(r"[\w./@+-]{1,255}")


@dataclass(frozen=True, slots=True)
class HostMount:
    """A hostPath volume in a container. `kind` is the volume's `type`, which can be empty."""

    container_path: str
    host_path: str
    kind: str


@dataclass(frozen=True, slots=True)
class Container:
    """A container of a static pod. `settings` holds (flag, value) pairs, with an empty flag for any other value."""

    settings: tuple[tuple[str, str], ...]
    mounts: tuple[HostMount, ...]

    def values(self, flag: str) -> tuple[str, ...]:
        return tuple(value for name, value in self.settings if name == flag)

    def host_path(self, container_path: str) -> str | None:
        """Return the path on the node, or None if the path is not inside a hostPath volume."""
        path = posixpath.normpath(container_path)
        mounts = [mount for mount in self.mounts if is_below(path, mount.container_path)]
        if not mounts:
            return None
        mount = max(mounts, key=lambda mount: len(mount.container_path))
        return posixpath.normpath(posixpath.join(mount.host_path, posixpath.relpath(path, mount.container_path)))


@dataclass(frozen=True, slots=True)
class StaticPod:
    name: str
    containers: tuple[Container, ...]


def is_below(path: str, root: str) -> bool:
    """Return whether `path` is `root` or is inside it."""
    return path == root or path.startswith(f"{root.rstrip('/')}/")


@lru_cache(maxsize=64)  # Selecting the files for reprovisioning reads each manifest many times.
def parse_static_pod(body: bytes) -> StaticPod | None:
    """Return the pod that a manifest defines, or None if the file is not a pod manifest."""
    document = _first_document(body)
    if document.get("kind") != "Pod":
        return None
    spec = _mapping(document.get("spec"))
    volumes = {str(volume.get("name")): _mapping(volume.get("hostPath")) for volume in _mappings(spec.get("volumes"))}
    containers = (*_mappings(spec.get("initContainers")), *_mappings(spec.get("containers")))
    return StaticPod(
        name=str(_mapping(document.get("metadata")).get("name", "")),
        containers=tuple(
            Container(tuple(_read_settings(container)), tuple(_read_mounts(container, volumes)))
            for container in containers
        ),
    )


def _read_settings(container: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    flag = ""
    for argument in map(str, (*_items(container.get("command")), *_items(container.get("args")))):
        if not argument.startswith("-"):
            yield flag, argument
            flag = ""
            continue
        flag, separator, value = argument.lstrip("-").partition("=")
        if separator:
            yield flag, value
            flag = ""
    for variable in _mappings(container.get("env")):
        yield "", str(variable.get("value", ""))


def _read_mounts(container: Mapping[str, Any], volumes: Mapping[str, Mapping[str, Any]]) -> Iterator[HostMount]:
    for mount in _mappings(container.get("volumeMounts")):
        volume = volumes.get(str(mount.get("name")), {})
        sub_path = str(mount.get("subPath") or "")
        host_path = posixpath.normpath(posixpath.join(str(volume.get("path", "")), sub_path))
        container_path = posixpath.normpath(str(mount.get("mountPath", "")))
        if volume and _is_absolute_path(host_path) and _is_absolute_path(container_path):
            yield HostMount(container_path, host_path, "" if sub_path else str(volume.get("type") or ""))


def find_references(pod: StaticPod, files: Mapping[str, bytes], *, is_kubernetes_component: bool) -> frozenset[str]:
    """Return the paths on the node that a pod needs. A path can be a file or a directory.

    `files` holds the node's files that are already known, by absolute path. References inside these files are
    followed, so the result can grow when more files are known.

    A Kubernetes component reads only the files that its flags name. Any other program can also read a file from a
    default location, so the configuration that it mounts counts as well.
    """
    references: set[str] = set()
    for container in pod.containers:
        named = _named_paths(container, files)
        if is_kubernetes_component:
            references |= named
        else:
            references |= {path for path in named if _looks_like_file(path) or _is_configuration(path)}
            references |= {mount.host_path for mount in container.mounts if _holds_configuration(mount)}
    return frozenset(path for path in references if not is_provided_by_the_machine(path))


def _named_paths(container: Container, files: Mapping[str, bytes]) -> set[str]:
    pending = [
        path
        for flag, value in container.settings
        if not _OUTPUT_FLAG.search(flag)
        for path in re.split(r"[,:]", value)  # for example, --tls-sni-cert-key=CERTIFICATE,KEY:DOMAIN
    ]
    host_paths: set[str] = set()
    while pending:
        path = pending.pop()
        host_path = container.host_path(path) if _is_absolute_path(path) else None
        if host_path is None or host_path in host_paths:
            continue
        host_paths.add(host_path)
        pending += [posixpath.join(posixpath.dirname(path), inner) for inner in _paths_in(files.get(host_path, b""))]
    return host_paths


def _paths_in(body: bytes) -> Iterator[str]:
    """Yield the paths in a configuration file. A relative path is relative to the file's directory."""
    document = _first_document(body)
    if document.get("kind") == "AdmissionConfiguration":
        yield from (str(plugin["path"]) for plugin in _mappings(document.get("plugins")) if plugin.get("path"))
    pending: list[Any] = [document]
    while pending:
        value = pending.pop()
        pending += _items(value)
        for key, child in _mapping(value).items():
            if key in _PATH_KEYS and isinstance(child, str) and _PATH.fullmatch(child):
                yield child
            pending.append(child)


def is_provided_by_the_machine(path: str) -> bool:
    """Return whether a path belongs to the operating system or is created at run time, so that it needs no backup."""
    return (
        path in _SYSTEM_FILES
        or path.endswith(_RUNTIME_SUFFIXES)
        or _CA_BUNDLE.fullmatch(path) is not None
        or any(is_below(path, directory) for directory in _RUNTIME_DIRECTORIES)
    )


def _holds_configuration(mount: HostMount) -> bool:
    if mount.kind.startswith("File") or (not mount.kind and _looks_like_file(mount.host_path)):
        return True
    return (not mount.kind or mount.kind.startswith("Directory")) and _is_configuration(mount.host_path)


def _is_configuration(path: str) -> bool:
    return path.startswith("/etc/") and not any(is_below(path, store) for store in _TRUST_STORES)


def _looks_like_file(path: str) -> bool:
    return posixpath.splitext(path)[1] not in ("", ".d")


def _is_absolute_path(text: str) -> bool:
    return text.startswith("/") and not text.startswith("//") and _PATH.fullmatch(text) is not None


def _first_document(body: bytes) -> Mapping[str, Any]:
    try:
        return _mapping(next(load_documents(body), None))
    except yaml.YAMLError:
        return {}


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _items(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


def _mappings(value: object) -> list[Mapping[str, Any]]:
    return [item for item in _items(value) if isinstance(item, dict)]
