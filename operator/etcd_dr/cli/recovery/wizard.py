"""The interactive recovery wizard.

The recovery does not start until the user types the cluster name and the short plan digest, which ensures that the user
has seen the plan. Everything that the wizard does is also possible with the non-interactive commands.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from etcd_dr.cli.output import Screen, draw, hint_block
from etcd_dr.cli.recovery.hold import offer_to_block_scheduling, unblock_and_report
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    assessment_sentences,
    candidate_block,
    candidate_page,
    complete_hints,
    describe_loss,
    method_title,
    plan_page,
)
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.talos_nodes import show_fingerprints
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import SWITCH_FIELDS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planner import build_no_method_error
from etcd_dr.domain.snapshots.selection import AtTime, Selector, parse_selector
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import Cancelled, NothingPossible, UsageError
from etcd_dr.hints import hint, problem_advice, problem_summary
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession

_DialogResult = TypeVar("_DialogResult", bound=tuple[RecoverySession, Plan] | None)

_UNINSPECTED_VERDICTS = (MemberVerdict.UNKNOWN, MemberVerdict.SAID_INTACT, MemberVerdict.SAID_LOST)
_STATEMENTS = {
    "l": UserDeclaration.LOST,
    "i": UserDeclaration.INTACT,
    "--assume-lost": UserDeclaration.LOST,
    "--assume-intact": UserDeclaration.INTACT,
}


def run_wizard(
    session: RecoverySession,
    prompter: Prompter,
    choice: RecoveryChoice,
    *,
    dialog: Callable[[RecoverySession, Prompter, RecoveryChoice], _DialogResult],
) -> _DialogResult:
    """Start an interactive recovery and return the result of `dialog`, which prompts the user for a plan.

    If etcd runs in a StatefulSet, the wizard first offers to block the scheduling of etcd pods. If `dialog` then fails
    or returns no plan, the wizard unblocks scheduling.
    """
    blocked_scheduling = offer_to_block_scheduling(session, prompter)
    has_plan = False
    try:
        result = dialog(session, prompter, choice)
        has_plan = result is not None
    finally:
        if blocked_scheduling and not has_plan:
            unblock_and_report(session, prompter.screen)
    return result


def plan_interactively(
    session: RecoverySession, prompter: Prompter, choice: RecoveryChoice
) -> tuple[RecoverySession, Plan] | None:
    """Guide the user through choosing a recovery method and confirming the plan.

    Returns a (session, plan) tuple, or None if no recovery is needed. The session includes any decryption key that the
    user supplied. Raises Cancelled if the user quits, or NothingPossible if recovery is not possible.
    """
    _print_title(prompter.screen, 1, "Assessment")
    draw(prompter.screen, "Checking the members, the nodes and the store. This check makes no changes.")
    overview = _assess(session, prompter, choice)
    updated_choice = prompt_for_member_states(overview, prompter, choice)
    if updated_choice != choice:
        choice = updated_choice
        overview = _assess(session, prompter, updated_choice)
    if any(method.way is RecoveryMethod.RESTORE and method.is_recommended for method in overview.candidates):
        session, overview = _prompt_for_key(session, overview, prompter, choice)
    candidate = _choose_method(overview, prompter, choice.options)
    if candidate is None:
        return None
    if candidate.way is RecoveryMethod.RESTORE and not candidate.is_recommended:
        session, overview = _prompt_for_key(session, overview, prompter, choice)
        candidate = next(method for method in overview.candidates if method.way is RecoveryMethod.RESTORE)
    selector = _prompt_for_restore_point(overview, candidate, prompter, choice.options)
    if selector is not None:
        choice = replace(choice, options=replace(choice.options, method=RecoveryMethod.RESTORE, selector=selector))
        overview = session.assess(choice)
        prompter.raise_if_cancelled()
        candidate = next(method for method in overview.candidates if method.way is RecoveryMethod.RESTORE)
        draw(prompter.screen, candidate_block(candidate))
        if not candidate.is_possible:
            raise NothingPossible(
                problem_summary(candidate.obstacle),
                subject=overview.assessment.cluster,
                next_step=hint(problem_advice(candidate.obstacle), prompter.retry_hint),
            )
    if candidate.needs:
        choice = confirm_required_flags(candidate, prompter, choice)
        overview = session.assess(choice)
        prompter.raise_if_cancelled()
    plan = session.plan(overview, choice.options, None if candidate.needs else candidate)
    confirm_plan(plan, prompter)
    return session, plan


def _prompt_for_key(
    session: RecoverySession, overview: RecoveryOverview, prompter: Prompter, choice: RecoveryChoice
) -> tuple[RecoverySession, RecoveryOverview]:

    def parse(response: str) -> Path | None:
        path = Path(response).expanduser()
        if response and not path.is_file():
            raise UsageError(
                "file not found",
                subject=response,
                next_step="Specify the file that contains the age identity (AGE-SECRET-KEY-...).",
            )
        return path if response else None

    while overview.key_error is not None:
        prompter.screen.line()
        draw(prompter.screen, escape_unprintable(f"No available key can decrypt the snapshot: {overview.key_error}"))
        path = prompter.prompt("Enter the path to the age identity file, or press Enter to skip", parse)
        if path is None:
            break
        session = session.with_identity(path)
        overview = session.assess(choice)
    return session, overview


def _assess(session: RecoverySession, prompter: Prompter, choice: RecoveryChoice) -> RecoveryOverview:
    overview = session.assess(choice)
    prompter.raise_if_cancelled()
    draw(
        prompter.screen, complete_hints(assessment_page(overview.assessment, overview.lock), session.complete_commands)
    )
    return overview


def prompt_for_member_states(overview: RecoveryOverview, prompter: Prompter, choice: RecoveryChoice) -> RecoveryChoice:
    statements = dict(choice.statements)
    for member in overview.assessment.members:
        if member.verdict not in _UNINSPECTED_VERDICTS or member.declaration is not None:
            continue
        prompter.screen.line()
        draw(
            prompter.screen,
            f"Member {member.name} cannot be queried, and its node cannot be inspected from this machine.",
        )
        draw(
            prompter.screen,
            "If the member still has its data, you may only need to start it. A restore would lose recent writes.",
        )
        if not member.node:
            draw(
                prompter.screen,
                "If this member is running in another cluster, such as the snapshot's source cluster, enter 'l'. "
                "etcd-dr then excludes the member from the recovery and does not modify it.",
            )
        question = f"Is the data of {member.name} permanently lost (l), intact (i) or unknown (u)?"
        response = prompter.choose(question, ("l", "i", "u"), default="u")
        if response in _STATEMENTS:
            statements[member.name or member.node] = _STATEMENTS[response]
    return replace(choice, statements=statements)


def _choose_method(overview: RecoveryOverview, prompter: Prompter, options: PlanOptions) -> Candidate | None:
    _print_title(prompter.screen, 2, "Recovery methods")
    already_shown = assessment_sentences(overview.assessment)
    draw(prompter.screen, candidate_page(overview.candidates, paste=None, already_shown=already_shown, verbose=False))
    possible = {
        str(number): candidate for number, candidate in enumerate(overview.candidates, start=1) if candidate.is_possible
    }
    if not possible:
        raise build_no_method_error(overview.candidates, overview.assessment)
    default = next((number for number, candidate in possible.items() if _is_preferred(candidate, options)), None)
    prompter.screen.line()
    draw(prompter.screen, "Nothing has been changed. You can review the plan before the recovery starts.")
    chosen = possible[prompter.choose("Choose a method", tuple(possible), default=default)]
    if chosen.way is RecoveryMethod.NOTHING:
        draw(prompter.screen, "No recovery is needed.")
        return None
    return chosen


def _prompt_for_restore_point(
    overview: RecoveryOverview, candidate: Candidate, prompter: Prompter, options: PlanOptions
) -> Selector | None:
    """Ask the user which restore point to roll the cluster back to.

    The prompt is shown only for a cluster that has quorum and a change log. Returns None if the prompt is not shown or
    if the user chooses the newest snapshot.
    """
    log = overview.result.gathered.log.value
    is_rollback = (
        candidate.way is RecoveryMethod.RESTORE
        and overview.assessment.quorum is QuorumStatus.HELD
        and options.selector is None
    )
    if not is_rollback or log is None or log.newest is None or candidate.moment is not None:
        return None
    prompter.screen.line()
    draw(
        prompter.screen,
        f"You can restore to any point in time in the change log, up to {format_timestamp(log.newest.until)}.",
    )
    return prompter.prompt(
        "Enter a time (such as 10:42) or a revision, or press Enter for the newest snapshot", _parse_time_or_revision
    )


def _parse_time_or_revision(response: str) -> Selector | None:
    if not response:
        return None
    is_revision = response.isdecimal()
    return parse_choice(
        RestorePointOptions(revision=int(response)) if is_revision else RestorePointOptions(at=response)
    )


def _is_preferred(candidate: Candidate, options: PlanOptions) -> bool:
    """Return whether the wizard should offer this recovery candidate as the default choice.

    If the user specified a restore point, restoring from a backup is the default even if that method still requires
    confirmation.
    """
    if options.method is None:
        return candidate.is_recommended
    if options.selector is not None and candidate.way is RecoveryMethod.RESTORE:
        return True
    return candidate.way is options.method and candidate.is_ready and options.member in ("", candidate.target)


def confirm_required_flags(candidate: Candidate, prompter: Prompter, choice: RecoveryChoice) -> RecoveryChoice:
    """Ask the user to confirm each flag that a recovery method requires, and return the updated choice.

    Raises Cancelled if the user declines any of the flags.
    """
    statements = dict(choice.statements)
    options = replace(choice.options, method=candidate.way)
    if candidate.way is RecoveryMethod.RESTORE and options.selector is None:
        # Use the restore point that was displayed, even if a newer one exists by now.
        shown = AtTime(candidate.moment.at) if candidate.moment is not None else parse_selector(candidate.target)
        options = replace(options, selector=shown)
    prompter.screen.line()
    for reason in candidate.because:
        draw(prompter.screen, hint_block(reason, label="Confirmation required: "))
    for required_flag in candidate.needs:
        if prompter.choose(f"Continue with {required_flag}?", ("yes", "no")) == "no":
            raise Cancelled(
                f"{required_flag} was not confirmed, so nothing was changed",
                subject=required_flag,
                next_step=prompter.retry_hint,
            )
        option, _, value = required_flag.rpartition(" ")
        if option in _STATEMENTS:
            statements[value] = _STATEMENTS[option]
        elif option == "--snapshot":
            options = replace(options, selector=parse_selector(value))
        elif option == "--volume":
            options = replace(options, volumes=(*options.volumes, value))
        elif option:  # --method METHOD --member MEMBER
            options = replace(options, member=value)
        else:  # a flag, such as --allow-data-loss
            flag: dict[str, Any] = {SWITCH_FIELDS[required_flag]: True}
            options = replace(options, **flag)
    return RecoveryChoice(statements, options)


def confirm_plan(plan: Plan, prompter: Prompter) -> None:
    screen = prompter.screen
    _print_title(screen, 3, "Plan")
    draw(screen, (method_title(plan.chosen), "strong"), plan_page(plan, already_shown=plan.chosen.reasons), "")
    question = "Enter 'see' to show every step, or 'go' to continue to the final confirmation"
    while prompter.choose(question, ("go", "see"), default="go") == "see":
        draw(screen, plan_page(plan, verbose=True), "")
    _print_title(screen, 4, "Confirmation")
    draw(screen, hint_block(describe_loss(plan.chosen.loss), label="Data loss: "))
    prompt_for_confirmation(plan, prompter)


def prompt_for_confirmation(plan: Plan, prompter: Prompter) -> None:
    screen = prompter.screen
    if any(step.kind == "talos-wipe" for step in plan.steps):
        draw(
            screen,
            ("This recovery WIPES nodes. A wipe cannot be undone.", "bad"),
            "The etcd data on those nodes is copied to this machine first.",
            "Every step is recorded in a journal, so you can resume an interrupted recovery.",
        )
    else:
        draw(
            screen,
            "No data directory is deleted. Old data that is replaced is moved aside.",
            "Every step is recorded in a journal. You can interrupt the recovery with Ctrl-C, then resume or abort it.",
        )
    show_fingerprints(screen, plan)
    screen.line("If you quit now, nothing is changed.")
    expected = f"{plan.cluster} {plan.short_digest}"
    prompter.confirm_by_typing(
        f"To start the recovery, type the cluster name and the plan digest ({expected})", expected
    )


def _print_title(screen: Screen, number: int, text: str) -> None:
    screen.line()
    draw(screen, (f"Step {number} of 4: {text}", "strong"))
