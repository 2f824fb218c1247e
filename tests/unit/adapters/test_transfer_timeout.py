"""A transfer times out only if it makes no progress."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

from etcd_dr.adapters import programs
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.programs import ProgramTimeout, run_program

_DEADLINE = 0.01


def test_steady_transfer_outlasts_its_deadline(monkeypatch):
    """Only the feed advances the clock, so the speed of the machine does not matter."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(programs, "time", SimpleNamespace(monotonic=lambda: clock.now))

    def feed(write):
        for _ in range(20):
            clock.now += _DEADLINE / 4
            write(b"x")
            time.sleep(_DEADLINE)

    result = run_program(["cat"], cancellation=CancellationSwitch(), deadline=_DEADLINE, feed=feed, is_transfer=True)

    assert result.output == b"x" * 20


def test_stalled_transfer_times_out():
    def feed(write):
        write(bytes(1 << 22))

    with pytest.raises(ProgramTimeout):
        run_program(
            ["sleep", "600"], cancellation=CancellationSwitch(), deadline=_DEADLINE, feed=feed, is_transfer=True
        )
