"""Converts the configured retention settings for a manifest. `snapshot save` loads this module, so keep it light."""

from __future__ import annotations

from datetime import datetime

from etcd_dr.config.cluster import RetentionSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.retention_record import RetentionSettings, StoreRetention


def configured_retention(target: Target, *, by_operator_at: datetime | None = None) -> tuple[StoreRetention, ...]:
    """Return each store's settings for a manifest, or nothing if this may not be the configuration that prunes."""
    if target.store is None:
        return ()
    manages_backups = target.schedule is not None or target.retention != RetentionSection()
    if by_operator_at is None and (target.unselected_stores or not manages_backups):
        return ()
    log_period = target.change_log.retention if target.change_log.enabled else None
    return tuple(
        StoreRetention(
            store=store.name, settings=RetentionSettings.of(store.retention, log_period), by_operator_at=by_operator_at
        )
        for store in target.stores
    )
