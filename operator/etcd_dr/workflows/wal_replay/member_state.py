"""Builds the newest complete state from a member's files, in a scratch directory. The files are only read.

1. Find a base: an intact database that the WAL continues. The candidates are the last transaction of the member's
   database, its previous transaction, an empty database, and a stored snapshot, in that order.
2. Decide how far the WAL may be replayed (`domain/wal_replay/commitment.py`).
3. Let etcd replay those entries.
4. Verify the result like a snapshot, and compare its newest records with the WAL.

If the WAL cannot be replayed, the result is the member's intact database, if it has one.
"""

from __future__ import annotations

import errno
import mmap
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.all_versions import iter_all_versions
from etcd_dr.boltdb.peek import peek, records_backwards
from etcd_dr.boltdb.single_pages import PeekFailed
from etcd_dr.boltdb.transactions import (
    Transaction,
    append_missing_pages,
    list_transactions,
    select_transaction,
    truncate_after_pages,
)
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabaseStatus, Examination
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.member_records import SNAPSHOT_NAME
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.cluster_records import LoggedCluster, is_data_request
from etcd_dr.domain.wal_replay.commitment import committed_index, majority_index
from etcd_dr.domain.wal_replay.log_match import (
    COMPARED_BYTES,
    COMPARED_ENTRIES,
    COMPARED_RECORDS,
    ComparedRecord,
    LogMatch,
    match_log,
)
from etcd_dr.domain.wal_replay.raft_log import EntryId, RaftLog, WalSection
from etcd_dr.domain.wal_replay.result import BaseState, WalReplay
from etcd_dr.domain.write_ahead_log import WalBytes, WalUnreadable, is_first_wal
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    FileUnreadable,
    LocalStorageFull,
    NodeFault,
    SnapshotDamaged,
    ToolFailed,
    ToolMissing,
)
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.programs import LogReplayer
from etcd_dr.workflows.reconnect import repeat_if_dropped

_MAX_STORED_BASES = 3
_REPLAY_MARGIN_BYTES = 140_000_000
"""The space for the two WAL files that the temporary member preallocates."""
_KEEPS_LAST_DELETION = EtcdVersion(3, 5, 16)
"""Since this version, a compaction keeps a tombstone at the compacted revision."""
_DISK_FULL_HINT = "Free up disk space. To use another directory for temporary files, set scratch_dir or TMPDIR."
_READ_ERRORS = (NodeFault, FileUnreadable)


class ReplayDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def replayer(self) -> LogReplayer: ...


@dataclass(frozen=True, slots=True)
class MemberFileAccess:
    """Access to a member's files. A NodeFault or FileUnreadable from a callback marks only that file as unreadable.

    Attributes:
        copy_database: Writes `snap/db` to a new file. It is None if the member has no database.
        file_names: The names of the `.wal` and `.snap` files.
        read_wal: Yields a complete WAL file in chunks, including any data after a block of zeros.
        version: The member's etcd version. By default, it is read from the files.
    """

    copy_database: Callable[[Path], object] | None
    file_names: Sequence[str]
    read_wal: Callable[[str], Iterable[bytes]]
    version: EtcdVersion | None = None


@dataclass(frozen=True, slots=True)
class StoredBase:
    """A stored snapshot that the WAL may continue. `download` writes it to a new file.

    Unless `is_same_history` is true, the WAL must contain the snapshot's last write to show that it continues it.
    """

    id: str
    applied_index: int
    download: Callable[[Path], object]
    is_same_history: bool = False


@dataclass(frozen=True, slots=True)
class OtherEvidence:
    """The information that is not in the member's own files.

    Attributes:
        peers: The WAL positions of the other members of the same cluster, by member ID.
        committed: Entries that are known to be committed.
        snapshots: The snapshots to try if the member's database is unusable, newest first.
    """

    peers: Mapping[int, WalPosition] = field(default_factory=dict)
    committed: Sequence[EntryId] = ()
    snapshots: Sequence[StoredBase] = ()


@dataclass(frozen=True, slots=True)
class MemberState:
    """`path` is a verified database without a trailing checksum, or None if `replay` has no status."""

    replay: WalReplay
    path: Path | None = None


def build_member_state(
    source: MemberFileAccess, evidence: OtherEvidence, *, directory: Path, dependencies: ReplayDependencies
) -> MemberState:
    """Build the member's newest state in an empty directory, which needs space for two copies of the database.

    Damage is reported in the result. Raises the error of `copy_database` if no state can be built without that file.
    """
    try:
        return _StateBuilder(source, evidence, directory, dependencies).build()
    except WalUnreadable as error:
        raise FileUnreadable(f"cannot read the WAL: {error}", next_step="Run the command again.") from error
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise LocalStorageFull(f"not enough disk space in {directory.parent}", next_step=_DISK_FULL_HINT) from error


@dataclass(frozen=True, slots=True)
class _Base:
    """An intact state of a database. `path` and `status` are None for the empty database."""

    kind: BaseState
    path: Path | None = None
    status: DatabaseStatus | None = None
    transaction: Transaction | None = None
    snapshot_id: str = ""

    @property
    def index(self) -> int:
        return (self.status.consistent_index or 0) if self.status is not None else 0

    @property
    def revision(self) -> int:
        return self.status.current_revision if self.status is not None else INITIAL_REVISION

    def cluster_records(self) -> LoggedCluster:
        if self.status is None:
            return LoggedCluster()
        members = {member.id: member for member in self.status.stored_members().corrected}
        return LoggedCluster(members, set(self.status.removed_member_ids), self.status.cluster_version)


@dataclass(frozen=True, slots=True)
class _Route:
    """A base and the entries to replay on it. `section` is None if the WAL does not continue the base."""

    base: _Base
    match: LogMatch
    section: WalSection | None
    last_index: int

    @property
    def rank(self) -> tuple[bool, int, bool, int]:
        """A sort key. If the log has writes that a base may lack, an older base is safer, because it replays them."""
        is_doubtful = self.match.has_unexplained_writes
        return not self.match.conflict, self.last_index, not is_doubtful, self.base.index * (-1 if is_doubtful else 1)


class _StateBuilder:
    def __init__(
        self, source: MemberFileAccess, evidence: OtherEvidence, directory: Path, dependencies: ReplayDependencies
    ) -> None:
        self._source = source
        self._evidence = evidence
        self._directory = directory
        self._context = dependencies.context
        self._replayer = dependencies.replayer
        self._log = RaftLog(source.file_names, self._read_wal)
        raft_snapshots = filter(None, map(SNAPSHOT_NAME.fullmatch, source.file_names))
        self._applied = [EntryId(int(name[1], 16), int(name[2], 16)) for name in raft_snapshots]
        self._damage = "" if source.copy_database is not None else "the database is missing"
        self._copy_error: EtcdDrError | None = None
        self._obstacles: list[str] = []
        self._can_be_retried = False
        self._is_padded = False

    def build(self) -> MemberState:
        routes = self._find_own_routes()
        routes += self._find_stored_route(routes)
        for route in sorted(routes, key=lambda route: route.rank, reverse=True):
            if route.section is None or not self._has_requests(route.section, route):
                break
            try:
                return self._describe(route, *self._replay(route.section, route))
            except (LocalStorageFull, SnapshotDamaged, ToolFailed, ToolMissing) as error:
                self._obstacles.append(hint(f"the replay failed: {error.message}", error.next_step))
                self._can_be_retried |= not isinstance(error, SnapshotDamaged)
                shutil.rmtree(self._directory / "replay", ignore_errors=True)
        return self._without_replay(routes)

    # Finding a base

    def _find_own_routes(self) -> list[_Route]:
        routes = []
        for base in self._own_bases():
            if (route := self._find_route(base)) is not None:
                routes.append(route)
                if not route.match.conflict and not route.match.has_unexplained_writes:
                    break
        return routes

    def _own_bases(self) -> Iterator[_Base]:
        path = self._copy_database()
        transactions = list_transactions(path) if path is not None else []
        if path is not None and not transactions:
            self._damage = "the database has no valid meta page"
        kinds = (BaseState.DATABASE, BaseState.PREVIOUS_TRANSACTION)
        for kind, transaction in zip(kinds, transactions, strict=False):
            # The zeros that complete one transaction's file can be inside a value of another transaction.
            if path is not None and not self._is_padded and (base := self._open_transaction(kind, path, transaction)):
                yield base
        yield _Base(BaseState.EMPTY)

    def _copy_database(self) -> Path | None:
        if self._source.copy_database is None:
            return None
        path = self._directory / "member.db"
        try:
            self._source.copy_database(path)
        except _READ_ERRORS as error:
            self._copy_error = error
            self._damage = f"cannot read the database: {error.message}"
            return None
        return path

    def _open_transaction(self, kind: BaseState, path: Path, transaction: Transaction) -> _Base | None:
        select_transaction(path, transaction)
        with path.open("rb") as file, suppress(PeekFailed):
            header = peek(lambda offset, count: os.pread(file.fileno(), count, offset))
            self._applied.append(EntryId(header.term or 0, header.consistent_index or 0))
        if torn_end := _find_torn_end(path):
            self._report_damage(kind, torn_end)
            return None
        examination = self._examine(path)
        if [error.code for error in examination.errors] == ["file.truncated"]:  # Only free pages are missing.
            self._report_damage(kind, examination.problem)
            append_missing_pages(path)
            self._is_padded = True
            examination = self._examine(path)
        if (status := examination.intact_status) is None:
            self._report_damage(kind, examination.problem)
            return None
        is_unused = not status.consistent_index and status.current_revision == INITIAL_REVISION
        if is_unused and self._log.layout().last_index:
            self._report_damage(kind, "it is empty")
            return None
        return _Base(kind, path, status, transaction)

    def _find_stored_route(self, own_routes: Sequence[_Route]) -> list[_Route]:
        """Return a route from a stored snapshot, if one leads further than the member's own database."""
        reached = max((route.last_index for route in own_routes if not route.match.conflict), default=0)
        layout = self._log.layout()
        if not layout.sections or layout.sections[-1].start_index <= reached > 0:
            return []
        stored = (base for base in self._evidence.snapshots if reached < base.applied_index <= layout.last_index)
        covered = (base for base in stored if self._section_at(base.applied_index) is not None)
        for snapshot in islice(covered, _MAX_STORED_BASES):
            path = self._directory / "stored.db"
            path.unlink(missing_ok=True)
            try:
                snapshot.download(path)
            except Cancelled:
                raise
            except EtcdDrError as error:
                self._obstacles.append(f"cannot read snapshot {snapshot.id}, which the WAL may continue: {error}")
                self._can_be_retried |= not isinstance(error, SnapshotDamaged)
                continue
            status = self._examine(path).intact_status
            route = self._find_route(_Base(BaseState.SNAPSHOT, path, status, None, snapshot.id)) if status else None
            if route is None:
                continue
            if snapshot.is_same_history or route.match.has_shared_write or route.base.revision == INITIAL_REVISION:
                return [route]
        return []

    def _find_route(self, base: _Base) -> _Route | None:
        """Return the entries to replay on a base, or None if the base is unusable."""
        # A database without an applied index cannot be continued, unless it is the empty one.
        section = self._section_at(base.index) if base.index or base.status is None else None
        match = self._match(base, section)
        if match.damage:
            self._report_damage(base.kind, match.damage)
            return None
        if section is not None and not match.conflict:
            return _Route(base, match, section, max(base.index, self._replayable_index(section, base)))
        if base.kind is BaseState.DATABASE or (base.kind is BaseState.PREVIOUS_TRANSACTION and not match.conflict):
            return _Route(base, match, None, base.index)
        return None

    def _section_at(self, index: int) -> WalSection | None:
        if not index and not any(map(is_first_wal, self._source.file_names)):
            return None
        return self._log.layout(since_index=self._compared_after(index)).section_at(index)

    def _compared_after(self, index: int) -> int:
        return self._log.index_before(index, count=COMPARED_ENTRIES, size_bytes=COMPARED_BYTES)

    def _match(self, base: _Base, section: WalSection | None) -> LogMatch:
        if base.path is None or base.status is None:
            return LogMatch()
        records = list(map(ComparedRecord.of, islice(iter_all_versions(base.path), COMPARED_RECORDS)))
        after = self._compared_after(base.index)
        compared = partial(self._log.entries, after=after, up_to=base.index)
        sections = self._log.layout(since_index=after).sections
        version = self._source.version or EtcdVersion.parse(base.status.cluster_version or "")
        return match_log(
            base.status,
            records,
            compared(section) if section is not None else (),
            earlier_entries=chain.from_iterable(compared(other) for other in sections if other != section),
            keeps_last_deletion=version is not None and version >= _KEEPS_LAST_DELETION,
        )

    def _replayable_index(self, section: WalSection, base: _Base) -> int:
        peers = self._evidence.peers
        known = [*self._applied, *self._evidence.committed]
        committed = committed_index(section, committed=known, peers=peers.values())
        if max(committed, base.index) >= section.last_index:
            return section.last_index
        cluster = base.cluster_records()
        cluster.apply(self._log.entries(section, after=base.index, up_to=section.last_index))
        if cluster.last_conf_change_index > committed:
            return committed  # The majority is ambiguous.
        member_id = self._log.layout().member_id
        return max(committed, majority_index(section, member_id=member_id, voter_ids=cluster.voter_ids, peers=peers))

    # Building the result

    def _has_requests(self, section: WalSection, route: _Route) -> bool:
        return any(map(is_data_request, self._log.entries(section, after=route.base.index, up_to=route.last_index)))

    def _replay(self, section: WalSection, route: _Route) -> tuple[Path, DatabaseStatus]:
        base = route.base
        self._require_disk_space(base)
        cluster = base.cluster_records()
        cluster.apply(self._log.entries(section, after=base.index, up_to=route.last_index))
        entries = self._log.entries(section, after=base.index, up_to=route.last_index)
        with self._context.phase("replaying the WAL"):
            path = self._replayer.replay(
                self._select(base),
                (entry.data for entry in entries if is_data_request(entry)),
                directory=self._directory / "replay",
                server=self._source.version or EtcdVersion.parse(cluster.version or ""),
                cancellation=self._context.cancellation,
            )
        applied = EntryId(section.term_at(route.last_index) or 0, route.last_index)
        _write_cluster_records(path, cluster, applied)

        examination = self._examine(path)
        status, problem = examination.intact_status, examination.problem
        if status is not None:
            match = self._match(_Base(base.kind, path, status), section)
            problem = match.damage or match.conflict
        if status is None or problem:
            raise SnapshotDamaged(f"its result fails the verification: {problem}")
        if status.current_revision == INITIAL_REVISION and base.status is None:
            raise SnapshotDamaged("the readable part of the WAL has no keys")
        return path, status

    def _require_disk_space(self, base: _Base) -> None:
        """Fail before the disk is full, because a running etcd may share it."""
        needed_bytes = (base.status.total_size_bytes if base.status is not None else 0) + _REPLAY_MARGIN_BYTES
        if shutil.disk_usage(self._directory).free < needed_bytes:
            raise LocalStorageFull(
                f"not enough disk space in {self._directory.parent} ({needed_bytes / 1e6:,.0f} MB required)",
                next_step=_DISK_FULL_HINT,
            )

    def _without_replay(self, routes: Sequence[_Route]) -> MemberState:
        # After a failed replay, a snapshot alone is no more than a restore would give.
        bases = (route for route in routes if route.base.kind is not BaseState.SNAPSHOT or not self._obstacles)
        usable = [route for route in bases if route.base.status is not None]
        route = max(usable, key=lambda route: (not route.match.conflict, route.base.index), default=None)
        if route is not None and route.base.status is not None and (path := self._select(route.base)) is not None:
            return self._describe(route, path, route.base.status)
        if self._copy_error is not None:
            raise self._copy_error
        wal = self._position(applied_index=0)
        unconnected = ", and cannot be shown to continue any stored snapshot" if self._evidence.snapshots else ""
        incomplete = f"the WAL does not have every write since the cluster was created{unconnected}"
        obstacle = next(iter(self._obstacles), incomplete)
        return MemberState(WalReplay(wal, damage=self._damage, obstacle=obstacle, can_be_retried=self._can_be_retried))

    def _select(self, base: _Base) -> Path | None:
        if base.path is not None and base.transaction is not None:
            select_transaction(base.path, base.transaction)
        return base.path

    def _describe(self, route: _Route, path: Path, status: DatabaseStatus) -> MemberState:
        truncate_after_pages(path)
        applied_index = status.consistent_index or 0
        wal = self._position(applied_index=applied_index)
        if route.match.conflict:
            wal = replace(wal, problem=route.match.conflict)
        replay = WalReplay(
            wal=wal,
            status=status,
            applied_term=(route.section.term_at(applied_index) if route.section is not None else None) or 0,
            base=route.base.kind,
            snapshot_id=route.base.snapshot_id,
            added_revisions=status.current_revision - route.base.revision,
            damage=self._damage,
            obstacle=self._explain_remainder(route) if wal.writes_after(applied_index) else "",
            can_be_retried=self._can_be_retried,
        )
        if route.base.path is not None and route.base.path != path:
            route.base.path.unlink()
        return MemberState(replay, path)

    def _explain_remainder(self, route: _Route) -> str:
        if route.match.conflict:
            return "the WAL does not belong to the database"
        if self._obstacles:
            return self._obstacles[0]
        if route.section is None or route.section.last_index < self._log.layout().last_index:
            return f"the WAL has a gap after index {route.section.last_index if route.section else route.base.index}"
        return "the last entries are not known to be committed"

    def _position(self, *, applied_index: int) -> WalPosition:
        wal = self._log.position(applied_index=applied_index)
        known_index = max([applied_index, *(entry.index for entry in self._applied)])
        if wal.problem or wal.last_index >= known_index:
            return wal
        return replace(
            wal, problem=f"it ends at index {wal.last_index}, but the member had applied index {known_index}"
        )

    # Reading files

    def _read_wal(self, name: str) -> WalBytes:
        self._context.raise_if_cancelled()
        try:
            return repeat_if_dropped(lambda: _map_copy(self._source.read_wal(name), self._directory))
        except _READ_ERRORS as error:
            raise WalUnreadable(error.message) from error

    def _examine(self, path: Path) -> Examination:
        stop = self._context.raise_if_cancelled
        return boltdb.examine(path, live_keys=False, status_hash=False, scratch=self._directory, stop=stop)

    def _report_damage(self, kind: BaseState, problem: str) -> None:
        if kind is BaseState.DATABASE:
            self._damage = f"the database is damaged: {problem}"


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


def _write_cluster_records(path: Path, cluster: LoggedCluster, applied: EntryId) -> None:
    """Replace the temporary members and Raft state of a replayed database with those of the real cluster."""
    from etcd_dr.boltdb.extending import extend_database  # noqa: PLC0415 - loads numpy
    from etcd_dr.boltdb.records import NewRecords  # noqa: PLC0415 - loads numpy

    truncate_after_pages(path)
    meta = dict(boltdb.iter_records(path, b"meta"))
    raft_state = cluster.raft_state(applied)
    buckets = cluster.member_buckets()
    buckets[b"meta"] = {key: raft_state.get(key, value) for key, value in meta.items()}
    buckets[b"meta"][b"consistent_index"] = raft_state[b"consistent_index"]
    if cluster.version:
        buckets[b"cluster"] = dict(boltdb.iter_records(path, b"cluster")) | {
            b"clusterVersion": cluster.version.encode()
        }
    with NewRecords(path.parent) as no_records:
        extend_database(path, no_records, buckets=buckets)
