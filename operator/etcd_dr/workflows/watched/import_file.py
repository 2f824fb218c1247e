"""Take a file that another tool made into the store, as a snapshot with manifest and proofs like any other.

1. Unwrap it and see that it is a database of etcd.
2. Hash the plain file. What is in the store already, and not damaged there, is not imported twice.
3. Examine it. A damaged one is refused, trailer or not: the store holds nothing that is known to be bad.
4. Store it through the same code as a snapshot that was just taken, while its bytes are compared with step 2: a running
   member writes to its own file all the time, and what nothing has examined must not become a snapshot.
5. Write proofs (`stored`, `intact`) and the manifest.

A file that is watched stays where it is: `FileImport` is made for it without step 4 (look.py).

- A database without etcd's trailer (copied from a data directory) gets one when it is intact: the SHA-256 of its
  bytes, as etcd would have sent it. So `etcdutl snapshot restore` takes it without --skip-hash-check. The manifest's
  label `import.trailer` says that the trailer is ours.
- Which cluster a file is from cannot be told: the cluster id is not in it. It goes where the caller says, the prefix's
  marker is left as it is, and members that this cluster never had are a warning.
- When it was taken is for domain/watched/imported_time.py to say, which would rather ask than guess; the label
  `import.taken_at` says what told it.
- A file's name and date may be a copy's. So the newest Lease or Event of Kubernetes in it has a say: nodes and leaders
  renew their Leases every few seconds, and its time is that of the snapshot to within a minute. Only the newest records
  are read for it, which takes some milliseconds for a database of any size.
"""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Protocol

from etcd_dr import __version__, boltdb
from etcd_dr.domain.backup_names import EARLIEST
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.protobuf import Malformed, message_of
from etcd_dr.domain.signatures import sign_it_elsewhere
from etcd_dr.domain.snapshots.catalogue import TIME_LABEL, Catalogue
from etcd_dr.domain.snapshots.manifest import Manifest, SourceFacts, StageFacts
from etcd_dr.domain.snapshots.proof import Proof, ProofOrigin, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.stream import TRAILER_BYTES, SnapshotLimits
from etcd_dr.domain.text import moment
from etcd_dr.domain.watched.file_kind import FileFormat
from etcd_dr.domain.watched.imported_time import ImportedTime, TimeClues, check_taken_at, imported_time
from etcd_dr.errors import DecryptionFailed, SnapshotDamaged, TimeUnknown, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import Encoder, ObjectStore, StoreEntry
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.commit import (
    commit_snapshot,
    database_facts,
    discard_folder,
    stored_usage,
    topology_of,
)
from etcd_dr.workflows.snapshots.database import PlainFile, prove_intact
from etcd_dr.workflows.snapshots.expectations import find_expectations
from etcd_dr.workflows.snapshots.stream import StoredCopy, StoreStream
from etcd_dr.workflows.watched.unwrap import (
    MAX_PLAIN_BYTES,
    UnwrapDependencies,
    UnwrappedFile,
    read_chunks,
    unwrap_file,
)

NOT_A_SNAPSHOT = (SnapshotDamaged, UnsupportedFormat, DecryptionFailed, TimeUnknown)
"""What is wrong with one file and says nothing about the next."""

BOOTSTRAP_LABEL = "k3s.bootstrap"
"""The label that says which server token a restore of a k3s or RKE2 snapshot needs, by what k3s calls it."""
_BOOTSTRAP = b"/bootstrap/"
_MOST_TOKENS = 5

_MOST_RECORDS = 5_000
_ENOUGH_TIMES = 20
_PROTOBUF = b"k8s\0"
"""Before what Kubernetes stores as protobuf (runtime.Unknown, k8s.io/apimachinery)."""
_CLOCKS_APART = timedelta(minutes=5)

_KINDS = re.compile(rb"/(?:(leases)|(events)|services/endpoints/kube-system|configmaps/kube-system)/")
_TIMES = {
    b"leases": ((2, 4), (2, 3)),  # coordination.k8s.io/v1: spec.renewTime, spec.acquireTime
    b"events": ((7,), (10,), (6,)),  # core/v1: lastTimestamp, eventTime, firstTimestamp
}
"""Where the protobuf of a kind has its times: field numbers from the outside in."""
_TEXT_TIME = re.compile(rb'"(?:renewTime|lastTimestamp|eventTime)": ?"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.\d+)?Z"')
"""Where a time stands as text: in what is stored as JSON, and in the leader annotation of clusters before 1.14."""


class ImportDependencies(UnwrapDependencies, Protocol):
    """Dependencies for importing a backup file into the store."""

    @property
    def archive(self) -> Archive: ...

    @property
    def encoder(self) -> Encoder: ...

    @property
    def limits(self) -> SnapshotLimits: ...


@dataclass(frozen=True, slots=True)
class ImportOrder:
    """What is asked for. `taken_at` (aware) and `platform` override what the name tells."""

    taken_by: str
    taken_at: datetime | None = None
    platform: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    limit_bytes: int = MAX_PLAIN_BYTES
    reason: str = "import"
    source: SourceFacts | None = None
    """Where the file came from, for one that we have just made ourselves."""
    clock: timedelta = timedelta()
    """How far the one was ahead of UTC that gave the file a name without a zone."""


@dataclass(frozen=True, slots=True)
class ImportOutcome:
    """The snapshot in the store. `is_new` is False where the same database had been there before."""

    snapshot: Snapshot
    is_new: bool
    layers: tuple[str, ...]
    warnings: tuple[str, ...]


def import_file(path: Path, order: ImportOrder, catalogue: Catalogue, *, ports: ImportDependencies) -> ImportOutcome:
    """Import a local file. `catalogue` is that of the cluster it is imported for.

    Raises UsageError for a time in the future, TimeUnknown, what `unwrap_file` raises, SnapshotDamaged (the database
    is, or changed while it was read), StoreError; then nothing new is visible.
    """
    check_taken_at(order.taken_at, now=ports.context.clock.now())
    with unwrap_file(path, name=str(path), ports=ports, limit_bytes=order.limit_bytes) as plain:
        return FileImport(
            path.name, shlex.quote(str(path)), plain.changed_at, plain, order, catalogue, ports
        ).carry_out()


def import_object(key: str, order: ImportOrder, catalogue: Catalogue, *, ports: ImportDependencies) -> ImportOutcome:
    """Import an object of the same store, by its key. Raises as `import_file`, and ObjectMissing."""
    check_taken_at(order.taken_at, now=ports.context.clock.now())
    stored = ports.archive.store.head(key)
    with (
        _downloaded(stored, ports) as path,
        unwrap_file(path, name=ports.archive.store.url(key), ports=ports, limit_bytes=order.limit_bytes) as plain,
    ):
        name = key.rsplit("/", 1)[-1]
        words = f"--object {shlex.quote(key)}"
        return FileImport(name, words, stored.modified_at, plain, order, catalogue, ports).carry_out()


def foreign_objects(store: ObjectStore, prefix: str, *, layout: ClusterLayout) -> Iterator[StoreEntry]:
    """Yield the objects below `prefix` that are not our own, in order of key; for talos-backup that is oldest first."""
    ours = (layout.root.rstrip("/").rpartition("/")[0] + "/", ".etcd-dr-probe/")
    for stored in store.list(prefix):
        if stored.size_bytes and not stored.key.startswith(ours):
            yield stored


@contextmanager
def _downloaded(stored: StoreEntry, ports: ImportDependencies) -> Iterator[Path]:
    with ports.scratch.create(expected_bytes=stored.size_bytes) as scratch:
        with (
            ports.context.phase("fetching", total_bytes=stored.size_bytes),
            ports.archive.store.read(stored.key) as chunks,
        ):
            for chunk in ports.context.follow(chunks):
                scratch.append(chunk)
        yield scratch.path


@dataclass(frozen=True, slots=True)
class _Digests:
    """`whole` is that of the file as it is stored, `database` that of the bytes before the trailer; `appended` is the
    trailer that the file lacked."""

    whole: Digest
    database: Digest
    appended: bytes


@dataclass(slots=True)
class FileImport:
    """One import under way. `name` is the file's without its directory, `words` what names it on a command line,
    `changed_at` when it was written last. What is done otherwise for a watched file are methods of their own."""

    name: str
    words: str
    changed_at: datetime
    plain: UnwrappedFile
    order: ImportOrder
    catalogue: Catalogue
    ports: ImportDependencies
    event: str = "snapshot.imported"
    digests: _Digests = field(init=False)
    warnings: list[str] = field(default_factory=list)

    def carry_out(self) -> ImportOutcome:
        context = self.ports.context
        begun = context.clock.monotonic()
        if self.plain.name.warning:
            self.warnings.append(self.plain.name.warning)
        self.digests = self._hash()
        if (known := self.find_known()) is not None:
            self.warnings += self._other_time(known)
            return self._outcome(known, event="snapshot.import_known")
        intact, status = self._examine()
        time = self._time(status)
        self.warnings += [*time.warnings, *self._doubts(status)]
        snapshot_id = SnapshotId.create(time.moment, self.make_token())
        copy = self.store(snapshot_id)
        stored = copy.answer.as_proof(at=context.clock.now(), plain_digest=self.digests.whole)
        proofs = (stored, intact, *self.compare_live(status))
        manifest = self.describe(snapshot_id, time, status, copy, seconds=context.clock.monotonic() - begun)
        snapshot = commit_snapshot(self.ports.archive, manifest, proofs)
        if not snapshot.vouching.is_enough:
            self.warnings.append(sign_it_elsewhere(manifest.cluster, manifest.id))
        return self._outcome(snapshot, event=self.event)

    def find_known(self) -> Snapshot | None:
        """Return the good snapshot that already has these bytes."""
        found = (s for s in reversed(self.catalogue.snapshots) if s.manifest.plain_digest == self.digests.whole)
        return next((each for each in found if not each.is_damaged), None)

    def make_token(self) -> str:
        """Return the last part of the snapshot's id."""
        return self.ports.context.tokens.token()

    def compare_live(self, _status: DatabaseStatus) -> Iterable[Proof]:
        """Return what live members say of the database: a file that comes from elsewhere is not theirs."""
        return ()

    def _outcome(self, snapshot: Snapshot, *, event: str) -> ImportOutcome:
        self.ports.context.events.emit(
            event,
            cluster=self.ports.archive.cluster,
            snapshot_id=str(snapshot.id),
            revision=snapshot.summary.revision,
            bytes=snapshot.summary.database_bytes,
            platform=snapshot.summary.platform,
        )
        return ImportOutcome(snapshot, event == self.event, self.plain.layers, tuple(self.warnings))

    def _chunks(self) -> Iterator[bytes]:
        return read_chunks(self.plain.path, name=self.name, context=self.ports.context)

    def _hash(self) -> _Digests:
        is_raw = self.plain.kind.format is FileFormat.DATABASE
        database = hashlib.sha256()
        whole = hashlib.sha256()
        rest = self.plain.size_bytes - (0 if is_raw else TRAILER_BYTES)
        with self.ports.context.phase("hashing", total_bytes=self.plain.size_bytes):
            for chunk in self._chunks():
                database.update(chunk[: max(0, rest)])
                whole.update(chunk)
                rest -= len(chunk)
        appended = database.digest() if is_raw else b""
        whole.update(appended)
        return _Digests(Digest.of_sha256(whole.digest()), Digest.of_sha256(database.digest()), appended)

    def _examine(self) -> tuple[Proof, DatabaseStatus]:
        kind = self.plain.kind
        if kind.format is FileFormat.CUT_DATABASE:
            raise SnapshotDamaged(f"the file is {kind.description}", subject=self.name, next_step=kind.advice)
        proof, status = prove_intact(self.file, trailer_verified=False, context=self.ports.context, with_usage=True)
        if status is None:
            raise SnapshotDamaged(
                (proof.detail),
                subject=self.name,
                next_step=hint(
                    "Find another copy of the file. To list all problems in this copy, run:",
                    ShellCommand("etcd-dr snapshot status FILE"),
                ),
                context={"findings": len(proof.findings)},
            )
        if self.digests.appended:
            proof = proof.replace(detail=f"{proof.detail}, checksum appended during the import")
        return proof, status

    @property
    def file(self) -> PlainFile:
        return PlainFile(self.plain.path, self.digests.whole, ProofOrigin.SCRATCH)

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        """What turned the database into what the store holds."""
        return self.ports.encoder.stages

    def _time(self, status: DatabaseStatus) -> ImportedTime:
        now = self.ports.context.clock.now()
        option = self.order.taken_at
        name = self.plain.name.by_clock(self.order.clock)
        is_told = option is not None or (name.taken_at is not None and not name.assumption)
        database = None if is_told else newest_time_in(self.plain.path, now=now)
        clues = TimeClues(option, name, database, self.changed_at, status.current_revision)
        return self.date(clues, now=now)

    def date(self, clues: TimeClues, *, now: datetime) -> ImportedTime:
        """Return when the database was taken. Raises TimeUnknown where nothing tells it for certain."""
        try:
            return imported_time(clues, self.catalogue, now=now)
        except TimeUnknown as error:
            error.subject = self.name
            error.next_step = hint(
                "Specify when the snapshot was taken, in a format such as 2020-10-15T15:35:35Z:",
                ShellCommand(f"etcd-dr snapshot import --taken-at TIME {self.words}"),
            )
            raise

    def _other_time(self, known: Snapshot) -> Iterator[str]:
        said = self.order.taken_at
        if said is not None and abs(said - known.taken_at) >= timedelta(seconds=1):
            yield (
                hint(
                    f"the existing snapshot's time ({moment(known.taken_at)}) was not changed. To change it, delete "
                    "the snapshot and import the file again:",
                    ShellCommand(f"etcd-dr snapshot delete {known.id}"),
                )
            )

    def _doubts(self, status: DatabaseStatus) -> Iterator[str]:
        if self.digests.appended:
            yield (
                "the file has no checksum, so only its structure was verified. A checksum was appended to the "
                "stored copy"
            )
        for alarm in status.alarms:
            yield hint(
                f"the snapshot contains a {alarm.kind} alarm, which stays active after a restore. To clear the alarm "
                "in the restored cluster, run:",
                ShellCommand("etcdctl alarm disarm"),
            )
        if self.catalogue.knows_none_of(topology_of(status.members)):
            names = ", ".join(member.name or id_text(member.id) for member in status.members)
            yield (
                f"the file may belong to a different cluster: none of its members ({names}) appears in this "
                "cluster's snapshots"
            )

    def store(self, snapshot_id: SnapshotId) -> StoredCopy:
        """Store the database, and return what the store holds now."""
        archive = self.ports.archive
        key = archive.layout.data(snapshot_id)
        storing = StoreStream(archive, key, encoder=self.ports.encoder)
        is_good = False
        try:
            copy = storing.run(self._compared())
            if copy.answer.result is ProofResult.FAILED:
                raise SnapshotDamaged(
                    f"the stored data differs from the uploaded data: {copy.answer.detail}",
                    subject=archive.store.url(key),
                    next_step="No snapshot was stored. Check the store's disks and network, then try again.",
                )
            is_good = True
        finally:
            if not is_good and storing.may_be_visible:
                discard_folder(archive, snapshot_id)
        return copy

    def _compared(self) -> Iterator[bytes]:
        """Yield what is stored, and raise at the end when it is not what was hashed and examined."""
        sha256 = hashlib.sha256()
        with self.ports.context.phase("storing", total_bytes=self.plain.size_bytes):
            for chunk in self._chunks():
                sha256.update(chunk)
                yield chunk
        sha256.update(self.digests.appended)
        if Digest.of_sha256(sha256.digest()) != self.digests.whole:
            raise SnapshotDamaged(
                "the file changed during the import",
                subject=self.name,
                next_step="Import a copy that no process is writing to. A running member writes to its database "
                "file continuously.",
            )
        if self.digests.appended:
            yield self.digests.appended

    def describe(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        order = self.order
        ports = self.ports
        digests = self.digests
        stored = status.stored_members()
        platform = order.platform or self.plain.name.platform
        return Manifest(
            id=str(snapshot_id),
            cluster=ports.archive.cluster,
            taken_at=snapshot_id.taken_at,
            finished_at=ports.context.clock.now(),
            taken_by=order.taken_by,
            tool_version=__version__,
            reason=order.reason,
            duration_seconds=round(seconds, 3),
            source=order.source or SourceFacts(kind="import", platform=platform, original_name=self.name),
            topology=topology_of(stored.corrected),
            database=database_facts(
                status, size_bytes=self.plain.size_bytes + len(digests.appended), misrecorded=stored.misrecorded()
            ),
            plain_digest=digests.whole,
            trailer_digest=digests.database,
            stored_digest=copy.digest,
            stored_size_bytes=copy.size_bytes,
            stages=self.stages,
            commit="conditional" if ports.archive.store.guarantees().put_if_absent else "unconditional",
            labels={
                **order.labels,
                "import.layers": ",".join(self.plain.layers),
                TIME_LABEL: time.origin,
                "import.trailer": "appended" if digests.appended else "original",
                **self._server_token(),
            },
            usage=stored_usage(status, stages=self.stages, names_in_clear=ports.limits.names_in_clear),
            expects=find_expectations(
                self.plain.path, cluster=ports.archive.cluster, login=None, context=ports.context
            ),
        )

    def _server_token(self) -> dict[str, str]:
        """Return what the certificates are called that k3s keeps in its database: the name follows from the token that
        opens them."""
        found = boltdb.records_with(self.plain.path, (_BOOTSTRAP,), stop=self.ports.context.raise_if_cancelled)
        names = [key.removeprefix(_BOOTSTRAP) for key, _ in found if key.startswith(_BOOTSTRAP)]
        said = [name.decode() for name in names if re.fullmatch(rb"[0-9a-f]{12}", name)]
        return {BOOTSTRAP_LABEL: ",".join(sorted(said)[:_MOST_TOKENS])} if said else {}


def newest_time_in(path: Path, *, now: datetime) -> datetime | None:
    """Return when an intact database was written last, or None where it holds no Lease and no Event that says so.

    A time that has not come yet was given by a wrong clock and does not count. Raises FileUnreadable.
    """
    records = islice(boltdb.newest_records(path), _MOST_RECORDS)
    found = (time for _, record in records for time in _times(record) if EARLIEST <= time <= now + _CLOCKS_APART)
    return max(islice(found, _ENOUGH_TIMES), default=None)


def _times(record: bytes) -> Iterator[datetime]:
    """Yield the times that one stored object tells."""
    if _KINDS.search(record, 0, 512) is None:
        return
    try:
        stored = message_of(record).texts  # mvccpb.KeyValue: 1 is the key, 5 the value
        kind, value = _KINDS.search(stored.get(1, b"")), stored.get(5, b"")
        if kind is None:
            return
        yield from (datetime.fromisoformat(f"{text.decode()}Z") for text in _TEXT_TIME.findall(value))
        if not value.startswith(_PROTOBUF):
            return
        body = message_of(value[len(_PROTOBUF) :]).texts.get(2, b"")
        for place in _TIMES.get(kind[1] or kind[2], ()):
            message = message_of(body)
            for number in place:
                message = message_of(message.texts.get(number, b""))
            if seconds := message.integers.get(1):
                yield datetime.fromtimestamp(seconds, UTC)
    except (Malformed, ValueError, OverflowError, OSError):
        return  # another version's, or encrypted
