"""Reads the control plane's keys that are stored with another tool's backup."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from pathlib import Path

from etcd_dr.domain.external_backups.key_directory import KEY_DIRECTORY_NAMES, BackupKeys, find_key_directory
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, permission_bits
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import FileUnreadable, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.external_backups.archives import BackupArchive, open_archive
from etcd_dr.workflows.external_backups.contents import FILE_ERRORS
from etcd_dr.workflows.external_backups.locations import BackupDirectory, BackupPlace
from etcd_dr.workflows.external_backups.sources import BackupSource
from etcd_dr.workflows.external_backups.unwrap import UnwrapDependencies, remove_layers

_KEY_ARCHIVE_NAME = re.compile(r"(?:pki|cert|kubernetes|k8s|ssl).*\.(?:tar(?:\.(?:gz|xz|bz2))?|tgz)$", re.IGNORECASE)
_MAX_ARCHIVES = 3
_MAX_ARCHIVE_BYTES = 16 << 20
_MAX_DECODED_BYTES = 1 << 30


def read_keys(place: Path | BackupPlace, source: BackupSource, dependencies: UnwrapDependencies) -> BackupKeys | None:
    """Return the keys in the backup's archive, in the directory that the user specified, or next to the file."""
    entry = source
    while isinstance(archive := entry.location, BackupArchive):
        if (keys := _read_archived_keys(archive, near=entry.file_name)) is not None:
            return keys
        entry = archive.source
    if not isinstance(place, Path):
        return None
    path = Path(source.name)
    return _read_local_keys(place, next(filter(os.path.exists, (path, *path.parents))), dependencies)


def describe_unused_keys(
    place: Path | BackupPlace, source: BackupSource, dependencies: UnwrapDependencies
) -> Iterator[str]:
    """Warn if a command uses only the database, although the archive or directory also has the keys."""
    is_inside = isinstance(source.location, BackupArchive) or (isinstance(place, Path) and place.is_dir())
    keys = read_keys(place, source, dependencies) if is_inside else None
    if keys is not None:
        name = str(place) if isinstance(place, Path) else place.name
        yield hint(
            f"the backup also has the control plane's keys ({escape_unprintable(keys.directory)}), which this command "
            "does not use. Keep the original. To restore a kubeadm cluster on blank machines with these keys, run:",
            ShellCommand(f"etcd-dr restore {shlex.quote(name)} --new-node NAME=ADDRESS"),
        )


def _read_archived_keys(archive: BackupArchive, *, near: str) -> BackupKeys | None:
    directory = find_key_directory({file.name: file.size_bytes for file in archive.listing.files}, near=near)
    if directory is None:
        return None
    files = []
    for name, stored_name in directory.names.items():
        with suppress(UnsupportedFormat), archive.read(name) as chunks:
            files.append(ControlPlaneFile(stored_name, 0o644 if name.endswith(".crt") else 0o600, b"".join(chunks)))
    return BackupKeys(f"{directory.directory or '.'} in the archive", tuple(files))


def _read_key_archive(path: Path, dependencies: UnwrapDependencies) -> BackupKeys | None:
    file = nullcontext(BackupSource(path, str(path)))
    with (
        suppress(*FILE_ERRORS),
        remove_layers(file, dependencies=dependencies, limit_bytes=_MAX_DECODED_BYTES) as (source, kind),
        open_archive(source, kind.format, dependencies=dependencies, limit_bytes=_MAX_DECODED_BYTES) as archive,
    ):
        return _read_archived_keys(archive, near="")
    return None


def _read_separate_archive(backup: Path, dependencies: UnwrapDependencies) -> BackupKeys | None:
    """Return the keys from an archive such as `pki-DATE.tar.gz` next to the backup, the closest in time first."""
    with suppress(OSError):
        written_at = backup.stat().st_mtime
        named = (path for path in backup.parent.iterdir() if path != backup and _KEY_ARCHIVE_NAME.search(path.name))
        archives = [path for path in named if path.is_file() and path.stat().st_size <= _MAX_ARCHIVE_BYTES]
        for path in sorted(archives, key=lambda path: abs(path.stat().st_mtime - written_at))[:_MAX_ARCHIVES]:
            if (keys := _read_key_archive(path, dependencies)) is not None:
                return BackupKeys(str(path), keys.files)
    return None


def _read_local_keys(specified: Path, backup: Path, dependencies: UnwrapDependencies) -> BackupKeys | None:
    """Unreadable files are omitted."""
    root = specified if specified.is_dir() else backup.parent
    folders = ("",) if specified.is_dir() else KEY_DIRECTORY_NAMES
    sizes: dict[str, int] = {}
    with suppress(FileUnreadable):
        sizes = {file.name: file.size_bytes for file in BackupDirectory(root, folders=folders).listing.files}
    directory = find_key_directory(sizes, near=str(backup.relative_to(root)))
    if directory is None:
        return _read_separate_archive(backup, dependencies)
    files = []
    for name, stored_name in directory.names.items():
        with suppress(OSError):
            path = root / name
            files.append(ControlPlaneFile(stored_name, permission_bits(path.stat().st_mode), path.read_bytes()))
    return BackupKeys(str(root / directory.directory), tuple(files))
