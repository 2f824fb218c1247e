"""Build the database of any moment: a snapshot, and every change behind it up to there, as an ordinary snapshot file.

1. Fetch the snapshot, and compare it with its manifest. Meanwhile the changes are read (`behind`).
2. Put the changes behind the database as etcd stores them. What a cluster that is compacted would have dropped by then is left out
   where that is much, so that the file fits into etcd's quota as the cluster did.
3. Let the leases be those that are in use.
4. Examine what came out, and compare it with every hash that is known of this history.
5. Append the SHA-256 that etcd's own tools ask for.

No etcd runs for it, and nothing is replayed: each record has the revisions, the version and the lease that it had in the cluster.

With a key at hand this proves the log, too: a snapshot and the changes behind it must give exactly the next snapshot, by its HashKV. So
each segment opens, nothing is missing, and what is built from them is what the members had. The operator, which has no key, compares
records instead (`compare`).
"""

from __future__ import annotations

import errno
import hashlib
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import cut_behind_pages, extend_database
from etcd_dr.boltdb.records import LeftOut, NewRecords, OldRecords, Rows, leases_in_use, left_out
from etcd_dr.boltdb.source import opened
from etcd_dr.domain.changes.change_log import ChangeLog, Moment
from etcd_dr.domain.changes.payload import place_of
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.protobuf import encoded_field, signed
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import ProofResult
from etcd_dr.domain.snapshots.raised_revisions import is_one_history, revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count
from etcd_dr.errors import (
    DecryptionFailed,
    FileUnreadable,
    IdentityMissing,
    LocalStorageFull,
    ManifestInvalid,
    RevisionUnavailable,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreError,
    UnsupportedFormat,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.machine import FileSink, ScratchSpace, whole_file
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.behind import ChangesBehind
from etcd_dr.workflows.snapshots.stream import read_plain

if TYPE_CHECKING:
    from hashlib import _Hash as Hash


_HASHED_AT_ONCE = 8 << 20
_SOON = 60
"""Seconds that a lease is granted which was gone when the recorder asked: what it held lived for a moment."""
_UNKNOWN = 3600
"""The same for a lease that nothing is known of. Without one its keys would live for ever."""


class ApplyChangesDependencies(Protocol):
    """Dependencies for applying the change log to a local snapshot file."""

    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...


class RestorePointDependencies(ApplyChangesDependencies, Protocol):
    """Dependencies for building the database of a restore point in scratch space."""

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class KeptHistory:
    """Which superseded changes a built file keeps, as the cluster did.

    Kubernetes' API server compacts every five minutes, up to where it was five minutes before. Below `least_bytes` of older changes all
    are kept: the file is hardly larger for them, and has the whole history. A cluster that was never compacted keeps everything.
    """

    duration: timedelta = timedelta(minutes=10)
    least_bytes: int = 16 << 20


AS_KEPT = KeptHistory()
WHOLE_HISTORY = KeptHistory(least_bytes=1 << 62)
_COMPRESSED = 8
"""So many times smaller segments are than what they add, or more: room is looked for beforehand."""


@dataclass(frozen=True, slots=True)
class BuiltMoment:
    """A plain snapshot file. `revision` is its last one, which came at `at`; `changes` were put behind the snapshot.

    `changes_digest` is the SHA-256 over place and record of each of them, in order, where it was asked for: the same however segments
    have grown together.
    """

    path: Path
    revision: int
    at: datetime
    changes: int
    size_bytes: int
    digest: Digest
    changes_digest: Digest | None = None


def room_for(moment: Moment) -> int:
    """Return about how large the database of a moment will be, in bytes."""
    return moment.snapshot.summary.database_bytes + _COMPRESSED * sum(each.size_bytes for each in moment.segments)


def fetch_moment(
    moment: Moment,
    destination: Path,
    *,
    archive: Archive,
    decoder: Decoder,
    files: FileSink,
    overwrite: bool = False,
    known: Sequence[Snapshot] = (),
    history: KeptHistory = AS_KEPT,
    with_digest: bool = False,
) -> BuiltMoment:
    """Write the database of a moment to `destination` (mode 0600), as `etcdutl snapshot restore` takes it, and return it.

    `known` are snapshots of the cluster, whose hashes are compared where the file can answer for them. Raises as `fetch_snapshot` and
    `ChangesBehind`; then nothing is left there.
    """
    manifest = moment.snapshot.manifest
    context = archive.context
    with (
        whole_file(files, destination, overwrite=overwrite, expected_bytes=room_for(moment)) as part,
        _reading(ChangesBehind(moment, archive, decoder), part.path.parent, with_digest=with_digest) as gathered,
    ):
        is_examined = bool(moment.segments)
        read_plain(archive, manifest, part.write, decoder=decoder, what="fetching", is_examined=is_examined)
        built = _put_behind(
            moment, part.path, gathered, context, known=known, history=history, written=part.flush_ahead
        )
    return replace(built, path=destination)


def put_behind(
    moment: Moment,
    plain: Path,
    *,
    ports: ApplyChangesDependencies,
    known: Sequence[Snapshot] = (),
    history: KeptHistory = AS_KEPT,
) -> BuiltMoment:
    """Put the changes of a moment behind the plain snapshot that it begins with, in place. Raises as `fetch_moment`."""
    with _reading(ChangesBehind(moment, ports.archive, ports.decoder), plain.parent) as gathered:
        return _put_behind(moment, plain, gathered, ports.context, known=known, history=history)


@dataclass(frozen=True, slots=True)
class _Gathered:
    """The changes, on their way into `records`; `done` raises what ended the reading.

    `let_go` frees their files in the background: that takes a file system half a second for each million.
    """

    changes: ChangesBehind
    records: NewRecords
    times: list[tuple[int, datetime]]
    done: Future[None]
    let_go: Callable[[], object]


@contextmanager
def _reading(changes: ChangesBehind, directory: Path, *, with_digest: bool = False) -> Iterator[_Gathered]:
    """Read the changes in a thread beside the caller."""
    times: list[tuple[int, datetime]] = []

    def gather() -> None:
        for part in changes.parts():
            times.extend((len(records) + index, at) for index, at in part.times)
            records.add(part)
        records.seal()

    try:
        with NewRecords(directory, with_digest=with_digest) as records, ThreadPoolExecutor(1, "moment") as thread:
            try:
                yield _Gathered(changes, records, times, thread.submit(gather), lambda: thread.submit(records.forget))
            finally:
                changes.give_up()
    except OSError as error:
        what = f"cannot write the changes to disk: {error.strerror or error}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            next_step = "Free disk space, or choose another location for the file."
            raise LocalStorageFull(what, subject=str(directory), next_step=next_step) from error
        raise FileUnreadable(
            what,
            subject=str(directory),
            next_step=hint("Check the kernel log for disk errors:", ShellCommand("dmesg | tail")),
        ) from error


def _put_behind(
    moment: Moment,
    plain: Path,
    gathered: _Gathered,
    context: Context,
    *,
    known: Sequence[Snapshot],
    history: KeptHistory,
    written: Callable[[], object] = lambda: None,
) -> BuiltMoment:
    """`written` is called when only the trailer is missing."""
    changes = gathered.changes
    records = gathered.records
    stop = context.raise_if_cancelled
    with context.phase("applying changes"):
        gathered.done.result()
        cut_behind_pages(plain)
        is_laid_out = threading.Event()
        is_written = threading.Event()
        with _hashing(plain, is_laid_out, is_written, stop) as hashed:
            if len(records):
                _extend(plain, gathered, history, laid_out=is_laid_out.set, stop=stop)
                gathered.let_go()
            is_laid_out.set()
            is_written.set()
            written()
            if moment.segments:
                _prove(plain, moment, changes.revision, known, stop)
            sha256 = hashed.result()
        with plain.open("ab") as file:
            file.write(trailer := sha256.digest())
        sha256.update(trailer)
    changes_digest = None if records.digest is None else Digest.of_sha256(records.digest)
    size_bytes = plain.stat().st_size
    digest = Digest.of_sha256(sha256.digest())
    return BuiltMoment(plain, changes.revision, changes.at, len(records), size_bytes, digest, changes_digest)


def _extend(
    plain: Path,
    gathered: _Gathered,
    history: KeptHistory,
    *,
    laid_out: Callable[[], object],
    stop: Callable[[], object],
) -> None:
    """Decide which small buckets change and what is left out, and write."""
    records = gathered.records
    with opened(plain) as source:
        old = OldRecords(source, records.hasher, stop=stop)
        dropped = _left_out(old, records.rows, gathered, history)
        buckets = {b"lease": _leases(old, records.rows, gathered.changes.leases)}
        if dropped is not None:
            buckets[b"meta"] = old.bucket(b"meta") | {b"scheduledCompactRev": place_of(dropped.compact_revision)}
        extend_database(plain, records, buckets=buckets, left_out=dropped, laid_out=laid_out, stop=stop)


def _left_out(old: OldRecords, new: Rows, gathered: _Gathered, history: KeptHistory) -> LeftOut | None:
    """Return what the cluster itself would not have had any more."""
    finished = int.from_bytes(old.bucket(b"meta").get(b"finishedCompactRev", b"")[:8])
    kept_since = gathered.changes.at - history.duration
    before = next((index for index, at in gathered.times if at > kept_since), 0)
    if not finished or not before or int(new.end[before - 1]) < history.least_bytes:
        return None
    return left_out(old, new, up_to=int(new.main[before - 1]), finished=finished)


def _leases(old: OldRecords, new: Rows, granted: Mapping[int, int]) -> dict[bytes, bytes]:
    """Return the bucket `lease` with those that are in use (leasepb.Lease: id, granted seconds)."""
    before = old.bucket(b"lease")
    names = {signed(int.from_bytes(name)) for name in before}
    rows = {}
    for lease in leases_in_use(old, new, known=names | granted.keys()):
        name = (lease & 0xFFFF_FFFF_FFFF_FFFF).to_bytes(8)
        seconds = granted.get(lease, _UNKNOWN) or _SOON
        rows[name] = before.get(name) or encoded_field(1, lease) + encoded_field(2, seconds)
    return rows


def _prove(plain: Path, moment: Moment, revision: int, known: Sequence[Snapshot], stop: Callable[[], object]) -> None:
    """Raise SnapshotDamaged unless the file is whole and of this history."""
    known_up_to = revision_of(moment.snapshot)  # its records were checked when it was proven
    found = boltdb.examine(
        plain, live_keys=False, status_hash=False, values_behind=known_up_to, workers=1, stop=stop
    )  # the other processor hashes
    wrong = next((f"{finding.where}: {finding.detail}" for finding in found.findings if finding.is_error), "")
    if found.status is not None and found.status.current_revision != revision:
        wrong = wrong or f"the database ends at revision {found.status.current_revision}, expected {revision}"
    for snapshot in known:
        expected = snapshot.manifest.database.hash_kv
        if wrong or snapshot.is_damaged or expected is None or not known_up_to < expected.revision <= revision:
            continue
        if not is_one_history(moment.snapshot, snapshot):
            continue
        with suppress(RevisionUnavailable):  # more is left out than that snapshot's compaction had dropped
            hashed = boltdb.hash_kv(
                plain, revision=expected.revision, compact_revision=expected.compact_revision, stop=stop
            )
            if hashed.hash != expected.hash:
                wrong = (
                    f"HashKV at revision {expected.revision} is {hashed.hash}, but snapshot {snapshot.id} has "
                    f"{expected.hash}"
                )
    if wrong or found.status is None:
        raise SnapshotDamaged(
            f"the database built from the snapshot and the change log failed verification: {wrong}",
            subject=f"snapshot {moment.snapshot.id}",
            next_step=hint(
                "Use a snapshot instead of a point in time. List the snapshots:", ShellCommand("etcd-dr snapshot list")
            ),
        )


@contextmanager
def _hashing(
    path: Path, is_laid_out: threading.Event, is_written: threading.Event, stop: Callable[[], object]
) -> Iterator[Future[Hash]]:
    """Hash a file in a thread beside the caller: what is there now once its pages are laid out, the rest once that is written."""
    old_bytes = path.stat().st_size
    given_up = list[bool]()

    def run() -> Hash:
        sha256 = hashlib.sha256()
        begin = 0
        for is_ready in (is_laid_out, is_written):
            is_ready.wait()
            end = old_bytes if is_ready is is_laid_out else path.stat().st_size
            with opened(path) as source:
                for at in range(begin, 0 if given_up else end, _HASHED_AT_ONCE):
                    stop()
                    sha256.update(source.view[at : min(at + _HASHED_AT_ONCE, end)])
            begin = end
        return sha256

    with ThreadPoolExecutor(1, "trailer") as thread:
        try:
            yield thread.submit(run)
        except BaseException:
            given_up.append(True)
            raise
        finally:
            is_laid_out.set()
            is_written.set()


@contextmanager
def open_moment(
    moment: Moment, *, ports: RestorePointDependencies, known: Sequence[Snapshot] = (), history: KeptHistory = AS_KEPT
) -> Iterator[BuiltMoment]:
    """Lend the plain database of a moment. `known` and `history` as with `fetch_moment`; raises likewise."""
    snapshot = moment.snapshot
    manifest = moment.snapshot.manifest
    with ports.scratch.create(expected_bytes=room_for(moment)) as plain:
        read_plain(ports.archive, manifest, plain.append, decoder=ports.decoder, what=f"reading {snapshot.id}")
        if moment.segments:
            yield put_behind(moment, plain.path, ports=ports, known=known, history=history)
        else:
            size_bytes = manifest.database.size_bytes
            digest = manifest.plain_digest
            yield BuiltMoment(plain.path, revision_of(snapshot), snapshot.taken_at, 0, size_bytes, digest)


@dataclass(frozen=True, slots=True)
class ProvenChanges:
    """What came of it. `behind` is the snapshot that the `changes` were put behind. A failure says nothing against either snapshot."""

    result: ProofResult
    detail: str
    behind: str
    changes: int = 0


def changes_before(snapshot: Snapshot, catalogue: Catalogue, log: ChangeLog) -> Moment | None:
    """Return how the state of a snapshot is built from the one before it; None where the log does not lead there."""
    known = catalogue.snapshots
    older = [each for each in known if each.order < snapshot.order and revision_of(each) < revision_of(snapshot)]
    if snapshot.manifest.database.hash_kv is None or not older:
        return None
    moment = log.believing(known).at_revision(revision_of(snapshot), older)
    return moment if moment is not None and is_one_history(moment.snapshot, snapshot) else None


def prove_changes(snapshot: Snapshot, before: Moment, *, ports: RestorePointDependencies) -> ProvenChanges:
    """Build a snapshot from `changes_before`, and compare. Raises LocalStorageFull, Cancelled, ConfigError."""
    behind = str(before.snapshot.id)
    expected = snapshot.manifest.database.hash_kv
    if expected is None:
        raise AssertionError("changes_before requires a snapshot with a HashKV")
    stop = ports.context.raise_if_cancelled
    try:
        with open_moment(before, ports=ports, history=WHOLE_HISTORY) as built:
            found = boltdb.hash_kv(
                built.path, revision=expected.revision, compact_revision=expected.compact_revision, stop=stop
            )
    except (SnapshotDamaged, SnapshotNotVouched, ManifestInvalid) as error:
        return ProvenChanges(ProofResult.FAILED, str(error), behind)
    except (RevisionUnavailable, IdentityMissing, DecryptionFailed, UnsupportedFormat, StoreError) as error:
        return ProvenChanges(ProofResult.INCONCLUSIVE, str(error), behind)
    made = f"applying {count(built.changes, 'change')} to snapshot {behind}"
    if found.hash != expected.hash:
        detail = (
            f"{made} produces HashKV {found.hash} at revision {expected.revision}, but this snapshot has "
            f"{expected.hash}"
        )
        return ProvenChanges(ProofResult.FAILED, detail, behind, built.changes)
    return ProvenChanges(ProofResult.PASSED, f"{made} reproduces the HashKV of this snapshot", behind, built.changes)
