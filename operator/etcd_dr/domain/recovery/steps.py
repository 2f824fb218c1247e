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
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, Self

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.text import format_count

_PASSWORD_RESET_FIELD = Field(
    default=False,
    exclude_if=lambda value: not value,  # Preserves the digests of plans from earlier releases.
    description="if true, the etcd user's password in the downloaded data is replaced with the password from the "
    "configuration",
)


class PlanStep(BaseModel):
    """Base class for the steps of a recovery plan.

    `title`, `why`, `check` and `undo` are shown to the user. `undo` is empty if there is nothing to undo. Their
    defaults may contain placeholders such as `{node}`, which are filled in from `placeholder_values`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    shares_phase: ClassVar[bool] = False
    """Whether the step runs in parallel with the other steps of the current phase instead of starting a new phase."""
    id_suffix_field: ClassVar[str] = "node"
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

    def placeholder_values(self) -> dict[str, Any]:
        return {name: ", ".join(map(str, value)) if isinstance(value, tuple) else value for name, value in self}

    def with_formatted_texts(self) -> Self:
        values = self.placeholder_values()
        names = {"title", "why", "check", "undo"} - self.model_fields_set
        return self.model_copy(update={name: getattr(self, name).format_map(values) for name in names})


class NodeStep(PlanStep):
    """A step that applies to one node and may run in parallel with steps on other nodes."""

    shares_phase = True


class Preflight(PlanStep):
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


class FetchSnapshot(PlanStep):
    """Download and decrypt the snapshot, then verify its digests, trailer, structure and HashKV.

    If `moment` is set, the step also replays the change log up to that restore point. In that case, the hash of the
    resulting database is not known in advance.
    """

    kind: Literal["fetch-snapshot"] = "fetch-snapshot"
    title: str = "download and verify snapshot {snapshot_id}"
    why: str = "every member is built from this snapshot, so it is verified before any node is changed"
    check: str = (
        "the snapshot's checksums are valid, every database page is readable, and the key-value hash matches the "
        "recorded hash"
    )
    snapshot_id: str
    moment: LogRestorePoint | None = Field(default=None, exclude_if=lambda value: value is None)
    fits_login: bool = _PASSWORD_RESET_FIELD


class FetchSurvivor(PlanStep):
    """Download and verify a surviving member's data.

    If the member is running, the data is read through its API. Otherwise, the database file is copied from its node.
    """

    id_suffix_field = "member"
    kind: Literal["fetch-survivor"] = "fetch-survivor"
    title: str = "download and verify the data of {member}"
    why: str = "the new cluster is built from this member's data ({source})"
    check: str = "every database page and record is readable, and the checksums are recorded in the journal"
    member: str
    endpoint: str = Field(
        default="", description="the member's client URL; empty if its database file is copied from the node"
    )
    fits_login: bool = _PASSWORD_RESET_FIELD

    def placeholder_values(self) -> dict[str, Any]:
        source = f"a snapshot from {self.endpoint}" if self.endpoint else "the database file on its node"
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

    kind: Literal["protect-workloads"] = "protect-workloads"
    title: str = "protect the workloads"
    why: str = "Kubernetes acts on the restored data as soon as it starts"
    check: str = "the journal lists each change, and the data of the restore point still has its hash"
    members: tuple[ComparedMember, ...]
    control_plane: tuple[MachineName, ...] = Field(description="the machines whose Nodes need the control-plane role")
    is_exact: bool = Field(description="true with `--exact`, which leaves the data unchanged")
    deleted_nodes: tuple[str, ...] = Field(default=(), description="the removed Nodes that the user does not want back")


class BuildData(NodeStep):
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
    kind: Literal["upload-source"] = "upload-source"
    title: str = "upload the database to {node}"
    why: str = "afterward, only the differences to the new data directory have to be sent"
    check: str = "the file is complete. The old data is not changed"
    undo: str = "delete the uploaded file"


class CheckNewWrites(PlanStep):
    kind: Literal["check-new-writes"] = "check-new-writes"
    title: str = "check how far the old cluster has advanced"
    why: str = "the cluster may have accepted writes since the plan was created"
    check: str = "a lost quorum has not returned, and the revision bump is increased if necessary"
    endpoints: tuple[str, ...]


class StageData(NodeStep):
    kind: Literal["stage-data"] = "stage-data"
    title: str = "prepare the new data directory on {node}"
    why: str = "the directory then only has to be renamed while etcd is stopped"
    check: str = "the files have the expected checksums, and the same owner and mode as the old ones"
    undo: str = "delete the prepared directory"
    member: str


class NodeFix(NodeStep):
    """A step that fixes a problem that would make a later step fail (`node_fixes.py`)."""


class RenewCertificates(NodeFix):
    """Renew expired kubeadm certificates. `names` maps each file to the name that `kubeadm certs renew` takes."""

    kind: Literal["renew-certificates"] = "renew-certificates"
    title: str = "renew the expired certificates on {node} with kubeadm ({certificates})"
    why: str = "a component cannot connect with an expired certificate after it has restarted"
    check: str = "kubeadm has issued the certificates from the existing CA. The old files are kept"
    names: dict[str, str]
    restarts_clients: bool = Field(description="true unless a later step stops kube-apiserver and its dependents")

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"certificates": ", ".join(self.names.values())}


class MoveDuplicateManifests(NodeFix):
    kind: Literal["move-duplicates"] = "move-duplicates"
    title: str = "move {files} out of the manifests directory on {node}"
    why: str = "the kubelet loads every file in this directory, so a copy would keep the old pod running"
    check: str = "the files are in the recovery's directory on the node"
    undo: str = "move the files back"
    files: tuple[str, ...]
    pods: tuple[str, ...]


class StartStoppedKubelet(NodeFix):
    kind: Literal["start-stopped-kubelet"] = "start-stopped-kubelet"
    title: str = "start the stopped kubelet on {node}"
    why: str = "only the kubelet can start the static pods"
    check: str = "systemd has started the kubelet"
    undo: str = "stop the kubelet again, unless it is needed to restart a pod that was running"
    was_etcd_running: bool  # Refers to kube-apiserver if the node has no etcd pod.


class FenceWriters(NodeStep):
    """Stop the etcd clients on a node, so that they cannot read stale data from a partially recovered cluster."""

    kind: Literal["fence-writers"] = "fence-writers"
    title: str = "stop the etcd clients on {node}"
    why: str = "clients must not read from or write to a partially recovered cluster"
    check: str = "the clients are stopped and do not restart automatically"
    undo: str = "restart the clients that were running before"


class LiftFence(NodeStep):
    kind: Literal["lift-fence"] = "lift-fence"
    title: str = "restart the etcd clients on {node}"
    why: str = "etcd has been verified"
    check: str = "the clients that were running before the recovery are running again"
    undo: str = "stop the clients again"


class StopEtcd(NodeStep):
    kind: Literal["stop-etcd"] = "stop-etcd"
    title: str = "stop etcd on {node}"
    check: str = "the etcd process has exited and does not restart automatically"
    undo: str = "if this step stopped a running etcd, restart etcd with its previous settings"


class CopyData(NodeStep):
    """Back up a node's data directory to this machine before it is moved aside. Only earlier releases plan this."""

    kind: Literal["copy-data"] = "copy-data"
    title: str = "copy the data directory of {node} to this machine"
    why: str = "the member's data is backed up before the recovery changes it"
    check: str = "the archive is complete, and its checksum is recorded in the journal"


class SetDataAside(NodeStep):
    kind: Literal["set-data-aside"] = "set-data-aside"
    title: str = "move the old data directory aside on {node}"
    why: str = "renaming the directory preserves the old data on the same file system"
    check: str = "the data directory has been renamed, and nothing exists at its original path"
    undo: str = "rename the old data directory back"


class PlaceData(NodeStep):
    kind: Literal["place-data"] = "place-data"
    title: str = "move the new data directory into place on {node}"
    why: str = "member {member} starts with this data"
    check: str = "the data directory belongs to the new cluster"
    undo: str = 'rename the new data directory with the suffix "-abandoned". Nothing is deleted'
    member: str


class RestoreCompanions(NodeStep):
    """Restore the control-plane files that are missing on a node. Existing files are never overwritten."""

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


class StageManifests(NodeStep):
    """Save the static pod manifests of the restore point in `directory`, the recovery's directory on the node."""

    kind: Literal["stage-manifests"] = "stage-manifests"
    title: str = "prepare the manifests for Kubernetes {version} on {node}"
    why: str = "the manifests must be available before the control plane is stopped"
    check: str = "the manifests match the plan. The preflight step has checked these images: {images}"
    version: str
    directory: str
    digests: dict[str, str] = Field(description="the SHA-256 of each manifest, by its path")
    images: tuple[str, ...]


class SwitchManifests(NodeStep):
    """Replace the manifests of the stopped pods with the staged ones. `files` has the file name of each component."""

    kind: Literal["switch-manifests"] = "switch-manifests"
    title: str = "switch {node} to the manifests for Kubernetes {version}"
    why: str = "the restored data belongs to this version"
    check: str = "the pods are stopped, and the replaced manifests are kept in {directory}"
    undo: str = "move the replaced manifests back"
    version: str
    directory: str
    files: dict[str, str]


class VerifyVersions(NodeStep):
    kind: Literal["verify-versions"] = "verify-versions"
    title: str = "verify the version of the control plane on {node}"
    why: str = "the test pod needs the components of only one node"
    check: str = "each component has the planned image and is running, and kube-apiserver reports the planned version"
    versions: dict[str, str]
    deadline_seconds: float


class ReserveVolume(PlanStep):
    """Reserve a Released volume for a deleted PVC that the StatefulSet will recreate."""

    shares_phase: ClassVar[bool] = True
    id_suffix_field = "volume"
    kind: Literal["reserve-volume"] = "reserve-volume"
    title: str = "prepare to reattach volume {volume} to PVC {claim}"
    why: str = "the recreated PVC must bind to this volume instead of a new, empty volume"
    check: str = (
        "the volume's claimRef has the PVC name and no UID, so a recreated PVC with that name can use the volume"
    )
    volume: str
    claim: str


class BindVolume(NodeStep):
    """Reserve a Released volume and recreate its PVC so that the PVC binds to it.

    `instead_of` is the volume that is currently bound to the PVC, if any.
    """

    id_suffix_field = "volume"
    kind: Literal["bind-volume"] = "bind-volume"
    title: str = "reattach volume {volume} to PVC {claim}"
    why: str = (
        "the volume of a PVC cannot be changed, so the PVC is recreated with volume {volume}. Any volume that is "
        "currently bound to the PVC is kept (reclaim policy Retain)"
    )
    check: str = "the PVC is bound to the volume"
    undo: str = "release volume {volume}. If PVC {claim} had another volume before this step, reattach that volume"
    volume: str
    claim: str
    instead_of: str = ""
    notes: dict[str, str] = Field(
        default_factory=dict, description="the annotations to set on the volume if the step is undone"
    )


class CheckVolumes(PlanStep):
    """Check the data on the reattached volumes before etcd starts.

    `volumes` maps each node to its volume names. `cluster_id` and `member_ids` come from a member that still has its
    data. They are unset if there is no such member.
    """

    kind: Literal["check-volumes"] = "check-volumes"
    title: str = "inspect the data on the volumes"
    why: str = "a volume may be from an earlier installation, or from a member that has since been replaced"
    check: str = (
        "the data is intact and belongs to a current member of this cluster. It is not older than the backups in "
        "the store. If the cluster is running, no volume has writes that the cluster is missing"
    )
    volumes: dict[str, tuple[str, ...]]
    cluster_id: str | None = None
    member_ids: tuple[str, ...] = ()
    lowest_revision: int = Field(
        default=0,
        description="the last revision that was backed up before the PVCs were lost. The check fails if every "
        "volume is older than this revision",
    )
    serving_revision: int | None = Field(
        default=None, description="the revision of the running cluster, if it has quorum"
    )


class AbandonVolumes(PlanStep):
    kind: Literal["give-up-volumes"] = "give-up-volumes"
    title: str = "mark {volumes} as abandoned"
    why: str = (
        "the cluster no longer uses these Released volumes, and their data is outdated. After they are marked as "
        "abandoned, future recoveries do not offer to reattach them"
    )
    check: str = "every volume is marked as abandoned (annotation etcd-dr.io/given-up). No data is deleted"
    undo: str = "remove the annotation"
    volumes: tuple[str, ...]


class StartEtcd(NodeStep):
    """Start etcd on a node.

    If `joins` is set, the member joins an existing cluster. `joins` maps the member names to their peer URLs.
    """

    kind: Literal["start-etcd"] = "start-etcd"
    title: str = "start etcd on {node}{role}"
    check: str = "the etcd process is running. A later step checks that it serves requests"
    undo: str = "stop etcd and restore its previous startup settings"
    joins: dict[str, tuple[str, ...]] | None = None

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"role": " to join the cluster" if self.joins else ""}


class AwaitJoined(PlanStep):
    """Wait until a new member has joined the cluster. The cluster may still lack quorum afterward."""

    kind: Literal["await-joined"] = "await-joined"
    title: str = "wait for {node} to join the cluster"
    why: str = "new members must join one at a time. If they start together, they wait for each other indefinitely"
    check: str = "the member has written a WAL with its member ID, which shows that it has joined"


class MemberStep(PlanStep):
    """Base class for steps that operate on the members of a running cluster.

    An operation that also exists on Talos has a base class, such as `RemoveMemberStep`, with one subclass for the etcd
    API and one for Talos. Both subclasses have the same handler.
    """

    uses_machine_api: ClassVar[bool] = False
    """Whether the members are reached through the Talos API instead of the etcd API."""

    @property
    def contact_points(self) -> tuple[str, ...]:
        """The etcd endpoints to contact, or the node names if the step uses the Talos machine API.

        An empty tuple means that any configured member can be used.
        """
        return ()


class RemoveMemberStep(MemberStep):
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


class TalosRemoveMember(RemoveMemberStep):
    uses_machine_api = True
    kind: Literal["talos-remove-member"] = "talos-remove-member"
    via: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.via


class UpdatePeerUrls(MemberStep):
    id_suffix_field = "member"
    kind: Literal["update-peer-urls"] = "update-peer-urls"
    title: str = "update the peer URLs of {member}"
    why: str = "the other members still use this member's old address"
    check: str = "the member list shows the new peer URLs"
    member_id: str
    member: str
    peer_urls: tuple[str, ...]


class AddLearner(MemberStep):
    id_suffix_field = "member"
    kind: Literal["add-learner"] = "add-learner"
    title: str = "add {member} as a learner"
    why: str = "a learner replicates all data without voting, so it does not affect quorum while it catches up"
    check: str = "the member list shows a learner with these peer URLs"
    undo: str = "remove the learner"
    member: str
    peer_urls: tuple[str, ...]


class PromoteLearner(MemberStep):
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

    may_be_absent: tuple[str, ...] = ()
    deadline_seconds: float


class AwaitCluster(AwaitMembersStep):
    """Wait until all members are running as voters, have the expected IDs and agree on a leader."""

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


class TalosAwaitMembers(AwaitMembersStep):
    """Wait for the nodes to join. Talos adds them as learners and promotes them one at a time."""

    uses_machine_api = True
    kind: Literal["talos-await-members"] = "talos-await-members"
    title: str = "wait for {nodes} to join the cluster"
    why: str = "Talos adds the nodes automatically, one learner at a time. Each node can take several minutes"
    check: str = "every node has joined as a healthy voting member, and no node is still a learner"
    via: str = Field(description="a node that is already a member")
    nodes: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.via, *self.nodes)))


class CompactHistoryStep(MemberStep):
    undo: str = "compaction cannot be undone, because it deletes old revisions. Current values are not affected"


class CompactHistory(CompactHistoryStep):
    kind: Literal["compact-history"] = "compact-history"
    title: str = "compact the keyspace up to the current revision"
    why: str = "old revisions must be compacted before their space can be freed. Current values are kept"
    check: str = "the keyspace is compacted up to the revision that was current when this step started"


class TalosCompactHistory(CompactHistoryStep):
    """Compact the keyspace through the etcd API, because the Talos API cannot compact."""

    kind: Literal["talos-compact"] = "talos-compact"
    title: str = "compact old revisions if etcd client certificates are configured"
    why: str = (
        "compaction removes old revisions so that their space can be freed. The Talos API cannot compact, "
        "so this step needs etcd client certificates. If none are configured, only space that is already "
        "unused is freed"
    )
    check: str = (
        "old revisions are compacted up to the current revision. If the etcd API is unavailable, the "
        "journal records that compaction was skipped"
    )


class DefragmentMemberStep(MemberStep):
    """Base class for steps that defragment a member's database. The member does not respond in the meantime."""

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


class TalosDefragmentMember(DefragmentMemberStep):
    """Defragment the member on a Talos node. This step requires the os:operator or os:admin role."""

    uses_machine_api = True
    kind: Literal["talos-defragment"] = "talos-defragment"
    title: str = "defragment {member} on {node}"

    @property
    def contact_points(self) -> tuple[str, ...]:
        return (self.node,)


class DisarmAlarmsStep(MemberStep):
    """Base class for steps that disarm alarms that were restored with the data or whose cause has been fixed."""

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


class TalosDisarmAlarms(DisarmAlarmsStep):
    """Disarm alarms on Talos. The step fails if another type of alarm is active, because Talos disarms all alarms."""

    uses_machine_api = True
    kind: Literal["talos-disarm"] = "talos-disarm"
    check: str = (
        "no alarm is active afterward. This step disarms alarms only if all databases are below their quota "
        "and no other type of alarm is active"
    )
    kinds: tuple[str, ...]
    via: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.via

    @property
    def alarm_kinds(self) -> tuple[str, ...]:
        return self.kinds


class VerifyClusterStep(MemberStep):
    """Base class for steps that check that the members are consistent with each other and with the plan.

    The checks are limited to the information that the platform's API provides.
    """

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


class TalosVerifyCluster(VerifyClusterStep):
    uses_machine_api = True
    kind: Literal["talos-verify"] = "talos-verify"
    check: str = (
        "all members report the same voting members, leader and hash. No alarm is active, and the revision "
        "is at least {lowest_revision}. The report lists any comparison that was skipped"
    )
    nodes: tuple[str, ...]

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.nodes


class VerifyJoinedMembers(MemberStep):
    """Compare the members of a new cluster again after more members have joined it.

    Unlike `VerifyCluster`, this step uses the current revision, because the restored revision may be compacted.
    """

    kind: Literal["verify-members"] = "verify-members"
    title: str = "verify the cluster with all members"
    why: str = "the members that joined must have the same data as the verified members"
    check: str = "all members have the same hash, and a test write and a linearizable read succeed"
    endpoints: tuple[str, ...]
    lowest_revision: int

    @property
    def contact_points(self) -> tuple[str, ...]:
        return self.endpoints


class TalosPreflight(PlanStep):
    """Check that every Talos node is ready for the recovery.

    Each node must accept the os:admin role, have the machine type `controlplane`, and have a synchronized clock and
    enough disk space.
    """

    kind: Literal["talos-preflight"] = "talos-preflight"
    title: str = "run preflight checks"
    why: str = (
        "the cluster may have changed since the plan was created. The recovery also requires the os:admin role on "
        "every node"
    )
    check: str = (
        "every node is a control-plane node and accepts the os:admin role, and the required disk space and tools "
        "are available"
    )
    nodes: tuple[str, ...]
    target: str = Field(default="", description="the node to bootstrap; empty if there is none")
    target_bytes_needed: int = 0
    local_bytes_needed: int = 0
    etcdutl_minor: str | None = None


class TalosCompareConfigs(PlanStep):
    """Compare the current or planned machine configurations with each other and the data. This step is read-only."""

    kind: Literal["talos-compare-configs"] = "talos-compare-configs"
    title: str = "check the machine configurations"
    why: str = "with other secrets, etcd would be healthy, but Kubernetes could not use its data"
    check: str = "every node has the cluster's CAs and keys, and can find and reach the other members"
    peer_addresses: dict[str, tuple[str, ...]] = Field(description="the addresses of the member on each node")
    lost_addresses: tuple[str, ...] = Field(
        default=(), exclude_if=lambda value: not value, description="the addresses of the machines that are lost"
    )
    endpoint_addresses: dict[str, tuple[str, ...]] = Field(
        default_factory=dict,
        exclude_if=lambda value: not value,
        description="the addresses of the Kubernetes endpoint in the configuration for each new machine",
    )


class TalosCopyData(NodeStep):
    """Copy each file in /var/lib/etcd from a node to this machine, and inspect the database."""

    kind: Literal["talos-copy-data"] = "talos-copy-data"
    title: str = "copy /var/lib/etcd from {node} to this machine"
    why: str = (
        "the wipe deletes the data on the node, and Talos cannot keep a backup there. After the wipe, the only copy "
        "is on this machine"
    )
    check: str = "every file has the expected size, and the database checksum is recorded in the journal"


class TalosConfigStep(NodeStep):
    """A step that sends a machine configuration to a machine in maintenance mode."""

    fingerprint: str = Field(min_length=1, description="the certificate that the machine must present")
    snapshot_id: str = Field(description="the snapshot that has the configuration; empty for a local file")
    file: str = Field(description="the name of the configuration in the snapshot's control-plane files, or its path")
    digest: str = Field(description="the digest of that file")
    moves_from: str = Field(
        default="",
        exclude_if=lambda value: not value,
        description="the machine's address in maintenance mode, if `node` is a static address in the configuration",
    )

    @property
    def maintenance_address(self) -> str:
        return self.moves_from or self.node

    def placeholder_values(self) -> dict[str, Any]:
        source = f"{self.file} in snapshot {self.snapshot_id}" if self.snapshot_id else self.file
        return super().placeholder_values() | {"source": source, "machine": self.maintenance_address}


class TalosCheckConfig(TalosConfigStep):
    """Let Talos validate the configuration in a dry run. This step is read-only."""

    kind: Literal["talos-check-config"] = "talos-check-config"
    title: str = "check that {machine} accepts the machine configuration"
    why: str = "Talos validates the configuration against its version and the machine before any node is changed"
    check: str = "the machine's certificate has the fingerprint {fingerprint}, and a dry run succeeds"


class TalosApplyConfig(TalosConfigStep):
    kind: Literal["talos-apply-config"] = "talos-apply-config"
    title: str = "apply the machine configuration to {machine} and wait for it to boot"
    why: str = "{source} makes the machine a control-plane node of this cluster"
    check: str = "the node authenticates with the cluster's CA, and its etcd service has started or waits for a cluster"


class TalosWipe(NodeStep):
    """Wipe the partitions in `labels` and wait for the node to reboot.

    The step never requests a graceful reset and never wipes the entire disk.
    """

    kind: Literal["talos-wipe"] = "talos-wipe"
    title: str = "wipe {labels} on {node} and reboot the node"
    why: str = (
        "Talos initializes a member only in an empty data directory. The machine configuration and secrets are kept"
    )
    check: str = "the node has a new boot ID, and its data directory is empty"
    labels: tuple[str, ...] = Field(min_length=1)


class TalosAwaitReady(PlanStep):
    kind: Literal["talos-await-ready"] = "talos-await-ready"
    title: str = "wait for all nodes to be ready for bootstrap"
    why: str = (
        "all data directories must be empty before the bootstrap. Otherwise, a member could join the new cluster "
        "with outdated data"
    )
    check: str = (
        "every node has booted, its clock is synchronized, and its data directory is empty. The etcd service is "
        "waiting for the bootstrap (state Preparing) or has timed out while waiting"
    )
    nodes: tuple[str, ...]
    deadline_seconds: float


class TalosBootstrap(PlanStep):
    """Upload the prepared snapshot to one node, bootstrap the node immediately, and wait until etcd is healthy.

    The data directories on the nodes in `others` must be empty. Old data could be mistaken for the new cluster's data,
    because both can have the same IDs.
    """

    kind: Literal["talos-bootstrap"] = "talos-bootstrap"
    title: str = "upload the prepared snapshot to {node} and bootstrap the cluster"
    why: str = "only one node is bootstrapped, because a second bootstrap would create a second cluster"
    check: str = (
        "etcd on this node is healthy and has the expected member ID. If the restore fails, etcd-dr shows the Talos "
        "error"
    )
    member: str
    labels: tuple[str, ...] = Field(
        min_length=1, description="the partitions to wipe again if the restore fails and leaves data behind"
    )
    others: tuple[str, ...] = ()
    deadline_seconds: float


class TalosReboot(NodeStep):
    kind: Literal["talos-reboot"] = "talos-reboot"
    title: str = "reboot {node}"
    why: str = "the Talos API cannot start etcd directly, but Talos starts etcd at boot"
    check: str = "the node has a new boot ID"


class RestartKubelet(NodeStep):
    """Restart a kubelet to clear its cached state.

    This also resets the backoff for containers that crash-looped while etcd was down, and skips the 30 s wait before
    the kubelet reconnects to the API server. There is no equivalent step for kube-apiserver, because the recovery has
    already restarted it.
    """

    kind: Literal["restart-kubelet"] = "restart-kubelet"
    title: str = "restart the kubelet on {node}"
    why: str = "the kubelet has cached the state from before the recovery, so its pods may not match the recovered data"
    check: str = "the kubelet service is running. Containers keep running during the restart"


class RemoveAddresses(PlanStep):
    """Delete stale API server addresses that have no lease and would therefore never expire.

    API servers use these addresses to discover each other, so this step runs while all API servers are stopped. `keys`
    lists the etcd keys to delete. A key is skipped if it has since been updated.
    """

    kind: Literal["remove-addresses"] = "remove-addresses"
    title: str = "remove the stale API server addresses from the restored data ({addresses})"
    why: str = "these stale addresses never expire, so some in-cluster API requests would keep failing"
    check: str = "the addresses are removed. A running API server registers its address again within 10 s"
    keys: tuple[str, ...]
    endpoint: str

    def placeholder_values(self) -> dict[str, Any]:
        return super().placeholder_values() | {"addresses": ", ".join(key.rpartition("/")[2] for key in self.keys)}


class StartFirstApiServer(PlanStep):
    """Start the control plane on a single node first, and run a test pod.

    If this step does not succeed in time, the recovery continues, because later steps repeat the same actions and
    checks.
    """

    kind: Literal["start-ahead"] = "start-ahead"
    title: str = "start kube-apiserver on {node} before the other API servers, and test Kubernetes"
    why: str = (
        "Kubernetes needs only one API server, which starts faster if the others are not starting at the same time"
    )
    check: str = (
        "a test pod runs within {deadline_seconds:.0f} s. If it does not, the recovery starts the other API servers "
        "anyway"
    )
    undo: str = "stop the components that this step started"
    deadline_seconds: float


class AwaitApiServer(NodeStep):
    """Wait until the node's kube-apiserver is ready, then expire stale leader election leases.

    The recovery restarts kube-scheduler and kube-controller-manager along with the etcd clients. Their old leases are
    part of the restored data and would delay leader election by 15 s.
    """

    kind: Literal["await-api-server"] = "await-api-server"
    title: str = "wait for kube-apiserver on {node} to become ready"
    why: str = "kube-apiserver rejects all requests until it has loaded the RBAC roles from etcd"
    check: str = "/readyz succeeds on the node's own address"
    deadline_seconds: float


class VerifyKubernetes(PlanStep):
    """Verify that Kubernetes can run a test pod, using the first reachable API server on `nodes`."""

    shares_phase: ClassVar[bool] = True
    kind: Literal["verify-kubernetes"] = "verify-kubernetes"
    title: str = "verify that Kubernetes can run a pod"
    why: str = "a healthy etcd does not guarantee that Kubernetes works"
    check: str = "a test namespace gets its service account, and a test pod is scheduled and runs"
    nodes: tuple[str, ...]
    deadline_seconds: float


class AwaitNodes(PlanStep):
    """Wait until `nodes` are ready, using the first reachable API server on them. Other nodes are ignored."""

    kind: Literal["await-nodes"] = "await-nodes"
    title: str = "wait for the recovered control-plane nodes to become ready"
    why: str = "the restored data may show a node as Ready even though the node is now down"
    check: str = (
        "on {nodes}, the kubelet has reported its status since the recovery, and kube-apiserver is an endpoint of the "
        "kubernetes Service"
    )
    nodes: tuple[str, ...]
    deadline_seconds: float


class KubeadmMachine(BaseModel):
    """A blank machine. `name` becomes the name of its Node and its member, and `replaces` is a lost member's name."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    node: str
    name: str
    address: str
    replaces: str = ""


class CheckMachines(PlanStep):
    """Check that kubeadm can set up the blank machines. The other kubeadm steps read their inputs from this step."""

    kind: Literal["check-machines"] = "check-machines"
    title: str = "check the new machines"
    why: str = "a machine that cannot be set up must be found before the cluster is changed"
    check: str = (
        "each machine has the right kubeadm version and the images, passes kubeadm's preflight checks, can find the "
        "API endpoint, and has no data or keys of another cluster. The needed files are available"
    )
    machines: tuple[KubeadmMachine, ...] = Field(min_length=1, description="the machines in the order of their setup")
    lost: tuple[MachineName, ...]
    kept: tuple[MachineName, ...]
    donor: str = Field(description="the surviving node that provides the files; empty if no node has survived")
    files_snapshot_id: str = Field(description="the snapshot that provides the files if there is no donor")
    endpoint: str = Field(description="the value of `--control-plane-endpoint`")
    etcd_version: str = Field(description="the etcd version of the cluster's data, if it is known")

    @property
    def first_node(self) -> str:
        """The node that serves the Kubernetes API while the machines join."""
        return self.donor or self.machines[0].node

    def machine(self, node: str) -> KubeadmMachine:
        return next(machine for machine in self.machines if machine.node == node)


class PrepareMachine(NodeStep):
    kind: Literal["prepare-machine"] = "prepare-machine"
    title: str = "install the cluster's files on {node}, and issue its certificates"
    why: str = "with the old CAs and service account key, existing tokens, kubeconfigs and workers remain valid"
    check: str = "kubeadm has written the node's certificates and kubeconfigs, and etcd is configured"
    undo: str = "remove the keys and the Kubernetes configuration from the machine"


class StartKubelet(NodeStep):
    kind: Literal["start-kubelet"] = "start-kubelet"
    title: str = "configure and start the kubelet on {node}"
    why: str = "etcd starts alone, so that it is verified before an API server writes to it"
    check: str = "kubeadm has started the kubelet"


class InitControlPlane(PlanStep):
    kind: Literal["kubeadm-init"] = "kubeadm-init"
    title: str = "run kubeadm init on {node}"
    why: str = "kubeadm creates the control plane around the restored data. The add-ons are not reinstalled"
    check: str = "the control plane is healthy, and kubeadm's ConfigMaps describe it"


class RelaxWebhooks(PlanStep):
    """Apply the exemptions that `CheckMachines` has found. A plan has this step only with the user's consent."""

    kind: Literal["relax-webhooks"] = "relax-webhooks"
    title: str = "relax the admission webhooks that would block the recovery"
    why: str = "the API server cannot reach these webhooks until the writes that they block have succeeded"
    check: str = "the journal lists each webhook, and the resources and namespaces that it skips"
    undo: str = "restore the webhooks"


class RestoreWebhooks(PlanStep):
    kind: Literal["restore-webhooks"] = "restore-webhooks"
    title: str = "restore the admission webhooks"
    why: str = "the new nodes have a pod network"
    check: str = "no webhook has an exemption from etcd-dr"


class UpdateEndpoint(PlanStep):
    """Change the references to the old API endpoint in the cluster and on the surviving `nodes`."""

    kind: Literal["update-endpoint"] = "update-endpoint"
    title: str = "update the API endpoint if it has changed"
    why: str = "kube-proxy, the kubelets and joining machines would otherwise connect to the old endpoint"
    check: str = "the ConfigMaps, and the kubeconfigs and certificates on the control-plane nodes, have the endpoint"
    undo: str = "change the references back"
    nodes: tuple[str, ...]


class RecordNodes(PlanStep):
    kind: Literal["record-nodes"] = "record-nodes"
    title: str = "record the labels and taints of the lost machines"
    why: str = "each new machine inherits them from the machine that it replaces"
    check: str = "the journal lists the old Nodes, and the labels and taints for each new machine"


class MarkNode(NodeStep):
    kind: Literal["mark-node"] = "mark-node"
    title: str = "label and taint {node}"
    why: str = "pods that were placed on the lost machine, such as the etcd-dr operator, select the same labels"
    check: str = "the Node has the recorded labels and taints"


class DeleteNodes(PlanStep):
    shares_phase: ClassVar[bool] = True
    kind: Literal["delete-nodes"] = "delete-nodes"
    title: str = "delete the Nodes of the lost machines and their pods"
    why: str = "Kubernetes would wait five minutes before it replaces the pods, and a Node blocks the reuse of its name"
    check: str = "the recorded Nodes and their pods no longer exist"
    undo: str = "recreate the Nodes with their labels and taints"


class JoinControlPlane(MemberStep):
    kind: Literal["kubeadm-join"] = "kubeadm-join"
    title: str = "run kubeadm join on {node}"
    why: str = "the member joins as a learner and is promoted, and kubeadm starts the control plane on the machine"
    check: str = "kubeadm succeeds, and the Node has the recorded labels and taints"
    undo: str = "remove the member and the Node, move the member's data aside, and make the machine blank again"
    peer_urls: tuple[str, ...]


class AcceptClusterId(PlanStep):
    kind: Literal["accept-cluster-id"] = "accept-cluster-id"
    title: str = "register the new cluster ID {cluster_id} in the store"
    why: str = "new snapshots must be stored with the cluster's earlier snapshots"
    check: str = "the store lists the new cluster ID"
    undo: str = "no action is needed. It is safe to leave the cluster ID registered"
    cluster_id: str


class TakeSnapshot(PlanStep):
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

    kind: Literal["by-hand"] = "by-hand"
    title: str = "manual step{place}: {task}"
    why: str = "etcd-dr cannot perform this step from this machine"
    check: str = "after you confirm that the step is complete, etcd-dr checks the result where possible"
    instruction: str

    def placeholder_values(self) -> dict[str, Any]:
        place = f" on {self.node}" if self.node else ""
        task = self.instruction.partition("\n")[0].partition(". ")[0].rstrip(".:")
        return super().placeholder_values() | {"place": place, "task": task}


_SourceStep = Preflight | FetchSnapshot | FetchSurvivor | ProtectWorkloads | UploadSource | CheckNewWrites | StageData
_HostStep = FenceWriters | LiftFence | StopEtcd | CopyData | BuildData | SetDataAside | PlaceData | StartEtcd
_ClusterStep = AwaitJoined | AwaitCluster | DisarmAlarms | VerifyCluster | VerifyJoinedMembers
_MemberChangeStep = RemoveMember | UpdatePeerUrls | AddLearner | PromoteLearner | CompactHistory | DefragmentMember
_FileOrStoreStep = RestoreCompanions | ReplaceFiles | AcceptClusterId | TakeSnapshot
_TalosStep = (
    TalosPreflight | TalosCopyData | TalosWipe | TalosAwaitReady | TalosBootstrap | TalosAwaitMembers | TalosReboot
)
_TalosMemberStep = (
    TalosRemoveMember | TalosCompactHistory | TalosDefragmentMember | TalosDisarmAlarms | TalosVerifyCluster
)
_TalosMachineStep = TalosCompareConfigs | TalosCheckConfig | TalosApplyConfig
_KubernetesStep = (
    RemoveAddresses | RestartKubelet | StartFirstApiServer | AwaitApiServer | VerifyKubernetes | AwaitNodes
)
_KubeadmStep = CheckMachines | PrepareMachine | StartKubelet | InitControlPlane | JoinControlPlane
_NodeObjectStep = UpdateEndpoint | RecordNodes | MarkNode | DeleteNodes | RelaxWebhooks | RestoreWebhooks
_NodeFixStep = RenewCertificates | MoveDuplicateManifests | StartStoppedKubelet
_VersionStep = StageManifests | SwitchManifests | VerifyVersions
_VolumeStep = ReserveVolume | BindVolume | CheckVolumes | AbandonVolumes
Step = Annotated[
    _SourceStep
    | _HostStep
    | _NodeFixStep
    | _VersionStep
    | _VolumeStep
    | _ClusterStep
    | _MemberChangeStep
    | _FileOrStoreStep
    | _TalosStep
    | _TalosMemberStep
    | _TalosMachineStep
    | _KubernetesStep
    | _KubeadmStep
    | _NodeObjectStep
    | ManualStep,
    Field(discriminator="kind"),
]
