"""Terminal prompts for interactive recoveries.

Prompts use plain lines of text, so they work on dumb terminals, over SSH and with screen readers. An invalid response
repeats the prompt. End of input (Ctrl-D) or a signal (Ctrl-C) cancels it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TextIO, TypeVar

from etcd_dr.cli.output import Screen, draw, hint_block
from etcd_dr.cli.process import STOP_WORDS, read_answer
from etcd_dr.cli.recovery.result_pages import instruction_part
from etcd_dr.domain.recovery.steps import ByHand
from etcd_dr.domain.text import plain
from etcd_dr.errors import Cancelled, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

Answer = TypeVar("Answer")


class Questions:
    """Prompts for input on a terminal. `subject` and `retry_command` appear in the error if the user cancels."""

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
        """Raise Cancelled if a termination signal has been received."""
        if self._cancellation.is_cancelled:
            raise self._stopped()

    def choose(self, question: str, answers: Sequence[str], *, default: str | None = None) -> str:
        """Prompt until the user enters one of `choices`, and return it.

        An empty line selects `default`. Raises Cancelled if the user quits.
        """
        legend = "/".join(f"[{choice}]" if choice == default else choice for choice in answers)
        if default is not None or "no" not in answers:
            legend += ", q to quit"
        while True:
            response = self._line(f"{question} ({legend}): ").lower()
            if not response and default is not None:
                return default
            if response in answers:
                return response
            if response in STOP_WORDS:
                raise self._stopped()
            self.screen.line(f"Invalid answer. Enter one of: {', '.join(answers)}, q")

    def ask(self, question: str, parse: Callable[[str], Answer]) -> Answer:
        """Prompt for a value and return it parsed. If `parse` raises UsageError, print the error and prompt again."""
        while True:
            response = self._line(f"{question} (q to quit): ")
            if response.lower() in STOP_WORDS:
                raise self._stopped()
            try:
                return parse(response)
            except UsageError as error:
                draw(self.screen, hint_block(hint(f"{plain(str(error))}.", error.next_step), label=""))

    def confirm_by_typing(self, question: str, wanted: str) -> None:
        """Prompt until the user types exactly `expected`. Raises Cancelled if the user quits."""
        while (response := self._line(f"{question}: ")) != wanted:
            if response.lower() in STOP_WORDS:
                raise self._stopped()
            self.screen.line(
                f"The input does not match. Nothing was changed. Type '{wanted}' to continue, or q to quit."
            )

    def has_done(self, step: ByHand) -> bool:
        """Show the instructions for a manual step, and return whether the user confirms that it is complete."""
        draw(self.screen, "", (f"Manual step required{f' on {step.node}' if step.node else ''}:", "strong"))
        draw(self.screen, instruction_part(step.instruction))
        try:
            return self.choose("Enter 'done' after you have completed this step", ("done",)) == "done"
        except Cancelled:
            return False

    def _line(self, prompt: str) -> str:
        self.stop_if_cancelled()
        self.screen.write(plain(prompt))
        response = read_answer(self._stdin)
        if not response:
            self.screen.line()
            raise self._stopped()
        return response.strip()

    def _stopped(self) -> Cancelled:
        return Cancelled(
            "the recovery was canceled before any changes were made", subject=self._subject, next_step=self.retry_hint
        )
