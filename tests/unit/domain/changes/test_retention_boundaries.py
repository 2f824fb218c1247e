"""Change log retention at the boundaries of the retention period, and for logs with gaps or missing snapshots."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.retention import (
    RetainedLog,
    bases_to_keep,
    redundant_segments,
    removable_segments,
    windows_lost_without,
)
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import daily_snapshots, snapshot
from fakes.change_log import segment, with_log_comparison

HOUR = timedelta(hours=1)
AUG_15, AUG_16, AUG_17, AUG_18, AUG_19, AUG_20 = daily_snapshots("2026-08-15", "2026-08-20")
KEEP = timedelta(days=3)
"""If the newest snapshot is AUG_20, the retention period starts exactly at AUG_17."""


def required_bases(segments: list[Segment], snapshots: list[Snapshot]) -> Mapping[str, str]:
    return bases_to_keep(RetainedLog(ChangeLog.of(segments), KEEP), snapshots)


def test_keeps_a_log_that_ends_exactly_at_the_start_of_the_retention_period() -> None:
    segments = [segment(AUG_16, until="2026-08-17")]

    assert "since 2026-08-17 00:00" in required_bases(segments, [AUG_16, AUG_20])[str(AUG_16.id)]
    assert removable_segments(segments, [AUG_16, AUG_20], keep=KEEP) == ()


def test_keeps_daily_bases_of_a_recording_that_follows_an_expired_recording() -> None:
    segments = [segment(AUG_15, until="2026-08-16"), segment(AUG_17, until="2026-08-19 12:00")]

    bases = required_bases(segments, [AUG_15, AUG_17, AUG_18, AUG_19, AUG_20])

    assert set(bases) == {str(AUG_17.id), str(AUG_18.id), str(AUG_19.id)}


def test_keeps_the_base_of_a_recording_of_an_idle_cluster() -> None:
    revision = revision_of(AUG_18)
    idle = Segment(AUG_18.id, SegmentName(revision + 1, revision, AUG_18.taken_at, AUG_19.taken_at), 1000)

    assert set(required_bases([idle], [AUG_18, AUG_20])) == {str(AUG_18.id)}


def test_snapshot_at_the_very_end_of_a_recording_is_not_needed_as_its_first_base() -> None:
    assert required_bases([segment(AUG_18, until="2026-08-19")], [AUG_19, AUG_20]) == {}


def test_mismatched_snapshot_is_not_needed_if_the_log_ends_before_the_invalid_changes() -> None:
    mismatched = with_log_comparison(AUG_19, AUG_18, agrees=False, recording_base=AUG_17)

    bases = required_bases([segment(AUG_17, until="2026-08-18")], [AUG_17, mismatched, AUG_20])

    assert set(bases) == {str(AUG_17.id)}


def test_mismatched_snapshot_is_not_needed_after_its_recording_is_deleted() -> None:
    mismatched = with_log_comparison(AUG_19, snapshot("2026-08-18", revision=0), agrees=False)

    assert required_bases([], [mismatched, AUG_20]) == {}


def test_removes_an_expired_log_even_if_nothing_was_written_since() -> None:
    expired = segment(AUG_15, until="2026-08-16")
    newest = snapshot("2026-08-20", revision=expired.name.last)

    (removal,) = removable_segments([expired], [AUG_15, newest], keep=KEEP)

    assert removal.segments == (expired,)


def test_segments_expire_if_a_later_base_is_exactly_at_the_start_of_the_retention_period() -> None:
    segments = [
        segment(AUG_15, until="2026-08-16"),
        segment(AUG_15, since="2026-08-16", until="2026-08-17"),
        segment(AUG_15, since="2026-08-17", until="2026-08-18"),
    ]

    (removal,) = removable_segments(segments, [AUG_17, AUG_20], keep=KEEP)

    assert removal.segments == (segments[0],)
    assert "change_log.retention" in removal.reason


@pytest.mark.parametrize("base", [pytest.param(AUG_15, id="expired"), pytest.param(AUG_18, id="base missing")])
def test_segments_on_both_sides_of_a_missing_revision_are_removed_only_once(base: Snapshot) -> None:
    """The recorder's clock was set back, so only the revisions separate the two segments."""
    before = segment(base, until=base.taken_at + HOUR)
    missing_revision = before.name.last + 1
    idle = Segment(
        base.id, SegmentName(missing_revision + 1, missing_revision, before.name.since, before.name.until), 1000
    )

    removals = removable_segments([before, idle], [AUG_20], keep=KEEP)

    assert [removal.segments for removal in removals] == [(before,), (idle,)]


@pytest.mark.parametrize(
    ("uncertain_id", "is_kept"),
    [
        pytest.param(str(AUG_15.id), True, id="start of the recording"),
        pytest.param(str(AUG_17.id), True, id="start of the segment"),
        pytest.param(str(AUG_18.id), True, id="end of the segment"),
        pytest.param(str(AUG_19.id), False, id="after the segment"),
        pytest.param("notes", False, id="not a snapshot ID"),
    ],
)
def test_unreadable_snapshot_protects_only_segments_that_may_depend_on_it(uncertain_id: str, is_kept: bool) -> None:
    orphan = segment(AUG_15, since="2026-08-17", until="2026-08-18")
    unrelated = segment(snapshot("2026-08-18 06:00"), until="2026-08-18 07:00")

    removals = removable_segments([orphan, unrelated], [AUG_20], keep=KEEP, uncertain_ids=[uncertain_id])

    removed = [removal.segments[0] for removal in removals]
    assert removed == ([unrelated] if is_kept else [orphan, unrelated])


def test_deleting_the_only_base_of_a_recording_loses_only_its_window() -> None:
    log = ChangeLog.of([segment(AUG_15, until="2026-08-16"), segment(AUG_18, until="2026-08-19")])

    assert windows_lost_without(log, [AUG_15, AUG_18], [AUG_15.id]) == ((AUG_15.taken_at, AUG_16.taken_at),)


def test_deleting_the_first_base_loses_the_period_until_the_next_base() -> None:
    log = ChangeLog.of([segment(AUG_15, until="2026-08-19")])

    assert windows_lost_without(log, [AUG_15, AUG_18], [AUG_15.id]) == ((AUG_15.taken_at, AUG_18.taken_at),)


def test_segment_is_not_redundant_if_no_other_segment_has_all_of_its_revisions() -> None:
    first = Segment(AUG_15.id, SegmentName(1, 10, AUG_15.taken_at, AUG_16.taken_at), 1000)
    second = Segment(AUG_15.id, SegmentName(11, 20, AUG_16.taken_at, AUG_18.taken_at), 1000)
    overlapping = Segment(AUG_15.id, SegmentName(8, 15, AUG_16.taken_at, AUG_17.taken_at), 1000)

    assert list(redundant_segments([first, second, overlapping])) == []
