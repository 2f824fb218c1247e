"""Auto-detects the cluster if none is configured, and prints a one-line summary to standard error."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Protocol

from etcd_dr.adapters.nodes.this_host import is_own_address
from etcd_dr.config.connections import EtcdSection, NodeSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import DiscoveredNode, MemberListEntry, NodeSetup, with_new_machines
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.text import escape_unprintable, format_count, mask_host
from etcd_dr.errors import ConfigError, EtcdDrError, NodeError, NodeUnreachable, NothingPossible
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.discovery import NodeInspector
from etcd_dr.wiring.discovery import ClusterDetector, probe_client_port
from etcd_dr.workflows.nodes.absent_machines import OldMachineInspector
from etcd_dr.workflows.nodes.discover import (
    ConfirmNodes,
    NodeDiscoveryResult,
    discover_for_recovery,
    discover_from_this_host,
    inspect_new_machines,
    inspect_specified_nodes,
)

_SSH_OPTIONS_HINT = (
    "To change the SSH login, add --ssh-user USER or --ssh-option OPTION. To select other nodes, add --ssh-node "
    "ADDRESS for each node."
)


class DetectionInvocation(Protocol):
    """The parts of a command's `Invocation` that cluster detection uses."""

    @property
    def cleanup(self) -> ExitStack: ...

    @property
    def may_be_on_node(self) -> bool: ...

    def context(self, *, with_events: bool) -> Context: ...

    def target_at(self, endpoints: Sequence[str]) -> Target: ...

    def note(self, text: str) -> None: ...


def detect_cluster(invocation: DetectionInvocation, target: Target) -> Target | None:
    """Detect the etcd cluster on the nodes specified with --ssh-node, or on this host by default.

    Return the target with the detected settings, or None if no cluster is found. Raises NodeError or ConfigError.
    """
    detector = _create_detector(invocation, target, invocation.context(with_events=False))
    if target.ssh_nodes:
        discovery = inspect_specified_nodes(detector, _specified_nodes(target.ssh_nodes))
        _raise_if_unusable(discovery.nodes)
    else:
        discovery = discover_from_this_host(detector, endpoints=_configured_endpoints(target))
    if not discovery.nodes:
        if not target.describes_cluster:
            _raise_if_this_host_is_uncertain(detector)
        return None
    return _report_discovery(invocation, discovery, detector.target_for(discovery, adds_endpoints=False))


def detect_own_launch(invocation: DetectionInvocation) -> LaunchConfig | None:
    """Return the settings of the etcd member on this host, if there is one. It prints nothing, and contacts no member."""
    node = _create_detector(invocation, Target(), invocation.context(with_events=False)).inspect_this_host()
    return node.setup.launch if node is not None and node.setup is not None else None


def detect_for_recovery(
    invocation: DetectionInvocation,
    target: Target,
    context: Context,
    *,
    stored: Sequence[MemberListEntry],
    stored_urls: Callable[[], Collection[str]],
    confirm: ConfirmNodes,
    lost: Collection[str] = (),
    planned: Sequence[MemberListEntry] = (),
) -> tuple[Target, NodeDiscoveryResult]:
    """Detect all cluster nodes, and return the updated target and the discovery result.

    `stored` is the newest snapshot's member list, and `stored_urls` returns its URLs even if the user specified the
    nodes. For `lost`, see `OldMachineInspector`, and for `planned`, see `discover_for_recovery`. Raises NodeError,
    ConfigError or NothingPossible on failure.
    """
    detector = _create_detector(invocation, target, context, stored_urls)

    def confirm_other_nodes(nodes: Sequence[DiscoveredNode], from_store: Sequence[DiscoveredNode]) -> None:
        if detector.uncertain_local_node is not None and any(is_own_address(node.address) for node in from_store):
            _raise_if_this_host_is_uncertain(detector)
        confirm(nodes, from_store)

    new_machines = inspect_new_machines(detector, _specified_nodes(target.new_nodes))
    inspector: NodeInspector = OldMachineInspector(detector, probe_client_port, lost) if new_machines else detector
    if target.ssh_nodes:
        discovery = inspect_specified_nodes(inspector, _specified_nodes(target.ssh_nodes))
    else:
        discovery = discover_for_recovery(
            inspector,
            endpoints=_configured_endpoints(target),
            stored=stored,
            confirm=confirm_other_nodes,
            new_machines=new_machines,
            planned=planned,
        )
    discovery = replace(discovery, nodes=with_new_machines(discovery.nodes, new_machines))
    if not discovery.nodes:
        _raise_if_this_host_is_uncertain(detector)
    _raise_if_unusable(discovery.nodes)
    if unreachable := detector.unreachable_endpoints(discovery.nodes):
        raise NodeUnreachable(
            f"cannot connect to etcd at {', '.join(unreachable)}, either directly or through ssh port forwarding",
            next_step="Run the command on a control-plane node, or allow TCP forwarding in the nodes' sshd_config.",
        )
    return _report_discovery(invocation, discovery, detector.target_for(discovery)), discovery


def combine_errors(nodes: Sequence[DiscoveredNode]) -> EtcdDrError:
    groups: dict[str, list[tuple[DiscoveredNode, NodeError]]] = {}
    for node in nodes:
        if node.error is not None:
            groups.setdefault(mask_host(node.error.message, node.address), []).append((node, node.error))
    causes = []
    errors = []
    for shared_cause, failures in groups.items():
        error = failures[0][1]
        names = ", ".join(node.name for node, _ in failures)
        causes.append(f"{names}: {shared_cause if len(failures) > 1 else error.message}")
        errors.append(error)
    hints = [error.next_step for error in errors if error.next_step]
    if not all(node.is_uncertain for node in nodes):
        hints.append(_SSH_OPTIONS_HINT)
    return type(errors[0])(f"cannot inspect {'; '.join(causes)}", next_step=hint(*hints))


def managed_cluster_error(server: DistributionServer) -> NothingPossible:
    """Return an error that directs k3s, RKE2 or k0s users to their distribution's restore command."""
    distribution = server.distribution
    steps: Sequence[str | ShellCommand]
    if distribution.token:
        steps = [f"{number}. {step}" for number, step in enumerate(server.restore_steps(), start=1)]
    else:
        steps = [
            ShellCommand("mkdir k0s && tar -xzf K0S_BACKUP.tar.gz -C k0s --exclude etcd-snapshot.db"),
            ShellCommand("etcd-dr snapshot download K0S_BACKUP.tar.gz --with-revision-bump --to k0s/etcd-snapshot.db"),
            ShellCommand("(set -C; cd k0s && tar -czf - * > ../restore.tar.gz) && k0s restore restore.tar.gz"),
        ]
    return NothingPossible(
        f"this etcd cluster is managed by {distribution.name} and must be restored with {distribution.name} commands",
        next_step=hint(
            "Follow these steps instead:", *steps, "For details, see `etcd-dr docs restore-an-external-backup`."
        ),
    )


def _raise_if_this_host_is_uncertain(detector: ClusterDetector) -> None:
    if detector.uncertain_local_node is not None:
        raise combine_errors([detector.uncertain_local_node])


def _create_detector(
    invocation: DetectionInvocation,
    target: Target,
    context: Context,
    stored_urls: Callable[[], Collection[str]] | None = None,
) -> ClusterDetector:
    detector = ClusterDetector(
        target,
        context,
        with_endpoints=invocation.target_at,
        inspects_this_host=invocation.may_be_on_node,
        stored_urls=stored_urls,
    )
    invocation.cleanup.callback(detector.close)
    return detector


def _specified_nodes(nodes: Sequence[NodeSection]) -> list[DiscoveredNode]:
    return [DiscoveredNode(node.name, node.address or node.name) for node in nodes]


def _configured_endpoints(target: Target) -> Sequence[str]:
    return target.etcd.endpoints if target.etcd is not None else ()


def _raise_if_unusable(nodes: Sequence[DiscoveredNode]) -> None:
    if any(node.setup is not None for node in nodes):
        return
    if server := next((node.server for node in nodes if node.server is not None), None):
        raise managed_cluster_error(server)
    if nodes:
        raise combine_errors(nodes)
    raise ConfigError(
        "no etcd nodes were found in the configuration, on this machine or in a snapshot",
        next_step="Run the command as root on a control-plane node. Alternatively, specify the cluster with "
        "--ssh-node ADDRESS (once per node), --statefulset NAMESPACE/NAME, --talosconfig FILE or --config "
        "FILE.",
    )


def _report_discovery(invocation: DetectionInvocation, discovery: NodeDiscoveryResult, target: Target) -> Target:
    """Print the detected nodes and return the updated target.

    If this host is one of the nodes, its etcd setup is added to the target.
    """
    setup = next((node.setup for node in discovery.nodes if node.setup is not None and not node.setup.is_planned), None)
    if setup is None:
        return target
    nodes = [node for node in discovery.nodes if node.setup is None or not node.setup.is_planned]
    nodes = [node for node in nodes if not node.is_api_server_only]
    names = ", ".join(f"{node.name} (this host)" if node.is_local else node.name for node in nodes)
    line = f"detected etcd as {setup.description} on {format_count(len(nodes), 'node')}: {names}"
    invocation.note(escape_unprintable(f"{line}{_certificate_text(target.etcd)}"))
    local: NodeSetup | None = next((node.setup for node in discovery.nodes if node.is_local), None)
    return target.replace(local_setup=local)


def _certificate_text(etcd: EtcdSection | None) -> str:
    return f"; client certificate {etcd.cert}" if etcd is not None and etcd.cert is not None else ""
