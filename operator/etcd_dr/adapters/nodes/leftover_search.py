"""Searches a node for etcd data that its member does not use. Nothing is changed.

One script lists a fixed set of locations, two levels deep. A few pages of a database are read only if they can affect
the advice, so the backups that a healthy cluster has made cost no further round trip. The search has its own timeout,
because a backup directory may be on a network file system that hangs.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cache

from etcd_dr.adapters.nodes.data_directory import page_reader
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.boltdb.peek import EmptyDatabase, read_outline
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.nodes.leftover_data import DatabaseOutline, LeftoverData, LeftoverSearch
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import NodeError

BACKUP_LOCATIONS = (
    "/etc/kubernetes/tmp/kubeadm-backup-etcd-*",
    "/var/lib/etcd*",
    "/var/backup*/*etcd*",  # Kubespray
    "/var/backup*/*snapshot*",
    "/var/lib/backup*/*etcd*",
    "/backup*/*etcd*",
    "/backup*/*snapshot*",
    "/opt/backup*/*etcd*",
    "/opt/etcd?backup*",
    "/opt/*.db",
    "/opt/rke/etcd-snapshots",
    "/var/lib/rancher/*/server/db/snapshots",
    "/home/core/assets/backup*",  # OpenShift
    "/home/*/*etcd*",
    "/home/*/*snapshot*.db",
    "/root/*etcd*",
    "/root/backup*",
    "/root/member*",
    "/root/*.db",
    "/tmp/etcd*.db",  # noqa: S108 - only read, and only if root owns the file
    "/tmp/snapshot*.db",  # noqa: S108
)
"""The shell patterns of the places in which installers, cron jobs and administrators usually leave etcd's data."""

_FIND_LEFTOVERS = load_script(__file__, "find_leftovers")
# The script runs under timeout(1), so that it does not outlive the search on a file system that hangs.
_RUN_BOUNDED = """\
seconds=$1 script=$2
shift 2
bounded sh -c "$script" etcd-dr "$@" || case $? in
  124|143) echo "no response within $seconds s" >&2; exit 1 ;;
  *) exit 1 ;;
esac
"""
_MAX_LISTING_SECONDS = 2
_MAX_NEAR = 4
_MAX_ELSEWHERE = 3
_MAX_READ_ATTEMPTS = 3
_MIN_FILE_BYTES = 256
_DATABASE_IN_MEMBER = "/snap/db"
_UNTRUSTED_DIRECTORIES = ("/tmp/", "/home/")  # noqa: S108 - other users could plant a file there

_ENTRY = re.compile(r"(?P<time>\d{1,11}) (?P<size>\d+) (?P<uid>\d+) (?P<device>\d+) (?P<inode>\d+) (?P<path>/.+)")
_LOCK = re.compile(r"lock .* ([0-9a-f]+):([0-9a-f]+):(\d+) ")
_BACKUP_NAME = re.compile(r"\bdb\b|snap|backup|\.bak$|etcd.", re.IGNORECASE)
_OTHER_NAME = re.compile(
    r"\.(sh|py|log|txt|md|json|ya?ml|conf|env|service|crt|key|pem|sha\d*|md5|part|wal|snap\.db)$|\.tmp\b"
    r"|^[0-9a-f]{16}-[0-9a-f]{16}\.|^etcd(ctl|utl)|kuberesources"
)
_PACKED_NAME = re.compile(r"\.(gz|tgz|zst|xz|bz2|zip|tar|age|gpg)$")


@dataclass(slots=True)
class _LeftoverListing:
    """The output of `find_leftovers.sh`, newest first. `now` is the node's time."""

    now: datetime | None = None
    near: list[LeftoverData] = field(default_factory=list)
    elsewhere: list[LeftoverData] = field(default_factory=list)


def search_leftovers(
    session: NodeSession, report: NodeReport, *, locations: Sequence[str], needs_source: bool
) -> LeftoverSearch:
    """Search the surroundings of the data directory and `locations`. A failure is recorded in the result.

    If `needs_source` is set, every database that is found is read, because the user will have to choose one.
    """
    data = report.data
    directory = report.etcd.data_dir if report.etcd is not None else ""
    known_paths: list[str] = []
    if data is not None:
        directory = data.directory
        known_paths = [f"={path}" for path in data.set_aside]

    output = bytearray()
    problem = ""
    try:
        arguments = (str(_MAX_LISTING_SECONDS), _FIND_LEFTOVERS, directory, *known_paths, *locations)
        session.run(_RUN_BOUNDED, *arguments, write=output.extend)
    except NodeError as error:
        problem = f"a location could not be listed ({error.message})"
    listing = _parse_listing(output.decode(errors="surrogateescape"), data_directory=directory)
    leftovers = _select(listing, created_at=data.created_at if data is not None else None)
    search = LeftoverSearch(leftovers, problem=problem, was_attempted=True)
    if listing.now is None:
        return search
    return _with_outlines(search, session, data, needs_source=needs_source, now=listing.now)


def _parse_listing(output: str, *, data_directory: str) -> _LeftoverListing:
    listing = _LeftoverListing()
    group = listing.near
    excluded_files: set[tuple[int, ...]] = set()  # The files that are in use or already listed, by device and inode.
    for line in output.split("\n")[:-1]:
        name, _, value = line.partition(" ")
        if name == "now" and value.isdigit():
            listing.now = datetime.fromtimestamp(int(value), tz=UTC)
        elif name == "current":
            excluded_files.add(tuple(map(int, value.split())))
        elif lock := _LOCK.match(line):
            excluded_files.add((os.makedev(int(lock[1], 16), int(lock[2], 16)), int(lock[3])))
        elif name == "elsewhere":
            group = listing.elsewhere
        elif entry := _ENTRY.fullmatch(line):
            file_id = (int(entry["device"]), int(entry["inode"]))
            is_planted = group is listing.elsewhere and _may_be_planted(entry["path"], uid=int(entry["uid"]))
            if file_id not in excluded_files and not is_planted and (leftover := _parse_entry(entry, data_directory)):
                excluded_files.add(file_id)
                group.append(leftover)
    return listing


def _may_be_planted(path: str, *, uid: int) -> bool:
    return uid != 0 and path.startswith(_UNTRUSTED_DIRECTORIES)


def _parse_entry(entry: re.Match[str], data_directory: str) -> LeftoverData | None:
    path = entry["path"]
    size_bytes = int(entry["size"])
    directory, name = posixpath.split(path)
    has_backup_name = directory == data_directory or bool(_BACKUP_NAME.search(name) or _PACKED_NAME.search(name))
    if not path.isprintable() or not has_backup_name or _OTHER_NAME.search(name):
        return None
    is_directory = path.endswith(_DATABASE_IN_MEMBER)
    if size_bytes < _MIN_FILE_BYTES and not is_directory:
        return None
    written_at = datetime.fromtimestamp(int(entry["time"]), tz=UTC)
    return LeftoverData(path.removesuffix(_DATABASE_IN_MEMBER), size_bytes, written_at, is_directory=is_directory)


def _select(listing: _LeftoverListing, *, created_at: datetime | None) -> tuple[LeftoverData, ...]:
    """Return the newest entries of each group, and its newest entry from before the current data was created.

    A cron job continues to back up a cluster that was bootstrapped empty, so the newest backups may all be useless.
    """
    paths = {leftover.path for leftover in listing.elsewhere}
    # Next to its snapshot, Kubespray keeps the output of `etcdctl backup`, which has no keys.
    elsewhere = [
        leftover
        for leftover in listing.elsewhere
        if not (leftover.is_directory and f"{posixpath.dirname(leftover.path)}/snapshot.db" in paths)
    ]
    near = sorted(listing.near, key=lambda leftover: (leftover.is_from_recovery, not leftover.is_directory))
    selected: list[LeftoverData] = []
    for group, limit in ((near, _MAX_NEAR), (elsewhere, _MAX_ELSEWHERE)):
        earlier = [leftover for leftover in group if created_at is not None and leftover.predates(created_at)]
        selected += [*earlier[:1], *group[:limit]]
    return tuple(dict.fromkeys(selected))


def _with_outlines(
    search: LeftoverSearch, session: NodeSession, data: DataState | None, *, needs_source: bool, now: datetime
) -> LeftoverSearch:
    """Read the databases that can affect the advice, and drop those that turn out to have no etcd data."""
    leftovers = list(search.leftovers)
    current = None
    created_at = data.created_at if data is not None else None
    wanted = [item for item in leftovers if needs_source or item.may_have_been_replaced(created_at, now=now)]
    try:
        if wanted and data is not None and data.database_bytes is not None and not needs_source:
            current = _read_current(f"{data.directory}/{MEMBER_DATABASE_PATH}", session)
        if current is None or not current.was_restored:
            for leftover in wanted:
                leftovers[leftovers.index(leftover)] = _with_outline(leftover, session)
    except NodeError as error:
        search = replace(search, problem=search.problem or f"a database could not be read ({error.message})")
    return replace(search, leftovers=tuple(filter(_may_have_data, leftovers)), current=current)


def _read_current(path: str, session: NodeSession) -> DatabaseOutline | None:
    for _ in range(_MAX_READ_ATTEMPTS):  # A running etcd may reuse a page before it is read.
        with suppress(PeekFailed):
            return _read_outline(path, session)
    return None


def _with_outline(leftover: LeftoverData, session: NodeSession) -> LeftoverData:
    if not leftover.is_directory and _PACKED_NAME.search(leftover.path):
        return leftover
    path = leftover.path + _DATABASE_IN_MEMBER if leftover.is_directory else leftover.path
    try:
        return replace(leftover, outline=_read_outline(path, session))
    except PeekFailed as error:
        return replace(leftover, damage=str(error))


def _read_outline(path: str, session: NodeSession) -> DatabaseOutline:
    try:
        return read_outline(cache(page_reader(path, session)))
    except EmptyDatabase:
        return DatabaseOutline(INITIAL_REVISION)


def _may_have_data(leftover: LeftoverData) -> bool:
    if leftover.damage:
        return leftover.is_directory  # Its WAL may replace the database.
    return leftover.outline is None or not leftover.outline.is_empty
