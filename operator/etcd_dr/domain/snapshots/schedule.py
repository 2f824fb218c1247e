"""What is due, and when: snapshots, on one of several replicas, drills, and verifications.

- The truth is the store, not a process: a slot is fulfilled when a committed snapshot was taken at or after it. So a
  restart neither forgets a slot nor repeats one, and two processes come to the same answer.
- Missed slots are coalesced: only the latest one that has passed can be due.
- Jitter is derived from the cluster's name and the slot, so that it is stable across restarts.
- Cron semantics are Debian's, by cronsim: 0 and 7 are Sunday, day-of-month and day-of-week are alternatives when both
  are restricted, a slot that the start of summer time skips fires right after it, one that its end repeats fires once.
- All moments are aware and leave as UTC. Two moments of one zone compare by their wall clock in Python, which is wrong
  around the end of summer time; UTC has no such hour. cronsim goes by the wall clock, too: in the hour that comes twice
  it takes what has been for what is to come, so its slots are compared once more.
- Whether a drill is due, and which snapshots are to be verified again, follows from the store alone, too.
- A claim says "I work on this slot". It saves the others the work and promises nothing: it lives for a time that each
  of the others counts on its own steady clock from when it first saw the claim.
- A decision says "this is the snapshot of this slot" and carries its whole manifest. It is put if absent, so that a
  slot has one; a replica that finds it without its manifest in place can finish what its author began.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Literal
from zoneinfo import ZoneInfo

from cronsim import CronSim
from pydantic import AwareDatetime, NonNegativeFloat

from etcd_dr.domain.records import StoredRecord, invalid_record
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.text import is_ahead

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.catalogue import Catalogue
    from etcd_dr.domain.snapshots.snapshot import Snapshot

_GAP_SAMPLE_SLOTS = 200
_RETRY_FIRST = timedelta(minutes=1)
_RETRY_LONGEST = timedelta(minutes=15)
_NEVER = datetime.min.replace(tzinfo=UTC)
_REVERIFICATION_PERIOD = timedelta(hours=20)
"""Less than a day, so that a daily run that starts a little early is not empty."""

MAX_CLAIM_BYTES = 64 << 10
MAX_DECISION_BYTES = 2 << 20  # a manifest and a little more
_CLAIM_NAME = re.compile(r"(\d{6})\.json", re.ASCII)


@dataclass(frozen=True, slots=True)
class CronSchedule:
    """Five cron fields read in a time zone, each run up to `jitter` late. `name` seeds the jitter."""

    fields: str
    time_zone: str
    name: str
    jitter: timedelta = timedelta(0)

    def next_after(self, moment: datetime) -> datetime:
        """Return the first slot strictly after `moment`."""
        return next(slot for slot in self._slots(moment) if slot > moment)

    def last_at_or_before(self, moment: datetime) -> datetime:
        """Return the latest slot that has come."""
        just_after = (moment + timedelta(minutes=1)).astimezone(ZoneInfo(self.time_zone))
        backwards = (slot.astimezone(UTC) for slot in CronSim(self.fields, just_after, reverse=True))
        slot = next(slot for slot in backwards if slot <= moment)
        while (later := self.next_after(slot)) <= moment:
            slot = later
        return slot

    def start_of(self, slot: datetime) -> datetime:
        """Return when the run for `slot` begins: the slot plus this cluster's jitter for it."""
        if not self.jitter:
            return slot
        seed = sha256(f"{self.name} {slot.astimezone(UTC).isoformat()}".encode()).digest()
        return slot + self.jitter * (int.from_bytes(seed[:8], "big") / 2**64)

    def longest_gap(self, moment: datetime) -> timedelta:
        """Return the longest time between two slots to come; what "too old" is measured by."""
        slots = islice(self._slots(moment), _GAP_SAMPLE_SLOTS)
        return max(later - earlier for earlier, later in pairwise(slots))

    def _slots(self, moment: datetime) -> Iterator[datetime]:
        local = moment.astimezone(ZoneInfo(self.time_zone))
        return (slot.astimezone(UTC) for slot in CronSim(self.fields, local))


@dataclass(frozen=True, slots=True)
class DueRun:
    """A slot that waits for its snapshot; the run begins at `start_at`, which may have passed."""

    slot: datetime
    start_at: datetime

    def is_due(self, now: datetime) -> bool:
        return self.start_at <= now


def next_run(schedule: CronSchedule, *, newest_taken_at: datetime | None, now: datetime) -> DueRun:
    """Return the run that is due or comes next, given when the newest committed snapshot was taken (None: never).

    A newest snapshot from the future (a clock that was off) counts as taken now. One that stays in the future would
    fulfil every slot until then: callers leave it out (`Catalogue.last_taken_at`).
    """
    last_slot = schedule.last_at_or_before(now)
    fulfilled = newest_taken_at is not None and min(newest_taken_at, now) >= last_slot
    slot = schedule.next_after(now) if fulfilled else last_slot
    return DueRun(slot=slot, start_at=schedule.start_of(slot))


def retry_delay(*, failures: int, gap: timedelta) -> timedelta:
    """Return how long to wait after the n-th failure in a row (n >= 1): doubling, at most 15 minutes or half a gap."""
    doubled = _RETRY_FIRST * (1 << min(failures - 1, 10))
    return min(doubled, _RETRY_LONGEST, max(gap / 2, timedelta(seconds=10)))


def drill_is_due(catalogue: Catalogue, schedule: CronSchedule, *, now: datetime) -> bool:
    """Return whether no drill was run since the last slot of the schedule. One that failed counts as well."""
    due_from = schedule.start_of(schedule.last_at_or_before(now))
    ran = [drill.at for _, drill in catalogue.drills if not is_ahead(drill.at, now=now)]
    return not ran or ran[0] < due_from <= now


def choose_for_reverification(snapshots: Iterable[Snapshot], *, fraction: float, now: datetime) -> tuple[Snapshot, ...]:
    """Return the snapshots to verify now. `fraction` (0 to 1) of all of them is the share of one period.

    The oldest proof comes first, and what is known to be damaged is left out. A run that comes again within the same
    period takes on only what is left of its share, so that a restart or a second process does not read the whole store.
    """
    sound = [s for s in snapshots if not s.is_damaged]
    share = math.ceil(len(sound) * fraction)
    begun = now - _REVERIFICATION_PERIOD
    done = sum(_was_reverified(s, since=begun) for s in sound)
    due = [s for s in sound if _proven_at(s) <= begun or is_ahead(_proven_at(s), now=now)]
    oldest_first = sorted(due, key=lambda s: (_proven_at(s), s.order))
    return tuple(oldest_first[: max(0, share - done)])


def _proven_at(snapshot: Snapshot) -> datetime:
    """Return when its newest conclusive `stored` proof was made."""
    proof = snapshot.newest_results.get(ProofLevel.STORED)
    if proof is None or proof.result is ProofResult.INCONCLUSIVE:
        return _NEVER
    return proof.at


def _was_reverified(snapshot: Snapshot, *, since: datetime) -> bool:
    """Whether a run verified it within the period; the proof made when it was taken is not one of a run."""
    proof = snapshot.newest_results.get(ProofLevel.STORED)
    return proof is not None and proof.at > since and proof.at > snapshot.finished_at


class SlotClaim(StoredRecord):
    """A replica writes a claim to indicate that it is taking a scheduled snapshot. The `fencing` field contains the
    term number of the replica's lease, or None if no lease was used. The `token` field uniquely identifies the
    claim."""

    version: Literal[1] = 1
    cluster: str
    slot: AwareDatetime
    """The scheduled time, without jitter."""
    holder: str
    fencing: int | None = None
    life_seconds: NonNegativeFloat
    """After another replica has observed the claim for this long, it takes over the slot."""
    claimed_at: AwareDatetime
    token: str

    def gives_way_to(self, *, holder: str, fencing: int | None, watched_seconds: float) -> bool:
        """Tell whether `holder` may work on the slot in spite of this claim, after having seen it for so long.

        A later term of the same lease need not wait: the claim's author no longer has the lease.
        """
        if self.holder == holder or watched_seconds >= self.life_seconds:
            return True
        return fencing is not None and self.fencing is not None and fencing > self.fencing


class SlotDecision(StoredRecord):
    """Records which snapshot was chosen for a slot (a scheduled snapshot time). The record contains all the information
    needed to commit that snapshot."""

    version: Literal[1] = 1
    cluster: str
    slot: AwareDatetime
    holder: str
    fencing: int | None = None
    decided_at: AwareDatetime
    manifest: Manifest
    """The manifest that has been committed or is about to be committed."""


def claim_name(number: int) -> str:
    """Return the name of the n-th claim (n >= 1) below its slot."""
    return f"{number:06d}.json"


def claim_number(name: str) -> int | None:
    """Return which claim an object is; None: it is none."""
    match = _CLAIM_NAME.fullmatch(name)
    return int(match[1]) if match else None


def check_decision(decision: SlotDecision, *, subject: str, cluster: str, slot: datetime) -> None:
    """Raise ManifestInvalid for a decision of another place."""
    if (decision.cluster, decision.manifest.cluster, decision.slot) != (cluster, cluster, slot):
        raise invalid_record(subject, ValueError("the record's cluster or scheduled time does not match its path"))
