"""The files of a member on a node, over its shell, and what its next start will go by.

Nothing is changed and no lock is taken, whether the member runs or not. Read are:

1. The small buckets of its database, page by page. bbolt writes no page again that the newest meta leads to, so they
   are of one moment where that meta is still the newest afterwards. Where etcd commits all the time, two looks that say
   the same count as well: these buckets change a few times a year.
2. The newest raft snapshot that can be read, as etcd itself takes it.
3. The log behind that, and of it only files that hold the mark of a v2 request: of most members none,
   out of hundreds of megabytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, repeat
from typing import TypeVar

from etcd_dr.adapters.platforms import scripts
from etcd_dr.adapters.platforms.shell import Visit
from etcd_dr.boltdb import single_pages
from etcd_dr.boltdb.peek import peek_records
from etcd_dr.boltdb.single_pages import PeekFailed, ReadAt
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.upgrades.member_records import (
    DATABASE,
    LOG,
    RAFT_SNAPSHOT,
    SNAPSHOT_NAME,
    V2_MARKS,
    MemberRecords,
    RaftSnapshot,
    SnapshotUnreadable,
    V2Request,
    files_behind,
    read_raft_snapshot,
    v2_requests,
)
from etcd_dr.domain.write_ahead_log import HEAD_BYTES, WalUnreadable, read_log_file, read_wal_identity, written_part
from etcd_dr.errors import Cancelled, EtcdDrError, NodeFault
from etcd_dr.ports.control_plane import MemberFiles

_LARGEST_SNAPSHOT_BYTES = 32 << 20
_LARGEST_REQUEST_BYTES = 256 << 10
"""More than requests of the v2 API have; a larger one is found as well, with all of its file."""
_MOST_REQUESTS = 5
_MOST_LOOKS = 12
T = TypeVar("T")
_BLOCK_BYTES = 1024
_PIECE_BLOCKS = (16, 240, 1024)
"""A log file is read in pieces of so many blocks of 64 KiB, the last number again and again: most of
the newest one may be empty."""
# $1 the directory of raft snapshots, $2 that of the log. Prints `snap NAME` and `wal NAME`.
_LIST = """\
ls -- "$1" "$2" > /dev/null
for file in "$1"/*.snap; do if [ -f "$file" ]; then printf 'snap %s\\n' "${file##*/}"; fi; done
for file in "$2"/*.wal; do if [ -f "$file" ]; then printf 'wal %s\\n' "${file##*/}"; fi; done
"""
# $1 the marks, one in each line; then files. Prints each that has any, behind the offset of its last one where this grep can tell that.
# A line ends with a zero byte: the rest of a log that was not written yet would be one line of 64 MB otherwise.
_FIND = """\
marks=$1
shift
found=$(grep -l -a -z -F -e "$marks" -- "$@") || [ $? = 1 ]
printf '%s' "${found:+$found
}" | while IFS= read -r file; do
  last=$(grep -a -b -o -z -F -e "$marks" -- "$file" 2>/dev/null | tr '\\000' '\\n' | tail -n 1)
  printf '%s %s\\n' "${last%%:*}" "$file"
done
"""
# $1 a file, $2 the first block of a page, $3 how many blocks it has, $4 how many its head has. The head itself is printed once.
_READ_PAGE = """\
dd if="$1" bs=1024 skip="$2" count="$3" 2>/dev/null
if [ "$2" != 0 ]; then dd if="$1" bs=1024 count="$4" 2>/dev/null; fi
"""
# $1 a file, $2 the first block of a piece, $3 how many blocks it has.
_READ_PIECE = f"""\
if [ ! -e "$1" ]; then exit {scripts.IS_ABSENT}; fi
dd if="$1" bs=65536 skip="$2" count="$3" 2>/dev/null
"""


def read_member_records(files: MemberFiles, *, member_id: int | None, reads_log: bool = True) -> MemberRecords:
    """Return what a member's files say. What could not be read is in the answer with its reason.

    `member_id` None: the log tells whose files they are. Raises Cancelled.
    """
    unread: dict[str, str] = {}
    if member_id is None and files.logs:
        head = partial(files.read, min(files.logs), limit_bytes=HEAD_BYTES)
        member_id = _tried(lambda: read_wal_identity(head()).member_id, LOG, {})
    database = _tried(files.database, DATABASE, unread)
    snapshot = _tried(lambda: _newest_snapshot(files), RAFT_SNAPSHOT, unread)
    requests: tuple[V2Request, ...] | None = None
    if not reads_log:
        unread[LOG] = "the WAL was not read (not required for this check)"
    elif not files.logs:
        unread[LOG] = "no WAL files were found in the expected location"
    elif RAFT_SNAPSHOT in unread:
        unread[LOG] = "cannot read the WAL because the raft snapshot is unreadable"
    else:
        requests = _tried(lambda: _requests(files, behind=snapshot.index if snapshot else 0), LOG, unread)
    return MemberRecords(member_id, database, snapshot, requests or (), unread)


def _tried(read: Callable[[], T], place: str, unread: dict[str, str]) -> T | None:
    try:
        return read()
    except Cancelled:
        raise
    except EtcdDrError as error:
        unread[place] = error.message
    except (PeekFailed, SnapshotUnreadable, WalUnreadable) as error:
        unread[place] = str(error)
    return None


def _newest_snapshot(files: MemberFiles) -> RaftSnapshot | None:
    """Return the newest that can be read, as etcd does (snap/snapshotter.go, loadMatching); None: there is none yet.

    Raises SnapshotUnreadable where none of several can.
    """
    failure: SnapshotUnreadable | None = None
    for name in sorted(filter(SNAPSHOT_NAME.fullmatch, files.snapshots), reverse=True):
        try:
            return read_raft_snapshot(files.read(name, limit_bytes=_LARGEST_SNAPSHOT_BYTES))
        except SnapshotUnreadable as error:
            failure = failure or error
    if failure is not None:
        raise failure
    return None


def _requests(files: MemberFiles, *, behind: int) -> tuple[V2Request, ...]:
    """Return some of the v2 requests, the newest files first: one that etcd did not make itself is enough.

    What a user wrote comes first, then health probes: `QGET`.
    """
    found: list[V2Request] = []
    marked = files.with_marks(files_behind(files.logs, behind))
    for name, last_mark in reversed(list(marked.items())):
        found = [*_requests_up_to(last_mark, files, name, behind=behind), *found]
        if not all(request.is_own for request in found):
            break
    return tuple(sorted(found, key=lambda request: (request.is_own, request.method == "QGET"))[:_MOST_REQUESTS])


def _requests_up_to(last_mark: int | None, files: MemberFiles, name: str, *, behind: int) -> Iterator[V2Request]:
    """Return the v2 requests of a file, of which no more is read than has any: etcd 3.5 makes one at
    each start, and 60 MB may follow."""
    if last_mark is not None:
        raw = files.read(name, limit_bytes=last_mark + _LARGEST_REQUEST_BYTES)
        log = read_log_file(raw)
        if max((end for _, _, end in log.entries), default=0) > last_mark:
            return v2_requests(raw, log, behind=behind)
    raw = files.read(name)
    return v2_requests(raw, read_log_file(raw), behind=behind)


def peek_beside(read_at: ReadAt) -> DatabasePeek:
    """Return what the small buckets of a database say that etcd may be writing to. Raises PeekFailed."""
    earlier: DatabasePeek | None = None
    problem = PeekFailed("etcd is modifying the database too quickly for a consistent read")
    for _ in range(_MOST_LOOKS):
        try:
            seen, is_settled = peek_records(read_at)
        except PeekFailed as error:
            problem = error
            continue
        if is_settled or seen == earlier:
            return seen
        earlier = seen
    raise problem


class ShellMemberFiles:
    """`snap_dir` has the database and the raft snapshots, `wal_dir` the log. Raises NodeError where
    they cannot be listed."""

    def __init__(self, visit: Visit, snap_dir: str, wal_dir: str) -> None:
        self._visit = visit
        self._snap_dir = snap_dir
        self._wal_dir = wal_dir
        listed = [line.partition(" ")[::2] for line in visit.output(_LIST, snap_dir, wal_dir).decode().splitlines()]
        self.snapshots: Sequence[str] = [name for kind, name in listed if kind == "snap"]
        self.logs: Sequence[str] = [name for kind, name in listed if kind == "wal"]

    def database(self) -> DatabasePeek:
        database = f"{self._snap_dir}/db"
        head = b""

        def read_at(offset: int, count: int) -> bytes:
            """The head is asked for before and behind every look at the pages: it comes with each
            page, read after it."""
            nonlocal head
            if not offset and count <= len(head):
                return head[:count]
            first = offset // _BLOCK_BYTES
            last = -(-(offset + count) // _BLOCK_BYTES)
            said = self._visit.output(
                _READ_PAGE, database, str(first), str(last - first), str(single_pages.HEAD_BYTES // _BLOCK_BYTES)
            )
            size = (last - first) * _BLOCK_BYTES
            head = said[size:]
            return said[offset - first * _BLOCK_BYTES : size][:count]

        return peek_beside(read_at)

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        if limit_bytes is not None:
            return self._read(scripts.READ_HEAD, name, str(limit_bytes))
        return written_part(self._pieces(name)) if name.endswith(".wal") else self._read(scripts.READ_WHOLE, name)

    def with_marks(self, names: Sequence[str]) -> Mapping[str, int | None]:
        if not names:
            return {}
        marks = b"\n".join(V2_MARKS).decode("ascii")
        lines = self._visit.output(_FIND, marks, *map(self._path, names)).decode().splitlines()
        last = {path: offset for offset, _, path in (line.partition(" ") for line in lines)}
        places = {name: last[path] for name in names if (path := self._path(name)) in last}
        return {name: int(offset) if offset.isdigit() else None for name, offset in places.items()}

    def _pieces(self, name: str) -> Iterator[bytes]:
        first = 0
        for count in chain(_PIECE_BLOCKS, repeat(_PIECE_BLOCKS[-1])):
            piece = self._read(_READ_PIECE, name, str(first), str(count))
            yield piece
            if len(piece) < count << 16:
                return
            first += count

    def _read(self, script: str, name: str, *arguments: str) -> bytes:
        done = self._visit.run(script, self._path(name), *arguments)
        if done.status == scripts.IS_ABSENT:
            raise NodeFault(
                "etcd deleted the file before it could be read",
                subject=f"{self._visit.node}:{name}",
                next_step="etcd routinely deletes old files. Try again.",
            )
        return done.output

    def _path(self, name: str) -> str:
        return f"{self._wal_dir if name.endswith('.wal') else self._snap_dir}/{name}"
