"""Creates, reads and deletes a sample web shop: a namespace with more than 50 objects of 25 kinds.

shop_manifests.py defines the objects that a user would write. The controllers of the `kube_cluster` fixture create the
other objects. That cluster has no scheduler or kubelet, so tests call `settle` to mark pending pods as running.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.errors import ApiUnreachable, KubernetesError, ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject
from real.lost_objects import open_admin_api
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import is_ready_for_pods
from real.shop_manifests import FINALIZER, NEW_IMAGE, NODE, cluster_manifests, node_manifest, shop_manifests

_TIMEOUT_SECONDS = 90.0
_IGNORED_RESOURCES = {"events", "events.events.k8s.io", "ingresses.extensions"}
"""Events, and the second name under which Kubernetes 1.20 serves Ingresses."""


def fill_shop(server: KubeApiserver, namespace: str = "shop") -> None:
    """Create the namespace, and wait until its pods run, its Jobs are complete and its PVCs are bound.

    The Deployment `web` is rolled out twice. This function also creates a node, two volumes, a CRD and two classes,
    which are cluster-scoped and survive `delete_shop`.
    """
    server.make_namespace(namespace)
    add_node(server)
    with open_admin_api(server) as api:
        for manifest in cluster_manifests(namespace):
            with suppress(ResourceConflict):
                _create(api, manifest, namespace=None)
        wait_while(
            lambda: None if is_ready_for_pods(api.get, namespace, release=server.release) else "no token for pods yet"
        )
        created: dict[tuple[str, str], KubernetesObject] = {}
        for manifest in shop_manifests(namespace, release=server.release):
            for owner in manifest["metadata"].get("ownerReferences", []):
                parent = created[owner["kind"], owner["name"]]
                owner |= {"apiVersion": parent["apiVersion"], "uid": parent["metadata"]["uid"]}
            created[manifest["kind"], manifest["metadata"]["name"]] = _create(api, manifest, namespace=namespace)
        settle(server, namespace)
        containers = created["Deployment", "web"]["spec"]["template"]["spec"]["containers"]
        rollout = {"spec": {"template": {"spec": {"containers": [{**containers[0], "image": NEW_IMAGE}]}}}}
        api.merge(f"/apis/apps/v1/namespaces/{namespace}/deployments/web", rollout)
    settle(server, namespace)


def add_node(server: KubeApiserver) -> None:
    """Register the node for `settle`, and remove its taint as the node controller would."""
    with open_admin_api(server) as api:
        with suppress(ResourceConflict):  # Another test has registered the node.
            _create(api, node_manifest(), namespace=None)
        api.merge(f"/api/v1/nodes/{NODE}", {"spec": {"taints": None}})


def shop_objects(server: KubeApiserver, namespace: str = "shop") -> dict[tuple[str, str], KubernetesObject]:
    """Return all objects except Events, in the server's preferred versions.

    The keys are the full resource name and the object name, such as ("deployments.apps", "web").
    """
    objects: dict[tuple[str, str], KubernetesObject] = {}
    with open_admin_api(server) as api:
        for kind, path in _kinds(api).items():
            listed = api.get(path.format(namespace=namespace))
            for item in listed["items"]:
                # List items have no apiVersion or kind.
                typed_item = {"apiVersion": listed["apiVersion"], "kind": listed["kind"].removesuffix("List"), **item}
                objects[kind, item["metadata"]["name"]] = typed_item
    return objects


def delete_shop(server: KubeApiserver, namespace: str = "shop", *, seconds: float = _TIMEOUT_SECONDS) -> None:
    """Delete the namespace, and wait until it no longer exists.

    The controllers remove their own finalizers from PVCs and pods. This function removes the finalizer of Databases,
    which have no operator. It also finalizes the empty namespace, which would take the controller about 8 s.
    """
    with open_admin_api(server) as api:
        api.delete(f"/api/v1/namespaces/{namespace}")
        wait_while(lambda: _advance_deletion(api, namespace), seconds=seconds)


def settle(server: KubeApiserver, namespace: str = "shop") -> None:
    """Simulate the scheduler and kubelet until all workloads, PVCs, Services and token Secrets are ready."""
    with open_admin_api(server) as api:
        wait_while(lambda: _run_pods(api, namespace) or next(_unsettled(api, namespace), None))


def _run_pods(api: KubernetesApi, namespace: str) -> str | None:
    """Bind and start the pending pods. Return a reason to keep waiting if there were any."""
    pods = f"/api/v1/namespaces/{namespace}/pods"
    pending = [item for item in api.get(pods)["items"] if item["status"].get("phase") == "Pending"]
    for pod in pending:
        name = pod["metadata"]["name"]
        path = f"{pods}/{name}"
        with suppress(ResourceMissing, ResourceConflict):  # The pod's controller has deleted it.
            if "nodeName" not in pod["spec"]:
                api.create(f"{path}/binding", {"metadata": {"name": name}, "target": {"kind": "Node", "name": NODE}})
            api.merge(f"{path}/status", {"status": _status(pod)})
    return f"pod {pending[0]['metadata']['name']} was pending" if pending else None


def _status(pod: KubernetesObject) -> KubernetesObject:
    third_octet, fourth_octet, *_ = uuid.UUID(pod["metadata"]["uid"]).bytes
    address = f"198.18.{third_octet}.{fourth_octet}"  # RFC 2544 reserves this network for tests.
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    is_finished = pod["spec"]["restartPolicy"] == "Never"
    state = {"terminated": {"exitCode": 0, "finishedAt": now}} if is_finished else {"running": {"startedAt": now}}
    container_status = {"imageID": "", "ready": not is_finished, "restartCount": 0, "state": state}
    containers = pod["spec"]["containers"]
    conditions = {
        "PodScheduled": True,
        "Initialized": True,
        "ContainersReady": not is_finished,
        "Ready": not is_finished,
    }
    return {
        "phase": "Succeeded" if is_finished else "Running",
        "startTime": now,
        "hostIP": "192.0.2.1",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [
            {"type": name, "status": str(is_met), "lastTransitionTime": now} for name, is_met in conditions.items()
        ],
        "containerStatuses": [
            {"name": container["name"], "image": container["image"], **container_status} for container in containers
        ],
    }


_SETTLED: dict[str, Callable[[KubernetesObject, KubernetesObject], object]] = {
    "/apis/apps/v1/namespaces/{}/deployments": lambda spec, status: (
        spec["replicas"] == status.get("replicas") == status.get("updatedReplicas") == status.get("availableReplicas")
    ),
    "/apis/apps/v1/namespaces/{}/statefulsets": lambda spec, status: spec["replicas"] == status.get("readyReplicas"),
    "/apis/apps/v1/namespaces/{}/daemonsets": lambda _, status: (
        status["numberReady"] == status["desiredNumberScheduled"] > 0
    ),
    "/apis/batch/v1/namespaces/{}/jobs": lambda _, status: "completionTime" in status,
    "/api/v1/namespaces/{}/persistentvolumeclaims": lambda _, status: status.get("phase") == "Bound",
    "/api/v1/namespaces/{}/resourcequotas": lambda _, status: "used" in status,
}
"""Readiness checks by collection. Each check receives an object's spec and status."""


def _unsettled(api: KubernetesApi, namespace: str) -> Iterator[str]:
    for path, is_settled in _SETTLED.items():
        for item in api.get(path.format(namespace))["items"]:
            status = item.get("status", {})
            is_observed = status.get("observedGeneration", 0) >= item["metadata"].get("generation", 0)
            if not is_settled(item["spec"], status) or ("observedGeneration" in status and not is_observed):
                yield f"{path.rpartition('/')[2]} {item['metadata']['name']}: {status}"
    namespace_path = f"/api/v1/namespaces/{namespace}"
    with_endpoints = {
        item["metadata"]["name"] for item in api.get(f"{namespace_path}/endpoints")["items"] if item.get("subsets")
    }
    yield from (
        f"service {name} has no endpoints" for name in _names(api, f"{namespace_path}/services") - with_endpoints
    )
    for item in api.get(f"{namespace_path}/secrets")["items"]:
        if item["type"] == "kubernetes.io/service-account-token" and "token" not in item.get("data", {}):
            yield f"secret {item['metadata']['name']} has no token"


def _names(api: KubernetesApi, path: str) -> set[str]:
    return {item["metadata"]["name"] for item in api.get(path)["items"]}


def _advance_deletion(api: KubernetesApi, namespace: str) -> str | None:
    """Remove the finalizers that delay the deletion. Return the namespace's status, or None after it is deleted."""
    databases = f"/apis/shop.example/v1/namespaces/{namespace}/databases"
    with suppress(ResourceMissing):
        for item in api.get(databases)["items"]:
            if "deletionTimestamp" in item["metadata"] and FINALIZER in item["metadata"].get("finalizers", []):
                api.merge(f"{databases}/{item['metadata']['name']}", {"metadata": {"finalizers": None}})
    path = f"/api/v1/namespaces/{namespace}"
    with suppress(ResourceMissing, ResourceConflict):  # The controller finalized the namespace first.
        namespace_object = api.get(path)
        if not any(api.get(kind.format(namespace=namespace))["items"] for kind in _kinds(api).values()):
            api.replace(f"{path}/finalize", {**namespace_object, "spec": {}})
    with suppress(ResourceMissing):
        return str(api.get(path)["status"])
    return None


def _kinds(api: KubernetesApi) -> dict[str, str]:
    """Return the path of each kind that can be listed in a namespace, by its full name such as `deployments.apps`."""
    groups = [("", ["v1"])]
    groups += [
        (item["name"], [version["groupVersion"] for version in (item["preferredVersion"], *item["versions"])])
        for item in api.get("/apis")["groups"]
    ]
    paths: dict[str, str] = {}
    for group, versions in groups:
        for version in versions:
            root = _root(version)
            for item in api.get(root)["resources"]:
                name = f"{item['name']}.{group}".rstrip(".")
                if item["namespaced"] and "list" in item["verbs"] and name not in _IGNORED_RESOURCES:
                    paths.setdefault(name, f"{root}/namespaces/{{namespace}}/{item['name']}")
    return paths


def _create(api: KubernetesApi, manifest: KubernetesObject, *, namespace: str | None) -> KubernetesObject:
    """Create an object as soon as its kind is served, and set its status if the manifest has one."""
    namespace_path = f"/namespaces/{namespace}" if namespace else ""
    path = f"{_root(manifest['apiVersion'])}{namespace_path}/{_plural(manifest['kind'])}"
    created: list[KubernetesObject] = []
    # The path of a custom resource exists only shortly after its CRD is created.
    wait_while(lambda: created.append(api.create(path, manifest)))
    if "status" in manifest:
        api.merge(f"{path}/{manifest['metadata']['name']}/status", {"status": manifest["status"]})
    return {**created[0], "apiVersion": manifest["apiVersion"]}


def _plural(kind: str) -> str:
    name = kind.lower()
    if name.endswith("y"):
        return f"{name[:-1]}ies"
    return f"{name}es" if name.endswith("ss") else f"{name.removesuffix('s')}s"


def _root(api_version: str) -> str:
    return f"/apis/{api_version}" if "/" in api_version else f"/api/{api_version}"


def wait_while(reason_to_wait: Callable[[], str | None], *, seconds: float = _TIMEOUT_SECONDS) -> None:
    """Poll until the callback returns None instead of a reason to wait.

    Resources that are not served yet are retried.
    """
    end = time.monotonic() + seconds
    while True:
        try:
            reason: str | KubernetesError | None = reason_to_wait()
        except (ResourceMissing, ApiUnreachable) as error:  # ApiUnreachable: "storage is (re)initializing"
            reason = error
        if reason is None:
            return
        assert time.monotonic() < end, reason
        time.sleep(0.05)
