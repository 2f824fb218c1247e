"""The members of an etcd cluster, their status, and quorum arithmetic.

Member and cluster IDs are unsigned 64-bit integers. They are displayed and stored as lowercase hexadecimal strings,
because JSON numbers lose precision above 2^53.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass

DEFAULT_QUOTA_BYTES = 2 << 30
"""etcd's default database size limit (server/embed/config.go). kubeadm and Talos do not override it."""
INITIAL_REVISION = 1
MIN_FAULT_TOLERANT_VOTERS = 3
NEARLY_FULL_RATIO = 0.95
"""The fraction of the storage quota at which a database is treated as full.

At this size, etcd is close to raising the NOSPACE alarm.
"""


def outgrows_default_quota(size_bytes: int, *, snapshot_bytes: int) -> bool:
    """Return whether replaying changes onto a snapshot made the database too large for etcd's default quota.

    Returns False if the snapshot itself was already too large, because the cluster must then have been configured with
    a larger quota.
    """
    return snapshot_bytes < DEFAULT_QUOTA_BYTES * NEARLY_FULL_RATIO <= size_bytes


def format_etcd_id(value: int) -> str:
    return f"{value:x}"


def parse_etcd_id(text: str | None) -> int | None:
    digits = text or ""
    return int(digits, 16) if 0 < len(digits) <= 16 and set(digits) <= set("0123456789abcdef") else None


def quorum_size(voters: int) -> int:
    return voters // 2 + 1


def fault_tolerance(*, voters: int, healthy: int) -> int:
    """Return how many more voters can fail without losing quorum. The result is negative if quorum is already lost."""
    return healthy - quorum_size(voters)


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """A member of an etcd cluster. `name` is empty if the member was added but never started."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool = False

    @property
    def label(self) -> str:
        return self.name or format_etcd_id(self.id)


@dataclass(frozen=True, slots=True)
class MemberList:
    """The cluster membership as reported by one member, sorted by ID."""

    cluster_id: int
    members: tuple[Member, ...]

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if not member.is_learner)

    @property
    def learners(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if member.is_learner)

    def by_id(self, member_id: int) -> Member | None:
        return next((member for member in self.members if member.id == member_id), None)


@dataclass(frozen=True, slots=True)
class Alarm:
    """An etcd alarm.

    `kind` is NOSPACE or CORRUPT. For an unknown alarm type, it is the numeric value of the type (see AlarmType in
    rpc.proto).
    """

    member_id: int
    kind: str


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member's response to Maintenance.Status. A field is None if the member's etcd version does not report it."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int
    raft_index: int
    """The index of the last committed entry."""
    raft_applied_index: int
    leader_id: int
    """The leader's member ID, or 0 if the member has no leader."""
    version: str
    db_size_bytes: int
    db_in_use_bytes: int | None
    is_learner: bool
    errors: tuple[str, ...] = ()
    storage_version: str | None = None
    db_quota_bytes: int | None = None
    downgrade_to: str | None = None
    """The target minor version, if a downgrade is enabled. Only etcd 3.6 and later report it."""
    via_proxy: bool = False
    """Whether the response came through a gRPC proxy, which may send the next request to a different member."""

    @property
    def is_leader(self) -> bool:
        return self.leader_id == self.member_id and self.leader_id != 0

    def revision_lag(self, other: MemberStatus) -> int:
        """Return how many revisions this member is behind `other`.

        If this member has applied fewer Raft entries, the result is capped at the difference in applied entries,
        because a revision bump increases the revision without any writes. Otherwise, a lower revision indicates
        diverged data, and the result is not capped.
        """
        revisions = other.revision - self.revision
        entries = other.raft_applied_index - self.raft_applied_index
        return min(revisions, entries) if entries > 0 else revisions


@dataclass(frozen=True, slots=True)
class KeyCount:
    """The number of live keys in a range, with the header fields of etcd's response."""

    keys: int
    revision: int
    raft_term: int
    cluster_id: int


def compute_member_id(peer_urls: Iterable[str], token: str) -> int:
    return _hash_to_id("".join(sorted(peer_urls)).encode() + token.encode())


def compute_cluster_id(member_ids: Iterable[int]) -> int:
    return _hash_to_id(b"".join(member.to_bytes(8, "big") for member in sorted(member_ids)))


def _hash_to_id(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
