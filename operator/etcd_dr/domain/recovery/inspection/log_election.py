"""Finds the entries that are not known to be committed, but that etcd would commit if the members were started.

Raft elects the member with the newest log, and that leader commits all its entries. A rebuild must not keep less. The
last entries of a log are usually acknowledged writes, because the commit index lags. They are wrong only if a later
leader has replaced them, and a majority of the voters would then have seen its term.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, QuorumStatus
from etcd_dr.domain.wal_replay.raft_log import EntryId


def find_electable_log(assessment: Assessment) -> tuple[MemberAssessment, EntryId] | None:
    """Return the member with the newest log and the last entry to keep, if every replay has stopped before that entry.

    A cluster that can regain quorum holds its own election, and the log of a single voter is always replayed in full.
    """
    if assessment.quorum is not QuorumStatus.LOST_FOR_GOOD or len(assessment.voters) < 2:
        return None
    members = [member for member in assessment.members if member.has_cluster_data]
    logs = [(member, last) for member in members if member.is_voter and (last := _last_entry(member)) is not None]
    if not logs:
        return None
    winner, last = max(logs, key=lambda log: (log[1].term, log[1].index, log[0].applied_index or 0))
    needed = quorum_size(len(assessment.voters))
    index = last.index if _would_win(winner, last, members, needed) else _majority_index(last, members, needed)
    if any((member.applied_index or 0) >= index for member in members):
        return None
    return winner, EntryId(last.term, index)


def _would_win(winner: MemberAssessment, last: EntryId, members: Sequence[MemberAssessment], needed: int) -> bool:
    has_later_leader = any(term > last.term for member in members for term in _seen_terms(member))
    # A WAL that has lost its end shows an old term, so a vote also requires the term of the database.
    votes = sum(member.is_voter and (member is winner or bool(_stored_term(member))) for member in members)
    return not has_later_leader and votes >= needed


def _majority_index(last: EntryId, members: Sequence[MemberAssessment], needed: int) -> int:
    """Return how far a majority has the log. Unlike the first replay, this counts the entries after a damaged block."""
    wals = filter(None, (member.readable_wal for member in members if member.is_voter))
    indexes = sorted(min(wal.last_index, last.index) for wal in wals if wal.last_term == last.term)
    return indexes[-needed] if len(indexes) >= needed else 0


def _last_entry(member: MemberAssessment) -> EntryId | None:
    """Return None unless the member's files have been replayed."""
    replay = member.replay
    if replay is None or replay.status is None or replay.can_be_retried or not replay.wal.last_term:
        return None
    return EntryId(replay.wal.last_term, replay.wal.last_index)


def _stored_term(member: MemberAssessment) -> int:
    """Return 0 if the database is unreadable, or from etcd 3.4, which does not record its term."""
    return (member.stored_database.term or 0) if member.stored_database is not None else 0


def _seen_terms(member: MemberAssessment) -> Iterator[int]:
    yield _stored_term(member)
    yield member.raft_term or 0
    for wal in filter(None, (member.wal, member.readable_wal)):
        yield wal.last_term or 0
