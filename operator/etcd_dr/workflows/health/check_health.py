"""Health rounds: observe, compare with earlier rounds, judge, and report it once.

- Each round emits one canonical event `health.checked`. Findings are events of their own only when they appear
  (`health.raised`) and when they are gone (`health.cleared`), so that a log does not repeat itself.
- For the same reason a round has the level of its severity only where it found something else than the round before
  it; one that finds the same again is logged at info.
- A single look makes a second round where the first one found what only two can tell.
- Earlier rounds are kept for rules that look back: dense lately, sparse long ago, never more than about 80.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Protocol

from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.findings.evaluation import report_on, wants_second_look
from etcd_dr.domain.health.findings.rule import ClusterRound
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_ASKED, Observation, PeerCertificate
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.ports.context import Clock, EventSink, Level, Pause
from etcd_dr.workflows.health.observe_pods import PodsObserver

_LEVELS: Mapping[Severity, Level] = {
    Severity.OK: "info",
    Severity.INFO: "info",
    Severity.WARNING: "warning",
    Severity.UNKNOWN: "error",
    Severity.CRITICAL: "error",
}

SECOND_LOOK_AFTER_SECONDS = 3.0
"""From the beginning of the first: long enough for an election, and for two writes to a disk that is
critically slow."""
LONGEST_FIRST_LOOK_SECONDS = 4.0
"""After a longer one, a second look could outlast the ten seconds or so that monitoring gives a check."""
# (age up to, one observation per). Each width divides the next, so that what survives once survives again.
_SLOTS = (
    (timedelta(minutes=10), timedelta(seconds=30)),
    (timedelta(hours=1), timedelta(minutes=2)),
    (timedelta(hours=4), timedelta(minutes=10)),
)


def until_second_look(first_seconds: float) -> float:
    """Return how long to wait after a first look that took so long."""
    return max(0.0, SECOND_LOOK_AFTER_SECONDS - first_seconds)


def remember(history: Sequence[Observation], newest: Observation) -> tuple[Observation, ...]:
    """Return the history with `newest` added, oldest first, thinned by age.

    The newest and the one before it always stay. What seems to come from the future (the clock was set back) is
    dropped, because its age means nothing.
    """
    now = newest.taken_at
    earlier = [o for o in history if o.taken_at <= now]
    kept: dict[tuple[int, int], Observation] = {}
    for observation in earlier[:-1]:
        slot = _slot(observation.taken_at, now)
        if slot is not None:
            kept.setdefault(slot, observation)
    return (*kept.values(), *earlier[-1:], newest.for_history())


def _slot(taken_at: datetime, now: datetime) -> tuple[int, int] | None:
    for level, (age, width) in enumerate(_SLOTS):
        if now - taken_at <= age:
            return level, int(taken_at.timestamp() // width.total_seconds())
    return None


class Observer(Protocol):
    """Makes the observations of one cluster: workflows/health/observe_cluster.py, or one that has no members to ask."""

    @property
    def clock(self) -> Clock: ...

    def observe(self, *, looks_at_peers: bool = True) -> Observation: ...


@dataclass(slots=True, kw_only=True, eq=False)
class HealthWatch:
    """Checks one cluster again and again; one round at a time.

    Peer ports are looked at once in `peers_every`, because a visit that a member does not like ends up in its log;
    between the looks the last certificates are carried along. `platform` chooses the commands of next steps.
    `pods` reads the StatefulSet, where the members run in one.
    """

    cluster: str
    observer: Observer
    events: EventSink
    thresholds: Thresholds = field(default_factory=Thresholds)
    peers_every: timedelta = timedelta(hours=1)
    platform: str = ""
    pods: PodsObserver | None = None
    last_round: ClusterRound | None = field(default=None, init=False)
    """What the last report was made from, without earlier rounds; None before the first one."""
    _history: tuple[Observation, ...] = field(default=(), init=False)
    _peers: tuple[PeerCertificate, ...] = field(default=(), init=False)
    _peers_at: datetime | None = field(default=None, init=False)
    _raised: dict[tuple[str, str | None, str], Finding] = field(default_factory=dict, init=False)

    def round(self, snapshots: SnapshotFacts | None = None) -> HealthReport:
        """Return the report of a new round. `snapshots`: what the store says, None where it was not asked."""
        pods = self.pods.begin() if self.pods is not None else None
        observation = self._observe()
        seen = ClusterRound(
            observation,
            history=self._history,
            thresholds=self.thresholds,
            snapshots=snapshots,
            platform=self.platform,
            pods=pods() if pods is not None else NOT_ASKED,
        )
        report = report_on(seen, cluster=self.cluster)
        self.last_round = replace(seen, history=())
        self._history = remember(self._history, observation)
        self._log(report)
        return report

    def look(self, snapshots: SnapshotFacts | None = None, *, pause: Pause) -> HealthReport:
        """Return the report of a single look; it is that of a second round where the first one's findings ask for one.

        Counters and histograms count from the start of a process, and much of what an election or a restart brings is
        over in seconds: only two rounds tell. Raises Cancelled as `pause` does.
        """
        report = self.round(snapshots)
        if not (wants_second_look(report.findings) and report.seconds <= LONGEST_FIRST_LOOK_SECONDS):
            return report
        pause(until_second_look(report.seconds))
        return self.round(snapshots)

    def _observe(self) -> Observation:
        is_due = self._peers_at is None or self.observer.clock.now() - self._peers_at >= self.peers_every
        observation = self.observer.observe(looks_at_peers=is_due)
        if not is_due:
            return replace(observation, peer_certificates=self._peers)
        if observation.peer_certificates:
            self._peers = observation.peer_certificates
            self._peers_at = observation.taken_at
        return observation

    def _log(self, report: HealthReport) -> None:
        now = {finding.identity: finding for finding in report.findings}
        is_new = {i: f.severity for i, f in now.items()} != {i: f.severity for i, f in self._raised.items()}
        for identity, finding in now.items():
            known = self._raised.get(identity)
            if known is None or known.severity is not finding.severity:
                self._emit("health.raised", finding)
        for identity, finding in self._raised.items():
            if identity not in now:
                self._emit("health.cleared", finding)
        self._raised = now
        self.events.emit("health.checked", level=_LEVELS[report.severity] if is_new else "info", **report.log_fields())

    def _emit(self, event: str, finding: Finding) -> None:
        is_cleared = event == "health.cleared"
        level = "info" if is_cleared else _LEVELS[finding.severity]
        fields = chosen_document(finding, "code severity member summary")
        next_step = "" if is_cleared else finding.next_step
        self.events.emit(event, level=level, cluster=self.cluster, **fields, next_step=next_step)
