"""Timeouts and other limits for taking and verifying a snapshot."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Literal

_GIB = 1 << 30
UNLIMITED_SECONDS = 7 * 24 * 3600.0
"""The total timeout of a transfer that fails only if it stalls. gRPC cannot encode an infinite timeout."""


@dataclass(frozen=True, slots=True)
class SnapshotLimits:
    """The limits for taking one snapshot. Deadlines are in seconds.

    The deadlines of long-running calls grow with the database size, because fixed timeouts cause backups of large
    clusters to fail (k3s #11122).
    """

    call_deadline: float = 5.0
    stall_deadline: float = 30.0
    """The maximum time between two messages of a stream."""
    total_deadline: float | None = None
    """The timeout for the entire stream. The default is 5 minutes, plus 5 minutes per GiB."""
    attempts: int = 3
    """The maximum number of members to try."""
    hash_live_members: bool = True
    hashed_by: Literal["member", "copy"] = "member"
    """Whether a member computes its own hash, or etcd-dr computes it from a second snapshot of that member."""
    hash_max_bytes: int = 4 * _GIB
    """The database size above which only one follower is queried for its hash."""
    witness_count: int = 2
    max_applied_lag: int = 1000
    """The maximum number of committed but unapplied Raft entries on a member that serves a snapshot."""
    names_in_clear: bool = False
    """Whether the manifest of an encrypted snapshot may list the largest namespaces and key prefixes."""

    def with_copy_hashing(self, *, is_enabled: bool) -> SnapshotLimits:
        """Return limits for platforms where a member's database must be downloaded to compute its hash.

        At most one member's hash is computed.
        """
        return replace(self, hash_live_members=self.hash_live_members and is_enabled, hashed_by="copy", witness_count=1)

    def stream_deadline(self, database_bytes: int) -> float:
        if self.total_deadline is not None:
            return self.total_deadline
        return 300.0 * (1 + math.ceil(database_bytes / _GIB))

    def hash_deadline(self, database_bytes: int) -> float:
        """Return the timeout in seconds for one HashKV call.

        The call typically takes 1-4 s per GiB, but can take 13 s per GiB on a busy machine.
        """
        if self.hashed_by == "copy":
            return self.stream_deadline(database_bytes)
        return 15.0 + 30.0 * database_bytes / _GIB
