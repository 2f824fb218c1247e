"""The etcd methods of the machine API (v1alpha1_server.go), backed by the node's real etcd.

- If the local member is down, calls to it block until the caller's deadline.
- Errors from etcd are returned as Unknown with etcd's message, because clientv3 errors have no gRPC status.
- EtcdRecover only checks that /var/lib exists. Bootstrap responds before the restore starts.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from grpclib import GRPCError
from grpclib.const import Status

from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from real.peers.talos.calls import Call, CallError, unknown
from real.peers.talos.etcd_rpc import CONNECTION_ERRORS, EtcdClient
from real.peers.talos.etcd_service import StartMode
from real.peers.talos.leaving import leave_cluster
from real.peers.talos.machine import Machine
from real.peers.talos.node import RECOVERY_SNAPSHOT

_ATTEMPTS = 25  # clientv3 makes 100 attempts, 25 ms apart.
_RETRY_SECONDS = 0.1
_CONNECT_SECONDS = 5.0
_LARGEST_MESSAGE = 32 * 1024 * 1024  # constants.GRPCMaxMessageSize


class EtcdCalls:
    """The handlers for one node, named after the gRPC methods."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._node = machine.node

    async def snapshot(self, call: Call, request: machine_pb2.EtcdSnapshotRequest) -> AsyncIterator[bytes]:
        """Stream a snapshot. As in Talos, a read error ends the stream with an OK status."""
        self._check_control_plane("etcd snapshot")
        faults = self._node.faults
        sent = 0
        async with self._connect_local() as client:
            with contextlib.suppress(GRPCError, *CONNECTION_ERRORS):
                async for part in client.snapshot():
                    flip = faults.snapshot_flips_at
                    end = faults.snapshot_ends_at
                    stall = faults.snapshot_stalls_at
                    if flip is not None and sent <= flip < sent + len(part):
                        part = part[: flip - sent] + bytes([part[flip - sent] ^ 0x10]) + part[flip - sent + 1 :]  # noqa: PLW2901
                    for position, stalls in ((end, False), (stall, True)):
                        if position is not None and position < sent + len(part):
                            yield part[: max(0, position - sent)]
                            if stalls:
                                await asyncio.Event().wait()
                            return
                    sent += len(part)
                    yield part

    async def recover(self, call: Call, chunks: AsyncIterator[common_pb2.Data]) -> machine_pb2.EtcdRecoverResponse:
        """Store the upload as the recovery snapshot, replacing any previous one. A partial upload is deleted."""
        snapshot = self._node.path(RECOVERY_SNAPSHOT)
        if not self._node.has_mounted_volumes or not snapshot.parent.is_dir():
            raise CallError(Status.FAILED_PRECONDITION, "etcd service is not ready for recovery yet")
        self._check_control_plane("etcd recover")
        upload = snapshot
        if self._node.release.uploads_atomically:
            upload = snapshot.with_name(f"{snapshot.name}.{secrets.randbelow(1 << 32)}")
        received = 0
        is_complete = False
        try:
            with upload.open("wb") as file:
                async for chunk in chunks:
                    breaks_at = self._node.faults.recover_breaks_at
                    if chunk.ByteSize() > _LARGEST_MESSAGE:
                        text = f"grpc: received message larger than max ({chunk.ByteSize()} vs. {_LARGEST_MESSAGE})"
                        raise CallError(Status.RESOURCE_EXHAUSTED, text)
                    file.write(chunk.bytes)
                    received += len(chunk.bytes)
                    if breaks_at is not None and received >= breaks_at:
                        raise CallError(Status.UNAVAILABLE, "error reading from server: EOF")
                    if received > self._node.free_bytes:
                        raise unknown(f"error writing snapshot: write {RECOVERY_SNAPSHOT}: no space left on device")
            upload.replace(snapshot)
            is_complete = True
        finally:
            if not is_complete:
                upload.unlink(missing_ok=True)
        return machine_pb2.EtcdRecoverResponse(messages=[machine_pb2.EtcdRecover()])

    async def bootstrap(self, call: Call, request: machine_pb2.BootstrapRequest) -> machine_pb2.BootstrapResponse:
        """Start a new cluster on this node, optionally from the uploaded snapshot, which is only validated later."""
        node = self._node
        if not node.has_mounted_volumes:  # Talos checks that the `cri` service is healthy.
            raise CallError(Status.FAILED_PRECONDITION, "bootstrap is not available yet")
        if not node.is_control_plane and not node.release.worker_bootstrap_is_unimplemented:
            raise CallError(Status.FAILED_PRECONDITION, "bootstrap can only be performed on a control plane node")
        self._check_control_plane("bootstrap")
        if node.faults.clock_is_unsynced:
            await asyncio.sleep(node.settings.timings.time_sync_wait)
            raise CallError(Status.FAILED_PRECONDITION, "time is not in sync yet")
        if node.faults.bootstrap_refusal is not None and node.etcd_directory_is_empty:
            raise CallError(node.faults.bootstrap_refusal, "bootstrap is not possible in this state")
        mode = StartMode(bootstrap=True, recover=request.recover_etcd, skip_hash_check=request.recover_skip_hash_check)
        if self._machine.membership is None:
            await self._restart_service(mode)
        else:
            self._machine.membership.request_bootstrap(mode)
        return machine_pb2.BootstrapResponse(messages=[machine_pb2.Bootstrap()])

    async def _restart_service(self, mode: StartMode) -> None:
        etcd = self._machine.etcd
        if not self._node.etcd_directory_is_empty:
            raise CallError(Status.ALREADY_EXISTS, "etcd data directory is not empty")
        await etcd.stop()
        etcd.history.enter("Finished", "Bootstrap requested")
        if not self._node.etcd_directory_is_empty:
            raise unknown("etcd data directory is not empty")
        etcd.load(mode)
        etcd.start()

    async def leave_cluster(
        self, call: Call, request: machine_pb2.EtcdLeaveClusterRequest
    ) -> machine_pb2.EtcdLeaveClusterResponse:
        self._check_control_plane("etcd leave")
        if self._machine.membership is None:
            await leave_cluster(self._node, self._machine.etcd)
        else:
            await self._machine.membership.leave()
        return machine_pb2.EtcdLeaveClusterResponse(messages=[machine_pb2.EtcdLeaveCluster()])

    async def member_list(
        self, call: Call, request: machine_pb2.EtcdMemberListRequest
    ) -> machine_pb2.EtcdMemberListResponse:
        self._check_control_plane("member list")
        connection = self._connect_local() if request.query_local else self._connect_any()
        members = await self._call_with_retries(connection, EtcdClient.members, failure="")
        listed = [
            machine_pb2.EtcdMember(
                id=member.ID,
                hostname=member.name,
                peer_urls=member.peerURLs,
                client_urls=member.clientURLs,
                is_learner=member.isLearner,
            )
            for member in members
        ]
        response = machine_pb2.EtcdMembers(legacy_members=[member.name for member in members], members=listed)
        return machine_pb2.EtcdMemberListResponse(messages=[response])

    async def status(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.EtcdStatusResponse:
        self._check_control_plane("etcd status")
        status = await self._call_with_retries(
            self._connect_local(), EtcdClient.status, failure="failed to query etcd status: "
        )
        member = machine_pb2.EtcdMemberStatus(
            member_id=status.header.member_id,
            protocol_version=status.version,
            db_size=status.dbSize,
            db_size_in_use=status.dbSizeInUse,
            leader=status.leader,
            raft_index=status.raftIndex,
            raft_term=status.raftTerm,
            raft_applied_index=status.raftAppliedIndex,
            errors=status.errors,
            is_learner=status.isLearner,
            # etcd reports the storage version since 3.6. For older releases, Talos derives it from the etcd version.
            storage_version=status.storageVersion or ".".join([*status.version.split(".")[:2], "0"]),
        )
        return machine_pb2.EtcdStatusResponse(messages=[machine_pb2.EtcdStatus(member_status=member)])

    async def alarm_list(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.EtcdAlarmListResponse:
        self._check_control_plane("etcd alarm list")
        alarms = await self._call_with_retries(
            self._connect_local(), EtcdClient.alarms, failure="failed to list etcd alarms: "
        )
        response = machine_pb2.EtcdAlarm(member_alarms=_alarms(alarms))
        return machine_pb2.EtcdAlarmListResponse(messages=[response])

    async def alarm_disarm(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.EtcdAlarmDisarmResponse:
        self._check_control_plane("etcd alarm disarm")
        alarms = await self._call_with_retries(
            self._connect_local(), lambda client: client.alarms(disarm=True), failure="failed to disarm etcd alarm: "
        )
        response = machine_pb2.EtcdAlarmDisarm(member_alarms=_alarms(alarms))
        return machine_pb2.EtcdAlarmDisarmResponse(messages=[response])

    async def defragment(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.EtcdDefragmentResponse:
        self._check_control_plane("etcd defragment")
        await self._call_with_retries(
            self._connect_local(), EtcdClient.defragment, failure="failed to defragment etcd: "
        )
        return machine_pb2.EtcdDefragmentResponse(messages=[machine_pb2.EtcdDefragment()])

    async def remove_member(
        self, call: Call, request: machine_pb2.EtcdRemoveMemberByIDRequest
    ) -> machine_pb2.EtcdRemoveMemberByIDResponse:
        self._check_control_plane("etcd remove member")
        async with self._connect_any() as client:
            try:
                await client.remove(request.member_id)
            except GRPCError as error:
                text = f"failed to remove member {request.member_id}: {error.message}"  # Talos prints a decimal ID.
                if error.message == "etcdserver: member not found":
                    raise CallError(Status.NOT_FOUND, text) from error
                raise unknown(f"failed to remove member: {text}") from error
        return machine_pb2.EtcdRemoveMemberByIDResponse(messages=[machine_pb2.EtcdRemoveMemberByID()])

    def _check_control_plane(self, api: str) -> None:
        if not self._node.is_control_plane:
            raise CallError(Status.UNIMPLEMENTED, f"{api} is only available on control plane nodes")

    @contextlib.asynccontextmanager
    async def _connect_local(self) -> AsyncIterator[EtcdClient]:
        """Wait until the local etcd member is listening, and yield a connection to it."""
        async with self._node.etcd_client() as client:
            await client.wait_until_listening()
            yield client

    @contextlib.asynccontextmanager
    async def _connect_any(self) -> AsyncIterator[EtcdClient]:
        """Wait until any etcd member is listening, and yield a connection to it."""
        while True:
            for address in self._node.control_planes():
                async with self._node.etcd_client(address) as client:
                    try:
                        async with asyncio.timeout(_CONNECT_SECONDS):
                            await client.connect()
                    except OSError:  # Includes TimeoutError.
                        continue
                    yield client
                    return
            await asyncio.sleep(_RETRY_SECONDS)

    async def _call_with_retries(
        self,
        connection: contextlib.AbstractAsyncContextManager[EtcdClient],
        request: Callable[[EtcdClient], Coroutine[Any, Any, Any]],
        *,
        failure: str,
    ) -> Any:
        """Send a request with the retries of clientv3: unlimited on connection errors, limited if there is no
        leader.
        """
        attempts = 0
        async with connection as client:
            while True:
                try:
                    return await request(client)
                except GRPCError as error:
                    attempts += 1
                    if error.status is not Status.UNAVAILABLE or attempts >= _ATTEMPTS:
                        raise unknown(f"{failure}{error.message}") from error
                except CONNECTION_ERRORS:
                    await client.wait_until_listening()
                await asyncio.sleep(_RETRY_SECONDS)


def _alarms(alarms: list[rpc_pb2.AlarmMember]) -> list[machine_pb2.EtcdMemberAlarm]:
    # Both enums use the same numbers for NONE, NOSPACE and CORRUPT.
    return [machine_pb2.EtcdMemberAlarm(member_id=alarm.memberID, alarm=int(alarm.alarm)) for alarm in alarms]  # type: ignore[arg-type]  # see above
