"""Where a cluster began anew without its data: an empty etcd was started in the place of one that was lost.

- The last proven snapshot from before is the newest good one then: for plans, drills, retention, and who says
  `latest-verified`. What is saved of the new cluster is kept beside it, and used where a person names it.
- Manifests tell it: another history, fewer keys, and a log that has an entry for each revision. A restore begins a new
  log, so what was restored, by whatever means, is no new beginning. Nor is a mass deletion, which goes on with the
  history (domain/snapshots/tripwire.py).
- The cluster may have been emptied on purpose. So the new one counts once it has about as many keys, once a person has
  pinned a snapshot of it or saved one with `--accept-new-cluster-id`, and after a month.
- A file that was imported by hand has no part in this: whoever put it there knows what it is.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import TYPE_CHECKING

from etcd_dr.domain.cluster_content import Likeness
from etcd_dr.domain.snapshots.manifest import have_no_member_in_common
from etcd_dr.domain.snapshots.raised_revisions import is_one_history, written_by
from etcd_dr.domain.text import count

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.snapshot import Snapshot

UNWRITTEN = 1
"""The revision of a cluster in which nothing was ever written."""
_ABOUT_ALL = 0.8
"""What a recovery brings back at least. The rest was written since its snapshot, or has expired."""
_SETTLED = timedelta(days=30)
_IN_FLIGHT = 10
"""A member tells its revision and its index a moment apart."""


@dataclass(frozen=True, slots=True)
class NewBeginning:
    """`last` is the last proven snapshot from before, `first` the first proven one from after.

    `ended_by` is the first snapshot that shows that the cluster has its data again, or that the new cluster counts.
    """

    last: Snapshot
    first: Snapshot
    ended_by: Snapshot | None = None

    @property
    def is_over(self) -> bool:
        return self.ended_by is not None

    @property
    def words(self) -> str:
        """What happened, for a person."""
        had, has = (each.summary.live_keys for each in (self.last, self.first))
        return (
            f"the cluster has lost its data and was bootstrapped again with empty data. Snapshot {self.first.id} has "
            f"only {count(has, 'key')}. The last snapshot from before the loss is {self.last.id}, with "
            f"{count(had, 'key')}"
        )

    def lacks_data(self, snapshot: Snapshot) -> bool:
        """Whether a snapshot is of the new cluster while that does not count."""
        return not self.is_over and self.includes(snapshot)

    def includes(self, snapshot: Snapshot) -> bool:
        """Whether a snapshot was taken while the cluster was without its data, even if it has recovered since."""
        if self.ended_by is not None and snapshot.order >= self.ended_by.order:
            return False
        return snapshot.order >= self.first.order and not snapshot.summary.is_imported


def find_new_beginnings(snapshots: Iterable[Snapshot]) -> tuple[NewBeginning, ...]:
    """Return all that these snapshots show; they are oldest first, and so is the answer. Only the
    last one can be not over."""
    found: list[NewBeginning] = []
    good: Snapshot | None = None
    before: Snapshot | None = None
    for snapshot in snapshots:
        if (
            not snapshot.is_proven
            or snapshot.summary.is_imported
            or (before and _are_of_two_clusters(before, snapshot))
        ):
            continue
        database = snapshot.summary
        goes_on = before is None or is_one_history(before, snapshot)
        is_restored = not goes_on and _is_restored(database.revision, database.consistent_index)
        if before and found and not found[-1].is_over:
            if _counts(snapshot, found[-1]) or (is_restored and _is_fewer(before, snapshot)):
                found[-1] = replace(found[-1], ended_by=snapshot)
                good = snapshot
        elif good is None or goes_on or is_restored or not _is_fewer(snapshot, good) or is_confirmed(snapshot):
            good = snapshot
        else:
            found.append(NewBeginning(good, snapshot))
        before = snapshot
    return tuple(found)


def open_beginning(snapshots: Iterable[Snapshot]) -> NewBeginning | None:
    """Return the one since which the cluster lacks its data; None: it has them, as far as snapshots show."""
    found = find_new_beginnings(snapshots)
    return found[-1] if found and not found[-1].is_over else None


def newest_good(snapshots: Sequence[Snapshot]) -> Snapshot | None:
    """Return the newest proven one that has the cluster's data: what a recovery would begin with."""
    begun = open_beginning(snapshots)
    return next((s for s in reversed(snapshots) if s.is_proven and not (begun and begun.lacks_data(s))), None)


def lacks_its_data(
    good: Snapshot | None, begun: NewBeginning | None, *, cluster_id: int, revision: int, entries: int | None
) -> bool:
    """Return whether data at hand is of a cluster that began without what `good` has, the newest good snapshot of it.

    `begun` is what the snapshots show, and `entries` the index up to which the data's log was applied. A history that
    was restored long ago, and of which nothing was saved since, looks the same.
    """
    from etcd_dr.domain.cluster import id_text  # noqa: PLC0415 - a list of snapshots knows no members

    if good is None or good.summary.is_imported or _is_restored(revision, entries):
        return False
    then = good.summary
    is_same_id = good.summary.cluster_id in (None, id_text(cluster_id))
    since = revision - then.revision
    index = then.consistent_index
    # A busy new cluster is soon at a higher revision, and its log had less beside what makes revisions.
    has_entries = entries is None or index is None or since <= entries - index + _IN_FLIGHT
    return begun is not None or not (is_same_id and since >= 0 and has_entries)


def _is_restored(revision: int, entries: int | None) -> bool:
    """Whether data came out of a snapshot: its log has too few entries for its revisions. None: not
    known, and so no."""
    return written_by(revision, entries=entries).after > UNWRITTEN


def _counts(snapshot: Snapshot, begun: NewBeginning) -> bool:
    is_settled = snapshot.taken_at - begun.first.taken_at >= _SETTLED
    return is_settled or is_confirmed(snapshot) or not _is_fewer(snapshot, begun.last)


def _is_fewer(snapshot: Snapshot, other: Snapshot) -> bool:
    """Compare keys, without events where both snapshots tell how many those are.

    A new Kubernetes makes hundreds of keys by itself. Its namespace `kube-system` is another one, and
    then any loss counts.
    """
    has = snapshot.lasting_keys
    had = other.lasting_keys
    if has is None or had is None:
        has = snapshot.summary.live_keys
        had = other.summary.live_keys
    return has < (had if _is_other_kubernetes(snapshot, other) else _ABOUT_ALL * had)


def _is_other_kubernetes(snapshot: Snapshot, other: Snapshot) -> bool:
    known = other.content
    own = snapshot.content
    if known is None or own is None:
        return False
    return known.likeness(own, cluster=snapshot.summary.cluster, records_at=lambda _: {}) is Likeness.OTHER


def is_confirmed(snapshot: Snapshot) -> bool:
    """Whether a person stands up for its data. The tripwire pins, too."""
    return snapshot.summary.is_confirmed or (snapshot.pin is not None and snapshot.pin.fall is None)


def _are_of_two_clusters(one: Snapshot, other: Snapshot) -> bool:
    """Whether these are files of another tool that keeps several clusters in one place."""
    if one.summary.watched is None or other.summary.watched is None:
        return False
    return have_no_member_in_common(one.summary.external_topology, other.summary.external_topology)
