"""Predicts which admission webhooks would block the writes that make those webhooks reachable.

An API server cannot call a webhook behind a Service in four situations:

- No control-plane node has survived. The first machine has no pod network until the network's DaemonSet has a pod on it.
- All pods of the webhook ran on lost machines, including a control-plane node. A replacement can start on a new one.
- All pods of the webhook ran on lost workers. It stays down during the entire recovery, and while new workers join.
- All pods of the webhook run on workers that cannot connect to the new control plane. The pods leave the Service when
  Kubernetes marks those workers as unreachable.

If such a webhook fails closed and matches a write that would end the situation, the cluster cannot recover.
The matching rules are those of k8s.io/apiserver, pkg/admission/plugin/webhook/predicates.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain

from etcd_dr.domain.kubeadm.cluster_records import POD_TEMPLATES, ClusterRecords
from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.relaxed_webhooks import CONDITION_NAME, WebhookExemption, condition_names
from etcd_dr.domain.objects.stored import LABELS, METADATA, SPEC, StoredObject
from etcd_dr.domain.stale_state import WEBHOOK_KINDS

_SERVICE = (ObjectField(2, "clientConfig"), ObjectField(1, "service"))
_TEMPLATE = POD_TEMPLATES["DaemonSet"]
_MIRROR_POD_LABELS = {"component": "kube-apiserver", "tier": "control-plane"}
_RBAC = "rbac.authorization.k8s.io"


@dataclass(frozen=True, slots=True)
class _Write:
    """A request that the recovery depends on. `labels` is None if the object's labels are unknown."""

    operation: str
    resource: str
    namespace: str = ""
    group: str = ""
    labels: Mapping[str, str] | None = None
    is_required: bool = True
    is_for_workers: bool = False


@dataclass(frozen=True, slots=True)
class _Webhook:
    configuration: StoredObject
    body: ObjectBody

    @property
    def service(self) -> tuple[str, str]:
        return self.body.text(*_SERVICE, ObjectField(1, "namespace")), self.body.text(*_SERVICE, ObjectField(2, "name"))

    def matches(self, write: _Write, namespace_labels: Mapping[str, str] | None) -> bool | None:
        """Return whether the API server calls the webhook for a write, or None if that cannot be determined."""
        if not any(_rule_matches(rule, write) for rule in self.body.parts(ObjectField(3, "rules"))):
            return False
        kind = self.configuration.kind
        object_selector = ObjectField(11 if kind.startswith("Mutating") else 10, "objectSelector")
        results = [_selects(self.body.parts(object_selector), write.labels)]
        if write.namespace:
            results.append(_selects(self.body.parts(ObjectField(5, "namespaceSelector")), namespace_labels))
        if False in results:
            return False
        conditions = set(condition_names(kind, self.body))
        return None if None in results or conditions - {CONDITION_NAME} else True


def predict_deadlocks(
    records: ClusterRecords,
    *,
    lost_nodes: Collection[str],
    is_total_loss: bool,
    needs_network_pods: bool,
    lost_workers: Collection[str] = (),
    disconnects_workers: bool = False,
    has_joins: bool = False,
    updated_objects: Iterable[StoredObject] = (),
) -> list[WebhookExemption]:
    """Return the narrowest exemptions with which the recovery can finish, and new workers can join.

    `lost_nodes` are the control-plane Nodes that the recovery deletes. `needs_network_pods` is false if the first machine
    takes over the pods of an old Node, and can then reach the workers. `has_joins` is true if more machines follow it.
    `updated_objects` get the new API endpoint. `disconnects_workers` is true if the endpoint or the CA changes.
    """
    namespaces = {namespace.name: namespace.labels for namespace in records.of_kind("Namespace")}
    network = list(_network_writes(records))
    startup = list(_startup_writes()) if is_total_loss else []
    for stored in updated_objects:
        is_network = any(write.namespace == stored.namespace for write in network)
        startup.append(_Write("UPDATE", stored.resource, stored.namespace, stored.group, stored.labels, is_network))
    new_node = [*_join_writes(), *network]
    mirror_pod = _Write("CREATE", "pods", "kube-system", labels=_MIRROR_POD_LABELS)
    new_machines = [*new_node, mirror_pod] if needs_network_pods or has_joins else []
    # A worker that is still ready may stay so, because the old endpoint may work, or the worker may use a local proxy.
    disconnected = {node.name: node for node in records.nodes if disconnects_workers and not node.is_control_plane}
    lost_workers = {*lost_workers, *(name for name, node in disconnected.items() if node.is_unreachable)}
    node_addresses = {address for node in records.nodes for address in node.addresses}
    webhooks = [(webhook, _find_backends(records, *webhook.service)) for webhook in _closed_webhooks(records)]
    gone = {*lost_nodes, *lost_workers}
    webhooks_down = [webhook for webhook, backends in webhooks if gone.issuperset(backends.values())]
    services_down = {webhook.service for webhook in webhooks_down}
    restarts = {service: list(_restart_writes(records, *service)) for service in services_down}

    exemptions = []
    for webhook, backends in webhooks:
        writes: list[_Write] = []
        is_on_pod_network = all(node and address not in node_addresses for address, node in backends.items())
        if is_total_loss and is_on_pod_network and network:
            writes += [*startup, *network, _Write("CREATE", "nodes")] if needs_network_pods else _optional(startup)
        if webhook in webhooks_down:
            own_restart = restarts[webhook.service]
            writes += (*startup, _Write("DELETE", "nodes", is_required=bool(lost_nodes)))
            others = (other for other in webhooks_down if other.service != webhook.service)
            if any(_exempt(other, own_restart, namespaces) for other in others):  # They may wait for each other.
                writes += _optional(chain.from_iterable(restarts.values()))
            if backends and all(node in lost_workers for node in backends.values()):
                writes += (replace(write, is_for_workers=True) for write in _optional([*new_node, *own_restart]))
                writes += new_machines
            else:
                writes += (*own_restart, *_optional(_join_writes() if backends else new_node))
        elif gone.union(disconnected).issuperset(backends.values()):
            writes += _optional([*startup, _Write("DELETE", "nodes"), *new_machines])
        if exemption := _exempt(webhook, writes, namespaces):
            exemptions.append(exemption)
    return exemptions


def find_webhook_nodes(records: ClusterRecords) -> set[str]:
    """Return the Nodes that run a pod of a fail-closed webhook."""
    services = {webhook.service for webhook in _closed_webhooks(records)}
    return {node for service in services for node in _find_backends(records, *service).values()}


def _optional(writes: Iterable[_Write]) -> list[_Write]:
    return [replace(write, is_required=False) for write in writes]


def _exempt(
    webhook: _Webhook, writes: Iterable[_Write], namespaces: Mapping[str, Mapping[str, str]]
) -> WebhookExemption | None:
    results = [(write, webhook.matches(write, namespaces.get(write.namespace))) for write in writes]
    scopes = {(write.resource.partition("/")[0], write.namespace) for write, result in results if result is not False}
    if not scopes:
        return None
    return WebhookExemption(
        kind=webhook.configuration.kind,
        configuration=webhook.configuration.name,
        webhook=webhook.body.text(ObjectField(1, "name")),
        scopes=tuple(sorted(scopes)),
        is_required=any(result and write.is_required for write, result in results),
        blocks_workers=any(result and write.is_for_workers for write, result in results),
    )


def _closed_webhooks(records: ClusterRecords) -> Iterator[_Webhook]:
    for configuration in records.of_kind(*WEBHOOK_KINDS):
        for body in configuration.body.parts(ObjectField(2, "webhooks")):
            webhook = _Webhook(configuration, body)
            service = _find_service(records, *webhook.service)
            is_external = service is not None and service.body.text(SPEC, ObjectField(4, "type")) == "ExternalName"
            if body.text(ObjectField(4, "failurePolicy")) == "Fail" and body.has(*_SERVICE) and not is_external:
                yield webhook


def _find_service(records: ClusterRecords, namespace: str, name: str) -> StoredObject | None:
    services = records.of_kind("Service")
    return next((service for service in services if (service.namespace, service.name) == (namespace, name)), None)


def _find_backends(records: ClusterRecords, namespace: str, service: str) -> dict[str, str]:
    """Map each address of a Service to its Node, or to an empty string if the address is outside the cluster."""
    backends = {}
    for stored in records.of_kind("EndpointSlice"):
        if (stored.namespace, stored.labels.get("kubernetes.io/service-name")) == (namespace, service):
            for endpoint in stored.body.parts(ObjectField(2, "endpoints")):
                backends[endpoint.text(ObjectField(1, "addresses"))] = endpoint.text(ObjectField(6, "nodeName"))
    return backends


def _network_writes(records: ClusterRecords) -> Iterator[_Write]:
    """Yield the writes that start kube-proxy, and the DaemonSets that install a CNI plugin or its configuration."""
    for daemon_set in records.of_kind("DaemonSet"):
        volumes = daemon_set.body.parts(*_TEMPLATE, SPEC, ObjectField(1, "volumes"))
        paths = [_embedded(volume, 2).text(ObjectField(1, "hostPath"), ObjectField(1, "path")) for volume in volumes]
        is_network = daemon_set.name == "kube-proxy" or any("/cni" in path for path in paths)
        if is_network and daemon_set.body.is_true(*_TEMPLATE, SPEC, ObjectField(11, "hostNetwork")):
            yield from _pod_writes(daemon_set.namespace, daemon_set.body.entries(*_TEMPLATE, METADATA, LABELS))


def _restart_writes(records: ClusterRecords, namespace: str, name: str) -> Iterator[_Write]:
    """Yield the writes that replace the pods of a Service."""
    service = _find_service(records, namespace, name)
    if service is None:
        return
    selector = service.body.entries(SPEC, ObjectField(2, "selector"))
    workloads = (stored for stored in records.of_kind(*POD_TEMPLATES) if stored.namespace == namespace)
    templates = (stored.body.entries(*POD_TEMPLATES[stored.kind], METADATA, LABELS) for stored in workloads)
    selected: list[dict[str, str] | None] = [pod for pod in templates if selector and selector.items() <= pod.items()]
    for labels in selected or [None]:
        yield _Write("DELETE", "pods", namespace, labels=labels)
        yield from _pod_writes(namespace, labels)
    yield _Write("UPDATE", "endpointslices", namespace, "discovery.k8s.io", service.labels)


def _pod_writes(namespace: str, labels: Mapping[str, str] | None) -> Iterator[_Write]:
    yield _Write("CREATE", "pods", namespace, labels=labels)
    yield _Write("CREATE", "pods/binding", namespace, labels={})
    yield _Write("CREATE", "serviceaccounts/token", namespace, labels={})


def _startup_writes() -> Iterator[_Write]:
    """Yield the writes of `kubeadm init` and of the control plane, which precede the deletion of the lost Nodes."""
    for operation in ("CREATE", "UPDATE"):
        for namespace in ("kube-system", "kube-public"):
            for resource, group in (("configmaps", ""), ("roles", _RBAC), ("rolebindings", _RBAC)):
                yield _Write(operation, resource, namespace, group, labels={})
        for resource in ("clusterroles", "clusterrolebindings"):
            yield _Write(operation, resource, group=_RBAC, labels={})
        for resource, group in (("endpoints", ""), ("endpointslices", "discovery.k8s.io")):
            yield _Write(operation, resource, "default", group, labels={}, is_required=False)
        yield _Write(operation, "leases", "kube-system", "coordination.k8s.io", {}, is_required=operation == "UPDATE")
    yield _Write("CREATE", "nodes", is_required=False)
    yield from _node_setup_writes()


def _join_writes() -> Iterator[_Write]:
    """Yield the writes of `kubeadm token create`, `kubeadm join` and a new kubelet."""
    yield from _node_setup_writes()
    yield _Write("UPDATE", "configmaps", "kube-public", labels={})  # The token's signature in cluster-info
    yield _Write("CREATE", "certificatesigningrequests", group="certificates.k8s.io", labels={})
    yield _Write("CREATE", "nodes")
    yield _Write("CREATE", "csinodes", group="storage.k8s.io", labels={})
    yield _Write("CREATE", "leases", "kube-node-lease", "coordination.k8s.io", labels={})


def _node_setup_writes() -> Iterator[_Write]:
    yield _Write("CREATE", "secrets", "kube-system", labels={})  # The bootstrap token
    yield _Write("UPDATE", "nodes")
    yield _Write("UPDATE", "nodes/status")
    yield _Write("UPDATE", "leases", "kube-node-lease", "coordination.k8s.io", labels={})


def _embedded(body: ObjectBody, number: int) -> ObjectBody:
    """Return an embedded Go struct, which is a nested message in protobuf, but is inlined in JSON."""
    return body if body.is_json else next(body.parts(ObjectField(number, "")), ObjectBody(b""))


def _rule_matches(rule_with_operations: ObjectBody, write: _Write) -> bool:
    rule = _embedded(rule_with_operations, 2)
    resource, _, subresource = write.resource.partition("/")
    patterns = (pattern.partition("/") for pattern in rule.texts(ObjectField(3, "resources")))
    return (
        not {"*", write.operation}.isdisjoint(rule_with_operations.texts(ObjectField(1, "operations")))
        and not {"*", write.group}.isdisjoint(rule.texts(ObjectField(1, "apiGroups")))
        and not {"*", "v1"}.isdisjoint(rule.texts(ObjectField(2, "apiVersions")))
        and rule.text(ObjectField(4, "scope")) != ("Cluster" if write.namespace else "Namespaced")
        and any(name in ("*", resource) and sub in ("*", subresource) for name, _, sub in patterns)
    )


def _selects(selectors: Iterable[ObjectBody], labels: Mapping[str, str] | None) -> bool | None:
    """Evaluate a label selector, which may be absent. Return None if the result depends on unknown labels."""
    requirements: list[tuple[str, str, Collection[str]]] = []
    for selector in selectors:
        requirements += ((key, "In", [value]) for key, value in selector.entries(ObjectField(1, "matchLabels")).items())
        for entry in selector.parts(ObjectField(2, "matchExpressions")):
            operator = entry.text(ObjectField(2, "operator"))
            requirements.append((entry.text(ObjectField(1, "key")), operator, entry.texts(ObjectField(3, "values"))))
    if labels is None:
        return None if requirements else True
    return all(
        (labels.get(key) in values if values else key in labels) == (operator in ("In", "Exists"))
        for key, operator, values in requirements
    )
