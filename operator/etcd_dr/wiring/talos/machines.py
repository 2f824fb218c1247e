"""Builds the Talos settings of a recovery from the new machines and the machine configurations."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING

from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.domain.talos.machine_config import StoredConfig
from etcd_dr.domain.talos.new_machines import NO_STORED_CONFIG_HINT
from etcd_dr.domain.talos.node_state import API_PORT, node_at
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import ConfigError, StoreError, UsageError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.talos.credentials import StoredTalosCluster, read_configs, replace_credentials, user_config_files
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.workflows.archive import Archive

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.members import TalosNodes


def given_names(target: Target) -> dict[str, str]:
    """Map the node name of each new machine to the name in `--new-node`. A Talos node is named after its address."""
    hosts = {
        url_host_port(f"//{join_host_port(node.address or '', API_PORT)}")[0]: node.name for node in target.new_nodes
    }
    return {node_at(host): name for host, name in hosts.items()}


def stored_configs(
    target: Target, context: Context, archive: Archive | None, catalog: Catalog | None
) -> Sequence[StoredConfig]:
    """Return the machine configurations that have the same CA as the target's credentials."""
    from etcd_dr.adapters.member_probe import resolve_addresses

    if not target.machine_config_paths and (archive is None or catalog is None):
        raise StoreError("the store is unavailable", next_step=NO_STORED_CONFIG_HINT)
    authority = talos_nodes(target.require_talos(), context).cluster_id()
    configs = [file.stored for file in read_configs(target, archive, catalog, authority=authority)]
    if not configs and next(read_configs(target, archive, catalog, authority=None), None) is not None:
        raise ConfigError(
            "they have another Talos CA than the talosconfig",
            next_step="Specify the talosconfig of this cluster, or its current configurations with --machine-config.",
        )
    hosts = {config.settings.endpoint_host for config in configs}
    resolved = {host: resolve_addresses(f"//{node_at(host)}") for host in hosts}
    return [replace(config, resolved_endpoint=resolved[config.settings.endpoint_host]) for config in configs]


def connect_for_recovery(
    target: Target, archive: Archive | None, context: Context, *, warn: Callable[[str], None], nodes: Sequence[str] = ()
) -> Target:
    """Return the target with usable Talos credentials, and with a fixed list of nodes that includes the new machines.

    `nodes` replaces the configured nodes. Snapshot streams time out only if they stall.
    """
    from etcd_dr.adapters.talos.members import TalosWithCredentials

    section = target.talos or TalosSection()
    if section.forward and target.new_nodes:
        raise UsageError(
            "a machine in maintenance mode cannot be reached through another node",
            next_step="Run the command on a machine that can reach all nodes, and remove talos.forward.",
        )
    user_config_files(target)  # Report an invalid file before any node is contacted.
    store = StoredTalosCluster(archive)
    new_hosts = list(given_names(target))
    if not isinstance(section, TalosWithCredentials):
        credentials = replace_credentials(target, store, context, hosts=(*nodes, *section.nodes, *new_hosts), warn=warn)
        if credentials is not None:
            section = TalosWithCredentials(**section.model_dump(exclude_unset=True), credentials=credentials)

    fleet = talos_nodes(section, context)
    old_nodes = nodes or section.nodes or _find_old_nodes(fleet, store.hosts, new_hosts)
    update: dict[str, object] = {"nodes": tuple(dict.fromkeys(map(fleet.normalize_address, (*old_nodes, *new_hosts))))}
    if new_hosts and section.machine_configs is None and not target.control_plane_files.required:
        is_encrypted = store.snapshots and all(snapshot.summary.is_encrypted for snapshot in store.snapshots)
        if target.encryption.enabled and is_encrypted:
            update["machine_configs"] = True  # The next disaster needs the configurations of the new machines.
    snapshot = target.snapshot.model_copy(update={"total_timeout": timedelta(seconds=UNLIMITED_SECONDS)})
    return _with_etcd_endpoints(target.replace(talos=section.model_copy(update=update), snapshot=snapshot), new_hosts)


def _find_old_nodes(fleet: TalosNodes, stored_hosts: Sequence[str], new_hosts: Sequence[str]) -> Sequence[str]:
    """Return the talosconfig's control-plane nodes, or the stored members if it lists only some of them."""
    credentials = fleet.context()
    stored = set(map(fleet.normalize_address, stored_hosts))
    endpoints = set(map(fleet.normalize_address, credentials.endpoints))
    has_other_addresses = not new_hosts and len(endpoints) >= len(stored) and endpoints.isdisjoint(stored)
    nodes = fleet.nodes(last_known=() if has_other_addresses else stored_hosts or new_hosts)
    return stored_hosts if credentials.nodes and set(nodes) < stored else nodes


def with_recovered_nodes(target: Target, plan: Plan) -> Target:
    """Return the target with the nodes after the plan, so that its snapshots do not report lost nodes as missing."""
    lost = {fact.node for fact in plan.facts.members if fact.name in plan.new_machines.values()}
    nodes = tuple(node for node in plan.addresses if node not in lost or node in plan.new_machines)
    section = target.require_talos().model_copy(update={"nodes": nodes})
    return _with_etcd_endpoints(target.replace(talos=section), list(plan.new_machines))


def _with_etcd_endpoints(target: Target, hosts: Sequence[str]) -> Target:
    """If direct access to etcd is configured, extend it to the new machines."""
    if target.etcd is None or not hosts:
        return target
    endpoints = dict.fromkeys((*target.etcd.endpoints, *(f"https://{host}:2379" for host in hosts)))
    return target.replace(etcd=target.etcd.model_copy(update={"endpoints": tuple(endpoints)}))
