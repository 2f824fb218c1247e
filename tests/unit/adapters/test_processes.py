"""Finding and terminating processes, including the child processes that a program leaves running."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.processes import ProcessHandle, etcd_data_dir_matcher, find_process
from etcd_dr.adapters.programs import ProgramTimeout, Write, run_program
from etcd_dr.errors import Cancelled
from fakes.polling import eventually


@contextlib.contextmanager
def waiting_process(marker: Path, setup: str = ":") -> Iterator[tuple[subprocess.Popen[bytes], ProcessHandle]]:
    """Start a process that waits for input, with `marker` in its arguments. Yield the process and its handle."""
    command = ["sh", "-c", f"{setup}; echo ready; read -r _", str(marker)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        with find_process(lambda arguments: str(marker) in arguments) as handle:
            yield process, handle


@pytest.mark.parametrize(("setup", "seconds", "status"), [(":", 60, -15), ("trap '' TERM", 3, -9)])
def test_terminate_sends_sigterm_and_then_sigkill_before_the_deadline(
    tmp_path: Path, setup: str, seconds: int, status: int
) -> None:
    with waiting_process(tmp_path, setup) as (process, handle):
        assert handle.pid == process.pid
        assert handle.terminate(until=time.monotonic() + seconds)
        assert process.wait() == status


def test_ignores_reused_pids_and_zombie_processes(tmp_path: Path) -> None:
    with waiting_process(tmp_path) as (process, handle):
        assert ProcessHandle.open(process.pid, lambda arguments: "another program" in arguments) is None
        process.kill()
        handle.wait(60)

        assert not handle.is_running
        assert find_process(lambda arguments: str(tmp_path) in arguments) is None


@pytest.mark.parametrize(
    ("command", "matches"),
    [
        (["/usr/bin/etcd", "--data-dir=/d"], True),
        (["etcd", "--name", "a", "--data-dir", "/d"], True),
        (["etcd", "-data-dir", "/d"], True),
        (["etcd", "--data-dir=/d2"], False),
        (["etcd", "--data-dir"], False),
        (["vi", "--data-dir=/d"], False),
        (["etcdctl", "--data-dir=/d"], False),
    ],
)
def test_matches_etcd_by_its_data_directory_flag(command: list[str], matches: bool) -> None:
    assert etcd_data_dir_matcher("/d")(command) is matches


START_BACKGROUND_CHILD = 'sleep 600 & echo $! > "$0.part"; mv "$0.part" "$0"'
"""The child keeps standard output open for longer than the test timeout."""


@pytest.fixture
def pid_file(tmp_path: Path) -> Path:
    """The file to which the script writes the PID of its background child."""
    return tmp_path / "pid"


def has_exited(pid_file: Path) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(int(pid_file.read_text())).status() == psutil.STATUS_ZOMBIE
    return True


def test_timeout_kills_background_children(pid_file: Path) -> None:
    with pytest.raises(ProgramTimeout):
        run_program(["sh", "-c", START_BACKGROUND_CHILD, str(pid_file)], deadline=2, cancellation=CancellationSwitch())

    eventually(lambda: not pid_file.exists() or has_exited(pid_file))


def test_cancellation_kills_background_children(pid_file: Path) -> None:
    switch = CancellationSwitch()

    with ThreadPoolExecutor() as pool, contextlib.suppress(Cancelled):  # raised only if the shell is still running
        pool.submit(lambda: (eventually(pid_file.exists), switch.cancel("SIGTERM")))
        run_program(["sh", "-c", START_BACKGROUND_CHILD, str(pid_file)], cancellation=switch)

    eventually(lambda: has_exited(pid_file))


def test_failure_to_write_input_kills_background_children(pid_file: Path) -> None:
    """No process may mistake truncated input for complete input."""

    def fail(write: Write) -> None:
        write(b"half")
        eventually(pid_file.exists)
        raise LookupError("no more")

    with pytest.raises(LookupError):
        run_program(
            ["sh", "-c", f"{START_BACKGROUND_CHILD}; cat", str(pid_file)], cancellation=CancellationSwitch(), feed=fail
        )

    eventually(lambda: has_exited(pid_file))
