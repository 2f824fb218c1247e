"""Checks whether the bucket's lifecycle rules delete or archive data that etcd-dr is configured to keep."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta

from etcd_dr.config.cluster import ChangesSection
from etcd_dr.domain.retention.lifecycle import (
    UNKNOWN,
    LifecycleAction,
    LifecycleProblem,
    RetainedObjects,
    conflicting_actions,
    describe_conflict,
    matches_any_size,
    retained_changes,
    retained_snapshots,
)
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.errors import StoreDenied, StoreError
from etcd_dr.ports.object_store import BucketStore
from etcd_dr.workflows.archive import Archive


def check_lifecycle(
    archive: Archive,
    policy: RetentionPolicy,
    changes: ChangesSection,
    *,
    interval: timedelta | None,
    has_pins: bool = False,
) -> tuple[LifecycleProblem, ...]:
    """Return the conflicts between the bucket's lifecycle rules and a cluster's retention settings.

    If the rules cannot be checked, the result contains an entry that explains why. `interval` is the longest time
    between two scheduled snapshots. The check normally takes one request. If a conflicting rule filters by object size,
    the objects are also listed.
    """
    if not isinstance(archive.store, BucketStore):
        return ()
    retained = [retained_snapshots(archive.layout, policy, interval=interval, has_pins=has_pins)]
    if changes.enabled:
        retained.append(retained_changes(archive.layout, changes.keep))
    try:
        actions = archive.store.lifecycle_actions()
        conflicts = [problem for objects in retained for problem in _find_conflicts(archive, actions, objects)]
    except StoreError as error:
        return (_describe_failure(error),)
    first_per_rule: dict[tuple[str, str | None], LifecycleProblem] = {}
    for problem in conflicts:
        first_per_rule.setdefault((problem.code, problem.rule_id), problem)
    return tuple(first_per_rule.values())


def _find_conflicts(
    archive: Archive, actions: Sequence[LifecycleAction], retained: RetainedObjects
) -> Iterator[LifecycleProblem]:
    conflicts = conflicting_actions(actions, retained)
    sizes_bytes: set[int] = set()
    if any(action.has_size_filter for action in conflicts):
        sizes_bytes = {entry.size_bytes for entry in archive.store.list(retained.folder)}
    for action in conflicts:
        if matches_any_size(action, sizes_bytes):
            yield describe_conflict(action, retained)


def _describe_failure(error: StoreError) -> LifecycleProblem:
    reason = error.message
    next_step = error.next_step
    if isinstance(error, StoreDenied) and (permission := error.context.get("action")):
        reason = f"access denied ({permission})"
        next_step = f"Grant {permission} on the bucket."
    summary = f"cannot check whether a lifecycle rule of the bucket deletes snapshots: {reason}"
    return LifecycleProblem(UNKNOWN, summary, next_step)
