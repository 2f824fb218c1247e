"""Finds the old API endpoint in ConfigMaps and pod templates, and replaces it where its meaning is certain.

A CNI plugin that replaces kube-proxy cannot use the `kubernetes` Service. Cilium and Calico set client-go's variables
instead, and kube-router has a kubeconfig. In any other setting, the address could also be a token issuer, or another
service on the old machine, so it is only reported.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from etcd_dr.domain.kubeadm.cluster_records import POD_TEMPLATES, WORKLOAD_COLLECTIONS
from etcd_dr.domain.kubeadm.settings import (
    CLUSTER_INFO,
    KUBE_PROXY,
    KUBEADM_CONFIG,
    endpoint_host,
    mentions_host,
    replace_server,
)
from etcd_dr.domain.members.urls import is_loopback
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import NAME, SPEC, StoredObject

SEARCHED_COLLECTIONS = {
    b"/configmaps/": "/api/v1/configmaps",
    **WORKLOAD_COLLECTIONS,
    b"/cronjobs/": "/apis/batch/v1/cronjobs",
}
_KUBEADM_OBJECTS = {f"ConfigMap {name}" for name in (KUBEADM_CONFIG, CLUSTER_INFO, KUBE_PROXY)}
_HOST_VARIABLE = "KUBERNETES_SERVICE_HOST"
_PORT_VARIABLE = "KUBERNETES_SERVICE_PORT"
_DATA = ObjectField(2, "data")
_ENV = ObjectField(7, "env")


@dataclass(frozen=True, slots=True)
class EndpointReference:
    """An object that names the old endpoint. It can have both known settings and other mentions."""

    stored: StoredObject
    has_known_settings: bool
    has_other_mentions: bool

    @property
    def label(self) -> str:
        return f"{self.stored.kind} {self.stored.namespace}/{self.stored.name}"


@dataclass(frozen=True, slots=True)
class EndpointChange:
    """The old and the new `HOST:PORT` of the API."""

    old: str
    new: str

    def find_references(self, objects: Iterable[StoredObject]) -> Iterator[EndpointReference]:
        """Yield the references outside kubeadm's own ConfigMaps. A proxy on each node keeps its address."""
        if is_loopback(f"https://{self.old}"):
            return
        old_host = endpoint_host(self.old)
        outdated = self.old if old_host == endpoint_host(self.new) else old_host
        for stored in objects:
            settings = [stored.body.entries(_DATA)] if stored.builtin_kind == "ConfigMap" else []
            texts: list[str] = []
            for container in _containers(stored):
                settings.append(_variables(container))
                texts += container.texts(ObjectField(3, "command")) + container.texts(ObjectField(4, "args"))
            updated = [self._update(values) for values in settings]
            texts += (value for values in updated for value in values.values())
            is_mentioned = any(outdated in text and mentions_host(text, outdated) for text in texts)
            reference = EndpointReference(stored, updated != settings, is_mentioned)
            if (reference.has_known_settings or is_mentioned) and reference.label not in _KUBEADM_OBJECTS:
                yield reference

    def apply(self, listed: StoredObject) -> StoredObject:
        """Return a JSON object with the new endpoint in its known settings."""
        document: dict[str, Any] = deepcopy(listed.body.content)
        changed = listed.with_body(ObjectBody(document))
        if listed.builtin_kind == "ConfigMap":
            document["data"] = self._update(document["data"])
        for container in _containers(changed):
            before = _variables(container)
            after = self._update(before)
            for variable in container.content.get("env") or ():
                if after[variable["name"]] != before[variable["name"]]:
                    variable["value"] = after[variable["name"]]
        return changed

    def _update(self, values: Mapping[str, str]) -> dict[str, str]:
        updated = {name: replace_server(value, self.old, self.new) for name, value in values.items()}
        port = values.get(_PORT_VARIABLE, "")
        if values.get(_HOST_VARIABLE) == endpoint_host(self.old) and port in ("", self.old.rpartition(":")[2]):
            updated[_HOST_VARIABLE] = endpoint_host(self.new)
            if port:
                updated[_PORT_VARIABLE] = self.new.rpartition(":")[2]
        return updated


def _containers(stored: StoredObject) -> Iterator[ObjectBody]:
    if template := POD_TEMPLATES.get(stored.builtin_kind):
        for field in (ObjectField(20, "initContainers"), ObjectField(2, "containers")):
            yield from stored.body.parts(*template, SPEC, field)


def _variables(container: ObjectBody) -> dict[str, str]:
    return {variable.text(NAME): variable.text(ObjectField(2, "value")) for variable in container.parts(_ENV)}
