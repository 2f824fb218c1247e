"""Decisions that the operator makes from its cached view of several stores, without contacting them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.catalog import Catalog


def choose_copy_sources(destination: StoreCondition, stores: Sequence[StoreCondition]) -> list[str]:
    """Return the names of the stores from which to copy snapshots and their records.

    The first readable store is always a source. A later store is included only if it has something that neither the
    destination nor an earlier source has, so that a slow copy does not delay the other copies.
    """
    available = _inventory(destination)
    sources = []
    for index, store in enumerate(store for store in stores if store.is_readable):
        additions = {item for item in _inventory(store) - available if item[0] not in destination.expired_ids}
        if store.name != destination.name and (index == 0 or additions):
            sources.append(store.name)
            available |= additions
    return sources


def _inventory(store: StoreCondition) -> set[tuple[str, str]]:
    items = set()
    for snapshot in store.catalog.all_snapshots if store.catalog is not None else ():
        if not snapshot.is_damaged:
            items.add((snapshot.summary.id, "data"))
        if snapshot.pin is not None:
            items.add((snapshot.summary.id, "pin" if snapshot.pin.fall is None else "mass-deletion pin"))
    return items


def with_known_pins(catalog: Catalog, others: Iterable[Catalog]) -> Catalog:
    """Return `catalog` with the pins that only the other stores have."""
    pins = {}
    for other in others:
        pins.update({snapshot.summary.id: snapshot.pin for snapshot in other.all_snapshots if snapshot.is_pinned})
    if not pins:
        return catalog
    snapshots, unsigned, elsewhere = (
        tuple(replace(snapshot, pin=snapshot.pin or pins.get(snapshot.summary.id)) for snapshot in group)
        for group in (catalog.snapshots, catalog.unsigned, catalog.elsewhere)
    )
    return replace(catalog, snapshots=snapshots, unsigned=unsigned, elsewhere=elsewhere)


def current_recovery(observed: Iterable[MonitoredRecovery]) -> MonitoredRecovery | None:
    """Return the recovery to report, given what each store shows. An active recovery in any store takes precedence.

    For each recovery, the most advanced journal applies, because a store may have missed the last entries.
    """
    ordered = sorted(observed, key=lambda seen: (seen.state.is_over, seen.started_at is not None, seen.changed_at))
    latest = {recovery.recovery_id: recovery for recovery in ordered}
    return max(
        latest.values(),
        key=lambda seen: (not seen.state.is_over, seen.state is not MonitoredRecoveryState.DAMAGED, seen.changed_at),
        default=None,
    )
