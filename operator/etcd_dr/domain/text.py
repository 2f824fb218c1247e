"""Formats sizes, durations, timestamps and untrusted text for human-readable output."""

from __future__ import annotations

import codecs
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta

# Matches whitespace, including line breaks and tabs that Go's %q or JSON has escaped one or more times.
_WHITESPACE = re.compile(r"(?:\s|\\+[nrt])+")
_SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB")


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


def format_duration(length: timedelta) -> str:
    seconds = length.total_seconds()
    if seconds < 0:
        return f"-{format_duration(-length)}"
    if seconds < 9.95:
        return f"{seconds:.1f}s"
    rest = round(seconds)
    parts = []
    for unit, unit_seconds in (("d", 86400), ("h", 3600), ("m", 60), ("s", 1)):
        count, rest = divmod(rest, unit_seconds)
        if count:
            parts.append(f"{count}{unit}")
        if parts and (len(parts) == 2 or not count):
            break
    return " ".join(parts[:2])


def format_prose_duration(length: timedelta) -> str:
    """Format a duration for use in a sentence, with at most two units, such as `2 h 5 min` or `41 s`.

    Durations under ten minutes include seconds, so that rounding does not hide a narrowly missed recovery objective.
    """
    seconds = max(length.total_seconds(), 0.0)
    if seconds < 10:
        return f"{seconds:.1f} s"
    if seconds < 600:
        minutes, rest = divmod(round(seconds), 60)
        return " ".join(f"{amount} {unit}" for amount, unit in ((minutes, "min"), (rest, "s")) if amount)
    minutes = round(seconds / 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = [f"{amount} {unit}" for amount, unit in ((days, "d"), (hours, "h"), (minutes, "min")) if amount]
    return " ".join(parts[:2])


def format_duration_over_limit(length: timedelta, limit: timedelta) -> str:
    formatted = format_prose_duration(length)
    return (
        f"slightly more than {formatted}" if length > limit and formatted == format_prose_duration(limit) else formatted
    )


def format_rough_duration(length: timedelta) -> str:
    total_hours = length / timedelta(hours=1)
    if total_hours >= 48:
        return f"{total_hours / 24:.1f} days"
    if total_hours >= 1:
        return f"{total_hours:.1f} hours"
    return f"{total_hours * 60:.0f} min"


def format_age(timestamp: datetime, *, now: datetime) -> str:
    """Format the time since `timestamp`, such as `90s` or `9d`, or `in 5m` for a future time."""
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


def mask_host(text: str, host: str) -> str:
    """Replace `host` with the placeholder `HOST`, so that messages about different hosts can be compared."""
    return re.sub(rf"(?<![\w.-]){re.escape(host)}(?![\w-]|\.\w)", "HOST", text) if host else text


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
