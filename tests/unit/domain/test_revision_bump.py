"""The size of a revision bump, and the distinction between skipped and written revisions."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.revision_bump import (
    MIN_BUMP,
    bump_for,
    revisions_between,
    revisions_per_second,
    share_history,
    written_range,
    written_ranges,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import snapshot, utc_time

START = utc_time("2026-08-20 00:00")


class Cluster:
    """A cluster that keeps its ID across recoveries, as on Talos. Bumps are computed from its snapshots only."""

    def __init__(self, *, keeps_index: bool = True) -> None:
        self.now = START
        self.revision = 52
        self.entries = 60
        self.compacted = -1
        self.keeps_index = keeps_index
        self.highest_issued = self.revision
        self.snapshots: list[Snapshot] = []

    def write(self, revisions: int, *, within: timedelta) -> None:
        self.now += within
        self.revision += revisions
        self.entries += revisions
        self.highest_issued = max(self.highest_issued, self.revision)

    def save(self) -> None:
        entries = self.entries if self.keeps_index else None
        self.snapshots.append(snapshot(self.now, revision=self.revision, entries=entries, compacted=self.compacted))

    def recover(self, source: Snapshot) -> int:
        """Restore a snapshot and return the bumped revision."""
        restored = source.manifest.database.revision
        self.revision = self.compacted = restored + bump_for(restored, snapshots=self.snapshots, until=self.now)
        self.highest_issued = max(self.highest_issued, self.revision)
        self.entries = 3
        return self.revision


@pytest.mark.parametrize("keeps_index", [True, False], ids=["with-index", "old-manifests"])
def test_repeated_recoveries_use_similar_bumps(*, keeps_index: bool) -> None:
    """An earlier bump must not be mistaken for a high write rate."""
    cluster = Cluster(keeps_index=keeps_index)
    cluster.save()
    revisions = []

    for _ in range(3):
        cluster.write(20, within=timedelta(minutes=10))
        revisions.append(cluster.recover(cluster.snapshots[-1]))
        cluster.write(30, within=timedelta(minutes=2))
        cluster.save()

    steps = [later - earlier for earlier, later in zip([52, *revisions], revisions, strict=False)]
    assert all(MIN_BUMP <= step < 3 * MIN_BUMP for step in steps)
    assert revisions_per_second(cluster.snapshots) is None


@dataclass
class Write:
    per_second: int
    seconds: int


@dataclass
class Save:
    pass


@dataclass
class Recover:
    snapshot_index: int


ACTIONS = st.one_of(
    st.builds(Write, st.integers(0, 1000), st.integers(1, 200_000)),
    st.just(Save()),
    st.builds(Recover, st.integers(0, 50)),
)


@given(st.lists(ACTIONS, max_size=40), st.booleans())
def test_recoveries_never_reuse_a_revision(actions: list[Write | Save | Recover], keeps_index: bool) -> None:
    """This applies to any source snapshot, even if no snapshot was taken since the previous recovery."""
    cluster = Cluster(keeps_index=keeps_index)
    cluster.save()
    limit = 1000

    for action in actions:
        match action:
            case Write(per_second, seconds):
                cluster.write(per_second * seconds, within=timedelta(seconds=seconds))
                limit += per_second * seconds + 10 * 1000 * seconds
            case Save():
                cluster.save()
            case Recover(index):
                highest_before = cluster.highest_issued
                assert cluster.recover(cluster.snapshots[index % len(cluster.snapshots)]) >= highest_before
                limit += MIN_BUMP

    if keeps_index:
        assert cluster.highest_issued < limit, "bumps must not grow exponentially"


def test_bump_exceeds_observed_revisions_and_estimated_later_writes() -> None:
    """The estimate assumes ten times the highest write rate between two snapshots, and adds MIN_BUMP."""
    snapshots = [snapshot("2026-08-20 00:00", revision=1000), snapshot("2026-08-20 01:00", revision=1000 + 3600 * 2000)]
    two_hours_later = utc_time("2026-08-20 03:00")

    bumped = 1000 + bump_for(1000, snapshots=snapshots, until=two_hours_later)

    assert bumped == 1000 + 3600 * 2000 + 10 * 7200 * 2000 + MIN_BUMP
    assert 1000 + bump_for(1000, highest_seen=5000, snapshots=snapshots, until=two_hours_later) == bumped
    assert bump_for(900, highest_seen=901, until=START) == MIN_BUMP + 1
    assert bump_for(900, highest_seen=None, until=START) == MIN_BUMP


@pytest.mark.parametrize(
    ("entries", "rate"), [(300, 100), (60_000_000, 1000), (None, 1000)], ids=["new", "old", "unknown"]
)
def test_estimates_the_write_rate_from_the_raft_index_of_a_single_snapshot(entries: int | None, rate: int) -> None:
    """A daily schedule has one snapshot on its first day, and Kubernetes can write a million revisions in hours."""
    only = snapshot(START, revision=50_000_000, entries=entries)

    bump = bump_for(50_000_000, snapshots=[only], until=START + timedelta(hours=10))

    assert bump == 10 * rate * 36_000 + MIN_BUMP


def test_bump_never_overflows_int64() -> None:
    """A large manual bump or a clock that is centuries ahead must not exhaust the revisions."""
    only = snapshot(START, revision=1000, entries=10_000_000)

    assert (1 << 62) < (1 << 61) + bump_for(1 << 61, highest_seen=1 << 62, until=START) < (1 << 62) + 2 * MIN_BUMP
    assert bump_for(1000, snapshots=[only], until=utc_time("9999-12-31")) < 1 << 62
    assert (1 << 63) - 10 + bump_for((1 << 63) - 10, until=START) == (1 << 63) - 1


def test_write_rate_is_the_highest_between_consecutive_snapshots() -> None:
    """Pairs from different clusters, and pairs taken at almost the same time, are ignored."""
    snapshots = [
        snapshot("2026-08-20 00:00", revision=0),
        snapshot("2026-08-20 01:00", revision=3600),
        snapshot("2026-08-20 01:00:10", revision=99_999),
        snapshot("2026-08-20 02:00", revision=100_000),
        snapshot("2026-08-20 03:00", revision=900_000_000, cluster_id="bad"),
    ]

    assert revisions_per_second(snapshots) == 1.0
    assert revisions_per_second(snapshots[:1]) is None


@pytest.mark.parametrize(
    ("older", "newer", "is_shared"),
    [
        ({"revision": 100, "entries": 110}, {"revision": 900, "entries": 950}, True),
        ({"revision": 100, "entries": 110}, {"revision": 900, "entries": 909}, False),
        ({"revision": 100, "entries": 110}, {"revision": 1_000_120, "entries": 25}, False),
        ({"revision": 100, "entries": 110}, {"revision": 100, "entries": 108}, True),  # A lagging member.
        ({"revision": 100, "entries": 110}, {"revision": 99, "entries": 300}, False),
        ({"revision": 100}, {"revision": 9_000_000, "entries": 9_000_500}, True),
        ({"revision": 100}, {"revision": 1_000_120, "entries": 25}, False),
        ({"revision": 100}, {"revision": 1_000_120, "compacted": 1_000_100}, False),
        ({"revision": 100}, {"revision": 1_000_120, "compacted": 80}, True),
        ({"revision": 100}, {"revision": 18_000_100, "compacted": 16_500_100}, True),  # 5,000 writes per second.
        ({"revision": 100, "cluster_id": "a"}, {"revision": 120, "cluster_id": "b"}, False),
    ],
)
def test_detects_a_recovery_if_the_raft_index_cannot_explain_the_revisions(
    older: Any, newer: Any, *, is_shared: bool
) -> None:
    """Without an index, a jump counts as writes unless it was compacted and almost no writes followed."""
    assert share_history(snapshot("2026-08-20 00:00", **older), snapshot("2026-08-20 01:00", **newer)) is is_shared


def test_revisions_skipped_by_a_bump_do_not_count_as_writes() -> None:
    ranges = [
        *written_ranges([snapshot("2026-08-20", revision=52, entries=60)]),
        *written_ranges([snapshot("2026-08-21", revision=1_000_080, entries=33)]),
    ]

    assert revisions_between(ranges, after=52, up_to=1_000_080) is None
    assert revisions_between(ranges, after=52, up_to=500_000) is None
    assert revisions_between(ranges, after=1_000_060, up_to=1_000_080) == 20
    assert revisions_between(ranges, after=20, up_to=52) == 32
    assert revisions_between(ranges, after=1_000_080, up_to=1_000_100) == 20
    assert revisions_between(ranges, after=1_000_080, up_to=52) == 0
    assert revisions_between([*ranges, written_range(2_000_000, entries=None)], after=52, up_to=1_000_080) == 1_000_028
    assert revisions_between([], after=52, up_to=60) == 8
