"""The files and directories that recoveries have left behind, on a node or on this machine."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.nodes.leftover_data import RECOVERY_PATH_MARKER

_SUFFIX = re.compile(
    rf".*{re.escape(RECOVERY_PATH_MARKER)}(?P<id>[A-Za-z0-9][\w-]*?)"
    r"(?P<abandoned>-abandoned(?:-\d+)?)?(?P<partial>\.partial(?:-[\w-]+)?)?",
    re.ASCII,
)


class OldKind(StrEnum):
    DATA = "data"
    """A member's data that a recovery has replaced."""
    ABANDONED_DATA = "abandoned-data"
    """The data that an aborted recovery had installed. It may have received writes."""
    FILE = "file"
    """The original of a file that a recovery has replaced."""
    WORKING_COPY = "working-copy"
    """Something that a recovery has derived from its source, and that has never received writes."""


@dataclass(frozen=True, slots=True)
class OldName:
    """The meaning of a path's suffix. A data directory and its separate WAL directory have equal names."""

    recovery_id: str
    kind: OldKind
    abandoned_suffix: str = ""


def parse_old_name(path: str, *, is_directory: bool) -> OldName | None:
    """Return the meaning of a name that `adapters/nodes/scripts.py` creates, or None for any other name."""
    match = _SUFFIX.fullmatch(path)
    if match is None:
        return None
    abandoned = match["abandoned"] or ""
    if match["partial"] or (abandoned and not is_directory):
        return OldName(match["id"], OldKind.WORKING_COPY, abandoned)
    if not is_directory:
        return OldName(match["id"], OldKind.FILE)
    return OldName(match["id"], OldKind.ABANDONED_DATA if abandoned else OldKind.DATA, abandoned)


@dataclass(frozen=True, slots=True)
class OldFiles:
    """One file or directory, or a data directory together with its separate WAL directory.

    Attributes:
        node: The node that has the files, or an empty string for this machine's work directory.
        obstacle: Why the files must not be deleted even with consent, such as their use by an etcd.
        is_blank: Whether there is no database and no WAL, or a replaced file equals the current one.
        versions: A value for each path that changes if anything in it is modified.
        modified_at: The time of the last write by the node's clock, if known.
    """

    node: str
    paths: tuple[str, ...]
    recovery_id: str
    kind: OldKind
    size_bytes: int
    obstacle: str = ""
    is_blank: bool = False
    versions: tuple[str, ...] = ()
    modified_at: datetime | None = None

    @property
    def label(self) -> str:
        return f"{self.node or 'this machine'}: {' and '.join(self.paths)}"
