"""Reads, writes and authenticates the records that are stored under one cluster's prefix.

If a signing key is configured, every record that can trigger a restore, a deletion or another action is signed. This
includes manifests, verification results, pins, the cluster marker, slot decisions, removal records, plans and journals.
Locks and slot claims are not signed, because forging them can only delay work, which an attacker could also do by
deleting objects.

`LoadedRecord` is the only way to read such a record. If trusted signers are configured, a record is trusted in any of
these cases:

1. The record has a trusted signature.
2. A signed manifest references the record's digest. This avoids most signature checks in a large catalog.
3. A trusted signer reviewed the record later and stored an attestation (`vouched.json`). This trust does not extend to
   the snapshots that the record references, because the signer did not review them.

`RecordCache` caches immutable records with their signature status. Attestations are evaluated again on every read,
because they can be added or removed.

Each new manifest references the earlier signed snapshots that no other manifest references yet. Those snapshots are
listed in `newest.json`. Because a referenced snapshot becomes trusted, the file lists only snapshots that were signed
by the local key or a trusted key.

After a manifest is stored, `newest.json` is read again and then updated, so that an entry added by a concurrent writer
is preserved. If the update fails, the new snapshot is kept and a warning is logged, but a later loss of that snapshot
may go undetected.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import Record, StoredRecord, canonical_json, parse_record
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, SignatureCheck, SignedRecord
from etcd_dr.domain.snapshots.catalog import Attestation, NewestSnapshots
from etcd_dr.domain.snapshots.index import CatalogIndex, IndexHead
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, EarlierSnapshot, Manifest
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery
from etcd_dr.errors import EtcdDrError, ManifestInvalid, ObjectExists, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.ports.context import Context, Level
from etcd_dr.ports.object_store import ObjectStore, StoreEntry

_PARALLEL_READS = 8
_SLOW_REQUEST_SECONDS = 0.001
_MAX_CACHED_RECORDS = 50_000
_NO_REFERENCES: Mapping[str, str] = {}

ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")


class IndexState:
    """The in-memory state of the catalog index (see `workflows/snapshots/index.py`). Hold `lock` to modify it."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.current: CatalogIndex | None = None
        """The index, or None if it has not been loaded yet."""
        self.head: LoadedRecord[IndexHead] | None = None
        """The header of the stored index, or None if this process built the current index."""
        self.unsaved_count = 0
        self.unindexable: set[str] = set()
        """The folders that were read but cannot be indexed, each identified by the digest of its listing."""


class RecordCache:
    """A thread-safe FIFO cache of records, keyed by object name, size and modification time.

    The cache also remembers the signed snapshots that this process has seen. This lets a long-running process detect a
    missing snapshot even if every reference to that snapshot was deleted from the store.
    """

    def __init__(self, max_records: int = _MAX_CACHED_RECORDS) -> None:
        self._max_records = max_records
        self._mutex = threading.Lock()
        self._records: OrderedDict[StoreEntry, object] = OrderedDict()
        self.signed: dict[str, tuple[str, str]] = {}
        """The manifest digest and signing key of each trusted snapshot, by snapshot ID."""
        self.removed: set[str] = set()
        """The IDs of the snapshots that have a signed removal record."""
        self.not_copied_yet: set[str] = set()
        """The IDs of snapshots that a copied manifest refers to, but that this store has never held."""
        self.ended_recoveries: dict[str, RecordedRecovery | None] = {}
        """The recoveries whose journals no longer change, by ID. The value is None if no data was installed."""
        self.index = IndexState()
        self.has_changed_snapshots = False
        """Whether this process has written a snapshot record or a removal record."""

    def get(self, stored: StoreEntry) -> object | None:
        with self._mutex:
            return self._records.get(stored)

    def put(self, stored: StoreEntry, record: object) -> None:
        with self._mutex:
            self._records[stored] = record
            while len(self._records) > self._max_records:
                self._records.popitem(last=False)


@dataclass(slots=True)
class StoreAvailability:
    """The results of earlier reads from one of several stores (see `workflows/fallback.py`). Times are monotonic."""

    outage: StoreUnreachable | None = None
    outage_at: float = 0.0
    reported_at: float | None = None
    """The time of the last warning that the store cannot be read."""
    is_foreign: bool = False
    """Whether the last catalog showed that the store belongs to another cluster."""
    snapshot_ids: frozenset[str] = frozenset()
    """The undamaged snapshots in the last listing."""
    segment_paths: frozenset[str] = frozenset()

    def holds(self, item: str) -> bool:
        return item in self.snapshot_ids or item in self.segment_paths


@dataclass(frozen=True, slots=True)
class Archive:
    """The snapshots and related records of one cluster in an object store.

    Use the methods of this class to read and write records. Use `store` and `layout` directly for snapshot data,
    listings and deletions.

    If `copies` is set, the functions that read the catalog, the change log and snapshot data use all stores. Writes
    always go to `store` only.
    """

    store: ObjectStore
    layout: ClusterLayout
    context: Context
    cache: RecordCache = field(default_factory=RecordCache, repr=False, compare=False)
    name: str = ""
    """The name of the store in the configuration. It may be empty if the cluster has only one store."""
    copies: tuple[Archive, ...] = ()
    """The archives in the cluster's other stores."""
    availability: StoreAvailability = field(default_factory=StoreAvailability, repr=False, compare=False)
    list_members: Callable[[], Sequence[Member]] = field(default=tuple, repr=False, compare=False)
    """Returns the running cluster's members. It is called only if the store also has the snapshots of a clone."""
    is_temporary: bool = False
    """Whether the store holds only the backup that the user specified for a restore, and is deleted afterward."""

    @property
    def root_urls(self) -> list[str]:
        """The URL of the cluster's folder in each store."""
        return [archive.store.url(archive.layout.root) for archive in self.per_store]

    @property
    def without_copies(self) -> Archive:
        return replace(self, copies=()) if self.copies else self

    @property
    def without_temporary(self) -> Archive:
        return replace(self, copies=tuple(copy for copy in self.copies if not copy.is_temporary))

    @property
    def per_store(self) -> tuple[Archive, ...]:
        """One archive for each store, starting with `store`."""
        return (self.without_copies, *self.copies)

    def require_single_store(self) -> None:
        """Guard an operation that must not mistake another store's objects for the objects in `store`."""
        if self.copies:
            raise AssertionError("this operation must run separately for each store")

    @property
    def cluster(self) -> str:
        return self.layout.cluster

    def with_context(self, context: Context) -> Archive:
        """Return a copy that shares the cache but uses another context, for example to allow separate cancellation."""
        return replace(self, context=context, copies=tuple(copy.with_context(context) for copy in self.copies))

    def size_of(self, key: str) -> int | None:
        try:
            return self.store.head(key).size_bytes
        except ObjectMissing:
            return None

    def read(self, kind: type[Record], key: str, *, limit_bytes: int = MAX_MANIFEST_BYTES) -> LoadedRecord[Record]:
        return LoadedRecord(self, kind, key, self.store.get(key, limit_bytes=limit_bytes))

    def write(self, key: str, record: StoredRecord, *, if_absent: bool = False) -> SignedRecord:
        """Write a record, signed if a signing key is configured, and return its stored form."""
        signed = canonical_json(record)
        if record.is_trusted:
            signed = self.store.signatures.sign(signed, record_path=self.layout.signing_path(key))
        self.store.put(key, signed, if_absent=if_absent)
        self.cache.has_changed_snapshots |= key.startswith((self.layout.snapshots, self.layout.removed))
        return SignedRecord.of(signed)

    def write_once(self, key: str, record: StoredRecord, *, limit_bytes: int = MAX_MANIFEST_BYTES) -> SignedRecord:
        """Write an immutable record, and treat an identical existing record as success.

        The record may already exist because the response to an earlier write was lost, or because another process wrote
        it. If the existing record is not signed by a known key, it is signed with the local key. Raises ObjectExists if
        a different record is stored under `key`, and can also raise the same errors as `write`.
        """
        try:
            return self.write(key, record, if_absent=True)
        except ObjectExists:
            existing = SignedRecord.of(self.store.get(key, limit_bytes=limit_bytes))
            if existing.body != canonical_json(record):
                raise
        signatures = self.store.signatures
        if signatures.public_key and not signatures.known_key(existing, record_path=self.layout.signing_path(key)):
            return self.write(key, record)
        return existing

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        if self.name:
            fields.setdefault("store", self.name)
        self.context.events.emit(event, level=level, cluster=self.cluster, **fields)


class LoadedRecord(Generic[Record]):
    """A stored record that is parsed and authenticated on demand. Base decisions on `record`.

    The raw bytes are freed when a parsed record's signature is checked. Later manifests reference the record by
    `digest`, which covers the signed body. Attestations reference it by `object_digest`, which covers the entire stored
    object.
    """

    __slots__ = (
        "_archive",
        "_kind",
        "_raw",
        "_record",
        "_signature",
        "digest",
        "has_signature",
        "key",
        "object_digest",
    )

    def __init__(self, archive: Archive, kind: type[Record], key: str, stored: bytes) -> None:
        signed = SignedRecord.of(stored)
        self.key = key
        self.digest = self.object_digest = ""
        self.has_signature = bool(signed.signature)
        self._archive = archive
        self._kind = kind
        self._record: Record | None = None
        self._raw: tuple[SignedRecord, bytes] | None = (signed, stored)
        self._signature = SIGNATURE_NOT_CHECKED

    @property
    def record(self) -> Record | None:
        """The record if it is trusted. Otherwise, only the part that its type allows, which is usually None.

        Raises ManifestInvalid, or ManifestVersionUnknown for a newer format, unless the record is untrusted.
        """
        if not self._archive.store.signatures.are_required:
            return self.unverified
        try:
            record = self.unverified
        except ManifestInvalid:
            if self.signature.is_acceptable:
                raise
            return None
        return record if self.signature.is_acceptable else record.if_untrusted()

    def validate(self) -> None:
        """Raise ManifestInvalid or ManifestVersionUnknown if the record cannot be parsed, whoever has written it."""
        _ = self.unverified

    @property
    def unverified(self) -> Record:
        """The record as anyone with write access may have written it. Raises the same errors as `record`.

        tests/scenarios/test_untrusted_records.py lists each module that may use this property, with its reason.
        """
        if self._record is None:
            self._record = parse_record(self._kind, self.signed.body, subject=self._archive.store.url(self.key))
        return self._record

    @property
    def signed(self) -> SignedRecord:
        """The raw body and signature. They are unavailable after signature verification."""
        if self._raw is None:
            raise AssertionError("cannot access the raw record after signature verification")
        return self._raw[0]

    @property
    def known_key(self) -> str:
        """The signer's public key, or an empty string if the key is neither local nor trusted.

        If no signers are configured, this must be accessed before `signature`.
        """
        archive = self._archive
        if self._raw is None and self._signature is not SIGNATURE_NOT_CHECKED:
            return self._signature.key if self._signature.is_acceptable else ""
        return archive.store.signatures.known_key(self.signed, record_path=archive.layout.signing_path(self.key))

    @property
    def signature(self) -> SignatureCheck:
        """The signature verification result, ignoring attestations."""
        return self.check_signature()

    def check_signature(self, referenced_keys: Mapping[str, str] = _NO_REFERENCES) -> SignatureCheck:
        """Verify the record's signature and cache the result.

        `referenced_keys` maps record digests to signing keys, as listed in signed manifests. If this record's digest
        maps to a trusted key, cryptographic verification is skipped.
        """
        signatures = self._archive.store.signatures
        raw = self._raw  # Another thread may clear the attribute.
        if raw is None:
            # A newer manifest may have referenced this record since the first check.
            if not self._signature.is_acceptable and (key := referenced_keys.get(self.digest)):
                self._signature = signatures.trusts(key) or self._signature
            return self._signature
        if signatures.are_required:
            signed, stored = raw
            self.digest = signed.digest
            key = referenced_keys.get(self.digest, "")
            signing_path = self._archive.layout.signing_path(self.key)
            self._signature = signatures.trusts(key) or signatures.verify(signed, record_path=signing_path)
            if not self._signature.is_acceptable:
                self.object_digest = hashlib.sha256(stored).hexdigest()
        if self._record is not None:
            self._raw = None
        return self._signature


@dataclass(frozen=True, slots=True)
class TrustedAttestation:
    """An attestation for a snapshot's records, with a valid signature from a trusted signer."""

    attestation: Attestation
    signature: SignatureCheck
    folder: str

    def signature_for(self, loaded: LoadedRecord[Any]) -> SignatureCheck:
        record_signature = loaded.signature
        digest = self.attestation.objects.get(loaded.key.removeprefix(self.folder))
        return self.signature if digest is not None and digest.hex == loaded.object_digest else record_signature


class ParallelReader:
    """A thread-safe reader for many small objects that switches to parallel requests if the store is slow.

    After `_PARALLEL_READS` consecutive requests fail to reach the store, further requests fail immediately.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self.is_store_slow = False
        self._consecutive_failures = 0

    def read_start(self, key: str, *, max_bytes: int) -> bytes:
        return self.request(key, lambda: read_object_start(self.store, key, max_bytes=max_bytes))

    def request(self, key: str, read: Callable[[], ResultT]) -> ResultT:
        if self._consecutive_failures >= _PARALLEL_READS:
            raise StoreUnreachable(
                "the request was skipped because the store stopped responding", subject=self.store.url(key)
            )
        started_at = time.monotonic()
        try:
            result = read()
        except StoreUnreachable:
            self._consecutive_failures += 1
            raise
        finally:
            self.is_store_slow |= time.monotonic() - started_at > _SLOW_REQUEST_SECONDS
        self._consecutive_failures = 0
        return result

    def read_all(self, read: Callable[[ItemT], ResultT], items: list[ItemT]) -> list[ResultT]:
        """Apply `read` to all items and return the results in order.

        The items are read sequentially at first, because threads would only add contention on a fast store. After the
        first slow request, the remaining items are read in parallel.
        """
        results = []
        for done, item in enumerate(items, start=1):
            results.append(read(item))
            if self.is_store_slow and len(items) - done > 1:
                return [*results, *run_all(read, items[done:], limit=_PARALLEL_READS)]
        return results


class RecordReader(ParallelReader):
    """A parallel reader that caches the immutable records of an archive."""

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive.store)
        self.archive = archive

    def read(self, stored: StoreEntry, kind: type[Record], *, can_change: bool = False) -> LoadedRecord[Record]:
        """Return the parsed record for a listed object, from the cache if possible.

        This method does not check the signature. Raises StoreError or ManifestInvalid.
        """
        cache = self.archive.cache
        cached = cache.get(stored) if not can_change else None
        if isinstance(cached, LoadedRecord) and isinstance(cached.unverified, kind):
            return cached
        loaded = self.read_uncached(kind, stored.key)
        loaded.validate()
        if not can_change:
            cache.put(stored, loaded)
        return loaded

    def read_uncached(self, kind: type[Record], key: str) -> LoadedRecord[Record]:
        return self.request(key, lambda: self.archive.read(kind, key))

    def read_attestation(self, stored: StoreEntry | None) -> TrustedAttestation | None:
        """Return a snapshot's attestation if it has a trusted signature.

        Returns None if signature checks are disabled, or if the attestation is missing, untrusted or unreadable. If
        unreadable attestations raised an error, anyone with write access could hide a signed snapshot by storing an
        invalid attestation. Raises StoreUnreachable if the store cannot be reached.
        """
        if stored is None or not self.store.signatures.are_required:
            return None
        try:
            loaded = self.read(stored, Attestation)
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return None
        if (attestation := loaded.record) is None:
            return None
        return TrustedAttestation(
            attestation, replace(loaded.signature, is_attested=True), stored.key.rpartition("/")[0] + "/"
        )


def read_object_start(store: ObjectStore, key: str, *, max_bytes: int) -> bytes:
    """Read an object, stopping after a newline or `max_bytes`. Raises StoreError on failure."""
    head = b""
    with store.read(key) as chunks:
        for chunk in chunks:
            head += chunk[: max_bytes - len(head)]
            if b"\n" in chunk or len(head) >= max_bytes:
                break
    return head


def _read_newest(archive: Archive) -> NewestSnapshots:
    """Read `newest.json`. Return an empty record if it is missing, invalid or signed by an unknown key.

    Raises StoreUnreachable.
    """
    try:
        loaded = archive.read(NewestSnapshots, archive.layout.newest)
        if loaded.known_key and (newest := loaded.record) is not None:
            return newest
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):  # Anyone with write access could have stored an invalid object.
        pass
    return NewestSnapshots(cluster=archive.cluster, snapshots=())


def has_been_signed(archive: Archive) -> bool:
    """Return whether any writer signs this store, so that unsigned records may not count. Errors count as no."""
    try:
        return archive.size_of(archive.layout.newest) is not None
    except StoreError:
        return False


def read_unreferenced_snapshots(archive: Archive) -> tuple[EarlierSnapshot, ...]:
    try:
        return _read_newest(archive).snapshots
    except StoreError:
        return ()


def record_newest_snapshot(archive: Archive, manifest: Manifest, signed: SignedRecord) -> None:
    signatures = archive.store.signatures
    layout = archive.layout
    signing_path = layout.signing_path(layout.manifest(manifest.snapshot_id))
    if not signatures.public_key or not (key := signatures.known_key(signed, record_path=signing_path)):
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
