"""The controller for EtcdRecovery resources. Its rules are in domain/operator/recovery_requests.py.

- The controller uses the same planner, checks, journal and executor as `etcd-dr restore`, so a user can continue a
  recovery from the CLI at any point.
- The leader runs one thread per cluster. It claims each action with a conditional status update, so it never acts on an
  outdated version of a resource.
- A plan that awaits approval is kept in the state directory. The controller loads plans only from that directory or
  from the journal, and runs a plan only if its digest was approved. If a plan is missing, expired or stale, the
  controller creates a new plan, which needs a new approval.
- The recovery lock in the store belongs to the resource, not the process, so a replacement pod can resume the recovery.
  The controller never takes over another owner's lock.
- If a status update fails, the phase stays `Running`, and the next reconciliation reads the outcome from the journal.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from threading import RLock

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.journal import DirectoryJournal
from etcd_dr.config.target import Target
from etcd_dr.domain.operator.recovery_fields import RecoveryResourceDetails
from etcd_dr.domain.operator.recovery_requests import (
    RecoveryRequestAction,
    assessment_fields,
    awaiting_approval_status,
    blocked_status,
    details_of,
    find_blocking_entry,
    newly_lost_nodes,
    next_recovery_action,
    outdated_plan_reason,
    plan_fields,
    progress_fields,
    recovery_status,
    spec_of,
    stopped_status,
    summarize_report,
    unsupported_platform_status,
)
from etcd_dr.domain.operator.requests import RequestKind, RequestPhase, RequestResource, RequestStatus, rejected_status
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.planning.planner import choose_candidate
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
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.logs import error_fields, log_failure, wrap_error
from etcd_dr.operator.requests import RequestDependencies, RequestWatch
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import SchedulingBlocker
from etcd_dr.wiring.copies import open_or_defer, with_copies
from etcd_dr.wiring.nodes import open_control_plane
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import recoveries_dir
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.wiring.stores import layout_of, open_target_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.applications.check import await_workloads
from etcd_dr.workflows.recovery.applications.lost_pods import release_lost_pods
from etcd_dr.workflows.recovery.execution.run import (
    RecoveryOutcome,
    abort_recovery,
    release_orphaned_lock,
    resume_recovery,
    run_plan,
    unblock_scheduling,
)
from etcd_dr.workflows.recovery.execution.safety_copies import copy_old_data
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession, require_tls_verification
from etcd_dr.workflows.recovery.unattended import plan_unattended

_RECONCILE_INTERVAL_SECONDS = 5.0
_HOLD_TIMEOUT_SECONDS = 120.0
_MAX_WRITE_ATTEMPTS = 5
_STEP_EVENTS = {EntryKind.DONE: "StepDone", EntryKind.FAILED: "StepFailed", EntryKind.UNDONE: "StepUndone"}
_MESSAGES_WITHOUT_PLAN = {RequestPhase.ASSESSING: "assessing the members, the PVCs and the store"}
RecoverySessionFactory = Callable[[Context], AbstractContextManager[RecoverySession]]


class RecoveryController:
    """Reconciles EtcdRecovery resources in background threads."""

    def __init__(self, parts: RequestDependencies, sessions: Mapping[str, RecoverySessionFactory]) -> None:
        self._parts = parts
        self._sessions = sessions
        self._running: dict[str, CancellationSwitch] = {}
        self.watch = RequestWatch(RequestKind.RECOVERY, parts, on_change=self._on_change)
        self._loops = [
            BackgroundLoop(
                f"recoveries-{name}",
                partial(self.reconcile, name),
                interval=_RECONCILE_INTERVAL_SECONDS,
                on_error=self._handle_error,
            )
            for name in ("", *sessions)
        ]
        for cluster in sessions:
            parts.metrics.initialize(cluster=cluster, kind=RequestKind.RECOVERY.value)

    def start(self) -> None:
        for loop in (self.watch, *self._loops):
            loop.start()

    def stop(self) -> None:
        """Stop the controller's threads and wait for them to exit.

        A running recovery is interrupted by the process-wide cancellation signal, not by this method.
        """
        for loop in (self.watch, *self._loops):
            loop.request_stop()
        for loop in (self.watch, *self._loops):
            loop.stop()

    def reconcile(self, cluster: str) -> None:
        """Reconcile a cluster's recovery requests.

        If `cluster` is an empty string, reject new requests for unsupported clusters instead.
        """
        for request in sorted(self.watch.resources(), key=lambda request: request.created_at):
            with suppress(ResourceConflict, ResourceMissing):  # the watch will deliver the newer state
                if not cluster and request.cluster not in self._sessions and request.phase is None:
                    self._reject(request)
                elif cluster and request.cluster == cluster and request.phase is not RequestPhase.REFUSED:
                    self._perform(request, next_recovery_action(request))

    def _reject(self, request: RequestResource) -> None:
        now = self._parts.context.clock.now()
        controllers = self._parts.controllers
        status = unsupported_platform_status(request.cluster, at=now)
        if request.cluster not in controllers:
            message = f"unknown cluster; this operator manages: {', '.join(sorted(controllers))}"
            status = rejected_status(reason="UnknownCluster", message=message, at=now)
        _RecoveryStatusWriter(self._parts, request).claim(status)

    def _perform(self, request: RequestResource, action: RecoveryRequestAction) -> None:
        if action is RecoveryRequestAction.WAIT:
            return
        with self._parts.leadership.work(request.cluster) as term:
            if term is None or term.cancellation.is_cancelled:
                return
            switch = CancellationSwitch()
            if action in (RecoveryRequestAction.RUN, RecoveryRequestAction.CONTINUE) and not spec_of(request).abort:
                self._running[request.uid] = switch
            try:
                with term.cancellation.on_cancel(lambda: switch.cancel(term.cancellation.reason)), suppress(Cancelled):
                    open_session = partial(
                        self._sessions[request.cluster], self._parts.context.with_cancellation(switch)
                    )
                    _RecoveryActionRunner(self._parts, request, open_session).perform(action)
            finally:
                self._running.pop(request.uid, None)

    def _on_change(self) -> None:
        for request in self.watch.resources():
            if spec_of(request).abort and (switch := self._running.get(request.uid)) is not None:
                switch.cancel("spec.abort")
        for loop in self._loops:
            loop.wake()

    def _handle_error(self, error: Exception) -> None:
        self._parts.metrics.add("kubernetes_call_failures", code=wrap_error(error).code)
        log_failure(self._parts.context.events, "requests.failed", error)


class _RecoveryStatusWriter:
    """Writes the status and the Kubernetes Events of one recovery request. This class is thread-safe.

    `request` contains the latest known version of the resource.
    """

    def __init__(self, parts: RequestDependencies, request: RequestResource) -> None:
        self.request = request
        self._parts = parts
        self._api = parts.api
        self._log_fields = {"cluster": request.cluster, "request": f"{request.kind}/{request.name}"}
        self.lock = RLock()

    def claim(self, status: RequestStatus) -> None:
        """Write the status, or raise ResourceConflict if the resource has changed since it was read."""
        previous_phase = self.request.phase
        self.request = self._api.update_status(self.request, status)
        if status.phase is not previous_phase:
            self._announce(status)

    def write(self, build_status: Callable[[RequestResource], RequestStatus]) -> None:
        """Write the status, retrying on conflicts as long as no other process has claimed the request."""
        with self.lock:
            for _ in range(_MAX_WRITE_ATTEMPTS):
                with suppress(ResourceConflict):
                    return self.claim(build_status(self.request))
                current = self._api.get(self.request)
                if (current.uid, current.claimed_by) != (self.request.uid, self.request.claimed_by):
                    break
                self.request = current
            raise ResourceConflict(
                "cannot update the status: another client modified the resource", subject=self.request.name
            )

    def create_event(self, reason: str, message: str, *, is_warning: bool = False) -> None:
        try:
            self._api.create_event(
                self.request, severity="Warning" if is_warning else "Normal", reason=reason, message=message
            )
        except KubernetesError as error:
            self._parts.context.events.emit(
                "request.word_lost", level="warning", **self._log_fields, **error_fields(error)
            )

    def _announce(self, status: RequestStatus) -> None:
        failure = status.failure
        phase = status.phase
        next_step = status.recovery.next_step if status.recovery else ""
        plan = next(
            (condition.message for condition in status.conditions if condition.name == "Planned" and condition.holds),
            "",
        )
        message = hint(failure.message if failure else plan, next_step)
        self.create_event(
            phase.value,
            message or _MESSAGES_WITHOUT_PLAN.get(phase, "the recovery was not started"),
            is_warning=failure is not None,
        )
        self._parts.context.events.emit(
            "request.answered",
            level="warning" if failure else "info",
            **self._log_fields,
            phase=phase.value,
            error_code=failure.code if failure else None,
            error=failure.message if failure else None,
        )
        if phase.is_final:
            cluster = self.request.cluster if self.request.cluster in self._parts.controllers else ""
            self._parts.metrics.add("requests_answered", cluster=cluster, kind=self.request.kind, phase=phase.value)


class _FinalCheckInterrupted(Exception):
    """Raised if the process is stopped while the recovery observes the cluster.

    Unlike `Cancelled`, this exception does not mark the recovery as finished, so the plan remains approved.
    """


class _ApprovedPlanOutdated(Exception): ...


class _RecoveryActionRunner(_RecoveryStatusWriter):
    """Performs one action for an EtcdRecovery.

    `perform` raises Cancelled if it is interrupted, and KubernetesError if the status cannot be written.
    """

    def __init__(
        self,
        parts: RequestDependencies,
        request: RequestResource,
        open_session: Callable[[], AbstractContextManager[RecoverySession]],
    ) -> None:
        super().__init__(parts, request)
        self._open_session = open_session
        self._clock = parts.context.clock
        self._spec = spec_of(request)
        self._details = details_of(request)
        self._owner = f"{request.kind} {request.namespace}/{request.name}"
        self._entries: list[JournalEntry] = []

    def perform(self, action: RecoveryRequestAction) -> None:
        if action is RecoveryRequestAction.ASSESS:
            self._assess()
        elif action is RecoveryRequestAction.EXPLAIN:
            status = awaiting_approval_status(self.request, self._details, is_new=False)
            self.claim(status)
            if self._spec.approved:
                approval = next(condition for condition in status.conditions if condition.name == "Approved")
                self.create_event(approval.reason, approval.message, is_warning=True)
        elif action is RecoveryRequestAction.RELEASE:
            self._release()
        elif action is RecoveryRequestAction.CLOSE:
            self.claim(self._aborted_status())
        else:
            self._run(is_user_requested=action is RecoveryRequestAction.RUN)

    def _aborted_status(self) -> RequestStatus:
        details = self._details.replace(plan=None, steps=(), progress="", next_step="")
        return replace(recovery_status(RequestPhase.ABORTED, details), finished_at=self._clock.now())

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
            self.claim(
                recovery_status(RequestPhase.BLOCKED, RecoveryResourceDetails(held=self._details.held), failure=failure)
            )
            return
        self._details = RecoveryResourceDetails(held=self._details.held, observed_spec=self._spec)
        self.claim(recovery_status(RequestPhase.ASSESSING, self._details))
        try:
            with self._open_session() as session:
                warn = partial(self.create_event, "CheckWarning", is_warning=True)
                plan = self._plan(replace(session, author=self._owner, warn=warn))
        except Cancelled:
            raise
        except Exception as error:  # noqa: BLE001 - every error is reported in the status
            failure = Failure.of(wrap_error(error))
            self.write(lambda current: blocked_status(current, self._details, failure))
        else:
            self.write(
                lambda current: awaiting_approval_status(
                    current, self._details.replace(**plan_fields(plan)), is_new=True
                )
            )

    def _plan(self, session: RecoverySession) -> Plan:
        """Assess the cluster, and save a recovery plan for the user to approve.

        If `spec.hold` is set, pod scheduling is blocked first. The resource's status is updated incrementally, so
        partial results are available even if planning fails.
        """
        choice = parse_plan_choice(self._spec.plan_options, now=session.context.clock.now())
        require_tls_verification(session.target)
        _raise_if_locked(session)
        if self._spec.hold and isinstance(session.control_plane, SchedulingBlocker):
            session.control_plane.hold(stops_failing=True, deadline=_HOLD_TIMEOUT_SECONDS)
            self._details = self._details.replace(held=True)
            self.write(lambda _: recovery_status(RequestPhase.ASSESSING, self._details))
            self.create_event(
                "Held", "new pods of the StatefulSet are blocked by a scheduling gate; running pods are not affected"
            )
        overview = session.assess(choice)
        session.context.raise_if_cancelled()  # an interrupted assessment is incomplete
        self._details = self._details.replace(
            **assessment_fields(self.request, overview.assessment, overview.candidates)
        )
        try:
            _require_decryption_key(
                choose_candidate(overview.candidates, choice.options, assessment=overview.assessment), overview
            )
            plan = plan_unattended(session, overview, choice)
        except NothingPossible as error:
            if choice.options.method in (None, RecoveryMethod.RESTORE) and overview.restore.ambiguity is not None:
                _require_decryption_key(overview.restore, overview)  # Without the key, the change log is unusable.
            error.next_step = (
                "See status.options for the list of recovery methods. Each entry shows how to select the method or "
                "why it is unavailable."
            )
            raise
        _open_proposals(session).create(plan)
        return plan

    def _release(self) -> None:
        request = self.request
        try:
            with self._open_session() as session:
                _raise_if_locked(session)
                warnings = unblock_scheduling(session.control_plane)
        except RecoveryLocked:
            warnings = ["the StatefulSet's pods cannot be scheduled until the current recovery finishes"]
        is_final = request.phase is not None and request.phase.is_final
        phase = request.phase if is_final and request.phase else RequestPhase.PENDING
        details = self._details.replace(held=False) if is_final else RecoveryResourceDetails()
        status = replace(
            recovery_status(phase, details), started_at=request.started_at, finished_at=request.finished_at
        )
        self.write(lambda _: status)
        message = warnings[0] if warnings else "the scheduling gate was removed from the StatefulSet's pod template"
        self.create_event("StaysHeld" if warnings else "Released", message, is_warning=bool(warnings))

    def _run(self, *, is_user_requested: bool) -> None:
        plan_status = self._details.plan
        if plan_status is None:
            self._request_new_plan("the status does not contain a plan")
            return
        spec_fields = {"approved": plan_status.digest, "retry": self._spec.retry, "abort": self._spec.abort}
        self._details = self._details.with_observed_spec(**spec_fields).replace(next_step="")
        self.claim(self._running_status())
        try:
            with self._open_session() as session:
                outcome = self._execute(
                    session, plan_status.recovery_id, plan_status.digest, is_user_requested=is_user_requested
                )
        except (Cancelled, _FinalCheckInterrupted):
            return  # the phase stays `Running`, so the next leader resumes or aborts
        except _ApprovedPlanOutdated as outdated:
            self._request_new_plan(str(outdated))
            return
        except Exception as error:  # noqa: BLE001 - every error is reported in the status
            self._fail(Failure.of(wrap_error(error)))
            return
        if outcome is not None and outcome.report.begun_at is not None:
            self._finish(outcome)
        elif self._spec.abort:
            self.write(lambda _: self._aborted_status())
        else:
            self._request_new_plan("the recovery ended before its first step ran")

    def _execute(
        self, session: RecoverySession, recovery_id: str, digest: str, *, is_user_requested: bool
    ) -> RecoveryOutcome | None:
        """Start, resume or abort the recovery according to the journal and the spec.

        Return None if the recovery was aborted before it started.
        """
        proposal = _open_proposals(session).plan(recovery_id)
        ports = session.with_store_access_of(proposal or session.journal().plan(recovery_id)).ports()
        journal_plan = ports.journal.plan(recovery_id)
        plan = journal_plan or proposal
        self._entries = list(ports.journal.entries(recovery_id)) if journal_plan else []
        reason = "" if self._entries else outdated_plan_reason(self.request, plan, now=self._clock.now())
        if not self._entries and (reason or self._spec.abort):
            release_orphaned_lock(recovery_id, ports)
            # The journal has a plan but no entries if the run was interrupted or blocked by the StatefulSet's owner.
            if journal_plan is not None:
                abort_recovery(recovery_id, ports, by=self._owner, read_facts=lambda: journal_plan.facts)
            if self._spec.abort:
                return None
            raise _ApprovedPlanOutdated(reason)
        if plan is None or not plan.is_approved_by(digest):
            raise JournalDamaged(
                f"the plan in the journal does not match the approved digest {digest}",
                subject=f"recovery {recovery_id}",
            )
        self._details = self._details.replace(**progress_fields(plan, self._entries))
        progress = JournalProgress.of(self._entries)
        state = progress.state
        lost = newly_lost_nodes(self.request, progress)
        on_entry = partial(self._publish_progress, plan)
        if not is_user_requested and (entry := find_blocking_entry(self._entries)) is not None:
            error_class = StepFailed if entry.kind is EntryKind.FAILED else HandsNeeded
            raise error_class(f"step {entry.step}: {entry.detail}", subject=f"recovery {recovery_id}")
        if state is RecoveryState.ABORTING or (self._spec.abort and not state.is_terminal):
            read_facts = partial(session.current_facts, plan)
            return abort_recovery(
                recovery_id, ports, by=self._owner, read_facts=read_facts, assume_lost=lost, on_entry=on_entry
            )

        def facts_now() -> PlanFacts:
            with suppress(Cancelled):
                facts = session.current_facts(plan)
                session.context.raise_if_cancelled()
                return facts
            raise _FinalCheckInterrupted

        if journal_plan is None:
            outcome = run_plan(plan, ports, by=self._owner, read_facts=facts_now, on_entry=on_entry)
        else:
            outcome = resume_recovery(
                recovery_id, ports, by=self._owner, read_facts=facts_now, assume_lost=lost, on_entry=on_entry
            )
        if not state.is_terminal:
            outcome = release_lost_pods(outcome)
        kubeconfig = os.environ.get("KUBECONFIG")
        return copy_old_data(await_workloads(outcome, kubeconfig=Path(kubeconfig) if kubeconfig else None))

    def _running_status(self) -> RequestStatus:
        status = recovery_status(RequestPhase.RUNNING, self._details)
        started_at = self.request.started_at
        return replace(status, claimed_by=self._parts.holder, started_at=started_at or self._clock.now())

    def _publish_progress(self, plan: Plan, entry: JournalEntry) -> None:
        """Write a journal entry to the resource status. API errors do not stop the recovery."""
        with self.lock, suppress(KubernetesError):
            self._entries.append(entry)
            self._details = self._details.replace(**progress_fields(plan, self._entries))
            self.write(lambda _: self._running_status())
            if entry.kind in _STEP_EVENTS:
                message = f"{entry.step}: {entry.detail or plan.step(entry.step).title}"
                self.create_event(_STEP_EVENTS[entry.kind], message, is_warning=entry.kind is EntryKind.FAILED)

    def _fail(self, failure: Failure) -> None:
        progress = JournalProgress.of(self._entries)
        if failure.code == PlanStale.code and progress.state is RecoveryState.ABORTED:
            self._request_new_plan(failure.message, is_undone=progress.started_at is not None)
        elif progress.started_at is not None or not progress.state.is_terminal:
            self.write(lambda current: stopped_status(current, self._details, failure))
        else:  # the final check before the first step failed, so the plan cannot be reused
            self.write(lambda current: blocked_status(current, self._details, failure))

    def _finish(self, outcome: RecoveryOutcome) -> None:
        is_finished = outcome.state is RecoveryState.FINISHED
        report = summarize_report(outcome.report, outcome.warnings, is_finished=is_finished)
        details = self._details.replace(report=report, held=self._details.held and not is_finished)
        status = recovery_status(RequestPhase.COMPLETED if is_finished else RequestPhase.ABORTED, details)
        self.write(lambda current: replace(status, started_at=current.started_at, finished_at=self._clock.now()))

    def _request_new_plan(self, reason: str, *, is_undone: bool = False) -> None:
        self.write(lambda _: recovery_status(RequestPhase.PENDING, RecoveryResourceDetails(held=self._details.held)))
        result = "The recovery was aborted before it replaced any data" if is_undone else "Nothing was changed"
        self.create_event("PlanStale", f"{reason}. {result}. The new plan requires a new approval.", is_warning=True)


def _open_proposals(session: RecoverySession) -> DirectoryJournal:
    """Return the storage for plans that await approval.

    These plans are stored separately from the recovery journals, because a plan in a journal is treated as a recovery
    that must be resumed.
    """
    return DirectoryJournal(recoveries_dir(session.state_dir, session.cluster).with_name("proposals"))


def _raise_if_locked(session: RecoverySession) -> None:
    if (lock := session.find_lock()) is not None:
        raise RecoveryLocked(
            f"recovery {lock.recovery_id}, started by {lock.by}, has not finished",
            next_step=hint(
                "Resume or abort that recovery first. To see its progress, run:",
                ShellCommand(f"etcd-dr recover status {lock.recovery_id}"),
            ),
        )


def _require_decryption_key(method: Candidate, overview: RecoveryOverview) -> None:
    if method.method is RecoveryMethod.RESTORE and overview.key_error is not None:
        raise IdentityMissing(
            f"the operator has no private key that can decrypt snapshot {method.target}: {overview.key_error}",
            next_step=hint(
                "Set the Helm value recovery.identitySecretName to a Secret that contains the key. Alternatively, "
                "run the recovery on a machine that has the key:",
                ShellCommand(f"etcd-dr restore --cluster {overview.assessment.cluster} --identity FILE"),
            ),
        )


@contextmanager
def _open_session(
    target: Target, check_permissions: Callable[[], None], state_dir: Path, context: Context
) -> Iterator[RecoverySession]:
    check_permissions()
    context = replace(context, keeps_disk_reserve=False)
    with ExitStack() as stack:
        # The copies must remain usable if the main store's credentials are lost.
        store = (
            open_or_defer(target.stores[0], context, target.store_keys)
            if target.copies
            else open_target_store(target, context)
        )
        stack.callback(store.close)
        main = Archive(store, layout_of(target.require_store(), target.name or ""), context)
        archive = stack.enter_context(with_copies(main, target))
        plane = stack.enter_context(closing(open_control_plane(target, context)))
        yield ConfiguredRecoverySession(target, archive.cluster, archive, plane, context, state_dir)


def make_recovery_controller(parts: RequestDependencies, targets: Mapping[str, Target]) -> RecoveryController:
    """Create the recovery controller for the clusters whose platform the operator can recover.

    Raises ConfigError if any of these clusters has no state directory configured.
    """
    sessions: dict[str, RecoverySessionFactory] = {}
    for name, target in targets.items():
        check_permissions = platform_wiring(target.platform).operator_permission_check(target)
        if check_permissions is None:
            continue
        if target.state_dir is None:
            raise ConfigError(
                "recoveries require persistent storage for plans, journals and database copies",
                subject="kubernetes.recoveries",
                next_step="Set state_dir to a directory on a persistent volume.",
            )
        sessions[name] = partial(_open_session, target, check_permissions, target.state_dir)
    return RecoveryController(parts, sessions)
