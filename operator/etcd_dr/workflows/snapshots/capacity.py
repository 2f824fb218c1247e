"""Checks whether a store of limited size will be full soon."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta

from etcd_dr.config.target import Target
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.capacity import (
    HORIZON,
    ChangeLogGrowth,
    SnapshotGrowth,
    evaluate_capacity,
    observe_interval,
)
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import StoreError
from etcd_dr.ports.object_store import LimitedStore
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.removal import list_removal_records


def check_capacity(target: Target, archive: Archive, catalog: Catalog, policy: RetentionPolicy) -> tuple[Finding, ...]:
    """Return a finding if the cluster's backups will fill one store within a week.

    `catalog` and `policy` belong to that store. The result is empty if the store's free space is unknown.
    """
    store = archive.store
    if not isinstance(store, LimitedStore) or target.external_backups is not None:
        return ()
    now = archive.context.clock.now()
    with suppress(StoreError):  # Other findings report an unreadable store.
        if (usable_bytes := store.usable_bytes()) is not None:
            snapshots = _snapshot_growth(target, archive, catalog, policy, now)
            finding = evaluate_capacity(store.url(), usable_bytes, snapshots, _change_log_growth(target, archive, now))
            return () if finding is None else (finding,)
    return ()


def _snapshot_growth(
    target: Target, archive: Archive, catalog: Catalog, policy: RetentionPolicy, now: datetime
) -> SnapshotGrowth | None:
    newest = catalog.newest_verified
    times = [snapshot.taken_at for snapshot in catalog.snapshots if not snapshot.is_pinned]
    if target.schedule is not None:
        interval: timedelta | None = target.schedule.for_cluster(catalog.cluster).longest_gap(now)
    else:
        interval = observe_interval(times, now=now)
    if newest is None or not interval or (policy.is_empty and _is_pruned_elsewhere(archive, now)):
        return None
    age = now - min(times, default=now)
    return SnapshotGrowth(size_bytes=newest.stored_bytes, interval=interval, count=len(times), age=age, policy=policy)


def _is_pruned_elsewhere(archive: Archive, now: datetime) -> bool:
    """Return whether snapshots were deleted last week, which shows a script or a policy that this process lacks."""
    return any(now - removal.stored.modified_at < HORIZON for removal in list_removal_records(archive))


def _change_log_growth(target: Target, archive: Archive, now: datetime) -> ChangeLogGrowth | None:
    segments = list(archive.store.list(archive.layout.changes)) if target.change_log.enabled else []
    if not segments:
        return None
    return ChangeLogGrowth(
        size_bytes=sum(segment.size_bytes for segment in segments),
        age=now - min(segment.modified_at for segment in segments),
        retention=target.change_log.retention,
    )
