"""Opens the uncompacted key history of members and stored snapshots.

A search for deleted keys starts with etcd's uncompacted history. This history is read directly from a member if
possible, with a temporary snapshot as the fallback. The search then continues with the stored snapshots, newest first.
A snapshot that was triggered by a mass deletion contains the history leading up to that deletion.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime
from typing import Self

from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdError, NoUsableMember
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import DatabaseHistory, HistoryConnector, KeyHistory
from etcd_dr.workflows.keys.databases import (
    LiveSnapshotDependencies,
    OpenDatabase,
    StoredSnapshotDependencies,
    open_live_snapshot,
    open_stored,
)

MAX_SEARCHED_SNAPSHOTS = 10
_HISTORY_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class HistoryWindow:
    """The uncompacted history of a member or database file.

    Attributes:
    - `file`: The database file, or None for a running member.
    - `from_argument`: The --from value that selects this source, or an empty string.
    """

    source: str
    history: KeyHistory
    file: DatabaseHistory | None = None
    taken_at: datetime | None = None
    from_argument: str = ""

    @classmethod
    def of(cls, database: OpenDatabase, *, source: str = "", from_argument: str = "") -> Self:
        return cls(source or database.name, database.versions, database.versions, database.taken_at, from_argument)


def no_source_error(*, is_configured: bool) -> NoUsableMember:
    """Return the error to raise if no member or snapshot could be read.

    This distinguishes a failed search from an empty result.
    """
    return NoUsableMember(
        "cannot read from any member or stored snapshot"
        if is_configured
        else "no etcd endpoints or snapshot store configured",
        next_step="Specify the members with --endpoints https://HOST:2379 --cacert FILE --cert FILE --key FILE, "
        "or a snapshot source with --store PLACE or --from FILE.",
    )


def member_windows(
    members: HistoryConnector | None, *, dependencies: LiveSnapshotDependencies, warn: Callable[[str], object]
) -> Iterator[HistoryWindow]:
    """Yield the recent key history of the running cluster.

    The history is read directly from a member if possible, with a temporary snapshot as the fallback. `members` is None
    if the members can be reached only through the Talos API.
    """
    with ExitStack() as stack:
        window = (
            open_live_window(members, stack, clock=dependencies.context.clock, warn=warn)
            if members is not None
            else None
        )
        if window is None:
            try:
                window = HistoryWindow.of(stack.enter_context(open_live_snapshot(dependencies)))
            except EtcdError as error:
                warn(str(error))
                return
        yield window


def open_live_window(
    members: HistoryConnector,
    stack: ExitStack,
    *,
    clock: Clock,
    warn: Callable[[str], object],
    deadline: float = _HISTORY_SECONDS,
) -> HistoryWindow | None:
    """Return the key history of the first member that responds, or None if no member responds.

    The connection stays open until `stack` is closed. `deadline` is the timeout for each request, in seconds.
    """
    for endpoint in members.endpoints:
        with ExitStack() as attempt:
            try:
                history = attempt.enter_context(members.history(endpoint, deadline=deadline))
                revision = history.revision  # loads the complete history
            except EtcdError as error:
                warn(str(error))
                continue
            stack.push(attempt.pop_all())
            return HistoryWindow(f"etcd at {endpoint}, revision {revision}", history, taken_at=clock.now())
    return None


def stored_windows(
    snapshots: Iterable[Snapshot], *, dependencies: StoredSnapshotDependencies, limit: int
) -> Iterator[HistoryWindow]:
    """Yield the key history from up to `limit` intact snapshots, newest first. Pass `snapshots` oldest first."""
    undamaged = [snapshot for snapshot in snapshots if not snapshot.is_damaged]
    for snapshot in undamaged[::-1][:limit]:
        with open_stored(snapshot, dependencies=dependencies) as database:
            yield HistoryWindow.of(database, source=f"snapshot {snapshot.id}", from_argument=str(snapshot.id))
