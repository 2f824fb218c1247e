"""Read etcd's database file from every node that can be reached, and keep the copy that has come furthest.

For the hour in which etcd does not answer any more, so that no snapshot can be asked of it.

- One node after the other, so that no more than two copies need room at a time; the best one stays until the context is
  left, the others are removed at once.
- A running member writes to its file while it is read: a copy that is not whole is read again, a few times.
- Each one is read only where it has room. Where a second one has none, the first is kept: it may be all that can be had.
- Each copy is examined page by page. A node tells no failure of reading: what is missing, the examination finds.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.nodes.talos import DATABASE_FILE
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.domain.text import count
from etcd_dr.errors import AccessDenied, EtcdError, LocalStorageFull, NoUsableMember
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import TalosFleet, TalosNode
from etcd_dr.ports.machine import ScratchSpace

_TRIES = 3


class DisasterCopyDependencies(Protocol):
    """Dependencies for copying database files from Talos nodes."""

    @property
    def context(self) -> Context: ...

    @property
    def fleet(self) -> TalosFleet: ...

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...


@dataclass(frozen=True, slots=True)
class BestCopy:
    """The copy that is kept, where it lies, and what became of the others."""

    path: Path
    chosen: DatabaseCopy
    copies: tuple[DatabaseCopy, ...]


@contextmanager
def best_copy(addresses: Sequence[str], *, ports: DisasterCopyDependencies) -> Iterator[BestCopy]:
    """Yield the best intact copy. Raises AccessDenied where all nodes refuse, NoUsableMember where none gave one,
    LocalStorageFull where there is no room for a single one."""
    copies: list[DatabaseCopy] = []
    refusals: list[AccessDenied] = []
    best: tuple[DatabaseCopy, Path] | None = None
    with ExitStack() as kept:
        for address in addresses:
            ports.context.raise_if_cancelled()
            with ExitStack() as tried:
                try:
                    copy, path = _whole_copy(address, tried, ports)
                except (EtcdError, LocalStorageFull) as error:
                    if isinstance(error, LocalStorageFull) and best is None:
                        raise
                    refusals += [error] if isinstance(error, AccessDenied) else []
                    copies.append(DatabaseCopy(address, problem=error.message))
                    continue
                copies.append(copy)
                if copy.is_better_than(best[0] if best else None):
                    kept.close()
                    kept.push(tried.pop_all())
                    best = (copy, path)
        if best is None:
            if refusals and len(refusals) == len(copies):
                raise refusals[0]
            problems = "; ".join(f"{copy.address}: {copy.problem}" for copy in copies)
            raise NoUsableMember(
                f"cannot copy an intact database from any node (tried {count(len(copies), 'node')}): {problems}",
                next_step=hint(
                    "Diagnose the nodes, and list the existing snapshots:",
                    ShellCommand("etcd-dr doctor"),
                    ShellCommand("etcd-dr snapshot list"),
                ),
                context={copy.address: copy.problem for copy in copies},
            )
        for copy in copies:
            ports.context.events.emit(
                "database.copied", node=copy.address, bytes=copy.size_bytes, reason=copy.problem or None
            )
        yield BestCopy(best[1], best[0], tuple(copies))


def _whole_copy(address: str, opened: ExitStack, ports: DisasterCopyDependencies) -> tuple[DatabaseCopy, Path]:
    """Return the first copy that is whole, else the last one; `opened` keeps its file."""
    for _ in range(_TRIES - 1):
        copy, path = _one_copy(address, opened, ports)
        if copy.status is not None:
            return copy, path
        opened.close()
    return _one_copy(address, opened, ports)


def _one_copy(address: str, opened: ExitStack, ports: DisasterCopyDependencies) -> tuple[DatabaseCopy, Path]:
    context = ports.context
    limits = ports.limits
    with closing(ports.fleet.open(address)) as node:
        size_bytes = _size_on(node, deadline=limits.call_deadline)
        scratch = opened.enter_context(ports.scratch.create(expected_bytes=size_bytes))
        with (
            context.phase(f"copying from {address}", total_bytes=size_bytes or None) as phase,
            node.read_stream(
                DATABASE_FILE, stall_deadline=limits.stall_deadline, total_deadline=limits.stream_deadline(8 << 30)
            ) as stream,
            context.cancellation.on_cancel(stream.cancel),
        ):
            for chunk in stream:
                scratch.append(chunk.blob)
                phase.count_bytes += len(chunk.blob)
                context.progress.advance(len(chunk.blob))
    if not phase.count_bytes:
        return DatabaseCopy(address, problem="the file is empty"), scratch.path
    examination = boltdb.examine(scratch.path, workers=1)
    if not examination.is_intact:
        first = next(iter(examination.errors), None)
        damage = f"{first.code} at {first.where}" if first else "it cannot be read completely"
        return DatabaseCopy(address, phase.count_bytes, problem=f"the database is damaged: {damage}"), scratch.path
    return DatabaseCopy(address, phase.count_bytes, examination.status), scratch.path


def _size_on(node: TalosNode, *, deadline: float) -> int:
    """Return the size of the node's database; 0 where it does not say: then reading it tells more than this question."""
    directory, _, name = DATABASE_FILE.rpartition("/")
    try:
        rows = node.list_directory(directory, deadline=deadline) or ()
    except EtcdError:
        return 0
    return next((row.size_bytes for row in rows if row.name.rpartition("/")[2] == name), 0)
