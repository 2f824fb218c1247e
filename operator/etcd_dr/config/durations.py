"""Parsing, formatting and field types for durations in the configuration."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, PlainSerializer

from etcd_dr.config.fields import CorrectableValue

_UNITS = {
    timedelta(milliseconds=1): "ms",
    timedelta(seconds=1): "s sec",
    timedelta(minutes=1): "m min",
    timedelta(hours=1): "h hour",
    timedelta(days=1): "d day",
    timedelta(weeks=1): "w week",
}
_UNIT_DURATIONS = {word: length for length, words in _UNITS.items() for word in words.split()}
_UNIT_ABBREVIATIONS = {"second": "s", "minute": "m", "hr": "h"} | {
    word: word[0] for word in ("sec", "min", "hour", "day", "week")
}
_MONTH = timedelta(days=30)
_YEAR = timedelta(days=365)
_CALENDAR_UNITS = {
    **dict.fromkeys(("M", "mo", "mon", "mons", "month", "months"), _MONTH),
    **dict.fromkeys(("y", "yr", "yrs", "year", "years"), _YEAR),
}
_DURATION_PART = re.compile(r"(?<!\d)(\d+(?:\.\d+)?)([A-Za-z]+)", re.ASCII)
_DURATION = re.compile(r"(?:\d+(?:\.\d+)?[A-Za-z]+)+", re.ASCII)
_SEPARATOR = re.compile(r"(?<=[A-Za-z])(?:,\s*|\s+)(?:and\s+)?(?=\d)|(?<=\d)\s+(?=[A-Za-z])", re.ASCII)
"""Matches what may separate two parts of a duration, or a number and its unit."""
_DECIMAL_COMMA = re.compile(r"(?<=\d),(?=\d\d?(?!\d))", re.ASCII)
_MAX_PLAUSIBLE_MONTHS = 120
"""The largest number with the unit `m` that a user might intend as months in a retention period.

Larger numbers are interpreted as minutes.
"""
_ISO_DURATION = re.compile(
    r"P(?=.)(?:([\d.]+)W)?(?:([\d.]+)D)?(?:T(?=.)(?:([\d.]+)H)?(?:([\d.]+)M)?(?:([\d.]+)S)?)?", re.ASCII | re.IGNORECASE
)


def parse_duration(text: str) -> timedelta:
    """Parse a duration such as `30s`, `1h30m`, `90 min` or `PT6H`.

    Raises ValueError if the text is invalid, has no unit, or uses months or years.
    """
    parts = _split_duration(text)
    try:
        if any(unit in _CALENDAR_UNITS for _, unit in parts):
            minutes = f" or {parts[0][0]}min" if parts[0][1] == "M" and len(parts) == 1 else ""
            raise CorrectableValue(
                f"invalid duration {text[:40]!r}: months and years are not supported because their length varies; "
                f"use {_format_in_days(parts)}{minutes}"
            )
        return sum((float(count) * _UNIT_DURATIONS[unit] for count, unit in parts), timedelta(0))
    except OverflowError as error:
        raise ValueError(f"the duration {text[:40]!r} is too long") from error


def parse_long_duration(text: str) -> timedelta:
    """Parse a retention period.

    Values such as `6m` are rejected as ambiguous, because `m` means minutes in etcd-dr but months in restic.
    """
    duration = parse_duration(text)
    (count, unit), *rest = _split_duration(text)
    if unit == "m" and 0 < float(count) <= _MAX_PLAUSIBLE_MONTHS and not (rest and rest[0][1] in ("s", "ms")):
        tail = "".join(number + word for number, word in rest)
        months = _format_in_days([(count, "M"), *rest])
        raise CorrectableValue(
            f"ambiguous duration {text[:40]!r}: the unit 'm' means months in restic but minutes in etcd-dr; use "
            f"{months} or {count}min{tail}"
        )
    return duration


def _split_duration(text: str) -> list[tuple[str, str]]:
    compact = _SEPARATOR.sub("", " ".join(text.split()))
    if _DURATION.fullmatch(corrected := _DECIMAL_COMMA.sub(".", compact)) and corrected != compact:
        raise CorrectableValue(f"invalid duration {text[:40]!r}: decimals need a point; use {corrected[:40]}")
    if iso := _ISO_DURATION.fullmatch(compact):
        compact = "".join(
            f"{count}{unit}" for count, unit in zip(iso.groups(), ("w", "d", "h", "min", "s"), strict=True) if count
        )
    parts = [(count, unit if unit == "M" else unit.lower()) for count, unit in _DURATION_PART.findall(compact)]
    if _DURATION.fullmatch(compact) and any(
        unit not in _UNIT_DURATIONS and unit.removesuffix("s") in _UNIT_ABBREVIATIONS for _, unit in parts
    ):
        short = "".join(f"{count}{_UNIT_ABBREVIATIONS.get(unit.removesuffix('s'), unit)}" for count, unit in parts)
        raise CorrectableValue(f"invalid duration {text[:40]!r}; use {short}")
    if not _DURATION.fullmatch(compact) or any(
        unit not in _UNIT_DURATIONS and unit not in _CALENDAR_UNITS for _, unit in parts
    ):
        raise CorrectableValue(f"invalid duration {text[:40]!r}; use a value such as 30s, 5m, 1h30m or 7d")
    return parts


def _format_in_days(parts: list[tuple[str, str]]) -> str:
    """Convert a duration that uses months or years to days, and return it as a string.

    If the duration includes years, the unit `m` is interpreted as months instead of minutes.
    """
    has_years = any(_CALENDAR_UNITS.get(unit) == _YEAR for _, unit in parts)
    lengths = {**_UNIT_DURATIONS, **_CALENDAR_UNITS, **({"m": _MONTH} if has_years else {})}
    return format_config_duration(sum((float(count) * lengths[unit] for count, unit in parts), timedelta(0)))


def format_config_duration(duration: timedelta) -> str:
    rest = round(duration.total_seconds() * 1000)
    parts = []
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)):
        count, rest = divmod(rest, size)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0s"


def format_long_duration(duration: timedelta) -> str:
    """Format a duration so that `parse_long_duration` accepts it, for example `5min` instead of `5m`."""
    text = format_config_duration(duration)
    return f"{text}in" if text.endswith("m") and text[:-1].isdigit() else text


def _coerce(value: object) -> object:
    if isinstance(value, str):
        return parse_duration(value)
    if isinstance(value, timedelta):
        return value
    if isinstance(value, int | float) and not isinstance(value, bool):
        raise CorrectableValue(f"the duration {value} has no unit; use {value}s, {value}min, {value}h or {value}d")
    raise CorrectableValue("invalid duration; use a value such as 30s, 5m, 1h30m or 7d")


def _coerce_long(value: object) -> object:
    return parse_long_duration(value) if isinstance(value, str) else _coerce(value)


Duration = Annotated[timedelta, BeforeValidator(_coerce), PlainSerializer(format_config_duration, return_type=str)]


def _require_positive(value: timedelta) -> timedelta:
    if value <= timedelta(0):
        raise ValueError("must be longer than 0s")
    return value


PositiveDuration = Annotated[Duration, AfterValidator(_require_positive)]
LongDuration = Annotated[
    timedelta,
    BeforeValidator(_coerce_long),
    PlainSerializer(format_long_duration, return_type=str),
]
