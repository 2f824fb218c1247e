"""Waits and transfers use one transient line on a terminal, and an occasional line elsewhere."""

from __future__ import annotations

import io
import os
import termios
from concurrent.futures import ThreadPoolExecutor
from typing import TextIO

import pytest

from builders.terminal import FakeTerminal
from etcd_dr.adapters.context import EventLog
from etcd_dr.cli.activity_display import Activity, ActivityDisplay, display_for
from etcd_dr.cli.output import Screen
from etcd_dr.cli.progress import PhaseProgress, create_progress
from etcd_dr.cli.wait_notices import WaitNotices
from fakes.clock import FakeClock

MB = 1_000_000


@pytest.fixture(autouse=True)
def capable_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


def open_display(stream: TextIO, clock: FakeClock, *, columns: int = 120) -> ActivityDisplay:
    return ActivityDisplay(Screen(stream, columns=columns), monotonic=clock.monotonic)


@pytest.mark.parametrize(("label", "notice_seconds"), [("stop etcd", [10, 40]), ("", [])])
def test_wait_prints_an_occasional_line_to_a_pipe(clock: FakeClock, label: str, notice_seconds: list[int]) -> None:
    display = open_display(pipe := io.StringIO(), clock)

    with display.showing(Activity(lambda: label, clock.monotonic())):
        for _ in range(60):
            clock.advance(1)
            display.refresh()

    assert pipe.getvalue().splitlines() == [f"still waiting after {seconds} s: stop etcd" for seconds in notice_seconds]


def test_resumed_transfer_prints_an_occasional_line_to_a_pipe(clock: FakeClock) -> None:
    progress = PhaseProgress(open_display(pipe := io.StringIO(), clock), prints_summaries=False)

    progress.begin("uploading", total_bytes=1500 * MB)
    progress.advance(500 * MB)
    for _ in range(50):
        clock.advance(1)
        progress.advance(20 * MB)
    progress.finish()

    assert pipe.getvalue().splitlines() == [
        "uploading: 700 MB of 1.5 GB, 20 MB/s, 40 s left",
        "uploading: 1.3 GB of 1.5 GB, 20 MB/s, 10 s left",
    ]


def test_each_outermost_phase_prints_a_summary_to_a_pipe(clock: FakeClock) -> None:
    progress = PhaseProgress(open_display(pipe := io.StringIO(), clock))

    progress.begin("receiving", total_bytes=1300 * MB)
    progress.advance(1300 * MB)
    clock.advance(5)
    progress.finish()
    progress.begin("examining", total_bytes=None)
    progress.begin("nested", total_bytes=None)
    clock.advance(2)
    progress.finish()
    progress.finish()

    assert pipe.getvalue() == "receiving the snapshot: 1.3 GB in 5 s, 260 MB/s\nchecking the database: 2 s\n"


def test_wait_leaves_only_the_other_output_on_a_terminal(clock: FakeClock) -> None:
    display = open_display(terminal := FakeTerminal(), clock)

    with display.showing(Activity(lambda: "stop etcd", clock.monotonic())):
        Screen(terminal).line("warning")
        clock.advance(70)
        display.refresh()
        assert terminal.text == "warning\nstop etcd (1 min 10 s)"
        EventLog(terminal, level="info", format="text", clock=clock).emit("store.slow")
        display.refresh()

    assert "stop etcd" not in terminal.text
    assert terminal.text.endswith("store.slow\n")


def test_transient_line_is_escaped_and_does_not_wrap(clock: FakeClock) -> None:
    display = open_display(terminal := FakeTerminal(), clock, columns=40)

    with display.showing(Activity(lambda: "long\nname " * 20, 0, total_bytes=900 * MB, done_bytes=0)):
        [line] = terminal.text.splitlines()

    assert len(line) == 39
    assert line.endswith("of 900 MB")


def test_concurrent_transfers_are_counted_separately(clock: FakeClock) -> None:
    display = open_display(terminal := FakeTerminal(), clock)
    progress = PhaseProgress(display)

    with ThreadPoolExecutor(1) as other_thread:
        progress.begin("uploading to cp1", total_bytes=900 * MB)
        other_thread.submit(progress.begin, "uploading to cp2", total_bytes=900 * MB).result()
        other_thread.submit(progress.advance, 300 * MB).result()
        progress.advance(200 * MB)
        display.refresh()
        both = terminal.text
        progress.finish()
        remaining = terminal.text
        other_thread.submit(progress.finish).result()

    assert both == "uploading to cp1 (and 1 more): 200 MB of 900 MB"
    assert remaining == "uploading to cp2: 300 MB of 900 MB"
    assert terminal.text == ""


def test_transfer_and_prompt_take_the_place_of_a_wait() -> None:
    screen = Screen(terminal := FakeTerminal())
    notices = WaitNotices(screen, lambda: "check the backup")
    progress = create_progress(screen, is_quiet=False)

    with notices.running():
        progress.begin("fetching", total_bytes=MB)
        assert terminal.text.startswith("fetching: ")
        progress.finish()
        assert terminal.text.startswith("check the backup")
        notices.pause()
        screen.write("Continue? ")
        display_for(terminal).refresh()

    assert terminal.text == "Continue? "


def test_passphrase_prompt_of_another_program_is_not_overwritten(clock: FakeClock) -> None:
    controller, device = os.openpty()
    modes = termios.tcgetattr(device)
    modes[3] &= ~termios.ECHO
    termios.tcsetattr(device, termios.TCSANOW, modes)

    with os.fdopen(controller, "rb") as reader, os.fdopen(device, "w") as terminal:
        with open_display(terminal, clock).showing(Activity(lambda: "fetching", 0)):
            os.write(device, b"Passphrase:\n")

        assert reader.readline() == b"Passphrase:\r\n"
