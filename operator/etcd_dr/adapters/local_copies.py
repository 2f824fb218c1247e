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

from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX

_LOCK_FILE = ".held"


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
