"""Verifies snapshots in each of a cluster's stores, and repairs the damage on request.

The stored bytes are checked in every store. The content is decoded only once, because matching checksums prove that the
other stores hold the same bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.copies.manifests import has_corrupted_manifest
from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import Failure, ForeignCluster, ManifestInvalid, ObjectMissing, StoreDenied, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, list_segments_to_verify, read_stored_segment
from etcd_dr.workflows.clusters import try_read_marker
from etcd_dr.workflows.copies.changes import copy_changes
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome, CopyProblem
from etcd_dr.workflows.copies.ownership import repair_marker
from etcd_dr.workflows.copies.repair import repair_changes, repair_snapshot
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.verify import VerifyDependencies, VerifyOutcome, verify_snapshot

_STORE_FAILURES = (StoreError, ForeignCluster, ManifestInvalid)


@dataclass(slots=True)
class StoreVerification:
    """The state of the selected snapshots in one store. `failure` is set if the store could not be fully checked."""

    archive: Archive
    failure: Failure | None = None
    outcomes: dict[str, VerifyOutcome] = field(default_factory=dict)
    absent: list[str] = field(default_factory=list)
    """The selected snapshots that the store does not hold, which is normal if its retention policy differs."""
    unreadable: list[UnreadableEntry] = field(default_factory=list)
    damaged_segments: dict[Segment, CopyProblem] = field(default_factory=dict)
    repaired: list[str] = field(default_factory=list)
    repair_problems: list[CopyProblem] = field(default_factory=list)

    @property
    def damaged_ids(self) -> set[str]:
        """The snapshots whose damage is specific to this store, so that another store may hold an intact copy."""
        damaged = {entry.name.partition("/")[0] for entry in self.unreadable}
        for name, outcome in self.outcomes.items():
            if outcome.verifications[0].result is VerificationResult.FAILED or outcome.has_damaged_control_plane_files:
                damaged.add(name)
        return damaged

    @property
    def has_damage(self) -> bool:
        return bool(self.damaged_ids or self.damaged_segments)


@dataclass(slots=True)
class MultiStoreVerifier:
    """Checks the same snapshots in one store after another. `snapshots` is oldest first.

    If `everything` is set, the entire change log and all unreadable entries are included.
    """

    snapshots: Sequence[Snapshot]
    everything: bool
    up_to: VerificationLevel
    record: bool
    dependencies_for: Callable[[Archive], VerifyDependencies]
    _decoded: dict[str, VerifyOutcome] = field(default_factory=dict)

    def verify(self, store: StoreVerification) -> None:
        try:
            rebuild_index(store.archive)
            catalog = self._verify_snapshots(store)
            _verify_segments(store, self._select_segments(store.archive, catalog))
        except _STORE_FAILURES as error:
            store.failure = Failure.of(error)

    def repair(self, store: StoreVerification, sources: Sequence[Archive]) -> None:
        """Replace the damaged objects that `verify` found, and check them again."""
        damaged_ids = store.damaged_ids
        try:
            outcome = CopyOutcome()
            repair_marker(sources, store.archive, outcome)
            _add_repairs(store, outcome)
            for snapshot in self.snapshots:
                if snapshot.summary.id in damaged_ids:
                    outcome = repair_snapshot(sources, store.archive, snapshot.id)
                    _add_repairs(store, outcome)
                    if outcome.repaired:
                        store.outcomes.pop(snapshot.summary.id, None)
            if segments := list(store.damaged_segments):
                _add_repairs(store, repair_changes(sources, store.archive, segments))
                # The listing is repeated because a repair can change a segment's size.
                names = {segment.name for segment in segments}
                listed = list_segments_to_verify(store.archive)
                _verify_segments(store, [segment for segment in listed if segment.name in names])
            self._verify_snapshots(store)
        except _STORE_FAILURES as error:
            store.failure = Failure.of(error)

    def refill(self, store: StoreVerification, sources: Sequence[Archive], destination: CopyDestination) -> None:
        """Copy the selected backups that are missing from the store, and verify the new snapshots."""
        try:
            if self.everything:
                _add_repairs(store, copy_snapshots(sources, destination))
                _add_repairs(store, copy_changes(sources, destination))
            elif store.absent:
                # Copying by ID would also bring back a snapshot that was deliberately deleted.
                expired = copy_snapshots(sources, destination, dry_run=True).expired
                _add_repairs(store, copy_snapshots(sources, destination, only=set(store.absent) - set(expired)))
            self._verify_snapshots(store)
        except _STORE_FAILURES as error:
            store.failure = Failure.of(error)

    def _verify_snapshots(self, store: StoreVerification) -> Catalog:
        """Verify the selected snapshots that have no outcome in this store yet."""
        catalog = read_catalog(store.archive)
        stored = {snapshot.summary.id: snapshot for snapshot in catalog.all_snapshots}
        selected = [snapshot.summary.id for snapshot in self.snapshots]
        store.unreadable = [
            entry for entry in catalog.unreadable if self.everything or entry.name.partition("/")[0] in selected
        ]
        store.unreadable += _check_marker(store.archive)
        for snapshot in self.snapshots:
            name = snapshot.summary.id
            if name in stored and has_corrupted_manifest(stored[name], other=snapshot):
                store.unreadable.append(UnreadableEntry(name, ManifestInvalid.code, "the manifest is corrupted"))
        unreadable_names = {entry.name for entry in store.unreadable}
        store.absent = [name for name in selected if name not in stored and name not in unreadable_names]
        dependencies = self.dependencies_for(store.archive)
        for name in selected:
            if name in stored and name not in store.outcomes:
                store.outcomes[name] = self._verify_snapshot(stored[name], dependencies)
        return catalog

    def _verify_snapshot(self, snapshot: Snapshot, dependencies: VerifyDependencies) -> VerifyOutcome:
        decoded = self._decoded.get(snapshot.summary.id)
        if decoded is not None and decoded.snapshot.manifest != snapshot.manifest:
            decoded = None
        up_to = self.up_to if decoded is None else VerificationLevel.STORED
        outcome = verify_snapshot(snapshot, up_to=up_to, dependencies=dependencies, record=self.record)
        if not outcome.verifications[0].passed:
            return outcome
        if decoded is None:
            self._decoded[snapshot.summary.id] = outcome
            return outcome
        content = decoded.verifications[1:]
        return replace(
            outcome,
            snapshot=outcome.snapshot.with_records(verifications=(*outcome.snapshot.verifications, *content)),
            verifications=(*outcome.verifications, *content),
            skipped=decoded.skipped,
            read_failure=decoded.read_failure,
            key_files=decoded.key_files,
        )

    def _select_segments(self, archive: Archive, catalog: Catalog) -> list[Segment]:
        """Return the segments between the snapshots that precede and follow the selection."""
        segments = list_segments_to_verify(archive)
        if self.everything:
            return segments
        times = [snapshot.taken_at for snapshot in catalog.snapshots]
        if earlier := [time for time in times if time < self.snapshots[0].taken_at]:
            segments = [segment for segment in segments if segment.name.until >= earlier[-1]]
        if later := [time for time in times if time > self.snapshots[-1].taken_at]:
            segments = [segment for segment in segments if segment.name.since <= later[0]]
        return segments


def _check_marker(archive: Archive) -> list[UnreadableEntry]:
    with suppress(StoreDenied):  # The credentials may grant access only to the snapshots.
        if (failure := try_read_marker(archive)[1]) is not None:
            return [UnreadableEntry("cluster.json", failure.code, failure.message)]
    return []


def _verify_segments(store: StoreVerification, segments: Sequence[Segment]) -> None:
    layout = store.archive.layout
    store.damaged_segments = {}
    for segment in segments:
        store.archive.context.raise_if_cancelled()
        try:
            read_stored_segment(store.archive, segment)
        except ObjectMissing:  # The segment was merged or pruned after the listing.
            continue
        except UNUSABLE_SEGMENT_ERRORS as error:
            store.damaged_segments[segment] = CopyProblem(segment.key(layout).removeprefix(layout.root), error)


def _add_repairs(store: StoreVerification, outcome: CopyOutcome) -> None:
    store.repaired += [*outcome.repaired, *(f"snapshots/{name}/" for name in outcome.copied)]
    if outcome.segments and not outcome.repaired:
        store.repaired.append("changes/")
    known = {problem.item for problem in store.repair_problems}
    store.repair_problems += [problem for problem in outcome.problems if problem.item not in known]
