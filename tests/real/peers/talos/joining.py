"""How a node finds its way into a running cluster: as a learner first, then as a voter (services/etcd.go).

A member of the same name is taken for an earlier life of the node and removed. Promotion is asked for in the
background, for a while, and only by a node that joined in this life: a learner that reboots stays a learner. An
attempt that an election cuts off is taken up again, as from 1.14 on: elections are no test's subject.
"""

from __future__ import annotations

import asyncio
from ipaddress import ip_address

from grpclib import GRPCError

from etcd_dr.adapters.etcd.proto import rpc_pb2
from real.peers.talos.etcd_rpc import EtcdClient, NotReached
from real.peers.talos.node import Node
from real.peers.talos.restoring import PreStageFailed


class Retries:
    """The errors of something that Talos tries again: its log has each of them once, and its last word all of them.

    siderolabs/go-retry, ErrorSet and WithErrorLogging. The line breaks and tabs are in the events of real nodes, too.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._errors: list[str] = []

    def add(self, error: str) -> None:
        if error not in self._errors:
            self._errors.append(error)
            self._node.log(f"retrying error: {error}")

    def summed_up(self, last: str) -> str:
        """Return all errors and the one that ended it."""
        errors = [*self._errors, *([last] if last not in self._errors else [])]
        return f"{len(errors)} error(s) occurred:" + "".join(f"\n\t{error}" for error in errors)


class _NotYet(Exception):
    """This attempt to join failed; the text says why."""


async def join_cluster(node: Node) -> tuple[str, int]:
    """Add this node as a learner; return etcd's `--initial-cluster` and the learner's id.

    Tries until it works or the time for joining is over, which is a PreStageFailed.
    """
    pace, errors, now = node.settings.pace, Retries(node), asyncio.get_running_loop().time
    deadline, next_nag = now() + pace.join_for, now()
    failed = "failed to build initial etcd cluster: failed to build cluster arguments"
    try:
        while True:
            if now() >= next_nag:
                next_nag = now() + pace.join_nag
                node.log(
                    "etcd is waiting to join the cluster, if this node is the first node in the cluster, please run "
                    "`talosctl bootstrap` against one of the following IPs:"
                )
                node.log(f"[{node.address}]")
            try:
                async with asyncio.timeout(pace.join_attempt):
                    return await _attempt(node)
            except _NotYet as error:
                errors.add(str(error))
            except TimeoutError:
                errors.add("timeout")
            if now() >= deadline:
                raise PreStageFailed(f"{failed}: {errors.summed_up('timeout')}")
            await asyncio.sleep(pace.join_every)
    except asyncio.CancelledError as error:
        raise asyncio.CancelledError(f"{failed}: {errors.summed_up('context canceled')}") from error


async def _attempt(node: Node) -> tuple[str, int]:
    client, members = await _first_that_answers(node)
    async with client:
        try:
            for member in members:
                if member.name == node.hostname:
                    await client.remove(member.ID)
            begun = [each.ID for each in members if not each.name and node.peer_url in each.peerURLs]
            learner_id = begun[0] if begun else await client.add_learner([node.peer_url])
            members = await client.members()
        except GRPCError as error:
            raise _NotYet(f"error adding member: {error.message}") from error
        except NotReached as error:
            raise _NotYet(f"error adding member: {error}") from error
    named = [(node.hostname if learner_id == member.ID else member.name, member.peerURLs) for member in members]
    return ",".join(f"{name}={url}" for name, urls in named for url in urls), learner_id


async def _first_that_answers(node: Node) -> tuple[EtcdClient, list[rpc_pb2.Member]]:
    """Return a connection, which the caller closes, and the member list that came over it."""
    addresses = [] if node.faults.never_joins else [each for each in node.control_planes() if each != node.address]
    reason = "no controlplane endpoints discovered yet"
    for address in addresses:
        client = node.etcd_client(address)
        try:
            return client, await client.members()
        except GRPCError as error:
            reason = f"error getting etcd member list: {error.message}"
        except NotReached as error:
            reason = f"error getting etcd member list: {error}"
        client.close()
    raise _NotYet(reason)


async def keep_asking_for_promotion(node: Node, learner_id: int) -> None:
    """Ask one endpoint of the control plane after another to promote this node, until one does or the time is over.

    Up to 1.13 an endpoint on which no etcd listens takes all that is left of an attempt, and the next attempt goes on behind
    it (siderolabs/talos#14097).
    """
    if node.faults.is_never_promoted:
        return
    pace, now, asked = node.settings.pace, asyncio.get_running_loop().time, 0
    deadline, errors = now() + pace.promote_for, Retries(node)
    while now() < deadline:
        endpoints = [*sorted(node.control_planes(), key=ip_address), *([None] if node.settings.load_balancer else [])]
        ends, reason = now() + pace.promote_attempt, ""
        for _ in endpoints:
            if now() >= ends:
                break
            refusal = await _promotion_refused_by(node, endpoints[asked % len(endpoints)], learner_id, until=ends)
            asked += 1
            if refusal is None:
                node.log("successfully promoted etcd member")
                return
            reason = refusal
        errors.add(reason)
        await asyncio.sleep(pace.promote_every)
    node.log(f"failed promoting member: {errors.summed_up('timeout')}")


async def _promotion_refused_by(node: Node, endpoint: str | None, learner_id: int, *, until: float) -> str | None:
    """Return why that endpoint did not promote this node, or None when it did. None as endpoint: nothing ever answers."""
    now = asyncio.get_running_loop().time
    while endpoint is not None and now() < until:
        async with node.etcd_client(endpoint) as client:
            try:
                await client.promote(learner_id)
            except GRPCError as error:
                return error.message or ""
            except NotReached:
                await asyncio.sleep(0.05)
            else:
                return None
    await asyncio.sleep(max(0.0, until - now()))
    return "context deadline exceeded"
