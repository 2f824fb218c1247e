"""Finds the routes to a member's newest state. A route is an intact database and the entries that continue it."""

from __future__ import annotations

import mmap
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, count, islice
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.all_versions import iter_records_backwards
from etcd_dr.boltdb.peek import peek, records_backwards
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.boltdb.transactions import Transaction, append_missing_pages, list_transactions, select_transaction
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabasePeek, DatabaseStatus, Examination
from etcd_dr.domain.members.member_records import SNAPSHOT_NAME
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.cluster_records import LoggedCluster
from etcd_dr.domain.wal_replay.commitment import committed_index, majority_index
from etcd_dr.domain.wal_replay.logged_writes import LoggedWrites
from etcd_dr.domain.wal_replay.raft_log import EntryId, LogLayout, RaftEntry, RaftLog, WalSection
from etcd_dr.domain.wal_replay.result import BaseState
from etcd_dr.domain.wal_replay.screening import Screening, screen
from etcd_dr.domain.write_ahead_log import WalBytes, WalUnreadable, is_first_wal
from etcd_dr.errors import Cancelled, EtcdDrError, FileUnreadable, NodeFault
from etcd_dr.ports.context import Context
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.wal_replay.inputs import MemberFileAccess, OtherEvidence, StoredBase

_MAX_STORED_BASES = 3
_READ_ERRORS = (NodeFault, FileUnreadable)


@dataclass(frozen=True, slots=True)
class Base:
    """An intact state of a database. `path` and `status` are None for the empty database."""

    kind: BaseState
    path: Path | None = None
    status: DatabaseStatus | None = None
    transaction: Transaction | None = None
    snapshot_id: str = ""
    repaired_values: int = 0
    snapshot_values: int = 0

    @property
    def index(self) -> int:
        return (self.status.consistent_index or 0) if self.status is not None else 0

    @property
    def revision(self) -> int:
        return self.status.current_revision if self.status is not None else INITIAL_REVISION

    @property
    def has_exact_index(self) -> bool:
        """etcd 3.4, which stores no term, can have leases and alarms from after its index (mvcc/kvstore_txn.go, End)."""
        return self.status is None or self.status.term is not None

    def select(self) -> Path | None:
        """Return the file in this state. Both transactions share one file, so call this method before each use."""
        if self.path is not None and self.transaction is not None:
            select_transaction(self.path, self.transaction)
        return self.path

    def cluster_records(self) -> LoggedCluster:
        if self.status is None:
            return LoggedCluster()
        members = {member.id: member for member in self.status.stored_members().corrected}
        return LoggedCluster(members, set(self.status.removed_member_ids), self.status.cluster_version)


@dataclass(frozen=True, slots=True, eq=False)
class Route:
    """A base and the entries to replay on it. `section` is None if the WAL does not continue the base.

    `writes` has the requests up to the base's applied index, with which `screening` has compared the base.
    """

    base: Base
    writes: LoggedWrites
    screening: Screening
    section: WalSection | None
    last_index: int


class RouteFinder:
    """Reads a member's files on demand.

    Attributes:
        damage: Why the last transaction of the member's database is unusable, or an empty string.
        copy_error: Why the database cannot be read.
    """

    def __init__(self, source: MemberFileAccess, evidence: OtherEvidence, directory: Path, context: Context) -> None:
        self._source = source
        self._evidence = evidence
        self._directory = directory
        self._context = context
        self._log = RaftLog(source.file_names, self._read_wal)
        raft_snapshots = filter(None, map(SNAPSHOT_NAME.fullmatch, source.file_names))
        self._applied = [EntryId(int(name[1], 16), int(name[2], 16)) for name in raft_snapshots]
        self._is_padded = False
        self._download_numbers = count(1)
        self.damage = "" if source.copy_database is not None else "the database is missing"
        self.copy_error: EtcdDrError | None = None

    # The member's database

    @cached_property
    def database(self) -> Route | None:
        return self._open_transaction(BaseState.DATABASE, 0)

    @cached_property
    def previous_transaction(self) -> Route | None:
        return self._open_transaction(BaseState.PREVIOUS_TRANSACTION, 1)

    def peek_previous_transaction(self) -> DatabasePeek | None:
        return self._peek(1)

    def report_damage(self, kind: BaseState, problem: str) -> None:
        if kind is BaseState.DATABASE:
            self.damage = f"the database is damaged: {problem}"

    @property
    def _path(self) -> Path:
        return self._directory / "member.db"

    @cached_property
    def _transactions(self) -> list[Transaction]:
        if self._source.copy_database is None:
            return []
        try:
            self._source.copy_database(self._path)
        except _READ_ERRORS as error:
            self.copy_error = error
            self.damage = f"cannot read the database: {error.message}"
            return []
        if not (transactions := list_transactions(self._path)):
            self.damage = "the database has no valid meta page"
        return transactions

    def _peek(self, age: int) -> DatabasePeek | None:
        if age < len(self._transactions):
            select_transaction(self._path, self._transactions[age])
            with self._path.open("rb") as file, suppress(PeekFailed):
                return peek(lambda offset, count: os.pread(file.fileno(), count, offset))
        return None

    def _open_transaction(self, kind: BaseState, age: int) -> Route | None:
        # The zeros that complete one transaction's file can be inside a value of another transaction.
        if age >= len(self._transactions) or self._is_padded:
            return None
        path = self._path
        if (header := self._peek(age)) is not None:
            self._applied.append(EntryId(header.term or 0, header.consistent_index or 0))
        if torn_end := _find_torn_end(path):
            self.report_damage(kind, torn_end)
            return None
        examination = self.examine(path)
        if [error.code for error in examination.errors] == ["file.truncated"]:  # Only free pages are missing.
            self.report_damage(kind, examination.problem)
            append_missing_pages(path)
            self._is_padded = True
            examination = self.examine(path)
        if (status := examination.intact_status) is None:
            self.report_damage(kind, examination.problem)
            return None
        if not status.consistent_index and status.current_revision == INITIAL_REVISION and self.last_index:
            self.report_damage(kind, "it is empty")
            return None
        return self.route_from(Base(kind, path, status, self._transactions[age]))

    # Bases that do not depend on the member's database

    @cached_property
    def empty(self) -> Route | None:
        route = self.route_from(Base(BaseState.EMPTY))
        return route if route is not None and route.section is not None else None

    def stored(
        self, is_wanted: Callable[[StoredBase, WalSection], bool], on_error: Callable[[str, EtcdDrError], None]
    ) -> Iterator[Route]:
        """Yield a route from each wanted snapshot that the WAL continues, newest first."""
        sections = ((snapshot, self._section_at(snapshot.applied_index)) for snapshot in self._evidence.snapshots)
        wanted = (snapshot for snapshot, section in sections if section is not None and is_wanted(snapshot, section))
        for snapshot in islice(wanted, _MAX_STORED_BASES):
            path = self._directory / f"stored-{next(self._download_numbers)}.db"
            route = None
            try:
                snapshot.download(path)
                if (status := self.examine(path).intact_status) is not None:
                    route = self.route_from(Base(BaseState.SNAPSHOT, path, status, snapshot_id=snapshot.id))
            except Cancelled:
                raise
            except EtcdDrError as error:
                on_error(f"cannot read snapshot {snapshot.id}, which the WAL may continue", error)
            is_continued = route is not None and (
                snapshot.is_same_history or route.screening.has_shared_write or route.base.revision == INITIAL_REVISION
            )
            if route is not None and route.section is not None and is_continued:
                yield route
            path.unlink(missing_ok=True)

    @contextmanager
    def nearest_snapshot(self, index: int) -> Iterator[tuple[str, Path] | None]:
        """Yield the ID and the file of the last snapshot up to an index, or None if there is no readable one."""
        snapshots = self._evidence.snapshots
        snapshot = next((s for s in snapshots if s.applied_index <= index), next(iter(snapshots), None))
        path = self._directory / f"stored-{next(self._download_numbers)}.db"
        is_intact = False
        try:
            if snapshot is not None:
                snapshot.download(path)
                is_intact = self.examine(path).intact_status is not None
        except Cancelled:
            raise
        except EtcdDrError:
            pass  # Zeros alone are no sign of damage, so the database is kept.
        yield (snapshot.id, path) if snapshot is not None and is_intact else None
        path.unlink(missing_ok=True)

    # The entries of a route

    def route_from(self, base: Base) -> Route | None:
        """Return the entries to replay on a base, or None if the base lacks a revision."""
        sections = self._layout.sections
        writes = LoggedWrites(
            chain.from_iterable(self._log.entries(section, after=0, up_to=base.index) for section in sections)
        )
        if not base.has_exact_index:
            later = (self._log.entries(section, after=base.index, up_to=section.last_index) for section in sections)
            writes.rules_changed_at = (
                LoggedWrites(chain.from_iterable(later)).rules_changed_at or writes.rules_changed_at
            )
        screening = Screening()
        if (path := base.select()) is not None and base.status is not None:
            screening = screen(base.status, iter_records_backwards(path), read_leases(path), writes, sections)
        if screening.missing_revision:
            self.report_damage(base.kind, f"revision {screening.missing_revision} is missing")
            return None
        # A database without an applied index cannot be continued, unless it is the empty one.
        section = self._section_at(base.index) if base.index or base.status is None else None
        last_index = base.index if section is None else max(base.index, self._replayable_index(section, base))
        return Route(base, writes, screening, section, last_index)

    def entries(self, route: Route, *, after: int, up_to: int) -> Iterator[RaftEntry]:
        return iter(()) if route.section is None else self._log.entries(route.section, after=after, up_to=up_to)

    def pending_entries(self, route: Route) -> Iterator[RaftEntry]:
        return self.entries(route, after=route.base.index, up_to=route.last_index)

    def all_entries(self, *, up_to: int) -> Iterator[RaftEntry]:
        for section in self._layout.sections:
            yield from self._log.entries(section, after=0, up_to=up_to)

    @property
    def last_index(self) -> int:
        return self._layout.last_index

    def position(self, *, applied_index: int) -> WalPosition:
        wal = self._log.position(applied_index=applied_index)
        known_index = max([applied_index, *(entry.index for entry in self._applied)])
        if wal.problem or wal.last_index >= known_index:
            return wal
        return replace(
            wal, problem=f"it ends at index {wal.last_index}, but the member had applied index {known_index}"
        )

    @cached_property
    def _layout(self) -> LogLayout:
        return self._log.layout(since_index=0)

    def _section_at(self, index: int) -> WalSection | None:
        if not index and not any(map(is_first_wal, self._source.file_names)):
            return None
        return self._layout.section_at(index)

    def _replayable_index(self, section: WalSection, base: Base) -> int:
        peers = self._evidence.peers
        known = [*self._applied, *self._evidence.committed]
        committed = committed_index(section, committed=known, peers=peers.values())
        if max(committed, base.index) >= section.last_index:
            return section.last_index
        cluster = base.cluster_records()
        cluster.apply(self._log.entries(section, after=base.index, up_to=section.last_index))
        if cluster.last_conf_change_index > committed:
            return committed  # The majority is ambiguous.
        member_id = self._layout.member_id
        return max(committed, majority_index(section, member_id=member_id, voter_ids=cluster.voter_ids, peers=peers))

    # Reading files

    def examine(self, path: Path) -> Examination:
        stop = self._context.raise_if_cancelled
        return boltdb.examine(path, live_keys=False, status_hash=False, scratch=self._directory, stop=stop)

    def _read_wal(self, name: str) -> WalBytes:
        self._context.raise_if_cancelled()
        try:
            return repeat_if_dropped(lambda: _map_copy(self._source.read_wal(name), self._directory))
        except _READ_ERRORS as error:
            raise WalUnreadable(error.message) from error


def read_leases(path: Path) -> set[int]:
    return {int.from_bytes(name, signed=True) for name, _ in boltdb.iter_records(path, b"lease")}


def _find_torn_end(path: Path) -> str:
    """Return any damage on the way to the newest record, where a torn transaction usually shows without a full read."""
    with path.open("rb") as file:
        try:
            next(records_backwards(lambda offset, count: os.pread(file.fileno(), count, offset)), None)
        except PeekFailed as error:
            return str(error)
    return ""


def _map_copy(chunks: Iterable[bytes], directory: Path) -> WalBytes:
    """Map a temporary copy of a file. If the original were mapped, an I/O error would kill the process."""
    with tempfile.TemporaryFile(dir=directory) as copy:
        copy.writelines(chunks)
        copy.flush()
        return mmap.mmap(copy.fileno(), 0, access=mmap.ACCESS_READ) if copy.tell() else b""
