"""Definitions of the gauges, which describe the observed state of the stores and clusters.

Gauges are computed from the status board on every scrape, so no stale series remain and time-dependent values are
always current. If a value is unknown, its series is not exported. A timestamp of 0 means that the event has never
occurred.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Generic, TypeVar

from etcd_dr.documents.readiness import ReasonWeight
from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.defragmentation import Defragmentation
from etcd_dr.domain.health.report import HealthReport, MemberHealth
from etcd_dr.domain.members.observation import Certificate
from etcd_dr.domain.readiness.objectives import ObjectivesReport, ObjectiveStatus
from etcd_dr.domain.readiness.verdict import Readiness
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import latest_data_time
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.domain.snapshots.signature_findings import count_unsigned
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.domain.upgrades.report import OutlookVerdict, UpgradeReport
from etcd_dr.operator.metrics import sections
from etcd_dr.operator.status import ClusterState
from etcd_dr.ports.operator import Leadership, LeadershipMode, LeadershipStatus

T = TypeVar("T")

SampleValue = bool | float | datetime | timedelta | None
GaugeValue = SampleValue | StrEnum | Mapping[Any, SampleValue]
Labeled = tuple[tuple[str, ...], T]


@dataclass(frozen=True, slots=True)
class Scrape:
    states: Sequence[ClusterState]
    leadership: Leadership
    now: datetime


@dataclass(frozen=True, slots=True)
class GaugeRow(Generic[T]):
    """The definition of a gauge that is computed from an object of type `T`.

    If `labels` is set, `value` returns either an enum or a mapping from label values to numbers. An enum is exported as
    one series per state: 1 for the current state and 0 for the others.
    """

    name: str
    value: Callable[[T], GaugeValue]
    text: str
    labels: str = ""


class GaugeTable(Generic[T]):
    """A group of gauges that describe the same kind of object, such as an etcd member.

    `labels` contains the label names, separated by spaces. `subjects` yields each object together with its label
    values.
    """

    def __init__(
        self, section: str, labels: str, subjects: Callable[[Scrape], Iterator[Labeled[T]]], *rows: GaugeRow[T]
    ) -> None:
        self.section = section
        self.labels = labels
        self.subjects = subjects
        self.rows = rows


def _per_store(select: Callable[[ClusterState, datetime], T | None]) -> Callable[[Scrape], Iterator[Labeled[T]]]:

    def subjects(scrape: Scrape) -> Iterator[Labeled[T]]:
        for state in scrape.states:
            if (subject := select(state, scrape.now)) is not None:
                yield (state.cluster, state.store), subject

    return subjects


def _per_cluster(select: Callable[[ClusterState], T | None]) -> Callable[[Scrape], Iterator[Labeled[T]]]:

    def subjects(scrape: Scrape) -> Iterator[Labeled[T]]:
        for state in scrape.states:
            if (subject := select(state)) is not None:
                yield (state.cluster,), subject

    return subjects


def _leadership_statuses(scrape: Scrape) -> Iterator[Labeled[LeadershipStatus]]:
    for status in scrape.leadership.statuses():
        yield (status.cluster,), status


def _process_leadership(scrape: Scrape) -> Iterator[Labeled[Leadership]]:
    yield (), scrape.leadership


class _CatalogStatistics:
    """Values that are derived from a catalog once per scrape and shared by several gauges."""

    def __init__(self, catalog: Catalog, now: datetime) -> None:
        self.catalog = catalog
        self._now = now
        self.newest = catalog.newest
        self.database = self.newest.manifest.database if self.newest else None
        self.verifications = self.newest.newest_verifications if self.newest else {}
        self.verified = [snapshot for snapshot in catalog.snapshots if snapshot.is_verified]
        drills = [result.drill for _, result in catalog.drills]
        self.last_drill = next(iter(drills), None)
        self.timed_drill = next((drill for drill in drills if drill and drill.rto_seconds is not None), None)

    def last_taken_at(self, snapshots: Iterable[Snapshot]) -> datetime | None:
        return self._latest(snapshot.taken_at for snapshot in snapshots)

    @property
    def restorable_at(self) -> datetime | None:
        return latest_data_time(self.verified, now=self._now)

    @property
    def drilled_at(self) -> datetime | None:
        return self._latest((self.catalog.last_good_drill_at, self.catalog.recovered_at))

    def count_by_level(self) -> Mapping[Any, SampleValue]:
        count = Counter(snapshot.level.value if snapshot.level else "none" for snapshot in self.catalog.snapshots)
        return {level: count[str(level)] for level in (*VerificationLevel, "none")}

    def hash_matches(self) -> SampleValue:
        result = self.verifications.get(VerificationLevel.CONSISTENT)
        return None if result is None or result.result is VerificationResult.INCONCLUSIVE else result.passed

    def drill_phases(self) -> Mapping[Any, SampleValue]:
        return dict(self.last_drill.phases) if self.last_drill else {}

    def _latest(self, timestamps: Iterable[datetime | None]) -> datetime | None:
        """Return the latest timestamp, ignoring future timestamps because they would suppress staleness alerts."""
        return max((at for at in timestamps if at is not None and not is_in_future(at, now=self._now)), default=None)


def _catalog_statistics(state: ClusterState, now: datetime) -> _CatalogStatistics | None:
    return _CatalogStatistics(state.catalog, now) if state.catalog is not None else None


def _objective_statuses(report: ObjectivesReport) -> dict[tuple[str, str], bool]:
    values = {}
    for objective, current in (("rpo", report.rpo.status), ("rto", report.rto.status)):
        for status in ObjectiveStatus:
            values[objective, status.value] = status is current
    return values


def _mass_deletions(scrape: Scrape) -> Iterator[Labeled[KeyCountDrop | None]]:
    for state in scrape.states:
        if state.mass_deletion_thresholds is not None and state.catalog is not None:
            deletion = state.open_mass_deletion(scrape.now)
            yield (state.cluster, state.store), deletion.drop if deletion else None


def _recoveries(scrape: Scrape) -> Iterator[Labeled[MonitoredRecovery]]:
    """Yield the current recovery of each cluster.

    A cluster is skipped if the last read of its store failed, because the information may be outdated.
    """
    for state in scrape.states:
        recovery = state.recovery.value
        if recovery is not None and state.catalog_failure is None:
            yield (state.cluster, recovery.recovery_id), recovery


def _store_conditions(scrape: Scrape) -> Iterator[Labeled[StoreCondition]]:
    for state in scrape.states:
        for store in state.stores:
            yield (state.cluster, store.name), store


def _copy_lags(scrape: Scrape) -> Iterator[Labeled[timedelta]]:
    for state in scrape.states:
        for store in state.stores:
            yield (state.cluster, store.name), state.copy_lag(store, scrape.now)


def _last_defragmentations(scrape: Scrape) -> Iterator[Labeled[Defragmentation]]:
    for state in scrape.states:
        latest = {result.member: result for result in state.upkeep.defragmented}
        for member, result in latest.items():
            yield (state.cluster, member), result


def _health_reports(scrape: Scrape) -> Iterator[Labeled[HealthReport]]:
    for state in scrape.states:
        if state.report is not None:
            yield (state.cluster,), state.report


def _members(scrape: Scrape) -> Iterator[Labeled[MemberHealth]]:
    for (cluster,), report in _health_reports(scrape):
        for member in report.members:
            yield (cluster, member.label), member


def _certificates(scrape: Scrape) -> Iterator[Labeled[Certificate]]:
    for (cluster,), report in _health_reports(scrape):
        for certificate in report.certificates:
            yield (cluster, certificate.role.value, certificate.source, certificate.subject), certificate


GAUGES: tuple[GaugeTable[Any], ...] = (
    GaugeTable[ClusterState](
        sections.JOBS,
        "cluster store",
        _per_store(lambda state, _: state),
        GaugeRow(
            "schedule_enabled",
            lambda state: state.schedule_gap is not None,
            "Whether a snapshot schedule is configured (1) or not (0).",
        ),
        GaugeRow(
            "schedule_interval_seconds",
            lambda state: state.current_interval,
            "Interval between scheduled snapshots, for alerting on stale snapshots. It is scaled so that a pause of the "
            "schedule since the newest verified snapshot, such as a weekend, counts as one interval.",
        ),
        GaugeRow(
            "next_run_timestamp_seconds",
            lambda state: state.next_start_at,
            "Unix time of the next snapshot run or retry.",
        ),
        GaugeRow(
            "snapshot_failures_in_a_row", lambda state: state.failures, "Number of consecutive failed snapshot runs."
        ),
    ),
    GaugeTable[LeadershipStatus](
        sections.REPLICAS,
        "cluster",
        _leadership_statuses,
        GaugeRow(
            "leader",
            lambda status: status.leads,
            "Whether this process is the [leader](concepts/high-availability.md) for the cluster (1) or not (0). "
            "With only "
            "one replica, that replica is the leader for all clusters.",
        ),
        GaugeRow(
            "lease_transitions",
            lambda status: status.fencing,
            "Latest term number of the cluster's lease, as observed by this replica.",
        ),
    ),
    GaugeTable[Leadership](
        sections.REPLICAS,
        "",
        _process_leadership,
        GaugeRow(
            "leadership_mode",
            lambda leadership: leadership.mode,
            "Current coordination mode of the replicas: `sole`, `leases` or `survival`. The value is 1 for the "
            "active mode.",
            "mode",
        ),
        GaugeRow(
            "survival_mode",
            lambda leadership: leadership.mode is LeadershipMode.SURVIVAL,
            "Whether leases are unavailable (1) or not (0). Without leases, scheduled snapshots continue and "
            "replicas coordinate through the store.",
        ),
    ),
    GaugeTable[ClusterState](
        sections.STORE,
        "cluster store",
        _per_store(lambda state, _: state),
        GaugeRow(
            "store_probe_success",
            lambda state: state.is_main_store_usable if state.store_read_attempted else None,
            "Whether the last read of the store succeeded (1) or failed (0). If the cluster has copies, the value is "
            "also 0 while the main store rejects snapshots.",
        ),
        GaugeRow(
            "store_put_if_absent",
            lambda state: state.guarantees.put_if_absent if state.guarantees else None,
            "Whether the store supports conditional writes (1) or not (0), as determined by a probe.",
        ),
        GaugeRow(
            "catalogue_timestamp_seconds",
            lambda state: state.catalog_read_at,
            "Unix time of the last successful read of the store.",
        ),
        GaugeRow(
            "drill_max_age_seconds",
            lambda state: state.terms.drill_max_age,
            "Maximum allowed age of the last successful drill. Set by `drill.max_age`, and defaults to twice the "
            "`drill.cron` interval. Absent if neither is set.",
        ),
    ),
    GaugeTable[timedelta](
        sections.COPIES,
        "cluster store",
        _copy_lags,
        GaugeRow(
            "copy_lag_seconds",
            lambda lag: lag,
            "How long the store has lacked the newest snapshots or change log segments of the other stores, or 0 if "
            "it has caught up. A store that has never been read counts as empty.",
        ),
    ),
    GaugeTable[StoreCondition](
        sections.COPIES,
        "cluster store",
        _store_conditions,
        GaugeRow(
            "copy_failing",
            lambda store: store.failure is not None,
            "Whether the last attempt to read the store or to write a backup to it failed (1) or not (0).",
        ),
        GaugeRow(
            "copy_damaged_objects",
            lambda store: len(store.damaged) if store.catalog is not None else None,
            "Number of damaged snapshots, records and segments in the store, even if another store has a good copy.",
        ),
    ),
    GaugeTable[_CatalogStatistics](
        sections.STORE,
        "cluster store",
        _per_store(_catalog_statistics),
        GaugeRow(
            "last_success_timestamp_seconds",
            lambda stats: {"full": stats.last_taken_at(stats.catalog.snapshots) or 0},
            "Unix time of the latest snapshot, or 0 if there are no snapshots.",
            "kind",
        ),
        GaugeRow(
            "newest_restorable_timestamp_seconds",
            lambda stats: stats.restorable_at,
            "Unix time at which the newest data in a verified snapshot was last known to be current. Snapshots of a "
            "member without quorum do not advance it.",
        ),
        GaugeRow("restorable_points", lambda stats: len(stats.verified), "Number of verified snapshots."),
        GaugeRow(
            "snapshots",
            _CatalogStatistics.count_by_level,
            "Number of snapshots by highest verification level. The level `none` means unverified or damaged.",
            "level",
        ),
        GaugeRow(
            "catalog_corrupt_objects",
            lambda stats: (
                sum(snapshot.is_damaged for snapshot in stats.catalog.snapshots) + len(stats.catalog.unreadable)
            ),
            "Number of snapshots that failed verification, plus records that cannot be parsed.",
        ),
        GaugeRow(
            "snapshots_unsigned",
            lambda stats: count_unsigned(stats.catalog),
            "Number of snapshots without a trusted signature, by reason: `missing` (unsigned, taken after signing "
            "was enabled), `older` (taken before signing was enabled), `untrusted` (signed by another key) or "
            "`broken` (modified or copied).",
            "reason",
        ),
        GaugeRow(
            "snapshots_vanished",
            lambda stats: len(stats.catalog.vanished),
            "Number of snapshots that are missing from the store although a signed record lists them. Recorded "
            "deletions are not counted.",
        ),
        GaugeRow(
            "catalog_uncommitted",
            lambda stats: len(stats.catalog.uncommitted),
            "Number of snapshot folders without a manifest (uploads that are in progress or were interrupted).",
        ),
        GaugeRow(
            "hashkv_match",
            _CatalogStatistics.hash_matches,
            "Whether the HashKV of the latest snapshot matches the live members (1) or not (0).",
        ),
        GaugeRow(
            "proof_timestamp_seconds",
            lambda stats: {level.value: result.at for level, result in stats.verifications.items() if result.passed},
            "Unix time of the last successful verification of the latest snapshot, by level.",
            "level",
        ),
        GaugeRow(
            "drill_last_success_timestamp_seconds",
            lambda stats: stats.drilled_at or 0,
            "Unix time of the last successful [drill](how-to/run-drills.md) or snapshot restore, or 0 if there "
            "is none. "
            "Includes drills and recoveries run from the CLI.",
        ),
        GaugeRow(
            "drill_last_result",
            lambda stats: stats.catalog.last_drill[1].passed if stats.catalog.last_drill else None,
            "Whether the last conclusive drill passed (1) or failed (0).",
        ),
        GaugeRow(
            "drill_phase_seconds", _CatalogStatistics.drill_phases, "Duration of each phase of the last drill.", "phase"
        ),
        GaugeRow(
            "drill_rto_seconds",
            lambda stats: stats.timed_drill.rto_seconds if stats.timed_drill else None,
            "Time that etcd took to start serving requests in the latest complete drill, including the restore.",
        ),
        GaugeRow(
            "drill_rto_objective_seconds",
            lambda stats: stats.timed_drill.objective_seconds if stats.timed_drill else None,
            "Value of `objectives.rto` at the time of the latest complete drill.",
        ),
        GaugeRow(
            "snapshot_revision",
            lambda stats: stats.database.revision if stats.database else None,
            "Revision of the latest snapshot.",
        ),
        GaugeRow(
            "live_keys",
            lambda stats: stats.database.live_keys if stats.database else None,
            "Number of live keys in the latest snapshot.",
        ),
        GaugeRow(
            "snapshot_size_bytes",
            lambda stats: stats.database.size_bytes if stats.database else None,
            "Uncompressed size of the latest snapshot.",
        ),
        GaugeRow(
            "snapshot_stored_size_bytes",
            lambda stats: stats.newest.summary.stored_size_bytes if stats.newest else None,
            "Size of the latest snapshot in the store.",
        ),
    ),
    GaugeTable[ChangeLogStatus](
        sections.CHANGES,
        "cluster store",
        _per_store(ClusterState.known_changes),
        GaugeRow(
            "changes_enabled",
            lambda changes: changes.settings.is_enabled,
            "Whether continuous recording is enabled with `change_log.enabled` (1) or not (0).",
        ),
        GaugeRow(
            "changes_recording",
            lambda changes: changes.is_receiving,
            "Whether this replica is recording changes (1) or not (0). Only the leader records.",
        ),
        GaugeRow(
            "changes_covered_until_timestamp_seconds",
            lambda changes: changes.covered_until or 0,
            "Unix time of the latest restore point in the change log, or 0 if there is no usable change log.",
        ),
        GaugeRow(
            "changes_behind_seconds",
            lambda changes: changes.age,
            "Time elapsed since the latest restore point in the change log. Standby replicas use the progress "
            "reported by the leader.",
        ),
        GaugeRow(
            "changes_behind_limit_seconds",
            lambda changes: changes.settings.max_lag,
            "Maximum allowed lag of the change log. This is six times `change_log.interval`, and at least three "
            "minutes.",
        ),
        GaugeRow(
            "changes_revision",
            lambda changes: changes.newest.last_revision if changes.newest else None,
            "Latest revision in the change log.",
        ),
        GaugeRow(
            "changes_waiting_bytes",
            lambda changes: changes.recording.waiting_bytes if changes.recording else None,
            "Size of the changes that are buffered locally and have not been uploaded to the store yet.",
        ),
        GaugeRow(
            "changes_waiting_limit_bytes",
            lambda changes: changes.settings.max_waiting_bytes,
            "Configured value of `change_log.max_waiting_bytes`.",
        ),
        GaugeRow(
            "changes_gaps",
            lambda changes: len(changes.gaps),
            "Number of gaps in the change log. Point-in-time recovery is not possible within a gap.",
        ),
        GaugeRow(
            "changes_gap_ended_timestamp_seconds",
            lambda changes: changes.gaps[-1][1] if changes.gaps else None,
            "Unix time of the end of the latest gap in the change log.",
        ),
        GaugeRow(
            "changes_gap_seconds",
            lambda changes: changes.gaps[-1][1] - changes.gaps[-1][0] if changes.gaps else None,
            "Duration of the latest gap in the change log.",
        ),
        GaugeRow(
            "changes_agree",
            lambda changes: changes.matches_snapshot,
            "Whether the last comparison of the change log with a snapshot passed (1) or failed (0).",
        ),
    ),
    GaugeTable[Readiness](
        sections.READINESS,
        "cluster store",
        _per_store(ClusterState.readiness),
        GaugeRow(
            "recoverable",
            lambda readiness: readiness.verdict,
            "Whether the cluster can be recovered: `yes`, `yes-but`, `unknown` or `no`. The value is 1 for the "
            "current result.",
            "answer",
        ),
        GaugeRow(
            "recoverable_reason",
            lambda readiness: {
                (reason.code, ReasonWeight.of(reason.severity).value): 1 for reason in readiness.reasons
            },
            "Reasons for the readiness result, by code and weight. The weight is `obstacle`, `doubt`, `reservation` "
            "or `note`. The value is always 1.",
            "code weight",
        ),
        GaugeRow(
            "rebuildable",
            lambda readiness: readiness.reprovision.answer,
            "Whether the backup survives the loss of all machines: `yes`, `unknown` or `no`. The value is 1 for the "
            "current result.",
            "answer",
        ),
        GaugeRow(
            "recovery_estimate_seconds",
            lambda readiness: (
                {readiness.estimate.basis.value: readiness.estimate.seconds} if readiness.estimate else {}
            ),
            "Expected duration of a recovery of etcd, excluding human response time and the start of Kubernetes. The "
            "`basis` label is `drill` (measured) or `estimate` (calculated from typical rates).",
            "basis",
        ),
    ),
    GaugeTable[ObjectivesReport](
        sections.OBJECTIVES,
        "cluster store",
        _per_store(ClusterState.objectives_report),
        GaugeRow(
            "objective_status",
            _objective_statuses,
            "Status of the `rpo` and `rto` objectives: `met`, `at-risk`, `broken`, `unknown` or `unset`. The value "
            "is 1 for the current status.",
            "objective status",
        ),
        GaugeRow("rpo_objective_seconds", lambda report: report.rpo.objective, "Configured value of `objectives.rpo`."),
        GaugeRow(
            "rpo_seconds",
            lambda report: report.rpo.min_age if report.rpo.is_broken_by_unknown_age else report.rpo.age,
            "Current data loss window. This is the time since the data in the latest verified snapshot or in the "
            "change log was last known to be current. If that is unknown, the value is missing until the snapshot "
            "itself is older than the RPO.",
        ),
        GaugeRow(
            "rpo_projected_seconds",
            lambda report: report.rpo.projected,
            "Projected data loss window when the next snapshot is verified.",
        ),
        GaugeRow(
            "rpo_schedule_seconds",
            lambda report: report.rpo.max_scheduled_loss,
            "Worst-case data loss window of the schedule, assuming that every run succeeds.",
        ),
        GaugeRow(
            "rpo_kept_ratio",
            lambda report: report.history.share if report.history else None,
            "Fraction of the time in `objectives.window` during which the RPO was met, excluding periods with no data.",
        ),
        GaugeRow(
            "rpo_kept_objective_ratio",
            lambda report: report.history.target_share if report.history else None,
            "Configured value of `objectives.rpo_target_ratio`.",
        ),
        GaugeRow(
            "rpo_known_ratio",
            lambda report: report.history.known_share if report.history else None,
            "Fraction of `objectives.window` covered by RPO history in the store.",
        ),
        GaugeRow(
            "rpo_budget_left_ratio",
            lambda report: report.history.budget_left if report.history else None,
            "Fraction of the RPO error budget that remains. A negative value means that the budget is exceeded.",
        ),
        GaugeRow(
            "rpo_worst_seconds",
            lambda report: report.history.worst if report.history else None,
            "Longest confirmed data loss window within `objectives.window`.",
        ),
        GaugeRow("rto_objective_seconds", lambda report: report.rto.objective, "Configured value of `objectives.rto`."),
        GaugeRow(
            "rto_seconds",
            lambda report: {report.rto.basis.value: report.rto.expected} if report.rto.basis else {},
            "Expected time to restore a database of the current size and start serving requests. The `basis` label "
            "is `drill`, `drill-without-fetching` or `estimate`.",
            "basis",
        ),
    ),
    GaugeTable[ClusterState](
        sections.MASS_DELETION,
        "cluster store",
        _per_store(lambda state, _: state if state.mass_deletion_thresholds is not None else None),
        GaugeRow(
            "tripwire_watching",
            lambda state: state.keys is not None and state.keys_failure is None,
            "Whether live keys are counted between snapshots to detect mass deletions (1) or not (0). If 0, "
            "detection only compares consecutive snapshots.",
        ),
        GaugeRow(
            "keys", lambda state: state.keys.keys if state.keys else None, "Number of live keys at the last count."
        ),
        GaugeRow(
            "keys_counted",
            lambda state: state.keys.counted if state.keys else None,
            "Number of live keys at the last count, excluding `mass_deletion.ignore_prefixes`.",
        ),
        GaugeRow(
            "keys_timestamp_seconds",
            lambda state: state.keys.at if state.keys else None,
            "Unix time of the last key count.",
        ),
        GaugeRow(
            "keys_count_seconds",
            lambda state: state.keys.seconds if state.keys else None,
            "Duration of the last key count.",
        ),
    ),
    GaugeTable[KeyCountDrop | None](
        sections.MASS_DELETION,
        "cluster store",
        _mass_deletions,
        GaugeRow(
            "mass_deletion",
            lambda drop: drop is not None,
            "Whether there is an unacknowledged mass deletion (1) or not (0).",
        ),
        GaugeRow(
            "mass_deletion_keys_before",
            lambda drop: drop.keys_before if drop else None,
            "Number of live keys before the mass deletion.",
        ),
        GaugeRow(
            "mass_deletion_keys_after",
            lambda drop: drop.keys_after if drop else None,
            "Number of live keys when the mass deletion was detected.",
        ),
        GaugeRow(
            "mass_deletion_timestamp_seconds",
            lambda drop: drop.at if drop else None,
            "Unix time when the mass deletion was detected.",
        ),
    ),
    GaugeTable[MonitoredRecovery](
        sections.RECOVERIES,
        "cluster recovery",
        _recoveries,
        GaugeRow(
            "recovery_state",
            lambda recovery: recovery.state,
            "State of the recovery: `running`, `stopped` (interrupted, or waiting for a manual step), `failed` (not "
            "resumed or aborted yet), `aborting`, `finished`, `aborted`, `locked` (a lock remains without an active "
            "recovery) or `damaged` (the journal or lock cannot be parsed). The value is 1 for the current state.",
            "state",
        ),
        GaugeRow(
            "recovery_step_started_timestamp_seconds",
            lambda recovery: recovery.changed_at,
            "Unix time of the recovery's last activity: its latest journal entry, or the acquisition of its lock.",
        ),
    ),
    GaugeTable[HealthReport](
        sections.MEMBERS,
        "cluster",
        _health_reports,
        GaugeRow(
            "quorum_verdict",
            lambda report: report.quorum.verdict,
            "Quorum status: `held`, `held-without-tolerance`, `lost-may-return`, `cannot-tell` or `not-asked` (no "
            "members are configured). The value is 1 for the current status.",
            "verdict",
        ),
        GaugeRow("voters", lambda report: report.quorum.voters, "Number of voting members in the latest member list."),
        GaugeRow(
            "healthy_voters",
            lambda report: report.quorum.agreeing,
            "Number of voting members that respond and have a leader.",
        ),
        GaugeRow(
            "fault_tolerance",
            lambda report: report.quorum.tolerance,
            "Number of additional members that can fail without losing quorum.",
        ),
        GaugeRow(
            "health_severity",
            lambda report: report.severity.rank,
            "Highest severity among the findings: 0 (ok), 1 (info), 2 (warning), 3 (unknown) or 4 (critical).",
        ),
        GaugeRow(
            "finding",
            lambda report: Counter(
                (finding.code, finding.severity.value, finding.member or "") for finding in report.findings
            ),
            "Number of findings in the last health check, by [code](findings.md).",
            "code severity member",
        ),
        GaugeRow(
            "health_round_timestamp_seconds",
            lambda report: report.taken_at,
            "Unix time when the last health check started.",
        ),
        GaugeRow("health_round_duration_seconds", lambda report: report.seconds, "Duration of the last health check."),
    ),
    GaugeTable[UpgradeReport](
        sections.MEMBERS,
        "cluster",
        _per_cluster(lambda state: state.outlook),
        GaugeRow(
            "upgrade_outlook",
            lambda report: {(report.minor, verdict.value): verdict is report.verdict for verdict in OutlookVerdict},
            "[Upgrade readiness](how-to/use-the-status-page.md#check-upgrade-readiness) for the next minor "
            "version of etcd: "
            "`sound`, `unsound` or `unproven`. The value is 1 for the current result.",
            "minor verdict",
        ),
    ),
    GaugeTable[MemberHealth](
        sections.MEMBERS,
        "cluster member",
        _members,
        GaugeRow(
            "member_up",
            lambda member: (
                {member.role.value: member.is_reachable or member.is_catching_up} if member.was_queried else {}
            ),
            "Whether the member responds (1) or not (0). Absent for a member that has no configured endpoint.",
            "role",
        ),
        GaugeRow("member_revision", lambda member: member.revision, "Latest revision that the member has applied."),
        GaugeRow(
            "member_applied_lag",
            lambda member: member.applied_lag,
            "Number of Raft entries that are committed but not yet applied by the member.",
        ),
        GaugeRow("member_db_size_bytes", lambda member: member.db_size_bytes, "Size of the member's database file."),
        GaugeRow(
            "member_db_in_use_bytes",
            lambda member: member.db_in_use_bytes,
            "Bytes in use in the member's database file.",
        ),
        GaugeRow(
            "member_db_quota_bytes",
            lambda member: member.db_quota_bytes,
            "Backend quota of the member, if the member reports it.",
        ),
        GaugeRow(
            "member_round_trip_seconds",
            lambda member: member.round_trip_seconds,
            "Duration of the last Status request to the member.",
        ),
        GaugeRow(
            "member_clock_offset_seconds",
            lambda member: member.clock_offset_seconds,
            "Offset of the member's clock from the operator's clock, positive if the member is ahead. Accurate to "
            "about half a second.",
        ),
        GaugeRow(
            "alarm",
            lambda member: dict.fromkeys(member.alarms, 1),
            "Active etcd alarms by type. The value is 1.",
            "type",
        ),
    ),
    GaugeTable[Certificate](
        sections.MEMBERS,
        "cluster role source subject",
        _certificates,
        GaugeRow(
            "cert_not_after_seconds",
            lambda certificate: certificate.not_after,
            "Unix time when the certificate expires.",
        ),
        GaugeRow(
            "cert_lifetime_seconds",
            lambda certificate: certificate.not_after - certificate.not_before,
            "Total validity period of the certificate. Used to prevent constant alerts for short-lived certificates.",
        ),
    ),
    GaugeTable[ClusterState](
        sections.DEFRAGMENTATION,
        "cluster",
        _per_cluster(lambda state: state),
        GaugeRow(
            "defragmentation_put_off",
            lambda state: state.defragmentation_postponed_reason,
            "Set to 1 while a required defragmentation is postponed, labeled by reason. Absent if no "
            "defragmentation is pending.",
            "reason",
        ),
    ),
    GaugeTable[Defragmentation](
        sections.DEFRAGMENTATION,
        "cluster member",
        _last_defragmentations,
        GaugeRow(
            "last_defragmentation_timestamp_seconds",
            lambda result: result.begun_at,
            "Unix time when the last defragmentation started.",
        ),
        GaugeRow(
            "last_defragmentation_success",
            lambda result: not result.failure,
            "Whether the last defragmentation succeeded (1) or failed (0).",
        ),
        GaugeRow(
            "last_defragmentation_duration_seconds",
            lambda result: result.seconds,
            "Duration of the last defragmentation, during which the member was blocked.",
        ),
        GaugeRow(
            "last_defragmentation_freed_bytes",
            lambda result: result.freed_bytes,
            "Bytes freed by the last defragmentation.",
        ),
    ),
)
