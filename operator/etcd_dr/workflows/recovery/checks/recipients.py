"""Settles who can read the snapshots that a recovery takes, before anything is changed."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.domain.readiness.kit import warning_check
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import TakeSnapshot
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption, format_recipients
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.session import RecoverySession

AskForRecipients = Callable[[RecipientChoice], RecipientOption]
_CHECK = "recipients"


def settle_recipients(
    session: RecoverySession, plan: Plan, request: RestoreRequest, checks: CheckResults, ask: AskForRecipients
) -> None:
    """Ask for the recipients of a new recovery if they are in doubt. With `--yes`, the check fails instead."""
    choice = session.recipient_choice(plan)
    if choice is None or not choice.options:
        return
    if request.is_interactive:
        session.choose_recipients(ask(choice))
        return
    if _can_skip_snapshots(session, plan, choice) and request.yes:
        session.skip_snapshots(choice)
        return
    if request.yes:
        with checks.attempt(_CHECK):
            raise choice.error(request.command)
    else:
        checks.add(warning_check(_CHECK, f"{choice.problem}. The restore will ask", choice.next_step(request.command)))
    session.choose_recipients(choice.options[-1])  # A dry run stores no data, but its other checks need a recipient.


def settle_recipients_to_resume(
    session: RecoverySession, position: RecoveryPosition, *, command: str, ask: AskForRecipients | None
) -> None:
    """Ask for the recipients again, because the journal in the store could be forged as well.

    Without `ask`, a recipient that is certain is enough, because the cluster may be down until the recovery ends.
    """
    is_running = position.progress.state in (RecoveryState.NEW, RecoveryState.IN_PROGRESS)
    if not is_running or not any(isinstance(step, TakeSnapshot) for step in position.pending):
        return
    choice = session.recipient_choice(position.plan)
    if choice is None or not choice.options:
        return
    if ask is not None:
        session.choose_recipients(ask(choice))
    elif choice.recipients:
        session.warn(f"new snapshots are encrypted only to {format_recipients(choice.recipients)}: {choice.reason}.")
    elif _can_skip_snapshots(session, position.plan, choice):
        session.skip_snapshots(choice)
    else:
        raise choice.error(command)


def _can_skip_snapshots(session: RecoverySession, plan: Plan, choice: RecipientChoice) -> bool:
    """A recovery must not wait for a snapshot, unless the snapshot preserves the data that the recovery replaces.

    An identity that is not a certain recipient may be retired, and the local copies would be encrypted to it.
    """
    may_be_retired = bool(session.target.encryption.identity_files) and not choice.recipients
    return plan.safety_snapshot_step is None and not may_be_retired
