"""Chooses the WAL that continues a member's data, if there are several.

etcd does not delete `member/wal` after a move to --wal-dir, and records nowhere which directory it uses. Equal member
and cluster IDs prove nothing, because a new cluster with the same settings has the same IDs.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from posixpath import basename

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.external_backups.candidates import COPY_DURATION
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.protobuf import MalformedProtobuf, parse_protobuf
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.domain.wal_replay.raft_log import LogLayout, RaftLog
from etcd_dr.domain.write_ahead_log import WalUnreadable
from etcd_dr.errors import FileUnreadable, SnapshotAmbiguous, SnapshotDamaged
from etcd_dr.hints import hint
from etcd_dr.workflows.wal_replay.member_log import MAX_WAL_FILE_BYTES, MemberLog

_COMPARED_ENTRIES = 100
"""Every request has an ID that is derived from the time, so two histories differ in all of them."""


@dataclass(frozen=True, slots=True)
class WalDirectory:
    """`name` is its path or URL. `is_specified` is set if the user says that etcd used it."""

    name: str
    log: MemberLog
    modified_at: datetime
    is_specified: bool = False

    @classmethod
    def of(
        cls, name: str, files: Sequence[ListedBackupFile], read: Callable[[ListedBackupFile], Iterator[bytes]]
    ) -> WalDirectory:
        """Describe the WAL files in a listing. `read` yields one of them or raises FileUnreadable."""
        by_name = {basename(file.name): file for file in files}

        def read_wal(file_name: str) -> Iterator[bytes]:
            if by_name[file_name].size_bytes > MAX_WAL_FILE_BYTES:
                raise FileUnreadable(f"the file is larger than {MAX_WAL_FILE_BYTES} bytes", subject=file_name)
            return read(by_name[file_name])

        return cls(name, MemberLog(list(by_name), read_wal), max(file.modified_at for file in files))


@dataclass(frozen=True, slots=True)
class _Wal:
    directory: WalDirectory
    log: RaftLog
    layout: LogLayout

    @property
    def position(self) -> tuple[int, int]:
        """The term and the index of the last readable entry, by which Raft compares logs."""
        last_index = self.layout.last_index
        return (self.layout.sections[-1].term_at(last_index) or 0 if last_index else 0), last_index

    def covers(self, index: int) -> bool:
        return self.log.layout(since_index=index).section_at(index) is not None

    def entries(self, *, after: int, up_to: int) -> Iterator[tuple[int, bytes]]:
        for section in self.log.layout(since_index=after).sections:
            yield from ((entry.index, entry.data) for entry in self.log.entries(section, after=after, up_to=up_to))

    def continues(self, other: _Wal) -> bool:
        """Return whether this log has the last committed entries of another, or has already deleted their files."""
        if self.layout.member_id != other.layout.member_id or self.position < other.position:
            return False
        end = other.layout.sections[-1].commit_index
        start = max(0, end - _COMPARED_ENTRIES)
        own = dict(self.entries(after=start, up_to=end))
        agrees = all(own.get(index, data) == data for index, data in other.entries(after=start, up_to=end))
        return agrees and self.layout.last_index >= end

    def has_logged(self, key: bytes, value: bytes, *, applied_index: int) -> bool:
        entries = self.entries(after=max(0, applied_index - _COMPARED_ENTRIES), up_to=applied_index)
        return any(key in data and value in data for _, data in entries)


def choose_wal(
    directories: Sequence[WalDirectory], database: Path | None, *, subject: str
) -> tuple[WalDirectory, list[str]]:
    """Return the WAL to use, and a warning for each other one that it does not contain.

    Raises SnapshotAmbiguous if the evidence does not decide and the user has specified none of them.
    """
    if len(directories) == 1:
        return directories[0], []
    logs = [(directory, directory.log.open()) for directory in directories]
    try:
        wals = [_Wal(directory, log, log.layout()) for directory, log in logs]
        wals.sort(key=lambda wal: (wal.position, wal.directory.is_specified, wal.directory.modified_at), reverse=True)
        chosen = _decide(wals, database) or next((wal for wal in wals if wal.directory.is_specified), None)
        if chosen is None:
            raise _ambiguity_error(wals, subject)
        others = [wal for wal in wals if wal is not chosen and (_is_damaged(wal) or not chosen.continues(wal))]
    except WalUnreadable as error:
        raise SnapshotDamaged(
            f"cannot compare the member's WAL directories: {error}",
            subject=subject,
            next_step="Stop etcd if it is running, and run the command again.",
        ) from error
    name = escape_unprintable(chosen.directory.name)
    return chosen.directory, [f"using the WAL in {name}, and not the one in {_describe(wal)}" for wal in others]


def _decide(wals: Sequence[_Wal], database: Path | None) -> _Wal | None:
    """`wals` starts with the one that reaches furthest."""
    readable = [wal for wal in wals if wal.layout.last_index]
    if not readable:
        return wals[0]
    peeked = boltdb.peek_file(database) if database is not None else None
    applied_index = peeked.consistent_index or 0 if peeked is not None else 0
    if database is not None and peeked is not None and applied_index:
        readable = _match_database(readable, database, peeked, applied_index)
    best = readable[0]
    if not all(best.continues(other) for other in readable[1:]):
        return None
    if applied_index and best.covers(applied_index):
        return best
    # A damaged WAL may have reached further, unless etcd was started again or wrote to the best one much later.
    for other in filter(_is_damaged, wals):
        was_restarted = 0 < other.position[0] < best.position[0]
        was_written_later = best.directory.modified_at - other.directory.modified_at > COPY_DURATION
        if other is not best and not was_restarted and not was_written_later:
            return None
    return best


def _match_database(wals: list[_Wal], database: Path, peeked: DatabasePeek, applied_index: int) -> list[_Wal]:
    """Keep the logs that pass each test. A test that none passes tells nothing."""
    wals = [wal for wal in wals if wal.layout.member_id in peeked.peer_urls] or wals
    wals = [wal for wal in wals if wal.layout.last_index >= applied_index] or wals
    with suppress(SnapshotDamaged, MalformedProtobuf):
        _, record = next(boltdb.newest_records(database), (b"", b""))
        stored = parse_protobuf(record).byte_strings  # mvccpb.KeyValue: 1 is the key, 5 the value
        key = stored.get(1, b"")
        value = stored.get(5, b"")
        matching = [wal for wal in wals if wal.has_logged(key, value, applied_index=applied_index)]
        # A log that has deleted the database's entries may still continue one that has them.
        wals = [wal for wal in wals if any(wal.continues(other) for other in matching)] or wals
    return wals


def _is_damaged(wal: _Wal) -> bool:
    return bool(wal.layout.problem) or not wal.layout.last_index


def _describe(wal: _Wal) -> str:
    term, index = wal.position
    facts = [f"term {term}, last index {index}" if index else "no readable entries", wal.layout.problem]
    return escape_unprintable(f"{shlex.quote(wal.directory.name)} ({'; '.join(filter(None, facts))})")


def _ambiguity_error(wals: Sequence[_Wal], subject: str) -> SnapshotAmbiguous:
    return SnapshotAmbiguous(
        f"cannot determine which of the member's {len(wals)} WAL directories etcd used last",
        subject=subject,
        next_step=hint("Check etcd's --wal-dir, and set ETCD_WAL_DIR to one of these paths:", *map(_describe, wals)),
    )
