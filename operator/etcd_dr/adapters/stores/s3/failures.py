"""Translate S3 error responses and botocore exceptions to store errors with troubleshooting hints.

A response is classified by its S3 error code, or by its HTTP status if the code is not recognized. The hints suggest
AWS CLI commands, so that users can check the store independently of etcd-dr.
"""

from __future__ import annotations

import codecs
import os
import re
import shlex
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from http.client import HTTPException
from pathlib import Path
from urllib.parse import urlsplit

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConfigParseError,
    EndpointConnectionError,
    ProxyConnectionError,
    ResponseStreamingError,
)
from botocore.parsers import ResponseParserError
from urllib3.exceptions import HTTPError

from etcd_dr.adapters.network_errors import describe_network_error
from etcd_dr.adapters.stores.proxy_failures import find_proxy_failure
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.timestamps import format_rfc3339_exact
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
from etcd_dr.hints import ROOT_SHELL, ShellCommand, hint

LIBRARY_ERRORS = (ClientError, BotoCoreError, ResponseParserError, HTTPError, HTTPException, OSError, ValueError)
"""Exceptions that a boto3 call can raise. botocore raises ValueError for an invalid endpoint URL."""
_TLS_NETWORK_MESSAGES = ("EOF occurred", "timed out")
"""Message fragments that show that a TLS error was caused by a network failure.

The message must be checked because certificate errors use the same exception class.
"""
_TUNNEL_REJECTED = "Tunnel connection failed: 40"
_LOCK_KEYWORDS = re.compile(r"object lock|\bworm\b|retention|legal hold|\blocked\b|\bimmutable\b", re.IGNORECASE)
_RESOURCE_NAMES = re.compile(r"arn:\S+|\w+:\w+|'[^']*'|\"[^\"]*\"|\S*/\S*")
"""Matches resource and permission names in an error message.

These names are ignored when deciding whether the error is about an object lock, because a name such as
`arn:aws:s3:::locked-backups` would cause a false match.
"""
_LOCKED_UNTIL = re.compile(r"until (\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d))")
"""Matches the expiry time of an object lock in an error response.

Google Cloud Storage reports this time in a separate `Details` element.
"""
_REGION = re.compile(r"expecting '([a-z0-9-]+)'")
_MAX_REASON_LENGTH = 300
CONNECT_ERROR_NAMES = frozenset({EndpointConnectionError.__name__, ProxyConnectionError.__name__})
"""Names of the exceptions for a refused connection or a failed DNS lookup."""
S3ErrorContext = dict[str, str | int]
_CREATE_OPERATIONS = {"put_object", "create_multipart_upload"}
_ENCRYPTION_REQUIRED_HINT = (
    "If the permission is already granted, the bucket may require an encryption header. Set `sse: AES256` or `sse: "
    "aws:kms` (sse=AES256 in a store URL)."
)
_SSE_C_BLOCKED_HINT = (
    "If the permission is already granted, the bucket blocks customer-provided keys (SSE-C). This has been the AWS "
    "default since April 2026. Set `sse: AES256` instead (sse=AES256 in a store URL), or allow SSE-C in the "
    "bucket's BlockedEncryptionTypes setting. See `etcd-dr docs configure-a-store/enable-server-side-encryption`."
)
_BUCKET_IN_ENDPOINT_HINT = (
    "If the endpoint includes the bucket name, set `endpoint: {server}` instead (endpoint={server} in a store URL)."
)
_BUCKET_IN_HOST_HINT = (
    "With `path_style: false`, the bucket name is prepended to the hostname. Remove that setting if the store does "
    "not support virtual-hosted-style URLs."
)


@dataclass(frozen=True, slots=True)
class S3ErrorMapping:
    """Maps a group of S3 failures to an error type, a message template and a hint template.

    `codes` (S3 codes or HTTP statuses) and `exception_names` are whitespace-separated lists.
    """

    error_type: type[StoreError]
    message: str
    next_step: str
    codes: str = ""
    exception_names: str = ""


ERROR_MAPPINGS = (
    S3ErrorMapping(
        StoreDenied,
        "access denied for {action} ({reason})",
        hint(
            "Allow {action} on s3://{bucket}/{key} for these credentials. For a minimal policy, see `etcd-dr docs "
            "security/rights-in-the-bucket`.",
            "Without s3:ListBucket, S3 also returns this error for objects that do not exist.",
        ),
        """AccessDenied AllAccessDisabled AccountProblem AccessForbidden Forbidden UnauthorizedAccess InvalidPayer
        NotSignedUp MissingSecurityHeader CrossLocationLoggingProhibited InvalidSecurity 401 403""",
    ),
    S3ErrorMapping(
        StoreDenied,
        "missing or invalid S3 credentials ({reason})",
        hint(
            "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. sudo drops them, so on a node, set them in a root shell "
            f"(`{ROOT_SHELL.text}`). Alternatively, set credentials_file, or access_key_file and secret_key_file, in "
            "the configuration or the store URL.",
            "The credentials must be valid for {endpoint}. The secret key must not end with whitespace. In "
            "~/.aws/credentials, a comment after a value becomes part of the value.",
            "To see which credentials are in use, run:",
            ShellCommand("aws configure list"),
        ),
        """InvalidAccessKeyId InvalidClientTokenId UnrecognizedClientException NoSuchUser SignatureDoesNotMatch
        AuthorizationQueryParametersError ExpiredToken ExpiredTokenException InvalidToken
        TokenRefreshRequired RequestExpired""",
        """NoCredentialsError PartialCredentialsError CredentialRetrievalError ProfileNotFound MetadataRetrievalError
        NoAuthTokenError TokenRetrievalError UnknownCredentialError SSOError LoginError RefreshWithMFAUnsupportedError
        UnknownTokenProviderError""",
    ),
    S3ErrorMapping(
        StoreDenied,
        "the store's key management service (KMS) rejected the request ({reason})",
        hint(
            "Allow kms:GenerateDataKey and kms:Decrypt on the KMS key for these credentials, and check that the key "
            "is enabled:",
            ShellCommand("aws kms describe-key --key-id KEY-ID"),
        ),
        """KMS.DisabledException KMS.NotFoundException KMS.AccessDeniedException KMS.InvalidStateException
        KMS.KMSInvalidStateException KMSDisabled KMSNotConfigured""",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the bucket does not exist ({reason})",
        hint(
            "Check the bucket name and the endpoint, or create the bucket:",
            ShellCommand("aws s3api create-bucket --bucket {bucket}{for_endpoint}"),
        ),
        "NoSuchBucket",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the bucket is not in {region} ({reason})",
        hint(
            "Set `region: {right_region}` for this store (region={right_region} in a store URL). To look up the "
            "bucket's region, run:",
            ShellCommand("aws s3api get-bucket-location --bucket {bucket}{for_endpoint}"),
        ),
        """PermanentRedirect TemporaryRedirect Redirect AuthorizationHeaderMalformed IllegalLocationConstraintException
        InvalidRegionName 301 307 308""",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the store requires virtual-hosted-style URLs ({reason})",
        "Set `path_style: false` for this store (path_style=false in a store URL).",
        "SecondLevelDomainForbidden PathStyleDomainForbidden VirtualHostDomainRequired InvalidPathAccess",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the store does not support this checksum algorithm ({reason})",
        "Set `checksums: md5` for this store (checksums=md5 in a store URL). If the store also rejects MD5, set "
        "`checksums: none`.",
        "UnsupportedChecksum",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "a proxy in front of the store rejected the request body as too large ({reason})",
        hint(
            "Increase the proxy's body size limit to {body_limit} MB. For nginx, set client_max_body_size. For "
            "ingress-nginx, set the annotation nginx.ingress.kubernetes.io/proxy-body-size.",
        ),
        "413",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the proxy refused to forward the request ({reason})",
        hint(
            "If the store is on your own network, add it to NO_PROXY (for example, s3.example, .example or "
            "10.0.0.0/8). Otherwise, allow {endpoint} on the proxy.",
            "If the proxy requires authentication, set HTTPS_PROXY to a URL such as http://user:password@proxy:3128.",
        ),
        "407",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "clock skew: {clock} ({reason})",
        hint(
            "Correct the clock on this machine or on the store. To check time synchronization, run:",
            ShellCommand("timedatectl"),
        ),
        "RequestTimeTooSkewed",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "invalid or unsupported setting for this store ({reason})",
        hint(
            "Correct the setting in the store configuration or the AWS_* environment variables. Disable any feature "
            "that the store does not support (encryption, Object Lock, storage class, tags or checksums).",
            "If the store or a proxy rejected the part size, adjust part_size_bytes (for example, "
            "part_size_bytes=5242880 in a store URL).",
            "For the requirements of each setting, see `etcd-dr docs configure-a-store`.",
        ),
        """NotImplemented MethodNotAllowed InvalidStorageClass InvalidEncryptionAlgorithmError InvalidRequest
        InvalidArgument InvalidTag InvalidBucketState ObjectLockConfigurationNotFoundError InvalidDigest
        UnsupportedOperation NoSuchObjectLockConfiguration InvalidRetentionPeriod OperationNotSupported
        InvalidBucketName InvalidURI KeyTooLongError InvalidObjectName EntityTooLarge EntityTooSmall
        MaxMessageLengthExceeded MissingContentLength 405 411 501""",
        """BaseEndpointResolverError EndpointProviderError InvalidConfigError ConfigNotFound
        InvalidDNSNameError InvalidHostLabelError InvalidDefaultsMode InvalidEndpointConfigurationError
        InvalidIMDSEndpointError InvalidIMDSEndpointModeError InvalidProxiesConfigError InvalidRetryConfigurationError
        InvalidChecksumConfigError InvalidS3AddressingStyleError InvalidS3UsEast1RegionalEndpointConfigError
        InvalidSTSRegionalEndpointsConfigError InvalidEndpointDiscoveryConfigurationError ParamValidationError
        ValidationError ServiceNotInRegionError UnknownRegionError UnsupportedOutpostResourceError
        UnsupportedS3AccesspointConfigurationError UnsupportedS3ArnError UnsupportedS3ConfigurationError
        UnsupportedS3ControlArnError UnsupportedS3ControlConfigurationError UnknownSignatureVersionError
        UnsupportedSignatureVersionError UnknownServiceStyle InvalidExpressionError LocationValueError ValueError""",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "cannot read an AWS configuration file: {reason}",
        "{file_hint}",
        "",
        "ConfigParseError",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "cannot use the S3 endpoint: {reason}",
        hint(
            "Check the scheme (http:// or https://) and the port of {endpoint}. The URL must point to the S3 API, "
            "not to a proxy or a web console.",
            "If the store uses a private CA that this machine does not trust, set ca_file to its CA bundle "
            "(ca_file=/PATH in a store URL). To test the endpoint, run:",
            ShellCommand("curl -sv {endpoint} -o /dev/null"),
        ),
        "302",
        "SSLError ResponseParserError EventStreamError",
    ),
    S3ErrorMapping(
        StoreMisconfigured,
        "the store rejected {request} and returned no error details ({reason})",
        hint(
            "Check for an incorrect SSE-C key, expired temporary credentials, or an http:// endpoint on a TLS port. "
            "For more details, try the AWS CLI:",
            ShellCommand("aws s3api head-bucket --bucket {bucket}{for_endpoint}"),
        ),
        "400",
    ),
    S3ErrorMapping(
        StoreFull,
        "the store is full or its quota is exceeded ({reason})",
        "Increase the quota of the bucket or its owner, or free storage space.",
        """QuotaExceeded QuotaExceededException InsufficientStorage InsufficientCapacity XMinioStorageFull
        XMinioAdminBucketQuotaExceeded StorageQuotaExceeded StorageLimitExceeded ObjectQuotaExceeded TooManyBuckets
        StorageFull NoSpaceLeft ServiceQuotaExceededException 507""",
    ),
    S3ErrorMapping(
        ObjectMissing,
        "the object does not exist",
        hint("List the existing objects:", ShellCommand("aws s3 ls s3://{bucket}/{key}{for_endpoint}")),
        "NoSuchKey NoSuchVersion 404",
    ),
    S3ErrorMapping(
        ObjectExists,
        "the object already exists and was not overwritten",
        hint(
            "Find out which client wrote the object. To show its metadata, run:",
            ShellCommand("aws s3api head-object --bucket {bucket} --key {key}{for_endpoint}"),
        ),
        "PreconditionFailed 412",
    ),
    S3ErrorMapping(
        ObjectLocked,
        "the object is protected by Object Lock ({reason})",
        hint(
            "Wait for the retention period to expire. To show the retention period, run:",
            ShellCommand("aws s3api get-object-retention --bucket {bucket} --key {key}{for_endpoint}"),
            "To let etcd-dr read the lock status, grant s3:GetObjectRetention and s3:GetObjectLegalHold.",
        ),
        "ObjectLocked WORMProtected ObjectUnderRetention XMinioObjectLocked",
    ),
    S3ErrorMapping(
        ObjectLocked,
        "the object is protected by a bucket lock rule ({reason})",
        hint(
            "Wait until the rule no longer applies to the object. To list the lock rules, run:",
            ShellCommand("npx wrangler r2 bucket lock list {bucket}"),
        ),
        "ObjectLockedByBucketPolicy",
    ),
    S3ErrorMapping(
        ObjectLocked,
        "the object is protected by a retention policy or a hold ({reason})",
        hint(
            "Wait for the retention period to expire, or release the hold if you are authorized to do so. To show "
            "the retention period and holds, run:",
            ShellCommand("gcloud storage objects describe gs://{bucket}/{key}"),
        ),
        "RetentionPolicyNotMet retentionPolicyNotMet ObjectUnderActiveHold objectUnderActiveHold",
    ),
    S3ErrorMapping(
        StoreError,
        "the object is in an archive storage tier and must be restored before it can be read ({reason})",
        hint(
            "Restore the object from the archive tier. This can take minutes to hours:",
            ShellCommand(
                "aws s3api restore-object --bucket {bucket} --key {key} --restore-request "
                "{restore_request}{for_endpoint}"
            ),
        ),
        "InvalidObjectState RestoreAlreadyInProgress ObjectNotInActiveTierError",
    ),
    S3ErrorMapping(
        StoreError,
        "data was lost or corrupted in transit ({reason})",
        hint(
            "Try again. If the error recurs, check whether a lifecycle rule aborts multipart uploads too early, and "
            "check the store's logs for lost parts.",
            "Try from another node to rule out network, proxy or memory problems.",
        ),
        """NoSuchUpload InvalidPart InvalidPartOrder BadDigest IncompleteBody XAmzContentChecksumMismatch
        XAmzContentSHA256Mismatch""",
        "ChecksumError FlexibleChecksumError",
    ),
    S3ErrorMapping(
        StoreUnreachable,
        "the store is temporarily unable to handle {request} ({reason})",
        hint(
            "The request failed after several retries. Check the store's logs or status page.",
            "If the store is throttling requests, reduce upload_threads (upload_threads=1 in a store URL), and "
            "check which other clients use this bucket.",
        ),
        """InternalError ServiceUnavailable RequestTimeout RequestTimeoutException ConditionalRequestConflict
        OperationAborted SlowDown Throttling ThrottlingException ThrottledException RequestThrottled TooManyRequests
        TooManyRequestsException BandwidthLimitExceeded RequestLimitExceeded RequestThrottledException 408 409 429""",
        "CapacityNotAvailableError",
    ),
    S3ErrorMapping(
        StoreUnreachable,
        "the connection to the store failed or timed out: {reason}",
        hint(
            "Check the hostname, port, scheme (http or https), firewall and proxy settings (HTTPS_PROXY, NO_PROXY). "
            "To test the connection, run:",
            ShellCommand("curl -sv -m 20 {endpoint} -o /dev/null"),
            "If the store responds slowly, increase call_timeout and read_timeout (call_timeout=2m&read_timeout=2m "
            "in a store URL).",
        ),
        "",
        """EndpointConnectionError ConnectTimeoutError ProxyConnectionError ConnectionError ConnectionClosedError
        ResponseStreamingError IncompleteReadError HTTPClientError ReadTimeoutError TimeoutError ProtocolError
        NewConnectionError ProxyError HTTPError HTTPException SSLZeroReturnError SSLEOFError OSError""",
    ),
    S3ErrorMapping(
        StoreError,
        "{request} failed: {reason}",
        hint(
            "Test the bucket with the AWS CLI (add --debug for details):",
            ShellCommand("aws s3api head-bucket --bucket {bucket}{for_endpoint}"),
            "If that works, report a bug and include the output of this command:",
            ShellCommand("etcd-dr version"),
        ),
        "",
        """MissingDependencyException MD5UnavailableError DataNotFoundError ApiVersionNotFoundError
        AwsChunkedWrapperError MissingParametersError UndefinedModelAttributeError OperationNotPageableError
        PaginationError UnknownClientMethodError UnseekableStreamError UnsupportedServiceProtocolsError
        StubResponseError WaiterConfigError WaiterError""",
    ),
)
"""All error mappings. The last entry is also the fallback for unknown errors."""

BY_CODE = {code: mapping for mapping in ERROR_MAPPINGS for code in mapping.codes.split()}
BY_CLASS = {name: mapping for mapping in ERROR_MAPPINGS for name in mapping.exception_names.split()}


_IAM_ACTIONS = {
    "head_object": "s3:GetObject",
    "get_object": "s3:GetObject",
    "head_bucket": "s3:ListBucket",
    "put_object": "s3:PutObject",
    "create_multipart_upload": "s3:PutObject",
    "upload_part": "s3:PutObject",
    "complete_multipart_upload": "s3:PutObject",
    "abort_multipart_upload": "s3:AbortMultipartUpload",
    "list_objects_v2": "s3:ListBucket",
    "list_object_versions": "s3:ListBucketVersions",
    "list_multipart_uploads": "s3:ListBucketMultipartUploads",
    "delete_object": "s3:DeleteObject",
    "get_object_lock_configuration": "s3:GetBucketObjectLockConfiguration",
    "get_bucket_versioning": "s3:GetBucketVersioning",
    "get_bucket_lifecycle_configuration": "s3:GetLifecycleConfiguration",
}
_MESSAGE_PATTERNS = (
    (re.compile(r"virtual[- ]?(host|style)", re.IGNORECASE), "SecondLevelDomainForbidden"),
    (
        re.compile(r"(unsupported|not implemented|not supported|unknown).*x-amz-(sdk-)?checksum", re.IGNORECASE),
        "UnsupportedChecksum",
    ),
    (re.compile(r"WORM[- ]protected|(protected|forbidden) by object lock", re.IGNORECASE), "ObjectLocked"),
    (
        re.compile(r"is under active [\w-]+ hold|is subject to .*retention policy", re.IGNORECASE),
        "RetentionPolicyNotMet",
    ),
    (
        re.compile(
            r"^(?!.*\b(rate|requests|bandwidth|transactions?)\b).*(quota\b.*(reached|exceed)|(exceed|reached).*quota)"
            r"|storage cap exceeded|no space left|\b(disk|storage|drive) (is )?full\b",
            re.IGNORECASE,
        ),
        "QuotaExceeded",
    ),
)
"""Message patterns that identify errors without a standard S3 error code.

Each pattern is paired with the equivalent code in `ERROR_MAPPINGS`.
"""


def translate_error(error: BaseException, *, section: S3Section, operation: str, key: str, now: datetime) -> StoreError:
    if failure := find_proxy_failure(error):
        translated = failure.to_store_error(f"s3://{section.bucket}/{key}")
        translated.context = {**translated.context, "error": ProxyConnectionError.__name__}
        return translated
    action = _IAM_ACTIONS.get(operation, "")
    placeholders = {
        "action": action or "the request",
        "request": f"the {operation.title().replace('_', '')} request" if action else "the S3 request",
        "bucket": section.bucket,
        "key": shlex.quote(key) if key else "",
        "endpoint": section.endpoint
        or os.environ.get("AWS_ENDPOINT_URL_S3")
        or os.environ.get("AWS_ENDPOINT_URL")
        or "https://s3.amazonaws.com",
        "for_endpoint": f" --endpoint-url {section.endpoint}" if section.endpoint else "",
        "restore_request": "Days=7",  # overridden for Intelligent-Tiering, which does not accept Days
        "region": section.region or "the configured region",
        "server": _base_endpoint(section) or "",
        "right_region": "REGION",
        "file_hint": (
            "Correct the file. It must consist of section headers such as [default] and lines such as "
            "`aws_access_key_id = …`."
        ),
        "clock": "this machine's clock differs too much from the store's clock",
        "body_limit": str(2 * section.part_size_bytes // 1_000_000),
    }
    if isinstance(error, ClientError):
        mapping, overrides, context = _classify_response(error, operation=operation, is_bucket_request=not key, now=now)
    else:
        mapping, overrides, context = _classify_exception(error)
    placeholders |= overrides
    next_step = hint(mapping.next_step, _configuration_hint(mapping, section=section, operation=operation))
    return mapping.error_type(
        mapping.message.format_map(placeholders),
        subject=f"s3://{section.bucket}/{key}",
        next_step=next_step.format_map(placeholders),
        context={name: value for name, value in {"action": action, **context}.items() if value},
    )


def _configuration_hint(mapping: S3ErrorMapping, *, section: S3Section, operation: str) -> str:
    if mapping is BY_CODE["AccessDenied"] and operation in _CREATE_OPERATIONS and section.sse in (None, "customer"):
        return _ENCRYPTION_REQUIRED_HINT if section.sse is None else _SSE_C_BLOCKED_HINT
    if mapping is BY_CODE["NoSuchBucket"] and _base_endpoint(section) != section.endpoint:
        return _BUCKET_IN_ENDPOINT_HINT
    is_host_error = mapping in (BY_CLASS["SSLError"], BY_CLASS["ConnectionError"])
    return _BUCKET_IN_HOST_HINT if is_host_error and section.endpoint and not section.uses_path_style else ""


def _base_endpoint(section: S3Section) -> str | None:
    scheme, separator, address = (section.endpoint or "").partition("://")
    return scheme + separator + address.partition("/")[0].removeprefix(f"{section.bucket}.") or None


def _classify_response(
    error: ClientError, *, operation: str, is_bucket_request: bool, now: datetime
) -> tuple[S3ErrorMapping, dict[str, str], S3ErrorContext]:
    details = error.response.get("Error", {})
    meta = error.response.get("ResponseMetadata", {})
    headers = {str(name).lower(): str(value) for name, value in (meta.get("HTTPHeaders") or {}).items()}
    code = str(details.get("Code", ""))
    status = int(meta.get("HTTPStatusCode") or 0)
    message = _shorten_to_one_line(details.get("Message") or "")
    reason = code if code and not code.isdigit() else f"HTTP status {status}"
    region_match = _REGION.search(message)  # AuthorizationHeaderMalformed has the region only in its message
    expected_region = region_match[1] if region_match else None
    reason = f"{reason}: {message}" if message and message != code else reason
    placeholders = {
        "reason": reason,
        "restore_request": "'{}'" if details.get("StorageClass") == "INTELLIGENT_TIERING" else "",
        "clock": _describe_clock_skew(headers.get("date"), now=now),
        "right_region": headers.get("x-amz-bucket-region") or details.get("Region") or expected_region,
    }
    context: S3ErrorContext = {"code": code, "status": status, "request_id": str(meta.get("RequestId", ""))}
    code = next(
        (equivalent_code for pattern, equivalent_code in _MESSAGE_PATTERNS if pattern.search(f"{code} {message}")), code
    )
    if code not in BY_CODE or code.isdigit():  # botocore uses the status as the code for HEAD
        code = str(status)
    if status == 404 and is_bucket_request and code in ("404", "NoSuchKey"):
        code = "NoSuchBucket"
    mapping = BY_CODE.get(code, BY_CODE["InternalError"] if status >= 500 else ERROR_MAPPINGS[-1])
    if operation == "delete_object" and status < 500 and _LOCK_KEYWORDS.search(_RESOURCE_NAMES.sub("", message)):
        mapping = mapping if mapping.error_type is ObjectLocked else BY_CODE["ObjectLocked"]
    if mapping.error_type is ObjectLocked and (
        until := _LOCKED_UNTIL.search(f"{message} {details.get('Details', '')}")
    ):
        expires_at = datetime.fromisoformat(until[1])
        context["locked_until"] = format_rfc3339_exact(expires_at)
        placeholders["reason"] = f"{reason}; the lock expires at {expires_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
    return mapping, {name: str(value) for name, value in placeholders.items() if value}, context


def _classify_exception(error: BaseException) -> tuple[S3ErrorMapping, dict[str, str], S3ErrorContext]:
    name = type(error).__name__
    reason = _shorten_to_one_line(error) or name
    if isinstance(error, ResponseStreamingError | HTTPError):  # the default message quotes urllib3
        reason = _shorten_to_one_line(describe_network_error(error) or reason)
    if isinstance(error, ProxyConnectionError):  # the default message omits the proxy's response
        reason = _shorten_to_one_line(f"{error}, {error.kwargs['error']}")
    if isinstance(error, EndpointConnectionError):  # the default message has the full URL but no cause
        url = urlsplit(error.kwargs["endpoint_url"])
        cause = getattr(error.kwargs.get("error"), "__cause__", None)
        if os_message := getattr(cause, "strerror", None):
            reason = f"{url.scheme}://{url.netloc}: {os_message}"
    mapping = find_exception_mapping(type(error)) or ERROR_MAPPINGS[-1]
    placeholders: dict[str, str] = {}
    if isinstance(error, ConfigParseError):
        reason, placeholders = _diagnose_config_file(Path(error.kwargs["path"]), reason)
    if "SSL" in name and any(fragment in reason for fragment in _TLS_NETWORK_MESSAGES):
        mapping = BY_CLASS["ConnectionError"]
    if _TUNNEL_REJECTED in reason:
        mapping = BY_CODE["407"]
    return mapping, {"reason": reason, **placeholders}, {"error": name}


def _diagnose_config_file(path: Path, reason: str) -> tuple[str, dict[str, str]]:
    file = shlex.quote(str(path))
    try:
        with path.open("rb") as stream:
            head = stream.read(3)
    except OSError:
        return reason, {}
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        original = f"{file}.utf16"
        command = f"(set -C; umask 077; mv -n {file} {original} && iconv -f UTF-16 -t UTF-8 {original} > {file})"
        return f"{path} is encoded as UTF-16 (the PowerShell default) instead of UTF-8", {
            "file_hint": hint("Convert the file to UTF-8:", ShellCommand(command))
        }
    if head == codecs.BOM_UTF8:
        return f"{path} starts with a byte order mark", {
            "file_hint": hint("Remove the byte order mark:", ShellCommand(rf"sed -i '1s/^\xef\xbb\xbf//' {file}"))
        }
    return reason, {}


def find_exception_mapping(exception_type: type[BaseException]) -> S3ErrorMapping | None:
    return next((BY_CLASS[base.__name__] for base in exception_type.__mro__ if base.__name__ in BY_CLASS), None)


def _shorten_to_one_line(text: object) -> str:
    return " ".join(str(text).split())[:_MAX_REASON_LENGTH]


def _describe_clock_skew(date: str | None, *, now: datetime) -> str | None:
    try:
        seconds = (now - parsedate_to_datetime(date or "")).total_seconds()
    except (TypeError, ValueError):
        return None
    if seconds > 0:
        return f"this machine's clock is {seconds:.0f} s ahead of the store's clock"
    return f"this machine's clock is {abs(seconds):.0f} s behind the store's clock"
