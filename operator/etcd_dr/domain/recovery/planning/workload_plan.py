"""Adds the protection of workloads to a plan, and decides when their consequences need the user's consent."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from typing import Any

from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict
from etcd_dr.domain.recovery.data_loss.discarded_writes import DiscardedWrites
from etcd_dr.domain.recovery.execution.journal import MAX_PLAN_BYTES
from etcd_dr.domain.recovery.plan import Plan, api_server_nodes
from etcd_dr.domain.recovery.steps import ComparedMember, ProtectWorkloads
from etcd_dr.domain.workloads.impact import DATA_DESTRUCTION_CHECK, AffectedObject, EffectCode, WorkloadImpact
from etcd_dr.domain.workloads.summary import format_objects
from etcd_dr.errors import CheckFailed, RecoveryError
from etcd_dr.hints import ShellCommand, hint


def protection_fields(assessment: Assessment, nodes: Iterable[str], *, is_exact: bool) -> dict[str, Any]:
    """Return the fields of `ProtectWorkloads`. `nodes` are those on which the recovery starts etcd clients."""
    members = {member.node: member for member in assessment.members}
    control_plane = [
        MachineName(name=members[node].configured_name, addresses=tuple(dict.fromkeys(hosts_of(members[node]))))
        if node in members
        else MachineName(name=node, addresses=())
        for node in api_server_nodes(assessment, nodes)
    ]
    fields = {"members": _compared_members(assessment), "control_plane": control_plane, "is_exact": is_exact}
    return fields | ({"title": "record the effects on workloads"} if is_exact else {})


def _compared_members(assessment: Assessment) -> list[ComparedMember]:
    """Followers come first, because a snapshot adds load to its member."""
    compared = []
    for member in sorted(assessment.members, key=lambda member: member.is_leader):
        if not member.has_cluster_data or member.is_rebootstrapped or member.revision is None:
            continue
        can_stream = member.is_live and not (member.data is not None and member.data.is_lost_on_exit)
        is_serving = assessment.has_quorum and member.verdict is MemberVerdict.HEALTHY
        compared.append(
            ComparedMember(
                name=member.name,
                node=member.node,
                endpoint=member.endpoint if can_stream else "",
                revision=member.revision,
                is_current=is_serving and assessment.regression is None,
            )
        )
    return compared


def with_comparison(plan: Plan, impact: WorkloadImpact, discarded: DiscardedWrites, *, advice: str) -> Plan:
    reasons = (*plan.chosen.reasons, *filter(None, [advice]))
    chosen = plan.chosen.model_copy(update={"given_up": discarded, "reasons": reasons})
    workloads = impact.limited_to(MAX_PLAN_BYTES // 4) if plan.protection_step is not None else None
    return plan.model_copy(update={"chosen": chosen, "workloads": workloads})


def partial_restore_hint(plan: Plan, discarded: DiscardedWrites) -> str:
    deletions = [row for row in discarded.kinds if row.comes_back]
    if deletions and plan.protection_step is None:
        return hint(
            "you can restore deleted keys without rolling back the rest of the cluster:",
            ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
        )
    namespaces = (row.namespace for row in deletions if row.namespace and row.kind not in ("pods", "jobs"))
    if (namespace := next(namespaces, None)) is None:
        return ""
    return hint(
        "you can restore individual namespaces without rolling back the rest of the cluster:",
        ShellCommand(f"etcd-dr objects restore -n {shlex.quote(namespace)} --before-deletion"),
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


def require_no_destruction(plan: Plan) -> None:
    """Raise CheckFailed if a plan that nobody has reviewed would delete data outside etcd."""
    _raise_if_any(plan.workloads.destroyed if plan.workloads is not None else (), plan)


def require_confirmed_impact(plan: Plan, actual: WorkloadImpact) -> None:
    """Raise an error if the restore would now be more harmful than the confirmed plan has stated."""
    confirmed = plan.workloads or WorkloadImpact()
    _raise_if_any([affected for affected in actual.destroyed if affected not in confirmed.destroyed], plan)
    if actual.notes and (missing := _subjects(confirmed.edits) - _subjects(actual.edits)):
        edits = [edit for edit in confirmed.edits if _subjects([edit]) <= missing]
        raise RecoveryError(
            f"cannot make the confirmed changes to {format_objects(edits)}: {actual.notes[0]}",
            next_step="No data was replaced. If the cause persists, abort the recovery and start again.",
        )


def endangers_more(impact: WorkloadImpact, *, than: WorkloadImpact) -> bool:
    return bool(
        _subjects(impact.edits) - _subjects(than.edits) or _subjects(impact.destroyed) - _subjects(than.destroyed)
    )


def _subjects(objects: Iterable[AffectedObject]) -> set[tuple[str, ...]]:
    return {(affected.etcd_prefix, affected.resource, affected.namespace, affected.name) for affected in objects}


def _raise_if_any(destroyed: Sequence[AffectedObject], plan: Plan) -> None:
    if destroyed and DATA_DESTRUCTION_CHECK not in plan.ignored_checks:
        raise CheckFailed(
            f"after the restore, Kubernetes would delete {format_objects(destroyed)}, including any data outside etcd",
            subject=f"check {DATA_DESTRUCTION_CHECK}",
            next_step="Choose a restore point from before the deletion began. To accept the deletion, start again "
            f"with --ignore-check {DATA_DESTRUCTION_CHECK}.",
            context={"checks": DATA_DESTRUCTION_CHECK},
        )
