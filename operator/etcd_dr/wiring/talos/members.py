"""Connects to the etcd members through the Talos machine API."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.domain.members.observation import Observation
from etcd_dr.ports.context import Context
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.wiring.members import MemberAccess, MemberWiring, connect_etcd, make_scratch

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.members import TalosNodes


class TalosMemberWiring(MemberWiring):
    def connect(self, target: Target, context: Context, *, for_snapshots: bool) -> EtcdConnector:
        return _connect(target, context, talos_nodes(target.require_talos(), context), is_lenient=for_snapshots)

    def make_probe(self, target: Target, context: Context) -> MemberProbe:
        from etcd_dr.adapters.talos.members import TalosMemberProbe

        return TalosMemberProbe(talos_nodes(target.require_talos(), context))

    def open_access(self, target: Target, context: Context) -> MemberAccess:
        nodes = talos_nodes(target.require_talos(), context, shares_connections=True)
        return talos_member_access(target, context, nodes)

    def readable_endpoints(self, observation: Observation, etcd: EtcdConnector) -> Sequence[str]:
        return etcd.endpoints  # The observed endpoints belong to the machine API.


IMPLEMENTATION = TalosMemberWiring()


def talos_nodes(section: TalosSection, context: Context, *, shares_connections: bool = False) -> TalosNodes:
    from etcd_dr.adapters.talos.members import TalosNodes

    return TalosNodes(section, clock=context.clock, share_connections=shares_connections)


def talos_member_access(target: Target, context: Context, nodes: TalosNodes) -> MemberAccess:
    from etcd_dr.adapters.talos.members import TalosMemberProbe

    return MemberAccess(TalosMemberProbe(nodes), _connect(target, context, nodes, is_lenient=False))


def _connect(target: Target, context: Context, nodes: TalosNodes, *, is_lenient: bool) -> EtcdConnector:
    """Return a connector for the nodes. If the etcd API is also configured, it provides the database hashes."""
    from etcd_dr.adapters.talos.members import TalosConnector

    etcd = connect_etcd(target.etcd, context) if target.etcd is not None else None
    scratch = make_scratch(target) if target.require_talos().compare_copies and etcd is None else None
    return TalosConnector(nodes, etcd, scratch, is_lenient=is_lenient)
