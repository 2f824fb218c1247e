"""The parameter types and options that commands in several groups use."""

from __future__ import annotations

import dataclasses
import functools
import math
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

import click

from etcd_dr.domain.flags import TIME_FORMATS, TRUST_UNSIGNED_HELP, FlagField
from etcd_dr.domain.numbers import has_stray_underscore
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import UsageError
from etcd_dr.redaction import REDACTED, is_key_instead_of_path

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

Handler: TypeAlias = Callable[..., Any]
Decorator: TypeAlias = Callable[[Handler], Handler]


def collect_options(name: str, options_class: type[DataclassInstance], *parameters: Decorator) -> Decorator:
    """Return a decorator that passes the parameters that are fields of a dataclass as the single argument `name`.

    The decorator also applies `parameters`, so that several commands can share a set of options.
    """
    fields = [field.name for field in dataclasses.fields(options_class) if field.init]

    def decorate(handler: Handler) -> Handler:
        @functools.wraps(handler)
        def call_with_options(*args: Any, **values: Any) -> Any:
            options = options_class(**{field: values.pop(field) for field in fields})
            return handler(*args, **values, **{name: options})

        decorated: Handler = call_with_options
        for parameter in reversed(parameters):
            decorated = parameter(decorated)
        return decorated

    return decorate


class Option(click.Option):
    """An option with additional information for the help.

    - `section` is the heading under which the help lists the option.
    - `env` is an environment variable to show. Unlike with `envvar`, click does not read the variable, because its
      precedence depends on the configuration file.
    """

    def __init__(self, declarations: Sequence[str], *, section: str = "Options", env: str = "", **attrs: Any) -> None:
        super().__init__(declarations, **attrs)
        self.section = section
        self.env = env

    def get_help_extra(self, ctx: click.Context) -> click.types.OptionHelpExtra:
        extra = super().get_help_extra(ctx)
        if self.env:
            extra["envvars"] = (self.env,)
        return extra


class BoundedNumber(click.ParamType[float]):
    """A number with a lower bound. Unlike `click.FloatRange`, this type rejects `nan`, `inf` and `1_5`."""

    name = "number"

    def __init__(self, number_type: type[float], *, minimum: int) -> None:
        self.number_type = number_type
        self.minimum = minimum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            number = self.number_type(str(value).encode("ascii"))  # `int` and `float` accept non-ASCII digits.
        except ValueError:
            number = math.inf
        if abs(number) == math.inf or has_stray_underscore(str(value).strip()):
            self.fail(f"{value!r} is not a valid {'integer' if self.number_type is int else 'number'}", param, ctx)
        if not number >= self.minimum:
            self.fail(f"must be at least {self.minimum}", param, ctx)
        return number


class PositiveDuration(click.ParamType[timedelta]):
    """A duration in the notation of the configuration file, with an optional upper bound."""

    name = "duration"

    def __init__(self, maximum: timedelta = timedelta.max) -> None:
        self.maximum = maximum

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> timedelta:
        from etcd_dr.config.durations import parse_duration  # This loads pydantic, which quick commands do not need.

        flag = param.opts[0] if param is not None else ""
        try:
            duration = parse_duration(value)
        except ValueError as error:
            raise UsageError(str(error), subject=flag) from error
        if not timedelta(0) < duration <= self.maximum:
            limit = "" if self.maximum == timedelta.max else f" and at most {format_duration(self.maximum)}"
            raise UsageError(
                f"the duration must be longer than 0 s{limit}",
                subject=flag,
                next_step=f"Specify a duration, such as {flag} 2m.",
            )
        return duration


class UserPath(click.Path):
    """A path that rejects a private key as its value.

    If `may_be_unused` is set, the key is only discarded. As with a missing file, a command then fails only if it needs
    the file.
    """

    def __init__(self, *, may_be_unused: bool = False, **attrs: Any) -> None:
        super().__init__(**attrs)
        self.may_be_unused = may_be_unused

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if is_key_instead_of_path(str(value)):
            if not self.may_be_unused:
                self.fail("expected a path, but found a private key", param, ctx)
            value = REDACTED
        return super().convert(value, param, ctx)


# The path types accept missing files, so that the command can report the error with the appropriate exit status.
PATH = UserPath(readable=False, path_type=Path)
READABLE_PATH = UserPath(path_type=Path)
PATH_TEXT = UserPath(readable=False)
"""The type of a string parameter that is often a path. It enables file name completion in the shell."""
NON_NEGATIVE = BoundedNumber(int, minimum=0)
POSITIVE = BoundedNumber(int, minimum=1)
SECONDS = BoundedNumber(float, minimum=1)

_FIELD_TYPES: Mapping[type, click.ParamType[Any]] = {str: click.STRING, int: NON_NEGATIVE, Path: READABLE_PATH}


def flag_option(field: FlagField, value_type: click.ParamType[Any] | None = None) -> Decorator:
    """Return the option that a field declares. `value_type` replaces the usual type for the field's annotation."""
    flag = field.flag
    names = (*(flag.spellings or [flag.name]), field.name)
    if field.is_switch:
        return click.option(*names, is_flag=True, help=flag.help)
    return click.option(
        *names,
        type=value_type or _FIELD_TYPES[field.value_type],
        multiple=field.is_repeatable,
        metavar=flag.metavar,
        show_default=flag.default_text,
        help=flag.help,
    )


def revision_option(help_text: str, number_type: BoundedNumber = NON_NEGATIVE) -> Decorator:
    return click.option("--at-revision", "--revision", "revision", type=number_type, metavar="N", help=help_text)


read_at_option = click.option("--at", metavar="TIME", help=f"Read the data as of this time, {TIME_FORMATS}.")
dry_run_option = click.option("--dry-run", is_flag=True, help="Show what would be done without changing anything.")
yes_option = click.option("--yes", "-y", is_flag=True, help="Skip the confirmation prompt.")
trust_unsigned_option = click.option("--trust-unsigned", metavar="ID", multiple=True, help=TRUST_UNSIGNED_HELP)
kube_context_option = click.option("--kube-context", metavar="NAME", help="Name of the kubeconfig context to use.")
check_snapshots_option = click.option(
    "--snapshots/--no-snapshots",
    default=True,
    show_default=True,
    help="Also check the age and verification results of the stored snapshots.",
)
target_version_option = click.option(
    "--to",
    metavar="RELEASE",
    required=True,
    help="Target version. Specify an etcd version (3.6), a kubeadm or Talos version (1.34), or a k3s or RKE2 "
    "release (v1.34.3+k3s1).",
)
