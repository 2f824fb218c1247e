"""Plans which members to defragment and in what order, and checks that it is safe to proceed.

A member cannot serve requests during defragmentation, so the cluster must have quorum without it. All voting members
must be reachable and up to date. The leader is defragmented last.

Automatic defragmentation is rate limited:

- A member is defragmented at most once a day, unless the NOSPACE alarm is blocking writes.
- A failure pauses all defragmentation for one day.
- If the last run freed little space, the member is skipped until significantly more space can be reclaimed.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.clock_skew import format_time_ago, time_since
from etcd_dr.domain.cluster import MIN_FAULT_TOLERANT_VOTERS, MemberStatus, format_etcd_id
from etcd_dr.domain.defragmentation import Defragmentation, MaintenanceRecord
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.disk import needs_defragmentation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.findings.rule import comma_separated
from etcd_dr.domain.maintenance.alarm import SpaceAlarm, find_space_alarm
from etcd_dr.domain.members.cluster_view import ListedMember, active_alarms
from etcd_dr.domain.nodes.probes import cautious_defragmentation_seconds
from etcd_dr.domain.nodes.releases import parse_minor
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.hints import ShellCommand, hint

_COOLDOWN = timedelta(days=1)
_MIN_FREED_FRACTION = 0.1  # fraction of the database file size
_RETRY_GROWTH_FACTOR = 1.5
_WAL_RESERVE_BYTES = 256 << 20  # four WAL files
SPECIFY_MEMBERS = (
    "Use --endpoints URL,URL,URL to specify the client URL of each member instead of a proxy or load balancer."
)
_HEALTH_HINT = hint("Check the cluster:", ShellCommand("etcd-dr status health"))


class DefragmentationBlockReason(StrEnum):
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
    def is_transient(self) -> bool:
        """Whether the problem tends to clear within a minute or two."""
        return self in (DefragmentationBlockReason.QUORUM, DefragmentationBlockReason.SNAPSHOT)


_BLOCKING_FINDINGS = {
    **dict.fromkeys(
        ("alarm.corrupt", "alarm.other", "members.diverged", "data.older_than_snapshot"),
        DefragmentationBlockReason.DATA,
    ),
    **dict.fromkeys(("cluster.several_ids", "cluster.unexpected_id"), DefragmentationBlockReason.DATA),
    "etcd.downgrade_open": DefragmentationBlockReason.UPGRADE,
    **dict.fromkeys(("leader.several", "member.isolated", "members.lists_differ"), DefragmentationBlockReason.QUORUM),
}


@dataclass(frozen=True, slots=True)
class DefragmentationBlocker:
    reason: DefragmentationBlockReason
    summary: str
    next_step: str


@dataclass(frozen=True, slots=True)
class PlannedDefragmentation:
    """A member in a defragmentation plan. `skip_reason` is empty if the member will be defragmented."""

    member: str
    member_id: int
    endpoint: str
    is_leader: bool
    db_size_bytes: int
    db_in_use_bytes: int | None
    skip_reason: str = ""


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The disk space and time limits for defragmenting a member.

    The time limit is how long liveness probes can fail before the kubelet restarts etcd. A limit is None if it is
    unknown or does not apply.
    """

    free_bytes: int | None = None
    liveness_seconds: int | None = None


@dataclass(frozen=True, slots=True)
class DefragmentationPlan:
    """The reachable members in defragmentation order. If `blocker` is set, no member is defragmented."""

    members: tuple[PlannedDefragmentation, ...]
    blocker: DefragmentationBlocker | None = None
    free_bytes: int | None = None
    """The free disk space of the next member to defragment, or None if it is unknown."""
    alarm: SpaceAlarm | None = None

    @property
    def due(self) -> tuple[PlannedDefragmentation, ...]:
        return tuple(member for member in self.members if not member.skip_reason)


def plan_defragmentation(
    cluster: ClusterCheck, record: MaintenanceRecord, *, when_needed: bool, finished: Container[int] = ()
) -> DefragmentationPlan:
    """Plan the defragmentation of the voting members.

    If `when_needed` is true, a member is defragmented only if it exceeds the fragmentation threshold and the rate
    limits allow it.
    """
    members = []
    for row in cluster.view.listed:
        status = row.status
        if status is None:
            continue
        endpoint = _direct_endpoint(cluster, row)
        if row.member.id in finished:
            skip_reason = "done"
        else:
            skip_reason = _skip_reason(cluster, row, status, record, when_needed=when_needed)
        members.append(
            PlannedDefragmentation(
                member=row.label,
                member_id=row.member.id,
                endpoint=endpoint,
                is_leader=status.is_leader,
                db_size_bytes=status.db_size_bytes,
                db_in_use_bytes=status.db_in_use_bytes,
                skip_reason=skip_reason,
            )
        )
    plan = DefragmentationPlan(tuple(sorted(members, key=lambda member: (member.is_leader, member.member))))
    plan = replace(plan, alarm=find_space_alarm(cluster, due_ids={member.member_id for member in plan.due}))
    if members and not plan.due:
        return plan

    blocker = next(_find_blockers(cluster, plan), None)
    if blocker is None and when_needed:
        blocker = _recent_failure(record, cluster.now)
    return replace(plan, blocker=blocker)


def disk_space_blocker(member: PlannedDefragmentation, *, free_bytes: int | None) -> DefragmentationBlocker | None:
    """Block defragmentation if the member is known to have insufficient disk space.

    Defragmentation needs extra space because etcd copies the live data to a second file while the WAL continues to grow
    (backend.go, defrag).
    """
    required_bytes = (member.db_in_use_bytes or member.db_size_bytes) + _WAL_RESERVE_BYTES
    if free_bytes is None or free_bytes >= required_bytes:
        return None
    return DefragmentationBlocker(
        DefragmentationBlockReason.DISK,
        f"not enough disk space on {member.member}: {format_size(free_bytes)} is free, but the new database file and "
        "the "
        f"WAL need {format_size(required_bytes)}",
        hint(
            "Free disk space on that node. Do not delete etcd's files. To check the disk usage, run:",
            ShellCommand("etcd-dr doctor"),
        ),
    )


def liveness_probe_blocker(
    member: PlannedDefragmentation, *, liveness_seconds: int | None
) -> DefragmentationBlocker | None:
    """Return a blocker if the kubelet might restart the member during defragmentation.

    The /livez and /health endpoints do not respond during defragmentation, so the liveness probe can fail.
    """
    copied_bytes = member.db_in_use_bytes or member.db_size_bytes
    expected_seconds = cautious_defragmentation_seconds(copied_bytes)
    if liveness_seconds is None or expected_seconds <= liveness_seconds:
        return None
    return DefragmentationBlocker(
        DefragmentationBlockReason.LIVENESS_PROBE,
        f"the kubelet might restart {member.member}: defragmenting {format_size(copied_bytes)} can take "
        f"{expected_seconds} "
        f"s, but the liveness probe allows only {liveness_seconds} s",
        "Increase failureThreshold in etcd's livenessProbe so that failureThreshold times periodSeconds is at least "
        f"{expected_seconds}. See `etcd-dr docs defragmentation`.",
    )


def _direct_endpoint(cluster: ClusterCheck, row: ListedMember) -> str:
    urls = [
        endpoint.endpoint
        for endpoint in cluster.observation.endpoints
        if (status := endpoint.latest_status) is not None and status.member_id == row.member.id and not status.via_proxy
    ]
    return min(urls, key=lambda url: url not in row.member.client_urls, default="")


def _skip_reason(
    cluster: ClusterCheck, row: ListedMember, status: MemberStatus, record: MaintenanceRecord, *, when_needed: bool
) -> str:
    if row.member.is_learner:
        return "learners cannot be defragmented"
    if not when_needed:
        return ""
    if row.observation is None or not needs_defragmentation(cluster, row.observation, status):
        return "not needed"
    last = record.last_for_member(format_etcd_id(row.member.id))
    if last is None or last.freed_bytes is None:
        return ""
    are_writes_blocked = any(alarm.kind == "NOSPACE" for alarm in active_alarms(cluster.view))
    if _is_recent(last, cluster.now) and not are_writes_blocked:
        return f"defragmented {format_time_ago(last.begun_at, now=cluster.now)}"
    previous_free_bytes = last.before_bytes - (last.in_use_bytes or 0)
    current_free_bytes = status.db_size_bytes - (status.db_in_use_bytes or 0)
    if (
        last.freed_bytes < _MIN_FREED_FRACTION * last.before_bytes
        and current_free_bytes < _RETRY_GROWTH_FACTOR * previous_free_bytes
    ):
        return f"the last defragmentation freed only {format_size(last.freed_bytes)}"
    return ""


def _is_recent(run: Defragmentation, now: datetime) -> bool:
    elapsed = time_since(run.begun_at, now=now)
    return elapsed is not None and elapsed < _COOLDOWN


def _recent_failure(record: MaintenanceRecord, now: datetime) -> DefragmentationBlocker | None:
    """Return a blocker if a defragmentation failed recently.

    Defragmenting another member could fail the same way and take it offline.
    """
    failed = next((run for run in record.defragmented if run.failure and _is_recent(run, now)), None)
    if failed is None:
        return None
    return DefragmentationBlocker(
        DefragmentationBlockReason.FAILED,
        f"defragmenting {failed.member} failed {format_time_ago(failed.begun_at, now=now)}: {failed.failure}",
        hint(
            "Automatic defragmentation is paused for one day after a failure. To retry now, fix the cause and run:",
            ShellCommand("etcd-dr members defragment"),
        ),
    )


def _find_blockers(cluster: ClusterCheck, plan: DefragmentationPlan) -> Iterator[DefragmentationBlocker]:
    """Yield the problems that block defragmentation, most fundamental first."""
    if proxies := comma_separated(endpoint.endpoint for endpoint in cluster.view.reachable if endpoint.is_proxy):
        summary = f"{proxies} is a gRPC proxy, which cannot send a request to a specific member"
        yield DefragmentationBlocker(DefragmentationBlockReason.ENDPOINT, summary, SPECIFY_MEMBERS)
    yield from _quorum_blockers(cluster, plan)
    for finding in evaluate(cluster):
        if (reason := _BLOCKING_FINDINGS.get(finding.code)) is not None:
            yield DefragmentationBlocker(
                reason, f"{finding.member}: {finding.summary}" if finding.member else finding.summary, _HEALTH_HINT
            )
    yield from _version_blockers(cluster)
    for endpoint in cluster.view.reachable:
        metrics = endpoint.http.metrics.value
        if metrics is not None and metrics.open_snapshot_streams:
            yield snapshot_blocker(f"{cluster.view.label_of(endpoint)} is sending a snapshot to a client")


def snapshot_blocker(summary: str) -> DefragmentationBlocker:
    """Return a blocker that postpones defragmentation because a snapshot is being taken.

    Starting a defragmentation would make the member unresponsive until the snapshot transfer finishes.
    """
    return DefragmentationBlocker(
        DefragmentationBlockReason.SNAPSHOT, summary, "Try again after the snapshot has finished."
    )


def _quorum_blockers(cluster: ClusterCheck, plan: DefragmentationPlan) -> Iterator[DefragmentationBlocker]:
    quorum = cluster.quorum
    voters = [row for row in cluster.view.listed if not row.member.is_learner]
    if not quorum.verdict.has_quorum or not voters:
        yield DefragmentationBlocker(
            DefragmentationBlockReason.QUORUM,
            f"cannot confirm that the cluster has quorum: {quorum.reason}",
            _HEALTH_HINT,
        )
    if unreachable := comma_separated(row.label for row in voters if row.status is None):
        yield DefragmentationBlocker(
            DefragmentationBlockReason.QUORUM,
            f"all voting members must be reachable, but there is no response from {unreachable}",
            _HEALTH_HINT,
        )
    if len(voters) < MIN_FAULT_TOLERANT_VOTERS:
        manual_commands = [ShellCommand(cluster.commands.defragment(member.endpoint)) for member in plan.due]
        yield DefragmentationBlocker(
            DefragmentationBlockReason.TOO_FEW_MEMBERS,
            "defragmentation would cause downtime because the cluster has only "
            f"{format_count(len(voters), 'voting member')}",
            hint(
                "Expand the cluster to three members, or schedule a maintenance window. During that window, take a "
                "snapshot and then defragment each member manually:",
                ShellCommand("etcd-dr snapshot save"),
                *manual_commands,
            ),
        )
    if not quorum.tolerance or quorum.agreeing < len(voters):
        yield DefragmentationBlocker(
            DefragmentationBlockReason.QUORUM,
            f"not all voting members are participating in the quorum: {quorum.reason}",
            _HEALTH_HINT,
        )
    # The leader may send a Raft snapshot to a lagging member. Before etcd 3.4.38, 3.5.23 and 3.6.5, receiving one
    # during defragmentation can corrupt the member (etcd #20650).
    committed = max((status.raft_index for _, status in cluster.view.statuses), default=0)
    for row in voters:
        if (
            row.status is not None
            and (lag := committed - row.status.raft_applied_index) >= cluster.thresholds.applied_lag_warning
        ):
            yield DefragmentationBlocker(
                DefragmentationBlockReason.QUORUM, f"{row.label} is lagging by {lag} Raft entries", _HEALTH_HINT
            )


def _version_blockers(cluster: ClusterCheck) -> Iterator[DefragmentationBlocker]:
    upgrade_hint = hint(
        "Try again after the upgrade has finished. To check its progress, run:", ShellCommand("etcd-dr upgrade status")
    )
    running = sorted({status.version for _, status in cluster.view.statuses})
    if len(running) > 1:
        yield DefragmentationBlocker(
            DefragmentationBlockReason.UPGRADE,
            f"an upgrade is in progress: the members run etcd {comma_separated(running)}",
            upgrade_hint,
        )
    for endpoint, status in cluster.view.statuses:
        versions = endpoint.http.versions.value
        cluster_minor = parse_minor(versions.cluster if versions is not None else None)
        if cluster_minor is not None and cluster_minor != parse_minor(status.version):
            cluster_version = ".".join(map(str, cluster_minor))
            yield DefragmentationBlocker(
                DefragmentationBlockReason.UPGRADE,
                f"the members run etcd {status.version}, but the cluster version is still {cluster_version}",
                upgrade_hint,
            )
    version = cluster.view.lowest_version
    if version is not None and EtcdVersion(3, 5, 0) <= version < EtcdVersion(3, 5, 6):
        yield DefragmentationBlocker(
            DefragmentationBlockReason.RELEASE,
            f"etcd {version} may apply entries twice if it crashes during defragmentation (etcd issue #14685)",
            "Upgrade to the latest 3.5 patch release first. See `etcd-dr docs upgrade-etcd`.",
        )
