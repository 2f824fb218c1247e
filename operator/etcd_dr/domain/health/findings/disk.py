"""Rules on the disk: the data directory, the room under it, how fast it writes, and how large the database is.

- A percentile is the upper bound of its bucket. Of too few observations it is none, but a disk that is slow half of the
  times has few, and is found by that half.
- What counts of a histogram is what was observed since an earlier reading of the same process (`latency`, for messages
  between members too). Without one, or with one of a moment ago and too few observations since, everything since the
  start is judged. A few slow ones while a cluster was set up weigh heavily in that: so it is said to be of that time,
  and is critical only where the few that are new are as slow.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from etcd_dr.domain.cluster import FEWEST_WITH_TOLERANCE, MemberStatus
from etcd_dr.domain.findings import Code, Severity
from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
from etcd_dr.domain.health.faults import FAULTS, has_only_its_log, is_full, told
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.members.cluster_view import raised_alarms
from etcd_dr.domain.members.observation import EndpointObservation, Histogram, MemberMetrics
from etcd_dr.domain.nodes.disk_space import shortages
from etcd_dr.domain.nodes.etcd import COPY_HELD_OPEN, DataState
from etcd_dr.domain.nodes.platforms import talosctl
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.talos import DATA_DIRECTORY, TalosReport
from etcd_dr.hints import ShellCommand, hint

HOW_IT_IS_NOW = hint(
    "To measure the current value, monitor the cluster for a minute:", ShellCommand("etcd-dr health --watch")
)
"""What to do first about something that was counted since the start."""

_MOMENT_SECONDS = 10.0  # two readings so close to each other clear nothing by showing little
_LEAST_AS_SLOW = 2


@dataclass(frozen=True, slots=True)
class Latency:
    """What can be judged. `window_seconds` None: since the process' start; `newest` then is what came
    in the last moment."""

    observed: Histogram
    window_seconds: float | None = None
    newest: Histogram = field(default_factory=Histogram)

    @property
    def is_since_start(self) -> bool:
        return self.window_seconds is None

    def is_now_over(self, limit: float) -> bool:
        """Tell whether a percentile over this limit says how it is now, and not only how it was at some time."""
        if not self.is_since_start:
            return True
        within = max((count for bound, count in self.newest.buckets if bound <= limit), default=0.0)
        slow = self.newest.count - within
        return slow >= _LEAST_AS_SLOW and slow * 2 >= self.newest.count


def latency(
    seen: ClusterRound,
    endpoint: EndpointObservation,
    read: Callable[[MemberMetrics], Histogram],
    *,
    min_samples: float,
) -> Latency:
    """Return what one histogram of a member says of late, or since its start; nothing observed where
    it has no metrics."""
    metrics = endpoint.http.metrics.value
    if metrics is None:
        return Latency(Histogram())
    for taken_at, answer in seen.past.get(seen.view.member_id(endpoint), ()):
        seconds = (seen.now - taken_at).total_seconds()
        before = answer.http.metrics.value
        if before is None or before.process_started_at != metrics.process_started_at:
            continue
        if seconds > seen.thresholds.disk_window_seconds:
            continue
        recent = read(metrics).since(read(before))
        if recent.count < min_samples and seconds < _MOMENT_SECONDS:
            return Latency(read(metrics), newest=recent)
        return Latency(recent, seconds)
    return Latency(read(metrics))


_FIND_GROWTH = hint(
    "To find out which keys are growing, take a snapshot and count its keys by prefix:",
    ShellCommand("etcd-dr snapshot save"),
)
_OVER_NETWORK = ("nfs", "nfs4", "cifs", "smb2", "fuseblk", "fuse", "ceph", "glusterfs")
_IN_MEMORY = ("tmpfs", "ramfs")
_ROOM_TO_WRITE = 256 << 20  # four files of the WAL


_FEW_REVISIONS = 3  # written between the last compaction and the alarm
_ALIVE_SHARE = 0.8  # of the quota: what compacting and defragmenting leave is too much for it


def make_room(seen: ClusterRound) -> str:
    """Return the next step against the alarm NOSPACE: commands in the order in which they help, then caveats.

    - A member whose file is still above its quota raises the alarm again at the next write. So old revisions go first,
      then each member's free pages, the leader's last, and the alarm after that.
    - kube-apiserver, which compacts every five minutes, cannot do it now: it begins with a write (k8s.io/apiserver,
      storage/etcd3/compact.go). Nothing was written since the alarm, so whoever watches has seen the newest revision.
    """
    commands = seen.commands
    statuses = seen.view.statuses
    members = sorted(statuses, key=lambda each: each[1].is_leader)
    first = next((endpoint for endpoint, status in members if not status.is_learner), members[0][0]).endpoint
    revision = max(status.revision for _, status in statuses)
    raise_quota = (
        "increase --quota-backend-bytes on every member (etcd recommends at most 8 GiB). Set the flag in "
        f"{commands.settings}"
    )
    alive = next((seen.view.label_of(endpoint) for endpoint, status in members if _is_alive(endpoint, status)), "")
    silent = listing(row.label for row in seen.view.listed if row.seen is None and row.has_started)
    sentences = (
        (
            alive,
            (
                f"The history is already compacted, but live data still uses most of the quota on {alive}. To "
                f"prevent another alarm, delete unneeded data, or {raise_quota}."
            ),
        ),
        (
            commands.compacts,
            (
                "Compact manually, because kube-apiserver cannot compact while the alarm is active. Compaction "
                "removes only overwritten and deleted data."
            ),
        ),
        (
            not commands.compacts,
            (
                "After you disarm the alarm, kube-apiserver compacts the history within five minutes. Wait for "
                "the compaction, then defragment again. To include these steps in `etcd-dr recover plan`, add "
                "the etcd certificates to the configuration."
            ),
        ),
        (silent, f"Defragment each unreachable member ({silent}) as soon as it responds."),
        (not alive, f"If the alarm returns, the data itself is too large. Delete some data, or {raise_quota}."),
    )
    said = [sentence for holds, sentence in sentences if holds]
    defragment = [commands.defragment(endpoint.endpoint) for endpoint, _ in members]
    compact = [commands.compact(first, revision)] if commands.compacts else []
    steps = ["etcd-dr snapshot save", *compact, *defragment, commands.etcdctl(first, "alarm", "disarm")]
    return hint("Run these commands in order:", *map(ShellCommand, steps), *said)


def _defragment(seen: ClusterRound, endpoint: EndpointObservation) -> str:
    """Return the command that defragments: ours, unless the cluster is too small for it."""
    has_one_to_spare = (seen.quorum.voters or 0) >= FEWEST_WITH_TOLERANCE
    return "etcd-dr members defragment" if has_one_to_spare else seen.commands.defragment(endpoint.endpoint)


def _is_alive(endpoint: EndpointObservation, status: MemberStatus) -> bool:
    """Whether the history was compacted up to now, and most of the quota is in use all the same."""
    quota = quota_bytes(endpoint)
    metrics = endpoint.http.metrics.value
    in_use = status.db_in_use_bytes
    compacted = (metrics.compact_revision if metrics is not None else None) or 0
    is_compacted = compacted >= 1 and status.revision - compacted <= _FEW_REVISIONS
    return bool(quota) and is_compacted and (in_use or 0) >= _ALIVE_SHARE * (quota or 0)


@rule.member(
    Code(
        "db.near_quota",
        "warning, critical",
        "The database uses at least 75% of its quota. The severity is `critical` at 85%.",
        "Delete unneeded data, compact, and defragment. See `etcd-dr docs runbooks/space`.",
    )
)
def near_quota(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    quota = quota_bytes(endpoint) or seen.thresholds.assumed_quota_bytes
    ratio = status.db_size_bytes / quota if quota else 0.0
    if ratio < seen.thresholds.quota_warning_ratio:
        return
    in_use = status.db_in_use_bytes
    defrag = _defragment(seen, endpoint)
    next_step = hint(
        _FIND_GROWTH,
        "Delete unneeded data and compact, or increase --quota-backend-bytes. Then defragment:",
        ShellCommand(defrag),
    )
    if "NOSPACE" in {alarm.kind for alarm in raised_alarms(seen.view)}:
        next_step = "Follow the steps for the NOSPACE alarm (`alarm.nospace`). They free space on every member."
    elif in_use is not None and in_use < seen.thresholds.fragmented_ratio * status.db_size_bytes:
        next_step = hint("Most of the database file is free space. Defragment to reclaim it:", ShellCommand(defrag))
    elif seen.commands.compacts and not seen.commands.has_kubelet:
        next_step = hint(
            _FIND_GROWTH,
            "Delete unneeded data, or increase --quota-backend-bytes. If this cluster backs Kubernetes, "
            "kube-apiserver compacts the history every five minutes. To reclaim space immediately, compact and "
            "defragment:",
            ShellCommand(seen.commands.compact(endpoint.endpoint, status.revision)),
            ShellCommand(defrag),
        )
    yield Found(
        f"the database uses {ratio:.0%} of its quota; at 100%, the cluster rejects writes",
        next_step,
        evidence={"db_size_bytes": status.db_size_bytes, "db_in_use_bytes": in_use, "quota_bytes": int(quota)},
        severity=Severity.CRITICAL if ratio >= seen.thresholds.quota_critical_ratio else Severity.WARNING,
    )


@rule.member(
    Code(
        "db.growing",
        "warning",
        "At the current growth rate, the database will reach its quota within four hours.",
        "Find the client that is writing the data.",
    )
)
def growing(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    horizon = seen.thresholds.growth_horizon_seconds
    quota = quota_bytes(endpoint) or seen.thresholds.assumed_quota_bytes
    earlier = seen.oldest_within(endpoint, horizon)
    before = earlier[1].latest_status if earlier else None
    if earlier is None or before is None or not quota:
        return
    seconds = (seen.now - earlier[0]).total_seconds()
    grown = status.db_size_bytes - before.db_size_bytes
    if seconds < seen.thresholds.growth_min_history_seconds or grown <= 0:
        return
    left_seconds = (quota - status.db_size_bytes) * seconds / grown
    if left_seconds < horizon:
        yield Found(
            f"at the current growth rate, the database will reach its quota in {max(0.0, left_seconds) / 3600:.1f} "
            "hours",
            hint(
                "Find the client that is writing the data before etcd starts to reject writes.",
                _FIND_GROWTH,
                "To check the database size, run:",
                ShellCommand(seen.commands.etcdctl(endpoint.endpoint, "endpoint", "status", "-w", "table")),
            ),
            evidence={"grown_bytes": grown, "within_seconds": round(seconds), "quota_bytes": int(quota)},
        )


def needs_defragmentation(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> bool:
    """Return whether a member is fragmented. If the quota is unknown, a NOSPACE alarm shows that the file has reached it."""
    quota = quota_bytes(endpoint) or seen.thresholds.assumed_quota_bytes
    if not quota and any(alarm.kind == "NOSPACE" for alarm in raised_alarms(seen.view)):
        quota = status.db_size_bytes
    return seen.thresholds.is_fragmented(status, quota=quota)


@rule.member(
    Code(
        "db.fragmented",
        "warning",
        "Less than half of the database file is in use, and at least 100 MiB or 10% of the quota can be reclaimed.",
        "Defragment one member at a time. See `etcd-dr docs defragment`.",
    )
)
def fragmented(seen: ClusterRound, endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    in_use = status.db_in_use_bytes
    size = status.db_size_bytes
    if in_use is None or in_use >= seen.thresholds.fragmented_ratio * size:
        return  # if such a file needs defragmentation, db.near_quota reports it
    if needs_defragmentation(seen, endpoint, status):
        yield Found(
            f"only {in_use / size:.0%} of the database file is in use",
            hint(
                "Defragmentation blocks the member while it runs. Do not run it during a snapshot. Defragment one "
                "member at a time, and the leader last:",
                ShellCommand(_defragment(seen, endpoint)),
            ),
            evidence={"db_size_bytes": size, "db_in_use_bytes": in_use},
        )


@rule.member(
    Code(
        "disk.slow_fsync",
        "info, warning, critical",
        "The 99th percentile of WAL fsync latency exceeds 10 ms. The severity is `warning` above 0.5 s and "
        "`critical` above 1 s.",
        "Give etcd a dedicated disk.",
        may_pass=True,
    )
)
def slow_fsync(seen: ClusterRound, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[Found]:
    return _fsync(seen, endpoint)


@rule.member(
    Code(
        "disk.slow_commit",
        "info, warning",
        "The 99th percentile of backend commit latency exceeds 25 ms. The severity is `warning` above 0.25 s.",
        "Give etcd a dedicated disk.",
        may_pass=True,
    )
)
def slow_commit(seen: ClusterRound, endpoint: EndpointObservation, _: MemberStatus) -> Iterator[Found]:
    """Only where that says more than the log, which lies on the same disk."""
    limits = (seen.thresholds.commit_advice_seconds, seen.thresholds.commit_warning_seconds, float("inf"))
    said = max((found.severity.rank for found in _fsync(seen, endpoint) if found.severity), default=0)
    for found in _latency(seen, endpoint, "backend commit", limits, lambda metrics: metrics.backend_commit):
        if found.severity is not None and found.severity.rank > said:
            yield found


def _fsync(seen: ClusterRound, endpoint: EndpointObservation) -> Iterator[Found]:
    t = seen.thresholds
    limits = (t.fsync_advice_seconds, t.fsync_warning_seconds, t.fsync_critical_seconds)
    return _latency(seen, endpoint, "WAL fsync", limits, lambda metrics: metrics.wal_fsync)


_SHARE_FOR_HALF = 0.2  # of the observations that a percentile needs


def _latency(
    seen: ClusterRound,
    endpoint: EndpointObservation,
    what: str,
    limits: tuple[float, float, float],
    read: Callable[[MemberMetrics], Histogram],
) -> Iterator[Found]:
    least = seen.thresholds.disk_min_samples
    found = latency(seen, endpoint, read, min_samples=least)
    (advice, warning, critical) = limits
    count = found.observed.count
    p99 = found.observed.quantile(0.99)
    are_few = count < least
    judged = found.observed.quantile(0.5 if are_few else 0.99)
    if p99 is None or judged is None or count < least * _SHARE_FOR_HALF or judged <= (warning if are_few else advice):
        return
    is_critical = judged > critical and found.is_now_over(critical)
    said = f"the p99 {what} latency is up to {p99 * 1000:.0f} ms"
    if found.is_since_start:
        said = f"the p99 {what} latency was up to {p99 * 1000:.0f} ms, measured since etcd started"
        said += ", and is still that high" if is_critical else ""
    yield Found(
        said,
        hint(
            HOW_IT_IS_NOW if found.is_since_start and not is_critical else "",
            "Give etcd a dedicated disk. Check what else writes to the disk, and measure its sync latency:",
            ShellCommand("iostat -x 5 3"),
            ShellCommand(
                "fio --rw=write --ioengine=sync --fdatasync=1 --size=22m --bs=2300 --directory=DIR --name=etcd"
            ),
        ),
        evidence={"p99_at_most_seconds": p99, "samples": count, "window_seconds": found.window_seconds}
        | {"advice_seconds": advice},
        severity=Severity.CRITICAL if is_critical else Severity.WARNING if judged > warning else Severity.INFO,
    )


@rule.host(
    Code(
        "data.not_mounted",
        "critical",
        "After a reboot, a member waits for the other members or starts with empty data.",
        "The member's data is on an unmounted disk. Mount the disk first. Do not restore a snapshot or "
        "remove a member.",
        "The entries in /etc/fstab, compared with the mounted file systems. This check runs only if the data "
        "directory is empty or newly initialized.",
    )
)
def data_not_mounted(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    """An etcd that was started too early runs below the mount point, and goes on there until it is started anew.

    As a unit it has started only once it has a quorum, which is nothing to wait for here.
    """
    missing = node.missing_disk
    if missing is None:
        return
    mount = f"mount {missing.mount_point}"
    if node.unit is not None:
        mount += f" && systemctl restart --no-block {node.unit.name}"
    elif seen.has_kubelet and node.is_running:
        mount += " && timeout 60 crictl stop $(crictl ps -q --name '^etcd$')"
    yield Found(
        f"{missing}; etcd's data is on the unmounted disk",
        hint(
            "Do not restore a snapshot or remove a member until the disk is mounted. Mount the disk so that etcd "
            "can start with its data:",
            ShellCommand(node.command(mount)),
            "If that fails, check whether the disk is attached:",
            ShellCommand(node.command("lsblk -f")),
            ShellCommand(node.command("dmesg | tail -n 30")),
            "Then check again:",
            ShellCommand("etcd-dr doctor"),
        ),
        evidence={"mount_point": missing.mount_point},
    )


_MISSING, _DAMAGED = FAULTS[Cause.FILES_GONE].codes


@rule.host(_MISSING)
def data_missing(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    data = node.data
    if data is None or not (data.is_empty or data.is_unused):
        return
    said = "is empty" if data.exists else "does not exist"
    if data.is_unused:
        said = "contains only newly initialized files"
    if node.is_running:
        yield _deleted_under_etcd(node, data, said=said)
        return
    moved = listing(data.moved_by_people)
    aside = listing(data.kept_by_recoveries)
    first = ""
    if moved:
        said += f"; member data was found in {moved}"
        first = hint(
            f"First inspect the data in {moved}. To see how to move the data back, run:",
            ShellCommand("etcd-dr recover assess"),
        )
    if aside:
        said += f"; a recovery moved the previous data to {aside}"
    others_have_theirs = any(
        other.data is not None and not (other.data.is_empty or other.data.is_unused) for other in seen.nodes
    )
    yield Found(
        f"the data directory {data.directory} {said}",
        hint(
            first,
            "Check that the disk is mounted and that the path is correct:",
            ShellCommand(node.command(f"findmnt -T {data.directory}")),
            ShellCommand(node.command(f"ls -la {data.directory}")),
            "At least one other node still has data. If this node's data is permanently lost, plan a recovery:"
            if others_have_theirs
            else "If the data is permanently lost, plan a restore from a snapshot:",
            ShellCommand("etcd-dr recover plan"),
        ),
        evidence={"set_aside": listing(data.set_aside) or None},
    )


@rule.host(_DAMAGED)
def data_damaged(seen: HostsObservation, node: NodeReport) -> Iterator[Found]:
    data = node.data
    if data is None or not data.damage:
        return
    if node.is_running and not data.is_whole:
        yield _deleted_under_etcd(node, data, said=f"is damaged ({data.damage})")
        return
    next_step = hint(
        "etcd cannot start from this directory. Do not move any files manually. Plan a recovery, which moves the "
        "directory aside and replaces it:",
        ShellCommand("etcd-dr recover plan"),
    )
    if has_only_its_log(data) and not seen.has_quorum:
        next_step = hint(
            "Start etcd on this node first. The database is missing, but etcd may be able to rebuild it from the "
            "WAL at startup. If etcd exits again, plan a recovery:",
            ShellCommand("etcd-dr recover plan"),
        )
    yield Found(f"the data directory {data.directory} is damaged: {data.damage}", next_step)


def _deleted_under_etcd(node: NodeReport, data: DataState, *, said: str) -> Found:
    url = next(iter(node.etcd.urls("advertise-client-urls")), "URL") if node.etcd is not None else "URL"
    parts = f"{data.directory}/member/snap {data.directory}/member/wal"
    make = node.command(f"mkdir -p {parts}")
    copy = node.command(COPY_HELD_OPEN)
    return Found(
        *told(Cause.FILES_GONE, directory=data.directory, said=said, make=make, copy=copy, url=url, node=node.name),
        evidence={"set_aside": listing(data.set_aside) or None},
    )


@rule.host(
    Code(
        "data.owner",
        "warning, critical",
        'etcd reports "permission denied" after a restore.',
        "Change the owner of all files in the data directory to the user that etcd runs as.",
        "The owners of the data directory and its contents, and the user of the etcd process.",
    ),
    Code(
        "data.mode",
        "warning",
        "etcd logs a warning about the permissions of its data directory.",
        "Set the mode to 0700. A user who can read the directory can read every Secret in the cluster.",
        "The mode of the data directory.",
    ),
)
def data_rights(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    if not node.data_paths:
        return
    root, *inside = node.data_paths
    inner = {path.owner for path in inside}
    others = listing(sorted(inner - {root.owner}))
    if others:
        yield Found(
            f"{root.path} is owned by UID {root.owner}, but contains files owned by UID {others}",
            hint(
                "etcd cannot open files that were copied or restored as another user. Change their owner to the "
                "user that etcd runs as:",
                ShellCommand(node.command(f"chown -R {root.owner}:{root.group} {root.path}")),
            ),
            evidence={"owner": root.owner, "inside": others},
            code="data.owner",
            severity=Severity.WARNING if node.is_running else Severity.CRITICAL,
        )
    elif node.process_uid is not None and node.process_uid not in (0, root.owner):
        yield Found(
            f"etcd runs as UID {node.process_uid}, but {root.path} is owned by UID {root.owner}",
            hint(
                "etcd will not be able to write to the directory after its next restart. Change the owner:",
                ShellCommand(node.command(f"chown -R {node.process_uid} {root.path}")),
            ),
            code="data.owner",
        )
    if root.mode & 0o077:
        yield Found(
            f"{root.path} has mode {root.mode:04o}, so other users may be able to read every Secret in it",
            hint(
                "etcd expects mode 0700 and logs a warning otherwise. Restrict the permissions:",
                ShellCommand(node.command(f"chmod 700 {root.path}")),
            ),
            code="data.mode",
        )


@rule.host(*FAULTS[Cause.DISK_FULL].codes)
def room(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    disk = node.disk
    data = node.data
    if disk is None or data is None:
        return
    free = disk.free_bytes
    total = disk.total_bytes
    inodes = disk.free_inodes
    all_inodes = disk.total_inodes
    database = data.database_bytes or 0
    has_no_room = is_full(free_bytes=free, free_inodes=None)
    has_no_inode = is_full(free_bytes=None, free_inodes=inodes)
    if total and (has_no_room or free < min(total * 0.05, 4 * max(256 << 20, 2 * database))):
        commands = (f"df -h {data.directory}", "du -xh --max-depth 2 /var | sort -h | tail")
        look = "\n".join(map(node.command, commands))
        left = f"{free >> 20} MiB of {total >> 20} MiB"
        yield Found(
            *told(Cause.DISK_FULL, free=left, directory=data.directory, look=look),
            evidence={"free_bytes": free, "total_bytes": total, "database_bytes": database},
            code="disk.full",
            severity=Severity.CRITICAL if has_no_room else Severity.WARNING,
        )
    if inodes is not None and all_inodes and inodes < all_inodes * 0.01:
        yield Found(
            f"only {inodes} of {all_inodes} inodes are free on the file system of {data.directory}",
            hint(
                "etcd cannot create files without free inodes. Find out what is using the inodes. To show the inode "
                "usage, run:",
                ShellCommand(node.command(f"df -i {data.directory}")),
            ),
            evidence={"free_inodes": inodes, "total_inodes": all_inodes},
            code="disk.inodes",
            severity=Severity.CRITICAL if has_no_inode else Severity.WARNING,
        )


@rule.host(
    Code(
        "disk.kind",
        "warning, critical",
        "Leader elections are frequent, or data is missing after a reboot.",
        "Use a local disk. Do not use NFS or tmpfs in production.",
        "The file system type of the data directory.",
    )
)
def kind_of_disk(_: HostsObservation, node: NodeReport) -> Iterator[Found]:
    disk = node.disk
    data = node.data
    if disk is not None and data is not None and disk.filesystem in (*_OVER_NETWORK, *_IN_MEMORY):
        is_lost = disk.filesystem in _IN_MEMORY
        yield Found(
            f"{data.directory} is on a file system of type {disk.filesystem}"
            + (", so a reboot deletes its data" if is_lost else ""),
            hint(
                "Give etcd a dedicated local disk with durable storage. To show the current mount, run:",
                ShellCommand(node.command(f"findmnt -T {data.directory}")),
            ),
            severity=Severity.CRITICAL if is_lost else Severity.WARNING,
        )


@rule.talos_node(
    Code(
        "node.disk",
        "warning, critical",
        'etcd or a restore reports "no space left on device".',
        "Free disk space. etcd exits if it cannot write. A restore needs space for both the snapshot "
        "and the restored data.",
        "The size and free space of the mounts that hold etcd's data.",
    )
)
def talos_room(seen: TalosObservation, node: TalosReport) -> Iterator[Found]:
    largest = max((n.status.value.db_size_bytes for n in seen.nodes if n.status.value), default=0)
    mounts = {mount.mounted_on: mount for mount in node.mounts.value or () if mount.size_bytes}
    places = [mounts[path] for path in ("/var", DATA_DIRECTORY) if path in mounts]
    for mount in places:
        if mount.available_bytes < mount.size_bytes * 0.05:
            yield Found(
                f"{mount.mounted_on} has only {mount.available_bytes >> 20} MiB free",
                hint(
                    "Free disk space before etcd's writes fail. Delete images and logs. Do not delete etcd's files. "
                    "To show the disk usage, run:",
                    ShellCommand(talosctl(node.host, "usage", mount.mounted_on, "--depth", "2")),
                ),
                evidence={"available_bytes": mount.available_bytes, "size_bytes": mount.size_bytes},
                about=mount.mounted_on,
                severity=Severity.CRITICAL if mount.available_bytes < _ROOM_TO_WRITE else Severity.WARNING,
            )
    for short in shortages(node, source_bytes=largest, is_wiped=bool(node.has_data)):
        yield Found(
            f"{short.mounted_on} is too small for a restore: {short.needed_bytes >> 20} MiB required, "
            f"{short.free_bytes >> 20} MiB available",
            "If another node has enough disk space, the recovery uses that node. Otherwise, enlarge the partition "
            "or reduce the database size. See `etcd-dr docs runbooks/space`.",
            evidence={"free_bytes": short.free_bytes, "database_bytes": largest},
            about=f"restore on {short.mounted_on}",
        )
