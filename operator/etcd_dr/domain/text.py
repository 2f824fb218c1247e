"""Formats sizes, durations, timestamps and untrusted text for human-readable output."""

from __future__ import annotations

import codecs
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from math import ceil, inf
from typing import AnyStr

# Matches whitespace, including line breaks and tabs that Go's %q or JSON has escaped one or more times.
_WHITESPACE = re.compile(r"(?:\s|\\+[nrt])+")
_SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB")
_DURATION_PRECISIONS = ((600, 1), (86400, 60), (inf, 3600))
"""The precision of the durations below each limit, in seconds."""


def format_size(size_bytes: int) -> str:
    """Format a size in decimal units as etcdctl does, such as `5.4 MB`."""
    value = float(size_bytes)
    for unit in _SIZE_UNITS:
        if value < 999.5 or unit == _SIZE_UNITS[-1]:
            break
        value /= 1000
    return f"{value:.1f} {unit}" if unit != "B" and value < 9.95 else f"{value:.0f} {unit}"


def format_rate(size_bytes: int, seconds: float) -> str:
    return f"{format_size(int(size_bytes / seconds))}/s" if seconds > 0.05 else ""


def format_duration(length: timedelta | float) -> str:
    """Format a duration or a number of seconds with at most two units, such as `2 h 5 min` or `4.1 s`.

    The result is rounded up, so that it never understates a loss. Negative durations are shown as zero.
    """
    seconds = max(length.total_seconds() if isinstance(length, timedelta) else length, 0.0)
    tenths = ceil(round(seconds * 10, 3))  # `round` removes floating-point noise.
    if tenths < 100:
        return f"{tenths / 10:g} s"

    precision = next(precision for limit, precision in _DURATION_PRECISIONS if seconds < limit)
    rest = ceil(tenths / 10 / precision) * precision
    parts = []
    for unit, unit_seconds in (("d", 86400), ("h", 3600), ("min", 60), ("s", 1)):
        count, rest = divmod(rest, unit_seconds)
        if count:
            parts.append(f"{count} {unit}")
    return " ".join(parts)


def format_timeout(seconds: float) -> str:
    """Format a timeout in whole seconds, or with one significant digit if it is shorter than a second.

    A timeout is often the rest of a deadline. Rounding it gives members that failed together the same message.
    """
    return f"{seconds:.0f} s" if seconds >= 1 else f"{seconds:.1g} s"


def format_age(timestamp: datetime, *, now: datetime) -> str:
    """Format the time since `timestamp` as kubectl does, such as `90s` or `9d`, or `in 5m` for a future time."""
    seconds = (now - timestamp).total_seconds()
    if seconds < 0:
        return f"in {format_age(now, now=timestamp)}" if seconds < -1 else "0s"
    for unit, unit_seconds in (("d", 86400), ("h", 3600), ("m", 60)):
        if seconds >= 2 * unit_seconds:
            return f"{int(seconds // unit_seconds)}{unit}"
    return f"{int(seconds)}s"


def format_timestamp(timestamp: datetime) -> str:
    return timestamp.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def format_count(number: int, noun: str, plural: str = "") -> str:
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def singular_or_plural(number: int, singular: str, plural: str) -> str:
    return singular if number == 1 else plural


def join_host_port(host: str, port: int | str) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def mask_host(text: str, host: str, *, placeholder: str = "HOST") -> str:
    """Replace `host` with a placeholder, so that messages about different hosts can be compared."""
    return re.sub(rf"(?<![\w.-]){re.escape(host)}(?![\w-]|\.\w)", lambda _: placeholder, text) if host else text


def escape_unprintable(text: str) -> str:
    """Escape control characters and other unprintable characters.

    Names from a store, a member or a database may contain escape sequences that would manipulate the user's terminal.
    """
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in text)


def collapse_whitespace(message: str) -> str:
    """Collapse a message into one line. For user-supplied text, use `escape_unprintable`, which keeps whitespace."""
    return _WHITESPACE.sub(" ", message).strip()


def common_prefix(texts: Sequence[AnyStr]) -> AnyStr:
    """Return the longest prefix that all texts share. `texts` must not be empty."""
    first, last = min(texts), max(texts)
    return next((first[:index] for index in range(len(first)) if first[index] != last[index]), first)


def as_utf8(body: bytes) -> bytes:
    """If the data starts with a byte order mark (BOM), strip the BOM and convert the data to UTF-8.

    PowerShell writes UTF-16 for `age-keygen > key.txt`, and Notepad adds a BOM to UTF-8 files.
    """
    if body.startswith(codecs.BOM_UTF8):
        return body[len(codecs.BOM_UTF8) :]
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with suppress(UnicodeDecodeError):
            return body.decode("utf-16").encode()
    return body
