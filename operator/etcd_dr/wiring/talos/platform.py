"""Builds the adapters that reach members and nodes through the Talos machine API."""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError, EtcdError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import MemberAccess, member_timeout_seconds
from etcd_dr.wiring.platform import PlatformWiring
from etcd_dr.wiring.talos.members import connect_to_nodes, talos_member_access, talos_nodes

if TYPE_CHECKING:
    from etcd_dr.domain.health.cluster_check import ClusterCheck
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.health.upgrade_facts import MemberUpgradeFacts
    from etcd_dr.domain.maintenance.plan import PlannedDefragmentation
    from etcd_dr.domain.members.member_records import MemberRecords
    from etcd_dr.domain.members.observation import Observation
    from etcd_dr.domain.nodes.report import NodeAccess, NodeReport
    from etcd_dr.domain.recovery.plan import Plan
    from etcd_dr.domain.snapshots.best_copy import BestCopy
    from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
    from etcd_dr.domain.snapshots.limits import SnapshotLimits
    from etcd_dr.domain.talos.observation import TalosObservation
    from etcd_dr.ports.control_plane import MemberFiles
    from etcd_dr.ports.etcd import AdminConnector, EtcdConnector, MemberProbe
    from etcd_dr.ports.files import ControlPlaneFileSource
    from etcd_dr.ports.talos import TalosNode
    from etcd_dr.workflows.archive import Archive
    from etcd_dr.workflows.maintenance.defragment import DefragmentClient
    from etcd_dr.workflows.nodes.compare import EnvironmentComparison
    from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
    from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
    from etcd_dr.workflows.recovery.session import RecoverySession
    from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
    from etcd_dr.workflows.talos.access import TalosAccess


class TalosWiring(PlatformWiring):
    snapshot_api = "talos"

    # Members

    def connect_members(self, target: Target, context: Context, *, for_snapshots: bool) -> EtcdConnector:
        return connect_to_nodes(target, context, talos_nodes(target.require_talos(), context), is_lenient=for_snapshots)

    def make_probe(self, target: Target, context: Context) -> MemberProbe:
        from etcd_dr.adapters.talos.members import TalosMemberProbe

        return TalosMemberProbe(talos_nodes(target.require_talos(), context))

    def member_access(self, target: Target, context: Context) -> MemberAccess:
        nodes = talos_nodes(target.require_talos(), context, shares_connections=True)
        return talos_member_access(target, context, nodes)

    def readable_endpoints(self, observation: Observation, etcd: EtcdConnector) -> Sequence[str]:
        return etcd.endpoints  # The observed endpoints belong to the machine API.

    # Backups

    def require_etcd_api(self, target: Target) -> EtcdSection:
        if target.etcd is None:
            raise ConfigError(
                "the Talos API cannot read or write etcd keys, and no etcd endpoints are configured",
                next_step="Specify etcd's client port and a client certificate signed by the etcd CA with --endpoints "
                "https://NODE:2379 --cacert FILE --cert FILE --key FILE, or add an etcd section to the configuration.",
            )
        return target.etcd

    def adjust_limits(self, target: Target, limits: SnapshotLimits) -> SnapshotLimits:
        section = target.require_talos()
        limits = replace(limits, call_deadline=member_timeout_seconds(target, section, "request_timeout"))
        return limits if target.etcd is not None else limits.with_copy_hashing(is_enabled=section.compare_copies)

    def with_default_files(self, target: Target, context: Context) -> Target:
        """Include the machine configurations by default if encryption is enabled and the user has the admin role."""
        from etcd_dr.adapters.talos.talosconfig import parse_client_identity
        from etcd_dr.domain.talos.node_state import TalosRole

        section = target.require_talos()
        if section.machine_configs is not None or not target.encryption.enabled:
            return target
        is_admin = TalosRole.ADMIN in parse_client_identity(talos_nodes(section, context).context()).roles
        return _with_machine_configs(target, is_enabled=is_admin)

    def without_files(self, target: Target) -> Target:
        return _with_machine_configs(super().without_files(target), is_enabled=False)

    def api_file_sources(self, target: Target, context: Context) -> list[ControlPlaneFileSource]:
        section = target.require_talos()
        if not section.machine_configs:
            return []
        from etcd_dr.adapters.talos.machine_configs import MachineConfigs

        return [MachineConfigs(talos_nodes(section, context))]

    def read_api_files(self, target: Target, context: Context) -> Sequence[ControlPlaneFile]:
        """Return the configurations of the nodes that respond, or none without the os:admin role."""
        from etcd_dr.workflows.talos.machine_configs import read_control_plane_configs

        section = target.require_talos()
        fleet = talos_nodes(section, context)
        try:
            fleet.raise_if_not_admin()
            return read_control_plane_configs(fleet, deadline=section.request_timeout.total_seconds())
        except (ConfigError, EtcdError):
            return ()  # The check of node access reports the error.

    def api_files_comparison(self, target: Target, context: Context) -> EnvironmentComparison | None:
        from etcd_dr.workflows.talos.machine_configs import compare_machine_configs

        configs = self.read_api_files(target, context)
        return partial(compare_machine_configs, configs) if configs else None

    def copy_database(self, target: Target, context: Context, *, node: str | None) -> AbstractContextManager[BestCopy]:
        from etcd_dr.wiring.talos.toolset import TalosToolset
        from etcd_dr.workflows.talos.disaster_copy import open_best_copy

        toolset = TalosToolset(target, context)
        return open_best_copy([node] if node else toolset.fleet.nodes(), dependencies=toolset)

    # Health

    def check_node_access(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        from etcd_dr.workflows.talos.access_check import check_talos_access

        fleet = talos_nodes(target.require_talos(), context)
        fleet.raise_if_not_admin()
        return check_talos_access(fleet)

    def inspect_nodes(
        self,
        target: Target,
        context: Context,
        *,
        nodes: Sequence[str],
        deadline: float,
        snapshot_facts: SnapshotFacts | None,
    ) -> TalosObservation:
        from etcd_dr.wiring.talos.health import inspect_talos_nodes

        return inspect_talos_nodes(target, context, nodes=nodes, deadline=deadline, snapshot_facts=snapshot_facts)

    def inspect_unreachable_members(
        self,
        target: Target,
        context: Context,
        *,
        endpoints: Collection[str],
        names: Collection[str | None],
        deadline: float,
    ) -> TalosObservation:
        from etcd_dr.wiring.talos.health import inspect_talos_nodes

        return inspect_talos_nodes(
            target, context, nodes=sorted(endpoints), deadline=deadline, snapshot_facts=None, with_health=False
        )

    # Maintenance and upgrades

    def open_defragment_client(
        self, target: Target, context: Context, endpoint: str, member_id: int
    ) -> DefragmentClient:
        return talos_nodes(target.require_talos(), context).open(endpoint)

    def inspect_node(
        self, target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation
    ) -> list[NodeReport]:
        from etcd_dr.domain.talos.reports import report_from_talos
        from etcd_dr.wiring.maintenance import INSPECTION_SECONDS
        from etcd_dr.wiring.talos.health import inspect_talos_nodes

        talos = inspect_talos_nodes(
            target,
            context,
            nodes=[member.endpoint],
            deadline=INSPECTION_SECONDS,
            snapshot_facts=None,
            with_health=False,
        )
        return [report_from_talos(node) for node in talos.nodes]

    def survey_nodes(
        self, target: Target, context: Context, cluster: ClusterCheck, *, reads_logs: bool, deadline: float
    ) -> Mapping[int, MemberUpgradeFacts]:
        from etcd_dr.adapters.nodes.member_files import read_member_records
        from etcd_dr.workflows.talos.member_files import TalosMemberFiles
        from etcd_dr.workflows.talos.upgrade_survey import survey_talos_nodes
        from etcd_dr.workflows.upgrades.survey import with_uninspected_members

        def read(node: TalosNode, member_id: int | None, remaining_seconds: Callable[[], float]) -> MemberRecords:
            files = TalosMemberFiles(node, remaining_seconds=remaining_seconds, cancellation=context.cancellation)
            return read_member_records(files, member_id=member_id, reads_log=reads_logs)

        nodes = talos_nodes(target.require_talos(), context)
        members, failures = survey_talos_nodes(nodes, cluster, read=read, clock=context.clock, deadline=deadline)
        context.raise_if_cancelled()  # do not report a cancellation as an unreadable node
        return with_uninspected_members(members, cluster, failures)

    @contextmanager
    def open_member_files(self, target: Target, context: Context, node: str) -> Iterator[Callable[[], MemberFiles]]:
        from etcd_dr.wiring.upgrades import MEMBER_FILES_SECONDS
        from etcd_dr.workflows.talos.member_files import TalosMemberFiles

        with closing(talos_nodes(target.require_talos(), context).open(node)) as connection:
            yield lambda: TalosMemberFiles(
                connection, remaining_seconds=lambda: MEMBER_FILES_SECONDS, cancellation=context.cancellation
            )

    # Recovery

    def connect_for_recovery(
        self, target: Target, archive: Archive | None, context: Context, *, warn: Callable[[str], None]
    ) -> Target:
        from etcd_dr.wiring.talos.machines import connect_for_recovery

        return connect_for_recovery(target, archive, context, warn=warn)

    def assess_ports(self, session: RecoverySession, ports: AssessPorts, *, cache: dict[Hashable, Any]) -> AssessPorts:
        from etcd_dr.wiring.talos.machines import given_names, stored_configs
        from etcd_dr.wiring.talos.toolset import TalosToolset
        from etcd_dr.workflows.talos.assess import TalosEvidenceReader
        from etcd_dr.workflows.talos.member_data import read_talos_data
        from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane

        target = session.target
        context = session.context
        section = target.require_talos()
        nodes = ReadOnlyTalosControlPlane(
            talos_nodes(section, context), call_deadline=section.request_timeout.total_seconds()
        )
        names = given_names(target)
        reader = TalosEvidenceReader(
            given_names=names,
            read_configs=partial(stored_configs, target, context, session.stores),
            read_data=partial(read_talos_data, dependencies=TalosToolset(target, context, session.stores), cache=cache),
        )
        return replace(ports, control_plane=nodes, new_nodes=list(names), evidence_reader=reader)

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        from etcd_dr.workflows.talos.checks import TalosChecks

        return TalosChecks(open_fleet=partial(talos_nodes, target.require_talos(), context))

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        from etcd_dr.wiring.talos.machines import with_recovered_nodes

        return with_recovered_nodes(session.target, plan) if plan.new_machines else session.target

    def connect_admin(self, target: Target, context: Context) -> AdminConnector | None:
        return super().connect_admin(target, context) if target.etcd is not None else None

    def step_access(self, target: Target, context: Context) -> TalosAccess:
        from etcd_dr.wiring.talos.credentials import user_config_files
        from etcd_dr.workflows.talos.access import TalosAccess

        fleet = talos_nodes(target.require_talos(), context)
        return TalosAccess(fleet, read_config_files=partial(user_config_files, target))

    def recovery_limits(self, target: Target) -> RecoveryLimits:
        from etcd_dr.wiring.toolset import snapshot_limits
        from etcd_dr.workflows.talos.limits import talos_recovery_limits

        section = target.require_talos()
        return talos_recovery_limits(
            request_seconds=section.request_timeout.total_seconds(),
            reboot_seconds=section.reboot_timeout.total_seconds(),
            snapshot=snapshot_limits(target),
        )


def _with_machine_configs(target: Target, *, is_enabled: bool) -> Target:
    return replace(target, talos=target.require_talos().model_copy(update={"machine_configs": is_enabled}))
