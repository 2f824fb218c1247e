"""Every error that boto3 may bring becomes one of ours, with a next step that fits the place.

An answer of a store is written as its status, its code and its message; ANSWERS has them under the error they become.
"""

from __future__ import annotations

import builtins
import http.client
import inspect
import ssl
from datetime import UTC, datetime
from typing import Any

import botocore.exceptions as boto
import botocore.parsers
import pytest
import urllib3.exceptions

from etcd_dr.adapters.stores.s3 import failures
from etcd_dr.adapters.stores.s3.failures import (
    BY_CLASS,
    BY_CODE,
    ERROR_MAPPINGS,
    S3ErrorMapping,
    find_exception_mapping,
)
from etcd_dr.config.stores import S3Section
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreFull,
    StoreMisconfigured,
    StoreUnreachable,
)

NOW = datetime(2026, 8, 20, 3, 17, tzinfo=UTC)
SECTION = S3Section(bucket="backups", endpoint="https://s3.example:9000", region="eu-west-1")


def translated(error: Exception, *, operation: str = "put_object", key: str = "v1/prod/it's data") -> StoreError:
    return failures.translate_error(error, section=SECTION, operation=operation, key=key, now=NOW)


def answer(said: str, headers: dict[str, str] | None = None, **elements: str) -> boto.ClientError:
    status, code, *message = said.split(" ")
    response: dict[str, Any] = {
        "Error": {"Code": code, "Message": " ".join(message), **elements},
        "ResponseMetadata": {"HTTPStatusCode": int(status), "HTTPHeaders": headers or {}, "RequestId": "r-1"},
    }
    return boto.ClientError(response, "PutObject")


def test_every_class_of_botocore_and_urllib3_has_one_meaning() -> None:
    """One that an upgrade brought needs a line; urllib3's come through while a body is read."""
    modules = (boto, urllib3.exceptions, botocore.parsers, http.client, ssl, builtins)
    classes = {kind for module in modules[:2] for _, kind in inspect.getmembers(module, inspect.isclass)}
    errors = {kind for kind in classes if issubclass(kind, Exception) and not issubclass(kind, Warning)}
    no_failures = {boto.BotoCoreError, boto.ClientError, urllib3.exceptions.MessageDefect}  # root, answers, about mail

    assert {kind for kind in errors - no_failures if find_exception_mapping(kind) is None} == set()
    assert BY_CLASS.keys() - {name for module in modules for name in vars(module)} == set()
    assert len(BY_CODE) == sum(len(meaning.codes.split()) for meaning in ERROR_MAPPINGS)
    assert len(BY_CLASS) == sum(len(meaning.exception_names.split()) for meaning in ERROR_MAPPINGS)


@pytest.mark.parametrize("meaning", ERROR_MAPPINGS, ids=lambda meaning: meaning.message[:30])
def test_every_meaning_makes_a_whole_sentence(meaning: S3ErrorMapping) -> None:
    said = [answer(f"{word if word.isdigit() else 400} {word}") for word in meaning.codes.split()[:1]]
    raised = [type(name, (Exception,), {})("because") for name in meaning.exception_names.split()[:1]]

    error = translated((said + raised)[0])

    assert type(error) is meaning.error_type
    assert all(text and "{" not in text for text in (error.message, error.next_step))
    assert error.subject == "s3://backups/v1/prod/it's data"


ANSWERS = {
    StoreDenied: [
        *("403 AccessDenied", "403 InvalidAccessKeyId", "403 SignatureDoesNotMatch", "400 ExpiredToken", "403 403"),
        "400 KMS.DisabledException",
        "403 AccessDenied not authorized to perform s3:PutObject on arn:aws:s3:::quota/x",
    ],
    StoreMisconfigured: [
        *("404 NoSuchBucket", "301 PermanentRedirect", "400 AuthorizationHeaderMalformed", "403 RequestTimeTooSkewed"),
        *("501 NotImplemented", "400 InvalidStorageClass", "400 EntityTooLarge"),
        "400 EntityTooLarge Your proposed upload exceeds the maximum allowed object size",
        "400 InvalidRequest Bucket is missing Object Lock Configuration",  # the words of a lock, and nothing is locked
    ],
    StoreFull: [  # S3 has no word for it, so each store found its own; a missing right would never get room
        *("403 QuotaExceeded", "507 507", "500 InternalError write /data/x: no space left on device"),
        "403 AccessDenied Forbidden: Bucket size quota is reached, maximum total size of objects: 9",  # Garage
        "403 AccessDenied Cannot upload files, storage cap exceeded",  # Backblaze B2
        "500 InternalError The DiskSpace quota of bucket: backups exceeded",  # Ozone
        "413 EntityTooLarge This object would exceed the quota of its owner",
    ],
    StoreUnreachable: [
        *("503 SlowDown", "500 InternalError", "200 InternalError", "599 599"),
        "503 SlowDown The request rate quota is exceeded",
    ],
    ObjectMissing: ["404 NoSuchKey", "404 404"],
    ObjectExists: ["412 PreconditionFailed", "412 412"],
    ObjectLocked: ["403 ObjectLocked"],
    StoreError: ["403 InvalidObjectState", "400 BadDigest", "400 XAmzContentSHA256Mismatch", "418 NeverHeardOfIt"],
}
LOCKS = [
    "403 AccessDenied Access Denied because object protected by object lock.",  # AWS
    "403 AccessDenied forbidden by object lock",  # Ceph
    "400 InvalidRequest Object is WORM protected and cannot be overwritten",  # MinIO
    "403 ObjectLockedByBucketPolicy The object is locked by the bucket policy.",  # Cloudflare R2
    "403 RetentionPolicyNotMet Object overwrite or deletion is not allowed due to retention policy.",  # Google
    "403 ObjectUnderActiveHold Object overwrite or deletion is not allowed due to active hold on the object.",
    "403 AccessDenied Object 'b/a' is under active Temporary hold and cannot be deleted",
    "409 SomethingElse The object is immutable.",
]
MISSING_RIGHTS = [
    "403 AccessDenied Access Denied",
    '403 AccessDenied x may not perform: s3:DeleteObjectVersion on resource: "arn:aws:s3:::locked-worm-b/retention/a"',
    "403 AccessDenied User: arn:aws:iam::1:user/a is not authorized to perform: s3:BypassGovernanceRetention on x",
]


@pytest.mark.parametrize(("kind", "said"), [(kind, said) for kind, answers in ANSWERS.items() for said in answers])
def test_answers_of_a_store_become_the_right_kind(kind: type[StoreError], said: str) -> None:
    """The code decides, then the status; both stay in the context for whoever reports it."""
    error, (status, code, *_) = translated(answer(said)), said.split()

    assert type(error) is kind
    assert [error.context[name] for name in ("status", "code", "action")] == [int(status), code, "s3:PutObject"]


@pytest.mark.parametrize("said", LOCKS + MISSING_RIGHTS)
def test_lock_is_told_from_a_missing_right_in_every_stores_words(said: str) -> None:
    """Retention goes on behind a locked object."""
    assert type(translated(answer(said), operation="delete_object")) is (ObjectLocked if said in LOCKS else StoreDenied)


URL = {"endpoint_url": "https://x"}


@pytest.mark.parametrize(
    ("raised", "kind"),
    [
        pytest.param(boto.NoCredentialsError(), StoreDenied, id="no keys"),
        pytest.param(boto.ProfileNotFound(profile="prod"), StoreDenied, id="no profile"),
        pytest.param(boto.EndpointConnectionError(**URL), StoreUnreachable, id="no connection"),
        pytest.param(boto.ConnectTimeoutError(**URL), StoreUnreachable, id="none in time"),
        pytest.param(boto.ReadTimeoutError(**URL), StoreUnreachable, id="silence"),
        pytest.param(boto.SSLError(**URL, error="EOF occurred"), StoreUnreachable, id="end in the handshake"),
        pytest.param(urllib3.exceptions.ProtocolError("Connection broken"), StoreUnreachable, id="broken"),
        pytest.param(http.client.RemoteDisconnected("closed"), StoreUnreachable, id="closed"),
        pytest.param(ConnectionResetError(104, "reset"), StoreUnreachable, id="reset"),
        pytest.param(boto.SSLError(**URL, error="CERTIFICATE_VERIFY_FAILED"), StoreMisconfigured, id="certificate"),
        pytest.param(
            ssl.SSLCertVerificationError("CERTIFICATE_VERIFY_FAILED"), StoreMisconfigured, id="the same unwrapped"
        ),
        pytest.param(boto.ParamValidationError(report="Invalid bucket name"), StoreMisconfigured, id="bucket's name"),
        pytest.param(
            botocore.parsers.ResponseParserError("Unable to parse response, <html>"), StoreMisconfigured, id="no S3"
        ),
        pytest.param(ValueError("Invalid endpoint: nowhere"), StoreMisconfigured, id="no endpoint"),
    ],
)
def test_errors_without_an_answer_become_the_right_kind(raised: Exception, kind: type[StoreError]) -> None:
    error = translated(raised)

    assert (type(error), error.retryable) == (kind, kind is StoreUnreachable)


SKEWED, ARCHIVED = "403 RequestTimeTooSkewed", "403 InvalidObjectState"


@pytest.mark.parametrize(
    ("raised", "message", "next_step"),
    [
        pytest.param(
            answer(SKEWED, {"Date": "Thu, 20 Aug 2026 03:00:00 GMT"}),
            "1020 s ahead of the store's",
            "timedatectl",
            id="ahead",
        ),
        pytest.param(
            answer(SKEWED, {"Date": "Thu, 20 Aug 2026 03:18:00 GMT"}),
            "60 s behind the store's",
            "timedatectl",
            id="behind",
        ),
        pytest.param(
            answer(SKEWED, {"Date": "yesterday"}),
            "differs too much from the store's clock",
            "timedatectl",
            id="no date",
        ),
        pytest.param(
            answer("301 PermanentRedirect", {"x-amz-bucket-region": "ap-1"}),
            "",
            "region: ap-1",
            id="region in a header",
        ),
        pytest.param(
            answer("400 AuthorizationHeaderMalformed 'x' is wrong; expecting 'ap-1'"),
            "",
            "region: ap-1",
            id="region in words",
        ),
        pytest.param(answer(ARCHIVED, StorageClass="GLACIER"), "", "--restore-request Days=7", id="archived"),
        pytest.param(answer(ARCHIVED, StorageClass="INTELLIGENT_TIERING"), "", "'{}'", id="tiering takes no days"),
        pytest.param(
            answer("412 PreconditionFailed"), "", "'v1/prod/it'\"'\"'s data'", id="a key is quoted for the shell"
        ),
        pytest.param(answer("400 Whatever <html>\n" + "x" * 10_000), "", "", id="page of a proxy"),
    ],
)
def test_what_an_answer_hides_is_told_in_one_short_line(raised: Exception, message: str, next_step: str) -> None:
    error = translated(raised, operation="get_object")

    assert message in error.message
    assert next_step in error.next_step
    assert "\n" not in error.message
    assert len(error.message) < 400


@pytest.mark.parametrize("said", ["404 404", "404 NoSuchTenant"])
def test_404_about_no_object_is_a_missing_bucket(said: str) -> None:
    error = translated(answer(said), operation="head_bucket", key="")

    assert type(error) is StoreMisconfigured
    assert "create-bucket" in error.next_step


def test_end_of_a_lock_is_told_where_the_store_tells_it() -> None:
    """Google Cloud Storage has it in an element beside the message."""
    details = "Object 'b/a' cannot be deleted or overwritten until 2026-09-30T17:04:50.584991-07:00"

    error = translated(answer("403 RetentionPolicyNotMet Not allowed.", Details=details), operation="delete_object")

    assert isinstance(error, ObjectLocked)
    assert error.until == datetime(2026, 10, 1, 0, 4, 50, 584991, tzinfo=UTC)
    assert "2026-10-01 00:04 UTC" in error.message
