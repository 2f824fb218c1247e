"""The manifests of the sample namespace in shop.py, in dependency order.

- `owner` refers to an earlier object as KIND/NAME. `fill_shop` adds the UID.
- A manifest has a status only if no Kubernetes controller writes one.
- Objects that controllers generate (pods, endpoints and tokens) are not listed.
"""

from __future__ import annotations

from typing import Any

from fakes.objects import document

Manifest = dict[str, Any]

NODE = "worker"
FINALIZER = "shop.example/storage"
"""The finalizer of a Database. A real operator would release the storage and then remove it."""
NEW_IMAGE = "registry.shop.example/web:2"

_CUSTOM = "shop.example/v1"
_RBAC = "rbac.authorization.k8s.io/v1"
_NETWORK = "networking.k8s.io/v1"
_STORAGE = {"accessModes": ["ReadWriteOnce"], "storageClassName": "shop"}


def cluster_manifests(namespace: str) -> list[Manifest]:
    """Return the cluster-scoped dependencies. All except the volumes can be shared between namespaces."""
    return [
        _object("scheduling.k8s.io/v1", "PriorityClass", "shop", value=1000),
        _object("storage.k8s.io/v1", "StorageClass", "shop", provisioner="kubernetes.io/no-provisioner"),
        definition_manifest(),
        _volume(namespace, "media"),
        _volume(namespace, "data-store-0"),
    ]


def shop_manifests(namespace: str, *, release: tuple[int, int]) -> list[Manifest]:
    """Return the objects inside the namespace, for a server of this release."""
    dependencies = [*_settings(), *_access_control(namespace), *_databases(), *_network()]
    return [*dependencies, *_workloads(namespace, release), *_limits(release)]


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


def _access_control(namespace: str) -> list[Manifest]:
    account = {"kind": "ServiceAccount", "name": "web", "namespace": namespace}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "web"}
    reads = {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "watch"]}
    annotations = {"kubernetes.io/service-account.name": "web"}
    return [
        _object("v1", "ServiceAccount", "web", imagePullSecrets=[{"name": "registry"}]),
        # A manually requested token. Up to Kubernetes 1.23, each account also gets one automatically.
        _object("v1", "Secret", "web-api", annotations=annotations, type="kubernetes.io/service-account-token"),
        _object(_RBAC, "Role", "web", rules=[reads]),
        _object(_RBAC, "RoleBinding", "web", subjects=[account], roleRef=role),
    ]


def _databases() -> list[Manifest]:
    """Return custom resources and their dependents. One custom resource is owned by a built-in object."""
    ready = {"phase": "Ready", "endpoint": "orders.shop.example:5432"}
    orders = "Database/orders"
    catalog = "ConfigMap/catalogue"
    return [
        _object(_CUSTOM, "Database", "orders", finalizers=[FINALIZER], spec={"sizeGiB": 20}, status=ready),
        _object(_CUSTOM, "Database", "search", owner=catalog, spec={"sizeGiB": 5}, status={"phase": "Failed"}),
        _object("v1", "ConfigMap", "orders-connection", owner=orders, data={"host": "orders.shop.example"}),
        # A generated password, which cannot be recreated.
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
    cron_job_version = "batch/v1" if release >= (1, 21) else "batch/v1beta1"
    job_spec = {"template": _pod("report", restartPolicy="Never")}
    cron_job_spec = {"schedule": "0 0 29 2 *", "jobTemplate": {"spec": job_spec}}
    media = [{"name": "media", "persistentVolumeClaim": {"claimName": "media"}}]
    web = _pod("web", serviceAccountName="web", priorityClassName="shop", volumes=media)
    disks = [{"metadata": {"name": "data"}, "spec": _claim(namespace, "data-store-0")}]
    store = {"serviceName": "store", "volumeClaimTemplates": disks}
    return [
        _object("v1", "PersistentVolumeClaim", "media", spec=_claim(namespace, "media")),
        _object("apps/v1", "Deployment", "web", spec={"replicas": 2, **_selector("web"), "template": web}),
        _object("v1", "Secret", "web-session", owner="Deployment/web", stringData={"key": "test-session-key"}),
        _object("apps/v1", "StatefulSet", "store", spec={**store, **_selector("store"), "template": _pod("store")}),
        _object("apps/v1", "DaemonSet", "logs", spec={**_selector("logs"), "template": _pod("logs")}),
        _object("batch/v1", "Job", "migrate", spec={"template": _pod("migrate", restartPolicy="Never")}),
        _object(cron_job_version, "CronJob", "report", spec=cron_job_spec),
        # As `kubectl create job --from=cronjob/report` does.
        _object("batch/v1", "Job", "report-now", owner="CronJob/report", controls=True, spec=job_spec),
        _object("v1", "Pod", "toolbox", spec=_pod("toolbox")["spec"]),
        _object("coordination.k8s.io/v1", "Lease", "web-leader", spec={"holderIdentity": "web-1"}),
    ]


def _limits(release: tuple[int, int]) -> list[Manifest]:
    """Return the policy objects. They come last, because a new quota rejects objects until usage is counted."""
    policy = "policy/v1" if release >= (1, 21) else "policy/v1beta1"
    web = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    scaled = {"scaleTargetRef": web, "minReplicas": 2, "maxReplicas": 5}
    memory = {"type": "Container", "default": {"memory": "256Mi"}}
    return [
        _object("autoscaling/v1", "HorizontalPodAutoscaler", "web", spec=scaled),
        _object(policy, "PodDisruptionBudget", "web", spec={"minAvailable": 1, **_selector("web")}),
        _object("v1", "LimitRange", "memory", spec={"limits": [memory]}),
        _object("v1", "ResourceQuota", "shop", spec={"hard": {"pods": "40", "services.nodeports": "4"}}),
    ]


def _object(version: str, kind: str, name: str, *, owner: str = "", controls: bool = False, **fields: Any) -> Manifest:
    owner_kind, _, owner_name = owner.partition("/")
    owners = [{"kind": owner_kind, "name": owner_name, "controller": controls}] if owner else []
    return document(
        f"{kind}/{name}", apiVersion=version, namespace="", labels={"shop": "yes"}, ownerReferences=owners, **fields
    )


def _pod(app: str, **spec: Any) -> Manifest:
    """Return a pod template without a grace period, so that deleting the pod needs no kubelet."""
    container = {"name": app, "image": f"registry.shop.example/{app}:1", "resources": {"requests": {"cpu": "50m"}}}
    spec |= {"containers": [container], "terminationGracePeriodSeconds": 0}
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def _selector(app: str) -> Manifest:
    return {"selector": {"matchLabels": {"app": app}}}


def _claim(namespace: str, name: str) -> Manifest:
    """Return the spec of a PVC for its reserved volume."""
    return {**_STORAGE, "resources": {"requests": {"storage": "1Gi"}}, "volumeName": f"{namespace}-{name}"}


def _volume(namespace: str, claim: str) -> Manifest:
    """Return a volume that is reserved for one PVC and outlives it."""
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
    """Return the Database CRD. It has a default and a printer column, which older CRD versions store elsewhere."""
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
    definition = {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}
    return _object("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"databases.{group}", spec=definition)
