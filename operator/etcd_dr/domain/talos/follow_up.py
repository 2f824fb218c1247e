"""The tasks that the user must perform after a recovery on Talos."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence, Set

from etcd_dr.domain.nodes.advice import load_advice
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.planning.follow_up import (
    RESTART_CLIENTS_TASK,
    FollowUpRules,
    add_members_task,
    delete_lost_nodes_task,
    restart_kubelets_task,
)
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec, NewMembers
from etcd_dr.domain.talos import new_machines as talos_machines
from etcd_dr.domain.talos.advice import RESTART_KUBELET, wipe_etcd_command
from etcd_dr.domain.talos.methods import fallback_wipe_labels
from etcd_dr.hints import ShellCommand, hint


class TalosFollowUp(FollowUpRules):
    def client_tasks(self, assessment: Assessment, new_cluster: NewClusterSpec) -> Iterable[str]:
        if not new_cluster.bump_revision:
            yield RESTART_CLIENTS_TASK
            yield restart_kubelets_task(RESTART_KUBELET.format(node="ADDRESS"))

    def exclusion_hint(self, *, has_node: bool, is_lost: bool) -> str:
        return "{exclusion}"

    def lost_node_tasks(
        self, assessment: Assessment, membership: NewMembers, lost: Set[str], replaced: Set[str]
    ) -> Iterable[str]:
        if lost - replaced:
            yield delete_lost_nodes_task(sorted(lost))

    def replacement_task(self, assessment: Assessment, lost: Sequence[str]) -> str:
        return add_members_task(
            lost,
            load_advice(assessment.platform).add_member_hint(),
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
        if wiped := [m.node for m in assessment.members if m.has_data and m.node in membership.nodes]:
            yield f"Check the pods on {', '.join(wiped)}, because the wipe has deleted their local volumes."

    def new_machine_tasks(self, assessment: Assessment, new_machines: Collection[str]) -> Iterable[str]:
        return talos_machines.follow_up_tasks(assessment)
