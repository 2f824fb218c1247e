"""Plans the pruning of one store, so that the user can confirm the deletions before they run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_dr.config.target import Target
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.operator.copies import with_known_pins
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import StoreError, UsageError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from etcd_dr.workflows.snapshots.sweep import SweepOutcome, sweep_uploads


@dataclass(slots=True)
class StorePrune:
    """The planned deletions in one store. `execute` replaces `outcome` and `swept` with the results."""

    archive: Archive
    target: Target
    catalog: Catalog
    override: RetentionPolicy | None
    other_pins: OtherStorePins
    outcome: RetentionOutcome
    swept: SweepOutcome

    def execute(self) -> None:
        self.outcome = _apply(self.archive, self.target, self.catalog, self.override, self.other_pins, dry_run=False)
        self.swept = sweep_uploads(self.archive, grace=self.target.upload_grace, dry_run=False)

    def raise_if_key_is_missing(self) -> None:
        """Without the key, a forged snapshot could displace genuine ones, and each deletion would raise an alarm."""
        newest = self.catalog.newest_verified
        is_signed = newest is not None and bool(newest.summary.previous)
        if is_signed and self.outcome.removed and not self.archive.store.signatures.public_key:
            raise UsageError(
                "cannot prune signed snapshots without a signing key, because they would be reported as missing",
                subject=self.archive.store.url(self.archive.layout.root),
                next_step="Nothing was deleted. Specify your key with --identity FILE or --signing-key FILE.",
            )

    @property
    def has_deletions(self) -> bool:
        return bool(self.outcome.removed or self.outcome.changes or self.outcome.undo_records or self.swept.removed)

    @property
    def failure(self) -> StoreError | None:
        return self.outcome.failure or self.swept.failure

    @property
    def spared(self) -> dict[SnapshotId, str]:
        return {snapshot.snapshot_id: snapshot.reason for snapshot in self.outcome.skipped}


def plan_prune(
    archive: Archive,
    target: Target,
    override: RetentionPolicy | None,
    other_pins: OtherStorePins,
    *,
    pins_from: Sequence[Catalog],
) -> StorePrune:
    """Plan the deletions in one store, with its configured policy or with `override`.

    The pins in the catalogs of `pins_from` also apply to this store.
    """
    rebuild_index(archive)
    catalog = with_known_pins(read_catalog(archive), pins_from)
    planned = _apply(archive, target, catalog, override, other_pins, dry_run=True)
    leftovers = sweep_uploads(archive, grace=target.upload_grace, dry_run=True)
    return StorePrune(archive, target, catalog, override, other_pins, planned, leftovers)


def _apply(
    archive: Archive,
    target: Target,
    catalog: Catalog,
    override: RetentionPolicy | None,
    other_pins: OtherStorePins,
    *,
    dry_run: bool,
) -> RetentionOutcome:
    return apply_retention(
        archive,
        catalog,
        policy=target.retention.policy,
        override=override,
        changes=target.change_log,
        other_pins=other_pins,
        dry_run=dry_run,
    )


def remaining_copies(combined: Catalog, runs: Mapping[str, StorePrune]) -> dict[SnapshotId, list[str]]:
    """Return the stores that hold an undamaged copy of each snapshot after pruning."""
    remaining = {
        snapshot.id: [location.store for location in snapshot.locations if not location.damage]
        for snapshot in combined.all_snapshots
    }
    for name, run in runs.items():
        for decision in run.outcome.removed:
            remaining[decision.id] = [store for store in remaining.get(decision.id, ()) if store != name]
    return remaining
