"""A program that serves beside the tests: started on free ports, waited for, and killed at the end."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

from etcd_dr.adapters.local_cluster import free_ports
from etcd_dr.adapters.programs import log_tail, start_child


class ServerEndedEarly(Exception):
    """The process ended or did not get ready; the text has the end of its log."""


class Server:
    """Heirs say how it starts and when it is ready; `kill` and `start` may be repeated.

    Ports are chosen anew while the first start fails, because another program may take them first, and kept afterwards.
    """

    def __init__(self, directory: Path, log: str = "server.log") -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.log = directory / log
        self.port = 0
        self._process: subprocess.Popen[bytes] | None = None

    def choose_ports(self) -> None:
        """Set `port` and whatever else the server listens on to ports that are free now."""
        [self.port] = free_ports(1)

    def command_line(self) -> list[str | Path]:
        raise NotImplementedError

    def environ(self) -> Mapping[str, str] | None:
        return None

    def is_ready(self) -> bool:
        raise NotImplementedError

    def __enter__(self) -> Self:
        for is_last in (False, False, True):
            self.choose_ports()
            try:
                self.start()
                break
            except BaseException as error:
                self.kill()
                if is_last or not isinstance(error, ServerEndedEarly):
                    raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start on the ports chosen before, and return once it is ready. No-op while it runs."""
        if self._process is None or self._process.poll() is not None:
            self._process = start_child(self.command_line(), log=self.log, environ=self.environ())
            wait_until(self.is_ready, process=self._process, log=self.log, deadline_seconds=120)

    def kill(self) -> None:
        """End the process as a power cut would, paused or not, and wait for it."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def wait_until(
    is_ready: Callable[[], bool], *, process: subprocess.Popen[bytes], log: Path, deadline_seconds: float
) -> None:
    """Return when the server is ready; raise ServerEndedEarly when it ends first or the deadline passes."""
    deadline = time.monotonic() + deadline_seconds
    while not is_ready():
        try:
            status = process.wait(0.1)
        except subprocess.TimeoutExpired:
            if time.monotonic() < deadline:
                continue
            status = None
        ending = f"ended with status {status}" if status is not None else f"not ready within {deadline_seconds:g} s"
        raise ServerEndedEarly(f"{ending}\n{log_tail(log)}")
