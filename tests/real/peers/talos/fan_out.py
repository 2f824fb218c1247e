"""Handles a call with the `nodes` metadata, which talosctl sends even for one node (apid/pkg/director).

Each response message names its node. A node's error becomes a message too, and the call succeeds.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any, Self

from google.protobuf import message_factory

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from real.peers.talos.calls import Call, CallError, not_simulated
from real.peers.talos.server import Api

_METHODS = machine_pb2.DESCRIPTOR.services_by_name["MachineService"].methods_by_name


class FanOut:
    """Sends a call to each of its nodes. `connect` returns the API at an address, or raises CallError."""

    def __init__(self, connect: Callable[[str], Api]) -> None:
        self._connect = connect

    def route(self, call: Call) -> Self:
        method = _METHODS.get(call.method)
        if method is None or (len(call.nodes) > 1 and (method.client_streaming or method.server_streaming)):
            raise not_simulated(f"{call.path} for these nodes")
        return self

    async def unary(self, call: Call, request: Any) -> Any:
        merged = _empty_response(call)
        for response in await asyncio.gather(*(self._call_node(address, call, request) for address in call.nodes)):
            merged.MergeFrom(response)
        return merged

    async def stream(self, call: Call, request: Any) -> AsyncGenerator[Any, None]:
        [address] = call.nodes
        try:
            async with aclosing(self._connect(address).stream(call, request)) as parts:
                async for part in parts:
                    message = common_pb2.Data(bytes=part) if isinstance(part, bytes) else part
                    message.metadata.hostname = address
                    yield message
        except CallError as error:
            message = _empty_response(call)
            message.metadata.CopyFrom(_error_metadata(address, error))
            yield message

    async def _call_node(self, address: str, call: Call, request: Any) -> Any:
        try:
            response = await self._connect(address).unary(call, request)
            response.messages[0].metadata.hostname = address
        except CallError as error:
            response = _empty_response(call)
            response.messages.add(metadata=_error_metadata(address, error))
        return response


def _empty_response(call: Call) -> Any:
    return message_factory.GetMessageClass(_METHODS[call.method].output_type)()


def _error_metadata(address: str, error: CallError) -> common_pb2.Metadata:
    return common_pb2.Metadata(
        hostname=address,
        error=f"rpc error: code = {error.go_code} desc = {error.message}",
        status=common_pb2.RpcStatus(code=error.status.value, message=error.message),
    )
