"""List the recovery methods, recommend at most one, and build the plan for the chosen method.

- The planner recommends the least destructive method that safely restores quorum.
- It makes no recommendation if the members have conflicting data, if the quorum status is unknown, or if the store or a
  member has data that the cluster is missing. The same applies if the cluster's history has diverged, unless the cause
  is a fresh bootstrap on empty disks.
- A surviving member is preferred over a snapshot, unless the snapshot is newer. Creating a new cluster is not
  recommended while a member's data is unreadable, because that data may be the newest.
- A method that has already failed in the same situation is not recommended
  (`domain/recovery/planning/past_failures.py`).
- A platform provides the node operations, and can add methods of its own (`platform.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.discovery import hosts_of
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, QuorumStatus, StoreOwnership
from etcd_dr.domain.recovery.candidate import (
    NO_MISSING_FILES,
    Candidate,
    MissingControlPlaneFiles,
    NodeEffect,
    PlanOptions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.data_loss.histories import describe_histories, diverged_members, existing_cluster_loss
from etcd_dr.domain.recovery.data_loss.losses import describe_loss, with_doubtful_keys
from etcd_dr.domain.recovery.data_loss.untested_etcd import unproven_damage
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin, extract_plan_facts
from etcd_dr.domain.recovery.planning.distribution_steps import (
    ALARM_CAUSES,
    requires_node_changes,
    with_distribution_steps,
)
from etcd_dr.domain.recovery.planning.fence_takeover import with_fence_takeover
from etcd_dr.domain.recovery.planning.follow_up import follow_up_tasks
from etcd_dr.domain.recovery.planning.method_order import sort_candidates
from etcd_dr.domain.recovery.planning.new_cluster import NewClusterSpec
from etcd_dr.domain.recovery.planning.new_cluster_candidates import NewClusterCandidates, build_new_cluster_candidates
from etcd_dr.domain.recovery.planning.past_failures import find_repeated_failure
from etcd_dr.domain.recovery.planning.remaining_data import describe_remaining_data
from etcd_dr.domain.recovery.planning.replacement import (
    is_stray_member,
    replaced_members,
)
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.planning.source_choice import snapshot_source
from etcd_dr.domain.recovery.planning.start_and_repair import describe_unbindable_members
from etcd_dr.domain.recovery.planning.survivor_choice import replay_problem, survivor_source
from etcd_dr.domain.recovery.planning.v2_plan import v2_differences, with_v2_loss
from etcd_dr.domain.recovery.planning.workload_plan import checks_current_workloads
from etcd_dr.domain.recovery.steps import (
    FenceWriters,
    PlanStep,
    PreflightStep,
    ReplaceFiles,
    RestoreControlPlaneFiles,
)
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.mass_deletion import has_only_plain_keys
from etcd_dr.domain.snapshots.revision_bump import bump_for
from etcd_dr.errors import NothingPossible, UsageError
from etcd_dr.hints import ShellCommand, combine_problems, hint, problem_advice, problem_summary

_FOREIGN_STORE_WARNING = (
    "the store may belong to another cluster, because no node has a cluster ID or peer URL of its snapshots. The "
    "recovery does not write to the store, so it takes no snapshots and can be resumed only on this machine"
)
_RELEASE_EFFECT = "release its pods to the other nodes, and keep its Node for a replacement"


def propose_candidates(situation: RecoverySituation) -> tuple[Candidate, ...]:
    """Return a candidate for every recovery method.

    The recommended candidate comes first, followed by the others from least to most destructive. Raises
    SnapshotNotFound or SnapshotAmbiguous if the user's snapshot selector does not match exactly one snapshot.
    """
    assessment = situation.assessment
    options = situation.options
    rules = assessment.platform.planning
    new_cluster = build_new_cluster_candidates(situation)
    candidates = rules.existing_cluster_candidates(situation)
    candidates += [new_cluster.rebuild, *new_cluster.diverged_rebuilds, new_cluster.restore]

    candidates = [_block_if_uncertain(candidate, assessment) for candidate in candidates]
    candidates = [_block_if_wrong_store(candidate, assessment.store_ownership, options) for candidate in candidates]

    recommended = _recommend(assessment, candidates, new_cluster)
    candidates, recommended = rules.revise_proposal(situation, candidates, recommended)
    marked = [_with_recommendation(c, situation, is_recommended=c is recommended) for c in candidates]
    marked = [_with_store_warning(candidate, assessment.store_ownership) for candidate in marked]
    marked = [with_distribution_steps(candidate, assessment) for candidate in marked]
    marked = [rules.with_warnings(candidate, assessment) for candidate in marked]
    ordered = sort_candidates((_with_total_loss(candidate, assessment) for candidate in marked), situation)
    return tuple(with_v2_loss(candidate, assessment) for candidate in ordered)


def _block_if_uncertain(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Block a method that needs a node on which etcd's data directory is uncertain.

    A new cluster needs every node, except the nodes of members that the user declared lost. An unusable new
    machine blocks every method, because it may show another cluster.
    """
    creates_cluster = candidate.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)
    changes_members = candidate.method in (RecoveryMethod.START, RecoveryMethod.REPLACE)
    nodes = {effect.node for effect in candidate.effects} if changes_members else set()
    obstacle = assessment.platform.inspection.new_machine_obstacle(assessment) or combine_problems(
        state.uncertain_launch
        for member in assessment.members
        if (state := member.report) is not None
        and (member.node in nodes or (creates_cluster and member.verdict is not MemberVerdict.SAID_LOST))
    )
    return candidate.model_copy(update={"obstacle": obstacle, "needs": (), "because": ()}) if obstacle else candidate


def _block_if_wrong_store(candidate: Candidate, ownership: StoreOwnership, options: PlanOptions) -> Candidate:
    is_affected = ownership.is_main_store_wrong or candidate.method is RecoveryMethod.RESTORE
    if not ownership.problem or not is_affected or options.allow_cluster_mismatch:
        return candidate
    return candidate.model_copy(update={"obstacle": ownership.problem, "needs": (), "because": (), "ambiguity": None})


def _with_store_warning(candidate: Candidate, ownership: StoreOwnership) -> Candidate:
    if not ownership.is_foreign or candidate.method is RecoveryMethod.NOTHING:
        return candidate
    return candidate.model_copy(
        update={
            "warnings": (_FOREIGN_STORE_WARNING, *candidate.warnings),
            "reasons": (_FOREIGN_STORE_WARNING, *candidate.reasons),
        }
    )


def _with_recommendation(candidate: Candidate, situation: RecoverySituation, *, is_recommended: bool) -> Candidate:
    failure = find_repeated_failure(candidate, situation.assessment, situation.past_recoveries)
    if not failure:
        return candidate.model_copy(update={"is_recommended": is_recommended})
    warning = f"the {_method_label(candidate)} was already tried, and {failure}"
    return candidate.model_copy(
        update={
            "earlier_failure": warning,
            "warnings": (warning, *candidate.warnings),
            "reasons": (warning, *candidate.reasons),
        }
    )


def _with_total_loss(candidate: Candidate, assessment: Assessment) -> Candidate:
    if candidate.method not in (RecoveryMethod.START, RecoveryMethod.REPAIR, RecoveryMethod.REPLACE):
        return candidate
    stopped = (member for member in assessment.members if member.verdict is MemberVerdict.DOWN)
    loss = with_doubtful_keys(existing_cluster_loss(candidate.loss, assessment), stopped)
    return candidate.model_copy(update={"loss": loss})


def _recommend(
    assessment: Assessment, candidates: Sequence[Candidate], new_cluster: NewClusterCandidates
) -> Candidate | None:
    ready = [c for c in candidates if c.is_ready]
    match assessment.quorum:
        case QuorumStatus.HELD:
            return None if assessment.data_conflict else _recommend_with_quorum(assessment, ready)
        case QuorumStatus.MAY_RETURN:
            if diverged_members(assessment) or assessment.regression:
                return None
            start = _find_candidate(ready, RecoveryMethod.START)
            repair = _find_candidate(ready, RecoveryMethod.REPAIR)
            if _is_start_blocked_by_certificate(assessment, start, repair):
                return repair
            return start or repair
        case QuorumStatus.LOST_FOR_GOOD:
            if new_cluster.has_unreadable_data or assessment.data_conflict or diverged_members(assessment):
                return None
            if new_cluster.restore.ambiguity is not None and not new_cluster.is_survivor_newer:
                return None
            order = (
                (new_cluster.rebuild, new_cluster.restore)
                if new_cluster.is_survivor_newer
                else (new_cluster.restore, new_cluster.rebuild)
            )
            return next((c for c in order if c.is_ready), None)
        case QuorumStatus.CANNOT_TELL:
            return None


def _is_start_blocked_by_certificate(assessment: Assessment, start: Candidate | None, repair: Candidate | None) -> bool:
    """Return whether expired certificates are likely to prevent the members from starting.

    True if any member has an expired certificate and all target members are running but unresponsive. Certificates are
    usually issued together, so the others have probably expired too, even if the logs do not show it.
    """
    if start is None or repair is None or repair.target != Cause.CERTIFICATE_EXPIRED.value:
        return False
    return all(assessment.member(name).is_unresponsive for name in start.target.split(",") if name)


def _recommend_with_quorum(assessment: Assessment, ready: Sequence[Candidate]) -> Candidate | None:
    """Recommend a recovery for a cluster that has quorum, in this order of priority:

    1. Replace members whose files were deleted, because data loss is imminent.
    2. Clear alarms, because they block writes.
    3. Start stopped members.
    4. Make other repairs.
    5. Replace other members.
    """
    alarms = [c for c in ready if c.method is RecoveryMethod.REPAIR and c.target in ALARM_CAUSES]
    # If it is unclear which cluster is the right one, a new member could join the wrong cluster.
    is_unambiguous = all(is_stray_member(assessment, rival) for rival in assessment.foreign_members)
    required_replacements = [
        c for c in ready if c.method is RecoveryMethod.REPLACE and is_unambiguous and _must_be_replaced(assessment, c)
    ]
    by_priority = [
        _find_candidate(ready, RecoveryMethod.NOTHING),
        *(required_replacements if any(m.cause is Cause.FILES_GONE for m in assessment.members) else []),
        *alarms,
        _find_candidate(ready, RecoveryMethod.START),
        _find_candidate(ready, RecoveryMethod.REPAIR),
        *required_replacements,
    ]
    return next((c for c in by_priority if c is not None), None)


def _must_be_replaced(assessment: Assessment, candidate: Candidate) -> bool:
    """Return whether the candidate's target member must be replaced.

    Returns False for a running learner that can still catch up.
    """
    member = replaced_members(assessment, candidate.target)[0]
    return member.verdict is not MemberVerdict.LEARNER or member.cause in (Cause.FILES_GONE, Cause.LEARNER_STUCK)


def _find_candidate(candidates: Sequence[Candidate], method: RecoveryMethod) -> Candidate | None:
    return next((c for c in candidates if c.method is method), None)


def choose_candidate(candidates: Sequence[Candidate], options: PlanOptions, *, assessment: Assessment) -> Candidate:
    """Return the requested candidate, or the recommended candidate if the user did not request one.

    Selecting a snapshot implies the restore method. Raises NothingPossible if no matching candidate is ready to run.
    """
    method = options.method or (RecoveryMethod.RESTORE if options.selector is not None else None)
    matching = [c for c in candidates if method in (None, c.method) and options.member in ("", c.target)]
    is_requested = method is not None or bool(options.member)
    eligible = [c for c in matching if (c.is_ready if is_requested else c.is_recommended)]
    if eligible:
        return next((c for c in eligible if c.is_recommended), eligible[0])
    if not matching and options.member:
        _reject_ineligible_member(candidates, method, options.member, cluster=assessment.cluster)
    raise build_no_method_error(
        matching or [c for c in candidates if method in (None, c.method)], assessment, is_requested=is_requested
    )


def build_no_method_error(
    candidates: Sequence[Candidate], assessment: Assessment, *, is_requested: bool = False
) -> NothingPossible:
    if is_requested:
        problem = combine_problems(map(_explain_not_chosen, candidates))
    elif not any(c.command for c in candidates):
        problem = (
            "no recovery method can be used with the available information: "
            f"{_explain_no_recommendation(assessment, candidates)}"
        )
    else:
        problem = f"cannot choose a recovery method automatically: {_explain_no_recommendation(assessment, candidates)}"

    # An ambiguous restore point has its own commands, and a single further command would look like a recommendation.
    method_hints = [_method_hint(c, stated=problem) for c in candidates if c.command and c.ambiguity is None]
    obstacles = dict.fromkeys(
        f"The {c.method} method cannot be used: {c.obstacle}"
        for c in candidates
        if c.obstacle
        and c.method is not RecoveryMethod.NOTHING
        and c.obstacle not in problem
        and assessment.reason not in c.obstacle
    )
    if not method_hints and not is_requested:
        method_hints = list(obstacles)
    lacks_snapshot = any(c.method is RecoveryMethod.RESTORE and not c.target for c in candidates)
    manual_steps = dict.fromkeys(step for c in candidates for step in c.manual_steps)
    remaining = describe_remaining_data(assessment) if lacks_snapshot and not assessment.store_ownership.problem else ""
    next_step = hint(
        *assessment.urgent_actions,
        problem_advice(problem),
        "To see the status of each member, run:",
        ShellCommand(f"etcd-dr recover assess --cluster {assessment.cluster}"),
        *method_hints,
        *(f"Manual step: {step}" for step in manual_steps),
        "" if remaining in problem else remaining,
    )
    error = NothingPossible(problem_summary(problem), subject=assessment.cluster, next_step=next_step)
    error.methods = [
        {
            "way": c.method.value,
            "target": c.target,
            "command": c.command,
            "loses": c.loss.text,
            "because": combine_problems(c.because),
            "obstacle": c.obstacle,
        }
        for c in candidates
    ]
    return error


def _explain_not_chosen(candidate: Candidate) -> str:
    if candidate.obstacle:
        return f"the {_method_label(candidate)} cannot be used: {candidate.obstacle}"
    if candidate.is_ready:
        return f"the {_method_label(candidate)} does not match the specified member"
    return f"the {_method_label(candidate)} requires confirmation: {combine_problems(candidate.because)}"


def _method_hint(candidate: Candidate, *, stated: str) -> str:
    reasons = [summary for summary in map(problem_summary, candidate.because) if summary not in stated]
    return hint(
        f"Data loss with the {_method_label(candidate)}: {describe_loss(candidate.loss)}.",
        *(f"Confirmation required: {reason}." for reason in reasons),
        "To plan this recovery, run:",
        ShellCommand(candidate.command),
    )


def _method_label(candidate: Candidate) -> str:
    return f"{candidate.method} method ({candidate.target})" if candidate.target else f"{candidate.method} method"


def _explain_no_recommendation(assessment: Assessment, candidates: Sequence[Candidate]) -> str:
    choices = [c.because[0] for c in candidates if c.ambiguity is not None and c.because]
    if assessment.access_problem or assessment.data_conflict or (choices and not assessment.has_quorum):
        return assessment.access_problem or combine_problems([assessment.data_conflict, *choices])
    if problem := describe_unbindable_members(assessment):
        return problem
    if failure := next((c.earlier_failure for c in candidates if c.earlier_failure), ""):
        return hint(failure, "If you have fixed the cause, select that method explicitly.")
    if assessment.quorum is QuorumStatus.CANNOT_TELL:
        return f"it is unknown whether quorum is permanently lost; {assessment.reason}"
    if histories := describe_histories(assessment):
        return histories
    for member in assessment.members:
        if not member.can_be_source and (problem := replay_problem(member)):
            return f"{member.name} may have the newest data, but {problem}"
    if not assessment.has_quorum:
        return f"quorum is lost; {assessment.reason}"
    no_action = _find_candidate(candidates, RecoveryMethod.NOTHING)
    if no_action is not None and no_action.obstacle:
        return f"the cluster has quorum, but {no_action.obstacle}"
    return f"the cluster has quorum; {assessment.reason}"


def _reject_ineligible_member(
    candidates: Sequence[Candidate], method: RecoveryMethod | None, member: str, *, cluster: str
) -> None:
    eligible = [c for c in candidates if c.method is method and c.target]
    if method is None or (eligible and method not in (RecoveryMethod.REPLACE, RecoveryMethod.REBUILD)):
        return
    names = "; ".join(
        f"{c.target}{f' (cannot be used: {problem_summary(c.obstacle)})' if c.obstacle else ''}" for c in eligible
    )
    raise NothingPossible(
        f"cannot use the {method} method with member {member} (eligible members: {names or 'none'})",
        subject=cluster,
        next_step=hint(
            "To see the status of each member, run:", ShellCommand(f"etcd-dr recover assess --cluster {cluster}")
        ),
    )


def build_plan(
    situation: RecoverySituation,
    candidate: Candidate,
    *,
    origin: PlanOrigin,
    alternatives: Sequence[Candidate] = (),
    lost_files: MissingControlPlaneFiles = NO_MISSING_FILES,
) -> Plan:
    """Build the recovery plan for a candidate returned by `propose_candidates` with the same inputs.

    The other candidates are stored in the plan for reference. Raises NothingPossible if the candidate is blocked, and
    UsageError if the cluster does not need recovery.
    """
    assessment = situation.assessment
    catalog = situation.catalog.value
    has_only_backup = catalog is not None and catalog.is_temporary
    is_store_available = catalog is not None and not has_only_backup
    if not candidate.is_possible:
        raise NothingPossible(
            f"the {candidate.method} method cannot be used: {problem_summary(candidate.obstacle)}",
            subject=assessment.cluster,
            next_step=hint(
                problem_advice(candidate.obstacle),
                "To list the recovery methods, run:",
                ShellCommand(f"etcd-dr recover assess --cluster {assessment.cluster}"),
            ),
        )
    if candidate.method is RecoveryMethod.NOTHING:
        raise UsageError(
            "the cluster is healthy and does not need recovery",
            subject=assessment.cluster,
            next_step=hint(
                "To check its health in detail, run:",
                ShellCommand(f"etcd-dr status health --cluster {assessment.cluster}"),
            ),
        )

    new_cluster = None
    creates_cluster = candidate.method in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE)
    if creates_cluster and assessment.server is None:
        new_cluster = _define_new_cluster(situation, candidate, token=origin.token, lost_files=lost_files)

    has_external_backups = any(s.summary.external_file is not None for s in situation.snapshots)
    is_store_foreign = assessment.store_ownership.is_foreign
    can_save = not (has_external_backups or is_store_foreign or has_only_backup)
    rules = assessment.platform.planning
    steps = rules.step_list(assessment, takes_snapshots=can_save and (new_cluster is not None or is_store_available))
    if assessment.server is not None and requires_node_changes(candidate):
        steps.add_manual_steps(candidate.manual_steps)
    elif new_cluster is not None:
        rules.plan_new_cluster(steps, situation, new_cluster)
    else:
        rules.plan_existing_cluster(steps, situation, candidate, lost_files)
    if situation.options.control_plane_endpoint and not any(step.changes_api_endpoint for step in steps):
        raise UsageError(
            "the plan does not set up any blank kubeadm machine, so it cannot change the endpoint",
            subject="--control-plane-endpoint",
            next_step="Remove --control-plane-endpoint, or specify the blank machines with --new-node NAME=ADDRESS.",
        )
    planned_nodes = {step.node for step in steps}
    planned_nodes |= {node for step in steps if isinstance(step, PreflightStep) for node in step.affected_nodes}
    new_machines = {
        node: lost
        for node, lost in assessment.platform.inspection.pair_machines(assessment).items()
        if node in planned_nodes
    }
    lost_machines = _find_lost_machines(assessment, new_machines.values()) if rules.leaves_lost_pods(steps) else ()
    effects = (*candidate.effects, *(NodeEffect(node=lost.name, effect=_RELEASE_EFFECT) for lost in lost_machines))
    plan = Plan(
        recovery_id=origin.recovery_id,
        cluster=assessment.cluster,
        platform=assessment.platform.name,
        made_at=origin.created_at,
        made_by=origin.created_by,
        tool_version=origin.tool_version,
        chosen=candidate.model_copy(update={"named": "", "effects": effects}),  # `named` is not stored.
        refused=tuple(other.model_copy(update={"named": ""}) for other in alternatives),
        facts=extract_plan_facts(
            assessment, snapshot_id=candidate.target if candidate.method is RecoveryMethod.RESTORE else ""
        ),
        highest_revision_seen=assessment.highest_observed_revision,
        snapshot_hash=rules.expected_snapshot_hash(situation, candidate),
        source=new_cluster.source if new_cluster else None,
        expected=new_cluster.expected if new_cluster else None,
        steps=with_fence_takeover(steps, assessment.node_reports),
        afterwards=(
            *lost_files.manual_steps(_nodes_with_step(steps, RestoreControlPlaneFiles)),
            *_restart_advice(steps),
            *rules.cleanup_tasks(steps, origin.recovery_id),
            *_backup_advice(
                has_external_backups=has_external_backups,
                is_store_foreign=is_store_foreign,
                is_manual=creates_cluster and new_cluster is None,
            ),
            *follow_up_tasks(steps, new_cluster, is_store_available=is_store_available, new_machines=new_machines),
        ),
        statements=dict(assessment.declarations),
        surroundings=(
            *v2_differences(assessment, next(reversed(situation.snapshots), None)),
            *unproven_damage(assessment, kept_revision=new_cluster.source.revision),
        )
        if new_cluster
        else (),
        new_machines=new_machines,
        lost_machines=lost_machines,
        is_store_foreign=is_store_foreign,
        checks_current_workloads=checks_current_workloads(candidate, assessment),
        ignored_checks=situation.options.ignored_checks,
        trusted_unsigned=tuple(str(s.id) for s in situation.snapshots if not s.signature.is_acceptable),
    )
    return rules.finish_plan(plan, situation)


def _find_lost_machines(assessment: Assessment, replaced: Collection[str]) -> tuple[MachineName, ...]:
    return tuple(
        MachineName(name=member.name, addresses=tuple(dict.fromkeys(hosts_of(member))))
        for member in assessment.members
        if member.verdict is MemberVerdict.SAID_LOST and member.name not in replaced
    )


def _backup_advice(*, has_external_backups: bool, is_store_foreign: bool, is_manual: bool) -> Iterator[str]:
    if has_external_backups:
        yield (
            "Take a backup now with the tool that normally backs up this cluster. The cluster uses external "
            "backups, so the recovery does not take a snapshot."
        )
    elif is_store_foreign:
        yield hint(
            "If the store belongs to another cluster, configure a separate store for this cluster. Then take a "
            "snapshot:",
            ShellCommand("etcd-dr snapshot save"),
        )
    elif is_manual:
        yield hint("Take a snapshot of the new cluster:", ShellCommand("etcd-dr snapshot save"))


def _nodes_with_step(steps: Sequence[PlanStep], *kinds: type[PlanStep]) -> frozenset[str]:
    return frozenset(step.node for step in steps if isinstance(step, kinds))


def _restart_advice(steps: Sequence[PlanStep]) -> Iterator[str]:
    if nodes := sorted(_nodes_with_step(steps, ReplaceFiles) - _nodes_with_step(steps, FenceWriters)):
        yield (
            f"If kube-apiserver and kube-controller-manager run on {', '.join(nodes)}, restart them. They read "
            "the restored files only at startup."
        )


def _define_new_cluster(
    situation: RecoverySituation, candidate: Candidate, *, token: str, lost_files: MissingControlPlaneFiles
) -> NewClusterSpec:
    assessment = situation.assessment
    planned = situation.new_membership
    snapshots = situation.snapshots
    no_bump = situation.options.no_bump
    if candidate.method is RecoveryMethod.REBUILD:
        survivor = assessment.member(candidate.target)
        source = survivor_source(survivor)
        snapshot = snapshots[-1] if snapshots else None
    else:
        survivor = None
        snapshot = next(
            (s for s in situation.snapshots_around(candidate.target) if str(s.id) == candidate.target), None
        )
        if snapshot is None:
            raise NothingPossible(
                f"snapshot {candidate.target} is no longer in the store",
                subject=assessment.cluster,
                next_step=hint("Start again:", ShellCommand("etcd-dr restore")),
            )
        source = snapshot_source(snapshot, candidate.restore_point)

    highest = assessment.highest_observed_revision
    # A survivor's revision may be unknown. The bump then equals the target revision.
    revision = source.revision or 0
    bump = bump_for(
        revision, highest_seen=assessment.highest_served_revision, snapshots=snapshots, until=assessment.assessed_at
    )
    # A restore of a cluster that has quorum takes a safety snapshot first.
    discards_live_data = assessment.has_quorum and candidate.method is RecoveryMethod.RESTORE and candidate.named
    return NewClusterSpec(
        source=source,
        membership=planned,
        expected=assessment.platform.planning.predict_cluster(situation, source, token),
        bump_revision=0 if no_bump else bump,
        lowest_revision=revision if no_bump else max(revision, highest or 0),
        etcdutl_minor=situation.rebuild_compatibility.minor,
        survivor=survivor,
        restore_point=candidate.restore_point,
        replaced_cluster_id=format_etcd_id(assessment.cluster_id)
        if discards_live_data and assessment.cluster_id is not None
        else "",
        missing_files=lost_files,
        manual_steps=candidate.manual_steps,
        stale_address_keys=snapshot.expects.left.addresses
        if snapshot and snapshot.expects and snapshot.expects.left
        else (),
        files_snapshot_id=str(find_files_snapshot(snapshot, snapshots).id) if snapshot and planned.founder else "",
        control_plane_endpoint=situation.options.control_plane_endpoint,
        is_kubernetes=snapshot is not None and not has_only_plain_keys(snapshot),
        source_cluster_id=(snapshot.manifest.source.cluster_id or "") if snapshot is not None else "",
        is_exact=situation.options.exact,
        has_all_writes=candidate.loss.revisions == 0 and not assessment.has_quorum,
    )
