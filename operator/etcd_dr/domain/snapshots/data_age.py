"""Derives and describes `Snapshot.current_at`, the last time at which a snapshot's data is known to have been current.

A member applies writes in order. If it has every write of a backup that was current at some time, it has every write
that the cluster had acknowledged by then. A later copy of the same data proves nothing more.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from etcd_dr.domain.clock_skew import format_table_age, is_in_future
from etcd_dr.domain.snapshots.revision_bump import revision_of, share_raft_log
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.summary import ESTIMATED_TIME_LABEL
from etcd_dr.domain.text import format_timestamp


def has_all_writes_of(snapshot: Snapshot, earlier: Snapshot) -> bool:
    if revision_of(earlier) > revision_of(snapshot) or "import" in (s.summary.source_kind for s in (earlier, snapshot)):
        return False
    return is_same_history(snapshot, earlier) and share_raft_log(earlier, snapshot)


def is_same_history(snapshot: Snapshot, other: Snapshot) -> bool:
    """Return False if the manifests show different clusters, or a restore or a loss between the snapshots."""
    summaries = (snapshot.summary, other.summary)
    histories = {summary.ancestry.history for summary in summaries if summary.ancestry is not None}
    cluster_ids = {summary.cluster_id for summary in summaries}
    return len(histories - {None}) < 2 and len(cluster_ids - {None}) < 2


def inherited_time(snapshot: Snapshot, earlier: Sequence[Snapshot]) -> datetime | None:
    """Return the latest `current_at` of the snapshots whose writes this one has. `earlier` is ordered oldest first."""
    times = []
    for other in reversed(earlier):
        if (
            other.current_at is not None
            and other.current_at <= snapshot.taken_at
            and has_all_writes_of(snapshot, other)
        ):
            times.append(other.current_at)
            if not other.summary.may_lag:
                break
    return max(times, default=None)


def with_inherited_times(snapshots: Sequence[Snapshot]) -> Iterator[Snapshot]:
    """Date the snapshots of lagging members whose manifests have no `current_at`. The order is oldest first."""
    dated: list[Snapshot] = []
    for snapshot in snapshots:
        if snapshot.current_at is not None and snapshot.signature.is_acceptable:
            dated.append(snapshot)
        is_undated = snapshot.current_at is None and snapshot.summary.may_lag
        time = inherited_time(snapshot, dated) if is_undated else None
        yield snapshot if time is None else replace(snapshot, inherited_current_at=time)


def latest_data_time(snapshots: Sequence[Snapshot], *, now: datetime) -> datetime | None:
    """Return the time from which the staleness of these snapshots is measured. Times in the future are ignored.

    The date of a file shows at least that a backup job runs. Undated snapshots of a lagging member count only if there
    are no others, and then from the first one, so that repeating them does not reset the clock.
    """
    past = [snapshot for snapshot in snapshots if not is_in_future(snapshot.taken_at, now=now)]
    times = [s.current_at or s.taken_at for s in past if s.current_at is not None or not s.summary.may_lag]
    return max(times) if times else min((snapshot.taken_at for snapshot in past), default=None)


def explain_unknown_time(snapshot: Snapshot) -> str:
    """Return a clause that starts with "because" if `current_at` is unknown, or else an empty string."""
    if snapshot.current_at is not None:
        return ""
    timestamp = format_timestamp(snapshot.taken_at)
    if snapshot.summary.may_lag:
        return f"because its member was not known to be current when it was taken ({timestamp})"
    if ESTIMATED_TIME_LABEL in snapshot.summary.labels:
        return f"because its timestamp ({timestamp}) is from a name that has no time zone or no time of day"
    return f"because its timestamp ({timestamp}) shows only when the file was written or copied"


def describe_older_data(snapshot: Snapshot) -> str:
    """Return a note if the data is or may be older than the snapshot's timestamp, or else an empty string."""
    if snapshot.current_at is None:
        return "the age of its data is unknown"
    if snapshot.current_at < snapshot.taken_at:
        return f"its data was last known to be current at {format_timestamp(snapshot.current_at)}"
    return ""


def format_data_age(snapshot: Snapshot, *, now: datetime) -> str:
    """Return the age of the data for a table, or a lower bound such as `>5m`."""
    age = format_table_age(snapshot.current_at or snapshot.taken_at, now=now)
    return age if snapshot.current_at is not None or is_in_future(snapshot.taken_at, now=now) else f">{age}"
