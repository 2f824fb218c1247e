"""Runs health checks and logs the results.

To avoid repeated warnings, `health.checked` is logged at the report's severity level only when the findings change. The
history is limited to about 80 observations, which the health rules use to detect trends.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, Protocol

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import build_health_report, should_recheck
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_PROBED, Observation, PeerCertificate, ProbeResult
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.ports.context import Clock, EventSink, Level, Pause

_LEVELS: Mapping[Severity, Level] = {
    Severity.OK: "info",
    Severity.INFO: "info",
    Severity.WARNING: "warning",
    Severity.UNKNOWN: "error",
    Severity.CRITICAL: "error",
}

RECHECK_AFTER_SECONDS = 3.0
"""The time from the start of a health check to the start of the second check that confirms its findings.

This is long enough for a leader election, or for two writes to a critically slow disk.
"""
MAX_FIRST_CHECK_SECONDS = 4.0
"""The longest time that a health check can take and still be repeated to confirm its findings.

Slower checks are not repeated, because monitoring systems typically time out after ten seconds.
"""
# Pairs of (maximum age, sampling interval). Each interval divides the next, so that downsampling is stable.
_HISTORY_RESOLUTIONS = (
    (timedelta(minutes=10), timedelta(seconds=30)),
    (timedelta(hours=1), timedelta(minutes=2)),
    (timedelta(hours=4), timedelta(minutes=10)),
)


def seconds_until_recheck(first_seconds: float) -> float:
    return max(0.0, RECHECK_AFTER_SECONDS - first_seconds)


def add_to_history(history: Sequence[Observation], newest: Observation) -> tuple[Observation, ...]:
    """Append `newest` to the observation history, and return the downsampled history, oldest first.

    Older observations are kept at a lower resolution. The last two are always kept. Observations dated after `newest`
    are dropped, because the clock must have been set back, so their age is unknown.
    """
    now = newest.taken_at
    earlier = [observation for observation in history if observation.taken_at <= now]
    by_bucket: dict[tuple[int, int], Observation] = {}
    for observation in earlier[:-1]:
        bucket = _history_bucket(observation.taken_at, now)
        if bucket is not None:
            by_bucket.setdefault(bucket, observation)
    return (*by_bucket.values(), *earlier[-1:], newest.for_history())


def _history_bucket(taken_at: datetime, now: datetime) -> tuple[int, int] | None:
    for level, (age, width) in enumerate(_HISTORY_RESOLUTIONS):
        if now - taken_at <= age:
            return level, int(taken_at.timestamp() // width.total_seconds())
    return None


class Observer(Protocol):
    """Collects health data from a cluster."""

    @property
    def clock(self) -> Clock: ...

    def observe(self, *, probe_peers: bool = True) -> Observation: ...


class PlatformObserver(Protocol):
    """Reads a platform's own state while a health check queries etcd."""

    def start(self) -> Callable[[], ProbeResult[Any]]:
        """Start reading, and return a function that waits briefly for the result."""


@dataclass(slots=True, kw_only=True, eq=False)
class HealthMonitor:
    """Runs repeated health checks on one cluster. Rounds must not run concurrently.

    Peer ports are probed only once per `peer_probe_interval`, because etcd logs each rejected connection.
    """

    cluster: str
    observer: Observer
    events: EventSink
    thresholds: Thresholds = field(default_factory=Thresholds)
    peer_probe_interval: timedelta = timedelta(hours=1)
    platform: str = ""
    platform_observer: PlatformObserver | None = None
    has_data_of: Callable[[Snapshot, int], bool] = lambda _snapshot, _revision: False
    """Checks whether the cluster, which is at the given revision, has a snapshot's writes."""
    last_round: ClusterCheck | None = field(default=None, init=False)
    """The data from which the last report was computed, or None before the first round.

    The history of earlier observations is not included.
    """
    _history: tuple[Observation, ...] = field(default=(), init=False)
    _peer_certificates: tuple[PeerCertificate, ...] = field(default=(), init=False)
    _peers_probed_at: datetime | None = field(default=None, init=False)
    _active_findings: dict[tuple[str, str | None, str], Finding] = field(default_factory=dict, init=False)

    def run_round(self, snapshots: SnapshotFacts | None = None) -> HealthReport:
        """Run one round of checks and return its report. `snapshots` is None if the store was not queried."""
        wait_for_state = self.platform_observer.start() if self.platform_observer is not None else None
        observation = self._observe()
        cluster_round = ClusterCheck(
            observation,
            history=self._history,
            thresholds=self.thresholds,
            snapshots=snapshots,
            platform=self.platform,
            platform_state=wait_for_state() if wait_for_state is not None else NOT_PROBED,
        )
        cluster_round, report = self._evaluate(cluster_round)
        self.last_round = replace(cluster_round, history=())
        self._history = add_to_history(self._history, observation)
        self._log(report)
        return report

    def check(self, snapshots: SnapshotFacts | None = None, *, pause: Pause) -> HealthReport:
        """Run a health check, followed by a second check if the findings need confirmation.

        Some health rules need two samples, because counters and histograms are cumulative, and the effects of an
        election or restart often disappear within seconds. Raises Cancelled if `pause` is interrupted.
        """
        report = self.run_round(snapshots)
        if not (should_recheck(report.findings) and report.seconds <= MAX_FIRST_CHECK_SECONDS):
            return report
        pause(seconds_until_recheck(report.seconds))
        return self.run_round(snapshots)

    def reevaluate(self, snapshots: SnapshotFacts) -> HealthReport:
        """Return the report of the last round with `snapshots`, which were read while that round was running."""
        if self.last_round is None:
            raise RuntimeError("no health check has run")
        cluster_round = replace(self.last_round, history=self._history[:-1], snapshots=snapshots)
        return self._evaluate(cluster_round)[1]

    def _evaluate(self, check: ClusterCheck) -> tuple[ClusterCheck, HealthReport]:
        """Apply the rules. If only the Raft index suggests a loss, compare the data, because a restore resets it too."""
        facts = check.snapshots
        report = build_health_report(check, cluster=self.cluster)
        if facts is None or not report.by_code("data.older_than_snapshot") or facts.catalog.timeline.loss is not None:
            return check, report
        revision = max(status.revision for _, status in check.view.statuses)
        baseline = facts.baseline
        if baseline is None or revision < baseline.summary.revision or not self.has_data_of(baseline, revision):
            return check, report
        check = replace(check, snapshots=replace(facts, has_baseline_data=True))
        return check, build_health_report(check, cluster=self.cluster)

    def _observe(self) -> Observation:
        is_due = (
            self._peers_probed_at is None
            or self.observer.clock.now() - self._peers_probed_at >= self.peer_probe_interval
        )
        observation = self.observer.observe(probe_peers=is_due)
        if not is_due:
            return replace(observation, peer_certificates=self._peer_certificates)
        if observation.peer_certificates:
            self._peer_certificates = observation.peer_certificates
            self._peers_probed_at = observation.taken_at
        return observation

    def _log(self, report: HealthReport) -> None:
        findings = {finding.identity: finding for finding in report.findings}
        severities = {identity: finding.severity for identity, finding in findings.items()}
        has_changed = severities != {identity: finding.severity for identity, finding in self._active_findings.items()}
        for identity, finding in findings.items():
            previous = self._active_findings.get(identity)
            if previous is None or previous.severity is not finding.severity:
                self._emit("health.raised", finding)
        for identity, finding in self._active_findings.items():
            if identity not in findings:
                self._emit("health.cleared", finding)
        self._active_findings = findings
        self.events.emit(
            "health.checked", level=_LEVELS[report.severity] if has_changed else "info", **report.log_fields()
        )

    def _emit(self, event: str, finding: Finding) -> None:
        is_cleared = event == "health.cleared"
        level = "info" if is_cleared else _LEVELS[finding.severity]
        self.events.emit(
            event,
            level=level,
            cluster=self.cluster,
            code=finding.code,
            severity=finding.severity.value,
            member=finding.member,
            summary=finding.summary,
            next_step="" if is_cleared else finding.next_step,
        )
