"""Captures the state of files, so that a test can check that they were not modified."""

from __future__ import annotations

import hashlib
from pathlib import Path


def read_file_state(*directories: Path) -> dict[Path, tuple[object, ...]]:
    """Return the inode, size, mtime, ctime and digest of each path and its descendants."""
    states = {}
    for path in (path for directory in directories for path in (directory, *directory.rglob("*"))):
        status = path.stat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        states[path] = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns, digest)
    return states
