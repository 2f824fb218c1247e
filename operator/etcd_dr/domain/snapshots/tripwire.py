"""When keys vanish: a rule over counts of live keys, and what is kept then.

- A fall is sharp: a share of all keys, and a least number of them, within a time. What dwindles for weeks is no
  accident.
- Events run out by themselves, whole nights of them at once. So they are never counted, on either side: a snapshot of
  which nobody knows how many it has is compared with nothing.
- Counts of one history are compared and no others. Another cluster id, a lower term or revision, or a leap of the
  revision as a recovery makes it begins a new one. Compaction changes nothing, because only live keys are counted.
- After a start nothing is remembered: the first count is compared with the newest proven snapshot. Snapshots alone are
  compared where keys may not be counted.
- A trip is a pin with a fall in it, so it is in the store: every process knows of it, and removing the pin acknowledges
  it.
- What lists or brings back the deleted objects is a command, which every report of a trip names.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.pin import KeyFall, Pin, is_namespace
from etcd_dr.domain.snapshots.raised_revisions import LEAST_BUMP, is_one_history
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint

PINNED_BY = "etcd-dr tripwire"
_NEIGHBOURS = timedelta(minutes=15)  # counts that are further apart may have a million writes between them
_SNAPSHOT_AGE = timedelta(days=1)  # what went since an older snapshot did not go sharply


@dataclass(frozen=True, slots=True)
class TripwireTerms:
    """It trips when `fall_percent` of all keys are gone, and at least `min_keys`, within `within`. A trip is reported
    for `hold`, unless its pin is taken away before."""

    fall_percent: float = 30.0
    min_keys: int = 500
    within: timedelta = timedelta(hours=1)
    hold: timedelta = timedelta(days=7)

    def is_fall(self, before: int, after: int) -> bool:
        """Return whether so many keys are gone."""
        lost = before - after
        return lost >= self.min_keys and 100.0 * lost >= self.fall_percent * before

    def fall(self, before: int, before_at: datetime, after: int, at: datetime) -> KeyFall | None:
        """Return the fall between two counts of keys; None: it is none."""
        if not self.is_fall(before, after):
            return None
        return KeyFall(keys_before=before, before_at=before_at, keys_after=after, at=at)


@dataclass(frozen=True, slots=True)
class KeyReading:
    """One look at a cluster. `keys` are all live keys, `counted` those without the prefixes that are not counted.

    `events` is how many of them are events, which run out by themselves, below `events_below`: those are not counted
    either. `applied_index` is the member's in the health round before, None where there was none.
    """

    at: datetime
    keys: int
    counted: int
    revision: int
    raft_term: int
    cluster_id: int
    endpoint: str = ""
    seconds: float = 0.0
    applied_index: int | None = None
    events: int = 0
    events_below: frozenset[bytes] = frozenset()


def remember(readings: Sequence[KeyReading], newest: KeyReading, *, within: timedelta) -> tuple[KeyReading, ...]:
    """Return the readings that a later fall can be measured from, oldest first and `newest` last.

    Of those only the ones that no later reading exceeds: the highest count of the time is the first.
    """
    if readings and (is_another_history(readings[-1], newest) or readings[-1].events_below != newest.events_below):
        return (newest,)
    kept = (r for r in readings if r.counted > newest.counted and newest.at - r.at <= within and r.at <= newest.at)
    return (*kept, newest)


def fall_between(readings: Sequence[KeyReading], terms: TripwireTerms) -> KeyFall | None:
    """Return the fall from the highest count that is remembered to the newest one; None: no such fall."""
    highest = readings[0]
    newest = readings[-1]
    return terms.fall(highest.counted, highest.at, newest.counted, newest.at)


def fall_since(snapshot: Snapshot | None, reading: KeyReading, terms: TripwireTerms) -> KeyFall | None:
    """Return the fall from a snapshot to a count of all keys; None: no such fall, or they cannot be compared."""
    if snapshot is None or snapshot.lasting_keys is None:
        return None
    summary = snapshot.summary
    apart = reading.at - snapshot.taken_at
    is_comparable = (
        summary.cluster_id == id_text(reading.cluster_id)
        and summary.revision <= reading.revision
        and timedelta(0) <= apart <= _SNAPSHOT_AGE
        and not _is_raised(reading, summary.revision, applied_index=summary.consistent_index, apart=apart)
    )
    if not is_comparable:
        return None
    return terms.fall(snapshot.lasting_keys, snapshot.taken_at, reading.keys - reading.events, reading.at)


def fall_between_snapshots(catalogue: Catalogue, terms: TripwireTerms) -> KeyFall | None:
    """Return the fall from the newest proven snapshot but one to the newest; None: no such fall."""
    proven = [s for s in catalogue.snapshots if s.is_proven][-2:]
    if len(proven) < 2:
        return None
    older, newer = proven
    is_comparable = (
        older.summary.cluster_id is not None
        and is_one_history(older, newer)
        and newer.taken_at - older.taken_at <= _SNAPSHOT_AGE
    )
    if not is_comparable or older.lasting_keys is None or newer.lasting_keys is None:
        return None
    return terms.fall(older.lasting_keys, older.taken_at, newer.lasting_keys, newer.taken_at)


def last_good(catalogue: Catalogue, fall: KeyFall, terms: TripwireTerms) -> Snapshot | None:
    """Return the newest proven snapshot that still has the keys; the newest proven one where none has; None: none."""
    proven = [s for s in reversed(catalogue.snapshots) if s.is_proven and s.taken_at <= fall.at]
    whole = (s for s in proven if not terms.is_fall(fall.keys_before, _keys_of(s)))
    return next(whole, proven[0] if proven else None)


def is_of_what_is_left(snapshot: Snapshot, fall: KeyFall) -> bool:
    """Return whether a snapshot was taken after the fall: it has about as many keys as were left."""
    keys = _keys_of(snapshot)
    return keys - fall.keys_after < fall.keys_before - keys


def _keys_of(snapshot: Snapshot) -> int:
    """Return how many keys it has, without the events as far as they are known."""
    return snapshot.summary.live_keys if snapshot.lasting_keys is None else snapshot.lasting_keys


def is_known(catalogue: Catalogue, fall: KeyFall) -> bool:
    """Return whether a pin of this fall, or of one after it, is in the store already."""
    pins = (snapshot.pin for snapshot in catalogue.snapshots)
    return any(pin is not None and pin.fall is not None and pin.fall.at >= fall.at for pin in pins)


def undo_command(namespace: str = "", *, prefix: str = "") -> str:
    """Return the command that shows what would bring back what was deleted in a namespace last; without a namespace the
    one that lists what was deleted in all of them. Empty for what can be no namespace.

    `prefix` tells which cluster is meant, where several share an etcd.
    """
    cluster = f" --etcd-prefix {shlex.quote(prefix)}" if prefix else ""
    if not namespace:
        return f"etcd-dr objects list --deleted{cluster}"
    if not is_namespace(namespace):
        return ""
    return f"etcd-dr objects restore -n {namespace} --before-deletion --dry-run{cluster}"


def undo_step(fall: KeyFall) -> str:
    """Return a hint that shows which objects can be restored."""
    if not fall.namespaces:
        return hint("List the deleted objects:", ShellCommand(undo_command()))
    first, *others = fall.namespaces
    more = f"Repeat the command for {' and '.join(others)}." if others else ""
    return hint("Preview the objects that can be restored:", ShellCommand(undo_command(first)), more)


def pin_reason(fall: KeyFall, *, earlier: Pin | None = None) -> str:
    """Return the words of the pin. What `earlier` said is kept, unless it was a fall, too."""
    reason = (
        f"mass deletion: the key count dropped from {fall.keys_before} at {fall.before_at:%Y-%m-%d %H:%M} UTC to "
        f"{fall.keys_after} at {fall.at:%Y-%m-%d %H:%M} UTC ({-fall.percent:.0f}%)"
    )
    if earlier is None or earlier.fall is not None:
        return reason
    return f"{reason}; previously pinned by {earlier.by}: {earlier.reason or 'no reason given'}"


@dataclass(frozen=True, slots=True)
class Trip:
    """A fall that is not acknowledged: the snapshot that was pinned for it, and the first one of what was left."""

    fall: KeyFall
    snapshot_id: str
    next_id: str | None = None


def open_trip(catalogue: Catalogue, *, hold: timedelta, now: datetime) -> Trip | None:
    """Return the newest fall whose pin is still there, for `hold` after it; None: all is well or acknowledged."""
    held = [
        (snapshot.pin.fall, snapshot)
        for snapshot in catalogue.snapshots
        if snapshot.pin is not None and snapshot.pin.fall is not None and now - snapshot.pin.fall.at <= hold
    ]
    if not held:
        return None
    fall, snapshot = max(held, key=lambda entry: entry[0].at)
    after = next((s for s in catalogue.snapshots if s.order > snapshot.order and is_of_what_is_left(s, fall)), None)
    return Trip(fall, str(snapshot.id), str(after.id) if after is not None else None)


def is_another_history(earlier: KeyReading, later: KeyReading) -> bool:
    """Return whether what lies between two counts is no course of events: a recovery, or another cluster."""
    if later.cluster_id != earlier.cluster_id:
        return True
    if later.revision < earlier.revision or later.raft_term < earlier.raft_term:
        return True
    return _is_raised(later, earlier.revision, applied_index=earlier.applied_index, apart=later.at - earlier.at)


def _is_raised(reading: KeyReading, revision: int, *, applied_index: int | None, apart: timedelta) -> bool:
    """Return whether a recovery raised revisions since an earlier one: the log has no entries for them.

    The reading's index is of the health round before, so half a raise is left to what was written
    since. Without one, time tells.
    """
    revisions = reading.revision - revision
    if reading.applied_index is None:
        return apart <= _NEIGHBOURS and revisions >= LEAST_BUMP
    return revisions - max(0, reading.applied_index - (applied_index or 0)) >= LEAST_BUMP // 2
