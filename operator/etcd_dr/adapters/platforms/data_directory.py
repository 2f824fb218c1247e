"""A member's data directory on a node: looked at, copied off, set aside, placed, put back. The same on every platform.

- What crosses the network is checked on arrival: the last member of a streamed archive is the list of the digests of
  all files before it, and nothing is renamed into place until the node has read them back.
- A node that has fetched the snapshot itself is sent the blocks in which the built database differs from that. Their
  checksums only say what to send: the digest of the whole file is compared as for any other.
- The database of a running member changes under the reader. What a few of its pages say counts only where nothing was
  written meanwhile, as with a member that waits for a quorum.
- Files that were deleted under a running etcd, which still has them open, may be the last copy of the data: they are
  read by their names under /proc, and etcd gets its directories back, empty, because it would end without them.
- The scripts here only look, but for KEEP_ALIVE; those that move data are in scripts.py.
"""

from __future__ import annotations

import hashlib
import io
import ipaddress
import os
import secrets
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import Any

from etcd_dr.adapters.fetcher import BLOCK_BYTES, CHECKSUMS, checksum
from etcd_dr.adapters.platforms import scripts
from etcd_dr.adapters.platforms.member_files import ShellMemberFiles
from etcd_dr.adapters.platforms.scripts import IS_ABSENT
from etcd_dr.adapters.platforms.shell import Visit
from etcd_dr.adapters.programs import Completed, Feed, Write
from etcd_dr.boltdb.peek import NothingWritten, peek
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.database import DATABASE, DatabasePeek
from etcd_dr.domain.health.faults import is_below_mount_point, what_is_damaged
from etcd_dr.domain.nodes.etcd import DataState, Launch, MissingDisk
from etcd_dr.domain.nodes.report import DiskRoom, NodeReport, PathStatus
from etcd_dr.domain.write_ahead_log import WalIdentity, WalUnreadable, has_wal_entries, read_wal_identity
from etcd_dr.errors import FileUnreadable, NodeFault, NodeUnreachable

# What cannot be looked at is never taken for what is not there: a member would be called lost for good. Data that a person
# moved is found by what it holds, beside the directory and in it; a running etcd has a lock on its own.
# A WAL file that is longer than what etcd allocates is full, and etcd has begun the next one (wal/wal.go, SegmentSizeBytes and
# cut). Where that is missing and the database was written since, etcd starts, and ignores every write until its log is as
# long as it was.
LOOK = """\
d=$1 w=$2
resolved() { readlink -f -- "$1" 2>/dev/null || printf '%s\\n' "$1"; }
there() {
  if [ -e "$1" ]; then return 0; fi
  if said=$(stat -- "$1" 2>&1); then return 0; fi
  case $said in *"No such file"*|*"Not a directory"*) return 1 ;; esac
  printf '%s\\n' "$said" >&2
  exit 1
}
d=$(resolved "$d")
if [ -n "$w" ]; then w=$(resolved "$w"); else w=$d/member/wal; fi
printf 'directory=%s\\n' "$d"
while read -r device at _; do
  case $device in '#'*|'') continue ;; esac
  case $at in /?*) ;; *) continue ;; esac
  case $d/ in "${at%/}"/*) ;; *) continue ;; esac
  mounted=
  while read -r _ _ _ _ point _; do
    if [ "$point" = "${at%/}" ]; then mounted=1; fi
  done < /proc/self/mountinfo
  if [ -z "$mounted" ]; then printf 'unmounted=%s\\n' "$at"; fi
done 2>/dev/null < /etc/fstab || true
if there "$d"; then
  echo exists=1
  for part in "$d" "$d/member" "$d/member/snap" "$w"; do
    if there "$part"; then ls -- "$part" > /dev/null; fi
  done
fi
stat -c 'path=%F|%u|%g|%a|%s|%n' -- "$d" "$d/member" "$d/member/snap" "$w" "$d/member/snap/db" 2>/dev/null || true
if there "$d/member/snap/db"; then printf 'database=%s\\n' "$(stat -c %s -- "$d/member/snap/db")"; fi
last=
for file in "$w"/*.wal; do if [ -f "$file" ]; then last=$file; fi; done
if [ -n "$last" ] && [ -f "$d/member/snap/db" ] && [ "$(stat -c %s -- "$last")" -gt 64000000 ] &&
  [ $(($(stat -c %Y -- "$d/member/snap/db") - $(stat -c %Y -- "$last"))) -gt 1 ]; then
  printf 'wal=after %s\\nhead=\\n' "${last##*/}"
  w_is_cut=1
fi
for file in "$w"/*.wal; do
  if [ -z "${w_is_cut:-}" ] && [ -f "$file" ]; then
    printf 'wal=%s\\n' "${file##*/}"
    printf 'head='
    head -c 4096 -- "$file" | od -An -v -tx1 | tr -d ' \\n'
    echo
    break
  fi
done
for file in "$w"/*.wal "$d/member/snap/db"; do
  if [ -f "$file" ]; then printf 'written=%s\\n' "$(stat -c %Y -- "$file")"; fi
done
printf 'begun=%s\\n' "$(stat -c %W -- "$d/member" 2>/dev/null || true)"
for name in "$d".etcd-dr-* "$d"/member.etcd-dr-*; do
  case $name in *.partial*) continue ;; esac
  if [ -d "$name" ]; then printf 'aside=%s\\n' "$name"; fi
done
mounts=" $(cut -d ' ' -f 5 /proc/self/mountinfo | tr '\\n' ' ') "
for part in "$d/member" "$w"; do
  case $mounts in *" $part "*) printf 'fixed=%s\\n' "$part" ;; esac
done
is_unused_member() {
  if [ ! -s "$1/snap/db" ] || [ ! -d "$1/wal" ]; then return 1; fi
  case $(cat /proc/locks 2>/dev/null || true) in *":$(stat -c %i -- "$1/snap/db") "*) return 1 ;; esac
}
for name in "$d"/* "${d%/*}"/*; do
  case $name in "$d"|"$d/member"|*.etcd-dr-*) continue ;; esac
  case $mounts in *" $name "*) continue ;; esac  # what was moved is on the same disk, and another one may hang
  if is_unused_member "$name"; then printf 'aside=%s\\n' "$name"; continue; fi
  case $name in "$d"/*|"$d"[!0-9A-Za-z]*|*[!0-9A-Za-z/]"${d##*/}") ;; *) continue ;; esac
  if is_unused_member "$name/member"; then printf 'aside=%s\\n' "$name/member"; fi
done
near=$d
while [ ! -e "$near" ]; do near=$(dirname -- "$near"); done
printf 'disk=%s\\n' "$(stat -f -c '%a %S %b %d %c %T' -- "$near")"
while read -r sign address; do
  case "$sign $address" in
    '|-- '*) last=$address ;;
    '/32 host LOCAL') printf 'address=%s\\n' "$last" ;;
  esac
done 2>/dev/null < /proc/net/fib_trie || true
while read -r address _; do printf 'address6=%s\\n' "$address"; done 2>/dev/null < /proc/net/if_inet6 || true
"""

# $1 a directory, $2 what the name of a file below it looks like. Prints the name under /proc by which a running etcd
# still holds such a file open after it was deleted, and its size. In a container the directory has another name, and
# another etcd may have the same: so places on the disk are compared. The list of mounts is read at once, because lines are
# missed while pods come and go.
FIND_HELD = f"""\
on_disk() {{
  cat -- "$1" | {{
    best= disk=
    while read -r _ _ device root point _; do
      case $root$point in *\\\\*) root=$(printf %b "$root") point=$(printf %b "$point") ;; esac  # a space is \\040
      case $2/ in "${{point%/}}"/*) ;; *) continue ;; esac
      if [ ${{#point}} -ge ${{#best}} ]; then
        best=$point root=${{root%//deleted}}
        disk="$device ${{root%/}}${{2#"${{point%/}}"}}"
      fi
    done
    printf '%s\\n' "$disk"
  }}
}}
wanted=$(on_disk /proc/self/mountinfo "$(readlink -f -- "$1" || printf '%s\\n' "$1")")
for entry in /proc/[0-9]*; do
  if ! read -r name < "$entry/comm" || [ "$name" != etcd ]; then continue; fi
  for open in "$entry"/fd/*; do
    held=$(readlink -- "$open") || continue
    case $held in *' (deleted)') ;; *) continue ;; esac
    case $(on_disk "$entry/mountinfo" "${{held% (deleted)}}") in "$wanted"/$2) ;; *) continue ;; esac
    printf '%s\\n' "$open"
    stat -L -c %s -- "$open"
    exit 0
  done
done 2>/dev/null
exit {IS_ABSENT}
"""

# $1 the data directory, $2 that of the WAL where it lies apart, $3 the name under /proc of a deleted file that etcd
# holds open. etcd looks into both every 30 s, and ends where one is gone (server/etcdserver/server.go, purgeFile). So
# they are made anew, empty, where $4 says so. That fails where a container had the deleted directory itself: it sees no
# other one.
KEEP_ALIVE = f"""\
held=$(readlink -- "$3") process=${{3%/fd/*}}
owner=$(stat -c %u:%g -- "$process")
for part in "$1" "$1/member" "$1/member/snap" "${{2:-$1/member/wal}}"; do
  if [ -n "$4" ] && [ ! -d "$part" ] && mkdir -- "$part"; then chown "$owner" "$part" || true; fi
done
if [ ! -d "$process/root${{held%/*}}" ]; then exit {IS_ABSENT}; fi
"""


_READ_BYTES = 1 << 20
_SPARE_BYTES = 16 << 20
_BLOCKS_OF_A_PIECE = 64
_PEEK_BLOCK_BYTES = 1024
_LOOKS = 3
_UNUSED = DatabasePeek(revision=1, consistent_index=None, term=None)
"""Of a database without a record: neither a key, nor the member list that a member begins with."""


@dataclass(frozen=True, slots=True)
class Difference:
    """What makes a built database of a fetched snapshot: the numbers of the blocks to send, and its SHA-256 as hex."""

    blocks: Sequence[int]
    digest: str


def archive_of(source: Path, difference: Difference | None = None) -> Feed:
    """Return what pushes the directory as a tar archive that ends with the digests of its files."""

    def push(write: Write) -> None:
        # Not tarfile's stream mode ("w|"): its buffer is copied once for each piece that is added.
        with tarfile.TarFile(
            fileobj=_Sink(write), mode="w", format=tarfile.GNU_FORMAT, copybufsize=_READ_BYTES
        ) as archive:
            digests = []
            sizes = []
            for directory, names, files in os.walk(source):
                names.sort()
                where = Path(directory).relative_to(source)
                entry = tarfile.TarInfo(str(where))
                entry.type = tarfile.DIRTYPE
                entry.mode = 0o700
                archive.addfile(entry)
                for name in sorted(files):
                    if difference is not None and where / name == Path(DATABASE):
                        for number, piece in _pieces(source / DATABASE, difference.blocks):
                            archive.addfile(_file_entry(f"{scripts.PIECE}{number}", len(piece)), io.BytesIO(piece))
                        digests.append(f"{difference.digest}  ./{DATABASE}\n")
                        continue
                    with Path(directory, name).open("rb") as file:
                        size = os.fstat(file.fileno()).st_size
                        sent = _end_of_content(file, size) if name.endswith(".wal") else size
                        reader = _Digesting(file)
                        archive.addfile(_file_entry(str(where / name), sent), reader)
                    digests.append(f"{reader.digest.hexdigest()}  ./{where / name}\n")
                    if sent < size:
                        sizes.append(f"{size} ./{where / name}\n")
            for name, lines in ((scripts.SIZES, sizes), (scripts.DIGESTS, digests)):
                listed = "".join(lines).encode()
                archive.addfile(_file_entry(name, len(listed)), io.BytesIO(listed))

    return push


def _pieces(path: Path, blocks: Sequence[int]) -> Iterator[tuple[int, bytes]]:
    """Yield these blocks of a file with the number of the first, neighbours together: each costs the node a process."""
    runs = groupby(enumerate(blocks), key=lambda each: (each[1] - each[0], each[1] // _BLOCKS_OF_A_PIECE))
    with path.open("rb") as file:
        for _, run in runs:
            numbers = [number for _, number in run]
            file.seek(numbers[0] * BLOCK_BYTES)
            yield numbers[0], file.read(len(numbers) * BLOCK_BYTES)


def _summed(path: Path) -> tuple[list[bytes], str]:
    """Return the checksum of each block of a file, and the SHA-256 of all of it."""
    checksums = []
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(BLOCK_BYTES):
            checksums.append(checksum(block))
            digest.update(block)
    return checksums, digest.hexdigest()


def _end_of_content(file: io.BufferedReader, size: int) -> int:
    """Return where the zeros begin that a file ends in, in whole blocks; the file is read from its
    beginning afterwards."""
    end = size
    while end > 0:
        start = (end - 1) // _READ_BYTES * _READ_BYTES
        file.seek(start)
        if file.read(end - start) != bytes(end - start):
            break
        end = start
    file.seek(0)
    return end


def _file_entry(name: str, size: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    entry.size = size
    entry.mode = 0o600
    return entry


class _Digesting:
    """A file that is hashed as it is read."""

    def __init__(self, file: io.BufferedReader) -> None:
        self._file = file
        self.digest = hashlib.sha256()

    def read(self, size: int = -1) -> bytes:
        chunk = self._file.read(size)
        self.digest.update(chunk)
        return chunk


class _Sink(io.RawIOBase):
    """Lets tarfile write into a pipe's write function."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self._written = 0

    def tell(self) -> int:
        return self._written

    def write(self, chunk: Any) -> int:
        self._write(chunk)
        self._written += len(chunk)
        return len(chunk)


class DataDirectory:
    """The data directory of one node, for one visit.

    `wal_dir` is that of the WAL where it lies apart; `owner` (user:group) is for a directory that has no predecessor.
    """

    def __init__(self, visit: Visit, data_dir: str, wal_dir: str | None = None, *, owner: str = "") -> None:
        self._visit = visit
        self._data_dir = data_dir
        self._wal_dir = wal_dir
        self._owner = owner

    @classmethod
    def of(cls, launch: Launch, visit: Visit, *, owner: str = "") -> DataDirectory:
        return cls(visit, launch.data_dir, launch.wal_dir, owner=owner)

    def look(
        self, seen: NodeReport | None = None, *, is_running: bool, peeks: bool = True, is_hurried: bool = False
    ) -> NodeReport:
        """Return the report with what is there; `peeks`: also what a few pages of the database tell, which are read
        anyway where a disk is missing. `is_hurried`: what was not read in half of the time is left open; else that is
        an error as any other.

        Raises NodeUnreachable, NodeDenied: where it cannot be looked at, nothing is said of the data.
        """
        seen = seen or NodeReport(self._visit.node)
        try:
            output = self._run(LOOK).output.decode(errors="replace")
        except NodeFault as error:  # the disk answers with errors
            data = DataState(self._data_dir, exists=True, damage=f"cannot read the directory: {error.message}")
            return replace(seen, data=data)
        lines = [line.partition("=")[::2] for line in output.splitlines()]
        found = dict(lines)
        exists = "exists" in found
        has_wal = "wal" in found
        size = int(found["database"]) if found.get("database", "").isdigit() else None
        unreadable: list[str] = []
        identity = None
        peeked = None
        is_unused = False
        if has_wal:
            identity, problem = wal_identity(found.get("head", ""))
            if problem:
                unreadable.append(f"cannot read the WAL file {found['wal']}: {problem}")
        if size is not None and (peeks or "unmounted" in found):
            path = f"{self._data_dir}/{DATABASE}"
            try:
                visit = self._visit.share(1 / 2) if is_hurried else self._visit
                peeked, problem = _peek(path, visit, size=size, is_in_use=is_running)
            except NodeUnreachable:
                if not is_hurried:
                    raise
                peeked = None
                problem = ""
            # The first WAL file of an unused one has its ids and nothing else.
            has_entries = has_wal and (identity is None or has_wal_entries(bytes.fromhex(found["head"])))
            is_unused = peeked == _UNUSED and not has_entries
            if problem and not is_unused:
                peeked = None
                if not is_running:
                    unreadable.append(f"cannot read the database: {problem}")
        damage = what_is_damaged(has_wal=has_wal, has_database=size is not None, unreadable=unreadable)
        written = [int(value) for name, value in lines if name == "written" and value.isdigit()]
        begun = int(found["begun"]) if found.get("begun", "").isdigit() else 0  # not every file system or stat knows
        state = DataState(
            directory=found.get("directory", self._data_dir),
            exists=exists,
            has_wal=has_wal,
            database_bytes=size,
            cluster_id=identity.cluster_id if identity is not None else None,
            member_id=identity.member_id if identity is not None else None,
            peek=peeked,
            damage="" if is_unused else damage,
            set_aside=tuple(value for name, value in lines if name == "aside"),
            written_at=datetime.fromtimestamp(max(written), tz=UTC) if written else None,
            is_unused=is_unused,
            begun_at=datetime.fromtimestamp(begun, tz=UTC) if begun else None,
        )
        seen = replace(seen, addresses=frozenset(_addresses(lines)))
        if "unmounted" in found and is_below_mount_point(state):
            return replace(seen, data=None, missing_disk=MissingDisk(found["unmounted"], state.directory))
        return replace(
            seen,
            data=state,
            data_paths=tuple(path_status(value) for name, value in lines if name == "path"),
            disk=_disk(found.get("disk", "")),
            fixed=found.get("fixed", ""),
        )

    def look_at_deleted(self, data: DataState, *, keeps_alive: bool) -> DataState:
        """Return the state with what a running etcd still holds open of the part that was deleted.

        `keeps_alive`: etcd gets its directories back, empty, without which it ends.
        """
        has_database = data.database_bytes is not None
        if not has_database:
            held = self._find_held(self._data_dir, DATABASE)
        elif self._wal_dir:
            held = self._find_held(self._wal_dir, "*.wal")
        else:
            held = self._find_held(self._data_dir, "member/wal/*.wal")
        if held is None:
            return data
        path, size = held
        kept = self._run(KEEP_ALIVE, path, "keep" if keeps_alive else "")
        data = replace(data, is_held_open=True, ends_soon=kept.status == scripts.IS_ABSENT)
        if has_database:
            return data
        return replace(data, held_bytes=size, peek=_peek(path, self._visit, size=size, is_in_use=False)[0])

    def export(self, write: Write) -> None:
        """Push a tar archive of the directory, and of a WAL directory apart from it, with names from the root."""
        if self._run(scripts.EXPORT, write=write).status == scripts.IS_ABSENT:
            raise self._absent(self._data_dir)

    def read_database(self, write: Write) -> None:
        """Push the database file, and compare its digest with the one that the node computes afterwards.

        One that was deleted under a running etcd is read from what that one holds open.
        """
        digest = hashlib.sha256()

        def pass_on(chunk: bytes) -> None:
            digest.update(chunk)
            write(chunk)

        path = f"{self._data_dir}/{DATABASE}"
        done = self._visit.run(scripts.READ_WHOLE, path, write=pass_on)
        if done.status == scripts.IS_ABSENT:
            held = self._find_held(self._data_dir, DATABASE)
            if held is None:
                raise self._absent(path)
            path = held[0]
            self._visit.run(scripts.READ_WHOLE, path, write=pass_on)
        theirs = self._visit.output(scripts.DIGEST, path).decode().split(" ")[0]
        if theirs.removeprefix("\\") != digest.hexdigest():
            raise self._visit.fault(
                "the database changed while it was being read, or was corrupted in transit",
                next_step="Make sure that no etcd process is using this data directory, then run the same command "
                "again.",
                context={"path": path, "sha256_here": digest.hexdigest(), "sha256_there": theirs},
            )

    def files(self) -> ShellMemberFiles:
        """Return the member's files."""
        wal = self._wal_dir or f"{self._data_dir}/member/wal"
        return ShellMemberFiles(self._visit, f"{self._data_dir}/member/snap", wal)

    def set_aside(self) -> str | None:
        """Rename the member's part of it, and return the new name; None where there was nothing."""
        return self._run(scripts.SET_ASIDE, self._visit.recovery_id).output.decode().strip() or None

    def put_back(self) -> bool:
        """Undo what this recovery placed and set aside; say whether there was anything."""
        return bool(self._run(scripts.PUT_BACK, self._visit.recovery_id).output.strip())

    def put(self, source: Path) -> None:
        """Bring a directory that was built here into place, whole."""
        lines = self._prepare(scripts.PREPARE_PLACE, source)
        if not lines:
            return
        self._check_room(source, free=_free_bytes(lines[0]))
        arguments = (self._visit.recovery_id, self._owner, "700", secrets.token_hex(4))
        if self._visit.shell.is_here:
            self._run(scripts.COPY_HERE, *arguments, str(source.absolute()))
        else:
            self._run(scripts.RECEIVE, *arguments, feed=archive_of(source))

    def put_fetched(self, source: Path, fetching: Callable[[str], AbstractContextManager[object]]) -> int | None:
        """Do as `put`, from a snapshot that the node fetches itself. Return how many bytes of the database were sent;
        None where the data was in place already.

        `fetching` takes a directory of the node. It begins to fill it as adapters/fetcher.py does, and is left when
        that is done.
        """
        lines = self._prepare(scripts.PREPARE_FETCH, source)
        if not lines:
            return None
        with nullcontext() if "whole" in lines else fetching(lines[0]):
            ours, digest = _summed(source / DATABASE)
        theirs = self._visit.output(scripts.READ_WHOLE, f"{lines[0]}/{CHECKSUMS}").split()
        theirs += [checksum(bytes(BLOCK_BYTES))] * (len(ours) - len(theirs))  # a file that is made longer gets zeros
        blocks = [number for number, own in enumerate(ours) if own != theirs[number]]
        sizes = (str((source / DATABASE).stat().st_size), str(BLOCK_BYTES))
        arguments = (self._visit.recovery_id, self._owner, "700", secrets.token_hex(4), *sizes)
        self._run(scripts.RECEIVE, *arguments, feed=archive_of(source, Difference(blocks, digest)))
        return len(blocks) * BLOCK_BYTES

    def _prepare(self, script: str, source: Path) -> list[str]:
        """Return the lines of a script that makes way for the built directory; none where it is in place."""
        if not (source / DATABASE).is_file() or not any((source / "member" / "wal").glob("*.wal")):
            raise FileUnreadable(
                "the data directory is incomplete: the database or the WAL is missing", subject=str(source)
            )
        prepared = self._run(script, self._visit.recovery_id)
        if prepared.status == scripts.IN_THE_WAY:
            raise self._visit.fault(
                f"cannot install the data because other etcd data already exists at {prepared.output.decode().strip()}",
                next_step="Move the existing data aside first. Nothing was changed.",
            )
        return prepared.output.decode().splitlines()

    def _check_room(self, source: Path, *, free: int | None) -> None:
        needed = sum(path.stat().st_size for path in source.rglob("*") if path.is_file()) + _SPARE_BYTES
        if free is not None and free < needed:
            raise self._visit.fault(
                f"not enough disk space on the node: the data for {self._data_dir} requires {needed} bytes, but only "
                f"{free} bytes are free",
                next_step="Free disk space on the data directory's file system, then run the same command again. "
                "Old data from earlier recoveries can be deleted if you no longer need it.",
                context={"needed_bytes": needed, "free_bytes": free, "reason": "disk-full"},
            )

    def _find_held(self, directory: str, pattern: str) -> tuple[str, int] | None:
        """Return the name under /proc, and the size, of a deleted file that an etcd still has open;
        None: there is none."""
        found = self._visit.run(FIND_HELD, directory, pattern)
        if found.status == scripts.IS_ABSENT:
            return None
        path, size = found.output.decode().splitlines()[:2]
        return path, int(size)

    def _run(self, script: str, *arguments: str, write: Write | None = None, feed: Feed | None = None) -> Completed:
        places = (self._data_dir, self._wal_dir or "")
        return self._visit.run(script, *places, *arguments, write=write, feed=feed)

    def _absent(self, path: str) -> NodeFault:
        return NodeFault("the path does not exist on the node", subject=f"{self._visit.node}:{path}")


def _peek(path: str, visit: Visit, *, size: int, is_in_use: bool) -> tuple[DatabasePeek | None, str]:
    """Return what a few pages of a database tell, or why they cannot be read.

    One in motion grows, and may not be readable in one look.
    """

    def read_at(offset: int, count: int) -> bytes:
        unit = _PEEK_BLOCK_BYTES
        first = offset // unit
        last = -(-(offset + count) // unit)
        blocks = (path, str(first), str(last - first))
        raw = visit.output(scripts.READ_PART, *blocks)
        return raw[offset - first * unit :][:count]

    if size == 0:
        return _UNUSED, "the file is empty"
    problem = ""
    for _ in range(_LOOKS):
        try:
            return peek(read_at, is_in_use=is_in_use), ""
        except NothingWritten as error:
            return _UNUSED, str(error)
        except PeekFailed as error:
            problem = str(error)
        except NodeFault as error:
            return None, error.message
        except NodeUnreachable:
            if problem:  # there was no time for another look, and one was made
                break
            raise
    return None, problem


def wal_identity(head: str) -> tuple[WalIdentity | None, str]:
    """Return whose WAL it is from the head of its first file, in hexadecimal digits, or why that cannot be read."""
    try:
        return read_wal_identity(bytes.fromhex(head)), ""
    except ValueError as error:
        return None, str(error) if isinstance(error, WalUnreadable) else "the file header is unreadable"


def _addresses(lines: Sequence[tuple[str, ...]]) -> Iterator[str]:
    """Yield the node's addresses; /proc/net/if_inet6 has those of IPv6 as 32 digits."""
    for name, value in lines:
        if name == "address":
            yield value
        elif name == "address6" and len(value) == 32:
            yield str(ipaddress.IPv6Address(bytes.fromhex(value)))


def path_status(line: str) -> PathStatus:
    """Return a path from `stat -c '%F|%u|%g|%a|%s|%n'`."""
    kind, owner, group, mode, size, path = line.split("|", 5)
    return PathStatus(path, kind, int(owner), int(group), int(mode, 8), int(size))


def _disk(answer: str) -> DiskRoom | None:
    """Return the file system from `stat -f -c '%a %S %b %d %c %T'`, None where it says something else."""
    words = answer.split(maxsplit=5)
    if len(words) != 6 or not all(word.isdigit() for word in words[:5]):
        return None
    available, block, blocks, free_inodes, inodes = map(int, words[:5])
    return DiskRoom(
        free_bytes=available * block,
        total_bytes=blocks * block,
        free_inodes=free_inodes if inodes else None,
        total_inodes=inodes or None,
        filesystem=words[5],
    )


def _free_bytes(answer: str) -> int | None:
    """Return the free bytes from `stat -f -c '%a %S'`, None where it says something else."""
    parts = answer.split()
    return int(parts[0]) * int(parts[1]) if len(parts) == 2 and all(part.isdigit() for part in parts) else None
