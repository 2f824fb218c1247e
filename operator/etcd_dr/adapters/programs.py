"""Programs of this machine: run to their end, spoken with, started as children, found by their command line.

- A program that is run to its end is over when the call is: at the deadline, when cancelled and on any error it is
  killed with all that it started, and waited for.
- A child cannot outlive this process. Linux ends it when its parent's *thread* ends, if the child asked for it
  (prctl(2), PR_SET_PDEATHSIG). So the child asks by itself, in a few lines of Python that then become the program (code
  between fork and exec in this process would not be safe beside gRPC's threads), and all children are started by one
  thread that lives as long as the interpreter.
- A process that something else started is known by its command line in /proc, never by a number that was noted earlier:
  numbers are reused. It is signalled through a pidfd that was opened before its command line was read for the last time
  (pidfd_open(2), Linux 5.3). One that ended and was not waited for by its parent counts as gone.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import select
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path, PurePath
from typing import IO

from etcd_dr.errors import ToolMissing
from etcd_dr.linux import pidfd_open, pidfd_send_signal
from etcd_dr.ports.context import Cancellation, raise_if_cancelled

Write = Callable[[bytes], object]
Feed = Callable[[Write], object]
"""Pushes what the program reads on its standard input; called in a thread of its own."""
Matches = Callable[[Sequence[str]], bool]
"""Recognises a process by its command line."""

_CHUNK_BYTES = 1 << 18
_ERRORS_BYTES = 8192
_LOG_BYTES = 1 << 16
_PIECE_BYTES = 1 << 16
# Runs in the child: argv is the expected parent, then the program with its arguments. The second check closes the gap
# in which the parent may have died before the child asked.
_BECOME = f"""\
import ctypes, os, sys
ctypes.CDLL(None).prctl(1, {signal.SIGKILL.value})
if os.getppid() != int(sys.argv[1]):
    sys.exit(1)
os.execvpe(sys.argv[2], sys.argv[2:], os.environ)
"""
_starter = ThreadPoolExecutor(max_workers=1, thread_name_prefix="child-starter")
# Below Linux's ephemeral range (ip(7), ip_local_port_range: 32768 and up), so no outgoing connection takes one away.
_PORTS = range(10_240, 32_768)
_given_ports: set[int] = set()


class DeadlinePassed(Exception):
    """The program did not end in time and was killed; the text is the end of its standard error."""


class InputLeft(Exception):
    """The program ended well, and had not read everything."""


@dataclass(frozen=True, slots=True)
class Completed:
    """How a program ended. `status` is negative for a signal; `output` is empty where it was written elsewhere;
    `errors` is the end of standard error."""

    status: int
    output: bytes = b""
    errors: str = ""


def run_program(
    command: Sequence[str],
    *,
    cancellation: Cancellation,
    deadline: float | None = None,
    feed: Feed | None = None,
    write: Write | None = None,
    environ: Mapping[str, str] | None = None,
    joins_errors: bool = False,
) -> Completed:
    """Run a program and return how it ended; `deadline` is in seconds.

    With `joins_errors` standard error is part of the output, whole. Raises DeadlinePassed, Cancelled, ToolMissing, and
    whatever `feed` or `write` raise, once the program was ended.
    """
    raise_if_cancelled(cancellation)
    # A file, not a pipe: a background process that is left behind (ssh's shared connection) may keep it open for long.
    with tempfile.TemporaryFile() as errors:
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL if feed is None else subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT if joins_errors else errors,
                env=environ,
                start_new_session=True,  # Ctrl-C is for us: we end the program in order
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
        with _Ending(process, seconds=deadline) as ending, cancellation.on_cancel(ending.kill):
            feeder = _Feeder(process, feed, kill=ending.kill)
            feeder.start()
            output = _read_all(process, write)
            feeder.join()
            status = process.wait()
        if status != 0:
            raise_if_cancelled(cancellation)
        if ending.was_late:
            raise DeadlinePassed(_end_of(errors))
        if feeder.error is not None:
            raise feeder.error
        return Completed(status, output, _end_of(errors))


class _Ending:
    """Kills the process when its time is over, and whatever happens when the context is left."""

    def __init__(self, process: subprocess.Popen[bytes], *, seconds: float | None) -> None:
        self._process = process
        self._timer = threading.Timer(max(0.0, seconds or 0.0), self._end) if seconds is not None else None
        self.was_late = False

    def kill(self) -> None:
        """End the process and its group: it leads a session of its own. No-op once it was waited for.

        One that ended already may have left others behind, which hold its output open. Until it is waited for, no other
        process gets its number.
        """
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)

    def _end(self) -> None:
        self.was_late = True
        self.kill()

    def __enter__(self) -> _Ending:
        if self._timer is not None:
            self._timer.daemon = True
            self._timer.start()
        return self

    def __exit__(self, *failure: object) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._process.returncode is None:
            self.kill()
            self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            if stream is not None:
                with contextlib.suppress(OSError):
                    stream.close()


class _Feeder(threading.Thread):
    """Pushes standard input, so that a program that answers early is heard."""

    def __init__(self, process: subprocess.Popen[bytes], feed: Feed | None, *, kill: Callable[[], None]) -> None:
        super().__init__(name="program-input", daemon=True)
        self.error: BaseException | None = None
        self._stdin = process.stdin
        self._feed = feed
        self._kill = kill

    def run(self) -> None:
        if self._stdin is None or self._feed is None:
            return
        try:
            self._feed(self._stdin.write)
            self._stdin.close()
        except BrokenPipeError:
            pass  # the program ended first; its status says why
        except BaseException as error:  # noqa: BLE001 - it is raised again by the caller's thread
            self.error = error
            self._kill()  # a half-fed program must not take what it has for the whole


def _read_all(process: subprocess.Popen[bytes], write: Write | None) -> bytes:
    assert process.stdout is not None  # noqa: S101 - it was asked for
    if write is None:
        return process.stdout.read()
    read = process.stdout.read1  # type: ignore[attr-defined]  # Popen's pipes are BufferedReader
    while chunk := read(_CHUNK_BYTES):
        write(chunk)
    return b""


def _end_of(errors: IO[bytes]) -> str:
    errors.seek(max(0, errors.seek(0, os.SEEK_END) - _ERRORS_BYTES))
    return errors.read().decode(errors="replace").strip()


def talk_through(
    command: Sequence[str],
    *,
    stdin: int | Iterator[bytes],
    write: Write,
    shows: Callable[[str], bool],
    patience_seconds: float,
    shared: tuple[int, ...] = (),
    environ: Mapping[str, str] | None = None,
) -> tuple[int, str]:
    """Run a program that may ask a person for something; return its status and the end of what it complained of.

    - It stays in our session, so that it can ask on the terminal for a passphrase, a PIN or a touch, and ends with us.
      Complaints that `shows` wants are passed on there.
    - `stdin` is a file, as `shared` are more of them, or the pieces of one. One thread feeds it and takes what it
      gives, because reader and writer of a snapshot each belong to one. Memory is a pipe's worth, however much there
      is.

    Raises DeadlinePassed where nothing happens for so long, InputLeft, and what `stdin` or `write` raise.
    """
    told = bytearray()
    is_read = threading.Event()

    def hear(data: bytes) -> None:
        told[:] = (told + data)[-_ERRORS_BYTES:]
        if shows(text := data.decode(errors="replace")):
            tell_person(text)

    with (
        subprocess.Popen(
            command,
            stdin=stdin if isinstance(stdin, int) else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
            pass_fds=shared,
            env=environ,
        ) as process,
        selectors.DefaultSelector() as selector,
    ):
        assert process.stdout is not None and process.stderr is not None  # noqa: S101, PT018 - both were asked for
        selector.register(process.stdout, selectors.EVENT_READ, _taking(process.stdout, write))
        selector.register(process.stderr, selectors.EVENT_READ, _taking(process.stderr, hear))
        if process.stdin is not None and not isinstance(stdin, int):
            selector.register(process.stdin, selectors.EVENT_WRITE, _feeding(process.stdin, stdin, is_read))
        try:
            _take_turns(selector, patience_seconds)
            status = process.wait(patience_seconds)
        except BaseException as error:
            process.kill()
            if isinstance(error, subprocess.TimeoutExpired):
                raise DeadlinePassed from error
            raise
    if status == 0 and not (isinstance(stdin, int) or is_read.is_set()):
        raise InputLeft
    return status, told.decode(errors="replace")


def _take_turns(selector: selectors.DefaultSelector, patience_seconds: float) -> None:
    """Let each stream that is ready go a step on, until all have ended."""
    while selector.get_map():
        ready = selector.select(patience_seconds)
        if not ready:
            raise DeadlinePassed
        for key, _ in ready:
            if not next(key.data, False):
                selector.unregister(key.fileobj)
                key.fileobj.close()  # type: ignore[union-attr]  # it is one of the three


def _taking(stream: IO[bytes], write: Write) -> Iterator[bool]:
    while data := os.read(stream.fileno(), _PIECE_BYTES):
        write(data)
        yield True


def _feeding(stdin: IO[bytes], pieces: Iterator[bytes], is_read: threading.Event) -> Iterator[bool]:
    os.set_blocking(stdin.fileno(), False)
    for piece in pieces:
        rest = memoryview(piece)
        while rest:
            try:
                rest = rest[os.write(stdin.fileno(), rest[:_PIECE_BYTES]) :]
            except BlockingIOError:
                pass
            except BrokenPipeError:
                return  # it ended first; its status says why
            yield True
    is_read.set()


def tell_person(text: str) -> None:
    """Show something on the terminal, if there is one."""
    if sys.stderr is not None and sys.stderr.isatty():
        with contextlib.suppress(OSError):
            sys.stderr.write(text)
            sys.stderr.flush()


def start_child(
    command: Sequence[str | Path], log: Path, environ: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a program that ends with SIGKILL when this interpreter does; the caller ends it and waits for it.

    As `start_detached` otherwise; a missing program shows as exit status 1 and in the log.
    """
    become = [sys.executable, "-I", "-S", "-c", _BECOME, str(os.getpid()), *map(str, command)]
    return _starter.submit(start_detached, become, log, environ).result()


def start_detached(
    command: Sequence[str], log: Path, environ: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a program that may outlive this one, in a session of its own; what it prints is appended to `log`.

    `environ` replaces the whole environment. Raises OSError where the program cannot be started.
    """
    with log.open("ab") as output:
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env=environ,
            start_new_session=True,  # Ctrl-C on the terminal is for the owner, who then ends its children in order
        )


def log_tail(log: Path, *, lines: int = 20) -> str:
    """Return the last lines of a log; empty where there is none."""
    try:
        with log.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _LOG_BYTES))
            return "\n".join(file.read().decode(errors="replace").splitlines()[-lines:])
    except OSError:
        return ""


def free_ports(count: int, *, environ: Mapping[str, str] | None = None) -> list[int]:
    """Return ports on 127.0.0.1 that nothing listens on now, all different, and none a second time
    while others are left.

    So a server of this process that is down finds its ports free when it is started again. Another process may take one
    before it is used: be ready to ask again. `ETCD_DR_TEST_PORTS`, as in `10240-15871`, is this process' share where
    several look for ports at once.
    """
    first, _, last = (os.environ if environ is None else environ).get("ETCD_DR_TEST_PORTS", "").partition("-")
    ports = range(int(first), int(last) + 1) if last else _PORTS
    candidates = sorted(random.sample(ports, len(ports)), key=_given_ports.__contains__)
    chosen = list(itertools.islice(filter(_is_free, candidates), count))
    if len(chosen) < count:
        raise OSError(f"not enough free ports between {ports.start} and {ports.stop} ({count} required)")
    _given_ports.update(chosen)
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


def runs_etcd_on(data_dir: str | Path) -> Matches:
    """Return what recognises an etcd by the data directory on its command line."""
    return runs_etcd_with(f"data-dir={data_dir}")


def runs_etcd_with(setting: str) -> Matches:
    """Return what recognises an etcd by one flag on its command line, given as NAME=VALUE."""
    name, _, value = setting.partition("=")
    one_word = {f"--{setting}", f"-{setting}"}

    def matches(command: Sequence[str]) -> bool:
        if PurePath(command[0]).name != "etcd":
            return False
        if one_word.intersection(command):
            return True
        return any(flag in (f"--{name}", f"-{name}") and word == value for flag, word in itertools.pairwise(command))

    return matches


def command_line(pid: int) -> tuple[str, ...]:
    """Return the arguments of a process, empty when it is gone."""
    try:
        file = os.open(f"/proc/{pid}/cmdline", os.O_RDONLY | os.O_CLOEXEC)
        raw = b""
        try:  # without a file object it takes a third of the time, and every process is asked again and again
            while piece := os.read(file, _PIECE_BYTES):
                raw += piece
        finally:
            os.close(file)
    except OSError:
        return ()
    return tuple(part.decode(errors="surrogateescape") for part in raw.split(b"\0")[:-1])


def find_process(matches: Matches) -> FoundProcess | None:
    """Return the first process other than this one that matches, None where there is none. The caller closes it."""
    for pid, command in command_lines():
        if matches(command):
            found = FoundProcess.open(pid, matches)
            if found is not None:
                return found
    return None


def command_lines() -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield the ids of all other processes with their arguments."""
    own = str(os.getpid())
    for name in os.listdir("/proc"):  # noqa: PTH208 - names only
        if name.isdigit() and name != own and (command := command_line(int(name))):
            yield int(name), command


class FoundProcess:
    """A handle on one process; it has the few methods of subprocess.Popen that are needed."""

    def __init__(self, pid: int, handle: int) -> None:
        self.pid = pid
        self._handle = handle

    @classmethod
    def open(cls, pid: int, matches: Matches) -> FoundProcess | None:
        """Return a handle if the process still is what it was found to be."""
        try:
            handle = pidfd_open(pid)
        except OSError:
            return None
        command = command_line(pid)
        if not command or not matches(command):
            os.close(handle)
            return None
        return cls(pid, handle)

    @property
    def is_running(self) -> bool:
        return not self.wait(0)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal; no-op when the process is gone."""
        if self._handle >= 0:
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(self._handle, number)

    def wait(self, seconds: float) -> bool:
        """Wait until it is gone, at most so long; say whether it is."""
        if self._handle < 0:
            return True
        waiting = select.poll()
        waiting.register(self._handle, select.POLLIN)
        return bool(waiting.poll(max(0, int(seconds * 1000))))

    def end(self, *, until: float, check: Callable[[], object] = lambda: None) -> bool:
        """Ask it to end (SIGTERM), insist shortly before `until` (SIGKILL), and say whether it is gone.

        `until` is a moment of the monotonic clock. `check` is called now and then and may raise to give up waiting.
        """
        self.send_signal(signal.SIGCONT)  # a process that stands still would never see the request
        self.send_signal(signal.SIGTERM)
        reserve = min(2.0, max(0.0, until - time.monotonic()) / 2)
        while not self.wait(min(0.25, max(0.0, until - reserve - time.monotonic()))):
            check()
            if time.monotonic() >= until - reserve:
                self.send_signal(signal.SIGKILL)
                return self.wait(max(0.1, until - time.monotonic()))
        return True

    def close(self) -> None:
        """Close the handle; the process goes on. Safe to call twice."""
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1

    def __enter__(self) -> FoundProcess:
        return self

    def __exit__(self, *failure: object) -> None:
        self.close()
