"""Execute or undo the steps of a recovery plan, with a journal entry before and after each step.

- The steps of a phase run concurrently. If a step fails, the others finish, but the next phase does not start.
- Steps must be idempotent, because an interrupted step runs again when the recovery is resumed. Each step returns
  the values that later steps and the report need, or raises an error.
- Cancellation is checked between steps and during every wait.
- Missing local files are recreated if they are still needed, because the recovery may have started on another machine.
- Resuming restarts any etcd process that the recovery started and that has since exited, because not every service
  manager keeps retrying until the user has fixed the cause.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from etcd_dr.domain.recovery.journal import EntryKind, Facts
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
from etcd_dr.domain.text import count
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    HandsNeeded,
    StepFailed,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery import (
    cluster_steps,
    data_directories,
    kubernetes_steps,
    member_steps,
    node_steps,
    source_data,
    talos_steps,
    volume_steps,
)
from etcd_dr.workflows.recovery.work import Work

_WRITES_TO_THE_STORE = ("accept-cluster-id", "take-snapshot")
"""The kinds of steps that are skipped if the recovery runs without a store."""


@dataclass(frozen=True, slots=True)
class Procedure:
    """The functions that execute and undo one kind of recovery step.

    `undo` is None if there is nothing to undo. The step parameter is `Any` because each kind has its own step class.
    """

    carry_out: Callable[[Any, Work], Facts]
    undo: Callable[[Any, Work], Facts] | None = None


def ask_for_hands(step: ByHand, execution: Work) -> Facts:
    """Ask the user to confirm that a manual step is done, and raise HandsNeeded if it is not.

    A non-interactive run stops when it first reaches the step. Resuming the recovery then counts as confirmation.
    """
    confirm = execution.ports.ask_for_hands
    is_confirmed = confirm(step) if confirm is not None else step.id in execution.recorder.progress.waited_for
    if is_confirmed:
        return {"by": execution.recorder.by}
    # An instruction from an earlier release is a single line that includes its command.
    task, _, details = step.instruction.partition("\n")
    if task.endswith(":"):
        details = hint("Run:", details)
    raise HandsNeeded(
        f"manual step required: {task.rstrip('.:') if details else task}",
        subject=step.node or execution.plan.cluster,
        next_step=hint(
            details,
            "After you complete this step, resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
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
    "build-data": Procedure(data_directories.build_data),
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


def carry_out_steps(execution: Work) -> None:
    """Execute all pending steps. Raises StepFailed, HandsNeeded, Cancelled or Busy."""
    pending = _wanted(execution)
    for phase in _phases([step for step in execution.plan.steps if step.id in pending]):
        _run_phase(phase, execution)


def undo_steps(execution: Work) -> None:
    """Undo every started step, in reverse phase order. Raises StepFailed, Cancelled or Busy."""
    touched = set(execution.recorder.progress.touched)
    undoable = [step for step in execution.plan.steps if step.id in touched and PROCEDURES[step.kind].undo is not None]
    for phase in reversed(_phases(undoable)):
        _run_phase(phase, execution, undoes=True)


def _phases(steps: Sequence[Step]) -> list[list[Step]]:
    return [list(group) for _, group in groupby(steps, key=lambda step: step.phase)]


def _wanted(execution: Work) -> set[str]:
    """Return the IDs of the unfinished steps, and of finished steps whose results are needed but were lost."""
    steps = execution.plan.steps
    done = execution.recorder.progress.done
    pending = {step.id for step in steps if step.id not in done}
    unplaced = {step.member for step in steps if isinstance(step, PlaceData | TalosBootstrap) and step.id in pending}
    builds = [step for step in steps if isinstance(step, BuildData)]
    pending |= {
        step.id for step in builds if step.member in unplaced and not data_directories.is_built(step, execution)
    }
    if any(step.id in pending for step in builds):
        fetches = [step for step in steps if isinstance(step, FetchSnapshot | FetchSurvivor) and step.id in done]
        pending |= {step.id for step in fetches if not source_data.is_fetched(step, execution)}
    if any(isinstance(step, MembersWait) and step.id in pending for step in steps):
        started = [step for step in steps if isinstance(step, StartEtcd) and step.id in done]
        pending |= {step.id for step in started if node_steps.look_if_ended(step.node, execution) is not None}
    return pending


def _run_phase(steps: Sequence[Step], execution: Work, *, undoes: bool = False) -> None:
    """Run the steps of one phase concurrently.

    If several steps raise, StepFailed takes precedence over HandsNeeded, which takes precedence over Cancelled.
    """
    cancellation = execution.context.cancellation
    if cancellation.is_cancelled:
        raise _stopped(execution, undoes=undoes)

    def run_unless_cancelled(step: Step) -> EtcdDrError | None:
        return None if cancellation.is_cancelled else _act(step, execution, undoes=undoes)

    # Prompt in this thread, so that a signal can interrupt the prompt.
    if all(isinstance(step, ByHand) for step in steps):
        results = [run_unless_cancelled(step) for step in steps]
    else:
        workers = min(len(steps), execution.limits.parallel_steps)
        with ThreadPoolExecutor(workers, thread_name_prefix="step") as pool:
            results = list(pool.map(run_unless_cancelled, steps))
    errors = [(step, error) for step, error in zip(steps, results, strict=True) if error is not None]
    failed = [(step, error) for step, error in errors if not isinstance(error, Cancelled | HandsNeeded)]
    if failed:
        step, error = failed[0]
        raise _failed(step, error, execution, others=len(failed) - 1, undoes=undoes) from error
    for step, error in errors:
        if isinstance(error, HandsNeeded):
            execution.recorder.write(EntryKind.STOPPED, step=step, detail=error.message)
            raise error
    if errors or cancellation.is_cancelled:
        raise _stopped(execution, undoes=undoes)


def _act(step: Step, execution: Work, *, undoes: bool) -> EtcdDrError | None:
    """Execute or undo a step, and return its error, or None on success. Journal write errors are raised."""
    recorder = execution.recorder
    clock = execution.context.clock
    handler = PROCEDURES[step.kind]
    action = handler.undo if undoes else handler.carry_out
    if action is None:  # The step has nothing to undo.
        return None

    intent = EntryKind.UNDO_INTENT if undoes else EntryKind.INTENT
    done = EntryKind.UNDONE if undoes else EntryKind.DONE
    recorder.write(intent, step=step, detail=step.undo if undoes and step.undo else step.title)
    started_at = clock.monotonic()
    try:
        facts = action(step, execution)
    except (Cancelled, HandsNeeded) as error:
        return error
    except EtcdDrError as error:
        failure = source_data.explained(error, execution)
        seconds = clock.monotonic() - started_at
        recorder.write(
            EntryKind.FAILED, step=step, detail=str(failure), seconds=seconds, facts={"error_code": failure.code}
        )
        return failure
    recorder.write(done, step=step, seconds=clock.monotonic() - started_at, facts=facts)
    return None


def _stopped(execution: Work, *, undoes: bool) -> Cancelled:
    """Record the interruption in the journal, and return the error to raise."""
    message = f"the recovery was interrupted ({execution.context.cancellation.reason or 'stop requested'})"
    execution.recorder.write(EntryKind.STOPPED, detail=message)
    return Cancelled(
        message, subject=f"recovery {execution.recovery_id}", next_step=_next_commands(execution, undoes=undoes)
    )


def _failed(step: Step, error: EtcdDrError, execution: Work, *, others: int, undoes: bool) -> StepFailed:
    others_suffix = f" ({count(others, 'other step')} in this phase also failed)" if others else ""
    node_suffix = f" on {step.node}" if step.node and step.node not in step.title else ""
    advice = error.next_step
    if isinstance(error, StoreError) and step.kind in _WRITES_TO_THE_STORE:
        advice = hint(
            advice,
            "If the store remains unavailable, continue without it:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id} --without-store"),
        )
    return StepFailed(
        f"step {step.id} failed{node_suffix}{others_suffix}: {error}",
        subject=f"recovery {execution.recovery_id}",
        next_step=hint(advice, _next_commands(execution, undoes=undoes)),
        context={
            "step": step.id,
            "node": step.node or None,
            "error_code": error.code,
            "is_verified": _is_verified(execution),
            **error.context,
        },
    )


def _is_verified(execution: Work) -> bool:
    """Return whether the recovered cluster passed verification, after which failed steps do not affect its data."""
    return execution.facts_of("verify-cluster", "talos-verify") is not None


def _next_commands(execution: Work, *, undoes: bool) -> str:
    abort_command = ShellCommand(f"etcd-dr recover abort {execution.recovery_id}")
    if undoes:
        return hint("To continue the abort, run:", abort_command)
    resume_hint = hint("To resume the recovery, run:", ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"))
    if _is_verified(execution):
        return hint(
            "The cluster has been verified and is serving requests. The remaining steps do not affect its data.",
            resume_hint,
            "Aborting now discards all writes made since the cluster was recovered. To abort anyway, run:",
            abort_command,
        )
    return hint(resume_hint, "To abort the recovery, run:", abort_command)
