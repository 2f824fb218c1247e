"""Tests for the change log status that objectives, readiness, health checks and the web pages share.

Times are on 20 August by default. The first snapshot is taken at 03:00, and there is one revision per second.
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
from fakes.catalog import catalog_of, snapshot, utc_time
from fakes.change_log import RECORDING_ENABLED, make_change_log_status, segment, with_log_comparison

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
SNAPSHOT_0300 = snapshot("2026-08-20 03:00", minutes=1)
SNAPSHOT_0400 = snapshot("2026-08-20 04:00", minutes=1)


def at(time: str, *, day: int = 20) -> datetime:
    return utc_time(f"2026-08-{day} {time}")


def recorder_state(until: str, base: Snapshot = SNAPSHOT_0300, **options: Any) -> RecordingState:
    return RecordingState(at(until), segment(base, until=at(until)).name.last, recording_id=base.id, **options)


HALF_AN_HOUR = [segment(SNAPSHOT_0300, until=at("03:30"))]
SNAPSHOT_0330 = snapshot(at("03:30"))
WITH_A_GAP = [*HALF_AN_HOUR, segment(SNAPSHOT_0400, until=at("04:10"))]
HOURLY = [
    segment(SNAPSHOT_0300, since=at(start), until=at(end))
    for start, end in pairwise(("03:00", "04:00", "05:00", "05:30"))
]
MISMATCHED_0500 = with_log_comparison(snapshot(at("05:00")), SNAPSHOT_0400, agrees=False, recording_base=SNAPSHOT_0300)


def status_at(
    now: str, segments: list[Segment] = HALF_AN_HOUR, *later: Snapshot, day: int = 20, **options: Any
) -> ChangeLogStatus:
    return make_change_log_status(ChangeLog.of(segments), SNAPSHOT_0300, *later, now=at(now, day=day), **options)


@pytest.mark.parametrize(
    ("segments", "snapshots", "expected"),
    [
        pytest.param(HALF_AN_HOUR, [], [], id="no snapshot"),
        pytest.param(HALF_AN_HOUR, [SNAPSHOT_0300], [("03:00", "03:30")], id="one recording"),
        pytest.param(
            [*HALF_AN_HOUR, segment(SNAPSHOT_0330, until=at("04:10"))],
            [SNAPSHOT_0300, SNAPSHOT_0330],
            [("03:00", "04:10")],
            id="adjacent recordings",
        ),
        pytest.param(
            WITH_A_GAP,
            [SNAPSHOT_0300, SNAPSHOT_0400],
            [("03:00", "03:30"), ("04:00", "04:10")],
            id="gap between recordings",
        ),
        pytest.param(
            HOURLY,
            [SNAPSHOT_0300, SNAPSHOT_0400, MISMATCHED_0500],
            [("03:00", "04:00"), ("05:00", "05:30")],
            id="mismatched snapshot",
        ),
    ],
)
def test_recovery_windows_start_at_a_snapshot(
    segments: list[Segment], snapshots: list[Snapshot], expected: list[tuple[str, str]]
) -> None:
    windows = current_recovery_windows(ChangeLog.of(segments), catalog_of(*snapshots).snapshots)

    assert [(f"{window.since:%H:%M}", f"{window.until:%H:%M}") for window in windows] == expected


STORE_UNREACHABLE = recorder_state("03:30", failure=Failure("store.unreachable", "connection refused"))
LAG_WARNING = ("changes.behind", Severity.WARNING)


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        pytest.param(status_at("03:32"), [], id="idle cluster"),
        pytest.param(status_at("03:40"), [LAG_WARNING], id="log is several intervals old"),
        pytest.param(
            status_at("03:40", settings=replace(RECORDING_ENABLED, interval=2 * MINUTE)),
            [],
            id="same age with a long interval",
        ),
        pytest.param(
            status_at("03:40", settings=RecordingSettings()),
            [("changes.stopped", Severity.INFO)],
            id="recording disabled",
        ),
        pytest.param(status_at("03:20"), [LAG_WARNING], id="log that ends in the future must not suppress alerts"),
        pytest.param(
            replace(status_at("05:00"), listing_failure=Failure("store.error", "too many")),
            [LAG_WARNING],
            id="listing failed",
        ),
        pytest.param(status_at("03:02", []), [], id="recording has not started yet"),
        pytest.param(status_at("03:10", []), [("changes.stopped", Severity.WARNING)], id="recording never started"),
        pytest.param(
            status_at("03:42:05", recording=recorder_state("03:42")), [], id="recorder state is newer than the listing"
        ),
        pytest.param(status_at("03:30:20", recording=STORE_UNREACHABLE), [], id="store unreachable for 20 seconds"),
        pytest.param(
            status_at("03:31", recording=STORE_UNREACHABLE), [LAG_WARNING], id="store unreachable for a minute"
        ),
        pytest.param(
            status_at("05:30", HOURLY, SNAPSHOT_0400, MISMATCHED_0500),
            [("changes.disagrees", Severity.WARNING), ("changes.gap", Severity.INFO)],
            id="mismatched snapshot",
        ),
        pytest.param(
            status_at(
                "04:10", [*HALF_AN_HOUR, segment(SNAPSHOT_0400, until=at("04:10", day=22))], SNAPSHOT_0400, day=22
            ),
            [],
            id="gap two days ago",
        ),
    ],
)
def test_reports_change_log_findings(status: ChangeLogStatus, expected: list[tuple[str, Severity]]) -> None:
    findings = evaluate_change_log(status, newest_verified_at=SNAPSHOT_0300.taken_at)

    assert sorted((finding.code, finding.severity) for finding in findings) == expected


def test_status_includes_recorder_state_that_is_newer_than_the_listing() -> None:
    """This includes a new recording. Buffered changes are lost only if the operator's disk is lost."""
    same = status_at("03:42:05", recording=recorder_state("03:42"))
    other = status_at("04:02:05", HALF_AN_HOUR, SNAPSHOT_0400, recording=recorder_state("04:02", SNAPSHOT_0400))

    assert len(same.windows) == 1
    assert same.age == 5 * SECOND
    assert len(other.windows) == 2
    assert other.age == 5 * SECOND
    assert other.gaps == ((at("03:30"), SNAPSHOT_0400.taken_at),)
    assert status_at("03:30:20", recording=STORE_UNREACHABLE).is_active
    assert not status_at("03:20").is_active
    assert status_at("03:31", recording=STORE_UNREACHABLE).is_receiving


def test_has_no_status_without_a_change_log() -> None:
    """Recording is disabled by default, so a store without a log is normal."""
    now = SNAPSHOT_0300.taken_at

    assert (
        change_log_status(ChangeLog(), catalog_of(SNAPSHOT_0300), RecordingSettings(), observed_at=now, now=now) is None
    )
    assert change_log_status(None, None, RECORDING_ENABLED, observed_at=None, now=now) is None


def test_findings_include_the_recorder_failure_and_the_gap_duration() -> None:
    denied = Failure("etcd.denied", "the user may not read all keys", "Grant it.")
    gap = RecordingGap(at("03:30"), None, "etcd had compacted before the watch resumed")
    state = RecordingState(at("03:30"), failure=denied, gap=gap, waiting_bytes=900 << 20)

    stopped, open_gap, waiting = evaluate_change_log(
        status_at("03:31", recording=state), newest_verified_at=SNAPSHOT_0300.taken_at
    )
    [closed_gap] = evaluate_change_log(
        status_at("04:10", WITH_A_GAP, SNAPSHOT_0400), newest_verified_at=SNAPSHOT_0400.taken_at
    )

    assert stopped.code == "changes.stopped"
    assert open_gap.code == "changes.gap"
    assert waiting.code == "changes.waiting"
    assert denied.message in stopped.summary
    assert stopped.next_step == denied.next_step
    assert open_gap.evidence["seconds"] == 60
    assert closed_gap.evidence["seconds"] == 1800
    assert closed_gap.code == "changes.gap"
    assert closed_gap.severity is Severity.INFO


def rpo(now: str, objective: timedelta = 30 * SECOND, *, has_log: bool = True, **options: Any) -> RpoStatus:
    forecast = ScheduleForecast(next_start_at=at("04:00"), longest_gap=HOUR)
    changes = status_at(now, **options) if has_log else None
    return evaluate_rpo(catalog_of(SNAPSHOT_0300), objective, now=at(now), outlook=forecast, changes=changes)


def test_rpo_is_measured_from_the_end_of_the_log() -> None:
    """Snapshots alone cannot meet this objective. If the recording stopped, the projection uses the next snapshot."""
    recorded = rpo("03:30:08")
    without_log = rpo("03:30:08", has_log=False)
    stopped = rpo("03:50", 25 * MINUTE)

    assert recorded.status is ObjectiveStatus.MET
    assert recorded.age == 8 * SECOND
    assert recorded.projected == 10 * SECOND
    assert recorded.covered_until == at("03:30")
    assert not recorded.schedule_is_too_slow
    assert without_log.status is ObjectiveStatus.BROKEN
    assert without_log.covered_until is None
    assert without_log.schedule_is_too_slow
    assert stopped.status is ObjectiveStatus.AT_RISK
    assert stopped.age == 20 * MINUTE
    assert stopped.projected == 31 * MINUTE
    assert rpo("03:20").covered_until is None


def test_idle_cluster_meets_the_rpo_unless_the_recorder_reports_lag() -> None:
    """An RPO of five seconds is at risk, because segments are uploaded every ten seconds."""
    assert rpo("03:30:50").status is ObjectiveStatus.MET
    assert rpo("03:30:50", recording=recorder_state("03:30")).status is ObjectiveStatus.BROKEN
    assert rpo("03:30:02", 5 * SECOND).status is ObjectiveStatus.AT_RISK


def history(
    now: datetime, segments: list[Segment], *later: Snapshot, days: int = 1, monitored_since: datetime | None = None
) -> RpoHistory:
    objectives = Objectives(rpo=MINUTE, rpo_share=0.99, window=days * DAY)
    changes = make_change_log_status(ChangeLog.of(segments), SNAPSHOT_0300, *later, now=now) if segments else None
    return evaluate_objectives(
        catalog_of(SNAPSHOT_0300, *later),
        objectives,
        now=now,
        policy=RetentionPolicy(),
        changes=changes,
        monitored_since=monitored_since,
    ).history


def test_rpo_history_counts_only_the_gap_in_the_log_as_missed() -> None:
    """The gap lasts from 03:30 until the next snapshot finishes at 04:01. The RPO allows its first minute."""
    log = [*HALF_AN_HOUR, segment(SNAPSHOT_0400, until=at("05:00"))]

    recorded = history(at("05:00"), log, SNAPSHOT_0400, monitored_since=at("03:00"))
    without_log = history(at("05:00"), [], SNAPSHOT_0400, monitored_since=at("03:00"))

    assert recorded.missed == 30 * MINUTE
    assert recorded.met == 90 * MINUTE
    assert recorded.breaches == 1
    assert [(gap.start, gap.end) for gap in recorded.gaps] == [(at("03:31"), at("04:01"))]
    assert recorded.worst == 31 * MINUTE
    assert without_log.missed == 119 * MINUTE
    assert without_log.worst == 61 * MINUTE


def test_rpo_history_counts_a_store_outage_as_missed() -> None:
    """The segments were uploaded late, so the log has no gap. The next snapshot records the delay."""
    next_snapshot = with_log_comparison(
        SNAPSHOT_0400, SNAPSHOT_0300, late=(LatePeriod(since=at("03:10"), until=at("03:20")),)
    )

    past = history(at("05:00"), [segment(SNAPSHOT_0300, until=at("05:00"))], next_snapshot, monitored_since=at("03:00"))

    assert past.missed == 9 * MINUTE
    assert past.breaches == 1
    assert past.worst == 10 * MINUTE


def test_rpo_history_counts_the_period_of_a_pruned_log_as_unknown() -> None:
    """A snapshot that was compared with the log shows that the log existed."""
    later = snapshot(at("04:00", day=28))
    now = at("05:00", day=28)

    past = history(now, [segment(later, until=now)], with_log_comparison(SNAPSHOT_0400, SNAPSHOT_0300), later, days=30)

    assert past.unknown == at("05:00", day=21) - at("04:01")
    assert past.missed == later.taken_at - at("05:00", day=21)
