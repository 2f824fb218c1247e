"""What is said of the log of changes: one judgement for objectives, readiness, health rounds and pages.

Times are of 20 August, unless they name a day. The first snapshot is of 03:00, and has a revision each second.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any

import pytest

from etcd_dr.domain.changes.change_log import ChangeLog, Segment
from etcd_dr.domain.changes.findings import evaluate_change_log
from etcd_dr.domain.changes.recording import (
    ChangeLogStatus,
    RecordingGap,
    RecordingSettings,
    RecordingState,
    change_log_status,
    current_recovery_windows,
)
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.objectives import (
    Objectives,
    ObjectiveStatus,
    RpoStatus,
    ScheduleForecast,
    evaluate_objectives,
    evaluate_rpo,
)
from etcd_dr.domain.readiness.rpo_history import RpoHistory
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.manifest import LatePeriod
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, moment, snapshot
from fakes.change_log import RECORDS, changes_known, compared, segment

SECOND, MINUTE, HOUR, DAY = timedelta(seconds=1), timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
THREE, FOUR = snapshot("2026-08-20 03:00", minutes=1), snapshot("2026-08-20 04:00", minutes=1)


def at(time: str) -> datetime:
    return moment(f"2026-08-{time}" if " " in time else f"2026-08-20 {time}")


def recorder(until: str, behind: Snapshot = THREE, **more: Any) -> RecordingState:
    return RecordingState(at(until), segment(behind, until=at(until)).name.last, recording_id=behind.id, **more)


HALF_AN_HOUR = [segment(THREE, until=at("03:30"))]
MIDDLE = snapshot(at("03:30"))
WITH_A_GAP = [*HALF_AN_HOUR, segment(FOUR, until=at("04:10"))]
HOURLY = [segment(THREE, since=at(a), until=at(b)) for a, b in pairwise(("03:00", "04:00", "05:00", "05:30"))]
DISAGREES = compared(snapshot(at("05:00")), FOUR, agrees=False, stretch=THREE)


def known(now: str, segments: list[Segment] = HALF_AN_HOUR, *later: Snapshot, **more: Any) -> ChangeLogStatus:
    return changes_known(ChangeLog.of(segments), THREE, *later, now=at(now), **more)


@pytest.mark.parametrize(
    ("segments", "snapshots", "times"),
    [
        pytest.param(HALF_AN_HOUR, [], "", id="changes without a snapshot are of no use"),
        pytest.param(HALF_AN_HOUR, [THREE], "03:00-03:30", id="behind a snapshot"),
        pytest.param(
            [*HALF_AN_HOUR, segment(MIDDLE, until=at("04:10"))],
            [THREE, MIDDLE],
            "03:00-04:10",
            id="a second recording in time",
        ),
        pytest.param(WITH_A_GAP, [THREE, FOUR], "03:00-03:30 04:00-04:10", id="a second recording too late"),
        pytest.param(
            HOURLY, [THREE, FOUR, DISAGREES], "03:00-04:00 05:00-05:30", id="not what a snapshot disagrees with"
        ),
    ],
)
def test_covered_is_what_a_snapshot_carries(segments: list[Segment], snapshots: list[Snapshot], times: str) -> None:
    covered = current_recovery_windows(ChangeLog.of(segments), catalog_of(*snapshots).snapshots)

    assert " ".join(f"{each.since:%H:%M}-{each.until:%H:%M}" for each in covered) == times


AWAY = recorder("03:30", failure=Failure("store.unreachable", "connection refused"))


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        pytest.param(known("03:32"), "", id="an idle cluster is no delay"),
        pytest.param(known("03:40"), "warning behind", id="the end is older than some intervals"),
        pytest.param(
            known("03:40", terms=replace(RECORDS, interval=2 * MINUTE)), "", id="not where intervals are long"
        ),
        pytest.param(
            known("03:40", terms=RecordingSettings()), "info stopped", id="a log that was turned off is no fault"
        ),
        pytest.param(known("03:20"), "warning behind", id="a log that ends in the future would keep alerts away"),
        pytest.param(
            replace(known("05:00"), listing_failure=Failure("store.error", "too many")),
            "warning behind",
            id="it cannot be listed",
        ),
        pytest.param(known("03:02", []), "", id="the recording has not begun yet"),
        pytest.param(known("03:10", []), "warning stopped", id="the recording never began"),
        pytest.param(
            known("03:42:05", recording=recorder("03:42")), "", id="whoever records knows more than the last listing"
        ),
        pytest.param(known("03:30:20", recording=AWAY), "", id="a moment without the store is not worth a word"),
        pytest.param(known("03:31", recording=AWAY), "warning behind", id="a minute is"),
        pytest.param(known("05:30", HOURLY, FOUR, DISAGREES), "info gap, warning disagrees", id="a snapshot disagrees"),
        pytest.param(
            known("22 04:10", [*HALF_AN_HOUR, segment(FOUR, until=at("22 04:10"))], FOUR),
            "",
            id="an old gap is not told",
        ),
    ],
)
def test_log_is_judged(changes: ChangeLogStatus, said: str) -> None:
    findings = evaluate_change_log(changes, newest_verified_at=THREE.taken_at)

    assert ", ".join(sorted(f"{f.severity.value} {f.code.removeprefix('changes.')}" for f in findings)) == said


def test_whoever_records_knows_of_what_is_not_listed_or_stored_yet() -> None:
    """Also of a recording that began since. What is received is not lost yet, but with the operator's disk."""
    same = known("03:42:05", recording=recorder("03:42"))
    other = known("04:02:05", HALF_AN_HOUR, FOUR, recording=recorder("04:02", FOUR))

    assert (len(same.windows), same.age, len(other.windows), other.age) == (1, 5 * SECOND, 2, 5 * SECOND)
    assert other.gaps == ((at("03:30"), FOUR.taken_at),)
    assert (known("03:30:20", recording=AWAY).is_active, known("03:20").is_active) == (True, False)
    assert known("03:31", recording=AWAY).is_receiving


def test_nothing_is_said_where_nothing_is_recorded() -> None:
    """Changes are off by default, and a store without a log is not missing one."""
    now = THREE.taken_at

    assert change_log_status(ChangeLog(), catalog_of(THREE), RecordingSettings(), observed_at=now, now=now) is None
    assert change_log_status(None, None, RECORDS, observed_at=None, now=now) is None


def test_recorder_says_why_it_stands_still_and_a_gap_how_long_it_is() -> None:
    refused = Failure("etcd.denied", "the user may not read all keys", "Grant it.")
    gap = RecordingGap(at("03:30"), None, "etcd had compacted before the watch went on")
    state = RecordingState(at("03:30"), failure=refused, gap=gap, waiting_bytes=900 << 20)

    stopped, open_gap, waiting = evaluate_change_log(known("03:31", recording=state), newest_verified_at=THREE.taken_at)
    [over] = evaluate_change_log(known("04:10", WITH_A_GAP, FOUR), newest_verified_at=FOUR.taken_at)

    assert (stopped.code, open_gap.code, waiting.code) == ("changes.stopped", "changes.gap", "changes.waiting")
    assert (refused.message in stopped.summary, stopped.next_step) == (True, refused.next_step)
    assert (open_gap.evidence["seconds"], over.evidence["seconds"]) == (60, 1800)
    assert (over.code, over.severity) == ("changes.gap", Severity.INFO)


def rpo(now: str, objective: timedelta = 30 * SECOND, *, has_log: bool = True, **more: Any) -> RpoStatus:
    ahead, changes = (
        ScheduleForecast(next_start_at=at("04:00"), longest_gap=HOUR),
        known(now, **more) if has_log else None,
    )
    return evaluate_rpo(catalog_of(THREE), objective, now=at(now), outlook=ahead, changes=changes)


def test_what_would_be_lost_is_what_came_after_the_end_of_the_log() -> None:
    """Without a log the same objective cannot be kept. Of one that ended, the next snapshot is foretold."""
    recorded, without, ended = rpo("03:30:08"), rpo("03:30:08", has_log=False), rpo("03:50", 25 * MINUTE)

    assert (recorded.status, recorded.age, recorded.projected) == (ObjectiveStatus.MET, 8 * SECOND, 10 * SECOND)
    assert (recorded.covered_until, recorded.schedule_is_too_slow) == (at("03:30"), False)
    assert (without.status, without.covered_until, without.schedule_is_too_slow) == (ObjectiveStatus.BROKEN, None, True)
    assert (ended.status, ended.age, ended.projected) == (ObjectiveStatus.AT_RISK, 20 * MINUTE, 31 * MINUTE)
    assert rpo("03:20").covered_until is None


def test_idle_cluster_breaks_no_objective_unless_the_recorder_knows_better() -> None:
    """And five seconds cannot be kept by writing every ten."""
    assert rpo("03:30:50").status is ObjectiveStatus.MET
    assert rpo("03:30:50", recording=recorder("03:30")).status is ObjectiveStatus.BROKEN
    assert rpo("03:30:02", 5 * SECOND).status is ObjectiveStatus.AT_RISK


def history(now: str, segments: list[Segment], *later: Snapshot, days: int = 1, **more: Any) -> RpoHistory:
    objectives = Objectives(rpo=MINUTE, rpo_share=0.99, window=days * DAY)
    more |= {"policy": RetentionPolicy(), "changes": known(now, segments, *later) if segments else None}
    return evaluate_objectives(catalog_of(THREE, *later), objectives, now=at(now), **more).history


def test_only_the_gap_of_the_log_is_missed() -> None:
    """From 03:30 to 04:01, when the next snapshot was finished, less the minute that may be lost."""
    log = [*HALF_AN_HOUR, segment(FOUR, until=at("05:00"))]

    recorded, without = (history("05:00", each, FOUR, monitored_since=THREE.taken_at) for each in (log, []))

    assert (recorded.missed, recorded.met, recorded.breaches) == (30 * MINUTE, 90 * MINUTE, 1)
    assert [(each.start, each.end) for each in recorded.gaps] == [(at("03:31"), at("04:01"))]
    assert (recorded.worst, without.missed, without.worst) == (31 * MINUTE, 119 * MINUTE, 61 * MINUTE)


def test_time_in_which_the_store_was_away_is_missed() -> None:
    """The log has no gap there, because it was stored later; the next snapshot tells."""
    four = compared(FOUR, THREE, late=(LatePeriod(since=at("03:10"), until=at("03:20")),))

    past = history("05:00", [segment(THREE, until=at("05:00"))], four, monitored_since=THREE.taken_at)

    assert (past.missed, past.breaches, past.worst) == (9 * MINUTE, 1, 10 * MINUTE)


def test_time_whose_log_is_not_kept_any_more_is_not_missed() -> None:
    """A snapshot that was compared with it tells that it led there, and so that there was one."""
    later = snapshot(at("28 04:00"))

    past = history("28 05:00", [segment(later, until=at("28 05:00"))], compared(FOUR, THREE), later, days=30)

    assert (past.unknown, past.missed) == (at("21 05:00") - at("04:01"), at("28 04:00") - at("21 05:00"))
