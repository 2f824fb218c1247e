"""What a node says of itself as COSI resources (`talosctl get`), with the specification as YAML.

Only the types that a recovery or a diagnosis reads, under their full names. Rules of access follow
internal/app/resources/access.go. Only the machine configuration has a binary specification too.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

import yaml
from google.protobuf.wrappers_pb2 import BytesValue
from grpclib.const import Status

from etcd_dr.adapters.talos.proto import state_pb2
from real.peers.talos.calls import NOT_AUTHORIZED, Call, Refusal
from real.peers.talos.machine import Machine
from real.peers.talos.roles import ADMIN

Specs = dict[str, Any]
"""The resources of one type, by their ids."""
_CONFIGS = "MachineConfigs.config.talos.dev"


async def get(machine: Machine, call: Call, request: state_pb2.GetRequest) -> state_pb2.GetResponse:
    found = _held(machine, call, request.namespace, request.type)
    if request.id not in found:
        name = f"{request.type}({request.namespace}/{request.id}@undefined)"
        raise Refusal(Status.NOT_FOUND, f"resource {name} doesn't exist")
    return state_pb2.GetResponse(resource=found[request.id])


async def list_all(machine: Machine, call: Call, asked: state_pb2.ListRequest) -> AsyncIterator[state_pb2.ListResponse]:
    for resource in _held(machine, call, asked.namespace, asked.type).values():
        yield state_pb2.ListResponse(resource=resource)


def _held(machine: Machine, call: Call, namespace: str, kind: str) -> dict[str, state_pb2.Resource]:
    if kind not in _TYPES:
        raise Refusal(Status.PERMISSION_DENIED, f'resource type "{kind}" is not supported')
    if kind == _CONFIGS and ADMIN not in call.roles:
        raise Refusal(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
    home, specs = _TYPES[kind]
    found = {}
    for name, spec in specs(machine).items() if namespace == home else ():
        text = yaml.safe_dump(spec, sort_keys=False).removesuffix("...\n")
        binary = BytesValue(value=spec.encode()).SerializeToString() if kind == _CONFIGS else b""
        metadata = state_pb2.Metadata(namespace=namespace, type=kind, id=name, version="1", phase="running")
        found[name] = state_pb2.Resource(metadata=metadata, spec=state_pb2.Spec(proto_spec=binary, yaml_spec=text))
    return found


def _etcd_specs(machine: Machine) -> Specs:
    """Extra arguments are a text each, and from 1.13 a list of values each."""
    node = machine.node
    said = dict(flag.lstrip("-").partition("=")[::2] for flag in node.settings.etcd_flags)
    spec = {
        "name": node.hostname,
        "advertisedAddresses": [node.address],
        "image": f"registry.k8s.io/etcd:v{node.settings.binaries.version}",
        "extraArgs": {name: {"values": [said[name]]} for name in said} if node.release.lists_arguments else said,
    }
    return {"etcd": spec} if node.is_control_plane else {}


def _machine_statuses(machine: Machine) -> Specs:
    waits = machine.node.is_control_plane and not machine.etcd.is_healthy
    unmet = [{"name": "services", "reason": "etcd not healthy"}] if waits else []
    status = {"ready": machine.stage == "running" and not unmet, "unmetConditions": unmet}
    return {"machine": {"stage": machine.stage, "status": status}}


def _time_statuses(machine: Machine) -> Specs:
    syncs = machine.node.settings.mode != "container"
    return {"node": {"synced": not machine.faults.clock_is_unsynced, "epoch": int(syncs), "syncDisabled": not syncs}}


def _volumes(machine: Machine) -> Specs:
    """Partitions have a location, and directories have none (system_volumes.go)."""
    own = {"type": "partition", "location": "/dev/vda7"} if machine.node.settings.etcd_volume else {"type": "directory"}
    return {"ETCD": {"phase": "ready", **own, "mountSpec": {"targetPath": "etcd", "parentId": "/var/lib"}}}


def _members(machine: Machine) -> Specs:
    return {
        node.hostname: {"addresses": [node.address], "hostname": node.hostname, "machineType": node.machine_type}
        for node in machine.node.cluster()
    }


def _static_pods(machine: Machine) -> Specs:
    names = (*machine.static_pods, *(f"default-{name}" for name in machine.faults.refused_pods))
    return {name: {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}} for name in names}


def _pod_statuses(machine: Machine) -> Specs:
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(machine.etcd.is_healthy)}]}
    return {f"kube-system/{name}-{machine.hostname}": status for name in machine.static_pods}


def _node_statuses(machine: Machine) -> Specs:
    status = {"nodename": machine.hostname, "nodeReady": machine.faults.node_is_unready is None, "unschedulable": False}
    return {machine.hostname: status} if machine.static_pods else {}


_TYPES: dict[str, tuple[str, Callable[[Machine], Specs]]] = {
    _CONFIGS: ("config", lambda machine: dict.fromkeys(("v1alpha1", "persistent"), machine.node.machine_config)),
    "MachineTypes.config.talos.dev": ("config", lambda machine: {"machine-type": machine.node.machine_type}),
    "EtcdSpecs.etcd.talos.dev": ("etcd", _etcd_specs),
    "MachineStatuses.runtime.talos.dev": ("runtime", _machine_statuses),
    "TimeStatuses.v1alpha1.talos.dev": ("runtime", _time_statuses),
    "VolumeStatuses.block.talos.dev": ("runtime", _volumes),
    "Members.cluster.talos.dev": ("cluster", _members),
    "StaticPods.kubernetes.talos.dev": ("k8s", _static_pods),
    "StaticPodStatuses.kubernetes.talos.dev": ("k8s", _pod_statuses),
    "NodeStatuses.kubernetes.talos.dev": ("k8s", _node_statuses),
}
"""Every type, with its namespace."""
