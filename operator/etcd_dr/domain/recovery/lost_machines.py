"""The machines that the user has declared lost, and the consent that is needed to release all of their pods.

A declaration is about a member's data. The machine may only be partitioned, and may still run pods that write to their
volumes. Therefore:

- A pod without a claim, which Kubernetes would replace after five minutes, is replaced without further consent.
- Any other pod is released only if the user has confirmed that the machine is powered off. `--yes` does not confirm that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from etcd_dr.domain.nodes.discovery import routable_hosts
from etcd_dr.domain.nodes.node_objects import MachineName, NodeObject
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.text import singular_or_plural


def list_lost_machines(plan: Plan, lost_nodes: Collection[str] = ()) -> list[MachineName]:
    """Return the lost machines that can have pods. `lost_nodes` were declared lost after the plan was confirmed."""
    machines = {machine.name: machine for machine in plan.lost_machines}
    if get_platform(plan.platform).reporting.has_kubernetes_nodes(plan):
        for member in plan.facts.members:
            if member.node in lost_nodes:
                addresses = tuple(dict.fromkeys((member.node, *routable_hosts(member.peer_urls))))
                machines.setdefault(member.name, MachineName(name=member.name, addresses=addresses))
    return list(machines.values())


def machines_to_confirm(plan: Plan, lost_nodes: Collection[str] = (), current: PlanFacts | None = None) -> list[str]:
    """Return the names of the lost machines that the user must confirm as powered off.

    A member without a node is omitted. Users also declare such a member lost because it serves another cluster.

    A machine that still responds is omitted too. Its kubelet may have stopped reporting because its API server is down.
    `current` replaces the plan's facts for a declaration that is made later.
    """
    with_node = {member.name for member in plan.facts.members if member.node}
    responding = {member.node for member in (current or plan.facts).members if member.responds_without_access}
    may_be_off = with_node - {member.name for member in plan.facts.members if member.node in responding}
    return [machine.name for machine in list_lost_machines(plan, lost_nodes) if machine.name in may_be_off]


def power_off_statement(names: Sequence[str]) -> str:
    subject = f"{', '.join(names)} {singular_or_plural(len(names), 'is', 'are')}"
    return (
        f"You also confirm that {subject} powered off. StatefulSet pods and volumes then move to other nodes, which "
        "can corrupt their data if a lost machine is still running."
    )


def power_off_consents(names: Iterable[str]) -> frozenset[str]:
    """Return the values for `RecoveryPorts.consents`."""
    return frozenset(f"powered-off:{name}" for name in names)


def is_node_of(node: NodeObject, machine: MachineName) -> bool:
    """A name alone is not enough for a worker, because an external etcd member can have the name of another machine."""
    return node.is_at(machine) or (node.is_control_plane and node.name == machine.name)
