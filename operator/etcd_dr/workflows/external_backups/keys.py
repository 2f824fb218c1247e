"""Reads the control plane's keys that are stored with another tool's backup."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from etcd_dr.domain.external_backups.key_directory import KEY_DIRECTORY_NAMES, BackupKeys, find_key_directory
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, permission_bits
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import FileUnreadable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.external_backups.archives import read_key_archive
from etcd_dr.workflows.external_backups.data_directory import OpenBackup
from etcd_dr.workflows.external_backups.locations import BackupDirectory, BackupLocation, BackupSource

_KEY_ARCHIVE_NAME = re.compile(r"(?:pki|cert|kubernetes|k8s|ssl).*\.(?:tar(?:\.(?:gz|xz|bz2))?|tgz)$", re.IGNORECASE)
_MAX_ARCHIVES = 3
_MAX_ARCHIVE_BYTES = 16 << 20


def describe_unused_keys(place: Path | BackupLocation, backup: OpenBackup, source: BackupSource) -> Iterator[str]:
    """Warn if a command uses only the database, although the archive or directory also has the keys."""
    keys = backup.plain.keys
    if keys is None and isinstance(place, Path) and place.is_dir():
        keys = read_local_keys(place, backup=source.path)
    if keys is not None:
        name = str(place) if isinstance(place, Path) else place.name
        yield hint(
            f"the backup also has the control plane's keys ({escape_unprintable(keys.directory)}), which this command "
            "does not use. Keep the original. To restore a kubeadm cluster on blank machines with these keys, run:",
            ShellCommand(f"etcd-dr restore {shlex.quote(name)} --new-node NAME=ADDRESS"),
        )


def _read_separate_archive(backup: Path) -> BackupKeys | None:
    """Return the keys from an archive such as `pki-DATE.tar.gz` next to the backup, the closest in time first."""
    with suppress(OSError):
        written_at = backup.stat().st_mtime
        named = (path for path in backup.parent.iterdir() if path != backup and _KEY_ARCHIVE_NAME.search(path.name))
        archives = [path for path in named if path.is_file() and path.stat().st_size <= _MAX_ARCHIVE_BYTES]
        for path in sorted(archives, key=lambda path: abs(path.stat().st_mtime - written_at))[:_MAX_ARCHIVES]:
            if (keys := read_key_archive(path)) is not None:
                return BackupKeys(str(path), keys.files)
    return None


def read_local_keys(specified: Path, *, backup: Path) -> BackupKeys | None:
    """Return the keys in the directory that the user specified, or next to the file. Unreadable files are omitted."""
    root = specified if specified.is_dir() else backup.parent
    folders = ("",) if specified.is_dir() else KEY_DIRECTORY_NAMES
    sizes: dict[str, int] = {}
    for folder in folders:
        with suppress(FileUnreadable):
            sizes |= {str(Path(folder, file.name)): file.size_bytes for file in BackupDirectory(root / folder).files}
    directory = find_key_directory(sizes, near=str(backup.relative_to(root)))
    if directory is None:
        return _read_separate_archive(backup)
    files = []
    for name, stored_name in directory.names.items():
        with suppress(OSError):
            path = root / name
            files.append(ControlPlaneFile(stored_name, permission_bits(path.stat().st_mode), path.read_bytes()))
    return BackupKeys(str(root / directory.directory), tuple(files))
