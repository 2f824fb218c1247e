"""Parses the times that users type or paste, such as `10m`, `yesterday 18:00 CET` and `2026-12-21T10:42:13Z`.

Every character must belong to the time. `datetime.fromisoformat` is not used, because it skips some characters.

A weekday, a date without a year or a time without a date means its most recent occurrence. A date without a time means
midnight. The time zone can be an offset, an unambiguous abbreviation or an IANA name, and defaults to UTC.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from etcd_dr.domain.backup_names import ZONE_OFFSET_HOURS

_FLAGS = re.ASCII | re.IGNORECASE
_INVALID_TIME = (ValueError, OverflowError, KeyError, OSError)  # ZoneInfo raises the last two for an invalid name.
_PAST = re.compile(r"-?((?:\d+(?:\.\d+)?\s*[a-z]+\s*?)+)(?:\s+ago|ago)?", re.ASCII)
_PART = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]+)", re.ASCII)
_SECONDS = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 604_800),
}
_ZONE_NAME = "|".join(ZONE_OFFSET_HOURS)
_CLOCK = re.compile(
    r"(?<![\d:.+-])(?=\d\d?(?::\d\d|\s*[ap]m\b))"
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d)(?::(?P<second>\d\d(?:\.\d+)?))?)?(?![\d:.])"
    r"\s*(?P<half>[ap]m\b)?(?:\s*uhr\b)?"
    r"\s*(?:(?:(?:utc|gmt)\s*(?=[+-])|(?=[+-]\d\d))(?P<offset>[+-](?:\d\d:?\d\d|\d:\d\d|\d\d?))(?![\d:]))?"
    rf"\s*(?P<zone>[a-z]+/[a-z_/-]+|(?:{_ZONE_NAME})\b)?",
    _FLAGS,
)
_DAYS_AGO = {"today": 0, "heute": 0, "yesterday": 1, "gestern": 1}
_WEEKDAY_NAMES = (
    *("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"),
    *("montag", "dienstag", "mittwoch", "donnerstag", "freitag", "samstag", "sonntag"),
)
_WEEKDAYS = {
    name[:length]: index % 7 for index, name in enumerate(_WEEKDAY_NAMES) for length in range(2, len(name) + 1)
}
_MONTH_NAMES = (
    *("january", "february", "march", "april", "may", "june"),
    *("july", "august", "september", "october", "november", "december"),
    *("januar", "februar", "märz", "april", "mai", "juni"),
    *("juli", "august", "september", "oktober", "november", "dezember"),
)
_MONTHS = {
    name[:length]: index % 12 + 1 for index, name in enumerate(_MONTH_NAMES) for length in range(3, len(name) + 1)
}
_MONTH = "|".join(_MONTHS)
_DATES = (
    r"(?P<year>\d{4})-(?P<month>\d\d?)-(?P<day>\d\d?)",
    r"(?P<day>\d\d?)\.\s?(?P<month>\d\d?)\.\s?(?P<year>\d{4})?",
    rf"(?P<day>\d\d?)[./-]?\s*(?P<month>{_MONTH})(?:[\s/-]*(?P<year>\d{{4}}))?",
    rf"(?P<month>{_MONTH})\s*(?P<day>\d\d?)(?:\s+(?P<year>\d{{4}}))?",
    # With slashes or dashes, the order is known only if the day cannot be a month.
    r"(?P<day>1[3-9]|[23]\d)[/-](?P<month>\d\d?)[/-](?P<year>\d{4})",
    r"(?P<month>\d\d?)[/-](?P<day>1[3-9]|[23]\d)[/-](?P<year>\d{4})",
)
_NUMERIC_DATE = re.compile(r"(19\d\d|2\d{3})(?P<mark>[-/._]?)(\d\d)(?P=mark)(\d\d)", re.ASCII)
_NUMERIC_CLOCKS = (
    r"[T_ ](\d\d):(\d\d)(?![\d:])",
    r"[T_ -](\d\d)([-:._])(\d\d)\2(\d\d)",
    r"[T_ -]?(\d\d)(\d\d)(\d\d)?(?!\d)",
    r"[T ](\d\d)(?![\d:])",
)
"""The times that can follow a numeric date, as in ISO 8601 and in file names."""
_UNIX_TIME = re.compile(r"@(\d{10})(?:(\d{3})|\.(\d{1,9}))?", re.ASCII)


def parse_absolute_time(text: str) -> tuple[datetime, str] | None:
    """Return a time that includes its year, and a description of any assumptions, or None if it is not recognized.

    A Unix timestamp needs an `@` prefix to distinguish it from a revision.
    """
    if unix := _UNIX_TIME.fullmatch(text):
        fraction = timedelta(seconds=float(f"0.{unix[2] or unix[3] or 0}"))
        return datetime.fromtimestamp(int(unix[1]), UTC) + fraction, ""
    try:
        day_text, time_of_day, zone = _split_clock(_normalize_timestamp(text))
        day, has_year = _parse_date(day_text.lower(), lambda _month, _day: date.min)
        if day is None or not has_year:
            return None
        timestamp = datetime.combine(day, time_of_day or time(), zone or UTC).astimezone(UTC)
    except _INVALID_TIME:
        return None
    if time_of_day is None:
        return timestamp, "midnight UTC"
    return timestamp, "UTC" if zone is None else ""


def _normalize_timestamp(text: str) -> str:
    """Convert the notations of programs to `YYYY-MM-DD HH:MM:SS`, and keep all other text."""
    text = re.sub(r"(?<=/\d{4}):(?=\d)", " ", text.replace("\u2212", "-"))  # web server logs
    if (day := _NUMERIC_DATE.match(text)) is None:
        return text
    rest = text[day.end() :]
    for pattern in _NUMERIC_CLOCKS:
        if clock := re.match(pattern, rest, _FLAGS):
            numbers = [number for number in clock.groups() if number and number.isdigit()]
            rest = rest[clock.end() :]
            if len(numbers) == 3:
                rest = re.sub(r"^,(?=\d)", ".", rest)
            rest = f" {':'.join(numbers if len(numbers) > 1 else [*numbers, '00'])}{rest}"
            break
    return f"{day[1]}-{day[3]}-{day[4]}{rest}"


def parse_relative_time(text: str, *, now: datetime) -> tuple[datetime, str] | None:
    """Return the parsed time and a description of any assumptions, or None if the text is not recognized."""
    if text.lower() == "now":
        return now, ""
    match = _PAST.fullmatch(re.sub(r"^an?\s", "1 ", text))
    parts = _PART.findall(match[1].removesuffix("ago")) if match is not None else []
    try:
        if parts and all(unit in _SECONDS for _, unit in parts):
            return now - timedelta(seconds=sum(float(number) * _SECONDS[unit] for number, unit in parts)), ""
        return _parse_day_and_time(text, now)
    except _INVALID_TIME:
        return None


def _parse_day_and_time(text: str, now: datetime) -> tuple[datetime, str] | None:
    day_text, clock, zone = _split_clock(text)
    if clock is None and not day_text:
        return None
    time_of_day = clock or time()
    today = now.astimezone(zone or UTC).date()
    assumed = [] if zone is not None else ["UTC"]
    if day_text:
        day, is_exact = _parse_day(
            day_text.lower(), today, is_past=lambda day: datetime.combine(day, time_of_day, zone or UTC) <= now
        )
        if day is None:
            return None
        if not is_exact:
            assumed.append(f"the most recent {day_text}")
        if clock is None:
            assumed.insert(0, "the start of the day")
    elif datetime.combine(today, time_of_day, zone or UTC) <= now:
        day = today
        assumed = [*assumed, "today"]
    else:
        day = today - timedelta(days=1)
        assumed = [*assumed, "yesterday, to avoid a time in the future"]
    return datetime.combine(day, time_of_day, zone or UTC).astimezone(UTC), ", ".join(assumed)


def _split_clock(text: str) -> tuple[str, time | None, tzinfo | None]:
    """Return the words that describe the day, the time of day and the time zone."""
    clock = _CLOCK.search(text)
    day_text = f"{text[: clock.start()]} {text[clock.end() :]}" if clock is not None else text
    day_text = " ".join(word for word in day_text.replace(",", " ").split() if word.lower() not in {"at", "um"})
    if clock is None:
        return day_text, None, None
    return day_text, _parse_clock(clock), _parse_zone(clock["offset"], clock["zone"])


def _parse_clock(match: re.Match[str]) -> time:
    hour = int(match["hour"])
    half = (match["half"] or "").lower()
    if half:
        if not 1 <= hour <= 12:
            raise ValueError(f"{hour} {half}")
        hour = hour % 12 + (12 if half == "pm" else 0)
    return time.fromisoformat(f"{hour:02}:{match['minute'] or '00'}:{match['second'] or '00'}")


def _parse_zone(offset: str | None, name: str | None) -> tzinfo | None:
    """Go prints both an offset and an abbreviation. Raises ValueError if they differ."""
    zones: set[tzinfo] = set()
    if offset is not None:
        hours, _, minutes = offset[1:].partition(":")
        zones.add(datetime.strptime(f"{offset[0]}{hours:0>2}{minutes}".ljust(5, "0"), "%z").tzinfo or UTC)
    if name is not None:
        zones.add(ZoneInfo(name) if "/" in name else timezone(timedelta(hours=ZONE_OFFSET_HOURS[name.upper()])))
    if len(zones) > 1:
        raise ValueError(f"{offset} {name}")
    return next(iter(zones), None)


def _parse_day(text: str, today: date, *, is_past: Callable[[date], bool]) -> tuple[date | None, bool]:
    """Parse a date and return `(date, is_unambiguous)`.

    The date is None if the text is not recognized.
    """
    if text in _DAYS_AGO:
        return today - timedelta(days=_DAYS_AGO[text]), True
    if ago := re.fullmatch(r"(\d{1,5}) days? ago", text):
        return today - timedelta(days=int(ago[1])), True
    if text in _WEEKDAYS:
        days = (today - timedelta(days=back) for back in range(8))
        return next(day for day in days if day.weekday() == _WEEKDAYS[text] and is_past(day)), False

    def most_recent(month: int, day_of_month: int) -> date:
        day = date(today.year, month, day_of_month)
        return day if is_past(day) else day.replace(year=today.year - 1)

    return _parse_date(text, most_recent)


def _parse_date(text: str, with_year: Callable[[int, int], date]) -> tuple[date | None, bool]:
    """Return a date and whether it includes its year. The date is None if it contradicts its weekday."""
    first_word, _, rest = text.partition(" ")
    weekday = _WEEKDAYS.get(first_word)
    for pattern in _DATES:
        if match := re.fullmatch(pattern, text if weekday is None else rest, re.ASCII):
            month = _MONTHS.get(match["month"]) or int(match["month"])
            day_of_month = int(match["day"])
            day = date(int(match["year"]), month, day_of_month) if match["year"] else with_year(month, day_of_month)
            return day if weekday in (None, day.weekday()) else None, bool(match["year"])
    return None, False
