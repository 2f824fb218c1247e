"""A store with snapshots in it, for stories about what is kept and what goes.

world = KeptWorld()
world.plant(snapshot("2026-08-20 03:00"))
outcome = world.prune(keep_daily=7)
"""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangesSection
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from fakes.catalog import moment, snapshot
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore

NOON = moment("2026-08-20 12:00")


class KeptWorld(FakeEnvironment):
    """It is noon, and the store knows Object Lock."""

    def __init__(self, directory: Path | None = None, *, put_if_absent: bool = True) -> None:
        super().__init__(directory, now=NOON)
        self.store = FakeObjectStore(now=self.clock.now, object_lock=True, put_if_absent=put_if_absent)

    def plant_days(self, *days: int) -> dict[int, Snapshot]:
        """Plant one proven snapshot of 10 bytes at 03:00 of each day of August 2026."""
        return {day: self.plant(snapshot(datetime(2026, 8, day, 3), plain=b"x" * 10)) for day in days}

    def catalog_at(self, now: datetime) -> Catalog:
        """Return what a machine reads by whose clock it is now."""
        return read_catalog(self.archive.with_context(fake_context(clock=FakeClock(now))))

    @property
    def ids(self) -> list[SnapshotId]:
        return [found.id for found in self.catalog.snapshots]

    def prune(
        self,
        catalog: Catalog | None = None,
        *,
        dry_run: bool = False,
        changes: ChangesSection | None = None,
        **policy: object,
    ) -> RetentionOutcome:
        found = catalog or self.catalog
        return apply_retention(self.archive, found, policy=RetentionPolicy(**policy), dry_run=dry_run, changes=changes)
