"""Determines which files would survive a power failure, from the calls to `os.fsync`.

The model has only the guarantees of fsync(2). Syncing a file saves its contents but not its name. Syncing a directory
saves its entries, but neither their contents nor the directory's own name.
"""

from __future__ import annotations

import os
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch


class DurabilityTracker:
    """The synced state of the files below `root`. Only `root` itself is durable at the start.

    `published_unsynced` lists the names that were linked or renamed to a file with unsynced contents. The kernel may
    save a name at any time, so a power failure could leave an incomplete file under such a name.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.published_unsynced: list[str] = []
        self.directory_error: OSError | None = None
        """The error that the sync of a directory raises."""
        self._contents: dict[int, bytes] = {}
        self._entries: dict[int, dict[str, int]] = {}
        self._descriptors: dict[int, int] = {}
        self._lock = threading.Lock()

    @contextmanager
    def installed(self) -> Iterator[DurabilityTracker]:
        publishers = {name: partial(self._publish, getattr(os, name)) for name in ("link", "rename", "replace")}
        try:
            with patch.multiple(os, fsync=self._sync, fdatasync=self._sync, **publishers):
                yield self
        finally:
            for descriptor in self._descriptors.values():
                os.close(descriptor)

    def read_after_power_failure(self, path: Path) -> bytes | None:
        """Return the synced contents of a file, or None if its name or the name of a parent is not synced."""
        inode = self.root.stat().st_ino
        for name in path.relative_to(self.root).parts:
            entries = self._entries.get(inode, {})
            if name not in entries:
                return None
            inode = entries[name]
        return self._contents.get(inode, b"")

    def _sync(self, descriptor: int) -> None:
        with self._lock:
            inode = self._hold(os.dup(descriptor))
            if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
                self._contents[inode] = _read(descriptor)
                return
            if self.directory_error is not None:
                raise self.directory_error
            entries = {}
            for name in os.listdir(descriptor):
                with suppress(FileNotFoundError):  # Another thread has removed the file.
                    entries[name] = self._hold(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor))
            self._entries[inode] = entries

    def _hold(self, descriptor: int) -> int:
        """Return the inode number. The file stays open, so that no new file can get the same number."""
        inode = os.fstat(descriptor).st_ino
        if self._descriptors.setdefault(inode, descriptor) != descriptor:
            os.close(descriptor)
        return inode

    def _publish(
        self, publish: Callable[..., None], source: str | Path, destination: str | Path, **options: int
    ) -> None:
        descriptor = os.open(source, os.O_PATH, dir_fd=options.get("src_dir_fd"))
        try:
            file_stat = os.fstat(descriptor)
            if stat.S_ISREG(file_stat.st_mode) and _read(descriptor) != self._contents.get(file_stat.st_ino, b""):
                self.published_unsynced.append(str(destination))
        finally:
            os.close(descriptor)
        publish(source, destination, **options)


def _read(descriptor: int) -> bytes:
    """Open the file again, because the descriptor may not allow reading."""
    return Path(f"/proc/self/fd/{descriptor}").read_bytes()
