"""Processes are known by what they run and ended by a handle; a program is over with all that it started."""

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
from fakes.until import until


@contextlib.contextmanager
def waiting(mark: Path, setup: str = ":") -> Iterator[tuple[subprocess.Popen[bytes], ProcessHandle]]:
    """Lend a process that waits for the end of its input, and the handle by which it was found."""
    command = ["sh", "-c", f"{setup}; echo ready; read -r _", str(mark)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        with find_process(lambda words: str(mark) in words) as found:
            yield process, found


@pytest.mark.parametrize(("setup", "seconds", "status"), [(":", 60, -15), ("trap '' TERM", 3, -9)])
def test_process_is_asked_to_end_and_killed_shortly_before_the_deadline(
    tmp_path: Path, setup: str, seconds: int, status: int
) -> None:
    with waiting(tmp_path, setup) as (process, found):
        assert found.pid == process.pid
        assert found.terminate(until=time.monotonic() + seconds)
        assert process.wait() == status


def test_neither_a_reused_number_nor_a_process_that_was_not_waited_for_counts(tmp_path: Path) -> None:
    with waiting(tmp_path) as (process, found):
        assert ProcessHandle.open(process.pid, lambda words: "somebody else" in words) is None
        process.kill()
        found.wait(60)

        assert not found.is_running
        assert find_process(lambda words: str(tmp_path) in words) is None


@pytest.mark.parametrize(
    ("command", "is_it"),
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
def test_etcd_is_known_by_its_data_directory(command: list[str], is_it: bool) -> None:
    """However the flag is written, and nothing else."""
    assert etcd_data_dir_matcher("/d")(command) is is_it


LEAVES_ONE_BEHIND = 'sleep 600 & echo $! > "$0.part"; mv "$0.part" "$0"'
"""It keeps standard output open for longer than a test may take."""


@pytest.fixture
def note(tmp_path: Path) -> Path:
    """Where the number of what was left behind is written."""
    return tmp_path / "pid"


def is_gone(note: Path) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(int(note.read_text())).status() == psutil.STATUS_ZOMBIE
    return True


def test_deadline_holds_where_the_program_left_another_one_behind(note: Path) -> None:
    with pytest.raises(ProgramTimeout):
        run_program(["sh", "-c", LEAVES_ONE_BEHIND, str(note)], deadline=2, cancellation=CancellationSwitch())

    until(lambda: not note.exists() or is_gone(note))


def test_wish_to_stop_is_heard_where_the_program_left_another_one_behind(note: Path) -> None:
    switch = CancellationSwitch()

    with ThreadPoolExecutor() as pool, contextlib.suppress(Cancelled):  # the shell itself may not have ended by then
        pool.submit(lambda: (until(note.exists), switch.cancel("SIGTERM")))
        run_program(["sh", "-c", LEAVES_ONE_BEHIND, str(note)], cancellation=switch)

    until(lambda: is_gone(note))


def test_input_that_fails_ends_all_of_the_program(note: Path) -> None:
    """What is half fed must not be taken for the whole, by a program that was started either."""

    def fail(write: Write) -> None:
        write(b"half")
        until(note.exists)
        raise LookupError("no more")

    with pytest.raises(LookupError):
        run_program(["sh", "-c", f"{LEAVES_ONE_BEHIND}; cat", str(note)], cancellation=CancellationSwitch(), feed=fail)

    until(lambda: is_gone(note))
