"""Snapshots that delete markers hide.

In a versioned bucket, a delete request without a version ID adds a delete marker, even under Object Lock. The object
disappears from listings, but its data remains, and removing the marker restores it.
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
    """A snapshot that etcd-dr did not remove, and whose manifest, data or companion files are hidden."""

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
