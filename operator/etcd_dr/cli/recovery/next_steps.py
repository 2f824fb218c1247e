"""Fits the manual steps that remain after a recovery into a few lines.

No step is omitted. A step that does not fit is shortened to its first sentence, so that sentence must name the task.
The recovery's report has the complete text.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile

from etcd_dr.cli.line_continuation import MAX_COMMAND_COLUMNS, wrap_command
from etcd_dr.cli.output import PageElement, wrap_text
from etcd_dr.cli.recovery.pages import bullet_list
from etcd_dr.hints import ShellCommand, hint, hint_parts, problem_summary

MAX_LINES = 10
"""The limit includes the heading."""
_FEW_TASKS = 3
"""Up to this number of tasks keep their commands, even beyond the limit."""
_COLUMNS = MAX_COMMAND_COLUMNS - 4  # The list is indented.


def next_steps_list(tasks: Sequence[str], *, verbose: bool = False) -> list[PageElement]:
    if verbose or _count_lines(tasks) < MAX_LINES:
        return bullet_list("Remaining manual steps:", tasks)
    return bullet_list("Remaining manual steps (the report has the details and commands):", _shorten(tasks))


def _shorten(tasks: Sequence[str]) -> list[str]:
    if len(tasks) <= _FEW_TASKS:
        return list(map(_with_first_commands, tasks))
    max_items = MAX_LINES - 1
    items = list(map(_first_sentence, tasks))
    if len(items) > max_items:
        return [*items[: max_items - 1], " ".join(items[max_items - 1 :])]
    instructions = enumerate(map(_first_instruction, tasks))
    for index, instruction in sorted(instructions, key=lambda item: _count_lines([item[1]])):
        with_commands = [*items[:index], instruction, *items[index + 1 :]]
        if _count_lines(with_commands) <= max_items:
            items = with_commands
    return items


def _first_sentence(task: str) -> str:
    return f"{problem_summary(task).partition('. ')[0].rstrip('.:')}."


def _with_first_commands(task: str) -> str:
    """Return the task up to the end of its first commands, or its first sentence if it has no command."""
    parts = hint_parts(task)
    text = list(takewhile(lambda part: not isinstance(part, ShellCommand), parts))
    commands = list(takewhile(lambda part: isinstance(part, ShellCommand), parts[len(text) :]))
    return hint(*text, *commands) if commands else _first_sentence(task)


def _first_instruction(task: str) -> str:
    """Return the first sentence, together with its commands if it introduces any."""
    first_line, *rest = hint_parts(task)
    commands = list(takewhile(lambda part: isinstance(part, ShellCommand), rest))
    if commands and ". " not in str(first_line):
        return hint(first_line, *commands)
    return _first_sentence(task)


def _count_lines(tasks: Iterable[str]) -> int:
    parts = (part for task in tasks for part in hint_parts(task))
    return sum(
        len(wrap_command(part.text, _COLUMNS) if isinstance(part, ShellCommand) else wrap_text(part, _COLUMNS))
        for part in parts
    )
