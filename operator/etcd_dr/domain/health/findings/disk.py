"""Rules for the data directory, disk space, disk latency and database size.

Latency percentiles are the upper bounds of histogram buckets. Histograms accumulated since process start can be skewed
by slow writes during cluster setup. Findings based on them mention this time range, and are critical only if recent
latency is also high.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from etcd_dr.domain.cluster import MIN_FAULT_TOLERANT_VOTERS, MemberStatus
from etcd_dr.domain.findings import EvidenceValue, FindingCode, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.faults import FAULTS, describe_fault, has_only_wal, is_disk_full
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.members.cluster_view import active_alarms
from etcd_dr.domain.members.observation import EndpointObservation, Histogram, MemberMetrics
from etcd_dr.domain.nodes.etcd import COPY_DELETED_DATABASE, DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint

MEASURE_AGAIN_HINT = hint(
    "To measure the current value, monitor the cluster for a minute:", ShellCommand("etcd-dr status health --watch")
)

UNCONFIRMED = "unconfirmed"
"""The evidence key of a latency that would be a warning if it could not be a past spike."""

_MIN_WINDOW_SECONDS = 10.0  # A shorter window with few samples does not show that the latency has recovered.
_MIN_SLOW_SAMPLES = 2


@dataclass(frozen=True, slots=True)
class Latency:
    """A latency histogram and the period that it covers.

    If `window_seconds` is None, `observed` is cumulative since process startup, and `newest` covers the last few
    seconds.
    """

    observed: Histogram
    window_seconds: float | None = None
    newest: Histogram = field(default_factory=Histogram)

    @property
    def is_since_start(self) -> bool:
        return self.window_seconds is None

    def currently_exceeds(self, limit: float) -> bool:
        """Return whether latency is still above `limit`, to rule out a past spike."""
        if not self.is_since_start:
            return True
        slow = self._count_newest_above(limit)
        return slow >= _MIN_SLOW_SAMPLES and slow * 2 >= self.newest.count

    def may_be_past_spike(self, limit: float, *, min_samples: float) -> bool:
        """Return whether the samples above `limit` are neither recent nor the majority of a long history."""
        if not self.is_since_start or self._count_newest_above(limit):
            return False
        return self.observed.count < min_samples or (self.observed.quantile(0.5) or 0.0) <= limit

    def _count_newest_above(self, limit: float) -> float:
        within = max((count for bound, count in self.newest.buckets if bound <= limit), default=0.0)
        return self.newest.count - within


def measure_latency(
    check: ClusterCheck,
    endpoint: EndpointObservation,
    read: Callable[[MemberMetrics], Histogram],
    *,
    min_samples: float,
) -> Latency:
    """Return a member's recent latency histogram, using an earlier health check as the baseline.

    Falls back to the cumulative histogram since etcd started if the baseline is missing or too recent to provide enough
    samples.
    """
    metrics = endpoint.http.metrics.value
    if metrics is None:
        return Latency(Histogram())
    for taken_at, earlier in check.member_history.get(check.view.member_id(endpoint), ()):
        seconds = (check.now - taken_at).total_seconds()
        before = earlier.http.metrics.value
        if before is None or before.process_started_at != metrics.process_started_at:
            continue
        if seconds > check.thresholds.disk_window_seconds:
            continue
        recent = read(metrics).since(read(before))
        if recent.count < min_samples and seconds < _MIN_WINDOW_SECONDS:
            return Latency(read(metrics), newest=recent)
        return Latency(recent, seconds)
    return Latency(read(metrics))


_SLOW_DISK_HINT = "Give etcd a dedicated disk. To measure the disk, see `etcd-dr docs runbooks/members`."
_FIND_GROWTH_HINT = hint(
    "Find out which keys use the space in the newest snapshot:",
    ShellCommand("etcd-dr snapshot show"),
    "To free the space, see `etcd-dr docs runbooks/space`.",
)
_NETWORK_FILESYSTEMS = ("nfs", "nfs4", "cifs", "smb2", "fuseblk", "fuse", "ceph", "glusterfs")
_MEMORY_FILESYSTEMS = ("tmpfs", "ramfs")


# Allows for a few writes between the last compaction and the NOSPACE alarm.
_MAX_UNCOMPACTED_REVISIONS = 3
# If live data uses this share of the quota, compaction and defragmentation will not free enough space.
_LIVE_DATA_SHARE = 0.8


def nospace_hint(check: ClusterCheck) -> str:
    """Return the command that clears a NOSPACE alarm, followed by the reasons why the alarm may return."""
    commands = check.commands
    full_members = comma_separated(
        check.view.label_of(endpoint)
        for endpoint, status in check.view.statuses
        if _is_full_of_live_data(endpoint, status)
    )
    unreachable = comma_separated(row.label for row in check.view.listed if row.observation is None and row.has_started)
    caveat = "If the alarm returns, see `etcd-dr docs runbooks/space`."
    if full_members:
        caveat = (
            f"The history is already compacted, but live data still uses most of the quota on {full_members}. To "
            "prevent another alarm, increase --quota-backend-bytes on every member (etcd recommends at most 8 GiB). "
            f"Set the flag in {commands.settings_location}."
        )
    return hint(
        "Free space and disarm the alarm. No keys are lost. Run this command, and choose the repair method:",
        ShellCommand("etcd-dr restore"),
        f"Defragment each unreachable member ({unreachable}) as soon as it responds." if unreachable else None,
        caveat,
    )


def _defragment_command(check: ClusterCheck, endpoint: EndpointObservation) -> str:
    tolerates_failure = (check.quorum.voters or 0) >= MIN_FAULT_TOLERANT_VOTERS
    return "etcd-dr members defragment" if tolerates_failure else check.commands.defragment(endpoint.endpoint)


def _is_full_of_live_data(endpoint: EndpointObservation, status: MemberStatus) -> bool:
    quota = quota_bytes(endpoint)
    metrics = endpoint.http.metrics.value
    in_use = status.db_in_use_bytes
    compacted = (metrics.compact_revision if metrics is not None else None) or 0
    is_compacted = compacted >= 1 and status.revision - compacted <= _MAX_UNCOMPACTED_REVISIONS
    return bool(quota) and is_compacted and (in_use or 0) >= _LIVE_DATA_SHARE * (quota or 0)


@rule.member(
    FindingCode(
        "db.near_quota",
        "warning, critical",
        "The database uses at least 75% of its quota. The severity is `critical` at 85%.",
        "Delete unneeded data, compact, and defragment. See `etcd-dr docs runbooks/space`.",
    )
)
def near_quota(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    quota = quota_bytes(endpoint) or check.thresholds.assumed_quota_bytes
    ratio = status.db_size_bytes / quota if quota else 0.0
    if ratio < check.thresholds.quota_warning_ratio:
        return
    in_use = status.db_in_use_bytes
    defrag = _defragment_command(check, endpoint)
    next_step = _FIND_GROWTH_HINT
    if "NOSPACE" in {alarm.kind for alarm in active_alarms(check.view)}:
        next_step = "Follow the steps for the NOSPACE alarm (`alarm.nospace`). They free space on every member."
    elif in_use is not None and in_use < check.thresholds.fragmented_ratio * status.db_size_bytes:
        next_step = hint("Most of the database file is free space. Defragment to reclaim it:", ShellCommand(defrag))
    yield RuleMatch(
        f"the database uses {ratio:.0%} of its quota; at 100%, the cluster rejects writes",
        next_step,
        evidence={"db_size_bytes": status.db_size_bytes, "db_in_use_bytes": in_use, "quota_bytes": int(quota)},
        severity=Severity.CRITICAL if ratio >= check.thresholds.quota_critical_ratio else Severity.WARNING,
    )


@rule.member(
    FindingCode(
        "db.growing",
        "warning",
        "At the current growth rate, the database will reach its quota within four hours.",
        "Find the client that is writing the data.",
    )
)
def growing(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    horizon = check.thresholds.growth_horizon_seconds
    quota = quota_bytes(endpoint) or check.thresholds.assumed_quota_bytes
    earlier = check.oldest_within(endpoint, horizon)
    before = earlier[1].latest_status if earlier else None
    if earlier is None or before is None or not quota:
        return
    seconds = (check.now - earlier[0]).total_seconds()
    grown_bytes = status.db_size_bytes - before.db_size_bytes
    if seconds < check.thresholds.growth_min_history_seconds or grown_bytes <= 0:
        return
    seconds_until_full = (quota - status.db_size_bytes) * seconds / grown_bytes
    if seconds_until_full < horizon:
        yield RuleMatch(
            f"at the current growth rate, the database will reach its quota in "
            f"{max(0.0, seconds_until_full) / 3600:.1f} hours",
            _FIND_GROWTH_HINT,
            evidence={"grown_bytes": grown_bytes, "within_seconds": round(seconds), "quota_bytes": int(quota)},
        )


def needs_defragmentation(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> bool:
    quota = quota_bytes(endpoint) or check.thresholds.assumed_quota_bytes
    if not quota and any(alarm.kind == "NOSPACE" for alarm in active_alarms(check.view)):
        quota = status.db_size_bytes
    return check.thresholds.is_fragmented(status, quota=quota)


@rule.member(
    FindingCode(
        "db.fragmented",
        "warning",
        "Less than half of the database file is in use, and at least 100 MiB or 10% of the quota can be reclaimed.",
        "Defragment one member at a time. See `etcd-dr docs defragment`.",
    )
)
def fragmented(check: ClusterCheck, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[RuleMatch]:
    in_use = status.db_in_use_bytes
    size = status.db_size_bytes
    if in_use is None or in_use >= check.thresholds.fragmented_ratio * size:
        return  # If this file still needs defragmentation, `db.near_quota` reports it.
    if needs_defragmentation(check, endpoint, status):
        yield RuleMatch(
            f"only {in_use / size:.0%} of the database file is in use",
            hint(
                "Defragmentation blocks the member while it runs. Do not run it during a snapshot. Defragment one "
                "member at a time, and the leader last:",
                ShellCommand(_defragment_command(check, endpoint)),
            ),
            evidence={"db_size_bytes": size, "db_in_use_bytes": in_use},
        )


@rule.member(
    FindingCode(
        "disk.slow_fsync",
        "info, warning, critical",
        "The 99th percentile of WAL fsync latency exceeds 10 ms. The severity is `warning` above 0.5 s and "
        "`critical` above 1 s.",
        "Give etcd a dedicated disk.",
        may_be_transient=True,
    )
)
def slow_fsync(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    return _evaluate_fsync(check, endpoint)


@rule.member(
    FindingCode(
        "disk.slow_commit",
        "info, warning",
        "The 99th percentile of backend commit latency exceeds 25 ms. The severity is `warning` above 0.25 s.",
        "Give etcd a dedicated disk.",
        may_be_transient=True,
    )
)
def slow_commit(check: ClusterCheck, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[RuleMatch]:
    """Report slow backend commits.

    This finding is suppressed if the same disk has a WAL fsync finding of equal or higher severity.
    """
    limits = (check.thresholds.commit_advice_seconds, check.thresholds.commit_warning_seconds, float("inf"))
    fsync_rank = max((match.severity.rank for match in _evaluate_fsync(check, endpoint) if match.severity), default=0)
    for match in _evaluate_latency(check, endpoint, "backend commit", limits, lambda metrics: metrics.backend_commit):
        if match.severity is not None and match.severity.rank > fsync_rank:
            yield match


def _evaluate_fsync(check: ClusterCheck, endpoint: EndpointObservation) -> Iterator[RuleMatch]:
    thresholds = check.thresholds
    limits = (thresholds.fsync_advice_seconds, thresholds.fsync_warning_seconds, thresholds.fsync_critical_seconds)
    return _evaluate_latency(check, endpoint, "WAL fsync", limits, lambda metrics: metrics.wal_fsync)


_MEDIAN_SAMPLE_SHARE = 0.2  # The median needs only this share of the samples that the 99th percentile needs.


def _evaluate_latency(
    check: ClusterCheck,
    endpoint: EndpointObservation,
    operation: str,
    limits: tuple[float, float, float],
    read: Callable[[MemberMetrics], Histogram],
) -> Iterator[RuleMatch]:
    min_samples = check.thresholds.disk_min_samples
    measurement = measure_latency(check, endpoint, read, min_samples=min_samples)
    advice, warning, critical = limits
    count = measurement.observed.count
    p99 = measurement.observed.quantile(0.99)
    # A very slow disk produces too few samples for a meaningful 99th percentile, so fall back to the median.
    has_few_samples = count < min_samples
    percentile = measurement.observed.quantile(0.5 if has_few_samples else 0.99)
    threshold = warning if has_few_samples else advice
    if p99 is None or percentile is None or count < min_samples * _MEDIAN_SAMPLE_SHARE or percentile <= threshold:
        return

    is_critical = percentile > critical and measurement.currently_exceeds(critical)
    is_slow = percentile > warning and not measurement.may_be_past_spike(warning, min_samples=min_samples)
    if is_critical:
        severity = Severity.CRITICAL
    elif is_slow:
        severity = Severity.WARNING
    else:
        severity = Severity.INFO

    summary = f"the p99 {operation} latency is up to {p99 * 1000:.0f} ms"
    if measurement.is_since_start:
        summary = f"the p99 {operation} latency was up to {p99 * 1000:.0f} ms, measured since etcd started"
        if is_critical:
            summary += ", and is still that high"
    evidence: dict[str, EvidenceValue] = {
        "p99_at_most_seconds": p99,
        "samples": count,
        "window_seconds": measurement.window_seconds,
        "advice_seconds": advice,
    }
    if percentile > warning and severity is Severity.INFO:
        evidence[UNCONFIRMED] = True
    yield RuleMatch(
        summary,
        MEASURE_AGAIN_HINT if measurement.is_since_start and not is_critical else _SLOW_DISK_HINT,
        evidence=evidence,
        severity=severity,
    )


@rule.host(
    FindingCode(
        "data.not_mounted",
        "critical",
        "After a reboot, a member waits for the other members or starts with empty data.",
        "The member's data is on an unmounted disk. Mount the disk first. Do not restore a snapshot or remove a "
        "member. If the mount fails, check that the disk is attached with `lsblk -f` and `dmesg`.",
        "The entries in /etc/fstab, compared with the mounted file systems. This check runs only if the data "
        "directory is empty or newly initialized.",
    )
)
def data_not_mounted(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    """Report a node whose etcd disk is not mounted.

    The suggested fix restarts etcd, which would otherwise keep using the directory underneath the new mount. The
    restart uses `--no-block`, because the systemd unit does not become active until the cluster has quorum.
    """
    missing = node.missing_disk
    if missing is None:
        return
    mount = f"mount {missing.mount_point}"
    if restart := observation.commands.restart_on_node_command(node):
        mount += f" && {restart}"
    yield RuleMatch(
        f"{missing}; etcd's data is on the unmounted disk",
        hint(
            "Do not restore a snapshot or remove a member until the disk is mounted. Mount the disk so that etcd "
            "can start with its data:",
            ShellCommand(node.command(mount)),
        ),
        evidence={"mount_point": missing.mount_point},
    )


_MISSING, _DAMAGED = FAULTS[Cause.FILES_GONE].codes


@rule.host(_MISSING)
def data_missing(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    data = node.data
    if data is None or not (data.is_empty or data.is_unused):
        return
    problem = "is empty" if data.exists else "does not exist"
    if data.is_unused:
        problem = "contains only newly initialized files"
    if node.is_running:
        yield _deleted_while_running(node, data, problem=problem)
        return
    moved = comma_separated(data.moved_manually)
    moved_by_recovery = comma_separated(data.moved_by_recoveries)
    first_step = ""
    if moved:
        problem += f"; member data was found in {moved}"
        first_step = hint(
            f"First inspect the data in {moved}. To see how to move the data back, run:",
            ShellCommand("etcd-dr recover assess"),
        )
    if moved_by_recovery:
        problem += f"; a recovery moved the previous data to {moved_by_recovery}"
    other_node_has_data = any(
        other.data is not None and not (other.data.is_empty or other.data.is_unused) for other in observation.nodes
    )
    yield RuleMatch(
        f"the data directory {data.directory} {problem}",
        hint(
            first_step,
            "Check that the disk is mounted and that the path is correct:",
            ShellCommand(node.command(f"findmnt -T {shlex.quote(data.directory)}")),
            "At least one other node still has data. If this node's data is permanently lost, plan a recovery:"
            if other_node_has_data
            else "If the data is permanently lost, plan a restore from a snapshot:",
            ShellCommand("etcd-dr restore"),
        ),
        evidence={"set_aside": comma_separated(data.set_aside) or None},
    )


@rule.host(_DAMAGED)
def data_damaged(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    data = node.data
    if data is None or not data.damage:
        return
    if node.is_running and not data.is_complete:
        yield _deleted_while_running(node, data, problem=f"is damaged ({data.damage})")
        return
    next_step = hint(
        "etcd cannot start from this directory. Do not move any files manually. Plan a recovery, which moves the "
        "directory aside and replaces it:",
        ShellCommand("etcd-dr restore"),
    )
    if has_only_wal(data) and not observation.has_quorum:
        next_step = hint(
            "Start etcd on this node first. The database is missing, but etcd may be able to rebuild it from the "
            "WAL at startup. If etcd exits again, plan a recovery:",
            ShellCommand("etcd-dr restore"),
        )
    yield RuleMatch(f"the data directory {data.directory} is damaged: {data.damage}", next_step)


def _deleted_while_running(node: NodeReport, data: DataState, *, problem: str) -> RuleMatch:
    url = next(iter(node.etcd.urls("advertise-client-urls")), "URL") if node.etcd is not None else "URL"
    directories = f"{data.directory}/member/snap {data.directory}/member/wal"
    mkdir_command = node.command(f"mkdir -p {directories}")
    copy_command = node.command(COPY_DELETED_DATABASE)
    return RuleMatch(
        *describe_fault(
            Cause.FILES_GONE,
            directory=data.directory,
            said=problem,
            make=mkdir_command,
            copy=copy_command,
            url=url,
            node=node.name,
        ),
        evidence={"set_aside": comma_separated(data.set_aside) or None},
    )


@rule.host(
    FindingCode(
        "data.owner",
        "warning, critical",
        'etcd reports "permission denied" after a restore.',
        "Change the owner of all files in the data directory to the user that etcd runs as.",
        "The owners of the data directory and its contents, and the user of the etcd process.",
    ),
    FindingCode(
        "data.mode",
        "warning",
        "etcd logs a warning about the permissions of its data directory.",
        "Set the mode to 0700. A user who can read the directory can read every Secret in the cluster.",
        "The mode of the data directory.",
    ),
)
def data_permissions(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if not node.data_paths:
        return
    root, *contents = node.data_paths
    inner_owners = {path.owner for path in contents}
    other_owners = comma_separated(sorted(inner_owners - {root.owner}))
    if other_owners:
        yield RuleMatch(
            f"{root.path} is owned by UID {root.owner}, but contains files owned by UID {other_owners}",
            hint(
                "etcd cannot open files that were copied or restored as another user. Change their owner to the "
                "user that etcd runs as:",
                ShellCommand(node.command(f"chown -R {root.owner}:{root.group} {shlex.quote(root.path)}")),
            ),
            evidence={"owner": root.owner, "inside": other_owners},
            code="data.owner",
            severity=Severity.WARNING if node.is_running else Severity.CRITICAL,
        )
    elif node.process_uid is not None and node.process_uid not in (0, root.owner):
        yield RuleMatch(
            f"etcd runs as UID {node.process_uid}, but {root.path} is owned by UID {root.owner}",
            hint(
                "etcd will not be able to write to the directory after its next restart. Change the owner:",
                ShellCommand(node.command(f"chown -R {node.process_uid} {shlex.quote(root.path)}")),
            ),
            code="data.owner",
        )
    if root.mode & 0o077:
        yield RuleMatch(
            f"{root.path} has mode {root.mode:04o}, so other users may be able to read every Secret in it",
            hint(
                "etcd expects mode 0700 and logs a warning otherwise. Restrict the permissions:",
                ShellCommand(node.command(f"chmod 700 {shlex.quote(root.path)}")),
            ),
            code="data.mode",
        )


@rule.host(*FAULTS[Cause.DISK_FULL].codes)
def disk_space(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    disk = node.disk
    data = node.data
    if disk is None or data is None:
        return
    free = disk.free_bytes
    total = disk.total_bytes
    free_inodes = disk.free_inodes
    total_inodes = disk.total_inodes
    database = data.database_bytes or 0
    is_out_of_space = is_disk_full(free_bytes=free, free_inodes=None)
    is_out_of_inodes = is_disk_full(free_bytes=None, free_inodes=free_inodes)
    if total and (is_out_of_space or free < min(total * 0.05, 4 * max(256 << 20, 2 * database))):
        mount_point = f"$(findmnt -no TARGET -T {shlex.quote(data.directory)})"
        inspect_command = node.command(f"du -xh --max-depth 2 {mount_point} | sort -h | tail")
        free_space = f"{free >> 20} MiB of {total >> 20} MiB"
        yield RuleMatch(
            *describe_fault(Cause.DISK_FULL, free=free_space, directory=data.directory, look=inspect_command),
            evidence={"free_bytes": free, "total_bytes": total, "database_bytes": database},
            code="disk.full",
            severity=Severity.CRITICAL if is_out_of_space else Severity.WARNING,
        )
    if free_inodes is not None and total_inodes and free_inodes < total_inodes * 0.01:
        yield RuleMatch(
            f"only {free_inodes} of {total_inodes} inodes are free on the file system of {data.directory}",
            hint(
                "etcd cannot create files without free inodes. Find out what is using the inodes. To show the inode "
                "usage, run:",
                ShellCommand(node.command(f"df -i {shlex.quote(data.directory)}")),
            ),
            evidence={"free_inodes": free_inodes, "total_inodes": total_inodes},
            code="disk.inodes",
            severity=Severity.CRITICAL if is_out_of_inodes else Severity.WARNING,
        )


@rule.host(
    FindingCode(
        "disk.kind",
        "warning, critical",
        "Leader elections are frequent, or data is missing after a reboot.",
        "Use a local disk. Do not use NFS or tmpfs in production.",
        "The file system type of the data directory.",
    )
)
def unsuitable_filesystem(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    disk = node.disk
    data = node.data
    if disk is not None and data is not None and disk.filesystem in (*_NETWORK_FILESYSTEMS, *_MEMORY_FILESYSTEMS):
        is_volatile = disk.filesystem in _MEMORY_FILESYSTEMS
        yield RuleMatch(
            f"{data.directory} is on a file system of type {disk.filesystem}"
            + (", so a reboot deletes its data" if is_volatile else ""),
            hint(
                "Give etcd a dedicated local disk with durable storage. To show the current mount, run:",
                ShellCommand(node.command(f"findmnt -T {shlex.quote(data.directory)}")),
            ),
            severity=Severity.CRITICAL if is_volatile else Severity.WARNING,
        )
