"""The tripwire of one cluster: count, compare, and keep what is still good when keys vanish (domain/snapshots/tripwire.py).

- A trip pins the last good snapshot, takes another one of what is left, and is reported by the pin from then on: the next
  health round finds it in the catalogue, and so does every other process. Which namespaces lost most is written into the pin
  once what is left was saved, because that tells.
- It also looks after each snapshot, before retention: the last good one may be the next to go.
- What fails is tried again at the next look, because the fall is forgotten only when all of it is done. It is reported once.
- A slow count is made more rarely: it is never under way for more than half a percent of the time.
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

_QUIET = timedelta(minutes=15)  # a deletion that goes on is one deletion
_REST_PER_COUNT = 200
_OCCASION = Occasion("mass-deletion", labels={"tripwire": "mass-deletion"})


class TripwireRuns:
    """Looks at one cluster's keys; one look at a time, from any thread. Public methods raise nothing."""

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
        """Count once, and act if keys have vanished. Only where this process leads the cluster."""
        if self._terms is None:
            return
        with self._scope.term(is_urgent=True) as term:
            if term is None:
                self._forget()
                return
            self._look(self._terms, term)

    def look_before_retention(self, term: Term) -> SnapshotId | None:
        """Look now, whatever the rest: what vanished since the last look must not lose its snapshot to retention.

        Returns the one that must stay, though a full store had no room for its pin.
        """
        with self._mutex:
            if self._terms is not None and not self._is_looking:  # else this look needs room itself
                self._rests_until = 0.0
                self._look(self._terms, term)
            return self._unpinned

    def _look(self, terms: TripwireTerms, term: Term) -> None:
        with self._mutex, self._scope.job("tripwire"):
            self._is_looking = True
            try:
                fall = self._find(terms)
                if fall is not None:
                    self._trip(fall, terms, term)
            finally:
                self._is_looking = False

    def _forget(self) -> None:
        self._readings: tuple[KeyReading, ...] = ()
        self._is_fresh = True  # nothing was compared with the newest snapshot yet
        self._owed: KeyFall | None = None  # it was reported, and what it left could not be pinned or saved yet

    def _find(self, terms: TripwireTerms) -> KeyFall | None:
        if self._clock.monotonic() < self._rests_until:
            return None
        try:
            reading = self._count()
        except AccessDenied as error:
            self._scope.update(keys_failure=Failure.of(error))
            reading = None
        except EtcdError:
            return None  # no member answers: health reports that, and why
        catalogue = self._scope.state.catalogue
        if reading is None:
            between = fall_between_snapshots(catalogue, terms) if catalogue is not None else None
            return between if between != self._reported else None
        self._scope.update(keys=reading, keys_failure=None)
        self._rests_until = self._clock.monotonic() + _REST_PER_COUNT * reading.seconds
        self._readings = remember(self._readings, reading, within=terms.within)
        if self._quiet_until is not None and reading.at < self._quiet_until:
            return None
        fall = fall_between(self._readings, terms)
        if fall is not None:
            # Another Kubernetes may have come since, whose events ran out: then what was counted with them says nothing.
            with suppress(EtcdError):
                reading = self._count(looks_for_events=True) or reading
            self._readings = remember(self._readings, reading, within=terms.within)
            self._is_fresh = self._is_fresh or len(self._readings) == 1
            fall = fall_between(self._readings, terms)
        if fall is None and self._is_fresh and catalogue is not None:
            fall = fall_since(catalogue.newest_proven, reading, terms)
            self._is_fresh = fall is not None
        return fall or self._owed

    def _count(self, *, looks_for_events: bool = False) -> KeyReading | None:
        """Return a reading; None: there is no way to count. Raises EtcdError."""
        if self._scope.counter is None:
            return None
        report = self._scope.state.report
        if report is not None and report.is_silent:
            raise MemberUnreachable("no member responded to the last health check", subject=self._scope.cluster)
        with self._scope.counting:
            return self._scope.counter.count(report, looks_for_events=looks_for_events)

    def _trip(self, fall: KeyFall, terms: TripwireTerms, term: Term) -> None:
        catalogue = self._scope.read_catalogue()
        if self._owed is not None or not is_known(catalogue, fall):
            good = last_good(catalogue, fall, terms)
            if self._owed is None:
                self._report(fall, good)
            self._owed = fall
            if good is not None:
                self._unpinned = good.id
                self._runs.with_room(term, partial(self._pin, good, fall))
                self._unpinned = None
            has_one = catalogue.newest is not None and is_of_what_is_left(catalogue.newest, fall)
            if not has_one and not self._runs.take_now(term, _OCCASION):
                self._scope.read_catalogue()
                return  # a run is under way, which may have begun before: the next look comes after it
            self._name_namespaces(fall)
            self._owed = None
        self._reported = fall
        self._quiet_until = self._clock.now() + _QUIET
        self._readings = self._readings[-1:]
        self._is_fresh = False

    def _name_namespaces(self, fall: KeyFall) -> None:
        """Write into the pin which namespaces lost most, if that is known. A pin that was taken away meanwhile stays away."""
        scope = self._scope
        catalogue = scope.read_catalogue()
        objects = scope.state.objects
        is_left = (
            objects is not None and catalogue.newest is not None and objects.snapshot_id == str(catalogue.newest.id)
        )
        if objects is None or not is_left or not objects.hit_hardest:
            return
        for snapshot in catalogue.snapshots:
            pin = snapshot.pin
            if pin is not None and pin.fall is not None and pin.fall.at == fall.at:
                named = fall.replace(namespaces=some_namespaces(objects.hit_hardest))
                told = pin.replace(fall=named)
                pin_snapshot(scope.archive, snapshot.id, told)
                scope.read_catalogue()

    def _report(self, fall: KeyFall, good: Snapshot | None) -> None:
        self._scope.context.events.emit(
            "tripwire.tripped",
            level="error",
            **self._scope.labels,
            keys_before=fall.keys_before,
            keys_after=fall.keys_after,
            pinned=str(good.id) if good is not None else None,
        )

    def _pin(self, good: Snapshot, fall: KeyFall) -> None:
        pin = Pin(at=self._clock.now(), by=PINNED_BY, reason=pin_reason(fall, earlier=good.pin), fall=fall)
        pin_snapshot(self._scope.archive, good.id, pin)
