"""Determines what the steps of a plan do to a model cluster. The method's name and description are not consulted."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from etcd_dr.domain.kubeadm.steps import CheckMachines, JoinControlPlane, PrepareMachine
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosBootstrap,
    TalosCopyData,
    TalosLeave,
    TalosReboot,
    TalosWipe,
)
from model.talos_order import check_step_order
from model.truth import ADDRESSES, Backup, Data, Machine, Process, World, majority

MACHINE_NAMES = {address: name for name, address in ADDRESSES.items()}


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
    started = _nodes(plan, steps.StartEtcd, TalosReboot)
    awaited = {MACHINE_NAMES[n] for step in plan.steps if isinstance(step, TalosAwaitMembers) for n in step.nodes}
    joined = _nodes(plan, JoinControlPlane)
    placed = _nodes(plan, steps.PlaceData, TalosBootstrap)
    if placed or world.serving_data is not None:  # A Talos node joins automatically.
        joined |= awaited - started
    used = (stopped | started | joined | placed) - world.spares
    assert all(world.machines[name].is_accessible for name in used), "the plan needs an inaccessible node"
    if world.is_talos:
        _check_wipes(plan, world, placed | joined)
    else:
        _check_blank_machines(plan, world)

    if placed:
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


def _check_wipes(plan: Plan, world: World, receivers: frozenset[str]) -> None:
    """Check that Talos' new members start empty, and that each wipe is announced and follows a copy of the data."""
    wiped = _nodes(plan, TalosWipe)
    with_data = {name for name, machine in world.machines.items() if machine.log is not None}
    announced = {MACHINE_NAMES[effect.node] for effect in plan.chosen.effects if "wipe the" in effect.effect}
    leaving = {MACHINE_NAMES[effect.node] for effect in plan.chosen.effects if "leave the cluster" in effect.effect}
    assert _nodes(plan, TalosLeave) == leaving, "the steps and the description disagree on who leaves"
    assert not leaving or world.serving_data is not None, "a member cannot leave without quorum"
    assert receivers & with_data <= wiped, "a new member keeps its old data"
    assert wiped <= receivers & (announced | leaving), "a wipe is needless or not announced"
    assert wiped & with_data <= _nodes(plan, TalosCopyData), "data is wiped without a copy"
    assert _nodes(plan, TalosApplyConfig) == receivers & world.blank_machines
    if _nodes(plan, TalosBootstrap) and world.serving_data is not None:
        assert wiped == receivers, "an empty node can join the old cluster and keep it alive"
    check_step_order(plan)


def _check_blank_machines(plan: Plan, world: World) -> None:
    """Check that kubeadm sets up only blank machines, after they were checked and before etcd is used on them."""
    founders = _nodes(plan, PrepareMachine)
    set_up = founders | _nodes(plan, JoinControlPlane)
    assert set_up <= world.blank_machines, "kubeadm runs on a machine that is in use"
    for kind in (steps.StopEtcd, steps.SetDataAside, steps.PlaceData, steps.StartEtcd):
        assert _nodes(plan, kind) & world.blank_machines <= founders, "the plan needs etcd on a blank machine"
    if not set_up:
        return

    [check] = [step for step in plan.steps if isinstance(step, CheckMachines)]
    assert {machine.node for machine in check.machines} == set_up
    changes = (steps.RemoveMember, steps.SetDataAside, steps.PlaceData, PrepareMachine, JoinControlPlane)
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
        if isinstance(step, steps.RemoveMemberStep):
            was_running = voters.pop(step.member, False)
            assert not was_running or step.member in _nodes(plan, TalosWipe), "a running member is removed"
        elif isinstance(step, TalosWipe | TalosApplyConfig):
            assert MACHINE_NAMES[step.node] not in voters, "an empty node starts while its old member is still listed"
        elif isinstance(step, TalosAwaitMembers):
            voters |= {MACHINE_NAMES[node]: True for node in step.nodes}
        elif isinstance(step, JoinControlPlane):
            assert step.node not in voters, "a blank machine joins while its old member is still listed"
            voters[step.node] = True


def _nodes(plan: Plan, *kinds: type[steps.PlanStep]) -> frozenset[str]:
    return frozenset(MACHINE_NAMES.get(step.node, step.node) for step in plan.steps if isinstance(step, kinds))
