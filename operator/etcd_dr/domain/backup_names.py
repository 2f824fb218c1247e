"""Parses backup file names to find the tool that wrote a backup and the time it was taken.

A name is only a hint. The file's format is always detected from its content (`domain/external_backups/file_kind.py`).
The following naming schemes are recognized:

    etcd-snapshot-<node>-<unix>[.zip]              k3s and RKE2 (on-demand-… for manual snapshots)
    <RFC 3339>_etcd[.zip]                          RKE
    <RFC 3339>-<number>/etcd.backup[.gz]           kops (etcd-manager)
    snapshot_<date>_<time>[__POSSIBLY_DIRTY__].db  OpenShift's cluster-backup.sh
    Full-<first>-<last revision>-<unix>[.gz]       etcd-backup-restore (Incr-… for deltas, Chunk-… for upload parts)
    <cluster>-<RFC 3339>.snap[.zst][.age]          talos-backup
    <file>.part                                    incomplete output of etcdctl and talosctl

Any other file or folder name is searched for a timestamp:

- Unix times and dates with an optional time of day are accepted, such as `2024-01-31_030000`, `20240131-0300`,
  `31-01-2024` and `Wed Jan 31 03:00:00 UTC 2024`. Long hexadecimal strings are treated as IDs and ignored.
- An ambiguous or incomplete date becomes a `PartialDate`, which is only used to cross-check other evidence.
- If a name contains two times, the earlier time is used, because a backup is copied or renamed after it is taken.
- The time zone defaults to UTC, and the time of day to midnight. For a series of files, `infer_utc_offsets` can
  derive the time zone from their modification times.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from functools import lru_cache, partial
from itertools import groupby, takewhile
from math import ceil
from operator import itemgetter

_UTC_OFFSETS = sorted(
    timedelta(minutes=minutes)
    for minutes in (*range(-12 * 60, 15 * 60, 60), -570, -210, -150, 210, 270, 330, 345, 390, 525, 570, 630, 765, 825)
)
_MAX_WRITE_DELAY = timedelta(minutes=15)
_SKEW_TOLERANCE = timedelta(minutes=1)
_MIN_NEIGHBOR_GAP = timedelta(minutes=30)
_ONE_HOUR = timedelta(hours=1)
_ONE_DAY = timedelta(days=1)

FIRST_ETCD_RELEASE = datetime(2013, 7, 28, tzinfo=UTC)
"""The date of the first etcd release. No snapshot can be older."""
MAX_DATE_ERROR = timedelta(hours=26)
"""The maximum difference between a backup's actual time and a date that has no time of day or time zone."""

_ESCAPE = re.compile(r"%([2-7][0-9A-Fa-f])")
_SEPARATOR_REPLACEMENTS = str.maketrans(
    dict.fromkeys("：﹕ː∶꞉\uf03a时時", ":")  # noqa: RUF001 - Windows, Samba and cloud drives substitute these for a colon
    | dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2212年月", "-")
    | {"日": "_"}
)
_COPY_MARKER = re.compile(
    r"^copy of |( - copy( ?\(\d+\))?| \(copy( \d+)?\)| copy( \d+)?| ?\(\d+\))(?=(\.[a-z]\w{0,6})*$)", re.IGNORECASE
)
_IDENTIFIER = re.compile(
    r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<![0-9A-Za-z])(?=\d*[a-f])[0-9a-f]{12,}(?![0-9A-Za-z])"
)
_UNIX_TIME = re.compile(r"(?<!\d)(1[3-9]\d{8})(?:\d{3}){0,3}(?![0-9A-Za-z])", re.ASCII)
_CRONJOB_POD = re.compile(r"-(2[2-9]\d{6}|3\d{7})-[a-z0-9]{5}(?![0-9A-Za-z])", re.ASCII)
"""Matches the name of a CronJob's pod, which contains the scheduled time in minutes since the Unix epoch."""
ZONE_OFFSET_HOURS = {"Z": 0, "UTC": 0, "GMT": 0, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "JST": 9} | {
    "EST": -5,
    "EDT": -4,
    "CDT": -5,
    "MST": -7,
    "MDT": -6,
    "PST": -8,
    "PDT": -7,
}
"""Maps time zone abbreviations to UTC offsets in hours. CST and IST are omitted as ambiguous."""
_DATE = re.compile(
    r"(?<!\d)(?P<year>20\d\d)(?P<mark>[-_.: ]?)(?P<month>\d\d|(?<=\D)\d)(?P=mark)(?P<day>\d\d|(?<=\D)\d(?!\d))"
    r"(?:(?P<between>[ _.,@-]{0,3}(?:T|at[ _-])?[_-]?)(?P<hour>\d\d|\d(?=[:._-]\d\d))"
    r"(?:(?P<colon>[:_.h -]?)(?P<minute>\d\d)(?:(?P=colon)(?P<second>\d\d)(?:[.,]\d{1,9}(?=Z|[+-]))?)?|(?!\.?\d))"
    rf"(?:[ ._-]?(?P<half>[ap])m(?![a-z]))?"
    rf"(?P<zone>[ _-]?(?:{'|'.join(ZONE_OFFSET_HOURS)})(?![a-z])| ?[+-]\d\d[:_-]?\d\d)?)?(?!\d)",
    re.ASCII | re.IGNORECASE,
)
_FLAGS = re.ASCII | re.IGNORECASE
"""The regular expression flags for the patterns below.

The patterns are compiled on first use because they are rarely needed.
"""
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
GERMAN_MONTHS = {"mär": "mar", "mai": "may", "okt": "oct", "dez": "dec"}
_MONTH = (
    r"(?:jan(?:uary?)?|feb(?:ruary?)?|mar(?:ch)?|apr(?:il)?|ma[iy]|jun[ei]?|jul[iy]?|aug(?:ust)?|sept?(?:ember)?"
    r"|o[ck]t(?:ober)?|nov(?:ember)?|de[cz](?:ember)?)(?![a-z])"
)
"""Matches English and German month names and their abbreviations."""
_DAY_AND_MONTH = (
    rf"(?:(?<!\d)(?P<day>\d\d?)(?:st|nd|rd|th)?[ ._-]{{0,2}}(?P<month>{_MONTH})"
    rf"|(?<![a-z])(?P<month_>{_MONTH})[ ._-]{{0,2}}(?P<day_>\d\d?)(?!\d)(?:st|nd|rd|th)?)"
)
_MONTH_NAME_THEN_YEAR = (
    rf"{_DAY_AND_MONTH}(?P<time>[ ._,-]+\d\d?[:._-]\d\d(?:[:._-]\d\d)?(?:[ ._-][ap]m)?(?:[ ._-][a-z]{{3,4}})?)?"
    r"[ ._,-]{0,2}(?P<year>20\d\d)(?!\d)"
)
_YEAR_THEN_MONTH_NAME = rf"(?<!\d)(?P<year>20\d\d)[ ._-]?(?P<month>{_MONTH})[ ._-]?(?P<day>\d\d?)(?!\d)"
_YEAR_LAST = r"(?<!\d)(?<!\d[-_.])(?:(\d\d?)([-_.: ])(\d\d?)\2|(\d\d)(\d\d))(20\d\d)(?=(?:\d{4}(?:\d\d)?)?(?!\d))"
_SHORT_YEAR = (
    # The lookarounds exclude IP addresses and versions, such as 10-12-16-20 and v20.10.17.
    r"(?<![0-9A-Za-z])(?<!\d[-_.])(\d\d)([-_.]?)(\d\d)\2(\d\d)"
    r"(?=(?:\d{4}(?:\d\d)?)?(?![0-9A-Za-z]))(?!\2\d{1,3}(?!\d|\2\d))"
)
_YEAR = r"(?<![0-9.])(20\d\d)(?:[-_.]?(0[1-9]|1[0-2])|[0-3]\d\d)?(?!\d)"
_MONTH_ONLY = rf"(?<![a-z])({_MONTH})(?=[^0-9a-z]*(?:\.[a-z]\w*)*$)"
_WEEKDAY = (
    r"(?<![0-9a-z])(?:(mon)(?:day)?|(tue)(?:s(?:day)?)?|(wed)(?:nesday)?|(thu)(?:rs(?:day)?)?"
    r"|(fri)(?:day)?|(sat)(?:urday)?"
    r"|(sun)(?:day)?)(?![0-9a-z])"
)
_PART_OF_DATE = rf"(?:[a-z]+=|[ymdh])?(\d[\d_-]*|\d\d?\.\d\d?\.20\d\d)|({_MONTH})"
_ETCD_FOLDERS = ("member", "snap")
"""The folders in the path from a member's data directory to its database file."""
_MAX_DATED_FOLDERS = 2
"""The number of parent folders whose names are searched for a complete date."""
_MAX_DATE_PART_FOLDERS = 4
"""The maximum number of nested folders whose names are combined into a date, as in year/month/day/hour."""


@dataclass(frozen=True, slots=True)
class NameTimestamp:
    """A timezone-aware timestamp that was parsed from a file or folder name.

    `assumption` describes any guess that the parser made, and is empty for an exact time. `is_date_only` is true if the
    time of day is unknown.
    """

    timestamp: datetime
    assumption: str = ""
    is_date_only: bool = False


@dataclass(frozen=True, slots=True)
class PartialDate:
    """An ambiguous or incomplete date in a name, such as `04-05-2024`, `2024-01` or `Wednesday`.

    Each interpretation is a tuple of year, month, day and weekday (0 is Monday), with None for unspecified parts.
    """

    text: str
    interpretations: tuple[tuple[int | None, int | None, int | None, int | None], ...]

    def matches(self, timestamp: datetime) -> bool:
        """Return whether `timestamp` could fall on this date, allowing for time zones and ambiguous formats."""
        days = [timestamp + timedelta(hours=hours) for hours in (-12, 0, 14)]
        local_dates = [(day.year, day.month, day.day, day.weekday()) for day in days]
        return any(
            all(part in (None, actual) for part, actual in zip(interpretation, day, strict=True))
            for interpretation in self.interpretations
            for day in local_dates
        )


def normalize_file_name(name: str) -> str:
    """Undo the changes that browsers and file systems make to a file name.

    For example, `%3A` is converted back to `:`, and a suffix such as ` (1)` is removed.
    """
    unescaped = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), name).translate(_SEPARATOR_REPLACEMENTS)
    return _COPY_MARKER.sub("", unescaped)


def time_in_name(name: str) -> NameTimestamp | None:
    text = _normalize_dates(name)
    return min(
        (*_unix_times(text), *_cronjob_times(text), *_dates(text)),
        key=lambda time: (time.is_date_only, time.timestamp),
        default=None,
    )


def infer_utc_offsets(files: Sequence[tuple[datetime, datetime]]) -> list[timedelta]:
    """Infer the UTC offset of the timestamp in each file name by comparing it with the modification time.

    `files` contains (name timestamp parsed as UTC, modification time) pairs for one backup series, oldest first.
    Unknown offsets default to zero.

    An offset is accepted only if two consecutive files agree on it. This rules out files that were copied in bulk,
    whose modification times are nearly identical regardless of their names.
    """
    offsets = [_offset_between(named_at, modified_at) for named_at, modified_at in files]
    steady = [
        offset is not None
        and offset
        in (_neighbor_offset(files, offsets, index, step=-1), _neighbor_offset(files, offsets, index, step=1))
        for index, offset in enumerate(offsets)
    ]
    current_offset = (
        next((offset for offset, is_steady in zip(offsets, steady, strict=True) if is_steady), None) or timedelta()
    )
    inferred = []
    for offset, is_steady in zip(offsets, steady, strict=True):
        current_offset = offset if is_steady and offset is not None else current_offset
        inferred.append(current_offset)
    if any(steady) and offsets[-1] is not None and abs(offsets[-1] - current_offset) <= _ONE_HOUR:
        inferred[-1] = offsets[-1]  # This may be the first file after a daylight saving time change.
    return inferred


def _offset_between(named_at: datetime, modified_at: datetime) -> timedelta | None:
    """Infer a UTC offset from the local time in a file's name and the file's modification time.

    The offset is chosen so that `named_at` falls shortly before `modified_at`. Returns None if no time zone has such an
    offset.
    """
    ahead = named_at - modified_at
    offset = next((candidate for candidate in _UTC_OFFSETS if candidate >= ahead - _SKEW_TOLERANCE), None)
    return offset if offset is not None and offset - ahead <= _MAX_WRITE_DELAY else None


def _neighbor_offset(
    files: Sequence[tuple[datetime, datetime]], offsets: Sequence[timedelta | None], index: int, *, step: int
) -> timedelta | None:
    """Return the UTC offset of the previous or next file, depending on `step`, or None if it is unknown.

    Neighbors whose file name timestamp is within `_MIN_NEIGHBOR_GAP` of the current file's are skipped. If such files
    were copied together, they would agree on an incorrect offset.
    """
    others = range(index + step, len(files) if step > 0 else -1, step)
    return next(
        (offsets[other] for other in others if abs(files[other][0] - files[index][0]) >= _MIN_NEIGHBOR_GAP), None
    )


def infer_utc_offsets_from_dates(files: Sequence[tuple[datetime, datetime]]) -> list[timedelta]:
    """Infer the UTC offset of each file in a backup series with date-only file names.

    West of UTC, an evening backup's modification date can be one day later than the date in its name. Copying a file
    later has the same effect. To rule out a bulk copy, an offset is inferred only if an adjacent backup has a distinct
    modification time that is also consistent with its name.
    """
    last_modified = {
        day: max(modified_at for _, modified_at in day_files) for day, day_files in groupby(files, key=itemgetter(0))
    }
    days = list(last_modified)
    offsets = {}
    for index, day in enumerate(days):
        neighbors = [
            other
            for other in (*days[max(index - 1, 0) : index], *days[index + 1 : index + 2])
            if _may_be_same_local_day(other, last_modified[other])
        ]
        delay = last_modified[day] - day - _ONE_DAY
        is_evening = _may_be_same_local_day(day, last_modified[day]) and any(
            abs(last_modified[day] - last_modified[other]) >= _MIN_NEIGHBOR_GAP for other in neighbors
        )
        offsets[day] = -_ONE_HOUR * ceil(delay / _ONE_HOUR) if is_evening and delay > timedelta() else timedelta()
    return [offsets[day] for day, _ in files]


def _may_be_same_local_day(day: datetime, modified_at: datetime) -> bool:
    return timedelta() <= modified_at - day < _ONE_DAY - _UTC_OFFSETS[0]


def series_key(name: str) -> str:
    """Return a key for grouping the files of a backup series.

    The key is the file name with numbers, months and weekdays replaced by a placeholder.
    """
    return re.sub(rf"\d+|(?<![a-z]){_MONTH}|{_WEEKDAY}", "0", name, flags=_FLAGS)


def partial_date_in_name(name: str) -> PartialDate | None:
    return next(_partial_dates(_normalize_dates(name)), None)


def _partial_dates(text: str) -> Iterator[PartialDate]:
    if match := re.search(_YEAR_LAST, text, _FLAGS):
        yield PartialDate(match[0], tuple((day.year, day.month, day.day, None) for day in _possible_dates(match)))
    for match in re.finditer(_SHORT_YEAR, text, _FLAGS):
        first = int(match[1])
        second = int(match[3])
        third = int(match[4])
        orders = ((first, second, third), (third, second, first), (third, first, second))
        days = {day for year, month, day_of_month in orders if (day := _valid_date(2000 + year, month, day_of_month))}
        if days:
            yield PartialDate(match[0], tuple((day.year, day.month, day.day, None) for day in sorted(days)))
    if match := re.search(_YEAR, text, _FLAGS):
        yield PartialDate(match[0], ((int(match[1]), int(match[2]) if match[2] else None, None, None),))
    if match := re.search(_DAY_AND_MONTH, text, _FLAGS):
        yield PartialDate(match[0], ((None, _month_of(match), int(match["day"] or match["day_"]), None),))
    if match := re.search(_MONTH_ONLY, text, _FLAGS):
        yield PartialDate(match[0], ((None, _month_number(match[1]), None, None),))
    if match := re.search(_WEEKDAY, text, _FLAGS):
        yield PartialDate(match[0], ((None, None, None, (match.lastindex or 1) - 1),))


def time_in_folders(folders: Sequence[str]) -> NameTimestamp | None:
    """Parse a timestamp from a file's parent folder names, or return None.

    `folders` is ordered from outermost to innermost, and the innermost match is used. A date can be in a single name,
    as in `2020-10-15T15:35:35Z-000001/`, or span several names, as in `2024/01/31/`.
    """
    parents = _nearest_parents(folders)
    for name in (_join_date_folders(parents), *parents[:_MAX_DATED_FOLDERS]):
        if time := time_in_name(name):
            return time
    return None


def partial_date_in_folders(folders: Sequence[str]) -> PartialDate | None:
    return partial_date_in_name(_join_date_folders(_nearest_parents(folders)))


def _nearest_parents(folders: Sequence[str]) -> list[str]:
    return [name for name in folders if name not in _ETCD_FOLDERS][::-1][:_MAX_DATE_PART_FOLDERS]


def _join_date_folders(parents: Sequence[str]) -> str:
    """Join folder names such as `2024/01/31` or `year=2024/month=01/day=31` into one date string."""
    parts = takewhile(bool, (re.fullmatch(_PART_OF_DATE, name, _FLAGS) for name in parents))
    return "-".join([part[1] or part[2] for part in parts if part][::-1])


def _normalize_dates(name: str) -> str:
    """Convert the unambiguous dates in a file name to year-month-day format.

    Hexadecimal IDs are masked so that they are not mistaken for timestamps.
    """
    text = _IDENTIFIER.sub("#", normalize_file_name(name))
    if any(month in text.lower() for month in (*MONTHS, *GERMAN_MONTHS)):
        for pattern in (_YEAR_THEN_MONTH_NAME, _MONTH_NAME_THEN_YEAR):
            text = re.sub(pattern, _format_numeric_date, text, flags=_FLAGS)
    return re.sub(
        _YEAR_LAST,
        lambda match: f"{days[0]:%Y-%m-%d}" if len(days := _possible_dates(match)) == 1 else match[0],
        text,
        flags=_FLAGS,
    )


def _format_numeric_date(match: re.Match[str]) -> str:
    groups = match.groupdict()
    day = int(groups["day"] or groups["day_"])
    return f"{match['year']}-{_month_of(match):02}-{day:02}{groups.get('time') or ''}"


def _month_of(match: re.Match[str]) -> int:
    groups = match.groupdict()
    return _month_number(groups["month"] or groups.get("month_") or "")


def _month_number(name: str) -> int:
    word = name[:3].lower()
    return MONTHS.index(GERMAN_MONTHS.get(word, word)) + 1


def _possible_dates(match: re.Match[str]) -> list[datetime]:
    """Parse the regex match as both day-month-year and month-day-year, and return the valid dates."""
    first = int(match[1] or match[4])
    second = int(match[3] or match[5])
    return sorted({day for pair in ((first, second), (second, first)) if (day := _valid_date(int(match[6]), *pair))})


def _valid_date(year: int, month: int, day: int) -> datetime | None:
    try:
        midnight = datetime(year, month, day, tzinfo=UTC)
    except ValueError:
        return None
    return midnight if midnight >= FIRST_ETCD_RELEASE else None


def _unix_times(text: str) -> Iterator[NameTimestamp]:
    for match in _UNIX_TIME.finditer(text):
        if (timestamp := _from_unix(match[1])) is not None:
            yield NameTimestamp(timestamp)


def _cronjob_times(text: str) -> Iterator[NameTimestamp]:
    for match in _CRONJOB_POD.finditer(text):
        yield NameTimestamp(datetime.fromtimestamp(int(match[1]) * 60, UTC))


def _dates(text: str) -> Iterator[NameTimestamp]:
    for match in _DATE.finditer(text):
        midnight = _valid_date(*(int(match[part]) for part in ("year", "month", "day")))
        if midnight is not None:
            time = _add_time_of_day(midnight, match) if match["hour"] else None
            yield time or NameTimestamp(midnight, "the snapshot was taken at 00:00 UTC on that day", is_date_only=True)


def _add_time_of_day(midnight: datetime, match: re.Match[str]) -> NameTimestamp | None:
    hour = int(match["hour"])
    if match["half"]:
        hour = hour % 12 + (12 if match["half"] in "pP" else 0)
    try:
        local = midnight.replace(hour=hour, minute=int(match["minute"] or 0), second=min(int(match["second"] or 0), 59))
    except ValueError:
        return None
    zone = (match["zone"] or "").strip(" _").upper()
    if (hours := ZONE_OFFSET_HOURS.get(zone.lstrip("-"))) is not None:
        return NameTimestamp(local - timedelta(hours=hours))
    # Without the T separator, a suffix such as `-0001` is more likely a sequence number than a UTC offset.
    if zone.startswith("+") or (zone and match["between"].upper() == "T"):
        hours = int(zone[1:3])
        minutes = int(zone[-2:])
        if hours <= 14 and minutes in (0, 30, 45):
            offset = timedelta(hours=hours, minutes=minutes)
            return NameTimestamp(local.replace(tzinfo=timezone(-offset if zone[0] == "-" else offset)).astimezone(UTC))
    # Two digits after a date may be the hour or a sequence number. Both sort in the same order.
    return NameTimestamp(local, "the time is in UTC", is_date_only=not match["minute"])


@dataclass(frozen=True, slots=True)
class ParsedBackupName:
    platform: str = "etcd"
    """The platform to record in the manifest."""
    taken_at: datetime | None = None
    assumption: str = ""
    """The assumption that was made to determine `taken_at`, or an empty string if the time is exact."""
    is_approximate: bool = False
    """Whether `taken_at` is only a date or comes from a folder name."""
    partial_date: PartialDate | None = None
    node: str | None = None
    last_revision: int | None = None
    warning: str = ""
    unusable_reason: str = ""
    """The reason why a file with this name cannot be imported, if any. `advice` suggests an alternative."""
    advice: str = ""

    def with_utc_offset(self, utc_offset: timedelta) -> ParsedBackupName:
        """Return a copy with `taken_at` interpreted as local time at the given UTC offset.

        Has no effect if the time zone is already known or the time is approximate.
        """
        if self.taken_at is None or not self.assumption or self.is_approximate or not utc_offset:
            return self
        return replace(self, taken_at=self.taken_at - utc_offset, assumption=f"the time is in {timezone(utc_offset)}")


@lru_cache(maxsize=64)
def parse_backup_name(path: str) -> ParsedBackupName:
    """Parse the name of a backup file, including any parent folders in `path`."""
    *folders, name = path.split("/")
    parsed = (
        _match_scheme("/".join([*folders[-1:], name]), _FOLDER_SCHEMES)
        or _match_scheme(name, _FILE_SCHEMES)
        or ParsedBackupName()
    )
    if parsed.taken_at is not None or parsed.unusable_reason:
        return parsed
    if (time := time_in_name(name)) is not None:
        return replace(parsed, taken_at=time.timestamp, assumption=time.assumption, is_approximate=time.is_date_only)
    if (partial_date := partial_date_in_name(name)) is not None:
        return replace(parsed, partial_date=partial_date)
    if name[:1].isdigit():
        folders.append(name.partition(".")[0])  # 2024/01/31.db
    if (time := time_in_folders(folders)) is not None:
        return replace(
            parsed,
            taken_at=time.timestamp,
            assumption="the directory name contains the backup date",
            is_approximate=True,
        )
    return replace(parsed, partial_date=partial_date_in_folders(folders))


def _match_scheme(name: str, schemes: _NamingSchemes) -> ParsedBackupName | None:
    normalized = normalize_file_name(name)
    for pattern, parser_or_result in schemes:
        match = re.fullmatch(pattern, normalized, re.ASCII)
        if match:
            return parser_or_result if isinstance(parser_or_result, ParsedBackupName) else parser_or_result(match)
    return None


def _parse_openshift_name(match: re.Match[str]) -> ParsedBackupName:
    try:
        taken_at = datetime.strptime(f"{match['date']} {match['time']}", "%Y-%m-%d %H%M%S").replace(tzinfo=UTC)
    except ValueError:
        return ParsedBackupName(platform="openshift")
    warning = (
        "cluster-backup.sh was run with --force while cluster operators were progressing" if match["dirty"] else ""
    )
    return ParsedBackupName(
        platform="openshift", taken_at=taken_at, assumption="the node's time zone is UTC", warning=warning
    )


def _parse_backup_restore_name(match: re.Match[str]) -> ParsedBackupName:
    unusable = advice = ""
    if match["kind"] == "Incr":
        unusable = "a delta snapshot of etcd-backup-restore, which contains only the changes since a full snapshot"
        advice = "Specify the directory that also contains the Full-… file."
    elif match["kind"] == "Chunk":
        unusable = "a chunk of an incomplete etcd-backup-restore upload"
        advice = "Import the newest Full-… file instead."
    return ParsedBackupName(
        "etcd-backup-restore",
        _from_unix(match["unix"]),
        last_revision=int(match["last"]),
        unusable_reason=unusable,
        advice=advice,
    )


def _parse_rfc3339_name(match: re.Match[str], *, platform: str) -> ParsedBackupName:
    time = time_in_name(match["time"])
    return ParsedBackupName(platform, time.timestamp if time is not None and not time.is_date_only else None)


_RFC_3339 = r"(?P<time>\d{4}-\d{2}-\d{2}T\d{2}[:_-]?\d{2}[:_-]?\d{2}(?:Z|[+-]\d{2}[:_]?\d{2}))"
_LAYER_EXTENSIONS = r"(?:\.(?:gz|zst|xz|bz2|age|zip|enc))*"

_NamingSchemes = tuple[tuple[str, Callable[[re.Match[str]], ParsedBackupName] | ParsedBackupName], ...]

_FOLDER_SCHEMES: _NamingSchemes = (
    (rf"{_RFC_3339}-\d{{6}}/etcd\.backup{_LAYER_EXTENSIONS}", partial(_parse_rfc3339_name, platform="kops")),
)
"""The backup naming schemes that match on the name of the parent folder as well as the file name."""

_FILE_SCHEMES: _NamingSchemes = (
    (
        r"[0-9a-f]{16}-[0-9a-f]{16}\.snap(?:\.db)?(?:\.broken)?",
        ParsedBackupName(
            unusable_reason="an etcd raft snapshot, which contains the cluster membership but no keys",
            advice="Use the file member/snap/db from the same data directory.",
        ),
    ),
    (
        r"[0-9a-f]{16}-[0-9a-f]{16}\.wal(?:\.broken)?|.*\.wal|\d+\.tmp",
        ParsedBackupName(
            unusable_reason="an etcd write-ahead log, which contains raft entries instead of the database",
            advice="Use the file member/snap/db from the same data directory.",
        ),
    ),
    (
        r".*\.part(?:\d+)?",
        ParsedBackupName(
            warning="the file may be incomplete: etcdctl and talosctl use the .part suffix while they write a snapshot"
        ),
    ),
    (
        r"static_kuberesources_.*\.tar\.gz",
        ParsedBackupName(
            platform="openshift",
            unusable_reason="an OpenShift archive of static pod resources, not a snapshot",
            advice="Import the snapshot_….db file from the same directory. Keep this archive too, because a restore "
            "needs both files.",
        ),
    ),
    (
        rf"snapshot_(?P<date>\d{{4}}-\d{{2}}-\d{{2}})_(?P<time>\d{{6}})(?P<dirty>__POSSIBLY_DIRTY__)?\.db{_LAYER_EXTENSIONS}",
        _parse_openshift_name,
    ),
    (
        (
            r"(?P<kind>Full|Incr|Chunk)-(?P<first>\d{1,19})-(?P<last>\d{1,19})-(?P<unix>\d{9,10})"
            rf"(?:\.gz|\.zlib|\.Z)?(?:\.final)?{_LAYER_EXTENSIONS}"
        ),
        _parse_backup_restore_name,
    ),
    (rf"(?P<cluster>.{{1,200}}?)-{_RFC_3339}\.snap{_LAYER_EXTENSIONS}", partial(_parse_rfc3339_name, platform="talos")),
    (rf"{_RFC_3339}_etcd{_LAYER_EXTENSIONS}", partial(_parse_rfc3339_name, platform="rke")),
    (
        rf"(?:etcd-snapshot|on-demand)-(?P<node>.{{1,200}}?)-(?P<unix>\d{{10}}){_LAYER_EXTENSIONS}",
        lambda match: ParsedBackupName("k3s", _from_unix(match["unix"]), node=match["node"]),
    ),
)


def _from_unix(text: str) -> datetime | None:
    timestamp = datetime.fromtimestamp(int(text), UTC)
    return timestamp if timestamp >= FIRST_ETCD_RELEASE else None
