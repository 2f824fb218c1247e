"""Types that describe snapshots hidden by delete markers.

In a versioned bucket, a delete request without a version ID adds a delete marker, even if Object Lock is enabled. The
object disappears from listings, but its data remains. Removing the marker restores the object.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True)
class HiddenObject:
    """An object that has a stored version, but whose current version is a delete marker."""

    key: str
    size_bytes: int
    version_id: str
    """The version that becomes current when the markers are removed."""
    modified_at: datetime
    hidden_at: datetime
    marker_ids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class HiddenSnapshot:
    """A snapshot whose manifest, data or companion files are hidden by delete markers.

    Snapshots that etcd-dr removed on purpose are not considered hidden.
    """

    snapshot_id: str
    taken_at: datetime
    hidden_at: datetime


@dataclass(frozen=True, slots=True)
class HiddenCheckFailure:
    error_code: str
    reason: str
    next_step: str
    is_versioned: bool | None
    """Whether the bucket is versioned, or None if the credentials cannot read its versioning status."""
