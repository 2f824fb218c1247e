"""The gRPC client that a simulated node uses for etcd. It runs on grpclib in the simulator's event loop."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from typing import Any, Self

import grpclib
from grpclib.client import Channel, UnaryStreamMethod, UnaryUnaryMethod

from etcd_dr.adapters.etcd.proto import rpc_pb2

REQUIRE_LEADER = {"hasleader": "true"}
"""Makes etcd fail a request immediately if it has no leader (clientv3.WithRequireLeader)."""


class EtcdClient:
    """A connection to `address`; `async with` closes it. Connection errors are OSError or StreamTerminatedError."""

    def __init__(self, address: str, port: int, *, context: ssl.SSLContext) -> None:
        self._channel = Channel(address, port, ssl=context)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._channel.close()

    async def wait_until_listening(self) -> None:
        """Retry until the connection succeeds, like the wait-for-ready option of clientv3."""
        while True:
            try:
                await self.connect()
            except OSError:
                await asyncio.sleep(0.05)
            else:
                return

    async def connect(self) -> None:
        """Connect to the member. Raises OSError if it is not listening."""
        await self._channel.__connect__()

    async def status(self) -> rpc_pb2.StatusResponse:
        return await self._unary("Maintenance/Status", rpc_pb2.StatusRequest())

    async def members(self) -> list[rpc_pb2.Member]:
        """Return the member list with a linearizable read."""
        request = rpc_pb2.MemberListRequest(linearizable=True)
        response = await self._unary("Cluster/MemberList", request, REQUIRE_LEADER)
        return list(response.members)

    async def alarms(self, *, disarm: bool = False) -> list[rpc_pb2.AlarmMember]:
        """Return the active alarms, and deactivate them if `disarm` is set.

        etcd ignores an empty AlarmMember, so each alarm needs its own request. clientv3 does the same
        (client/v3/maintenance.go, AlarmDisarm).
        """
        response = await self._unary("Maintenance/Alarm", rpc_pb2.AlarmRequest())
        for alarm in response.alarms if disarm else ():
            request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
            await self._unary("Maintenance/Alarm", request)
        return list(response.alarms)

    async def check_quorum(self) -> int:
        """Perform the read that Talos uses as a health check (internal/pkg/etcd, ValidateQuorum). Return the member ID."""
        response = await self._unary("KV/Range", rpc_pb2.RangeRequest(key=b"health"))
        return int(response.header.member_id)

    async def put(self, key: bytes, value: bytes) -> int:
        """Write one key and return its revision."""
        response = await self._unary("KV/Put", rpc_pb2.PutRequest(key=key, value=value))
        return int(response.header.revision)

    async def get(self, key: bytes) -> bytes | None:
        """Return a key's value with a linearizable read, or None if the key does not exist."""
        response = await self._unary("KV/Range", rpc_pb2.RangeRequest(key=key))
        return bytes(response.kvs[0].value) if response.kvs else None

    async def add_learner(self, peer_urls: list[str]) -> int:
        """Add a learner and return its member ID."""
        request = rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=True)
        response = await self._unary("Cluster/MemberAdd", request, REQUIRE_LEADER)
        return int(response.member.ID)

    async def promote(self, member_id: int) -> None:
        await self._unary("Cluster/MemberPromote", rpc_pb2.MemberPromoteRequest(ID=member_id))

    async def remove(self, member_id: int) -> None:
        await self._unary("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id), REQUIRE_LEADER)

    async def update_peer_urls(self, member_id: int, peer_urls: list[str]) -> None:
        await self._unary("Cluster/MemberUpdate", rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls))

    async def defragment(self) -> None:
        await self._unary("Maintenance/Defragment", rpc_pb2.DefragmentRequest())

    async def snapshot(self) -> AsyncIterator[bytes]:
        """Yield the chunks of a snapshot, including the checksum. Stream errors are propagated."""
        path = "/etcdserverpb.Maintenance/Snapshot"
        method = UnaryStreamMethod(self._channel, path, rpc_pb2.SnapshotRequest, rpc_pb2.SnapshotResponse)
        async with method.open() as stream:
            await stream.send_message(rpc_pb2.SnapshotRequest(), end=True)
            async for part in stream:
                yield part.blob

    async def _unary(self, path: str, request: Any, metadata: dict[str, str] | None = None) -> Any:
        response_type = getattr(rpc_pb2, f"{path.partition('/')[2]}Response")
        method = UnaryUnaryMethod(self._channel, f"/etcdserverpb.{path}", type(request), response_type)
        return await method(request, metadata=metadata)


CONNECTION_ERRORS = (OSError, grpclib.exceptions.StreamTerminatedError, asyncio.TimeoutError)
"""The exceptions that indicate an unreachable member."""
