"""What a command is given and how it is stopped: configuration, password, log, the last question, and signals."""

from __future__ import annotations

import io
import json
import os
import pwd
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine, Stream
from builders.environment import FakeEnvironment
from etcd_dr.cli import program
from etcd_dr.cli.health import SnapshotFactsReader
from etcd_dr.cli.invocation import Invocation, confirm
from etcd_dr.cli.process import Process, StopHandler, cancel_on_signals, read_user_input, whoami
from etcd_dr.cli.program import ProgramCall, execute
from etcd_dr.cli.recovery.session_setup import default_state_dir
from etcd_dr.commands import GlobalOptions
from etcd_dr.errors import Busy, Cancelled, ConfigError, StoreUnreachable, UsageError

CLUSTER = """
clusters: [{{name: {name}, store: here, etcd: {{endpoints: ["http://127.0.0.1:1"]}}}}]
stores: [{{name: here, directory: {{path: /var/backups}}}}]
{more}
"""


def write(path: Path, name: str, more: str = "") -> Path:
    path.write_text(CLUSTER.format(name=name, more=more))
    return path


def run(places: tuple[Path, ...] = (), environment: dict[str, str] | None = None, **options: object) -> Invocation:
    process = Process(environment or {}, Stream(), Stream(), Stream(), places)
    return Invocation(GlobalOptions(**options), process)


def test_named_file_counts_before_the_usual_places(tmp_path: Path) -> None:
    """Flag, then variable, then ./etcd-dr.yaml, then /etc."""
    usual = (tmp_path / "missing.yaml", write(tmp_path / "etc.yaml", "from-etc"))
    flag, variable = write(tmp_path / "a.yaml", "from-flag"), write(tmp_path / "b.yaml", "from-variable")
    environment = {"ETCD_DR_CONFIG": str(variable)}

    assert run(usual, environment, config=flag).target().name == "from-flag"
    assert run(usual, environment).target().name == "from-variable"
    assert run(usual).target().name == "from-etc"
    assert run(usual, {"ETCD_DR_CONFIG": f"{variable}\r"}).target().name == "from-variable"
    assert run().config() is None
    assert not run(environment={"ETCD_DR_ENCRYPTION__ENABLED": "false"}).config().encryption.enabled
    with pytest.raises(ConfigError, match="No such file"):  # another file would be another cluster
        run(usual, config=tmp_path / "typo.yaml").config()


def test_password_of_the_environment_reaches_etcd_as_a_file_in_memory() -> None:
    """Adapters read secrets from files; this one has no name on any disk."""
    etcd = run(environment={"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_USER": "root:hunter2"}).target().require_etcd()

    assert etcd.password_file.read_text() == etcd.password_file.read_text() == "hunter2", (
        "it can be read for every connection"
    )
    assert str(etcd.password_file).startswith("/proc/self/fd/")


def test_commands_log_warnings_as_text_unless_told_otherwise(tmp_path: Path) -> None:
    """A person at a terminal is not a log collector; a file that says json is obeyed."""
    told = run()
    told.context().events.emit("a", level="info")
    told.context().events.emit("b", level="warning")
    as_json = run((write(tmp_path / "c.yaml", "c", "log: {format: json, level: info}"),))
    as_json.context().events.emit("c", level="info")

    assert told.stderr.getvalue().endswith("Z warning b\n")
    assert json.loads(as_json.stderr.getvalue())["event"] == "c"


def test_service_logs_json_at_info_and_waits_for_a_store_that_is_starting() -> None:
    """A person who looks hears soon that nothing is there."""
    told = run()
    service = told.service_context(told.context().cancellation)

    service.events.emit("a", level="info")

    assert json.loads(told.stderr.getvalue())["event"] == "a"
    assert (told.context().fail_fast, service.fail_fast) == (True, False)


@pytest.mark.parametrize(("options", "is_logged"), [({}, False), ({"log_level": "info"}, True)])
def test_command_that_prints_its_own_report_logs_events_only_on_request(options, is_logged) -> None:
    invocation = run(**options)

    invocation.context(with_events=False).events.emit("member.down", level="warning")

    assert bool(invocation.stderr.getvalue()) is is_logged


def test_store_that_failed_just_now_is_not_asked_again_for_the_same_round() -> None:
    """Its timeouts are what a person waits for before the members are judged; the next round asks afresh."""
    world = FakeEnvironment()
    stored = SnapshotFactsReader(run(endpoints="http://127.0.0.1:1", store="/backups").target(), world.archive)
    stored.pending_error = StoreUnreachable("no answer")

    assert (stored.read().failure.code, len(world.store.calls)) == ("store.unreachable", 0)
    assert stored.read().failure is None


def confirmed(typed: str | None, *, yes: bool = False) -> str:
    """Return what was said until the confirmation was given. None: there is no terminal."""
    said, stdin = Stream(), Stream(typed or "", is_terminal=typed is not None)
    confirm(
        Invocation(GlobalOptions(), Process({}, stdin, Stream(), said, ())), "2 are removed", cluster="prod", yes=yes
    )
    return said.getvalue()


def test_name_of_the_cluster_confirms_and_yes_asks_nothing() -> None:
    assert confirmed("prod\n") == "2 are removed.\nType the cluster name (prod) to continue: "
    assert confirmed("yes\nprod\n").endswith("Type prod to continue, or q to quit: ")
    assert confirmed("no\n", yes=True) == ""


@pytest.mark.parametrize("typed", ["y\n", "yes\n", "prod2\n", "\n", "q\nprod\n", "no\nprod\n", ""])
def test_anything_else_changes_nothing(typed: str) -> None:
    """A habit of typing y is no confirmation, and who says no is asked no more."""
    with pytest.raises(Cancelled, match="nothing was changed"):
        confirmed(typed)


def test_script_that_forgot_yes_ends_at_once() -> None:
    with pytest.raises(UsageError) as raised:
        confirmed(None)

    assert "--yes" in raised.value.next_step


def test_user_without_a_home_is_asked_for_places(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a container or under a service manager: a mistake of the call, and no bug in the middle of a disaster."""
    for name in ("HOME", "USER", "LOGNAME", "LNAME", "USERNAME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", lambda number: {}[number])

    with pytest.raises(ConfigError) as raised:
        default_state_dir({})
    asked = CommandLine(tmp_path)("request", "snapshot", "--cluster", "prod")

    assert "--state-dir" in raised.value.next_step
    assert default_state_dir({"XDG_STATE_HOME": "/var/lib"}) == Path("/var/lib/etcd-dr")
    assert (asked.status, "--kubeconfig FILE" in asked.err) == (78, True)
    assert whoami().startswith("unknown@")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_first_signal_asks_and_second_insists(number: signal.Signals) -> None:
    """Work gets the time to abort cleanly, and a person who cannot wait is obeyed."""
    before = signal.getsignal(number)

    with cancel_on_signals() as switch:
        signal.raise_signal(number)
        assert (switch.is_cancelled, switch.reason) == (True, number.name)
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(number)

    assert signal.getsignal(number) == before


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_while_a_question_is_written_is_an_answer(number: signal.Signals) -> None:
    """Nothing is read any more, although there would be something to read: the person has left."""
    reading, writing = os.pipe()
    with cancel_on_signals(), os.fdopen(reading) as stdin, os.fdopen(writing, "w") as keyboard:
        keyboard.write("yes\n")
        keyboard.flush()
        signal.raise_signal(number)

        assert read_user_input(stdin) == ""


def test_signal_that_was_lost_before_throws_the_switch() -> None:
    """A KeyboardInterrupt that comes while a library compiles a pattern is only printed, and stops nothing."""
    stop_handler = StopHandler(report=lambda _: None, can_force_exit=lambda: False)
    before = signal.signal(signal.SIGTERM, stop_handler)
    try:
        with suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGTERM)

        with cancel_on_signals() as switch:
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
    monkeypatch.setattr(program, "parse", moment)

    assert program.run(["version"], process) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: the operation was canceled (SIGINT)\n")


def test_signal_that_a_library_turns_into_an_error_stops(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """pydantic tells an interrupt while it builds a validator as a mistake in the model, and keeps no trace of it."""
    stop_handler = StopHandler(report=lambda _: None, can_force_exit=lambda: False)

    def build(*_: Any, **__: Any) -> None:
        with suppress(KeyboardInterrupt):
            stop_handler(signal.SIGTERM, None)
        raise LookupError("Error building validator")

    monkeypatch.setattr(program, "parse", build)

    assert execute(ProgramCall(process, ["version"]), stop_handler) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: the operation was canceled (SIGTERM)\n")


def test_error_that_is_its_own_cause_is_told(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """An error that is raised again while it is handled closes a ring."""

    def fail(*_: Any, **__: Any) -> None:
        outer, inner = Busy("somebody else is at it"), LookupError("gone")
        outer.__cause__, inner.__context__ = inner, outer
        raise outer

    monkeypatch.setattr(program, "parse", fail)

    assert program.run(["version"], process) == Busy.exit_status
    assert process.stderr.getvalue().startswith("error: somebody else is at it\n")
