"""Low-level access to an S3 bucket, with retries and error translation.

Every request goes through `S3Bucket.call`, which retries transient failures as follows:

- Uploads and downloads have an attempt limit, but no overall time limit. The default is five attempts with 40 seconds
  of total backoff, so an upload survives a restart of the store.
- All other requests must finish within `call_timeout`, including retries, because a user may be waiting.
- Once a request exhausts its retries during an outage, later requests get only two attempts until the store responds
  again. Otherwise, a recovery would wait 40 seconds for each of its dozens of journal writes.
- If the endpoint has never accepted a connection, interactive read-only commands fail after three seconds, because the
  address is probably wrong. This does not apply to the operator or to commands that save a snapshot.

botocore's built-in retries are not used, because they give up within a second and its retry quota disables them after
nine failures. The backoff needs no jitter, because requests already fail at different times.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import hashlib
import os
import shlex
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode

import boto3
import crc32c
from botocore.awsrequest import AWSPreparedRequest, AWSResponse

from etcd_dr.adapters.context import CancellablePause, CancellationSwitch, NoEvents
from etcd_dr.adapters.stores.ca_bundle import read_ca_bundle
from etcd_dr.adapters.stores.errors import object_replaced_error
from etcd_dr.adapters.stores.s3.client import build_client, find_ca_bundle, is_region_inherited, open_session
from etcd_dr.adapters.stores.s3.credential_chain import ChainCredentials
from etcd_dr.adapters.stores.s3.credentials import uses_credential_files
from etcd_dr.adapters.stores.s3.failures import CONNECT_ERROR_NAMES, LIBRARY_ERRORS, translate_error
from etcd_dr.adapters.stores.s3.transport import S3Transport
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import (
    ConfigError,
    ObjectExists,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file
from etcd_dr.ports.context import Cancellation, Clock, EventSink, Pause
from etcd_dr.ports.object_store import PresignedUrl, StoreEntry

_ATTEMPTS_PER_CALL_TIMEOUT = 3
_INITIAL_DELAY_SECONDS = 0.5
_BACKOFF_FACTOR = 4.0
_MAX_DELAY_SECONDS = 30.0
_LAST_ATTEMPT_BUDGET_FRACTION = 0.05
OUTAGE_SECONDS = 30.0
"""How long a request must keep failing before the store is considered to have an outage.

With the default settings, uploads are retried for longer than this.
"""
_ATTEMPTS_DURING_OUTAGE = 2
_FAIL_FAST_SECONDS = 3.0
_CREDENTIAL_RELOAD_SECONDS = 10.0
S3Parameters = dict[str, Any]
T = TypeVar("T")
CHECKSUM_ALGORITHMS = ("crc32c", "md5", "none")
UNSUPPORTED_STATUSES = {400, 405, 501}
S3Response = Mapping[str, Any]
WRITE_ID_KEY = "etcd-dr-write"
"""The name of the object metadata field that holds a random ID for each write.

If the response to a write is lost, this ID is used to check whether the write succeeded.
"""
CHUNK_BYTES = 1024 * 1024
_UPLOAD_OPERATIONS = frozenset({"put_object", "create_multipart_upload", "upload_part", "complete_multipart_upload"})
"""The S3 operations that upload data.

They are retried for longer than other operations, because giving up would waste the data that was already uploaded.
"""
_REGION_ERROR_CODES = frozenset({"InvalidRegionName", "AuthorizationHeaderMalformed", "400"})
"""The error codes that indicate that the store rejected the request's region.

"400" is included because HEAD responses have no error code, and botocore reports the HTTP status instead.
"""
_LOG_DELAY_THRESHOLD_SECONDS = 1.0
"""Retry delays longer than this are logged, so that the user knows why the command is waiting."""
_MAX_RESUMES_WITHOUT_PROGRESS = 2


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Timeouts and retry limits for an S3 request. `budget_seconds`, if set, limits the total time of all attempts."""

    idle_timeout_seconds: float
    attempts: int
    budget_seconds: float | None = None

    @classmethod
    def for_calls(cls, section: S3Section) -> RetryPolicy:
        budget = section.call_timeout.total_seconds()
        idle_timeout = min(section.read_timeout.total_seconds(), budget / _ATTEMPTS_PER_CALL_TIMEOUT)
        return cls(idle_timeout, section.attempts, budget)

    @classmethod
    def for_transfers(cls, section: S3Section) -> RetryPolicy:
        return cls(section.read_timeout.total_seconds(), section.attempts)

    def during_outage(self) -> RetryPolicy:
        return replace(self, attempts=min(self.attempts, _ATTEMPTS_DURING_OUTAGE))

    def fail_fast(self) -> RetryPolicy:
        return replace(self, budget_seconds=min(self.budget_seconds or _FAIL_FAST_SECONDS, _FAIL_FAST_SECONDS))

    def attempt_timeout(self, *, elapsed_seconds: float) -> float:
        if self.budget_seconds is None:
            return self.idle_timeout_seconds
        minimum = self.budget_seconds * _LAST_ATTEMPT_BUDGET_FRACTION
        return min(self.idle_timeout_seconds, max(self.budget_seconds - elapsed_seconds, minimum))

    def retry_delay(self, attempt: int, *, elapsed_seconds: float, last_attempt_seconds: float) -> float | None:
        """Return the number of seconds to wait before the next attempt, or None to stop retrying.

        If `budget_seconds` is set, the delay is shortened as needed to leave enough time for the next attempt.
        """
        if attempt >= self.attempts:
            return None
        pause = min(_INITIAL_DELAY_SECONDS * _BACKOFF_FACTOR ** (attempt - 1), _MAX_DELAY_SECONDS)
        if self.budget_seconds is None:
            return pause
        available_seconds = (
            self.budget_seconds
            - elapsed_seconds
            - max(last_attempt_seconds, self.budget_seconds * _LAST_ATTEMPT_BUDGET_FRACTION)
        )
        return min(pause, available_seconds) if available_seconds > 0 else None


class ChecksumNegotiator:
    """Selects the checksum algorithm for uploads, unless one is configured. This class is thread-safe.

    CRC32C is preferred because the store saves it with the object, but some stores, such as Backblaze B2, reject it.
    """

    def __init__(self, section: S3Section, *, events: EventSink) -> None:
        if section.locks_objects and section.checksums == "none":
            raise ConfigError(
                "Object Lock requires a checksum, but checksums are disabled",
                subject=f"s3://{section.bucket}/",
                next_step="Set checksums to crc32c. If the store does not support CRC32C, set it to md5 "
                "(checksums=md5 in a store URL).",
            )
        self._section = section
        self._events = events
        self._algorithms: tuple[str, ...] = (section.checksums,)
        if "checksums" not in section.model_fields_set:
            self._algorithms = CHECKSUM_ALGORITHMS[:-1] if section.locks_objects else CHECKSUM_ALGORITHMS

    def send(self, request: Callable[[str], T]) -> T:
        """Call `request` with each checksum algorithm until the store accepts one, and return the response.

        After a success, future requests skip the rejected algorithms. If every attempt fails, the first error is raised
        and no algorithm is disabled, because the cause is probably unrelated to checksums.
        """
        first_error: StoreMisconfigured | None = None
        for index, algorithm in enumerate(algorithms := self._algorithms):
            try:
                response = request(algorithm)
            except StoreMisconfigured as error:
                first_error = first_error or error
                if error.context.get("status") not in UNSUPPORTED_STATUSES:
                    break
                continue
            if first_error is not None:
                self._algorithms = algorithms[index:]
                self._events.emit(
                    "store.checksums_refused",
                    store=f"s3://{self._section.bucket}/",
                    reason=first_error.message,
                    sent=algorithm,
                )
            return response
        raise first_error or AssertionError("the list of checksum algorithms is empty")


def checksum_parameters(body: bytes | bytearray, algorithm: str) -> S3Parameters:
    match algorithm:
        case "crc32c":
            return {"ChecksumCRC32C": base64.b64encode(crc32c.crc32c(body).to_bytes(4, "big")).decode()}
        case "md5":
            digest = hashlib.md5(body, usedforsecurity=False).digest()
            return {"ContentMD5": base64.b64encode(digest).decode()}
        case _:
            return {}


class S3Bucket:
    """A thread-safe client for one S3 bucket.

    Set `fail_fast` for interactive commands, which should fail quickly if the endpoint address is wrong.
    """

    def __init__(
        self,
        section: S3Section,
        *,
        clock: Clock,
        events: EventSink | None = None,
        cancellation: Cancellation | None = None,
        fail_fast: bool = False,
        pause: Pause | None = None,
    ) -> None:
        self.section = section
        self.events: EventSink = events or NoEvents()
        self.checksums = ChecksumNegotiator(section, events=self.events)
        self.sse_c_parameters: S3Parameters = {}
        """SSE-C parameters, which must accompany every object read and part upload."""
        if section.sse_customer_key_file is not None:
            # botocore adds the MD5 of the key and encodes both (handlers.py, sse_md5).
            key = _read_sse_c_key(section.sse_customer_key_file)
            self.sse_c_parameters = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key}
        self._clock = clock
        self._cancellation = cancellation or CancellationSwitch()
        self._pause = pause or CancellablePause(self._cancellation)
        self._should_fail_fast = fail_fast
        self._is_interactive = fail_fast
        self._credentials_loaded_at = clock.monotonic()
        self._is_known_to_exist = False
        self._is_in_outage = False
        self.call_policy = RetryPolicy.for_calls(section)
        self.transfer_policy = RetryPolicy.for_transfers(section)
        self._current_attempt = threading.local()
        with self.translate_errors("create_client"):
            session = open_session(section)
            self._transport = S3Transport(section, ca_bundle=find_ca_bundle(session, section))
            session.register("before-send.s3", self._send)
            self._session = boto3.Session(botocore_session=session)
            self._client = build_client(self._session, section)
            self._is_region_inherited = is_region_inherited(self._session, section)
        if section.credential_paths and not uses_credential_files(section):
            paths = ", ".join(map(str, section.credential_paths))
            self.events.emit(
                "store.keys_from_environment",
                level="warning",
                store=self.url(),
                reason=f"credential files not found ({paths}), using AWS_ACCESS_KEY_ID from the environment",
            )

    def _retry_with_default_region(
        self, operation: str, key: str, parameters: S3Parameters, *, first_error: StoreError
    ) -> S3Response:
        """Resend a request with the default region after the store has rejected the inherited region.

        This is needed because EKS pods inherit an AWS region, which Cloudflare R2 and Garage do not accept.
        """
        previous_client = self._client
        self._is_region_inherited = False
        self._client = build_client(self._session, self.section, inherit_region=False)
        try:
            return self._call_once(operation, key, parameters)
        except StoreError as error:
            if error.context.get("code") not in _REGION_ERROR_CODES:
                raise
            self._client = previous_client
            raise first_error from error

    def url(self, key: str = "") -> str:
        return f"s3://{self.section.bucket}/{key}"

    def now(self) -> datetime:
        return self._clock.now()

    def call(
        self,
        operation: str,
        *,
        key: str = "",
        retry_policy: RetryPolicy | None = None,
        is_abandoned: Callable[[], bool] = lambda: False,
        **parameters: Any,
    ) -> S3Response:
        """Call the boto3 client method named by `operation`, retrying after transient failures.

        Raises Cancelled if the call is canceled while it waits to retry. A request that starts after cancellation, such
        as a cleanup request, is attempted only once. If that attempt fails, the store error is raised instead of
        Cancelled.
        """
        retry_policy = retry_policy or (self.transfer_policy if operation in _UPLOAD_OPERATIONS else self.call_policy)
        if self._is_in_outage:
            retry_policy = retry_policy.during_outage()
        started_at = self._clock.monotonic()
        for attempt in count(1):
            attempt_started_at = self._clock.monotonic()
            self._current_attempt.idle_timeout_seconds = retry_policy.attempt_timeout(
                elapsed_seconds=attempt_started_at - started_at
            )
            try:
                return self._call_with_current_credentials(operation, key, parameters)
            except StoreUnreachable as error:
                now = self._clock.monotonic()
                self._should_fail_fast &= error.context.get("error") in CONNECT_ERROR_NAMES
                effective_policy = retry_policy.fail_fast() if self._should_fail_fast else retry_policy
                pause = effective_policy.retry_delay(
                    attempt, elapsed_seconds=now - started_at, last_attempt_seconds=now - attempt_started_at
                )
                if pause is None or is_abandoned() or self._cancellation.is_cancelled:
                    self._is_in_outage |= self._should_fail_fast or now - started_at > OUTAGE_SECONDS
                    raise
                if pause > _LOG_DELAY_THRESHOLD_SECONDS:
                    self._log_retry(error, attempt=attempt, pause=pause)
                self._pause(pause)
                if is_abandoned():
                    raise
        raise AssertionError("unreachable code")

    def _call_with_current_credentials(self, operation: str, key: str, parameters: S3Parameters) -> S3Response:
        """Repeat a denied request with reloaded credentials, because no file reveals a credential_process's new key.

        Interactive commands do not reload, because a profile can prompt for an MFA code.
        """
        credentials = self._session.get_credentials()
        if self._is_interactive or not isinstance(credentials, ChainCredentials):
            return self._call_once(operation, key, parameters)
        reload_count = credentials.reload_count
        try:
            return self._call_once(operation, key, parameters)
        except StoreDenied:
            if self._clock.monotonic() - self._credentials_loaded_at >= _CREDENTIAL_RELOAD_SECONDS:
                credentials.reload()
                self._credentials_loaded_at = self._clock.monotonic()
            if credentials.reload_count == reload_count:
                raise
        return self._call_once(operation, key, parameters)

    def _call_once(self, operation: str, key: str, parameters: S3Parameters) -> S3Response:
        location = {"Key": key} if key else {}
        try:
            with self.translate_errors(operation, key=key):
                response: S3Response = getattr(self._client, operation)(
                    Bucket=self.section.bucket, **location, **parameters
                )
        except StoreUnreachable:
            raise
        except StoreError as error:
            if self._is_region_inherited and error.context.get("code") in _REGION_ERROR_CODES:
                return self._retry_with_default_region(operation, key, parameters, first_error=error)
            self._is_in_outage = self._should_fail_fast = False
            raise
        self._is_in_outage = self._should_fail_fast = False
        return response

    def _log_retry(self, error: StoreUnreachable, *, attempt: int, pause: float) -> None:
        self.events.emit(
            "store.waits",
            level="warning",
            store=self.url(),
            attempt=attempt,
            error_code=error.code,
            reason=error.message,
            again_in_seconds=round(pause, 1),
        )

    def _send(self, request: AWSPreparedRequest, **_kwargs: object) -> AWSResponse:
        return self._transport.send(request, read_timeout_seconds=self._current_attempt.idle_timeout_seconds)

    @contextmanager
    def translate_errors(self, operation: str, *, key: str = "") -> Iterator[None]:
        try:
            yield
        except LIBRARY_ERRORS as error:
            raise translate_error(error, section=self.section, operation=operation, key=key, now=self.now()) from error

    def head_object(self, key: str, *, retry_policy: RetryPolicy | None = None) -> S3Response:
        """Return the HeadObject response for `key`.

        S3 returns 404 for both a missing object and a missing bucket, so the first 404 triggers a check that the bucket
        exists.
        """
        try:
            return self.call("head_object", key=key, retry_policy=retry_policy, **self.sse_c_parameters)
        except ObjectMissing:
            if not self._is_known_to_exist:
                with contextlib.suppress(StoreDenied):  # a 403 implies that the bucket exists
                    self.call("head_bucket")
                self._is_known_to_exist = True
            raise

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Create a download URL that expires after `seconds`, or earlier if the credentials expire."""
        if self.sse_c_parameters:
            raise StoreError(
                "cannot use a presigned URL with SSE-C: this would expose the encryption key for all snapshots",
                subject=self.url(key),
            )
        bundle = self.section.ca_file or os.environ.get("AWS_CA_BUNDLE")
        with self.translate_errors("get_object", key=key):
            location = {"Bucket": self.section.bucket, "Key": key}
            url = self._client.generate_presigned_url("get_object", Params=location, ExpiresIn=seconds)
        return PresignedUrl(url, read_ca_bundle(bundle))

    def close(self) -> None:
        self._transport.close()

    def creation_parameters(self, *, write_id: str) -> S3Parameters:
        """Return the request parameters for creating an object.

        The retention period, if configured, starts at the current time.
        """
        section = self.section
        parameters = {"Metadata": {WRITE_ID_KEY: write_id}, **self.encryption_parameters()}
        if section.object_lock_legal_hold:
            parameters["ObjectLockLegalHoldStatus"] = "ON"
        if section.object_lock_for is not None:
            parameters["ObjectLockMode"] = section.object_lock_mode
            parameters["ObjectLockRetainUntilDate"] = self.now() + section.object_lock_for
        if section.storage_class:
            parameters["StorageClass"] = section.storage_class
        if section.tags:
            parameters["Tagging"] = urlencode(sorted(section.tags.items()))
        return parameters

    def encryption_parameters(self) -> S3Parameters:
        if self.section.sse in (None, "customer"):
            return dict(self.sse_c_parameters)
        key_id = self.section.sse_kms_key_id
        return {"ServerSideEncryption": self.section.sse} | ({"SSEKMSKeyId": key_id} if key_id else {})


def _read_sse_c_key(path: Path) -> bytes:
    try:
        raw = read_input_file(path)
    except OSError as error:
        raise ConfigError(
            f"cannot read the SSE-C key: {error.strerror}",
            subject=str(path),
            next_step=hint(
                "Check that the Secret is mounted and readable:", ShellCommand(f"ls -lL {shlex.quote(str(path))}")
            ),
        ) from error
    if len(raw) == 32:
        return raw
    try:
        key = base64.b64decode(as_utf8(raw).strip(), validate=True)
    except binascii.Error:
        key = b""
    if len(key) != 32:
        raise ConfigError(
            "invalid SSE-C key: expected 32 bytes, either raw or base64-encoded",
            subject=str(path),
            next_step=hint(
                "If the bucket already contains snapshots encrypted with SSE-C, specify the original key. "
                "Otherwise, generate a new key and keep a copy outside the cluster:",
                ShellCommand("openssl rand -base64 32 > NEW-FILE"),
            ),
        )
    return key


def entry_from_head(key: str, response: S3Response) -> StoreEntry:
    """Convert a HeadObject response to a `StoreEntry`.

    `locked_until` is None if the credentials do not allow reading the object's retention.
    """
    return StoreEntry(
        key=key,
        size_bytes=response["ContentLength"],
        modified_at=response["LastModified"],
        locked_until=response.get("ObjectLockRetainUntilDate"),
    )


class S3ObjectReader:
    """Downloads an object, and resumes the download if the connection fails.

    An error is always raised if the object is replaced during the download or if the data is truncated. It is safe to
    call `close` at any time.
    """

    def __init__(self, bucket: S3Bucket, key: str, *, is_large: bool, version_id: str | None = None) -> None:
        self._bucket = bucket
        self._key = key
        self._is_large = is_large
        self._parameters = bucket.sse_c_parameters | ({"VersionId": version_id} if version_id else {})
        self._response = self._get()
        self.size_bytes = int(self._response["ContentLength"])
        self._etag = str(self._response.get("ETag") or "")
        self._position = 0

    def chunks(self) -> Iterator[bytes]:
        failures = 0
        while self._position < self.size_bytes:
            try:
                chunk = self._read()
            except StoreUnreachable:
                failures += 1
                if failures > _MAX_RESUMES_WITHOUT_PROGRESS or not self._etag:
                    raise
                self._resume()
                continue
            failures = 0
            self._position += len(chunk)
            yield chunk

    def close(self) -> None:
        with contextlib.suppress(*LIBRARY_ERRORS):  # the connection is being discarded anyway
            self._response["Body"].close()

    def _get(self, **range_parameters: Any) -> S3Response:
        retry_policy = self._bucket.transfer_policy if self._is_large else None
        return self._bucket.call(
            "get_object", key=self._key, retry_policy=retry_policy, **range_parameters, **self._parameters
        )

    def _read(self) -> bytes:
        with self._bucket.translate_errors("get_object", key=self._key):
            chunk: bytes = self._response["Body"].read(min(CHUNK_BYTES, self.size_bytes - self._position))
        if not chunk:
            raise StoreUnreachable(
                f"the download ended unexpectedly ({self.size_bytes - self._position} of {self.size_bytes} bytes "
                "missing)",
                subject=self._bucket.url(self._key),
                next_step="The download failed after several retries. Check the store's logs.",
            )
        return chunk

    def _resume(self) -> None:
        self.close()
        byte_range = f"bytes={self._position}-{self.size_bytes - 1}"
        try:
            response = self._get(Range=byte_range, IfMatch=self._etag)
        except ObjectExists as error:  # here, HTTP 412 means that the ETag has changed
            raise object_replaced_error(self._bucket.url(self._key)) from error
        self._response = response
        if response.get("ContentRange") != f"bytes {self._position}-{self.size_bytes - 1}/{self.size_bytes}":
            raise StoreUnreachable(
                "the connection was lost, and the store does not support resuming a download",
                subject=self._bucket.url(self._key),
                next_step="Restart the download.",
            )
