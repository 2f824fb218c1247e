"""Deletes a path if this process is killed before it can delete the path itself.

A shell waits on a pipe, which the kernel closes when this process exits. The shell does not survive a power failure or
the end of its container, so use an unnamed file instead if no other program needs the path.
"""

from __future__ import annotations

import os
import subprocess
import weakref
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Self

# The second pass deletes the files that the children of the killed process have written in the meantime.
_SCRIPT = 'read -r _; eval "$2" && exit; rm -rf -- "$1"; sleep 2; rm -rf -- "$1"'


class Reaper:
    """Guards `path` until the reaper is dismissed or garbage-collected, or its `with` block ends.

    The path is kept if the shell command `unless` succeeds after this process has been killed.
    """

    def __init__(self, path: Path, *, unless: str = "false") -> None:
        cleanup = ExitStack()
        with suppress(OSError):  # A backup or a recovery must also work if the shell cannot be started.
            shell = subprocess.Popen(
                ["/bin/sh", "-c", _SCRIPT, "etcd-dr-reaper", path.absolute(), unless],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={"PATH": f"{os.defpath}:{os.environ.get('PATH', os.defpath)}"},
                cwd="/",
                start_new_session=True,  # A signal to this process group must not reach the shell.
            )
            cleanup.enter_context(shell)
            cleanup.callback(shell.kill)
        self.dismiss = weakref.finalize(self, cleanup.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.dismiss()
