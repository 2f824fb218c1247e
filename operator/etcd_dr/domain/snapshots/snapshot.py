"""A committed snapshot with its verification results."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from functools import cached_property
from types import MappingProxyType

from etcd_dr.domain.cluster_content import ClusterContent
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.surroundings import Expectations
from etcd_dr.domain.signatures import NOT_ASKED, Vouching
from etcd_dr.domain.snapshots.manifest import Manifest, recipients_of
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


class DataPresence(StrEnum):
    """What a listing tells of a snapshot's data: whether they are there, with the size that the manifest says."""

    PRESENT = "present"
    MISSING = "missing"
    SIZE_DIFFERS = "size-differs"


@dataclass(frozen=True)
class Snapshot:
    """One committed snapshot. `proofs` are in order of time; `data` is newer than any of them.

    No `slots`: what its proofs say is worked out once. Metrics, rules and pages ask thousands of them again and again.
    """

    manifest: Manifest
    proofs: tuple[Proof, ...] = ()
    pin: Pin | None = None
    data: DataPresence = DataPresence.PRESENT
    clock_lead: timedelta = timedelta(0)
    """How far the clock was ahead by which it was taken, as the store's time of writing shows."""
    vouching: Vouching = NOT_ASKED
    """Who vouches for its manifest, and so for all that this names."""

    @property
    def id(self) -> SnapshotId:
        return self.manifest.snapshot_id

    @property
    def taken_at(self) -> datetime:
        return self.order[0]

    @property
    def finished_at(self) -> datetime:
        return self.order[1]

    @property
    def lasting_keys(self) -> int | None:
        """How many live keys it has that do not run out by themselves; None: nobody has counted the others."""
        expects = self.manifest.expects
        return None if expects is None or expects.events is None else self.manifest.database.live_keys - expects.events

    @property
    def restorable_since(self) -> datetime:
        """When it could be restored first: when it was finished, or the other tool had written its
        file, whenever we read that."""
        watched = self.manifest.watched
        return self.finished_at if watched is None else min(watched.modified_at, self.finished_at)

    @property
    def is_pinned(self) -> bool:
        return self.pin is not None

    @cached_property
    def order(self) -> tuple[datetime, datetime, str]:
        """What snapshots are sorted by, oldest first.

        `taken_at` counts whole seconds: of two that were begun in one second, the one that was finished later is newer.
        """
        manifest = self.manifest
        lead = self.clock_lead
        if not lead:
            return manifest.taken_at, manifest.finished_at, manifest.id
        return manifest.taken_at - lead, manifest.finished_at - lead, manifest.id

    @property
    def stored_bytes(self) -> int:
        """What its data and its companions take in the store; the manifest and the proofs are not counted."""
        companions = self.manifest.companions
        return self.manifest.stored_size_bytes + (companions.stored_size_bytes if companions is not None else 0)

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

    @cached_property
    def is_encrypted(self) -> bool:
        return self.manifest.is_encrypted

    @cached_property
    def locks(self) -> tuple[frozenset[str], ...]:
        """The recipients of its data, and those of its companions where they are others. Any one of each opens it;
        none: there is nothing encrypted, or nobody wrote down to whom."""
        companions = self.manifest.companions
        parts = (self.manifest.stages, companions.stages if companions is not None else ())
        return tuple(dict.fromkeys(found for stages in parts if (found := recipients_of(stages))))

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
        if self.is_gone and (watched := self.manifest.watched) is not None:
            return (
                f"the file {watched.name} no longer exists in {watched.store}, or clusters[].watch does not point to "
                "that location"
            )
        if self.is_gone:
            return "the snapshot data is missing from the store"
        if self.data is DataPresence.SIZE_DIFFERS:
            return (
                f"the size of the snapshot data differs from the {self.manifest.stored_size_bytes} bytes that were "
                "written"
            )
        failed = [p for p in self.newest_proofs.values() if p.result is ProofResult.FAILED]
        return "; ".join(f"{proof.level}: {proof.detail}" for proof in failed)

    @cached_property
    def is_proven(self) -> bool:
        """Whether it is known to be stored as written and intact, and nothing newer says otherwise."""
        return self.was_proven and not self.is_damaged

    @property
    def was_proven(self) -> bool:
        """Whether its proofs alone, which know nothing of what happened to the data since, say that it is proven."""
        return are_proving(self.newest_proofs)

    @cached_property
    def opened_at(self) -> datetime | None:
        """When its stored object was last decrypted and found whole; None: as far as its proofs tell, never.

        The operator proves its scratch copy, so only this shows that a key is at hand.
        """
        opened = (
            proof.at
            for proof in self.proofs
            if proof.passed and proof.made_from is ProofOrigin.STORED_OBJECT and proof.level is not ProofLevel.STORED
        )
        return max(opened, default=None)

    @cached_property
    def level(self) -> ProofLevel | None:
        """The highest level that passed, or None; a damaged snapshot has none."""
        if self.is_damaged:
            return None
        newest = self.newest_proofs
        return next((level for level in HIGHEST_FIRST if level in newest and newest[level].passed), None)
