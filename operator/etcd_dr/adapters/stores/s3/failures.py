"""What the answers of S3 stores and the errors of botocore mean: one table, with what to do next.

- An answer is known by its S3 error code, else by its HTTP status; anything else by the class that was raised. A test
  walks all classes of botocore and urllib3 and fails when one is only known as the root, so that an upgrade which
  brings a new kind of error is noticed.
- Commands use the stock `aws` client, because it is the second opinion one wants at that moment.
- A class that is not in the table is taken for its closest known ancestor.
- What the store said stays in the message, and its code, status and request id in the context.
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
)
from botocore.parsers import ResponseParserError
from urllib3.exceptions import HTTPError

from etcd_dr.config.stores import S3Section
from etcd_dr.domain.documents import exact_time_document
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

LIBRARY_ERRORS = (ClientError, BotoCoreError, ResponseParserError, HTTPError, HTTPException, OSError, ValueError)
"""What a call of the client may raise. ValueError: what botocore raises for an endpoint that is no URL."""
_BROKEN_LINE = ("EOF occurred", "timed out")
"""OpenSSL has one class for everything; only its words tell a broken line from a server that cannot be trusted."""
_REFUSED_TUNNEL = "Tunnel connection failed: 40"
"""What http.client says of a proxy that answers CONNECT with 403 or 407."""
_WORDS_OF_A_LOCK = re.compile(r"object lock|\bworm\b|retention|legal hold|\blocked\b|\bimmutable\b", re.IGNORECASE)
"""What a refusal to delete says of a lock in words that are not known."""
_NAMES = re.compile(r"arn:\S+|\w+:\w+|'[^']*'|\"[^\"]*\"|\S*/\S*")
"""Buckets, objects and rights in a message: `arn:aws:s3:::locked-backups/a` says nothing of a lock."""
_LOCKED_UNTIL = re.compile(r"until (\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d))")
"""Google Cloud Storage says it in an element of its own, `Details`."""
_REGION = re.compile(r"expecting '([a-z0-9-]+)'")
_LONGEST_REASON = 300
NOTHING_MET = frozenset({EndpointConnectionError.__name__, ProxyConnectionError.__name__})
"""What `error` is in the context where a port refused, or a name was not known (botocore/httpsession.py, send)."""
Facts = dict[str, str | int]
_CREATES = {"put_object", "create_multipart_upload"}
_ENCRYPTION_DEMANDED = " Where the right is there, the bucket may demand an encryption header: set sse: AES256, or sse: aws:kms; in a URL: sse=AES256"
_SSE_C_BLOCKED = (
    " Where the right is there, the bucket blocks encryption with keys of its users, as AWS does by default since April 2026: set "
    "sse: AES256 instead (in a URL: sse=AES256), or allow it with the bucket's BlockedEncryptionTypes (etcd-dr docs stores/encryption-at-rest)."
)
_NAME_IN_ENDPOINT = ". If the endpoint was copied with the bucket in it, write that of the server alone: endpoint: {server}; in a URL: endpoint={server}"
_NAME_IN_HOST = " The bucket's name is put before the host because of path_style: false; leave that out if the store has no such name."


@dataclass(frozen=True, slots=True)
class Meaning:
    """`answers` are error codes and statuses of a store, `raised` names of classes.

    Placeholders: {reason} what the other side said, {action} the IAM action, {bucket}, {key}, {endpoint},
    {for_endpoint} as options of the aws command, {restore_request} how the tier is asked, {region} ours and
    {right_region} the bucket's, {clock} how far clocks differ.
    """

    kind: type[StoreError]
    message: str
    next_step: str
    answers: str = ""
    raised: str = ""


MEANINGS = (
    Meaning(
        StoreDenied,
        "refused: {reason}",
        "Allow {action} on s3://{bucket}/{key} for these credentials (the least policy: etcd-dr docs security/rights-in-the-bucket). Where "
        "s3:ListBucket is missing, S3 also answers so for objects that do not exist.",
        """AccessDenied AllAccessDisabled AccountProblem AccessForbidden Forbidden UnauthorizedAccess InvalidPayer
        NotSignedUp MissingSecurityHeader CrossLocationLoggingProhibited InvalidSecurity 401 403""",
    ),
    Meaning(
        StoreDenied,
        "no valid credentials: {reason}",
        "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (sudo drops them unless you add -E). In the configuration or "
        "the URL, use credentials_file, or access_key_file and secret_key_file. The credentials must be valid for "
        "{endpoint}, and the secret key must not end with whitespace. In ~/.aws/credentials, a comment after a "
        "value becomes part of the value. To see which ones are in use, run: aws configure list",
        """InvalidAccessKeyId InvalidClientTokenId UnrecognizedClientException NoSuchUser SignatureDoesNotMatch
        AuthorizationQueryParametersError ExpiredToken ExpiredTokenException InvalidToken
        TokenRefreshRequired RequestExpired""",
        """NoCredentialsError PartialCredentialsError CredentialRetrievalError ProfileNotFound MetadataRetrievalError
        NoAuthTokenError TokenRetrievalError UnknownCredentialError SSOError LoginError RefreshWithMFAUnsupportedError
        UnknownTokenProviderError""",
    ),
    Meaning(
        StoreDenied,
        "the store's key service refuses: {reason}",
        "Allow kms:GenerateDataKey and kms:Decrypt on that key for these credentials, and check that it is enabled: "
        "aws kms describe-key --key-id <the key>",
        """KMS.DisabledException KMS.NotFoundException KMS.AccessDeniedException KMS.InvalidStateException
        KMS.KMSInvalidStateException KMSDisabled KMSNotConfigured""",
    ),
    Meaning(
        StoreMisconfigured,
        "the bucket does not exist: {reason}",
        "Check its name and the endpoint, or create it: aws s3api create-bucket --bucket {bucket}{for_endpoint}",
        "NoSuchBucket",
    ),
    Meaning(
        StoreMisconfigured,
        "the bucket is in another region than {region}: {reason}",
        "Set region: {right_region} for this store; in a URL: region={right_region}. Ask with: "
        "aws s3api get-bucket-location --bucket {bucket}{for_endpoint}",
        """PermanentRedirect TemporaryRedirect Redirect AuthorizationHeaderMalformed IllegalLocationConstraintException
        InvalidRegionName 301 307 308""",
    ),
    Meaning(
        StoreMisconfigured,
        "the store wants the bucket's name in the host: {reason}",
        "Set path_style: false for this store; in a URL: path_style=false",
        "SecondLevelDomainForbidden PathStyleDomainForbidden VirtualHostDomainRequired InvalidPathAccess",
    ),
    Meaning(
        StoreMisconfigured,
        "the store does not take this checksum: {reason}",
        "Set checksums: md5 for this store, or checksums: none where that is refused as well; in a URL: checksums=md5",
        "UnsupportedChecksum",
    ),
    Meaning(
        StoreMisconfigured,
        "a proxy before the store refuses bodies of this size: {reason}",
        "Raise the limit of the proxy to {body_limit} MB. With nginx it is client_max_body_size, with its ingress the "
        "annotation nginx.ingress.kubernetes.io/proxy-body-size. Smaller parts (part_size_bytes) help only where it lets "
        "5 MiB through, the least that S3 allows.",
        "413",
    ),
    Meaning(
        StoreMisconfigured,
        "the proxy refuses to pass it on: {reason}",
        "If the store is in a network of yours, name it in NO_PROXY: s3.example, .example or 10.0.0.0/8. Else allow "
        "{endpoint} at the proxy; its user and password belong into HTTPS_PROXY: http://user:password@proxy:3128",
        "407",
    ),
    Meaning(
        StoreMisconfigured,
        "this machine's clock is {clock}: {reason}",
        "Set the clock of this machine (or of the store); look with: timedatectl; chronyc tracking",
        "RequestTimeTooSkewed",
    ),
    Meaning(
        StoreMisconfigured,
        "a setting does not fit this store: {reason}",
        "Correct it in the store's configuration or in the AWS_* environment, or leave out what this store does not know "
        "(encryption, object lock, storage class, tags, checksums). Where a size is refused, set part_size_bytes to what "
        "the store or a proxy before it takes; in a URL: part_size_bytes=5242880. What each setting needs: etcd-dr docs stores",
        """NotImplemented MethodNotAllowed InvalidStorageClass InvalidEncryptionAlgorithmError InvalidRequest
        InvalidArgument InvalidTag InvalidBucketState ObjectLockConfigurationNotFoundError InvalidDigest
        UnsupportedOperation NoSuchObjectLockConfiguration InvalidRetentionPeriod OperationNotSupported InvalidBucketName
        InvalidURI KeyTooLongError InvalidObjectName EntityTooLarge EntityTooSmall MaxMessageLengthExceeded
        MissingContentLength 405 411 501""",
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
    Meaning(
        StoreMisconfigured,
        "a file of the AWS settings cannot be read: {reason}",
        "Correct that file: {mend_file}",
        "",
        "ConfigParseError",
    ),
    Meaning(
        StoreMisconfigured,
        "the endpoint cannot be used: {reason}",
        "Check {endpoint}: http:// or https://, the port, and that no proxy or console answers there. If it has a "
        "private CA that this machine does not trust, name its bundle as ca_file; in a URL: ca_file=/PATH. See what answers with: "
        "curl -sv {endpoint} -o /dev/null",
        "302",
        "SSLError ResponseParserError EventStreamError",
    ),
    Meaning(
        StoreMisconfigured,
        "the store refuses the request and does not say why: {reason}",
        "Most often: another SSE-C key than the object was written with, temporary credentials that have expired, or "
        "http:// towards a port that speaks TLS. The stock client says more: "
        "aws s3api head-bucket --bucket {bucket}{for_endpoint}",
        "400",
    ),
    Meaning(
        StoreFull,
        "no room or quota is left: {reason}",
        "Raise the quota of the bucket or of its owner, or free some space.",
        """QuotaExceeded QuotaExceededException InsufficientStorage InsufficientCapacity XMinioStorageFull
        XMinioAdminBucketQuotaExceeded StorageQuotaExceeded StorageLimitExceeded ObjectQuotaExceeded TooManyBuckets StorageFull NoSpaceLeft ServiceQuotaExceededException 507""",
    ),
    Meaning(
        ObjectMissing,
        "does not exist",
        "List what there is with: aws s3 ls s3://{bucket}/{key}{for_endpoint}",
        "NoSuchKey NoSuchVersion 404",
    ),
    Meaning(
        ObjectExists,
        "exists already, and nothing was replaced",
        "Find out who wrote it: aws s3api head-object --bucket {bucket} --key {key}{for_endpoint}",
        "PreconditionFailed 412",
    ),
    Meaning(
        ObjectLocked,
        "Object Lock forbids it: {reason}",
        "Wait for the retention to end. See it with: "
        "aws s3api get-object-retention --bucket {bucket} --key {key}{for_endpoint}; etcd-dr sees it with the rights "
        "s3:GetObjectRetention and s3:GetObjectLegalHold.",
        "ObjectLocked WORMProtected ObjectUnderRetention XMinioObjectLocked",
    ),
    Meaning(
        ObjectLocked,
        "a lock rule of the bucket forbids it: {reason}",
        "Wait until the rule lets go of it. See the rules with: npx wrangler r2 bucket lock list {bucket}",
        "ObjectLockedByBucketPolicy",
    ),
    Meaning(
        ObjectLocked,
        "a retention policy or a hold forbids it: {reason}",
        "Wait for the retention to end, or release the hold if that is allowed. See both with: "
        "gcloud storage objects describe gs://{bucket}/{key}",
        "RetentionPolicyNotMet retentionPolicyNotMet ObjectUnderActiveHold objectUnderActiveHold",
    ),
    Meaning(
        StoreError,
        "lies in an archive tier and cannot be read at once: {reason}",
        "Bring it back, which takes minutes to hours: aws s3api restore-object --bucket {bucket} --key {key} "
        "--restore-request {restore_request}{for_endpoint}",
        "InvalidObjectState RestoreAlreadyInProgress ObjectNotInActiveTierError",
    ),
    Meaning(
        StoreError,
        "bytes were lost or damaged on the way: {reason}",
        "Try again. If it happens twice: a lifecycle rule ends uploads too early, the store loses parts (see its log), or "
        "something between here and the store damages data (network card, proxy, memory), which another node would show.",
        """NoSuchUpload InvalidPart InvalidPartOrder BadDigest IncompleteBody XAmzContentChecksumMismatch
        XAmzContentSHA256Mismatch""",
        "ChecksumError FlexibleChecksumError",
    ),
    Meaning(
        StoreUnreachable,
        "the store cannot do it now: {reason}",
        "It was tried several times; look into the store's log or status page. If it asks for fewer requests, lower "
        "upload_threads (in a URL: upload_threads=1), and find out what else uses this bucket.",
        """InternalError ServiceUnavailable RequestTimeout RequestTimeoutException ConditionalRequestConflict
        OperationAborted SlowDown Throttling ThrottlingException ThrottledException RequestThrottled TooManyRequests
        TooManyRequestsException BandwidthLimitExceeded RequestLimitExceeded RequestThrottledException 408 409 429""",
        "CapacityNotAvailableError",
    ),
    Meaning(
        StoreUnreachable,
        "no connection, or no answer in time: {reason}",
        "Check name, port, firewall and proxy (HTTPS_PROXY, NO_PROXY), and whether that port speaks http or https: "
        "curl -sv -m 20 {endpoint} -o /dev/null. If the store answers and is only slow, raise call_timeout and "
        "read_timeout; in a URL: call_timeout=2m&read_timeout=2m",
        "",
        """EndpointConnectionError ConnectTimeoutError ProxyConnectionError ConnectionError ConnectionClosedError
        ResponseStreamingError IncompleteReadError HTTPClientError ReadTimeoutError TimeoutError ProtocolError
        NewConnectionError ProxyError HTTPError HTTPException SSLZeroReturnError SSLEOFError OSError""",
    ),
    Meaning(
        StoreError,
        "failed: {reason}",
        "Try the same with the stock client, which says more with --debug: aws s3api head-bucket --bucket "
        "{bucket}{for_endpoint}. If that works, report this with the output of: etcd-dr version",
        "",
        """MissingDependencyException MD5UnavailableError DataNotFoundError ApiVersionNotFoundError
        AwsChunkedWrapperError MissingParametersError UndefinedModelAttributeError OperationNotPageableError
        PaginationError UnknownClientMethodError UnseekableStreamError UnsupportedServiceProtocolsError StubResponseError
        WaiterConfigError WaiterError""",
    ),
)
"""The last one is also for everything that is not known."""

BY_ANSWER = {word: meaning for meaning in MEANINGS for word in meaning.answers.split()}
BY_CLASS = {name: meaning for meaning in MEANINGS for name in meaning.raised.split()}


_ACTIONS = {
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
"""The right that each call needs, as an IAM policy names it."""
_KNOWN_BY_WORDS = (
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
"""Refusals that every store has a code of its own for, or none: their words, and the answer that they amount to."""


def translated(error: BaseException, *, section: S3Section, operation: str, key: str, now: datetime) -> StoreError:
    """Return our error for one of LIBRARY_ERRORS, met by `operation` on `key`; `now` is by our clock."""
    action = _ACTIONS.get(operation, "")
    words = {
        "action": action,
        "bucket": section.bucket,
        "key": shlex.quote(key) if key else "",
        "endpoint": section.endpoint
        or os.environ.get("AWS_ENDPOINT_URL_S3")
        or os.environ.get("AWS_ENDPOINT_URL")
        or "https://s3.amazonaws.com",
        "for_endpoint": f" --endpoint-url {section.endpoint}" if section.endpoint else "",
        "restore_request": "Days=7",  # Intelligent-Tiering takes no days
        "region": section.region or "the one in use",
        "server": _server_of(section) or "",
        "right_region": "<its region>",
        "mend_file": "sections such as [default], and lines such as aws_access_key_id = …",
        "clock": "far off the store's",
        "body_limit": str(2 * section.part_size_bytes // 1_000_000),
    }
    if isinstance(error, ClientError):
        meaning, said, facts = _read_answer(error, operation=operation, is_about_bucket=not key, now=now)
    else:
        meaning, said, facts = _read_exception(error)
    words |= said
    next_step = meaning.next_step + _hint(meaning, section=section, operation=operation)
    return meaning.kind(
        meaning.message.format_map(words),
        subject=f"s3://{section.bucket}/{key}",
        next_step=next_step.format_map(words),
        context={name: value for name, value in {"action": action, **facts}.items() if value},
    )


def _hint(meaning: Meaning, *, section: S3Section, operation: str) -> str:
    """Return what else may be the reason, by what is configured."""
    if meaning is BY_ANSWER["AccessDenied"] and operation in _CREATES and section.sse in (None, "customer"):
        return _ENCRYPTION_DEMANDED if section.sse is None else _SSE_C_BLOCKED
    if meaning is BY_ANSWER["NoSuchBucket"] and _server_of(section) != section.endpoint:
        return _NAME_IN_ENDPOINT
    is_about_host = meaning in (BY_CLASS["SSLError"], BY_CLASS["ConnectionError"])
    return _NAME_IN_HOST if is_about_host and section.endpoint and not section.uses_path_style else ""


def _server_of(section: S3Section) -> str | None:
    """Return the endpoint without a path, and without the bucket's name before its host."""
    scheme, separator, place = (section.endpoint or "").partition("://")
    return scheme + separator + place.partition("/")[0].removeprefix(f"{section.bucket}.") or None


def _read_answer(
    error: ClientError, *, operation: str, is_about_bucket: bool, now: datetime
) -> tuple[Meaning, dict[str, str], Facts]:
    """Return what an answer of the store means, what it says for the placeholders, and its facts."""
    details, meta = error.response.get("Error", {}), error.response.get("ResponseMetadata", {})
    headers = {str(name).lower(): str(value) for name, value in (meta.get("HTTPHeaders") or {}).items()}
    code, status = str(details.get("Code", "")), int(meta.get("HTTPStatusCode") or 0)
    message = _one_line(details.get("Message") or "")
    reason = code if code and not code.isdigit() else f"HTTP status {status}"
    in_message = _REGION.search(message)  # AuthorizationHeaderMalformed names the region only there
    reason = f"{reason}, {message}" if message and message != code else reason
    said = {
        "reason": reason,
        "restore_request": "'{}'" if details.get("StorageClass") == "INTELLIGENT_TIERING" else "",
        "clock": _clock_difference(headers.get("date"), now=now),
        "right_region": headers.get("x-amz-bucket-region") or details.get("Region") or (in_message and in_message[1]),
    }
    facts: Facts = {"code": code, "status": status, "request_id": str(meta.get("RequestId", ""))}
    code = next((known for words, known in _KNOWN_BY_WORDS if words.search(f"{code} {message}")), code)
    if code not in BY_ANSWER or code.isdigit():  # to HEAD there is no code, and botocore puts the status in its place
        code = str(status)
    if status == 404 and is_about_bucket and code in ("404", "NoSuchKey"):
        code = "NoSuchBucket"
    meaning = BY_ANSWER.get(code, BY_ANSWER["InternalError"] if status >= 500 else MEANINGS[-1])
    if operation == "delete_object" and status < 500 and _WORDS_OF_A_LOCK.search(_NAMES.sub("", message)):
        meaning = meaning if meaning.kind is ObjectLocked else BY_ANSWER["ObjectLocked"]
    if meaning.kind is ObjectLocked and (until := _LOCKED_UNTIL.search(f"{message} {details.get('Details', '')}")):
        ends_at = datetime.fromisoformat(until[1])
        facts["locked_until"] = exact_time_document(ends_at)
        said["reason"] = f"{reason}; it ends at {ends_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
    return meaning, {name: str(value) for name, value in said.items() if value}, facts


def _read_exception(error: BaseException) -> tuple[Meaning, dict[str, str], Facts]:
    """Return the same for what a library raised without an answer."""
    name = type(error).__name__
    reason = _one_line(error) or name
    if isinstance(error, ProxyConnectionError):  # its text leaves out what the proxy said
        reason = _one_line(f"{error}, {error.kwargs['error']}")
    if isinstance(error, EndpointConnectionError):  # its text has the whole query, and not what the system said
        url, system = urlsplit(error.kwargs["endpoint_url"]), getattr(error.kwargs.get("error"), "__cause__", None)
        if why := getattr(system, "strerror", None):
            reason = f"{url.scheme}://{url.netloc}: {why}"
    meaning = meaning_of_class(type(error)) or MEANINGS[-1]
    said: dict[str, str] = {}
    if isinstance(error, ConfigParseError):
        reason, said = _read_settings_file(Path(error.kwargs["path"]), reason)
    if "SSL" in name and any(words in reason for words in _BROKEN_LINE):
        meaning = BY_CLASS["ConnectionError"]
    if _REFUSED_TUNNEL in reason:
        meaning = BY_ANSWER["407"]
    return meaning, {"reason": reason, **said}, {"error": name}


def _read_settings_file(path: Path, reason: str) -> tuple[str, dict[str, str]]:
    """Return why botocore cannot read a file, and the command that mends it: most often it was written on Windows."""
    file = shlex.quote(str(path))
    try:
        with path.open("rb") as opened:
            beginning = opened.read(3)
    except OSError:
        return reason, {}
    if beginning.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        mend = f'text=$(iconv -f UTF-16 -t UTF-8 {file}) && printf "%s\\n" "$text" > {file}'
        return f"{path} is UTF-16, as PowerShell writes it, and not UTF-8", {"mend_file": mend}
    if beginning == codecs.BOM_UTF8:
        return f"{path} begins with a byte-order mark", {"mend_file": rf"sed -i '1s/^\xef\xbb\xbf//' {file}"}
    return reason, {}


def meaning_of_class(kind: type[BaseException]) -> Meaning | None:
    """Return what the closest known ancestor of `kind` means, or None."""
    return next((BY_CLASS[each.__name__] for each in kind.__mro__ if each.__name__ in BY_CLASS), None)


def _one_line(said: object) -> str:
    """Return a text of others on one short line."""
    return " ".join(str(said).split())[:_LONGEST_REASON]


def _clock_difference(date: str | None, *, now: datetime) -> str | None:
    """Say how far our clock is from the store's, by the Date header of its answer."""
    try:
        seconds = (now - parsedate_to_datetime(date or "")).total_seconds()
    except (TypeError, ValueError):
        return None
    return f"{abs(seconds):.0f} s {'ahead of' if seconds > 0 else 'behind'} the store's"
