"""Checks whether this process can store snapshots. `/readyz` and `/storez` report the result.

- A store is considered *usable* once it has passed a check. If the store has an outage later, the pod stays ready.
- A new pod does not become ready until the store responds, because a wrong endpoint cannot be distinguished from an
  outage.
- After a successful check, a marker file is written to the scratch directory, which lasts as long as the pod. If the
  container restarts during an outage, it finds the marker and does not wait for the store.
- Checks repeat until the store is usable. After that, only a request to `/storez` starts a check.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from datetime import datetime, timedelta
from hashlib import sha256
from pathlib import Path
from threading import Lock

from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, ManifestInvalid, StoreDenied, StoreFull, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.logs import log_failure, wrap_error
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.status import ClusterState
from etcd_dr.workflows.clusters import read_marker
from etcd_dr.workflows.snapshots.store_check import check_read_access, check_save_access

CHECK_INTERVAL = timedelta(seconds=10)
"""The minimum time between two checks of a cluster's store.

Checks are rate-limited because anyone who can reach `/storez` can start a check.
"""


class StoreCheck:
    """Checks access to the store of one cluster. This class is thread-safe."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self.is_usable = False
        self.failure: Failure | None = None
        """The failure from the last check, or None if that check passed or no check has finished yet."""
        self.on_repaired: Callable[[], object] = lambda: None
        self._lock = Lock()
        self._latest: Future[Failure | None] | None = None
        self._finished_at = 0.0

    def start(self, pool: Executor) -> Future[Failure | None]:
        """Start a check of the store in `pool`, and return its future.

        If a check is still running or finished recently, its future is returned and no new check is started.
        """
        with self._lock:
            if self._latest is None or (self._latest.done() and self._is_result_outdated()):
                self._latest = pool.submit(self.run)
            return self._latest

    def run(self) -> Failure | None:
        previous = self.failure
        can_read = False
        try:
            self._check_read_access()
            can_read = True
            self._check_write_access()
        except Exception as error:  # noqa: BLE001 - every error is a result of the check
            self._record_failure(wrap_error(error), can_read=can_read)
        else:
            self.failure = None
            self._mark_usable()
            if previous is not None:
                self._scope.context.events.emit("store_check.passed", level="info", **self._scope.labels)
                self.on_repaired()
        self._finished_at = self._scope.context.clock.monotonic()
        return self.failure

    def _is_result_outdated(self) -> bool:
        return self._scope.context.clock.monotonic() - self._finished_at >= CHECK_INTERVAL.total_seconds()

    def _check_read_access(self) -> None:
        scope = self._scope
        check_read_access(scope.archive)
        read_marker(scope.archive)

    def _check_write_access(self) -> None:
        scope = self._scope
        check_save_access(scope.archive)
        scope.update(guarantees=scope.store.guarantees())

    def _record_failure(self, error: EtcdDrError, *, can_read: bool) -> None:
        scope = self._scope
        is_new = self.failure is None or self.failure.code != error.code
        self.failure = Failure(error.code, str(error), error.next_step)
        if is_new and not isinstance(error, Cancelled):
            log_failure(scope.context.events, "store_check.failed", error, level="error", **scope.labels)

        if isinstance(error, StoreFull | ManifestInvalid):
            # The settings are correct, and the old pods fail in the same way. The rollout may even be the fix.
            self._mark_usable()
        elif isinstance(error, StoreDenied) and can_read and self._only_runs_drills():
            self._mark_usable()
        elif isinstance(error, StoreUnreachable) and self._was_usable_before_restart():
            self.is_usable = True

    def _only_runs_drills(self) -> bool:
        """Return whether the operator is configured only to run drills, which do not require write access."""
        target = self._scope.target
        return target.drill.cron is not None and target.schedule is None and target.external_backups is None

    def _mark_usable(self) -> None:
        if not self.is_usable and (marker := self._marker_path()) is not None:
            with suppress(OSError):  # without the marker, a restarted container waits like a new pod
                marker.touch(mode=0o600)
        self.is_usable = True

    def _was_usable_before_restart(self) -> bool:
        marker = self._marker_path()
        with suppress(OSError):
            return marker is not None and marker.exists()
        return False

    def _marker_path(self) -> Path | None:
        target = self._scope.target
        if target.scratch_dir is None:
            return None
        settings = f"{self._scope.cluster} {target.require_store().model_dump_json()}"
        return target.scratch_dir / f".etcd-dr-store-checked-{sha256(settings.encode()).hexdigest()[:16]}"


def find_snapshot_problem(state: ClusterState, *, now: datetime) -> Failure | None:
    """Return any problem that prevents taking snapshots despite a successful store check."""
    if state.terms.is_external:
        return None
    if state.failures and state.last_failure is not None:
        failure = state.last_failure
        retry = f" (next attempt: {format_timestamp(state.next_start_at)})" if state.next_start_at is not None else ""
        return Failure(failure.code, f"the last scheduled snapshot failed{retry}: {failure.message}", failure.next_step)
    if not state.was_checked:
        return Failure("operator.starting", "the first health check has not finished")
    if state.report is not None and state.report.members and state.report.is_unreachable:
        next_step = hint(
            "To see the cause, run this command in the operator's pod:",
            ShellCommand(f"etcd-dr status health --cluster {state.cluster}"),
        )
        return Failure("etcd.unreachable", "no etcd member is responding", next_step)
    if state.schedule_gap is not None:
        has_snapshot = state.catalog is not None and bool(state.catalog.all_snapshots)
        if state.next_start_at is None or (not has_snapshot and state.next_start_at <= now):
            return Failure("operator.starting", "the first scheduled snapshot has not finished")
    return None


def describe_problem(cluster: str, failure: Failure) -> list[str]:
    lines = [f"{cluster}: cannot store snapshots: {failure.message}"]
    if failure.next_step:
        lines += f"next: {failure.next_step}".splitlines()
    return lines
