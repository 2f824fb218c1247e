"""Builds the Talos settings of a recovery from the new machines and the stored machine configurations."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_dr.config.connections import TalosSection
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.talos import API_PORT
from etcd_dr.domain.nodes.talos_config import StoredConfig
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.talos_machines import NO_STORED_CONFIG_HINT
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, NothingPossible, StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import talos_nodes
from etcd_dr.wiring.toolset import make_decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.recovery.talos_machines import ConfigFile, read_stored_configs
from etcd_dr.workflows.snapshots.catalog import read_catalog

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.talosconfig import TalosContext

_TALOSCONFIG_HINT = hint(
    "Specify a talosconfig that has the os:admin role:", ShellCommand("etcd-dr restore --talosconfig FILE")
)


def given_names(target: Target) -> dict[str, str]:
    """Map the node name of each new machine to the name in `--new-node`. A Talos node is named after its address."""
    hosts = {
        url_host_port(f"//{join_host_port(node.address or '', API_PORT)}")[0]: node.name for node in target.new_nodes
    }
    return {f"[{host}]" if ":" in host else host: name for host, name in hosts.items()}


def stored_configs(target: Target, archive: Archive | None, catalog: Catalog | None) -> Sequence[StoredConfig]:
    """Return the stored machine configurations that have the same CA as the target's credentials."""
    if archive is None or catalog is None:
        raise StoreError("the store is unavailable", next_step=NO_STORED_CONFIG_HINT)
    cluster_id = talos_nodes(target.require_talos(), archive.context).cluster_id()
    return [file.stored for file in _read_configs(target, archive, catalog, cluster_id=cluster_id)]


def _read_configs(
    target: Target, archive: Archive, catalog: Catalog, *, cluster_id: int | None
) -> Iterator[ConfigFile]:
    """Yield the configurations with the given CA, which excludes those from before a CA rotation."""
    from etcd_dr.adapters.talos.talosconfig import certificate_id

    for file in read_stored_configs(
        archive, catalog, decoder=lambda: make_decoder(target.encryption, tools=target.tools)
    ):
        if cluster_id in (None, certificate_id(file.authority_pem)):
            yield file


def connect_for_recovery(
    target: Target, archive: Archive | None, context: Context, *, nodes: Sequence[str] = ()
) -> Target:
    """Return the target with Talos credentials, and with a fixed list of nodes that includes the new machines.

    If there is no talosconfig, credentials are issued from a stored machine configuration. `nodes` replaces the
    configured nodes. A target that has a talosconfig and no new machines is returned unchanged.
    """
    from etcd_dr.adapters.talos.members import TalosWithCredentials

    section = target.talos or TalosSection()
    needs_credentials = target.talos is None or (archive is not None and not _has_talosconfig(section))
    if not needs_credentials and not target.new_nodes:
        return target
    if section.forward and target.new_nodes:
        raise UsageError(
            "a machine in maintenance mode cannot be reached through another node",
            next_step="Run the command on a machine that can reach all nodes, and remove talos.forward.",
        )

    catalog = _read_catalog(archive, is_required=needs_credentials)
    snapshots = catalog.snapshots if catalog is not None else ()
    topology = next((snapshot.manifest.topology for snapshot in reversed(snapshots) if snapshot.manifest.topology), ())
    stored_hosts = [url_host_port(url)[0] for member in topology for url in member.client_urls[:1]]
    new_hosts = list(given_names(target))
    if needs_credentials:
        credentials = replace(_issue_credentials(target, archive, catalog), endpoints=tuple(stored_hosts))
        section = TalosWithCredentials(**section.model_dump(exclude_unset=True), credentials=credentials)

    fleet = talos_nodes(section, context)
    old_nodes = nodes or fleet.nodes(last_known=stored_hosts or new_hosts)
    update: dict[str, object] = {"nodes": tuple(dict.fromkeys(map(fleet.normalize_address, (*old_nodes, *new_hosts))))}
    is_encrypted = target.encryption.enabled and snapshots and all(s.summary.is_encrypted for s in snapshots)
    if section.machine_configs is None and is_encrypted and not target.control_plane_files.required:
        update["machine_configs"] = True  # The next disaster needs the configurations of the new machines.
    return _with_etcd_endpoints(target.replace(talos=section.model_copy(update=update)), new_hosts)


def without_lost_nodes(target: Target, plan: Plan) -> Target:
    """Remove the nodes that the plan replaces, so that its snapshots do not report their configurations as missing."""
    section = target.require_talos()
    lost = {fact.node for fact in plan.facts.members if fact.name in plan.new_machines.values()} - set(
        plan.new_machines
    )
    nodes = tuple(node for node in section.nodes if node.removesuffix(f":{API_PORT}") not in lost)
    return target.replace(talos=section.model_copy(update={"nodes": nodes}))


def _has_talosconfig(section: TalosSection) -> bool:
    """Return whether a talosconfig is specified, or exists in a default location."""
    from etcd_dr.adapters.talos.members import TalosWithCredentials
    from etcd_dr.adapters.talos.talosconfig import find_talosconfig

    if section.config_file or section.context or isinstance(section, TalosWithCredentials):
        return True
    try:
        find_talosconfig(os.environ)
    except ConfigError:
        return False
    return True


def _read_catalog(archive: Archive | None, *, is_required: bool) -> Catalog | None:
    try:
        return read_catalog(archive) if archive is not None else None
    except StoreError:
        if is_required:
            raise
        return None  # The assessment reports the error.


def _issue_credentials(target: Target, archive: Archive | None, catalog: Catalog | None) -> TalosContext:
    """Issue an os:admin certificate from the cluster's current CA, which the store records as the cluster ID."""
    from etcd_dr.adapters.talos.talosconfig import issue_admin_context

    problem = "the store has no machine configuration"
    next_step = NO_STORED_CONFIG_HINT if target.new_nodes else _TALOSCONFIG_HINT
    try:
        if archive is not None and catalog is not None:
            marker = read_combined_marker(archive)
            cluster_id = parse_etcd_id(marker.etcd_cluster_ids[-1]) if marker and marker.etcd_cluster_ids else None
            files = _read_configs(target, archive, catalog, cluster_id=cluster_id)
            if file := next((file for file in files if file.authority_key_pem), None):
                origin = f"{file.stored.file} in snapshot {file.stored.snapshot_id}"
                now = archive.context.clock.now()
                return issue_admin_context(file.authority_pem, file.authority_key_pem, origin=origin, now=now)
    except Cancelled:
        raise
    except EtcdDrError as error:
        problem = f"the stored machine configurations cannot be used: {error.message}"
        next_step = hint(error.next_step, _TALOSCONFIG_HINT)
    error_type = NothingPossible if target.talos is None else ConfigError
    raise error_type(f"this is a Talos cluster, but no talosconfig was specified and {problem}", next_step=next_step)


def _with_etcd_endpoints(target: Target, hosts: Sequence[str]) -> Target:
    """If direct access to etcd is configured, extend it to the new machines."""
    if target.etcd is None:
        return target
    endpoints = dict.fromkeys((*target.etcd.endpoints, *(f"https://{host}:2379" for host in hosts)))
    return target.replace(etcd=target.etcd.model_copy(update={"endpoints": tuple(endpoints)}))
