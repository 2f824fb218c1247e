"""States in a plan which API servers the recovery does not restart, and whether it verifies Kubernetes.

An API server that runs throughout a restore can serve objects that no longer exist (kubernetes/kubernetes#118501).
That does not block the recovery, because etcd must be recoverable without access to its clients.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import NodeEffect
from etcd_dr.domain.recovery.inspection.kubernetes_layout import node_hosts
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.hints import ShellCommand, hint

_NO_ACCESS = "the recovery has no access to the machine"
_LIST_NODES_HINT = (
    "To let etcd-dr restart an API server and verify Kubernetes, list its machine in addition to the etcd nodes, with "
    "--ssh-node ADDRESS or in control_plane.nodes."
)
_RESTART_HINT = hint(
    "Until then, they can use data from before the recovery. If they are static pods, run on each machine:",
    ShellCommand(
        "crictl ps -q --name '^kube-(apiserver|controller-manager|scheduler)$' | xargs -r timeout 60 crictl stop"
    ),
    "If they are systemd units, run:",
    ShellCommand("timeout 120 systemctl restart kube-apiserver kube-controller-manager kube-scheduler"),
    "If the addresses of the etcd members have changed, update --etcd-servers first.",
)


def with_api_server_coverage(plan: Plan, assessment: Assessment, *, is_stacked: bool = False) -> Plan:
    """Add the effects on separate API servers, and the warnings and tasks for those that the plan does not control.

    `is_stacked` is true if each API server uses only the etcd member on its own node.
    """
    if plan.expected is None:
        return plan
    fenced = {step.node for step in plan.steps if isinstance(step, steps.FenceWriters)}
    effects = [
        NodeEffect(node=node.node, effect=f"stop {API_SERVER}, then start it after etcd has been verified")
        for node in assessment.kubernetes.separate_nodes
        if node.node in fenced
    ]
    reasons = dict(_find_uncontrolled(assessment, fenced, replaced=plan.new_machines.values(), is_stacked=is_stacked))
    has_check = any(step.checks_kubernetes for step in plan.steps)
    is_unverified = assessment.kubernetes.has_data and not has_check

    warnings = []
    tasks = []
    gap = ""
    if reasons:
        names = ", ".join(reasons)
        gap = f"the plan does not restart {API_SERVER} on {names}"
        causes = [f"{name}: {reason}." for name, reason in reasons.items()]
        warnings.append(
            hint(
                f"the recovery cannot stop, restart or verify {API_SERVER} on {names}",
                *causes,
                "Stop these API servers before the recovery, or restart them immediately after it.",
                _access_hint(plan) if _NO_ACCESS in reasons.values() else "",
            )
        )
        task = f"Restart {API_SERVER}, kube-controller-manager and kube-scheduler on {names} now."
        tasks.append(hint(task, *causes, _RESTART_HINT))
    elif is_unverified and any(map(has_api_server, _all_nodes(assessment))):
        gap = f"etcd-dr verifies Kubernetes only if {API_SERVER} is a static pod"
    elif is_unverified:
        gap = "no API server was found"
        tasks.append(f"Restart every {API_SERVER} that uses this etcd cluster now, or it can serve outdated objects.")
        warnings.append(
            hint(
                f"the data belongs to Kubernetes, but {gap}, so the recovery does not restart or verify Kubernetes",
                f"Stop every {API_SERVER} before the recovery, or restart it immediately afterward.",
                _access_hint(plan),
            )
        )
    chosen = plan.chosen.model_copy(
        update={
            "effects": (*plan.chosen.effects, *effects),
            "warnings": (*plan.chosen.warnings, *warnings),
            "reasons": (*plan.chosen.reasons, *warnings),
        }
    )
    return plan.model_copy(update={"chosen": chosen, "afterwards": (*tasks, *plan.afterwards), "kubernetes_gap": gap})


def _access_hint(plan: Plan) -> str:
    return _LIST_NODES_HINT if get_platform(plan.platform).advice.accepts_new_nodes else ""


def _all_nodes(assessment: Assessment) -> list[NodeInspection]:
    return [*filter(None, (m.inspection for m in assessment.members)), *assessment.kubernetes.separate_nodes]


def has_api_server(node: NodeInspection | None) -> bool:
    return node is not None and node.report is not None and API_SERVER in node.report.writers


def _find_uncontrolled(
    assessment: Assessment, fenced: Collection[str], *, replaced: Collection[str], is_stacked: bool
) -> Iterator[tuple[str, str]]:
    """Yield the name of each machine whose API server may keep running, and the reason."""
    layout = assessment.kubernetes
    remaining = list(layout.registered)

    for node in layout.separate_nodes:
        remaining = [server for server in remaining if not server.is_on(node_hosts(node))]
        is_lost = node.report is None and assessment.declarations.get(node.node) is UserDeclaration.LOST
        if node.node not in fenced and not is_lost:
            yield node.node, layout.obstacles.get(node.node) or _describe_obstacle(node)

    for member in assessment.members:
        own = [server for server in layout.registered if server.is_on(_member_hosts(member))]
        remaining = [server for server in remaining if server not in own]
        is_gone = member.verdict is MemberVerdict.SAID_LOST or member.name in replaced or member.is_new_machine
        # In a stacked layout, the API server of an excluded member cannot reach the new cluster.
        if is_gone or is_stacked or (member.node in fenced and has_api_server(member.inspection)):
            continue
        if own or has_api_server(member.inspection):
            yield own[0].label if own else member.node, _describe_obstacle(member.inspection)

    for server in remaining:
        if not is_stacked or (server.has_lease and not server.had_member):
            yield server.label, _NO_ACCESS


def _member_hosts(member: MemberAssessment) -> set[str]:
    return {member.name, *hosts_of(member), *(node_hosts(member.inspection) if member.inspection else ())}


def _describe_obstacle(node: NodeInspection | None) -> str:
    if node is None:
        return _NO_ACCESS
    report = node.report
    if report is None:
        return node.node_state.failure.message.rstrip(".") if node.node_state.failure else _NO_ACCESS
    server = report.other_api_server or report.api_server
    if server is None:
        return f"etcd-dr found no {API_SERVER} that it can control on the node"
    if report.other_api_server is None and not report.is_api_server_only:
        return "the node has no member of the recovered cluster"
    return (
        f"its --etcd-servers ({', '.join(server.etcd_servers)}) lists no member of the recovered cluster. If that is a "
        f"proxy for this cluster, set control_plane.{'static_pod' if server.is_static_pod else 'systemd'}.writers"
    )
