"""The part of a manifest that records where a snapshot's data comes from.

Every snapshot repeats the description of its history, so pruning cannot change what the remaining snapshots mean.
"""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from typing import Annotated

from pydantic import AfterValidator, AwareDatetime, Field

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.records import StoredRecord

_MAX_SECONDS = 10**12


def validate_year(time: datetime) -> datetime:
    """Reject extreme years, which could overflow in date arithmetic or time zone conversions."""
    if not 1000 <= time.year < 3000:
        raise ValueError(f"has an invalid year: {time.year}")
    return time


@lru_cache(maxsize=64)  # Consecutive snapshots repeat the same IDs.
def _validate_snapshot_id(text: str) -> str:
    try:
        snapshot_id = SnapshotId.parse(text)
    except ValueError as error:
        raise ValueError(f"must be a snapshot ID, not {text[:80]!r}") from error
    validate_year(snapshot_id.taken_at)
    return str(snapshot_id)


StoredSnapshotId = Annotated[str, AfterValidator(_validate_snapshot_id)]


class Relation(StrEnum):
    """How a snapshot's data relates to the data of its parent."""

    CONTINUES = "continues"
    FORKS = "forks"
    UNKNOWN = "unknown"


class ForkCause(StrEnum):
    """The event that started a history."""

    LOSS = "loss"
    """The cluster was bootstrapped again, or continues from an old copy of its data directory."""
    OLDER_RESTORE = "older-restore"
    """Another tool restored an older state without a revision bump."""
    RESTORE = "restore"
    """A recovery, or another restore that is not known to have lost data."""
    CLONE = "clone"
    """The data appeared on other machines. Without `Ancestry.clone`, the cluster has moved there."""

    @property
    def is_unintended(self) -> bool:
        return self in (ForkCause.LOSS, ForkCause.OLDER_RESTORE)


class Fork(StoredRecord):
    """The start of a history."""

    cause: ForkCause
    """The event that started the history. After `loss` and `older-restore`, the user must accept it."""
    after: StoredSnapshotId
    """The last snapshot of the preceding history."""
    recovery: str | None = None
    """The ID of the recovery that started the history. If that recovery is aborted, the history is abandoned."""
    logged_until: Annotated[AwareDatetime, AfterValidator(validate_year)] | None = None
    """The end of the preceding history's change log, if that log has writes that this history lacks."""
    shared_revision: int | None = Field(default=None, exclude_if=lambda value: value is None)
    """The revision of the newest earlier snapshot whose data this history is known to have, if it lacks later data."""
    rival: StoredSnapshotId | None = Field(default=None, exclude_if=lambda value: value is None)
    """The history that a recovery had started on other machines, although this cluster kept running."""


class Ancestry(StoredRecord):
    """The result of comparing a new snapshot with the stored ones."""

    parent: StoredSnapshotId | None = None
    """The stored snapshot that this one follows."""
    relation: Relation = Relation.UNKNOWN
    """`forks` if the snapshot lacks data of its parent, and `continues` if their data matches wherever it is comparable."""
    history: StoredSnapshotId | None = None
    """The ID of the first snapshot of this snapshot's history, or None if the store could not be read."""
    fork: Fork | None = None
    accepted_by: StoredSnapshotId | None = None
    """The ID of the history's newest snapshot with `is_confirmed`."""
    chosen_by: StoredSnapshotId | None = Field(default=None, exclude_if=lambda value: value is None)
    """The newest snapshot with which the user preferred these machines to a rival. Later histories inherit it."""
    clone: StoredSnapshotId | None = None
    """The ID of the clone's first snapshot, or None if the snapshot is from the cluster itself."""
    backed_up_seconds: int | None = Field(default=None, exclude_if=lambda value: value is None)
    """How long a history that needs acceptance had been backed up when `parent` was taken. Each interval between two
    snapshots counts as at most seven days."""
    uncounted_seconds: int = Field(default=0, ge=-_MAX_SECONDS, le=_MAX_SECONDS, exclude_if=lambda value: not value)
    """The sum of the intervals between this snapshot's ancestors that were negative or unusually long. They may be
    jumps of the clock, so they do not count toward the age of a backup."""
    parent_interval_seconds: int = Field(default=0, ge=0, le=_MAX_SECONDS, exclude_if=lambda value: not value)
    """The interval before `parent`, unless it is short. It shows what is usual even if `parent` has been pruned."""
