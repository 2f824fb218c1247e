"""Takes a snapshot as soon as the store no longer describes the cluster.

- After the members have changed, a recovery would otherwise find outdated members in the store.
- After the cluster has gone back to an earlier revision, it could otherwise catch up and compact the evidence before a
  snapshot records the fork.
- After a trial recovery on other machines, the trial's data would otherwise pass for the newest.
- After the schedule has become slower, commands that have only the store would otherwise report overdue backups.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from datetime import datetime

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recorded_intent import recorded_operator
from etcd_dr.errors import EtcdDrError
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import SnapshotRunner, SnapshotRunOrigin
from etcd_dr.workflows.snapshots.operator_settings import recorded_schedule

_ORIGIN = SnapshotRunOrigin("cluster-changed")
_RETRY_SECONDS = 300.0
_MIN_INTERVAL_SECONDS = 20.0


class UnscheduledSnapshots:
    """Compares the last health check with the newest snapshot. Runs must not overlap."""

    def __init__(self, scope: ClusterScope, runs: SnapshotRunner) -> None:
        self._scope = scope
        self._runs = runs
        self._saved_change: Hashable = None
        self._next_attempt_at = float("-inf")

    def run(self) -> None:
        scope = self._scope
        now = scope.context.clock.monotonic
        change = self._find_change()
        if change is None:
            self._saved_change = None
        # An unsigned snapshot is missing from the catalog, but must not be repeated.
        if change == self._saved_change or now() < self._next_attempt_at:
            return
        with scope.term(is_urgent=True) as term:
            if term is None:
                return
            try:
                scope.read_combined_catalog()  # another process may have taken the snapshot, or started a recovery
                if self._find_change() == change and self._runs.take_now(term, _ORIGIN):
                    self._saved_change = change
                    self._next_attempt_at = now() + _MIN_INTERVAL_SECONDS
                    scope.read_combined_catalog()
            except EtcdDrError as error:  # the next scheduled snapshot raises the alert if the failure persists
                log_failure(scope.context.events, "snapshot.failed", error, level="warning", **scope.labels)
                self._next_attempt_at = now() + _RETRY_SECONDS

    def _find_change(self) -> Hashable:
        """Return a value that identifies the change to save, or None if no snapshot is needed now."""
        state = self._scope.state
        catalog = state.catalog
        report = state.report
        if catalog is None or catalog.newest is None or report is None or not report.quorum.verdict.has_quorum:
            return None
        if state.recovery.value is not None and not state.recovery.value.state.is_over:
            return None  # a recovery takes its own snapshot
        if catalog.outlived is not None:
            return catalog.outlived  # only a snapshot shows other machines that the recovery was a trial
        newest = catalog.newest
        if report.by_code("data.older_than_snapshot") and catalog.timeline.unexplained_break is None:
            # An emptied cluster is far behind, and its snapshot would only complicate the restore.
            revision = max(member.revision or 0 for member in report.members)
            return "fork" if 2 * revision > newest.summary.revision else None
        live = _membership(self._scope.members)
        stored = _membership(newest.manifest.members)
        return live if live and stored and live != stored else self._find_dropped_slot(catalog)

    def _find_dropped_slot(self, catalog: Catalog) -> datetime | None:
        """Return the slot that is due by the recorded schedule, but not by the configured one."""
        settings = recorded_operator(catalog)
        recorded = recorded_schedule(settings)
        configured = self._scope.target.schedule
        if settings is None or recorded is None:
            return None
        slot = recorded.for_cluster(catalog.cluster).next_after(settings.at)
        is_dropped = configured is None or configured.for_cluster(catalog.cluster).next_after(settings.at) > slot
        return slot if is_dropped and slot <= self._scope.now() else None


def _membership(members: Iterable[Member]) -> frozenset[Hashable]:
    return frozenset((m.id, m.is_learner, frozenset(m.peer_urls + m.client_urls)) for m in members)
