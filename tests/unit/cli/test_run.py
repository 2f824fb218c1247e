"""Tests how a command runs: configuration lookup, passwords, logging, confirmation prompts and signals."""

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

from builders.command_line import CommandLine, FakeStream
from builders.environment import FakeEnvironment
from etcd_dr.cli import program
from etcd_dr.cli.command import ProgramCall
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation, confirm
from etcd_dr.cli.local_recoveries import default_state_dir
from etcd_dr.cli.process import Process, StopHandler, cancel_on_signals, read_user_input, whoami
from etcd_dr.cli.program import execute
from etcd_dr.cli.snapshot_facts import SnapshotFactsReader
from etcd_dr.errors import Busy, Cancelled, ConfigError, StoreUnreachable, UsageError

CONFIG_TEMPLATE = """
clusters: [{{name: {name}, store: here, etcd: {{endpoints: ["http://127.0.0.1:1"]}}}}]
stores: [{{name: here, directory: {{path: /var/backups}}}}]
{more}
"""


def write_config(path: Path, name: str, more: str = "") -> Path:
    path.write_text(CONFIG_TEMPLATE.format(name=name, more=more))
    return path


def make_invocation(
    default_paths: tuple[Path, ...] = (), environment: dict[str, str] | None = None, **options: object
) -> Invocation:
    process = Process(environment or {}, FakeStream(), FakeStream(), FakeStream(), default_paths)
    return Invocation(GlobalOptions(**options), process)


def test_config_flag_overrides_the_variable_and_the_default_paths(tmp_path: Path) -> None:
    default_paths = (tmp_path / "missing.yaml", write_config(tmp_path / "etc.yaml", "from-etc"))
    flag = write_config(tmp_path / "a.yaml", "from-flag")
    variable = write_config(tmp_path / "b.yaml", "from-variable")
    environment = {"ETCD_DR_CONFIG": str(variable)}

    assert make_invocation(default_paths, environment, config=flag).target().name == "from-flag"
    assert make_invocation(default_paths, environment).target().name == "from-variable"
    assert make_invocation(default_paths).target().name == "from-etc"
    assert make_invocation(default_paths, {"ETCD_DR_CONFIG": f"{variable}\r"}).target().name == "from-variable"
    assert make_invocation().config() is None
    assert not make_invocation(environment={"ETCD_DR_ENCRYPTION__ENABLED": "false"}).config().encryption.enabled
    with pytest.raises(ConfigError, match="No such file"):  # A fallback could select the wrong cluster.
        make_invocation(default_paths, config=tmp_path / "typo.yaml").config()


def test_password_from_the_environment_is_passed_in_an_in_memory_file() -> None:
    """Adapters read secrets from files, but the password must not be written to disk."""
    etcd = (
        make_invocation(environment={"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_USER": "root:hunter2"})
        .target()
        .require_etcd()
    )

    assert etcd.password_file.read_text() == "hunter2"
    assert etcd.password_file.read_text() == "hunter2", "each new connection reads the file again"
    assert str(etcd.password_file).startswith("/proc/self/fd/")


def test_commands_log_warnings_as_text_unless_configured_otherwise(tmp_path: Path) -> None:
    invocation = make_invocation()
    invocation.context().events.emit("a", level="info")
    invocation.context().events.emit("b", level="warning")
    as_json = make_invocation((write_config(tmp_path / "c.yaml", "c", "log: {format: json, level: info}"),))
    as_json.context().events.emit("c", level="info")

    assert invocation.stderr.getvalue().endswith("Z warning b\n")
    assert json.loads(as_json.stderr.getvalue())["event"] == "c"


def test_service_logs_json_at_info_and_waits_for_a_store_that_is_starting() -> None:
    """Interactive commands fail fast instead, because a user is waiting."""
    invocation = make_invocation()
    service = invocation.service_context(invocation.context().cancellation)

    service.events.emit("a", level="info")

    assert json.loads(invocation.stderr.getvalue())["event"] == "a"
    assert invocation.context().fail_fast
    assert not service.fail_fast


@pytest.mark.parametrize(("options", "is_logged"), [({}, False), ({"log_level": "info"}, True)])
def test_command_that_prints_its_own_report_logs_events_only_on_request(options, is_logged) -> None:
    invocation = make_invocation(**options)

    invocation.context(with_events=False).events.emit("member.down", level="warning")

    assert bool(invocation.stderr.getvalue()) is is_logged


def test_recent_store_error_is_reused_for_one_health_check(env: FakeEnvironment) -> None:
    """Waiting for the store to time out again would delay the check of the members."""
    reader = SnapshotFactsReader(
        make_invocation(endpoints="http://127.0.0.1:1", store="/backups").target(), env.archive
    )
    reader.pending_error = StoreUnreachable("no response")

    assert reader.read().failure.code == "store.unreachable"
    assert len(env.store.calls) == 0
    assert reader.read().failure is None


def run_confirmation(typed: str | None, *, yes: bool = False) -> str:
    """Enter `typed` at the confirmation prompt and return the output. None means that stdin is not a terminal."""
    stderr = FakeStream()
    stdin = FakeStream(typed or "", is_terminal=typed is not None)
    confirm(
        Invocation(GlobalOptions(), Process({}, stdin, FakeStream(), stderr, ())),
        "2 are removed",
        cluster="prod",
        yes=yes,
    )
    return stderr.getvalue()


def test_cluster_name_confirms_and_the_yes_flag_skips_the_prompt() -> None:
    assert run_confirmation("prod\n") == "2 are removed.\nType the cluster name (prod) to continue: "
    assert run_confirmation("yes\nprod\n").endswith("Type prod to continue, or q to quit: ")
    assert run_confirmation("no\n", yes=True) == ""


@pytest.mark.parametrize("typed", ["y\n", "yes\n", "prod2\n", "\n", "q\nprod\n", "no\nprod\n", ""])
def test_any_other_input_cancels(typed: str) -> None:
    """Users type "y" out of habit, so it does not confirm. After "no" or "q", the prompt is not repeated."""
    with pytest.raises(Cancelled, match="nothing was changed"):
        run_confirmation(typed)


def test_confirmation_without_a_terminal_requires_the_yes_flag() -> None:
    with pytest.raises(UsageError) as raised:
        run_confirmation(None)

    assert "--yes" in raised.value.next_step


def test_user_without_a_home_directory_must_specify_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This is common in containers and services. It must be a configuration error, not a crash."""
    for name in ("HOME", "USER", "LOGNAME", "LNAME", "USERNAME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", lambda number: {}[number])

    with pytest.raises(ConfigError) as raised:
        default_state_dir({})
    result = CommandLine(tmp_path)("request", "snapshot", "--cluster", "prod")

    assert "--state-dir" in raised.value.next_step
    assert default_state_dir({"XDG_STATE_HOME": "/var/lib"}) == Path("/var/lib/etcd-dr")
    assert result.status == 78
    assert "--kubeconfig FILE" in result.err
    assert whoami().startswith("unknown@")


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_first_signal_cancels_and_second_signal_interrupts(signal_number: signal.Signals) -> None:
    """The command gets time to stop cleanly, but the user can still force it to exit."""
    previous_handler = signal.getsignal(signal_number)

    with cancel_on_signals() as switch:
        signal.raise_signal(signal_number)
        assert switch.is_cancelled
        assert switch.reason == signal_number.name
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal_number)

    assert signal.getsignal(signal_number) == previous_handler


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_pending_input_is_ignored_after_a_signal(signal_number: signal.Signals) -> None:
    read_fd, write_fd = os.pipe()
    with cancel_on_signals(), os.fdopen(read_fd) as stdin, os.fdopen(write_fd, "w") as keyboard:
        keyboard.write("yes\n")
        keyboard.flush()
        signal.raise_signal(signal_number)

        assert read_user_input(stdin) == ""


def test_earlier_suppressed_signal_still_cancels() -> None:
    """If a KeyboardInterrupt occurs while a library compiles a pattern, it is only printed and does not propagate."""
    stop_handler = StopHandler(report=lambda _: None, can_force_exit=lambda: False)
    previous_handler = signal.signal(signal.SIGTERM, stop_handler)
    try:
        with suppress(KeyboardInterrupt):
            signal.raise_signal(signal.SIGTERM)

        with cancel_on_signals() as switch:
            reason = switch.reason
    finally:
        signal.signal(signal.SIGTERM, previous_handler)

    assert reason == "SIGTERM"


@pytest.fixture
def process() -> Process:
    return Process({}, io.StringIO(), io.StringIO(), io.StringIO())


def interrupt(*_: Any, **__: Any) -> None:
    raise KeyboardInterrupt


def interrupt_class_creation(*_: Any, **__: Any) -> None:
    """Raise KeyboardInterrupt during class creation, where imports spend much of their time."""

    class Interrupting:
        __set_name__ = interrupt

    class _Owner:
        attribute = Interrupting()


@pytest.mark.parametrize("interrupted_parse", [interrupt, interrupt_class_creation])
def test_signal_during_startup_is_reported_as_a_cancellation(
    process: Process, monkeypatch: pytest.MonkeyPatch, interrupted_parse: Any
) -> None:
    """Regression test: about 1% of the runs that were interrupted at startup reported a bug in etcd-dr."""
    monkeypatch.setattr(program, "_normalize_arguments", interrupted_parse)

    assert program.run(["version"], process) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: the operation was canceled (SIGINT)\n")


def test_signal_that_a_library_converts_to_an_error_is_a_cancellation(
    process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If pydantic is interrupted while it builds a validator, it raises a schema error without the cause."""
    stop_handler = StopHandler(report=lambda _: None, can_force_exit=lambda: False)

    def build(*_: Any, **__: Any) -> None:
        with suppress(KeyboardInterrupt):
            stop_handler(signal.SIGTERM, None)
        raise LookupError("Error building validator")

    monkeypatch.setattr(program, "_normalize_arguments", build)

    assert execute(ProgramCall(process, ["version"]), stop_handler) == Cancelled.exit_status
    assert process.stderr.getvalue().startswith("error: the operation was canceled (SIGTERM)\n")


def test_reports_an_error_with_a_cyclic_cause_chain(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """Raising an error again while it is being handled can create such a cycle."""

    def fail(*_: Any, **__: Any) -> None:
        outer = Busy("another operation is running")
        inner = LookupError("not found")
        outer.__cause__ = inner
        inner.__context__ = outer
        raise outer

    monkeypatch.setattr(program, "_normalize_arguments", fail)

    assert program.run(["version"], process) == Busy.exit_status
    assert process.stderr.getvalue().startswith("error: another operation is running\n")
