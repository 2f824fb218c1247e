"""Tells a new recovery how to get past an unfinished one whose nodes do not respond."""

from __future__ import annotations

from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.recovery.execution.journal import JournalProgress, RecoveryState
from etcd_dr.domain.recovery.execution.lost_nodes import WAIT_FOR_NODES_HINT, find_silent_members, lost_nodes_hint
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import extract_plan_facts
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.errors import Cancelled, EtcdDrError, RecoveryLocked
from etcd_dr.hints import hint
from etcd_dr.workflows.journal.store import require_plan
from etcd_dr.workflows.recovery.execution.run import abort_recovery, preview_abort
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession


def settle_unfinished_recovery(
    session: RecoverySession, overview: RecoveryOverview, choice: RecoveryChoice
) -> RecoveryOverview:
    """Return the overview if no recovery is unfinished. Otherwise, raise RecoveryLocked with the commands that lead on.

    An abort that only waits for nodes that the user has now declared lost is completed, because that changes no node.
    """
    lock = overview.lock
    if lock is None:
        return overview
    advice = ""
    is_completed = False
    try:
        journal = session.journal()
        plan = require_plan(lock.recovery_id, journal)
        position = RecoveryPosition(plan, JournalProgress.of(journal.entries(lock.recovery_id)))
        current = extract_plan_facts(overview.assessment)
        if (silent := find_silent_members(plan, current)) and not position.progress.state.is_terminal:
            if undeclared := [node for node in silent if node not in position.progress.lost_nodes]:
                advice = hint(lost_nodes_hint(position, undeclared, current), WAIT_FOR_NODES_HINT)
            declared = {m.node for m in overview.assessment.members if m.declaration is UserDeclaration.LOST}
            is_completed = declared.issuperset(silent) and _complete_abort(session, position, silent)
    except Cancelled:
        raise
    except EtcdDrError:
        pass  # `recover resume` and `recover abort` report the problem.
    if is_completed:  # The assessment has described that recovery as unfinished.
        overview, advice = session.assess(choice), ""
    raise_if_locked(overview, advice=advice)
    return overview


def raise_if_locked(overview: RecoveryOverview, *, advice: str = "") -> None:
    if (lock := overview.lock) is not None:
        raise RecoveryLocked(
            f"recovery {lock.recovery_id}, started by {lock.by}, has not finished",
            subject=overview.assessment.cluster,
            next_step=hint(advice, lock.resume_or_abort_hint),
        )


def _complete_abort(session: RecoverySession, position: RecoveryPosition, lost: list[str]) -> bool:
    plan = position.plan
    if position.progress.state is not RecoveryState.ABORTING:
        return False
    ports = session.with_store_access_of(plan).ports()
    current = session.current_facts(plan)
    scope = preview_abort(plan, ports, read_facts=lambda: current, assume_lost=lost)
    if scope.steps or scope.unfinished is not None:
        return False
    outcome = abort_recovery(plan.recovery_id, ports, by=session.author, read_facts=lambda: current, assume_lost=lost)
    session.warn(
        f"the abort of recovery {plan.recovery_id} was waiting only for {', '.join(lost)}, and is now complete."
    )
    for warning in outcome.warnings:
        session.warn(session.complete_commands(warning))
    return True
