"""The operator process, which schedules the jobs of all clusters and serves the HTTP endpoints.

Each kind of job has its own thread pool, so an unresponsive store, node or cluster does not delay unrelated work. A job
that misses its start time still runs, because it checks the store to determine whether work is due. At shutdown,
uploads are aborted so that no partial result remains in the store.

Probe responses never include secrets. `/healthz` does not depend on etcd or the store, because restarting the operator
would not fix an outage of either. `/storez`, which `helm test` uses, checks whether a snapshot can currently be stored.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from concurrent import futures
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import Event
from typing import TYPE_CHECKING, Any

from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.triggers.date import DateTrigger

from etcd_dr import __version__
from etcd_dr.adapters.context import CancellationSwitch, SystemClock, collect_garbage_regularly, configure_allocator
from etcd_dr.adapters.signatures import SshSignatures
from etcd_dr.concurrency import DaemonThreadPool, start_task
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.model import Config, StatusPageSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.errors import ConfigError, Failure
from etcd_dr.operator.backup_monitoring import ExternalBackupJob
from etcd_dr.operator.controller import ClusterController, initial_cluster_state, make_controllers
from etcd_dr.operator.hints import is_pod_reachable
from etcd_dr.operator.http_server import HttpProbeResponse, HttpServer, build_app
from etcd_dr.operator.key_changes import KeyChanges
from etcd_dr.operator.leadership import leadership_lines, make_leadership
from etcd_dr.operator.logs import library_logs_as_events
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.notifications import make_notification_sender, may_notify
from etcd_dr.operator.requests import RequestController, make_request_dependencies
from etcd_dr.operator.retention import SWEEP_INTERVAL
from etcd_dr.operator.scheduler import CronSlotTrigger, JobScheduler, StaggeredTrigger
from etcd_dr.operator.standby import StatusExchange
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import CHECK_INTERVAL, describe_problem, find_snapshot_problem
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import HintPresenter, Leadership
from etcd_dr.wiring.members import mass_deletion_thresholds
from etcd_dr.wiring.toolset import make_encoder
from etcd_dr.workflows.readiness.settings import drill_schedule

if TYPE_CHECKING:
    from etcd_dr.operator.recoveries import RecoveryController

_VERIFY_JITTER = timedelta(minutes=30)
_LAST_COPY_SECONDS = 5.0
_NODE_CHECK_INTERVAL = timedelta(minutes=5)  # most runs find that no inspection is due
_DEFRAGMENTATION_INTERVAL = timedelta(minutes=1)  # also spaces out the defragmentation of members
_MAX_HEALTH_WORKERS = 16
_MAX_WORKERS = {"catalogues": 4, "tripwires": 4, "nodes": 2, "reading": 1, "upkeep": 1}
_STUCK_AFTER_SECONDS = 300.0
_STORE_CHECK_WORKERS = 8
_STORE_CHECK_WAIT_SECONDS = 20.0
_CHECK_UNFINISHED = Failure("store.unreachable", "the store has not responded yet")
# A running job may schedule its own next run, which a limit of 1 would drop. Redundant instances return immediately.
_MAX_JOB_INSTANCES = 10

PageServerFactory = Callable[[StatusPageSection, StatusBoard, Leadership, Context, HintPresenter], "HttpServer"]


def run_operator(
    config: Config,
    context: Context,
    *,
    open_page: PageServerFactory,
    hints: HintPresenter,
    on_listening: Callable[[OperatorProcess], None],
) -> bool:
    """Run the operator until it is canceled, and return whether all work stopped within the grace period.

    `on_listening` is called after all ports are bound and before any job starts. If the operator receives another
    signing key, all of its components are stopped and created again.
    """
    configure_allocator()  # must run before any thread creates its malloc arena
    stopped = Event()
    with library_logs_as_events(context.events), context.cancellation.on_cancel(stopped.set):
        while True:
            key_changes = KeyChanges(StoreKeys.of(config))
            run = CancellationSwitch()
            with OperatorProcess(config, context.with_cancellation(run), open_page=open_page, hints=hints) as process:
                on_listening(process)
                collect_garbage_regularly()
                process.start()
                has_new_key = key_changes.wait(until=stopped)
                run.cancel("new signing key" if has_new_key else context.cancellation.reason)
                is_clean = process.stop()
            if stopped.is_set() or not is_clean:
                return is_clean


class OperatorProcess:
    """Creates and runs all components of the operator.

    Use it as a context manager so that the stores are closed. Call `start` and `stop` from the same thread.
    """

    def __init__(self, config: Config, context: Context, *, open_page: PageServerFactory, hints: HintPresenter) -> None:
        if not config.clusters:
            raise ConfigError(
                "the configuration does not define any clusters",
                subject="clusters",
                next_step="Add at least one cluster to the configuration file. See `etcd-dr docs configuration`.",
            )
        self._config = config
        self._context = context
        self._stack = ExitStack()
        self._was_ready = False
        self._targets = {target.name or "": target for target in resolve_all(config)}
        for target in self._targets.values():
            # Report an invalid key or a missing program at startup instead of at the first snapshot.
            if target.external_backups is None:
                make_encoder(target.require_recipients(), target.compression, tools=target.tools)
            if target.etcd is not None and target.etcd.skips_tls_verification:
                context.events.emit("members.unchecked", level="warning", cluster=target.name)
        if own_key := SshSignatures(StoreKeys.of(config), context.events).public_key:
            context.events.emit("signing_key.in_use", key=own_key)  # users copy this key to trust.signers
        self.board = StatusBoard(
            initial_cluster_state(target, now=context.clock.now(), reading_interval=config.operator.catalog_interval)
            for target in self._targets.values()
        )
        self.leadership = make_leadership(
            config.kubernetes,
            self._targets,
            context,
            check_schedule=self._check_schedules_now,
            exchange=StatusExchange(self.board, clock=context.clock, refresh=self._refresh_now),
            is_store_usable=lambda cluster: self.controllers[cluster].store_check.is_usable,
        )
        self.metrics = OperatorMetrics(self.board, leadership=self.leadership, clock=context.clock)
        self._scheduler = _make_scheduler(config, context)
        app = build_app(
            registry=self.metrics.registry,
            healthz=self.healthz,
            readyz=self.readyz,
            storez=self.storez,
            pod_template_digest=os.environ.get("POD_TEMPLATE_DIGEST", ""),
        )
        self._http = HttpServer(app, config.operator.listen)
        self.url = self._http.url
        hints = hints.with_pod_check(lambda cluster: is_pod_reachable(self.board.of(cluster), self.leadership.mode))
        self.page = (
            open_page(config.status_page, self.board, self.leadership, context, hints)
            if config.status_page.enabled
            else None
        )
        self._notifications = make_notification_sender(
            config,
            context,
            board=self.board,
            metrics=self.metrics,
            hints=hints,
            may_notify_of=partial(may_notify, self.leadership),
        )
        self.controllers = make_controllers(
            config,
            self._targets,
            context,
            board=self.board,
            metrics=self.metrics,
            leadership=self.leadership,
            stack=self._stack,
        )
        self._store_check_pool = DaemonThreadPool(_STORE_CHECK_WORKERS)
        for name, controller in self.controllers.items():
            controller.store_check.on_repaired = partial(self._resume_after_repair, name)
        self._recordings = [
            controller.recording for controller in self.controllers.values() if controller.recording is not None
        ]
        parts = make_request_dependencies(
            config,
            context,
            controllers=self.controllers,
            board=self.board,
            leadership=self.leadership,
            registry=self.metrics.registry,
        )
        self._requests: list[RequestController | RecoveryController] = [RequestController(parts)] if parts else []
        if parts is not None and parts.section.recoveries:
            # Imported here to save memory, because it loads the kubernetes library and the recovery engine.
            from etcd_dr.operator.recoveries import make_recovery_controller  # noqa: PLC0415

            self._requests.append(make_recovery_controller(parts, self._targets))

    def __enter__(self) -> OperatorProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.leadership.stop(is_clean=False)  # work may still be running if `stop` was not called
        self._http.stop()
        if self.page is not None:
            self.page.stop()
        self._store_check_pool.shutdown(wait=False, cancel_futures=True)
        self._stack.close()

    def start(self) -> None:
        for cluster in self._config.clusters:
            self._add_jobs(self.controllers[cluster.name], cluster)
        self._scheduler.start()
        self.leadership.start()
        for recording in self._recordings:
            recording.start()
        for controller in self.controllers.values():
            controller.copy_loops.start()
        self._notifications.start()
        for requests in self._requests:
            requests.start()
        self._http.start()
        if self.page is not None:
            self.page.start()
        self._context.events.emit(
            "operator.started",
            clusters=len(self.controllers),
            listen=self.url.removeprefix("http://"),
            version=__version__,
        )

    def stop(self) -> bool:
        """Shut down, and return whether all work stopped within the grace period.

        This is safe to call before `start`.
        """
        grace = self._config.operator.shutdown_grace.total_seconds()
        cancellation = self._context.cancellation
        self._context.events.emit("operator.stopping", reason=cancellation.reason, grace_seconds=grace)
        for recording in self._recordings:
            recording.request_stop()
        stopping = start_task(self._stop_work)
        deadline = time.monotonic() + grace
        futures.wait([stopping], timeout=grace)
        deadline = min(deadline, time.monotonic() + _LAST_COPY_SECONDS)
        for controller in self.controllers.values():
            controller.copy_loops.join(deadline=deadline)  # the next leader completes any unfinished copy
        self._notifications.stop()
        self._http.stop()
        is_clean = stopping.done() and stopping.exception() is None
        self.leadership.stop(is_clean=is_clean)  # last, so that no work overlaps with the next leader's
        self._context.events.emit("operator.stopped", level="info" if is_clean else "error", is_clean=is_clean)
        return is_clean

    def healthz(self) -> HttpProbeResponse:
        now = self._context.clock.monotonic()
        stuck = [
            state.cluster
            for state in self.board.all()
            if state.health_check_started_at is not None and now - state.health_check_started_at > _STUCK_AFTER_SECONDS
        ]
        is_running = self._scheduler.is_alive
        lines = [f"scheduler: {'running' if is_running else 'stopped'}"]
        lines += [f"{cluster}: the health check is stuck" for cluster in stuck]
        return HttpProbeResponse(is_running and not stuck, tuple(lines))

    def readyz(self) -> HttpProbeResponse:
        """Return the response to the readiness probe.

        The pod becomes ready once all clusters have been checked, at least one has responded, and all stores are
        usable. This prevents a pod with missing certificates or a misconfigured store from replacing a working pod.
        Later cluster or store failures do not affect readiness, and are reported through health findings and alerts.
        """
        states = self.board.all()
        checks = {cluster: controller.store_check for cluster, controller in self.controllers.items()}
        unusable = {cluster: check for cluster, check in checks.items() if not check.is_usable}
        all_checked = all(state.was_checked for state in states)
        if all_checked and not all(map(_has_local_fault, states)) and not unusable:
            self._was_ready = True
        lines = [f"{state.cluster}: {_describe_check(state)}" for state in states]
        for cluster, check in unusable.items():
            lines += describe_problem(cluster, check.failure or _CHECK_UNFINISHED)
        return HttpProbeResponse(
            self._scheduler.is_alive and self._was_ready, (*lines, *leadership_lines(self.leadership))
        )

    def storez(self) -> HttpProbeResponse:
        try:
            checks = {
                name: controller.store_check.start(self._store_check_pool)
                for name, controller in self.controllers.items()
            }
        except RuntimeError:  # the pool is shut down
            return HttpProbeResponse(ok=False, lines=("the operator is stopping",))
        futures.wait(checks.values(), timeout=_STORE_CHECK_WAIT_SECONDS)
        is_ok = True
        lines = []
        for cluster, check in checks.items():
            state = self.board.of(cluster)
            if check.done() and not check.cancelled():
                failure = check.result() or find_snapshot_problem(state, now=self._context.clock.now())
            else:
                failure = self.controllers[cluster].store_check.failure or _CHECK_UNFINISHED
            if failure is None:
                lines.append(f"{cluster}: store {state.store} is ready for snapshots")
            else:
                is_ok = False
                lines += describe_problem(cluster, failure)
        return HttpProbeResponse(is_ok, tuple(lines))

    def _stop_work(self) -> None:
        try:
            for requests in self._requests:
                requests.stop()
        finally:
            for recording in self._recordings:
                recording.stop()
            for controller in self.controllers.values():
                controller.copy_loops.request_stop()
            self._scheduler.stop()
            self._store_check_pool.shutdown(cancel_futures=True)

    def _add_jobs(self, controller: ClusterController, cluster: ClusterSection) -> None:
        name = cluster.name
        now = SystemClock().now()

        def add_periodic(
            job: str, pool: str, interval: timedelta, work: Callable[[], object], **job_options: Any
        ) -> None:
            job = f"{name}/{job}"
            self._add_job(
                work, StaggeredTrigger(interval, name=job), job=job, pool=pool, next_run_time=now, **job_options
            )

        add_periodic("health", "rounds", cluster.health.interval, controller.check_health)
        add_periodic("catalogue", "catalogues", self._config.operator.catalog_interval, controller.refresh)
        add_periodic("store-check", "rounds", CHECK_INTERVAL / 2, partial(self._check_store_until_usable, name))
        add_periodic("sweep", "reading", SWEEP_INTERVAL, controller.sweep)
        if mass_deletion_thresholds(self._targets[name]) is not None:
            add_periodic("tripwire", "tripwires", cluster.mass_deletion.interval, controller.check_key_count)
        if controller.scope.schedule is not None or controller.recording is not None:
            add_periodic("unscheduled", "snapshots", cluster.health.interval, controller.save_if_changed)
        if controller.read_nodes is not None:
            add_periodic("nodes", "nodes", _NODE_CHECK_INTERVAL, controller.read_nodes)
        if controller.defragment is not None:
            add_periodic("upkeep", "upkeep", _DEFRAGMENTATION_INTERVAL, controller.defragment)
        if cluster.external_backups is not None:
            # The first scan can take longer than the interval.
            add_periodic(
                "watch",
                "watching",
                cluster.external_backups.interval,
                ExternalBackupJob(controller.scope, controller.runs).run,
                max_instances=_MAX_JOB_INSTANCES,
            )
        elif cluster.schedule is not None:
            slots = CronSlotTrigger(cluster.schedule.for_cluster(name))
            check = partial(self._dispatch_check, name)
            self._add_job(check, slots, job=f"{name}/schedule", pool="snapshots", next_run_time=now)
        if cluster.verify is not None and (cluster.external_backups is None or "verify" in cluster.model_fields_set):
            schedule = CronSchedule(cluster.verify.cron, cluster.verify.time_zone, name, jitter=_VERIFY_JITTER)
            self._add_job(controller.reverify, CronSlotTrigger(schedule), job=f"{name}/verification", pool="reading")
        if (drills := drill_schedule(self._targets[name], cluster=name)) is not None:
            self._add_job(
                controller.drill, CronSlotTrigger(drills), job=f"{name}/drill", pool="reading", next_run_time=now
            )

    def _add_job(self, work: Any, trigger: Any, *, job: str, pool: str, **job_options: Any) -> None:
        def unless_stopping() -> None:
            # A thread pool still runs its queued jobs after shutdown.
            if not self._context.cancellation.is_cancelled:
                work()

        self._scheduler.add_job(
            unless_stopping, trigger, id=job, name=job, executor=pool, replace_existing=True, **job_options
        )

    def _check_store_until_usable(self, cluster: str) -> None:
        check = self.controllers[cluster].store_check
        if not check.is_usable:
            check.start(self._store_check_pool)

    def _resume_after_repair(self, cluster: str) -> None:
        self.controllers[cluster].runs.cancel_backoff()
        self._refresh_now(cluster)
        self._check_schedules_now(cluster)

    def _refresh_now(self, cluster: str) -> None:
        work = self.controllers[cluster].refresh
        job = f"{cluster}/catalogue-again"
        self._add_job(work, DateTrigger(timezone=UTC), job=job, pool="catalogues", max_instances=_MAX_JOB_INSTANCES)

    def _check_schedules_now(self, cluster: str) -> None:
        self._schedule_check(cluster, self._context.clock.now())
        if drill_schedule(self._targets[cluster], cluster=cluster) is not None:
            work = self.controllers[cluster].drill
            job = f"{cluster}/drill-again"
            self._add_job(work, DateTrigger(timezone=UTC), job=job, pool="reading", max_instances=_MAX_JOB_INSTANCES)

    def _schedule_check(self, cluster: str, at: datetime) -> None:
        if not self._context.cancellation.is_cancelled:
            work = partial(self._dispatch_check, cluster)
            # Convert the time to the system clock that the scheduler uses, which can be off by several seconds.
            trigger = DateTrigger(SystemClock().now() + (at - self._context.clock.now()), timezone=UTC)
            self._add_job(work, trigger, job=f"{cluster}/again", pool="snapshots", max_instances=_MAX_JOB_INSTANCES)

    def _dispatch_check(self, cluster: str) -> None:
        """Take a cluster's scheduled snapshot if it is due.

        Unreachable clusters are handled in a separate thread pool so that they do not delay other clusters.
        """
        report = self.board.of(cluster).report
        if report is None or not report.is_unreachable:
            self._check_schedule(cluster)
            return
        work = partial(self._check_schedule, cluster)
        self._add_job(
            work, DateTrigger(timezone=UTC), job=f"{cluster}/silent", pool="silent", max_instances=_MAX_JOB_INSTANCES
        )

    def _check_schedule(self, cluster: str) -> None:
        next_check_at = self.controllers[cluster].check_schedule()
        if next_check_at is not None:
            self._schedule_check(cluster, next_check_at)


def _has_local_fault(state: ClusterState) -> bool:
    return state.report is not None and bool(state.report.by_code("access.local_fault"))


def _describe_check(state: ClusterState) -> str:
    if not state.was_checked:
        return "not checked yet"
    return "cannot connect to etcd because of a local error" if _has_local_fault(state) else "checked"


def _make_scheduler(config: Config, context: Context) -> JobScheduler:
    cluster_count = len(config.clusters)
    pool_sizes = dict.fromkeys(("snapshots", "silent", "watching"), config.operator.snapshot_workers)
    for pool, max_workers in _MAX_WORKERS.items():
        pool_sizes[pool] = min(max_workers, cluster_count)
    pool_sizes["rounds"] = min(_MAX_HEALTH_WORKERS, 2 * cluster_count)

    return JobScheduler(
        clock=SystemClock(),
        events=context.events,
        timezone=UTC,
        executors={pool: ThreadPoolExecutor(size) for pool, size in pool_sizes.items()},
        # Always run late jobs. The default misfire_grace_time of one second would drop backups on a busy machine.
        job_defaults={"coalesce": True, "max_instances": 1, "misfire_grace_time": None},
    )
