"""Finds the control-plane components, the kubelets and their versions in the data of a Kubernetes cluster.

The kubelet publishes each static pod as a mirror pod, so the data describes the control plane of every node.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.kubernetes_version import image_version, minor_number, parse_version, sorted_versions
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject, read_object
from etcd_dr.domain.protobuf import MalformedProtobuf

NODE_KEYS = b"/minions/"
CONTROL_PLANE_ROLE = b"node-role.kubernetes.io/control-plane"
API_SERVER_KEYS = b"/pods/kube-system/kube-apiserver-"
VERSION_KEY_PARTS = (API_SERVER_KEYS, NODE_KEYS, b"/configmaps/kube-system/kube")
"""The parts of the keys that `ClusterComponents.kubernetes_versions` depends on."""
COMPONENT_KEY_PARTS = (*VERSION_KEY_PARTS, b"/pods/kube-system/", b"/daemonsets/kube-system/")

_KEY = re.compile(
    rb"(.*)/(?:pods/kube-system/(etcd|kube-apiserver|kube-controller-manager|kube-scheduler)-[^/]+|minions/[^/]+"
    rb"|configmaps/kube-system/kube(?:adm|let)-config|daemonsets/kube-system/kube-proxy)"
)
_IMAGE = (ObjectField(2, "containers"), ObjectField(2, "image"))
_CONFIGURED_VERSION = re.compile(r"""(?m)^kubernetesVersion: ["']?([^\s"']+)""")
_SINGLE_BINARY = re.compile(r"\+(k3s|k0s)")


@dataclass(frozen=True, slots=True)
class MirrorPod:
    component: str
    node: str
    spec: ObjectBody

    @property
    def version(self) -> str:
        return image_version(self.spec.text(*_IMAGE))


@dataclass(slots=True)
class ClusterComponents:
    """Collects the records that match `COMPONENT_KEY_PARTS`. Encrypted and invalid objects are ignored.

    Attributes:
        kubelets: The version of each Node's kubelet, or an empty string if it is unknown.
        unreachable: The Nodes whose kubelets have stopped reporting.
        addresses: The name and the addresses of each control-plane Node.
        configured_version: The Kubernetes version in kubeadm's settings.
        kubelet_config: The KubeletConfiguration in kubeadm's settings.
    """

    prefixes: set[bytes] = field(default_factory=set)
    pods: list[MirrorPod] = field(default_factory=list)
    kubelets: dict[str, str] = field(default_factory=dict)
    unreachable: set[str] = field(default_factory=set)
    addresses: dict[str, set[str]] = field(default_factory=dict)
    configured_version: str = ""
    kubelet_config: str = ""
    proxy_image: str = ""
    _embedded_versions: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, records: Iterable[tuple[bytes, bytes | memoryview]]) -> ClusterComponents:
        components = cls()
        for key, record in records:
            components.add(key, record)
        return components

    @property
    def kubernetes_versions(self) -> tuple[str, ...]:
        """The versions of the API servers, oldest first. Empty if they are unknown, or if clusters share the data."""
        if len(self.prefixes) > 1:
            return ()
        fallback = self._embedded_versions or [self.configured_version]
        return self.versions_of("kube-apiserver") or sorted_versions(fallback)

    def versions_of(self, component: str) -> tuple[str, ...]:
        return sorted_versions(pod.version for pod in self.pods if pod.component == component)

    def pods_on(self, names: Collection[str]) -> list[MirrorPod]:
        """Return the mirror pods of the node that has any of these names or addresses."""
        return [pod for pod in self.pods if not self.addresses.get(pod.node, {pod.node}).isdisjoint(names)]

    def without_leftovers(self, restored_nodes: Iterable[Collection[str]]) -> ClusterComponents:
        """Omit the outdated mirror pods of nodes that are not restored. Each node is given as its names and addresses.

        A pod of a newer minor version is kept, because it may have written data that the other nodes cannot read.
        """
        by_node = [self.pods_on(names) for names in restored_nodes]
        restored = replace(self, pods=[pod for pods in by_node for pod in pods])

        def is_leftover(pod: MirrorPod) -> bool:
            versions = restored.versions_of(pod.component)
            if not versions or not pod.version or pod.version in versions:
                return False
            is_absent = all(by_node) or pod.node in self.unreachable or pod.node not in self.kubelets
            return is_absent and minor_number(pod.version) <= minor_number(versions[-1])

        return replace(self, pods=[pod for pod in self.pods if not is_leftover(pod)])

    def add(self, key: bytes, record: bytes | memoryview) -> None:
        if (match := _KEY.fullmatch(key)) is None:
            return
        with suppress(MalformedProtobuf):
            stored = read_object(key, KeyVersion.parse(record).value or b"")
            if stored is not None and stored.builtin_kind:
                self.prefixes.add(match[1])
                self._add_object(stored, component=(match[2] or b"").decode())

    def _add_object(self, stored: StoredObject, *, component: str) -> None:
        if stored.builtin_kind == "Pod":
            node = stored.name.removeprefix(f"{component}-")
            for spec in stored.body.parts(SPEC):
                if spec.text(ObjectField(10, "nodeName")) == node:  # Other pods have such names too, as in etcd-dr-*.
                    self.pods.append(MirrorPod(component, node, spec))
        elif stored.builtin_kind == "Node":
            self._add_node(stored)
        elif stored.builtin_kind == "DaemonSet":
            self.proxy_image = stored.body.text(SPEC, ObjectField(2, "template"), SPEC, *_IMAGE)
        else:
            entries = stored.body.entries(ObjectField(2, "data"))
            self.kubelet_config = entries.get("kubelet", self.kubelet_config)
            if match := _CONFIGURED_VERSION.search(entries.get("ClusterConfiguration", "")):
                self.configured_version = parse_version(match[1])

    def _add_node(self, node: StoredObject) -> None:
        version = node.body.text(STATUS, ObjectField(7, "nodeInfo"), ObjectField(7, "kubeletVersion"))
        self.kubelets[node.name] = parse_version(version)
        for condition in node.body.parts(STATUS, ObjectField(4, "conditions")):
            if (condition.text(ObjectField(1, "type")), condition.text(ObjectField(2, "status"))) == (
                "Ready",
                "Unknown",
            ):
                self.unreachable.add(node.name)
        if CONTROL_PLANE_ROLE.decode() in node.labels:
            addresses = node.body.texts(STATUS, ObjectField(5, "addresses"), ObjectField(2, "address"))
            self.addresses[node.name] = {node.name, *addresses}
            if _SINGLE_BINARY.search(version):  # The kubelet's binary also contains the API server.
                self._embedded_versions.add(version)
