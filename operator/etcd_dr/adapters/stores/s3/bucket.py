"""One bucket, and the only place that calls boto3: every call goes through `call`, so every error is translated, and
what may pass is tried again.

- What every object carries (encryption, lock, class, tags), and what every access to one must say again (SSE-C), is
  put together here.
- A download whose connection breaks is resumed behind the last byte received, and only from the same object (If-Match
  with its ETag). The length announced at first must be reached: a short object is never passed off as whole.

How long a request may be silent, and when it is tried again (`RetryPolicy`):
- What makes an object is worth waiting for: nothing but the number of tries ends it, whatever time they take. With the
  default of five the pauses alone are 40 s, so a store that restarts costs no snapshot.
- Everything else has `call_timeout` for all its tries together, because a person may be waiting. The last one begins
  near the end of it.
- An outage is waited out once. When one request has done so in vain, those after it are tried twice until the store
  answers again: a recovery writes dozens of journal entries, and must not wait 40 s for each.
- An address at which nothing was ever met (a port that refuses, a name that nobody knows) is probably wrong. Whoever
  waits for a mere look is told so after three seconds. What saves a snapshot, and the operator, wait as for any outage.
- The pauses are our own. botocore's five tries are over within a second, and after nine failures its retry quota leaves
  one try to each request. Requests fail at moments of their own, so there is no random part.

Which checksum goes with a body, for the store to compare with what arrived (`Checksums`):
- What is configured is sent, and nothing else.
- Where nothing is configured, CRC32C is tried first: the store keeps it with the object. Backblaze B2 and others refuse
  every header of it; then MD5 is sent, or no checksum at all. What the store took is sent from then on.
- A refusal counts only when the same request passes with another checksum: most have nothing to do with it.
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
"""What a request that makes an object survives with the default number of tries, and more."""
_TRIES_AFTER_AN_OUTAGE = 2
_WRONG_ADDRESS_SECONDS = 3.0
Parameters = dict[str, Any]
Answer = TypeVar("Answer")
KINDS = ("crc32c", "md5", "none")
"""From the most to the least that a store can do with it."""
STATUSES_OF_REFUSAL = {400, 405, 501}
"""What stores answer to headers that they do not know."""
BucketAnswer = Mapping[str, Any]
WRITE_MARK = "etcd-dr-write"
"""Metadata with a random word per write: it tells our own object from another's when an answer was lost."""
CHUNK_BYTES = 1024 * 1024
_MAKES_OBJECTS = frozenset({"put_object", "create_multipart_upload", "upload_part", "complete_multipart_upload"})
"""Requests whose failure would cost what was uploaded before."""
_REFUSALS_OF_A_REGION = frozenset({"InvalidRegionName", "AuthorizationHeaderMalformed", "400"})
"""HEAD is answered without a code, so that botocore has the status in its place."""
_WORTH_A_WORD_SECONDS = 1.0
"""Pauses longer than this are logged: a user who waits wants to know for what."""
_BREAKS_WITHOUT_PROGRESS = 2


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """`silence_seconds` is for one try, `budget_seconds` for all tries of one request; None: they
    take what they take."""

    silence_seconds: float
    attempts: int
    budget_seconds: float | None = None

    @classmethod
    def for_calls(cls, section: S3Section) -> RetryPolicy:
        """For requests that a healthy store answers at once."""
        budget = section.call_timeout.total_seconds()
        silence = min(section.read_timeout.total_seconds(), budget / _TRIES_WITHIN_A_CALL)
        return cls(silence, section.attempts, budget)

    @classmethod
    def for_objects(cls, section: S3Section) -> RetryPolicy:
        """For what makes an object, and for the bytes of a snapshot on their way back."""
        return cls(section.read_timeout.total_seconds(), section.attempts)

    def after_an_outage(self) -> RetryPolicy:
        """Return the policy with a store that was given up."""
        return replace(self, attempts=min(self.attempts, _TRIES_AFTER_AN_OUTAGE))

    def with_a_wrong_address(self) -> RetryPolicy:
        """Return the policy with an address at which nothing was met yet."""
        return replace(self, budget_seconds=min(self.budget_seconds or _WRONG_ADDRESS_SECONDS, _WRONG_ADDRESS_SECONDS))

    def silence_of_try(self, *, spent_seconds: float) -> float:
        """Return how long a try may be silent that begins so many seconds after the first one."""
        if self.budget_seconds is None:
            return self.silence_seconds
        least = self.budget_seconds * _LEFT_FOR_THE_LAST_TRY
        return min(self.silence_seconds, max(self.budget_seconds - spent_seconds, least))

    def pause_after(self, tries: int, *, spent_seconds: float, last_seconds: float) -> float | None:
        """Return how long to wait before the next try, or None when the last one was the last.

        `spent_seconds` is what all tries took, with their pauses, and `last_seconds` what the last one took: the next
        one is expected to take as long.
        """
        if tries >= self.attempts:
            return None
        pause = min(_FIRST_PAUSE_SECONDS * _GROWTH ** (tries - 1), _LONGEST_PAUSE_SECONDS)
        if self.budget_seconds is None:
            return pause
        room = self.budget_seconds - spent_seconds - max(last_seconds, self.budget_seconds * _LEFT_FOR_THE_LAST_TRY)
        return min(pause, room) if room > 0 else None


class Checksums:
    """The checksums for one bucket. May be used from several threads."""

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

    def sending(self, request: Callable[[str], Answer]) -> Answer:
        """Return what `request` returns, which is called with the kind of checksum to send.

        It is called again with the next kind when the store refuses what it sent. Raises the first refusal when none
        passes.
        """
        refusal: StoreMisconfigured | None = None
        for number, kind in enumerate(kinds := self._kinds):
            try:
                answer = request(kind)
            except StoreMisconfigured as error:
                refusal = refusal or error
                if error.context.get("status") not in STATUSES_OF_REFUSAL:
                    break
                continue
            if refusal is not None:
                self._kinds = kinds[number:]
                self._events.emit(
                    "store.checksums_refused", store=f"s3://{self._section.bucket}/", reason=refusal.message, sent=kind
                )
            return answer
        raise refusal or AssertionError("the list of checksum algorithms is empty")


def checksum(body: bytes | bytearray, kind: str) -> Parameters:
    """Return the parameters of a request that carry this kind of checksum of `body`."""
    match kind:
        case "crc32c":
            return {"ChecksumCRC32C": base64.b64encode(crc32c.crc32c(body).to_bytes(4, "big")).decode()}
        case "md5":
            digest = hashlib.md5(body, usedforsecurity=False).digest()
            return {"ContentMD5": base64.b64encode(digest).decode()}
        case _:
            return {}


class S3Bucket:
    """Calls for one bucket. May be used from several threads, as boto3's clients may.

    `pause` waits before a request is tried again, until `cancellation` ends it. `is_awaited`: see `RetryPolicy`.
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
        """What reading an object, or adding a part to it, must say."""
        if section.sse_customer_key_file is not None:
            # botocore adds the MD5 of the key and encodes both (handlers.py, sse_md5).
            key = _read_key(section.sse_customer_key_file)
            self.access = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key}
        self._clock = clock
        self._cancellation = cancellation or CancellationSwitch()
        self._pause = pause or CancellablePause(self._cancellation)
        self._may_be_wrong = is_awaited
        """Whether somebody waits, and nothing was ever met at the address."""
        self._is_known_to_exist = False
        self._is_given_up = False
        """Whether a request waited out an outage in vain, and the store has not answered since."""
        self.for_calls = RetryPolicy.for_calls(section)
        self.for_objects = RetryPolicy.for_objects(section)
        self._try = threading.local()
        with self.translating("create_client"):
            self._session = open_session(section)
            self._client = build_client(self._session, section)
            self._borrows_region = region_is_borrowed(self._session, section)
        if section.credential_paths and not uses_files(section):
            named = ", ".join(map(str, section.credential_paths))
            self.events.emit(
                "store.keys_from_environment",
                level="warning",
                store=self.url(),
                reason=f"credential files not found ({named}), using AWS_ACCESS_KEY_ID from the environment",
            )
        self._client.meta.events.register_first("before-call.s3", self._bound_silence)

    def _call_with_usual_region(
        self, operation: str, key: str, parameters: Parameters, *, refusal: StoreError
    ) -> BucketAnswer:
        """Ask once more without the region of the AWS environment, and stay with that unless it is refused as well.

        Cloudflare R2 and Garage know no region of AWS, and a pod of EKS always has one.
        """
        before = self._client
        self._borrows_region = False
        self._client = build_client(self._session, self.section, borrows_region=False)
        self._client.meta.events.register_first("before-call.s3", self._bound_silence)
        try:
            return self._call_once(operation, key, parameters)
        except StoreError as error:
            if error.context.get("code") not in _REFUSALS_OF_A_REGION:
                raise
            self._client = before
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
        """Return the answer of a method of boto3's client; `key` becomes its Key where there is one.

        `retry_policy` is that for objects where the request makes one, else that for calls, unless it is given.
        `is_over` is asked after each failure: a request that is not wanted any more is not tried again.

        Raises Cancelled when a request to stop ends a pause. What is asked after that, to clean up, is tried once and
        fails with its own error.
        """
        retry_policy = retry_policy or (self.for_objects if operation in _MAKES_OBJECTS else self.for_calls)
        if self._is_given_up:
            retry_policy = retry_policy.after_an_outage()
        begun = self._clock.monotonic()
        for tries in count(1):
            began = self._clock.monotonic()
            self._try.silence_seconds = retry_policy.silence_of_try(spent_seconds=began - begun)
            try:
                return self._call_once(operation, key, parameters)
            except StoreUnreachable as error:
                now = self._clock.monotonic()
                self._may_be_wrong &= error.context.get("error") in NOTHING_MET
                allowed = retry_policy.with_a_wrong_address() if self._may_be_wrong else retry_policy
                pause = allowed.pause_after(tries, spent_seconds=now - begun, last_seconds=now - began)
                if pause is None or is_over() or self._cancellation.is_cancelled:
                    self._is_given_up |= self._may_be_wrong or now - begun > OUTAGE_SECONDS
                    raise
                if pause > _WORTH_A_WORD_SECONDS:
                    self._say_that_we_wait(error, tries=tries, pause=pause)
                self._pause(pause)
                if is_over():
                    raise
        raise AssertionError("unreachable code")

    def _call_once(self, operation: str, key: str, parameters: Parameters) -> BucketAnswer:
        where = {"Key": key} if key else {}
        try:
            with self.translating(operation, key=key):
                answer: BucketAnswer = getattr(self._client, operation)(
                    Bucket=self.section.bucket, **where, **parameters
                )
        except StoreUnreachable:
            raise
        except StoreError as error:
            if self._borrows_region and error.context.get("code") in _REFUSALS_OF_A_REGION:
                return self._call_with_usual_region(operation, key, parameters, refusal=error)
            self._is_given_up = self._may_be_wrong = False
            raise
        self._is_given_up = self._may_be_wrong = False
        return answer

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

    def _bound_silence(self, context: Parameters, **_rest: object) -> None:
        """Tell botocore how long this try may be silent (httpsession.py, _get_request_timeout)."""
        context["read_timeout"] = self._try.silence_seconds

    @contextmanager
    def translating(self, operation: str, *, key: str = "") -> Iterator[None]:
        """Translate what the libraries raise in the block, for `operation` on `key`."""
        try:
            yield
        except LIBRARY_ERRORS as error:
            raise translated(error, section=self.section, operation=operation, key=key, now=self.now()) from error

    def facts(self, key: str, *, retry_policy: RetryPolicy | None = None) -> BucketAnswer:
        """Return HeadObject's answer. HEAD answers 404 for a missing bucket too, so the bucket is asked once."""
        try:
            return self.call("head_object", key=key, retry_policy=retry_policy, **self.access)
        except ObjectMissing:
            if not self._is_known_to_exist:
                with contextlib.suppress(StoreDenied):  # 403 is what an existing bucket says to those without the right
                    self.call("head_bucket")
                self._is_known_to_exist = True
            raise

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Sign here, and ask the store nothing. The URL ends earlier where the credentials do."""
        if self.access:
            raise StoreError(
                "cannot use a presigned URL with SSE-C: this would expose the encryption key for all snapshots",
                subject=self.url(key),
            )
        bundle = self.section.ca_file or os.environ.get("AWS_CA_BUNDLE")
        with self.translating("get_object", key=key):
            where = {"Bucket": self.section.bucket, "Key": key}
            url = self._client.generate_presigned_url("get_object", Params=where, ExpiresIn=seconds)
        body = (
            read_named(
                Path(bundle),
                next_step=hint(
                    "Check the path and its permissions:", ShellCommand(f"ls -lL {shlex.quote(str(bundle))}")
                ),
            )
            if bundle
            else b""
        )
        return PresignedUrl(url, body.decode("ascii", errors="ignore"))  # comments may have names in UTF-8

    def close(self) -> None:
        self._client.close()

    def for_creation(self, *, mark: str) -> Parameters:
        """Return what a new object is made with; retention counts from now."""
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
        """Return how a new object is encrypted at rest; a policy may insist on it."""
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


def stored_object(key: str, answer: BucketAnswer) -> StoreEntry:
    """Return what HeadObject told of an object; retention is told to those who may see it."""
    return StoreEntry(
        key=key,
        size_bytes=answer["ContentLength"],
        modified_at=answer["LastModified"],
        locked_until=answer.get("ObjectLockRetainUntilDate"),
    )


class ObjectReader:
    """An open object; `close` may be called at any point, and twice. `is_large`: the bytes of a snapshot."""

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
        breaks = 0
        while self._position < self.size_bytes:
            try:
                chunk = self._read()
            except StoreUnreachable:
                breaks += 1
                if breaks > _BREAKS_WITHOUT_PROGRESS or not self._etag:
                    raise
                self._resume()
                continue
            breaks = 0
            self._position += len(chunk)
            yield chunk

    def close(self) -> None:
        with contextlib.suppress(*LIBRARY_ERRORS):  # a connection that is thrown away has nothing to report
            self._answer["Body"].close()

    def _get(self, **part: Any) -> BucketAnswer:
        retry_policy = self._bucket.for_objects if self._is_large else None
        return self._bucket.call("get_object", key=self._key, retry_policy=retry_policy, **part, **self._access)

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
        wanted = f"bytes={self._position}-{self.size_bytes - 1}"
        try:
            answer = self._get(Range=wanted, IfMatch=self._etag)
        except ObjectExists as error:  # what 412 means to a put; here the object is no longer the one we began with
            raise StoreError(
                "the object was replaced during the download",
                subject=self._bucket.url(self._key),
                next_step="Try again, and check whether another client is writing to this bucket.",
            ) from error
        self._answer = answer
        if answer.get("ContentRange") != f"bytes {self._position}-{self.size_bytes - 1}/{self.size_bytes}":
            raise StoreUnreachable(
                "the connection was lost, and the store does not support resuming a download",
                subject=self._bucket.url(self._key),
                next_step="Restart the download.",
            )
