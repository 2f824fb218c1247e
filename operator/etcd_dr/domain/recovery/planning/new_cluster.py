"""Choose the members of a new cluster, predict their IDs and plan the steps that create the cluster.

The steps are for nodes that provide shell access.

- Each reachable node with known etcd settings gets one voting member. Learners become voters, because `etcdutl snapshot
  restore` cannot create learners and a learner usually replaces a lost voter. Members on other nodes are excluded, and
  can join later with empty data directories.
- Member names and URLs come from the nodes' etcd settings, because the restored data must match those settings. If
  several members have the same name, which etcd allows, the node name is appended to each.
- The source data is verified before any node is changed. The exception is a stopped member, whose database is read
  after all members have stopped. If a database file was deleted but is still open in a process, it is always fetched
  first.
- The new data is staged on the nodes before anything is stopped. The slow upload of the source comes first, so that
  the protection of the workloads is based on a recent state. The safety snapshot comes last.
- Old data directories are moved aside and never deleted.
- A restore preserves the NOSPACE alarm and the space used by deleted keys. A full database is defragmented before the
  alarm is disarmed, so that the first write does not raise the alarm again.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import compute_cluster_id, compute_member_id, format_etcd_id, outgrows_default_quota
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import (
    NO_MISSING_FILES,
    NO_PRECONDITIONS,
    LogRestorePoint,
    MissingControlPlaneFiles,
    Preconditions,
    format_size_estimate,
)
from etcd_dr.domain.recovery.inspection.kubernetes_layout import separate_writers
from etcd_dr.domain.recovery.inspection.new_machines import machine_name
from etcd_dr.domain.recovery.plan import (
    ExpectedCluster,
    ExpectedMember,
    NewMember,
    SourceChoice,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.planning.workload_plan import protection_fields, rebuild_protection_fields
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP
from etcd_dr.domain.text import format_timestamp
from etcd_dr.hints import ShellCommand, combine_problems, format_flags, hint

FIRST_SNAPSHOT_REASON = "this snapshot is the first restore point of the recovered cluster"
_GIB = 1 << 30
_MIN_DEADLINE_SECONDS = 180.0
_STARTUP_KEYS_PER_SECOND = 30_000  # One fifth of the measured rate, to allow for slow disks.


@dataclass(frozen=True, slots=True)
class NewMembers:
    """The members selected for a new cluster.

    `excluded` maps the name of each excluded member to the reason for its exclusion. `replaced` are the excluded
    members that have a replacement.

    A blank machine is one of the initial `members` only if there is no other node. It is then the `founder`.
    The other blank machines are `joiners`, which join after the cluster has started.
    """

    members: tuple[NewMember, ...]
    excluded: Mapping[str, str] = field(default_factory=dict)
    preconditions: Preconditions = NO_PRECONDITIONS
    founder: MemberAssessment | None = None
    joiners: tuple[MemberAssessment, ...] = ()
    replaced: frozenset[str] = frozenset()

    @property
    def exclusion_notes(self) -> tuple[str, ...]:
        names_by_reason: dict[str, list[str]] = {}
        for name, reason in self.excluded.items():
            if name not in self.replaced:
                names_by_reason.setdefault(reason, []).append(name)
        return tuple(
            f"{', '.join(names)} {'is' if len(names) == 1 else 'are'} excluded from the new cluster: {reason}"
            for reason, names in names_by_reason.items()
        )

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(member.node for member in self.members)

    @property
    def all_nodes(self) -> tuple[str, ...]:
        return (*self.nodes, *(machine.node for machine in self.joiners))


def choose_new_members(assessment: Assessment) -> NewMembers:
    if not any(member.node for member in assessment.members):
        preconditions = Preconditions(
            "the nodes that run etcd are not configured", manual_steps=(_configure_nodes_hint(assessment),)
        )
        return NewMembers((), preconditions=preconditions)
    members = []
    excluded = {}
    blank = [member for member in assessment.members if member.is_blank]
    for member in assessment.members:
        if member.is_blank:
            continue
        state = member.report
        launch = member.launch
        if reason := _exclusion_reason(member):
            excluded[member.name] = "declared permanently lost" if member.verdict is MemberVerdict.SAID_LOST else reason
        elif state is not None and launch is not None:
            urls = launch.client_urls or member.client_urls
            endpoint = member.endpoint or next(iter(urls), "")
            writers = tuple(state.writers)
            members.append(NewMember(launch.member_name, member.node, launch.peer_urls, urls, endpoint, writers))
    founder = blank.pop(0) if blank and not members else None
    if founder is not None and (launch := founder.launch) is not None:
        urls = launch.client_urls
        members.append(NewMember(machine_name(founder), founder.node, launch.peer_urls, urls, urls[0]))
    name_counts = Counter(member.name for member in members)
    members = [replace(m, name=f"{m.name}-{m.node}") if name_counts[m.name] > 1 else m for m in members]

    if members:
        obstacle = _find_obstacle(assessment, members)
    else:
        obstacle = combine_problems(f"{name}: {reason}" for name, reason in excluded.items())
    replaced = frozenset(assessment.platform.inspection.pair_machines(assessment).values())
    return NewMembers(tuple(members), excluded, Preconditions(obstacle), founder, tuple(blank), replaced)


def suggest_new_machines(membership: NewMembers) -> NewMembers:
    """If every member is excluded, add advice about `--new-node` to the obstacle."""
    if membership.members or not membership.excluded:
        return membership
    flags = " ".join(f"--new-node {shlex.quote(name)}=ADDRESS" for name in membership.excluded)
    advice = f"If the machines are lost, specify a blank machine for each member: `{flags}`"
    return replace(membership, preconditions=Preconditions(hint(membership.preconditions.obstacle, advice)))


def _configure_nodes_hint(assessment: Assessment) -> str:
    hosts = [urlsplit(next(iter(m.peer_urls), "")).hostname or "ADDRESS" for m in assessment.members]
    flags = format_flags({"--ssh-node": list(dict.fromkeys(hosts)) or "ADDRESS"})
    return f"Run the command again with `{flags.strip()}`. To configure nodes, see `etcd-dr docs set-up-node-access`."


def _exclusion_reason(member: MemberAssessment) -> str:
    if not member.node:
        return "the member does not match any configured node"
    if member.report is None:
        failure = member.node_state.failure
        return f"cannot inspect node {member.node}" + (f": {failure.message}" if failure else "")
    if member.launch is None:
        return member.report.unknown_launch_message
    if not (member.launch.member_name and member.launch.peer_urls):
        return f"the etcd settings on {member.node} do not specify a member name or a peer URL"
    return ""


def _find_obstacle(assessment: Assessment, members: Sequence[NewMember]) -> str:
    urls = Counter(url for member in members for url in member.peer_urls)
    if shared := [url for url, count in urls.items() if count > 1]:
        return f"two nodes are configured with the same peer URL: {', '.join(shared)}"
    nodes = {member.node for member in members}
    if start_obstacles := [
        member.start_obstacle for member in assessment.members if member.node in nodes and member.start_obstacle
    ]:
        return combine_problems(start_obstacles)
    without_endpoint = [member.name for member in members if not member.endpoint]
    return f"cannot determine the client URL of {', '.join(without_endpoint)}" if without_endpoint else ""


def expected_cluster(members: Sequence[NewMember], token: str) -> ExpectedCluster:
    cluster, ids = expected_ids({member.name: member.peer_urls for member in members}, token)
    expected = (
        ExpectedMember(
            name=m.name, node=m.node, id=format_etcd_id(ids[m.name]), peer_urls=m.peer_urls, client_urls=m.client_urls
        )
        for m in members
    )
    return ExpectedCluster(token=token, cluster_id=format_etcd_id(cluster), members=tuple(expected))


def expected_ids(initial_cluster: Mapping[str, Sequence[str]], token: str) -> tuple[int, dict[str, int]]:
    """Compute the cluster ID and a mapping of member names to IDs from the peer URLs and the cluster token.

    etcd uses the same algorithm at bootstrap and in `etcdutl snapshot restore` (NewMember, computeMemberId and genID in
    server/etcdserver/api/membership). The algorithm does not apply to members added to a running cluster, because their
    IDs also depend on a timestamp.
    """
    members = {name: compute_member_id(urls, token) for name, urls in initial_cluster.items()}
    return compute_cluster_id(members.values()), members


@dataclass(frozen=True, slots=True)
class NewClusterSpec:
    """The parameters for planning a new cluster.

    `survivor` is None if the source is a snapshot. `replaced_cluster_id` is set if the old cluster is still serving
    requests. The user must complete `manual_steps` before anything is stopped. The nodes in `late_nodes` can receive
    data only after etcd has been stopped. `has_all_writes` is true if the survivor is known to have missed no write.
    """

    source: SourceChoice
    membership: NewMembers
    expected: ExpectedCluster
    bump_revision: int
    lowest_revision: int
    etcdutl_minor: str | None
    survivor: MemberAssessment | None = None
    restore_point: LogRestorePoint | None = None
    replaced_cluster_id: str = ""
    missing_files: MissingControlPlaneFiles = NO_MISSING_FILES
    manual_steps: tuple[str, ...] = ()
    stale_address_keys: tuple[str, ...] = ()
    files_snapshot_id: str = ""
    control_plane_endpoint: str = ""
    is_kubernetes: bool = False
    source_cluster_id: str = ""
    is_exact: bool = False
    has_all_writes: bool = False
    late_nodes: frozenset[str] = frozenset()


def plan_new_cluster(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the steps that create a new cluster. A platform with additional steps combines the same parts."""
    prepare_source(plan, spec)
    prepare_new_data(plan, spec)
    stop_old_cluster(plan, spec)
    install_new_data(plan, spec)
    start_members(plan, spec.membership.nodes)
    verify_new_cluster(plan, spec)
    start_clients(plan, spec)
    plan.take_snapshot(why=FIRST_SNAPSHOT_REASON)


def prepare_source(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the preflight step, and fetch the source data if it can be read while the old cluster runs."""
    assessment = plan.assessment
    nodes = spec.membership.nodes
    plan.add(
        steps.Preflight,
        etcdutl_minor=spec.etcdutl_minor,
        local_bytes_needed=_required_local_bytes(assessment, spec),
        database_bytes=assessment.largest_database_bytes,
        node_bytes_needed=dict.fromkeys(nodes, restored_size_bytes(spec.source.plain_size_bytes or 0)),
    )
    if not _is_fetched_after_stop(assessment, spec):
        add_fetch_step(plan, spec)


def prepare_new_data(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the manual steps, and build and stage the data directories that can be prepared before etcd is stopped."""
    for instruction in spec.manual_steps:  # These come after the fetch, because they may stop the survivor.
        plan.add(steps.ManualStep, instruction=instruction)
    if not _is_fetched_after_stop(plan.assessment, spec):
        early = [member for member in spec.membership.members if member.node not in spec.late_nodes]
        if spec.replaced_cluster_id:  # The workloads of a serving cluster would change during a long upload.
            upload_source(plan, early)
            add_protection_step(plan, spec)
            plan.start_phase()
        else:  # The protection step edits the source, but the upload and the build only read it.
            add_protection_step(plan, spec)
            plan.start_phase()
            upload_source(plan, early)
        add_build_steps(plan, spec)
        stage_data(plan, early)
        add_safety_snapshot(plan, spec)


def stop_old_cluster(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the steps that stop the clients, and then etcd."""
    assessment = plan.assessment
    nodes = spec.membership.nodes
    plan.start_phase()
    writers = writers_by_node(assessment, spec.membership)
    for node, names in writers.items():
        plan.add(steps.FenceWriters, node=node, title=f"stop {' and '.join(names)} on {node}")
    # The leader stops last, because it would otherwise wait 7 s trying to transfer leadership to a member that is also
    # shutting down.
    leaders = {
        member.node for member in assessment.members if member.is_leader and len(assessment.reachable_members) > 1
    }
    follower_nodes = [node for node in nodes if node not in leaders]
    leader_nodes = [node for node in nodes if node in leaders]
    for group in (follower_nodes, leader_nodes):
        plan.add_on_nodes(
            steps.StopEtcd, group, why="members of the old cluster must not run at the same time as the new cluster"
        )


def install_new_data(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the steps that stage the remaining data directories, replace the old ones, and restore missing files."""
    members = spec.membership.members
    late = [member for member in members if member.node in spec.late_nodes]
    if _is_fetched_after_stop(plan.assessment, spec):
        late = list(members)
        add_fetch_step(plan, spec)
        add_protection_step(plan, spec)
        plan.start_phase()
        add_build_steps(plan, spec)
    upload_source(plan, late)
    stage_data(plan, late)

    plan.add_on_nodes(steps.SetDataAside, spec.membership.nodes)
    plan.start_phase()
    for member in members:
        plan.add(steps.PlaceData, node=member.node, member=member.name)
    _restore_control_plane_files(plan, spec)


def _is_fetched_after_stop(assessment: Assessment, spec: NewClusterSpec) -> bool:
    survivor = spec.survivor
    is_deleted_but_open = survivor is not None and survivor.data is not None and survivor.data.is_lost_on_exit
    return survivor is not None and not _can_stream(assessment, survivor) and not is_deleted_but_open


def upload_source(plan: StepList, members: Sequence[NewMember]) -> None:
    if not plan.assessment.platform.advice.uses_local_files:
        plan.add_on_nodes(steps.UploadSource, [member.node for member in members])


def stage_data(plan: StepList, members: Sequence[NewMember]) -> None:
    plan.start_phase()
    for member in members:
        plan.add(steps.StageData, node=member.node, member=member.name)


def writers_by_node(assessment: Assessment, membership: NewMembers) -> dict[str, tuple[str, ...]]:
    """Return the etcd clients that the recovery stops and restarts, on the members' nodes and on separate nodes."""
    writers = {member.node: member.writers for member in membership.members if member.writers}
    return writers | separate_writers(assessment, membership.nodes)


def add_safety_snapshot(plan: StepList, spec: NewClusterSpec) -> None:
    if spec.replaced_cluster_id:
        plan.take_snapshot(
            title="take and verify a safety snapshot of the current data",
            why="the safety snapshot preserves the writes that the restore discards",
            cluster_id=spec.replaced_cluster_id,
        )


def add_protection_step(plan: StepList, spec: NewClusterSpec) -> None:
    if spec.survivor is None:
        nodes = writers_by_node(plan.assessment, spec.membership)
        fields = protection_fields(
            plan.assessment,
            nodes,
            is_exact=spec.is_exact,
            is_kubernetes=spec.is_kubernetes,
            source_cluster_id=spec.source_cluster_id,
        )
        plan.add(steps.ProtectWorkloads, **fields)
    elif not spec.has_all_writes:
        plan.add(steps.ProtectWorkloads, **rebuild_protection_fields(plan.assessment, is_exact=spec.is_exact))


def _required_local_bytes(assessment: Assessment, spec: NewClusterSpec) -> int:
    source_bytes = spec.source.plain_size_bytes or 0
    member_count = len(spec.membership.members)
    # The new data directories share one database file, unless etcd will run directly on these files.
    shared_count = member_count - 1 if not assessment.platform.advice.uses_local_files else 0
    directory_bytes = (
        restored_size_bytes(source_bytes) * (member_count - shared_count) + restored_size_bytes(0) * shared_count
    )
    return source_bytes + directory_bytes


def _restore_control_plane_files(plan: StepList, spec: NewClusterSpec) -> None:
    replaced = spec.missing_files.replaced
    plan.start_phase()
    for node in spec.membership.nodes:
        if paths := spec.missing_files.restorable_paths(node):
            plan.add(steps.RestoreControlPlaneFiles, node=node, paths=paths)
        if files := replaced.get(node):
            plan.add(steps.ReplaceFiles, node=node, files=files, snapshot_id=spec.missing_files.snapshot_id)


def start_members(plan: StepList, nodes: Sequence[str]) -> None:
    plan.add_on_nodes(
        steps.StartEtcd, nodes, why="all members start together, because a single member cannot form a quorum"
    )


def await_new_cluster(plan: StepList, spec: NewClusterSpec, endpoints: Sequence[str]) -> None:
    plan.add(
        steps.AwaitCluster,
        endpoints=endpoints,
        cluster_id=spec.expected.cluster_id,
        member_ids={member.name: member.id for member in spec.expected.members},
        deadline_seconds=max(_MIN_DEADLINE_SECONDS, 60 + (spec.source.live_keys or 0) / _STARTUP_KEYS_PER_SECOND),
    )


def verify_new_cluster(plan: StepList, spec: NewClusterSpec) -> None:
    members = spec.membership.members
    await_new_cluster(plan, spec, [member.endpoint for member in members])
    add_alarm_steps(plan, spec)
    plan.verify(members, lowest_revision=spec.lowest_revision)
    if spec.stale_address_keys:
        plan.add(steps.RemoveAddresses, keys=spec.stale_address_keys, endpoint=members[0].endpoint)


def start_clients(plan: StepList, spec: NewClusterSpec) -> None:
    """Add a phase that starts the clients on all nodes, and registers the new cluster ID."""
    plan.start_phase()
    for node, names in writers_by_node(plan.assessment, spec.membership).items():
        plan.add(steps.LiftFence, node=node, title=f"start {' and '.join(names)} on {node}")
    plan.add(steps.AcceptClusterId, in_parallel=True, cluster_id=spec.expected.cluster_id)


def _can_stream(assessment: Assessment, survivor: MemberAssessment) -> bool:
    """Return whether the survivor's data is fetched through etcd's API, before the cluster is stopped.

    A cluster with quorum would accept more writes afterward. If the files were deleted, a snapshot request could crash
    etcd and lose the data, so the database is read from the process's open file.
    """
    is_deleted = survivor.data is not None and survivor.data.is_lost_on_exit
    return survivor.verdict.is_reachable and not assessment.has_quorum and not is_deleted


def add_fetch_step(plan: StepList, spec: NewClusterSpec) -> None:
    survivor = spec.survivor
    fields: dict[str, Any] = {}
    if survivor is not None:
        endpoint = survivor.endpoint if _can_stream(plan.assessment, survivor) else ""
        replay = survivor.replay
        if replay is not None and replay.status is not None and not replay.is_database_alone:
            fields["replay"] = steps.PlannedReplay(
                term=replay.applied_term,
                index=replay.applied_index,
                snapshot_id=replay.snapshot_id,
                wal_node=replay.wal_node,
            )
        plan.add(steps.FetchSurvivor, member=survivor.name, node=survivor.node, endpoint=endpoint, **fields)
        return
    if spec.restore_point is not None:
        title = (
            f"download and verify snapshot {spec.source.name} and the change log up to "
            f"{format_timestamp(spec.restore_point.at)}"
        )
        check = (
            "the checksums of the snapshot and the change log match, no revision is missing, and every database "
            "page is readable"
        )
        fields |= {"restore_point": spec.restore_point, "title": title, "check": check}
    plan.add(steps.FetchSnapshot, snapshot_id=spec.source.name, **fields)


def add_build_steps(plan: StepList, spec: NewClusterSpec) -> None:
    overrides: dict[str, Any] = {}
    if spec.bump_revision and spec.source.revision is None:
        overrides["why"] = (
            f"etcdutl creates the data for a new cluster. The revision is bumped by {MIN_BUMP}, or by more if "
            f"that is needed to reach revision {spec.bump_revision}"
        )
    for member in spec.expected.members:
        plan.add(
            steps.BuildData,
            node=member.node,
            member=member.name,
            peer_urls=member.peer_urls,
            initial_cluster={peer.name: peer.peer_urls for peer in spec.expected.members},
            token=spec.expected.token,
            bump_revision=spec.bump_revision,
            has_trailer=spec.source.has_trailer,
            **overrides,
        )


@dataclass(frozen=True, slots=True)
class QuotaUsage:
    in_use_bytes: int
    quota_bytes: int


def quota_usage_by_member(observation: Observation) -> dict[int, QuotaUsage]:
    usage = {}
    for endpoint in observation.endpoints:
        status = endpoint.latest_status
        quota = quota_bytes(endpoint)
        if status is not None and status.db_in_use_bytes and quota:
            usage[status.member_id] = QuotaUsage(status.db_in_use_bytes, quota)
    return usage


def quota_increase_steps(
    assessment: Assessment, source: MemberAssessment, nodes: Sequence[str], quota_usage: Mapping[int, QuotaUsage]
) -> tuple[str, ...]:
    """Return instructions for increasing the etcd quota, or an empty tuple if no increase is needed.

    An increase is needed if the source member's data fills the quota, because defragmentation cannot free space that is
    in use. The user must increase the quota before the recovery stops etcd.
    """
    usage = quota_usage.get(source.id) if source.id is not None else None
    if usage is None or usage.in_use_bytes < usage.quota_bytes:
        return ()
    platform = assessment.platform.advice
    new_quota = -(-2 * usage.in_use_bytes // _GIB) * _GIB  # Twice the usage, rounded up to a multiple of 1 GiB.
    reload_hint = (
        hint("Then reload the settings:", ShellCommand(platform.reload_command)) if platform.reload_command else ""
    )
    instruction = hint(
        f"Increase the etcd quota on {', '.join(nodes)}.",
        f"The data of {source.name} uses {format_size_estimate(usage.in_use_bytes)} and the quota is "
        f"{format_size_estimate(usage.quota_bytes)}, so the new cluster may reject all writes.",
        f"Set --quota-backend-bytes={new_quota} in {platform.settings_location}.",
        reload_hint,
        "Skip this step only if you know that the database consists mostly of old revisions. In that case, "
        "compaction during the recovery frees enough space.",
    )
    return (instruction,)


def add_alarm_steps(plan: StepList, spec: NewClusterSpec) -> None:
    """Add the steps that free database space and disarm the alarms inherited from the source data.

    If the source is a stopped member, its alarms are unknown until the new cluster is running. The steps are always
    added in that case, and they do nothing if there is no alarm.

    Space is also freed if replaying the change log could make the database exceed the default quota. This can happen
    because the replay does not reuse free pages.
    """
    kinds = sorted({alarm.partition(":")[0] for alarm in spec.source.alarms})
    members = spec.membership.members
    size = spec.source.plain_size_bytes or 0
    restore_point = spec.restore_point
    survivor = spec.survivor
    is_full = "NOSPACE" in (kinds if survivor is None else plan.assessment.alarms)
    if is_full:
        why = "the database has reached its quota, so the first write would raise the NOSPACE alarm again"
        plan.free_space(members, why=why)
    elif survivor is not None and not survivor.is_live:
        why = "the member may have had a NOSPACE alarm. This step runs only if the new cluster reports that alarm"
        plan.free_space(members, why=why)
    elif restore_point is not None and outgrows_default_quota(size, snapshot_bytes=size - restore_point.size_bytes):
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
