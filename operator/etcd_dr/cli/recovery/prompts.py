"""Terminal prompts for interactive recoveries.

Prompts use plain lines of text, so they work on dumb terminals, over SSH and with screen readers. If the user enters an
invalid response, the prompt is repeated. The user can cancel a prompt with Ctrl-D (end of input) or with a signal such
as Ctrl-C.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TextIO, TypeVar

from etcd_dr.cli.output import Screen, draw, hint_block
from etcd_dr.cli.process import STOP_WORDS, read_user_input
from etcd_dr.cli.recovery.result_pages import instruction_part
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import Cancelled, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.workflows.recovery.dialog import CANCELED_WITHOUT_CHANGES

_Parsed = TypeVar("_Parsed")


class Prompter:
    """Prompts for input on a terminal. `subject` and `retry_command` appear in the error if the user cancels."""

    def __init__(
        self,
        stdin: TextIO,
        screen: Screen,
        *,
        subject: str,
        cancellation: Cancellation,
        retry_command: str = "etcd-dr restore",
    ) -> None:
        self.screen = screen
        self.retry_hint = (
            hint("To start again, run:", ShellCommand(retry_command)) if retry_command else "Run the command again."
        )
        self._stdin = stdin
        self._subject = subject
        self._cancellation = cancellation

    def raise_if_cancelled(self) -> None:
        if self._cancellation.is_cancelled:
            raise self._cancellation_error()

    def choose(self, question: str, choices: Sequence[str], *, default: str | None = None) -> str:
        """Prompt until the user enters one of `choices`, and return it.

        An empty line selects `default`. Raises Cancelled if the user quits.
        """
        legend = "/".join(f"[{choice}]" if choice == default else choice for choice in choices)
        if default is not None or "no" not in choices:
            legend += ", q to quit"
        while True:
            response = self._read_line(f"{question} ({legend}): ").lower()
            if not response and default is not None:
                return default
            if response in choices:
                return response
            if response in STOP_WORDS:
                raise self._cancellation_error()
            self.screen.line(f"Invalid answer. Enter one of: {', '.join(choices)}, q")

    def prompt(self, question: str, parse: Callable[[str], _Parsed]) -> _Parsed:
        """Prompt for a value, and return the result of passing it to `parse`.

        If `parse` raises UsageError, print the error and prompt again.
        """
        while True:
            response = self._read_line(f"{question} (q to quit): ")
            if response.lower() in STOP_WORDS:
                raise self._cancellation_error()
            try:
                return parse(response)
            except UsageError as error:
                draw(self.screen, hint_block(hint(f"{escape_unprintable(str(error))}.", error.next_step), label=""))

    def confirm_by_typing(self, question: str, expected: str, *alternatives: str) -> str:
        """Prompt until the user types `expected` or an alternative, and return that text."""
        while (response := self._read_line(f"{question}: ")) not in (expected, *alternatives):
            if response.lower() in STOP_WORDS:
                raise self._cancellation_error()
            self.screen.line(
                f"The input does not match. Nothing was changed. Type '{expected}' to continue, or q to quit."
            )
        return response

    def confirm_risk(self, risk: Risk, *, complete_commands: Callable[[str], str]) -> None:
        text = complete_commands(hint(f"{risk.summary}.", risk.details))
        draw(self.screen, "", hint_block(text, label="Confirmation required: "))
        if self.choose(risk.question, ("yes", "no"), default="no") != "yes":
            raise self._cancellation_error()

    def ask_for_recipients(self, choice: RecipientChoice) -> RecipientOption:
        options = {str(number): option for number, option in enumerate(choice.options, start=1)}
        explanation = hint(
            f"{choice.problem}.",
            "Compare the keys with `encryption.recipients` in the operator's configuration. To use other keys, quit "
            "and add --recipient KEY.",
        )
        lines = [f"{number}. Use {option.description}" for number, option in options.items()]
        draw(self.screen, "", hint_block(explanation, label="Confirmation required: "), lines)
        return options[self.choose("Choose the encryption of new snapshots", tuple(options))]

    def confirm_manual_step(self, step: ManualStep) -> bool:
        draw(self.screen, "", (f"Manual step required{f' on {step.node}' if step.node else ''}:", "strong"))
        draw(self.screen, instruction_part(step.instruction))
        try:
            return self.choose("Enter 'done' after you have completed this step", ("done",)) == "done"
        except Cancelled:
            return False

    def _read_line(self, prompt: str) -> str:
        self.raise_if_cancelled()
        self.screen.write(escape_unprintable(prompt))
        response = read_user_input(self._stdin)
        if not response:
            self.screen.line()
            raise self._cancellation_error()
        return response.strip()

    def _cancellation_error(self) -> Cancelled:
        return Cancelled(CANCELED_WITHOUT_CHANGES, subject=self._subject, next_step=self.retry_hint)
