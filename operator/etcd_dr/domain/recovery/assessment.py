"""What is known of a cluster before anything is proposed: what was gathered, the verdict on each member, and the quorum.

- "Lost for good" follows only from evidence on the node (wiped, damaged, another cluster's data) or from a person's
  explicit statement about that member. Silence is never enough: then it is `CANNOT_TELL`, with what would tell.
- Each verdict carries its evidence as sentences that a person can check.
- A statement never overrules what is seen: a member that answers is not lost, whatever was stated (`contradiction`).
- What could not be looked at is a failure in what was gathered, never a gap.
- The quorum is held where etcd itself says so. Otherwise it is arithmetic on voters: lost for good only when even all
  unknown ones together with the rest would be no majority. Members that run and refuse only us may hold it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.cluster import Member, id_text, quorum_size
from etcd_dr.domain.database import HashKv
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, EndpointObservation, Observation
from etcd_dr.domain.nodes.distributions import Server
from etcd_dr.domain.nodes.etcd import DataState, Launch
from etcd_dr.domain.nodes.owners import Owner
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.statefulset import StatefulSetReport
from etcd_dr.domain.nodes.talos import TalosReport
from etcd_dr.domain.recovery.problems import combine_problems, problem_advice, problem_summary
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import Written, revisions_between
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import Misrecorded, MisrecordedMember
from etcd_dr.domain.text import count
from etcd_dr.hints import ShellCommand, hint


class Statement(StrEnum):
    """What a person said about a member that cannot be seen."""

    LOST = "lost"
    INTACT = "intact"


class MemberVerdict(StrEnum):
    """Where a member stands, best first."""

    HEALTHY = "healthy"
    """The member responds and is part of the quorum."""
    ANSWERS = "answers"
    """The member responds, but has no quorum."""
    LEARNER = "learner"
    """The member responds and does not vote."""
    DOWN = "down"
    """The member does not respond. Its data was inspected and is intact."""
    NEVER_STARTED = "never-started"
    """The member was added to the cluster but has no data yet. It starts voting after it joins."""
    SAID_INTACT = "said-intact"
    """The member does not respond and cannot be inspected. The user reported that its data is intact."""
    UNKNOWN = "unknown"
    """The member does not respond and cannot be inspected."""
    DAMAGED = "damaged"
    """The member cannot start from its data, or the data is incorrect. Causes include a damaged database or WAL, the
    data of a removed member, a CORRUPT alarm, and a hash that differs from the majority. The database itself might
    still be intact."""
    FOREIGN = "foreign"
    """The member's data has a different history. It has another cluster ID, or is from a cluster that was bootstrapped
    again with the same ID."""
    WIPED = "wiped"
    """The node was inspected and has no data, or only the files that etcd creates when it starts without data."""
    SAID_LOST = "said-lost"
    """The member cannot be inspected. The user reported that it is permanently lost."""

    @property
    def label(self) -> str:
        """The verdict as it is displayed."""
        return _VERDICT_LABELS.get(self, self.value)

    @property
    def is_lost_for_good(self) -> bool:
        return self in (MemberVerdict.DAMAGED, MemberVerdict.FOREIGN, MemberVerdict.WIPED, MemberVerdict.SAID_LOST)

    @property
    def may_vote_again(self) -> bool:
        """Whether it votes now, or would once it is started."""
        return self in (
            MemberVerdict.HEALTHY,
            MemberVerdict.ANSWERS,
            MemberVerdict.DOWN,
            MemberVerdict.NEVER_STARTED,
            MemberVerdict.SAID_INTACT,
        )

    @property
    def answers(self) -> bool:
        return self in (MemberVerdict.HEALTHY, MemberVerdict.ANSWERS, MemberVerdict.LEARNER)


_VERDICT_LABELS = {
    MemberVerdict.ANSWERS: "running without quorum",
    MemberVerdict.NEVER_STARTED: "never started",
    MemberVerdict.SAID_INTACT: "declared intact",
    MemberVerdict.FOREIGN: "different cluster",
    MemberVerdict.SAID_LOST: "declared lost",
}
_CAUSE_LABELS = {
    Cause.CERTIFICATE_EXPIRED: "certificate expired",
    Cause.DISK_FULL: "disk full",
    Cause.NO_SPACE: "quota exceeded",
    Cause.FALSE_CORRUPT: "false CORRUPT alarm",
    Cause.MANIFEST_WRONG: "misconfigured",
    Cause.ADDRESS_CHANGED: "address changed",
    Cause.FORCES_NEW_CLUSTER: "--force-new-cluster is set",
    Cause.FILES_GONE: "data files deleted",
    Cause.LEARNER_BEHIND: "catching up",
    Cause.LEARNER_STUCK: "cannot be promoted",
}


def cause_label(cause: Cause) -> str:
    """Return a cause as it is displayed."""
    return _CAUSE_LABELS.get(cause, cause.value)


@dataclass(frozen=True, slots=True)
class MemberAssessment:
    """The assessment of one member. `node` is its configured node, or empty if unknown.

    - `id` is None if the member appears only in the configuration.
    - `revision`, `raft_term` and `applied_index` are the latest observed values, from the process or from its disk.
    - `cause` is the reason why the member is down, if known.
    - `can_be_source`: its database was inspected and is usable for a new cluster.
    - `is_live`: it responds, regardless of the state of its data.
    - `endpoint` is the client URL that this machine uses.
    - `history` is the ID of the cluster that its data belongs to, if known.
    - `began_anew`: it serves a cluster that was bootstrapped again empty under the old ID.
    - `is_outlived`: the other members may have been bootstrapped again, and this member has the earlier data.
    - `refuses_us`: it rejects our connections but may serve other clients.
    - `predates_recovery`: a later recovery of this cluster superseded its data.

    The evidence is `member` (its entry in the member list, or None) and `look` (the inspection of its node). `seen`
    responded as this member, `foreign` responded as a member of another cluster, and `tried` did not respond.
    """

    name: str
    node: str
    id: int | None
    is_voter: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    verdict: MemberVerdict
    evidence: tuple[str, ...]
    statement: Statement | None = None
    contradiction: str = ""
    cause: Cause = Cause.NONE
    revision: int | None = None
    raft_term: int | None = None
    applied_index: int | None = None
    database_bytes: int | None = None
    node_state: Answer[NodeReport] = NOT_ASKED
    can_be_source: bool = False
    endpoint: str = ""
    version: str | None = None
    alarms: tuple[str, ...] = ()
    is_leader: bool = False
    is_live: bool = False
    history: int | None = None
    began_anew: bool = False
    is_outlived: bool = False
    predates_recovery: bool = False
    refuses_us: bool = False
    member: Member | None = None
    look: NodeLook | None = None
    seen: EndpointObservation | None = None
    foreign: EndpointObservation | None = None
    tried: tuple[EndpointObservation, ...] = ()

    @property
    def launch(self) -> Launch | None:
        """How its node starts etcd, where that was seen."""
        return self.node_state.value.etcd if self.node_state.value else None

    @property
    def launched_name(self) -> str:
        """The name that its node starts etcd with; a learner that never started has no other."""
        return self.launch.member_name if self.launch is not None and self.launch.member_name else self.name

    @property
    def why_not_started(self) -> str:
        """Why its etcd may not be started on its node, whatever data it gets; empty: it may."""
        if self.launch is None or not self.launch.forces_new_cluster:
            return ""
        return hint(
            f"{self.node} would start etcd with --force-new-cluster, which removes all other members",
            f"Remove that flag from {self.launch.forces_new_cluster} first.",
        )

    @property
    def is_connected(self) -> bool:
        """Whether it answers as a member of this cluster, whatever its data is worth."""
        return self.is_live and self.verdict is not MemberVerdict.FOREIGN

    @property
    def is_silent(self) -> bool:
        """Whether its process was seen to run and it does not answer: it waits for others, or it hangs."""
        state = self.node_state.value
        return not self.is_live and state is not None and state.is_running is True

    @property
    def data(self) -> DataState | None:
        return self.node_state.value.data if self.node_state.value else None

    @property
    def talos(self) -> TalosReport | None:
        """What Talos says of its node, where that was seen."""
        return self.node_state.value.talos if self.node_state.value else None

    @property
    def written_at(self) -> datetime | None:
        """When its data was last written, where that was seen."""
        return self.data.written_at if self.data is not None else None

    @property
    def is_empty(self) -> bool:
        """Whether its data directory was seen, and nothing of a member is there."""
        return self.data is not None and self.data.is_empty

    @property
    def has_data(self) -> bool:
        """Whether something of a member was seen in its data directory."""
        return self.data is not None and not self.data.is_empty

    @property
    def is_witness(self) -> bool:
        """Whether it answers, or has data, of this cluster's own history."""
        has_lost_all = self.verdict in (MemberVerdict.FOREIGN, MemberVerdict.WIPED)
        return (self.is_live or self.has_data) and not has_lost_all


class QuorumStatus(StrEnum):
    """What the members' verdicts mean for the quorum."""

    HELD = "held"
    MAY_RETURN = "may-return"
    """Quorum is lost, but enough voting members have their data. Starting or repairing them loses no data."""
    LOST_FOR_GOOD = "lost-for-good"
    """So many voting members are lost that the remaining members can never form a majority."""
    CANNOT_TELL = "cannot-tell"


@dataclass(frozen=True, slots=True)
class Setback:
    """Evidence that the cluster lacks data that it had before, for example after a bootstrap on empty disks.

    `lost` describes the data that stays lost if the cluster continues as it is. `new_revisions` is the most that the
    cluster can have written since it lost the data. `command` plans a restore of the missing data, if the store has it.

    If the evidence is a comparison between members, `survivors` are the names of the members that still have the data,
    and `emptied_members` are the names of the members that lack it.
    """

    finding: str
    lost: str
    new_revisions: int
    advice: str = ""
    command: str = ""
    survivors: tuple[str, ...] = ()
    emptied_members: tuple[str, ...] = ()

    @property
    def reason(self) -> str:
        """The finding, the advice and the command as one problem description."""
        return hint(self.finding, self.advice, self.restore_hint)

    @property
    def restore_hint(self) -> str:
        """How to restore the missing data. Empty if the store does not have it."""
        return hint("To restore the data from the store, run:", ShellCommand(self.command)) if self.command else ""


@dataclass(frozen=True, slots=True)
class Assessment:
    """The verdicts for a cluster and their evidence. Members are sorted by name.

    - `cluster_id` is the old cluster's ID, and `known_cluster_ids` are all IDs that it has had.
    - `highest_revision_seen` covers live members, data directories and manifests. It is None if unknown.
    - `own_revision` is the highest revision among the members that have this cluster's history.
    - `last_alive_at` is the last time at which the cluster is known to have served requests, or None.
    - `would_tell` lists the commands or checks that would resolve `CANNOT_TELL`.
    - `dispute` is set if the members' data differs and the correct copy cannot be determined. The user must decide.
    - `setback` is set if the cluster had more data before and may have been bootstrapped again. It is also a dispute.
    - `statements` are the user's declarations, by member.
    - `alarms` are the active alarm types, including those of members that no longer exist.
    - `blinded` is the local reason why no member could be queried. It blocks all methods, because members may be alive.
    - `written` has the revisions that the members' and snapshots' logs wrote. A revision bump skipped the others.
    - `urgent` lists the steps to take first, with commands, because data is about to be lost.
    - `server` is set if a distribution such as k3s runs etcd itself.
    """

    cluster: str
    assessed_at: datetime
    platform: str
    cluster_id: int | None
    members: tuple[MemberAssessment, ...]
    quorum: QuorumStatus
    reason: str
    would_tell: tuple[str, ...] = ()
    etcd_version: str | None = None
    highest_revision_seen: int | None = None
    last_alive_at: datetime | None = None
    notes: tuple[str, ...] = ()
    known_cluster_ids: tuple[int, ...] = ()
    dispute: str = ""
    statements: Mapping[str, Statement] = field(default_factory=dict)
    alarms: tuple[str, ...] = ()
    blinded: str = ""
    own_revision: int | None = None
    written: tuple[Written, ...] = ()
    urgent: tuple[str, ...] = ()
    setback: Setback | None = None
    server: Server | None = None

    def revisions_between(self, after: int | None, up_to: int | None) -> int | None:
        """Return how many revisions were written in between; None: a recovery raised them there, so that is not known."""
        return revisions_between(self.written, after=after or 0, up_to=up_to or 0)

    @property
    def is_held(self) -> bool:
        """Whether the cluster has its quorum, and serves."""
        return self.quorum is QuorumStatus.HELD

    @property
    def data_warning(self) -> str:
        """A headline if the cluster is missing data or its members disagree. It takes precedence over the quorum."""
        if self.setback is not None and self.is_held:
            return "DATA LOSS: the cluster is running, but data that it previously stored is missing"
        if self.setback is not None:
            return "DATA LOSS: quorum is lost, and starting the members will not recover all of the cluster's data"
        if not self.is_held:
            return ""
        own_revision = self.own_revision or 0
        if ahead := [m.name for m in self.rivals if m.is_outlived or (m.revision or 0) > own_revision]:
            return f"POSSIBLE DATA LOSS: the running cluster may be missing data that is stored on {', '.join(ahead)}"
        return "the members have conflicting data" if self.dispute else ""

    @property
    def is_talos(self) -> bool:
        """Whether the nodes have no shell: they are rebooted, wiped and bootstrapped through Talos' machine API."""
        return platform_named(self.platform).has_machine_api

    @property
    def owners(self) -> tuple[Owner, ...]:
        """What else writes the members' StatefulSet or their data, paused or not."""
        states = (member.node_state.value for member in self.members)
        return next((state.owners for state in states if state is not None and state.owners), ())

    @property
    def pods(self) -> StatefulSetReport | None:
        """The StatefulSet that the members run in."""
        states = (member.node_state.value for member in self.members)
        return next((state.pods for state in states if state is not None and state.pods is not None), None)

    def pasted(self, command: str, member: MemberAssessment) -> str:
        """Return a command of the platform on this member, with the names of namespace and pods where it has such."""
        if self.pods is None:
            return command
        serving = (each.node for each in self.members if each.verdict is MemberVerdict.HEALTHY and each.node)
        return self.pods.named_in(command, pod=member.node or "POD", serving=next(serving, "POD"))

    @property
    def two_clusters(self) -> str:
        """Why the nodes may be two clusters, by the member lists that Talos shows on each; empty: these agree."""
        lists = {m.node: m.talos.listed_ids for m in self.members if m.talos is not None and m.talos.listed_ids}
        if len(set(lists.values())) < 2:
            return ""
        named = "; ".join(f"{node} lists {', '.join(map(id_text, ids))}" for node, ids in lists.items())
        return hint(
            f"the nodes have different member lists, so there may be two clusters ({named})",
            "Save a snapshot of each cluster:",
            ShellCommand("etcd-dr snapshot save --endpoint NODE"),
            "Then decide which cluster to keep, and manually wipe the nodes of the other cluster.",
        )

    @property
    def identity_label(self) -> str:
        """What `cluster_id` is, for a person: Talos has no call for etcd's, so one is derived from its own."""
        return "cluster ID (derived from the Talos CA, not reported by etcd)" if self.is_talos else "etcd cluster ID"

    @property
    def voters(self) -> tuple[MemberAssessment, ...]:
        return tuple(member for member in self.members if member.is_voter)

    @property
    def answering(self) -> tuple[MemberAssessment, ...]:
        return tuple(member for member in self.members if member.verdict.answers)

    @property
    def live_database_bytes(self) -> int:
        """How much a member that joins receives."""
        return max((member.database_bytes or 0 for member in self.answering), default=0)

    @property
    def lowest_live_revision(self) -> int:
        """The revision that the cluster must have at least when it serves again: the highest that its members show."""
        return max((m.revision or 0 for m in self.members if m.verdict.may_vote_again), default=0)

    @property
    def rivals(self) -> tuple[MemberAssessment, ...]:
        """Members whose data is of another history, and may hold what this one has not.

        Not among them: one at revision 1, where nothing was ever written, and data of this cluster before a recovery,
        which raised the revisions above everything that was there.
        """
        return tuple(m for m in self.members if m.verdict is MemberVerdict.FOREIGN and not self._is_behind_us(m))

    def _is_behind_us(self, member: MemberAssessment) -> bool:
        return member.revision is not None and (member.revision <= 1 or member.predates_recovery)

    def absent_ids(self, serving: Iterable[MemberAssessment]) -> tuple[str, ...]:
        """Return the ids of the listed members that are not among these; no step waits for them.

        Without a live list or a snapshot, only the members' own databases know who is in the list.
        """
        names = {member.name for member in serving}
        served = {each for m in self.members if m.name in names for each in (m.id, m.data and m.data.member_id)}
        listed = [m.id for m in self.members if m.id is not None and m.name not in names]
        listed += [each for m in self.members if m.data and m.data.peek for each in m.data.peek.peer_urls]
        return tuple(dict.fromkeys(id_text(each) for each in listed if each not in served))

    def member(self, name: str) -> MemberAssessment:
        """Return the member of that name. Raises KeyError."""
        for member in self.members:
            if member.name == name:
                return member
        raise KeyError(name)


@dataclass(frozen=True, slots=True)
class NodeLook:
    """One configured node and what the look at it gave. `place` is where it is, for a person (`ssh root@10.0.0.4`)."""

    node: str
    place: str
    node_state: Answer[NodeReport] = NOT_ASKED

    @property
    def launch(self) -> Launch | None:
        return self.node_state.value.etcd if self.node_state.value else None

    @property
    def data(self) -> DataState | None:
        return self.node_state.value.data if self.node_state.value else None


@dataclass(frozen=True, slots=True)
class MemberHash:
    """What one live member answered when it was asked for its hash."""

    member_id: int
    hash_kv: HashKv


@dataclass(frozen=True, slots=True)
class Gathered:
    """Everything that was looked at before anything is judged.

    `marker_cluster_ids` are those of the store's marker, oldest first; `marker_problem` says why it could not be
    read. `hashes` are of one moment, as far as members could be asked. `statements` are by member or node name.
    `in_progress` tells of a recovery of this cluster that has not ended: it may be under way, or was left. `log` is
    what the log of changes covers, by its names in the store. `server` is what the settings say of a distribution
    that runs etcd itself. `is_observed_last`: the members were asked after their nodes had been looked at.
    """

    cluster: str
    platform: str
    at: datetime
    observation: Observation
    looks: tuple[NodeLook, ...] = ()
    catalogue: Answer[Catalogue] = NOT_ASKED
    marker_cluster_ids: tuple[int, ...] = ()
    marker_problem: str = ""
    hashes: tuple[MemberHash, ...] = ()
    statements: Mapping[str, Statement] = field(default_factory=dict)
    in_progress: str = ""
    log: Answer[ChangeLog] = NOT_ASKED
    server: Server | None = None
    is_observed_last: bool = False

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        """All committed snapshots, oldest first; none where the store could not be asked."""
        return self.catalogue.value.snapshots if self.catalogue.value else ()

    def misrecorded(
        self, cluster_id: int | None = None, *, settled: Collection[Member] = ()
    ) -> tuple[MisrecordedMember, ...]:
        """Return whom member lists are wrong about, by the databases on the nodes and by the newest snapshot.

        Votes are facts of an id in any cluster. Who was removed is one of `cluster_id` only, and left out without it.
        `settled` are members of the live list that nobody promotes at this moment: what raft has them as in the
        database of a member that runs is so now.
        """
        found: list[MisrecordedMember] = []
        ids = {member.id for member in settled}
        for look in self.looks:
            state = look.node_state.value
            stored = state.stored_members if state is not None else None
            if state is not None and look.data is not None and stored is not None:
                is_same = cluster_id is not None and look.data.cluster_id == cluster_id
                found += _of_cluster(stored.misrecorded(), is_same=is_same)
                if state.is_running is True:
                    compared = stored.misrecorded(settled)
                    found += (m for m in compared if m.id in ids and m.is_really is Misrecorded.LEARNER)
        for snapshot in self.snapshots[-1:]:
            is_same = cluster_id is not None and snapshot.summary.cluster_id == id_text(cluster_id)
            found += _of_cluster(snapshot.manifest.database.misrecorded_members, is_same=is_same)
        return tuple(dict.fromkeys(found))


def _of_cluster(found: Iterable[MisrecordedMember], *, is_same: bool) -> Iterator[MisrecordedMember]:
    return (each for each in found if is_same or each.is_really is not Misrecorded.REMOVED)


@dataclass(frozen=True, slots=True)
class QuorumFinding:
    quorum: QuorumStatus
    reason: str
    would_tell: tuple[str, ...] = ()


def judge_voters(
    members: Sequence[MemberAssessment], *, is_held: bool, held_because: str, blinded: str = ""
) -> QuorumFinding:
    """Return what the members' verdicts mean for the quorum. `blinded`: why their silence says nothing (`Assessment`)."""
    voters = [member for member in members if member.is_voter]
    if is_held:
        return QuorumFinding(QuorumStatus.HELD, held_because)
    if not voters:
        return QuorumFinding(
            QuorumStatus.CANNOT_TELL,
            "the voting members are unknown",
            (
                hint(
                    "Add the nodes or the endpoints to the configuration, or provide access to the store. Then list "
                    "the members:",
                    ShellCommand("etcd-dr members"),
                ),
            ),
        )
    needed = quorum_size(len(voters))
    able = [m for m in voters if m.verdict.may_vote_again]
    lost = [m for m in voters if m.verdict.is_lost_for_good]
    unknown = [m for m in voters if m not in able and m not in lost]
    sentences = (
        f"quorum requires {needed} of {count(len(voters), 'voting member')}",
        _about(able, "still has its data", "still have their data"),
        _about(lost, "is lost", "are lost"),
        _about(unknown, "is in an unknown state", "are in an unknown state"),
    )
    counted = ". ".join(filter(None, sentences))
    if len(able) >= needed and len(voters) > 1 and all(m.cause is Cause.ADDRESS_CHANGED for m in able):
        return QuorumFinding(
            QuorumStatus.LOST_FOR_GOOD,
            f"{counted}. The members cannot reach each other because all of their addresses have changed. If you "
            "restore the old addresses, the cluster regains quorum without data loss",
        )
    if len(able) >= needed:
        return _not_seen(blinded) if blinded else QuorumFinding(QuorumStatus.MAY_RETURN, counted)
    if len(voters) - len(lost) < needed:
        return QuorumFinding(QuorumStatus.LOST_FOR_GOOD, counted)
    return QuorumFinding(QuorumStatus.CANNOT_TELL, counted, tuple(_would_tell(m) for m in unknown))


def _not_seen(blinded: str) -> QuorumFinding:
    return QuorumFinding(
        QuorumStatus.CANNOT_TELL,
        f"cannot check from this machine whether the cluster has quorum: {problem_summary(blinded)}",
        (
            hint(
                problem_advice(blinded),
                "Fix this problem, then run the assessment again:",
                ShellCommand("etcd-dr recover assess"),
            ),
        ),
    )


def _about(members: Sequence[MemberAssessment], singular: str, plural: str) -> str:
    """Return a sentence about these members without a final period, or an empty string if there are none."""
    if not members:
        return ""
    names = ", ".join(member.name for member in members)
    return f"Member {names} {singular}" if len(members) == 1 else f"Members {names} {plural}"


def _would_tell(member: MemberAssessment) -> str:
    name = member.name
    state = member.node_state.value
    lost = f"If the member is permanently lost, specify --lost {name}."
    intact = f"If its data is intact, specify --intact {name}."
    if state is not None:
        return hint(
            f"{name}: Fix the problem on the member's node: {state.problem or 'no etcd manifest or unit was found'}.",
            "Diagnose the node, then run the assessment again:",
            ShellCommand("etcd-dr doctor"),
            ShellCommand("etcd-dr recover assess"),
            lost,
        )
    if not member.node:
        return hint(f"{name}: Add the member's node to the configuration so that it can be inspected.", lost, intact)
    return hint(
        f"{name}: Make the member's node reachable so that it can be inspected. To diagnose the connection, run:",
        ShellCommand("etcd-dr doctor"),
        lost,
        intact,
    )


@dataclass(frozen=True, slots=True)
class Present:
    """What is seen now, beside what is told of a recovery that is over: its journal was true then, and says nothing of now.

    `next_step` is the command that goes on from here; empty: nothing needs to be done. A cluster that serves and has
    less than before is not well: it may have begun anew with empty disks.
    """

    seen_at: datetime
    quorum: QuorumStatus
    reason: str
    next_step: str = ""
    data_warning: str = ""

    @property
    def is_well(self) -> bool:
        """Whether the cluster serves with all that it had."""
        return not self.next_step

    @property
    def is_down(self) -> bool:
        """Whether it is known that the cluster does not serve, or serves with less than it had."""
        return not self.is_well and self.quorum is not QuorumStatus.CANNOT_TELL

    @classmethod
    def of(cls, assessment: Assessment) -> Present:
        seen_at = assessment.assessed_at
        quorum = assessment.quorum
        reason = assessment.reason
        problem = assessment.setback.finding if assessment.setback else problem_summary(assessment.dispute)
        if quorum is QuorumStatus.HELD and not problem:
            return cls(seen_at, quorum, reason, data_warning=assessment.data_warning)
        if quorum is QuorumStatus.CANNOT_TELL:
            return cls(seen_at, quorum, reason, "etcd-dr recover assess")
        return cls(seen_at, quorum, combine_problems([problem, reason]), "etcd-dr recover run", assessment.data_warning)
