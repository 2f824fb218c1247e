"""Derives the answer to "can the cluster be recovered now?" from findings.

The findings come from the rules that domain/health/findings/readiness.py selects. Some of those rules also serve
`status health`, in which a severity states how urgent a problem is. `select_reasons` replaces that severity with the
problem's effect on a restore, and the most severe reason determines the verdict.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.changes.recording import RecordingSettings
from etcd_dr.domain.findings import Finding, Severity, worst_first, worst_severity
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.readiness.objectives import RpoStatus, RtoBasis, RtoStatus
from etcd_dr.domain.readiness.redundancy import Redundancy
from etcd_dr.domain.readiness.reprovision import ReprovisionStatus, evaluate_reprovision, without_usable_snapshot
from etcd_dr.domain.signatures import START_SIGNING_HINT
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.thresholds import Thresholds

IGNORED_CODES = frozenset({"copy.failing", "objective.rto_unmeasured"})
"""Codes of the selected rules that do not affect a restore."""
_RESTORABLE_DESPITE = frozenset(
    {
        "objective.rpo_broken",
        "secrets.closed",
        "signature.broken",
        "snapshot.hidden",
        "snapshot.stale",
        "snapshot.vanished",
        "store.marker_damaged",
        "watch.bad_files",
    }
)
"""Problems that can be critical in a health check, but do not prevent a restore. They count as warnings."""
_REASON_CODES = {
    "objective.rpo_broken": "objective.rpo",
    "objective.rpo_at_risk": "objective.rpo",
    "objective.rto_broken": "objective.rto",
    "objective.rto_at_risk": "objective.rto",
}
"""The released reason codes that differ from the finding's code."""
_SUPERSEDED_BY: Mapping[str, Collection[str]] = {
    "snapshot.stale": ("schedule.none",),
    "operator.absent": ("snapshot.stale",),
    "objective.rpo": ("snapshot.never", "cluster.mismatch"),
    "objective.rto": ("snapshot.never", "cluster.mismatch"),
}
"""Maps reason codes to the findings that make them meaningless."""


@dataclass(frozen=True, slots=True)
class ReadinessSettings:
    """Settings for evaluating a cluster's readiness.

    `thresholds` are multiples of the schedule interval. Data read from the store becomes stale after `reading_max_age`.
    `mass_deletion_hold` is how long to keep reporting a mass deletion. `is_external` is true if another tool takes the
    snapshots.
    """

    platform: str = "etcd"
    drill_max_age: timedelta | None = None
    thresholds: Thresholds = field(default_factory=Thresholds)
    keeps_control_plane_files: bool = False
    signing_advice: str = START_SIGNING_HINT
    reading_max_age: timedelta = timedelta(minutes=30)
    mass_deletion_hold: timedelta = timedelta(days=7)
    is_external: bool = False
    changes: RecordingSettings = field(default_factory=RecordingSettings)
    server: DistributionServer | None = None
    has_only_endpoints: bool = False
    """Whether the settings have the members' endpoints, but do not show how to reach their nodes."""
    has_loopback_endpoints: bool = False
    remote_stores: frozenset[str] = frozenset()
    """The names of the stores that do not appear to be on the cluster's machines."""


class ReadinessVerdict(StrEnum):
    """The readiness verdict.

    `UNKNOWN` means that the backup cannot currently be read, or that it may belong to another cluster.
    """

    YES = "yes"
    YES_BUT = "yes-but"
    UNKNOWN = "unknown"
    NO = "no"

    @classmethod
    def of(cls, severity: Severity) -> ReadinessVerdict:
        verdicts = {Severity.WARNING: cls.YES_BUT, Severity.UNKNOWN: cls.UNKNOWN, Severity.CRITICAL: cls.NO}
        return verdicts.get(severity, cls.YES)

    @property
    def label(self) -> str:
        return "yes, with warnings" if self is ReadinessVerdict.YES_BUT else self.value

    @property
    def exit_status(self) -> int:
        """The Nagios-style exit status."""
        return {
            ReadinessVerdict.YES: 0,
            ReadinessVerdict.YES_BUT: 1,
            ReadinessVerdict.NO: 2,
            ReadinessVerdict.UNKNOWN: 3,
        }[self]


@dataclass(frozen=True, slots=True)
class RecoveryTimeEstimate:
    """The estimated duration of a recovery from a snapshot until etcd serves, excluding human response time.

    `restore_seconds` covers downloading, verifying and restoring the snapshot, and starting etcd. `nodes_seconds`
    covers stopping etcd and installing the data on the nodes. Because drills do not touch the nodes, `nodes_seconds` is
    always estimated from typical rates.
    """

    restore_seconds: float
    nodes_seconds: float
    basis: RtoBasis
    drilled_at: datetime | None = None
    drilled_snapshot_id: str | None = None

    @property
    def seconds(self) -> float:
        return self.restore_seconds + self.nodes_seconds


@dataclass(frozen=True, slots=True)
class Readiness:
    """A cluster's readiness verdict and the reasons for it, most severe first.

    `as_of` is when the store was last read, or None if it has not been read. `source` is the snapshot that a recovery
    would restore. `rpo`, `rto` and `estimate` are None if there is no such snapshot, or if it may be a backup of another
    cluster.
    """

    cluster: str
    evaluated_at: datetime
    as_of: datetime | None
    source: Snapshot | None
    rpo: RpoStatus | None
    rto: RtoStatus | None
    estimate: RecoveryTimeEstimate | None
    reasons: tuple[Finding, ...]
    reprovision: ReprovisionStatus
    """Whether `source` also survives the loss of all machines. This does not affect `verdict`."""
    redundancy: Redundancy | None = None
    """The stores that hold `source`, or None if the cluster has no copies."""

    @property
    def verdict(self) -> ReadinessVerdict:
        return ReadinessVerdict.of(worst_severity(self.reasons))

    @property
    def backup_verdict(self) -> ReadinessVerdict:
        """The verdict for the backup alone, which is as usable as before if only the nodes are inaccessible."""
        return ReadinessVerdict.of(_backup_severity(self.reasons))

    @property
    def summary(self) -> str:
        first = next((reason.summary for reason in self.reasons if reason.severity is not Severity.INFO), "")
        return f"{self.verdict.label}: {first}" if first else self.verdict.label


def select_reasons(findings: Sequence[Finding], catalog: Catalog) -> tuple[Finding, ...]:
    """Return the findings that matter for a restore, with their reason codes and their effects, most severe first."""
    codes = {finding.code for finding in findings}
    reasons = []
    for finding in findings:
        code = _reason_code(finding, catalog)
        if code not in IGNORED_CODES and codes.isdisjoint(_SUPERSEDED_BY.get(code, ())):
            reasons.append(replace(finding, code=code, severity=_effect_on_restore(finding, codes)))
    return worst_first(reasons)


def _reason_code(finding: Finding, catalog: Catalog) -> str:
    if finding.code != "snapshot.never":
        return _REASON_CODES.get(finding.code, finding.code)
    if catalog.snapshots:
        return "snapshot.none_proven"
    return "signature.none" if catalog.unsigned else "snapshot.none"


def _effect_on_restore(finding: Finding, codes: Collection[str]) -> Severity:
    """Return the severity of a finding as a reason. `codes` has the codes of all findings."""
    has_no_snapshot = "snapshot.never" in codes
    if_absent = Severity.UNKNOWN if "copy.unreadable" in codes else Severity.CRITICAL  # That store may have a snapshot.
    match finding.code:
        case "snapshot.never" | "snapshot.archived":
            return if_absent
        case "snapshot.hidden" if has_no_snapshot:
            return if_absent
        case "copy.unreadable" if has_no_snapshot:
            return Severity.UNKNOWN
        case "snapshot.inaccessible":
            return Severity.UNKNOWN
        case "objective.rpo_at_risk" | "objective.rto_at_risk":
            return Severity.INFO
        case code if code in _RESTORABLE_DESPITE and finding.severity is Severity.CRITICAL:
            return Severity.WARNING
        case _:
            return finding.severity


def _backup_severity(reasons: Sequence[Finding]) -> Severity:
    return worst_severity(reason for reason in reasons if reason.code != "nodes.no_access")


def reprovision_status(
    source: Snapshot | None, catalog: Catalog, reasons: Sequence[Finding], *, remote_stores: frozenset[str]
) -> ReprovisionStatus:
    severity = _backup_severity(reasons)  # Access to the current nodes is irrelevant after they are lost.
    if source is None or severity in (Severity.CRITICAL, Severity.UNKNOWN):
        return without_usable_snapshot(is_certain=severity is Severity.CRITICAL)
    return evaluate_reprovision(source, catalog.snapshots, remote_stores=remote_stores)


def estimate_recovery_time(source: Snapshot, rto: RtoStatus, *, platform: str) -> RecoveryTimeEstimate | None:
    if rto.expected is None or rto.basis is None:
        return None
    rates = RestoreRates.observed((), platform=platform)
    members = max(1, sum(not member.is_learner for member in source.manifest.topology))
    size_bytes = source.summary.database_bytes
    install_seconds = (members + 1) // 2 * size_bytes / rates.place_bytes_per_second  # two nodes at a time
    return RecoveryTimeEstimate(
        restore_seconds=rto.expected.total_seconds(),
        nodes_seconds=rates.fence_seconds + rates.stop_seconds + install_seconds,
        basis=rto.basis,
        drilled_at=rto.drilled_at,
        drilled_snapshot_id=rto.snapshot_id,
    )
