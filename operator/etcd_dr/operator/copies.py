"""The jobs that keep one store up to date with the other stores of its cluster (see operator/copy_loops.py).

The main store is a destination too, because it must receive the backups that went to a copy during an outage.

These jobs do not hold a leadership term while they access a store, because a hanging request would then block the
handover of the lease. They stop at the next chunk after leadership is lost. An overlap with the next leader is safe,
because copying is idempotent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from math import inf

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.domain.operator.copies import choose_copy_sources
from etcd_dr.errors import Cancelled
from etcd_dr.operator.retention import SWEEP_INTERVAL, StorePruner
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.stores import StoreScope
from etcd_dr.operator.verification import StoreVerifier
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows.copies.changes import copy_changes
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyOutcome
from etcd_dr.workflows.copies.snapshots import copy_snapshots
from etcd_dr.workflows.copies.sync import copy_other_records

_IDLE_SECONDS = 3600.0
"""The time between runs if the cached catalogs show no change."""
_FIRST_RETRY_SECONDS = 10.0
_MAX_SNAPSHOT_RETRY_SECONDS = 600.0  # a failed attempt may have transferred an entire snapshot
_MAX_CHANGES_RETRY_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class _WhileLeader:
    """A `Cancellation` that takes effect if the process stops or if this replica is not the leader."""

    scope: ClusterScope
    process: Cancellation
    is_urgent: bool = True

    @property
    def is_cancelled(self) -> bool:
        return bool(self.reason)

    @property
    def reason(self) -> str:
        with self.scope.term(is_urgent=self.is_urgent) as term:
            # If leases are unavailable, every replica gets a term. Only those that create backups need to copy them.
            is_responsible = term is not None and (
                term.mode is not LeadershipMode.SURVIVAL or term.was_last_leader or self.scope.has_saved_backups
            )
        return self.process.reason or ("" if is_responsible else "this replica is not the leader")

    def on_cancel(self, callback: Callable[[], object]) -> AbstractContextManager[None]:
        return self.process.on_cancel(callback)


@dataclass(slots=True)
class _CopyTask:
    """The progress of a job that runs after its inputs change, after a retry delay, or after an idle period."""

    name: str
    max_retry_seconds: float
    inputs: object = None
    due_at: float = -inf
    retry_seconds: float = 0.0
    sources: Sequence[StoreScope] = ()


class StoreCopier:
    """The jobs of one store. Different jobs can run concurrently, and a job makes no requests unless it is due."""

    def __init__(self, scope: ClusterScope, store: StoreScope, pruner: StorePruner) -> None:
        self.scope = scope
        self.store = store
        self._pruner = pruner
        self._verifier = StoreVerifier(scope, store)
        self._clock = scope.context.clock
        self._cancellation = _WhileLeader(scope, scope.context.cancellation)
        self._snapshots = _CopyTask("copy-snapshots", _MAX_SNAPSHOT_RETRY_SECONDS)
        self._changes = _CopyTask("copy-changes", _MAX_CHANGES_RETRY_SECONDS)
        self._sweep_at = -inf
        self._collect_at = -inf
        self._needs_pruning = False
        self._is_caught_up = False
        """Whether the last run confirmed that the store belongs to this cluster, and left no backlog."""
        self._digest_at_log_copy = ""
        self.is_verification_due = False

    def copy_snapshots(self) -> None:
        """Copy the missing snapshots and records, then apply the store's retention policy."""
        if self._cancellation.is_cancelled:
            self._snapshots.inputs = None
            self.store.forget_leader_results()
            self._verifier.is_entire_log_due = True
            return
        self._run_if_due(self._snapshots, self._digests(), self._copy_snapshots)
        self._needs_pruning |= self._pruner.is_unblocked
        # The change log determines which base snapshots are kept, so it must be copied before pruning.
        has_log = not self.scope.target.change_log.enabled or self._digest_at_log_copy == self.store.digest
        if self._needs_pruning and self._is_caught_up and has_log and self.store in self.scope.readable_stores:
            self._pruner.prune(self._term(self._cancellation))
            self._needs_pruning = self._pruner.is_pending

    def copy_changes(self) -> None:
        self._copy_changes_until(self._cancellation)

    def copy_last_changes(self) -> None:
        """Copy the remaining segments at shutdown, when the process has already been canceled."""
        self._copy_changes_until(_WhileLeader(self.scope, CancellationSwitch()))

    def maintain(self) -> None:
        """Verify the store and remove its interrupted uploads, if these jobs are due."""
        cancellation = _WhileLeader(self.scope, self.scope.context.cancellation, is_urgent=False)
        if cancellation.is_cancelled:
            self.is_verification_due = False
            return
        if self.store not in self.scope.readable_stores:
            return
        if self.is_verification_due:
            self.is_verification_due = False
            self._verifier.run(cancellation)
        if self.store is not self.scope.main and self._is_caught_up and self._clock.monotonic() >= self._sweep_at:
            self._sweep_at = self._clock.monotonic() + SWEEP_INTERVAL.total_seconds()
            self._pruner.sweep()

    def _run_if_due(self, task: _CopyTask, inputs: object, work: Callable[[], Sequence[CopyOutcome]]) -> None:
        if self.store not in self.scope.readable_stores:
            task.inputs = None
            self._collect_at = -inf
            return
        if inputs == task.inputs and self._clock.monotonic() < task.due_at:
            return
        task.inputs = inputs
        task.sources = self._choose_sources(task)
        failure: Exception | None
        try:
            failure = next((problem.error for outcome in work() for problem in outcome.problems), None)
            max_retry_seconds = _IDLE_SECONDS  # the failure of a single item may be permanent
        except Exception as error:  # noqa: BLE001 - every error is published and retried
            if isinstance(error, Cancelled) or (not task.retry_seconds and self._detect_outage(task.sources)):
                task.inputs = None
                return
            failure = error
            max_retry_seconds = task.max_retry_seconds
        if failure is not None:
            self.store.report_write_failure(task.name, failure)
            self.scope.count("copy_failures", store=self.store.name)
            task.retry_seconds = min(2 * task.retry_seconds or _FIRST_RETRY_SECONDS, max_retry_seconds)
        else:
            self.store.report_write_success(task.name)
            task.retry_seconds = 0.0
        task.due_at = self._clock.monotonic() + (task.retry_seconds or _IDLE_SECONDS)

    def _detect_outage(self, sources: Sequence[StoreScope]) -> bool:
        """Return whether a store has become unreadable, so that an outage of a source is not blamed on this store."""
        return not all(map(self.scope.try_read_catalog, (self.store, *sources)))

    def _copy_snapshots(self) -> list[CopyOutcome]:
        store = self.store
        sources = [source.cancellable(self._cancellation) for source in self._snapshots.sources]
        if not sources:
            return []
        destination = self._destination(self._cancellation)
        newest = self._newest_snapshot_id()
        copy = partial(copy_snapshots, sources, destination, should_stop=lambda: self._newest_snapshot_id() != newest)
        # Snapshots are deleted early only to make space for the newest snapshot, never for an older one.
        is_saving = newest not in self._known_ids()
        self._is_caught_up = False
        outcome = self._pruner.retry_if_full(self._term(self._cancellation), copy, is_saving=is_saving)
        self._is_caught_up = not outcome.pending
        self._count(outcome)
        store.update(expired_ids=frozenset(outcome.expired))
        if outcome.copied:
            self._needs_pruning = True
            self._pruner.on_snapshot_saved()
            store.report_write_success("snapshot")
        if outcome.pending:
            self._snapshots.inputs = None
        if outcome.copied or outcome.repaired or outcome.records or set(outcome.present) - self._known_ids():
            self.scope.read_catalog(store)
        usable = [source for source in sources if source.name not in outcome.source_errors]
        return [outcome, *copy_other_records(usable, destination)]

    def _copy_changes_until(self, cancellation: Cancellation) -> None:
        if not self.scope.target.change_log.enabled or cancellation.is_cancelled:
            return
        segment_count = sum(store.segments_saved for store in self.scope.stores if store is not self.store)
        self._run_if_due(self._changes, (self._digests(), segment_count), partial(self._copy_changes, cancellation))

    def _copy_changes(self, cancellation: Cancellation) -> list[CopyOutcome]:
        sources = [source.cancellable(cancellation) for source in self._changes.sources]
        if not sources:
            return []
        destination = self._destination(cancellation)
        digest = self.store.digest
        outcome = self._pruner.retry_if_full(
            self._term(cancellation), lambda: copy_changes(sources, destination, catalog=self.store.condition.catalog)
        )
        self._count(outcome)
        self._digest_at_log_copy = digest
        if outcome.segments:
            self.store.read_changes()
        return [outcome]

    def _choose_sources(self, task: _CopyTask) -> list[StoreScope]:
        """Return the stores to read. After a failure, this includes every readable store, in case a source is damaged.

        The first readable store periodically collects the records of all others, and the others then copy from it.
        """
        readable = self.scope.readable_stores
        others = [store for store in readable if store is not self.store]
        is_first = self.store in readable[:1]
        if task.retry_seconds:
            return others
        if task is self._changes:
            return [store for store in others if is_first or store in (others[0], self.scope.segment_store)]
        if is_first and others and self._clock.monotonic() >= self._collect_at:
            self._collect_at = self._clock.monotonic() + _IDLE_SECONDS
            return others
        names = choose_copy_sources(self.store.condition, self.scope.state.stores)
        return [store for store in others if store.name in names]

    def _destination(self, cancellation: Cancellation) -> CopyDestination:
        return CopyDestination(
            self.store.cancellable(cancellation),
            self.store.policy,
            self.scope.target.change_log,
            requires_trust=self.store is self.scope.main,
            may_claim=self.store is not self.scope.main,
        )

    def _term(self, cancellation: Cancellation) -> Term:
        return Term(self.scope.cluster, cancellation, cancellation)

    def _digests(self) -> dict[str, str]:
        return {store.name: store.digest for store in self.scope.readable_stores}

    def _newest_snapshot_id(self) -> str:
        catalog = self.scope.state.catalog
        return catalog.newest.summary.id if catalog is not None and catalog.newest is not None else ""

    def _known_ids(self) -> set[str]:
        catalog = self.store.condition.catalog
        return {snapshot.summary.id for snapshot in catalog.all_snapshots} if catalog is not None else set()

    def _count(self, outcome: CopyOutcome) -> None:
        name = self.store.name
        self.scope.count("copy_objects", len(outcome.copied), store=name, kind="snapshot")
        self.scope.count("copy_objects", outcome.segments, store=name, kind="segment")
        self.scope.count("copy_bytes", outcome.size_bytes, store=name)
        self.scope.count("copy_repairs", len(outcome.repaired), store=name, result="repaired")
