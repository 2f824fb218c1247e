"""The Jinja environment and the template filters for the status page and the monthly report.

All template output is HTML-escaped, and control and other invisible characters are shown as escape sequences, because
the names of keys, members and stored objects can contain any character.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined, Template
from markupsafe import Markup

from etcd_dr.domain.clock_skew import is_ahead
from etcd_dr.domain.text import age, duration, long_duration, plain, size
from etcd_dr.domain.timestamps import time_document
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.paste import Paste

DASH = "\N{EN DASH}"
_LABELS = {
    "unproven": "unverified",
    "obstacle": "blocker",
    "doubt": "unknown",
    "reservation": "warning",
}


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader("etcd_dr.web", "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=_visible,
        auto_reload=False,
    )
    environment.filters |= _FILTERS
    return environment


def template(name: str) -> Template:
    """Return a template. Templates are compiled once per process and can be rendered from any thread."""
    return _environment().get_template(name)


def commands(text: str, cluster: str = "") -> list[tuple[str, str]]:
    """Split a hint into (text, CSS class) pairs, adding the `--cluster` option to its commands.

    The class is `command` for a command and empty for a sentence.
    """
    parts = hint_parts(Paste({"cluster": cluster or None}).completed(text))
    return [(part.text, "command") if isinstance(part, ShellCommand) else (f"{part} ", "") for part in parts]


def with_command(sentence: str, line: str) -> str:
    """Return a hint that consists of a sentence and a command."""
    return hint(sentence, ShellCommand(line))


def label(value: str) -> str:
    """Return the text to display for an enumerated value of the API."""
    return _LABELS.get(value, value)


def clock(timestamp: datetime | None) -> str:
    """Format a timestamp like `2026-08-20 03:00 UTC`, or return `never` for None."""
    return "never" if timestamp is None else timestamp.astimezone(UTC).strftime("%Y-%m-%d %H:%M UTC")


def second(timestamp: datetime) -> str:
    """Format a timestamp in the form that `--at` accepts, such as `2026-08-20 03:00:07`."""
    return timestamp.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S")


def ago(timestamp: datetime, now: datetime) -> str:
    """Format a relative time, such as `5m ago` or `in 5m`. The format must match page.js."""
    text = age(timestamp, now=now)
    return text if text.startswith("in ") else f"{text} ago"


def length(value: timedelta | float | None, formatter: Callable[[timedelta], str] = duration) -> str:
    """Format a timedelta or a number of seconds, or return a dash for None."""
    if value is None:
        return DASH
    return formatter(value if isinstance(value, timedelta) else timedelta(seconds=value))


def number(value: int | None) -> str:
    """Format an integer without separators so that it can be pasted, or return a dash for None."""
    return DASH if value is None else str(value)


def share(value: float | None) -> str:
    """Format a ratio as a percentage. A value below 1 is never rounded up to 100%."""
    if value is None:
        return DASH
    return "100 %" if value >= 1 else f"{min(round(value * 100, 2), 99.99):g} %"


def _visible(value: Any) -> Any:
    return plain(value) if isinstance(value, str) and not isinstance(value, Markup) else value


_FILTERS: dict[str, Any] = {
    "label": label,
    "with_command": with_command,
    "ago": ago,
    "to_minute": clock,
    "split_hint": commands,
    "is_future": lambda timestamp, now: is_ahead(timestamp, now=now),
    "duration": length,
    "long_duration": partial(length, formatter=long_duration),
    "rfc3339": time_document,
    "number": number,
    "to_second": second,
    "percent": share,
    "size": size,
}


@dataclass(frozen=True, slots=True)
class Bar:
    """A rectangle on a timeline. `x` and `width` are percentages, and `y` and `height` are pixels."""

    x: float
    width: float
    kind: str
    text: str
    y: float = 0
    height: float = 0
