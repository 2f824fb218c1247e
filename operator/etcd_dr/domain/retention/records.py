"""Adds to a new manifest what retention needs to know later: the settings, and the time that did not count."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.elapsed import with_elapsed_time
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.retention_record import StoreRetention

_SEARCHED_SNAPSHOTS = 20
_OPERATOR_PRECEDENCE = timedelta(days=7)
"""How long after the operator's last snapshot a command's settings, which may differ, only count as pending."""


def with_retention_facts(manifest: Manifest, catalog: Catalog, configured: Sequence[StoreRetention]) -> Manifest:
    """Complete a manifest that has its ancestry. Without `configured` settings, it repeats the recorded ones."""
    ancestry = manifest.ancestry
    if ancestry is None or ancestry.history is None:  # The store could not be read.
        return manifest
    catalog = catalog.around(ancestry.parent or "")
    ancestry = with_elapsed_time(ancestry, manifest.taken_at, catalog.snapshots)
    recorded = last_recorded_retention(catalog)
    operator_at = recorded[0].by_operator_at if recorded else None
    has_operator = operator_at is not None and manifest.taken_at - operator_at < _OPERATOR_PRECEDENCE
    if configured and has_operator and configured[0].by_operator_at is None:
        pending = tuple(_with_pending(entry, configured) for entry in recorded)
        return manifest.replace(ancestry=ancestry, retention=pending)
    if not configured:
        return manifest.replace(ancestry=ancestry, retention=recorded)
    retention = []
    for current in configured:
        previous = retention_of_store(recorded, current.store) or current.replace(changed_in=ancestry.history)
        following = previous.followed_by(current.settings, history=ancestry.history)
        retention.append(following.replace(store=current.store, by_operator_at=current.by_operator_at))
    return manifest.replace(ancestry=ancestry, retention=tuple(retention))


def _with_pending(entry: StoreRetention, configured: Sequence[StoreRetention]) -> StoreRetention:
    current = retention_of_store(configured, entry.store) or entry
    settings = entry.followed_by(current.settings, history=entry.history).settings
    return entry if settings == entry.settings else entry.replace(pending=settings)


def last_recorded_retention(catalog: Catalog) -> tuple[StoreRetention, ...]:
    """Return the settings in the newest trusted snapshot that has any, starting with those of the main store."""
    own = [snapshot for snapshot in catalog.snapshots if snapshot.summary.source_kind != "import"]
    return next(filter(None, (snapshot.manifest.retention for snapshot in reversed(own[-_SEARCHED_SNAPSHOTS:]))), ())


def retention_of_store(recorded: Sequence[StoreRetention], store: str) -> StoreRetention | None:
    """Return the entry with this name, or else that of the main store, because names differ between configurations."""
    return next((entry for entry in recorded if entry.store == store), recorded[0] if recorded else None)
