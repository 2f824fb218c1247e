"""Run a confirmed recovery plan, or resume or abort an interrupted recovery.

1. Lock the local workspace to exclude other processes, acquire the recovery lock in the store to exclude other
   machines, and save the plan.
2. If etcd runs in a StatefulSet, block pod scheduling. Before the first step, check that the plan is still up to date.
3. Execute or undo the steps (see `run_steps.py`). If the plan becomes stale before any data was moved, undo them.
4. Write the final journal entry, delete or encrypt the local files (see `kept_files.py`), write the report, unblock pod
   scheduling and release the recovery lock.

A run changes nothing unless the configured platform supports all of the steps that it would execute or undo.

If a run is interrupted, its journal and lock remain in the store, so another machine can resume or abort the recovery.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import (
    CONSENTS_FACT,
    LOST_NODES_FACT,
    NAMELESS_DIGEST_FACT,
    EntryKind,
    JournalEntry,
    JournalProgress,
    RecoveryLock,
    RecoveryState,
    StepFacts,
)
from etcd_dr.domain.recovery.execution.lost_nodes import describe_lost_nodes, without_nodes
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.reporting.report import (
    RecoveryReport,
    compose_report,
    report_markdown,
    with_availability,
    with_safety_copies,
)
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.recovery.undo import undo_command, undo_hint
from etcd_dr.domain.text import escape_unprintable, format_count, format_timestamp
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    ForeignCluster,
    JournalDamaged,
    NodeError,
    OwnerActive,
    PlanStale,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane, SchedulingBlocker
from etcd_dr.ports.files import JournalStore
from etcd_dr.workflows.defragmentation_record import await_defragmentation
from etcd_dr.workflows.fallback import call_store
from etcd_dr.workflows.journal.lock import (
    AcquiredRecoveryLock,
    acquire_lock,
    has_finished_journal,
    read_lock,
    release_all_locks,
)
from etcd_dr.workflows.journal.store import JournalRecorder, OnEntry, require_plan
from etcd_dr.workflows.recovery.execution.abort import AbortScope, check_abort, undo_recovery
from etcd_dr.workflows.recovery.execution.foreign_stores import mark_foreign_copies
from etcd_dr.workflows.recovery.execution.gate import Gate, ReadPlanFacts
from etcd_dr.workflows.recovery.execution.kept_files import (
    discard_working_files,
    encrypt_kept_files,
    list_copies,
    list_survivor_copies,
)
from etcd_dr.workflows.recovery.execution.run_steps import execute_steps, find_steps_to_undo
from etcd_dr.workflows.recovery.execution.silent_nodes import (
    advise_on_silent_nodes,
    advising_on_silent_nodes,
    check_resume,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution, RecoveryPorts
from etcd_dr.workflows.recovery.steps.handlers import check_platform_supports, describe_lasting_changes
from etcd_dr.workflows.store_writes import STORE_FAILURES

_UNBLOCK_TIMEOUT_SECONDS = 60.0
_LOCKED_FACT = "locked"
_NEW_PLAN_HINT = hint("Nothing was changed. To create a new plan, run:", ShellCommand("etcd-dr restore"))


@dataclass(frozen=True, slots=True)
class RecoveryOutcome:
    """The result of a finished or aborted recovery.

    `warnings` contains messages for the user, for example that the recovery lock could not be released. `lag` is the
    number of journal entries that have not been saved to the store. `ports` are those of the run that has returned the
    outcome, and are None if it was only read from the journal.
    """

    plan: Plan
    state: RecoveryState
    report: RecoveryReport
    warnings: tuple[str, ...]
    lag: int
    progress: JournalProgress = field(compare=False, repr=False)
    ports: RecoveryPorts | None = field(default=None, compare=False, repr=False)


def run_plan(
    plan: Plan,
    ports: RecoveryPorts,
    *,
    by: str,
    read_facts: ReadPlanFacts,
    on_entry: OnEntry = lambda _: None,
    checked: Mapping[str, JournalEntry] | None = None,
) -> RecoveryOutcome:
    """Run a confirmed plan from its first step. For `checked`, see `RecoveryExecution`.

    `on_entry` is called with each journal entry, possibly from another thread. Raises UsageError, RecoveryLocked,
    PlanStale, HandsNeeded, Cancelled, Busy or StepFailed (chained to its cause). Journal write errors propagate.
    """
    check_platform_supports(plan.steps, ports)
    with _open_run(plan, ports, by=by, on_entry=on_entry, checked=checked, is_new=True) as run:
        state = run.execution.recorder.progress.state
        if run.execution.recorder.entries:
            if state.is_terminal:
                run.release()
            raise _already_started_error(plan.recovery_id, state)
        gate = Gate(run.execution, read_facts)
        run.start(gate)
        return run.execute(gate, read_facts, is_resumed=False)


def resume_recovery(
    recovery_id: str,
    ports: RecoveryPorts,
    *,
    by: str,
    read_facts: ReadPlanFacts,
    force_unlock: bool = False,
    assume_lost: Sequence[str] = (),
    on_entry: OnEntry = lambda _: None,
) -> RecoveryOutcome:
    """Resume an interrupted recovery, without the nodes in `assume_lost` and those that were declared lost earlier.

    If `force_unlock` is set, the recovery lock is acquired even if another user or machine holds it. If the recovery has
    already finished or been aborted, this function only rewrites the report and releases the lock.

    Raises the same errors as `run_plan`, and UsageError if the recovery is being aborted or a declaration is false.
    Raises RecoveryError if the remaining nodes cannot complete the plan.
    """
    plan = require_plan(recovery_id, ports.journal)
    with _open_run(plan, ports, by=by, force_unlock=force_unlock, on_entry=on_entry) as run:
        state = run.execution.recorder.progress.state
        if state.is_terminal:
            return run.finalize()
        if state is RecoveryState.ABORTING:
            error = _already_started_error(recovery_id, state)
            error.next_step = hint(advise_on_silent_nodes(run.execution, read_facts), error.next_step)
            raise error
        done = run.execution.recorder.progress.done
        check_platform_supports([step for step in plan.steps if step.id not in done], ports)
        if state is RecoveryState.NEW:  # If a node has been lost, the plan is stale, and a new one is better.
            gate = Gate(run.execution, read_facts)
            run.start(gate)
            return run.execute(gate, read_facts, is_resumed=False)
        run.check_digest()
        lost = check_resume(run.execution.position, ports, read_facts, assume_lost)
        run.block_scheduling()
        run.execution.recorder.write(EntryKind.RESUMED, facts=run.origin_facts(lost))
        remaining = run.without_lost_nodes()
        return remaining.execute(Gate(remaining.execution, read_facts), read_facts, is_resumed=True)


def read_recovery_outcome(recovery_id: str, journal: JournalStore) -> RecoveryOutcome:
    plan = require_plan(recovery_id, journal)
    entries = journal.entries(recovery_id)
    progress = JournalProgress.of(entries)
    return RecoveryOutcome(plan, progress.state, compose_report(plan, entries), (), journal.lag, progress)


def preview_abort(
    plan: Plan, ports: RecoveryPorts, *, read_facts: ReadPlanFacts, assume_lost: Sequence[str] = ()
) -> AbortScope:
    """Return what an abort would do now, or raise the error with which it would refuse. Nothing is changed."""
    with ports.workspaces.acquire(plan.recovery_id) as workspace:
        recorder = JournalRecorder(plan, ports.journal, ports.context, by="")
        return check_abort(RecoveryExecution(plan, ports, workspace, recorder), read_facts, assume_lost)


def abort_recovery(
    recovery_id: str,
    ports: RecoveryPorts,
    *,
    by: str,
    read_facts: ReadPlanFacts,
    force_unlock: bool = False,
    assume_lost: Sequence[str] = (),
    on_entry: OnEntry = lambda _: None,
) -> RecoveryOutcome:
    """Undo the steps of a recovery in reverse order, except on the nodes that are declared lost (see `abort.py`).

    An interrupted abort can be retried. Changes that cannot be undone, such as a newly saved snapshot, are reported as
    warnings. Raises the errors of `run_plan` and `check_abort`, and UsageError if the recovery has already finished.
    """
    release_orphaned_lock(recovery_id, ports)
    plan = require_plan(recovery_id, ports.journal)
    with _open_run(plan, ports, by=by, force_unlock=force_unlock, on_entry=on_entry, is_abort=True) as run:
        recorder = run.execution.recorder
        state = recorder.progress.state
        if state is RecoveryState.FINISHED:
            run.finalize()
            time_suffix = (
                f" at {format_timestamp(recorder.progress.finished_at)}" if recorder.progress.finished_at else ""
            )
            raise UsageError(
                f"cannot abort the recovery because it already finished{time_suffix}",
                subject=f"recovery {recovery_id}",
                next_step=undo_hint(undo_command(plan, recorder.progress))
                or hint("To see its steps, run:", ShellCommand(f"etcd-dr recover status {recovery_id}")),
                context={"state": state.value},
            )
        if state is not RecoveryState.ABORTED:
            check_platform_supports(find_steps_to_undo(run.execution), ports)
            run.undo(read_facts, assume_lost=assume_lost)
        return run.finalize()


def write_report(report: RecoveryReport, plan: Plan, entries: Sequence[JournalEntry], ports: RecoveryPorts) -> None:
    """Save the report of a journal, with a version for the stores that must not name objects and keys."""
    nameless = compose_report(
        plan.without_names(), [entry.without_names() for entry in entries], pod_release=report.pod_release
    )
    nameless = nameless.replace(safety_copies=report.safety_copies)
    if report.availability is not None:
        nameless = with_availability(nameless, report.availability.without_names())
    complete = partial(ports.complete_report_command, plan) if report.state == RecoveryState.FINISHED else str
    reports = {
        "report.json": (report.model_dump_json(indent=2), nameless.model_dump_json(indent=2)),
        "report.md": (report_markdown(report, complete), report_markdown(nameless)),  # The options can name a user.
    }
    for name, (body, without_names) in reports.items():
        ports.journal.put_report(plan.recovery_id, name, body.encode(), without_names=without_names.encode())


def find_orphaned_lock(recovery_id: str, ports: RecoveryPorts) -> RecoveryLock | None:
    """Return the lock left by a recovery that was killed before it saved its plan, or None if there is none."""
    archive = ports.shared_archive
    if archive is None or ports.journal.plan(recovery_id) is not None:
        return None
    lock = read_lock(archive)
    return lock if lock is not None and lock.recovery_id == recovery_id else None


def release_orphaned_lock(recovery_id: str, ports: RecoveryPorts) -> None:
    if find_orphaned_lock(recovery_id, ports) is not None:
        _release_store_lock(recovery_id, ports)


def unblock_scheduling(control_plane: ControlPlane | None) -> list[str]:
    if not isinstance(control_plane, SchedulingBlocker):
        return []
    try:
        blocked_pods = control_plane.release(deadline=_UNBLOCK_TIMEOUT_SECONDS)
    except NodeError as error:
        return [
            hint(
                f"Pod scheduling may still be blocked for the StatefulSet ({error.message}). To unblock it, run:",
                ShellCommand("etcd-dr recover unblock-pods"),
            )
        ]
    warning = hint(
        f"Pod scheduling remains blocked for the StatefulSet to prevent {', '.join(blocked_pods)} from starting with "
        "missing data. To recover the remaining members, run:",
        ShellCommand("etcd-dr restore"),
        "To start the blocked pods with whatever data they have, run:",
        ShellCommand("etcd-dr recover unblock-pods"),
    )
    return [warning] if blocked_pods else []


def _release_store_lock(recovery_id: str, ports: RecoveryPorts) -> None:
    """Release the lock in every store. Raises the first error if that fails in all of them."""
    if (archive := ports.shared_archive) is not None:
        failures = release_all_locks(archive, recovery_id)
        if len(failures) == len(archive.per_store):
            raise failures[0][1]


def _can_abort_without_consent(execution: RecoveryExecution) -> bool:
    """Return whether an abort would only delete prepared files and start the services that the recovery has stopped."""
    if execution.position.disruption is Disruption.REPLACE:
        return False
    return all(step.can_become_stale or step.disruption is Disruption.STOP for step in find_steps_to_undo(execution))


def _already_started_error(recovery_id: str, state: RecoveryState) -> UsageError:
    status = ShellCommand(f"etcd-dr recover status {recovery_id}")
    new_plan = hint(
        "A plan can run only once. To recover again, create a new plan:", ShellCommand("etcd-dr recover plan")
    )
    explanations = {
        RecoveryState.FINISHED: ("the recovery has already finished", hint("View the report:", status, new_plan)),
        RecoveryState.ABORTED: ("the recovery was aborted", new_plan),
        RecoveryState.ABORTING: (
            "the recovery is being aborted",
            hint("Complete the abort:", ShellCommand(f"etcd-dr recover abort {recovery_id}")),
        ),
    }
    resume = hint("To resume the recovery, run:", ShellCommand(f"etcd-dr recover resume {recovery_id}"))
    message, next_step = explanations.get(
        state, ("the recovery is already in progress", hint("Check its progress:", status, resume))
    )
    return UsageError(message, subject=f"recovery {recovery_id}", next_step=next_step, context={"state": state.value})


@contextmanager
def _open_run(
    plan: Plan,
    ports: RecoveryPorts,
    *,
    by: str,
    on_entry: OnEntry,
    checked: Mapping[str, JournalEntry] | None = None,
    force_unlock: bool = False,
    is_new: bool = False,
    is_abort: bool = False,
) -> Iterator[_RecoveryRun]:
    with ports.workspaces.acquire(plan.recovery_id) as workspace:
        lock = None
        if ports.shared_archive is not None:
            requested_lock = RecoveryLock(
                recovery_id=plan.recovery_id,
                by=by,
                place=ports.workspaces.location,
                since=ports.context.clock.now(),
                plan_digest=str(plan.digest),
            )
            with _explain_store_errors():
                mark_foreign_copies(ports.shared_archive)
                lock = acquire_lock(ports.shared_archive, requested_lock, force_unlock=force_unlock, is_abort=is_abort)
            conflict = "is recovering this cluster" if is_new else "is running this recovery or has finished it"
            for store, error in lock.skipped:
                ports.warn(
                    f"continuing without the recovery lock in store {store.name} "
                    f"({escape_unprintable(error.message)}). Make sure that no one else {conflict}."
                )
        try:
            if ports.shared_archive is not None and lock is not None:
                for store in ports.shared_archive.per_store:
                    if not lock.has_skipped(store):
                        await_defragmentation(store, ports.pause)
            if is_new:
                with _explain_store_errors():
                    ports.journal.create(plan)
            recorder = JournalRecorder(plan, ports.journal, ports.context, by=by, on_entry=on_entry)
        except EtcdDrError:
            if lock is not None and lock.is_new:
                _release_store_lock(plan.recovery_id, ports)
            raise
        yield _RecoveryRun(plan, RecoveryExecution(plan, ports, workspace, recorder, checked or {}), lock)


@contextmanager
def _explain_store_errors() -> Iterator[None]:
    try:
        yield
    except StoreError as error:
        error.next_step = hint(
            error.next_step,
            "Nothing was changed. The recovery needs write access to the store for its lock, its journal and a new "
            "snapshot.",
            "To continue without the store, first make sure that no one else is recovering this cluster. Then "
            "add --no-store-writes to the command.",
            "Without the store, you can resume the recovery only on this machine, and you must take a snapshot "
            "yourself afterward.",
        )
        raise


@dataclass(frozen=True, slots=True)
class _RecoveryRun:
    """A recovery run that holds the lock on its local workspace.

    If the run uses the store, it also holds the cluster's recovery lock. `plan` is the confirmed plan, whereas
    that of `execution` can lack the lost nodes.
    """

    plan: Plan
    execution: RecoveryExecution
    lock: AcquiredRecoveryLock | None

    def without_lost_nodes(self) -> _RecoveryRun:
        progress = self.execution.recorder.progress
        plan = without_nodes(self.plan, progress, progress.lost_nodes)
        return replace(self, execution=replace(self.execution, plan=plan))

    def start(self, gate: Gate) -> None:
        """Check that the plan is still up to date, then write the first journal entry.

        Raises PlanStale if the cluster has changed. If the check fails or is canceled, the recovery lock is released
        and the recovery is marked as aborted. However, if the error is OwnerActive, the lock is released without
        aborting the recovery, so that the plan can be run later.
        """
        plan = self.execution.plan
        subject = f"recovery {self.execution.recovery_id}"
        blocked_scheduling = False
        try:
            blocked_scheduling = self.block_scheduling()
            gate.check_start()
        except PlanStale as error:
            self._abort_before_start(error.message, blocked_scheduling=blocked_scheduling)
            next_step = hint(error.next_step, _NEW_PLAN_HINT)
            raise PlanStale(error.message, subject=subject, next_step=next_step) from error
        except OwnerActive:  # The plan remains usable after the StatefulSet's owner is paused.
            self.release()
            raise
        except EtcdDrError as error:
            self._abort_before_start(
                f"the final check before the recovery did not complete: {error}", blocked_scheduling=blocked_scheduling
            )
            if isinstance(error, Cancelled):
                raise Cancelled(error.message, subject=subject, next_step=_NEW_PLAN_HINT) from error
            raise
        facts = {"plan_digest": str(plan.digest), **self.origin_facts()}
        if (nameless := plan.without_names()) != plan:
            facts[NAMELESS_DIGEST_FACT] = str(nameless.digest)
        self.execution.recorder.write(EntryKind.BEGUN, detail=plan.chosen.summary, facts=facts)

    def block_scheduling(self) -> bool:
        """Keep the platform from starting members automatically. No-op if the plan affects no nodes.

        Return True if this call added the block.
        """
        control_plane = self.execution.ports.control_plane
        deadline = self.execution.limits.node_deadline
        return (
            isinstance(control_plane, SchedulingBlocker)
            and bool(self.execution.plan.required_nodes)
            and control_plane.hold(deadline=deadline)
        )

    def _abort_before_start(self, message: str, *, blocked_scheduling: bool) -> None:
        self.execution.recorder.write(EntryKind.ABORTED, detail=message)
        discard_working_files(self.execution)
        if blocked_scheduling:
            unblock_scheduling(self.execution.ports.control_plane)
        self.release()

    def check_digest(self) -> None:
        """Raise JournalDamaged if the plan was modified after it was confirmed."""
        start_entry = next((entry for entry in self.execution.recorder.entries if entry.kind is EntryKind.BEGUN), None)
        confirmed = start_entry.facts.get("plan_digest") if start_entry is not None else None
        plan = self.execution.plan
        if confirmed != str(plan.digest) and confirmed != str(plan.without_names().digest):
            raise JournalDamaged(
                f"the plan's digest is {plan.digest}, but the confirmed digest is {confirmed}",
                subject=f"recovery {plan.recovery_id}",
                next_step=hint(
                    "The plan was modified after it was confirmed. Abort the recovery to revert its changes:",
                    ShellCommand(f"etcd-dr recover abort {plan.recovery_id}"),
                ),
            )

    def execute(self, gate: Gate, read_facts: ReadPlanFacts, *, is_resumed: bool) -> RecoveryOutcome:
        try:
            with advising_on_silent_nodes(self.execution, read_facts):
                execute_steps(self.execution, gate, is_resumed=is_resumed)
        except PlanStale as error:
            raise self._end_stale_run(error, read_facts) from error
        self.execution.recorder.write(EntryKind.FINISHED)
        return self.finalize()

    def undo(self, read_facts: ReadPlanFacts, *, assume_lost: Sequence[str] = (), reason: str = "") -> None:
        recorder = self.execution.recorder
        scope = check_abort(replace(self.execution, plan=self.plan), read_facts, assume_lost)
        if recorder.progress.state is not RecoveryState.ABORTING or set(scope.lost) != set(
            recorder.progress.lost_nodes
        ):
            recorder.write(EntryKind.ABORTING, detail=reason, facts=self.origin_facts(scope.lost))
        execution = self.without_lost_nodes().execution
        with advising_on_silent_nodes(execution, read_facts):
            undo_recovery(scope, execution)
        if scope.unfinished is not None:
            recorder.write(EntryKind.STOPPED, detail=scope.unfinished.message)
            raise scope.unfinished
        recorder.write(EntryKind.ABORTED, detail=reason, facts=scope.facts)

    @property
    def _abort_result(self) -> AbortScope:
        """The nodes on which a finished abort has not put the old data back."""
        return AbortScope.recorded_in(self.execution.recorder.entries[-1])

    def _end_stale_run(self, error: PlanStale, read_facts: ReadPlanFacts) -> PlanStale:
        """Abort the recovery if that only starts what it has stopped. Otherwise, the user decides."""
        execution = self.execution
        if _can_abort_without_consent(execution):
            has_stopped = execution.position.disruption is Disruption.STOP
            self.undo(read_facts, reason=error.message)
            has_restarted = has_stopped and not self._abort_result.foreign
            for warning in self.finalize().warnings:
                execution.ports.warn(warning)
            next_step = hint(
                "The recovery was aborted, and has not replaced any data.",
                "The services that it had stopped were started again." if has_restarted else "",
                error.next_step,
                "If the cluster still needs a recovery, create a new plan:",
                ShellCommand("etcd-dr restore"),
            )
        else:
            execution.recorder.write(EntryKind.STOPPED, detail=error.message)
            next_step = hint(
                "The recovery is unfinished, and has not acted on this change.",
                advise_on_silent_nodes(execution, read_facts),
                error.next_step,
                "Check the current state of the cluster:",
                ShellCommand("etcd-dr recover assess"),
                "To end the recovery, run the following command. It states what would be lost before it asks:",
                ShellCommand(f"etcd-dr recover abort {execution.recovery_id}"),
                "If the change was not intended, revert it and resume the recovery:",
                ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
            )
        state = execution.recorder.progress.state.value
        subject = f"recovery {execution.recovery_id}"
        return PlanStale(error.message, subject=subject, next_step=next_step, context={"state": state})

    def finalize(self) -> RecoveryOutcome:
        """Clean up the local files, write the report and release the recovery lock. This method is idempotent."""
        execution = self.execution
        journal = self.execution.ports.journal
        discard_working_files(execution)
        encryption_warnings = encrypt_kept_files(execution)
        report = with_safety_copies(compose_report(self.plan, execution.recorder.entries), list_copies(execution))
        write_report(report, self.plan, execution.recorder.entries, execution.ports)
        warnings = [
            *unblock_scheduling(execution.ports.control_plane),
            *self._lock_warnings(),
            *self._journal_warnings(),
            *self.release(),
            *self._abort_warnings(),
            *encryption_warnings,
        ]
        lag = journal.lag
        if lag:
            warnings.append(
                f"The last {format_count(lag, 'journal entry', 'journal entries')} could not be saved to the store. "
                "The "
                "journal on this machine is complete."
            )
        progress = execution.recorder.progress
        return RecoveryOutcome(self.plan, progress.state, report, tuple(warnings), lag, progress, execution.ports)

    def origin_facts(self, lost: Sequence[str] = ()) -> StepFacts:
        facts: StepFacts = {"place": self.execution.ports.workspaces.location}
        if lost:
            facts[LOST_NODES_FACT] = ", ".join(lost)
        if consents := self.execution.ports.consents:
            facts[CONSENTS_FACT] = ", ".join(sorted(consents))
        if self.lock is not None:
            facts[_LOCKED_FACT] = True
        if self.lock is not None and self.lock.taken_from is not None:
            facts["taken_over_from"] = self.lock.taken_from.by
        return facts

    def _lock_warnings(self) -> Iterator[str]:
        if self.lock is None:
            if any(entry.facts.get(_LOCKED_FACT) for entry in self.execution.recorder.entries):
                yield "The store may still have this recovery's lock. To release it, repeat this command with the store."
            else:
                yield "This recovery ran without the store, so the cluster was not locked against concurrent recoveries."
            registers_id = any(isinstance(step, steps.AcceptClusterId) for step in self.execution.plan.steps)
            if registers_id and self.execution.ports.has_own_store:
                yield (
                    hint(
                        "The store has no record of the new cluster ID and no snapshot of the new cluster. When the "
                        "store is writable, run:",
                        ShellCommand("etcd-dr snapshot save --accept-new-cluster-id"),
                    )
                )
            return
        for store, error in self.lock.skipped:
            if isinstance(error, ForeignCluster):
                yield (
                    f"Store {store.name} was skipped, because {error.message}. Configure a different prefix for each "
                    "cluster."
                )
                continue
            yield hint(
                f"Store {store.name} could not be locked ({error.message}), and may have no record of this recovery. "
                "When the store is available again, the operator updates it. To update it yourself, run:",
                ShellCommand(f"etcd-dr snapshot copy --to {store.name}"),
            )
        if not self.lock.is_atomic:
            yield (
                "The recovery lock may not have been exclusive because the store does not support conditional "
                "writes. Make sure that no one else started a recovery of this cluster at the same time."
            )
        if self.lock.taken_from is not None:
            yield f"The recovery lock was taken over from {self.lock.taken_from.by}."

    def _journal_warnings(self) -> Iterator[str]:
        """Warn about each of several stores in which this recovery still appears to be unfinished."""
        archive = self.execution.ports.shared_archive
        if archive is None or not archive.copies or self.lock is None or self.execution.ports.journal.lag:
            return
        is_complete = partial(has_finished_journal, self.execution.recovery_id, is_own=True)
        for store in archive.per_store:
            with suppress(*STORE_FAILURES):  # `release` reports an unreadable store.
                if not self.lock.has_skipped(store) and not call_store(store, is_complete):
                    yield hint(
                        f"The journal in store {store.name} does not show that this recovery is over. Do not resume "
                        "or abort the recovery from that store. After you fix the store, run:",
                        ShellCommand(f"etcd-dr snapshot copy --to {store.name}"),
                    )

    def release(self) -> list[str]:
        """Release the recovery lock, and return a warning for each store that keeps it."""
        archive = self.execution.ports.shared_archive
        if archive is None or self.lock is None:
            return []
        warnings = []
        for store, error in release_all_locks(archive, self.execution.recovery_id):
            if self.lock.has_skipped(store):
                continue
            location = f"store {store.name}" if archive.copies else "the store"
            warnings.append(
                hint(
                    f"Failed to release the recovery lock in {location} ({error.message}). To release it, run:",
                    ShellCommand(f"etcd-dr recover resume {self.execution.recovery_id}"),
                )
            )
        return warnings

    def _abort_warnings(self) -> Iterator[str]:
        progress = self.execution.recorder.progress
        if progress.state is not RecoveryState.ABORTED:
            return
        if self.lock is not None and self.lock.taken_from is not None:
            for store, _ in self.lock.skipped:
                yield hint(
                    f"The journal in store {store.name} may record more steps, which were not undone. Check the "
                    "state of the cluster:",
                    ShellCommand("etcd-dr doctor"),
                )
        result = self._abort_result
        if description := result.describe_data_left_in_place(self.execution.position):
            yield hint(f"{description}. Check the members:", ShellCommand("etcd-dr recover assess"))
        if result.without_old_data:
            yield hint(
                f"The old data on {', '.join(result.without_old_data)} no longer exists, so etcd stays stopped there. "
                "To recover the members, run:",
                ShellCommand("etcd-dr restore"),
            )
        if progress.lost_nodes:
            yield describe_lost_nodes(progress.lost_nodes)
        for path in list_survivor_copies(self.execution):
            yield f"The copy of the surviving member's database is kept at {path}"
        yield from describe_lasting_changes(self.execution)
