"""The `etcd-dr recover block-pods` and `unblock-pods` commands, which control pod scheduling for a StatefulSet."""

from __future__ import annotations

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import PageElement, hint_block
from etcd_dr.cli.parameters import yes_option
from etcd_dr.cli.recovery.session_setup import open_session
from etcd_dr.documents.recovery import SchedulingBlockedDocument, SchedulingUnblockedDocument
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import SchedulingBlocker
from etcd_dr.wiring.pods.platform import statefulset_name
from etcd_dr.workflows.pods.checks import BLOCKING_EXPLANATION
from etcd_dr.workflows.recovery.session import RecoverySession

_TIMEOUT_SECONDS = 120.0


@click.command("recover block-pods", cls=Command)
@pass_invocation
def hold(invocation: Invocation) -> None:
    """Prevent a StatefulSet from starting etcd on empty PVCs.

    Use this command while you investigate a failure. The command adds a scheduling gate, which blocks new pods and pods
    where etcd is crash-looping. Pods where etcd is running are not affected, and no data is modified. The hold is
    released when a recovery ends, or when you run `etcd-dr recover unblock-pods`.

    Examples:
      # Block pod scheduling for the StatefulSet etcd in the namespace apisix
      etcd-dr recover block-pods --statefulset apisix/etcd
    """
    with open_session(invocation) as session:
        is_new = _require_statefulset(session).hold(stops_failing=True, deadline=_TIMEOUT_SECONDS)
        cluster = session.cluster
        next_step = hint(
            "Recover the cluster:",
            ShellCommand("etcd-dr restore"),
            "Pod scheduling stays blocked until a recovery ends. To unblock it earlier, run:",
            ShellCommand("etcd-dr recover unblock-pods"),
        )
        lines: list[PageElement] = [
            f"Pod scheduling is {'now' if is_new else 'already'} blocked for StatefulSet {statefulset_name(session.target)}.",
            BLOCKING_EXPLANATION,
            hint_block(invocation.hints.complete(next_step)),
        ]
        invocation.print_result(SchedulingBlockedDocument(cluster=cluster, is_held=True, was_held=not is_new), lines)


@click.command("recover unblock-pods", cls=Command)
@yes_option
@pass_invocation
def release(invocation: Invocation, *, yes: bool) -> None:
    """Release the hold on a StatefulSet.

    Restores the original pod template and update strategy. Running pods are not restarted. After you confirm, the
    blocked pods start with the data that is currently on their volumes, even if those volumes are empty.

    Examples:
      # Allow the pods of the StatefulSet to be scheduled again
      etcd-dr recover unblock-pods --statefulset apisix/etcd
    """
    with open_session(invocation) as session:
        plane = _require_statefulset(session)
        cluster = session.cluster
        if (unfinished := _find_unfinished_recovery(session)) is not None:
            raise UsageError(
                f"cannot unblock pod scheduling, because recovery {unfinished} has not finished. The members would "
                "start with partially recovered data",
                subject=f"StatefulSet {statefulset_name(session.target)}",
                next_step=hint(
                    "Pod scheduling is unblocked automatically when the recovery ends. To resume the recovery, run:",
                    ShellCommand(f"etcd-dr recover resume {unfinished}"),
                    "To abort it instead, run:",
                    ShellCommand(f"etcd-dr recover abort {unfinished}"),
                ),
            )
        if waiting := plane.release(deadline=_TIMEOUT_SECONDS):
            warning = (
                f"if you unblock pod scheduling, etcd starts in {', '.join(waiting)}. Pods without data may "
                "bootstrap an empty cluster"
            )
            check_hint = hint("To check the pods' data first, run:", ShellCommand("etcd-dr recover assess"))
            confirm(invocation, warning, cluster=cluster, yes=yes, preview_hint=check_hint)
            waiting = plane.release(starts_waiting=True, deadline=_TIMEOUT_SECONDS)
        started = f" Started: {', '.join(waiting)}." if waiting else ""
        document = SchedulingUnblockedDocument(cluster=cluster, is_held=False, started=list(waiting))
        invocation.print_result(
            document,
            f"Unblocked pod scheduling for StatefulSet {statefulset_name(session.target)} and restored its pod template and update "
            f"strategy.{started}",
        )


def _require_statefulset(session: RecoverySession) -> SchedulingBlocker:
    plane = session.control_plane
    if not isinstance(plane, SchedulingBlocker):
        raise UsageError(
            "`recover block-pods` and `recover unblock-pods` apply only to etcd in a StatefulSet, and no StatefulSet "
            "is specified",
            next_step=hint(
                "Specify the StatefulSet with --statefulset NAMESPACE/NAME.",
                "On other platforms, you do not need to block pod scheduling. To recover the cluster, run:",
                ShellCommand("etcd-dr restore"),
            ),
        )
    return plane


def _find_unfinished_recovery(session: RecoverySession) -> str | None:
    if (lock := session.find_lock()) is not None:
        return lock.recovery_id
    journal = session.journal()
    for recovery_id in journal.recovery_ids():
        entries = journal.entries(recovery_id)
        if entries and not JournalProgress.of(entries).state.is_terminal:
            return recovery_id
    return None
