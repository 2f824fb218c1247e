"""What etcd's log says of why it does not run: one table of causes, for `doctor` and for recoveries.

- Each pattern names the place in etcd, or the thread, that its words come from.
- A log runs over many starts: lines before the last start, or before etcd was stopped on purpose, count no more for a
  recovery. Of several findings the last one counts, and damage counts before a cause.
- A cause counts as long as nothing newer contradicts it (`LogCause.counting`): words with which it is over, a start
  that went past it, or the silence of a program that would have said it again. A program that has ended says nothing
  any more, so its last words stand, however old they are; and silence heals no damage. What members and API servers
  answer now is held against a cause by those who ask them.
- Damage to the WAL keeps a member from starting and says nothing against its database; only a few lines speak of that.
- A finding is never the only evidence against a member that answers.
- Damage is a sentence about data, never the name of a function: out of memory, Go prints what every thread was at.
- A full disk or a file that may not be opened keeps etcd from its data, too, and is no damage.
- etcd 3.4 logs plain text unless told otherwise, and many of its words differ.
  tests/real/test_log_causes.py brings real members to say them.

When a line was written, by etcd, the kubelet, Talos or a program of Kubernetes:
- The journal and container runtimes put an exact time before each line, which counts before the program's own.
- Programs cut off what they hold for known. klog's `E1222 00:11:40.123456` has no year: it is the last one in which
  that moment was not still to come, unless by days, as where a clock is wrong. klog and Talos itself tell no zone, and
  mean UTC where nothing stands before them (a Talos node). The plain text of etcd 3.4 is in a zone that nobody tells:
  it counts as late as it can be.
- A line without a readable time is as old as the one before it, since a panic or the rest of a message follows what was
  said at that moment. At the beginning of a log it is as old as the first line with a time.
- In a log without any readable time every line counts: a cause that is shown too long costs a look, one that is missed
  while its symptom lasts costs more.
- A time that is still to come tells of a clock that was set back, or of one that we do not know: such
  a line counts, too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.findings import Code
from etcd_dr.domain.text import one_line
from etcd_dr.hints import ShellCommand, hint, hint_parts

# embed/etcd.go, print, and etcdmain/etcd.go where 3.4 logs plain text; pkg/osutil/interrupt_unix.go, HandleInterrupts
_STARTED = re.compile(
    r"starting an etcd server|etcdmain: etcd Version: |received (\w+ )?signal[;,] shutting down", re.IGNORECASE
)
# embed/serve.go, serve, of all versions
SERVED = re.compile(r"ready to serve client requests|serving (insecure )?client (requests|traffic)", re.IGNORECASE)
# zap's levels; Go's runtime, behind what the journal or a container runtime puts before its lines; capnslog's "critical" of 3.4
_FATAL = re.compile(r'"level":"(fatal|panic)"|^(\d{4}-\S+ (std(out|err) [FP] )?)?(panic|fatal error): | C \| ')
_LONGEST_LINE = 300
_COUNTED = timedelta(minutes=5)  # from how far back the lines count of what is still said
_STARTED_AGAIN = timedelta(minutes=10)  # the kubelet waits for up to five minutes, and then etcd needs a while to fail
# crypto/x509, verify.go: why a certificate is refused, where the other side says only that it is
_REASON = re.compile(r"x509: |expired certificate", re.IGNORECASE)
# errno: what keeps etcd from a sound file
_SOUND_FILE = (
    r"(?!.*(no space left|quota exceeded|file too large|permission denied|read-only file system|too many open files"
    r"|cannot allocate memory))"
)
_KEEP = hint(
    "Do not modify the data directory. Plan a recovery, which moves the data aside before replacing it:",
    ShellCommand("etcd-dr recover plan"),
)
# embed/config_logging.go: another client's certificate was refused, which ends no member
_OF_OTHERS = re.compile("rejected connection.*(bad certificate|unknown (certificate )?authority)", re.IGNORECASE)
_MOST_LINES = 3
_LAST_LINES = 6
_CRASH = re.compile(r"panic: |fatal error: ")
"""What a Go program says before the trace of a crash, which is longer than what anybody is shown."""
_DATE = r"\d{4}-\d\d-\d\d"
_CLOCK = r"\d\d:\d\d:\d\d(?:\.\d+)?"
_BEHIND_UTC = timedelta(hours=12)  # the westernmost zone, whose clocks show the least
_YEARS = 9  # 29 February may be that long ago: 1896 to 1904, 2096 to 2104
_AHEAD = timedelta(days=30)
"""How far a line may be ahead of the time that we know, before its year is taken for the last one."""


class Cause(StrEnum):
    """What keeps a member down, or what it complains of, that can be removed without touching its data."""

    NONE = ""
    CERTIFICATE_EXPIRED = "certificate-expired"
    DISK_FULL = "disk-full"
    NO_SPACE = "no-space"
    """The alarm NOSPACE: the database reached its quota."""
    FALSE_CORRUPT = "false-corrupt"
    """The alarm CORRUPT, while its hash equals the majority's (etcd-io/etcd#15919, #18274)."""
    MANIFEST_WRONG = "manifest-wrong"
    """The way etcd is started: flags, files or addresses that do not fit."""
    ADDRESS_CHANGED = "address-changed"
    """The others look for it at an address that it does not have any more."""
    FORCES_NEW_CLUSTER = "forces-new-cluster"
    """It is set to start with --force-new-cluster, which throws every other member out."""
    FILES_GONE = "files-gone"
    """Its files were deleted under the running process, which serves from what it holds open until it ends."""
    LEARNER_BEHIND = "learner-behind"
    LEARNER_STUCK = "learner-stuck"


@dataclass(frozen=True, slots=True)
class Consequence:
    """What a cause means for a recovery; one without any is worth showing and decides nothing."""

    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False
    spoils_database: bool = False


_WRONG_START = Consequence(Cause.MANIFEST_WRONG)
SLOW_DISK = (
    "Another process is writing to the disk, or the disk is too slow for etcd. An fsync should take less than 10 ms."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCause(Code):
    """A cause with the pattern of its words; case does not matter.

    `summary` is a complete clause that can follow "the etcd log shows that". `next_step` is a hint that may name
    commands for the node, such as {flags} and {df} (`findings.logs`); `on_talos` is the next step where Talos does by
    itself what is done by hand elsewhere. `while_running`: counts against a member that runs, too; what does not is
    over once it has served. `repeated_within`: while it lasts, a program that runs says it again within this time, None
    where it is said once. `ends`: the words with which it is over. `vague`: those of its words that other causes have,
    too; they count where no line says more. `for_recovery`: what it means where a member is to be recovered; a recovery
    overlooks causes without it.
    """

    checked: str = "The end of the etcd log, read from the container's log files, crictl or the journal."
    pattern: str
    summary: str
    next_step: str
    on_talos: str = ""
    while_running: bool = False
    at_least: int = 1
    repeated_within: timedelta | None = timedelta(minutes=5)
    ends: str = ""
    vague: str = ""
    for_recovery: Consequence | None = None

    def counting(self, log: Sequence[str], *, read_at: datetime | None = None, runs: bool = False) -> Sequence[str]:
        """Return the end of the log in which nothing contradicts this cause.

        `read_at` is when it was read, by the clock of its node; None: times are not looked at. `runs`: what wrote it
        could have said more until then.
        """
        if self.ends:
            log = _after_last(re.compile(self.ends, re.IGNORECASE), log)
        if not self.while_running:
            log = _after_last(SERVED, log)
        if read_at is None or self.repeated_within is None or not any(map(self.names, log)):
            return log
        within = self.repeated_within if runs else max(self.repeated_within, _STARTED_AGAIN)
        until = read_at if runs else last_time(log, read_at=read_at)
        if until is None:
            return log
        if not any(map(self.names, lines_since(log, until - within, read_at=read_at))):
            return ()
        return lines_since(log, until - max(within, _COUNTED), read_at=read_at)

    def lines_of(self, log: Sequence[str], *, read_at: datetime | None = None, runs: bool = False) -> list[str]:
        """Return the lines that name this cause, as far as they count; none where they are too few."""
        log = self.counting(log, read_at=read_at, runs=runs)
        found = list(filter(self.names, log))
        if self.vague and any(_REASON.search(line) for line in log):
            found = [line for line in found if not re.search(self.vague, line, re.IGNORECASE)]
        return found if len(found) >= self.at_least else []

    def names(self, line: str) -> bool:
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
            "The other members are not affected. Verify that this member's ID is no longer in the member list:",
            ShellCommand("etcd-dr members"),
            "Then rejoin the member with an empty data directory:",
            ShellCommand("etcd-dr recover plan"),
        ),
        for_recovery=Consequence(is_removed=True),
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
            ShellCommand("etcd-dr recover plan"),
        ),
        while_running=True,
        for_recovery=Consequence(),
    ),
    # bbolt freelist.go and db.go; bbolt#335, etcd-io/etcd#18642. A file that was cut short ends in a memory fault, and a
    # page of nonsense in an index that is out of range.
    LogCause(
        "log.database_damaged",
        "critical",
        "etcd crashes with `panic: freepages`, `page already freed` or `invalid database`.",
        "The usual cause is a power loss or a faulty disk. If the cluster has quorum, replace the member. If quorum "
        "is lost, the damaged database may still be the best source of data. To compare the sources, run `etcd-dr "
        "recover plan`.",
        pattern=r"freepages: |freelist: .*panic|invalid freelist|page \d+ already freed|invalid database|unexpected page"
        r"|assertion failed: page|file size too small|invalid page type|open database.*(checksum error|version mismatch)"
        r"|unexpected fault address|panic: runtime error: (slice bounds|index) out of range",
        summary="the database is damaged",
        next_step=hint(
            "Restarting etcd does not help. If the other members have quorum, this member can be replaced without "
            "data loss.",
            _KEEP,
        ),
        repeated_within=None,
        for_recovery=Consequence(is_damage=True, spoils_database=True),
    ),
    # wal/wal.go, wal/decoder.go, raft/log.go; raft/raft.go, validate: a WAL without its first record has no member id. 3.7
    # ends in a memory fault before that, and only etcdserver/bootstrap.go has said whom it restarts.
    # etcd puts a damaged snapshot file aside by itself and goes on ("snap: crc mismatch").
    LogCause(
        "log.wal_damaged",
        "critical",
        "etcd logs `walpb: crc mismatch`, `wal: file not found` or `tocommit is out of range`.",
        "WAL files are damaged or were deleted. If the cluster has quorum, replace the member.",
        pattern=r"(?<!snap: )crc mismatch|wal: (file not found|max entry size|slice bounds)|cannot use none as id"
        r'|restarting local member","cluster-id":"0"'
        rf"|(failed to (open|read) WAL|(open|read) wal error){_SOUND_FILE}"
        r"|tocommit\(\d+\) is out of range|\.wal: (no such file|file does not exist)",
        summary="the write-ahead log is missing, incomplete or damaged",
        next_step=hint(
            "Restarting etcd does not help. Do not delete WAL files, because that makes the damage worse.", _KEEP
        ),
        repeated_within=None,
        for_recovery=Consequence(is_damage=True),
    ),
    # etcdserver/storage/backend.go, recoverSnapshotBackend
    LogCause(
        "log.snapshot_missing",
        "critical",
        "etcd logs `failed to recover v3 backend from snapshot`.",
        "The data directory is incomplete or was copied while etcd was running. If the cluster has quorum, replace "
        "the member.",
        pattern=r"failed to (find|recover).*(database|backend).*snapshot|recovering backend from snapshot error"
        r"|no available snapshot",
        summary="the database does not match the write-ahead log",
        next_step=hint("Part of the data directory was deleted or copied from another location.", _KEEP),
        repeated_within=None,
        for_recovery=Consequence(is_damage=True),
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
            ShellCommand("etcd-dr recover plan"),
        ),
    ),
    # etcdserver/api/membership/cluster.go, ValidateClusterAndAssignIDs; config/config.go, advertiseMatchesCluster;
    # cluster_util.go, GetClusterFromRemotePeers, which may have failed for a certificate, too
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
        vague="could not retrieve cluster information",
        for_recovery=_WRONG_START,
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
        for_recovery=_WRONG_START,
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
            ShellCommand("etcd-dr upgrade back"),
            "Before you retry the upgrade, follow the steps in `etcd-dr docs upgrade-etcd`.",
        ),
        for_recovery=_WRONG_START,
    ),
    # etcdserver/api/membership/cluster.go, RemoveMember, and ValidateMaxLearnerConfig at a start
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
            ShellCommand("etcd-dr recover plan"),
        ),
        for_recovery=_WRONG_START,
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
        for_recovery=_WRONG_START,
    ),
    # etcdserver/version, decideClusterVersion and mustDetectDowngrade; storage/schema, schemaChangesForVersion: 3.6 on a
    # database that 3.7 has written to
    LogCause(
        "log.downgrade",
        "critical",
        "etcd logs `invalid downgrade` or `server version is lower than determined cluster version`.",
        "Start the newer etcd version again. etcd can be downgraded by only one minor version, and only with "
        "`etcdctl downgrade`.",
        pattern=r"invalid downgrade(?!.*when downgrade is enabled)|cannot downgrade|server version is lower than determined cluster version"
        r"|version \\?\"\d+\.\d+\.\d+\\?\" is not supported",
        summary="the member's etcd version is older than the cluster version",
        next_step=hint(
            "Start the etcd version that the member ran before. A downgrade requires `etcdctl downgrade`. Check "
            "which image or binary is configured:",
            ShellCommand("{flags}"),
        ),
        for_recovery=_WRONG_START,
    ),
    # not "etcdserver: permission denied", which answers a client without the right; etcdmain/etcd.go of 3.4, identifyDataDir,
    # does not say why it cannot list it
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
        for_recovery=_WRONG_START,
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
        for_recovery=_WRONG_START,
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
        for_recovery=Consequence(Cause.DISK_FULL),
    ),
    # etcdserver/server.go and apply.go: clients are told "mvcc: database space exceeded", and the log has other words. From
    # 3.6 on a member logs the alarm only where it finds no room for what was agreed on already, and never that it was
    # disarmed; the database is defragmented before that.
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
            ShellCommand("etcd-dr recover plan"),
            "Alternatively, run the steps manually:",
            ShellCommand("{make_room}"),
        ),
        while_running=True,
        repeated_within=None,
        ends=r"alarm disarmed.*NOSPACE|finished defragmenting",
        for_recovery=Consequence(Cause.NO_SPACE),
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
            "Check the validity dates:",
            ShellCommand("{certs}"),
            "Renew the certificates on every node. etcd loads the new files automatically. On kubeadm, run this "
            "command and then restart kube-apiserver:",
            ShellCommand("kubeadm certs renew all"),
        ),
        on_talos=hint(
            "Talos renews these certificates automatically, so check the node's clock first:", ShellCommand("{time}")
        ),
        while_running=True,
        for_recovery=Consequence(Cause.CERTIFICATE_EXPIRED),
    ),
    LogCause(
        "log.certificate_name",
        "critical",
        "etcd logs `x509: certificate is valid for …, not …`.",
        "The node's address has changed. Reissue its server and peer certificates.",
        pattern=r"x509: (certificate is valid for|cannot validate certificate for|certificate is not valid for any)",
        summary="a certificate is not valid for the address in use",
        next_step=hint(
            "The address has changed, or the certificate never included it. Check the names in the certificates:",
            ShellCommand("{certs}"),
            "Reissue the certificate with the correct names. On kubeadm, move its .crt and .key files to another "
            "directory on this node, then run:",
            ShellCommand("kubeadm init phase certs etcd-server"),
            ShellCommand("kubeadm init phase certs etcd-peer"),
        ),
        on_talos=hint(
            "Talos reissues the certificates for the node's addresses at boot. Check the addresses:",
            ShellCommand("{ports}"),
            "Then reboot the node:",
            ShellCommand("{reboot}"),
        ),
        while_running=True,
        for_recovery=_WRONG_START,
    ),
    # crypto/tls, alert.go: "bad certificate" is all that one is told whose certificate the other side refuses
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
        on_talos=hint(
            "cluster.etcd.ca must be identical in the machine configuration of all control plane nodes. One node "
            "has the secrets of another cluster. Compare the issuer on every node:",
            ShellCommand("{ca}"),
        ),
        while_running=True,
        at_least=2,
        vague="bad certificate",
        for_recovery=_WRONG_START,
    ),
    # crypto/tls, tls.go, X509KeyPair: a file that is there and is not what it should be
    LogCause(
        "log.file_missing",
        "critical",
        "etcd logs `open /etc/kubernetes/pki/…: no such file or directory`.",
        "If your snapshots include companion files, restore the missing file from a snapshot.",
        pattern=r"(open|stat) \S+\.(crt|pem|key|ya?ml|json|conf): no such file"
        r"|tls: (private key (type )?does not match|failed to (find|parse) )",
        summary="a file that is required at startup is missing or damaged",
        next_step=hint(
            "Check the certificate files:",
            ShellCommand("{certs}"),
            "Restore the affected file from another node or from a snapshot's companion files. To download the "
            "companion files, run:",
            ShellCommand("etcd-dr snapshot fetch --companions NEW-DIRECTORY"),
        ),
        for_recovery=_WRONG_START,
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
        while_running=True,
    ),
    # wal/wal.go, syncFile; etcdserver/util.go; etcdserver/raft.go. Reads that fail had waited for a quorum, on any disk.
    LogCause(
        "log.slow_disk",
        "warning",
        "etcd logs `slow fdatasync` or `apply request took too long`.",
        "Give etcd a dedicated disk. A slow disk causes leader elections.",
        pattern=r"slow fdatasync|failed to send out heartbeat on time"
        r'|^(?!.*(ReadIndex response |"error":"|with result "error:)).*took too long',
        summary="disk operations are frequently slow",
        next_step=hint(SLOW_DISK, "Check the disk activity:", ShellCommand("{iostat}")),
        while_running=True,
        at_least=5,
        repeated_within=timedelta(minutes=15),
    ),
    # etcdserver/api/v3rpc/rpctypes, ErrGRPCLearnerNotReady, as clients are told; membership/cluster.go, AddMember and Recover,
    # as a learner logs it from some 3.5 on. What ends it is there, too, and in raft.go, switchToConfig; at a restart 3.7 goes
    # through the old changes without raft, and names nobody who was promoted.
    LogCause(
        "log.learner",
        "warning",
        "etcd logs `can only promote a learner member which is in sync`.",
        "A learner cannot vote until it is promoted.",
        pattern=r"can only promote a learner member which is in sync|rpc not supported for learner"
        r'|"local-member-id":"(?P<itself>\w+)","(added|recovered-remote)-peer-id":"(?P=itself)".*-peer-is-learner":true',
        summary="the member is a learner that has not been promoted",
        next_step=hint(
            "A learner cannot vote. After the learner has caught up with the leader, promote it:",
            ShellCommand("etcd-dr recover plan"),
            "To promote the learner manually, look up its member ID and pass the ID to etcdctl:",
            ShellCommand("etcd-dr members"),
            ShellCommand("etcdctl member promote ID"),
        ),
        on_talos=hint(
            "Talos promotes learners automatically, but promotion requires quorum. Check which members are "
            "unreachable:",
            ShellCommand("etcd-dr members"),
        ),
        while_running=True,
        repeated_within=None,
        ends=r"switched to configuration voters=\([\da-f ]+\)(?! learners)|permanently removed from the cluster"
        r'|already promoted member"|"local-member-id":"(?P<itself>\w+)","promoted-member-id":"(?P=itself)"',
    ),
    LogCause(
        "log.memory",
        "critical",
        "etcd logs `cannot allocate memory`.",
        "etcd maps its entire database into memory, so the node should have more memory than the database size.",
        pattern=r"out of memory|cannot allocate memory|failed to reserve .*memory|oom-kill|killed by the OOM killer",
        summary="the member ran out of memory",
        next_step=hint(
            "The node has too little memory for the database, or another process is using the memory. Check the "
            "memory usage:",
            ShellCommand("{memory}"),
        ),
    ),
)


# pkg/kubelet/images and container runtimes. The kubelet says it again whenever it looks at the pod: every ten to fifteen seconds.
NO_IMAGE = LogCause(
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
    ends=r"successfully pulled image|(created|started) container",
    for_recovery=_WRONG_START,
)


def fill_hint(template: str, values: Mapping[str, object]) -> str:
    """Return a hint with its `{placeholders}` filled in. In a command, each line of a value becomes a separate command."""
    return hint(
        *(
            ShellCommand(part.text.format_map(values)) if isinstance(part, ShellCommand) else part.format_map(values)
            for part in hint_parts(template)
        )
    )


def since_last_start(log: Sequence[str]) -> Sequence[str]:
    """Return the lines after the last start, or after the last stop that was asked for."""
    return _after_last(_STARTED, log)


def has_served(log: Sequence[str]) -> bool:
    """Whether etcd came to answer clients after its last start."""
    return any(SERVED.search(line) for line in since_last_start(log))


def end_of_last_start(log: Sequence[str]) -> str:
    """Return the line with which etcd ended at its last start; empty where it served, or did not say."""
    if has_served(log):
        return ""
    return next((one_line(line)[:_LONGEST_LINE] for line in since_last_start(log) if _FATAL.search(line)), "")


def _after_last(mark: re.Pattern[str], log: Sequence[str]) -> Sequence[str]:
    """Return the lines after the last one with this mark; all where none has it."""
    marks = [number for number, line in enumerate(log) if mark.search(line)]
    return log[marks[-1] + 1 :] if marks else log


@dataclass(frozen=True, slots=True)
class LogFinding:
    """One line that says something. `spoils_database`: the damage is in the database itself, not beside it."""

    line: str
    meaning: str
    cause: Cause = Cause.NONE
    is_damage: bool = False
    is_removed: bool = False
    spoils_database: bool = False


_FOR_RECOVERY = tuple((cause, cause.for_recovery) for cause in (*CAUSES, NO_IMAGE) if cause.for_recovery)


def read_log(log_tail: Sequence[str], *, read_at: datetime | None = None, runs: bool = False) -> tuple[LogFinding, ...]:
    """Return the findings in the lines, the last line first; `read_at` and `runs` as in `LogCause.counting`."""
    log = since_last_start(log_tail)
    named: dict[int, LogFinding] = {}
    for cause, what in reversed(_FOR_RECOVERY):  # where a line names several, the first one counts
        counting = cause.counting(log, read_at=read_at, runs=runs)
        for number, line in enumerate(counting, start=len(log) - len(counting)):
            if cause.names(line) and not _OF_OTHERS.search(line):
                shown = one_line(line)[:_LONGEST_LINE]
                named[number] = LogFinding(
                    shown, cause.summary, what.cause, what.is_damage, what.is_removed, what.spoils_database
                )
    return tuple(named[number] for number in sorted(named, reverse=True))


def log_end(log_tail: Sequence[str]) -> str:
    """Return the end of a log, as lines to follow a sentence: those with findings, else what a crash
    begins with, else the last ones."""
    said = [finding.line for finding in read_log(log_tail)][:_MOST_LINES]
    crash = next((place for place in reversed(range(len(log_tail))) if _CRASH.match(log_tail[place])), len(log_tail))
    last = log_tail[crash : crash + _LAST_LINES] or log_tail[-_LAST_LINES:]
    lines = said[::-1] or [one_line(line)[:_LONGEST_LINE] for line in last]
    return "".join(["\nThe log ends with:", *(f"\n> {line}" for line in lines)]) if lines else ""


def find_damage(findings: Sequence[LogFinding]) -> LogFinding | None:
    """Return the last line that says that the data cannot be used."""
    return next((finding for finding in findings if finding.is_damage), None)


def find_removal(findings: Sequence[LogFinding]) -> LogFinding | None:
    return next((finding for finding in findings if finding.is_removed), None)


def find_hints(findings: Sequence[LogFinding]) -> tuple[LogFinding, ...]:
    """Return what is worth showing and decides nothing."""
    return tuple(c for c in findings if not (c.is_damage or c.is_removed or c.cause))


def find_cause(findings: Sequence[LogFinding]) -> LogFinding | None:
    """Return the last line that names a cause."""
    return next((finding for finding in findings if finding.cause), None)


def _in_utc(said: str) -> datetime:
    return datetime.fromisoformat(said).replace(tzinfo=UTC)


def _of_klog(found: re.Match[str], read_at: datetime) -> datetime:
    month = int(found[1])
    day = int(found[2])
    clock = found[3]
    latest = (read_at + _AHEAD).astimezone(UTC)
    for year in range(latest.year, latest.year - _YEARS, -1):
        try:
            written = _in_utc(f"{year}-{month:02}-{day:02}T{clock}")
        except ValueError:  # no leap year
            continue
        if written <= latest:
            return written
    raise ValueError(found[0])


_FORMATS: tuple[tuple[re.Pattern[str], Callable[[re.Match[str], datetime], datetime]], ...] = (
    # the journal as we ask for it, container runtimes, zap's console encoder (Talos' controllers)
    (re.compile(rf"^({_DATE}T{_CLOCK}(?:Z|[+-]\d\d:?\d\d))"), lambda found, _: datetime.fromisoformat(found[1])),
    # zap's JSON encoder, as etcd from 3.5 on has it; other programs' JSON and logfmt
    (
        re.compile(rf'(?:"ts":|"time":|\btime=)"({_DATE}T{_CLOCK}(?:Z|[+-]\d\d:?\d\d))"'),
        lambda found, _: datetime.fromisoformat(found[1]),
    ),
    # component-base/logs/json: the kubelet on Talos
    (re.compile(r'"ts":(\d{12,13}(?:\.\d+)?)\b'), lambda found, _: datetime.fromtimestamp(float(found[1]) / 1000, UTC)),
    # klog/v2, header; the kubelet's first lines, before it knows its settings, are always such ones
    (re.compile(rf"^[IWEF](\d\d)(\d\d) ({_CLOCK})\s"), _of_klog),
    # machined, by Go's log, which may stand behind the name of its program
    (re.compile(rf"^(?:\[\w+\] )?(\d{{4}}/\d\d/\d\d {_CLOCK}) "), lambda found, _: _in_utc(found[1].replace("/", "-"))),
    # coreos/pkg/capnslog, PrettyFormatter
    (re.compile(rf"^({_DATE} {_CLOCK}) [A-Z] \| "), lambda found, _: _in_utc(found[1]) + _BEHIND_UTC),
)


def time_of(line: str, *, read_at: datetime) -> datetime | None:
    """Return when a line was written, None where it does not tell. `read_at` is when it was read, by
    the clock of its node."""
    for pattern, read in _FORMATS:
        if found := pattern.search(line):
            try:
                return read(found, read_at)
            except (ValueError, OverflowError):  # digits that are no date
                return None
    return None


def lines_since(log: Sequence[str], moment: datetime, *, read_at: datetime) -> Sequence[str]:
    """Return the lines after the last one that is older than this moment, with what belongs to that one."""
    times = [time_of(line, read_at=read_at) for line in log]
    older = [number for number, time in enumerate(times) if time is not None and time < moment]
    if not older:
        return log
    begin = older[-1] + 1
    while begin < len(log) and times[begin] is None:
        begin += 1
    return log[begin:]


def last_time(log: Sequence[str], *, read_at: datetime) -> datetime | None:
    """Return when its writer said the last thing, None where no line tells."""
    return next((time for line in reversed(log) if (time := time_of(line, read_at=read_at)) is not None), None)
