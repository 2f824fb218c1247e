"""A committed snapshot with its verification results."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import cached_property
from types import MappingProxyType
from typing import Protocol

from etcd_dr.domain.cluster_content import ClusterContent
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.signatures import NOT_ASKED, Vouching
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.proof import (
    HIGHEST_FIRST,
    Proof,
    ProofLevel,
    ProofOrigin,
    ProofResult,
    are_proving,
    newest_by_level,
)
from etcd_dr.domain.snapshots.summary import SnapshotSummary, VerificationSummary


class DataPresence(StrEnum):
    """What a listing tells of a snapshot's data: whether they are there, with the size that the manifest says."""

    PRESENT = "present"
    MISSING = "missing"
    SIZE_DIFFERS = "size-differs"


class SnapshotRecords(StoredRecord):
    """A snapshot's manifest and its verification results, oldest first."""

    manifest: Manifest
    proofs: tuple[Proof, ...]

    def load(self) -> SnapshotRecords:
        return self


class RecordSource(Protocol):
    """Provides a snapshot's complete records, either from memory or by decompressing them from the index."""

    def load(self) -> SnapshotRecords: ...


@dataclass(frozen=True, eq=False)
class Snapshot:
    """One committed snapshot. `proofs` are in order of time; `data` is newer than any of them.

    No `slots`: what its proofs say is worked out once. Metrics, rules and pages ask thousands of them again and again.
    """

    summary: SnapshotSummary
    records: RecordSource
    pin: Pin | None = None
    data: DataPresence = DataPresence.PRESENT
    clock_lead: timedelta = timedelta(0)
    """How far the clock was ahead by which it was taken, as the store's time of writing shows."""
    vouching: Vouching = NOT_ASKED
    """Who vouches for its manifest, and so for all that this names."""

    @classmethod
    def of(
        cls,
        manifest: Manifest,
        proofs: tuple[Proof, ...] = (),
        pin: Pin | None = None,
        data: DataPresence = DataPresence.PRESENT,
        clock_lead: timedelta = timedelta(0),
        *,
        vouching: Vouching = NOT_ASKED,
    ) -> Snapshot:
        records = SnapshotRecords(manifest=manifest, proofs=proofs)
        return cls(SnapshotSummary.of(manifest, proofs), records, pin, data, clock_lead, vouching)

    def with_records(self, *, manifest: Manifest | None = None, proofs: tuple[Proof, ...] | None = None) -> Snapshot:
        """Return a copy with a different manifest or different verification results."""
        records = SnapshotRecords(manifest=manifest or self.manifest, proofs=self.proofs if proofs is None else proofs)
        return replace(self, summary=SnapshotSummary.of(records.manifest, records.proofs), records=records)

    def without_proofs(self) -> Snapshot:
        """Return a copy that has no verification results, without parsing the records."""
        return replace(self, summary=self.summary._replace(verifications=()))

    def __eq__(self, other: object) -> bool:
        """Compare by content, regardless of whether the records come from the index."""
        if not isinstance(other, Snapshot):
            return NotImplemented
        return (
            self.summary.id == other.summary.id
            and self.summary.verifications == other.summary.verifications
            and self.pin == other.pin
            and self.data == other.data
            and self.clock_lead == other.clock_lead
            and self.vouching == other.vouching
            and (self.records is other.records or self.records.load() == other.records.load())
        )

    def __hash__(self) -> int:
        return hash(self.summary.id)

    @property
    def manifest(self) -> Manifest:
        """The complete manifest. It may have to be parsed first, so use `summary` in a loop over a catalog."""
        return self.records.load().manifest

    @property
    def proofs(self) -> tuple[Proof, ...]:
        return self.records.load().proofs if self.summary.verifications else ()

    @property
    def id(self) -> SnapshotId:
        return SnapshotId.parse(self.summary.id)

    @property
    def taken_at(self) -> datetime:
        return self.order[0]

    @property
    def finished_at(self) -> datetime:
        return self.order[1]

    @property
    def lasting_keys(self) -> int | None:
        """How many live keys it has that do not run out by themselves; None: nobody has counted the others."""
        events = self.summary.event_keys
        return None if events is None else self.summary.live_keys - events

    @property
    def restorable_since(self) -> datetime:
        """When it could be restored first: when it was finished, or the other tool had written its
        file, whenever we read that."""
        watched = self.summary.watched
        return self.finished_at if watched is None else min(watched.modified_at, self.finished_at)

    @property
    def is_pinned(self) -> bool:
        return self.pin is not None

    @cached_property
    def order(self) -> tuple[datetime, datetime, str]:
        """What snapshots are sorted by, oldest first.

        `taken_at` counts whole seconds: of two that were begun in one second, the one that was finished later is newer.
        """
        summary = self.summary
        lead = self.clock_lead
        if not lead:
            return summary.taken_at, summary.finished_at, summary.id
        return summary.taken_at - lead, summary.finished_at - lead, summary.id

    @property
    def stored_bytes(self) -> int:
        """What its data and its companions take in the store; the manifest and the proofs are not counted."""
        return self.summary.stored_size_bytes + (self.summary.companions_bytes or 0)

    @property
    def expects(self) -> Expectations | None:
        """What it expects of its surroundings, as it was last found; None: nobody has looked."""
        newest = max((proof for proof in self.proofs if proof.expects), key=lambda proof: proof.at, default=None)
        return newest.expects if newest is not None else self.manifest.expects

    @property
    def content(self) -> ClusterContent | None:
        """By what its cluster is known again; None: nobody has looked, as before 2026-12-23."""
        said = (self.manifest.expects, *(proof.expects for proof in self.proofs))
        return next((each.content for each in said if each is not None and each.content is not None), None)

    @property
    def is_encrypted(self) -> bool:
        return self.summary.is_encrypted

    @cached_property
    def locks(self) -> tuple[frozenset[str], ...]:
        """The recipients of its data, and those of its companions where they are others. Any one of each opens it;
        none: there is nothing encrypted, or nobody wrote down to whom."""
        parts = dict.fromkeys((self.summary.recipients, self.summary.companions_recipients))
        return tuple(frozenset(recipients) for recipients in parts if recipients)

    @cached_property
    def newest_results(self) -> Mapping[ProofLevel, VerificationSummary]:
        """The summaries of `newest_proofs`, which are available without parsing the records."""
        return newest_by_level(self.summary.verifications)

    @property
    def drill(self) -> Proof | None:
        """The verification result of the newest drill, or None if the snapshot was never drilled."""
        if ProofLevel.RESTORABLE not in self.newest_results:
            return None
        return self.newest_proofs[ProofLevel.RESTORABLE]

    @cached_property
    def newest_proofs(self) -> Mapping[ProofLevel, Proof]:
        return MappingProxyType(newest_by_level(self.proofs))

    @property
    def is_gone(self) -> bool:
        """Whether its data are not there."""
        return self.data is DataPresence.MISSING

    @property
    def is_damaged(self) -> bool:
        """Whether its data are gone or cut off, or the newest proof of any level failed."""
        return bool(self.damage)

    @cached_property
    def damage(self) -> str:
        """What is wrong with it, for a person; empty where nothing is known to be."""
        if self.is_gone and (watched := self.summary.watched) is not None:
            return (
                f"the file {watched.name} no longer exists in {watched.store}, or clusters[].watch does not point to "
                "that location"
            )
        if self.is_gone:
            return "the snapshot data is missing from the store"
        if self.data is DataPresence.SIZE_DIFFERS:
            return (
                f"the size of the snapshot data differs from the {self.summary.stored_size_bytes} bytes that were "
                "written"
            )
        if all(newest.result is not ProofResult.FAILED for newest in self.newest_results.values()):
            return ""
        failed = [p for p in self.newest_proofs.values() if p.result is ProofResult.FAILED]
        return "; ".join(f"{proof.level}: {proof.detail}" for proof in failed)

    @cached_property
    def is_proven(self) -> bool:
        """Whether it is known to be stored as written and intact, and nothing newer says otherwise."""
        return self.was_proven and not self.is_damaged

    @property
    def was_proven(self) -> bool:
        """Whether its proofs alone, which know nothing of what happened to the data since, say that it is proven."""
        return are_proving(self.newest_results)

    @cached_property
    def opened_at(self) -> datetime | None:
        """When its stored object was last decrypted and found whole; None: as far as its proofs tell, never.

        The operator proves its scratch copy, so only this shows that a key is at hand.
        """
        opened = (
            proof.at
            for proof in self.summary.verifications
            if proof.passed and proof.origin is ProofOrigin.STORED_OBJECT and proof.level is not ProofLevel.STORED
        )
        return max(opened, default=None)

    @cached_property
    def level(self) -> ProofLevel | None:
        """The highest level that passed, or None; a damaged snapshot has none."""
        if self.is_damaged:
            return None
        newest = self.newest_results
        return next((level for level in HIGHEST_FIRST if level in newest and newest[level].passed), None)
