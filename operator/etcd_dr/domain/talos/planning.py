"""The planning rules for Talos. `methods.py` explains how each recovery method works there."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence, Set

from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import Candidate, MissingControlPlaneFiles, NodeEffect, Preconditions
from etcd_dr.domain.recovery.plan import ExpectedCluster, Plan, SourceChoice
from etcd_dr.domain.recovery.planning.follow_up import (
    RESTART_CLIENTS_TASK,
    add_members_task,
    restart_kubelets_task,
)
from etcd_dr.domain.recovery.planning.new_cluster import (
    NewClusterSpec,
    NewMembers,
    expected_cluster,
    suggest_new_machines,
)
from etcd_dr.domain.recovery.planning.old_members import check_old_members
from etcd_dr.domain.recovery.planning.platform import PlanningRules
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.planning.survivor_choice import SurvivorChoice
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from etcd_dr.domain.talos import methods, new_machines, wipes
from etcd_dr.domain.talos.advice import RESTART_KUBELET, wipe_etcd_command
from etcd_dr.domain.talos.methods import fallback_wipe_labels
from etcd_dr.domain.talos.new_machines import follow_up_tasks
from etcd_dr.domain.talos.step_list import TalosStepList
from etcd_dr.errors import NothingPossible
from etcd_dr.hints import ShellCommand, hint


class TalosPlanning(PlanningRules):
    step_list = TalosStepList
    methods_restoring_files = ()
    is_kubernetes_only = True

    def start_candidate(self, situation: RecoverySituation) -> Candidate:
        return methods.start_candidate(situation.assessment)

    def existing_cluster_candidates(self, situation: RecoverySituation) -> list[Candidate]:
        return list(methods.existing_cluster_candidates(situation.assessment, situation.options))

    def revise_proposal(
        self, situation: RecoverySituation, candidates: list[Candidate], recommended: Candidate | None
    ) -> tuple[list[Candidate], Candidate | None]:
        if situation.assessment.data_conflict or situation.assessment.split_brain_problem:
            recommended = None
        return super().revise_proposal(situation, candidates, recommended)

    def with_warnings(self, candidate: Candidate, assessment: Assessment) -> Candidate:
        return wipes.with_volume_loss(new_machines.with_warnings(candidate, assessment), assessment)

    def choose_survivor(self, situation: RecoverySituation) -> SurvivorChoice:
        return methods.choose_survivor(situation.assessment, situation.options)

    def check_preconditions(
        self, situation: RecoverySituation, *, versions: Preconditions, tools: Preconditions, source_bytes: int
    ) -> Preconditions:
        assessment = situation.assessment
        membership = suggest_new_machines(situation.new_membership)
        # Report a missing etcdutl first. The other obstacles may ask the user to confirm data loss, which is
        # pointless if the recovery cannot run.
        return (
            tools
            + methods.check_new_cluster_preconditions(assessment, membership, source_bytes)
            + check_old_members(assessment, stopped_nodes=membership.nodes)
            + versions
        )

    def rebuild_instructions(self, situation: RecoverySituation, source: MemberAssessment) -> tuple[str, ...]:
        return ()

    def restore_notes(self, assessment: Assessment) -> Iterable[str]:
        return ()

    def describe_effects(self, situation: RecoverySituation) -> tuple[NodeEffect, ...]:
        return methods.new_cluster_effects(situation.assessment, situation.new_membership)

    def estimate_seconds(
        self, situation: RecoverySituation, *, source_seconds: float, plain_bytes: int, keys: int | None = None
    ) -> float | None:
        return None

    def predict_cluster(self, situation: RecoverySituation, source: SourceChoice, token: str) -> ExpectedCluster:
        assessment = situation.assessment
        source_bytes = source.plain_size_bytes or 0
        member, problem = methods.choose_bootstrap_member(assessment, situation.new_membership, source_bytes)
        if member is None:
            raise NothingPossible(problem, subject=assessment.cluster)
        return expected_cluster([member], methods.CLUSTER_TOKEN)

    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        methods.plan_new_cluster(plan, spec)

    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        methods.plan_existing_cluster(plan, candidate)

    def expected_snapshot_hash(self, situation: RecoverySituation, candidate: Candidate) -> StoredHashKv | None:
        return None

    def leaves_lost_pods(self, plan: StepList) -> bool:
        return True

    def finish_plan(self, plan: Plan, situation: RecoverySituation) -> Plan:
        return plan  # Talos manages the API servers, so the user has none to restart.

    def client_tasks(self, assessment: Assessment, new_cluster: NewClusterSpec) -> Iterable[str]:
        if not new_cluster.bump_revision:
            yield RESTART_CLIENTS_TASK
            yield restart_kubelets_task(RESTART_KUBELET.format(node="ADDRESS"))

    def exclusion_hint(self, *, has_node: bool, is_lost: bool) -> str:
        return "" if is_lost else "{exclusion}"  # `old_data_tasks` covers the lost members.

    def replacement_task(self, assessment: Assessment, lost: Sequence[str]) -> str:
        return add_members_task(
            lost,
            assessment.platform.advice.add_member_hint(),
            "If a replacement has a new address, update the nodes and etcd endpoints in the etcd-dr configuration.",
        )

    def old_data_tasks(self, assessment: Assessment, membership: NewMembers, replaced: Set[str]) -> Iterable[str]:
        unreplaced = (member for member in assessment.members if member.name not in replaced)
        if lost := ", ".join(member.name for member in unreplaced if member.verdict is MemberVerdict.SAID_LOST):
            yield hint(
                f"Do not let a member that was declared lost ({lost}) reconnect with its old data.",
                "If it comes back online, it could join the new cluster and cause data inconsistency.",
                "If the member's node belongs to another running cluster, do not wipe it. Otherwise, wipe the "
                "node before it can reconnect to the other nodes:",
                ShellCommand(wipe_etcd_command("NODE", fallback_wipe_labels(assessment))),
            )
        leaving = wipes.leaving_members(assessment, membership)
        wiped = [m for m in assessment.members if m.has_data and m.node in membership.nodes and m not in leaving]
        if nodes := [member.node for member in wiped if wipes.may_have_local_data(member)]:
            yield f"Check the pods on {', '.join(nodes)}, because the wipe has deleted their local volumes."

    def new_machine_tasks(self, assessment: Assessment, new_machines: Collection[str]) -> Iterable[str]:
        return follow_up_tasks(assessment)
