"""Copies etcd's database file from each reachable Talos node, and keeps the most up-to-date copy.

This is the fallback for a cluster that can no longer serve a snapshot.

- Nodes are read in turn, so at most two copies are on disk. If a second does not fit, the first is kept.
- A corrupt copy is downloaded again, because a running member may have modified the file mid-transfer.
- Every database page is checked, because nodes do not report read errors.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.domain.database import DatabaseCopy
from etcd_dr.domain.snapshots.best_copy import BestCopy
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS, SnapshotLimits
from etcd_dr.domain.snapshots.manifest import SourceFacts
from etcd_dr.domain.talos.node_state import DATABASE_FILE
from etcd_dr.domain.text import format_count
from etcd_dr.errors import AccessDenied, EtcdError, LocalStorageFull, NoUsableMember
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.talos import TalosFleet, TalosNode
from etcd_dr.workflows.reconnect import repeat_if_dropped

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


@contextmanager
def open_best_copy(addresses: Sequence[str], *, dependencies: DisasterCopyDependencies) -> Iterator[BestCopy]:
    """Copy the database from each node, and yield the most up-to-date copy that is intact.

    The copy is deleted when the context exits. Raises NoUsableMember if no copy is intact.
    """
    copies: list[DatabaseCopy] = []
    denials: list[AccessDenied] = []
    best: tuple[DatabaseCopy, Path] | None = None
    with ExitStack() as best_stack:
        for address in addresses:
            dependencies.context.raise_if_cancelled()
            with ExitStack() as attempt_stack:
                try:
                    copy, path = _copy_with_retries(address, attempt_stack, dependencies)
                except (EtcdError, LocalStorageFull) as error:
                    if isinstance(error, LocalStorageFull) and best is None:
                        raise
                    if isinstance(error, AccessDenied):
                        denials.append(error)
                    copies.append(DatabaseCopy(address, problem=error.message))
                    continue
                copies.append(copy)
                if copy.is_better_than(best[0] if best else None):
                    best_stack.close()
                    best_stack.push(attempt_stack.pop_all())
                    best = (copy, path)
        if best is None:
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
        chosen, path = best
        source = SourceFacts(kind="talos", endpoint=chosen.address, platform="talos")
        yield BestCopy(path, chosen, tuple(copies), source)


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
