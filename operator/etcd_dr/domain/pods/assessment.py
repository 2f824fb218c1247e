"""The rules for assessing etcd in a StatefulSet, which restarts a member on an empty volume if its PVC is lost."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from etcd_dr.domain.cluster import compute_member_id, quorum_size
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.reports import owning_controllers, statefulset_report
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberAssessment,
    MemberVerdict,
)
from etcd_dr.domain.recovery.inspection.platform import AssessmentRules, choose_survivor_hint
from etcd_dr.domain.recovery.inspection.regressions import snapshots_for_cluster
from etcd_dr.hints import ShellCommand, hint

# All pods of a new StatefulSet are assumed to start within this period.
_INITIAL_STARTUP_PERIOD = timedelta(minutes=10)


def find_statefulset(assessment: Assessment) -> StatefulSetReport | None:
    reports = (statefulset_report(member.report) for member in assessment.members)
    return next((report for report in reports if report is not None), None)


class PodAssessmentRules(AssessmentRules):
    inspection_timeout_seconds = 90.0  # The utility pod may need to pull an image and attach a volume.
    surviving_data_hint = choose_survivor_hint("a Released volume or a member")

    def etcd_cluster_id(self, member: MemberAssessment) -> int | None:
        return member.data_cluster_id

    def explain_missing_data(self, node: NodeReport, data: DataState) -> str:
        if statefulset_report(node) is None:
            return super().explain_missing_data(node, data)
        return "If a PVC is deleted, the StatefulSet recreates it empty."

    def detect_later_bootstrap(self, inputs: AssessmentInput, data: DataState) -> str:
        """Return evidence that the running cluster was bootstrapped after `data` was created, or an empty string.

        The check uses member IDs and creation times instead of revisions. A properly replaced member gets a new ID. A
        member that has its original ID but a much newer data directory must therefore have restarted on an empty disk.
        In a StatefulSet, such a restart can happen automatically.
        """
        created_at = data.created_at
        if created_at is None:
            return ""
        snapshot_times = (
            s.taken_at
            for s in snapshots_for_cluster(inputs.snapshots, [data.cluster_id or 0])
            if s.taken_at > created_at
        )
        running_since = min([created_at + _INITIAL_STARTUP_PERIOD, *snapshot_times])
        recreated_nodes = []
        for inspection in inputs.inspections:
            launch = inspection.launch
            other = inspection.data
            if launch is None or other is None or other.created_at is None or other.created_at <= running_since:
                continue
            token = launch.settings.get("initial-cluster-token", "etcd-cluster")
            if other.member_id == compute_member_id(launch.peer_urls, token):
                recreated_nodes.append(inspection.node)
        if len(recreated_nodes) < quorum_size(len(inputs.inspections)):
            return ""
        return (
            "This member may have the only copy of the cluster's original data. "
            f"Other members ({', '.join(recreated_nodes)}) restarted on empty PVCs. "
            "They may have bootstrapped an empty cluster with the same member IDs"
        )

    def urgent_actions(self, members: Sequence[MemberAssessment]) -> tuple[str, ...]:
        empty = [member.node for member in members if member.verdict is MemberVerdict.WIPED]
        if not empty or not any(map(_can_be_scheduled, members)):
            return ()
        advice = hint(
            f"The StatefulSet keeps starting {', '.join(empty)} without data, which can bootstrap an empty cluster.",
            "Block pod scheduling before you do anything else:",
            ShellCommand("etcd-dr recover block-pods"),
        )
        return (advice,)

    def find_owners(self, assessment: Assessment) -> tuple[OwningController, ...]:
        return next(filter(None, (owning_controllers(member.report) for member in assessment.members)), ())

    def format_command(self, assessment: Assessment, command: str, member: MemberAssessment) -> str:
        report = find_statefulset(assessment)
        if report is None:
            return command
        serving = (other.node for other in assessment.members if other.verdict is MemberVerdict.HEALTHY and other.node)
        return report.fill_placeholders(command, pod=member.node or "POD", serving=next(serving, "POD"))


def _can_be_scheduled(member: MemberAssessment) -> bool:
    report = statefulset_report(member.report)
    return report is not None and report.statefulset is not None and not report.statefulset.is_scheduling_blocked
