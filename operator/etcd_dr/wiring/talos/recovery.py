"""Builds the dependencies of a recovery session that inspects the nodes through the Talos API."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import replace
from functools import partial
from typing import Any

from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.ports.context import Context
from etcd_dr.wiring.recovery_platform import RecoveryWiring
from etcd_dr.wiring.talos.machines import connect_for_recovery, given_names, stored_configs, with_recovered_nodes
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.talos.toolset import TalosToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts
from etcd_dr.workflows.recovery.planning.platform import PlatformChecks
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.talos.assess import TalosEvidenceReader
from etcd_dr.workflows.talos.checks import TalosChecks
from etcd_dr.workflows.talos.member_data import read_talos_data
from etcd_dr.workflows.talos.node_steps import ReadOnlyTalosControlPlane


class TalosRecoveryWiring(RecoveryWiring):
    def connect(
        self, target: Target, archive: Archive | None, context: Context, *, warn: Callable[[str], None]
    ) -> Target:
        return connect_for_recovery(target, archive, context, warn=warn)

    def assess_ports(self, session: RecoverySession, ports: AssessPorts, *, cache: dict[Hashable, Any]) -> AssessPorts:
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
        return TalosChecks(open_fleet=partial(talos_nodes, target.require_talos(), context))

    def target_for_plan(self, session: RecoverySession, plan: Plan) -> Target:
        return with_recovered_nodes(session.target, plan) if plan.new_machines else session.target


IMPLEMENTATION = TalosRecoveryWiring()
