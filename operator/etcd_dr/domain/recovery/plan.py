"""A plan: the option that was chosen, what it rests on, what is expected of it, and its steps in order, as data.

- Canonical JSON, so that `digest` means something: what a person confirmed is what is carried out, byte for byte.
- `facts` are what the plan was made from, without what changes by itself (revisions, sizes, times). When they no
  longer hold the plan is stale, and `changes` says what is different.
- The ids of the new cluster are computed beforehand (`new_cluster`); its token is new for every plan.
- A plan in the making is a `StepList`, which knows what plans of several kinds do alike.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, get_args

from pydantic import AwareDatetime, Field

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, Statement
from etcd_dr.domain.recovery.candidate import Candidate, Way
from etcd_dr.domain.recovery.losses import KeptRecord
from etcd_dr.domain.recovery.steps import Step
from etcd_dr.domain.snapshots.manifest import StoredHashKv
from etcd_dr.hints import ShellCommand, hint

SHORT_DIGEST = 8
"""How many hex digits of the digest a person types."""
API_SERVER = "kube-apiserver"
KUBELET_LOGIN = "/etc/kubernetes/kubelet.conf"
RENEW_KUBELET = hint(
    "Issue a new kubelet certificate from the restored CA.",
    "Replace FILE with the kubeadm configuration that the node was set up with:",
    ShellCommand("mkdir /root/old"),
    ShellCommand(f"mv {KUBELET_LOGIN} /var/lib/kubelet/pki/kubelet-client-* /root/old/"),
    ShellCommand("kubeadm init phase kubeconfig kubelet --config FILE"),
    ShellCommand("timeout 60 systemctl restart kubelet"),
)
"""Its own lies in /var/lib/kubelet, which no snapshot has, and is of the authority that the node had until now."""
WHY_NO_PAUSE = "after an outage, the kubelet waits up to 5 minutes before it restarts kube-apiserver"
_WHY_ASK_AGAIN = (
    "the kubelet's cache predates the recovery. Without a restart, the kubelet retries the connection only every 30 s"
)
_AHEAD_SECONDS = 30.0
_READY_SECONDS = 240.0
_WORKS_SECONDS = 300.0


class MemberFact(KeptRecord):
    """What must still hold of one member. `data` names the data directory's cluster id, `empty`, or `unseen`."""

    name: str
    node: str
    verdict: str
    data: str


class PlanFacts(KeptRecord):
    """What the plan was made from. `snapshot_id` is empty where no snapshot is used."""

    cluster_id: str | None
    standing: str
    members: tuple[MemberFact, ...]
    snapshot_id: str = ""

    def changes(self, now: PlanFacts) -> tuple[str, ...]:
        """Return, in sentences, what is different now; empty: the plan still fits."""
        found = []
        if now.cluster_id != self.cluster_id:
            found.append(f"the cluster ID changed from {self.cluster_id or 'unknown'} to {now.cluster_id or 'unknown'}")
        if now.standing != self.standing:
            found.append(f"the quorum status changed from {self.standing} to {now.standing}")
        if now.snapshot_id != self.snapshot_id:
            found.append(
                f"the usable snapshot changed from {self.snapshot_id or 'none'} to {now.snapshot_id or 'none'}"
            )
        before, after = ({m.name: m for m in facts.members} for facts in (self, now))
        for name in sorted(before.keys() | after.keys()):
            old = before.get(name)
            new = after.get(name)
            if old is None or new is None:
                found.append(f"member {name} {'is new' if old is None else 'is no longer listed'}")
            elif old != new:
                found.append(
                    f"member {name} changed from {old.verdict} (data: {old.data}) to {new.verdict} (data: {new.data})"
                )
        return tuple(found)


class ExpectedMember(KeptRecord):
    name: str
    node: str
    id: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]


class ExpectedCluster(KeptRecord):
    """The cluster that a rebuild or a restore makes; ids are lowercase hex text."""

    token: str
    cluster_id: str
    members: tuple[ExpectedMember, ...]


class SourceChoice(KeptRecord):
    """Where the data comes from: a snapshot, or a survivor. What is None is known once it was fetched and proven."""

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


class Plan(KeptRecord):
    """One recovery, decided. `recovery_id` is new for every plan; a plan is carried out at most once."""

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
    source: SourceChoice | None = None
    expected: ExpectedCluster | None = None
    steps: tuple[Step, ...]
    afterwards: tuple[str, ...] = Field(default=(), description="the manual steps to take after the recovery")
    statements: dict[str, Statement] = Field(
        default_factory=dict,
        description="the members that were declared lost or intact with --lost or --intact",
    )
    surroundings: tuple[Difference, ...] = Field(
        default=(),
        exclude_if=lambda found: not found,  # so that plans of earlier versions keep their digests
        description="the differences between the snapshot's environment and the current nodes and credentials",
    )
    trusted_unsigned: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda found: not found,
        description="the snapshots that the user accepted even though they have no trusted signature",
    )
    pause_first: tuple[str, ...] = Field(
        default=(),
        exclude_if=lambda found: not found,
        description="the controllers that would undo the recovery, and the commands to pause them",
    )

    @property
    def way(self) -> Way:
        return self.chosen.way

    @property
    def digest(self) -> Digest:
        """SHA-256 over the canonical JSON."""
        return Digest.of_sha256(hashlib.sha256(canonical_json(self)).digest())

    @property
    def short_digest(self) -> str:
        """What a person types to confirm: the first hex digits of the digest."""
        return str(self.digest).rpartition(":")[2][:SHORT_DIGEST]

    @property
    def driven_nodes(self) -> tuple[str, ...]:
        """The nodes that must be reached: what is done by hand needs none."""
        return tuple(dict.fromkeys(step.node for step in self.steps if step.node and step.kind != "by-hand"))

    @property
    def safety_snapshot_step(self) -> Step | None:
        """The step that saves the cluster's current data before a restore discards it."""
        return next((step for step in self.steps if isinstance(step, steps.TakeSnapshot) and step.cluster_id), None)

    def step(self, step_id: str) -> Step:
        """Return the step with this id. Raises KeyError."""
        for step in self.steps:
            if step.id == step_id:
                return step
        raise KeyError(step_id)


def aside_name(recovery_id: str) -> str:
    """Return what a set-aside data directory's name ends with: `<data dir>.etcd-dr-<recovery id>`."""
    return f"etcd-dr-{recovery_id}"


@dataclass(frozen=True, slots=True)
class PlanOrigin:
    """Who made a plan, and when. `recovery_id` and `token` are new for every plan; `token` becomes
    --initial-cluster-token of a new cluster."""

    recovery_id: str
    token: str
    made_at: datetime
    made_by: str
    tool_version: str


def facts_of(assessment: Assessment, *, snapshot_id: str = "") -> PlanFacts:
    """Return the facts of an assessment. `snapshot_id` is the one that is used, as long as it can be used.

    A newer snapshot makes no plan stale; that its own is gone or no longer proven does. Whether a member that answers
    follows a leader changes by itself while an election goes on; what matters of it is in the status of the quorum.
    """
    return PlanFacts(
        cluster_id=None if assessment.cluster_id is None else id_text(assessment.cluster_id),
        standing=assessment.quorum.value,
        members=tuple(
            MemberFact(
                name=m.name,
                node=m.node,
                verdict=(MemberVerdict.ANSWERS if m.verdict is MemberVerdict.HEALTHY else m.verdict).value,
                data=_data_text(m),
            )
            for m in assessment.members
        ),
        snapshot_id=snapshot_id,
    )


def _data_text(member: MemberAssessment) -> str:
    data = member.data
    if data is None:
        return "unseen"
    if data.is_empty or member.verdict in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        return "empty"  # also where an etcd that finds nobody to join has made its files meanwhile
    return "unknown" if data.cluster_id is None else id_text(data.cluster_id)


@dataclass(frozen=True, slots=True)
class NewMember:
    """One member of the new cluster. `writers` are what writes to etcd on its node."""

    name: str
    node: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    endpoint: str
    writers: tuple[str, ...] = ()


PlacedMember = MemberAssessment | NewMember
"""A member of the cluster as it is, or of the new one."""


def api_nodes(assessment: Assessment, nodes: Iterable[str]) -> tuple[str, ...]:
    """Return those of these nodes on which the kubelet runs a kube-apiserver."""
    if not platform_named(assessment.platform).has_kubelet:
        return ()
    states = {member.node: member.node_state.value for member in assessment.members}
    return tuple(node for node in nodes if (seen := states.get(node)) and API_SERVER in seen.writers)


class StepList(list[steps.Step]):
    """Steps with their ids and phases. Of two kinds of a step, it takes the one that fits the platform.

    `saves`: snapshots are taken on the way. `through` are members that serve: one of them is asked to change the
    cluster.
    """

    def __init__(self, assessment: Assessment, *, saves: bool = True) -> None:
        super().__init__()
        self.assessment = assessment
        self._saves = saves
        self._phase = 0

    def begin_phase(self) -> None:
        """Open the next phase; one that stayed empty is not counted."""
        if any(step.phase == self._phase for step in self):
            self._phase += 1

    def add(self, step: type[steps.Step], *, beside: bool = False, **fields: Any) -> None:
        """Append a step. Texts that are not given are those of its class; fields that only its other kind has are left out.

        `beside`: it is carried out with the steps that were added last, whatever its kind.
        """
        if not (step.shares_phase or beside):
            self.begin_phase()
        kind = get_args(step.model_fields["kind"].annotation)[0]
        others = step.of_talos
        if self.assessment.is_talos:
            kind = get_args(step.model_fields["kind"].annotation)[-1]
            others = step.of_etcd
        fields = {name: value for name, value in fields.items() if name not in others}
        parts = (f"{len(self) + 1:02d}", kind, fields.get(step.named_after))
        self.append(step(id="-".join(filter(None, parts)), kind=kind, phase=self._phase, **fields).with_texts())

    def add_on_nodes(
        self, step: type[steps.Step], nodes: Iterable[str], *, beside: bool = False, **fields: Any
    ) -> None:
        """Append a phase that has this step on each of the nodes; `beside`: go on with the current one."""
        if not beside:
            self.begin_phase()
        for node in nodes:
            self.add(step, node=node, **fields)

    def take_snapshot(self, **fields: Any) -> None:
        if self._saves:
            self.add(steps.TakeSnapshot, **fields)

    def add_by_hand(self, instructions: Iterable[str]) -> None:
        """Append what a person does, one thing after the other. `NODE: WHAT` is done on that node."""
        nodes = {name for member in self.assessment.members for name in (member.node, member.name)}
        for instruction in instructions:
            node, _, rest = instruction.partition(": ")
            self.add(
                steps.ByHand, node=node if node in nodes else "", instruction=rest if node in nodes else instruction
            )

    # Members of a cluster that runs

    def remove_member(self, member: MemberAssessment, *, through: Iterable[PlacedMember]) -> None:
        """Take a member out of the list, if it is there."""
        if member.id is not None:
            self.add(steps.RemoveMember, member=member.name, member_id=id_text(member.id), via=_nodes(through))

    def make_room(self, members: Sequence[PlacedMember], *, is_compacted: bool = False) -> None:
        """End the alarm NOSPACE, once there is room everywhere: a member whose file is still full raises it at the next write."""
        self.free_space(members, is_compacted=is_compacted)
        self.disarm(
            ["NOSPACE"],
            through=members,
            why="space has been freed, but etcd rejects all writes until the alarm is disarmed",
        )

    def free_space(self, members: Sequence[PlacedMember], *, is_compacted: bool = False, why: str = "") -> None:
        """Give members the room which deleted keys and old revisions take: one after the other, the leader last."""
        on_talos = self.assessment.is_talos
        reason: dict[str, Any] = {"why": why} if why else {}
        if not is_compacted:
            self.add(steps.CompactHistory, **({} if on_talos else reason))
        leaders = {member.name for member in self.assessment.members if member.is_leader}
        for member in sorted(members, key=lambda m: m.name in leaders):
            if on_talos:
                self.add(steps.DefragmentMember, node=member.node, member=member.name, **reason)
            elif member.endpoint:
                self.add(steps.DefragmentMember, member=member.name, endpoint=member.endpoint, **reason)

    def disarm(self, kinds: Sequence[str], *, through: Iterable[PlacedMember], why: str) -> None:
        self.add(steps.DisarmAlarms, alarms=kinds, kinds=kinds, via=_nodes(through), why=why)

    def verify(self, serving: Sequence[PlacedMember], *, lowest_revision: int | None = None) -> None:
        """Compare all that serve; `lowest_revision` is that of the cluster as it is, unless it is named."""
        lowest = self.assessment.lowest_live_revision if lowest_revision is None else lowest_revision
        endpoints = [member.endpoint for member in serving if member.endpoint]
        self.add(steps.VerifyCluster, endpoints=endpoints, nodes=_nodes(serving), lowest_revision=lowest)

    # Kubernetes, where a kubelet runs the control plane: from an etcd that serves to a cluster that works. The waiting stands beside the
    # steps that save the new data, because neither needs the other.

    def start_ahead(self, nodes: Sequence[str]) -> None:
        """Let the first of several nodes go ahead for a while."""
        if len(nodes) > 1:
            self.add(steps.StartAhead, node=nodes[0], deadline_seconds=_AHEAD_SECONDS)

    def await_api_servers(self, nodes: Sequence[str]) -> None:
        """Add a phase that waits for every kube-apiserver by itself."""
        if nodes:
            self.add_on_nodes(steps.AwaitApiServer, nodes, deadline_seconds=_READY_SECONDS)

    def restart_kubelets(self, nodes: Sequence[str], *, why: str = _WHY_ASK_AGAIN) -> None:
        """Add a phase that restarts kubelets: before the API servers start, because of the pauses that they make
        after failures, and once an API server is there, because they look for it ever less often."""
        if nodes:
            self.add_on_nodes(steps.RestartKubelet, nodes, why=why)

    def try_out(self, nodes: Sequence[str]) -> None:
        """Add the last phases: a new pod runs, then all nodes are ready. The API server of the first node is asked."""
        if nodes:
            self.begin_phase()
            self.add(steps.VerifyKubernetes, nodes=nodes, deadline_seconds=_WORKS_SECONDS)
        self.await_nodes(nodes)

    def await_nodes(self, nodes: Sequence[str]) -> None:
        if nodes:
            self.add(steps.AwaitNodes, nodes=nodes, deadline_seconds=_WORKS_SECONDS)


def _nodes(members: Iterable[PlacedMember]) -> list[str]:
    return [member.node for member in members if member.node]
