"""Converts the rules of a GetBucketLifecycleConfiguration response to domain values."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from etcd_dr.adapters.stores.s3.archive import ARCHIVE_CLASSES
from etcd_dr.adapters.stores.s3.bucket import S3Response
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction


def parse_rule(rule: S3Response, *, object_tags: Mapping[str, str]) -> Iterator[LifecycleAction]:
    """Yield the actions in a lifecycle rule that delete or archive the current version of an object.

    Only actions that apply to objects tagged with `object_tags` are included.
    """
    rule_filter = rule.get("Filter", {})
    conditions = {**rule_filter, **rule_filter.get("And", {})}
    required_tags = list(conditions.get("Tags", ()))
    if conditions.get("Tag"):
        required_tags.append(conditions["Tag"])
    has_tags = all(object_tags.get(tag.get("Key")) == tag.get("Value") for tag in required_tags)
    if rule["Status"] != "Enabled" or not has_tags:
        return

    archive_transitions = [
        transition
        for transition in rule.get("Transitions", ())
        if transition.get("StorageClass", "").upper() in ARCHIVE_CLASSES
    ]
    for action in (rule.get("Expiration", {}), *archive_transitions):
        # An expiration with only ExpiredObjectDeleteMarker deletes no data.
        if "Days" in action or "Date" in action:
            yield LifecycleAction(
                rule_id=rule.get("ID", ""),
                prefix=conditions.get("Prefix") or rule.get("Prefix", ""),
                after_days=action.get("Days"),
                from_date=action.get("Date"),
                archive_class=action.get("StorageClass"),
                larger_than_bytes=conditions.get("ObjectSizeGreaterThan") or None,
                smaller_than_bytes=conditions.get("ObjectSizeLessThan") or None,
            )
