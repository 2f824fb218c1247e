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
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.config.model import Config
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.errors import ObjectMissing, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.defragmentation import DefragmentationJob
from etcd_dr.operator.drills import raise_if_not_recorded
from etcd_dr.operator.external_backups import ExternalBackupJob
from etcd_dr.operator.mass_deletion import MassDeletionDetector
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import SnapshotRunner, SnapshotRunOrigin
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import StoreCheck
from etcd_dr.operator.upgrade_readiness import UpgradeReadinessJob
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.operator import Leadership, Term
from etcd_dr.wiring import layout_of, open_store, with_external_backups
from etcd_dr.wiring.maintenance import maintenance_ports
from etcd_dr.wiring.members import connect_etcd, key_counter, make_health_monitor, mass_deletion_thresholds
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.wiring.upgrades import inspect_member_nodes
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.external_backups.store import ExternalBackupFiles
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
from etcd_dr.workflows.snapshots.index import rebuild_index
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.slots import SlotArbiter, sweep_claims
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from etcd_dr.workflows.snapshots.verify import verify_snapshot

_NODE_TIMEOUT_SECONDS = 60.0


class ClusterController:
    """Runs the jobs of one cluster. Public methods are thread-safe.

    Errors in scheduled jobs are logged. Errors in on-demand calls are raised to the caller.
    """

    def __init__(
        self, scope: ClusterScope, files: ExternalBackupFiles | None = None, *, etcd: GrpcEtcdConnector | None = None
    ) -> None:
        self._scope = scope
        self._runs = SnapshotRunner(scope)
        self._deletion_detector = MassDeletionDetector(scope, runs=self._runs)
        self._runs.before_retention = self._deletion_detector.check_before_retention
        self.check_schedule = self._runs.check_schedule
        self.store_check = StoreCheck(scope)
        self.check_key_count = self._deletion_detector.check
        self.defragment = DefragmentationJob(scope).run if scope.defragmentation_ports is not None else None
        self.scan_external_backups = ExternalBackupJob(scope, files, self._runs).run
        self._upgrade_readiness = UpgradeReadinessJob(scope)
        self.read_nodes = self._upgrade_readiness.read_nodes if scope.read_nodes is not None else None
        self.recording = ChangeRecording(scope, self._runs, connector=etcd, feeds=etcd) if etcd is not None else None

    def check_health(self) -> None:
        scope = self._scope
        scope.update(health_check_started_at=scope.context.clock.monotonic())
        with scope.job("health"):
            try:
                report = scope.watch.run_round(scope.snapshot_facts())
            except BaseException:
                scope.update(health_check_started_at=None)  # a failed check must not be reported as stuck
                raise
            scope.update(report=report, health_check_started_at=None, is_catching_up=scope.is_catching_up())
            self._upgrade_readiness.evaluate()

    def refresh(self) -> None:
        with self._scope.job("catalogue"):
            self._scope.read_catalog()
            self._runs.update_next_run()

    def save_now(self, term: Term, occasion: SnapshotRunOrigin, *, pin_reason: str | None = None) -> Snapshot:
        scope = self._scope
        snapshot = self._runs.take_on_demand(term, occasion)
        if pin_reason is not None:
            pin = Pin(at=scope.now(), by=occasion.by, reason=pin_reason)
            try:
                pin_snapshot(scope.archive, snapshot.id, pin)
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
        outcome = self._runs.drill_on_demand(term, occasion, selector=selector)
        self.refresh()
        return outcome

    def find_by_label(self, key: str, value: str) -> Snapshot | None:
        # Include unsigned snapshots, because this operator may have no signing key.
        snapshots = self._scope.read_catalog().all_snapshots
        return next((snapshot for snapshot in reversed(snapshots) if snapshot.summary.labels.get(key) == value), None)

    def reverify(self) -> None:
        scope = self._scope
        with scope.term() as term:
            if term is None:
                return
            with scope.job("verification"):
                stored = scope.read_catalog().snapshots
                for snapshot in choose_for_reverification(stored, fraction=scope.verified_fraction, now=scope.now()):
                    self._verify(snapshot, term)
                rebuild_index(scope.archive)
                scope.read_catalog()

    def drill(self) -> None:
        schedule = drill_schedule(self._scope.target, cluster=self._scope.cluster)
        if schedule is None:
            return
        with self._scope.term() as term:
            if term is None:
                return
            with self._scope.job("drill"):
                self._runs.drill_if_due(schedule, term)

    def sweep(self) -> None:
        scope = self._scope
        with scope.term() as term:
            if term is None:
                return
            # Read the catalog first. Otherwise, the sweep's listing would delay that read and the readiness probe.
            if not scope.state.store_read_attempted:
                self.refresh()
            with scope.job("sweep"), scope.deletion_lock:
                swept = sweep_uploads(scope.archive, grace=scope.target.upload_grace)
                sweep_claims(scope.archive)
                if swept.failure is not None:
                    raise swept.failure

    def _verify(self, snapshot: Snapshot, term: Term) -> None:
        scope = self._scope
        ports = scope.tools(term.cancellation)
        level = VerificationLevel.INTACT if ports.decoder.has_identities else VerificationLevel.STORED
        with scope.deletion_lock:
            try:
                scope.store.head(scope.layout.manifest(snapshot.id))
            except ObjectMissing:
                return  # the snapshot was deleted after it was selected, which is not damage
            outcome = verify_snapshot(snapshot, up_to=level, dependencies=ports)
        scope.count("verification", result="damaged" if outcome.is_damaged else "sound")
        raise_if_not_recorded(outcome)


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
    """Create a controller for each cluster. Each store is opened once and is closed when `stack` exits."""
    guard = MemberGuard()
    stores: dict[str, ObjectStore] = {}
    leases = config.kubernetes.leases if config.kubernetes else None

    def make_controller(name: str, target: Target, *, verified_fraction: float) -> ClusterController:
        section = target.require_store()
        if section.name not in stores:
            stores[section.name] = stack.enter_context(closing(open_store(section, context, config.trust)))
        store = stores[section.name]
        arbiter = None
        counter = None
        files = None
        digests = None
        etcd = None
        if target.watch is not None:
            external_store = with_external_backups(store, target, context)
            store = external_store
            files = external_store.files
            stack.callback(files.close)
        archive = Archive(store, layout_of(section, name), context)
        if leases and leases.enabled:
            arbiter = SlotArbiter(archive, now=steady_seconds)
        if mass_deletion_thresholds(target) is not None:
            counter = key_counter(target, context)
        if target.changes.enabled:
            digests = ChangeDigests(target.scratch_dir, late_after=recording_settings(target).late_after)
            etcd = connect_etcd(target.require_etcd(), context)

        # Inspecting PVCs requires utility pods, which the operator creates only for a recovery.
        read_nodes = None
        if (target.control_plane is not None and target.control_plane.pods is None) or target.talos is not None:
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
            verified_fraction=verified_fraction,
            counter=counter,
            arbiter=arbiter,
            claim_life=leases.claim_life if leases else timedelta(0),
            digests=digests,
            read_nodes=read_nodes,
            defragmentation_ports=partial(maintenance_ports, target)
            if target.upkeep.defragment == "when-needed"
            else None,
        )
        return ClusterController(scope, files, etcd=etcd)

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
        schedule_gap=schedule_interval(target, now=now),
        schedule_jitter=section.jitter if section is not None else timedelta(0),
        objectives=objectives_of(target),
        policy=removal_policy(target),
        tripwire=mass_deletion_thresholds(target),
        terms=readiness_settings(target, now=now, reading_interval=reading_interval),
    )
