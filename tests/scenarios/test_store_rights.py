"""The S3 permissions in docs/reference/permissions.md are exactly the permissions that each task needs."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

from builders.environment import FakeEnvironment
from builders.recovery import RecoveryHarness
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from fakes.object_store import FakeObjectStore

PAGE = Path(__file__).parents[2] / "docs/reference/permissions.md"

_READ = "s3:GetObject"
_PUT = "s3:PutObject"
_DELETE = "s3:DeleteObject"
_ABORT = "s3:AbortMultipartUpload"
PERMISSIONS_BY_CALL = {
    "advice": (),
    "guarantees": (_PUT, _DELETE),  # the probe object
    "put": (_PUT,),
    "begin_upload": (_PUT, _ABORT),  # Failed uploads are aborted.
    "commit": (_PUT,),
    "abort": (_ABORT,),
    "get": (_READ,),
    "read": (_READ,),
    "head": (_READ,),
    "delete": (_READ, _DELETE),
    "list": ("s3:ListBucket",),
    "list_folders": ("s3:ListBucket",),
    "unfinished_uploads": ("s3:ListBucketMultipartUploads",),
    "abort_unfinished": (_ABORT,),
}
"""The S3 permissions that each store operation requires (see adapters/stores/s3)."""


def used_permissions(store: FakeObjectStore) -> set[str]:
    return {permission for call, _ in store.calls for permission in PERMISSIONS_BY_CALL[call]}


def documented_permissions(task: str) -> set[str]:
    [row] = [line for line in PAGE.read_text().splitlines() if line.startswith(f"| {task}")]
    return set(re.findall(r"s3:\w+", row))


def test_recovery_uses_the_documented_permissions_and_writes_only_to_its_prefix(recovery: RecoveryHarness) -> None:
    """A recovery writes the lock, the journal, the marker and a snapshot, so read-only credentials are not enough."""
    plan = recovery.restore_plan()
    recovery.store.calls.clear()

    recovery.run(plan)

    assert used_permissions(recovery.store) == documented_permissions("Recover a cluster")
    written = [key for call, key in recovery.store.calls if call in ("put", "begin_upload", "commit", "delete")]
    assert {key.startswith(recovery.layout.root) for key in written} == {True}


def test_verification_uses_the_documented_permissions(env: FakeEnvironment) -> None:
    """No write permission is required if the result is not recorded."""
    snapshot = env.take_snapshot().snapshot
    env.store.calls.clear()

    _ = env.catalog
    env.verify(snapshot, record=False)

    assert used_permissions(env.store) == documented_permissions("Inspect or verify snapshots")


def test_taking_snapshots_uses_the_documented_policy(env: FakeEnvironment) -> None:
    """This includes cleaning up interrupted uploads. Permissions to read the bucket's settings are optional."""
    env.take_snapshot()
    sweep_uploads(env.archive, grace=timedelta(0))

    policy = re.search(r"```json\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert policy is not None
    optional = {"s3:GetBucketObjectLockConfiguration", "s3:DeleteObjectVersion"}
    optional |= {"s3:GetBucketVersioning", "s3:ListBucketVersions", "s3:GetLifecycleConfiguration"}
    assert used_permissions(env.store) == set(re.findall(r"s3:\w+", policy[1])) - optional
