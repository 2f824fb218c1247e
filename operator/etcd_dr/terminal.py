"""The transient last line of the terminal, which shows progress and leaves nothing behind.

Standard output, standard error and child processes share the terminal, so a process has one such line. Any other output
must be written inside `TRANSIENT_LINE.hidden`.
"""

from __future__ import annotations

import termios
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TextIO

_ERASE_LINE = "\r\x1b[2K"
_LOCAL_MODES = 3  # The index of `lflag` in the result of `tcgetattr`.


class TransientLine:
    """This class is thread-safe. It ignores write errors, which the command's own output reports."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._shown: tuple[TextIO, str] | None = None
        self._writer_count = 0

    def show(self, stream: TextIO, render: Callable[[], str]) -> None:
        """Replace the line with the result of `render`, which must fit on the line and must not block.

        The text is rendered under the lock, so that outdated text cannot overwrite a prompt.
        """
        with self._lock:
            if self._writer_count or _is_reading_password(stream):
                return
            text = render()
            if not text:
                self._erase()
            elif self._shown != (stream, text):
                self._shown = (stream, text)
                _write(stream, _ERASE_LINE + text)

    @contextmanager
    def hidden(self) -> Iterator[None]:
        """Erase the line, and keep it off the terminal until the block exits."""
        with self._lock:
            self._erase()
            self._writer_count += 1
        try:
            yield
        finally:
            with self._lock:
                self._writer_count -= 1

    def _erase(self) -> None:
        if self._shown is not None:
            stream, _ = self._shown
            self._shown = None
            _write(stream, _ERASE_LINE)


def _write(stream: TextIO, text: str) -> None:
    with suppress(OSError, ValueError):
        stream.write(text)
        stream.flush()


def _is_reading_password(stream: TextIO) -> bool:
    """Return whether echo is off. age and ssh-keygen prompt on /dev/tty, so there is no other sign of their prompts."""
    try:
        return not termios.tcgetattr(stream.fileno())[_LOCAL_MODES] & termios.ECHO
    except (termios.error, OSError, ValueError):
        return False


TRANSIENT_LINE = TransientLine()
