"""What a cluster is made of: members, versions, the arithmetic of quorum, and which of etcd's programs fit a version.

- Ids are etcd's 64-bit unsigned integers; people and stored JSON see them as lowercase hex, as etcdctl prints them
  (`id_text`), because JSON numbers lose bits past 2^53.
- Two defects and one restriction of released versions decide how far a member may be trusted; each rule names its fix.
- The tool that restores, the server that runs on the result and the snapshot belong to one minor version: newer records
  may be unknown to an older tool, and older files lack what a newer server asks for (etcd #13070). Of several, the
  newest.
- Every flag of etcd's programs can be set by a variable, so none of those is passed on.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

DEFAULT_QUOTA_BYTES = 2 << 30
"""How large a member's database may become where nothing else is set (server/embed/config.go).
Kubeadm and Talos set nothing."""
FEWEST_WITH_TOLERANCE = 3
"""Of fewer voters none may fail."""
NEARLY_FULL = 0.95
"""The share of its quota above which a database counts as full: the next writes would raise the alarm."""
LEFT_BY_34 = (
    "etcdctl 3.4 does not remove the old members from the restored database. Before you upgrade to etcd 3.6, start "
    "each member once with etcd 3.5.26 or a later 3.5 release"
)
"""What to know after a restore by its own hand; ours writes the members anew (adapters/etcd_programs.py)."""
_VERSION = re.compile(r"v?(\d{1,4})\.(\d{1,4})\.(\d{1,4})(?:[-+].*)?", re.ASCII)


def outgrows_default_quota(size_bytes: int, *, snapshot_bytes: int) -> bool:
    """Whether only the changes take a database above the default quota: a larger snapshot had a larger quota."""
    return snapshot_bytes < DEFAULT_QUOTA_BYTES * NEARLY_FULL <= size_bytes


def id_text(value: int) -> str:
    """Return an etcd id as etcdctl prints it: lowercase hex without leading zeros."""
    return f"{value:x}"


def parse_id_text(text: str | None) -> int | None:
    """Return the id that `text` spells, or None for what is not an id: stored records are hostile input."""
    digits = text or ""
    return int(digits, 16) if 0 < len(digits) <= 16 and set(digits) <= set("0123456789abcdef") else None


def quorum_size(voters: int) -> int:
    """Return how many voters must agree: floor(voters / 2) + 1 (Raft). 0 voters have no quorum: returns 1."""
    return voters // 2 + 1


def fault_tolerance(*, voters: int, healthy: int) -> int:
    """Return how many more voters may fail before quorum is lost; negative when it is lost already."""
    return healthy - quorum_size(voters)


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """One member, as etcd lists or stores it. `name` is empty for one that was added and never started."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False

    @property
    def label(self) -> str:
        """The name, or the id where the member never started."""
        return self.name or id_text(self.id)


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members as one member sees them, in order of id."""

    cluster_id: int
    members: tuple[Member, ...]

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if not m.is_learner)

    @property
    def learners(self) -> tuple[Member, ...]:
        return tuple(m for m in self.members if m.is_learner)

    def by_id(self, member_id: int) -> Member | None:
        """Return the member with this id, or None."""
        return next((m for m in self.members if m.id == member_id), None)


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm that a member raised. `kind` is NOSPACE or CORRUPT (rpc.proto, AlarmType), or has the type's number."""

    member_id: int
    kind: str


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member's answer to Maintenance.Status. Sizes are bytes; `None` means that this etcd does not say it.

    `leader_id` 0 means that the member knows no leader. `raft_index` is the committed index. `downgrade_to`: the minor
    that a downgrade was enabled to; None also before etcd 3.6, which does not tell. `via_proxy`: a gRPC proxy selected the
    member, and may select another member for the next request.
    """

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int
    raft_index: int
    raft_applied_index: int
    leader_id: int
    version: str
    db_size_bytes: int
    db_in_use_bytes: int | None
    is_learner: bool
    errors: tuple[str, ...] = ()
    storage_version: str | None = None
    db_quota_bytes: int | None = None
    downgrade_to: str | None = None
    via_proxy: bool = False

    @property
    def is_leader(self) -> bool:
        return self.leader_id == self.member_id and self.leader_id != 0

    def revisions_behind(self, other: MemberStatus) -> int:
        """Return how many revisions it has still to apply until it is where another member is.

        Not more than entries of the log: what a recovery raised was never written. Where all are
        applied, their data differs.
        """
        revisions = other.revision - self.revision
        entries = other.raft_applied_index - self.raft_applied_index
        return min(revisions, entries) if entries > 0 else revisions


@dataclass(frozen=True, slots=True)
class KeyCount:
    """One answer of etcd: live keys in a range, with what its header says of the moment it is true of."""

    keys: int
    revision: int
    raft_term: int
    cluster_id: int


@dataclass(frozen=True, slots=True, order=True)
class EtcdVersion:
    """A released version; pre-release tags count as the release itself."""

    major: int
    minor: int
    patch: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @classmethod
    def parse(cls, text: str) -> EtcdVersion | None:
        """Return the version that a member reports, or None for what is not one."""
        match = _VERSION.fullmatch(text.strip())
        return cls(*map(int, match.groups())) if match else None

    @property
    def learner_serves_snapshots(self) -> bool:
        """Whether a learner answers Snapshot: since 3.5.0, and 3.4.28 (etcd #12890 and its backport)."""
        return self >= EtcdVersion(3, 5, 0) or self._is_in_line(4, since=28)

    @property
    def may_send_another_file(self) -> bool:
        """Whether Snapshot reopens the database *by path* and so may send the pages of a file that replaced it.

        The trailer is computed over what was sent, so it is right all the same (bbolt before 1.3.12 and 1.4.3,
        Tx.WriteTo). Fixed in etcd 3.4.38, 3.5.23 and 3.6.5.
        """
        if self.major != 3 or self.minor > 6:
            return False
        first_fixed = {4: 38, 5: 23, 6: 5}.get(self.minor)
        return first_fixed is None or self.patch < first_fixed

    @property
    def minor_line(self) -> tuple[int, int]:
        """Major and minor: members and tools that share it understand one another's files."""
        return (self.major, self.minor)

    @property
    def can_bump(self) -> bool:
        """Whether its tool restores with --bump-revision and --mark-compacted: 3.4.27, 3.5.10 and 3.6 (etcd #16029)."""
        return self >= EtcdVersion(3, 6, 0) or self._is_in_line(4, since=27) or self._is_in_line(5, since=10)

    @property
    def clears_member_list(self) -> bool:
        """Whether a member that starts corrects the member list in its own database: 3.5.26 and later
        of 3.5 (etcd #20967)."""
        return self._is_in_line(5, since=26)

    @property
    def may_lose_events(self) -> bool:
        """Whether a watch of all keys may miss some without an error: before 3.4.36 and 3.5.18.

        After a compaction (etcd #17529), at the very revision of one (#19179), and after a snapshot
        from the leader (#15271).
        """
        return self < EtcdVersion(3, 6, 0) and not (self._is_in_line(4, since=36) or self._is_in_line(5, since=18))

    @property
    def has_etcdutl(self) -> bool:
        """Whether `etcdutl` came with it; before, `etcdctl` restored."""
        return self >= EtcdVersion(3, 5, 0)

    def _is_in_line(self, minor: int, *, since: int) -> bool:
        return (self.major, self.minor) == (3, minor) and self.patch >= since


def choose_version(
    found: Sequence[EtcdVersion], server: EtcdVersion | None, *, must_bump: bool = False
) -> EtcdVersion | None:
    """Return the one to use, or None. `server` None: unknown, then the newest of all.

    `must_bump` leaves out those that cannot raise the revision.
    """
    fitting = [
        version
        for version in found
        if (server is None or version.minor_line == server.minor_line) and (version.can_bump or not must_bump)
    ]
    return max(fitting, default=None)


def plain_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the environment without anything that etcd's programs take for options (`ETCD_NAME`, `ETCDCTL_KEY`)."""
    plain = {name: value for name, value in environ.items() if not name.startswith(("ETCD_", "ETCDCTL_", "ETCDUTL_"))}
    return {**plain, "ETCDCTL_API": "3"}  # etcdctl 3.3 and older speak v2 without it


def restore_tool(server: EtcdVersion | None) -> Literal["etcdctl", "etcdutl"]:
    """Return the name of the program that restores snapshots of this release; None: unknown, then
    that of the newest."""
    return "etcdutl" if server is None or server.has_etcdutl else "etcdctl"


def get_programs(server: EtcdVersion | None) -> str:
    """Return how etcd's programs of this release come to be found, as a full sentence."""
    release = f"etcd {server.major}.{server.minor}" if server is not None else "etcd"
    return (
        f"Download the latest {release} release from https://github.com/etcd-io/etcd/releases and unpack it. Then "
        "add its directory to PATH, or to tools.directories in etcd-dr.yaml."
    )


def restore_by_hand(server: EtcdVersion | None, *, bump_revision: int) -> tuple[str, tuple[str, ...]]:
    """Return the program that restores a snapshot of this release, and its options that raise the revision.

    Without these, watchers and caches of Kubernetes miss what changes after the restore. There are none where the
    release does not know them. `server` None: unknown, then those of the newest.
    """
    program = "ETCDCTL_API=3 etcdctl" if restore_tool(server) == "etcdctl" else "etcdutl"
    if server is not None and not server.can_bump:
        return program, ()
    return program, ("--bump-revision", str(bump_revision), "--mark-compacted")
