"""Runs the entry point of etcd-dr in separate processes, which are forked from a server that has imported it."""

from __future__ import annotations

import atexit
import contextlib
import json
import multiprocessing
import multiprocessing.connection
import os
import shlex
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import etcd_dr
from etcd_dr.adapters.context import SystemClock
from etcd_dr.cli import main
from robustness.pause import Pause
from robustness.transcript import HarnessError, Transcript, Violation

_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload(["robustness.preload", __name__])
# Starting a process also polls all other processes, and two threads must not read the same exit status.
_PROCESS_LOCK = threading.Lock()
_UNEXPECTED_ERROR_STATUS = 70
_LOST_FORK_SERVER_STATUS = 255  # Reported by multiprocessing, and never used by etcd-dr.

OnWait = Callable[[], None] | None

cancellation = threading.Event()
"""Set this event to end all running rounds at their next command, so that they stop their processes."""


@dataclass(frozen=True)
class Interruption:
    signal: signal.Signals
    is_due: Callable[[], bool]


@dataclass(frozen=True)
class Result:
    status: int
    out: str
    err: str
    was_interrupted: bool

    @property
    def document(self) -> dict[str, Any]:
        return json.loads(self.out)

    @property
    def error(self) -> dict[str, Any]:
        lines = [line for line in self.err.splitlines() if line.startswith('{"error"')]
        return json.loads(lines[-1])["error"] if lines else {}

    @property
    def summary(self) -> str:
        return f"exit {self.status}, {self.error.get('code')}: {self.error.get('message', self.err[-300:])}"

    def find_advice(self, subcommand: str) -> list[str] | None:
        """Return the arguments of the `recover` subcommand that the error suggests."""
        return next(iter(self.find_commands("recover", subcommand)), None)

    def find_commands(self, *name: str) -> list[list[str]]:
        """Return the arguments of each etcd-dr command with this name that the error suggests."""
        lines = (line.strip() for line in (self.error.get("next_step") or "").splitlines())
        return [shlex.split(line)[1:] for line in lines if line.startswith(shlex.join(["etcd-dr", *name]))]


def find_source_directory() -> str:
    """Return the directory from which the forked commands import etcd-dr."""
    with _CONTEXT.Pool(1) as pool:
        return pool.apply(_read_source_directory)


def _read_source_directory() -> str:
    return etcd_dr.__path__[0]


def _run_entry_point(
    args: Sequence[str], config: Path, output: Path, clock_offset: timedelta, pause: Pause | None
) -> None:
    os.setsid()
    if pause is not None:
        pause.install()
    SystemClock.now = lambda _: datetime.now(UTC) + clock_offset
    os.chdir(config.parent)
    for descriptor, suffix in ((1, ".out"), (2, ".err")):
        with output.with_suffix(suffix).open("ab") as file:
            os.dup2(file.fileno(), descriptor)
    kept = {name: os.environ[name] for name in ("PATH", "GRPC_ENABLE_FORK_SUPPORT")}
    os.environ.clear()
    os.environ.update(kept, HOME=str(config.parent), TMPDIR=str(output.parent), ETCD_DR_CONFIG=str(config))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits SIG_IGN.
    sys.argv = ["etcd-dr", *args]
    try:
        main()
    finally:
        atexit._run_exitfuncs()


class Command:
    """A running etcd-dr command."""

    def __init__(
        self,
        args: Sequence[str],
        config: Path,
        output: Path,
        transcript: Transcript,
        clock_offset: timedelta,
        *,
        pause: Pause | None,
    ) -> None:
        self._line = shlex.join(["etcd-dr", *args])
        self._output = output
        self._transcript = transcript
        self._was_interrupted = False
        transcript.note(f"$ {self._line}")
        self._process = _CONTEXT.Process(target=_run_entry_point, args=(args, config, output, clock_offset, pause))
        with _PROCESS_LOCK:
            self._process.start()

    def _wait(self, seconds: float) -> int | None:
        multiprocessing.connection.wait([self._process.sentinel], seconds)
        with _PROCESS_LOCK:
            return self._process.exitcode

    @property
    def has_exited(self) -> bool:
        return self._wait(0) is not None

    def send_signal(self, number: signal.Signals) -> None:
        """Signal the command's process group, which does not include the etcd members that it started."""
        if not self.has_exited:
            self._was_interrupted = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)

    def finish(self, timeout: float, interruption: Interruption | None = None, on_wait: OnWait = None) -> Result:
        """Wait for the command, and call `on_wait` repeatedly meanwhile. Raises Violation if it hangs or crashes."""
        deadline = time.monotonic() + timeout
        is_hung = False
        while (status := self._wait(0.01 if interruption else 0.1)) is None:
            if cancellation.is_set():
                raise HarnessError("the run was interrupted")
            if on_wait:
                on_wait()
            if interruption and interruption.is_due():
                self._transcript.note(f"sending {interruption.signal.name}")
                self.send_signal(interruption.signal)
                interruption = None
            if time.monotonic() > deadline:
                is_hung = True
                self.send_signal(signal.SIGKILL)
        if status == _LOST_FORK_SERVER_STATUS:
            raise HarnessError(f"the fork server exited during `{self._line}`")
        out, err = (self._output.with_suffix(suffix) for suffix in (".out", ".err"))
        result = Result(status, out.read_text(), err.read_text(), self._was_interrupted and status != 0)
        self._transcript.note(f"exit {status} from {self._line}\n{result.err}{_on_one_line(result.out)}")
        if is_hung:
            raise Violation("5-hang", f"`{self._line}` did not exit within {timeout:.0f} s")
        is_crash = status == _UNEXPECTED_ERROR_STATUS or (status < 0 and not self._was_interrupted)
        if is_crash or "Traceback (most recent call last)" in result.err:
            raise Violation("5-crash", f"`{self._line}` crashed: {result.summary}")
        return result


def _on_one_line(output: str) -> str:
    try:
        return json.dumps(json.loads(output))
    except ValueError:
        return output


class Program:
    """etcd-dr with one configuration file."""

    def __init__(self, directory: Path, config: dict[str, Any], transcript: Transcript, *, timeout: float) -> None:
        self.timeout = timeout
        self.clock_offset = timedelta(0)
        self.global_options: list[str] = []
        self._transcript = transcript
        self._config = directory / "etcd-dr.yaml"
        self.configure(config)
        self._outputs = directory / "commands"
        self._outputs.mkdir()
        self._commands: list[Command] = []

    def configure(self, config: dict[str, Any]) -> None:
        self._config.write_text(json.dumps(config))

    def save_snapshot(self) -> Result:
        for _ in range(3):  # On an overloaded machine, an election can interrupt the snapshot.
            result = self.run("snapshot", "save")
            if result.status == 0 or not result.error.get("retryable"):
                break
        return result

    def start(self, *args: str, pause: Pause | None = None) -> Command:
        output = self._outputs / str(len(self._commands))
        for suffix in (".out", ".err"):
            output.with_suffix(suffix).touch()
        self._commands.append(Command(args, self._config, output, self._transcript, self.clock_offset, pause=pause))
        return self._commands[-1]

    def run(self, *args: str, interruption: Interruption | None = None, on_wait: OnWait = None) -> Result:
        if not {"-o", "--output"}.intersection(args):
            args = (*args, "-o", "json")
        return self.start(*args, *self.global_options).finish(self.timeout, interruption, on_wait)

    def kill(self) -> None:
        for command in self._commands:
            command.send_signal(signal.SIGKILL)
