"""Detects mass deletions by comparing counts of live keys.

- Only a sudden drop in the key count is reported. The drop must reach both a relative and an absolute threshold within
  a time window.
- Kubernetes Events are excluded, because they expire in large batches. Snapshots without an Event count are ignored.
- Counts are not compared across a change of cluster ID, a decrease in term or revision, or a revision bump, because
  these start a new cluster history. Compaction does not affect live keys.
- After a restart, the operator uses the newest verified snapshot as its baseline. If the operator lacks permission to
  count keys, it compares only snapshots.
- A mass deletion is recorded by pinning a snapshot in the store, which makes it visible to every process. The user
  acknowledges the deletion by removing the pin.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.key_loss import KeyLoss
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin, is_namespace
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, share_history
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint

PINNED_BY = "etcd-dr tripwire"
_MAX_BUMP_INTERVAL = timedelta(minutes=15)  # Over a longer interval, a million new revisions may be real writes.
_MAX_SNAPSHOT_AGE = timedelta(days=1)  # A drop since an older snapshot may have been gradual.
_DEFAULT_MIN_KEYS = 500
_NEARLY_ALL_PERCENT = 90
_NEARLY_ALL_MIN_KEYS = 50


@dataclass(frozen=True, slots=True)
class MassDeletionThresholds:
    """The thresholds for mass-deletion detection.

    A mass deletion is detected when the key count drops by at least `fall_percent` percent and at least `min_keys`
    during the time window `within`. Without `min_keys`, the minimum is lower if nearly all keys are gone, so that a small
    cluster is protected too. `hold` is how long to keep reporting an unacknowledged deletion.
    """

    fall_percent: float = 30.0
    min_keys: int | None = None
    within: timedelta = timedelta(hours=1)
    hold: timedelta = timedelta(days=7)

    def is_mass_deletion(self, before: int, after: int) -> bool:
        lost = before - after
        is_nearly_all = 100 * lost >= _NEARLY_ALL_PERCENT * before
        min_keys = self.min_keys or (_NEARLY_ALL_MIN_KEYS if is_nearly_all else _DEFAULT_MIN_KEYS)
        return lost >= min_keys and 100.0 * lost >= self.fall_percent * before

    def detect_drop(self, before: int, before_at: datetime, after: int, at: datetime) -> KeyCountDrop | None:
        if not self.is_mass_deletion(before, after):
            return None
        return KeyCountDrop(keys_before=before, before_at=before_at, keys_after=after, at=at)


@dataclass(frozen=True, slots=True)
class KeyReading:
    """A measurement of a cluster's key count.

    `keys` includes all live keys. `counted` excludes the ignored prefixes and the Kubernetes Events. `events` is the
    number of Events under `event_prefixes`. `applied_index` comes from the previous health check, if there was one.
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
    event_prefixes: frozenset[bytes] = frozenset()


def add_reading(readings: Sequence[KeyReading], newest: KeyReading, *, within: timedelta) -> tuple[KeyReading, ...]:
    """Add `newest` to a sliding window of readings, and return the readings in chronological order.

    A reading is dropped if a later reading has at least as many keys, so the first reading always has the highest key
    count.
    """
    if readings and (is_another_history(readings[-1], newest) or readings[-1].event_prefixes != newest.event_prefixes):
        return (newest,)
    window = (
        reading
        for reading in readings
        if reading.counted > newest.counted and newest.at - reading.at <= within and reading.at <= newest.at
    )
    return (*window, newest)


def drop_between_readings(readings: Sequence[KeyReading], thresholds: MassDeletionThresholds) -> KeyCountDrop | None:
    highest = readings[0]
    newest = readings[-1]
    return thresholds.detect_drop(highest.counted, highest.at, newest.counted, newest.at)


def drop_since_snapshot(
    snapshot: Snapshot | None, reading: KeyReading, thresholds: MassDeletionThresholds
) -> KeyCountDrop | None:
    if snapshot is None or snapshot.non_event_keys is None:
        return None
    summary = snapshot.summary
    elapsed = reading.at - snapshot.taken_at
    is_comparable = (
        summary.cluster_id == format_etcd_id(reading.cluster_id)
        and summary.revision <= reading.revision
        and timedelta(0) <= elapsed <= _MAX_SNAPSHOT_AGE
        and not _is_bumped(reading, summary.revision, applied_index=summary.consistent_index, elapsed=elapsed)
    )
    if not is_comparable:
        return None
    return thresholds.detect_drop(snapshot.non_event_keys, snapshot.taken_at, reading.keys - reading.events, reading.at)


def drop_between_snapshots(catalog: Catalog, thresholds: MassDeletionThresholds) -> KeyCountDrop | None:
    verified = [snapshot for snapshot in catalog.snapshots if snapshot.is_verified][-2:]
    if len(verified) < 2:
        return None
    older, newer = verified
    is_comparable = (
        older.summary.cluster_id is not None
        and share_history(older, newer)
        and newer.taken_at - older.taken_at <= _MAX_SNAPSHOT_AGE
    )
    if not is_comparable or older.non_event_keys is None or newer.non_event_keys is None:
        return None
    return thresholds.detect_drop(older.non_event_keys, older.taken_at, newer.non_event_keys, newer.taken_at)


def last_snapshot_before_drop(
    catalog: Catalog, drop: KeyCountDrop, thresholds: MassDeletionThresholds
) -> Snapshot | None:
    """Return the newest verified snapshot that still contains the keys lost in a mass deletion.

    Falls back to the newest verified snapshot taken before the deletion was detected. Returns None if neither exists.
    """
    verified = [
        snapshot for snapshot in reversed(catalog.snapshots) if snapshot.is_verified and snapshot.taken_at <= drop.at
    ]
    unaffected = (
        snapshot for snapshot in verified if not thresholds.is_mass_deletion(drop.keys_before, _key_count(snapshot))
    )
    return next(unaffected, verified[0] if verified else None)


def is_after_drop(snapshot: Snapshot, drop: KeyCountDrop) -> bool:
    keys = _key_count(snapshot)
    return keys - drop.keys_after < drop.keys_before - keys


def _key_count(snapshot: Snapshot) -> int:
    return snapshot.summary.live_keys if snapshot.non_event_keys is None else snapshot.non_event_keys


def is_drop_recorded(catalog: Catalog, drop: KeyCountDrop) -> bool:
    pins = (snapshot.pin for snapshot in catalog.snapshots)
    return any(pin is not None and pin.fall is not None and pin.fall.at >= drop.at for pin in pins)


def undo_command(namespace: str = "", *, prefix: str = "") -> str:
    """Return the command that previews a restore of deleted objects.

    Returns an empty string if `namespace` is not a valid namespace name.
    """
    cluster = f" --etcd-prefix {shlex.quote(prefix)}" if prefix else ""
    if not namespace:
        return f"etcd-dr objects list --deleted{cluster}"
    if not is_namespace(namespace):
        return ""
    return f"etcd-dr objects restore -n {namespace} --before-deletion --dry-run{cluster}"


def undo_hint(drop: KeyCountDrop) -> str:
    if not drop.namespaces:
        return hint("List the deleted objects:", ShellCommand(undo_command()))
    first, *others = drop.namespaces
    more = f"Repeat the command for {' and '.join(others)}." if others else ""
    return hint("Preview the objects that can be restored:", ShellCommand(undo_command(first)), more)


def pin_reason(drop: KeyCountDrop, *, earlier: Pin | None = None) -> str:
    reason = (
        f"mass deletion: the key count dropped from {drop.keys_before} at {drop.before_at:%Y-%m-%d %H:%M} UTC to "
        f"{drop.keys_after} at {drop.at:%Y-%m-%d %H:%M} UTC ({-drop.percent:.0f}%)"
    )
    if earlier is None or earlier.fall is not None:
        return reason
    return f"{reason}; previously pinned by {earlier.by}: {earlier.reason or 'no reason given'}"


@dataclass(frozen=True, slots=True)
class MassDeletion:
    """An unacknowledged mass deletion.

    `key_loss` is None if only Kubernetes objects are known to be affected. `history_id` is set only if the snapshot
    with the deletion's history is still usable.
    """

    drop: KeyCountDrop
    snapshot_id: str
    next_id: str | None = None
    key_loss: KeyLoss | None = None
    history_id: str | None = None


def has_only_plain_keys(snapshot: Snapshot) -> bool:
    """Return whether a snapshot is known to contain no Kubernetes cluster."""
    expects = snapshot.manifest.expects
    return expects is not None and expects.content is not None and not expects.content.namespaces


def find_unacknowledged_deletion(
    catalog: Catalog, *, hold: timedelta, now: datetime, analyzed_drop: KeyCountDrop | None = None
) -> MassDeletion | None:
    """Return the latest mass deletion. `analyzed_drop` provides the details that its pin hides or lacks."""
    pinned = [
        (snapshot.pin.fall, snapshot)
        for snapshot in catalog.snapshots
        if snapshot.pin is not None and snapshot.pin.fall is not None and now - snapshot.pin.fall.at <= hold
    ]
    if not pinned:
        return None
    drop, snapshot = max(pinned, key=lambda entry: entry[0].at)
    if analyzed_drop is not None and analyzed_drop.at == drop.at:
        drop = analyzed_drop
    return describe_deletion(catalog, drop, snapshot)


def describe_deletion(catalog: Catalog, drop: KeyCountDrop, snapshot: Snapshot) -> MassDeletion:
    """Combine a drop with the snapshots that can undo it. `snapshot` is the last snapshot before the drop."""
    later = (other for other in catalog.snapshots if other.order > snapshot.order)
    after = next((other for other in later if is_after_drop(other, drop)), None)
    loss = drop.key_loss
    if loss is None and not drop.namespaces and has_only_plain_keys(snapshot):
        loss = KeyLoss()
    history_id = loss.history_id if loss is not None else None
    if not any(other.summary.id == history_id and not other.is_damaged for other in catalog.snapshots):
        history_id = None
    return MassDeletion(drop, str(snapshot.id), str(after.id) if after is not None else None, loss, history_id)


def is_another_history(earlier: KeyReading, later: KeyReading) -> bool:
    """Return whether two samples come from different clusters or are separated by a recovery."""
    if later.cluster_id != earlier.cluster_id:
        return True
    if later.revision < earlier.revision or later.raft_term < earlier.raft_term:
        return True
    return _is_bumped(later, earlier.revision, applied_index=earlier.applied_index, elapsed=later.at - earlier.at)


def _is_bumped(reading: KeyReading, revision: int, *, applied_index: int | None, elapsed: timedelta) -> bool:
    """Return whether a restore appears to have bumped the revision.

    A bump increases the revision far more than the Raft index. The index comes from the previous health check and may
    be stale, so differences below `MIN_BUMP / 2` are ignored. If the index is unknown, a sudden large jump in the
    revision is treated as a bump.
    """
    revisions = reading.revision - revision
    if reading.applied_index is None:
        return elapsed <= _MAX_BUMP_INTERVAL and revisions >= MIN_BUMP
    return revisions - max(0, reading.applied_index - (applied_index or 0)) >= MIN_BUMP // 2
