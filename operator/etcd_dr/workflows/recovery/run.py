"""Carry out a confirmed plan, resume an interrupted recovery, or abort one.

1. Hold the recovery's directory (no second process of this machine), store the plan, take the lock (no other
   machine).
2. Before the first step: hold the pods of a StatefulSet back, look again, and refuse a plan whose facts have changed.
3. Carry out the steps, or undo them, phase by phase, with a journal entry before and after each.
4. Write the end and the report, and release the pods and the lock.

Whatever interrupts a run leaves its journal and the lock: any machine can resume or abort it with the store alone.

- The steps of one phase run side by side. One that fails does not disturb the others; the next phase is not begun.
- A step looks before it acts: it may have been cut off at any point, and is then carried out again. It returns the
  facts that later steps, people and the report need, and raises what it cannot do.
- A request to stop is heard between steps and in every wait. What was cut off is carried out again by the next run.
- What a step made on this machine is made again when it is still needed and not here: another machine may have begun.
- An etcd that was started and has ended is started again: a person has removed the cause, and not every service
  manager goes on trying.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from etcd_dr.domain.recovery.journal import EntryKind, Facts, JournalProgress, RecoveryLock, RecoveryState
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.report import RecoveryReport, compose_report, report_markdown
from etcd_dr.domain.recovery.steps import (
    BuildData,
    ByHand,
    FetchSnapshot,
    FetchSurvivor,
    MembersWait,
    PlaceData,
    StartEtcd,
    Step,
    TalosBootstrap,
)
from etcd_dr.domain.text import count, moment
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    HandsNeeded,
    JournalDamaged,
    NodeError,
    OwnerActive,
    PlanStale,
    StepFailed,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.machine import JournalStore
from etcd_dr.workflows.recovery import (
    cluster_steps,
    kubernetes_steps,
    member_steps,
    node_steps,
    source_data,
    talos_steps,
    volume_steps,
)
from etcd_dr.workflows.recovery.journal import OnEntry, Recorder, known_plan
from etcd_dr.workflows.recovery.status import HeldLock, acquire_lock, read_lock, release_lock
from etcd_dr.workflows.recovery.work import RecoveryPorts, Work
from etcd_dr.workflows.upkeep.record import await_defragmentation

FactsNow = Callable[[], PlanFacts]
_CHANGED_FOR = 10.0
_LEAST_LOOKS = 2  # one may take longer than that, where a node is gone
_LOOK_EVERY = 1.0
_RELEASE_SECONDS = 60.0
_NEW_PLAN = hint("Nothing was changed. Create a new plan:", ShellCommand("etcd-dr recover plan"))
_WRITES_TO_THE_STORE = ("accept-cluster-id", "take-snapshot")
"""Steps that are left out without a store."""
_STAYS = {
    ("accept-cluster-id",): "The old and new cluster IDs both remain registered in the store. No action is needed.",
    ("take-snapshot",): "If a snapshot of the new cluster was saved, it remains in the store.",
    ("put-companions",): "Companion files that the recovery restored remain on the nodes.",
    ("reserve-volume",): "The reattached PersistentVolumes remain reserved for their original PVCs.",
    ("bind-volume",): "Volumes whose reclaim policy was set to Retain keep that policy.",
    ("talos-wipe",): "Aborting does not restore wiped nodes. This recovery saved copies of their previous data.",
    (
        "talos-bootstrap",
        "talos-await-members",
    ): "If a new cluster was bootstrapped, it remains in place. Aborting does not undo changes on Talos nodes.",
    ("remove-member", "talos-remove-member"): "Removed members do not rejoin the cluster automatically.",
}


@dataclass(frozen=True, slots=True)
class RecoveryOutcome:
    """How a run ended that came to its end. `warnings` are hints: a lock that is not certain, or was taken over,
    or could not be released; a journal that the store lacks. `lag` is how many entries it lacks."""

    plan: Plan
    state: RecoveryState
    report: RecoveryReport
    warnings: tuple[str, ...]
    lag: int


def run_plan(
    plan: Plan, ports: RecoveryPorts, *, by: str, facts_now: FactsNow, on_entry: OnEntry = lambda _: None
) -> RecoveryOutcome:
    """Carry out a plan from its beginning. It was confirmed before.

    Raises RecoveryLocked, PlanStale, StepFailed (the cause chained), HandsNeeded, Cancelled, Busy, and what writing the
    journal raises. `on_entry` is called with each journal entry, from any thread.
    """
    with _opened(plan, ports, by=by, on_entry=on_entry, is_new=True) as run:
        state = run.work.recorder.progress.state
        if run.work.recorder.entries:
            if state.is_over:
                run.release()
            raise _was_begun(plan.recovery_id, state)
        run.begin(facts_now)
        return run.carry_out()


def resume_recovery(
    recovery_id: str,
    ports: RecoveryPorts,
    *,
    by: str,
    facts_now: FactsNow,
    take_over: bool = False,
    on_entry: OnEntry = lambda _: None,
) -> RecoveryOutcome:
    """Resume an interrupted recovery, on this machine or another one.

    `take_over`: also where another person or machine holds its lock. Of a recovery that is over only the report is
    written again and the lock released. Raises as `run_plan` does, and UsageError for one that is being aborted.
    """
    plan = known_plan(recovery_id, ports.journal)
    with _opened(plan, ports, by=by, take_over=take_over, on_entry=on_entry) as run:
        state = run.work.recorder.progress.state
        if state.is_over:
            return run.end()
        if state is RecoveryState.ABORTING:
            raise _was_begun(recovery_id, state)
        if state is RecoveryState.NEW:
            run.begin(facts_now)
        else:
            run.check_digest()
            run.hold()
            run.work.recorder.write(EntryKind.RESUMED, facts=run.origin())
        return run.carry_out()


def past_recovery(recovery_id: str, journal: JournalStore) -> RecoveryOutcome:
    """Return how a recovery ended, from its journal alone; nothing is written. Raises RecoveryError, StoreError."""
    plan = known_plan(recovery_id, journal)
    entries = journal.entries(recovery_id)
    return RecoveryOutcome(plan, JournalProgress.of(entries).state, compose_report(plan, entries), (), journal.lag)


def abort_recovery(
    recovery_id: str, ports: RecoveryPorts, *, by: str, take_over: bool = False, on_entry: OnEntry = lambda _: None
) -> RecoveryOutcome:
    """Undo what a recovery has begun, in reverse; it may be called again until it comes to its end.

    What cannot be undone (the store's marker keeps both cluster ids, a snapshot stays) is in the warnings. Raises
    UsageError for a finished recovery, otherwise as `run_plan` does.
    """
    release_unused_lock(recovery_id, ports)
    plan = known_plan(recovery_id, ports.journal)
    with _opened(plan, ports, by=by, take_over=take_over, on_entry=on_entry) as run:
        recorder = run.work.recorder
        state = recorder.progress.state
        if state is RecoveryState.FINISHED:
            run.end()
            ended = f" at {moment(recorder.progress.ended_at)}" if recorder.progress.ended_at else ""
            raise UsageError(
                f"cannot abort the recovery because it already finished{ended}",
                subject=f"recovery {recovery_id}",
                next_step=hint(
                    "Rolling back the recovery would discard all writes made since it finished. The old data is "
                    "still set aside on the nodes. For details, see the report:",
                    ShellCommand(f"etcd-dr recover status {recovery_id}"),
                    "To check the current state of the cluster, run:",
                    ShellCommand("etcd-dr recover assess"),
                ),
                context={"state": state.value},
            )
        if state is not RecoveryState.ABORTED:
            if state is not RecoveryState.ABORTING:
                recorder.write(EntryKind.ABORTING, facts=run.origin())
            undo_steps(run.work)
            recorder.write(EntryKind.ABORTED)
        return run.end()


def unused_lock(recovery_id: str, ports: RecoveryPorts) -> RecoveryLock | None:
    """Return the lock of a run that was killed before it could store its plan; None where there is none."""
    archive = ports.shared_archive
    if archive is None or ports.journal.plan(recovery_id) is not None:
        return None
    held = read_lock(archive)
    return held if held is not None and held.recovery_id == recovery_id else None


def release_unused_lock(recovery_id: str, ports: RecoveryPorts) -> None:
    """Release the lock of a run that was killed before it could store its plan: nothing was done by it."""
    if unused_lock(recovery_id, ports) is not None:
        _release(recovery_id, ports)


def end_hold(plane: ControlPlane | None) -> list[str]:
    """Release the pods of a StatefulSet; return a warning where it stays held."""
    try:
        waiting = plane.release(deadline=_RELEASE_SECONDS) if plane is not None else ()
    except NodeError as error:
        return [
            hint(
                f"Pod scheduling may still be blocked for the StatefulSet ({error.message}). To unblock it, run:",
                ShellCommand("etcd-dr recover release"),
            )
        ]
    told = hint(
        f"Pod scheduling remains blocked for the StatefulSet to prevent {', '.join(waiting)} from starting with "
        "missing data. To see which members still need to be recovered, run:",
        ShellCommand("etcd-dr recover assess"),
        "To start the blocked pods with whatever data they have, run:",
        ShellCommand("etcd-dr recover release"),
    )
    return [told] if waiting else []


def _release(recovery_id: str, ports: RecoveryPorts) -> None:
    if ports.shared_archive is not None:
        release_lock(ports.shared_archive, recovery_id)


def _was_begun(recovery_id: str, state: RecoveryState) -> UsageError:
    """Return the error for a plan that cannot be run now, with what can be done instead; each is carried out once."""
    status = ShellCommand(f"etcd-dr recover status {recovery_id}")
    another = hint(
        "A plan can run only once. To recover again, create a new plan:", ShellCommand("etcd-dr recover plan")
    )
    told = {
        RecoveryState.FINISHED: ("the recovery has already finished", hint("View the report:", status, another)),
        RecoveryState.ABORTED: ("the recovery was aborted and its changes were reverted", another),
        RecoveryState.ABORTING: (
            "the recovery is being aborted",
            hint("Complete the abort:", ShellCommand(f"etcd-dr recover abort {recovery_id}")),
        ),
    }
    resume = hint("To resume the recovery, run:", ShellCommand(f"etcd-dr recover resume {recovery_id}"))
    message, next_step = told.get(
        state, ("the recovery is already in progress", hint("Check its progress:", status, resume))
    )
    return UsageError(message, subject=f"recovery {recovery_id}", next_step=next_step, context={"state": state.value})


@contextmanager
def _opened(
    plan: Plan, ports: RecoveryPorts, *, by: str, on_entry: OnEntry, take_over: bool = False, is_new: bool = False
) -> Iterator[_Run]:
    """Hold the directory and the lock of a recovery, and read its journal."""
    with ports.work_places.hold(plan.recovery_id) as place:
        held = None
        if ports.shared_archive is not None:
            wanted = RecoveryLock(
                recovery_id=plan.recovery_id,
                by=by,
                place=ports.work_places.place,
                since=ports.context.clock.now(),
                plan_digest=str(plan.digest),
            )
            with _store_is_needed():
                held = acquire_lock(ports.shared_archive, wanted, take_over=take_over)
        try:
            if ports.shared_archive is not None:
                await_defragmentation(ports.shared_archive, ports.pause)
            if is_new:
                with _store_is_needed():
                    ports.journal.create(plan)
            recorder = Recorder(plan, ports.journal, ports.context, by=by, on_entry=on_entry)
        except EtcdDrError:
            if held is not None and held.is_new:
                _release(plan.recovery_id, ports)
            raise
        yield _Run(Work(plan, ports, place, recorder), held)


@contextmanager
def _store_is_needed() -> Iterator[None]:
    """Say, where the store refuses before anything was stopped, what goes on without it and what does not."""
    try:
        yield
    except StoreError as error:
        error.next_step = hint(
            error.next_step,
            "Nothing was changed. The recovery needs write access to the store for its lock, its journal and a new "
            "snapshot.",
            "To continue without the store, first make sure that no one else is recovering this cluster. Then "
            "add --without-store to the command.",
            "Without the store, you can resume the recovery only on this machine, and you must take a snapshot "
            "yourself afterward.",
        )
        raise


@dataclass(frozen=True, slots=True)
class _Run:
    """One run, its directory and its lock held."""

    work: Work
    held: HeldLock | None

    def begin(self, facts_now: FactsNow) -> None:
        """Look again, and write the first entry. Raises PlanStale, Cancelled, and what looking raises.

        Then this recovery is over, and the lock free.
        """
        plan = self.work.plan
        subject = f"recovery {self.work.recovery_id}"
        has_held = False
        try:
            has_held = self.hold()
            changes = self._changes(facts_now)
        except OwnerActive:  # the plan can still be run, once the owner is paused
            self.release()
            raise
        except EtcdDrError as error:
            self._end_unbegun(f"the final check before the recovery did not complete: {error}", has_held=has_held)
            if isinstance(error, Cancelled):
                raise Cancelled(error.message, subject=subject, next_step=_NEW_PLAN) from error
            raise
        if changes:
            told = f"the plan is out of date: {'; '.join(changes)}"
            self._end_unbegun(told, has_held=has_held)
            raise PlanStale(told, subject=subject, next_step=_NEW_PLAN)
        facts = {"plan_digest": str(plan.digest), **self.origin()}
        self.work.recorder.write(EntryKind.BEGUN, detail=plan.chosen.summary, facts=facts)

    def _changes(self, facts_now: FactsNow) -> tuple[str, ...]:
        """Return what has changed since the plan was made, and still has after some looks: a short pause is no change."""
        clock = self.work.context.clock
        looks = 0
        begun = clock.monotonic()
        while True:
            changes = self.work.plan.facts.changes(facts_now())
            looks = looks + 1
            if not changes or (looks >= _LEAST_LOOKS and clock.monotonic() - begun >= _CHANGED_FOR):
                return changes
            self.work.ports.pause(_LOOK_EVERY)

    def hold(self) -> bool:
        """Keep the platform from starting members by itself where the plan drives any; say whether that is new."""
        plane = self.work.ports.control_plane
        deadline = self.work.limits.node_deadline
        return plane is not None and bool(self.work.plan.driven_nodes) and plane.hold(deadline=deadline)

    def _end_unbegun(self, told: str, *, has_held: bool) -> None:
        self.work.recorder.write(EntryKind.ABORTED, detail=told)
        if has_held:
            end_hold(self.work.ports.control_plane)
        self.release()

    def check_digest(self) -> None:
        """Raise JournalDamaged where the plan is not the one that was confirmed."""
        begun = next((e for e in self.work.recorder.entries if e.kind is EntryKind.BEGUN), None)
        confirmed = begun.facts.get("plan_digest") if begun is not None else None
        plan = self.work.plan
        if confirmed != str(plan.digest):
            raise JournalDamaged(
                f"the plan's digest is {plan.digest}, but the confirmed digest is {confirmed}",
                subject=f"recovery {plan.recovery_id}",
                next_step=hint(
                    "The plan was modified after it was confirmed. Abort the recovery to revert its changes:",
                    ShellCommand(f"etcd-dr recover abort {plan.recovery_id}"),
                ),
            )

    def carry_out(self) -> RecoveryOutcome:
        carry_out_steps(self.work)
        self.work.recorder.write(EntryKind.FINISHED)
        return self.end()

    def end(self) -> RecoveryOutcome:
        """Write the report, remove what is not needed any more, release the lock; all may have been done before."""
        work = self.work
        journal = self.work.ports.journal
        report = compose_report(work.plan, work.recorder.entries)
        journal.put_report(work.recovery_id, "report.json", report.model_dump_json(indent=2).encode())
        journal.put_report(work.recovery_id, "report.md", report_markdown(report).encode())
        # The databases in clear that were made for this recovery; safety copies stay.
        for name in ("built",) if self._keeps_source() else ("source", "built"):
            work.place.discard(work.place.directory / name)
        warnings = [*end_hold(work.ports.control_plane), *self._lock_warnings(), *self.release(), *self._what_stays()]
        lag = journal.lag
        if lag:
            warnings.append(
                f"The last {count(lag, 'journal entry', 'journal entries')} could not be saved to the store. The "
                "journal on this machine is complete."
            )
        return RecoveryOutcome(work.plan, work.recorder.progress.state, report, tuple(warnings), lag)

    def _keeps_source(self) -> bool:
        """A survivor's data may be the last copy: its files may have been deleted under the process that was stopped."""
        is_aborted = self.work.recorder.progress.state is RecoveryState.ABORTED
        return is_aborted and self.work.facts_of("fetch-survivor") is not None

    def origin(self) -> Facts:
        facts: Facts = {"place": self.work.ports.work_places.place}
        if self.held is not None and self.held.taken_from is not None:
            facts["taken_over_from"] = self.held.taken_from.by
        return facts

    def _lock_warnings(self) -> Iterator[str]:
        if self.held is None:
            yield "This recovery ran without the store, so the cluster was not locked against concurrent recoveries."
            if any(step.kind == "accept-cluster-id" for step in self.work.plan.steps):
                yield (
                    hint(
                        "The store has no record of the new cluster ID and no snapshot of the new cluster. When the "
                        "store is writable, run:",
                        ShellCommand("etcd-dr snapshot save --accept-new-cluster-id"),
                    )
                )
            return
        if not self.held.is_certain:
            yield (
                "The recovery lock may not have been exclusive because the store does not support conditional "
                "writes. Make sure that no one else started a recovery of this cluster at the same time."
            )
        if self.held.taken_from is not None:
            yield f"The recovery lock was taken over from {self.held.taken_from.by}."

    def release(self) -> list[str]:
        """Release the lock; return a warning where the store does not let us."""
        try:
            _release(self.work.recovery_id, self.work.ports)
        except StoreError as error:
            again = f"etcd-dr recover resume {self.work.recovery_id}"
            return [
                hint(
                    f"Failed to release the recovery lock in the store ({error.message}). To release it, run:",
                    ShellCommand(again),
                )
            ]
        return []

    def _what_stays(self) -> Iterator[str]:
        """Say what an abort could not undo."""
        progress = self.work.recorder.progress
        steps = self.work.plan.steps
        if progress.state is not RecoveryState.ABORTED:
            return
        entries = {entry.step for entry in self.work.recorder.entries}
        begun = {step.kind for step in steps if step.id in entries}
        if self._keeps_source():
            yield f"The copy of the surviving member's database is kept at {source_data.source_file(self.work)}"
        for kinds, told in _STAYS.items():
            if begun & set(kinds):
                yield told


@dataclass(frozen=True, slots=True)
class Procedure:
    """`carry_out` does and checks a step; `undo` None: there is nothing to undo.

    Steps are typed by their kind, which `PROCEDURES` matches; hence `Any`.
    """

    carry_out: Callable[[Any, Work], Facts]
    undo: Callable[[Any, Work], Facts] | None = None


def ask_for_hands(step: ByHand, work: Work) -> Facts:
    """Return once a person says that it is done. Where nobody can be asked, stop here the first time: to resume says it then."""
    ask = work.ports.ask_for_hands
    if ask(step) if ask is not None else step.id in work.recorder.progress.waited_for:
        return {"by": work.recorder.by}
    # An instruction from an earlier release is a single line that includes its command.
    task, _, details = step.instruction.partition("\n")
    if task.endswith(":"):
        details = hint("Run:", details)
    raise HandsNeeded(
        f"manual step required: {task.rstrip('.:') if details else task}",
        subject=step.node or work.plan.cluster,
        next_step=hint(
            details,
            "After you complete this step, resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {work.recovery_id}"),
        ),
    )


PROCEDURES = {
    "preflight": Procedure(node_steps.preflight),
    "fetch-snapshot": Procedure(source_data.fetch_stored),
    "fetch-survivor": Procedure(source_data.fetch_survivor),
    "fence-writers": Procedure(node_steps.fence_writers, undo=node_steps.lift_fence),
    "lift-fence": Procedure(node_steps.lift_fence, undo=node_steps.fence_writers),
    "stop-etcd": Procedure(node_steps.stop_etcd, undo=node_steps.start_what_ran),
    "copy-data": Procedure(node_steps.copy_data),
    "build-data": Procedure(source_data.build_data),
    "set-data-aside": Procedure(node_steps.set_data_aside, undo=node_steps.put_data_back),
    "place-data": Procedure(node_steps.place_data, undo=node_steps.put_data_back),
    "reserve-volume": Procedure(volume_steps.reserve_volume),
    "bind-volume": Procedure(volume_steps.bind_volume, undo=volume_steps.unbind_volume),
    "check-volumes": Procedure(volume_steps.check_volumes),
    "give-up-volumes": Procedure(volume_steps.give_up_volumes, undo=volume_steps.keep_volumes),
    "start-etcd": Procedure(node_steps.start_etcd, undo=node_steps.stop_again),
    "await-joined": Procedure(cluster_steps.await_joined),
    "await-cluster": Procedure(cluster_steps.await_members),
    "disarm-alarms": Procedure(member_steps.disarm_alarms),
    "verify-cluster": Procedure(cluster_steps.verify_cluster),
    "remove-member": Procedure(member_steps.remove_member),
    "update-peer-urls": Procedure(member_steps.update_peer_urls),
    "add-learner": Procedure(member_steps.add_learner, undo=member_steps.remove_learner),
    "promote-learner": Procedure(member_steps.promote_learner, undo=member_steps.remove_promoted),
    "compact-history": Procedure(member_steps.compact_history),
    "defragment-member": Procedure(member_steps.defragment_member),
    "put-companions": Procedure(node_steps.put_companions),
    "replace-files": Procedure(node_steps.replace_files, undo=node_steps.bring_files_back),
    "accept-cluster-id": Procedure(cluster_steps.accept_cluster_id, undo=cluster_steps.keep_both_ids),
    "take-snapshot": Procedure(cluster_steps.take_fresh_snapshot),
    "talos-preflight": Procedure(talos_steps.preflight),
    "talos-copy-data": Procedure(talos_steps.copy_data),
    "talos-wipe": Procedure(talos_steps.wipe),
    "talos-await-ready": Procedure(talos_steps.await_ready),
    "talos-bootstrap": Procedure(talos_steps.bootstrap),
    "talos-await-members": Procedure(cluster_steps.await_members),
    "talos-verify": Procedure(cluster_steps.verify_cluster),
    "talos-remove-member": Procedure(member_steps.remove_member),
    "talos-reboot": Procedure(talos_steps.reboot),
    "talos-compact": Procedure(member_steps.compact_history),
    "talos-defragment": Procedure(member_steps.defragment_member),
    "talos-disarm": Procedure(member_steps.disarm_alarms),
    "restart-kubelet": Procedure(kubernetes_steps.restart_kubelet),
    "remove-addresses": Procedure(kubernetes_steps.remove_addresses),
    "start-ahead": Procedure(kubernetes_steps.start_ahead, undo=node_steps.fence_writers),
    "await-api-server": Procedure(kubernetes_steps.await_api_server),
    "verify-kubernetes": Procedure(kubernetes_steps.verify_kubernetes),
    "await-nodes": Procedure(kubernetes_steps.await_nodes),
    "by-hand": Procedure(ask_for_hands),
}


def carry_out_steps(work: Work) -> None:
    """Carry out every step that is not done. Raises StepFailed, HandsNeeded, Cancelled, Busy."""
    wanted = _wanted(work)
    for phase in _phases([step for step in work.plan.steps if step.id in wanted]):
        _run_phase(phase, work)


def undo_steps(work: Work) -> None:
    """Undo, last phase first, every step that was begun. Raises StepFailed, Cancelled, Busy."""
    touched = set(work.recorder.progress.touched)
    begun = [step for step in work.plan.steps if step.id in touched and PROCEDURES[step.kind].undo is not None]
    for phase in reversed(_phases(begun)):
        _run_phase(phase, work, undoes=True)


def _phases(steps: Sequence[Step]) -> list[list[Step]]:
    return [list(group) for _, group in groupby(steps, key=lambda step: step.phase)]


def _wanted(work: Work) -> set[str]:
    """Return the steps to carry out: those not done, and those whose work is needed and not here any more."""
    steps = work.plan.steps
    done = work.recorder.progress.done
    wanted = {step.id for step in steps if step.id not in done}
    unplaced = {step.member for step in steps if isinstance(step, PlaceData | TalosBootstrap) and step.id in wanted}
    builds = [step for step in steps if isinstance(step, BuildData)]
    wanted |= {step.id for step in builds if step.member in unplaced and not source_data.is_built(step, work)}
    if any(step.id in wanted for step in builds):
        fetches = [step for step in steps if isinstance(step, FetchSnapshot | FetchSurvivor) and step.id in done]
        wanted |= {step.id for step in fetches if not source_data.is_fetched(step, work)}
    if any(isinstance(step, MembersWait) and step.id in wanted for step in steps):
        started = [step for step in steps if isinstance(step, StartEtcd) and step.id in done]
        wanted |= {step.id for step in started if node_steps.look_if_ended(step.node, work) is not None}
    return wanted


def _run_phase(steps: Sequence[Step], work: Work, *, undoes: bool = False) -> None:
    """Run these side by side, and raise what stopped the phase: a failure first, then a person's turn, then a request."""
    cancellation = work.context.cancellation
    if cancellation.is_cancelled:
        raise _stopped(work, undoes=undoes)

    def unless_cancelled(step: Step) -> EtcdDrError | None:
        return None if cancellation.is_cancelled else _act(step, work, undoes=undoes)

    if all(isinstance(step, ByHand) for step in steps):  # asked in this thread, where a signal ends the question
        ended = [unless_cancelled(step) for step in steps]
    else:
        width = min(len(steps), work.limits.parallel_steps)
        with ThreadPoolExecutor(width, thread_name_prefix="step") as pool:
            ended = list(pool.map(unless_cancelled, steps))
    raised = [(step, error) for step, error in zip(steps, ended, strict=True) if error is not None]
    failed = [(step, error) for step, error in raised if not isinstance(error, Cancelled | HandsNeeded)]
    if failed:
        step, error = failed[0]
        raise _failed(step, error, work, others=len(failed) - 1, undoes=undoes) from error
    for step, error in raised:
        if isinstance(error, HandsNeeded):
            work.recorder.write(EntryKind.STOPPED, step=step, detail=error.message)
            raise error
    if raised or cancellation.is_cancelled:
        raise _stopped(work, undoes=undoes)


def _act(step: Step, work: Work, *, undoes: bool) -> EtcdDrError | None:
    """Carry a step out, or undo it, and return what it raised; what writing the journal raises is raised."""
    recorder = work.recorder
    clock = work.context.clock
    procedure = PROCEDURES[step.kind]
    act = procedure.undo if undoes else procedure.carry_out
    if act is None:  # it has no undo, and is never carried out in its place
        return None
    intent, done = (EntryKind.UNDO_INTENT, EntryKind.UNDONE) if undoes else (EntryKind.INTENT, EntryKind.DONE)
    recorder.write(intent, step=step, detail=(undoes and step.undo) or step.title)
    begun = clock.monotonic()
    try:
        facts = act(step, work)
    except (Cancelled, HandsNeeded) as error:
        return error
    except EtcdDrError as raised:
        told, seconds = source_data.explained(raised, work), clock.monotonic() - begun
        recorder.write(EntryKind.FAILED, step=step, detail=str(told), seconds=seconds, facts={"error_code": told.code})
        return told
    recorder.write(done, step=step, seconds=clock.monotonic() - begun, facts=facts)
    return None


def _stopped(work: Work, *, undoes: bool) -> Cancelled:
    """Write that the run was stopped, and return the error that says so."""
    told = f"the recovery was interrupted ({work.context.cancellation.reason or 'stop requested'})"
    work.recorder.write(EntryKind.STOPPED, detail=told)
    return Cancelled(told, subject=f"recovery {work.recovery_id}", next_step=_next_commands(work, undoes=undoes))


def _failed(step: Step, error: EtcdDrError, work: Work, *, others: int, undoes: bool) -> StepFailed:
    more = f" ({count(others, 'other step')} in this phase also failed)" if others else ""
    place = f" on {step.node}" if step.node and step.node not in step.title else ""
    cause = error.next_step
    if isinstance(error, StoreError) and step.kind in _WRITES_TO_THE_STORE:
        cause = hint(
            cause,
            "If the store remains unavailable, continue without it:",
            ShellCommand(f"etcd-dr recover resume {work.recovery_id} --without-store"),
        )
    return StepFailed(
        f"step {step.id} failed{place}{more}: {error}",
        subject=f"recovery {work.recovery_id}",
        next_step=hint(cause, _next_commands(work, undoes=undoes)),
        context={
            "step": step.id,
            "node": step.node or None,
            "error_code": error.code,
            "is_verified": _is_verified(work),
            **error.context,
        },
    )


def _is_verified(work: Work) -> bool:
    """Whether the recovered cluster was verified: then it serves, whatever fails afterwards."""
    return work.facts_of("verify-cluster", "talos-verify") is not None


def _next_commands(work: Work, *, undoes: bool) -> str:
    back = ShellCommand(f"etcd-dr recover abort {work.recovery_id}")
    if undoes:
        return hint("To continue the abort, run:", back)
    on = hint("To resume the recovery, run:", ShellCommand(f"etcd-dr recover resume {work.recovery_id}"))
    if _is_verified(work):
        return hint(
            "The cluster has been verified and is serving requests. The remaining steps do not affect its data.",
            on,
            "Aborting now discards all writes made since the cluster was recovered. To abort anyway, run:",
            back,
        )
    return hint(on, "To abort the recovery, run:", back)
