"""The step that bootstraps the new cluster on one Talos node.

The node's answer to Bootstrap decides whether it is ready, as in Talos' own procedure: FailedPrecondition until it is,
and AlreadyExists if it has data (v1alpha1_server.go, Bootstrap, and since 1.15 internal/pkg/etcd/requests.go).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from enum import Enum, auto
from functools import partial
from pathlib import Path

from etcd_dr.domain.cluster import compute_member_id, format_etcd_id
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.talos.methods import CLUSTER_TOKEN, REPLACE_CONTAINER
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.steps import TalosApplyConfig, TalosBootstrap
from etcd_dr.errors import EtcdError, MemberTimeout, NodeFault, RecoveryError, VerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.talos import TalosAdmin
from etcd_dr.workflows.reconnect import CONNECTION_ERRORS
from etcd_dr.workflows.recovery.steps.data_directories import built_directory
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.talos.access import open_talos_node, run_transfer
from etcd_dr.workflows.talos.node_steps import (
    has_failed,
    inspect_talos_node,
    inspect_when_reachable,
    is_serving,
    read_boot_id,
    reboot_and_wait,
    will_leave,
)
from etcd_dr.workflows.talos.untested_release import manual_procedure
from etcd_dr.workflows.talos.wiping import has_leftover, reset_and_wait

_MAX_BOOTSTRAP_ATTEMPTS = 4
_CHUNK_BYTES = 256 << 10
_RESTORE_ERROR = "failed to recover etcd from the snapshot"
"""Since Talos 1.15, the membership status has this error until a reboot or a successful restore (membership.go)."""


class _BootstrapState(Enum):
    HEALTHY = auto()
    RESTORING = auto()
    NEEDS_WIPE = auto()
    NEEDS_REBOOT = auto()
    """The node has left a cluster, or shows an old error that could not be distinguished from a new one."""
    EMPTY = auto()


def bootstrap(step: TalosBootstrap, execution: RecoveryExecution) -> StepFacts:
    """Bootstrap etcd from the prepared snapshot, and wait until the new member serves requests.

    The step can resume from any `_BootstrapState`. The Bootstrap API is called immediately after the snapshot is
    uploaded, because Talos uses whichever file was uploaded last. The restore runs asynchronously, and a reboot cancels
    it. If the node reboots, it is therefore bootstrapped again.

    If the restore fails, NodeFault is raised with the reason that Talos reports.
    """
    release = inspect_when_reachable(execution, step.node).release
    try:
        return _bootstrap(step, execution)
    except (EtcdError, NodeFault) as error:
        if not release.is_known:
            error.next_step = hint(
                error.next_step, f"Talos {release.tag} is untested.", manual_procedure([], execution)
            )
        raise


def _bootstrap(step: TalosBootstrap, execution: RecoveryExecution) -> StepFacts:
    uploads = 0
    wipes = 0
    for _ in range(_MAX_BOOTSTRAP_ATTEMPTS):
        state = execution.retry(partial(_read_state, step.node, execution), seconds=step.deadline_seconds)
        if state is _BootstrapState.HEALTHY:
            return _verify_member(step, execution) | {"uploads": uploads, "wiped_again": wipes}
        boot = read_boot_id(execution, step.node)
        if state is _BootstrapState.NEEDS_WIPE:
            wipes += 1
            _raise_if_container(step.node, execution)
            reset_and_wait(step.node, step.labels, execution)
            continue
        if state is _BootstrapState.NEEDS_REBOOT:
            _raise_if_container(step.node, execution)
            reboot_and_wait(step.node, execution, boot=boot)
            continue
        if state is _BootstrapState.EMPTY:
            _check_other_nodes_empty(step, execution)
            uploads += _upload(step, execution)
            if not _request_bootstrap(step, execution):
                continue
        execution.retry(partial(_check_restored, step, execution, boot=boot), seconds=step.deadline_seconds)
    raise NodeFault(
        f"etcd is still not running after {_MAX_BOOTSTRAP_ATTEMPTS} bootstrap attempts, possibly because the node "
        "keeps rebooting",
        subject=step.node,
        next_step=hint(
            "Check the node and its kernel log:",
            ShellCommand("etcd-dr doctor"),
            ShellCommand(f"talosctl -n {step.node} dmesg | tail -50"),
            "Wait until the node is stable, then resume the recovery.",
        ),
    )


def _raise_if_container(name: str, execution: RecoveryExecution) -> None:
    if inspect_talos_node(execution, name).release.is_container:
        raise NodeFault(
            "the node must be cleaned up after a failed restore, and Talos cannot wipe or reboot a node that runs in a "
            "container",
            subject=name,
            next_step=f"To clean up the node, {REPLACE_CONTAINER}. Then resume the recovery.",
        )


def _read_state(name: str, execution: RecoveryExecution) -> _BootstrapState:
    talos = inspect_talos_node(execution, name)
    if not talos.has_data and not talos.is_empty:
        raise ConditionNotMet(f"{name}: the data directory is not available yet ({talos.etcd_summary})")
    if has_leftover(talos):
        return _BootstrapState.NEEDS_WIPE
    has_left = talos.membership_phase == "left" or (talos.has_stopped_joining and will_leave(name, execution))
    if has_left or (talos.membership_phase and _restore_failure(talos)):
        return _BootstrapState.NEEDS_REBOOT
    if talos.is_empty:
        return _BootstrapState.EMPTY
    return _BootstrapState.HEALTHY if is_serving(execution, name, talos) else _BootstrapState.RESTORING


def _restore_failure(talos: TalosReport) -> str:
    if has_failed(talos):
        return talos.etcd.latest_event_message
    return talos.membership_error if _RESTORE_ERROR in talos.membership_error else ""


def _check_other_nodes_empty(step: TalosBootstrap, execution: RecoveryExecution) -> None:
    """Raise NodeFault if any node other than the bootstrap node still has etcd data.

    Talos restores snapshots with an empty cluster token, so the cluster and member IDs depend only on the peer URL. A
    member left over from an earlier attempt could therefore join the new cluster.
    """
    for name in step.others:
        talos = inspect_when_reachable(execution, name)
        if talos.has_data is not False:
            raise NodeFault(
                "cannot bootstrap the new cluster because this node still has etcd data",
                subject=name,
                next_step=hint(
                    "This node was either bootstrapped separately or not wiped. Inspect the node:",
                    ShellCommand("etcd-dr doctor"),
                    "Then create a new plan.",
                ),
                context={"service": talos.etcd_summary},
            )


def _upload(step: TalosBootstrap, execution: RecoveryExecution) -> int:
    database = built_directory(execution, step.member) / MEMBER_DATABASE_PATH
    size_bytes = execution.workspace.size_bytes(database)
    if size_bytes is None:
        raise RecoveryError(
            "the snapshot to upload has not been prepared on this machine", subject=execution.recovery_id
        )

    attempts = 0
    stall_deadline = execution.limits.stall_deadline

    def upload(node: TalosAdmin) -> None:
        with execution.context.phase(f"uploading to {step.node}", total_bytes=size_bytes):
            node.upload_snapshot(_snapshot_chunks(database, execution), stall_deadline=stall_deadline)

    def send(node: TalosAdmin) -> None:
        nonlocal attempts
        attempts += 1
        _retry_while_not_ready(partial(upload, node), execution)

    run_transfer(execution, step.node, send)
    return attempts


def _snapshot_chunks(database: Path, execution: RecoveryExecution) -> Iterator[bytes]:
    sha256 = hashlib.sha256()
    with database.open("rb") as file:
        while chunk := file.read(_CHUNK_BYTES):
            execution.context.raise_if_cancelled()
            sha256.update(chunk)
            execution.context.progress.advance(len(chunk))
            yield chunk
    yield sha256.digest()


def _request_bootstrap(step: TalosBootstrap, execution: RecoveryExecution) -> bool:
    """Call the Talos Bootstrap API. Return True if it succeeded, or False if the node's state must be rechecked."""

    def send() -> None:
        with open_talos_node(execution, step.node) as node:
            node.bootstrap(recover=True, deadline=execution.limits.change_deadline)

    try:
        _retry_while_not_ready(send, execution)
    except EtcdError as error:
        if isinstance(error, CONNECTION_ERRORS):
            execution.warn("recovery.bootstrap_unanswered", node=step.node, error=error)
        elif error.context.get("reason") != "already-exists":
            raise
        execution.ports.pause(execution.limits.poll_interval_seconds)
        return False
    return True


def _retry_while_not_ready(action: Callable[[], None], execution: RecoveryExecution) -> None:
    """Repeat a request while Talos answers that the node is not ready. Any other error ends the attempts."""

    def attempt() -> EtcdError | None:
        try:
            action()
        except EtcdError as error:
            if error.context.get("reason") != "not-ready":
                return error
            raise
        return None

    try:
        failure = execution.retry(attempt, seconds=execution.limits.reboot_deadline)
    except MemberTimeout as error:  # The callers take a timeout for a lost connection.
        raise NodeFault(error.message, next_step=error.next_step) from error
    if failure is not None:
        raise failure


def _check_restored(step: TalosBootstrap, execution: RecoveryExecution, *, boot: str) -> None:
    """Raise `ConditionNotMet` unless etcd is healthy or a reboot canceled the restore.

    Raises NodeFault if the restore failed.
    """
    talos = inspect_talos_node(execution, step.node)
    if failure := _restore_failure(talos):
        raise NodeFault(
            f"Talos failed to restore etcd: {failure}",
            subject=step.node,
            next_step=hint(
                "Fix the reported problem, such as a full disk, an incompatible etcd version or a problem with the "
                "etcd image. Then resume the recovery to retry the restore.",
                "It first wipes the partition with the partially restored data." if has_leftover(talos) else "",
            ),
            context={"service_state": talos.etcd.state, "service_text": failure},
        )
    was_canceled = talos.is_empty and read_boot_id(execution, step.node) not in ("", boot)
    if not was_canceled and not is_serving(execution, step.node, talos):
        raise ConditionNotMet(f"{step.node}: {talos.etcd_summary}")


def _verify_member(step: TalosBootstrap, execution: RecoveryExecution) -> StepFacts:
    with open_talos_node(execution, step.node) as node:
        status = node.etcd_status(deadline=execution.limits.call_deadline)
    member_id = format_etcd_id(status.member_id)
    expected = (
        {member.id for member in execution.plan.expected.members} if execution.plan.expected is not None else set()
    )
    if peer_urls := (execution.facts_of(TalosApplyConfig, node=step.node) or {}).get("peer_urls"):
        # The plan had to guess which of its addresses a new machine would advertise.
        expected = {format_etcd_id(compute_member_id(str(peer_urls).split(), CLUSTER_TOKEN))}
    if expected and member_id not in expected:
        raise VerificationFailed(
            f"the node is running member {member_id}, but the plan expects {', '.join(sorted(expected))}",
            subject=step.node,
            next_step=hint(
                "A different cluster is running on this node. Inspect the node before you wipe anything:",
                ShellCommand("etcd-dr doctor"),
                "Then create a new plan.",
            ),
        )
    return {"member_id": member_id, "raft_term": status.raft_term, "database_bytes": status.db_size_bytes}
