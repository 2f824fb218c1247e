"""The controller that provides the operator's jobs for one cluster.

- Every replica checks health and reads the catalog. Jobs that write to the store or put load on a member run only on
  the leader (see ports/operator.py).
- Verification takes the deletion lock for each snapshot, so that the snapshot cannot be deleted while it is read.
  Retention is postponed if the lock is busy, so it never delays a new snapshot.
- A job failure is published on the status board, counted and logged. It never stops the process or another job.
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
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ObjectMissing, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.drills import need_recorded
from etcd_dr.operator.external_backups import WatchRuns
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import Occasion, SnapshotRuns
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import StoreCheck
from etcd_dr.operator.tripwire import TripwireRuns
from etcd_dr.operator.upgrade_readiness import OutlookRuns
from etcd_dr.operator.upkeep import UpkeepRuns
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.operator import Leadership, Term
from etcd_dr.wiring import layout_of, open_store, with_watched_files
from etcd_dr.wiring.members import connect_etcd, health_watch, key_counter, tripwire_terms
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.wiring.upgrades import look_at_nodes
from etcd_dr.wiring.upkeep import upkeep_ports
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.readiness.terms import (
    drill_schedule,
    objectives_of,
    readiness_terms,
    recording_terms,
    removal_policy,
    schedule_interval,
)
from etcd_dr.workflows.snapshots.attempt import MemberGuard
from etcd_dr.workflows.snapshots.drill import DrillOutcome
from etcd_dr.workflows.snapshots.index import renew_index
from etcd_dr.workflows.snapshots.removal import pin_snapshot
from etcd_dr.workflows.snapshots.slots import SlotArbiter, sweep_claims
from etcd_dr.workflows.snapshots.sweep import sweep_uploads
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from etcd_dr.workflows.watched.store import WatchedFiles

_NODES_SECONDS = 60.0


class ClusterController:
    """The jobs of one cluster.

    Public methods are thread-safe. Scheduled jobs log their errors instead of raising them.
    """

    def __init__(
        self, scope: ClusterScope, files: WatchedFiles | None = None, *, etcd: GrpcEtcdConnector | None = None
    ) -> None:
        self._scope = scope
        self._runs = SnapshotRuns(scope)
        self._tripwire = TripwireRuns(scope, runs=self._runs)
        self._runs.before_retention = self._tripwire.look_before_retention
        self.look_at_schedule = self._runs.look_at_schedule
        self.store_check = StoreCheck(scope)
        self.watch_keys = self._tripwire.look
        self.defragment = UpkeepRuns(scope).look if scope.upkeep_ports is not None else None
        self.watch_files = WatchRuns(scope, files, self._runs).look
        self._outlook = OutlookRuns(scope)
        self.read_nodes = self._outlook.read_nodes if scope.read_nodes is not None else None
        self.recording = ChangeRecording(scope, self._runs, connector=etcd, feeds=etcd) if etcd is not None else None

    def check_health(self) -> None:
        """Run a health check and publish the report."""
        scope = self._scope
        scope.update(round_begun_at=scope.context.clock.monotonic())
        with scope.job("health"):
            try:
                report = scope.watch.round(scope.snapshot_facts())
            except BaseException:
                scope.update(round_begun_at=None)  # a failed check must not be reported as stuck
                raise
            scope.update(report=report, round_begun_at=None, is_catching_up=scope.is_catching_up())
            self._outlook.judge()

    def refresh(self) -> None:
        """Reload the catalog from the store."""
        with self._scope.job("catalogue"):
            self._scope.read_catalogue()
            self._runs.update_next_run()

    def save_now(self, term: Term, occasion: Occasion, *, pin_reason: str | None = None) -> Snapshot:
        """Take an on-demand snapshot, and pin it if `pin_reason` is given. Raises EtcdDrError on failure."""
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

    def drill_now(self, term: Term, occasion: Occasion, *, selector: str) -> DrillOutcome:
        """Run an on-demand drill (see `SnapshotRunner.drill_on_demand`). Raises EtcdDrError on failure."""
        outcome = self._runs.drill_on_demand(term, occasion, selector=selector)
        self.refresh()
        return outcome

    def find_labelled(self, key: str, value: str) -> Snapshot | None:
        """Return the latest snapshot with the given label, or None. Raises StoreError if the store cannot be read."""
        # Include unsigned snapshots, because this operator may have no signing key.
        snapshots = self._scope.read_catalogue().everything
        return next((snapshot for snapshot in reversed(snapshots) if snapshot.summary.labels.get(key) == value), None)

    def reverify(self) -> None:
        """Verify a fraction of the stored snapshots, least recently verified first, and rebuild the catalog index."""
        scope = self._scope
        with scope.term() as term:
            if term is None:
                return
            with scope.job("verification"):
                stored = scope.read_catalogue().snapshots
                for snapshot in choose_for_reverification(stored, fraction=scope.verified_fraction, now=scope.now()):
                    self._verify(snapshot, term)
                renew_index(scope.archive)
                scope.read_catalogue()

    def drill(self) -> None:
        """Run a restore drill if one is due."""
        schedule = drill_schedule(self._scope.target, cluster=self._scope.cluster)
        if schedule is None:
            return
        with self._scope.term() as term:
            if term is None:
                return
            with self._scope.job("drill"):
                self._runs.drill_if_due(schedule, term)

    def sweep(self) -> None:
        """Delete old slot claims and any incomplete uploads that are older than the grace period."""
        scope = self._scope
        with scope.term() as term:
            if term is None:
                return
            # Read the catalog first. Otherwise, the sweep's listing would delay that read and the readiness probe.
            if not scope.state.store_was_asked:
                self.refresh()
            with scope.job("sweep"), scope.deleting:
                swept = sweep_uploads(scope.archive, grace=scope.target.upload_grace)
                sweep_claims(scope.archive)
                if swept.failure is not None:
                    raise swept.failure

    def _verify(self, snapshot: Snapshot, term: Term) -> None:
        scope = self._scope
        ports = scope.tools(term.cancellation)
        level = ProofLevel.INTACT if ports.decoder.has_identities else ProofLevel.STORED
        with scope.deleting:
            try:
                scope.store.head(scope.layout.manifest(snapshot.id))
            except ObjectMissing:
                return  # the snapshot was deleted after it was selected, which is not damage
            outcome = verify_snapshot(snapshot, up_to=level, ports=ports)
        scope.count("verification", result="damaged" if outcome.is_damaged else "sound")
        need_recorded(outcome)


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
        section = target.need_store()
        if section.name not in stores:
            stores[section.name] = stack.enter_context(closing(open_store(section, context, config.trust)))
        store = stores[section.name]
        arbiter = None
        counter = None
        files = None
        digests = None
        etcd = None
        if target.watch is not None:
            external_store = with_watched_files(store, target, context)
            store = external_store
            files = external_store.files
            stack.callback(files.close)
        archive = Archive(store, layout_of(section, name), context)
        if leases and leases.enabled:
            arbiter = SlotArbiter(archive, now=steady_seconds)
        if tripwire_terms(target) is not None:
            counter = key_counter(target, context)
        if target.changes.enabled:
            digests = ChangeDigests(target.scratch_dir, late_after=recording_terms(target).late_after)
            etcd = connect_etcd(target.need_etcd(), context)

        # Inspecting PVCs requires utility pods, which the operator creates only for a recovery.
        read_nodes = None
        if (target.control_plane is not None and target.control_plane.pods is None) or target.talos is not None:
            read_nodes = partial(look_at_nodes, target, context, deadline=_NODES_SECONDS)

        scope = ClusterScope(
            target=target,
            archive=archive,
            watch=health_watch(target, context, cluster=name),
            context=context,
            board=board,
            metrics=metrics,
            leadership=leadership,
            tools=lambda stop: ConfiguredToolset(target, context.stopped_by(stop), archive, guard=guard),
            verified_fraction=verified_fraction,
            counter=counter,
            arbiter=arbiter,
            claim_life=leases.claim_life if leases else timedelta(0),
            digests=digests,
            read_nodes=read_nodes,
            upkeep_ports=partial(upkeep_ports, target) if target.upkeep.defragment == "when-needed" else None,
        )
        return ClusterController(scope, files, etcd=etcd)

    return {
        cluster.name: make_controller(
            cluster.name, targets[cluster.name], verified_fraction=cluster.verify.fraction if cluster.verify else 0.0
        )
        for cluster in config.clusters
    }


def first_state(target: Target, *, now: datetime, reading_interval: timedelta) -> ClusterState:
    """Build a cluster's initial state from its configuration."""
    name = target.name or ""
    section = target.schedule
    return ClusterState(
        cluster=name,
        store=target.need_store().name,
        schedule_gap=schedule_interval(target, now=now),
        schedule_jitter=section.jitter if section is not None else timedelta(0),
        objectives=objectives_of(target),
        policy=removal_policy(target),
        tripwire=tripwire_terms(target),
        terms=readiness_terms(target, now=now, reading_interval=reading_interval),
    )
