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
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.health.report import Code
from etcd_dr.domain.text import one_line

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
_KEEP = "Keep its data as it is: etcd-dr recover plan, which moves it aside before anything replaces it"
# embed/config_logging.go: another client's certificate was refused, which ends no member
_OF_OTHERS = re.compile("rejected connection.*(bad certificate|unknown (certificate )?authority)", re.IGNORECASE)
_MOST_LINES = 3
_LAST_LINES = 6
_CRASH = re.compile(r"panic: |fatal error: ")
"""What a Go program says before the trace of a crash, which is longer than what anybody is shown."""
_DATE, _CLOCK = r"\d{4}-\d\d-\d\d", r"\d\d:\d\d:\d\d(?:\.\d+)?"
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


@dataclass(frozen=True, slots=True, kw_only=True)
class LogCause(Code):
    """A cause with the pattern of its words; case does not matter.

    `summary` follows "etcd's log says that" and "its log says that", so it names neither again. `next_step` may name
    commands for the node, such as {flags} and {df} (`findings.logs`); `on_talos` is the next step where Talos does by
    itself what is done by hand elsewhere. `while_running`: counts against a member that runs, too; what does not is
    over once it has served. `repeated_within`: while it lasts, a program that runs says it again within this time, None
    where it is said once. `ends`: the words with which it is over. `vague`: those of its words that other causes have,
    too; they count where no line says more. `for_recovery`: what it means where a member is to be recovered; a recovery
    overlooks causes without it.
    """

    checked: str = "The end of etcd's log: the container's files, crictl, or the journal."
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
    LogCause("log.removed", "warning", "the member has been permanently removed from the cluster.",
        "The others have quorum: it joins anew with an empty directory. A full recovery would be wrong.",
        pattern=r"permanently removed from the cluster",
        summary="the member was removed from the cluster",
        next_step="The others are fine, this is no disaster. See that its id is no member any more (etcd-dr members), then "
        "let it join anew with an empty directory: etcd-dr recover plan",
        for_recovery=Consequence(is_removed=True)),
    # rafthttp/http.go, errClusterIDMismatch
    LogCause("log.cluster_id", "critical", "request cluster ID mismatch.",
        "Some members were restored and others were not. All must come from the same restore.",
        pattern=r"cluster ID mismatch",
        summary="it meets members of another cluster",
        next_step="Its data, or theirs, is of another cluster: a restore on one node only, or a node that was not wiped. Wipe "
        "nothing before it is clear which one is right: etcd-dr members; etcd-dr recover plan",
        while_running=True,
        for_recovery=Consequence()),
    # bbolt freelist.go and db.go; bbolt#335, etcd-io/etcd#18642. A file that was cut short ends in a memory fault, and a
    # page of nonsense in an index that is out of range.
    LogCause("log.database_damaged", "critical", "panic: freepages, page already freed, invalid database.",
        "A power loss or a bad disk. With quorum, replace the member; without, its readable part may still be the best "
        "that there is: recover plan compares.",
        pattern=r"freepages: |freelist: .*panic|invalid freelist|page \d+ already freed|invalid database|unexpected page"
        r"|assertion failed: page|file size too small|invalid page type|open database.*(checksum error|version mismatch)"
        r"|unexpected fault address|panic: runtime error: (slice bounds|index) out of range",
        summary="its database is damaged",
        next_step=f"Restarting does not help. {_KEEP}. While the others hold quorum, it is replaced and nothing is lost.",
        repeated_within=None,
        for_recovery=Consequence(is_damage=True, spoils_database=True)),
    # wal/wal.go, wal/decoder.go, raft/log.go; raft/raft.go, validate: a WAL without its first record has no member id. 3.7
    # ends in a memory fault before that, and only etcdserver/bootstrap.go has said whom it restarts.
    # etcd puts a damaged snapshot file aside by itself and goes on ("snap: crc mismatch").
    LogCause("log.wal_damaged", "critical", "walpb: crc mismatch; wal: file not found; tocommit is out of range.",
        "Files of the WAL are damaged or were deleted. With quorum, replace the member.",
        pattern=r"(?<!snap: )crc mismatch|wal: (file not found|max entry size|slice bounds)|cannot use none as id"
        r'|restarting local member","cluster-id":"0"'
        rf"|(failed to (open|read) WAL|(open|read) wal error){_SOUND_FILE}"
        r"|tocommit\(\d+\) is out of range|\.wal: (no such file|file does not exist)",
        summary="its write-ahead log is damaged or incomplete",
        next_step=f"Restarting does not help, and deleting WAL files makes it worse. {_KEEP}.",
        repeated_within=None,
        for_recovery=Consequence(is_damage=True)),
    # etcdserver/storage/backend.go, recoverSnapshotBackend
    LogCause("log.snapshot_missing", "critical", "failed to recover v3 backend from snapshot.",
        "A directory that was copied while etcd ran, or a part of it. With quorum, replace the member.",
        pattern=r"failed to (find|recover).*(database|backend).*snapshot|recovering backend from snapshot error"
        r"|no available snapshot",
        summary="its database does not fit its write-ahead log",
        next_step=f"A part of the directory was deleted or copied from elsewhere. {_KEEP}.",
        repeated_within=None,
        for_recovery=Consequence(is_damage=True)),
    # etcdserver/bootstrap.go, bootstrapNewClusterNoWAL
    LogCause("log.already_bootstrapped", "critical", "member … has already been bootstrapped.",
        "Its directory is empty, and it is told to begin a new cluster. Replace it while the others hold quorum.",
        pattern=r"has already been bootstrapped",
        summary="it is a member already and has no data: it is started with --initial-cluster-state=new",
        next_step="Its data was lost or its path changed. If the data is elsewhere, correct --data-dir; if it is gone, "
        "replace the member while the others hold quorum: etcd-dr recover plan"),
    # etcdserver/api/membership/cluster.go, ValidateClusterAndAssignIDs; config/config.go, advertiseMatchesCluster;
    # cluster_util.go, GetClusterFromRemotePeers, which may have failed for a certificate, too
    LogCause("log.initial_cluster", "critical", "member count is unequal; couldn't find local name.",
        "--initial-cluster must list the members as etcd knows them, when a member joins.",
        pattern=r"couldn't find local name|member count is unequal|unmatched member|mismatch member id"
        r"|error validating peerURLs|missing from --initial-|initial cluster .* has duplicate url"
        r"|could not retrieve cluster information",
        summary="its --initial-cluster does not fit the member list, or no member in it answers",
        next_step="It may list only members that exist, this one included, with the peer URLs that etcd knows. Compare: "
        "etcd-dr members; {flags}",
        vague="could not retrieve cluster information",
        for_recovery=_WRONG_START),
    # etcdmain/config.go and etcd.go; embed/config.go, Validate
    LogCause("log.flag_unknown", "critical", "flag provided but not defined.",
        "Undo the last change of the manifest or unit; flags go away with new versions.",
        pattern=r"flag provided but not defined|unknown flag|invalid value .* for flag|conflicting environment variable"
        r"|(failed to verify|error verifying) flags(?!.*(no such file|permission denied))|(unrecognized|unknown) level",
        summary="it does not accept a flag",
        next_step="A flag of another version, a value that does not fit the others, or the same setting as flag and variable. "
        "See what was changed: {flags}",
        for_recovery=_WRONG_START),
    # etcdserver/apply_v2.go, v2ToV3Request, and bootstrap.go, recoverSnapshot; apply.go of 3.7.0 to 3.7.3
    LogCause("log.v2_refused", "critical", "detected disallowed v2 WAL; detected disallowed custom content in v2store.",
        "The release before starts on the same data, and nothing is lost. The cure is done there.",
        pattern=r"disallowed v2 WAL|disallowed custom content in v2store|unmarshal should never fail",
        summary="its release does not take what the v2 API left in its files",
        next_step="Start the release that ran before on the same directory: etcd-dr upgrade back. What to do there before the next try: "
        "etcd-dr docs upgrades",
        for_recovery=_WRONG_START),
    # etcdserver/api/membership/cluster.go, RemoveMember, and ValidateMaxLearnerConfig at a start
    LogCause("log.members_wrong", "critical", "failed to delete member from store; too many learner members at a start.",
        "The member list in its database is wrong, which 3.6 believes. 3.5.26 and newer start on it and correct it.",
        pattern=r'failed to delete member from store|"level":"(fatal|panic)".*too many learner members',
        summary="it believes a member list that has been wrong for long",
        next_step="Nothing is lost. Start etcd 3.5.26 or a newer 3.5 on the same directory, on every member, which corrects it. Where that ends "
        "with `invalid downgrade`, a new cluster is made of the members' own data: etcd-dr recover plan",
        for_recovery=_WRONG_START),
    # api/membership/downgrade.go, mustDetectDowngrade
    LogCause("log.downgrade_open", "critical", "server version is not allowed to join when downgrade is enabled.",
        "Stop no other member. End the downgrade, start this member with etcd 3.6 on its own data, and then with 3.5 again.",
        pattern=r"not allowed to join when downgrade is enabled",
        summary="a downgrade was enabled and has not ended, and no member of 3.5 starts while that is so",
        next_step="Stop no other member: it would not start again, either. How the downgrade is ended, and this member started: "
        "etcd-dr docs EtcdDRFindingCritical",
        for_recovery=_WRONG_START),
    # etcdserver/version, decideClusterVersion and mustDetectDowngrade; storage/schema, schemaChangesForVersion: 3.6 on a
    # database that 3.7 has written to
    LogCause("log.downgrade", "critical", "invalid downgrade; server version is lower than determined cluster version.",
        "Start the newer version again. etcd goes back by one minor version, and only by etcdctl downgrade.",
        pattern=r"invalid downgrade(?!.*when downgrade is enabled)|cannot downgrade|server version is lower than determined cluster version"
        r"|version \\?\"\d+\.\d+\.\d+\\?\" is not supported",
        summary="its version is older than the cluster's",
        next_step="Start the version that it ran before; etcd goes back only by etcdctl downgrade. See the image or program: "
        "{flags}",
        for_recovery=_WRONG_START),
    # not "etcdserver: permission denied", which answers a client without the right; etcdmain/etcd.go of 3.4, identifyDataDir,
    # does not say why it cannot list it
    LogCause("log.permission", "critical", "permission denied.",
        "Owner and mode of the data directory or of a key; after a restore as another user, or SELinux.",
        pattern=r"(?<!etcdserver: )permission denied|error listing data dir|read-only file system",
        summary="it may not read or write a file",
        next_step="Owner and mode must be those of the user that runs it, the directory 0700. Where the file system became "
        "read-only, dmesg tells its errors. See: {ls}",
        for_recovery=_WRONG_START),
    LogCause("log.address", "critical", "bind: address already in use; cannot assign requested address.",
        "Another process has the port, or the node lost the address.",
        pattern=r"address already in use|cannot assign requested address",
        summary="it cannot listen on its address",
        next_step="An older etcd still runs, or the node's address changed. See: {ports}",
        for_recovery=_WRONG_START),
    LogCause("log.disk_full", "critical", "no space left on device.",
        "Make room; etcd's own files are never what may go.",
        pattern=r"no space left on device|disk quota exceeded",
        summary="its disk is full",
        next_step="Make room on that file system (images and logs first, never etcd's files), then it starts by itself: {df}",
        for_recovery=Consequence(Cause.DISK_FULL)),
    # etcdserver/server.go and apply.go: clients are told "mvcc: database space exceeded", and the log has other words. From
    # 3.6 on a member logs the alarm only where it finds no room for what was agreed on already, and never that it was
    # disarmed; the database is defragmented before that.
    LogCause("log.quota", "critical", "etcdserver: mvcc: database space exceeded.",
        "Compact, defragment one member after the other, disarm, in this order; then find out what writes so much.",
        pattern=r"database space exceeded|alarm raised.*NOSPACE|alarm NOSPACE raised|etcdserver: no space",
        summary="its database reached its quota, and writes are refused",
        next_step="Compact, defragment one member after the other, then disarm the alarm: etcd-dr recover plan, which offers it as "
        "steps. Or by hand: {make_room}",
        while_running=True, repeated_within=None, ends=r"alarm disarmed.*NOSPACE|finished defragmenting",
        for_recovery=Consequence(Cause.NO_SPACE)),
    # crypto/x509
    LogCause("log.certificate_expired", "critical", "x509: certificate has expired or is not yet valid.",
        "kubeadm renews at upgrades only: without one, certificates end after a year. Renew on every node.",
        pattern=r"certificate has expired|not yet valid|expired certificate",
        summary="a certificate has expired, or a clock is wrong",
        next_step="Renew them on every node (kubeadm: kubeadm certs renew all, then restart kube-apiserver). etcd takes up new "
        "files by itself. See the dates: {certs}",
        on_talos="Talos renews them by itself, so look for a wrong clock first: {time}",
        while_running=True,
        for_recovery=Consequence(Cause.CERTIFICATE_EXPIRED)),
    LogCause("log.certificate_name", "critical", "x509: certificate is valid for …, not ….",
        "The node's address changed. Make its server and peer certificates anew.",
        pattern=r"x509: (certificate is valid for|cannot validate certificate for|certificate is not valid for any)",
        summary="a certificate does not name the address that it is used at",
        next_step="The address changed, or was never in it. Make it anew with the right names (kubeadm: remove that .crt and "
        ".key of this node to another place, then kubeadm init phase certs etcd-server and etcd-peer). See: {certs}",
        on_talos="Talos makes them for the node's own addresses, anew when it boots: {ports}; {reboot}",
        while_running=True,
        for_recovery=_WRONG_START),
    # crypto/tls, alert.go: "bad certificate" is all that one is told whose certificate the other side refuses
    LogCause("log.certificate_authority", "critical",
        "x509: certificate signed by unknown authority; remote error: tls: bad certificate.",
        "All nodes must have the same etcd CA: kubeadm init on a second node makes another one.",
        pattern=r"signed by unknown authority|unknown certificate authority|bad certificate",
        summary="a certificate is refused: another authority signed it, or it has expired",
        next_step="Where its dates and names are right, the nodes do not share one CA: one was made anew, or copied from "
        "another cluster. Compare on every node: {certs}; {ca}",
        on_talos="cluster.etcd.ca must be the same in the configuration of every control plane node: one of them has the secrets of "
        "another cluster. Compare the issuers on every node: {ca}",
        while_running=True, at_least=2, vague="bad certificate",
        for_recovery=_WRONG_START),
    # crypto/tls, tls.go, X509KeyPair: a file that is there and is not what it should be
    LogCause("log.file_missing", "critical", "open /etc/kubernetes/pki/…: no such file or directory.",
        "Snapshots can keep these files as companions: bring them back from there.",
        pattern=r"(open|stat) \S+\.(crt|pem|key|ya?ml|json|conf): no such file"
        r"|tls: (private key (type )?does not match|failed to (find|parse) )",
        summary="a file that it needs to start is missing or damaged",
        next_step="Restore it from another node or from a snapshot's companions (etcd-dr snapshot fetch --companions NEW-DIRECTORY). "
        "See: {certs}",
        for_recovery=_WRONG_START),
    # rafthttp/probing_status.go
    LogCause("log.clock", "warning", "the clock difference against peer … is too high.",
        "One set of time servers for all nodes.",
        pattern=r"clock (difference|drift)",
        summary="another member's clock is far from its own",
        next_step="Give all nodes the same time servers: {time}",
        while_running=True),
    # wal/wal.go, syncFile; etcdserver/util.go; etcdserver/raft.go. Reads that fail had waited for a quorum, on any disk.
    LogCause("log.slow_disk", "warning", "slow fdatasync; apply request took too long.",
        "A disk of its own for etcd, and nothing else on it; a slow one costs elections.",
        pattern=r"slow fdatasync|failed to send out heartbeat on time"
        r'|^(?!.*(ReadIndex response |"error":"|with result "error:)).*took too long',
        summary="its disk is often too slow",
        next_step="Something else writes to that disk, or it is too slow for etcd (a sync should take under 10 ms). See: "
        "{iostat}",
        while_running=True, at_least=5, repeated_within=timedelta(minutes=15)),
    # etcdserver/api/v3rpc/rpctypes, ErrGRPCLearnerNotReady, as clients are told; membership/cluster.go, AddMember and Recover,
    # as a learner logs it from some 3.5 on. What ends it is there, too, and in raft.go, switchToConfig; at a restart 3.7 goes
    # through the old changes without raft, and names nobody who was promoted.
    LogCause("log.learner", "warning", "can only promote a learner member which is in sync.",
        "It has no vote until it is promoted.",
        pattern=r"can only promote a learner member which is in sync|rpc not supported for learner"
        r'|"local-member-id":"(?P<itself>\w+)","(added|recovered-remote)-peer-id":"(?P=itself)".*-peer-is-learner":true',
        summary="it is a learner that was not promoted",
        next_step="It has no vote. Once it has caught up, promote it: etcd-dr recover plan; by hand: etcdctl member "
        "promote ID (its id: etcd-dr members)",
        on_talos="Talos promotes it by itself, which takes a quorum. See which members are silent: etcd-dr members",
        while_running=True, repeated_within=None,
        ends=r"switched to configuration voters=\([\da-f ]+\)(?! learners)|permanently removed from the cluster"
        r'|already promoted member"|"local-member-id":"(?P<itself>\w+)","promoted-member-id":"(?P=itself)"'),
    LogCause("log.memory", "critical", "cannot allocate memory.",
        "etcd maps its whole database: memory should exceed its size.",
        pattern=r"out of memory|cannot allocate memory|failed to reserve .*memory|oom-kill|killed by the OOM killer",
        summary="it ran out of memory",
        next_step="The node is too small for its database, or something else fills it: {memory}"),
)  # fmt: skip


# pkg/kubelet/images and container runtimes. The kubelet says it again whenever it looks at the pod: every ten to fifteen seconds.
NO_IMAGE = LogCause("log.image", "critical", "ImagePullBackOff for etcd.",
    "Pull it by hand, or name the mirror; a recovery pulls nothing.", checked="The kubelet's journal.",
    pattern=r"ImagePullBackOff|ErrImagePull|failed to pull image|manifest unknown|pull access denied",
    summary="its image cannot be pulled",
    next_step="Its registry must be reachable, or the image be there already: {images}",
    ends=r"successfully pulled image|(created|started) container",
    for_recovery=_WRONG_START)  # fmt: skip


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
    return "".join(["\nIts log ends with:", *(f"\n  {line}" for line in lines)]) if lines else ""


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
    month, day, clock = int(found[1]), int(found[2]), found[3]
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
