"""The planner: lists the options of a recovery, recommends at most one, and makes the plan of the one that was chosen.

- All options are listed, in the order of `method_order`. Options that are not possible have a reason.
- Recommended is the least destructive one that ends in a quorum without harm. While it is disputed whose data is
  right, or not known whether the quorum is lost, none is: then a person decides, or finds out. So it is while there
  is data of two histories, unless one of them merely began anew without its data; and while the store, or a member,
  has more than the cluster that serves or would be started.
- A survivor goes before a snapshot unless the snapshot has more. While a member's data is there and could not be
  read, no new cluster is recommended: it may have more than any source.
- The volumes that deleted claims have left go before everything else (`volumes`).
- A plan is whole: nothing is decided while it is carried out.
- Platforms differ in how nodes are acted on (`talos`), and in nothing else.
- With k3s, RKE2 and k0s the ways and losses are the same, and a person carries them out with the distribution's own
  commands: their servers start, join and restore etcd themselves, with settings that they write anew.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.distributions import FETCH_RAISED, K0S, Server
from etcd_dr.domain.recovery import talos
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import NOTHING_LOST, Candidate, LostFiles, PlanOptions, Way
from etcd_dr.domain.recovery.histories import blocking_rivals, history_text
from etcd_dr.domain.recovery.losses import with_missing_data
from etcd_dr.domain.recovery.method_order import sort_methods
from etcd_dr.domain.recovery.new_cluster import NewCluster, expected_cluster, plan_new_cluster
from etcd_dr.domain.recovery.new_cluster_options import NewClusterOptions, Situation, new_cluster_options
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin, StepList, facts_of
from etcd_dr.domain.recovery.problems import combine_problems, problem_advice, problem_summary
from etcd_dr.domain.recovery.replacement import has_strayed, plan_replacement, replaced_members, replacements
from etcd_dr.domain.recovery.report import afterwards
from etcd_dr.domain.recovery.source_choice import snapshot_source, survivor_source
from etcd_dr.domain.recovery.start_and_repair import nothing, plan_start_or_repair, repairs, start
from etcd_dr.domain.recovery.steps import FenceWriters, PutCompanions, ReplaceFiles, SetDataAside, StartEtcd, Step
from etcd_dr.domain.recovery.volumes import Reservation, without_pods
from etcd_dr.domain.snapshots.raised_revisions import bump_for
from etcd_dr.errors import NothingPossible, UsageError
from etcd_dr.hints import ShellCommand, hint

ALARM_CAUSES = (Cause.NO_SPACE.value, Cause.FALSE_CORRUPT.value)
_DOWN = (MemberVerdict.DOWN, MemberVerdict.SAID_INTACT)


def propose(case: Situation) -> tuple[Candidate, ...]:
    """Return every option, the recommended one first, then the least destructive.

    Raises SnapshotNotFound, SnapshotAmbiguous where a snapshot is named that is not there.
    """
    assessment = case.assessment
    options = case.options
    rates = case.rates
    new = new_cluster_options(case)
    if assessment.is_talos:
        found = [*talos.options_without_new_cluster(assessment, options), new.rebuild, new.restore]
    else:
        found = [
            nothing(assessment),
            start(assessment, rates),
            *repairs(assessment, rates),
            *replacements(assessment, rates, options),
            new.rebuild,
            *new.other_histories,
            new.restore,
        ]
    volumes = Reservation.of(case)
    if volumes is not None:
        found = [volumes.noted_in(candidate) for candidate in found]
    best = _recommended(assessment, found, new)
    reserve = volumes.option() if volumes is not None else without_pods(case)
    if volumes is not None and best is not None and volumes.stands_before(best):
        best = None
    if reserve is not None:
        found = [reserve, *found]
        best = reserve if reserve.is_ready else best
    marked = [c.model_copy(update={"is_recommended": True}) if c is best else c for c in found]
    marked = [by_own_commands(candidate, assessment) for candidate in marked]
    return sort_methods((_with_setback(candidate, assessment) for candidate in marked), case)


def _with_setback(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Add the data that the cluster has already lost to the loss of a method that continues with its current data."""
    if assessment.setback is None or candidate.way not in (Way.START, Way.REPAIR, Way.REPLACE):
        return candidate
    return candidate.model_copy(update={"loss": with_missing_data(candidate.loss, assessment.setback)})


def _recommended(assessment: Assessment, candidates: Sequence[Candidate], new: NewClusterOptions) -> Candidate | None:
    if assessment.is_talos and (assessment.dispute or assessment.two_clusters):
        return None
    ready = [c for c in candidates if c.is_ready]
    match assessment.quorum:
        case QuorumStatus.HELD:
            return None if assessment.dispute else _while_held(assessment, ready)
        case QuorumStatus.MAY_RETURN:
            is_open = blocking_rivals(assessment) or assessment.setback
            start = _first(ready, Way.START)
            repair = _first(ready, Way.REPAIR)
            return None if is_open else repair if _waits_in_vain(assessment, start, repair) else start or repair
        case QuorumStatus.LOST_FOR_GOOD:
            if new.has_unread or assessment.dispute or blocking_rivals(assessment):
                return None
            order = (new.rebuild, new.restore) if new.is_survivor_newer else (new.restore, new.rebuild)
            return next((c for c in order if c.is_ready), None)
        case QuorumStatus.CANNOT_TELL:
            return None


def _waits_in_vain(assessment: Assessment, start: Candidate | None, repair: Candidate | None) -> bool:
    """Whether all that a start would wait for runs already, and a certificate of a member has expired.

    Certificates are made on one day, and the logs of the others may have no room for the reason.
    """
    if start is None or repair is None or repair.target != Cause.CERTIFICATE_EXPIRED.value:
        return False
    return all(assessment.member(name).is_silent for name in start.target.split(",") if name)


def _while_held(assessment: Assessment, ready: Sequence[Candidate]) -> Candidate | None:
    """What is about to vanish goes first; then alarms, since they stop writes; then what is down; then what must be
    replaced and can be from here."""
    alarms = [c for c in ready if c.way is Way.REPAIR and c.target in ALARM_CAUSES]
    # Else a member that joins might join the wrong cluster.
    is_clear = all(has_strayed(assessment, rival) for rival in assessment.rivals)
    by_itself = [c for c in ready if c.way is Way.REPLACE and is_clear and _must_be_replaced(assessment, c)]
    in_order = [
        _first(ready, Way.NOTHING),
        *(by_itself[:1] if any(m.cause is Cause.FILES_GONE for m in assessment.members) else []),
        *alarms[:1],
        _first(ready, Way.START),
        _first(ready, Way.REPAIR),
        *by_itself[:1],
    ]
    return next((c for c in in_order if c is not None), None)


def _must_be_replaced(assessment: Assessment, candidate: Candidate) -> bool:
    """A learner that answers may catch up, unless it is stuck; else it is replaced where a person asks for it."""
    member = replaced_members(assessment, candidate.target)[0]
    return member.verdict is not MemberVerdict.LEARNER or member.cause in (Cause.FILES_GONE, Cause.LEARNER_STUCK)


def _first(candidates: Sequence[Candidate], way: Way) -> Candidate | None:
    return next((c for c in candidates if c.way is way), None)


def choose(candidates: Sequence[Candidate], options: PlanOptions, *, assessment: Assessment) -> Candidate:
    """Return the option that was asked for, else the recommended one. To name a snapshot is to ask for a restore.

    Raises NothingPossible, which says of each option what it lacks, and gives the command of what only needs flags.
    """
    way = options.way or (Way.RESTORE if options.selector is not None else None)
    asked = [c for c in candidates if way in (None, c.way) and options.member in ("", c.target)]
    is_asked_for = way is not None or bool(options.member)
    fitting = [c for c in asked if (c.is_ready if is_asked_for else c.is_recommended)]
    if fitting:
        return next((c for c in fitting if c.is_recommended), fitting[0])
    if not asked and options.member:
        _refuse_unfit_member(candidates, way, options.member, cluster=assessment.cluster)
    raise refusal_of(asked or [c for c in candidates if way in (None, c.way)], assessment, is_asked_for=is_asked_for)


def refusal_of(
    candidates: Sequence[Candidate], assessment: Assessment, *, is_asked_for: bool = False
) -> NothingPossible:
    """Return the refusal: a line for each option that is open, else for what closes them, and all as a list for programs.

    The last line is the cure that fits.
    """
    if is_asked_for:
        problem = combine_problems(map(_why_not_ready, candidates))
    elif not any(c.command for c in candidates):
        problem = (
            f"no recovery method can be used with the available information: {_why_nothing(assessment, candidates)}"
        )
    else:
        problem = f"cannot choose a recovery method automatically: {_why_nothing(assessment, candidates)}"
    possible = [_offer(c, stated=problem) for c in candidates if c.command]
    closed = dict.fromkeys(
        f"The {c.way} method cannot be used: {c.obstacle}"
        for c in candidates
        if c.obstacle and c.way is not Way.NOTHING and c.obstacle not in problem and assessment.reason not in c.obstacle
    )
    manual_steps = dict.fromkeys(step for c in candidates for step in c.manual_steps)
    next_step = hint(
        *assessment.urgent,
        problem_advice(problem),
        "To see the status of each member, run:",
        ShellCommand(f"etcd-dr recover assess --cluster {assessment.cluster}"),
        *(possible or ([] if is_asked_for else closed)),
        *(f"Manual step: {step}" for step in manual_steps),
    )
    refusal = NothingPossible(problem_summary(problem), subject=assessment.cluster, next_step=next_step)
    refusal.ways = [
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
    return refusal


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
    leave_alone = _first(candidates, Way.NOTHING)
    if leave_alone is not None and leave_alone.obstacle:
        return f"the cluster has quorum, but {leave_alone.obstacle}"
    return f"the cluster has quorum; {assessment.reason}"


def _refuse_unfit_member(candidates: Sequence[Candidate], way: Way | None, member: str, *, cluster: str) -> None:
    """Raise NothingPossible that lists the members which fit, where the option is one that names members."""
    fitting = [c for c in candidates if c.way is way and c.target]
    if way is None or (fitting and way not in (Way.REPLACE, Way.REBUILD)):
        return
    names = "; ".join(
        f"{c.target}{f' (cannot be used: {problem_summary(c.obstacle)})' if c.obstacle else ''}" for c in fitting
    )
    raise NothingPossible(
        f"cannot use the {way} method with member {member} (eligible members: {names or 'none'})",
        subject=cluster,
        next_step=hint(
            "To see the status of each member, run:", ShellCommand(f"etcd-dr recover assess --cluster {cluster}")
        ),
    )


def make_plan(
    case: Situation,
    candidate: Candidate,
    *,
    origin: PlanOrigin,
    refused: Sequence[Candidate] = (),
    lost_files: LostFiles = NOTHING_LOST,
) -> Plan:
    """Return the plan of a candidate that `propose` made of the same assessment and catalogue.

    `refused` are the other candidates, kept for people. Raises NothingPossible for a candidate with an obstacle,
    UsageError for the one that has nothing to do.
    """
    assessment = case.assessment
    knows_store = case.catalogue.value is not None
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
    new = None
    makes_new = candidate.way in (Way.REBUILD, Way.RESTORE)
    if makes_new and assessment.server is None:
        new = _new_cluster(case, candidate, token=origin.token, lost_files=lost_files)
    is_watched = any(s.summary.watched is not None for s in case.snapshots)
    steps = StepList(assessment, saves=not is_watched and (new is not None or knows_store))
    volumes = Reservation.of(case)
    reserved = volumes if candidate.way is Way.RESERVE else None
    if reserved is not None:
        reserved.plan(steps)
    elif assessment.server is not None and is_done_by_hand(candidate):
        steps.add_by_hand(candidate.manual_steps)
    elif new is not None:
        (talos.plan_new_cluster if assessment.is_talos else plan_new_cluster)(steps, new)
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
        chosen=candidate.model_copy(update={"named": ""}),  # a plan is stored without it
        refused=tuple(each.model_copy(update={"named": ""}) for each in refused),
        facts=facts_of(assessment, snapshot_id=candidate.target if candidate.way is Way.RESTORE else ""),
        highest_revision_seen=assessment.highest_revision_seen,
        source=new.source if new else None,
        expected=new.expected if new else None,
        steps=tuple(steps),
        afterwards=(
            *(reserved.afterwards() if reserved is not None else ()),
            *lost_files.left_to_people(_nodes_with(steps, PutCompanions)),
            *_restarts(steps, origin.recovery_id),
            *_saving(is_watched=is_watched, is_by_hand=makes_new and new is None),
            *afterwards(
                assessment,
                new,
                origin.recovery_id,
                knows_store=knows_store,
                emptied=_nodes_with(steps, SetDataAside),
                is_restore=candidate.way is Way.RESTORE,
            ),
        ),
        statements=dict(assessment.statements),
        trusted_unsigned=tuple(str(s.id) for s in case.snapshots if not s.vouching.is_enough),
    )


def _saving(*, is_watched: bool, is_by_hand: bool) -> Iterator[str]:
    """Yield how the cluster gets a backup where no step takes one."""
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
    """Yield what a person restarts or removes, since no step does it."""
    if nodes := sorted(_nodes_with(steps, ReplaceFiles) - _nodes_with(steps, FenceWriters)):
        yield (
            f"If kube-apiserver and kube-controller-manager run on {', '.join(nodes)}, restart them. They read "
            "the restored files only at startup."
        )
    # What hides later changes of a unit: a drop-in that lets etcd join has its whole command line.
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


def _new_cluster(case: Situation, candidate: Candidate, *, token: str, lost_files: LostFiles) -> NewCluster:
    assessment = case.assessment
    planned = case.planned
    stored = case.snapshots
    no_bump = case.options.no_bump
    if candidate.way is Way.REBUILD:
        survivor = assessment.member(candidate.target)
        source = survivor_source(survivor)
        like = stored[-1] if stored else None
    else:
        survivor = None
        like = next((s for s in stored if str(s.id) == candidate.target), None)
        if like is None:
            raise NothingPossible(
                f"snapshot {candidate.target} is no longer in the store",
                subject=assessment.cluster if case.catalogue.value else "",
                next_step=hint("Create a new plan:", ShellCommand("etcd-dr recover plan")),
            )
        source = snapshot_source(like, candidate.moment)
    members = planned.members
    if assessment.is_talos:
        target, problem = talos.choose_target(assessment, planned, source.plain_size_bytes or 0)
        if target is None:
            raise NothingPossible(problem, subject=assessment.cluster)
        members = (target,)
        token = talos.TOKEN
    highest = assessment.highest_revision_seen
    revision = source.revision or 0  # not known of a survivor on Talos: then the bump is the revision to reach
    bump = bump_for(revision, highest_seen=highest, snapshots=stored, until=assessment.assessed_at)
    # A restore of a cluster that has quorum takes a safety snapshot first.
    is_given_up = assessment.is_held and candidate.way is Way.RESTORE and candidate.named
    return NewCluster(
        source=source,
        planned=planned,
        expected=expected_cluster(members, token),
        bump_revision=0 if no_bump else bump,
        lowest_revision=revision if no_bump else max(revision, highest or 0),
        etcdutl_minor=case.fit.minor,
        survivor=survivor,
        moment=candidate.moment,
        gives_up=id_text(assessment.cluster_id) if is_given_up and assessment.cluster_id is not None else "",
        lost_files=lost_files,
        by_hand=candidate.manual_steps,
        asks_for_login=like is not None and like.manifest.database.auth_enabled,
        old_addresses=like.expects.left.addresses if like and like.expects and like.expects.left else (),
    )


# k3s, RKE2 and k0s


def by_own_commands(candidate: Candidate, assessment: Assessment) -> Candidate:
    """Return the option as a person carries it out."""
    if assessment.server is None or not candidate.is_possible or not is_done_by_hand(candidate):
        return candidate
    steps = tuple(_own_commands(candidate, assessment, assessment.server))
    if not steps:
        why = hint(
            f"{assessment.server.distribution.name} manages etcd itself, so you must use its own restore procedure",
            "See `etcd-dr docs restore-an-external-backup`.",
        )
        return candidate.model_copy(update={"obstacle": why, "is_recommended": False})
    return candidate.model_copy(update={"manual_steps": steps, "effects": (), "expected_seconds": None})


def is_done_by_hand(candidate: Candidate) -> bool:
    """Whether it touches nodes: alarms are disarmed, and room is made, through etcd's own API."""
    return candidate.way is not Way.NOTHING and candidate.target not in ALARM_CAUSES


def _own_commands(candidate: Candidate, assessment: Assessment, server: Server) -> Iterator[str]:
    match candidate.way:
        case Way.START:
            yield from _start(candidate, assessment, server)
        case Way.REPAIR:
            yield from candidate.manual_steps
        case Way.REPLACE:
            for member in replaced_members(assessment, candidate.target):
                if member.id is not None:
                    command = f"etcdctl {server.connection_flags()} member remove {id_text(member.id)}"
                    yield hint(
                        f"Remove the old member {member.name} from the cluster.",
                        "Its node cannot rejoin until the member is removed. Run this command on a healthy server:",
                        ShellCommand(command),
                    )
                yield f"{member.node}: {(_server_of(member) or server).join_anew(has_data=_has_data(member))}"
        case Way.RESTORE if server.distribution is not K0S:
            first = next((member for member in assessment.members if _server_of(member)), None)
            named = f"--at-revision {candidate.moment.revision}" if candidate.moment else candidate.target
            yield from _restore(f"{FETCH_RAISED} {named}", first, assessment)
        case Way.REBUILD if server.distribution is not K0S:
            survivor = assessment.member(candidate.target)
            directory = survivor.data.directory if survivor.data else server.data_dir
            if survivor.verdict.answers and survivor.endpoint:
                yield hint(
                    f"Save a snapshot of {survivor.name}:",
                    ShellCommand(f"etcd-dr snapshot save --endpoint {survivor.endpoint}"),
                )
            else:
                yield hint(
                    f"{survivor.node}: Stop {server.distribution.name} and import its etcd database:",
                    ShellCommand(server.distribution.stop),
                    ShellCommand(f"etcd-dr snapshot import {directory}/member/snap/db"),
                )
            yield from _restore(FETCH_RAISED, survivor, assessment)


def _start(candidate: Candidate, assessment: Assessment, server: Server) -> Iterator[str]:
    name = server.distribution.name
    named = candidate.target.split(",")
    down = [m for m in assessment.members if m.verdict in _DOWN or m.name in named]
    for member in down:
        yield hint(f"{member.node or member.name}: Start {name}, which also starts etcd:", ShellCommand(server.start))
    if not down:
        yield hint(
            f"If a server does not reconnect to the etcd cluster, restart {name} on that server:",
            ShellCommand(server.start.replace("start", "restart")),
        )


def _restore(fetch: str, member: MemberAssessment | None, assessment: Assessment) -> Iterator[str]:
    server = (_server_of(member) if member else None) or assessment.server
    node = member.node if member else ""
    beside = {each.node or each.name: _has_data(each) for each in assessment.members if each is not member}
    # Where no node is known, it is open which of them is restored.
    others = beside if member is not None else {} if len(beside) == 1 else None
    if server is not None:
        yield from server.restore_steps(fetch, node=node, others=others)


def _server_of(member: MemberAssessment) -> Server | None:
    return member.launch.server if member.launch is not None else None


def _has_data(member: MemberAssessment) -> bool:
    return member.data is None or member.data.exists
