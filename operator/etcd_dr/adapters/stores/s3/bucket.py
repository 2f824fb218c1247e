"""Low-level access to an S3 bucket, with retries and error translation.

Every request goes through `S3Bucket.call`, which retries transient failures as follows:

- Object transfers are limited only by the number of attempts. The default of five attempts includes 40 seconds of
  backoff, so an upload survives a restart of the store.
- All other requests must finish within `call_timeout`, including retries, because a user may be waiting.
- After an outage has exhausted one request's retries, later requests get two attempts until the store responds.
  Otherwise, a recovery would wait 40 seconds for each of its dozens of journal entries.
- If the endpoint has never accepted a connection, the address is probably wrong. Interactive read-only commands then
  fail after three seconds. Snapshot saves and the operator use the normal limits.

botocore's own retries are unsuitable: they finish within a second, and its retry quota disables them after nine
failures. The backoff needs no jitter, because requests already fail at different times.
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

import crc32c

from etcd_dr.adapters.context import CancellablePause, CancellationSwitch, NoEvents
from etcd_dr.adapters.local_files import read_named
from etcd_dr.adapters.stores.s3.client import build_client, open_session, region_is_borrowed
from etcd_dr.adapters.stores.s3.credentials import uses_files
from etcd_dr.adapters.stores.s3.failures import LIBRARY_ERRORS, NOTHING_MET, translated
from etcd_dr.config.stores import S3Section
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
from etcd_dr.ports.context import Cancellation, Clock, EventSink, Pause
from etcd_dr.ports.object_store import PresignedUrl, StoreEntry

_TRIES_WITHIN_A_CALL = 3
_FIRST_PAUSE_SECONDS = 0.5
_GROWTH = 4.0
_LONGEST_PAUSE_SECONDS = 30.0
_LEFT_FOR_THE_LAST_TRY = 0.05
OUTAGE_SECONDS = 30.0
"""Duration after which a failure counts as an outage. With the default settings, uploads retry for longer."""
_TRIES_AFTER_AN_OUTAGE = 2
_WRONG_ADDRESS_SECONDS = 3.0
Parameters = dict[str, Any]
T = TypeVar("T")
KINDS = ("crc32c", "md5", "none")
"""Checksum algorithms in order of preference."""
STATUSES_OF_REFUSAL = {400, 405, 501}
"""HTTP status codes that stores return for unsupported headers or requests."""
BucketAnswer = Mapping[str, Any]
WRITE_MARK = "etcd-dr-write"
"""Metadata key for a random write ID, which shows whether a write succeeded if its response was lost."""
CHUNK_BYTES = 1024 * 1024
_MAKES_OBJECTS = frozenset({"put_object", "create_multipart_upload", "upload_part", "complete_multipart_upload"})
"""Operations that are retried for longer, because a failure would discard the data uploaded so far."""
_REFUSALS_OF_A_REGION = frozenset({"InvalidRegionName", "AuthorizationHeaderMalformed", "400"})
"""Error codes for a rejected region. HEAD responses have no error code, so botocore reports the HTTP status."""
_WORTH_A_WORD_SECONDS = 1.0
"""Retry delays longer than this are logged, so that the user knows why the command is waiting."""
_BREAKS_WITHOUT_PROGRESS = 2


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Timeouts and retry limits for an S3 request.

    `idle_timeout_seconds` applies to each attempt. `budget_seconds` limits the total time of all attempts, and is None
    if there is no limit.
    """

    silence_seconds: float
    attempts: int
    budget_seconds: float | None = None

    @classmethod
    def for_calls(cls, section: S3Section) -> RetryPolicy:
        """Return the policy for short requests, such as listings and metadata reads."""
        budget = section.call_timeout.total_seconds()
        idle_timeout = min(section.read_timeout.total_seconds(), budget / _TRIES_WITHIN_A_CALL)
        return cls(idle_timeout, section.attempts, budget)

    @classmethod
    def for_objects(cls, section: S3Section) -> RetryPolicy:
        """Return the policy for uploads and snapshot downloads."""
        return cls(section.read_timeout.total_seconds(), section.attempts)

    def after_an_outage(self) -> RetryPolicy:
        """Return a copy with fewer attempts, for use while the store is known to be down."""
        return replace(self, attempts=min(self.attempts, _TRIES_AFTER_AN_OUTAGE))

    def with_a_wrong_address(self) -> RetryPolicy:
        """Return a copy with a short time limit, for an endpoint that has never accepted a connection."""
        return replace(self, budget_seconds=min(self.budget_seconds or _WRONG_ADDRESS_SECONDS, _WRONG_ADDRESS_SECONDS))

    def silence_of_try(self, *, spent_seconds: float) -> float:
        """Return the idle timeout for an attempt that starts `elapsed_seconds` after the first attempt."""
        if self.budget_seconds is None:
            return self.silence_seconds
        minimum = self.budget_seconds * _LEFT_FOR_THE_LAST_TRY
        return min(self.silence_seconds, max(self.budget_seconds - spent_seconds, minimum))

    def pause_after(self, tries: int, *, spent_seconds: float, last_seconds: float) -> float | None:
        """Return the delay in seconds before the next attempt, or None to stop retrying.

        `elapsed_seconds` includes all attempts and delays so far. The next attempt is assumed to take
        `last_attempt_seconds`, and the delay is shortened so that it fits within the budget.
        """
        if tries >= self.attempts:
            return None
        pause = min(_FIRST_PAUSE_SECONDS * _GROWTH ** (tries - 1), _LONGEST_PAUSE_SECONDS)
        if self.budget_seconds is None:
            return pause
        available_seconds = (
            self.budget_seconds - spent_seconds - max(last_seconds, self.budget_seconds * _LEFT_FOR_THE_LAST_TRY)
        )
        return min(pause, available_seconds) if available_seconds > 0 else None


class Checksums:
    """Selects the checksum algorithm for uploads to a bucket. This class is thread-safe.

    An explicitly configured algorithm is always used. Otherwise, CRC32C is preferred because the store saves it with
    the object. Some stores, such as Backblaze B2, reject CRC32C, so the fallbacks are MD5 and then no checksum.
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
        self._kinds: tuple[str, ...] = (section.checksums,)
        if "checksums" not in section.model_fields_set:
            self._kinds = KINDS[:-1] if section.locks_objects else KINDS

    def sending(self, request: Callable[[str], T]) -> T:
        """Call `request` with each checksum algorithm until one is accepted, and return the response.

        Most rejections are unrelated to checksums, so an algorithm is dropped for future requests only if a fallback
        succeeds. Raises the first error if all algorithms fail.
        """
        first_error: StoreMisconfigured | None = None
        for index, algorithm in enumerate(algorithms := self._kinds):
            try:
                response = request(algorithm)
            except StoreMisconfigured as error:
                first_error = first_error or error
                if error.context.get("status") not in STATUSES_OF_REFUSAL:
                    break
                continue
            if first_error is not None:
                self._kinds = algorithms[index:]
                self._events.emit(
                    "store.checksums_refused",
                    store=f"s3://{self._section.bucket}/",
                    reason=first_error.message,
                    sent=algorithm,
                )
            return response
        raise first_error or AssertionError("the list of checksum algorithms is empty")


def checksum(body: bytes | bytearray, algorithm: str) -> Parameters:
    """Return the request parameters that contain the checksum of `body`."""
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

    `pause` sleeps between retries and, by default, is interrupted by `cancellation`. Set `is_awaited` for interactive
    commands, which should fail quickly if the endpoint address is wrong.
    """

    def __init__(
        self,
        section: S3Section,
        *,
        clock: Clock,
        events: EventSink | None = None,
        cancellation: Cancellation | None = None,
        is_awaited: bool = False,
        pause: Pause | None = None,
    ) -> None:
        self.section = section
        self.events: EventSink = events or NoEvents()
        self.checksums = Checksums(section, events=self.events)
        self.access: Parameters = {}
        """SSE-C parameters, which must accompany every object read and part upload."""
        if section.sse_customer_key_file is not None:
            # botocore adds the MD5 of the key and encodes both (handlers.py, sse_md5).
            key = _read_key(section.sse_customer_key_file)
            self.access = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key}
        self._clock = clock
        self._cancellation = cancellation or CancellationSwitch()
        self._pause = pause or CancellablePause(self._cancellation)
        self._may_be_wrong = is_awaited
        """True if the command is interactive and the endpoint has not yet accepted a connection."""
        self._is_known_to_exist = False
        self._is_given_up = False
        """True if an outage exhausted a request's retries and the store has not responded since."""
        self.for_calls = RetryPolicy.for_calls(section)
        self.for_objects = RetryPolicy.for_objects(section)
        self._try = threading.local()
        with self.translating("create_client"):
            self._session = open_session(section)
            self._client = build_client(self._session, section)
            self._borrows_region = region_is_borrowed(self._session, section)
        if section.credential_paths and not uses_files(section):
            paths = ", ".join(map(str, section.credential_paths))
            self.events.emit(
                "store.keys_from_environment",
                level="warning",
                store=self.url(),
                reason=f"credential files not found ({paths}), using AWS_ACCESS_KEY_ID from the environment",
            )
        self._client.meta.events.register_first("before-call.s3", self._bound_silence)

    def _call_with_usual_region(
        self, operation: str, key: str, parameters: Parameters, *, refusal: StoreError
    ) -> BucketAnswer:
        """Retry a request with the default signing region, and keep that region unless it is also rejected.

        EKS pods always have an AWS region in their environment, but Cloudflare R2 and Garage reject AWS regions.
        """
        previous_client = self._client
        self._borrows_region = False
        self._client = build_client(self._session, self.section, borrows_region=False)
        self._client.meta.events.register_first("before-call.s3", self._bound_silence)
        try:
            return self._call_once(operation, key, parameters)
        except StoreError as error:
            if error.context.get("code") not in _REFUSALS_OF_A_REGION:
                raise
            self._client = previous_client
            raise refusal from error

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
        is_over: Callable[[], bool] = lambda: False,
        **parameters: Any,
    ) -> BucketAnswer:
        """Call the boto3 client method `operation` with retries, and return its response.

        The default `retry_policy` depends on whether the operation is part of an upload. Retries stop as soon as
        `is_abandoned` returns True.

        Raises Cancelled if cancellation interrupts a retry delay. Cleanup requests that are sent after cancellation get
        one attempt and raise their own errors.
        """
        retry_policy = retry_policy or (self.for_objects if operation in _MAKES_OBJECTS else self.for_calls)
        if self._is_given_up:
            retry_policy = retry_policy.after_an_outage()
        started_at = self._clock.monotonic()
        for attempt in count(1):
            attempt_started_at = self._clock.monotonic()
            self._try.idle_timeout_seconds = retry_policy.silence_of_try(spent_seconds=attempt_started_at - started_at)
            try:
                return self._call_once(operation, key, parameters)
            except StoreUnreachable as error:
                now = self._clock.monotonic()
                self._may_be_wrong &= error.context.get("error") in NOTHING_MET
                effective_policy = retry_policy.with_a_wrong_address() if self._may_be_wrong else retry_policy
                pause = effective_policy.pause_after(
                    attempt, spent_seconds=now - started_at, last_seconds=now - attempt_started_at
                )
                if pause is None or is_over() or self._cancellation.is_cancelled:
                    self._is_given_up |= self._may_be_wrong or now - started_at > OUTAGE_SECONDS
                    raise
                if pause > _WORTH_A_WORD_SECONDS:
                    self._say_that_we_wait(error, tries=attempt, pause=pause)
                self._pause(pause)
                if is_over():
                    raise
        raise AssertionError("unreachable code")

    def _call_once(self, operation: str, key: str, parameters: Parameters) -> BucketAnswer:
        location = {"Key": key} if key else {}
        try:
            with self.translating(operation, key=key):
                response: BucketAnswer = getattr(self._client, operation)(
                    Bucket=self.section.bucket, **location, **parameters
                )
        except StoreUnreachable:
            raise
        except StoreError as error:
            if self._borrows_region and error.context.get("code") in _REFUSALS_OF_A_REGION:
                return self._call_with_usual_region(operation, key, parameters, refusal=error)
            self._is_given_up = self._may_be_wrong = False
            raise
        self._is_given_up = self._may_be_wrong = False
        return response

    def _say_that_we_wait(self, error: StoreUnreachable, *, tries: int, pause: float) -> None:
        self.events.emit(
            "store.waits",
            level="warning",
            store=self.url(),
            attempt=tries,
            error_code=error.code,
            reason=error.message,
            again_in_seconds=round(pause, 1),
        )

    def _bound_silence(self, context: Parameters, **_kwargs: object) -> None:
        """Set the read timeout for the current attempt. See `_get_request_timeout` in botocore/httpsession.py."""
        context["read_timeout"] = self._try.idle_timeout_seconds

    @contextmanager
    def translating(self, operation: str, *, key: str = "") -> Iterator[None]:
        """Convert library exceptions raised in the `with` block to StoreError."""
        try:
            yield
        except LIBRARY_ERRORS as error:
            raise translated(error, section=self.section, operation=operation, key=key, now=self.now()) from error

    def facts(self, key: str, *, retry_policy: RetryPolicy | None = None) -> BucketAnswer:
        """Return the HeadObject response for `key`.

        HEAD also returns 404 if the bucket is missing, so the first 404 triggers a check that the bucket exists.
        """
        try:
            return self.call("head_object", key=key, retry_policy=retry_policy, **self.access)
        except ObjectMissing:
            if not self._is_known_to_exist:
                with contextlib.suppress(StoreDenied):  # a 403 implies that the bucket exists
                    self.call("head_bucket")
                self._is_known_to_exist = True
            raise

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Create a presigned download URL without contacting the store.

        The URL expires after `seconds` or when the credentials expire, whichever comes first.
        """
        if self.access:
            raise StoreError(
                "cannot use a presigned URL with SSE-C: this would expose the encryption key for all snapshots",
                subject=self.url(key),
            )
        bundle = self.section.ca_file or os.environ.get("AWS_CA_BUNDLE")
        with self.translating("get_object", key=key):
            location = {"Bucket": self.section.bucket, "Key": key}
            url = self._client.generate_presigned_url("get_object", Params=location, ExpiresIn=seconds)

        ca_pem = b""
        if bundle:
            next_step = hint("Check the path and its permissions:", ShellCommand(f"ls -lL {shlex.quote(str(bundle))}"))
            ca_pem = read_named(Path(bundle), next_step=next_step)
        return PresignedUrl(url, ca_pem.decode("ascii", errors="ignore"))  # PEM comments may contain non-ASCII text

    def close(self) -> None:
        self._client.close()

    def for_creation(self, *, mark: str) -> Parameters:
        """Return the request parameters for creating an object. Any retention period starts now."""
        section = self.section
        parameters = {"Metadata": {WRITE_MARK: mark}, **self.encryption()}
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

    def encryption(self) -> Parameters:
        """Return the server-side encryption parameters for a new object."""
        if self.section.sse in (None, "customer"):
            return dict(self.access)
        key_id = self.section.sse_kms_key_id
        return {"ServerSideEncryption": self.section.sse} | ({"SSEKMSKeyId": key_id} if key_id else {})


def _read_key(path: Path) -> bytes:
    try:
        raw = path.read_bytes()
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


def stored_object(key: str, response: BucketAnswer) -> StoreEntry:
    """Convert a HeadObject response to a `StoreEntry`.

    `locked_until` is None if the credentials do not allow reading the object's retention.
    """
    return StoreEntry(
        key=key,
        size_bytes=response["ContentLength"],
        modified_at=response["LastModified"],
        locked_until=response.get("ObjectLockRetainUntilDate"),
    )


class ObjectReader:
    """Downloads an object, and resumes the download if the connection fails.

    Resumed requests use If-Match to detect a replaced object. A truncated download always raises an error. `is_large`
    selects the retry policy for snapshot data. It is safe to call `close` at any time and more than once.
    """

    def __init__(self, bucket: S3Bucket, key: str, *, is_large: bool, version_id: str | None = None) -> None:
        self._bucket = bucket
        self._key = key
        self._is_large = is_large
        self._access = bucket.access | ({"VersionId": version_id} if version_id else {})
        self._answer = self._get()
        self.size_bytes = int(self._answer["ContentLength"])
        self._etag = str(self._answer.get("ETag") or "")
        self._position = 0

    def chunks(self) -> Iterator[bytes]:
        """Yield all bytes in chunks of up to 1 MiB."""
        failures = 0
        while self._position < self.size_bytes:
            try:
                chunk = self._read()
            except StoreUnreachable:
                failures += 1
                if failures > _BREAKS_WITHOUT_PROGRESS or not self._etag:
                    raise
                self._resume()
                continue
            failures = 0
            self._position += len(chunk)
            yield chunk

    def close(self) -> None:
        with contextlib.suppress(*LIBRARY_ERRORS):  # the connection is being discarded anyway
            self._answer["Body"].close()

    def _get(self, **range_parameters: Any) -> BucketAnswer:
        retry_policy = self._bucket.for_objects if self._is_large else None
        return self._bucket.call(
            "get_object", key=self._key, retry_policy=retry_policy, **range_parameters, **self._access
        )

    def _read(self) -> bytes:
        with self._bucket.translating("get_object", key=self._key):
            chunk: bytes = self._answer["Body"].read(min(CHUNK_BYTES, self.size_bytes - self._position))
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
            raise StoreError(
                "the object was replaced during the download",
                subject=self._bucket.url(self._key),
                next_step="Try again, and check whether another client is writing to this bucket.",
            ) from error
        self._answer = response
        if response.get("ContentRange") != f"bytes {self._position}-{self.size_bytes - 1}/{self.size_bytes}":
            raise StoreUnreachable(
                "the connection was lost, and the store does not support resuming a download",
                subject=self._bucket.url(self._key),
                next_step="Restart the download.",
            )
