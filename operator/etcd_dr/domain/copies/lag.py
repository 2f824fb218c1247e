"""Measures how far each store is behind the other stores of its cluster.

Only data that is newer than a store's own newest snapshot or segment counts. Older snapshots can be absent on purpose,
because each store has its own retention policy.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.snapshots.catalog import Catalog, StoreCatalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure

MAX_COPY_LAG = timedelta(minutes=30)
"""A longer lag is reported as a problem. The EtcdDRCopyLagging alert uses the same limit."""
_MIN_LAG = timedelta(seconds=1)


@dataclass(frozen=True)
class StoreCondition:
    """The last known contents and problems of one store."""

    name: str
    catalog: Catalog | None = None
    """The result of the last successful read, or None if the store has never been read."""
    read_at: datetime | None = None
    changes_until: datetime | None = None
    """The end of the store's change log, or None if it has no log or the log was not read."""
    read_failure: Failure | None = None
    write_failure: Failure | None = None
    expired_ids: frozenset[str] = frozenset()
    """The snapshots that will not be copied to this store, because it has deleted them or would not keep them."""
    unrepaired: frozenset[str] = frozenset()
    """Items that failed verification and repair. The catalog does not show damaged segments or control-plane files."""

    @classmethod
    def of(cls, store: StoreCatalog) -> StoreCondition:
        return cls(store.name, store.catalog, read_failure=store.failure)

    @property
    def failure(self) -> Failure | None:
        return self.read_failure or self.write_failure

    @property
    def is_readable(self) -> bool:
        return self.catalog is not None and self.read_failure is None

    @cached_property
    def damaged(self) -> tuple[str, ...]:
        """The names of the items whose bytes are damaged or missing in this store."""
        names = set(self.unrepaired)
        if self.catalog is not None:
            names.update(entry.name for entry in self.catalog.unreadable)
            names.update(snapshot.summary.id for snapshot in self.catalog.trusted if snapshot.has_damaged_bytes)
        return tuple(sorted(names))


def measure_copy_lag(
    store: StoreCondition,
    stores: Sequence[StoreCondition],
    *,
    now: datetime,
    interval: timedelta | None = None,
    monitored_since: datetime | None = None,
) -> timedelta:
    """Return how long `store` has lacked recent data that exists in `stores`, or zero if it has caught up.

    A store that has never been read counts as empty, and its lag is never zero.

    Retention can delete the first snapshots that a store missed. To keep the lag growing regardless, pass the
    schedule's `interval` and the time since which the caller has monitored the stores.
    """
    others = [other for other in stores if other.name != store.name]
    lags = [_change_log_lag(store, others, now, monitored_since or now)]
    newest = max(_usable_snapshots(store, now), key=lambda snapshot: snapshot.order, default=None)
    missed_at = []
    for other in others:
        for snapshot in _usable_snapshots(other, now):
            if _is_newer(snapshot, newest) and snapshot.summary.id not in store.expired_ids:
                missed_at.append(snapshot.finished_at)  # noqa: PERF401 - clearer than a nested comprehension
    if missed_at or store.catalog is None:
        if store.catalog is None:
            missed_at.append(monitored_since or now)
        elif interval is not None:
            missed_at.append((newest.finished_at if newest is not None else monitored_since or now) + interval)
        lags.append(max(now - min(missed_at), _MIN_LAG))
    return max(lags)


def _change_log_lag(
    store: StoreCondition, others: Sequence[StoreCondition], now: datetime, monitored_since: datetime
) -> timedelta:
    latest = max((other.changes_until for other in others if other.changes_until is not None), default=None)
    if latest is None or (store.changes_until is not None and store.changes_until >= latest):
        return timedelta(0)
    if store.changes_until is None and any(
        snapshot.taken_at - latest > MAX_COPY_LAG for snapshot in _usable_snapshots(store, now)
    ):
        return timedelta(0)  # recording stopped long ago, and an unreachable or locked store cannot prune its log
    # A working store may have caught up since it was last read, so only the observed difference counts.
    end = latest if store.failure is None else now
    return max(end - (store.changes_until or min(monitored_since, latest)), _MIN_LAG)


def _is_newer(snapshot: Snapshot, newest: Snapshot | None) -> bool:
    # Each store corrects timestamps with its own clock, so one snapshot can have a different order in two stores.
    return newest is None or (snapshot.order > newest.order and snapshot.summary.id != newest.summary.id)


def _usable_snapshots(store: StoreCondition, now: datetime) -> list[Snapshot]:
    snapshots = store.catalog.trusted if store.catalog is not None else ()
    return [
        snapshot for snapshot in snapshots if not snapshot.is_damaged and not is_in_future(snapshot.taken_at, now=now)
    ]
