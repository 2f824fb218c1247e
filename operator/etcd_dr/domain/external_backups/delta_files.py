"""Finds the delta snapshots of etcd-backup-restore in a listing, without reading them.

The tool writes a delta every 20 seconds by default, as `Incr-<first revision>-<last revision>-<Unix time>`. Its files
are in `v2/`, or in `v1/Backup-<Unix time>/` in the older layout. A name only decides whether a delta is worth reading.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_dr.domain.backup_names import FIRST_ETCD_RELEASE, parse_backup_name
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.text import format_count

_DELTA_NAME = re.compile(r"Incr-(\d{1,19})-(\d{1,19})-(\d{9,10})(?!\d).*", re.ASCII)
_UPLOAD_PART = re.compile(r"((?:.*/)?(?:Full|Incr)-\d+-\d+-\d+[^/]*)/\d{10}", re.ASCII)
"""On Google Cloud Storage and Swift, an object is uploaded in numbered parts, which can outlast the upload."""
_TOOL_NAME = re.compile(r"v[12]|(?:Backup|Full|Incr)-\d.*|\d{10}", re.ASCII)
_LAYOUT_FOLDERS = re.compile(r"(?:^|/)(?:v2|(?:v1/)?Backup-\d+)$", re.ASCII)


@dataclass(frozen=True, slots=True)
class DeltaFile:
    """A delta snapshot as its name describes it. `parts` names the files that hold its bytes, in order."""

    name: str
    first_revision: int
    last_revision: int
    written_at: datetime
    parts: tuple[str, ...]

    @property
    def store(self) -> str:
        return store_of(self.name)

    def covers(self, revision: int) -> bool:
        return self.first_revision <= revision <= self.last_revision


def store_of(name: str) -> str:
    """Return the folder that the tool was configured with. It has the files of one cluster, in both layouts."""
    return _LAYOUT_FOLDERS.sub("", posixpath.dirname(name)) or ("/" if name.startswith("/") else "")


def is_delta_name(name: str) -> bool:
    return _DELTA_NAME.fullmatch(posixpath.basename(name)) is not None


def is_tool_name(name: str) -> bool:
    """Return whether a file or a folder is named like those of etcd-backup-restore."""
    return _TOOL_NAME.fullmatch(posixpath.basename(name)) is not None


def is_snapshot_name(name: str) -> bool:
    """Return whether a file is named like a full snapshot or a delta."""
    return parse_backup_name(name).last_revision is not None or is_delta_name(name)


def split_deltas(files: Sequence[ListedBackupFile]) -> tuple[list[DeltaFile], list[ListedBackupFile]]:
    """Return the deltas and the other files. The upload parts of a complete object are in neither list."""
    complete = {file.name for file in files if file.size_bytes}
    whole_deltas = []
    parts: defaultdict[str, list[str]] = defaultdict(list)
    others = []
    for file in files:
        upload = _UPLOAD_PART.fullmatch(file.name)
        if upload is not None and upload[1] in complete:
            continue
        if upload is not None and is_delta_name(upload[1]):
            parts[upload[1]].append(file.name)
        elif is_delta_name(file.name):
            whole_deltas.append(file.name)
        else:
            others.append(file)
    contents = {name: [name] for name in whole_deltas} | parts
    return [_describe(name, tuple(sorted(names))) for name, names in sorted(contents.items())], others


def _describe(name: str, parts: tuple[str, ...]) -> DeltaFile:
    first, last, seconds = map(int, _DELTA_NAME.findall(posixpath.basename(name))[0])
    return DeltaFile(name, first, last, datetime.fromtimestamp(seconds, UTC), parts)


def find_later_deltas(deltas: Iterable[DeltaFile], *, revision: int, taken_at: datetime | None) -> list[DeltaFile]:
    """Return the deltas that may have writes that a snapshot lacks. After a rollback, their revisions can be lower."""
    return [
        delta
        for delta in deltas
        if delta.last_revision > revision or (taken_at is not None and delta.written_at > taken_at)
    ]


def find_chain(deltas: Sequence[DeltaFile], last: DeltaFile) -> list[DeltaFile]:
    """Return `last` and the deltas that lead to it, newest first.

    If several deltas have a revision, the most recent one at the time of `last` belongs to its history.
    """
    own = [delta for delta in deltas if delta.store == last.store]
    earlier = [delta for delta in own if delta.written_at <= last.written_at]
    by_time = sorted(earlier, key=lambda delta: (delta.written_at, delta.last_revision), reverse=True)
    by_revision = sorted(own, key=lambda delta: delta.last_revision, reverse=True)  # The clock may have been set back.
    chain = [last]
    for delta in (*by_time, *by_revision):
        if delta.covers(chain[-1].first_revision - 1):
            chain.append(delta)
    return chain


def find_bases(last: DeltaFile, names: Iterable[str]) -> list[str]:
    """Return the full snapshots that may lead to a delta. The most recent one at the time of the delta is first."""
    bases = []
    for name in names:
        facts = parse_backup_name(name)
        if facts.last_revision is None or facts.taken_at is None or store_of(name) != last.store:
            continue
        if facts.last_revision <= last.last_revision:
            bases.append((facts.taken_at <= last.written_at, facts.taken_at, name))
    return [name for _, _, name in sorted(bases, reverse=True)]


def drop_superseded_deltas(names: Sequence[str]) -> list[str]:
    """Omit all deltas except the last one of each folder, which stands for the others. Omit upload parts too."""
    deltas, others = split_deltas([ListedBackupFile(name, 1, FIRST_ETCD_RELEASE) for name in names])
    last = {delta.store: delta for delta in sorted(deltas, key=lambda delta: (delta.written_at, delta.last_revision))}
    kept = {*(file.name for file in others), *(delta.name for delta in last.values())}
    return [name for name in names if name in kept]


def describe_later_deltas(name: str, deltas: Iterable[DeltaFile]) -> str:
    """Return a warning for a full snapshot that is used without its deltas, or an empty string if there are none."""
    revision = parse_backup_name(name).last_revision
    if revision is None:
        return ""
    later = [delta for delta in deltas if delta.store == store_of(name) and delta.last_revision > revision]
    if not later:
        return ""
    return (
        f"using only the full snapshot, and not the {format_count(len(later), 'delta snapshot')} next to it with the "
        f"changes up to revision {max(delta.last_revision for delta in later)}. To include the changes, specify the "
        "directory or the last Incr-… file instead"
    )
