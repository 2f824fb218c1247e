"""Distinguishes a directory store from the directory that remains after its share is unmounted.

A directory is rejected in these cases:

- It has no backups, and a different directory at the same path had backups. Directories are compared by device and
  inode, so a store that was emptied in place remains usable.
- It has no backups, and is under a mount point in /etc/fstab that is not mounted.
- Its file system was unmounted while this process used it, even if the mount covered an older store.

For the operator's stores, a local file remembers the directory. That file survives a restart, and commands read it too.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from etcd_dr.adapters.ownership import inherit_owner
from etcd_dr.domain.layout import FORMAT_VERSION
from etcd_dr.errors import StoreUnreachable

SERVICE_STATE_DIRECTORY = Path("/var/lib/etcd-dr-operator")
"""The state directory of the systemd unit, which cannot write to a home directory."""
_CONFIRMATION_NAME = ".etcd-dr-store"
_EXPECTED_MOUNTS = Path("/etc/fstab")
_CURRENT_MOUNTS = Path("/proc/self/mounts")


class MountGuard:
    """Checks the root directory of one store. This class is thread-safe."""

    def __init__(self, root: Path, prefix: str) -> None:
        self._root = root.absolute()
        self._backups = Path(prefix, FORMAT_VERSION)
        name = sha256(os.fsencode(self._root / prefix)).hexdigest()[:32]
        self._state_file = _state_directory() / ".stores" / name
        self._directory_id = ""
        self._mount_points: set[Path] = set()

    def remember_across_restarts(self) -> None:
        """Create the file in which all guards of this store remember its directory. Raises OSError."""
        for folder in reversed(self._state_file.parents):
            if not folder.is_dir():
                folder.mkdir(mode=0o700, exist_ok=True)
                inherit_owner(folder)
        self._state_file.touch(mode=0o600)
        inherit_owner(self._state_file)

    def raise_if_unmounted(self, root_descriptor: int) -> None:
        status = os.fstat(root_descriptor)
        directory_id = f"{status.st_dev}:{status.st_ino}"
        if directory_id == self._directory_id:
            return
        mounted = self._read_mount_points(_CURRENT_MOUNTS)
        has_backups = _exists(self._backups, root_descriptor)
        expected = self._mount_points
        if not has_backups:
            expected = expected | self._read_mount_points(_EXPECTED_MOUNTS)
        if not _exists(Path(_CONFIRMATION_NAME), root_descriptor):
            if mounted and (missing := expected - mounted - {Path("/")}):
                raise self._error(f"the store's file system is not mounted at {min(missing)}")
            if not has_backups and self._previous_directory_id() not in ("", directory_id):
                raise self._error("the store directory no longer contains the backups, so it is probably not mounted")
        if has_backups:
            self._mount_points = mounted
            self._directory_id = directory_id
            with suppress(OSError), self._state_file.open("r+") as file:
                file.write(directory_id)
                file.truncate()

    def _previous_directory_id(self) -> str:
        with suppress(OSError):
            return self._directory_id or self._state_file.read_text(errors="replace")
        return ""

    def _read_mount_points(self, table: Path) -> set[Path]:
        """Return the mount points at or above the root, from a table in the format of fstab(5)."""
        try:
            lines = os.fsdecode(table.read_bytes()).splitlines()
        except OSError:
            return set()
        root = self._root.resolve()
        candidates = {str(path) for path in (root, *root.parents)}
        mount_points = set()
        for fields in map(str.split, lines):
            if len(fields) > 1 and not fields[0].startswith("#"):
                mount_points.add(
                    os.path.normpath(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), fields[1]))
                )
        return set(map(Path, mount_points & candidates))

    def _error(self, message: str) -> StoreUnreachable:
        return StoreUnreachable(
            message,
            subject=f"file://{self._root}",
            # The confirmation is left to the manual. Pasted into an empty mount point, it would start a new store there.
            next_step="Mount the store's file system again. If you replaced it on purpose, see "
            "`etcd-dr docs configure-a-store/if-the-share-is-unmounted`.",
        )


def _exists(path: Path, directory_descriptor: int) -> bool:
    try:
        os.lstat(path, dir_fd=directory_descriptor)
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def _state_directory() -> Path:
    if directories := os.environ.get("STATE_DIRECTORY"):  # see systemd.exec(5)
        return Path(directories.partition(":")[0])
    if os.access(SERVICE_STATE_DIRECTORY, os.W_OK):
        return SERVICE_STATE_DIRECTORY
    for variable, suffix in (("XDG_STATE_HOME", "etcd-dr"), ("HOME", ".local/state/etcd-dr")):
        if (path := Path(os.environ.get(variable, ""), suffix)).is_absolute():
            return path
    return SERVICE_STATE_DIRECTORY
