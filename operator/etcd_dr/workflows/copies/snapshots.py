"""Copies the snapshots that a store lacks from the cluster's other stores.

A run keeps no state. It compares the stores and copies each snapshot that the destination lacks, unless the destination
has a removal record for it or its retention policy would delete it immediately. This one rule resumes an interrupted
copy, catches up after an outage, and copies snapshots back to the main store.

1. Check that the stores belong to the same cluster, and copy the cluster marker.
2. Copy new pins and verification results. They come first because they affect retention.
3. Copy the missing snapshots, newest first.
4. Repair the snapshots that are known to be damaged in the destination.
5. Update the chain of signed snapshots.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.domain.retention.policy import decide_retention
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.ordering import oldest_first
from etcd_dr.domain.snapshots.recovery_facts import merge_recoveries
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ManifestInvalid, ObjectMissing, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.copies.chain import ChainKeeper
from etcd_dr.workflows.copies.folder import FolderCopier, has_newer_pin, lacks_attestation, missing_results
from etcd_dr.workflows.copies.inventory import HeldSnapshot, StoreInventory
from etcd_dr.workflows.copies.objects import (
    SourceFailed,
    may_hold,
    name_of,
    no_good_copy_error,
    reporting_problems,
)
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome, CopyProblem
from etcd_dr.workflows.copies.ownership import check_same_data, copy_marker, read_sources, repair_marker, usable_sources
from etcd_dr.workflows.copies.repair import best_first, needs_repair, repair_folder
from etcd_dr.workflows.snapshots.index import can_write_trusted_records
from etcd_dr.workflows.snapshots.removal import list_removal_records
from etcd_dr.workflows.snapshots.retention_rules import rules_in_effect


def copy_snapshots(
    sources: Sequence[Archive],
    destination: CopyDestination,
    *,
    only: Collection[str] | None = None,
    dry_run: bool = False,
    should_stop: Callable[[], bool] = lambda: False,
) -> CopyOutcome:
    """Copy the missing snapshots and records to the destination. No decryption key is needed.

    If `only` is set, exactly those snapshots are copied, even if they were deleted from the destination. `should_stop`
    is checked after each copied snapshot.

    Raises StoreError or ForeignCluster if the destination or all sources are unusable. Other failures are reported in
    the outcome.
    """
    outcome = CopyOutcome()
    if not dry_run:
        repair_marker(sources, destination.archive, outcome)
    sources = usable_sources(sources, destination, outcome)
    if not sources:
        return outcome
    current = StoreInventory.read(destination.archive)

    def read_inventory(source: Archive) -> StoreInventory:
        inventory = StoreInventory.read(source)
        check_same_data(source, inventory.catalog, current.archive, current.catalog)
        return inventory

    run = _SnapshotCopyRun(read_sources(sources, read_inventory, outcome), current, destination, only, outcome)
    wanted = run.plan()
    if dry_run:
        outcome.copied = [snapshot.summary.id for snapshot in wanted]
        outcome.size_bytes = sum(snapshot.stored_bytes for snapshot in wanted)
    else:
        run.execute(wanted, should_stop)
    return outcome


class _SnapshotCopyRun:
    def __init__(
        self,
        sources: Sequence[StoreInventory],
        current: StoreInventory,
        destination: CopyDestination,
        only: Collection[str] | None,
        outcome: CopyOutcome,
    ) -> None:
        self._sources = sources
        self._current = current
        self._destination = destination
        self._archive = destination.archive
        self._only = only
        self._outcome = outcome
        self._removed_ids: set[str] = set()
        self._skipped: dict[str, Snapshot] = {}
        offers: defaultdict[str, list[HeldSnapshot]] = defaultdict(list)
        for source in sources:
            for name, held in source.snapshots.items():
                if self._is_selected(name) and (held.is_trusted or not destination.requires_trust):
                    offers[name].append(held)
        self._offers = {name: best_first(instances) for name, instances in offers.items()}

    def plan(self) -> list[Snapshot]:
        """Return the snapshots to copy, newest first, and add all other snapshots to the outcome."""
        outcome = self._outcome
        missing_ids = {name for source in self._sources for name in source.folders if self._is_selected(name)}
        missing_ids -= self._current.folders.keys()
        if missing_ids:
            # A removal record is written before its snapshot is deleted, so it must be listed after the snapshots.
            self._removed_ids = {str(removal.snapshot_id) for removal in list_removal_records(self._archive)}
        expired_ids = missing_ids & self._removed_ids if self._only is None else set()

        candidates = []
        for name in sorted(missing_ids - expired_ids):
            offers = self._offers.get(name, [])
            if any(not offer.snapshot.has_damaged_bytes for offer in offers):
                candidates.append(self._with_any_pin(offers[0].snapshot))
            else:
                self._report_unusable(name, offers)

        self._skipped = self._not_retained(candidates)
        outcome.present = sorted(self._offers.keys() & self._current.snapshots.keys(), reverse=True)
        outcome.expired = sorted(expired_ids | self._skipped.keys(), reverse=True)
        return [snapshot for snapshot in reversed(oldest_first(candidates)) if snapshot.summary.id not in self._skipped]

    def execute(self, wanted: Sequence[Snapshot], should_stop: Callable[[], bool]) -> None:
        outcome = self._outcome
        for source in self._sources:
            with reporting_problems(self._archive, "cluster.json", outcome):
                copy_marker(source.archive, self._archive)
        for name in outcome.present:
            with reporting_problems(self._archive, name, outcome):
                self._update_records(self._current.snapshots[name], self._offers[name])

        chain = ChainKeeper(self._sources, self._current, outcome)
        for snapshot in wanted:
            if outcome.pending or (outcome.copied and should_stop()):
                outcome.pending.append(snapshot.summary.id)
                continue
            with reporting_problems(self._archive, snapshot.summary.id, outcome):
                self._copy(snapshot, chain)

        for name in sorted(self._offers.keys() & self._current.folders.keys(), reverse=True):
            if not outcome.pending and needs_repair(self._current.snapshots.get(name), self._offers[name]):
                with reporting_problems(self._archive, name, outcome):
                    repair_folder(name, self._offers[name], self._current, self._destination, outcome)

        with reporting_problems(self._archive, "newest.json", outcome):
            copied_ids = set(outcome.copied)
            copied = [snapshot for snapshot in wanted if snapshot.summary.id in copied_ids]
            skipped = self._skipped
            if skipped and len(copied) < len(wanted):  # The policy may need a skipped snapshot as a substitute.
                not_retained = self._not_retained([*copied, *skipped.values()])
                skipped = {name: snapshot for name, snapshot in skipped.items() if name in not_retained}
            chain.record_skipped(skipped, copied=copied)
            held_ids = {*self._current.snapshots, *outcome.copied}
            chain.copy_late_removals(held_ids)
            chain.copy_newest(held_ids)

    def _is_selected(self, name: str) -> bool:
        return self._only is None or name in self._only

    def _with_any_pin(self, snapshot: Snapshot) -> Snapshot:
        pins = [offer.snapshot.pin for offer in self._offers.get(snapshot.summary.id, ()) if offer.snapshot.pin]
        return replace(snapshot, pin=pins[0]) if pins else snapshot

    def _report_unusable(self, name: str, offers: Sequence[HeldSnapshot]) -> None:
        if offers:
            message = f"the snapshot is damaged in {name_of(offers[0].archive)}: {offers[0].snapshot.damage}"
            self._outcome.problems.append(CopyProblem(name, no_good_copy_error(message, subject=name)))
            return
        for source in self._sources:
            if (entry := source.unreadable(name)) is not None:
                error = ManifestInvalid(
                    f"cannot read the manifest in {name_of(source.archive)}: {entry.reason}",
                    subject=name,
                    next_step=hint("Check the store's snapshots:", ShellCommand("etcd-dr snapshot list")),
                )
                self._outcome.problems.append(CopyProblem(name, error))

    def _not_retained(self, candidates: Sequence[Snapshot]) -> dict[str, Snapshot]:
        """Return the candidates that the destination's retention policy would delete, by ID."""
        if self._only is not None or self._destination.policy.is_empty or not candidates:
            return {}
        can_sign = bool(self._archive.store.signatures.public_key) and can_write_trusted_records(self._archive)
        if not can_sign and any(snapshot.summary.previous for snapshot in candidates):
            return {}  # Without a signed removal record, a skipped snapshot would be reported as vanished.
        try:
            segments = {segment for store in (self._current, *self._sources) for segment in list_changes(store.archive)}
        except StoreError:
            return {}  # The change log may depend on any of the candidates.

        now = self._archive.context.clock.now()
        snapshots = oldest_first((*map(self._with_any_pin, self._current.catalog.all_snapshots), *candidates), now=now)
        catalog = Catalog(
            cluster=self._archive.cluster,
            snapshots=tuple(snapshot for snapshot in snapshots if snapshot.signature.is_acceptable),
            unsigned=tuple(snapshot for snapshot in snapshots if not snapshot.signature.is_acceptable),
            recoveries=merge_recoveries(
                r for store in (self._current, *self._sources) for r in store.catalog.recoveries
            ),
        ).of_clone(None)
        destination = self._destination
        rules = rules_in_effect(catalog, self._archive.name, destination.policy, destination.changes, is_early=True)
        plan = decide_retention(catalog, rules.policy, now=now, changes=rules.retained_log(segments))
        removed_ids = {decision.snapshot.summary.id for decision in plan.removed}
        return {snapshot.summary.id: snapshot for snapshot in candidates if snapshot.summary.id in removed_ids}

    def _update_records(self, present: HeldSnapshot, offers: Sequence[HeldSnapshot]) -> None:
        if missing_results(present, offers) or has_newer_pin(present, offers) or lacks_attestation(present, offers):
            FolderCopier(present, offers, self._destination, self._outcome).update_records(present)

    def _copy(self, snapshot: Snapshot, chain: ChainKeeper) -> None:
        name = snapshot.summary.id
        offers = self._offers[name]
        clock = self._archive.context.clock
        started_at = clock.monotonic()
        copier = FolderCopier(offers[0], offers, self._destination, self._outcome)
        try:
            copier.copy(before_manifest=lambda: chain.copy_removals_before(snapshot))
        except SourceFailed as failure:
            if isinstance(failure.error, ObjectMissing) and not any(
                may_hold(offer.archive, snapshot.id, self._outcome) for offer in offers
            ):
                return  # The source pruned the snapshot during this run.
            raise
        if name in self._removed_ids:
            with suppress(StoreError):
                self._archive.store.delete(self._archive.layout.removal_record(snapshot.id))
        self._outcome.copied.append(name)
        chain.awaited.settle(name)
        self._archive.emit(
            "snapshot.copied",
            snapshot_id=name,
            bytes=snapshot.stored_bytes,
            duration_seconds=round(clock.monotonic() - started_at, 3),
        )
