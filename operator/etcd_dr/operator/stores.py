"""The locks and the cached contents of one of a cluster's stores. Stores never share a lock."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import count
from threading import Lock
from typing import Any

from etcd_dr.domain.changes.change_log import Segment
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.operator.leader_status import digest_store_contents
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog, ClusterMarker
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, StoreError, StoreUnreachable
from etcd_dr.operator.logs import log_failure, wrap_error
from etcd_dr.ports.context import Cancellation
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.clusters import try_read_marker, with_marker_extensions
from etcd_dr.workflows.journal.status import RecoveryMonitor
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.slots import SlotArbiter


@dataclass(eq=False, kw_only=True)
class StoreScope:
    """One store of a cluster. This class is thread-safe. If a read fails, the cached contents are kept."""

    name: str
    archive: Archive
    policy: RetentionPolicy
    arbiter: SlotArbiter | None
    has_alternatives: bool
    """Whether the cluster has other stores."""
    has_change_log: bool
    read_fields: Callable[[StoreScope, Catalog], Mapping[str, Any]]
    """Reads further `ClusterState` fields together with the catalog. An error counts as a failed read."""
    on_read: Callable[[Mapping[str, Any]], object] = lambda _: None
    """Called with those fields after each attempt to read the catalog."""
    on_update: Callable[[], object] = lambda: None
    """Called after any other change to `condition`."""
    deletion_lock: Lock = field(default_factory=Lock)
    """Held while deleting from the store and during long reads of a snapshot."""

    def __post_init__(self) -> None:
        self.labels = {"cluster": self.archive.cluster, "store": self.name}
        self.condition = StoreCondition(self.name)
        self.digest = ""
        self.marker: ClusterMarker | None = None
        self.marker_failure: Failure | None = None
        self.segments: list[Segment] | None = None
        self.segments_saved = 0
        """The number of segments that this process has saved directly to this store."""
        self.changes_failure: Failure | None = None
        self.recovery: ProbeResult[MonitoredRecovery] = NOT_PROBED
        self.reading_since: datetime | None = None
        """The start of the read that is in progress, if any."""
        self._monitor = RecoveryMonitor(self.archive)
        self._sequence = count(1)
        self._read_lock = Lock()
        self._last_read_number = 0
        self._outage: StoreUnreachable | None = None
        self._condition_lock = Lock()
        self._write_failures: dict[str, Failure] = {}

    @property
    def rejects_snapshots(self) -> bool:
        return "snapshot" in self._write_failures

    def cancellable(self, cancellation: Cancellation) -> Archive:
        return self.archive.with_context(self.archive.context.with_cancellation(cancellation))

    def read_catalog(self) -> Catalog:
        """Read, cache and return this store's own catalog.

        Concurrent callers can share a read, but a read that is already in progress is not reused, because it may be
        stale. If that read cannot reach the store and there are other stores, the waiting callers fail with its error
        instead of timing out one after another.
        """
        earlier_outage = self._outage
        call_number = next(self._sequence)
        with self._read_lock:
            if self.condition.catalog is not None and self._last_read_number > call_number:
                return self.condition.catalog
            if self._outage is not None and self._outage is not earlier_outage:
                raise self._outage
            read_number = next(self._sequence)
            self.reading_since = self.archive.context.clock.now()
            fields: Mapping[str, Any] = {}
            try:
                catalog, fields = self._read()
            except EtcdDrError as error:
                if self.has_alternatives and isinstance(error, StoreUnreachable):
                    self._outage = error
                self._set(read_failure=Failure.of(error))
                raise
            finally:
                self.reading_since = None
                self.on_read(fields)
            self._last_read_number = read_number
            return catalog

    def read_changes(self) -> None:
        """List and cache the change log. A store error is only recorded, because snapshots are usable without it."""
        try:
            segments = list_changes(self.archive)
        except StoreError as error:
            self.changes_failure = Failure.of(error)
            return
        self.segments = segments
        self.changes_failure = None
        self.update(changes_until=max((segment.name.until for segment in segments), default=None))

    def update(self, **changes: Any) -> None:
        """Change fields of `condition`."""
        self._set(**changes)
        self.on_update()

    def report_write_failure(self, task: str, error: Exception) -> None:
        """Publish that `task` failed to write to this store. A repeated failure is logged only once."""
        wrapped = wrap_error(error)
        if isinstance(wrapped, Cancelled):
            return
        previous = self._set_write_failure(task, Failure.of(wrapped))
        if previous is None or previous.code != wrapped.code:
            log_failure(
                self.archive.context.events, "copy.store_failed", wrapped, level="error", task=task, **self.labels
            )

    def report_write_success(self, task: str) -> None:
        if task in self._write_failures:
            self._set_write_failure(task, None)
            self.archive.emit("copy.store_recovered", task=task)

    def forget_leader_results(self) -> None:
        """Discard the results of work that this replica will not repeat, because it is no longer the leader."""
        for task in list(self._write_failures):
            self._set_write_failure(task, None)
        if self.condition.unrepaired:
            self.update(unrepaired=frozenset())

    def _set_write_failure(self, task: str, failure: Failure | None) -> Failure | None:
        with self._condition_lock:
            previous = self._write_failures.pop(task, None)
            if failure is not None:
                self._write_failures[task] = failure
            self.condition = replace(self.condition, write_failure=next(reversed(self._write_failures.values()), None))
        self.on_update()
        return previous

    def _set(self, **changes: Any) -> None:
        with self._condition_lock:
            self.condition = replace(self.condition, **changes)

    def _read(self) -> tuple[Catalog, Mapping[str, Any]]:
        clock = self.archive.context.clock
        catalog = read_catalog(self.archive, checks_access=True, extends_index=True)
        marker, self.marker_failure = try_read_marker(self.archive)
        self.marker = with_marker_extensions(self.archive, marker) if self.has_alternatives else marker
        fields = self.read_fields(self, catalog)
        self.recovery = self._monitor.poll(now=clock.now())
        catalog = replace(catalog, recovered=self._monitor.recovered)
        if self.has_change_log:
            self.read_changes()
        self._set(catalog=catalog, read_at=clock.now(), read_failure=None)
        self.digest = digest_store_contents(catalog, self.recovery.value, fields.get("upkeep"), fields.get("watched"))
        return catalog, fields
