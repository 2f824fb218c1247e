"""Build the ordered steps of a recovery plan, including the sequences that several methods share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    RestartKubelet,
    StartFirstApiServer,
    VerifyKubernetes,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment
from etcd_dr.domain.recovery.plan import NewMember
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.talos.steps import (
    TalosCompactHistory,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosRemoveMember,
    TalosVerifyCluster,
)

KUBELET_BACKOFF_REASON = "after an outage, the kubelet waits up to 5 minutes before it restarts kube-apiserver"
_KUBELET_RECONNECT_REASON = (
    "the kubelet's cache predates the recovery. Without a restart, the kubelet retries the connection only every 30 s"
)
_FIRST_API_SERVER_TIMEOUT_SECONDS = 30.0
_API_SERVER_TIMEOUT_SECONDS = 240.0
_KUBERNETES_TIMEOUT_SECONDS = 300.0
CurrentOrNewMember = MemberAssessment | NewMember


def step_id(number: int, step: type[Step], fields: Mapping[str, Any]) -> str:
    parts = (f"{number:02d}", step.model_fields["kind"].default, fields.get(step.id_suffix_field))
    return "-".join(filter(None, parts))


def insert_steps(planned: Sequence[Step], added: Sequence[tuple[int, Step]]) -> tuple[Step, ...]:
    """Return all steps in order, with new IDs and phases.

    Each added step comes with the phase before which it runs. Those of one kind before the same phase share a phase.
    """
    kinds = list(dict.fromkeys(step.kind for _, step in added))
    positions = [((phase, kinds.index(step.kind)), step.with_formatted_texts()) for phase, step in added]
    positions += [((step.phase, len(kinds)), step) for step in planned]
    positions.sort(key=lambda pair: pair[0])
    phases = {position: number for number, position in enumerate(sorted({position for position, _ in positions}))}
    return tuple(
        step.model_copy(update={"id": step_id(number, type(step), dict(step)), "phase": phases[position]})
        for number, (position, step) in enumerate(positions, start=1)
    )


class StepList(list[Step]):
    """Builds the list of steps for a recovery plan.

    Each step is assigned an ID and a phase. The methods for the members of a running cluster choose the step for the
    cluster's platform. Their `through` parameters list the running members that can handle a step's request.
    """

    def __init__(self, assessment: Assessment, *, takes_snapshots: bool = True) -> None:
        super().__init__()
        self.assessment = assessment
        self._takes_snapshots = takes_snapshots
        self._phase = 0

    def start_phase(self) -> None:
        if any(step.phase == self._phase for step in reversed(self)):
            self._phase += 1

    def add(self, step: type[Step], *, in_parallel: bool = False, **fields: Any) -> None:
        """Append a step to the plan.

        If `in_parallel` is true, the step is always added to the current phase instead of starting a new phase.
        """
        if not (step.shares_phase or in_parallel):
            self.start_phase()

        self.append(step(id=step_id(len(self) + 1, step, fields), phase=self._phase, **fields).with_formatted_texts())

    def add_on_nodes(self, step: type[Step], nodes: Iterable[str], *, in_parallel: bool = False, **fields: Any) -> None:
        if not in_parallel:
            self.start_phase()
        for node in nodes:
            self.add(step, node=node, **fields)

    def take_snapshot(self, *, in_parallel: bool = False, **fields: Any) -> None:
        if self._takes_snapshots:
            self.add(steps.TakeSnapshot, in_parallel=in_parallel, **fields)

    def add_manual_steps(self, instructions: Iterable[str]) -> None:
        """Append a manual step for each instruction. The prefix `NODE: ` assigns an instruction to a node."""
        nodes = {name for member in self.assessment.members for name in (member.node, member.name)}
        for instruction in instructions:
            node, _, rest = instruction.partition(": ")
            if node in nodes:
                self.add(steps.ManualStep, node=node, instruction=rest)
            else:
                self.add(steps.ManualStep, node="", instruction=instruction)

    # Steps for the members of a running cluster

    def remove_member(self, member: MemberAssessment, *, through: Iterable[CurrentOrNewMember]) -> None:
        if member.id is None:
            return
        member_id = format_etcd_id(member.id)
        if self.assessment.is_talos:
            self.add(TalosRemoveMember, member=member.name, member_id=member_id, via=_node_names(through))
        else:
            self.add(steps.RemoveMember, member=member.name, member_id=member_id)

    def clear_nospace_alarm(self, members: Sequence[CurrentOrNewMember], *, is_compacted: bool = False) -> None:
        """Add steps that free database space on all members and then disarm the NOSPACE alarm.

        The order matters, because a member whose database is still full raises the alarm again on the next write.
        """
        self.free_space(members, is_compacted=is_compacted)
        self.disarm(
            ["NOSPACE"],
            through=members,
            why="space has been freed, but etcd rejects all writes until the alarm is disarmed",
        )

    def free_space(self, members: Sequence[CurrentOrNewMember], *, is_compacted: bool = False, why: str = "") -> None:
        """Add steps that compact the keyspace and defragment one member at a time, with the leader last."""
        on_talos = self.assessment.is_talos
        reason: dict[str, Any] = {"why": why} if why else {}
        if not is_compacted:
            if on_talos:
                self.add(TalosCompactHistory)
            else:
                self.add(steps.CompactHistory, **reason)
        leaders = {member.name for member in self.assessment.members if member.is_leader}
        for member in sorted(members, key=lambda m: m.name in leaders):
            if on_talos:
                self.add(TalosDefragmentMember, node=member.node, member=member.name, **reason)
            elif member.endpoint:
                self.add(steps.DefragmentMember, member=member.name, endpoint=member.endpoint, **reason)

    def disarm(self, kinds: Sequence[str], *, through: Iterable[CurrentOrNewMember], why: str) -> None:
        if self.assessment.is_talos:
            self.add(TalosDisarmAlarms, kinds=kinds, via=_node_names(through), why=why)
        else:
            self.add(steps.DisarmAlarms, alarms=kinds, why=why)

    def verify(self, serving: Sequence[CurrentOrNewMember], *, lowest_revision: int | None = None) -> None:
        lowest = self.assessment.min_expected_revision if lowest_revision is None else lowest_revision
        if self.assessment.is_talos:
            self.add(TalosVerifyCluster, nodes=_node_names(serving), lowest_revision=lowest)
        else:
            endpoints = [member.endpoint for member in serving if member.endpoint]
            self.add(steps.VerifyCluster, endpoints=endpoints, lowest_revision=lowest)

    # Steps that start and test Kubernetes, if a kubelet runs the control plane. The wait for the API servers runs in
    # parallel with the snapshot of the new data, because they are independent.

    def start_first_api_server(self, nodes: Sequence[str]) -> None:
        if len(nodes) > 1:
            self.add(StartFirstApiServer, node=nodes[0], deadline_seconds=_FIRST_API_SERVER_TIMEOUT_SECONDS)

    def await_api_servers(self, nodes: Sequence[str]) -> None:
        if nodes:
            self.add_on_nodes(AwaitApiServer, nodes, deadline_seconds=_API_SERVER_TIMEOUT_SECONDS)

    def restart_kubelets(self, nodes: Sequence[str], *, why: str = _KUBELET_RECONNECT_REASON) -> None:
        """Add a phase that restarts the kubelets on the given nodes.

        Restarting a kubelet before the API servers start resets its backoff for crashed containers. Restarting it after
        they start resets its backoff for reconnecting to the API server.
        """
        if nodes:
            self.add_on_nodes(RestartKubelet, nodes, why=why)

    def verify_kubernetes(self, nodes: Sequence[str], *, in_parallel: bool = False) -> None:
        if nodes:
            if not in_parallel:
                self.start_phase()
            self.add(VerifyKubernetes, in_parallel=True, nodes=nodes, deadline_seconds=_KUBERNETES_TIMEOUT_SECONDS)
        self.await_nodes(nodes)

    def await_nodes(self, nodes: Sequence[str]) -> None:
        if nodes:
            self.add(AwaitNodes, nodes=nodes, deadline_seconds=_KUBERNETES_TIMEOUT_SECONDS)


def _node_names(members: Iterable[CurrentOrNewMember]) -> list[str]:
    return [member.node for member in members if member.node]
