"""Checks whether the bucket's lifecycle rules delete or archive data that etcd-dr is configured to keep."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.retention.lifecycle import (
    UNKNOWN,
    RetainedObjects,
    conflicting_actions,
    describe_conflict,
    retained_changes,
    retained_snapshots,
)
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import StoreError
from etcd_dr.ports.object_store import BucketStore, ObjectStore
from etcd_dr.workflows.archive import Archive


def check_lifecycle(
    archive: Archive,
    policy: RetentionPolicy,
    changes: ChangeLogSection,
    *,
    interval: timedelta | None,
    has_pins: bool = False,
) -> tuple[Finding, ...]:
    """Return the conflicts between the bucket's lifecycle rules and a cluster's retention settings.

    If the rules cannot be checked, the result contains an entry that explains why. `interval` is the longest time
    between two scheduled snapshots. The check normally takes one request. If a conflicting rule filters by size, suffix
    or creation date, the objects are also listed.
    """
    if not isinstance(archive.store, BucketStore):
        return ()
    retained = [retained_snapshots(archive.layout, policy, interval=interval, has_pins=has_pins)]
    if changes.enabled:
        retained.append(retained_changes(archive.layout, changes.retention))
    try:
        actions = archive.store.lifecycle_actions()
        conflicts = [problem for objects in retained for problem in _find_conflicts(archive, actions, objects)]
    except StoreError as error:
        return (_describe_failure(error),)
    first_per_rule: dict[tuple[str, str], Finding] = {}
    for problem in conflicts:
        first_per_rule.setdefault((problem.code, problem.about), problem)
    return tuple(first_per_rule.values())


def check_lifecycle_access(store: ObjectStore) -> Finding | None:
    """Return the reason why the store's lifecycle rules cannot be read, if any."""
    try:
        if isinstance(store, BucketStore):
            store.lifecycle_actions()
    except StoreError as error:
        return _describe_failure(error)
    return None


def _find_conflicts(
    archive: Archive, actions: Sequence[LifecycleAction], retained: RetainedObjects
) -> Iterator[Finding]:
    conflicts = conflicting_actions(actions, retained)
    needs_listing = any(action.has_object_filter for action in conflicts)
    entries = list(archive.store.list(retained.folder)) if needs_listing else []
    for action in conflicts:
        if entries:
            matches = any(action.matches_object(entry.key, entry.size_bytes, entry.modified_at) for entry in entries)
        else:
            matches = action.matches_new_objects(archive.context.clock.now())
        if matches:
            yield describe_conflict(action, retained)


def _describe_failure(error: StoreError) -> Finding:
    summary = f"cannot check whether a lifecycle rule of the bucket deletes snapshots: {error.message}"
    # If the provider does not let etcd-dr read the rules, no permission can fix the problem.
    severity = Severity.INFO if error.context.get("is_unsupported") else Severity.WARNING
    return Finding(UNKNOWN, severity, summary, error.next_step, evidence={"rule_id": None})
