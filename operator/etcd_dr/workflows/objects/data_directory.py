"""Open an etcd member's data directory, or a copy of one: every version that its database and its log have.

**The directory**
- Nothing is written there and no lock is taken, so that a running member may go on. Its database is copied between two
  of its transactions first: bbolt writes again to pages that only an older one leads to (freelist.go, release).
- The database is read before the log, so that the log is the newer of both.
- Without a sound database the log still has what it has, and a note says so. Without a log the database is read alone.

**The log**
- Files are only read, and with plain reads: etcd cuts a file to its length when it begins the next one, and deletes the
  oldest.
- Of an entry only its place is kept until it is needed, and of a value for good. A file stays open, so that it can be
  read when etcd has deleted it.
- What counts is the last stretch without a hole. A member that fell behind gets a snapshot instead of the entries that
  it missed.

**Both together**
- What came after the last entry that the database has is taken from the log, as far as that is committed.
- What was compacted away is taken from the log too, numbered as `domain/objects/wal_replay.py` describes.
- Between both the database speaks alone: all versions since its compaction are in it.
- A key whose state is not known at a revision is left out, rather than shown as it was before.
"""

from __future__ import annotations

import gc
import os
import re
import shlex
import stat
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import groupby, takewhile
from operator import attrgetter, itemgetter
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions, NothingWritten, peek
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.objects.wal_replay import (
    UNKNOWN,
    Followed,
    KeyChange,
    KeyStates,
    Life,
    Stored,
    follow,
    keys_of,
    singles_of,
)
from etcd_dr.domain.protobuf import encoded_field, message_of, signed
from etcd_dr.domain.text import count
from etcd_dr.domain.write_ahead_log import Delete, LogFile, Put, Revoke, Step, Txn, read_log_file, read_request
from etcd_dr.errors import FileUnreadable, RevisionUnavailable, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.machine import ScratchSpace
from etcd_dr.workflows.objects.places import OpenDatabase

_NAME = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
_OFFSET_BITS = 40
_MOST_TRIES = 5


_Entry = tuple[int, int, int, int]
"""Its index, the number of its file, and where its data begin and end there."""
_IN_DATABASE = -1
"""The place of a value that is not in the log."""
_QUIET = timedelta(minutes=1)
"""Kubernetes writes every few seconds: a database that was not written for so long has no member running on it."""
_FEWEST_COPIES = 2
_MOST_COPIES = 20
_MOST_COPIED_BYTES = 1 << 30
_TOO_BUSY = "the database kept changing while it was being copied (to read from a running member, use --from now)"
_CHUNK_BYTES = 8 << 20
_META_BYTES = 128 << 10


@dataclass
class MemberLog:
    """The entries from index `first` to `last`; 0: there are none.

    Up to `commit` they are known to be committed. `is_whole`: it begins with the first write that the cluster ever had.
    `problems` are the files that could not be read to their end, without the newest one: etcd may have been writing to that.
    """

    first: int = 0
    last: int = 0
    commit: int = 0
    is_whole: bool = False
    problems: list[str] = field(default_factory=list)
    _files: Sequence[int] = ()
    _entries: list[_Entry] = field(default_factory=list)

    @cached_property
    def steps(self) -> list[tuple[int, Step]]:
        """What was asked of the keys, each with the index of its entry. Raises OSError."""
        return self._read(self._entries)

    def steps_after(self, index: int) -> list[tuple[int, Step]]:
        """Return the same of the entries behind one, without reading the others. Raises OSError."""
        return self._read(self._entries[bisect_right(self._entries, index, key=itemgetter(0)) :])

    def _read(self, entries: Sequence[_Entry]) -> list[tuple[int, Step]]:
        names: dict[bytes, bytes] = {}
        found = []
        for number, group in groupby(entries, key=itemgetter(1)):
            inside = list(group)
            begin = inside[0][2]
            end = inside[-1][3]
            raw = _all_of(self._files[number], begin, end)
            base = (number << _OFFSET_BITS) + begin
            for index, _, at, stop in inside:
                if (step := read_request(raw, at - begin, stop - begin, base=base, names=names)) is not None:
                    found.append((index, step))
        return found

    def value(self, put: Put) -> bytes:
        """Return what was written. Raises OSError."""
        number, offset = divmod(put.place, 1 << _OFFSET_BITS)
        return os.pread(self._files[number], put.size_bytes, offset) if put.size_bytes else b""

    def take(self, found: LogFile, *, number: int) -> None:
        """Add what the next file has."""
        if not self.first:
            self.is_whole = not found.is_restored
        for index, begin, end in found.entries:
            if not self.first or not self.first <= index <= self.last + 1:
                self.is_whole = index == 1 and self.is_whole and not self.first
                self._entries.clear()
                self.first = index
            while index <= self.last and self._entries and self._entries[-1][0] >= index:
                self._entries.pop()  # another leader's entry, which was never committed
            self.last = index
            if begin < end:
                self._entries.append((index, number, begin, end))
        self.commit = max(self.commit, found.commit)


def _all_of(file: int, begin: int, end: int) -> bytes:
    """Return the bytes between two offsets: one call gives 2 GB at most. Raises OSError."""
    found = bytearray()
    while begin + len(found) < end and (more := os.pread(file, end - begin - len(found), begin + len(found))):
        found += more
    return bytes(found)


def _log_files(directory: Path) -> list[Path]:
    """Return the files of a log in order; etcd's names sort so. Raises OSError."""
    return sorted(each for each in directory.iterdir() if _NAME.fullmatch(each.name))


@contextmanager
def open_log(directory: Path, *, stop: Callable[[], object]) -> Iterator[MemberLog]:
    """Lend the log in a directory. Raises OSError, and what `stop` raises."""
    with ExitStack() as opened:
        files = _opened(directory, opened)
        log = MemberLog(_files=[fd for _, fd in files])
        for number, (path, fd) in enumerate(files):
            stop()
            with open(fd, "rb", closefd=False) as file:
                raw = file.read()
            found = read_log_file(raw)
            del raw
            if found.problem and number < len(files) - 1:
                log.problems.append(f"{path.name}: {found.problem}")
            log.take(found, number=number)
        yield log


def _opened(directory: Path, opened: ExitStack) -> list[tuple[Path, int]]:
    for _ in range(_MOST_TRIES):
        files: list[tuple[Path, int]] = []
        try:
            for path in _log_files(directory):
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
                opened.callback(os.close, fd)
                files.append((path, fd))
        except FileNotFoundError:
            continue  # etcd deletes the oldest: look again
        return files
    raise FileNotFoundError(2, "WAL files kept disappearing while the directory was being read", str(directory))


@contextmanager
def _uncollected() -> Iterator[None]:
    """Keep the garbage collector from looking at what is made inside, also later: a log has millions of values, and no circles.

    Whoever lets go of them says so: gc.unfreeze.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


class LogVersions:
    """Implements ports.etcd.KeyHistory, and `live` as FileVersions has it, for a log and perhaps a database.

    `applied` is the index of the last entry that the database has. Its methods raise as those of FileVersions, and OSError.
    """

    def __init__(
        self,
        log: MemberLog,
        database: FileVersions | None,
        *,
        applied: int = 0,
        on_undecided: Callable[[int], object] = lambda _: None,
    ) -> None:
        self._log = log
        self._database = database
        self._applied = applied
        self._on_undecided = on_undecided
        if database is None:
            keys = KeyStates({}, knows_all=log.is_whole)
            steps = [step for index, step in log.steps if index <= log.commit]
            self._newer = follow(steps, keys, begin=1 if log.is_whole else None)
        else:
            steps = self._newer_steps(applied)
            keys = KeyStates(_stored_lives(database, steps), knows_all=True)
            self._newer = follow(steps, keys, begin=database.revision)
        self.revision = max(self._newer.end, 1)
        if self._newer.undecided:
            on_undecided(self._newer.undecided)

    @property
    def is_exact(self) -> bool:
        """Whether the revisions behind the database are etcd's own, and not only in the right order."""
        return self._newer.is_exact

    @cached_property
    def compact_revision(self) -> int:
        """The first revision whose state is known."""
        if self._database is None:
            return 0 if self._log.is_whole else self._newer.begin
        if self._past.changes:
            return 0 if self._log.is_whole else min(self._past.begin, self._database.compact_revision)
        return self._database.compact_revision

    @cached_property
    def _past(self) -> Followed:
        """What the log has of the time before the database's compaction: most of it, and a list of what is there needs none."""
        if self._database is None:
            return Followed()
        with _uncollected():
            found = self._compacted(self._database, self._applied)
        if found.undecided:
            self._on_undecided(found.undecided)
        return found

    def _newer_steps(self, applied: int) -> list[Step]:
        if self._log.first > applied + 1:
            return []  # what lies between is in neither
        return [step for index, step in self._log.steps_after(applied) if index <= self._log.commit]

    def _compacted(self, database: FileVersions, applied: int) -> Followed:
        """Return what the log has of the time before the database's compaction."""
        steps = [step for index, step in self._log.steps if index <= applied]
        if not steps or database.compact_revision <= 0:
            return Followed()
        is_whole = self._log.is_whole
        followed = follow(
            steps,
            KeyStates({}, knows_all=is_whole),
            begin=1 if is_whole else None,
            end=database.revision if self._log.last >= applied else None,
            stored=lambda: _stored(database, database.revision - len(steps)),
        )
        end = bisect_right(followed.changes, database.compact_revision, key=attrgetter("revision"))
        del followed.changes[end:]
        return followed

    def changes(self) -> Iterator[KeyVersion]:
        """Yield every change since the compaction that is known, the newest first."""
        yield from self._versions(self._newer)
        if self._database is not None:
            yield from self._database.changes()
        yield from self._versions(self._past)

    def _versions(self, followed: Followed) -> Iterator[KeyVersion]:
        return (self._version(change) for change in reversed(followed.changes) if change.is_certain)

    def live(self) -> Iterator[tuple[bytes, memoryview]]:
        """Yield each key that is alive with its record (`KeyVersion.parse`), the one that was written last first."""
        seen = set()
        for change in reversed(self._newer.changes):
            if change.key not in seen:
                seen.add(change.key)
                if change.life is not None:
                    yield change.key, memoryview(_record(self._version(change), change.life))
        if self._database is not None:
            yield from (pair for pair in self._database.live() if pair[0] not in seen)

    def keys(self) -> Iterator[bytes]:
        """Yield the keys that are alive."""
        return (key for key, _ in self.live())

    def at(self, wanted: Mapping[bytes, int]) -> dict[bytes, KeyVersion]:
        """Return each of these keys as it was at a revision of its own; what was not alive then, or is not known, is left out.

        Raises RevisionUnavailable where that is before everything that is known.
        """
        if (earliest := min(wanted.values(), default=self.compact_revision)) < self.compact_revision:
            raise RevisionUnavailable(
                f"revision {earliest} has been compacted; the oldest available revision is {self.compact_revision}",
                next_step=hint(
                    "Look for an older snapshot that contains the revision:", ShellCommand("etcd-dr snapshot list")
                ),
                context={"reason": "compacted", "revision": earliest, "compact_revision": self.compact_revision},
            )
        found: dict[bytes, KeyVersion] = {}
        asked: dict[bytes, int] = {}
        for key, revision in wanted.items():
            change = _last(self._by_key[0].get(key, ()), revision)
            if change is None:
                asked[key] = revision
            elif change.life is not None:
                found[key] = self._version(change)
        if self._database is None or not asked:
            return found
        oldest = self._database.compact_revision
        newest = self._database.revision
        stored = self._database.at({key: min(max(revision, oldest), newest) for key, revision in asked.items()})
        for key, revision in asked.items():
            if key in stored and stored[key].revision <= revision:
                found[key] = stored[key]
            elif revision < oldest:
                change = _last(self._by_key[1].get(key, ()), revision)
                if change is not None and change.life is not None:
                    found[key] = self._version(change)
        return found

    @cached_property
    def _by_key(self) -> tuple[dict[bytes, list[KeyChange]], dict[bytes, list[KeyChange]]]:
        """The changes after the database and before its compaction, by key."""
        found: tuple[dict[bytes, list[KeyChange]], dict[bytes, list[KeyChange]]] = ({}, {})
        for by_key, followed in zip(found, (self._newer, self._past), strict=True):
            for change in followed.changes:
                by_key.setdefault(change.key, []).append(change)
        return found

    def _version(self, change: KeyChange) -> KeyVersion:
        life = change.life
        if life is None:
            return KeyVersion(change.key, change.revision, None)
        created, version = (0 if each == UNKNOWN else each for each in (life.created, life.version))
        return KeyVersion(change.key, change.revision, self._value(change.key, life.put), created, version)

    def _value(self, key: bytes, put: Put) -> bytes | None:
        if put.place != _IN_DATABASE or self._database is None:
            return self._log.value(put)
        return self._database.at({key: self._database.revision})[key].value


def _stored_lives(database: FileVersions, steps: Sequence[Step]) -> dict[bytes, Life | None]:
    """Return the keys of the database that newer requests depend on."""
    if not steps:
        return {}
    singles = [each for step in steps for each in singles_of(step)]
    keys = {key for step in steps for key in keys_of(step)}
    keys |= {each.key for step in steps if isinstance(step, Txn) for each in step.conditions}
    leases = {each.lease for each in singles if isinstance(each, Revoke)}
    ranges = [(each.key, each.end) for each in singles if isinstance(each, Delete) and each.end]
    found: dict[bytes, Life | None] = {}
    for key, record in database.live():
        if not leases and not ranges and len(found) == len(keys):
            break
        if key in keys or leases or any(key >= begin and (end == b"\0" or key < end) for begin, end in ranges):
            said = message_of(record)
            numbers = said.integers
            value = said.texts.get(5, b"")
            lease = signed(numbers.get(6, 0))
            put = Put(key, _IN_DATABASE, len(value), hash(value), lease)
            if key in keys or ranges or lease in leases:
                found[key] = Life(numbers.get(3, 0), numbers.get(2, 0), numbers.get(4, 0), lease, put)
    return found


def _last(changes: list[KeyChange] | tuple[()], revision: int) -> KeyChange | None:
    """Return the last change up to a revision."""
    place = bisect_right(changes, revision, key=attrgetter("revision"))
    return changes[place - 1] if place else None


def _stored(database: FileVersions, since: int) -> Stored:
    """Return the revisions of the newest records, by key and value; what was written twice alike tells nothing."""
    found: dict[tuple[bytes, int], int] = {}
    live = (KeyVersion.parse(record) for _, record in database.live())
    for version in (*database.changes(), *takewhile(lambda each: each.revision > since, live)):
        if version.value is not None:
            name = (version.key, hash(version.value))
            found[name] = version.revision if found.get(name) in (None, version.revision) else 0
    return {name: revision for name, revision in found.items() if revision}


def _record(version: KeyVersion, life: Life) -> bytes:
    """Return a version as etcd stores it: a mvccpb.KeyValue."""
    numbers = ((2, version.create_revision), (3, version.revision), (4, version.version))
    written = encoded_field(1, version.key) + b"".join(encoded_field(*each) for each in numbers if each[1])
    return written + encoded_field(5, version.value or b"") + (encoded_field(6, life.lease) if life.lease else b"")


@dataclass(frozen=True, slots=True)
class MemberFiles:
    """Where a member keeps its data; what is not there is None."""

    path: Path
    database: Path | None
    wal: Path | None


def find_data_directory(path: Path, *, wal: Path | None = None) -> MemberFiles | None:
    """Return what a directory holds of a member; None: it is another file, or not there.

    It may also be the directory `member`, `snap` or `wal` in it, or the database in `snap`. `wal` is where the log is kept
    apart (etcd's --wal-dir). Raises FileUnreadable, UnsupportedFormat for any other directory.
    """
    with _readable(path):
        is_directory = _is_directory(path)
        if is_directory:
            members = [path / "member", path, *([path.parent] if path.name in ("snap", "wal") else [])]
        else:
            members = [path.parent.parent] if (path.parent.name, path.name) == ("snap", "db") else []
        for member in members:
            database = member / "snap" / "db"
            log = wal if wal is not None and _is_directory(member / "snap") else member / "wal"
            has_database = _is_directory(database.parent) and database in database.parent.iterdir()
            has_log = _is_directory(log) and bool(_log_files(log))
            if has_log or (has_database and is_directory):
                return MemberFiles(path, database if has_database else None, log if has_log else None)
    if not is_directory:
        return None
    raise UnsupportedFormat(
        "the directory is not an etcd data directory, because it contains neither member/snap/db nor member/wal",
        subject=str(path),
        next_step="Specify etcd's --data-dir, such as /var/lib/etcd, or a database file.",
    )


def _is_directory(path: Path) -> bool:
    """Whether there is such a directory. Raises PermissionError where that may not be known: Path.is_dir says no."""
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False


@contextmanager
def open_data_directory(
    found: MemberFiles, *, scratch: ScratchSpace, tell: Callable[[str], None], context: Context
) -> Iterator[OpenDatabase]:
    """Lend all that a member's data directory has. `tell` gets notes for a person.

    Raises FileUnreadable, LocalStorageFull, SnapshotDamaged where neither the database nor the log can be read.
    """
    name = str(found.path)

    def tell_undecided(number: int) -> None:
        tell(f"{name}: skipped {count(number, 'WAL write')} that etcd may have rejected")

    with ExitStack() as opened:
        problem = "the database is missing"
        versions: FileVersions | None = None
        applied = 0
        taken_at = datetime.fromtimestamp(0, UTC)
        if found.database is not None:
            with _readable(found.path):
                taken_at = _changed_at(found.database)
                rest = opened.enter_context(database_at_rest(found.database, scratch=scratch, context=context))
            try:
                versions, applied = _open_database(rest.path, opened, context)
            except SnapshotDamaged as error:
                problem = error.message if rest.is_still else _TOO_BUSY
        log = MemberLog()
        opened.callback(gc.unfreeze)
        with _uncollected():
            if found.wal is not None:
                with _readable(found.path):
                    taken_at = max(taken_at, *map(_changed_at, _log_files(found.wal)))
                    log = opened.enter_context(open_log(found.wal, stop=context.raise_if_cancelled))
            if versions is None and not log.first:
                raise SnapshotDamaged(
                    f"{problem}, and there is no readable WAL",
                    subject=name,
                    next_step=hint(
                        "Use another member's data directory, or choose a snapshot:",
                        ShellCommand("etcd-dr snapshot list"),
                    ),
                )
            both = LogVersions(log, versions, applied=applied, on_undecided=tell_undecided)
        for note in _notes(found, log, both, problem="" if versions is not None else problem, applied=applied):
            tell(f"{name}: {note}")
        yield OpenDatabase(both, name, taken_at)


def _notes(found: MemberFiles, log: MemberLog, both: LogVersions, *, problem: str, applied: int) -> Iterator[str]:
    if problem:
        yield f"{problem}; showing only the data in the WAL"
        if not both.is_exact:
            yield ("revision numbers are in the correct order, but differ from the original etcd revisions")
    elif found.wal is None:
        yield "no WAL found; if etcd uses a separate --wal-dir, set ETCD_WAL_DIR to that directory"
    elif log.first - 1 > applied > 0:
        yield "entries are missing between the end of the database and the start of the WAL"
    if log.problems:
        yield f"the WAL is damaged, so only the entries after the damage are used: {'; '.join(log.problems)}"


def _open_database(path: Path, opened: ExitStack, context: Context) -> tuple[FileVersions, int]:
    """Return the versions in a database, and the index of the last entry that it has. Raises SnapshotDamaged."""
    try:
        with path.open("rb") as file:
            peeked = peek(lambda offset, size: os.pread(file.fileno(), size, offset))
    except NothingWritten as error:
        raise SnapshotDamaged("the database is empty") from error
    except PeekFailed as error:
        raise SnapshotDamaged(f"the database is damaged: {error}") from error
    examination = boltdb.examine(path, live_keys=False, stop=context.raise_if_cancelled)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        raise SnapshotDamaged(
            f"the database is damaged: {first.code} at {first.where}" if first else "the database is damaged"
        )
    # Where it does not say which entries it has, none may be carried out twice.
    applied = sys.maxsize if peeked.consistent_index is None and peeked.revision > 1 else peeked.consistent_index or 0
    return opened.enter_context(boltdb.open_versions(path)), applied


@dataclass(frozen=True, slots=True)
class DatabaseAtRest:
    """A database that nothing writes to. `is_still`: etcd did not write to it while it was copied, either."""

    path: Path
    is_still: bool = True


@contextmanager
def database_at_rest(path: Path, *, scratch: ScratchSpace, context: Context) -> Iterator[DatabaseAtRest]:
    """Lend a database itself where it is at rest, or a copy that was made between two transactions.

    Of a member that writes all the time the last copy is lent, whatever it is: it is examined in any case.
    """
    if context.clock.now() - _changed_at(path) > _QUIET:
        yield DatabaseAtRest(path)
        return
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        tries = max(_FEWEST_COPIES, min(_MOST_COPIES, _MOST_COPIED_BYTES // max(size, 1)))
        for number in range(1, tries + 1):
            with scratch.create(expected_bytes=size) as copy:
                before = os.pread(file.fileno(), _META_BYTES, 0)
                for offset in range(0, size, _CHUNK_BYTES):
                    context.raise_if_cancelled()
                    copy.append(os.pread(file.fileno(), min(_CHUNK_BYTES, size - offset), offset))
                is_still = os.pread(file.fileno(), _META_BYTES, 0) == before
                if is_still or number == tries:
                    yield DatabaseAtRest(copy.path, is_still)
                    return


def _changed_at(path: Path) -> datetime:
    return datetime.fromtimestamp(path.stat().st_mtime, UTC)


@contextmanager
def _readable(path: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise FileUnreadable(
            "cannot read the path: permission denied",
            subject=str(path),
            next_step="The data directory is owned by the etcd user or by root. Run the same command with sudo.",
        ) from error
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the path: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step=hint(
                "Check that the path exists and that you have permission to read it:",
                ShellCommand(f"ls -l {shlex.quote(str(path))}"),
            ),
        ) from error
