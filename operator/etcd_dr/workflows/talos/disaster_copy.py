"""Copies etcd's database from each reachable Talos node, applies the node's WAL, and keeps the most up-to-date copy.

This is the fallback for a cluster that can no longer serve a snapshot.

- Nodes are read in turn, so at most two copies are kept. If a second does not fit, the first is used.
- A replay needs temporary space for two more copies. If it is impossible, the database is used alone, with a warning.
- All WALs are compared first, because a write that a majority has logged may have been acknowledged.
- A corrupt copy is downloaded again, because a running member may have modified the file mid-transfer.
- Every database page is checked, because nodes do not report read errors.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.snapshots.best_copy import BestCopy
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS, SnapshotLimits
from etcd_dr.domain.snapshots.manifest import SourceFacts
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_replay.result import WalReplay
from etcd_dr.errors import AccessDenied, EtcdError, FileUnreadable, LocalStorageFull, NoUsableMember
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.talos import TalosFleet, TalosNode
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.talos.node_logs import NodeLogs, open_node_log
from etcd_dr.workflows.wal_replay.member_state import OtherEvidence
from etcd_dr.workflows.wal_replay.newest_database import (
    NewestDatabaseDependencies,
    describe_replay,
    open_newest_database,
)

_MAX_ATTEMPTS = 3


class DisasterCopyDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def fleet(self) -> TalosFleet: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class BestCopyDependencies(DisasterCopyDependencies, NewestDatabaseDependencies, Protocol):
    pass


@dataclass(frozen=True, slots=True)
class _NodeData:
    """A node's newest data. `replay` is None if the node's WAL was not used."""

    copy: DatabaseCopy
    path: Path | None = None
    replay: WalReplay | None = None
    is_rebuilt: bool = False


@contextmanager
def open_best_copy(addresses: Sequence[str], *, dependencies: BestCopyDependencies) -> Iterator[BestCopy]:
    """Copy the database from each node, and yield the most up-to-date copy that is intact.

    The copy is deleted when the context exits. Raises NoUsableMember if no copy is intact.
    """
    copies: list[DatabaseCopy] = []
    denials: list[AccessDenied] = []
    best: _NodeData | None = None
    logs = NodeLogs.read(addresses, dependencies=dependencies)
    with ExitStack() as best_stack:
        for address in addresses:
            dependencies.context.raise_if_cancelled()
            with ExitStack() as attempt_stack:
                try:
                    data = _read_node(address, logs, attempt_stack, dependencies)
                except (EtcdError, LocalStorageFull) as error:
                    if isinstance(error, LocalStorageFull) and best is None:
                        raise
                    if isinstance(error, AccessDenied):
                        denials.append(error)
                    copies.append(DatabaseCopy(address, problem=error.message))
                    continue
                copies.append(data.copy)
                if data.copy.is_better_than(best.copy if best else None):
                    best_stack.close()
                    best_stack.push(attempt_stack.pop_all())
                    best = data
        if best is None or best.path is None:
            if denials and len(denials) == len(copies):
                raise denials[0]
            problems = "; ".join(f"{copy.address}: {copy.problem}" for copy in copies)
            raise NoUsableMember(
                f"cannot copy an intact database from any node (tried {format_count(len(copies), 'node')}): {problems}",
                next_step=hint("Diagnose the nodes:", ShellCommand("etcd-dr doctor")),
                context={copy.address: copy.problem for copy in copies},
            )
        for copy in copies:
            dependencies.context.events.emit(
                "database.copied", node=copy.address, bytes=copy.size_bytes, reason=copy.problem or None
            )
        source = SourceFacts(kind="talos", endpoint=best.copy.address, platform="talos")
        origin = best.replay.origin if best.replay is not None else "the database"
        warnings = (*(describe_replay(best.replay) if best.replay else ()), *logs.describe_loss(best.copy, best.replay))
        yield BestCopy(best.path, best.copy, tuple(copies), source, origin, best.is_rebuilt, warnings)


def _read_node(address: str, logs: NodeLogs, stack: ExitStack, dependencies: BestCopyDependencies) -> _NodeData:
    """Return the newest data of a node. Its file is deleted when `stack` is closed."""
    download = stack.enter_context(ExitStack())
    try:
        data = _NodeData(*_copy_with_retries(address, download, dependencies))
    except EtcdError as error:
        if address not in logs.ends or isinstance(error, AccessDenied):
            raise
        data = _NodeData(DatabaseCopy(address, problem=error.message))
    if address not in logs.ends:
        return data
    evidence = OtherEvidence(peers=logs.peers_of(address))
    try:
        with open_node_log(address, dependencies=dependencies) as log:
            newest = stack.enter_context(open_newest_database(data.path, log, evidence, dependencies=dependencies))
    except (EtcdError, FileUnreadable) as error:
        logs.problems[address] = error.message
        return data
    if newest.path is None:
        problem = "; ".join(filter(None, (data.copy.problem or newest.replay.damage, newest.replay.obstacle)))
        return _NodeData(DatabaseCopy(address, data.copy.size_bytes, problem=problem.partition("\n")[0]))
    if not newest.is_rebuilt:
        return _NodeData(data.copy, data.path, newest.replay)
    download.close()
    copy = DatabaseCopy(address, newest.path.stat().st_size, newest.replay.status)
    return _NodeData(copy, newest.path, newest.replay, is_rebuilt=True)


def _copy_with_retries(
    address: str, stack: ExitStack, dependencies: DisasterCopyDependencies
) -> tuple[DatabaseCopy, Path]:
    """Copy a node's database, and retry if the copy is damaged.

    Returns the first intact copy, or the last copy if all are damaged. The copied file is deleted when `stack` is
    closed.
    """
    for _ in range(_MAX_ATTEMPTS - 1):
        copy, path = _copy_database(address, stack, dependencies)
        if copy.status is not None:
            return copy, path
        stack.close()
    return _copy_database(address, stack, dependencies)


def _copy_database(address: str, stack: ExitStack, dependencies: DisasterCopyDependencies) -> tuple[DatabaseCopy, Path]:
    context = dependencies.context
    limits = dependencies.limits
    with closing(dependencies.fleet.open(address)) as node:
        size_bytes = _database_size(node, deadline=limits.call_deadline)
        scratch = stack.enter_context(dependencies.scratch.create(expected_bytes=size_bytes))

        def download() -> int:
            with (
                context.phase(f"copying from {address}", total_bytes=size_bytes or None) as phase,
                node.read_stream(
                    DATABASE_FILE,
                    stall_deadline=limits.stall_deadline,
                    total_deadline=limits.total_deadline or UNLIMITED_SECONDS,
                ) as stream,
                context.cancellation.on_cancel(stream.cancel),
            ):
                for chunk in stream:
                    scratch.append(chunk.blob)
                    phase.count_bytes += len(chunk.blob)
                    context.progress.advance(len(chunk.blob))
            return phase.count_bytes

        count_bytes = repeat_if_dropped(download, before_retry=lambda _: scratch.clear())
    if not count_bytes:
        return DatabaseCopy(address, problem="the file is empty"), scratch.path
    examination = boltdb.examine(scratch.path, workers=1)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        damage = f"{first.code} at {first.location}" if first else "it cannot be read completely"
        return DatabaseCopy(address, count_bytes, problem=f"the database is damaged: {damage}"), scratch.path
    return DatabaseCopy(address, count_bytes, examination.status), scratch.path


def _database_size(node: TalosNode, *, deadline: float) -> int:
    """Return the size of the node's database, or 0 if the size cannot be determined.

    Errors are ignored here, because the subsequent attempt to read the file produces a more useful error.
    """
    directory, _, name = DATABASE_FILE.rpartition("/")
    try:
        rows = node.list_directory(directory, deadline=deadline) or ()
    except EtcdError:
        return 0
    return next((row.size_bytes for row in rows if row.name.rpartition("/")[2] == name), 0)
