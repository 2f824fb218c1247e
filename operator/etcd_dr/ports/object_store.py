"""Protocols for the object stores that contain snapshots.

- Keys are relative to the store's root, use `/` as the separator and have no leading slash. The store adds no prefix.
- Stores have read-after-write consistency, which S3 has provided since 2020.
- Writes are atomic. An aborted or interrupted upload is never visible.
- All failures, including those during iteration, raise StoreUnreachable, StoreDenied, StoreMisconfigured, StoreFull,
  ObjectMissing, ObjectExists, ObjectLocked or StoreError, with `url(key)` as `subject`.
- Adapters retry transient failures a limited number of times before they raise an error.
- Stores are thread-safe, but each `Upload` belongs to one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple, Protocol, runtime_checkable

from etcd_dr.domain.retention.lifecycle_action import LifecycleAction
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.domain.snapshots.hidden import HiddenObject
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.ports.signatures import Signatures

OnOmitted = Callable[[str], object]


class StoreEntry(NamedTuple):
    """The metadata of a stored object.

    `modified_at` is an aware UTC datetime. `locked_until` is the end of the Object Lock retention, if the store reports
    it. `archived` is set if the object must be rehydrated before it can be read. Only `head` is authoritative for that,
    because a listing may omit an archive tier or a completed rehydration.
    """

    key: str
    size_bytes: int
    modified_at: datetime
    locked_until: datetime | None = None
    archived: ArchiveState | None = None


@dataclass(frozen=True, slots=True)
class UnfinishedUpload:
    """An upload that was started but neither committed nor aborted. `token` is the store's upload ID.

    `started_at` is None if the store omits it, as SeaweedFS 4.18 does.
    """

    key: str
    token: str
    started_at: datetime | None


@dataclass(frozen=True, slots=True)
class StoreGuarantees:
    """The capabilities of a store, as determined by probing it.

    `put_if_absent` means that if writers race to create a key, exactly one succeeds. `detail` is a human-readable
    summary of the probe. `can_write` is false for read-only credentials. `can_delete` is false if the probe showed
    that deletions are denied. Otherwise, `check_deletable` decides.
    """

    put_if_absent: bool
    object_lock: bool
    detail: str
    can_write: bool = True
    can_delete: bool = True


@dataclass(frozen=True, slots=True)
class PresignedUrl:
    """A URL that grants temporary read access to one object.

    `ca_bundle` contains the server's CA certificates in PEM format. If it is empty, the system's bundle is used.
    """

    url: str = field(repr=False)
    ca_bundle: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class Download:
    """The information that another machine needs to download and decrypt one snapshot.

    This information gives no access to other snapshots. `file_key` is empty if the snapshot is unencrypted. `stages`
    lists the encoding layers to remove after decryption, and `size_bytes` is the size of the decoded snapshot.
    """

    presigned: PresignedUrl
    file_key: bytes = field(repr=False)
    stages: tuple[StageFacts, ...]
    size_bytes: int


class Upload(Protocol):
    """A streaming upload of one object, with bounded memory use.

    Callers must call `commit` or `abort`. `abort` is idempotent, and is safe after a failed `commit`.
    """

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append bytes, blocking if the store cannot keep up. The caller can reuse the buffer afterward."""

    def commit(self) -> StoreEntry:
        """Complete the upload and make the object visible in the store.

        Raises ObjectExists if the store detects that the key already exists. Snapshot keys are unique, so this error
        indicates a bug or an attack.
        """

    def abort(self) -> None:
        """Discard the upload.

        If the store is unreachable, no error is raised, and a later cleanup removes the uploaded parts.
        """


class ObjectStore(Protocol):
    signatures: Signatures
    """Signs and verifies the records in this store. Defaults to `NO_SIGNATURES`."""

    def url(self, key: str = "") -> str:
        """Return the display URL of an object or of the store, such as `s3://bucket/key` or `file:///dir/key`."""

    def guarantees(self) -> StoreGuarantees:
        """Return the store's capabilities. They are probed under `.etcd-dr-probe/` on first use and then cached."""

    def advice(self) -> str:
        """Return advice on the store's configuration, or an empty string if there is none."""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        """Write a small object.

        With `if_absent`, ObjectExists is raised if the key is taken. That check is atomic only if
        `guarantees().put_if_absent` is true.
        """

    def check_writable(self, key: str) -> None:
        """Check that an upload to `key` is currently possible, and raise StoreError if it is not.

        The check does not create an object at `key`, and its result is not cached. If the store can accept only small
        uploads, the error has `is_unsupported` in its context. If an upload needs a read that is denied, it has `is_read`.
        """

    def check_read_back(self) -> None:
        """Write an object under `.etcd-dr-probe/`, and raise StoreError if it cannot be read.

        A request for a missing key cannot show this, because a bucket may report it as missing to credentials that can
        list but not read. Call this method only if `guarantees().can_write` is true.
        """

    def begin_upload(self, key: str) -> Upload: ...

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        """Read a small object. Raises StoreError before reading if the object exceeds `limit_bytes`."""

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]:
        """Open an object for reading, as an iterator over chunks of up to 1 MiB.

        If the connection breaks, the download is resumed or StoreUnreachable is raised. The data is never silently
        truncated.
        """

    def head(self, key: str) -> StoreEntry:
        """Return an object's metadata, including its retention, or raise ObjectMissing."""

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        """Return a URL for reading the object without credentials, or raise StoreError if that is unsupported."""

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield all objects under `prefix` in any order. For `on_omitted`, see `ReadableStore.list`."""

    def list_folders(self, prefix: str) -> Iterator[str]:
        """Yield the names of the non-empty folders directly under `prefix`.

        `prefix` must end with `/`. The yielded names contain no slashes.
        """

    def delete(self, key: str) -> None:
        """Delete an object if it exists. Raises ObjectLocked if retention or a legal hold protects it."""

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        """Yield the unfinished uploads under `prefix`, including those of other clients."""

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        """Discard an unfinished upload if it still exists."""

    def close(self) -> None:
        """Release connections. Safe to call twice."""


@runtime_checkable
class BucketStore(Protocol):
    """Additional operations for object stores that can keep deleted objects and have lifecycle rules.

    If a store cannot determine a result, it raises StoreError with a hint. It never returns an empty result instead.
    """

    def is_versioned(self) -> bool | None:
        """Return whether the bucket has ever kept deleted objects, or None if only a listing can show that."""

    def list_versioned_folders(self, prefix: str) -> Iterator[str]:
        """Yield the folder names directly under `prefix`, even if all objects in a folder are hidden."""

    def list_hidden(self, prefix: str) -> Iterator[HiddenObject]:
        """Yield the deleted objects under `prefix` that the store still keeps, in key order."""

    def get_hidden(self, hidden: HiddenObject, *, limit_bytes: int) -> bytes:
        """Read a hidden object. Raises StoreError if it is soft-deleted or exceeds `limit_bytes`."""

    def undelete(self, hidden: HiddenObject) -> None:
        """Make a hidden object visible again, unless its key is in use. Its modification time may change."""

    def lifecycle_actions(self) -> tuple[LifecycleAction, ...]:
        """Return the bucket's enabled lifecycle actions that expire or archive objects.

        An action is omitted if it cannot match the objects that etcd-dr writes. If no permission would make the rules
        readable, the StoreError has `is_unsupported` in its context.
        """


@runtime_checkable
class LimitedStore(Protocol):
    """A store that knows its free space."""

    def usable_bytes(self) -> int | None:
        """Return the space that remains for backups, or None if it is unknown."""


@runtime_checkable
class DeletionProbe(Protocol):
    """A check for `config check`, which the adapter of every store type implements."""

    def check_deletable(self, folder: str) -> None:
        """Raise StoreDenied if the credentials cannot delete objects in `folder`. No stored object is affected."""


class ReadableStore(Protocol):
    """Read-only access to another tool's store, which requires only list and get permissions."""

    def url(self, key: str = "") -> str: ...

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        """Yield the objects under `prefix`. Hidden files and symlinks are skipped and passed to `on_omitted`."""

    def head(self, key: str) -> StoreEntry: ...

    def read(self, key: str) -> AbstractContextManager[Iterator[bytes]]: ...

    def presign(self, key: str, *, seconds: int) -> PresignedUrl: ...

    def close(self) -> None: ...
