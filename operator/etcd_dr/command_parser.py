"""Extensions to click that build the command-line parser from the declarations in `etcd_dr.commands`.

- A subclass of `Options` declares the parameters of a command, and its docstring is the help text. The command's
  handler receives an instance with the parsed values.
- Every command and group accepts the global options, but only the top-level help lists them.
- Parsing is separate from execution. `Group.parse` returns the command and its options, and `cli.program` runs the
  command.
"""

from __future__ import annotations

import inspect
import shlex
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Self, TypeVar

import click

from etcd_dr.command_aliases import expand_alias, raise_if_foreign_command

OptionsT = TypeVar("OptionsT", bound="Options")

_CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": 100}
_GLOBAL_PREFIX = "global__"


class BoundedNumber(click.ParamType[float]):
    """A number with a lower bound. Unlike `click.FloatRange`, this type rejects `nan`."""

    name = "number"

    def __init__(self, number_type: type[float], *, minimum: int) -> None:
        self.number_type = number_type
        self.minimum = minimum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number = self.number_type(str(value).encode("ascii"))  # `int` and `float` accept non-ASCII digits.
        except ValueError:
            self.fail(f"{value!r} is not a valid {'integer' if self.number_type is int else 'number'}", param, ctx)
        if not number >= self.minimum:
            self.fail(f"must be at least {self.minimum}", param, ctx)
        return number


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


class Option(click.Option):
    def __init__(
        self,
        declarations: Sequence[str],
        *,
        section: str = "Options",
        env: str = "",
        fallback: str = "",
        alias: str = "",
        **attrs: Any,
    ) -> None:
        super().__init__([*declarations, alias] if alias else declarations, show_default=True, **attrs)
        self.alias = alias
        self.section = section
        self.env = env
        self.fallback = fallback

    def get_help_extra(self, ctx: click.Context) -> click.types.OptionHelpExtra:
        extra = super().get_help_extra(ctx)
        if self.env:
            extra["envvars"] = (self.env,)
        if self.fallback:
            extra["default"] = self.fallback
        return extra

    def help_rows(self, ctx: click.Context) -> list[tuple[str, str]]:
        record = self.get_help_record(ctx)
        if record is None:
            return []
        if not self.alias:
            return [record]
        term, text = record
        alias_row = (f"{self.alias} {self.metavar}", f"Alias for {self.opts[0]}.")
        return [(term.replace(f", {self.alias}", ""), text), alias_row]


@dataclass(frozen=True, slots=True)
class ParameterDeclaration:
    """The declaration of an option, or of a positional argument if `flags` is empty."""

    flags: tuple[str, ...]
    attrs: Mapping[str, Any]
    unset: Any = None
    """The value to use if the parameter is not specified and has no default."""
    comma_joined: bool = False
    printed_flag: str = ""

    @property
    def is_list(self) -> bool:
        return bool(self.attrs.get("multiple") or self.attrs.get("nargs") == -1) and not self.comma_joined

    @property
    def default(self) -> Any:
        if self.is_list:
            return []
        return self.attrs.get("default", False if self.attrs.get("is_flag") else self.unset)

    def to_parameter(self, name: str) -> click.Parameter:
        if self.flags:
            return Option([*self.flags, name], **self.attrs)
        return click.Argument([name], **{"required": False, **self.attrs})

    def to_value(self, parsed: Any) -> Any:
        if parsed is None or parsed == ():
            return self.default
        if self.comma_joined:
            return ",".join(parsed)
        return list(parsed) if self.is_list else parsed

    def to_args(self, value: Any) -> list[str]:
        if value == self.default:
            return []
        flags = [self.printed_flag] if self.printed_flag else list(self.flags[:1])
        if self.attrs.get("is_flag"):
            spellings = flags[0].split("/")  # For example, "--wait/--no-wait".
            return [spellings[0] if value else spellings[-1]]

        items = value if isinstance(value, list) else [value]
        args: list[str] = []
        for item in items:
            args += [*flags, str(item)]
        return args


def option(*flags: str, unset: Any = None, comma_joined: bool = False, printed_flag: str = "", **attrs: Any) -> Any:
    """Declare a command-line option.

    This function accepts the following arguments in addition to those of `click.option`:

    - `section` is the heading under which the help lists the option.
    - `env` and `fallback` are an environment variable and a default to show in the help. click does not apply them,
      because `config/layers.py` must resolve them together with the configuration file.
    - `alias` is an alternative flag, which the help lists separately.
    - `unset` replaces None as the value of an option that is not specified.
    - `comma_joined` joins the values of a `multiple` option into one string.
    - `printed_flag` is the flag that `Options.format_args` uses. It defaults to the first flag.
    """
    return ParameterDeclaration(flags, attrs, unset, comma_joined, printed_flag)


def argument(metavar: str, **attrs: Any) -> Any:
    """Declare a positional argument, which is optional by default. `attrs` is passed to `click.Argument`."""
    return ParameterDeclaration((), {"metavar": metavar, **attrs})


class Options:
    """Base class for the parsed parameters of a command.

    Subclasses declare each parameter with `option` or `argument`.
    """

    def __init__(self, **values: Any) -> None:
        for name, field in self.fields().items():
            default = field.default if isinstance(field, ParameterDeclaration) else field()
            setattr(self, name, values.get(name, default))

    @classmethod
    def shared(cls) -> Any:
        """Declare a field that embeds this group of options in another `Options` class."""
        return cls

    @classmethod
    def fields(cls) -> dict[str, ParameterDeclaration | type[Options]]:
        declarations: dict[str, ParameterDeclaration | type[Options]] = {}
        for base in reversed(cls.__mro__):
            declarations |= {
                name: field for name, field in vars(base).items() if isinstance(field, ParameterDeclaration | type)
            }
        return declarations

    @classmethod
    def parameters(cls, prefix: str = "") -> Iterator[click.Parameter]:
        for name, field in cls.fields().items():
            if isinstance(field, ParameterDeclaration):
                yield field.to_parameter(f"{prefix}{name}")
            else:
                yield from field.parameters(f"{prefix}{name}__")

    @classmethod
    def from_context(cls, ctx: click.Context, prefix: str = "") -> Self:
        values: dict[str, Any] = {}
        for name, field in cls.fields().items():
            key = f"{prefix}{name}"
            if not isinstance(field, ParameterDeclaration):
                values[name] = field.from_context(ctx, f"{key}__")
            elif ctx.get_parameter_source(key) is click.ParameterSource.COMMANDLINE:
                values[name] = field.to_value(ctx.params.get(key))
        return cls(**values)

    def replace(self, **values: Any) -> Self:
        return type(self)(**{**vars(self), **values})

    def format_args(self) -> str:
        """Format the non-default values as shell-quoted arguments, each preceded by a space."""
        text = ""
        for name, field in self.fields().items():
            value = getattr(self, name)
            if isinstance(field, ParameterDeclaration):
                text += "".join(f" {shlex.quote(word)}" for word in field.to_args(value))
            else:
                text += value.format_args()
        return text


@dataclass(slots=True)
class ParseState:
    """Records how far parsing has progressed, so that a usage error can be reported for the right command."""

    context: click.Context | None = None

    @property
    def command(self) -> Command | None:
        command = self.context.command if self.context is not None else None
        return command if isinstance(command, Command) and command.handler else None

    def global_options(self, options_class: type[OptionsT]) -> list[OptionsT]:
        """Return the global options that were specified at each command level, starting with the root."""
        levels: list[OptionsT] = []
        context = self.context
        while context is not None:
            levels.insert(0, options_class.from_context(context, _GLOBAL_PREFIX))
            context = context.parent
        return levels


class Command(click.Command):
    """A click command that is built from a subclass of `Options`.

    - `full_name` is the command name including its group, such as `snapshot save`.
    - `handler` is the function to run, in the form `module:function`. The module is relative to `etcd_dr.cli`.
    - `when_stopped` is the hint to print if a signal stops the command. If it is not set, the command is given
      unlimited time to clean up after a signal. See `cli.process`.
    - `failure_status`, if set, overrides the exit status of every error.
    """

    context_class = _HelpContext

    def __init__(
        self,
        full_name: str,
        options: type[Options],
        global_options: type[Options],
        *,
        handler: str = "",
        when_stopped: str = "",
        failure_status: int | None = None,
        **attrs: Any,
    ) -> None:
        description, _, examples = inspect.cleandoc(options.__doc__ or "").partition("\n\nExamples:\n")
        super().__init__(
            full_name.rpartition(" ")[2],
            context_settings=_CONTEXT_SETTINGS,
            help=description,
            short_help=description.partition("\n")[0],
            **attrs,
        )
        self.full_name = full_name
        self.options = options
        self.global_options = global_options
        self.examples = [line.strip() for line in examples.splitlines()]
        self.handler = handler
        self.when_stopped = when_stopped
        self.failure_status = failure_status

    @cached_property
    def local_params(self) -> list[click.Parameter]:
        """The command's parameters, excluding the global options. They are built lazily to keep startup fast."""
        return list(self.options.parameters())

    @cached_property
    def all_params(self) -> list[click.Parameter]:
        return [*self.local_params, *self.global_options.parameters(_GLOBAL_PREFIX)]

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*self.all_params, *super().get_params(ctx)]  # click adds --help.

    def runnable_commands(self) -> Iterator[Command]:
        if self.handler:
            yield self

    def find_option(self, flag: str) -> click.Parameter | None:
        return next((param for param in self.all_params if flag in (*param.opts, *param.secondary_opts)), None)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.ensure_object(ParseState).context = ctx
        return super().parse_args(ctx, args)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        self.format_commands(ctx, formatter)
        self.format_examples(ctx, formatter)
        self.format_arguments(ctx, formatter)
        self.format_options(ctx, formatter)
        if self.full_name:
            formatter.write_paragraph()
            formatter.write_text(f"Run '{ctx.find_root().info_name} --help' for global options, such as --store.")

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
        params = self.local_params if self.full_name else self.all_params
        sections: dict[str, list[tuple[str, str]]] = defaultdict(list)
        for param in params:
            if isinstance(param, Option):
                sections[param.section] += param.help_rows(ctx)
        if (help_option := self.get_help_option(ctx)) and (record := help_option.get_help_record(ctx)):
            last_heading = next(reversed(sections), "Options")
            sections[last_heading].append(record)
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows)


class Group(Command, click.Group):
    """A group of subcommands, which is itself runnable if it has a `handler`.

    `sections` maps each help heading to its command names, in display order.
    """

    def __init__(
        self,
        full_name: str,
        options: type[Options],
        global_options: type[Options],
        *,
        sections: Mapping[str, Sequence[str]] | None = None,
        **attrs: Any,
    ) -> None:
        super().__init__(
            full_name,
            options,
            global_options,
            invoke_without_command="handler" in attrs,
            no_args_is_help=False,
            **attrs,
        )
        self.sections = sections or {}
        self.subcommands: dict[str, Command] = {}

    def subcommand(
        self, name: str, handler: str, when_stopped: str = "", failure_status: int | None = None
    ) -> Callable[[type[OptionsT]], type[OptionsT]]:

        def register(options: type[OptionsT]) -> type[OptionsT]:
            command = Command(
                f"{self.full_name} {name}".strip(),
                options,
                self.global_options,
                handler=handler,
                when_stopped=when_stopped,
                failure_status=failure_status,
            )
            self._add(name, command)
            return options

        return register

    def subgroup(self, name: str, options: type[Options], **attrs: Any) -> Group:
        group = Group(f"{self.full_name} {name}".strip(), options, self.global_options, **attrs)
        self._add(name, group)
        return group

    def _add(self, name: str, command: Command) -> None:
        self.subcommands[name] = command
        self.add_command(command)

    def runnable_commands(self) -> Iterator[Command]:
        yield from super().runnable_commands()
        for command in self.subcommands.values():
            yield from command.runnable_commands()

    def parse(
        self, args: Sequence[str], parse_state: ParseState, *, program_name: str = "etcd-dr"
    ) -> tuple[Command, Options]:
        """Parse a command line, and return the selected command and its options.

        Raises `click.UsageError` or `UsageError` if the arguments are invalid. If the user requested help, prints the
        help and raises `click.exceptions.Exit`.
        """
        with self.make_context(program_name, list(args), obj=parse_state) as context:
            self.invoke(context)
        command = parse_state.command
        innermost = parse_state.context
        if command is None or innermost is None:
            raise click.UsageError("Missing command.")
        return command, command.options.from_context(innermost)

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return [name for names in self.sections.values() for name in names] or list(self.commands)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        args = expand_alias(args, group=self.full_name)
        if args[0] not in self.commands and not ctx.resilient_parsing:
            raise_if_foreign_command(args, group=self.full_name)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for heading, names in (self.sections or {"Commands": self.list_commands(ctx)}).items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self.commands[name].get_short_help_str()) for name in names])
