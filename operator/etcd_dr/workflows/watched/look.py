"""Read the new backups of another tool where they lie, prove each once, and keep what was found in our own store.

1. List both stores. What is new follows from the names alone (domain/watched/files.py).
2. Forget what the other tool has removed in its own time: our record goes, a line says so.
3. Read each new file, the newest first: into a scratch file, out of its envelopes, through every page. A good one
   becomes a snapshot whose data stay where they are: nothing is stored but proofs and the manifest, which says where
   the file lies and how its envelopes are undone. A bad one becomes a line in `watched.json`, with what is wrong.
   A file that is not a backup is also recorded there, and counted as skipped (domain/watched/classification.py).
4. Where live members still have its revision, ask them whether they hold the same.

- Nothing is ever written to the other store: what is given here for it has no method that could
  (workflows/watched/store.py).
- A file that changes while it is read is left until it rests. One that cannot be read for a reason that says nothing
  about it (no right, an archive tier, a full disk) is named with that reason, and tried again when all others were
  read. Only a store that is gone ends the round.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalogue import Catalogue, expired
from etcd_dr.domain.snapshots.manifest import Manifest, StageFacts
from etcd_dr.domain.snapshots.proof import Proof, ProofOrigin, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.watched.classification import BackupClassifier, NameMatch, match_name
from etcd_dr.domain.watched.file_kind import Content
from etcd_dr.domain.watched.files import (
    LEDGER_NAME,
    BadFile,
    FoundFile,
    ServerToken,
    Survey,
    WatchLedger,
    classify_bad_files,
    clusters_in,
    survey,
    with_clocks,
)
from etcd_dr.domain.watched.imported_time import ImportedTime, TimeClues, imported_time
from etcd_dr.errors import (
    Cancelled,
    DecryptionFailed,
    EtcdDrError,
    IdentityMissing,
    ObjectExists,
    ObjectMissing,
    SnapshotDamaged,
    StoreDenied,
    StoreError,
    StoreUnreachable,
    TimeUnknown,
    UnsupportedFormat,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Phase
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.commit import stored_usage
from etcd_dr.workflows.snapshots.database import PlainFile, ask_hash, prove_consistent
from etcd_dr.workflows.snapshots.removal import delete_objects, line_of, list_lines
from etcd_dr.workflows.snapshots.stream import StoredAnswer, StoredCopy
from etcd_dr.workflows.watched.identify import identify_file, identify_head, read_head
from etcd_dr.workflows.watched.import_file import BOOTSTRAP_LABEL, FileImport, ImportDependencies, ImportOrder
from etcd_dr.workflows.watched.store import WatchedFiles, read_ledger
from etcd_dr.workflows.watched.unwrap import unwrap_file

_LARGE_FILE_BYTES = 16 << 20
"""A skipped file of this size counts toward the read limit, which bounds the download of unrelated archives."""
_NO_RECORD = "files with missing, unsigned or unreadable etcd-dr metadata"
_OMITTED = "hidden files and symbolic links"


class ExternalBackupDependencies(ImportDependencies, Protocol):
    """Dependencies for verifying and recording external backups."""

    @property
    def etcd(self) -> EtcdConnector | None: ...


@dataclass(frozen=True, slots=True)
class WatchOrder:
    """What is asked for. `newest`: how many of the newest files are read at all; `at_once`: how many in this round, so
    that what was found is seen before the last one is read. `server_token` is that of k3s or RKE2; None: it is not at
    hand. `reads_own`: see `survey`."""

    taken_by: str
    newest: int
    at_once: int = 10
    server_token: str | None = None
    labels: dict[str, str] = field(default_factory=dict)
    reads_own: bool = False


@dataclass(frozen=True, slots=True)
class WatchOutcome:
    """The result of one round. `survey` has the files that are still unread. If `is_behind` is set, another round
    should follow immediately."""

    catalogue: Catalogue
    ledger: WatchLedger
    survey: Survey
    read: int
    is_behind: bool


def watch_files(
    order: WatchOrder,
    files: WatchedFiles,
    *,
    ports: ExternalBackupDependencies,
    on_file: Callable[[FoundFile, int, int], object] = lambda *_: None,
) -> WatchOutcome:
    """Make one round. `on_file` hears of each file before it is read, with its number and how many there are.

    Raises StoreError where one of the two stores is gone or refuses, Cancelled.
    """
    return _Round(order, files, ports, on_file).carry_out()


def read_newest_good(order: WatchOrder, files: WatchedFiles, *, ports: ExternalBackupDependencies) -> None:
    """Read new files, the newest first, until none that is left is newer than a good one: a recovery
    waits for no other.

    Raises as `watch_files`.
    """
    one_by_one = replace(order, at_once=1)
    while True:
        outcome = watch_files(one_by_one, files, ports=ports)
        good = outcome.catalogue.newest_proven
        left = outcome.survey.to_read
        if not outcome.is_behind or (good is not None and good.taken_at >= left[0].taken_at):
            return


@dataclass(slots=True)
class _Round:
    order: WatchOrder
    files: WatchedFiles
    ports: ExternalBackupDependencies
    on_file: Callable[[FoundFile, int, int], object]
    bad: list[BadFile] = field(default_factory=list)
    denied: list[StoreDenied] = field(default_factory=list)
    changed: list[FoundFile] = field(default_factory=list)
    """Files that changed while they were read. The next round lists them again."""
    attempts: int = 0

    def carry_out(self) -> WatchOutcome:
        archive = self.ports.archive
        clock = self.ports.context.clock
        catalogue = read_catalogue(archive, with_expired=True)
        files = self.files.listed
        gone = {each.id: each for each in expired(catalogue.snapshots)}
        self._forget(gone.values())
        catalogue = replace(catalogue, snapshots=tuple(each for each in catalogue.snapshots if each.id not in gone))
        before = read_ledger(archive)
        self.bad += self._classify(before.bad if before is not None else (), catalogue)
        reported = {(file.token, file.code, file.is_backup) for file in self.bad}
        known = {each.id.token for each in catalogue.everything} | {file.token for file in self.bad}
        known |= {each.name.rpartition("-")[2] for each in catalogue.unreadable}  # as a newer release writes them
        pending = self._survey(files, known)
        if pending.to_read:  # some of these may have been removed from our records
            known |= {line.snapshot_id.token for line in list_lines(archive)}
            pending = self._survey(files, known)
        retries = {file.token for file in self.bad if file.needs_retry}
        if pending.to_read:
            pending = self._read_batch(pending, catalogue)
        elif retries:  # access may have been granted, or the file restored from an archive tier
            self._retry([file for file in with_clocks(files) if file.token in retries], catalogue)
        if self.attempts and len(self.denied) == self.attempts and catalogue.newest is None:
            raise self.denied[0]  # not one file may be read
        if self.attempts:
            catalogue = read_catalogue(archive)
        bad = self._classify(self.bad, catalogue)
        for file in bad:
            if (file.token, file.code, file.is_backup) not in reported:
                self._report(file)
        shown = {each.id.token for each in catalogue.snapshots} | {file.token for file in bad}
        skipped = Counter(pending.passed_over) + Counter(file.skip_reason for file in bad if not file.is_backup)
        skipped += Counter(_NO_RECORD for file in files if file.token in known and file.token not in shown)
        skipped += Counter({_OMITTED: self.files.omitted_count})
        ledger = WatchLedger(
            store=self.files.url,
            looking_since=before.looking_since if before is not None else clock.now(),
            removed_until=_newest(
                [*(s.taken_at for s in gone.values()), before.removed_until if before is not None else None]
            ),
            bad=bad,
            passed_over=dict(sorted(skipped.items())),
            beyond_limit=pending.beyond_limit,
            server_token=self._server_token(catalogue),
            clusters=clusters_in(catalogue),
        )
        if ledger != before:
            archive.write(archive.layout.root + LEDGER_NAME, ledger)
        is_behind = self.attempts > len(self.changed) and bool(pending.to_read)
        pending = replace(pending, resting_soon=(*self.changed, *pending.resting_soon))
        return WatchOutcome(catalogue, ledger, pending, read=self.attempts, is_behind=is_behind)

    def _read_batch(self, pending: Survey, catalogue: Catalogue) -> Survey:
        """Read files until `at_once` backups have been read, and return the files that are left."""
        classifier = BackupClassifier(_good_names(catalogue))
        backups_left = self.order.at_once
        while pending.to_read and backups_left:
            file = pending.to_read[0]
            self.on_file(file, self.attempts + 1, self.attempts + len(pending.to_read))
            pending = pending.without_first()
            content = self._read(file, catalogue)
            if content is Content.DATABASE:
                classifier.add_database(file.name)
            if content is None or classifier.is_backup(file.name, content) or file.size_bytes >= _LARGE_FILE_BYTES:
                backups_left -= 1
            else:
                pending = pending.with_replacement_for(file)
        return pending

    def _retry(self, files: Sequence[FoundFile], catalogue: Catalogue) -> None:
        for number, file in enumerate(sorted(files, key=attrgetter("taken_at"), reverse=True), start=1):
            self.on_file(file, number, len(files))
            self._read(file, catalogue)

    def _classify(self, bad: Iterable[BadFile], catalogue: Catalogue) -> tuple[BadFile, ...]:
        return classify_bad_files(bad, self.files.listed, _good_names(catalogue), newest=self.order.newest)

    def _survey(self, files: Iterable[FoundFile], known: Collection[str]) -> Survey:
        return survey(
            files,
            known=known,
            strange={file.token for file in self.bad if not file.is_backup},
            newest=self.order.newest,
            now=self.ports.context.clock.now() if self.files.may_grow else None,
            reads_own=self.order.reads_own,
        )

    def _read(self, file: FoundFile, catalogue: Catalogue) -> Content | None:
        """Read one file, record the result and return its content. Return None if the file changed or disappeared."""
        self.attempts += 1
        self.bad = [bad for bad in self.bad if bad.token != file.token]
        if not file.size_bytes:
            return self._put_aside(file, SnapshotDamaged("the file is empty"), Content.FAILED_OUTPUT)
        try:
            with self._copied(file) as (path, digest):
                if not self._was_changed(file):
                    return self._evaluate(file, path, digest, catalogue)
            self._tell("watch.still_written", file)
        except _NoDatabase as rejection:
            return self._put_aside(file, rejection.error, rejection.content)
        except _NotCopied as failure:
            if isinstance(failure.error, ObjectMissing):
                self._tell("watch.gone", file)  # the other tool was faster
                return None
            if not self._was_changed(file):
                self.denied += [failure.error] if isinstance(failure.error, StoreDenied) else []
                return self._put_aside(file, failure.error, failure.content)
        self.changed.append(file)
        return None

    def _evaluate(self, file: FoundFile, path: Path, digest: Digest, catalogue: Catalogue) -> Content:
        """Record the local copy at `path` as a snapshot or as a bad file, and return its content."""
        order = ImportOrder(self.order.taken_by, labels=self.order.labels, reason="watched", clock=file.clock)
        try:
            _record_file(
                path, _WatchedCopy(file, self.files, digest, self._compare), order, catalogue, ports=self.ports
            )
        except ObjectExists:
            self._tell("watch.known", file)  # another process was faster
        except (StoreError, Cancelled):  # of our own store
            raise
        except EtcdDrError as error:
            return self._put_aside(file, error, self._identify(path))
        except Exception as error:  # noqa: BLE001 - whatever a file of others does to a library, the next one is read
            return self._put_aside(file, _unexpected(error), self._identify(path))
        return Content.DATABASE

    def _identify(self, path: Path) -> Content:
        try:
            return identify_file(path, ports=self.ports)
        except Cancelled:
            raise
        except Exception:  # noqa: BLE001 - one malformed or oversized file must not stop the round
            return Content.UNSUPPORTED

    def _tell(self, event: str, file: FoundFile) -> None:
        self.ports.context.events.emit(event, cluster=self.ports.archive.cluster, file=file.name)

    def _was_changed(self, file: FoundFile) -> bool:
        """Whether it was cut while it was read. Raises StoreUnreachable where the store itself is gone."""
        try:
            return not self.files.is_unchanged(file)
        except StoreUnreachable:
            raise
        except StoreError:
            return False

    def _put_aside(self, file: FoundFile, error: EtcdDrError, content: Content) -> Content:
        """Record why a file is not a usable backup, and return `content`. `_classify` sets `is_backup` later."""
        is_locked = isinstance(error, DecryptionFailed | IdentityMissing) or "is_encrypted" in error.context
        self.bad.append(
            BadFile(
                name=file.name,
                size_bytes=file.size_bytes,
                modified_at=file.modified_at,
                taken_at=file.taken_at,
                code=IdentityMissing.code if is_locked else error.code,
                reason=error.message[:300],
                next_step=error.next_step,
                content=content.value,
            )
        )
        return content

    def _report(self, file: BadFile) -> None:
        self.ports.context.events.emit(
            "watch.bad_file" if file.is_backup else "watch.no_backup",
            level="warning" if file.is_backup else "info",
            cluster=self.ports.archive.cluster,
            file=file.name,
            bytes=file.size_bytes,
            error_code=file.code,
            reason=file.reason,
        )

    @contextmanager
    def _copied(self, file: FoundFile) -> Iterator[tuple[Path, Digest]]:
        """Yield the path of a local copy of a file, and its digest.

        The location may hold large unrelated files. If the first bytes rule out a database and the name does not suggest
        one, the download stops with _NoDatabase. Any other failure raises _NotCopied.
        """
        context = self.ports.context
        sha256 = hashlib.sha256()
        content = None
        with ExitStack() as held:
            try:
                with context.phase("reading", total_bytes=file.size_bytes), self.files.read(file) as source:
                    chunks = iter(context.follow(source))
                    head = read_head(chunks)
                    content = identify_head(head, ports=self.ports)
                    if len(head) < file.size_bytes:
                        _raise_if_unrelated(file, content)
                    scratch = held.enter_context(self.ports.scratch.create(expected_bytes=file.size_bytes))
                    for chunk in chain([head], chunks):
                        sha256.update(chunk)
                        scratch.append(chunk)
            except (Cancelled, _NoDatabase):
                raise
            except Exception as error:
                cause = error if isinstance(error, EtcdDrError) else _unexpected(error)
                raise _NotCopied(cause, content or Content.UNREADABLE) from error
            yield scratch.path, Digest.of_sha256(sha256.digest())

    def _compare(self, file: PlainFile, status: DatabaseStatus) -> Proof | None:
        """Return what live members say of the database; None where they cannot: there are none, it is of another
        cluster, or they have compacted its revision away, which one small question tells."""
        ports = self.ports
        if ports.etcd is None or not ports.limits.hash_live_members:
            return None
        with observe_members(ports.etcd, deadline=ports.limits.call_deadline) as live:
            ids = {id_text(member.id) for member in status.members}
            ours = [each for each in live.members if each.id is not None and id_text(each.id) in ids]
            if len(live.cluster_ids) != 1 or not ours:
                return None
            first = min(ours, key=lambda each: each.status is not None and each.status.leader_id == each.id)
            answer = ask_hash(
                live.connections[first.endpoint],
                first,
                revision=status.current_revision,
                deadline=ports.limits.hash_deadline(status.total_size_bytes),
                call_deadline=ports.limits.call_deadline,
            )
            if answer.hash_kv is None:
                return None
            return prove_consistent(
                file,
                status,
                live,
                cluster_id=next(iter(live.cluster_ids)),
                source_id=None,
                limits=ports.limits,
                context=ports.context,
                early=lambda: answer,
            )

    def _server_token(self, catalogue: Catalogue) -> ServerToken | None:
        newest = catalogue.newest_proven
        names = newest.summary.labels.get(BOOTSTRAP_LABEL, "") if newest is not None else ""
        return ServerToken.judge(tuple(names.split(",")), self.order.server_token) if names else None

    def _forget(self, gone: Iterable[Snapshot]) -> None:
        """Remove our records of files that the other tool has removed, each with a line that says so. Where our own
        store keeps them, by a lock or for want of rights, they do no harm."""
        ports = self.ports
        cluster = self.ports.archive.cluster
        for snapshot in gone:
            file = snapshot.summary.watched.name if snapshot.summary.watched is not None else ""
            reason = f"the backup tool removed the file {file}".rstrip()
            line = line_of(snapshot, at=ports.context.clock.now(), by=self.order.taken_by, reason=reason)
            try:
                is_gone = delete_objects(ports.archive, line).is_deleted
            except StoreUnreachable:
                raise
            except StoreError as error:
                ports.context.events.emit(
                    "watch.records_kept", cluster=cluster, error_code=error.code, reason=str(error)
                )
                return
            if is_gone:
                ports.context.events.emit("watch.expired", cluster=cluster, snapshot_id=str(snapshot.id))


@dataclass(frozen=True, slots=True)
class _WatchedCopy:
    """A file that was read, with the digest of its bytes. `compare` asks live members for a proof of the plain
    database, and returns None where none can be had."""

    found: FoundFile
    files: WatchedFiles
    digest: Digest
    compare: Callable[[PlainFile, DatabaseStatus], Proof | None]


def _record_file(
    path: Path, watched: _WatchedCopy, order: ImportOrder, catalogue: Catalogue, *, ports: ImportDependencies
) -> None:
    """Record the file as a snapshot; `path` is a copy of it on this machine.

    Raises as `import_file`, and ObjectExists where another process was faster.
    """
    name = watched.found.name
    with unwrap_file(
        path, name=watched.files.url_of(watched.found), ports=ports, limit_bytes=order.limit_bytes
    ) as plain:
        if not plain.is_streamable:
            raise UnsupportedFormat(
                "a recovery cannot use this backup directly, because its archive format does not support streaming",
                subject=name,
                next_step=hint(
                    "Extract the archive, then import the database:", ShellCommand("etcd-dr snapshot import FILE")
                ),
            )
        changed_at = min(watched.found.modified_at, plain.changed_at)
        recording = _Recording(name, name, changed_at, plain, order, catalogue, ports, "watch.proven", watched=watched)
        recording.carry_out()


@dataclass(slots=True, kw_only=True)
class _Recording(FileImport):
    """An import that stores no data. A file whose age nothing tells is as old as its date says."""

    watched: _WatchedCopy

    def find_known(self) -> Snapshot | None:
        """Two files may hold the same database, and each is a backup."""
        return None

    def make_token(self) -> str:
        return self.watched.found.token

    @property
    def file(self) -> PlainFile:
        return PlainFile(self.plain.path, self.digests.whole, ProofOrigin.STORED_OBJECT, self.watched.digest)

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        return self.plain.stages

    def store(self, _snapshot_id: SnapshotId) -> StoredCopy:
        size_bytes = self.watched.found.size_bytes
        digest = self.watched.digest
        answer = StoredAnswer(ProofResult.PASSED, f"read {size_bytes} bytes from the backup location", digest=digest)
        reading = Phase("reading", 0.0, size_bytes)
        return StoredCopy(digest, size_bytes, answer, (reading, reading))

    def compare_live(self, status: DatabaseStatus) -> Iterable[Proof]:
        proof = self.watched.compare(self.file, status)
        return () if proof is None or proof.result is ProofResult.INCONCLUSIVE else (proof,)

    def date(self, clues: TimeClues, *, now: datetime) -> ImportedTime:
        try:
            time = imported_time(clues, self.catalogue, now=now)
        except TimeUnknown as error:
            return ImportedTime(min(self.changed_at, now), "file", (error.message,))
        name = clues.name
        listed = self.watched.found.taken_at
        is_vague = time.origin in ("name", "present") and (name.is_rough or time.moment > self.changed_at)
        return replace(time, moment=listed, origin="file") if is_vague and listed <= now else time

    def describe(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        made = FileImport.describe(self, snapshot_id, time, status, copy, seconds=seconds)
        usage = stored_usage(status, stages=None, names_in_clear=self.ports.limits.names_in_clear)
        return made.replace(watched=self.watched.found.record(self.watched.files.url), usage=usage)


def _good_names(catalogue: Catalogue) -> Iterator[str]:
    return (each.summary.watched.name for each in catalogue.snapshots if each.summary.watched is not None)


def _newest(moments: Iterable[datetime | None]) -> datetime | None:
    return max(filter(None, moments), default=None)


def _raise_if_unrelated(file: FoundFile, content: Content | None) -> None:
    if content is not None and content is not Content.DATABASE and match_name(file.name) < NameMatch.KEYWORD:
        raise _NoDatabase(content)


def _unexpected(error: Exception) -> EtcdDrError:
    step = "This is a bug in etcd-dr. Report it, and include the file that caused it."
    return EtcdDrError(f"unexpected {type(error).__name__}: {error}", next_step=step)


class _NoDatabase(Exception):
    """The first bytes of the file show that it is not an etcd database."""

    def __init__(self, content: Content) -> None:
        super().__init__(content)
        self.content = content
        context = {"is_encrypted": True} if content is Content.ENCRYPTED else None
        self.error = UnsupportedFormat("the file does not start with an etcd database header", context=context)


class _NotCopied(Exception):
    """The file could not be downloaded. `content` is what is known from its first bytes."""

    def __init__(self, error: EtcdDrError, content: Content) -> None:
        super().__init__(str(error))
        self.error = error
        self.content = content
