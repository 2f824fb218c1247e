"""Finds the copies of etcd's data that recoveries have left on this machine.

Recoveries keep such data only in `<recoveries>/<recovery ID>/work/`, so this module scans those directories. The
recovery journal is not a reliable source, because a resumed recovery may have created its copies on another machine,
and earlier recoveries may have left other copies on this machine.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX

_LOCK_FILE = ".held"
_DIRECTORIES = ("copies", "source", "built", "verify")


@dataclass(frozen=True, slots=True)
class LocalCopy:
    """A file or directory with etcd data. `directory` is the work directory that contains it."""

    path: Path
    size_bytes: int
    recovery_id: str
    directory: Path

    @property
    def is_encrypted(self) -> bool:
        return self.path.suffix == ENCRYPTED_SUFFIX

    def as_old_files(self) -> OldFiles:
        area = self.path.relative_to(self.directory).parts[0]
        is_source = area == "source" and self.path.name.removesuffix(ENCRYPTED_SUFFIX) == "snapshot.db"
        is_complete_copy = area == "copies" and not self.path.name.startswith(".")
        inner_paths = self.path.rglob("*") if self.path.is_dir() else ()
        parents = (self.directory.parent, self.directory, self.path.parent)
        link = next((path for path in (*parents, self.path, *inner_paths) if path.is_symlink()), None)
        obstacle = f"{link} is a symbolic link" if link is not None else ""
        if area not in _DIRECTORIES:
            obstacle = "no recovery has created it"
        return OldFiles(
            node="",
            paths=(str(self.path),),
            recovery_id=self.recovery_id,
            kind=OldKind.DATA if is_source or is_complete_copy else OldKind.WORKING_COPY,
            size_bytes=self.size_bytes,
            obstacle=obstacle,
        )


def find_local_copies(recoveries: Path) -> list[LocalCopy]:
    copies = []
    for work in sorted(recoveries.glob("*/work")):
        for entry in sorted(work.glob("*")):
            if entry.name == _LOCK_FILE:
                continue
            paths = sorted(entry.glob("*")) if entry.is_dir() else [entry]
            copies += [LocalCopy(path, _size_bytes(path), work.parent.name, work) for path in paths]
    return [copy for copy in copies if copy.size_bytes]


def _size_bytes(path: Path) -> int:
    files = [Path(parent, name) for parent, _, names in os.walk(path) for name in names] if path.is_dir() else [path]
    total = 0
    for file in files:
        with suppress(OSError):  # deleted since it was listed
            total += file.lstat().st_size
    return total
