"""Anonymous files in memory, for secrets that a library or an adapter reads only from a path."""

from __future__ import annotations

import os
from pathlib import Path

from etcd_dr.linux import memfd_create


def create_memory_file(content: bytes) -> Path:
    """Return a path that only this process can use. The file exists until the process exits."""
    descriptor = memfd_create("etcd-dr-secret")
    os.fchmod(descriptor, 0o600)  # The default of 0777 would cause a warning about a key that others can read.
    with os.fdopen(os.dup(descriptor), "wb") as file:
        file.write(content)
    return Path(f"/proc/self/fd/{descriptor}")
