"""Recognize objects in an archive tier, which must be restored before they can be read."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.hints import ShellCommand, hint

ARCHIVE_CLASSES = frozenset({"GLACIER", "DEEP_ARCHIVE", "ARCHIVE", "COLDARCHIVE", "DEEPCOLDARCHIVE"})
"""Storage classes of AWS, Tencent COS and Alibaba OSS whose objects must be restored before they can be read."""


def parse_archive_state(section: S3Section, key: str, metadata: Mapping[str, Any]) -> ArchiveState | None:
    """Return the archive state from a HeadObject response or an entry of a listing, or None if the object is online.

    A listing has only the storage class. It shows neither restored copies nor the tiers of Intelligent-Tiering.
    """
    access_tier = metadata.get("ArchiveStatus")
    storage_class = metadata.get("StorageClass", "")
    restore = metadata.get("Restore", "")
    if not (access_tier or storage_class.upper() in ARCHIVE_CLASSES) or 'ongoing-request="false"' in restore:
        return None
    location = f"--bucket {section.bucket} --key {shlex.quote(key)}"
    endpoint = f" --endpoint-url {section.endpoint}" if section.endpoint else ""
    is_rehydrating = 'ongoing-request="true"' in restore
    if is_rehydrating:
        next_step = hint(
            "Wait until the object is restored from the archive tier, which can take up to 48 hours. Check the status:",
            ShellCommand(f"aws s3api head-object {location} --query Restore{endpoint}"),
        )
    else:
        request = "'{}'" if access_tier else "Days=7"  # Intelligent-Tiering does not accept Days.
        next_step = hint(
            "Restore the object from the archive tier. This can take minutes to hours:",
            ShellCommand(f"aws s3api restore-object {location} --restore-request {request}{endpoint}"),
        )
    return ArchiveState(access_tier or storage_class, is_rehydrating, next_step)
