"""An in-memory terminal, and the text that a user sees on a terminal."""

from __future__ import annotations

import io
import re

_ERASED_LINE = re.compile(r"^.*\r\x1b\[2K", re.MULTILINE)
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


def screen_text(output: str) -> str:
    """Return the output without colors and erased lines."""
    return _CONTROL_SEQUENCE.sub("", _ERASED_LINE.sub("", output)).replace("\r", "")


class FakeTerminal(io.StringIO):
    def isatty(self) -> bool:
        return True

    @property
    def text(self) -> str:
        return screen_text(self.getvalue())
