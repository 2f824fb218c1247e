"""Computes the revision bump for a restore, and detects earlier bumps.

If a restored cluster reuses revision numbers, existing watches silently miss writes (etcd-io/etcd#16028). The new
revision must therefore exceed every revision that the cluster has ever issued. It is estimated by extrapolating from
the last snapshot at ten times the highest observed write rate, and adding one million. The estimate grows with time, so
it also exceeds any earlier, unrecorded bump.

Earlier bumps are detected from the Raft entry count. Every revision needs an entry, and a restore starts a new log with
one entry per member (`updateCIndex` in etcdutl's snapshot/v3_snapshot.go). A log with N entries therefore accounts for
at most the last N revisions. The cluster ID does not reliably reveal a restore, because Talos preserves it and etcd
derives it deterministically from the token and URLs.

Manifests written before December 2026 lack the entry count, so a heuristic is used. A revision jump counts as a bump if
the database was compacted past it and few writes followed (under a minute's worth at the implied write rate). This
misclassifies a burst of a million writes followed by an idle period. All other jumps count as writes, because bumping
too far does little harm, whereas bumping too little hides changes from watches.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from math import ceil
from typing import NamedTuple

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.snapshots.snapshot import Snapshot

MIN_BUMP = 1_000_000
SAFETY_FACTOR = 10
_MIN_WRITE_RATE = 100.0
"""The minimum assumed write rate in revisions per second, because snapshots may not reflect peak load."""
_BUSY_WRITE_RATE = 1000.0
"""The write rate to assume if a cluster has a long Raft log and its actual rate is unknown.

This rate is multiplied by `SAFETY_FACTOR`. Few clusters reach the resulting rate, even at peak load.
"""
_MAX_WRITE_RATE = 100_000.0
"""An upper bound on the write rate, which is higher than etcd can achieve.

A measured rate above this bound indicates bad data, such as snapshots imported from two different clusters.
"""
_MIN_SAMPLE_SECONDS = 60.0
_MIN_SLACK = 100
_MAX_ESTIMATE = (1 << 62) - 1
_MAX_REVISION = (1 << 63) - 1


def bump_for(
    file_revision: int, *, highest_seen: int | None = None, snapshots: Sequence[Snapshot] = (), until: datetime
) -> int:
    """Return the amount by which a restore must bump `file_revision`.

    `highest_seen` is the highest revision known from any source. `snapshots` are ordered oldest first. `until` is the
    latest time at which the cluster may have accepted writes.
    """
    stored = max((revision_of(snapshot) for snapshot in snapshots), default=0)
    estimated = stored + SAFETY_FACTOR * _unseen_revisions(snapshots, until=until)
    reached = max(file_revision, highest_seen or 0, min(estimated, _MAX_ESTIMATE))
    return min(reached + MIN_BUMP, _MAX_REVISION) - file_revision


def _unseen_revisions(snapshots: Sequence[Snapshot], *, until: datetime) -> int:
    """Estimate the number of revisions written since the newest snapshot, ignoring future-dated ones."""
    if not snapshots:
        return 0
    dated = [snapshot for snapshot in snapshots if not is_in_future(snapshot.taken_at, now=until)]
    newest = dated[-1] if dated else snapshots[0]
    rate = revisions_per_second(snapshots)
    if rate is None:
        # Without a measured rate, use the length of the Raft log. Only a short log rules out a busy cluster.
        longest = max((log.up_to - log.after for log in written_ranges(snapshots)), default=0)
        rate = min(longest / _MIN_SAMPLE_SECONDS, _BUSY_WRITE_RATE)
    return ceil(max(rate, _MIN_WRITE_RATE) * max(0.0, (until - (newest.current_at or newest.taken_at)).total_seconds()))


def highest_logged(revisions: Iterable[int], *, snapshots: Sequence[Snapshot], until: datetime) -> int | None:
    """Return the highest plausible revision in the change log, or None if there is none.

    Revisions come from unauthenticated file names. Impossibly high values are ignored, so that a forged name cannot
    cause an arbitrarily large revision bump.
    """
    if not snapshots:
        return None
    seconds = max(0.0, (until - snapshots[0].taken_at).total_seconds())
    limit = max(map(revision_of, snapshots)) + ceil(_MAX_WRITE_RATE * seconds)
    return max((revision for revision in revisions if revision <= limit), default=None)


def revisions_per_second(snapshots: Sequence[Snapshot]) -> float | None:
    """Return the highest write rate between consecutive snapshots, or None if it cannot be measured.

    Intervals in which the cluster was restored or replaced are skipped. `snapshots` must be ordered oldest first.
    """
    rates = [
        (revision_of(newer) - revision_of(older)) / _seconds_between(older, newer)
        for older, newer in itertools.pairwise(snapshots)
        if _seconds_between(older, newer) >= _MIN_SAMPLE_SECONDS and share_history(older, newer)
    ]
    return min(max(rates), _MAX_WRITE_RATE) if rates else None


def share_history(older: Snapshot, newer: Snapshot) -> bool:
    """Return whether `older` and `newer` are from the same cluster, with no restore or loss in between."""
    before = older.summary
    after = newer.summary
    revisions = after.revision - before.revision
    if before.cluster_id != after.cluster_id or revisions < 0 or _records_loss_since(older, newer):
        return False
    if after.consistent_index is None:
        return not _appears_bumped(older, newer)
    return revisions <= max(0, after.consistent_index - (before.consistent_index or 0))


def _records_loss_since(older: Snapshot, newer: Snapshot) -> bool:
    """An old copy of a disk keeps its Raft log, so only the recorded fork shows that it has overtaken the lost data."""
    ancestry = newer.summary.ancestry
    if ancestry is None or ancestry.fork is None or not ancestry.fork.cause.is_unintended:
        return False
    earlier = older.summary.ancestry
    if earlier is None or earlier.history is None:
        return older.summary.id <= ancestry.fork.after
    return earlier.fork is None or earlier.fork.after != ancestry.fork.after


def _appears_bumped(older: Snapshot, newer: Snapshot) -> bool:
    """Use the compact revision to detect a likely revision bump between two snapshots.

    A restore marks the bumped revision as compacted, whereas Kubernetes compaction keeps five minutes of history.
    """
    older_revision = revision_of(older)
    summary = newer.summary
    uncompacted = summary.revision - summary.compact_revision
    is_compacted_past_jump = summary.compact_revision - older_revision >= MIN_BUMP
    return is_compacted_past_jump and uncompacted * _seconds_between(older, newer) < _MIN_SAMPLE_SECONDS * (
        summary.revision - older_revision
    )


def _seconds_between(older: Snapshot, newer: Snapshot) -> float:
    return (newer.taken_at - older.taken_at).total_seconds()


class WrittenRevisions(NamedTuple):
    """The range of revisions that may have been written since a cluster was created or last restored.

    `after` is the exclusive lower bound, and `up_to` is the inclusive upper bound.
    """

    after: int
    up_to: int


def written_range(revision: int, *, entries: int | None) -> WrittenRevisions:
    return WrittenRevisions(0 if entries is None else max(0, revision - entries), revision)


def is_restored(revision: int, *, entries: int | None) -> bool:
    """Return whether a database was restored from a snapshot, so that it has too few Raft entries for its revision."""
    return written_range(revision, entries=entries).after > INITIAL_REVISION


def share_restore(older: Snapshot, newer: Snapshot) -> bool:
    """Return whether the Raft logs of two snapshots appear to have been started by the same restore."""
    before = older.summary
    after = newer.summary
    earlier = written_range(before.revision, entries=before.consistent_index)
    started_at = written_range(after.revision, entries=after.consistent_index).after
    return (
        before.cluster_id == after.cluster_id
        and is_restored(before.revision, entries=before.consistent_index)
        and started_at <= earlier.after + _slack(earlier)
    )


def _slack(written: WrittenRevisions) -> int:
    """Return the tolerance for `written.after`. Entries for members, leases and compactions create no revisions."""
    return _MIN_SLACK + (written.up_to - written.after) // 10


def written_ranges(snapshots: Sequence[Snapshot]) -> Iterator[WrittenRevisions]:
    """Yield the range of written revisions for each snapshot. `snapshots` are ordered oldest first."""
    for older, newer in zip((None, *snapshots), snapshots, strict=False):
        database = newer.summary
        entries = database.consistent_index
        if entries is None and older is not None and _appears_bumped(older, newer):
            entries = database.revision - database.compact_revision
        yield written_range(database.revision, entries=entries)


def share_raft_log(older: Snapshot, newer: Snapshot) -> bool:
    """Return whether two snapshots come from the same cluster, with no restore between them.

    The check also works for snapshots that have no cluster ID, such as those taken through Talos.
    """
    ids = {snapshot.summary.cluster_id for snapshot in (older, newer)} - {None}
    older_index = older.summary.consistent_index
    newer_index = newer.summary.consistent_index
    if len(ids) > 1 or older_index is None or newer_index is None:
        return share_history(older, newer)
    return 0 <= revision_of(newer) - revision_of(older) <= newer_index - older_index


def restored_revision(written: WrittenRevisions, known_revisions: Iterable[int]) -> int:
    """Return the revision that the cluster was restored from.

    `written.after` is only an estimate. If a known revision is within a tolerance of it, that revision is returned.
    """
    if written.after <= INITIAL_REVISION:
        return written.after
    highest = min(written.after + _slack(written), written.up_to)
    return min((known for known in known_revisions if written.after <= known <= highest), default=written.after)


def revisions_between(written: Iterable[WrittenRevisions], *, after: int, up_to: int) -> int | None:
    """Count the revisions written in (`after`, `up_to`], or return None if the range contains a revision bump.

    Revisions beyond the last range in `written` are assumed to contain no bump.
    """
    above = sorted((log for log in written if log.up_to > after), reverse=True, key=lambda log: log.up_to)
    lowest = above[0].after if above else after
    for log in above[1:]:
        if log.up_to < min(lowest, up_to):
            return None
        lowest = min(lowest, log.after)
    return None if after < min(lowest, up_to) else max(0, up_to - after)


def revision_of(snapshot: Snapshot) -> int:
    return snapshot.summary.revision
