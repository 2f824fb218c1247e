"""Backups that another tool writes: in a directory for the command line, and in a bucket for the operator."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import NoReturn

from builders.command_line import CommandLine, CommandResult
from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec.age import read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder
from etcd_dr.config.cluster import ExternalBackupsSection, ObjectivesSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.operator.backup_monitoring import ExternalBackupJob
from etcd_dr.operator.controller import ClusterController, initial_cluster_state
from etcd_dr.operator.leadership import SoleLeadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import StatusBoard
from etcd_dr.wiring.members import EmptyClusterObserver
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.external_backups.store import ExternalBackupFiles, ExternalBackupStore
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.snapshots.verify import VerifyOutcome, verify_snapshot
from fakes.backup_files import snapshot_bytes, zip_archive
from fakes.catalog import utc_time
from fakes.object_store import FakeObjectStore
from fakes.toolset import FakeToolset

HOUR_SECONDS = 3600
DEFAULT_MODIFIED_AT = 1_787_194_800  # 2026-08-20 03:00 UTC
NOON = utc_time("2026-08-20 12:00")


class BackupDirectory:
    """A directory of backup files, and a command line that has no configuration by default."""

    def __init__(self, directory: Path) -> None:
        self.cli = CommandLine(directory)
        self.path = directory / "snapshots"
        self.path.mkdir()
        self._now = int(time.time())

    def write(self, name: str, body: bytes, *, modified_at: int = DEFAULT_MODIFIED_AT) -> Path:
        path = self.path / name
        path.write_bytes(body)
        os.utime(path, (modified_at, modified_at))
        return path

    def write_k3s_backup(self, *, hours_ago: int, is_empty: bool = False) -> None:
        taken_at = self._now - hours_ago * HOUR_SECONDS
        body = b"" if is_empty else zip_archive({"etcd-snapshot": snapshot_bytes(60 - hours_ago)})
        self.write(f"etcd-snapshot-node-1-{taken_at}.zip", body, modified_at=taken_at)

    def configure(self, text: str) -> None:
        (self.cli.directory / "etcd-dr.yaml").write_text(text)

    def import_files(self, *files: Path) -> CommandResult:
        return self.cli("-o", "json", "snapshot", "import", "--store", self.cli.store, "--no-encryption", *files)


class ReadOnlyStore:
    """Allows listing and reading, and counts the reads of each key. Any other operation fails the test."""

    def __init__(self, store: FakeObjectStore, read_counts: Counter[str]) -> None:
        self._store = store
        self._read_counts = read_counts
        self.list = store.list
        self.head = store.head

    def url(self, key: str = "") -> str:
        return f"s3://rke2-backups/{key}"

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        self._read_counts[key] += 1
        return self._store.read(key)

    def close(self) -> None: ...

    def __getattr__(self, name: str) -> NoReturn:
        raise AssertionError(f"{name} must not be used on the store of another tool")


class ExternalBackupMonitor:
    """An operator that monitors the backups of cluster edge in `external_store`, with results in `result_store`."""

    layout = ClusterLayout(prefix="results", cluster="edge")

    def __init__(self, directory: Path) -> None:
        self._env = FakeEnvironment(directory, now=NOON)
        self.clock = self._env.clock
        self.result_store = self._env.store
        self.external_store = FakeObjectStore(now=self.clock.now)
        self.read_counts: Counter[str] = Counter()
        store = StoreSection.model_validate({"name": "results", "directory": {"path": "/unused"}, "prefix": "results"})
        self.target = Target(name="edge", store=store, external_backups=ExternalBackupsSection(store="rke2-backups"))
        self.restart()

    def restart(
        self, *, external_backups: ExternalBackupsSection | None = None, objectives: ObjectivesSection | None = None
    ) -> None:
        """Discard all in-memory state, and optionally change the configuration."""
        env = self._env
        self.target = self.target.replace(
            external_backups=external_backups or self.target.external_backups,
            objectives=objectives or self.target.objectives,
        )
        files = ExternalBackupFiles(ReadOnlyStore(self.external_store, self.read_counts), prefix="rke2", may_grow=True)
        self._store = ExternalBackupStore(self.result_store, files, self.layout)
        state = initial_cluster_state(self.target, now=self.clock.now(), reading_interval=timedelta(minutes=5))
        self.board = StatusBoard([state])
        leadership = SoleLeadership(["edge"], env.cancellation)
        scope = ClusterScope(
            target=self.target,
            archive=self.archive,
            watch=HealthMonitor(cluster="edge", observer=EmptyClusterObserver(self.clock), events=env.events),
            context=env.context,
            board=self.board,
            metrics=OperatorMetrics(self.board, leadership=leadership, clock=self.clock),
            leadership=leadership,
            tools=lambda stop: replace(self._tools(), context=env.context.with_cancellation(stop)),
        )
        self.controller = ClusterController(scope)
        self._job = ExternalBackupJob(scope, self.controller.runs)

    def add_file(self, name: str, body: bytes | None = None, *, hours_ago: int = 0) -> None:
        """Write a file as the other tool. The default body is a snapshot whose revision grows with its time."""
        modified_at = self.clock.now() - timedelta(hours=hours_ago)
        if body is None:
            body = snapshot_bytes(max(1, 100 + (modified_at - NOON) // timedelta(hours=1)))
        self.external_store.add_object(f"rke2/{name}", body, modified_at=modified_at)

    def delete_file(self, name: str) -> None:
        self.external_store.lose(f"rke2/{name}")

    def scan(self, *, minutes_later: float = 0) -> None:
        """Run the scan and the health check that the operator runs every five minutes."""
        self.clock.advance(minutes_later * 60)
        self._job.run()
        self.controller.refresh()
        self.controller.check_health()

    def verify(self, snapshot: Snapshot) -> VerifyOutcome:
        """Verify a snapshot again without recording the result."""
        dependencies = replace(self._tools(), etcd=None)
        return verify_snapshot(snapshot, up_to=VerificationLevel.INTACT, dependencies=dependencies, record=False)

    @property
    def archive(self) -> Archive:
        return Archive(self._store, self.layout, self._env.context)

    @property
    def findings(self) -> dict[str, Severity]:
        """The severity of each health finding by code, without informational findings."""
        findings = self.board.of("edge").report.findings
        return {finding.code: finding.severity for finding in findings if finding.severity is not Severity.INFO}

    @property
    def catalog(self) -> Catalog:
        return self.board.of("edge").catalog

    @property
    def ledger(self) -> ExternalBackupLedger:
        return self.board.of("edge").watched

    @property
    def cataloged_files(self) -> list[str]:
        """The file names of the snapshots in the catalog, oldest first."""
        return [snapshot.manifest.watched.name for snapshot in self.catalog.snapshots]

    def _tools(self) -> FakeToolset:
        """Return dependencies without members or an encoder, because monitoring must not require either."""
        decoder = EnvelopeDecoder(read_identity_files(()))
        return FakeToolset(
            context=self._env.context, store=self._store, layout=self.layout, scratch=self._env.scratch, decoder=decoder
        )
