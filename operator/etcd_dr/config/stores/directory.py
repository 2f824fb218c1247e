"""Settings for a store in a local directory or a mounted share."""

from __future__ import annotations

import os
from pathlib import Path
from typing import ClassVar
from urllib.parse import unquote

from etcd_dr.config.fields import FilePath, StoreTypeSection


class DirectorySection(StoreTypeSection):
    """A local directory or a mounted share. The directory must exist, so that a missing mount is not mistaken for an
    empty store."""

    url_example: ClassVar[str] = "file:///dir"

    path: FilePath
    """Path of the directory. Only its owner needs access."""

    @classmethod
    def parse_url(cls, text: str) -> dict[str, object]:
        """Parse a `file:` URL and return the corresponding `StoreSection` fields.

        If the path exists exactly as written, it is not percent-decoded, because etcd-dr prints file URLs without
        percent-encoding them.
        """
        rest = text.partition(":")[2].removeprefix("//").removeprefix("localhost")
        if rest.startswith("/") and exists(rest):
            return {"directory": {"path": expand_path(rest)}}
        if not rest.startswith("/") or "?" in rest or "#" in rest:
            raise ValueError("invalid directory URL; use file:///absolute/path, without a query or a fragment")
        return {"directory": {"path": expand_path(unquote(rest, errors="surrogateescape"))}}


def expand_path(text: str) -> Path:
    try:
        return Path(text).expanduser().absolute()
    except RuntimeError as error:
        raise ValueError("cannot expand ~ in the path: unknown home directory") from error


def is_directory(path: str | Path) -> bool:
    return os.path.isdir(path)  # noqa: PTH112 - Path.is_dir raises errors, such as for an overlong name.


def exists(path: str) -> bool:
    return os.path.exists(path)  # noqa: PTH110 - Path.exists raises errors, such as for an overlong name.
