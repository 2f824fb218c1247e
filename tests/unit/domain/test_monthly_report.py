"""The monthly report, which states whether backups were taken, verified and restored."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from itertools import pairwise

import pytest

from etcd_dr.domain.monthly_report.report import (
    ExcludedSnapshot,
    Month,
    MonthFacts,
    MonthlyReport,
    ReportSettings,
    ReportVerdict,
)
from etcd_dr.domain.monthly_report.rules import build_monthly_report
from etcd_dr.domain.readiness.objectives import Objectives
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
from fakes.catalog import catalog_of, signed, snapshot, utc_time
from fakes.change_log import with_log_comparison
from fakes.objectives import with_passed_drill

NOVEMBER = Month(2026, 11)
DAY = timedelta(days=1)
DAILY = [snapshot(NOVEMBER.start + day * DAY) for day in range(-1, 31)]
"""One snapshot per day from October 31 to December 1. `DAILY[n]` was taken on November n."""
FIVE_DAYS = DAILY[10:15]
WITHOUT_FIVE_DAYS = catalog_of(*DAILY[:10], *DAILY[15:])
TENTH = DAILY[10]
WITHOUT_TENTH = catalog_of(*DAILY[:10], *DAILY[11:])
TRUSTED = SignatureCheck(SignatureStatus.SIGNED, "operator@prod", "ssh-ed25519 AAAA")
NO_DRILL = "Backups were taken and verified, but none was restored in a drill"


def november_report(
    catalog: Catalog,
    *,
    now: str = "2026-12-05",
    monitored_since: str = "2026-10-01",
    keep_last: int = 0,
    **fields: object,
) -> MonthlyReport:
    """Build the report with an RPO of 25 hours. `fields` are passed to `MonthFacts`."""
    retained_times = tuple(entry.taken_at for entry in catalog.all_snapshots)
    facts = MonthFacts(
        month=NOVEMBER,
        now=utc_time(now),
        catalog=catalog,
        monitored_since=utc_time(monitored_since),
        retained_times=retained_times,
        **fields,
    )
    settings = ReportSettings(
        objectives=Objectives(rpo=timedelta(hours=25)), policy=RetentionPolicy(keep_last=keep_last)
    )
    return build_monthly_report(facts, settings)


def removal_record(pruned: Snapshot, signature: SignatureCheck = TRUSTED, **overrides: object) -> CheckedRemoval:
    fields = {
        "id": str(pruned.id),
        "cluster": "prod",
        "taken_at": pruned.taken_at,
        "finished_at": pruned.finished_at,
        "removed_at": pruned.taken_at + 2 * DAY,
        "removed_by": "retention",
        "reason": f"daily: {DAILY[0].id} covers the same period",
        "revision": 1,
        "database_bytes": 1,
        "verifications": [
            PastVerification(level=check.level, result=check.result, at=check.at) for check in pruned.verifications
        ],
    }
    return CheckedRemoval(RemovedSnapshot.model_validate(fields | overrides), signature)


def test_verdict_is_yes_with_verified_backups_a_drill_and_no_gaps() -> None:
    drill = with_passed_drill(DAILY[9], seconds=60).verifications[-1].replace(at=utc_time("2026-11-20"))

    report = november_report(catalog_of(*DAILY), drills=((str(DAILY[9].id), drill),))

    assert report.verdict is ReportVerdict.YES
    assert report.summary == (
        "Backups were taken, verified and restored: 30 taken, 30 verified, 1 of 1 drill passed. "
        "No gaps in coverage were found."
    )


def test_summary_mentions_that_no_drill_ran() -> None:
    report = november_report(catalog_of(*DAILY))

    assert report.summary == f"{NO_DRILL}: 30 taken, 30 verified. No gaps in coverage were found."


def test_summary_mentions_a_gap() -> None:
    report = november_report(WITHOUT_FIVE_DAYS)

    assert report.summary == f"{NO_DRILL}: 25 taken, 25 verified. There was one gap in coverage, lasting 4 d 23 h."


@pytest.mark.parametrize("keep_last", [0, 1])
def test_verdict_is_no_for_a_month_without_backups_regardless_of_retention(keep_last: int) -> None:
    assert november_report(catalog_of(DAILY[0]), keep_last=keep_last).verdict is ReportVerdict.NO


def test_verdict_is_unknown_if_monitoring_started_after_the_month() -> None:
    assert november_report(catalog_of(), monitored_since="2026-12-01").verdict is ReportVerdict.UNKNOWN


def test_unsigned_snapshots_count_as_neither_backups_nor_gaps() -> None:
    unsigned = tuple(replace(entry, signature=UNSIGNED) for entry in DAILY)

    report = november_report(Catalog("prod", (), unsigned=unsigned))

    assert report.verdict is ReportVerdict.UNKNOWN
    assert report.taken == 0
    assert len(report.unsigned) == 30
    assert report.gaps == ()
    assert report.summary == "There is no evidence of backups, because the 30 backups found have no trusted signature."
    assert "30 backups from this month have no trusted signature" in " ".join(report.remarks)


def test_pruned_snapshot_counts_if_its_removal_record_is_trusted() -> None:
    report = november_report(WITHOUT_FIVE_DAYS, removed=tuple(map(removal_record, FIVE_DAYS)))

    assert report.gaps == ()
    assert report.unknown == ()
    assert report.taken == 30
    assert report.retained == 25
    assert report.signers == {"operator@prod": 5}


@pytest.mark.parametrize(
    "records",
    [
        pytest.param([removal_record(entry, UNSIGNED) for entry in FIVE_DAYS], id="unsigned records"),
        pytest.param(
            [removal_record(entry, was_vouched_for=False, verifications=[]) for entry in FIVE_DAYS],
            id="unsigned snapshots",
        ),
    ],
)
def test_untrusted_removal_records_leave_the_coverage_unknown(records: list[CheckedRemoval]) -> None:
    report = november_report(WITHOUT_FIVE_DAYS, removed=tuple(records))

    assert report.gaps == ()
    assert report.taken == 25
    assert len(report.unsigned) == 5
    assert len(report.unknown) == 1


def test_vanished_snapshot_is_listed_once_and_is_not_a_gap() -> None:
    catalog = replace(WITHOUT_TENTH, vanished=(VanishedSnapshot(str(TENTH.id), "newest.json"),))

    report = november_report(catalog, removed=(removal_record(TENTH, UNSIGNED),))

    assert report.verdict is ReportVerdict.YES_BUT
    assert report.unsigned == ()
    assert report.gaps == ()
    assert report.vanished == (ExcludedSnapshot(str(TENTH.id), "referenced by newest.json"),)


def test_signed_backups_need_no_remark() -> None:
    assert november_report(catalog_of(*map(signed, DAILY))).remarks == ()


def test_report_for_the_current_month_ends_now() -> None:
    report = november_report(catalog_of(*map(signed, DAILY[:10])), now="2026-11-09 12:00")

    assert report.until == utc_time("2026-11-09 12:00")
    assert report.gaps == ()
    assert report.taken == 9
    assert report.remarks == ("The month is not over. This report covers the period up to 2026-11-09 12:00.",)


def test_gaps_are_unknown_if_the_backups_were_imported_later() -> None:
    imported = [
        Snapshot.of(entry.manifest.replace(finished_at=utc_time("2026-12-03")), entry.verifications)
        for entry in DAILY[1:]
    ]

    report = november_report(catalog_of(*imported), monitored_since="2026-12-03")

    assert report.verdict is ReportVerdict.YES_BUT
    assert report.taken == 30
    assert report.history is None
    assert report.summary == f"{NO_DRILL}: 30 taken, 30 verified. It is unknown whether there were gaps in coverage."


def test_adds_a_remark_if_signatures_were_not_checked() -> None:
    """An auditor could otherwise assume that the report's own signature also covers the backups."""
    [remark] = november_report(catalog_of(*DAILY)).remarks

    assert "were not checked" in remark


def test_change_log_coverage_counts_after_the_log_and_its_snapshots_are_pruned() -> None:
    """A removal record states whether the snapshot was compared with the change log that preceded it."""
    snapshots = [with_log_comparison(entry, previous) for previous, entry in pairwise(DAILY)]
    records = [removal_record(entry, revision=int(entry.taken_at.timestamp())) for entry in snapshots[:20]]
    records_with_log = [
        replace(record, removed=record.removed.replace(recorded_after=record.removed.revision - 86400))
        for record in records
    ]
    settings = ReportSettings(objectives=Objectives(rpo=timedelta(minutes=1)), policy=RetentionPolicy(keep_last=1))
    facts = MonthFacts(
        month=NOVEMBER,
        now=utc_time("2026-12-05"),
        catalog=catalog_of(DAILY[0], *snapshots[20:]),
        retained_times=tuple(entry.taken_at for entry in snapshots[20:]),
        deletions_recorded_since=utc_time("2026-10-01"),
    )

    with_log = build_monthly_report(replace(facts, removed=tuple(records_with_log)), settings).history
    without_log = build_monthly_report(replace(facts, removed=tuple(records)), settings).history

    assert with_log is not None
    assert with_log.share == 1.0
    assert with_log.worst == timedelta(seconds=10)
    assert without_log is not None
    assert without_log.missed > 18 * DAY


def test_reports_damage_that_was_detected_before_the_snapshot_was_pruned() -> None:
    failed = PastVerification(level=VerificationLevel.STORED, result=VerificationResult.FAILED, at=TENTH.taken_at + DAY)
    record = removal_record(TENTH, verifications=[*removal_record(TENTH).removed.verifications, failed])

    report = november_report(WITHOUT_TENTH, removed=(record,))

    assert [entry.snapshot_id for entry in report.damaged] == [str(TENTH.id)]
    assert len(report.gaps) == 1


def test_groups_removal_reasons_that_differ_only_in_the_file_name() -> None:
    """Otherwise the report would list a separate reason for every external backup."""
    reason = "the tool that wrote it has removed its file"
    records = [
        removal_record(entry, reason=f"{reason} etcd-snapshot-cp1-{entry.taken_at:%Y-%m-%d_%H%M}.zip")
        for entry in FIVE_DAYS
    ]

    [group] = november_report(WITHOUT_FIVE_DAYS, removed=tuple(records)).removed

    assert group.reason == f"{reason} …"
    assert group.count == 5


NOW = utc_time("2026-12-22 03:00")
NOVEMBER_SPELLINGS = [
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


def test_parses_common_month_formats() -> None:
    """A month name without a year refers to the most recent such month that has started."""
    months = dict.fromkeys(NOVEMBER_SPELLINGS, "2026-11") | {"december": "2026-12", "january": "2026-01"}

    assert {text: str(Month.parse(text, now=NOW, time_zone="UTC")) for text in months} == months
    assert str(Month.parse("december", now=utc_time("2027-01-02"), time_zone="UTC")) == "2026-12"


@pytest.mark.parametrize("text", ["13/2026", "ju 2026", "ma", ""])
def test_rejects_an_invalid_month_and_gives_an_example(text: str) -> None:
    with pytest.raises(ValueError, match="use the format YYYY-MM, such as 2026-11"):
        Month.parse(text, now=NOW, time_zone="UTC")


def test_rejects_a_future_month() -> None:
    with pytest.raises(ValueError, match="January 2027 has not started yet; the last complete month is 2026-11"):
        Month.parse("2027-01", now=NOW, time_zone="UTC")


def test_month_ends_at_midnight_in_its_time_zone() -> None:
    """In Berlin, October has an extra hour because daylight saving time ends."""
    month = Month(2026, 10, "Europe/Berlin")
    days = list(month.days())

    assert (month.start, month.end) == (utc_time("2026-09-30 22:00"), utc_time("2026-10-31 23:00"))
    assert len(days) == 31
    assert {end - start for start, end in days} == {timedelta(hours=24), timedelta(hours=25)}
    assert str(Month.of(utc_time("2026-12-31 23:30"), "Europe/Berlin")) == "2027-01"
    assert [str(month) for month in (Month(2026, 1).previous, Month(2026, 12).following)] == ["2025-12", "2027-01"]
