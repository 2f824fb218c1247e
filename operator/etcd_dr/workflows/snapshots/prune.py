"""Plans the pruning of one store, so that the user can confirm the deletions before they run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.config.target import Target
from etcd_dr.domain.changes.retention import windows_lost_without
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.operator.copies import with_known_pins
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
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
    policy: RetentionPolicy
    other_pins: OtherStorePins
    outcome: RetentionOutcome
    swept: SweepOutcome

    def execute(self) -> None:
        changes = _change_log_settings(self.target)
        self.outcome = apply_retention(
            self.archive, self.catalog, policy=self.policy, changes=changes, other_pins=self.other_pins
        )
        self.swept = sweep_uploads(self.archive, grace=self.target.upload_grace, dry_run=False)

    def find_lost_ranges(self) -> Sequence[tuple[datetime, datetime]]:
        """Return the periods that lose point-in-time recovery because the configuration disables the change log."""
        if self.target.change_log.enabled or not self.outcome.removed:
            return ()
        removed_ids = {decision.id for decision in self.outcome.removed}
        return windows_lost_without(read_change_log(self.archive), self.catalog.snapshots, removed_ids)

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
    policy: RetentionPolicy,
    other_pins: OtherStorePins,
    *,
    pins_from: Sequence[Catalog],
) -> StorePrune:
    """Plan the deletions in one store. The pins in the catalogs of `pins_from` also apply to this store."""
    rebuild_index(archive)
    catalog = with_known_pins(read_catalog(archive), pins_from)
    changes = _change_log_settings(target)
    planned = apply_retention(archive, catalog, policy=policy, changes=changes, other_pins=other_pins, dry_run=True)
    leftovers = sweep_uploads(archive, grace=target.upload_grace, dry_run=True)
    return StorePrune(archive, target, catalog, policy, other_pins, planned, leftovers)


def _change_log_settings(target: Target) -> ChangeLogSection | None:
    """Return None if this configuration disables recording, because the log's retention period is then unknown."""
    return target.change_log if target.change_log.enabled else None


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
