"""The job that detects mass deletions in one cluster (see domain/snapshots/mass_deletion.py).

- When the key count drops, the job pins the last good snapshot and takes a snapshot of the remaining data. It uses the
  new snapshot to find the most affected namespaces and key prefixes, and records them in the pin. Health checks in
  every process report the deletion based on that pin.
- If the manifest omits key names, the prefixes in the pin are encrypted. This process also keeps them in memory.
- The job also runs before retention, so that retention does not delete the last good snapshot.
- Each deletion is logged once. If pinning or taking the snapshot fails, that step is retried on every check until it
  succeeds.
- If counting the keys is slow, they are counted less often, so that at most 0.5% of the time is spent counting.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from threading import RLock

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.mass_deletion import (
    PINNED_BY,
    KeyReading,
    MassDeletionThresholds,
    add_reading,
    drop_between_readings,
    drop_between_snapshots,
    drop_since_snapshot,
    has_only_plain_keys,
    is_after_drop,
    is_drop_recorded,
    last_snapshot_before_drop,
    pin_reason,
)
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin, sanitize_namespaces
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    AccessDenied,
    EtcdError,
    Failure,
    MemberUnreachable,
    SnapshotNotFound,
    StoreError,
)
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import SnapshotRunner, SnapshotRunOrigin
from etcd_dr.ports.operator import Term
from etcd_dr.wiring.members import mass_deletion_thresholds
from etcd_dr.workflows.snapshots.lost_prefixes import seal_drop
from etcd_dr.workflows.snapshots.removal import pin_snapshot

_COOLDOWN = timedelta(minutes=15)  # report an ongoing deletion only once
_IDLE_TIME_FACTOR = 200
_SNAPSHOT_ORIGIN = SnapshotRunOrigin("mass-deletion", labels={"tripwire": "mass-deletion"})


class MassDeletionDetector:
    """Monitors a cluster's key count for mass deletions.

    Public methods are thread-safe, and they log errors instead of raising them.
    """

    def __init__(self, scope: ClusterScope, *, runs: SnapshotRunner) -> None:
        self._scope = scope
        self._settings = mass_deletion_thresholds(scope.target)
        self._clock = scope.context.clock
        self._runs = runs
        self._mutex = RLock()
        self._is_checking = False
        self._unpinned: SnapshotId | None = None
        self._reset()
        self._reported: KeyCountDrop | None = None
        self._next_count_at = 0.0
        self._cooldown_until: datetime | None = None

    def check(self) -> None:
        if self._settings is None:
            return
        with self._scope.term(is_urgent=True) as term:
            if term is None:
                self._reset()
                self._publish_peak(None)
                return
            self._check(self._settings, term)

    def check_before_retention(self, term: Term) -> SnapshotId | None:
        """Check for a mass deletion immediately, so that retention does not delete the last good snapshot.

        This check is not rate-limited. If the store is too full to pin that snapshot, its ID is returned so that the
        caller can keep it. Otherwise, None is returned.
        """
        with self._mutex:
            if self._settings is not None and not self._is_checking:  # a running check can itself trigger retention
                self._next_count_at = 0.0
                self._check(self._settings, term)
            return self._unpinned

    def _check(self, settings: MassDeletionThresholds, term: Term) -> None:
        with self._mutex, self._scope.job("tripwire"):
            self._is_checking = True
            try:
                drop = self._detect_drop(settings)
                if self._pending_drop is None:
                    self._publish_peak(drop)
                if drop is not None:
                    self._handle_drop(drop, settings, term)
            finally:
                self._is_checking = False

    def _publish_peak(self, drop: KeyCountDrop | None) -> None:
        """Set the count from which the next snapshot is searched for deleted keys."""
        state = self._scope.state
        peak = self._readings[0] if self._readings and state.keys_failure is None else None
        if peak is not None and drop is not None and drop.before_at != peak.at:
            peak = None
        if peak != state.peak_keys:
            self._scope.update(peak_keys=peak)

    def _reset(self) -> None:
        self._readings: tuple[KeyReading, ...] = ()
        self._needs_baseline = True  # no count has been compared with the latest snapshot yet
        self._pending_drop: KeyCountDrop | None = None  # a reported deletion whose pin or snapshot is still missing

    def _detect_drop(self, settings: MassDeletionThresholds) -> KeyCountDrop | None:
        if self._clock.monotonic() < self._next_count_at:
            return None
        try:
            reading = self._count()
        except AccessDenied as error:
            self._scope.update(keys_failure=Failure.of(error))
            reading = None
        except EtcdError:
            return None  # the health check reports unreachable members
        catalog = self._scope.state.catalog
        if reading is None:
            snapshot_drop = drop_between_snapshots(catalog, settings) if catalog is not None else None
            return snapshot_drop if snapshot_drop != self._reported else None
        self._scope.update(keys=reading, keys_failure=None)
        self._next_count_at = self._clock.monotonic() + _IDLE_TIME_FACTOR * reading.seconds
        self._readings = add_reading(self._readings, reading, within=settings.within)
        if self._cooldown_until is not None and reading.at < self._cooldown_until:
            return None
        drop = drop_between_readings(self._readings, settings)
        if drop is not None:
            # Another Kubernetes cluster may have started to use this etcd, and its expiring events would resemble a
            # mass deletion. Detect the event prefixes again and recount.
            with suppress(EtcdError):
                reading = self._count(detect_events=True) or reading
            self._readings = add_reading(self._readings, reading, within=settings.within)
            self._needs_baseline = self._needs_baseline or len(self._readings) == 1
            drop = drop_between_readings(self._readings, settings)
        if drop is None and self._needs_baseline and catalog is not None:
            drop = drop_since_snapshot(catalog.newest_verified, reading, settings)
            self._needs_baseline = drop is not None
        return drop or self._pending_drop

    def _count(self, *, detect_events: bool = False) -> KeyReading | None:
        if self._scope.counter is None:
            return None
        report = self._scope.state.report
        if report is not None and report.is_unreachable:
            raise MemberUnreachable("no member responded to the last health check", subject=self._scope.cluster)
        with self._scope.key_count_lock:
            return self._scope.counter.count(report, refresh_event_prefixes=detect_events)

    def _handle_drop(self, drop: KeyCountDrop, settings: MassDeletionThresholds, term: Term) -> None:
        catalog = self._scope.read_combined_catalog()
        if self._pending_drop is not None or not is_drop_recorded(catalog, drop):
            good_snapshot = last_snapshot_before_drop(catalog, drop, settings)
            if self._pending_drop is None:
                self._report(drop, good_snapshot)
            elif drop.lost <= self._pending_drop.lost and _is_pinned_for(good_snapshot, self._pending_drop):
                drop = self._pending_drop
            self._pending_drop = drop
            if good_snapshot is not None and not _is_pinned_for(good_snapshot, drop):
                self._unpinned = good_snapshot.id
                self._pin(good_snapshot, drop, term)
                self._unpinned = None
            if not self._ensure_later_snapshot(catalog.newest, drop, term):
                self._scope.read_combined_catalog()
                return  # retry on the next check
            try:
                self._add_details_to_pin(drop, term)
            except StoreError as error:
                if error.retryable:
                    raise
                # The pin already protects the snapshot, and endless retries would hide the next deletion.
                log_failure(
                    self._scope.context.events, "tripwire.pin_not_updated", error, level="warning", **self._scope.labels
                )
            self._pending_drop = None
        self._reported = drop
        self._cooldown_until = self._clock.now() + _COOLDOWN
        self._readings = self._readings[-1:]
        self._needs_baseline = False

    def _ensure_later_snapshot(self, newest: Snapshot | None, drop: KeyCountDrop, term: Term) -> bool:
        """Take a snapshot of the remaining data if none exists. Return False if a running snapshot must finish first."""
        if newest is None or not is_after_drop(newest, drop):
            return self._runs.take_now(term, _SNAPSHOT_ORIGIN)
        if not self._scope.snapshot_lock.locked():
            return True
        # A running snapshot appears in the store before it publishes which keys are missing.
        objects = self._scope.state.objects
        return objects is not None and objects.snapshot_id == str(newest.id)

    def _add_details_to_pin(self, drop: KeyCountDrop, term: Term) -> None:
        scope = self._scope
        catalog = scope.read_combined_catalog()
        state = scope.state
        objects = state.objects
        newest = catalog.newest
        if objects is None or newest is None or objects.snapshot_id != str(newest.id):
            return
        loss = state.key_evidence.explain(drop.lost) if state.key_evidence is not None else None
        # Plain keys such as /service/db/members/a resemble the keys of namespaced objects.
        has_lost_objects = loss is None or loss.object_keys > 0
        namespaces = sanitize_namespaces(objects.most_affected_namespaces) if has_lost_objects else ()
        if loss is None and not namespaces:
            return
        for snapshot in catalog.snapshots:
            pin = snapshot.pin
            if pin is not None and pin.fall is not None and pin.fall.at == drop.at:
                if loss is None and not objects.is_kubernetes and has_only_plain_keys(snapshot):
                    continue
                updated_drop = drop.replace(namespaces=namespaces, key_loss=loss)
                scope.update(analyzed_drop=updated_drop)
                if newest.summary.is_encrypted and not scope.target.snapshot.plaintext_names:
                    updated_drop = seal_drop(updated_drop, scope.tools(term.cancellation).encoder)
                # A pin replaces the pins in the other stores only if it is newer.
                self._write_pin(snapshot, pin.replace(at=self._clock.now(), fall=updated_drop), term)
                scope.read_combined_catalog()

    def _report(self, drop: KeyCountDrop, good_snapshot: Snapshot | None) -> None:
        self._scope.context.events.emit(
            "tripwire.tripped",
            level="error",
            **self._scope.labels,
            keys_before=drop.keys_before,
            keys_after=drop.keys_after,
            pinned=str(good_snapshot.id) if good_snapshot is not None else None,
        )

    def _pin(self, good_snapshot: Snapshot, drop: KeyCountDrop, term: Term) -> None:
        pin = Pin(
            at=self._clock.now(),
            by=PINNED_BY,
            reason=pin_reason(drop, earlier=good_snapshot.pin),
            fall=drop,
            accepts_history=good_snapshot.accepts_history,
        )
        self._write_pin(good_snapshot, pin, term)

    def _write_pin(self, snapshot: Snapshot, pin: Pin, term: Term) -> None:
        """Write a pin to the first working store that has the snapshot. The other stores receive it by copying."""
        errors = []
        for store in self._scope.stores_with(snapshot):
            write = partial(pin_snapshot, store.archive, snapshot.id, pin, supersedes_locked=self._scope.has_copies)
            try:
                self._runs.pruners[store].retry_if_full(term, write)
                if self._scope.has_copies:
                    self._scope.read_catalog(store)  # retention in the other stores relies on the cached pins
            except (StoreError, SnapshotNotFound) as error:
                errors.append(error)
            else:
                return
        raise errors[0]


def _is_pinned_for(snapshot: Snapshot | None, drop: KeyCountDrop) -> bool:
    return snapshot is not None and snapshot.pin is not None and snapshot.pin.fall == drop
