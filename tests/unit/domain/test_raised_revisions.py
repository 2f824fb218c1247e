"""How far revisions are raised, and which ones were never written."""

from __future__ import annotations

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
from fakes.catalog import moment, snapshot

START = moment("2026-08-20 00:00")


class Cluster:
    """One that keeps its identity through recoveries, as on Talos, and is recovered by what the store shows."""

    def __init__(self, *, keeps_index: bool = True) -> None:
        self.now, self.revision, self.entries, self.compacted = START, 52, 60, -1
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
        """Begin anew from a snapshot, and return the raised revision."""
        file = source.manifest.database.revision
        self.revision = self.compacted = file + bump_for(file, snapshots=self.snapshots, until=self.now)
        self.highest_issued = max(self.highest_issued, self.revision)
        self.entries = 3
        return self.revision


@pytest.mark.parametrize("keeps_index", [True, False], ids=["with-index", "old-manifests"])
def test_three_recoveries_in_half_an_hour_raise_alike(*, keeps_index: bool) -> None:
    """Their raises add up, and none of them is taken for writes."""
    cluster, raised = Cluster(keeps_index=keeps_index), []
    cluster.save()

    for _ in range(3):
        cluster.write(20, within=timedelta(minutes=10))
        raised.append(cluster.recover(cluster.snapshots[-1]))
        cluster.write(30, within=timedelta(minutes=2))
        cluster.save()

    steps = [later - earlier for earlier, later in zip([52, *raised], raised, strict=False)]
    assert all(MIN_BUMP <= step < 3 * MIN_BUMP for step in steps)
    assert revisions_per_second(cluster.snapshots) is None


moves = st.one_of(
    st.tuples(st.just("write"), st.integers(0, 1000), st.integers(1, 200_000)),
    st.tuples(st.just("save"), st.just(0), st.just(0)),
    st.tuples(st.just("recover"), st.integers(0, 50), st.just(0)),
)


@given(st.lists(moves, max_size=40), st.booleans())
def test_no_revision_is_issued_twice_however_often_a_cluster_is_recovered(
    done: list[tuple[str, int, int]], keeps_index: bool
) -> None:
    """From any snapshot, at up to a thousand writes a second, and also where nothing is left of the recovery before."""
    cluster = Cluster(keeps_index=keeps_index)
    cluster.save()
    limit = 1000

    for kind, number, duration in done:
        if kind == "write":
            cluster.write(number * duration, within=timedelta(seconds=duration))
            limit += number * duration + 10 * 1000 * duration
        elif kind == "save":
            cluster.save()
        else:
            before = cluster.highest_issued
            assert cluster.recover(cluster.snapshots[number % len(cluster.snapshots)]) >= before
            limit += MIN_BUMP

    assert not keeps_index or cluster.highest_issued < limit, "raises multiply"


def test_raise_exceeds_what_was_seen_and_what_may_have_been_written_since() -> None:
    """Ten times the fastest pace that two snapshots show, and a million on top; what is too low to matter changes nothing."""
    kept = [snapshot("2026-08-20 00:00", revision=1000), snapshot("2026-08-20 01:00", revision=1000 + 3600 * 2000)]
    two_hours_later = moment("2026-08-20 03:00")

    raised = 1000 + bump_for(1000, snapshots=kept, until=two_hours_later)

    assert raised == 1000 + 3600 * 2000 + 10 * 7200 * 2000 + MIN_BUMP
    assert 1000 + bump_for(1000, highest_seen=5000, snapshots=kept, until=two_hours_later) == raised
    assert bump_for(900, highest_seen=901, until=START) == MIN_BUMP + 1
    assert bump_for(900, highest_seen=None, until=START) == MIN_BUMP


@pytest.mark.parametrize(
    ("entries", "pace"), [(300, 100), (60_000_000, 1000), (None, 1000)], ids=["new", "old", "unknown"]
)
def test_pace_that_no_two_snapshots_show_follows_from_the_log(entries: int | None, pace: int) -> None:
    """The first daily snapshot is the only one for a day, and a Kubernetes writes a million revisions in hours."""
    only = snapshot(START, revision=50_000_000, entries=entries)

    bump = bump_for(50_000_000, snapshots=[only], until=START + timedelta(hours=10))

    assert bump == 10 * pace * 36_000 + MIN_BUMP


def test_revisions_never_run_out() -> None:
    """They are int64. One that was raised near the end by hand, and a clock that is centuries ahead, leave room above."""
    only = snapshot(START, revision=1000, entries=10_000_000)

    assert (1 << 62) < (1 << 61) + bump_for(1 << 61, highest_seen=1 << 62, until=START) < (1 << 62) + 2 * MIN_BUMP
    assert bump_for(1000, snapshots=[only], until=moment("9999-12-31")) < 1 << 62
    assert (1 << 63) - 10 + bump_for((1 << 63) - 10, until=START) == (1 << 63) - 1


def test_pace_is_the_fastest_between_neighbours() -> None:
    """Neighbours of one cluster only, and not those that were taken at nearly the same time."""
    kept = [
        snapshot("2026-08-20 00:00", revision=0),
        snapshot("2026-08-20 01:00", revision=3600),
        snapshot("2026-08-20 01:00:10", revision=99_999),
        snapshot("2026-08-20 02:00", revision=100_000),
        snapshot("2026-08-20 03:00", revision=900_000_000, cluster_id="bad"),
    ]

    assert revisions_per_second(kept) == 1.0
    assert revisions_per_second(kept[:1]) is None


@pytest.mark.parametrize(
    ("older", "newer", "is_one"),
    [
        ({"revision": 100, "entries": 110}, {"revision": 900, "entries": 950}, True),
        ({"revision": 100, "entries": 110}, {"revision": 900, "entries": 909}, False),
        ({"revision": 100, "entries": 110}, {"revision": 1_000_120, "entries": 25}, False),
        ({"revision": 100, "entries": 110}, {"revision": 100, "entries": 108}, True),  # of a member that is behind
        ({"revision": 100, "entries": 110}, {"revision": 99, "entries": 300}, False),
        ({"revision": 100}, {"revision": 9_000_000, "entries": 9_000_500}, True),
        ({"revision": 100}, {"revision": 1_000_120, "entries": 25}, False),
        ({"revision": 100}, {"revision": 1_000_120, "compacted": 1_000_100}, False),
        ({"revision": 100}, {"revision": 1_000_120, "compacted": 80}, True),
        ({"revision": 100}, {"revision": 18_000_100, "compacted": 16_500_100}, True),  # writes 5000 a second
        ({"revision": 100, "cluster_id": "a"}, {"revision": 120, "cluster_id": "b"}, False),
    ],
)
def test_recovery_shows_in_revisions_that_no_log_explains(older: Any, newer: Any, *, is_one: bool) -> None:
    """An hour lies between the two. Without an index a leap counts as written, unless it was compacted and nothing followed."""
    assert share_history(snapshot("2026-08-20 00:00", **older), snapshot("2026-08-20 01:00", **newer)) is is_one


def test_what_a_recovery_skipped_was_never_written() -> None:
    """Of two logs, and of a member that nothing else explains."""
    logs = [
        *written_ranges([snapshot("2026-08-20", revision=52, entries=60)]),
        *written_ranges([snapshot("2026-08-21", revision=1_000_080, entries=33)]),
    ]

    assert revisions_between(logs, after=52, up_to=1_000_080) is None
    assert revisions_between(logs, after=52, up_to=500_000) is None
    assert revisions_between(logs, after=1_000_060, up_to=1_000_080) == 20
    assert revisions_between(logs, after=20, up_to=52) == 32
    assert revisions_between(logs, after=1_000_080, up_to=1_000_100) == 20
    assert revisions_between(logs, after=1_000_080, up_to=52) == 0
    assert revisions_between([*logs, written_range(2_000_000, entries=None)], after=52, up_to=1_000_080) == 1_000_028
    assert revisions_between([], after=52, up_to=60) == 8
