"""List the recovery methods, recommend at most one, and build the plan for the chosen method.

- All methods are listed, in the order defined by `sort_methods`. A method that cannot be used includes the reason.
- The planner recommends the least destructive method that safely restores quorum.
- The planner recommends nothing if the members' data conflicts, the quorum status is unknown, or the store or a member
  has data that the cluster is missing. The same applies if there are two data histories, unless one is only a cluster
  that was bootstrapped again empty. In these cases, the user must investigate and decide.
- A surviving member is preferred over a snapshot, unless the snapshot is newer. A new cluster is not recommended while
  a member has unreadable data, which may be the newest.
- Reattaching the volumes of deleted PVCs takes precedence over all other methods (`domain/recovery/volumes.py`).
- Platforms differ only in how the steps operate on the nodes. See `domain/recovery/talos.py` and
  `domain/recovery/distribution_steps.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery import talos
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import NOTHING_LOST, Candidate, LostFiles, PlanOptions, Way
from etcd_dr.domain.recovery.distribution_steps import ALARM_CAUSES, by_own_commands, is_done_by_hand
from etcd_dr.domain.recovery.follow_up import afterwards
from etcd_dr.domain.recovery.histories import blocking_rivals, history_text
from etcd_dr.domain.recovery.losses import with_missing_data
from etcd_dr.domain.recovery.method_order import sort_methods
from etcd_dr.domain.recovery.new_cluster import NewCluster, expected_cluster, plan_new_cluster
from etcd_dr.domain.recovery.new_cluster_options import NewClusterOptions, Situation, new_cluster_options
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin, facts_of
from etcd_dr.domain.recovery.problems import combine_problems, problem_advice, problem_summary
from etcd_dr.domain.recovery.replacement import has_strayed, plan_replacement, replaced_members, replacements
from etcd_dr.domain.recovery.source_choice import snapshot_source, survivor_source
from etcd_dr.domain.recovery.start_and_repair import nothing, plan_start_or_repair, repairs, start
from etcd_dr.domain.recovery.step_list import StepList
from etcd_dr.domain.recovery.steps import FenceWriters, PutCompanions, ReplaceFiles, SetDataAside, StartEtcd, Step
from etcd_dr.domain.recovery.volumes import Reservation, without_pods
from etcd_dr.domain.snapshots.raised_revisions import bump_for
from etcd_dr.errors import NothingPossible, UsageError
from etcd_dr.hints import ShellCommand, hint


def propose(situation: Situation) -> tuple[Candidate, ...]:
    """Return a candidate for every recovery method, with the recommended one first and then the least destructive.

    Raises SnapshotNotFound or SnapshotAmbiguous if the selector does not match exactly one snapshot.
    """
    assessment = situation.assessment
    options = situation.options
    rates = situation.rates
    new_cluster = new_cluster_options(situation)
    if assessment.is_talos:
        candidates = [*talos.options_without_new_cluster(assessment, options), new_cluster.rebuild, new_cluster.restore]
    else:
        candidates = [
            nothing(assessment),
            start(assessment, rates),
            *repairs(assessment, rates),
            *replacements(assessment, rates, options),
            new_cluster.rebuild,
            *new_cluster.other_histories,
            new_cluster.restore,
        ]

    volumes = Reservation.of(situation)
    if volumes is not None:
        candidates = [volumes.noted_in(candidate) for candidate in candidates]
    recommended = _recommended(assessment, candidates, new_cluster)
    reserve = volumes.option() if volumes is not None else without_pods(situation)
    if volumes is not None and recommended is not None and volumes.stands_before(recommended):
        recommended = None
    if reserve is not None:
        candidates = [reserve, *candidates]
        if reserve.is_ready:
            recommended = reserve
    marked = [c.model_copy(update={"is_recommended": True}) if c is recommended else c for c in candidates]
    marked = [by_own_commands(candidate, assessment) for candidate in marked]
    return sort_methods((_with_setback(candidate, assessment) for candidate in marked), situation)


def _with_setback(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Add the data that the cluster has already lost to the loss of a method that continues with its current data."""
    if assessment.setback is None or candidate.way not in (Way.START, Way.REPAIR, Way.REPLACE):
        return candidate
    return candidate.model_copy(update={"loss": with_missing_data(candidate.loss, assessment.setback)})


def _recommended(
    assessment: Assessment, candidates: Sequence[Candidate], new_cluster: NewClusterOptions
) -> Candidate | None:
    if assessment.is_talos and (assessment.dispute or assessment.two_clusters):
        return None
    ready = [c for c in candidates if c.is_ready]
    match assessment.quorum:
        case QuorumStatus.HELD:
            return None if assessment.dispute else _while_held(assessment, ready)
        case QuorumStatus.MAY_RETURN:
            if blocking_rivals(assessment) or assessment.setback:
                return None
            start = _first(ready, Way.START)
            repair = _first(ready, Way.REPAIR)
            if _waits_in_vain(assessment, start, repair):
                return repair
            return start or repair
        case QuorumStatus.LOST_FOR_GOOD:
            if new_cluster.has_unread or assessment.dispute or blocking_rivals(assessment):
                return None
            order = (
                (new_cluster.rebuild, new_cluster.restore)
                if new_cluster.is_survivor_newer
                else (new_cluster.restore, new_cluster.rebuild)
            )
            return next((c for c in order if c.is_ready), None)
        case QuorumStatus.CANNOT_TELL:
            return None


def _waits_in_vain(assessment: Assessment, start: Candidate | None, repair: Candidate | None) -> bool:
    """Return whether all members to start are already running and some member has an expired certificate.

    Certificates are usually issued together, so the other members probably have the same problem even if their logs do
    not show it.
    """
    if start is None or repair is None or repair.target != Cause.CERTIFICATE_EXPIRED.value:
        return False
    return all(assessment.member(name).is_silent for name in start.target.split(",") if name)


def _while_held(assessment: Assessment, ready: Sequence[Candidate]) -> Candidate | None:
    """Return the candidate to recommend for a cluster that has quorum.

    Members whose files were deleted come first, because their data is about to be lost. Alarms come next, because they
    block writes. They are followed by stopped members, other repairs and replacements.
    """
    alarms = [c for c in ready if c.way is Way.REPAIR and c.target in ALARM_CAUSES]
    # If it is unclear which cluster is the right one, a new member could join the wrong cluster.
    is_unambiguous = all(has_strayed(assessment, rival) for rival in assessment.rivals)
    required_replacements = [
        c for c in ready if c.way is Way.REPLACE and is_unambiguous and _must_be_replaced(assessment, c)
    ]
    by_priority = [
        _first(ready, Way.NOTHING),
        *(required_replacements[:1] if any(m.cause is Cause.FILES_GONE for m in assessment.members) else []),
        *alarms[:1],
        _first(ready, Way.START),
        _first(ready, Way.REPAIR),
        *required_replacements[:1],
    ]
    return next((c for c in by_priority if c is not None), None)


def _must_be_replaced(assessment: Assessment, candidate: Candidate) -> bool:
    """Return whether to recommend a replacement. A running learner that can still catch up does not need one."""
    member = replaced_members(assessment, candidate.target)[0]
    return member.verdict is not MemberVerdict.LEARNER or member.cause in (Cause.FILES_GONE, Cause.LEARNER_STUCK)


def _first(candidates: Sequence[Candidate], method: Way) -> Candidate | None:
    return next((c for c in candidates if c.way is method), None)


def choose(candidates: Sequence[Candidate], options: PlanOptions, *, assessment: Assessment) -> Candidate:
    """Return the requested candidate, or the recommended candidate if the user did not request one.

    Selecting a snapshot implies the restore method. Raises NothingPossible if no matching candidate is ready to run.
    """
    method = options.way or (Way.RESTORE if options.selector is not None else None)
    matching = [c for c in candidates if method in (None, c.way) and options.member in ("", c.target)]
    is_requested = method is not None or bool(options.member)
    eligible = [c for c in matching if (c.is_ready if is_requested else c.is_recommended)]
    if eligible:
        return next((c for c in eligible if c.is_recommended), eligible[0])
    if not matching and options.member:
        _refuse_unfit_member(candidates, method, options.member, cluster=assessment.cluster)
    raise refusal_of(
        matching or [c for c in candidates if method in (None, c.way)], assessment, is_asked_for=is_requested
    )


def refusal_of(
    candidates: Sequence[Candidate], assessment: Assessment, *, is_asked_for: bool = False
) -> NothingPossible:
    """Return the error that explains why no recovery method was chosen.

    The hint lists the command for each possible method or, if there are none, the obstacles. Manual steps come last.
    The error's `ways` attribute describes all candidates for JSON output.
    """
    if is_asked_for:
        problem = combine_problems(map(_why_not_ready, candidates))
    elif not any(c.command for c in candidates):
        problem = (
            f"no recovery method can be used with the available information: {_why_nothing(assessment, candidates)}"
        )
    else:
        problem = f"cannot choose a recovery method automatically: {_why_nothing(assessment, candidates)}"

    method_hints = [_offer(c, stated=problem) for c in candidates if c.command]
    obstacles = dict.fromkeys(
        f"The {c.way} method cannot be used: {c.obstacle}"
        for c in candidates
        if c.obstacle and c.way is not Way.NOTHING and c.obstacle not in problem and assessment.reason not in c.obstacle
    )
    if not method_hints and not is_asked_for:
        method_hints = list(obstacles)
    manual_steps = dict.fromkeys(step for c in candidates for step in c.manual_steps)
    next_step = hint(
        *assessment.urgent,
        problem_advice(problem),
        "To see the status of each member, run:",
        ShellCommand(f"etcd-dr recover assess --cluster {assessment.cluster}"),
        *method_hints,
        *(f"Manual step: {step}" for step in manual_steps),
    )
    error = NothingPossible(problem_summary(problem), subject=assessment.cluster, next_step=next_step)
    error.ways = [
        {
            "way": c.way.value,
            "target": c.target,
            "command": c.command,
            "loses": c.loss.text,
            "because": combine_problems(c.because),
            "obstacle": c.obstacle,
        }
        for c in candidates
    ]
    return error


def _why_not_ready(candidate: Candidate) -> str:
    if candidate.obstacle:
        return f"the {_name(candidate)} cannot be used: {candidate.obstacle}"
    return f"the {_name(candidate)} requires confirmation: {combine_problems(candidate.because)}"


def _offer(candidate: Candidate, *, stated: str) -> str:
    """Return a hint with a method's data loss and command. Reasons that are already `stated` are omitted."""
    reasons = [summary for summary in map(problem_summary, candidate.because) if summary not in stated]
    return hint(
        f"Data loss with the {_name(candidate)}: {candidate.loss.label}.",
        *(f"Confirmation required: {reason}." for reason in reasons),
        "To plan this recovery, run:",
        ShellCommand(candidate.command),
    )


def _name(candidate: Candidate) -> str:
    return f"{candidate.way} method ({candidate.target})" if candidate.target else f"{candidate.way} method"


def _why_nothing(assessment: Assessment, candidates: Sequence[Candidate]) -> str:
    if assessment.blinded or assessment.dispute:
        return assessment.blinded or assessment.dispute
    if assessment.quorum is QuorumStatus.CANNOT_TELL:
        return f"it is unknown whether quorum is permanently lost; {assessment.reason}"
    if histories := history_text(assessment):
        return histories
    if not assessment.is_held:
        return f"quorum is lost; {assessment.reason}"
    no_action = _first(candidates, Way.NOTHING)
    if no_action is not None and no_action.obstacle:
        return f"the cluster has quorum, but {no_action.obstacle}"
    return f"the cluster has quorum; {assessment.reason}"


def _refuse_unfit_member(candidates: Sequence[Candidate], method: Way | None, member: str, *, cluster: str) -> None:
    """Raise NothingPossible with a list of the eligible members.

    Does nothing if no method was requested, or if the method has targets that `--member` does not select.
    """
    eligible = [c for c in candidates if c.way is method and c.target]
    if method is None or (eligible and method not in (Way.REPLACE, Way.REBUILD)):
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


def make_plan(
    situation: Situation,
    candidate: Candidate,
    *,
    origin: PlanOrigin,
    refused: Sequence[Candidate] = (),
    lost_files: LostFiles = NOTHING_LOST,
) -> Plan:
    """Build the plan for a candidate that `propose_candidates` returned for the same situation.

    The other candidates are stored in the plan for reference. Raises NothingPossible if the candidate has an obstacle,
    and UsageError if the cluster does not need recovery.
    """
    assessment = situation.assessment
    is_store_available = situation.catalogue.value is not None
    if not candidate.is_possible:
        raise NothingPossible(
            f"the {candidate.way} method cannot be used: {problem_summary(candidate.obstacle)}",
            subject=assessment.cluster,
            next_step=hint(
                problem_advice(candidate.obstacle),
                "To list the recovery methods, run:",
                ShellCommand(f"etcd-dr recover assess --cluster {assessment.cluster}"),
            ),
        )
    if candidate.way is Way.NOTHING:
        raise UsageError(
            "the cluster is healthy and does not need recovery",
            subject=assessment.cluster,
            next_step=hint(
                "To check its health in detail, run:", ShellCommand(f"etcd-dr health --cluster {assessment.cluster}")
            ),
        )

    new_cluster = None
    creates_cluster = candidate.way in (Way.REBUILD, Way.RESTORE)
    if creates_cluster and assessment.server is None:
        new_cluster = _new_cluster(situation, candidate, token=origin.token, lost_files=lost_files)

    has_external_backups = any(s.summary.watched is not None for s in situation.snapshots)
    steps = StepList(assessment, saves=not has_external_backups and (new_cluster is not None or is_store_available))
    volumes = Reservation.of(situation)
    reserved = volumes if candidate.way is Way.RESERVE else None
    if reserved is not None:
        reserved.plan(steps)
    elif assessment.server is not None and is_done_by_hand(candidate):
        steps.add_by_hand(candidate.manual_steps)
    elif new_cluster is not None and assessment.is_talos:
        talos.plan_new_cluster(steps, new_cluster)
    elif new_cluster is not None:
        plan_new_cluster(steps, new_cluster)
    elif assessment.is_talos:
        talos.plan_kept_cluster(steps, candidate)
    elif candidate.way is Way.REPLACE:
        plan_replacement(steps, candidate, lost_files)
    else:
        plan_start_or_repair(steps, candidate)
    if volumes is not None:
        volumes.give_up(steps)
    return Plan(
        recovery_id=origin.recovery_id,
        cluster=assessment.cluster,
        platform=assessment.platform,
        made_at=origin.made_at,
        made_by=origin.made_by,
        tool_version=origin.tool_version,
        chosen=candidate.model_copy(update={"named": ""}),  # This field is not stored.
        refused=tuple(other.model_copy(update={"named": ""}) for other in refused),
        facts=facts_of(assessment, snapshot_id=candidate.target if candidate.way is Way.RESTORE else ""),
        highest_revision_seen=assessment.highest_revision_seen,
        source=new_cluster.source if new_cluster else None,
        expected=new_cluster.expected if new_cluster else None,
        steps=tuple(steps),
        afterwards=(
            *(reserved.afterwards() if reserved is not None else ()),
            *lost_files.left_to_people(_nodes_with(steps, PutCompanions)),
            *_restarts(steps, origin.recovery_id),
            *_saving(is_watched=has_external_backups, is_by_hand=creates_cluster and new_cluster is None),
            *afterwards(
                assessment,
                new_cluster,
                origin.recovery_id,
                knows_store=is_store_available,
                emptied=_nodes_with(steps, SetDataAside),
                is_restore=candidate.way is Way.RESTORE,
            ),
        ),
        statements=dict(assessment.statements),
        trusted_unsigned=tuple(str(s.id) for s in situation.snapshots if not s.vouching.is_enough),
    )


def _saving(*, is_watched: bool, is_by_hand: bool) -> Iterator[str]:
    """Yield a reminder to take a backup if the plan does not take a snapshot itself."""
    if is_watched:
        yield (
            "Take a backup now with the tool that normally backs up this cluster. The cluster uses external "
            "backups, so the recovery does not take a snapshot."
        )
    elif is_by_hand:
        yield hint("Take a snapshot of the new cluster:", ShellCommand("etcd-dr snapshot save"))


def _nodes_with(steps: Sequence[Step], *kinds: type[Step]) -> frozenset[str]:
    return frozenset(step.node for step in steps if isinstance(step, kinds))


def _restarts(steps: StepList, recovery_id: str) -> Iterator[str]:
    """Yield the restarts and cleanup tasks that the user must perform after the recovery."""
    if nodes := sorted(_nodes_with(steps, ReplaceFiles) - _nodes_with(steps, FenceWriters)):
        yield (
            f"If kube-apiserver and kube-controller-manager run on {', '.join(nodes)}, restart them. They read "
            "the restored files only at startup."
        )
    # The drop-in for joining a cluster contains the complete command line, so it overrides later changes to the unit.
    joined = sorted({step.node for step in steps if isinstance(step, StartEtcd) and step.joins})
    if joined and steps.assessment.platform == "systemd":
        yield (
            hint(
                f"The recovery adds a systemd drop-in on {', '.join(joined)} so that etcd can join the cluster. "
                "While the drop-in exists, changes to the command line in the etcd unit have no effect. After etcd "
                "has been stable for a few days, remove the drop-in:",
                ShellCommand(f"rm /etc/systemd/system/*.d/zy-etcd-dr-join-{recovery_id}.conf"),
                ShellCommand("systemctl daemon-reload"),
            )
        )


def _new_cluster(situation: Situation, candidate: Candidate, *, token: str, lost_files: LostFiles) -> NewCluster:
    assessment = situation.assessment
    planned = situation.planned
    snapshots = situation.snapshots
    no_bump = situation.options.no_bump
    if candidate.way is Way.REBUILD:
        survivor = assessment.member(candidate.target)
        source = survivor_source(survivor)
        snapshot = snapshots[-1] if snapshots else None
    else:
        survivor = None
        snapshot = next((s for s in snapshots if str(s.id) == candidate.target), None)
        if snapshot is None:
            raise NothingPossible(
                f"snapshot {candidate.target} is no longer in the store",
                subject=assessment.cluster if situation.catalogue.value else "",
                next_step=hint("Create a new plan:", ShellCommand("etcd-dr recover plan")),
            )
        source = snapshot_source(snapshot, candidate.moment)

    members = planned.members
    if assessment.is_talos:
        target, problem = talos.choose_target(assessment, planned, source.plain_size_bytes or 0)
        if target is None:
            raise NothingPossible(problem, subject=assessment.cluster)
        members = (target,)
        token = talos.TOKEN

    highest = assessment.highest_revision_seen
    # On Talos, a survivor's revision may be unknown. The bump then equals the target revision.
    revision = source.revision or 0
    bump = bump_for(revision, highest_seen=highest, snapshots=snapshots, until=assessment.assessed_at)
    # A restore of a cluster that has quorum takes a safety snapshot first.
    discards_live_data = assessment.is_held and candidate.way is Way.RESTORE and candidate.named
    return NewCluster(
        source=source,
        planned=planned,
        expected=expected_cluster(members, token),
        bump_revision=0 if no_bump else bump,
        lowest_revision=revision if no_bump else max(revision, highest or 0),
        etcdutl_minor=situation.fit.minor,
        survivor=survivor,
        moment=candidate.moment,
        gives_up=id_text(assessment.cluster_id) if discards_live_data and assessment.cluster_id is not None else "",
        lost_files=lost_files,
        by_hand=candidate.manual_steps,
        asks_for_login=snapshot is not None and snapshot.manifest.database.auth_enabled,
        old_addresses=snapshot.expects.left.addresses
        if snapshot and snapshot.expects and snapshot.expects.left
        else (),
    )
