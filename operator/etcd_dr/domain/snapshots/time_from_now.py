"""A time as people say it from where they stand: `10m`, `10 minutes ago`, `yesterday 18:00 CET`, `21 Dec 10:42`.

- A day without a year, or named by its weekday, is the last one that has come. A time of day alone is today's, or
  yesterday's where that is still to come. A day alone is its beginning.
- A zone is an offset, a short name that means one time only, or a place (`Europe/Berlin`); without one it is UTC.
- Whoever asks is told what was read into the words.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo

from etcd_dr.domain.backup_names import GERMAN_MONTHS, MONTHS, ZONES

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
    r"(?<![\d:.+-])(?=\d\d?(?::\d\d|\s*[ap]m\b))(?P<hour>\d\d?)(?::(?P<minute>\d\d))?(?::(?P<second>\d\d(?:\.\d{1,9})?))?(?![\d:.])"
    r"\s*(?P<half>[ap]m\b)?(?:\s*uhr\b)?"
    rf"\s*(?P<zone>[+-]\d\d:?\d\d(?!\d)|[+-]\d\d(?!\d)|[a-z]+/[a-z_/-]+|(?:{'|'.join(ZONES)})\b)?",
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


def time_from_now(text: str, *, now: datetime) -> tuple[datetime, str] | None:
    """Return the moment that these words name, and what was read into them; None: they are no such time."""
    if text.lower() == "now":
        return now, ""
    words = _PAST.fullmatch(re.sub(r"^an?\s", "1 ", text))
    parts = _PART.findall(words[1].removesuffix("ago")) if words is not None else []
    try:
        if parts and all(unit in _SECONDS for _, unit in parts):
            return now - timedelta(seconds=sum(float(number) * _SECONDS[unit] for number, unit in parts)), ""
        return _time_of_day(text, now)
    except (ValueError, OverflowError, KeyError, OSError):  # the last two: a place without a zone, a folder of zones
        return None


def _time_of_day(text: str, now: datetime) -> tuple[datetime, str] | None:
    """Return the time of a day. Raises ValueError or KeyError for a time, a day or a zone that does not exist."""
    clock = _CLOCK.search(text)
    zone = _zone(clock["zone"]) if clock is not None else None
    said = f"{text[: clock.start()]} {text[clock.end() :]}" if clock is not None else text
    said = " ".join(word for word in said.replace(",", " ").split() if word.lower() not in {"at", "um"})
    if clock is None and not said:
        return None
    found = time() if clock is None else _clock(clock)
    today = now.astimezone(zone or UTC).date()
    assumed = [] if zone is not None else ["UTC"]
    if said:
        day, is_exact = _day(said.lower(), today, is_past=lambda day: datetime.combine(day, found, zone or UTC) <= now)
        if day is None:
            return None
        if not is_exact:
            assumed.append(f"the most recent {said}")
        if clock is None:
            assumed.insert(0, "the start of the day")
    elif datetime.combine(today, found, zone or UTC) <= now:
        day = today
        assumed = [*assumed, "today"]
    else:
        day = today - timedelta(days=1)
        assumed = [*assumed, "yesterday, to avoid a time in the future"]
    return datetime.combine(day, found, zone or UTC).astimezone(UTC), ", ".join(assumed)


def _clock(found: re.Match[str]) -> time:
    hour = int(found["hour"])
    half = (found["half"] or "").lower()
    if half:
        if not 1 <= hour <= 12:
            raise ValueError(f"{hour} {half}")
        hour = hour % 12 + (12 if half == "pm" else 0)
    return time.fromisoformat(f"{hour:02}:{found['minute'] or '00'}:{found['second'] or '00'}")


def _zone(said: str | None) -> tzinfo | None:
    if said is None:
        return None
    if said.upper() in ZONES:
        return timezone(timedelta(hours=ZONES[said.upper()]))
    if "/" in said:
        from zoneinfo import ZoneInfo  # noqa: PLC0415 - rare

        return ZoneInfo(said)
    return datetime.strptime(said.replace(":", "").ljust(5, "0"), "%z").tzinfo


def _day(said: str, today: date, *, is_past: Callable[[date], bool]) -> tuple[date | None, bool]:
    """Return the day that is meant, None for other words, and whether it was said which one."""
    if said in _DAYS_AGO:
        return today - timedelta(days=_DAYS_AGO[said]), True
    if ago := re.fullmatch(r"(\d{1,5}) days? ago", said):
        return today - timedelta(days=int(ago[1])), True
    if re.fullmatch(_WEEKDAY, said):
        weekday = next(number for number, name in enumerate(_WEEKDAYS) if said.startswith(name)) % 7
        days = (today - timedelta(days=back) for back in range(8))
        return next(day for day in days if day.weekday() == weekday and is_past(day)), False
    date_alone = re.sub(rf"^(?:{_WEEKDAY})\s+(?=\S)", "", said)
    for pattern, flags in _DATES:
        if found := re.fullmatch(pattern, date_alone, flags):
            month = _MONTHS.get(found["month"][:3]) or int(found["month"])
            if found["year"]:
                return date(int(found["year"]), month, int(found["day"])), True
            day = date(today.year, month, int(found["day"]))
            return day if is_past(day) else day.replace(year=today.year - 1), False
    return None, False
