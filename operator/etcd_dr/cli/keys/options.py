"""Converts the keys and prefixes on the command line to bytes."""

from __future__ import annotations

import os

from etcd_dr.cli.keys.parameters import KeySelectionOptions
from etcd_dr.domain.keys.ranges import KeyRange, escape_bytes, unescape_bytes
from etcd_dr.errors import UsageError

_CHECK_VARIABLE = "If you used a shell variable, check that it is set."
_SELECTIONS = "Specify KEY for a single key, --prefix PREFIX for the keys under a prefix, or --all for all keys."


def parse_key_range(options: KeySelectionOptions) -> KeyRange:
    """Return the selected range. Only --all selects all keys, because an empty prefix is usually a mistake."""
    if options.key is not None and options.prefix is not None:
        raise UsageError(
            "KEY and --prefix cannot be used together",
            next_step=f"Unlike in etcdctl, --prefix takes the prefix as its value. {_SELECTIONS}",
        )
    if options.everything:
        if options.key is not None or options.prefix:
            raise UsageError("--all cannot be used with KEY or --prefix", next_step=_SELECTIONS)
        return KeyRange(b"")
    if options.key is not None:
        return KeyRange(parse_key(options.key, escaped=options.escaped), is_single_key=True)
    if options.prefix is None:
        raise UsageError("no keys are selected", next_step=_SELECTIONS)
    if not options.prefix:
        raise UsageError(
            "the prefix is empty", subject="--prefix", next_step=f"{_CHECK_VARIABLE} To select all keys, use --all."
        )
    return KeyRange(parse_prefix(options.prefix, escaped=options.escaped, flag="--prefix"))


def parse_prefix(text: str, *, escaped: bool, flag: str) -> bytes:
    """Return the value of the option `flag` as a non-empty prefix."""
    if not text:
        raise UsageError("the prefix is empty", subject=flag, next_step=_CHECK_VARIABLE)
    if text.startswith("-"):  # In `--prefix $UNSET --dry-run`, the next option becomes the value.
        raise UsageError(
            f"expected a prefix, but found the option {escape_bytes(os.fsencode(text))}",
            subject=flag,
            next_step=rf"{_CHECK_VARIABLE} If the prefix starts with a dash, write the dash as \x2d and add --escaped.",
        )
    return parse_key(text, escaped=escaped)


def parse_key(text: str, *, escaped: bool) -> bytes:
    """Return the bytes of a non-empty key. If `escaped` is set, `text` is in the notation that tables print."""
    if not text:
        raise UsageError("the key is empty", next_step=_CHECK_VARIABLE)
    if not escaped:
        return os.fsencode(text)
    try:
        return unescape_bytes(text)
    except ValueError as error:
        raise UsageError(
            str(error),
            subject="--escaped",
            next_step=r"Put the key in single quotes. Write a byte as \xNN, such as \x0a, and a backslash as \\.",
        ) from error
