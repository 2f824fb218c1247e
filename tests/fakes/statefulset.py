"""Mutable Kubernetes API objects for etcd in a StatefulSet, including its pods, PVCs and volumes."""

from __future__ import annotations

import copy
from datetime import timedelta
from typing import Any

from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.pods.statefulset import RECOVERY_GATE, StatefulSet, StatefulSetReport
from fakes.clock import START_TIME

Document = dict[str, Any]


class StatefulSetDocuments:
    """A healthy, 30-day-old StatefulSet. Pod N runs on `node-N`, and its PVC `data-etcd-N` is bound to `pv-N`."""

    def __init__(self, namespace: str = "shop", name: str = "etcd", *, replicas: int = 3) -> None:
        self.namespace = namespace
        self.name = name
        names = [f"{name}-{n}" for n in range(replicas)]
        url = f"http://{{}}.{name}.{namespace}.svc".format
        self.container: Document = {
            "name": "etcd",
            "image": "etcd:v3.5.30",
            "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "command": [
                "etcd", "--name=$(POD)", "--data-dir=/data/etcd", f"--initial-cluster-token={namespace}",
                "--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls={url('$(POD)')}:2379",
                "--listen-peer-urls=http://0.0.0.0:2380", f"--initial-advertise-peer-urls={url('$(POD)')}:2380",
                "--initial-cluster=" + ",".join(f"{pod}={url(pod)}:2380" for pod in names),
            ],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }  # fmt: skip
        self.template: Document = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [self.container]}}
        self.spec: Document = {
            "replicas": replicas, "serviceName": name, "selector": {"matchLabels": {"app": name}},
            "podManagementPolicy": "Parallel", "updateStrategy": {"type": "RollingUpdate"}, "template": self.template,
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        }  # fmt: skip
        self.document: Document = {"metadata": self.metadata(name), "spec": self.spec}
        self.pods: dict[str, Document] = {}
        self.claims: dict[str, Document] = {}
        self.volumes: dict[str, Document] = {}
        for number, pod in enumerate(names):
            self.make_claim(pod, f"pv-{number}")
            self.make_pod(pod)

    def metadata(self, name: str, days: float = 30) -> Document:
        created_at = f"{START_TIME - timedelta(days=days):%Y-%m-%dT%H:%M:%SZ}"
        return {
            "name": name,
            "namespace": self.namespace,
            "uid": f"{name}@{created_at}",
            "creationTimestamp": created_at,
        }

    def make_pod(self, pod: str, **state: Document) -> None:
        """Create or replace a pod from the template.

        The pod is pending if it has scheduling gates. Otherwise, its etcd container is in `state`, or running by
        default.
        """
        spec = copy.deepcopy(self.template["spec"])
        status = dict[str, Any](phase="Pending")
        if not spec.get("schedulingGates"):
            spec["nodeName"] = f"node-{pod.rpartition('-')[2]}"
            etcd = {"name": "etcd", "ready": not state, "restartCount": 0, "state": state or {"running": {}}}
            status = {"phase": "Running", "containerStatuses": [etcd]}
        self.pods[pod] = {"metadata": self.metadata(pod) | self.template["metadata"], "spec": spec, "status": status}

    def make_claim(self, pod: str, volume: str, *, days: float = 30, policy: str = "Retain") -> None:
        """Give a pod a new PVC and volume. Its previous volume becomes Released."""
        self.delete_claim(pod)
        metadata = self.metadata(f"data-{pod}", days)
        bound = {"phase": "Bound"}
        self.claims[metadata["name"]] = {"metadata": metadata, "spec": {"volumeName": volume}, "status": bound}
        claim = {key: metadata[key] for key in ("namespace", "name", "uid")}
        spec = {"claimRef": claim, "persistentVolumeReclaimPolicy": policy}
        self.volumes[volume] = {"metadata": self.metadata(volume, days), "spec": spec, "status": {**bound}}

    def delete_claim(self, pod: str) -> None:
        if claim := self.claims.pop(f"data-{pod}", None):
            self.volumes[claim["spec"]["volumeName"]]["status"]["phase"] = "Released"

    def block_scheduling(self) -> None:
        self.template["spec"]["schedulingGates"] = [{"name": RECOVERY_GATE}]
        self.spec["updateStrategy"] = {"type": "OnDelete"}

    def report(self) -> StatefulSetReport:
        statefulset = StatefulSet(self.document)
        volumes = ProbeResult(tuple(self.volumes.values()))
        return StatefulSetReport(
            self.namespace, self.name, statefulset, pods=self.pods, claims=self.claims, volumes=volumes
        )
