"""An object store in memory that keeps the contract of the port, and breaks it only where a test says so.

Rules this fake keeps:
- An object appears whole or not at all; uploads that were not committed are listed as unfinished.
- Whatever goes wrong is switched on by name: fields of `faults`, or `fail` for any operation. Nothing sleeps:
  slowness is a callback (`faults.on_chunk`) that may advance a fake clock or wait for another thread.
- Several threads may use it: whatever looks and then changes holds one lock, and no callback of `faults` is called in it.
- `calls` says what was asked, in order, for tests of the order of writes ("the manifest is last"); `deleted` keeps what
  was removed, so that a test can bring it back.

    store = FakeObjectStore()
    store.faults.upload_dies_after_bytes = 65_536      # StoreUnreachable in the middle of an upload
    store.fail("put", StoreDenied("no right to write")) # the next put, and only that one
    store.lock("v1/prod/…/data", until=tomorrow)        # delete raises ObjectLocked until then
    store.flip_bit("v1/prod/…/data", offset=4_096)      # what a bad disk does
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count

from etcd_dr.adapters.stores import is_valid_key, validate_folder, validate_key, validate_prefix
from etcd_dr.errors import (
    EtcdDrError,
    ObjectExists,
    ObjectLocked,
    ObjectMissing,
    StoreError,
    StoreFull,
    StoreUnreachable,
)
from etcd_dr.ports.object_store import OnOmitted, PresignedUrl, StoreEntry, StoreGuarantees, UnfinishedUpload
from etcd_dr.ports.signatures import NO_SIGNATURES, Signatures

BEGINNING = datetime(2026, 8, 20, 3, 0, tzinfo=UTC)


@dataclass
class Faults:
    """Standing faults. `upload_dies_after_bytes` and `read_breaks_after_bytes` count within one upload or read;
    `capacity_bytes` bounds everything stored and in flight; `on_chunk` is called with (operation, key) per chunk.
    `has_no_probe`: the credentials may not write the object that guarantees are found out with."""

    upload_dies_after_bytes: int | None = None
    read_breaks_after_bytes: int | None = None
    capacity_bytes: int | None = None
    on_chunk: Callable[[str, str], None] | None = None
    between_look_and_put: Callable[[str], None] | None = None
    is_gone: bool = False
    has_no_probe: bool = False


@dataclass
class _Held:
    body: bytes
    modified_at: datetime
    locked_until: datetime | None = None
    legal_hold: bool = False


class FakeObjectStore:
    """`put_if_absent=False` makes it a store that ignores If-None-Match: racing writers of one key all win."""

    signatures: Signatures = NO_SIGNATURES

    def __init__(
        self,
        *,
        put_if_absent: bool = True,
        object_lock: bool = False,
        now: Callable[[], datetime] = lambda: BEGINNING,
        chunk_bytes: int = 64 * 1024,
    ) -> None:
        self.faults = Faults()
        self.calls: list[tuple[str, str]] = []
        self.closed = False
        self._put_if_absent = put_if_absent
        self._object_lock = object_lock
        self._now = now
        self._chunk_bytes = chunk_bytes
        self._objects: dict[str, _Held] = {}
        self._uploads: dict[str, _FakeUpload] = {}
        self.deleted: list[tuple[str, bytes]] = []
        self._lost_answers: set[str] = set()
        self._closed: dict[str, EtcdDrError] = {}
        self._planned_keys: dict[str, EtcdDrError] = {}
        self._undeletable: dict[str, EtcdDrError] = {}
        self._planned: defaultdict[str, list[EtcdDrError]] = defaultdict(list)
        self._tokens = count(1)
        self._mutex = threading.RLock()

    def fail(self, operation: str, error: EtcdDrError, *, times: int = 1) -> None:
        """Raise `error` from the next `times` calls of `operation`: a method of the port, `write` or `commit`."""
        with self._mutex:
            self._planned[operation] += [error] * times

    def fail_key(self, name: str, error: EtcdDrError) -> None:
        """Raise `error` from the next put of an object whose key ends so."""
        with self._mutex:
            self._planned_keys[name] = error

    def close_folder(self, prefix: str, error: EtcdDrError) -> None:
        """Raise `error` whenever something below is listed, read or written, as a policy does that leaves it out."""
        with self._mutex:
            self._closed[prefix] = error

    def refuse_deletion(self, key: str, error: EtcdDrError) -> None:
        """Raise `error` from every deletion of this object."""
        with self._mutex:
            self._undeletable[key] = error

    def lose_answer(self, name: str) -> None:
        """Carry out the next put of an object whose key ends so, and raise StoreUnreachable all the same."""
        with self._mutex:
            self._lost_answers.add(name)

    def lock(self, key: str, *, until: datetime | None = None, legal_hold: bool = False) -> None:
        """Put retention or a legal hold on a stored object."""
        held = self._held(key)
        held.locked_until, held.legal_hold = until, legal_hold

    def flip_bit(self, key: str, *, offset: int, bit: int = 0) -> None:
        """Change one bit of what is stored, as a bad disk does."""
        body = bytearray(self._held(key).body)
        body[offset] ^= 1 << bit
        self._held(key).body = bytes(body)

    def truncate(self, key: str, *, size_bytes: int) -> None:
        """Keep only the first bytes of what is stored."""
        self._held(key).body = self._held(key).body[:size_bytes]

    def lose(self, key: str) -> None:
        """Forget an object, whatever its locks."""
        with self._mutex:
            del self._objects[key]

    def plant(self, key: str, body: bytes, *, modified_at: datetime | None = None) -> None:
        """Store an object as another program would: any name, no checks, no record in `calls`."""
        with self._mutex:
            self._objects[key] = _Held(body, modified_at or self._now())

    def plant_unfinished(self, key: str, *, begun_at: datetime) -> UnfinishedUpload:
        """Leave behind what a killed process leaves behind."""
        return self._open_upload(key, begun_at=begun_at).facts

    @property
    def keys(self) -> list[str]:
        """Every key that is visible, hidden names included."""
        with self._mutex:
            return sorted(self._objects)

    def body(self, key: str) -> bytes:
        """What is stored, past every fault."""
        return self._held(key).body

    def url(self, key: str = "") -> str:
        return f"fake://store/{key}"

    def guarantees(self) -> StoreGuarantees:
        self._begin("guarantees")
        seen = "conditional writes are supported" if self._put_if_absent else "the store ignores If-None-Match"
        can_write = not self.faults.has_no_probe
        return StoreGuarantees(self._put_if_absent, self._object_lock, seen, can_write=can_write)

    def advice(self) -> str:
        self._begin("advice")
        return ""

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        self._begin("put", validate_key(key, store=self.url()))
        with self._mutex:
            for name in [name for name in self._planned_keys if key.endswith(name)]:
                raise self._planned_keys.pop(name)
            if self._put_if_absent:
                stored = self._place(key, bytes(body), if_absent=if_absent)
                for name in [name for name in self._lost_answers if key.endswith(name)]:
                    self._lost_answers.remove(name)
                    raise self._unreachable(key)
                return stored
            taken = key in self._objects
        if self.faults.between_look_and_put:
            self.faults.between_look_and_put(key)
        if taken and if_absent:
            raise self._exists(key)
        with self._mutex:
            return self._place(key, bytes(body), if_absent=False)

    def check_writable(self, key: str) -> None:
        self._begin("check_writable", validate_key(key, store=self.url()))
        with self._mutex:
            self._need_room(key, 1)

    def begin_upload(self, key: str) -> _FakeUpload:
        self._begin("begin_upload", validate_key(key, store=self.url()))
        return self._open_upload(key, begun_at=self._now())

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        self._begin("get", validate_key(key, store=self.url()))
        body = self._held(key).body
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
        yield self._chunks(key, self._held(key).body)

    def head(self, key: str) -> StoreEntry:
        self._begin("head", validate_key(key, store=self.url()))
        return self._facts(key)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        self._begin("list", validate_prefix(prefix, store=self.url()))
        for key in self.keys if on_omitted else ():
            if key.startswith(prefix) and not is_valid_key(key) and not key.endswith("/"):
                on_omitted(key)
        for key in self._visible(prefix):
            held = self._objects.get(key)
            if held is not None:
                # As with S3, a listing says nothing about retention.
                yield StoreEntry(key, len(held.body), held.modified_at)

    def list_folders(self, prefix: str) -> Iterator[str]:
        self._begin("list_folders", validate_folder(prefix, store=self.url()))
        rests = (key[len(prefix) :] for key in self._visible(prefix))
        yield from sorted({rest.split("/", 1)[0] for rest in rests if "/" in rest})

    def delete(self, key: str) -> None:
        self._begin("delete", validate_key(key, store=self.url()))
        if key in self._undeletable:
            raise self._undeletable[key]
        with self._mutex:
            held = self._objects.get(key)
            if held is not None and (
                held.legal_hold or (held.locked_until is not None and held.locked_until > self._now())
            ):
                raise ObjectLocked(
                    "the object is under a legal hold"
                    if held.legal_hold
                    else f"the object is locked until {held.locked_until}",
                    subject=self.url(key),
                    next_step="Wait for the retention period to expire.",
                    context={"legal_hold": held.legal_hold},
                )
            if held is not None:
                self.deleted.append((key, held.body))
            self._objects.pop(key, None)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        self._begin("presign", key)
        return PresignedUrl(f"{self.url(key)}?expires={seconds}")

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        self._begin("unfinished_uploads", validate_prefix(prefix, store=self.url()))
        with self._mutex:
            found = [upload.facts for upload in self._uploads.values() if upload.key.startswith(prefix)]
        yield from found

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._begin("abort_unfinished", upload.key)
        with self._mutex:
            self._uploads.pop(upload.token, None)

    def close(self) -> None:
        self.closed = True

    def _begin(self, operation: str, key: str = "") -> None:
        self.calls.append((operation, key))
        self._meet_faults(operation, key)

    def _meet_faults(self, operation: str, key: str) -> None:
        if self.faults.is_gone:
            raise self._unreachable(key)
        for prefix, error in self._closed.items():
            if key.startswith(prefix):
                raise error
        with self._mutex:
            if self._planned[operation]:
                raise self._planned[operation].pop(0)

    def _unreachable(self, key: str) -> StoreUnreachable:
        return StoreUnreachable(
            "connection refused", subject=self.url(key), next_step="Check that the store is running and reachable."
        )

    def _exists(self, key: str) -> ObjectExists:
        return ObjectExists(
            "the object already exists and was not overwritten",
            subject=self.url(key),
            next_step="Find out which client wrote this object before you continue.",
        )

    def _held(self, key: str) -> _Held:
        held = self._objects.get(key)
        if held is None:
            raise ObjectMissing(
                "the object does not exist", subject=self.url(key), next_step="List the existing objects."
            )
        return held

    def _facts(self, key: str) -> StoreEntry:
        held = self._held(key)
        return StoreEntry(key, len(held.body), held.modified_at, held.locked_until)

    def _visible(self, prefix: str) -> list[str]:
        return [key for key in self.keys if key.startswith(prefix) and is_valid_key(key)]

    def _open_upload(self, key: str, *, begun_at: datetime) -> _FakeUpload:
        upload = _FakeUpload(self, key, token=f"upload-{next(self._tokens)}", begun_at=begun_at)
        with self._mutex:
            self._uploads[upload.token] = upload
        return upload

    def _place(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        if if_absent and key in self._objects:
            raise self._exists(key)
        self._need_room(key, len(body))
        self._objects[key] = _Held(body, self._now())
        return self._facts(key)

    def _place_upload(self, upload: _FakeUpload) -> StoreEntry:
        if upload.key in self._objects:  # without conditional writes the adapters look first
            raise self._exists(upload.key)
        del self._uploads[upload.token]
        return self._place(upload.key, bytes(upload.body), if_absent=False)

    def _need_room(self, key: str, count_bytes: int) -> None:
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
        for start in range(0, len(body), self._chunk_bytes):
            if breaks_at is not None and start >= breaks_at:
                raise self._unreachable(key)
            if on_chunk := self.faults.on_chunk:
                on_chunk("read", key)
            self._meet_faults("read_chunk", key)
            yield body[start : start + self._chunk_bytes]


class _FakeUpload:
    """An upload into the fake; see the port."""

    def __init__(self, store: FakeObjectStore, key: str, *, token: str, begun_at: datetime) -> None:
        self.key, self.token, self.begun_at = key, token, begun_at
        self.body = bytearray()
        self._store = store
        self._committed = False

    @property
    def facts(self) -> UnfinishedUpload:
        return UnfinishedUpload(key=self.key, token=self.token, started_at=self.begun_at)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        store = self._store
        if on_chunk := store.faults.on_chunk:  # it may take itself back in another thread
            on_chunk("write", self.key)
        store._meet_faults("write", self.key)
        with store._mutex:
            self._need_open()
            dies_after = store.faults.upload_dies_after_bytes
            if dies_after is not None and len(self.body) + len(data) > dies_after:
                raise store._unreachable(self.key)
            store._need_room(self.key, len(data))
            self.body += data

    def commit(self) -> StoreEntry:
        store = self._store
        store._begin("commit", self.key)
        with store._mutex:
            self._need_open()
            stored = store._place_upload(self)
            self._committed = True
        return stored

    def abort(self) -> None:
        store = self._store
        with store._mutex:
            if not self._committed:
                store.calls.append(("abort", self.key))
            if not store.faults.is_gone:
                store._uploads.pop(self.token, None)

    def _need_open(self) -> None:
        if self.token not in self._store._uploads:
            raise StoreError(
                "the upload was already completed or aborted",
                subject=self._store.url(self.key),
                next_step="Start a new upload.",
            )
