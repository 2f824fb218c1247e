"""Finds the WALs of other members that can stand in for the damaged WAL of the member with the newest database.

All members log the same entries, so another WAL can continue that database, or have the original of a damaged value.
"""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, QuorumStatus
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.result import WalReplay


def find_substitute_logs(
    assessment: Assessment, *, have_different_records: bool
) -> Iterator[tuple[MemberAssessment, MemberAssessment]]:
    """Yield each pair of a member and a peer whose WAL is worth a replay, the longest WAL first."""
    if assessment.quorum is not QuorumStatus.LOST_FOR_GOOD or assessment.data_conflict:
        return
    replayed = [(m, m.replay) for m in assessment.members if m.has_cluster_data and m.replay is not None]
    newest_index = max((replay.applied_index for _, replay in replayed), default=0)
    peers = sorted(replayed, key=lambda pair: -pair[1].wal.last_index)
    for member, own in replayed:
        if own.status is None or own.applied_index < newest_index or not own.wal.problem:
            continue
        for peer, other in peers:
            is_useful = have_different_records or other.wal.writes_after(newest_index) > 0
            if is_useful and other.applied_index < newest_index and _has_same_entries(other.wal, own):
                yield member, peer


def is_improvement(result: WalReplay, own: WalReplay) -> bool:
    """Return whether the replay of a peer's WAL has added writes, or has corrected damage that it found."""
    if result.applied_index == own.applied_index:
        return not result.is_database_alone and result.damage != own.damage
    return result.applied_index > own.applied_index


def _has_same_entries(wal: WalPosition, own: WalReplay) -> bool:
    """The WAL of a deposed leader can have other entries than the database has applied, at the same indexes."""
    term = own.applied_term or (own.status.term if own.status is not None else None)
    is_committed = wal.commit_index >= min(wal.last_index, own.applied_index)
    return wal.last_index > 0 and (is_committed or (bool(term) and wal.last_term == term))
