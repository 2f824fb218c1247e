"""By which terms a cluster's snapshots, drills and objectives are judged: what its configuration says, and what follows from it.

Every command and the operator ask here, so that they agree; the judgement itself is domain/snapshots/judgement.py and
domain/readiness/objectives.py.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.config import Target
from etcd_dr.domain.changes.recording import KnownChanges, RecordingTerms, known_changes
from etcd_dr.domain.readiness.objectives import Objectives, ObjectivesReport, Outlook, judge_objectives
from etcd_dr.domain.readiness.report import MonthFacts, ReportTerms
from etcd_dr.domain.readiness.verdict import ReadinessTerms
from etcd_dr.domain.retention.lifecycle import LifecycleProblem
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalogue import Catalogue, ClusterMarker
from etcd_dr.domain.snapshots.schedule import CronSchedule, next_run
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.domain.watched.files import WatchLedger, learned_interval
from etcd_dr.errors import Failure, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.clusters import look_at_marker
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.lifecycle import check_lifecycle
from etcd_dr.workflows.watched.store import read_ledger

_MISSED_READINGS = 4  # after so many readings of the store that did not come, the last one says nothing about now
_SOONEST = timedelta(minutes=2)  # a reading takes its time, however often one is asked for
_UNKNOWN_POLICY = RetentionPolicy(keep_last=1)


def drill_schedule(target: Target, *, cluster: str) -> CronSchedule | None:
    """Return when the operator drills; None: never by itself."""
    said = target.drill
    return None if said.cron is None else CronSchedule(said.cron, said.time_zone, f"{cluster}/drill")


def schedule_interval(target: Target, *, now: datetime) -> timedelta | None:
    """Return the longest wait between two runs of the schedule, by which snapshots are judged; None: no schedule."""
    return target.schedule.of_cluster(target.name or "").longest_gap(now) if target.schedule is not None else None


@dataclass(frozen=True, slots=True)
class StoreReading:
    """What one look at the store tells of a cluster, beside what its configuration asks for.

    `ledger`: of another tool's files, where the cluster is watched. `changes` None: none are recorded, and none are asked for.
    """

    target: Target
    now: datetime
    catalogue: Catalogue
    ledger: WatchLedger | None = None
    marker: ClusterMarker | None = None
    marker_failure: Failure | None = None
    changes: KnownChanges | None = None

    @property
    def interval(self) -> timedelta | None:
        """How often a snapshot is due: by the schedule, else as often as the other tool has written so far; None: not known."""
        said = schedule_interval(self.target, now=self.now)
        return said if said is not None or self.target.watch is None else learned_interval(self.catalogue, self.ledger)

    @property
    def next_start_at(self) -> datetime | None:
        """When the next snapshot is due: by the schedule, else an interval of the other tool after its last one; None: not known."""
        last = self.catalogue.last_taken_at(now=self.now)
        interval = self.interval
        if self.target.schedule is not None:
            schedule = self.target.schedule.of_cluster(self.catalogue.cluster)
            return next_run(schedule, newest_taken_at=last, now=self.now).start_at
        return max(last + interval, self.now) if last is not None and interval is not None else None

    def objectives(self) -> ObjectivesReport:
        """Return how the objectives stand from the store alone; only the operator knows of failed runs."""
        target = self.target
        ledger = self.ledger
        gap = self.interval
        jitter = target.schedule.jitter if target.schedule is not None else timedelta(0)
        outlook = Outlook(self.next_start_at, gap + jitter if gap else None, is_watched=target.watch is not None)
        begun_at = self.marker.created_at if self.marker is not None else None
        return judge_objectives(
            self.catalogue,
            objectives_of(target),
            now=self.now,
            outlook=outlook,
            policy=removal_policy(target),
            watching_since=ledger.looking_since if ledger is not None else begun_at,
            complete_since=ledger.complete_since if ledger is not None else None,
            changes=self.changes,
        )


def read_store(target: Target, archive: Archive, *, with_recoveries: bool = False) -> StoreReading:
    """Return what the store tells now. Raises StoreError."""
    catalogue = read_catalogue(archive, with_recoveries=with_recoveries)
    marker, failure = look_at_marker(archive)
    ledger = read_ledger(archive) if target.watch is not None else None
    now = archive.context.clock.now()
    changes = stored_changes(target, catalogue, archive, now=now)
    return StoreReading(target, now, catalogue, ledger, marker, failure, changes)


def lifecycle_problems(target: Target, archive: Archive, catalogue: Catalogue) -> tuple[LifecycleProblem, ...]:
    """Return the conflicts between the bucket's lifecycle rules and the cluster's retention policy.

    Without a schedule and a policy, as with only `--store`, it is unknown how long snapshots should be kept.
    """
    policy = target.retention.policy
    if target.watch is not None or (target.schedule is None and policy.is_empty):
        return ()
    return check_lifecycle(
        archive,
        policy,
        target.changes,
        interval=schedule_interval(target, now=archive.context.clock.now()),
        has_pins=any(snapshot.is_pinned for snapshot in catalogue.snapshots),
    )


def drill_max_age(target: Target, *, now: datetime) -> timedelta | None:
    """Return how old the last good drill may be; None: not configured.

    A schedule of drills says it by itself: one may fail, two in a row may not.
    """
    schedule = drill_schedule(target, cluster=target.name or "")
    return target.drill.max_age or (2 * schedule.longest_gap(now) if schedule is not None else None)


def readiness_terms(
    target: Target, *, now: datetime, reading_interval: timedelta = timedelta(minutes=5)
) -> ReadinessTerms:
    """Return the terms of one cluster. `reading_interval` is the time between two readings of its catalogue."""
    return ReadinessTerms(
        platform=target.control_plane.platform if target.control_plane is not None else target.platform,
        drill_max_age=drill_max_age(target, now=now),
        thresholds=Thresholds().with_overrides(target.health.thresholds),
        rto_objective=target.objectives.rto,
        rpo_objective=target.objectives.rpo,
        keeps_companions=target.companions.is_asked_for,
        trusts_signers=target.trust is not None and target.trust.is_asked_for,
        mass_deletion_hold=target.tripwire.hold,
        reading_max_age=max(_MISSED_READINGS * reading_interval, _SOONEST),
        is_watched=target.watch is not None,
        server=target.server,
        changes=recording_terms(target),
    )


def recording_terms(target: Target) -> RecordingTerms:
    """Return how changes are recorded between snapshots of this cluster."""
    said = target.changes
    return RecordingTerms(said.enabled, said.interval, said.keep, said.max_waiting_bytes)


def may_record(target: Target) -> bool:
    """Return whether changes could be recorded, and are not: etcd sends them, Talos' machine API does not."""
    return not target.changes.enabled and target.watch is None and target.etcd is not None


def stored_changes(target: Target, catalogue: Catalogue, archive: Archive, *, now: datetime) -> KnownChanges | None:
    """Return what the store says of the log of changes; None: there is none, and none is asked for.

    It is looked for whatever the configuration says: that of a laptop often has no word about recording. A log that cannot be listed is
    said to be so, because snapshots are as good without it.
    """
    if target.watch is not None:
        return None
    log = None
    unread = None
    try:
        log = read_change_log(archive)
    except StoreError as error:
        unread = Failure.of(error)
    return known_changes(log, catalogue, recording_terms(target), seen_at=now, now=now, unread=unread)


def objectives_of(target: Target) -> Objectives:
    """Return what a recovery of this cluster may cost."""
    return Objectives(**dict(target.objectives))


def removal_policy(target: Target) -> RetentionPolicy:
    """Return what may have been removed: by our own retention, or where another tool's backups are watched, all but the newest."""
    return _UNKNOWN_POLICY if target.watch is not None else target.retention.policy


def report_terms(target: Target, known: MonthFacts, *, is_described: bool) -> ReportTerms:
    """Return by what a month is judged. `is_described`: the configuration is about this cluster.

    Of one that it does not describe nobody here knows what retention removes, so all but the newest snapshot may have been.
    """
    thresholds = Thresholds().with_overrides(target.health.thresholds)
    interval = StoreReading(target, known.now, known.catalogue, known.watched).interval
    return ReportTerms(
        objectives=objectives_of(target),
        policy=removal_policy(target) if is_described else _UNKNOWN_POLICY,
        changes=recording_terms(target),
        longest_wait=interval * thresholds.snapshot_stale_warning_intervals if interval else timedelta(days=1),
    )
