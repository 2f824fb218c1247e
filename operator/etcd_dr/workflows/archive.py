"""Reads, writes and authenticates the records that are stored under one cluster's prefix.

If a signing key is configured, every record that can trigger a restore, a deletion or another action is signed:
manifests, verification results, pins, the cluster marker, slot decisions, removal records, plans and journals. Locks
and slot claims are unsigned, because forging them only delays work, as deleting objects would.

A record is trusted in any of these cases:

1. It has a trusted signature.
2. A signed manifest references its digest. This saves most signature checks in a large catalog.
3. A trusted signer reviewed it later and stored an attestation (`vouched.json`). This trust does not extend to the
   snapshots that the record references, because the signer did not review them.

`RecordCache` caches immutable records with their signature status. Attestations can be added or removed, so they are
applied again on every read.

Each manifest references the earlier signed snapshots that no other manifest references yet. `newest.json` lists those
snapshots. It is updated after the manifest is stored, and reread just before the update to preserve the entry of a
concurrent writer. It lists only snapshots signed by the local key or a trusted key, because a reference confers trust.
If the update fails, the snapshot is kept and a warning is logged, but its later loss may go undetected.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

from pydantic import BaseModel

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import Record, StoredRecord, canonical_json, parse_record
from etcd_dr.domain.signatures import NOT_ASKED, SignedRecord, Standing, Vouching
from etcd_dr.domain.snapshots.catalogue import Attestation, NewestSnapshots
from etcd_dr.domain.snapshots.index import CatalogueIndex, IndexHead
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, EarlierSnapshot, Manifest
from etcd_dr.errors import EtcdDrError, ManifestInvalid, ObjectExists, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.ports.context import Context, Level
from etcd_dr.ports.object_store import ObjectStore, StoreEntry

_PARALLEL_READS = 8
_AT_ONCE_SECONDS = 0.001
_CACHED_RECORDS = 50_000
_NONE_NAMED: Mapping[str, str] = {}

Asked = TypeVar("Asked")
Answer = TypeVar("Answer")


class IndexMemory:
    """The in-memory state of the catalog index (see `workflows/snapshots/index.py`). Hold `lock` to modify it."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.known: CatalogueIndex | None = None
        """The index, or None if it has not been loaded yet."""
        self.head: ReadRecord[IndexHead] | None = None
        """The header of the stored index, or None if this process built the current index."""
        self.unstored = 0
        """The number of entries that have not been written to the store."""
        self.left_out: set[str] = set()
        """The listing digests of the folders that were read but cannot be indexed."""


class RecordCache:
    """A thread-safe FIFO cache of records, keyed by object name, size and modification time.

    The cache also tracks the signed snapshots that this process has seen, so that a long-running process detects their
    loss even if every reference to them is deleted from the store.
    """

    def __init__(self, most: int = _CACHED_RECORDS) -> None:
        self._most = most
        self._mutex = threading.Lock()
        self._records: OrderedDict[StoreEntry, object] = OrderedDict()
        self.signed: dict[str, tuple[str, str]] = {}
        """The manifest digest and signing key of each trusted snapshot, by snapshot ID."""
        self.removed: set[str] = set()
        """The IDs of the snapshots that have a signed removal record."""
        self.index = IndexMemory()
        self.has_changed_snapshots = False
        """Whether this process has written a snapshot record or a removal record."""

    def get(self, stored: StoreEntry) -> object | None:
        with self._mutex:
            return self._records.get(stored)

    def put(self, stored: StoreEntry, record: object) -> None:
        with self._mutex:
            self._records[stored] = record
            while len(self._records) > self._most:
                self._records.popitem(last=False)


@dataclass(frozen=True, slots=True)
class Archive:
    """The snapshots and related records of one cluster in an object store.

    Use the methods of this class to read and write records. Use `store` and `layout` directly for snapshot data,
    listings and deletions.
    """

    store: ObjectStore
    layout: ClusterLayout
    context: Context
    cache: RecordCache = field(default_factory=RecordCache, repr=False, compare=False)

    @property
    def cluster(self) -> str:
        return self.layout.cluster

    def with_context(self, context: Context) -> Archive:
        """Return a copy that shares the cache but uses another context, for example to allow separate cancellation."""
        return replace(self, context=context)

    def size_of(self, key: str) -> int | None:
        """Return an object's size in bytes, or None if it does not exist. Raises StoreError."""
        try:
            return self.store.head(key).size_bytes
        except ObjectMissing:
            return None

    def read(self, kind: type[Record], key: str, *, limit_bytes: int = MAX_MANIFEST_BYTES) -> ReadRecord[Record]:
        """Read the record at `key`. Raises ObjectMissing or another StoreError."""
        return ReadRecord(self, kind, key, self.store.get(key, limit_bytes=limit_bytes))

    def write(self, key: str, record: StoredRecord | BaseModel, *, if_absent: bool = False) -> SignedRecord:
        """Sign a record if a signing key is configured, write it, and return its stored form.

        Raises ObjectExists or another StoreError. Signing errors are propagated.
        """
        signed = self.store.signatures.sign(canonical_json(record), place=self.layout.place(key))
        self.store.put(key, signed, if_absent=if_absent)
        self.cache.has_changed_snapshots |= key.startswith((self.layout.snapshots, self.layout.removed))
        return SignedRecord.of(signed)

    def write_once(
        self, key: str, record: StoredRecord | BaseModel, *, limit_bytes: int = MAX_MANIFEST_BYTES
    ) -> SignedRecord:
        """Write an immutable record idempotently.

        An identical record may already exist after a lost response, or because another process completed the work. If
        that record lacks a known signature, it is signed with the local key. Raises ObjectExists if a different record
        exists, in addition to the errors of `write`.
        """
        try:
            return self.write(key, record, if_absent=True)
        except ObjectExists:
            existing = SignedRecord.of(self.store.get(key, limit_bytes=limit_bytes))
            if existing.body != canonical_json(record):
                raise
        signatures = self.store.signatures
        if signatures.own_key and not signatures.known_key(existing, place=self.layout.place(key)):
            return self.write(key, record)
        return existing

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        """Log an event that includes the cluster name."""
        self.context.events.emit(event, level=level, cluster=self.cluster, **fields)


class ReadRecord(Generic[Record]):
    """A record from the store that is parsed and authenticated on demand.

    The raw bytes are released when the signature of a parsed record is checked. `digest` covers the signed body and is
    the value that later manifests reference. `object_digest` covers the entire object and is the value that
    attestations reference.
    """

    __slots__ = ("_archive", "_kind", "_record", "_unjudged", "_vouching", "digest", "key", "whole")

    def __init__(self, archive: Archive, kind: type[Record], key: str, stored: bytes) -> None:
        self.key = key
        self.digest = self.whole = ""
        self._archive = archive
        self._kind = kind
        self._record: Record | None = None
        self._unjudged: tuple[SignedRecord, bytes] | None = (SignedRecord.of(stored), stored)
        self._vouching = NOT_ASKED

    @property
    def record(self) -> Record:
        """The parsed record. Raises ManifestInvalid, or ManifestVersionUnknown for a newer format."""
        if self._record is None:
            self._record = parse_record(self._kind, self.signed.body, subject=self._archive.store.url(self.key))
        return self._record

    @property
    def signed(self) -> SignedRecord:
        """The raw body and signature, which are available only before the signature check."""
        if self._unjudged is None:
            raise AssertionError("cannot access the raw record after signature verification")
        return self._unjudged[0]

    @property
    def known_key(self) -> str:
        """The signer's public key if it is the local key or a trusted key, and otherwise an empty string.

        This property is available only before the signature check.
        """
        archive = self._archive
        return archive.store.signatures.known_key(self.signed, place=archive.layout.place(self.key))

    @property
    def vouching(self) -> Vouching:
        """The result of the signature check, without considering attestations."""
        return self.judge()

    def judge(self, named: Mapping[str, str] = _NONE_NAMED) -> Vouching:
        """Check the record's signature and cache the result.

        `referenced_keys` maps each digest that a signed manifest references to the key that signed the referenced
        record. If that key is trusted, the cryptographic check is skipped.
        """
        signatures = self._archive.store.signatures
        raw = self._unjudged  # Another thread may clear the attribute.
        if raw is None:
            # A newer manifest may have referenced this record since the first check.
            if not self._vouching.is_enough and (key := named.get(self.digest)):
                self._vouching = signatures.trusts(key) or self._vouching
            return self._vouching
        if signatures.are_asked_for:
            signed, stored = raw
            self.digest = signed.digest
            key = named.get(self.digest, "")
            signing_path = self._archive.layout.place(self.key)
            self._vouching = signatures.trusts(key) or signatures.judge(signed, place=signing_path)
            if not self._vouching.is_enough:
                self.whole = hashlib.sha256(stored).hexdigest()
        if self._record is not None:
            self._unjudged = None
        return self._vouching


@dataclass(frozen=True, slots=True)
class Attested:
    """An attestation of one snapshot's records that has a valid signature from a trusted signer."""

    attestation: Attestation
    by: Vouching
    folder: str

    def vouching_of(self, read: ReadRecord[Any]) -> Vouching:
        """Return the attestation's signature check if it covers the record, and otherwise the record's own check."""
        record_signature = read.vouching
        digest = self.attestation.objects.get(read.key.removeprefix(self.folder))
        return self.by if digest is not None and digest.hex == read.whole else record_signature


class ParallelReader:
    """A thread-safe reader for many small objects that switches to parallel requests if the store is slow.

    After `_PARALLEL_READS` consecutive requests fail to reach the store, further requests fail immediately.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self.has_waited = False
        self._unreached = 0

    def beginning(self, key: str, *, most_bytes: int) -> bytes:
        """Read the start of an object, as `read_object_start` does. Raises StoreError."""
        return self.ask(key, lambda: read_beginning(self.store, key, most_bytes=most_bytes))

    def ask(self, key: str, read: Callable[[], Answer]) -> Answer:
        """Call `read` and track its latency and failures. Raises StoreUnreachable if the store stopped responding."""
        if self._unreached >= _PARALLEL_READS:
            raise StoreUnreachable(
                "the request was skipped because the store stopped responding", subject=self.store.url(key)
            )
        started_at = time.monotonic()
        try:
            result = read()
        except StoreUnreachable:
            self._unreached += 1
            raise
        finally:
            self.has_waited |= time.monotonic() - started_at > _AT_ONCE_SECONDS
        self._unreached = 0
        return result

    def each(self, read: Callable[[Asked], Answer], waiting: list[Asked]) -> list[Answer]:
        """Apply `read` to all items and return the results in order.

        Reads are sequential until a request is slow, because threads only add contention if the store is fast.
        """
        results = []
        for done, item in enumerate(waiting, start=1):
            results.append(read(item))
            if self.has_waited and len(waiting) - done > 1:
                return [*results, *_in_parallel(read, waiting[done:])]
        return results


class RecordReader(ParallelReader):
    """A parallel reader that caches the immutable records of an archive."""

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive.store)
        self.archive = archive

    def read(self, stored: StoreEntry, kind: type[Record], *, can_change: bool = False) -> ReadRecord[Record]:
        """Return the parsed record for a listed object, from the cache if possible.

        This method does not check the signature. Raises StoreError or ManifestInvalid.
        """
        cache = self.archive.cache
        cached = cache.get(stored) if not can_change else None
        if isinstance(cached, ReadRecord) and isinstance(cached.record, kind):
            return cached
        loaded = self.find(kind, stored.key)
        _ = loaded.record
        if not can_change:
            cache.put(stored, loaded)
        return loaded

    def find(self, kind: type[Record], key: str) -> ReadRecord[Record]:
        """Read a record by key, bypassing the cache."""
        return self.ask(key, lambda: self.archive.read(kind, key))

    def attested(self, stored: StoreEntry | None) -> Attested | None:
        """Return the attestation, or None if it is absent or untrusted, or if signatures are not checked.

        An unreadable attestation is ignored. Anyone with write access could have stored it, so it must not hide a
        signed snapshot. Raises StoreUnreachable.
        """
        if stored is None or not self.store.signatures.are_asked_for:
            return None
        try:
            loaded = self.read(stored, Attestation)
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return None
        if loaded.vouching.standing is not Standing.SIGNED:
            return None
        return Attested(loaded.record, replace(loaded.vouching, is_later=True), stored.key.rpartition("/")[0] + "/")


def read_beginning(store: ObjectStore, key: str, *, most_bytes: int) -> bytes:
    """Read an object until its first line is complete or `max_bytes` is reached. Raises StoreError."""
    head = b""
    with store.read(key) as chunks:
        for chunk in chunks:
            head += chunk[: most_bytes - len(head)]
            if b"\n" in chunk or len(head) >= most_bytes:
                break
    return head


def _in_parallel(read: Callable[[Asked], Answer], items: Iterable[Asked]) -> list[Answer]:
    from concurrent import futures  # noqa: PLC0415 - loads logging, which a local listing does not need

    with futures.ThreadPoolExecutor(_PARALLEL_READS, thread_name_prefix="catalogue") as pool:
        return list(pool.map(read, items))


def _read_newest(archive: Archive) -> NewestSnapshots:
    """Read `newest.json`. Return an empty record if it is missing, invalid or signed by an unknown key.

    Raises StoreUnreachable.
    """
    try:
        loaded = archive.read(NewestSnapshots, archive.layout.newest)
        if loaded.known_key:
            return loaded.record
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):  # Anyone with write access could have stored an invalid object.
        pass
    return NewestSnapshots(cluster=archive.cluster, snapshots=())


def unnamed_snapshots(archive: Archive) -> tuple[EarlierSnapshot, ...]:
    """Return the signed snapshots that no manifest references yet, or an empty tuple if the store fails."""
    try:
        return _read_newest(archive).snapshots
    except StoreError:
        return ()


def name_snapshot(archive: Archive, manifest: Manifest, signed: SignedRecord) -> None:
    """Add a committed snapshot to `newest.json`, and remove the entries that its manifest references."""
    signatures = archive.store.signatures
    layout = archive.layout
    signing_path = layout.place(layout.manifest(manifest.snapshot_id))
    if not signatures.own_key or not (key := signatures.known_key(signed, place=signing_path)):
        return
    reference = EarlierSnapshot(id=manifest.id, digest=signed.digest, signed_by=key)
    try:
        archive.write(layout.newest, _read_newest(archive).followed_by(reference, manifest.previous))
    except EtcdDrError as error:
        archive.emit(
            "snapshot.not_named",
            level="warning",
            snapshot_id=manifest.id,
            error_code=error.code,
            reason=str(error),
        )
