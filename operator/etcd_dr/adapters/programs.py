"""Helpers for running local programs synchronously or in the background."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from etcd_dr.concurrency import start_call
from etcd_dr.errors import ToolMissing
from etcd_dr.ports.context import Cancellation, raise_if_cancelled
from etcd_dr.terminal import TRANSIENT_LINE

Write = Callable[[bytes], object]
StdinFeed = Callable[[Write], object]
"""A function that writes a program's standard input. It runs in a separate thread."""

_CHUNK_BYTES = 1 << 18
_STDERR_TAIL_BYTES = 8192
_LOG_TAIL_BYTES = 1 << 16
_PIPE_CHUNK_BYTES = 1 << 16
# This script runs in the child. Its arguments are the parent's PID and the command. The PID check handles a parent that
# died before the child set PR_SET_PDEATHSIG.
_LAUNCHER_SCRIPT = f"""\
import ctypes, os, sys
ctypes.CDLL(None).prctl(1, {signal.SIGKILL.value})
if os.getppid() != int(sys.argv[1]):
    sys.exit(1)
os.execvpe(sys.argv[2], sys.argv[2:], os.environ)
"""
# `DaemonThreadPool` does not keep idle threads, and the exit of this thread would kill the children that it started.
_starter = ThreadPoolExecutor(max_workers=1, thread_name_prefix="child-starter")
# These ports are below Linux's ephemeral range (ip(7), ip_local_port_range), so outgoing connections never use them.
_PORTS = range(10_240, 32_768)
_allocated_ports: set[int] = set()


class ProgramTimeout(Exception):
    """The program timed out and was killed. The message, if any, is the tail of its stderr."""


class InputNotConsumed(Exception):
    """The program exited successfully without reading all of its input."""


@dataclass(frozen=True, slots=True)
class ProgramResult:
    """The exit status and output of a program.

    `status` is negative if a signal killed the program. `output` is empty if stdout was streamed to a callback.
    `errors` is the tail of stderr.
    """

    status: int
    output: bytes = b""
    errors: str = ""


def run_program(
    command: Sequence[str],
    *,
    cancellation: Cancellation,
    deadline: float | None = None,
    feed: StdinFeed | None = None,
    write: Write | None = None,
    environ: Mapping[str, str] | None = None,
    merge_stderr: bool = False,
    is_transfer: bool = False,
) -> ProgramResult:
    """Run a program to completion, with an optional `deadline` in seconds.

    If `is_transfer` is set, the deadline starts again whenever `feed` or `write` has moved data.

    On any error, the process group is killed and the program is reaped. Raises ProgramTimeout, Cancelled or
    ToolMissing, and propagates exceptions from `feed` and `write`.
    """
    raise_if_cancelled(cancellation)
    # Use a file, because a background process (such as an SSH control master) could keep a pipe open indefinitely.
    with tempfile.TemporaryFile() as stderr_file:
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL if feed is None else subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT if merge_stderr else stderr_file,
                env=environ,
                start_new_session=True,  # Ctrl-C must reach only this process, which then stops the program
            )
        except OSError as error:
            is_absent = isinstance(error, FileNotFoundError)
            raise ToolMissing(
                f"{command[0]} is not installed on this machine"
                if is_absent
                else f"cannot run {command[0]}: {error.strerror}",
                subject=command[0],
                next_step=f"Install {command[0]}, or add its directory to PATH.",
            ) from error
        with _ProcessGuard(process, seconds=deadline) as guard, cancellation.on_cancel(guard.kill):
            on_progress = guard.restart_deadline if is_transfer else lambda: None
            feeding = start_call(_feed_stdin, process, feed, kill=guard.kill, on_progress=on_progress)
            output = _read_all(process, write, on_progress)
            wait([feeding])
            status = process.wait()
        if status != 0:
            raise_if_cancelled(cancellation)
        if guard.timed_out:
            raise ProgramTimeout(_read_tail(stderr_file))
        feeding.result()
        return ProgramResult(status, output, _read_tail(stderr_file))


class _ProcessGuard:
    """A context manager that kills a process on timeout or at the end of the `with` block."""

    def __init__(self, process: subprocess.Popen[bytes], *, seconds: float | None) -> None:
        self._process = process
        self._seconds = seconds
        self._started_at = time.monotonic()
        self._finished = threading.Event()
        self.timed_out = False

    def restart_deadline(self) -> None:
        self._started_at = time.monotonic()

    def kill(self) -> None:
        """Kill the process group, unless the process has already been reaped.

        The group is killed even if the process has exited, because its children may still keep its stdout open. This is
        safe because the PID cannot be reused until the process is reaped.
        """
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)

    def _enforce_deadline(self, seconds: float) -> None:
        while (seconds_left := self._started_at + seconds - time.monotonic()) > 0:
            if self._finished.wait(seconds_left):
                return
        self.timed_out = True
        self.kill()

    def __enter__(self) -> _ProcessGuard:
        if self._seconds is not None:
            threading.Thread(target=self._enforce_deadline, args=(self._seconds,), daemon=True).start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._finished.set()
        if self._process.returncode is None:
            self.kill()
            self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            if stream is not None:
                with contextlib.suppress(OSError):
                    stream.close()


def _feed_stdin(
    process: subprocess.Popen[bytes],
    feed: StdinFeed | None,
    *,
    kill: Callable[[], None],
    on_progress: Callable[[], None],
) -> None:
    """Write a program's stdin. Call this in the background, so that the program's output can be read concurrently."""
    stdin = process.stdin
    if stdin is None or feed is None:
        return

    def write(chunk: bytes) -> int:
        size = stdin.write(chunk)
        stdin.flush()  # the feed may wait for the program's response
        on_progress()
        return size

    try:
        feed(write)
        stdin.close()
    except BrokenPipeError:
        pass  # the program exited early, and its status reports the cause
    except BaseException:
        kill()  # the program must not mistake partial input for complete input
        raise


def _read_all(process: subprocess.Popen[bytes], write: Write | None, on_progress: Callable[[], None]) -> bytes:
    assert process.stdout is not None  # noqa: S101 - opened with stdout=PIPE
    if write is None:
        return process.stdout.read()
    read = process.stdout.read1  # type: ignore[attr-defined]  # Popen's pipes are BufferedReader
    while chunk := read(_CHUNK_BYTES):
        write(chunk)
        on_progress()
    return b""


def _read_tail(stderr_file: IO[bytes]) -> str:
    stderr_file.seek(max(0, stderr_file.seek(0, os.SEEK_END) - _STDERR_TAIL_BYTES))
    return stderr_file.read().decode(errors="replace").strip()


def run_interactive(
    command: Sequence[str],
    *,
    stdin: int | Iterator[bytes],
    write: Write,
    should_display: Callable[[str], bool],
    idle_timeout_seconds: float,
    pass_fds: tuple[int, ...] = (),
    environ: Mapping[str, str] | None = None,
) -> tuple[int, str]:
    """Run a program that may prompt the user, and return its exit status and the tail of its stderr.

    The program shares this process's session, so it has access to the terminal and exits when the session ends. All I/O
    runs in the calling thread, because snapshot readers and writers cannot be shared between threads. Memory use is
    bounded by the pipe buffers.

    Raises ProgramTimeout if the program is idle for too long, and InputNotConsumed if it succeeds without reading all
    of its input. Exceptions from `stdin` and `write` propagate.
    """
    stderr_tail = bytearray()
    input_consumed = threading.Event()

    def handle_stderr(data: bytes) -> None:
        stderr_tail[:] = (stderr_tail + data)[-_STDERR_TAIL_BYTES:]
        if should_display(text := data.decode(errors="replace")):
            write_to_terminal(text)

    with (
        subprocess.Popen(
            command,
            stdin=stdin if isinstance(stdin, int) else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
            pass_fds=pass_fds,
            env=environ,
        ) as process,
        selectors.DefaultSelector() as selector,
    ):
        assert process.stdout is not None and process.stderr is not None  # noqa: S101, PT018 - both are pipes
        selector.register(process.stdout, selectors.EVENT_READ, _pump_output(process.stdout, write))
        selector.register(process.stderr, selectors.EVENT_READ, _pump_output(process.stderr, handle_stderr))
        if process.stdin is not None and not isinstance(stdin, int):
            selector.register(process.stdin, selectors.EVENT_WRITE, _pump_input(process.stdin, stdin, input_consumed))
        try:
            _pump_streams(selector, idle_timeout_seconds)
            status = process.wait(idle_timeout_seconds)
        except BaseException as error:
            process.kill()
            if isinstance(error, subprocess.TimeoutExpired):
                raise ProgramTimeout from error
            raise
    if status == 0 and not (isinstance(stdin, int) or input_consumed.is_set()):
        raise InputNotConsumed
    return status, stderr_tail.decode(errors="replace")


def _pump_streams(selector: selectors.DefaultSelector, idle_timeout_seconds: float) -> None:
    while selector.get_map():
        ready = selector.select(idle_timeout_seconds)
        if not ready:
            raise ProgramTimeout
        for key, _ in ready:
            if not next(key.data, False):
                selector.unregister(key.fileobj)
                key.fileobj.close()  # type: ignore[union-attr]  # only file objects are registered


def _pump_output(stream: IO[bytes], write: Write) -> Iterator[bool]:
    while data := os.read(stream.fileno(), _PIPE_CHUNK_BYTES):
        write(data)
        yield True


def _pump_input(stdin: IO[bytes], chunks: Iterator[bytes], input_consumed: threading.Event) -> Iterator[bool]:
    os.set_blocking(stdin.fileno(), False)
    for chunk in chunks:
        remaining = memoryview(chunk)
        while remaining:
            try:
                remaining = remaining[os.write(stdin.fileno(), remaining[:_PIPE_CHUNK_BYTES]) :]
            except BlockingIOError:
                pass
            except BrokenPipeError:
                return  # the program exited early, and its status reports the cause
            yield True
    input_consumed.set()


def write_to_terminal(text: str) -> None:
    if sys.stderr is not None and sys.stderr.isatty():
        with TRANSIENT_LINE.hidden(), contextlib.suppress(OSError):
            sys.stderr.write(text)
            sys.stderr.flush()


def start_child(
    command: Sequence[str | Path], log: Path, environ: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a background program that is killed when this process exits.

    The caller must stop and reap the program. Its output is appended to `log`. If the program does not exist, the child
    process writes an error to the log and exits with status 1.

    A small Python launcher sets the parent-death signal (PR_SET_PDEATHSIG, prctl(2)) and then executes the program. The
    launcher is needed because running code between fork and exec is unsafe while gRPC threads exist. Linux sends the
    parent-death signal when the parent *thread* exits, so all children are started from one thread that runs until the
    interpreter exits.
    """
    launcher = [sys.executable, "-I", "-S", "-c", _LAUNCHER_SCRIPT, str(os.getpid()), *map(str, command)]
    return _starter.submit(start_detached, launcher, log, environ).result()


def start_detached(
    command: Sequence[str], log: Path, environ: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a program that can outlive this process. `environ` replaces the entire environment."""
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environ,
            start_new_session=True,  # Ctrl-C must reach only the parent, which stops its children cleanly
        )


def log_tail(log: Path, *, lines: int = 20) -> str:
    try:
        with log.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
            return "\n".join(file.read().decode(errors="replace").splitlines()[-lines:])
    except OSError:
        return ""


def free_ports(count: int, *, environ: Mapping[str, str] | None = None) -> list[int]:
    """Return distinct free ports on 127.0.0.1, from the range in `ETCD_DR_TEST_PORTS` if it is set.

    Ports returned by earlier calls are avoided, so that a stopped server can restart on its old ports. Another process
    may bind a port before the caller does, so callers should retry with new ports after a conflict.
    """
    if environ is None:
        environ = os.environ
    first, _, last = environ.get("ETCD_DR_TEST_PORTS", "").partition("-")
    ports = range(int(first), int(last) + 1) if last else _PORTS
    candidates = sorted(random.sample(ports, len(ports)), key=_allocated_ports.__contains__)
    chosen = list(itertools.islice(filter(_is_free, candidates), count))
    if len(chosen) < count:
        raise OSError(f"not enough free ports between {ports.start} and {ports.stop} ({count} required)")
    _allocated_ports.update(chosen)
    return chosen


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
            probe.listen(1)
        except OSError:
            return False
        return True
