"""Recovery candidates and plan steps for Talos, whose nodes have a machine API but no shell.

- Starting etcd requires a reboot, and data is wiped instead of moved aside. To create a cluster, one node is
  bootstrapped from a snapshot, and the others join automatically.
- A wipe cannot be undone, so every check, download, installation and backup comes before the first wipe.
- `init` machines are rejected, because Talos would ignore the snapshot and bootstrap an empty cluster. Workers are
  rejected because they do not run etcd.
- Talos restores with an empty cluster token, so IDs depend only on the peer URLs. All old member data must therefore be
  wiped. If a node cannot be inspected, the user must declare it lost before a new cluster is created.
- If the nodes run separate clusters, nothing is recommended, and only a new cluster on all nodes is offered.
- Talos in a container cannot wipe or reboot its node (Talos Docker guide, "Caveats"), so manual steps are shown
  instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_address
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.disk_space import WAL_BYTES, restored_size_bytes
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberAssessment,
    MemberVerdict,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import (
    NO_PRECONDITIONS,
    Candidate,
    NodeEffect,
    PlanOptions,
    Preconditions,
    RecoveryMethod,
    format_size_estimate,
)
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.plan import NewMember
from etcd_dr.domain.recovery.planning import survivor_choice
from etcd_dr.domain.recovery.planning.new_cluster import (
    FIRST_SNAPSHOT_REASON,
    NewClusterSpec,
    NewMembers,
    add_alarm_steps,
    add_build_steps,
    add_fetch_step,
    add_protection_step,
    add_safety_snapshot,
)
from etcd_dr.domain.recovery.planning.replacement import (
    SNAPSHOT_AFTER_REPLACEMENT_REASON,
    lost_voters_to_remove,
    replaced_members,
    replacement_candidates,
    snapshot_before_replacement,
    verify_replaced,
)
from etcd_dr.domain.recovery.planning.start_and_repair import (
    FALSE_ALARM_REASON,
    IMMEDIATE_SNAPSHOT_REASON,
    alarm_repairs,
    free_space_after_start,
    no_action_candidate,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.planning.survivor_choice import SurvivorChoice
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.talos import new_machines as talos_machines
from etcd_dr.domain.talos import wipes
from etcd_dr.domain.talos.disk_space import DiskShortage, find_disk_shortages, required_free_bytes
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, EPHEMERAL, TalosReport
from etcd_dr.domain.talos.reports import maintenance_machine, talos_report
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosAwaitReady,
    TalosBootstrap,
    TalosCheckConfig,
    TalosCopyData,
    TalosLeave,
    TalosPreflight,
    TalosReboot,
)
from etcd_dr.errors import NothingPossible
from etcd_dr.hints import ShellCommand, combine_problems, hint

_JOIN_TIMEOUT_SECONDS = (
    720.0  # Covers startup plus the 10 minutes that Talos allows for promotion. One join took 135 s.
)
_READY_TIMEOUT_SECONDS = 1200.0
_RESTORE_TIMEOUT_SECONDS = 1200.0  # Covers the image pull after a wipe, the restore and etcd startup.
_RESTORE_SECONDS_PER_GIB = 600.0
_GIB = 1 << 30
_NO_COMPACTION = (
    "the Talos API does not support compaction. To remove old revisions, etcd-dr needs etcd client certificates in "
    "its configuration. Without certificates, only space that is already unused is freed"
)
_REBOOT_TO_JOIN = "reboot the node, which has stopped trying to join"
IN_CONTAINER = "Talos is running in a container and cannot wipe or reboot the node"
REPLACE_CONTAINER = "recreate the node's container with the same address and machine configuration"
SAVE_AND_REPLACE_CONTAINERS = hint(
    "Save a copy of the existing data:",
    ShellCommand("etcd-dr snapshot save --from-data-dir"),
    f"Then, for each affected node, {REPLACE_CONTAINER}.",
    "Finally, create a new plan. The recreated nodes have no etcd data, so that plan does not need to wipe them.",
)
CLUSTER_TOKEN = ""
"""The initial cluster token, which is empty because Talos does not set one when it restores a snapshot.

See internal/app/machined/pkg/system/services/etcd.go in the Talos source.
"""


def existing_cluster_candidates(assessment: Assessment, options: PlanOptions) -> Iterator[Candidate]:
    no_action = no_action_candidate(assessment)
    obstacle = _force_new_cluster_obstacle(assessment.members)
    if obstacle and assessment.has_quorum:
        no_action = no_action.model_copy(update={"obstacle": obstacle})
    yield no_action
    yield start_candidate(assessment)
    yield from _repair_candidates(assessment)
    yield from _replacement_candidates(assessment, options)


def _members_to_reboot(assessment: Assessment) -> list[MemberAssessment]:
    stopped = [m for m in assessment.members if m.verdict is MemberVerdict.DOWN and m.node]
    return [m for m in stopped if not (m.is_cut_off and assessment.has_quorum)]


def start_candidate(assessment: Assessment) -> Candidate:
    members = _members_to_reboot(assessment)
    available = [m for m in assessment.voters if m.verdict.is_reachable or m in members]
    has_majority = bool(assessment.voters) and len(available) >= quorum_size(len(assessment.voters))
    regains_quorum = has_majority and assessment.quorum is not QuorumStatus.LOST_FOR_GOOD
    obstacle = assessment.split_brain_problem or _force_new_cluster_obstacle(members)
    summary = "reboot the nodes of the stopped members"
    if members:
        summary = f"reboot {', '.join(m.node for m in members)} so that Talos starts etcd with the existing data"
    if not members and regains_quorum and not assessment.has_quorum:
        summary = "wait for the members to reconnect"
    elif not members:
        obstacle = obstacle or "no stopped member with usable data was found on the reachable nodes"
    elif not assessment.has_quorum and not regains_quorum:
        obstacle = obstacle or f"rebooting would not restore quorum; {assessment.reason}"
    terms = Preconditions(obstacle) + _check_can_reboot(members)
    return Candidate(
        **terms.candidate_fields(),
        manual_steps=terms.manual_steps,
        method=RecoveryMethod.START,
        target=",".join(m.name for m in members),
        summary=summary,
        reasons=tuple(m.evidence[-1] for m in members if m.evidence),
        loss=NO_LOSS,
        effects=tuple(NodeEffect(node=m.node, effect="reboot the node and keep its data") for m in members),
    )


def _repair_candidates(assessment: Assessment) -> Iterator[Candidate]:
    kinds = assessment.alarms
    multiple_alarms = (
        f"Talos can only disarm all alarms at once, and several are active ({', '.join(kinds)})"
        if len(kinds) > 1
        else ""
    )
    without_node = ", ".join(m.name for m in assessment.reachable_members if not m.node)
    missing_nodes = f"no node is configured for {without_node}" if without_node else ""
    candidates = list(alarm_repairs(assessment, RestoreRates()))
    for candidate in candidates:
        is_full = candidate.target == Cause.NO_SPACE.value
        yield candidate.model_copy(
            update={
                "obstacle": candidate.obstacle or assessment.split_brain_problem or multiple_alarms or missing_nodes,
                "expected_seconds": None,
                "reasons": (*candidate.reasons, _NO_COMPACTION) if is_full else candidate.reasons,
            }
        )
    if not candidates:
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            summary="disarm an alarm",
            obstacle="there is no active alarm that can be disarmed",
            loss=NO_LOSS,
        )


def _replacement_candidates(assessment: Assessment, options: PlanOptions) -> Iterator[Candidate]:
    """Yield a recovery candidate for each member that can be replaced.

    A learner is included if the user names it, or if Talos stops trying to promote it after ten minutes, because no API
    call promotes it later.
    """
    members = tuple(
        replace(m, cause=Cause.LEARNER_STUCK) if _may_be_stuck(m, options) else m for m in assessment.members
    )
    cluster_obstacle = assessment.split_brain_problem or combine_problems(_machine_type_obstacles(assessment))
    for candidate in replacement_candidates(replace(assessment, members=members), RestoreRates(), options):
        wiped = [m for m in members if m.name == candidate.target and m.has_data]
        erasures = (wipes.describe_erasure(m, leaves=wipes.should_leave(m, assessment)) for m in wiped)
        effect = ". ".join((*erasures, "Talos then adds the node as a learner"))
        if any(m.name == candidate.target and _has_stopped_joining(m) for m in members):
            effect = f"{_REBOOT_TO_JOIN}. {effect}"
        terms = Preconditions(candidate.obstacle) + Preconditions(cluster_obstacle) + _check_can_wipe(wiped)
        effects = tuple(NodeEffect(node=e.node, effect=effect) for e in candidate.effects[:1])
        if new := [m.node for m in assessment.new_machines if m.name in candidate.target.split(",")]:
            terms = Preconditions(talos_machines.find_obstacle(assessment) if assessment.has_quorum else "") + terms
            setups = {node: talos_machines.describe_setup(assessment, node) for node in new}
            effects = tuple(NodeEffect(node=node, effect=f"{setups[node]}. {effect}".lstrip(". ")) for node in new)
        yield candidate.model_copy(
            update={
                "obstacle": terms.obstacle,
                "manual_steps": (*candidate.manual_steps, *terms.manual_steps),
                "expected_seconds": None,
                "effects": effects,
            }
        )


def _may_be_stuck(member: MemberAssessment, options: PlanOptions) -> bool:
    talos = talos_report(member.report)
    is_retried = talos is not None and talos.retries_promotion and options.member != member.name
    return member.verdict is MemberVerdict.LEARNER and not member.cause and not is_retried


def choose_survivor(assessment: Assessment, options: PlanOptions) -> SurvivorChoice:
    """Choose the member whose data is used to rebuild the cluster.

    If the assessment could not copy the databases, responding members are preferred, because they report their index.
    """
    revisions = [member.revision for member in assessment.members if member.can_be_source]
    if revisions and None not in revisions:
        return survivor_choice.choose_survivor(assessment, options)
    survivors = [
        m
        for m in assessment.members
        if m.node
        and (
            m.verdict is MemberVerdict.ANSWERS
            or (m.verdict is MemberVerdict.DOWN and m.data is not None and bool(m.data.database_bytes))
        )
    ]
    survivors.sort(key=lambda m: (not m.verdict.is_reachable, -(m.applied_index or 0), -(m.revision or 0), m.name))
    best = next((m for m in survivors if options.member in ("", m.name)), None)
    if best is None:
        obstacle = f"{options.member} has no usable data" if options.member else "no member with usable data was found"
        return SurvivorChoice(None, preconditions=Preconditions(obstacle))
    return SurvivorChoice(best, reasons=best.evidence[-1:])


def check_new_cluster_preconditions(assessment: Assessment, planned: NewMembers, source_bytes: int) -> Preconditions:
    if obstacle := talos_machines.find_obstacle(assessment):
        return Preconditions(obstacle)
    containers = _check_can_wipe(wipes.members_to_wipe(assessment, planned))
    obstacles = [
        *_machine_type_obstacles(assessment),
        *(_uninspected_data_obstacles(assessment) if planned.members else ()),
        planned.preconditions.obstacle,
    ]
    if planned.members and not containers.obstacle:
        obstacles.append(choose_bootstrap_member(assessment, planned, source_bytes)[1])
    return Preconditions(combine_problems(obstacles)) + containers


def _local_bytes_needed(source_bytes: int, copied: Sequence[MemberAssessment]) -> int:
    return 4 * source_bytes + 2 * WAL_BYTES + sum((member.database_bytes or 0) + 4 * WAL_BYTES for member in copied)


def choose_bootstrap_member(
    assessment: Assessment, planned: NewMembers, source_bytes: int
) -> tuple[NewMember | None, str]:
    """Choose the member on which to bootstrap the new cluster.

    The node at the Kubernetes endpoint is preferred, because without discovery the others can find no other node. Next
    comes a node without local volumes, because before Talos 1.15, a failed restore requires a wipe.

    Returns the member and an empty string. If no member is suitable, returns None and the reason.
    """
    problems = []
    references = talos_machines.count_endpoint_references(assessment)

    def rank(member: NewMember) -> tuple[int, bool]:
        keeps_volumes = wipes.keeps_local_data(member_on_node(assessment, member.node), assessment, planned)
        return -references[member.node], keeps_volumes

    for member in sorted(_sort_for_bootstrap(planned.members), key=rank):
        talos = talos_report(member_on_node(assessment, member.node).report)
        problem = bootstrap_obstacle(talos, source_bytes=source_bytes) if talos is not None else ""
        if not problem:
            return member, ""
        problems.append(problem)
    return None, combine_problems(problems) or "no node is available to bootstrap the cluster"


def _sort_for_bootstrap(members: Sequence[NewMember]) -> list[NewMember]:
    """Sort the members by address, then move the first member to the end.

    This order speeds up joining. In Talos 1.13 and earlier, a joining node requests promotion from each address in
    ascending order. It waits 45 s whenever an address is not running etcd, such as a load balancer or a node that has
    not joined yet (siderolabs/talos#14097). The first request always fails, because the node is not ready for
    promotion. It is therefore fastest if the first node to join contacts itself and then the bootstrapped node.
    """

    def address(member: NewMember) -> tuple[int, int, str]:
        host = next((urlsplit(url).hostname or "" for url in member.peer_urls), "")
        try:
            ip = ip_address(host)
        except ValueError:
            return 0, 0, host
        return ip.version, int(ip), ""

    ordered = sorted(members, key=address)
    return [*ordered[1:], *ordered[:1]]


def member_on_node(assessment: Assessment, node: str) -> MemberAssessment:
    return next(member for member in assessment.members if member.node == node)


def new_cluster_effects(assessment: Assessment, planned: NewMembers) -> tuple[NodeEffect, ...]:
    effects = []
    leaving = wipes.leaving_members(assessment, planned)
    for new_member in planned.members:
        member = member_on_node(assessment, new_member.node)
        erasure = wipes.describe_erasure(member, leaves=member in leaving)
        effect = "start etcd with the recovered data (no wipe is needed, because the node has no etcd data)"
        if _has_stopped_joining(member):
            effect += f". Unless the cluster is bootstrapped on it, {_REBOOT_TO_JOIN}"
        if member.has_data:
            effect = (
                f"copy the etcd data to this machine, then {erasure}. The member then starts with the recovered data"
            )
        if setup := talos_machines.describe_setup(assessment, member.node):
            effect = f"{setup}. Its member then starts with the recovered data"
        if not member.has_data and member in wipes.members_to_wipe(assessment, planned):
            effect += f". If the node joins the old cluster first, {erasure}"
        effects.append(NodeEffect(node=new_member.node, effect=effect))
    return tuple(effects)


def _has_stopped_joining(member: MemberAssessment) -> bool:
    talos = talos_report(member.report)
    return talos is not None and talos.has_stopped_joining


def plan_new_cluster(plan: StepList, new_cluster: NewClusterSpec) -> None:
    assessment = plan.assessment
    nodes = new_cluster.membership.nodes
    target = new_cluster.expected.members[0]
    with_data = [m for m in assessment.members if m.node in nodes and m.has_data]
    source_bytes = new_cluster.source.plain_size_bytes or 0
    plan.add(
        TalosPreflight,
        nodes=[node for node in nodes if maintenance_machine(member_on_node(assessment, node).report) is None],
        target=target.node,
        target_bytes_needed=required_free_bytes(source_bytes),
        local_bytes_needed=_local_bytes_needed(source_bytes, with_data),
        database_bytes=assessment.largest_database_bytes,
        etcdutl_minor=new_cluster.etcdutl_minor,
    )
    talos_machines.add_steps(plan, TalosCheckConfig, nodes)
    add_fetch_step(plan, new_cluster)
    talos_machines.add_comparison(plan, nodes)
    add_protection_step(plan, new_cluster)
    plan.start_phase()
    add_build_steps(plan, new_cluster)
    talos_machines.add_steps(plan, TalosApplyConfig, nodes)
    # Talos cannot stop the clients, so the backups come last, when they miss the fewest writes.
    add_safety_snapshot(plan, new_cluster)
    plan.add_on_nodes(TalosCopyData, [member.node for member in with_data])

    wipes.add_new_cluster_wipes(plan, new_cluster)
    plan.add(TalosAwaitReady, nodes=nodes, deadline_seconds=_READY_TIMEOUT_SECONDS)

    others = [node for node in nodes if node != target.node]
    plan.add(
        TalosBootstrap,
        node=target.node,
        member=target.name,
        labels=wipes.wipe_labels(member_on_node(assessment, target.node)),
        others=others,
        deadline_seconds=_RESTORE_TIMEOUT_SECONDS + _RESTORE_SECONDS_PER_GIB * source_bytes / _GIB,
    )
    if others:
        _await_members(plan, others, via=target.node)
    add_alarm_steps(plan, new_cluster)
    plan.verify(new_cluster.membership.members, lowest_revision=new_cluster.lowest_revision)
    plan.take_snapshot(why=FIRST_SNAPSHOT_REASON)


def plan_existing_cluster(plan: StepList, candidate: Candidate) -> None:
    assessment = plan.assessment
    if candidate.method is RecoveryMethod.REPLACE:
        _plan_replacement(plan, replaced_members(assessment, candidate.target))
        return
    if candidate.method is RecoveryMethod.START:
        started = _members_to_reboot(assessment)
        serving = _require_configured_members(
            assessment, [m for m in assessment.voters if m.verdict.is_reachable or m in started]
        )
        nodes = [member.node for member in started or serving]
        plan.add(TalosPreflight, nodes=nodes)
        plan.add_on_nodes(TalosReboot, [member.node for member in started])
        _await_members(plan, nodes, via=serving[0].node, may_be_absent=assessment.absent_ids(serving))
        free_space_after_start(plan, started, serving)
    else:  # The preflight is skipped, because it requires os:admin and these calls need only os:operator.
        serving = _require_configured_members(assessment, assessment.reachable_members)
        if Cause(candidate.target) is Cause.NO_SPACE:
            plan.clear_nospace_alarm(serving)
        else:
            plan.disarm(("CORRUPT",), through=serving, why=FALSE_ALARM_REASON)
    plan.verify(serving)
    plan.take_snapshot(why=IMMEDIATE_SNAPSHOT_REASON)


def _plan_replacement(plan: StepList, members: Sequence[MemberAssessment]) -> None:
    """Add the steps that replace the members one at a time, because etcd allows only one learner."""
    assessment = plan.assessment
    others = _require_configured_members(
        assessment, [m for m in assessment.voters if m.verdict.is_reachable and m not in members]
    )
    new_machines = [member for member in members if member.is_new_machine]
    new_nodes = [member.node for member in new_machines]
    plan.add(TalosPreflight, nodes=[m.node for m in (*members, *others) if maintenance_machine(m.report) is None])
    talos_machines.add_steps(plan, TalosCheckConfig, new_nodes)
    talos_machines.add_comparison(plan, [member.node for member in (*others, *members)])
    snapshot_before_replacement(plan, members)
    plan.add_on_nodes(TalosCopyData, [member.node for member in members if member.has_data])
    for lost_member in (*lost_voters_to_remove(assessment, members), *new_machines):
        plan.remove_member(lost_member, through=others)
    for member in members:
        if member.is_new_machine:
            continue
        leaves = wipes.should_leave(member, assessment)
        if leaves:
            plan.add_on_nodes(TalosLeave, [member.node])
        plan.remove_member(member, through=others)
        if member.has_data:
            plan.start_phase()
            wipes.add_wipe(plan, member, leaves=leaves)
        may_be_absent = assessment.absent_ids((*others, member))
        _await_members(plan, [member.node], via=others[0].node, may_be_absent=may_be_absent)
    if new_nodes:  # The machines install Talos in parallel, and Talos makes them join one at a time.
        talos_machines.add_steps(plan, TalosApplyConfig, new_nodes)
        may_be_absent = assessment.absent_ids((*others, *members))
        _await_members(plan, new_nodes, via=others[0].node, may_be_absent=may_be_absent)
    verify_replaced(plan, members, others=others)
    plan.take_snapshot(why=SNAPSHOT_AFTER_REPLACEMENT_REASON)


def _require_configured_members(assessment: Assessment, members: Sequence[MemberAssessment]) -> list[MemberAssessment]:
    """Return the members that run on a configured node, or raise NothingPossible if there are none.

    The recovery needs at least one such member to monitor the cluster.
    """
    configured = [member for member in members if member.node]
    if configured:
        return configured
    raise NothingPossible(
        "no available etcd member runs on any of the configured nodes",
        subject=assessment.cluster,
        next_step="Specify all control-plane nodes with --talos-nodes IP,IP,IP, or in talos.nodes in the "
        "configuration.",
    )


def _await_members(plan: StepList, nodes: Sequence[str], *, via: str, may_be_absent: Sequence[str] = ()) -> None:
    deadline = _JOIN_TIMEOUT_SECONDS * max(1, len(nodes))
    plan.add(TalosAwaitMembers, via=via, nodes=nodes, may_be_absent=may_be_absent, deadline_seconds=deadline)


# Obstacles to rebooting or wiping nodes


def _force_new_cluster_obstacle(members: Sequence[MemberAssessment]) -> str:
    return combine_problems(
        hint(
            m.start_obstacle,
            "To edit the machine configuration, run:",
            ShellCommand(f"talosctl edit machineconfig --nodes {m.node}"),
        )
        for m in members
        if m.start_obstacle
    )


def _machine_type_obstacles(assessment: Assessment) -> Iterator[str]:
    for member in assessment.members:
        talos = talos_report(member.report)
        machine_type = talos.machine_type.value if talos is not None else ""
        if machine_type == "init":
            yield (
                hint(
                    f"{member.node} has machine type init, so Talos would bootstrap an empty cluster instead of "
                    "restoring the data",
                    "Set machine.type to controlplane with this command, then reboot the node:",
                    ShellCommand(f"talosctl edit machineconfig --mode=staged --nodes {member.node}"),
                )
            )
        if machine_type == "worker":
            yield hint(
                f"{member.node} is a worker node and does not run etcd",
                "List only the control-plane nodes in --talos-nodes or talos.nodes.",
            )


def _uninspected_data_obstacles(assessment: Assessment) -> Iterator[str]:
    for member in assessment.members:
        if member.data is None and member.declaration is not UserDeclaration.LOST:
            reason = (
                f"node {member.node} cannot be inspected" if member.node else "it does not match any configured node"
            )
            yield (
                hint(
                    f"member {member.name} may still have old data, but {reason}",
                    "The member could join the new cluster with outdated data. Make its node reachable, or declare "
                    f"the member lost with --assume-lost {member.name}.",
                )
            )


def _check_can_reboot(members: Sequence[MemberAssessment]) -> Preconditions:
    return _check_no_containers(members, lambda containers: restart_containers_hint(m.name for m in containers))


def _check_can_wipe(members: Sequence[MemberAssessment]) -> Preconditions:
    return _check_no_containers(members, lambda _: SAVE_AND_REPLACE_CONTAINERS)


def _check_no_containers(
    members: Sequence[MemberAssessment], build_manual_step: Callable[[Sequence[MemberAssessment]], str]
) -> Preconditions:
    containers = [m for m in members if (talos := talos_report(m.report)) is not None and talos.release.is_container]
    nodes = ", ".join(m.node for m in containers)
    return (
        Preconditions(f"{IN_CONTAINER} ({nodes})", manual_steps=(build_manual_step(containers),))
        if containers
        else NO_PRECONDITIONS
    )


def restart_containers_hint(names: Iterable[str]) -> str:
    return hint(
        "Restart the containers from the host. This keeps their volumes:",
        ShellCommand(f"docker restart {' '.join(names)}"),
    )


def bootstrap_obstacle(talos: TalosReport, *, source_bytes: int) -> str:
    if len(talos.advertised_addresses) > 1 and not talos.release.can_restore_with_multiple_addresses:
        return hint(
            f"Talos {talos.release.tag} on {talos.address} cannot restore a snapshot with multiple advertised "
            "addresses (siderolabs/talos#11257)",
            "Narrow cluster.etcd.advertisedSubnets so that it matches only one address of the node, or upgrade Talos.",
        )
    shortages = find_disk_shortages(talos, source_bytes=source_bytes, is_wiped=bool(talos.has_data))
    return _describe_shortages(talos, shortages)


def join_obstacle(talos: TalosReport, *, source_bytes: int) -> str:
    """Return why the node has no space for the data. Unlike the bootstrap node, it needs none for an upload."""
    needed_bytes = restored_size_bytes(source_bytes)
    shortages = []
    for shortage in find_disk_shortages(talos, source_bytes=source_bytes, is_wiped=bool(talos.has_data)):
        holds_data = not talos.has_etcd_volume or shortage.mounted_on == DATA_DIRECTORY
        if holds_data and shortage.free_bytes < needed_bytes:
            shortages.append(DiskShortage(shortage.mounted_on, shortage.free_bytes, needed_bytes))
    return _describe_shortages(talos, shortages)


def _describe_shortages(talos: TalosReport, shortages: Iterable[DiskShortage]) -> str:
    when = " after the wipe" if talos.has_data else ""
    return "; ".join(
        (
            f"not enough disk space in {shortage.mounted_on} on {talos.address} "
            f"({format_size_estimate(shortage.free_bytes)} "
            f"free{when}, {format_size_estimate(shortage.needed_bytes)} required)"
        )
        for shortage in shortages
    )


def fallback_wipe_labels(assessment: Assessment) -> tuple[str, ...]:
    """Return the labels for a node that cannot be inspected, which probably has the layout of the others."""
    reports = filter(None, (talos_report(member.report) for member in assessment.members))
    return next((talos.wipe_labels for talos in reports), (EPHEMERAL,))
