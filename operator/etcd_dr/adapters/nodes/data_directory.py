"""Inspects, exports, moves and restores a member's data directory on any platform.

- A running member can modify its database at any time, so page reads are discarded if the file changed during the read.
- Deleted files that etcd still has open may be the last copy of the data, so they are read through /proc. Deleted
  directories are recreated, because etcd exits if they are missing.

All scripts here are read-only except `KEEP_ALIVE`. Scripts that move data are in the `scripts` module.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.member_files import ShellMemberFiles
from etcd_dr.adapters.nodes.old_data import parse_listing, write_archive
from etcd_dr.adapters.nodes.scripts import EXIT_NOT_FOUND
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.nodes.staging import StagingArea
from etcd_dr.adapters.programs import ProgramResult, Write
from etcd_dr.boltdb.peek import EmptyDatabase, peek, records_up_to
from etcd_dr.boltdb.single_pages import PeekFailed, ReadAt
from etcd_dr.domain.database import MEMBER_DATABASE_PATH, DatabasePeek
from etcd_dr.domain.health.faults import describe_data_damage, describe_outdated_database, is_bare_mount_point
from etcd_dr.domain.nodes.disk_space import format_filesystem_id
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig, MissingDisk
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport, PathStatus
from etcd_dr.domain.wal_position import WalPosition, is_wal_name, read_wal_position
from etcd_dr.domain.write_ahead_log import WalIdentity, WalUnreadable, has_wal_entries, read_wal_identity
from etcd_dr.errors import NodeFault, NodeUnreachable

# Prints the state of a data directory as NAME=VALUE lines. Arguments: DATA_DIR WAL_DIR (empty for the default).
#
# An unreadable path is an error. Reporting it as missing could cause the member to be declared permanently lost.
# Links are resolved in both the data directory and the mount points, even if they lead into a disk that is not mounted.
# A mount point is not resolved if it is mounted under its own name, because a network file system may hang.
# Manually moved data is recognized by its contents, inside or next to the data directory. Locked databases are skipped
# because they belong to a running etcd.
#
# A WAL file that exceeds its preallocated size is full, so etcd has started the next file (wal/wal.go, SegmentSizeBytes
# and cut). If that file is missing and the database was written later, the WAL is reported as unreadable. etcd would
# start, but it would ignore all writes until the log regained its previous length.
INSPECT = """\
d=$1 w=$2
resolved() {
  path=$1 missing= links=0
  until existing=$(readlink -f -- "$path" 2>/dev/null); do
    if [ $((links += 1)) -gt 100 ]; then printf '%s\\n' "$1"; return; fi
    if target=$(readlink -- "$path" 2>/dev/null); then
      case $target in /*) path=$target ;; *) path=$(dirname -- "$path")/$target ;; esac
    else
      missing=/$(basename -- "$path")$missing path=$(dirname -- "$path")
    fi
  done
  if [ -n "$missing" ]; then existing=${existing%/}; fi
  printf '%s\\n' "$existing$missing"
}
is_mounted() {
  while read -r _ _ _ _ point _; do
    case $point in *\\\\*) point=$(printf %b "$point") ;; esac
    if [ "$point" = "$1" ]; then return 0; fi
  done < /proc/self/mountinfo
  return 1
}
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
member_dir=$(resolved "$d/member")
while read -r device at _; do
  case $device in '#'*|'') continue ;; esac
  case $at in /?*) at=$(printf %b "${at%/}") ;; *) continue ;; esac
  if is_mounted "$at"; then continue; fi
  real=$(resolved "$at")
  case $d/ in "$real"/*) ;; *) case $member_dir/ in "$real"/*) ;; *) continue ;; esac ;; esac
  if ! is_mounted "$real"; then printf 'unmounted=%s\\n' "$at"; fi
done 2>/dev/null < /etc/fstab || true
if there "$d"; then
  echo exists=1
  for part in "$d" "$d/member" "$d/member/snap" "$w"; do
    if there "$part"; then ls -- "$part" > /dev/null; fi
  done
fi
stat -c 'path=%F|%u|%g|%a|%s|%n' -- "$d" "$d/member" "$d/member/snap" "$w" "$d/member/snap/db" 2>/dev/null || true
if there "$d/member/snap/db"; then printf 'database=%s\\n' "$(stat -c %s -- "$d/member/snap/db")"; fi
for file in "$d"/member/snap/*.snap "$d"/member/snap/*.snap.db; do
  if [ -s "$file" ]; then printf 'snap=%s\\n' "${file##*/}"; fi
done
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
stat -c begun=%W -- "$d/member" "$w" 2>/dev/null || true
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
  case $mounts in *" $name "*) continue ;; esac  # moved data stays on the same disk, and other mounts may hang
  if is_unused_member "$name"; then printf 'aside=%s\\n' "$name"; continue; fi
  case $name in "$d"/*|"$d"[!0-9A-Za-z]*|*[!0-9A-Za-z/]"${d##*/}") ;; *) continue ;; esac
  if is_unused_member "$name/member"; then printf 'aside=%s\\n' "$name/member"; fi
done
near=$d
while [ ! -e "$near" ]; do near=$(dirname -- "$near"); done
printf 'disk=%s\\n' "$(stat -f -c '%a %S %b %d %c %T' -- "$near")"
printf 'device=%s\\n' "$(stat -L -c %d -- "$near" 2>/dev/null || true)"
if read -r boot 2>/dev/null < /proc/sys/kernel/random/boot_id; then printf 'boot=%s\\n' "$boot"; fi
while read -r sign address; do
  case "$sign $address" in
    '|-- '*) last=$address ;;
    '/32 host LOCAL') printf 'address=%s\\n' "$last" ;;
  esac
done 2>/dev/null < /proc/net/fib_trie || true
while read -r address _; do printf 'address6=%s\\n' "$address"; done 2>/dev/null < /proc/net/if_inet6 || true
for version in 4 6; do
  if [ "$(cat /proc/sys/net/ipv$version/ip_nonlocal_bind 2>/dev/null)" = 0 ]; then echo "strict_bind=$version"; fi
done
"""

# Prints the /proc path and the size of a deleted file that etcd still has open. Arguments: DIRECTORY FILE_PATTERN.
#
# Files are compared by device and on-disk path, because a container sees the directory under a different path, and
# another etcd may use the same path. The mount table is read in one pass, because reading it line by line skips entries
# while pods start and stop.
FIND_DELETED_OPEN_FILE = f"""\
on_disk() {{
  cat -- "$1" | {{
    best= disk=
    while read -r _ _ device root point _; do
      case $root$point in *\\\\*) root=$(printf %b "$root") point=$(printf %b "$point") ;; esac  # decode octal escapes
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
exit {EXIT_NOT_FOUND}
"""

# Recreates etcd's deleted directories if RECREATE is not empty. Arguments: DATA_DIR WAL_DIR PROC_FD_PATH RECREATE.
#
# etcd lists the snapshot and WAL directories every 30 s and exits if either is missing (server/etcdserver/server.go,
# purgeFile). The script exits with `EXIT_NOT_FOUND` if etcd still cannot see the directory, as happens when its
# container mounted the deleted directory itself.
KEEP_ALIVE = f"""\
held=$(readlink -- "$3") process=${{3%/fd/*}}
owner=$(stat -c %u:%g -- "$process")
for part in "$1" "$1/member" "$1/member/snap" "${{2:-$1/member/wal}}"; do
  if [ -n "$4" ] && [ ! -d "$part" ] && mkdir -- "$part"; then chown "$owner" "$part" || true; fi
done
if [ ! -d "$process/root${{held%/*}}" ]; then exit {EXIT_NOT_FOUND}; fi
"""


_PEEK_BLOCK_BYTES = 1024
_MAX_PEEK_ATTEMPTS = 3
_UNUSED_DATABASE = DatabasePeek(revision=1, consistent_index=None, term=None)
"""The metadata of an unused database, which contains neither keys nor the initial member list."""


class DataDirectory:
    """A member's data directory, accessed through a node session.

    `wal_dir` is set if the WAL is stored in a separate directory. Newly installed data gets the same owner as the
    directory that it replaces. If there is no such directory, `owner` (`user:group`) is used.
    """

    def __init__(self, session: NodeSession, data_dir: str, wal_dir: str | None = None, *, owner: str = "") -> None:
        self._session = session
        self._data_dir = data_dir
        self._wal_dir = wal_dir
        self._owner = owner

    @classmethod
    def from_launch(cls, launch: LaunchConfig, session: NodeSession, *, owner: str = "") -> DataDirectory:
        return cls(session, launch.data_dir, launch.wal_dir, owner=owner)

    def inspect(
        self,
        report: NodeReport | None = None,
        *,
        is_running: bool,
        reads_pages: bool = True,
        is_best_effort: bool = False,
    ) -> NodeReport:
        """Inspect the data directory, and return a copy of `report` with the results.

        Database metadata is also read if `reads_pages` is true or the data disk is not mounted. With `is_best_effort`,
        this read is limited to half of the remaining session timeout and is skipped if it takes longer.

        Raises NodeUnreachable or NodeDenied if the directory cannot be inspected.
        """
        report = report or NodeReport(self._session.node, addresses=None)
        try:
            output = self._run(INSPECT).output.decode(errors="replace")
        except NodeFault as error:  # for example, a disk I/O error
            data = DataState(
                self._data_dir,
                exists=True,
                damage=f"cannot read the directory: {error.message}",
                cluster_id=None,
                member_id=None,
                created_at=None,
            )
            return replace(report, data=data)

        lines = [line.partition("=")[::2] for line in output.splitlines()]
        fields = dict(lines)
        exists = "exists" in fields
        has_wal = "wal" in fields
        size = int(fields["database"]) if fields.get("database", "").isdigit() else None

        unreadable: list[str] = []
        identity = None
        database_peek = None
        is_unused = False
        if has_wal:
            identity, problem = parse_wal_identity(fields.get("head", ""))
            if problem:
                unreadable.append(f"cannot read the WAL file {fields['wal']}: {problem}")
        if size is not None and (reads_pages or "unmounted" in fields):
            path = f"{self._data_dir}/{MEMBER_DATABASE_PATH}"
            try:
                session = self._session.with_time_fraction(1 / 2) if is_best_effort else self._session
                database_peek, problem = _peek_database(path, session, size=size, is_in_use=is_running)
            except NodeUnreachable:
                if not is_best_effort:
                    raise
                database_peek = None
                problem = ""
            # The first WAL file of an unused member contains only the cluster and member IDs.
            has_entries = has_wal and (identity is None or has_wal_entries(bytes.fromhex(fields["head"])))
            is_unused = database_peek == _UNUSED_DATABASE and not has_entries
            if problem and not is_unused:
                database_peek = None
                if not is_running:
                    unreadable.append(f"cannot read the database: {problem}")

        raft_snapshots = [value for name, value in lines if name == "snap"]
        if (
            has_wal
            and database_peek is not None
            and (problem := describe_outdated_database(database_peek, raft_snapshots))
        ):
            unreadable.append(problem)
        damage = describe_data_damage(has_wal=has_wal, has_database=size is not None, unreadable=unreadable)
        modification_times = [int(value) for name, value in lines if name == "written" and value.isdigit()]
        # Some file systems and `stat` implementations do not report a creation time.
        creation_time = max((int(value) for name, value in lines if name == "begun" and value.isdigit()), default=0)
        state = DataState(
            directory=fields.get("directory", self._data_dir),
            exists=exists,
            has_wal=has_wal,
            database_bytes=size,
            cluster_id=identity.cluster_id if identity is not None else None,
            member_id=identity.member_id if identity is not None else None,
            peek=database_peek,
            damage="" if is_unused else damage,
            set_aside=tuple(value for name, value in lines if name == "aside"),
            written_at=datetime.fromtimestamp(max(modification_times), tz=UTC) if modification_times else None,
            is_unused=is_unused,
            created_at=datetime.fromtimestamp(creation_time, tz=UTC) if creation_time else None,
        )
        # A sandbox may hide the routing table, in which case the addresses are unknown.
        versions = (int(value) for name, value in lines if name == "strict_bind" and "address" in fields)
        addresses = frozenset(_parse_addresses(lines)) or None
        report = replace(report, addresses=addresses, checked_ip_versions=frozenset(versions))
        if "unmounted" in fields and is_bare_mount_point(state):
            return replace(report, data=None, missing_disk=MissingDisk(fields["unmounted"], state.directory))
        return replace(
            report,
            data=state,
            data_paths=tuple(parse_path_status(value) for name, value in lines if name == "path"),
            disk=_parse_disk_space(fields),
            blocking_mount_point=fields.get("fixed", ""),
        )

    def inspect_deleted_files(self, data: DataState, *, keeps_alive: bool) -> DataState:
        """Return `data` updated with the deleted files that a running etcd still has open.

        If `keeps_alive` is true, the deleted directories are recreated so that etcd does not exit.
        """
        has_database = data.database_bytes is not None
        if not has_database:
            open_file = self._find_deleted_open_file(self._data_dir, MEMBER_DATABASE_PATH)
        elif self._wal_dir:
            open_file = self._find_deleted_open_file(self._wal_dir, "*.wal")
        else:
            open_file = self._find_deleted_open_file(self._data_dir, "member/wal/*.wal")
        if open_file is None:
            return data
        path, size = open_file
        result = self._run(KEEP_ALIVE, path, "keep" if keeps_alive else "")
        data = replace(data, has_deleted_open_files=True, will_exit_soon=result.status == scripts.EXIT_NOT_FOUND)
        if has_database:
            return data
        return replace(
            data, deleted_database_bytes=size, peek=_peek_database(path, self._session, size=size, is_in_use=False)[0]
        )

    def export(self, write: Write) -> None:
        """Stream a tar archive of the data and WAL directories, with paths relative to the file system root."""
        if self._run(scripts.EXPORT, write=write).status == scripts.EXIT_NOT_FOUND:
            raise self._missing_path_error(self._data_dir)

    def export_old_data(self, write: Write) -> None:
        """Stream a tar archive of the data that was moved aside, in the layout of `export`."""
        listing = self._run(scripts.LIST_OLD_DATA, self._session.recovery_id).output
        write_archive(parse_listing(listing, self._session), self._session, write)

    def read_database(self, write: Write) -> None:
        """Stream the database file, then verify its digest against the file on the node.

        If the file was deleted while etcd is running, it is read through etcd's open file descriptor.
        """
        digest = hashlib.sha256()

        def hash_and_write(chunk: bytes) -> None:
            digest.update(chunk)
            write(chunk)

        path = f"{self._data_dir}/{MEMBER_DATABASE_PATH}"
        result = self._session.run(scripts.READ_FILE, path, write=hash_and_write)
        if result.status == scripts.EXIT_NOT_FOUND:
            open_file = self._find_deleted_open_file(self._data_dir, MEMBER_DATABASE_PATH)
            if open_file is None:
                raise self._missing_path_error(path)
            path = open_file[0]
            self._session.run(scripts.READ_FILE, path, write=hash_and_write)
        remote_digest = self._session.output(scripts.DIGEST, path).decode().split(" ")[0]
        if remote_digest.removeprefix("\\") != digest.hexdigest():
            raise self._session.fault(
                "the database changed while it was being read, or was corrupted in transit",
                next_step="Make sure that no etcd process is using this data directory, then run the same command "
                "again.",
                context={"path": path, "sha256_here": digest.hexdigest(), "sha256_there": remote_digest},
            )

    def read_records(self, revisions: Collection[int]) -> Mapping[bytes, bytes]:
        """Return the last few records at or before each revision. Raises NodeFault if they cannot be read."""
        read_at = page_reader(f"{self._data_dir}/{MEMBER_DATABASE_PATH}", self._session)
        problem = ""
        for _ in range(_MAX_PEEK_ATTEMPTS):  # A running etcd may reuse a page before it is read.
            try:
                return records_up_to(read_at, revisions)
            except PeekFailed as error:
                problem = str(error)
        raise self._session.fault(f"cannot read the database: {problem}")

    def read_wal_position(self, *, applied_index: int) -> WalPosition:
        files = self.files()
        newest = max(filter(is_wal_name, files.logs), default=None)
        if newest is None:
            raise self._session.fault("no WAL file was found")
        return read_wal_position(newest, files.read(newest), applied_index=applied_index)

    def files(self) -> ShellMemberFiles:
        wal = self._wal_dir or f"{self._data_dir}/member/wal"
        return ShellMemberFiles(self._session, f"{self._data_dir}/member/snap", wal)

    def set_aside(self) -> str | None:
        """Move the member's data aside and return its new path, or None if there was nothing to move."""
        return self._run(scripts.SET_ASIDE, self._session.recovery_id).output.decode().strip() or None

    def revert(self) -> bool:
        """Restore the directory to its state before this recovery, and return whether anything changed."""
        return bool(self._run(scripts.REVERT_DATA, self._session.recovery_id).output.strip())

    def staging(self) -> StagingArea:
        return StagingArea(self._session, self._data_dir, self._wal_dir or "", self._owner)

    def _find_deleted_open_file(self, directory: str, pattern: str) -> tuple[str, int] | None:
        result = self._session.run(FIND_DELETED_OPEN_FILE, directory, pattern)
        if result.status == scripts.EXIT_NOT_FOUND:
            return None
        path, size = result.output.decode().splitlines()[:2]
        return path, int(size)

    def _run(self, script: str, *arguments: str, write: Write | None = None) -> ProgramResult:
        directories = (self._data_dir, self._wal_dir or "")
        return self._session.run(script, *directories, *arguments, write=write)

    def _missing_path_error(self, path: str) -> NodeFault:
        return NodeFault("the path does not exist on the node", subject=f"{self._session.node}:{path}")


def page_reader(path: str, session: NodeSession) -> ReadAt:
    def read_at(offset: int, count: int) -> bytes:
        unit = _PEEK_BLOCK_BYTES
        first = offset // unit
        last = -(-(offset + count) // unit)
        blocks = (path, str(first), str(last - first))
        raw = session.output(scripts.READ_PART, *blocks)
        return raw[offset - first * unit :][:count]

    return read_at


def _peek_database(path: str, session: NodeSession, *, size: int, is_in_use: bool) -> tuple[DatabasePeek | None, str]:
    """Read the database's metadata, and return a (metadata, error message) pair.

    The error message is empty on success. A failed read is retried, because etcd may be modifying the file.
    """

    read_at = page_reader(path, session)
    if size == 0:
        return _UNUSED_DATABASE, "the file is empty"
    problem = ""
    for _ in range(_MAX_PEEK_ATTEMPTS):
        try:
            return peek(read_at, is_in_use=is_in_use), ""
        except EmptyDatabase as error:
            return _UNUSED_DATABASE, str(error)
        except PeekFailed as error:
            problem = str(error)
        except NodeFault as error:
            return None, error.message
        except NodeUnreachable:
            if problem:  # the retry timed out, so report the earlier failure
                break
            raise
    return None, problem


def parse_wal_identity(head: str) -> tuple[WalIdentity | None, str]:
    try:
        return read_wal_identity(bytes.fromhex(head)), ""
    except ValueError as error:
        return None, str(error) if isinstance(error, WalUnreadable) else "the file header is unreadable"


def _parse_addresses(lines: Sequence[tuple[str, ...]]) -> Iterator[str]:
    """Yield the node's IP addresses. /proc/net/if_inet6 lists IPv6 addresses as 32 hex digits."""
    for name, value in lines:
        if name == "address":
            yield value
        elif name == "address6" and len(value) == 32:
            yield str(ipaddress.IPv6Address(bytes.fromhex(value)))


def parse_path_status(line: str) -> PathStatus:
    """Parse a line printed by `stat -c '%F|%u|%g|%a|%s|%n'`."""
    kind, owner, group, mode, size, path = line.split("|", 5)
    return PathStatus(path, kind, int(owner), int(group), int(mode, 8), int(size))


def _parse_disk_space(fields: Mapping[str, str]) -> DiskSpace | None:
    words = fields.get("disk", "").split(maxsplit=5)
    if len(words) != 6 or not all(word.isdigit() for word in words[:5]):
        return None
    available, block, blocks, free_inodes, inodes = map(int, words[:5])
    return DiskSpace(
        free_bytes=available * block,
        total_bytes=blocks * block,
        free_inodes=free_inodes if inodes else None,
        total_inodes=inodes or None,
        filesystem=words[5],
        filesystem_id=format_filesystem_id(fields.get("boot", ""), fields.get("device", "")),
    )
