"""Reads the backups in a location and in the archives that it contains, and keeps the best one open.

- Every file is identified by its content. The revision of every database is read, and a database is verified unless an
  intact one supersedes it.
- There is one exception, because a job can leave terabytes in a bucket. After `_FULL_READ_BYTES` were downloaded or
  decoded, or `_FULL_READ_FILES` were opened, an older file of a job is compared by the counters in its first page.
  These files are counted.
- An archive is decoded once, however many entries it has.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.backup_names import series_key
from etcd_dr.domain.cluster import Member, format_etcd_id
from etcd_dr.domain.external_backups.candidates import BackupCandidate, DatabaseHeader, ExaminedBackup
from etcd_dr.domain.external_backups.delta_files import DeltaFile
from etcd_dr.domain.external_backups.file_kind import BackupContent, FileFormat, FileKind
from etcd_dr.domain.external_backups.unusable_files import UnusableFile
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, ToolFailed
from etcd_dr.hints import problem_advice, problem_summary
from etcd_dr.workflows.external_backups.archives import BackupArchive, open_archive
from etcd_dr.workflows.external_backups.contents import (
    FILE_ERRORS,
    LocationContents,
    PossibleBackup,
    content_of,
    read_contents,
)
from etcd_dr.workflows.external_backups.data_directory import OpenBackup, verify_backup
from etcd_dr.workflows.external_backups.members import open_member
from etcd_dr.workflows.external_backups.sources import BackupLocation, BackupSource
from etcd_dr.workflows.external_backups.unwrap import MAX_PLAIN_BYTES, UnwrapDependencies, remove_layers
from etcd_dr.workflows.snapshots.data_time import newest_time_in

_FULL_READ_BYTES = 256 << 20
_FULL_READ_FILES = 1000
_OTHER_BACKUP = "Check the source for another backup."
_NO_DATABASE = FileKind(FileFormat.OTHER, "an archive without an etcd database", _OTHER_BACKUP)
_NOT_ETCD = FileKind(FileFormat.OTHER, "a bbolt database without keys, as `etcdctl backup` writes it", _OTHER_BACKUP)


@dataclass(frozen=True, slots=True)
class SearchOptions:
    """`open_data` opens a backup for the comparison with others. `wal_dir` is etcd's --wal-dir.

    If `prefers_member` is set, a data directory means its member without any comparison, so that etcd may be running.
    `applies_deltas` is false if the result must be a stored file.
    """

    dependencies: UnwrapDependencies
    open_data: Callable[[BackupSource], AbstractContextManager[OpenBackup]]
    wal_dir: Path | None = None
    limit_bytes: int = MAX_PLAIN_BYTES
    prefers_member: bool = False
    applies_deltas: bool = True


@dataclass(slots=True)
class _Series:
    """The newest backup of a job, and the headers of its backups that were read."""

    newest: ExaminedBackup
    headers: set[DatabaseHeader] = field(default_factory=set)


@dataclass(slots=True)
class Survey:
    """The results of a search. `source` stays open until `close`.

    Attributes:
        source: The best backup. It is not verified if there was nothing to compare it with, and `best` is then None.
        backup_series: The `series_key` of each file that contains a database.
        deltas: The delta snapshots of etcd-backup-restore in each location that has any.
        compared_by_header: The number of older files that were not read completely.
    """

    options: SearchOptions
    source: BackupSource | None = None
    best: ExaminedBackup | None = None
    intact: list[ExaminedBackup] = field(default_factory=list)
    unusable: list[UnusableFile] = field(default_factory=list)
    backup_series: set[str] = field(default_factory=set)
    deltas: list[tuple[BackupLocation, list[DeltaFile]]] = field(default_factory=list)
    compared_by_header: int = 0
    _kept: ExitStack = field(default_factory=ExitStack)
    _series: dict[tuple[str, ...], _Series] = field(default_factory=dict)
    _read_bytes: int = 0
    _read_files: int = 0

    def close(self) -> None:
        self._kept.close()

    def may_be_newer(self, file: UnusableFile) -> bool:
        """The best backup can be an undated copy such as `latest.db`, so the dated backups before it count as well."""
        if (best := self.best) is None:
            return True
        if not file.may_be_newer_than(best):
            return False
        if file.revision is not None or file.candidate.named_at is None:
            return True
        dated = (series.newest for series in self._series.values() if series.newest.candidate.named_at is not None)
        return not any(file.candidate.precedes(backup) for backup in dated if best.supersedes(backup))

    def search(
        self, location: BackupLocation, contents: LocationContents, *, name: str, is_only: bool
    ) -> ExaminedBackup | None:
        """Read the contents of a location, and return one of their backups, if any.

        `name` selects these contents. `is_only` means that the search has found nothing else.
        """
        self.unusable += contents.unusable
        if contents.deltas:
            self.deltas.append((location, contents.deltas))
        has_one = contents.has_one_backup
        first = None
        for possible in contents.possible:
            candidate = possible.candidate
            if self._is_outdated(possible):
                self.compared_by_header += 1
                continue
            is_whole_location = isinstance(location, BackupArchive) or candidate.is_own_member
            backup_name = name if has_one and is_whole_location else location.name_of(candidate.name)
            backup = self._read(location, possible, backup_name, is_only=is_only and has_one)
            if backup is not None:
                first = first or backup
                self.backup_series.add(series_key(candidate.path))
                series = self._series.setdefault(candidate.series, _Series(replace(backup, candidate=candidate)))
                series.headers.update(filter(None, [possible.header]))
        return first

    def _is_outdated(self, possible: PossibleBackup) -> bool:
        is_within_budget = self._read_bytes <= _FULL_READ_BYTES and self._read_files < _FULL_READ_FILES
        if is_within_budget or possible.header is None:
            return False
        series = self._series.get(possible.candidate.series)
        if series is None or not possible.candidate.precedes(series.newest):
            return False
        return any(map(possible.header.precedes, series.headers))

    def _read(
        self, location: BackupLocation, possible: PossibleBackup, name: str, *, is_only: bool
    ) -> ExaminedBackup | None:
        previous = self.source
        self._read_files += 1
        with ExitStack() as stack:
            try:
                backup = self._open_and_examine(location, possible.candidate, name, stack, is_only=is_only)
            except FILE_ERRORS as error:
                is_damaged_database = possible.is_database and isinstance(error, SnapshotDamaged)
                is_backup = is_damaged_database or possible.candidate.member is not None
                self._reject(
                    name, possible.candidate, BackupContent.DATABASE if is_backup else content_of(error), error
                )
                return None
            if self.source is not previous:
                self._kept.enter_context(stack.pop_all())
            return backup

    def _open_and_examine(
        self, location: BackupLocation, candidate: BackupCandidate, name: str, stack: ExitStack, *, is_only: bool
    ) -> ExaminedBackup | None:
        options = self.options
        dependencies = options.dependencies
        if candidate.member is not None:
            source = stack.enter_context(
                open_member(
                    location,
                    candidate.member,
                    wal_dir=options.wal_dir,
                    limit_bytes=options.limit_bytes,
                    dependencies=dependencies,
                )
            )
            kind = None
        else:
            source, kind = stack.enter_context(
                remove_layers(location.open(candidate.name), dependencies=dependencies, limit_bytes=options.limit_bytes)
            )
        source = replace(source, name=name)
        if location.is_remote or source.wrapping.layers:
            self._read_bytes += source.path.stat().st_size
        if kind is not None and kind.is_archive:
            return self._search_archive(source, kind, candidate, stack, is_only=is_only)
        if kind is not None and not kind.is_database:
            self._reject(name, candidate, kind.content, kind)
        elif is_only:
            self.source = source
        else:
            return self._examine(source, candidate)
        return None

    def _search_archive(
        self, source: BackupSource, kind: FileKind, candidate: BackupCandidate, stack: ExitStack, *, is_only: bool
    ) -> ExaminedBackup | None:
        dependencies = self.options.dependencies
        name = source.name
        if source.location is not None:  # Its entries are selected by their full paths.
            source = replace(source, name=source.location.name_of(source.file_name))
        archive = stack.enter_context(
            open_archive(source, kind.format, dependencies=dependencies, limit_bytes=self.options.limit_bytes)
        )
        contents = read_contents(archive, archive.listing, prefix=f"{candidate.path}/", dependencies=dependencies)
        if not contents.possible and not contents.deltas:
            self._reject(source.name, candidate, BackupContent.ARCHIVE, _NO_DATABASE)
        return self.search(archive, contents, name=name, is_only=is_only)

    def _examine(self, source: BackupSource, candidate: BackupCandidate) -> ExaminedBackup | None:
        """Return the backup if it is intact or superseded. Otherwise, record why it is unusable."""
        series = self._series.get(candidate.series)
        # Looking for a time that does not exist reads thousands of records.
        outline = self._outline(source, candidate, has_time=series is None or series.newest.data_time is not None)
        betters = (self.best, series.newest if series is not None else None)
        is_superseded = outline and any(
            better and better.live_keys and better.supersedes(outline) for better in betters
        )
        if is_superseded and not candidate.is_own_member:
            return outline
        if outline is None and _is_other_database(source.path):
            self._reject(source.name, candidate, BackupContent.OTHER, _NOT_ETCD)
            return None
        try:
            with self.options.open_data(source) as opened:
                status = verify_backup(opened, source.name, self.options.dependencies.context, live_keys=True)
                backup = self._describe(source, candidate, opened.plain.path, status.current_revision, status.members)
        except FILE_ERRORS as error:
            revision = outline.revision if outline is not None else None
            self._reject(source.name, candidate, BackupContent.DATABASE, error, revision)
            return None
        backup = replace(backup, live_keys=status.live_key_count or 0)
        self._note_unapplied_writes(backup, opened.replay)
        self.intact.append(backup)
        if self.best is None or backup.rank > self.best.rank:
            self._kept.close()
            self.best = backup
            self.source = source
        return backup

    def _outline(self, source: BackupSource, candidate: BackupCandidate, *, has_time: bool) -> ExaminedBackup | None:
        """Describe a backup from a few of its pages. For a member, the revision is the highest that it could reach."""
        if (peeked := boltdb.peek_file(source.path)) is None:
            return None
        revision = peeked.revision
        if source.member is not None and source.member.log.has_wal:
            wal = source.member.log.position(applied_index=peeked.consistent_index or 0)
            if wal.problem:
                return None
            revision += wal.pending_writes
        with suppress(SnapshotDamaged):
            return self._describe(source, candidate, source.path if has_time else None, revision, peeked.members)
        return None

    def _describe(
        self,
        source: BackupSource,
        candidate: BackupCandidate,
        path: Path | None,
        revision: int,
        members: tuple[Member, ...],
    ) -> ExaminedBackup:
        """`path` is the database in which to look for a time, if the name has none."""
        name = source.wrapping.name
        data_time = name.taken_at if name is not None and not name.assumption else None
        if data_time is None and path is not None:
            data_time = newest_time_in(path, now=self.options.dependencies.context.clock.now())
        identity = (value for member in members for value in (format_etcd_id(member.id), *member.peer_urls))
        return ExaminedBackup(source.name, candidate, revision, frozenset(identity), data_time)

    def _note_unapplied_writes(self, backup: ExaminedBackup, replay: WalReplay | None) -> None:
        """A member may have the newest data in a part of its WAL that could not be applied."""
        if replay is None or not (replay.remaining_writes or (replay.wal.problem and replay.wal.last_index)):
            return
        error_type = ToolFailed if replay.can_be_retried else SnapshotDamaged
        writes = f"up to {format_count(replay.remaining_writes, 'write')}" if not replay.wal.problem else "all writes"
        error = error_type(
            f"cannot apply {writes} from the WAL: {replay.wal.problem or problem_summary(replay.obstacle)}",
            subject=backup.name,
            next_step=problem_advice(replay.obstacle) or "To use the member's other data, specify its path.",
        )
        revision = None if replay.wal.problem else backup.revision + replay.remaining_writes
        self._reject(backup.name, backup.candidate, BackupContent.DATABASE, error, revision)

    def _reject(
        self,
        name: str,
        candidate: BackupCandidate,
        content: BackupContent,
        cause: EtcdDrError | FileKind,
        revision: int | None = None,
    ) -> None:
        self.unusable.append(UnusableFile(name, candidate, content, cause, revision))


def _is_other_database(path: Path) -> bool:
    with suppress(*FILE_ERRORS, OSError):
        findings = boltdb.examine(path, live_keys=False).errors
        return bool(findings) and all(finding.code == "bucket.missing" for finding in findings)
    return False
