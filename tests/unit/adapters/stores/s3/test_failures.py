"""Tests the translation of boto3 exceptions and S3 error responses into store errors with hints."""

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
from etcd_dr.config.stores.s3 import S3Section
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


def translate(error: Exception, *, operation: str = "put_object", key: str = "v1/prod/it's data") -> StoreError:
    return failures.translate_error(error, section=SECTION, operation=operation, key=key, now=NOW)


def client_error(
    status: int, code: str, message: str = "", *, headers: dict[str, str] | None = None, **elements: str
) -> boto.ClientError:
    response: dict[str, Any] = {
        "Error": {"Code": code, "Message": message, **elements},
        "ResponseMetadata": {"HTTPStatusCode": status, "HTTPHeaders": headers or {}, "RequestId": "r-1"},
    }
    return boto.ClientError(response, "PutObject")


def test_every_botocore_and_urllib3_exception_has_exactly_one_mapping() -> None:
    """If an upgrade adds an exception, add a mapping. urllib3 exceptions can escape while a body is read."""
    modules = (boto, urllib3.exceptions, botocore.parsers, http.client, ssl, builtins)
    classes = {error_type for module in modules[:2] for _, error_type in inspect.getmembers(module, inspect.isclass)}
    errors = {
        error_type
        for error_type in classes
        if issubclass(error_type, Exception) and not issubclass(error_type, Warning)
    }
    # BotoCoreError is the base class, ClientError is mapped by its code, and MessageDefect is from the email package.
    exempt = {boto.BotoCoreError, boto.ClientError, urllib3.exceptions.MessageDefect}

    assert {error_type for error_type in errors - exempt if find_exception_mapping(error_type) is None} == set()
    assert BY_CLASS.keys() - {name for module in modules for name in vars(module)} == set()
    assert len(BY_CODE) == sum(len(mapping.codes.split()) for mapping in ERROR_MAPPINGS)
    assert len(BY_CLASS) == sum(len(mapping.exception_names.split()) for mapping in ERROR_MAPPINGS)


@pytest.mark.parametrize("mapping", ERROR_MAPPINGS, ids=lambda mapping: mapping.message[:30])
def test_every_mapping_produces_a_complete_message_and_hint(mapping: S3ErrorMapping) -> None:
    if mapping.codes:
        code = mapping.codes.split()[0]
        exception = client_error(int(code) if code.isdigit() else 400, code)
    else:
        # Mappings match exceptions by class name.
        exception_type = type(mapping.exception_names.split()[0], (Exception,), {})
        exception = exception_type("cause")

    error = translate(exception)

    assert type(error) is mapping.error_type
    assert all(text and "{" not in text for text in (error.message, error.next_step))
    assert error.subject == "s3://backups/v1/prod/it's data"


@pytest.mark.parametrize(
    ("status", "code", "message", "error_type"),
    [
        (403, "AccessDenied", "", StoreDenied),
        (403, "InvalidAccessKeyId", "", StoreDenied),
        (403, "SignatureDoesNotMatch", "", StoreDenied),
        (400, "ExpiredToken", "", StoreDenied),
        (403, "403", "", StoreDenied),
        (400, "KMS.DisabledException", "", StoreDenied),
        (403, "AccessDenied", "not authorized to perform s3:PutObject on arn:aws:s3:::quota/x", StoreDenied),
        (404, "NoSuchBucket", "", StoreMisconfigured),
        (301, "PermanentRedirect", "", StoreMisconfigured),
        (400, "AuthorizationHeaderMalformed", "", StoreMisconfigured),
        (403, "RequestTimeTooSkewed", "", StoreMisconfigured),
        (501, "NotImplemented", "", StoreMisconfigured),
        (400, "InvalidStorageClass", "", StoreMisconfigured),
        (400, "EntityTooLarge", "", StoreMisconfigured),
        (400, "EntityTooLarge", "Your proposed upload exceeds the maximum allowed object size", StoreMisconfigured),
        pytest.param(
            400,
            "InvalidRequest",
            "Bucket is missing Object Lock Configuration",
            StoreMisconfigured,
            id="mentions a lock, but nothing is locked",
        ),
        # S3 defines no quota error, so stores differ. Reporting a missing permission would suggest the wrong fix.
        (403, "QuotaExceeded", "", StoreFull),
        (507, "507", "", StoreFull),
        (500, "InternalError", "write /data/x: no space left on device", StoreFull),
        pytest.param(
            403,
            "AccessDenied",
            "Forbidden: Bucket size quota is reached, maximum total size of objects: 9",
            StoreFull,
            id="Garage quota",
        ),
        pytest.param(
            403, "AccessDenied", "Cannot upload files, storage cap exceeded", StoreFull, id="Backblaze B2 quota"
        ),
        pytest.param(
            500, "InternalError", "The DiskSpace quota of bucket: backups exceeded", StoreFull, id="Ozone quota"
        ),
        (413, "EntityTooLarge", "This object would exceed the quota of its owner", StoreFull),
        (503, "SlowDown", "", StoreUnreachable),
        (500, "InternalError", "", StoreUnreachable),
        (200, "InternalError", "", StoreUnreachable),
        (599, "599", "", StoreUnreachable),
        (503, "SlowDown", "The request rate quota is exceeded", StoreUnreachable),
        (404, "NoSuchKey", "", ObjectMissing),
        (404, "404", "", ObjectMissing),
        (412, "PreconditionFailed", "", ObjectExists),
        (412, "412", "", ObjectExists),
        (403, "ObjectLocked", "", ObjectLocked),
        (403, "InvalidObjectState", "", StoreError),
        (400, "BadDigest", "", StoreError),
        (400, "XAmzContentSHA256Mismatch", "", StoreError),
        (418, "NeverHeardOfIt", "", StoreError),
    ],
)
def test_translates_an_error_response(status: int, code: str, message: str, error_type: type[StoreError]) -> None:
    """The error code takes precedence over the HTTP status."""
    error = translate(client_error(status, code, message))

    assert type(error) is error_type
    assert error.context["status"] == status
    assert error.context["code"] == code
    assert error.context["action"] == "s3:PutObject"


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        pytest.param(403, "AccessDenied", "Access Denied because object protected by object lock.", id="AWS"),
        pytest.param(403, "AccessDenied", "forbidden by object lock", id="Ceph"),
        pytest.param(400, "InvalidRequest", "Object is WORM protected and cannot be overwritten", id="MinIO"),
        pytest.param(
            403, "ObjectLockedByBucketPolicy", "The object is locked by the bucket policy.", id="Cloudflare R2"
        ),
        pytest.param(
            403,
            "RetentionPolicyNotMet",
            "Object overwrite or deletion is not allowed due to retention policy.",
            id="Google",
        ),
        (403, "ObjectUnderActiveHold", "Object overwrite or deletion is not allowed due to active hold on the object."),
        (403, "AccessDenied", "Object 'b/a' is under active Temporary hold and cannot be deleted"),
        (409, "SomethingElse", "The object is immutable."),
    ],
)
def test_recognizes_a_locked_object(status: int, code: str, message: str) -> None:
    """Retention relies on this error type to skip the object and continue."""
    error = translate(client_error(status, code, message), operation="delete_object")

    assert type(error) is ObjectLocked


@pytest.mark.parametrize(
    ("status", "code", "message"),
    [
        (403, "AccessDenied", "Access Denied"),
        (
            403,
            "AccessDenied",
            'x may not perform: s3:DeleteObjectVersion on resource: "arn:aws:s3:::locked-worm-b/retention/a"',
        ),
        (
            403,
            "AccessDenied",
            "User: arn:aws:iam::1:user/a is not authorized to perform: s3:BypassGovernanceRetention on x",
        ),
    ],
)
def test_does_not_mistake_a_missing_permission_for_a_lock(status: int, code: str, message: str) -> None:
    error = translate(client_error(status, code, message), operation="delete_object")

    assert type(error) is StoreDenied


URL = {"endpoint_url": "https://x"}


@pytest.mark.parametrize(
    ("exception", "error_type"),
    [
        pytest.param(boto.NoCredentialsError(), StoreDenied, id="no credentials"),
        pytest.param(boto.ProfileNotFound(profile="prod"), StoreDenied, id="no profile"),
        pytest.param(boto.EndpointConnectionError(**URL), StoreUnreachable, id="no connection"),
        pytest.param(boto.ConnectTimeoutError(**URL), StoreUnreachable, id="connect timeout"),
        pytest.param(boto.ReadTimeoutError(**URL), StoreUnreachable, id="read timeout"),
        pytest.param(boto.SSLError(**URL, error="EOF occurred"), StoreUnreachable, id="EOF during the TLS handshake"),
        pytest.param(urllib3.exceptions.ProtocolError("Connection broken"), StoreUnreachable, id="broken"),
        pytest.param(http.client.RemoteDisconnected("closed"), StoreUnreachable, id="closed"),
        pytest.param(ConnectionResetError(104, "reset"), StoreUnreachable, id="reset"),
        pytest.param(
            boto.SSLError(**URL, error="CERTIFICATE_VERIFY_FAILED"), StoreMisconfigured, id="untrusted certificate"
        ),
        pytest.param(
            ssl.SSLCertVerificationError("CERTIFICATE_VERIFY_FAILED"),
            StoreMisconfigured,
            id="untrusted certificate, raised by ssl",
        ),
        pytest.param(
            boto.ParamValidationError(report="Invalid bucket name"), StoreMisconfigured, id="invalid bucket name"
        ),
        pytest.param(
            botocore.parsers.ResponseParserError("Unable to parse response, <html>"),
            StoreMisconfigured,
            id="not an S3 server",
        ),
        pytest.param(ValueError("Invalid endpoint: nowhere"), StoreMisconfigured, id="invalid endpoint"),
    ],
)
def test_translates_a_client_side_exception(exception: Exception, error_type: type[StoreError]) -> None:
    error = translate(exception)

    assert type(error) is error_type
    assert error.retryable is (error_type is StoreUnreachable)


@pytest.mark.parametrize(
    ("exception", "message", "next_step"),
    [
        pytest.param(
            client_error(403, "RequestTimeTooSkewed", headers={"Date": "Thu, 20 Aug 2026 03:00:00 GMT"}),
            "1020 s ahead of the store's",
            "timedatectl",
            id="local clock is fast",
        ),
        pytest.param(
            client_error(403, "RequestTimeTooSkewed", headers={"Date": "Thu, 20 Aug 2026 03:18:00 GMT"}),
            "60 s behind the store's",
            "timedatectl",
            id="local clock is slow",
        ),
        pytest.param(
            client_error(403, "RequestTimeTooSkewed", headers={"Date": "yesterday"}),
            "differs too much from the store's clock",
            "timedatectl",
            id="invalid Date header",
        ),
        pytest.param(
            client_error(301, "PermanentRedirect", headers={"x-amz-bucket-region": "ap-1"}),
            "",
            "region: ap-1",
            id="region in a header",
        ),
        pytest.param(
            client_error(400, "AuthorizationHeaderMalformed", "'x' is wrong; expecting 'ap-1'"),
            "",
            "region: ap-1",
            id="region in the message",
        ),
        pytest.param(
            client_error(403, "InvalidObjectState", StorageClass="GLACIER"),
            "",
            "--restore-request Days=7",
            id="archived",
        ),
        pytest.param(
            client_error(403, "InvalidObjectState", StorageClass="INTELLIGENT_TIERING"),
            "",
            "'{}'",
            id="Intelligent-Tiering restore has no Days parameter",
        ),
        pytest.param(
            client_error(412, "PreconditionFailed"), "", "'v1/prod/it'\"'\"'s data'", id="a key is quoted for the shell"
        ),
        pytest.param(
            client_error(400, "Whatever", "<html>\n" + "x" * 10_000), "", "", id="long error page from a proxy"
        ),
    ],
)
def test_extracts_response_details_into_a_short_message_and_hint(
    exception: Exception, message: str, next_step: str
) -> None:
    error = translate(exception, operation="get_object")

    assert message in error.message
    assert next_step in error.next_step
    assert "\n" not in error.message
    assert len(error.message) < 400


@pytest.mark.parametrize("code", ["404", "NoSuchTenant"])
def test_404_for_a_bucket_operation_means_that_the_bucket_is_missing(code: str) -> None:
    error = translate(client_error(404, code), operation="head_bucket", key="")

    assert type(error) is StoreMisconfigured
    assert "create-bucket" in error.next_step


def test_reports_the_lock_expiry_from_the_response() -> None:
    """Google Cloud Storage returns the expiry time in a Details element."""
    details = "Object 'b/a' cannot be deleted or overwritten until 2026-09-30T17:04:50.584991-07:00"

    error = translate(
        client_error(403, "RetentionPolicyNotMet", "Not allowed.", Details=details), operation="delete_object"
    )

    assert isinstance(error, ObjectLocked)
    assert error.until == datetime(2026, 10, 1, 0, 4, 50, 584991, tzinfo=UTC)
    assert "2026-10-01 00:04 UTC" in error.message
