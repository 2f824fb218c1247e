"""Which snapshots stay and which may go: a decision for each, with all of its reasons.

What is never removed, whatever the policy says:
- the newest proven snapshot, and the newest `min_restore_points` proven ones;
- anything newer than the newest proven one: until a newer one is proven its worth is not known. Where nothing
  is proven, nothing goes;
- the one whose drill passed last, the one that was drilled all the way last, and the encrypted one that was opened
  last: they are the proof that a recovery works, and it is recorded nowhere else;
- a pinned snapshot, and one whose manifest names another cluster than its place;
- one taken in the future: a clock was wrong, and neither its age nor its order can be believed. It stands for no
  bucket and protects nothing else;
- an imported one of which only the date of its file is known, where the revision of an older one shows that this date
  is a copy's. It stands for no bucket either;
- one with a higher revision than the newest proven one of the same etcd cluster, although it says that it is older:
  the clock was behind when it was taken;
- the last proven one before the cluster began anew without its data, and the first one after, which shows it
  (domain/snapshots/new_beginning.py). As long as the new cluster does not count, its snapshots are no restore points:
  the policy keeps as many of them beside the others.

What a policy keeps: the newest snapshots (`last`), the newest of each hour, day, week (ISO), month and year in the
policy's time zone, newest buckets first, and everything `within` a duration. An empty policy keeps everything.
- Only proven snapshots count. A bucket is represented by its newest proven snapshot; where it has none, by its newest
  unproven one, else by its newest damaged one, and then it does not use up the number. So a row of failed or
  half-done snapshots never displaces good ones, and a damaged one goes when a good one stands in for it.
- Durations count back from the newest proven snapshot, not from now: when nothing new arrives, because the cluster
  is down or the operator is, the history does not melt away.
- Nothing depends on the present time except what "the future" is, so a wrong clock here cannot remove anything either.
- A store that holds as many as are kept, and not one more, would never take another one. So where a new one has no
  room, the counted rules count it already: each gives up one at most, however often that is tried.

Where signers are trusted by name, what none of them signed (`Catalogue.unsigned`) decides nothing about what they
signed. It is counted together with these only to say how long it stays itself, by the same rules; what keeps it by its
own word alone, such as a date to come, does so for LONGEST_CLAIM. So nobody makes retention remove a good snapshot by
putting others beside it.

Where changes are recorded, the snapshots stay that the log of changes needs, too (`changes/retention.py`).

`decide_retention` is pure and idempotent: applied to what it kept, it removes nothing more; a larger policy never
removes more. Entries that could not be read are no part of it and are never touched. Idea: restic's ApplyPolicy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, tzinfo
from enum import StrEnum
from itertools import groupby

from etcd_dr.domain.changes.change_log import is_usable_base
from etcd_dr.domain.changes.retention import KeptLog, bases_to_keep
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalogue import Catalogue, UnreadableEntry, misdated
from etcd_dr.domain.snapshots.new_beginning import find_new_beginnings
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import duration, is_ahead

LONGEST_CLAIM = timedelta(days=400)
"""How much older than the newest proven one an unsigned snapshot gets by what it says of itself."""
_DAY = timedelta(days=1)
_HORIZON_DAYS = 3700


class ReasonCode(StrEnum):
    """Why a snapshot stays or goes. The first group keeps, the second one removes."""

    EVERYTHING = "policy.empty"
    NOTHING_PROVEN = "safety.nothing_proven"
    NEWEST_PROVEN = "safety.newest_proven"
    RESTORE_POINT = "safety.restore_point"
    UNPROVEN_GAP = "safety.newer_than_proven"
    EVIDENCE = "safety.evidence"
    PINNED = "safety.pinned"
    OTHER_CLUSTER = "safety.other_cluster"
    FUTURE = "safety.future"
    MISDATED = "safety.misdated"
    CLOCK_BEHIND = "safety.clock_behind"
    NEW_BEGINNING = "safety.new_beginning"
    LAST = "keep.last"
    HOURLY = "keep.hourly"
    DAILY = "keep.daily"
    WEEKLY = "keep.weekly"
    MONTHLY = "keep.monthly"
    YEARLY = "keep.yearly"
    WITHIN = "keep.within"
    CHANGES = "keep.changes"
    ENOUGH_ROOM = "keep.enough_room"

    REPRESENTED = "remove.represented"
    BEYOND = "remove.beyond"


_REMOVING = (ReasonCode.REPRESENTED, ReasonCode.BEYOND)
_MISPLACED = {ReasonCode.FUTURE, ReasonCode.MISDATED, ReasonCode.OTHER_CLUSTER}
_CLAIMED = (ReasonCode.FUTURE, ReasonCode.MISDATED, ReasonCode.CLOCK_BEHIND, ReasonCode.EVIDENCE)


@dataclass(frozen=True, slots=True)
class KeepReason:
    """One reason; `detail` is a phrase for people."""

    code: ReasonCode
    detail: str

    def __str__(self) -> str:
        return self.detail


_Rule = Callable[[Snapshot], KeepReason | None]
_BucketOf = Callable[[Snapshot], str]


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """How much is kept. Counts of 0 and None switch a rule off; with all of them off everything is kept.

    `min_restore_points` (at least 1) is how many of the newest proven snapshots stay in any case.
    """

    keep_last: int = 0
    keep_hourly: int = 0
    keep_daily: int = 0
    keep_weekly: int = 0
    keep_monthly: int = 0
    keep_yearly: int = 0
    keep_within: timedelta | None = None
    min_restore_points: int = 1
    time_zone: tzinfo = UTC

    @property
    def is_empty(self) -> bool:
        return not any(rule.count for rule in _counted_rules(self)) and self.keep_within is None


@dataclass(frozen=True, slots=True)
class RetentionDecision:
    """What happens to one snapshot, and every reason for it."""

    snapshot: Snapshot
    is_kept: bool
    reasons: tuple[KeepReason, ...]

    @property
    def id(self) -> SnapshotId:
        return self.snapshot.id


@dataclass(frozen=True, slots=True)
class RetentionPlan:
    """A decision for every readable snapshot, oldest first. `unreadable` entries are left alone, and listed."""

    cluster: str
    decisions: tuple[RetentionDecision, ...]
    unreadable: tuple[UnreadableEntry, ...] = ()

    @property
    def kept(self) -> tuple[RetentionDecision, ...]:
        return tuple(decision for decision in self.decisions if decision.is_kept)

    @property
    def removed(self) -> tuple[RetentionDecision, ...]:
        """Those to be removed, oldest first."""
        return tuple(decision for decision in self.decisions if not decision.is_kept)

    @property
    def kept_bases(self) -> tuple[Snapshot, ...]:
        """Those that stay and that the log of changes can be put behind, oldest first; their dates can be believed."""
        return tuple(
            each.snapshot
            for each in self.kept
            if is_usable_base(each.snapshot) and not {reason.code for reason in each.reasons} & _MISPLACED
        )

    @property
    def freed_bytes(self) -> int:
        """The stored size of what is to be removed, with its companions."""
        return sum(decision.snapshot.stored_bytes for decision in self.removed)

    def freeing(self, size_bytes: int) -> RetentionPlan:
        """Return the plan with as many of its removals as make so much room, the oldest first."""
        enough = KeepReason(ReasonCode.ENOUGH_ROOM, "enough space is freed by removing older snapshots")
        decisions = []
        freed = 0
        for each in self.decisions:
            goes = not each.is_kept and freed < size_bytes
            decisions.append(each if goes or each.is_kept else _decision(each.snapshot, [enough]))
            freed += each.snapshot.stored_bytes if goes else 0
        return replace(self, decisions=tuple(decisions))


def decide_retention(
    catalogue: Catalogue,
    policy: RetentionPolicy,
    *,
    now: datetime,
    changes: KeptLog | None = None,
    one_is_coming: bool = False,
) -> RetentionPlan:
    """Return the plan for a catalogue. `now` is aware and only decides what lies in the future; `changes` is the log
    that needs snapshots, None: none is recorded.

    `one_is_coming`: a snapshot is to be taken now that has no room. What the policy gives up for it goes beforehand.
    """
    decisions = []
    shows = {}
    for counts in (True, False):  # the next one is of what serves now
        decisions += _decisions(
            [each for each in catalogue.snapshots if catalogue.counts(each) is counts],
            policy,
            cluster=catalogue.cluster,
            now=now,
            changes=changes,
            one_is_coming=one_is_coming and counts is (catalogue.new_beginning is None),
        )
    for begun in find_new_beginnings(catalogue.snapshots):
        shows[begun.last.summary.id] = "last snapshot before the cluster was bootstrapped again with empty data"
        shows[begun.first.summary.id] = "first snapshot after the cluster was bootstrapped again with empty data"
    decisions = [_also_kept(each, shows.get(each.snapshot.summary.id)) for each in decisions]
    if catalogue.unsigned:
        unsigned = {each.summary.id for each in catalogue.unsigned}
        together = _decisions(catalogue.everything, policy, cluster=catalogue.cluster, now=now)
        newest = catalogue.newest_proven
        decisions += [_without_claims(each, newest) for each in together if each.snapshot.summary.id in unsigned]
    decisions.sort(key=lambda each: each.snapshot.order)
    return RetentionPlan(cluster=catalogue.cluster, decisions=tuple(decisions), unreadable=catalogue.unreadable)


def _also_kept(decision: RetentionDecision, why: str | None) -> RetentionDecision:
    """Return the decision with one more reason to keep the snapshot; None: there is none."""
    if not why:
        return decision
    return _decision(decision.snapshot, [KeepReason(ReasonCode.NEW_BEGINNING, why), *decision.reasons])


def _decisions(
    found: Iterable[Snapshot],
    policy: RetentionPolicy,
    *,
    cluster: str,
    now: datetime,
    changes: KeptLog | None = None,
    one_is_coming: bool = False,
) -> list[RetentionDecision]:
    """Decide about these snapshots by one another, oldest first."""
    snapshots = sorted(found, key=lambda s: s.order, reverse=True)
    reasons: dict[str, list[KeepReason]] = {snapshot.summary.id: [] for snapshot in snapshots}
    judged = []
    shown_by = misdated(snapshots)
    for snapshot in snapshots:
        peculiar = list(_peculiarities(snapshot, cluster=cluster, now=now))
        if other := shown_by.get(snapshot.summary.id):
            peculiar.append(
                KeepReason(
                    ReasonCode.MISDATED,
                    f"unreliable timestamp: the file's modification time conflicts with snapshot {other.id}",
                )
            )
        reasons[snapshot.summary.id] += peculiar
        if not any(reason.code is not ReasonCode.PINNED for reason in peculiar):
            judged.append(snapshot)
    newest = next((snapshot for snapshot in judged if snapshot.is_proven), None)
    coming = (_as_if_taken(newest, now),) if one_is_coming and newest is not None else ()
    rules = [*_safety_rules(judged, policy), *_policy_rules(judged, policy, coming=coming)]
    if changes is not None and changes.log.spans:
        rules.append(_needed_by(changes, judged, policy))
    for snapshot in judged:
        reasons[snapshot.summary.id] += [reason for rule in rules if (reason := rule(snapshot))]
    return [_decision(snapshot, reasons[snapshot.summary.id]) for snapshot in reversed(snapshots)]


def _decision(snapshot: Snapshot, reasons: Sequence[KeepReason]) -> RetentionDecision:
    keeping = tuple(reason for reason in reasons if reason.code not in _REMOVING)
    return RetentionDecision(snapshot, is_kept=bool(keeping), reasons=keeping or tuple(reasons))


def _without_claims(decision: RetentionDecision, newest: Snapshot | None) -> RetentionDecision:
    """Return the decision about an unsigned snapshot without what it says of itself, once that has
    kept it for long enough."""
    if not decision.is_kept or newest is None or newest.taken_at - decision.snapshot.taken_at <= LONGEST_CLAIM:
        return decision
    reasons = [reason for reason in decision.reasons if reason.code not in _CLAIMED]
    outlived = KeepReason(
        ReasonCode.BEYOND,
        f"unsigned snapshot is more than {LONGEST_CLAIM.days} days older than the newest verified snapshot",
    )
    return _decision(decision.snapshot, reasons or [outlived])


def _peculiarities(snapshot: Snapshot, *, cluster: str, now: datetime) -> Iterator[KeepReason]:
    """Yield what takes one snapshot out of the policy's reach, whatever else there is."""
    if snapshot.pin is not None:
        why = f": {snapshot.pin.reason}" if snapshot.pin.reason else ""
        yield KeepReason(ReasonCode.PINNED, f"pinned by {snapshot.pin.by}{why}")
    if snapshot.summary.cluster != cluster:
        yield KeepReason(ReasonCode.OTHER_CLUSTER, f"the manifest belongs to cluster {snapshot.summary.cluster!r}")
    if is_ahead(snapshot.summary.taken_at, now=now):
        yield KeepReason(
            ReasonCode.FUTURE,
            f"dated in the future ({snapshot.summary.taken_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC)",
        )


def _safety_rules(judged: Sequence[Snapshot], policy: RetentionPolicy) -> Iterator[_Rule]:
    """Yield the rules that protect what a recovery would use. `judged` is newest first."""
    proven = [snapshot for snapshot in judged if snapshot.is_proven]
    if not proven:
        yield lambda _: KeepReason(ReasonCode.NOTHING_PROVEN, "no snapshot is verified, so all snapshots are kept")
        return
    newest = proven[0]
    spared = {
        snapshot.summary.id: place for place, snapshot in enumerate(proven[: max(policy.min_restore_points, 1)], 1)
    }

    def restore_point(snapshot: Snapshot) -> KeepReason | None:
        if snapshot.summary.id == newest.summary.id:
            return KeepReason(ReasonCode.NEWEST_PROVEN, "newest verified snapshot")
        place = spared.get(snapshot.summary.id)
        return (
            KeepReason(ReasonCode.RESTORE_POINT, f"verified restore point ({place} of {len(spared)})")
            if place
            else None
        )

    def unproven_gap(snapshot: Snapshot) -> KeepReason | None:
        if snapshot.order <= newest.order:
            return None
        return KeepReason(ReasonCode.UNPROVEN_GAP, f"newer than the newest verified snapshot, {newest.summary.id}")

    def clock_behind(snapshot: Snapshot) -> KeepReason | None:
        mine = snapshot.summary
        theirs = newest.summary
        if mine.cluster_id is None or mine.cluster_id != theirs.cluster_id:
            return None
        if mine.revision <= theirs.revision or snapshot.order > newest.order:
            return None
        return KeepReason(
            ReasonCode.CLOCK_BEHIND,
            f"possible clock error: has a higher revision ({mine.revision}) than the newest verified snapshot",
        )

    yield from (restore_point, unproven_gap, clock_behind, _evidence(judged))


def _evidence(judged: Sequence[Snapshot]) -> _Rule:
    """Keep what shows that a recovery works; what failed since shows nothing."""
    sound = [snapshot for snapshot in judged if not snapshot.is_damaged]
    drills = [(s, p) for s in sound if (p := s.drill) is not None and p.passed]
    opened = [(at, s) for s in sound if s.summary.is_encrypted and (at := s.opened_at) is not None]
    found = {
        "used by the latest successful drill": [(p.at, s) for s, p in drills],
        "used by the latest drill that measured an RTO": [
            (p.at, s) for s, p in drills if p.drill and p.drill.rto_seconds
        ],
        "last snapshot that was successfully decrypted": opened,
    }
    shows: dict[str, str] = {}
    for what, dated in found.items():
        if dated:
            _, snapshot = max(dated, key=lambda pair: (pair[0], pair[1].order))
            shows.setdefault(snapshot.summary.id, what)

    def evidence(snapshot: Snapshot) -> KeepReason | None:
        what = shows.get(snapshot.summary.id)
        return KeepReason(ReasonCode.EVIDENCE, what) if what else None

    return evidence


def _needed_by(changes: KeptLog, judged: Sequence[Snapshot], policy: RetentionPolicy) -> _Rule:
    """Keep what the log of changes is put behind."""
    needed = bases_to_keep(changes, judged[::-1], time_zone=policy.time_zone)

    def base(snapshot: Snapshot) -> KeepReason | None:
        what = needed.get(snapshot.summary.id)
        return KeepReason(ReasonCode.CHANGES, what) if what else None

    return base


def _policy_rules(
    judged: Sequence[Snapshot], policy: RetentionPolicy, *, coming: tuple[Snapshot, ...] = ()
) -> Iterator[_Rule]:
    if policy.is_empty:
        yield lambda _: KeepReason(
            ReasonCode.EVERYTHING, "no retention policy is configured, so all snapshots are kept"
        )
        return
    for counted in _counted_rules(policy):
        if counted.count:
            yield counted.over([*coming, *judged])
    if policy.keep_within is not None:
        yield _within([*coming, *judged], policy.keep_within)


def _counted_rules(policy: RetentionPolicy) -> tuple[_CountedRule, ...]:
    def local(pattern: str) -> _BucketOf:
        return lambda snapshot: snapshot.taken_at.astimezone(policy.time_zone).strftime(pattern)

    return (
        _CountedRule(ReasonCode.LAST, policy.keep_last, lambda snapshot: snapshot.summary.id),
        # With its offset, because the hour that a clock change repeats is two hours.
        _CountedRule(ReasonCode.HOURLY, policy.keep_hourly, local("%Y-%m-%d %H:00 %z")),
        _CountedRule(ReasonCode.DAILY, policy.keep_daily, local("%Y-%m-%d")),
        _CountedRule(ReasonCode.WEEKLY, policy.keep_weekly, local("%G-W%V")),
        _CountedRule(ReasonCode.MONTHLY, policy.keep_monthly, local("%Y-%m")),
        _CountedRule(ReasonCode.YEARLY, policy.keep_yearly, local("%Y")),
    )


@dataclass(frozen=True, slots=True)
class _CountedRule:
    """Keep the best snapshot of each of the newest buckets, until `count` of them are proven."""

    code: ReasonCode
    count: int
    bucket_of: _BucketOf

    def over(self, judged: Sequence[Snapshot]) -> _Rule:
        """Return the rule for these snapshots, which are newest first."""
        kept: dict[str, KeepReason] = {}
        stands_for: dict[str, str] = {}
        counted = 0
        for bucket, group in groupby(judged, key=self.bucket_of):
            if counted == self.count:
                break
            members = list(group)
            best = min(members, key=_worth)
            counted += best.is_proven
            kept[best.summary.id] = self._keeping(best, bucket, counted)
            stands_for |= {snapshot.summary.id: best.summary.id for snapshot in members}
        return lambda snapshot: kept.get(snapshot.summary.id) or self._removing(stands_for.get(snapshot.summary.id))

    @property
    def _word(self) -> str:
        return self.code.removeprefix("keep.")

    def _keeping(self, best: Snapshot, bucket: str, counted: int) -> KeepReason:
        what = self._word if self.code is ReasonCode.LAST else f"{self._word} {bucket}"
        note = (
            f"{counted} of {self.count}"
            if best.is_proven
            else f"{'damaged' if best.is_damaged else 'not verified'}, not counted"
        )
        return KeepReason(self.code, f"{what} ({note})")

    def _removing(self, representative: str | None) -> KeepReason:
        if representative is None:
            return KeepReason(ReasonCode.BEYOND, f"{self._word}: exceeds the limit of {self.count}")
        return KeepReason(ReasonCode.REPRESENTED, f"{self._word}: period already covered by {representative}")


def _within(judged: Sequence[Snapshot], length: timedelta) -> _Rule:
    newest = next((s.taken_at for s in judged if s.is_proven), None)

    def rule(snapshot: Snapshot) -> KeepReason:
        if newest is None or snapshot.taken_at >= newest - length:
            return KeepReason(ReasonCode.WITHIN, f"within {duration(length)} of the newest verified snapshot")
        return KeepReason(
            ReasonCode.BEYOND, f"more than {duration(length)} older than the newest verified snapshot (keep_within)"
        )

    return rule


def _worth(snapshot: Snapshot) -> int:
    """Order a bucket: proven, unproven, damaged; the newest first among equals, because `min` takes the first."""
    return 0 if snapshot.is_proven else 2 if snapshot.is_damaged else 1


@dataclass(frozen=True, slots=True)
class Stay:
    """`until`: the day on which about the last one goes; None: none goes in ten years, because of what `why` says."""

    until: datetime | None
    why: str = ""

    def __str__(self) -> str:
        if self.until is not None:
            return f"the retention policy keeps at least one of these snapshots until about {self.until:%Y-%m-%d}"
        return f"the retention policy keeps at least one of these snapshots indefinitely ({self.why})"


def expected_stay(
    catalogue: Catalogue,
    ids: Collection[str],
    policy: RetentionPolicy | None,
    *,
    now: datetime,
    interval: timedelta | None,
    changes: KeptLog | None = None,
) -> Stay | None:
    """Return how long the last of these snapshots stays, if the schedule goes on: by then the key
    that they need may go.

    `interval` is the time between two snapshots, `changes` the log that needs some of them. None where it cannot be
    said: there is no schedule or no proven snapshot, or the policy is not known.

    `decide_retention` is asked about the catalogue as it will be. Snapshots to come are proven and never drilled, so
    one that shows that a recovery works stays until a newer one was drilled, as it would.
    """
    newest = catalogue.newest_proven
    if newest is None or policy is None or not interval:
        return None
    catalogue = replace(catalogue, unsigned=())  # they decide nothing about the others
    present = tuple(each.snapshot for each in decide_retention(catalogue, policy, now=now, changes=changes).kept)

    def plan(days: int) -> RetentionPlan:
        then = now + days * _DAY
        coming = (_as_if_taken(newest, at) for at in _moments(policy, now=now, then=then, interval=interval))
        return decide_retention(replace(catalogue, snapshots=(*present, *coming)), policy, now=then, changes=changes)

    def last(days: int) -> str:
        """Return why the last one that is left then is kept; empty: none is."""
        reasons = [f"{each.id}: {each.reasons[0]}" for each in plan(days).kept if each.snapshot.summary.id in ids]
        return reasons[-1] if reasons else ""

    if why := last(_HORIZON_DAYS):
        return Stay(None, why)
    low = 0
    high = _HORIZON_DAYS
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if last(middle) else (low, middle)
    return Stay(now + high * _DAY)


def _moments(policy: RetentionPolicy, *, now: datetime, then: datetime, interval: timedelta) -> Iterator[datetime]:
    """Yield as many moments as decide: each day until the present month has ended, the end of the year, and for each
    rule of the policy those that it counts, back from `then`."""
    rules = (
        (interval, max(policy.keep_last, policy.min_restore_points)),
        (timedelta(hours=1), policy.keep_hourly),
        (_DAY, policy.keep_daily),
        (7 * _DAY, policy.keep_weekly),
        (28 * _DAY, policy.keep_monthly * 31 // 28),
        (365 * _DAY, policy.keep_yearly),
    )
    counted = (then - number * max(step, interval) for step, most in rules for number in range(most + 1))
    ends = (now + number * max(_DAY, interval) for number in range(1, 32))
    year = now.replace(month=12, day=31, hour=12)
    yield from sorted({at.replace(microsecond=0) for at in (*counted, *ends, year) if now < at <= then})


def _as_if_taken(like: Snapshot, at: datetime) -> Snapshot:
    """Return a proven snapshot as if it had been taken at another time, and never drilled."""
    proofs = tuple(like.newest_proofs[level] for level in (ProofLevel.STORED, ProofLevel.INTACT))
    manifest = like.manifest.replace(id=str(SnapshotId.create(at, "0" * 12)), taken_at=at, finished_at=at)
    return Snapshot.of(manifest, proofs)
