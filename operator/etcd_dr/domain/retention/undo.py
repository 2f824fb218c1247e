"""Decides when the undo records of `keys restore` and `keys undo` expire.

Undo records follow the snapshots: a job expires after the snapshots of its time have been deleted. The rule depends only
on a store's contents. Copying applies it too, so a pruned job is not copied back, whichever policy pruned it.

A job is deleted from a store if the retention policy has at least one rule, and all of these conditions are true for
the job's last run:

- The store no longer holds any snapshot that was taken before the run, by its time or by its revision.
- etcd-dr has deleted a snapshot that was taken after the run.
- The run is more than `MIN_UNDO_RETENTION` older than the newest verified snapshot.

Locked and unreadable records are kept.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.keys.undo import UndoRecord
from etcd_dr.domain.keys.undo_jobs import RESUME_PERIOD
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.elapsed import expiry_cutoff
from etcd_dr.domain.snapshots.snapshot import Snapshot

MIN_UNDO_RETENTION = timedelta(days=7)
"""The time to notice a wrong restore, even if the policy keeps only a few hours of snapshots."""


def latest_undo_cutoff(catalog: Catalog, pruned_ids: Collection[SnapshotId], *, now: datetime) -> datetime | None:
    """Return the time since which the remaining snapshots protect all runs, or None if they protect every run.

    `pruned_ids` are the snapshots in `catalog` that count as deleted.
    """
    verified = [
        snapshot
        for snapshot in catalog.snapshots
        if snapshot.is_verified and not is_in_future(snapshot.taken_at, now=now)
    ]
    if not verified:
        return None
    remaining_times = [snapshot.taken_at for snapshot in catalog.all_snapshots if snapshot.id not in pruned_ids]
    return min([expiry_cutoff(catalog.snapshots, verified[-1], MIN_UNDO_RETENTION), *remaining_times])


def expired_jobs(
    run_ids: Collection[str],
    records: Mapping[str, UndoRecord | None],
    *,
    cutoff: datetime,
    remaining: Collection[Snapshot] = (),
) -> list[list[str]]:
    """Return the run IDs of each job whose last run started before `cutoff`, oldest first.

    `records` has None for an unreadable record, and no entry for a run that was never committed. An unreadable run is
    kept, together with the jobs that it may have resumed. So is a run that follows one of the `remaining` snapshots,
    because a slow clock may have dated it.
    """
    started_at = {run_id: SnapshotId.parse(run_id).taken_at for run_id in run_ids}
    job_ids = {run_id: record.job_id for run_id, record in records.items() if record is not None}
    unreadable_times = [started_at[run_id] for run_id, record in records.items() if record is None]
    kept_jobs = {
        record.job_id
        for record in filter(None, records.values())
        if any(
            s.summary.cluster_id == record.etcd_cluster_id and s.summary.revision < record.revision for s in remaining
        )
    }
    for run_id, at in started_at.items():
        if at >= cutoff or any(timedelta(0) <= later - at <= RESUME_PERIOD for later in unreadable_times):
            kept_jobs.add(job_ids.get(run_id, run_id))
    jobs: dict[str, list[str]] = {}
    for run_id in sorted(run_ids):
        jobs.setdefault(job_ids.get(run_id, run_id), []).append(run_id)
    return [runs for job_id, runs in jobs.items() if job_id not in kept_jobs]
