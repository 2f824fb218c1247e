"""Scans another tool's backups, verifies each new file once, and records the results in etcd-dr's store.

A valid file is recorded as a snapshot whose manifest points to the file's original location. Any other file is listed
in `watched.json`, with the reason why it was rejected. The other tool's store is never modified.

If a file changes during the download, it is left for a later scan. If a file cannot be read for a reason unrelated to
its content, such as missing permissions, it is retried after all other files. The scan stops early only if an error
affects an entire store.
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

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.external_backups.classification import BackupClassifier, NameMatch, match_name
from etcd_dr.domain.external_backups.delta_files import split_deltas
from etcd_dr.domain.external_backups.evaluation import WAL_WRITES_LABEL
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.external_backups.imported_time import ImportedTime, ImportTimeEvidence, determine_imported_time
from etcd_dr.domain.external_backups.ledger import (
    LEDGER_NAME,
    BadFile,
    ExternalBackupLedger,
    ServerToken,
    group_backups_by_cluster,
)
from etcd_dr.domain.external_backups.member_entries import split_members
from etcd_dr.domain.external_backups.scan_plan import (
    BackupScanPlan,
    ListedBackupFile,
    classify_bad_files,
    plan_backup_scan,
    with_utc_offsets,
)
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog, expired_external_backups
from etcd_dr.domain.snapshots.manifest import Manifest, StageFacts
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationOrigin, VerificationResult
from etcd_dr.errors import (
    Cancelled,
    DecryptionFailed,
    EtcdDrError,
    FileUnreadable,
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
from etcd_dr.workflows.external_backups.data_directory import open_without_wal
from etcd_dr.workflows.external_backups.identify import identify_file, identify_head, read_head
from etcd_dr.workflows.external_backups.import_file import (
    BOOTSTRAP_LABEL,
    FileImport,
    ImportDependencies,
    ImportRequest,
)
from etcd_dr.workflows.external_backups.locations import BackupPlace
from etcd_dr.workflows.external_backups.resolve import resolve_backup
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.store import ExternalBackupFiles, read_ledger
from etcd_dr.workflows.external_backups.survey import SearchOptions
from etcd_dr.workflows.external_backups.unwrap import describe_database
from etcd_dr.workflows.health.observe_members import observe_members
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import stored_usage
from etcd_dr.workflows.snapshots.database import PlainFile, request_hash, verify_consistent
from etcd_dr.workflows.snapshots.removal import build_removal_record, delete_objects, list_removal_records
from etcd_dr.workflows.transfer import ReadBackResult, StoredCopy
from etcd_dr.workflows.wal_replay.member_log import MemberLog
from etcd_dr.workflows.wal_replay.wal_choice import WalDirectory, choose_wal

_LARGE_FILE_BYTES = 16 << 20
"""The size from which a file counts toward a scan's batch size even if the file is not a backup.

This limits how many large, unrelated archives one scan downloads.
"""
_NO_RECORD = "files with missing, unsigned or unreadable etcd-dr metadata"
_WAL_MAY_HELP = "`etcd-dr snapshot import` may recover the data from the WAL"
_OMITTED = "hidden files and symbolic links"
_DELTAS = "delta snapshots and upload chunks of etcd-backup-restore"


class ExternalBackupDependencies(ImportDependencies, Protocol):
    @property
    def etcd(self) -> EtcdConnector | None: ...


@dataclass(frozen=True, slots=True)
class BackupScanRequest:
    """The parameters for a scan of external backups.

    Attributes:
        newest: The number of most recent files to consider.
        batch_size: The number of backups to read per scan, so that results appear before all files have been read.
        server_token: The k3s or RKE2 server token, if available.
        reads_own: Whether to read etcd-dr's own snapshots if the location has no other backups.
    """

    taken_by: str
    newest: int
    batch_size: int = 10
    server_token: str | None = None
    labels: dict[str, str] = field(default_factory=dict)
    reads_own: bool = False


@dataclass(frozen=True, slots=True)
class BackupScanOutcome:
    """The result of a scan of external backups.

    `pending` lists the files that are still unread. If `has_backlog` is set, another scan should follow immediately.
    """

    catalog: Catalog
    ledger: ExternalBackupLedger
    pending: BackupScanPlan
    read: int
    has_backlog: bool


def scan_backups(
    request: BackupScanRequest,
    files: ExternalBackupFiles,
    *,
    dependencies: ExternalBackupDependencies,
    on_file: Callable[[ListedBackupFile, int, int], object] = lambda *_: None,
) -> BackupScanOutcome:
    """Scan the external backups once.

    Before each file is read, `on_file` is called with the file, its position in the scan and the total number of files
    to read.
    """
    return _BackupScan(request, files, dependencies, on_file).run()


def scan_until_verified(
    request: BackupScanRequest, files: ExternalBackupFiles, *, dependencies: ExternalBackupDependencies
) -> None:
    """Scan external backups until the newest one that passes verification is found.

    Older files are skipped so that they do not delay a recovery.
    """
    one_by_one = replace(request, batch_size=1)
    while True:
        outcome = scan_backups(one_by_one, files, dependencies=dependencies)
        verified = outcome.catalog.newest_verified
        unread = outcome.pending.to_read
        if not outcome.has_backlog or (verified is not None and verified.taken_at >= unread[0].taken_at):
            return


@dataclass(slots=True)
class _BackupScan:
    request: BackupScanRequest
    files: ExternalBackupFiles
    dependencies: ExternalBackupDependencies
    on_file: Callable[[ListedBackupFile, int, int], object]
    bad: list[BadFile] = field(default_factory=list)
    denied: list[StoreDenied] = field(default_factory=list)
    changed: list[ListedBackupFile] = field(default_factory=list)
    """Files that changed while they were read. The next scan lists them again."""
    attempts: int = 0

    def run(self) -> BackupScanOutcome:
        archive = self.dependencies.archive
        clock = self.dependencies.context.clock
        catalog = read_catalog(archive, with_expired=True)
        files = self.files.listed
        removed = {snapshot.id: snapshot for snapshot in expired_external_backups(catalog.snapshots)}
        self._delete_records(removed.values())
        catalog = replace(
            catalog, snapshots=tuple(snapshot for snapshot in catalog.snapshots if snapshot.id not in removed)
        )
        previous_ledger = read_ledger(archive)
        self.bad += self._classify(previous_ledger.bad if previous_ledger is not None else (), catalog)
        reported = {(file.token, file.code, file.is_backup) for file in self.bad}
        known = {snapshot.id.token for snapshot in catalog.all_snapshots} | {file.token for file in self.bad}
        known |= {entry.name.rpartition("-")[2] for entry in catalog.unreadable}  # possibly from a newer release
        pending = self._find_pending(files, known)
        if pending.to_read:  # skip files whose records were deleted
            known |= {removal.snapshot_id.token for removal in list_removal_records(archive)}
            pending = self._find_pending(files, known)
        retries = {file.token for file in self.bad if file.needs_retry}
        if pending.to_read:
            pending = self._read_batch(pending, catalog)
        elif retries:  # access may have been granted, or the file restored from an archive tier
            self._retry([file for file in with_utc_offsets(files) if file.token in retries], catalog)
        if self.attempts and len(self.denied) == self.attempts and catalog.newest is None:
            raise self.denied[0]  # access was denied for every file
        if self.attempts:
            catalog = read_catalog(archive)
        bad = self._classify(self.bad, catalog)
        for file in bad:
            if (file.token, file.code, file.is_backup) not in reported:
                self._report(file)
        recorded = {snapshot.id.token for snapshot in catalog.snapshots} | {file.token for file in bad}
        skipped = Counter(pending.skipped_counts) + Counter(file.skip_reason for file in bad if not file.is_backup)
        skipped += Counter(_NO_RECORD for file in files if file.token in known and file.token not in recorded)
        skipped += Counter({_OMITTED: self.files.omitted_count})
        ledger = ExternalBackupLedger(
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
            server_token=self._server_token(catalog),
            clusters=group_backups_by_cluster(catalog),
        )
        if ledger != previous_ledger:
            archive.write(archive.layout.root + LEDGER_NAME, ledger)
        has_backlog = self.attempts > len(self.changed) and bool(pending.to_read)
        pending = replace(pending, unsettled=(*self.changed, *pending.unsettled))
        return BackupScanOutcome(catalog, ledger, pending, read=self.attempts, has_backlog=has_backlog)

    def _read_batch(self, pending: BackupScanPlan, catalog: Catalog) -> BackupScanPlan:
        classifier = BackupClassifier(_good_names(catalog))
        backups_left = self.request.batch_size
        while pending.to_read and backups_left:
            file = pending.to_read[0]
            self.on_file(file, self.attempts + 1, self.attempts + len(pending.to_read))
            pending = pending.without_first()
            content = self._read(file, catalog)
            if content is BackupContent.DATABASE:
                classifier.add_database(file.name)
            if content is None or classifier.is_backup(file.name, content) or file.size_bytes >= _LARGE_FILE_BYTES:
                backups_left -= 1
            else:
                pending = pending.with_replacement_for(file)
        return pending

    def _retry(self, files: Sequence[ListedBackupFile], catalog: Catalog) -> None:
        newest_first = sorted(files, key=lambda file: file.taken_at, reverse=True)
        for number, file in enumerate(newest_first, start=1):
            self.on_file(file, number, len(files))
            self._read(file, catalog)

    def _classify(self, bad: Iterable[BadFile], catalog: Catalog) -> tuple[BadFile, ...]:
        return classify_bad_files(bad, self.files.listed, _good_names(catalog), newest=self.request.newest)

    def _find_pending(self, files: Iterable[ListedBackupFile], known: Collection[str]) -> BackupScanPlan:
        listed = list(files)
        _, others = split_deltas(listed)
        plan = plan_backup_scan(
            others,
            read_tokens=known,
            skipped_tokens={file.token for file in self.bad if not file.is_backup},
            newest=self.request.newest,
            now=self.dependencies.context.clock.now() if self.files.may_grow else None,
            include_native=self.request.reads_own,
        )
        return replace(
            plan, skipped_counts=Counter(plan.skipped_counts) + Counter({_DELTAS: len(listed) - len(others)})
        )

    def _read(self, file: ListedBackupFile, catalog: Catalog) -> BackupContent | None:
        """Read a file and record the result. Return its content type, or None if it changed or disappeared."""
        self.attempts += 1
        self.bad = [bad for bad in self.bad if bad.token != file.token]
        if not file.size_bytes:
            return self._record_bad_file(file, SnapshotDamaged("the file is empty"), BackupContent.FAILED_OUTPUT)
        try:
            with self._download(file) as (path, digest):
                if not self._was_changed(file):
                    return self._evaluate(file, path, digest, catalog)
            self._log_event("watch.still_written", file)
        except _NoDatabase as rejection:
            return self._record_bad_file(file, rejection.error, rejection.content)
        except _DownloadFailed as failure:
            if isinstance(failure.error, ObjectMissing):
                self._log_event("watch.gone", file)  # the backup tool deleted it after the listing
                return None
            if not self._was_changed(file):
                if isinstance(failure.error, StoreDenied):
                    self.denied.append(failure.error)
                return self._record_bad_file(file, failure.error, failure.content)
        self.changed.append(file)
        return None

    def _evaluate(self, file: ListedBackupFile, path: Path, digest: Digest, catalog: Catalog) -> BackupContent:
        """Check the downloaded file at `path`, and return its content type.

        A valid backup is recorded as a snapshot, and any other file is recorded as unusable.
        """
        request = ImportRequest(
            self.request.taken_by, labels=self.request.labels, reason="watched", utc_offset=file.utc_offset
        )
        try:
            _record_file(
                path,
                _DownloadedBackup(file, self.files, digest, self._compare),
                request,
                catalog,
                dependencies=self.dependencies,
            )
        except ObjectExists:
            self._log_event("watch.known", file)  # another process recorded it first
        except (StoreError, Cancelled):  # this error comes from etcd-dr's store, not from the file
            raise
        except EtcdDrError as error:
            return self._record_bad_file(file, error, self._identify(path))
        except Exception as error:  # noqa: BLE001 - a file that crashes a library must not stop the scan
            return self._record_bad_file(file, _unexpected(error), self._identify(path))
        return BackupContent.DATABASE

    def _identify(self, path: Path) -> BackupContent:
        try:
            return identify_file(path, dependencies=self.dependencies)
        except Cancelled:
            raise
        except Exception:  # noqa: BLE001 - one malformed or oversized file must not stop the scan
            return BackupContent.UNSUPPORTED

    def _log_event(self, event: str, file: ListedBackupFile) -> None:
        self.dependencies.context.events.emit(event, cluster=self.dependencies.archive.cluster, file=file.name)

    def _was_changed(self, file: ListedBackupFile) -> bool:
        try:
            return not self.files.is_unchanged(file)
        except StoreUnreachable:
            raise
        except StoreError:
            return False

    def _record_bad_file(self, file: ListedBackupFile, error: EtcdDrError, content: BackupContent) -> BackupContent:
        """Record why a file is not a usable backup, and return `content` unchanged.

        The `is_backup` field of the new record is set later by `_classify`.
        """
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
        self.dependencies.context.events.emit(
            "watch.bad_file" if file.is_backup else "watch.no_backup",
            level="warning" if file.is_backup else "info",
            cluster=self.dependencies.archive.cluster,
            file=file.name,
            bytes=file.size_bytes,
            error_code=file.code,
            reason=file.reason,
        )

    @contextmanager
    def _download(self, file: ListedBackupFile) -> Iterator[tuple[Path, Digest]]:
        """Download a file, and yield the path and digest of the local copy.

        If the first bytes show that the file is not a database and its name does not suggest a backup, `_NoDatabase` is
        raised early. This avoids downloading large, unrelated files. If the download fails for any other reason,
        `_DownloadFailed` is raised.
        """
        context = self.dependencies.context
        sha256 = hashlib.sha256()
        content = None
        with ExitStack() as stack:
            try:
                with context.phase("reading", total_bytes=file.size_bytes), self.files.read(file) as source:
                    chunks = iter(context.track_chunks(source))
                    head = read_head(chunks)
                    content = identify_head(head, dependencies=self.dependencies)
                    if len(head) < file.size_bytes:
                        _raise_if_unrelated(file, content)
                    scratch = stack.enter_context(self.dependencies.scratch.create(expected_bytes=file.size_bytes))
                    for chunk in chain([head], chunks):
                        sha256.update(chunk)
                        scratch.append(chunk)
            except (Cancelled, _NoDatabase):
                raise
            except Exception as error:
                cause = error if isinstance(error, EtcdDrError) else _unexpected(error)
                raise _DownloadFailed(cause, content or BackupContent.UNREADABLE) from error
            yield scratch.path, Digest.of_sha256(sha256.digest())

    def _compare(self, file: PlainFile, status: DatabaseStatus) -> Verification | None:
        """Verify a backup by comparing its hash with the hashes that the live members report.

        Returns None if no member of the backup's cluster can compute a hash at the backup's revision.
        """
        dependencies = self.dependencies
        if dependencies.etcd is None or not dependencies.limits.hash_live_members:
            return None
        with observe_members(dependencies.etcd, deadline=dependencies.limits.call_deadline) as live:
            ids = {format_etcd_id(member.id) for member in status.members}
            common_members = [
                member for member in live.members if member.id is not None and format_etcd_id(member.id) in ids
            ]
            if live.cluster_id is None or not common_members:
                return None
            first = min(
                common_members, key=lambda member: member.status is not None and member.status.leader_id == member.id
            )
            response = request_hash(
                live.connections[first.endpoint],
                first,
                revision=status.current_revision,
                deadline=dependencies.limits.hash_deadline(status.total_size_bytes),
                call_deadline=dependencies.limits.call_deadline,
            )
            if response.hash_kv is None:
                return None
            return verify_consistent(
                file,
                status,
                live,
                cluster_id=live.cluster_id,
                source_id=None,
                limits=dependencies.limits,
                context=dependencies.context,
                early=lambda: response,
            )

    def _server_token(self, catalog: Catalog) -> ServerToken | None:
        newest = catalog.newest_verified
        names = newest.summary.labels.get(BOOTSTRAP_LABEL, "") if newest is not None else ""
        return ServerToken.check(tuple(names.split(",")), self.request.server_token) if names else None

    def _delete_records(self, removed: Iterable[Snapshot]) -> None:
        """Delete the snapshot records of external backups that no longer exist.

        Failures caused by Object Lock or missing permissions are ignored, because leftover records are harmless.
        """
        dependencies = self.dependencies
        cluster = self.dependencies.archive.cluster
        for snapshot in removed:
            file = snapshot.summary.external_file.name if snapshot.summary.external_file is not None else ""
            reason = f"the backup tool removed the file {file}".rstrip()
            removal = build_removal_record(
                snapshot, at=dependencies.context.clock.now(), by=self.request.taken_by, reason=reason
            )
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
class _DownloadedBackup:
    """A downloaded external backup and its digest.

    `compare` verifies the database against the live members, and returns None if that is not possible.
    """

    file: ListedBackupFile
    files: ExternalBackupFiles
    digest: Digest
    compare: Callable[[PlainFile, DatabaseStatus], Verification | None]


def _record_file(
    path: Path, backup: _DownloadedBackup, request: ImportRequest, catalog: Catalog, *, dependencies: ImportDependencies
) -> None:
    name = backup.file.name
    url = backup.files.url_of(backup.file)
    options = SearchOptions(dependencies, open_without_wal, limit_bytes=request.limit_bytes, applies_deltas=False)
    with resolve_backup(BackupPlace(url, BackupSource(path, url)), options) as resolved:
        plain = describe_database(resolved.accept(skip_damaged=False).source)
        log = (
            plain.member.log
            if plain.member is not None and plain.member.log.has_wal
            else _find_listed_log(backup, path)
        )
        if not plain.kind.is_database:
            raise UnsupportedFormat(f"the member's database is missing or destroyed. {_WAL_MAY_HELP}", subject=name)
        if not plain.is_streamable:
            raise UnsupportedFormat(
                "a recovery cannot use this backup directly, because its archive format does not support streaming",
                subject=name,
                next_step=hint(
                    "Extract the archive, then import the database:", ShellCommand("etcd-dr snapshot import FILE")
                ),
            )
        changed_at = min(backup.file.modified_at, plain.changed_at)
        backup_import = _ExternalBackupImport(
            name, name, changed_at, plain, request, catalog, dependencies, "watch.proven", backup=backup, log=log
        )
        try:
            backup_import.run()
        except SnapshotDamaged as error:
            if log is not None:
                error.message = f"{error.message}. {_WAL_MAY_HELP}"
            raise


def _find_listed_log(backup: _DownloadedBackup, database: Path) -> MemberLog | None:
    """Return the WAL of a database, if the backup is an unpacked copy of a data directory."""
    if not f"/{backup.file.name}".endswith("/snap/db"):
        return None

    def read_wal(file: ListedBackupFile) -> Iterator[bytes]:
        try:
            with backup.files.read(file) as chunks:
                yield from chunks
        except StoreUnreachable:
            raise
        except StoreError as error:
            raise FileUnreadable(error.message, subject=file.name) from error

    members, _ = split_members(backup.files.listed)
    wals = next((member.wals for member in members if member.database == backup.file), {})
    directories = [WalDirectory.of(folder, files, read_wal) for folder, files in wals.items()]
    return choose_wal(directories, database, subject=backup.file.name)[0].log if directories else None


@dataclass(slots=True, kw_only=True)
class _ExternalBackupImport(FileImport):
    """A metadata-only import. The backup timestamp falls back to the file's modification time.

    A recovery reads the database in place, so the WAL is not applied. Its later writes are only counted.
    """

    backup: _DownloadedBackup
    log: MemberLog | None

    def find_duplicate(self) -> Snapshot | None:
        """Return None, because files with identical content still count as separate backups."""
        return None

    def make_token(self) -> str:
        return self.backup.file.token

    @property
    def file(self) -> PlainFile:
        return PlainFile(self.plain.path, self.digests.file, VerificationOrigin.STORED_OBJECT, self.backup.digest)

    @property
    def stages(self) -> tuple[StageFacts, ...]:
        return self.plain.stages

    def store(self, _snapshot_id: SnapshotId) -> StoredCopy:
        size_bytes = self.backup.file.size_bytes
        digest = self.backup.digest
        response = ReadBackResult(
            VerificationResult.PASSED, f"read {size_bytes} bytes from the backup location", digest=digest
        )
        reading = Phase("reading", 0.0, size_bytes)
        return StoredCopy(digest, size_bytes, response, (reading, reading))

    def compare_live(self, status: DatabaseStatus) -> Iterable[Verification]:
        verification = self.backup.compare(self.file, status)
        return () if verification is None or verification.result is VerificationResult.INCONCLUSIVE else (verification,)

    def resolve_time(self, clues: ImportTimeEvidence, *, now: datetime) -> ImportedTime:
        try:
            time = determine_imported_time(clues, self.catalog, now=now)
        except TimeUnknown as error:
            return ImportedTime(min(self.changed_at, now), "file", (error.message,))
        name = clues.name
        listed_time = self.backup.file.taken_at
        is_vague = time.origin in ("name", "present") and (name.is_approximate or time.taken_at > self.changed_at)
        return replace(time, taken_at=listed_time, origin="file") if is_vague and listed_time <= now else time

    def build_manifest(
        self, snapshot_id: SnapshotId, time: ImportedTime, status: DatabaseStatus, copy: StoredCopy, *, seconds: float
    ) -> Manifest:
        manifest = FileImport.build_manifest(self, snapshot_id, time, status, copy, seconds=seconds)
        usage = stored_usage(status, stages=None, names_in_clear=self.dependencies.limits.names_in_clear)
        labels = {**manifest.labels, **self._wal_labels(status)}
        return manifest.replace(watched=self.backup.file.to_record(self.backup.files.url), usage=usage, labels=labels)

    def _wal_labels(self, status: DatabaseStatus) -> dict[str, str]:
        if self.log is None:
            return {}
        wal = self.log.position(applied_index=status.consistent_index or 0)
        if wal.problem:
            return {WAL_WRITES_LABEL: "unknown"}
        return {WAL_WRITES_LABEL: str(wal.pending_writes)} if wal.pending_writes else {}


def _good_names(catalog: Catalog) -> Iterator[str]:
    return (
        snapshot.summary.external_file.name
        for snapshot in catalog.snapshots
        if snapshot.summary.external_file is not None
    )


def _newest(timestamps: Iterable[datetime | None]) -> datetime | None:
    return max(filter(None, timestamps), default=None)


def _raise_if_unrelated(file: ListedBackupFile, content: BackupContent | None) -> None:
    if content is not None and content is not BackupContent.DATABASE and match_name(file.name) < NameMatch.KEYWORD:
        raise _NoDatabase(content)


def _unexpected(error: Exception) -> EtcdDrError:
    step = "This is a bug in etcd-dr. Report it, and include the file that caused it."
    return EtcdDrError(f"unexpected {type(error).__name__}: {error}", next_step=step)


class _NoDatabase(Exception):
    """Raised if the file header does not match an etcd database."""

    def __init__(self, content: BackupContent) -> None:
        super().__init__(content)
        self.content = content
        context = {"is_encrypted": True} if content is BackupContent.ENCRYPTED else None
        self.error = UnsupportedFormat("the file does not start with an etcd database header", context=context)


class _DownloadFailed(Exception):
    """The file could not be downloaded. `content` is the content type detected from its first bytes."""

    def __init__(self, error: EtcdDrError, content: BackupContent) -> None:
        super().__init__(str(error))
        self.error = error
        self.content = content
