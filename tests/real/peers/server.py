"""The base class for test servers that run as child processes on free ports."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

from etcd_dr.adapters.programs import free_ports, log_tail, start_child


class ServerStartError(Exception):
    """The server exited or did not become ready. The message includes the end of its log."""


class Server:
    """A context manager for a server process. Subclasses implement `command_line` and `is_ready`.

    If the first start fails, it is repeated with new ports, because another process may have taken them. After that,
    `kill` and `start` restart the server on the same ports.
    """

    def __init__(self, directory: Path, log: str = "server.log") -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.log = directory / log
        self.port = 0
        self._process: subprocess.Popen[bytes] | None = None

    def choose_ports(self) -> None:
        """Assign free ports. Override this if the server listens on more than one port."""
        [self.port] = free_ports(1)

    def command_line(self) -> list[str | Path]:
        raise NotImplementedError

    def environ(self) -> Mapping[str, str] | None:
        return None

    def is_ready(self) -> bool:
        raise NotImplementedError

    def __enter__(self) -> Self:
        for is_last_attempt in (False, False, True):
            self.choose_ports()
            try:
                self.start()
                break
            except BaseException as error:
                self.kill()
                if is_last_attempt or not isinstance(error, ServerStartError):
                    raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start the server on the assigned ports, and wait until it is ready. Do nothing if it is running."""
        if self._process is None or self._process.poll() is not None:
            self._process = start_child(self.command_line(), log=self.log, environ=self.environ())
            wait_until(self.is_ready, process=self._process, log=self.log, deadline_seconds=120)

    def kill(self) -> None:
        """Send SIGKILL, which also works on a paused process, and wait for the process to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def wait_until(
    is_ready: Callable[[], bool], *, process: subprocess.Popen[bytes], log: Path, deadline_seconds: float
) -> None:
    """Wait until the server is ready. Raises ServerStartError if it exits or the deadline expires."""
    deadline = time.monotonic() + deadline_seconds
    while not is_ready():
        try:
            status = process.wait(0.1)
        except subprocess.TimeoutExpired:
            if time.monotonic() < deadline:
                continue
            status = None
        reason = f"exited with status {status}" if status is not None else f"not ready within {deadline_seconds:g} s"
        raise ServerStartError(f"{reason}\n{log_tail(log)}")
