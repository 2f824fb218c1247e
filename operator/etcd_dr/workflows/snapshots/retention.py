"""Remove what nobody needs any more: snapshots that the retention policy gives up, and what interrupted runs left in the store.

1. Decide (`decide_retention`); the plan is complete before the first deletion.
2. See that the newest proven snapshot is really there. If its data is gone or has another size, nothing is pruned:
   what the catalogue calls proven is then no reason to delete anything.
3. For each snapshot to be removed, oldest first: look for a pin once more, then delete it (removal.py).
4. Remove what the log of changes needs no longer, as these snapshots are gone (`prune_changes`).

A locked snapshot stays whole and is reported, not fatal. Any other refusal is kept for the end, because it may concern
that one snapshot alone: the others are removed, and the caller raises `failure` once it has told what was done. Only a
store that cannot be reached, or not even read, ends the run; what was deleted before is in the log, and the next run
goes on.

Of what interrupted runs left, only what lies below the snapshots of our own cluster is looked at, with names that
etcd-dr gives, and older than the grace period: an upload under way looks exactly the same. The manifest is looked for
once more right before the first deletion. Lines of what was removed long ago go with it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.retention import KeptLog, SegmentRemoval, removable_segments
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.retention.policy import (
    ReasonCode,
    RetentionDecision,
    RetentionPlan,
    RetentionPolicy,
    decide_retention,
)
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import EtcdDrError, ObjectLocked, SnapshotDamaged, StoreError, StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import UnfinishedUpload
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes
from etcd_dr.workflows.changes.store import PrunedChanges, doubtful_names, prune_changes
from etcd_dr.workflows.snapshots.folders import list_uncommitted, parse_folder_name
from etcd_dr.workflows.snapshots.hidden import has_hidden_manifest
from etcd_dr.workflows.snapshots.removal import Lock, delete_objects, is_pinned, line_of, sweep_lines

if TYPE_CHECKING:
    from etcd_dr.config.cluster import ChangesSection


@dataclass(frozen=True, slots=True)
class SparedSnapshot:
    """A snapshot that was to be removed and was not: it was pinned meanwhile, or the store locks it or refuses."""

    snapshot_id: SnapshotId
    reason: str
    lock: Lock | None = None


@dataclass(frozen=True, slots=True)
class RetentionOutcome:
    """What was decided and what came of it. With `dry_run`, `removed` and `freed_bytes` say what would be.

    `failure` is the first refusal that was no lock: a missing right, most often. `changes` is what went of the log of changes.
    """

    plan: RetentionPlan
    removed: tuple[RetentionDecision, ...]
    spared: tuple[SparedSnapshot, ...]
    freed_bytes: int
    dry_run: bool
    failure: StoreError | None = None
    changes: tuple[SegmentRemoval, ...] = ()

    @property
    def refused(self) -> tuple[SparedSnapshot, ...]:
        """Those that the store keeps locked."""
        return tuple(spared for spared in self.spared if spared.lock is not None)


def apply_retention(
    archive: Archive,
    catalogue: Catalogue,
    *,
    policy: RetentionPolicy,
    dry_run: bool = False,
    changes: ChangesSection | None = None,
    is_full: bool = False,
) -> RetentionOutcome:
    """Remove what the policy does not keep and return what was done.

    `is_full`: a new snapshot has no room. Where less is to be removed than the newest one takes, what the policy gives
    up for the new one goes already, but no more than makes room: the new one may fail all the same. `changes` says how
    long the log of changes is kept; while it is recorded, the snapshots stay that it needs. None: it is not looked at.

    Raises SnapshotDamaged when the newest proven snapshot is not what its manifest says, StoreError when the store
    cannot be reached or read, Cancelled (between two snapshots).
    """
    listed = list_changes(archive) if changes is not None else []
    kept = KeptLog(ChangeLog.of(listed), changes.keep) if changes is not None and changes.enabled else None
    decide = partial(decide_retention, catalogue, policy, now=archive.context.clock.now(), changes=kept)
    plan = decide()
    newest = catalogue.newest_proven
    if is_full and newest is not None and plan.freed_bytes < newest.stored_bytes:
        plan = decide(one_is_coming=True).freeing(2 * newest.stored_bytes)
    segments: tuple[SegmentRemoval, ...] = ()
    if changes is not None and listed:
        segments = removable_segments(listed, plan.kept_bases, keep=changes.keep, doubtful=doubtful_names(catalogue))
    if dry_run:
        return RetentionOutcome(plan, plan.removed, (), plan.freed_bytes, dry_run, changes=segments)
    if plan.removed or segments:
        _check_for_losses(archive, catalogue, plan)
    outcome = RetentionOutcome(plan, (), (), 0, dry_run)
    if plan.removed:
        outcome = _remove_snapshots(archive, plan)
    if listed:
        pruned = prune_changes(archive, segments, listed)
        outcome = replace(outcome, changes=pruned.removed, failure=outcome.failure or _reported(pruned, policy))
    return outcome


def _check_for_losses(archive: Archive, catalogue: Catalogue, plan: RetentionPlan) -> None:
    """A store that loses data is no place to delete older ones from, until a person has looked at it.

    Where some snapshots are vouched for, the others have no say: anybody could have put them there without data.
    """
    if not catalogue.snapshots:
        catalogue = catalogue.trusting([str(each.id) for each in catalogue.unsigned])
    proven = catalogue.newest_proven
    counted = {each.id for each in catalogue.snapshots}
    for snapshot in catalogue.snapshots:
        is_lost = snapshot.was_proven and not snapshot.is_proven
        if is_lost and (proven is None or snapshot.order > proven.order):
            raise _nothing_pruned(archive, snapshot, snapshot.damage)
    for decision in plan.kept:
        if decision.id in counted and any(each.code is ReasonCode.NEWEST_PROVEN for each in decision.reasons):
            newest = decision.snapshot
            expected = decision.snapshot.summary.stored_size_bytes
            found = archive.size_of(archive.layout.data(newest.id))
            if found is None:
                raise _nothing_pruned(archive, newest, "the snapshot data is missing from the store")
            if found != expected:
                raise _nothing_pruned(archive, newest, f"the snapshot data has {found} bytes, expected {expected}")


def _nothing_pruned(archive: Archive, newest: Snapshot, problem: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"nothing was pruned because the newest verified snapshot is now damaged: {problem}",
        subject=str(newest.id),
        next_step=hint(
            "Verify the snapshot again to record its current state:",
            ShellCommand(f"etcd-dr snapshot verify --cluster {archive.cluster} {newest.id}"),
        ),
    )


def _remove_snapshots(archive: Archive, plan: RetentionPlan) -> RetentionOutcome:
    now = archive.context.clock.now()
    removed: list[RetentionDecision] = []
    spared: list[SparedSnapshot] = []
    freed_bytes = 0
    failure = None
    for decision in plan.removed:
        archive.context.raise_if_cancelled()
        if is_pinned(archive, decision.id):
            spared.append(SparedSnapshot(decision.id, "pinned while pruning was in progress"))
            continue
        reason = "; ".join(map(str, decision.reasons))
        try:
            deletion = delete_objects(archive, line_of(decision.snapshot, at=now, by="retention", reason=reason))
        except StoreUnreachable:
            raise
        except StoreError as error:
            failure = failure or error
            spared.append(SparedSnapshot(decision.id, error.message))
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
            locked_until=exact_time_document(lock.until) if lock is not None and lock.until else None,
        )
        if lock is not None:
            spared.append(SparedSnapshot(decision.id, lock.detail, lock))
            continue
        removed.append(decision)
        freed_bytes += deletion.freed_bytes
    archive.emit(
        "retention.applied",
        kept=len(plan.kept),
        removed=len(removed),
        spared=len(spared),
        unreadable=len(plan.unreadable),
        bytes=freed_bytes,
    )
    return RetentionOutcome(plan, tuple(removed), tuple(spared), freed_bytes, dry_run=False, failure=failure)


def _reported(pruned: PrunedChanges, policy: RetentionPolicy) -> StoreError | None:
    """Return what kept the log from being pruned. Where no snapshot is to be removed here either, another identity
    removes them."""
    return None if policy.is_empty else pruned.failure


def add_how_to_make_room(
    error: EtcdDrError, cluster: str, policy: RetentionPolicy, outcome: RetentionOutcome | None = None
) -> None:
    """Add to the refusal of a full store what makes room in it; `outcome` is what retention has just done about it."""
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
    elif outcome.removed:
        advice = (
            f"The retention policy removed {count(len(outcome.removed), 'snapshot')}, but this did not free enough "
            "space. In a versioned bucket, deleted objects use space until a lifecycle rule expires them."
        )
    else:
        advice = hint(
            f"The retention policy keeps every snapshot ({len(outcome.plan.kept)} in total). Increase the store's "
            "capacity, or reduce the `retention` settings. To see why each snapshot is kept, run:",
            ShellCommand(f"{prune} --dry-run"),
        )
    error.next_step = hint(error.next_step, advice)


@dataclass(frozen=True, slots=True)
class Leftover:
    """Something an interrupted run left: an unfinished upload, or (`upload` None) a folder without a manifest."""

    name: str
    reason: str
    is_stale: bool
    upload: UnfinishedUpload | None = None
    locked_until: datetime | None = None


@dataclass(frozen=True, slots=True)
class SweepOutcome:
    """What was removed (with `dry_run`: would be), what was left alone because it is young, and what is locked.

    `failure` is the first refusal that was no lock; what it concerns is in `kept`.
    """

    removed: tuple[Leftover, ...]
    kept: tuple[Leftover, ...]
    locked: tuple[Leftover, ...]
    failure: StoreError | None = None


def sweep_uploads(archive: Archive, *, grace: timedelta, dry_run: bool = False) -> SweepOutcome:
    """Remove stale leftovers, and lines of what was removed long ago; return what was done to the leftovers.

    Raises StoreError when the store cannot be reached or listed.
    """
    now = archive.context.clock.now()
    removed: list[Leftover] = []
    kept: list[Leftover] = []
    locked: list[Leftover] = []
    failure: StoreError | None = None
    for leftover in [*_uploads(archive, now, grace), *_folders(archive, now, grace)]:
        if not leftover.is_stale:
            kept.append(leftover)
            continue
        try:
            is_gone = dry_run or _remove(archive, leftover)
        except ObjectLocked as error:
            locked.append(replace(leftover, reason=f"{leftover.reason}; {error.message}", locked_until=error.until))
            continue
        except StoreUnreachable:
            raise
        except StoreError as error:
            kept.append(replace(leftover, reason=f"{leftover.reason}; {error.message}"))
            failure = failure or error
            continue
        (removed if is_gone else kept).append(leftover)
        if is_gone and not dry_run:
            archive.emit("upload.swept", snapshot_id=leftover.name, reason=leftover.reason)
    if not dry_run:
        sweep_lines(archive)
    return SweepOutcome(tuple(removed), tuple(kept), tuple(locked), failure)


def _uploads(archive: Archive, now: datetime, grace: timedelta) -> Iterator[Leftover]:
    top = archive.layout.snapshots
    for upload in archive.store.unfinished_uploads(top):
        name = upload.key.removeprefix(top).partition("/")[0]
        if parse_folder_name(name) is not None:
            age = now - upload.begun_at
            yield Leftover(name, f"unfinished upload, started {_ago(age)}", age > grace, upload=upload)


def _folders(archive: Archive, now: datetime, grace: timedelta) -> Iterator[Leftover]:
    for entry in list_uncommitted(archive):
        is_stale = entry.is_stale(now=now, grace=grace)
        if is_stale and has_hidden_manifest(archive, SnapshotId.parse(entry.name)):
            reason = "a delete marker hides the manifest (use `etcd-dr snapshot undelete` to restore it)"
            yield Leftover(entry.name, reason, is_stale=False)
            continue
        objects = "1 object" if entry.object_count == 1 else f"{entry.object_count} objects"
        reason = f"{objects} without a manifest, last written {_ago(now - entry.newest_object_at)}"
        yield Leftover(entry.name, reason, is_stale)


def _remove(archive: Archive, leftover: Leftover) -> bool:
    """Remove one leftover; False when it turned out to be a snapshot."""
    store = archive.store
    layout = archive.layout
    if leftover.upload is not None:
        store.abort_unfinished(leftover.upload)
        return True
    snapshot_id = SnapshotId.parse(leftover.name)
    if archive.size_of(layout.manifest(snapshot_id)) is not None:
        return False
    for stored in list(store.list(layout.folder(snapshot_id))):
        store.delete(stored.key)
    return True


def _ago(age: timedelta) -> str:
    hours = age.total_seconds() / 3600
    return f"{hours:.0f} h ago" if hours >= 1 else f"{max(0, hours * 60):.0f} min ago"
