"""Plans the recovery methods that keep the etcd cluster of a kubeadm control plane.

- After a start or a repair, the plan takes a snapshot and then tests Kubernetes.
- During a replacement, the clients on the other nodes keep running. The kube-apiserver on the affected node is stopped,
  because it uses only the local etcd member.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.kubeadm.kubernetes_plan import (
    KUBELET_BACKOFF_REASON,
    await_api_servers,
    await_nodes,
    has_etcd_pods,
    renew_kubelet_certificates,
    restart_kubelets,
    verify_kubernetes,
)
from etcd_dr.domain.kubeadm.machine_plan import check_machines, delete_lost_nodes, join_machines
from etcd_dr.domain.kubeadm.steps import UpdateEndpoint
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberAssessment
from etcd_dr.domain.recovery.candidate import Candidate, MissingControlPlaneFiles
from etcd_dr.domain.recovery.inspection.kubernetes_layout import separate_writers
from etcd_dr.domain.recovery.inspection.new_machines import lost_members
from etcd_dr.domain.recovery.plan import api_server_nodes
from etcd_dr.domain.recovery.planning.replacement import SNAPSHOT_AFTER_REPLACEMENT_REASON, ReplacementSteps, find_donor
from etcd_dr.domain.recovery.planning.start_and_repair import IMMEDIATE_SNAPSHOT_REASON, recover_members
from etcd_dr.domain.recovery.planning.step_list import StepList

_FENCE_REASON = (
    "if kube-apiserver keeps running while the local etcd is down, it hangs and prevents the kubelet from starting "
    "etcd again. API servers on other nodes are not stopped"
)


def plan_start_or_repair(plan: StepList, candidate: Candidate) -> None:
    assessment = plan.assessment
    started, serving = recover_members(plan, candidate)
    without_etcd = started if assessment.has_quorum else serving
    # API servers on other machines have lost etcd only if the cluster has lost quorum.
    separate = {} if assessment.has_quorum else separate_writers(assessment, [member.node for member in serving])
    nodes = api_server_nodes(assessment, [*(member.node for member in without_etcd), *separate])
    restart_kubelets(plan, nodes, why=KUBELET_BACKOFF_REASON)
    await_api_servers(plan, nodes)
    plan.take_snapshot(in_parallel=bool(nodes), why=IMMEDIATE_SNAPSHOT_REASON)
    verify_kubernetes(plan, api_server_nodes(assessment, [*(member.node for member in serving), *separate]))


def plan_replacement(
    plan: StepList, candidate: Candidate, lost_files: MissingControlPlaneFiles, *, endpoint: str
) -> None:
    assessment = plan.assessment
    replacement = ReplacementSteps(plan, candidate)
    replacement.add_preflight()
    blank = [member for member in replacement.members if member.is_blank]
    survivors = [m for m in assessment.members if m.id is not None and m not in lost_members(assessment)]
    check_machines(plan, blank, survivors=survivors, donor=find_donor(assessment), endpoint=endpoint)
    replacement.prepare_cluster()
    if blank:
        _join_blank_machines(plan, replacement, blank, changes_endpoint=bool(endpoint))
    else:
        _replace_members(plan, replacement, lost_files)


def _replace_members(plan: StepList, replacement: ReplacementSteps, lost_files: MissingControlPlaneFiles) -> None:
    assessment = plan.assessment
    members = replacement.members
    # If etcd is not a static pod, it starts without the kubelet, so the API server on its node can keep serving.
    nodes = api_server_nodes(assessment, [member.node for member in members]) if has_etcd_pods(assessment) else ()
    for member in members:
        if member.node in nodes:
            plan.add_on_nodes(steps.FenceWriters, [member.node], why=_FENCE_REASON)
        replacement.add_learner(member, lost_files)
        renew_kubelet_certificates(plan, [member.node], lost_files)
        replacement.start_and_promote(member)
        if member.node in nodes:
            plan.add_on_nodes(steps.LiftFence, [member.node], why="etcd on this node is serving requests again")
    replacement.verify(members)
    await_api_servers(plan, nodes)
    plan.take_snapshot(in_parallel=bool(nodes), why=SNAPSHOT_AFTER_REPLACEMENT_REASON)
    restart_kubelets(plan, nodes)
    await_nodes(plan, nodes)


def _join_blank_machines(
    plan: StepList, replacement: ReplacementSteps, machines: Sequence[MemberAssessment], *, changes_endpoint: bool
) -> None:
    if changes_endpoint:
        nodes = api_server_nodes(plan.assessment, [member.node for member in replacement.others])
        plan.add(UpdateEndpoint, nodes=nodes)
        restart_kubelets(plan, nodes, why="the kubelet reads the endpoint only at startup")
    delete_lost_nodes(plan)
    join_machines(plan, machines)
    replacement.verify(machines)
    await_nodes(plan, [machine.node for machine in machines])
    plan.take_snapshot(in_parallel=True, why=SNAPSHOT_AFTER_REPLACEMENT_REASON)
