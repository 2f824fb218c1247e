"""Builds the inspection of Talos nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import make_etcd_check
from etcd_dr.wiring.talos.members import talos_member_access, talos_nodes

if TYPE_CHECKING:
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.talos.observation import TalosObservation
    from etcd_dr.ports.kubernetes import ApiAccess, ApiServer


def inspect_talos_nodes(
    target: Target,
    context: Context,
    *,
    nodes: Sequence[str],
    deadline: float,
    snapshot_facts: SnapshotFacts | None,
    with_health: bool = True,
) -> TalosObservation:
    """Inspect the given Talos nodes, or all nodes if `nodes` is empty."""
    from etcd_dr.adapters.member_probe import SocketPortProbe
    from etcd_dr.adapters.talos.talosconfig import parse_client_identity
    from etcd_dr.workflows.talos.examine import examine_talos

    def open_api(access: ApiAccess) -> ApiServer:
        from etcd_dr.adapters.kubernetes.control_plane import open_api_server

        return open_api_server(access)

    section = target.require_talos()
    all_nodes = talos_nodes(section, context)
    addresses = [all_nodes.normalize_address(node) for node in nodes] or all_nodes.nodes()
    fleet = talos_nodes(section.model_copy(update={"nodes": tuple(addresses)}), context, shares_connections=True)
    etcd = None
    if with_health:
        access = talos_member_access(target, context, fleet)
        etcd = make_etcd_check(target, context, seconds=deadline, deadline=deadline, access=access)
    return examine_talos(
        fleet,
        addresses,
        probe=SocketPortProbe(context.clock),
        clock=context.clock,
        deadline=deadline,
        open_api=open_api,
        roles=parse_client_identity(fleet.context()).roles,
        etcd=etcd,
        snapshots=snapshot_facts,
        is_complete=not nodes,
    )
