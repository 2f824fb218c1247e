"""Parses informal times such as `10m`, `10 minutes ago`, `yesterday 18:00 CET` and `21 Dec 10:42`.

A weekday, a date without a year or a time without a date means its most recent occurrence. A date without a time means
midnight. The time zone can be an offset, an unambiguous abbreviation or an IANA name, and defaults to UTC.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

from etcd_dr.domain.backup_names import GERMAN_MONTHS, MONTHS, ZONE_OFFSET_HOURS

_FLAGS = re.ASCII | re.IGNORECASE
_PAST = re.compile(r"-?((?:\d+(?:\.\d+)?\s*[a-z]+\s*?)+)(?:\s+ago|ago)?", re.ASCII)
_PART = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]+)", re.ASCII)
_SECONDS = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 604_800),
}
_CLOCK = re.compile(
    r"(?<![\d:.+-])(?=\d\d?(?::\d\d|\s*[ap]m\b))"
    r"(?P<hour>\d\d?)(?::(?P<minute>\d\d))?(?::(?P<second>\d\d(?:\.\d{1,9})?))?(?![\d:.])"
    r"\s*(?P<half>[ap]m\b)?(?:\s*uhr\b)?"
    rf"\s*(?P<zone>[+-]\d\d:?\d\d(?!\d)|[+-]\d\d(?!\d)|[a-z]+/[a-z_/-]+|(?:{'|'.join(ZONE_OFFSET_HOURS)})\b)?",
    _FLAGS,
)
_DAYS_AGO = {"today": 0, "heute": 0, "yesterday": 1, "gestern": 1}
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun", "mo", "di", "mi", "do", "fr", "sa", "so")
_WEEKDAY = r"(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*|mo|di|mi|do|fr|sa|so"
_MONTHS = {month: number for number, month in enumerate(MONTHS, 1)}
_MONTHS |= {name: _MONTHS[month] for name, month in GERMAN_MONTHS.items()}
_MONTH = rf"({'|'.join(_MONTHS)})[a-zä]*"
_DATES = (
    (r"(?P<year>\d{4})-(?P<month>\d\d)-(?P<day>\d\d)", 0),
    (r"(?P<day>\d\d?)\.\s?(?P<month>\d\d?)\.\s?(?P<year>\d{4})?", 0),
    (rf"(?P<day>\d\d?)\.?\s*(?P<month>{_MONTH})\s*(?P<year>\d{{4}})?", re.IGNORECASE),
    (rf"(?P<month>{_MONTH})\s*(?P<day>\d\d?)\s*(?P<year>\d{{4}})?", re.IGNORECASE),
)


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
    except (ValueError, OverflowError, KeyError, OSError):  # ZoneInfo raises the last two for an invalid name.
        return None


def _parse_day_and_time(text: str, now: datetime) -> tuple[datetime, str] | None:
    clock = _CLOCK.search(text)
    zone = _parse_zone(clock["zone"]) if clock is not None else None
    day_text = f"{text[: clock.start()]} {text[clock.end() :]}" if clock is not None else text
    day_text = " ".join(word for word in day_text.replace(",", " ").split() if word.lower() not in {"at", "um"})
    if clock is None and not day_text:
        return None
    time_of_day = time() if clock is None else _parse_clock(clock)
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


def _parse_clock(match: re.Match[str]) -> time:
    hour = int(match["hour"])
    half = (match["half"] or "").lower()
    if half:
        if not 1 <= hour <= 12:
            raise ValueError(f"{hour} {half}")
        hour = hour % 12 + (12 if half == "pm" else 0)
    return time.fromisoformat(f"{hour:02}:{match['minute'] or '00'}:{match['second'] or '00'}")


def _parse_zone(text: str | None) -> tzinfo | None:
    if text is None:
        return None
    if text.upper() in ZONE_OFFSET_HOURS:
        return timezone(timedelta(hours=ZONE_OFFSET_HOURS[text.upper()]))
    if "/" in text:
        return ZoneInfo(text)
    return datetime.strptime(text.replace(":", "").ljust(5, "0"), "%z").tzinfo


def _parse_day(text: str, today: date, *, is_past: Callable[[date], bool]) -> tuple[date | None, bool]:
    """Parse a date and return `(date, is_unambiguous)`.

    The date is None if the text is not recognized.
    """
    if text in _DAYS_AGO:
        return today - timedelta(days=_DAYS_AGO[text]), True
    if ago := re.fullmatch(r"(\d{1,5}) days? ago", text):
        return today - timedelta(days=int(ago[1])), True
    if re.fullmatch(_WEEKDAY, text):
        weekday = next(number for number, name in enumerate(_WEEKDAYS) if text.startswith(name)) % 7
        days = (today - timedelta(days=back) for back in range(8))
        return next(day for day in days if day.weekday() == weekday and is_past(day)), False
    date_alone = re.sub(rf"^(?:{_WEEKDAY})\s+(?=\S)", "", text)
    for pattern, flags in _DATES:
        if match := re.fullmatch(pattern, date_alone, flags):
            month = _MONTHS.get(match["month"][:3]) or int(match["month"])
            if match["year"]:
                return date(int(match["year"]), month, int(match["day"])), True
            day = date(today.year, month, int(match["day"]))
            return day if is_past(day) else day.replace(year=today.year - 1), False
    return None, False
