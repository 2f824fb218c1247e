"""The job that monitors backups written by an external tool."""

from __future__ import annotations

from functools import partial
from threading import Lock

from etcd_dr.config.cluster import ExternalBackupsSection
from etcd_dr.errors import FileUnreadable
from etcd_dr.operator.jobs import try_lock
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import TAKEN_BY, SnapshotRunner
from etcd_dr.ports.context import raise_if_cancelled
from etcd_dr.wiring.toolset import make_scan_request
from etcd_dr.workflows.external_backups.scan import BackupScanRequest, scan_backups
from etcd_dr.workflows.external_backups.store import ExternalBackupStore
from etcd_dr.workflows.readiness.settings import drill_schedule

_FILES_PER_BATCH = 5


class ExternalBackupJob:
    """Scans the backups that an external tool writes. The job does nothing for any other cluster.

    Files are read in batches, newest first. The catalog is reloaded after each batch, so results appear while older
    files are still being read.
    """

    def __init__(self, scope: ClusterScope, runs: SnapshotRunner) -> None:
        self._scope = scope
        self._runs = runs
        self._scan_lock = Lock()

    def run(self) -> None:
        with try_lock(self._scan_lock) as acquired:
            if acquired:
                self._scan()

    def _scan(self) -> None:
        scope = self._scope
        store = scope.archive.store
        section = self._scope.target.external_backups
        if section is None or not isinstance(store, ExternalBackupStore):
            return
        has_new_files = False
        with scope.term() as term:
            if term is None:
                return
            with scope.job("watch"):
                has_more_files = True
                while has_more_files:
                    raise_if_cancelled(term.cancellation)
                    options = self._build_options(section)
                    outcome = scan_backups(options, store.files, dependencies=scope.tools(term.cancellation))
                    has_more_files = outcome.has_backlog
                    scope.read_catalog()
                    has_new_files = has_new_files or outcome.read > 0
            schedule = drill_schedule(scope.target, cluster=scope.cluster)
            if has_new_files and schedule is not None:
                with scope.job("drill"):  # run the first drill as soon as there is a backup to test
                    self._runs.drill_if_due(schedule, term)

    def _build_options(self, section: ExternalBackupsSection) -> BackupScanRequest:
        scope = self._scope
        build_options = partial(make_scan_request, taken_by=TAKEN_BY, newest=section.limit, at_once=_FILES_PER_BATCH)
        try:
            return build_options(scope.target)
        except FileUnreadable as error:
            log_failure(scope.context.events, "watch.token_unread", error, level="warning", **scope.labels)
            return build_options(scope.target.replace(external_backups=section.model_copy(update={"token_file": None})))
