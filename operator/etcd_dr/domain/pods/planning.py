"""The planning rules for etcd in a StatefulSet.

Reattaching the volumes of deleted PVCs takes precedence over all other methods (`volumes.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.reports import statefulset_report
from etcd_dr.domain.pods.volumes import VolumeReservation
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, MissingControlPlaneFiles, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.follow_up import add_members_task
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec
from etcd_dr.domain.recovery.planning.platform import ShellPlanning
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.step_list import StepList


class PodPlanning(ShellPlanning):
    def revise_proposal(
        self, situation: RecoverySituation, candidates: list[Candidate], recommended: Candidate | None
    ) -> tuple[list[Candidate], Candidate | None]:
        volumes = VolumeReservation.of(situation)
        if volumes is None:
            return super().revise_proposal(situation, candidates, recommended)
        candidates = [volumes.annotate_candidate(candidate) for candidate in candidates]
        if recommended is not None and volumes.takes_precedence_over(recommended):
            recommended = None
        reserve = volumes.build_candidate()
        if reserve is None:
            return candidates, recommended
        return [reserve, *candidates], reserve if reserve.is_ready else recommended

    def plan_new_cluster(self, plan: StepList, situation: RecoverySituation, spec: NewClusterSpec) -> None:
        late_nodes = frozenset(member.node for member in plan.assessment.members if _lacks_volume(member.report))
        super().plan_new_cluster(plan, situation, replace(spec, late_nodes=late_nodes))
        if (volumes := VolumeReservation.of(situation)) is not None:
            volumes.abandon_unused_volumes(plan)

    def plan_existing_cluster(
        self, plan: StepList, situation: RecoverySituation, candidate: Candidate, lost_files: MissingControlPlaneFiles
    ) -> None:
        volumes = VolumeReservation.of(situation)
        if volumes is not None and candidate.method is RecoveryMethod.RESERVE:
            volumes.add_steps(plan)
        else:
            super().plan_existing_cluster(plan, situation, candidate, lost_files)
        if volumes is not None:
            volumes.abandon_unused_volumes(plan)

    def finish_plan(self, plan: Plan, situation: RecoverySituation) -> Plan:
        if plan.method is RecoveryMethod.RESERVE and (volumes := VolumeReservation.of(situation)) is not None:
            plan = plan.model_copy(update={"afterwards": (*volumes.follow_up_tasks(), *plan.afterwards)})
        return super().finish_plan(plan, situation)

    def replacement_task(self, assessment: Assessment, lost: Sequence[str]) -> str:
        return add_members_task(lost, assessment.platform.advice.rejoin_hint())


def _lacks_volume(report: NodeReport | None) -> bool:
    """Return whether the pod's volume can be created or mounted only after the pod has been stopped."""
    return report is not None and statefulset_report(report) is not None and report.disk is None
