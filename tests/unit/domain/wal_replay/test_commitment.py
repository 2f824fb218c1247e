"""How far a member's log may be replayed."""

from __future__ import annotations

import pytest

from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.commitment import committed_index, majority_index
from etcd_dr.domain.wal_replay.raft_log import EntryId, WalSection
from fakes.raft_wal import RaftWal


@pytest.fixture
def section() -> WalSection:
    """Ten entries of term 2, of which the member knows five to be committed."""
    wal = RaftWal()
    wal.append(10)
    wal.commit(5)
    return wal.read().layout().sections[-1]


@pytest.mark.parametrize(
    ("committed", "peers", "expected"),
    [
        pytest.param([], [], 5, id="own commit index"),
        pytest.param([EntryId(2, 7)], [], 7, id="applied entry"),
        pytest.param([EntryId(3, 7)], [], 5, id="entry of another leader"),
        pytest.param([], [WalPosition(9, 2, commit_index=8)], 8, id="peer in the same term"),
        pytest.param([], [WalPosition(20, 2, commit_index=20)], 10, id="peer with a longer log"),
        pytest.param([], [WalPosition(20, 3, commit_index=20)], 5, id="peer that follows a later leader"),
    ],
)
def test_committed_index(
    section: WalSection, committed: list[EntryId], peers: list[WalPosition], expected: int
) -> None:
    assert committed_index(section, committed=committed, peers=peers) == expected


@pytest.mark.parametrize(
    ("voter_ids", "peers", "expected"),
    [
        pytest.param([1], {}, 10, id="only voter"),
        pytest.param([1, 2, 3], {}, 0, id="no other WAL"),
        pytest.param([1, 2, 3], {2: WalPosition(8, 2), 3: WalPosition(6, 2)}, 8, id="two of three"),
        pytest.param([1, 2, 3], {2: WalPosition(12, 3)}, 0, id="deposed leader"),
        pytest.param([1, 2, 3], {4: WalPosition(10, 2)}, 0, id="peer is a learner"),
        pytest.param([2, 3, 4], {2: WalPosition(10, 2)}, 0, id="member is a learner"),
        pytest.param([1, 2, 3], {1: WalPosition(10, 2)}, 0, id="copy of the same member"),
    ],
)
def test_majority_index(
    section: WalSection, voter_ids: list[int], peers: dict[int, WalPosition], expected: int
) -> None:
    assert majority_index(section, member_id=1, voter_ids=voter_ids, peers=peers) == expected
