"""Patterns for diagnosing failures from etcd's log, shared by `doctor` and the recovery code.

- Recovery ignores lines logged before the last start or deliberate shutdown. Data corruption takes precedence over
  other causes. Otherwise, the latest match wins.
- A match applies until later lines supersede it (`LogCause.relevant_lines`). Corruption errors and a stopped process's
  final messages never expire.
- Callers confirm matches by querying the member. A log match alone never marks a responsive member as faulty.
- A corrupt WAL prevents startup, but the database may be intact. Full disks and access errors do not count as
  corruption.
- Corruption patterns must not match function names, because Go dumps all stack traces when it runs out of memory.

Each pattern has a comment citing its source. etcd 3.4 logs plain text by default, often with different wording.
tests/real/test_log_causes.py checks the patterns against real members.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.findings import FindingCode
from etcd_dr.domain.health.log_times import last_log_time, lines_since
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.hints import ShellCommand, hint

# Sources: embed/etcd.go (print), etcdmain/etcd.go in 3.4, and pkg/osutil/interrupt_unix.go (HandleInterrupts).
_STARTED = re.compile(
    r"starting an etcd server|etcdmain: etcd Version: |received (\w+ )?signal[;,] shutting down", re.IGNORECASE
)
# Source: embed/serve.go (serve), in all versions.
SERVED = re.compile(r"ready to serve client requests|serving (insecure )?client (requests|traffic)", re.IGNORECASE)
# Matches zap's fatal levels, Go runtime crashes (with an optional journal or container runtime prefix), and capnslog's
# critical level in etcd 3.4.
_FATAL = re.compile(r'"level":"(fatal|panic)"|^(\d{4}-\S+ (std(out|err) [FP] )?)?(panic|fatal error): | C \| ')
_MAX_LINE_LENGTH = 300
# The minimum time window for counting recurring messages.
_MIN_COUNT_WINDOW = timedelta(minutes=5)
# The kubelet backs off for up to five minutes, and etcd then needs some time to fail again.
_RESTART_WINDOW = timedelta(minutes=10)
# Matches the specific reason for rejecting a certificate (crypto/x509, verify.go). The remote side sees only a generic
# error.
_CERTIFICATE_ERROR = re.compile(r"x509: |expired certificate", re.IGNORECASE)
# Excludes operating system errors that can occur even if the file is intact.
_NOT_OS_ERROR = (
    r"(?!.*(no space left|quota exceeded|file too large|permission denied|read-only file system|too many open files"
    r"|cannot allocate memory))"
)
_PRESERVE_DATA_HINT = hint(
    "Do not modify the data directory. Plan a recovery, which moves the data aside before replacing it:",
    ShellCommand("etcd-dr restore"),
)
# Rejecting a client's certificate does not stop a member (embed/config_logging.go).
_CLIENT_REJECTED = re.compile("rejected connection.*(bad certificate|unknown (certificate )?authority)", re.IGNORECASE)
_MAX_MATCHED_LINES = 3
_EXCERPT_LINES = 6
_CRASH = re.compile(r"panic: |fatal error: ")
"""Matches the line that precedes a Go stack trace. The trace itself is too long to show in full."""


class Cause(StrEnum):
    """A member problem that can be fixed without replacing the member's data."""

    NONE = ""
    CERTIFICATE_EXPIRED = "certificate-expired"
    DISK_FULL = "disk-full"
    NO_SPACE = "no-space"
    """The NOSPACE alarm is active because the database reached its quota."""
    FALSE_CORRUPT = "false-corrupt"
    """The CORRUPT alarm is active, but the member's hash matches the majority (etcd-io/etcd#15919, #18274)."""
    MANIFEST_WRONG = "manifest-wrong"
    """The startup configuration has incorrect flags, files or addresses."""
    ADDRESS_CHANGED = "address-changed"
    """The member is registered with an address that its node no longer has."""
    ADDRESS_LOST = "address-lost"
    """etcd is configured to listen on an address that its node no longer has, so it cannot start."""
    FORCES_NEW_CLUSTER = "forces-new-cluster"
    """The member is configured with --force-new-cluster, which removes all other members."""
    FILES_GONE = "files-gone"
    """The member's files were deleted. The process keeps serving from its open files until it exits."""
    LEARNER_BEHIND = "learner-behind"
    LEARNER_STUCK = "learner-stuck"


@dataclass(frozen=True, slots=True)
class RecoveryImpact:
    """How a problem in etcd's log affects recovery planning.

    By default, the problem is reported but does not affect the plan.
    """

    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False
    is_database_damage: bool = False


_MISCONFIGURED = RecoveryImpact(Cause.MANIFEST_WRONG)
SLOW_DISK = (
    "Another process is writing to the disk, or the disk is too slow for etcd. An fsync should take less than 10 ms."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCause(FindingCode):
    """A finding that is detected by matching a case-insensitive pattern against log lines."""

    checked: str = "The end of the etcd log, read from the container's log files, crictl or the journal."
    pattern: str
    summary: str
    """A clause that completes the sentence "the etcd log shows that"."""
    next_step: str
    """A hint template. It can contain placeholders for node commands, such as {flags} and {df}."""
    applies_while_running: bool = False
    """Whether the problem can affect a running member.

    If False, the problem is considered resolved once etcd serves clients.
    """
    min_matches: int = 1
    repeated_within: timedelta | None = timedelta(minutes=5)
    """The maximum interval between messages while the problem persists, or None if it is logged only once."""
    resolved_pattern: str = ""
    ambiguous_pattern: str = ""
    """A pattern for ambiguous messages, which are ignored if the log has a more specific certificate error."""
    recovery_impact: RecoveryImpact | None = None
    """The effect on recovery planning, or None if recoveries ignore this problem."""

    def relevant_lines(
        self, log: Sequence[str], *, read_at: datetime | None = None, is_running: bool = False
    ) -> Sequence[str]:
        """Return the log lines that are recent enough to show whether this problem persists.

        `read_at` is when the log was read, according to the node's clock. If it is None, timestamps are ignored.
        """
        if not self.applies_while_running:
            log = _after_last(SERVED, log)
        if self.resolved_pattern:
            log = _after_last(re.compile(self.resolved_pattern, re.IGNORECASE), log)
        if read_at is None or self.repeated_within is None or not any(map(self.matches, log)):
            return log
        window = self.repeated_within if is_running else max(self.repeated_within, _RESTART_WINDOW)
        until = read_at if is_running else last_log_time(log, read_at=read_at)
        if until is None:
            return log
        if not any(map(self.matches, lines_since(log, until - window, read_at=read_at))):
            return ()
        return lines_since(log, until - max(window, _MIN_COUNT_WINDOW), read_at=read_at)

    def matching_lines(
        self, log: Sequence[str], *, read_at: datetime | None = None, is_running: bool = False
    ) -> list[str]:
        log = self.relevant_lines(log, read_at=read_at, is_running=is_running)
        matches = list(filter(self.matches, log))
        if self.ambiguous_pattern and any(_CERTIFICATE_ERROR.search(line) for line in log):
            matches = [line for line in matches if not re.search(self.ambiguous_pattern, line, re.IGNORECASE)]
        return matches if len(matches) >= self.min_matches else []

    def matches(self, line: str) -> bool:
        return re.search(self.pattern, line, re.IGNORECASE) is not None


CAUSES: tuple[LogCause, ...] = (
    # rafthttp/peer.go and etcdserver/server.go, ErrMemberRemoved
    LogCause(
        "log.removed",
        "warning",
        "etcd logs `the member has been permanently removed from the cluster`.",
        "The other members have quorum, so do not run a full recovery. Rejoin the member with an empty data directory.",
        pattern=r"permanently removed from the cluster",
        summary="the member was removed from the cluster",
        next_step=hint(
            "The other members are not affected. Rejoin the member with an empty data directory:",
            ShellCommand("etcd-dr restore"),
        ),
        recovery_impact=RecoveryImpact(is_removed=True),
    ),
    # rafthttp/http.go, errClusterIDMismatch
    LogCause(
        "log.cluster_id",
        "critical",
        "etcd logs `request cluster ID mismatch`.",
        "Only some members were restored. All members must be restored in the same operation.",
        pattern=r"cluster ID mismatch",
        summary="the member and its peers have different cluster IDs",
        next_step=hint(
            "Either this member or its peers have data from another cluster. This happens if only one node was "
            "restored, or if a reused node was not wiped. Do not wipe any node until you know which data is "
            "correct. Compare the members, then plan a recovery:",
            ShellCommand("etcd-dr members"),
            ShellCommand("etcd-dr restore"),
        ),
        applies_while_running=True,
        recovery_impact=RecoveryImpact(),
    ),
    # Sources: bbolt freelist.go and db.go, bbolt#335 and etcd-io/etcd#18642. A truncated file causes a memory fault,
    # and a corrupt page causes an out-of-range index.
    LogCause(
        "log.database_damaged",
        "critical",
        "etcd crashes with `panic: freepages`, `page already freed` or `invalid database`.",
        "The usual cause is a power loss or a faulty disk. If the cluster has quorum, replace the member. If quorum "
        "is lost, `etcd-dr restore` can usually recover the data without a backup. See `etcd-dr docs "
        "recover-after-a-power-cut`.",
        pattern=r"freepages: |freelist: .*panic|invalid freelist|page \d+ already freed|invalid database"
        r"|unexpected page|assertion failed: page|file size too small|invalid page type"
        r"|open database.*(checksum error|version mismatch)"
        r"|unexpected fault address|panic: runtime error: (slice bounds|index) out of range",
        summary="the database is damaged",
        next_step=hint(
            "Restarting etcd does not help. If the other members have quorum, this member can be replaced without "
            "data loss.",
            _PRESERVE_DATA_HINT,
        ),
        repeated_within=None,
        recovery_impact=RecoveryImpact(is_damage=True, is_database_damage=True),
    ),
    # Sources: wal/wal.go, wal/decoder.go and raft/log.go. A WAL without its first record has no member ID
    # (raft/raft.go, validate). etcd 3.7 crashes before that check, so the only sign is the zero cluster ID that
    # etcdserver/bootstrap.go logs. "snap: crc mismatch" is excluded, because etcd skips damaged snapshot files.
    LogCause(
        "log.wal_damaged",
        "critical",
        "etcd logs `walpb: crc mismatch`, `wal: file not found` or `tocommit is out of range`.",
        "WAL files are damaged or were deleted. If the cluster has quorum, replace the member.",
        pattern=r"(?<!snap: )crc mismatch|wal: (file not found|max entry size|slice bounds)|cannot use none as id"
        r'|restarting local member","cluster-id":"0"'
        rf"|(failed to (open|read) WAL|(open|read) wal error){_NOT_OS_ERROR}"
        r"|tocommit\(\d+\) is out of range|\.wal: (no such file|file does not exist)",
        summary="the write-ahead log is missing, incomplete or damaged",
        next_step=hint(
            "Restarting etcd does not help. Do not delete WAL files, because that makes the damage worse.",
            _PRESERVE_DATA_HINT,
        ),
        repeated_within=None,
        recovery_impact=RecoveryImpact(is_damage=True),
    ),
    # etcdserver/storage/backend.go, recoverSnapshotBackend
    LogCause(
        "log.snapshot_missing",
        "critical",
        "etcd logs `failed to recover v3 backend from snapshot`.",
        "The database is missing or older than the WAL, after a power loss or an incomplete copy. If the cluster has "
        "quorum, replace the member. Otherwise, see `etcd-dr docs recover-after-a-power-cut`.",
        pattern=r"failed to (find|recover).*(database|backend).*snapshot|recovering backend from snapshot error"
        r"|no available snapshot",
        summary="the database does not match the write-ahead log",
        next_step=hint("A power loss or an incomplete copy has left the database behind.", _PRESERVE_DATA_HINT),
        repeated_within=None,
        recovery_impact=RecoveryImpact(is_damage=True),
    ),
    # etcdserver/bootstrap.go, bootstrapNewClusterNoWAL
    LogCause(
        "log.already_bootstrapped",
        "critical",
        "etcd logs `member … has already been bootstrapped`.",
        "The data directory is empty, and etcd is configured to bootstrap a new cluster. Replace the member while "
        "the other members have quorum.",
        pattern=r"has already been bootstrapped",
        summary="an existing member was started with --initial-cluster-state=new and an empty data directory",
        next_step=hint(
            "The member's data was lost, or the path of the data directory changed. If the data is in another "
            "location, correct --data-dir. If the data is lost, replace the member while the other members have "
            "quorum:",
            ShellCommand("etcd-dr restore"),
        ),
    ),
    # Sources: etcdserver/api/membership/cluster.go (ValidateClusterAndAssignIDs), config/config.go
    # (advertiseMatchesCluster) and cluster_util.go (GetClusterFromRemotePeers). The last function also fails on
    # certificate errors.
    LogCause(
        "log.initial_cluster",
        "critical",
        "etcd logs `member count is unequal` or `couldn't find local name`.",
        "When a member joins, its --initial-cluster must match the cluster's member list.",
        pattern=r"couldn't find local name|member count is unequal|unmatched member|mismatch member id"
        r"|error validating peerURLs|missing from --initial-|initial cluster .* has duplicate url"
        r"|could not retrieve cluster information",
        summary="--initial-cluster does not match the member list, or none of the listed members is reachable",
        next_step=hint(
            "--initial-cluster must list only existing members, including this member, with their registered peer "
            "URLs. Compare the member list with the etcd configuration:",
            ShellCommand("etcd-dr members"),
            ShellCommand("{flags}"),
        ),
        ambiguous_pattern="could not retrieve cluster information",
        recovery_impact=_MISCONFIGURED,
    ),
    # etcdmain/config.go and etcd.go; embed/config.go, Validate
    LogCause(
        "log.flag_unknown",
        "critical",
        "etcd logs `flag provided but not defined`.",
        "Revert the last change to the manifest or systemd unit. New etcd versions remove some flags.",
        pattern=r"flag provided but not defined|unknown flag|invalid value .* for flag|conflicting environment variable"
        r"|(failed to verify|error verifying) flags(?!.*(no such file|permission denied))|(unrecognized|unknown) level",
        summary="a flag is invalid",
        next_step=hint(
            "A flag may belong to another etcd version, conflict with another setting, or also be set as an "
            "environment variable. Check the configuration for recent changes:",
            ShellCommand("{flags}"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # etcdserver/apply_v2.go, v2ToV3Request, and bootstrap.go, recoverSnapshot; apply.go of 3.7.0 to 3.7.3
    LogCause(
        "log.v2_refused",
        "critical",
        "etcd logs `detected disallowed v2 WAL` or `detected disallowed custom content in v2store`.",
        "No data has been lost. Start the previous etcd version with the same data directory, then fix the problem "
        "while etcd is running.",
        pattern=r"disallowed v2 WAL|disallowed custom content in v2store|unmarshal should never fail",
        summary="this etcd version rejects v2 API data in the member's files",
        next_step=hint(
            "Start the previous etcd version on the same data directory:",
            ShellCommand("etcd-dr upgrade rollback-plan"),
            "Before you retry the upgrade, follow the steps in `etcd-dr docs upgrade-etcd`.",
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # Source: etcdserver/api/membership/cluster.go (RemoveMember, and ValidateMaxLearnerConfig at startup).
    LogCause(
        "log.members_wrong",
        "critical",
        "etcd logs `failed to delete member from store`, or fails to start with `too many learner members`.",
        "etcd 3.6 relies on the member list in the database, which is incorrect. Start etcd 3.5.26 or a later 3.5 "
        "release to repair the list.",
        pattern=r'failed to delete member from store|"level":"(fatal|panic)".*too many learner members',
        summary="the member list in the database is out of date",
        next_step=hint(
            "No data has been lost. To repair the member list, start etcd 3.5.26 or a later 3.5 release on every "
            "member, using the same data directory. If etcd exits with `invalid downgrade`, rebuild the cluster "
            "from the existing data:",
            ShellCommand("etcd-dr restore"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # api/membership/downgrade.go, mustDetectDowngrade
    LogCause(
        "log.downgrade_open",
        "critical",
        "etcd logs `server version is not allowed to join when downgrade is enabled`.",
        "Do not stop any other member. Cancel the downgrade. Start this member with etcd 3.6 on its existing data, "
        "and then restart it with etcd 3.5.",
        pattern=r"not allowed to join when downgrade is enabled",
        summary="an unfinished downgrade prevents etcd 3.5 members from starting",
        next_step=hint(
            "Do not stop any other member, because it would also fail to start. Follow the runbook to cancel the "
            "downgrade and start this member:",
            ShellCommand("etcd-dr docs EtcdDRFindingCritical"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # Sources: etcdserver/version (decideClusterVersion, mustDetectDowngrade) and storage/schema
    # (schemaChangesForVersion). The schema check fails if etcd 3.6 opens a database that 3.7 has written to.
    LogCause(
        "log.downgrade",
        "critical",
        "etcd logs `invalid downgrade` or `server version is lower than determined cluster version`.",
        "Start the newer etcd version again. etcd can be downgraded by only one minor version, and only with "
        "`etcdctl downgrade`.",
        pattern=r"invalid downgrade(?!.*when downgrade is enabled)|cannot downgrade"
        r"|server version is lower than determined cluster version"
        r"|version \\?\"\d+\.\d+\.\d+\\?\" is not supported",
        summary="the member's etcd version is older than the cluster version",
        next_step=hint(
            "Start the etcd version that the member ran before. A downgrade requires `etcdctl downgrade`. Check "
            "which image or binary is configured:",
            ShellCommand("{flags}"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # "etcdserver: permission denied" is excluded, because it is a response to an unauthorized client. etcd 3.4 logs
    # "error listing data dir" without a reason (etcdmain/etcd.go, identifyDataDir).
    LogCause(
        "log.permission",
        "critical",
        "etcd logs `permission denied`.",
        "Check the owner and permissions of the data directory and the key files. Common causes are SELinux "
        "policies and restoring as a different user.",
        pattern=r"(?<!etcdserver: )permission denied|error listing data dir|read-only file system",
        summary="access to a file was denied",
        next_step=hint(
            "The user that runs etcd must own the files and have access to them, and the data directory must have "
            "mode 0700. If the file system has become read-only, check `dmesg` for errors. Check the owner and mode:",
            ShellCommand("{ls}"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    LogCause(
        "log.address",
        "critical",
        "etcd logs `bind: address already in use` or `cannot assign requested address`.",
        "Another process is using the port, or the node no longer has the address.",
        pattern=r"address already in use|cannot assign requested address",
        summary="the member cannot listen on its address",
        next_step=hint(
            "An old etcd process is still running, or the node's address has changed. Check the node's network state:",
            ShellCommand("{ports}"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    LogCause(
        "log.disk_full",
        "critical",
        "etcd logs `no space left on device`.",
        "Free up disk space. Do not delete etcd's files.",
        pattern=r"no space left on device|disk quota exceeded",
        summary="the disk is full",
        next_step=hint(
            "Free up space on the file system, starting with images and logs. Do not delete etcd's files. etcd "
            "starts automatically when space is available. Check the disk usage:",
            ShellCommand("{df}"),
        ),
        recovery_impact=RecoveryImpact(Cause.DISK_FULL),
    ),
    # Sources: etcdserver/server.go and apply.go. The log messages differ from the error that clients receive. Since
    # 3.6, a member logs the alarm only if a committed entry exceeds the quota, and it never logs the disarm.
    # Defragmentation precedes the disarm, so it also counts as a resolution.
    LogCause(
        "log.quota",
        "critical",
        "Writes fail with `etcdserver: mvcc: database space exceeded`.",
        "Compact, defragment one member at a time, and then disarm the alarm. Afterward, identify the source of the "
        "writes.",
        pattern=r"database space exceeded|alarm raised.*NOSPACE|alarm NOSPACE raised|etcdserver: no space",
        summary="the database has reached its quota, so writes are rejected",
        next_step=hint(
            "Compact, defragment one member at a time, and then disarm the alarm. To plan these steps, run:",
            ShellCommand("etcd-dr restore"),
        ),
        applies_while_running=True,
        repeated_within=None,
        resolved_pattern=r"alarm disarmed.*NOSPACE|finished defragmenting",
        recovery_impact=RecoveryImpact(Cause.NO_SPACE),
    ),
    # crypto/x509
    LogCause(
        "log.certificate_expired",
        "critical",
        "etcd logs `x509: certificate has expired or is not yet valid`.",
        "Renew the certificates on every node. kubeadm renews them only during an upgrade, so they expire after a "
        "year without an upgrade.",
        pattern=r"certificate has expired|not yet valid|expired certificate",
        summary="a certificate has expired or a clock is wrong",
        next_step=hint(
            "If the node's clock is correct, renew the certificates on every node. Follow the steps for your platform:",
            ShellCommand("etcd-dr docs runbooks/certificates"),
        ),
        applies_while_running=True,
        recovery_impact=RecoveryImpact(Cause.CERTIFICATE_EXPIRED),
    ),
    LogCause(
        "log.certificate_name",
        "critical",
        "etcd logs `x509: certificate is valid for …, not …`.",
        "The node's address has changed. Reissue its server and peer certificates.",
        pattern=r"x509: (certificate is valid for|cannot validate certificate for|certificate is not valid for any)",
        summary="a certificate is not valid for the address in use",
        next_step=hint(
            "The address has changed, or the certificate never included it. Reissue the certificate with the correct "
            "names. Follow the steps for your platform:",
            ShellCommand("etcd-dr docs runbooks/certificates"),
        ),
        applies_while_running=True,
        recovery_impact=_MISCONFIGURED,
    ),
    # The side whose certificate is rejected receives only "bad certificate" (crypto/tls, alert.go).
    LogCause(
        "log.certificate_authority",
        "critical",
        "etcd logs `x509: certificate signed by unknown authority` or `remote error: tls: bad certificate`.",
        "All nodes must use the same etcd CA. Running `kubeadm init` on a second node creates a different CA.",
        pattern=r"signed by unknown authority|unknown certificate authority|bad certificate",
        summary="a certificate was rejected because it is signed by an unknown CA or has expired",
        next_step=hint(
            "If the certificate's dates and names are correct, the nodes do not use the same CA. A CA was "
            "regenerated or copied from another cluster. Compare the certificates and the CA on every node:",
            ShellCommand("{certs}"),
            ShellCommand("{ca}"),
        ),
        applies_while_running=True,
        min_matches=2,
        ambiguous_pattern="bad certificate",
        recovery_impact=_MISCONFIGURED,
    ),
    # The "tls:" errors indicate a file that exists but has invalid contents (crypto/tls, tls.go, X509KeyPair).
    LogCause(
        "log.file_missing",
        "critical",
        "etcd logs `open /etc/kubernetes/pki/…: no such file or directory`.",
        "If your snapshots include control-plane files, restore the missing file from a snapshot.",
        pattern=r"(open|stat) \S+\.(crt|pem|key|ya?ml|json|conf): no such file"
        r"|tls: (private key (type )?does not match|failed to (find|parse) )",
        summary="a file that is required at startup is missing or damaged",
        next_step=hint(
            "Restore the affected file from another node or from a snapshot's control-plane files. To download the "
            "control-plane files, run:",
            ShellCommand("etcd-dr snapshot download --control-plane-files NEW-DIRECTORY"),
        ),
        recovery_impact=_MISCONFIGURED,
    ),
    # rafthttp/probing_status.go
    LogCause(
        "log.clock",
        "warning",
        "etcd logs `the clock difference against peer … is too high`.",
        "Configure the same time servers on all nodes.",
        pattern=r"clock (difference|drift)",
        summary="the clock skew between this member and a peer is too high",
        next_step=hint(
            "Configure the same time servers on all nodes. Check the time synchronization on this node:",
            ShellCommand("{time}"),
        ),
        applies_while_running=True,
    ),
    # Sources: wal/wal.go (syncFile), etcdserver/util.go and etcdserver/raft.go. Failed reads are excluded, because they
    # were waiting for quorum rather than for the disk.
    LogCause(
        "log.slow_disk",
        "warning",
        "etcd logs `slow fdatasync` or `apply request took too long`.",
        "Give etcd a dedicated disk. A slow disk causes leader elections.",
        pattern=r"slow fdatasync|failed to send out heartbeat on time"
        r'|^(?!.*(ReadIndex response |"error":"|with result "error:)).*took too long',
        summary="disk operations are frequently slow",
        next_step=hint(SLOW_DISK, "Check the disk activity:", ShellCommand("{iostat}")),
        applies_while_running=True,
        min_matches=5,
        repeated_within=timedelta(minutes=15),
    ),
    # Clients receive ErrGRPCLearnerNotReady (etcdserver/api/v3rpc/rpctypes). Since a 3.5 patch release, a learner also
    # logs its own role (membership/cluster.go, AddMember and Recover). Promotions are logged by that file and by
    # raft.go (switchToConfig). On restart, etcd 3.7 replays membership changes without Raft and does not log which
    # member was promoted.
    LogCause(
        "log.learner",
        "warning",
        "etcd logs `can only promote a learner member which is in sync`.",
        "A learner cannot vote until it is promoted.",
        pattern=r"can only promote a learner member which is in sync|rpc not supported for learner"
        r'|"local-member-id":"(?P<itself>\w+)","(added|recovered-remote)-peer-id":"(?P=itself)"'
        r'.*-peer-is-learner":true',
        summary="the member is a learner that has not been promoted",
        next_step=hint(
            "A learner cannot vote. After the learner has caught up with the leader, promote it:",
            ShellCommand("etcd-dr restore"),
        ),
        applies_while_running=True,
        repeated_within=None,
        resolved_pattern=r"switched to configuration voters=\([\da-f ]+\)(?! learners)|permanently removed from the cluster"
        r'|already promoted member"|"local-member-id":"(?P<itself>\w+)","promoted-member-id":"(?P=itself)"',
    ),
    LogCause(
        "log.memory",
        "critical",
        "etcd logs `cannot allocate memory`.",
        "etcd maps its entire database into memory, so the node should have more memory than the database size. To "
        "see which processes the kernel killed, run `dmesg`.",
        pattern=r"out of memory|cannot allocate memory|failed to reserve .*memory|oom-kill|killed by the OOM killer",
        summary="the member ran out of memory",
        next_step=hint(
            "The node has too little memory for the database, or another process is using the memory. Check the "
            "memory usage:",
            ShellCommand("{memory}"),
        ),
    ),
)


# Sources: pkg/kubelet/images and the container runtimes. The kubelet repeats the message on each pod sync, every 10 to
# 15 seconds.
IMAGE_PULL_FAILURE = LogCause(
    "log.image",
    "critical",
    "The etcd pod is in ImagePullBackOff.",
    "Pull the image manually, or configure a registry mirror. A recovery does not pull images.",
    checked="The kubelet's journal.",
    pattern=r"ImagePullBackOff|ErrImagePull|failed to pull image|manifest unknown|pull access denied",
    summary="the etcd image cannot be pulled",
    next_step=hint(
        "The registry must be reachable, or the image must already be on the node. Compare the available images "
        "with the image in the manifest:",
        ShellCommand("{images}"),
    ),
    resolved_pattern=r"successfully pulled image|(created|started) container",
    recovery_impact=_MISCONFIGURED,
)


def since_last_start(log: Sequence[str]) -> Sequence[str]:
    return _after_last(_STARTED, log)


def has_served(log: Sequence[str]) -> bool:
    return any(SERVED.search(line) for line in since_last_start(log))


def last_startup_error(log: Sequence[str]) -> str:
    if has_served(log):
        return ""
    return next(
        (collapse_whitespace(line)[:_MAX_LINE_LENGTH] for line in since_last_start(log) if _FATAL.search(line)), ""
    )


def _after_last(pattern: re.Pattern[str], log: Sequence[str]) -> Sequence[str]:
    last = next((index for index in reversed(range(len(log))) if pattern.search(log[index])), -1)
    return log[last + 1 :]


@dataclass(frozen=True, slots=True)
class LogFinding:
    """A log line that matches a known problem."""

    line: str
    meaning: str
    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False
    is_database_damage: bool = False


_RECOVERY_CAUSES = tuple(
    (cause, cause.recovery_impact) for cause in (*CAUSES, IMAGE_PULL_FAILURE) if cause.recovery_impact
)


def analyze_log(
    log_tail: Sequence[str], *, read_at: datetime | None = None, is_running: bool = False
) -> tuple[LogFinding, ...]:
    """Return the log findings that are relevant to a recovery, newest first."""
    log = since_last_start(log_tail)
    findings_by_index: dict[int, LogFinding] = {}
    # Iterate in reverse, so that the first cause in the table wins if a line matches several.
    for cause, impact in reversed(_RECOVERY_CAUSES):
        lines = cause.relevant_lines(log, read_at=read_at, is_running=is_running)
        for index, line in enumerate(lines, start=len(log) - len(lines)):
            if cause.matches(line) and not _CLIENT_REJECTED.search(line):
                excerpt = collapse_whitespace(line)[:_MAX_LINE_LENGTH]
                findings_by_index[index] = LogFinding(
                    excerpt, cause.summary, impact.cause, impact.is_damage, impact.is_removed, impact.is_database_damage
                )
    return tuple(findings_by_index[index] for index in sorted(findings_by_index, reverse=True))


def format_log_excerpt(log_tail: Sequence[str]) -> str:
    """Return the most informative log lines, to append to an error message."""
    matches = [finding.line for finding in analyze_log(log_tail)][:_MAX_MATCHED_LINES]
    crash_index = next(
        (index for index in reversed(range(len(log_tail))) if _CRASH.match(log_tail[index])), len(log_tail)
    )
    fallback = log_tail[crash_index : crash_index + _EXCERPT_LINES] or log_tail[-_EXCERPT_LINES:]
    lines = matches[::-1] or [collapse_whitespace(line)[:_MAX_LINE_LENGTH] for line in fallback]
    return "".join(["\nThe log ends with:", *(f"\n> {line}" for line in lines)]) if lines else ""


def find_damage(findings: Sequence[LogFinding]) -> LogFinding | None:
    return next((finding for finding in findings if finding.is_damage), None)


def find_removal(findings: Sequence[LogFinding]) -> LogFinding | None:
    return next((finding for finding in findings if finding.is_removed), None)


def find_informational(findings: Sequence[LogFinding]) -> tuple[LogFinding, ...]:
    return tuple(finding for finding in findings if not (finding.is_damage or finding.is_removed or finding.cause))


def find_cause(findings: Sequence[LogFinding]) -> LogFinding | None:
    return next((finding for finding in findings if finding.cause), None)
