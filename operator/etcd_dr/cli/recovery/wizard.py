"""The dialog that leads from the assessment to a confirmed plan. `restore` and `recover run` share it.

The recovery does not start until the user types the cluster name and the short plan digest, which ensures that the user
has seen the plan. Everything that the dialog does is also possible with the non-interactive commands.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from etcd_dr.cli.output import PageElement, draw, hint_block
from etcd_dr.cli.recovery.hold import offer_to_block_scheduling, unblock_and_report
from etcd_dr.cli.recovery.pages import (
    as_sentence,
    assessment_page,
    assessment_sentences,
    candidate_page,
    complete_hints,
    loss_block,
    method_title,
    plan_page,
    plan_summary_lines,
    quorum_lines,
    without_node_errors,
)
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.talos_nodes import show_fingerprints
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.cli.snapshots.selection import parse_choice
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import ROUTINE_REASONS, SWITCH_FIELDS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planner import build_no_method_error
from etcd_dr.domain.snapshots.selection import AtTime, Selector, parse_selector, parse_time_selector
from etcd_dr.domain.text import escape_unprintable, format_timestamp
from etcd_dr.errors import Cancelled, NothingPossible, UsageError
from etcd_dr.hints import hint, problem_advice, problem_summary
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession

_UNINSPECTED_VERDICTS = (MemberVerdict.UNKNOWN, MemberVerdict.SAID_INTACT, MemberVerdict.SAID_LOST)
_STATEMENTS = {
    "l": UserDeclaration.LOST,
    "i": UserDeclaration.INTACT,
    "--assume-lost": UserDeclaration.LOST,
    "--assume-intact": UserDeclaration.INTACT,
}


class RecoveryDialog:
    """Assesses the cluster, lets the user choose among all recovery methods, and confirms the plan.

    The dialog remembers what it has printed, so that it states each fact once. `session` includes any decryption key
    that the user supplied.
    """

    def __init__(self, session: RecoverySession, prompter: Prompter, *, verbose: bool = False) -> None:
        self.session = session
        self._prompter = prompter
        self._verbose = verbose
        self._shown = set(() if verbose else ROUTINE_REASONS)
        self._shown_methods: list[Candidate] = []
        self._shown_assessment: Assessment | None = None

    def run(self, choice: RecoveryChoice) -> Plan | None:
        """Return the confirmed plan, or None if no recovery is needed.

        If etcd runs in a StatefulSet, the dialog first offers to block the scheduling of etcd pods. It unblocks
        scheduling again unless it returns a plan. Raises Cancelled if the user quits, or NothingPossible if recovery is
        not possible.
        """
        blocked_scheduling = offer_to_block_scheduling(self.session, self._prompter)
        plan = None
        try:
            plan = self.create_plan(choice)
        finally:
            if blocked_scheduling and plan is None:
                unblock_and_report(self.session, self._prompter.screen)
        return plan

    def create_plan(self, choice: RecoveryChoice) -> Plan | None:
        prompter = self._prompter
        overview = self._assess_and_show(choice)
        if (with_statements := prompt_for_member_states(overview, prompter, choice)) != choice:
            choice = with_statements
            overview = self._assess_and_show(choice)
        candidate = self._choose_method(overview, choice.options)
        if candidate is None:
            return None
        if candidate.way is RecoveryMethod.RESTORE:
            choice, overview = self._choose_history(overview, choice)
            self.session, overview = _prompt_for_key(self.session, overview, prompter, choice)
            choice, overview = self._prepare_restore(overview, choice)
            candidate = restore_candidate(overview)
        else:
            choice = replace(choice, options=replace(choice.options, method=candidate.way, selector=None))
        if candidate.needs:
            reasons = [reason for reason in candidate.because if reason not in self._shown]
            self._draw("", [hint_block(reason, label="Confirmation required: ") for reason in reasons])
            choice = confirm_required_flags(candidate, prompter, choice)
            overview = self._assess(choice)
        plan = self.session.plan(overview, choice.options, None if candidate.needs else candidate)
        self.confirm(plan)
        return plan

    def confirm(self, plan: Plan) -> None:
        self._show_plan(plan)
        _prompt_for_confirmation(plan, self._prompter)

    def _assess(self, choice: RecoveryChoice) -> RecoveryOverview:
        overview = self.session.assess(choice)
        self._prompter.raise_if_cancelled()
        return overview

    def _assess_and_show(self, choice: RecoveryChoice) -> RecoveryOverview:
        """Show the assessment. After the user has declared the state of members, show only a changed conclusion."""
        if self._shown_assessment is None:
            self._draw("Checking the members, the nodes and the store. This check makes no changes.")
        overview = self._assess(choice)
        assessment = overview.assessment
        previous = self._shown_assessment
        if previous is None:
            self._draw(assessment_page(assessment, overview.lock, verbose=self._verbose))
        else:
            shown_lines = [*quorum_lines(previous), as_sentence(assessment.reason)]  # The reason repeats the answers.
            if changed := [line for line in quorum_lines(assessment) if line and line not in shown_lines]:
                self._draw("", changed)
        self._shown_assessment = previous or assessment
        self._shown |= assessment_sentences(assessment)
        return overview

    def _choose_method(self, overview: RecoveryOverview, options: PlanOptions) -> Candidate | None:
        candidates = overview.candidates
        possible = {str(number): method for number, method in enumerate(candidates, start=1) if method.is_possible}
        if not possible:
            raise build_no_method_error(candidates, overview.assessment)
        self._show_methods(candidates, heading="Recovery methods:")
        default = next((number for number, method in possible.items() if _is_preferred(method, options)), None)
        chosen = self._prompt_for_method(possible, default=default)
        if chosen.way is RecoveryMethod.NOTHING:
            self._draw("No recovery is needed.")
            return None
        return chosen

    def _show_methods(self, candidates: Sequence[Candidate], *, heading: str) -> None:
        page = candidate_page(candidates, paste=None, already_shown=frozenset(self._shown), verbose=False)
        self._draw("", (heading, "strong"), page, "")
        self._shown_methods += [candidate for candidate in candidates if candidate.is_possible]

    def _prompt_for_method(self, methods: Mapping[str, Candidate], *, default: str | None) -> Candidate:
        chosen = methods[self._prompter.choose("Choose a method", tuple(methods), default=default)]
        # The list has each note only under the first method that it applies to. The plan shows the other notes.
        earlier = self._shown_methods[: self._shown_methods.index(chosen)]
        notes = set(chosen.reasons).difference(*(method.reasons for method in earlier))
        self._shown.update(notes, chosen.warnings, chosen.because)
        return chosen

    def _choose_history(
        self, overview: RecoveryOverview, choice: RecoveryChoice
    ) -> tuple[RecoveryChoice, RecoveryOverview]:
        """Ask which data to restore if several restore points are plausible. There is no default."""
        candidate = restore_candidate(overview)
        if candidate.ambiguity is None:
            return choice, overview
        points = {str(number): point for number, point in enumerate(candidate.ambiguity.alternatives, start=1)}
        self._draw(
            "",
            hint_block(candidate.ambiguity.reason, label=""),
            [f"{number}. Restore {point.description}" for number, point in points.items()],
        )
        option, value = points[self._prompter.choose("Which data do you want back?", tuple(points))].flags.split()
        selector = parse_time_selector(value) if option == "--at" else parse_selector(value)
        choice = replace(choice, options=replace(choice.options, method=RecoveryMethod.RESTORE, selector=selector))
        return choice, self._assess(choice)

    def _prepare_restore(
        self, overview: RecoveryOverview, choice: RecoveryChoice
    ) -> tuple[RecoveryChoice, RecoveryOverview]:
        """Settle the restore point after the user has chosen to restore a snapshot."""
        selector = _prompt_for_restore_point(overview, restore_candidate(overview), self._prompter, choice.options)
        if selector is None:
            return choice, overview
        choice = replace(choice, options=replace(choice.options, method=RecoveryMethod.RESTORE, selector=selector))
        overview = self._assess(choice)
        candidate = restore_candidate(overview)
        if not candidate.is_possible:
            raise NothingPossible(
                problem_summary(candidate.obstacle),
                subject=overview.assessment.cluster,
                next_step=hint(problem_advice(candidate.obstacle), self._prompter.retry_hint),
            )
        return choice, overview

    def _show_plan(self, plan: Plan) -> None:
        chosen = plan.chosen
        summary = plan_summary_lines(plan)
        for listed in self._shown_methods:
            if method_title(listed) == method_title(chosen):
                summary = [("Plan:", "strong"), *([] if listed.loss == chosen.loss else [loss_block(chosen.loss)])]
        self._draw("", summary, plan_page(plan, already_shown=self._shown, verbose=self._verbose, is_preview=False), "")

    def _draw(self, *parts: PageElement) -> None:
        page = complete_hints(list(parts), self.session.complete_commands)
        if self._shown_assessment is not None:
            page = without_node_errors(page, self._shown_assessment)
        draw(self._prompter.screen, page)


def restore_candidate(overview: RecoveryOverview) -> Candidate:
    return next(candidate for candidate in overview.candidates if candidate.way is RecoveryMethod.RESTORE)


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


def prompt_for_member_states(overview: RecoveryOverview, prompter: Prompter, choice: RecoveryChoice) -> RecoveryChoice:
    members = [
        member
        for member in overview.assessment.members
        if member.verdict in _UNINSPECTED_VERDICTS and member.declaration is None
    ]
    if not members:
        return choice
    draw(
        prompter.screen,
        "",
        "If a member that cannot be inspected still has its data, you may only need to start it. A restore would lose "
        "recent writes.",
    )
    if any(not member.node for member in members):
        draw(
            prompter.screen,
            "If a member is running in another cluster, such as the snapshot's source cluster, enter 'l'. "
            "etcd-dr then excludes the member from the recovery and does not modify it.",
        )
    statements = dict(choice.statements)
    for member in members:
        question = f"Is the data of {member.name} permanently lost (l), intact (i) or unknown (u)?"
        response = prompter.choose(question, ("l", "i", "u"), default="u")
        if response in _STATEMENTS:
            statements[member.name or member.node] = _STATEMENTS[response]
    return replace(choice, statements=statements)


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


def _prompt_for_confirmation(plan: Plan, prompter: Prompter) -> None:
    screen = prompter.screen
    if any(step.kind == "talos-wipe" for step in plan.steps):
        draw(
            screen,
            ("This recovery WIPES nodes. A wipe cannot be undone.", "bad"),
            "The etcd data on those nodes is copied to this machine first. You can resume an interrupted recovery.",
        )
    else:
        draw(
            screen, "No data directory is deleted. You can interrupt the recovery with Ctrl-C, then resume or abort it."
        )
    show_fingerprints(screen, plan)
    expected = f"{plan.cluster} {plan.short_digest}"
    prompter.confirm_by_typing(
        f"To start the recovery, type the cluster name and the plan digest ({expected})", expected
    )
