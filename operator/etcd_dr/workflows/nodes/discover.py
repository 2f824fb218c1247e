"""Discover a cluster's nodes if they are not listed in the configuration.

1. If the user specified nodes, use them and do not contact any other node.
2. If the user specified no nodes, start with the members that the running cluster reports. Include the local host if it
   runs a member.
3. If the live member list is unavailable or incomplete, add the members from the newest snapshot's manifest. These
   addresses are contacted only after the user confirms them, because data in the store can be forged.
4. Inspect the nodes. Then try to read the live member list again, using the client certificate found on the nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.domain.nodes.discovery import (
    DiscoveredNode,
    MemberListEntry,
    add_members,
    hosts_of,
    routable_hosts,
    shared_member_count,
    supersedes,
    with_unique_names,
)
from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint
from etcd_dr.ports.discovery import NodeInspector

ConfirmNodes = Callable[[Sequence[DiscoveredNode], Sequence[DiscoveredNode]], None]
"""A callback that asks the user to approve the discovered nodes, and raises an error if the user does not.

The first argument lists all nodes, and the second lists the nodes whose addresses came from the store.
"""
_PARALLEL_LOGINS = 8


@dataclass(frozen=True, slots=True)
class NodeDiscoveryResult:
    """The discovered nodes, and the live member list if a member responded.

    `was_confirmed` is True if the user confirmed addresses that came from the store.
    """

    nodes: tuple[DiscoveredNode, ...] = ()
    members: Sequence[Member] = ()
    was_confirmed: bool = False


def discover_from_this_host(inspector: NodeInspector, *, endpoints: Sequence[str]) -> NodeDiscoveryResult:
    """Discover the nodes of this host's etcd cluster without logging in to any other node.

    The result is empty unless this host runs a member of the cluster at `endpoints`.
    """
    local = inspector.inspect_this_host()
    if local is None or not _is_member(local, endpoints, inspector):
        return NodeDiscoveryResult()
    members = _live_members([local], inspector)
    nodes = add_members([local], members or inspector.members_on_disk(local))
    return NodeDiscoveryResult(with_unique_names(nodes), members)


def inspect_specified_nodes(inspector: NodeInspector, specified: Sequence[DiscoveredNode]) -> NodeDiscoveryResult:
    local = inspector.inspect_this_host()
    nodes = []
    for node in specified:
        if local is not None and node.address in (local.address, *local.hosts):
            nodes.append(replace(local, name=node.name, address=node.address))
        else:
            nodes.append(node)
    return NodeDiscoveryResult(with_unique_names(_inspect_all(nodes, inspector)))


def inspect_new_machines(inspector: NodeInspector, machines: Sequence[DiscoveredNode]) -> list[DiscoveredNode]:
    return _inspect_all([replace(machine, is_new=True) for machine in machines], inspector)


def discover_for_recovery(
    inspector: NodeInspector,
    *,
    endpoints: Sequence[str],
    stored: Sequence[MemberListEntry],
    confirm: ConfirmNodes,
    new_machines: Sequence[DiscoveredNode] = (),
    planned: Sequence[MemberListEntry] = (),
) -> NodeDiscoveryResult:
    """Discover every node of the cluster and inspect its etcd setup.

    `endpoints` are the configured etcd endpoints, and `stored` is the newest snapshot's member list. Raises ConfigError
    if the snapshot and the running cluster have no member in common. Errors from `confirm` propagate.

    Without a snapshot, the `planned` members of a recovery are added, because the recovery may have moved the only other
    member list aside. They are also passed to `confirm`.

    The result omits any node whose address now belongs to one of `new_machines`.
    """
    local = inspector.inspect_this_host()
    if local is not None and local.is_any_of(new_machines):
        local = None
    nodes = [local] if local is not None and _is_member(local, endpoints, inspector) else []
    members = _live_members(nodes, inspector, stored)
    nodes = add_members(nodes, members)
    if not stored and not members:
        on_disk = inspector.members_on_disk(nodes[0]) if nodes else ()
        nodes = add_members(nodes, [*on_disk, *(Member(0, "", (), (url,)) for url in endpoints)])
    trusted = list(nodes)
    if not stored:
        nodes = add_members(trusted, planned)
    elif not supersedes(members, stored):
        _raise_if_other_cluster(trusted, stored)
        nodes = add_members(trusted, stored)
    nodes = [_as_local(node, local) for node in nodes]
    unconfirmed = [node for node in nodes[len(trusted) :] if not node.is_local and not node.is_any_of(new_machines)]
    nodes = [node for node in nodes if not node.is_any_of(new_machines)]
    if unconfirmed:
        confirm(with_unique_names(nodes), unconfirmed)
    nodes = _inspect_all(nodes, inspector)

    if stored and not supersedes(members, stored):
        members = _best_member_list(inspector.member_lists(nodes), stored)
        if supersedes(members, stored):
            current = [node for node in nodes if any(map(node.runs_member, members))]
            nodes = _inspect_all(add_members(current, members), inspector)
    return NodeDiscoveryResult(with_unique_names(nodes), members, was_confirmed=bool(unconfirmed))


def _is_member(local: DiscoveredNode, endpoints: Sequence[str], inspector: NodeInspector) -> bool:
    if not endpoints or local.setup is None:
        return True
    hosts = set(routable_hosts(endpoints))
    local_ports = {url_host_port(url)[1] for url in local.setup.launch.client_urls}
    if hosts & local.hosts or any(is_loopback(url) and url_host_port(url)[1] in local_ports for url in endpoints):
        return True
    return any(hosts.intersection(hosts_of(member)) for member in inspector.members_on_disk(local))


def _live_members(
    nodes: Sequence[DiscoveredNode], inspector: NodeInspector, stored: Sequence[MemberListEntry] = ()
) -> Sequence[Member]:
    lists = inspector.member_lists(nodes)
    if not lists and nodes:
        with_peers = add_members(nodes, inspector.members_on_disk(nodes[0]))
        lists = inspector.member_lists(with_peers) if len(with_peers) > len(nodes) else ()
    return _best_member_list(lists, stored)


def _best_member_list(lists: Sequence[Sequence[Member]], stored: Sequence[MemberListEntry]) -> Sequence[Member]:
    return max(lists, key=lambda members: (shared_member_count(stored, members), len(members)), default=())


def _as_local(node: DiscoveredNode, local: DiscoveredNode | None) -> DiscoveredNode:
    return local if local is not None and node.hosts & local.hosts else node


def _inspect_all(nodes: Sequence[DiscoveredNode], inspector: NodeInspector) -> list[DiscoveredNode]:
    return run_all(lambda node: node if node.is_inspected else inspector.inspect(node), nodes, limit=_PARALLEL_LOGINS)


def _raise_if_other_cluster(nodes: Sequence[DiscoveredNode], stored: Sequence[MemberListEntry]) -> None:
    if not nodes or any(node.runs_member(member) for node in nodes for member in stored):
        return
    stored_nodes = add_members([], stored)
    raise ConfigError(
        f"the newest snapshot was taken on {_addresses(stored_nodes) or 'another machine'}, but the detected etcd "
        f"cluster runs on {_addresses(nodes)}",
        next_step=hint(
            "Check that this is the right store or backup, then specify the nodes.",
            f"To restore to the snapshot's original nodes, add: {ssh_node_flags(stored_nodes) or '--ssh-node ADDRESS'}",
            f"To replace the data of the detected cluster, add: {ssh_node_flags(with_unique_names(nodes))}",
        ),
    )


def _addresses(nodes: Sequence[DiscoveredNode]) -> str:
    return ", ".join(node.address for node in nodes)


def ssh_node_flags(nodes: Sequence[DiscoveredNode]) -> str:
    return " ".join(f"--ssh-node {node.flag_value}" for node in nodes)
