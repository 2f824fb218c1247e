"""What a real server cannot be made to answer on demand: told by botocore's own stub, below our code."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from io import BytesIO
from typing import Any

import pytest
from botocore.response import StreamingBody
from botocore.stub import ANY, Stubber
from botocore.utils import parse_timestamp
from urllib3.exceptions import ReadTimeoutError

from etcd_dr.adapters.stores.s3 import S3ObjectStore
from etcd_dr.adapters.stores.s3.client import parse_time
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreMisconfigured
from fakes.clock import MORNING
from real.store_settings import ServedBucket

Step = tuple[Any, ...]
OK = {"ResponseMetadata": {"HTTPStatusCode": 200, "HTTPHeaders": {}}}
HEAD = {"ContentLength": 1, "LastModified": MORNING, "ETag": '"e"'}
A, BELOW = {"Bucket": "backups", "Key": "v1/a"}, {"Bucket": "backups", "Prefix": "v1/"}
PROBE = [("put_object", OK), ("put_object", "412 PreconditionFailed"), ("delete_object", OK)]
ABSENT = [("head_object", "404 404"), ("head_bucket", OK)]
WITH_LOCK = [
    ("head_object", HEAD | {"VersionId": "v1"}),
    ("get_object_lock_configuration", {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}}),
]


@contextmanager
def talking(bucket: ServedBucket, *steps: Step, **fields: object) -> Iterator[S3ObjectStore]:
    """Lend a store that makes exactly these requests: (operation, answer or "status code message", [parameters])."""
    store = bucket.open(checksums="crc32c", **fields)  # said, so that a refusal is not taken for one of the checksum
    with Stubber(store._client) as stub:
        for operation, answer, *expected in steps:
            if isinstance(answer, str):
                status, code, *message = answer.split()
                stub.add_client_error(operation, code, " ".join(message), int(status))
            else:
                stub.add_response(operation, dict(answer), *expected)
        yield store
        stub.assert_no_pending_responses()


def test_store_that_does_not_know_the_header_is_looked_into_and_asked_without_it(bucket: ServedBucket) -> None:
    probe = [("put_object", "501 NotImplemented"), ("put_object", OK), ("delete_object", OK)]
    plain = A | {"Body": b"x", "Metadata": ANY, "ChecksumCRC32C": ANY}

    with talking(bucket, *probe, *ABSENT, ("put_object", OK, plain)) as store:
        store.put("v1/a", b"x", if_absent=True)


def test_probe_that_fails_for_another_reason_is_no_verdict_and_is_repeated(bucket: ServedBucket) -> None:
    """A store that refuses everything, or is down for a while, is not remembered as one without guarantees."""
    failing = [("put_object", "400 InvalidRequest")] * 2 + [("put_object", "503 SlowDown")] * 5
    no_lock = ("get_object_lock_configuration", "404 ObjectLockConfigurationNotFoundError")

    with talking(bucket, *failing, *PROBE, no_lock) as store:
        for kind in (StoreMisconfigured, StoreError):
            with pytest.raises(kind):
                store.guarantees()
        assert store.guarantees().put_if_absent


def test_conflicting_conditional_write_is_tried_again(bucket: ServedBucket) -> None:
    tries = [("put_object", "409 ConditionalRequestConflict"), ("put_object", "412 PreconditionFailed")]
    anothers = ("head_object", HEAD | {"Metadata": {"etcd-dr-write": "another's"}})

    with talking(bucket, *PROBE, *tries, anothers) as store, pytest.raises(ObjectExists):
        store.put("v1/a", b"x", if_absent=True)


def test_lock_that_may_not_be_seen_is_still_told_from_a_missing_right(bucket: ServedBucket) -> None:
    """Without s3:GetObjectRetention HEAD shows nothing; the refusal to delete the version tells."""
    denied = "403 AccessDenied Access Denied"
    locked = f"{denied} because object protected by object lock."

    with talking(bucket, *WITH_LOCK, ("delete_object", locked), *WITH_LOCK[:1], ("delete_object", denied)) as store:
        with pytest.raises(ObjectLocked) as raised:
            store.delete("v1/a")
        with pytest.raises(StoreDenied):
            store.delete("v1/a")

    assert "s3:GetObjectRetention" in raised.value.next_step


def test_bucket_that_may_not_be_asked_for_its_lock_is_believed_to_have_what_settings_say(bucket: ServedBucket) -> None:
    """Its versions are deleted once retention is over, so that the store can refuse."""
    past = ("head_object", HEAD | {"VersionId": "v1", "ObjectLockRetainUntilDate": MORNING - timedelta(days=1)})
    steps = [
        past,
        ("get_object_lock_configuration", "403 AccessDenied"),
        ("delete_object", OK, A | {"VersionId": "v1"}),
    ]

    with talking(bucket, *steps, *ABSENT, object_lock_mode="GOVERNANCE", object_lock_for="1d") as store:
        store.delete("v1/a")


def test_missing_object_is_missing_where_the_bucket_may_not_be_asked(bucket: ServedBucket) -> None:
    """HEAD says 404 for a missing bucket too; 403 from the bucket itself proves that it is there. It is asked once."""
    with talking(bucket, ABSENT[0], ("head_bucket", "403 403"), ABSENT[0]) as store:
        for _ in range(2):
            with pytest.raises(ObjectMissing):
                store.head("v1/a")


def test_list_goes_on_from_page_to_page_but_not_in_circles(bucket: ServedBucket) -> None:
    """A broken store must not keep a sweep busy for ever, and half a list is not a list."""
    a, b = ({"Contents": [{"Key": key, "Size": 1, "LastModified": MORNING}]} for key in ("v1/a", "v1/b"))
    more = {"IsTruncated": True, "NextContinuationToken": "t"}
    pages = [(a | more, BELOW), (b | {"IsTruncated": False}, BELOW | {"ContinuationToken": "t"}), (more,), (more,)]

    with talking(bucket, *(("list_objects_v2", *page) for page in pages)) as store:
        assert [found.key for found in store.list("v1/")] == ["v1/a", "v1/b"]
        with pytest.raises(StoreError):
            list(store.list("v1/"))


def test_unfinished_uploads_go_on_from_page_to_page(bucket: ServedBucket) -> None:
    a, b = ({"Uploads": [{"Key": f"v1/{name}", "UploadId": name, "Initiated": MORNING}]} for name in "ab")
    first = (a | {"IsTruncated": True, "NextKeyMarker": "v1/a", "NextUploadIdMarker": "a"}, BELOW)
    second = (b | {"IsTruncated": False}, BELOW | {"KeyMarker": "v1/a", "UploadIdMarker": "a"})

    with talking(bucket, ("list_multipart_uploads", *first), ("list_multipart_uploads", *second)) as store:
        assert [(found.key, found.token) for found in store.unfinished_uploads("v1/")] == [("v1/a", "a"), ("v1/b", "b")]


class FallsSilent(BytesIO):
    def read(self, size: int | None = -1) -> bytes:
        if chunk := super().read(size):
            return chunk
        raise ReadTimeoutError(None, "", "Read timed out.")


@pytest.mark.parametrize("half", [FallsSilent, BytesIO])
def test_download_that_stalls_or_ends_early_is_resumed_where_ranges_count(bucket: ServedBucket, half: type) -> None:
    """The whole object again, from its beginning, would be joined to the half that was read."""

    def got(body: BytesIO, size: int = 6, **more: str) -> dict[str, object]:
        return {"ContentLength": size, "ETag": '"e"', "Body": StreamingBody(body, size), **more}

    rest = (got(BytesIO(b"def"), 3, ContentRange="bytes 3-5/6"), A | {"Range": "bytes=3-5", "IfMatch": '"e"'})
    answers = [(got(half(b"abc")),), rest, (got(half(b"abc")),), (got(BytesIO(b"abcdef")),)]

    with talking(bucket, *(("get_object", *answer) for answer in answers)) as store:
        with store.read("v1/a") as chunks:
            assert b"".join(chunks) == b"abcdef"
        with pytest.raises(StoreError, match="does not support resuming"), store.read("v1/a") as chunks:
            list(chunks)


def test_times_are_read_as_botocore_reads_them() -> None:
    """Lists have ISO 8601, headers the form of mail; whatever else a store may write is left to botocore."""
    usual = ("2026-08-20T03:00:00.000Z", "2026-08-20T03:00:00Z", "Thu, 20 Aug 2026 03:00:00 GMT")

    for text in (*usual, "2026-08-20T05:00:00+02:00", "20 August 2026 03:00:00 GMT", 1787194800, "1787194800"):
        assert parse_time(text) == parse_timestamp(text) == MORNING
    for text in ("Z", "no time GMT", "2026-13-20T03:00:00Z"):
        with pytest.raises(ValueError, match="Invalid timestamp"):
            parse_time(text)
