"""Which files of another tool are read, how often it writes, and whose backups they are."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.snapshots.catalogue import Catalogue, Snapshot
from etcd_dr.domain.snapshots.manifest import TopologyMember, WatchedFile
from etcd_dr.domain.watched.files import FoundFile, clusters_in, learned_interval, survey
from fakes.catalogue import moment, snapshot

NOON = moment("2026-08-20 12:00")
HOUR = timedelta(hours=1)


def watched(name: str, *, hours_ago: int, member: str = "srv-1") -> Snapshot:
    """A good backup of a cluster with one member."""
    found = snapshot(NOON - hours_ago * HOUR)
    file = WatchedFile(store="s3://theirs/", name=name, size_bytes=9, modified_at=found.taken_at)
    own = TopologyMember(id=f"{ord(member[0]):016x}", name=member, peer_urls=(f"https://{member}:1",), client_urls=())
    return Snapshot(found.manifest.but(watched=file, topology=(own,)), found.proofs)


@pytest.mark.parametrize(
    ("name", "hour"),
    [("etcd-2026-08-20.db", 3), ("etcd-2026-08-20T0100Z.db", 1), ("etcd-2026-08-19.db", 0), ("etcd-2026-08-21.db", 3)],
)
def test_day_in_a_name_goes_with_the_hour_at_which_the_file_was_written(name: str, hour: int) -> None:
    """`etcd-$(date +%F).db` is not as old as its midnight; a copy of another day is, and nothing is younger than its file."""
    assert FoundFile(name, 9, moment("2026-08-20 03:00")).taken_at.hour == hour


@pytest.mark.parametrize("hours_ahead", [-8, -2.5, 0, 1, 5.5, 13.75])
@pytest.mark.parametrize("every_minutes", [10, 60, 24 * 60])
def test_steady_distance_between_names_and_dates_is_a_time_zone(hours_ahead: float, every_minutes: int) -> None:
    """`etcd-$(date +%F_%H%M).db`, also where the clocks went forward since: the newest alone tells that."""
    summer = [each >= 1 for each in range(8)]
    written = [NOON - timedelta(minutes=every_minutes) * each for each in range(8)]
    named = [at + HOUR * (hours_ahead - was) for at, was in zip(written, summer, strict=True)]

    assert taken(named, [at + timedelta(seconds=40) for at in written]) == written


@pytest.mark.parametrize("name", ["etcd-{:%Y-%m-%d}.db", "{:%Y/%m/%d}/etcd-2100.db", "etcd_{:%d_%b_%Y}.db"])
@pytest.mark.parametrize("is_copy", [False, True])
def test_evening_in_america_is_of_its_day(name: str, is_copy: bool) -> None:
    """At 21:00 in Los Angeles it is the next day in UTC, and that backup is no day old. A library that was copied at once is."""
    days = [moment("2026-08-30 00:00") + 24 * HOUR * each for each in range(4)]
    dates = [(days[-1] if is_copy else day) + 29 * HOUR for day in days]
    files = [FoundFile(name.format(day), 9, date) for day, date in zip(days, dates, strict=True)]

    found = survey(files, known=(), strange=(), newest=99, now=None).to_read[::-1]

    assert [file.taken_at for file in found] == (days if is_copy else dates)


@pytest.mark.parametrize("hours_between_copies", [6, 1000])
def test_copies_with_new_dates_tell_no_time_zone(hours_between_copies: int) -> None:
    """Whoever copies all files, or the newest ones now and then, makes no backup younger."""
    written = [NOON - HOUR * each for each in range(4, 40)]
    copied = [NOON - HOUR * ((each - 4) // hours_between_copies * hours_between_copies) for each in range(4, 40)]

    assert taken(written, copied) == written


def test_single_file_that_was_copied_keeps_the_clock_of_its_neighbours() -> None:
    written = [NOON - 24 * HOUR * each for each in range(6)]
    dates = [NOON if number == 3 else at for number, at in enumerate(written)]

    assert taken([at - 7 * HOUR for at in written], dates) == written


def taken(named: list[datetime], dates: list[datetime]) -> list[datetime]:
    """Return when files were taken whose names have a date and a time without a zone."""
    files = [FoundFile(f"etcd-{at:%Y-%m-%d_%H%M}.db", 9, date) for at, date in zip(named, dates, strict=True)]
    found = {file.name: file.taken_at for file in survey(files, known=(), strange=(), newest=99, now=None).to_read}
    return [found[file.name] for file in files]


def test_what_others_write_every_minute_hides_no_backup() -> None:
    """Names that say nothing have a limit of their own."""
    others = [FoundFile(f"orders/{minute}", 9, NOON - minute * HOUR / 60) for minute in range(30)]
    backups = [FoundFile(f"etcd/{day}", 9, NOON - day * 24 * HOUR) for day in range(1, 5)]

    found = survey([*others, *backups], known=(), strange=(), newest=3, now=None)

    assert [file.name for file in found.to_read] == ["orders/0", "orders/1", "orders/2", "etcd/1", "etcd/2", "etcd/3"]
    assert found.beyond_limit == 28


def test_one_short_gap_makes_no_hourly_job() -> None:
    """Of two gaps the longer one is what can be expected."""
    files = [watched(f"{hours}.db", hours_ago=hours) for hours in (25, 24, 0)]

    assert learned_interval(Catalogue("edge", tuple(files)), None) == 24 * HOUR


def test_clusters_of_one_place_are_told_by_their_files() -> None:
    """kops keeps those of two beside each other; the newest comes first."""
    files = [
        watched(f"backups/{kind}/2026-08-20T{12 - hours:02}:00:00Z-000001/etcd.backup.gz", hours_ago=hours, member=kind)
        for hours in (3, 2, 1)
        for kind in ("events", "main")
    ]

    found = clusters_in(Catalogue("edge", tuple(files)))

    assert [(*each.members, each.files) for each in found] == [("main", "backups/main/"), ("events", "backups/events/")]
