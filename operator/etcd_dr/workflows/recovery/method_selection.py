"""The first two stages of a restore: inspect the cluster, and choose the recovery method.

The rules are in `domain/recovery/planning/method_choice.py` and `method_order.py`. This module applies them in order,
asks the user where they leave a choice, and assesses the cluster again when an answer changes the inputs.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, replace

from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.planning import method_choice as rules
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.recovery.planning.method_order import is_serving_without_data_loss, method_for_new_machines
from etcd_dr.domain.recovery.planning.planner import build_no_method_error
from etcd_dr.domain.recovery.planning.remaining_data import missing_source_error
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, NothingPossible
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.workflows.recovery.dialog import CANCELED_WITHOUT_CHANGES, RecoveryDialog, RestoreRequest
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.unfinished import settle_unfinished_recovery
from etcd_dr.workflows.snapshots.catalog import read_catalog

_INSPECTION = "inspect the members, the nodes and the store. A machine that is down must time out"


@dataclass(frozen=True, slots=True)
class Selection:
    """The chosen method, and the inputs from which its plan is created.

    Attributes:
        session: The session, including any decryption key that the user supplied at a prompt.
        is_confirmed: Whether the method may be planned although it lists required flags. Otherwise, the planner refuses
            it. This is set in a dry run, which assumes that the user will answer the prompts.
        refusal: In a dry run, the error with which the restore would stop here.
    """

    session: RecoverySession
    overview: RecoveryOverview
    choice: RecoveryChoice
    method: Candidate
    is_confirmed: bool = False
    refusal: EtcdDrError | None = None

    def reassess(self, choice: RecoveryChoice, dialog: RecoveryDialog) -> Selection:
        with dialog.waiting_for(_INSPECTION):
            overview = self.session.assess(choice)
        _raise_if_cancelled(self.session, self.overview)
        method = overview.restore if self.method.method is RecoveryMethod.RESTORE else self.method
        return replace(self, overview=overview, choice=choice, method=method)


def offer_precautions(
    session: RecoverySession, request: RestoreRequest, dialog: RecoveryDialog, cleanup: ExitStack
) -> None:
    """Offer to keep the platform from making the failure worse while the user decides."""
    if request.is_interactive:
        session.platform_checks.offer_precautions(
            session.control_plane, dialog, cleanup, warn=lambda text: session.warn(session.complete_commands(text))
        )


def inspect_cluster(session: RecoverySession, request: RestoreRequest, dialog: RecoveryDialog) -> RecoveryOverview:
    with dialog.waiting_for(_INSPECTION):
        overview = session.assess(request.choice)
    _raise_if_cancelled(session, overview)
    if not request.is_dry_run:  # A dry run reports these problems with its checks.
        overview = settle_unfinished_recovery(session, overview, request.choice)
        if session.node_error is not None and overview.recommended is None and not request.offers_all_methods:
            raise _node_access_error(session, session.node_error)
    dialog.show_assessment(overview)
    return overview


def _raise_if_cancelled(session: RecoverySession, overview: RecoveryOverview) -> None:
    if session.context.cancellation.is_cancelled:
        raise Cancelled(CANCELED_WITHOUT_CHANGES, subject=overview.assessment.cluster)


def _node_access_error(session: RecoverySession, error: EtcdDrError) -> EtcdDrError:
    """Return the error to report if no method is recommended and the nodes could not be inspected."""
    if session.stores is not None and not session.target.has_members:
        read_catalog(session.archive)  # The store lists the nodes, so its error would be the cause.
    if session.target.has_members:
        error.next_step = hint(
            error.next_step, "To continue without access to a node, add --assume-intact MEMBER or --assume-lost MEMBER."
        )
    return error


def choose_method(
    session: RecoverySession, overview: RecoveryOverview, request: RestoreRequest, dialog: RecoveryDialog
) -> Selection | None:
    """Return the selection, or None if the user chooses to do nothing."""
    selection = Selection(session, overview, request.choice, overview.restore)
    if session.stores is None and not request.is_interactive:
        _refuse_unattended_restore(selection, request, dialog)
    if request.is_dry_run:
        return _choose_for_dry_run(selection, request, dialog)
    if request.yes:
        return _choose_without_prompts(selection, request, dialog)
    return _choose_with_prompts(selection, request, dialog)


def _refuse_unattended_restore(selection: Selection, request: RestoreRequest, dialog: RecoveryDialog) -> None:
    """Raise the ConfigError for a missing store, with any other way to recover. A dry run may plan that way instead."""
    overview = selection.overview
    try:
        if rules.recommended_candidate(overview.alternatives) is None:
            _raise_if_restore_is_blocked(selection, request)
        elif not request.is_dry_run:
            dialog.show_methods(overview.alternatives)
            raise rules.another_method_error(overview.assessment, overview.restore, command=request.command)
    except NothingPossible as error:
        message = f"no store is configured, and {error.message}"
        raise ConfigError(message, subject=error.subject, next_step=error.next_step) from error


def _choose_without_prompts(selection: Selection, request: RestoreRequest, dialog: RecoveryDialog) -> Selection:
    """Only start intact members, restore a snapshot or replace the specified machines, as no one reviews the choice."""
    overview = selection.overview
    options = selection.choice.options
    method = method_for_new_machines(overview.assessment, overview.candidates, options)
    if method is not None and method.method is not RecoveryMethod.RESTORE:
        return _with_method(selection, method)
    if overview.alternatives and not options.allow_data_loss:
        if (start := rules.harmless_start(overview.alternatives, options)) is not None:
            if not request.is_dry_run:
                session = selection.session
                session.warn(session.complete_commands(rules.explain_start_without_restore(overview.restore)))
            return _with_method(selection, start)
        dialog.show_methods(overview.alternatives)
        raise rules.another_method_error(overview.assessment, overview.restore, command=request.command)
    _raise_if_restore_is_blocked(selection, request)
    return selection


def _choose_for_dry_run(selection: Selection, request: RestoreRequest, dialog: RecoveryDialog) -> Selection:
    """Choose as a user who accepts the defaults. For a serving cluster with a store, choose a full restore."""
    overview = selection.overview
    options = selection.choice.options
    method = method_for_new_machines(overview.assessment, overview.candidates, options)
    if method is None and selection.session.stores is not None and is_serving_without_data_loss(overview.assessment):
        choice = selection.choice.with_options(allow_data_loss=True)
        overview = selection.session.propose(overview.result, choice, overview.unusable_backups)
        selection = replace(selection, overview=overview, choice=choice, method=overview.restore)
    elif method is None and options.selector is None and not options.allow_data_loss:
        method = rules.recommended_candidate(overview.alternatives)
    try:
        if request.yes:
            return _choose_without_prompts(selection, request, dialog)
        if method is not None and method.method is not RecoveryMethod.RESTORE:
            return _with_method(selection, method)
        _raise_if_restore_is_blocked(selection, request)
    except Cancelled:
        raise
    except EtcdDrError as error:
        return replace(selection, refusal=error)
    return replace(selection, is_confirmed=True)


def _choose_with_prompts(selection: Selection, request: RestoreRequest, dialog: RecoveryDialog) -> Selection | None:
    if undeclared := rules.undeclared_members(selection.overview.assessment):
        if states := dialog.ask_for_member_states(undeclared):
            selection = selection.reassess(
                replace(selection.choice, statements={**selection.choice.statements, **states}), dialog
            )
        dialog.show_assessment(selection.overview)

    if any(
        member.replay is not None and member.replay.can_be_retried for member in selection.overview.assessment.members
    ):
        selection = _ask_for_key(selection, dialog)  # The WAL may continue an encrypted snapshot.

    if request.offers_all_methods:
        method = _ask_among_all_methods(selection, dialog)
    else:
        method = _ask_if_another_method_loses_less(selection, request, dialog)
    if method.method is RecoveryMethod.NOTHING:
        return None
    if method.method is RecoveryMethod.RESTORE:
        selection = _ask_for_history(_ask_for_key(selection, dialog), dialog)  # A key can make more data usable.
        if request.offers_all_methods:
            selection = _ask_for_restore_point(selection, request, dialog)
    else:
        selection = _with_method(selection, method)

    if not selection.method.needs:
        return replace(selection, is_confirmed=True)
    dialog.confirm_flags(selection.method)
    return replace(
        selection.reassess(selection.choice.with_required_flags(selection.method), dialog), is_confirmed=False
    )


def _with_method(selection: Selection, method: Candidate) -> Selection:
    choice = selection.choice.with_options(method=method.method, selector=None)
    return replace(selection, choice=choice, method=method, is_confirmed=True)


def _raise_if_restore_is_blocked(selection: Selection, request: RestoreRequest) -> None:
    overview = selection.overview
    if not overview.restore.is_ready:
        rules.raise_if_address_is_lost(overview.assessment)
    if not overview.restore.is_possible:
        rules.raise_if_only_source_is_blocked(overview.assessment, overview.candidates)
        _require_store(selection)
    rules.raise_if_restore_is_blocked(
        overview.assessment, overview.restore, selection.choice.options, command=request.command
    )


def _require_store(selection: Selection) -> None:
    try:
        selection.session.target.require_store()
    except ConfigError as error:
        raise missing_source_error(selection.overview.assessment, error) from error


def _ask_among_all_methods(selection: Selection, dialog: RecoveryDialog) -> Candidate:
    candidates = selection.overview.candidates
    if not any(candidate.is_possible for candidate in candidates):
        raise build_no_method_error(candidates, selection.overview.assessment)
    dialog.show_methods(candidates)
    return dialog.ask_for_method(candidates, default=rules.preferred_candidate(candidates, selection.choice.options))


def _ask_if_another_method_loses_less(
    selection: Selection, request: RestoreRequest, dialog: RecoveryDialog
) -> Candidate:
    overview = selection.overview
    options = selection.choice.options
    method = method_for_new_machines(overview.assessment, overview.candidates, options)
    if method is None or method.method is RecoveryMethod.NOTHING:
        rules.raise_if_no_recovery_is_needed(overview.assessment, overview.candidates, options, command=request.command)
        method = overview.restore
        if alternatives := overview.alternatives:
            methods = [*alternatives, method]
            dialog.show_methods(methods, are_alternatives=method.is_possible)
            method = dialog.ask_for_method(methods, default=rules.recommended_candidate(alternatives[:1]))
    # An inaccessible node may be running and have newer data, so only the recommended method is safe.
    if selection.session.node_error is not None and not method.is_recommended:
        raise selection.session.node_error
    if method.method is RecoveryMethod.RESTORE:
        _raise_if_restore_is_blocked(selection, request)
    return method


def _ask_for_history(selection: Selection, dialog: RecoveryDialog) -> Selection:
    """Ask which data to restore if several restore points are plausible, or if newer data cannot be used."""
    if (ambiguity := selection.method.ambiguity) is None:
        return selection
    selector = rules.selector_of(dialog.ask_for_history(ambiguity))
    chosen = selection.reassess(selection.choice.with_restore_point(selector), dialog)
    return chosen if chosen.method.target == selection.method.target else _ask_for_key(chosen, dialog)


def _ask_for_key(selection: Selection, dialog: RecoveryDialog) -> Selection:
    while (error := selection.overview.key_error) is not None and (path := dialog.ask_for_identity(error)) is not None:
        selection = replace(selection, session=selection.session.with_identity(path)).reassess(selection.choice, dialog)
    return selection


def _ask_for_restore_point(selection: Selection, request: RestoreRequest, dialog: RecoveryDialog) -> Selection:
    """Ask how far to roll back a cluster that has quorum and a change log."""
    overview = selection.overview
    log = overview.result.gathered.log.value
    is_open = selection.choice.options.selector is None and selection.method.restore_point is None
    if overview.assessment.quorum is not QuorumStatus.HELD or not is_open or log is None or log.newest is None:
        return selection
    selector = dialog.ask_for_restore_point(until=log.newest.until)
    if selector is None:
        return selection
    selection = selection.reassess(selection.choice.with_restore_point(selector), dialog)
    if obstacle := selection.method.obstacle:
        raise NothingPossible(
            problem_summary(obstacle),
            subject=overview.assessment.cluster,
            next_step=hint(problem_advice(obstacle), "To start again, run:", ShellCommand(request.command)),
        )
    return selection
