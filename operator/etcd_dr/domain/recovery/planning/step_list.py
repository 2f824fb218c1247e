"""Build the ordered steps of a recovery plan, including the sequences that several methods share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment
from etcd_dr.domain.recovery.plan import NewMember
from etcd_dr.domain.recovery.stored_steps import Step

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

    Each step is assigned an ID and a phase. The methods for the members of a running cluster use the etcd API. A
    platform that reaches the members through another API overrides them. Their `through` parameters list the running
    members that can handle a step's request.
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
        if member.id is not None:
            self.add(steps.RemoveMember, member=member.name, member_id=format_etcd_id(member.id))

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
        reason = {"why": why} if why else {}
        if not is_compacted:
            self._compact(**reason)
        leaders = {member.name for member in self.assessment.members if member.is_leader}
        for member in sorted(members, key=lambda m: m.name in leaders):
            self._defragment(member, **reason)

    def disarm(self, kinds: Sequence[str], *, through: Iterable[CurrentOrNewMember], why: str) -> None:
        self.add(steps.DisarmAlarms, alarms=kinds, why=why)

    def verify(self, serving: Sequence[CurrentOrNewMember], *, lowest_revision: int | None = None) -> None:
        self._verify(serving, self.assessment.min_expected_revision if lowest_revision is None else lowest_revision)

    def _compact(self, **fields: Any) -> None:
        self.add(steps.CompactHistory, **fields)

    def _defragment(self, member: CurrentOrNewMember, **fields: Any) -> None:
        if member.endpoint:
            self.add(steps.DefragmentMember, member=member.name, endpoint=member.endpoint, **fields)

    def _verify(self, serving: Sequence[CurrentOrNewMember], lowest_revision: int) -> None:
        endpoints = [member.endpoint for member in serving if member.endpoint]
        self.add(steps.VerifyCluster, endpoints=endpoints, lowest_revision=lowest_revision)
