"""Sets and describes the retention of new objects."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from google.cloud.storage import Blob, Bucket

from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, hint


class LockedBlob(Blob):  # type: ignore[misc]  # The SDK has no type annotations.
    """An object that is created with the store's lock settings, if any. The SDK's `Blob` omits holds from uploads."""

    def __init__(self, key: str, bucket: Bucket, section: GcsSection, now: datetime) -> None:
        super().__init__(key, bucket)
        self._lock_fields: dict[str, Any] = {}
        if section.object_lock_for is not None:
            self._lock_fields["retention"] = {
                "mode": "Locked" if section.object_lock_mode == "COMPLIANCE" else "Unlocked",
                "retainUntilTime": format_rfc3339(now + section.object_lock_for),
            }
        if section.object_lock_legal_hold:
            self._lock_fields["temporaryHold"] = True

    def _get_writable_metadata(self) -> dict[str, Any]:
        return {**super()._get_writable_metadata(), **self._lock_fields}


def describe_locking(section: GcsSection, bucket: Bucket | None) -> tuple[bool, str]:
    """Return whether new objects are known to be locked, and the reason. `bucket` is None if it cannot be read."""
    if bucket is None:
        return False, "the bucket's retention policy is unknown because these credentials lack storage.buckets.get"
    if bucket.retention_period:
        return True, "the bucket has a retention policy"
    if bucket.default_event_based_hold:
        return True, "the bucket places a hold on new objects"
    if section.locks_objects and _supports_lock_settings(section, bucket):
        return True, "etcd-dr locks new objects"
    return False, "the bucket has no retention policy"


def advise_on_locking(section: GcsSection, bucket: Bucket) -> str:
    if not _supports_lock_settings(section, bucket):
        return (
            "etcd-dr cannot lock new objects, because object retention is not enabled on the bucket. Enable it, or "
            "remove the object_lock settings. See `etcd-dr docs use-object-lock`."
        )
    has_lock, _ = describe_locking(section, bucket)
    if has_lock and not bucket.versioning_enabled:
        return hint(
            "new objects are locked, so etcd-dr cannot update records such as the snapshot index. Enable versioning:",
            ShellCommand(f"gcloud storage buckets update gs://{section.bucket} --versioning"),
        )
    return ""


def _supports_lock_settings(section: GcsSection, bucket: Bucket) -> bool:
    return section.object_lock_mode is None or bucket.object_retention_mode == "Enabled"
