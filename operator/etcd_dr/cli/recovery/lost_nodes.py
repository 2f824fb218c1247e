"""The option and the prompt with which `recover resume` and `recover abort` learn that a node is lost."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import click

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.errors import RecoveryLocked
from etcd_dr.hints import format_flags
from etcd_dr.workflows.recovery.execution.silent_nodes import find_silent_nodes
from etcd_dr.workflows.recovery.planning.choice import parse_statements
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

assume_lost_option = click.option(
    "--assume-lost",
    "lost",
    metavar="NODE",
    multiple=True,
    help="Declare that this node or member is permanently lost, and continue without it. Applies only if it does not "
    "respond. Can be repeated.",
)


def choose_lost_nodes(
    names: Sequence[str],
    position: RecoveryPosition,
    session: RecoverySession,
    ports: RecoveryPorts,
    prompter: Prompter | None,
) -> list[str]:
    """Return the names in `--assume-lost`. Without that option, ask about each node that does not respond."""
    lost = list(parse_statements(names, ()))
    is_running = position.progress.state in (RecoveryState.IN_PROGRESS, RecoveryState.ABORTING)
    if lost or prompter is None or not is_running:
        return lost
    for node in find_silent_nodes(position.plan, ports, session.current_facts(position.plan)):
        question = f"{node} does not respond. Is it permanently lost (l), or is that unknown (u)?"
        if node not in position.progress.lost_nodes and prompter.choose(question, ("l", "u"), default="u") == "l":
            lost.append(node)
    return lost


@contextmanager
def keeping_declarations(lost: Sequence[str]) -> Iterator[None]:
    """Add the declarations to the command that takes over the lock, which would otherwise fail on the lost nodes."""
    try:
        yield
    except RecoveryLocked as error:
        flags = [format_flags({"--assume-lost": name}).strip() for name in lost]
        if flags:
            HintCompleter(flags_by_command={"recover resume": flags, "recover abort": flags}).complete_error(error)
        raise
