"""The controller for EtcdSnapshot and EtcdDrill resources, which request snapshots and drills.

One thread reconciles the resources, and a worker pool runs the requests. Reconciliation runs after every change to a
resource. It also runs every few seconds to handle expired TTLs, leadership changes and failed status updates.

- Only a cluster's leader replica runs its requests and mirrors its snapshots as resources. Any replica can reject a
  request for an unknown cluster.
- A process claims a request with a conditional status update, so the request never starts twice, even with concurrent
  processes or a stale cache.
- A process writes a result only if it still holds the claim. During an API outage, it keeps the result in memory. If
  the process exits, another process determines the outcome from the store.
- Scheduled backups do not depend on this module. Failed operations are logged and retried.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import product
from threading import Lock

from prometheus_client import CollectorRegistry

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.config.model import Config, KubernetesSection
from etcd_dr.domain.operator.requests import (
    INTERRUPTED,
    UID_LABEL,
    RecordChanges,
    RequestAction,
    RequestKind,
    RequestPhase,
    RequestResource,
    RequestStatus,
    decide_request_action,
    drill_completed_status,
    failed_status,
    plan_records,
    rejected_status,
    released_status,
    running_status,
    snapshot_completed_status,
    snapshot_record_status,
)
from etcd_dr.errors import (
    ApiUnreachable,
    Cancelled,
    EtcdDrError,
    Failure,
    HistoryExpired,
    KubernetesError,
    ResourceConflict,
    ResourceMissing,
)
from etcd_dr.hints import hint
from etcd_dr.operator.controller import ClusterController
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.leadership import replica_name
from etcd_dr.operator.logs import error_fields, log_failure, wrap_error
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Leadership, RequestApi, RequestChanges, Term
from etcd_dr.wiring.clients import open_request_api

_RECONCILE_INTERVAL_SECONDS = 5.0
_WATCH_SECONDS = 60
_MIN_WATCH_SECONDS = 1.0
_STOP_SECONDS = 2.0
_MAX_WRITE_ATTEMPTS = 3
_KINDS = (RequestKind.SNAPSHOT, RequestKind.DRILL)
"""The resource kinds that this module handles. EtcdRecovery is handled by operator/recoveries.py."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestDependencies:
    section: KubernetesSection
    api: RequestApi
    context: Context
    holder: str
    controllers: Mapping[str, ClusterController]
    board: StatusBoard
    leadership: Leadership
    metrics: Counters
    workers: int = 1


class RequestWatch(BackgroundLoop):
    """Lists, watches and caches one kind of custom resource.

    List requests are strongly consistent. Failed API requests are retried with backoff. `on_change` is called after
    every cache update and must not block.
    """

    def __init__(self, kind: RequestKind, parts: RequestDependencies, *, on_change: Callable[[], None]) -> None:
        self.kind = kind
        self.list_count = 0
        """The number of completed list calls. The cache is not valid while this is 0."""
        self._parts = parts
        self._api = parts.api
        self._on_change = on_change
        self._clock = parts.context.clock
        self._events = parts.context.events
        self._lock = Lock()
        self._cache: dict[str, RequestResource] = {}
        self._current_watch: RequestChanges | None = None
        self._has_logged_error = False
        # A short stop timeout is safe because this thread only reads.
        super().__init__(
            f"watch-{kind.value}", self._follow, interval=0, on_error=self._handle_error, stop_timeout=_STOP_SECONDS
        )
        parts.metrics.set("requests_followed", 0, kind=kind.value)

    def request_stop(self) -> None:
        """Signal the thread to stop, and interrupt the current watch.

        The watch cannot be interrupted until the API server starts responding.
        """
        super().request_stop()
        with self._lock:
            watch = self._current_watch
        if watch is not None:
            watch.stop()

    def resources(self) -> tuple[RequestResource, ...]:
        with self._lock:
            return tuple(self._cache.values())

    def list_and_watch(self) -> None:
        listing = self._api.list(self.kind)
        with self._lock:
            self._cache = {request.uid: request for request in listing.requests}
            self.list_count += 1
        self._parts.metrics.set("requests_followed", 1, kind=self.kind.value)
        if self._has_logged_error:
            self._events.emit("requests.heard_again", kind=self.kind.value)
        self._has_logged_error = False
        self._on_change()
        resync_at = self._clock.monotonic() + self._parts.section.resync.total_seconds()
        version = listing.version
        while not self.is_stopping and (started_at := self._clock.monotonic()) < resync_at:
            version = self._watch(version, max(1, min(_WATCH_SECONDS, round(resync_at - started_at))))
            # Avoid a busy loop if a proxy closes every watch immediately.
            self.pause(max(0.0, _MIN_WATCH_SECONDS - (self._clock.monotonic() - started_at)))

    def _follow(self) -> float | None:
        try:
            self.list_and_watch()
        except HistoryExpired:
            return _MIN_WATCH_SECONDS
        return None

    def _watch(self, version: str, seconds: int) -> str:
        with self._api.watch(self.kind, since=version, seconds=seconds) as watch:
            with self._lock:
                self._current_watch = watch
            try:
                if self.is_stopping:  # the stop was requested before the watch was registered
                    return version
                for change in watch.changes:
                    version = change.version
                    if change.request is not None:
                        self._apply(change.request, is_deleted=change.is_deleted)
            finally:
                with self._lock:
                    self._current_watch = None
        return version

    def _apply(self, request: RequestResource, *, is_deleted: bool) -> None:
        with self._lock:
            if is_deleted:
                self._cache.pop(request.uid, None)
            else:
                self._cache[request.uid] = request
        self._on_change()

    def _handle_error(self, error: Exception) -> None:
        wrapped = wrap_error(error)
        self._parts.metrics.set("requests_followed", 0, kind=self.kind.value)
        self._parts.metrics.add("kubernetes_call_failures", code=wrapped.code)
        if not self._has_logged_error:
            self._events.emit("requests.unheard", level="warning", kind=self.kind.value, **error_fields(wrapped))
        self._has_logged_error = True


class SnapshotMirror:
    """Mirrors the latest snapshots of each cluster as EtcdSnapshot resources.

    `mark_dirty` is thread-safe. `sync` must be called from a single thread.
    """

    def __init__(self, parts: RequestDependencies) -> None:
        self._parts = parts
        self._api = parts.api
        self._lock = Lock()
        self._dirty = set(parts.controllers)

    def mark_dirty(self, *clusters: str) -> None:
        with self._lock:
            self._dirty.update(clusters or self._parts.controllers)

    def sync(self, resources: Sequence[RequestResource]) -> None:
        """Update the EtcdSnapshot resources of all clusters that are marked as dirty.

        If the update fails for a cluster, the cluster stays marked so that the update is retried.
        """
        with self._lock:
            dirty = sorted(self._dirty)
        for cluster in dirty:
            with self._lock:
                self._dirty.discard(cluster)
            try:
                self._sync_cluster(cluster, resources)
            except KubernetesError as error:
                self.mark_dirty(cluster)
                self._parts.metrics.add("kubernetes_call_failures", code=error.code)
                if isinstance(error, ApiUnreachable):
                    raise

    def _sync_cluster(self, cluster: str, resources: Sequence[RequestResource]) -> None:
        state = self._parts.board.of(cluster)
        now = self._parts.context.clock.now()
        if state.catalog is None:
            return
        changes = plan_records(
            state.catalog, resources, store=state.store, limit=self._parts.section.snapshot_history_limit, now=now
        )
        if changes == RecordChanges():
            return
        with self._parts.leadership.work(cluster) as term:
            if term is None:
                return
            for record in changes.to_delete:
                with suppress(ResourceMissing, ResourceConflict):
                    self._api.delete(record)
            for request, snapshot in changes.to_refresh:
                status = snapshot_completed_status(
                    request, snapshot, store=state.store, at=request.finished_at or now, catalog=state.catalog
                )
                with suppress(ResourceMissing, ResourceConflict):
                    self._api.update_status(request, status)
            for snapshot in changes.to_put:
                status = snapshot_record_status(snapshot, store=state.store, catalog=state.catalog)
                self._api.put_record(cluster, str(snapshot.id), status)


class RequestRunner:
    """Runs requests in a thread pool and writes their results. This class is thread-safe.

    `on_finished` is called after a claimed request finishes, and must not block.
    """

    def __init__(self, parts: RequestDependencies, *, on_finished: Callable[[], None]) -> None:
        self._parts = parts
        self._api = parts.api
        self._on_finished = on_finished
        self._clock = parts.context.clock
        self._events = parts.context.events
        self._lock = Lock()
        self._active_uids: set[str] = set()
        self._pending_results: dict[str, tuple[RequestResource, RequestStatus]] = {}
        self._logged_errors: dict[str, str] = {}  # the last logged error code by request UID
        self._pool = DaemonThreadPool(parts.workers)

    def active_uids(self) -> frozenset[str]:
        with self._lock:
            return frozenset(self._active_uids)

    def submit(self, request: RequestResource) -> None:
        with self._lock:
            self._active_uids.add(request.uid)
        try:
            self._pool.submit(self._process, request)
        except RuntimeError:  # the process is stopping
            self._release(request)

    def stop(self) -> None:
        self._pool.shutdown(wait=True, cancel_futures=True)
        self.flush_results()

    def flush_results(self, *, only: str | None = None) -> None:
        with self._lock:
            uids = [uid for uid in self._pending_results if only in (None, uid)]
            pending = [self._pending_results.pop(uid) for uid in uids]
        for claimed, status in pending:
            try:
                self._write(claimed, status)
            except Exception as error:  # noqa: BLE001 - the result must not be lost
                with self._lock:
                    self._pending_results[claimed.uid] = claimed, status
                self.record_error(claimed, wrap_error(error))
                continue
            self._release(claimed)
            self._parts.metrics.add("requests_unreported", -1)
            self._count(claimed, status)

    def write_unclaimed_status(self, request: RequestResource, status: RequestStatus) -> None:
        """Write the status of an unclaimed request, unless the resource was modified or deleted."""
        with suppress(ResourceConflict, ResourceMissing):
            self._announce(self._api.update_status(request, status), status)
            self._count(request, status)

    def record_error(self, request: RequestResource, error: EtcdDrError) -> None:
        self._parts.metrics.add("kubernetes_call_failures", code=error.code)
        with self._lock:
            is_new_error = self._logged_errors.get(request.uid) != error.code
            self._logged_errors[request.uid] = error.code
        if is_new_error:
            self._events.emit("request.waits", level="warning", **_log_fields(request), **error_fields(error))

    def _process(self, request: RequestResource) -> None:
        claimed = None
        try:
            with self._parts.leadership.work(request.cluster) as term:
                claimed = self._claim(request) if term is not None else None
                if claimed is not None and term is not None:
                    status = self._run_catching_errors(term, claimed)
                    with self._lock:
                        self._pending_results[claimed.uid] = claimed, status
                    self._parts.metrics.add("requests_unreported")
                    self.flush_results(only=claimed.uid)
        except Exception as error:  # noqa: BLE001 - the request must be released after any error
            self.record_error(request, wrap_error(error))
        if claimed is not None:
            self._on_finished()
        else:
            self._release(request)

    def _claim(self, request: RequestResource) -> RequestResource | None:
        """Claim a request and return the updated resource, or None if it was modified or deleted."""
        holder = self._parts.holder
        try:
            claimed = self._api.update_status(request, running_status(claimed_by=holder, at=self._clock.now()))
        except (ResourceConflict, ResourceMissing):
            return None
        self._create_event(claimed, RequestPhase.RUNNING, "Started", f"started by {holder}")
        return claimed

    def _run_catching_errors(self, term: Term, claimed: RequestResource) -> RequestStatus:
        try:
            return self._run(term, claimed)
        except Cancelled as stopped:
            return released_status(message=f"the operator was stopped ({stopped.message}); the request will be retried")
        except Exception as error:  # noqa: BLE001 - every error is reported in the status
            return failed_status(claimed, Failure.of(wrap_error(error)), at=self._clock.now())

    def _run(self, term: Term, claimed: RequestResource) -> RequestStatus:
        controller = self._parts.controllers[claimed.cluster]
        requester = f"{claimed.kind} {claimed.name}"
        labels = {"request": claimed.name, UID_LABEL: claimed.uid}
        if claimed.note:
            labels["note"] = claimed.note
        origin = SnapshotRunOrigin(by=requester, labels=labels)
        if claimed.kind is RequestKind.DRILL:
            outcome = controller.drill_now(term, origin, selector=claimed.selector)
            return drill_completed_status(
                claimed,
                outcome.snapshot,
                verification=outcome.verification,
                record=outcome.record,
                checks=outcome.checks,
                at=self._clock.now(),
                not_recorded=outcome.store_error_message,
            )
        pin_reason = (claimed.note or f"requested by {requester}") if claimed.wants_pin else None
        snapshot = controller.save_now(term, origin, pin_reason=pin_reason)
        store = self._parts.board.of(claimed.cluster).store
        return snapshot_completed_status(claimed, snapshot, store=store, at=self._clock.now())

    def _write(self, claimed: RequestResource, status: RequestStatus) -> None:
        """Write the result of a claimed request, unless the request was deleted or another process has claimed it.

        Raises KubernetesError if the write must be retried later.
        """
        current = claimed
        for _ in range(_MAX_WRITE_ATTEMPTS):
            try:
                self._announce(self._api.update_status(current, status), status)
            except ResourceMissing:
                return
            except ResourceConflict:
                with suppress(ResourceMissing):
                    current = self._api.get(claimed)
                    if current.uid == claimed.uid and current.claimed_by == self._parts.holder:
                        continue
            return
        raise ResourceConflict(
            "cannot update the status: another client keeps modifying the resource", subject=claimed.name
        )

    def _count(self, request: RequestResource, status: RequestStatus) -> None:
        with self._lock:
            self._logged_errors.pop(request.uid, None)
        cluster = request.cluster if request.cluster in self._parts.controllers else ""
        labels = {"cluster": cluster, "kind": request.kind.value, "phase": status.phase.value}
        self._parts.metrics.add("requests_answered", **labels)

    def _announce(self, request: RequestResource, status: RequestStatus) -> None:
        failure = status.failure
        messages = [
            condition.message for condition in status.conditions if condition.name not in ("Accepted", "Failed")
        ]
        message = "; ".join(messages) if failure is None else hint(failure.message, failure.next_step)
        self._create_event(request, status.phase, status.phase.value, message)
        self._events.emit(
            "request.answered",
            level="warning" if failure else "info",
            **_log_fields(request),
            phase=status.phase.value,
            snapshot_id=status.result.snapshot_id if status.result else None,
            error_code=failure.code if failure else None,
            error=failure.message if failure else None,
        )

    def _create_event(self, request: RequestResource, phase: RequestPhase, reason: str, message: str) -> None:
        is_warning = phase in (RequestPhase.FAILED, RequestPhase.REFUSED)
        try:
            self._api.create_event(
                request, severity="Warning" if is_warning else "Normal", reason=reason, message=message
            )
        except KubernetesError as error:
            self._events.emit(
                "request.word_lost", level="warning", **_log_fields(request), error_code=error.code, error=str(error)
            )

    def _release(self, request: RequestResource) -> None:
        with self._lock:
            self._active_uids.discard(request.uid)


def _log_fields(request: RequestResource) -> dict[str, str]:
    return {"cluster": request.cluster, "request": f"{request.kind}/{request.name}"}


class RequestController:
    """Reconciles EtcdSnapshot and EtcdDrill resources in background threads."""

    def __init__(self, parts: RequestDependencies) -> None:
        self._parts = parts
        self._clock = parts.context.clock
        self._loop = BackgroundLoop(
            "requests", self.reconcile, interval=_RECONCILE_INTERVAL_SECONDS, on_error=self._handle_error
        )
        self._runner = RequestRunner(parts, on_finished=self._loop.wake)
        self._mirror = SnapshotMirror(parts)
        section = parts.section
        kinds: tuple[RequestKind, ...] = ()
        if section.requests:
            kinds = _KINDS
        elif section.snapshot_history_limit:
            kinds = (RequestKind.SNAPSHOT,)
        self.watches = {kind: RequestWatch(kind, parts, on_change=self._on_change) for kind in kinds}
        self._threads: list[BackgroundLoop] = [*self.watches.values(), self._loop]
        if section.requests:
            for cluster, kind in product(parts.controllers, _KINDS):
                parts.metrics.initialize(cluster=cluster, kind=kind.value)
        parts.board.on_change(self._on_state_change)

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        for thread in self._threads:
            thread.request_stop()
        self._runner.stop()
        for thread in self._threads:
            thread.stop()

    def reconcile(self) -> None:
        """Reconcile all cached resources once. Expected errors are recorded in metrics instead of being raised."""
        try:
            self._runner.flush_results()
            if self._parts.section.requests:
                for watch in self.watches.values():
                    for request in watch.resources():
                        self._reconcile_request(request)
            snapshots = self.watches.get(RequestKind.SNAPSHOT)
            if snapshots is not None and snapshots.list_count:
                self._mirror.sync(snapshots.resources())
        except ApiUnreachable as error:
            self._parts.metrics.add("kubernetes_call_failures", code=error.code)

    def _handle_error(self, error: Exception) -> None:
        self._parts.metrics.add("kubernetes_call_failures", code=wrap_error(error).code)
        log_failure(self._parts.context.events, "requests.failed", error)

    def _on_change(self) -> None:
        self._mirror.mark_dirty()
        self._loop.wake()

    def _on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        if before.catalog is not after.catalog:
            self._mirror.mark_dirty(after.cluster)
            self._loop.wake()

    def _reconcile_request(self, request: RequestResource) -> None:
        decision = decide_request_action(
            request,
            now=self._clock.now(),
            clusters=self._parts.controllers,
            me=self._parts.holder,
            active_uids=self._runner.active_uids(),
            ttl=self._parts.section.ttl,
        )
        try:
            if decision.action is RequestAction.REFUSE:
                status = rejected_status(reason=decision.reason, message=decision.message, at=self._clock.now())
                self._runner.write_unclaimed_status(request, status)
            elif decision.action is RequestAction.RUN:
                self._runner.submit(request)
            elif decision.action is not RequestAction.LEAVE:
                self._finish(request, decision.action)
        except ApiUnreachable:
            raise
        except EtcdDrError as error:
            self._runner.record_error(request, error)  # retry later, since only the store may have the outcome

    def _finish(self, request: RequestResource, action: RequestAction) -> None:
        """Delete an expired request, or record the outcome of an interrupted request.

        Runs only on the cluster's leader replica. If the cluster is unknown, any replica may delete the request.
        """
        controller = self._parts.controllers.get(request.cluster)
        leadership = self._parts.leadership.work(request.cluster) if controller is not None else nullcontext(True)
        with leadership as may_act:
            if may_act and action is RequestAction.REMOVE:
                with suppress(ResourceConflict, ResourceMissing):
                    self._parts.api.delete(request)
            elif may_act and controller is not None:
                stored = controller.find_by_label(UID_LABEL, request.uid)
                now = self._clock.now()
                status = failed_status(request, INTERRUPTED, at=now)
                if stored is not None and request.kind is RequestKind.SNAPSHOT:
                    store = self._parts.board.of(request.cluster).store
                    status = snapshot_completed_status(request, stored, store=store, at=now)
                self._runner.write_unclaimed_status(request, status)


def make_request_dependencies(
    config: Config,
    context: Context,
    *,
    controllers: Mapping[str, ClusterController],
    board: StatusBoard,
    leadership: Leadership,
    registry: CollectorRegistry,
) -> RequestDependencies | None:
    """Create the controllers' dependencies, or return None if custom resources are disabled."""
    section = config.kubernetes
    if section is None or not (section.requests or section.snapshot_history_limit or section.recoveries):
        return None
    holder = replica_name(context)
    api = open_request_api(
        context, holder=holder, kubeconfig=section.kubeconfig, kube_context=section.context, namespace=section.namespace
    )
    return RequestDependencies(
        section=section,
        api=api,
        context=context,
        holder=holder,
        controllers=controllers,
        board=board,
        leadership=leadership,
        metrics=Counters(registry, REQUEST_COUNTERS),
        workers=config.operator.snapshot_workers,
    )
