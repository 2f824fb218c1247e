"""The monthly report for a store in which retention has deleted most of the month's snapshots."""

from __future__ import annotations

from datetime import timedelta

from builders.environment import FakeEnvironment
from etcd_dr.documents.monthly_report import MonthlyReportDocument
from etcd_dr.domain.monthly_report.report import Month, MonthlyReport, ReportOrigin, ReportSettings, ReportVerdict
from etcd_dr.domain.monthly_report.rules import build_monthly_report
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import ClusterMarker
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.web.monthly_report import render_report
from etcd_dr.workflows.monthly_report import read_month
from fakes.catalog import snapshot, utc_time
from fakes.objectives import with_passed_drill
from scenarios.documented_json import differences, examples

HOUR = timedelta(hours=1)
SETTINGS = ReportSettings(
    objectives=Objectives(rpo=2 * HOUR, rto=timedelta(minutes=15)), policy=RetentionPolicy(keep_daily=60)
)
ORIGIN = ReportOrigin(created_by="root@node-1", tool_version="0.1.0", store="s3://backups/v1/prod/", retention="")
SNAPSHOT = snapshot("2026-10-14 23:00", plain=b"x")


def env_with_hourly_backups(start: str, end: str, *outages: tuple[str, str]) -> FakeEnvironment:
    """Store hourly snapshots except during the outages, then prune to one per day. The current date is November 12."""
    env = FakeEnvironment(now=utc_time("2026-11-12 09:00"))
    marker = ClusterMarker(cluster="prod", etcd_cluster_ids=("1",), created_at=utc_time(start), created_by="operator")
    env.store.add_object(env.layout.marker, canonical_json(marker))
    for hour in range((utc_time(end) - utc_time(start)) // HOUR):
        taken_at = utc_time(start) + hour * HOUR
        if not any(utc_time(since) < taken_at < utc_time(until) for since, until in outages):
            env.add_stored_snapshot(snapshot(taken_at, plain=b"x"))
    env.apply_retention(RetentionPolicy(keep_daily=60))
    return env


def build_report(env: FakeEnvironment, month: Month) -> MonthlyReport:
    return build_monthly_report(read_month(env.archive, month), SETTINGS)


def snapshot_drilled_at(at: str, *, seconds: float, result: VerificationResult = VerificationResult.PASSED) -> Snapshot:
    *verifications, drill = with_passed_drill(SNAPSHOT, seconds=seconds).verifications
    return Snapshot.of(
        SNAPSHOT.manifest, (*verifications, drill.replace(at=utc_time(at), result=result, detail="it does not start"))
    )


def test_reports_complete_gaps_but_counts_only_the_time_within_the_month() -> None:
    """In Berlin's time zone, October starts and ends during an outage, and one hour repeats when DST ends."""
    env = env_with_hourly_backups(
        "2026-09-28 00:00",
        "2026-11-03 00:00",
        ("2026-09-30 18:00", "2026-10-01 04:00"),
        ("2026-10-24 22:00", "2026-10-25 05:00"),
        ("2026-10-31 20:00", "2026-11-01 08:00"),
    )
    env.add_stored_snapshot(snapshot_drilled_at("2026-10-15 09:00", seconds=200))
    month = Month(2026, 10, "Europe/Berlin")

    report = build_report(env, month)

    assert [(gap.start, gap.end, gap.length / HOUR) for gap in report.gaps] == [
        (utc_time("2026-09-30 20:00"), utc_time("2026-10-01 04:00"), 6),
        (utc_time("2026-10-25 00:00"), utc_time("2026-10-25 05:00"), 5),
        (utc_time("2026-10-31 22:00"), utc_time("2026-11-01 08:00"), 1),
    ]
    assert report.history.missed / HOUR == 12
    assert report.history.until - report.history.since == month.end - month.start
    assert report.verdict == ReportVerdict.YES_BUT
    assert report.unknown == ()
    assert report.taken == 731
    assert report.verified == 731
    assert report.retained == 31
    [removed] = report.removed
    assert removed.by == "retention"
    assert removed.reason == "daily: period already covered by another"
    assert removed.count == 700
    assert report.summary == (
        "Backups were taken, verified and restored: 731 taken, 731 verified, 1 of 1 drill passed. There were 3 "
        "gaps in coverage. The longest lasted 6 h."
    )
    page = render_report(report, ORIGIN, file="report.html")
    assert "25 Oct 02:00 CEST" in page
    assert "25 Oct 06:00 CET" in page
    assert list(differences(examples()["report file"], MonthlyReportDocument.of(report, ORIGIN).to_dict())) == []

    # The report for an earlier month reads only the records that it needs, and requires no write access.
    env.store.calls.clear()
    build_report(env, Month(2026, 9))
    operations = [operation for operation, _ in env.store.calls]
    assert set(operations) == {"list", "list_folders", "get", "head"}
    assert operations.count("get") < 205


def test_reports_every_drill_of_a_snapshot() -> None:
    env = env_with_hourly_backups("2026-10-14 20:00", "2026-10-15 04:00")
    env.add_stored_snapshot(snapshot_drilled_at("2026-10-15 08:00", seconds=1000, result=VerificationResult.FAILED))
    env.add_stored_snapshot(snapshot_drilled_at("2026-10-15 09:00", seconds=200))

    report = build_report(env, Month(2026, 10))

    assert [(drill.result.value, drill.exceeds_rto) for drill in report.drills] == [("failed", True), ("passed", False)]
    assert report.verdict is ReportVerdict.YES_BUT


def test_periods_without_removal_records_are_unknown_rather_than_gaps() -> None:
    """Older releases did not record deletions, so hourly snapshots may or may not have existed."""
    env = env_with_hourly_backups("2026-09-10 00:00", "2026-09-13 00:00")
    for key in env.store.keys:
        if key.startswith(env.layout.removed):
            env.store.lose(key)
        elif key.endswith("manifest.json"):
            env.store.add_object(key, env.store.get(key, limit_bytes=1 << 20).replace(b'"previous":[],', b""))

    report = build_report(env, Month(2026, 9))

    assert [gap.length / HOUR for gap in report.unknown] == [21, 22, 22]
    assert report.verdict == ReportVerdict.YES_BUT
    assert "no record of backups deleted" in " ".join(report.remarks)


def test_escapes_text_from_the_store_in_html_but_not_in_json() -> None:
    """Write access to the bucket must not allow injecting markup into an audit report."""
    env = env_with_hourly_backups("2026-10-14 20:00", "2026-10-15 00:00")
    malicious = "<script>alert(1)</script>\x1b[2J\u202e"
    env.add_stored_snapshot(
        Snapshot.of(
            SNAPSHOT.manifest.replace(source=SNAPSHOT.manifest.source.replace(etcd_version=malicious)),
            SNAPSHOT.verifications,
        )
    )

    report = build_report(env, Month(2026, 10))
    page = render_report(report, ORIGIN, file="report.html")

    assert "<script" not in page
    assert "&lt;script&gt;alert(1)&lt;/script&gt;\\x1b[2J\\u202e" in page
    assert MonthlyReportDocument.of(report, ORIGIN).to_dict()["etcd_versions"] == [malicious]
