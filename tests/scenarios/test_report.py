"""A month's report over a store that forgets: what was, what was not, and what nobody can tell any more."""

from __future__ import annotations

from datetime import timedelta

from builders.environment import FakeEnvironment
from etcd_dr.documents.monthly_report import MonthlyReportDocument
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.readiness.report import Month, MonthlyReport, ReportOrigin, ReportSettings, ReportVerdict
from etcd_dr.domain.readiness.report_rules import build_monthly_report
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.web.monthly_report import render_report
from etcd_dr.workflows.readiness.report import read_month
from fakes.catalog import moment, snapshot
from fakes.objectives import drilled
from scenarios.documented_json import differences, examples
from scenarios.kept_world import KeptWorld

HOUR = timedelta(hours=1)
TERMS = ReportSettings(
    objectives=Objectives(rpo=2 * HOUR, rto=timedelta(minutes=15)), policy=RetentionPolicy(keep_daily=60)
)
ORIGIN = ReportOrigin(created_by="root@node-1", tool_version="0.1.0", store="s3://backups/v1/prod/", retention="")
PLAIN = snapshot("2026-10-14 23:00", plain=b"x")


def hourly(begin: str, end: str, *outages: tuple[str, str]) -> FakeEnvironment:
    """Return a world in November with snapshots of every hour, of which retention has left the newest of each day."""
    world = KeptWorld()
    world.clock.advance((moment("2026-11-12 09:00") - world.clock.now()).total_seconds())
    marker = ClusterMarker(cluster="prod", etcd_cluster_ids=("1",), created_at=moment(begin), created_by="operator")
    world.store.plant(world.layout.marker, canonical_json(marker))
    for hour in range((moment(end) - moment(begin)) // HOUR):
        taken_at = moment(begin) + hour * HOUR
        if not any(moment(since) < taken_at < moment(until) for since, until in outages):
            world.plant(snapshot(taken_at, plain=b"x"))
    world.prune(keep_daily=60)
    return world


def report_of(world: FakeEnvironment, month: Month) -> MonthlyReport:
    return build_monthly_report(read_month(world.archive, month), TERMS)


def drilled_on(at: str, *, seconds: float, result: VerificationResult = VerificationResult.PASSED) -> Snapshot:
    *proofs, drill = drilled(PLAIN, seconds=seconds).verifications
    return Snapshot.of(
        PLAIN.manifest, (*proofs, drill.replace(at=moment(at), result=result, detail="it does not start"))
    )


def test_gaps_are_known_from_end_to_end_and_counted_for_what_lies_in_the_month() -> None:
    """Berlin's October begins and ends in the middle of an outage, and has an hour twice."""
    world = hourly(
        "2026-09-28 00:00",
        "2026-11-03 00:00",
        ("2026-09-30 18:00", "2026-10-01 04:00"),
        ("2026-10-24 22:00", "2026-10-25 05:00"),
        ("2026-10-31 20:00", "2026-11-01 08:00"),
    )
    world.plant(drilled_on("2026-10-15 09:00", seconds=200))
    month = Month(2026, 10, "Europe/Berlin")

    report = report_of(world, month)

    assert [(gap.start, gap.end, gap.length / HOUR) for gap in report.gaps] == [
        (moment("2026-09-30 20:00"), moment("2026-10-01 04:00"), 6),
        (moment("2026-10-25 00:00"), moment("2026-10-25 05:00"), 5),
        (moment("2026-10-31 22:00"), moment("2026-11-01 08:00"), 1),
    ]
    assert (report.history.missed / HOUR, report.history.until - report.history.since) == (12, month.end - month.start)
    assert (report.verdict, report.unknown, report.taken, report.verified, report.retained) == (
        ReportVerdict.YES_BUT,
        (),
        731,
        731,
        31,
    )
    [removed] = report.removed
    assert (removed.by, removed.reason, removed.count) == ("retention", "daily: period already covered by another", 700)
    assert report.summary == (
        "Backups were taken, verified and restored: 731 taken, 731 verified, 1 of 1 drill passed. There were 3 "
        "gaps in coverage. The longest lasted 6 h."
    )
    page = render_report(report, ORIGIN, file="report.html")
    assert "25 Oct 02:00 CEST" in page
    assert "25 Oct 06:00 CET" in page
    assert list(differences(examples()["report file"], MonthlyReportDocument.of(report, ORIGIN).to_dict())) == []

    # An earlier month: no more is read than it needs, and the rights to list and to read are enough.
    world.store.calls.clear()
    report_of(world, Month(2026, 9))
    operations = [operation for operation, _ in world.store.calls]
    assert set(operations) == {"list", "get"}
    assert operations.count("get") < 200


def test_each_drill_of_the_month_is_told_not_only_the_last_one_of_a_snapshot() -> None:
    world = hourly("2026-10-14 20:00", "2026-10-15 04:00")
    world.plant(drilled_on("2026-10-15 08:00", seconds=1000, result=VerificationResult.FAILED))
    world.plant(drilled_on("2026-10-15 09:00", seconds=200))

    report = report_of(world, Month(2026, 10))

    assert [(drill.result.value, drill.exceeds_rto) for drill in report.drills] == [("failed", True), ("passed", False)]
    assert report.verdict is ReportVerdict.YES_BUT


def test_time_before_removals_left_a_record_is_no_gap() -> None:
    """Hourly snapshots may have been there, or not: nothing tells, and the report says so."""
    world = hourly("2026-09-10 00:00", "2026-09-13 00:00")
    for key in world.store.keys:
        if key.startswith(world.layout.removed):
            world.store.lose(key)
        elif key.endswith("manifest.json"):
            world.store.plant(key, world.store.get(key, limit_bytes=1 << 20).replace(b'"previous":[],', b""))

    report = report_of(world, Month(2026, 9))

    assert ([gap.length / HOUR for gap in report.unknown], report.verdict) == ([21, 22, 22], ReportVerdict.YES_BUT)
    assert "no record of backups deleted" in " ".join(report.remarks)


def test_what_a_bucket_says_is_text_on_the_page_and_in_the_document() -> None:
    """Whoever may write to it writes no markup into what an auditor reads."""
    world, hostile = hourly("2026-10-14 20:00", "2026-10-15 00:00"), "<script>alert(1)</script>\x1b[2J\u202e"
    world.plant(
        Snapshot.of(
            PLAIN.manifest.replace(source=PLAIN.manifest.source.replace(etcd_version=hostile)), PLAIN.verifications
        )
    )

    report = report_of(world, Month(2026, 10))
    page = render_report(report, ORIGIN, file="report.html")

    assert "<script" not in page
    assert "&lt;script&gt;alert(1)&lt;/script&gt;\\x1b[2J\\u202e" in page
    assert MonthlyReportDocument.of(report, ORIGIN).to_dict()["etcd_versions"] == [hostile]
