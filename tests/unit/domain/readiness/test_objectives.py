"""What would be lost now and before the next snapshot is proven (RPO), and how long a restore would take today (RTO).

A row has what is judged, and the fields of the result that it is about.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.domain.readiness.objectives import (
    ObjectiveStatus,
    RpoStatus,
    RtoBasis,
    RtoStatus,
    ScheduleForecast,
    evaluate_rpo,
    evaluate_rto,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult, drill_record
from etcd_dr.domain.text import format_duration_over_limit, format_prose_duration
from fakes.catalog import catalog_of, moment, snapshot, with_proof
from rows import rows

MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
MET, AT_RISK, BROKEN, UNSET, UNKNOWN = map(ObjectiveStatus, ("met", "at-risk", "broken", "unset", "unknown"))


def at(time: str) -> datetime:
    return moment(f"2026-08-20 {time}")


def rpo(now: str, *, minutes: int = 120, start: str = "", failures: int = 0) -> Callable[[], RpoStatus]:
    """An hourly schedule whose next run is at `start`; its snapshot of 03:00 took three minutes."""
    outlook = ScheduleForecast(next_start_at=at(start) if start else None, longest_gap=HOUR, failures=failures)
    taken = catalog_of(snapshot(at("03:00"), minutes=3))
    return partial(evaluate_rpo, taken, minutes * MINUTE or None, now=at(now), outlook=outlook)


def rpo_of_nothing(since: str = "") -> Callable[[], RpoStatus]:
    return partial(evaluate_rpo, catalog_of(), HOUR, now=at("03:00"), monitored_since=at(since) if since else None)


LOSSES = {
    "the loss counts from when the newest proven one was taken": (
        partial(
            evaluate_rpo,
            catalog_of(snapshot(at("03:00")), snapshot(at("04:00"), state="unproven")),
            2 * HOUR,
            now=at("04:30"),
        ),
        {"status": MET, "age": 90 * MINUTE, "taken_at": at("03:00"), "breaks_at": at("05:00")},
    ),
    "broken when the loss exceeds it": (rpo("05:01", start="05:01"), {"status": BROKEN}),
    "the next one will be proven too late": (
        rpo("03:30", start="04:58"),
        {"status": AT_RISK, "projected": 121 * MINUTE},
    ),
    "a late hour is no risk while the next run comes in time": (
        rpo("03:59", minutes=65, start="04:00"),
        {"status": MET},
    ),
    "failing runs are no risk early on": (rpo("04:30", start="04:35", failures=3), {"status": MET}),
    "but from four fifths of the objective on": (rpo("04:36", start="04:40", failures=3), {"status": AT_RISK}),
    "an overdue run is projected from now": (rpo("04:58", start="04:00"), {"projected": 121 * MINUTE}),
    "the schedule's gap and a run exceed it": (rpo("03:10", minutes=62), {"schedule_is_too_slow": True}),
    "they just fit": (rpo("03:10", minutes=63), {"schedule_is_too_slow": False}),
    "nothing proven, and nobody knows since when": (rpo_of_nothing(), {"status": AT_RISK, "age": None}),
    "an installation that has just begun wakes nobody": (rpo_of_nothing("02:00"), {"status": AT_RISK, "age": None}),
    "nothing proven though there was time": (rpo_of_nothing("01:59"), {"status": BROKEN, "age": None}),
    "without an objective the loss is told and not judged": (
        rpo("12:00", minutes=0),
        {"status": UNSET, "age": 9 * HOUR},
    ),
    "a clock that is a little ahead loses nothing": (rpo("02:55"), {"age": 0 * HOUR, "taken_at": at("03:00")}),
}

PHASES = {"fetching": 40.0, "verifying": 10.0, "restoring": 30.0, "starting": 20.0, "comparing": 500.0}


def sized(day: int, *, records: int = 1000, size_bytes: int = 1_000_000) -> Snapshot:
    plain = snapshot(f"2026-08-{day} 03:00")
    database = plain.manifest.database.replace(all_records=records, size_bytes=size_bytes)
    return plain.with_records(manifest=plain.manifest.replace(database=database))


def drilled(
    day: int, phases: dict[str, float] = PHASES, result: VerificationResult = VerificationResult.PASSED
) -> Snapshot:
    record = drill_record(phases, objective=None, restored_with="", started_with="", keys_compared=0)
    return with_proof(sized(day), VerificationLevel.RESTORABLE, result, drill=record)


def rto(*snapshots: Snapshot, seconds: int = 180) -> Callable[[], RtoStatus]:
    return partial(evaluate_rto, catalog_of(*snapshots), timedelta(seconds=seconds) or None)


WHOLE, OF_SCRATCH = drilled(19), drilled(20, {name: s for name, s in PHASES.items() if name != "fetching"})
MEASURED = timedelta(seconds=100)
GROWN = {"status": BROKEN, "measured": MEASURED, "expected": 2.5 * MEASURED}
RESTORES = {
    "the newest whole drill tells it, without its comparisons": (
        rto(drilled(19, dict.fromkeys(PHASES, 1.0)), drilled(20)),
        {"status": MET, "measured": MEASURED, "expected": MEASURED, "basis": RtoBasis.DRILL, "drilled_at": at("03:00")},
    ),
    "more records since the drill make it longer": (rto(WHOLE, sized(21, records=2500)), GROWN),
    "so do more bytes": (rto(WHOLE, sized(21, size_bytes=2_500_000)), GROWN),
    "a smaller database promises nothing": (
        rto(WHOLE, sized(21, records=10, size_bytes=10), seconds=0),
        {"expected": MEASURED},
    ),
    "broken beyond the objective": (rto(WHOLE, seconds=99), {"status": BROKEN}),
    "at risk from four fifths on": (rto(WHOLE, seconds=101), {"status": AT_RISK}),
    "met below that": (rto(WHOLE, seconds=126), {"status": MET}),
    "a drill of a scratch copy counts": (rto(OF_SCRATCH), {"status": MET, "basis": RtoBasis.DRILL_WITHOUT_FETCHING}),
    "a whole one is preferred, also an older one": (rto(WHOLE, OF_SCRATCH), {"basis": RtoBasis.DRILL}),
    "an estimate meets nothing": (rto(sized(20)), {"status": UNKNOWN, "basis": RtoBasis.ESTIMATE}),
    "a later drill failed": (
        rto(WHOLE, drilled(21, result=VerificationResult.FAILED)),
        {"status": AT_RISK, "measured": MEASURED},
    ),
    "nothing proven can be restored in no time": (rto(), {"status": BROKEN}),
    "nothing promised": (rto(seconds=0), {"status": UNSET}),
}


@rows("judge, fields", LOSSES | RESTORES)
def test_objective_is_judged(judge: Callable[[], object], fields: dict[str, object]) -> None:
    standing = judge()

    assert {name: getattr(standing, name) for name in fields} == fields


def test_what_no_drill_measured_is_estimated_and_the_next_step_is_named() -> None:
    assert rto(OF_SCRATCH)().expected > timedelta(seconds=60)
    assert rto(sized(20))().expected is not None
    assert "etcd-dr drill run" in rto(sized(20))().next_step
    assert "etcd-dr snapshot save" in rpo("05:01", start="05:01")().next_step


def test_loss_and_objective_are_told_as_different_numbers() -> None:
    """`1 min would be lost; the objective is 1 min` is what a tired person reads twice and doubts."""
    standing = evaluate_rpo(catalog_of(snapshot(at("03:00"))), timedelta(seconds=50), now=at("03:01"))
    told = {9.96: "10.0 s", 59.7: "1 min", 72: "1 min 12 s", 599.6: "10 min", 3700: "1 h 2 min"}

    assert standing.reason.startswith("1 min of writes would be lost (RPO: 50 s)")
    assert format_duration_over_limit(timedelta(minutes=60, seconds=9), HOUR) == "slightly more than 1 h"
    assert format_duration_over_limit(HOUR, HOUR) == "1 h"
    assert {seconds: format_prose_duration(timedelta(seconds=seconds)) for seconds in told} == told
