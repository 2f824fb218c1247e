"""The recovery plan: the chosen method, its preconditions, the expected result and the ordered steps.

- The digest covers the plan's canonical JSON, so the plan that runs is exactly the plan that the user confirmed.
- `PlanFacts` records the cluster state that the plan assumes. `execution/assumptions.py` decides which changes to that
  state make the plan stale.
- The IDs of a new cluster are computed in advance (`domain/recovery/planning/new_cluster.py`). Each plan uses a new
  cluster token.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from pydantic import AwareDatetime, Field
from pydantic.json_schema import SkipJsonSchema

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.cluster import INITIAL_REVISION, format_etcd_id
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.node_objects import MachineName
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    MemberVerdict,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import RecoveryRecord
from etcd_dr.domain.recovery.planned_undo import PlannedUndo
from etcd_dr.domain.recovery.steps import ProtectWorkloads
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.sealed import HIDDEN, SealableRecord
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.hints import ShellCommand

SHORT_DIGEST_LENGTH = 8
API_SERVER = "kube-apiserver"


class MemberFact(RecoveryRecord):
    """A member's state when a plan was created. The optional fields are missing if they are unknown.

    `data` is the cluster ID in the member's data directory, or `empty`, `unknown` or `unseen`.
    """

    name: str
    node: str
    verdict: str
    data: str
    is_running: bool | None = Field(default=None, exclude_if=lambda value: value is None)
    revision: int | None = Field(default=None, exclude_if=lambda value: value is None)
    applied_index: int | None = Field(default=None, exclude_if=lambda value: value is None)
    peer_urls: tuple[str, ...] = Field(
        default=(), exclude_if=lambda value: not value, description="the member's URLs in the cluster's member list"
    )
    stored_peer_urls: tuple[str, ...] = Field(
        default=(), exclude_if=lambda value: not value, description="the URLs of all members in this member's database"
    )
    has_v2_keys: bool = Field(
        default=False, exclude_if=lambda value: not value, description="whether the member has keys in the v2 API"
    )
    responds_without_access: bool = Field(
        default=False,
        exclude_if=lambda value: not value,
        description="whether the member's machine is known to be running, although it cannot be inspected",
    )


class PlanFacts(RecoveryRecord):
    """The cluster state that a plan assumes. `snapshot_id` is empty if the plan does not use a snapshot.

    If the cluster has quorum, the user has agreed to lose all writes after the restore point. Otherwise, the agreement
    ends at the members' revisions.
    """

    cluster_id: str | None
    standing: str
    members: tuple[MemberFact, ...]
    snapshot_id: str = ""
    served_revision: int = Field(
        default=0,
        exclude_if=lambda value: not value,
        description="the highest known revision that a client may have seen, including those of earlier recoveries",
    )
    access_problems: SkipJsonSchema[Mapping[str, str]] = Field(default_factory=dict, exclude=True)
    """Why an observation during a recovery is incomplete, by node. The empty key stands for the etcd API."""

    @property
    def has_quorum(self) -> bool:
        return self.standing == QuorumStatus.HELD

    @property
    def situation(self) -> tuple[str, list[tuple[str, ...]]]:
        """The facts that do not change in normal operation."""
        return self.standing, [(member.name, member.node, member.verdict, member.data) for member in self.members]


class ExpectedMember(RecoveryRecord):
    name: str
    node: str
    id: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]


class ExpectedCluster(RecoveryRecord):
    """The cluster that a rebuild or restore will create. IDs are lowercase hexadecimal strings."""

    token: str
    cluster_id: str
    members: tuple[ExpectedMember, ...]


class SourceChoice(RecoveryRecord):
    """The snapshot or surviving member that provides the data for a new cluster.

    Fields that cannot be determined before downloading and verifying the data are None.
    """

    kind: Literal["snapshot", "survivor"]
    name: str
    revision: int | None
    hash_kv: StoredHashKv | None = None
    live_keys: int | None = None
    plain_size_bytes: int | None = None
    stored_size_bytes: int | None = None
    plain_digest: str | None = None
    signed_by: str = Field(
        default="", exclude_if=lambda name: not name, description="the trusted signer of the snapshot"
    )
    alarms: tuple[str, ...] = ()
    has_trailer: bool = True
    etcd_version: str | None = None


class Plan(RecoveryRecord, SealableRecord):
    """A complete recovery plan. Each plan has a unique `recovery_id` and is executed at most once."""

    version: Literal[1] = 1
    recovery_id: str
    cluster: str
    platform: str
    made_at: AwareDatetime
    made_by: str
    tool_version: str
    chosen: Candidate
    refused: tuple[Candidate, ...] = ()
    facts: PlanFacts
    highest_revision_seen: int | None = None
    snapshot_hash: StoredHashKv | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        description="the hash that the members' data must have at the revision of the newest snapshot",
    )
    source: SourceChoice | None = None
    expected: ExpectedCluster | None = None
    steps: tuple[Step, ...]
    afterwards: tuple[str, ...] = Field(default=(), description="the manual steps to take after the recovery")
    statements: dict[str, UserDeclaration] = Field(
        default_factory=dict,
        description="the members that were declared lost or intact with --assume-lost or --assume-intact",
    )
    surroundings: tuple[EnvironmentDifference, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,  # Preserves the digests of plans from earlier releases.
        description="the differences between the snapshot's environment and the current nodes and credentials",
    )
    trusted_unsigned: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the snapshots that the user accepted even though they have no trusted signature",
    )
    pause_first: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the controllers that would undo the recovery, and the commands to pause them",
    )
    new_machines: dict[str, str] = Field(
        default_factory=dict,
        exclude_if=lambda value: not value,
        description="the node name of each blank machine that the plan sets up, mapped to the lost member that it "
        "replaces, or to an empty string",
    )
    addresses: dict[str, str] = Field(
        default_factory=dict,
        exclude_if=lambda value: not value,
        description="if the plan has new machines, the address of each old and new node",
    )
    lost_nodes: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the nodes in `addresses` whose machines are permanently lost",
    )
    lost_machines: tuple[MachineName, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the machines that were declared lost, and whose pods are released after the last step",
    )
    api_servers: dict[str, str] = Field(
        default_factory=dict,
        exclude_if=lambda value: not value,
        description="the address of each node in the steps that has an API server, but no etcd member",
    )
    kubernetes_gap: str = Field(
        default="",
        exclude_if=lambda value: not value,
        description="why the recovery cannot verify the entire Kubernetes control plane that uses the data",
    )
    is_store_foreign: bool = Field(
        default=False,
        exclude_if=lambda value: not value,
        description="whether the store may belong to another cluster, so that the recovery does not write to it",
    )
    ignored_checks: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the checks whose failure does not stop the recovery, as specified with --ignore-check",
    )
    chosen_files: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda value: not value,
        description="the paths that the user specified with --restore-file",
    )
    checks_current_workloads: bool = Field(
        default=False,
        exclude_if=lambda value: not value,
        description="whether all workloads are checked afterward; a restore checks those of its restore point instead",
    )
    workloads: WorkloadImpact | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        description="the consequences of a restore for the Kubernetes workloads",
    )
    clients: ClientImpact | None = Field(
        default=None,
        exclude_if=lambda value: value is None,
        description="the consequences of a restore for the keys outside Kubernetes, if it affects any",
    )
    undo: PlannedUndo | None = Field(
        default=None, exclude_if=lambda value: value is None, description="set if the plan undoes an earlier recovery"
    )

    @property
    def method(self) -> RecoveryMethod:
        return self.chosen.method

    @property
    def digest(self) -> Digest:
        return Digest.of_sha256(hashlib.sha256(canonical_json(self.replace(sealed=None))).digest())

    @property
    def short_digest(self) -> str:
        """The digest prefix that the user types to confirm the plan."""
        return str(self.digest).rpartition(":")[2][:SHORT_DIGEST_LENGTH]

    @property
    def required_nodes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(step.node for step in self.steps if step.node and step.kind != "by-hand"))

    @property
    def safety_snapshot_step(self) -> Step | None:
        """The step that saves the cluster's current data before a restore discards it."""
        return next((step for step in self.steps if isinstance(step, steps.TakeSnapshot) and step.cluster_id), None)

    @property
    def protection_step(self) -> ProtectWorkloads | None:
        return next((step for step in self.steps if isinstance(step, ProtectWorkloads)), None)

    @property
    def restores_kubernetes(self) -> bool:
        """Whether the plan restores a backup that may contain a Kubernetes cluster."""
        return self.protection_step is not None and self.protection_step.is_kubernetes

    @property
    def unlisted_changes(self) -> list[str]:
        """The lines about the discarded writes that neither `workloads` nor `clients` provide."""
        discarded = self.chosen.given_up
        if discarded is None or self.workloads is not None:
            return []
        if self.clients is None:
            return list(discarded.lines)
        return [note for note in discarded.notes if not (self.clients.may_have_leases and note in self.clients.notes)]

    @property
    def replaces_viable_cluster(self) -> bool:
        """Whether the plan creates a new cluster although the old one has quorum or could regain it."""
        return self.expected is not None and self.facts.standing != QuorumStatus.LOST_FOR_GOOD

    @property
    def only_adds_members(self) -> bool:
        removes_member = any(isinstance(step, steps.RemoveMemberStep) for step in self.steps)
        return self.method is RecoveryMethod.REPLACE and not removes_member

    @property
    def moves(self) -> dict[str, str]:
        """The node of each machine whose address the plan changes, by its previous address."""
        return {address: node for step in self.steps for address, node in step.moves.items()}

    def without_names(self) -> Plan:
        """Return the plan without its explanations and lists of objects. It has the same steps, but another digest."""
        loss = self.chosen.loss
        if any(member.has_v2_keys for member in self.facts.members):
            loss = loss.replace(text=HIDDEN)
        return self.replace(
            sealed=None,
            chosen=self.chosen.model_copy(update={"given_up": None, "reasons": (), "loss": loss}),
            refused=(),
            undo=self.undo.replace(obstacles=()) if self.undo is not None else None,
            surroundings=tuple(difference.without_names() for difference in self.surroundings),
            workloads=self.workloads.without_names() if self.workloads is not None else None,
            clients=self.clients.without_names() if self.clients is not None else None,
        )

    def is_approved_by(self, digest: str) -> bool:
        """Return whether `digest` is that of this plan, with or without its names."""
        return digest in (str(self.digest), str(self.without_names().digest))

    def step(self, step_id: str) -> Step:
        for step in self.steps:
            if step.id == step_id:
                return step
        raise KeyError(step_id)


def restore_namespace_command(namespace: str) -> ShellCommand:
    return ShellCommand(f"etcd-dr objects restore -n {shlex.quote(namespace)} --before-deletion")


def aside_suffix(recovery_id: str) -> str:
    return f"etcd-dr-{recovery_id}"


@dataclass(frozen=True, slots=True)
class PlanOrigin:
    """The identity, author and creation time of a new plan.

    `recovery_id` and `token` are unique to each plan. `token` becomes the `--initial-cluster-token` of a new cluster.
    """

    recovery_id: str
    token: str
    created_at: datetime
    created_by: str
    tool_version: str


def extract_plan_facts(assessment: Assessment, *, snapshot_id: str = "") -> PlanFacts:
    """Extract a plan's preconditions from an assessment.

    Pass `snapshot_id` only if the plan's snapshot still exists and is verified. A newer snapshot does not invalidate
    the plan.

    Reachable voting members are treated the same with or without a leader, so that a brief election does not invalidate
    the plan. Quorum loss is still detected, because the quorum status is recorded separately.
    """
    return PlanFacts(
        cluster_id=None if assessment.cluster_id is None else format_etcd_id(assessment.cluster_id),
        standing=assessment.quorum.value,
        members=tuple(
            MemberFact(
                name=m.name,
                node=m.node,
                verdict=(MemberVerdict.ANSWERS if m.verdict is MemberVerdict.HEALTHY else m.verdict).value,
                data=_describe_data(m.data, m.verdict),
                is_running=m.is_running,
                revision=m.revision if m.replay is None else _stored_revision(m.stored_database),
                applied_index=m.applied_index,
                peer_urls=m.peer_urls if m.id is not None else (),
                stored_peer_urls=_stored_peer_urls(m.stored_database),
                has_v2_keys=bool(m.v2_paths.value),
                responds_without_access=m.responds_without_access,
            )
            for m in assessment.members
        ),
        snapshot_id=snapshot_id,
        served_revision=assessment.highest_served_revision,
    )


def extract_stopped_facts(plan: Plan, data_by_node: Mapping[str, DataState | None]) -> PlanFacts:
    """Return the facts about only the members on these nodes, on which etcd has stopped."""
    members = []
    for planned in plan.facts.members:
        if planned.node not in data_by_node:
            continue
        data = data_by_node[planned.node]
        peek = data.peek if data is not None else None
        verdict = MemberVerdict.UNKNOWN
        if peek is not None:
            is_still_wiped = planned.data == "empty" and peek.revision <= INITIAL_REVISION
            verdict = MemberVerdict.WIPED if is_still_wiped else MemberVerdict.DOWN
        member = MemberFact(
            name=planned.name,
            node=planned.node,
            verdict=verdict.value,
            data=_describe_data(data, verdict),
            is_running=False,
            revision=_stored_revision(peek),
            applied_index=peek.consistent_index if peek is not None else None,
            stored_peer_urls=_stored_peer_urls(peek),
        )
        members.append(member)
    served_revision = max((member.revision or 0 for member in members), default=0)
    update = {"standing": "", "members": tuple(members), "served_revision": served_revision}
    return plan.facts.model_copy(update=update)


def _stored_revision(database: DatabasePeek | None) -> int | None:
    return database.revision if database is not None else None


def _stored_peer_urls(database: DatabasePeek | None) -> tuple[str, ...]:
    return tuple(sorted(url for urls in database.peer_urls.values() for url in urls)) if database is not None else ()


def _describe_data(data: DataState | None, verdict: MemberVerdict) -> str:
    if data is None:
        return "unseen"
    if data.is_empty or verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        return "empty"  # Also covers the files that etcd creates when it starts but cannot join a cluster.
    return "unknown" if data.cluster_id is None else format_etcd_id(data.cluster_id)


@dataclass(frozen=True, slots=True)
class NewMember:
    """A member of the new cluster. `writers` lists the etcd clients on its node."""

    name: str
    node: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    endpoint: str
    writers: tuple[str, ...] = ()


def api_server_nodes(assessment: Assessment, nodes: Iterable[str]) -> tuple[str, ...]:
    """Return the given nodes on which a kubelet runs the cluster's API server."""
    states = {member.node: member.report for member in assessment.members}
    states |= {node.node: node.report for node in assessment.kubernetes.separate_nodes}
    return tuple(node for node in nodes if (state := states.get(node)) and _has_api_server_pod(assessment, state))


def _has_api_server_pod(assessment: Assessment, node: NodeReport) -> bool:
    server = node.api_server
    is_static_pod = server.is_static_pod if server is not None else assessment.platform.name == "static-pod"
    return is_static_pod and API_SERVER in node.writers
