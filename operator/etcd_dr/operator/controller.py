"""The controller for one cluster's operator jobs.

- Every replica checks the cluster's health and reads the snapshot catalog. Jobs that write to the store or put load on
  a member run only on the leader (see ports/operator.py).
- The verification job holds a lock that prevents a snapshot from being deleted while it is read. Retention is postponed
  instead of waiting for this lock, so that new snapshots are not delayed.
- If a job fails, the failure is published on the status board, counted and logged. The process and the other jobs keep
  running.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.adapters.context import steady_seconds
from etcd_dr.adapters.disk_reserve import require_reserve
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.config.model import Config
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.target import Target
from etcd_dr.domain.copies.lag import StoreCondition
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.copies import StoreCopier
from etcd_dr.operator.copy_loops import CopyLoops
from etcd_dr.operator.defragmentation import DefragmentationJob
from etcd_dr.operator.mass_deletion import MassDeletionDetector
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import SnapshotRunner, SnapshotRunOrigin
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import StoreCheck
from etcd_dr.operator.unscheduled import UnscheduledSnapshots
from etcd_dr.operator.upgrade_readiness import UpgradeReadinessJob
from etcd_dr.operator.verification import StoreVerifier
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.operator import Leadership, Term
from etcd_dr.wiring.copies import open_archives
from etcd_dr.wiring.health import make_health_monitor
from etcd_dr.wiring.maintenance import maintenance_ports
from etcd_dr.wiring.members import connect_etcd, key_counter, mass_deletion_thresholds
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.stores import layout_of, open_store, remember_store_directory, with_external_backups
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.wiring.upgrades import inspect_member_nodes
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.readiness.settings import (
    drill_schedule,
    objectives_of,
    readiness_settings,
    recording_settings,
    removal_policy,
    schedule_interval,
)
from etcd_dr.workflows.snapshots.attempt import MemberGuard
from etcd_dr.workflows.snapshots.drill import DrillOutcome
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.slots import SlotArbiter

_NODE_TIMEOUT_SECONDS = 60.0


class ClusterController:
    """Runs the jobs of one cluster. Public methods are thread-safe.

    Errors in scheduled jobs are logged. Errors in on-demand calls are raised to the caller.
    """

    def __init__(self, scope: ClusterScope, *, etcd: GrpcEtcdConnector | None = None) -> None:
        self.scope = scope
        self.runs = SnapshotRunner(scope)
        self._deletion_detector = MassDeletionDetector(scope, runs=self.runs)
        self.runs.before_retention = self._deletion_detector.check_before_retention
        self.check_schedule = self.runs.check_schedule
        self.save_if_changed = UnscheduledSnapshots(scope, self.runs).run
        self.store_check = StoreCheck(scope)
        self.check_key_count = self._deletion_detector.check
        self.defragment = DefragmentationJob(scope).run if scope.defragmentation_ports is not None else None
        self._upgrade_readiness = UpgradeReadinessJob(scope)
        self.read_nodes = self._upgrade_readiness.read_nodes if scope.read_nodes is not None else None
        self.recording = ChangeRecording(scope, self.runs, connector=etcd, feeds=etcd) if etcd is not None else None
        self.copiers = [StoreCopier(scope, *pair) for pair in self.runs.pruners.items() if scope.has_copies]
        self.copy_loops = CopyLoops(scope, self.copiers)

    def check_health(self) -> None:
        scope = self.scope
        scope.update(health_check_started_at=scope.context.clock.monotonic())
        with scope.job("health"):
            try:
                report = scope.watch.run_round(scope.snapshot_facts())
            except BaseException:
                scope.update(health_check_started_at=None)  # a failed check must not be reported as stuck
                raise
            check = scope.watch.last_round
            if check is not None and check.view.members is not None:
                scope.members = check.view.members.members
            scope.update(report=report, health_check_started_at=None, is_catching_up=scope.is_catching_up())
            self._upgrade_readiness.evaluate()

    def refresh(self) -> None:
        self.copy_loops.refresh()
        if self.scope.is_main_bypassed:  # waiting for the main store would delay the next read of the copies
            return
        with self.scope.job("catalogue"):
            self.scope.read_catalog()
            self.runs.update_next_run()

    def save_now(self, term: Term, occasion: SnapshotRunOrigin, *, pin_reason: str | None = None) -> Snapshot:
        scope = self.scope
        snapshot = self.runs.take_on_demand(term, occasion)
        if pin_reason is not None:
            pin = Pin(at=scope.now(), by=occasion.by, reason=pin_reason, accepts_history=False)
            try:
                pin_snapshot(scope.stores_with(snapshot)[0].archive, snapshot.id, pin)
            except StoreError as error:
                error.next_step = hint(
                    "The snapshot was saved but not pinned. To pin it, run:",
                    ShellCommand(f"etcd-dr snapshot pin {snapshot.id}"),
                    error.next_step,
                )
                raise
            snapshot = replace(snapshot, pin=pin)
        self.refresh()
        return snapshot

    def drill_now(self, term: Term, occasion: SnapshotRunOrigin, *, selector: str) -> DrillOutcome:
        outcome = self.runs.drill_on_demand(term, occasion, selector=selector)
        self.refresh()
        return outcome

    def find_by_label(self, key: str, value: str) -> Snapshot | None:
        # Include unsigned snapshots, because this operator may have no signing key.
        snapshots = self.scope.read_combined_catalog().all_snapshots
        return next((snapshot for snapshot in reversed(snapshots) if snapshot.summary.labels.get(key) == value), None)

    def reverify(self) -> None:
        """Verify the store. If there are copies, this only notifies each store's own thread."""
        scope = self.scope
        for copier in self.copiers:
            copier.is_verification_due = True
        with scope.term() as term:
            if term is not None and not scope.has_copies:
                StoreVerifier(scope, scope.main).run(term.cancellation)

    def drill(self) -> None:
        schedule = drill_schedule(self.scope.target, cluster=self.scope.cluster)
        if schedule is None:
            return
        with self.scope.term() as term:
            if term is None:
                return
            with self.scope.job("drill"):
                self.runs.drill_if_due(schedule, term)

    def sweep(self) -> None:
        scope = self.scope
        with scope.term() as term:
            if term is None:
                return
            # Read the catalog first. Otherwise, the sweep's listing would delay that read and the readiness probe.
            if not scope.state.store_read_attempted:
                self.refresh()
            # A failed sweep would be reported for hours after the outage has ended.
            if not scope.has_copies or scope.main in scope.readable_stores:
                self.runs.pruners[scope.main].sweep()


def make_controllers(
    config: Config,
    targets: Mapping[str, Target],
    context: Context,
    *,
    board: StatusBoard,
    metrics: OperatorMetrics,
    leadership: Leadership,
    stack: ExitStack,
) -> dict[str, ClusterController]:
    """Create a controller for each cluster. The stores are closed when `stack` exits."""
    guard = MemberGuard()
    stores: dict[str, ObjectStore] = {}
    leases = config.kubernetes.leases if config.kubernetes else None

    def open_stores(name: str, target: Target) -> tuple[Archive, ...]:
        for store in target.stores:
            remember_store_directory(store.section, context.events)
        if target.copies:  # a misconfigured store must not prevent backups to the other stores
            return stack.enter_context(open_archives(target.stores, context, cluster=name, keys=target.store_keys))
        section = target.require_store()
        if section.name not in stores:
            stores[section.name] = stack.enter_context(closing(open_store(section, context, StoreKeys.of(config))))
        return (Archive(stores[section.name], layout_of(section, name), context),)

    def make_controller(name: str, target: Target, *, verified_fraction: float) -> ClusterController:
        archive, *copies = open_stores(name, target)
        arbiter = None
        counter = None
        digests = None
        etcd = None
        if target.external_backups is not None:
            external_store = with_external_backups(archive.store, target, context)
            archive = replace(archive, store=external_store)
            stack.callback(external_store.files.close)
        if leases and leases.enabled:
            arbiter = SlotArbiter(archive, now=steady_seconds)
        if mass_deletion_thresholds(target) is not None:
            counter = key_counter(target, context)
        if target.change_log.enabled:
            digests = ChangeDigests(
                target.scratch_dir, late_after=recording_settings(target).late_after, require_space=require_reserve
            )
            etcd = connect_etcd(target.require_etcd(), context)

        read_nodes = None
        if platform_wiring(target.platform).can_inspect_unattended(target):
            read_nodes = partial(inspect_member_nodes, target, context, deadline=_NODE_TIMEOUT_SECONDS)

        scope = ClusterScope(
            target=target,
            archive=archive,
            watch=make_health_monitor(target, context, cluster=name),
            context=context,
            board=board,
            metrics=metrics,
            leadership=leadership,
            tools=lambda stop: ConfiguredToolset(target, context.with_cancellation(stop), archive, guard=guard),
            copies=tuple(copies),
            verified_fraction=verified_fraction,
            counter=counter,
            arbiter=arbiter,
            claim_life=leases.claim_ttl if leases else timedelta(0),
            digests=digests,
            read_nodes=read_nodes,
            defragmentation_ports=partial(maintenance_ports, target)
            if target.maintenance.defragment == "when-needed"
            else None,
        )
        return ClusterController(scope, etcd=etcd)

    return {
        cluster.name: make_controller(
            cluster.name, targets[cluster.name], verified_fraction=cluster.verify.fraction if cluster.verify else 0.0
        )
        for cluster in config.clusters
    }


def initial_cluster_state(target: Target, *, now: datetime, reading_interval: timedelta) -> ClusterState:
    name = target.name or ""
    section = target.schedule
    return ClusterState(
        cluster=name,
        store=target.require_store().name,
        stores=tuple(StoreCondition(store.name) for store in target.stores) if target.copies else (),
        monitored_since=now,
        health_interval=target.health.interval,
        health_timeout=target.health.timeout,
        schedule_gap=schedule_interval(target, now=now),
        schedule=section.for_cluster(name) if section is not None else None,
        schedule_jitter=section.jitter if section is not None else timedelta(0),
        objectives=objectives_of(target),
        policy=removal_policy(target),
        mass_deletion_thresholds=mass_deletion_thresholds(target),
        terms=readiness_settings(target, now=now, reading_interval=reading_interval),
    )
