"""The rules for assessing a cluster through the Talos API, which does not report etcd's cluster ID."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    KubernetesLayout,
    MemberAssessment,
    UserDeclaration,
)
from etcd_dr.domain.recovery.inspection.platform import AssessmentRules, choose_survivor_hint
from etcd_dr.domain.talos.new_machines import pair_machines
from etcd_dr.domain.talos.reports import maintenance_machine, talos_report
from etcd_dr.errors import Failure, NodeFault


class TalosAssessmentRules(AssessmentRules):
    inspection_timeout_seconds = 30.0
    cluster_id_label = "cluster ID (derived from the Talos CA, not reported by etcd)"
    surviving_data_hint = choose_survivor_hint("a node")
    updates_peer_urls = True  # internal/app/machined/pkg/controllers/etcd/advertised_peer.go

    def kubernetes_layout(self, inputs: AssessmentInput, rows: Sequence[MemberAssessment]) -> KubernetesLayout:
        """Return a layout without separate nodes, because Talos runs etcd on every control-plane node."""
        return replace(super().kubernetes_layout(inputs, rows), separate_nodes=())

    def prepare_member(self, row: MemberAssessment, declarations: Mapping[str, UserDeclaration]) -> MemberAssessment:
        """Determine whether the node is a new machine.

        A machine in maintenance mode is new even without `--new-node`. If the user declared it lost instead, it is
        treated as unreachable.
        """
        if talos_report(row.report) is not None and not row.is_empty:
            return replace(row, is_new_machine=False)  # The node authenticates as part of this cluster and has data.
        if maintenance_machine(row.report) is None or row.inspection is None or row.inspection.is_new:
            return row
        declaration = declarations.get(row.name) or declarations.get(row.node)
        if declaration is not UserDeclaration.LOST:
            return replace(row, is_new_machine=True)
        failure = Failure(NodeFault.code, "the machine is in maintenance mode")
        state: ProbeResult[NodeReport] = ProbeResult.failed(failure)
        return replace(row, node_state=state, inspection=replace(row.inspection, node_state=state))

    def has_never_started(self, member: Member) -> bool:
        return False  # Talos may omit the names of started members for a while after a reboot.

    def etcd_cluster_id(self, member: MemberAssessment) -> int | None:
        return None

    def unconfigured_state(self, node: NodeReport) -> str:
        return "in maintenance mode" if maintenance_machine(node) is not None else ""

    def explain_missing_data(self, node: NodeReport, data: DataState) -> str:
        talos = talos_report(node)
        if talos is None:
            return super().explain_missing_data(node, data)
        return f"The state of the etcd service is {talos.etcd.state or 'unknown'}."

    def unreadable_data_hint(self, member: MemberAssessment) -> str:
        return "Check that the talosconfig has the os:admin role, and that the scratch directory has enough space."

    def pair_machines(self, assessment: Assessment) -> dict[str, str]:
        return pair_machines(assessment)

    def new_machine_obstacle(self, assessment: Assessment) -> str:
        return ""  # Only the methods that apply a configuration are blocked, by `new_machines.find_obstacle`.

    def detect_later_bootstrap(self, inputs: AssessmentInput, data: DataState) -> str:
        return ""  # Talos bootstraps etcd only on request.

    def urgent_actions(self, members: Sequence[MemberAssessment]) -> tuple[str, ...]:
        return ()

    def find_owners(self, assessment: Assessment) -> tuple[OwningController, ...]:
        return ()
