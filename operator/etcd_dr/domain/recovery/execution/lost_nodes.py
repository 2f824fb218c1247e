"""The rules for nodes that are declared lost after a plan was confirmed.

- As during planning, only a node that cannot be inspected and whose member does not respond can be declared lost.
- The executor runs the plan without these nodes (`without_nodes`), so that no step needs to know about them.
- The member of a lost node stays in the member list. If it returns with the new data, it catches up. If it returns with
  the old data, the new cluster rejects it, and it has no quorum.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence, Set
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.plan import ExpectedMember, MemberFact, Plan, PlanFacts
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint

WAIT_FOR_NODES_HINT = "Otherwise, wait for the nodes, or restore access to them, before you continue."
_UNINSPECTED = (MemberVerdict.UNKNOWN, MemberVerdict.SAID_INTACT, MemberVerdict.SAID_LOST)
_WITH_INTACT_DATA = (MemberVerdict.ANSWERS, MemberVerdict.DOWN)
_NODE_LISTS = ("nodes", "others", "via")
"""The fields in which steps list the nodes that they wait for, check or send their requests to."""
_NODE_MAPS = ("node_bytes_needed", "peer_addresses")


def node_of(member: MemberFact) -> str:
    """Return the name under which a member is declared lost. A member without a configured node has only its own."""
    return member.node or member.name


def resolve_node_names(plan: Plan, names: Sequence[str]) -> tuple[str, ...]:
    """Return the node of each member or node name. Raises UsageError if the plan does not know a name."""
    nodes = {member.name: node_of(member) for member in plan.facts.members if member.name}
    nodes |= {node: node for node in (*map(node_of, plan.facts.members), *plan.required_nodes)}
    if unknown := [name for name in names if name not in nodes]:
        raise UsageError(
            f"unknown member or node (known names: {', '.join(sorted(nodes)) or 'none'})",
            subject=", ".join(unknown),
            next_step="Specify one of these names with --assume-lost.",
        )
    return tuple(dict.fromkeys(nodes[name] for name in names))


def find_silent_members(plan: Plan, current: PlanFacts) -> list[str]:
    """Return the nodes that the plan relies on, that cannot be inspected, and whose members do not respond."""
    absent = {MemberVerdict.UNKNOWN, MemberVerdict.SAID_LOST}
    relied_on = {node_of(member) for member in plan.facts.members if member.verdict not in absent}
    silent = (node_of(member) for member in current.members if is_silent(member))
    # A machine has no etcd settings while it is being set up, so only a failed connection counts.
    return [
        node
        for node in silent
        if node in relied_on and (node not in plan.new_machines or node in current.access_problems)
    ]


def is_silent(member: MemberFact) -> bool:
    return member.data == "unseen" and member.verdict in _UNINSPECTED


def may_be_serving(current: PlanFacts) -> bool:
    return current.standing in (QuorumStatus.HELD, QuorumStatus.CANNOT_TELL)


def has_intact_majority(facts: PlanFacts, *, without: Collection[str]) -> bool:
    """Return whether the members that have their data are a quorum, apart from those on the given nodes."""
    members = [member for member in facts.members if member.verdict != MemberVerdict.LEARNER]
    voters = [member for member in members if member.peer_urls] or members
    intact = [member for member in voters if member.verdict in _WITH_INTACT_DATA and node_of(member) not in without]
    return len(intact) >= quorum_size(len(voters))


def find_resume_obstacle(position: RecoveryPosition, lost: Collection[str], current: PlanFacts) -> str:
    """Return why the other nodes cannot complete the plan, or an empty string if they can."""
    plan = position.plan
    if position.progress.state is RecoveryState.ABORTING:
        return "the recovery is being aborted"
    if not lost:
        return ""
    pending = position.pending
    if any(isinstance(step, steps.FetchSurvivor) and {step.node, step.wal_node} & {*lost} for step in pending):
        return "the data for the new cluster has not been copied from there yet"
    installing = {step.node for step in plan.steps if step.installed_member}
    if installing and installing <= {*lost} and not position.is_verified and not current.has_quorum:
        return "the new cluster was to start there"
    if plan.expected is not None and any(_forms_cluster(step) for step in pending):
        remaining = [member for member in plan.expected.members if member.node not in lost]
        if len(remaining) < quorum_size(len(plan.expected.members)):
            return f"the new cluster would have no quorum ({len(remaining)} of {len(plan.expected.members)} members)"
    elif not current.has_quorum and not has_intact_majority(current, without=lost):
        return "the remaining members have no quorum"
    if plan.method is RecoveryMethod.REPLACE and not position.is_verified:
        if any(step.node in lost for step in plan.steps if step.removes_data):
            return "the plan replaces the member on a lost node"
        if any(map(_changes_members, pending)):
            return "etcd does not allow adding a member while a voting member is unreachable"
    remaining_steps = without_nodes(plan, position.progress, lost).steps
    needing = (step for step in remaining_steps if step.node not in lost and step.id not in position.progress.done)
    return next((f"a step needs every node ({s.title})" for s in needing if {*s.affected_nodes} & {*lost}), "")


def _forms_cluster(step: steps.PlanStep) -> bool:
    return bool(step.installed_member) or isinstance(step, steps.StartEtcd)


def _changes_members(step: steps.PlanStep) -> bool:
    return (
        isinstance(step, steps.RemoveMemberStep | steps.AddLearner) or step.removes_data or bool(step.joining_peer_urls)
    )


def resume_command(position: RecoveryPosition, lost: Sequence[str]) -> ShellCommand:
    return ShellCommand(f"etcd-dr recover resume {position.plan.recovery_id}{_lost_flags(position, lost)}")


def abort_command(position: RecoveryPosition, lost: Sequence[str]) -> ShellCommand:
    return ShellCommand(f"etcd-dr recover abort {position.plan.recovery_id}{_lost_flags(position, lost)}")


def _lost_flags(position: RecoveryPosition, lost: Sequence[str]) -> str:
    """The nodes that the journal already lists as lost need no option."""
    return format_flags({"--assume-lost": [node for node in lost if node not in position.progress.lost_nodes]})


def lost_nodes_hint(position: RecoveryPosition, silent: Sequence[str], current: PlanFacts) -> str:
    """Return the commands that lead on if the silent nodes never return. The first command is the best choice.

    The caller must add the commands for the case that they return.
    """
    lost = list(dict.fromkeys([*position.progress.lost_nodes, *silent]))
    names = ", ".join(silent)
    condition = (
        f"{names} {singular_or_plural(len(silent), 'does', 'do')} not respond. Do not declare a machine lost that is "
        f"only restarting or briefly unreachable. If {names} {singular_or_plural(len(silent), 'is', 'are')} "
        "permanently lost or will stay switched off"
    )
    abort = abort_command(position, lost)
    if position.progress.state is RecoveryState.ABORTING:
        return hint(f"{condition}, complete the abort on the other nodes:", abort)
    if obstacle := find_resume_obstacle(position, lost, current):
        return hint(f"{condition}, the recovery cannot continue, because {obstacle}. End it:", abort)
    return hint(
        f"{condition}, continue the recovery on the other nodes:",
        resume_command(position, lost),
        "To undo the recovery on the other nodes instead, run:",
        abort,
    )


def with_next_restore(state: CurrentClusterState, plan: Plan, lost: Sequence[str]) -> CurrentClusterState:
    """Unless the cluster is healthy after an abort, suggest a new recovery with all declarations of the aborted one.

    That command also leads on if the quorum is unknown, because it asks about the members that do not respond.
    """
    if state.is_healthy:
        return state
    planned = (name for name, declaration in plan.statements.items() if declaration is UserDeclaration.LOST)
    return replace(state, next_step=f"etcd-dr restore{format_flags({'--assume-lost': [*planned, *lost]})}")


def describe_lost_nodes(lost: Sequence[str]) -> str:
    return (
        f"Keep {', '.join(lost)} switched off or disconnected. The data there can belong to another cluster than the "
        "data on the other nodes. If a machine returns, keep its clients away from it, and run `etcd-dr restore`. "
        "Then check it with `etcd-dr doctor`, which finds the services that this recovery has left stopped."
    )


def without_nodes(plan: Plan, progress: JournalProgress, lost: Collection[str]) -> Plan:
    """Return the plan for the other nodes. It has another digest, and is never stored.

    A few steps stay in the plan if they have started on a lost node. The data from that node is still the source. If
    the node has the new data, that data must not be built again, because the node may return with it.
    """
    if not lost:
        return plan
    endpoints = find_endpoints(plan, lost)
    remaining = []
    for step in plan.steps:
        if step.node in lost:
            if step.id in progress.started_steps and (_forms_cluster(step) or isinstance(step, steps.FetchSurvivor)):
                remaining.append(step)
        elif not (isinstance(step, steps.DefragmentMember) and step.endpoint in endpoints):
            update = _narrow_fields(step, plan, lost, endpoints)
            if update.get("nodes") != () or (step.id in progress.started_steps and step.undo):
                remaining.append(step.model_copy(update=update))
    return plan.model_copy(update={"steps": tuple(remaining)})


def _narrow_fields(step: steps.PlanStep, plan: Plan, lost: Collection[str], endpoints: Set[str]) -> dict[str, Any]:
    fields = dict(iter(step))
    update: dict[str, Any] = {}
    for name in (*_NODE_LISTS, "endpoints"):
        if isinstance(values := fields.get(name), tuple) and values:
            update[name] = tuple(value for value in values if value not in lost and value not in endpoints)
    for name in _NODE_MAPS:
        if name in fields:
            update[name] = {node: value for node, value in fields[name].items() if node not in lost}
    if isinstance(fields.get("via"), str) and fields["via"] in lost:
        update["via"] = next(iter(update["nodes"]), "")
    members: list[MemberFact | ExpectedMember] = [
        *plan.facts.members,
        *(plan.expected.members if plan.expected is not None else ()),
    ]
    names = {member.name for member in members if (member.node or member.name) in lost}
    if isinstance(step, steps.AwaitMembersStep):
        update["may_be_absent"] = (*step.may_be_absent, *sorted(names))
    match step:
        case steps.AwaitCluster():
            update["member_ids"] = {name: value for name, value in step.member_ids.items() if name not in names}
            update["may_be_absent"] += tuple(value for name, value in step.member_ids.items() if name in names)
        case steps.RemoveAddresses() if step.endpoint in endpoints:
            update["endpoint"] = next((e for e in _listed_endpoints(plan) if e not in endpoints), step.endpoint)
        case steps.ProtectWorkloads():
            update["members"] = tuple(member for member in step.members if member.node not in lost)
            if step.serving_member is not None and step.serving_member.node in lost:
                update["serving_member"] = None
    return update


def _listed_endpoints(plan: Plan) -> list[str]:
    return [endpoint for step in plan.steps for endpoint in dict(iter(step)).get("endpoints", ())]


def find_endpoints(plan: Plan, nodes: Collection[str]) -> set[str]:
    """Return the etcd endpoints of the members on these nodes.

    `AwaitCluster` lists its endpoints in the order of its members, followed by the members that join. Any other
    endpoint belongs to the only node with its host.
    """
    members = plan.expected.members if plan.expected is not None else plan.facts.members
    node_by_name = {member.name: member.node or member.name for member in members}
    joining = [step.node for step in plan.steps if isinstance(step, steps.StartEtcd) and step.joins]
    node_by_endpoint: dict[str, str] = {}
    for step in plan.steps:
        if isinstance(step, steps.AwaitCluster):
            ordered = list(dict.fromkeys([*(node_by_name.get(name, name) for name in step.member_ids), *joining]))
            if len(ordered) == len(step.endpoints):
                node_by_endpoint |= zip(step.endpoints, ordered, strict=True)
    urls = [(member.node or member.name, url) for member in members for url in member.peer_urls]
    urls += [(step.node, url) for step in plan.steps for url in step.joining_peer_urls]
    for endpoint in _listed_endpoints(plan):
        owners = {node for node, url in urls if urlsplit(url).hostname == urlsplit(endpoint).hostname}
        if len(owners) == 1:
            node_by_endpoint.setdefault(endpoint, owners.pop())
    return {endpoint for endpoint, node in node_by_endpoint.items() if node in nodes}
