"""Installs MinIO from conda-forge, for the tests of object versions, Object Lock and lifecycle rules."""

from __future__ import annotations

import shutil
from pathlib import Path

from .place import Place, run

SOURCE = "conda-minio"
_PACKAGE = "minio-server"


def fetch(place: Place) -> Path:
    """Put the statically linked server into `bin/` and return its path. Raises NotServed if micromamba fails."""
    with place.partial() as scratch:
        prefix = scratch / "conda"
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "-c", "conda-forge", _PACKAGE)
        # The installed file is a hard link into micromamba's cache.
        program = shutil.copy(prefix / "bin" / "minio", scratch / "minio")
        return place.put_program(SOURCE, Path(program))
