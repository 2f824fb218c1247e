"""A change that the directory store reports as successful survives a power failure."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.errors import ObjectExists, StoreError
from fakes.clock import CountingTokens, FakeClock
from fakes.durability import DurabilityTracker

KEY = "prod/snapshots/1/data"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[DurabilityTracker]:
    with DurabilityTracker(tmp_path).installed() as tracker:
        yield tracker


@pytest.fixture(params=["hard links", "no hard links"])
def store(disk: DurabilityTracker, request: pytest.FixtureRequest) -> DirectoryObjectStore:
    store = DirectoryObjectStore(disk.root, clock=FakeClock(), tokens=CountingTokens())
    if request.param == "hard links":
        assert store.guarantees().put_if_absent
    else:
        with patch("os.link", side_effect=OSError(errno.EPERM, "Operation not permitted")):
            assert not store.guarantees().put_if_absent
    return store


def test_committed_upload_and_its_new_directories_are_durable(
    store: DirectoryObjectStore, disk: DurabilityTracker
) -> None:
    upload = store.begin_upload(KEY)
    upload.write(b"first, ")
    upload.write(b"second")

    upload.commit()

    assert disk.read_after_power_failure(disk.root / KEY) == b"first, second"
    assert disk.published_unsynced == []


@pytest.mark.parametrize("if_absent", [True, False])
def test_new_object_is_durable(store: DirectoryObjectStore, disk: DurabilityTracker, if_absent: bool) -> None:
    store.put(KEY, b"data", if_absent=if_absent)

    assert disk.read_after_power_failure(disk.root / KEY) == b"data"
    assert disk.published_unsynced == []


def test_replaced_object_is_durable(store: DirectoryObjectStore, disk: DurabilityTracker) -> None:
    store.put(KEY, b"old", if_absent=True)

    store.put(KEY, b"new", if_absent=False)

    assert disk.read_after_power_failure(disk.root / KEY) == b"new"
    assert disk.published_unsynced == []


def test_deletion_is_durable(store: DirectoryObjectStore, disk: DurabilityTracker) -> None:
    store.put(KEY, b"data", if_absent=True)

    store.delete(KEY)

    assert disk.read_after_power_failure(disk.root / KEY) is None


def test_object_is_not_published_if_its_contents_cannot_be_synced(store: DirectoryObjectStore) -> None:
    upload = store.begin_upload("data")
    upload.write(b"data")

    with patch("os.fsync", side_effect=OSError(errno.EIO, "Input/output error")), pytest.raises(StoreError):
        upload.commit()
    upload.abort()

    assert list(store.list("")) == []


def test_retry_makes_the_existing_object_durable_after_a_failed_directory_sync(
    store: DirectoryObjectStore, disk: DurabilityTracker
) -> None:
    """`Archive.write_once` treats an identical existing object as a successful write."""
    upload = store.begin_upload("data")
    upload.write(b"data")
    disk.directory_error = OSError(errno.EIO, "Input/output error")
    with pytest.raises(StoreError, match="Input/output error"):
        upload.commit()
    disk.directory_error = None

    with pytest.raises(ObjectExists):
        store.put("data", b"data", if_absent=True)

    assert disk.read_after_power_failure(disk.root / "data") == b"data"


@pytest.mark.parametrize("leftover", ["prod", "prod/snapshots/1"])
def test_object_is_durable_in_a_directory_that_a_killed_process_created(
    store: DirectoryObjectStore, disk: DurabilityTracker, leftover: str
) -> None:
    store.put("other/data", b"data", if_absent=True)
    (disk.root / leftover).mkdir(parents=True)

    store.put(KEY, b"data", if_absent=True)

    assert disk.read_after_power_failure(disk.root / KEY) == b"data"


def test_works_on_a_file_system_that_cannot_sync_directories(
    store: DirectoryObjectStore, disk: DurabilityTracker
) -> None:
    disk.directory_error = OSError(errno.EINVAL, "Invalid argument")

    store.put(KEY, b"data", if_absent=True)

    assert store.get(KEY, limit_bytes=10) == b"data"
    assert disk.published_unsynced == []
