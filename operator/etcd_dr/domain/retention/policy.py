"""Decides which snapshots to keep, and records the reasons. The design follows restic's `ApplyPolicy`.

These snapshots are kept regardless of the policy:

- The newest `min_restore_points` verified snapshots (at least one).
- Every snapshot taken after the latest verified snapshot. If no snapshot is verified, nothing is removed.
- The snapshots used by the last successful drill, the last complete drill, the last decryption and the last dry run.
  Their records are the only evidence that a recovery works.
- The snapshots with the newest control-plane files that reprovisioning needs (`domain/snapshots/file_sources.py`).
- The last verified snapshot before each change of the Kubernetes version, for `UPGRADE_PROTECTION`.
- The safety snapshot of each rollback, for `SAFETY_SNAPSHOT_PROTECTION`.
- Pinned snapshots, and snapshots whose manifest belongs to a different cluster.
- The snapshot with the history of a mass deletion, while the pin of that deletion exists.
- Future-dated snapshots, and imported snapshots with an incorrect date. They do not count toward any limit.
- The last snapshot of each earlier history, and the target of each recovery that did not finish (`histories.py`).
- Snapshots that the change log depends on (`domain/changes/retention.py`).
- Snapshots that the policy from before a restore keeps (`domain/snapshots/retention_record.py`).

A policy can keep the last N snapshots, all snapshots up to a given age, and one snapshot per hour, day, ISO week, month
or year in the policy's time zone. An empty policy keeps everything. The policy applies separately to each clone, and to
each side of an open break between histories or of an unconfirmed move.

- Within a period, verified snapshots are preferred, then unverified, then damaged. Ties go to the newest snapshot. Only
  verified snapshots count toward the limit, so repeated failures never cause good snapshots to be deleted.
- Ages are relative to the latest verified snapshot, and exclude jumps of the clock (`domain/snapshots/elapsed.py`). The
  current time is used only to detect future dates, so neither an outage nor a wrong clock causes deletions.
- If the store has no space for a new snapshot, the rules are applied as if that snapshot already existed. This removes
  at most one extra snapshot per count-based rule, even after retries.

Snapshots without a trusted signature never affect which trusted snapshots are kept, so an attacker cannot evict a good
snapshot by adding forged ones. Untrusted snapshots are evaluated by applying the same rules to the full set of
snapshots.

`decide_retention` is pure and idempotent. Increasing a policy's limits never causes more snapshots to be removed.
Unreadable entries are never removed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, tzinfo
from enum import StrEnum
from functools import partial
from itertools import groupby, islice, pairwise
from zoneinfo import ZoneInfo

from etcd_dr.domain.changes.change_log import is_usable_base
from etcd_dr.domain.changes.retention import RetainedLog, bases_to_keep
from etcd_dr.domain.clock_skew import MAX_CLOCK_SKEW, is_in_future
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.histories import needed_for_inference, protected_by_history
from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.elapsed import clock_offsets, expiry_cutoff, longest_counted_interval
from etcd_dr.domain.snapshots.file_sources import snapshots_with_needed_files
from etcd_dr.domain.snapshots.ordering import find_misdated
from etcd_dr.domain.snapshots.recovery_facts import HISTORY_PROTECTION
from etcd_dr.domain.snapshots.retention_record import COUNTS, RetentionSettings
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.domain.snapshots.version_changes import last_before_version_changes
from etcd_dr.domain.text import format_duration

MAX_UNSIGNED_PROTECTION = timedelta(days=400)
"""How long an unsigned snapshot's own metadata, such as a drill result, can protect it from deletion.

The snapshot's age is measured relative to the newest verified snapshot.
"""
UPGRADE_PROTECTION = timedelta(days=30)
SAFETY_SNAPSHOT_PROTECTION = timedelta(days=30)
_DAY = timedelta(days=1)
_MAX_PERIOD = timedelta(days=366)
HELD_POLICY_HINT = (
    "The retention settings differ from those before the last restore, which may have reverted them, so both apply. "
    "To end this, apply the earlier settings again, or change any `retention` setting."
)
_HORIZON_DAYS = 3700


class RetentionReasonCode(StrEnum):
    """The reason for a retention decision. All codes except `remove.*` keep the snapshot."""

    EVERYTHING = "policy.empty"
    NOTHING_VERIFIED = "safety.nothing_proven"
    NEWEST_VERIFIED = "safety.newest_proven"
    RESTORE_POINT = "safety.restore_point"
    NEWER_THAN_VERIFIED = "safety.newer_than_proven"
    EVIDENCE = "safety.evidence"
    REPROVISION_FILES = "safety.rebuild_files"
    BEFORE_UPGRADE = "safety.before_upgrade"
    ROLLBACK = "safety.rollback"
    PINNED = "safety.pinned"
    OTHER_CLUSTER = "safety.other_cluster"
    FUTURE = "safety.future"
    MISDATED = "safety.misdated"
    HISTORY_BREAK = "safety.new_beginning"
    HELD_POLICY = "safety.policy_before_restore"
    LAST = "keep.last"
    HOURLY = "keep.hourly"
    DAILY = "keep.daily"
    WEEKLY = "keep.weekly"
    MONTHLY = "keep.monthly"
    YEARLY = "keep.yearly"
    WITHIN = "keep.within"
    CHANGES = "keep.changes"
    ENOUGH_SPACE = "keep.enough_room"

    REPRESENTED = "remove.represented"
    BEYOND = "remove.beyond"


_REMOVAL_CODES = (RetentionReasonCode.REPRESENTED, RetentionReasonCode.BEYOND)
_UNRELIABLE_CODES = {RetentionReasonCode.FUTURE, RetentionReasonCode.MISDATED, RetentionReasonCode.OTHER_CLUSTER}
_SELF_REPORTED_CODES = (RetentionReasonCode.FUTURE, RetentionReasonCode.MISDATED, RetentionReasonCode.EVIDENCE)


@dataclass(frozen=True, slots=True)
class RetentionReason:
    code: RetentionReasonCode
    detail: str

    def __str__(self) -> str:
        return self.detail


_OTHER_MACHINES = RetentionReason(RetentionReasonCode.OTHER_CLUSTER, "a clone prunes only its own snapshots")
_EXPIRED_CLONE = RetentionReason(
    RetentionReasonCode.BEYOND, f"from a clone that has saved nothing for {HISTORY_PROTECTION.days} days"
)
_Rule = Callable[[Snapshot], RetentionReason | None]
_BucketOf = Callable[[Snapshot, timedelta], str]
"""Returns the period of a snapshot whose time is shifted by the given amount."""


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """How many snapshots to keep. A value of 0 or None disables a rule."""

    keep_last: int = 0
    keep_hourly: int = 0
    keep_daily: int = 0
    keep_weekly: int = 0
    keep_monthly: int = 0
    keep_yearly: int = 0
    keep_within: timedelta | None = None
    min_restore_points: int = 1
    time_zone: tzinfo = UTC
    held: tuple[RetentionPolicy, ...] = ()
    """The policies that a restore has replaced with this one. Their snapshots are kept too."""

    @classmethod
    def of(cls, settings: RetentionSettings) -> RetentionPolicy:
        try:
            time_zone: tzinfo = ZoneInfo(settings.time_zone)
        except (KeyError, ValueError, OSError):
            time_zone = UTC
        return cls(
            **{name: getattr(settings, name) for name in COUNTS},
            keep_within=timedelta(seconds=settings.keep_within_seconds) or None,
            time_zone=time_zone,
        )

    @property
    def keeps_everything(self) -> bool:
        return self.is_empty or any(policy.is_empty for policy in self.held)

    @property
    def is_empty(self) -> bool:
        return not any(rule.count for rule in _counted_rules(self)) and self.keep_within is None


@dataclass(frozen=True, slots=True)
class RetentionDecision:
    snapshot: Snapshot
    is_kept: bool
    reasons: tuple[RetentionReason, ...]

    @property
    def id(self) -> SnapshotId:
        return self.snapshot.id


@dataclass(frozen=True, slots=True)
class RetentionPlan:
    """The retention decision for each readable snapshot, oldest first."""

    cluster: str
    decisions: tuple[RetentionDecision, ...]
    unreadable: tuple[UnreadableEntry, ...] = ()

    @property
    def kept(self) -> tuple[RetentionDecision, ...]:
        return tuple(decision for decision in self.decisions if decision.is_kept)

    @property
    def removed(self) -> tuple[RetentionDecision, ...]:
        return tuple(decision for decision in self.decisions if not decision.is_kept)

    @property
    def kept_bases(self) -> tuple[Snapshot, ...]:
        """The retained snapshots that can serve as a base for change log replay, oldest first.

        Snapshots with unreliable dates are excluded.
        """
        return tuple(
            decision.snapshot
            for decision in self.kept
            if is_usable_base(decision.snapshot)
            and not {reason.code for reason in decision.reasons} & _UNRELIABLE_CODES
        )

    @property
    def held(self) -> tuple[RetentionDecision, ...]:
        """The snapshots that are kept only because of the policy from before a restore."""
        return tuple(d for d in self.kept if all(r.code is RetentionReasonCode.HELD_POLICY for r in d.reasons))

    @property
    def freed_bytes(self) -> int:
        return sum(decision.snapshot.stored_bytes for decision in self.removed)

    def limited_to(self, size_bytes: int) -> RetentionPlan:
        """Return a plan that removes only as many snapshots as needed to free `size_bytes`, oldest first."""
        enough = RetentionReason(RetentionReasonCode.ENOUGH_SPACE, "enough space is freed by removing older snapshots")
        decisions = []
        freed = 0
        for decision in self.decisions:
            if decision.is_kept:
                decisions.append(decision)
            elif freed < size_bytes:
                decisions.append(decision)
                freed += decision.snapshot.stored_bytes
            else:
                decisions.append(_decision(decision.snapshot, [enough]))
        return replace(self, decisions=tuple(decisions))


def decide_retention(
    catalog: Catalog,
    policy: RetentionPolicy,
    *,
    now: datetime,
    changes: RetainedLog | None = None,
    reserve_for_next: bool = False,
    waited: timedelta = timedelta(0),
) -> RetentionPlan:
    """Apply a retention policy to a catalog, and return a plan of which snapshots to keep and remove.

    If `reserve_for_next` is true, the policy is applied as if the next snapshot already existed. This frees space for
    that snapshot when the store is full. `waited` is the time that is known to have passed since the last snapshot.
    """
    decide = partial(_decide_timeline, policy=policy, now=now, changes=changes)
    decisions = decide(catalog, next_after=waited if reserve_for_next else None)
    newest_at = _history_time(catalog.snapshots, now)
    for clone in dict.fromkeys(map(catalog.clone_of, catalog.elsewhere)):
        other = catalog.of_clone(clone)
        if catalog.clone is not None:
            decisions += [_decision(snapshot, [_OTHER_MACHINES]) for snapshot in other.snapshots]
        elif not policy.keeps_everything and all(newest_at - s.taken_at > HISTORY_PROTECTION for s in other.snapshots):
            exemptions = partial(_exemptions, cluster=catalog.cluster, now=now)
            decisions += [_decision(snapshot, [*exemptions(snapshot), _EXPIRED_CLONE]) for snapshot in other.snapshots]
        else:
            decisions += decide(other)
    kept_ids = {decision.snapshot.summary.id for decision in decisions if decision.is_kept}
    decisions = _with_history_reasons(decisions, dict(needed_for_inference(catalog, kept_ids)))

    if catalog.unsigned:
        unsigned_ids = {snapshot.summary.id for snapshot in catalog.unsigned}
        combined = decide_retention(catalog.with_trusted(unsigned_ids), policy, now=now, changes=changes).decisions
        by_policy = {d.id: d for d in _decide_group(catalog.all_snapshots, policy, cluster=catalog.cluster, now=now)}
        newest = catalog.newest_verified
        cutoff = expiry_cutoff(catalog.snapshots, newest, MAX_UNSIGNED_PROTECTION) if newest is not None else None
        decisions += [
            _expire_unsigned_protection(decision, by_policy[decision.id], cutoff)
            for decision in combined
            if decision.snapshot.summary.id in unsigned_ids
        ]

    decisions.sort(key=lambda decision: decision.snapshot.order)
    return RetentionPlan(cluster=catalog.cluster, decisions=tuple(decisions), unreadable=catalog.unreadable)


def _decide_timeline(
    catalog: Catalog,
    *,
    policy: RetentionPolicy,
    now: datetime,
    changes: RetainedLog | None,
    next_after: timedelta | None = None,
) -> list[RetentionDecision]:
    groups = catalog.timeline.split_at_open_breaks()
    if catalog.timeline.before_move and len(groups) == 1:  # A copy of the disk must not prune the original's snapshots.
        head = catalog.timeline.head
        groups = [[], []]
        for snapshot in catalog.snapshots:
            groups[catalog.tree.branch_of.get(snapshot.summary.id) is head].append(snapshot)
    decisions = []
    for group in groups:
        group_next_after = next_after if group is groups[-1] else None
        decisions += _decide_group(
            group, policy, cluster=catalog.cluster, now=now, changes=changes, next_after=group_next_after
        )
    latest = RetentionReason(RetentionReasonCode.NEWEST_VERIFIED, "has the cluster's newest verified data")
    decisions = [
        _with_reason(decision, latest)
        if decision.snapshot is catalog.newest_verified and not decision.is_kept
        else decision
        for decision in decisions
    ]
    return _with_history_reasons(
        decisions, dict(protected_by_history(catalog, newest_at=_history_time(catalog.snapshots, now)))
    )


def _history_time(snapshots: Sequence[Snapshot], now: datetime) -> datetime:
    """Return the time of the newest verified snapshot, minus the recent time that does not count toward expiry."""
    for snapshot in reversed(snapshots):
        if snapshot.is_verified and not is_in_future(snapshot.taken_at, now=now):
            return expiry_cutoff(snapshots, snapshot, HISTORY_PROTECTION) + HISTORY_PROTECTION
    return datetime.min.replace(tzinfo=UTC)


def _with_history_reasons(
    decisions: Iterable[RetentionDecision], details: Mapping[str, str]
) -> list[RetentionDecision]:
    reasons = {name: RetentionReason(RetentionReasonCode.HISTORY_BREAK, detail) for name, detail in details.items()}
    return [_with_reason(decision, reasons.get(decision.snapshot.summary.id)) for decision in decisions]


def _with_reason(decision: RetentionDecision, reason: RetentionReason | None) -> RetentionDecision:
    return decision if reason is None else _decision(decision.snapshot, [reason, *decision.reasons])


def _decide_group(
    group: Iterable[Snapshot],
    policy: RetentionPolicy,
    *,
    cluster: str,
    now: datetime,
    changes: RetainedLog | None = None,
    next_after: timedelta | None = None,
) -> list[RetentionDecision]:
    snapshots = sorted(group, key=lambda snapshot: snapshot.order, reverse=True)
    reasons: dict[str, list[RetentionReason]] = {snapshot.summary.id: [] for snapshot in snapshots}
    eligible = []
    conflicts = find_misdated(snapshots)
    pinned_by_history = {snapshot.pin.history_id: snapshot for snapshot in snapshots if snapshot.pin is not None}
    for snapshot in snapshots:
        exemptions = list(_exemptions(snapshot, cluster=cluster, now=now))
        if pinned := pinned_by_history.get(snapshot.summary.id):
            detail = f"contains the history of a mass deletion, kept until snapshot {pinned.id} is unpinned"
            exemptions.append(RetentionReason(RetentionReasonCode.PINNED, detail))
        if other := conflicts.get(snapshot.summary.id):
            exemptions.append(
                RetentionReason(
                    RetentionReasonCode.MISDATED,
                    f"unreliable timestamp: the file's modification time conflicts with snapshot {other.id}",
                )
            )
        reasons[snapshot.summary.id] += exemptions
        if all(reason.code is RetentionReasonCode.PINNED for reason in exemptions):
            eligible.append(snapshot)
    newest = next((snapshot for snapshot in eligible if snapshot.is_verified), None)
    simulated: tuple[Snapshot, ...] = ()
    if next_after is not None and newest is not None:
        # The current time alone does not show that the time has passed, because the clock may have jumped.
        next_at = min(now, newest.taken_at + max(next_after, longest_counted_interval(eligible[::-1])))
        simulated = (_simulate_snapshot(newest, next_at, previous_at=next_at),)
    rules = [*_safety_rules(eligible, policy), *_policy_rules(eligible, policy, simulated=simulated)]
    if changes is not None and changes.log.spans:
        rules.append(_change_log_rule(changes, eligible, policy))
    for snapshot in eligible:
        reasons[snapshot.summary.id] += dict.fromkeys(reason for rule in rules if (reason := rule(snapshot)))
    decisions = [_decision(snapshot, reasons[snapshot.summary.id]) for snapshot in reversed(snapshots)]
    for held in policy.held:
        decisions = _with_held_policy(decisions, eligible, held, simulated=simulated)
    return _with_reprovision_files(decisions, eligible[::-1])


def _with_held_policy(
    decisions: Sequence[RetentionDecision],
    eligible: Sequence[Snapshot],
    held: RetentionPolicy,
    *,
    simulated: tuple[Snapshot, ...],
) -> list[RetentionDecision]:
    rules = [*_safety_rules(eligible, held), *_policy_rules(eligible, held, simulated=simulated)]

    def reason_to_keep(snapshot: Snapshot) -> RetentionReason | None:
        decision = _decision(snapshot, [reason for rule in rules if (reason := rule(snapshot))])
        if not decision.is_kept:
            return None
        detail = "there was no policy" if held.is_empty else decision.reasons[0].detail
        return RetentionReason(RetentionReasonCode.HELD_POLICY, f"kept by the settings before the restore: {detail}")

    return [d if d.is_kept else _with_reason(d, reason_to_keep(d.snapshot)) for d in decisions]


def _with_reprovision_files(
    decisions: Sequence[RetentionDecision], eligible: Sequence[Snapshot]
) -> list[RetentionDecision]:
    needed = snapshots_with_needed_files(
        eligible, kept=(decision.snapshot for decision in decisions if decision.is_kept)
    )
    needed -= {decision.snapshot.summary.id for decision in decisions if decision.is_kept}
    reason = RetentionReason(
        RetentionReasonCode.REPROVISION_FILES, "has the newest control-plane files for reprovisioning"
    )
    return [
        _with_reason(decision, reason if decision.snapshot.summary.id in needed else None) for decision in decisions
    ]


def _decision(snapshot: Snapshot, reasons: Sequence[RetentionReason]) -> RetentionDecision:
    keeping = tuple(reason for reason in reasons if reason.code not in _REMOVAL_CODES)
    return RetentionDecision(snapshot, is_kept=bool(keeping), reasons=keeping or tuple(reasons))


def _expire_unsigned_protection(
    decision: RetentionDecision, by_policy: RetentionDecision, cutoff: datetime | None
) -> RetentionDecision:
    """`by_policy` is the decision without regard to histories, which an unsigned manifest could invent."""
    if not decision.is_kept or cutoff is None or decision.snapshot.taken_at >= cutoff:
        return decision
    reasons = [reason for reason in by_policy.reasons if reason.code not in _SELF_REPORTED_CODES]
    expired = RetentionReason(
        RetentionReasonCode.BEYOND,
        f"unsigned snapshot is more than {MAX_UNSIGNED_PROTECTION.days} days older than the newest verified snapshot",
    )
    return _decision(decision.snapshot, reasons or [expired])


def _exemptions(snapshot: Snapshot, *, cluster: str, now: datetime) -> Iterator[RetentionReason]:
    if snapshot.pin is not None:
        detail = f": {snapshot.pin.reason}" if snapshot.pin.reason else ""
        yield RetentionReason(RetentionReasonCode.PINNED, f"pinned by {snapshot.pin.by}{detail}")
    if snapshot.summary.cluster != cluster:
        yield RetentionReason(
            RetentionReasonCode.OTHER_CLUSTER, f"the manifest belongs to cluster {snapshot.summary.cluster!r}"
        )
    if is_in_future(snapshot.summary.taken_at, now=now):
        yield RetentionReason(
            RetentionReasonCode.FUTURE,
            f"dated in the future ({snapshot.summary.taken_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC)",
        )


def _safety_rules(eligible: Sequence[Snapshot], policy: RetentionPolicy) -> Iterator[_Rule]:
    """Yield the retention rules that always keep the snapshots needed for a recovery.

    `eligible` must be ordered newest first.
    """
    verified = [snapshot for snapshot in eligible if snapshot.is_verified]
    if not verified:
        yield lambda _: RetentionReason(
            RetentionReasonCode.NOTHING_VERIFIED, "no snapshot is verified, so all snapshots are kept"
        )
        return
    newest = verified[0]
    protected = {
        snapshot.summary.id: rank for rank, snapshot in enumerate(verified[: max(policy.min_restore_points, 1)], 1)
    }

    def restore_point(snapshot: Snapshot) -> RetentionReason | None:
        if snapshot.summary.id == newest.summary.id:
            return RetentionReason(RetentionReasonCode.NEWEST_VERIFIED, "newest verified snapshot")
        rank = protected.get(snapshot.summary.id)
        if not rank:
            return None
        return RetentionReason(
            RetentionReasonCode.RESTORE_POINT, f"verified restore point ({rank} of {len(protected)})"
        )

    def newer_than_verified(snapshot: Snapshot) -> RetentionReason | None:
        if snapshot.order <= newest.order:
            return None
        return RetentionReason(
            RetentionReasonCode.NEWER_THAN_VERIFIED, f"newer than the newest verified snapshot, {newest.summary.id}"
        )

    safety_cutoff = expiry_cutoff(eligible[::-1], newest, SAFETY_SNAPSHOT_PROTECTION)

    def safety_snapshot(snapshot: Snapshot) -> RetentionReason | None:
        if not snapshot.summary.is_safety_snapshot or snapshot.taken_at < safety_cutoff:
            return None
        detail = f"safety snapshot of a rollback, kept for {SAFETY_SNAPSHOT_PROTECTION.days} days"
        return RetentionReason(RetentionReasonCode.ROLLBACK, detail)

    yield from (restore_point, newer_than_verified, _evidence_rule(eligible), _upgrade_rule(verified), safety_snapshot)


def _upgrade_rule(verified: Sequence[Snapshot]) -> _Rule:
    cutoff = expiry_cutoff(verified[::-1], verified[0], UPGRADE_PROTECTION)
    reasons = {
        snapshot.summary.id: RetentionReason(
            RetentionReasonCode.BEFORE_UPGRADE,
            f"last snapshot before a version change (Kubernetes {', '.join(snapshot.summary.kubernetes_versions)}), "
            f"kept until {snapshot.taken_at + UPGRADE_PROTECTION:%Y-%m-%d}",
        )
        for snapshot in last_before_version_changes(reversed(verified))
        if snapshot.taken_at >= cutoff
    }
    return lambda snapshot: reasons.get(snapshot.summary.id)


def _evidence_rule(eligible: Sequence[Snapshot]) -> _Rule:
    drilled = []
    measured = []
    decrypted = []
    dry_runs = []
    failed_dry_runs = []
    for snapshot in eligible:
        if snapshot.is_damaged:
            continue
        verification = snapshot.drill
        if verification is not None and verification.passed:
            drilled.append((verification.at, snapshot))
            if verification.drill and verification.drill.rto_seconds:
                measured.append((verification.at, snapshot))
        if snapshot.summary.is_encrypted and snapshot.decrypted_at is not None:
            decrypted.append((snapshot.decrypted_at, snapshot))
        if (dry_run := snapshot.dry_run) is not None:
            dry_runs.append((dry_run.at, snapshot))
        if (failure := snapshot.failed_dry_run) is not None:
            failed_dry_runs.append((failure.at, snapshot))

    candidates = {
        "used by the latest successful drill": drilled,
        "used by the latest drill that measured an RTO": measured,
        "last snapshot that was successfully decrypted": decrypted,
        "used by the latest successful dry run": dry_runs,
        "records the latest failed dry run": [
            (failed_at, snapshot)
            for failed_at, snapshot in failed_dry_runs
            if all(passed_at <= failed_at for passed_at, _ in dry_runs)
        ],
    }
    details: dict[str, str] = {}
    for detail, dated in candidates.items():
        if dated:
            _, snapshot = max(dated, key=lambda pair: (pair[0], pair[1].order))
            details.setdefault(snapshot.summary.id, detail)

    def evidence(snapshot: Snapshot) -> RetentionReason | None:
        detail = details.get(snapshot.summary.id)
        return RetentionReason(RetentionReasonCode.EVIDENCE, detail) if detail else None

    return evidence


def _change_log_rule(changes: RetainedLog, eligible: Sequence[Snapshot], policy: RetentionPolicy) -> _Rule:
    needed = bases_to_keep(changes, eligible[::-1], time_zone=policy.time_zone)

    def base(snapshot: Snapshot) -> RetentionReason | None:
        detail = needed.get(snapshot.summary.id)
        return RetentionReason(RetentionReasonCode.CHANGES, detail) if detail else None

    return base


def _policy_rules(
    eligible: Sequence[Snapshot], policy: RetentionPolicy, *, simulated: tuple[Snapshot, ...] = ()
) -> Iterator[_Rule]:
    if policy.is_empty:
        yield lambda _: RetentionReason(
            RetentionReasonCode.EVERYTHING, "no retention policy is configured, so all snapshots are kept"
        )
        return
    by_time = sorted(eligible, key=lambda snapshot: snapshot.taken_at, reverse=True)
    offsets = clock_offsets([*simulated, *eligible][::-1])
    setbacks = _count_setbacks(eligible, offsets)
    for counted in _counted_rules(policy):
        is_calendar = counted.code is not RetentionReasonCode.LAST
        if counted.count and is_calendar:
            yield counted.bind([*simulated, *by_time], offsets, {})
        if counted.count and (
            any(setbacks.values()) or not is_calendar
        ):  # A slow clock makes recent snapshots look old.
            yield counted.bind([*simulated, *eligible], offsets, setbacks)
    if policy.keep_within is not None:
        yield _keep_within_rule([*simulated, *eligible], policy.keep_within)


def _count_setbacks(eligible: Sequence[Snapshot], offsets: Mapping[str, timedelta]) -> dict[str, int]:
    """Return how often the clock was set back after each snapshot. `eligible` must be ordered newest first."""
    counts = {}
    count = 0
    for newer, older in pairwise(eligible):
        count += offsets[older.summary.id] - offsets[newer.summary.id] > MAX_CLOCK_SKEW
        counts[older.summary.id] = count
    return counts


def _counted_rules(policy: RetentionPolicy) -> tuple[_CountedRule, ...]:
    def local(pattern: str) -> _BucketOf:
        return lambda snapshot, shift: (snapshot.taken_at + shift).astimezone(policy.time_zone).strftime(pattern)

    return (
        _CountedRule(RetentionReasonCode.LAST, policy.keep_last, lambda snapshot, _: snapshot.summary.id),
        *(_CountedRule(code, count, local(pattern)) for code, count, pattern in _period_limits(policy)),
    )


def _period_limits(policy: RetentionPolicy) -> tuple[tuple[RetentionReasonCode, int, str], ...]:
    """Return each calendar rule's code, its limit, and the `strftime` pattern that identifies a period."""
    return (
        # The UTC offset distinguishes the two occurrences of the hour that repeats when daylight saving time ends.
        (RetentionReasonCode.HOURLY, policy.keep_hourly, "%Y-%m-%d %H:00 %z"),
        (RetentionReasonCode.DAILY, policy.keep_daily, "%Y-%m-%d"),
        (RetentionReasonCode.WEEKLY, policy.keep_weekly, "%G-W%V"),
        (RetentionReasonCode.MONTHLY, policy.keep_monthly, "%Y-%m"),
        (RetentionReasonCode.YEARLY, policy.keep_yearly, "%Y"),
    )


@dataclass(frozen=True, slots=True)
class _CountedRule:
    """A retention rule that keeps one snapshot per period, preferring verified snapshots.

    The rule starts with the most recent period and stops after it has kept `count` verified snapshots. A period
    does not count if it may exist only because the clock jumped.
    """

    code: RetentionReasonCode
    count: int
    bucket_of: _BucketOf

    def bind(
        self, eligible: Sequence[Snapshot], offsets: Mapping[str, timedelta], setbacks: Mapping[str, int]
    ) -> _Rule:
        """Apply this rule to `eligible`, and return a function that maps a snapshot to its result.

        `eligible` must be ordered newest first. A period that repeats after the clock was set back is a new period.
        """

        def period_of(snapshot: Snapshot) -> tuple[str, int]:
            return self.bucket_of(snapshot, timedelta(0)), setbacks.get(snapshot.summary.id, 0)

        kept: dict[str, RetentionReason] = {}
        representatives: dict[str, str] = {}
        counted = 0
        newer: Snapshot | None = None
        for (bucket, _), group in groupby(eligible, key=period_of):
            members = list(group)
            best = min(members, key=_preference)
            if newer is not None and newer.is_verified and self._may_share_period(newer, members[0], offsets):
                counted -= 1
            if counted == self.count:
                break
            newer = best
            counted += best.is_verified
            kept[best.summary.id] = self._keep_reason(best, bucket, counted)
            representatives |= {snapshot.summary.id: best.summary.id for snapshot in members}
        return lambda snapshot: (
            kept.get(snapshot.summary.id) or self._removal_reason(representatives.get(snapshot.summary.id))
        )

    def _may_share_period(self, newer: Snapshot, older: Snapshot, offsets: Mapping[str, timedelta]) -> bool:
        """Return whether both snapshots are in the same period without the jumps between them."""
        jump = offsets[newer.summary.id] - offsets[older.summary.id]
        if not jump or abs(jump) > abs(newer.taken_at - older.taken_at) + _MAX_PERIOD:
            return False
        return self.bucket_of(newer, -jump) == self.bucket_of(older, timedelta(0))

    @property
    def _name(self) -> str:
        return self.code.removeprefix("keep.")

    def _keep_reason(self, best: Snapshot, bucket: str, counted: int) -> RetentionReason:
        label = self._name if self.code is RetentionReasonCode.LAST else f"{self._name} {bucket}"
        if best.is_verified:
            note = f"{counted} of {self.count}"
        elif best.is_damaged:
            note = "damaged, not counted"
        else:
            note = "not verified, not counted"
        return RetentionReason(self.code, f"{label} ({note})")

    def _removal_reason(self, representative: str | None) -> RetentionReason:
        if representative is None:
            return RetentionReason(RetentionReasonCode.BEYOND, f"{self._name}: exceeds the limit of {self.count}")
        return RetentionReason(
            RetentionReasonCode.REPRESENTED, f"{self._name}: period already covered by {representative}"
        )


def _keep_within_rule(eligible: Sequence[Snapshot], length: timedelta) -> _Rule:
    newest = next((snapshot for snapshot in eligible if snapshot.is_verified), None)
    cutoff = expiry_cutoff(eligible[::-1], newest, length) if newest is not None else None

    def rule(snapshot: Snapshot) -> RetentionReason:
        if cutoff is None or snapshot.taken_at >= cutoff:
            return RetentionReason(
                RetentionReasonCode.WITHIN, f"within {format_duration(length)} of the newest verified snapshot"
            )
        return RetentionReason(
            RetentionReasonCode.BEYOND,
            f"more than {format_duration(length)} older than the newest verified snapshot (keep_within)",
        )

    return rule


def _preference(snapshot: Snapshot) -> int:
    if snapshot.is_verified:
        return 0
    return 2 if snapshot.is_damaged else 1


@dataclass(frozen=True, slots=True)
class RetentionForecast:
    """An estimate of when a set of snapshots will all have expired.

    If any snapshot is kept for more than ten years, `until` is None and `reason` explains why.
    """

    until: datetime | None
    reason: str = ""

    def __str__(self) -> str:
        if self.until is not None:
            return f"the retention policy keeps at least one of these snapshots until about {self.until:%Y-%m-%d}"
        return f"the retention policy keeps at least one of these snapshots indefinitely ({self.reason})"


def forecast_retention(
    catalog: Catalog,
    ids: Collection[str],
    policy: RetentionPolicy | None,
    *,
    now: datetime,
    interval: timedelta | None,
    changes: RetainedLog | None = None,
) -> RetentionForecast | None:
    """Predict when the retention policy will have removed all of the given snapshots.

    After that time, their decryption key can be discarded. The forecast assumes that a new verified snapshot is taken
    every `interval`. It assumes no further drills, so the snapshot used by the last drill is kept indefinitely. Returns
    None if there is no schedule, policy or verified snapshot.
    """
    newest = catalog.newest_verified
    if newest is None or policy is None or not interval:
        return None
    catalog = replace(catalog, unsigned=(), elsewhere=())  # These snapshots do not affect the others.
    present = tuple(decision.snapshot for decision in decide_retention(catalog, policy, now=now, changes=changes).kept)

    def plan_after(days: int) -> RetentionPlan:
        then = now + days * _DAY
        simulated = (
            _simulate_snapshot(newest, at, previous_at=at - interval)
            for at in _simulated_times(policy, now=now, then=then, interval=interval)
        )
        return decide_retention(replace(catalog, snapshots=(*present, *simulated)), policy, now=then, changes=changes)

    def keep_reason_after(days: int) -> str:
        reasons = [
            f"{decision.id}: {decision.reasons[0]}"
            for decision in plan_after(days).kept
            if decision.snapshot.summary.id in ids
        ]
        return reasons[-1] if reasons else ""

    if detail := keep_reason_after(_HORIZON_DAYS):
        return RetentionForecast(None, detail)
    low = 0
    high = _HORIZON_DAYS
    while high - low > 1:
        middle = (low + high) // 2
        if keep_reason_after(middle):
            low = middle
        else:
            high = middle
    return RetentionForecast(now + high * _DAY)


def _simulated_times(
    policy: RetentionPolicy, *, now: datetime, then: datetime, interval: timedelta
) -> Iterator[datetime]:
    """Yield the times of the scheduled snapshots after `now` that count toward a limit at `then`, oldest first.

    Every time must be on the schedule. An additional snapshot would make the forecast too early.
    """
    slots = range(1, (then - now) // interval + 1)

    def last_slot_of_each_period(pattern: str) -> Iterator[int]:
        def period_of(slot: int) -> str:
            return (now + slot * interval).astimezone(policy.time_zone).strftime(pattern)

        remaining = slots
        while remaining:
            yield remaining[-1]
            period = period_of(remaining[-1])
            period_start = bisect_left(remaining, True, key=lambda slot: period_of(slot) == period)
            remaining = remaining[:period_start]

    counted = set(islice(reversed(slots), max(policy.keep_last, policy.min_restore_points, 1)))
    for _, count, pattern in _period_limits(policy):
        counted.update(islice(last_slot_of_each_period(pattern), count))
    for slot in sorted(counted):
        yield now + slot * interval


def _simulate_snapshot(template: Snapshot, at: datetime, *, previous_at: datetime) -> Snapshot:
    verifications = tuple(
        template.newest_verifications[level] for level in (VerificationLevel.STORED, VerificationLevel.INTACT)
    )
    snapshot_id, parent_id = (str(SnapshotId.create(time, "0" * 12)) for time in (at, previous_at))
    ancestry = template.summary.ancestry
    if ancestry is not None:
        ancestry = ancestry.replace(parent=parent_id, backed_up_seconds=None)
    manifest = template.manifest.replace(id=snapshot_id, taken_at=at, finished_at=at, ancestry=ancestry)
    return Snapshot.of(manifest, verifications)
