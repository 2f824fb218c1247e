"""Which members are defragmented, in which order, and what forbids it just now.

- A member answers nothing while it is defragmented. So every voter must answer and be up to date, and the others must
  hold the quorum without it. The leader comes last.
- `needs_defragmentation` decides whether it is needed, as it does for the finding `db.fragmented`.
- What is done only when needed cannot go on for ever: a member once a day at most, none for a day after a failure, and
  where it brought next to nothing not before much more of the file is free. The daily limit for a member does not apply
  while the NOSPACE alarm blocks writes.
- What other processes do, and the room on a disk, is asked for by workflows/upkeep/defragment.py.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.cluster import FEWEST_WITH_TOLERANCE, EtcdVersion, MemberStatus, id_text
from etcd_dr.domain.defragmentation import Defragmentation, UpkeepRecord
from etcd_dr.domain.health.findings.disk import needs_defragmentation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.findings.rule import ClusterRound, listing
from etcd_dr.domain.members.cluster_view import ListedMember, raised_alarms
from etcd_dr.domain.nodes.probes import cautious_defragmentation_seconds
from etcd_dr.domain.nodes.releases import minor_of
from etcd_dr.domain.text import ago, count, size, time_since
from etcd_dr.domain.upkeep.alarm import SpaceAlarm, find_space_alarm
from etcd_dr.hints import ShellCommand, hint

_REST = timedelta(days=1)
_WORTH_SHARE = 0.1  # of the file
_MUCH_MORE = 1.5
_ROOM_TO_WRITE = 256 << 20  # four files of the WAL
SPECIFY_MEMBERS = (
    "Use --endpoints URL,URL,URL to specify the client URL of each member instead of a proxy or load balancer."
)
_SEE_HEALTH = hint("Check the cluster:", ShellCommand("etcd-dr health"))


class Reason(StrEnum):
    """Why no member is defragmented just now."""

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
        """Whether it is often over within a minute or two."""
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
    """`skipped` says why it is left out; empty: it is defragmented."""

    member: str
    member_id: int
    endpoint: str
    is_leader: bool
    db_size_bytes: int
    db_in_use_bytes: int | None
    skipped: str = ""


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The free disk space on a member's node, and how long its liveness probe may fail. None means unknown, or no probe."""

    free_bytes: int | None = None
    liveness_seconds: int | None = None


@dataclass(frozen=True, slots=True)
class UpkeepPlan:
    """The members that answer, in their order. With an `obstacle` none of them is defragmented."""

    members: tuple[PlannedMember, ...]
    obstacle: Obstacle | None = None
    free_bytes: int | None = None
    """On the disk of the member that is next; None: not known."""
    alarm: SpaceAlarm | None = None

    @property
    def due(self) -> tuple[PlannedMember, ...]:
        return tuple(each for each in self.members if not each.skipped)


def plan_upkeep(
    seen: ClusterRound, record: UpkeepRecord, *, when_needed: bool, finished: Container[int] = ()
) -> UpkeepPlan:
    """Return what is to be done as the members are now. Without `when_needed` every voter is due, but those that are `finished`."""
    members = [
        PlannedMember(
            member=row.label,
            member_id=row.member.id,
            endpoint=_own_endpoint(seen, row),
            is_leader=status.is_leader,
            db_size_bytes=status.db_size_bytes,
            db_in_use_bytes=status.db_in_use_bytes,
            skipped="done"
            if row.member.id in finished
            else _why_skipped(seen, row, status, record, when_needed=when_needed),
        )
        for row in seen.view.listed
        if (status := row.status) is not None
    ]
    plan = UpkeepPlan(tuple(sorted(members, key=lambda each: (each.is_leader, each.member))))
    plan = replace(plan, alarm=find_space_alarm(seen, due_ids={member.member_id for member in plan.due}))
    if members and not plan.due:
        return plan
    obstacle = next(_obstacles(seen, plan), None)
    return replace(plan, obstacle=obstacle or (_recent_failure(record, seen.now) if when_needed else None))


def lack_of_room(member: PlannedMember, *, free_bytes: int | None) -> Obstacle | None:
    """etcd writes what is in use into a new file beside the old one, and goes on writing its log (backend.go, defrag)."""
    needed = (member.db_in_use_bytes or member.db_size_bytes) + _ROOM_TO_WRITE
    if free_bytes is None or free_bytes >= needed:
        return None
    return Obstacle(
        Reason.DISK,
        f"not enough disk space on {member.member}: {size(free_bytes)} is free, but the new database file and the "
        f"WAL need {size(needed)}",
        hint(
            "Free disk space on that node. Do not delete etcd's files. To check the disk usage, run:",
            ShellCommand("etcd-dr doctor"),
        ),
    )


def short_liveness_probe(member: PlannedMember, *, liveness_seconds: int | None) -> Obstacle | None:
    """Return an obstacle if the kubelet might restart the member: /livez and /health block during a defragmentation."""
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


def _own_endpoint(seen: ClusterRound, row: ListedMember) -> str:
    """Return a URL at which the member responded, preferably one that it advertises. Empty if there is only a proxy."""
    urls = [
        endpoint.endpoint
        for endpoint in seen.observation.endpoints
        if (status := endpoint.latest_status) is not None and status.member_id == row.member.id and not status.via_proxy
    ]
    return min(urls, key=lambda url: url not in row.member.client_urls, default="")


def _why_skipped(
    seen: ClusterRound, row: ListedMember, status: MemberStatus, record: UpkeepRecord, *, when_needed: bool
) -> str:
    if row.member.is_learner:
        return "learners cannot be defragmented"
    if not when_needed:
        return ""
    if row.seen is None or not needs_defragmentation(seen, row.seen, status):
        return "not needed"
    last = record.last_of(id_text(row.member.id))
    if last is None or last.freed_bytes is None:
        return ""
    are_writes_blocked = any(alarm.kind == "NOSPACE" for alarm in raised_alarms(seen.view))
    if _is_recent(last, seen.now) and not are_writes_blocked:
        return f"defragmented {ago(last.begun_at, now=seen.now)}"
    free_then = last.before_bytes - (last.in_use_bytes or 0)
    free_now = status.db_size_bytes - (status.db_in_use_bytes or 0)
    if last.freed_bytes < _WORTH_SHARE * last.before_bytes and free_now < _MUCH_MORE * free_then:
        return f"the last defragmentation freed only {size(last.freed_bytes)}"
    return ""


def _is_recent(done: Defragmentation, now: datetime) -> bool:
    since = time_since(done.begun_at, now=now)
    return since is not None and since < _REST


def _recent_failure(record: UpkeepRecord, now: datetime) -> Obstacle | None:
    """What brought one member down would do the same to the next."""
    failed = next((each for each in record.defragmented if each.failure and _is_recent(each, now)), None)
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


def _obstacles(seen: ClusterRound, plan: UpkeepPlan) -> Iterator[Obstacle]:
    """Yield what forbids it, what explains most first."""
    if proxies := listing(endpoint.endpoint for endpoint in seen.view.answering if endpoint.is_proxy):
        summary = f"{proxies} is a gRPC proxy, which cannot send a request to a specific member"
        yield Obstacle(Reason.ENDPOINT, summary, SPECIFY_MEMBERS)
    yield from _of_quorum(seen, plan)
    for finding in evaluate(seen):
        if (reason := _FORBIDDING_FINDINGS.get(finding.code)) is not None:
            yield Obstacle(
                reason, f"{finding.member}: {finding.summary}" if finding.member else finding.summary, _SEE_HEALTH
            )
    yield from _of_versions(seen)
    for endpoint in seen.view.answering:
        metrics = endpoint.http.metrics.value
        if metrics is not None and metrics.open_snapshot_streams:
            yield snapshot_under_way(f"{seen.view.label_of(endpoint)} is sending a snapshot to a client")


def snapshot_under_way(summary: str) -> Obstacle:
    """A member that is defragmented while it sends a snapshot stands still until the stream has ended."""
    return Obstacle(Reason.SNAPSHOT, summary, "Try again after the snapshot has finished.")


def _of_quorum(seen: ClusterRound, plan: UpkeepPlan) -> Iterator[Obstacle]:
    quorum = seen.quorum
    voters = [row for row in seen.view.listed if not row.member.is_learner]
    if not quorum.verdict.is_held or not voters:
        yield Obstacle(Reason.QUORUM, f"cannot confirm that the cluster has quorum: {quorum.reason}", _SEE_HEALTH)
    if silent := listing(row.label for row in voters if row.status is None):
        yield Obstacle(
            Reason.QUORUM, f"all voting members must be reachable, but there is no response from {silent}", _SEE_HEALTH
        )
    if len(voters) < FEWEST_WITH_TOLERANCE:
        manual_commands = [ShellCommand(seen.commands.defragment(each.endpoint)) for each in plan.due]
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
    # One that is far behind may be sent the leader's database, and before 3.4.38, 3.5.23 and 3.6.5 that can corrupt a
    # member which is being defragmented (etcd #20650).
    committed = max((status.raft_index for _, status in seen.view.statuses), default=0)
    for row in voters:
        if (
            row.status is not None
            and (lag := committed - row.status.raft_applied_index) >= seen.thresholds.applied_lag_warning
        ):
            yield Obstacle(Reason.QUORUM, f"{row.label} is lagging by {lag} Raft entries", _SEE_HEALTH)


def _of_versions(seen: ClusterRound) -> Iterator[Obstacle]:
    see = hint(
        "Try again after the upgrade has finished. To check its progress, run:", ShellCommand("etcd-dr upgrade status")
    )
    running = sorted({status.version for _, status in seen.view.statuses})
    if len(running) > 1:
        yield Obstacle(Reason.UPGRADE, f"an upgrade is in progress: the members run etcd {listing(running)}", see)
    for endpoint, status in seen.view.statuses:
        told = endpoint.http.versions.value
        agreed = minor_of(told.cluster if told is not None else None)
        if agreed is not None and agreed != minor_of(status.version):
            goes_by = ".".join(map(str, agreed))
            yield Obstacle(
                Reason.UPGRADE,
                f"the members run etcd {status.version}, but the cluster version is still {goes_by}",
                see,
            )
    version = seen.view.lowest_version
    if version is not None and EtcdVersion(3, 5, 0) <= version < EtcdVersion(3, 5, 6):
        yield Obstacle(
            Reason.RELEASE,
            f"etcd {version} may apply entries twice if it crashes during defragmentation (etcd issue #14685)",
            "Upgrade to the latest 3.5 patch release first. See `etcd-dr docs upgrade-etcd`.",
        )
