"""Finds the nodes that have stopped responding during a recovery, and checks the user's declarations about them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from etcd_dr.concurrency import run_all
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.execution.lost_nodes import (
    WAIT_FOR_NODES_HINT,
    abort_command,
    find_resume_obstacle,
    find_silent_members,
    is_silent,
    lost_nodes_hint,
    node_of,
    resolve_node_names,
)
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.errors import EtcdDrError, NodeError, RecoveryError, StepFailed, UsageError
from etcd_dr.hints import hint
from etcd_dr.ports.control_plane import Node
from etcd_dr.workflows.recovery.execution.gate import ReadPlanFacts
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts


def inspect_nodes(names: Collection[str], ports: RecoveryPorts) -> dict[str, NodeReport | NodeError]:
    """Inspect those of the nodes that have a shell."""

    def inspect(node: Node) -> NodeReport | NodeError:
        try:
            return node.inspect(deadline=ports.limits.node_deadline)
        except NodeError as error:
            return error

    nodes = [node for node in ports.control_plane.nodes if node.name in names] if ports.control_plane else []
    results = run_all(inspect, nodes, limit=ports.limits.parallel_steps)
    return {node.name: result for node, result in zip(nodes, results, strict=True)}


def data_by_node(reports: Mapping[str, NodeReport | NodeError]) -> dict[str, DataState]:
    return {name: r.data for name, r in reports.items() if isinstance(r, NodeReport) and r.data is not None}


def find_silent_nodes(plan: Plan, ports: RecoveryPorts, current: PlanFacts) -> list[str]:
    """Return the nodes of the plan that could be declared lost, including those that have only an API server."""
    without_member = set(plan.required_nodes) - {member.node for member in current.members}
    others = [name for name, result in inspect_nodes(without_member, ports).items() if isinstance(result, NodeError)]
    return [*find_silent_members(plan, current), *others]


def check_declarations(names: Sequence[str], plan: Plan, ports: RecoveryPorts, current: PlanFacts) -> tuple[str, ...]:
    """Return the nodes for the names in `--assume-lost`. Raises UsageError if a name is unknown or a node responds."""
    nodes = resolve_node_names(plan, names)
    responding = {node_of(member) for member in current.members if not is_silent(member)}
    reports = inspect_nodes(set(nodes) - {member.node for member in current.members}, ports)
    responding |= {name for name, result in reports.items() if isinstance(result, NodeReport)}
    if contradicted := [node for node in nodes if node in responding]:
        raise UsageError(
            "a node that responds cannot be declared lost",
            subject=", ".join(contradicted),
            next_step="Nothing was changed. Run the command without --assume-lost for this node. To continue without "
            "the machine, switch it off first.",
        )
    return nodes


def check_resume(
    position: RecoveryPosition, ports: RecoveryPorts, read_facts: ReadPlanFacts, assume_lost: Sequence[str]
) -> list[str]:
    """Return all lost nodes. Raises RecoveryError if the newly declared ones keep the recovery from finishing."""
    lost = list(position.progress.lost_nodes)
    if not assume_lost:
        return lost
    current = read_facts()
    lost = list(dict.fromkeys([*lost, *check_declarations(assume_lost, position.plan, ports, current)]))
    if obstacle := find_resume_obstacle(position, lost, current):
        raise RecoveryError(
            f"cannot continue without {', '.join(lost)}, because {obstacle}",
            subject=f"recovery {position.plan.recovery_id}",
            next_step=hint("Nothing was changed. End the recovery:", abort_command(position, lost)),
        )
    return lost


def advise_on_silent_nodes(execution: RecoveryExecution, read_facts: ReadPlanFacts) -> str:
    """Return the commands that lead on without the nodes that do not respond, or an empty string if all respond.

    The nodes are observed, because a step can also fail on another node, or while it waits for the cluster.
    """
    position = execution.position
    with suppress(EtcdDrError):  # The caller's error has the usual commands.
        current = read_facts()
        silent = find_silent_nodes(execution.plan, execution.ports, current)
        if undeclared := [node for node in silent if node not in position.progress.lost_nodes]:
            return hint(lost_nodes_hint(position, undeclared, current), WAIT_FOR_NODES_HINT)
    return ""


@contextmanager
def advising_on_silent_nodes(execution: RecoveryExecution, read_facts: ReadPlanFacts) -> Iterator[None]:
    try:
        yield
    except StepFailed as error:
        error.next_step = hint(advise_on_silent_nodes(execution, read_facts), error.next_step)
        raise
