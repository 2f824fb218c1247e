r"""Ranges of etcd keys, and the notation in which keys and values are printed and entered.

The notation keeps printable UTF-8. A backslash becomes `\\`, and every other byte becomes `\xNN`, so the conversion is
reversible and the text contains no terminal control sequences.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass

_ESCAPE_SEQUENCE = re.compile(rb"\\(x[0-9a-fA-F]{2}|\\)?")
_UNBOUNDED = b"\0"
"""The smallest key. As the end of a range, it means that the range has no upper bound."""


@dataclass(frozen=True, slots=True)
class KeyRange:
    """All keys that start with `prefix`, or only that key if `is_single_key` is set."""

    prefix: bytes
    is_single_key: bool = False

    def __contains__(self, key: bytes) -> bool:
        return key == self.prefix if self.is_single_key else key.startswith(self.prefix)

    def __str__(self) -> str:
        if not self.prefix:
            return "all keys"
        return f"{'key' if self.is_single_key else 'prefix'} {escape_bytes(self.prefix)}"

    @property
    def start(self) -> bytes:
        """The `key` field of an etcd request for this range."""
        return self.prefix or _UNBOUNDED

    @property
    def end(self) -> bytes:
        """The `range_end` field of an etcd request for this range."""
        if self.is_single_key:
            return b""
        stem = self.prefix.rstrip(b"\xff")
        return stem[:-1] + bytes([stem[-1] + 1]) if stem else _UNBOUNDED

    def format_args(self) -> str:
        """Return the shell arguments that select this range in an `etcd-dr keys` command."""
        if not self.prefix:
            return "--all"
        text = escape_bytes(self.prefix)
        if text.startswith("-"):  # A leading dash would be parsed as an option.
            text = r"\x2d" + text[1:]
        arguments = [text] if self.is_single_key else ["--prefix", text]
        if "\\" in text:
            arguments.append("--escaped")
        return shlex.join(arguments)


def escape_bytes(data: bytes) -> str:
    text = data.decode(errors="surrogateescape").replace("\\", "\\\\")
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else _escape_character(character) for character in text)


def _escape_character(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode(errors="surrogateescape"))


def unescape_bytes(text: str) -> bytes:
    """Reverse `escape_bytes`. Raises ValueError if a backslash does not start an escape sequence."""
    return _ESCAPE_SEQUENCE.sub(_decode_sequence, text.encode(errors="surrogateescape"))


def _decode_sequence(match: re.Match[bytes]) -> bytes:
    sequence = match[1]
    if sequence is None:
        raise ValueError(r"invalid escape sequence, expected \xNN or \\")
    return sequence if sequence == b"\\" else bytes([int(sequence[1:], 16)])
