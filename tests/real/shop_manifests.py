"""The objects that people write for the namespace of shop.py, as data; each after those that it needs.

- `owner` names an object made before it; whoever creates the objects puts its uid in.
- A status is here only where no controller of Kubernetes writes it.
- What Kubernetes' controllers make of these objects (pods, endpoints, tokens) is not here.
"""

from __future__ import annotations

from typing import Any

from fakes.objects import document

Manifest = dict[str, Any]

NODE = "worker"
FINALIZER = "shop.example/storage"
"""On a Database: its operator, which does not exist, would give the storage back and take it off."""
NEW_IMAGE = "registry.shop.example/web:2"

_CUSTOM = "shop.example/v1"
_RBAC = "rbac.authorization.k8s.io/v1"
_NETWORK = "networking.k8s.io/v1"
_STORAGE = {"accessModes": ["ReadWriteOnce"], "storageClassName": "shop"}


def cluster_manifests(namespace: str) -> list[Manifest]:
    """Return what the namespace needs outside itself. The volumes are its own; all else may serve several."""
    return [
        _object("scheduling.k8s.io/v1", "PriorityClass", "shop", value=1000),
        _object("storage.k8s.io/v1", "StorageClass", "shop", provisioner="kubernetes.io/no-provisioner"),
        definition_manifest(),
        _volume(namespace, "media"),
        _volume(namespace, "data-store-0"),
    ]


def shop_manifests(namespace: str, *, release: tuple[int, int]) -> list[Manifest]:
    """Return the objects inside the namespace, for a server of this release."""
    inside = [*_settings(), *_rights(namespace), *_databases(), *_network()]
    return [*inside, *_workloads(namespace, release), *_limits(release)]


def _settings() -> list[Manifest]:
    login = {".dockerconfigjson": '{"auths": {}}'}
    return [
        _object("v1", "ConfigMap", "web", data={"currency": "EUR", "nginx.conf": "worker_processes 2;\n"}),
        _object("v1", "ConfigMap", "catalogue", data={"items": "tea,coffee"}, binaryData={"logo": "iVBORw0KGgo="}),
        _object("v1", "ConfigMap", "prices-2020", data={"tea": "3.20"}, immutable=True),
        _object("v1", "Secret", "payment", stringData={"key": "test-payment-key"}),
        _object("v1", "Secret", "signing", stringData={"key": "test-signing-key"}, immutable=True),
        _object("v1", "Secret", "tls", type="kubernetes.io/tls", stringData={"tls.crt": "", "tls.key": ""}),
        _object("v1", "Secret", "registry", type="kubernetes.io/dockerconfigjson", stringData=login),
    ]


def _rights(namespace: str) -> list[Manifest]:
    account = {"kind": "ServiceAccount", "name": "web", "namespace": namespace}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "web"}
    reads = {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "watch"]}
    named = {"kubernetes.io/service-account.name": "web"}
    return [
        _object("v1", "ServiceAccount", "web", imagePullSecrets=[{"name": "registry"}]),
        # One that somebody asked for; up to 1.23 each account has another that it got by itself.
        _object("v1", "Secret", "web-api", annotations=named, type="kubernetes.io/service-account-token"),
        _object(_RBAC, "Role", "web", rules=[reads]),
        _object(_RBAC, "RoleBinding", "web", subjects=[account], roleRef=role),
    ]


def _databases() -> list[Manifest]:
    """Return custom resources, what belongs to them, and one that belongs to something built in."""
    ready = {"phase": "Ready", "endpoint": "orders.shop.example:5432"}
    orders, catalog = "Database/orders", "ConfigMap/catalogue"
    return [
        _object(_CUSTOM, "Database", "orders", finalizers=[FINALIZER], spec={"sizeGiB": 20}, status=ready),
        _object(_CUSTOM, "Database", "search", owner=catalog, spec={"sizeGiB": 5}, status={"phase": "Failed"}),
        _object("v1", "ConfigMap", "orders-connection", owner=orders, data={"host": "orders.shop.example"}),
        # A password that an operator made up: nobody can make it again.
        _object("v1", "Secret", "orders-password", owner=orders, controls=True, stringData={"password": "test-only"}),
    ]


def _network() -> list[Manifest]:
    port = {"name": "http", "port": 80, "targetPort": 8080}
    web = {"app": "web"}
    backend = {"service": {"name": "web", "port": {"name": "http"}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    ledger = [{"addresses": [{"ip": "192.0.2.10"}], "ports": [{"name": "http", "port": 8080}]}]
    return [
        _object("v1", "Service", "web", spec={"selector": web, "ports": [port]}),
        _object("v1", "Service", "web-public", spec={"type": "NodePort", "selector": web, "ports": [port]}),
        _object("v1", "Service", "store", spec={"clusterIP": "None", "selector": {"app": "store"}, "ports": [port]}),
        _object("v1", "Service", "ledger", spec={"ports": [port]}),
        _object("v1", "Endpoints", "ledger", subsets=ledger),
        _object(_NETWORK, "Ingress", "web", spec={"rules": [{"host": "shop.example", "http": {"paths": paths}}]}),
        _object(_NETWORK, "NetworkPolicy", "web", spec={"podSelector": {"matchLabels": web}, "ingress": [{}]}),
    ]


def _workloads(namespace: str, release: tuple[int, int]) -> list[Manifest]:
    nightly = "batch/v1" if release >= (1, 21) else "batch/v1beta1"
    once = {"template": _pod("report", restartPolicy="Never")}
    yearly = {"schedule": "0 0 29 2 *", "jobTemplate": {"spec": once}}
    media = [{"name": "media", "persistentVolumeClaim": {"claimName": "media"}}]
    web = _pod("web", serviceAccountName="web", priorityClassName="shop", volumes=media)
    disks = [{"metadata": {"name": "data"}, "spec": _claim(namespace, "data-store-0")}]
    store = {"serviceName": "store", "volumeClaimTemplates": disks}
    return [
        _object("v1", "PersistentVolumeClaim", "media", spec=_claim(namespace, "media")),
        _object("apps/v1", "Deployment", "web", spec={"replicas": 2, **_selecting("web"), "template": web}),
        _object("v1", "Secret", "web-session", owner="Deployment/web", stringData={"key": "test-session-key"}),
        _object("apps/v1", "StatefulSet", "store", spec={**store, **_selecting("store"), "template": _pod("store")}),
        _object("apps/v1", "DaemonSet", "logs", spec={**_selecting("logs"), "template": _pod("logs")}),
        _object("batch/v1", "Job", "migrate", spec={"template": _pod("migrate", restartPolicy="Never")}),
        _object(nightly, "CronJob", "report", spec=yearly),
        # As `kubectl create job --from=cronjob/report` does.
        _object("batch/v1", "Job", "report-now", owner="CronJob/report", controls=True, spec=once),
        _object("v1", "Pod", "toolbox", spec=_pod("toolbox")["spec"]),
        _object("coordination.k8s.io/v1", "Lease", "web-leader", spec={"holderIdentity": "web-1"}),
    ]


def _limits(release: tuple[int, int]) -> list[Manifest]:
    """Return what judges other objects; a quota refuses them until its controller has counted what is there."""
    policy = "policy/v1" if release >= (1, 21) else "policy/v1beta1"
    web = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    scaled = {"scaleTargetRef": web, "minReplicas": 2, "maxReplicas": 5}
    memory = {"type": "Container", "default": {"memory": "256Mi"}}
    return [
        _object("autoscaling/v1", "HorizontalPodAutoscaler", "web", spec=scaled),
        _object(policy, "PodDisruptionBudget", "web", spec={"minAvailable": 1, **_selecting("web")}),
        _object("v1", "LimitRange", "memory", spec={"limits": [memory]}),
        _object("v1", "ResourceQuota", "shop", spec={"hard": {"pods": "40", "services.nodeports": "4"}}),
    ]


def _object(version: str, kind: str, name: str, *, owner: str = "", controls: bool = False, **fields: Any) -> Manifest:
    owner_kind, _, owner_name = owner.partition("/")
    owners = [{"kind": owner_kind, "name": owner_name, "controller": controls}] if owner else []
    return document(f"{version} {kind}/{name}", namespace="", labels={"shop": "yes"}, ownerReferences=owners, **fields)


def _pod(app: str, **spec: Any) -> Manifest:
    """Return a pod's template. Without a grace period it is gone once it is deleted, with no kubelet to say so."""
    container = {"name": app, "image": f"registry.shop.example/{app}:1", "resources": {"requests": {"cpu": "50m"}}}
    spec |= {"containers": [container], "terminationGracePeriodSeconds": 0}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def _selecting(app: str) -> Manifest:
    return {"selector": {"matchLabels": {"app": app}}}


def _claim(namespace: str, name: str) -> Manifest:
    """Return the spec of a claim for the volume that waits for it."""
    return {**_STORAGE, "resources": {"requests": {"storage": "1Gi"}}, "volumeName": f"{namespace}-{name}"}


def _volume(namespace: str, claim: str) -> Manifest:
    """Return a volume that waits for one claim and outlives it."""
    spec = {
        **_STORAGE,
        "capacity": {"storage": "1Gi"},
        "claimRef": {"namespace": namespace, "name": claim},
        "nfs": {"server": "192.0.2.20", "path": f"/{claim}"},
        "persistentVolumeReclaimPolicy": "Retain",
    }
    return _object("v1", "PersistentVolume", f"{namespace}-{claim}", spec=spec)


def node_manifest() -> Manifest:
    """Return the node that all pods run on."""
    size = {"cpu": "8", "memory": "32Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True", "reason": "KubeletReady"}
    addresses = [{"type": "InternalIP", "address": "192.0.2.1"}]
    status = {"capacity": size, "allocatable": size, "conditions": [ready], "addresses": addresses}
    return _object("v1", "Node", NODE, status=status)


def definition_manifest(group: str = "shop.example") -> Manifest:
    """Return the definition of Database, with what older forms of it have in other places: a default and a column."""
    fields = {"sizeGiB": {"type": "integer"}, "replicas": {"type": "integer", "default": 1}}
    spec = {"type": "object", "properties": fields}
    status = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}},
        "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": "Phase", "type": "string", "jsonPath": ".status.phase"}],
    }
    names = {"plural": "databases", "singular": "database", "kind": "Database", "listKind": "DatabaseList"}
    said = {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}
    return _object("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"databases.{group}", spec=said)
