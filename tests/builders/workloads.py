"""Builds Kubernetes objects in the form in which the API server stores them, for the tests of workload protection."""

from __future__ import annotations

import json
import zlib

import crc32c

from etcd_dr.domain.protobuf import encode_varint

EARLIER = "2026-08-19T03:00:00Z"
DELETING = {"deletionTimestamp": EARLIER}
CLAIM_VOLUME = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
_DEFINITION = "CustomResourceDefinition"
_WEBHOOKS = "ValidatingWebhookConfiguration"
_CLUSTER_SCOPED = (
    "CSINode",
    "Machine",
    "Namespace",
    "Node",
    "PersistentVolume",
    "VolumeAttachment",
    _DEFINITION,
    _WEBHOOKS,
)
_GROUPS = {
    **dict.fromkeys(("ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"), "apps/"),
    **dict.fromkeys(("CronJob", "Job"), "batch/"),
    **dict.fromkeys(("Database", "Machine"), "example.com/"),
    **dict.fromkeys(("CSINode", "VolumeAttachment"), "storage.k8s.io/"),
    "EndpointSlice": "discovery.k8s.io/",
    _DEFINITION: "apiextensions.k8s.io/",
    _WEBHOOKS: "admissionregistration.k8s.io/",
}


def make(kind, name, *, spec=None, status=None, owner=None, **metadata):
    metadata = {"name": name, "uid": f"uid-{name}", "creationTimestamp": EARLIER, **metadata}
    if kind not in _CLUSTER_SCOPED:
        metadata.setdefault("namespace", "shop")
    if owner is not None:
        reference = {key: (owner | owner["metadata"])[key] for key in ("apiVersion", "kind", "name", "uid")}
        metadata["ownerReferences"] = [reference | {"controller": True}]
    api_version = f"{_GROUPS.get(kind, '')}v1"
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec or {}, "status": status or {}}


def is_custom(document):
    return document["apiVersion"].startswith("example.com")


def key_of(document, prefix="/registry"):
    folder = "minions" if document["kind"] == "Node" else f"{document['kind'].lower()}s"
    metadata = document["metadata"]
    has_group = is_custom(document) or document["kind"] == _DEFINITION
    parts = (
        prefix,
        document["apiVersion"].partition("/")[0] * has_group,
        folder,
        metadata.get("namespace"),
        metadata["name"],
    )
    return "/".join(filter(None, parts)).encode()


def entry(document):
    return key_of(document), json.dumps(document).encode()


SYSTEM_NAMESPACES = (make("Namespace", "kube-system"), make("Namespace", "default"))


def volume(policy="Delete", *, claim="data", claim_uid=None, name="disk", **fields):
    reference = {"namespace": "shop", "name": claim, "uid": claim_uid or f"uid-{claim}"} if claim else None
    spec = {"persistentVolumeReclaimPolicy": policy, "claimRef": reference, "hostPath": {"path": "/disk"}}
    return make("PersistentVolume", name, spec=spec, **fields)


def claim(name="data", **fields):
    return make("PersistentVolumeClaim", name, spec={"volumeName": "disk"}, **fields)


def pod_spec(image="app:1", **spec):
    return {"containers": [{"name": "app", "image": image}], "terminationGracePeriodSeconds": 30, **spec}


def pod(name, node="w1", *, phase="Running", spec=None, **fields):
    status = {"phase": phase, "qosClass": "BestEffort", "podIP": "10.1.0.2"}
    return make("Pod", name, spec=pod_spec(nodeName=node, **(spec or {})), status=status, **fields)


def workload(kind, image="app:1", *, volumes=(), **spec):
    return make(kind, "db", spec={"replicas": 1, "template": {"spec": pod_spec(image, volumes=volumes)}, **spec})


def node(name, pod_range="10.1.0.0/24", *, taints=(), address="192.0.2.1", **fields):
    spec = {
        "podCIDR": pod_range,
        "podCIDRs": [pod_range],
        "taints": [{"key": k, "effect": "NoSchedule"} for k in taints],
    }
    ready = {"type": "Ready", "status": "True"}
    status = {"conditions": [ready], "addresses": [{"type": "InternalIP", "address": address}]}
    return make("Node", name, spec=spec, status=status, **fields)


def cron_job(schedule="0 4 * * *", *, status=None, **spec):
    return make("CronJob", "billing", spec={"schedule": schedule, **spec}, status=status)


def definition(kind, *versions):
    plural = f"{kind.lower()}s"
    spec = {"group": "example.com", "names": {"kind": kind, "plural": plural}, "scope": "Cluster"}
    spec["versions"] = [{"name": name, "served": True, "storage": name == versions[-1]} for name in versions]
    return make(_DEFINITION, f"{plural}.example.com", spec=spec)


def compressed(value):
    """Return a value as kube-apiserver stores it with compression."""
    header, body = b"\0k8s\1", encode_varint(len(value)) + zlib.compress(value, wbits=-15)
    return header + crc32c.crc32c(header + body).to_bytes(4, "little") + body
