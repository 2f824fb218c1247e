"""Requests of the Kubernetes API: decided on by one thread, carried out by a few, answered once; and the newest
snapshots of the store, mirrored there as records.

- A list shows all that was written before it. An API that does not answer is reported once, and asked ever more rarely.
- The deciding thread is woken by changes and looks again every few seconds, because time passes (a finished request is
  deleted after its ttl), leadership moves, and answers wait for an API that was gone.
- Only the leader of a cluster acts on its requests and shows its records. A request for a cluster that this operator does not
  protect is refused by any replica.
- A request is claimed with a status that names this process, and only if it was not written since it was seen: so
  outdated reads begin nothing again, and a process that claims second leaves it. It is held from when it is handed
  over until its answer is written.
- The answer is written over our own claim only. An API that vanishes meanwhile takes nothing back: the answer waits.
  A process that ends leaves a claim behind, which another one settles from what is in the store.
- Nothing in here is needed to protect a cluster: a failure is logged, and tried again at the next look.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import product
from threading import Lock

from prometheus_client import CollectorRegistry

from etcd_dr.config import Config
from etcd_dr.config.model import KubernetesSection
from etcd_dr.domain.operator.requests import (
    INTERRUPTED,
    UID_LABEL,
    RecordChanges,
    Request,
    RequestAction,
    RequestKind,
    RequestPhase,
    RequestStatus,
    decide,
    drill_completed,
    failed,
    given_back,
    plan_records,
    recorded,
    refused,
    running,
    snapshot_completed,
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
from etcd_dr.operator.jobs import Loop, as_ours, error_fields, log_failure
from etcd_dr.operator.leadership import replica_name
from etcd_dr.operator.metrics import REQUEST_COUNTERS, Counters
from etcd_dr.operator.snapshots import Occasion
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.context import Context
from etcd_dr.ports.operator import Leadership, RequestApi, RequestChanges, Term
from etcd_dr.wiring import open_request_api

_LOOK_EVERY_SECONDS = 5.0
_WATCH_SECONDS = 60
_SHORTEST_WATCH_SECONDS = 1.0
_STOP_SECONDS = 2.0
_REPORT_TRIES = 3
_KINDS = (RequestKind.SNAPSHOT, RequestKind.DRILL)
"""Recoveries have a controller of their own, in recoveries.py."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestParts:
    """What requests are watched and carried out with. `holder` is this process and no other, ever; `workers` is how
    many may run at once."""

    section: KubernetesSection
    api: RequestApi
    context: Context
    holder: str
    controllers: Mapping[str, ClusterController]
    board: StatusBoard
    leadership: Leadership
    metrics: Counters
    workers: int = 1


class RequestWatch(Loop):
    """Follows one kind between `start` and `stop`. `on_change` is called after each change of what is known; it is quick."""

    def __init__(self, kind: RequestKind, parts: RequestParts, *, on_change: Callable[[], None]) -> None:
        self.kind = kind
        self.lists = 0
        """How often all was listed; 0: nothing is known yet."""
        self._parts = parts
        self._api = parts.api
        self._on_change = on_change
        self._clock = parts.context.clock
        self._events = parts.context.events
        self._lock = Lock()
        self._known: dict[str, Request] = {}
        self._open: RequestChanges | None = None
        self._is_reported = False
        # It has nothing to lose, and work is waited for elsewhere.
        super().__init__(f"watch-{kind.value}", self._follow, every=0, failed=self._report, ends_within=_STOP_SECONDS)
        parts.metrics.set("requests_followed", 0, kind=kind.value)

    def ask_to_stop(self) -> None:
        """Let it end, also in the middle of a watch.

        An API that takes a request and does not even begin to answer is the one thing that goes on.
        """
        super().ask_to_stop()
        with self._lock:
            watch = self._open
        if watch is not None:
            watch.stop()

    def known(self) -> tuple[Request, ...]:
        """Return all requests and records of the kind, as they were seen last."""
        with self._lock:
            return tuple(self._known.values())

    def list_and_watch(self) -> None:
        """List, and watch until it is time to list again. Raises KubernetesError."""
        found = self._api.list(self.kind)
        with self._lock:
            self._known = {each.uid: each for each in found.requests}
            self.lists += 1
        self._parts.metrics.set("requests_followed", 1, kind=self.kind.value)
        if self._is_reported:
            self._events.emit("requests.heard_again", kind=self.kind.value)
        self._is_reported = False
        self._on_change()
        until = self._clock.monotonic() + self._parts.section.resync.total_seconds()
        version = found.version
        while not self.is_stopping and (began := self._clock.monotonic()) < until:
            version = self._watch(version, max(1, min(_WATCH_SECONDS, round(until - began))))
            # A proxy that ends every watch at once must not make us ask without pause.
            self.pause(max(0.0, _SHORTEST_WATCH_SECONDS - (self._clock.monotonic() - began)))

    def _follow(self) -> float | None:
        try:
            self.list_and_watch()
        except HistoryExpired:
            return _SHORTEST_WATCH_SECONDS
        return None

    def _watch(self, version: str, seconds: int) -> str:
        with self._api.watch(self.kind, since=version, seconds=seconds) as watch:
            with self._lock:
                self._open = watch
            try:
                if self.is_stopping:  # it was asked to before there was anything to stop
                    return version
                for change in watch.changes:
                    version = change.version
                    if change.request is not None:
                        self._apply(change.request, is_deleted=change.is_deleted)
            finally:
                with self._lock:
                    self._open = None
        return version

    def _apply(self, request: Request, *, is_deleted: bool) -> None:
        with self._lock:
            if is_deleted:
                self._known.pop(request.uid, None)
            else:
                self._known[request.uid] = request
        self._on_change()

    def _report(self, error: Exception) -> None:
        """Tell once that requests are not seen; all of them are listed once they can be."""
        ours = as_ours(error)
        self._parts.metrics.set("requests_followed", 0, kind=self.kind.value)
        self._parts.metrics.add("kubernetes_call_failures", code=ours.code)
        if not self._is_reported:
            self._events.emit("requests.unheard", level="warning", kind=self.kind.value, **error_fields(ours))
        self._is_reported = True


class SnapshotMirror:
    """Shows the newest snapshots of each cluster as records. `mark` may be called from any thread; `show` belongs to one."""

    def __init__(self, parts: RequestParts) -> None:
        self._parts = parts
        self._api = parts.api
        self._lock = Lock()
        self._marked = set(parts.controllers)

    def mark(self, *clusters: str) -> None:
        """Say that the records of these clusters may no longer be right; without names, of all."""
        with self._lock:
            self._marked.update(clusters or self._parts.controllers)

    def show(self, seen: Sequence[Request]) -> None:
        """Correct what is marked; what fails stays marked. Raises ApiUnreachable."""
        with self._lock:
            marked = sorted(self._marked)
        for cluster in marked:
            with self._lock:
                self._marked.discard(cluster)
            try:
                self._show(cluster, seen)
            except KubernetesError as error:
                self.mark(cluster)
                self._parts.metrics.add("kubernetes_call_failures", code=error.code)
                if isinstance(error, ApiUnreachable):
                    raise

    def _show(self, cluster: str, seen: Sequence[Request]) -> None:
        state = self._parts.board.of(cluster)
        now = self._parts.context.clock.now()
        if state.catalogue is None:
            return
        changes = plan_records(state.catalogue, seen, store=state.store, limit=self._parts.section.records, now=now)
        if changes == RecordChanges():
            return
        with self._parts.leadership.work(cluster) as term:
            if term is None:
                return
            for record in changes.to_delete:
                with suppress(ResourceMissing, ResourceConflict):
                    self._api.delete(record)
            for request, snapshot in changes.to_refresh:
                status = snapshot_completed(
                    request, snapshot, store=state.store, at=request.finished_at or now, catalogue=state.catalogue
                )
                with suppress(ResourceMissing, ResourceConflict):
                    self._api.update_status(request, status)
            for snapshot in changes.to_put:
                status = recorded(snapshot, store=state.store, catalogue=state.catalogue)
                self._api.put_record(cluster, str(snapshot.id), status)


class RequestRuns:
    """Carries requests out, writes their answers, and counts both; safe from any thread.

    `on_end` is called when a request that was claimed here is done with; it is quick.
    """

    def __init__(self, parts: RequestParts, *, on_end: Callable[[], None]) -> None:
        self._parts = parts
        self._api = parts.api
        self._on_end = on_end
        self._clock = parts.context.clock
        self._events = parts.context.events
        self._lock = Lock()
        self._held: set[str] = set()
        self._unreported: dict[str, tuple[Request, RequestStatus]] = {}
        self._reported: dict[str, str] = {}  # uid -> the code of the failure that was logged last
        self._pool = ThreadPoolExecutor(parts.workers, thread_name_prefix="requests")

    def held(self) -> frozenset[str]:
        """Return the uids that are worked on, or whose answers wait."""
        with self._lock:
            return frozenset(self._held)

    def begin(self, request: Request) -> None:
        """Hand a request over to a thread; nothing is begun any more once this was stopped."""
        with self._lock:
            self._held.add(request.uid)
        try:
            self._pool.submit(self._work, request)
        except RuntimeError:  # the process is stopping
            self._release(request)

    def stop(self) -> None:
        """Wait for the work that was begun, which is cancelled with the process, and give the rest back."""
        self._pool.shutdown(wait=True, cancel_futures=True)
        self.report()

    def report(self, *, only: str | None = None) -> None:
        """Write the answers that wait; what cannot be written waits for the next call."""
        with self._lock:
            uids = [uid for uid in self._unreported if only in (None, uid)]
            waiting = [self._unreported.pop(uid) for uid in uids]
        for claimed, status in waiting:
            try:
                self._write(claimed, status)
            except Exception as error:  # noqa: BLE001 - whatever it is, the answer is still there
                with self._lock:
                    self._unreported[claimed.uid] = claimed, status
                self.failed(claimed, as_ours(error))
                continue
            self._release(claimed)
            self._parts.metrics.add("requests_unreported", -1)
            self._count(claimed, status)

    def answer(self, request: Request, status: RequestStatus) -> None:
        """Answer a request that was not claimed here, unless another process was first. Raises KubernetesError."""
        with suppress(ResourceConflict, ResourceMissing):
            self._announce(self._api.update_status(request, status), status)
            self._count(request, status)

    def failed(self, request: Request, error: EtcdDrError) -> None:
        """Count what a request waits for, and log it when it is not what was logged last."""
        self._parts.metrics.add("kubernetes_call_failures", code=error.code)
        with self._lock:
            is_news = self._reported.get(request.uid) != error.code
            self._reported[request.uid] = error.code
        if is_news:
            self._events.emit("request.waits", level="warning", **_place(request), **error_fields(error))

    def _work(self, request: Request) -> None:
        claimed = None
        try:
            with self._parts.leadership.work(request.cluster) as term:
                claimed = self._claim(request) if term is not None else None
                if claimed is not None and term is not None:
                    status = self._carry_out(term, claimed)
                    with self._lock:
                        self._unreported[claimed.uid] = claimed, status
                    self._parts.metrics.add("requests_unreported")
                    self.report(only=claimed.uid)
        except Exception as error:  # noqa: BLE001 - whatever it is, the request must not stay held
            self.failed(request, as_ours(error))
        if claimed is not None:
            self._on_end()
        else:
            self._release(request)

    def _claim(self, request: Request) -> Request | None:
        """Claim a request and return it as it is then; None when another process was first. Raises KubernetesError."""
        holder = self._parts.holder
        try:
            claimed = self._api.update_status(request, running(claimed_by=holder, at=self._clock.now()))
        except (ResourceConflict, ResourceMissing):
            return None
        self._create_event(claimed, RequestPhase.RUNNING, "Started", f"started by {holder}")
        return claimed

    def _carry_out(self, term: Term, claimed: Request) -> RequestStatus:
        """Return what came of a claimed request, whatever that was."""
        try:
            return self._run(term, claimed)
        except Cancelled as stopped:
            return given_back(message=f"the operator was stopped ({stopped.message}); the request will be retried")
        except Exception as error:  # noqa: BLE001 - see above
            return failed(claimed, Failure.of(as_ours(error)), at=self._clock.now())

    def _run(self, term: Term, claimed: Request) -> RequestStatus:
        controller = self._parts.controllers[claimed.cluster]
        asked_by = f"{claimed.kind} {claimed.name}"
        labels = {"request": claimed.name, UID_LABEL: claimed.uid, **({"note": claimed.note} if claimed.note else {})}
        occasion = Occasion(by=asked_by, labels=labels)
        if claimed.kind is RequestKind.DRILL:
            outcome = controller.drill_now(term, occasion, selector=claimed.selector)
            return drill_completed(
                claimed,
                outcome.snapshot,
                proof=outcome.proof,
                record=outcome.record,
                checks=outcome.checks,
                at=self._clock.now(),
                not_recorded=outcome.not_recorded,
            )
        pin_reason = (claimed.note or f"requested by {asked_by}") if claimed.wants_pin else None
        snapshot = controller.save_now(term, occasion, pin_reason=pin_reason)
        store = self._parts.board.of(claimed.cluster).store
        return snapshot_completed(claimed, snapshot, store=store, at=self._clock.now())

    def _write(self, claimed: Request, status: RequestStatus) -> None:
        """Write the answer of a request that this process claimed; none is needed where it is gone, or no longer ours.

        Raises KubernetesError; then it is to be written later.
        """
        current = claimed
        for _ in range(_REPORT_TRIES):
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

    def _count(self, request: Request, status: RequestStatus) -> None:
        with self._lock:
            self._reported.pop(request.uid, None)
        cluster = request.cluster if request.cluster in self._parts.controllers else ""
        labels = {"cluster": cluster, "kind": request.kind.value, "phase": status.phase.value}
        self._parts.metrics.add("requests_answered", **labels)

    def _announce(self, request: Request, status: RequestStatus) -> None:
        failure = status.failure
        told = [each.message for each in status.conditions if each.name not in ("Accepted", "Failed")]
        message = "; ".join(told) if failure is None else hint(failure.message, failure.next_step)
        self._create_event(request, status.phase, status.phase.value, message)
        self._events.emit(
            "request.answered",
            level="warning" if failure else "info",
            **_place(request),
            phase=status.phase.value,
            snapshot_id=status.answer.snapshot_id if status.answer else None,
            error_code=failure.code if failure else None,
            error=failure.message if failure else None,
        )

    def _create_event(self, request: Request, phase: RequestPhase, reason: str, message: str) -> None:
        """Create a Kubernetes event about the request; that it cannot be created is no failure of the request."""
        bad = phase in (RequestPhase.FAILED, RequestPhase.REFUSED)
        try:
            self._api.create_event(request, severity="Warning" if bad else "Normal", reason=reason, message=message)
        except KubernetesError as error:
            told = {"error_code": error.code, "error": str(error)}
            self._events.emit("request.word_lost", level="warning", **_place(request), **told)

    def _release(self, request: Request) -> None:
        with self._lock:
            self._held.discard(request.uid)


def _place(request: Request) -> dict[str, str]:
    return {"cluster": request.cluster, "request": f"{request.kind}/{request.name}"}


class RequestController:
    """Threads between `start` and `stop`; `look` is one round of deciding, for callers without threads."""

    def __init__(self, parts: RequestParts) -> None:
        self._parts = parts
        self._clock = parts.context.clock
        self._loop = Loop("requests", self.look, every=_LOOK_EVERY_SECONDS, failed=self._failed)
        self._runs = RequestRuns(parts, on_end=self._loop.wake)
        self._mirror = SnapshotMirror(parts)
        section = parts.section
        kinds = _KINDS if section.requests else (RequestKind.SNAPSHOT,) if section.records else ()
        self.watches = {kind: RequestWatch(kind, parts, on_change=self._on_change) for kind in kinds}
        self._threads: list[Loop] = [*self.watches.values(), self._loop]
        for cluster, kind in product(parts.controllers if section.requests else (), _KINDS):
            parts.metrics.begin(cluster=cluster, kind=kind.value)
        parts.board.on_change(self._on_board)

    def start(self) -> None:
        for each in self._threads:
            each.start()

    def stop(self) -> None:
        """End the threads, and wait for the work that they began."""
        for each in self._threads:
            each.ask_to_stop()
        self._runs.stop()
        for each in self._threads:
            each.stop()

    def look(self) -> None:
        """Decide on all that is known, once. Raises nothing of ours."""
        try:
            self._runs.report()
            for watch in self.watches.values() if self._parts.section.requests else ():
                for request in watch.known():
                    self._act(request)
            snapshots = self.watches.get(RequestKind.SNAPSHOT)
            if snapshots is not None and snapshots.lists:
                self._mirror.show(snapshots.known())
        except ApiUnreachable as error:
            self._parts.metrics.add("kubernetes_call_failures", code=error.code)

    def _failed(self, error: Exception) -> None:
        self._parts.metrics.add("kubernetes_call_failures", code=as_ours(error).code)
        log_failure(self._parts.context.events, "requests.failed", error)

    def _on_change(self) -> None:
        self._mirror.mark()
        self._loop.wake()

    def _on_board(self, before: ClusterState, after: ClusterState) -> None:
        if before.catalogue is not after.catalogue:
            self._mirror.mark(after.cluster)
            self._loop.wake()

    def _act(self, request: Request) -> None:
        decision = decide(
            request,
            now=self._clock.now(),
            clusters=self._parts.controllers,
            me=self._parts.holder,
            held=self._runs.held(),
            ttl=self._parts.section.ttl,
        )
        try:
            if decision.action is RequestAction.REFUSE:
                why = {"reason": decision.reason, "message": decision.message}
                self._runs.answer(request, refused(**why, at=self._clock.now()))
            elif decision.action is RequestAction.RUN:
                self._runs.begin(request)
            elif decision.action is not RequestAction.LEAVE:
                self._finish(request, decision.action)
        except ApiUnreachable:
            raise
        except EtcdDrError as error:
            self._runs.failed(request, error)  # what became of it may be known to the store alone: look again

    def _finish(self, request: Request, action: RequestAction) -> None:
        """Delete a request whose ttl is over, or settle one whose process is gone; where no cluster of ours is meant, any
        replica deletes."""
        controller = self._parts.controllers.get(request.cluster)
        turn = self._parts.leadership.work(request.cluster) if controller is not None else nullcontext(True)
        with turn as is_ours:
            if is_ours and action is RequestAction.REMOVE:
                with suppress(ResourceConflict, ResourceMissing):
                    self._parts.api.delete(request)
            elif is_ours and controller is not None:
                stored = controller.find_labelled(UID_LABEL, request.uid)
                now = self._clock.now()
                status = failed(request, INTERRUPTED, at=now)
                if stored is not None and request.kind is RequestKind.SNAPSHOT:
                    store = self._parts.board.of(request.cluster).store
                    status = snapshot_completed(request, stored, store=store, at=now)
                self._runs.answer(request, status)


def make_request_parts(
    config: Config,
    context: Context,
    *,
    controllers: Mapping[str, ClusterController],
    board: StatusBoard,
    leadership: Leadership,
    registry: CollectorRegistry,
) -> RequestParts | None:
    """Return what requests are answered with, or None where the configuration asks for none. Raises ConfigError; no call is made yet."""
    section = config.kubernetes
    if section is None or not (section.requests or section.records or section.recoveries):
        return None
    holder = replica_name(context)
    api = open_request_api(
        context, holder=holder, kubeconfig=section.kubeconfig, kube_context=section.context, namespace=section.namespace
    )
    return RequestParts(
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
