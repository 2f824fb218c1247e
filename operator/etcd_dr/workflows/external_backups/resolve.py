"""Resolves what the user specified to one backup. Every command that accepts a path uses this module.

- A file is that backup, and so is a `member` directory.
- From any other directory, an archive or a prefix in a bucket, the newest intact backup is chosen by its content.
- The delta snapshots of etcd-backup-restore are applied to it (`delta_source.py`).
- Everything that may be newer and cannot be used is returned by name, so that the caller can stop.
- If the backups are from several clusters or histories, the user must choose.
"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.external_backups.candidates import BackupCandidate, ExaminedBackup, newest_backups
from etcd_dr.domain.external_backups.delta_files import DeltaFile, is_delta_name, is_snapshot_name
from etcd_dr.domain.external_backups.member_entries import MemberEntries, split_members
from etcd_dr.domain.external_backups.scan_plan import is_native_file
from etcd_dr.domain.external_backups.unusable_files import UnusableFile
from etcd_dr.domain.text import escape_unprintable, format_count, format_size, format_timestamp
from etcd_dr.domain.unusable_data import UnusableData
from etcd_dr.errors import EtcdDrError, FileUnreadable, SnapshotAmbiguous, UnsupportedFormat
from etcd_dr.hints import hint
from etcd_dr.workflows.external_backups.archives import BackupArchive, open_archive
from etcd_dr.workflows.external_backups.contents import native_store_error, read_contents
from etcd_dr.workflows.external_backups.delta_source import (
    continue_chosen,
    describe_ignored_deltas,
    no_full_snapshot_error,
    open_delta,
)
from etcd_dr.workflows.external_backups.locations import BackupPlace, locate_path
from etcd_dr.workflows.external_backups.members import open_member
from etcd_dr.workflows.external_backups.sources import BackupLocation, BackupSource, Listing
from etcd_dr.workflows.external_backups.survey import SearchOptions, Survey
from etcd_dr.workflows.external_backups.unwrap import remove_layers

_MAX_LISTED = 5
_MAX_HISTORIES = 100


@dataclass(frozen=True, slots=True)
class ResolvedBackup:
    """The backup to use.

    Attributes:
        argument: The command-line argument that selects exactly this backup.
        choice: How the backup was chosen. It is empty if the user specified it.
        skipped: The files that may be newer and cannot be used. No caller may ignore them.
    """

    source: BackupSource
    argument: str
    choice: str = ""
    warnings: tuple[str, ...] = ()
    skipped: tuple[UnusableFile, ...] = ()

    @property
    def messages(self) -> tuple[str, ...]:
        return (self.choice, *self.warnings) if self.choice else self.warnings

    @property
    def unusable(self) -> tuple[UnusableData, ...]:
        """Describe `skipped` for a command that asks for confirmation."""
        listed = [
            UnusableData(escape_unprintable(f"cannot use {file.name}: {file.error.message}"), file.error.next_step)
            for file in self.skipped[:_MAX_LISTED]
        ]
        if (more := len(self.skipped) - _MAX_LISTED) > 0:
            listed.append(UnusableData(f"cannot use {format_count(more, 'more file')}"))
        if listed and (advice := self._wal_advice):
            listed[0] = replace(listed[0], remedy=hint(listed[0].remedy, advice))
        return tuple(listed)

    @property
    def _wal_advice(self) -> str:
        if self.source.member is None or _contains_wal(self.source):
            return ""
        wal_name = escape_unprintable(shlex.quote(self.source.member.wal_name))
        if self.source.member.local is None:
            return f"The older backup needs its WAL. Download {wal_name}, and set ETCD_WAL_DIR to the copy."
        return f"The older backup needs its WAL. Set ETCD_WAL_DIR to {wal_name}."

    def accept(self, *, skip_damaged: bool) -> ResolvedBackup:
        """Raise the error of a skipped file, for a command that does not ask for confirmation.

        With `skip_damaged`, a file that is proven to be damaged only causes a warning.
        """
        if blocking := [file for file in self.skipped if not (skip_damaged and file.is_damaged)]:
            error = blocking[0].error
            error.subject = blocking[0].name
            others = [file.name for file in self.skipped if file is not blocking[0]]
            error.next_step = hint(
                error.next_step,
                f"Other files that may be newer cannot be used either: {_join(others)}." if others else "",
                f"To use an older backup instead, specify {escape_unprintable(shlex.quote(self.argument))}.",
                self._wal_advice,
            )
            raise error
        return replace(self, warnings=(*_describe_skipped(self.skipped), *self.warnings), skipped=())


@contextmanager
def resolve_backup(place: Path | BackupPlace, options: SearchOptions) -> Iterator[ResolvedBackup]:
    """Choose a backup, and yield it without its layers. It is verified only if there are others to choose from.

    Raises SnapshotAmbiguous if the user must choose.
    """
    if isinstance(place, Path):
        place = locate_path(place, has_wal_dir=options.wal_dir is not None)
    with ExitStack() as stack:
        resolver = _Resolver(place, options, stack)
        if place.tool_file is not None:
            resolved = resolver.open_tool_file(*place.tool_file, partial(resolver.open_content, place.content))
        else:
            resolved = resolver.open_content(place.content)
        member = resolved.source.member
        yield resolved if member is None else replace(resolved, warnings=(*resolved.warnings, *member.warnings))


@dataclass(frozen=True, slots=True)
class _Resolver:
    place: BackupPlace
    options: SearchOptions
    stack: ExitStack

    def open_content(self, content: BackupSource | BackupLocation) -> ResolvedBackup:
        if isinstance(content, BackupSource):
            return self.open_file(content, self.place.entry)
        return self.choose(content, content.listing)

    def open_tool_file(
        self, location: BackupLocation, name: str, open_alone: Callable[[], ResolvedBackup]
    ) -> ResolvedBackup:
        """Use a full snapshot or a delta of etcd-backup-restore that the user specified."""
        options = self.options
        if not is_delta_name(name):
            resolved = open_alone()
            return replace(resolved, warnings=(*resolved.warnings, *describe_ignored_deltas(location, name)))
        base, continued = self.stack.enter_context(
            open_delta(location, name, limit_bytes=options.limit_bytes, dependencies=options.dependencies)
        )
        choice = "; ".join(filter(None, (f"using {escape_unprintable(base.name)}", continued.summary)))
        return replace(self._specified(continued.source), choice=choice, warnings=continued.warnings)

    def open_file(self, file: BackupSource, entry: str) -> ResolvedBackup:
        """Use a file, or search it if it is an archive. `entry` is the rest of the path that the user specified."""
        dependencies = self.options.dependencies
        limit_bytes = self.options.limit_bytes
        source, kind = self.stack.enter_context(
            remove_layers(nullcontext(file), dependencies=dependencies, limit_bytes=limit_bytes)
        )
        if not kind.is_archive:
            if entry:
                raise self._missing_entry_error()
            return self._specified(source)
        archive = self.stack.enter_context(
            open_archive(source, kind.format, dependencies=dependencies, limit_bytes=limit_bytes)
        )
        return self._select(archive, entry) if entry else self.choose(archive, archive.listing)

    def _select(self, archive: BackupArchive, entry: str) -> ResolvedBackup:
        """Use the member, the file or the folder of an archive that the user specified."""
        files = archive.listing.files
        for member in split_members(files)[0]:
            if entry in (posixpath.join(member.name, part).rstrip("/") for part in ("", "snap", "snap/db", "wal")):
                return self._specified(self._open_member(archive, member))
        if is_snapshot_name(entry):
            return self.open_tool_file(archive, entry, partial(self._select_files, archive, entry))
        return self._select_files(archive, entry)

    def _select_files(self, archive: BackupArchive, entry: str) -> ResolvedBackup:
        files = archive.listing.files
        for file in files:
            if f"{entry}/".startswith(f"{file.name}/"):
                rest = entry.removeprefix(file.name).lstrip("/")
                return self.open_file(self.stack.enter_context(archive.open(file.name)), rest)
        selected = [file for file in files if file.name.startswith(f"{entry}/")]
        if not selected:
            raise self._missing_entry_error()
        for member in split_members(files)[0]:
            if member.name.startswith(f"{entry}/"):
                outside = (wal for folder, wal in member.wals.items() if not f"{folder}/".startswith(f"{entry}/"))
                selected += (file for wal in outside for file in wal)
        gaps = [gap for gap in archive.listing.gaps if not gap.name or gap.name.startswith(f"{entry}/")]
        return self.choose(archive, Listing(list(dict.fromkeys(selected)), gaps))

    def _specified(self, source: BackupSource) -> ResolvedBackup:
        return ResolvedBackup(replace(source, name=self.place.name), self.place.to_argument(self.place.name))

    def _open_member(self, location: BackupLocation, member: MemberEntries) -> BackupSource:
        options = self.options
        if not member.wals and options.wal_dir is None:
            own_folders = [posixpath.join(member.name, folder) for folder in ("snap", "wal")]
            for gap in location.listing.gaps:
                if gap.name in own_folders:
                    raise gap.error
        return self.stack.enter_context(
            open_member(
                location,
                member,
                wal_dir=options.wal_dir,
                limit_bytes=options.limit_bytes,
                dependencies=options.dependencies,
            )
        )

    def _missing_entry_error(self) -> FileUnreadable:
        return FileUnreadable(
            "the file is not an archive with this entry",
            subject=self.place.name,
            next_step="Specify only the path of the file.",
        )

    def choose(self, location: BackupLocation, listing: Listing) -> ResolvedBackup:
        if any(file.name.startswith("v1/") and is_native_file(file.name) for file in listing.files):
            raise native_store_error(location.name)  # Any other file in a store is unsigned, and may be planted.
        contents = read_contents(location, listing, prefix="", dependencies=self.options.dependencies)
        candidates = [possible.candidate for possible in contents.possible]
        if (resolved := self._use_own_member(location, candidates)) is not None:
            return resolved
        survey = self.stack.enter_context(closing(Survey(self.options)))
        # One phase for all files, which would otherwise print a line each.
        context = self.options.dependencies.context
        with context.phase("comparing backups") if len(contents.possible) > 1 else nullcontext():
            survey.search(location, contents, name=self.place.name, is_only=True)
        series = frozenset(survey.backup_series)
        failed = [file for file in survey.unusable if file.may_be_backup(series)]
        failed.sort(key=lambda file: (not file.is_damaged, file.candidate.taken_at), reverse=True)
        if survey.source is None:
            if survey.deltas and not failed:
                raise no_full_snapshot_error(location.name)
            raise _no_intact_backup_error(location, listing, failed)
        resolved = self._conclude(survey, survey.source, failed)
        if survey.deltas and survey.best is not None and self.options.applies_deltas:
            return self._apply_deltas(resolved, survey.best, survey.deltas)
        return resolved

    def _apply_deltas(
        self,
        resolved: ResolvedBackup,
        chosen: ExaminedBackup,
        deltas: Sequence[tuple[BackupLocation, Sequence[DeltaFile]]],
    ) -> ResolvedBackup:
        continued = self.stack.enter_context(
            continue_chosen(resolved.source, chosen, deltas, dependencies=self.options.dependencies)
        )
        covered = [file for file in resolved.skipped if continued.covers(file)]
        newer = (file for file in resolved.skipped if not continued.covers(file))
        return ResolvedBackup(
            continued.source,
            self.place.to_argument(continued.source.name),
            "; ".join(filter(None, (resolved.choice, continued.summary))),
            (*resolved.warnings, *_describe_skipped(covered), *continued.warnings),
            (*continued.skipped, *newer),
        )

    def _use_own_member(self, location: BackupLocation, candidates: Sequence[BackupCandidate]) -> ResolvedBackup | None:
        """Return the member, if the location is its `member` directory, or is its data directory and that suffices."""
        names = ("", "member") if self.options.prefers_member else ("",)
        own = next((candidate for candidate in candidates if candidate.member and candidate.name in names), None)
        if own is None or own.member is None:
            return None
        source = self._open_member(location, own.member)
        others = [
            f"{location.name_of(other.name)} ({format_timestamp(other.taken_at)}, {format_size(other.size_bytes)})"
            for other in candidates
            if other is not own
        ]
        if not others:
            return self._specified(source)
        peeked = boltdb.peek_file(source.path)
        if own.name and (peeked is None or peeked.revision == 1):  # Kubespray saves such a copy next to its snapshot.
            return None
        warning = f"using the member's data, and not the other possible backups in the directory: {_join(others)}"
        return replace(self._specified(source), warnings=(warning,))

    def _conclude(self, survey: Survey, source: BackupSource, failed: Sequence[UnusableFile]) -> ResolvedBackup:
        chosen = survey.best
        name = escape_unprintable(source.name)
        choice = f"using {name}" if source.name != self.place.name else ""
        skipped = list(failed)
        warnings = []
        if chosen is not None:
            self._raise_if_ambiguous(survey.intact, chosen)
            choice = f"using {name}, which is the newest intact backup"
            others = [file for file in failed if file.candidate is not chosen.candidate]
            skipped = [file for file in others if survey.may_be_newer(file)]
            # Only the modification time shows that these are older, and the chosen file may be a recent copy.
            undated = (file for file in others if file.candidate.named_at is None and file.revision is None)
            warnings += _describe_skipped([file for file in undated if not file.may_be_newer_than(chosen)])
            empty = [backup.name for backup in survey.intact if not backup.live_keys and backup.is_later_than(chosen)]
            warnings += (f"skipped {escape_unprintable(name)}: it has no keys" for name in empty[:_MAX_LISTED])
        if survey.compared_by_header:
            count = format_count(survey.compared_by_header, "older file")
            choice += f" ({count} of the same job compared by name, date and transaction counter only)"
        if unknown := list(_unknown_files(survey, failed)):
            warnings.append(f"skipped files with unknown content that are not named like backups: {_join(unknown)}")
        argument = self.place.to_argument(source.name)
        return ResolvedBackup(source, argument, choice, tuple(warnings), tuple(skipped))

    def _raise_if_ambiguous(self, intact: Sequence[ExaminedBackup], chosen: ExaminedBackup) -> None:
        newest = newest_backups(intact, limit=_MAX_HISTORIES)
        own = next((backup for backup in intact if backup.candidate.is_own_member), None)
        if len(newest) > 1 and all(map(chosen.is_of_same_cluster, newest)):
            reason = (
                "there is a later backup with a lower revision than an earlier one. Either the cluster lost data or was "
                "restored in between, or the file is a recent copy of an old backup"
            )
        elif len(newest) > 1:
            reason = "there are backups of several etcd clusters"
        elif own is not None and own.live_keys and own.revision < chosen.revision:
            reason = "the data directory contains a backup with a higher revision than its member"
            newest.append(own)
        else:
            return
        latest = max(newest[1:], key=lambda backup: backup.taken_at)
        offered = newest[: _MAX_LISTED - 1]
        if not any(backup is latest for backup in offered):
            offered.append(latest)
        lines = [
            f"{escape_unprintable(shlex.quote(self.place.to_argument(backup.name)))} ({backup.summary})"
            for backup in offered
        ]
        raise SnapshotAmbiguous(
            f"cannot choose a backup, because {reason}",
            subject=self.place.name,
            next_step=hint(
                "Specify one of these paths instead:",
                *lines,
                "The other choices have no higher revision than the first." if len(newest) > len(lines) else "",
            ),
        )


def _contains_wal(source: BackupSource) -> bool:
    """Return whether the name of a member also selects its WAL."""
    wal_name = source.member.wal_name if source.member is not None else ""
    is_inside = f"{wal_name}/".startswith(f"{source.name.rstrip('/')}/")
    return not wal_name or is_inside or isinstance(source.location, BackupArchive)


def _unknown_files(survey: Survey, failed: Sequence[UnusableFile]) -> Iterator[str]:
    reported = {file.name for file in failed}
    for file in survey.unusable:
        if file.is_content_unknown and file.name not in reported and survey.may_be_newer(file):
            yield file.name


def _describe_skipped(files: Sequence[UnusableFile]) -> list[str]:
    warnings = [escape_unprintable(f"skipped {file.name}: {file.error.message}") for file in files[:_MAX_LISTED]]
    if len(files) > _MAX_LISTED:
        warnings.append(f"skipped {format_count(len(files) - _MAX_LISTED, 'more unusable backup')}")
    return warnings


def _join(names: Sequence[str]) -> str:
    more = f", and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return escape_unprintable(", ".join(names[:_MAX_LISTED])) + more


def _no_intact_backup_error(location: BackupLocation, listing: Listing, failed: Sequence[UnusableFile]) -> EtcdDrError:
    if failed:
        error = failed[0].error
        if others := [file.name for file in failed if file.name != failed[0].name]:
            error.next_step = hint(f"The other backups cannot be used either: {_join(others)}.", error.next_step)
        return error
    if any(is_native_file(file.name) for file in listing.files):
        return native_store_error(location.name)
    error_type = UnsupportedFormat if isinstance(location, BackupArchive) else FileUnreadable
    return error_type(
        f"found no etcd snapshot and no data directory among {format_count(len(listing.files), 'file')}",
        subject=location.name,
        next_step="Specify a snapshot file, an archive, etcd's --data-dir, or the directory that contains the backups.",
    )
