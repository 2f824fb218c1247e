"""Implements `ObjectStore` for a bucket in Google Cloud Storage."""

from __future__ import annotations

import shlex
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from io import BytesIO
from itertools import chain
from typing import Any

from google.auth.credentials import AnonymousCredentials
from google.cloud.storage import Blob, Bucket
from google.cloud.storage.exceptions import DataCorruption

from etcd_dr.adapters.stores.ca_bundle import read_ca_bundle
from etcd_dr.adapters.stores.errors import object_exists_error, object_too_large_error, soft_deleted_error
from etcd_dr.adapters.stores.gcs.client import GcsClient, GcsRequestOptions
from etcd_dr.adapters.stores.gcs.credentials import make_signing_credentials
from etcd_dr.adapters.stores.gcs.download import GcsDownload
from etcd_dr.adapters.stores.gcs.failures import LIBRARY_ERRORS
from etcd_dr.adapters.stores.gcs.lifecycle import advise_on_noncurrent_versions, parse_rules
from etcd_dr.adapters.stores.gcs.resumable import GcsUploadSession
from etcd_dr.adapters.stores.gcs.retention import LockedBlob, advise_on_locking, describe_locking
from etcd_dr.adapters.stores.gcs.upload import GcsUpload, GcsUploadPipe
from etcd_dr.adapters.stores.gcs.versions import parse_hidden_objects
from etcd_dr.adapters.stores.object_keys import (
    is_valid_key,
    is_valid_segment,
    validate_folder,
    validate_key,
    validate_prefix,
)
from etcd_dr.adapters.stores.previous_versions import upload_previous_version
from etcd_dr.adapters.stores.probe import DELETE_CHECK_NAME, probe_guarantees, probe_key, probe_read_back
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreMisconfigured
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import OnOmitted, PresignedUrl, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

_WRITE_ID_KEY = "etcd-dr-write"
_LISTING_FIELDS = "kind,nextPageToken,prefixes,items(name,size,timeCreated,generation,timeDeleted,softDeleteTime)"
_MAX_SINGLE_REQUEST_BYTES = 8 << 20
"""The size above which the SDK would switch to its own resumable upload."""
_MAX_SIGNED_URL_LIFETIME = timedelta(days=7)


class GcsObjectStore:
    """The constructor validates the files that the configuration refers to, but it makes no network requests."""

    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self, section: GcsSection, *, prefix: str, context: Context, allow_empty_segments: bool = False
    ) -> None:
        self._section = section
        self._folder = f"{prefix.removesuffix('/')}/" if prefix else ""
        self._context = context
        self._allow_empty_segments = allow_empty_segments
        self._client = GcsClient(section, folder=self._folder, context=context)
        self._bucket = self._client.bucket
        self._call_options = self._client.call_options
        self._probe_lock = threading.Lock()
        self._guarantees: StoreGuarantees | None = None

    def url(self, key: str = "") -> str:
        return self._client.url(key)

    def guarantees(self) -> StoreGuarantees:
        with self._probe_lock:
            if self._guarantees is None:
                self._client.check_bucket()  # invalid credentials must not be reported as read-only
                bucket = self._read_bucket()
                self._guarantees = probe_guarantees(
                    probe_key(self._folder, self._context.tokens),
                    create=self._write_probe,
                    delete=self._delete,
                    describe_locking=partial(describe_locking, self._section, bucket),
                )
            return self._guarantees

    def advice(self) -> str:
        try:
            bucket = self._read_bucket()
        except StoreMisconfigured:
            return ""
        if bucket is None:
            return ""
        return advise_on_locking(self._section, bucket) or advise_on_noncurrent_versions(bucket, self._folder)

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        return self._write(self._new_blob(key), bytes(body), if_absent=if_absent, options=self._call_options)

    def check_writable(self, key: str) -> None:
        """Start a resumable upload and cancel it. This requires write access, but creates no object."""
        blob = self._new_blob(key)
        with self._client.translate_errors(key, is_bucket_request=True):
            session_url = blob.create_resumable_upload_session(**self._call_options)
        with suppress(*LIBRARY_ERRORS):  # an unused session expires
            self._client.session.delete(session_url, timeout=self._call_options["timeout"])

    def check_read_back(self) -> None:
        probe_read_back(
            self._folder,
            create=self._write_probe,
            read=lambda key: GcsDownload(self._client, key, self._call_options).close(),
            delete=self._delete,
        )

    def check_deletable(self, folder: str) -> None:
        key = validate_folder(folder, store=self.url()) + DELETE_CHECK_NAME
        with suppress(ObjectMissing), self._client.translate_errors(key):
            self._bucket.delete_blob(key, **self._call_options)

    def begin_upload(self, key: str) -> GcsUpload:
        send = partial(self._write, self._new_blob(key), if_absent=True, options=self._client.transfer_options)
        return GcsUpload(send, url=self.url(key), part_size_bytes=self._section.part_size_bytes, context=self._context)

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._read_small(key, limit_bytes=limit_bytes)

    def _read_small(self, key: str, *, limit_bytes: int, generation: str | None = None) -> bytes:
        with closing(GcsDownload(self._client, self._validate_key(key), self._call_options, generation)) as download:
            if download.size_bytes > limit_bytes:
                raise object_too_large_error(self.url(key), size_bytes=download.size_bytes, limit_bytes=limit_bytes)
            return b"".join(download.chunks())

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        with closing(GcsDownload(self._client, self._validate_key(key), self._client.transfer_options)) as download:
            yield download.chunks()

    def head(self, key: str) -> StoreEntry:
        return _to_entry(self._read_metadata(self._validate_key(key)))

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        blob = self._bucket.blob(self._validate_key(key))
        ca_bundle = read_ca_bundle(self._client.transport.ca_file)
        with self._client.translate_errors(key):
            credentials = self._client.current_credentials()
            if isinstance(credentials, AnonymousCredentials):
                return PresignedUrl(self._client.media_url(key), ca_bundle)
            request = partial(self._client.token_request, timeout=self._call_options["timeout"])
            url = blob.generate_signed_url(
                version="v4",
                expiration=min(timedelta(seconds=seconds), _MAX_SIGNED_URL_LIFETIME),
                credentials=make_signing_credentials(credentials, request, url=self.url(key)),
            )
        return PresignedUrl(url, ca_bundle)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        for page in self._list_pages(validate_prefix(prefix, store=self.url())):
            for blob in page:
                if is_valid_key(blob.name, allow_empty_segments=self._allow_empty_segments):
                    yield StoreEntry(blob.name, blob.size or 0, blob.time_created)
                elif on_omitted is not None and not blob.name.endswith("/"):  # a folder marker is not a file
                    on_omitted(blob.name)

    def list_folders(self, prefix: str) -> Iterator[str]:
        yield from _folder_names(self._list_pages(validate_folder(prefix, store=self.url()), delimiter="/"), prefix)

    def delete(self, key: str) -> None:
        self._delete(self._validate_key(key))

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield nothing. Cloud Storage cannot list resumable uploads, and it discards them after a week."""
        validate_prefix(prefix, store=self.url())
        yield from ()

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        """Do nothing, because this store never reports unfinished uploads."""

    def is_versioned(self) -> bool | None:
        """Return None, because noncurrent versions remain after versioning is disabled."""
        return None

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        pages = self._list_pages_with_deleted(validate_folder(prefix, store=self.url()), delimiter="/")
        yield from sorted(set(_folder_names(pages, prefix)))

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        pages = self._list_pages_with_deleted(validate_prefix(prefix, store=self.url()))
        yield from parse_hidden_objects(chain.from_iterable(pages))

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        if hidden.is_soft_deleted:
            raise soft_deleted_error(self.url(hidden.key))
        return self._read_small(hidden.key, limit_bytes=limit_bytes, generation=hidden.version_id)

    def undelete(self, hidden: HiddenObject) -> None:
        key = self._validate_key(hidden.key)
        options = self._client.transfer_options
        if hidden.is_soft_deleted:
            with suppress(ObjectExists), self._client.translate_errors(key):
                self._bucket.restore_blob(key, generation=hidden.version_id, if_generation_match=0, **options)
        else:
            with closing(GcsDownload(self._client, key, options, hidden.version_id)) as download:
                upload_previous_version(self, key, download.chunks())

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        bucket = self._read_bucket()
        if bucket is None:
            raise StoreDenied(
                "access denied (storage.buckets.get)",
                subject=self.url(),
                next_step=hint(
                    "Grant roles/storage.legacyBucketReader on the bucket. To show the rules, run:",
                    ShellCommand(f"gcloud storage buckets describe {self.url()} --format 'json(lifecycle_config)'"),
                ),
            )
        return tuple(parse_rules(bucket))

    def close(self) -> None:
        self._client.transport.close()

    def _validate_key(self, key: str) -> str:
        return validate_key(key, store=self.url(), allow_empty_segments=self._allow_empty_segments)

    def _list_pages(self, prefix: str, **query: object) -> Iterator[Any]:
        with self._client.translate_errors(prefix, is_bucket_request=True):
            yield from self._bucket.list_blobs(
                prefix=prefix, fields=_LISTING_FIELDS, **query, **self._call_options
            ).pages

    def _list_pages_with_deleted(self, prefix: str, **query: object) -> Iterator[Any]:
        """List all versions and then the soft-deleted objects, because one request cannot include both."""
        # The SDK sends a bool as "True", which fake-gcs-server ignores.
        yield from self._list_pages(prefix, versions="true", **query)
        try:
            yield from self._list_pages(prefix, soft_deleted=True, **query)
        except StoreMisconfigured as error:
            if error.context.get("status") != 400:  # The response for a bucket without a soft delete policy.
                raise

    def _read_bucket(self) -> Bucket | None:
        """Return the bucket's settings, or None if access to them is denied."""
        with suppress(StoreDenied), self._client.translate_errors("", is_bucket_request=True):
            return self._bucket.client.get_bucket(self._section.bucket, **self._call_options)
        return None

    def _read_metadata(self, key: str) -> Blob:
        blob = self._bucket.blob(key)
        with self._client.translate_errors(key):
            blob.reload(**self._call_options)
        return blob

    def _new_blob(self, key: str) -> Blob:
        return LockedBlob(self._validate_key(key), self._bucket, self._section, self._context.clock.now())

    def _write_probe(self, key: str) -> None:
        self._write(self._bucket.blob(key), b"etcd-dr probe\n", if_absent=True, options=self._call_options)

    def _write(
        self, blob: Blob, data: bytes | GcsUploadPipe, *, if_absent: bool, options: GcsRequestOptions
    ) -> StoreEntry:
        key = blob.name
        write_id = uuid.uuid4().hex
        blob.metadata = {_WRITE_ID_KEY: write_id}
        try:
            with self._client.translate_errors(key):
                self._upload(blob, data, if_absent=if_absent, options=options)
        except StoreError as error:
            if not _is_conflict(error) and error.context.get("status") not in (404, 410):
                raise
            # If a response was lost, the retry finds that the object exists or that the upload has ended.
            with suppress(ObjectMissing):
                existing = self._read_metadata(key)
                if (existing.metadata or {}).get(_WRITE_ID_KEY) == write_id:
                    return _to_entry(existing)
            if if_absent and _is_conflict(error):
                raise object_exists_error(self.url(key)) from error
            raise
        return _to_entry(blob)

    def _upload(self, blob: Blob, data: bytes | GcsUploadPipe, *, if_absent: bool, options: GcsRequestOptions) -> None:
        """Upload the data, and set the properties of `blob` to the new object's metadata."""
        request = {"content_type": "application/octet-stream", "if_generation_match": 0 if if_absent else None}
        if isinstance(data, bytes) and len(data) <= _MAX_SINGLE_REQUEST_BYTES:
            blob.upload_from_string(data, **request, **options)
            return
        session_url = blob.create_resumable_upload_session(**request, **options)
        session = GcsUploadSession(self._client, session_url, options, url=self.url(blob.name))
        stream = BytesIO(data) if isinstance(data, bytes) else data
        resource = session.send(stream.read, part_size_bytes=self._section.part_size_bytes)
        blob._set_properties(resource)  # noqa: SLF001 - the SDK has no public way to parse metadata
        if blob.crc32c != session.checksum:
            with suppress(*LIBRARY_ERRORS):
                blob.delete(**self._call_options)
            raise DataCorruption(None)

    def _delete(self, key: str) -> None:
        # The precondition prevents a retry from deleting a newer object, such as another process's lock. Specifying
        # `generation` instead would bypass versioning.
        with suppress(ObjectMissing, ObjectExists):
            blob = self._read_metadata(key)
            self._raise_if_locked(blob)
            with self._client.translate_errors(key):
                self._bucket.delete_blob(key, if_generation_match=blob.generation, **self._call_options)

    def _raise_if_locked(self, blob: Blob) -> None:
        url = self.url(blob.name)
        if blob.temporary_hold or blob.event_based_hold:
            kind = "temporary" if blob.temporary_hold else "event-based"
            raise ObjectLocked(
                f"the object is under a hold ({kind})",
                subject=url,
                next_step=hint(
                    "If you are authorized to do so, release the hold first:",
                    ShellCommand(f"gcloud storage objects update {shlex.quote(url)} --no-{kind}-hold"),
                ),
                context={"legal_hold": True},
            )
        until = _to_entry(blob).locked_until
        if until is not None and until > self._context.clock.now():
            raise ObjectLocked(
                f"the object is locked until {until:%Y-%m-%d %H:%M} UTC",
                subject=url,
                next_step="No action is required. The first retention run after the lock expires will delete the "
                "object.",
                context={"locked_until": format_rfc3339_exact(until)},
            )


def _folder_names(pages: Iterator[Any], prefix: str) -> Iterator[str]:
    for page in pages:
        names = (folder.removeprefix(prefix).removesuffix("/") for folder in page.prefixes)
        yield from filter(is_valid_segment, names)


def _to_entry(blob: Blob) -> StoreEntry:
    """Convert object metadata. The creation time is used, because `updated` also changes if a hold is set."""
    resource = blob._properties  # noqa: SLF001 - the SDK's accessors cannot parse a time with a UTC offset
    timestamps = (resource.get("retentionExpirationTime"), (resource.get("retention") or {}).get("retainUntilTime"))
    retention_times = [datetime.fromisoformat(timestamp).astimezone(UTC) for timestamp in timestamps if timestamp]
    return StoreEntry(blob.name, blob.size or 0, blob.time_created, max(retention_times, default=None))


def _is_conflict(error: StoreError) -> bool:
    """Return whether a write failed because the object exists. Replacing an object requires permission to delete it."""
    return isinstance(error, ObjectExists | ObjectLocked) or error.context.get("action") == "storage.objects.delete"
