"""The destination and the result of a copy operation."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import EtcdDrError
from etcd_dr.workflows.archive import Archive


@dataclass(frozen=True, slots=True)
class CopyDestination:
    """A store to copy to. Snapshots and segments that `policy` and `changes` would delete at once are not copied.

    If `changes` is None, the entire change log is copied. If `requires_trust` is set and trusted signers are configured,
    snapshots without a trusted signature are not copied. This protects the main store from a compromised copy.
    """

    archive: Archive
    policy: RetentionPolicy = field(default_factory=RetentionPolicy)
    changes: ChangeLogSection | None = None
    requires_trust: bool = False
    may_claim: bool = True
    """Whether to copy into a store that has no cluster marker yet.

    Unset it for automatic copies to the main store. Otherwise, a copy that contains another cluster's backups would
    claim an empty main store, which would then reject this cluster's snapshots.
    """


@dataclass(frozen=True, slots=True)
class CopyProblem:
    """An item that could not be copied or repaired. `item` is a snapshot ID or a path in the cluster's folder."""

    item: str
    error: EtcdDrError


@dataclass(slots=True)
class CopyOutcome:
    """The result of copying to one store, or the planned work in a dry run."""

    copied: list[str] = field(default_factory=list)
    """The IDs of the snapshots that were copied, newest first."""
    present: list[str] = field(default_factory=list)
    """The IDs of the snapshots that the destination already had."""
    expired: list[str] = field(default_factory=list)
    """The IDs of the snapshots that were deleted from the destination, or that its retention policy does not keep."""
    pending: list[str] = field(default_factory=list)
    """The IDs of the snapshots that were left for the next run because the caller stopped this run early."""
    repaired: list[str] = field(default_factory=list)
    """The damaged or missing objects that were replaced, as paths in the cluster's folder."""
    segments: int = 0
    records: int = 0
    """The number of pins, verification results and other records that were copied separately from a snapshot."""
    size_bytes: int = 0
    problems: list[CopyProblem] = field(default_factory=list)
    source_errors: dict[str, EtcdDrError] = field(default_factory=dict)
    """The sources that could not be used, by name."""
