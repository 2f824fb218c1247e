"""Decides whether the catalog that a command has read can answer a selector, or whether the user must choose.

It may not if the backups have moved to another store, or if the store has the backups of two rivals (`HistoryTree`) and
the machines in question are unknown. A snapshot ID is always accepted, so the user has a way forward.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.clones import RIVAL_HINT, describe_machines, describe_rivals
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Latest, Selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import SnapshotAmbiguous
from etcd_dr.hints import hint

_TIME_RESOLUTION = timedelta(seconds=1)


class _End(NamedTuple):
    at: datetime
    revision: int


def check_store_move(catalog: Catalog, log: ChangeLog, selector: Selector) -> str:
    """Raise SnapshotAmbiguous if the selector asks for data that only the new store can have.

    If the record of the move is untrusted, return a warning instead.
    """
    move = catalog.move
    if move is None or catalog.newest is None or not _is_beyond(selector, _find_end(catalog.snapshots, log)):
        return ""
    if not move.is_trusted:
        return move.description
    last = catalog.newest_verified or catalog.newest
    raise SnapshotAmbiguous(
        move.description,
        subject=catalog.cluster,
        next_step=hint(
            move.suggest(f"etcd-dr snapshot list --cluster {catalog.cluster}"),
            f"If that store is lost, specify the last snapshot in this store by its ID: {_describe(last)}.",
        ),
    )


def choose_rival(catalog: Catalog, log: ChangeLog, selector: Selector) -> Catalog:
    """Return the catalog of the only rival that the selector can refer to, or raise SnapshotAmbiguous."""
    if catalog.is_located or not catalog.rivals or not isinstance(selector, Latest | AtTime | AtRevision):
        return catalog
    sides = [catalog.of_clone(head.clone) for head in catalog.rivals]
    started = [side for side in sides if side.clone is None or not _is_before(selector, side.snapshots[0])]
    covering = [side for side in started if not _is_beyond(selector, _find_end(side.snapshots, log))]
    if len(matches := covering or started) == 1:
        return matches[0]
    newest = (side.newest_verified or side.snapshots[-1] for side in sides)
    raise SnapshotAmbiguous(
        f"cannot determine which cluster's data you want: {describe_rivals(catalog.rivals)}",
        subject=catalog.cluster,
        next_step=hint(
            "Specify a snapshot ID.",
            *(f"The newest snapshot from {describe_machines(last)} is {_describe(last)}." for last in newest),
            RIVAL_HINT,
        ),
    )


def _find_end(snapshots: Sequence[Snapshot], log: ChangeLog) -> _End:
    ends = [_End(snapshot.taken_at, revision_of(snapshot)) for snapshot in snapshots]
    ends += [_End(span.until, span.last) for span in log.spans if span.bases(snapshots)]
    return _End(max(end.at for end in ends), max(end.revision for end in ends))


def _is_beyond(selector: Selector, end: _End) -> bool:
    match selector:
        case AtTime(timestamp):
            return timestamp > end.at + _TIME_RESOLUTION
        case AtRevision(revision):
            return revision > end.revision
        case _:
            return isinstance(selector, Latest)


def _is_before(selector: Selector, snapshot: Snapshot) -> bool:
    if isinstance(selector, AtTime):
        return selector.timestamp < snapshot.taken_at
    return isinstance(selector, AtRevision) and selector.revision < revision_of(snapshot)


def _describe(snapshot: Snapshot) -> str:
    return f"{snapshot.id} ({format_timestamp(snapshot.taken_at)})"
