"""Prometheus metrics of the operator, each as one row: its name (after `etcd_dr_`), what it shows, and what it means.

- Gauges say what the *store* and the members hold, and not what a job believes it did; counters count what this process did.
- The text is the metric's help text and its line in docs/reference/metrics.md (`python -m tools.metrics_page` writes the page).
- A gauge is read from the status board at each scrape, so what is gone leaves no stale series. "Not known" is the
  absence of a series; "never" is 0.
- Readiness and objectives are judged anew each time: a snapshot grows old without anything happening on the board.
- A counter has its series from the start of the process, at 0, wherever their labels are known by then: Prometheus'
  `increase()` sees nothing of a series that begins at 1, which is how the first failure would come.
"""

from __future__ import annotations

import re
from collections import Counter as Tally
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, Info
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from etcd_dr import __version__
from etcd_dr.domain.readiness.objectives import ObjectiveStatus
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.judgement import count_unsigned
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import is_ahead
from etcd_dr.domain.upgrades.report import OutlookVerdict
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Clock
from etcd_dr.ports.operator import Leadership, LeadershipMode

_RUNS = "Schedule and jobs"
_REPLICAS = "Replicas"
_REQUESTS = "Custom resources"
_STORE = "Stored snapshots"
_CHANGES = "Change log"
_READINESS = "Readiness"
_OBJECTIVES = "Objectives"
_TRIPWIRE = "Mass-deletion detection"
_RECOVERIES = "Recoveries"
_UPKEEP = "Defragmentation"
_MEMBERS = "Members and quorum"
SECTIONS: Mapping[str, str] = {
    _RUNS: "",
    _REPLICAS: "",
    _REQUESTS: "These metrics exist only if `kubernetes` is configured (see [custom resources](how-to/use-custom-resources.md)).",
    _STORE: "",
    _CHANGES: (
        "These metrics exist only if [continuous recording](how-to/record-changes.md) is enabled or the store still contains a "
        "change log."
    ),
    _READINESS: "These metrics are evaluated at each scrape. The values of the `code` label are explained in [recovery readiness](concepts/recovery-readiness.md).",
    _OBJECTIVES: (
        "`etcd_dr_rpo_seconds` and `etcd_dr_rto_seconds` are exported for all clusters. The other metrics in this "
        "section are exported for clusters that have [`objectives`](how-to/set-objectives.md) configured."
    ),
    _TRIPWIRE: "These metrics exist for clusters that have [mass-deletion detection](how-to/detect-mass-deletion.md) enabled.",
    _RECOVERIES: (
        "These metrics describe at most one recovery per cluster: the recovery that holds the lock, or "
        "otherwise the latest recovery. The values come from the journal in the store (see "
        "[resume a recovery](how-to/resume-a-recovery.md)), so recoveries run from the CLI are included. The metrics "
        "are absent if the recovery finished more than a day ago, or if the last read of the store failed."
    ),
    _UPKEEP: (
        "These metrics describe [defragmentation](how-to/defragment.md). The last result for each member is read from the "
        "store, so the metrics also cover defragmentations run from the CLI."
    ),
    _MEMBERS: (
        "If no member responds, the member list is unknown. In that case, the quorum status is `cannot-tell`, "
        "`etcd_dr_voters` is absent, and `etcd_dr_member_up` is labeled with endpoints instead of member names."
    ),
}
"""The headings of the page in their order, each with what holds for all of its metrics."""
_BUCKET_SECONDS = (0.5, 1, 2.5, 5, 10, 30, 60, 120, 300, 600, 1800, 3600)

Value = bool | float | datetime | timedelta | None
Shown = Value | StrEnum | Mapping[Any, Value]
Things = Iterator[tuple[tuple[str, ...], Any]]
"""What the gauges of a table describe, such as members, each with the values of its labels."""


@dataclass(frozen=True, slots=True)
class Scrape:
    """What one scrape is made from."""

    states: Sequence[ClusterState]
    leadership: Leadership
    now: datetime


@dataclass(frozen=True, slots=True)
class Row:
    """One gauge. `value` is what it shows of one thing of its table: an attribute of it (`quorum.voters`), or a function
    of it. With `labels` of its own, that is a value for each of their values; or one word of several, which shows 1 and the
    others 0."""

    name: str
    value: str | Callable[[Any], Shown]
    text: str
    labels: str = ""

    def of(self, thing: Any) -> Shown:
        """Return the value; None where an attribute on the way is None."""
        if not isinstance(self.value, str):
            return self.value(thing)
        for name in self.value.split("."):
            thing = None if thing is None else getattr(thing, name)
        found: Shown = thing
        return found


class GaugeTable:
    """Gauges of one kind of thing; `section` is a heading of docs/reference/metrics.md."""

    def __init__(self, section: str, labels: str, things: Callable[[Scrape], Things], *rows: Row) -> None:
        self.section = section
        self.labels = labels
        self.things = things
        self.rows = rows


@dataclass(frozen=True, slots=True)
class CounterRow:
    """What this process counts; `kind` is the class that Prometheus' library has for it.

    `values` are all values of the last label, where they are known beforehand.
    """

    section: str
    name: str
    labels: str
    text: str
    kind: type[Counter | Gauge | Histogram] = Counter
    values: tuple[str, ...] = ()


COUNTERS = (
    CounterRow(
        _RUNS,
        "snapshot",
        "cluster store result",
        "Number of snapshot runs by result: `success`, `unproven` (stored, but verification failed) or `failure` "
        "(not stored).",
        values=("success", "unproven", "failure"),
    ),
    CounterRow(
        _RUNS,
        "snapshot_duration_seconds",
        "cluster store",
        "Histogram of the duration of snapshot runs that stored a snapshot.",
        Histogram,
    ),
    CounterRow(
        _RUNS,
        "snapshot_phase_seconds",
        "cluster store phase",
        "Total time spent in each phase of a snapshot run. Phases can overlap.",
        values=(
            "choosing",
            "receiving",
            "storing",
            "reading back",
            "examining",
            "comparing",
            "finishing the upload",
            "gathering companions",
            "committing",
        ),
    ),
    CounterRow(
        _RUNS, "snapshot_stored_bytes", "cluster store", "Total bytes written to the store for committed snapshots."
    ),
    CounterRow(
        _RUNS,
        "verification",
        "cluster store result",
        "Number of scheduled verifications by result: `sound` or `damaged`.",
        values=("sound", "damaged"),
    ),
    CounterRow(
        _RUNS,
        "drill",
        "cluster store result",
        "Number of drills run by this process, by result: `passed`, `failed` or `inconclusive`.",
        values=tuple(ProofResult),
    ),
    CounterRow(
        _RUNS,
        "retention",
        "cluster store result",
        "Number of snapshot deletions attempted by the retention policy, by result: `removed` or `refused` (locked "
        "in the store).",
        values=("removed", "refused"),
    ),
    CounterRow(
        _CHANGES,
        "changes_recorded",
        "cluster store",
        "Number of changes that this process has written to the change log.",
    ),
    CounterRow(
        _CHANGES,
        "changes_stored_bytes",
        "cluster store",
        "Total bytes that this process has written to the change log.",
    ),
    CounterRow(
        _UPKEEP,
        "defragmentation_freed_bytes",
        "cluster store",
        "Total bytes that this process has freed by defragmentation, across all members.",
    ),
    # "task", not "job": that is Prometheus' own label of a target
    CounterRow(
        _RUNS, "job_errors", "cluster task code", "Number of failed jobs, by task and [error code](exit-statuses.md)."
    ),
    CounterRow(
        _RUNS,
        "notifications",
        "receiver result",
        "Number of [notifications](how-to/send-notifications.md) by result: `delivered`, `failed` or `dropped`.",
        values=("delivered", "failed", "dropped"),
    ),
    CounterRow(
        _RUNS,
        "job_failing",
        "cluster task",
        "Whether the last run of the task in this process failed (1) or succeeded (0).",
        Gauge,
    ),
)

REQUEST_COUNTERS = (
    CounterRow(
        _REQUESTS,
        "requests_followed",
        "kind",
        "Whether the operator can list and watch this kind of custom resource (1) or not (0).",
        Gauge,
    ),
    CounterRow(
        _REQUESTS,
        "requests_answered",
        "cluster kind phase",
        "Number of processed requests by phase: `Completed`, `Failed`, `Refused` or `Pending` (released to be "
        "retried).",
        values=("Completed", "Failed", "Refused", "Pending"),
    ),
    CounterRow(
        _REQUESTS,
        "requests_unreported",
        "",
        "Number of requests whose result has not been written to the Kubernetes API yet.",
        Gauge,
    ),
    CounterRow(
        _REQUESTS,
        "kubernetes_call_failures",
        "code",
        "Number of failed Kubernetes API calls for custom resources, by [error code](exit-statuses.md).",
    ),
)


def _clusters(
    value: Callable[[ClusterState, datetime], Any] = lambda state, _: state, *, has_store: bool = True
) -> Callable[[Scrape], Things]:
    """Return what yields one value of each cluster, where there is one."""

    def things(scrape: Scrape) -> Things:
        for state in scrape.states:
            if (thing := value(state, scrape.now)) is not None:
                yield (state.cluster, state.store) if has_store else (state.cluster,), thing

    return things


def _leadership(scrape: Scrape) -> Things:
    for status in scrape.leadership.statuses():
        yield (status.cluster,), status


def _process(scrape: Scrape) -> Things:
    yield (), scrape.leadership


class _Stored:
    """What several rows say of a catalogue."""

    def __init__(self, catalogue: Catalogue, now: datetime) -> None:
        self.catalogue = catalogue
        self._now = now
        self.newest = catalogue.newest
        self.database = self.newest.manifest.database if self.newest else None
        self.proofs = self.newest.newest_proofs if self.newest else {}
        self.proven = [snapshot for snapshot in catalogue.snapshots if snapshot.is_proven]
        drills = [proof.drill for _, proof in catalogue.drills]
        self.last_drill = next(iter(drills), None)
        self.measured = next((drill for drill in drills if drill and drill.rto_seconds is not None), None)

    def last_taken_at(self, snapshots: Iterable[Snapshot]) -> datetime | None:
        """Return the newest time that can be true: an alert would wait for one that is still to come."""
        return max((s.taken_at for s in snapshots if not is_ahead(s.taken_at, now=self._now)), default=None)

    @property
    def drilled_at(self) -> datetime | None:
        proven = (self.catalogue.last_good_drill_at, self.catalogue.recovered_at)
        return max((at for at in proven if at is not None and not is_ahead(at, now=self._now)), default=None)

    def by_level(self) -> Mapping[Any, Value]:
        count = Tally(snapshot.level.value if snapshot.level else "none" for snapshot in self.catalogue.snapshots)
        return {level: count[str(level)] for level in (*ProofLevel, "none")}

    def hash_matches(self) -> Value:
        compared = self.proofs.get(ProofLevel.CONSISTENT)
        return None if compared is None or compared.result is ProofResult.INCONCLUSIVE else compared.passed

    def drill_phases(self) -> Mapping[Any, Value]:
        return dict(self.last_drill.phases) if self.last_drill else {}


def _trips(scrape: Scrape) -> Things:
    for state in scrape.states:
        if state.tripwire is not None and state.catalogue is not None:
            trip = state.trip(scrape.now)
            yield (state.cluster, state.store), trip.fall if trip else None


def _recoveries(scrape: Scrape) -> Things:
    """Where the last reading of the store failed there is none: an old view would outlive what happened."""
    for state in scrape.states:
        recovery = state.recovery.value
        if recovery is not None and state.store_failure is None:
            yield (state.cluster, recovery.recovery_id), recovery


def _defragmented(scrape: Scrape) -> Things:
    for state in scrape.states:
        for member, last in {each.member: each for each in state.upkeep.defragmented}.items():
            yield (state.cluster, member), last


_reports = _clusters(lambda state, _: state.report, has_store=False)


def _members(scrape: Scrape) -> Things:
    for (cluster,), report in _reports(scrape):
        for member in report.members:
            yield (cluster, member.label), member


def _certificates(scrape: Scrape) -> Things:
    for (cluster,), report in _reports(scrape):
        for each in report.certificates:
            yield (cluster, each.role.value, each.source, each.subject), each


GAUGES = (
    GaugeTable(
        _RUNS,
        "cluster store",
        _clusters(),
        Row(
            "schedule_enabled",
            lambda s: s.schedule_gap is not None,
            "Whether a snapshot schedule is configured (1) or not (0).",
        ),
        Row(
            "schedule_interval_seconds",
            "schedule_gap",
            "Longest interval between scheduled snapshots. Useful for alerting on stale snapshots.",
        ),
        Row("next_run_timestamp_seconds", "next_start_at", "Unix time of the next snapshot run or retry."),
        Row("snapshot_failures_in_a_row", "failures", "Number of consecutive failed snapshot runs."),
    ),
    GaugeTable(
        _REPLICAS,
        "cluster",
        _leadership,
        Row(
            "leader",
            "leads",
            "Whether this process is the [leader](concepts/high-availability.md) for the cluster (1) or not (0). With only "
            "one replica, that replica is the leader for all clusters.",
        ),
        Row("lease_transitions", "fencing", "Latest term number of the cluster's lease, as observed by this replica."),
    ),
    GaugeTable(
        _REPLICAS,
        "",
        _process,
        Row(
            "leadership_mode",
            "mode",
            "Current coordination mode of the replicas: `sole`, `leases` or `survival`. The value is 1 for the "
            "active mode.",
            "mode",
        ),
        Row(
            "survival_mode",
            lambda leadership: leadership.mode is LeadershipMode.SURVIVAL,
            "Whether leases are unavailable (1) or not (0). Without leases, scheduled snapshots continue and "
            "replicas coordinate through the store.",
        ),
    ),
    GaugeTable(
        _STORE,
        "cluster store",
        _clusters(),
        Row(
            "store_probe_success",
            lambda s: s.store_failure is None if s.store_was_asked else None,
            "Whether the last read of the store succeeded (1) or failed (0).",
        ),
        Row(
            "store_put_if_absent",
            "guarantees.put_if_absent",
            "Whether the store supports conditional writes (1) or not (0), as determined by a probe.",
        ),
        Row("catalogue_timestamp_seconds", "catalogue_read_at", "Unix time of the last successful read of the store."),
        Row(
            "drill_max_age_seconds",
            "terms.drill_max_age",
            "Maximum allowed age of the last successful drill. Set by `drill.max_age`, and defaults to twice the "
            "`drill.cron` interval. Absent if neither is set.",
        ),
    ),
    GaugeTable(
        _STORE,
        "cluster store",
        _clusters(lambda state, now: _Stored(state.catalogue, now) if state.catalogue is not None else None),
        Row(
            "last_success_timestamp_seconds",
            lambda s: {"full": s.last_taken_at(s.catalogue.snapshots) or 0},
            "Unix time of the latest snapshot, or 0 if there are no snapshots.",
            "kind",
        ),
        Row(
            "newest_restorable_timestamp_seconds",
            lambda s: s.last_taken_at(s.proven),
            "Unix time of the latest verified snapshot.",
        ),
        Row("restorable_points", lambda s: len(s.proven), "Number of verified snapshots."),
        Row(
            "snapshots",
            _Stored.by_level,
            "Number of snapshots by highest verification level. The level `none` means unverified or damaged.",
            "level",
        ),
        Row(
            "catalog_corrupt_objects",
            lambda s: sum(each.is_damaged for each in s.catalogue.snapshots) + len(s.catalogue.unreadable),
            "Number of snapshots that failed verification, plus records that cannot be parsed.",
        ),
        Row(
            "snapshots_unsigned",
            lambda s: count_unsigned(s.catalogue),
            "Number of snapshots without a trusted signature, by reason: `missing` (unsigned, taken after signing "
            "was enabled), `older` (taken before signing was enabled), `untrusted` (signed by another key) or "
            "`broken` (modified or copied).",
            "reason",
        ),
        Row(
            "snapshots_vanished",
            lambda s: len(s.catalogue.vanished),
            "Number of snapshots that are missing from the store although a signed record lists them. Recorded "
            "deletions are not counted.",
        ),
        Row(
            "catalog_uncommitted",
            lambda s: len(s.catalogue.uncommitted),
            "Number of snapshot folders without a manifest (uploads that are in progress or were interrupted).",
        ),
        Row(
            "hashkv_match",
            _Stored.hash_matches,
            "Whether the HashKV of the latest snapshot matches the live members (1) or not (0).",
        ),
        Row(
            "proof_timestamp_seconds",
            lambda s: {level.value: proof.at for level, proof in s.proofs.items() if proof.passed},
            "Unix time of the last successful verification of the latest snapshot, by level.",
            "level",
        ),
        Row(
            "drill_last_success_timestamp_seconds",
            lambda s: s.drilled_at or 0,
            "Unix time of the last successful [drill](how-to/run-drills.md) or snapshot restore, or 0 if there is none. "
            "Includes drills and recoveries run from the CLI.",
        ),
        Row(
            "drill_last_result",
            lambda s: s.catalogue.last_drill[1].passed if s.catalogue.last_drill else None,
            "Whether the last conclusive drill passed (1) or failed (0).",
        ),
        Row("drill_phase_seconds", _Stored.drill_phases, "Duration of each phase of the last drill.", "phase"),
        Row(
            "drill_rto_seconds",
            "measured.rto_seconds",
            "Time that etcd took to start serving requests in the latest complete drill, including the restore.",
        ),
        Row(
            "drill_rto_objective_seconds",
            "measured.objective_seconds",
            "Value of `objectives.rto` at the time of the latest complete drill.",
        ),
        Row("snapshot_revision", "database.revision", "Revision of the latest snapshot."),
        Row("live_keys", "database.live_keys", "Number of live keys in the latest snapshot."),
        Row("snapshot_size_bytes", "database.size_bytes", "Uncompressed size of the latest snapshot."),
        Row(
            "snapshot_stored_size_bytes",
            "newest.summary.stored_size_bytes",
            "Size of the latest snapshot in the store.",
        ),
    ),
    GaugeTable(
        _CHANGES,
        "cluster store",
        _clusters(ClusterState.known_changes),
        Row(
            "changes_enabled",
            "terms.is_enabled",
            "Whether continuous recording is enabled with `changes.enabled` (1) or not (0).",
        ),
        Row(
            "changes_recording",
            "is_received",
            "Whether this replica is recording changes (1) or not (0). Only the leader records.",
        ),
        Row(
            "changes_covered_until_timestamp_seconds",
            lambda c: c.covered_until or 0,
            "Unix time of the latest restore point in the change log, or 0 if there is no usable change log.",
        ),
        Row(
            "changes_behind_seconds",
            "age",
            "Time elapsed since the latest restore point in the change log. Standby replicas use the progress "
            "reported by the leader.",
        ),
        Row(
            "changes_behind_limit_seconds",
            "terms.behind_after",
            "Maximum allowed lag of the change log. This is six times `changes.interval`, and at least three minutes.",
        ),
        Row("changes_revision", "newest.last_revision", "Latest revision in the change log."),
        Row(
            "changes_waiting_bytes",
            "recording.waiting_bytes",
            "Size of the changes that are buffered locally and have not been uploaded to the store yet.",
        ),
        Row(
            "changes_waiting_limit_bytes", "terms.max_waiting_bytes", "Configured value of `changes.max_waiting_bytes`."
        ),
        Row(
            "changes_gaps",
            lambda c: len(c.gaps),
            "Number of gaps in the change log. Point-in-time recovery is not possible within a gap.",
        ),
        Row(
            "changes_gap_ended_timestamp_seconds",
            lambda c: c.gaps[-1][1] if c.gaps else None,
            "Unix time of the end of the latest gap in the change log.",
        ),
        Row(
            "changes_gap_seconds",
            lambda c: c.gaps[-1][1] - c.gaps[-1][0] if c.gaps else None,
            "Duration of the latest gap in the change log.",
        ),
        Row(
            "changes_agree",
            "is_agreed",
            "Whether the last comparison of the change log with a snapshot passed (1) or failed (0).",
        ),
    ),
    GaugeTable(
        _READINESS,
        "cluster store",
        _clusters(ClusterState.readiness),
        Row(
            "recoverable",
            "answer",
            "Whether the cluster can be recovered: `yes`, `yes-but`, `unknown` or `no`. The value is 1 for the "
            "current result.",
            "answer",
        ),
        Row(
            "recoverable_reason",
            lambda r: {(reason.code, reason.weight.value): 1 for reason in r.reasons},
            "Reasons for the readiness result, by code and weight. The weight is `obstacle`, `doubt`, `reservation` "
            "or `note`. The value is always 1.",
            "code weight",
        ),
        Row(
            "recovery_estimate_seconds",
            lambda r: {r.estimate.basis.value: r.estimate.seconds} if r.estimate else {},
            "Expected duration of a recovery, excluding human response time. The `basis` label is `drill` "
            "(measured) or `estimate` (calculated from typical rates).",
            "basis",
        ),
    ),
    GaugeTable(
        _OBJECTIVES,
        "cluster store",
        _clusters(ClusterState.objectives_report),
        Row(
            "objective_status",
            lambda o: {
                (name, status.value): status is held
                for name, held in (("rpo", o.rpo.status), ("rto", o.rto.status))
                for status in ObjectiveStatus
            },
            "Status of the `rpo` and `rto` objectives: `met`, `at-risk`, `broken`, `unknown` or `unset`. The value "
            "is 1 for the current status.",
            "objective status",
        ),
        Row("rpo_objective_seconds", "rpo.objective", "Configured value of `objectives.rpo`."),
        Row(
            "rpo_seconds",
            "rpo.age",
            "Current data loss window. This is the time since the latest verified snapshot, or since the end of the "
            "change log.",
        ),
        Row(
            "rpo_projected_seconds",
            "rpo.projected",
            "Projected data loss window when the next snapshot is verified.",
        ),
        Row(
            "rpo_schedule_seconds",
            "rpo.schedule_takes",
            "Worst-case data loss window of the schedule, assuming that every run succeeds.",
        ),
        Row(
            "rpo_kept_ratio",
            "history.share",
            "Fraction of the time in `objectives.window` during which the RPO was met, excluding periods with no data.",
        ),
        Row("rpo_kept_objective_ratio", "history.share_wanted", "Configured value of `objectives.rpo_share`."),
        Row(
            "rpo_known_ratio",
            "history.known_share",
            "Fraction of `objectives.window` covered by RPO history in the store.",
        ),
        Row(
            "rpo_budget_left_ratio",
            "history.budget_left",
            "Fraction of the RPO error budget that remains. A negative value means that the budget is exceeded.",
        ),
        Row("rpo_worst_seconds", "history.worst", "Longest confirmed data loss window within `objectives.window`."),
        Row("rto_objective_seconds", "rto.objective", "Configured value of `objectives.rto`."),
        Row(
            "rto_seconds",
            lambda o: {o.rto.basis.value: o.rto.expected} if o.rto.basis else {},
            "Expected time to restore a database of the current size and start serving requests. The `basis` label "
            "is `drill`, `drill-without-fetching` or `estimate`.",
            "basis",
        ),
    ),
    GaugeTable(
        _TRIPWIRE,
        "cluster store",
        _clusters(lambda state, _: state if state.tripwire is not None else None),
        Row(
            "tripwire_watching",
            lambda s: s.keys is not None and s.keys_failure is None,
            "Whether live keys are counted between snapshots to detect mass deletions (1) or not (0). If 0, "
            "detection only compares consecutive snapshots.",
        ),
        Row("keys", "keys.keys", "Number of live keys at the last count."),
        Row(
            "keys_counted",
            "keys.counted",
            "Number of live keys at the last count, excluding `tripwire.ignore_prefixes`.",
        ),
        Row("keys_timestamp_seconds", "keys.at", "Unix time of the last key count."),
        Row("keys_count_seconds", "keys.seconds", "Duration of the last key count."),
    ),
    GaugeTable(
        _TRIPWIRE,
        "cluster store",
        _trips,
        Row(
            "mass_deletion",
            lambda fall: fall is not None,
            "Whether there is an unacknowledged mass deletion (1) or not (0).",
        ),
        Row("mass_deletion_keys_before", "keys_before", "Number of live keys before the mass deletion."),
        Row("mass_deletion_keys_after", "keys_after", "Number of live keys when the mass deletion was detected."),
        Row("mass_deletion_timestamp_seconds", "at", "Unix time when the mass deletion was detected."),
    ),
    GaugeTable(
        _RECOVERIES,
        "cluster recovery",
        _recoveries,
        Row(
            "recovery_state",
            "state",
            "State of the recovery: `running`, `stopped` (interrupted, or waiting for a manual step), `failed` (not "
            "resumed or aborted yet), `aborting`, `finished`, `aborted`, `locked` (a lock remains without an active "
            "recovery) or `damaged` (the journal or lock cannot be parsed). The value is 1 for the current state.",
            "state",
        ),
        Row(
            "recovery_step_started_timestamp_seconds",
            "changed_at",
            "Unix time of the recovery's last activity: its latest journal entry, or the acquisition of its lock.",
        ),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster",
        _reports,
        Row(
            "quorum_verdict",
            "quorum.verdict",
            "Quorum status: `held`, `held-without-tolerance`, `lost-may-return`, `cannot-tell` or `not-asked` (no "
            "members are configured). The value is 1 for the current status.",
            "verdict",
        ),
        Row("voters", "quorum.voters", "Number of voting members in the latest member list."),
        Row("healthy_voters", "quorum.agreeing", "Number of voting members that respond and have a leader."),
        Row("fault_tolerance", "quorum.tolerance", "Number of additional members that can fail without losing quorum."),
        Row(
            "health_severity",
            "severity.rank",
            "Highest severity among the findings: 0 (ok), 1 (info), 2 (warning), 3 (unknown) or 4 (critical).",
        ),
        Row(
            "finding",
            lambda r: Tally((f.code, f.severity.value, f.member or "") for f in r.findings),
            "Number of findings in the last health check, by [code](findings.md).",
            "code severity member",
        ),
        Row("health_round_timestamp_seconds", "taken_at", "Unix time when the last health check started."),
        Row("health_round_duration_seconds", "seconds", "Duration of the last health check."),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster",
        _clusters(lambda state, _: state.outlook, has_store=False),
        Row(
            "upgrade_outlook",
            lambda o: {(o.minor, verdict.value): verdict is o.verdict for verdict in OutlookVerdict},
            "[Upgrade readiness](how-to/use-the-status-page.md#check-upgrade-readiness) for the next minor version of etcd: "
            "`sound`, `unsound` or `unproven`. The value is 1 for the current result.",
            "minor verdict",
        ),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster member",
        _members,
        Row(
            "member_up",
            lambda m: {m.role.value: m.answers or m.is_catching_up} if m.was_asked else {},
            "Whether the member responds (1) or not (0). Absent for a member that has no configured endpoint.",
            "role",
        ),
        Row("member_revision", "revision", "Latest revision that the member has applied."),
        Row(
            "member_applied_lag",
            "applied_lag",
            "Number of Raft entries that are committed but not yet applied by the member.",
        ),
        Row("member_db_size_bytes", "db_size_bytes", "Size of the member's database file."),
        Row("member_db_in_use_bytes", "db_in_use_bytes", "Bytes in use in the member's database file."),
        Row("member_db_quota_bytes", "db_quota_bytes", "Backend quota of the member, if the member reports it."),
        Row("member_round_trip_seconds", "round_trip_seconds", "Duration of the last Status request to the member."),
        Row(
            "member_clock_offset_seconds",
            "clock_offset_seconds",
            "Offset of the member's clock from the operator's clock, positive if the member is ahead. Accurate to "
            "about half a second.",
        ),
        Row("alarm", lambda m: dict.fromkeys(m.alarms, 1), "Active etcd alarms by type. The value is 1.", "type"),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster role source subject",
        _certificates,
        Row("cert_not_after_seconds", "not_after", "Unix time when the certificate expires."),
        Row(
            "cert_lifetime_seconds",
            lambda c: c.not_after - c.not_before,
            "Total validity period of the certificate. Used to prevent constant alerts for short-lived certificates.",
        ),
    ),
    GaugeTable(
        _UPKEEP,
        "cluster",
        _clusters(has_store=False),
        Row(
            "defragmentation_put_off",
            "upkeep_waits_for",
            "Set to 1 while a required defragmentation is postponed, labeled by reason. Absent if no "
            "defragmentation is pending.",
            "reason",
        ),
    ),
    GaugeTable(
        _UPKEEP,
        "cluster member",
        _defragmented,
        Row("last_defragmentation_timestamp_seconds", "begun_at", "Unix time when the last defragmentation started."),
        Row(
            "last_defragmentation_success",
            lambda d: not d.failure,
            "Whether the last defragmentation succeeded (1) or failed (0).",
        ),
        Row(
            "last_defragmentation_duration_seconds",
            "seconds",
            "Duration of the last defragmentation, during which the member was blocked.",
        ),
        Row("last_defragmentation_freed_bytes", "freed_bytes", "Bytes freed by the last defragmentation."),
    ),
)


class Counters:
    """Makes the rows of one table on a registry, and counts on them by name."""

    def __init__(self, registry: CollectorRegistry, rows: Iterable[CounterRow]) -> None:
        self._made: dict[str, Any] = {}
        self._rows = tuple(rows)
        for row in self._rows:
            more: dict[str, Any] = {"buckets": _BUCKET_SECONDS} if row.kind is Histogram else {}
            labels = row.labels.split()
            self._made[row.name] = row.kind(f"etcd_dr_{row.name}", _help(row.text), labels, registry=registry, **more)

    def begin(self, **labels: str) -> None:
        """Show 0 for everything that will be counted under these labels, and under them and a last one that is known."""
        for row in self._rows:
            names = row.labels.split()
            last = names.pop() if row.values else ""
            if set(names) == labels.keys():
                for more in [{last: value} for value in row.values] or [{}]:
                    self._of(row.name, {**labels, **more})

    def add(self, name: str, amount: float = 1, /, **labels: str) -> None:
        self._of(name, labels).inc(amount)

    def set(self, name: str, value: float, /, **labels: str) -> None:
        self._of(name, labels).set(value)

    def observe(self, name: str, seconds: float, /, **labels: str) -> None:
        self._of(name, labels).observe(seconds)

    def _of(self, name: str, labels: Mapping[str, str]) -> Any:
        return self._made[name].labels(**labels) if labels else self._made[name]


class OperatorMetrics(Counters, Collector):
    """The registry of the process: its counters, and the gauges of everything that the status board holds."""

    def __init__(self, board: StatusBoard, *, leadership: Leadership, clock: Clock) -> None:
        self._board = board
        self._leadership = leadership
        self._clock = clock
        self.registry = CollectorRegistry()
        super().__init__(self.registry, COUNTERS)
        for state in board.all():
            self.begin(cluster=state.cluster, store=state.store)
        Info("etcd_dr_build", "Version of etcd-dr.", registry=self.registry).info({"version": __version__})
        self.registry.register(self)

    def describe(self) -> Sequence[GaugeMetricFamily]:
        return ()

    def collect(self) -> Iterator[GaugeMetricFamily]:
        scrape = Scrape(self._board.all(), self._leadership, self._clock.now())
        for table in GAUGES:
            things = list(table.things(scrape))
            for row in table.rows:
                labels = (*table.labels.split(), *row.labels.split())
                family = GaugeMetricFamily(f"etcd_dr_{row.name}", _help(row.text), labels=labels)
                for named, thing in things:
                    for more, value in _values(row, thing):
                        if value is not None:
                            family.add_metric((*named, *more), _number(value))
                yield family


def _values(row: Row, thing: Any) -> Iterator[tuple[tuple[str, ...], Value]]:
    found = row.of(thing)
    if isinstance(found, StrEnum):
        found = {each.value: each is found for each in type(found)}
    if not isinstance(found, Mapping):
        yield (), found
        return
    for key, value in found.items():
        yield (key if isinstance(key, tuple) else (str(key),)), value


def _number(value: float | datetime | timedelta) -> float:
    if isinstance(value, datetime):
        return value.timestamp()
    return value.total_seconds() if isinstance(value, timedelta) else float(value)


def _help(text: str) -> str:
    """Return a line of the documentation without its markup."""
    return re.sub(r"\[([^]]*)]\([^)]*\)", r"\1", text).replace("`", "")
