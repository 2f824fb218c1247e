"""Plans which members to defragment and in what order, and checks that it is safe to proceed.

A member cannot serve requests during defragmentation. All voting members must therefore be reachable and up to date,
and the others must be able to keep quorum. The leader is defragmented last.

Automatic defragmentation uses `needs_defragmentation`, as the `db.fragmented` finding does, and is rate limited:

- A member is defragmented at most once a day, unless the NOSPACE alarm is blocking writes.
- After a failure, no member is defragmented for one day.
- If the last run freed little space, the member is skipped until much more space is reclaimable.

The defragmentation workflow gathers the free disk space and checks for concurrent operations.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.clock_skew import ago, time_since
from etcd_dr.domain.cluster import FEWEST_WITH_TOLERANCE, MemberStatus, id_text
from etcd_dr.domain.defragmentation import Defragmentation, UpkeepRecord
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterRound
from etcd_dr.domain.health.findings.disk import needs_defragmentation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.findings.rule import listing
from etcd_dr.domain.members.cluster_view import ListedMember, raised_alarms
from etcd_dr.domain.nodes.probes import cautious_defragmentation_seconds
from etcd_dr.domain.nodes.releases import minor_of
from etcd_dr.domain.text import count, size
from etcd_dr.domain.upkeep.alarm import SpaceAlarm, find_space_alarm
from etcd_dr.hints import ShellCommand, hint

_REST = timedelta(days=1)
_WORTH_SHARE = 0.1  # fraction of the database file size
_MUCH_MORE = 1.5
_ROOM_TO_WRITE = 256 << 20  # four WAL files
SPECIFY_MEMBERS = (
    "Use --endpoints URL,URL,URL to specify the client URL of each member instead of a proxy or load balancer."
)
_SEE_HEALTH = hint("Check the cluster:", ShellCommand("etcd-dr health"))


class Reason(StrEnum):
    """The category of problem that blocks defragmentation."""

    QUORUM = "quorum"
    TOO_FEW_MEMBERS = "too-few-members"
    DATA = "data"
    UPGRADE = "upgrade"
    RELEASE = "release"
    ENDPOINT = "endpoint"
    DISK = "disk"
    LIVENESS_PROBE = "liveness-probe"
    SNAPSHOT = "snapshot"
    RECOVERY = "recovery"
    DEFRAGMENTATION = "defragmentation"
    FAILED = "failed"

    @property
    def passes(self) -> bool:
        """Whether the problem often resolves within a minute or two."""
        return self in (Reason.QUORUM, Reason.SNAPSHOT)


_FORBIDDING_FINDINGS = {
    **dict.fromkeys(("alarm.corrupt", "alarm.other", "members.diverged", "data.older_than_snapshot"), Reason.DATA),
    **dict.fromkeys(("cluster.several_ids", "cluster.unexpected_id"), Reason.DATA),
    "etcd.downgrade_open": Reason.UPGRADE,
    **dict.fromkeys(("leader.several", "member.isolated", "members.lists_differ"), Reason.QUORUM),
}


@dataclass(frozen=True, slots=True)
class Obstacle:
    reason: Reason
    summary: str
    next_step: str


@dataclass(frozen=True, slots=True)
class PlannedMember:
    """A member in a defragmentation plan. `skip_reason` is empty if the member will be defragmented."""

    member: str
    member_id: int
    endpoint: str
    is_leader: bool
    db_size_bytes: int
    db_in_use_bytes: int | None
    skipped: str = ""


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The free disk space on a member's node, and how long its liveness probe may fail.

    A field is None if its value is unknown or there is no probe.
    """

    free_bytes: int | None = None
    liveness_seconds: int | None = None


@dataclass(frozen=True, slots=True)
class UpkeepPlan:
    """The reachable members in defragmentation order. If `blocker` is set, no member is defragmented."""

    members: tuple[PlannedMember, ...]
    obstacle: Obstacle | None = None
    free_bytes: int | None = None
    """The free disk space of the next member to defragment, or None if it is unknown."""
    alarm: SpaceAlarm | None = None

    @property
    def due(self) -> tuple[PlannedMember, ...]:
        return tuple(member for member in self.members if not member.skipped)


def plan_upkeep(
    cluster: ClusterRound, record: UpkeepRecord, *, when_needed: bool, finished: Container[int] = ()
) -> UpkeepPlan:
    """Plan the defragmentation of all voting members whose IDs are not in `finished`.

    If `when_needed` is set, only fragmented members are included, and the rate limits apply.
    """
    members = []
    for row in cluster.view.listed:
        status = row.status
        if status is None:
            continue
        endpoint = _own_endpoint(cluster, row)
        if row.member.id in finished:
            skip_reason = "done"
        else:
            skip_reason = _why_skipped(cluster, row, status, record, when_needed=when_needed)
        members.append(
            PlannedMember(
                member=row.label,
                member_id=row.member.id,
                endpoint=endpoint,
                is_leader=status.is_leader,
                db_size_bytes=status.db_size_bytes,
                db_in_use_bytes=status.db_in_use_bytes,
                skipped=skip_reason,
            )
        )
    plan = UpkeepPlan(tuple(sorted(members, key=lambda member: (member.is_leader, member.member))))
    plan = replace(plan, alarm=find_space_alarm(cluster, due_ids={member.member_id for member in plan.due}))
    if members and not plan.due:
        return plan

    blocker = next(_obstacles(cluster, plan), None)
    if blocker is None and when_needed:
        blocker = _recent_failure(record, cluster.now)
    return replace(plan, obstacle=blocker)


def lack_of_room(member: PlannedMember, *, free_bytes: int | None) -> Obstacle | None:
    """Return a blocker if the member is known to have too little disk space for defragmentation.

    etcd copies the live data to a second file and keeps appending to the WAL in the meantime (backend.go, defrag).
    """
    required_bytes = (member.db_in_use_bytes or member.db_size_bytes) + _ROOM_TO_WRITE
    if free_bytes is None or free_bytes >= required_bytes:
        return None
    return Obstacle(
        Reason.DISK,
        f"not enough disk space on {member.member}: {size(free_bytes)} is free, but the new database file and the "
        f"WAL need {size(required_bytes)}",
        hint(
            "Free disk space on that node. Do not delete etcd's files. To check the disk usage, run:",
            ShellCommand("etcd-dr doctor"),
        ),
    )


def short_liveness_probe(member: PlannedMember, *, liveness_seconds: int | None) -> Obstacle | None:
    """Return a blocker if the kubelet might restart the member, since defragmentation stalls /livez and /health."""
    copied_bytes = member.db_in_use_bytes or member.db_size_bytes
    expected_seconds = cautious_defragmentation_seconds(copied_bytes)
    if liveness_seconds is None or expected_seconds <= liveness_seconds:
        return None
    return Obstacle(
        Reason.LIVENESS_PROBE,
        f"the kubelet might restart {member.member}: defragmenting {size(copied_bytes)} can take {expected_seconds} "
        f"s, but the liveness probe allows only {liveness_seconds} s",
        "Increase failureThreshold in etcd's livenessProbe so that failureThreshold times periodSeconds is at least "
        f"{expected_seconds}. See `etcd-dr docs defragmentation`.",
    )


def _own_endpoint(cluster: ClusterRound, row: ListedMember) -> str:
    """Return a URL at which the member responded directly, preferably an advertised one, or an empty string."""
    urls = [
        endpoint.endpoint
        for endpoint in cluster.observation.endpoints
        if (status := endpoint.latest_status) is not None and status.member_id == row.member.id and not status.via_proxy
    ]
    return min(urls, key=lambda url: url not in row.member.client_urls, default="")


def _why_skipped(
    cluster: ClusterRound, row: ListedMember, status: MemberStatus, record: UpkeepRecord, *, when_needed: bool
) -> str:
    if row.member.is_learner:
        return "learners cannot be defragmented"
    if not when_needed:
        return ""
    if row.seen is None or not needs_defragmentation(cluster, row.seen, status):
        return "not needed"
    last = record.last_of(id_text(row.member.id))
    if last is None or last.freed_bytes is None:
        return ""
    are_writes_blocked = any(alarm.kind == "NOSPACE" for alarm in raised_alarms(cluster.view))
    if _is_recent(last, cluster.now) and not are_writes_blocked:
        return f"defragmented {ago(last.begun_at, now=cluster.now)}"
    previous_free_bytes = last.before_bytes - (last.in_use_bytes or 0)
    current_free_bytes = status.db_size_bytes - (status.db_in_use_bytes or 0)
    if last.freed_bytes < _WORTH_SHARE * last.before_bytes and current_free_bytes < _MUCH_MORE * previous_free_bytes:
        return f"the last defragmentation freed only {size(last.freed_bytes)}"
    return ""


def _is_recent(run: Defragmentation, now: datetime) -> bool:
    elapsed = time_since(run.begun_at, now=now)
    return elapsed is not None and elapsed < _REST


def _recent_failure(record: UpkeepRecord, now: datetime) -> Obstacle | None:
    """Return a blocker after a recent failure, because the same cause could take down the next member."""
    failed = next((run for run in record.defragmented if run.failure and _is_recent(run, now)), None)
    if failed is None:
        return None
    return Obstacle(
        Reason.FAILED,
        f"defragmenting {failed.member} failed {ago(failed.begun_at, now=now)}: {failed.failure}",
        hint(
            "Automatic defragmentation is paused for one day after a failure. To retry now, fix the cause and run:",
            ShellCommand("etcd-dr members defragment"),
        ),
    )


def _obstacles(cluster: ClusterRound, plan: UpkeepPlan) -> Iterator[Obstacle]:
    """Yield the problems that block defragmentation, most fundamental first."""
    if proxies := listing(endpoint.endpoint for endpoint in cluster.view.answering if endpoint.is_proxy):
        summary = f"{proxies} is a gRPC proxy, which cannot send a request to a specific member"
        yield Obstacle(Reason.ENDPOINT, summary, SPECIFY_MEMBERS)
    yield from _of_quorum(cluster, plan)
    for finding in evaluate(cluster):
        if (reason := _FORBIDDING_FINDINGS.get(finding.code)) is not None:
            yield Obstacle(
                reason, f"{finding.member}: {finding.summary}" if finding.member else finding.summary, _SEE_HEALTH
            )
    yield from _of_versions(cluster)
    for endpoint in cluster.view.answering:
        metrics = endpoint.http.metrics.value
        if metrics is not None and metrics.open_snapshot_streams:
            yield snapshot_under_way(f"{cluster.view.label_of(endpoint)} is sending a snapshot to a client")


def snapshot_under_way(summary: str) -> Obstacle:
    """Return the blocker for a snapshot in progress.

    Defragmenting would stall the member until the transfer finishes.
    """
    return Obstacle(Reason.SNAPSHOT, summary, "Try again after the snapshot has finished.")


def _of_quorum(cluster: ClusterRound, plan: UpkeepPlan) -> Iterator[Obstacle]:
    quorum = cluster.quorum
    voters = [row for row in cluster.view.listed if not row.member.is_learner]
    if not quorum.verdict.is_held or not voters:
        yield Obstacle(Reason.QUORUM, f"cannot confirm that the cluster has quorum: {quorum.reason}", _SEE_HEALTH)
    if unreachable := listing(row.label for row in voters if row.status is None):
        yield Obstacle(
            Reason.QUORUM,
            f"all voting members must be reachable, but there is no response from {unreachable}",
            _SEE_HEALTH,
        )
    if len(voters) < FEWEST_WITH_TOLERANCE:
        manual_commands = [ShellCommand(cluster.commands.defragment(member.endpoint)) for member in plan.due]
        yield Obstacle(
            Reason.TOO_FEW_MEMBERS,
            f"defragmentation would cause downtime because the cluster has only {count(len(voters), 'voting member')}",
            hint(
                "Expand the cluster to three members, or schedule a maintenance window. During that window, take a "
                "snapshot and then defragment each member manually:",
                ShellCommand("etcd-dr snapshot save"),
                *manual_commands,
            ),
        )
    if not quorum.tolerance or quorum.agreeing < len(voters):
        yield Obstacle(
            Reason.QUORUM, f"not all voting members are participating in the quorum: {quorum.reason}", _SEE_HEALTH
        )
    # The leader may send a Raft snapshot to a lagging member. Before etcd 3.4.38, 3.5.23 and 3.6.5, receiving one
    # during defragmentation can corrupt the member (etcd #20650).
    committed = max((status.raft_index for _, status in cluster.view.statuses), default=0)
    for row in voters:
        if (
            row.status is not None
            and (lag := committed - row.status.raft_applied_index) >= cluster.thresholds.applied_lag_warning
        ):
            yield Obstacle(Reason.QUORUM, f"{row.label} is lagging by {lag} Raft entries", _SEE_HEALTH)


def _of_versions(cluster: ClusterRound) -> Iterator[Obstacle]:
    upgrade_hint = hint(
        "Try again after the upgrade has finished. To check its progress, run:", ShellCommand("etcd-dr upgrade status")
    )
    running = sorted({status.version for _, status in cluster.view.statuses})
    if len(running) > 1:
        yield Obstacle(
            Reason.UPGRADE, f"an upgrade is in progress: the members run etcd {listing(running)}", upgrade_hint
        )
    for endpoint, status in cluster.view.statuses:
        versions = endpoint.http.versions.value
        cluster_minor = minor_of(versions.cluster if versions is not None else None)
        if cluster_minor is not None and cluster_minor != minor_of(status.version):
            cluster_version = ".".join(map(str, cluster_minor))
            yield Obstacle(
                Reason.UPGRADE,
                f"the members run etcd {status.version}, but the cluster version is still {cluster_version}",
                upgrade_hint,
            )
    version = cluster.view.lowest_version
    if version is not None and EtcdVersion(3, 5, 0) <= version < EtcdVersion(3, 5, 6):
        yield Obstacle(
            Reason.RELEASE,
            f"etcd {version} may apply entries twice if it crashes during defragmentation (etcd issue #14685)",
            "Upgrade to the latest 3.5 patch release first. See `etcd-dr docs upgrade-etcd`.",
        )
