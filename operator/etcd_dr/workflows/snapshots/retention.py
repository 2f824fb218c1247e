"""Prunes snapshots, change log segments and undo records according to the retention policy.

All deletions are planned before anything is deleted. If the data of the newest verified snapshot is missing or has the
wrong size, nothing is pruned. Snapshots are deleted oldest first, and all stores are checked again for a pin just
before each deletion. Segments and undo records are deleted last.

A locked snapshot is left intact and reported. Other deletion errors may affect only one snapshot, so pruning continues
unless the store is unreachable or unreadable. The first such error is returned in `RetentionOutcome.failure`, and the
caller raises it after reporting the results.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial

from etcd_dr.config.cluster import ChangeLogSection
from etcd_dr.domain.changes.retention import SegmentRemoval, removable_segments
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import (
    HELD_POLICY_HINT,
    RetentionDecision,
    RetentionPlan,
    RetentionPolicy,
    RetentionReasonCode,
    decide_retention,
)
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import EtcdDrError, SnapshotDamaged, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.prune import PrunedChanges, prune_changes, uncertain_snapshot_names
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.snapshots.other_pins import OtherStorePins
from etcd_dr.workflows.snapshots.pin_records import is_pinned
from etcd_dr.workflows.snapshots.removal import DeletionLock, PinnedDuringDeletion, build_removal_record, delete_objects
from etcd_dr.workflows.snapshots.retention_rules import rules_in_effect
from etcd_dr.workflows.snapshots.undo_retention import prune_undo_records
from etcd_dr.workflows.undo_folders import UndoFolder

_NEWLY_PINNED = "pinned while pruning was in progress"


@dataclass(frozen=True, slots=True)
class UnprunedSnapshot:
    """A snapshot that pruning skipped because of a new pin, an object lock or a store error."""

    snapshot_id: SnapshotId
    reason: str
    lock: DeletionLock | None = None


@dataclass(frozen=True, slots=True)
class RetentionOutcome:
    """The result of pruning, or the planned deletions in a dry run.

    `failure` is the first store error not caused by Object Lock.
    """

    plan: RetentionPlan
    removed: tuple[RetentionDecision, ...]
    skipped: tuple[UnprunedSnapshot, ...]
    freed_bytes: int
    dry_run: bool
    failure: StoreError | None = None
    changes: tuple[SegmentRemoval, ...] = ()
    undo_records: tuple[UndoFolder, ...] = ()

    @property
    def locked(self) -> tuple[UnprunedSnapshot, ...]:
        return tuple(skipped for skipped in self.skipped if skipped.lock is not None)


def apply_retention(
    archive: Archive,
    catalog: Catalog,
    *,
    policy: RetentionPolicy,
    override: RetentionPolicy | None = None,
    is_operator: bool = False,
    dry_run: bool = False,
    changes: ChangeLogSection | None = None,
    is_full: bool = False,
    waited: timedelta = timedelta(0),
    other_pins: OtherStorePins | None = None,
) -> RetentionOutcome:
    """Delete the snapshots that the policy does not retain, and return the outcome.

    Set `is_full` if the store has no space for a new snapshot. If normal pruning then frees less than the size of the
    newest snapshot, snapshots due to expire after the next backup are deleted early. As few as possible are deleted,
    because that backup may still fail. `waited` is the time since the last snapshot by a monotonic clock.

    `policy` and `changes` are the configured settings, to which the store's records can add (see `rules_in_effect`).
    `override` replaces the resulting policy. The snapshots that the stored change log depends on are always retained.

    `other_pins` is required if the cluster has other stores. If their pins cannot be read, snapshots are skipped.

    Raises SnapshotDamaged if the newest verified snapshot does not match its manifest, and StoreError if the store is
    unreachable or unreadable. Cancelled can be raised between deletions.
    """
    archive.require_single_store()
    if catalog.stores:
        raise AssertionError("retention requires the catalog of a single store")
    rules = rules_in_effect(catalog, archive.name, policy, changes, is_early=is_operator)
    policy = override or rules.policy
    prunes = is_operator or rules.is_recording or not policy.is_empty
    listed = list_changes(archive) if prunes and (catalog.clone is None or catalog.rivals) else []
    retained_log = rules.retained_log(listed)
    decide = partial(decide_retention, catalog, policy, now=archive.context.clock.now(), changes=retained_log)
    plan = decide()
    newest = catalog.newest_verified
    if is_full and newest is not None and plan.freed_bytes < newest.stored_bytes:
        plan = decide(reserve_for_next=True, waited=waited).limited_to(2 * newest.stored_bytes)
    segments: tuple[SegmentRemoval, ...] = ()
    if listed:
        rival_ids = [snapshot.summary.id for snapshot in catalog.elsewhere] if catalog.rivals else []
        segments = removable_segments(
            listed,
            plan.kept_bases,
            keep=rules.log_period,
            is_period_known=rules.is_recording,
            uncertain_ids={*uncertain_snapshot_names(catalog), *rival_ids},
        )
    other_pins = other_pins or OtherStorePins()
    # A full store does not wait for a copy, because that would stop new backups.
    awaited = {} if is_full else other_pins.find_awaited(catalog, plan, now=archive.context.clock.now())
    if dry_run:
        preview = replace(_preview_removals(plan, other_pins, awaited), changes=segments)
        return _prune_undo_records(archive, catalog, policy, preview)

    if plan.held:
        archive.emit("retention.held", level="warning", snapshots=len(plan.held), reason=HELD_POLICY_HINT)
    if plan.removed or segments:
        _check_for_losses(archive, catalog, plan)
    outcome = RetentionOutcome(plan, (), (), 0, dry_run)
    if plan.removed:
        outcome = _remove_snapshots(archive, plan, other_pins, awaited)
    if segments or (listed and rules.is_recording):
        pruned = prune_changes(archive, segments, listed)
        outcome = replace(
            outcome, changes=pruned.removed, failure=outcome.failure or _failure_to_report(pruned, policy)
        )
    return _prune_undo_records(archive, catalog, policy, outcome)


def _prune_undo_records(
    archive: Archive, catalog: Catalog, policy: RetentionPolicy, outcome: RetentionOutcome
) -> RetentionOutcome:
    if policy.keeps_everything:
        return outcome
    pruned_ids = {decision.id for decision in outcome.removed}
    pruned = prune_undo_records(archive, catalog, pruned_ids, dry_run=True)
    if pruned.removed and not outcome.dry_run:
        _check_for_losses(archive, catalog, outcome.plan)
        pruned = prune_undo_records(archive, catalog, pruned_ids, dry_run=False)
    return replace(outcome, undo_records=pruned.removed, failure=outcome.failure or pruned.failure)


def _check_for_losses(archive: Archive, catalog: Catalog, plan: RetentionPlan) -> None:
    """Raise SnapshotDamaged if the newest verified snapshot has been lost or damaged.

    The error stops pruning, so older snapshots are kept until an administrator investigates. Untrusted snapshots are
    ignored if a trusted snapshot exists, because anyone with write access could trigger the error by uploading only a
    manifest.
    """
    if not catalog.snapshots:
        catalog = catalog.with_trusted([str(snapshot.id) for snapshot in catalog.unsigned])
    newest_verified = catalog.newest_verified
    trusted_ids = {snapshot.id for snapshot in catalog.snapshots}
    for snapshot in catalog.snapshots:
        is_lost = snapshot.was_verified and not snapshot.is_verified
        if is_lost and (newest_verified is None or snapshot.order > newest_verified.order):
            raise _nothing_pruned_error(archive, snapshot, snapshot.damage)
    for decision in plan.kept:
        if decision.id in trusted_ids and any(
            reason.code is RetentionReasonCode.NEWEST_VERIFIED for reason in decision.reasons
        ):
            newest = decision.snapshot
            expected = decision.snapshot.summary.stored_size_bytes
            actual = archive.size_of(archive.layout.data(newest.id))
            if actual is None:
                raise _nothing_pruned_error(archive, newest, "the snapshot data is missing from the store")
            if actual != expected:
                raise _nothing_pruned_error(
                    archive, newest, f"the snapshot data has {actual} bytes, expected {expected}"
                )


def _nothing_pruned_error(archive: Archive, newest: Snapshot, problem: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"nothing was pruned because the newest verified snapshot is now damaged: {problem}",
        subject=str(newest.id),
        next_step=hint(
            "Verify the snapshot again to record its current state:",
            ShellCommand(f"etcd-dr snapshot verify --cluster {archive.cluster} {newest.id}"),
        ),
    )


def _reason_to_spare(find_pin: Callable[[SnapshotId], str | None], snapshot_id: SnapshotId) -> str:
    try:
        store = find_pin(snapshot_id)
    except StoreError as error:
        return error.message
    return "" if store is None else f"protected by a pin in {store}"


def _preview_removals(
    plan: RetentionPlan, other_pins: OtherStorePins, awaited: Mapping[SnapshotId, str]
) -> RetentionOutcome:
    removed = []
    skipped = []
    for decision in plan.removed:
        if spared_because := _reason_to_spare(other_pins.find_listed, decision.id) or awaited.get(decision.id):
            skipped.append(UnprunedSnapshot(decision.id, spared_because))
        else:
            removed.append(decision)
    freed_bytes = sum(decision.snapshot.stored_bytes for decision in removed)
    return RetentionOutcome(plan, tuple(removed), tuple(skipped), freed_bytes, dry_run=True, failure=other_pins.error)


def _remove_snapshots(
    archive: Archive, plan: RetentionPlan, other_pins: OtherStorePins, awaited: Mapping[SnapshotId, str]
) -> RetentionOutcome:
    now = archive.context.clock.now()
    removed: list[RetentionDecision] = []
    skipped: list[UnprunedSnapshot] = []
    freed_bytes = 0
    failure = None
    for decision in plan.removed:
        archive.context.raise_if_cancelled()
        spared_because = _reason_to_spare(other_pins.find_current, decision.id) or awaited.get(decision.id)
        if not spared_because and is_pinned(archive, decision.id):
            spared_because = _NEWLY_PINNED
        if spared_because:
            skipped.append(UnprunedSnapshot(decision.id, spared_because))
            continue
        reason = "; ".join(map(str, decision.reasons))
        removal = build_removal_record(decision.snapshot, at=now, by="retention", reason=reason)
        try:
            deletion = delete_objects(archive, removal, spares_pinned=True)
        except PinnedDuringDeletion:
            skipped.append(UnprunedSnapshot(decision.id, _NEWLY_PINNED))
            continue
        except StoreUnreachable:
            raise
        except StoreError as error:
            failure = failure or error
            skipped.append(UnprunedSnapshot(decision.id, error.message))
            archive.emit(
                "retention.refused",
                level="warning",
                snapshot_id=str(decision.id),
                error_code=error.code,
                reason=str(error),
            )
            continue
        lock = deletion.lock
        archive.emit(
            "retention.removed" if lock is None else "retention.locked",
            snapshot_id=str(decision.id),
            bytes=deletion.freed_bytes,
            reason=reason if lock is None else lock.detail,
            locked_until=format_rfc3339_exact(lock.until) if lock is not None and lock.until else None,
        )
        if lock is not None:
            skipped.append(UnprunedSnapshot(decision.id, lock.detail, lock))
            continue
        removed.append(decision)
        freed_bytes += deletion.freed_bytes
    archive.emit(
        "retention.applied",
        kept=len(plan.kept),
        removed=len(removed),
        spared=len(skipped),
        unreadable=len(plan.unreadable),
        bytes=freed_bytes,
    )
    failure = failure or other_pins.error
    return RetentionOutcome(plan, tuple(removed), tuple(skipped), freed_bytes, dry_run=False, failure=failure)


def _failure_to_report(pruned: PrunedChanges, policy: RetentionPolicy) -> StoreError | None:
    """Return the change log pruning error to report, if any.

    The error is ignored if the retention policy is empty, because pruning is then assumed to run elsewhere with
    different credentials.
    """
    return None if policy.is_empty else pruned.failure


def add_free_space_hint(
    error: EtcdDrError, cluster: str, policy: RetentionPolicy, outcome: RetentionOutcome | None = None
) -> None:
    prune = f"etcd-dr snapshot prune --cluster {cluster}"
    if policy.is_empty:
        advice = hint(
            f"No retention policy is configured, so no snapshots are removed. Add a policy for cluster {cluster} in "
            f"etcd-dr.yaml, for example `retention: {{keep_hourly: 24, keep_daily: 14}}`. Preview its effect:",
            ShellCommand(f"{prune} --keep-hourly 24 --keep-daily 14 --dry-run"),
        )
    elif outcome is None:
        advice = hint(
            "Preview which snapshots the retention policy removes, then run the command without --dry-run:",
            ShellCommand(f"{prune} --dry-run"),
        )
    elif outcome.failure is not None:
        advice = hint(f"Pruning failed: {outcome.failure.message}.", outcome.failure.next_step)
    elif outcome.plan.held:
        advice = HELD_POLICY_HINT
    elif outcome.removed:
        advice = (
            f"The retention policy removed {format_count(len(outcome.removed), 'snapshot')}, but this did not free "
            "enough "
            "space. In a versioned bucket, deleted objects use space until a lifecycle rule expires them."
        )
    else:
        advice = hint(
            f"The retention policy keeps every snapshot ({len(outcome.plan.kept)} in total). Increase the store's "
            "capacity, or reduce the `retention` settings. To see why each snapshot is kept, run:",
            ShellCommand(f"{prune} --dry-run"),
        )
    error.next_step = hint(error.next_step, advice)
