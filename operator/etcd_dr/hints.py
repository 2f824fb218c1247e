"""Functions that build and parse hints. A hint is user-facing advice with optional shell commands.

Build a hint with `hint`, and split it into its parts with `hint_parts`:

    hint("Grant s3:PutObject on this prefix, then check the store:", ShellCommand("etcd-dr config check"))

Hints are plain strings because they are stored in journals, custom resources and JSON output. Each part is on a
separate line. A two-space indent marks a line as a command.

A problem description, such as the reason why a recovery method is unavailable, has the same format. Its first line is
a summary that is suitable for an error message. Any further lines give details or advice.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping

_COMMAND_INDENT = "  "


class ShellCommand:
    """A complete command line that the user can paste into a shell.

    The caller must quote any values with `shlex.quote`. The command must not be able to overwrite a file, so write to
    a placeholder such as `NEW-FILE`, or use `set -C`, `mktemp`, `mv -n` or `mv --backup=numbered`.
    """

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


ROOT_SHELL = ShellCommand("sudo su -")
"""The command that opens a root shell in which etcd-dr is on PATH (see docs/how-to/run-commands.md)."""


def format_flags(values: Mapping[str, object]) -> str:
    """Format options for a `ShellCommand`, each preceded by a space.

    `values` maps each flag to its value. True prints the flag alone, and a list or tuple repeats the flag. None and
    False omit it.
    """
    words: list[str] = []
    for flag, value in values.items():
        if value is True:
            words.append(flag)
        elif isinstance(value, list | tuple):
            for item in value:
                words += [flag, str(item)]
        elif value is not None and value is not False:
            words += [flag, str(value)]
    return "".join(f" {shlex.quote(word)}" for word in words)


def hint(*parts: str | ShellCommand | None) -> str:
    lines: list[str] = []
    for part in parts:
        if isinstance(part, ShellCommand):
            lines += [f"{_COMMAND_INDENT}{line}" for line in part.text.split("\n") if line]
        elif part:
            lines.append(part)
    return "\n".join(lines)


def hint_parts(text: str) -> list[str | ShellCommand]:
    return [
        ShellCommand(line.removeprefix(_COMMAND_INDENT)) if line.startswith(_COMMAND_INDENT) else line
        for line in text.split("\n")
        if line.strip()
    ]


def truncate_hint(text: str, limit: int) -> str:
    """Truncate a hint to at most `limit` characters, omitting any command that does not fit completely."""
    truncated = text[:limit]
    complete_lines, _, last_line = truncated.rpartition("\n")
    is_last_line_partial = len(text) > limit and text[limit] != "\n"
    return complete_lines if is_last_line_partial and last_line.startswith(_COMMAND_INDENT) else truncated


def hint_commands(text: str) -> list[str]:
    return [part.text for part in hint_parts(text) if isinstance(part, ShellCommand)]


def fill_hint(template: str, values: Mapping[str, object]) -> str:
    """Fill in the `{placeholders}` in a hint template.

    If a multiline value is inserted into a shell command, each line becomes a separate command.
    """
    parts: list[str | ShellCommand] = []
    for part in hint_parts(template):
        if isinstance(part, ShellCommand):
            parts.append(ShellCommand(part.text.format_map(values)))
        else:
            parts.append(part.format_map(values))
    return hint(*parts)


def problem_summary(description: str) -> str:
    return description.partition("\n")[0]


def problem_advice(description: str) -> str:
    return description.partition("\n")[2]


def combine_problems(descriptions: Iterable[str]) -> str:
    """Merge several problem descriptions into one, with all of their summaries on the first line.

    Empty descriptions and duplicate text are omitted.
    """
    problems = [description for description in descriptions if description]
    summaries = dict.fromkeys(map(problem_summary, problems))
    return hint("; ".join(summaries), *dict.fromkeys(map(problem_advice, problems)))
