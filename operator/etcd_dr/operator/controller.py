"""What the operator does for one cluster: one method for each kind of job.

- Health and the catalogue are read by every replica. What writes to the store or loads a member is done only where this
  process leads the cluster (ports/operator.py), and otherwise skipped silently.
- Verification holds `deleting` for one snapshot at a time, and so does everything that deletes: no snapshot disappears
  while it is read. Retention does not wait for it, but comes later: it never delays a new snapshot.
- A failure is a value on the board, a counter and an event; it never ends the process and never stops another job.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from threading import Lock

from etcd_dr.adapters.context import steady_seconds
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.config import Config, Target
from etcd_dr.config.cluster import WatchSection
from etcd_dr.domain.health.findings.rule import ClusterRound
from etcd_dr.domain.health.upgrade_survey import SurveyedMember
from etcd_dr.domain.members.cluster_view import ListedMember
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.domain.snapshots.schedule import choose_for_reverification
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.upgrades.report import UpgradeReport, survey_next_minor
from etcd_dr.errors import Cancelled, EtcdDrError, FileUnreadable, ObjectMissing, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.jobs import held, log_failure
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import TAKEN_BY, Occasion, SnapshotRuns, need_recorded
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import StoreCheck
from etcd_dr.operator.tripwire import TripwireRuns
from etcd_dr.operator.upkeep import UpkeepRuns
from etcd_dr.ports.context import Context, raise_if_cancelled
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.operator import Leadership, Term
from etcd_dr.wiring import layout_of, open_store, with_watched_files
from etcd_dr.wiring.members import connect_etcd, health_watch, key_counter, look_at_nodes, tripwire_terms
from etcd_dr.wiring.toolset import ConfiguredToolset, watch_order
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
from etcd_dr.workflows.snapshots.retention import sweep_uploads
from etcd_dr.workflows.snapshots.slots import SlotArbiter, sweep_claims
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from etcd_dr.workflows.upgrades.survey import from_outside, of_row
from etcd_dr.workflows.watched.look import WatchOrder, watch_files
from etcd_dr.workflows.watched.store import WatchedFiles

_FILES_AT_ONCE = 5
_NODES_SECONDS = 60.0
_READ_EVERY = timedelta(hours=6)
_REST_AFTER_READING = timedelta(hours=1)  # a member that is started again and again is no reason to read all the time
_NOT_YET = "the member's node has not been inspected yet"
_NOT_TOLD = "the inspection of the member's node returned no result"
_STARTED_SINCE = "the member was restarted after its node was inspected"


class ClusterController:
    """The jobs of one cluster; every public method may be called from any thread and raises nothing."""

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
        """Make one health round."""
        scope = self._scope
        scope.update(round_begun_at=scope.context.clock.monotonic())
        with scope.job("health"):
            try:
                report = scope.watch.round(scope.snapshot_facts())
            except BaseException:
                scope.update(round_begun_at=None)  # it failed, and does not hang
                raise
            scope.update(report=report, round_begun_at=None, is_catching_up=scope.is_catching_up())
            self._outlook.judge()

    def refresh(self) -> None:
        """Read the catalogue anew."""
        with self._scope.job("catalogue"):
            self._scope.read_catalogue()
            self._runs.update_next_run()

    def save_now(self, term: Term, occasion: Occasion, *, pin_reason: str | None = None) -> Snapshot:
        """Take a snapshot on request, and pin it where a reason is given. Unlike the jobs, raises EtcdDrError."""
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
        """Drill on request; see SnapshotRuns.drill_on_demand. Unlike the jobs, raises EtcdDrError."""
        outcome = self._runs.drill_on_demand(term, occasion, selector=selector)
        self.refresh()
        return outcome

    def find_labelled(self, key: str, value: str) -> Snapshot | None:
        """Return the newest snapshot of the store whose manifest has the label. Raises StoreError."""
        found = self._scope.read_catalogue().everything  # without a key, what we take is not signed
        return next((each for each in reversed(found) if each.summary.labels.get(key) == value), None)

    def reverify(self) -> None:
        """Verify a share of the stored snapshots again, oldest proof first, and read the records of all."""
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
        """Rehearse the recovery of the newest proven snapshot, if a drill is due."""
        schedule = drill_schedule(self._scope.target, cluster=self._scope.cluster)
        if schedule is None:
            return
        with self._scope.term() as term:
            if term is None:
                return
            with self._scope.job("drill"):
                self._runs.drill_if_due(schedule, term)

    def sweep(self) -> None:
        """Remove what interrupted runs left behind, once it is older than the grace period."""
        scope = self._scope
        with scope.term() as term:
            if term is None:
                return
            if not scope.state.store_was_asked:  # its listing would hold up the first reading, and with it readiness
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
                return  # removed since it was chosen, which is no damage
            outcome = verify_snapshot(snapshot, up_to=level, ports=ports)
        scope.count("verification", result="damaged" if outcome.is_damaged else "sound")
        need_recorded(outcome)


class WatchRuns:
    """Reads the backups of another tool; `files` None: this cluster's snapshots are our own.

    Many are read in several rounds, the newest first, and each round ends with a reading of the catalogue: what is known is shown
    and judged while older files are still being read.
    """

    def __init__(self, scope: ClusterScope, files: WatchedFiles | None, runs: SnapshotRuns) -> None:
        self._scope = scope
        self._runs = runs
        self._files = files
        self._looking = Lock()

    def look(self) -> None:
        """Read what is new, in as many rounds as it takes; a look that comes meanwhile does nothing."""
        with held(self._looking) as is_free:
            if is_free:
                self._look()

    def _look(self) -> None:
        scope = self._scope
        files = self._files
        section = self._scope.target.watch
        if files is None or section is None:
            return
        has_news = False
        with scope.term() as term:
            if term is None:
                return
            with scope.job("watch"):
                is_behind = True
                while is_behind:
                    raise_if_cancelled(term.cancellation)
                    order = self._order(section)
                    outcome = watch_files(order, files, ports=scope.tools(term.cancellation))
                    is_behind = outcome.is_behind
                    scope.read_catalogue()
                    has_news = has_news or outcome.read > 0
            schedule = drill_schedule(scope.target, cluster=scope.cluster)
            if has_news and schedule is not None:
                with scope.job("drill"):  # the first one waits for the first file, and not for its own next slot
                    self._runs.drill_if_due(schedule, term)

    def _order(self, section: WatchSection) -> WatchOrder:
        """Return what is asked for. A token that cannot be read is said, and keeps no backup from being looked at."""
        scope = self._scope
        order_of = partial(watch_order, taken_by=TAKEN_BY, newest=section.newest, at_once=_FILES_AT_ONCE)
        try:
            return order_of(scope.target)
        except FileUnreadable as error:
            log_failure(scope.context.events, "watch.token_unread", error, level="warning", **scope.labels)
            return order_of(scope.target.replace(watch=section.model_copy(update={"token_file": None})))


class OutlookRuns:
    """Works out the outlook on the next minor version, after each health round, from what is known by then; safe from any thread.

    Where the configuration has a way to the nodes, they are read in a job of its own: every six hours, and once a member was
    started, because a start may change all that its node told. Nodes that cannot be read are no error here: a pod often has the
    configuration and not the keys.
    """

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._nodes = NodesRead(why_not=_NOT_YET if scope.read_nodes is not None else "")

    def judge(self) -> None:
        """Work the outlook out from the last health round, the newest snapshot, and what the nodes told."""
        scope = self._scope
        nodes = self._nodes
        seen = self._scope.watch.last_round
        if seen is None:
            return
        catalogue = scope.state.catalogue
        survey = survey_next_minor(
            seen,
            [_surveyed(row, nodes) for row in seen.view.listed],
            newest=catalogue.newest.manifest if catalogue is not None and catalogue.newest is not None else None,
            nodes_read_at=nodes.at,
        )
        scope.update(outlook=UpgradeReport.outlook(survey, cluster=scope.cluster) if survey is not None else None)

    def read_nodes(self) -> None:
        """Read all nodes, if that is due, and judge anew."""
        scope = self._scope
        seen = self._scope.watch.last_round
        if scope.read_nodes is None or seen is None or not seen.view.listed or not self._is_due(seen):
            return
        with scope.job("nodes"):
            at = scope.now()
            try:
                self._nodes = NodesRead(at, scope.read_nodes(seen), _NOT_TOLD)
            except Cancelled:
                raise
            except EtcdDrError as error:
                self._nodes = NodesRead(at, why_not=error.message)
                log_failure(scope.context.events, "nodes.unread", error, level="warning", **scope.labels)
            self.judge()

    def _is_due(self, seen: ClusterRound) -> bool:
        read_at = self._nodes.at
        if read_at is None or not timedelta(0) <= (since := self._scope.now() - read_at) < _READ_EVERY:
            return True
        return since >= _REST_AFTER_READING and any(_was_started(row, since=read_at) for row in seen.view.listed)


@dataclass(frozen=True, slots=True)
class NodesRead:
    """What all nodes told at one time. `why_not` is said of a member whose node did not; empty: no way to it is known."""

    at: datetime | None = None
    by_member: Mapping[int, SurveyedMember] = field(default_factory=dict)
    why_not: str = ""


def _surveyed(row: ListedMember, nodes: NodesRead) -> SurveyedMember:
    """Return what is known of a member, with its node where that still holds."""
    node = nodes.by_member.get(row.member.id)
    if node is not None and nodes.at is not None and _was_started(row, since=nodes.at):
        return from_outside(row, _STARTED_SINCE)
    return of_row(row, node) if node is not None else from_outside(row, nodes.why_not)


def _was_started(row: ListedMember, *, since: datetime) -> bool:
    metrics = row.seen.http.metrics.value if row.seen is not None else None
    started_at = metrics.process_started_at if metrics is not None else None
    return started_at is not None and started_at > since.timestamp()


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
    """Return the controllers by cluster; each store is opened once, and closed with `stack`."""
    guard = MemberGuard()
    stores: dict[str, ObjectStore] = {}
    leases = config.kubernetes.leases if config.kubernetes else None

    def make(name: str, target: Target, *, verified_fraction: float) -> ClusterController:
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
            watched = with_watched_files(store, target, context)
            store = watched
            files = watched.files
            stack.callback(files.close)
        archive = Archive(store, layout_of(section, name), context)
        if leases and leases.enabled:
            arbiter = SlotArbiter(archive, now=steady_seconds)
        if tripwire_terms(target) is not None:
            counter = key_counter(target, context)
        if target.changes.enabled:
            digests = ChangeDigests(target.scratch_dir, late_after=recording_terms(target).late_after)
            etcd = connect_etcd(target.need_etcd(), context)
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
            read_nodes=partial(look_at_nodes, target, context, deadline=_NODES_SECONDS)
            # Claims are looked at through keeper pods, which the operator makes for a recovery only.
            if (target.control_plane is not None and target.control_plane.pods is None) or target.talos is not None
            else None,
            upkeep_ports=partial(upkeep_ports, target) if target.upkeep.defragment == "when-needed" else None,
        )
        return ClusterController(scope, files, etcd=etcd)

    return {
        cluster.name: make(
            cluster.name, targets[cluster.name], verified_fraction=cluster.verify.fraction if cluster.verify else 0.0
        )
        for cluster in config.clusters
    }


def first_state(target: Target, *, now: datetime, reading_interval: timedelta) -> ClusterState:
    """Return what is known of a cluster from its configuration alone."""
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
