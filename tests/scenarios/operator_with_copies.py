"""An operator with a fake etcd cluster and three in-memory stores. Jobs run only when a test calls them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from builders.environment import FakeEnvironment
from builders.operator import cluster_scope, prod_target
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import LocalScratchDirectories
from etcd_dr.config.cluster import RetentionSection
from etcd_dr.config.target import ClusterStore
from etcd_dr.domain.changes.change_log import Segment, SegmentName
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.operator.controller import ClusterController
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.operator import Leadership, Term
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.health.count_keys import KeyCounter
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.slots import SlotArbiter
from fakes.member_host import FakeMemberHost
from fakes.object_store import FakeObjectStore
from fakes.restorer import FakeRestorer
from fakes.toolset import FakeToolset
from scenarios.documented_json import undocumented_evidence


class OperatorWithCopies:
    """The stores are `main`, `offsite` and `vault`, and the schedule is hourly."""

    def __init__(self, directory: Path) -> None:
        self.fakes = FakeEnvironment(directory, keys=100)
        self.clock = self.fakes.clock
        self.layout = self.fakes.layout
        self.stores = {"main": self.fakes.store}
        self.stores |= {name: FakeObjectStore(now=self.clock.now) for name in ("offsite", "vault")}
        self.term = Term("prod", self.fakes.cancellation, self.fakes.cancellation)
        self.restart()

    def restart(self, *, copies_keep_last: int = 100, leadership: Leadership | None = None, **settings: Any) -> None:
        """Start a new process with the same stores. `settings` are fields of `Target`."""
        target = prod_target(**settings)
        retention = RetentionSection(keep_last=copies_keep_last)
        sections = [target.require_store().model_copy(update={"name": name}) for name in ("offsite", "vault")]
        self.scope = cluster_scope(
            self.fakes,
            target.replace(copies=tuple(ClusterStore(section, retention) for section in sections)),
            context=self.fakes.context,
            leadership=leadership or SoleLeadership(["prod"], self.fakes.cancellation),
            tools=self._toolset,
            copies=(self.archive("offsite"), self.archive("vault")),
            counter=KeyCounter(self.fakes.connector, clock=self.clock, ignored=()),
            arbiter=SlotArbiter(self.archive("main"), now=self.clock.monotonic),
            verified_fraction=1.0,
        )
        self.controller = ClusterController(self.scope)

    def archive(self, store: str) -> Archive:
        return Archive(self.stores[store], self.layout, self.fakes.context, name=store)

    def catalog(self, store: str) -> Catalog:
        return read_catalog(self.archive(store))

    def snapshot_ids(self, store: str) -> list[SnapshotId]:
        return [snapshot.id for snapshot in self.catalog(store).snapshots]

    def run_next_slot(self) -> SnapshotId:
        """Advance the clock by an hour, run the schedule and return the ID of the newest snapshot."""
        self.clock.advance(3600)
        self.controller.check_schedule()
        assert self.scope.state.last_failure is None, self.scope.state.last_failure
        return self.scope.state.catalog.newest.id

    def back_up(self) -> SnapshotId:
        snapshot_id = self.run_next_slot()
        self.read_stores()
        self.copy()
        return snapshot_id

    def read_stores(self) -> None:
        for store in self.scope.stores:
            self.scope.try_read_catalog(store)

    def copy(self) -> None:
        """Run each store's copy jobs twice, because the results of the first round can make further work due."""
        for copier in 2 * self.controller.copiers:
            copier.copy_snapshots()
            copier.copy_changes()

    def verify(self) -> None:
        self.clock.advance(2 * 86400)
        self.controller.reverify()
        for copier in self.controller.copiers:
            copier.maintain()

    def record_segment(self) -> Segment:
        """Save one revision after the newest snapshot, as the recorder does. Return the segment as it is listed."""
        base = self.catalog("main").newest
        revision = base.summary.revision + 1
        self.clock.advance(10.5)
        batch = RecordedBatch(
            revision, revision, base.taken_at, self.clock.now(), 1, b"change", base.summary.cluster_id
        )
        segment, *_ = store_segment(self.scope.archive, base.id, batch, encoder=self.fakes.encoder, previous=None)
        self.scope.on_segment_saved(segment)
        return replace(segment, name=SegmentName.parse(str(segment.name)))

    def metric(self, name: str, *, store: str, **labels: str) -> float | None:
        return self.scope.metrics.registry.get_sample_value(name, {"cluster": "prod", "store": store, **labels})

    def store_findings(self) -> set[tuple[str, str]]:
        """Run a health check, and return the code and the store of each finding about copies."""
        self.controller.check_health()
        findings = [finding for finding in self.scope.state.report.findings if finding.code.startswith("copy.")]
        for finding in findings:
            assert not undocumented_evidence(finding.code, finding.evidence), "run this test with RECORD=1"
        return {(finding.code, finding.about) for finding in findings}

    def _toolset(self, stop: Cancellation) -> FakeToolset:
        return replace(
            self.fakes.ports,
            context=self.fakes.context.with_cancellation(stop),
            files=AtomicFileSink(),
            directories=LocalScratchDirectories(self.fakes.directory),
            restorer=FakeRestorer(),
            host=FakeMemberHost(),
        )
