"""Joins a node to a running cluster as a learner, then promotes it (services/etcd.go).

An existing member with the same name is considered stale and is removed. Up to Talos 1.14, a node requests promotion in
the background for a limited time, and only if it joined since its last boot. A learner that reboots therefore stays a
learner. Since 1.15, membership.py repeats `add_learner` and `promote`.

As in Talos 1.14, a join that is interrupted by a leader election is resumed, so that elections do not affect tests.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from dataclasses import dataclass

from grpclib import GRPCError

from real.peers.talos.cluster_access import DEADLINE_EXCEEDED, ClusterError, call_any_member, list_members
from real.peers.talos.etcd_rpc import CONNECTION_ERRORS, EtcdClient
from real.peers.talos.node import CLIENT_PORT, Node
from real.peers.talos.restoring import PreStageFailed

WAITING_TO_JOIN = (
    "etcd is waiting to join the cluster, if this node is the first node in the cluster, please run "
    "`talosctl bootstrap` against one of the following IPs"
)
_NOT_IN_SYNC = "etcdserver: can only promote a learner member which is in sync with leader"
_PROMOTION_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Learner:
    """The result of a join. `voters` are the addresses of the voting members at that time."""

    member_id: int
    initial_cluster: str
    voters: tuple[str, ...]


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


async def join_cluster(node: Node) -> Learner:
    """Add this node as a learner. Retries until the join timeout, then raises PreStageFailed."""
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
                node.log(f"{WAITING_TO_JOIN}:")
                node.log(f"[{node.address}]")
            try:
                async with asyncio.timeout(timings.join_attempt_timeout):
                    return await add_learner(node, wait_seconds=0)
            except ClusterError as error:
                errors.add(str(error))
            except TimeoutError:
                errors.add("timeout")
            if now() >= deadline:
                raise PreStageFailed(f"{failed}: {errors.summary('timeout')}")
            await asyncio.sleep(timings.join_interval)
    except asyncio.CancelledError as error:
        raise asyncio.CancelledError(f"{failed}: {errors.summary('context canceled')}") from error


async def add_learner(node: Node, *, wait_seconds: float) -> Learner:
    """Make one attempt to join, which takes `wait_seconds` if no member is listening. Raises ClusterError."""
    if node.faults.never_joins or not node.control_planes():
        raise ClusterError("no controlplane endpoints discovered yet")
    peers = [peer for peer in node.control_planes() if peer != node.address]
    members = await list_members(node, peers, wait_seconds=wait_seconds)

    async def add(client: EtcdClient) -> int:
        for member in members:
            if member.name == node.hostname:
                await client.remove(member.ID)
            elif member.isLearner and not member.name and node.peer_url in member.peerURLs:
                return int(member.ID)
        return await client.add_learner([node.peer_url])

    try:
        learner_id = await call_any_member(node, peers, add, wait_seconds=wait_seconds)
    except ClusterError as error:
        raise ClusterError(f"error adding member: {error}") from error
    members = await list_members(node, peers, wait_seconds=wait_seconds)
    names = [(node.hostname if learner_id == member.ID else member.name, member.peerURLs) for member in members]
    voter_urls = [url for member in members if not member.isLearner for url in member.clientURLs]
    return Learner(
        learner_id,
        initial_cluster=",".join(f"{name}={url}" for name, urls in names for url in urls),
        voters=tuple(url.removeprefix("https://").rpartition(":")[0] for url in voter_urls),
    )


async def promote(node: Node, learner: Learner) -> None:
    """Request promotion once from each voter and each other endpoint, until it succeeds. Raises ClusterError."""
    errors = []
    for address in dict.fromkeys((*learner.voters, *node.control_planes())):
        if address == node.address:
            continue
        if node.faults.is_never_promoted:
            errors.append(f"{address}:{CLIENT_PORT}: {_NOT_IN_SYNC}")
            continue
        try:
            async with asyncio.timeout(_PROMOTION_SECONDS):
                await call_any_member(node, [address], lambda client: client.promote(learner.member_id), wait_seconds=0)
        except (ClusterError, TimeoutError) as error:
            if str(error).endswith("can only promote a learner member"):  # An earlier request succeeded.
                return
            errors.append(f"{address}:{CLIENT_PORT}: {str(error) or DEADLINE_EXCEEDED}")
        else:
            return
    raise ClusterError("\n".join(errors) or "no endpoints")


async def request_promotion(node: Node, learner: Learner) -> None:
    """Request promotion until it succeeds or times out."""
    if node.faults.is_never_promoted:
        return
    timings = node.settings.timings
    now = asyncio.get_running_loop().time
    deadline = now() + timings.promote_timeout
    errors = RetryErrors(node)
    turns = itertools.count()
    while now() < deadline:
        try:
            if node.release.promotes_through_voters:
                await promote(node, learner)
            else:
                await _promote_in_turns(node, learner.member_id, turns)
        except ClusterError as error:
            errors.add(str(error))
        else:
            node.log("successfully promoted etcd member")
            return
        await asyncio.sleep(timings.promote_interval)
    node.log(f"failed promoting member: {errors.summary('timeout')}")


async def _promote_in_turns(node: Node, learner_id: int, turns: Iterator[int]) -> None:
    """Try each control-plane endpoint in turn. Raises ClusterError.

    An endpoint without etcd uses up the rest of an attempt, and the next attempt continues with the following endpoint
    (siderolabs/talos#14097).
    """
    now = asyncio.get_running_loop().time
    deadline = now() + node.settings.timings.promote_attempt_timeout
    endpoints = node.control_planes()
    error: str | None = ""
    for _ in endpoints:
        if now() >= deadline:
            break
        error = await _try_promotion(node, endpoints[next(turns) % len(endpoints)], learner_id, until=deadline)
        if error is None:
            return
    raise ClusterError(error)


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
    return DEADLINE_EXCEEDED
