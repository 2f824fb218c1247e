"""Copies the old data that a rebuild or a restore has moved aside from the nodes to this machine.

- The copies are made after the recovery has finished and released its lock, so they delay nothing but the command.
- A copy that fails or is canceled causes only a warning, because the node still has the data.
- The copies are encrypted while they are received. Without a recipient, no copy is made.
- A copy is complete if its file exists. It belongs to one machine, so the journal does not record it.
- The nodes are read one at a time, because the new members use the same disks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from queue import Queue
from threading import Event

from etcd_dr.concurrency import start_call
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.disk_budget import safety_copy_reserve_bytes
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX, safety_copy_name, with_safety_copies
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Encoder
from etcd_dr.ports.control_plane import Write
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.execution.kept_files import copy_recipients
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, write_report
from etcd_dr.workflows.recovery.steps.disk_budget import guard_workspace_writes, require_workspace_bytes
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_steps import COPIES_DIRECTORY
from etcd_dr.workflows.recovery.steps.node_transfers import download_from_node

_MAX_QUEUED_BLOCKS = 8


def nodes_to_copy(outcome: RecoveryOutcome) -> list[str]:
    """Return the nodes whose old data has no copy yet. A plan with its own copy steps needs no other copies."""
    plan = outcome.plan
    has_copy_steps = any(isinstance(step, steps.CopyDataStep) for step in plan.steps)
    if outcome.state is not RecoveryState.FINISHED or plan.expected is None or has_copy_steps:
        return []
    if outcome.ports is None or not copy_recipients(outcome.ports.tools):
        return []
    empty_nodes = {member.node for member in plan.facts.members if member.data == "empty"}
    skipped_nodes = {*empty_nodes, *outcome.progress.lost_nodes}
    return sorted(outcome.report.set_aside.keys() - skipped_nodes - outcome.report.safety_copies.keys())


def copy_old_data(outcome: RecoveryOutcome, *, is_retry: bool = False) -> RecoveryOutcome:
    """Return the outcome with the new copies, and with a warning for each cause of a missing copy.

    A retry does nothing unless this machine has tried before, and the user has not deleted the directory of the copies.
    """
    nodes = nodes_to_copy(outcome)
    ports = outcome.ports
    if not nodes or ports is None:
        return outcome
    plan = outcome.plan
    with ExitStack() as stack:
        try:
            workspace = stack.enter_context(ports.workspaces.acquire(plan.recovery_id))
            if is_retry and COPIES_DIRECTORY not in workspace.names(workspace.directory):
                return outcome
            workspace.path(COPIES_DIRECTORY, "any")  # Creates the directory, which allows a retry.
        except EtcdDrError as error:
            return replace(outcome, warnings=(*outcome.warnings, _describe_failure(nodes, error.message, outcome)))
        execution = RecoveryExecution(plan, ports, workspace, JournalRecorder(plan, None, ports.context, by=""))
        files, nodes_by_problem = _copy_nodes(nodes, execution)
        report = with_safety_copies(outcome.report, files)
        warnings = [_describe_failure(names, problem, outcome) for problem, names in nodes_by_problem.items()]
        if files:
            try:
                write_report(report, plan, ports.journal.entries(plan.recovery_id), ports)
            except EtcdDrError as error:
                warnings.append(f"The saved report may not list the safety copies: {error.message}")
    return replace(outcome, report=report, warnings=(*outcome.warnings, *warnings))


def _copy_nodes(nodes: Sequence[str], execution: RecoveryExecution) -> tuple[list[Path], dict[str, list[str]]]:
    files = []
    nodes_by_problem: dict[str, list[str]] = {}
    is_disk_shared = _may_share_disk_with_etcd(execution)
    for name in nodes:
        try:
            files.append(_copy_node(name, execution, is_disk_shared=is_disk_shared))
        except EtcdDrError as error:
            nodes_by_problem.setdefault(error.message, []).append(name)
    return files, nodes_by_problem


def _copy_node(name: str, execution: RecoveryExecution, *, is_disk_shared: bool) -> Path:
    workspaces = execution.ports.workspaces
    path = execution.workspace.path(COPIES_DIRECTORY, safety_copy_name(name) + ENCRYPTED_SUFFIX)
    encoder = execution.ports.tools.encoder_for(copy_recipients(execution.ports.tools))
    execution.context.raise_if_cancelled()
    preflight = next(step for step in execution.plan.steps if isinstance(step, steps.PreflightStep))
    reserved_bytes = safety_copy_reserve_bytes(preflight, workspaces.disk_space(), is_used_by_etcd=is_disk_shared)
    require_workspace_bytes(workspaces, preflight.database_bytes, reserved_bytes=reserved_bytes)

    def export(write: Write) -> None:
        guarded_write = guard_workspace_writes(workspaces, write, reserved_bytes=reserved_bytes)
        deadline = execution.limits.node_deadline
        with _encoding(encoder, guarded_write) as encrypt:
            execution.node(name).export_old_data(encrypt, recovery_id=execution.recovery_id, deadline=deadline)

    download_from_node(execution, path, export, node=name)
    return path


@contextmanager
def _encoding(encoder: Encoder, write: Write) -> Iterator[Write]:
    """Yield a function that encodes its input. A node pushes its data and an encoder pulls it, which takes a thread."""
    queue: Queue[bytes | None] = Queue(_MAX_QUEUED_BLOCKS)
    has_stopped = Event()

    def encode() -> None:
        blocks = iter(queue.get, None)
        try:
            encoder.encode(blocks, write)
        finally:
            has_stopped.set()
            for _ in blocks:  # The sender must not wait for space in the queue.
                pass

    def send(block: bytes) -> None:
        if has_stopped.is_set():
            raise _EncoderStopped
        queue.put(bytes(block))

    encoding = start_call(encode)
    try:
        yield send
    finally:
        queue.put(None)
        encoding.result()  # An error of the encoder replaces `_EncoderStopped`.


class _EncoderStopped(Exception):
    pass


def _may_share_disk_with_etcd(execution: RecoveryExecution) -> bool:
    """Return False only if every new member is known to use another file system than the state directory."""
    expected = execution.plan.expected
    members = expected.members if expected is not None else ()
    deadline = execution.limits.node_deadline
    try:
        local_disk = execution.ports.workspaces.disk_space()
        disks = [execution.node(member.node).read_disk_space(deadline=deadline) for member in members]
    except EtcdDrError:
        return True
    return local_disk is None or any(disk is None or disk.is_same_file_system(local_disk) for disk in disks)


def _describe_failure(nodes: Sequence[str], problem: str, outcome: RecoveryOutcome) -> str:
    return hint(
        f"The old data of {', '.join(nodes)} was not copied to this machine: {problem}.",
        "This does not affect the recovered cluster, or the old data on the nodes. To try the copy again, run:",
        ShellCommand(f"etcd-dr recover resume {outcome.plan.recovery_id}"),
    )
