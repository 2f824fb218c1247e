"""The machine API of one node, which routes, authorizes and dispatches calls.

- The metadata `node: ADDRESS` forwards a call with the caller's roles, like apid (apid/pkg/director) but in process.
  Workers do not forward calls.
- Only talosctl may use the metadata `nodes` and the methods that etcd-dr must not call.
- A streaming handler yields messages or raw bytes. The server splits raw bytes into `common.Data` messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Any

from grpclib.const import Status

from real.peers.talos import resources
from real.peers.talos.calls import NOT_AUTHORIZED, Call, CallError, log_call, not_simulated
from real.peers.talos.etcd_calls import EtcdCalls
from real.peers.talos.fan_out import FanOut
from real.peers.talos.machine import Machine
from real.peers.talos.machine_calls import MachineCalls
from real.peers.talos.node import API_PORT
from real.peers.talos.reconfiguring import apply_configuration
from real.peers.talos.roles import allowed_roles

_TALOSCTL_METHODS = frozenset({"ApplyConfiguration", "Copy", "Events"})


class MachineApi:
    """Dispatches calls to their handlers. `find` returns the API of the node at an address, or None."""

    def __init__(self, machine: Machine, *, find: Callable[[str], MachineApi | None]) -> None:
        self.machine = machine
        self._find = find
        etcd = EtcdCalls(machine)
        machine_calls = MachineCalls(machine)
        self._handlers: dict[str, Callable[[Call, Any], Any]] = {
            "ApplyConfiguration": partial(apply_configuration, machine.node),
            "Bootstrap": etcd.bootstrap,
            "Copy": machine_calls.copy,
            "EtcdAlarmDisarm": etcd.alarm_disarm,
            "EtcdAlarmList": etcd.alarm_list,
            "EtcdDefragment": etcd.defragment,
            "EtcdLeaveCluster": etcd.leave_cluster,
            "EtcdMemberList": etcd.member_list,
            "EtcdRecover": etcd.recover,
            "EtcdRemoveMemberByID": etcd.remove_member,
            "EtcdSnapshot": etcd.snapshot,
            "EtcdStatus": etcd.status,
            "Events": machine.events.watch,
            "Kubeconfig": machine_calls.kubeconfig,
            "List": machine_calls.list_files,
            "Logs": machine_calls.logs,
            "Mounts": machine_calls.mounts,
            "Read": machine_calls.read,
            "Reboot": machine_calls.reboot,
            "Reset": machine_calls.reset,
            "ServiceList": machine_calls.service_list,
            "State/Get": partial(resources.get, machine),
            "State/List": partial(resources.list_all, machine),
            "Version": machine_calls.version,
        }

    def route(self, call: Call) -> MachineApi | FanOut:
        """Return the API of the nodes that the call is addressed to."""
        if not call.is_from_talosctl and (call.nodes or call.method in _TALOSCTL_METHODS):
            raise not_simulated(call.path)
        if not call.nodes:
            return self._connect(dict(call.metadata).get("node", self.machine.address))
        if not self.machine.node.is_control_plane:
            if call.nodes != [self.machine.address]:
                raise CallError(Status.PERMISSION_DENIED, "no request forwarding")
            return self
        if call.method.startswith("State/"):
            raise CallError(Status.INVALID_ARGUMENT, "one-2-many proxying is not supported for COSI methods")
        return FanOut(self._connect).route(call)

    def _connect(self, address: str) -> MachineApi:
        if address == self.machine.address:
            return self
        if not self.machine.node.is_control_plane:
            raise CallError(Status.PERMISSION_DENIED, "no request forwarding")
        api = self._find(address)
        if api is None or not api.machine.is_on:
            reason = "connect: no route to host" if api is None else "connect: connection refused"
            text = f'connection error: desc = "transport: Error while dialing: dial tcp {address}:{API_PORT}: {reason}"'
            raise CallError(Status.UNAVAILABLE, text)
        if api.machine.node not in self.machine.node.cluster():
            reason = "tls: failed to verify certificate: x509: certificate signed by unknown authority"
            text = f'connection error: desc = "transport: authentication handshake failed: {reason}"'
            raise CallError(Status.UNAVAILABLE, text)
        return api

    async def unary(self, call: Call, request: Any) -> Any:
        """Handle a call with a single response. For an upload, `request` is a stream of messages."""
        with log_call(self.machine.node, call, kind="unary"):
            await self._authorize(call)
            return await self._handlers[call.method](call, request)

    async def stream(self, call: Call, request: Any) -> AsyncGenerator[Any, None]:
        with log_call(self.machine.node, call, kind="stream"):
            await self._authorize(call)
            async for part in self._handlers[call.method](call, request):
                yield part

    async def _authorize(self, call: Call) -> None:
        node = self.machine.node
        if call.method not in self._handlers:
            raise not_simulated(call.path)
        if call.method in node.release.missing_calls:
            raise CallError(Status.UNIMPLEMENTED, f"unknown method {call.method} for service machine.MachineService")
        if not allowed_roles(call.method, node.release) & call.roles:
            raise CallError(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
        if call.method in node.faults.hanging_calls:
            node.faults.blocked_calls.append(call.method)
            await asyncio.Event().wait()
