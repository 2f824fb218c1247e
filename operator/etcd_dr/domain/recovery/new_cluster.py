"""A new cluster: who takes part in it, with which ids, and the steps that make it over a shell.

- There is one voter for each node that can be reached and says how it starts etcd. A learner becomes a voter:
  `etcdutl snapshot restore` makes no learners, and most of them stand for a lost voter. A member on another node is
  left out, with the reason; it joins the new cluster later, empty.
- URLs are those that the node starts etcd with, because they must match the data that is built for it. Names are,
  too, unless two nodes share one, which etcd allows: then the node is added to both.
- The source is proven before any node is touched. A survivor that is stopped is the exception: its file is taken
  after its data was copied, but at once where the file was deleted and is gone with the process that holds it open.
- Nothing is deleted: the old data directory stays beside the new one.
- The alarm NOSPACE is part of the data and outlives every restore, and so does the room that deleted keys have taken.
  A database that is above its quota raises the alarm again at the first write, so it is defragmented before it is
  disarmed.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import id_text, outgrows_default_quota
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.nodes.disk_space import WAL_BYTES, built_bytes
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import NO_TERMS, NOTHING_LOST, LogMoment, LostFiles, Terms
from etcd_dr.domain.recovery.estimates import megabytes
from etcd_dr.domain.recovery.histories import rivals
from etcd_dr.domain.recovery.plan import (
    KUBELET_LOGIN,
    RENEW_KUBELET,
    WHY_NO_PAUSE,
    ExpectedCluster,
    ExpectedMember,
    NewMember,
    SourceChoice,
    StepList,
    api_nodes,
)
from etcd_dr.domain.recovery.problems import combine_problems
from etcd_dr.domain.snapshots.raised_revisions import LEAST_BUMP
from etcd_dr.domain.text import moment
from etcd_dr.hints import ShellCommand, hint

WHY_FIRST_SNAPSHOT = "this snapshot is the first restore point of the recovered cluster"
_UPDATE_PASSWORD = ", then update the etcd user's password in the downloaded data"  # noqa: S105 - part of a step's title
_GIB = 1 << 30
_COPIED_WAL_BYTES = 2 * WAL_BYTES  # a member keeps a few, and the last one is allocated ahead
_LEAST_DEADLINE_SECONDS = 180.0
_MOST_KEYS_PER_SECOND = 30_000  # a fifth of the pace that was measured: a slow disk is no failure


@dataclass(frozen=True, slots=True)
class NewMembers:
    """`excluded` has the reason for each member that the new cluster will not have. `terms`: why it cannot be made."""

    members: tuple[NewMember, ...]
    excluded: Mapping[str, str] = field(default_factory=dict)
    terms: Terms = NO_TERMS

    @property
    def left_out(self) -> tuple[str, ...]:
        """A note for each excluded member."""
        return tuple(f"{name} is excluded from the new cluster: {reason}" for name, reason in self.excluded.items())

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(member.node for member in self.members)


def choose_new_members(assessment: Assessment) -> NewMembers:
    """Return who takes part, in the order of the assessment."""
    if not any(old.node for old in assessment.members):
        unknown = Terms("the nodes that run etcd are not configured", hands=(_naming_nodes(assessment),))
        return NewMembers((), terms=unknown)
    members = []
    excluded = {}
    for old in assessment.members:
        state = old.node_state.value
        launch = old.launch
        if reason := _why_left_out(old):
            excluded[old.name] = reason
        elif state is not None and launch is not None:
            urls = launch.client_urls or old.client_urls
            endpoint = old.endpoint or next(iter(urls), "")
            writers = tuple(state.writers)
            members.append(NewMember(launch.member_name, old.node, launch.peer_urls, urls, endpoint, writers))
    names = Counter(member.name for member in members)
    members = [replace(m, name=f"{m.name}-{m.node}") if names[m.name] > 1 else m for m in members]
    obstacle = (
        _obstacle(assessment, members)
        if members
        else combine_problems(f"{name}: {why}" for name, why in excluded.items())
    )
    return NewMembers(tuple(members), excluded, Terms(obstacle))


def _naming_nodes(assessment: Assessment) -> str:
    """Return what to write into the configuration, with the addresses that the members have."""
    hosts = {m.name or id_text(m.id or 0): urlsplit(next(iter(m.peer_urls), "")).hostname for m in assessment.members}
    nodes = ", ".join(f"{{name: {name}, address: {host or 'ADDRESS'}}}" for name, host in hosts.items())
    section = f"control_plane: {{platform: static-pod, nodes: [{nodes or '{name: NAME, address: ADDRESS}'}]}}"
    return hint(
        "Specify each node with --ssh-node ADDRESS, then create the plan again.",
        "Alternatively, add this section to the cluster's configuration (./etcd-dr.yaml or --config FILE):",
        f"`{section}`",
        "The static-pod platform is for kubeadm. For other platforms, see `etcd-dr docs set-up-node-access`.",
    )


def _why_left_out(old: MemberAssessment) -> str:
    if not old.node:
        return "the member does not match any configured node"
    if old.node_state.value is None:
        failure = old.node_state.failure
        return f"cannot inspect node {old.node}" + (f": {failure.message}" if failure else "")
    if old.launch is None:
        return old.node_state.value.why_no_launch
    if not (old.launch.member_name and old.launch.peer_urls):
        return f"the etcd settings on {old.node} do not specify a member name or a peer URL"
    return ""


def _obstacle(assessment: Assessment, members: Sequence[NewMember]) -> str:
    urls = Counter(url for member in members for url in member.peer_urls)
    if shared := [url for url, count in urls.items() if count > 1]:
        return f"two nodes are configured with the same peer URL: {', '.join(shared)}"
    nodes = {member.node for member in members}
    if forced := [old.why_not_started for old in assessment.members if old.node in nodes and old.why_not_started]:
        return combine_problems(forced)
    without = [member.name for member in members if not member.endpoint]
    return f"cannot determine the client URL of {', '.join(without)}" if without else ""


def expected_cluster(members: Sequence[NewMember], token: str) -> ExpectedCluster:
    """Return the cluster that these members make, ids included."""
    cluster, ids = expected_ids({member.name: member.peer_urls for member in members}, token)
    expected = (
        ExpectedMember(
            name=m.name, node=m.node, id=id_text(ids[m.name]), peer_urls=m.peer_urls, client_urls=m.client_urls
        )
        for m in members
    )
    return ExpectedCluster(token=token, cluster_id=id_text(cluster), members=tuple(expected))


def expected_ids(initial_cluster: Mapping[str, Sequence[str]], token: str) -> tuple[int, dict[str, int]]:
    """Return the cluster's id and each member's by name, as etcd derives them at bootstrap from the peer URLs and the token.

    (server/etcdserver/api/membership: NewMember and computeMemberId in member.go, genID in cluster.go.) `etcdutl
    snapshot restore` does the same. A member that is *added* to a running cluster gets an id with a time stamp in it.
    """
    members = {name: member_id(urls, token) for name, urls in initial_cluster.items()}
    return cluster_id(members.values()), members


def member_id(peer_urls: Iterable[str], token: str) -> int:
    """Return the id of a member with these peer URLs, in any order, in a cluster with this token."""
    return _first_eight("".join(sorted(peer_urls)).encode() + token.encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Return the id of the cluster of these members."""
    return _first_eight(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))


def _first_eight(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")


@dataclass(frozen=True, slots=True)
class NewCluster:
    """All that is decided of a new cluster before its steps are written down. `survivor` is None for a snapshot, and
    `moment` what the log of changes puts behind that. `gives_up` is the id of a cluster that serves still.

    `by_hand` is what a person does before anything is stopped. `asks_for_login`: etcd's authentication is on in the
    data. `old_addresses`: keys of API servers' that no lease removes.
    """

    source: SourceChoice
    planned: NewMembers
    expected: ExpectedCluster
    bump_revision: int
    lowest_revision: int
    etcdutl_minor: str | None
    survivor: MemberAssessment | None = None
    moment: LogMoment | None = None
    gives_up: str = ""
    lost_files: LostFiles = NOTHING_LOST
    by_hand: tuple[str, ...] = ()
    asks_for_login: bool = False
    old_addresses: tuple[str, ...] = ()


def plan_new_cluster(plan: StepList, new: NewCluster) -> None:
    """Add the steps in order.

    1. Look again; fetch the source and prove it; wait for what only a person can do.
    2. Stop the writers everywhere, and build the data directories here meanwhile.
    3. Stop etcd everywhere; copy the survivors' data off their nodes.
    4. Set the old data aside, bring the new data, start the members.
    5. Wait, make room where the data was full, disarm alarms that came with it, verify.
    6. Remove what is left of API servers that are gone. Bring the writers back on all nodes before anything waits for
       one of them for long; let the store know the new id, take the first snapshot. Where a kubelet runs the control
       plane, go on until Kubernetes works.
    """
    assessment = plan.assessment
    members = new.planned.members
    nodes = new.planned.nodes
    survivor = new.survivor
    is_held_open = survivor is not None and survivor.data is not None and survivor.data.lives_in_process
    is_stopped = survivor is not None and not survivor.verdict.answers and not is_held_open
    copied = _members_to_copy(assessment, new.planned)
    # 1.
    plan.add(
        steps.Preflight,
        etcdutl_minor=new.etcdutl_minor,
        local_bytes_needed=_bytes_here(assessment, new, copied=copied),
        node_bytes_needed=dict.fromkeys(nodes, built_bytes(new.source.plain_size_bytes or 0)),
    )
    if not is_stopped:
        fetch_source(plan, new)
    for instruction in new.by_hand:  # what is done may end the survivor's process
        plan.add(steps.ByHand, instruction=instruction)
    if new.gives_up:
        plan.take_snapshot(
            title="take and verify a safety snapshot of the current data",
            why="the safety snapshot preserves the writes that the restore discards",
            cluster_id=new.gives_up,
        )
    # 2.
    plan.begin_phase()
    for member in members:
        if member.writers:
            title = f"stop {' and '.join(member.writers)} on {member.node}"
            plan.add(steps.FenceWriters, node=member.node, title=title)
    if not is_stopped:
        build_members(plan, new)
    # 3.
    # A leader hands over before it ends, and waits 7 s for a member that ends, too; one that is the last has nobody to wait for.
    leading = {member.node for member in assessment.members if member.is_leader and len(assessment.answering) > 1}
    for together in ([node for node in nodes if node not in leading], [node for node in nodes if node in leading]):
        plan.add_on_nodes(
            steps.StopEtcd, together, why="members of the old cluster must not run at the same time as the new cluster"
        )
    plan.add_on_nodes(steps.RestartKubelet, api_nodes(assessment, nodes), why=WHY_NO_PAUSE)
    plan.add_on_nodes(steps.CopyData, [member.node for member in copied], beside=True)
    if is_stopped:
        fetch_source(plan, new)
        plan.begin_phase()
        build_members(plan, new)
    # 4.
    plan.add_on_nodes(steps.SetDataAside, nodes)
    plan.begin_phase()
    for member in members:
        plan.add(steps.PlaceData, node=member.node, member=member.name)
    _put_files(plan, new)
    _start_members(plan, nodes)
    _verify_and_finish(plan, new)


def _bytes_here(assessment: Assessment, new: NewCluster, *, copied: Sequence[MemberAssessment]) -> int:
    """Return the room that is needed on this machine."""
    source_bytes = new.source.plain_size_bytes or 0
    count = len(new.planned.members)
    # All have one database here, where no etcd goes on with these very files.
    shares = count - 1 if not platform_named(assessment.platform).takes_built_files else 0
    built = built_bytes(source_bytes) * (count - shares) + built_bytes(0) * shares
    return source_bytes + built + sum((m.database_bytes or 0) + _COPIED_WAL_BYTES for m in copied)


def _members_to_copy(assessment: Assessment, planned: NewMembers) -> list[MemberAssessment]:
    """Return the members whose data is copied here first: all that is not known to be useless, on nodes that take part.

    A member that is down may be no source and yet a survivor: while its process writes, its file cannot be read. What
    is of another history may be wanted after all.
    """
    others = rivals(assessment)
    return [
        m
        for m in assessment.members
        if m.node in planned.nodes
        and not m.is_empty
        and (m.can_be_source or m.verdict is MemberVerdict.DOWN or m in others)
    ]


def _put_files(plan: StepList, new: NewCluster) -> None:
    """Put back what nodes have lost, and what a person asked for."""
    replaced = new.lost_files.replaced
    plan.begin_phase()
    for node in new.planned.nodes:
        if paths := new.lost_files.put_back_on(node):
            plan.add(steps.PutCompanions, node=node, paths=paths)
        if files := replaced.get(node):
            plan.add(steps.ReplaceFiles, node=node, files=files, snapshot_id=new.lost_files.snapshot_id)
    for node in new.planned.nodes:
        if KUBELET_LOGIN in replaced.get(node, ()):
            plan.add(steps.ByHand, node=node, instruction=RENEW_KUBELET)


def _start_members(plan: StepList, nodes: Sequence[str]) -> None:
    """Start all members at once, or in short order where they ask one another first.

    With --initial-corrupt-check, which kubeadm sets, a member asks the others for their hashes before it serves
    anybody. Of two that start at the same moment each waits 7 s for the other (server/etcdserver/corrupt.go,
    getPeerHashKVs).
    """
    if platform_named(plan.assessment.platform).has_kubelet:
        for node in nodes:
            why = (
                "members start one at a time. If they started together, each would wait 7 s for the others in "
                "etcd's initial corruption check"
            )
            plan.add_on_nodes(steps.StartEtcd, [node], why=why)
    else:
        plan.add_on_nodes(
            steps.StartEtcd, nodes, why="all members start together, because a single member cannot form a quorum"
        )


def _verify_and_finish(plan: StepList, new: NewCluster) -> None:
    # 5.
    members = new.planned.members
    nodes = api_nodes(plan.assessment, new.planned.nodes)
    plan.add(
        steps.AwaitCluster,
        endpoints=[member.endpoint for member in members],
        cluster_id=new.expected.cluster_id,
        member_ids={member.name: member.id for member in new.expected.members},
        deadline_seconds=max(_LEAST_DEADLINE_SECONDS, 60 + (new.source.live_keys or 0) / _MOST_KEYS_PER_SECOND),
    )
    end_alarms(plan, new)
    plan.verify(members, lowest_revision=new.lowest_revision)
    # 6.
    if new.old_addresses:
        plan.add(steps.RemoveAddresses, keys=new.old_addresses, endpoint=members[0].endpoint)
    plan.start_ahead(nodes)
    plan.begin_phase()
    for member in members:
        if member.writers:
            title = f"start {' and '.join(member.writers)} on {member.node}"
            plan.add(steps.LiftFence, node=member.node, title=title)
    plan.add(steps.AcceptClusterId, beside=True, cluster_id=new.expected.cluster_id)
    plan.await_api_servers(nodes)
    plan.take_snapshot(beside=bool(nodes), why=WHY_FIRST_SNAPSHOT)
    plan.restart_kubelets(nodes)
    plan.try_out(nodes)


def fetch_source(plan: StepList, new: NewCluster) -> None:
    survivor = new.survivor
    fields: dict[str, Any] = {}
    if new.asks_for_login:
        name = (
            f"download and verify the data of {survivor.name}"
            if survivor
            else f"download and verify snapshot {new.source.name}"
        )
        check = "every database page is readable, and the configured etcd credentials are valid for the downloaded data"
        fields = {"fits_login": True, "title": f"{name}{_UPDATE_PASSWORD}", "check": check}
    if survivor is not None:
        # What only its process has is read there: asked for a snapshot, etcd may end with it (COPY_HELD_OPEN).
        can_send = survivor.verdict.answers and not (survivor.data is not None and survivor.data.lives_in_process)
        endpoint = survivor.endpoint if can_send else ""
        plan.add(steps.FetchSurvivor, member=survivor.name, node=survivor.node, endpoint=endpoint, **fields)
        return
    if new.moment is not None:
        behind = f"download and verify snapshot {new.source.name} and the change log up to {moment(new.moment.at)}"
        password = _UPDATE_PASSWORD if new.asks_for_login else ""
        check = (
            "the checksums of the snapshot and the change log match, no revision is missing, and every database "
            "page is readable"
        )
        fields |= {"moment": new.moment, "title": f"{behind}{password}", "check": check}
    plan.add(steps.FetchSnapshot, snapshot_id=new.source.name, **fields)


def build_members(plan: StepList, new: NewCluster) -> None:
    texts: dict[str, Any] = {}
    if new.bump_revision and new.source.revision is None:
        texts["why"] = (
            f"etcdutl creates the data for a new cluster. The revision is bumped by {LEAST_BUMP}, or by more if "
            f"that is needed to reach revision {new.bump_revision}"
        )
    for member in new.expected.members:
        plan.add(
            steps.BuildData,
            node=member.node,
            member=member.name,
            peer_urls=member.peer_urls,
            initial_cluster={each.name: each.peer_urls for each in new.expected.members},
            token=new.expected.token,
            bump_revision=new.bump_revision,
            has_trailer=new.source.has_trailer,
            **texts,
        )


@dataclass(frozen=True, slots=True)
class DatabaseUse:
    """What a member that answers says of its database, in bytes."""

    in_use_bytes: int
    quota_bytes: int


def database_uses(observation: Observation) -> dict[int, DatabaseUse]:
    """Return the use by member id, of those that tell both numbers."""
    told = ((endpoint.latest_status, quota_bytes(endpoint)) for endpoint in observation.endpoints)
    return {
        status.member_id: DatabaseUse(status.db_in_use_bytes, quota)
        for status, quota in told
        if status is not None and status.db_in_use_bytes and quota
    }


def raise_quota(
    assessment: Assessment, source: MemberAssessment, nodes: Sequence[str], uses: Mapping[int, DatabaseUse]
) -> tuple[str, ...]:
    """Return what a person does first where this member's data does not fit into the quota; else nothing.

    What is in use comes back after a defragmentation, so only a larger quota helps, before anything is stopped.
    """
    use = uses.get(source.id) if source.id is not None else None
    if use is None or use.in_use_bytes < use.quota_bytes:
        return ()
    platform = platform_named(assessment.platform)
    enough = -(-2 * use.in_use_bytes // _GIB) * _GIB
    then = hint("Then reload the settings:", ShellCommand(platform.reload)) if platform.reload else ""
    told = hint(
        f"Increase the etcd quota on {', '.join(nodes)}.",
        f"The data of {source.name} uses {megabytes(use.in_use_bytes)} and the quota is "
        f"{megabytes(use.quota_bytes)}, so the new cluster may reject all writes.",
        f"Set --quota-backend-bytes={enough} in {platform.settings}.",
        then,
        "Skip this step only if you know that the database consists mostly of old revisions. In that case, "
        "compaction during the recovery frees enough space.",
    )
    return (told,)


def end_alarms(plan: StepList, new: NewCluster) -> None:
    """Add the steps that end the alarms which come with the data, once the members have room.

    What a stopped member's database holds is known once it serves: then the steps are planned, and do nothing without
    the alarm. Changes that are put behind a snapshot make its database larger than the cluster's was, because room
    that etcd would have used again stays free.
    """
    kinds = sorted({alarm.partition(":")[0] for alarm in new.source.alarms})
    members = new.planned.members
    size = new.source.plain_size_bytes or 0
    behind = new.moment
    survivor = new.survivor
    is_full = "NOSPACE" in (kinds if survivor is None else plan.assessment.alarms)
    if is_full:
        why = "the database has reached its quota, so the first write would raise the NOSPACE alarm again"
        plan.free_space(members, why=why)
    elif survivor is not None and not survivor.is_live:
        why = "the member may have had a NOSPACE alarm. This step runs only if the new cluster reports that alarm"
        plan.free_space(members, why=why)
    elif behind is not None and outgrows_default_quota(size, snapshot_bytes=size - behind.size_bytes):
        plan.free_space(
            members,
            why="replaying the change log may grow the database beyond etcd's default quota and block all writes. "
            "This step runs only if the quota is exceeded",
        )
    if kinds:
        plan.disarm(
            kinds,
            through=members,
            why="alarms are stored in the data, so the new cluster can inherit them from the old members",
        )
