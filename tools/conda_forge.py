"""Installs self-contained programs from conda-forge with micromamba."""

from __future__ import annotations

import shutil
from pathlib import Path

from .install_directory import InstallDirectory
from .process import run

PACKAGES = {"minio": "minio-server", "coredns": "coredns"}
"""The package that provides each program."""


def source_name(program: str) -> str:
    return f"conda-{program}"


def fetch(install_dir: InstallDirectory, program: str) -> list[Path]:
    package = PACKAGES[program]
    with install_dir.staging_directory() as scratch:
        prefix = scratch / "conda"
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "-c", "conda-forge", package)
        # The installed file is a hard link into micromamba's cache.
        copy = shutil.copy(prefix / "bin" / program, scratch / program)
        return [install_dir.put_program(source_name(program), Path(copy))]
