"""Builds a recovery session's dependencies."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, DataComparison, MemberAssessment
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.files import JournalStore
from etcd_dr.wiring.execution import recovery_ports
from etcd_dr.wiring.members import cluster_observer, connect_members, raise_if_undiscovered
from etcd_dr.wiring.recovery import journal_sources, recovery_journal, restore_environment
from etcd_dr.wiring.recovery_platform import RecoveryWiring
from etcd_dr.wiring.toolset import ConfiguredToolset, make_decoder, make_scan_request, snapshot_limits
from etcd_dr.workflows.external_backups.scan import BackupScanRequest
from etcd_dr.workflows.nodes.compare import RestoreEnvironment
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

if TYPE_CHECKING:
    from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer
    from etcd_dr.workflows.recovery.inspection.replay_members import ReplayedMembers


class ConfiguredSessionDependencies:
    """Implements `SessionDependencies` using the configured adapters."""

    def __init__(self) -> None:
        self._comparisons: dict[Hashable, DataComparison] = {}
        self._replays: dict[Hashable, ReplayedMembers] = {}
        self._platform_cache: dict[Hashable, Any] = {}

    def toolset(self, session: RecoverySession) -> ConfiguredToolset:
        return ConfiguredToolset(session.target, session.context, session.stores)

    def journal(self, session: RecoverySession) -> JournalStore:
        return recovery_journal(session.shared_archive, session.cluster, state_dir=session.state_dir)

    def scan_request(self, session: RecoverySession, *, newest: int) -> BackupScanRequest:
        return make_scan_request(session.target, taken_by=session.author, newest=newest, at_once=1)

    def for_assessment(self, session: RecoverySession) -> AssessPorts:
        target = session.target
        context = session.context
        raise_if_undiscovered(target)
        ports = AssessPorts(
            context=context,
            observer=cluster_observer(target, context) if target.has_members else None,
            connector=connect_members(target, context) if target.has_members else None,
            control_plane=session.control_plane,
            archive=session.stores,
            pause=CancellablePause(context.cancellation),
            limits=snapshot_limits(target),
            server=target.server,
            journals=journal_sources(session.stores, session.cluster, state_dir=session.state_dir),
            new_nodes=[node.name for node in target.new_nodes],
        )
        ports = replace(
            ports,
            compare_members=partial(self._compare, session, ports),
            replay_members=partial(self._replay, session, ports),
        )
        return RecoveryWiring.for_platform(target.control_platform).assess_ports(
            session, ports, cache=self._platform_cache
        )

    def _compare(
        self, session: RecoverySession, ports: AssessPorts, inputs: AssessmentInput, members: Sequence[MemberAssessment]
    ) -> DataComparison:
        """Compare the members' databases. A command assesses the cluster several times, but copies them only once."""
        key = (session.target.encryption.identity_files, *((m.name, m.revision, m.applied_index) for m in members))
        if key not in self._comparisons:
            self._comparisons[key] = _make_comparer(session, ports).compare(inputs, members)
        return self._comparisons[key]

    def _replay(
        self, session: RecoverySession, ports: AssessPorts, inputs: AssessmentInput, assessment: Assessment
    ) -> AssessmentInput:
        """Replay the WALs of the stopped members, unless this command has already replayed the same files."""
        from etcd_dr.workflows.recovery.inspection.replay_members import MemberReplayer, describe_member_files

        key = (session.target.encryption.identity_files, describe_member_files(inputs, assessment))
        if key not in self._replays:
            replayer = MemberReplayer(_make_comparer(session, ports), self.toolset(session))
            self._replays[key] = replayer.replay(inputs, assessment)
        return self._replays[key].apply(inputs)

    def platform_checks(self, session: RecoverySession) -> PlatformChecks:
        return RecoveryWiring.for_platform(session.target.control_platform).checks(session.target, session.context)

    def restore_environment(self, session: RecoverySession, snapshot: Snapshot) -> RestoreEnvironment:
        return restore_environment(snapshot, session.target, session.archive)

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        return RecoveryWiring.for_platform(plan.platform).target_for_plan(session, plan)

    def for_execution(self, session: RecoverySession, *, trust_unsigned: Sequence[str]) -> RecoveryPorts:
        return recovery_ports(
            session.target,
            session.stores,
            session.cluster,
            session.context,
            control_plane=session.control_plane,
            state_dir=session.state_dir,
            no_store_writes=session.no_store_writes,
            trust_unsigned=trust_unsigned,
            unselected_stores=session.unselected_stores,
        )


def _make_comparer(session: RecoverySession, ports: AssessPorts) -> MemberComparer:
    from etcd_dr.workflows.recovery.inspection.compare_members import MemberComparer  # loads numpy

    target = session.target
    return MemberComparer(
        context=session.context,
        scratch=ConfiguredToolset(target, session.context).scratch,
        limits=ports.limits,
        connector=ports.connector,
        nodes=session.control_plane.nodes if session.control_plane is not None else (),
        archive=session.stores,
        decoder=partial(make_decoder, target.encryption, tools=target.tools),
    )
