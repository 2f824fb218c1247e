"""Finds the installed releases of the chart, and reads the files and variables that their pods get.

Root acts on what this module returns. A release is therefore trusted only if whoever wrote its Deployment can already
become root on a control-plane node. A ConfigMap alone has no effect: the configuration must match the checksum in the
Deployment, and the caller decides which other content may come from one. Nothing is written to disk.
"""

from __future__ import annotations

import base64
import hashlib
import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.adapters.memory_files import create_memory_file
from etcd_dr.domain.yaml_loader import load_yaml
from etcd_dr.errors import ConfigError
from etcd_dr.ports.kubernetes import KubernetesObject

TRUSTED_NAMESPACE = "kube-system"
CONFIG_PATH = "/etc/etcd-dr/config/etcd-dr.yaml"
_CHECKSUM_ANNOTATION = "etcd-dr/config"
_CHART_SELECTOR = "app.kubernetes.io/name=etcd-dr"
_CONTROL_PLANE_LABELS = {"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"}
_PRIVILEGED_HOST_PATH = "/etc/kubernetes"
_OBJECT_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]*[a-z0-9])?")


def open_node_api(kubeconfig: Path) -> KubernetesApi:
    """Create a client with the node's kubeconfig. The kubernetes library would copy its private key to /tmp."""
    try:
        document = load_yaml(kubeconfig.read_bytes())
        for entry in document["users"]:
            if key := entry["user"].pop("client-key-data", None):
                entry["user"]["client-key"] = str(create_memory_file(base64.b64decode(key)))
    except (OSError, ValueError, TypeError, LookupError, AttributeError, yaml.YAMLError) as error:
        raise ConfigError(f"{kubeconfig} is not a readable kubeconfig") from error
    return open_api(kubeconfig=create_memory_file(yaml.safe_dump(document).encode()))


@dataclass(frozen=True, slots=True)
class PodValue:
    """The content of a file or a variable in the operator's pod, and the object that provides it."""

    content: bytes = field(repr=False)
    kind: str
    """`Secret`, `ConfigMap` or `Deployment`."""
    name: str
    key: str

    @property
    def origin(self) -> str:
        return f"{self.key} in the {self.kind} {self.name}"


class Release:
    """The Deployment of an installed release. Its methods raise KubernetesError."""

    def __init__(self, api: KubernetesApi, deployment: KubernetesObject) -> None:
        self._api = api
        self._deployment = deployment
        self._checksum = _checksum_of(deployment["spec"]["template"])
        self._pod = deployment["spec"]["template"]["spec"]
        self._container: Mapping[str, Any] = next(
            (container for container in self._pod["containers"] if container["name"] == "operator"), {}
        )
        self._objects: dict[tuple[str, str], Mapping[str, bytes]] = {}
        self.namespace: str = deployment["metadata"]["namespace"]
        self.deployment_name: str = deployment["metadata"]["name"]

    @property
    def name(self) -> str:
        return f"{self.namespace}/{self.deployment_name}"

    @property
    def has_ready_pod(self) -> bool:
        return bool(self._deployment.get("status", {}).get("readyReplicas"))

    @property
    def uses_host_network(self) -> bool:
        return bool(self._pod.get("hostNetwork"))

    def is_trusted(self) -> bool:
        """Return whether the release is in kube-system, or has a pod that can read a control-plane node's keys.

        The pod is the evidence, because admission control rejects pods, but not their Deployments.
        """
        if self.namespace == TRUSTED_NAMESPACE:
            return True
        if not _mounts_control_plane_keys(self._pod):
            return False
        labels = self._deployment["spec"]["selector"].get("matchLabels") or {}
        selector = ",".join(f"{name}={value}" for name, value in labels.items())
        pods = self._api.get(f"/api/v1/namespaces/{self.namespace}/pods", labelSelector=selector)["items"]
        current = [pod for pod in pods if _checksum_of(pod) == self._checksum]
        nodes = {pod["spec"].get("nodeName") for pod in current if _mounts_control_plane_keys(pod["spec"])}
        return any(self._is_control_plane_node(name) for name in nodes if name)

    def read_configuration(self) -> str:
        """Return the text of etcd-dr.yaml. Raises ConfigError if it is not the one that the Deployment specifies."""
        file = self.read_file(CONFIG_PATH)
        if file is None:
            raise ConfigError("its ConfigMap does not exist")
        checksum = hashlib.sha256(file.content.rstrip(b"\n")).hexdigest()
        if checksum != self._checksum:
            raise ConfigError(f"the {file.kind} {file.name} does not match the checksum in the Deployment")
        return file.content.decode(errors="replace")

    def read_file(self, path: str) -> PodValue | None:
        """Return a file of the pod, or None unless it comes from a Secret or a ConfigMap. This machine is never read."""
        mounts = sorted(self._container.get("volumeMounts") or (), key=lambda mount: -len(mount["mountPath"]))
        mount = next((mount for mount in mounts if f"{path}/".startswith(f"{mount['mountPath'].rstrip('/')}/")), None)
        if mount is None or mount.get("subPathExpr"):
            return None
        relative = posixpath.normpath(
            posixpath.join(mount.get("subPath") or "", posixpath.relpath(path, mount["mountPath"]))
        )
        volumes = {volume["name"]: volume for volume in self._pod.get("volumes") or ()}
        for kind, name, items in _volume_sources(volumes.get(mount["name"], {})):
            keys = {item["path"]: item["key"] for item in items} if items else {relative: relative}
            if relative in keys and (value := self._read_key(kind, name, keys[relative])) is not None:
                return value
        return None

    def read_variables(self, prefixes: tuple[str, ...]) -> dict[str, PodValue]:
        """Return the pod's environment variables whose names start with one of the prefixes."""
        variables: dict[str, PodValue | None] = {}
        for source in self._container.get("envFrom") or ():
            kind = "Secret" if "secretRef" in source else "ConfigMap"
            name = (source.get("secretRef") or source.get("configMapRef") or {}).get("name", "")
            for key in self._read_object(kind, name):
                variables[f"{source.get('prefix', '')}{key}"] = self._read_key(kind, name, key)
        for entry in self._container.get("env") or ():
            if entry["name"].startswith(prefixes):
                variables[entry["name"]] = self._read_variable(entry)
        return {name: value for name, value in variables.items() if value is not None and name.startswith(prefixes)}

    def is_service(self, host: str) -> bool:
        """Return whether the pod resolves this host name to a Service, which only the cluster's DNS can do."""
        name, _, namespace = host.partition(".")
        if ".svc." in f"{host}.":
            return True
        if "." in namespace or not _OBJECT_NAME.fullmatch(host):
            return False
        return bool(self._api.get_if_exists(f"/api/v1/namespaces/{namespace or self.namespace}/services/{name}"))

    def _is_control_plane_node(self, name: str) -> bool:
        labels = self._api.get_if_exists(f"/api/v1/nodes/{name}").get("metadata", {}).get("labels") or {}
        return not _CONTROL_PLANE_LABELS.isdisjoint(labels)

    def _read_variable(self, entry: Mapping[str, Any]) -> PodValue | None:
        source = entry.get("valueFrom")
        if not source:
            return PodValue(str(entry.get("value", "")).encode(), "Deployment", self.name, entry["name"])
        for kind, key in (("Secret", "secretKeyRef"), ("ConfigMap", "configMapKeyRef")):
            if reference := source.get(key):
                return self._read_key(kind, reference.get("name", ""), reference["key"])
        return None

    def _read_key(self, kind: str, name: str, key: str) -> PodValue | None:
        content = self._read_object(kind, name).get(key)
        return PodValue(content, kind, f"{self.namespace}/{name}", key) if content is not None else None

    def _read_object(self, kind: str, name: str) -> Mapping[str, bytes]:
        if not _OBJECT_NAME.fullmatch(name):  # The API server does not validate every reference.
            return {}
        if (kind, name) not in self._objects:
            found = self._api.get_if_exists(f"/api/v1/namespaces/{self.namespace}/{kind.lower()}s/{name}")
            encoded = found.get("data" if kind == "Secret" else "binaryData") or {}
            plain = {} if kind == "Secret" else found.get("data") or {}
            self._objects[kind, name] = {
                **{key: base64.b64decode(text) for key, text in encoded.items()},
                **{key: text.encode() for key, text in plain.items()},
            }
        return self._objects[kind, name]


def list_releases(api: KubernetesApi) -> list[Release]:
    """Return the releases in kube-system, and elsewhere those with the chart's default name. Raises KubernetesError."""
    pages = (
        *api.pages(f"/apis/apps/v1/namespaces/{TRUSTED_NAMESPACE}/deployments"),
        *api.pages("/apis/apps/v1/deployments", labelSelector=_CHART_SELECTOR),
    )
    deployments = (item for page in pages for item in page.get("items") or ())
    releases = (Release(api, item) for item in deployments if _checksum_of(item["spec"]["template"]))
    return sorted({release.name: release for release in releases}.values(), key=lambda release: release.name)


def _checksum_of(pod: KubernetesObject) -> str:
    annotations = pod.get("metadata", {}).get("annotations") or {}
    return str(annotations.get(_CHECKSUM_ANNOTATION, ""))


def _mounts_control_plane_keys(pod: Mapping[str, Any]) -> bool:
    return any(volume.get("hostPath", {}).get("path") == _PRIVILEGED_HOST_PATH for volume in pod.get("volumes") or ())


def _volume_sources(volume: Mapping[str, Any]) -> Iterator[tuple[str, str, list[Mapping[str, str]]]]:
    """Yield the kind, the name and the selected items of each Secret and ConfigMap in a volume."""
    for source in volume["projected"].get("sources") or () if "projected" in volume else (volume,):
        if secret := source.get("secret"):
            yield "Secret", secret.get("secretName") or secret.get("name", ""), secret.get("items") or []
        elif config_map := source.get("configMap"):
            yield "ConfigMap", config_map.get("name", ""), config_map.get("items") or []
