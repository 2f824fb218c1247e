"""Reconstructs a member's Raft log from WAL files that may be damaged, incomplete or missing.

The log consists of sections. Within a section, no entry is missing and every entry has passed its checksum. A new
section starts after damage, after a missing file, and at a snapshot that replaced the log. A replay never leaves its
section, so it cannot skip a gap. A later entry replaces all entries from its index on (wal/wal.go, ReadAll).
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache

from crc32c import crc32c

from etcd_dr.domain.members.member_records import wal_files_after
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.wal_position import WalPosition, is_wal_name, parse_write
from etcd_dr.domain.write_ahead_log import (
    ENTRY_RECORD,
    METADATA_RECORD,
    SNAPSHOT_RECORD,
    STATE_RECORD,
    InvalidWalRecord,
    WalBytes,
    WalCursor,
    WalUnreadable,
    find_intact_record,
    iter_wal_records,
    locate_fields,
    read_varint_at,
)

_FULL_FILE_BYTES = 64_000_000
"""The size at which etcd starts the next file (wal/wal.go, SegmentSizeBytes)."""
_ENTRY_HEAD = re.compile(rb"(\x08\0\x10[\x80-\xff]*[\0-\x7f])\x18([\x80-\xff]*[\0-\x7f])\x22[\x80-\xff]*[\0-\x7f]")
"""Matches a raftpb.Entry with a request up to its data. The groups are its type with its term, and its index."""
_ZEROS = bytes(1 << 16)
_MAX_LISTED_ENTRIES = 20_000


@dataclass(frozen=True, slots=True)
class EntryId:
    """Identifies an entry in the logs of all members of a cluster."""

    term: int
    index: int


@dataclass(slots=True)  # A frozen instance takes four times as long to create.
class RaftEntry:
    index: int
    is_conf_change: bool
    data: bytes


@dataclass(frozen=True, slots=True)
class _Run:
    """Consecutive entries of one term in one file.

    `spans` has the start and the end of each entry's data in the file. The start is negated for a membership change.
    """

    term: int
    first: int
    last: int
    file: str = ""
    spans: Sequence[int] = ()
    has_requests: bool = False


@dataclass(slots=True)
class _Fragment:
    """The records of one file up to its end or the next damage.

    In `items`, an `EntryId` is a snapshot record, and an integer is the commit index at that point.
    """

    items: list[_Run | EntryId | int] = field(default_factory=list)
    member_id: int | None = None
    first_checksum: int | None = None
    last_checksum: int | None = None
    problem: str = ""


@dataclass(slots=True)
class WalSection:
    """The entries after `start_index`, without a gap. `commit_index` is the highest that the section records."""

    start_index: int
    commit_index: int = 0
    runs: list[_Run] = field(default_factory=list)
    start_term: int | None = None

    @property
    def last_index(self) -> int:
        return self.runs[-1].last if self.runs else self.start_index

    @property
    def has_only_initial_members(self) -> bool:
        return not self.start_index and not any(run.has_requests for run in self.runs)

    def covers(self, applied_index: int) -> bool:
        """Return whether the section can continue a database that has applied this index."""
        return self.start_index <= applied_index <= self.last_index

    def term_at(self, index: int) -> int | None:
        if index == self.start_index:
            return self.start_term
        return next((run.term for run in self.runs if run.first <= index <= run.last), None)

    def shared_index(self, entry: EntryId) -> int:
        """Return the last index up to which this log equals any log that contains `entry`, or 0 if that is unknown.

        Only one leader writes the entries of a term, so two logs are equal up to any entry of a term that both have.
        """
        ends = (min(run.last, entry.index) for run in self.runs if run.term == entry.term and run.first <= entry.index)
        return max(ends, default=0)

    def truncate(self, *, before: int) -> None:
        self.runs = [replace(run, last=min(run.last, before - 1)) for run in self.runs if run.first < before]


@dataclass(slots=True)
class LogLayout:
    """The sections of a log, oldest first. `problem` is set if entries may be missing after the last section."""

    sections: list[WalSection] = field(default_factory=list)
    member_id: int | None = None
    problem: str = ""

    @property
    def last_index(self) -> int:
        return self.sections[-1].last_index if self.sections else 0

    def section_at(self, applied_index: int) -> WalSection | None:
        return next((section for section in reversed(self.sections) if section.covers(applied_index)), None)


class RaftLog:
    """Reads WAL files on demand, so that a recent database needs only the newest of them.

    `read_file` returns a complete file, or raises WalUnreadable. At most two of its results are kept.
    """

    def __init__(self, names: Iterable[str], read_file: Callable[[str], WalBytes]) -> None:
        self._names = sorted(filter(is_wal_name, names))
        self._read_source = read_file
        self._read_file = lru_cache(maxsize=2)(self._read_unchanged)
        self._verified: dict[str, tuple[int, int]] = {}
        """The size and the checksum of the part of each file that was scanned."""
        self._fragments: dict[str, list[_Fragment]] = {}

    def layout(self, *, since_index: int | None = None) -> LogLayout:
        """Return the layout from the file that contains an index. By default, it starts at the last entries."""
        if since_index is not None:
            return self._assemble(wal_files_after(self._names, since_index))
        layout = LogLayout(problem="there are no WAL files")
        for count in range(1, len(self._names) + 1):
            layout = self._assemble(self._names[-count:])
            if any(section.runs for section in layout.sections):
                break
        return layout

    def entries(self, section: WalSection, *, after: int, up_to: int) -> Iterator[RaftEntry]:
        for run in section.runs:
            if run.last <= after or run.first > up_to:
                continue
            raw = self._read_file(run.file)
            for index in range(max(run.first, after + 1), min(run.last, up_to) + 1):
                number = 2 * (index - run.first)
                start = run.spans[number]
                yield RaftEntry(index, start < 0, raw[abs(start) : run.spans[number + 1]])

    def position(self, *, applied_index: int) -> WalPosition:
        """Return how far the readable entries reach, including those after damage, which etcd would not read."""
        layout = self.layout()
        if not layout.sections:
            return WalPosition(0, problem=layout.problem or "the WAL has no entries")
        section = layout.sections[-1]
        listed_after = max(section.start_index, applied_index, section.last_index - _MAX_LISTED_ENTRIES)
        entries = self.entries(section, after=listed_after, up_to=section.last_index)
        writes = tuple(
            entry.index
            for entry in entries
            if not entry.is_conf_change and parse_write(entry.data, 0, len(entry.data)) is not None
        )
        position = WalPosition(
            last_index=section.last_index,
            last_term=section.term_at(section.last_index),
            commit_index=section.commit_index,
            problem=layout.problem,
            write_indexes=writes,
            listed_after=listed_after,
        )
        return replace(position, pending_writes=position.writes_after(applied_index))

    def _assemble(self, names: Sequence[str]) -> LogLayout:
        assembler = _Assembler()
        for name in names:
            for fragment in self._read_fragments(name):
                assembler.add(fragment)
        return assembler.layout

    def _read_fragments(self, name: str) -> list[_Fragment]:
        if name not in self._fragments:
            self._fragments[name] = self._scan(name, is_last=name == self._names[-1])
        return self._fragments[name]

    def _scan(self, name: str, *, is_last: bool) -> list[_Fragment]:
        try:
            raw = self._read_file(name)
        except WalUnreadable as error:
            return [_Fragment(problem=f"{name}: {error}")]
        fragments = []
        end = 0
        cursor: WalCursor | None = WalCursor()
        while cursor is not None:
            fragment, end = _scan_fragment(raw, cursor, name)
            fragments.append(fragment)
            if not fragment.problem and (not end or _has_data(raw, after=end)):
                fragment.problem = f"{name}: the record at byte {end} is missing"
            cursor = find_intact_record(raw, after=end) if fragment.problem else None
            if is_last and end >= _FULL_FILE_BYTES and not fragment.problem:
                fragment.problem = f"the file after {name} is missing"
        self._verified[name] = (end, crc32c(memoryview(raw)[:end]))
        return fragments

    def _read_unchanged(self, name: str) -> WalBytes:
        """Read a file. Its records are verified only once, so etcd may only have appended to it since then."""
        raw = self._read_source(name)
        size_bytes, checksum = self._verified.get(name, (0, 0))
        if crc32c(memoryview(raw)[:size_bytes]) != checksum:
            raise WalUnreadable(f"{name} changed while it was being read")
        return raw


def _has_data(raw: WalBytes, *, after: int) -> bool:
    blocks = (raw[offset : offset + len(_ZEROS)] for offset in range(after, len(raw), len(_ZEROS)))
    return not all(map(_ZEROS.startswith, blocks))


def _scan_fragment(raw: WalBytes, cursor: WalCursor, name: str) -> tuple[_Fragment, int]:
    """Return the records from `cursor` to the end of the written data or the next damage, and that offset."""
    fragment = _Fragment()
    runs = _RunBuilder(raw, name, fragment)
    last_state = (0, 0)  # The commit index never decreases, so only the last HardState is parsed.
    offset, checksum = cursor
    try:
        for kind, start, end, next_offset, next_checksum in iter_wal_records(raw, cursor):
            if kind == ENTRY_RECORD:
                runs.add(start, end)
            elif kind == STATE_RECORD:
                last_state = (start, end)
            elif kind == SNAPSHOT_RECORD:
                runs.finish()
                numbers, _ = _parse_message(raw, start, end)
                fragment.items += [_parse_commit_index(raw, *last_state), EntryId(numbers.get(2, 0), numbers.get(1, 0))]
            elif kind == METADATA_RECORD:
                fragment.member_id = _parse_message(raw, start, end)[0].get(1)
            elif not offset:  # A file starts with the last checksum of the previous file.
                fragment.first_checksum = next_checksum
            offset = next_offset
            checksum = next_checksum
    except (InvalidWalRecord, MalformedProtobuf) as error:
        fragment.problem = f"{name}: {error}"
    runs.finish()
    with suppress(MalformedProtobuf):
        fragment.items.append(_parse_commit_index(raw, *last_state))
    fragment.last_checksum = checksum
    return fragment, offset


class _RunBuilder:
    """Groups the entries of a file into runs, and adds those to a fragment."""

    def __init__(self, raw: WalBytes, name: str, fragment: _Fragment) -> None:
        self._raw = raw
        self._name = name
        self._fragment = fragment
        self._spans = array("q")
        self._head = b""
        self._term = 0
        self._last = 0

    def add(self, start: int, end: int) -> None:
        match = _ENTRY_HEAD.match(self._raw, start, end)
        if match and match[1] == self._head and read_varint_at(self._raw, match.start(2))[0] == self._last + 1:
            self._last += 1  # This fast path handles nearly all entries.
            self._spans.extend((match.end(), end))
            return
        numbers, data = _parse_message(self._raw, start, end)
        if (numbers.get(2, 0), numbers.get(3, 0)) != (self._term, self._last + 1):
            self.finish()
        self._term = numbers.get(2, 0)
        self._last = numbers.get(3, 0)
        self._head = match[1] if match else b""
        self._spans.extend((-data.start if numbers.get(1) else data.start, data.stop))

    def finish(self) -> None:
        if spans := self._spans:
            first = self._last - len(spans) // 2 + 1
            run = _Run(self._term, first, self._last, self._name, spans, has_requests=max(spans[::2]) > 0)
            self._fragment.items.append(run)
            self._spans = array("q")


def _parse_commit_index(raw: WalBytes, start: int, end: int) -> int:
    return _parse_message(raw, start, end)[0].get(3, 0)


def _parse_message(raw: WalBytes, start: int, end: int) -> tuple[dict[int, int], slice]:
    """Return the integer fields of a record's message, and the location of field 4, which is an entry's data."""
    numbers = {}
    data = slice(end, end)
    for number, value, value_end in locate_fields(raw, start, end):
        if value_end < 0:
            numbers[number] = value
        elif number == 4:
            data = slice(value, value_end)
    return numbers, data


class _Assembler:
    """Builds the layout from the fragments of consecutive files."""

    def __init__(self) -> None:
        self.layout = LogLayout()
        self._current: WalSection | None = None
        self._last_checksum: int | None = None
        self._is_interrupted = False

    def add(self, fragment: _Fragment) -> None:
        self.layout.member_id = self.layout.member_id or fragment.member_id
        self._is_interrupted |= fragment.first_checksum is None or fragment.first_checksum != self._last_checksum
        for item in fragment.items:
            if isinstance(item, _Run):
                self._add_run(item)
            elif isinstance(item, EntryId):
                self._add_snapshot(item)
            else:
                self._add_commit(item)
        self._last_checksum = fragment.last_checksum
        self.layout.problem = fragment.problem or self.layout.problem

    def _add_commit(self, index: int) -> None:
        current = self._current
        if current is None:
            return
        if index > current.last_index:
            self.layout.problem = self.layout.problem or f"the entries after index {current.last_index} are missing"
        elif not self._is_interrupted:  # Otherwise, the index may refer to entries that have replaced these.
            current.commit_index = max(current.commit_index, index)

    def _add_run(self, run: _Run) -> None:
        current = self._current
        if current is None or not self._continues(current, run):
            current = self._start_section(WalSection(run.first - 1))
        elif run.first <= current.last_index:
            current.truncate(before=run.first)
        current.runs.append(run)
        self._is_interrupted = False
        self.layout.problem = ""

    def _continues(self, section: WalSection, run: _Run) -> bool:
        if not section.covers(run.first - 1):
            return False
        if not self._is_interrupted:
            return True
        if section.has_only_initial_members:
            return False  # The snapshot record of a restore may be missing.
        # Missing records may have replaced the section's last entries, unless those are committed or have this term.
        previous = run.first - 1
        return previous <= section.commit_index or section.term_at(previous) == run.term

    def _add_snapshot(self, snapshot: EntryId) -> None:
        current = self._current
        if current is not None and snapshot.index <= current.start_index:
            # Terms never decrease along a log. A snapshot with a later term is the leader's, and replaces the entries.
            if snapshot.term <= (current.term_at(current.last_index) or snapshot.term):
                return
        elif current is not None and current.term_at(snapshot.index) == snapshot.term:
            # A restore logs the new members and then a snapshot, whose data the log lacks (etcdutl, saveWALAndSnap).
            if not current.has_only_initial_members:
                current.commit_index = max(current.commit_index, snapshot.index)
                return
            self.layout.sections.pop()
        self._start_section(WalSection(snapshot.index, snapshot.index, start_term=snapshot.term))
        self._is_interrupted = False

    def _start_section(self, section: WalSection) -> WalSection:
        earlier = [other for other in self.layout.sections if other.start_index < section.start_index]
        for other in earlier:
            other.truncate(before=section.start_index + 1)
        self.layout.sections = [*earlier, section]
        self._current = section
        return section
