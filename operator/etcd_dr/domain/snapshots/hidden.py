"""Types that describe hidden snapshots.

With versioning or soft delete, deleting an object by name only hides it, even if the object is locked. The object
disappears from listings, but its data remains and can be undeleted.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class HiddenObject:
    """A deleted object that the store still keeps."""

    key: str
    size_bytes: int
    version_id: str
    """The newest stored version, or an empty string for a soft-deleted object that has no versions."""
    modified_at: datetime
    hidden_at: datetime | None
    """The time of the deletion. Azure does not record it for a previous version."""
    marker_ids: tuple[str, ...] = ()
    """The S3 delete markers that hide the version."""
    is_soft_deleted: bool = False


@dataclass(frozen=True, slots=True)
class HiddenSnapshot:
    """A snapshot whose manifest, data or control-plane files are hidden.

    Snapshots that etcd-dr removed on purpose are not considered hidden.
    """

    snapshot_id: str
    taken_at: datetime
    hidden_at: datetime
    """The time of the deletion, or the earliest possible time if `has_exact_time` is false."""
    has_exact_time: bool = True


@dataclass(frozen=True, slots=True)
class HiddenCheckFailure:
    error_code: str
    reason: str
    next_step: str
    is_versioned: bool | None
    """Whether the bucket is versioned, or None if the credentials cannot read its versioning status."""


def first_deletion_time(deleted: Iterable[HiddenObject | HiddenSnapshot]) -> datetime | None:
    """Return the earliest time of deletion, or None if any of the times is unknown."""
    times = []
    for hidden in deleted:
        if hidden.hidden_at is None or (isinstance(hidden, HiddenSnapshot) and not hidden.has_exact_time):
            return None
        times.append(hidden.hidden_at)
    return min(times, default=None)
