"""Replaces the former names of options, so that click and the help know only the current names."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

import click

from etcd_dr import renamed
from etcd_dr.errors import UsageError


def replace_former_options(
    command: click.Command, ctx: click.Context, args: Sequence[str], spellings: dict[str, str]
) -> list[str]:
    """Return the arguments with the current name of each of the command's options.

    Option values, and the arguments of a subcommand, are not changed. `spellings` collects the names that were used
    across the whole command line. Raises UsageError if an option is given under both of its names.
    """
    current_names = {**renamed.GLOBAL_OPTIONS, **renamed.OPTIONS.get(command.name or "", {})}
    options = [param for param in command.get_params(ctx) if isinstance(param, click.Option)]
    flags_with_value = {flag for option in options if not option.is_flag for flag in option.opts}

    replaced: list[str] = []
    remaining = iter(args)
    for arg in remaining:
        if arg == "--" or (isinstance(command, click.Group) and not arg.startswith("-")):
            return [*replaced, arg, *remaining]
        given, separator, value = arg.partition("=")
        flag = current_names.get(given, given)
        if spellings.setdefault(flag, given) != given:
            former = given if given != flag else spellings[flag]
            raise UsageError(
                f"{former} and {flag} are two names for the same option",
                subject=former,
                next_step=f"Use only {flag}.",
            )
        replaced.append(f"{flag}{separator}{value}")
        if flag in flags_with_value and not separator:
            replaced += islice(remaining, 1)
    return replaced
