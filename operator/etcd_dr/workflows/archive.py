"""The folder of one cluster in a store, and the small records in it: every one is written, read and judged here.

- What decides about restoring, removing or doing something is signed where we have a key: manifests, proofs, pins, the
  marker, decisions, removal lines, plans and journals. A lock and a claim decide none of it: who forges one holds up
  work, as who deletes things does.
- A record is vouched for by its own signature; by a signed manifest that names it, so a long list needs few signatures
  checked; or by somebody who looked at it later (`vouched.json`). Only the first two let a manifest name others in
  turn: whoever signs a snapshot after a look has seen that one, and not what it names.
- What cannot change is remembered with its verdict (`RecordCache`). That somebody vouches for it later, or not any more, is not.
- A manifest names the signed snapshots before it that no other names yet. They are in `newest.json`: read when a
  snapshot is committed, and written once its manifest stands. It is read again right before, so that of two writers at
  once none is lost.
- Only what our own key or a trusted one signed is named: our signature would vouch for a stranger's snapshot otherwise.
- A snapshot is never lost for `newest.json`. Where it cannot be written, the snapshot may vanish unseen, and an event says so.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import Record, StoredRecord, canonical_json, parse_record
from etcd_dr.domain.signatures import NOT_ASKED, SignedRecord, Standing, Vouching
from etcd_dr.domain.snapshots.catalogue import Attestation, NewestSnapshots
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, EarlierSnapshot, Manifest
from etcd_dr.errors import EtcdDrError, ManifestInvalid, ObjectExists, ObjectMissing, StoreError, StoreUnreachable
from etcd_dr.ports.context import Context, Level
from etcd_dr.ports.object_store import ObjectStore, StoreEntry

if TYPE_CHECKING:
    from pydantic import BaseModel

    from etcd_dr.domain.snapshots.index import CatalogueIndex, IndexHead

_PARALLEL_READS = 8
_AT_ONCE_SECONDS = 0.001
_CACHED_RECORDS = 50_000
_NONE_NAMED: Mapping[str, str] = {}

Asked = TypeVar("Asked")
Answer = TypeVar("Answer")


class IndexMemory:
    """What a process knows of a catalogue's index (workflows/snapshots/index.py); changed with its `lock` held.

    `known` None: it was not asked for yet. `head` is that of the stored one; None: it was made here. `unstored`: how many entries the stored one lacks. `left_out`: the listings
    that were read for it, and of which it can have no entry.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.known: CatalogueIndex | None = None
        self.head: ReadRecord[IndexHead] | None = None
        self.unstored = 0
        self.left_out: set[str] = set()


class RecordCache:
    """Remembers what was read and judged by name, size and time of change; oldest go first. Safe from any thread.

    `signed` are the snapshots that were seen and vouched for, by id, with digest and key; `removed` those that a signer
    says to have removed. So a process that goes on reading one store knows what was there, whatever the store says
    later. `has_changed_snapshots`: it wrote a record of one.
    """

    def __init__(self, most: int = _CACHED_RECORDS) -> None:
        self._most = most
        self._mutex = threading.Lock()
        self._records: OrderedDict[StoreEntry, object] = OrderedDict()
        self.signed: dict[str, tuple[str, str]] = {}
        self.removed: set[str] = set()
        self.index = IndexMemory()
        self.has_changed_snapshots = False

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
    """Where the snapshots of one cluster are kept, and all that belongs to them.

    `store` and `layout` are for what is no record: data, listings, deletions. `cache` remembers for as long as the
    archive is used.
    """

    store: ObjectStore
    layout: ClusterLayout
    context: Context
    cache: RecordCache = field(default_factory=RecordCache, repr=False, compare=False)

    @property
    def cluster(self) -> str:
        return self.layout.cluster

    def with_context(self, context: Context) -> Archive:
        """Return it for work that goes on in another context, as one that can be stopped by itself."""
        return replace(self, context=context)

    def size_of(self, key: str) -> int | None:
        """Return the size of an object; None: it is not there. Raises StoreError."""
        try:
            return self.store.head(key).size_bytes
        except ObjectMissing:
            return None

    def read(self, kind: type[Record], key: str, *, limit_bytes: int = MAX_MANIFEST_BYTES) -> ReadRecord[Record]:
        """Return the record of this kind at a key. Raises ObjectMissing and other StoreErrors."""
        return ReadRecord(self, kind, key, self.store.get(key, limit_bytes=limit_bytes))

    def write(self, key: str, record: StoredRecord | BaseModel, *, if_absent: bool = False) -> SignedRecord:
        """Write a record with our signature, where we have a key, and return it as it is stored.

        Raises StoreError, ObjectExists, and what signing raises.
        """
        signed = self.store.signatures.sign(canonical_json(record), place=self.layout.place(key))
        self.store.put(key, signed, if_absent=if_absent)
        self.cache.has_changed_snapshots |= key.startswith((self.layout.snapshots, self.layout.removed))
        return SignedRecord.of(signed)

    def write_once(
        self, key: str, record: StoredRecord | BaseModel, *, limit_bytes: int = MAX_MANIFEST_BYTES
    ) -> SignedRecord:
        """Write a record that never changes. Where it is there already, by an answer that was lost or another process
        that finished our work, that is success; where that process signs nothing, our signature is added. Raises
        ObjectExists for another one in its place, and as `write`."""
        try:
            return self.write(key, record, if_absent=True)
        except ObjectExists:
            there = SignedRecord.of(self.store.get(key, limit_bytes=limit_bytes))
            if there.body != canonical_json(record):
                raise
        signatures = self.store.signatures
        if signatures.own_key and not signatures.known_key(there, place=self.layout.place(key)):
            return self.write(key, record)
        return there

    def emit(self, event: str, *, level: Level = "info", **fields: str | int | float | bool | None) -> None:
        """Record an event of this cluster."""
        self.context.events.emit(event, level=level, cluster=self.cluster, **fields)


class ReadRecord(Generic[Record]):
    """A record as it was read: parsed when it is asked for what it says, and what is left of its bytes once it was judged.

    `digest` is that of what is signed, as later manifests name it; `whole` that of the object, as an attestation names it.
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
        """Raises ManifestInvalid, and its subclass for a newer version."""
        if self._record is None:
            self._record = parse_record(self._kind, self.signed.body, subject=self._archive.store.url(self.key))
        return self._record

    @property
    def signed(self) -> SignedRecord:
        """The record with its signature; there until it was judged."""
        if self._unjudged is None:
            raise AssertionError("cannot access the raw record after signature verification")
        return self._unjudged[0]

    @property
    def known_key(self) -> str:
        """The public key that signed it, where that is our own or a trusted one, else empty (`Signatures.known_key`);
        as `signed`."""
        archive = self._archive
        return archive.store.signatures.known_key(self.signed, place=archive.layout.place(self.key))

    @property
    def vouching(self) -> Vouching:
        """Who vouches for it by a signature of its own."""
        return self.judge()

    def judge(self, named: Mapping[str, str] = _NONE_NAMED) -> Vouching:
        """Return who vouches for it by a signature. `named` are the digests that signed manifests name, with the keys
        that had signed what has them."""
        signatures = self._archive.store.signatures
        unjudged = self._unjudged  # another thread may let go of it meanwhile
        if unjudged is None:
            if not self._vouching.is_enough and (key := named.get(self.digest)):  # named since it was judged
                self._vouching = signatures.trusts(key) or self._vouching
            return self._vouching
        if signatures.are_asked_for:
            signed, stored = unjudged
            self.digest = signed.digest
            key = named.get(self.digest, "")
            place = self._archive.layout.place(self.key)
            self._vouching = signatures.trusts(key) or signatures.judge(signed, place=place)
            if not self._vouching.is_enough:
                self.whole = hashlib.sha256(stored).hexdigest()
        if self._record is not None:
            self._unjudged = None
        return self._vouching


@dataclass(frozen=True, slots=True)
class Attested:
    """The records of one snapshot for which a trusted signer vouches who looked at it later."""

    attestation: Attestation
    by: Vouching
    folder: str

    def vouching_of(self, read: ReadRecord[Any]) -> Vouching:
        """Return who vouches for a record of this folder: its own signature, where that is enough."""
        own = read.vouching
        digest = self.attestation.objects.get(read.key.removeprefix(self.folder))
        return self.by if digest is not None and digest.hex == read.whole else own


class ParallelReader:
    """Reads many small things of a store; used from several threads. `has_waited`: an answer took its time.

    A store that let as many reads time out as there are threads is not asked again.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self.has_waited = False
        self._unreached = 0

    def beginning(self, key: str, *, most_bytes: int) -> bytes:
        """Return the first bytes of an object, whatever its size. Raises StoreError."""
        return self.ask(key, lambda: read_beginning(self.store, key, most_bytes=most_bytes))

    def ask(self, key: str, read: Callable[[], Answer]) -> Answer:
        """Return what `read` gets from the store."""
        if self._unreached >= _PARALLEL_READS:
            raise StoreUnreachable(
                "the request was skipped because the store stopped responding", subject=self.store.url(key)
            )
        asked_at = time.monotonic()
        try:
            answer = read()
        except StoreUnreachable:
            self._unreached += 1
            raise
        finally:
            self.has_waited |= time.monotonic() - asked_at > _AT_ONCE_SECONDS
        self._unreached = 0
        return answer

    def each(self, read: Callable[[Asked], Answer], waiting: list[Asked]) -> list[Answer]:
        """Read one after the other while the store answers at once: threads that hardly wait get into each other's way."""
        answers = []
        for done, asked in enumerate(waiting, start=1):
            answers.append(read(asked))
            if self.has_waited and len(waiting) - done > 1:
                return [*answers, *_in_parallel(read, waiting[done:])]
        return answers


class RecordReader(ParallelReader):
    """Reads many records of an archive, each once."""

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive.store)
        self.archive = archive

    def read(self, stored: StoreEntry, kind: type[Record], *, can_change: bool = False) -> ReadRecord[Record]:
        """Return a record that is not judged yet, or that was read before. Raises StoreError, ManifestInvalid."""
        cache = self.archive.cache
        known = cache.get(stored) if not can_change else None
        if isinstance(known, ReadRecord) and isinstance(known.record, kind):
            return known
        read = self.find(kind, stored.key)
        _ = read.record
        if not can_change:
            cache.put(stored, read)
        return read

    def find(self, kind: type[Record], key: str) -> ReadRecord[Record]:
        """Return a record that was not listed, as `Archive.read`."""
        return self.ask(key, lambda: self.archive.read(kind, key))

    def attested(self, stored: StoreEntry | None) -> Attested | None:
        """Return what a trusted signer vouched for later; None: nobody did, or nobody is asked to. One that cannot be
        read counts for nothing, and hides no snapshot that is signed itself: anybody could have put it there. Raises
        StoreUnreachable."""
        if stored is None or not self.store.signatures.are_asked_for:
            return None
        try:
            read = self.read(stored, Attestation)
        except StoreUnreachable:
            raise
        except (StoreError, ManifestInvalid):
            return None
        if read.vouching.standing is not Standing.SIGNED:
            return None
        return Attested(read.record, replace(read.vouching, is_later=True), stored.key.rpartition("/")[0] + "/")


def read_beginning(store: ObjectStore, key: str, *, most_bytes: int) -> bytes:
    """Return the first bytes of an object, at least as far as its first line goes, unless that is longer. Raises StoreError."""
    head = b""
    with store.read(key) as chunks:
        for chunk in chunks:
            head += chunk[: most_bytes - len(head)]
            if b"\n" in chunk or len(head) >= most_bytes:
                break
    return head


def _in_parallel(read: Callable[[Asked], Answer], waiting: Iterable[Asked]) -> list[Answer]:
    from concurrent import futures  # noqa: PLC0415 - with logging, which a store that answers at once does not wait for

    with futures.ThreadPoolExecutor(_PARALLEL_READS, thread_name_prefix="catalogue") as pool:
        return list(pool.map(read, waiting))


def _read_newest(archive: Archive) -> NewestSnapshots:
    """Return `newest.json`, with nothing in it where there is none of a signer that we know. Raises StoreUnreachable."""
    try:
        found = archive.read(NewestSnapshots, archive.layout.newest)
        if found.known_key:
            return found.record
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid):  # too large, say: anybody could have put it there
        pass
    return NewestSnapshots(cluster=archive.cluster, snapshots=())


def unnamed_snapshots(archive: Archive) -> tuple[EarlierSnapshot, ...]:
    """Return the signed snapshots that no manifest names yet; none where the store does not tell."""
    try:
        return _read_newest(archive).snapshots
    except StoreError:
        return ()


def name_snapshot(archive: Archive, manifest: Manifest, signed: SignedRecord) -> None:
    """Note a snapshot in `newest.json`, now that its manifest is stored like this, and let go of those that it names."""
    signatures = archive.store.signatures
    layout = archive.layout
    place = layout.place(layout.manifest(manifest.snapshot_id))
    if not signatures.own_key or not (key := signatures.known_key(signed, place=place)):
        return
    itself = EarlierSnapshot(id=manifest.id, digest=signed.digest, signed_by=key)
    try:
        archive.write(layout.newest, _read_newest(archive).followed_by(itself, manifest.previous))
    except EtcdDrError as error:
        archive.emit(
            "snapshot.not_named",
            level="warning",
            snapshot_id=manifest.id,
            error_code=error.code,
            reason=str(error),
        )
