"""Build the ordered steps of a recovery plan, including the sequences that several methods share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, get_args

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment
from etcd_dr.domain.recovery.plan import NewMember

WHY_NO_PAUSE = "after an outage, the kubelet waits up to 5 minutes before it restarts kube-apiserver"
_WHY_ASK_AGAIN = (
    "the kubelet's cache predates the recovery. Without a restart, the kubelet retries the connection only every 30 s"
)
_AHEAD_SECONDS = 30.0
_READY_SECONDS = 240.0
_WORKS_SECONDS = 300.0
PlacedMember = MemberAssessment | NewMember
"""A member of either the current cluster or the new cluster."""


class StepList(list[steps.Step]):
    """Builds a plan's list of steps, assigning IDs and phases and selecting each step's variant for the platform.

    If `takes_snapshots` is false, snapshot steps are omitted. Methods with a `through` parameter send their request to
    one of those members, which must be running.
    """

    def __init__(self, assessment: Assessment, *, saves: bool = True) -> None:
        super().__init__()
        self.assessment = assessment
        self._saves = saves
        self._phase = 0

    def begin_phase(self) -> None:
        """Start a new phase, unless the current phase is still empty."""
        if any(step.phase == self._phase for step in self):
            self._phase += 1

    def add(self, step: type[steps.Step], *, beside: bool = False, **fields: Any) -> None:
        """Append a step, dropping any fields that belong to the variant for another platform.

        Texts that are not specified use the class defaults. If `in_parallel` is true, the step joins the current phase
        even if its type normally starts a new phase.
        """
        if not (step.shares_phase or beside):
            self.begin_phase()

        kinds = get_args(step.model_fields["kind"].annotation)
        if self.assessment.is_talos:
            kind = kinds[-1]
            unused_fields = step.of_etcd
        else:
            kind = kinds[0]
            unused_fields = step.of_talos
        fields = {name: value for name, value in fields.items() if name not in unused_fields}
        parts = (f"{len(self) + 1:02d}", kind, fields.get(step.named_after))
        self.append(step(id="-".join(filter(None, parts)), kind=kind, phase=self._phase, **fields).with_texts())

    def add_on_nodes(
        self, step: type[steps.Step], nodes: Iterable[str], *, beside: bool = False, **fields: Any
    ) -> None:
        """Append the step once for each node. The steps start a new phase unless `in_parallel` is true."""
        if not beside:
            self.begin_phase()
        for node in nodes:
            self.add(step, node=node, **fields)

    def take_snapshot(self, *, beside: bool = False, **fields: Any) -> None:
        if self._saves:
            self.add(steps.TakeSnapshot, beside=beside, **fields)

    def add_by_hand(self, instructions: Iterable[str]) -> None:
        """Append a manual step for each instruction. The prefix `NODE: ` assigns an instruction to a node."""
        nodes = {name for member in self.assessment.members for name in (member.node, member.name)}
        for instruction in instructions:
            node, _, rest = instruction.partition(": ")
            if node in nodes:
                self.add(steps.ByHand, node=node, instruction=rest)
            else:
                self.add(steps.ByHand, node="", instruction=instruction)

    # Steps for the members of a running cluster

    def remove_member(self, member: MemberAssessment, *, through: Iterable[PlacedMember]) -> None:
        """Add a step that removes the member, if it is in the member list."""
        if member.id is not None:
            self.add(steps.RemoveMember, member=member.name, member_id=id_text(member.id), via=_nodes(through))

    def make_room(self, members: Sequence[PlacedMember], *, is_compacted: bool = False) -> None:
        """Add steps that free database space on all members and then disarm the NOSPACE alarm.

        The order matters, because a member whose database is still full raises the alarm again on the next write.
        """
        self.free_space(members, is_compacted=is_compacted)
        self.disarm(
            ["NOSPACE"],
            through=members,
            why="space has been freed, but etcd rejects all writes until the alarm is disarmed",
        )

    def free_space(self, members: Sequence[PlacedMember], *, is_compacted: bool = False, why: str = "") -> None:
        """Add steps that compact the keyspace and defragment one member at a time, with the leader last."""
        on_talos = self.assessment.is_talos
        reason: dict[str, Any] = {"why": why} if why else {}
        if not is_compacted:
            self.add(steps.CompactHistory, **({} if on_talos else reason))
        leaders = {member.name for member in self.assessment.members if member.is_leader}
        for member in sorted(members, key=lambda m: m.name in leaders):
            if on_talos:
                self.add(steps.DefragmentMember, node=member.node, member=member.name, **reason)
            elif member.endpoint:
                self.add(steps.DefragmentMember, member=member.name, endpoint=member.endpoint, **reason)

    def disarm(self, kinds: Sequence[str], *, through: Iterable[PlacedMember], why: str) -> None:
        self.add(steps.DisarmAlarms, alarms=kinds, kinds=kinds, via=_nodes(through), why=why)

    def verify(self, serving: Sequence[PlacedMember], *, lowest_revision: int | None = None) -> None:
        """Add a step that verifies the running members. `lowest_revision` defaults to the current revision."""
        lowest = self.assessment.lowest_live_revision if lowest_revision is None else lowest_revision
        endpoints = [member.endpoint for member in serving if member.endpoint]
        self.add(steps.VerifyCluster, endpoints=endpoints, nodes=_nodes(serving), lowest_revision=lowest)

    # Steps that start and test Kubernetes, if a kubelet runs the control plane. The wait for the API servers runs in
    # parallel with the snapshot of the new data, because they are independent.

    def start_ahead(self, nodes: Sequence[str]) -> None:
        """Add a step that starts the first node's API server before the others, if there are several nodes."""
        if len(nodes) > 1:
            self.add(steps.StartAhead, node=nodes[0], deadline_seconds=_AHEAD_SECONDS)

    def await_api_servers(self, nodes: Sequence[str]) -> None:
        """Add a phase that waits for the kube-apiserver on each node."""
        if nodes:
            self.add_on_nodes(steps.AwaitApiServer, nodes, deadline_seconds=_READY_SECONDS)

    def restart_kubelets(self, nodes: Sequence[str], *, why: str = _WHY_ASK_AGAIN) -> None:
        """Add a phase that restarts the kubelets.

        Before the API servers start, a restart resets the container crash backoff. After they start, a restart resets
        the kubelet's reconnection backoff.
        """
        if nodes:
            self.add_on_nodes(steps.RestartKubelet, nodes, why=why)

    def try_out(self, nodes: Sequence[str]) -> None:
        """Add the final phases, which run a test pod and wait for all nodes, using the first node's API server."""
        if nodes:
            self.begin_phase()
            self.add(steps.VerifyKubernetes, nodes=nodes, deadline_seconds=_WORKS_SECONDS)
        self.await_nodes(nodes)

    def await_nodes(self, nodes: Sequence[str]) -> None:
        if nodes:
            self.add(steps.AwaitNodes, nodes=nodes, deadline_seconds=_WORKS_SECONDS)


def _nodes(members: Iterable[PlacedMember]) -> list[str]:
    return [member.node for member in members if member.node]
