"""The directories in which restores keep their copy of the backup that the user specified.

A directory is named after its snapshot, so that `recover resume` finds it. It is locked with flock while it is in use.
The copy is unencrypted, so it is deleted as soon as neither a process nor an unfinished recovery needs it.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import shlex
import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from etcd_dr.adapters.local_files import make_directory, translate_file_errors
from etcd_dr.adapters.ownership import inherit_owner
from etcd_dr.adapters.reaper import Reaper

STATE_DIR_HINT = "Select another directory with --state-dir DIR."


class TemporaryStoreDirectories:
    def __init__(self, root: Path) -> None:
        self.root = root

    @contextmanager
    def create(self) -> Iterator[Path]:
        """Yield a new directory, which stays locked even if `rename` is called."""
        directory = self.root / f"new-{secrets.token_hex(8)}"
        with translate_file_errors(self.root, next_step=STATE_DIR_HINT):
            make_directory(self.root, on_created=inherit_owner)
            directory.mkdir(mode=0o700)
        with _locked(directory, fcntl.LOCK_SH), Reaper(directory):
            yield directory

    def rename(self, directory: Path, snapshot_id: str) -> Path:
        with translate_file_errors(self.root, next_step=STATE_DIR_HINT):
            return directory.rename(self.root / snapshot_id)

    def guard(self, snapshot_id: str, *, recoveries: Path) -> Reaper:
        """Delete a renamed directory if this process is killed before a recovery of that snapshot has started."""
        plans = f"{shlex.quote(str(recoveries.absolute()))}/*/plan.json"
        return Reaper(self.root / snapshot_id, unless=f"grep -qF -e {shlex.quote(snapshot_id)} {plans}")

    def find(self, snapshot_id: str) -> Path | None:
        return next((directory for directory in self._list() if directory.name == snapshot_id), None)

    @property
    def is_empty(self) -> bool:
        return not self._list()

    def discard_unused(self, *, needed_ids: Collection[str]) -> None:
        for directory in self._list():
            if directory.name not in needed_ids:
                with suppress(OSError), _locked(directory, fcntl.LOCK_EX | fcntl.LOCK_NB):
                    shutil.rmtree(directory)

    def _list(self) -> list[Path]:
        with suppress(OSError):
            return list(self.root.iterdir())
        return []


@contextmanager
def _locked(directory: Path, operation: int) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, operation)
        yield
    finally:
        os.close(descriptor)
