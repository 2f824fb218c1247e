"""Recovery steps that reattach, validate or abandon the PersistentVolumes of a StatefulSet.

- A volume is marked as abandoned before it is unbound from its PVC, so that a later recovery does not mistake it for
  the member's current volume.
- If the recovery is aborted, each PVC is rebound to its previous volume. The replacement volume returns to the Released
  state, and is marked as abandoned only if it is unusable.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, closing, suppress
from dataclasses import dataclass

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.pods.statefulset import ABANDONED_ANNOTATION
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes, ReserveVolume
from etcd_dr.domain.pods.volumes import RELEASED_AT_ANNOTATION, find_volume_problems
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.errors import KubernetesError, NodeFault, ResourceConflict, UsageError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.pods import Volumes
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, PlatformAccess, RecoveryExecution

_CLEARED_ANNOTATIONS = {ABANDONED_ANNOTATION: "", RELEASED_AT_ANNOTATION: ""}


@dataclass(frozen=True)
class VolumeAccess(PlatformAccess):
    """Gives the recovery steps access to the StatefulSet's volumes."""

    open_volumes: Callable[[], Volumes]

    def supports(self, protocol: type, control_plane: ControlPlane) -> bool:
        return protocol is Volumes or super().supports(protocol, control_plane)


def _open_volumes(execution: RecoveryExecution) -> AbstractContextManager[Volumes]:
    access = execution.ports.access
    if not isinstance(access, VolumeAccess):
        raise UsageError(
            "the plan is for etcd in pods, but the configuration does not specify a StatefulSet",
            subject=f"recovery {execution.recovery_id}",
            next_step="Resume with the configuration that was used to create the plan, or specify --statefulset "
            "NAMESPACE/NAME.",
        )
    return closing(access.open_volumes())


def reserve_volume(step: ReserveVolume, execution: RecoveryExecution) -> StepFacts:
    with _open_volumes(execution) as volumes:
        volumes.reserve(step.volume, step.claim)
        volumes.annotate(step.volume, _CLEARED_ANNOTATIONS)
    return {}


def bind_volume(step: BindVolume, execution: RecoveryExecution) -> StepFacts:
    execution.node(step.node).stop_etcd(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    with _open_volumes(execution) as volumes:
        if (current_volume := volumes.bound_to(step.claim)) not in ("", step.volume):
            volumes.annotate(
                current_volume,
                {ABANDONED_ANNOTATION: f"recovery {execution.recovery_id} replaced this volume with {step.volume}"},
            )
        _retry_until_done(lambda: volumes.bind(step.volume, step.claim), execution)
        volumes.annotate(step.volume, _CLEARED_ANNOTATIONS)
    return {"kept": step.instead_of}


def unbind_volume(step: BindVolume, execution: RecoveryExecution) -> StepFacts:
    execution.node(step.node).stop_etcd(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    with _open_volumes(execution) as volumes:
        reason = _rejection_reason(step, execution)
        volumes.annotate(step.volume, step.notes | ({ABANDONED_ANNOTATION: reason} if reason else {}))
        if step.instead_of:
            with suppress(NodeFault):  # If the volume was deleted, the StatefulSet creates a new PVC.
                _retry_until_done(lambda: volumes.bind(step.instead_of, step.claim), execution)
                volumes.annotate(step.instead_of, _CLEARED_ANNOTATIONS)
        _retry_until_done(lambda: volumes.release(step.volume, step.claim), execution)
    return {}


def _rejection_reason(step: BindVolume, execution: RecoveryExecution) -> str:
    """Return why a reattached volume is unusable, or an empty string if it is usable.

    This keeps a bad volume from being recommended again after an aborted recovery. A volume can pass validation but
    lack acknowledged Raft entries, in which case the member exits with "tocommit is out of range" when the leader
    contacts it.

    Any failed cluster check therefore disqualifies the volume, provided that the other members are serving requests.
    The member can then be replaced without data loss.
    """
    check = next(planned for planned in execution.plan.steps if isinstance(planned, CheckVolumes))
    latest_entries = {
        entry.step: entry for entry in execution.recorder.entries if entry.kind in (EntryKind.DONE, EntryKind.FAILED)
    }
    failed = {
        execution.plan.step(name).kind: entry
        for name, entry in latest_entries.items()
        if entry.kind is EntryKind.FAILED
    }
    if check.kind in failed and f"{_label(check, step.node)}: " in failed[check.kind].detail:
        return f"the data on this volume failed validation during recovery {execution.recovery_id}"
    if check.serving_revision is not None and failed.keys() & {"await-cluster", "verify-cluster"}:
        return f"etcd failed its checks after this volume was reattached in recovery {execution.recovery_id}"
    return ""


def _retry_until_done(action: Callable[[], str], execution: RecoveryExecution) -> None:
    def attempt() -> None:
        try:
            pending_condition = action()
        except ResourceConflict as error:  # The StatefulSet or PersistentVolume controller made a concurrent update.
            raise ConditionNotMet(error.message) from error
        if pending_condition:
            raise ConditionNotMet(pending_condition)

    execution.retry(attempt, seconds=execution.limits.node_deadline)


def _label(step: CheckVolumes, node: str) -> str:
    """Return the label that identifies a node's volumes in error messages.

    Do not change the format, because the code that aborts a recovery searches stored journals for this label.
    """
    return f"{' and '.join(step.volumes[node])} of {node}"


def check_volumes(step: CheckVolumes, execution: RecoveryExecution) -> StepFacts:
    """Validate the data on the volumes, and return the cluster ID and the highest revision found.

    Raises VerificationFailed if any volume is unusable.
    """

    def inspect(name: str) -> DataState:
        state = execution.node(name).inspect(deadline=execution.limits.node_deadline)
        if state.data is None:
            raise NodeFault(f"cannot inspect the member's data: {state.problem}", subject=name)
        # A failure to read the database does not show that the volume is unusable.
        if state.data.is_complete and state.data.peek is None and not state.data.damage:
            raise NodeFault("cannot read the member's database", subject=name)
        return state.data

    states = run_all(inspect, step.volumes, limit=execution.limits.parallel_steps)
    data_by_node = dict(zip(step.volumes, states, strict=True))
    if problems := find_volume_problems(step, data_by_node):
        raise VerificationFailed(
            "; ".join(f"{_label(step, node)}: {problem}" for node, problem in problems.items()),
            subject=execution.plan.cluster,
            next_step=hint(
                "etcd was not started with this volume. Abort the recovery, then create a new plan. The new plan "
                "will not use this volume:",
                ShellCommand(f"etcd-dr recover abort {execution.recovery_id}"),
                ShellCommand("etcd-dr restore"),
            ),
        )
    return {
        "cluster_id": format_etcd_id(next(iter(data_by_node.values())).cluster_id or 0),
        "revision": max(data.peek.revision for data in data_by_node.values() if data.peek is not None),
    }


def abandon_volumes(step: AbandonVolumes, execution: RecoveryExecution) -> StepFacts:
    return _set_abandoned_annotation(step, f"recovery {execution.recovery_id} continued without this volume", execution)


def undo_abandon_volumes(step: AbandonVolumes, execution: RecoveryExecution) -> StepFacts:
    return _set_abandoned_annotation(step, "", execution)


def _set_abandoned_annotation(step: AbandonVolumes, reason: str, execution: RecoveryExecution) -> StepFacts:
    """Set the annotation that marks the step's volumes as abandoned, using `reason` as its value.

    Kubernetes errors are logged instead of raised, so that the recovery does not fail if it lacks permission to patch
    volumes.
    """
    try:
        with _open_volumes(execution) as volumes:
            for name in step.volumes:
                volumes.annotate(name, {ABANDONED_ANNOTATION: reason})
    except KubernetesError as error:
        execution.warn("recovery.volumes_not_marked", node="", error=error)
        return {"skipped": error.message}
    return {}
