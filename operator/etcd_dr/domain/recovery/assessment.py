"""The input and result types of a cluster assessment.

- A member is permanently lost only if its data is wiped, damaged or from another cluster, or if the user declares it
  lost. A member that is merely unreachable has an unknown state.
- Each verdict includes evidence that the user can check.
- A user's declaration never overrides an observation. For example, a responding member is not considered lost.
- A failed probe is recorded in the input as a failure. It is never omitted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.database import DatabasePeek, HashKv
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.cluster_view import is_leaderless
from etcd_dr.domain.members.identity import RespondingCluster
from etcd_dr.domain.members.observation import NOT_PROBED, EndpointObservation, Observation, ProbeResult
from etcd_dr.domain.members.several_clusters import describe_clusters, save_each_hint
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.nodes.leftover_data import LeftoverSearch
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import Platform
from etcd_dr.domain.recovery.record_samples import RecordSample
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.registered_api_servers import RegisteredApiServer
from etcd_dr.domain.snapshots.revision_bump import WrittenRevisions, revisions_between
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import AccessDenied, NodeFault, TlsRefused
from etcd_dr.hints import ShellCommand, hint

_MAX_BYTES_TO_CHECK_BEFORE_START = 256 << 20


class UserDeclaration(StrEnum):
    """The user-declared state (`--assume-lost` or `--assume-intact`) of a member that cannot be inspected."""

    LOST = "lost"
    INTACT = "intact"


class MemberVerdict(StrEnum):
    """The assessed state of a member, ordered from best to worst."""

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
        return _VERDICT_LABELS.get(self, self.value)

    @property
    def is_permanently_lost(self) -> bool:
        return self in (MemberVerdict.DAMAGED, MemberVerdict.FOREIGN, MemberVerdict.WIPED, MemberVerdict.SAID_LOST)

    @property
    def may_vote_again(self) -> bool:
        return self in (
            MemberVerdict.HEALTHY,
            MemberVerdict.ANSWERS,
            MemberVerdict.DOWN,
            MemberVerdict.NEVER_STARTED,
            MemberVerdict.SAID_INTACT,
        )

    @property
    def is_reachable(self) -> bool:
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
    Cause.ADDRESS_LOST: "address missing",
    Cause.FORCES_NEW_CLUSTER: "--force-new-cluster is set",
    Cause.FILES_GONE: "data files deleted",
    Cause.LEARNER_BEHIND: "catching up",
    Cause.LEARNER_STUCK: "cannot be promoted",
}


def cause_label(cause: Cause) -> str:
    return _CAUSE_LABELS.get(cause, cause.value)


@dataclass(frozen=True, slots=True)
class MemberAssessment:
    """The assessed state of one member, with supporting evidence.

    - `id` is None if the member appears only in the configuration.
    - `can_be_source` is true if the database was inspected and can be used to build a new cluster.
    - `is_live` is true if the member responds, regardless of the state of its data.
    - `separate_cluster` tells running clusters with one ID apart. It is 0 for the first, and for stopped members.
    - `is_rebootstrapped` is true if the member left this cluster for a separate one that has fewer revisions.
    - `predates_rebootstrap` is true if the member's data predates a suspected re-bootstrap of its peers.
    - `has_unknown_history` is true if the member's records could not be compared with those of the cluster.
    - `snapshot_match` is the result of comparing the member's records with the cluster's newest snapshot.
    - `is_disputed` is true if a recovery found different data on the members, and could not tell which is correct.
    - `predates_recovery` is true if a later recovery superseded the member's data.
    - `rejects_client` is true if the member denies access to etcd-dr but may be serving other clients.
    - `is_cut_off` is true if the member runs at a new address outside the quorum, on a platform that can update the
      peer URLs only of members in the quorum. Restarting the member does not help.
    - `is_new_machine` is true if the node is a blank machine, or the user specified it with `--new-node`.
    - `foreign_observation` is set if the endpoint belongs to another cluster.
    """

    name: str
    node: str
    id: int | None
    is_voter: bool
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    verdict: MemberVerdict
    evidence: tuple[str, ...]
    declaration: UserDeclaration | None = None
    contradiction: str = ""
    cause: Cause = Cause.NONE
    revision: int | None = None
    raft_term: int | None = None
    applied_index: int | None = None
    database_bytes: int | None = None
    node_state: ProbeResult[NodeReport] = NOT_PROBED
    can_be_source: bool = False
    endpoint: str = ""
    version: str | None = None
    alarms: tuple[str, ...] = ()
    is_leader: bool = False
    is_live: bool = False
    data_cluster_id: int | None = None
    separate_cluster: int = 0
    is_rebootstrapped: bool = False
    predates_rebootstrap: bool = False
    has_unknown_history: bool = False
    snapshot_match: ClusterMatch = ClusterMatch.UNKNOWN
    is_disputed: bool = False
    predates_recovery: bool = False
    rejects_client: bool = False
    is_cut_off: bool = False
    is_new_machine: bool = False
    member: Member | None = None
    inspection: NodeInspection | None = None
    observation: EndpointObservation | None = None
    foreign_observation: EndpointObservation | None = None
    failed_endpoints: tuple[EndpointObservation, ...] = ()

    @property
    def unlisted_note(self) -> str:
        """The assessment's note if this node is configured but is not a member."""
        return f"node {self.node} is not in the member list"

    @property
    def report(self) -> NodeReport | None:
        return self.node_state.value

    @property
    def launch(self) -> LaunchConfig | None:
        return self.report.etcd if self.report else None

    @property
    def is_blank(self) -> bool:
        """Whether the node is a blank machine, on which the recovery has to set up etcd (see `NodeReport.is_blank`)."""
        return self.report is not None and self.report.is_blank

    @property
    def configured_name(self) -> str:
        """The member name from the node's etcd settings, falling back to `name`.

        A learner that has never started has no name in the member list.
        """
        return self.launch.member_name if self.launch is not None and self.launch.member_name else self.name

    @property
    def start_obstacle(self) -> str:
        """The reason why starting etcd on this node is unsafe regardless of its data, or an empty string."""
        if self.launch is None or not self.launch.forces_new_cluster:
            return ""
        return hint(
            f"{self.node} would start etcd with --force-new-cluster, which removes all other members",
            f"Remove that flag from {self.launch.forces_new_cluster} first.",
        )

    @property
    def is_connected(self) -> bool:
        return self.is_live and self.verdict is not MemberVerdict.FOREIGN

    @property
    def is_running(self) -> bool:
        """Whether etcd was observed to run, either through its endpoint or on its node."""
        return self.is_live or self.is_unresponsive or any(map(_shows_running_etcd, self.failed_endpoints))

    @property
    def responds_without_access(self) -> bool:
        """Whether the machine cannot be inspected, but has shown that it is running, for example by denying the login."""
        failure = self.node_state.failure
        return failure is not None and (failure.is_refusal or failure.code == NodeFault.code or self.is_running)

    @property
    def records(self) -> RecordSample:
        return self.inspection.records if self.inspection is not None else {}

    @property
    def wal(self) -> WalPosition | None:
        return self.inspection.wal if self.inspection is not None else None

    @property
    def replay(self) -> WalReplay | None:
        return self.inspection.replay.value if self.inspection is not None else None

    @property
    def doubtful_keys(self) -> int:
        return self.replay.doubtful_keys if self.replay is not None else 0

    @property
    def readable_wal(self) -> WalPosition | None:
        """Unlike `wal`, this position includes the entries after any damage, if the member's files were replayed."""
        return self.replay.wal if self.replay is not None else self.wal

    @property
    def source_bytes(self) -> int | None:
        """The size of the database from which a rebuild starts."""
        status = self.replay.status if self.replay is not None else None
        return max(self.database_bytes or 0, status.total_size_bytes) if status is not None else self.database_bytes

    @property
    def stored_database(self) -> DatabasePeek | None:
        """The state of the database file itself. `data.peek` is the result of the replay, if there was one."""
        if self.inspection is not None and self.replay is not None:
            return self.inspection.peek_before_replay
        return self.data.peek if self.data is not None else None

    @property
    def v2_paths(self) -> ProbeResult[tuple[str, ...]]:
        """The top-level paths of the member's keys in the v2 API. They are not read unless that API is enabled."""
        listed = self.observation.http.v2_paths if self.observation is not None else NOT_PROBED
        stored = self.inspection.v2_paths if self.inspection is not None else NOT_PROBED
        return listed if listed.is_known and not stored.value else stored

    @property
    def is_unresponsive(self) -> bool:
        state = self.node_state.value
        return not self.is_live and state is not None and state.is_running is True

    @property
    def data(self) -> DataState | None:
        return self.report.data if self.report else None

    @property
    def written_at(self) -> datetime | None:
        return self.data.written_at if self.data is not None else None

    @property
    def is_empty(self) -> bool:
        return self.data is not None and self.data.is_empty

    @property
    def has_data(self) -> bool:
        return self.data is not None and not self.data.is_empty

    @property
    def has_cluster_data(self) -> bool:
        is_foreign_or_wiped = self.verdict in (MemberVerdict.FOREIGN, MemberVerdict.WIPED)
        return (self.is_live or self.has_data) and not is_foreign_or_wiped


def _has_readable_files(member: MemberAssessment) -> bool:
    data = member.data
    return not (member.is_live or data is None or data.is_empty or data.is_unused or data.has_deleted_open_files)


def _shows_running_etcd(endpoint: EndpointObservation) -> bool:
    return endpoint.status.failure_code in (AccessDenied.code, TlsRefused.code) or is_leaderless(endpoint)


class QuorumStatus(StrEnum):
    """Whether the cluster has quorum and, if not, whether it can regain it."""

    HELD = "held"
    MAY_RETURN = "may-return"
    """Quorum is lost, but enough voting members have their data. Starting or repairing them loses no data."""
    LOST_FOR_GOOD = "lost-for-good"
    """So many voting members are lost that the remaining members can never form a majority."""
    CANNOT_TELL = "cannot-tell"


@dataclass(frozen=True, slots=True)
class RevisionRegression:
    """Evidence that the cluster has lost data, for example after bootstrapping on empty disks.

    `new_revisions` is an upper bound on the revisions written since the loss. `survivors` lists the members that have data
    that the `emptied_members` lack. Both are empty unless comparing the members revealed a regression.
    `leftover_offer` has the commands that restore the missing data from the nodes, if no store has it.
    """

    finding: str
    loss_description: str
    new_revisions: int
    advice: str = ""
    command: str = ""
    survivors: tuple[str, ...] = ()
    emptied_members: tuple[str, ...] = ()
    leftover_offer: str = ""

    @property
    def reason(self) -> str:
        return hint(self.finding, self.advice, self.restore_hint)

    @property
    def restore_hint(self) -> str:
        if not self.command:
            return self.leftover_offer
        return hint("To restore the data from the store, run:", ShellCommand(self.command))


@dataclass(frozen=True, slots=True)
class StoreOwnership:
    """Whether the store belongs to the cluster (see `store_ownership.py`).

    `is_foreign` is true if nothing links the nodes to the store. `problem` is set if another store may be the right one,
    and `is_main_store_wrong` if that is certain.
    """

    is_foreign: bool = False
    problem: str = ""
    is_main_store_wrong: bool = False


@dataclass(frozen=True, slots=True)
class DataComparison:
    """The result of comparing the members' complete databases (see `record_differences.py`).

    - `members` are the compared members if their records differ.
    - `damaged` maps the name of each member with wrong data to the evidence.
    - `conflict` is set if the user must choose a member.
    - `problems` describe the members and other sources that could not be read.
    """

    members: frozenset[str] = frozenset()
    damaged: Mapping[str, str] = field(default_factory=dict)
    conflict: str = ""
    problems: tuple[str, ...] = ()

    @property
    def correct_members(self) -> frozenset[str]:
        return frozenset() if self.conflict else self.members.difference(self.damaged)


@dataclass(frozen=True, slots=True)
class KubernetesLayout:
    """Where Kubernetes runs, apart from the API servers in the reports of the members' nodes.

    Attributes:
        has_data: Whether the live data or the newest snapshot is known to be Kubernetes'.
        registered: The API servers that this data refers to.
        separate_nodes: The nodes that have an API server, but no etcd member.
        obstacles: Why a recovery cannot control a separate node that was inspected, by node name.
    """

    has_data: bool = False
    registered: tuple[RegisteredApiServer, ...] = ()
    separate_nodes: tuple[NodeInspection, ...] = ()
    obstacles: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Assessment:
    """The assessed state of a cluster and its members, which are sorted by name.

    - `cluster_id` is the ID before the recovery. `known_cluster_ids` also includes past IDs.
    - `highest_observed_revision` is the maximum across live members, data directories and the store.
      `highest_member_revision` considers only this cluster's members.
    - `recovered_revision` is the highest revision of the data that earlier recoveries installed, even if they were
      aborted.
    - `committed_revision` is the highest revision of the cluster's history in any member or store. It is 0 if the
      cluster has quorum or cannot regain it.
    - `is_store_unrelated` is true if nothing links the data on the nodes to the cluster that owns the store.
    - `uncompared_members` are the members whose complete databases must be compared before one of them is trusted.
    - `data_conflict` is set if the user must decide which copy of the data is correct, as is always the case when
      `regression` is set.
    - `alarms` includes alarms from former members.
    - `access_problem` explains why this machine cannot query the members. If set, recovery is blocked, because the
      cluster may still be running.
    - `written_revisions` excludes ranges skipped by a revision bump.
    - `urgent_actions` lists steps to prevent imminent data loss.
    - `responding_clusters` has more than one entry if the nodes run separate clusters. The first is assessed.
    - `stored_control_plane` describes the control plane at the time of the newest snapshot.
    """

    cluster: str
    assessed_at: datetime
    platform: Platform
    cluster_id: int | None
    members: tuple[MemberAssessment, ...]
    quorum: QuorumStatus
    reason: str
    diagnostic_steps: tuple[str, ...] = ()
    etcd_version: str | None = None
    highest_observed_revision: int | None = None
    last_alive_at: datetime | None = None
    notes: tuple[str, ...] = ()
    known_cluster_ids: tuple[int, ...] = ()
    data_conflict: str = ""
    declarations: Mapping[str, UserDeclaration] = field(default_factory=dict)
    alarms: tuple[str, ...] = ()
    access_problem: str = ""
    highest_member_revision: int | None = None
    written_revisions: tuple[WrittenRevisions, ...] = ()
    urgent_actions: tuple[str, ...] = ()
    regression: RevisionRegression | None = None
    server: DistributionServer | None = None
    committed_revision: int = 0
    responding_clusters: tuple[RespondingCluster, ...] = ()
    stored_control_plane: ControlPlaneFacts | None = None
    is_store_unrelated: bool = False
    store_ownership: StoreOwnership = StoreOwnership()
    uncompared_members: tuple[str, ...] = ()
    comparison: DataComparison = field(default_factory=DataComparison)
    kubernetes: KubernetesLayout = field(default_factory=KubernetesLayout)
    recovered_revision: int = 0

    @property
    def highest_served_revision(self) -> int:
        """The highest known revision that a client may have seen. A revision bump must exceed it."""
        return max(self.highest_observed_revision or 0, self.recovered_revision)

    def revisions_between(self, after: int | None, up_to: int | None) -> int | None:
        """Return the number of revisions written in the given range.

        Returns None if the number cannot be determined because of a revision bump.
        """
        return revisions_between(self.written_revisions, after=after or 0, up_to=up_to or 0)

    @property
    def has_quorum(self) -> bool:
        return self.quorum is QuorumStatus.HELD

    @property
    def has_source(self) -> bool:
        """Whether a member is known to have data from which a cluster can be built."""
        return any(member.can_be_source for member in self.members)

    @property
    def node_reports(self) -> tuple[NodeReport, ...]:
        return tuple(member.report for member in self.members if member.report is not None)

    @property
    def data_warning(self) -> str:
        """A warning about missing or conflicting data, or an empty string.

        This warning takes precedence over the quorum status.
        """
        if self.regression is not None and self.has_quorum:
            return "DATA LOSS: the cluster is running, but data that it previously stored is missing"
        if self.regression is not None:
            return "DATA LOSS: quorum is lost, and starting the members will not recover all of the cluster's data"
        if not self.has_quorum:
            return ""
        cluster_revision = self.highest_member_revision or 0
        if ahead := [
            m.name for m in self.foreign_members if m.predates_rebootstrap or (m.revision or 0) > cluster_revision
        ]:
            return f"POSSIBLE DATA LOSS: the running cluster may be missing data that is stored on {', '.join(ahead)}"
        if len(self.responding_clusters) > 1:
            return f"the nodes run {len(self.responding_clusters)} separate clusters"
        return "the members have conflicting data" if self.data_conflict else ""

    @property
    def split_brain_problem(self) -> str:
        """A description of the separate clusters that the nodes run, with advice. It is empty if there is only one."""
        clusters = self.responding_clusters
        if len(clusters) < 2:
            return ""
        return hint(
            describe_clusters(clusters),
            save_each_hint(clusters),
            "To restore the file with the data that you want to keep on all nodes, run:",
            ShellCommand("etcd-dr restore FILE"),
        )

    @property
    def voters(self) -> tuple[MemberAssessment, ...]:
        return tuple(member for member in self.members if member.is_voter)

    @property
    def new_machines(self) -> tuple[MemberAssessment, ...]:
        return tuple(member for member in self.members if member.is_new_machine)

    @property
    def reachable_members(self) -> tuple[MemberAssessment, ...]:
        return tuple(member for member in self.members if member.verdict.is_reachable)

    @property
    def members_to_replay(self) -> tuple[MemberAssessment, ...]:
        """The stopped members whose files must be examined in full before a recovery relies on them or replaces them."""
        return tuple(member for member in self.members if _has_readable_files(member) and self._needs_replay(member))

    def _needs_replay(self, member: MemberAssessment) -> bool:
        if self.quorum not in (QuorumStatus.HELD, QuorumStatus.MAY_RETURN) or self.regression is not None:
            return True
        if member.verdict is MemberVerdict.DAMAGED and member.revision is None:
            return True  # Only its data shows whether the member shares the history of the others.
        if self.has_quorum:
            return False
        # etcd can start from a torn database, and then serves wrong data. Several members reveal that by their hashes
        # after the start, so large databases are not copied during the outage.
        is_small = self.largest_database_bytes <= _MAX_BYTES_TO_CHECK_BEFORE_START
        return is_small or len(self.voters) == 1 or bool(self.foreign_members)

    def peer_logs(self, member: MemberAssessment) -> dict[int, WalPosition]:
        """Return the WAL positions of the other members that share the member's Raft log, by member ID."""
        if not member.has_cluster_data:
            return {}
        peers = (peer for peer in self.members if peer.has_cluster_data and peer.name != member.name)
        ids = ((peer.data.member_id if peer.data is not None else None, peer) for peer in peers)
        return {data_id or peer.id or 0: peer.wal for data_id, peer in ids if peer.wal is not None}

    @property
    def live_database_bytes(self) -> int:
        """The largest database size among the responding members.

        It is used to estimate how much data must be transferred to a joining member.
        """
        return max((member.database_bytes or 0 for member in self.reachable_members), default=0)

    @property
    def largest_database_bytes(self) -> int:
        """The largest database size among all members, including stopped ones, or 0 if no size is known."""
        return max((member.database_bytes or 0 for member in self.members), default=0)

    @property
    def min_expected_revision(self) -> int:
        """The revision that the cluster must have reached after its members are started or replaced."""
        members = [member for member in self.members if member.verdict.may_vote_again]
        if self.regression is None:
            return max([self.committed_revision, *(member.revision or 0 for member in members)])
        return max((m.revision or 0 for m in members if m.name not in self.regression.survivors), default=0)

    @property
    def foreign_members(self) -> tuple[MemberAssessment, ...]:
        """Members with data from another cluster, which may include writes that this cluster lacks.

        Excludes empty members (revision 1), and members whose data was superseded by an earlier recovery of this
        cluster.
        """
        return tuple(
            m for m in self.members if m.verdict is MemberVerdict.FOREIGN and not self._is_empty_or_superseded(m)
        )

    def _is_empty_or_superseded(self, member: MemberAssessment) -> bool:
        return member.revision is not None and (member.revision <= 1 or member.predates_recovery)

    def absent_ids(self, serving: Iterable[MemberAssessment]) -> tuple[str, ...]:
        """Return the IDs of the members that are not in `serving`, so that recovery steps do not wait for them.

        IDs are also collected from the member lists stored in the nodes' databases. If no member responds and there is
        no snapshot, those lists are the only source of member IDs.
        """
        serving_names = {member.name for member in serving}
        serving_ids: set[int | None] = set()
        listed_ids: list[int] = []
        for member in self.members:
            if member.name in serving_names:
                serving_ids.add(member.id)
                if member.data is not None:
                    serving_ids.add(member.data.member_id)
            elif member.id is not None:
                listed_ids.append(member.id)

        for member in self.members:
            if member.data and member.data.peek:
                listed_ids.extend(member.data.peek.peer_urls.keys())
        return tuple(
            dict.fromkeys(format_etcd_id(member_id) for member_id in listed_ids if member_id not in serving_ids)
        )

    def member(self, name: str) -> MemberAssessment:
        for member in self.members:
            if member.name == name:
                return member
        raise KeyError(name)


@dataclass(frozen=True, slots=True)
class NodeInspection:
    """The result of inspecting a configured node. `location` is for display, such as `ssh root@10.0.0.4`.

    `records` and `wal` are read only if the member's data must be compared with other copies. `v2_paths` is read
    only if the v2 API is enabled, but lists no keys. `is_new` is true if the
    user specified the node with `--new-node`. `replay` is set only for `Assessment.members_to_replay`.
    """

    node: str
    location: str
    node_state: ProbeResult[NodeReport] = NOT_PROBED
    records: RecordSample = field(default_factory=dict, repr=False)  # Records can contain secrets.
    wal: WalPosition | None = None
    is_new: bool = False
    given_name: str = ""
    """The name in `--new-node`, if the platform names its nodes after their addresses."""
    v2_paths: ProbeResult[tuple[str, ...]] = NOT_PROBED
    replay: ProbeResult[WalReplay] = NOT_PROBED
    peek_before_replay: DatabasePeek | None = None

    def with_replay(self, result: ProbeResult[WalReplay]) -> NodeInspection:
        """Return a copy in which the member's data is its database together with its WAL."""
        report = self.report
        replay = result.value
        if report is None or report.data is None or replay is None:
            return replace(self, replay=result)
        data = report.data
        peek = data.peek if replay.status is None else replay.status.to_peek()
        damage = data.damage or (replay.damage if data.database_bytes is not None else "")
        state = replace(self.node_state, value=replace(report, data=replace(data, peek=peek, damage=damage)))
        return replace(self, node_state=state, replay=result, peek_before_replay=data.peek)

    def with_leftovers(self, search: LeftoverSearch | None) -> NodeInspection:
        if search is None or self.report is None:
            return self
        return replace(self, node_state=replace(self.node_state, value=replace(self.report, leftover_search=search)))

    @property
    def is_new_machine(self) -> bool:
        return self.is_new or (self.report is not None and self.report.is_blank)

    @property
    def report(self) -> NodeReport | None:
        return self.node_state.value

    @property
    def launch(self) -> LaunchConfig | None:
        return self.report.etcd if self.report else None

    @property
    def data(self) -> DataState | None:
        return self.report.data if self.report else None


@dataclass(frozen=True, slots=True)
class MemberHash:
    """A member's response to a HashKV request."""

    member_id: int
    hash_kv: HashKv


@dataclass(frozen=True, slots=True)
class MemberFault:
    """A fault that an earlier recovery found in a member's data.

    `is_certain` is false if the recovery could not determine which copy of the data is correct.
    """

    cluster_id: str | None
    found_at: datetime
    description: str
    is_certain: bool


@dataclass(frozen=True, slots=True)
class AssessmentInput:
    """The information collected from the members, the nodes and the store for an assessment.

    - `marker_cluster_ids` are ordered oldest first.
    - `hashes` were all requested for the same revision.
    - `declarations` are keyed by member or node name, and `member_faults` by member name.
    - `in_progress` describes an unfinished recovery, which may be running or abandoned.
    - `is_observed_last` is true if the members were queried after their nodes were inspected.
    - `foreign_catalogs` has the catalog of each store that belongs to another cluster than the main store, by name.
    - `ca_cluster_id` is derived from the nodes' CA, and identifies the cluster if the platform hides etcd's cluster ID.
    - `is_for_existing_plan` is true if `declarations` come from a plan, and may name members that have been removed.
    """

    cluster: str
    platform: Platform
    at: datetime
    observation: Observation
    inspections: tuple[NodeInspection, ...] = ()
    catalog: ProbeResult[Catalog] = NOT_PROBED
    marker_cluster_ids: tuple[int, ...] = ()
    marker_problem: str = ""
    hashes: tuple[MemberHash, ...] = ()
    declarations: Mapping[str, UserDeclaration] = field(default_factory=dict)
    in_progress: str = ""
    log: ProbeResult[ChangeLog] = NOT_PROBED
    server: DistributionServer | None = None
    is_observed_last: bool = False
    member_faults: Mapping[str, MemberFault] = field(default_factory=dict)
    foreign_catalogs: Mapping[str, Catalog] = field(default_factory=dict)
    comparison: DataComparison = field(default_factory=DataComparison)
    ca_cluster_id: int | None = None
    live_api_servers: tuple[str, ...] = ()
    recovered_revision: int = 0
    recovered_at: datetime | None = None
    is_for_existing_plan: bool = False

    def data_cluster_id(self, data: DataState) -> int | None:
        return data.cluster_id if self.ca_cluster_id is None or data.is_empty else self.ca_cluster_id

    @property
    def snapshots(self) -> tuple[Snapshot, ...]:
        return self.catalog.value.snapshots if self.catalog.value else ()

    @property
    def specified_backup(self) -> Snapshot | None:
        return next((snapshot for snapshot in self.snapshots if snapshot.summary.is_specified_backup), None)

    def find_misrecorded_members(
        self, cluster_id: int | None = None, *, settled: Collection[Member] = ()
    ) -> tuple[MisrecordedMember, ...]:
        """Return the member list entries that conflict with the node databases or the newest snapshot.

        Incorrect voter or learner roles are always reported. Removed members are reported only if `cluster_id` is set
        and matches the database or snapshot.

        `settled` lists the members known to have no promotion in progress. Their roles can safely be compared with the
        Raft configuration in a running member's database.
        """
        entries: list[MisrecordedMember] = []
        settled_ids = {member.id for member in settled}
        for inspection in self.inspections:
            state = inspection.report
            stored = state.stored_members if state is not None else None
            if state is not None and inspection.data is not None and stored is not None:
                is_same_cluster = cluster_id is not None and inspection.data.cluster_id == cluster_id
                entries += _filter_foreign_removals(stored.misrecorded(), is_same_cluster=is_same_cluster)
                if state.is_running is True:
                    compared = stored.misrecorded(settled)
                    entries += (m for m in compared if m.id in settled_ids and m.actual_role is ActualRole.LEARNER)
        for snapshot in self.snapshots[-1:]:
            is_same_cluster = cluster_id is not None and snapshot.summary.cluster_id == format_etcd_id(cluster_id)
            entries += _filter_foreign_removals(
                snapshot.manifest.database.misrecorded_members, is_same_cluster=is_same_cluster
            )
        return tuple(dict.fromkeys(entries))


def _filter_foreign_removals(
    entries: Iterable[MisrecordedMember], *, is_same_cluster: bool
) -> Iterator[MisrecordedMember]:
    return (entry for entry in entries if is_same_cluster or entry.actual_role is not ActualRole.REMOVED)
