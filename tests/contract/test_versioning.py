"""The contract for bucket versioning and delete markers, for MinIO and the mock S3 server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from contract.buckets import Bucket, MockBucket, RealBucket
from contract.recovery_lock import check_lock_changes_hands
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.errors import ObjectMissing, StoreError

KEY = "v1/prod/data"


@pytest.fixture(params=["mock", pytest.param("minio", marks=pytest.mark.suite("integration"))])
def bucket(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bucket]:
    if request.param == "mock":
        bucket = MockBucket(tmp_path)
    else:
        bucket = RealBucket(request.getfixturevalue("minio_server"), tmp_path)
    yield bucket
    bucket.close()


@pytest.fixture
def store(bucket: Bucket) -> S3ObjectStore:
    """A store with versioning enabled, which contains one object."""
    bucket.set_versioning("Enabled")
    bucket.store.put(KEY, b"first", if_absent=True)
    return bucket.store


def test_deletion_is_permanent_without_versioning(bucket: Bucket) -> None:
    bucket.store.put(KEY, b"first", if_absent=True)

    bucket.store.delete(KEY)

    assert list(bucket.store.list("")) == []
    assert list(bucket.store.list_hidden("")) == []


def test_detects_versioning_that_is_enabled_later(bucket: Bucket) -> None:
    assert bucket.store.is_versioned() is False

    bucket.set_versioning("Enabled")

    assert bucket.store.is_versioned() is True
    assert not bucket.store.guarantees().object_lock


def test_suspending_versioning_keeps_hidden_objects(bucket: Bucket, store: S3ObjectStore) -> None:
    store.delete(KEY)

    bucket.set_versioning("Suspended")

    assert store.is_versioned() is True
    assert [hidden.key for hidden in store.list_hidden("")] == [KEY]


def test_deletion_hides_the_newest_version(store: S3ObjectStore) -> None:
    store.put(KEY, b"second", if_absent=False)

    store.delete(KEY)

    assert list(store.list("")) == []
    with pytest.raises(ObjectMissing):
        store.head(KEY)
    [hidden] = store.list_hidden("")
    assert hidden.key == KEY
    assert hidden.size_bytes == 6
    assert hidden.hidden_at >= hidden.modified_at
    assert store.get_hidden(hidden, limit_bytes=6) == b"second"


def test_size_limit_applies_to_hidden_objects(store: S3ObjectStore) -> None:
    store.delete(KEY)
    [hidden] = store.list_hidden("")

    with pytest.raises(StoreError, match="too large"):
        store.get_hidden(hidden, limit_bytes=4)


def test_lists_hidden_objects_under_the_prefix_in_key_order(store: S3ObjectStore) -> None:
    for key in ("v1/prod/b", "v1/test/a", "v1/prod/a"):
        store.put(key, b"x", if_absent=True)
        store.delete(key)

    assert [hidden.key for hidden in store.list_hidden("v1/prod/")] == ["v1/prod/a", "v1/prod/b"]


def test_lists_a_folder_that_contains_only_hidden_objects(store: S3ObjectStore) -> None:
    store.put("v1/test/data", b"x", if_absent=True)

    store.delete(KEY)

    assert list(store.list_versioned_folders("v1/")) == ["prod", "test"]


def test_conditional_write_succeeds_over_a_delete_marker(store: S3ObjectStore) -> None:
    store.delete(KEY)

    store.put(KEY, b"second", if_absent=True)

    assert store.get(KEY, limit_bytes=10) == b"second"
    assert list(store.list_hidden("")) == []


def test_delete_marker_without_an_object_hides_nothing(bucket: Bucket, store: S3ObjectStore) -> None:
    bucket.add_delete_marker("v1/prod/never-written")

    assert list(store.list_hidden("")) == []


@pytest.mark.parametrize("marker_count", [1, 3])
def test_undelete_removes_all_markers_and_is_idempotent(
    bucket: Bucket, store: S3ObjectStore, marker_count: int
) -> None:
    for _ in range(marker_count):
        bucket.add_delete_marker(KEY)
    [hidden] = store.list_hidden("")

    store.undelete(hidden)
    store.undelete(hidden)

    assert store.get(KEY, limit_bytes=10) == b"first"
    assert list(store.list_hidden("")) == []


def test_undelete_keeps_an_object_that_was_written_after_the_listing(store: S3ObjectStore) -> None:
    store.delete(KEY)
    [hidden] = store.list_hidden("")
    store.put(KEY, b"second", if_absent=False)

    store.undelete(hidden)

    assert store.get(KEY, limit_bytes=10) == b"second"


def test_recovery_lock_changes_hands_after_a_delete_marker(store: S3ObjectStore) -> None:
    check_lock_changes_hands(store, is_atomic=True)
