"""An in-memory object store that follows the port's contract until a test injects a fault.

- Writes are atomic. Uncommitted uploads are listed as unfinished.
- To inject a fault, set a field of `faults` or call `fail`. The store never sleeps. To simulate a slow store, use
  `faults.on_chunk` to advance a fake clock or to wait for another thread.
- The store is thread-safe. The callbacks in `faults` run without the lock.
- `calls` records the requests in order. `deleted` keeps the deleted objects, so that a test can restore them.

    store = FakeObjectStore()
    store.faults.upload_dies_after_bytes = 65_536    # StoreUnreachable during an upload
    store.fail("put", StoreDenied("access denied"))  # only the next put fails
    store.lock("v1/prod/…/data", until=tomorrow)     # delete raises ObjectLocked until then
    store.flip_bit("v1/prod/…/data", offset=4_096)   # disk corruption
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count
from typing import Literal

from etcd_dr.adapters.stores.object_keys import is_valid_key, validate_folder, validate_key, validate_prefix
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    EtcdDrError,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreError,
    StoreFull,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import OnOmitted, PresignedUrl, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

DEFAULT_STORE_TIME = datetime(2026, 8, 20, 3, 0, tzinfo=UTC)


@dataclass
class Faults:
    """Faults that stay active until the test resets them.

    - `upload_dies_after_bytes`, `read_breaks_after_bytes`: each transfer fails after this many bytes.
    - `capacity_bytes`: limits the total size of the objects and unfinished uploads.
    - `on_chunk(operation, key)`: is called for each chunk that is read or written.
    - `between_check_and_put(key)`: is called in the race window of a store without conditional writes.
    - `is_unreachable`: every request fails.
    - `has_no_probe`: the credentials cannot write the probe object that detects the store's guarantees.
    """

    upload_dies_after_bytes: int | None = None
    read_breaks_after_bytes: int | None = None
    capacity_bytes: int | None = None
    on_chunk: Callable[[str, str], None] | None = None
    between_check_and_put: Callable[[str], None] | None = None
    is_unreachable: bool = False
    has_no_probe: bool = False


@dataclass
class _StoredObject:
    body: bytes
    modified_at: datetime
    locked_until: datetime | None = None
    legal_hold: bool = False
    archived: ArchiveState | None = None
    locked_predecessor: _StoredObject | None = None
    """The newest overwritten version that was locked. As in S3, an overwrite does not remove such a version."""

    def is_locked(self, now: datetime) -> bool:
        return self.legal_hold or (self.locked_until is not None and self.locked_until > now)


class FakeObjectStore:
    """With `put_if_absent=False`, the store ignores If-None-Match, so concurrent writers of a key all succeed."""

    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self,
        *,
        put_if_absent: bool = True,
        object_lock: bool = False,
        now: Callable[[], datetime] = lambda: DEFAULT_STORE_TIME,
        chunk_bytes: int = 64 * 1024,
    ) -> None:
        self.faults = Faults()
        self.calls: list[tuple[str, str]] = []
        self.closed = False
        self._put_if_absent = put_if_absent
        self._object_lock = object_lock
        self._now = now
        self.chunk_bytes = chunk_bytes
        self._objects: dict[str, _StoredObject] = {}
        self._uploads: dict[str, _FakeUpload] = {}
        self.deleted: list[tuple[str, bytes]] = []
        self._dropped_responses: set[str] = set()
        self._prefix_errors: dict[str, EtcdDrError] = {}
        self._put_errors: dict[str, EtcdDrError] = {}
        self._undeletable: dict[str, EtcdDrError] = {}
        self._queued_errors: defaultdict[str, list[EtcdDrError]] = defaultdict(list)
        self._tokens = count(1)
        self._mutex = threading.RLock()

    def fail(self, operation: str, error: EtcdDrError, *, times: int = 1) -> None:
        """Raise `error` from the next `times` calls of `operation`: a method of the port, `write` or `commit`."""
        with self._mutex:
            self._queued_errors[operation] += [error] * times

    def fail_key(self, name: str, error: EtcdDrError) -> None:
        """Raise `error` from the next put whose key ends with `name`."""
        with self._mutex:
            self._put_errors[name] = error

    def fail_prefix(self, prefix: str, error: EtcdDrError) -> None:
        """Raise `error` from every request under this prefix, like a bucket policy that excludes it."""
        with self._mutex:
            self._prefix_errors[prefix] = error

    def fail_deletion(self, key: str, error: EtcdDrError) -> None:
        """Raise `error` from every deletion of this object."""
        with self._mutex:
            self._undeletable[key] = error

    def drop_response(self, name: str) -> None:
        """Complete the next put whose key ends with `name`, and then raise StoreUnreachable."""
        with self._mutex:
            self._dropped_responses.add(name)

    def on_first_chunk(self, operation: Literal["read", "write"], action: Callable[[], object]) -> None:
        """Run `action` once, at the start of the next streamed read or write.

        This also reduces the chunk size, so that even a small object has more chunks to read after the action.
        """

        def run_once(current_operation: str, key: str) -> None:
            if current_operation == operation:
                self.faults.on_chunk = None
                action()

        self.faults.on_chunk = run_once
        self.chunk_bytes = 1000

    def lock(self, key: str, *, until: datetime | None = None, legal_hold: bool | None = None) -> None:
        """Set an object's retention or legal hold. An omitted setting is unchanged, and retention can only grow."""
        entry = self._find(key)
        if until is not None:
            if entry.locked_until is not None and until < entry.locked_until:
                raise ValueError(f"cannot shorten the retention period of {key}")
            entry.locked_until = until
        if legal_hold is not None:
            entry.legal_hold = legal_hold

    def archive(self, key: str, *, is_rehydrating: bool = False) -> None:
        """Move an object to an archive tier, in which it is listed but cannot be read."""
        next_step = hint("Rehydrate the object:", ShellCommand(f"fake-cloud rehydrate {key}"))
        self._find(key).archived = ArchiveState("Archive", is_rehydrating, next_step)

    def rehydrate(self, key: str) -> None:
        """Make an archived object readable again."""
        self._find(key).archived = None

    def flip_bit(self, key: str, *, offset: int, bit: int = 0) -> None:
        """Flip one bit of a stored object."""
        body = bytearray(self._find(key).body)
        body[offset] ^= 1 << bit
        self._find(key).body = bytes(body)

    def truncate(self, key: str, *, size_bytes: int) -> None:
        """Truncate a stored object."""
        self._find(key).body = self._find(key).body[:size_bytes]

    def lose(self, key: str) -> None:
        """Remove an object, even if it is locked."""
        with self._mutex:
            del self._objects[key]

    def add_object(self, key: str, body: bytes, *, modified_at: datetime | None = None) -> None:
        """Write an object directly, without key validation, faults or an entry in `calls`."""
        with self._mutex:
            self._objects[key] = _StoredObject(body, modified_at or self._now())

    def add_unfinished_upload(self, key: str, *, started_at: datetime) -> UnfinishedUpload:
        """Create an unfinished upload, as a killed process would."""
        return self._open_upload(key, started_at=started_at).facts

    @property
    def keys(self) -> list[str]:
        """The keys of all objects, including invalid keys that `list` omits."""
        with self._mutex:
            return sorted(self._objects)

    def body(self, key: str) -> bytes:
        """Return an object's contents, bypassing all faults."""
        return self._find(key).body

    def url(self, key: str = "") -> str:
        return f"fake://store/{key}"

    def guarantees(self) -> StoreGuarantees:
        self._begin("guarantees")
        detail = "conditional writes are supported" if self._put_if_absent else "the store ignores If-None-Match"
        can_write = not self.faults.has_no_probe
        return StoreGuarantees(self._put_if_absent, self._object_lock, detail, can_write=can_write)

    def advice(self) -> str:
        self._begin("advice")
        return ""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        self._begin("put", validate_key(key, store=self.url()))
        with self._mutex:
            for name in [name for name in self._put_errors if key.endswith(name)]:
                raise self._put_errors.pop(name)
            if self._put_if_absent:
                stored = self._place(key, bytes(body), if_absent=if_absent)
                for name in [name for name in self._dropped_responses if key.endswith(name)]:
                    self._dropped_responses.remove(name)
                    raise self._unreachable(key)
                return stored
            exists = key in self._objects
        if self.faults.between_check_and_put:
            self.faults.between_check_and_put(key)
        if exists and if_absent:
            raise self._exists(key)
        with self._mutex:
            return self._place(key, bytes(body), if_absent=False)

    def check_writable(self, key: str) -> None:
        self._begin("check_writable", validate_key(key, store=self.url()))
        with self._mutex:
            self._require_capacity(key, 1)

    def check_read_back(self) -> None:
        self._begin("check_read_back")

    def check_deletable(self, folder: str) -> None:
        self._begin("check_deletable", validate_folder(folder, store=self.url()))

    def begin_upload(self, key: str) -> _FakeUpload:
        self._begin("begin_upload", validate_key(key, store=self.url()))
        return self._open_upload(key, started_at=self._now())

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        self._begin("get", validate_key(key, store=self.url()))
        body = self._read_body(key)
        if len(body) > limit_bytes:
            raise StoreError(
                f"the object is too large ({len(body)} bytes, expected at most {limit_bytes})",
                subject=self.url(key),
                next_step="This object was not written by etcd-dr. Inspect it with your storage provider's tools.",
            )
        return body

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        self._begin("read", validate_key(key, store=self.url()))
        yield self._chunks(key, self._read_body(key))

    def head(self, key: str) -> StoreEntry:
        self._begin("head", validate_key(key, store=self.url()))
        return self._facts(key)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        self._begin("list", validate_prefix(prefix, store=self.url()))
        for key in self.keys if on_omitted else ():
            if key.startswith(prefix) and not is_valid_key(key) and not key.endswith("/"):
                on_omitted(key)
        for key in self._visible(prefix):
            entry = self._objects.get(key)
            if entry is not None:
                # As in S3, a listing does not include retention dates.
                yield StoreEntry(key, len(entry.body), entry.modified_at, archived=entry.archived)

    def list_folders(self, prefix: str) -> Iterator[str]:
        self._begin("list_folders", validate_folder(prefix, store=self.url()))
        suffixes = (key[len(prefix) :] for key in self._visible(prefix))
        yield from sorted({suffix.split("/", 1)[0] for suffix in suffixes if "/" in suffix})

    def delete(self, key: str) -> None:
        self._begin("delete", validate_key(key, store=self.url()))
        if key in self._undeletable:
            raise self._undeletable[key]
        with self._mutex:
            while (entry := self._objects.get(key)) is not None:
                if entry.is_locked(self._now()):
                    raise self._locked(key, entry)
                self.deleted.append((key, entry.body))
                if entry.locked_predecessor is None:
                    del self._objects[key]
                else:
                    self._objects[key] = entry.locked_predecessor

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        self._begin("presign", key)
        return PresignedUrl(f"{self.url(key)}?expires={seconds}")

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        self._begin("unfinished_uploads", validate_prefix(prefix, store=self.url()))
        with self._mutex:
            uploads = [upload.facts for upload in self._uploads.values() if upload.key.startswith(prefix)]
        yield from uploads

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._begin("abort_unfinished", upload.key)
        with self._mutex:
            self._uploads.pop(upload.token, None)

    def close(self) -> None:
        self.closed = True

    def _begin(self, operation: str, key: str = "") -> None:
        self.calls.append((operation, key))
        self._raise_injected_fault(operation, key)

    def _raise_injected_fault(self, operation: str, key: str) -> None:
        if self.faults.is_unreachable:
            raise self._unreachable(key)
        for prefix, error in self._prefix_errors.items():
            if key.startswith(prefix):
                raise error
        with self._mutex:
            if self._queued_errors[operation]:
                raise self._queued_errors[operation].pop(0)

    def _unreachable(self, key: str) -> StoreUnreachable:
        return StoreUnreachable(
            "connection refused", subject=self.url(key), next_step="Check that the store is running and reachable."
        )

    def _locked(self, key: str, entry: _StoredObject) -> ObjectLocked:
        if entry.legal_hold:
            message = "the object is under a legal hold"
            context = {"legal_hold": True}
        else:
            message = f"the object is locked until {entry.locked_until}"
            context = {"locked_until": format_rfc3339_exact(entry.locked_until)}
        return ObjectLocked(
            message, subject=self.url(key), next_step="Wait for the retention period to expire.", context=context
        )

    def _exists(self, key: str) -> ObjectExists:
        return ObjectExists(
            "the object already exists and was not overwritten",
            subject=self.url(key),
            next_step="Find out which client wrote this object before you continue.",
        )

    def _find(self, key: str) -> _StoredObject:
        entry = self._objects.get(key)
        if entry is None:
            raise ObjectMissing(
                "the object does not exist", subject=self.url(key), next_step="List the existing objects."
            )
        return entry

    def _read_body(self, key: str) -> bytes:
        entry = self._find(key)
        if entry.archived is not None:
            raise StoreError(
                "the object is in the archive tier and cannot be read",
                subject=self.url(key),
                next_step=entry.archived.next_step,
            )
        return entry.body

    def _facts(self, key: str) -> StoreEntry:
        entry = self._find(key)
        return StoreEntry(key, len(entry.body), entry.modified_at, entry.locked_until, entry.archived)

    def _visible(self, prefix: str) -> list[str]:
        return [key for key in self.keys if key.startswith(prefix) and is_valid_key(key)]

    def _open_upload(self, key: str, *, started_at: datetime) -> _FakeUpload:
        upload = _FakeUpload(self, key, token=f"upload-{next(self._tokens)}", started_at=started_at)
        with self._mutex:
            self._uploads[upload.token] = upload
        return upload

    def _place(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        if if_absent and key in self._objects:
            raise self._exists(key)
        self._require_capacity(key, len(body))
        now = self._now()
        previous = self._objects.get(key)
        if previous is not None and not previous.is_locked(now):
            previous = previous.locked_predecessor
        self._objects[key] = _StoredObject(body, now, locked_predecessor=previous)
        return self._facts(key)

    def _place_upload(self, upload: _FakeUpload) -> StoreEntry:
        if upload.key in self._objects:  # without conditional writes, the adapters check for the key first
            raise self._exists(upload.key)
        del self._uploads[upload.token]
        return self._place(upload.key, bytes(upload.body), if_absent=False)

    def _require_capacity(self, key: str, count_bytes: int) -> None:
        capacity = self.faults.capacity_bytes
        used = sum(len(h.body) for h in self._objects.values()) + sum(len(u.body) for u in self._uploads.values())
        if capacity is not None and used + count_bytes > capacity:
            raise StoreFull(
                "the store is full or its quota is exceeded",
                subject=self.url(key),
                next_step="Increase the quota of the bucket or its owner, or free storage space.",
            )

    def _chunks(self, key: str, body: bytes) -> Iterator[bytes]:
        breaks_at = self.faults.read_breaks_after_bytes
        for start in range(0, len(body), self.chunk_bytes):
            if breaks_at is not None and start >= breaks_at:
                raise self._unreachable(key)
            if on_chunk := self.faults.on_chunk:
                on_chunk("read", key)
            self._raise_injected_fault("read_chunk", key)
            yield body[start : start + self.chunk_bytes]


class _FakeUpload:
    """A streaming upload to a FakeObjectStore."""

    def __init__(self, store: FakeObjectStore, key: str, *, token: str, started_at: datetime) -> None:
        self.key = key
        self.token = token
        self.started_at = started_at
        self.body = bytearray()
        self._store = store
        self._committed = False

    @property
    def facts(self) -> UnfinishedUpload:
        return UnfinishedUpload(key=self.key, token=self.token, started_at=self.started_at)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        store = self._store
        if on_chunk := store.faults.on_chunk:  # read once, because another thread may reset the callback
            on_chunk("write", self.key)
        store._raise_injected_fault("write", self.key)
        with store._mutex:
            self._require_open()
            dies_after = store.faults.upload_dies_after_bytes
            if dies_after is not None and len(self.body) + len(data) > dies_after:
                raise store._unreachable(self.key)
            store._require_capacity(self.key, len(data))
            self.body += data

    def commit(self) -> StoreEntry:
        store = self._store
        store._begin("commit", self.key)
        with store._mutex:
            self._require_open()
            stored = store._place_upload(self)
            self._committed = True
        return stored

    def abort(self) -> None:
        store = self._store
        with store._mutex:
            if not self._committed:
                store.calls.append(("abort", self.key))
            if not store.faults.is_unreachable:
                store._uploads.pop(self.token, None)

    def _require_open(self) -> None:
        if self.token not in self._store._uploads:
            raise StoreError(
                "the upload was already completed or aborted",
                subject=self._store.url(self.key),
                next_step="Start a new upload.",
            )
