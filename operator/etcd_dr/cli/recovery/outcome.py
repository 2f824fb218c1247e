"""Prints the result of a recovery."""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.local_copies import LocalCopy, find_local_copies
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Page, hint_block
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.recovery.pages import complete_hints
from etcd_dr.cli.recovery.result_pages import (
    availability_page,
    current_status_lines,
    local_copies_page,
    outcome_page,
    past_recovery_page,
)
from etcd_dr.cli.recovery.undo_hint import complete_undo, undo_block
from etcd_dr.documents.recovery import (
    CurrentQuorumDocument,
    RecoveryOutcomeDocument,
    UndoDocument,
    UnencryptedCopyDocument,
)
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.inspection.current_state import CurrentClusterState
from etcd_dr.domain.recovery.reporting.report import with_safety_copies
from etcd_dr.domain.recovery.undo import undo_command
from etcd_dr.domain.text import format_duration
from etcd_dr.domain.workloads.uptime import MAX_UPTIME_WAIT_SECONDS
from etcd_dr.errors import NoUsableMember
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.recovery import recoveries_dir
from etcd_dr.workflows.recovery.after_abort import StateAfterAbort, observe_after_abort
from etcd_dr.workflows.recovery.applications.check import Waiting, await_workloads, has_workloads
from etcd_dr.workflows.recovery.applications.lost_pods import has_lost_pods, release_lost_pods
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.execution.safety_copies import copy_old_data, nodes_to_copy
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.undo.selection import find_undo_command

_KUBERNETES_DOWN_WARNING = hint(
    "Kubernetes is not back: no API server reports that it is ready. After etcd has quorum, check the nodes:",
    ShellCommand("etcd-dr doctor"),
)


def print_past_recovery(invocation: Invocation, session: RecoverySession, outcome: RecoveryOutcome) -> int:
    """Print the outcome of a past recovery and the current state of the cluster.

    Returns the exit status, which is nonzero if the cluster is unhealthy.
    """
    current = session.current_state()
    now = session.context.clock.now()
    copies = find_local_copies(recoveries_dir(session.state_dir, session.cluster))
    own_files = (copy.path for copy in copies if copy.recovery_id == outcome.plan.recovery_id)
    outcome = replace(outcome, report=with_safety_copies(outcome.report, own_files))
    undo = complete_undo(invocation, session, find_undo_command(session.journal(), outcome.plan.recovery_id))
    document = _outcome_document(outcome, copies, undo, current)
    invocation.print_result(
        document,
        [
            complete_hints(past_recovery_page(outcome, current, now=now), invocation.hints.complete),
            undo_block(undo),
            availability_page(outcome.report.availability),
            local_copies_page(copies, paste=invocation.hints),
        ],
    )
    return 0 if current is None or current.is_healthy else NoUsableMember.exit_status


def print_outcome(
    invocation: Invocation,
    session: RecoverySession,
    outcome: RecoveryOutcome,
    *,
    is_loss_shown: bool = False,
    verbose: bool,
) -> None:
    """Wait for the workloads, print the result of a recovery, and copy its old data to this machine.

    Text is printed before the copies are made, so that the user can start on the remaining tasks. A document is printed
    afterward, because it lists the copies.
    """
    outcome = with_workloads(invocation, _with_released_pods(invocation, outcome))
    after_abort = None
    if outcome.state is RecoveryState.ABORTED and outcome.ports is not None:
        after_abort = observe_after_abort(session, outcome, outcome.ports)
        if after_abort.is_kubernetes_ready is False:
            outcome = replace(outcome, warnings=(*outcome.warnings, _KUBERNETES_DOWN_WARNING))
    recoveries = recoveries_dir(session.state_dir, session.cluster)
    nodes = nodes_to_copy(outcome)
    page = outcome_page(
        outcome,
        report_path=str(recoveries / outcome.plan.recovery_id / "report.md"),
        copies=() if nodes else find_local_copies(recoveries),
        paste=invocation.hints,
        is_loss_shown=is_loss_shown,
        verbose=verbose,
    )
    invocation.note("")
    undo = complete_undo(invocation, session, undo_command(outcome.plan, outcome.progress))
    invocation.print_text([page, undo_block(undo), _state_after_abort_page(invocation, session, after_abort)])
    if nodes:
        invocation.note(f"Copying the old data of {', '.join(nodes)} to this machine. To skip this, press Ctrl-C.")
        outcome = _make_safety_copies(invocation, outcome)
    copies = find_local_copies(recoveries)
    invocation.print_result(
        _outcome_document(outcome, copies, undo, after_abort.etcd if after_abort else None),
        local_copies_page(copies if nodes else (), paste=invocation.hints, verbose=verbose),
    )


def _state_after_abort_page(invocation: Invocation, session: RecoverySession, state: StateAfterAbort | None) -> Page:
    if state is None:
        return
    if state.etcd is None:
        advice = hint("Whether etcd is back is unknown. Check the cluster:", ShellCommand("etcd-dr status"))
        yield hint_block(invocation.hints.complete(advice), label="")
    else:
        yield complete_hints(
            current_status_lines(session.cluster, state.etcd, is_after_abort=True), invocation.hints.complete
        )
    if state.is_kubernetes_ready:
        yield "Kubernetes is back: an API server is ready", "good"


def user_kubeconfig(invocation: Invocation) -> Path | None:
    return Path(files) if (files := invocation.environment.get("KUBECONFIG")) else None


def _with_released_pods(invocation: Invocation, outcome: RecoveryOutcome) -> RecoveryOutcome:
    if not has_lost_pods(outcome):
        return outcome
    notice = "Releasing the pods of the lost machines. Kubernetes needs about a minute to find a machine unreachable."
    return _run_skippable(invocation, outcome, notice, partial(release_lost_pods, outcome))


def with_workloads(invocation: Invocation, outcome: RecoveryOutcome) -> RecoveryOutcome:
    """Wait for the workloads, and add their state to the outcome."""
    ports = outcome.ports
    if ports is None or not has_workloads(outcome):
        return outcome
    limit = format_duration(ports.limits.workloads_deadline + MAX_UPTIME_WAIT_SECONDS)
    wait = partial(await_workloads, outcome, kubeconfig=user_kubeconfig(invocation))
    return _run_skippable(invocation, outcome, f"Waiting for the workloads, for up to {limit}.", wait)


def _run_skippable(
    invocation: Invocation, outcome: RecoveryOutcome, notice: str, wait: Callable[..., RecoveryOutcome]
) -> RecoveryOutcome:
    """Call `wait` with `waiting`. Ctrl-C skips only this wait, but any other signal also cancels the work that follows."""
    ports = outcome.ports
    if ports is None:
        return outcome
    announce = partial(invocation.note, f"{notice} To skip this, press Ctrl-C.")
    with cancel_on_signals() as switch:
        if ports.context.cancellation.is_cancelled:
            switch.cancel(signal.SIGINT.name)
        waiting = Waiting(ports.context.with_cancellation(switch), CancellablePause(switch), announce)
        outcome = wait(waiting=waiting)
    if switch.is_cancelled and switch.reason != signal.SIGINT.name:
        signal.raise_signal(signal.Signals[switch.reason])
    return outcome


def _make_safety_copies(invocation: Invocation, outcome: RecoveryOutcome) -> RecoveryOutcome:
    """Copy the old data. A failure is also printed next to a document, because the exit status does not show it."""
    result = copy_old_data(outcome)
    for warning in result.warnings[len(outcome.warnings) :]:
        invocation.warn(invocation.hints.complete(warning))
    return result


def _outcome_document(
    outcome: RecoveryOutcome,
    copies: Sequence[LocalCopy],
    undo: UndoDocument | None,
    current: CurrentClusterState | None = None,
) -> RecoveryOutcomeDocument:
    return RecoveryOutcomeDocument(
        recovery_id=outcome.plan.recovery_id,
        cluster=outcome.plan.cluster,
        method=outcome.plan.method,
        state=outcome.state,
        plan_digest=str(outcome.plan.digest),
        warnings=outcome.warnings,
        journal_lag=outcome.lag,
        now=CurrentQuorumDocument.of(current) if current is not None else None,
        report=outcome.report,
        undo=undo,
        unencrypted_copies=[
            UnencryptedCopyDocument(path=str(copy.path), size_bytes=copy.size_bytes, recovery_id=copy.recovery_id)
            for copy in copies
            if not copy.is_encrypted
        ],
    )
