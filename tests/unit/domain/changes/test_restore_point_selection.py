"""Selecting a restore point at the edges and in the gaps of the change log, and picking a restore point for a drill."""

from __future__ import annotations

import random
from datetime import UTC, datetime, timedelta

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, Segment, SegmentName
from etcd_dr.domain.changes.selection import DrillRestorePoint, pick_random_restore_point, select_restore_point
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, parse_time_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import RevisionAmbiguous, SnapshotNotFound, UsageError
from etcd_dr.hints import hint_commands
from fakes.catalog import State, catalog_of, snapshot, with_manifest

NOON = datetime(2026, 8, 20, 12, tzinfo=UTC)


def minute(number: float) -> datetime:
    return NOON + timedelta(minutes=number)


def original_snapshot(taken_at: datetime, *, revision: int, state: State = "verified") -> Snapshot:
    """Return a snapshot of a cluster that was never restored."""
    return snapshot(taken_at, revision=revision, entries=revision, state=state)


def restored_snapshot(taken_at: datetime, *, revision: int, restored_from: int) -> Snapshot:
    """Return a snapshot of a cluster that was restored without a revision bump."""
    return snapshot(taken_at, revision=revision, entries=revision - restored_from, cluster_id="cdf818194e3a8c32")


def segment(base: Snapshot, *, revisions: tuple[int, int], minutes: tuple[int, int]) -> Segment:
    return Segment(base.id, SegmentName(*revisions, *map(minute, minutes)), size_bytes=100)


FIRST = original_snapshot(minute(0), revision=1000)
SECOND = original_snapshot(minute(60), revision=1400)
FIRST_RECORDING = segment(FIRST, revisions=(1001, 1200), minutes=(0, 10))
SECOND_RECORDING = segment(SECOND, revisions=(1401, 1500), minutes=(60, 70))
CATALOG = catalog_of(FIRST, SECOND)
LOG = ChangeLog.of([FIRST_RECORDING, SECOND_RECORDING])


# Selection by time


def test_reports_an_assumed_time_zone() -> None:
    selection = select_restore_point(CATALOG, LOG, parse_time_selector("2026-08-20 12:05"))

    assert "12:05:00Z (assuming UTC)" in selection.note
    assert not selection.is_warning


def test_assumed_time_zone_is_no_warning_for_a_snapshot_either() -> None:
    selection = select_restore_point(CATALOG, ChangeLog(()), parse_time_selector("2026-08-20 12:00"))

    assert "assuming UTC" in selection.note
    assert not selection.is_warning


def test_end_of_the_log_can_be_selected_on_a_machine_with_a_slow_clock() -> None:
    selection = select_restore_point(CATALOG, LOG, AtTime(minute(70)), now=minute(0))

    assert selection.is_exact
    assert selection.is_warning
    assert selection.restore_point.segments == (SECOND_RECORDING,)


def test_error_for_a_time_before_the_log_warns_about_a_slow_clock() -> None:
    with pytest.raises(SnapshotNotFound) as raised:
        select_restore_point(CATALOG, LOG, AtTime(minute(-10)), now=minute(0))

    assert raised.value.next_step.startswith("The change log ends at 2026-08-20T13:10:00Z")


def test_error_for_a_future_time_suggests_no_time_if_the_log_has_no_base_snapshot() -> None:
    with pytest.raises(UsageError) as raised:
        select_restore_point(catalog_of(), LOG, AtTime(minute(600)), now=minute(70))

    assert raised.value.next_step == "Specify an earlier time."


def test_time_in_a_past_gap_reports_both_ends_of_the_gap_while_recording_is_active() -> None:
    selection = select_restore_point(CATALOG, LOG, AtTime(minute(21.5)), now=minute(70))

    assert "Using 2026-08-20T12:10:00Z, which is 12 min earlier" in selection.note
    assert "next available point in time is 2026-08-20T13:00:00Z" in selection.note
    assert "try again" not in selection.note


def test_does_not_suggest_waiting_for_stored_changes_that_have_no_base_snapshot() -> None:
    selection = select_restore_point(catalog_of(FIRST), LOG, AtTime(minute(70)), now=minute(70))

    assert "does not cover" in selection.note
    assert "try again" not in selection.note


# Selection by revision


def test_revision_after_the_log_selects_the_end_of_the_last_recording() -> None:
    selection = select_restore_point(CATALOG, LOG, AtRevision(1510))

    assert selection.restore_point.revision == 1500
    assert "Using revision 1500, which is 10 revisions earlier" in selection.note


def test_prefers_a_snapshot_to_replaying_the_log_up_to_the_same_revision() -> None:
    newest = original_snapshot(minute(80), revision=1500)

    selection = select_restore_point(catalog_of(FIRST, SECOND, newest), LOG, AtRevision(1510))

    assert selection.restore_point == RestorePoint.of(newest)


def test_falls_back_to_the_last_revision_that_both_histories_share() -> None:
    restored = restored_snapshot(minute(120), revision=1700, restored_from=1200)

    selection = select_restore_point(catalog_of(FIRST, SECOND, restored), LOG, AtRevision(1600))

    assert selection.restore_point.snapshot == FIRST
    assert selection.restore_point.revision == 1200


@pytest.mark.parametrize("revision", [1250, 1300])
def test_does_not_fall_back_to_a_history_that_started_after_the_specified_time(revision: int) -> None:
    restored = restored_snapshot(minute(120), revision=1010, restored_from=1000)
    log = ChangeLog.of([FIRST_RECORDING, segment(restored, revisions=(1011, 1250), minutes=(120, 130))])

    selection = select_restore_point(catalog_of(FIRST, SECOND, restored), log, AtRevision(revision, by=minute(60)))

    assert selection.restore_point.snapshot == FIRST
    assert selection.restore_point.revision == 1200


def test_does_not_replay_a_history_that_was_abandoned_before_the_specified_time() -> None:
    restored = restored_snapshot(minute(120), revision=1010, restored_from=1000)

    selection = select_restore_point(catalog_of(FIRST, restored), LOG, AtRevision(1010, by=minute(130)))

    assert selection.restore_point == RestorePoint.of(restored)


def test_uses_an_earlier_history_if_no_other_history_reached_the_revision() -> None:
    restored = restored_snapshot(minute(120), revision=1010, restored_from=1000)

    selection = select_restore_point(catalog_of(FIRST, restored), LOG, AtRevision(1100, by=minute(130)))

    assert selection.restore_point.snapshot == FIRST
    assert selection.restore_point.revision == 1100


@pytest.mark.parametrize("log", [LOG, ChangeLog.of([])], ids=["change log", "snapshots only"])
@pytest.mark.parametrize("revision", [1400, 1450, 1600])
def test_warns_about_an_abandoned_history(log: ChangeLog, revision: int) -> None:
    restored = restored_snapshot(minute(120), revision=1010, restored_from=1000)

    selection = select_restore_point(catalog_of(FIRST, SECOND, restored), log, AtRevision(revision, by=minute(119)))

    assert selection.is_warning
    assert "is from an abandoned history" in selection.note


def continued(first: Snapshot, later: Snapshot) -> tuple[Snapshot, Snapshot]:
    """Record one history, as a writer does if the restore has lost only writes that it cannot compare."""
    ancestry = Ancestry(history=str(first.id))
    return with_manifest(first, ancestry=ancestry), with_manifest(
        later, ancestry=ancestry.replace(parent=str(first.id))
    )


def test_a_restore_within_a_history_makes_the_logged_revisions_ambiguous() -> None:
    first, restored = continued(FIRST, restored_snapshot(minute(120), revision=1300, restored_from=1000))
    catalog = catalog_of(first, restored)

    assert select_restore_point(catalog, LOG, AtRevision(1250)).restore_point == RestorePoint.of(first)
    with pytest.raises(RevisionAmbiguous):
        select_restore_point(catalog, LOG, AtRevision(1100))


def test_a_revision_after_a_bump_does_not_replay_the_discarded_change_log() -> None:
    first, restored = continued(FIRST, restored_snapshot(minute(120), revision=1_001_010, restored_from=1_001_000))

    point = select_restore_point(catalog_of(first, restored), LOG, AtRevision(1_001_005)).restore_point

    assert (point.snapshot, point.revision) == (first, 1000)


@pytest.mark.parametrize("log", [LOG, ChangeLog.of([])], ids=["change log", "snapshots only"])
def test_a_revision_after_a_manual_bump_needs_a_choice_if_the_restored_data_is_unknown(log: ChangeLog) -> None:
    restored = restored_snapshot(minute(120), revision=1_001_010, restored_from=1_001_000)

    with pytest.raises(RevisionAmbiguous) as raised:
        select_restore_point(catalog_of(FIRST, SECOND, restored), log, AtRevision(1_001_005))

    assert [command.split()[-1] for command in hint_commands(raised.value.next_step)] == [
        "2026-08-20T13:00:00Z",
        "2026-08-20T14:00:00Z",
    ]


def test_a_small_bump_does_not_bring_back_a_snapshot_that_the_restore_is_known_to_lack() -> None:
    last = original_snapshot(minute(90), revision=3000)
    restored = restored_snapshot(minute(120), revision=3500, restored_from=2000)
    fork = Fork(cause=ForkCause.OLDER_RESTORE, after=str(last.id), shared_revision=1000)
    restored = with_manifest(restored, ancestry=Ancestry(history=str(restored.id), fork=fork))

    selection = select_restore_point(catalog_of(FIRST, SECOND, last, restored), ChangeLog(()), AtRevision(3200))

    assert selection.restore_point.snapshot == FIRST


@pytest.mark.parametrize(
    ("restored_from", "by", "is_warning"),
    [
        pytest.param(1000, minute(130), True, id="abandoned at that time"),
        pytest.param(1000, minute(10), False, id="current at that time"),
        pytest.param(1200, minute(130), False, id="shared by both histories"),
        pytest.param(2_000_000, minute(130), False, id="revision bump"),
    ],
)
def test_warns_only_if_the_history_was_replaced(restored_from: int, by: datetime, is_warning: bool) -> None:
    restored = restored_snapshot(minute(120), revision=restored_from + 10, restored_from=restored_from)

    selection = select_restore_point(catalog_of(FIRST, restored), LOG, AtRevision(1100, by=by))

    assert selection.restore_point.revision == 1100
    assert selection.is_warning is is_warning


@pytest.mark.parametrize("log", [LOG, ChangeLog.of([])], ids=["change log", "snapshots only"])
@pytest.mark.parametrize("selector", [AtRevision(1300), AtTime(minute(30))])
def test_warns_about_an_earlier_restore_point(log: ChangeLog, selector: AtRevision | AtTime) -> None:
    assert select_restore_point(CATALOG, log, selector).is_warning


def test_time_selects_a_history_whose_log_starts_before_its_first_snapshot() -> None:
    restored = restored_snapshot(minute(121), revision=1010, restored_from=1000)
    log = ChangeLog.of([FIRST_RECORDING, segment(restored, revisions=(1011, 1250), minutes=(120, 130))])

    selection = select_restore_point(catalog_of(FIRST, restored), log, AtRevision(1010, by=minute(120)))

    assert selection.restore_point.snapshot == restored


@pytest.mark.parametrize("time", [minute(0), minute(0.5)])
def test_revision_and_time_can_precede_the_oldest_snapshot_if_the_log_covers_them(time: datetime) -> None:
    base = original_snapshot(minute(1), revision=1000)
    log = ChangeLog.of([segment(base, revisions=(1001, 1200), minutes=(0, 10))])

    selection = select_restore_point(catalog_of(base), log, AtRevision(1000, by=time))

    assert selection.restore_point.snapshot == base
    assert selection.is_exact


def test_next_available_revision_is_never_lower_than_the_requested_revision() -> None:
    selection = select_restore_point(CATALOG, LOG, AtRevision(1401, by=minute(30)))

    assert selection.restore_point.revision == 1200
    assert "next available revision" not in selection.note


def test_ambiguous_revision_suggests_a_command_for_that_revision_in_each_history() -> None:
    restored = restored_snapshot(minute(120), revision=1010, restored_from=1000)
    log = ChangeLog.of([FIRST_RECORDING, segment(restored, revisions=(1011, 1250), minutes=(120, 130))])

    with pytest.raises(RevisionAmbiguous) as raised:
        select_restore_point(catalog_of(FIRST, restored), log, AtRevision(1100))

    next_step = raised.value.next_step
    before_restore, after_restore = hint_commands(next_step)
    assert before_restore.endswith("--at-revision 1100 --at 2026-08-20T12:10:00Z")
    assert after_restore.endswith("--at-revision 1100 --at 2026-08-20T14:10:00Z")
    assert next_step.index("before the restore") < next_step.index("after the restore")


@pytest.mark.parametrize("restored_minute", [9, 10, 120], ids=["overlapping-clocks", "same-second", "later"])
def test_suggested_commands_select_the_revision_in_the_history_that_they_describe(restored_minute: int) -> None:
    restored = restored_snapshot(minute(restored_minute), revision=1010, restored_from=1000)
    catalog = catalog_of(FIRST, restored)
    log = ChangeLog.of([FIRST_RECORDING, segment(restored, revisions=(1011, 1250), minutes=(restored_minute, 130))])
    with pytest.raises(RevisionAmbiguous) as raised:
        select_restore_point(catalog, log, AtRevision(1100))
    times = [datetime.fromisoformat(command.split()[-1]) for command in hint_commands(raised.value.next_step)]

    points = [select_restore_point(catalog, log, AtRevision(1100, by=time)).restore_point for time in times]

    assert [(point.snapshot, point.revision) for point in points] == [(FIRST, 1100), (restored, 1100)]


# Drills


def drill_revisions(catalog: Catalog, log: ChangeLog) -> set[int]:
    """Return the revisions that 30 drills pick, which is enough to cover a range of a few revisions."""
    rng = random.Random(1)
    return {pick_random_restore_point(catalog, log, rng).restore_point.revision for _ in range(30)}


def test_drill_of_a_revision_compares_the_log_with_the_next_snapshot() -> None:
    following = original_snapshot(minute(5), revision=1100)
    catalog = catalog_of(FIRST, following)

    drill = DrillRestorePoint.of(LOG.at_revision(1050, catalog.snapshots), LOG, catalog)

    assert drill.next_snapshot == following
    assert drill.replay_to_next.revision == 1100


def test_drill_of_a_time_compares_the_log_with_a_snapshot_that_contains_all_replayed_segments() -> None:
    log = ChangeLog.of(
        [
            segment(FIRST, revisions=(1001, 1010), minutes=(0, 10)),
            segment(FIRST, revisions=(1011, 1020), minutes=(10, 20)),
            segment(FIRST, revisions=(1021, 1030), minutes=(20, 30)),
        ]
    )
    within_last_segment = original_snapshot(minute(25), revision=1025)
    at_end_of_last_segment = original_snapshot(minute(30), revision=1030)
    catalog = catalog_of(FIRST, within_last_segment, at_end_of_last_segment)

    drill = DrillRestorePoint.of(log.at_time(minute(22), catalog.snapshots), log, catalog)

    assert drill.next_snapshot == at_end_of_last_segment


def test_drill_picks_a_revision_between_the_last_two_verified_snapshots() -> None:
    catalog = catalog_of(
        FIRST,
        original_snapshot(minute(2), revision=1002),
        original_snapshot(minute(4), revision=1004),
        original_snapshot(minute(6), revision=1006, state="unverified"),
    )

    assert drill_revisions(catalog, ChangeLog.of([FIRST_RECORDING])) == {1003, 1004}


@pytest.mark.parametrize(("last_recorded", "expected"), [(1004, {1003, 1004}), (1002, {1001, 1002})])
def test_drill_picks_from_the_latest_changes_if_the_log_ends_just_before_the_newest_snapshot(
    last_recorded: int, expected: set[int]
) -> None:
    log = ChangeLog.of([segment(FIRST, revisions=(1001, last_recorded), minutes=(0, 10))])
    catalog = catalog_of(
        FIRST, original_snapshot(minute(5), revision=1002), original_snapshot(minute(13), revision=1010)
    )

    assert drill_revisions(catalog, log) == expected


def test_drill_skips_the_changes_after_a_missing_segment() -> None:
    before_gap = segment(FIRST, revisions=(1001, 1002), minutes=(0, 1))
    after_gap = segment(FIRST, revisions=(1005, 1006), minutes=(2, 3))

    assert drill_revisions(catalog_of(FIRST), ChangeLog.of([before_gap, after_gap])) == {1001, 1002}


def test_drill_ignores_a_log_that_ended_long_before_the_newest_snapshot() -> None:
    assert pick_random_restore_point(CATALOG, ChangeLog.of([FIRST_RECORDING]), random.Random(1)) is None


def test_drill_ignores_the_log_of_an_idle_cluster() -> None:
    empty_segment = segment(FIRST, revisions=(1001, 1000), minutes=(0, 10))

    assert pick_random_restore_point(catalog_of(FIRST), ChangeLog.of([empty_segment]), random.Random(1)) is None
