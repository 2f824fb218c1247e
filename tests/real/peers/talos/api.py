"""One node's machine API: every call is sent where its metadata says, checked against the caller's roles, and answered.

- `node: ADDRESS` passes a call on to that node, with the caller's roles, as apid does (apid/pkg/director), but
  within this process. Workers pass nothing on.
- An answer to a stream is a sequence of messages and of raw bytes; bytes are for the server to cut into `common.Data`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Any

from grpclib.const import Status

from real.peers.talos import resources
from real.peers.talos.calls import NOT_AUTHORIZED, Call, Refusal, not_modelled, written_down
from real.peers.talos.etcd_calls import EtcdCalls
from real.peers.talos.machine import Machine
from real.peers.talos.machine_calls import MachineCalls
from real.peers.talos.node import API_PORT
from real.peers.talos.roles import allowed_roles


class MachineApi:
    """`answer` is for one message, `stream` for many. `find` returns the API at an address, if there is a node."""

    def __init__(self, machine: Machine, *, find: Callable[[str], MachineApi | None]) -> None:
        self.machine = machine
        self._find = find
        etcd, own = EtcdCalls(machine), MachineCalls(machine)
        self._handlers: dict[str, Callable[[Call, Any], Any]] = {
            "Bootstrap": etcd.bootstrap,
            "EtcdAlarmDisarm": etcd.alarm_disarm,
            "EtcdAlarmList": etcd.alarm_list,
            "EtcdDefragment": etcd.defragment,
            "EtcdMemberList": etcd.member_list,
            "EtcdRecover": etcd.recover,
            "EtcdRemoveMemberByID": etcd.remove_member,
            "EtcdSnapshot": etcd.snapshot,
            "EtcdStatus": etcd.status,
            "Kubeconfig": own.kubeconfig,
            "List": own.list_files,
            "Logs": own.logs,
            "Mounts": own.mounts,
            "Read": own.read,
            "Reboot": own.reboot,
            "Reset": own.reset,
            "ServiceList": own.service_list,
            "State/Get": partial(resources.get, machine),
            "State/List": partial(resources.list_all, machine),
            "Version": own.version,
        }

    def meant_by(self, call: Call) -> MachineApi:
        """Return the API that is to answer this call."""
        address = dict(call.metadata).get("node", self.machine.address)
        if address == self.machine.address:
            return self
        if not self.machine.node.is_control_plane:
            raise Refusal(Status.PERMISSION_DENIED, "no request forwarding")
        api = self._find(address)
        if api is None or not api.machine.is_on:
            reason = "connect: no route to host" if api is None else "connect: connection refused"
            text = f'connection error: desc = "transport: Error while dialing: dial tcp {address}:{API_PORT}: {reason}"'
            raise Refusal(Status.UNAVAILABLE, text)
        return api

    async def answer(self, call: Call, request: Any) -> Any:
        """`request` is a message, or a stream of them for an upload."""
        with written_down(self.machine.node, call, kind="unary"):
            await self._admit(call)
            return await self._handlers[call.method](call, request)

    async def stream(self, call: Call, request: Any) -> AsyncGenerator[Any, None]:
        with written_down(self.machine.node, call, kind="stream"):
            await self._admit(call)
            async for part in self._handlers[call.method](call, request):
                yield part

    async def _admit(self, call: Call) -> None:
        node = self.machine.node
        if call.method not in self._handlers or "nodes" in dict(call.metadata):
            raise not_modelled(call.path)
        if call.method in node.release.missing_calls:
            raise Refusal(Status.UNIMPLEMENTED, f"unknown method {call.method} for service machine.MachineService")
        if not allowed_roles(call.method, node.release) & call.roles:
            raise Refusal(Status.PERMISSION_DENIED, NOT_AUTHORIZED)
        if call.method in node.faults.hanging_calls:
            node.faults.calls_that_hang.append(call.method)
            await asyncio.Event().wait()
