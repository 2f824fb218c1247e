"""Passes the operator's settings and the intended size from one snapshot to the next, and reads them from a catalog.

Only trusted snapshots that etcd-dr took itself count. The intended size grows with the cluster, and shrinks only if a
user accepts the smaller size.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from cronsim import CronSimError

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.intent import IntendedSize, OperatorSettings
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.domain.snapshots.snapshot import Snapshot

_SEARCHED_SNAPSHOTS = 5
"""How many of the newest manifests are read. Only earlier releases and disaster copies omit the records."""
_BASELINE_PERIOD = timedelta(days=30)
"""How far back the member lists count in a store whose snapshots do not record the intended size."""
_OPERATOR_EXPIRY = timedelta(days=2)
"""How long after an operator's first missed slot other writers repeat its settings. A cron job may have replaced it."""
_REPLACEMENT_PERIOD = timedelta(hours=1)


def with_intent(
    manifest: Manifest, catalog: Catalog, *, operator: OperatorSettings | None, accepts_size: bool
) -> Manifest:
    """Complete a manifest that has its ancestry. Without `operator`, it repeats the recorded settings."""
    if manifest.ancestry is None or manifest.ancestry.history is None:  # The store could not be read.
        return manifest.replace(operator=operator, intended_size=_size_after(None, manifest) if accepts_size else None)
    catalog = catalog.around(manifest.ancestry.parent or "")
    recorded = recorded_operator(catalog)
    if operator is None and recorded is not None and manifest.taken_at - _next_slot(recorded) < _OPERATOR_EXPIRY:
        operator = recorded
    size = _size_after(None if accepts_size else intended_size(catalog), manifest)
    return manifest.replace(operator=operator, intended_size=size)


def _next_slot(settings: OperatorSettings) -> datetime:
    """Return when the operator's next snapshot was due, or the time of its last one if that is unknown."""
    if settings.cron is None:
        return settings.at
    try:
        return CronSchedule(settings.cron, settings.time_zone, name="").next_after(settings.at)
    except (CronSimError, ValueError, LookupError, OSError, StopIteration):  # The record is not validated.
        return settings.at


def recorded_operator(catalog: Catalog) -> OperatorSettings | None:
    for snapshot in reversed(_own_snapshots(catalog)[-_SEARCHED_SNAPSHOTS:]):
        manifest = snapshot.manifest
        # The writer of a manifest with a size has already searched the earlier snapshots.
        if manifest.operator is not None or manifest.intended_size is not None:
            return manifest.operator
    return None


def intended_size(catalog: Catalog) -> IntendedSize | None:
    """Return the intended size as of the newest snapshot, or None if no snapshot lists the members."""
    snapshots = _own_snapshots(catalog)
    later: list[Manifest] = []
    size = None
    for snapshot in reversed(snapshots[-_SEARCHED_SNAPSHOTS:]):
        size = snapshot.manifest.intended_size
        if size is not None:
            break
        if snapshots[-1].taken_at - snapshot.taken_at <= _BASELINE_PERIOD:
            later.append(snapshot.manifest)
    if size is None and snapshots:
        since = snapshots[-1].taken_at - _BASELINE_PERIOD
        later.append(next(snapshot.manifest for snapshot in snapshots if snapshot.taken_at >= since))
    for manifest in reversed(later):
        size = _size_after(size, manifest)
    return size


def last_voter_count(catalog: Catalog) -> int:
    """Return the number of voting members in the newest snapshot, or 0 if it is unknown."""
    snapshots = _own_snapshots(catalog)
    return _count_voters(snapshots[-1].manifest) if snapshots else 0


def has_shrunk(size: IntendedSize, *, voters: int, now: datetime) -> bool:
    """Return whether members are missing. One member may be missing for as long as its replacement can take."""
    if not 0 < voters < size.voters:
        return False
    return voters < size.voters - 1 or now - (size.below_since or now) >= _REPLACEMENT_PERIOD


def _size_after(size: IntendedSize | None, manifest: Manifest) -> IntendedSize | None:
    voters = _count_voters(manifest)
    if not voters:
        return size
    if size is not None and voters < size.voters:
        return size.replace(below_since=size.below_since or manifest.taken_at)
    # An even number is a step of a replacement that adds the new member first, and it tolerates no additional failure.
    return IntendedSize(voters=voters if voters % 2 else voters - 1)


def _count_voters(manifest: Manifest) -> int:
    return sum(not member.is_learner for member in manifest.topology)


def _own_snapshots(catalog: Catalog) -> list[Snapshot]:
    return [snapshot for snapshot in catalog.snapshots if snapshot.summary.source_kind != "import"]
