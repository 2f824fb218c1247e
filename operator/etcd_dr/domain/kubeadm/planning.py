"""The planning rules for a kubeadm control plane. The systemd platform extends them."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from etcd_dr.domain.kubeadm.existing_cluster import plan_replacement, plan_start_or_repair
from etcd_dr.domain.kubeadm.kubernetes_plan import has_etcd_pods
from etcd_dr.domain.kubeadm.machine_plan import with_webhook_steps
from etcd_dr.domain.kubeadm.new_cluster import plan_new_cluster
from etcd_dr.domain.kubeadm.new_machines import JOIN_EFFECT, new_identity_warning
from etcd_dr.domain.kubeadm.steps import DeleteNodes
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import (
    Candidate,
    MissingControlPlaneFiles,
    NodeEffect,
    Preconditions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.api_server_coverage import has_api_server, with_api_server_coverage
from etcd_dr.domain.recovery.planning.etcd_versions import VersionCompatibility, server_version
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec, NewMembers, suggest_new_machines
from etcd_dr.domain.recovery.planning.platform import PlanningRules
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot


class KubeadmPlanning(PlanningRules):
    """The rules for a control plane that kubeadm has set up, however etcd is started."""

    def existing_cluster_candidates(self, situation: RecoverySituation) -> list[Candidate]:
        candidates = super().existing_cluster_candidates(situation)
        return [_with_join_effects(candidate, situation.assessment) for candidate in candidates]

    def check_snapshot_version(self, situation: RecoverySituation, snapshot: Snapshot) -> VersionCompatibility:
        compatibility = super().check_snapshot_version(situation, snapshot)
        if situation.options.match_snapshot_version and has_etcd_pods(situation.assessment):
            return VersionCompatibility(server_version(snapshot.manifest) or compatibility.server)
        return compatibility

    def check_membership(self, membership: NewMembers) -> Preconditions:
        return suggest_new_machines(membership).preconditions

    def restore_warnings(self, situation: RecoverySituation, snapshot: Snapshot) -> tuple[str, ...]:
        founder = situation.new_membership.founder
        if founder is None:
            return ()
        files_snapshot = find_files_snapshot(snapshot, situation.snapshots_around(snapshot.summary.id))
        warning = new_identity_warning(files_snapshot, founder.node)
        return (warning,) if warning else ()

    def describe_effects(self, situation: RecoverySituation) -> tuple[NodeEffect, ...]:
        joins = [NodeEffect(node=machine.node, effect=JOIN_EFFECT) for machine in situation.new_membership.joiners]
        if (founder := situation.new_membership.founder) is not None:
            return (NodeEffect(node=founder.node, effect="install the recovered data, then run kubeadm init"), *joins)
        return (*super().describe_effects(situation), *joins)

    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        plan_new_cluster(plan, spec)

    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        if candidate.method is RecoveryMethod.REPLACE:
            plan_replacement(plan, candidate, lost_files, endpoint=situation.options.control_plane_endpoint)
        else:
            plan_start_or_repair(plan, candidate)

    def finish_plan(self, plan: Plan, situation: RecoverySituation) -> Plan:
        assessment = situation.assessment
        if situation.options.relax_webhooks:
            plan = plan.model_copy(update={"steps": with_webhook_steps(plan.steps)})
        has_api_servers = any(member.is_blank or has_api_server(member.inspection) for member in assessment.members)
        return with_api_server_coverage(plan, assessment, is_stacked=has_etcd_pods(assessment) and has_api_servers)

    def leaves_lost_pods(self, plan: StepList) -> bool:
        return self.stores_kubernetes(plan.assessment) and not any(isinstance(step, DeleteNodes) for step in plan)


class StaticPodPlanning(KubeadmPlanning):
    machine_setup_hint = (
        "A new machine needs a container runtime, the kubelet and kubeadm. Keep the lost machine's Node, because a "
        "machine with the same name inherits its labels and taints."
    )

    def stores_kubernetes(self, assessment: Assessment) -> bool:
        return True

    def new_machine_tasks(self, assessment: Assessment, new_machines: Collection[str]) -> Iterable[str]:
        return ()  # Each API server uses its local member.


def _with_join_effects(candidate: Candidate, assessment: Assessment) -> Candidate:
    joins = {m.node: NodeEffect(node=m.node, effect=JOIN_EFFECT) for m in assessment.members if m.is_blank}
    effects = tuple(joins.get(effect.node, effect) for effect in candidate.effects)
    return candidate.model_copy(update={"effects": effects})
