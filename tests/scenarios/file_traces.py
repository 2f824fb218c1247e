"""Tell whether anything touched files: what was only read has the same traces afterwards."""

from __future__ import annotations

import hashlib
from pathlib import Path


def file_traces(*directories: Path) -> dict[Path, tuple[object, ...]]:
    """Return number, size, times and digest of everything below these directories. Not when it was read."""
    found = {}
    for path in (path for directory in directories for path in (directory, *directory.rglob("*"))):
        status = path.stat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        found[path] = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns, digest)
    return found
