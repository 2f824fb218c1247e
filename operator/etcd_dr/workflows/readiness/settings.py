"""Derives the settings for evaluating a cluster's snapshots, drills and objectives.

The commands and the operator share these functions so that their results agree.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from urllib.parse import urlsplit

from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import Target
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import ChangeLogStatus, RecordingSettings, change_log_status
from etcd_dr.domain.external_backups.ledger import ExternalBackupLedger, estimate_backup_interval
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.urls import is_loopback
from etcd_dr.domain.readiness.objectives import Objectives, ObjectivesReport, ScheduleForecast, evaluate_objectives
from etcd_dr.domain.readiness.verdict import ReadinessSettings
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalog import Catalog, ClusterMarker
from etcd_dr.domain.snapshots.mass_deletion import find_unacknowledged_deletion
from etcd_dr.domain.snapshots.schedule import CronSchedule, next_run
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.clusters import try_read_marker
from etcd_dr.workflows.external_backups.store import read_ledger
from etcd_dr.workflows.markers import read_combined_marker
from etcd_dr.workflows.readiness.signing_advice import signing_advice
from etcd_dr.workflows.readiness.store_checks import raise_if_log_unreadable
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.lifecycle import check_lifecycle
from etcd_dr.workflows.snapshots.operator_settings import with_recorded_settings

_MAX_MISSED_REFRESHES = 4  # The catalog is considered stale after this many missed refreshes.
_MIN_STALE_AGE = timedelta(minutes=2)  # Allows time for a refresh to finish, even if the interval is short.
_UNKNOWN_POLICY = RetentionPolicy(keep_last=1)


def drill_schedule(target: Target, *, cluster: str) -> CronSchedule | None:
    drill = target.drill
    return None if drill.cron is None else CronSchedule(drill.cron, drill.time_zone, f"{cluster}/drill")


def schedule_interval(target: Target, *, now: datetime) -> timedelta | None:
    return target.schedule.for_cluster(target.name or "").longest_gap(now) if target.schedule is not None else None


@dataclass(frozen=True, slots=True)
class ClusterStoreState:
    """A cluster's configuration and the state of its store at one point in time.

    If no configuration describes the cluster, `target` has the settings that its operator has recorded.
    `ledger` is set only for external backups. `changes` is None if there is no change log and recording is disabled.
    """

    target: Target
    now: datetime
    catalog: Catalog
    ledger: ExternalBackupLedger | None = None
    marker: ClusterMarker | None = None
    marker_failure: Failure | None = None
    changes: ChangeLogStatus | None = None
    store_url: str = ""

    @property
    def interval(self) -> timedelta | None:
        """The expected time between snapshots, or None if it is unknown.

        For external backups without a schedule, the interval is estimated from past backups.
        """
        scheduled = schedule_interval(self.target, now=self.now)
        if scheduled is not None or self.target.external_backups is None:
            return scheduled
        return estimate_backup_interval(self.catalog, self.ledger)

    @property
    def next_start_at(self) -> datetime | None:
        last = self.catalog.last_taken_at(now=self.now)
        interval = self.interval
        if self.target.schedule is not None:
            schedule = self.target.schedule.for_cluster(self.catalog.cluster)
            return next_run(schedule, newest_taken_at=last, now=self.now).start_at
        return max(last + interval, self.now) if last is not None and interval is not None else None

    def objectives(self) -> ObjectivesReport:
        """Evaluate whether the cluster meets its recovery objectives.

        Failed snapshot attempts are not considered, because only the operator tracks them.
        """
        target = self.target
        ledger = self.ledger
        gap = self.interval
        jitter = target.schedule.jitter if target.schedule is not None else timedelta(0)
        outlook = ScheduleForecast(
            self.next_start_at, gap + jitter if gap else None, is_external=target.external_backups is not None
        )
        created_at = self.marker.created_at if self.marker is not None else None
        return evaluate_objectives(
            self.catalog,
            objectives_of(target),
            now=self.now,
            outlook=outlook,
            policy=removal_policy(target),
            monitored_since=ledger.looking_since if ledger is not None else created_at,
            complete_since=ledger.complete_since if ledger is not None else None,
            changes=self.changes,
        )

    def snapshot_facts(self) -> SnapshotFacts:
        """Return the input of the store rules, which `status health`, `doctor` and `status readiness` share."""
        settings = readiness_settings(self.target, now=self.now)
        return SnapshotFacts(
            store=self.store_url,
            catalog=self.catalog,
            marker=self.marker,
            marker_failure=self.marker_failure,
            interval=self.interval,
            schedule=self.target.schedule.for_cluster(self.catalog.cluster) if self.target.schedule else None,
            thresholds=settings.thresholds,
            drill_max_age=settings.drill_max_age,
            objectives=self.objectives(),
            mass_deletion=find_unacknowledged_deletion(self.catalog, hold=settings.mass_deletion_hold, now=self.now),
            uses_external_backups=settings.is_external,
            external_backups=self.ledger,
            changes=self.changes,
            can_enable_change_log=can_enable_recording(self.target),
            signing_advice=signing_advice(self.target),
            checks_operator=True,
            idle_deployment=self.target.idle_deployment,
        )


def is_main_store_readable(catalog: Catalog) -> bool:
    return not catalog.stores or catalog.stores[0].failure is None


def read_store(target: Target, archive: Archive, *, with_recoveries: bool = False) -> ClusterStoreState:
    catalog = read_catalog(archive, with_recoveries=with_recoveries, checks_access=True)
    target = with_recorded_settings(target, catalog)
    marker, failure = try_read_marker(archive) if is_main_store_readable(catalog) else (None, None)
    if archive.copies or marker is not None:
        marker = read_combined_marker(archive)
    ledger = read_ledger(archive) if target.external_backups is not None else None
    now = archive.context.clock.now()
    changes = read_change_log_status(target, catalog, archive, now=now)
    return ClusterStoreState(target, now, catalog, ledger, marker, failure, changes, archive.store.url())


def lifecycle_problems(target: Target, archive: Archive, catalog: Catalog) -> tuple[Finding, ...]:
    """Return the conflicts between the bucket's lifecycle rules and the cluster's retention policy.

    Without a schedule or retention policy (for example, if only `--store` is specified), the retention period is
    unknown and no conflicts are reported.
    """
    policy = target.retention.policy
    if target.external_backups is not None or (target.schedule is None and policy.is_empty):
        return ()
    return check_lifecycle(
        archive,
        policy,
        target.change_log,
        interval=schedule_interval(target, now=archive.context.clock.now()),
        has_pins=any(snapshot.is_pinned for snapshot in catalog.snapshots),
    )


def drill_max_age(target: Target, *, now: datetime) -> timedelta | None:
    """Return the maximum acceptable age of the latest restore drill, or None if there is no limit.

    The default is twice the drill interval, so that a single failed drill does not exceed the limit.
    """
    schedule = drill_schedule(target, cluster=target.name or "")
    return target.drill.max_age or (2 * schedule.longest_gap(now) if schedule is not None else None)


def readiness_settings(
    target: Target, *, now: datetime, reading_interval: timedelta = timedelta(minutes=5)
) -> ReadinessSettings:
    """Return a cluster's readiness settings. `reading_interval` is the time between catalog refreshes."""
    return ReadinessSettings(
        platform=target.platform or "etcd",
        drill_max_age=drill_max_age(target, now=now),
        thresholds=Thresholds().with_overrides(target.health.thresholds),
        keeps_control_plane_files=target.control_plane_files.is_enabled,
        signing_advice=signing_advice(target),
        mass_deletion_hold=target.mass_deletion.alert_duration,
        reading_max_age=max(_MAX_MISSED_REFRESHES * reading_interval, _MIN_STALE_AGE),
        is_external=target.external_backups is not None,
        server=target.server,
        changes=recording_settings(target),
        has_only_endpoints=target.etcd is not None and not target.etcd.kubeadm and not target.has_node_access,
        has_loopback_endpoints=target.etcd is not None and all(map(is_loopback, target.etcd.endpoints)),
        remote_stores=remote_stores(target),
    )


def remote_stores(target: Target) -> frozenset[str]:
    """Return the names of the stores, except directories and stores at a loopback or Kubernetes Service address."""
    sections = (target.watched_store or target.store, *(copy.section for copy in target.copies))
    return frozenset(section.name for section in sections if section is not None and _is_remote(section))


def _is_remote(section: StoreSection) -> bool:
    bucket = section.s3 or section.azure or section.gcs
    if bucket is None or not bucket.endpoint:
        return bucket is not None
    host = urlsplit(bucket.endpoint).hostname or ""
    return not (is_loopback(bucket.endpoint) or ".svc." in f"{host}.")


def recording_settings(target: Target) -> RecordingSettings:
    changes = target.change_log
    return RecordingSettings(changes.enabled, changes.interval, changes.retention, changes.max_waiting_bytes)


def can_enable_recording(target: Target) -> bool:
    """Return whether change recording is disabled but could be enabled.

    Recording requires direct access to etcd, because the Talos machine API does not stream changes.
    """
    return not target.change_log.enabled and target.external_backups is None and target.etcd is not None


def read_change_log_status(
    target: Target, catalog: Catalog, archive: Archive, *, now: datetime
) -> ChangeLogStatus | None:
    """Return the status of the change log, or None if there is no log and recording is disabled.

    The store is always checked for a log, because workstation configurations often omit the recording settings. Store
    errors are reported in the status instead of raised, because the snapshots are still usable.
    """
    if target.external_backups is not None:
        return None
    settings = recording_settings(target)
    log = ChangeLog()
    try:
        log = read_change_log(archive)
        raise_if_log_unreadable(archive, log, catalog)
    except StoreError as error:
        settings = replace(settings, is_enabled=settings.is_enabled or bool(log.spans))
        return change_log_status(None, catalog, settings, observed_at=now, now=now, listing_failure=Failure.of(error))
    return change_log_status(log, catalog, settings, observed_at=now, now=now)


def objectives_of(target: Target) -> Objectives:
    section = target.objectives
    return Objectives(rpo=section.rpo, rto=section.rto, rpo_share=section.rpo_target_ratio, window=section.window)


def removal_policy(target: Target) -> RetentionPolicy:
    """Return the retention policy in effect for the target.

    The policy for external backups is unknown, so assume that only the newest backup is kept.
    """
    return _UNKNOWN_POLICY if target.external_backups is not None else target.retention.policy
