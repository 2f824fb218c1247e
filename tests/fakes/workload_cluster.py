"""Nodes, kubelets and Deployments behind a `WorkloadApi`. They act whenever the fake clock has advanced."""

from __future__ import annotations

import copy
from dataclasses import dataclass
from datetime import timedelta

from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import HistoryExpired

_LEASE_INTERVAL_SECONDS = 10
_BACKOFF_SECONDS = 10
_GRACE_SECONDS = 50


@dataclass
class FakePod:
    """The times are on the monotonic clock. A container with a `lifetime` exits after that time, again and again."""

    name: str
    app: str
    node: str
    started_at: float
    lifetime: float | None = None


class FakeWorkloadCluster:
    """The objects have the revision `recovered_revision` until somebody changes them.

    The kubelets' clocks are `skew` ahead. A Node in `dead` no longer reports, so its pods keep their status.
    """

    def __init__(self, clock, *, recovered_revision):
        self.clock = clock
        self.skew = timedelta()
        self.nodes = ["w1", "w2"]
        self.dead = set()
        self.pods = []
        self.is_compacted = False
        self._revision = self._recovered_revision = recovered_revision
        self._recovered_at = clock.monotonic()
        self._objects = {}
        self._recovered = {}

    def add_pod(self, app, node="w1", *, starts_in=-3600.0, lifetime=None):
        pod = FakePod(f"{app}-{len(self.pods)}", app, node, self.clock.monotonic() + starts_in, lifetime)
        self.pods.append(pod)
        return pod

    def mark_recovery(self):
        """Make the current state the recovered data."""
        self._objects = self._render(dead=set())
        for document in self._objects.values():
            document["metadata"]["resourceVersion"] = str(self._recovered_revision)
        self._recovered = copy.deepcopy(self._objects)

    def get(self, resource, namespace, name):
        return next((stored for stored in self.list(resource, namespace) if stored.name == name), None)

    def list(self, resource, namespace="", *, labels="", fields="", only_metadata=False):
        self._advance()
        return iter(_select(self._objects, resource, namespace, labels, fields, only_metadata=only_metadata))

    def list_at(self, revision, resource, namespace, *, labels):
        if self.is_compacted or revision != self._recovered_revision:
            raise HistoryExpired("the resource version is too old")
        return _select(self._recovered, resource, namespace, labels, "", only_metadata=False)

    def close(self):
        pass

    def _advance(self):
        objects = self._render(dead=self.dead)
        for key, document in objects.items():
            previous = self._objects.get(key)
            if previous is not None and all(previous.get(part) == document.get(part) for part in ("spec", "status")):
                objects[key] = previous
            else:
                self._revision += 1
                document["metadata"]["resourceVersion"] = str(self._revision)
        self._objects = objects

    def _render(self, *, dead):
        now = self.clock.monotonic()
        objects = {("namespaces", "kube-system"): {"metadata": {"name": "kube-system", "uid": "uid-kube-system"}}}
        for node in self.nodes:
            is_down = node in dead and now - self._recovered_at >= _GRACE_SECONDS
            ready = {"type": "Ready", "status": "Unknown" if is_down else "True"}
            objects["nodes", node] = {"metadata": {"name": node}, "status": {"conditions": [ready]}}
            renewed_at = now - (now - self._recovered_at) % _LEASE_INTERVAL_SECONDS
            is_renewed = self._recovered and node not in dead
            spec = {"renewTime": self._node_time(renewed_at if is_renewed else self._recovered_at - 600)}
            objects["leases", node] = {"metadata": {"name": node, "namespace": "kube-node-lease"}, "spec": spec}
        for pod in self.pods:
            objects["pods", pod.name] = self._render_pod(pod, now)
        for app in {pod.app for pod in self.pods}:
            conditions = [objects["pods", pod.name]["status"]["conditions"][0] for pod in self.pods if pod.app == app]
            objects["deployments", app] = {
                "metadata": {"name": app, "namespace": "shop"},
                "spec": {"replicas": len(conditions), "selector": {"matchLabels": {"app": app}}},
                "status": {"readyReplicas": sum(condition["status"] == "True" for condition in conditions)},
            }
        return objects

    def _render_pod(self, pod, now):
        restarts, uptime = 0, now - pod.started_at
        if pod.lifetime is not None and uptime >= 0:
            restarts, uptime = divmod(uptime, pod.lifetime + _BACKOFF_SECONDS)
        container = {"name": "app", "restartCount": int(restarts)}
        if uptime < 0:
            container["state"] = {"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}
        elif pod.lifetime is not None and uptime >= pod.lifetime:
            container["state"] = {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}}
        else:
            container["state"] = {"running": {"startedAt": self._node_time(now - uptime)}}
        if restarts:
            container["lastState"] = {"terminated": {"exitCode": 1}}
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{pod.app}-1", "uid": "1", "controller": True}
        metadata = {"name": pod.name, "namespace": "shop", "uid": pod.name, "labels": {"app": pod.app}}
        ready = {"type": "Ready", "status": str("running" in container["state"])}
        return {
            "metadata": metadata | {"ownerReferences": [owner]},
            "spec": {"nodeName": pod.node},
            "status": {"phase": "Running", "conditions": [ready], "containerStatuses": [container]},
        }

    def _node_time(self, monotonic):
        time = self.clock.now() + self.skew + timedelta(seconds=monotonic - self.clock.monotonic())
        return f"{time:%Y-%m-%dT%H:%M:%SZ}"


def _select(objects, resource, namespace, labels, fields, *, only_metadata):
    selected = []
    for (own_resource, _), document in sorted(objects.items()):
        metadata = document["metadata"]
        if own_resource != resource or namespace not in ("", metadata.get("namespace")):
            continue
        if labels and labels != f"app={metadata['labels']['app']}":
            continue
        if fields and fields != f"spec.nodeName={document['spec']['nodeName']}":
            continue
        content = {"metadata": metadata} if only_metadata else document
        selected.append(StoredObject("v1", resource[:-1].title(), resource, ObjectBody(content)))
    return selected
