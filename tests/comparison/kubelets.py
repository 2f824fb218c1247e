"""Scripted kubelets for all machines. Like a real kubelet that keeps running, none registers its Node a second time."""

from __future__ import annotations

from collections import Counter
from ipaddress import ip_network

from comparison.api import (
    Api,
    Object,
    View,
    has_finished,
    is_marked_ready,
    is_terminating,
    label_of,
    name_of,
    node_of,
    path_of,
    timestamp,
    uid_of,
)
from comparison.storage import find_disks
from comparison.world import QUORUM_APP, QUORUM_SIZE, Container, World

_TICKS_TO_STOP = 2


def renew_lease(api: Api, machine: str) -> None:
    spec = {"holderIdentity": machine, "leaseDurationSeconds": 40, "renewTime": timestamp()}
    if api.request("PATCH", path_of("leases", "kube-node-lease", machine), {"spec": spec}) is None:
        api.create("leases", {"metadata": {"name": machine}, "spec": spec}, "kube-node-lease")


def ready_node_status() -> Object:
    capacity = {"cpu": "8", "memory": "32Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": timestamp()}
    return {"capacity": capacity, "allocatable": capacity, "conditions": [ready]}


def run_kubelets(api: Api, view: View, world: World) -> None:
    """Make the containers match the pods, and then make the status of the pods and Nodes match the containers."""
    pods = {uid_of(pod): pod for pod in view.list("pods") if world.is_alive(node_of(pod))}
    _stop_containers(pods, world)
    for uid, pod in pods.items():
        if uid not in world.containers and not is_terminating(pod) and not has_finished(pod):
            _start_container(pod, view, world)
    _run_containers(world)
    for pod in pods.values():
        _report_pod(api, pod, world)
    for node in view.list("nodes"):
        if world.is_alive(name_of(node)) and not is_marked_ready(node):
            api.patch("nodes", node, {"status": ready_node_status()}, subresource="status")


def _stop_containers(pods: dict[str, Object], world: World) -> None:
    for uid, container in list(world.containers.items()):
        pod = pods.get(uid)
        has_exited = container.phase != "Running"
        if not world.is_alive(node_of(container.pod)) or container.ticks_until_stopped == 0 or (has_exited and not pod):
            del world.containers[uid]
        elif container.ticks_until_stopped is not None:
            container.ticks_until_stopped -= 1
        elif not has_exited and (pod is None or is_terminating(pod) or has_finished(pod)):
            container.ticks_until_stopped = _TICKS_TO_STOP - 1


def _start_container(pod: Object, view: View, world: World) -> None:
    disks = find_disks(pod, view)
    if not all(disk in world.disks for disk in disks):
        return
    machine = world.machines[node_of(pod)]
    machine.started_containers += 1
    address = ip_network(machine.pod_range)[machine.started_containers % 250 + 1]
    container = Container(pod, str(address), disks, started_at=timestamp())
    world.containers[uid_of(pod)] = container
    for disk in disks:
        world.disk_users[disk] = container.app
        world.disk_images.setdefault(disk, []).append(container.image)


def _run_containers(world: World) -> None:
    writers = Counter[str]()
    for container in world.containers.values():
        if container.phase == "Running":
            writers.update(container.disks)
        if container.work and container.is_working and container.is_reported and world.finishes_work:
            world.finish(container, succeeds=True)
        if label_of(container.pod, "app") == QUORUM_APP and len(world.working(container.app)) == QUORUM_SIZE:
            world.formed_quorums.add(container.app)
    world.shared_disks.update(disk for disk, count in writers.items() if count > 1)


def _report_pod(api: Api, pod: Object, world: World) -> None:
    container = world.containers.get(uid_of(pod))
    if has_finished(pod):
        if is_terminating(pod) and (container is None or container.phase != "Running"):
            api.delete("pods", pod, gracePeriodSeconds=0)
    elif container is None:
        phase = "Failed" if is_terminating(pod) else "Pending"
        if pod["status"]["phase"] != phase:
            _write_status(api, pod, None, phase=phase, is_ready=False)
    elif container.ticks_until_stopped is None:
        is_ready = world.is_ready(container)
        reported = (pod["status"]["phase"], pod["status"].get("podIP"), is_marked_ready(pod))
        if not container.is_reported or reported != (container.phase, container.address, is_ready):
            container.is_reported = _write_status(api, pod, container, phase=container.phase, is_ready=is_ready)


def _write_status(api: Api, pod: Object, container: Container | None, *, phase: str, is_ready: bool) -> bool:
    """Return whether the status was written. It is rejected if the pod has changed since it was read."""
    if phase == "Pending":
        state = {"waiting": {"reason": "ContainerCreating"}}
    elif phase == "Running":
        state = {"running": {"startedAt": container.started_at}}
    else:
        state = {"terminated": {"exitCode": int(phase == "Failed"), "finishedAt": timestamp()}}
    conditions = [condition for condition in pod["status"].get("conditions", ()) if condition["type"] != "Ready"]
    status = {
        "phase": phase,
        "podIP": container and container.address,
        "podIPs": container and [{"ip": container.address}],
        "conditions": [*conditions, {"type": "Ready", "status": str(is_ready), "lastTransitionTime": timestamp()}],
        "containerStatuses": [{"name": "app", "ready": is_ready, "state": state}],
    }
    changes = {"metadata": {"resourceVersion": pod["metadata"]["resourceVersion"]}, "status": status}
    return api.patch("pods", pod, changes, subresource="status?fieldManager=kubelet") is not None
