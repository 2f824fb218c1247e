"""Checks another tool's backups: scans the files, runs a drill and evaluates the result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Protocol

from etcd_dr.config.target import Target
from etcd_dr.domain.backup_monitoring import ExternalBackupEvaluation
from etcd_dr.domain.external_backups.ledger import BadFile
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdDrError, ToolFailed, ToolMissing
from etcd_dr.workflows.external_backups.scan import (
    BackupScanOutcome,
    BackupScanRequest,
    ExternalBackupDependencies,
    scan_backups,
)
from etcd_dr.workflows.external_backups.store import ExternalBackupFiles
from etcd_dr.workflows.readiness.settings import ClusterStoreState, readiness_settings

if TYPE_CHECKING:
    from etcd_dr.workflows.snapshots.drill import DrillDependencies, DrillOutcome

    class BackupCheckDependencies(ExternalBackupDependencies, DrillDependencies, Protocol): ...


@dataclass(frozen=True, slots=True)
class ExternalBackupReport:
    """The results of checking the backups that another tool has created.

    `limit` is the number of newest files that the scan considered. `interval` is the expected time between backups.
    `drill_error` is set if a drill could not run, which does not mean that the backup is invalid.
    """

    outcome: BackupScanOutcome
    evaluation: ExternalBackupEvaluation
    now: datetime
    limit: int
    interval: timedelta | None
    drill: DrillOutcome | None
    drill_error: EtcdDrError | None

    @property
    def restored_seconds(self) -> float | None:
        return self.drill.record.rto_seconds if self.drill is not None and self.drill.is_restorable else None

    @property
    def files(self) -> list[Snapshot | BadFile]:
        files: list[Snapshot | BadFile] = [*self.outcome.catalog.snapshots, *self.outcome.ledger.failed_backups]
        return sorted(files, key=lambda file: file.taken_at, reverse=True)


def check_backups(
    target: Target,
    request: BackupScanRequest,
    files: ExternalBackupFiles,
    *,
    with_drill: bool,
    dependencies: BackupCheckDependencies,
    on_file: Callable[[ListedBackupFile, int, int], object],
) -> ExternalBackupReport:
    """Scan the backups once and evaluate them. With `with_drill`, also test a restore of the newest verified backup."""
    outcome = scan_backups(request, files, dependencies=dependencies, on_file=on_file)
    drill = None
    drill_error = None
    if with_drill and (snapshot := outcome.catalog.newest_verified) is not None:
        from etcd_dr.workflows.snapshots.drill import drill_restore  # noqa: PLC0415 - loads numpy

        try:
            drill = drill_restore(
                snapshot, dependencies=dependencies, settings=target.drill, objective=target.objectives.rto
            )
            outcome = _with_drill_result(outcome, drill.snapshot)
        except (ToolMissing, ToolFailed) as error:
            drill_error = error

    now = dependencies.context.clock.now()
    interval = ClusterStoreState(target, now, outcome.catalog, outcome.ledger).interval
    evaluation = ExternalBackupEvaluation.of(
        outcome.catalog,
        outcome.ledger,
        now=now,
        interval=interval,
        thresholds=readiness_settings(target, now=now).thresholds,
        limit=request.newest,
        unsettled_count=len(outcome.pending.unsettled),
        failed_drill=drill.verification if drill is not None and not drill.is_restorable else None,
    )
    return ExternalBackupReport(outcome, evaluation, now, request.newest, interval, drill, drill_error)


def _with_drill_result(outcome: BackupScanOutcome, drilled: Snapshot) -> BackupScanOutcome:
    catalog = outcome.catalog
    snapshots = tuple(drilled if snapshot.id == drilled.id else snapshot for snapshot in catalog.snapshots)
    return replace(outcome, catalog=replace(catalog, snapshots=snapshots))
