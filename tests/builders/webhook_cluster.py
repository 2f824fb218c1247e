"""The objects of a cluster whose pod network is in the namespace `network`, and whose webhook is in `policy`."""

from __future__ import annotations

from typing import Any

POD_RULE = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE", "DELETE"]}
CONTAINERS = [{"name": "main", "image": "registry.invalid/main"}]
NETWORK_LABELS = {"app": "network"}
WEBHOOK_LABELS = {"app": "webhook", "sidecar.istio.io/inject": "false"}


def manifest(api_version: str, kind: str, path: str, *, labels: dict | None = None, **fields: Any) -> dict[str, Any]:
    namespace, _, name = path.rpartition("/")
    metadata = {"name": name, "labels": labels or {}} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


def selector(key: str, operator: str, *values: str) -> dict[str, Any]:
    return {"matchExpressions": [{"key": key, "operator": operator, "values": list(values)}]}


def except_namespaces(*names: str) -> dict[str, Any]:
    return selector("kubernetes.io/metadata.name", "NotIn", *names)


def webhook_configuration(kind: str = "ValidatingWebhookConfiguration", **changes: Any) -> dict[str, Any]:
    webhook = {
        "name": "pods.policy.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "failurePolicy": "Fail",
        "clientConfig": {"service": {"namespace": "policy", "name": "webhook"}},
        "rules": [POD_RULE],
        "namespaceSelector": except_namespaces("kube-system", "policy"),
    }
    return manifest("admissionregistration.k8s.io/v1", kind, "policy", webhooks=[webhook | changes])


def daemon_set(path: str, host_path: str) -> dict[str, Any]:
    pod = {
        "hostNetwork": True,
        "containers": CONTAINERS,
        "volumes": [{"name": "host", "hostPath": {"path": host_path}}],
    }
    return workload("DaemonSet", path, NETWORK_LABELS, pod)


def workload(kind: str, path: str, labels: dict[str, str], pod: dict[str, Any]) -> dict[str, Any]:
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return manifest("apps/v1", kind, path, spec=spec)


def cluster_objects(*, webhook_node: str = "worker") -> list[dict[str, Any]]:
    return [
        *(
            manifest("v1", "Namespace", name, labels={"kubernetes.io/metadata.name": name})
            for name in ("network", "policy", "monitoring")
        ),
        daemon_set("network/flannel", "/etc/cni/net.d"),
        daemon_set("monitoring/node-exporter", "/proc"),
        manifest("v1", "Service", "policy/webhook", spec={"selector": {"app": "webhook"}, "ports": [{"port": 8443}]}),
        workload("Deployment", "policy/webhook", WEBHOOK_LABELS, {"containers": CONTAINERS}),
        manifest(
            "discovery.k8s.io/v1",
            "EndpointSlice",
            "policy/webhook-1",
            labels={"kubernetes.io/service-name": "webhook"},
            addressType="IPv4",
            endpoints=[{"addresses": ["10.244.1.2"], "nodeName": webhook_node}],
        ),
    ]
