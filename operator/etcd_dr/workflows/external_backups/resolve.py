"""Resolves what the user specified to one backup. Every command that accepts a path uses this module.

- A file is that backup. So is a data directory whose database has keys, even if it also contains other backups.
- From any other directory, and from an archive with several databases, the newest intact backup is chosen.
- A damaged backup is skipped with a warning. A newer backup that cannot be examined, such as an encrypted one, is an
  error. So are backups of several clusters or histories.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

from etcd_dr import boltdb
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.external_backups.candidates import (
    BackupCandidate,
    ExaminedBackup,
    find_candidates,
    find_rivals,
    group_series,
    newest_backups,
)
from etcd_dr.domain.external_backups.classification import BackupClassifier, NameMatch, match_name
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.external_backups.scan_plan import is_native_file
from etcd_dr.domain.text import escape_unprintable, format_count, format_size, format_timestamp
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import (
    DecryptionFailed,
    EtcdDrError,
    FileUnreadable,
    IdentityMissing,
    SnapshotAmbiguous,
    SnapshotDamaged,
    UnsupportedFormat,
)
from etcd_dr.hints import hint
from etcd_dr.workflows.external_backups.data_directory import BackupDependencies, open_backup, verify_backup
from etcd_dr.workflows.external_backups.data_time import newest_time_in
from etcd_dr.workflows.external_backups.identify import identify_head
from etcd_dr.workflows.external_backups.locations import BackupArchive, BackupDirectory, BackupLocation, BackupSource
from etcd_dr.workflows.external_backups.unwrap import entries_to_choose_from
from etcd_dr.workflows.wal_replay.local_files import find_local_member

_Opened = TypeVar("_Opened")

_MAX_IDENTIFIED = 100
_MAX_EXAMINED = 32
_MAX_UNRELATED_READS = 3
_MAX_LISTED = 5
_MAX_V2_DATABASE_BYTES = 32 << 20
_POSSIBLE_BACKUPS = (BackupContent.DATABASE, None)
_UNKNOWN_CONTENTS = (BackupContent.ENCRYPTED, BackupContent.UNSUPPORTED, BackupContent.UNREADABLE)


@dataclass(frozen=True, slots=True)
class ResolvedBackup:
    """The backup to use. `choice` says how it was chosen, and is empty if the user specified it."""

    source: BackupSource
    choice: str = ""
    warnings: tuple[str, ...] = ()
    unusable: tuple[UnusableData, ...] = ()

    @property
    def messages(self) -> tuple[str, ...]:
        return (self.choice, *self.warnings) if self.choice else self.warnings


@contextmanager
def open_resolved(
    place: Path | BackupSource | BackupLocation,
    open_source: Callable[[BackupSource], AbstractContextManager[_Opened]],
    *,
    dependencies: BackupDependencies,
    wal_dir: Path | None = None,
) -> Iterator[tuple[_Opened, ResolvedBackup]]:
    """Choose a backup, and yield the result of `open_source` for it.

    `wal_dir` is etcd's --wal-dir. A backup is verified here only if there are others to choose from. Raises
    SnapshotAmbiguous if the user must choose.
    """
    resolver = _Resolver(dependencies, wal_dir)
    resolved = resolver.resolve(place)
    with ExitStack() as stack:
        try:
            opened = stack.enter_context(open_source(resolved.source))
        except UnsupportedFormat as error:
            if not (entries := entries_to_choose_from(error)):
                raise
            inner = resolver.choose(BackupArchive(resolved.source, entries))
            resolved = replace(inner, warnings=(*resolved.warnings, *inner.warnings))
            opened = stack.enter_context(open_source(resolved.source))
        yield opened, resolved


def find_backups(location: BackupLocation, *, dependencies: BackupDependencies) -> Iterator[BackupCandidate]:
    """Yield the newest files that appear to be backups, without verifying them."""
    for candidate in find_candidates(location.files)[:_MAX_IDENTIFIED]:
        content = _identify(location, candidate, dependencies)
        if content is BackupContent.DATABASE or (content is None and match_name(candidate.name) >= NameMatch.KEYWORD):
            yield candidate


def _identify(
    location: BackupLocation, candidate: BackupCandidate, dependencies: BackupDependencies
) -> BackupContent | None:
    """Return None if the first bytes do not show the content."""
    if candidate.is_member:
        return BackupContent.DATABASE
    head = location.read_head(candidate.name)
    return identify_head(head, dependencies=dependencies) if head is not None else None


@dataclass(frozen=True, slots=True)
class _Rejection:
    candidate: BackupCandidate
    content: BackupContent
    error: EtcdDrError


@dataclass(slots=True)
class _Survey:
    """The results of reading the files of one location. `inner` has the entry that was chosen in an archive."""

    location: BackupLocation
    intact: list[ExaminedBackup] = field(default_factory=list)
    inner: dict[str, ResolvedBackup] = field(default_factory=dict)
    rejected: list[_Rejection] = field(default_factory=list)

    def failed_backups(self) -> list[_Rejection]:
        """Return the rejected files that were meant to be backups, newest first."""
        classifier = BackupClassifier(backup.candidate.name for backup in self.intact)
        failed = (entry for entry in self.rejected if classifier.is_backup(entry.candidate.name, entry.content))
        return sorted(failed, key=lambda entry: entry.candidate.file.taken_at, reverse=True)

    def display(self, candidate: BackupCandidate) -> str:
        return escape_unprintable(self.location.name_of(candidate.name))


@dataclass(frozen=True, slots=True)
class _Resolver:
    dependencies: BackupDependencies
    wal_dir: Path | None

    def resolve(self, place: Path | BackupSource | BackupLocation) -> ResolvedBackup:
        if isinstance(place, BackupSource):
            return ResolvedBackup(place)
        return self._resolve_path(place) if isinstance(place, Path) else self.choose(place)

    def _resolve_path(self, path: Path) -> ResolvedBackup:
        source = BackupSource.at(path)
        if source.entry or not os.path.isdir(path):  # noqa: PTH112 - Opening the source reports an error.
            return ResolvedBackup(source)
        member = find_local_member(path, wal_dir=self.wal_dir)
        directory = BackupDirectory(path)
        if member is None:
            resolved = self.choose(directory)
        else:
            resolved = self._resolve_data_directory(directory, member.database)
        unlisted = (
            f"cannot read {escape_unprintable(name)}, which may have newer backups" for name in directory.unreadable
        )
        return replace(resolved, warnings=(*resolved.warnings, *list(unlisted)[:_MAX_LISTED]))

    def _resolve_data_directory(self, directory: BackupDirectory, database: Path | None) -> ResolvedBackup:
        source = BackupSource(directory.path, directory.name)
        backups = find_backups(directory, dependencies=self.dependencies)
        others = [backup for backup in backups if backup.name not in ("", "member")]
        if not others or directory.path.resolve().name == "snap":
            return ResolvedBackup(source)
        if database is None or not _has_keys(database):  # Kubespray saves such a copy next to its snapshot.
            return self.choose(directory)
        listed = "; ".join(
            f"{escape_unprintable(directory.name_of(other.name))} ({format_timestamp(other.file.taken_at)}, "
            f"{format_size(other.file.size_bytes)})"
            for other in others[:_MAX_LISTED]
        )
        return ResolvedBackup(
            source, warnings=(f"using the member's data, and not the other backups in the directory: {listed}",)
        )

    def choose(self, location: BackupLocation) -> ResolvedBackup:
        files = location.files
        if len(files) == 1 and location.name_of(files[0].name) == location.name:  # The URL of an object
            return ResolvedBackup(location.source(files[0].name))
        if any(file.name.startswith("v1/") and is_native_file(file.name) for file in files):
            raise _native_store_error(location.name)  # Any other file in a store is unsigned, and may be planted.
        candidates = find_candidates(files)
        if len(candidates) == 1 and _identify(location, candidates[0], self.dependencies) in _POSSIBLE_BACKUPS:
            source = location.source(candidates[0].name)
            return ResolvedBackup(source, f"using {escape_unprintable(source.name)}")
        return self._choose(location, candidates)[0]

    def _choose(
        self, location: BackupLocation, candidates: Sequence[BackupCandidate]
    ) -> tuple[ResolvedBackup, ExaminedBackup]:
        survey = _Survey(location)
        for series in group_series(candidates):
            self._examine_series(survey, series)
        failed = survey.failed_backups()
        newest = newest_backups(survey.intact)
        if not newest:
            raise _no_intact_backup_error(survey, failed)
        if len(newest) > 1:
            raise _ambiguity_error(survey, newest)
        [chosen] = newest
        newer = [entry for entry in failed if entry.candidate.file.taken_at >= chosen.candidate.file.taken_at]
        if unknown := next((entry for entry in newer if entry.content in _UNKNOWN_CONTENTS), None):
            unknown.error.next_step = hint(
                unknown.error.next_step, f"To use an older backup instead, specify {survey.display(chosen.candidate)}."
            )
            raise unknown.error

        skipped = [entry for entry in failed if entry in newer or not entry.candidate.is_dated]
        warnings = [
            f"skipped {survey.display(entry.candidate)}: {entry.error.message}" for entry in skipped[:_MAX_LISTED]
        ]
        if len(skipped) > _MAX_LISTED:
            warnings.append(f"skipped {format_count(len(skipped) - _MAX_LISTED, 'more unusable backup')}")
        empty = [backup for backup in survey.intact if not backup.live_keys and backup.is_later_than(chosen)]
        warnings += (f"skipped {survey.display(backup.candidate)}: it has no keys" for backup in empty[:_MAX_LISTED])
        inner = survey.inner.get(chosen.candidate.name) or ResolvedBackup(location.source(chosen.candidate.name))
        choice = f"using {escape_unprintable(inner.source.name)}, which is the newest intact backup"
        return ResolvedBackup(inner.source, choice, (*warnings, *inner.warnings)), chosen

    def _examine_series(self, survey: _Survey, series: Sequence[BackupCandidate]) -> None:
        """Read the files from the newest to the first intact one, and then those that may have better data."""
        unrelated = 0
        for index, candidate in enumerate(series):
            content = self._examine(survey, candidate)
            if content is None:
                for rival in find_rivals(candidate, series[index + 1 :]):
                    self._examine(survey, rival)
                return
            unrelated += content is BackupContent.ARCHIVE and match_name(candidate.name) < NameMatch.KEYWORD
            if content in _UNKNOWN_CONTENTS or unrelated == _MAX_UNRELATED_READS:
                return

    def _examine(self, survey: _Survey, candidate: BackupCandidate) -> BackupContent | None:
        """Add a file to the survey. Return None if it is an intact backup, and otherwise its content."""
        if candidate.is_member and _is_v2_backup(survey.location.source(candidate.name)):
            return BackupContent.OTHER
        content = _identify(survey.location, candidate, self.dependencies)
        is_named = match_name(candidate.name) >= NameMatch.NEUTRAL
        if content in (BackupContent.TEXT, BackupContent.OTHER) and not is_named:
            return content
        if len(survey.intact) == _MAX_EXAMINED:
            if candidate.is_dated:  # The files are read in order, so this one is older than the others.
                return None
            raise _ambiguity_error(survey, survey.intact, reason="too many backups that have no time in their names")
        try:
            survey.intact.append(self._read(survey, candidate))
        except (IdentityMissing, DecryptionFailed) as error:
            rejection = _Rejection(candidate, BackupContent.ENCRYPTED, error)
        except FileUnreadable as error:
            rejection = _Rejection(candidate, BackupContent.UNREADABLE, error)
        except SnapshotDamaged as error:
            rejection = _Rejection(candidate, content or BackupContent.UNDECODABLE, error)
        except UnsupportedFormat as error:
            fallback = BackupContent.ENCRYPTED if error.context.get("is_encrypted") else BackupContent.ARCHIVE
            rejection = _Rejection(candidate, content or fallback, error)
        else:
            return None
        survey.rejected.append(rejection)
        return rejection.content

    def _read(self, survey: _Survey, candidate: BackupCandidate) -> ExaminedBackup:
        source = survey.location.source(candidate.name)
        context = self.dependencies.context
        try:
            with open_backup(source, wal_dir=self.wal_dir, dependencies=self.dependencies) as backup:
                status = verify_backup(backup, source.name, context, live_keys=True)
                name = backup.plain.name
                data_time = name.taken_at if not name.assumption else None
                data_time = data_time or newest_time_in(backup.plain.path, now=context.clock.now())
        except UnsupportedFormat as error:
            entries = entries_to_choose_from(error)
            if source.entry or not entries:  # An entry of an inner archive cannot be selected.
                raise
            inner, examined = self._choose(BackupArchive(source, entries), find_candidates(entries))
            survey.inner[candidate.name] = inner
            return replace(examined, candidate=candidate)
        identity = (value for member in status.members for value in (format_etcd_id(member.id), *member.peer_urls))
        return ExaminedBackup(
            candidate, status.current_revision, status.live_key_count or 0, frozenset(identity), data_time
        )


def _is_v2_backup(member: BackupSource) -> bool:
    """Return whether the database is the output of `etcdctl backup`, which is valid but has no `key` bucket."""
    database = member.path / "snap/db"
    with suppress(SnapshotDamaged, FileUnreadable, OSError):
        if database.stat().st_size <= _MAX_V2_DATABASE_BYTES:
            findings = boltdb.examine(database, live_keys=False).errors
            return bool(findings) and all(finding.code == "bucket.missing" for finding in findings)
    return False


def _has_keys(database: Path) -> bool:
    with suppress(SnapshotDamaged, FileUnreadable, OSError):
        return next(iter(boltdb.newest_records(database)), None) is not None
    return False


def _native_store_error(name: str) -> FileUnreadable:
    return FileUnreadable(
        "this is a store of etcd-dr, and not a backup of another tool",
        subject=name,
        next_step=f"Specify it with --store {shlex.quote(name)}.",
    )


def _no_intact_backup_error(survey: _Survey, failed: Sequence[_Rejection]) -> EtcdDrError:
    name = survey.location.name
    if failed:
        error = next((entry.error for entry in failed if entry.content in _UNKNOWN_CONTENTS), failed[0].error)
        if len(failed) > 1:
            others = format_count(len(failed) - 1, "other backup")
            error.next_step = hint(
                f"The {others} in {escape_unprintable(name)} cannot be used either.", error.next_step
            )
        return error
    if any(is_native_file(file.name) for file in survey.location.files):
        return _native_store_error(name)
    return FileUnreadable(
        f"found no etcd snapshot and no data directory among {format_count(len(survey.location.files), 'file')}",
        subject=name,
        next_step="Specify a snapshot file, an archive, etcd's --data-dir, or the directory that contains the backups.",
    )


def _ambiguity_error(survey: _Survey, backups: Sequence[ExaminedBackup], reason: str = "") -> SnapshotAmbiguous:
    if not reason and all(backups[0].is_of_same_cluster(other) for other in backups):
        reason = (
            "a later backup with a lower revision than an earlier one. Either the cluster lost data or was restored "
            "in between, or the file is a recent copy of an old backup"
        )
    lines = []
    for backup in backups[:_MAX_LISTED]:
        inner = survey.inner.get(backup.candidate.name)
        name = escape_unprintable(inner.source.name) if inner is not None else survey.display(backup.candidate)
        lines.append(f"{shlex.quote(name)} ({backup.summary})")
    return SnapshotAmbiguous(
        f"cannot choose a backup, because there {'is' if reason.startswith('a ') else 'are'} "
        f"{reason or 'backups of several etcd clusters'}",
        subject=survey.location.name,
        next_step=hint("Specify one of these paths instead:", *lines),
    )
