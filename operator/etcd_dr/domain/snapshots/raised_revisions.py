"""How far a restore raises revisions so that none is handed out twice, and which were only skipped and never written.

- Without a raise, a watch opened before the disaster silently misses what is written under a used revision
  (etcd-io/etcd#16028). So the result exceeds every revision ever issued: the highest seen, and where the cluster may
  have come since its last snapshot, by ten times the fastest pace that snapshots show. A million comes on top. As that
  grows with time alone, it also exceeds what an earlier recovery led to of which nothing is left.
- A raised revision was never written. Each one that was took an entry of the log of its own, and a restore begins a new
  log, with an entry for each member (etcdutl snapshot/v3_snapshot.go, updateCIndex). So a database at revision R whose
  log has N entries wrote N revisions at most, those up to R; what no log explains was skipped. Ids tell less: Talos
  keeps a cluster's identity through a recovery, and the same token and URLs give etcd's own again.
- A restore by hand often raises nothing. Then two histories have the same revisions, and whoever names one must say
  which is meant.
- A manifest from before 2026-12 does not say N. There a leap counts as a raise if the database is compacted behind it,
  and wrote less since than a minute at such a pace. A cluster that wrote a million and then rested until it was
  compacted looks the same. Every other leap counts as written: too large a raise costs little, too small a one hides
  changes.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from math import ceil
from typing import TYPE_CHECKING, NamedTuple

from etcd_dr.domain.text import is_ahead

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.snapshot import Snapshot


LEAST_BUMP = 1_000_000
MARGIN = 10
_LEAST_PACE = 100.0
"""Revisions a second that are always reckoned with: snapshots of quiet hours do not show those of busy ones."""
_BUSY_PACE = 1000.0
"""The same where nothing but a long log is known. With the margin that is what few clusters write at their busiest."""
_FASTEST_PACE = 100_000.0
"""No etcd writes as fast: what seems to is an error, such as files of two clusters that were imported as one."""
_SHORTEST_SECONDS = 60.0
"""What is nearer together says nothing about pace."""
_LEAST_SLACK = 100
_HIGHEST_ESTIMATE = (1 << 62) - 1
_HIGHEST_REVISION = (1 << 63) - 1


def bump_for(
    file_revision: int, *, highest_seen: int | None = None, snapshots: Sequence[Snapshot] = (), until: datetime
) -> int:
    """Return by how much a restore raises a file whose last revision is `file_revision`.

    `highest_seen` is the highest revision that anything shows. `snapshots` are oldest first, and `until` is the latest
    moment at which the cluster can have served.
    """
    stored = max((revision_of(each) for each in snapshots), default=0)
    estimated = stored + MARGIN * _unseen_revisions(snapshots, until=until)
    reached = max(file_revision, highest_seen or 0, min(estimated, _HIGHEST_ESTIMATE))
    return min(reached + LEAST_BUMP, _HIGHEST_REVISION) - file_revision


def _unseen_revisions(snapshots: Sequence[Snapshot], *, until: datetime) -> int:
    """Return how many revisions may have been written since the newest snapshot whose time can be true."""
    if not snapshots:
        return 0
    dated = [snapshot for snapshot in snapshots if not is_ahead(snapshot.taken_at, now=until)]
    newest = dated[-1] if dated else snapshots[0]
    pace = revisions_per_second(snapshots)
    if pace is None:
        # No two snapshots show one: a short log was written by a quiet cluster, a long one by any.
        longest = max((log.up_to - log.after for log in written_in(snapshots)), default=0)
        pace = min(longest / _SHORTEST_SECONDS, _BUSY_PACE)
    return ceil(max(pace, _LEAST_PACE) * max(0.0, (until - newest.taken_at).total_seconds()))


def highest_logged(revisions: Iterable[int], *, snapshots: Sequence[Snapshot], until: datetime) -> int | None:
    """Return the highest of the revisions that the log of changes names and that a cluster can have
    come to; None: there is none.

    A name in a store is nobody's word, and what is believed here is what a recovery raises the revisions above.
    """
    if not snapshots:
        return None
    seconds = max(0.0, (until - snapshots[0].taken_at).total_seconds())
    most = max(map(revision_of, snapshots)) + ceil(_FASTEST_PACE * seconds)
    return max((each for each in revisions if each <= most), default=None)


def revisions_per_second(snapshots: Sequence[Snapshot]) -> float | None:
    """Return the fastest pace between two neighbouring snapshots of one history; None: there are no such two.

    Pairs less than a minute apart are left out. `snapshots` are oldest first.
    """
    paces = [
        (revision_of(newer) - revision_of(older)) / _seconds_between(older, newer)
        for older, newer in itertools.pairwise(snapshots)
        if _seconds_between(older, newer) >= _SHORTEST_SECONDS and is_one_history(older, newer)
    ]
    return min(max(paces), _FASTEST_PACE) if paces else None


def is_one_history(older: Snapshot, newer: Snapshot) -> bool:
    """Return whether the newer one is the older one and what was written since: no recovery, and no other cluster."""
    then = older.summary
    now = newer.summary
    revisions = now.revision - then.revision
    if older.summary.cluster_id != newer.summary.cluster_id or revisions < 0:
        return False
    if now.consistent_index is None:
        return not _looks_raised(older, newer)
    return revisions <= max(0, now.consistent_index - (then.consistent_index or 0))


def _looks_raised(older: Snapshot, newer: Snapshot) -> bool:
    """Judge by the compaction, which a restore marks at the raised revision. Kubernetes keeps the last five minutes."""
    then = revision_of(older)
    now = newer.summary
    since = now.revision - now.compact_revision
    is_behind = now.compact_revision - then >= LEAST_BUMP
    return is_behind and since * _seconds_between(older, newer) < _SHORTEST_SECONDS * (now.revision - then)


def _seconds_between(older: Snapshot, newer: Snapshot) -> float:
    return (newer.taken_at - older.taken_at).total_seconds()


class Written(NamedTuple):
    """The revisions that one log wrote at most: those behind `after`, up to `up_to`."""

    after: int
    up_to: int


def written_by(revision: int, *, entries: int | None) -> Written:
    """Return what was written to a database at this revision. `entries`: the index applied last;
    None: unknown, so all."""
    return Written(0 if entries is None else max(0, revision - entries), revision)


def written_in(snapshots: Sequence[Snapshot]) -> Iterator[Written]:
    """Yield what was written to each snapshot's database. They are oldest first."""
    for older, newer in zip((None, *snapshots), snapshots, strict=False):
        database = newer.summary
        entries = database.consistent_index
        if entries is None and older is not None and _looks_raised(older, newer):
            entries = database.revision - database.compact_revision
        yield written_by(database.revision, entries=entries)


@dataclass(frozen=True, slots=True)
class History:
    """Snapshots of one log, oldest first, and what it wrote."""

    snapshots: tuple[Snapshot, ...]
    written: Written

    def leaves_out(self, snapshot: Snapshot, revision: int) -> bool:
        """Whether what was at a revision behind a snapshot is no earlier state of this history, but
        what another one had meanwhile."""
        return revision > self.written.after and snapshot not in self.snapshots and not snapshot.summary.is_imported


def histories_with(revision: int, snapshots: Sequence[Snapshot], *, logged: Mapping[str, int]) -> list[History]:
    """Return the histories in which a revision was written, in the order in which they began; several
    where a restore did not raise it.

    `logged`: how far the log of changes goes on behind a snapshot, by its id. Files that were
    imported by hand tell of no history.
    """
    found: list[History] = []
    for snapshot, written in zip(snapshots, written_in(snapshots), strict=True):
        if snapshot.summary.is_imported:
            continue
        up_to = max(written.up_to, logged.get(snapshot.summary.id, 0))
        own = next((each for each in reversed(found) if _goes_on(each.snapshots[-1], snapshot)), None)
        if own is None:
            found.append(History((snapshot,), Written(_restored_from(written, found), up_to)))
        else:
            up_to = max(up_to, own.written.up_to)
            found[found.index(own)] = History((*own.snapshots, snapshot), Written(own.written.after, up_to))
    return [each for each in found if each.written.after < revision <= each.written.up_to]


def _goes_on(older: Snapshot, newer: Snapshot) -> bool:
    """Whether two are of one log, also where one does not tell its cluster's id, as Talos does not."""
    ids = {each.summary.cluster_id for each in (older, newer)} - {None}
    then, now = (each.summary.consistent_index for each in (older, newer))
    if len(ids) > 1 or then is None or now is None:
        return is_one_history(older, newer)
    return 0 <= revision_of(newer) - revision_of(older) <= now - then


def _restored_from(written: Written, histories: Iterable[History]) -> int:
    """Return the revision behind which a log wrote: that of the snapshot it was restored from, if it is here.

    A log has some entries that write no revision: for members, leases, compactions.
    """
    slack = _LEAST_SLACK + (written.up_to - written.after) // 10
    known = (revision_of(snapshot) for each in histories for snapshot in each.snapshots)
    return min((each for each in known if written.after <= each <= written.after + slack), default=written.after)


def revisions_between(written: Iterable[Written], *, after: int, up_to: int) -> int | None:
    """Return how many revisions were written behind `after`; 0: none. None: a restore raised them in
    between, so that is not known.

    What is above everything that any log wrote counts as written: nothing shows a restore there.
    """
    above = sorted((log for log in written if log.up_to > after), reverse=True, key=lambda log: log.up_to)
    lowest = above[0].after if above else after
    for log in above[1:]:
        if log.up_to < min(lowest, up_to):
            return None
        lowest = min(lowest, log.after)
    return None if after < min(lowest, up_to) else max(0, up_to - after)


def revision_of(snapshot: Snapshot) -> int:
    """Return the revision that etcd has after loading it."""
    return snapshot.summary.revision
