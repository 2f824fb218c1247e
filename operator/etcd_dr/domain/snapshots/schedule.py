"""Determines when snapshots, drills and periodic verifications are due.

A slot is a scheduled time. It is complete once the store has a snapshot taken at or after that time. All decisions
depend only on the store, so replicas agree and a restart neither skips nor repeats a slot. If several slots were
missed, only the latest is due. Jitter is derived from the cluster name and the slot, so it is stable across restarts.

cronsim implements Debian's cron semantics. Both 0 and 7 mean Sunday. If day-of-month and day-of-week are both
restricted, either can match. A slot skipped by daylight saving time (DST) fires right after the clock change, and a
repeated slot fires once.

All returned times are in UTC. cronsim's results are rechecked in UTC, because Python and cronsim compare same-zone
times by wall clock, which is ambiguous when DST ends.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from itertools import islice, pairwise
from zoneinfo import ZoneInfo

from cronsim import CronSim

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult

_GAP_SAMPLE_SLOTS = 200
_HOUR = timedelta(hours=1)
_HOURS_PER_WEEK = 168
_INITIAL_RETRY_DELAY = timedelta(minutes=1)
_MAX_RETRY_DELAY = timedelta(minutes=15)
_NEVER = datetime.min.replace(tzinfo=UTC)
_REVERIFICATION_PERIOD = timedelta(hours=20)
"""The period in which a configured fraction of the snapshots is verified again.

It is shorter than a day, so that a daily run that starts slightly early still has snapshots to verify.
"""


@dataclass(frozen=True, slots=True)
class CronSchedule:
    """A five-field cron schedule in a time zone.

    Each run is delayed by a pseudorandom time of up to `jitter`. `name` is used to seed the delay.
    """

    fields: str
    time_zone: str
    name: str
    jitter: timedelta = timedelta(0)

    def next_after(self, timestamp: datetime) -> datetime:
        return next(slot for slot in self._slots(timestamp) if slot > timestamp)

    def last_at_or_before(self, timestamp: datetime) -> datetime:
        just_after = (timestamp + timedelta(minutes=1)).astimezone(ZoneInfo(self.time_zone))
        backwards = (slot.astimezone(UTC) for slot in CronSim(self.fields, just_after, reverse=True))
        slot = next(slot for slot in backwards if slot <= timestamp)
        while (later := self.next_after(slot)) <= timestamp:
            slot = later
        return slot

    def start_of(self, slot: datetime) -> datetime:
        if not self.jitter:
            return slot
        seed = sha256(f"{self.name} {slot.astimezone(UTC).isoformat()}".encode()).digest()
        return slot + self.jitter * (int.from_bytes(seed[:8], "big") / 2**64)

    def longest_gap(self, timestamp: datetime) -> timedelta:
        return _longest_gap(self, timestamp.replace(minute=0, second=0, microsecond=0))

    def interval_since(self, taken_at: datetime, *, now: datetime) -> timedelta:
        """Return the interval by which to divide a snapshot's age to get the number of runs that were due since.

        If the schedule pauses after the snapshot, such as for a weekend, the pause counts as one interval. The result
        then shrinks after the pause, so that missed runs are noticed as soon as at any other time.
        """
        due = self.next_after(taken_at)
        usual = min(due - self.last_at_or_before(taken_at), self.next_after(due) - due)
        # Two close runs must still leave time for the jitter and for the snapshot itself.
        usual = max(usual, min(self.longest_gap(taken_at), max(_HOUR, 4 * self.jitter)))
        if due - taken_at <= usual:
            return usual
        return (max(now, due) - taken_at) / (1 + max(now - due, timedelta(0)) / usual)

    def _slots(self, timestamp: datetime) -> Iterator[datetime]:
        local = timestamp.astimezone(ZoneInfo(self.time_zone))
        return (slot.astimezone(UTC) for slot in CronSim(self.fields, local))


@lru_cache(maxsize=1024)
def _longest_gap(schedule: CronSchedule, since: datetime) -> timedelta:
    slots = list(islice(schedule._slots(since), _GAP_SAMPLE_SLOTS))  # noqa: SLF001 - the cache of a method
    gaps = [later - earlier for earlier, later in pairwise(slots)]
    # The sample of a frequent schedule can end before its nights or weekends.
    for hour in range(_HOURS_PER_WEEK):
        probe = since + hour * _HOUR
        if probe > slots[-1] and (slot := schedule.next_after(probe)) - probe >= _HOUR:
            gaps.append(slot - schedule.last_at_or_before(probe))
    return max(gaps)


@dataclass(frozen=True, slots=True)
class DueRun:
    """A pending scheduled run. `start_at` includes the jitter and may be in the past."""

    slot: datetime
    start_at: datetime

    def is_due(self, now: datetime) -> bool:
        return self.start_at <= now


def next_run(schedule: CronSchedule, *, newest_taken_at: datetime | None, now: datetime) -> DueRun:
    """Return the scheduled run that is overdue, or the next scheduled run if none is overdue.

    `newest_taken_at` is the time of the newest snapshot, or None if there is no snapshot. Callers must ignore snapshots
    that are dated in the future, because such a snapshot would suppress every run until that date (see
    `Catalog.last_taken_at`).
    """
    last_slot = schedule.last_at_or_before(now)
    fulfilled = newest_taken_at is not None and min(newest_taken_at, now) >= last_slot
    slot = schedule.next_after(now) if fulfilled else last_slot
    return DueRun(slot=slot, start_at=schedule.start_of(slot))


def retry_delay(*, failures: int, gap: timedelta) -> timedelta:
    doubled = _INITIAL_RETRY_DELAY * (1 << min(failures - 1, 10))
    return min(doubled, _MAX_RETRY_DELAY, max(gap / 2, timedelta(seconds=10)))


def drill_is_due(catalog: Catalog, schedule: CronSchedule, *, now: datetime) -> bool:
    """Return whether a scheduled drill is due. A failed drill counts as having run."""
    due_from = schedule.start_of(schedule.last_at_or_before(now))
    drill_times = [drill.at for _, drill in catalog.drills if not is_in_future(drill.at, now=now)]
    return not drill_times or drill_times[0] < due_from <= now


def choose_for_reverification(snapshots: Iterable[Snapshot], *, fraction: float, now: datetime) -> tuple[Snapshot, ...]:
    """Select undamaged snapshots to re-verify, least recently verified first.

    `fraction` (0 to 1) is the share of snapshots to re-verify per period. Earlier runs in the same period count toward
    this limit, so that restarts and extra replicas do not end up reading the entire store.
    """
    undamaged = [snapshot for snapshot in snapshots if not snapshot.is_damaged]
    share = math.ceil(len(undamaged) * fraction)
    period_start = now - _REVERIFICATION_PERIOD
    done = sum(_was_reverified(snapshot, since=period_start) for snapshot in undamaged)
    due = [
        snapshot
        for snapshot in undamaged
        if _verified_at(snapshot) <= period_start or is_in_future(_verified_at(snapshot), now=now)
    ]
    oldest_first = sorted(due, key=lambda snapshot: (_verified_at(snapshot), snapshot.order))
    return tuple(oldest_first[: max(0, share - done)])


def _verified_at(snapshot: Snapshot) -> datetime:
    verification = snapshot.newest_results.get(VerificationLevel.STORED)
    if verification is None or verification.result is VerificationResult.INCONCLUSIVE:
        return _NEVER
    return verification.at


def _was_reverified(snapshot: Snapshot, *, since: datetime) -> bool:
    verification = snapshot.newest_results.get(VerificationLevel.STORED)
    return verification is not None and verification.at > since and verification.at > snapshot.finished_at
