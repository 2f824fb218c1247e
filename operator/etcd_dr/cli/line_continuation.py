"""Breaks a long etcd-dr command into lines that can still be pasted into a shell."""

from __future__ import annotations

import re

MAX_COMMAND_COLUMNS = 120
_CONTINUATION = " \\"
_CONTINUATION_INDENT = "  "
_SHELL_WORD = re.compile(r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+""")


def wrap_command(command: str, columns: int) -> list[str]:
    """Return the lines of a command. All lines but the last end with a backslash.

    A line breaks only before an option, so it can still exceed `columns`. The commands of other programs, and commands
    with a comment or unusual spacing, stay on one line.
    """
    words = _SHELL_WORD.findall(command)
    is_simple = command.startswith("etcd-dr ") and " ".join(words) == command and " #" not in command
    if len(command) <= columns or not is_simple:
        return [command]
    groups: list[str] = []
    for word in words:
        if word.startswith("--") or not groups:
            groups.append(word)
        else:
            groups[-1] += f" {word}"
    lines = groups[:1]
    for group in groups[1:]:
        if len(f"{lines[-1]} {group}{_CONTINUATION}") <= columns:
            lines[-1] += f" {group}"
        else:
            lines[-1] += _CONTINUATION
            lines.append(_CONTINUATION_INDENT + group)
    return lines
