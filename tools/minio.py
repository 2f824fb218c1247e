"""Installs MinIO from conda-forge for the versioning, Object Lock and lifecycle tests."""

from __future__ import annotations

import shutil
from pathlib import Path

from .install_directory import InstallDirectory
from .process import run

SOURCE = "conda-minio"
_PACKAGE = "minio-server"


def fetch(install_dir: InstallDirectory) -> Path:
    with install_dir.staging_directory() as scratch:
        prefix = scratch / "conda"
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "-c", "conda-forge", _PACKAGE)
        # The installed file is a hard link into micromamba's cache.
        program = shutil.copy(prefix / "bin" / "minio", scratch / "minio")
        return install_dir.put_program(SOURCE, Path(program))
