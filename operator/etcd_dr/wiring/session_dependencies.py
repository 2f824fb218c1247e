"""Builds a recovery session's dependencies."""

from __future__ import annotations

import os
from collections.abc import Hashable, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.config.connections import PodsSection
from etcd_dr.config.model import EncryptionSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.assessment import AssessmentInput, DataComparison, MemberAssessment
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.files import JournalStore
from etcd_dr.ports.programs import EtcdPrograms
from etcd_dr.wiring.execution import recovery_ports
from etcd_dr.wiring.kubeadm.new_members import with_new_members
from etcd_dr.wiring.kubeadm.renewed_certificate import with_renewed_certificate
from etcd_dr.wiring.recovery import (
    assess_ports,
    find_differences,
    is_driven_by_talos,
    journal_sources,
    recovery_journal,
)
from etcd_dr.wiring.talos.machines import with_recovered_nodes
from etcd_dr.wiring.toolset import ConfiguredToolset, etcd_programs, make_decoder, make_encoder, make_scan_request
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.scan import BackupScanRequest, ExternalBackupDependencies
from etcd_dr.workflows.recovery.assess import AssessPorts
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.recovery.log_reader import RecoveryLogReader
from etcd_dr.workflows.recovery.session import (
    RecoverySession,
)
from etcd_dr.workflows.talos.member_data import CopyCache, read_talos_data


class ConfiguredSessionDependencies:
    """Implements `SessionDependencies` using the configured adapters."""

    def __init__(self) -> None:
        self._comparisons: dict[Hashable, DataComparison] = {}
        self._talos_data: CopyCache = {}

    def toolset(self, session: RecoverySession) -> ConfiguredToolset:
        return ConfiguredToolset(session.target, session.context, session.stores)

    def decoder(self, target: Target) -> Decoder:
        return make_decoder(target.encryption, tools=target.tools)

    def encoder(self, target: Target, encryption: EncryptionSection) -> Encoder:
        return make_encoder(encryption, target.compression, tools=target.tools)

    def known_keys(self, encryption: EncryptionSection) -> AvailableKeys:
        return known_keys(encryption)

    def etcd_programs(self, target: Target) -> EtcdPrograms:
        return etcd_programs(target)

    def log_reader(self, target: Target, archive: Archive) -> RecoveryLogReader:
        return RecoveryLogReader(archive, decoder=lambda: self.decoder(target))

    def journal(self, session: RecoverySession) -> JournalStore:
        return recovery_journal(session.shared_archive, session.cluster, state_dir=session.state_dir)

    def scan_request(self, target: Target, *, taken_by: str, newest: int, at_once: int) -> BackupScanRequest:
        return make_scan_request(target, taken_by=taken_by, newest=newest, at_once=at_once)

    def for_external_backups(self, target: Target, archive: Archive) -> ExternalBackupDependencies:
        return ConfiguredToolset(target, archive.context, archive, environ=os.environ).with_identities()

    def for_assessment(self, session: RecoverySession) -> AssessPorts:
        ports = assess_ports(session.target, session.stores, session.context, control_plane=session.control_plane)
        return replace(
            ports,
            journals=journal_sources(session.stores, session.cluster, state_dir=session.state_dir),
            compare_members=None if is_driven_by_talos(session.target) else partial(self._compare, session, ports),
            read_talos_data=partial(read_talos_data, dependencies=self.toolset(session), cache=self._talos_data)
            if is_driven_by_talos(session.target)
            else None,
        )

    def _compare(
        self, session: RecoverySession, ports: AssessPorts, inputs: AssessmentInput, members: Sequence[MemberAssessment]
    ) -> DataComparison:
        """Compare the members' databases. A command assesses the cluster several times, but copies them only once."""
        from etcd_dr.workflows.recovery.compare_members import MemberComparer  # loads numpy

        target = session.target
        key = (target.encryption.identity_files, *((m.name, m.revision, m.applied_index) for m in members))
        if key not in self._comparisons:
            comparer = MemberComparer(
                context=session.context,
                scratch=ConfiguredToolset(target, session.context).scratch,
                limits=ports.limits,
                connector=ports.connector,
                nodes=session.control_plane.nodes if session.control_plane is not None else (),
                archive=session.stores,
                decoder=partial(self.decoder, target),
            )
            self._comparisons[key] = comparer.compare(inputs, members)
        return self._comparisons[key]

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

    def target_after(self, session: RecoverySession, plan: Plan) -> Target:
        target = with_renewed_certificate(session.target, plan, session.control_plane)
        if not plan.new_machines:
            return target
        if is_driven_by_talos(target):
            return with_recovered_nodes(target, plan)
        return with_new_members(target, plan, session.control_plane)

    def is_statefulset_held(self, section: PodsSection) -> bool:
        from etcd_dr.adapters.pods.statefulset import open_statefulset  # loads the kubernetes library

        with closing(open_statefulset(section)) as api:
            statefulset = api.statefulset()
        return statefulset is not None and statefulset.is_scheduling_blocked

    def find_differences(
        self,
        snapshot: Snapshot,
        target: Target,
        archive: Archive,
        *,
        control_plane: ControlPlane | None,
        restores: bool,
        restore_files: Mapping[str, tuple[str, ...]],
        planned_files: Mapping[str, Mapping[str, bytes]],
    ) -> tuple[EnvironmentDifference, ...]:
        # On Talos, the session compares the configurations itself, because only the plan knows those of new machines.
        return find_differences(
            snapshot,
            target.replace(talos=None),
            archive,
            control_plane=control_plane,
            restores=restores,
            restore_files=restore_files,
            planned_files=planned_files,
        )
