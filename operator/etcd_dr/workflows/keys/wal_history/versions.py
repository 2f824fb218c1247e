"""Read an etcd member's write-ahead log (WAL) and combine it with the database into one key history."""

from __future__ import annotations

import gc
import os
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain, groupby, takewhile
from operator import attrgetter, itemgetter
from pathlib import Path

from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.wal_history import (
    UNKNOWN,
    AdmissionState,
    KeyChange,
    KeyStates,
    LiveKeyState,
    StoredRevisions,
    WalReplayResult,
    replay_wal,
    request_keys,
)
from etcd_dr.domain.protobuf import encode_field, parse_protobuf, to_int64
from etcd_dr.domain.wal_requests import (
    WalDelete,
    WalLeaseRevoke,
    WalOperation,
    WalPut,
    WalTxn,
    enables_authentication,
    flatten_operations,
    parse_wal_request,
)
from etcd_dr.domain.write_ahead_log import ParsedWalFile, parse_wal_file
from etcd_dr.errors import RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.keys.data_directory import list_wal_files

_OFFSET_BITS = 40
_MAX_OPEN_ATTEMPTS = 5
_EntryLocation = tuple[int, int, int, int]
"""A WAL entry's Raft index, its file number, and the start and end offsets of its data in that file."""
_IN_DATABASE = -1
"""The placeholder WAL offset of a value that is stored only in the database."""


@dataclass
class MemberWal:
    """The last contiguous range of entries in a member's write-ahead log (WAL).

    A WAL can have gaps, because a lagging member receives a snapshot instead of the entries that it missed. Entries are
    parsed on demand, and values are always read from the files.

    Attributes:
    - `first` and `last` are the Raft indexes of the range, or 0 if it is empty.
    - `commit` is the highest index that is known to be committed.
    - `is_complete` is true if the range starts with the cluster's first write.
    - `enables_authentication` is true if an entry that has been parsed does that.
    - `problems` describes the files that could not be read completely. It excludes the newest file, which etcd may
      still be writing.
    """

    first: int = 0
    last: int = 0
    commit: int = 0
    is_complete: bool = False
    enables_authentication: bool = False
    problems: list[str] = field(default_factory=list)
    _files: Sequence[int] = ()
    _entries: list[_EntryLocation] = field(default_factory=list)

    @cached_property
    def steps(self) -> list[tuple[int, WalOperation]]:
        """All requests that affect keys, each with its Raft index."""
        return self._read(self._entries)

    def steps_after(self, index: int) -> list[tuple[int, WalOperation]]:
        return self._read(self._entries[bisect_right(self._entries, index, key=itemgetter(0)) :])

    def _read(self, entries: Sequence[_EntryLocation]) -> list[tuple[int, WalOperation]]:
        names: dict[bytes, bytes] = {}
        steps = []
        for number, group in groupby(entries, key=itemgetter(1)):
            file_entries = list(group)
            start = file_entries[0][2]
            end = file_entries[-1][3]
            raw = _read_range(self._files[number], start, end)
            base = (number << _OFFSET_BITS) + start
            for index, _, at, stop in file_entries:
                if (step := parse_wal_request(raw, at - start, stop - start, base=base, key_cache=names)) is not None:
                    steps.append((index, step))
                else:
                    self.enables_authentication |= enables_authentication(raw, at - start, stop - start)
            del raw  # Keep only one WAL file in memory.
        return steps

    def value(self, put: WalPut) -> bytes:
        number, offset = divmod(put.value_offset, 1 << _OFFSET_BITS)
        return os.pread(self._files[number], put.size_bytes, offset) if put.size_bytes else b""

    def add_file(self, log_file: ParsedWalFile, *, number: int) -> None:
        if not self.first:
            self.is_complete = not log_file.is_restored
        for index, start, end in log_file.entries:
            if not self.first or not self.first <= index <= self.last + 1:
                self.is_complete = index == 1 and self.is_complete and not self.first
                self._entries.clear()
                self.first = index
            while index <= self.last and self._entries and self._entries[-1][0] >= index:
                self._entries.pop()  # Drop an uncommitted entry from a previous leader.
            self.last = index
            if start < end:
                self._entries.append((index, number, start, end))
        self.commit = max(self.commit, log_file.commit)


def _read_range(file: int, start: int, end: int) -> bytes:
    """Return the bytes of a file between the offsets `start` and `end`.

    The data is read in a loop, because one `pread` call returns at most 2 GB.
    """
    chunks = []
    while start < end and (chunk := os.pread(file, end - start, start)):
        chunks.append(chunk)
        start += len(chunk)
    return b"".join(chunks)


@contextmanager
def open_wal(directory: Path, *, stop: Callable[[], object]) -> Iterator[MemberWal]:
    """Open the WAL files and keep them open, so that they stay readable if etcd deletes them.

    The files are not memory-mapped, because etcd truncates them on rotation.
    """
    with ExitStack() as stack:
        files = _open_wal_files(directory, stack)
        log = MemberWal(_files=[fd for _, fd in files])
        for number, (path, fd) in enumerate(files):
            stop()
            with open(fd, "rb", closefd=False) as file:
                raw = file.read()
            log_file = parse_wal_file(raw)
            del raw
            if log_file.problem and number < len(files) - 1:
                log.problems.append(f"{path.name}: {log_file.problem}")
            log.add_file(log_file, number=number)
        yield log


def _open_wal_files(directory: Path, stack: ExitStack) -> list[tuple[Path, int]]:
    for _ in range(_MAX_OPEN_ATTEMPTS):
        files: list[tuple[Path, int]] = []
        try:
            for path in list_wal_files(directory):
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
                stack.callback(os.close, fd)
                files.append((path, fd))
        except FileNotFoundError:
            continue  # etcd has purged an old file, so list the directory again.
        return files
    raise FileNotFoundError(2, "WAL files kept disappearing while the directory was being read", str(directory))


@contextmanager
def exempt_from_gc() -> Iterator[None]:
    """Disable garbage collection inside the block, and call `gc.freeze` when the block exits.

    Reading a WAL creates millions of objects. Scanning them would be slow and unnecessary, because they contain no
    reference cycles. The caller must call `gc.unfreeze` when it no longer needs the objects.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


class WalHistory:
    """A `KeyHistory` that combines a member's WAL with its database, if the database is available.

    The database provides all key versions since its last compaction. The WAL provides the older changes that compaction
    removed from the database. It also provides the committed changes after `applied`, which is the last Raft index that
    was applied to the database. `admission` is the database's state at that index, if it is known.
    `domain/keys/wal_history.py` assigns revisions to the changes from the WAL.

    If a key's state at a revision is unknown, the key is omitted from the results rather than shown with a stale value.
    Methods can raise OSError and the same errors as `FileVersions`.
    """

    def __init__(
        self,
        log: MemberWal,
        database: FileVersions | None,
        *,
        applied: int = 0,
        admission: AdmissionState | None = None,
        on_undecided: Callable[[int], object] = lambda _: None,
    ) -> None:
        self._log = log
        self._database = database
        self._applied = applied
        self._on_undecided = on_undecided
        if database is None:
            keys = KeyStates({}, is_complete=log.is_complete)
            steps = [step for index, step in log.steps if index <= log.commit]
            if log.is_complete:
                keys.set_initial_state(steps, AdmissionState())
            self._newer = replay_wal(steps, keys, start_revision=1 if log.is_complete else None)
        else:
            steps = self._newer_steps(applied)
            is_complete = database.is_complete_at(database.revision)
            keys = KeyStates(initial_key_states(database, steps), is_complete=is_complete)
            if admission is not None:
                keys.set_initial_state(steps, admission)
            self._newer = replay_wal(steps, keys, start_revision=database.revision)
        self.revision = max(self._newer.end_revision, 1)
        if self._newer.undecided:
            on_undecided(self._newer.undecided)

    @property
    def is_exact(self) -> bool:
        """Whether exact revision numbers are known for changes that exist only in the WAL.

        If false, the revision numbers indicate only the order of those changes.
        """
        return self._newer.is_exact

    @cached_property
    def compact_revision(self) -> int:
        if self._database is None:
            return 0 if self._log.is_complete else self._newer.start_revision
        if self._older.changes:
            return 0 if self._log.is_complete else min(self._older.start_revision, self._database.compact_revision)
        return self._database.compact_revision

    @cached_property
    def _older(self) -> WalReplayResult:
        """The WAL changes that were compacted out of the database.

        They are loaded lazily, because they make up most of the WAL and are not needed to list live keys.
        """
        if self._database is None:
            return WalReplayResult()
        with exempt_from_gc():
            replay = self._replay_compacted(self._database, self._applied)
        if replay.undecided:
            self._on_undecided(replay.undecided)
        return replay

    def _newer_steps(self, applied: int) -> list[WalOperation]:
        if self._log.first > applied + 1:
            return []  # Entries are missing between the database and the WAL.
        return [step for index, step in self._log.steps_after(applied) if index <= self._log.commit]

    def _replay_compacted(self, database: FileVersions, applied: int) -> WalReplayResult:
        steps = [step for index, step in self._log.steps if index <= applied]
        if not steps or database.compact_revision <= 0:
            return WalReplayResult()
        is_complete = self._log.is_complete
        replay = replay_wal(
            steps,
            KeyStates({}, is_complete=is_complete),
            start_revision=1 if is_complete else None,
            end_revision=database.revision if self._log.last >= applied else None,
            load_revisions=lambda: _revisions_by_value(database, database.revision - len(steps)),
        )
        end = bisect_right(replay.changes, database.compact_revision, key=attrgetter("revision"))
        del replay.changes[end:]
        return replay

    def changes(self) -> Iterator[KeyVersion]:
        """Yield all known changes, newest first."""
        yield from self._versions(self._newer)
        if self._database is not None:
            yield from self._database.changes()
        yield from self._versions(self._older)

    def _versions(self, replay: WalReplayResult) -> Iterator[KeyVersion]:
        return (self._version(change) for change in reversed(replay.changes) if change.is_certain)

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield each live key with its raw record (see `KeyVersion.parse`), most recently written first."""
        changed_keys = set()
        for change in reversed(self._newer.changes):
            if change.key not in changed_keys:
                changed_keys.add(change.key)
                if change.state is not None:
                    yield change.key, memoryview(_encode_key_value(self._version(change), change.state))
        if self._database is not None:
            yield from (pair for pair in self._database.live() if pair[0] not in changed_keys)

    def keys(self) -> Iterator[bytes]:
        return (key for key, _ in self.live())

    def range_at(self, key_range: KeyRange, revision: int) -> Iterator[KeyVersion]:
        """Yield the keys in a range whose state at `revision` is known."""
        visited: set[bytes] = set()

        def last_writes(replay: WalReplayResult) -> Iterator[KeyVersion]:
            for change in reversed(replay.changes):
                if change.revision <= revision and change.key in key_range and change.key not in visited:
                    visited.add(change.key)
                    if change.state is not None:
                        yield self._version(change)

        yield from last_writes(self._newer)
        if self._database is None:
            return
        for version in self._database.range_at(key_range, max(revision, self._database.compact_revision)):
            if version.revision <= revision and version.key not in visited:
                visited.add(version.key)
                yield version
        if revision < self._database.compact_revision:
            yield from last_writes(self._older)

    def is_complete_at(self, revision: int) -> bool:
        """Return whether the state of every key at `revision` is known."""
        has_base = self._database is not None and revision >= self._database.compact_revision
        if not has_base and not self._log.is_complete:
            return False
        if has_base and self._database is not None and not self._database.is_complete_at(revision):
            return False
        replay = self._newer if has_base or self._database is None else self._older
        return replay.is_exact and all(change.is_certain for change in replay.changes if change.revision <= revision)

    def versions_at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Look up each key at its requested revision, omitting keys that are not found.

        Raises RevisionUnavailable if a revision is older than `compact_revision`.
        """
        if (earliest := min(wanted.values(), default=self.compact_revision)) < self.compact_revision:
            raise RevisionUnavailable(
                f"revision {earliest} has been compacted; the oldest available revision is {self.compact_revision}",
                next_step=hint(
                    "Look for an older snapshot that contains the revision:", ShellCommand("etcd-dr snapshot list")
                ),
                context={"reason": "compacted", "revision": earliest, "compact_revision": self.compact_revision},
            )
        versions: dict[bytes, KeyVersion] = {}
        unresolved: dict[bytes, int] = {}
        for key, revision in wanted.items():
            change = _last_change(self._by_key[0].get(key, ()), revision)
            if change is None:
                unresolved[key] = revision
            elif change.state is not None:
                versions[key] = self._version(change)
        if self._database is None or not unresolved:
            return versions
        oldest = self._database.compact_revision
        newest = self._database.revision
        stored = self._database.versions_at(
            {key: min(max(revision, oldest), newest) for key, revision in unresolved.items()}
        )
        for key, revision in unresolved.items():
            if key in stored and stored[key].revision <= revision:
                versions[key] = stored[key]
            elif revision < oldest:
                change = _last_change(self._by_key[1].get(key, ()), revision)
                if change is not None and change.state is not None:
                    versions[key] = self._version(change)
        return versions

    @cached_property
    def _by_key(self) -> tuple[dict[bytes, list[KeyChange]], dict[bytes, list[KeyChange]]]:
        """Two mappings from each etcd key to its changes in the WAL.

        The first mapping contains the changes that are newer than the database. The second contains the changes that
        compaction removed from the database.
        """
        indexes: tuple[dict[bytes, list[KeyChange]], dict[bytes, list[KeyChange]]] = ({}, {})
        for by_key, replay in zip(indexes, (self._newer, self._older), strict=True):
            for change in replay.changes:
                by_key.setdefault(change.key, []).append(change)
        return indexes

    def _version(self, change: KeyChange) -> KeyVersion:
        return to_version(change, self._value(change.key, change.state.put) if change.state else None)

    def _value(self, key: bytes, put: WalPut) -> bytes | None:
        if put.value_offset != _IN_DATABASE or self._database is None:
            return self._log.value(put)
        return self._database.versions_at({key: self._database.revision})[key].value


def to_version(change: KeyChange, value: bytes | None) -> KeyVersion:
    life = change.state
    if life is None:
        return KeyVersion(change.key, change.revision, None)
    created = 0 if life.created == UNKNOWN else life.created
    version = 0 if life.version == UNKNOWN else life.version
    return KeyVersion(change.key, change.revision, value, created, version, life.lease)


def initial_key_states(database: FileVersions, steps: Sequence[WalOperation]) -> dict[bytes, LiveKeyState | None]:
    if not steps:
        return {}
    operations = [operation for step in steps for operation in flatten_operations(step)]
    keys = {key for step in steps for key in request_keys(step)}
    keys |= {condition.key for step in steps if isinstance(step, WalTxn) for condition in step.conditions}
    leases = {operation.lease for operation in operations if isinstance(operation, WalLeaseRevoke)}
    ranges = [
        (operation.key, operation.end) for operation in operations if isinstance(operation, WalDelete) and operation.end
    ]
    states: dict[bytes, LiveKeyState | None] = {}
    for key, record in database.live():
        if not leases and not ranges and len(states) == len(keys):
            break
        if key in keys or leases or any(key >= start and (end == b"\0" or key < end) for start, end in ranges):
            message = parse_protobuf(record)
            numbers = message.integers
            value = message.byte_strings.get(5, b"")
            lease = to_int64(numbers.get(6, 0))
            put = WalPut(key, _IN_DATABASE, len(value), hash(value), lease)
            if key in keys or ranges or lease in leases:
                states[key] = LiveKeyState(numbers.get(3, 0), numbers.get(2, 0), numbers.get(4, 0), lease, put)
    return states


def _last_change(changes: list[KeyChange] | tuple[()], revision: int) -> KeyChange | None:
    index = bisect_right(changes, revision, key=attrgetter("revision"))
    return changes[index - 1] if index else None


def _revisions_by_value(database: FileVersions, since: int) -> StoredRevisions:
    """Map (key, value hash) pairs to revisions for recent database records.

    Pairs that occur more than once are omitted, because their revision is ambiguous.
    """
    revisions: dict[tuple[bytes, int], int] = {}
    live = (KeyVersion.parse(record) for _, record in database.live())
    for version in chain(database.changes(), takewhile(lambda version: version.revision > since, live)):
        if version.value is not None:
            fingerprint = (version.key, hash(version.value))
            revisions[fingerprint] = version.revision if revisions.get(fingerprint) in (None, version.revision) else 0
    return {fingerprint: revision for fingerprint, revision in revisions.items() if revision}


def _encode_key_value(version: KeyVersion, life: LiveKeyState) -> bytes:
    numbers = ((2, version.create_revision), (3, version.revision), (4, version.version))
    record = encode_field(1, version.key)
    record += b"".join(encode_field(number, value) for number, value in numbers if value)
    record += encode_field(5, version.value or b"")
    if life.lease:
        record += encode_field(6, life.lease)
    return record
