"""Determines what the steps of a plan do to a model cluster. The method's name and description are not consulted."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.plan import Plan
from model.truth import Backup, Data, Machine, Process, World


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
    assert all(world.machines[name].is_accessible for name in stopped | started), "the plan needs an inaccessible node"

    if placed := _nodes(plan, steps.PlaceData):
        assert plan.source is not None
        backup = backups[plan.source.name] if plan.source.kind == "snapshot" else None
        source = None if backup else world.machines[plan.source.name]
        data = backup.data if backup else source.database
        assert data is not None, "the plan uses an unreadable database"
        machines = dict.fromkeys(placed, Machine(data, Process.RUNNING))
        return Outcome(world.with_machines(machines), frozenset({data}), placed, backup)

    machines = {name: replace(world.machines[name], process=Process.STOPPED) for name in stopped}
    for name in started:
        machine = world.machines[name]
        if name in _nodes(plan, steps.SetDataAside):
            machines[name] = Machine(world.serving_data, Process.RUNNING)
        elif machine.can_start:
            machines[name] = replace(machine, process=Process.RUNNING, unflushed=0)
    after = world.with_machines(machines)
    if world.serving_data is not None:
        return Outcome(after, frozenset({world.serving_data}))
    running = [name for name, machine in after.machines.items() if machine.responds]
    return Outcome(after, frozenset(after.machines[name].log for name in after.possible_leaders(running)))


def _nodes(plan: Plan, kind: type[steps.PlanStep]) -> frozenset[str]:
    return frozenset(step.node for step in plan.steps if isinstance(step, kind))
