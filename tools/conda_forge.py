"""Download self-contained programs from conda-forge with micromamba."""

from __future__ import annotations

import shutil
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

from .process import run

# Several requirements use the same packages, which micromamba extracts into one cache.
_CACHE_LOCK = threading.Lock()


def create_environment(packages: Sequence[str], prefix: Path) -> None:
    with _CACHE_LOCK:
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "-c", "conda-forge", *packages)


def download(packages: Sequence[str], directory: Path, *, programs: Sequence[str]) -> None:
    """Put these programs of the packages in `directory`."""
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        prefix = Path(scratch) / "conda"
        create_environment(packages, prefix)
        for program in programs:
            # The installed file is a hard link into micromamba's cache, so it must not be moved or changed.
            shutil.copy(prefix / "bin" / program, directory)
