"""Builds the adapters of a recovery session from its configuration."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, DataComparison, MemberAssessment
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.kubernetes import ApiAccess, ApiServer, WorkloadApi
from etcd_dr.wiring.members import cluster_observer, connect_members, raise_if_undiscovered
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import journal_sources, recoveries_dir, recovery_journal, restore_environment
from etcd_dr.wiring.stores import with_keys
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder, make_scan_request, snapshot_limits
from etcd_dr.workflows.external_backups.scan import BackupScanRequest
from etcd_dr.workflows.nodes.compare import RestoreEnvironment
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.store_writes import with_more_stores

if TYPE_CHECKING:
    from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer
    from etcd_dr.workflows.recovery.inspection.replay_members import ReplayedMembers


@dataclass(frozen=True, slots=True)
class ConfiguredRecoverySession(RecoverySession):
    """A session with the adapters that its target specifies.

    A command assesses the cluster several times, but copies the members' files only once. The copies of a session that
    `replace` creates share the cached results.
    """

    _comparisons: dict[Hashable, DataComparison] = field(default_factory=dict)
    _replays: dict[Hashable, ReplayedMembers] = field(default_factory=dict)
    _platform_cache: dict[Hashable, Any] = field(default_factory=dict)

    def toolset(self) -> ConfiguredToolset:
        return ConfiguredToolset(self.target, self.context, self.stores)

    def with_identity(self, path: Path) -> Self:
        """Add the identity, which also determines the trusted signers."""
        session = RecoverySession.with_identity(self, path)
        keys = session.target.store_keys
        stores = self.stores if self.stores is None or self.stores.is_temporary else with_keys(self.stores, keys)
        unselected = tuple(with_keys(store, keys) for store in self.unselected_stores)
        return replace(session, stores=stores, unselected_stores=unselected)

    def journal(self) -> JournalStore:
        return recovery_journal(self.shared_archive, self.cluster, state_dir=self.state_dir, target=self.target)

    def assess_ports(self) -> AssessPorts:
        target = self.target
        context = self.context
        raise_if_undiscovered(target)
        ports = AssessPorts(
            context=context,
            observer=cluster_observer(target, context) if target.has_members else None,
            connector=connect_members(target, context) if target.has_members else None,
            control_plane=self.control_plane,
            archive=self.stores,
            pause=CancellablePause(context.cancellation),
            limits=snapshot_limits(target),
            server=target.server,
            journals=journal_sources(self.stores, self.cluster, state_dir=self.state_dir, target=self.target),
            new_nodes=[node.name for node in target.new_nodes],
        )
        ports = replace(
            ports, compare_members=partial(self._compare, ports), replay_members=partial(self._replay, ports)
        )
        return platform_wiring(target.platform).assess_ports(self, ports, cache=self._platform_cache)

    def ports(
        self,
        *,
        trust_unsigned: Sequence[str] = (),
        confirm_manual_step: Callable[[ManualStep], bool] | None = None,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> RecoveryPorts:
        # Unlike a scheduled snapshot, a recovery waits for a slow stream for as long as it makes progress.
        unlimited = {"total_timeout": timedelta(seconds=UNLIMITED_SECONDS)}
        target = self.target.replace(snapshot=self.target.snapshot.model_copy(update=unlimited))
        platform = platform_wiring(target.platform)
        etcd = platform.connect_admin(target, self.context)
        return RecoveryPorts(
            tools=ConfiguredToolset(_without_lost_endpoints(target), self.context, self.stores).with_identities(),
            etcd=etcd,
            pause=CancellablePause(self.context.cancellation),
            journal=self._writable_journal(trust_unsigned),
            workspaces=LocalWorkDirectories(recoveries_dir(self.state_dir, self.cluster)),
            control_plane=self.control_plane,
            access=platform.step_access(target, self.context),
            kubernetes=_open_api_server,
            workloads=_open_workload_api,
            has_store=self.stores is not None,
            no_store_writes=self.no_store_writes,
            skips_snapshots=self.skips_snapshots,
            limits=platform.recovery_limits(target),
            unselected_stores=self.unselected_stores,
            confirm_manual_step=confirm_manual_step,
            on_wait=on_wait,
            warn=self.warn,
            complete_report_command=self.complete_report_command,
        )

    @property
    def platform_checks(self) -> PlatformChecks:
        return platform_wiring(self.target.platform).checks(self.target, self.context)

    def restore_environment(self, snapshot: Snapshot) -> RestoreEnvironment:
        return restore_environment(snapshot, self.target, self.archive)

    def scan_request(self, *, newest: int) -> BackupScanRequest:
        return make_scan_request(self.target, taken_by=self.author, newest=newest, at_once=1)

    def target_for_plan(self, plan: Plan) -> Target:
        return platform_wiring(plan.platform).target_for_plan(self, plan)

    def _writable_journal(self, trust_unsigned: Sequence[str]) -> JournalStore:
        mirror = None
        if self.stores is not None and not self.no_store_writes:
            mirror = with_more_stores(self.stores, self.unselected_stores)
        return recovery_journal(
            mirror,
            self.cluster,
            state_dir=self.state_dir,
            read_only=False,
            trust_unsigned=trust_unsigned,
            target=self.target,
        )

    def _compare(
        self, ports: AssessPorts, inputs: AssessmentInput, members: Sequence[MemberAssessment]
    ) -> DataComparison:
        key = (self.target.encryption.identity_files, *((m.name, m.revision, m.applied_index) for m in members))
        if key not in self._comparisons:
            self._comparisons[key] = self._make_comparer(ports).compare(inputs, members)
        return self._comparisons[key]

    def _replay(self, ports: AssessPorts, inputs: AssessmentInput, assessment: Assessment) -> AssessmentInput:
        from etcd_dr.workflows.recovery.inspection.replay_members import MemberReplayer, describe_member_files

        key = (self.target.encryption.identity_files, describe_member_files(inputs, assessment))
        if key not in self._replays:
            self._replays[key] = MemberReplayer(self._make_comparer(ports), self.toolset()).replay(inputs, assessment)
        return self._replays[key].apply(inputs)

    def _make_comparer(self, ports: AssessPorts) -> MemberComparer:
        from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer  # loads numpy

        return MemberComparer(
            context=self.context,
            scratch=self.toolset().scratch,
            limits=ports.limits,
            connector=ports.connector,
            nodes=self.control_plane.nodes if self.control_plane is not None else (),
            archive=self.stores,
            decoder=partial(make_decoder, self.target.encryption, tools=self.target.tools),
        )


def _without_lost_endpoints(target: Target) -> Target:
    """Return the target for snapshots. The verification keeps all endpoints, so that it finds a second cluster."""
    if target.etcd is None or not target.lost_endpoints:
        return target
    endpoints = tuple(url for url in target.etcd.endpoints if url not in target.lost_endpoints)
    return target.replace(etcd=target.etcd.model_copy(update={"endpoints": endpoints}))


def _open_api_server(access: ApiAccess) -> ApiServer:
    # The kubernetes library takes a second to load, and is not needed until etcd is running again.
    from etcd_dr.adapters.kubernetes.control_plane import open_api_server

    return open_api_server(access)


def _open_workload_api(access: ApiAccess | Path) -> WorkloadApi:
    from etcd_dr.adapters.kubernetes.workloads import open_workload_api

    return open_workload_api(access)
