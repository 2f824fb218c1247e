"""Implements `ObjectStore` for a container in Azure Blob Storage.

Deletion removes only the current version of a blob, so the account's soft delete and versioning settings still protect
the data.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import PurePosixPath
from typing import Any, TypeVar

from azure.storage.blob import BlobPrefix, BlobProperties, ContainerProperties

from etcd_dr.adapters.stores.azure.commands import REHYDRATE_COMMAND, REHYDRATE_TEXT, format_blob_options
from etcd_dr.adapters.stores.azure.container import BlobContainer, is_directory
from etcd_dr.adapters.stores.azure.download import BlobDownload
from etcd_dr.adapters.stores.azure.immutability import advise_on_locking, describe_locking, require_lock_support
from etcd_dr.adapters.stores.azure.upload import BlockUpload
from etcd_dr.adapters.stores.azure.versions import parse_hidden_objects
from etcd_dr.adapters.stores.errors import object_too_large_error, soft_deleted_error
from etcd_dr.adapters.stores.object_keys import (
    is_valid_key,
    is_valid_segment,
    validate_folder,
    validate_key,
    validate_prefix,
)
from etcd_dr.adapters.stores.previous_versions import upload_previous_version
from etcd_dr.adapters.stores.probe import DELETE_CHECK_NAME, probe_guarantees, probe_key, probe_read_back
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.domain.layout import DATA_NAME
from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import OnOmitted, PresignedUrl, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

# Since 12.32, the SDK's default format is Apache Arrow, which needs a newer REST API than `container.API_VERSION`.
_LIST_OPTIONS: dict[str, Any] = {"response_format": "xml", "results_per_page": 1000}
_EntryT = TypeVar("_EntryT")


def _with_deleted_blobs(list_entries: Callable[..., Iterator[_EntryT]]) -> Iterator[_EntryT]:
    """Run a listing that includes soft-deleted blobs, and previous versions if the account can have them."""
    try:
        yield from list_entries("deleted", "versions")
    except StoreError as error:
        if error.context.get("code") != "FeatureNotYetSupportedForHierarchicalNamespaceAccounts":
            raise
        yield from list_entries("deleted")


class AzureObjectStore:
    """An object store backed by a container in Azure Blob Storage.

    The constructor validates the credentials' format and the CA bundle, but it does not connect to Azure.
    """

    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self, section: AzureSection, *, prefix: str = "", context: Context, allow_empty_segments: bool = False
    ) -> None:
        self._container = BlobContainer(section, context)
        self._prefix = prefix
        self._context = context
        self._allow_empty_segments = allow_empty_segments
        self._mutex = threading.Lock()
        self._guarantees: StoreGuarantees | None = None

    def url(self, key: str = "") -> str:
        return self._container.url(key)

    def guarantees(self) -> StoreGuarantees:
        with self._mutex:
            # Read-only access is probed again, because a rotated token or a new role can grant write access.
            if self._guarantees is None or not self._guarantees.can_write:
                self._guarantees = self._probe()
            return self._guarantees

    def advice(self) -> str:
        try:
            properties = self._read_container_properties()
        except StoreUnreachable:
            raise
        except StoreError:
            return ""
        return advise_on_locking(self._container.section, properties)

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        self._validate_key(key)
        if if_absent:
            return self._container.create(key, body, **self._container.lock_options())
        with self._container.blob("write", key) as blob:
            response = blob.upload_blob(body, overwrite=True, validate_content=True, **self._container.lock_options())
        return StoreEntry(key, len(body), response["last_modified"])

    def check_writable(self, key: str) -> None:
        """Stage a block next to the key, or next to the folder of a new snapshot, and discard it.

        The blob name is fixed and hidden. If the block cannot be discarded, repeated checks therefore leave only one
        block, which is not mistaken for a snapshot upload.
        """
        path = PurePosixPath(self._validate_key(key))
        folder = path.parent.parent if path.name == DATA_NAME else path.parent
        check_key = str(folder / ".etcd-dr-write-check")
        with self._container.client("write", key) as client:
            client.get_blob_client(check_key).stage_block("write-check", b"etcd-dr write check\n")
        with suppress(StoreError):
            self._container.discard_blocks(check_key)
        if self._container.section.locks_objects:  # Azure evaluates the lock settings only when a blob is committed.
            with suppress(StoreDenied):
                require_lock_support(self._read_container_properties(), url=self.url())

    def check_read_back(self) -> None:
        probe_read_back(
            self._prefix,
            create=lambda key: self._container.create(key, b"etcd-dr probe\n"),
            read=lambda key: BlobDownload(self._container, key, is_large=False).close(),
            delete=self._container.delete,
        )

    def check_deletable(self, folder: str) -> None:
        self._container.delete(validate_folder(folder, store=self.url()) + DELETE_CHECK_NAME)

    def begin_upload(self, key: str) -> BlockUpload:
        return BlockUpload(self._container, self._validate_key(key))

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._read_small(key, limit_bytes=limit_bytes)

    def _read_small(self, key: str, *, limit_bytes: int, version_id: str = "") -> bytes:
        self._validate_key(key)
        with closing(BlobDownload(self._container, key, is_large=False, version_id=version_id)) as download:
            if download.size_bytes > limit_bytes:
                raise object_too_large_error(self.url(key), size_bytes=download.size_bytes, limit_bytes=limit_bytes)
            return b"".join(download.chunks())

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        with closing(BlobDownload(self._container, self._validate_key(key), is_large=True)) as download:
            yield download.chunks()

    def head(self, key: str) -> StoreEntry:
        blob = self._read_file_properties(key)
        locked_until = blob.immutability_policy.expiry_time
        return StoreEntry(key, blob.size, blob.last_modified, locked_until, self._archive_state(key, blob))

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        return self._container.presign(self._validate_key(key), seconds=seconds)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        for blob in self._list_files(prefix):
            if is_valid_key(blob.name, allow_empty_segments=self._allow_empty_segments):
                yield StoreEntry(
                    blob.name, blob.size, blob.last_modified, archived=self._archive_state(blob.name, blob)
                )
            elif on_omitted is not None:
                on_omitted(blob.name)

    def list_folders(self, prefix: str) -> Iterator[str]:
        names = list(self._list_folder_names(prefix))
        if names and self._is_directory(prefix + names[0]):  # A hierarchical namespace keeps empty directories.
            occupied = {blob.name[len(prefix) :].partition("/")[0] for blob in self._list_files(prefix)}
            names = [name for name in names if name in occupied]
        yield from names

    def delete(self, key: str) -> None:
        with suppress(ObjectMissing):
            self._raise_if_locked(key, self._read_file_properties(key))
            self._container.delete(key)

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield the blobs that have only uncommitted blocks.

        A blob without a timestamp is skipped, because its age is unknown. Azure discards its blocks after a week.
        """
        for blob in self._list_files(prefix, "uncommittedblobs"):
            started_at = blob.get("creation_time") or blob.get("last_modified")  # type: ignore[no-untyped-call]
            if blob.size or not started_at or not is_valid_key(blob.name):
                continue
            try:
                self._container.properties(blob.name)
            except ObjectMissing:
                yield UnfinishedUpload(blob.name, token="", started_at=started_at)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._container.discard_blocks(self._validate_key(upload.key))

    def is_versioned(self) -> bool | None:
        """Return None, because only Azure Resource Manager reports whether versioning is enabled."""
        return None

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        return _with_deleted_blobs(partial(self._list_folder_names, prefix))

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        return parse_hidden_objects(_with_deleted_blobs(partial(self._list_files, prefix)))

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        if hidden.is_soft_deleted:
            raise soft_deleted_error(self.url(hidden.key))
        return self._read_small(hidden.key, limit_bytes=limit_bytes, version_id=hidden.version_id)

    def undelete(self, hidden: HiddenObject) -> None:
        key = self._validate_key(hidden.key)
        if hidden.is_soft_deleted:
            with suppress(ObjectExists), self._container.blob("undelete", key) as blob:
                blob.undelete_blob()
        if not hidden.version_id:
            return
        # Undelete Blob restores a version only as a previous version.
        try:
            with closing(BlobDownload(self._container, key, is_large=True, version_id=hidden.version_id)) as download:
                upload_previous_version(self, key, download.chunks())
        except StoreError as error:
            if error.context.get("code") == "BlobArchived":  # The usual hint applies only to a current version.
                error.next_step = f"Use Azure's tools to restore the version {hidden.version_id} to an online tier."
            raise

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        account = self._container.current_access().account or "ACCOUNT"
        group = f"$(az storage account show --name {account} --query resourceGroup --output tsv)"
        raise StoreError(
            "Azure does not provide the rules through the Blob service",
            subject=self.url(),
            next_step=hint(
                "Make sure that no rule deletes or archives the current versions (baseBlob) in this store:",
                ShellCommand(f'az storage account management-policy show --account-name {account} -g "{group}"'),
            ),
            context={"is_unsupported": True},
        )

    def close(self) -> None:
        self._container.close()

    def _validate_key(self, key: str) -> str:
        return validate_key(key, store=self.url(), allow_empty_segments=self._allow_empty_segments)

    def _archive_state(self, key: str, blob: BlobProperties) -> ArchiveState | None:
        if blob.blob_tier != "Archive" and not blob.archive_status:
            return None
        container = self._container
        options = format_blob_options(container.current_access(), container=container.section.container, key=key)
        if blob.archive_status:
            next_step = hint(
                "Wait until the blob is rehydrated, which can take up to 15 hours. Check the status:",
                ShellCommand(f"az storage blob show {options} --query properties.rehydrationStatus"),
            )
        else:
            next_step = hint(REHYDRATE_TEXT, ShellCommand(REHYDRATE_COMMAND.format(blob=options)))
        return ArchiveState("Archive", is_rehydrating=bool(blob.archive_status), next_step=next_step)

    def _read_file_properties(self, key: str) -> BlobProperties:
        return self._container.require_file(key, self._container.properties(self._validate_key(key)))

    def _read_container_properties(self) -> ContainerProperties:
        with self._container.client("list") as client:
            return client.get_container_properties()

    def _is_directory(self, key: str) -> bool:
        try:
            return is_directory(self._container.properties(key))
        except (ObjectMissing, StoreDenied):
            return False

    def _list_folder_names(self, prefix: str, *include: str) -> Iterator[str]:
        with self._container.client("list", validate_folder(prefix, store=self.url())) as client:
            entries = client.walk_blobs(prefix or None, include=list(include) or None, **_LIST_OPTIONS)
            folders = [entry.name[len(prefix) : -1] for entry in entries if isinstance(entry, BlobPrefix)]
        yield from filter(is_valid_segment, dict.fromkeys(folders))

    def _list_files(self, prefix: str, *include: str) -> Iterator[BlobProperties]:
        with self._container.client("list", validate_prefix(prefix, store=self.url())) as client:
            for blob in client.list_blobs(prefix or None, include=["metadata", *include], **_LIST_OPTIONS):
                if not (is_directory(blob) or blob.name.endswith("/")):
                    yield blob

    def _probe(self) -> StoreGuarantees:
        key = probe_key(self._prefix, self._context.tokens)
        try:
            properties = self._read_container_properties()
        except StoreDenied:
            # A container SAS cannot read the container's properties. A listing shows whether the credentials are valid.
            with self._container.client("list", self._prefix) as client:
                next(client.list_blobs(key, **_LIST_OPTIONS), None)
            properties = None

        def describe() -> tuple[bool, str]:
            is_locked = False
            # Only a new blob shows a default policy that is set on the account.
            if properties is None or properties.immutable_storage_with_versioning_enabled:
                with suppress(ObjectMissing, StoreDenied):
                    is_locked = self._container.properties(key).immutability_policy.expiry_time is not None
            return describe_locking(self._container.section, properties, is_probe_locked=is_locked)

        create = partial(self._container.create, body=b"")
        return probe_guarantees(key, create=create, delete=self._container.delete, describe_locking=describe)

    def _raise_if_locked(self, key: str, blob: BlobProperties) -> None:
        """Check for version-level immutability, under which a deletion would succeed and hide the protected version."""
        if blob.has_legal_hold:
            raise ObjectLocked(
                "the object is under a legal hold",
                subject=self.url(key),
                next_step="If you are authorized to do so, clear the legal hold first.",
                context={"legal_hold": True},
            )
        until = blob.immutability_policy.expiry_time
        if until is not None and until > self._context.clock.now():
            raise ObjectLocked(
                f"the object is locked until {until:%Y-%m-%d %H:%M} UTC by an immutability policy",
                subject=self.url(key),
                next_step="No action is required. The first retention run after the lock expires will delete the "
                "object.",
                context={"locked_until": format_rfc3339_exact(until)},
            )
