"""The operator process: controllers for all clusters, a scheduler that calls them, and what it serves over HTTP.

- A pool for each kind of work, so that nothing waits for something of another kind: health rounds, readings of the
  catalogue (a store may hang), counts of keys (which end in a snapshot when they trip), snapshots on schedule, those of
  clusters that did not answer lately, nodes (which may hang, too), and slow reading (verification, sweeps). What comes
  periodically comes at another moment for each cluster.
- Jobs are coalesced and never run twice at once; a late job still runs, because the store decides whether it is due.
- Running work is cancelled between chunks: uploads are aborted, nothing half-made stays visible.
- `/healthz` says whether this process works: its scheduler runs and its rounds come to an end. It does not depend on
  etcd or the store: restarting the operator mends neither.
- `/readyz` says whether it protects: configuration loaded, scheduler started, every cluster looked at once, and
  every store usable (store_check.py).
- `/storez` reports whether a snapshot can be stored now. It checks the stores, and `helm test` relies on it.
- No response contains secrets.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from concurrent import futures
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

import uvicorn
from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.triggers.date import DateTrigger
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from etcd_dr import __version__
from etcd_dr.adapters.context import SystemClock, steady_allocator
from etcd_dr.config import Config, resolve_all
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.model import PageSection
from etcd_dr.domain.snapshots.schedule import CronSchedule
from etcd_dr.errors import ConfigError, Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.controller import ClusterController, first_state, make_controllers
from etcd_dr.operator.jobs import CronSlotTrigger, JobScheduler, SteadyTrigger, library_logs_as_events
from etcd_dr.operator.leadership import leadership_lines, make_leadership
from etcd_dr.operator.metrics import OperatorMetrics
from etcd_dr.operator.notifications import make_notification_sender, may_notify
from etcd_dr.operator.requests import RequestController, make_request_parts
from etcd_dr.operator.standby import StatusExchange
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.operator.store_check import CHECK_INTERVAL, describe_problem, find_snapshot_problem
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Leadership
from etcd_dr.wiring import make_signatures
from etcd_dr.wiring.members import tripwire_terms
from etcd_dr.wiring.toolset import make_encoder
from etcd_dr.workflows.readiness.terms import drill_schedule

if TYPE_CHECKING:
    from etcd_dr.operator.recoveries import RecoveryController

_VERIFY_JITTER = timedelta(minutes=30)
_SWEEP_EVERY = timedelta(hours=6)
_NODES_EVERY = timedelta(minutes=5)  # whether they are due to be read; most often they are not
_UPKEEP_EVERY = timedelta(minutes=1)  # and so between two members
_MOST_ROUND_WORKERS = 16
_MOST_WORKERS = {"catalogues": 4, "tripwires": 4, "nodes": 2, "reading": 1, "upkeep": 1}
_STUCK_AFTER_SECONDS = 300.0
_STORE_CHECK_WORKERS = 8
_STORE_CHECK_WAIT_SECONDS = 20.0
_CHECK_UNFINISHED = Failure("store.unreachable", "the store has not responded yet")
_LOOKS_AT_ONCE = 10  # all but one end at once; were there one only, a look that asks for the next would lose it

OpenPage = Callable[[PageSection, StatusBoard, Leadership, Context], "HttpServer"]
"""Opens the status page, which this process serves beside its own endpoints."""


@dataclass(frozen=True, slots=True)
class HealthAnswer:
    """A health answer: whether it is good, and one line for each thing that was looked at."""

    ok: bool
    lines: tuple[str, ...]


def build_app(
    *,
    registry: CollectorRegistry,
    healthz: Callable[[], HealthAnswer],
    readyz: Callable[[], HealthAnswer],
    storez: Callable[[], HealthAnswer],
    pod_template_digest: str = "",
) -> Any:
    """Return the ASGI application. `helm test` recognizes the pods of its own revision by `pod_template_digest`."""
    headers = {"Pod-Template-Digest": pod_template_digest} if pod_template_digest else {}

    def metrics(request: Request) -> Response:
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        return Response(encode(registry), media_type=content_type)

    def respond(answer: HealthAnswer) -> Response:
        return PlainTextResponse("\n".join(answer.lines) + "\n", status_code=200 if answer.ok else 503, headers=headers)

    async def check_stores(_: Request) -> Response:
        # A store can hang. Wait outside Starlette's thread pool, which the liveness probe needs.
        return respond(await asyncio.to_thread(storez))

    routes = [
        Route("/metrics", metrics),
        Route("/healthz", lambda _: respond(healthz())),
        Route("/readyz", lambda _: respond(readyz())),
        Route("/storez", check_stores),
    ]
    return Starlette(routes=routes)


def bind(listen: str, *, setting: str = "operator.listen") -> socket.socket:
    """Return a listening socket for `host:port` (port 0: any free one). Raises ConfigError; the caller closes it.

    `[::]` is IPv4 as well, and IPv4 alone on a machine without IPv6: so one setting fits every cluster.
    """
    host, _, port = listen.rpartition(":")
    host, is_everywhere = host.strip("[]"), host == "[::]"
    try:
        if is_everywhere and not socket.has_dualstack_ipv6():
            host = "0.0.0.0"  # noqa: S104 - what was asked for
        return socket.create_server(
            (host, int(port)),
            family=socket.AF_INET6 if ":" in host else socket.AF_INET,
            dualstack_ipv6=is_everywhere and ":" in host,
        )
    except (OSError, ValueError, OverflowError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        next_step = f"Set {setting} to another address of this machine, such as 127.0.0.1:9479."
        if getattr(error, "errno", None) == errno.EADDRINUSE:
            next_step = hint(
                next_step, "To find the process that uses the port, run:", ShellCommand(f"ss -ltnp 'sport = :{port}'")
            )
        raise ConfigError(
            f"cannot listen on this address: {reason}", subject=f"{setting} {listen}", next_step=next_step
        ) from error


class HttpServer:
    """Serves an application in a thread of its own, so that a busy job never delays a probe. `path` is where it begins.

    Raises ConfigError where the address, which `setting` has, cannot be listened on.
    """

    def __init__(self, app: Any, listen: str, *, setting: str = "operator.listen", path: str = "") -> None:
        self._listener = bind(listen, setting=setting)
        self.port = int(self._listener.getsockname()[1])
        self.url = f"http://{listen.rpartition(':')[0]}:{self.port}{path}"
        settings = uvicorn.Config(
            app,
            log_config=None,
            access_log=False,
            lifespan="off",
            timeout_graceful_shutdown=2,
            proxy_headers=False,  # a peer must not choose the address that it is known by
            server_header=False,
        )
        self._server = uvicorn.Server(settings)
        self._thread = Thread(target=self._server.run, kwargs={"sockets": [self._listener]}, name="http", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop serving and wait for the thread, at most five seconds. Safe to call twice."""
        self._server.should_exit = True
        if self._thread.is_alive():
            self._thread.join(timeout=5)
        self._listener.close()


def run_operator(
    config: Config, context: Context, *, open_page: OpenPage, introduce: Callable[[OperatorProcess], None]
) -> bool:
    """Run until `context.cancellation` asks to stop. Returns False when work did not end within the grace.

    `introduce` is called once all addresses are taken, before any work begins and is logged.
    Raises ConfigError for what cannot ever work: no clusters, unusable recipients, an address that is taken.
    """
    steady_allocator()  # before there are threads, whose arenas would stay as they were made
    stopped = Event()
    with (
        library_logs_as_events(context.events),
        context.cancellation.on_cancel(stopped.set),
        OperatorProcess(config, context, open_page=open_page) as process,
    ):
        introduce(process)
        process.start()
        stopped.wait()
        return process.stop()


class OperatorProcess:
    """All parts of the process; a context that closes the stores. `start` and `stop` belong to one thread."""

    def __init__(self, config: Config, context: Context, *, open_page: OpenPage) -> None:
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
            # A wrong key, or a program that it lacks, is reported now, not tonight.
            if target.watch is None:
                make_encoder(target.need_recipients(), target.compression, tools=target.tools)
            if target.etcd is not None and target.etcd.trusts_anyone:
                context.events.emit("members.unchecked", level="warning", cluster=target.name)
        if own_key := make_signatures(config.trust, context.events).own_key:
            context.events.emit("signing_key.in_use", key=own_key)  # for trust.signers, wherever snapshots are restored
        self.board = StatusBoard(
            first_state(target, now=context.clock.now(), reading_interval=config.operator.catalogue_interval)
            for target in self._targets.values()
        )
        self.leadership = make_leadership(
            config.kubernetes,
            self._targets,
            context,
            look=self._look_now,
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
        self.page = open_page(config.page, self.board, self.leadership, context) if config.page.enabled else None
        self._notifications = make_notification_sender(
            config, context, board=self.board, metrics=self.metrics, may_notify_of=partial(may_notify, self.leadership)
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
        self._store_check_pool = futures.ThreadPoolExecutor(_STORE_CHECK_WORKERS, thread_name_prefix="store-check")
        for name, controller in self.controllers.items():
            controller.store_check.on_repaired = partial(self._resume_after_repair, name)
        self._recordings = [each.recording for each in self.controllers.values() if each.recording is not None]
        parts = make_request_parts(
            config,
            context,
            controllers=self.controllers,
            board=self.board,
            leadership=self.leadership,
            registry=self.metrics.registry,
        )
        self._requests: list[RequestController | RecoveryController] = [RequestController(parts)] if parts else []
        if parts is not None and parts.section.recoveries:
            from etcd_dr.operator.recoveries import make_recovery_controller  # noqa: PLC0415 - memory that others save

            self._requests.append(make_recovery_controller(parts, self._targets))

    def __enter__(self) -> OperatorProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.leadership.stop(is_clean=False)  # where no stop came before: nothing is known of what still runs
        self._http.stop()
        if self.page is not None:
            self.page.stop()
        self._store_check_pool.shutdown(wait=False, cancel_futures=True)
        self._stack.close()

    def start(self) -> None:
        """Start the jobs, each with a first look at once, and the HTTP endpoints."""
        for cluster in self._config.clusters:
            self._add_jobs(self.controllers[cluster.name], cluster)
        self._scheduler.start()
        self.leadership.start()
        for recording in self._recordings:
            recording.start()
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
        """Let running work end within the grace, and say whether it did. Safe when nothing was started."""
        grace = self._config.operator.shutdown_grace.total_seconds()
        cancellation = self._context.cancellation
        self._context.events.emit("operator.stopping", reason=cancellation.reason, grace_seconds=grace)
        for recording in self._recordings:
            recording.ask_to_stop()
        ended = Event()
        waiter = Thread(target=self._end_work, args=(ended,), name="stop", daemon=True)
        waiter.start()
        waiter.join(timeout=grace)
        self._notifications.stop()
        self._http.stop()
        is_clean = ended.is_set()
        self.leadership.stop(is_clean=is_clean)  # after the work, so that the next leader finds it done or given up
        self._context.events.emit("operator.stopped", level="info" if is_clean else "error", is_clean=is_clean)
        return is_clean

    def healthz(self) -> HealthAnswer:
        """Say whether the scheduler lives and no health round hangs."""
        now = self._context.clock.monotonic()
        stuck = [
            state.cluster
            for state in self.board.all()
            if state.round_begun_at is not None and now - state.round_begun_at > _STUCK_AFTER_SECONDS
        ]
        is_running = self._scheduler.is_alive
        lines = [f"scheduler: {'running' if is_running else 'stopped'}"]
        lines += [f"{cluster}: the health check is stuck" for cluster in stuck]
        return HealthAnswer(is_running and not stuck, tuple(lines))

    def readyz(self) -> HealthAnswer:
        """Report whether every cluster was checked once, at least one could be queried, and every store is usable.

        A pod without its certificates or with a misconfigured store never becomes ready, so it replaces no working
        pod. A pod that was ready stays ready. Health findings and alerts report later failures.
        """
        states = self.board.all()
        checks = {cluster: controller.store_check for cluster, controller in self.controllers.items()}
        unusable = {cluster: check for cluster, check in checks.items() if not check.is_usable}
        all_checked = all(state.was_looked_at for state in states)
        if all_checked and not all(map(_has_local_fault, states)) and not unusable:
            self._was_ready = True
        lines = [f"{state.cluster}: {_describe_check(state)}" for state in states]
        for cluster, check in unusable.items():
            lines += describe_problem(cluster, check.failure or _CHECK_UNFINISHED)
        return HealthAnswer(self._scheduler.is_alive and self._was_ready, (*lines, *leadership_lines(self.leadership)))

    def storez(self) -> HealthAnswer:
        """Check every store, and report whether a snapshot of every cluster can be stored now."""
        try:
            checks = {name: each.store_check.start(self._store_check_pool) for name, each in self.controllers.items()}
        except RuntimeError:  # the pool is shut down
            return HealthAnswer(ok=False, lines=("the operator is stopping",))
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
        return HealthAnswer(is_ok, tuple(lines))

    def _end_work(self, ended: Event) -> None:
        """End what runs; `ended` is set when all of it has. An error on the way leaves the scheduler no less stopped."""
        try:
            for requests in self._requests:
                requests.stop()
        finally:
            for recording in self._recordings:
                recording.stop()
            self._scheduler.stop()
            self._store_check_pool.shutdown(cancel_futures=True)
        ended.set()

    def _add_jobs(self, controller: ClusterController, cluster: ClusterSection) -> None:
        name = cluster.name
        now = SystemClock().now()

        def steadily(job: str, pool: str, every: timedelta, work: Callable[[], object], **more: Any) -> None:
            job = f"{name}/{job}"
            self._add(work, SteadyTrigger(every, name=job), job=job, pool=pool, next_run_time=now, **more)

        steadily("health", "rounds", cluster.health.interval, controller.check_health)
        steadily("catalogue", "catalogues", self._config.operator.catalogue_interval, controller.refresh)
        steadily("store-check", "rounds", CHECK_INTERVAL / 2, partial(self._check_store_until_usable, name))
        steadily("sweep", "reading", _SWEEP_EVERY, controller.sweep)
        if tripwire_terms(self._targets[name]) is not None:
            steadily("tripwire", "tripwires", cluster.tripwire.interval, controller.watch_keys)
        if controller.read_nodes is not None:
            steadily("nodes", "nodes", _NODES_EVERY, controller.read_nodes)
        if controller.defragment is not None:
            steadily("upkeep", "upkeep", _UPKEEP_EVERY, controller.defragment)
        if cluster.watch is not None:  # a first look at many files takes a while
            interval = cluster.watch.interval
            work = controller.watch_files
            steadily("watch", "watching", interval, work, max_instances=_LOOKS_AT_ONCE)
        elif cluster.schedule is not None:
            slots = CronSlotTrigger(cluster.schedule.of_cluster(name))
            look = partial(self._look_in_turn, name)
            self._add(look, slots, job=f"{name}/schedule", pool="snapshots", next_run_time=now)
        if cluster.verify is not None and (cluster.watch is None or "verify" in cluster.model_fields_set):
            schedule = CronSchedule(cluster.verify.cron, cluster.verify.time_zone, name, jitter=_VERIFY_JITTER)
            self._add(controller.reverify, CronSlotTrigger(schedule), job=f"{name}/verification", pool="reading")
        if (drills := drill_schedule(self._targets[name], cluster=name)) is not None:
            self._add(controller.drill, CronSlotTrigger(drills), job=f"{name}/drill", pool="reading", next_run_time=now)

    def _add(self, work: Any, trigger: Any, *, job: str, pool: str, **more: Any) -> None:
        def unless_stopping() -> None:
            # A pool that is shut down still does what waits in its queue.
            if not self._context.cancellation.is_cancelled:
                work()

        self._scheduler.add_job(
            unless_stopping, trigger, id=job, name=job, executor=pool, replace_existing=True, **more
        )

    def _check_store_until_usable(self, cluster: str) -> None:
        check = self.controllers[cluster].store_check
        if not check.is_usable:
            check.start(self._store_check_pool)

    def _resume_after_repair(self, cluster: str) -> None:
        """Read the store and retry a failed snapshot now, instead of after the retry delay."""
        self._refresh_now(cluster)
        self._look_now(cluster)

    def _refresh_now(self, cluster: str) -> None:
        work = self.controllers[cluster].refresh
        job = f"{cluster}/catalogue-again"
        self._add(work, DateTrigger(timezone=UTC), job=job, pool="catalogues", max_instances=_LOOKS_AT_ONCE)

    def _look_now(self, cluster: str) -> None:
        """Look at what may be due: this process has come to lead the cluster, or no replica can tell which one does."""
        self._look_again(cluster, self._context.clock.now())
        if drill_schedule(self._targets[cluster], cluster=cluster) is not None:
            work = self.controllers[cluster].drill
            job = f"{cluster}/drill-again"
            self._add(work, DateTrigger(timezone=UTC), job=job, pool="reading", max_instances=_LOOKS_AT_ONCE)

    def _look_again(self, cluster: str, at: datetime) -> None:
        if not self._context.cancellation.is_cancelled:
            work = partial(self._look_in_turn, cluster)
            # The scheduler goes by the machine's clock, which may be wrong for seconds.
            trigger = DateTrigger(SystemClock().now() + (at - self._context.clock.now()), timezone=UTC)
            self._add(work, trigger, job=f"{cluster}/again", pool="snapshots", max_instances=_LOOKS_AT_ONCE)

    def _look_in_turn(self, cluster: str) -> None:
        """Look at the schedule; where no member has answered, in a pool of its own: it will wait, and others need not."""
        report = self.board.of(cluster).report
        if report is None or not report.is_silent:
            self._look(cluster)
            return
        work = partial(self._look, cluster)
        self._add(work, DateTrigger(timezone=UTC), job=f"{cluster}/silent", pool="silent", max_instances=_LOOKS_AT_ONCE)

    def _look(self, cluster: str) -> None:
        again_at = self.controllers[cluster].look_at_schedule()
        if again_at is not None:
            self._look_again(cluster, again_at)


def _has_local_fault(state: ClusterState) -> bool:
    """Return whether a problem on this machine, such as a missing certificate, prevents connections to etcd."""
    return state.report is not None and bool(state.report.by_code("access.local_fault"))


def _describe_check(state: ClusterState) -> str:
    if not state.was_looked_at:
        return "not checked yet"
    return "cannot connect to etcd because of a local error" if _has_local_fault(state) else "checked"


def _make_scheduler(config: Config, context: Context) -> JobScheduler:
    count = len(config.clusters)
    return JobScheduler(
        clock=SystemClock(),
        events=context.events,
        timezone=UTC,
        executors={
            **{
                pool: ThreadPoolExecutor(config.operator.snapshot_workers)
                for pool in ("snapshots", "silent", "watching")
            },
            **{pool: ThreadPoolExecutor(min(most, count)) for pool, most in _MOST_WORKERS.items()},
            "rounds": ThreadPoolExecutor(min(_MOST_ROUND_WORKERS, 2 * count)),
        },
        # A late job still runs (misfire_grace_time None): the default of one second drops backups on a busy machine.
        job_defaults={"coalesce": True, "max_instances": 1, "misfire_grace_time": None},
    )
