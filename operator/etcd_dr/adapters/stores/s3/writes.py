"""Conditional (put-if-absent) writes to an S3 bucket.

Some stores accept If-None-Match but ignore it, so support is tested with a probe. The probe writes one object under
`.etcd-dr-probe/` twice with `If-None-Match: *`, and expects HTTP 412 for the second write (docs/decisions.md, 2). If
the credentials do not allow the probe, each write checks for an existing object first and still sends the header.

If the response to a successful write is lost, the retry conflicts with the object that the first attempt created. Each
object therefore has a random write ID in its metadata, which distinguishes this case from a real conflict.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Sequence
from datetime import UTC
from email.utils import parsedate_to_datetime
from enum import Enum
from typing import Any

from etcd_dr.adapters.stores.errors import object_exists_error
from etcd_dr.adapters.stores.object_keys import validate_key
from etcd_dr.adapters.stores.probe import probe_key
from etcd_dr.adapters.stores.s3.bucket import (
    UNSUPPORTED_STATUSES,
    WRITE_ID_KEY,
    S3Bucket,
    S3Parameters,
    checksum_parameters,
    entry_from_head,
)
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
)
from etcd_dr.ports.context import Cancellation, Clock, EventSink, Pause, TokenSource
from etcd_dr.ports.object_store import StoreEntry


class ConditionalWriteSupport(Enum):
    """A store's support for If-None-Match. Each value is a user-facing description."""

    SUPPORTED = "conditional writes are supported (a second write to the same key was rejected with HTTP 412)"
    IGNORED = (
        "the store ignores If-None-Match, so concurrent writers can overwrite each other's objects. etcd-dr checks "
        "for an existing object before each write, but the check is not atomic"
    )
    REJECTED = (
        "the store rejects If-None-Match, so concurrent writers can overwrite each other's objects. etcd-dr checks "
        "for an existing object before each write, but the check is not atomic"
    )
    LOCKED = (
        "If-None-Match support is unknown because a bucket lock rejected the test write. etcd-dr sends "
        "If-None-Match and also checks for an existing object before each write"
    )
    UNKNOWN = (
        "If-None-Match support is unknown because these credentials are not allowed to write the test object. "
        "etcd-dr sends If-None-Match and also checks for an existing object before each write"
    )


class S3BucketWriter(S3Bucket):
    """A bucket client that can create objects without overwriting existing ones.

    To test whether the store supports conditional writes, the client writes a probe object. That object is stored under
    `prefix`, because a bucket policy may deny access to all other prefixes.
    """

    def __init__(
        self,
        section: S3Section,
        *,
        clock: Clock,
        tokens: TokenSource,
        prefix: str = "",
        allow_empty_segments: bool = False,
        events: EventSink | None = None,
        cancellation: Cancellation | None = None,
        fail_fast: bool = False,
        pause: Pause | None = None,
    ) -> None:
        super().__init__(
            section, clock=clock, events=events, cancellation=cancellation, fail_fast=fail_fast, pause=pause
        )
        self._tokens = tokens
        self._allow_empty_segments = allow_empty_segments
        self._folder = f"{prefix}/" if prefix else ""
        self._mutex = threading.Lock()
        self._probe_result: ConditionalWriteSupport | None = None

    def _validate_key(self, key: str) -> str:
        return validate_key(key, store=self.url(), allow_empty_segments=self._allow_empty_segments)

    def conditional_writes(self) -> ConditionalWriteSupport:
        """Return the store's level of support for conditional writes.

        The first call probes the store and caches the result. Errors are not cached.
        """
        with self._mutex:
            if self._probe_result is None:
                self._probe_result = self._probe()
            return self._probe_result

    def prepare_conditional_write(self, key: str, *, is_multipart: bool = False) -> S3Parameters:
        """Return the request parameters that prevent a write from overwriting an existing object.

        If the store might not enforce this condition, this method first checks for an object at `key`, and raises
        ObjectExists if it finds one.
        """
        support = self.conditional_writes()
        if is_multipart or support is not ConditionalWriteSupport.SUPPORTED:
            try:
                self.raise_if_exists(key)
            except StoreDenied:  # write-only credentials must rely on If-None-Match
                if support is not ConditionalWriteSupport.SUPPORTED:
                    raise
        return (
            {}
            if support in {ConditionalWriteSupport.IGNORED, ConditionalWriteSupport.REJECTED}
            else {"IfNoneMatch": "*"}
        )

    def raise_if_exists(self, key: str) -> None:
        try:
            self.head_object(key, retry_policy=self.transfer_policy)
        except ObjectMissing:
            return
        raise self.already_exists_error(key)

    def already_exists_error(self, key: str) -> ObjectExists:
        return object_exists_error(self.url(key))

    def prepare_new_object(self) -> tuple[str, S3Parameters]:
        write_id = self._tokens.token()
        return write_id, self.creation_parameters(write_id=write_id)

    def put(self, key: str, body: bytes | bytearray, *, if_absent: bool) -> StoreEntry:
        """Write an object in a single request. Raises ObjectExists or ObjectLocked."""
        self._validate_key(key)
        condition = self.prepare_conditional_write(key) if if_absent else {}
        write_id, parameters = self.prepare_new_object()
        try:
            response = self.checksums.send(
                lambda algorithm: self.call(
                    "put_object", key=key, Body=body, **parameters, **checksum_parameters(body, algorithm), **condition
                )
            )
        except (ObjectExists, ObjectLocked) as error:
            with contextlib.suppress(StoreError):
                head = self.head_object(key, retry_policy=self.transfer_policy)
                if head.get("Metadata", {}).get(WRITE_ID_KEY) == write_id:
                    return entry_from_head(key, head)
            if if_absent and isinstance(error, ObjectLocked):  # locks apply only to existing objects
                raise self.already_exists_error(key) from error
            raise
        try:  # the Date header is the only timestamp in a PutObject response
            stored_at = parsedate_to_datetime(response["ResponseMetadata"]["HTTPHeaders"].get("date", "")).astimezone(
                UTC
            )
        except ValueError:
            stored_at = self.now()
        return StoreEntry(key, len(body), stored_at, parameters.get("ObjectLockRetainUntilDate"))

    def _probe(self) -> ConditionalWriteSupport:
        key = probe_key(self._folder, self._tokens)
        versions: list[str | None] = []
        try:
            versions.append(self._put_probe(key, IfNoneMatch="*"))
            versions.append(self._put_probe(key, IfNoneMatch="*"))
        except ObjectExists:
            # The key is unique, so a conflict on the first write must come from a retry after a lost response.
            versions = versions or [None]
            return ConditionalWriteSupport.SUPPORTED
        except ObjectLocked:  # Cloudflare R2 with a lock rule
            return ConditionalWriteSupport.LOCKED
        except StoreDenied as error:
            if error.context.get("code") != "AccessDenied":
                raise
            return ConditionalWriteSupport.UNKNOWN
        except StoreMisconfigured as error:
            if error.context.get("status") not in UNSUPPORTED_STATUSES:
                raise
            versions.append(self._put_probe(key))  # raises if the error was unrelated to the header
            return ConditionalWriteSupport.REJECTED
        finally:
            self._remove_probe(key, versions)
        return ConditionalWriteSupport.IGNORED

    def _remove_probe(self, key: str, versions: Sequence[str | None]) -> None:
        """Delete the object that was written to test conditional writes, ignoring any store errors.

        If permission to delete a version is denied, the object is hidden with a delete marker instead.
        """
        for version in versions:
            version_parameters: S3Parameters = {"VersionId": version} if version else {}
            try:
                self.call("delete_object", key=key, **version_parameters)
            except StoreDenied:
                if version:
                    with contextlib.suppress(StoreError):
                        self.call("delete_object", key=key)
                return
            except StoreError:
                continue

    def _put_probe(self, key: str, **condition: Any) -> str | None:
        """Write a probe object to test conditional writes, and return its version ID, if any.

        The configured encryption is applied, because a bucket policy may require it. Other object settings, such as
        retention, are not.
        """
        body = b"etcd-dr asks whether this store honours If-None-Match\n"
        encryption = self.encryption_parameters()
        response = self.checksums.send(
            lambda algorithm: self.call(
                "put_object", key=key, Body=body, **encryption, **checksum_parameters(body, algorithm), **condition
            )
        )
        return response.get("VersionId") or None
