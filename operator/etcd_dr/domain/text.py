"""Values in words for people: sizes, durations, moments, and how long ago something was.

Programs get the exact values in JSON. What subtracts a recorded time from the present asks here,
because clocks may be wrong:
- They differ a little, and a time ahead by no more than `MOST_SKEW` means now. What is further ahead was written by a
  clock that was wrong, or is read by one that is: then there is no age, and no figure that rests on one.
- Times that one clock wrote, or clocks that are kept in step, never contradict each other by more than `IN_STEP`: where
  they do, one was set. What is due, and what is recorded by the second, goes by that.
- A record in a store has a second witness: the store's own time of writing. Where only the record is ahead, its
  writer's clock was wrong, and the store's time counts. Where both are, this machine's clock may be behind, and nobody
  can tell from here.
"""

from __future__ import annotations

import codecs
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from etcd_dr.hints import ShellCommand, hint

# as they are, and as Go's %q and JSON write them, which may hold one another
_BREAKS = re.compile(r"(?:\s|\\+[nrt])+")
_SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB")

MOST_SKEW = timedelta(minutes=5)
"""How far two clocks may be apart without being wrong; what Kerberos allows, too."""
IN_STEP = timedelta(seconds=3)
"""How far clocks may be apart that NTP keeps, with what is rounded to seconds."""
_A_LEAP = timedelta(days=2)
"""Clocks drift by minutes, and are set wrong by hours and zones; what is further off was never set."""
COMPARE_CLOCKS = hint(
    "Check the clocks on this machine and on the machine that wrote the record, and correct any clock skew. Run "
    "this command on both machines:",
    ShellCommand("timedatectl"),
)


def size(count_bytes: int) -> str:
    """Return a size in decimal units, as etcdctl prints it: `5.4 MB`."""
    value = float(count_bytes)
    for unit in _SIZE_UNITS:
        if value < 999.5 or unit == _SIZE_UNITS[-1]:
            break
        value /= 1000
    return f"{value:.1f} {unit}" if unit != "B" and value < 9.95 else f"{value:.0f} {unit}"


def rate(count_bytes: int, seconds: float) -> str:
    """Return a transfer rate: `158 MB/s`; empty where it was too short to measure."""
    return f"{size(int(count_bytes / seconds))}/s" if seconds > 0.05 else ""


def duration(length: timedelta) -> str:
    """Return a duration in its two largest units: `0.4s`, `12s`, `3m 20s`, `4h 5m`, `9d 4h`. Negative
    ones keep a sign."""
    seconds = length.total_seconds()
    if seconds < 0:
        return f"-{duration(-length)}"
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


def long_duration(length: timedelta) -> str:
    """Return a duration as people say it, in two units at most: `2 h 5 min`, `1 min 12 s`, `41 s`.

    Seconds count below ten minutes: "1 min would be lost; the objective is 1 min" would not say which is longer.
    """
    seconds = max(length.total_seconds(), 0.0)
    if seconds < 10:
        return f"{seconds:.1f} s"
    if seconds < 600:
        minutes, rest = divmod(round(seconds), 60)
        return " ".join(f"{n} {unit}" for n, unit in ((minutes, "min"), (rest, "s")) if n)
    minutes = round(seconds / 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    words = [f"{n} {unit}" for n, unit in ((days, "d"), (hours, "h"), (minutes, "min")) if n]
    return " ".join(words[:2])


def exceeding_duration(length: timedelta, limit: timedelta) -> str:
    """Return `length` as `long_duration` does, but never in the same words as the `limit` that it exceeds."""
    words = long_duration(length)
    return f"slightly more than {words}" if length > limit and words == long_duration(limit) else words


def hours(length: timedelta) -> str:
    """Return a length of time in days, hours or minutes, for a person."""
    count = length / timedelta(hours=1)
    return f"{count / 24:.1f} days" if count >= 48 else f"{count:.1f} hours" if count >= 1 else f"{count * 60:.0f} min"


def age(moment: datetime, *, now: datetime) -> str:
    """Return how long ago `moment` was, in the largest unit that it fills twice: `90s`, `5m`, `3h`, `9d`; `in 5m`."""
    seconds = (now - moment).total_seconds()
    if seconds < 0:
        return f"in {age(now, now=moment)}" if seconds < -1 else "0s"
    for unit, unit_seconds in (("d", 86400), ("h", 3600), ("m", 60)):
        if seconds >= 2 * unit_seconds:
            return f"{int(seconds // unit_seconds)}{unit}"
    return f"{int(seconds)}s"


def moment(when: datetime) -> str:
    """Return a moment in UTC to the second: `2026-08-20 03:00:00 UTC`."""
    return when.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def count(number: int, noun: str, plural: str = "") -> str:
    """Return a number with its noun: `1 member`, `3 members`, `2 copies`."""
    return f"{number} {noun if number == 1 else plural or noun + 's'}"


def for_count(number: int, singular: str, plural: str) -> str:
    """Return the word form that agrees with a number, such as `is` or `are`."""
    return singular if number == 1 else plural


def host_and_port(host: str, port: int | str) -> str:
    """Return `host:port`, with the brackets that an IPv6 address needs."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def without_host(text: str, host: str) -> str:
    """Return the text with `HOST` in place of a host, so that messages about different hosts can be compared."""
    return re.sub(rf"(?<![\w.-]){re.escape(host)}(?![\w-]|\.\w)", "HOST", text) if host else text


def plain(text: str) -> str:
    """Return text that is safe on a terminal: control characters and other invisible ones are shown as escapes.

    Names from a bucket, a member or a database file may hold terminal sequences that rewrite what a person reads.
    """
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in text)


def one_line(said: str) -> str:
    """Return what a node, a service or a log said as one line, for a sentence or a table.

    Errors of several parts come with line breaks and tabs. What users wrote is never changed: see `plain`.
    """
    return _BREAKS.sub(" ", said).strip()


def as_utf8(body: bytes) -> bytes:
    """Return the text of a file as UTF-8 without a mark in front, as it is read everywhere but on Windows.

    PowerShell writes UTF-16 for `age-keygen > key.txt`, and Notepad a mark before UTF-8. What is no
    text stays as it is.
    """
    if body.startswith(codecs.BOM_UTF8):
        return body[len(codecs.BOM_UTF8) :]
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with suppress(UnicodeDecodeError):
            return body.decode("utf-16").encode()
    return body


def is_ahead(recorded: datetime, *, now: datetime, skew: timedelta = MOST_SKEW) -> bool:
    """Tell whether a time of something that has happened is still to come."""
    return recorded - now > skew


def time_since(recorded: datetime, *, now: datetime) -> timedelta | None:
    """Return how long ago something happened, never less than nothing; None where its time cannot be true."""
    return None if is_ahead(recorded, now=now) else max(now - recorded, timedelta(0))


def believed(recorded: datetime, *, stored_at: datetime, now: datetime) -> datetime:
    """Return the time of a record: its own, or that at which the store got it, where only the
    record's is still to come."""
    return stored_at if is_ahead(recorded, now=now) and not is_ahead(stored_at, now=now) else recorded


def likely_wrong(recorded: datetime, *, others: datetime | None, now: datetime) -> str:
    """Say whose clock is likely wrong, where a record's time is still to come. `others`: the oldest
    other time there is.

    Where that is to come as well, it is this machine's; where only this one leaps far ahead, it is not.
    """
    if others is None or is_ahead(others, now=now):
        return "this machine's clock is probably slow"
    if recorded - now > _A_LEAP:
        return "the clock was probably wrong on the machine that took the snapshot"
    return "either this machine's clock is slow, or the clock was fast on the machine that took the snapshot"


def ago(recorded: datetime, *, now: datetime) -> str:
    """Return an age for people: `5m ago`; where it cannot be true, the time itself and that it is still to come."""
    if is_ahead(recorded, now=now):
        return f"at {moment(recorded)} (in the future, which indicates clock skew)"
    return f"{age(min(recorded, now), now=now)} ago"


def table_age(recorded: datetime, *, now: datetime) -> str:
    """Return an age for a column: `5m`; where it cannot be true, that it is not known."""
    return "unknown" if is_ahead(recorded, now=now) else age(min(recorded, now), now=now)


def ahead_words(recorded: datetime, *, now: datetime) -> str:
    """Return both times of a contradiction:
    `2031-01-01 00:00:00 UTC, 1471d ahead of this machine's clock (2026-… UTC)`."""
    return f"{moment(recorded)}, {duration(recorded - now)} ahead of this machine's clock ({moment(now)})"
