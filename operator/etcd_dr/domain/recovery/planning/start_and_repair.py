"""Planning for the recovery methods that preserve member data: no action, start and repair.

- A member is started if its data exists and no fault prevents startup. If a fault needs user intervention, a manual
  step is added first.
- An alarm is disarmed only after its cause is fixed, because etcd would otherwise raise it again. If the database has
  reached its quota, space is freed first on the running members and then on the newly started members.
- Without quorum, members that run with empty or foreign data are stopped before the other members start. Their votes
  could elect a leader that lacks committed writes, and a foreign member may be serving as a second cluster.
- A member that has writes that a majority has lost is not started with that majority, so that its data stays intact.
- Unstarted members join last, one at a time, because concurrent joins deadlock.
- If a member's address changes, it can still reach its peers, but they cannot reach it. Updating the member list
  requires quorum, so a new cluster is needed if all addresses have changed (`domain/recovery/assessment.py`).
- If etcd's settings have an address that the node has lost, the user corrects them before any plan is made, because
  a plan would wait for the member at its old address.
- Learners are replaced instead of updated. In etcd 3.6 and earlier, `member update` lists a learner as a voter without
  promoting it in Raft (`domain/health/membership.py`).
- Once the members are running, the plan takes a snapshot.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from etcd_dr.domain.cluster import format_etcd_id, quorum_size
from etcd_dr.domain.health.address_advice import (
    RECOVER_AFTER_ADDRESS_CHANGE,
    describe_lost_addresses,
    lost_address_hint,
)
from etcd_dr.domain.health.faults import FAULTS, has_only_wal
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.lost_addresses import find_lost_addresses
from etcd_dr.domain.nodes.probes import cautious_defragmentation_seconds
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus, cause_label
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, Candidate, NodeEffect, Preconditions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.histories import describe_histories
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS, Loss
from etcd_dr.domain.recovery.inspection.quorum_status import counted_voters
from etcd_dr.domain.recovery.planning.old_members import describe_unstoppable_members
from etcd_dr.domain.recovery.planning.peer_urls import (
    correct_peer_urls,
    describe_peer_url_corrections,
    describe_unreachable_peers,
    find_peer_url_corrections,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, combine_problems, fill_hint, hint

FALSE_ALARM_REASON = (
    "the alarm is a false positive, because the member has the same hash as the majority of the members "
    "(etcd-io/etcd#18274)"
)
IMMEDIATE_SNAPSHOT_REASON = "the recovered data should be backed up immediately"
_STOP_REASON = (
    "this member does not have the cluster's data, so it must not vote or serve clients. The member can rejoin after "
    "the other members regain quorum"
)
_START_DEADLINE_SECONDS = 180.0
_COMPACTION_LOSS = Loss(
    seconds=0.0,
    revisions=0,
    keys=0,
    text="compaction removes only old revisions (current values are kept, but clients must restart any watch on a "
    "compacted revision)",
)


def no_action_candidate(assessment: Assessment) -> Candidate:
    affected: dict[str, list[MemberAssessment]] = {}
    for member in assessment.members:
        is_running_well = member.verdict in (MemberVerdict.HEALTHY, MemberVerdict.LEARNER)
        if not is_running_well or member.cause not in (Cause.NONE, Cause.LEARNER_BEHIND):
            affected.setdefault(cause_label(member.cause) or member.verdict.label, []).append(member)
    problems = [
        f"{_join_names(members)} {singular_or_plural(len(members), 'needs', 'need')} attention ({problem})"
        for problem, members in affected.items()
    ]
    problems += [f"the {kind} alarm is active" for kind in assessment.alarms]

    obstacle = assessment.split_brain_problem  # Checked first, because both clusters may have quorum.
    if not obstacle and not assessment.has_quorum:
        obstacle = assessment.access_problem or f"the cluster does not have quorum; {assessment.reason}"
    return Candidate(
        method=RecoveryMethod.NOTHING,
        summary="do nothing, because the cluster is available",
        reasons=(assessment.reason,),
        obstacle=obstacle or assessment.data_conflict or "; ".join(problems),
        loss=NO_LOSS,
        expected_seconds=0.0,
    )


def start_candidate(assessment: Assessment, rates: RestoreRates) -> Candidate:
    members = startable_members(assessment)
    history = describe_histories(assessment)
    added = [m for m in assessment.members if m.verdict is MemberVerdict.NEVER_STARTED]
    manually_started = [m for m in assessment.members if m.verdict is MemberVerdict.SAID_INTACT]
    manually_started += [m for m in added if not m.node]
    terms = _check_start_preconditions(assessment, members, manually_started)
    joining = [m for m in members if m in added]
    terms += Preconditions(describe_unreachable_peers(assessment, joining))
    summary = "wait for the members to reconnect"
    if terms.required_flags:  # The user must confirm that the uninspected members are intact.
        uninspected = [m for m in assessment.voters if f"--assume-intact {m.name}" in terms.required_flags]
        summary = f"start {_join_names([*members, *manually_started, *uninspected])} if the data is intact"
    elif members or manually_started:
        wal_only = [m for m in members if has_only_wal(m.data)]
        with_data = [m for m in (*members, *manually_started) if m not in added and m not in wal_only]
        actions = []
        if with_data:
            actions.append(f"start {_join_names(with_data)} with the existing data")
        if wal_only:
            actions.append(
                f"start {_join_names(wal_only)} so that etcd can try to recreate the missing database from the WAL"
            )
        if added:
            actions.append(f"start {_join_names(added)} for the first time to join the cluster")
        summary = describe_peer_url_corrections(assessment, joining) + ", and ".join(actions)
    start_etcd = assessment.platform.advice.start_etcd
    doubts = tuple(f"on {m.name}, {doubt}" for m in members if m.replay is not None for doubt in m.replay.doubts)
    return Candidate(
        **terms.candidate_fields(),
        method=RecoveryMethod.START,
        target=",".join(m.name for m in members),
        summary=summary,
        warnings=doubts,
        reasons=(*doubts, *(m.evidence[-1] for m in members if m.evidence), *([history] if history else [])),
        loss=_COMPACTION_LOSS if _has_reached_quota(assessment, members) else NO_LOSS,
        expected_seconds=rates.serve_seconds(keys=None),
        effects=(
            *(
                NodeEffect(node=m.node, effect=f"stop etcd, because {_STOP_REASON}")
                for m in _members_to_stop(assessment)
            ),
            *(NodeEffect(node=m.node, effect=_start_effect(assessment, m)) for m in members),
        ),
        manual_steps=tuple(
            _first_start_instruction(assessment, m, is_only_new_member=len(added) == 1)
            if m in added
            else hint(f"{m.node or m.name}: Start etcd:", ShellCommand(start_etcd))
            for m in manually_started
        ),
    )


def _first_start_instruction(assessment: Assessment, member: MemberAssessment, *, is_only_new_member: bool) -> str:
    order_advice = (
        ""
        if is_only_new_member
        else (
            "Start new members one at a time, and wait for each to join. New members that start together wait "
            "for each other indefinitely."
        )
    )
    if assessment.has_quorum:
        remove = assessment.platform.advice.remove_member(format_etcd_id(member.id or 0))
        if_mistyped = hint(
            "If the peer URL was mistyped and no such machine exists, remove the member:",
            ShellCommand(assessment.platform.inspection.format_command(assessment, remove, member)),
        )
    else:
        voters = assessment.voters
        remaining = [m for m in voters if m is not member and not m.verdict.is_permanently_lost]
        outcome = (
            (
                "The cluster cannot reach quorum without this member. The following command creates a plan to "
                "rebuild the cluster from a surviving member"
            )
            if len(remaining) < quorum_size(len(voters))
            else "The following command plans a recovery that does not wait for this member"
        )
        if_mistyped = hint(
            f"If the peer URL was mistyped and no such machine exists, declare the member lost. {outcome}:",
            ShellCommand(f"etcd-dr restore --assume-lost {member.name}"),
        )
    return hint(
        f"Start etcd on the machine with peer URL {', '.join(member.peer_urls)}.",
        "This member was added to the cluster but never started. Start it with that peer URL and with "
        "--initial-cluster-state=existing.",
        order_advice,
        if_mistyped,
    )


def _members_to_stop(assessment: Assessment) -> list[MemberAssessment]:
    if assessment.has_quorum:
        return []
    without_data = (MemberVerdict.WIPED, MemberVerdict.FOREIGN)
    return [m for m in assessment.voters if m.verdict in without_data and m.is_running]


def _describe_stop_obstacle(assessment: Assessment) -> str:
    return describe_unstoppable_members([member for member in _members_to_stop(assessment) if member.launch is None])


def startable_members(assessment: Assessment, *, fixed_cause: Cause = Cause.NONE) -> list[MemberAssessment]:
    """Return the members that a plan can start, assuming that `fixed_cause` has been fixed."""
    has_quorum = assessment.has_quorum

    def can_start(member: MemberAssessment) -> bool:
        if member.verdict is MemberVerdict.NEVER_STARTED:
            return member.launch is not None and not member.launch.problem and member.cause in (Cause.NONE, fixed_cause)
        requires_repair = _requires_manual_fix(member.cause) or (has_quorum and member.cause is Cause.ADDRESS_CHANGED)
        is_unblocked = member.cause is fixed_cause if requires_repair else member.launch is not None
        return member.verdict is MemberVerdict.DOWN and is_unblocked and member.cause is not Cause.ADDRESS_LOST

    survivors = assessment.regression.survivors if assessment.regression is not None else ()
    return [
        member for member in assessment.members if member.node and member.name not in survivors and can_start(member)
    ]


def _requires_manual_fix(cause: Cause) -> bool:
    return cause in FAULTS and bool(FAULTS[cause].manual_step)


def _has_reached_quota(assessment: Assessment, started: Sequence[MemberAssessment]) -> bool:
    return "NOSPACE" in assessment.alarms or any(member.cause is Cause.NO_SPACE for member in started)


def _members_needing_manual_fix(assessment: Assessment) -> list[MemberAssessment]:
    """Return the members that need manual repair.

    The result can include running members. For example, a member with an expired certificate keeps working until it has
    to reconnect. A member that has lost its data is included only if it is configured with `--force-new-cluster`,
    because that flag endangers the rest of the cluster.
    """
    return [
        m
        for m in assessment.members
        if _requires_manual_fix(m.cause) and (m.cause is Cause.FORCES_NEW_CLUSTER or not m.verdict.is_permanently_lost)
    ]


def _start_effect(assessment: Assessment, member: MemberAssessment) -> str:
    if member.verdict is MemberVerdict.NEVER_STARTED:
        return "start etcd for the first time. The member joins the cluster and replicates all data from the leader"
    if member.is_unresponsive:
        return hint(
            "wait for etcd, which is running but not responding",
            "It may be waiting for quorum. If it still hangs after the other members are up, restart it manually:",
            ShellCommand(
                assessment.platform.inspection.format_command(
                    assessment, assessment.platform.advice.restart_etcd, member
                )
            ),
        )
    return "start etcd with its existing data"


def _check_start_preconditions(
    assessment: Assessment, members: Sequence[MemberAssessment], manually_started: Sequence[MemberAssessment]
) -> Preconditions:
    if obstacle := assessment.access_problem or _describe_stop_obstacle(assessment):
        return Preconditions(obstacle)
    needs_repair = _members_needing_manual_fix(assessment)
    unknown = [m for m in assessment.voters if m.verdict is MemberVerdict.UNKNOWN]
    uninspected = [m for m in unknown if m.report is None]
    # These problems, such as a moved manifest, prevent a member from starting even though its node is reachable.
    launch_problems = combine_problems(
        hint(
            f"cannot start etcd on {m.node}: {state.problem or 'no etcd manifest or unit was found'}",
            "Fix this problem, then run the assessment again.",
        )
        for m in unknown
        if (state := m.report) is not None
    )
    confirm_intact = Preconditions(
        required_flags=tuple(f"--assume-intact {m.name}" for m in uninspected),
        flag_reasons=(
            (
                f"cannot inspect {_join_names(uninspected)}. If the member data is intact, you can start etcd without "
                "data loss"
            ),
        ),
    )

    if assessment.has_quorum:
        if members or manually_started:
            return NO_PRECONDITIONS
        down = [m for m in needs_repair if m.verdict is MemberVerdict.DOWN]
        reason = f"{_join_names(down)} must be repaired before etcd is started" if down else ""
        return (
            confirm_intact
            if uninspected
            else Preconditions(launch_problems or reason or "there is no stopped member with usable data")
        )

    responding = [m for m in assessment.reachable_members if m not in needs_repair]
    awaited = (*responding, *members, *manually_started, *uninspected)
    if awaited and not any(m.endpoint for m in awaited):
        return Preconditions(
            hint(
                f"cannot verify the cluster, because no client URL is known for {_join_names(awaited)}",
                "Fix access to the nodes. To find the cause, run:",
                ShellCommand("etcd-dr doctor"),
            )
        )
    could_vote = sum(m.is_voter for m in (*responding, *members, *manually_started))
    voter_count = len(counted_voters(assessment.members))
    needed = quorum_size(voter_count)
    if voter_count and could_vote >= needed:
        return Preconditions(assessment.reason) if assessment.quorum is QuorumStatus.LOST_FOR_GOOD else NO_PRECONDITIONS
    if uninspected and could_vote + len(uninspected) >= needed:
        return confirm_intact
    if launch_problems and could_vote + len(unknown) >= needed:
        return Preconditions(launch_problems)
    return Preconditions(
        f"{could_vote} of {format_count(voter_count, 'voting member')} would be running, but quorum requires {needed}"
    )


def repair_candidates(assessment: Assessment, rates: RestoreRates) -> Iterator[Candidate]:
    candidates = [
        *alarm_repairs(assessment, rates),
        *_address_repairs(assessment, rates),
        *_manual_repairs(assessment),
        *_lost_address_repairs(assessment),
    ]
    yield from candidates or [
        Candidate(
            method=RecoveryMethod.REPAIR,
            summary="fix the problem that prevents members from running",
            obstacle="no repairable problem was found (checked certificates, disk space, quota and manifests)",
            loss=NO_LOSS,
        )
    ]


def alarm_repairs(assessment: Assessment, rates: RestoreRates) -> Iterator[Candidate]:
    has_quorum = assessment.has_quorum
    responding = assessment.reachable_members
    obstacle = "" if has_quorum else "disarming an alarm requires quorum"
    if "NOSPACE" in assessment.alarms:
        database_bytes = sum(m.database_bytes or 0 for m in responding)
        warnings = _probe_warnings(responding)
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            target=Cause.NO_SPACE.value,
            summary="free database space: compact, defragment each member in turn, and disarm the NOSPACE alarm",
            reasons=("the database has reached its quota, so etcd rejects all writes", *warnings),
            warnings=warnings,
            obstacle=obstacle,
            loss=_COMPACTION_LOSS,
            expected_seconds=database_bytes / rates.defragment_bytes_per_second + rates.election_seconds,
            effects=tuple(
                NodeEffect(
                    node=m.node or m.name,
                    effect="defragment the database, one member at a time. A member does not respond while it is "
                    "being defragmented",
                )
                for m in responding
            ),
        )
    alarmed = [m for m in responding if "CORRUPT" in m.alarms]
    if alarmed and all(m.cause is Cause.FALSE_CORRUPT for m in alarmed):
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            target=Cause.FALSE_CORRUPT.value,
            summary="disarm the false CORRUPT alarm",
            reasons=tuple(m.evidence[-1] for m in alarmed),
            obstacle=obstacle or assessment.data_conflict,
            loss=NO_LOSS,
            expected_seconds=rates.election_seconds,
        )


def _probe_warnings(members: Sequence[MemberAssessment]) -> tuple[str, ...]:
    """Return a warning if a failing liveness probe could restart a member during defragmentation.

    This risk does not block the recovery, because compaction may greatly shorten the defragmentation and the cluster is
    already rejecting writes.
    """
    for member in members:
        allowed_seconds = member.launch.liveness_seconds if member.launch is not None else None
        needed_seconds = cautious_defragmentation_seconds(member.database_bytes or 0)
        if allowed_seconds is not None and needed_seconds > allowed_seconds:
            warning = (
                f"defragmentation can take up to {needed_seconds} s, but the liveness probe allows only "
                f"{allowed_seconds} s, so the kubelet may restart {member.name}. If the member is restarted, "
                "increase the probe's failureThreshold and resume the recovery"
            )
            return (warning,)
    return ()


def _voters_with_new_address(assessment: Assessment) -> list[MemberAssessment]:
    return [
        member
        for member in assessment.voters
        if member.cause is Cause.ADDRESS_CHANGED and member.id is not None and not member.verdict.is_permanently_lost
    ]


def _address_repairs(assessment: Assessment, rates: RestoreRates) -> Iterator[Candidate]:
    if moved := _voters_with_new_address(assessment):
        has_quorum = assessment.has_quorum
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            target=Cause.ADDRESS_CHANGED.value,
            summary=f"update the peer URL of {_join_names(moved)} in the member list",
            reasons=tuple(member.evidence[-1] for member in moved),
            obstacle="" if has_quorum else "updating the member list requires quorum",
            loss=NO_LOSS,
            expected_seconds=rates.election_seconds,
        )


def _lost_address_repairs(assessment: Assessment) -> Iterator[Candidate]:
    if problem := describe_unbindable_members(assessment):
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            target=Cause.ADDRESS_LOST.value,
            summary="correct the addresses on which etcd listens",
            obstacle=problem,
            loss=NO_LOSS,
        )


def describe_unbindable_members(assessment: Assessment) -> str:
    """Return the problem and its remedy if a member with data cannot bind its address, or else an empty string."""
    platform = assessment.platform.advice
    problems = []
    for member in assessment.members:
        if member.cause is Cause.ADDRESS_LOST and member.report is not None:
            lost = find_lost_addresses(member.report)
            summary = f"on {member.node}, {describe_lost_addresses(lost)}"
            problems.append(hint(summary, lost_address_hint(member.report, lost, platform)))
    return hint(combine_problems(problems), RECOVER_AFTER_ADDRESS_CHANGE) if problems else ""


def _manual_repairs(assessment: Assessment) -> Iterator[Candidate]:
    needs_repair = _members_needing_manual_fix(assessment)
    voters = assessment.voters
    available = sum(m.verdict.may_vote_again for m in voters)
    needed = quorum_size(len(voters))
    obstacle = assessment.access_problem or _describe_stop_obstacle(assessment)
    if not obstacle and not assessment.has_quorum and available < needed:
        obstacle = (
            f"{available} of {format_count(len(voters), 'voting member')} would be running after the repair, but "
            "quorum "
            f"requires {needed}"
        )
    for cause in dict.fromkeys(m.cause for m in needs_repair):
        members = [m for m in needs_repair if m.cause is cause]
        yield Candidate(
            method=RecoveryMethod.REPAIR,
            target=cause.value,
            summary=f"repair {_join_names(members)} ({cause_label(cause)}), then start the stopped members",
            reasons=tuple(m.evidence[-1] for m in members if m.evidence),
            obstacle=obstacle,
            loss=NO_LOSS,
            effects=tuple(NodeEffect(node=m.node, effect="start etcd if it is not running") for m in members if m.node),
            manual_steps=tuple(f"{m.node or m.name}: {_repair_instruction(assessment, m)}" for m in members),
        )


def _repair_instruction(assessment: Assessment, member: MemberAssessment) -> str:
    platform = assessment.platform.advice
    launch = member.launch
    facts = {
        "platform": platform,
        "place": launch.forces_new_cluster if launch else "the etcd flags",
        "directory": member.data.directory if member.data else "DATA_DIR",
    }
    instruction = fill_hint(FAULTS[member.cause].manual_step, facts)
    if member.cause is Cause.FORCES_NEW_CLUSTER and platform.reload_command:
        return hint(instruction, "Then reload the settings:", ShellCommand(platform.reload_command))
    return instruction


def _join_names(members: Sequence[MemberAssessment]) -> str:
    return ", ".join(member.name for member in members)


def plan_start_or_repair(plan: StepList, candidate: Candidate) -> None:
    recover_members(plan, candidate)
    plan.take_snapshot(why=IMMEDIATE_SNAPSHOT_REASON)


def recover_members(plan: StepList, candidate: Candidate) -> tuple[list[MemberAssessment], list[MemberAssessment]]:
    """Add the steps that repair, start and verify the members. Return the started members and all serving members."""
    assessment = plan.assessment
    cause = Cause(candidate.target) if candidate.method is RecoveryMethod.REPAIR else Cause.NONE
    plan.add(steps.Preflight)
    if cause is Cause.NO_SPACE:
        plan.clear_nospace_alarm(assessment.reachable_members)
    if cause is Cause.ADDRESS_CHANGED:
        for member in _voters_with_new_address(assessment):
            urls = member.launch.peer_urls if member.launch is not None else ()
            plan.add(steps.UpdatePeerUrls, member=member.name, member_id=format_etcd_id(member.id or 0), peer_urls=urls)
    if cause is Cause.FALSE_CORRUPT:
        plan.disarm(("CORRUPT",), through=assessment.reachable_members, why=FALSE_ALARM_REASON)
    plan.add_manual_steps(candidate.manual_steps)
    plan.add_on_nodes(steps.StopEtcd, [member.node for member in _members_to_stop(assessment)], why=_STOP_REASON)
    plan.start_phase()
    started = startable_members(assessment, fixed_cause=cause) if assessment.server is None else []
    added = [m for m in started if m.verdict is MemberVerdict.NEVER_STARTED]
    for member in started:
        if member not in added:
            start_reason = (
                "the member's data is intact, and "
                f"{'the earlier steps fix the cause of the failure' if cause else 'etcd only needs to be started'}"
            )
            wait_reason = "etcd is already running but not responding, so the recovery waits for it"
            plan.add(steps.StartEtcd, node=member.node, why=wait_reason if member.is_unresponsive else start_reason)
    correct_peer_urls(plan, added)
    for previous, member in zip((None, *added), added, strict=False):
        if previous is not None:
            plan.add(steps.AwaitJoined, node=previous.node)
        plan.start_phase()
        joins = initial_cluster_for_join(assessment, member, joining=added)
        plan.add(
            steps.StartEtcd, node=member.node, joins=joins, why="the member was added to the cluster but never started"
        )
    running = (
        m for m in assessment.voters if m.verdict.is_reachable or m.verdict is MemberVerdict.SAID_INTACT or m in started
    )
    serving = [m for m in running if m.endpoint]
    await_members(plan, serving, deadline_seconds=_START_DEADLINE_SECONDS)
    free_space_after_start(plan, started, serving, is_space_freed=cause is Cause.NO_SPACE)
    plan.verify(serving)
    return started, serving


def free_space_after_start(
    plan: StepList,
    started: Sequence[MemberAssessment],
    serving: Sequence[MemberAssessment],
    *,
    is_space_freed: bool = False,
) -> None:
    """Add steps that clear the NOSPACE alarm if the cluster or a newly started member has reached its quota.

    Set `is_space_freed` if the plan already has steps that free space on the previously running members.
    """
    assessment = plan.assessment
    if not _has_reached_quota(assessment, started):
        return
    if not is_space_freed and (not assessment.has_quorum or "NOSPACE" in assessment.alarms):
        plan.clear_nospace_alarm(serving)
    elif started:
        plan.clear_nospace_alarm(started, is_compacted=True)


def initial_cluster_for_join(
    assessment: Assessment,
    member: MemberAssessment,
    *,
    joining: Collection[MemberAssessment],
    without: Collection[MemberAssessment] = (),
) -> dict[str, tuple[str, ...]]:
    """Return the `--initial-cluster` entries for one of the `joining` members, after `correct_peer_urls`.

    Duplicate names get a suffix, because etcd treats entries with the same name as one member. This is safe, because
    etcd validates only the URLs (server/etcdserver/api/membership, ValidateClusterAndAssignIDs).
    """
    joining_name = member.configured_name
    peer_urls = member.launch.peer_urls if member.launch is not None and member.launch.peer_urls else member.peer_urls
    corrections = find_peer_url_corrections(assessment, joining)
    others = {
        m.name if m.name != joining_name else f"{m.name}-{format_etcd_id(m.id)}": corrections.get(m.name, m.peer_urls)
        for m in assessment.members
        if m.id is not None and m.name != member.name and m not in without
    }
    return others | {joining_name: peer_urls}


def await_members(
    plan: StepList,
    serving: Sequence[MemberAssessment],
    *,
    added: Sequence[MemberAssessment] = (),
    deadline_seconds: float,
) -> None:
    """Add a step that waits until the members are ready.

    The step does not check the IDs of the members in `added`, because they get new IDs when they join.
    """
    cluster_id = plan.assessment.cluster_id
    plan.add(
        steps.AwaitCluster,
        endpoints=[member.endpoint for member in (*serving, *added) if member.endpoint],
        cluster_id=None if cluster_id is None else format_etcd_id(cluster_id),
        member_ids={m.name: format_etcd_id(m.id) for m in serving if m.id is not None},
        may_be_absent=plan.assessment.absent_ids((*serving, *added)),
        deadline_seconds=deadline_seconds,
    )
