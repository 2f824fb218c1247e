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
from etcd_dr.domain.snapshots.catalogue import Catalogue, Snapshot
from etcd_dr.domain.snapshots.judgement import count_unsigned
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.text import is_ahead
from etcd_dr.domain.upgrades.report import OutlookVerdict
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Clock
from etcd_dr.ports.operator import Leadership, LeadershipMode

_RUNS = "Schedule and runs"
_REPLICAS = "Replicas"
_REQUESTS = "Requests and records"
_STORE = "What the store holds"
_CHANGES = "Log of changes"
_READINESS = "Readiness"
_OBJECTIVES = "Objectives"
_TRIPWIRE = "Tripwire"
_RECOVERIES = "Recoveries"
_UPKEEP = "Upkeep"
_MEMBERS = "Members and quorum"
SECTIONS: Mapping[str, str] = {
    _RUNS: "",
    _REPLICAS: "",
    _REQUESTS: "Only where `kubernetes` is configured ([requests and records](kubernetes.md)).",
    _STORE: "",
    _CHANGES: "Only where [changes are recorded](changes.md) between snapshots, or the store still has their log.",
    _READINESS: "Judged anew at each scrape; the codes are explained in [status-page.md](status-page.md).",
    _OBJECTIVES: "Of clusters with [`objectives`](objectives.md); `etcd_dr_rpo_seconds` and `etcd_dr_rto_seconds` are "
    "there for all.",
    _TRIPWIRE: "Of clusters whose [tripwire](objectives.md#the-tripwire) is on.",
    _RECOVERIES: "Of the recovery that holds the cluster's lock, otherwise of the newest one, whoever runs it: its "
    "journal in the store tells ([recovery.md](recovery.md#resume-and-abort)). At most one for each "
    "cluster; none when it ended a day ago, or when the last reading of the store failed.",
    _UPKEEP: "Of [defragmentations](upkeep.md); the last one of each member is read from the store, whoever made it.",
    _MEMBERS: "While no member answers, the member list is not known: the verdict is `cannot-tell`, "
    "`etcd_dr_voters` is absent, and `etcd_dr_member_up` has endpoints in place of names.",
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
        self.section, self.labels, self.things, self.rows = section, labels, things, rows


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
        "runs: `success`; `unproven`, committed with a failed proof; `failure`, nothing stored",
        values=("success", "unproven", "failure"),
    ),
    CounterRow(_RUNS, "snapshot_duration_seconds", "cluster store", "histogram of committed runs", Histogram),
    CounterRow(
        _RUNS,
        "snapshot_phase_seconds",
        "cluster store phase",
        "time in each phase; phases overlap",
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
    CounterRow(_RUNS, "snapshot_stored_bytes", "cluster store", "bytes written for committed snapshots"),
    CounterRow(
        _RUNS,
        "verification",
        "cluster store result",
        "re-verifications: `sound`, `damaged`",
        values=("sound", "damaged"),
    ),
    CounterRow(
        _RUNS,
        "drill",
        "cluster store result",
        "drills of this process: `passed`, `failed`, `inconclusive`",
        values=tuple(ProofResult),
    ),
    CounterRow(
        _RUNS,
        "retention",
        "cluster store result",
        "snapshots `removed`, or `refused` by a lock of the store",
        values=("removed", "refused"),
    ),
    CounterRow(_CHANGES, "changes_recorded", "cluster store", "changes that this process has put into the store"),
    CounterRow(_CHANGES, "changes_stored_bytes", "cluster store", "bytes that this process has written for them"),
    CounterRow(
        _UPKEEP, "defragmentation_freed_bytes", "cluster store", "bytes that this process has freed, on all members"
    ),
    # "task", not "job": that is Prometheus' own label of a target
    CounterRow(_RUNS, "job_errors", "cluster task code", "jobs that ended with an error ([codes](exit-statuses.md))"),
    CounterRow(
        _RUNS,
        "notifications",
        "receiver result",
        "[messages](notifications.md): `delivered`, `failed`, `dropped`",
        values=("delivered", "failed", "dropped"),
    ),
    CounterRow(
        _RUNS, "job_failing", "cluster task", "1: the last run of this task in this process ended with an error", Gauge
    ),
)

REQUEST_COUNTERS = (
    CounterRow(
        _REQUESTS,
        "requests_followed",
        "kind",
        "1: requests are followed; 0: the Kubernetes API cannot be listed or watched",
        Gauge,
    ),
    CounterRow(
        _REQUESTS,
        "requests_answered",
        "cluster kind phase",
        "requests by how they ended: `Completed`, `Failed`, `Refused`, `Pending` (given back)",
        values=("Completed", "Failed", "Refused", "Pending"),
    ),
    CounterRow(_REQUESTS, "requests_unreported", "", "requests whose answer waits for the API", Gauge),
    CounterRow(
        _REQUESTS,
        "kubernetes_call_failures",
        "code",
        "calls for requests and records that failed, by [code](exit-statuses.md)",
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
        Row("schedule_enabled", lambda s: s.schedule_gap is not None, "1: a schedule is configured"),
        Row("schedule_interval_seconds", "schedule_gap", "the longest time between two runs; judge staleness by it"),
        Row("next_run_timestamp_seconds", "next_start_at", "when the next run or retry begins"),
        Row("snapshot_failures_in_a_row", "failures", "failed runs since the last good one"),
    ),
    GaugeTable(
        _REPLICAS,
        "cluster",
        _leadership,
        Row(
            "leader",
            "leads",
            "1: this process leads the cluster ([several replicas](high-availability.md)); a process alone leads all",
        ),
        Row("lease_transitions", "fencing", "number of the newest term of the cluster's lease, as seen here"),
    ),
    GaugeTable(
        _REPLICAS,
        "",
        _process,
        Row("leadership_mode", "mode", "1 for how replicas are kept apart now: `sole`, `leases`, `survival`", "mode"),
        Row(
            "survival_mode",
            lambda leadership: leadership.mode is LeadershipMode.SURVIVAL,
            "1: no lease can be had, scheduled snapshots go on with the store as arbiter",
        ),
    ),
    GaugeTable(
        _STORE,
        "cluster store",
        _clusters(),
        Row(
            "store_probe_success",
            lambda s: s.store_failure is None if s.store_was_asked else None,
            "1: the last reading of the store succeeded",
        ),
        Row(
            "store_put_if_absent",
            "guarantees.put_if_absent",
            "1: the store keeps two writers of one key apart (probed)",
        ),
        Row("catalogue_timestamp_seconds", "catalogue_read_at", "when the store was last read successfully"),
        Row(
            "drill_max_age_seconds",
            "terms.drill_max_age",
            "how old the last good drill may be: `drill.max_age`, else two intervals of `drill.cron`, else absent",
        ),
    ),
    GaugeTable(
        _STORE,
        "cluster store",
        _clusters(lambda state, now: _Stored(state.catalogue, now) if state.catalogue is not None else None),
        Row(
            "last_success_timestamp_seconds",
            lambda s: {"full": s.last_taken_at(s.catalogue.snapshots) or 0},
            "when the newest snapshot was taken; 0: there is none",
            "kind",
        ),
        Row(
            "newest_restorable_timestamp_seconds",
            lambda s: s.last_taken_at(s.proven),
            "when the newest *proven* snapshot was taken",
        ),
        Row("restorable_points", lambda s: len(s.proven), "snapshots that are proven"),
        Row("snapshots", _Stored.by_level, "snapshots by their highest proof; `none`: unproven or damaged", "level"),
        Row(
            "catalog_corrupt_objects",
            lambda s: sum(each.is_damaged for each in s.catalogue.snapshots) + len(s.catalogue.unreadable),
            "snapshots with a failed proof, and records that do not parse",
        ),
        Row(
            "snapshots_unsigned",
            lambda s: count_unsigned(s.catalogue),
            "snapshots that no trusted signer vouches for: `missing`, taken without a signature since signing began; `older`, from "
            "before; `untrusted`, signed by another key; `broken`, changed or copied",
            "reason",
        ),
        Row(
            "snapshots_vanished",
            lambda s: len(s.catalogue.vanished),
            "snapshots that a signed record names, that are not there, and that nobody says to have removed",
        ),
        Row(
            "catalog_uncommitted",
            lambda s: len(s.catalogue.uncommitted),
            "folders without a manifest: under way, or left by an interrupted run",
        ),
        Row(
            "hashkv_match",
            _Stored.hash_matches,
            "1: the newest snapshot's HashKV is that of live members; 0: it is not",
        ),
        Row(
            "proof_timestamp_seconds",
            lambda s: {level.value: proof.at for level, proof in s.proofs.items() if proof.passed},
            "when the newest snapshot was last proven at this level",
            "level",
        ),
        Row(
            "drill_last_success_timestamp_seconds",
            lambda s: s.drilled_at or 0,
            "when a [drill](drills.md) last passed, whoever ran it, or a recovery from a snapshot last ended well; 0: never",
        ),
        Row(
            "drill_last_result",
            lambda s: s.catalogue.last_drill[1].passed if s.catalogue.last_drill else None,
            "1: the last drill that came to a result passed; 0: it failed",
        ),
        Row("drill_phase_seconds", _Stored.drill_phases, "phases of the last drill", "phase"),
        Row("drill_rto_seconds", "measured.rto_seconds", "RTO of the last drill that measured one: until etcd serves"),
        Row("drill_rto_objective_seconds", "measured.objective_seconds", "`objectives.rto` as it was then"),
        Row("snapshot_revision", "database.revision", "revision of the newest snapshot"),
        Row("live_keys", "database.live_keys", "live keys in the newest snapshot"),
        Row("snapshot_size_bytes", "database.size_bytes", "its size, plain"),
        Row("snapshot_stored_size_bytes", "newest.manifest.stored_size_bytes", "its size as it is stored"),
    ),
    GaugeTable(
        _CHANGES,
        "cluster store",
        _clusters(ClusterState.known_changes),
        Row("changes_enabled", "terms.is_enabled", "1: changes are to be recorded (`changes.enabled`)"),
        Row(
            "changes_recording", "is_received", "1: this replica gets the changes; of several, the one that leads does"
        ),
        Row(
            "changes_covered_until_timestamp_seconds",
            lambda c: c.covered_until or 0,
            "up to when every change is in the store, behind a snapshot; 0: there is no such log",
        ),
        Row(
            "changes_behind_seconds",
            "age",
            "the age of the end of the change log; a standby replica uses the progress that the leader publishes",
        ),
        Row(
            "changes_behind_limit_seconds",
            "terms.behind_after",
            "how old it may be: six times `changes.interval`, three minutes at least",
        ),
        Row("changes_revision", "newest.last_revision", "the last revision in the log"),
        Row("changes_waiting_bytes", "recording.waiting_bytes", "changes on disk here that are not in the store yet"),
        Row("changes_waiting_limit_bytes", "terms.max_waiting_bytes", "`changes.max_waiting_bytes`"),
        Row(
            "changes_gaps",
            lambda c: len(c.gaps),
            "times of which no moment can be had, between the oldest and the newest end of the log",
        ),
        Row(
            "changes_gap_ended_timestamp_seconds",
            lambda c: c.gaps[-1][1] if c.gaps else None,
            "when the newest of them ended",
        ),
        Row("changes_gap_seconds", lambda c: c.gaps[-1][1] - c.gaps[-1][0] if c.gaps else None, "how long that was"),
        Row(
            "changes_agree",
            "is_agreed",
            "1: the newest snapshot that was compared with the log holds the same; 0: it does not",
        ),
    ),
    GaugeTable(
        _READINESS,
        "cluster store",
        _clusters(ClusterState.readiness),
        Row("recoverable", "answer", "1 for the answer that holds: `yes`, `yes-but`, `unknown`, `no`", "answer"),
        Row(
            "recoverable_reason",
            lambda r: {(reason.code, reason.weight.value): 1 for reason in r.reasons},
            "1 for each reason: `obstacle`, `doubt`, `reservation`, `note`",
            "code weight",
        ),
        Row(
            "recovery_estimate_seconds",
            lambda r: {r.estimate.basis.value: r.estimate.seconds} if r.estimate else {},
            "how long it would take without people's time; `drill`: measured, `estimate`: typical rates",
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
            "1 for the status that holds of `rpo` and of `rto`: `met`, `at-risk`, `broken`, `unknown`, `unset`",
            "objective status",
        ),
        Row("rpo_objective_seconds", "rpo.objective", "`objectives.rpo`"),
        Row(
            "rpo_seconds",
            "rpo.age",
            "what would be lost now: the time since the newest proven snapshot, or since the end of the log of changes",
        ),
        Row("rpo_projected_seconds", "rpo.projected", "what would be lost just before the next snapshot can be proven"),
        Row(
            "rpo_schedule_seconds",
            "rpo.schedule_takes",
            "the most that the schedule lets be lost when every run succeeds",
        ),
        Row(
            "rpo_kept_ratio",
            "history.share",
            "share of the known time of `objectives.window` in which the RPO was kept",
        ),
        Row("rpo_kept_objective_ratio", "history.share_wanted", "`objectives.rpo_share`"),
        Row(
            "rpo_known_ratio", "history.known_share", "share of the window of which the store remembers enough to tell"
        ),
        Row(
            "rpo_budget_left_ratio",
            "history.budget_left",
            "share of the allowed misses that is left: 1 all, 0 none, below 0 overdrawn",
        ),
        Row("rpo_worst_seconds", "history.worst", "the longest loss in the window that is certain"),
        Row("rto_objective_seconds", "rto.objective", "`objectives.rto`"),
        Row(
            "rto_seconds",
            lambda o: {o.rto.basis.value: o.rto.expected} if o.rto.basis else {},
            "how long a restore would take until etcd serves, with the database of today, from a `drill`, a "
            "`drill-without-fetching`, or an `estimate`",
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
            "1: live keys are counted between snapshots; 0: from snapshot to snapshot only",
        ),
        Row("keys", "keys.keys", "live keys when they were last counted"),
        Row("keys_counted", "keys.counted", "of those, the ones outside `tripwire.ignore_prefixes`"),
        Row("keys_timestamp_seconds", "keys.at", "when they were last counted"),
        Row("keys_count_seconds", "keys.seconds", "how long that took"),
    ),
    GaugeTable(
        _TRIPWIRE,
        "cluster store",
        _trips,
        Row("mass_deletion", lambda fall: fall is not None, "1: keys have vanished, and this was not acknowledged"),
        Row("mass_deletion_keys_before", "keys_before", "live keys before that"),
        Row("mass_deletion_keys_after", "keys_after", "live keys when it was noticed"),
        Row("mass_deletion_timestamp_seconds", "at", "when it was noticed"),
    ),
    GaugeTable(
        _RECOVERIES,
        "cluster recovery",
        _recoveries,
        Row(
            "recovery_state",
            "state",
            "1 for the state that holds: `running`, `stopped` (interrupted, or waits for a person), "
            "`failed` (neither resumed nor aborted), `aborting`, `finished`, `aborted`, `locked` (a lock whose recovery "
            "never began or is over), `damaged` (journal or lock do not parse)",
            "state",
        ),
        Row(
            "recovery_step_started_timestamp_seconds",
            "changed_at",
            "when its journal was last written to, or its lock taken",
        ),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster",
        _reports,
        Row(
            "quorum_verdict",
            "quorum.verdict",
            "1 for the verdict that holds: `held`, `held-without-tolerance`, `lost-may-return`, `cannot-tell`, "
            "`not-asked` (no members are configured)",
            "verdict",
        ),
        Row("voters", "quorum.voters", "voting members of the newest member list"),
        Row("healthy_voters", "quorum.agreeing", "of those, the ones that answer and follow a leader"),
        Row("fault_tolerance", "quorum.tolerance", "how many more may fail before quorum is lost"),
        Row("health_severity", "severity.rank", "worst finding: 0 ok, 1 info, 2 warning, 3 unknown, 4 critical"),
        Row(
            "finding",
            lambda r: Tally((f.code, f.severity.value, f.member or "") for f in r.findings),
            "findings of the last round ([codes](health.md))",
            "code severity member",
        ),
        Row("health_round_timestamp_seconds", "taken_at", "when the last round began"),
        Row("health_round_duration_seconds", "seconds", "how long it took"),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster",
        _clusters(lambda state, _: state.outlook, has_store=False),
        Row(
            "upgrade_outlook",
            lambda o: {(o.minor, verdict.value): verdict is o.verdict for verdict in OutlookVerdict},
            "1 for the [verdict](status-page.md#the-next-version-of-etcd) on the next minor version of etcd: `sound`, `unsound`, "
            "`unproven`",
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
            "1: the member answers; none of one that no endpoint leads to",
            "role",
        ),
        Row("member_revision", "revision", "revision that it has applied"),
        Row("member_applied_lag", "applied_lag", "raft entries committed and not applied"),
        Row("member_db_size_bytes", "db_size_bytes", "size of its database file"),
        Row("member_db_in_use_bytes", "db_in_use_bytes", "part of that file in use"),
        Row("member_db_quota_bytes", "db_quota_bytes", "quota of that file, where the member says it"),
        Row("member_round_trip_seconds", "round_trip_seconds", "duration of the status call"),
        Row(
            "member_clock_offset_seconds",
            "clock_offset_seconds",
            "its clock ahead of ours; good to about half a second",
        ),
        Row("alarm", lambda m: dict.fromkeys(m.alarms, 1), "1 for each active alarm", "type"),
    ),
    GaugeTable(
        _MEMBERS,
        "cluster role source subject",
        _certificates,
        Row("cert_not_after_seconds", "not_after", "when a certificate ends, as Unix time"),
        Row(
            "cert_lifetime_seconds",
            lambda c: c.not_after - c.not_before,
            "how long it is valid in all: daily ones are not to warn all day",
        ),
    ),
    GaugeTable(
        _UPKEEP,
        "cluster",
        _clusters(has_store=False),
        Row(
            "defragmentation_put_off",
            "upkeep_waits_for",
            "1 for why one that is needed is not made; absent: none waits",
            "reason",
        ),
    ),
    GaugeTable(
        _UPKEEP,
        "cluster member",
        _defragmented,
        Row("last_defragmentation_timestamp_seconds", "begun_at", "when it began"),
        Row("last_defragmentation_success", lambda d: not d.failure, "1: it ended well; 0: it failed"),
        Row("last_defragmentation_duration_seconds", "seconds", "how long the member stood still"),
        Row("last_defragmentation_freed_bytes", "freed_bytes", "by how much the file shrank"),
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
        Info("etcd_dr_build", "Version of etcd-dr", registry=self.registry).info({"version": __version__})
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
