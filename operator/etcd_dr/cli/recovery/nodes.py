"""Discover the cluster's nodes for a recovery if the configuration has no `control_plane` section."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from functools import cache, partial

from etcd_dr.adapters.nodes.this_host import is_container, is_own_address
from etcd_dr.cli.detection import combine_errors, detect_for_recovery, managed_cluster_error
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.recovery.api_servers import discover_api_servers, separate_api_servers
from etcd_dr.cli.recovery.stored_addresses import confirm_stored_addresses
from etcd_dr.cli.wait_notices import WaitNotices
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.discovery import DiscoveredNode, MemberListEntry, hosts_of, is_pod_hostname, routable_hosts
from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, DistributionServer
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, has_etcd_service
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import EtcdDrError, NodeDenied, NothingPossible, StoreError
from etcd_dr.hints import ROOT_SHELL, ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.api_servers import with_api_servers
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.nodes.discover import ssh_node_flags
from etcd_dr.workflows.snapshots.catalog import read_catalog

_DISCOVERY = "connect to the nodes. A machine that is down must time out"


def find_nodes(
    invocation: Invocation,
    target: Target,
    archive: Archive | None,
    context: Context,
    *,
    is_required: bool,
    lost: Collection[str] = (),
    plan: Plan | None = None,
    is_unattended: bool = False,
) -> tuple[Target, EtcdDrError | None]:
    """Discover the cluster's nodes. Return a target that includes them, and the error of any unusable nodes.

    A node is unusable if it rejects the SSH login or its etcd setup is uncertain. Such a node is still running and may
    have newer data than the snapshot, so it must not be ignored. If `is_required` is set, its error or that of an
    unreadable store is raised. `plan` is set if the command runs, resumes or aborts an existing plan.
    """
    if target.server is not None:
        raise managed_cluster_error(target.server)
    manifest = None
    if archive is not None and not target.ssh_nodes:
        try:
            manifest = _newest_manifest(archive)
        except StoreError:
            if is_required:
                raise
    # Only Talos can be recognized without a shell.
    if (talos := platform_cli("talos").find_nodes(invocation, target, archive, context, manifest)) is not None:
        return talos, None
    if manifest is not None:
        _raise_if_not_over_ssh(manifest)

    detected, node_error = _discover_over_ssh(
        invocation,
        target,
        archive,
        context,
        manifest,
        is_required=is_required,
        lost=lost,
        plan=plan,
        is_unattended=is_unattended,
    )
    target = target.replace(
        etcd=detected.etcd,
        control_plane=detected.control_plane,
        new_nodes=detected.new_nodes,
        discovered_nodes=detected.discovered_nodes,
    )
    return target, node_error


def _discover_over_ssh(
    invocation: Invocation,
    target: Target,
    archive: Archive | None,
    context: Context,
    manifest: Manifest | None,
    *,
    is_required: bool,
    lost: Collection[str],
    plan: Plan | None,
    is_unattended: bool,
) -> tuple[Target, EtcdDrError | None]:
    notices = WaitNotices(Screen(invocation.stderr), lambda: "" if invocation.options.quiet else _DISCOVERY)
    confirmed_servers: list[DiscoveredNode] = []

    def confirm(nodes: Sequence[DiscoveredNode], from_store: Sequence[DiscoveredNode]) -> None:
        if archive is None:  # The addresses are from the user's own plan.
            return
        notices.pause()
        servers = separate_api_servers(nodes, manifest) if plan is None else []
        _confirm_addresses(
            invocation, context, manifest, nodes, from_store, api_servers=servers, is_backup=archive.is_temporary
        )
        confirmed_servers.extend(servers)
        notices.reset()

    stored = _stored_members(manifest, plan) if manifest is not None else ()
    stored_urls = cache(partial(_stored_urls, archive))
    with notices.running():
        target, discovery = detect_for_recovery(
            invocation,
            target,
            context,
            stored=stored,
            stored_urls=stored_urls,
            confirm=confirm,
            lost=lost,
            planned=_planned_members(plan) if plan is not None else (),
        )
    target = _with_stored_platform(target, discovery.nodes, archive)
    blocking = [node for node in discovery.nodes if isinstance(node.error, NodeDenied) or node.is_uncertain]
    if blocking and is_required:
        raise combine_errors(blocking)
    api_servers: dict[str, str] = {}
    if plan is None and not target.ssh_nodes:
        api_servers = discover_api_servers(
            invocation, target, manifest, context, confirmed=confirmed_servers, may_prompt=not is_unattended
        )
        target = with_api_servers(target, api_servers)
    # Without these flags, a follow-up command would prompt again or fail to find the nodes.
    if not target.ssh_nodes and (discovery.was_confirmed or target.local_setup is None):
        old_nodes = [node.flag_value for node in discovery.nodes if not node.is_new]
        invocation.add_to_hints([*old_nodes, *(f"{name}={address}" for name, address in api_servers.items())])
    return target, combine_errors(blocking) if blocking else None


def _stored_members(manifest: Manifest, plan: Plan | None) -> list[MemberListEntry]:
    """Include the plan's members that joined after the snapshot, which no running member may be left to list."""
    planned = plan.expected.members if plan is not None and plan.expected is not None else ()
    names = {member.name for member in manifest.topology}
    hosts = {host for member in manifest.topology for host in hosts_of(member)}
    return [*manifest.topology, *(m for m in planned if m.name not in names and hosts.isdisjoint(hosts_of(m)))]


def _planned_members(plan: Plan) -> list[MemberListEntry]:
    """Return the members on the nodes that the plan acts on, under the names of those nodes."""
    nodes = {step.node for step in plan.steps}
    expected = plan.expected.members if plan.expected is not None else ()
    members = [
        *(Member(0, member.node, member.peer_urls, member.client_urls) for member in expected),
        *(Member(0, member.node, member.peer_urls, ()) for member in plan.facts.members),
    ]
    return [member for member in members if member.name in nodes]


def _with_stored_platform(target: Target, nodes: Sequence[DiscoveredNode], archive: Archive | None) -> Target:
    """Use the platform of the lost nodes if all machines are blank, and so do not show how to set up etcd."""
    if archive is None or any(node.setup is not None and not node.setup.is_planned for node in nodes):
        return target
    try:
        catalog = read_catalog(archive)
    except StoreError:
        return target
    snapshots = catalog.trusted or catalog.unsigned  # If none is trusted, the user must trust one explicitly.
    with_keys = [snapshot for snapshot in snapshots if snapshot.summary.file_coverage >= FileCoverage.SOME_KEYS]
    if not with_keys or not has_etcd_service(max(with_keys, key=lambda snapshot: str(snapshot.id)).manifest):
        return target
    return target.replace(control_plane=target.require_control_plane().model_copy(update={"platform": "systemd"}))


def _stored_urls(archive: Archive | None) -> list[str]:
    try:
        manifest = _newest_manifest(archive) if archive is not None else None
    except StoreError:
        return []
    members = manifest.topology if manifest is not None else ()
    return [url for member in members for url in (*member.peer_urls, *member.client_urls)]


def _newest_manifest(archive: Archive) -> Manifest | None:
    """Return the snapshot manifest that best describes the cluster's current nodes, if any.

    It may come from a snapshot other than the one being restored.
    """
    catalog = read_catalog(archive)
    if catalog.elsewhere:  # On a clone's node, the nodes to recover are those of the clone.
        members = (member for head in catalog.tree.heads for member in head.tip.manifest.topology)
        catalog = catalog.seen_from([m for m in members if any(map(is_own_address, routable_hosts(m.client_urls)))])
    # The user confirms the addresses, but not the platform. An unsigned manifest is therefore the last resort.
    unsigned = () if catalog.trusted else catalog.unsigned
    candidates = [catalog.newest_verified, *reversed(catalog.snapshots), *reversed(unsigned)]
    manifests = [snapshot.manifest for snapshot in candidates if snapshot is not None]
    return next((manifest for manifest in manifests if manifest.topology), next(iter(manifests), None))


def _raise_if_not_over_ssh(manifest: Manifest) -> None:
    platform = manifest.source.platform.lower()
    for distribution in DISTRIBUTIONS:
        if platform == distribution.program:
            raise managed_cluster_error(DistributionServer(distribution))
    is_on_hosts = platform in ("systemd", "static-pod", "kubeadm")
    if not is_on_hosts and any(is_pod_hostname(host) for member in manifest.topology for host in hosts_of(member)):
        raise NothingPossible(
            "the members have Kubernetes Service hostnames, so this etcd cluster appears to run in pods, which must be "
            "accessed through the Kubernetes API instead of SSH",
            next_step=hint(
                "Specify its StatefulSet:",
                ShellCommand("etcd-dr restore --statefulset NAMESPACE/NAME"),
                "If the members run directly on machines, specify each machine instead:",
                ShellCommand("etcd-dr restore --ssh-node NAME=ADDRESS"),
            ),
        )


def _confirm_addresses(
    invocation: Invocation,
    context: Context,
    manifest: Manifest | None,
    nodes: Sequence[DiscoveredNode],
    from_store: Sequence[DiscoveredNode],
    *,
    api_servers: Sequence[DiscoveredNode],
    is_backup: bool,
) -> None:
    """Prompt the user to approve SSH connections to addresses read from the store. Raises Cancelled if declined."""
    if os.geteuid() != 0 and not is_container() and any(is_own_address(node.address) for node in from_store):
        raise NodeDenied(
            "this host is one of the etcd nodes, and reading its etcd configuration requires root privileges",
            next_step=hint(
                "Open a root shell, export the store's credentials there, and run the command again:", ROOT_SHELL
            ),
        )
    nodes = [*nodes, *api_servers]
    addresses = {node.address for node in (*from_store, *api_servers)}
    topology = manifest.topology if manifest is not None else ()
    by_source: dict[str, list[str]] = {}
    for node in nodes:
        if node.address in addresses:
            is_listed = node in api_servers or any(node.address in hosts_of(member) for member in topology)
            source = f"snapshot {manifest.id}" if manifest is not None and is_listed else "the store"
        else:
            source = "this host" if node.is_local else "etcd"
        by_source.setdefault(source, []).append(f"{node.name}={node.address}")

    def show(screen: Screen) -> None:
        groups = (f"{', '.join(names)} (from {source})" for source, names in by_source.items())
        draw(
            screen,
            escape_unprintable(f"Nodes: {'; '.join(groups)}"),
            "Check that these are your control-plane nodes. Anyone who can write to the "
            f"{'backup' if is_backup else 'store'} can change the addresses.",
        )

    flags = ssh_node_flags(nodes)
    confirm_stored_addresses(
        invocation,
        context.cancellation,
        show=show,
        question="Connect to these nodes over SSH?",
        without_terminal=f"If these are your control-plane nodes, add `{flags}` to the command.",
        if_declined=f"To use other addresses, edit these flags and add them to the command: `{flags}`",
    )
