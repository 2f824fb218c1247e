"""The interface through which a platform builds its adapters, in `wiring/<platform>/platform.py`.

All commands share this object, so each method imports the modules that only it needs.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from etcd_dr.config.cluster import ControlPlaneFilesSection
from etcd_dr.config.connections import ControlPlaneSection, EtcdSection
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError, UsageError
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.backups import local_file_sources, node_file_source
from etcd_dr.wiring.members import MemberAccess, connect_etcd, connect_members
from etcd_dr.wiring.nodes import open_control_plane, open_nodes

if TYPE_CHECKING:
    from etcd_dr.domain.health.cluster_check import ClusterCheck
    from etcd_dr.domain.health.control_plane import ControlPlaneObservation
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts
    from etcd_dr.domain.maintenance.plan import PlannedDefragmentation
    from etcd_dr.domain.members.observation import Observation
    from etcd_dr.domain.nodes.discovery import NodeSetup
    from etcd_dr.domain.nodes.report import NodeAccess, NodeReport
    from etcd_dr.domain.recovery.plan import Plan
    from etcd_dr.domain.snapshots.best_copy import BestCopy
    from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
    from etcd_dr.domain.snapshots.limits import SnapshotLimits
    from etcd_dr.ports.control_plane import ControlPlane, MemberFiles
    from etcd_dr.ports.etcd import AdminConnector, EtcdConnector, MemberProbe
    from etcd_dr.ports.files import ControlPlaneFileSource
    from etcd_dr.ports.nodes import ConfiguredNodes
    from etcd_dr.workflows.archive import Archive
    from etcd_dr.workflows.health.check_health import PlatformObserver
    from etcd_dr.workflows.maintenance.defragment import DefragmentClient
    from etcd_dr.workflows.nodes.compare import EnvironmentComparison
    from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
    from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
    from etcd_dr.workflows.recovery.session import RecoverySession
    from etcd_dr.workflows.recovery.steps.execution import PlatformAccess, RecoveryLimits


class PlatformWiring(ABC):
    """Builds a platform's adapters. The defaults use etcd's API, and the nodes in `control_plane` if there are any."""

    snapshot_api: ClassVar[str] = "etcd"
    """The API through which snapshots are taken, as recorded in manifests."""
    doctor_timeout: ClassVar[timedelta] = timedelta(seconds=5)
    """The default timeout for inspecting one node."""

    # Members

    def connect_members(self, target: Target, context: Context, *, for_snapshots: bool) -> EtcdConnector:
        return connect_etcd(target.require_etcd(), context)

    def make_probe(self, target: Target, context: Context) -> MemberProbe:
        from etcd_dr.adapters.member_probe import HttpMemberProbe

        return HttpMemberProbe(target.require_etcd(), clock=context.clock)

    def member_access(self, target: Target, context: Context) -> MemberAccess:
        return MemberAccess(self.make_probe(target, context), connect_members(target, context))

    def readable_endpoints(self, observation: Observation, etcd: EtcdConnector) -> Sequence[str]:
        """Return the endpoints of etcd's API that may serve reads, according to a health check."""
        return [observed.endpoint for observed in observation.endpoints if observed.quorum_read.is_known]

    # Backups

    def require_etcd_api(self, target: Target) -> EtcdSection:
        """Return the connection for reading and writing keys. Raises ConfigError if there is none."""
        return target.require_etcd()

    def adjust_limits(self, target: Target, limits: SnapshotLimits) -> SnapshotLimits:
        """Return the limits for the API through which snapshots are taken, given the limits for the etcd API."""
        return limits

    def with_default_files(self, target: Target, context: Context) -> Target:
        """Return the target with the files that a manual snapshot includes unless the configuration excludes them."""
        return target

    def without_files(self, target: Target) -> Target:
        """Return a target whose snapshots include no control-plane files."""
        return replace(target, control_plane_files=ControlPlaneFilesSection(kubeadm=False))

    def disk_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        """Return the sources of the files on this machine and on the nodes."""
        sources = local_file_sources(target)
        if target.control_plane_files.node_files:
            sources.append(node_file_source(target, context))
        return sources

    def api_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        """Return the sources of the files that the platform's API provides."""
        return []

    def read_api_files(self, target: Target, context: Context) -> Sequence[ControlPlaneFile]:
        """Return the current files from the platform's API, omitting any that cannot be read."""
        return ()

    def api_files_comparison(self, target: Target, context: Context) -> EnvironmentComparison | None:
        """Return a function that compares a snapshot with the result of `read_api_files`, if there are any files."""
        return None

    def copy_database(self, target: Target, context: Context, *, node: str | None) -> AbstractContextManager[BestCopy]:
        """Copy the database file from `node` or from all nodes, without etcd's help. The copy is deleted on exit."""
        raise ConfigError(
            "no connection to the Talos nodes is configured",
            next_step="Specify a talosconfig with --talosconfig FILE, or set clusters[].talos in the configuration "
            "file (--config).",
        )

    # Health

    def make_observer(self, target: Target, context: Context) -> PlatformObserver | None:
        """Return the reader of the platform's own state, or None if a health check queries only etcd."""
        return None

    def check_node_access(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        """Access each node as a recovery would."""
        from etcd_dr.workflows.nodes.access import check_node_access

        if target.control_plane is None:
            return ()
        with closing(open_control_plane(target, context)) as control_plane:
            return check_node_access(control_plane)

    def check_permissions(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        """Check the access to the nodes as far as that is possible without creating anything."""
        return self.check_node_access(target, context)

    def can_inspect_unattended(self, target: Target) -> bool:
        """Return whether routine checks may inspect the nodes."""
        return target.has_node_access

    def inspect_nodes(
        self,
        target: Target,
        context: Context,
        *,
        nodes: Sequence[str],
        deadline: float,
        snapshot_facts: SnapshotFacts | None,
    ) -> ControlPlaneObservation:
        """Check etcd's health, and inspect the given nodes, or all nodes if `nodes` is empty."""
        from etcd_dr.wiring.health import inspect_hosts

        return inspect_hosts(target, context, nodes=nodes, deadline=deadline, snapshot_facts=snapshot_facts)

    def inspect_unreachable_members(
        self,
        target: Target,
        context: Context,
        *,
        endpoints: Collection[str],
        names: Collection[str | None],
        deadline: float,
    ) -> ControlPlaneObservation:
        """Inspect the nodes that host the unreachable members.

        Nodes are matched to members by address or name. If no node matches, all nodes are inspected.
        """
        from etcd_dr.wiring.health import inspect_hosts
        from etcd_dr.workflows.nodes.examine import select_unreachable_nodes

        nodes = select_unreachable_nodes(target.require_control_plane().nodes, endpoints=endpoints, names=names)
        return inspect_hosts(replace(target, etcd=None), context, nodes=nodes, deadline=deadline, snapshot_facts=None)

    # Maintenance and upgrades

    def open_defragment_client(
        self, target: Target, context: Context, endpoint: str, member_id: int
    ) -> DefragmentClient:
        admin = connect_etcd(target.require_etcd(), context).connect_admin(endpoint)
        admin.pin(member_id)
        return admin

    def inspect_node(
        self, target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation
    ) -> list[NodeReport]:
        """Return the report of the member's node as a one-element list, or an empty list if the node is unknown."""
        from etcd_dr.wiring.health import inspect_hosts
        from etcd_dr.wiring.maintenance import INSPECTION_SECONDS

        if target.control_plane is None:
            return []
        inspect = partial(
            inspect_hosts, target.replace(etcd=None), context, deadline=INSPECTION_SECONDS, snapshot_facts=None
        )
        try:
            hosts = inspect(nodes=[member.member])
        except UsageError:  # the node's name differs from the member's name
            hosts = inspect(nodes=())
        hosts = replace(hosts, members=tuple(row.member for row in cluster.view.listed))
        return [node for node in hosts.nodes if (hosted := hosts.member_of(node)) and hosted.id == member.member_id]

    def liveness_seconds(
        self, target: Target, context: Context, member: PlannedDefragmentation, nodes: Sequence[NodeReport]
    ) -> int | None:
        """Return how long the member can be unresponsive before its liveness probe fails, if known."""
        return next((node.etcd.liveness_seconds for node in nodes if node.etcd is not None), None)

    def survey_nodes(
        self, target: Target, context: Context, cluster: ClusterCheck, *, reads_logs: bool, deadline: float
    ) -> Mapping[int, MemberUpgradeFacts]:
        from etcd_dr.workflows.nodes.examine import examine_hosts
        from etcd_dr.workflows.upgrades.survey import survey_hosts

        if target.control_plane is None:
            return {}

        control_plane = open_nodes(target.control_plane, context.cancellation)
        observation = examine_hosts(
            control_plane.nodes,
            platform=control_plane.platform,
            clock=context.clock,
            deadline=deadline,
            reads_logs=reads_logs,
        )
        context.raise_if_cancelled()  # do not report a cancellation as an unreadable node
        addresses = {node.address: node.name for node in target.control_plane.nodes if node.address}
        return survey_hosts(observation, cluster, names_by_address=addresses)

    @contextmanager
    def open_member_files(self, target: Target, context: Context, node: str) -> Iterator[Callable[[], MemberFiles]]:
        """Yield a function that opens the etcd data files on `node`. The file listing is not cached."""
        from etcd_dr.wiring.upgrades import MEMBER_FILES_SECONDS

        with closing(open_control_plane(target, context)) as control_plane:
            [chosen] = [candidate for candidate in control_plane.nodes if candidate.name == node]
            yield lambda: chosen.member_files(deadline=MEMBER_FILES_SECONDS)

    # Recovery

    def connect_for_recovery(
        self, target: Target, archive: Archive | None, context: Context, *, warn: Callable[[str], None]
    ) -> Target:
        """Return the target with the credentials and nodes that a recovery needs, which can come from the store."""
        return target

    def assess_ports(self, session: RecoverySession, ports: AssessPorts, *, cache: dict[Hashable, Any]) -> AssessPorts:
        """Add the platform's data sources to `ports`. All assessments of one command share `cache`."""
        return ports

    @abstractmethod
    def checks(self, target: Target, context: Context) -> PlatformChecks:
        """Return the checks and precautions that precede the confirmation of a plan."""

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        """Return the session's target, adapted to the changes that the plan makes, such as new machines."""
        return session.target

    def operator_permission_check(self, target: Target) -> Callable[[], None] | None:
        """Return a check that raises an error if the operator lacks the permissions for an EtcdRecovery.

        Return None if the operator cannot recover this platform, as when its Kubernetes API depends on this etcd.
        """
        return None

    def connect_admin(self, target: Target, context: Context) -> AdminConnector | None:
        """Return the connection through which steps change the membership, or None if they do not use etcd's API."""
        return connect_etcd(target.require_etcd(), context)

    def step_access(self, target: Target, context: Context) -> PlatformAccess:
        from etcd_dr.workflows.recovery.steps.execution import PlatformAccess

        return PlatformAccess()

    def recovery_limits(self, target: Target) -> RecoveryLimits:
        from etcd_dr.wiring.toolset import snapshot_limits
        from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits

        return RecoveryLimits(snapshot=snapshot_limits(target))


class ShellWiring(PlatformWiring):
    """The wiring of a platform whose nodes a `control_plane` section describes."""

    @abstractmethod
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        """Return the nodes without connecting to them."""

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        """Open the nodes for an operation that also connects to the target's members."""
        return self.open_nodes(target.require_control_plane(), context.cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        """Return the section with the platform's settings for the detected setups, which are keyed by node name."""
        return section

    def can_be_this_host(self) -> bool:
        """Return whether a setup that was detected in this process's file system makes this machine a node."""
        return True


class UnconfiguredWiring(PlatformWiring):
    """The wiring of a cluster to whose nodes etcd-dr has no access."""

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        from etcd_dr.workflows.recovery.planning.platform import ShellChecks

        return ShellChecks()
