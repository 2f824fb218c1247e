"""Determines when an imported snapshot was taken, which affects retention and the `latest` selector.

The sources, in order of precedence, are:

1. A user-specified time.
2. An exact time in the file name.
3. The timestamp of the newest Lease or Event in a Kubernetes database.
4. An approximate time in the file or folder name, such as one without a time zone.
5. The file's modification time (with a warning).

A recent copy of an old backup must not become the newest snapshot. Because etcd revisions only increase, sources 4 and
5 are checked against the revision order of existing snapshots. If a missing time zone or time of day could explain a
conflict, the import is dated just before the conflicting snapshot. Otherwise, a conflicting date, folder name or
modification time is an error, and the user must specify the time.

The modification time must also match any partial date in the file name, such as `2024-01`. It is allowed as a source so
that scripts can import `backup.db` every night. It is only an upper bound on the time of the data, so a recovery does
not calculate its data loss from it (see `is_time_upper_bound`).

The result is never in the future. A time in the file name is ignored if it is more than about a day ahead.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.backup_names import MAX_DATE_ERROR, ParsedBackupName, PartialDate
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import TimeUnknown, UsageError
from etcd_dr.hints import ShellCommand, hint

_CLOCK_TOLERANCE = timedelta(minutes=1)
_MAX_WRITE_DURATION = timedelta(minutes=14)
"""Less than the smallest difference between two time zones."""


@dataclass(frozen=True, slots=True)
class ImportedTime:
    """The time assigned to an imported snapshot.

    `origin` identifies the source of the time: `option`, `name`, `database`, `file` or `present` (the current time).
    """

    taken_at: datetime
    origin: str
    warnings: tuple[str, ...] = ()
    is_estimate: bool = False
    """Whether the time relies on an assumption about the name, which the modification time does not confirm."""


def check_taken_at(taken_at: datetime | None, *, now: datetime) -> None:
    if taken_at is not None and is_in_future(taken_at, now=now):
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
class ImportTimeEvidence:
    """Evidence of when an imported snapshot was taken.

    `option` is the user-specified time. `database` is the timestamp of the newest Kubernetes Lease or Event in the
    snapshot.
    """

    option: datetime | None
    name: ParsedBackupName
    database: datetime | None
    modified_at: datetime
    revision: int


def determine_imported_time(evidence: ImportTimeEvidence, catalog: Catalog, *, now: datetime) -> ImportedTime:
    """Determine when an imported snapshot was taken.

    Raises TimeUnknown if the evidence is insufficient or conflicting. The caller must set the `subject` and `next_step`
    attributes of that error.
    """
    name = evidence.name
    name_time = name.taken_at if name.taken_at is not None and name.taken_at <= now + MAX_DATE_ERROR else None
    if evidence.option is not None:
        return _clamp_to_now(evidence.option, "option", now=now)
    if name_time is not None and not name.assumption:
        return _clamp_to_now(name_time, "name", now=now)
    if evidence.database is not None:
        warning = (
            "the file name contains no exact time, so the time of the newest Lease or Event is used as the snapshot "
            "time"
        )
        return _clamp_to_now(evidence.database, "database", warning, now=now)
    if name_time is not None:
        warning = f"the snapshot time was taken from the file name, assuming that {name.assumption}"
        conflict = _find_conflict(catalog, evidence.revision, name_time)
        if conflict is not None and conflict.taken_at > name_time - MAX_DATE_ERROR:
            earlier = conflict.taken_at - timedelta(seconds=1)
            return _clamp_to_now(
                earlier,
                "name",
                f"{warning}. Snapshot {conflict.id} contains newer data. To preserve the order, the imported "
                "snapshot's time was set to one second before that snapshot",
                now=now,
            )
        if conflict is not None and name.is_approximate:
            raise _conflict_error(f"the time in the file name ({name_time:%Y-%m-%d %H:%M} UTC)", evidence, conflict)
        is_confirmed = -_CLOCK_TOLERANCE <= evidence.modified_at - name_time <= _MAX_WRITE_DURATION
        return replace(_clamp_to_now(name_time, "name", warning, now=now), is_estimate=not is_confirmed)

    modified_at = min(evidence.modified_at, now)
    if name.partial_date is not None and not name.partial_date.matches(modified_at):
        raise TimeUnknown(
            f"cannot determine when the snapshot was taken: the file was last modified on {modified_at:%Y-%m-%d}, "
            f"but its name contains {name.partial_date.text}, which {_describe_interpretations(name.partial_date, now)}"
        )
    conflict = _find_conflict(catalog, evidence.revision, modified_at)
    if conflict is None:
        conflict = _find_conflict(catalog, evidence.revision, modified_at, later=True)
    if conflict is not None:
        source = f"the file name contains no time, and the modification time ({modified_at:%Y-%m-%d %H:%M} UTC)"
        raise _conflict_error(source, evidence, conflict)
    warning = (
        "the file name contains no time, so the file's modification time is used as the snapshot time. If the file "
        "is a copy, the snapshot was taken earlier, so a restore reports the period of lost writes as unknown"
    )
    return _clamp_to_now(evidence.modified_at, "file", warning, now=now)


def _describe_interpretations(partial_date: PartialDate, now: datetime) -> str:
    days = [
        f"{year}-{month:02}-{day:02}" for year, month, day, _ in partial_date.interpretations if year and month and day
    ]
    days = [day for day in days if day <= f"{now:%Y-%m-%d}"]
    return f"could mean {' or '.join(days)}" if days else "is not a complete date"


def _clamp_to_now(taken_at: datetime, origin: str, *warnings: str, now: datetime) -> ImportedTime:
    if taken_at > now:
        warning = (
            f"the snapshot's time ({taken_at:%Y-%m-%d %H:%M} UTC) is in the future, so the current time is used instead"
        )
        return ImportedTime(now, "present", (*warnings, warning))
    return ImportedTime(taken_at, origin, warnings)


def _find_conflict(catalog: Catalog, revision: int, at: datetime, *, later: bool = False) -> Snapshot | None:
    """Return a snapshot that is inconsistent with the given revision and time, or None.

    By default, look for an earlier snapshot with a higher revision. If `later` is true, look for a later snapshot with
    a lower revision.
    """
    for snapshot in catalog.snapshots:
        if later:
            conflicts = snapshot.taken_at > at and snapshot.summary.revision < revision
        else:
            conflicts = snapshot.taken_at <= at and snapshot.summary.revision > revision
        if conflicts:
            return snapshot
    return None


def _conflict_error(source: str, evidence: ImportTimeEvidence, conflict: Snapshot) -> TimeUnknown:
    snapshot_revision = conflict.summary.revision
    return TimeUnknown(
        f"cannot determine when the snapshot was taken: {source} is inconsistent with the revision. The file is at "
        f"revision {evidence.revision}, but snapshot {conflict.id} from {conflict.taken_at:%Y-%m-%d %H:%M} UTC is at "
        f"revision {snapshot_revision}",
        context={
            "revision": evidence.revision,
            "snapshot_id": str(conflict.id),
            "snapshot_revision": snapshot_revision,
        },
    )
