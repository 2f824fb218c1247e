"""Plans the replacement of members while the cluster has quorum.

- Each plan replaces one member, and the cluster is then reassessed. As an exception, running members whose files were
  deleted are all replaced in one plan, because they can crash at any time. All new machines also join in one plan.
- A member is not replaced if too few healthy voters would remain, if it is a leader with incorrect data, or if it is
  unclear which members have the correct data. A stopped member with intact data is started instead.
- The user must select a member explicitly if it has data that the others lack, or if a snapshot has newer data than the
  cluster.
- Removing a member cannot be undone, so the planner first checks that the replacement can join. etcd rejects new
  members while a voter is disconnected (server/etcdserver/server.go, mayAddMember), so other failed voters are also
  removed and re-added later. etcd allows only one learner, so the user must first promote or remove any existing
  learner. Peer URLs that a joining member cannot use are corrected before it is added (`peer_urls.py`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.cluster import format_etcd_id, quorum_size
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.advice import new_node_command
from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import (
    NO_PRECONDITIONS,
    Candidate,
    MissingControlPlaneFiles,
    NodeEffect,
    PlanOptions,
    Preconditions,
    RecoveryMethod,
    find_disk_space_shortages,
    format_size_estimate,
)
from etcd_dr.domain.recovery.data_loss.histories import diverged_members, replacement_loss
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.inspection.new_machines import lost_members
from etcd_dr.domain.recovery.plan import api_server_nodes
from etcd_dr.domain.recovery.planning.peer_urls import (
    correct_peer_urls,
    describe_peer_url_corrections,
    describe_unreachable_peers,
)
from etcd_dr.domain.recovery.planning.start_and_repair import await_members, initial_cluster_for_join
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_LEARNER_CAUSES = (Cause.LEARNER_STUCK, Cause.LEARNER_BEHIND)
_MIN_DEADLINE_SECONDS = 300.0
_MIN_CATCH_UP_BYTES_PER_SECOND = 10_000_000  # A pessimistic estimate of a learner's replication rate.
SNAPSHOT_AFTER_REPLACEMENT_REASON = "to check that backups still work after the replacement"


def replacement_candidates(assessment: Assessment, rates: RestoreRates, options: PlanOptions) -> Iterator[Candidate]:
    """Yield a recovery candidate for each member that can be replaced.

    If there is no such member, yield a single candidate that explains why.
    """
    if assessment.has_quorum and assessment.access_problem:  # A member that cannot be checked may be healthy.
        summary = "replace failed members one at a time"
        yield Candidate(
            method=RecoveryMethod.REPLACE, summary=summary, obstacle=assessment.access_problem, loss=NO_LOSS
        )
        return

    # A learner is replaced first, because it prevents other members from joining. The leader is replaced last,
    # because stopping it transfers leadership.
    with_deleted_files = sorted(
        (m for m in assessment.reachable_members if m.cause is Cause.FILES_GONE),
        key=lambda m: (m.is_voter, m.is_leader, m.name),
    )
    if with_deleted_files:
        yield _build_candidate(assessment, with_deleted_files, rates, options)
    if assessment.new_machines:
        yield _build_candidate(assessment, assessment.new_machines, rates, options)
    covered = [
        *with_deleted_files,
        *assessment.new_machines,
        *(lost_members(assessment) if assessment.new_machines else ()),
    ]
    members = [m for m in assessment.members if m not in covered and _is_replaceable(assessment, m)]
    candidates = [_build_candidate(assessment, (member,), rates, options) for member in members]
    voters = {m.name for m in assessment.voters}
    yield from sorted(candidates, key=lambda c: (c.target not in voters, not c.is_possible, c.target))
    if not members and not covered:
        yield Candidate(
            method=RecoveryMethod.REPLACE,
            summary="replace failed members one at a time",
            obstacle="no member needs to be replaced",
            loss=NO_LOSS,
        )


def replaced_members(assessment: Assessment, target: str) -> tuple[MemberAssessment, ...]:
    if any(member.name == target for member in assessment.members):
        return (assessment.member(target),)
    return tuple(assessment.member(name) for name in target.split(","))


def lost_voters_to_remove(assessment: Assessment, members: Sequence[MemberAssessment]) -> list[MemberAssessment]:
    """Return the permanently lost voters other than `members`.

    They must be removed from the cluster before any new member can join.
    """
    return [
        m
        for m in assessment.voters
        if m not in members
        and m.id is not None
        and m.verdict.is_permanently_lost
        and not m.is_connected
        and m not in assessment.foreign_members
    ]


def _members_to_remove_first(assessment: Assessment, members: Sequence[MemberAssessment]) -> list[MemberAssessment]:
    """Return the lost voters, and the members whose addresses now belong to new machines."""
    return [*lost_voters_to_remove(assessment, members), *(m for m in members if m.is_new_machine and m.id is not None)]


def _is_replaceable(assessment: Assessment, member: MemberAssessment) -> bool:
    if member.id is None:
        return assessment.has_quorum and bool(member.node) and not member.verdict.is_reachable
    if member.verdict is MemberVerdict.UNKNOWN and member.launch is None:
        # The candidate is listed so that the user sees the manual steps.
        return assessment.has_quorum
    if member.is_cut_off and assessment.has_quorum:
        return True
    return member.verdict.is_permanently_lost or member.cause in _LEARNER_CAUSES


def _build_candidate(
    assessment: Assessment, members: Sequence[MemberAssessment], rates: RestoreRates, options: PlanOptions
) -> Candidate:
    database_bytes = assessment.live_database_bytes
    first = members[0]
    names = ", ".join(m.name for m in members)
    action = f"replace {names}" if first.id is not None else f"add node {first.node} as a member"
    if first.is_new_machine:
        action = f"add {', '.join(member.node for member in members)} to the cluster"
    lost_voters = ", ".join(m.name for m in _members_to_remove_first(assessment, members))
    removal = f"remove {lost_voters} from the cluster, then " if lost_voters else ""
    preparation = removal + describe_peer_url_corrections(assessment, members)
    subject = "each member in turn" if len(members) > 1 else "the member"
    is_requested = options.method is RecoveryMethod.REPLACE and options.member == first.name
    terms = _check_preconditions(assessment, members, is_requested=is_requested)
    if first in diverged_members(assessment) and not is_requested and not is_stray_member(assessment, first):
        terms += Preconditions.require_flags(
            f"--method replace --member {first.name}", f"{first.name} has data that the other members do not have"
        )
    seconds = rates.stop_seconds + rates.serve_seconds(keys=None) + database_bytes / rates.place_bytes_per_second
    return Candidate(
        **terms.candidate_fields(),
        method=RecoveryMethod.REPLACE,
        target=",".join(m.name for m in members),
        summary=f"{preparation}{action} ({subject} joins as an empty learner and is promoted after it catches up)",
        reasons=tuple(m.evidence[-1] for m in members if m.evidence),
        loss=replacement_loss(assessment, first),
        expected_seconds=None if first.is_blank else seconds * len(members),
        effects=tuple(NodeEffect(node=m.node or m.name, effect=_describe_effect(m, database_bytes)) for m in members),
        manual_steps=(*_manual_steps(assessment, first), *terms.manual_steps),
    )


def is_stray_member(assessment: Assessment, member: MemberAssessment) -> bool:
    """Return whether a member has split off from the main cluster with fewer revisions, and serves no other cluster.

    If so, the recovery keeps the main cluster and reports the member's writes as data loss. If two clusters respond,
    clients may be using either, so the user chooses.
    """
    cluster_revision = assessment.highest_member_revision
    if (
        member not in assessment.foreign_members
        or member.id is None
        or member.revision is None
        or cluster_revision is None
        or (member.is_live and assessment.split_brain_problem)
    ):
        return False
    return member.revision < cluster_revision and not member.predates_rebootstrap


def _describe_effect(member: MemberAssessment, database_bytes: int) -> str:
    has_no_data = member.verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED)
    is_empty = has_no_data or (member.data is not None and member.data.is_empty)
    return (
        f"{'' if is_empty else 'move the old data aside, then '}replicate {format_size_estimate(database_bytes)} from "
        "the leader"
    )


def _manual_steps(assessment: Assessment, member: MemberAssessment) -> tuple[str, ...]:
    if not assessment.has_quorum or (member.node and member.report is not None):
        return ()
    platform = assessment.platform.advice
    remove = (
        platform.remove_member(format_etcd_id(member.id))
        if member.id is not None
        else platform.etcdctl_on_any_member("member list")
    )
    return (
        (
            hint(
                f"If {member.name} is permanently lost, remove it from the cluster:",
                ShellCommand(assessment.platform.inspection.format_command(assessment, remove, member)),
                "To replace it with a blank machine instead, run:",
                new_node_command(member.name),
            )
        ),
    )


def _check_preconditions(
    assessment: Assessment, members: Sequence[MemberAssessment], *, is_requested: bool
) -> Preconditions:
    if not assessment.has_quorum:
        return Preconditions("replacing a member requires quorum")
    confirmation = NO_PRECONDITIONS
    if assessment.regression is not None and assessment.data_conflict == assessment.regression.reason:
        # The cluster is missing data, but the user may accept that. The replaced member's data is preserved.
        if not is_requested:
            confirmation = Preconditions.require_flags(
                f"--method replace --member {members[0].name}", assessment.regression.finding
            )
    elif assessment.data_conflict:
        return Preconditions(assessment.data_conflict)
    for member in members:
        obstacle = _cluster_obstacle(assessment, member) or _node_obstacle(assessment, member)
        if obstacle:
            return Preconditions(obstacle)
    if obstacle := describe_unreachable_peers(assessment, members):
        return Preconditions(obstacle)
    return confirmation + _check_voters_connected(assessment, members) + _check_no_other_learner(assessment, members)


def _check_no_other_learner(assessment: Assessment, members: Sequence[MemberAssessment]) -> Preconditions:
    """Check that the cluster has no other learner.

    etcd rejects a second learner with `too many learner members` (server/etcdserver/api/membership,
    DefaultMaxLearners). A higher `--max-learners` setting cannot be detected, so the default is assumed.
    """
    learner = next((m for m in assessment.members if not m.is_voter and m not in members and m.id is not None), None)
    if learner is None or learner.id is None:
        return NO_PRECONDITIONS
    platform = assessment.platform.advice
    name = learner.name
    learner_id = format_etcd_id(learner.id)
    promote = hint(
        # The leader would also promote a stopped learner, which would then count as a missing vote.
        f"Promote learner {name} after it has caught up:"
        if learner.verdict.is_reachable
        else f"Start learner {name}, and promote it after it has caught up:",
        ShellCommand(platform.etcdctl_on_any_member(f"member promote {learner_id}")),
        f"If you do not need {name}, remove it instead:",
    )
    is_stuck = learner.verdict.is_reachable and learner.cause is Cause.LEARNER_STUCK
    manual_step = hint(
        f"Remove learner {name}:" if learner.verdict.is_permanently_lost or is_stuck else promote,
        ShellCommand(platform.remove_member(learner_id)),
        "Then create a new plan.",
    )
    return Preconditions(
        f"{name} is already a learner, and etcd does not allow a second learner",
        manual_steps=(assessment.platform.inspection.format_command(assessment, manual_step, learner),),
    )


def _check_voters_connected(assessment: Assessment, members: Sequence[MemberAssessment]) -> Preconditions:
    """Check that the other voters are connected, and return any unmet preconditions.

    While a voter is disconnected, etcd rejects new members with the error `unhealthy cluster`. A voter that is down
    must be recovered first. If a voter's state is unknown, the user can declare it lost with `--assume-lost`.
    """
    lost_voters = lost_voters_to_remove(assessment, members)
    disconnected = [
        m for m in assessment.voters if not m.is_connected and m not in (*members, *lost_voters) and m.id is not None
    ]
    uninspected = [m for m in disconnected if m.verdict is MemberVerdict.UNKNOWN]
    down = [m.name for m in disconnected if m not in uninspected]
    if down:
        return Preconditions(
            hint(
                f"etcd does not allow adding a member while {', '.join(down)} "
                f"{singular_or_plural(len(down), 'is', 'are')} "
                "disconnected",
                f"Recover {', '.join(down)} first.",
            )
        )
    return Preconditions(
        required_flags=tuple(f"--assume-lost {m.name}" for m in uninspected),
        flag_reasons=tuple(
            hint(
                f"etcd does not allow adding a member while voting member {m.name} is unreachable",
                f"Start {m.name} (member ID {format_etcd_id(m.id or 0)}) if possible. If it is permanently lost, "
                "specify "
                f"--assume-lost {m.name} to remove it from the cluster during the recovery.",
            )
            for m in uninspected
        ),
    )


def _cluster_obstacle(assessment: Assessment, member: MemberAssessment) -> str:
    if member.is_leader and member.cause is not Cause.FILES_GONE:
        return hint(
            f"{member.name} is the leader",
            "Transfer leadership to another member with `etcdctl move-leader`, then create a new plan.",
        )
    if member.id is None or not member.is_voter:
        return ""
    remaining = [m for m in assessment.voters if m.name != member.name]
    healthy = [m for m in remaining if m.verdict is MemberVerdict.HEALTHY]
    needed = quorum_size(len(remaining))
    if remaining and len(healthy) >= needed:
        return ""
    return (
        f"removing {member.name} would break quorum: only {len(healthy)} of "
        f"{format_count(len(remaining), 'voting member')} "
        f"would be healthy, but quorum requires {needed}"
    )


def _node_obstacle(assessment: Assessment, member: MemberAssessment) -> str:
    launch = member.launch
    if not member.node:
        return "the member does not match any configured node"
    if member.report is None:
        return f"node {member.node} is unreachable"
    if launch is None:
        return hint(
            member.report.unknown_launch_message,
            "If the etcd manifest or unit was moved, move it back.",
            f"Use the following steps only if {member.node} is a new machine.",
            _new_machine_hint(assessment, member),
        )
    if member.is_blank and not find_donor(assessment):
        return "a blank machine needs the files of a healthy control-plane node, but no such node is accessible"
    if member.cause is Cause.ADDRESS_LOST:
        return f"etcd on {member.node} cannot listen on its configured address"
    if launch.problem:
        return f"cannot configure etcd on {member.node} to join the cluster: {launch.problem}"
    unknown = [m.name for m in assessment.members if m.id is not None and m.name != member.name and not m.peer_urls]
    if not (launch.peer_urls or member.peer_urls):
        unknown.append(member.name)
    if unknown:
        return f"cannot determine the peer URL of {', '.join(unknown)}"
    needed = {member.node: assessment.live_database_bytes + WAL_BYTES}
    return (
        member.start_obstacle
        or _version_obstacle(assessment, member)
        or "; ".join(find_disk_space_shortages(assessment, needed))
    )


def find_donor(assessment: Assessment) -> str:
    """Return a healthy control-plane node that can provide the files for a blank machine, or an empty string."""
    healthy = (member.node for member in assessment.voters if member.verdict is MemberVerdict.HEALTHY)
    return next(iter(api_server_nodes(assessment, healthy)), "")


def _new_machine_hint(assessment: Assessment, member: MemberAssessment) -> str:
    platform = assessment.platform.advice
    remove = (
        hint("First, remove the old member:", ShellCommand(platform.remove_member(format_etcd_id(member.id))))
        if member.id
        else ""
    )
    return assessment.platform.inspection.format_command(assessment, hint(remove, platform.rejoin_hint()), member)


def _version_obstacle(assessment: Assessment, member: MemberAssessment) -> str:
    """Return an error message if the node's etcd version is too old for the cluster, or an empty string.

    A member cannot join a cluster that has a higher minor version (server/etcdserver/cluster_util.go,
    isCompatibleWithCluster).
    """
    node_version = EtcdVersion.parse(member.version or "")
    other_versions = [EtcdVersion.parse(m.version or "") for m in assessment.reachable_members if m is not member]
    minors = [(v.major, v.minor) for v in other_versions if v is not None]
    if node_version is None or not minors or (node_version.major, node_version.minor) >= min(minors):
        return ""
    lowest = ".".join(map(str, min(minors)))
    return hint(
        f"{member.node} has etcd {node_version}, which cannot join a cluster that runs etcd {lowest}",
        f"Install etcd {lowest} on {member.node} first.",
    )


def plan_replacement(plan: StepList, candidate: Candidate, lost_files: MissingControlPlaneFiles) -> None:
    replacement = ReplacementSteps(plan, candidate)
    replacement.add_preflight()
    replacement.prepare_cluster()
    for member in replacement.members:
        replacement.add_learner(member, lost_files)
        replacement.start_and_promote(member)
    replacement.verify(replacement.members)
    plan.take_snapshot(why=SNAPSHOT_AFTER_REPLACEMENT_REASON)


class ReplacementSteps:
    """Adds the parts of a replacement to a plan, so that a platform can add its own steps between them.

    `members` are the members to replace, and `others` are the voters that keep serving.
    """

    def __init__(self, plan: StepList, candidate: Candidate) -> None:
        assessment = plan.assessment
        self.members = replaced_members(assessment, candidate.target)
        self.others = [m for m in assessment.voters if m.verdict.is_reachable and m not in self.members and m.endpoint]
        self._plan = plan
        self._database_bytes = assessment.live_database_bytes
        self._removed_first = _members_to_remove_first(assessment, self.members)
        self._joined: dict[str, tuple[str, ...]] = {}

    def add_preflight(self) -> None:
        needed_bytes = {member.node: self._database_bytes + WAL_BYTES for member in self.members}
        self._plan.add(steps.Preflight, node_bytes_needed=needed_bytes, database_bytes=self._database_bytes)

    def prepare_cluster(self) -> None:
        """Add the steps that back up the cluster and correct the entries that would prevent others from joining."""
        snapshot_before_replacement(self._plan, self.members)
        for member in self._removed_first:
            _stop_and_remove(self._plan, member, through=self.others)
        correct_peer_urls(self._plan, self.members)

    def add_learner(self, member: MemberAssessment, lost_files: MissingControlPlaneFiles) -> None:
        """Add the steps that turn the member into a learner with no data, and restore the missing files of its node."""
        plan = self._plan
        node = member.node
        name = member.configured_name
        if member not in self._removed_first:
            _stop_and_remove(plan, member, through=self.others)
        plan.add_on_nodes(steps.SetDataAside, [node])
        plan.add(steps.AddLearner, member=name, peer_urls=self._initial_cluster(member)[name])
        if paths := lost_files.restorable_paths(node):
            plan.add_on_nodes(steps.RestoreControlPlaneFiles, [node], paths=paths)
        if files := lost_files.replaced.get(node):
            plan.add_on_nodes(steps.ReplaceFiles, [node], files=files, snapshot_id=lost_files.snapshot_id)

    def start_and_promote(self, member: MemberAssessment) -> None:
        name = member.configured_name
        joins = self._initial_cluster(member)
        why = "the member receives all data from the leader"
        self._plan.add_on_nodes(steps.StartEtcd, [member.node], why=why, joins=joins)
        deadline = max(_MIN_DEADLINE_SECONDS, self._database_bytes / _MIN_CATCH_UP_BYTES_PER_SECOND)
        self._plan.add(steps.PromoteLearner, member=name, peer_urls=joins[name], deadline_seconds=deadline)
        if member.is_new_machine:
            self._joined[name] = joins[name]

    def verify(self, joined: Sequence[MemberAssessment]) -> None:
        await_members(self._plan, self.others, added=joined, deadline_seconds=_MIN_DEADLINE_SECONDS)
        verify_replaced(self._plan, joined, others=self.others)

    def _initial_cluster(self, member: MemberAssessment) -> dict[str, tuple[str, ...]]:
        assessment = self._plan.assessment
        entries = initial_cluster_for_join(assessment, member, joining=self.members, without=self._removed_first)
        return self._joined | entries


def snapshot_before_replacement(plan: StepList, members: Sequence[MemberAssessment]) -> None:
    """Add a step that takes a snapshot before `members` are replaced.

    The step is omitted if any of them is serving bad data, which could end up in the snapshot.
    """
    if all(member.verdict.is_reachable or not member.is_connected for member in members):
        plan.take_snapshot(why="fault tolerance is reduced during the replacement, so the cluster is backed up first")


def verify_replaced(plan: StepList, members: Sequence[MemberAssessment], *, others: Sequence[MemberAssessment]) -> None:
    if any("CORRUPT" in member.alarms for member in members):
        plan.disarm(
            ("CORRUPT",), through=others, why="the alarm stays active after the member that raised it is removed"
        )
    plan.verify((*others, *members))


def _stop_and_remove(plan: StepList, member: MemberAssessment, *, through: Sequence[MemberAssessment]) -> None:
    plan.start_phase()
    if member.node and member.report is not None and not member.is_blank:
        plan.add(steps.StopEtcd, node=member.node, why="a removed member must not keep running")
    plan.remove_member(member, through=through)
