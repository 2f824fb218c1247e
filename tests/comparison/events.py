"""The events of a history. An event that finds nothing to act on does nothing.

An event is a function of a tenant. It returns the remaining steps if it has to wait. The tenant settles afterward.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import TypeVar

from comparison import manifests
from comparison.api import Object, has_finished, is_terminating, label_of, name_of, timestamp
from comparison.storage import FINALIZER, IMMEDIATE
from comparison.tenant import WORKLOADS, Steps, Tenant
from comparison.world import BROKEN_IMAGE, QUORUM_APP

_Item = TypeVar("_Item")


def roll_out(tenant: Tenant, image: str = "") -> None:
    pod_spec = manifests.with_image(image or tenant.new_name("example.invalid/app:build"))
    for resource, workload in _pick(tenant, _workloads(tenant), 2):
        tenant.api.patch(resource, workload, {"spec": {"template": {"spec": pod_spec}}})


def scale(tenant: Tenant) -> None:
    for deployment in _pick(tenant, [item for item in tenant.list("deployments") if name_of(item) != "uploads"]):
        tenant.api.patch("deployments", deployment, {"spec": {"replicas": tenant.random.randint(1, 3)}})


def drain_node(tenant: Tenant) -> Steps:
    for node in _pick(tenant, [node for node in tenant.live_nodes() if any(map(_is_movable, tenant.pods_on(node)))]):
        yield from _evict(tenant, tenant.pods_on(node), cordoned=[node])


def move_pods_to_mortal_node(tenant: Tenant) -> Steps:
    for target in _pick(tenant, _mortal_nodes(tenant)):
        pods = [pod for pod in tenant.list("pods") if label_of(pod, "app") != QUORUM_APP]
        yield from _evict(tenant, pods, cordoned=[node for node in tenant.nodes() if node is not target])


def join_node(tenant: Tenant) -> Steps:
    return tenant.join_node()


def lose_node(tenant: Tenant) -> None:
    """Lose the busiest machine that can die. Its Node remains."""
    if nodes := _mortal_nodes(tenant):
        busiest = max(nodes, key=lambda node: len(tenant.pods_on(node)))
        tenant.world.machines[name_of(busiest)].is_alive = False


def remove_node(tenant: Tenant) -> None:
    """Remove the Node of a dead machine, and its pods. The pod garbage collector would take a minute to do that."""
    if len(tenant.live_nodes()) == len(tenant.nodes()):
        lose_node(tenant)
    for node in _pick(tenant, [node for node in tenant.nodes() if not tenant.world.is_alive(name_of(node))]):
        tenant.api.delete("nodes", node)
        for pod in tenant.pods_on(node):
            tenant.api.delete("pods", pod, gracePeriodSeconds=0)


def replace_node(tenant: Tenant) -> Steps:
    """The new Node receives the pod range of the old Node."""
    remove_node(tenant)
    yield from tenant.settle()
    yield from tenant.join_node()


def upgrade_definition(tenant: Tenant) -> Steps:
    """Add a stored version to the definition of the Nodes' owners. Often, a Node then joins."""
    definition = manifests.node_claim_definition(tenant.group, tenant.count_versions() + 1)
    tenant.api.patch("customresourcedefinitions", definition, definition)
    if tenant.random.random() < 0.5:
        yield from tenant.settle()
        yield from tenant.join_node()


def start_work(tenant: Tenant) -> None:
    """Start a Job or a single pod, which runs until another event ends it."""
    name = tenant.new_name("task")
    template = tenant.work_template(name)
    if tenant.random.random() < 0.75:
        tenant.create("jobs", {"metadata": {"name": name}, "spec": manifests.job_spec(template)})
    else:
        tenant.create("pods", {**template, "metadata": {"name": name, **template["metadata"]}})


def add_cron_job(tenant: Tenant) -> None:
    """Add a CronJob with a run that is due. It is suspended, so that the history and not the clock starts the run."""
    name = tenant.new_name("daily")
    due_at = datetime.now(UTC) - timedelta(minutes=10)
    cron_job = tenant.create("cronjobs", manifests.suspended_cron_job(name, tenant.work_template(name), due_at=due_at))
    status = {"lastScheduleTime": timestamp(due_at - timedelta(hours=23))}
    tenant.api.patch("cronjobs", cron_job, {"status": status}, subresource="status")


def run_cron_job(tenant: Tenant) -> Steps:
    for cron_job in _pick(tenant, tenant.list("cronjobs")):
        tenant.api.patch("cronjobs", cron_job, {"spec": {"suspend": False}})
        while not _has_run_today(tenant.simulation.view.get("cronjobs", name_of(cron_job), tenant.name)):
            yield
        tenant.api.patch("cronjobs", cron_job, {"spec": {"suspend": True}})
        yield from tenant.settle()
        if tenant.random.random() < 0.75:
            yield from end_work(tenant, name_of(cron_job))


def end_work(tenant: Tenant, prefix: str = "") -> Steps:
    """Let running work succeed or fail. Often, its pod is then cleaned up, so that its kubelet forgets the result."""
    containers = sorted(tenant.world.containers.values(), key=lambda container: container.work)
    matching = [container for container in containers if container.work.startswith(f"{tenant.name}/{prefix}")]
    for container in _pick(tenant, [container for container in matching if container.is_working]):
        tenant.world.finish(container, succeeds=tenant.random.random() < 0.6)
        if tenant.random.random() < 0.7:
            yield from tenant.settle()
            for pod in filter(has_finished, tenant.list("pods")):
                tenant.api.delete("pods", pod)


def claim_volume(tenant: Tenant) -> None:
    storage_class = tenant.random.choice([IMMEDIATE, f"{tenant.name}-static"])
    tenant.create("persistentvolumeclaims", manifests.claim(tenant.new_name("files"), storage_class))


def start_deletion(tenant: Tenant) -> Steps:
    """Delete a claim, its owner, or its owner's owner. A finalizer delays the deletion."""
    name = tenant.new_name("archive")
    metadata = {"finalizers": [FINALIZER]}
    chain = []
    for level in range(tenant.random.randint(0, 2)):
        owner = tenant.create("configmaps", {"metadata": {"name": f"{name}-owner-{level}", **metadata}})
        chain.append(("configmaps", owner))
        metadata = manifests.owned_by(owner)
    claim = tenant.create("persistentvolumeclaims", manifests.claim(name, IMMEDIATE, **metadata))
    chain.append(("persistentvolumeclaims", claim))
    yield from tenant.settle()
    resource, first = chain[0]
    tenant.world.held_deletions.add(f"{tenant.name}/{name_of(first)}")
    tenant.api.delete(resource, first)


def end_deletion(tenant: Tenant) -> None:
    """Let the pending deletions finish. Usually, an administrator first rescues the data."""
    view = tenant.simulation.view
    for claim in view.list("persistentvolumeclaims", tenant.name):
        if not name_of(claim).startswith("archive") or tenant.random.random() < 0.25:
            continue
        if not is_terminating(claim):
            tenant.api.patch("persistentvolumeclaims", claim, {"metadata": {"ownerReferences": None}})
        elif volume := view.get("persistentvolumes", claim["spec"].get("volumeName", "")):
            tenant.api.patch("persistentvolumes", volume, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
    tenant.world.held_deletions -= {name for name in tenant.world.held_deletions if name.startswith(f"{tenant.name}/")}


def roll_out_broken_image(tenant: Tenant) -> None:
    roll_out(tenant, BROKEN_IMAGE)


def delete_all_pods(tenant: Tenant) -> None:
    for pod in tenant.list("pods"):
        tenant.api.delete("pods", pod)


def delete_workload(tenant: Tenant) -> None:
    """Delete a workload, and sometimes its claims too."""
    for resource, workload in _pick(tenant, _workloads(tenant)):
        tenant.api.delete(resource, workload)
        if tenant.random.random() < 0.3:
            for claim in tenant.list("persistentvolumeclaims"):
                if name_of(workload) in name_of(claim):
                    tenant.api.delete("persistentvolumeclaims", claim)


def _pick(tenant: Tenant, items: Sequence[_Item], count: int = 1) -> list[_Item]:
    return tenant.random.sample(items, min(count, len(items)))


def _workloads(tenant: Tenant) -> list[tuple[str, Object]]:
    return [(resource, workload) for resource in WORKLOADS for workload in tenant.list(resource)]


def _mortal_nodes(tenant: Tenant) -> list[Object]:
    return [node for node in tenant.live_nodes() if label_of(node, "durable") == "False"]


def _has_run_today(cron_job: Object) -> bool:
    return datetime.now(UTC) - datetime.fromisoformat(cron_job["status"]["lastScheduleTime"]) < timedelta(hours=12)


def _is_movable(pod: Object) -> bool:
    return label_of(pod, "app") not in ("", "agent")


def _evict(tenant: Tenant, pods: list[Object], *, cordoned: list[Object]) -> Steps:
    """Move pods off the cordoned Nodes. The members of a quorum move one at a time, as under a disruption budget."""
    for node in cordoned:
        tenant.api.patch("nodes", node, {"spec": {"unschedulable": True}})
    yield
    for pod in filter(_is_movable, pods):
        tenant.api.delete("pods", pod)
        if label_of(pod, "app") == QUORUM_APP:
            yield from tenant.settle()
    yield from tenant.settle()
    for node in cordoned:
        tenant.api.patch("nodes", node, {"spec": {"unschedulable": None}})


OPENINGS = (start_work, start_work, add_cron_job, start_deletion, move_pods_to_mortal_node)
CHANGES = (
    *(roll_out, scale, drain_node, move_pods_to_mortal_node),
    *(join_node, lose_node, remove_node, replace_node, upgrade_definition),
    *(start_work, run_cron_job, end_work, end_work),  # Work must often end to show whether it is repeated.
    *(claim_volume, start_deletion, end_deletion),
)
MISTAKES = (roll_out_broken_image, delete_all_pods, delete_workload)
