"""A namespace with more than fifty objects of 25 kinds, as a real shop has them, for tests that lose and restore it.

- `fill_shop` makes it, `shop_objects` shows all of it, `delete_shop` loses it. What people write is in
  shop_manifests.py; the rest is made by the controllers of the `kube_cluster` that it needs.
- There is no scheduler and no kubelet: `settle` does their part for the pods of any namespace, while it is called and no
  longer. A test that restores workloads calls it to see them run again.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.errors import ApiUnreachable, KubernetesError, ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject
from real.lost_objects import administrator
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import takes_pods
from real.shop_manifests import FINALIZER, NEW_IMAGE, NODE, cluster_manifests, node_manifest, shop_manifests

_SECONDS = 90.0
_LEFT_OUT = {"events", "events.events.k8s.io", "ingresses.extensions"}
"""Events, and what 1.20 serves under a second name."""


def fill_shop(server: KubeApiserver, namespace: str = "shop") -> None:
    """Make the namespace and return once all of it is as it should be: pods run, jobs are done, claims are bound.

    The Deployment `web` has been rolled out twice. Outside the namespace there are a node, two volumes, a definition and
    two classes, which `delete_shop` leaves alone.
    """
    server.make_namespace(namespace)
    add_node(server)
    with administrator(server) as api:
        for manifest in cluster_manifests(namespace):
            with suppress(ResourceConflict):
                _create(api, manifest, namespace=None)
        wait_while(lambda: None if takes_pods(api.get, namespace, release=server.release) else "no token for pods yet")
        made: dict[tuple[str, str], KubernetesObject] = {}
        for manifest in shop_manifests(namespace, release=server.release):
            for owner in manifest["metadata"].get("ownerReferences", []):
                found = made[owner["kind"], owner["name"]]
                owner |= {"apiVersion": found["apiVersion"], "uid": found["metadata"]["uid"]}
            made[manifest["kind"], manifest["metadata"]["name"]] = _create(api, manifest, namespace=namespace)
        settle(server, namespace)
        containers = made["Deployment", "web"]["spec"]["template"]["spec"]["containers"]
        rollout = {"spec": {"template": {"spec": {"containers": [{**containers[0], "image": NEW_IMAGE}]}}}}
        api.merge(f"/apis/apps/v1/namespaces/{namespace}/deployments/web", rollout)
    settle(server, namespace)


def add_node(server: KubeApiserver) -> None:
    """Register the node that `settle` runs pods on, and take its taint off, as the controller for nodes would."""
    with administrator(server) as api:
        with suppress(ResourceConflict):  # another shop of this server has it already
            _create(api, node_manifest(), namespace=None)
        api.merge(f"/api/v1/nodes/{NODE}", {"spec": {"taints": None}})


def shop_objects(server: KubeApiserver, namespace: str = "shop") -> dict[tuple[str, str], KubernetesObject]:
    """Return all objects of the namespace but Events, by kubectl's full name of their kind and their own name.

    Such as ("deployments.apps", "web") and ("configmaps", "web"); each in the version that the server prefers.
    """
    found: dict[tuple[str, str], KubernetesObject] = {}
    with administrator(server) as api:
        for kind, path in _kinds(api).items():
            listed = api.get(path.format(namespace=namespace))
            for each in listed["items"]:
                # The objects in a list do not say what they are.
                whole = {"apiVersion": listed["apiVersion"], "kind": listed["kind"].removesuffix("List"), **each}
                found[kind, each["metadata"]["name"]] = whole
    return found


def delete_shop(server: KubeApiserver, namespace: str = "shop", *, seconds: float = _SECONDS) -> None:
    """Delete the namespace and return once it is gone, at most so many seconds later.

    Kubernetes' controllers take off the finalizers that they put on claims and pods. That of Databases is taken off
    here, in the place of their operator, once they are being deleted. So is that of the namespace once nothing is left in
    it: its controller would look again after some eight seconds.
    """
    with administrator(server) as api:
        api.delete(f"/api/v1/namespaces/{namespace}")
        wait_while(lambda: _remains(api, namespace), seconds=seconds)


def settle(server: KubeApiserver, namespace: str = "shop") -> None:
    """Bind the pods of a namespace and say that they run, those of Jobs that they are done, until nothing is left to do.

    Returns once all workloads, claims, services and token Secrets in it are as they should be.
    """
    with administrator(server) as api:
        wait_while(lambda: _run_pods(api, namespace) or next(_unsettled(api, namespace), None))


def _run_pods(api: KubernetesApi, namespace: str) -> str | None:
    """Do for each pending pod what the scheduler and the kubelet would, and return the name of one that was."""
    pods = f"/api/v1/namespaces/{namespace}/pods"
    pending = [each for each in api.get(pods)["items"] if each["status"].get("phase") == "Pending"]
    for pod in pending:
        name = pod["metadata"]["name"]
        path = f"{pods}/{name}"
        with suppress(ResourceMissing, ResourceConflict):  # its controller has deleted it since
            if "nodeName" not in pod["spec"]:
                api.create(f"{path}/binding", {"metadata": {"name": name}, "target": {"kind": "Node", "name": NODE}})
            api.merge(f"{path}/status", {"status": _status(pod)})
    return f"pod {pending[0]['metadata']['name']} was pending" if pending else None


def _status(pod: KubernetesObject) -> KubernetesObject:
    one, other, *_ = uuid.UUID(pod["metadata"]["uid"]).bytes
    address = f"198.18.{one}.{other}"  # a network for tests (RFC 2544), where nobody listens
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    is_done = pod["spec"]["restartPolicy"] == "Never"
    state = {"terminated": {"exitCode": 0, "finishedAt": now}} if is_done else {"running": {"startedAt": now}}
    runs = {"imageID": "", "ready": not is_done, "restartCount": 0, "state": state}
    containers = pod["spec"]["containers"]
    conditions = {"PodScheduled": True, "Initialized": True, "ContainersReady": not is_done, "Ready": not is_done}
    return {
        "phase": "Succeeded" if is_done else "Running",
        "startTime": now,
        "hostIP": "192.0.2.1",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "conditions": [
            {"type": name, "status": str(is_met), "lastTransitionTime": now} for name, is_met in conditions.items()
        ],
        "containerStatuses": [{"name": each["name"], "image": each["image"], **runs} for each in containers],
    }


_SETTLED: dict[str, Callable[[KubernetesObject, KubernetesObject], object]] = {
    "/apis/apps/v1/namespaces/{}/deployments": lambda spec, status: (
        spec["replicas"] == status.get("replicas") == status.get("updatedReplicas") == status.get("availableReplicas")
    ),
    "/apis/apps/v1/namespaces/{}/statefulsets": lambda spec, status: spec["replicas"] == status.get("readyReplicas"),
    "/apis/apps/v1/namespaces/{}/daemonsets": lambda _, now: now["numberReady"] == now["desiredNumberScheduled"] > 0,
    "/apis/batch/v1/namespaces/{}/jobs": lambda _, status: "completionTime" in status,
    "/api/v1/namespaces/{}/persistentvolumeclaims": lambda _, status: status.get("phase") == "Bound",
    "/api/v1/namespaces/{}/resourcequotas": lambda _, status: "used" in status,
}
"""How to know from spec and status that the controllers are done with an object."""


def _unsettled(api: KubernetesApi, namespace: str) -> Iterator[str]:
    for path, is_settled in _SETTLED.items():
        for each in api.get(path.format(namespace))["items"]:
            status = each.get("status", {})
            is_seen = status.get("observedGeneration", 0) >= each["metadata"].get("generation", 0)
            if not is_settled(each["spec"], status) or ("observedGeneration" in status and not is_seen):
                yield f"{path.rpartition('/')[2]} {each['metadata']['name']}: {status}"
    inside = f"/api/v1/namespaces/{namespace}"
    reached = {each["metadata"]["name"] for each in api.get(f"{inside}/endpoints")["items"] if each.get("subsets")}
    yield from (f"service {name} leads nowhere" for name in _names(api, f"{inside}/services") - reached)
    for each in api.get(f"{inside}/secrets")["items"]:
        if each["type"] == "kubernetes.io/service-account-token" and "token" not in each.get("data", {}):
            yield f"secret {each['metadata']['name']} has no token"


def _names(api: KubernetesApi, path: str) -> set[str]:
    return {each["metadata"]["name"] for each in api.get(path)["items"]}


def _remains(api: KubernetesApi, namespace: str) -> str | None:
    """Return why the namespace is still there, None once it is gone; take the finalizer off deleted Databases."""
    databases = f"/apis/shop.example/v1/namespaces/{namespace}/databases"
    with suppress(ResourceMissing):
        for each in api.get(databases)["items"]:
            if "deletionTimestamp" in each["metadata"] and FINALIZER in each["metadata"].get("finalizers", []):
                api.merge(f"{databases}/{each['metadata']['name']}", {"metadata": {"finalizers": None}})
    path = f"/api/v1/namespaces/{namespace}"
    with suppress(ResourceMissing, ResourceConflict):  # its controller was quicker
        found = api.get(path)
        if not any(api.get(kind.format(namespace=namespace))["items"] for kind in _kinds(api).values()):
            api.replace(f"{path}/finalize", {**found, "spec": {}})
    with suppress(ResourceMissing):
        return str(api.get(path)["status"])
    return None


def _kinds(api: KubernetesApi) -> dict[str, str]:
    """Return the path of each kind that can be listed in a namespace, by its full name such as `deployments.apps`."""
    groups = [("", ["v1"])]
    groups += [
        (each["name"], [version["groupVersion"] for version in (each["preferredVersion"], *each["versions"])])
        for each in api.get("/apis")["groups"]
    ]
    found: dict[str, str] = {}
    for group, versions in groups:
        for version in versions:
            root = _root(version)
            for each in api.get(root)["resources"]:
                name = f"{each['name']}.{group}".rstrip(".")
                if each["namespaced"] and "list" in each["verbs"] and name not in _LEFT_OUT:
                    found.setdefault(name, f"{root}/namespaces/{{namespace}}/{each['name']}")
    return found


def _create(api: KubernetesApi, manifest: KubernetesObject, *, namespace: str | None) -> KubernetesObject:
    """Create an object, with its status where it has one, as soon as its kind is served."""
    inside = f"/namespaces/{namespace}" if namespace else ""
    path = f"{_root(manifest['apiVersion'])}{inside}/{_plural(manifest['kind'])}"
    made: list[KubernetesObject] = []
    # A definition is served a moment after it was taken: until then there is no such path.
    wait_while(lambda: made.append(api.create(path, manifest)))
    if "status" in manifest:
        api.merge(f"{path}/{manifest['metadata']['name']}/status", {"status": manifest["status"]})
    return {**made[0], "apiVersion": manifest["apiVersion"]}


def _plural(kind: str) -> str:
    name = kind.lower()
    if name.endswith("y"):
        return f"{name[:-1]}ies"
    return f"{name}es" if name.endswith("ss") else f"{name.removesuffix('s')}s"


def _root(api_version: str) -> str:
    return f"/apis/{api_version}" if "/" in api_version else f"/api/{api_version}"


def wait_while(why: Callable[[], str | None], *, seconds: float = _SECONDS) -> None:
    """Return once `why` gives no reason to wait; something that is not served yet is one."""
    end = time.monotonic() + seconds
    while True:
        try:
            reason: str | KubernetesError | None = why()
        except (ResourceMissing, ApiUnreachable) as error:  # the latter for "storage is (re)initializing"
            reason = error
        if reason is None:
            return
        assert time.monotonic() < end, reason
        time.sleep(0.05)
