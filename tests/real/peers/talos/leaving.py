"""EtcdLeaveCluster up to Talos 1.14 (internal/pkg/etcd/etcd.go, LeaveCluster). For later releases, see membership.py."""

from __future__ import annotations

import asyncio
import math
import shutil

from real.peers.talos.calls import unknown
from real.peers.talos.cluster_access import DEADLINE_EXCEEDED, ClusterError, remove_if_present
from real.peers.talos.etcd_service import EtcdService
from real.peers.talos.joining import RetryErrors
from real.peers.talos.node import ETCD_DIRECTORY, Node

_RETRIED_ERRORS = ("unhealthy cluster", "server stopped")


async def leave_cluster(node: Node, etcd: EtcdService) -> None:
    """Remove the member, stop etcd and delete its data. Canceling skips the remaining steps. Raises CallError."""
    await _remove_member(node, await _wait_for_member_id(node, etcd))
    await asyncio.shield(etcd.stop())
    shutil.rmtree(node.path(ETCD_DIRECTORY), ignore_errors=True)
    if node.release.leave_keeps_the_directory:
        node.path(ETCD_DIRECTORY).mkdir(mode=0o700, exist_ok=True)


async def _wait_for_member_id(node: Node, etcd: EtcdService) -> int:
    """Talos knows the ID only while the local member is healthy (controllers/etcd/member.go)."""
    try:
        async with asyncio.timeout(node.settings.timings.member_id_timeout):
            while not etcd.member_id:
                await asyncio.sleep(node.settings.timings.condition)
    except TimeoutError as error:
        raise unknown(f"failed to leave cluster: failed to get local etcd member ID: {DEADLINE_EXCEEDED}") from error
    return etcd.member_id


async def _remove_member(node: Node, member_id: int) -> None:
    now = asyncio.get_running_loop().time
    deadline = now() + node.settings.timings.leave_timeout
    errors = RetryErrors(node)
    while True:
        try:
            await remove_if_present(node, member_id, wait_seconds=math.inf)
        except ClusterError as error:
            if now() >= deadline or not any(text in str(error) for text in _RETRIED_ERRORS):
                raise unknown(f"failed to leave cluster: {errors.summary(str(error))}") from error
            errors.add(str(error))
        else:
            return
        await asyncio.sleep(node.settings.timings.leave_interval)
