"""Implements `ObjectStore` for an S3 bucket.

Deletion depends on Object Lock and versioning:

- For an object under retention or a legal hold, ObjectLocked is raised and no delete request is sent. S3 would accept
  the request and add a delete marker, which hides the object without freeing space.
- If the bucket has Object Lock, each version is deleted explicitly, newest first. This frees the space, and the store
  enforces retention even if the credentials cannot read the lock status.
- If the bucket has versioning but no Object Lock, deletion adds a delete marker. The object remains recoverable until a
  NoncurrentVersionExpiration lifecycle rule removes it.
"""

from __future__ import annotations

import contextlib
import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from etcd_dr.adapters.stores.errors import object_too_large_error
from etcd_dr.adapters.stores.object_keys import is_valid_key, is_valid_segment, validate_folder, validate_prefix
from etcd_dr.adapters.stores.probe import DELETE_CHECK_NAME, probe_read_back
from etcd_dr.adapters.stores.s3.archive import parse_archive_state
from etcd_dr.adapters.stores.s3.bucket import (
    UNSUPPORTED_STATUSES,
    S3ObjectReader,
    S3Response,
    entry_from_head,
)
from etcd_dr.adapters.stores.s3.lifecycle import parse_rule
from etcd_dr.adapters.stores.s3.upload import S3Upload
from etcd_dr.adapters.stores.s3.versions import parse_hidden_objects
from etcd_dr.adapters.stores.s3.write_check import check_writable
from etcd_dr.adapters.stores.s3.writes import ConditionalWriteSupport, S3BucketWriter
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import OnOmitted, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

_MAX_VERSIONS = 1000
_OBJECT_TOKEN_FIELDS = {"ContinuationToken": "NextContinuationToken"}
_VERSION_TOKEN_FIELDS = {"KeyMarker": "NextKeyMarker", "VersionIdMarker": "NextVersionIdMarker"}
_ACCESS_DENIED_CODES = {"AccessDenied", "Forbidden", "403"}


def _is_listing_unavailable(error: StoreError) -> bool:
    if isinstance(error, StoreDenied):
        return error.context.get("code") in _ACCESS_DENIED_CODES
    is_unsupported = isinstance(error, StoreMisconfigured) and error.context.get("status") in UNSUPPORTED_STATUSES
    return is_unsupported or isinstance(error, ObjectMissing)


def _is_unsupported(error: StoreError) -> bool:
    is_rejected = error.context.get("status") in {404, *UNSUPPORTED_STATUSES}
    return is_rejected and not isinstance(error, StoreDenied) and error.context.get("code") != "NoSuchBucket"


@contextmanager
def _requires_bucket_permissions(permissions: str) -> Iterator[None]:
    """Replace the general hint for denied access with the permissions that an optional check requires."""
    try:
        yield
    except StoreDenied as error:
        if error.context.get("code") not in _ACCESS_DENIED_CODES:
            raise
        raise StoreDenied(
            f"access denied ({error.context['action']})",
            subject=error.subject,
            next_step=f"Grant {permissions} on the bucket.",
            context=error.context,
        ) from error


def _expires_noncurrent_versions(rules: Sequence[Mapping[str, Any]], folder: str) -> bool:
    for rule in rules:
        rule_filter = rule.get("Filter", {})
        prefix = rule_filter.get("Prefix", rule.get("Prefix", ""))
        covers_folder = rule_filter.keys() <= {"Prefix"} and folder.startswith(prefix)
        if rule.get("Status") == "Enabled" and "NoncurrentVersionExpiration" in rule and covers_folder:
            return True
    return False


def _folder_names(pages: Iterator[S3Response], prefix: str) -> Iterator[str]:
    for page in pages:
        for entry in page.get("CommonPrefixes", ()):
            name = entry["Prefix"][len(prefix) :].removesuffix("/")
            if is_valid_segment(name):
                yield name


class S3ObjectStore(S3BucketWriter):
    """An object store backed by an S3 bucket.

    The constructor validates the files that the configuration refers to, but it does not connect to S3.
    """

    signatures: Signatures = NO_SIGNATURES
    _has_lock: bool | None = None
    _is_known_versioned = False
    _has_warned_about_uploads = False

    def guarantees(self) -> StoreGuarantees:
        support = self.conditional_writes()
        has_lock = self._has_object_lock()
        lock = "Object Lock is enabled on the bucket" if has_lock else "Object Lock was not detected on the bucket"
        return StoreGuarantees(
            put_if_absent=support is ConditionalWriteSupport.SUPPORTED,
            object_lock=has_lock,
            detail=f"{support.value}; {lock}",
            can_write=support is not ConditionalWriteSupport.UNKNOWN,
        )

    def advice(self) -> str:
        """Return a warning if the bucket keeps deleted objects indefinitely as noncurrent versions.

        Return an empty string if there is nothing to warn about. Buckets with Object Lock need no warning, because
        etcd-dr explicitly deletes each object version in those buckets.
        """
        try:
            keeps_versions = self.call("get_bucket_versioning").get("Status") == "Enabled"
            if (
                not keeps_versions
                or self._has_object_lock()
                or _expires_noncurrent_versions(self._read_lifecycle_rules(), self._folder)
            ):
                return ""
        except StoreUnreachable:
            raise
        except StoreError:
            return ""
        rule = {
            "ID": "etcd-dr",
            "Status": "Enabled",
            "Filter": {"Prefix": self._folder},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 7},
        }
        return (
            "versioning is enabled, but no lifecycle rule expires noncurrent versions. Snapshots deleted by the "
            "retention policy still incur storage costs. Add this rule to the bucket's existing lifecycle rules: "
            f"{json.dumps(rule)}"
        )

    def _read_lifecycle_rules(self) -> Sequence[Mapping[str, Any]]:
        try:
            rules: Sequence[Mapping[str, Any]] = self.call("get_bucket_lifecycle_configuration").get("Rules", ())
        except StoreError as error:
            if error.context.get("code") != "NoSuchLifecycleConfiguration":
                raise
            return ()
        return rules

    def check_writable(self, key: str) -> None:
        check_writable(self, self._validate_key(key))
        self.conditional_writes()
        try:
            with contextlib.suppress(ObjectExists):
                self.prepare_conditional_write(key)
        except StoreDenied as error:
            raise StoreDenied(
                f"cannot check whether the key exists, which is required without conditional writes: {error.message}",
                subject=error.subject,
                next_step=error.next_step,
                context={**error.context, "is_read": True},
            ) from error

    def check_read_back(self) -> None:
        versions: list[str | None] = []
        probe_read_back(
            self._folder,
            create=lambda key: versions.append(self._put_probe(key, **self.prepare_conditional_write(key))),
            read=lambda key: S3ObjectReader(self, key, is_large=False).close(),
            delete=lambda key: self._remove_probe(key, versions),
        )

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        try:
            with _requires_bucket_permissions("s3:GetLifecycleConfiguration"):
                rules = self._read_lifecycle_rules()
        except StoreError as error:
            if _is_unsupported(error):
                return ()
            raise
        if any("Status" not in rule for rule in rules):  # Google Cloud Storage has its own schema
            raise StoreError(
                "the bucket's lifecycle rules are not in the S3 format",
                subject=self.url(),
                next_step="Open your storage provider's console and check the lifecycle rules against the retention "
                "policy.",
                context={"is_unsupported": True},
            )
        return tuple(action for rule in rules for action in parse_rule(rule, object_tags=self.section.tags))

    def is_versioned(self) -> bool | None:
        """Return whether versioning has ever been enabled, or None if access to that setting is denied.

        The result is cached only if it is True, because a user can enable versioning at any time.
        """
        if not self._is_known_versioned:
            try:
                self._is_known_versioned = bool(self.call("get_bucket_versioning").get("Status"))
            except StoreDenied:
                return True if self._has_object_lock() else None
            except StoreError as error:
                if not _is_unsupported(error):
                    raise
        return self._is_known_versioned

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        pages = self._paginate(
            "list_object_versions", validate_folder(prefix, store=self.url()), _VERSION_TOKEN_FIELDS, Delimiter="/"
        )
        try:
            with _requires_bucket_permissions("s3:GetBucketVersioning and s3:ListBucketVersions"):
                yield from _folder_names(pages, prefix)
        except StoreError as error:
            # A store without versions may deny GetBucketVersioning instead of reporting that it has none.
            if self._is_known_versioned or not _is_unsupported(error):
                raise

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        pages = self._paginate("list_object_versions", validate_prefix(prefix, store=self.url()), _VERSION_TOKEN_FIELDS)
        yield from parse_hidden_objects(pages)

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        reader = S3ObjectReader(self, self._validate_key(hidden.key), is_large=False, version_id=hidden.version_id)
        return self._read_small(reader, hidden.key, limit_bytes=limit_bytes)

    def undelete(self, hidden: HiddenObject) -> None:
        key = self._validate_key(hidden.key)
        # While versioning is suspended, a new object takes over the version ID "null" from a delete marker.
        if "null" in hidden.marker_ids:
            with contextlib.suppress(ObjectMissing):
                self.head_object(key)
                return
        for marker_id in hidden.marker_ids:
            try:
                self.call("delete_object", key=key, VersionId=marker_id)
            except ObjectMissing:
                continue
            except StoreDenied as error:
                if error.context.get("code") not in _ACCESS_DENIED_CODES:
                    raise
                raise StoreDenied(
                    "cannot remove the delete marker: access denied (s3:DeleteObjectVersion)",
                    subject=self.url(key),
                    next_step="Run the command again with credentials that have s3:DeleteObjectVersion on this prefix.",
                    context={**error.context, "action": "s3:DeleteObjectVersion"},
                ) from error

    def check_deletable(self, folder: str) -> None:
        """Delete a key that does not exist, and then the delete marker that this adds in a versioned bucket.

        The probe object cannot show this permission, because a policy may allow deletions only in the probe's folder.
        """
        key = validate_folder(folder, store=self.url()) + DELETE_CHECK_NAME
        with contextlib.suppress(ObjectMissing):
            if marker_id := self.call("delete_object", key=key).get("VersionId"):
                try:
                    self.call("delete_object", key=key, VersionId=marker_id)
                except StoreDenied:
                    if self._has_object_lock():  # Only then does `delete` remove versions.
                        raise

    def begin_upload(self, key: str) -> S3Upload:
        return S3Upload(self, self._validate_key(key))

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._read_small(
            S3ObjectReader(self, self._validate_key(key), is_large=False), key, limit_bytes=limit_bytes
        )

    def _read_small(self, reader: S3ObjectReader, key: str, *, limit_bytes: int) -> bytes:
        try:
            if reader.size_bytes > limit_bytes:
                raise object_too_large_error(self.url(key), size_bytes=reader.size_bytes, limit_bytes=limit_bytes)
            return b"".join(reader.chunks())
        finally:
            reader.close()

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        reader = S3ObjectReader(self, self._validate_key(key), is_large=True)
        try:
            yield reader.chunks()
        finally:
            reader.close()

    def head(self, key: str) -> StoreEntry:
        response = self.head_object(self._validate_key(key))
        entry = entry_from_head(key, response)
        archived = parse_archive_state(self.section, key, response)
        if archived is None or self._can_read(key):
            return entry
        return entry._replace(archived=archived)

    def _can_read(self, key: str) -> bool:
        """Read one byte, because a class name proves nothing. For example, Cloud Storage's ARCHIVE class is online."""
        try:
            self.call("get_object", key=key, Range="bytes=0-0", **self.sse_c_parameters)["Body"].close()
        except (StoreUnreachable, ObjectMissing):
            raise
        except StoreError:
            return False
        return True

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the objects under `prefix`. S3 returns them in UTF-8 byte order of their keys."""
        for page in self._paginate("list_objects_v2", validate_prefix(prefix, store=self.url()), _OBJECT_TOKEN_FIELDS):
            for entry in page.get("Contents", ()):
                if is_valid_key(entry["Key"], allow_empty_segments=self._allow_empty_segments):
                    archived = parse_archive_state(self.section, entry["Key"], entry)
                    yield StoreEntry(entry["Key"], entry["Size"], entry["LastModified"], archived=archived)
                elif on_omitted is not None and not entry["Key"].endswith("/"):  # a folder marker is not a file
                    on_omitted(entry["Key"])

    def list_folders(self, prefix: str) -> Iterator[str]:
        pages = self._paginate(
            "list_objects_v2", validate_folder(prefix, store=self.url()), _OBJECT_TOKEN_FIELDS, Delimiter="/"
        )
        yield from _folder_names(pages, prefix)

    def delete(self, key: str) -> None:
        self._validate_key(key)
        for _ in range(_MAX_VERSIONS):
            try:
                head = self.head_object(key)
            except ObjectMissing:
                return
            self._raise_if_locked(key, head)
            version = head.get("VersionId")
            if not version or version == "null" or not self._has_object_lock():
                self.call("delete_object", key=key)
                return
            self._delete_version(key, version, has_retention="ObjectLockMode" in head)
        raise StoreError(
            f"cannot delete the object: it has more than {_MAX_VERSIONS} versions",
            subject=self.url(key),
            next_step="Another client is repeatedly writing this object. Check the store's access log to identify "
            "the client.",
        )

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield the incomplete multipart uploads under `prefix`.

        If the store denies or does not support listing uploads, a single warning is logged instead of raising an error,
        so that the caller can still delete snapshots.
        """
        pages = self._upload_pages(validate_prefix(prefix, store=self.url()))
        try:
            for page in pages:
                uploads = page.get("Uploads", ())
                if page.get("IsTruncated") and not (uploads or page.get("NextKeyMarker")):
                    return  # the store misinterpreted the request and listed objects
                for entry in uploads:
                    if entry["Key"].startswith(prefix) and is_valid_key(entry["Key"]):
                        yield UnfinishedUpload(
                            key=entry["Key"], token=entry["UploadId"], started_at=entry.get("Initiated")
                        )
        except StoreError as error:
            if _is_listing_unavailable(error):
                self._warn_cannot_list_uploads(error)
            elif error.context.get("code") != "NoSuchUpload":  # rclone's response if there are no uploads
                raise

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        try:
            self.call("abort_multipart_upload", key=self._validate_key(upload.key), UploadId=upload.token)
        except StoreError as error:
            if error.context.get("code") != "NoSuchUpload":
                raise

    def _upload_pages(self, prefix: str) -> Iterator[S3Response]:
        """Yield pages that include the uploads under `prefix`, and possibly other uploads."""
        token_fields = {"KeyMarker": "NextKeyMarker", "UploadIdMarker": "NextUploadIdMarker"}
        for page in self._paginate("list_multipart_uploads", prefix, token_fields):
            server = page.get("ResponseMetadata", {}).get("HTTPHeaders", {}).get("server", "")
            if prefix and server.startswith("MinIO"):
                # MinIO treats the prefix as a complete key, but it can list the uploads of the entire bucket.
                yield from self._upload_pages("")
                return
            yield page

    def _paginate(
        self, operation: str, prefix: str, token_fields: Mapping[str, str], **parameters: Any
    ) -> Iterator[S3Response]:
        """Call a paginated S3 operation and yield each page of results.

        `token_fields` maps each pagination parameter to the response field that supplies its value for the next
        request.
        """
        tokens: dict[str, Any] = {}
        while True:
            page = self.call(operation, Prefix=prefix, **parameters, **tokens)
            yield page
            if not page.get("IsTruncated"):
                return
            # S3 rejects an empty VersionIdMarker, and omits it from a page that ends with a common prefix.
            previous_tokens = tokens
            tokens = {name: page[field] for name, field in token_fields.items() if page.get(field)}
            if tokens == previous_tokens or not tokens:
                raise StoreError(
                    "the object listing is truncated, but the store returned no new continuation token",
                    subject=self.url(prefix),
                    next_step=hint(
                        "This is a bug in the object store. Compare the result with the AWS CLI:",
                        ShellCommand(f"aws s3api list-objects-v2 --bucket {self.section.bucket} --max-items 2000"),
                    ),
                )

    def _warn_cannot_list_uploads(self, error: StoreError) -> None:
        with self._mutex:
            should_warn = not self._has_warned_about_uploads
            self._has_warned_about_uploads = True
        if should_warn:
            self.events.emit(
                "store.uploads_unseen",
                level="warning",
                store=self.url(),
                reason=error.message,
                next_step="etcd-dr cannot clean up incomplete multipart uploads. Grant "
                "s3:ListBucketMultipartUploads and s3:AbortMultipartUpload, or add an "
                "AbortIncompleteMultipartUpload lifecycle rule.",
            )

    def _has_object_lock(self) -> bool:
        """Return whether the bucket has Object Lock enabled. The result is cached.

        If access to the bucket's setting is denied, the value from etcd-dr's store configuration is used instead.
        """
        with self._mutex:
            if self._has_lock is None:
                try:
                    response = self.call("get_object_lock_configuration")
                    self._has_lock = response.get("ObjectLockConfiguration", {}).get("ObjectLockEnabled") == "Enabled"
                except StoreUnreachable:
                    raise
                except StoreDenied:
                    self._has_lock = self.section.locks_objects
                except StoreError:  # 404 or 501: Object Lock is not configured or not supported
                    self._has_lock = False
            return self._has_lock

    def _raise_if_locked(self, key: str, head: S3Response) -> None:
        until = head.get("ObjectLockRetainUntilDate")
        if head.get("ObjectLockLegalHoldStatus") == "ON":
            raise ObjectLocked(
                "the object is under a legal hold",
                subject=self.url(key),
                next_step=hint(
                    "If you are authorized to do so, remove the legal hold first:",
                    ShellCommand(
                        f"aws s3api put-object-legal-hold --bucket {self.section.bucket} --key {shlex.quote(key)} "
                        "--legal-hold Status=OFF"
                    ),
                ),
                context={"legal_hold": True},
            )
        if until is not None and until > self.now():
            raise ObjectLocked(
                f"the object is locked until {until:%Y-%m-%d %H:%M} UTC ({head.get('ObjectLockMode')} mode)",
                subject=self.url(key),
                next_step="No action is required. The first retention run after the lock expires will delete the "
                "object.",
                context={"locked_until": format_rfc3339_exact(until), "mode": str(head.get("ObjectLockMode"))},
            )

    def _delete_version(self, key: str, version: str, *, has_retention: bool) -> None:
        """Delete one version of an object.

        Set `has_retention` if the object's retention period has expired by the local clock. A denied request then
        raises ObjectLocked, because the store's clock may be behind.
        """
        try:
            self.call("delete_object", key=key, VersionId=version)
        except StoreDenied as error:
            if not has_retention:
                raise
            raise ObjectLocked(
                f"cannot delete the locked object: {error.message}",
                subject=error.subject,
                next_step="Wait for the retention period to expire. To let etcd-dr read the lock status, grant "
                "s3:GetObjectRetention and s3:GetObjectLegalHold to these credentials.",
                context=error.context,
            ) from error
