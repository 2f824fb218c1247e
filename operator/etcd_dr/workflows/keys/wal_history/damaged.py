"""Combines the readable part of a damaged database with the member's write-ahead log (WAL).

A WAL that starts with the cluster's first write replaces the database. Any other WAL adds the changes that it has for
the lost revisions. These revisions are still reported as lost, because a request in the WAL can depend on a lost key.
"""

from __future__ import annotations

import heapq
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from itertools import dropwhile, groupby, takewhile
from typing import NamedTuple

from etcd_dr.boltdb.peek import Record, revision_of
from etcd_dr.boltdb.salvage import Salvage, SalvagedVersions
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.keys.damage import DatabaseDamage, LostRevisions, merge_ranges
from etcd_dr.domain.keys.wal_history import (
    KeyChange,
    KeyStates,
    LiveKeyState,
    StoredRevisions,
    WalReplayResult,
    replay_wal,
)
from etcd_dr.domain.wal_requests import WalDelete, WalLeaseRevoke, WalOperation, flatten_operations
from etcd_dr.workflows.keys.wal_history.versions import MemberWal, WalHistory, initial_key_states, to_version

_REVISION = struct.Struct(">QcQ")


class _LostChanges(NamedTuple):
    """Changes from the WAL, oldest first. If they could not be placed, their revisions show only their order."""

    changes: list[KeyChange]
    is_placed: bool = True


def combine_with_wal(
    salvage: Salvage, log: MemberWal, *, on_undecided: Callable[[int], object]
) -> tuple[WalHistory, DatabaseDamage]:
    """Return the combined history, and the damage that remains."""
    database = salvage.versions
    damage = database.damage
    checkpoint = salvage.checkpoint
    log.commit = max(log.commit, min(salvage.applied_index, log.last))  # etcd applies only committed entries.

    if log.is_complete and log.last >= salvage.applied_index:
        history = _replay_up_to(database.revision, log, lambda: WalHistory(log, None))
        if history.revision >= database.revision and history.is_complete_at(history.revision):
            return history, replace(damage, lost=(), has_unlinked_pages=False)

    if checkpoint is None or not log.first - 1 <= checkpoint.raft_index <= log.last or not log.first:
        end_index = log.commit if checkpoint is None else min(log.commit, checkpoint.raft_index)
        changes, is_placed = _replay_lost(
            log, database, end_index=end_index, is_behind=log.last < salvage.applied_index
        )
        damage = replace(damage, has_estimated_revisions=bool(changes) and not is_placed)
        applied = log.commit if checkpoint is None else checkpoint.raft_index
        return WalHistory(log, _add_changes(database, changes, log), applied=applied, on_undecided=on_undecided), damage

    base = _cut_at(database, checkpoint.revision)
    changes = _replay_lost(log, base, end_index=checkpoint.raft_index, end_revision=checkpoint.revision).changes
    base = _add_changes(base, changes, log)
    history = _replay_up_to(
        database.revision, log, lambda: WalHistory(log, base, applied=checkpoint.raft_index, on_undecided=on_undecided)
    )
    if history.revision < database.revision:  # The WAL has lost its end.
        return WalHistory(log, _add_changes(database, changes, log), applied=log.commit), damage
    lost = base.damage.lost
    if not salvage.is_newest and not log.commit == log.last >= salvage.applied_index:
        lost = merge_ranges([*lost, LostRevisions(history.revision + 1, None)])
    return history, replace(damage, lost=lost, has_unlinked_pages=base.damage.has_unlinked_pages)


def _replay_up_to(revision: int, log: MemberWal, replay: Callable[[], WalHistory]) -> WalHistory:
    """Replay the WAL, including the entries after its commit index that the database's `revision` proves committed."""
    history = replay()
    # etcd does not flush the commit index, so it can be older than the database. An entry creates at most one revision.
    if uncommitted := log.steps_after(log.commit)[: max(0, revision - history.revision)]:
        log.commit = uncommitted[-1][0]
        return replay()
    return history


def _cut_at(database: SalvagedVersions, revision: int) -> SalvagedVersions:
    """Return the database without the records and the damage after a revision."""
    lost = tuple(
        LostRevisions(first, min(revision, last or revision))
        for first, last in database.damage.lost
        if first <= revision
    )
    return SalvagedVersions(
        lambda: dropwhile(lambda record: revision_of(record[0]) > revision, database.records()),
        replace(database.damage, lost=lost, has_unlinked_pages=database.damage.has_unlinked_pages and bool(lost)),
        compact_revision=database.compact_revision,
    )


def _replay_lost(
    log: MemberWal,
    database: SalvagedVersions,
    *,
    end_index: int,
    end_revision: int | None = None,
    is_behind: bool = False,
) -> _LostChanges:
    """Return the changes up to `end_index` that the database may have lost."""
    damage = database.damage
    steps = [step for index, step in log.steps if index <= end_index] if damage.lost else []
    if not steps:
        return _LostChanges([])
    stored = cache(lambda: _revisions_by_value(database, after=database.revision - len(log.steps)))

    def replay_from(known: dict[bytes, LiveKeyState | None]) -> WalReplayResult:
        return replay_wal(
            steps,
            KeyStates(known, is_complete=log.is_complete),
            start_revision=1 if log.is_complete else None,
            end_revision=end_revision,
            load_revisions=stored,
        )

    replay = replay_from({})
    ends_too_early = replay.end_revision + replay.unknown_at_end + len(log.steps) - len(steps) < database.revision
    is_unplaced = end_revision is None and (not replay.start_revision or ends_too_early)
    if is_unplaced and (is_behind or damage.lost[-1].last is not None):
        return _LostChanges([])
    # The WAL has the newest version of its keys. If its revisions are unknown, it is placed after the database.
    start = max(database.revision, damage.lost[-1].first - 1) if is_unplaced else replay.start_revision
    if not log.is_complete and any(map(_deletes_unnamed_keys, steps)):
        replay = replay_from(initial_key_states(_cut_at(database, start), steps))
    changes = [change for change in replay.changes if change.is_certain and _has_known_value(change)]
    if is_unplaced:
        offset = start - replay.start_revision
        return _LostChanges([change._replace(revision=change.revision + offset) for change in changes], is_placed=False)

    is_lost = {change.revision: damage.affects(change.revision, change.revision) for change in changes}
    keys = {change.key for change in changes if is_lost[change.revision]}
    # A version from a lost page must not reappear if compaction has removed its deletion from an intact page.
    return _LostChanges(
        [
            change
            for change in changes
            if is_lost[change.revision] or (change.key in keys and change.revision <= database.compact_revision)
        ]
    )


def _has_known_value(change: KeyChange) -> bool:
    return change.state is None or min(change.state.put.size_bytes, change.state.put.value_offset) >= 0


def _deletes_unnamed_keys(step: WalOperation) -> bool:
    return any(
        isinstance(operation, WalLeaseRevoke) or (isinstance(operation, WalDelete) and operation.end)
        for operation in flatten_operations(step)
    )


def _revisions_by_value(database: SalvagedVersions, *, after: int) -> StoredRevisions:
    """Map the (key, value hash) pairs that occur only once after a revision to their revisions."""
    revisions: dict[tuple[bytes, int], int] = {}
    for _, record in takewhile(lambda record: revision_of(record[0]) > after, database.records()):
        version = KeyVersion.parse(record)  # The revision of a tombstone is 0.
        fingerprint = (version.key, hash(version.value))
        if version.revision:
            revisions[fingerprint] = 0 if fingerprint in revisions else version.revision
    return {fingerprint: revision for fingerprint, revision in revisions.items() if revision}


def _add_changes(database: SalvagedVersions, changes: Sequence[KeyChange], log: MemberWal) -> SalvagedVersions:
    if not changes:
        return database

    def logged_records() -> Iterator[Record]:
        for change in reversed(changes):
            version = to_version(change, log.value(change.state.put) if change.state else None)
            key = _REVISION.pack(change.revision, b"_", 0) + (b"" if change.state else b"t")
            yield key, memoryview(version.to_record())

    def records() -> Iterator[Record]:
        # The merge is stable, so the database's record of a change comes before the WAL's, which is then omitted.
        merged = heapq.merge(database.records(), logged_records(), key=_main_revision, reverse=True)
        for _, group in groupby(merged, key=_main_revision):
            keys: set[bytes] = set()
            for record in group:
                if (key := parse_record_key(record[1])) not in keys:
                    keys.add(key)
                    yield record

    return SalvagedVersions(records, database.damage, compact_revision=database.compact_revision)


def _main_revision(record: Record) -> int:
    return revision_of(record[0])
