"""Shortens the hints of one screen, so that each has at most one command and nothing is said twice."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import takewhile

from etcd_dr.hints import ShellCommand, hint, hint_parts


@dataclass(frozen=True, slots=True)
class _Step:
    """A paragraph of a hint, and the commands that it introduces."""

    text: str
    commands: tuple[str, ...]


def first_step(advice: str) -> str:
    """Return a hint up to its first command, and the remarks that follow before the next step begins."""
    parts: list[str | ShellCommand] = []
    has_command = False
    for step in _steps(advice):
        if has_command and step.commands:
            break
        parts += [step.text, *map(ShellCommand, step.commands[:1])]
        if len(step.commands) > 1:
            break
        has_command = has_command or bool(step.commands)
    return hint(*parts)


class ShownAdvice:
    """The paragraphs and commands that a screen has shown so far."""

    def __init__(self) -> None:
        self._paragraphs: set[str] = set()
        self._commands: set[str] = set()

    def add(self, advice: str) -> str:
        """Record a hint as shown, and return it without the parts that were shown before.

        A step that has a new command stays complete, and any other step refers to its commands by name. A procedure
        therefore never has a gap. If the whole hint was shown before, the result is empty.
        """
        steps = _steps(advice)
        if steps and all(step.text in self._paragraphs and self._commands.issuperset(step.commands) for step in steps):
            return ""
        parts: list[str | ShellCommand] = []
        for step in steps:
            new_text = "" if step.text in self._paragraphs else step.text
            if not self._commands.issuperset(step.commands):
                parts += [step.text, *map(ShellCommand, step.commands)]
            elif step.commands:
                names = ", ".join(dict.fromkeys(map(_command_name, step.commands)))
                parts.append(f"{new_text or 'Run'} {names} (see above).")
            else:
                parts.append(new_text)
        self._paragraphs.update(step.text for step in steps)
        self._commands.update(command for step in steps for command in step.commands)
        return hint(*parts)


def _command_name(command: str) -> str:
    words = takewhile(lambda word: not word.startswith(("-", "'", "$")), command.split()[:3])
    return f"`{' '.join(words)}`"


def _steps(advice: str) -> list[_Step]:
    steps: list[_Step] = []
    for part in hint_parts(advice):
        if isinstance(part, str):
            steps.append(_Step(part, ()))
        else:
            previous = steps.pop() if steps else _Step("", ())
            steps.append(_Step(previous.text, (*previous.commands, part.text)))
    return steps
