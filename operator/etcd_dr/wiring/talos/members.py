"""Connects to the etcd members through the Talos machine API."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.wiring.members import MemberAccess, connect_etcd, make_scratch

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.members import TalosNodes


def talos_nodes(section: TalosSection, context: Context, *, shares_connections: bool = False) -> TalosNodes:
    from etcd_dr.adapters.talos.members import TalosNodes

    return TalosNodes(section, clock=context.clock, share_connections=shares_connections)


def talos_member_access(target: Target, context: Context, nodes: TalosNodes) -> MemberAccess:
    from etcd_dr.adapters.talos.members import TalosMemberProbe

    return MemberAccess(TalosMemberProbe(nodes), connect_to_nodes(target, context, nodes, is_lenient=False))


def connect_to_nodes(target: Target, context: Context, nodes: TalosNodes, *, is_lenient: bool) -> EtcdConnector:
    """Return a connector for the nodes. If the etcd API is also configured, it provides the database hashes."""
    from etcd_dr.adapters.talos.members import TalosConnector

    etcd = connect_etcd(target.etcd, context) if target.etcd is not None else None
    scratch = None
    if target.require_talos().compare_copies and etcd is None:
        scratch = make_scratch(target, keeps_reserve=context.keeps_disk_reserve)
    return TalosConnector(nodes, etcd, scratch, is_lenient=is_lenient)
