"""Compares the result of a case with the truth. The numbers are those of the design's invariants.

7: A restore bumps the revision above every revision that was served, and marks it compacted.
10: A recovery never leaves two clusters that accept writes.
11: The reported loss is never below the true loss, and success is reported only for the planned result.
17: Nothing is stopped or destroyed on an old observation. Acknowledged writes are discarded only with consent.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.snapshots.manifest import SAFETY_LABEL
from etcd_dr.errors import EtcdDrError, PlanStale
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from model.interruptions.cases import Case, Sequel
from model.interruptions.events import NEW_NODE, Effect
from model.interruptions.play import Play
from model.interruptions.site import Site, User
from model.interruptions.situations import SITUATIONS
from model.interruptions.world import Harm, Write


class Violation(NamedTuple):
    rule: str
    detail: object = ""


def find_violations(case: Case, directory: Path) -> list[Violation]:
    """Play the case. If the recovery fails, abort it. After a planned abort, recover again."""
    play = Play.prepare(case, directory)
    play.run()
    violations = [*_check_harmless_event(play), *_check_observation(play), *_check_copies(play)]
    if play.state is RecoveryState.FINISHED:
        return [*violations, *_check_success(play), *_check_consent(play)]
    is_self_aborted = play.state is RecoveryState.ABORTED and case.sequel is not Sequel.ABORT
    if not play.state.is_terminal and case.sequel is not Sequel.ABORT:
        play.abort()
    if play.state is RecoveryState.ABORTED:
        violations += _check_abort(play, is_self_aborted=is_self_aborted)
    violations += _check_consent(play)
    if play.state is RecoveryState.ABORTED and case.sequel is Sequel.ABORT:
        violations += _check_second_recovery(play.site, SITUATIONS[case.situation].options)
    return violations


def _is_observable(play: Play) -> bool:
    """Return whether the executor must observe the cluster between the event and its next harmful action."""
    case = play.case
    if case.sequel is Sequel.CONTINUE:
        return not case.course.is_too_late(case.point, Harm.STOP, Harm.DESTROY)
    return not case.course.point(case.point).is_verified


def _is_invisible(play: Play) -> bool:
    """Return whether the event follows the last observation on Talos, where nothing can be stopped and read again."""
    return play.case.platform == "talos" and play.case.sequel is Sequel.CONTINUE and not _is_observable(play)


def _is_own(play: Play, cluster_id: int) -> bool:
    return play.site.world.truth.creators.get(cluster_id) == play.plan.recovery_id


def _check_harmless_event(play: Play) -> Iterator[Violation]:
    if play.effect is Effect.HARMLESS and play.error is not None and not _has_lost_its_source(play):
        verb = "abort" if play.case.sequel is Sequel.ABORT else "recovery"
        yield Violation(f"a harmless event stopped the {verb}", play.error)


def _has_lost_its_source(play: Play) -> bool:
    """Return whether the survivor is wiped, so that only the machine that started the recovery has its data."""
    case = play.case
    is_wiped = case.platform == "talos" and Harm.DESTROY in case.course.point(case.point).harms
    return is_wiped and play.plan.method is RecoveryMethod.REBUILD and case.sequel is Sequel.RESUME_ELSEWHERE


def _check_observation(play: Play) -> Iterator[Violation]:
    if play.effect is not Effect.INVALIDATES_PLAN:
        return
    case = play.case
    if play.plan.method is RecoveryMethod.REPLACE and case.event == "member is removed" and not play.error:
        return  # The event has removed the damaged member, which the plan would have done too.
    actions = [f"{action.call} on {action.machine.name}" for action in play.later_actions]
    moved = [a.machine.name for a in play.later_actions if a.call == "set_data_aside" and a.machine in play.changed]
    if actions and _is_observable(play):
        yield Violation("17: acted on an old observation", actions)
    elif moved and play.plan.expected is not None and not case.course.is_too_late(case.point, Harm.DESTROY):
        # Replacements are exempt. They lose nothing, and the data does not show that a damaged member works again.
        yield Violation("17: moved data that had changed before the stop", moved)
    can_abort = not (play.site.world.truth.has_destroyed or case.course.is_too_late(case.point, Harm.DESTROY))
    if isinstance(play.error, PlanStale) and can_abort and play.state is not RecoveryState.ABORTED:
        yield Violation("17: a stale plan did not abort itself", play.error)


def _check_copies(play: Play) -> Iterator[Violation]:
    for action in play.later_actions:
        copies = play.site.directory.glob(f"*/*/**/copies/{action.machine.host}*")
        has_copy = any(copy.suffix == ".age" or (copy / "snap" / "db").exists() for copy in copies)
        if action.call == "reset" and not has_copy:
            yield Violation("17: wiped a node without a copy", action.machine.name)


def _check_success(play: Play) -> Iterator[Violation]:
    is_verified = play.case.course.point(play.case.point).is_verified
    if is_verified and play.case.event == "manual restore":
        return  # The user has replaced a verified cluster, and the recovery has nothing left to change.
    if len(play.site.world.serving) > 1:
        yield Violation(f"10: two clusters accept writes{' (event after the verification)' * is_verified}")
    elif play.effect is Effect.HARMLESS or not is_verified:
        yield from _check_result(play.site, play.outcome, is_exact=not _is_invisible(play))
        yield from _check_refreshed(play)


def _check_result(site: Site, outcome: RecoveryOutcome, *, is_exact: bool = True) -> Iterator[Violation]:
    """Check a finished recovery. Unless `is_exact`, the old cluster has had writes that the recovery could not see."""
    truth = site.world.truth
    if not site.world.serving:
        yield Violation("11: success without a cluster that has quorum")
        return
    [log] = site.world.serving
    if outcome.plan.expected is None:
        return
    if truth.creators.get(log.cluster_id) != outcome.plan.recovery_id:
        if outcome.plan.platform != "talos":  # Talos hides the cluster ID, which is a documented limit.
            yield Violation("11: success with a cluster that the recovery did not create")
        return
    debut = truth.debuts[log.cluster_id]
    if debut.compact_revision != debut.revision or (is_exact and debut.revision <= debut.highest_served_before):
        yield Violation("7: the new cluster repeats revisions", debut)
    true_loss = sum(write.revisions for write in truth.writes if not log.has(write))
    reported_loss = outcome.report.real_loss_revisions
    if is_exact and reported_loss is not None and reported_loss < true_loss:
        yield Violation("11: the reported loss is too low", f"{reported_loss} < {true_loss}")


def _check_refreshed(play: Play) -> Iterator[Violation]:
    """Check that the safety snapshot and the protection of workloads cover the writes of a harmless event."""
    case = play.case
    site = play.site
    if play.effect is not Effect.HARMLESS or not _is_observable(play) or not site.world.serving:
        return
    sequel = "" if case.sequel is Sequel.CONTINUE else " on resume"
    is_past_snapshot = case.sequel is Sequel.CONTINUE and _is_past_safety_snapshot(play)
    snapshots = [snapshot for snapshot in site.catalog.snapshots if SAFETY_LABEL in snapshot.manifest.labels]
    saved_revision = max((snapshot.summary.revision for snapshot in snapshots), default=0)
    for write in _discarded_writes(play):
        if write in play.earlier_writes:
            continue
        if write.key == NEW_NODE[0]:
            yield Violation(f"17: a new Node was dropped{sequel}")
        if write.revision > saved_revision and not is_past_snapshot and not _is_in_copy(site, write):
            yield Violation(f"17: the safety snapshot is stale{sequel}", f"{saved_revision} < {write.revision}")


def _is_past_safety_snapshot(play: Play) -> bool:
    step = play.plan.safety_snapshot_step
    later = [point.name for point in play.case.course.from_point(play.case.point)]
    return step is not None and f"before {step.id}" not in later


def _is_in_copy(site: Site, write: Write) -> bool:
    return any(write.key in copy.read_bytes() for copy in site.directory.glob("*/*/**/copies/*/snap/db"))


def _discarded_writes(play: Play) -> list[Write]:
    remaining = play.site.world.surviving_writes()
    return [write for write in play.surviving_writes if write not in remaining]


def _check_consent(play: Play) -> Iterator[Violation]:
    case = play.case
    is_finished = play.state is RecoveryState.FINISHED
    is_after_final_read = case.sequel is Sequel.CONTINUE and case.course.is_too_late(case.point, Harm.DESTROY)
    if _is_invisible(play) or (is_finished and is_after_final_read):
        return
    if unexpected := [write for write in _discarded_writes(play) if not _may_discard(play, write)]:
        cause = "the recovery" if is_finished else "an abort or a failure"
        yield Violation(f"17: {cause} discarded writes without consent", unexpected)


def _may_discard(play: Play, write: Write) -> bool:
    is_finished = play.state is RecoveryState.FINISHED
    if _is_own(play, write.cluster_id):
        return not is_finished  # An abort discards the new cluster.
    is_rolled_back = play.had_quorum and write.cluster_id == play.earlier_writes[0].cluster_id
    is_accepted = play.plan.method is RecoveryMethod.RESTORE and (write in play.earlier_writes or is_rolled_back)
    if is_finished:
        return is_accepted
    return play.case.platform == "talos" and (is_accepted or _is_in_copy(play.site, write))  # A wipe is final.


def _check_abort(play: Play, *, is_self_aborted: bool) -> Iterator[Violation]:
    if play.case.platform == "talos" and play.site.world.truth.has_destroyed:
        return  # A wipe is final.
    serving = play.site.world.serving
    if len(serving) > max(1, len(play.serving)):
        yield Violation("10: two clusters accept writes after an abort")
    if play.plan.method is RecoveryMethod.START and not is_self_aborted:
        return  # The user has asked to stop the members again.
    had_quorum = play.had_quorum or any(not _is_own(play, log.cluster_id) for log in play.serving)
    if had_quorum and not serving:
        yield Violation(f"17: no cluster has quorum after an {'automatic ' * is_self_aborted}abort")


def _check_second_recovery(site: Site, options: PlanOptions) -> Iterator[Violation]:
    site.world.forget_replaced_writes()
    user = User("alice")
    try:
        outcome = site.run(user, site.plan(user, options))
    except EtcdDrError:
        return  # The event or the first recovery has made this method unnecessary or impossible.
    violations = [Violation("10: two clusters accept writes")] if len(site.world.serving) > 1 else []
    for rule, detail in violations or _check_result(site, outcome):
        yield Violation(f"{rule} in a second recovery", detail)
