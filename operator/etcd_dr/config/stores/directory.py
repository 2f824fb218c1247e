"""Directories: a disk, or a share that is mounted.

    /backups/etcd    ./backups    file:///backups/etcd

What needs no scheme to be named has no settings either.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import ClassVar
from urllib.parse import unquote

from etcd_dr.config.fields import FilePath, KindSection


class DirectorySection(KindSection):
    """A local directory or a mounted share. The directory must exist, so that a missing mount is not mistaken for an
    empty store."""

    url_example: ClassVar[str] = "file:///dir"

    path: FilePath
    """Path of the directory. Only its owner needs access."""

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        """Return the directory of a URL, with its special characters escaped or as they are: we print them as they are."""
        rest = text.partition(":")[2].removeprefix("//").removeprefix("localhost")
        if rest.startswith("/") and exists(rest):
            return {"directory": {"path": named_directory(rest)}}
        if not rest.startswith("/") or "?" in rest or "#" in rest:
            raise ValueError("invalid directory URL; use file:///absolute/path, without a query or a fragment")
        return {"directory": {"path": named_directory(unquote(rest))}}


def named_directory(text: str) -> Path:
    """Return the directory that a word names. Raises ValueError."""
    try:
        return Path(text).expanduser().absolute()
    except RuntimeError as error:
        raise ValueError("cannot expand ~ in the path: unknown home directory") from error


def is_directory(path: str | Path) -> bool:
    """Tell whether a directory is there; what cannot be looked at is not."""
    return os.path.isdir(path)  # noqa: PTH112 - Path.is_dir raises for names that are too long, and so on


def exists(path: str) -> bool:
    """Tell whether anything is there."""
    return os.path.exists(path)  # noqa: PTH110 - as above
