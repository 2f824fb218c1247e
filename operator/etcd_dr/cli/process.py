"""The process of a command: its environment and streams, its user, and the signals that ask it to stop.

Ctrl-C, SIGTERM or a lost terminal (SIGHUP): the first one asks for an end, and the end comes.

- A command that works for long asks for a switch (`stopped_by_signals`); elsewhere the signal is a KeyboardInterrupt.
- A store or a member that never answers must not hold up the user. So a command whose row in `commands` says what a stop
  leaves behind is ended from outside after `PATIENCE_SECONDS`: as by SIGKILL, which every workflow survives, but with an
  error that says so.
- A command that must clean up (the operator, the demo) has no such sentence and gets all the time it needs; its second
  signal is a KeyboardInterrupt.
- A signal wakes the main thread whatever it waits for. Python runs handlers there, once it is back from the call that it
  waits in; a signal that the kernel hands to another thread interrupts nothing, and a main thread that waits for a lock
  or a socket sleeps on. While other threads started processes, about one SIGTERM in four was lost like that (CPython
  3.11 and Linux 6.18; tests/real/test_signals.py). So `signal.set_wakeup_fd` tells a thread of its own, which sends the
  main thread SIGURG, ignored by default and used by nothing else here, until it has woken.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from etcd_dr.errors import Cancelled, ConfigError

if TYPE_CHECKING:
    from etcd_dr.adapters.context import CancellationSwitch


USUAL_PLACES = (Path("etcd-dr.yaml"), Path("/etc/etcd-dr/etcd-dr.yaml"))
PATIENCE_SECONDS = 1.5
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STOP_WORDS = ("q", "quit", "stop", "n", "no")
"""Answers to any question that mean "stop here", unless the question offers them."""
_SHOW_CURSOR = "\x1b[?25h"
_WAKE = signal.SIGURG
_AGAIN_SOON_SECONDS = 0.05
_AGAIN_SECONDS = 1.0
"""gRPC looks for signals every 200 ms, but begins these anew whenever it is interrupted (_INTERRUPT_CHECK_PERIOD_MS;
ev_epoll1_linux.cc, EINTR): a signal every 50 ms kept it, and with it the main thread, for ever."""


@dataclass(frozen=True, slots=True)
class Process:
    """The context of one call. `usual_places` are tried when no configuration file is named.

    `detects_local_etcd` allows detecting an etcd that runs on this machine.
    """

    environment: Mapping[str, str]
    stdin: TextIO
    stdout: TextIO
    stderr: TextIO
    usual_places: tuple[Path, ...] = USUAL_PLACES
    detects_local_etcd: bool = False

    @classmethod
    def this_one(cls) -> Process:
        """Return what this process really has. A stream that was closed before it began leads nowhere."""
        for number in range(3):  # else a file or socket gets one of them, and a stray message of a library lands in it
            try:
                os.fstat(number)
            except OSError:
                os.open(os.devnull, os.O_RDWR)  # the lowest free number, which is this one
        sys.stdin = sys.stdin or open(0, closefd=False)  # noqa: SIM115 - open as long as the process is
        sys.stdout = sys.stdout or open(1, "w", closefd=False)  # noqa: SIM115 - open as long as the process is
        sys.stderr = sys.stderr or open(2, "w", closefd=False)  # noqa: SIM115 - open as long as the process is
        return cls(os.environ, sys.stdin, sys.stdout, sys.stderr, detects_local_etcd=True)


def whoami() -> str:
    """Return `user@host`; a user without a name (in a container) is `unknown`."""
    import getpass
    import socket

    try:
        user = getpass.getuser()
    except (OSError, KeyError):
        user = "unknown"
    return f"{user}@{socket.gethostname()}"


def home_directory(*, instead: str) -> Path:
    """Return the home directory. Raises ConfigError where none is known: a user without a name, and no HOME.

    `instead` is the sentence that says what to name so that none is needed.
    """
    try:
        return Path.home()
    except RuntimeError as error:
        raise ConfigError("cannot determine the user's home directory", subject=whoami(), next_step=instead) from error


class StopHandler:
    """The handler of this process's signals. `tell` prints how it ended; `may_end_hard` is asked when a signal comes."""

    def __init__(self, *, tell: Callable[[Cancelled], object], may_end_hard: Callable[[], bool]) -> None:
        self._tell = tell
        self._may_end_hard = may_end_hard
        self._telling = threading.Lock()
        self.signal_name = ""
        self.has_interrupted = False
        """Whether a signal was made a KeyboardInterrupt, which libraries may make another error of (pydantic does)."""

    def __call__(self, number: int, _frame: object) -> None:
        self.has_interrupted = True
        self.heard(number)
        raise KeyboardInterrupt

    def heard(self, number: int) -> None:
        """Remember the signal, and see to it that the process ends. Safe in a signal handler."""
        if self.signal_name:
            return
        self.signal_name = signal.Signals(number).name
        if self._may_end_hard():
            timer = threading.Timer(PATIENCE_SECONDS, self._end)
            timer.daemon = True
            timer.start()

    def claim(self) -> bool:
        """Tell whether the caller is the one to print how the command ended: once true, afterwards false."""
        return self._telling.acquire(blocking=False)

    def _end(self) -> None:
        if self.claim():
            self._tell(stopped(self.signal_name))
            os._exit(Cancelled.exit_status)


def stopped(signal_name: str) -> Cancelled:
    """Return the error of a command that a signal ended; what it left behind is in the command's row of `commands`."""
    return Cancelled(f"the operation was canceled ({signal_name or signal.SIGINT.name})")


def show_cursor(stream: TextIO) -> None:
    """Bring back the cursor that a progress bar may have hidden."""
    with suppress(OSError, ValueError):
        if stream.isatty() and os.environ.get("TERM", "dumb") != "dumb":
            stream.write(_SHOW_CURSOR)
            stream.flush()


@contextmanager
def handled_by(handler: Callable[[int, Any], object]) -> Iterator[Mapping[signal.Signals, Any]]:
    """Let `handler` take the signals that end a command, and lend the handlers that it stands for meanwhile.

    What is ignored stays ignored: nohup asks for that.
    """
    before = {number: found for number in SIGNALS if (found := signal.getsignal(number)) is not signal.SIG_IGN}
    try:
        for number in before:
            signal.signal(number, handler)
        yield before
    finally:
        for number, found in before.items():
            signal.signal(number, found)


@contextmanager
def stopped_by_signals() -> Iterator[CancellationSwitch]:
    """Lend a switch that the first signal throws; a second one raises KeyboardInterrupt. Main thread only.

    A signal that came before throws it at once: where a library lets no exception out, its KeyboardInterrupt was lost.
    """
    outer = next((found for number in SIGNALS if isinstance(found := signal.getsignal(number), StopHandler)), None)
    asking = _Asking(outer)
    with handled_by(asking):
        if outer is not None and outer.signal_name:
            asking.switch.cancel(outer.signal_name)
        yield asking.switch


class _Asking:
    """The handler that throws a switch. `outer` is the process's own, which it stands for meanwhile."""

    def __init__(self, outer: StopHandler | None) -> None:
        from etcd_dr.adapters.context import CancellationSwitch

        self.switch = CancellationSwitch()
        self._outer = outer

    def __call__(self, number: int, _frame: object) -> None:
        if self.switch.is_cancelled:
            raise KeyboardInterrupt
        self.switch.cancel(signal.Signals(number).name)
        if self._outer is not None:
            self._outer.heard(number)


def read_answer(stdin: TextIO) -> str:
    """Return the line that the user types; empty at the end of the input, and at a signal: both mean "stop here".

    A switch alone would not be heard: Python goes on reading after a signal handler has returned (PEP 475). One that
    was thrown while the question was being written counts as well.
    """
    if threading.current_thread() is not threading.main_thread():
        return stdin.readline()
    try:
        with handled_by(signal.default_int_handler) as before:
            if any(isinstance(handler, _Asking) and handler.switch.is_cancelled for handler in before.values()):
                return ""
            return stdin.readline()
    except KeyboardInterrupt:
        return ""


def wake_at_signals() -> None:
    """See to it, for the rest of this process, that a signal wakes its main thread. To be called there, once."""
    _Waking().start()


class _Waking:
    def __init__(self) -> None:
        self._main = threading.main_thread().ident or 0
        self._is_awake = True
        self._told, tells = os.pipe()
        os.set_blocking(tells, False)  # a handler must never wait
        signal.signal(_WAKE, self._woken)
        signal.set_wakeup_fd(tells, warn_on_full_buffer=False)  # full: there is enough to be told already

    def start(self) -> None:
        threading.Thread(target=self._run, name="signals", daemon=True).start()

    def _woken(self, _number: int, _frame: object) -> None:
        self._is_awake = True

    def _run(self) -> None:
        while True:
            if set(os.read(self._told, 4096)) - {_WAKE}:
                self._wake()

    def _wake(self) -> None:
        """Signal until the main thread has run handlers: it may have been on its way into a call at the first one."""
        self._is_awake = False
        pause = _AGAIN_SOON_SECONDS
        while not self._is_awake:
            signal.pthread_kill(self._main, _WAKE)
            time.sleep(pause)
            pause = _AGAIN_SECONDS
