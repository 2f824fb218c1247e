"""The real implementations of cancellation, logging, clocks, port allocation and Linux system calls."""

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
    """A callback that is registered after the cancellation still runs. An unregistered callback does not."""
    switch = CancellationSwitch()
    called = queue.SimpleQueue[str]()
    caller = threading.current_thread()
    assert switch.is_cancelled is False
    assert switch.reason == ""
    with switch.on_cancel(lambda: called.put("unregistered")):
        pass

    with switch.on_cancel(lambda: called.put("inline" if threading.current_thread() is caller else "background")):
        switch.cancel("SIGTERM")
        switch.cancel("SIGINT")
        assert called.get(timeout=60) == "background"
    with switch.on_cancel(lambda: called.put("late")):
        assert called.get(timeout=60) == "late"

    assert switch.is_cancelled is True
    assert switch.reason == "SIGTERM"
    assert called.empty() is True


def test_failing_or_hanging_callback_does_not_block_other_callbacks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Killing a process can fail, and a process survives SIGKILL while its disk hangs."""
    monkeypatch.setattr(threading, "excepthook", lambda _: None)  # suppress the traceback
    switch = CancellationSwitch()
    called = threading.Event()
    released = threading.Event()

    with switch.on_cancel(lambda: 1 / 0), switch.on_cancel(released.wait), switch.on_cancel(called.set):
        switch.cancel("SIGTERM")
        was_called = called.wait(60)
    released.set()

    assert was_called


def test_signal_handler_can_cancel_while_the_switch_is_locked() -> None:
    switch = CancellationSwitch()
    before = signal.signal(signal.SIGUSR1, lambda *_: switch.cancel("SIGUSR1"))

    try:
        with switch.on_cancel(lambda: None), switch._mutex:
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert switch.is_cancelled


def test_logs_one_json_line_for_each_event_at_or_above_the_level() -> None:
    """Logging must not raise for a value that is not JSON-serializable, or for a closed stream."""
    stream = io.StringIO()
    log = EventLog(stream, level="warning", format="json", clock=FakeClock())

    log.emit("a", level="debug")
    log.emit("b")
    log.emit("c", level="warning", cluster="prod", bytes=3, proven=None)
    log.emit("d", level="error", place=PurePosixPath("/srv"))

    first, second = map(json.loads, stream.getvalue().splitlines())
    common_fields = {"timestamp": "2026-08-20T03:00:00.000Z", "level": "warning", "event": "c"}
    assert first == common_fields | {"cluster": "prod", "bytes": 3, "proven": None}
    assert list(first)[:3] == list(common_fields)
    assert second["place"] == "PurePosixPath('/srv')"
    stream.close()
    log.emit("e", level="error")


def test_text_log_escapes_control_characters() -> None:
    stream = io.StringIO()

    EventLog(stream, level="debug", format="text", clock=FakeClock()).emit("a.b", reason="no\x1b[2J\nroute", empty="")

    assert stream.getvalue() == '2026-08-20T03:00:00.000Z info    a.b reason=no\\x1b[2J\\nroute empty=""\n'


def test_filtered_sink_drops_only_the_suppressed_events() -> None:
    """Commands suppress the warnings that their output already includes."""
    events = RecordingEvents()
    filtered = FilteredEventSink(events, suppressed_events=frozenset({"snapshot.warning"}))

    filtered.emit("snapshot.warning", level="warning", reason="x")
    filtered.emit("snapshot.not_discarded", level="warning", reason="y")

    assert [record.event for record in events.emitted] == ["snapshot.not_discarded"]


def test_system_clock_is_utc_and_monotonic() -> None:
    readings = [SystemClock().monotonic() for _ in range(100)]

    assert SystemClock().now().tzinfo == UTC
    assert readings == sorted(readings)


@pytest.mark.parametrize(
    ("step_seconds", "duration_seconds", "is_adopted"),
    [
        pytest.param(240, 5, False, id="brief step forward"),
        pytest.param(-240, 59, False, id="brief step backward"),
        pytest.param(240, 61, True, id="persistent step"),
        pytest.param(3600, 1, True, id="large step"),
        pytest.param(0.5, 1, True, id="small correction"),
    ],
)
def test_service_clock_ignores_brief_steps_of_the_system_clock(
    step_seconds: float, duration_seconds: float, is_adopted: bool
) -> None:
    """A briefly wrong clock would give records wrong timestamps, and suspend schedules until that time."""
    machine = FakeClock()
    steady = [0.0]
    clock = ServiceClock(machine, steady=lambda: steady[0])
    start = machine.now()

    machine.advance(step_seconds)
    initial_offset = clock.now() - start
    machine.advance(duration_seconds)
    steady[0] += duration_seconds
    final_offset = clock.now() - start

    assert final_offset == timedelta(seconds=duration_seconds + (step_seconds if is_adopted else 0))
    assert initial_offset in (timedelta(0), timedelta(seconds=step_seconds))


def test_tokens_are_unique_48_bit_lowercase_hex_strings() -> None:
    """Tokens make snapshot IDs unique."""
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


def test_freed_buffers_are_returned_to_the_operating_system() -> None:
    """This must work after a large block was freed, and for buffers that are allocated between live blocks."""
    result = subprocess.run([sys.executable, "-c", _FREE_AND_MEASURE], capture_output=True, text=True, check=True)

    assert int(result.stdout) < 5_000_000


_CREATE_CYCLES = """
import gc, weakref
from etcd_dr.adapters.context import collect_garbage_regularly

class Job:
    def __init__(self):
        self.cycle = self

gc.set_threshold(100_000)  # as the CLI does
collect_garbage_regularly()
alive = weakref.WeakSet()
for _ in range(10_000):
    alive.add(Job())
print(len(alive))
"""


def test_garbage_of_finished_jobs_does_not_accumulate() -> None:
    result = subprocess.run([sys.executable, "-c", _CREATE_CYCLES], capture_output=True, text=True, check=True)

    assert int(result.stdout) < 1000


def test_ports_are_reused_only_after_the_range_is_exhausted() -> None:
    """A stopped server must be able to restart on its port."""
    environment = {"ETCD_DR_TEST_PORTS": "20000-20399"}  # large enough even if other programs use some ports
    allocated = [free_ports(60, environ=environment) for _ in range(5)]
    reused = free_ports(200, environ=environment)

    assert len({port for ports in allocated for port in ports}) == 5 * 60
    assert len(set(reused)) == 200
    assert set(reused) <= set(range(20000, 20400))


def test_memfd_is_readable_and_not_inherited() -> None:
    """Like os.memfd_create."""
    file = linux._memfd_create("a key")
    try:
        os.write(file, b"secret")

        assert os.pread(file, 10, 0) == b"secret"
        assert not os.get_inheritable(file)
    finally:
        os.close(file)


def test_copy_file_range_continues_at_the_current_offsets(tmp_path: Path) -> None:
    """Like os.copy_file_range, it returns 0 at the end of the source."""
    (tmp_path / "old").write_bytes(b"0123456789")

    with (tmp_path / "old").open("rb") as source, (tmp_path / "new").open("wb") as target:
        assert [linux._copy_file_range(source.fileno(), target.fileno(), 7) for _ in range(3)] == [7, 3, 0]

    assert (tmp_path / "new").read_bytes() == b"0123456789"


def test_signals_a_process_through_a_pidfd() -> None:
    """Like os.pidfd_open and signal.pidfd_send_signal."""
    with subprocess.Popen(["sleep", "60"]) as child:
        handle = linux._pidfd_open(child.pid)
        linux._pidfd_send_signal(handle, signal.SIGTERM)

        assert select.select([handle], [], [], 10)[0] == [handle]
        os.close(handle)

    assert child.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        linux._pidfd_open(child.pid)
