"""Tests responses that are hard to trigger in a real S3 server, using botocore's Stubber."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from io import BytesIO
from typing import Any

import pytest
from botocore.response import StreamingBody
from botocore.stub import ANY, Stubber
from botocore.utils import parse_timestamp
from urllib3.exceptions import ReadTimeoutError

from etcd_dr.adapters.stores.s3.client import parse_time
from etcd_dr.adapters.stores.s3.store import S3ObjectStore
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreMisconfigured
from fakes.clock import START_TIME
from real.store_settings import ServedBucket

OBJECT_REQUEST = {"Bucket": "backups", "Key": "v1/a"}
LIST_REQUEST = {"Bucket": "backups", "Prefix": "v1/"}
HEAD_RESPONSE = {"ContentLength": 1, "LastModified": START_TIME, "ETag": '"e"'}


@pytest.fixture
def store(bucket: ServedBucket) -> S3ObjectStore:
    # An explicit checksum setting prevents the store from retrying a rejected request with another algorithm.
    return bucket.open(checksums="crc32c")


@pytest.fixture
def stub(store: S3ObjectStore) -> Iterator[Stubber]:
    """Require the store to make exactly the requests that the test queues, in the same order."""
    with Stubber(store._client) as stub:
        yield stub
        stub.assert_no_pending_responses()


def success() -> dict[str, Any]:
    return {"ResponseMetadata": {"HTTPStatusCode": 200, "HTTPHeaders": {}}}


def expect_successful_probe(stub: Stubber) -> None:
    stub.add_response("put_object", success())
    stub.add_client_error("put_object", "PreconditionFailed", http_status_code=412)
    stub.add_response("delete_object", success())


def expect_lookup_of_missing_object(stub: Stubber) -> None:
    stub.add_client_error("head_object", "404", http_status_code=404)
    stub.add_response("head_bucket", success())


def test_checks_for_the_object_if_conditional_writes_are_not_implemented(store: S3ObjectStore, stub: Stubber) -> None:
    # The first three requests are the probe.
    stub.add_client_error("put_object", "NotImplemented", http_status_code=501)
    stub.add_response("put_object", success())
    stub.add_response("delete_object", success())
    expect_lookup_of_missing_object(stub)
    unconditional_put = OBJECT_REQUEST | {"Body": b"x", "Metadata": ANY, "ChecksumCRC32C": ANY}
    stub.add_response("put_object", success(), unconditional_put)

    store.put("v1/a", b"x", if_absent=True)

    stub.assert_no_pending_responses()


def test_does_not_cache_a_failed_probe(store: S3ObjectStore, stub: Stubber) -> None:
    """A store that is down or rejects all requests may still support conditional writes."""
    for _ in range(2):
        stub.add_client_error("put_object", "InvalidRequest", http_status_code=400)
    for _ in range(5):
        stub.add_client_error("put_object", "SlowDown", http_status_code=503)
    expect_successful_probe(stub)
    stub.add_client_error("get_object_lock_configuration", "ObjectLockConfigurationNotFoundError", http_status_code=404)

    with pytest.raises(StoreMisconfigured):
        store.guarantees()
    with pytest.raises(StoreError):
        store.guarantees()
    assert store.guarantees().put_if_absent


def test_retries_a_conflicting_conditional_write(store: S3ObjectStore, stub: Stubber) -> None:
    expect_successful_probe(stub)
    stub.add_client_error("put_object", "ConditionalRequestConflict", http_status_code=409)
    stub.add_client_error("put_object", "PreconditionFailed", http_status_code=412)
    stub.add_response("head_object", HEAD_RESPONSE | {"Metadata": {"etcd-dr-write": "other-writer"}})

    with pytest.raises(ObjectExists):
        store.put("v1/a", b"x", if_absent=True)


def test_distinguishes_a_hidden_lock_from_a_missing_permission(store: S3ObjectStore, stub: Stubber) -> None:
    """Without s3:GetObjectRetention, HEAD omits the lock. Only the error from deleting the version reveals it."""
    lock_message = "Access Denied because object protected by object lock."
    stub.add_response("head_object", HEAD_RESPONSE | {"VersionId": "v1"})
    stub.add_response("get_object_lock_configuration", {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}})
    stub.add_client_error("delete_object", "AccessDenied", lock_message, http_status_code=403)
    stub.add_response("head_object", HEAD_RESPONSE | {"VersionId": "v1"})
    stub.add_client_error("delete_object", "AccessDenied", "Access Denied", http_status_code=403)

    with pytest.raises(ObjectLocked) as raised:
        store.delete("v1/a")
    with pytest.raises(StoreDenied):
        store.delete("v1/a")

    assert "s3:GetObjectRetention" in raised.value.next_step


def test_relies_on_the_settings_if_the_lock_configuration_is_unreadable(bucket: ServedBucket) -> None:
    """After retention expires, the object is deleted by version ID so that the store can still enforce a lock."""
    store = bucket.open(checksums="crc32c", object_lock_mode="GOVERNANCE", object_lock_for="1d")
    yesterday = START_TIME - timedelta(days=1)
    stub = Stubber(store._client)
    stub.add_response("head_object", HEAD_RESPONSE | {"VersionId": "v1", "ObjectLockRetainUntilDate": yesterday})
    stub.add_client_error("get_object_lock_configuration", "AccessDenied", http_status_code=403)
    stub.add_response("delete_object", success(), OBJECT_REQUEST | {"VersionId": "v1"})
    expect_lookup_of_missing_object(stub)

    with stub:
        store.delete("v1/a")

    stub.assert_no_pending_responses()


def test_reports_a_missing_object_if_head_bucket_is_denied(store: S3ObjectStore, stub: Stubber) -> None:
    """HEAD also returns 404 for a missing bucket. A 403 shows that the bucket exists, and this result is cached."""
    stub.add_client_error("head_object", "404", http_status_code=404)
    stub.add_client_error("head_bucket", "403", http_status_code=403)
    stub.add_client_error("head_object", "404", http_status_code=404)

    for _ in range(2):
        with pytest.raises(ObjectMissing):
            store.head("v1/a")


def test_lists_all_pages_of_objects(store: S3ObjectStore, stub: Stubber) -> None:
    first = {"Key": "v1/a", "Size": 1, "LastModified": START_TIME}
    second = {"Key": "v1/b", "Size": 1, "LastModified": START_TIME}
    stub.add_response(
        "list_objects_v2", {"Contents": [first], "IsTruncated": True, "NextContinuationToken": "t"}, LIST_REQUEST
    )
    stub.add_response(
        "list_objects_v2", {"Contents": [second], "IsTruncated": False}, LIST_REQUEST | {"ContinuationToken": "t"}
    )

    assert [entry.key for entry in store.list("v1/")] == ["v1/a", "v1/b"]


def test_listing_fails_if_the_continuation_token_repeats(store: S3ObjectStore, stub: Stubber) -> None:
    """A faulty store must cause neither an endless loop nor a partial listing."""
    for _ in range(2):
        stub.add_response("list_objects_v2", {"IsTruncated": True, "NextContinuationToken": "t"})

    with pytest.raises(StoreError, match="continuation token"):
        list(store.list("v1/"))


def test_lists_all_pages_of_unfinished_uploads(store: S3ObjectStore, stub: Stubber) -> None:
    first = {"Key": "v1/a", "UploadId": "a", "Initiated": START_TIME}
    second = {"Key": "v1/b", "UploadId": "b", "Initiated": START_TIME}
    stub.add_response(
        "list_multipart_uploads",
        {"Uploads": [first], "IsTruncated": True, "NextKeyMarker": "v1/a", "NextUploadIdMarker": "a"},
        LIST_REQUEST,
    )
    stub.add_response(
        "list_multipart_uploads",
        {"Uploads": [second], "IsTruncated": False},
        LIST_REQUEST | {"KeyMarker": "v1/a", "UploadIdMarker": "a"},
    )

    uploads = list(store.unfinished_uploads("v1/"))

    assert [(upload.key, upload.token) for upload in uploads] == [("v1/a", "a"), ("v1/b", "b")]


class StallingBody(BytesIO):
    """A response body that times out after its last byte."""

    def read(self, size: int | None = -1) -> bytes:
        if chunk := super().read(size):
            return chunk
        raise ReadTimeoutError(None, "", "Read timed out.")


def download_response(body: BytesIO, *, content_length: int) -> dict[str, object]:
    return {"ContentLength": content_length, "ETag": '"e"', "Body": StreamingBody(body, content_length)}


@pytest.mark.parametrize("body_type", [pytest.param(StallingBody, id="stalled"), pytest.param(BytesIO, id="truncated")])
class TestInterruptedDownload:
    def test_resumes_with_a_range_request(self, store: S3ObjectStore, stub: Stubber, body_type: type[BytesIO]) -> None:
        stub.add_response("get_object", download_response(body_type(b"abc"), content_length=6))
        stub.add_response(
            "get_object",
            download_response(BytesIO(b"def"), content_length=3) | {"ContentRange": "bytes 3-5/6"},
            OBJECT_REQUEST | {"Range": "bytes=3-5", "IfMatch": '"e"'},
        )

        with store.read("v1/a") as chunks:
            assert b"".join(chunks) == b"abcdef"

    def test_fails_if_the_store_ignores_the_range(
        self, store: S3ObjectStore, stub: Stubber, body_type: type[BytesIO]
    ) -> None:
        """Otherwise, the entire object would be appended to the bytes that were already read."""
        stub.add_response("get_object", download_response(body_type(b"abc"), content_length=6))
        stub.add_response("get_object", download_response(BytesIO(b"abcdef"), content_length=6))

        with pytest.raises(StoreError, match="does not support resuming"), store.read("v1/a") as chunks:
            list(chunks)


@pytest.mark.parametrize(
    "timestamp",
    [
        "2026-08-20T03:00:00.000Z",
        "2026-08-20T03:00:00Z",
        "Thu, 20 Aug 2026 03:00:00 GMT",
        "2026-08-20T05:00:00+02:00",
        "20 August 2026 03:00:00 GMT",
        1787194800,
        "1787194800",
    ],
)
def test_parses_timestamps_like_botocore(timestamp: str | int) -> None:
    """Listings use ISO 8601 and headers use HTTP dates. Other formats are delegated to botocore."""
    assert parse_time(timestamp) == parse_timestamp(timestamp) == START_TIME


@pytest.mark.parametrize("timestamp", ["Z", "no time GMT", "2026-13-20T03:00:00Z"])
def test_rejects_an_invalid_timestamp(timestamp: str) -> None:
    with pytest.raises(ValueError, match="Invalid timestamp"):
        parse_time(timestamp)
