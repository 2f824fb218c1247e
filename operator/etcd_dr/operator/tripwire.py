"""The job that detects mass deletions in one cluster. Its rules are in domain/snapshots/tripwire.py.

- When the key count drops, the job pins the last good snapshot and takes a snapshot of the remaining data. It then adds
  the most affected namespaces, which the new snapshot reveals, to the pin. Health checks in every process report the
  deletion based on that pin.
- A check also runs before retention, which might otherwise delete the last good snapshot.
- A deletion is logged once, but failed steps are retried on every check until all have succeeded.
- Slow counts run less often, so that counting takes at most 0.5% of the time.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from threading import RLock

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.pin import KeyFall, Pin, some_namespaces
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.tripwire import (
    PINNED_BY,
    KeyReading,
    TripwireTerms,
    fall_between,
    fall_between_snapshots,
    fall_since,
    is_known,
    is_of_what_is_left,
    last_good,
    pin_reason,
    remember,
)
from etcd_dr.errors import AccessDenied, EtcdError, Failure, MemberUnreachable
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import Occasion, SnapshotRuns
from etcd_dr.ports.operator import Term
from etcd_dr.wiring.members import tripwire_terms
from etcd_dr.workflows.snapshots.removal import pin_snapshot

_QUIET = timedelta(minutes=15)  # report an ongoing deletion only once
_REST_PER_COUNT = 200
_OCCASION = Occasion("mass-deletion", labels={"tripwire": "mass-deletion"})


class TripwireRuns:
    """Monitors a cluster's key count for mass deletions.

    Public methods are thread-safe, and they log errors instead of raising them.
    """

    def __init__(self, scope: ClusterScope, *, runs: SnapshotRuns) -> None:
        self._scope = scope
        self._terms = tripwire_terms(scope.target)
        self._clock = scope.context.clock
        self._runs = runs
        self._mutex = RLock()
        self._is_looking = False
        self._unpinned: SnapshotId | None = None
        self._forget()
        self._reported: KeyFall | None = None
        self._rests_until = 0.0
        self._quiet_until: datetime | None = None

    def look(self) -> None:
        """Count the keys and respond to a mass deletion. Do nothing on a standby replica."""
        if self._terms is None:
            return
        with self._scope.term(is_urgent=True) as term:
            if term is None:
                self._forget()
                return
            self._look(self._terms, term)

    def look_before_retention(self, term: Term) -> SnapshotId | None:
        """Check for a mass deletion now, ignoring the rate limit, so that retention keeps the last good snapshot.

        Return the ID of a snapshot that must be kept but could not be pinned because the store is full, or None.
        """
        with self._mutex:
            if self._terms is not None and not self._is_looking:  # a running check can itself trigger retention
                self._rests_until = 0.0
                self._look(self._terms, term)
            return self._unpinned

    def _look(self, settings: TripwireTerms, term: Term) -> None:
        with self._mutex, self._scope.job("tripwire"):
            self._is_looking = True
            try:
                drop = self._find(settings)
                if drop is not None:
                    self._trip(drop, settings, term)
            finally:
                self._is_looking = False

    def _forget(self) -> None:
        self._readings: tuple[KeyReading, ...] = ()
        self._is_fresh = True  # no count has been compared with the latest snapshot yet
        self._owed: KeyFall | None = None  # a reported deletion whose pin or snapshot is still missing

    def _find(self, settings: TripwireTerms) -> KeyFall | None:
        if self._clock.monotonic() < self._rests_until:
            return None
        try:
            reading = self._count()
        except AccessDenied as error:
            self._scope.update(keys_failure=Failure.of(error))
            reading = None
        except EtcdError:
            return None  # the health check reports unreachable members
        catalogue = self._scope.state.catalogue
        if reading is None:
            snapshot_drop = fall_between_snapshots(catalogue, settings) if catalogue is not None else None
            return snapshot_drop if snapshot_drop != self._reported else None
        self._scope.update(keys=reading, keys_failure=None)
        self._rests_until = self._clock.monotonic() + _REST_PER_COUNT * reading.seconds
        self._readings = remember(self._readings, reading, within=settings.within)
        if self._quiet_until is not None and reading.at < self._quiet_until:
            return None
        drop = fall_between(self._readings, settings)
        if drop is not None:
            # Another Kubernetes cluster may have started to use this etcd, and its expiring events would resemble a
            # mass deletion. Detect the event prefixes again and recount.
            with suppress(EtcdError):
                reading = self._count(looks_for_events=True) or reading
            self._readings = remember(self._readings, reading, within=settings.within)
            self._is_fresh = self._is_fresh or len(self._readings) == 1
            drop = fall_between(self._readings, settings)
        if drop is None and self._is_fresh and catalogue is not None:
            drop = fall_since(catalogue.newest_proven, reading, settings)
            self._is_fresh = drop is not None
        return drop or self._owed

    def _count(self, *, looks_for_events: bool = False) -> KeyReading | None:
        """Count the live keys, or return None if no counter is configured. Raises EtcdError on failure."""
        if self._scope.counter is None:
            return None
        report = self._scope.state.report
        if report is not None and report.is_silent:
            raise MemberUnreachable("no member responded to the last health check", subject=self._scope.cluster)
        with self._scope.counting:
            return self._scope.counter.count(report, looks_for_events=looks_for_events)

    def _trip(self, drop: KeyFall, settings: TripwireTerms, term: Term) -> None:
        catalogue = self._scope.read_catalogue()
        if self._owed is not None or not is_known(catalogue, drop):
            good_snapshot = last_good(catalogue, drop, settings)
            if self._owed is None:
                self._report(drop, good_snapshot)
            self._owed = drop
            if good_snapshot is not None:
                self._unpinned = good_snapshot.id
                self._runs.with_room(term, partial(self._pin, good_snapshot, drop))
                self._unpinned = None
            has_later_snapshot = catalogue.newest is not None and is_of_what_is_left(catalogue.newest, drop)
            if not has_later_snapshot and not self._runs.take_now(term, _OCCASION):
                self._scope.read_catalogue()
                return  # the running snapshot may predate the deletion, so retry on the next check
            self._name_namespaces(drop)
            self._owed = None
        self._reported = drop
        self._quiet_until = self._clock.now() + _QUIET
        self._readings = self._readings[-1:]
        self._is_fresh = False

    def _name_namespaces(self, drop: KeyFall) -> None:
        """Add the most affected namespaces to the pin, if they are known. A pin that was removed is not recreated."""
        scope = self._scope
        catalogue = scope.read_catalogue()
        objects = scope.state.objects
        if objects is None or catalogue.newest is None:
            return
        if objects.snapshot_id != str(catalogue.newest.id) or not objects.hit_hardest:
            return
        for snapshot in catalogue.snapshots:
            pin = snapshot.pin
            if pin is not None and pin.fall is not None and pin.fall.at == drop.at:
                updated_drop = drop.replace(namespaces=some_namespaces(objects.hit_hardest))
                updated_pin = pin.replace(fall=updated_drop)
                pin_snapshot(scope.archive, snapshot.id, updated_pin)
                scope.read_catalogue()

    def _report(self, drop: KeyFall, good_snapshot: Snapshot | None) -> None:
        self._scope.context.events.emit(
            "tripwire.tripped",
            level="error",
            **self._scope.labels,
            keys_before=drop.keys_before,
            keys_after=drop.keys_after,
            pinned=str(good_snapshot.id) if good_snapshot is not None else None,
        )

    def _pin(self, good_snapshot: Snapshot, drop: KeyFall) -> None:
        pin = Pin(at=self._clock.now(), by=PINNED_BY, reason=pin_reason(drop, earlier=good_snapshot.pin), fall=drop)
        pin_snapshot(self._scope.archive, good_snapshot.id, pin)
