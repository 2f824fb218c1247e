"""Hints: advice for the user, made of sentences and shell commands.

Build a hint from its parts, and read the parts back with `hint_parts`:

    hint("Grant s3:PutObject on this prefix, then check the store:", ShellCommand("etcd-dr config check"))

Hints are stored in journals, custom resources and JSON output, where they have to be strings. In that form each part is
one line, and a command is indented by two spaces. No code searches a sentence for commands.
"""

from __future__ import annotations

_COMMAND_INDENT = "  "


class ShellCommand:
    """One complete command line that the user can paste into a shell. Quote the values in it with `shlex.quote`."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


def hint(*parts: str | ShellCommand | None) -> str:
    """Return the string form of a hint. A part is a sentence, a command or another hint. Empty parts are omitted."""
    lines: list[str] = []
    for part in parts:
        if isinstance(part, ShellCommand):
            lines += [f"{_COMMAND_INDENT}{line}" for line in part.text.split("\n") if line]
        elif part:
            lines.append(part)
    return "\n".join(lines)


def hint_parts(text: str) -> list[str | ShellCommand]:
    """Return the sentences and commands of a hint, in order."""
    return [
        ShellCommand(line.removeprefix(_COMMAND_INDENT)) if line.startswith(_COMMAND_INDENT) else line
        for line in text.split("\n")
        if line.strip()
    ]


def truncate_hint(text: str, limit: int) -> str:
    """Return at most `limit` characters of a hint. A command that does not fit is omitted, not cut."""
    kept = text[:limit]
    before, _, last_line = kept.rpartition("\n")
    is_cut = len(text) > limit and text[limit] != "\n"
    return before if is_cut and last_line.startswith(_COMMAND_INDENT) else kept


def hint_commands(text: str) -> list[str]:
    """Return the command lines of a hint, in order."""
    return [part.text for part in hint_parts(text) if isinstance(part, ShellCommand)]
