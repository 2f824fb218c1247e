"""Interprets a bucket's lifecycle rules. Only deletions matter, because every storage class is online."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from itertools import product
from typing import Any

from google.cloud.storage import Bucket

from etcd_dr.domain.retention.lifecycle_action import LifecycleAction

_INAPPLICABLE_CONDITIONS = {
    "daysSinceNoncurrentTime",
    "noncurrentTimeBefore",
    "daysSinceCustomTime",
    "customTimeBefore",
}
"""Conditions that require a noncurrent version or a custom time, which etcd-dr does not set."""
_STANDARD_CLASSES = {"STANDARD", "MULTI_REGIONAL", "REGIONAL"}


def parse_rules(bucket: Bucket) -> Iterator[LifecycleAction]:
    """Yield the actions that delete live objects. Rules have no names, so they are identified by their position.

    An unknown condition is assumed to match.
    """
    for position, rule in enumerate(bucket.lifecycle_rules, start=1):
        condition = rule.get("condition", {})
        if rule["action"]["type"] != "Delete" or not _matches_live_objects(condition):
            continue
        days_until_class = _days_until_class(bucket, set(condition.get("matchesStorageClass", ())))
        if days_until_class is None:
            continue
        date = condition.get("createdBefore")
        for prefix, suffix in product(condition.get("matchesPrefix") or [""], condition.get("matchesSuffix") or [""]):
            yield LifecycleAction(
                rule_id=f"#{position}",
                prefix=prefix,
                suffix=suffix,
                after_days=max(condition.get("age", 0), days_until_class),
                created_before=datetime.fromisoformat(date).replace(tzinfo=UTC) if date else None,
            )


def advise_on_noncurrent_versions(bucket: Bucket, folder: str) -> str:
    """Return a warning if the bucket keeps deleted objects indefinitely as noncurrent versions."""
    if not bucket.versioning_enabled or any(_deletes_noncurrent(rule, folder) for rule in bucket.lifecycle_rules):
        return ""
    scope = {"matchesPrefix": [folder]} if folder else {}
    rule = {"action": {"type": "Delete"}, "condition": {"daysSinceNoncurrentTime": 7, **scope}}
    return (
        "versioning is enabled, but no lifecycle rule deletes noncurrent versions. Snapshots deleted by the "
        "retention policy still incur storage costs. Add this rule to the bucket's existing lifecycle rules: "
        f"{json.dumps(rule)}"
    )


def _matches_live_objects(condition: Mapping[str, Any]) -> bool:
    is_for_versions = condition.get("isLive") is False or condition.get("numNewerVersions")
    return not is_for_versions and _INAPPLICABLE_CONDITIONS.isdisjoint(condition)


def _days_until_class(bucket: Bucket, classes: set[str]) -> int | None:
    """Return the lowest age at which a new object can have one of the storage classes, or None if it never can."""
    if classes & _STANDARD_CLASSES:
        classes = classes | _STANDARD_CLASSES
    if not classes or (bucket.storage_class or "STANDARD") in classes:
        return 0
    conditions = [
        rule.get("condition", {}) for rule in bucket.lifecycle_rules if rule["action"].get("storageClass") in classes
    ]
    return min((condition.get("age", 0) for condition in conditions if _matches_live_objects(condition)), default=None)


def _deletes_noncurrent(rule: Mapping[str, Any], folder: str) -> bool:
    condition = rule["condition"]
    covers_folder = folder.startswith(tuple(condition.get("matchesPrefix", [""]))) and "matchesSuffix" not in condition
    return rule["action"]["type"] == "Delete" and covers_folder and not condition.get("isLive")
