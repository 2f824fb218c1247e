"""Decides up to which entry a member's log may be replayed.

The commit index in a WAL lags. etcd acknowledges a write once a majority has synced its entry, and does not sync a
record that only advances the commit index (raft/node.go, MustSync). Later entries are therefore of three kinds:
acknowledged writes, writes in flight, and entries that a later leader has replaced on the other members.

- An entry is kept if it is known to be committed, from this member's files or from another member's WAL.
- An entry is kept if a majority of the voters have it. No other entry can have been committed at its index, and these
  members would commit it after a restart. The only voter of a cluster is such a majority, so its entire log is kept.
- Any other entry is left behind, as `etcd --force-new-cluster` does (etcdserver/bootstrap.go, CommitedEntries).
  The exception is a log that would win an election (`domain/recovery/inspection/log_election.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.raft_log import EntryId, WalSection


def committed_index(section: WalSection, *, committed: Iterable[EntryId], peers: Iterable[WalPosition]) -> int:
    """Return the last index of a section that is known to be committed."""
    by_peers = (min(peer.commit_index, _shared_index(section, peer)) for peer in peers)
    return max(section.commit_index, *map(section.shared_index, committed), *by_peers, 0)


def majority_index(
    section: WalSection, *, member_id: int | None, voter_ids: Collection[int], peers: Mapping[int, WalPosition]
) -> int:
    """Return the last index of a section that a majority of the voters have. `peers` is keyed by member ID."""
    other_voters = (peer for peer_id, peer in peers.items() if peer_id in voter_ids and peer_id != member_id)
    indexes = [_shared_index(section, peer) for peer in other_voters]
    if member_id in voter_ids or (member_id is None and len(voter_ids) == 1):
        indexes.append(section.last_index)
    needed = quorum_size(len(voter_ids))
    return sorted(indexes)[-needed] if voter_ids and len(indexes) >= needed else 0


def _shared_index(section: WalSection, peer: WalPosition) -> int:
    return 0 if peer.last_term is None else section.shared_index(EntryId(peer.last_term, peer.last_index))
