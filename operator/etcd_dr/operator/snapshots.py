"""Scheduled and on-demand snapshots of one cluster, including retries and retention.

- When a trigger fires, the operator checks the store to determine whether a snapshot is due
  (domain/snapshots/schedule.py). This prevents duplicate snapshots, and missed snapshots after a restart.
- Only one snapshot runs at a time. If a trigger fires during a snapshot, the check is retried a few seconds later.
- Several triggers can fire for one run. After a failure, they all wait for the retry time or for the next slot.
- A drill normally tests a stored snapshot. If the operator cannot decrypt that snapshot, the drill tests an unencrypted
  copy of the next snapshot.
- If the main store is unusable, the snapshot goes to the first working copy, and the slot is claimed in that store.
  Replicas that disagree about which store works can each take a snapshot, but the slot is never skipped.
- The lease holder takes the snapshot. It also claims the schedule slot in the store, which guarantees one snapshot per
  slot even if the lease expires while the process is paused (workflows/snapshots/slots.py).
- If leases are unavailable, the other replicas wait for the previous leader to take the snapshot. The wait is short if
  the store supports conditional writes. Otherwise, it equals the claim TTL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import TypeVar

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.schedule import CronSchedule, DueRun, drill_is_due, next_run, retry_delay
from etcd_dr.domain.snapshots.selection import parse_selector, select
from etcd_dr.domain.snapshots.snapshot import Snapshot, SnapshotLocation
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import (
    Busy,
    Cancelled,
    EtcdDrError,
    Failure,
    ForeignCluster,
    IdentityMissing,
    LocalStorageFull,
    ManifestInvalid,
    StoreError,
)
from etcd_dr.operator.drills import OperatorDrillRunner, can_read_snapshot, raise_if_not_recorded
from etcd_dr.operator.jobs import try_lock
from etcd_dr.operator.logs import log_failure
from etcd_dr.operator.object_counts import SnapshotObjectCounter
from etcd_dr.operator.retention import StorePruner
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.stores import StoreScope
from etcd_dr.ports.context import raise_if_cancelled
from etcd_dr.ports.object_store import StoreGuarantees
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.workflows.snapshots.attempt import NO_HOOKS, SnapshotHooks
from etcd_dr.workflows.snapshots.drill import DrillOutcome
from etcd_dr.workflows.snapshots.operator_settings import operator_settings
from etcd_dr.workflows.snapshots.retention_settings import configured_retention
from etcd_dr.workflows.snapshots.slots import BusySlot, ClaimedSlot, SlotArbiter
from etcd_dr.workflows.snapshots.take import TakeSnapshotRequest, take_snapshot

TAKEN_BY = "etcd-dr operator"
_LAST_LEADER_HEAD_START = timedelta(seconds=15)
_FAILURES_BEFORE_STEP_DOWN = 3  # another replica may still be able to reach etcd and the store
_CANCELLATION_POLL_SECONDS = 1.0
_RETENTION_RETRY_DELAY = timedelta(minutes=5)
_LISTING_RETRY_DELAY = timedelta(minutes=1)
_BUSY_RETRY_DELAY = timedelta(seconds=5)

_ResultT = TypeVar("_ResultT")


@dataclass(frozen=True, slots=True)
class SnapshotRunOrigin:
    """The reason, requester and labels to record in a snapshot's manifest."""

    reason: str = "on-demand"
    by: str = TAKEN_BY
    labels: Mapping[str, str] = field(default_factory=dict)


_SCHEDULED = SnapshotRunOrigin("scheduled")


@dataclass(frozen=True, slots=True)
class _Backoff:
    """The pause after a failed scheduled snapshot. It ends early if the clock is set back."""

    since: datetime
    until: datetime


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
        self._own_failures = 0  # the count on the board includes the failures of the previous leader
        self._backoff: _Backoff | None = None
        self._is_drill_pending = False
        self.before_retention: Callable[[Term], SnapshotId | None] = lambda _: None
        self.pruners = {store: StorePruner(scope, store, self._run_before_retention) for store in scope.stores}
        self._failovers = 0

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
                backoff = self._backoff
                if backoff is not None and backoff.since <= self._scope.now() < backoff.until:
                    return backoff.until
                with self._scope.job("snapshot") as job:
                    return self._with_failover(lambda store: self._save_if_due(store, schedule, term))
                return self._record_failure(job.error, schedule)

    def cancel_backoff(self) -> None:
        """Let the next check retry a failed snapshot at once, because the cause is known to be fixed."""
        self._backoff = None

    def update_next_run(self) -> None:
        with self._scope.term(is_urgent=True) as term:
            if term is None and self._scope.schedule is not None:
                self._publish_next_run(self._scope.schedule)

    def take_now(self, term: Term, origin: SnapshotRunOrigin, *, only_in: StoreScope | None = None) -> bool:
        """Take an unscheduled snapshot, or return False if a snapshot is already running. Errors propagate."""
        with try_lock(self._snapshot_lock) as acquired:
            if acquired and only_in is not None:
                self._save(only_in, term, origin)
            elif acquired:
                self._with_failover(lambda store: self._save(store, term, origin))
        return acquired

    def take_on_demand(self, term: Term, origin: SnapshotRunOrigin) -> Snapshot:
        with self._lock_snapshots(term):
            with self._counting_failure():
                store, snapshot = self._with_failover(lambda store: (store, self._take(store, term, origin, NO_HOOKS)))
            self._scope.read_catalog(store)
            self.pruners[store].prune(term)
        return snapshot

    def _with_failover(self, save: Callable[[StoreScope], _ResultT]) -> _ResultT:
        """Call `save` with each store in the failover order until a store works.

        If no store works, the main store's error is raised.
        """
        scope = self._scope
        errors = {}
        for store in scope.failover_order():
            try:
                return save(store)
            except EtcdDrError as error:
                if not scope.has_copies or not self.is_store_fault(store, error):
                    raise
                if store.condition.read_failure is None:
                    store.report_write_failure("snapshot", error)
                else:  # the failed read is already published
                    log_failure(scope.context.events, "catalogue.failed", error, level="error", **store.labels)
                errors[store] = error
        raise errors[scope.main]

    def drill_on_demand(self, term: Term, origin: SnapshotRunOrigin, *, selector: str) -> DrillOutcome:
        """Run a restore drill on the selected snapshot.

        If `selector` is `fresh`, a new snapshot is taken. An empty selector uses the latest verified snapshot if the
        operator can decrypt it, or a new snapshot otherwise. Snapshot and drill errors propagate to the caller.
        """
        if selector != "fresh":
            catalog = self._scope.read_combined_catalog()
            ports = self._scope.reading_tools(term.cancellation)
            chosen = catalog.newest_verified
            if selector:
                chosen = select(catalog, parse_selector(selector), has_options=False).snapshot
            if chosen is not None and can_read_snapshot(ports, chosen):
                with self._scope.stores_with(chosen)[0].deletion_lock:
                    return self._drills.run(chosen, ports)
            if chosen is not None and selector:
                raise IdentityMissing(
                    f"cannot run a drill of snapshot {chosen.id}: the snapshot is encrypted, and the operator has no "
                    "private key",
                    next_step="To test a new snapshot before it is encrypted, recreate the EtcdDrill without "
                    "spec.snapshot, or repeat the command without --snapshot. To test a stored snapshot, "
                    "run the drill on a machine that has the private key.",
                )
        with self._lock_snapshots(term), ExitStack() as cleanup:

            def take(store: StoreScope) -> Callable[[], DrillOutcome]:
                cleanup.close()  # discard the file of an attempt that failed in another store
                ports = self._scope.tools_for(store.archive, term.cancellation)
                copy = cleanup.enter_context(self._drills.temporary_copy(ports))
                snapshot = self._take(store, term, origin, SnapshotHooks(keep_copy=copy.keep))
                return partial(self._drills.run, snapshot, ports, copy=copy.path)

            with self._counting_failure():
                run_drill = self._with_failover(take)
            return run_drill()

    def drill_if_due(self, schedule: CronSchedule, term: Term) -> None:
        catalog = self._scope.read_combined_catalog()
        if not drill_is_due(catalog, schedule, now=self._scope.now()):
            return
        newest = catalog.newest_verified
        ports = self._scope.reading_tools(term.cancellation)
        if newest is None or not can_read_snapshot(ports, newest):
            self._is_drill_pending = True
        else:
            with self._scope.stores_with(newest)[0].deletion_lock:
                self._drills.run_scheduled(catalog, newest, ports)
        self._scope.read_combined_catalog()

    def _save_if_due(self, store: StoreScope, schedule: CronSchedule, term: Term) -> datetime:
        """Take a snapshot if one is due and no other replica has priority. Return the time of the next check."""
        scope = self._scope
        now = self._scope.now()
        pruner = self.pruners[store]
        catalog = scope.read_catalog(store)
        run = next_run(schedule, newest_taken_at=self._last_taken_at(self._schedule_catalog(store, catalog)), now=now)
        earliest = now
        if run.is_due(now):
            completed_slot = run.slot
            next_check_at = self._claim_and_save(store, run, schedule, term)
            if next_check_at is not None:  # another replica has the slot, so check its outcome later
                scope.update(next_start_at=next_check_at, guarantees=self._main_guarantees(store, term))
                return next_check_at
            catalog = scope.read_catalog(store)
            pruner.prune(term)
            now = scope.now()
            run = next_run(
                schedule, newest_taken_at=self._last_taken_at(self._schedule_catalog(store, catalog)), now=now
            )
            # The store's listing may not include the new snapshot yet.
            earliest = now + _LISTING_RETRY_DELAY if run.slot <= completed_slot else now
        elif pruner.is_pending:
            pruner.prune(term)
        scope.update(
            next_start_at=run.start_at,
            failures=0,
            last_failure=None,
            guarantees=self._main_guarantees(store, term),
        )
        next_check_at = max(run.start_at, earliest)
        return min(next_check_at, now + _RETENTION_RETRY_DELAY) if pruner.is_pending else next_check_at

    def _claim_and_save(self, store: StoreScope, run: DueRun, schedule: CronSchedule, term: Term) -> datetime | None:
        """Claim a scheduled run and take its snapshot.

        Returns None on success. If another replica is responsible for the run, returns the time of the next schedule
        check.
        """
        scope = self._scope
        now = self._scope.now()
        arbiter = store.arbiter
        if arbiter is None or term.mode is LeadershipMode.SOLE or scope.may_be_clone:  # slots are the original's
            self._save(store, term)
            return None
        life = min(scope.claim_life, schedule.longest_gap(now) / 2)
        claim_at = self._earliest_claim_time(store, run, term, life, now)
        if claim_at > now:
            return claim_at
        entry = self.pruners[store].retry_if_full(
            term, lambda: arbiter.acquire(run.slot, term, lifetime=life), is_saving=True
        )
        if isinstance(entry, ClaimedSlot):
            return self._save_claimed(store, arbiter, entry, term)
        scope.context.events.emit(
            "slot.left_to_another" if isinstance(entry, BusySlot) else "slot.settled",
            cluster=scope.cluster,
            slot=format_rfc3339_exact(run.slot),
            reason=entry.reason,
        )
        if isinstance(entry, BusySlot):
            return now + timedelta(seconds=entry.seconds)
        return schedule.start_of(schedule.next_after(now))

    def _earliest_claim_time(
        self, store: StoreScope, run: DueRun, term: Term, life: timedelta, now: datetime
    ) -> datetime:
        if term.mode is not LeadershipMode.SURVIVAL or term.was_last_leader:
            return now
        grace = life
        if store.archive.store.guarantees().put_if_absent:
            grace = min(_LAST_LEADER_HEAD_START, life)
        return max(run.start_at + grace, now + grace - timedelta(seconds=term.survived_seconds))

    def _save_claimed(self, store: StoreScope, arbiter: SlotArbiter, entry: ClaimedSlot, term: Term) -> datetime | None:
        rejections: list[Busy] = []

        def confirm(manifest: Manifest) -> None:
            try:
                arbiter.decide(entry, manifest)
            except Busy as error:
                rejections.append(error)
                raise

        is_saved = False
        try:
            self._save(store, term, confirm=confirm)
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
        self,
        store: StoreScope,
        term: Term,
        origin: SnapshotRunOrigin = _SCHEDULED,
        *,
        confirm: Callable[[Manifest], None] | None = None,
    ) -> None:
        """Take a snapshot. If a drill is pending, run the drill on an unencrypted copy of the snapshot.

        `confirm` is called just before the manifest is written, and can raise Busy to discard the snapshot.
        """
        hooks = SnapshotHooks(confirm=confirm)
        if not self._is_drill_pending:
            self._take(store, term, origin, hooks)
            return
        ports = self._scope.tools_for(store.archive, term.cancellation)
        with self._drills.temporary_copy(ports) as copy:
            snapshot = self._take(store, term, origin, replace(hooks, keep_copy=copy.keep))
            self._is_drill_pending = False
            with self._scope.job("drill"):
                raise_if_not_recorded(self._drills.run(snapshot, ports, copy=copy.path))

    def _take(self, store: StoreScope, term: Term, origin: SnapshotRunOrigin, hooks: SnapshotHooks) -> Snapshot:
        self._scope.target.require_own_snapshots()
        scope = self._scope
        ports = scope.tools_for(store.archive, term.overtaken)
        objects = SnapshotObjectCounter(scope, ports.context)
        request = TakeSnapshotRequest(
            reason=origin.reason,
            taken_by=origin.by,
            endpoint=scope.target.snapshot.endpoint,
            labels={**scope.target.labels, **origin.labels},
            fencing=term.fencing,
            retention=configured_retention(scope.target, by_operator_at=scope.now()),
            operator=operator_settings(scope.target, at=scope.now()),
            platform=platform_wiring(scope.target.platform).snapshot_api,
        )
        # The manifest must not confirm a change log that is still waiting for a store that has failed.
        confirms_log = store in (scope.main, scope.segment_store)
        hooks = replace(hooks, inspect=objects.count, changes=scope.digests if confirms_log else None)
        outcome = self.pruners[store].retry_if_full(
            term, lambda: take_snapshot(request, dependencies=ports, hooks=hooks), is_saving=True
        )
        scope.members = scope.members or outcome.snapshot.manifest.members
        self.pruners[store].on_snapshot_saved()
        objects.publish(outcome.snapshot, outcome.usage)
        scope.count("snapshot", result="unproven" if outcome.failed_verifications else "success")
        scope.metrics.observe("snapshot_duration_seconds", outcome.duration_seconds, **scope.labels)
        scope.count("snapshot_stored_bytes", outcome.snapshot.summary.stored_size_bytes)
        for phase in outcome.phases:
            scope.count("snapshot_phase_seconds", phase.seconds, phase=phase.name)
        if not scope.has_copies:
            return outcome.snapshot
        self._record_destination(store, outcome.snapshot)
        return replace(outcome.snapshot, locations=(SnapshotLocation(store.name),))

    def _record_destination(self, store: StoreScope, snapshot: Snapshot) -> None:
        scope = self._scope
        scope.has_saved_backups = True
        store.report_write_success("snapshot")
        if store is scope.main:
            self._failovers = 0
            return
        store.archive.emit("snapshot.failed_over", level="warning", snapshot_id=snapshot.summary.id)
        scope.count("copy_failovers", store=store.name)
        scope.try_read_catalog(store)
        self._failovers += 1
        # Stepping down discards the buffered changes, and etcd may have compacted them already.
        recording = scope.state.recording
        has_buffered_changes = recording is not None and recording.waiting_bytes > 0
        if self._failovers % _FAILURES_BEFORE_STEP_DOWN == 0 and not has_buffered_changes:
            scope.leadership.step_down(scope.cluster)

    def is_store_fault(self, store: StoreScope, error: EtcdDrError) -> bool:
        """Return whether a failed write should be repeated in another store."""
        if isinstance(error, LocalStorageFull):
            return self.pruners[store].is_store_full(error)
        if isinstance(error, ForeignCluster):  # the data that the main store rejects must not enter a copy
            return store is not self._scope.main
        return isinstance(error, StoreError | ManifestInvalid)

    def _main_guarantees(self, store: StoreScope, term: Term) -> StoreGuarantees | None:
        if store is not self._scope.main:
            return self._scope.state.guarantees
        return self.pruners[store].retry_if_full(term, store.archive.store.guarantees)

    def _run_before_retention(self, term: Term) -> SnapshotId | None:
        return self.before_retention(term)

    @contextmanager
    def _counting_failure(self) -> Iterator[None]:
        try:
            yield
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

    def _schedule_catalog(self, store: StoreScope, own: Catalog) -> Catalog:
        """Return the snapshots that count toward the schedule.

        Nothing is copied back to an empty main store until it has a snapshot of its own, so that snapshot is due now.
        """
        is_unclaimed = store is self._scope.main and store.marker is None
        return own if is_unclaimed else self._scope.state.catalog or own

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
        self._backoff = _Backoff(now, min(next_check_at, schedule.start_of(schedule.next_after(now))))
        scope.count("snapshot", result="failure")
        scope.update(failures=failures, last_failure=Failure.of(error), next_start_at=next_check_at)
        self._own_failures = self._own_failures + 1 if failures > 1 else 1
        if self._own_failures % _FAILURES_BEFORE_STEP_DOWN == 0:
            scope.leadership.step_down(scope.cluster)
        return next_check_at
