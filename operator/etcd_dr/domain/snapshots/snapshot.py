"""A committed snapshot with its verification results."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import cached_property
from types import MappingProxyType
from typing import Protocol, TypeVar

from pydantic import Field

from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW
from etcd_dr.domain.cluster_fingerprint import ClusterFingerprint
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts, Expectations
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, SignatureCheck
from etcd_dr.domain.snapshots.archived import ARCHIVED
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.summary import SnapshotSummary, VerificationSummary, newest_expectations
from etcd_dr.domain.snapshots.verification import (
    HIGHEST_FIRST,
    FailedDryRun,
    PassedDryRun,
    Verification,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
    newest_by_level,
    passes_required_levels,
)
from etcd_dr.errors import Failure

SnapshotOrder = tuple[datetime, datetime, str]
UPGRADE_REASON = "before-upgrade"


class DataPresence(StrEnum):
    """Whether a snapshot's data object exists and its size matches the manifest."""

    PRESENT = "present"
    MISSING = "missing"
    SIZE_DIFFERS = "size-differs"


class SnapshotRecords(StoredRecord):
    """A snapshot's manifest and its verification results, oldest first."""

    manifest: Manifest
    verifications: tuple[Verification, ...] = Field(alias="proofs")

    def load(self) -> SnapshotRecords:
        return self


class RecordSource(Protocol):
    """Provides a snapshot's complete records, either from memory or by decompressing them from the index."""

    def load(self) -> SnapshotRecords: ...


@dataclass(frozen=True, slots=True)
class SnapshotLocation:
    """A store that holds a snapshot. `damage` is empty unless the snapshot is unusable in that store."""

    store: str
    damage: str = ""
    read_failure: Failure | None = None


@dataclass(frozen=True, eq=False)
class Snapshot:
    """A committed snapshot, its pin and its verification results (oldest first).

    `data` indicates whether the data object exists, according to a store listing that is newer than any verification
    result.

    Derived values are cached, because metrics and health rules read them repeatedly for thousands of snapshots. As a
    result, the class cannot use `slots`.
    """

    summary: SnapshotSummary
    records: RecordSource
    pin: Pin | None = None
    data: DataPresence = DataPresence.PRESENT
    clock_lead: timedelta = timedelta(0)
    """How far the writer's clock was ahead of the store's clock when the snapshot was taken."""
    signature: SignatureCheck = SIGNATURE_NOT_CHECKED
    """The result of checking the manifest's signature, which also covers the objects that the manifest refers to."""
    locations: tuple[SnapshotLocation, ...] = ()
    """The stores that hold the snapshot, in the configured order. It is empty in the catalog of a single store."""
    read_failure: Failure | None = None
    """The reason why the data cannot be read now, if one is known (see `workflows/snapshots/access.py`).

    Unlike damage, it is not recorded, and does not affect retention or the choice of a snapshot.
    """
    control_plane_files_failure: Failure | None = None
    """Why the control-plane files for this snapshot cannot be read. They may be stored with another snapshot."""
    corrected_order: SnapshotOrder | None = None
    """The sort key, if the snapshot's time contradicts its ancestry (see `ordering.py`)."""
    inherited_current_at: datetime | None = None
    """The value of `current_at` that earlier snapshots prove, if the manifest has none (see `data_age.py`)."""

    @classmethod
    def of(
        cls,
        manifest: Manifest,
        verifications: tuple[Verification, ...] = (),
        pin: Pin | None = None,
        data: DataPresence = DataPresence.PRESENT,
        clock_lead: timedelta = timedelta(0),
        *,
        signature: SignatureCheck = SIGNATURE_NOT_CHECKED,
    ) -> Snapshot:
        records = SnapshotRecords(manifest=manifest, verifications=verifications)
        return cls(SnapshotSummary.of(manifest, verifications), records, pin, data, clock_lead, signature)

    def with_records(
        self, *, manifest: Manifest | None = None, verifications: tuple[Verification, ...] | None = None
    ) -> Snapshot:
        records = SnapshotRecords(
            manifest=manifest or self.manifest,
            verifications=self.verifications if verifications is None else verifications,
        )
        return replace(self, summary=SnapshotSummary.of(records.manifest, records.verifications), records=records)

    def without_verifications(self) -> Snapshot:
        return replace(self, summary=self.summary._replace(verifications=()))

    def __eq__(self, other: object) -> bool:
        """Compare two snapshots by content, regardless of where their records were loaded from."""
        if not isinstance(other, Snapshot):
            return NotImplemented
        return (
            self.summary.id == other.summary.id
            and self.summary.verifications == other.summary.verifications
            and self.pin == other.pin
            and self.data == other.data
            and self.read_failure == other.read_failure
            and self.control_plane_files_failure == other.control_plane_files_failure
            and self.clock_lead == other.clock_lead
            and self.signature == other.signature
            and (self.records is other.records or self.records.load() == other.records.load())
        )

    def __hash__(self) -> int:
        return hash(self.summary.id)

    @property
    def manifest(self) -> Manifest:
        """The full manifest, parsed on demand. Prefer `summary` when iterating over a catalog."""
        return self.records.load().manifest

    @property
    def verifications(self) -> tuple[Verification, ...]:
        return self.records.load().verifications if self.summary.verifications else ()

    @property
    def id(self) -> SnapshotId:
        return SnapshotId.parse(self.summary.id)

    @cached_property
    def taken_at(self) -> datetime:
        """The time of the copy, which orders, schedules and expires snapshots. The data can be older."""
        return self.summary.taken_at - self.clock_lead

    @cached_property
    def current_at(self) -> datetime | None:
        """The last time at which the data is known to have had every acknowledged write, or None if it is unknown.

        Every figure for data loss, RPO and staleness must use this time. It is never later than `taken_at`.
        """
        recorded = self.summary.current_at
        return self.inherited_current_at if recorded is None else recorded - self.clock_lead

    @property
    def lag(self) -> timedelta | None:
        """How much older the data may be than `taken_at`, or None if that is unknown."""
        return None if self.current_at is None else self.taken_at - self.current_at

    @property
    def confirmed_at(self) -> datetime:
        """The latest time that both this snapshot and its parent show to have been reached.

        Measure expiry from this time instead of `taken_at`, so that one wrong clock reading cannot delete a backup.
        """
        ancestry = self.summary.ancestry
        if ancestry is None or ancestry.parent is None:
            return self.taken_at
        return min(self.taken_at, SnapshotId.parse(ancestry.parent).taken_at + MAX_CLOCK_SKEW)

    @property
    def finished_at(self) -> datetime:
        return self.summary.finished_at - self.clock_lead

    @property
    def non_event_keys(self) -> int | None:
        events = self.summary.event_keys
        return None if events is None else self.summary.live_keys - events

    @property
    def restorable_since(self) -> datetime:
        external = self.summary.external_file
        return self.finished_at if external is None else min(external.modified_at, self.finished_at)

    @property
    def is_pinned(self) -> bool:
        return self.pin is not None

    @property
    def accepts_history(self) -> bool:
        """Whether the user has confirmed or pinned the snapshot. Pinning a safety snapshot only preserves it."""
        summary = self.summary
        if summary.is_confirmed or self.pin is None or summary.is_safety_snapshot:
            return summary.is_confirmed
        if self.pin.accepts_history is None:
            return self.pin.fall is None and summary.reason != UPGRADE_REASON
        return self.pin.accepts_history

    @cached_property
    def order(self) -> SnapshotOrder:
        """The chronological sort key. `taken_at` has a resolution of one second, so `finished_at` breaks ties."""
        return self.corrected_order or (self.taken_at, self.finished_at, self.summary.id)

    @property
    def stored_bytes(self) -> int:
        return self.summary.stored_size_bytes + (self.summary.control_plane_files_bytes or 0)

    @property
    def expects(self) -> Expectations | None:
        return newest_expectations(self.manifest, self.verifications)

    @property
    def control_plane(self) -> ControlPlaneFacts | None:
        return self.expects.control_plane if self.expects is not None else None

    @property
    def content(self) -> ClusterFingerprint | None:
        """The cluster's fingerprint, or None if it was not recorded."""
        for environment in (self.manifest.expects, *(verification.expects for verification in self.verifications)):
            if environment is not None and environment.content is not None:
                return environment.content
        return None

    @property
    def is_encrypted(self) -> bool:
        return self.summary.is_encrypted

    @cached_property
    def recipient_sets(self) -> tuple[frozenset[str], ...]:
        """The distinct sets of age recipients that the snapshot's data and control-plane files are encrypted to.

        Decrypting the entire snapshot requires the private key of one recipient from each set.
        """
        parts = dict.fromkeys((self.summary.recipients, self.summary.control_plane_files_recipients))
        return tuple(frozenset(recipients) for recipients in parts if recipients)

    @cached_property
    def newest_results(self) -> Mapping[VerificationLevel, VerificationSummary]:
        """Summaries of `newest_verifications`. Reading them does not parse the full records."""
        return newest_by_level(self.summary.verifications)

    @property
    def drill(self) -> Verification | None:
        if VerificationLevel.RESTORABLE not in self.newest_results:
            return None
        return self.newest_verifications[VerificationLevel.RESTORABLE]

    @cached_property
    def newest_verifications(self) -> Mapping[VerificationLevel, Verification]:
        return MappingProxyType(newest_by_level(self.verifications))

    @property
    def dry_run(self) -> PassedDryRun | None:
        """The last successful `restore --dry-run` with this snapshot."""
        return _latest_dry_run((result.dry_run, result.at) for result in self.summary.verifications if result.passed)

    @property
    def failed_dry_run(self) -> FailedDryRun | None:
        """The last failed `restore --dry-run` in this snapshot's records, unless `dry_run` is later."""
        failure = _latest_dry_run((result.failed_dry_run, result.at) for result in self.summary.verifications)
        if failure is None or (self.dry_run is not None and self.dry_run.at > failure.at):
            return None
        return failure

    @property
    def is_archived(self) -> bool:
        return self.read_failure is not None and self.read_failure.code == ARCHIVED

    @property
    def is_data_missing(self) -> bool:
        return self.data is DataPresence.MISSING

    @property
    def is_damaged(self) -> bool:
        return bool(self.damage)

    @property
    def is_damage_proven(self) -> bool:
        """Whether the snapshot is damaged according to more than records that anyone could have written."""
        return self.data is not DataPresence.PRESENT or any(
            result.result is VerificationResult.FAILED and self.newest_verifications[level].is_trusted
            for level, result in self.newest_results.items()
        )

    @property
    def has_damaged_bytes(self) -> bool:
        """Whether the data in the store is missing or has changed, in which case another store can repair it."""
        stored = self.newest_results.get(VerificationLevel.STORED)
        return self.data is not DataPresence.PRESENT or any(
            result.result is VerificationResult.FAILED
            and (stored is None or result.at >= stored.at)
            and self.newest_verifications[level].describes_one_store
            for level, result in self.newest_results.items()
        )

    @cached_property
    def damage(self) -> str:
        if self.is_data_missing and (external := self.summary.external_file) is not None:
            return (
                f"the file {external.name} no longer exists in {external.store}, or clusters[].external_backups does "
                "not point to that location"
            )
        if self.is_data_missing:
            return "the snapshot data is missing from the store"
        if self.data is DataPresence.SIZE_DIFFERS:
            return (
                f"the size of the snapshot data differs from the {self.summary.stored_size_bytes} bytes that were "
                "written"
            )
        if all(newest.result is not VerificationResult.FAILED for newest in self.newest_results.values()):
            return ""
        failed = [
            verification
            for verification in self.newest_verifications.values()
            if verification.result is VerificationResult.FAILED
        ]
        return "; ".join(f"{verification.level}: {verification.detail}" for verification in failed)

    @cached_property
    def is_verified(self) -> bool:
        return self.was_verified and not self.is_damaged

    @property
    def was_verified(self) -> bool:
        """Whether the snapshot passed verification, regardless of whether its data still exists."""
        return passes_required_levels(self.newest_results)

    @cached_property
    def decrypted_at(self) -> datetime | None:
        """The time when the stored snapshot was last decrypted and verified, or None if it never was.

        This is the only evidence that a working private key exists, because the operator verifies only its temporary,
        unencrypted copy of the snapshot.
        """
        times = (
            verification.at
            for verification in self.summary.verifications
            if verification.passed
            and verification.origin is VerificationOrigin.STORED_OBJECT
            and verification.level is not VerificationLevel.STORED
        )
        return max(times, default=None)

    @cached_property
    def level(self) -> VerificationLevel | None:
        """The highest verification level that passed, or None if none passed or the snapshot is damaged."""
        if self.is_damaged:
            return None
        newest = self.newest_results
        return next((level for level in HIGHEST_FIRST if level in newest and newest[level].passed), None)


_DryRunT = TypeVar("_DryRunT", PassedDryRun, FailedDryRun)


def _latest_dry_run(records: Iterable[tuple[_DryRunT | None, datetime]]) -> _DryRunT | None:
    """Return the latest dry run. Each is limited to the time of its record, which is corrected for clock skew."""
    dry_runs = [dry_run.replace(at=min(dry_run.at, recorded_at)) for dry_run, recorded_at in records if dry_run]
    return max(dry_runs, key=lambda dry_run: dry_run.at, default=None)
