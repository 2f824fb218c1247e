"""When an imported snapshot was taken: that decides what `latest` is, and what retention removes.

What tells it, strongest first:
1. what the caller says;
2. an exact time in the file's name;
3. the newest Lease or Event in a Kubernetes database;
4. a time in the name that needs an assumption (no zone, a day without an hour), or in the names of its folders;
5. the date of the file, with a warning, and only where nothing speaks against it.

- The date of a copy is that of the copying. A backup of 2020 that was copied today must not become the newest snapshot,
  so 4 and 5 are compared with the revisions of the cluster's snapshots, which only grow. A time that may be wrong by a
  zone or a day is put before the snapshot that it contradicts; a day, a folder or a file's date that is further off is
  refused, and the caller is asked.
- Several files together may tell the time zone of their names (`clocks_of`); then 4 needs no guess.
- A file of unknown age into an empty store, or one whose revision is the highest, goes where its date says: so scripts
  that save `backup.db` and import it each night go on.
- A name may say something of a day without telling which one: `04-05-2024`, `2024-01`, `Wednesday`. A file's date that
  does not agree is that of a copy, and the caller is asked.
- It is never in the future. A name that says so by more than a day tells no time at all.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from etcd_dr.domain.backup_names import DAY_AND_ZONE, HalfDate, NameFacts
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import is_ahead
from etcd_dr.errors import TimeUnknown, UsageError
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class ImportedTime:
    """When an imported snapshot was taken. `origin` is `option`, `name`, `database`, `file` or `present`."""

    moment: datetime
    origin: str
    warnings: tuple[str, ...] = ()


def check_taken_at(taken_at: datetime | None, *, now: datetime) -> None:
    """Raise UsageError for a time that has not come yet, though clocks may differ a little."""
    if taken_at is not None and is_ahead(taken_at, now=now):
        raise UsageError(
            f"{taken_at:%Y-%m-%d %H:%M:%S} UTC is in the future according to this machine's clock "
            f"({now:%Y-%m-%d %H:%M:%S} UTC)",
            subject="--taken-at",
            next_step=hint(
                "Specify the time at which the snapshot was taken. If that time is correct, check this machine's "
                "clock:",
                ShellCommand("timedatectl"),
            ),
        )


@dataclass(frozen=True, slots=True)
class TimeClues:
    """What tells when a file's database was taken. `option` is the caller's word, `database` that of its own newest
    Lease or Event, `changed_at` the date of the file."""

    option: datetime | None
    name: NameFacts
    database: datetime | None
    changed_at: datetime
    revision: int


def imported_time(clues: TimeClues, catalogue: Catalogue, *, now: datetime) -> ImportedTime:
    """Return when a database was taken that is imported into this catalogue.

    Raises TimeUnknown, without subject and next step, where nothing tells it, or the revisions contradict what does.
    """
    name = clues.name
    named = name.taken_at if name.taken_at is not None and name.taken_at <= now + DAY_AND_ZONE else None
    if clues.option is not None:
        return _not_ahead(clues.option, "option", now=now)
    if named is not None and not name.assumption:
        return _not_ahead(named, "name", now=now)
    if clues.database is not None:
        told = (
            "the file name contains no exact time, so the time of the newest Lease or Event is used as the snapshot "
            "time"
        )
        return _not_ahead(clues.database, "database", told, now=now)
    if named is not None:
        told = f"the snapshot time was taken from the file name, assuming that {name.assumption}"
        other = _other_order(catalogue, clues.revision, named)
        if other is not None and other.taken_at > named - DAY_AND_ZONE:
            earlier = other.taken_at - timedelta(seconds=1)
            return _not_ahead(
                earlier,
                "name",
                f"{told}. Snapshot {other.id} contains newer data. To preserve the order, the imported snapshot's "
                "time was set to one second before that snapshot",
                now=now,
            )
        if other is not None and name.is_rough:
            raise _contradicted(f"the time in the file name ({named:%Y-%m-%d %H:%M} UTC)", clues, other)
        return _not_ahead(named, "name", told, now=now)
    date = min(clues.changed_at, now)
    if name.half_date is not None and not name.half_date.allows(date):
        raise TimeUnknown(
            f"cannot determine when the snapshot was taken: the file was last modified on {date:%Y-%m-%d}, but its "
            f"name contains {name.half_date.said}, which {_readings(name.half_date, now)}"
        )
    if other := _other_order(catalogue, clues.revision, date) or _other_order(
        catalogue, clues.revision, date, later=True
    ):
        what = f"the file name contains no time, and the modification time ({date:%Y-%m-%d %H:%M} UTC)"
        raise _contradicted(what, clues, other)
    told = (
        "the file name contains no time, so the file's modification time is used as the snapshot time. If the file "
        "is a copy, the snapshot was taken earlier"
    )
    return _not_ahead(clues.changed_at, "file", told, now=now)


def _readings(half: HalfDate, now: datetime) -> str:
    days = [f"{year}-{month:02}-{day:02}" for year, month, day, _ in half.readings if year and month and day]
    days = [day for day in days if day <= f"{now:%Y-%m-%d}"]
    return f"could mean {' or '.join(days)}" if days else "is not a complete date"


def _not_ahead(moment: datetime, origin: str, *warnings: str, now: datetime) -> ImportedTime:
    if moment > now:
        ahead = (
            f"the snapshot's time ({moment:%Y-%m-%d %H:%M} UTC) is in the future, so the current time is used instead"
        )
        return ImportedTime(now, "present", (*warnings, ahead))
    return ImportedTime(moment, origin, warnings)


def _other_order(catalogue: Catalogue, revision: int, at: datetime, *, later: bool = False) -> Snapshot | None:
    """Return the oldest snapshot that was taken by then and yet has a higher revision; `later`: after
    that, and a lower one."""
    found = (s for s in catalogue.snapshots if (s.taken_at > at) is later and s.summary.revision != revision)
    return next((s for s in found if (s.summary.revision < revision) is later), None)


def _contradicted(what: str, clues: TimeClues, other: Snapshot) -> TimeUnknown:
    theirs = other.summary.revision
    return TimeUnknown(
        f"cannot determine when the snapshot was taken: {what} is inconsistent with the revision. The file is at "
        f"revision {clues.revision}, but snapshot {other.id} from {other.taken_at:%Y-%m-%d %H:%M} UTC is at revision "
        f"{theirs}",
        context={"revision": clues.revision, "snapshot_id": str(other.id), "snapshot_revision": theirs},
    )
