"""The Kubernetes objects of the histories."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from comparison.api import Object, name_of, uid_of
from comparison.storage import ON_FIRST_USE, SIZE
from comparison.world import FIRST_IMAGE


def pod_template(labels: Object, selector: Object, preferred_nodes: Sequence[str] = (), **spec: object) -> Object:
    preferences = []
    for rank, node in enumerate(preferred_nodes):
        term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
        preferences.append({"weight": 100 - 4 * rank, "preference": term})
    placement = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferences}}
    spec = {"nodeSelector": selector, "affinity": placement, **with_image(FIRST_IMAGE), **spec}
    return {"metadata": {"labels": labels}, "spec": spec}


def with_image(image: str) -> Object:
    return {"containers": [{"name": "app", "image": image}]}


def workload(template: Object, **spec: object) -> Object:
    labels = template["metadata"]["labels"]
    spec = {"selector": {"matchLabels": labels}, "template": template, **spec}
    return {"metadata": {"name": labels["app"]}, "spec": spec}


def unschedulable_deployment(name: str) -> Object:
    return workload(pod_template({"app": name}, {"pool": "none"}))


def service(app: str) -> Object:
    return {"metadata": {"name": app}, "spec": {"selector": {"app": app}, "ports": [{"port": 80}]}}


def claim(name: str, storage_class: str, **metadata: object) -> Object:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": SIZE}, "storageClassName": storage_class}
    return {"metadata": {"name": name, **metadata}, "spec": spec}


def ephemeral_volume() -> Object:
    return {"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim("", ON_FIRST_USE)["spec"]}}}


def job_spec(template: Object) -> Object:
    return {"backoffLimit": 0, "template": template}


def suspended_cron_job(name: str, template: Object, *, due_at: datetime) -> Object:
    schedule = {"schedule": f"{due_at.minute} {due_at.hour} * * *", "timeZone": "Etc/UTC", "suspend": True}
    return {"metadata": {"name": name}, "spec": {**schedule, "jobTemplate": {"spec": job_spec(template)}}}


def node_claim_definition(group: str, version_count: int) -> Object:
    """Return a definition with the versions v1, v2 and so on. The last version is stored."""
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [
        {"name": f"v{number}", "served": True, "storage": number == version_count, "schema": schema}
        for number in range(1, version_count + 1)
    ]
    names = {"kind": "NodeClaim", "plural": "nodeclaims"}
    spec = {"group": group, "scope": "Cluster", "names": names, "versions": versions}
    return {"metadata": {"name": f"nodeclaims.{group}"}, "spec": spec}


def owned_by(owner: Object) -> Object:
    reference = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name_of(owner), "uid": uid_of(owner)}
    return {"ownerReferences": [reference]}
