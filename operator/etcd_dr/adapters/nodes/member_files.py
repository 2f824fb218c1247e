"""Reads the on-disk state that a member will load the next time it starts.

The member may be running, so its files are neither modified nor locked. Three sources are read:

1. The database's metadata buckets, page by page. bbolt never overwrites a page that the latest meta page references, so
   the result is consistent if no new meta page was written during the read. If etcd commits continuously, the result is
   also accepted when two reads return the same data, because these buckets change only a few times a year.
2. The newest readable raft snapshot, which is the snapshot that etcd would load.
3. The WAL entries after that snapshot. A WAL file is transferred only if it contains a byte pattern that indicates a v2
   API request, which usually avoids reading hundreds of megabytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from typing import TypeVar

from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.boltdb import single_pages
from etcd_dr.boltdb.peek import peek_records
from etcd_dr.boltdb.single_pages import PeekFailed, ReadAt
from etcd_dr.boltdb.transactions import previous_transaction_reader
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.database import DatabasePeek
from etcd_dr.domain.members.member_records import (
    DATABASE,
    LOG,
    RAFT_SNAPSHOT,
    SNAPSHOT_NAME,
    V2_MARKERS,
    MemberRecords,
    RaftSnapshot,
    RaftSnapshotUnreadable,
    V2Request,
    current_v2_keys,
    read_raft_snapshot,
    v2_requests,
    wal_files_after,
)
from etcd_dr.domain.wal_replay.cluster_records import LoggedCluster
from etcd_dr.domain.wal_replay.raft_log import RaftLog
from etcd_dr.domain.write_ahead_log import (
    WAL_HEAD_BYTES,
    WalUnreadable,
    is_first_wal,
    parse_wal_file,
    read_wal_identity,
    read_written_wal,
)
from etcd_dr.errors import Cancelled, EtcdDrError, NodeFault
from etcd_dr.ports.control_plane import MemberFiles

_MAX_SNAPSHOT_BYTES = 32 << 20
_MAX_REQUEST_BYTES = 256 << 10
"""The expected maximum size of a v2 API request.

If a request is larger, the entire WAL file that contains it is read.
"""
_MAX_REQUESTS = 5
_MAX_PEEK_ATTEMPTS = 12
T = TypeVar("T")
_BLOCK_BYTES = 1024
_CHUNK_BLOCKS = (16, 240)
"""The sizes of successive reads from a WAL file, in 64 KiB blocks.

The first read is small because the newest WAL file may be mostly empty. The last size is used for all remaining reads.
"""
# Prints `snap NAME` for each raft snapshot and `wal NAME` for each WAL file. Arguments: SNAP_DIR WAL_DIR.
_LIST = """\
ls -- "$1" "$2" > /dev/null
for file in "$1"/*.snap; do if [ -f "$file" ]; then printf 'snap %s\\n' "${file##*/}"; fi; done
for file in "$2"/*.wal; do if [ -f "$file" ]; then printf 'wal %s\\n' "${file##*/}"; fi; done
"""
# Prints `OFFSET FILE` for the last marker in each matching file. The offset is empty if grep cannot report it.
# Arguments: MARKERS (one per line) FILE...
#
# Without `-z`, grep would treat the zero-filled remainder of a WAL file as a single 64 MB line.
_FIND_MARKERS = """\
marks=$1
shift
found=$(grep -l -a -z -F -e "$marks" -- "$@") || [ $? = 1 ]
printf '%s' "${found:+$found
}" | while IFS= read -r file; do
  last=$(grep -a -b -o -z -F -e "$marks" -- "$file" 2>/dev/null | tr '\\000' '\\n' | tail -n 1)
  printf '%s %s\\n' "${last%%:*}" "$file"
done
"""
# Prints a database page, followed by the file header unless the page is at offset 0.
# Arguments: FILE FIRST_BLOCK BLOCK_COUNT HEADER_BLOCK_COUNT.
_READ_PAGE = """\
dd if="$1" bs=1024 skip="$2" count="$3" 2>/dev/null
if [ "$2" != 0 ]; then dd if="$1" bs=1024 count="$4" 2>/dev/null; fi
"""
# Arguments: FILE FIRST_BLOCK BLOCK_COUNT.
_READ_CHUNK = f"""\
if [ ! -e "$1" ]; then exit {scripts.EXIT_NOT_FOUND}; fi
dd if="$1" bs=65536 skip="$2" count="$3" 2>/dev/null
"""


def read_member_records(files: MemberFiles, *, member_id: int | None, reads_log: bool = True) -> MemberRecords:
    """Read a member's database metadata, its raft snapshot and the v2 API requests in its WAL.

    If `member_id` is None, the ID is read from the WAL. Read errors are recorded in the result instead of being raised.
    Raises Cancelled if the operation is cancelled.
    """
    errors: dict[str, str] = {}
    if member_id is None and files.logs:
        head = partial(files.read, min(files.logs), limit_bytes=WAL_HEAD_BYTES)
        member_id = _try_read(lambda: read_wal_identity(head()).member_id, LOG, {})
    database = _try_read(files.database, DATABASE, errors)
    snapshot = _try_read(lambda: _newest_snapshot(files), RAFT_SNAPSHOT, errors)
    requests: tuple[V2Request, ...] | None = None
    if not reads_log:
        errors[LOG] = "the WAL was not read (not required for this check)"
    elif not files.logs:
        errors[LOG] = "no WAL files were found in the expected location"
    elif RAFT_SNAPSHOT in errors:
        errors[LOG] = "cannot read the WAL because the raft snapshot is unreadable"
    else:
        requests = _try_read(
            lambda: _find_v2_requests(files, after_index=snapshot.index if snapshot else 0), LOG, errors
        )
    return MemberRecords(member_id, database, snapshot, requests or (), errors)


def read_member_list(files: MemberFiles) -> Sequence[Member]:
    """Return the members that the database lists. If it is damaged, its previous transaction or the WAL is used."""
    for previous_transaction in (False, True):
        with suppress(PeekFailed):
            if members := files.database(previous_transaction=previous_transaction).members:
                return members
    cluster = LoggedCluster()
    log = RaftLog(filter(is_first_wal, files.logs), files.read)
    if (section := log.layout(since_index=0).section_at(0)) is not None:
        cluster.apply(log.entries(section, after=0, up_to=section.commit_index))
    return list(cluster.members.values())


def read_v2_keys(files: MemberFiles) -> set[str]:
    """Return the keys of the v2 API. Raises NodeError if they cannot be determined."""
    try:
        snapshot = _newest_snapshot(files)
        after_index = snapshot.index if snapshot else 0
        marker_offsets = files.find_v2_markers(wal_files_after(files.logs, after_index))
        requests = (
            request
            for name, offset in marker_offsets.items()
            for request in _read_v2_requests(offset, files, name, after_index=after_index)
        )
        return current_v2_keys(snapshot, requests)
    except (RaftSnapshotUnreadable, WalUnreadable) as error:
        raise NodeFault(f"cannot read the v2 store: {error}") from error


def _try_read(read: Callable[[], T], source: str, errors: dict[str, str]) -> T | None:
    try:
        return read()
    except Cancelled:
        raise
    except EtcdDrError as error:
        errors[source] = error.message
    except (PeekFailed, RaftSnapshotUnreadable, WalUnreadable) as error:
        errors[source] = str(error)
    return None


def _newest_snapshot(files: MemberFiles) -> RaftSnapshot | None:
    """Return the newest readable raft snapshot, as etcd does (snap/snapshotter.go, loadMatching).

    Raises SnapshotUnreadable if snapshots exist but none is readable.
    """
    failure: RaftSnapshotUnreadable | None = None
    for name in sorted(filter(SNAPSHOT_NAME.fullmatch, files.snapshots), reverse=True):
        try:
            return read_raft_snapshot(files.read(name, limit_bytes=_MAX_SNAPSHOT_BYTES))
        except RaftSnapshotUnreadable as error:
            failure = failure or error
    if failure is not None:
        raise failure
    return None


def _find_v2_requests(files: MemberFiles, *, after_index: int) -> tuple[V2Request, ...]:
    """Return a sample of the v2 API requests in the WAL.

    User writes are listed first, followed by `QGET` requests from health probes.
    """
    requests: list[V2Request] = []
    marker_offsets = files.find_v2_markers(wal_files_after(files.logs, after_index))
    for name, last_marker_offset in reversed(list(marker_offsets.items())):
        requests = [*_read_v2_requests(last_marker_offset, files, name, after_index=after_index), *requests]
        if not all(request.is_internal for request in requests):
            break
    return tuple(sorted(requests, key=lambda request: (request.is_internal, request.method == "QGET"))[:_MAX_REQUESTS])


def _read_v2_requests(
    last_marker_offset: int | None, files: MemberFiles, name: str, *, after_index: int
) -> Iterator[V2Request]:
    """Return the v2 API requests in a WAL file.

    `last_marker_offset` is the approximate position of the last request, if known. When possible, reading stops shortly
    after that position, because the single v2 request that etcd 3.5 writes at startup may be followed by 60 MB of other
    entries.
    """
    if last_marker_offset is not None:
        raw = files.read(name, limit_bytes=last_marker_offset + _MAX_REQUEST_BYTES)
        log = parse_wal_file(raw)
        if max((end for _, _, end in log.entries), default=0) > last_marker_offset:
            return v2_requests(raw, log, after_index=after_index)
    raw = files.read(name)
    return v2_requests(raw, parse_wal_file(raw), after_index=after_index)


def peek_live_database(read_at: ReadAt) -> DatabasePeek:
    """Read the metadata of a database that etcd may be modifying.

    Raises PeekFailed if repeated attempts do not produce a consistent result.
    """
    previous: DatabasePeek | None = None
    problem = PeekFailed("etcd is modifying the database too quickly for a consistent read")
    for _ in range(_MAX_PEEK_ATTEMPTS):
        try:
            current, is_consistent = peek_records(read_at)
        except PeekFailed as error:
            problem = error
            continue
        if is_consistent or current == previous:
            return current
        previous = current
    raise problem


class ShellMemberFiles:
    """Reads a member's database, raft snapshots and WAL through a node's shell.

    The constructor raises NodeError if the directories cannot be listed.
    """

    def __init__(self, session: NodeSession, snap_dir: str, wal_dir: str) -> None:
        self._session = session
        self._snap_dir = snap_dir
        self._wal_dir = wal_dir
        listing = [line.partition(" ")[::2] for line in session.output(_LIST, snap_dir, wal_dir).decode().splitlines()]
        self.snapshots: Sequence[str] = [name for kind, name in listing if kind == "snap"]
        self.logs: Sequence[str] = [name for kind, name in listing if kind == "wal"]

    def database(self, *, previous_transaction: bool = False) -> DatabasePeek:
        database = f"{self._snap_dir}/db"
        head = b""

        def read_at(offset: int, count: int) -> bytes:
            # The caller checks the header before and after reading pages. To save round trips, each page read also
            # returns the header, which the node reads after the page.
            nonlocal head
            if not offset and count <= len(head):
                return head[:count]
            first = offset // _BLOCK_BYTES
            last = -(-(offset + count) // _BLOCK_BYTES)
            output = self._session.output(
                _READ_PAGE, database, str(first), str(last - first), str(single_pages.HEAD_BYTES // _BLOCK_BYTES)
            )
            size = (last - first) * _BLOCK_BYTES
            head = output[size:]
            return output[offset - first * _BLOCK_BYTES : size][:count]

        return peek_live_database(previous_transaction_reader(read_at) if previous_transaction else read_at)

    def read(self, name: str, *, limit_bytes: int | None = None) -> bytes:
        if limit_bytes is not None:
            return self._read(scripts.READ_HEAD, name, str(limit_bytes))
        return (
            read_written_wal(self.read_chunks(name)) if name.endswith(".wal") else self._read(scripts.READ_FILE, name)
        )

    def find_v2_markers(self, names: Sequence[str]) -> Mapping[str, int | None]:
        if not names:
            return {}
        marks = b"\n".join(V2_MARKERS).decode("ascii")
        lines = self._session.output(_FIND_MARKERS, marks, *map(self._path, names)).decode().splitlines()

        offsets_by_path = {}
        for line in lines:
            offset, _, path = line.partition(" ")
            offsets_by_path[path] = int(offset) if offset.isdigit() else None
        return {name: offsets_by_path[path] for name in names if (path := self._path(name)) in offsets_by_path}

    def read_chunks(self, name: str) -> Iterator[bytes]:
        first = 0
        for count in chain(_CHUNK_BLOCKS, repeat(_CHUNK_BLOCKS[-1])):
            chunk = self._read(_READ_CHUNK, name, str(first), str(count))
            yield chunk
            if len(chunk) < count << 16:
                return
            first += count

    def _read(self, script: str, name: str, *arguments: str) -> bytes:
        result = self._session.run(script, self._path(name), *arguments)
        if result.status == scripts.EXIT_NOT_FOUND:
            raise NodeFault(
                "etcd deleted the file before it could be read",
                subject=f"{self._session.node}:{name}",
                next_step="etcd routinely deletes old files. Try again.",
            )
        return result.output

    def _path(self, name: str) -> str:
        return f"{self._wal_dir if name.endswith('.wal') else self._snap_dir}/{name}"
