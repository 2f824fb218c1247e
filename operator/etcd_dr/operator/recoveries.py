"""EtcdRecovery resources: assessed and planned here, and carried out after a person's word (domain/operator/recovery_requests.py).

- Session, planner, journal and executor are those of `etcd-dr recover`, which can take over at any point.
- One thread for each cluster, in its leader, does one thing at a time. What it does is claimed first, with a status that
  is written only over what was seen: an outdated read begins nothing.
- A plan that awaits approval lies in the state directory, and is no recovery yet. Only a plan from there, or from the journal,
  with the digest that was approved is carried out. Where it is gone, old or stale, a new one is made, for a new approval.
- The lock in the store names the resource and not the process, so the next pod goes on. It is never taken from anybody else.
- A status that cannot be written stays `Running`, and the next round finds in the journal what became of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import RLock

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.adapters.kubernetes.requests import need_recovery_rights
from etcd_dr.adapters.kubernetes.statefulset import open_statefulset
from etcd_dr.commands import PlanChoice
from etcd_dr.config import Target
from etcd_dr.config.connections import PodsSection
from etcd_dr.domain.operator.recovery_fields import RecoveryAnswer
from etcd_dr.domain.operator.recovery_requests import (
    Move,
    answer_of,
    assessed,
    awaiting_approval,
    blocked,
    needs_word,
    next_move,
    not_in_pods,
    planned,
    progressed,
    recovery_status,
    reported,
    spec_of,
    stopped,
    why_outdated,
)
from etcd_dr.domain.operator.requests import Request, RequestKind, RequestPhase, RequestStatus, refused
from etcd_dr.domain.recovery.candidate import Way
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    Failure,
    HandsNeeded,
    IdentityMissing,
    JournalDamaged,
    KubernetesError,
    NothingPossible,
    PlanStale,
    RecoveryLocked,
    ResourceConflict,
    ResourceMissing,
    StepFailed,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import Loop, as_ours, error_fields, log_failure
from etcd_dr.operator.requests import RequestParts, RequestWatch
from etcd_dr.ports.context import Context
from etcd_dr.wiring import layout_of, open_target_store
from etcd_dr.wiring.members import open_control_plane
from etcd_dr.wiring.recovery import recoveries_dir
from etcd_dr.wiring.session import Look, Session, need_checked_members, parse_plan_choice
from etcd_dr.workflows.recovery.run import (
    RecoveryOutcome,
    abort_recovery,
    end_hold,
    release_unused_lock,
    resume_recovery,
    run_plan,
)

_LOOK_EVERY_SECONDS = 5.0
_HOLD_SECONDS = 120.0
_WRITE_TRIES = 5
_STEP_EVENTS = {EntryKind.DONE: "StepDone", EntryKind.FAILED: "StepFailed", EntryKind.UNDONE: "StepUndone"}
_WITHOUT_PLAN = {RequestPhase.ASSESSING: "assessing the members, the PVCs and the store"}
OpenSession = Callable[[Context], AbstractContextManager[Session]]


class RecoveryController:
    """Threads between `start` and `stop`; `look` is one round, for callers without threads. `sessions` are of the clusters in pods."""

    def __init__(self, parts: RequestParts, sessions: Mapping[str, OpenSession]) -> None:
        self._parts = parts
        self._sessions = sessions
        self._running: dict[str, CancellationSwitch] = {}
        self.watch = RequestWatch(RequestKind.RECOVERY, parts, on_change=self._on_change)
        self._loops = [
            Loop(f"recoveries-{name}", partial(self.look, name), every=_LOOK_EVERY_SECONDS, failed=self._failed)
            for name in ("", *sessions)
        ]
        for cluster in sessions:
            parts.metrics.begin(cluster=cluster, kind=RequestKind.RECOVERY.value)

    def start(self) -> None:
        for each in (self.watch, *self._loops):
            each.start()

    def stop(self) -> None:
        """End the threads, and wait for them: a recovery is cancelled with the process."""
        for each in (self.watch, *self._loops):
            each.ask_to_stop()
        for each in (self.watch, *self._loops):
            each.stop()

    def look(self, cluster: str) -> None:
        """Do the next thing for each request of a cluster in pods; without a name, refuse all others. Raises KubernetesError."""
        for request in sorted(self.watch.known(), key=lambda each: each.created_at):
            with suppress(ResourceConflict, ResourceMissing):  # it was written since: the watch brings it
                if not cluster and request.cluster not in self._sessions and request.phase is None:
                    self._refuse(request)
                elif cluster and request.cluster == cluster and request.phase is not RequestPhase.REFUSED:
                    self._move(request, next_move(request))

    def _refuse(self, request: Request) -> None:
        now = self._parts.context.clock.now()
        known = self._parts.controllers
        status = not_in_pods(request.cluster, at=now)
        if request.cluster not in known:
            told = f"unknown cluster; this operator manages: {', '.join(sorted(known))}"
            status = refused(reason="UnknownCluster", message=told, at=now)
        _Answering(self._parts, request).claim(status)

    def _move(self, request: Request, move: Move) -> None:
        if move is Move.WAIT:
            return
        with self._parts.leadership.work(request.cluster) as term:
            if term is None or term.cancellation.is_cancelled:
                return
            switch = CancellationSwitch()
            if move in (Move.RUN, Move.CONTINUE) and not spec_of(request).abort:
                self._running[request.uid] = switch
            try:
                with term.cancellation.on_cancel(lambda: switch.cancel(term.cancellation.reason)), suppress(Cancelled):
                    open_session = partial(self._sessions[request.cluster], self._parts.context.stopped_by(switch))
                    _Turn(self._parts, request, open_session).make(move)
            finally:
                self._running.pop(request.uid, None)

    def _on_change(self) -> None:
        for request in self.watch.known():
            if spec_of(request).abort and (switch := self._running.get(request.uid)) is not None:
                switch.cancel("spec.abort")
        for loop in self._loops:
            loop.wake()

    def _failed(self, error: Exception) -> None:
        self._parts.metrics.add("kubernetes_call_failures", code=as_ours(error).code)
        log_failure(self._parts.context.events, "requests.failed", error)


class _Answering:
    """Writes the status and the events of one request, from any thread. `request` is as it was last read or written."""

    def __init__(self, parts: RequestParts, request: Request) -> None:
        self.request = request
        self._parts = parts
        self._api = parts.api
        self._place = {"cluster": request.cluster, "request": f"{request.kind}/{request.name}"}
        self.lock = RLock()

    def claim(self, status: RequestStatus) -> None:
        """Write over exactly what was seen. Raises ResourceConflict where that is outdated, and KubernetesError."""
        before = self.request.phase
        self.request = self._api.update_status(self.request, status)
        if status.phase is not before:
            self._announce(status)

    def write(self, status_for: Callable[[Request], RequestStatus]) -> None:
        """Write over our own last status, whatever a person has said since; `status_for` gets the request as it is by now."""
        with self.lock:
            for _ in range(_WRITE_TRIES):
                with suppress(ResourceConflict):
                    return self.claim(status_for(self.request))
                now = self._api.get(self.request)
                if (now.uid, now.claimed_by) != (self.request.uid, self.request.claimed_by):
                    break
                self.request = now
            raise ResourceConflict(
                "cannot update the status: another client modified the resource", subject=self.request.name
            )

    def event(self, reason: str, message: str, *, is_bad: bool = False) -> None:
        """Create a Kubernetes event; that it cannot be created is no failure of the request."""
        try:
            self._api.create_event(
                self.request, severity="Warning" if is_bad else "Normal", reason=reason, message=message
            )
        except KubernetesError as error:
            self._parts.context.events.emit("request.word_lost", level="warning", **self._place, **error_fields(error))

    def _announce(self, status: RequestStatus) -> None:
        failure = status.failure
        phase = status.phase
        next_step = status.recovery.next_step if status.recovery else ""
        plan = next((each.message for each in status.conditions if each.name == "Planned" and each.holds), "")
        told = hint(failure.message if failure else plan, next_step)
        self.event(
            phase.value, told or _WITHOUT_PLAN.get(phase, "the recovery was not started"), is_bad=failure is not None
        )
        self._parts.context.events.emit(
            "request.answered",
            level="warning" if failure else "info",
            **self._place,
            phase=phase.value,
            error_code=failure.code if failure else None,
            error=failure.message if failure else None,
        )
        if phase.is_final:
            cluster = self.request.cluster if self.request.cluster in self._parts.controllers else ""
            self._parts.metrics.add("requests_answered", cluster=cluster, kind=self.request.kind, phase=phase.value)


class _CutOff(Exception):
    """The process stops during the last look. Unlike Cancelled, this does not end the recovery: it stays approved."""


class _Outdated(Exception):
    """The approved plan is not begun, and another one is made."""


class _Turn(_Answering):
    """One move about one request. `make` raises Cancelled, and KubernetesError where the status cannot be written."""

    def __init__(
        self, parts: RequestParts, request: Request, open_session: Callable[[], AbstractContextManager[Session]]
    ) -> None:
        super().__init__(parts, request)
        self._open_session = open_session
        self._clock = parts.context.clock
        self._spec = spec_of(request)
        self._answer = answer_of(request)
        self._by = f"{request.kind} {request.namespace}/{request.name}"
        self._entries: list[JournalEntry] = []

    def make(self, move: Move) -> None:
        if move is Move.ASSESS:
            self._assess()
        elif move is Move.EXPLAIN:
            status = awaiting_approval(self.request, self._answer, is_new=False)
            self.claim(status)
            if self._spec.approved:
                why = next(each for each in status.conditions if each.name == "Approved")
                self.event(why.reason, why.message, is_bad=True)
        elif move is Move.RELEASE:
            self._release()
        elif move is Move.CLOSE:
            self.claim(self._closed())
        else:
            self._run(has_word=move is Move.RUN)

    def _closed(self) -> RequestStatus:
        answer = self._answer.replace(plan=None, steps=(), progress="", next_step="")
        return replace(recovery_status(RequestPhase.ABORTED, answer), finished_at=self._clock.now())

    def _assess(self) -> None:
        if malformed := self.request.malformed:
            failure = Failure(
                UsageError.code,
                malformed,
                hint(
                    "Correct the spec. For a description of its fields, run:",
                    ShellCommand("kubectl explain etcdrecovery.spec"),
                ),
            )
            self.claim(recovery_status(RequestPhase.BLOCKED, RecoveryAnswer(held=self._answer.held), failure=failure))
            return
        self._answer = RecoveryAnswer(held=self._answer.held, observed_spec=self._spec)
        self.claim(recovery_status(RequestPhase.ASSESSING, self._answer))
        try:
            with self._open_session() as session:
                plan = self._plan(replace(session, by=self._by))
        except Cancelled:
            raise
        except Exception as error:  # noqa: BLE001 - whatever it is, its author wants to read it
            failure = Failure.of(as_ours(error))
            self.write(lambda now: blocked(now, self._answer, failure))
        else:
            self.write(lambda now: awaiting_approval(now, self._answer.replace(**planned(plan)), is_new=True))

    def _plan(self, session: Session) -> Plan:
        """Hold where that was said, look, and keep the plan. The answer gets what is known on the way."""
        choice = parse_plan_choice(PlanChoice(**self._spec.choice))
        need_checked_members(session.target)
        _need_no_recovery(session)
        if self._spec.hold and session.control_plane is not None:
            session.control_plane.hold(stops_failing=True, deadline=_HOLD_SECONDS)
            self._answer = self._answer.replace(held=True)
            self.write(lambda _: recovery_status(RequestPhase.ASSESSING, self._answer))
            self.event(
                "Held", "new pods of the StatefulSet are blocked by a scheduling gate; running pods are not affected"
            )
        look = session.look(choice)
        session.context.raise_if_cancelled()  # what was cut off has seen too little
        self._answer = self._answer.replace(**assessed(self.request, look.assessment, look.candidates))
        try:
            plan = session.plan(look, choice.options)
        except NothingPossible as error:
            error.next_step = (
                "See status.options for the list of recovery methods. Each entry shows how to select the method or "
                "why it is unavailable."
            )
            raise
        _need_key(plan, look)
        _proposals(session).create(plan)
        return plan

    def _release(self) -> None:
        request = self.request
        try:
            with self._open_session() as session:
                _need_no_recovery(session)
                stays = end_hold(session.control_plane)
        except RecoveryLocked:
            stays = ["the StatefulSet's pods cannot be scheduled until the current recovery finishes"]
        is_over = request.phase is not None and request.phase.is_final
        phase = request.phase if is_over and request.phase else RequestPhase.PENDING
        answer = self._answer.replace(held=False) if is_over else RecoveryAnswer()
        status = replace(recovery_status(phase, answer), started_at=request.started_at, finished_at=request.finished_at)
        self.write(lambda _: status)
        told = stays[0] if stays else "the scheduling gate was removed from the StatefulSet's pod template"
        self.event("StaysHeld" if stays else "Released", told, is_bad=bool(stays))

    def _run(self, *, has_word: bool) -> None:
        shown = self._answer.plan
        if shown is None:
            self._plan_anew("the status does not contain a plan")
            return
        said = {"approved": shown.digest, "retry": self._spec.retry, "abort": self._spec.abort}
        self._answer = self._answer.having_seen(**said).replace(next_step="")
        self.claim(self._running())
        try:
            with self._open_session() as session:
                outcome = self._carry_out(session, shown.recovery_id, shown.digest, has_word=has_word)
        except (Cancelled, _CutOff):
            return  # it stays `Running`: whoever leads next goes on, or aborts
        except _Outdated as why:
            self._plan_anew(str(why))
            return
        except Exception as error:  # noqa: BLE001 - as above
            self._fail(Failure.of(as_ours(error)))
            return
        if outcome is not None and outcome.report.begun_at is not None:
            self._end(outcome)
        elif self._spec.abort:
            self.write(lambda _: self._closed())
        else:
            self._plan_anew("the recovery ended before its first step ran")

    def _carry_out(self, session: Session, recovery_id: str, digest: str, *, has_word: bool) -> RecoveryOutcome | None:
        """Begin, resume or abort, as the journal and the spec have it; None: aborted before it was begun."""
        ports = session.ports()
        begun = ports.journal.plan(recovery_id)
        plan = begun or _proposals(session).plan(recovery_id)
        self._entries = list(ports.journal.entries(recovery_id)) if begun else []
        why = "" if self._entries else why_outdated(self.request, plan, now=self._clock.now())
        if not self._entries and (why or self._spec.abort):
            release_unused_lock(recovery_id, ports)
            if begun is not None:  # it was cut off, or kept back by an owner of the set, before its first entry
                abort_recovery(recovery_id, ports, by=self._by)
            if self._spec.abort:
                return None
            raise _Outdated(why)
        if plan is None or str(plan.digest) != digest:
            raise JournalDamaged(
                f"the plan in the journal does not match the approved digest {digest}",
                subject=f"recovery {recovery_id}",
            )
        self._answer = self._answer.replace(**progressed(plan, self._entries))
        state = JournalProgress.of(self._entries).state
        on_entry = partial(self._show, plan)
        if not has_word and (entry := needs_word(self._entries)) is not None:
            kind = StepFailed if entry.kind is EntryKind.FAILED else HandsNeeded
            raise kind(f"step {entry.step}: {entry.detail}", subject=f"recovery {recovery_id}")
        if state is RecoveryState.ABORTING or (self._spec.abort and not state.is_over):
            return abort_recovery(recovery_id, ports, by=self._by, on_entry=on_entry)

        def facts_now() -> PlanFacts:
            with suppress(Cancelled):
                facts = session.facts_now(plan)
                session.context.raise_if_cancelled()
                return facts
            raise _CutOff

        if begun is None:
            return run_plan(plan, ports, by=self._by, facts_now=facts_now, on_entry=on_entry)
        return resume_recovery(recovery_id, ports, by=self._by, facts_now=facts_now, on_entry=on_entry)

    def _running(self) -> RequestStatus:
        status = recovery_status(RequestPhase.RUNNING, self._answer)
        started_at = self.request.started_at
        return replace(status, claimed_by=self._parts.holder, started_at=started_at or self._clock.now())

    def _show(self, plan: Plan, entry: JournalEntry) -> None:
        """Show one entry of the journal; a recovery waits for no API, and goes on when its resource is deleted."""
        with self.lock, suppress(KubernetesError):
            self._entries.append(entry)
            self._answer = self._answer.replace(**progressed(plan, self._entries))
            self.write(lambda _: self._running())
            if entry.kind in _STEP_EVENTS:
                told = f"{entry.step}: {entry.detail or plan.step(entry.step).title}"
                self.event(_STEP_EVENTS[entry.kind], told, is_bad=entry.kind is EntryKind.FAILED)

    def _fail(self, failure: Failure) -> None:
        progress = JournalProgress.of(self._entries)
        if progress.begun_at is not None or not progress.state.is_over:
            self.write(lambda now: stopped(now, self._answer, failure))
        elif failure.code == PlanStale.code:
            self._plan_anew(failure.message)
        else:  # the last look has failed, and with that the plan is used up
            self.write(lambda now: blocked(now, self._answer, failure))

    def _end(self, outcome: RecoveryOutcome) -> None:
        is_finished = outcome.state is RecoveryState.FINISHED
        report = reported(outcome.report, outcome.warnings, is_finished=is_finished)
        answer = self._answer.replace(report=report, held=self._answer.held and not is_finished)
        status = recovery_status(RequestPhase.COMPLETED if is_finished else RequestPhase.ABORTED, answer)
        self.write(lambda now: replace(status, started_at=now.started_at, finished_at=self._clock.now()))

    def _plan_anew(self, why: str) -> None:
        self.write(lambda _: recovery_status(RequestPhase.PENDING, RecoveryAnswer(held=self._answer.held)))
        self.event("PlanStale", f"{why}. Nothing was changed. The new plan requires a new approval.", is_bad=True)


def _proposals(session: Session) -> DirectoryJournal:
    """Return where plans wait for their approval: beside the journals, in which each would be a recovery to resume."""
    return DirectoryJournal(recoveries_dir(session.state_dir, session.layout.cluster).with_name("proposals"))


def _need_no_recovery(session: Session) -> None:
    if (lock := session.lock()) is not None:
        raise RecoveryLocked(
            f"recovery {lock.recovery_id}, started by {lock.by}, has not finished",
            next_step=hint(
                "Resume or abort that recovery first. To see its progress, run:",
                ShellCommand(f"etcd-dr recover status {lock.recovery_id}"),
            ),
        )


def _need_key(plan: Plan, look: Look) -> None:
    if plan.way is Way.RESTORE and look.key_error is not None:
        raise IdentityMissing(
            f"the operator has no private key that can decrypt snapshot {plan.chosen.target}: {look.key_error}",
            next_step=hint(
                "Set the Helm value recovery.identitySecretName to a Secret that contains the key. Alternatively, "
                "run the recovery on a machine that has the key:",
                ShellCommand(f"etcd-dr recover run --cluster {plan.cluster} --identity FILE"),
            ),
        )


@contextmanager
def _open_session(target: Target, pods: PodsSection, state_dir: Path, context: Context) -> Iterator[Session]:
    with closing(open_statefulset(pods)) as statefulset:
        need_recovery_rights(statefulset)
    with ExitStack() as opened:
        store = opened.enter_context(closing(open_target_store(target, context)))
        plane = opened.enter_context(closing(open_control_plane(target, context)))
        yield Session(target, store, layout_of(target.need_store(), target.name or ""), plane, context, state_dir)


def make_recovery_controller(parts: RequestParts, targets: Mapping[str, Target]) -> RecoveryController:
    """Return the controller for those clusters that run in pods. Raises ConfigError; no call is made yet."""
    sessions: dict[str, OpenSession] = {}
    for name, target in targets.items():
        plane = target.control_plane
        if plane is None or plane.platform != "pods" or plane.pods is None:
            continue
        if target.state_dir is None:
            raise ConfigError(
                "recoveries require persistent storage for plans, journals and database copies",
                subject="kubernetes.recoveries",
                next_step="Set state_dir to a directory on a persistent volume.",
            )
        sessions[name] = partial(_open_session, target, plane.pods, target.state_dir)
    return RecoveryController(parts, sessions)
