"""Runs etcd-dr commands in the test process, with isolated environment variables, streams and configuration.

Example:
    cli = CommandLine(tmp_path)
    result = cli("snapshot", "list", "--store", cli.store)
    assert result.status == 0
"""

from __future__ import annotations

import io
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click

from builders.advice import assert_advice_works
from etcd_dr.cli.command import ProgramCall
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.process import Process
from etcd_dr.cli.program import execute, parse_and_run


class FakeStream(io.StringIO):
    """An in-memory text stream that can simulate a terminal."""

    def __init__(self, text: str = "", *, is_terminal: bool = False) -> None:
        super().__init__(text)
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        return self._is_terminal


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status, standard output and standard error of a command."""

    status: int
    out: str
    err: str

    @property
    def document(self) -> dict[str, Any]:
        """Standard output, parsed as JSON."""
        document: dict[str, Any] = json.loads(self.out)
        return document

    @property
    def error(self) -> dict[str, Any]:
        """The JSON error on standard error, which must contain exactly one."""
        [line] = [line for line in self.err.splitlines() if line.startswith('{"error"')]
        error: dict[str, Any] = json.loads(line)["error"]
        return error


@dataclass
class CommandLine:
    """Runs commands. `directory` contains the store and the optional configuration file, etcd-dr.yaml."""

    directory: Path
    environment: dict[str, str] = field(default_factory=dict)
    admin_kubeconfig: Path | None = None
    """The kubeconfig of the control-plane node on which the commands run."""

    def __post_init__(self) -> None:
        (self.directory / "store").mkdir(exist_ok=True)

    @property
    def store(self) -> str:
        """The path of a directory store that is initially empty."""
        return str(self.directory / "store")

    def __call__(
        self,
        *arguments: object,
        stdin: str | None = None,
        environment: Mapping[str, str] | None = None,
        stderr_is_terminal: bool = False,
    ) -> CommandResult:
        """Run a command, and check the advice that it prints.

        If `stdin` is set, standard input is a terminal at which the user types that text.
        """
        out = FakeStream()
        err = FakeStream(is_terminal=stderr_is_terminal)
        process = Process(
            environment={**self.environment, **(environment or {})},
            stdin=FakeStream(stdin or "", is_terminal=stdin is not None),
            stdout=out,
            stderr=err,
            default_config_paths=(self.directory / "etcd-dr.yaml",),
            admin_kubeconfig=self.admin_kubeconfig,
        )
        call = ProgramCall(process, [str(argument) for argument in arguments])
        status = execute(call)
        assert_advice_works(call, out.getvalue(), err.getvalue())
        return CommandResult(status, out.getvalue(), err.getvalue())


@dataclass(frozen=True, slots=True)
class ParsedCommandLine:
    name: str
    values: Mapping[str, Any]
    """The values of the command's own parameters, by name."""
    global_options: GlobalOptions


def parse_command_line(*args: str) -> ParsedCommandLine:
    """Parse the arguments as the program does, but do not run the command. Usage errors are raised."""
    call = ProgramCall(Process({}, FakeStream(), FakeStream(), FakeStream(), ()), args)
    with patch.object(click.Context, "invoke"):
        parse_and_run(call)
    return ParsedCommandLine(call.command.name, call.context.params, call.options)
