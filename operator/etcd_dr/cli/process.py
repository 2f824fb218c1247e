"""The environment, standard streams and signal handling of the CLI process.

SIGINT, SIGTERM and SIGHUP all request a shutdown:

- Long-running commands use `cancel_on_signals` to stop gracefully. Outside that context manager, a signal raises
  KeyboardInterrupt.
- Commands that set `when_stopped` must stop within `STOP_GRACE_SECONDS`. Otherwise, the process prints an error and
  exits without cleaning up, so that an unresponsive store or member cannot block the shutdown. This is safe because
  every workflow tolerates SIGKILL.
- Commands that must clean up, such as the operator and the demo, leave `when_stopped` unset and have no shutdown
  timeout. A second signal raises KeyboardInterrupt.
"""

from __future__ import annotations

import getpass
import os
import signal
import socket
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from etcd_dr.errors import Cancelled, ConfigError
from etcd_dr.forking import ForkSafeThread

if TYPE_CHECKING:
    from etcd_dr.adapters.context import CancellationSwitch


DEFAULT_CONFIG_PATHS = (Path("etcd-dr.yaml"), Path("/etc/etcd-dr/etcd-dr.yaml"))
ADMIN_KUBECONFIG = Path("/etc/kubernetes/admin.conf")
STOP_GRACE_SECONDS = 1.5
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STOP_WORDS = ("q", "quit", "stop", "n", "no")
"""Responses that cancel a prompt, unless they are among the prompt's choices."""
_WAKE_SIGNAL = signal.SIGURG
_FIRST_WAKE_RETRY_SECONDS = 0.05
_WAKE_RETRY_SECONDS = 1.0
"""The interval between the signals that are sent to wake the main thread. It must exceed 200 ms.

gRPC checks for signals every 200 ms, but restarts its timer whenever it is interrupted (see _INTERRUPT_CHECK_PERIOD_MS,
and EINTR in ev_epoll1_linux.cc). With a shorter interval, that timer would never expire, and the main thread would stay
blocked forever.
"""


@dataclass(frozen=True, slots=True)
class Process:
    """The environment variables and standard streams available to a command.

    `default_config_paths` are searched if no configuration file is specified. `detects_local_etcd` enables the
    detection of an etcd member on this machine. `admin_kubeconfig` is the only kubeconfig with which a command looks
    for the installed release.
    """

    environment: Mapping[str, str]
    stdin: TextIO
    stdout: TextIO
    stderr: TextIO
    default_config_paths: tuple[Path, ...] = DEFAULT_CONFIG_PATHS
    detects_local_etcd: bool = False
    admin_kubeconfig: Path | None = None
    error_hints: list[str] = field(default_factory=list)
    """Hints that a running command adds to any error that ends it, including a forced exit after a signal."""

    def find_default_config(self) -> Path | None:
        """Return the first default configuration file that exists.

        Raises ConfigError if any local user could have created it, as in /tmp. The configuration selects the store,
        the recipients and the programs to run.
        """
        path = next((path for path in self.default_config_paths if path.is_file()), None)
        if path and path.parent.stat().st_mode & stat.S_IWOTH and path.lstat().st_uid not in (0, os.geteuid()):
            raise ConfigError(
                "the configuration file belongs to another user, and is in a directory that every user can write to",
                subject=str(path.absolute()),
                next_step="Run the command in another directory. If you trust the file, specify it with --config FILE.",
            )
        return path

    @classmethod
    def current(cls) -> Process:
        """Return the current process's environment and streams, redirecting closed streams to /dev/null."""
        # A file or socket could otherwise reuse a closed descriptor and receive a library's stray output.
        for number in range(3):
            try:
                os.fstat(number)
            except OSError:
                os.open(os.devnull, os.O_RDWR)  # This takes the lowest free descriptor, which is `number`.
        sys.stdin = sys.stdin or open(0, closefd=False)  # noqa: SIM115 - stays open until exit
        sys.stdout = sys.stdout or open(1, "w", closefd=False)  # noqa: SIM115 - stays open until exit
        sys.stderr = sys.stderr or open(2, "w", closefd=False)  # noqa: SIM115 - stays open until exit
        return cls(
            os.environ, sys.stdin, sys.stdout, sys.stderr, detects_local_etcd=True, admin_kubeconfig=ADMIN_KUBECONFIG
        )


def whoami() -> str:
    """Return `user@host`. The user is `unknown` if the UID has no name, which is common in containers."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):
        user = "unknown"
    return f"{user}@{socket.gethostname()}"


def home_directory(*, next_step: str) -> Path:
    try:
        return Path.home()
    except RuntimeError as error:
        raise ConfigError(
            "cannot determine the user's home directory", subject=whoami(), next_step=next_step
        ) from error


class StopHandler:
    """The process-wide handler for termination signals.

    If `can_force_exit` returns True when the first signal arrives, the handler starts a grace period. When that period
    expires, it passes a cancellation error to `report` and exits the process.
    """

    def __init__(self, *, report: Callable[[Cancelled], object], can_force_exit: Callable[[], bool]) -> None:
        self._report = report
        self._can_force_exit = can_force_exit
        self._report_lock = threading.Lock()
        self.signal_name = ""
        self.has_interrupted = False
        """Whether this handler has raised KeyboardInterrupt.

        The flag is needed because libraries such as pydantic may wrap the KeyboardInterrupt in another exception.
        """

    def __call__(self, number: int, _frame: object) -> None:
        self.has_interrupted = True
        self.record_signal(number)
        raise KeyboardInterrupt

    def record_signal(self, number: int) -> None:
        """Record the first termination signal, and schedule a forced exit if the current command allows one.

        It is safe to call this method from a signal handler.
        """
        if self.signal_name:
            return
        self.signal_name = signal.Signals(number).name
        if self._can_force_exit():
            timer = threading.Timer(STOP_GRACE_SECONDS, self._force_exit)
            timer.daemon = True
            timer.start()

    def acquire_report_lock(self) -> bool:
        """Try to acquire the lock for printing the final error. Return True on success.

        Only the first caller succeeds, so the error is printed only once.
        """
        return self._report_lock.acquire(blocking=False)

    def _force_exit(self) -> None:
        if self.acquire_report_lock():
            self._report(cancellation_error(self.signal_name))
            os._exit(Cancelled.exit_status)


def cancellation_error(signal_name: str) -> Cancelled:
    return Cancelled(f"the operation was canceled ({signal_name or signal.SIGINT.name})")


@contextmanager
def override_signal_handlers(handler: Callable[[int, Any], object]) -> Iterator[Mapping[signal.Signals, Any]]:
    """Temporarily install `handler` for the termination signals, and yield the previous handlers.

    Signals that are currently ignored are left unchanged, so that `nohup` keeps working.
    """
    previous = {
        number: installed for number in SIGNALS if (installed := signal.getsignal(number)) is not signal.SIG_IGN
    }
    try:
        for number in previous:
            signal.signal(number, handler)
        yield previous
    finally:
        for number, installed in previous.items():
            signal.signal(number, installed)


@contextmanager
def cancel_on_signals() -> Iterator[CancellationSwitch]:
    """Yield a `CancellationSwitch` that is triggered by the first termination signal.

    A second signal raises KeyboardInterrupt. If a signal has already been received, the switch is triggered
    immediately, in case a library suppressed that signal's KeyboardInterrupt. Must be called from the main thread.
    """
    installed = map(signal.getsignal, SIGNALS)
    outer = next((handler for handler in installed if isinstance(handler, StopHandler)), None)
    handler = _CancellationHandler(outer)
    with override_signal_handlers(handler):
        if outer is not None and outer.signal_name:
            handler.switch.cancel(outer.signal_name)
        yield handler.switch


class _CancellationHandler:
    """A signal handler that cancels the operation and notifies the process-wide handler."""

    def __init__(self, outer: StopHandler | None) -> None:
        # Deferred because `--help` and `version` must not load any adapters.
        from etcd_dr.adapters.context import CancellationSwitch

        self.switch = CancellationSwitch()
        self._outer = outer

    def __call__(self, number: int, _frame: object) -> None:
        if self.switch.is_cancelled:
            raise KeyboardInterrupt
        self.switch.cancel(signal.Signals(number).name)
        if self._outer is not None:
            self._outer.record_signal(number)


def read_user_input(stdin: TextIO) -> str:
    """Read a line of user input. Return an empty string at the end of input or after a termination signal.

    This function temporarily installs a signal handler that raises an exception, because Python resumes an interrupted
    read if the handler returns normally (PEP 475). If a signal already arrived while the prompt was being printed, the
    function returns without reading.
    """
    if threading.current_thread() is not threading.main_thread():
        return stdin.readline()
    try:
        with override_signal_handlers(signal.default_int_handler) as previous:
            if any(
                isinstance(handler, _CancellationHandler) and handler.switch.is_cancelled
                for handler in previous.values()
            ):
                return ""
            return stdin.readline()
    except KeyboardInterrupt:
        return ""


def wake_main_thread_on_signals() -> None:
    """Ensure that signals wake the main thread even if it is blocked. Call this once, from the main thread."""
    _MainThreadWaker().start()


class _MainThreadWaker:
    """A background thread that interrupts the main thread whenever a signal arrives.

    Python runs signal handlers only in the main thread. If the kernel delivers a signal to another thread, a main
    thread that is blocked on a lock or socket does not wake up. About one SIGTERM in four is missed this way while
    other threads spawn processes (CPython 3.11, Linux 6.18; see tests/real/test_signals.py).

    This thread is notified through `signal.set_wakeup_fd` and sends SIGURG to the main thread. SIGURG is ignored by
    default, and etcd-dr does not use it for anything else.
    """

    def __init__(self) -> None:
        self._main_thread_id = threading.main_thread().ident or 0
        self._is_awake = True
        self._read_fd, write_fd = os.pipe()
        os.set_blocking(write_fd, False)  # A signal handler must never block.
        signal.signal(_WAKE_SIGNAL, self._mark_awake)
        signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)  # A full pipe already guarantees a wake-up.

    def start(self) -> None:
        ForkSafeThread(target=self._run, name="signals", daemon=True).start()

    def _mark_awake(self, _number: int, _frame: object) -> None:
        self._is_awake = True

    def _run(self) -> None:
        while True:
            if set(os.read(self._read_fd, 4096)) - {_WAKE_SIGNAL}:
                self._wake()

    def _wake(self) -> None:
        """Signal the main thread until it has run its handlers.

        One signal is not enough, because it may arrive just before the thread enters a blocking call.
        """
        self._is_awake = False
        pause = _FIRST_WAKE_RETRY_SECONDS
        while not self._is_awake:
            signal.pthread_kill(self._main_thread_id, _WAKE_SIGNAL)
            time.sleep(pause)
            pause = _WAKE_RETRY_SECONDS
