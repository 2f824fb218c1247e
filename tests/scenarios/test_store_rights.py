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

_READ, _PUT, _DELETE, _ABORT = "s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"
RIGHTS = {
    "advice": (),
    "guarantees": (_PUT, _DELETE),  # the probe object
    "put": (_PUT,),
    "begin_upload": (_PUT, _ABORT),  # whatever fails is aborted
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
"""What each call of the port needs of S3 (adapters/stores/s3)."""


def needed(store: FakeObjectStore) -> set[str]:
    return {right for call, _ in store.calls for right in RIGHTS[call]}


def documented(row: str) -> set[str]:
    """Return the rights in a row of the table, by the beginning of the row."""
    [found] = [line for line in PAGE.read_text().splitlines() if line.startswith(f"| {row}")]
    return set(re.findall(r"s3:\w+", found))


def test_recovery_needs_the_documented_rights_in_its_own_folder(tmp_path: Path) -> None:
    """Lock, journal, marker and first snapshot are written: keys that only read would stop it on the night itself."""
    world = RecoveryHarness(tmp_path)
    plan = world.restore_plan()
    world.store.calls.clear()

    world.run(plan)

    assert needed(world.store) == documented("Recover a cluster")
    written = [key for call, key in world.store.calls if call in ("put", "begin_upload", "commit", "delete")]
    assert {key.startswith(world.layout.root) for key in written} == {True}


def test_verifying_needs_the_documented_rights(tmp_path: Path) -> None:
    """And not one to write, where nothing is to be recorded."""
    world = FakeEnvironment(tmp_path)
    taken = world.take().snapshot
    world.store.calls.clear()

    _ = world.catalog
    world.verify(taken, record=False)

    assert needed(world.store) == documented("Inspect or verify snapshots")


def test_taking_snapshots_needs_the_published_policy(tmp_path: Path) -> None:
    """With the sweep of what was interrupted. Whether the bucket has Object Lock is asked where that is allowed."""
    world = FakeEnvironment(tmp_path)

    world.take()
    sweep_uploads(world.archive, grace=timedelta(0))

    policy = re.search(r"```json\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert policy is not None
    optional = {"s3:GetBucketObjectLockConfiguration", "s3:DeleteObjectVersion"}
    optional |= {"s3:GetBucketVersioning", "s3:ListBucketVersions", "s3:GetLifecycleConfiguration"}
    assert needed(world.store) == set(re.findall(r"s3:\w+", policy[1])) - optional
