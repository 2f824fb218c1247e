"""Joins a node to a running cluster as a learner, then promotes it (services/etcd.go).

An existing member with the same name is considered stale and is removed. A node requests promotion in the background
for a limited time, and only if it joined since its last boot. A learner that reboots therefore stays a learner.

As in Talos 1.14, a join that is interrupted by a leader election is resumed, so that elections do not affect tests.
"""

from __future__ import annotations

import asyncio

from grpclib import GRPCError

from etcd_dr.adapters.etcd.proto import rpc_pb2
from real.peers.talos.etcd_rpc import CONNECTION_ERRORS, EtcdClient
from real.peers.talos.node import Node
from real.peers.talos.restoring import PreStageFailed


class RetryErrors:
    """The errors of a retried operation. Each distinct error is logged once, and the final message lists them all.

    Follows ErrorSet and WithErrorLogging in siderolabs/go-retry. Events on real nodes also contain the newlines and
    tabs.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._errors: list[str] = []

    def add(self, error: str) -> None:
        if error not in self._errors:
            self._errors.append(error)
            self._node.log(f"retrying error: {error}")

    def summary(self, last: str) -> str:
        """Format all errors, followed by the error that stopped the retries."""
        errors = [*self._errors, *([last] if last not in self._errors else [])]
        return f"{len(errors)} error(s) occurred:" + "".join(f"\n\t{error}" for error in errors)


class _JoinFailed(Exception):
    """A single attempt to join failed."""


async def join_cluster(node: Node) -> tuple[str, int]:
    """Add this node as a learner, and return the `--initial-cluster` value and the learner's ID.

    RetryErrors until the join timeout, then raises PreStageFailed.
    """
    timings = node.settings.timings
    errors = RetryErrors(node)
    now = asyncio.get_running_loop().time
    deadline = now() + timings.join_timeout
    next_reminder = now()
    failed = "failed to build initial etcd cluster: failed to build cluster arguments"
    try:
        while True:
            if now() >= next_reminder:
                next_reminder = now() + timings.join_log_interval
                node.log(
                    "etcd is waiting to join the cluster, if this node is the first node in the cluster, please run "
                    "`talosctl bootstrap` against one of the following IPs:"
                )
                node.log(f"[{node.address}]")
            try:
                async with asyncio.timeout(timings.join_attempt_timeout):
                    return await _attempt(node)
            except _JoinFailed as error:
                errors.add(str(error))
            except TimeoutError:
                errors.add("timeout")
            if now() >= deadline:
                raise PreStageFailed(f"{failed}: {errors.summary('timeout')}")
            await asyncio.sleep(timings.join_interval)
    except asyncio.CancelledError as error:
        raise asyncio.CancelledError(f"{failed}: {errors.summary('context canceled')}") from error


async def _attempt(node: Node) -> tuple[str, int]:
    client, members = await _connect_to_any_member(node)
    async with client:
        try:
            for member in members:
                if member.name == node.hostname:
                    await client.remove(member.ID)
            unstarted_ids = [member.ID for member in members if not member.name and node.peer_url in member.peerURLs]
            learner_id = unstarted_ids[0] if unstarted_ids else await client.add_learner([node.peer_url])
            members = await client.members()
        except GRPCError as error:
            raise _JoinFailed(f"error adding member: {error.message}") from error
        except CONNECTION_ERRORS as error:
            raise _JoinFailed(f"error adding member: {error}") from error
    peers = [(node.hostname if learner_id == member.ID else member.name, member.peerURLs) for member in members]
    return ",".join(f"{name}={url}" for name, urls in peers for url in urls), learner_id


async def _connect_to_any_member(node: Node) -> tuple[EtcdClient, list[rpc_pb2.Member]]:
    """Return a connection to the first member that responds, and its member list. The caller closes the connection."""
    addresses = [] if node.faults.never_joins else [peer for peer in node.control_planes() if peer != node.address]
    reason = "no controlplane endpoints discovered yet"
    for address in addresses:
        client = node.etcd_client(address)
        try:
            return client, await client.members()
        except GRPCError as error:
            reason = f"error getting etcd member list: {error.message}"
        except CONNECTION_ERRORS as error:
            reason = f"error getting etcd member list: {error}"
        client.close()
    raise _JoinFailed(reason)


async def request_promotion(node: Node, learner_id: int) -> None:
    """Request promotion from each control-plane endpoint in turn, until it succeeds or times out.

    Up to Talos 1.13, an endpoint without etcd uses up the rest of an attempt, and the next attempt continues with the
    following endpoint (siderolabs/talos#14097).
    """
    if node.faults.is_never_promoted:
        return
    timings = node.settings.timings
    now = asyncio.get_running_loop().time
    requests = 0
    deadline = now() + timings.promote_timeout
    errors = RetryErrors(node)
    while now() < deadline:
        endpoints = node.control_planes()
        attempt_deadline = now() + timings.promote_attempt_timeout
        reason = ""
        for _ in endpoints:
            if now() >= attempt_deadline:
                break
            error = await _try_promotion(node, endpoints[requests % len(endpoints)], learner_id, until=attempt_deadline)
            requests += 1
            if error is None:
                node.log("successfully promoted etcd member")
                return
            reason = error
        errors.add(reason)
        await asyncio.sleep(timings.promote_interval)
    node.log(f"failed promoting member: {errors.summary('timeout')}")


async def _try_promotion(node: Node, endpoint: str, learner_id: int, *, until: float) -> str | None:
    """Return the error message, or None if the learner was promoted."""
    now = asyncio.get_running_loop().time
    while now() < until:
        async with node.etcd_client(endpoint) as client:
            try:
                await client.promote(learner_id)
            except GRPCError as error:
                return error.message or ""
            except CONNECTION_ERRORS:
                await asyncio.sleep(0.05)
            else:
                return None
    return "context deadline exceeded"
