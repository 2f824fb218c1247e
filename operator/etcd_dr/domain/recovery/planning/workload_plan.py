"""Adds the protection of workloads and locks to a plan."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id
from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites
from etcd_dr.domain.recovery.execution.journal import MAX_PLAN_BYTES
from etcd_dr.domain.recovery.plan import Plan, api_server_nodes, restore_namespace_command
from etcd_dr.domain.recovery.steps import ComparedMember, Preflight, ProtectWorkloads, StopEtcd
from etcd_dr.domain.workloads.impact import EffectCode, WorkloadImpact
from etcd_dr.errors import RecoveryError
from etcd_dr.hints import ShellCommand, hint

_MAX_COMPARED_BYTES = 100_000_000  # This takes 8 s over a 100 Mbit/s link.


def checks_current_workloads(candidate: Candidate, assessment: Assessment) -> bool:
    """Return whether the method ends an interruption of Kubernetes without listing the workloads, as a restore does.

    A start or replacement of some members interrupts nothing if the cluster has quorum. A repair counts in any case,
    because an alarm or an expired certificate also stops Kubernetes.
    """
    rules = assessment.platform.planning
    if candidate.method is RecoveryMethod.RESTORE or not (
        rules.is_kubernetes_only or rules.stores_kubernetes(assessment)
    ):
        return False
    return not assessment.has_quorum or candidate.method not in (RecoveryMethod.START, RecoveryMethod.REPLACE)


def protection_fields(
    assessment: Assessment, nodes: Iterable[str], *, is_exact: bool, is_kubernetes: bool, source_cluster_id: str
) -> dict[str, Any]:
    """Return the fields of `ProtectWorkloads`. `nodes` are those on which the recovery starts etcd clients."""
    members = {member.node: member for member in assessment.members}
    control_plane = [
        MachineName(name=members[node].configured_name, addresses=tuple(dict.fromkeys(hosts_of(members[node]))))
        if node in members
        else MachineName(name=node, addresses=())
        for node in api_server_nodes(assessment, nodes)
    ]
    cluster_id = format_etcd_id(assessment.cluster_id) if assessment.cluster_id is not None else ""
    fields = {
        "members": _compared_members(assessment),
        "serving_member": _serving_member(assessment),
        "control_plane": control_plane,
        "is_exact": is_exact,
        "is_kubernetes": is_kubernetes,
        "follows_recovery": bool(source_cluster_id and cluster_id) and source_cluster_id != cluster_id,
    }
    if not is_kubernetes:
        title = "record the holders of locks" if is_exact else "protect the locks"
        return fields | {"title": title, "why": "a client that finds its old lock acts as the holder again"}
    return fields | ({"title": "record the effects on workloads"} if is_exact else {})


def rebuild_protection_fields(assessment: Assessment, *, is_exact: bool) -> dict[str, Any]:
    """Return the fields of `ProtectWorkloads` for a rebuild from a member that may have missed writes."""
    return {
        "members": (),
        "serving_member": _serving_member(assessment),
        "control_plane": (),
        "is_exact": is_exact,
        "is_kubernetes": False,
        "title": "record the holders of locks" if is_exact else "block the locks of clients other than Kubernetes",
        "why": "the member may have missed a handover, and a client that finds its old lock acts as the holder again",
    }


def _compared_members(assessment: Assessment) -> list[ComparedMember]:
    """Followers come first, because a snapshot adds load to its member."""
    return [
        _compared_member(member, is_current=_is_current(member, assessment))
        for member in sorted(assessment.members, key=lambda member: member.is_leader)
        if member.has_cluster_data and not member.is_rebootstrapped and member.revision is not None
    ]


def _serving_member(assessment: Assessment) -> ComparedMember | None:
    if any(_is_current(member, assessment) for member in assessment.members):
        return None
    verdicts = (MemberVerdict.HEALTHY, MemberVerdict.FOREIGN)
    serving = (member for member in assessment.members if member.is_live and member.verdict in verdicts)
    member = max(serving, key=lambda member: member.revision or 0, default=None)
    if member is None or (member.revision or 0) <= INITIAL_REVISION:
        return None
    return _compared_member(member, is_current=True)


def _is_current(member: MemberAssessment, assessment: Assessment) -> bool:
    return assessment.has_quorum and member.verdict is MemberVerdict.HEALTHY and assessment.regression is None


def _compared_member(member: MemberAssessment, *, is_current: bool) -> ComparedMember:
    can_stream = member.is_live and not (member.data is not None and member.data.is_lost_on_exit)
    return ComparedMember(
        name=member.name,
        node=member.node,
        endpoint=member.endpoint if can_stream else "",
        revision=member.revision or 0,
        is_current=is_current,
    )


def can_compare_after_stop(plan: Plan) -> bool:
    """Return whether the plan stops etcd, and the members' final data is small enough to be read during the downtime."""
    is_small = all(step.database_bytes <= _MAX_COMPARED_BYTES for step in plan.steps if isinstance(step, Preflight))
    return is_small and any(isinstance(step, StopEtcd) for step in plan.steps)


def with_comparison(
    plan: Plan, impact: WorkloadImpact, clients: ClientImpact, discarded: DiscardedWrites | None, *, advice: str
) -> Plan:
    reasons = (*plan.chosen.reasons, *filter(None, [advice]))
    chosen = plan.chosen.model_copy(update={"given_up": discarded, "reasons": reasons})
    workloads = impact.limited_to(MAX_PLAN_BYTES // 4) if plan.restores_kubernetes else None
    affected = clients if clients.may_have_leases or clients.changed else None
    return plan.model_copy(update={"chosen": chosen, "workloads": workloads, "clients": affected})


def partial_restore_hint(plan: Plan, discarded: DiscardedWrites) -> str:
    deletions = [row for row in discarded.kinds if row.comes_back]
    if deletions and not plan.restores_kubernetes:
        return hint(
            "you can restore deleted keys without rolling back the rest of the cluster:",
            ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
        )
    namespaces = (row.namespace for row in deletions if row.namespace and row.kind not in ("pods", "jobs"))
    if (namespace := next(namespaces, None)) is None:
        return ""
    return hint(
        "you can restore individual namespaces without rolling back the rest of the cluster:",
        restore_namespace_command(namespace),
    )


def deletable_nodes(plan: Plan) -> list[str]:
    """Return the Nodes that were removed after the restore point, except those of the recovered control plane."""
    step = plan.protection_step
    if step is None or step.is_exact or plan.workloads is None:
        return []
    kept = {machine.name for machine in step.control_plane}
    return [node.name for node in plan.workloads.unprevented(EffectCode.NODE_RETURNS) if node.name not in kept]


def with_deleted_nodes(plan: Plan, names: Sequence[str]) -> Plan:
    update = {"deleted_nodes": tuple(names)}
    steps = (step.model_copy(update=update) if isinstance(step, ProtectWorkloads) else step for step in plan.steps)
    return plan.model_copy(update={"steps": tuple(steps)})


def require_examined_leases(plan: Plan, actual: ClientImpact) -> None:
    """Raise an error if locks could return to their former holders, because the data can no longer be examined."""
    if plan.clients is not None and plan.clients.leased and not actual.is_examined:
        raise RecoveryError(
            f"cannot protect the keys with a lease: {actual.notes[0]}",
            next_step="No data was replaced. If the cause persists, abort the recovery and start again.",
        )
