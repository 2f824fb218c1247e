"""Combines a cluster's health, readiness and objectives into the answers of `etcd-dr status`.

The status has the worst severity of the three checks, so it is never better than that of a subcommand.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity, worst_first, worst_severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import build_health_report, evaluate
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.objects.relaxed_webhooks import WEBHOOK_RELAXED
from etcd_dr.domain.readiness.objectives import Objectives, ObjectivesReport, ObjectiveStatus
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessVerdict
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery
from etcd_dr.domain.signatures import UncheckedSigning
from etcd_dr.errors import Failure

_OBJECTIVE_SEVERITIES = {
    ObjectiveStatus.UNSET: Severity.OK,
    ObjectiveStatus.MET: Severity.OK,
    ObjectiveStatus.AT_RISK: Severity.WARNING,
    ObjectiveStatus.BROKEN: Severity.CRITICAL,
    ObjectiveStatus.UNKNOWN: Severity.UNKNOWN,
}


class EtcdState(StrEnum):
    """The answer to whether etcd is healthy."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    """The cluster has quorum, but there is a problem with its members."""
    NO_QUORUM = "no-quorum"
    DATA_LOST = "data-lost"
    """The cluster has quorum, but keys were deleted in bulk, or it is missing data that a snapshot contains."""
    UNKNOWN = "unknown"


class BackupState(StrEnum):
    """The answer to whether the backups are current."""

    CURRENT = "current"
    OVERDUE = "overdue"
    """The newest verified snapshot is older than the schedule allows, or the RPO is missed."""
    UNSCHEDULED = "unscheduled"
    """A verified snapshot exists, but no schedule is configured."""
    STOPPED = "stopped"
    """The newest verified snapshot is not overdue yet, but no operator is taking the next one."""
    MOVED = "moved"
    """The cluster's backups continue in another store."""
    UNSIGNED = "unsigned"
    """The newest snapshot is unsigned, unlike earlier snapshots, so a restore with the key does not use it."""
    MISSING = "missing"
    """There is no verified snapshot."""
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class RecoveryNotice:
    """An unfinished recovery, and the commands that resume or abort it."""

    progress: MonitoredRecovery
    next_step: str

    @property
    def finding(self) -> Finding:
        return Finding("recovery.unfinished", Severity.WARNING, self.progress.summary, self.next_step)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOverview:
    """The results of the three checks, which are based on the same `snapshots`."""

    health: HealthReport
    readiness: Readiness
    snapshots: SnapshotFacts
    configured_objectives: Objectives
    recovery: RecoveryNotice | None = None

    @property
    def cluster(self) -> str:
        return self.health.cluster

    @property
    def objectives(self) -> ObjectivesReport | None:
        """The evaluated objectives, or None if the store could not be read."""
        return self.snapshots.objectives

    @property
    def rpo_status(self) -> ObjectiveStatus:
        return self._own_objectives.rpo.status if self._own_objectives is not None else ObjectiveStatus.UNKNOWN

    @property
    def rto_status(self) -> ObjectiveStatus:
        return self._own_objectives.rto.status if self._own_objectives is not None else ObjectiveStatus.UNKNOWN

    @property
    def _own_objectives(self) -> ObjectivesReport | None:
        """The evaluated objectives, unless the snapshots may belong to another cluster."""
        is_mismatch = any(reason.code == "cluster.mismatch" for reason in self.readiness.reasons)
        return None if is_mismatch else self.objectives

    @property
    def severity(self) -> Severity:
        severities = [worst_severity([*self.health.findings, *self.reasons])]
        if self.objectives is not None:
            severities.append(_OBJECTIVE_SEVERITIES[self.objectives.actionable_status])
        if self.recovery is not None:
            severities.append(self.recovery.finding.severity)
        worst = max(severities, key=lambda severity: severity.rank)
        if worst.rank < Severity.UNKNOWN.rank and self._has_unknown_answer:
            return Severity.UNKNOWN
        return Severity.OK if worst is Severity.INFO else worst

    @property
    def reasons(self) -> tuple[Finding, ...]:
        """The reasons for the readiness verdict, followed by the reasons why reprovisioning may fail.

        Reprovisioning often cannot be verified for a reason that the user cannot remove, such as keys that are kept
        elsewhere. Such a reason is a note. It is a warning only if it is known to fail.
        """
        reprovision = (
            replace(reason, severity=Severity.WARNING if reason.severity is Severity.CRITICAL else Severity.INFO)
            for reason in self.readiness.reprovision.reasons
        )
        return (*self.readiness.reasons, *(reprovision if self.readiness.reprovision.has_usable_snapshot else ()))

    @property
    def etcd(self) -> EtcdState:
        verdict = self.health.quorum.verdict
        if verdict is QuorumVerdict.LOST_MAY_RETURN:
            return EtcdState.NO_QUORUM
        if not verdict.has_quorum:
            return EtcdState.UNKNOWN
        if any(finding.is_data_loss for finding in (*self.health.findings, *self.readiness.reasons)):
            return EtcdState.DATA_LOST
        store_codes = {finding.code for finding in evaluate(_without_members(self.snapshots, self.health.taken_at))}
        other_codes = {*store_codes, WEBHOOK_RELAXED}
        severity = worst_severity(finding for finding in self.health.findings if finding.code not in other_codes)
        return EtcdState.DEGRADED if severity.rank > Severity.INFO.rank else EtcdState.HEALTHY

    @property
    def backups(self) -> BackupState:
        readiness = self.readiness
        if readiness.source is None:
            return BackupState.MISSING if readiness.verdict is ReadinessVerdict.NO else BackupState.UNKNOWN
        if (move := self.snapshots.catalog.move) is not None:
            return BackupState.MOVED if move.is_trusted else BackupState.UNKNOWN
        if readiness.source.signature.signing is UncheckedSigning.STOPPED:
            return BackupState.UNSIGNED
        if readiness.rpo is None:
            return BackupState.UNKNOWN
        # The date of a file does not bound the loss, but it shows whether the backups arrive on time.
        if readiness.rpo.age is None and not (readiness.rpo.is_dated_by_file or readiness.rpo.is_broken_by_unknown_age):
            return BackupState.UNKNOWN
        if _has_problem(readiness.reasons, "schedule.none"):
            return BackupState.UNSCHEDULED
        if _has_problem(self.health.findings, "snapshot.stale") or readiness.rpo.status is ObjectiveStatus.BROKEN:
            return BackupState.OVERDUE
        if _has_problem(self.health.findings, "operator.absent"):
            return BackupState.STOPPED
        return BackupState.UNKNOWN if self.is_schedule_unknown else BackupState.CURRENT

    @property
    def is_schedule_unknown(self) -> bool:
        """Whether the snapshots have a schedule that is neither configured here nor recorded in the store."""
        return not self.snapshots.uses_external_backups and self._has_schedule_note

    @property
    def is_schedule_assumed(self) -> bool:
        """Whether another tool has saved too few backups to infer its schedule, so that a daily one is assumed."""
        return self.snapshots.uses_external_backups and self._has_schedule_note

    @property
    def _has_schedule_note(self) -> bool:
        return any(reason.code == "schedule.none" and reason.severity is Severity.INFO for reason in self.reasons)

    @property
    def _has_unknown_answer(self) -> bool:
        return self.etcd is EtcdState.UNKNOWN or self.backups is BackupState.UNKNOWN


def worst_status(statuses: Iterable[ClusterOverview]) -> ClusterOverview:
    return max(statuses, key=lambda status: status.severity.rank)


def report_without_members(failure: Failure, snapshots: SnapshotFacts, *, cluster: str, now: datetime) -> HealthReport:
    """Return the health report of a cluster whose members could not be queried. The backups are still evaluated."""
    report = build_health_report(_without_members(snapshots, now), cluster=cluster)
    finding = Finding(
        "access.local_fault",
        Severity.UNKNOWN,
        f"cannot query etcd: {failure.message}",
        failure.next_step,
        evidence={"error_code": failure.code},
    )
    quorum = Quorum(QuorumVerdict.CANNOT_TELL, "no member was queried", would_tell=failure.next_step)
    return replace(report, quorum=quorum, findings=worst_first([finding, *report.findings]))


def _has_problem(findings: Iterable[Finding], code: str) -> bool:
    return any(finding.code == code and finding.severity.rank > Severity.INFO.rank for finding in findings)


def _without_members(snapshots: SnapshotFacts, now: datetime) -> ClusterCheck:
    """Return a check for which only the store rules run."""
    return ClusterCheck(Observation(now, ()), snapshots=snapshots)
