"""The range of etcd keys that a command selects."""

from __future__ import annotations

import shlex
from dataclasses import dataclass

from etcd_dr.domain.keys.escaping import escape_bytes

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
