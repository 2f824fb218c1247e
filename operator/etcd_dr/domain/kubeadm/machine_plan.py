"""Plans the steps that turn blank machines into kubeadm control-plane nodes.

If no node has survived, the first machine gets the restored data, and `kubeadm init` builds the control plane around
it. All other machines join with `kubeadm join`, one member at a time. The opposite order does not work: restoring over a new
cluster would discard everything that kubeadm has written to it.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from etcd_dr.domain.kubeadm.kubernetes_plan import await_api_servers
from etcd_dr.domain.kubeadm.steps import (
    AwaitNodes,
    CheckMachines,
    DeleteNodes,
    InitControlPlane,
    JoinControlPlane,
    KubeadmMachine,
    MarkNode,
    RecordNodes,
    RelaxWebhooks,
    RestoreWebhooks,
    UpdateEndpoint,
)
from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.assessment import MemberAssessment
from etcd_dr.domain.recovery.inspection.new_machines import lost_members, machine_name
from etcd_dr.domain.recovery.planning.step_list import StepList, step_id
from etcd_dr.domain.recovery.stored_steps import Step


def check_machines(
    plan: StepList,
    machines: Sequence[MemberAssessment],
    *,
    survivors: Sequence[MemberAssessment],
    donor: str,
    endpoint: str,
    files_snapshot_id: str = "",
    etcd_version: str | None = None,
) -> None:
    """Add the step that describes and checks the machines. `donor` is empty if the first machine starts the cluster."""
    if not machines:
        return
    pairs = plan.assessment.platform.inspection.pair_machines(plan.assessment)
    plan.add(
        CheckMachines,
        machines=[
            KubeadmMachine(
                node=machine.node,
                name=machine_name(machine),
                address=urlsplit(machine.launch.peer_urls[0]).hostname or "",
                replaces=pairs[machine.node],
            )
            for machine in machines
            if machine.launch is not None
        ],
        lost=[
            MachineName(name=m.name, addresses=tuple(dict.fromkeys(hosts_of(m)))) for m in lost_members(plan.assessment)
        ],
        kept=[MachineName(name=m.configured_name, addresses=tuple(dict.fromkeys(hosts_of(m)))) for m in survivors],
        donor=donor,
        files_snapshot_id=files_snapshot_id,
        endpoint=endpoint,
        etcd_version=etcd_version or plan.assessment.etcd_version or "",
    )


def init_control_plane(plan: StepList, node: str) -> None:
    """Add the steps that start Kubernetes on the first machine, whose etcd has been verified."""
    plan.add(InitControlPlane, node=node)
    plan.add(UpdateEndpoint, nodes=())
    plan.add(RecordNodes)
    plan.add_on_nodes(MarkNode, [node])  # The taint must exist before the scheduler gets its lease.
    await_api_servers(plan, [node])
    plan.add(DeleteNodes)


def delete_lost_nodes(plan: StepList) -> None:
    plan.add(RecordNodes)
    plan.start_phase()
    plan.add(DeleteNodes)


def join_machines(plan: StepList, machines: Sequence[MemberAssessment], *, overlaps: bool = False) -> None:
    """Add the joins. If they overlap, a join starts as soon as the previous member is a voter."""
    plan.start_phase()
    for machine in machines:
        if machine.launch is not None:
            peer_urls = machine.launch.peer_urls
            plan.add(JoinControlPlane, in_parallel=overlaps, node=machine.node, peer_urls=peer_urls)


def with_webhook_steps(planned: Sequence[Step]) -> tuple[Step, ...]:
    """Relax the webhooks from the first use of the API until the nodes are ready, if the plan has blank machines.

    The final snapshot follows, so that it has the original webhooks. Earlier steps keep their IDs.
    """
    if not any(isinstance(step, CheckMachines) for step in planned):
        return tuple(planned)
    first = next(s for s in planned if isinstance(s, InitControlPlane | UpdateEndpoint | RecordNodes))
    result: list[Step] = []
    added_phases = 0

    def append(step: Step, phase: int) -> None:
        result.append(step.model_copy(update={"id": step_id(len(result) + 1, type(step), dict(step)), "phase": phase}))

    for step in planned:
        if step is first:
            append(RelaxWebhooks(id="", phase=0), step.phase)
            added_phases += 1
        append(step, step.phase + added_phases)
        if isinstance(step, AwaitNodes):
            append(RestoreWebhooks(id="", phase=0), step.phase + added_phases + 1)
            added_phases += 2
    return tuple(result)
