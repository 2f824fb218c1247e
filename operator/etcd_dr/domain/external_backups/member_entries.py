"""Finds the data directories of etcd members in a listing of files.

A member's database and WAL files must have the names that etcd gives them, because etcd finds them in the same way.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from posixpath import basename, dirname, split

from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.wal_position import is_wal_name

_TEMPORARY_DATABASE = re.compile(r"db\.tmp(?:\.\d+)?|tmp\d+", re.ASCII)
"""etcd writes these next to its database, during a defragmentation or while it receives a snapshot."""


@dataclass(slots=True)
class MemberEntries:
    """The files of one member. `name` is the directory that contains `snap`, and can be empty.

    `wals` has the files of each directory that may be the member's WAL. Because of etcd's --wal-dir, that directory can
    be anywhere, and `member/wal` can be a leftover.
    """

    name: str
    database: ListedBackupFile | None = None
    raft_snapshots: list[ListedBackupFile] = field(default_factory=list)
    wals: dict[str, Sequence[ListedBackupFile]] = field(default_factory=dict)

    @property
    def files(self) -> list[ListedBackupFile]:
        wal_files = (file for files in self.wals.values() for file in files)
        return [file for file in (self.database, *self.raft_snapshots, *wal_files) if file is not None]

    @property
    def modified_at(self) -> datetime:
        return max(file.modified_at for file in self.files)


def split_members(files: Iterable[ListedBackupFile]) -> tuple[list[MemberEntries], list[ListedBackupFile]]:
    """Return the members, and the files that belong to no member."""
    members: dict[str, MemberEntries] = {}
    wals: defaultdict[str, list[ListedBackupFile]] = defaultdict(list)
    in_snap: defaultdict[str, list[ListedBackupFile]] = defaultdict(list)
    others = []
    for file in files:
        folder, name = split(file.name)
        if is_wal_name(name):
            wals[folder].append(file)
        elif basename(folder) != "snap":
            others.append(file)
        elif name == "db":
            members[dirname(folder)] = MemberEntries(dirname(folder), file)
        elif name.endswith(".snap") and is_wal_name(f"{name.removesuffix('.snap')}.wal"):
            in_snap[dirname(folder)].append(file)
        elif not _TEMPORARY_DATABASE.fullmatch(name):
            others.append(file)

    separate = {}
    for folder, wal_files in wals.items():
        parent = dirname(folder)
        if basename(folder) == "wal" and (parent in members or parent in in_snap or basename(parent) == "member"):
            members.setdefault(parent, MemberEntries(parent)).wals[folder] = wal_files
        else:
            separate[folder] = wal_files
    _assign_separate_wals(members, separate)
    for member in members.values():
        member.raft_snapshots = in_snap[member.name]
    return list(members.values()), others


def _assign_separate_wals(members: dict[str, MemberEntries], wals: Mapping[str, Sequence[ListedBackupFile]]) -> None:
    """Give each WAL to the members that are closest to it in the tree. Without any member, a WAL stands for one."""
    if not members:
        members |= {folder: MemberEntries(folder, wals={folder: files}) for folder, files in wals.items()}
        return
    below: defaultdict[str, list[MemberEntries]] = defaultdict(list)
    for member in members.values():
        for folder in _ancestors(member.name):
            below[folder].append(member)
    nearest = {folder: next(filter(below.__contains__, _ancestors(folder))) for folder in wals}
    owners = {ancestor: _possible_owners(below[ancestor]) for ancestor in set(nearest.values())}
    for folder, files in wals.items():
        for member in owners[nearest[folder]]:
            member.wals[folder] = files


def _possible_owners(members: Sequence[MemberEntries]) -> list[MemberEntries]:
    """A complete older copy, such as `member.bak`, stays as it is. Someone may select it to go back in time."""
    current = max(members, key=lambda member: (basename(member.name) == "member", member.modified_at, member.name))
    return [member for member in members if member is current or not member.wals]


def _ancestors(path: str) -> Iterator[str]:
    """Yield the path and its parents, up to the empty path."""
    while path.strip("/"):
        yield path
        path = dirname(path)
    yield ""
