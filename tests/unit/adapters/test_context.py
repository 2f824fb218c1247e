"""What workflows are given on a real machine: the switch that stops them, the log, clocks, ports and calls of Linux."""

from __future__ import annotations

import io
import json
import os
import queue
import re
import select
import signal
import subprocess
import sys
import threading
from datetime import UTC, timedelta
from pathlib import Path, PurePosixPath

import pytest

from etcd_dr import linux
from etcd_dr.adapters.context import (
    CancellationSwitch,
    EventLog,
    FilteredEventSink,
    ServiceClock,
    SystemClock,
    SystemTokens,
)
from etcd_dr.adapters.programs import free_ports
from fakes.clock import FakeClock
from fakes.events import RecordingEvents


def test_switch_keeps_the_first_reason_and_calls_back_from_another_thread() -> None:
    """Also work that begins too late; and none that has ended, such as a stream."""
    switch, called = CancellationSwitch(), queue.SimpleQueue[str]()
    assert (switch.is_cancelled, switch.reason) == (False, "")
    with switch.on_cancel(lambda: called.put("taken back")):
        pass

    with switch.on_cancel(lambda: called.put(threading.current_thread().name)):
        switch.cancel("SIGTERM")
        switch.cancel("SIGINT")
        assert called.get(timeout=60) == "cancel"
    with switch.on_cancel(lambda: called.put("late")):
        assert called.get(timeout=60) == "late"

    assert (switch.is_cancelled, switch.reason, called.empty()) == (True, "SIGTERM", True)


def test_callback_that_fails_or_hangs_keeps_the_wish_from_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process may refuse to be ended, or survive SIGKILL for as long as its disk hangs."""
    monkeypatch.setattr(threading, "excepthook", lambda _: None)  # it is told on standard error
    switch, called, ended = CancellationSwitch(), threading.Event(), threading.Event()

    with switch.on_cancel(lambda: 1 / 0), switch.on_cancel(ended.wait), switch.on_cancel(called.set):
        switch.cancel("SIGTERM")
        was_called = called.wait(60)
    ended.set()

    assert was_called


def test_signal_handler_may_throw_it_anywhere() -> None:
    """Also while the interrupted code is inside the switch itself."""
    switch = CancellationSwitch()
    before = signal.signal(signal.SIGUSR1, lambda *_: switch.cancel("SIGUSR1"))

    try:
        with switch.on_cancel(lambda: None), switch._mutex:
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert switch.is_cancelled


def test_log_has_one_json_line_for_each_event_from_its_level_on() -> None:
    """Neither a value that JSON does not know nor a stream that is gone stops any work."""
    stream = io.StringIO()
    log = EventLog(stream, level="warning", format="json", clock=FakeClock())

    log.emit("a", level="debug")
    log.emit("b")
    log.emit("c", level="warning", cluster="prod", bytes=3, proven=None)
    log.emit("d", level="error", place=PurePosixPath("/srv"))

    first, second = map(json.loads, stream.getvalue().splitlines())
    head = {"timestamp": "2026-08-20T03:00:00.000Z", "level": "warning", "event": "c"}
    assert (first, list(first)[:3]) == (head | {"cluster": "prod", "bytes": 3, "proven": None}, list(head))
    assert second["place"] == "PurePosixPath('/srv')"
    stream.close()
    log.emit("e", level="error")


def test_text_is_one_line_whatever_a_value_holds() -> None:
    stream = io.StringIO()

    EventLog(stream, level="debug", format="text", clock=FakeClock()).emit("a.b", reason="no\x1b[2J\nroute", empty="")

    assert stream.getvalue() == '2026-08-20T03:00:00.000Z info    a.b reason=no\\x1b[2J\\nroute empty=""\n'


def test_what_an_answer_says_is_not_logged_as_well() -> None:
    """Nobody reads a warning twice; what the answer does not say is still told."""
    events = RecordingEvents()
    beside = FilteredEventSink(events, suppressed_events=frozenset({"snapshot.warning"}))

    beside.emit("snapshot.warning", level="warning", reason="x")
    beside.emit("snapshot.not_discarded", level="warning", reason="y")

    assert [told.event for told in events.told] == ["snapshot.not_discarded"]


def test_system_clock_is_utc_and_never_goes_back() -> None:
    readings = [SystemClock().monotonic() for _ in range(100)]

    assert (SystemClock().now().tzinfo, readings) == (UTC, sorted(readings))


STEPS = [(240, 5, False), (-240, 59, False), (240, 61, True), (3600, 1, True), (0.5, 1, True)]


@pytest.mark.parametrize(("off", "lasts", "shows"), STEPS)
def test_clock_of_a_service_shows_a_step_that_lasts_or_is_large(off: float, lasts: float, shows: bool) -> None:
    """What is wrong for seconds would misdate what is recorded, and let schedules stand still until that time comes."""
    machine, steady = FakeClock(), [0.0]
    clock = ServiceClock(machine, steady=lambda: steady[0])
    true = machine.now()

    machine.advance(off)
    at_once = clock.now() - true
    machine.advance(lasts)
    steady[0] += lasts
    then = clock.now() - true

    assert then == timedelta(seconds=lasts + (off if shows else 0))
    assert at_once in (timedelta(0), timedelta(seconds=off))


def test_tokens_are_48_bits_in_lowercase_hex_and_differ() -> None:
    """They make snapshot ids unique."""
    tokens = {SystemTokens().token() for _ in range(1000)}

    assert len(tokens) == 1000
    assert all(re.fullmatch(r"[0-9a-f]{12}", token) for token in tokens)


_FREE_AND_MEASURE = """
import re, sys
from pathlib import Path
from etcd_dr.adapters.context import configure_allocator

def private_bytes():
    return int(re.search(r"RssAnon:\\s+(\\d+)", Path("/proc/self/status").read_text())[1]) * 1024

configure_allocator()
configure_allocator()  # every entry into the pipeline calls it
del (large := [bytearray(8 << 20)])[:]
before = private_bytes()
pinned, parts = [], []
for _ in range(10):
    parts.append(bytearray(b"x") * (3 << 20))
    pinned.append(bytearray(100_000))
del parts
print(private_bytes() - before)
"""


def test_freed_parts_leave_no_private_memory() -> None:
    """Also after a large block was freed. Of ten parts between blocks that stay, only the blocks remain."""
    done = subprocess.run([sys.executable, "-c", _FREE_AND_MEASURE], capture_output=True, text=True, check=True)

    assert int(done.stdout) < 5_000_000


def test_port_is_handed_out_again_only_when_all_were() -> None:
    """A server that is down finds its port as it left it."""
    share = {"ETCD_DR_TEST_PORTS": "20000-20399"}  # far more than some other program may have taken
    handed_out = [free_ports(60, environ=share) for _ in range(5)]
    again = free_ports(200, environ=share)

    assert len({port for ports in handed_out for port in ports}) == 5 * 60
    assert len(set(again)) == 200
    assert set(again) <= set(range(20000, 20400))


def test_file_in_memory_has_no_name_and_is_closed_for_children() -> None:
    """Like os.memfd_create."""
    file = linux._memfd_create("a key")
    try:
        os.write(file, b"secret")

        assert os.pread(file, 10, 0) == b"secret"
        assert not os.get_inheritable(file)
    finally:
        os.close(file)


def test_file_is_copied_from_where_both_stand(tmp_path: Path) -> None:
    """Like os.copy_file_range: 0 at the end of the source."""
    (tmp_path / "old").write_bytes(b"0123456789")

    with (tmp_path / "old").open("rb") as source, (tmp_path / "new").open("wb") as target:
        assert [linux._copy_file_range(source.fileno(), target.fileno(), 7) for _ in range(3)] == [7, 3, 0]

    assert (tmp_path / "new").read_bytes() == b"0123456789"


def test_process_is_signalled_by_its_handle() -> None:
    """Like os.pidfd_open and signal.pidfd_send_signal."""
    with subprocess.Popen(["sleep", "60"]) as child:
        handle = linux._pidfd_open(child.pid)
        linux._pidfd_send_signal(handle, signal.SIGTERM)

        assert select.select([handle], [], [], 10)[0] == [handle]
        os.close(handle)

    assert child.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        linux._pidfd_open(child.pid)
