"""Scans another tool's backups, verifies each new file once, and records the results in etcd-dr's store.

1. List both stores, and identify new files from the listings alone (domain/watched/files.py).
2. Replace the records of backups that the other tool has expired with deletion records.
3. Download, unwrap and check each new file, newest first. A valid file becomes a snapshot whose manifest points to the
   original location and describes its encoding. An invalid file is recorded in `watched.json` with the reason. A file
   that is not a backup is recorded there as skipped (domain/watched/classification.py).
4. If live members still have the backup's revision, compare it with them.

The other tool's store is never modified, and `WatchedFiles` has no write methods.

A file that changes during the download is left for a later scan. If a file is unreadable for an external reason, such
as permissions, an archive tier or a full disk, the reason is recorded and the file is retried after all others. Only a
failure of an entire store stops the scan.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import chain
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
from etcd_dr.domain.watched.files import LEDGER_NAME, BadFile, ServerToken, WatchLedger, clusters_in
from etcd_dr.domain.watched.imported_time import ImportedTime, TimeClues, imported_time
from etcd_dr.domain.watched.scan_plan import FoundFile, Survey, classify_bad_files, survey, with_clocks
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
from etcd_dr.workflows.transfer import StoredAnswer, StoredCopy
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
    """The parameters for a scan of external backups.

    Attributes:
        newest: The number of most recent files to consider.
        batch_size: The number of backups to read per scan, so that results appear before all files have been read.
        server_token: The k3s or RKE2 server token, if available.
        reads_own: Whether to read etcd-dr's own snapshots if the location has no other backups.
    """

    taken_by: str
    newest: int
    at_once: int = 10
    server_token: str | None = None
    labels: dict[str, str] = field(default_factory=dict)
    reads_own: bool = False


@dataclass(frozen=True, slots=True)
class WatchOutcome:
    """The result of a scan of external backups.

    `pending` lists the files that are still unread. If `has_backlog` is set, another scan should follow immediately.
    """

    catalogue: Catalogue
    ledger: WatchLedger
    survey: Survey
    read: int
    is_behind: bool


def watch_files(
    request: WatchOrder,
    files: WatchedFiles,
    *,
    ports: ExternalBackupDependencies,
    on_file: Callable[[FoundFile, int, int], object] = lambda *_: None,
) -> WatchOutcome:
    """Scan the external backups once.

    `on_file` is called before each file is read, with the file, its position and the total count. Raises StoreError if
    either store is unreachable or denies access.
    """
    return _Round(request, files, ports, on_file).carry_out()


def read_newest_good(request: WatchOrder, files: WatchedFiles, *, ports: ExternalBackupDependencies) -> None:
    """Read new backups, newest first, until no unread file is newer than a verified backup.

    A recovery does not need to wait for the older files. Errors from `scan_backups` propagate.
    """
    one_by_one = replace(request, at_once=1)
    while True:
        outcome = watch_files(one_by_one, files, ports=ports)
        verified = outcome.catalogue.newest_proven
        unread = outcome.survey.to_read
        if not outcome.is_behind or (verified is not None and verified.taken_at >= unread[0].taken_at):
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
    """Files that changed while they were read. The next scan lists them again."""
    attempts: int = 0

    def carry_out(self) -> WatchOutcome:
        archive = self.ports.archive
        clock = self.ports.context.clock
        catalogue = read_catalogue(archive, with_expired=True)
        files = self.files.listed
        removed = {snapshot.id: snapshot for snapshot in expired(catalogue.snapshots)}
        self._forget(removed.values())
        catalogue = replace(
            catalogue, snapshots=tuple(snapshot for snapshot in catalogue.snapshots if snapshot.id not in removed)
        )
        previous_ledger = read_ledger(archive)
        self.bad += self._classify(previous_ledger.bad if previous_ledger is not None else (), catalogue)
        reported = {(file.token, file.code, file.is_backup) for file in self.bad}
        known = {snapshot.id.token for snapshot in catalogue.everything} | {file.token for file in self.bad}
        known |= {entry.name.rpartition("-")[2] for entry in catalogue.unreadable}  # possibly from a newer release
        pending = self._survey(files, known)
        if pending.to_read:  # skip files whose records were deleted
            known |= {removal.snapshot_id.token for removal in list_lines(archive)}
            pending = self._survey(files, known)
        retries = {file.token for file in self.bad if file.needs_retry}
        if pending.to_read:
            pending = self._read_batch(pending, catalogue)
        elif retries:  # access may have been granted, or the file restored from an archive tier
            self._retry([file for file in with_clocks(files) if file.token in retries], catalogue)
        if self.attempts and len(self.denied) == self.attempts and catalogue.newest is None:
            raise self.denied[0]  # access was denied for every file
        if self.attempts:
            catalogue = read_catalogue(archive)
        bad = self._classify(self.bad, catalogue)
        for file in bad:
            if (file.token, file.code, file.is_backup) not in reported:
                self._report(file)
        recorded = {snapshot.id.token for snapshot in catalogue.snapshots} | {file.token for file in bad}
        skipped = Counter(pending.passed_over) + Counter(file.skip_reason for file in bad if not file.is_backup)
        skipped += Counter(_NO_RECORD for file in files if file.token in known and file.token not in recorded)
        skipped += Counter({_OMITTED: self.files.omitted_count})
        ledger = WatchLedger(
            store=self.files.url,
            looking_since=previous_ledger.looking_since if previous_ledger is not None else clock.now(),
            removed_until=_newest(
                [
                    *(snapshot.taken_at for snapshot in removed.values()),
                    previous_ledger.removed_until if previous_ledger is not None else None,
                ]
            ),
            bad=bad,
            passed_over=dict(sorted(skipped.items())),
            beyond_limit=pending.beyond_limit,
            server_token=self._server_token(catalogue),
            clusters=clusters_in(catalogue),
        )
        if ledger != previous_ledger:
            archive.write(archive.layout.root + LEDGER_NAME, ledger)
        has_backlog = self.attempts > len(self.changed) and bool(pending.to_read)
        pending = replace(pending, resting_soon=(*self.changed, *pending.resting_soon))
        return WatchOutcome(catalogue, ledger, pending, read=self.attempts, is_behind=has_backlog)

    def _read_batch(self, pending: Survey, catalogue: Catalogue) -> Survey:
        """Read files until `batch_size` backups have been read, and return the remaining files."""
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
        newest_first = sorted(files, key=lambda file: file.taken_at, reverse=True)
        for number, file in enumerate(newest_first, start=1):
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
        """Read a file and record the result. Return its content type, or None if it changed or disappeared."""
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
                self._tell("watch.gone", file)  # the backup tool deleted it after the listing
                return None
            if not self._was_changed(file):
                if isinstance(failure.error, StoreDenied):
                    self.denied.append(failure.error)
                return self._put_aside(file, failure.error, failure.content)
        self.changed.append(file)
        return None

    def _evaluate(self, file: FoundFile, path: Path, digest: Digest, catalogue: Catalogue) -> Content:
        """Record the local copy at `path` as a snapshot or as a bad file, and return its content type."""
        request = ImportOrder(self.order.taken_by, labels=self.order.labels, reason="watched", clock=file.clock)
        try:
            _record_file(
                path, _WatchedCopy(file, self.files, digest, self._compare), request, catalogue, ports=self.ports
            )
        except ObjectExists:
            self._tell("watch.known", file)  # another process recorded it first
        except (StoreError, Cancelled):  # this error comes from etcd-dr's store, not from the file
            raise
        except EtcdDrError as error:
            return self._put_aside(file, error, self._identify(path))
        except Exception as error:  # noqa: BLE001 - a file that crashes a library must not stop the scan
            return self._put_aside(file, _unexpected(error), self._identify(path))
        return Content.DATABASE

    def _identify(self, path: Path) -> Content:
        try:
            return identify_file(path, ports=self.ports)
        except Cancelled:
            raise
        except Exception:  # noqa: BLE001 - one malformed or oversized file must not stop the scan
            return Content.UNSUPPORTED

    def _tell(self, event: str, file: FoundFile) -> None:
        self.ports.context.events.emit(event, cluster=self.ports.archive.cluster, file=file.name)

    def _was_changed(self, file: FoundFile) -> bool:
        """Return whether the file has changed since the listing. Raises StoreUnreachable if the store is down."""
        try:
            return not self.files.is_unchanged(file)
        except StoreUnreachable:
            raise
        except StoreError:
            return False

    def _put_aside(self, file: FoundFile, error: EtcdDrError, content: Content) -> Content:
        """Record why a file is not a usable backup, and return `content`. `_classify` sets `is_backup` later."""
        is_encrypted = isinstance(error, DecryptionFailed | IdentityMissing) or "is_encrypted" in error.context
        self.bad.append(
            BadFile(
                name=file.name,
                size_bytes=file.size_bytes,
                modified_at=file.modified_at,
                taken_at=file.taken_at,
                code=IdentityMissing.code if is_encrypted else error.code,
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
        """Yield the path and the digest of a local copy of a file.

        The location may contain large unrelated files. If the first bytes rule out a database and the name does not
        suggest one, the download stops with `_NoDatabase`. Any other failure raises `_DownloadFailed`.
        """
        context = self.ports.context
        sha256 = hashlib.sha256()
        content = None
        with ExitStack() as stack:
            try:
                with context.phase("reading", total_bytes=file.size_bytes), self.files.read(file) as source:
                    chunks = iter(context.follow(source))
                    head = read_head(chunks)
                    content = identify_head(head, ports=self.ports)
                    if len(head) < file.size_bytes:
                        _raise_if_unrelated(file, content)
                    scratch = stack.enter_context(self.ports.scratch.create(expected_bytes=file.size_bytes))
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
        """Verify the database against the live members.

        Returns None if no member is available, if the backup is from another cluster, or if a first hash request shows
        that its revision has been compacted.
        """
        dependencies = self.ports
        if dependencies.etcd is None or not dependencies.limits.hash_live_members:
            return None
        with observe_members(dependencies.etcd, deadline=dependencies.limits.call_deadline) as live:
            ids = {id_text(member.id) for member in status.members}
            common_members = [member for member in live.members if member.id is not None and id_text(member.id) in ids]
            if len(live.cluster_ids) != 1 or not common_members:
                return None
            first = min(
                common_members, key=lambda member: member.status is not None and member.status.leader_id == member.id
            )
            response = ask_hash(
                live.connections[first.endpoint],
                first,
                revision=status.current_revision,
                deadline=dependencies.limits.hash_deadline(status.total_size_bytes),
                call_deadline=dependencies.limits.call_deadline,
            )
            if response.hash_kv is None:
                return None
            return prove_consistent(
                file,
                status,
                live,
                cluster_id=next(iter(live.cluster_ids)),
                source_id=None,
                limits=dependencies.limits,
                context=dependencies.context,
                early=lambda: response,
            )

    def _server_token(self, catalogue: Catalogue) -> ServerToken | None:
        newest = catalogue.newest_proven
        names = newest.summary.labels.get(BOOTSTRAP_LABEL, "") if newest is not None else ""
        return ServerToken.judge(tuple(names.split(",")), self.order.server_token) if names else None

    def _forget(self, removed: Iterable[Snapshot]) -> None:
        """Replace the records of backups that the other tool has removed with deletion records.

        An object lock or a missing permission can prevent the deletion, but the remaining records are harmless.
        """
        dependencies = self.ports
        cluster = self.ports.archive.cluster
        for snapshot in removed:
            file = snapshot.summary.watched.name if snapshot.summary.watched is not None else ""
            reason = f"the backup tool removed the file {file}".rstrip()
            removal = line_of(snapshot, at=dependencies.context.clock.now(), by=self.order.taken_by, reason=reason)
            try:
                is_deleted = delete_objects(dependencies.archive, removal).is_deleted
            except StoreUnreachable:
                raise
            except StoreError as error:
                dependencies.context.events.emit(
                    "watch.records_kept", cluster=cluster, error_code=error.code, reason=str(error)
                )
                return
            if is_deleted:
                dependencies.context.events.emit("watch.expired", cluster=cluster, snapshot_id=str(snapshot.id))


@dataclass(frozen=True, slots=True)
class _WatchedCopy:
    """A downloaded external backup and its digest.

    `compare` verifies the database against the live members, and returns None if that is not possible.
    """

    found: FoundFile
    files: WatchedFiles
    digest: Digest
    compare: Callable[[PlainFile, DatabaseStatus], Proof | None]


def _record_file(
    path: Path, backup: _WatchedCopy, request: ImportOrder, catalogue: Catalogue, *, ports: ImportDependencies
) -> None:
    """Record an external backup as a snapshot, using the local copy at `path`.

    Raises ObjectExists if another process recorded it first, or any error of `import_file`.
    """
    name = backup.found.name
    with unwrap_file(
        path, name=backup.files.url_of(backup.found), ports=ports, limit_bytes=request.limit_bytes
    ) as plain:
        if not plain.is_streamable:
            raise UnsupportedFormat(
                "a recovery cannot use this backup directly, because its archive format does not support streaming",
                subject=name,
                next_step=hint(
                    "Extract the archive, then import the database:", ShellCommand("etcd-dr snapshot import FILE")
                ),
            )
        changed_at = min(backup.found.modified_at, plain.changed_at)
        backup_import = _Recording(
            name, name, changed_at, plain, request, catalogue, ports, "watch.proven", watched=backup
        )
        backup_import.carry_out()


@dataclass(slots=True, kw_only=True)
class _Recording(FileImport):
    """An import that stores only metadata. If the backup's time is unknown, the file's modification time is used."""

    watched: _WatchedCopy

    def find_known(self) -> Snapshot | None:
        """Return None, because files with identical content still count as separate backups."""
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
        response = StoredAnswer(ProofResult.PASSED, f"read {size_bytes} bytes from the backup location", digest=digest)
        reading = Phase("reading", 0.0, size_bytes)
        return StoredCopy(digest, size_bytes, response, (reading, reading))

    def compare_live(self, status: DatabaseStatus) -> Iterable[Proof]:
        verification = self.watched.compare(self.file, status)
        return () if verification is None or verification.result is ProofResult.INCONCLUSIVE else (verification,)

    def date(self, clues: TimeClues, *, now: datetime) -> ImportedTime:
        try:
            time = imported_time(clues, self.catalogue, now=now)
        except TimeUnknown as error:
            return ImportedTime(min(self.changed_at, now), "file", (error.message,))
        name = clues.name
        listed_time = self.watched.found.taken_at
        is_vague = time.origin in ("name", "present") and (name.is_rough or time.moment > self.changed_at)
        return replace(time, moment=listed_time, origin="file") if is_vague and listed_time <= now else time

    def describe(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        manifest = FileImport.describe(self, snapshot_id, time, status, copy, seconds=seconds)
        usage = stored_usage(status, stages=None, names_in_clear=self.ports.limits.names_in_clear)
        return manifest.replace(watched=self.watched.found.record(self.watched.files.url), usage=usage)


def _good_names(catalogue: Catalogue) -> Iterator[str]:
    return (snapshot.summary.watched.name for snapshot in catalogue.snapshots if snapshot.summary.watched is not None)


def _newest(timestamps: Iterable[datetime | None]) -> datetime | None:
    return max(filter(None, timestamps), default=None)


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
    """The file could not be downloaded. `content` is the content type detected from its first bytes."""

    def __init__(self, error: EtcdDrError, content: Content) -> None:
        super().__init__(str(error))
        self.error = error
        self.content = content
