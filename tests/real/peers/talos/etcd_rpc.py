"""Speaks to one etcd member over gRPC, as the node it runs on does.

Everything runs in the double's event loop, over grpclib.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from typing import Any, Self

import grpclib
from grpclib.client import Channel, UnaryStreamMethod, UnaryUnaryMethod

from etcd_dr.adapters.etcd.proto import rpc_pb2

WITH_LEADER = {"hasleader": "true"}
"""The metadata with which etcd refuses at once where it has no leader (clientv3.WithRequireLeader)."""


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

    async def wait_until_it_listens(self) -> None:
        """Wait, without end, until a connection can be made: clientv3 waits for readiness."""
        while True:
            try:
                await self.connect()
            except OSError:
                await asyncio.sleep(0.05)
            else:
                return

    async def connect(self) -> None:
        """Make the connection; raises OSError where nobody listens."""
        await self._channel.__connect__()

    async def status(self) -> rpc_pb2.StatusResponse:
        return await self._unary("Maintenance/Status", rpc_pb2.StatusRequest())

    async def members(self) -> list[rpc_pb2.Member]:
        """Return the member list that the leader knows."""
        request = rpc_pb2.MemberListRequest(linearizable=True)
        answer = await self._unary("Cluster/MemberList", request, WITH_LEADER)
        return list(answer.members)

    async def alarms(self, *, disarm: bool = False) -> list[rpc_pb2.AlarmMember]:
        """Return the alarms; with `disarm` each is taken back, as clientv3 does for an empty AlarmMember
        (client/v3/maintenance.go, AlarmDisarm): etcd itself would take a request for none as one for nothing."""
        answer = await self._unary("Maintenance/Alarm", rpc_pb2.AlarmRequest())
        for raised in answer.alarms if disarm else ():
            request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=raised.memberID, alarm=raised.alarm)
            await self._unary("Maintenance/Alarm", request)
        return list(answer.alarms)

    async def check_quorum(self) -> None:
        """Read with quorum, which is how Talos looks at etcd's health (internal/pkg/etcd, ValidateQuorum)."""
        await self._unary("KV/Range", rpc_pb2.RangeRequest(key=b"health"))

    async def put(self, key: bytes, value: bytes) -> int:
        """Write one key and return its revision."""
        answer = await self._unary("KV/Put", rpc_pb2.PutRequest(key=key, value=value))
        return int(answer.header.revision)

    async def get(self, key: bytes) -> bytes | None:
        """Read one key with quorum; None when there is none."""
        answer = await self._unary("KV/Range", rpc_pb2.RangeRequest(key=key))
        return bytes(answer.kvs[0].value) if answer.kvs else None

    async def add_learner(self, peer_urls: list[str]) -> int:
        """Add a member that does not vote and return its id."""
        request = rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=True)
        answer = await self._unary("Cluster/MemberAdd", request, WITH_LEADER)
        return int(answer.member.ID)

    async def promote(self, member_id: int) -> None:
        await self._unary("Cluster/MemberPromote", rpc_pb2.MemberPromoteRequest(ID=member_id))

    async def remove(self, member_id: int) -> None:
        await self._unary("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id), WITH_LEADER)

    async def defragment(self) -> None:
        await self._unary("Maintenance/Defragment", rpc_pb2.DefragmentRequest())

    async def snapshot(self) -> AsyncIterator[bytes]:
        """Yield the parts of a snapshot, checksum included. Raises whatever ended the stream early."""
        path = "/etcdserverpb.Maintenance/Snapshot"
        method = UnaryStreamMethod(self._channel, path, rpc_pb2.SnapshotRequest, rpc_pb2.SnapshotResponse)
        async with method.open() as stream:
            await stream.send_message(rpc_pb2.SnapshotRequest(), end=True)
            async for part in stream:
                yield part.blob

    async def _unary(self, path: str, request: Any, metadata: dict[str, str] | None = None) -> Any:
        reply = getattr(rpc_pb2, f"{path.partition('/')[2]}Response")
        method = UnaryUnaryMethod(self._channel, f"/etcdserverpb.{path}", type(request), reply)
        return await method(request, metadata=metadata)


NotReached = (OSError, grpclib.exceptions.StreamTerminatedError, asyncio.TimeoutError)
"""What is raised where there is no etcd to speak to."""
