"""Chooses the recovery method for `etcd-dr restore`, with prompts or with `--yes`.

In a terminal, the command offers the recommended method first, like `recover run`. With `--yes`, it only restores a
snapshot or replaces the machines that the user has specified, because no one reviews the choice.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.cli.recovery.pages import unfinished_recovery_hint
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.wizard import RecoveryDialog, restore_candidate
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.method_order import (
    is_serving_without_data_loss,
    less_destructive_methods,
    method_for_new_machines,
)
from etcd_dr.domain.recovery.old_members import describe_unstoppable_members
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planner import build_no_method_error
from etcd_dr.errors import EtcdDrError, NodeUnreachable, NothingPossible, RecoveryLocked
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.workflows.readiness.store_checks import raise_if_unreadable
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession
from etcd_dr.workflows.snapshots.catalog import read_catalog


class RestoreDialog(RecoveryDialog):
    """Prompts for a method only if another method may lose less data than restoring a snapshot.

    `command` is the user's command line, for hints that add an option to it.
    """

    def __init__(self, session: RecoverySession, prompter: Prompter, *, command: str, verbose: bool = False) -> None:
        super().__init__(session, prompter, verbose=verbose)
        self._command = command

    def plan_without_prompts(self, choice: RecoveryChoice) -> Plan:
        """Create the plan for `--yes`. Any choice that would require a prompt must be specified with an option."""
        overview = self._assess_and_show(choice)
        method = method_for_new_machines(overview.assessment, overview.candidates, choice.options)
        if method is not None and method.way is not RecoveryMethod.RESTORE:
            plan = self.session.plan(overview, replace(choice.options, method=method.way), method)
        else:
            if not choice.options.roll_back:
                self._raise_if_another_method_loses_less(overview)
            self._raise_if_restore_is_blocked(overview, choice.options)
            self._raise_if_snapshot_is_unreadable(overview)
            plan = self.session.plan(overview, choice.options)
        self._show_plan(plan)
        return plan

    def _assess(self, choice: RecoveryChoice) -> RecoveryOverview:
        overview = super()._assess(choice)
        if overview.lock is not None:
            recovery_id = overview.lock.recovery_id
            raise RecoveryLocked(
                f"recovery {recovery_id}, started by {overview.lock.by}, has not finished",
                subject=overview.assessment.cluster,
                next_step=unfinished_recovery_hint(recovery_id),
            )
        if self.session.node_error is not None and _recommended(overview) is None:
            raise self._node_access_error(self.session.node_error)
        return overview

    def _choose_method(self, overview: RecoveryOverview, options: PlanOptions) -> Candidate:
        chosen = method_for_new_machines(overview.assessment, overview.candidates, options)
        if chosen is None or chosen.way is RecoveryMethod.NOTHING:
            chosen = self._offer_methods(overview, options)
        # An inaccessible node may be running and have newer data, so only the recommended method is safe.
        if self.session.node_error is not None and not chosen.is_recommended:
            raise self.session.node_error
        if chosen.way is RecoveryMethod.RESTORE:
            self._raise_if_restore_is_blocked(overview, options)
        return chosen

    def _offer_methods(self, overview: RecoveryOverview, options: PlanOptions) -> Candidate:
        recommended = _recommended(overview)
        if recommended is not None and recommended.way is RecoveryMethod.NOTHING and not options.roll_back:
            raise self._has_quorum_error(overview, "the cluster has quorum and needs no recovery")
        snapshot_restore = restore_candidate(overview)
        alternatives = _alternatives(overview)
        if not alternatives:
            return snapshot_restore
        methods = [*alternatives, snapshot_restore]
        if snapshot_restore.is_possible:
            self._show_methods(methods, heading=_alternatives_heading(alternatives))
        else:
            self._show_methods(methods, heading="Recovery methods:")
        possible = {str(number): method for number, method in enumerate(methods, start=1) if method.is_possible}
        return self._prompt_for_method(possible, default="1" if methods[0].is_recommended else None)

    def _prepare_restore(
        self, overview: RecoveryOverview, choice: RecoveryChoice
    ) -> tuple[RecoveryChoice, RecoveryOverview]:
        self._raise_if_snapshot_is_unreadable(overview)
        return choice, overview

    def _raise_if_another_method_loses_less(self, overview: RecoveryOverview) -> None:
        alternatives = _alternatives(overview)
        if not alternatives:
            return
        self._show_methods(alternatives, heading="Recovery methods:")
        next_step = hint(
            "To choose a method, run this command in a terminal:", ShellCommand(self._command.replace(" --yes", ""))
        )
        if restore_candidate(overview).is_possible:
            next_step = hint(next_step, "To restore the snapshot anyway, run:", self._roll_back_command)
        raise NothingPossible(
            "the restore was not started, because another recovery method loses less data",
            subject=overview.assessment.cluster,
            next_step=next_step,
        )

    def _raise_if_restore_is_blocked(self, overview: RecoveryOverview, options: PlanOptions) -> None:
        candidate = restore_candidate(overview)
        if not candidate.is_possible:
            self.session.target.require_store()
            uninspected = [member for member in overview.assessment.members if member.node_state.value is None]
            if candidate.obstacle == describe_unstoppable_members(uninspected):
                raise NodeUnreachable(
                    problem_summary(candidate.obstacle),
                    subject=overview.assessment.cluster,
                    next_step=problem_advice(candidate.obstacle),
                )
            raise build_no_method_error([candidate], overview.assessment, is_requested=True)
        if is_serving_without_data_loss(overview.assessment) and not options.roll_back:
            raise self._has_quorum_error(overview, "the cluster has quorum")

    def _raise_if_snapshot_is_unreadable(self, overview: RecoveryOverview) -> None:
        if overview.key_error is not None:
            raise overview.key_error
        if overview.restored_snapshot is not None:
            raise_if_unreadable(self.session.archive, overview.restored_snapshot)

    def _node_access_error(self, error: EtcdDrError) -> EtcdDrError:
        """Return the error to report if no method is recommended and the nodes could not be inspected."""
        if self.session.stores is not None and not self.session.target.has_members:
            read_catalog(self.session.archive)  # The store lists the nodes, so its error would be the cause.
        if self.session.target.has_members:
            error.next_step = hint(
                error.next_step,
                "To continue without access to a node, add --assume-intact MEMBER or --assume-lost MEMBER.",
            )
        return error

    def _has_quorum_error(self, overview: RecoveryOverview, state: str) -> NothingPossible:
        return NothingPossible(
            f"{state}. A restore would discard every write after the restore point",
            subject=overview.assessment.cluster,
            next_step=hint(
                "To restore only a deleted namespace, run:",
                ShellCommand("etcd-dr objects restore -n NAMESPACE --before-deletion"),
                "To restore only deleted keys that do not belong to Kubernetes, run:",
                ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
                "To roll back the entire cluster, run:",
                self._roll_back_command,
            ),
        )

    @property
    def _roll_back_command(self) -> ShellCommand:
        return ShellCommand(f"{self._command} --allow-data-loss")


def _recommended(overview: RecoveryOverview) -> Candidate | None:
    return next((candidate for candidate in overview.candidates if candidate.is_recommended), None)


def _alternatives(overview: RecoveryOverview) -> list[Candidate]:
    candidate = restore_candidate(overview)
    snapshot = overview.restored_snapshot
    revision = snapshot.summary.revision if snapshot is not None else None
    if candidate.moment is not None:
        revision = candidate.moment.revision
    return less_destructive_methods(overview.assessment, overview.candidates, restore_revision=revision)


def _alternatives_heading(alternatives: list[Candidate]) -> str:
    verb = "loses" if alternatives[0].is_recommended else "may lose"
    return f"Another recovery method {verb} less data than restoring a snapshot."
