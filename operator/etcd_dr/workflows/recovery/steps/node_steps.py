"""Recovery steps that run shell commands on nodes to stop and start services and to copy and replace data.

- Each node records its original state under the recovery ID (see `ports/control_plane.py`). A step can therefore be
  retried or undone, even if the node's response was lost.
- etcd is always stopped before its data directory is moved, in case it has restarted and is writing to the directory.
- Existing control-plane files are overwritten only at the user's request. Every file passes a `FileGate`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.execution.log_excerpt import quote_explaining_lines
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.domain.recovery.reporting.report import safety_copy_name
from etcd_dr.domain.snapshots.control_plane_files import find_control_plane_file
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import NodeError, NodeFault, RecoveryError, SnapshotNotFound
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import POD_NOT_STARTED
from etcd_dr.workflows.control_plane_files import read_control_plane_files
from etcd_dr.workflows.recovery.steps.data_directories import built_directory
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_transfers import download_from_node
from etcd_dr.workflows.recovery.steps.staging_steps import fetch_on_node
from etcd_dr.workflows.recovery.steps.stored_files import FileGate, describe_rejected_files
from etcd_dr.workflows.snapshots.catalog import read_catalog

COPIES_DIRECTORY = "copies"
_MAX_SNAPSHOTS_WITH_FILES = 24
_STOP_ATTEMPTS = 3


def copy_data(step: steps.CopyData, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    path = execution.workspace.path(COPIES_DIRECTORY, safety_copy_name(step.node))
    previous_facts = execution.recorder.progress.facts.get(step.id, {})
    if previous_facts and str(execution.workspace.digest(path)) == previous_facts.get("digest"):
        return previous_facts
    export = partial(node.export_data, deadline=execution.limits.node_deadline)
    digest, size_bytes = download_from_node(execution, path, export, node=step.node)
    return {"digest": str(digest), "size_bytes": size_bytes, "copy": str(path)}


def fence_writers(step: steps.PlanStep, execution: RecoveryExecution) -> StepFacts:
    node = execution.fencing_node(step.node)
    writers = node.fence_writers(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {"writers": ", ".join(writers)}


def lift_fence(step: steps.FenceWriters | steps.LiftFence, execution: RecoveryExecution) -> StepFacts:
    node = execution.fencing_node(step.node)
    writers = node.lift_fence(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {"writers": ", ".join(writers)}


def stop_etcd(step: steps.StopEtcd, execution: RecoveryExecution) -> StepFacts:
    """Stop etcd, and check that it stays stopped.

    If etcd is crash-looping, the kubelet may already be starting the next container when the manifest is moved. That
    container appears after the stop has returned, so one attempt is not always enough.
    """
    node = execution.node(step.node)
    deadline = execution.limits.node_deadline
    for _ in range(_STOP_ATTEMPTS):
        was_running = node.stop_etcd(recovery_id=execution.recovery_id, deadline=deadline)
        if not node.is_etcd_running(deadline=deadline):
            return {"ran_before": was_running}
    raise NodeFault(
        "etcd started again after it was stopped",
        subject=node.name,
        next_step="Find and stop whatever restarts etcd on the node, such as a systemd unit, the kubelet or a "
        "script. Then resume the recovery.",
    )


def undo_stop_etcd(step: steps.StopEtcd, execution: RecoveryExecution) -> StepFacts:
    return {"started": prepare_start_as_before(step.node, execution) and start_etcd_as_before(step.node, execution)}


def prepare_start_as_before(name: str, execution: RecoveryExecution) -> bool:
    """Restore etcd's launch settings during an abort, and return whether etcd should run.

    It should run if it ran before the recovery, or if someone has started it since. In the second case it may be
    serving requests, so it is stopped only if the recovery has changed its settings.
    """
    is_running = execution.node(name).is_etcd_running(deadline=execution.limits.node_deadline)
    if is_running and not any(step.changes_settings and step.node == name for step in execution.started_steps()):
        return True
    return _revert_launch_settings(name, execution) or is_running


def _revert_launch_settings(name: str, execution: RecoveryExecution) -> bool:
    """Stop etcd and restore its launch settings. Return whether etcd ran before the recovery."""
    node = execution.node(name)
    deadline = execution.limits.node_deadline
    was_running = node.stop_etcd(recovery_id=execution.recovery_id, deadline=deadline)
    node.restore_launch_settings(recovery_id=execution.recovery_id, deadline=deadline)
    return was_running


def start_etcd_as_before(name: str, execution: RecoveryExecution, *, tolerated_reasons: Sequence[str] = ()) -> bool:
    """Start etcd during an abort. Return False if its settings are back, but it stays down as it was before."""
    expected_reasons = list(tolerated_reasons)
    if not any(m.node == name and m.verdict == MemberVerdict.ANSWERS for m in execution.plan.facts.members):
        expected_reasons.append(POD_NOT_STARTED)  # For example, the manifest of a failed upgrade is back.
    try:
        execution.node(name).start_etcd(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    except NodeFault as error:
        if error.context.get("reason") not in expected_reasons:
            raise
        return False
    return True


def set_data_aside(step: steps.SetDataAside, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    deadline = execution.limits.node_deadline
    node.stop_etcd(recovery_id=execution.recovery_id, deadline=deadline)
    facts: StepFacts = {"aside": node.set_data_aside(recovery_id=execution.recovery_id, deadline=deadline)}
    if step.node in execution.final_revisions:  # The report counts the lost writes from this revision.
        facts["final_revision"] = execution.final_revisions[step.node]
    return facts


def revert_data(step: steps.SetDataAside | steps.PlaceData, execution: RecoveryExecution) -> StepFacts:
    """Stop etcd and move the original data directory back. Any newly installed data is kept under another name."""
    node = execution.node(step.node)
    limits = execution.limits
    node.stop_etcd(recovery_id=execution.recovery_id, deadline=limits.node_deadline)
    has_served = isinstance(step, steps.PlaceData) and execution.has_started(steps.StartEtcd)
    facts = _read_served_revision(step.node, execution) if has_served else {}
    return facts | {"put_back": node.revert_data(recovery_id=execution.recovery_id, deadline=limits.copy_deadline(0))}


def _read_served_revision(name: str, execution: RecoveryExecution) -> StepFacts:
    """Record how far the new cluster has advanced, so that the next recovery starts above that revision."""
    data = execution.node(name).inspect(deadline=execution.limits.node_deadline).data
    return {"served_revision": data.peek.revision} if data is not None and data.peek is not None else {}


def install_data(step: steps.PlaceData, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    built = execution.facts_of(steps.BuildData, member=step.member)
    limits = execution.limits
    if built is None:
        raise RecoveryError(
            f"the data directory for member {step.member} has not been built", subject=execution.recovery_id
        )
    node.stop_etcd(recovery_id=execution.recovery_id, deadline=limits.node_deadline)
    size_bytes = int(built.get("database_bytes") or 0)
    deadline = limits.copy_deadline(size_bytes)
    is_staged = execution.facts_of(steps.StageData, node=step.node) is not None  # Earlier releases do not plan this.
    transfer_facts = {} if is_staged else fetch_on_node(step.node, execution)
    data = node.place_data(
        built_directory(execution, step.member), recovery_id=execution.recovery_id, deadline=deadline
    )
    expected = execution.plan.expected
    if data.is_empty:
        raise NodeFault("the data directory is missing after it was installed", subject=node.name)
    if expected is not None and data.cluster_id is not None and f"{data.cluster_id:x}" != expected.cluster_id:
        raise NodeFault(
            f"the installed data belongs to cluster {data.cluster_id:x}, but the plan expects cluster "
            f"{expected.cluster_id}",
            subject=node.name,
        )
    return {"directory": data.directory, "database_bytes": data.database_bytes, **transfer_facts}


def start_etcd(step: steps.StartEtcd, execution: RecoveryExecution) -> StepFacts:
    deadline = execution.limits.node_deadline
    execution.node(step.node).start_etcd(recovery_id=execution.recovery_id, joins=step.joins, deadline=deadline)
    return {}


def undo_start_etcd(step: steps.StartEtcd, execution: RecoveryExecution) -> StepFacts:
    _revert_launch_settings(step.node, execution)
    return {}


def inspect_if_exited(name: str, execution: RecoveryExecution) -> NodeReport | None:
    """Return the node's report if etcd has exited, or None if etcd is running or the node cannot be inspected."""
    try:
        node_state = execution.node(name).inspect(deadline=execution.limits.node_deadline)
    except NodeError:
        return None
    return node_state if node_state.is_running is False else None


def etcd_exited_error(message: str, node_state: NodeReport, *, next_step: str) -> NodeFault:
    return NodeFault(
        message,
        subject=node_state.name,
        next_step=hint(next_step, quote_explaining_lines(node_state.log_tail)),
        context={"log": "\n".join(node_state.log_tail[-8:])},
    )


def restore_control_plane_files(step: steps.RestoreControlPlaneFiles, execution: RecoveryExecution) -> StepFacts:
    """Restore each missing control-plane file from the newest eligible snapshot that contains it.

    Several snapshots may need to be searched, because the latest may have been taken after the node lost the file.
    """
    node = execution.node(step.node)
    gate = FileGate(node, execution.ports.tools, execution.ports.chosen_files)
    remaining = list(step.paths)
    rejected: set[str] = set()
    written: list[str] = []
    existing: list[str] = []
    for snapshot in _control_plane_file_sources(execution)[:_MAX_SNAPSHOTS_WITH_FILES]:
        control_plane_files = snapshot.manifest.control_plane_files
        if control_plane_files is None:
            raise SnapshotNotFound("the snapshot has no control-plane files", subject=str(snapshot.id))
        files = read_control_plane_files(
            execution.archive(), snapshot.id, control_plane_files, decoder=execution.ports.tools.decoder
        )
        for path in tuple(remaining):
            file = find_control_plane_file(files, node=step.node, path=path)
            if file is None:
                continue
            mode = gate.admit(snapshot, path, file.body, file.mode)
            if mode is None:
                rejected.add(path)
                continue
            remaining.remove(path)
            deadline = execution.limits.node_deadline
            if node.put_file(path, file.body, mode=mode, deadline=deadline):
                written.append(path)
            else:
                existing.append(path)
        if not remaining:
            break
    _warn_of_rejected_files(step.node, rejected.intersection(remaining), execution)
    return {"written": ", ".join(written), "kept": ", ".join(existing), "not_in_snapshot": ", ".join(remaining)}


def replace_files(step: steps.ReplaceFiles, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    deadline = execution.limits.node_deadline
    snapshot = next((stored for stored in trusted_snapshots(execution) if str(stored.id) == step.snapshot_id), None)
    facts = snapshot.manifest.control_plane_files if snapshot is not None else None
    if snapshot is None or facts is None:
        raise SnapshotNotFound("the snapshot no longer exists or has no control-plane files", subject=step.snapshot_id)
    files = read_control_plane_files(execution.archive(), snapshot.id, facts, decoder=execution.ports.tools.decoder)
    by_name = {file.name: file for file in files}
    gate = FileGate(node, execution.ports.tools, execution.ports.chosen_files)

    replaced = []
    rejected = []
    for path, name in sorted(step.files.items()):
        if (file := by_name.get(name)) is None:
            raise SnapshotNotFound(f"the snapshot no longer has the file {name}", subject=step.snapshot_id)
        if (mode := gate.admit(snapshot, path, file.body, file.mode)) is None:
            rejected.append(path)
        elif node.replace_file(path, file.body, mode=mode, recovery_id=execution.recovery_id, deadline=deadline):
            replaced.append(path)
    _warn_of_rejected_files(step.node, rejected, execution)
    return {"replaced": ", ".join(replaced), "aside": f"….{aside_suffix(execution.recovery_id)}"}


def _warn_of_rejected_files(node: str, paths: Collection[str], execution: RecoveryExecution) -> None:
    if paths:
        snapshot_id = execution.plan.facts.snapshot_id or "latest-verified"
        execution.ports.warn(
            hint(
                f"{describe_rejected_files(node, paths)}. They were not written. To check and copy them yourself, run:",
                ShellCommand(f"etcd-dr snapshot download {snapshot_id} --control-plane-files DIRECTORY"),
            )
        )


def revert_files(step: steps.ReplaceFiles, execution: RecoveryExecution) -> StepFacts:
    node = execution.node(step.node)
    deadline = execution.limits.node_deadline
    reverted = [
        path for path in step.files if node.revert_file(path, recovery_id=execution.recovery_id, deadline=deadline)
    ]
    return {"put_back": ", ".join(reverted)}


def trusted_snapshots(execution: RecoveryExecution) -> tuple[Snapshot, ...]:
    """Return the snapshots that a step may use. The last one is the newest from the machines being recovered."""
    plan = execution.plan
    catalog = read_catalog(execution.archive()).with_trusted(plan.trusted_unsigned)
    catalog = catalog.seen_from(plan.expected.members if plan.expected is not None else ())
    return (*catalog.elsewhere, *catalog.snapshots)


def _control_plane_file_sources(execution: RecoveryExecution) -> list[Snapshot]:
    source = execution.plan.source
    source_id = source.name if source is not None and source.kind == "snapshot" else ""
    snapshots = [
        snapshot
        for snapshot in reversed(trusted_snapshots(execution))
        if str(snapshot.id) == source_id or (not source_id and snapshot.manifest.control_plane_files is not None)
    ]
    if not snapshots:
        raise SnapshotNotFound(
            "no snapshot has control-plane files",
            subject=execution.plan.cluster,
            next_step="Restore the missing files manually, then resume the recovery.",
        )
    return snapshots
