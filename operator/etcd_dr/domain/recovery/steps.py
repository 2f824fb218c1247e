"""The step types of a recovery plan.

- All inputs are fixed during planning, so no decisions are made during execution. Paths on the nodes are derived from
  the recovery ID (`aside_suffix`), so a resumed run finds the files of the previous run.
- Every step checks the current state before it acts, so it can be retried after any interruption.
- Phases run in order. The steps within a phase are independent and may run in parallel.
- Step kinds and fields are part of the stored format and must stay backward compatible. Changing a step's default
  description affects only new plans. Stored plans keep the wording that the user confirmed.
"""

from __future__ import annotations

from abc import abstractmethod
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.text import format_count

PASSWORD_RESET_FIELD = Field(
    default=False,
    exclude_if=lambda value: not value,  # Preserves the digests of plans from earlier releases.
    description="true in plans of earlier releases that announce setting the configured etcd password",
)
DATABASE_BYTES_FIELD = Field(
    default=0,
    exclude_if=lambda value: not value,  # Preserves the digests of plans from earlier releases.
    description="the size of the cluster's database during planning; 0 if it is unknown",
)


class Purpose(IntEnum):
    """The purposes of progress phases, in their usual order. A step with `ANY` belongs to the current phase."""

    ANY = auto()
    STOP = auto()
    INSTALL = auto()
    START = auto()
    REPAIR = auto()
    VERIFY = auto()
    START_KUBERNETES = auto()
    JOIN = auto()
    MANUAL = auto()


class Disruption(IntEnum):
    """The most that a step can do to the existing cluster. It determines when the executor observes the cluster."""

    NONE = auto()
    """The step only reads, or changes files and machines that the cluster does not use."""
    CHANGE = auto()
    STOP = auto()
    """The step stops etcd or its clients."""
    REPLACE = auto()
    """The step removes a member, or removes or installs a member's data."""


@dataclass(frozen=True, slots=True)
class StepActivity:
    """The description of one kind of step in the title of a progress phase (`phases.py`).

    In `label`, `{nodes}` stands for the nodes of the steps, `{title}` for a step's own title, and `{snapshot}` for the
    kind of snapshot. Auxiliary steps have no label, and never start a phase.
    """

    purpose: Purpose
    label: str = ""


class PlanStep(BaseModel):
    """Base class for the steps of a recovery plan.

    `title`, `why`, `check` and `undo` are shown to the user. `undo` is empty if there is nothing to undo. Their
    defaults may contain placeholders such as `{node}`, which are filled in from `placeholder_values`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", validate_by_name=True, serialize_by_alias=True)

    shares_phase: ClassVar[bool] = False
    """Whether the step runs in parallel with the other steps of the current phase instead of starting a new phase."""
    id_suffix_field: ClassVar[str] = "node"
    activity: ClassVar[StepActivity]
    is_wait: ClassVar[bool] = False
    """Whether the step mainly waits for a condition."""
    reads_source: ClassVar[bool] = False
    """Whether a resumed recovery must fetch the source data again for this step if the local copy is missing."""
    disruption: ClassVar[Disruption] = Disruption.CHANGE
    can_become_stale: ClassVar[bool] = False
    """Whether the step must be repeated if the old cluster keeps running after it."""
    changes_api_endpoint: ClassVar[bool] = False
    """Whether the step applies `--control-plane-endpoint`."""
    changes_settings: ClassVar[bool] = False
    """Whether etcd may have other settings after the step than during planning."""
    removes_data: ClassVar[bool] = False
    """Whether the step leaves the node's member without its data."""
    checks_kubernetes: ClassVar[bool] = False
    """Whether the step checks that Kubernetes works with the recovered etcd cluster."""
    if TYPE_CHECKING:
        kind: str

    id: str = Field(description="a unique ID that sorts in plan order, such as `07-stop-etcd-cp1`")
    phase: int
    node: str = Field(
        default="", description="the configured node; empty if the step applies to this machine or the entire cluster"
    )
    title: str
    why: str
    check: str
    undo: str = ""

    @property
    def affected_nodes(self) -> tuple[str, ...]:
        """The nodes that the step inspects or changes."""
        return (self.node,) if self.node else ()

    @property
    def installed_member(self) -> str:
        """The member whose `BuildData` result the step installs, or an empty string."""
        return ""

    @property
    def joining_peer_urls(self) -> tuple[str, ...]:
        """The peer URLs of the member that the step adds to the cluster that the plan has created."""
        return ()

    @property
    def moves(self) -> dict[str, str]:
        """The node of each machine whose address the step changes, by its previous address."""
        return {}

    def placeholder_values(self) -> dict[str, Any]:
        return {name: ", ".join(map(str, value)) if isinstance(value, tuple) else value for name, value in self}

    def with_formatted_texts(self) -> Self:
        values = self.placeholder_values()
        names = {"title", "why", "check", "undo"} - self.model_fields_set
        return self.model_copy(update={name: getattr(self, name).format_map(values) for name in names})


class NodeStep(PlanStep):
    """A step that applies to one node and may run in parallel with steps on other nodes."""

    shares_phase = True


class PreflightStep(PlanStep):
    """Base class for the read-only step that starts a plan."""

    activity = StepActivity(Purpose.ANY, "run checks")
    disruption = Disruption.NONE
    if TYPE_CHECKING:  # The subclasses declare these fields, because their order is part of the stored format.
        etcdutl_minor: str | None = None
        local_bytes_needed: int = 0
        database_bytes: int = 0


class Preflight(PreflightStep):
    """Check the store, this machine, and the needs of all later steps (`needs.py`). This step is read-only."""

    kind: Literal["preflight"] = "preflight"
    title: str = "run preflight checks"
    why: str = "the cluster may have changed since the plan was created"
    check: str = (
        "the cluster state matches the plan, and every node has the programs, services, certificates, files and disk "
        "space that the later steps need"
    )
    etcdutl_minor: str | None = None
    local_bytes_needed: int = 0
    node_bytes_needed: dict[str, int] = Field(default_factory=dict)
    database_bytes: int = DATABASE_BYTES_FIELD


class FetchSnapshot(PlanStep):
    """Download and decrypt the snapshot, then verify its digests, trailer, structure and HashKV.

    If `restore_point` is set, the step also replays the change log up to that restore point. In that case, the hash of
    the resulting database is not known in advance.
    """

    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    kind: Literal["fetch-snapshot"] = "fetch-snapshot"
    title: str = "download and verify snapshot {snapshot_id}"
    why: str = "every member is built from this snapshot, so it is verified before any node is changed"
    check: str = (
        "the snapshot's checksums are valid, every database page is readable, and the key-value hash matches the "
        "recorded hash"
    )
    snapshot_id: str
    restore_point: LogRestorePoint | None = Field(default=None, exclude_if=lambda value: value is None, alias="moment")
    fits_login: bool = PASSWORD_RESET_FIELD


class PlannedReplay(BaseModel):
    """The last WAL entry that a rebuild keeps. Releases that cannot replay a WAL reject a step with this record."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    term: int
    index: int
    snapshot_id: str = Field(default="", description="the snapshot that replaces or repairs the database, if any")
    wal_node: str = Field(
        default="", description="the node whose WAL replaces the member's WAL, if any", exclude_if=lambda name: not name
    )


class FetchSurvivor(PlanStep):
    """Download and verify a surviving member's data.

    If the member is running, the data is read through its API. Otherwise, its database and WAL are copied and combined.
    """

    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    id_suffix_field = "member"
    kind: Literal["fetch-survivor"] = "fetch-survivor"
    title: str = "download and verify the data of {member}"
    why: str = "the new cluster is built from this member's data ({source})"
    check: str = "every database page and record is readable, and the checksums are recorded in the journal"
    member: str
    endpoint: str = Field(
        default="", description="the member's client URL; empty if its database file is copied from the node"
    )
    fits_login: bool = PASSWORD_RESET_FIELD
    replay: PlannedReplay | None = Field(default=None, exclude_if=lambda value: value is None)

    @property
    def wal_node(self) -> str:
        return self.replay.wal_node if self.replay is not None and self.replay.wal_node else self.node

    def placeholder_values(self) -> dict[str, Any]:
        files = "the database file on its node" if self.replay is None else "the database and the WAL on its node"
        if self.wal_node != self.node:
            files = f"the database on its node, and the WAL on {self.wal_node}"
        source = f"a snapshot from {self.endpoint}" if self.endpoint else files
        return super().placeholder_values() | {"source": source}


class ComparedMember(BaseModel):
    """A member whose data may be newer than the restore point."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    node: str
    endpoint: str = Field(description="the member's client URL; empty if its database file is copied from the node")
    revision: int
    is_current: bool = Field(description="whether the member is part of a running cluster that has lost no data")


class ProtectWorkloads(PlanStep):
    """Compare the restore point with the newest state, and edit the downloaded database to prevent lasting harm."""

    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    can_become_stale = True
    kind: Literal["protect-workloads"] = "protect-workloads"
    title: str = "protect the workloads"
    why: str = "Kubernetes acts on the restored data as soon as it starts"
    check: str = "the journal lists each change, and the data of the restore point still has its hash"
    members: tuple[ComparedMember, ...]
    control_plane: tuple[MachineName, ...] = Field(description="the machines whose Nodes need the control-plane role")
    is_exact: bool = Field(description="true with `--exact`, which leaves the data unchanged")
    deleted_nodes: tuple[str, ...] = Field(default=(), description="the removed Nodes that the user does not want back")
    is_kubernetes: bool = Field(
        default=True, exclude_if=bool, description="false if the restore point is known to have no Kubernetes cluster"
    )
    follows_recovery: bool = Field(
        default=False,
        exclude_if=lambda value: not value,
        description="whether the cluster was recovered or created again after the restore point",
    )
    serving_member: ComparedMember | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        description="a member that serves other data than the restored history, for example after losing its disk",
    )


class BuildData(NodeStep):
    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    can_become_stale = True
    reads_source = True
    id_suffix_field = "member"
    kind: Literal["build-data"] = "build-data"
    title: str = "build the data directory for {member} on this machine"
    why: str = "etcdutl creates the data for a new cluster{with_token}. {change}"
    check: str = "etcdutl succeeds, and the data directory has the expected member ID and cluster ID"
    member: str
    peer_urls: tuple[str, ...]
    initial_cluster: dict[str, tuple[str, ...]]
    token: str
    bump_revision: int = Field(description="the size of the revision bump; 0 only with `--no-bump`")
    has_trailer: bool = True

    def placeholder_values(self) -> dict[str, Any]:
        change = (
            f"The revision is bumped by {self.bump_revision}"
            if self.bump_revision
            else "The revision is not bumped (--no-bump)"
        )
        with_token = " with a new cluster token" if self.token else ""  # Talos restores without a token.
        return super().placeholder_values() | {"change": change, "with_token": with_token}


class UploadSource(NodeStep):
    activity = StepActivity(Purpose.ANY, "prepare the new data")
    disruption = Disruption.NONE
    can_become_stale = True
    reads_source = True
    kind: Literal["upload-source"] = "upload-source"
    title: str = "upload the database to {node}"
    why: str = "afterward, only the differences to the new data directory have to be sent"
    check: str = "the file is complete. The old data is not changed"
    undo: str = "delete the uploaded file"


class CheckNewWrites(PlanStep):
    """Only earlier releases plan this step. It does nothing, because the executor observes the cluster."""

    activity = StepActivity(Purpose.ANY)
    disruption = Disruption.NONE
    kind: Literal["check-new-writes"] = "check-new-writes"
    title: str = "check how far the old cluster has advanced"
    why: str = "the cluster may have accepted writes since the plan was created"
    check: str = "a lost quorum has not returned, and the revision bump is increased if necessary"
    endpoints: tuple[str, ...]


class StageData(NodeStep):
    activity = StepActivity(Purpose.ANY)
    disruption = Disruption.NONE
    can_become_stale = True
    kind: Literal["stage-data"] = "stage-data"
    title: str = "prepare the new data directory on {node}"
    why: str = "the directory then only has to be renamed while etcd is stopped"
    check: str = "the files have the expected checksums, and the same owner and mode as the old ones"
    undo: str = "delete the prepared directory"
    member: str


class NodeFix(NodeStep):
    """A step that fixes a problem that would make a later step fail (`node_fixes.py`)."""


class FenceWriters(NodeStep):
    """Stop the etcd clients on a node, so that they cannot read stale data from a partially recovered cluster."""

    activity = StepActivity(Purpose.STOP, "stop the etcd clients")
    disruption = Disruption.STOP
    kind: Literal["fence-writers"] = "fence-writers"
    title: str = "stop the etcd clients on {node}"
    why: str = "clients must not read from or write to a partially recovered cluster"
    check: str = "the clients are stopped and do not restart automatically"
    undo: str = "restart the clients that were running before"


class LiftFence(NodeStep):
    activity = StepActivity(Purpose.START_KUBERNETES, "start the etcd clients")
    kind: Literal["lift-fence"] = "lift-fence"
    title: str = "restart the etcd clients on {node}"
    why: str = "etcd has been verified"
    check: str = "the clients that were running before the recovery are running again"
    undo: str = "stop the clients again"


class StopEtcd(NodeStep):
    activity = StepActivity(Purpose.STOP, "stop etcd on {nodes}")
    disruption = Disruption.STOP
    kind: Literal["stop-etcd"] = "stop-etcd"
    title: str = "stop etcd on {node}"
    check: str = "the etcd process has exited and does not restart automatically"
    undo: str = "if this step stopped a running etcd, restart etcd with its previous settings"


class CopyDataStep(NodeStep):
    """Base class for steps that back up the old data of a member to this machine."""

    activity = StepActivity(Purpose.STOP, "copy the old data")
    disruption = Disruption.NONE


class CopyData(CopyDataStep):
    """Back up a node's data directory to this machine before it is moved aside. Only earlier releases plan this."""

    kind: Literal["copy-data"] = "copy-data"
    title: str = "copy the data directory of {node} to this machine"
    why: str = "the member's data is backed up before the recovery changes it"
    check: str = "the archive is complete, and its checksum is recorded in the journal"


class SetDataAside(NodeStep):
    activity = StepActivity(Purpose.INSTALL, "move the old data aside")
    disruption = Disruption.REPLACE
    removes_data = True
    kind: Literal["set-data-aside"] = "set-data-aside"
    title: str = "move the old data directory aside on {node}"
    why: str = "renaming the directory preserves the old data on the same file system"
    check: str = "the data directory has been renamed, and nothing exists at its original path"
    undo: str = "rename the old data directory back"


class PlaceData(NodeStep):
    activity = StepActivity(Purpose.INSTALL, "install the new data")
    disruption = Disruption.REPLACE
    kind: Literal["place-data"] = "place-data"
    title: str = "move the new data directory into place on {node}"
    why: str = "member {member} starts with this data"
    check: str = "the data directory belongs to the new cluster"
    undo: str = 'rename the new data directory with the suffix "-abandoned". Nothing is deleted'
    member: str

    @property
    def installed_member(self) -> str:
        return self.member


class RestoreControlPlaneFiles(NodeStep):
    """Restore the control-plane files that are missing on a node. Existing files are never overwritten."""

    activity = StepActivity(Purpose.INSTALL, "restore files")
    kind: Literal["put-companions"] = "put-companions"
    title: str = "restore {files} on {node}"
    why: str = "these control-plane files are in the snapshot but missing on the node"
    check: str = "all files exist. Existing files are not overwritten"
    paths: tuple[str, ...]

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {
            "files": f"{len(self.paths)} files" if len(self.paths) > 1 else self.paths[0]
        }


class ReplaceFiles(NodeStep):
    """Replace files on a node with the snapshot's control-plane files, as requested with `--restore-file`.

    `files` maps each path on the node to the control-plane file that replaces it.
    """

    activity = StepActivity(Purpose.INSTALL, "restore files")
    kind: Literal["replace-files"] = "replace-files"
    title: str = "replace {names} on {node} with the snapshot's version"
    why: str = (
        "you specified --restore-file for these files. The restored data was signed or encrypted with the snapshot's "
        "version of these files"
    )
    check: str = "every file matches the snapshot, and the original files are kept in the same directory"
    undo: str = "move the node's original files back"
    snapshot_id: str
    files: dict[str, str]

    def placeholder_values(self) -> dict[str, Any]:
        names = sorted(path.rpartition("/")[2] for path in self.files)
        return super().placeholder_values() | {"names": ", ".join(names) if len(names) < 4 else f"{len(names)} files"}


class StartEtcd(NodeStep):
    """Start etcd on a node.

    If `joins` is set, the member joins an existing cluster. `joins` maps the member names to their peer URLs.
    """

    activity = StepActivity(Purpose.START, "start etcd on {nodes}")
    kind: Literal["start-etcd"] = "start-etcd"
    title: str = "start etcd on {node}{role}"
    check: str = "the etcd process is running. A later step checks that it serves requests"
    undo: str = "stop etcd and restore its previous startup settings"
    joins: dict[str, tuple[str, ...]] | None = None

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"role": " to join the cluster" if self.joins else ""}


class AwaitJoined(PlanStep):
    """Wait until a new member has joined the cluster. The cluster may still lack quorum afterward."""

    activity = StepActivity(Purpose.START, "wait for the members")
    disruption = Disruption.NONE
    is_wait = True
    kind: Literal["await-joined"] = "await-joined"
    title: str = "wait for {node} to join the cluster"
    why: str = "new members must join one at a time. If they start together, they wait for each other indefinitely"
    check: str = "the member has written a WAL with its member ID, which shows that it has joined"


class MemberStep(PlanStep):
    """Base class for steps that operate on the members of a running cluster.

    An operation that a platform can perform through its own API has a base class, such as `RemoveMemberStep`. The
    subclass in this module uses the etcd API.
    """

    @property
    def contact_points(self) -> tuple[str, ...]:
        """The etcd endpoints to contact, or the node names if the step uses a platform's API.

        An empty tuple means that any configured member can be used.
        """
        return ()


class RemoveMemberStep(MemberStep):
    activity = StepActivity(Purpose.STOP, "remove the failed member")
    disruption = Disruption.REPLACE
    id_suffix_field = "member"
    title: str = "remove member {member} ({member_id}) from the cluster"
    why: str = "the member counts toward quorum until it is removed, and its ID must not be reused"
    check: str = "the ID is no longer in the member list, and the cluster has quorum"
    undo: str = (
        "the removal cannot be undone, because etcd never reuses a member ID. To add the node back as an empty "
        "member, finish this recovery or create a new plan"
    )
    member_id: str
    member: str


class RemoveMember(RemoveMemberStep):
    kind: Literal["remove-member"] = "remove-member"


class UpdatePeerUrls(MemberStep):
    activity = StepActivity(Purpose.START, "update the peer URLs")
    id_suffix_field = "member"
    kind: Literal["update-peer-urls"] = "update-peer-urls"
    title: str = "update the peer URLs of {member}"
    why: str = "the other members still use this member's old address"
    check: str = "the member list shows the new peer URLs"
    member_id: str
    member: str
    peer_urls: tuple[str, ...]


class AddLearner(MemberStep):
    activity = StepActivity(Purpose.START, "add a learner")
    id_suffix_field = "member"
    kind: Literal["add-learner"] = "add-learner"
    title: str = "add {member} as a learner"
    why: str = "a learner replicates all data without voting, so it does not affect quorum while it catches up"
    check: str = "the member list shows a learner with these peer URLs"
    undo: str = "remove the learner"
    member: str
    peer_urls: tuple[str, ...]


class PromoteLearner(MemberStep):
    activity = StepActivity(Purpose.START, "wait for the members")
    is_wait = True
    id_suffix_field = "member"
    kind: Literal["promote-learner"] = "promote-learner"
    title: str = "promote {member} to a voting member after it catches up"
    why: str = "the promotion restores the cluster's fault tolerance"
    check: str = "the member list shows {member} as a voting member"
    undo: str = "remove the member from the cluster. The node's old data directory is not restored"
    member: str
    peer_urls: tuple[str, ...]
    deadline_seconds: float


class AwaitMembersStep(MemberStep):
    """Base class for steps that wait until members are voters and can serve requests.

    `may_be_absent` lists the IDs or names of the members that this plan does not recover. These members may be
    unreachable or remain learners.
    """

    is_wait = True
    may_be_absent: tuple[str, ...] = ()
    deadline_seconds: float


class AwaitCluster(AwaitMembersStep):
    """Wait until all members are running as voters, have the expected IDs and agree on a leader."""

    activity = StepActivity(Purpose.START, "wait for the members")
    disruption = Disruption.NONE
    kind: Literal["await-cluster"] = "await-cluster"
    title: str = "wait for the members to become ready"
    why: str = "the members must connect to each other and elect a leader"
    check: str = "all expected members are ready as voting members and agree on one leader{others}"
    endpoints: tuple[str, ...]
    cluster_id: str | None = None
    member_ids: dict[str, str] = Field(default_factory=dict)

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.endpoints

    def placeholder_values(self) -> dict[str, Any]:
        absent = len(self.may_be_absent)
        return super().placeholder_values() | {
            "others": f". This step does not wait for {format_count(absent, 'other member')}" if absent else ""
        }


class CompactHistoryStep(MemberStep):
    activity = StepActivity(Purpose.REPAIR, "compact the keyspace")
    undo: str = "compaction cannot be undone, because it deletes old revisions. Current values are not affected"


class CompactHistory(CompactHistoryStep):
    kind: Literal["compact-history"] = "compact-history"
    title: str = "compact the keyspace up to the current revision"
    why: str = "old revisions must be compacted before their space can be freed. Current values are kept"
    check: str = "the keyspace is compacted up to the revision that was current when this step started"


class DefragmentMemberStep(MemberStep):
    """Base class for steps that defragment a member's database. The member does not respond in the meantime."""

    activity = StepActivity(Purpose.REPAIR, "defragment")
    id_suffix_field = "member"
    why: str = (
        "a member does not respond during defragmentation, so members are defragmented one at a time, with the "
        "leader last"
    )
    check: str = "the member responds again, and the database size before and after is recorded in the journal"
    member: str


class DefragmentMember(DefragmentMemberStep):
    kind: Literal["defragment-member"] = "defragment-member"
    title: str = "defragment {member}"
    endpoint: str

    @property
    def contact_points(self) -> tuple[str, ...]:
        return (self.endpoint,)


class DisarmAlarmsStep(MemberStep):
    """Base class for steps that disarm alarms that were restored with the data or whose cause has been fixed."""

    activity = StepActivity(Purpose.ANY, "disarm alarms")
    title: str = "disarm any {alarm_kinds} alarm"

    @property
    @abstractmethod
    def alarm_kinds(self) -> tuple[str, ...]:
        """The types of the alarms to disarm, such as NOSPACE."""

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"alarm_kinds": " or ".join(self.alarm_kinds)}


class DisarmAlarms(DisarmAlarmsStep):
    kind: Literal["disarm-alarms"] = "disarm-alarms"
    check: str = "the alarm is cleared, and no member raises it again"
    alarms: tuple[str, ...]

    @property
    def alarm_kinds(self) -> tuple[str, ...]:
        return tuple(alarm.partition(":")[0].partition(" ")[0] for alarm in self.alarms)


class VerifyClusterStep(MemberStep):
    """Base class for steps that check that the members are consistent with each other and with the plan.

    The checks are limited to the information that the platform's API provides.
    """

    activity = StepActivity(Purpose.VERIFY, "{title}")
    disruption = Disruption.NONE
    title: str = "verify the cluster"
    why: str = "the cluster could be running with incorrect data"
    lowest_revision: int


class VerifyCluster(VerifyClusterStep):
    kind: Literal["verify-cluster"] = "verify-cluster"
    check: str = (
        "all members have the same hash, the revision is at least {lowest_revision}, and a test write and a "
        "linearizable read succeed"
    )
    endpoints: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.endpoints


class VerifyJoinedMembers(MemberStep):
    """Compare the members of a new cluster again after more members have joined it.

    Unlike `VerifyCluster`, this step uses the current revision, because the restored revision may be compacted.
    """

    activity = StepActivity(Purpose.VERIFY, "{title}")
    disruption = Disruption.NONE
    kind: Literal["verify-members"] = "verify-members"
    title: str = "verify the cluster with all members"
    why: str = "the members that joined must have the same data as the verified members"
    check: str = "all members have the same hash, and a test write and a linearizable read succeed"
    endpoints: tuple[str, ...]
    lowest_revision: int

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.endpoints


class RemoveAddresses(PlanStep):
    """Delete stale API server addresses that have no lease and would therefore never expire.

    API servers use these addresses to discover each other, so this step runs while all API servers are stopped. `keys`
    lists the etcd keys to delete. A key is skipped if it has since been updated.
    """

    activity = StepActivity(Purpose.VERIFY)
    kind: Literal["remove-addresses"] = "remove-addresses"
    title: str = "remove the stale API server addresses from the restored data ({addresses})"
    why: str = "these stale addresses never expire, so some in-cluster API requests would keep failing"
    check: str = "the addresses are removed. A running API server registers its address again within 10 s"
    keys: tuple[str, ...]
    endpoint: str

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"addresses": ", ".join(key.rpartition("/")[2] for key in self.keys)}


class AcceptClusterId(PlanStep):
    activity = StepActivity(Purpose.ANY)
    disruption = Disruption.NONE
    kind: Literal["accept-cluster-id"] = "accept-cluster-id"
    title: str = "register the new cluster ID {cluster_id} in the store"
    why: str = "new snapshots must be stored with the cluster's earlier snapshots"
    check: str = "the store lists the new cluster ID"
    undo: str = "no action is needed. It is safe to leave the cluster ID registered"
    cluster_id: str


class TakeSnapshot(PlanStep):
    activity = StepActivity(Purpose.ANY, "take a {snapshot}")
    disruption = Disruption.NONE
    can_become_stale = True
    kind: Literal["take-snapshot"] = "take-snapshot"
    title: str = "take and verify a snapshot"
    check: str = "the snapshot is committed to the store and passes verification"
    cluster_id: str = Field(
        default="",
        exclude_if=lambda value: not value,
        description="for a safety snapshot, the ID of the old cluster; otherwise empty",
    )


class ManualStep(PlanStep):
    """A step that the user must perform, because etcd-dr cannot control the node or a decision is required.

    The first sentence of `instruction` states the task. Plans from earlier releases use the single-line format `TASK:
    COMMAND`. An interactive recovery shows the instruction and waits for confirmation. A non-interactive recovery stops
    here, and `recover resume` continues from the next step.
    """

    activity = StepActivity(Purpose.MANUAL, "wait for a manual step")
    disruption = Disruption.NONE
    changes_settings = True
    kind: Literal["by-hand"] = "by-hand"
    title: str = "manual step{place}: {task}"
    why: str = "etcd-dr cannot perform this step from this machine"
    check: str = "after you confirm that the step is complete, etcd-dr checks the result where possible"
    instruction: str

    def placeholder_values(self) -> dict[str, Any]:
        place = f" on {self.node}" if self.node else ""
        task = self.instruction.partition("\n")[0].partition(". ")[0].rstrip(".:")
        return super().placeholder_values() | {"place": place, "task": task}


CommonStep = (
    Preflight
    | FetchSnapshot
    | FetchSurvivor
    | ProtectWorkloads
    | BuildData
    | UploadSource
    | CheckNewWrites
    | StageData
    | FenceWriters
    | LiftFence
    | StopEtcd
    | CopyData
    | SetDataAside
    | PlaceData
    | RestoreControlPlaneFiles
    | ReplaceFiles
    | StartEtcd
    | AwaitJoined
    | RemoveMember
    | UpdatePeerUrls
    | AddLearner
    | PromoteLearner
    | AwaitCluster
    | CompactHistory
    | DefragmentMember
    | DisarmAlarms
    | VerifyCluster
    | VerifyJoinedMembers
    | RemoveAddresses
    | AcceptClusterId
    | TakeSnapshot
    | ManualStep
)
