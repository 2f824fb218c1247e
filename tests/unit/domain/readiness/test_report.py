"""What a month's report answers: whether backups were taken, proven and restored, and what is no evidence either way.

A row of REPORTS has a report of November and the fields that it is about; of a list, a number says how long it is.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import pairwise

import pytest

from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.readiness.report import (
    ExcludedSnapshot,
    Month,
    MonthFacts,
    MonthlyReport,
    ReportSettings,
    ReportVerdict,
)
from etcd_dr.domain.readiness.report_rules import build_monthly_report
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.signatures import UNSIGNED, SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import (
    Catalog,
    CheckedRemoval,
    PastVerification,
    RemovedSnapshot,
    VanishedSnapshot,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from fakes.catalog import catalog_of, moment, signed, snapshot
from fakes.change_log import compared
from fakes.objectives import drilled
from rows import rows

NOVEMBER = Month(2026, 11)
DAY = timedelta(days=1)
DAILY = [snapshot(NOVEMBER.start + n * DAY) for n in range(-1, 31)]
OPERATOR = SignatureCheck(SignatureStatus.SIGNED, "operator@prod", "ssh-ed25519 AAAA")


def report(
    *there: Snapshot, now: str = "2026-12-05", since: str = "2026-10-01", keep_last: int = 0, **facts: object
) -> Callable[[], MonthlyReport]:
    """Return what makes the report of November with an RPO of 25 hours."""
    catalog = facts.pop("catalog", None) or catalog_of(*there)
    kept_at = tuple(each.taken_at for each in catalog.all_snapshots)
    known = MonthFacts(
        month=NOVEMBER, now=moment(now), catalog=catalog, monitored_since=moment(since), retained_times=kept_at, **facts
    )
    terms = ReportSettings(objectives=Objectives(rpo=25 * DAY / 24), policy=RetentionPolicy(keep_last=keep_last))
    return partial(build_monthly_report, known, terms)


def line_of(gone: Snapshot, vouching: SignatureCheck = OPERATOR, **facts: object) -> CheckedRemoval:
    """Return what is left of a snapshot that retention removed."""
    said = {
        "id": str(gone.id),
        "cluster": "prod",
        "taken_at": gone.taken_at,
        "finished_at": gone.finished_at,
        "removed_at": gone.taken_at + 2 * DAY,
        "removed_by": "retention",
        "reason": f"daily: {DAILY[0].id} stands for the same time",
        "revision": 1,
        "database_bytes": 1,
        "proofs": [
            PastVerification(level=proof.level, result=proof.result, at=proof.at) for proof in gone.verifications
        ],
    }
    return CheckedRemoval(RemovedSnapshot.model_validate(said | facts), vouching)


def lines(vouching: SignatureCheck = OPERATOR, **facts: object) -> tuple[CheckedRemoval, ...]:
    """Return the lines of the five days that HOLED lacks."""
    return tuple(line_of(each, vouching, **facts) for each in DAILY[10:15])


HOLED, LOST, REST = DAILY[:10] + DAILY[15:], DAILY[10], DAILY[:10] + DAILY[11:]
DRILL = drilled(DAILY[9], seconds=60).verifications[-1].replace(at=moment("2026-11-20"))
UNSIGNED_ONES = report(catalog=Catalog("prod", (), unsigned=tuple(replace(s, signature=UNSIGNED) for s in DAILY)))
VANISHED = replace(catalog_of(*REST), vanished=(VanishedSnapshot(str(LOST.id), "newest.json"),))
IMPORTED = [
    Snapshot.of(each.manifest.replace(finished_at=moment("2026-12-03")), each.verifications) for each in DAILY[1:]
]
UNDRILLED = "Backups were taken and verified, but none was restored in a drill"
DOUBTED = {"gaps": 0, "taken": 25, "unsigned": 5, "unknown": 1}
REPORTS = {
    "a plain yes needs backups, proofs, a drill and no gap": (
        report(*DAILY, drills=((str(DAILY[9].id), DRILL),)),
        {"verdict": ReportVerdict.YES}
        | {
            "summary": (
                "Backups were taken, verified and restored: 30 taken, 30 verified, 1 of 1 drill passed. No gaps in "
                "coverage were found."
            )
        },
    ),
    "no drill stands in the sentence": (
        report(*DAILY),
        {"summary": f"{UNDRILLED}: 30 taken, 30 verified. No gaps in coverage were found."},
    ),
    "so does a gap": (
        report(*HOLED),
        {"summary": f"{UNDRILLED}: 25 taken, 25 verified. There was one gap in coverage, lasting 4 d 23 h."},
    ),
    "a month without a backup": (report(DAILY[0]), {"verdict": ReportVerdict.NO}),
    "whatever retention removes": (report(DAILY[0], keep_last=1), {"verdict": ReportVerdict.NO}),
    "a cluster that is younger than the month": (report(since="2026-12-01"), {"verdict": ReportVerdict.UNKNOWN}),
    "what nobody vouches for is no evidence and makes no gap": (
        UNSIGNED_ONES,
        {"verdict": ReportVerdict.UNKNOWN, "taken": 0, "unsigned": 30, "gaps": 0}
        | {"summary": "There is no evidence of backups, because the 30 backups found have no trusted signature."},
    ),
    "a removed one counts by a line that somebody vouches for": (
        report(*HOLED, removed=lines()),
        {"gaps": 0, "unknown": 0, "taken": 30, "retained": 25, "signers": {"operator@prod": 5}},
    ),
    "forged lines fill no gap": (report(*HOLED, removed=lines(UNSIGNED)), DOUBTED),
    "nor do lines about unsigned ones": (report(*HOLED, removed=lines(was_vouched_for=False, proofs=[])), DOUBTED),
    "one that vanished is named once and is no gap": (
        report(catalog=VANISHED, removed=(line_of(LOST, UNSIGNED),)),
        {"verdict": ReportVerdict.YES_BUT, "unsigned": 0, "gaps": 0}
        | {"vanished": (ExcludedSnapshot(str(LOST.id), "referenced by newest.json"),)},
    ),
    "signed backups need no remark": (report(*map(signed, DAILY)), {"remarks": 0}),
    "a month that is not over is told up to now": (
        report(*map(signed, DAILY[:10]), now="2026-11-09 12:00"),
        {"until": moment("2026-11-09 12:00"), "gaps": 0, "taken": 9}
        | {"remarks": ("The month is not over. This report covers the period up to 2026-11-09 12:00.",)},
    ),
    "backups that were imported later tell of no gaps": (
        report(*IMPORTED, since="2026-12-03"),
        {"verdict": ReportVerdict.YES_BUT, "taken": 30, "history": None}
        | {"summary": f"{UNDRILLED}: 30 taken, 30 verified. It is unknown whether there were gaps in coverage."},
    ),
}


@rows("judge, fields", REPORTS)
def test_month_is_judged(judge: Callable[[], MonthlyReport], fields: dict[str, object]) -> None:
    found = judge()

    for name, expected in fields.items():
        value = getattr(found, name)
        assert (len(value) if isinstance(value, tuple) and isinstance(expected, int) else value) == expected, name


def test_signatures_that_are_missing_or_that_nobody_checked_are_a_remark() -> None:
    """An auditor would take the signature of the page for one of what it tells."""
    [remark] = report(*DAILY)().remarks

    assert "were not checked" in remark
    assert "30 backups from this month have no trusted signature" in " ".join(UNSIGNED_ONES().remarks)


def test_changes_that_were_recorded_count_when_neither_log_nor_snapshots_are_kept() -> None:
    """Each snapshot was compared with the log that led to it, and the line of a removed one says so."""
    days = [compared(each, before) for before, each in pairwise(DAILY)]
    lines = [line_of(each, revision=int(each.taken_at.timestamp())) for each in days[:20]]
    said = [replace(line, removed=line.removed.replace(recorded_after=line.removed.revision - 86400)) for line in lines]
    terms = ReportSettings(objectives=Objectives(rpo=timedelta(minutes=1)), policy=RetentionPolicy(keep_last=1))
    facts = MonthFacts(
        month=NOVEMBER,
        now=moment("2026-12-05"),
        catalog=catalog_of(DAILY[0], *days[20:]),
        retained_times=tuple(each.taken_at for each in days[20:]),
        deletions_recorded_since=moment("2026-10-01"),
    )

    recorded, silent = (
        build_monthly_report(replace(facts, removed=tuple(each)), terms).history for each in (said, lines)
    )

    assert recorded is not None
    assert silent is not None
    assert (recorded.share, recorded.worst) == (1.0, timedelta(seconds=10))
    assert silent.missed > 18 * DAY


def test_damage_that_was_found_before_a_removal_is_told() -> None:
    failed = PastVerification(level=VerificationLevel.STORED, result=VerificationResult.FAILED, at=LOST.taken_at + DAY)

    found = report(*REST, removed=(line_of(LOST, proofs=[*line_of(LOST).removed.proofs, failed]),))()

    assert ([each.snapshot_id for each in found.damaged], len(found.gaps)) == ([str(LOST.id)], 1)


def test_reasons_are_counted_without_what_is_about_one_snapshot_alone() -> None:
    """Else a month of another tool's files would have a reason for each."""
    said = "the tool that wrote it has removed its file"
    removed = [line_of(s, reason=f"{said} etcd-snapshot-cp1-{s.taken_at:%Y-%m-%d_%H%M}.zip") for s in DAILY[10:15]]

    [found] = report(*HOLED, removed=tuple(removed))().removed

    assert (found.reason, found.count) == (f"{said} …", 5)


NOW = moment("2026-12-22 03:00")
NOVEMBERS = [
    "2026-11",
    "2026-11 ",
    "2026/11",
    "202611",
    "11/2026",
    "11.2026",
    "November",
    "nov",
    "Nov 2026",
    "nov-2026",
]


def test_month_is_read_as_people_write_it() -> None:
    """A name without a year is the last such month that has begun."""
    months = dict.fromkeys(NOVEMBERS, "2026-11") | {"december": "2026-12", "january": "2026-01"}

    assert {text: str(Month.parse(text, now=NOW, time_zone="UTC")) for text in months} == months
    assert str(Month.parse("december", now=moment("2027-01-02"), time_zone="UTC")) == "2026-12"


@pytest.mark.parametrize("text", ["2027-01", "13/2026", "ju 2026", "ma", ""])
def test_what_is_no_month_that_was_is_refused_with_one_that_is(text: str) -> None:
    to_come = "January 2027 has not started yet; the last complete month is 2026-11"

    with pytest.raises(ValueError, match=to_come if text == "2027-01" else "use the format YYYY-MM, such as 2026-11"):
        Month.parse(text, now=NOW, time_zone="UTC")


def test_month_ends_at_midnight_of_its_time_zone() -> None:
    """October has an hour more in Berlin, and is over an hour before London's."""
    month = Month(2026, 10, "Europe/Berlin")
    days = list(month.days())

    assert (month.start, month.end) == (moment("2026-09-30 22:00"), moment("2026-10-31 23:00"))
    assert len(days) == 31
    assert {end - begin for begin, end in days} == {timedelta(hours=24), timedelta(hours=25)}
    assert str(Month.of(moment("2026-12-31 23:30"), "Europe/Berlin")) == "2027-01"
    assert [str(month) for month in (Month(2026, 1).previous, Month(2026, 12).following)] == ["2025-12", "2027-01"]
