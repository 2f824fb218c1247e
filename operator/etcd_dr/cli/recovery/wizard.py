"""`etcd-dr recover run` on a terminal: what is known, what is proposed, the plan, and then the user's confirmation.

- Each screen says what is known, what is proposed, what it loses, and what happens if you stop here.
- Nothing is changed before the confirmation, which is the cluster's name and the beginning of the plan's digest: who types
  it has the plan in front of them.
- It leads through the same steps as the other commands, and can do nothing that they cannot.
- Plain lines only, so that it works on a dumb terminal, over ssh, and under a screen reader.
- An answer that does not fit is asked for again, with what would fit. The end of the input, as Ctrl-D makes it, and a
  signal, as Ctrl-C does, mean to stop here.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, TextIO, TypeVar

from etcd_dr.cli.output import Screen, draw, hint_block
from etcd_dr.cli.process import STOP_WORDS, read_answer
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    candidate_block,
    candidate_page,
    instruction_part,
    loss_words,
    plan_page,
    said_of_members,
    way_title,
    with_options,
)
from etcd_dr.cli.snapshots.show import parse_choice
from etcd_dr.commands import Meant
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus, Statement
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, Way
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planner import refusal_of
from etcd_dr.domain.recovery.problems import problem_advice, problem_summary
from etcd_dr.domain.recovery.steps import ByHand
from etcd_dr.domain.snapshots.selection import AtTime, Selector, parse_selector
from etcd_dr.domain.text import moment, plain
from etcd_dr.errors import Cancelled, NothingPossible, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.wiring.session import Choice, Look, Session

Answer = TypeVar("Answer")

_CANNOT_BE_SEEN = (MemberVerdict.UNKNOWN, MemberVerdict.SAID_INTACT, MemberVerdict.SAID_LOST)
_STATEMENTS = {"l": Statement.LOST, "i": Statement.INTACT, "--lost": Statement.LOST, "--intact": Statement.INTACT}


class Questions:
    """Asks on a terminal. `subject` is what was being done, for the error when it is stopped."""

    def __init__(
        self,
        stdin: TextIO,
        screen: Screen,
        *,
        subject: str,
        cancellation: Cancellation,
        retry_command: str = "etcd-dr recover run",
    ) -> None:
        self.screen = screen
        self.retry_hint = (
            hint("To start again, run:", ShellCommand(retry_command)) if retry_command else "Run the command again."
        )
        self._stdin = stdin
        self._subject = subject
        self._cancellation = cancellation

    def stop_if_cancelled(self) -> None:
        """Raise Cancelled where a signal came since the last question."""
        if self._cancellation.is_cancelled:
            raise self._stopped()

    def choose(self, question: str, answers: Sequence[str], *, default: str | None = None) -> str:
        """Return one of `answers`; an empty line is the default. `q` and the end of the input raise Cancelled."""
        choices = "/".join(f"[{answer}]" if answer == default else answer for answer in answers)
        if default is not None or "no" not in answers:
            choices += ", q to quit"
        while True:
            said = self._line(f"{question} ({choices}): ").lower()
            if not said and default is not None:
                return default
            if said in answers:
                return said
            if said in STOP_WORDS:
                raise self._stopped()
            self.screen.line(f"Invalid answer. Enter one of: {', '.join(answers)}, q")

    def ask(self, question: str, parse: Callable[[str], Answer]) -> Answer:
        """Return what `parse` makes of the answer; where it raises UsageError, its reason is shown and the question
        asked again.
        """
        while True:
            said = self._line(f"{question} (q to quit): ")
            if said.lower() in STOP_WORDS:
                raise self._stopped()
            try:
                return parse(said)
            except UsageError as error:
                draw(self.screen, hint_block(hint(f"{plain(str(error))}.", error.next_step), label=""))

    def confirm_by_typing(self, question: str, wanted: str) -> None:
        """Return once exactly `wanted` was typed: any other word is no confirmation, and asked again."""
        while (said := self._line(f"{question}: ")) != wanted:
            if said.lower() in STOP_WORDS:
                raise self._stopped()
            self.screen.line(
                f"The input does not match. Nothing was changed. Type '{wanted}' to continue, or q to quit."
            )

    def has_done(self, step: ByHand) -> bool:
        """Show a step that is done by hand, and return whether the user says that it is done: else they stop here."""
        draw(self.screen, "", (f"Manual step required{f' on {step.node}' if step.node else ''}:", "strong"))
        draw(self.screen, instruction_part(step.instruction))
        try:
            return self.choose("Enter 'done' after you have completed this step", ("done",)) == "done"
        except Cancelled:
            return False

    def _line(self, prompt: str) -> str:
        self.stop_if_cancelled()
        self.screen.write(plain(prompt))
        said = read_answer(self._stdin)
        if not said:
            self.screen.line()
            raise self._stopped()
        return said.strip()

    def _stopped(self) -> Cancelled:
        return Cancelled(
            "the recovery was canceled before any changes were made", subject=self._subject, next_step=self.retry_hint
        )


def agree_on_plan(session: Session, questions: Questions, choice: Choice) -> tuple[Session, Plan] | None:
    """Lead the user to a confirmed plan; None where there is nothing to do. Raises Cancelled, NothingPossible.

    The session that is returned has the key that was asked for on the way.
    """
    _title(questions.screen, 1, "Assessment")
    draw(questions.screen, "Checking the members, the nodes and the store. This check makes no changes.")
    look = _look(session, questions, choice)
    asked = ask_about_unseen(look, questions, choice)
    if asked != choice:
        choice = asked
        look = _look(session, questions, asked)
    if any(each.way is Way.RESTORE and each.is_recommended for each in look.candidates):
        session, look = _ask_for_key(session, look, questions, choice)
    candidate = _choose(look, questions, choice.options)
    if candidate is None:
        return None
    if candidate.way is Way.RESTORE and not candidate.is_recommended:
        session, look = _ask_for_key(session, look, questions, choice)
        candidate = next(each for each in look.candidates if each.way is Way.RESTORE)
    named = _ask_for_moment(look, candidate, questions, choice.options)
    if named is not None:
        choice = replace(choice, options=replace(choice.options, way=Way.RESTORE, selector=named))
        look = session.look(choice)
        questions.stop_if_cancelled()
        candidate = next(each for each in look.candidates if each.way is Way.RESTORE)
        draw(questions.screen, candidate_block(candidate))
        if not candidate.is_possible:
            raise NothingPossible(
                problem_summary(candidate.obstacle),
                subject=look.assessment.cluster,
                next_step=hint(problem_advice(candidate.obstacle), questions.retry_hint),
            )
    if candidate.needs:
        choice = confirm_needs(candidate, questions, choice)
        look = session.look(choice)
        questions.stop_if_cancelled()
    plan = session.plan(look, choice.options, None if candidate.needs else candidate)
    confirm_plan(plan, questions)
    return session, plan


def _ask_for_key(session: Session, look: Look, questions: Questions, choice: Choice) -> tuple[Session, Look]:
    """Ask for the file with the key until one opens the snapshot, or the user goes on without."""

    def parse(said: str) -> Path | None:
        path = Path(said).expanduser()
        if said and not path.is_file():
            raise UsageError(
                "file not found",
                subject=said,
                next_step="Specify the file that contains the age identity (AGE-SECRET-KEY-...).",
            )
        return path if said else None

    while look.key_error is not None:
        questions.screen.line()
        draw(questions.screen, plain(f"No available key can decrypt the snapshot: {look.key_error}"))
        path = questions.ask("Enter the path to the age identity file, or press Enter to skip", parse)
        if path is None:
            break
        session = session.with_identity(path)
        look = session.look(choice)
    return session, look


def _look(session: Session, questions: Questions, choice: Choice) -> Look:
    look = session.look(choice)
    questions.stop_if_cancelled()
    draw(questions.screen, with_options(assessment_page(look.assessment, look.lock), session.completed))
    return look


def ask_about_unseen(look: Look, questions: Questions, choice: Choice) -> Choice:
    """Prompt for the state of each member that cannot be inspected, and return the updated choice."""
    statements = dict(choice.statements)
    for member in look.assessment.members:
        if member.verdict not in _CANNOT_BE_SEEN or member.name in statements:
            continue
        questions.screen.line()
        draw(
            questions.screen,
            f"Member {member.name} cannot be queried, and its node cannot be inspected from this machine.",
        )
        draw(
            questions.screen,
            "If the member still has its data, you may only need to start it. A restore would lose recent writes.",
        )
        if not member.node:
            draw(
                questions.screen,
                "If this member is running in another cluster, such as the snapshot's source cluster, enter 'l'. "
                "etcd-dr then excludes the member from the recovery and does not modify it.",
            )
        question = f"Is the data of {member.name} permanently lost (l), intact (i) or unknown (u)?"
        answer = questions.choose(question, ("l", "i", "u"), default="u")
        if answer in _STATEMENTS:
            statements[member.name or member.node] = _STATEMENTS[answer]
    return replace(choice, statements=statements)


def _choose(look: Look, questions: Questions, options: PlanOptions) -> Candidate | None:
    _title(questions.screen, 2, "Recovery methods")
    known = said_of_members(look.assessment)
    draw(questions.screen, candidate_page(look.candidates, paste=None, known=known, in_full=False))
    possible = {str(number): c for number, c in enumerate(look.candidates, start=1) if c.is_possible}
    if not possible:
        raise refusal_of(look.candidates, look.assessment)
    default = next((number for number, candidate in possible.items() if _is_preferred(candidate, options)), None)
    questions.screen.line()
    draw(questions.screen, "Nothing has been changed. You can review the plan before the recovery starts.")
    chosen = possible[questions.choose("Choose a method", tuple(possible), default=default)]
    if chosen.way is Way.NOTHING:
        draw(questions.screen, "No recovery is needed.")
        return None
    return chosen


def _ask_for_moment(look: Look, candidate: Candidate, questions: Questions, options: PlanOptions) -> Selector | None:
    """Return the moment that a cluster which serves goes back to; None: the newest snapshot, or nothing is to be asked."""
    log = look.survey.gathered.log.value
    goes_back = (
        candidate.way is Way.RESTORE and look.assessment.quorum is QuorumStatus.HELD and options.selector is None
    )
    if not goes_back or log is None or log.newest is None or candidate.moment is not None:
        return None
    questions.screen.line()
    draw(
        questions.screen,
        f"You can restore to any point in time in the change log, up to {moment(log.newest.until)}.",
    )
    return questions.ask(
        "Enter a time (such as 10:42) or a revision, or press Enter for the newest snapshot", _parse_moment_or_revision
    )


def _parse_moment_or_revision(said: str) -> Selector | None:
    """Return what was named; None for nothing. Raises UsageError."""
    if not said:
        return None
    is_revision = said.isdecimal()
    return parse_choice(Meant(revision=int(said)) if is_revision else Meant(at=said))


def _is_preferred(candidate: Candidate, options: PlanOptions) -> bool:
    """Whether it is what the options named, or what is recommended where they named none.

    Who names a moment means the restore; what this needs is confirmed next.
    """
    if options.way is None:
        return candidate.is_recommended
    if options.selector is not None and candidate.way is Way.RESTORE:
        return True
    return candidate.way is options.way and candidate.is_ready and options.member in ("", candidate.target)


def confirm_needs(candidate: Candidate, questions: Questions, choice: Choice) -> Choice:
    """Have each option confirmed that a way needs, and return the choice with them. Raises Cancelled."""
    statements = dict(choice.statements)
    options = replace(choice.options, way=candidate.way)
    if candidate.way is Way.RESTORE and options.selector is None:
        # What was shown, though a newer one may be there by now.
        shown = AtTime(candidate.moment.at) if candidate.moment is not None else parse_selector(candidate.target)
        options = replace(options, selector=shown)
    questions.screen.line()
    for reason in candidate.because:
        draw(questions.screen, hint_block(reason, label="Confirmation required: "))
    for said in candidate.needs:
        if questions.choose(f"Continue with {said}?", ("yes", "no")) == "no":
            raise Cancelled(
                f"{said} was not confirmed, so nothing was changed",
                subject=said,
                next_step=questions.retry_hint,
            )
        option, _, value = said.rpartition(" ")
        if option in _STATEMENTS:
            statements[value] = _STATEMENTS[option]
        elif option == "--snapshot":
            options = replace(options, selector=parse_selector(value))
        elif option == "--volume":
            options = replace(options, volumes=(*options.volumes, value))
        elif option:  # --method METHOD --member MEMBER
            options = replace(options, member=value)
        else:  # a flag, such as --roll-back
            flag: dict[str, Any] = {said.removeprefix("--").replace("-", "_"): True}
            options = replace(options, **flag)
    return Choice(statements, options)


def confirm_plan(plan: Plan, questions: Questions) -> None:
    """Show a plan and have it confirmed. Raises Cancelled."""
    screen = questions.screen
    _title(screen, 3, "Plan")
    draw(screen, (way_title(plan.chosen), "strong"), plan_page(plan, known=plan.chosen.reasons), "")
    question = "Enter 'see' to show every step, or 'go' to continue to the final confirmation"
    while questions.choose(question, ("go", "see"), default="go") == "see":
        draw(screen, plan_page(plan, in_full=True), "")
    _title(screen, 4, "Confirmation")
    draw(screen, hint_block(loss_words(plan.chosen.loss), label="Data loss: "))
    ask_for_confirmation(plan, questions)


def ask_for_confirmation(plan: Plan, questions: Questions) -> None:
    """Return after the user has typed the cluster's name and the plan's digest. Raises Cancelled."""
    screen = questions.screen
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
    screen.line("If you quit now, nothing is changed.")
    wanted = f"{plan.cluster} {plan.short_digest}"
    questions.confirm_by_typing(f"To start the recovery, type the cluster name and the plan digest ({wanted})", wanted)


def _title(screen: Screen, number: int, text: str) -> None:
    screen.line()
    draw(screen, (f"Step {number} of 4: {text}", "strong"))
