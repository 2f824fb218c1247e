"""Scheduled and on-demand snapshots of one cluster, including retries and retention.

- When a trigger fires, the operator checks the store to determine whether a snapshot is due
  (domain/snapshots/schedule.py). This prevents duplicate snapshots, and missed snapshots after a restart.
- Only one snapshot runs at a time. If a trigger fires during a snapshot, the check is retried a few seconds later.
- A drill normally tests a stored snapshot. If the operator cannot decrypt that snapshot, the drill tests an unencrypted
  copy of the next snapshot.
- Pruning is postponed if a running verification or drill does not finish within a few seconds. This avoids blocking the
  snapshot threads, which all clusters share.
- If the store is full, it is pruned and the write is retried once, so that backups do not stop permanently.
- The lease holder takes the snapshot. It also claims the schedule slot in the store, which guarantees one snapshot per
  slot even if the lease expires while the process is paused (workflows/snapshots/slots.py).
- If leases are unavailable, the other replicas wait for the previous leader to take the snapshot. The wait is short if
  the store supports conditional writes. Otherwise, it equals the claim TTL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from math import inf
from pathlib import Path
from typing import TypeVar

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.schedule import CronSchedule, DueRun, drill_is_due, next_run, retry_delay
from etcd_dr.domain.snapshots.selection import parse_selector, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    Busy,
    Cancelled,
    EtcdDrError,
    Failure,
    IdentityMissing,
    LocalStorageFull,
    StoreError,
    StoreFull,
)
from etcd_dr.operator.drills import OperatorDrillRunner, can_read_snapshot, raise_if_not_recorded
from etcd_dr.operator.jobs import try_lock
from etcd_dr.operator.object_counts import SnapshotObjectCounter
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.ports.context import raise_if_cancelled
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, SnapshotHooks
from etcd_dr.workflows.snapshots.drill import DrillOutcome
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, add_free_space_hint, apply_retention
from etcd_dr.workflows.snapshots.slots import BusySlot, ClaimedSlot, SlotArbiter
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot

TAKEN_BY = "etcd-dr operator"
_LAST_LEADER_HEAD_START = timedelta(seconds=15)
_FAILURES_BEFORE_STEP_DOWN = 3  # another replica may still be able to reach etcd and the store
_CANCELLATION_POLL_SECONDS = 1.0
_DELETION_LOCK_TIMEOUT_SECONDS = 3.0
_RETENTION_RETRY_DELAY = timedelta(minutes=5)
_LISTING_RETRY_DELAY = timedelta(minutes=1)
_BUSY_RETRY_DELAY = timedelta(seconds=5)
_CLEANUP_RETRY_SECONDS = 55.0
_EARLY_RETENTION_RETRY_SECONDS = 24 * 3600.0
_FULL_STORE_UPLOAD_GRACE = timedelta(hours=1)

_ResultT = TypeVar("_ResultT")


@dataclass(frozen=True, slots=True)
class SnapshotRunOrigin:
    """The reason, requester and labels to record in a snapshot's manifest."""

    reason: str = "on-demand"
    by: str = TAKEN_BY
    labels: Mapping[str, str] = field(default_factory=dict)


_SCHEDULED = SnapshotRunOrigin("scheduled")


class SnapshotRunner:
    """Takes the snapshots of one cluster and applies the retention policy. Public methods are thread-safe.

    The `before_retention` hook runs after a new snapshot is added to the catalog. The hook can pin a snapshot to
    protect it from deletion. If the pin cannot be written because the store is full, the hook returns the ID of the
    snapshot to protect.
    """

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._snapshot_lock = scope.snapshot_lock
        self._drills = OperatorDrillRunner(scope)
        self._is_retention_pending = False
        self._own_failures = 0  # the count on the board includes the failures of the previous leader
        self._is_drill_pending = False
        self.before_retention: Callable[[Term], SnapshotId | None] = lambda _: None
        self._next_cleanup_at = -inf
        self._next_early_retention_at = -inf

    def check_schedule(self) -> datetime | None:
        """Take a snapshot if one is due. Return the time of the next check, or None to wait for the next trigger."""
        schedule = self._scope.schedule
        if schedule is None:
            return None
        with try_lock(self._snapshot_lock) as acquired:
            if not acquired:
                return self._scope.now() + _BUSY_RETRY_DELAY
            with self._scope.term(is_urgent=True) as term:
                if term is None:
                    self._publish_next_run(schedule)
                    return None
                with self._scope.job("snapshot") as job:
                    return self._save_if_due(schedule, term)
                return self._record_failure(job.error, schedule)

    def update_next_run(self) -> None:
        with self._scope.term(is_urgent=True) as term:
            if term is None and self._scope.schedule is not None:
                self._publish_next_run(self._scope.schedule)

    def take_now(self, term: Term, origin: SnapshotRunOrigin) -> bool:
        """Take an unscheduled snapshot, or return False if a snapshot is already running. Errors propagate."""
        with try_lock(self._snapshot_lock) as acquired:
            if acquired:
                self._save(term, origin)
        return acquired

    def retry_if_store_full(self, term: Term, write: Callable[[], _ResultT], *, is_saving: bool = False) -> _ResultT:
        """Call `write` and return its result. If the store is full, free up space and retry once.

        Set `is_saving` only if the caller holds the snapshot lock, which guarantees that this process is not uploading
        another snapshot. If the store is still full, the error is raised with a hint that explains how to free up more
        space.
        """
        scope = self._scope
        try:
            return write()
        except (StoreFull, LocalStorageFull) as error:
            if not self._is_store_full(error):
                raise
            outcome, is_freed = self._free_space(term, is_saving=is_saving)
            if not is_freed:
                add_free_space_hint(error, scope.cluster, scope.target.retention.policy, outcome)
                raise

        try:
            return write()
        except (StoreFull, LocalStorageFull) as error:
            if not self._is_store_full(error):
                raise
            if is_saving:
                # Deleting did not help. Either other clients are filling the store, or it retains deleted objects.
                self._next_early_retention_at = scope.context.clock.monotonic() + _EARLY_RETENTION_RETRY_SECONDS
            add_free_space_hint(error, scope.cluster, scope.target.retention.policy, outcome)
            raise

    def take_on_demand(self, term: Term, origin: SnapshotRunOrigin) -> Snapshot:
        with self._lock_snapshots(term):
            snapshot = self._take_on_demand(term, origin)
            self._run_retention(self._scope.read_catalog(), term)
        return snapshot

    def drill_on_demand(self, term: Term, origin: SnapshotRunOrigin, *, selector: str) -> DrillOutcome:
        """Run a restore drill on the selected snapshot.

        If `selector` is `fresh`, a new snapshot is taken. An empty selector uses the latest verified snapshot if the
        operator can decrypt it, or a new snapshot otherwise. Snapshot and drill errors propagate to the caller.
        """
        ports = self._scope.tools(term.cancellation)
        if selector != "fresh":
            catalog = self._scope.read_catalog()
            chosen = catalog.newest_verified
            if selector:
                chosen = select(catalog, parse_selector(selector), has_options=False).snapshot
            if chosen is not None and can_read_snapshot(ports, chosen):
                with self._scope.deletion_lock:
                    return self._drills.run(chosen, ports)
            if chosen is not None and selector:
                raise IdentityMissing(
                    f"cannot run a drill of snapshot {chosen.id}: the snapshot is encrypted, and the operator has no "
                    "private key",
                    next_step="To test a new snapshot before it is encrypted, recreate the EtcdDrill without "
                    "spec.snapshot, or repeat the command without --snapshot. To test a stored snapshot, "
                    "run the drill on a machine that has the private key.",
                )
        with self._lock_snapshots(term), self._drills.temporary_copy(ports) as copy:
            snapshot = self._take_on_demand(term, origin, SnapshotHooks(keep_copy=copy.keep))
            return self._drills.run(snapshot, ports, copy=copy.path)

    def drill_if_due(self, schedule: CronSchedule, term: Term) -> None:
        catalog = self._scope.read_catalog()
        if not drill_is_due(catalog, schedule, now=self._scope.now()):
            return
        newest = catalog.newest_verified
        ports = self._scope.tools(term.cancellation)
        if newest is None or not can_read_snapshot(ports, newest):
            self._is_drill_pending = True
        else:
            with self._scope.deletion_lock:
                self._drills.run_scheduled(catalog, newest, ports)
        self._scope.read_catalog()

    def _save_if_due(self, schedule: CronSchedule, term: Term) -> datetime:
        """Take a snapshot if one is due and no other replica has priority. Return the time of the next check."""
        scope = self._scope
        now = self._scope.now()
        catalog = scope.read_catalog()
        run = next_run(schedule, newest_taken_at=self._last_taken_at(catalog), now=now)
        earliest = now
        if run.is_due(now):
            completed_slot = run.slot
            next_check_at = self._claim_and_save(run, schedule, term)
            if next_check_at is not None:  # another replica has the slot, so check its outcome later
                scope.update(
                    next_start_at=next_check_at, guarantees=self.retry_if_store_full(term, scope.store.guarantees)
                )
                return next_check_at
            catalog = self._run_retention(scope.read_catalog(), term)
            now = scope.now()
            run = next_run(schedule, newest_taken_at=self._last_taken_at(catalog), now=now)
            # The store's listing may not include the new snapshot yet.
            earliest = now + _LISTING_RETRY_DELAY if run.slot <= completed_slot else now
        elif self._is_retention_pending:
            self._run_retention(catalog, term)
        scope.update(
            next_start_at=run.start_at,
            failures=0,
            last_failure=None,
            guarantees=self.retry_if_store_full(term, scope.store.guarantees),
        )
        next_check_at = max(run.start_at, earliest)
        return min(next_check_at, now + _RETENTION_RETRY_DELAY) if self._is_retention_pending else next_check_at

    def _claim_and_save(self, run: DueRun, schedule: CronSchedule, term: Term) -> datetime | None:
        """Claim a scheduled run and take its snapshot.

        Returns None on success. If another replica is responsible for the run, returns the time of the next schedule
        check.
        """
        scope = self._scope
        now = self._scope.now()
        arbiter = self._scope.arbiter
        if arbiter is None or term.mode is LeadershipMode.SOLE:
            self._save(term)
            return None
        life = min(scope.claim_life, schedule.longest_gap(now) / 2)
        claim_at = self._earliest_claim_time(run, term, life, now)
        if claim_at > now:
            return claim_at
        entry = self.retry_if_store_full(term, lambda: arbiter.acquire(run.slot, term, lifetime=life), is_saving=True)
        if isinstance(entry, ClaimedSlot):
            return self._save_claimed(arbiter, entry, term)
        scope.context.events.emit(
            "slot.left_to_another" if isinstance(entry, BusySlot) else "slot.settled",
            cluster=scope.cluster,
            slot=format_rfc3339_exact(run.slot),
            reason=entry.reason,
        )
        if isinstance(entry, BusySlot):
            return now + timedelta(seconds=entry.seconds)
        return schedule.start_of(schedule.next_after(now))

    def _earliest_claim_time(self, run: DueRun, term: Term, life: timedelta, now: datetime) -> datetime:
        if term.mode is not LeadershipMode.SURVIVAL or term.was_last_leader:
            return now
        grace = life
        if self._scope.store.guarantees().put_if_absent:
            grace = min(_LAST_LEADER_HEAD_START, life)
        return max(run.start_at + grace, now + grace - timedelta(seconds=term.survived_seconds))

    def _save_claimed(self, arbiter: SlotArbiter, entry: ClaimedSlot, term: Term) -> datetime | None:
        rejections: list[Busy] = []

        def confirm(manifest: Manifest) -> None:
            try:
                arbiter.decide(entry, manifest)
            except Busy as error:
                rejections.append(error)
                raise

        is_saved = False
        try:
            self._save(term, confirm=confirm)
            is_saved = True
        except Busy as error:
            if error not in rejections:
                raise
            self._scope.context.events.emit("slot.lost", cluster=self._scope.cluster, reason=error.message)
            return self._scope.now() + timedelta(seconds=1)
        finally:
            if not is_saved:
                arbiter.release(entry)
        return None

    def _save(
        self, term: Term, origin: SnapshotRunOrigin = _SCHEDULED, *, confirm: Callable[[Manifest], None] | None = None
    ) -> None:
        """Take a snapshot. If a drill is pending, run the drill on an unencrypted copy of the snapshot.

        `confirm` is called just before the manifest is written, and can raise Busy to discard the snapshot.
        """
        hooks = SnapshotHooks(confirm=confirm)
        if not self._is_drill_pending:
            self._take(term, origin, hooks)
            return
        ports = self._scope.tools(term.cancellation)
        with self._drills.temporary_copy(ports) as copy:
            snapshot = self._take(term, origin, replace(hooks, keep_copy=copy.keep))
            self._is_drill_pending = False
            with self._scope.job("drill"):
                raise_if_not_recorded(self._drills.run(snapshot, ports, copy=copy.path))

    def _take(self, term: Term, origin: SnapshotRunOrigin, hooks: SnapshotHooks) -> Snapshot:
        self._scope.target.require_own_snapshots()
        scope = self._scope
        ports = self._scope.tools(term.overtaken)
        objects = SnapshotObjectCounter(scope, ports.context)
        request = TakeSnapshotRequest(
            reason=origin.reason,
            taken_by=origin.by,
            endpoint=scope.target.snapshot.endpoint,
            labels={**scope.target.labels, **origin.labels},
            fencing=term.fencing,
            platform=scope.target.platform,
        )
        hooks = replace(hooks, inspect=objects.count, changes=scope.digests)
        outcome = self.retry_if_store_full(
            term, lambda: take_snapshot(request, dependencies=ports, hooks=hooks), is_saving=True
        )
        self._next_early_retention_at = -inf
        objects.publish(outcome.snapshot, outcome.usage)
        scope.count("snapshot", result="unproven" if outcome.failed_verifications else "success")
        scope.metrics.observe("snapshot_duration_seconds", outcome.duration_seconds, **scope.labels)
        scope.count("snapshot_stored_bytes", outcome.snapshot.summary.stored_size_bytes)
        for phase in outcome.phases:
            scope.count("snapshot_phase_seconds", phase.seconds, phase=phase.name)
        return outcome.snapshot

    def _take_on_demand(self, term: Term, origin: SnapshotRunOrigin, hooks: SnapshotHooks = NO_HOOKS) -> Snapshot:
        try:
            return self._take(term, origin, hooks)
        except EtcdDrError as error:
            if not isinstance(error, Cancelled):
                self._scope.count("snapshot", result="failure")
            raise

    @contextmanager
    def _lock_snapshots(self, term: Term) -> Iterator[None]:
        while not self._snapshot_lock.acquire(timeout=_CANCELLATION_POLL_SECONDS):
            raise_if_cancelled(term.cancellation)
        try:
            yield
        finally:
            self._snapshot_lock.release()

    def _publish_next_run(self, schedule: CronSchedule) -> None:
        catalog = self._scope.state.catalog
        if catalog is not None and not self._scope.state.follows_leader:
            now = self._scope.now()
            run = next_run(schedule, newest_taken_at=self._last_taken_at(catalog), now=now)
            self._scope.update(next_start_at=run.start_at, failures=0, last_failure=None)

    def _last_taken_at(self, catalog: Catalog) -> datetime | None:
        """Return the time of the latest snapshot that counts toward the schedule.

        If the operator has a signing key, unsigned snapshots are ignored, so that an attacker cannot suppress a
        scheduled run by adding a snapshot to the store. If it has no signing key, unsigned snapshots count, because
        ignoring its own snapshots would make the operator take a new snapshot every minute.
        """
        if not self._scope.store.signatures.public_key:
            catalog = catalog.with_trusted([str(snapshot.id) for snapshot in catalog.unsigned])
        return catalog.last_taken_at(now=self._scope.now())

    def _record_failure(self, error: EtcdDrError | None, schedule: CronSchedule) -> datetime | None:
        """Record that a scheduled snapshot failed, and return the next retry time.

        Without retries, a failed daily snapshot would not be attempted again until the next day.
        """
        if error is None or isinstance(error, Cancelled):
            return None
        scope = self._scope
        now = self._scope.now()
        failures = scope.state.failures + 1
        next_check_at = now + retry_delay(failures=failures, gap=schedule.longest_gap(now))
        scope.count("snapshot", result="failure")
        scope.update(failures=failures, last_failure=Failure.of(error), next_start_at=next_check_at)
        self._own_failures = self._own_failures + 1 if failures > 1 else 1
        if self._own_failures % _FAILURES_BEFORE_STEP_DOWN == 0:
            scope.leadership.step_down(scope.cluster)
        return next_check_at

    def _run_retention(self, catalog: Catalog, term: Term) -> Catalog:
        """Apply the retention policy and return the updated catalog.

        If retention fails, the snapshot that was just taken still counts as successful.
        """
        scope = self._scope
        protected_id = self.before_retention(term)
        catalog = scope.state.catalog or catalog
        with self._try_deletion_lock() as acquired:
            if acquired:
                self._apply_retention(catalog, term, protected_id=protected_id)
        return scope.state.catalog or catalog

    def _free_space(self, term: Term, *, is_saving: bool) -> tuple[RetentionOutcome | None, bool]:
        """Free up space in the store by deleting incomplete uploads and expired snapshots.

        Returns the retention outcome and whether any space was freed. If nothing was deleted, further calls are skipped
        for about a minute, because the change log uploader retries every few seconds.
        """
        scope = self._scope
        now = self._scope.context.clock.monotonic
        if now() < self._next_cleanup_at:
            return None, False
        protected_id = self.before_retention(term)
        with self._try_deletion_lock() as acquired:
            if not acquired:
                return None, False
            outcome = None
            is_freed = False
            if is_saving:
                with scope.job("sweep"):
                    grace = min(scope.target.upload_grace, _FULL_STORE_UPLOAD_GRACE)
                    context = scope.context.with_cancellation(term.cancellation)
                    is_freed = bool(sweep_uploads(scope.archive.with_context(context), grace=grace).removed)
            with suppress(StoreError):
                outcome = self._apply_retention(
                    scope.read_catalog(),
                    term,
                    protected_id=protected_id,
                    is_full=is_saving and now() >= self._next_early_retention_at,
                )
        if outcome is not None and (outcome.removed or outcome.changes):
            is_freed = True
        if not is_freed:
            self._next_cleanup_at = now() + _CLEANUP_RETRY_SECONDS
        return outcome, is_freed

    @contextmanager
    def _try_deletion_lock(self) -> Iterator[bool]:
        with try_lock(self._scope.deletion_lock, seconds=_DELETION_LOCK_TIMEOUT_SECONDS) as acquired:
            self._is_retention_pending = not acquired
            yield acquired

    def _apply_retention(
        self, catalog: Catalog, term: Term, *, protected_id: SnapshotId | None, is_full: bool = False
    ) -> RetentionOutcome | None:
        """Apply the retention policy, but keep the snapshot `protected_id` as if it were pinned.

        Returns the outcome, or None if retention failed before producing a result.
        """
        scope = self._scope
        outcome = None
        if protected_id is not None:
            catalog = catalog.with_pin(
                protected_id, Pin(at=scope.now(), by=TAKEN_BY, reason="last snapshot before a mass deletion")
            )
        with scope.job("retention"):
            outcome = apply_retention(
                scope.archive.with_context(scope.context.with_cancellation(term.cancellation)),
                catalog,
                policy=scope.target.retention.policy,
                changes=scope.target.changes,
                is_full=is_full,
            )
            scope.count("retention", len(outcome.removed), result="removed")
            scope.count("retention", len(outcome.locked), result="refused")
            if outcome.removed or outcome.changes:
                scope.read_catalog()
            if outcome.failure is not None:
                raise outcome.failure
        return outcome

    def _is_store_full(self, error: EtcdDrError) -> bool:
        """Return whether an out-of-space error means that the store is full.

        For a directory store, failures to write temporary files on the same file system also count.
        """
        section = self._scope.target.require_store().directory
        if isinstance(error, StoreFull) or section is None:
            return isinstance(error, StoreFull)
        with suppress(OSError):
            return Path(error.subject).stat().st_dev == section.path.stat().st_dev
        return False
