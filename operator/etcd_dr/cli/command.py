"""The subclasses of click's `Command` and `Group` that all commands use.

They accept the global options after every command name, load subcommands on demand, and format the help.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from importlib import import_module
from typing import Any

import click
from click.shell_completion import CompletionItem

from etcd_dr import renamed
from etcd_dr.cli.aliases import expand_alias, raise_if_foreign_command
from etcd_dr.cli.command_table import COMMANDS, subcommands_of
from etcd_dr.cli.former_options import replace_former_options
from etcd_dr.cli.global_options import GLOBAL_PARAMETERS, GlobalOptions
from etcd_dr.cli.key_arguments import hide_key_arguments
from etcd_dr.cli.output import translate_write_errors
from etcd_dr.cli.parameters import Option
from etcd_dr.cli.process import Process

NAGIOS_UNKNOWN = 3
"""The `failure_status` of the commands that monitoring systems run."""


class _HelpFormatter(click.HelpFormatter):
    """A help formatter that keeps flags and paths intact by never wrapping at a hyphen."""

    _NO_BREAK = "\N{NON-BREAKING HYPHEN}"

    def write_text(self, text: str) -> None:
        super().write_text(text.replace("-", self._NO_BREAK))

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        super().write_dl([(term, text.replace("-", self._NO_BREAK)) for term, text in rows], col_max, col_spacing)

    def getvalue(self) -> str:
        return super().getvalue().replace(self._NO_BREAK, "-")


class _HelpContext(click.Context):
    formatter_class = _HelpFormatter


class Command(click.Command):
    """A command whose name includes its group, such as `snapshot save`.

    The docstring of the command's function is the help text. It consists of a one-line summary, a description, the exit
    statuses and one to three examples. A test parses every example.

    - `when_stopped` is the hint to print if a signal stops the command. If it is not set, the command is given
      unlimited time to clean up after a signal. See `cli.process`.
    - `failure_status`, if set, overrides the exit status of every error.
    """

    context_class = _HelpContext
    name: str

    def __init__(self, name: str, *, when_stopped: str = "", failure_status: int | None = None, **attrs: Any) -> None:
        super().__init__(name, **attrs)
        self.help, _, examples = inspect.cleandoc(self.help or "").partition("\n\nExamples:\n")
        self.examples = [line.strip() for line in examples.splitlines()]
        self.when_stopped = when_stopped
        self.failure_status = failure_status

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*GLOBAL_PARAMETERS, *super().get_params(ctx)]

    def get_help_option_names(self, ctx: click.Context) -> list[str]:
        # click caches the help option for each command, so its names must not depend on the context.
        return ["-h", "--help"]

    def find_option(self, flag: str) -> click.Parameter | None:
        params = (*self.params, *GLOBAL_PARAMETERS)
        return next((param for param in params if flag in (*param.opts, *param.secondary_opts)), None)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if call := ctx.find_object(ProgramCall):
            call.context = ctx
            args = replace_former_options(self, ctx, args, call.option_spellings)
        with translate_write_errors(sys.stdout):  # click prints the help while it parses the arguments.
            return super().parse_args(ctx, args)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        self.format_commands(ctx, formatter)
        self.format_examples(ctx, formatter)
        self.format_arguments(ctx, formatter)
        self.format_options(ctx, formatter)
        formatter.write_paragraph()
        if isinstance(self, click.Group):
            formatter.write_text(f"Run '{ctx.command_path} COMMAND --help' for the options of a command.")
        formatter.write_text(f"Run '{ctx.find_root().info_name} options' for global options, such as --store.")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the subcommands in the help text. The default implementation does nothing."""

    def format_examples(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples section of the help. Commands are not wrapped, so that users can paste them."""
        if not self.examples:
            return
        with formatter.section("Examples"):
            for line in self.examples:
                if line.startswith("#"):
                    formatter.write(
                        click.wrap_text(line, formatter.width, initial_indent="  ", subsequent_indent="  # ")
                    )
                elif line:
                    formatter.write(f"  {ctx.find_root().info_name}{line.removeprefix('etcd-dr')}")
                formatter.write("\n")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the command's own options. `etcd-dr options` lists the global options."""
        if ctx.parent is not None:
            write_options(self.params, ctx, formatter)


def write_options(params: Sequence[click.Parameter], ctx: click.Context, formatter: click.HelpFormatter) -> None:
    """List the options by section, followed by --help."""
    sections: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for param in params:
        if isinstance(param, click.Option):
            sections[param.section if isinstance(param, Option) else "Options"] += _help_rows(param, ctx)
    if help_option := ctx.command.get_help_option(ctx):
        sections[next(reversed(sections), "Options")] += _help_rows(help_option, ctx)
    for heading, rows in sections.items():
        with formatter.section(heading):
            formatter.write_dl(rows)


def _help_rows(option: click.Option, ctx: click.Context) -> list[tuple[str, str]]:
    record = option.get_help_record(ctx)
    if record is None:
        return []
    flags, text = record
    return [
        (flags, re.sub(r"default: \((.*)\)", r"default: \1", text))
    ]  # click puts a described default in parentheses.


class Group(Command, click.Group):
    """A group whose subcommands are listed in `command_table`, and are imported only if they are used.

    `sections` maps each help heading to its command names, in display order.
    """

    def __init__(self, name: str, *, sections: Mapping[str, Sequence[str]] | None = None, **attrs: Any) -> None:
        super().__init__(name, no_args_is_help=False, **attrs)
        self.subcommands = subcommands_of(name)
        self.sections = sections or {"Commands": list(self.subcommands)}

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for names in self.sections.values() for name in names]

    def get_command(self, ctx: click.Context, cmd_name: str) -> Command | None:
        return load_command(f"{self.name} {cmd_name}".lstrip()) if cmd_name in self.subcommands else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        args = expand_alias(args, group=self.name)
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand:
            raise_if_foreign_command(args, group=self.name)
            raise self._no_such_command(args[0], ctx) from None

    def _no_such_command(self, word: str, ctx: click.Context) -> click.NoSuchCommand:
        """Return an error that suggests similar commands. A match with a former name suggests the current name."""
        prefix = f"{self.name} ".lstrip()
        names = {name: name for name in self.subcommands}
        for former, current in renamed.COMMANDS.items():
            if former.rpartition(" ")[0] == self.name:
                names[former.removeprefix(prefix)] = current.removeprefix(prefix)
        message = f"No such command {word!r}."
        suggestions = " or ".join(repr(names[name]) for name in get_close_matches(word, names))
        if suggestions:
            message += f" Did you mean {suggestions}?"
        return click.NoSuchCommand(word, message, ctx=ctx)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        commands = [CompletionItem(name, help=self.subcommands[name].summary) for name in names]
        return [*commands, *click.Command.shell_complete(self, ctx, incomplete)]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.subcommands))
        for heading, names in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self.subcommands[name].summary) for name in names])


def load_command(name: str) -> Command:
    module, _, function = COMMANDS[name].location.partition(":")
    command: Command = getattr(import_module(f"{__package__}.{module}"), function)
    return command


@dataclass(slots=True)
class ProgramCall:
    """One execution of the program, which is the object of click's context."""

    process: Process
    arguments: Sequence[str]
    name: str = "etcd-dr"
    """The program name that the help shows."""
    options: GlobalOptions = field(default_factory=GlobalOptions)
    """The global options that have been parsed so far."""
    context: click.Context | None = None
    """The innermost context that parsing has reached, so that an error is reported for the right command."""
    option_spellings: dict[str, str] = field(default_factory=dict)
    """The name under which each option was first given, keyed by the option's current name."""

    def __post_init__(self) -> None:
        self.arguments = hide_key_arguments(self.arguments)

    @property
    def command(self) -> Command | None:
        """The selected command, or None if parsing has not got further than a group."""
        command = self.context.command if self.context is not None else None
        if isinstance(command, Command) and command.name and COMMANDS[command.name].is_runnable:
            return command
        return None
