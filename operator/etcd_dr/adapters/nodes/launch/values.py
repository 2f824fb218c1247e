"""The values that the modules of this package exchange."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field

UNKNOWN = "\0"
"""Stands for text that cannot be determined. No real argument, variable or path can contain this character."""


class Untraceable(ValueError):
    """A command may start etcd in a way that cannot be determined. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class LaunchCommand:
    """A program with its arguments, environment and working directory. Any of them may contain `UNKNOWN`.

    For a command in a container, `mounts` maps container paths to host paths. It is None on the host.
    """

    words: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)
    directory: str = "/"
    mounts: Mapping[str, str] | None = None

    @property
    def name(self) -> str:
        return posixpath.basename(self.words[0]) if self.words else ""

    def absolute(self, path: str) -> str:
        return path if path.startswith("/") else f"{self.directory.rstrip('/')}/{path.removeprefix('./')}"

    def host_path(self, path: str) -> str:
        """Return the absolute path on the host, which is `UNKNOWN` if the path is not on a bind mount."""
        path = self.absolute(path)
        if self.mounts is None or UNKNOWN in path:
            return path
        path = posixpath.normpath(path)
        for target in sorted(self.mounts, key=len, reverse=True):
            if f"{path}/".startswith(f"{target.rstrip('/')}/"):
                return posixpath.normpath(f"{self.mounts[target]}/{path.removeprefix(target)}")
        return UNKNOWN


def printable(text: str) -> str:
    return text.replace(UNKNOWN, "...")
