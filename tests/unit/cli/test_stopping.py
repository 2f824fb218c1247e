"""Ctrl-C and SIGTERM are a wish to stop and no bug, also while the program is being loaded."""

from __future__ import annotations

import io
import os
import signal
from contextlib import suppress
from typing import Any

import pytest

from etcd_dr.cli import program
from etcd_dr.cli.process import Process, StopHandler, read_answer, stopped_by_signals
from etcd_dr.cli.program import Call, carry_out, run
from etcd_dr.errors import Busy, Cancelled


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_first_signal_asks_and_second_insists(number: signal.Signals) -> None:
    """Work gets the time to abort cleanly, and a person who cannot wait is obeyed."""
    before = signal.getsignal(number)

    with stopped_by_signals() as switch:
        signal.raise_signal(number)
        assert (switch.is_cancelled, switch.reason) == (True, number.name)
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(number)

    assert signal.getsignal(number) == before


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_while_a_question_is_written_is_an_answer(number: signal.Signals) -> None:
    """Nothing is read any more, although there would be something to read: the person has left."""
    reading, writing = os.pipe()
    with stopped_by_signals(), os.fdopen(reading) as stdin, os.fdopen(writing, "w") as keyboard:
        keyboard.write("yes\n")
        keyboard.flush()
        signal.raise_signal(number)

        assert read_answer(stdin) == ""


def test_signal_that_was_lost_before_throws_the_switch() -> None:
    """A KeyboardInterrupt that comes while a library compiles a pattern is only printed: the operator ran on for ever."""
    stop_handler = StopHandler(tell=lambda _: None, may_end_hard=lambda: False)
    before = signal.signal(signal.SIGTERM, stop_handler)
    try:
        with suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGTERM)

        with stopped_by_signals() as switch:
            reason = switch.reason
    finally:
        signal.signal(signal.SIGTERM, before)

    assert reason == "SIGTERM"


@pytest.fixture
def process() -> Process:
    return Process({}, io.StringIO(), io.StringIO(), io.StringIO())


def interrupt(*_: Any, **__: Any) -> None:
    raise KeyboardInterrupt


def interrupt_a_class(*_: Any, **__: Any) -> None:
    """Be interrupted where a class is made, which is half of what loading libraries is."""

    class Interrupting:
        __set_name__ = interrupt

    class _Made:
        attribute = Interrupting()


@pytest.mark.parametrize("moment", [interrupt, interrupt_a_class])
def test_signal_while_loading_stops(process: Process, monkeypatch: pytest.MonkeyPatch, moment: Any) -> None:
    """About one start in a hundred that was stopped at once said "this is a bug in etcd-dr"."""
    monkeypatch.setattr(program, "read_words", moment)

    assert run(["version"], process) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: stopped on request (SIGINT)\n")


def test_signal_that_a_library_turns_into_an_error_stops(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """pydantic tells an interrupt while it builds a validator as a mistake in the model, and keeps no trace of it."""
    stop_handler = StopHandler(tell=lambda _: None, may_end_hard=lambda: False)

    def build(*_: Any, **__: Any) -> None:
        with suppress(KeyboardInterrupt):
            stop_handler(signal.SIGTERM, None)
        raise LookupError("Error building validator")

    monkeypatch.setattr(program, "read_words", build)

    assert carry_out(Call(process, ["version"]), stop_handler) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: stopped on request (SIGTERM)\n")


def test_error_that_is_its_own_cause_is_told(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """An error that is raised again while it is handled closes a ring."""

    def fail(*_: Any, **__: Any) -> None:
        outer, inner = Busy("somebody else is at it"), LookupError("gone")
        outer.__cause__, inner.__context__ = inner, outer
        raise outer

    monkeypatch.setattr(program, "read_words", fail)

    assert run(["version"], process) == Busy.exit_status
    assert process.stderr.getvalue().startswith("error: somebody else is at it\n")
