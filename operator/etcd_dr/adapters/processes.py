"""Finds running processes by their command line and sends signals to them."""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path, PurePath

from etcd_dr.linux import pidfd_open, pidfd_send_signal

CommandMatcher = Callable[[Sequence[str]], bool]
_CMDLINE_READ_BYTES = 1 << 16


def etcd_data_dir_matcher(data_dir: str | Path) -> CommandMatcher:
    return etcd_flag_matcher(f"data-dir={data_dir}")


def etcd_flag_matcher(setting: str) -> CommandMatcher:
    name, _, value = setting.partition("=")
    joined_forms = {f"--{setting}", f"-{setting}"}

    def matches(command: Sequence[str]) -> bool:
        if PurePath(command[0]).name != "etcd":
            return False
        if joined_forms.intersection(command):
            return True
        return any(
            flag in (f"--{name}", f"-{name}") and argument == value for flag, argument in itertools.pairwise(command)
        )

    return matches


def command_line(pid: int) -> tuple[str, ...]:
    try:
        descriptor = os.open(f"/proc/{pid}/cmdline", os.O_RDONLY | os.O_CLOEXEC)
        raw = b""
        try:  # os.read is three times as fast as a file object, and all processes are polled repeatedly
            while chunk := os.read(descriptor, _CMDLINE_READ_BYTES):
                raw += chunk
        finally:
            os.close(descriptor)
    except OSError:
        return ()
    return tuple(part.decode(errors="surrogateescape") for part in raw.split(b"\0")[:-1])


def find_process(matches: CommandMatcher) -> ProcessHandle | None:
    """Return a handle to the first process whose command line matches, or None if there is no match.

    The current process is excluded from the search. The caller must close the handle.
    """
    for pid, command in command_lines():
        if matches(command):
            process = ProcessHandle.open(pid, matches)
            if process is not None:
                return process
    return None


def command_lines() -> Iterator[tuple[int, tuple[str, ...]]]:
    own_pid = str(os.getpid())
    for name in os.listdir("/proc"):  # noqa: PTH208 - names only
        if name.isdigit() and name != own_pid and (command := command_line(int(name))):
            yield int(name), command


class ProcessHandle:
    """A handle for signaling and waiting for a process that may have been started by another program.

    Because PIDs are reused, the process is identified by its command line in /proc, never by a saved PID. Signals are
    sent through a pidfd (pidfd_open(2), Linux 5.3). The command line is checked again after the pidfd is opened, to
    ensure that the pidfd refers to the right process. A zombie process is considered to have exited.
    """

    def __init__(self, pid: int, handle: int) -> None:
        self.pid = pid
        self._pidfd = handle

    @classmethod
    def open(cls, pid: int, matches: CommandMatcher) -> ProcessHandle | None:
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
        if self._pidfd >= 0:
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(self._pidfd, number)

    def wait(self, seconds: float) -> bool:
        if self._pidfd < 0:
            return True
        poller = select.poll()
        poller.register(self._pidfd, select.POLLIN)
        return bool(poller.poll(max(0, int(seconds * 1000))))

    def terminate(self, *, until: float, check: Callable[[], object] = lambda: None) -> bool:
        """Stop the process with SIGTERM, and return whether it exited.

        If the process is still running shortly before the monotonic deadline `until`, it is sent SIGKILL.
        """
        self.send_signal(signal.SIGCONT)  # a suspended process cannot handle SIGTERM
        self.send_signal(signal.SIGTERM)
        kill_margin_seconds = min(2.0, max(0.0, until - time.monotonic()) / 2)
        while not self.wait(min(0.25, max(0.0, until - kill_margin_seconds - time.monotonic()))):
            check()
            if time.monotonic() >= until - kill_margin_seconds:
                self.send_signal(signal.SIGKILL)
                return self.wait(max(0.1, until - time.monotonic()))
        return True

    def close(self) -> None:
        """Close the handle without stopping the process. Safe to call more than once."""
        if self._pidfd >= 0:
            os.close(self._pidfd)
            self._pidfd = -1

    def __enter__(self) -> ProcessHandle:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()
