"""Confirms node addresses that come from the store, because anyone with write access to the store can modify them."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.errors import Cancelled, UsageError
from etcd_dr.ports.context import Cancellation


def confirm_stored_addresses(
    invocation: Invocation,
    cancellation: Cancellation,
    *,
    show: Callable[[Screen], None],
    question: str = "Connect to these nodes?",
    without_terminal: str,
    if_declined: str,
) -> None:
    """Show the addresses and prompt for confirmation.

    Raises UsageError if there is no terminal, and Cancelled if the user declines. `without_terminal` and `if_declined`
    are the next steps of these errors.
    """
    if not invocation.stdin.isatty():
        raise UsageError(
            "node addresses from the store must be confirmed, but standard input is not a terminal",
            next_step=without_terminal,
        )
    screen = Screen(invocation.stderr)
    show(screen)
    prompter = Prompter(invocation.stdin, screen, subject="", cancellation=cancellation, retry_command="")
    if prompter.choose(question, ("yes", "no")) == "no":
        raise Cancelled("the node addresses were not confirmed, so nothing was changed", next_step=if_declined)
