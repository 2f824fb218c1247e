"""The contract for Object Lock, for MinIO, SeaweedFS and the fake store. The mock S3 server has no Object Lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from contract.buckets import RealBucket
from contract.recovery_lock import check_lock_changes_hands, check_one_contender_wins
from etcd_dr.errors import ObjectExists, ObjectLocked, StoreMisconfigured
from etcd_dr.ports.object_store import ObjectStore
from fakes.clock import FakeClock
from fakes.object_store import FakeObjectStore
from real.peers.s3_server import S3Server
from real.store_settings import PART_BYTES, open_bucket, s3_section, upload

KEY = "v1/prod/data"
DAY = timedelta(days=1)
RETAIN_UNTIL = datetime(2099, 1, 1, tzinfo=UTC)


class FakeBucket:
    def __init__(self) -> None:
        self.store = FakeObjectStore(object_lock=True)

    def set_retention(self, key: str, until: datetime) -> None:
        self.store.lock(key, until=until)

    def set_legal_hold(self, key: str, *, enabled: bool) -> None:
        self.store.lock(key, legal_hold=enabled)


Bucket = FakeBucket | RealBucket


@pytest.fixture
def store(bucket: Bucket) -> ObjectStore:
    """A store with Object Lock enabled, which contains one unlocked object."""
    bucket.store.put(KEY, b"original", if_absent=True)
    return bucket.store


class ObjectLockContract:
    """Subclasses provide the `bucket` fixture."""

    def test_detects_object_lock(self, store: ObjectStore) -> None:
        assert store.guarantees().object_lock
        assert store.advice() == ""

    def test_head_reports_retention_but_a_listing_does_not(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_retention(KEY, RETAIN_UNTIL)

        assert store.head(KEY).locked_until == RETAIN_UNTIL
        assert [entry.locked_until for entry in store.list("")] == [None]

    def test_retention_prevents_deletion(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_retention(KEY, RETAIN_UNTIL)

        with pytest.raises(ObjectLocked) as raised:
            store.delete(KEY)

        assert store.get(KEY, limit_bytes=100) == b"original"
        assert raised.value.subject == store.url(KEY)
        assert datetime.fromisoformat(raised.value.context["locked_until"]) == RETAIN_UNTIL

    def test_retention_can_be_extended_but_not_shortened(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_retention(KEY, RETAIN_UNTIL - DAY)
        bucket.set_retention(KEY, RETAIN_UNTIL)

        with pytest.raises((ClientError, ValueError)):
            bucket.set_retention(KEY, RETAIN_UNTIL - DAY)

        assert store.head(KEY).locked_until == RETAIN_UNTIL

    def test_legal_hold_prevents_deletion_until_it_is_removed(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_legal_hold(KEY, enabled=True)

        with pytest.raises(ObjectLocked) as raised:
            store.delete(KEY)
        assert raised.value.context["legal_hold"] is True
        assert store.head(KEY).locked_until is None

        bucket.set_legal_hold(KEY, enabled=False)
        store.delete(KEY)

        assert list(store.list("")) == []

    def test_legal_hold_and_retention_are_independent(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_legal_hold(KEY, enabled=True)
        bucket.set_retention(KEY, RETAIN_UNTIL)

        with pytest.raises(ObjectLocked, match="legal hold"):
            store.delete(KEY)

        bucket.set_legal_hold(KEY, enabled=False)

        with pytest.raises(ObjectLocked, match="locked until"):
            store.delete(KEY)

    def test_conditional_write_to_a_locked_key_reports_that_it_exists(self, bucket: Bucket, store: ObjectStore) -> None:
        bucket.set_retention(KEY, RETAIN_UNTIL)

        with pytest.raises(ObjectExists):
            store.put(KEY, b"replacement", if_absent=True)

    def test_locked_version_survives_an_overwrite_and_a_deletion(self, bucket: Bucket, store: ObjectStore) -> None:
        """A lock protects one version. Deleting the newer version makes the locked version current again."""
        bucket.set_retention(KEY, RETAIN_UNTIL)
        store.put(KEY, b"replacement", if_absent=False)
        assert store.get(KEY, limit_bytes=100) == b"replacement"
        assert store.head(KEY).locked_until is None

        with pytest.raises(ObjectLocked):
            store.delete(KEY)

        assert store.get(KEY, limit_bytes=100) == b"original"

    def test_recovery_lock_changes_hands_and_admits_one_holder(self, store: ObjectStore) -> None:
        check_lock_changes_hands(store, is_atomic=True)
        check_one_contender_wins(store)

    def test_deletion_removes_all_unlocked_versions(self, store: ObjectStore) -> None:
        store.put(KEY, b"replacement", if_absent=False)

        store.delete(KEY)

        assert list(store.list("")) == []


class TestFake(ObjectLockContract):
    @pytest.fixture
    def bucket(self) -> FakeBucket:
        return FakeBucket()


@pytest.mark.suite("integration")
class TestS3(ObjectLockContract):
    @pytest.fixture(params=[pytest.param("minio_server", id="minio"), pytest.param("s3_server", id="seaweedfs")])
    def server(self, request: pytest.FixtureRequest) -> S3Server:
        return request.getfixturevalue(request.param)

    @pytest.fixture
    def bucket(self, server: S3Server, tmp_path: Path) -> Iterator[RealBucket]:
        with closing(RealBucket(server, tmp_path, object_lock=True)) as bucket:
            yield bucket

    def test_deletion_leaves_no_version_or_delete_marker(self, bucket: RealBucket, store: ObjectStore) -> None:
        store.delete(KEY)

        listing = bucket.client.list_object_versions(Bucket=bucket.name)
        assert not listing.get("Versions")
        assert not listing.get("DeleteMarkers")

    @pytest.mark.parametrize(
        ("mode", "size"),
        [
            pytest.param("GOVERNANCE", 10, id="governance, single request"),
            pytest.param("COMPLIANCE", PART_BYTES + 10, id="compliance, multipart"),
        ],
    )
    def test_server_enforces_retention_if_the_local_clock_is_ahead(
        self, server: S3Server, bucket: RealBucket, tmp_path: Path, mode: str, size: int
    ) -> None:
        clock = FakeClock(datetime.now(UTC).replace(microsecond=0))
        section = s3_section(server, bucket.name, tmp_path, object_lock_mode=mode, object_lock_for="1d")
        with closing(open_bucket(section, clock=clock)) as store:
            entry = upload(store, KEY, bytes(size))
            clock.advance(2 * DAY.total_seconds())

            with pytest.raises(ObjectLocked):
                store.delete(KEY)

            assert store.head(KEY).locked_until == entry.locked_until == clock.now() - DAY

    def test_bucket_without_object_lock_rejects_a_locked_write(self, server: S3Server, tmp_path: Path) -> None:
        name = server.make_bucket("without-object-lock")
        section = s3_section(server, name, tmp_path, object_lock_mode="COMPLIANCE", object_lock_for="1d")

        with closing(open_bucket(section)) as store:
            with pytest.raises(StoreMisconfigured):
                store.put(KEY, b"x", if_absent=True)

            assert list(store.list("")) == []
