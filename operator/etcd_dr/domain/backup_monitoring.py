"""Evaluates how well another tool's backup job works, for `snapshot verify-external`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.external_backups.evaluation import (
    backup_file_name,
    bad_file_evidence,
    describe_failure,
    evaluate_external_files,
    evaluate_padding,
    evaluate_wal_writes,
    next_step_for,
)
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger
from etcd_dr.domain.findings import Finding, Severity, worst_severity
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import evaluate_age
from etcd_dr.domain.snapshots.ordering import find_misdated
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification
from etcd_dr.domain.text import format_count, format_duration, singular_or_plural
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class ExternalBackupEvaluation:
    summary: str
    findings: tuple[Finding, ...]

    @property
    def severity(self) -> Severity:
        return worst_severity(self.findings)

    @classmethod
    def of(
        cls,
        catalog: Catalog,
        ledger: ExternalBackupLedger,
        *,
        now: datetime,
        interval: timedelta | None,
        thresholds: Thresholds,
        limit: int,
        unsettled_count: int = 0,
        failed_drill: Verification | None = None,
    ) -> ExternalBackupEvaluation:
        """Evaluate the results of scanning external backups, and return a summary and the findings.

        `interval` is the expected time between backups. `limit` is the maximum number of files that the scan reads.
        `unsettled_count` is the number of files that may not be completely written yet.
        """
        good = catalog.newest_verified
        if good is None:
            first, *others = _explain_no_good_backup(ledger, limit=limit, unsettled_count=unsettled_count)
            return cls(first.summary, (first, *others))
        findings = [*_evaluate_age(good, now=now, interval=interval, thresholds=thresholds)]
        findings += evaluate_external_files(ledger, last_good_at=good.taken_at, are_files_listed=True)
        findings += evaluate_padding(catalog)
        findings += evaluate_wal_writes(catalog)
        findings += _explain_newer_files(good, catalog, now=now)
        if failed_drill is not None:
            summary = f"the drill failed to restore the newest good backup: {failed_drill.detail}"
            findings.append(Finding("drill.failed", Severity.CRITICAL, summary, ""))
        return cls(_summarize(good, catalog, ledger, now=now), tuple(findings))


def _explain_no_good_backup(ledger: ExternalBackupLedger, *, limit: int, unsettled_count: int) -> Iterator[Finding]:
    checked = len(ledger.failed_backups)
    checked_all = not ledger.beyond_limit
    if checked and all(file.fault == "NO KEY" for file in ledger.failed_backups):
        backups = f"{checked} backups" if checked_all else f"{checked} newest backups"
        if checked == 1:
            backups = "only backup" if checked_all else "newest backup"
        summary = f"none of the available keys can decrypt the {backups}"
        yield Finding(
            "watch.bad_files",
            Severity.UNKNOWN,
            summary,
            next_step_for(ledger.failed_backups[0], list_hint=""),
            evidence=bad_file_evidence(ledger.failed_backups),
        )
        return
    if unsettled_count and not checked:
        summary = (
            f"no backups found yet: skipped {format_count(unsettled_count, 'file')} modified within the last minute "
            "(possibly "
            "incomplete)"
        )
        yield Finding(
            "watch.none",
            Severity.UNKNOWN,
            summary,
            hint("Check again in a minute:", ShellCommand("etcd-dr snapshot verify-external")),
        )
        return
    if checked and all(file.is_unreadable for file in ledger.failed_backups):
        newest = ledger.failed_backups[0]
        summary = f"none of the backups could be read: {describe_failure(newest)}"
        yield Finding(
            "watch.bad_files",
            Severity.UNKNOWN,
            summary,
            next_step_for(newest, list_hint=""),
            evidence=bad_file_evidence(ledger.failed_backups),
        )
        return
    next_step = (
        "Check that the location is correct. For the default location of each backup tool, see "
        "`etcd-dr docs external-backups`."
    )
    if not checked_all:
        next_step = hint(
            "Check older files as well:",
            ShellCommand(f"etcd-dr snapshot verify-external --limit {min(10 * limit, limit + ledger.beyond_limit)}"),
        )
    summary = "no etcd backups were found in this location"
    if checked:
        files = f"{checked} files" if checked_all else f"{checked} newest files"
        if checked == 1:
            files = "only file" if checked_all else "newest file"
        summary = f"no good backup was found after checking the {files}"
    yield Finding("watch.none", Severity.CRITICAL, summary, next_step)
    yield from evaluate_external_files(ledger, last_good_at=None, are_files_listed=True)


def _evaluate_age(
    good: Snapshot, *, now: datetime, interval: timedelta | None, thresholds: Thresholds
) -> Iterator[Finding]:
    evaluation = evaluate_age(
        good, now=now, interval=interval, thresholds=thresholds, is_external=True, noun="good backup"
    )
    if evaluation.is_ok:
        return
    next_step = "Check the log of the backup job."
    written_at = good.restorable_since
    if good.current_at is not None and good.current_at < good.taken_at:
        next_step = f"The job may read from a member that has stopped or lost quorum. {next_step}"
    elif written_at - good.taken_at > timedelta(days=1):
        next_step = (
            f"The file was written {format_duration(now - written_at)} ago. It may be a copy of an older "
            "backup, or the backup "
            f"host's clock may be wrong. {next_step}"
        )
    if interval is None and not is_in_future(good.taken_at, now=now):
        next_step += " If the job runs less often than daily, set `schedule` for the cluster in the configuration file."
    yield Finding("snapshot.stale", evaluation.severity, evaluation.summary, next_step)


def _explain_newer_files(good: Snapshot, catalog: Catalog, *, now: datetime) -> Iterator[Finding]:
    newer = [snapshot for snapshot in catalog.snapshots if snapshot.is_verified and snapshot.taken_at > good.taken_at]
    if not newer:
        return
    newest = max(newer, key=lambda snapshot: snapshot.taken_at)
    if (earlier := find_misdated(catalog.snapshots, now=now).get(newest.summary.id)) is not None:
        reason = (
            f"its revision ({newest.summary.revision}) is lower than the revision of the older file "
            f"{backup_file_name(earlier)} ({earlier.summary.revision}). The file may be a copy of an old backup, "
            "or the cluster may have been restored between the two backups"
        )
        next_step = (
            "If the file's date is correct, include it in the file name, for example etcd-2026-08-20T03:00:00Z.db."
        )
    elif not catalog.has_cluster_data(newest):
        reason = (
            f"it contains {format_count(newest.summary.live_keys, 'key')}, but {backup_file_name(good)} contains "
            f"{good.summary.live_keys}. The cluster appears to have been bootstrapped again with empty data"
        )
        next_step = "Check whether the cluster lost its data. Keep the older backup in the meantime."
    else:
        return
    yield Finding(
        "watch.newer_file_not_used",
        Severity.INFO,
        f"{backup_file_name(newest)} is intact and dated after the newest good backup, but is not used: {reason}",
        next_step,
        evidence={"files": len(newer), "newest": backup_file_name(newest)},
    )


def _summarize(good: Snapshot, catalog: Catalog, ledger: ExternalBackupLedger, *, now: datetime) -> str:
    age = (
        format_duration(now - good.current_at)
        if good.current_at
        else f"at least {format_duration(now - good.taken_at)}"
    )
    newer = ledger.failed_since(good.taken_at)
    if newer:
        files = "a newer file" if len(newer) == 1 else f"{len(newer)} newer files"
        problem = (
            "could not be read"
            if all(file.is_unreadable for file in newer)
            else f"{singular_or_plural(len(newer), 'is', 'are')} unusable"
        )
        return f"the newest good backup is {age} old, and {files} {problem}"
    checked = len(catalog.snapshots) + sum(not file.is_unreadable for file in ledger.failed_backups)
    intact = sum(snapshot.is_verified for snapshot in catalog.snapshots)
    return f"the newest good backup is {age} old ({intact} of {format_count(checked, 'checked backup')} intact)"
