"""Builds a standard etcd snapshot for a restore point from a base snapshot and the change log.

1. Download the base snapshot and check it against its manifest. Read the changes concurrently.
2. Append the changes in etcd's storage format. If there are many changes that etcd would have compacted, omit them to
   keep the file within etcd's quota.
3. Update the lease bucket with the leases in use.
4. Check the resulting database, and compare it with the hashes of all known snapshots that share its history.
5. Append the SHA-256 checksum that etcd's tools require.

The changes are not replayed through etcd, so each record keeps its original revisions, version and lease.

The same procedure verifies the change log: a snapshot plus the subsequent changes must reproduce the HashKV of the next
snapshot. This requires the decryption key. The operator does not have that key, so it compares individual records
instead (`workflows/changes/compare.py`).
"""

from __future__ import annotations

import errno
import hashlib
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.records import CompactionPlan, NewRecords, OldRecords, RecordRows, leases_in_use, plan_compaction
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint
from etcd_dr.domain.changes.payload import ChangeBatch, revision_key
from etcd_dr.domain.database import lease_record
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.protobuf import to_int64
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.revision_bump import revision_of, share_history
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.domain.text import format_count
from etcd_dr.errors import (
    DecryptionFailed,
    Failure,
    FileUnreadable,
    IdentityMissing,
    LocalStorageFull,
    ManifestInvalid,
    ObjectMissing,
    RevisionUnavailable,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreError,
    UnsupportedFormat,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, ScratchSpace, atomic_file
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.replay import ChangeReplay
from etcd_dr.workflows.transfer import OnDamage, read_plain

if TYPE_CHECKING:
    from hashlib import _Hash as Hash


_HASH_BLOCK_BYTES = 8 << 20
_EXPIRED_LEASE_TTL_SECONDS = 60
"""The TTL given to a lease that had already expired when the change recorder queried it.

The TTL is short, because the keys attached to such a lease were short-lived.
"""
_UNKNOWN_LEASE_TTL_SECONDS = 3600
"""The TTL given to a lease whose original TTL was never recorded.

The lease must still be created, because the keys attached to it would never expire without it.
"""


class ApplyChangesDependencies(Protocol):
    @property
    def archive(self) -> Archive: ...

    @property
    def context(self) -> Context: ...

    @property
    def decoder(self) -> Decoder: ...


class RestorePointDependencies(ApplyChangesDependencies, Protocol):
    @property
    def scratch(self) -> ScratchSpace: ...


class ChangeSource(Protocol):
    """The changes that follow a snapshot. The attributes describe the last change that `parts` has yielded."""

    @property
    def revision(self) -> int: ...

    @property
    def at(self) -> datetime: ...

    @property
    def leases(self) -> Mapping[int, int]:
        """The granted TTLs in seconds by lease ID, as far as they are known."""

    def parts(self) -> Iterator[ChangeBatch]: ...

    def stop(self) -> None:
        """End the iteration early. This is called from another thread."""


@dataclass(frozen=True, slots=True)
class HistoryRetention:
    """Controls how much key history is kept in a point-in-time restore.

    The default matches kube-apiserver, which compacts every five minutes and keeps five minutes of history. Compaction
    is skipped if the cluster has never been compacted, or if the eligible changes total less than
    `min_compacted_bytes`.
    """

    duration: timedelta = timedelta(minutes=10)
    min_compacted_bytes: int = 16 << 20


DEFAULT_HISTORY = HistoryRetention()
FULL_HISTORY = HistoryRetention(min_compacted_bytes=1 << 62)
_COMPRESSION_RATIO = 8
"""The minimum expected compression ratio of change log segments, used to estimate the required disk space."""


@dataclass(frozen=True, slots=True)
class RestorePointFile:
    """An unencrypted snapshot file built for a restore point.

    `revision` is the last revision in the file, and `at` is its timestamp. `changes` is the number of changes applied
    to the base snapshot.

    `changes_digest` is computed only if requested. It is a SHA-256 digest of each change's revision key and record, in
    order, so merging change log segments does not affect it.
    """

    path: Path
    revision: int
    at: datetime
    changes: int
    size_bytes: int
    digest: Digest
    changes_digest: Digest | None = None


def estimate_database_bytes(restore_point: RestorePoint) -> int:
    return restore_point.snapshot.summary.database_bytes + _COMPRESSION_RATIO * sum(
        segment.size_bytes for segment in restore_point.segments
    )


def fetch_restore_point(
    restore_point: RestorePoint,
    destination: Path,
    *,
    archive: Archive,
    decoder: Decoder,
    files: FileSink,
    overwrite: bool = False,
    known: Sequence[Snapshot] = (),
    history: HistoryRetention = DEFAULT_HISTORY,
    with_digest: bool = False,
    on_damage: OnDamage | None = None,
) -> RestorePointFile:
    """Build a restore point's database, and write it to `destination` with mode 0600.

    The file can be passed to `etcdutl snapshot restore`. It is verified against the hash of each `known` snapshot
    within its revision range. If the build fails, no partial file is left behind.
    """
    manifest = restore_point.snapshot.manifest
    context = archive.context
    with (
        atomic_file(
            files, destination, overwrite=overwrite, expected_bytes=estimate_database_bytes(restore_point)
        ) as part,
        _read_in_background(
            ChangeReplay(restore_point, archive, decoder), part.path.parent, with_digest=with_digest
        ) as pending,
    ):
        is_examined = bool(restore_point.segments)
        read_plain(
            archive,
            manifest,
            part.write,
            decoder=decoder,
            phase_name="fetching",
            skip_plain_digest=is_examined,
            restart=part.clear,
            on_damage=on_damage,
        )
        verify = partial(_verify_database, part.path, restore_point, known, context.raise_if_cancelled)
        built = _apply_changes(part.path, pending, context, verify=verify, history=history, on_written=part.flush_ahead)
    return replace(built, path=destination)


def apply_changes(
    restore_point: RestorePoint,
    plain: Path,
    *,
    dependencies: ApplyChangesDependencies,
    known: Sequence[Snapshot] = (),
    history: HistoryRetention = DEFAULT_HISTORY,
) -> RestorePointFile:
    """Apply a restore point's changes in place to `plain`, an unencrypted copy of its base snapshot."""
    context = dependencies.context
    changes = ChangeReplay(restore_point, dependencies.archive, dependencies.decoder)
    verify = partial(_verify_database, plain, restore_point, known, context.raise_if_cancelled)
    with _read_in_background(changes, plain.parent) as pending:
        return _apply_changes(plain, pending, context, verify=verify, history=history)


def append_changes(plain: Path, changes: ChangeSource, context: Context, *, base_revision: int) -> RestorePointFile:
    """Apply changes from outside the change log in place to `plain`, a copy of an intact snapshot.

    The result has no applied Raft index. The snapshot's index would make the later revisions look like those of a
    restored cluster, and a WAL that continues from it would be applied twice.
    """

    def verify(revision: int) -> None:
        if problem := _find_problem(plain, base_revision, revision, context.raise_if_cancelled):
            raise SnapshotDamaged(
                f"the database built from the snapshot and its changes failed verification: {problem}",
                next_step="Specify the snapshot's file to use it without the changes.",
            )

    with _read_in_background(changes, plain.parent) as pending:
        return _apply_changes(plain, pending, context, verify=verify, history=DEFAULT_HISTORY, keep_index=False)


@dataclass(frozen=True, slots=True)
class _PendingChanges:
    """Changes that a background thread is reading into `records`.

    `done` is a future whose `result` method re-raises any error from that thread. `release_files` deletes the temporary
    files in the background, because deleting them takes about half a second per million changes.
    """

    changes: ChangeSource
    records: NewRecords
    times: list[tuple[int, datetime]]
    done: Future[None]
    release_files: Callable[[], object]


@contextmanager
def _read_in_background(
    changes: ChangeSource, directory: Path, *, with_digest: bool = False
) -> Iterator[_PendingChanges]:
    times: list[tuple[int, datetime]] = []

    def gather() -> None:
        for part in changes.parts():
            times.extend((len(records) + index, at) for index, at in part.times)
            records.add(part)
        records.seal()

    try:
        with NewRecords(directory, with_digest=with_digest) as records, DaemonThreadPool(1) as thread:
            try:
                yield _PendingChanges(
                    changes, records, times, thread.submit(gather), lambda: thread.submit(records.close)
                )
            finally:
                changes.stop()
    except OSError as error:
        message = f"cannot write the changes to disk: {error.strerror or error}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            next_step = "Free disk space, or choose another location for the file."
            raise LocalStorageFull(message, subject=str(directory), next_step=next_step) from error
        raise FileUnreadable(
            message,
            subject=str(directory),
            next_step=hint("Check the kernel log for disk errors:", ShellCommand("dmesg | tail")),
        ) from error


def _apply_changes(
    plain: Path,
    pending: _PendingChanges,
    context: Context,
    *,
    verify: Callable[[int], None],
    history: HistoryRetention,
    keep_index: bool = True,
    on_written: Callable[[], object] = lambda: None,
) -> RestorePointFile:
    changes = pending.changes
    records = pending.records
    stop = context.raise_if_cancelled
    with context.phase("applying changes"):
        pending.done.result()
        truncate_after_pages(plain)
        is_laid_out = threading.Event()
        is_written = threading.Event()
        with _hash_in_background(plain, is_laid_out, is_written, stop) as hashed:
            if len(records):
                _extend(plain, pending, history, keep_index=keep_index, laid_out=is_laid_out.set, stop=stop)
                pending.release_files()
            is_laid_out.set()
            is_written.set()
            on_written()
            verify(changes.revision)
            sha256 = hashed.result()
        with plain.open("ab") as file:
            file.write(trailer := sha256.digest())
        sha256.update(trailer)
    changes_digest = None if records.digest is None else Digest.of_sha256(records.digest)
    size_bytes = plain.stat().st_size
    digest = Digest.of_sha256(sha256.digest())
    return RestorePointFile(plain, changes.revision, changes.at, len(records), size_bytes, digest, changes_digest)


def _extend(
    plain: Path,
    pending: _PendingChanges,
    history: HistoryRetention,
    *,
    keep_index: bool,
    laid_out: Callable[[], object],
    stop: Callable[[], object],
) -> None:
    records = pending.records
    with open_source(plain) as source:
        old = OldRecords(source, records.hasher, stop=stop)
        dropped = _compacted_records(old, records.rows, pending, history)
        buckets = {b"lease": _lease_bucket(old, records.rows, pending.changes.leases)}
        meta = dict(old.bucket(b"meta"))
        if dropped is not None:
            meta[b"scheduledCompactRev"] = revision_key(dropped.compact_revision)
        if not keep_index:
            meta.pop(b"consistent_index", None)
        if meta != old.bucket(b"meta"):
            buckets[b"meta"] = meta
        extend_database(plain, records, buckets=buckets, compaction=dropped, on_layout_done=laid_out, stop=stop)


def _compacted_records(
    old: OldRecords, new: RecordRows, pending: _PendingChanges, history: HistoryRetention
) -> CompactionPlan | None:
    """Plan a compaction that matches etcd's behavior up to the restore point.

    Returns None if all records should be kept.
    """
    finished = int.from_bytes(old.bucket(b"meta").get(b"finishedCompactRev", b"")[:8])
    kept_since = pending.changes.at - history.duration
    old_change_count = next((index for index, at in pending.times if at > kept_since), 0)
    if not finished or not old_change_count or int(new.end[old_change_count - 1]) < history.min_compacted_bytes:
        return None
    return plan_compaction(old, new, up_to=int(new.main[old_change_count - 1]), finished=finished)


def _lease_bucket(old: OldRecords, new: RecordRows, granted: Mapping[int, int]) -> dict[bytes, bytes]:
    """Return the contents of the `lease` bucket: a leasepb.Lease (ID and TTL) for each lease in use."""
    stored_leases = old.bucket(b"lease")
    stored_ids = {to_int64(int.from_bytes(name)) for name in stored_leases}
    rows = {}
    for lease in leases_in_use(old, new, known=stored_ids | granted.keys()):
        seconds = granted.get(lease, _UNKNOWN_LEASE_TTL_SECONDS) or _EXPIRED_LEASE_TTL_SECONDS
        name, record = lease_record(lease, seconds)
        rows[name] = stored_leases.get(name) or record
    return rows


def _find_problem(plain: Path, known_up_to: int, revision: int, stop: Callable[[], object]) -> str:
    """Check a built database. The values up to revision `known_up_to` were checked with the snapshot."""
    # Use one worker, because another thread is computing the checksum.
    examination = boltdb.examine(
        plain, live_keys=False, status_hash=False, values_behind=known_up_to, workers=1, stop=stop
    )
    problem = next(
        (f"{finding.location}: {finding.detail}" for finding in examination.findings if finding.is_error), ""
    )
    if examination.status is None:
        return problem or "the database is unreadable"
    if examination.status.current_revision != revision:
        return problem or f"the database ends at revision {examination.status.current_revision}, expected {revision}"
    return problem


def _verify_database(
    plain: Path, restore_point: RestorePoint, known: Sequence[Snapshot], stop: Callable[[], object], revision: int
) -> None:
    if not restore_point.segments:
        return
    known_up_to = revision_of(restore_point.snapshot)
    problem = _find_problem(plain, known_up_to, revision, stop)
    for snapshot in known:
        expected = snapshot.manifest.database.hash_kv
        if problem or snapshot.is_damaged or expected is None or not known_up_to < expected.revision <= revision:
            continue
        if not share_history(restore_point.snapshot, snapshot):
            continue
        with suppress(RevisionUnavailable):  # this file may be compacted further than that snapshot
            hashed = boltdb.hash_kv(
                plain, revision=expected.revision, compact_revision=expected.compact_revision, stop=stop
            )
            if hashed.hash != expected.hash:
                problem = (
                    f"HashKV at revision {expected.revision} is {hashed.hash}, but snapshot {snapshot.id} has "
                    f"{expected.hash}"
                )
    if problem:
        raise SnapshotDamaged(
            f"the database built from the snapshot and the change log failed verification: {problem}",
            subject=f"snapshot {restore_point.snapshot.id}",
            next_step=hint(
                "Use a snapshot instead of a point in time. List the snapshots:", ShellCommand("etcd-dr snapshot list")
            ),
        )


@contextmanager
def _hash_in_background(
    path: Path, is_laid_out: threading.Event, is_written: threading.Event, stop: Callable[[], object]
) -> Iterator[Future[Hash]]:
    """Compute a file's SHA-256 in a background thread while the file is being extended.

    The existing bytes are hashed after `is_laid_out` is set, and the appended bytes after `is_written` is set.
    """
    old_bytes = path.stat().st_size
    is_aborted = threading.Event()

    def run() -> Hash:
        sha256 = hashlib.sha256()
        start = 0
        for is_ready in (is_laid_out, is_written):
            is_ready.wait()
            end = old_bytes if is_ready is is_laid_out else path.stat().st_size
            with open_source(path) as source:
                for offset in range(start, 0 if is_aborted.is_set() else end, _HASH_BLOCK_BYTES):
                    stop()
                    sha256.update(source.view[offset : min(offset + _HASH_BLOCK_BYTES, end)])
            start = end
        return sha256

    with DaemonThreadPool(1) as thread:
        try:
            yield thread.submit(run)
        except BaseException:
            is_aborted.set()
            raise
        finally:
            is_laid_out.set()
            is_written.set()


@contextmanager
def open_restore_point(
    restore_point: RestorePoint,
    *,
    dependencies: RestorePointDependencies,
    known: Sequence[Snapshot] = (),
    history: HistoryRetention = DEFAULT_HISTORY,
) -> Iterator[RestorePointFile]:
    """Build a restore point's database in a temporary, unencrypted file, and yield that file.

    See `fetch_restore_point` for details.
    """
    snapshot = restore_point.snapshot
    manifest = restore_point.snapshot.manifest
    with dependencies.scratch.create(expected_bytes=estimate_database_bytes(restore_point)) as plain:
        read_plain(
            dependencies.archive,
            manifest,
            plain.append,
            decoder=dependencies.decoder,
            phase_name=f"reading {snapshot.id}",
            restart=plain.clear,
        )
        if restore_point.segments:
            yield apply_changes(restore_point, plain.path, dependencies=dependencies, known=known, history=history)
        else:
            size_bytes = manifest.database.size_bytes
            digest = manifest.plain_digest
            yield RestorePointFile(plain.path, revision_of(snapshot), snapshot.taken_at, 0, size_bytes, digest)


@dataclass(frozen=True, slots=True)
class ChangeLogVerification:
    """The result of checking that a snapshot can be rebuilt from an earlier snapshot and the change log.

    A failed check indicates a problem in the change log, not in either snapshot.
    """

    result: VerificationResult
    detail: str
    base_snapshot_id: str
    changes: int = 0
    store_failure: Failure | None = None


def restore_point_for(snapshot: Snapshot, catalog: Catalog, log: ChangeLog) -> RestorePoint | None:
    """Return a restore point that reproduces `snapshot` from an earlier snapshot and the change log.

    Returns None if no such restore point exists, or if `snapshot` has no HashKV to compare the result with.
    """
    known = catalog.snapshots
    older = [other for other in known if other.order < snapshot.order and revision_of(other) < revision_of(snapshot)]
    if snapshot.manifest.database.hash_kv is None or not older:
        return None
    restore_point = log.without_mismatches(known).at_revision(revision_of(snapshot), older)
    return restore_point if restore_point is not None and share_history(restore_point.snapshot, snapshot) else None


def verify_changes(
    snapshot: Snapshot, restore_point: RestorePoint, *, dependencies: RestorePointDependencies
) -> ChangeLogVerification:
    """Verify the change log by rebuilding `snapshot` from it and comparing the HashKV values.

    `restore_point` must come from `restore_point_for`. This function can raise LocalStorageFull, ConfigError or
    Cancelled. All other failures are reported in the result.
    """
    base_id = str(restore_point.snapshot.id)
    expected = snapshot.manifest.database.hash_kv
    if expected is None:
        raise AssertionError("changes_before requires a snapshot with a HashKV")
    stop = dependencies.context.raise_if_cancelled
    try:
        with open_restore_point(restore_point, dependencies=dependencies, history=FULL_HISTORY) as built:
            actual = boltdb.hash_kv(
                built.path, revision=expected.revision, compact_revision=expected.compact_revision, stop=stop
            )
    except (SnapshotDamaged, SnapshotNotVouched, ManifestInvalid, StoreError) as error:
        failure = _find_store_failure(error)
        result = VerificationResult.FAILED if failure is None else VerificationResult.INCONCLUSIVE
        return ChangeLogVerification(result, str(error), base_id, store_failure=failure)
    except (RevisionUnavailable, IdentityMissing, DecryptionFailed, UnsupportedFormat) as error:
        return ChangeLogVerification(VerificationResult.INCONCLUSIVE, str(error), base_id)
    action = f"applying {format_count(built.changes, 'change')} to snapshot {base_id}"
    if actual.hash != expected.hash:
        detail = (
            f"{action} produces HashKV {actual.hash} at revision {expected.revision}, but this snapshot has "
            f"{expected.hash}"
        )
        return ChangeLogVerification(VerificationResult.FAILED, detail, base_id, built.changes)
    return ChangeLogVerification(
        VerificationResult.PASSED, f"{action} reproduces the HashKV of this snapshot", base_id, built.changes
    )


def _find_store_failure(error: BaseException) -> Failure | None:
    """Return the failed request behind an error. A replay reports an archived segment in the same way as damage."""
    if isinstance(error, StoreError):
        return Failure.of(error)
    cause = error.__cause__
    return None if cause is None or isinstance(cause, ObjectMissing) else _find_store_failure(cause)
