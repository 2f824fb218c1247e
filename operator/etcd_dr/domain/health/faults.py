"""Checks and messages for member and node faults, shared by `doctor` and the recovery code.

To add a fault, define its message template in `FAULTS` and add a rule in `findings`. Faults detected from etcd's log
belong in `log_causes`.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.member_records import SNAPSHOT_NAME
from etcd_dr.domain.members.urls import is_loopback, same_host_port, url_host_port
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, fill_hint, hint

_MIN_FREE_BYTES = 16 << 20  # With less free space, etcd soon fails to allocate its next WAL file.
_FIRST_REVISION = 1  # The revision of a database that has never been written to.
WAL_ONLY_MESSAGE = "the database is missing, but etcd may be able to rebuild it from the write-ahead log at startup"


@dataclass(frozen=True, slots=True)
class FaultEvidence:
    """A description of a member's fault and its cause, if known, for a recovery assessment."""

    evidence: str
    cause: Cause = Cause.NONE


@dataclass(frozen=True, slots=True)
class PeerUrlCheck:
    """A member's registered peer URLs if all of them are outdated, or the reason why that cannot be determined."""

    stale_urls: tuple[str, ...] = ()
    unknown_reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """The finding codes and message templates for one fault.

    `doctor` prints `summary` and `next_step`. Recovery commands print `evidence`, plus
    `manual_step` if there is no automatic fix. `manual_step` can use placeholders such as {platform.renew_all}.
    """

    codes: tuple[FindingCode, ...] = ()
    summary: str = ""
    next_step: str = ""
    evidence: str = ""
    manual_step: str = ""


FAULTS: Mapping[Cause, Fault] = {
    # A flag left over from a manual recovery has no effect until the next start, when it removes all other members.
    Cause.FORCES_NEW_CLUSTER: Fault(
        codes=(
            FindingCode(
                "etcd.forces_new_cluster",
                "warning",
                "After one node reboots, the other members exit with `the member has been permanently removed`.",
                "The flag is left over from a manual recovery. Remove it while the cluster is healthy. etcd-dr "
                "never starts etcd with this flag during a recovery.",
                "The --force-new-cluster setting in etcd's flags, environment variables, systemd unit, manifest, "
                "configuration file or Talos extraArgs.",
            ),
        ),
        summary="etcd is configured with --force-new-cluster ({place}), so its next start will remove all other "
        "members",
        next_step=hint(
            "Remove the flag before etcd starts again on this node. To locate the flag, run:", ShellCommand("{show}")
        ),
        evidence="etcd is configured with --force-new-cluster ({place}), so its next start would remove all other "
        "members from the cluster",
        manual_step="Remove --force-new-cluster from {place}.",
    ),
    # The files that the process still has open may be the last copy of the data (see `COPY_DELETED_DATABASE`).
    Cause.FILES_GONE: Fault(
        codes=(
            FindingCode(
                "data.missing",
                "critical",
                "etcd starts with empty data, or waits indefinitely for other members.",
                "First check whether the data disk is mounted. If it is not, etcd writes to the directory under the "
                "mount point. Do not start a member manually on an empty directory.",
                "The data directory that the manifest or systemd unit specifies.",
            ),
            FindingCode(
                "data.damaged",
                "critical",
                "The data directory has a database but no WAL, or a WAL but no database.",
                "Common causes are an interrupted copy, deleted files and disk errors. Replace the member, or "
                "restore a snapshot.",
                "The files in the data directory, the header of the first WAL file, and a few database pages if the "
                "database is not in use.",
            ),
        ),
        summary="the data directory {directory} {said}; etcd still has the deleted files open, and the data will be "
        "lost when etcd exits",
        next_step=hint(
            "Do not stop or restart etcd. If a directory is missing, etcd exits within 30 s. Recreate the "
            "directories now:",
            ShellCommand("{make}"),
            "Then copy the deleted files that etcd still has open:",
            ShellCommand("{copy}"),
            "Wait for the copy to finish. On older etcd releases, taking a snapshot while the files are missing "
            "fails and may crash etcd. When the copy is complete, take a snapshot:",
            ShellCommand("etcd-dr snapshot save --endpoint {url} {node}.db"),
            "Then replace the member, or rebuild the cluster from its data:",
            ShellCommand("etcd-dr restore"),
        ),
        evidence="{lost} deleted from {directory} while etcd was running. Do not stop or restart etcd, because it "
        "still has the deleted files open. The data will be lost when etcd exits or creates a new "
        "file{soon}. An automatic restart{probe} also destroys the data",
    ),
    Cause.DISK_FULL: Fault(
        codes=(
            FindingCode(
                "disk.full",
                "warning, critical",
                "Writes fail and etcd exits.",
                "Delete images, logs and journals first. A recovery needs free disk space equal to the size of the "
                "database.",
                "The free space on the file system that contains the data directory.",
            ),
            FindingCode(
                "disk.inodes",
                "warning, critical",
                "Writes fail with `no space left on device`, although `df` shows free space.",
                "Look for large numbers of small files, such as overlay layers, logs and session files.",
                "The free inodes on the file system that contains the data directory.",
            ),
        ),
        summary="low disk space: {free} free in {directory}",
        next_step=hint(
            "etcd will stop if the disk fills up. Free up space by deleting images, logs or journals. Do not delete "
            "etcd's files. To find large directories, run:",
            ShellCommand("{look}"),
        ),
        evidence="the data disk on {node} is full ({free} free)",
        manual_step=hint(
            "Free up space on the data disk. Do not modify or delete etcd's files. To find large directories, run:",
            ShellCommand("df -h {directory}"),
            ShellCommand("du -xh --max-depth=2 $(findmnt -no TARGET -T {directory}) | sort -h | tail"),
        ),
    ),
    Cause.ADDRESS_CHANGED: Fault(
        codes=(
            FindingCode(
                "etcd.readdressed",
                "critical, warning, info",
                "Members cannot reach each other after the node addresses changed on restart.",
                "If the cluster has quorum, update the peer URLs. Without quorum, peer URLs cannot be changed "
                "(siderolabs/talos#12720). In that case, restore the old addresses or rebuild the cluster from the "
                "existing data.",
                "The addresses that etcd advertises on the node, compared with the member's peer URLs. On Talos "
                "without quorum, those URLs come from the last minute of the members' logs.",
            ),
        ),
        summary="the member is registered with the peer URL {known}, but etcd on this node is configured with {own}",
        next_step=hint(
            "Check the node's addresses:",
            ShellCommand("{look}"),
            "If the registered peer URL is correct, the --initial-advertise-peer-urls flag is out of date. etcd "
            "ignores this flag on existing members. If the node's address has changed, run a recovery to update the "
            "member list:",
            ShellCommand("etcd-dr restore"),
        ),
        evidence="the address of {node} has changed. The registered peer URL is {known}, but etcd is configured "
        "with {own}. Restore the previous address. Alternatively, if the cluster has quorum, {remedy}",
    ),
    Cause.NO_SPACE: Fault(
        codes=(
            FindingCode(
                "alarm.nospace",
                "critical",
                "The database has reached its quota, and the cluster rejects all writes.",
                "Compact, defragment, and then disarm the alarm. See `etcd-dr docs runbooks/space`.",
            ),
        ),
        summary="alarm NOSPACE: the database has reached its quota, and the cluster rejects all writes",
        next_step="{make_room}",
        evidence="the NOSPACE alarm is active because the database has reached its quota",
    ),
    # Older releases can raise this alarm incorrectly (etcd-io/etcd#15919, #18274).
    Cause.FALSE_CORRUPT: Fault(
        codes=(
            FindingCode(
                "alarm.corrupt",
                "critical",
                "etcd detected that the data differs between members.",
                "Compare the members' hashes before you disarm the alarm. See `etcd-dr docs runbooks/divergence`.",
            ),
        ),
        summary="alarm CORRUPT: this member's data differs from the other members' data, and the cluster rejects "
        "requests",
        next_step=hint(
            "Do not disarm the alarm yet. Older etcd versions can raise false CORRUPT alarms (etcd#15919, "
            "etcd#18274). Compare the hashes first:",
            ShellCommand("{compare}"),
            "Then replace the member whose hash differs.",
        ),
        evidence="the CORRUPT alarm is a false positive, because the member's hash matches the majority",
    ),
    # The certificate rules define their own, more specific finding codes.
    Cause.CERTIFICATE_EXPIRED: Fault(
        evidence="the certificate of {source} expired at {ended_at}",
        manual_step=hint("Renew the certificates.", "{platform.renew_all}"),
    ),
    Cause.MANIFEST_WRONG: Fault(
        evidence="the etcd manifest or systemd unit is missing on {node}",
        manual_step=hint(
            "Check the etcd log for configuration or certificate errors, and correct them. To show the "
            "configuration and the log, run:",
            ShellCommand("{platform.start_and_log}"),
        ),
    ),
    Cause.LEARNER_BEHIND: Fault(
        evidence="the learner has applied {share:.0%} of the leader's log (promotion requires at least 90%)"
    ),
}


def describe_fault(cause: Cause, **facts: object) -> tuple[str, str]:
    fault = FAULTS[cause]
    return fault.summary.format(**facts), fill_hint(fault.next_step, facts)


def fault_evidence(cause: Cause, **facts: object) -> FaultEvidence:
    return FaultEvidence(FAULTS[cause].evidence.format(**facts), cause)


def describe_data_damage(*, has_wal: bool, has_database: bool, unreadable: Sequence[str]) -> str:
    """Describe the damage that prevents etcd from starting, or return an empty string if there is no damage.

    A directory with neither a WAL nor a database is empty, not damaged.
    """
    damage = list(unreadable)
    if has_wal != has_database:
        damage.append(
            "the WAL exists but the database is missing" if has_wal else "the database exists but the WAL is missing"
        )
    return "; ".join(damage)


def describe_outdated_database(database: DatabasePeek, file_names: Sequence[str]) -> str:
    """Return a description if the database is older than the last Raft snapshot, or else an empty string.

    etcd then panics, unless the leader has sent it the database of that snapshot (storage/backend.go,
    RecoverSnapshotBackend). `file_names` are the `.snap` and `.snap.db` files, listed before the database was read.
    """
    index = max((int(match[2], 16) for match in map(SNAPSHOT_NAME.fullmatch, file_names) if match), default=0)
    applied_index = database.consistent_index
    if not applied_index or applied_index >= index or f"{index:016x}.snap.db" in file_names:
        return ""
    return f"the database (index {applied_index}) is older than the last Raft snapshot (index {index})"


def has_only_wal(data: DataState | None) -> bool:
    if data is None or data.has_deleted_open_files:
        return False
    return data.has_wal and data.database_bytes is None and data.cluster_id is not None


def is_bare_mount_point(data: DataState) -> bool:
    """Return whether the directory looks like the mount point of an unmounted data disk."""
    return data.is_empty or (data.peek is not None and data.peek.revision <= _FIRST_REVISION)


def is_disk_full(*, free_bytes: int | None, free_inodes: int | None) -> bool:
    return (free_bytes is not None and free_bytes < _MIN_FREE_BYTES) or free_inodes == 0


def check_peer_urls(node: NodeReport, *, listed: Sequence[str] | None) -> PeerUrlCheck:
    """Check whether any of a member's registered peer URLs still leads to its node.

    `listed` contains the member's peer URLs from the live member list. If `listed` is None, the URLs in the member's
    database are used. Host names are assumed to be current.
    """
    launch = node.etcd
    if launch is None or not launch.peer_urls:
        return PeerUrlCheck(unknown_reason="the peer URLs in its settings are unknown")
    registered = tuple(listed or ()) if listed is not None else _stored_peer_urls(node.data)
    if not registered:
        return PeerUrlCheck(unknown_reason="its entry in the member list could not be read")
    if any(same_host_port(old, new) for old in registered for new in launch.peer_urls):
        return PeerUrlCheck()
    # Settings without the bootstrap flags advertise localhost, which must not replace an address behind NAT.
    if all(map(is_loopback, launch.peer_urls)) and not any(map(is_loopback, registered)):
        return PeerUrlCheck()

    ports = {url_host_port(listener)[1] for listener in launch.peer_listeners}
    hosts = {host for host, port in map(url_host_port, registered) if not ports or port in ports}
    if not all(map(_is_ip_address, hosts)):
        return PeerUrlCheck()
    if hosts and node.addresses is None:
        return PeerUrlCheck(
            unknown_reason=f"it is registered with {','.join(registered)} and configured with "
            f"{','.join(launch.peer_urls)}, but the node's addresses are unknown"
        )
    return PeerUrlCheck(stale_urls=registered if hosts.isdisjoint(node.addresses or ()) else ())


def _stored_peer_urls(data: DataState | None) -> tuple[str, ...]:
    if data is None or data.peek is None or data.member_id is None:
        return ()
    return tuple(data.peek.peer_urls.get(data.member_id, ()))


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
