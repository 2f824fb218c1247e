"""ApplyConfiguration on a running node. Only changes that Talos applies without a reboot are simulated."""

from __future__ import annotations

import asyncio

from grpclib.const import Status

from etcd_dr.adapters.talos.proto import machine_pb2
from etcd_dr.domain.protobuf import encode_field
from real.peers.talos.calls import Call, CallError, not_simulated
from real.peers.talos.machine_config import Document, MachineConfig
from real.peers.talos.node import Node
from real.peers.talos.validation import InvalidConfig

# A subset of CanApplyImmediate in v1alpha1_runtime.go. The `cluster` section and other documents need no reboot.
_IMMEDIATE_KEYS = {"certSANs", "install", "kubelet", "network", "nodeLabels", "pods", "registries", "sysctls", "time"}
_IMMEDIATE_FEATURES = {"kubernetesTalosAPIAccess"}


async def apply_configuration(
    node: Node, call: Call, request: machine_pb2.ApplyConfigurationRequest
) -> machine_pb2.ApplyConfigurationResponse:
    if request.dry_run or request.mode not in (request.AUTO, request.NO_REBOOT):
        raise not_simulated("this mode on a running node")
    try:
        config = await asyncio.to_thread(node.validate, request.data.decode())
    except InvalidConfig as error:
        raise CallError(Status.INVALID_ARGUMENT, str(error)) from error
    if not node.keeps_identity(config) or _boot_settings(config) != _boot_settings(node.config):
        raise not_simulated("a configuration that requires a reboot or changes the node's identity")
    node.config = config
    # etcd-dr's stubs omit the fields `mode` and `mode_details`.
    fields = encode_field(3, request.NO_REBOOT) + encode_field(4, "Applied configuration without a reboot")
    return machine_pb2.ApplyConfigurationResponse(messages=[machine_pb2.ApplyConfiguration.FromString(fields)])


def _boot_settings(config: MachineConfig) -> Document:
    machine = {key: value for key, value in config.main["machine"].items() if key not in _IMMEDIATE_KEYS}
    features = {key: value for key, value in machine.get("features", {}).items() if key not in _IMMEDIATE_FEATURES}
    return machine | {"features": features}
