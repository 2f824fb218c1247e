"""What the name of a backup tells about it: which tool wrote it, when, and whether it is something else than it seems.

A name is a hint. It gives an imported snapshot its time and its platform, and explains what cannot be used; what the
file is, its bytes say (file_kind.py).

    etcd-snapshot-<node>-<unix>[.zip]              k3s and rke2 (on-demand-… when asked for by hand)
    <RFC 3339>_etcd[.zip]                          rke
    <RFC 3339>-<number>/etcd.backup[.gz]           kops (etcd-manager): the time is the folder's
    snapshot_<date>_<time>[__POSSIBLY_DIRTY__].db  OpenShift's cluster-backup.sh
    Full-<first>-<last revision>-<unix>[.gz]       etcd-backup-restore; Incr-… are deltas, Chunk-… parts of one
    <cluster>-<RFC 3339>.snap[.zst][.age]          talos-backup
    <file>.part                                    etcdctl and talosctl while they write

Other names, of files and of folders, may tell a time all the same (`time_in_name`), whoever gave them:
- Read are a date with a time of day (`2020-10-15T15:35:35Z`, `2024-01-31_030000`, `20240131-0300`, `20240131030000`),
  Unix seconds, and a date alone. Day, month and year may stand in any order (`31-01-2024`,
  `Wed Jan 31 03:00:00 UTC 2024`): they are put into one first.
- What can be read in two ways, or lacks a part, is a `HalfDate`: 04-05-2024, 240131, 2024-01, Wednesday. It tells no
  time, but it can contradict another clue.
- What carried a name may have changed it: `:` became `%3A`, `_`, `-`, `.` or a look-alike, and a copy got ` (1)`.
- Of two times the earlier one counts: a backup is copied, renamed and restored after it was taken, never before.
- A missing zone is UTC, a date alone the beginning of that day; `assumption` says so. What several files say together
  is better: where their names keep a steady distance from their dates, that is a time zone (`clocks_of`).
- Long hexadecimal words are identifiers and tell nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from functools import partial
from itertools import groupby, takewhile
from math import ceil
from operator import itemgetter

_OFFSETS = sorted(
    timedelta(minutes=minutes)
    for minutes in (*range(-12 * 60, 15 * 60, 60), -570, -210, -150, 210, 270, 330, 345, 390, 525, 570, 630, 765, 825)
)
"""By how much the clocks of the world are ahead of UTC."""
_WRITTEN_WITHIN = timedelta(minutes=15)
_CLOCKS_DIFFER = timedelta(minutes=1)
_FAR_APART = timedelta(minutes=30)
_ONE_HOUR = timedelta(hours=1)
_ONE_DAY = timedelta(days=1)

EARLIEST = datetime(2013, 7, 28, tzinfo=UTC)
"""etcd's first release: no snapshot is older."""
DAY_AND_ZONE = timedelta(hours=26)
"""How far a day without a time and a zone may be ahead of the truth."""

_ESCAPE = re.compile(r"%([2-7][0-9A-Fa-f])")
_MARKS = str.maketrans(
    dict.fromkeys("：﹕ː∶꞉\uf03a时時", ":")  # noqa: RUF001 - what Windows, Samba and clouds put for it
    | dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212年月", "-")
    | {"日": "_"}
)
_COPY = re.compile(
    r"^copy of |( - copy( ?\(\d+\))?| \(copy( \d+)?\)| copy( \d+)?| ?\(\d+\))(?=(\.[a-z]\w{0,6})*$)", re.IGNORECASE
)
_IDENTIFIER = re.compile(
    r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<![0-9A-Za-z])(?=\d*[a-f])[0-9a-f]{12,}(?![0-9A-Za-z])"
)
_UNIX = re.compile(r"(?<!\d)(1[3-9]\d{8})(?:\d{3}){0,3}(?![0-9A-Za-z])", re.ASCII)
_JOB = re.compile(r"-(2[2-9]\d{6}|3\d{7})-[a-z0-9]{5}(?![0-9A-Za-z])", re.ASCII)
"""The pod of a CronJob, whose job is named after the minute of its schedule, counted from 1970."""
ZONES = {"Z": 0, "UTC": 0, "GMT": 0, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "JST": 9} | {
    "EST": -5,
    "EDT": -4,
    "CDT": -5,
    "MST": -7,
    "MDT": -6,
    "PST": -8,
    "PDT": -7,
}
"""Hours from UTC. CST and IST are not here: each is the time of several countries."""
_DATE = re.compile(
    r"(?<!\d)(?P<year>20\d\d)(?P<mark>[-_.: ]?)(?P<month>\d\d|(?<=\D)\d)(?P=mark)(?P<day>\d\d|(?<=\D)\d(?!\d))"
    r"(?:(?P<between>[ _.,@-]{0,3}(?:T|at[ _-])?[_-]?)(?P<hour>\d\d|\d(?=[:._-]\d\d))"
    r"(?:(?P<colon>[:_.h -]?)(?P<minute>\d\d)(?:(?P=colon)(?P<second>\d\d)(?:[.,]\d{1,9}(?=Z|[+-]))?)?|(?!\.?\d))"
    rf"(?:[ ._-]?(?P<half>[ap])m(?![a-z]))?"
    rf"(?P<zone>[ _-]?(?:{'|'.join(ZONES)})(?![a-z])| ?[+-]\d\d[:_-]?\d\d)?)?(?!\d)",
    re.ASCII | re.IGNORECASE,
)
_FLAGS = re.ASCII | re.IGNORECASE
"""Of the patterns below. They are rarely needed, and compiled when they are."""
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
GERMAN_MONTHS = {"mär": "mar", "mai": "may", "okt": "oct", "dez": "dec"}
_MONTH = (
    r"(?:jan(?:uary?)?|feb(?:ruary?)?|mar(?:ch)?|apr(?:il)?|ma[iy]|jun[ei]?|jul[iy]?|aug(?:ust)?|sept?(?:ember)?"
    r"|o[ck]t(?:ober)?|nov(?:ember)?|de[cz](?:ember)?)(?![a-z])"
)
"""English and German, whose short forms are much the same."""
_DAY_AND_MONTH = (
    rf"(?:(?<!\d)(?P<day>\d\d?)(?:st|nd|rd|th)?[ ._-]{{0,2}}(?P<month>{_MONTH})"
    rf"|(?<![a-z])(?P<month_>{_MONTH})[ ._-]{{0,2}}(?P<day_>\d\d?)(?!\d)(?:st|nd|rd|th)?)"
)
_WORDED = (
    rf"{_DAY_AND_MONTH}(?P<time>[ ._,-]+\d\d?[:._-]\d\d(?:[:._-]\d\d)?(?:[ ._-][ap]m)?(?:[ ._-][a-z]{{3,4}})?)?"
    r"[ ._,-]{0,2}(?P<year>20\d\d)(?!\d)"
)
_YEAR_AND_WORD = rf"(?<!\d)(?P<year>20\d\d)[ ._-]?(?P<month>{_MONTH})[ ._-]?(?P<day>\d\d?)(?!\d)"
_YEAR_LAST = r"(?<!\d)(?<!\d[-_.])(?:(\d\d?)([-_.: ])(\d\d?)\2|(\d\d)(\d\d))(20\d\d)(?=(?:\d{4}(?:\d\d)?)?(?!\d))"
_SHORT_YEAR = (
    # Neither a part of an address nor of a version: 10-12-16-20, v20.10.17.
    r"(?<![0-9A-Za-z])(?<!\d[-_.])(\d\d)([-_.]?)(\d\d)\2(\d\d)(?=(?:\d{4}(?:\d\d)?)?(?![0-9A-Za-z]))(?!\2\d{1,3}(?!\d|\2\d))"
)
_YEAR = r"(?<![0-9.])(20\d\d)(?:[-_.]?(0[1-9]|1[0-2])|[0-3]\d\d)?(?!\d)"
_MONTH_ALONE = rf"(?<![a-z])({_MONTH})(?=[^0-9a-z]*(?:\.[a-z]\w*)*$)"
_DAY_OF_YEAR = _DAY_AND_MONTH
_WEEKDAY = (
    r"(?<![0-9a-z])(?:(mon)(?:day)?|(tue)(?:s(?:day)?)?|(wed)(?:nesday)?|(thu)(?:rs(?:day)?)?|(fri)(?:day)?|(sat)(?:urday)?"
    r"|(sun)(?:day)?)(?![0-9a-z])"
)
_PART_OF_DATE = rf"(?:[a-z]+=|[ymdh])?(\d[\d_-]*|\d\d?\.\d\d?\.20\d\d)|({_MONTH})"
_INSIDE_A_MEMBER = ("member", "snap")
"""The folders that etcd makes itself, between a member's data directory and its database."""
_NEAR_FOLDERS, _DATE_FOLDERS = 2, 4
"""How far above a file a folder's name still speaks of it, alone or as one part of year/month/day/hour."""


@dataclass(frozen=True, slots=True)
class NamedTime:
    """`moment` is aware, and exact only where `assumption` is empty. `is_day`: no time of day is known."""

    moment: datetime
    assumption: str = ""
    is_day: bool = False


@dataclass(frozen=True, slots=True)
class HalfDate:
    """What a name says of a day without telling which one: `said` as it stands there, and its readings.

    Each is a year, a month, a day and a weekday (0: Monday); None: not said.
    """

    said: str
    readings: tuple[tuple[int | None, int | None, int | None, int | None], ...]

    def allows(self, moment: datetime) -> bool:
        """Tell whether it may be this moment, on a clock of any zone."""
        days = [moment + timedelta(hours=hours) for hours in (-12, 0, 14)]
        told = [(day.year, day.month, day.day, day.weekday()) for day in days]
        return any(
            all(part in (None, true) for part, true in zip(reading, day, strict=True))
            for reading in self.readings
            for day in told
        )


def original_name(name: str) -> str:
    """Return a name as it was before browsers, file systems and copies changed it."""
    unescaped = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), name).translate(_MARKS)
    return _COPY.sub("", unescaped)


def time_in_name(name: str) -> NamedTime | None:
    """Return the time that the name of one file or folder tells, or None."""
    text = _in_order(name)
    return min(
        (*_unix_times(text), *_job_times(text), *_dates(text)),
        key=lambda time: (time.is_day, time.moment),
        default=None,
    )


def clocks_of(files: Sequence[tuple[datetime, datetime]]) -> list[timedelta]:
    """Return by how much the clock was ahead of UTC that gave each file its name; 0 where that cannot be told.

    `files` are of one series, in order: the time in the name, read as UTC, and the date of the file. Two neighbours at
    the same distance tell a zone. Files that were copied together do not have that: their dates lie together, and their
    names apart.
    """
    offsets = [_offset_between(named, written) for named, written in files]
    steady = [
        offset is not None and offset in (_next_one(files, offsets, at, step=-1), _next_one(files, offsets, at, step=1))
        for at, offset in enumerate(offsets)
    ]
    clock = next((offset for offset, is_steady in zip(offsets, steady, strict=True) if is_steady), None) or timedelta()
    found = []
    for offset, is_steady in zip(offsets, steady, strict=True):
        clock = offset if is_steady and offset is not None else clock
        found.append(clock)
    if any(steady) and offsets[-1] is not None and abs(offsets[-1] - clock) <= _ONE_HOUR:
        found[-1] = offsets[-1]  # the first one since the clock went forward or back
    return found


def _offset_between(named: datetime, written: datetime) -> timedelta | None:
    """Return the zone of a clock that gave this name just before the file was written; None: there is none."""
    ahead = named - written
    offset = next((each for each in _OFFSETS if each >= ahead - _CLOCKS_DIFFER), None)
    return offset if offset is not None and offset - ahead <= _WRITTEN_WITHIN else None


def _next_one(
    files: Sequence[tuple[datetime, datetime]], offsets: Sequence[timedelta | None], at: int, *, step: int
) -> timedelta | None:
    """Return the offset of the next file, or the one before, that is so far away that both cannot
    have been copied at once."""
    others = range(at + step, len(files) if step > 0 else -1, step)
    return next((offsets[each] for each in others if abs(files[each][0] - files[at][0]) >= _FAR_APART), None)


def clocks_of_days(files: Sequence[tuple[datetime, datetime]]) -> list[timedelta]:
    """Return the same as `clocks_of` for names that tell a day alone. West of Greenwich an evening is
    the next day in UTC.

    A file that was written hours after its day had ended counts as one of that evening where a neighbouring day has
    such dates, too, and both were not written together.
    """
    last = {day: max(written for _, written in of_day) for day, of_day in groupby(files, key=itemgetter(0))}
    days = list(last)
    clocks = {}
    for at, day in enumerate(days):
        others = [
            other for other in (*days[max(at - 1, 0) : at], *days[at + 1 : at + 2]) if _is_of_day(other, last[other])
        ]
        late = last[day] - day - _ONE_DAY
        is_evening = _is_of_day(day, last[day]) and any(abs(last[day] - last[other]) >= _FAR_APART for other in others)
        clocks[day] = -_ONE_HOUR * ceil(late / _ONE_HOUR) if is_evening and late > timedelta() else timedelta()
    return [clocks[day] for day, _ in files]


def _is_of_day(day: datetime, written: datetime) -> bool:
    return timedelta() <= written - day < _ONE_DAY - _OFFSETS[0]


def series_of(name: str) -> str:
    """Return what the names of one series of backups have in common: all but numbers, months and weekdays."""
    return re.sub(rf"\d+|(?<![a-z]){_MONTH}|{_WEEKDAY}", "0", name, flags=_FLAGS)


def half_date_in_name(name: str) -> HalfDate | None:
    """Return what a name that tells no time says of one."""
    return next(_half_dates(_in_order(name)), None)


def _half_dates(text: str) -> Iterator[HalfDate]:
    if match := re.search(_YEAR_LAST, text, _FLAGS):
        yield HalfDate(match[0], tuple((day.year, day.month, day.day, None) for day in _days_of(match)))
    for match in re.finditer(_SHORT_YEAR, text, _FLAGS):
        first = int(match[1])
        second = int(match[3])
        third = int(match[4])
        orders = ((first, second, third), (third, second, first), (third, first, second))
        days = {day for year, month, day_ in orders if (day := _day(2000 + year, month, day_))}
        if days:
            yield HalfDate(match[0], tuple((day.year, day.month, day.day, None) for day in sorted(days)))
    if match := re.search(_YEAR, text, _FLAGS):
        yield HalfDate(match[0], ((int(match[1]), int(match[2]) if match[2] else None, None, None),))
    if match := re.search(_DAY_OF_YEAR, text, _FLAGS):
        yield HalfDate(match[0], ((None, _month_of(match), int(match["day"] or match["day_"]), None),))
    if match := re.search(_MONTH_ALONE, text, _FLAGS):
        yield HalfDate(match[0], ((None, _month_number(match[1]), None, None),))
    if match := re.search(_WEEKDAY, text, _FLAGS):
        yield HalfDate(match[0], ((None, None, None, (match.lastindex or 1) - 1),))


def time_in_folders(folders: Sequence[str]) -> NamedTime | None:
    """Return the time that the folders above a file tell; the outermost comes first, and the nearest
    that tells one counts.

    kops keeps each backup as `2020-10-15T15:35:35Z-000001/etcd.backup.gz`, people as `2024/01/31/etcd.db`.
    """
    near = _near(folders)
    return next((time for name in (_calendar(near), *near[:_NEAR_FOLDERS]) if (time := time_in_name(name))), None)


def half_date_in_folders(folders: Sequence[str]) -> HalfDate | None:
    """Return what folders that tell no time say of one. Only names that are nothing but dates count."""
    return half_date_in_name(_calendar(_near(folders)))


def _near(folders: Sequence[str]) -> list[str]:
    return [name for name in folders if name not in _INSIDE_A_MEMBER][::-1][:_DATE_FOLDERS]


def _calendar(near: Sequence[str]) -> str:
    """Return the date that folders spell together: `2024/01/31`, `year=2024/month=01/day=31`."""
    parts = takewhile(bool, (re.fullmatch(_PART_OF_DATE, name, _FLAGS) for name in near))
    return "-".join([part[1] or part[2] for part in parts if part][::-1])


def _in_order(name: str) -> str:
    """Return a name whose dates begin with the year, as far as there is one reading, and without identifiers."""
    text = _IDENTIFIER.sub("#", original_name(name))
    if any(month in text.lower() for month in (*MONTHS, *GERMAN_MONTHS)):
        for pattern in (_YEAR_AND_WORD, _WORDED):
            text = re.sub(pattern, _with_numbers, text, flags=_FLAGS)
    return re.sub(
        _YEAR_LAST,
        lambda match: f"{days[0]:%Y-%m-%d}" if len(days := _days_of(match)) == 1 else match[0],
        text,
        flags=_FLAGS,
    )


def _with_numbers(match: re.Match[str]) -> str:
    groups = match.groupdict()
    day = int(groups["day"] or groups["day_"])
    return f"{match['year']}-{_month_of(match):02}-{day:02}{groups.get('time') or ''}"


def _month_of(match: re.Match[str]) -> int:
    groups = match.groupdict()
    return _month_number(groups["month"] or groups.get("month_") or "")


def _month_number(name: str) -> int:
    word = name[:3].lower()
    return MONTHS.index(GERMAN_MONTHS.get(word, word)) + 1


def _days_of(match: re.Match[str]) -> list[datetime]:
    """Return the days that two numbers before a year may mean."""
    first = int(match[1] or match[4])
    second = int(match[3] or match[5])
    return sorted({day for pair in ((first, second), (second, first)) if (day := _day(int(match[6]), *pair))})


def _day(year: int, month: int, day: int) -> datetime | None:
    try:
        midnight = datetime(year, month, day, tzinfo=UTC)
    except ValueError:
        return None
    return midnight if midnight >= EARLIEST else None


def _unix_times(text: str) -> Iterator[NamedTime]:
    for match in _UNIX.finditer(text):
        if (moment := _from_unix(match[1])) is not None:
            yield NamedTime(moment)


def _job_times(text: str) -> Iterator[NamedTime]:
    for match in _JOB.finditer(text):
        yield NamedTime(datetime.fromtimestamp(int(match[1]) * 60, UTC))


def _dates(text: str) -> Iterator[NamedTime]:
    for match in _DATE.finditer(text):
        midnight = _day(*(int(match[part]) for part in ("year", "month", "day")))
        if midnight is not None:
            time = _with_hour(midnight, match) if match["hour"] else None
            yield time or NamedTime(midnight, "the snapshot was taken at 00:00 UTC on that day", is_day=True)


def _with_hour(midnight: datetime, match: re.Match[str]) -> NamedTime | None:
    hour = int(match["hour"])
    if match["half"]:
        hour = hour % 12 + (12 if match["half"] in "pP" else 0)
    try:
        local = midnight.replace(hour=hour, minute=int(match["minute"] or 0), second=min(int(match["second"] or 0), 59))
    except ValueError:
        return None
    zone = (match["zone"] or "").strip(" _").upper()
    if (hours := ZONES.get(zone.lstrip("-"))) is not None:
        return NamedTime(local - timedelta(hours=hours))
    # `-0001` behind a time without a T is more likely a number than a zone.
    if zone.startswith("+") or (zone and match["between"].upper() == "T"):
        hours = int(zone[1:3])
        minutes = int(zone[-2:])
        if hours <= 14 and minutes in (0, 30, 45):
            offset = timedelta(hours=hours, minutes=minutes)
            return NamedTime(local.replace(tzinfo=timezone(-offset if zone[0] == "-" else offset)).astimezone(UTC))
    # Two digits behind a day may be the hour, or count the backups of that day: their order is the same.
    return NamedTime(local, "the time is in UTC", is_day=not match["minute"])


@dataclass(frozen=True, slots=True)
class NameFacts:
    """What a file name tells. `platform` is a word for the manifest; `taken_at` is aware, and exact only where
    `assumption` is empty; where it `is_rough`, only a day is known, or a folder told it. `half_date` is what a name
    without a time says of one. `unusable` says why a file of this name is no whole snapshot, `advice` what to do."""

    platform: str = "etcd"
    taken_at: datetime | None = None
    assumption: str = ""
    is_rough: bool = False
    half_date: HalfDate | None = None
    node: str | None = None
    last_revision: int | None = None
    warning: str = ""
    unusable: str = ""
    advice: str = ""

    def by_clock(self, ahead: timedelta) -> NameFacts:
        """Return it as a clock gave it that was ahead of UTC; an exact time, or a day, stays what it is."""
        if self.taken_at is None or not self.assumption or self.is_rough or not ahead:
            return self
        return replace(self, taken_at=self.taken_at - ahead, assumption=f"the time is in {timezone(ahead)}")


def read_file_name(path: str) -> NameFacts:
    """Return what the name of a file tells, and the folders above it, as many as `path` has."""
    *folders, name = path.split("/")
    known = _known_name("/".join([*folders[-1:], name]), _IN_FOLDERS) or _known_name(name, _NAMES) or NameFacts()
    if known.taken_at is not None or known.unusable:
        return known
    if (time := time_in_name(name)) is not None:
        return replace(known, taken_at=time.moment, assumption=time.assumption, is_rough=time.is_day)
    if (half := half_date_in_name(name)) is not None:
        return replace(known, half_date=half)
    if name[:1].isdigit():
        folders.append(name.partition(".")[0])  # 2024/01/31.db
    if (time := time_in_folders(folders)) is not None:
        return replace(
            known, taken_at=time.moment, assumption="the directory name contains the backup date", is_rough=True
        )
    return replace(known, half_date=half_date_in_folders(folders))


def _known_name(name: str, names: _Names) -> NameFacts | None:
    original = original_name(name)
    for pattern, found in names:
        match = re.fullmatch(pattern, original, re.ASCII)
        if match:
            return found if isinstance(found, NameFacts) else found(match)
    return None


def _openshift(match: re.Match[str]) -> NameFacts:
    try:
        taken_at = datetime.strptime(f"{match['date']} {match['time']}", "%Y-%m-%d %H%M%S").replace(tzinfo=UTC)
    except ValueError:
        return NameFacts(platform="openshift")
    warning = (
        "cluster-backup.sh was run with --force while cluster operators were progressing" if match["dirty"] else ""
    )
    return NameFacts(platform="openshift", taken_at=taken_at, assumption="the node's time zone is UTC", warning=warning)


def _backup_restore(match: re.Match[str]) -> NameFacts:
    unusable = advice = ""
    if match["kind"] == "Incr":
        unusable = "a delta snapshot of etcd-backup-restore, which contains only the changes since a full snapshot"
        advice = f"Import the newest Full-… file before revision {int(match['first'])} instead."
    elif match["kind"] == "Chunk":
        unusable = "a chunk of an incomplete etcd-backup-restore upload"
        advice = "Import the newest Full-… file instead."
    elif match["suffix"] == ".Z":
        unusable = (
            "an etcd-backup-restore snapshot compressed with Go's LZW format, which standard tools cannot decompress"
        )
        advice = "Set the compression policy to gzip, take a new full snapshot, and import that snapshot."
    return NameFacts(
        "etcd-backup-restore",
        _from_unix(match["unix"]),
        last_revision=int(match["last"]),
        unusable=unusable,
        advice=advice,
    )


def _in_rfc3339(match: re.Match[str], *, platform: str) -> NameFacts:
    time = time_in_name(match["time"])
    return NameFacts(platform, time.moment if time is not None and not time.is_day else None)


_RFC_3339 = r"(?P<time>\d{4}-\d{2}-\d{2}T\d{2}[:_-]?\d{2}[:_-]?\d{2}(?:Z|[+-]\d{2}[:_]?\d{2}))"
_ENVELOPES = r"(?:\.(?:gz|zst|xz|bz2|age|zip|enc))*"

_Names = tuple[tuple[str, Callable[[re.Match[str]], NameFacts] | NameFacts], ...]

_IN_FOLDERS: _Names = ((rf"{_RFC_3339}-\d{{6}}/etcd\.backup{_ENVELOPES}", partial(_in_rfc3339, platform="kops")),)
"""Names that tell something together with that of their folder."""

_NAMES: _Names = (
    (
        r"[0-9a-f]{16}-[0-9a-f]{16}\.snap(?:\.db)?(?:\.broken)?",
        NameFacts(
            unusable="an etcd raft snapshot, which contains the cluster membership but no keys",
            advice="Use the file member/snap/db from the same data directory.",
        ),
    ),
    (
        r"[0-9a-f]{16}-[0-9a-f]{16}\.wal(?:\.broken)?|.*\.wal|\d+\.tmp",
        NameFacts(
            unusable="an etcd write-ahead log, which contains raft entries instead of the database",
            advice="Use the file member/snap/db from the same data directory.",
        ),
    ),
    (
        r".*\.part(?:\d+)?",
        NameFacts(
            warning="the file may be incomplete: etcdctl and talosctl use the .part suffix while they write a snapshot"
        ),
    ),
    (
        r"static_kuberesources_.*\.tar\.gz",
        NameFacts(
            platform="openshift",
            unusable="an OpenShift archive of static pod resources, not a snapshot",
            advice="Import the snapshot_….db file from the same directory. Keep this archive too, because a restore "
            "needs both files.",
        ),
    ),
    (
        rf"snapshot_(?P<date>\d{{4}}-\d{{2}}-\d{{2}})_(?P<time>\d{{6}})(?P<dirty>__POSSIBLY_DIRTY__)?\.db{_ENVELOPES}",
        _openshift,
    ),
    (
        (
            r"(?P<kind>Full|Incr|Chunk)-(?P<first>\d{1,19})-(?P<last>\d{1,19})-(?P<unix>\d{9,10})"
            rf"(?P<suffix>\.gz|\.zlib|\.Z)?(?:\.final)?{_ENVELOPES}"
        ),
        _backup_restore,
    ),
    (rf"(?P<cluster>.{{1,200}}?)-{_RFC_3339}\.snap{_ENVELOPES}", partial(_in_rfc3339, platform="talos")),
    (rf"{_RFC_3339}_etcd{_ENVELOPES}", partial(_in_rfc3339, platform="rke")),
    (
        rf"(?:etcd-snapshot|on-demand)-(?P<node>.{{1,200}}?)-(?P<unix>\d{{10}}){_ENVELOPES}",
        lambda match: NameFacts("k3s", _from_unix(match["unix"]), node=match["node"]),
    ),
)


def _from_unix(text: str) -> datetime | None:
    moment = datetime.fromtimestamp(int(text), UTC)
    return moment if moment >= EARLIEST else None
