"""The etcd data on a node that its member does not use, such as renamed directories and other tools' backups.

All times use the node's clock. `domain/health/leftovers.py` decides what the data means for the cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import INITIAL_REVISION

RECOVERY_PATH_MARKER = ".etcd-dr-"
NEW_CLUSTER_PERIOD = timedelta(days=7)
"""A cluster that has run for longer than this is assumed to have the data that its owner wants."""
MAX_OUTAGE = timedelta(days=30)
"""Data that had been unused for longer than this when a cluster started is not assumed to be that cluster's."""
_TIMESTAMP_RESOLUTION = timedelta(seconds=1)


@dataclass(frozen=True, slots=True)
class DatabaseOutline:
    """The facts from a few pages of a database that show how much data it has, and where its history began.

    `used_bytes` excludes preallocated space. `oldest_records` are the first records of the `key` bucket, by their
    revision keys. Compaction keeps them as long as their keys are unchanged.
    """

    revision: int
    applied_index: int | None = None
    used_bytes: int | None = None
    oldest_records: Mapping[bytes, bytes] = field(default_factory=dict, repr=False)  # Records can contain secrets.

    @property
    def is_empty(self) -> bool:
        return self.revision <= INITIAL_REVISION

    @property
    def was_restored(self) -> bool:
        """Whether the cluster is known to have started with data. Each revision needs a Raft entry otherwise."""
        return bool(self.applied_index) and self.revision - INITIAL_REVISION > (self.applied_index or 0)


@dataclass(frozen=True, slots=True)
class LeftoverData:
    """A `member` directory under any name, or a backup file.

    `outline` is None if the database was not read, or if `damage` prevented that.
    """

    path: str
    size_bytes: int
    written_at: datetime
    is_directory: bool = False
    outline: DatabaseOutline | None = None
    damage: str = ""

    @property
    def is_from_recovery(self) -> bool:
        return RECOVERY_PATH_MARKER in self.path

    def predates(self, created_at: datetime) -> bool:
        return self.written_at <= created_at + _TIMESTAMP_RESOLUTION

    def may_have_been_replaced(self, created_at: datetime | None, *, now: datetime) -> bool:
        """Return whether a data directory that was created at the given time may have recently replaced this data.

        A recovery replaces data on purpose, so the directories that it has moved never count.
        """
        if self.is_from_recovery:
            return False
        if created_at is None:
            return now - self.written_at <= MAX_OUTAGE
        return self.predates(created_at) and now - created_at <= NEW_CLUSTER_PERIOD


@dataclass(frozen=True, slots=True)
class LeftoverSearch:
    """The result of searching one node.

    `current` describes the member's own database, if it was read for a comparison. `problem` is set if the search is
    incomplete.
    """

    leftovers: tuple[LeftoverData, ...] = ()
    current: DatabaseOutline | None = None
    problem: str = ""
    was_attempted: bool = False

    @property
    def is_complete(self) -> bool:
        return self.was_attempted and not self.problem
