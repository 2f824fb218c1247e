"""Determines what the steps of a plan do to a model cluster. The method's name and description are not consulted."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from model.truth import Backup, Data, Machine, Process, World, majority


@dataclass(frozen=True)
class Outcome:
    """The state after a plan has run.

    `possible_data` has the data that the cluster may serve, depending on the election. It is empty if the cluster does
    not get a leader. `new_members` is empty unless the plan has created a new cluster.
    """

    world: World
    possible_data: frozenset[Data]
    new_members: frozenset[str] = frozenset()
    backup: Backup | None = None


def run(plan: Plan, world: World, backups: Mapping[str, Backup]) -> Outcome:
    stopped = _nodes(plan, steps.StopEtcd)
    started = _nodes(plan, steps.StartEtcd)
    joined = _nodes(plan, steps.JoinControlPlane)
    used = (stopped | started | joined) - world.spares
    assert all(world.machines[name].is_accessible for name in used), "the plan needs an inaccessible node"
    _check_blank_machines(plan, world)

    if placed := _nodes(plan, steps.PlaceData):
        assert plan.source is not None
        backup = backups[plan.source.name] if plan.source.kind == "snapshot" else None
        source = None if backup else world.machines[plan.source.name]
        data = backup.data if backup else source.database
        assert data is not None, "the plan uses an unreadable database"
        members = placed | joined
        machines = dict.fromkeys(members - world.spares, Machine(data, Process.RUNNING))
        return Outcome(world.with_machines(machines), frozenset({data}), members, backup)

    machines = {name: replace(world.machines[name], process=Process.STOPPED) for name in stopped}
    for name in started:
        machine = world.machines[name]
        if name in _nodes(plan, steps.SetDataAside):
            machines[name] = Machine(world.serving_data, Process.RUNNING)
        elif machine.can_start:
            machines[name] = replace(machine, process=Process.RUNNING, unflushed=0)
    if joined:
        _check_join_keeps_quorum(plan, world)
        machines |= dict.fromkeys(joined - world.spares, Machine(world.serving_data, Process.RUNNING))
    after = world.with_machines(machines)
    if world.serving_data is not None:
        return Outcome(after, frozenset({world.serving_data}))
    running = [name for name, machine in after.machines.items() if machine.responds]
    return Outcome(after, frozenset(after.machines[name].log for name in after.possible_leaders(running)))


def _check_blank_machines(plan: Plan, world: World) -> None:
    """Check that kubeadm sets up only blank machines, after they were checked and before etcd is used on them."""
    founders = _nodes(plan, steps.PrepareMachine)
    set_up = founders | _nodes(plan, steps.JoinControlPlane)
    assert set_up <= world.blank_machines, "kubeadm runs on a machine that is in use"
    for kind in (steps.StopEtcd, steps.SetDataAside, steps.PlaceData, steps.StartEtcd):
        assert _nodes(plan, kind) & world.blank_machines <= founders, "the plan needs etcd on a blank machine"
    if not set_up:
        return

    [check] = [step for step in plan.steps if isinstance(step, steps.CheckMachines)]
    assert {machine.node for machine in check.machines} == set_up
    changes = (steps.RemoveMember, steps.SetDataAside, steps.PlaceData, steps.PrepareMachine, steps.JoinControlPlane)
    assert all(check.phase < step.phase for step in plan.steps if isinstance(step, changes))
    others = [name for name, machine in world.machines.items() if machine.is_accessible and not machine.is_blank]
    if founders:
        assert not others, "kubeadm creates a second control plane next to a surviving node"
    else:
        assert check.donor in others, "the files come from a node that does not have them"


def _check_join_keeps_quorum(plan: Plan, world: World) -> None:
    """Check that the running cluster has quorum before and after each change of its membership."""
    voters = {name: machine.process is Process.RUNNING for name, machine in world.voters.items()}
    for step in plan.steps:
        assert sum(voters.values()) >= majority(len(voters)), f"there is no quorum before {step.id}"
        if isinstance(step, steps.RemoveMember):
            assert not voters.pop(step.member, False), "a running member is removed"
        elif isinstance(step, steps.JoinControlPlane):
            assert step.node not in voters, "a blank machine joins while its old member is still listed"
            voters[step.node] = True


def _nodes(plan: Plan, kind: type[steps.PlanStep]) -> frozenset[str]:
    return frozenset(step.node for step in plan.steps if isinstance(step, kind))
