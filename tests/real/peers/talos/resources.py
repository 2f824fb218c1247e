"""The COSI resources of a node (`talosctl get`), with their specs as YAML.

Only the types that a recovery or `doctor` reads are available. Requests use full type names, which talosctl looks up in
the resource definitions. Access rules follow internal/app/resources/access.go. Only the machine configuration and the
definitions have a protobuf spec.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable
from typing import Any

import yaml
from google.protobuf.wrappers_pb2 import BytesValue
from grpclib.const import Status

from etcd_dr.adapters.talos.proto import state_pb2
from etcd_dr.domain.protobuf import encode_field
from real.peers.talos.calls import NOT_AUTHORIZED, Call, CallError
from real.peers.talos.machine import Machine
from real.peers.talos.roles import ADMIN
from real.peers.talos.volumes import volume_specs

Specs = dict[str, Any]
"""The specs of one resource type, by resource ID."""
_CONFIGS = "MachineConfigs.config.talos.dev"
_MACHINE_TYPES = "MachineTypes.config.talos.dev"
_MEMBERSHIPS = "EtcdMembershipStatuses.etcd.talos.dev"
_STATIC_PODS = "StaticPods.kubernetes.talos.dev"
_REDACTION_HEADER = "x-talos-dev-redact"
_DEFINITIONS = "ResourceDefinitions.meta.cosi.dev"


async def get(machine: Machine, call: Call, request: state_pb2.GetRequest) -> state_pb2.GetResponse:
    resources = _resources(machine, call, request.namespace, request.type)
    if request.id not in resources:
        name = f"{request.type}({request.namespace}/{request.id}@undefined)"
        raise CallError(Status.NOT_FOUND, f"resource {name} doesn't exist")
    return state_pb2.GetResponse(resource=resources[request.id])


async def list_all(
    machine: Machine, call: Call, request: state_pb2.ListRequest
) -> AsyncIterator[state_pb2.ListResponse]:
    for resource in _resources(machine, call, request.namespace, request.type).values():
        yield state_pb2.ListResponse(resource=resource)


def _resources(machine: Machine, call: Call, namespace: str, kind: str) -> dict[str, state_pb2.Resource]:
    if (namespace, kind) == ("meta", _DEFINITIONS):
        return {name.lower(): _definition(name) for name in _TYPES if _is_registered(machine, name)}
    if not _is_registered(machine, kind):
        raise CallError(Status.PERMISSION_DENIED, f'resource type "{kind}" is not supported')
    _authorize(machine, call, kind)
    type_namespace, specs = _TYPES[kind]
    resources = encode(namespace, kind, specs(machine) if namespace == type_namespace else {})
    if kind == _CONFIGS:
        for resource in resources.values():
            if machine.node.release.publishes_config_as_string:
                resource.metadata.annotations["talos.dev/yaml-spec"] = "1"
            else:
                resource.spec.yaml_spec = machine.node.machine_config
    return resources


def _is_registered(machine: Machine, kind: str) -> bool:
    has_memberships = machine.node.release.has_membership_controller and not machine.faults.has_no_membership_status
    return kind in _TYPES and (kind != _MEMBERSHIPS or has_memberships)


def _authorize(machine: Machine, call: Call, kind: str) -> None:
    """Sensitive types require os:admin, unless the request accepts redaction and the type supports it."""
    has_redaction = machine.node.release.has_redaction
    mode = dict(call.metadata).get(_REDACTION_HEADER, "") if has_redaction else ""
    if mode not in ("", "accept", "enforce"):
        message = f'unsupported "{_REDACTION_HEADER}" value "{mode}" (supported: "accept", "enforce")'
        raise CallError(Status.INVALID_ARGUMENT, message)
    if kind == _CONFIGS and mode == "enforce":
        raise CallError(Status.PERMISSION_DENIED, f'resource type "{kind}" is sensitive and cannot be redacted')
    needs_admin = kind == _CONFIGS or (kind == _STATIC_PODS and has_redaction and not mode)
    if needs_admin and ADMIN not in call.roles:
        raise CallError(Status.PERMISSION_DENIED, NOT_AUTHORIZED)


def _definition(kind: str) -> state_pb2.Resource:
    """Encode a ResourceDefinitionSpec (cosi-project/runtime: v1alpha1/meta.proto), which etcd-dr's stubs omit."""
    plural = kind.partition(".")[0]
    singular = re.sub(r"(?<=Status)es$|s$", "", plural)
    aliases = [plural.lower(), singular.lower(), *(["mc"] if kind == _CONFIGS else [])]
    namespace, _ = _TYPES[kind]
    spec = encode_field(1, kind) + encode_field(2, singular) + encode_field(3, namespace)
    spec += b"".join(encode_field(5, alias) for alias in aliases)
    if kind == _MACHINE_TYPES:
        spec += encode_field(6, encode_field(1, "Type") + encode_field(2, "{@}"))  # A column's name and JSONPath.
    metadata = state_pb2.Metadata(namespace="meta", type=_DEFINITIONS, id=kind.lower(), version="1", phase="running")
    return state_pb2.Resource(metadata=metadata, spec=state_pb2.Spec(proto_spec=spec))


def encode(namespace: str, kind: str, specs: Specs) -> dict[str, state_pb2.Resource]:
    resources = {}
    for name, spec in specs.items():
        style = "|" if kind == _CONFIGS else None
        text = yaml.dump(spec, Dumper=yaml.CSafeDumper, sort_keys=False, default_style=style).removesuffix("...\n")
        binary = BytesValue(value=spec.encode()).SerializeToString() if kind == _CONFIGS else b""
        metadata = state_pb2.Metadata(namespace=namespace, type=kind, id=name, version="1", phase="running")
        resources[name] = state_pb2.Resource(metadata=metadata, spec=state_pb2.Spec(proto_spec=binary, yaml_spec=text))
    return resources


def _etcd_specs(machine: Machine) -> Specs:
    """Each extra argument is a string before Talos 1.13, and a list of values since then."""
    node = machine.node
    flags = dict(flag.lstrip("-").partition("=")[::2] for flag in node.settings.etcd_flags)
    spec = {
        "name": node.hostname,
        "advertisedAddresses": [node.address],
        "image": f"registry.k8s.io/etcd:v{node.settings.binaries.version}",
        "extraArgs": {name: {"values": [flags[name]]} for name in flags} if node.release.lists_arguments else flags,
    }
    return {"etcd": spec} if node.is_control_plane else {}


def _memberships(machine: Machine) -> Specs:
    if machine.membership is None:
        return {}
    status = machine.membership.status
    spec = {"phase": machine.faults.waiting_phase if status.accepts_bootstrap else status.phase}
    if status.member_id:
        spec["memberID"] = f"{status.member_id:016x}"
    if status.error:
        spec["error"] = status.error
    return {"etcd": spec}


def _machine_statuses(machine: Machine) -> Specs:
    is_waiting = machine.node.is_control_plane and not machine.etcd.is_healthy
    reason = "etcd not healthy" if machine.etcd.history.state == "Running" else "etcd not running"
    unmet = [{"name": "services", "reason": reason}] if is_waiting else []
    status = {"ready": machine.stage == "running" and not unmet, "unmetConditions": unmet}
    return {"machine": {"stage": machine.stage, "status": status}}


def _time_statuses(machine: Machine) -> Specs:
    syncs = machine.node.settings.mode != "container"
    return {"node": {"synced": not machine.faults.clock_is_unsynced, "epoch": int(syncs), "syncDisabled": not syncs}}


def _members(machine: Machine) -> Specs:
    return {
        node.hostname: {"addresses": [node.address], "hostname": node.hostname, "machineType": node.machine_type}
        for node in machine.node.discovered_nodes()
    }


def _endpoints(machine: Machine) -> Specs:
    return {source: {"addresses": addresses} for source, addresses in machine.node.endpoints().items()}


def _addresses(machine: Machine) -> Specs:
    return {f"eth0/{machine.address}/24": {"address": f"{machine.address}/24", "linkName": "eth0", "scope": "global"}}


def _static_pods(machine: Machine) -> Specs:
    names = (*machine.static_pods, *(f"default-{name}" for name in machine.faults.invalid_pods))
    return {name: {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}} for name in names}


def _pod_statuses(machine: Machine) -> Specs:
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(machine.etcd.is_healthy)}]}
    return {f"kube-system/{name}-{machine.hostname}": status for name in machine.static_pods}


def _node_statuses(machine: Machine) -> Specs:
    status = {
        "nodename": machine.hostname,
        "nodeReady": machine.faults.not_ready_message is None,
        "unschedulable": False,
    }
    return {machine.hostname: status} if machine.static_pods else {}


_TYPES: dict[str, tuple[str, Callable[[Machine], Specs]]] = {
    _CONFIGS: ("config", lambda machine: dict.fromkeys(("v1alpha1", "persistent"), machine.node.machine_config)),
    _MACHINE_TYPES: ("config", lambda machine: {"machine-type": machine.node.machine_type}),
    "EtcdSpecs.etcd.talos.dev": ("etcd", _etcd_specs),
    _MEMBERSHIPS: ("etcd", _memberships),
    "MachineStatuses.runtime.talos.dev": ("runtime", _machine_statuses),
    "TimeStatuses.v1alpha1.talos.dev": ("runtime", _time_statuses),
    "VolumeStatuses.block.talos.dev": ("runtime", lambda machine: volume_specs(machine.node)),
    "Members.cluster.talos.dev": ("cluster", _members),
    "Endpoints.kubernetes.talos.dev": ("controlplane", _endpoints),
    "AddressStatuses.net.talos.dev": ("network", _addresses),
    _STATIC_PODS: ("k8s", _static_pods),
    "StaticPodStatuses.kubernetes.talos.dev": ("k8s", _pod_statuses),
    "NodeStatuses.kubernetes.talos.dev": ("k8s", _node_statuses),
}
"""Maps each resource type to its namespace and the function that builds its specs."""
