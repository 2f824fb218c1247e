"""A node's requests to any etcd member at its known control-plane endpoints (internal/pkg/etcd)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from grpclib import GRPCError

from etcd_dr.adapters.etcd.proto import rpc_pb2
from real.peers.talos.etcd_rpc import CONNECTION_ERRORS, EtcdClient
from real.peers.talos.node import Node

T = TypeVar("T")
DEADLINE_EXCEEDED = "context deadline exceeded"
_REQUEST_SECONDS = 15.0
_POLL_SECONDS = 0.1
_ERRORS_OF_ONE_ENDPOINT = ("not supported for learner", "no leader", "server stopped")


class ClusterError(Exception):
    """A request failed. The message is the one that Talos reports."""


async def call_any_member(
    node: Node, addresses: Sequence[str], request: Callable[[EtcdClient], Awaitable[T]], *, wait_seconds: float
) -> T:
    """Return the first response. Like clientv3, wait while no member is listening. Raises ClusterError."""
    now = asyncio.get_running_loop().time
    deadline = now() + wait_seconds
    while True:
        message = ""
        for address in addresses:
            try:
                async with asyncio.timeout(_REQUEST_SECONDS), node.etcd_client(address) as client:
                    return await request(client)
            except GRPCError as error:
                message = error.message or str(error.status)
                if not any(text in message for text in _ERRORS_OF_ONE_ENDPOINT):
                    raise ClusterError(message) from error
            except CONNECTION_ERRORS:
                continue
        if message or now() >= deadline:
            raise ClusterError(message or DEADLINE_EXCEEDED)
        await asyncio.sleep(_POLL_SECONDS)


async def list_members(node: Node, addresses: Sequence[str], *, wait_seconds: float) -> list[rpc_pb2.Member]:
    """Return the members according to the quorum. Raises ClusterError."""
    try:
        return await call_any_member(node, addresses, EtcdClient.members, wait_seconds=wait_seconds)
    except ClusterError as error:
        raise ClusterError(f"error getting etcd member list: {error}") from error


async def find_member(node: Node, member_id: int, *, wait_seconds: float) -> rpc_pb2.Member | None:
    members = await list_members(node, node.control_planes(), wait_seconds=wait_seconds)
    return next((member for member in members if member_id == member.ID), None)


async def remove_if_present(node: Node, member_id: int, *, wait_seconds: float) -> None:
    """Remove a member. Raises ClusterError, whose message has the ID in decimal, as in Talos."""
    try:
        await call_any_member(
            node, node.control_planes(), lambda client: client.remove(member_id), wait_seconds=wait_seconds
        )
    except ClusterError as error:
        if "member not found" not in str(error):
            raise ClusterError(f"failed to remove member {member_id}: {error}") from error
